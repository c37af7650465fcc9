"""`quiver import` stores all text of a file, or says what it left out."""

import decimal
import email.message
import gzip
import json
import mailbox
import pathlib
import tarfile
import zipfile

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from importing import pdf, shown

DOCUMENTS = pathlib.Path(__file__).with_name("documents")
LAUNCH = "The launch is on Tuesday."
TABLE = ["Item | 2023 | 2024", "Kettle | | 40", "Lamp | 15"]
TEXTS = {
    "quote-operator.pdf": ["First line. Second line. Third line."],
    "one-byte-bfrange.pdf": ["Plain words on the page."],
    "char-spacing.pdf": ["they are read."],
    "nfkc.pdf": ["Take 1½ tablets. 10³ cells. 5 m²."],
    "table.pdf": ["\n".join(TABLE)],
    "header-footer.pdf": ["The end.", "The warranty lasts for two years."],
    "cjk-cmap.pdf": ["東京"],
    "plan.docx": [LAUNCH],
    "plan.xlsx": [LAUNCH],
    "plan.epub": [LAUNCH],
    "plan.rtf": ["Plan", LAUNCH],
    "plan.eml": [" ".join(["Der Start ist am Dienstag. Grüße aus München."] * 3)],
    "plan.json": [LAUNCH],
    "wrapped.json": [LAUNCH],
    "quotes.tsv": ['"Hello, she said', '"Hi" she said', 'a 5" disk', "last", "second"],
    "title.xhtml": ["Text"],
    "sup.html": ["10⁶ cells cost 15 euros.\n\nA red kettle"],
    "headings-only.md": ["Buy milk", "On Monday.", "Renew passport"],
    "front-matter.md": ["It lasts two years, see the terms.", "Kettle warranty"],
    "no-text-column.csv": ["How long is the warranty?\n\nTwo years."],
    "nan.jsonl": ["one"],
}
NOTES = {
    "scan-page.pdf": "page 2: it has no text",
    "header-footer.pdf": "left out on purpose: page headers and footers in",
    "app.html": "it has no text",
    "sup.html": "left out on purpose: hidden or deleted text in",
    "plan.eml": 'message 1: the attachment "a.bin" is left out',
    "bytes.parquet": "has binary data, which is left out",
    "currency.csv": "the column `price` is stored as text, because line 2 has `$12.50`",
    "nan.jsonl": "NaN and infinite values are left out",
}


@pytest.mark.parametrize("file", TEXTS | NOTES)
def test_a_sample_is_read_whole(importer, file):
    importer.write(f"in/{file}", (DOCUMENTS / file).read_bytes())
    assert NOTES.get(file, "points written") in importer.run("in")
    assert file not in TEXTS or importer.texts() == TEXTS[file]


@pytest.mark.parametrize(("file", "ids"), [("decimal.parquet", [7, 9007199254740993]), ("float-id.csv", [1, 2])])
def test_whole_numbers_are_ids(importer, file, ids):
    importer.run(str(DOCUMENTS / file), "--id", "id")
    assert [point["id"] for point in importer.points()] == ids


def test_numbers_keep_their_digits(importer):
    numbers = {"a": "9007199254740993", "b": "1234567890123456789012345678.1234567891", "c": "-0.25"}
    columns = {name: pa.array([decimal.Decimal(text)], pa.decimal128(38, 10)) for name, text in numbers.items()}
    pq.write_table(pa.table(columns | {"text": ["x"]}), importer.folder / "a.parquet")
    importer.write("a.csv", "text,a,b,c\nx,{a},{b},{c}".format(**numbers))
    importer.write("a.jsonl", '{{"text": "x", "a": {a}, "b": {b}, "c": {c}}}'.format(**numbers))
    importer.run(".")
    assert importer.values("a", "b", "c") == [(9007199254740993, numbers["b"], -0.25)] * 3


def test_vectors_are_read_or_their_conversion_is_explained(importer):
    importer.write("in/z.npy", (DOCUMENTS / "int8.npy").read_bytes())
    importer.write("in/config.json", '{"model": "a small one"}')
    assert "config.json: it is skipped" in importer.run("in", "--distance", "dot")
    assert sorted(point["vector"] for point in importer.points()) == sorted(np.load(DOCUMENTS / "int8.npy").tolist())
    assert 'compression="gzip"' in importer.run(str(DOCUMENTS / "lzf.h5"), code=2)


