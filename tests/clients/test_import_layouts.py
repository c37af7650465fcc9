"""The layout of PDF pages: headings, reading order, tables without lines, and scans."""

import json
import os
import pathlib
import shutil

import pytest
from importing import pdf

LAYOUTS = pathlib.Path(__file__).with_name("documents") / "layouts"
EXPECTED = json.loads((LAYOUTS / "expected.json").read_text())
BODY = "The parts cool down before you wipe them with a dry cloth."


def text_at(x, y, text, size=10, mode=0):
    """With mode 2, the outlines are drawn too, which is how programs imitate bold type."""
    return f"BT /F {size} Tf {mode} Tr {x} {800 - y} Td ({text}) Tj ET "


def table(rows, top=200, xs=(50, 200, 300, 400, 500), pitch=14):
    return "".join(text_at(x, top + pitch * at, text) for at, row in enumerate(rows) for x, text in zip(xs, row, strict=False) if text)


def rules(*ys):
    return "".join(f"45 {800 - y} m 555 {800 - y} l S " for y in ys)


def passages(importer):
    return [(heading, text) for _, heading, text in importer.values("sequence", "heading", "text")]


@pytest.mark.parametrize("file", EXPECTED)
def test_a_sample_has_the_expected_passages(importer, file):
    importer.run(str(LAYOUTS / file))
    expected, texts = EXPECTED[file], importer.texts()
    assert [part for part in expected["must_contain"] if not any(part in text for text in texts)] == []
    assert [part for part in expected["must_not_contain"] if any(part in text for text in texts)] == []
    assert all(part in text for part in expected.get("every_passage_must_contain", []) for text in texts)
    for part, heading in expected.get("heading_of_passage_with", {}).items():
        assert [found for found, text in passages(importer) if part in text] == [heading]


def test_headings_are_nested_by_size_weight_and_number(importer):
    lines = [("Stoves", 16, 0), (BODY, 10, 0), ("1 Care", 10, 2), (BODY, 10, 0), ("1.1 Seals", 10, 2), (BODY, 10, 0)]
    lines += [("Never use water.", 10, 2), ("2 Repair", 10, 2), (BODY, 10, 0)]
    importer.run(importer.write("a.pdf", pdf("".join(text_at(50, 200 + 25 * at, *line) for at, line in enumerate(lines)))))
    expected = ["Stoves", "Stoves > 1 Care", "Stoves > 1 Care > 1.1 Seals", "Stoves > 2 Repair"]
    assert [heading for heading, _ in passages(importer)] == expected


def test_an_italic_line_inside_a_sentence_is_no_heading(importer):
    lines = ["Wipe the parts of the stove after every meal with", "Grandmother Brand Polish", "And a dry cloth.", "Repair", BODY, BODY]
    drawn = [text_at(50, 200 + 12 * at, line).replace("/F", "/Italic" if at in (1, 3) else "/F") for at, line in enumerate(lines)]
    importer.run(importer.write("a.pdf", pdf("".join(drawn))))
    assert [(heading or "", text) for heading, text in passages(importer)] == [("", " ".join(lines[:3])), ("Repair", f"{BODY} {BODY}")]


def test_tags_make_headings_of_plain_type(importer):
    texts = ["Stoves", BODY, "Care", BODY, "Repair", BODY]
    page = "".join(f"/Span <</MCID {at}>> BDC {text_at(50, 200 + 12 * at, text)} EMC " for at, text in enumerate(texts))
    elements = " ".join(f"<</S/{kind}/Pg 4 0 R/K {at}>>" for at, kind in enumerate(["Top", "P", "H2", "P", "H2", "P"]))
    importer.run(importer.write("a.pdf", pdf(page, catalog=f"/StructTreeRoot<</RoleMap<</Top/H1>>/K[{elements}]>>")))
    assert passages(importer) == [("Stoves", BODY), ("Stoves > Care", BODY), ("Stoves > Repair", BODY)]


def test_the_left_column_is_read_first(importer):
    def column(x, side):
        return "".join(text_at(x, 200 + 12 * at, f"This is line {at} of the column on the {side} side.") for at in range(3))

    importer.run(importer.write("a.pdf", pdf(column(320, "right") + column(50, "left"))))
    (text,) = importer.texts()
    assert text.rindex("left") < text.index("right")


def test_a_row_of_data_is_not_repeated_as_a_header(importer):
    rows = [[f"Boat {'abcdefghij'[n // 10]}{'abcdefghij'[n % 10]}", "Old yard", "North side", "paid"] for n in range(40)]
    importer.run(importer.write("a.pdf", pdf(table(rows, pitch=10))), "--passage-chars", "300")
    assert sorted(line for text in importer.texts() for line in text.splitlines()) == [" | ".join(row) for row in rows]


