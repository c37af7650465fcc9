"""Which files of a directory `quiver import` takes, and how it follows their changes."""

import shutil
import subprocess
import time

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
    assert "has moved to" in report and "1 points written, 4 updated, 0 unchanged, 2 removed" in report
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