def import_office_files(importer, endings):
    """Returns the payloads of each file."""
    with tarfile.open(DOCUMENTS / "office.tar.xz") as archive:
        archive.extractall(importer.folder, filter="data")
    files = [str(path.relative_to(importer.folder)) for path in importer.folder.glob("*/*") if path.suffix[1:] in endings.split()]
    importer.run(*files)
    return {file: [point["payload"] for point in importer.points() if point["payload"]["source"] == file] for file in files}


def test_documents_of_two_programs(importer):
    files = import_office_files(importer, "docx odt epub rtf pptx odp pdf")
    assert len(files) == 12
    for file, payloads in files.items():
        text = "\n".join(payload["text"] for payload in payloads)
        assert "Grüße aus Köln, Москва and 東京 🙂: 10³ cells in 1½ cups." in text and "Measured on Tuesday." in text, file
        (table,) = (payload for payload in payloads if "Lamp" in payload["text"])
        rows = [line.rstrip(" |") for line in table["text"].splitlines() if "|" in line]
        # In books, LibreOffice marks no headings, and drops the header of the table.
        assert (table["heading"], rows) == (("", TABLE[1:]) if file == "libreoffice/a.epub" else ("Prices", TABLE)), file
        assert table.get("slide") == (2 if file.endswith(("pptx", "odp")) else None)


def test_workbooks_of_two_programs(importer):
    files = import_office_files(importer, "xlsx ods xls")
    assert len(files) == 5
    for file, payloads in files.items():
        sheets = {payload["heading"]: payload for payload in payloads}
        row = [sheets["Products"][key] for key in ["text", "sku", "price", "since", "sheet", "row"]]
        assert json.dumps(row) == '["A red kettle", 7, 12.5, "2024-02-01", 1, 3]', file
        assert sheets["Prices"]["text"].splitlines() == TABLE, file
        if file not in ["first/a.ods", "libreoffice/a.xls"]:
            assert sorted(sheets["Notes"]["text"].split("\n\n")) == ["10³ cells", "Counted twice.", "In a box."], file


def import_cells(importer, file):
    """Returns the report, and the second cell of each row by the first."""
    with tarfile.open(DOCUMENTS / "cells.tar.xz") as archive:
        output = importer.run(importer.write(file, archive.extractfile(file).read()))
    return output, dict(row.partition(" | ")[::2] for text in importer.texts() for row in text.splitlines())


@pytest.mark.parametrize("file", ["libreoffice.xlsx", "libreoffice.ods", "gnumeric.ods"])
def test_cells_have_the_same_values_in_each_format(importer, file):
    output, cells = import_cells(importer, file)
    want = {"date": "2024-02-29", "time": "13:05:00", "span": "37:30:00", "share": "0.155", "long": "1234.56789012345", "sum": "0.3"}
    # Gnumeric saves whole seconds.
    want |= {} if file == "gnumeric.ods" else {"stamp": "2024-02-29T13:05:07.25", "lap": "00:01:02.34"}
    assert {name: cells[name] for name in want} == want and cells["merged"] == "| right" and "formulas" not in output


@pytest.mark.parametrize("file", ["openpyxl.xlsx", "xlsxwriter.xlsx"])
def test_formulas_without_results_are_reported(importer, file):
    assert "sheet 1: row 8: formulas from here on were not calculated" in import_cells(importer, file)[0]


def test_a_sheet_may_link_to_a_drawing_that_was_not_written(importer):
    with zipfile.ZipFile(importer.folder / importer.write("a.xlsx", (DOCUMENTS / "plan.xlsx").read_bytes()), "a") as archive:
        link = '<Relationship Id="rId1" Type="relationships/drawing" Target="../drawings/drawing1.xml"/>'
        archive.writestr("xl/worksheets/_rels/sheet1.xml.rels", f"<Relationships>{link}</Relationships>")
    importer.run("a.xlsx")
    assert importer.texts() == [LAUNCH]