def test_wrapped_cells_between_horizontal_lines_form_rows(importer):
    page = table([["Plant", "Compounds", "Salt", "Size", "Shape"]]) + rules(188, 206, 330)
    for at in range(4):
        cells = [["Inula", "helenium"], ["santin and", "tannins"], ["Copper", "sulfate"], [f"3{at}"], ["Round"]]
        page += "".join(table([[line] for line in cell], 222 + 28 * at, [50, 200, 300, 400, 500][n:], 11) for n, cell in enumerate(cells))
    importer.run(importer.write("a.pdf", pdf(page)))
    rows = [f"Inula helenium | santin and tannins | Copper sulfate | 3{at} | Round" for at in range(4)]
    assert importer.texts() == ["\n".join(["Plant | Compounds | Salt | Size | Shape", *rows])]


def test_a_label_between_two_rows_does_not_join_their_amounts(importer):
    page = table([["Variable", "Group", "Count", "Percent"]]) + table([["", "Male", "285", "21.8"]], top=220)
    page += text_at(50, 227, "Sex") + table([["", "Female", "1020", "78.2"], ["Age", "All", "21", "100"]], top=234)
    importer.run(importer.write("a.pdf", pdf(page + rules(188, 206, 254))))
    assert importer.texts() == ["Variable | Group | Count | Percent\nSex | Male | 285 | 21.8\n| Female | 1020 | 78.2\nAge | All | 21 | 100"]


def test_centered_names_do_not_make_groups_of_their_neighbors(importer):
    head = table([["", "Crude", "", "Adjusted"], ["", "", "p", "", "p"], ["", "(CI)", "", "(CI)"]], pitch=7)
    rows = [["Male", "0.97", "0.91", "0.66", "0.20"], ["Resident", "2.22", "0.01", "3.35", "0.04"]]
    importer.run(importer.write("a.pdf", pdf(head + table(rows, top=234) + rules(188, 220, 254))))
    assert importer.texts()[0].startswith("| Crude (CI) | p | Adjusted (CI) | p\nMale | 0.97")


@pytest.mark.parametrize(("caption", "is_repeated"), [("Table 1 (continued)", True), ("Table 2: Control group", False)])
def test_a_header_is_repeated_only_under_the_caption_of_a_continued_table(importer, caption, is_repeated):
    first = table([["Oil", "Index", "Share"], ["Thujene", "929", "0.71"], ["Pinene", "935", "10.34"]])
    second = text_at(50, 170, caption) + table([["Geranial", "1236", "12.08"], ["Geraniol", "1258", "9.55"]])
    importer.run(importer.write("a.pdf", pdf(first, second)))
    (text,) = [text for text in importer.texts() if "Geranial | 1236 | 12.08" in text]
    assert ("Oil | Index | Share\nGeranial" in text) == is_repeated


def test_a_soft_hyphen_after_a_hyphen_does_not_double_it(importer):
    importer.run(importer.write("a.pdf", pdf(text_at(50, 200, "The wild-\xadtype plant."))))
    assert importer.texts() == ["The wild-type plant."]


def test_a_word_does_not_continue_in_distant_text_of_another_size(importer):
    importer.run(importer.write("a.pdf", pdf(text_at(50, 200, "The area of all store-", size=8) + text_at(50, 240, "fuel is burned."))))
    assert importer.texts() == ["The area of all store-\n\nfuel is burned."]


def test_amounts_keep_their_signs_and_lose_their_leaders(importer):
    rows = [["", "2031", "", "2030"], ["Sales" + " ." * 20, "$", "8,120", "$", "7,040"], ["Result", "", "310", "", "95"]]
    page = table(rows[:1], xs=(50, 240, 0, 340)) + table(rows[1:], top=214, xs=(50, 200, 240, 300, 340))
    importer.run(importer.write("a.pdf", pdf(page)))
    assert importer.texts() == ["| 2031 | 2030\nSales | $8,120 | $7,040\nResult | 310 | 95"]


def test_no_amount_loses_its_point_or_gets_the_sign_of_another(importer):
    rows = [["Metal", "Price", "Unit", "Count"], ["Lead ........ .25", "", "€", "3"], ["Tin", "12.50", "€", "4"]]
    importer.run(importer.write("a.pdf", pdf(table(rows, xs=(50, 95, 200, 300)))))
    (text,) = importer.texts()
    assert ".25" in text and "Tin | 12.50 | € | 4" in text


def test_a_scan_without_tesseract_is_named_and_keeps_its_points(importer, monkeypatch):
    scan = (LAYOUTS / "scan.pdf").read_bytes()
    importer.write("docs/scan.pdf", scan)
    importer.run("docs")
    # A program in the imported directory must not be taken for Tesseract.
    shutil.copy("/bin/false", importer.folder / "tesseract")
    monkeypatch.setenv("PATH", os.pathsep.join([".", ""]))
    assert "1 unchanged" in importer.run("docs")
    importer.write("docs/scan.pdf", scan + b"\n")
    assert "scan.pdf: page 1: it may be a scan, and reading it needs Tesseract (the package tesseract-ocr)" in importer.run("docs")
    assert any("boiler" in text for text in importer.texts())


def test_an_unknown_language_of_a_scan_is_reported(importer):
    assert "Tesseract cannot read it" in importer.run(str(LAYOUTS / "scan.pdf"), "--ocr", "absent", code=2)
    assert "`--ocr none` leaves it out" in importer.run(str(LAYOUTS / "scan.pdf"), "--ocr", "none")
