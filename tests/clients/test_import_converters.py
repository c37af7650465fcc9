"""`quiver import --convert` runs a program that turns a file into Markdown or HTML."""

import gzip
import pathlib
import shlex
import subprocess
import sys

import pytest
from rest_calls import wait_until

# It records each call, and does what the file says.
PROGRAM = """
import os, pathlib, signal, time, subprocess, sys
here, text = pathlib.Path(__file__).parent, pathlib.Path(sys.argv[1]).read_bytes().decode()
with (here / "calls").open("a") as calls:
    print(pathlib.Path(sys.argv[1]).name, file=calls)
if text == "fail":
    print("Half a page")
    sys.exit("the font is missing")
if text == "flood":
    signal.signal(signal.SIGXFSZ, signal.SIG_DFL)
    os.pwrite(1, b"x", 1 << 30)
if text in ("hang", "interrupt"):
    child = subprocess.Popen(["sleep", "100"])
    (here / "child").write_text(str(child.pid))
    if text == "interrupt":
        # The import starts its watcher right after this program.
        time.sleep(1)
        os.kill(os.getppid(), signal.SIGKILL)
    child.wait()
if len(sys.argv) > 2:
    print("Converting")
    pathlib.Path(sys.argv[2], "result.html").write_text(text)
else:
    print(text)
"""
GUIDE = "# Care\n\nDescale it.\n\fItem | Price\n-|-\nKettle | 30\n"


@pytest.fixture
def convert(importer):
    command = shlex.join([sys.executable, str(importer.folder / importer.write("program/convert.py", PROGRAM))])
    # Without a collection, the sample for its language would add calls.
    importer.run(importer.write("first.txt", "The kettle boils."))

    def run(*flags, arguments="{input}", code=0):
        return importer.run("docs", "--convert", f"doc,PDF={command} {arguments}", *flags, code=code)

    return run


def calls(importer):
    return (importer.folder / "program/calls").read_text().split()


def converted(importer, *keys):
    return [row[1:] for row in importer.values("source", "sequence", *keys) if row[0].startswith("docs")]


def test_pages_headings_and_names(importer, convert):
    importer.write("docs/-x; $(touch bad) {output}.pdf.gz", gzip.compress(GUIDE.encode()))
    convert()
    assert converted(importer, "page", "heading", "text") == [(0, 1, "Care", "Descale it."), (1, 2, "Care", "Item | Price\nKettle | 30")]
    assert calls(importer) == ["input.pdf"]


def test_a_header_of_two_rows_is_repeated_although_markdown_marks_one(importer, convert):
    rows = "".join(f"|Group {letter}|60{at}|48.{at}|\n" for at, letter in enumerate("ABCDEFGHIJKLMNOPQRST"))
    importer.write("docs/a.pdf", f"|Sleep|Patients||\n|-|-|-|\n||Count|Share|\n{rows}")
    convert("--passage-chars", "200")
    texts = [text for _, text in converted(importer, "text")]
    assert len(texts) > 1 and all(text.startswith("Sleep | Patients\n| Count | Share\nGroup") for text in texts)


def test_a_renamed_file_keeps_its_points_while_its_converter_fails(importer, convert):
    importer.write("docs/stays.txt", "The kettle stays.")
    importer.write("docs/a.doc", GUIDE)
    convert()
    before = converted(importer, "text")
    (importer.folder / "docs/a.doc").unlink()
    importer.write("docs/b.doc", "fail")
    assert "may be its new name" in convert(code=2) and converted(importer, "text") == before
    importer.write("docs/b.doc", GUIDE)
    assert "2 removed" in convert()


def test_html_in_the_output_directory(importer, convert):
    importer.write("docs/a.doc", "<h1>Care</h1><p>Descale it.")
    convert(arguments="{input} {output}")
    assert converted(importer, "heading", "text") == [(0, "Care", "Descale it.")]


def test_only_changed_and_incomplete_files_are_converted_again(importer, convert):
    importer.write("docs/a.doc", GUIDE)
    convert()
    importer.write("docs/a.doc", GUIDE)
    assert "0 points written, 0 updated, 2 unchanged, 0 removed" in convert() and len(calls(importer)) == 1
    importer.write("docs/a.doc", GUIDE.replace("30", "40"))
    assert "1 points written, 0 updated, 1 unchanged, 1 removed" in convert()
    assert "2 unchanged" in convert() and len(calls(importer)) == 2
    importer.call("POST", "/points/delete?wait=true", {"filter": {"must": {"key": "page", "match": {"value": 2}}}})
    assert "1 points written" in convert()
    assert "2 updated" in convert("--metadata", "tenant=ann")
    assert "2 unchanged" in convert() and len(calls(importer)) == 4
    convert("--passage-chars", "500")
    convert(arguments="{input} {output}")
    assert len(calls(importer)) == 6


@pytest.mark.parametrize(
    ("content", "report", "code"),
    [
        ("fail", "the font is missing", 2),
        ("flood", "more than 1 GiB", 2),
        ("hang", "stopped after 3 seconds", 2),
        ("interrupt", "", -9),
        ("", "it has no text", 0),
    ],
)
def test_a_failure_deletes_nothing(importer, convert, content, report, code):
    importer.write("docs/a.doc", GUIDE)
    convert()
    before = converted(importer, "text")
    importer.write("docs/a.doc", content)
    assert report in convert("--convert-timeout", "3" if content == "hang" else "60", code=code) and converted(importer, "text") == before
    if content in ("hang", "interrupt"):
        command = pathlib.Path("/proc", (importer.folder / "program/child").read_text(), "cmdline")
        wait_until(lambda: subprocess.run(["cat", command], capture_output=True).stdout == b"")


def test_an_import_without_the_converter_keeps_its_points(importer, convert):
    importer.write("docs/a.doc", GUIDE)
    importer.write("docs/b.txt", "Other.")
    convert()
    assert "0 removed" in importer.run("docs") and len(converted(importer)) == 3


@pytest.mark.parametrize(
    ("value", "error"), [("cat {input}", "write it as"), ("pdf=cat", "write it as"), ("pdf=absent {input}", "no program `absent`")]
)
def test_a_wrong_converter_is_refused(importer, value, error):
    assert error in importer.run(importer.write("a.txt", "Text."), "--convert", value, code=2)