def test_a_mailbox_without_an_extension(importer):
    box = mailbox.mbox(importer.folder / "Inbox")
    for subject, body, subtype in [("Grüße", "Hello\nFrom here on.", "plain"), ("Second", "<p>Привет <b>мир</b>", "html")]:
        message = email.message.EmailMessage()
        message["From"], message["Subject"] = f"{subtype}@example.org", subject
        message.set_content(body, subtype, charset="koi8-r", cte="base64" if subtype == "html" else "8bit")
        box.add(message)
    box.close()
    importer.run(".")
    want = [(1, "Grüße", "Hello\nFrom here on.", ["plain@example.org"]), (2, "Second", "Привет мир", ["html@example.org"])]
    assert importer.values("message", "heading", "text", "from") == want


def test_code_is_split_at_its_definitions(importer):
    importer.run(
        importer.write(
            "a.py", "import os\n\nclass Kettle:\n    size = 1\n\n    @property\n    def hot(self):\n\n        return 1\n\nmain()\n"
        )
    )
    assert importer.values("line", "end_line", "heading") == [
        (1, 1, ""),
        (3, 4, "class Kettle"),
        (6, 9, "class Kettle > def hot"),
        (11, 11, ""),
    ]


@pytest.mark.parametrize(
    ("file", "content", "text"),
    [
        ("a.html", "<ul><li hidden>no<li>one</ul><p style='display: none'>no<p>two<img hidden> three", "one\n\ntwo three"),
        ("a.html", "<table><tr><td><td>2024<tr><td colspan=2>a<td>b</table>", "| 2024\na | | b"),
        ("a.html", "<td><p>10<td><math><msup><mn>10</mn><mn>3</mn></msup><mfrac><mn>1</mn><mn>2</mn></mfrac></math>", "10 | 10³ 1/2"),
        ("a.md", "2<sup>10</sup> <del>no</del>bytes\n\n---\nnot: front matter\n---\n", "2¹⁰ bytes\n\nnot: front matter"),
        (
            "a.json",
            '{"name": "kettle", "icon": "data:;base64,' + "QUJD" * 9 + '", "a": {"b": [1, 2]}}',
            "name: kettle\n\nicon: data:;base64,\n\na.b: 1, 2",
        ),
        ("a.json", '// note\n{"items": [{"text": "a \\" // NaN,] \\\\", /* note */},]}', 'a " // NaN,] \\'),
        ("a.eml", "Subject: Hello\r\rThe text.\r", "The text."),
        ("a.jsonl", '{"question": "Why?", "answer": "Because."}', "Why?\n\nBecause."),
        ("a.xml", '<?xml version="1.0"?><a><b>one <i>two</i></b><b>three</b></a>', "one two\n\nthree"),
        ("a.doc", r"{\rtf1\ansi\ansicpg1251{\*\unknown no}\'e4\'e0 {\deleted no}yes}", "да yes"),
        ("a.pdf", pdf("BT /F 12 Tf 50 700 Td (10) Tj /F 8 Tf 5 Ts (3) Tj /F 12 Tf 0 Ts [( K) (¨) 444 (oln)] TJ ET"), "10³ Köln"),
        ("a.pdf", pdf("BT /F 12 Tf 50 700 Td /Span <</ActualText (right)>> BDC (wrong) Tj EMC ET"), "right"),
        ("a.pdf", pdf(shown("bold") + " " + shown("bold")), "bold"),
    ],
    ids=lambda value: str(value)[:8],
)
def test_markup_does_not_change_the_text(importer, file, content, text):
    importer.run(importer.write(file, content))
    assert importer.texts() == [text]


def page(*lines):
    """Draws each text with its size at a distance from the left and from the top."""
    return " ".join(f"BT /F {size} Tf {x} {800 - y} Td ({text}) Tj ET" for size, x, y, text in lines)


def test_letters_of_different_sizes_are_not_duplicates(importer):
    # Measured in font sizes, both lines begin at the same place.
    importer.run(importer.write("a.pdf", pdf(page((10, 50, 200, "Some text."), (20, 100, 400, "Summary")))))
    assert importer.texts() == ["Some text.\n\nSummary"]


def test_the_title_of_a_slide_is_not_continued_by_the_next(importer):
    slides = [page((20, 50, 200, title), (10, 50, 300, LAUNCH)) for title in ["Files", "debian/rules"]]
    importer.run(importer.write("a.pdf", pdf(*slides)))
    assert importer.values("heading", "text") == [("Files", LAUNCH), ("debian/rules", LAUNCH)]


