"""Which files of a directory `quiver import` takes, and how it follows their changes."""

import shutil
import subprocess
import time

import pytest

TAKEN = ["a.md", "src/keep.txt", "src/main.rs"]
IGNORED = ["node_modules/x/README.md", "private.txt", "src/deep/secret.txt", "target/out.txt"]


def write_project(importer):
    for path in TAKEN + IGNORED:
        importer.write(path, path)
    for path, content in {
        ".git/HEAD": "",
        ".gitignore": "\ufeff*.txt\r\n!out.txt\r\n",
        "src/.gitignore": "!keep.txt",
        "Cargo.toml": "",
    }.items():
        importer.write(path, content)


def test_ignored_files_are_named_and_their_points_are_removed_only_on_request(importer):
    write_project(importer)
    importer.run("src")
    assert importer.texts() == TAKEN[1:]
    assert "`--no-ignore`: node_modules, private.txt, src/deep/secret.txt, target" in importer.run(".")
    assert importer.texts() == TAKEN
    importer.run(".", "--no-ignore")
    assert "4 earlier points of ignored or excluded files are kept" in importer.run(".")
    assert importer.texts() == sorted(TAKEN + IGNORED)
    importer.run(".", "--prune", "--include", "*.mistyped", code=2)
    assert len(importer.texts()) == 7
    importer.run(".", "--prune")
    assert importer.texts() == TAKEN


def test_include_and_exclude(importer):
    write_project(importer)
    importer.run(".", "--include", "src", "--include", "*.txt", "--exclude", "*.rs")
    assert importer.texts() == ["src/keep.txt"]
    assert "`--include` or `--exclude`" in importer.run(".", "--include", "{", code=2)


def test_a_dry_run_changes_nothing(importer):
    write_project(importer)
    assert "src/main.rs: 1 point" in importer.run(".", "--dry-run")
    assert not importer.call("GET", "/exists")["exists"]
    importer.run(".")
    importer.write("a.md", "changed")
    assert "1 points would be written, 0 updated, 2 unchanged, 1 removed" in importer.run(".", "--dry-run")
    assert importer.texts() == TAKEN