def test_only_widely_spaced_pages_continue_sentences_after_a_gap(importer):
    lines = ["To build the program", "from its sources, you have to type", "make all"]
    pages = [page(*((10, 50, y, line) for y, line in zip([200, 212, 232], lines, strict=True)))]
    pages.append(page((10, 50, 200, " ".join(lines[:2])), (10, 50, 220, lines[2])))
    importer.run(*(importer.write(f"{number}.pdf", pdf(one)) for number, one in enumerate(pages)))
    assert importer.values("source", "text") == [("0.pdf", "{} {}\n\n{}".format(*lines)), ("1.pdf", " ".join(lines))]


def test_a_small_number_begins_a_paragraph(importer):
    importer.run(importer.write("a.pdf", pdf(page((10, 50, 200, "Steps:"), (6, 50, 213, "1"), (10, 58, 213, "Unpack it.")))))
    assert importer.texts() == ["Steps:\n\n1 Unpack it."]


def test_a_stray_quote_does_not_swallow_rows_silently(importer):
    output = importer.run(importer.write("a.csv", 'n,text\n1,"open\n2,second\n3,a 5" disk\n4,last\n'), code=2)
    assert "line 2: a quote opens here and spans all lines up to 4" in output and importer.texts() == ["last"]


@pytest.mark.parametrize("content", ['{"error": "rate limit exceeded"}', '[{"text": "a // b', "<html>\n<h1>Bad Gateway</h1>\n</html>"])
def test_a_failed_download_does_not_replace_a_table(importer, content):
    files = [
        importer.write("a.json", '[{"text": "kept"}]'),
        importer.write("a.jsonl", '{"text": "kept"}'),
        importer.write("a.csv", "text\nkept"),
    ]
    importer.run(*files)
    importer.run(*(importer.write(file, content) for file in files), code=2)
    assert importer.texts() == ["kept"] * 3


def test_ids_are_those_of_earlier_versions(importer):
    importer.write("in/a.md", "---\ntitle: T\n---\nIntro\n\n# A\n\n| x | y |\n|---|---|\n| 1 | 2 |\n")
    importer.write("in/a.html", "<title>T</title><h1>A</h1><p>H<sub>2</sub>O<ul><li>one<li>two</ul>")
    importer.write("in/a.pdf", pdf("BT /F 12 Tf 50 700 Td (An im-) Tj 0 -14 Td (port.) Tj 0 -30 Td (More.) Tj ET"))
    importer.run("in", "--name", "fixed")
    assert {point["id"][:8] for point in importer.points()} >= {"57fc9841", "78f2dd33", "7d06cf1e"}


def test_files_beyond_the_limits_fail_alone(importer):
    spaces = gzip.compress(b" " * (1 << 20)) * 3
    importer.write("in/a.md.gz", spaces)
    importer.write("in/b.txt.gz", spaces)
    for name, content in [("c.odt", " " * (3 << 20)), ("d.odt", "<a>" * 300 + "</a>" * 300), ("e.odt", "<a>" * 600_000)]:
        with zipfile.ZipFile(importer.folder / "in" / name, "w", zipfile.ZIP_DEFLATED) as archive:
            archive.writestr("content.xml", content)
    importer.write("in/z.txt", "last")
    output = importer.run("in", "--max-size", "2", code=2)
    for reason in [
        "a.md.gz: its content is larger",
        "b.txt.gz: one of its lines",
        "c.odt: its content",
        "d.odt: its XML is nested",
        "e.odt: it",
    ]:
        assert reason in output
    assert importer.texts() == ["last"]


def test_a_parser_that_hangs_is_replaced(importer):
    # The page draws itself twice, so the work doubles with each level.
    importer.write("in/a.pdf", pdf("/Self Do /Self Do").replace(b"<</Length", b"<</Subtype/Form/BBox[0 0 9 9]/Length"))
    importer.write("in/z.txt", "last")
    assert "a.pdf: its parser made no progress for 3 seconds" in importer.run("in", "--parse-timeout", "3", code=2)
    assert importer.texts() == ["last"]