def test_watch_follows_changes(importer):
    def wait_for(texts):
        deadline = time.monotonic() + 60
        while importer.texts() != texts:
            assert time.monotonic() < deadline and process.poll() is None, importer.texts()
            time.sleep(0.05)

    for name in "abc":
        importer.write(f"in/{name}.txt", name)
    with subprocess.Popen(importer.command("in", "--watch"), cwd=importer.folder, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert any("watching" in line for line in process.stdout)
            importer.write("in/a.txt", "A")
            importer.write("in/bad.docx", "no archive")
            importer.write("in/new/d.txt", "d")
            wait_for(["A", "b", "c", "d"])
            (importer.folder / "in/b.txt").unlink()
            wait_for(["A", "c", "d"])
            importer.write("marked/NOT_MOUNTED", "marker")
            (importer.folder / "in/new/d.txt").unlink()
            (importer.folder / "marked").rename(importer.folder / "in/new")
            wait_for(["A", "c", "d", "marker"])
            (importer.folder / "in/c.txt").unlink()
            wait_for(["A", "d", "marker"])
        finally:
            process.kill()


def test_the_data_of_quiver_is_skipped(importer):
    for path in ["a.md", "storage/quiver.lock", "storage/LOG", "snapshots/tmp/LOG", "library/.connect/clients.lock", "library/LOG"]:
        importer.write(path, path)
    assert "Quiver's own data is skipped: library, snapshots, storage" in importer.run(".", "--no-ignore")
    assert "it is a Quiver database" in importer.run("library", code=2)
    assert importer.texts() == ["a.md"]


def test_a_renamed_project_keeps_its_points(importer):
    for name, text in {"a.md": "# A\nsame\n# B\ntwice\n# C\nx\n# B\ntwice", "b.txt": "old", "c.txt": "removed"}.items():
        importer.write(f"old/docs/{name}", text)
    importer.run("old/docs")
    ids = {point["id"] for point in importer.points() if point["payload"]["source"].endswith("a.md")}
    (importer.folder / "old").rename(importer.folder / "new")
    importer.write("new/docs/b.txt", "edited")
    (importer.folder / "new/docs/c.txt").unlink()
    report = importer.run("new/docs")
    assert "has moved to" in report and "1 points written, 4 updated, 0 unchanged, 0 removed" in report
    assert "0 points written, 0 updated, 5 unchanged, 2 removed" in importer.run("new/docs", "--prune")
    assert importer.texts() == ["edited", "same", "twice", "twice", "x"] and ids < {point["id"] for point in importer.points()}
    assert "0 points written, 0 updated, 5 unchanged, 0 removed" in importer.run("new/docs")
    (importer.folder / "new").rename(importer.folder / "old")
    assert "0 points written, 5 updated, 0 unchanged, 0 removed" in importer.run("old")


def test_other_files_of_the_same_names_are_no_move(importer):
    importer.write("may/a.txt", "May")
    importer.run("may")
    shutil.rmtree(importer.folder / "may")
    importer.write("june/a.txt", "June")
    assert "0 of its 1 points were found again" in importer.run("june")
    shutil.copytree(importer.folder / "june", importer.folder / "copy")
    importer.run("copy")
    assert importer.texts() == ["June", "June", "May"]


def write_files(importer, directory, *names):
    for name in names:
        importer.write(f"{directory}/{name}.txt", name)


def rename(importer, old, new):
    (importer.folder / old).rename(importer.folder / new)


def toggle_mount(importer, directory):
    """Exchanges the contents of a directory with those that a mount would hide, which are none at first."""
    hidden = "hidden-" + directory.replace("/", "-")
    (importer.folder / hidden).mkdir(exist_ok=True)
    for old, new in [(directory, "spare"), (hidden, directory), ("spare", hidden)]:
        rename(importer, old, new)


@pytest.mark.parametrize(
    ("arguments", "marker"), [("in", None), ("in", ".keep"), ("in", "NOT_MOUNTED"), ("in/disk", "README.md"), ("in --name x", "README.md")]
)
def test_an_unmounted_directory_keeps_its_points_until_prune(importer, arguments, marker):
    def run(*flags):
        report = importer.run(*arguments.split(), *flags)
        return [text for text in importer.texts() if text not in ("top", "marker")], "warning: 3 earlier points" in report

    write_files(importer, "in", "top")
    write_files(importer, "in/disk", "a", "b", "deep/c")
    run()
    toggle_mount(importer, "in/disk")
    if marker:
        importer.write(f"in/disk/{marker}", "marker")
    before = importer.points()
    run("--dry-run")
    assert importer.points() == before
    run("--keep")
    assert run() == run() == (["a", "b", "deep/c"], True)
    toggle_mount(importer, "in/disk")
    (importer.folder / "in/disk/b.txt").unlink()
    assert run() == (["a", "deep/c"], False)
    toggle_mount(importer, "in/disk")
    assert run() == run() == (["a", "deep/c"], False)
    assert run("--prune") == ([], False)


def test_nested_mounts_come_back_one_by_one(importer):
    write_files(importer, "in", "a", "outer/b", "outer/inner/c")
    importer.run("in")
    toggle_mount(importer, "in/outer/inner")
    toggle_mount(importer, "in/outer")
    write_files(importer, "in/outer", "marker")
    assert "warning: 2 earlier points" in importer.run("in")
    toggle_mount(importer, "in/outer")
    for _ in range(2):
        assert "in/outer/inner are kept" in importer.run("in")
    assert importer.texts() == ["a", "marker", "outer/b", "outer/inner/c"]


@pytest.mark.parametrize(
    ("target", "code", "after_prune"), [("../empty", 0, ["a"]), ("nowhere", 2, ["a", "sub/b"]), ("sub", 2, ["a", "sub/b"])]
)
def test_a_link_to_an_empty_or_unreadable_directory_keeps_its_points(importer, target, code, after_prune):
    write_files(importer, "in", "a", "sub/b")
    importer.run("in")
    shutil.rmtree(importer.folder / "in/sub")
    (importer.folder / "empty").mkdir()
    (importer.folder / "in/sub").symlink_to(target)
    assert "0 removed" in importer.run("in", code=code)
    importer.run("in", "--prune", code=code)
    assert importer.texts() == after_prune


@pytest.mark.parametrize("paths", [["first"], ["first", "second"]])
def test_a_wrongly_guessed_move_loses_nothing(importer, paths):
    write_files(importer, "first", "a", "b", "own")
    write_files(importer, "second", "a", "b")
    importer.run("first")
    rename(importer, "first", "unmounted")
    for _ in range(3):
        report = importer.run("second")
        assert importer.texts() == ["a", "b", "own"] and "warning: 1 earlier points" in report
    rename(importer, "unmounted", "first")
    assert "0 removed" in importer.run("second", "--prune")
    importer.run(*paths)
    assert importer.values("source") == [(f"{name}.txt",) for name in ["first/a", "first/b", "first/own", "second/a", "second/b"]]
    assert "0 points written, 0 updated, 5 unchanged, 0 removed" in importer.run("first", "second")


def test_a_guessed_move_does_not_overwrite_columns(importer):
    importer.write("north/prices.csv", "text,price\nkettle,10\ncup,2\n")
    importer.write("south/prices.csv", "text,price\ncup,2\nkettle,12\n")
    importer.run("north")
    rename(importer, "north", "unmounted")
    importer.run("south", "--prune")
    assert importer.values("text", "price") == [("cup", 2), ("kettle", 10), ("kettle", 12)]


def test_a_file_of_the_same_name_deletes_nothing(importer):
    importer.run(importer.write("first/a.csv", "text\none\ntwo\nown\n"))
    toggle_mount(importer, "first")
    importer.run(importer.write("second/a.csv", "text\none\ntwo\n"))
    assert importer.texts() == ["one", "own", "two"]


def test_prune_finds_what_was_left_behind_two_moves_ago(importer):
    write_files(importer, "v1", "a", "b", "c")
    importer.run("v1")
    (importer.folder / "v1/c.txt").unlink()
    for old, new in [("v1", "v2"), ("v2", "v3")]:
        rename(importer, old, new)
        assert "0 removed" in importer.run(new)
    importer.run("v3", "--prune")
    assert importer.texts() == ["a", "b"]
