"""The cells of a table stay under their headers, and PDF files keep their comments and form values."""

import io
import zipfile

import pytest
from importing import pdf, shown

CAPTION = "Table 1: Sales"
HEAD = [CAPTION, "Region | Item | 2022 | 2022 | 2023", "| | Q1 | Q2"]
COUNT = 40
#: Each cell has a text, and the columns and rows that it spans. A covered one is "<" or "^", for where its text is.
CELLS = [
    [("Region", 1, 2), ("Item", 1, 2), ("2022", 2, 1), "<", ("2023", 1, 2)],
    ["^", "^", ("Q1", 1, 1), ("Q2", 1, 1), "^"],
    *(
        ["^" if n % 2 else (f"Area {n // 2}", 1, 2), *((text, 1, 1) for text in [f"red\nkettle {n}", f"{n}1", "", f"{n}3"])]
        for n in range(COUNT)
    ),
]
ROWS = [f"Area {n // 2} | red kettle {n} | {n}1 | | {n}3" for n in range(COUNT)]


def zipped(parts):
    with zipfile.ZipFile(out := io.BytesIO(), "w") as archive:
        for name, content in parts.items():
            archive.writestr(name, content)
    return out.getvalue()


def relations(kind, target):
    return f'<Relationships><Relationship Id="a" Type="http://x/{kind}" Target="{target}"/></Relationships>'


def markup(row, cell, left="", above=""):
    """Fills a format's templates for a row, a cell, and the two kinds of covered cells."""
    covered = {"<": left, "^": above}
    return "".join(row.format("".join(covered.get(one) if one in covered else cell(*one) for one in cells)) for cells in CELLS)


def paragraphs(template, text):
    return "".join(template.format(line) for line in text.split("\n"))


def html():
    rows = markup("<tr>{}\n", lambda text, columns, rows: f"<td colspan={columns} rowspan={rows}>{paragraphs('<p>{}</p>', text)}")
    return f"<table><caption>{CAPTION}</caption>\n{rows}</table>"


def docx():
    def cell(text, columns, rows):
        merge = '<vMerge val="restart"/>' * (rows > 1)
        return f'<tc><tcPr><gridSpan val="{columns}"/>{merge}</tcPr>{paragraphs("<p><t>{}</t></p>", text)}</tc>'

    body = f"<body><p><t>{CAPTION}</t></p><tbl>{markup('<tr>{}</tr>', cell, above='<tc><tcPr><vMerge/></tcPr></tc>')}</tbl></body>"
    return zipped({"_rels/.rels": relations("officeDocument", "a.xml"), "a.xml": body})


def pptx():
    def cell(text, columns, rows):
        return f'<tc gridSpan="{columns}" rowSpan="{rows}">{paragraphs("<p><t>{}</t></p>", text)}</tc>'

    table = markup("<tr>{}</tr>", cell, '<tc hMerge="1"/>', '<tc vMerge="1"/>')
    parts = {"_rels/.rels": relations("officeDocument", "a.xml"), "a.xml": '<sldId xmlns:r="r" r:id="b.xml"/>'}
    return zipped(parts | {"b.xml": f"<sld><p><t>{CAPTION}</t></p><tbl>{table}</tbl></sld>"})


def odf(kind):
    def cell(text, columns, rows):
        spans = f'table:number-columns-spanned="{columns}" table:number-rows-spanned="{rows}"'
        return f'<table:table-cell office:value-type="string" {spans}>{paragraphs("<text:p>{}</text:p>", text)}</table:table-cell>'

    row, covered = ("<table:table-row>{}</table:table-row>", "<table:covered-table-cell/>")
    table = f'<table:table table:name="A">{row.format(cell(CAPTION, 1, 1))}{markup(row, cell, covered, covered)}</table:table>'
    spaces = " ".join(f'xmlns:{name}="urn:oasis:names:tc:opendocument:xmlns:{name}:1.0"' for name in ["office", "table", "text"])
    parts = {"mimetype": f"application/vnd.oasis.opendocument.{kind}", "META-INF/manifest.xml": "<manifest/>"}
    return zipped(parts | {"content.xml": f"<office:body {spaces}>{table}</office:body>"})


def rtf():
    text = rf"{{\rtf1 {CAPTION}\par "
    for row in CELLS:
        cells = [(at, ("", 1, 1) if cell == "^" else cell, cell == "^") for at, cell in enumerate(row) if cell != "<"]
        text += r"\trowd" + "".join(r"\clvmrg" * is_covered + rf"\cellx{1000 * (at + cell[1])}" for at, cell, is_covered in cells)
        text += "".join(r"\pard\intbl " + cell[0].replace("\n", r"\par ") + r"\cell" for _, cell, _ in cells) + r"\row"
    return text + "}"


def latex():
    def cell(text, columns, rows):
        text = r"\makecell{" + text.replace("\n", r"\\") + "}"
        return rf"&\multicolumn{{{columns}}}{{c}}{{\multirow{{{rows}}}{{*}}{{{text}}}}}"

    rows = markup("\n{} \\\\ \\hline", cell, above="&").replace("\n&", "\n")
    table = r"\begin{center}\begin{tabular}{lllll}" + rows + r"\end{tabular}\end{center}"
    return rf"\begin{{table}}\caption{{{CAPTION}}}{table}\end{{table}}"


def workbook(rows, merged=(), tables=()):
    def cells(number, row):
        return "".join(f'<c r="{"ABCDEFG"[at]}{number}" t="inlineStr"><is><t>{text}</t></is></c>' for at, text in enumerate(row))

    data = "".join(f'<row r="{number}">{cells(number, row)}</row>' for number, row in enumerate(rows, 1))
    ranges = "".join(f'<mergeCell ref="{one}"/>' for one in merged)
    links = "".join(f'<Relationship Id="{at}" Type="http://x/table" Target="{at}.xml"/>' for at in range(len(tables)))
    space = "http://schemas.openxmlformats.org/officeDocument/2006/relationships"
    return zipped(
        {
            "_rels/.rels": relations("officeDocument", "xl/workbook.xml").replace("http://x", space),
            "xl/workbook.xml": f'<workbook xmlns:r="{space}"><sheets><sheet name="A" sheetId="1" r:id="a"/></sheets></workbook>',
            "xl/_rels/workbook.xml.rels": relations("worksheet", "worksheets/a.xml").replace("http://x", space),
            "xl/worksheets/a.xml": f"<worksheet><sheetData>{data}</sheetData><mergeCells>{ranges}</mergeCells></worksheet>",
            "xl/worksheets/_rels/a.xml.rels": f"<Relationships>{links}</Relationships>",
            **{f"xl/worksheets/{at}.xml": f'<table ref="{one}"/>' for at, one in enumerate(tables)},
        }
    )


def own_cells():
    return [(x, y, *cell) for y, row in enumerate(CELLS) for x, cell in enumerate(row) if isinstance(cell, tuple)]


def xlsx():
    merged = [
        f"{'ABCDE'[x]}{y + 2}:{'ABCDE'[x + columns - 1]}{y + rows + 1}" for x, y, _, columns, rows in own_cells() if columns * rows > 1
    ]
    return workbook([[CAPTION], *([cell[0] if isinstance(cell, tuple) else "" for cell in row] for row in CELLS)], merged)


def text_at(x, y, text):
    return f"BT /F 10 Tf {x} {800 - y} Td ({text}) Tj ET "


def ruled_pdf():
    """The second page has no header."""
    pages = [text_at(50, 90, CAPTION), ""]
    for x, y, text, columns, rows in own_cells():
        left, top = 50 + 100 * x, 100 + 28 * (y % 22)
        pages[y // 22] += f"{left} {800 - top} {100 * columns} {-28 * rows} re S "
        pages[y // 22] += "".join(text_at(left + 4, top + 12 + 11 * at, line) for at, line in enumerate(text.split("\n")))
    return pdf(*pages)


def passages(importer, file, content, *flags):
    importer.run(importer.write(file, content), *flags)
    return importer.texts()


def check_split(texts, head, rows):
    assert len(texts) > 2 and all(text.splitlines()[: len(head)] == head for text in texts), texts
    assert sorted(row for text in texts for row in text.splitlines()[len(head) :]) == sorted(rows)


FILES = {
    "a.html": html,
    "a.md": lambda: html().replace("\n", "\n\n"),
    "a.docx": docx,
    "a.pptx": pptx,
    "a.odt": lambda: odf("text"),
    "a.ods": lambda: odf("spreadsheet"),
    "a.rtf": rtf,
    "a.tex": latex,
    "a.xlsx": xlsx,
    "a.pdf": ruled_pdf,
}


@pytest.mark.parametrize("file", FILES)
def test_each_format_gives_the_same_table(importer, file):
    texts = passages(importer, file, FILES[file](), "--passage-chars", "300")
    check_split(texts, HEAD, ROWS)
    assert max(map(len, texts)) <= 300


PRICES = [["Item", "Wholesale", "Retail"], *([f"item number {n}", str(3 * n), str(5 * n)] for n in range(90))]
PLAIN = {
    "a.xlsx": lambda: workbook(PRICES),
    "a.md": lambda: "\n".join("|".join(row) for row in [PRICES[0], ["---"] * 3, *PRICES[1:]]),
    "a.pdf": lambda: pdf(
        *(
            "".join(text_at(50 + 150 * x, 170 + 10 * y, text) for y, row in enumerate(rows) for x, text in enumerate(row))
            for rows in [PRICES[:45], PRICES[45:]]
        )
    ),
}


@pytest.mark.parametrize("file", PLAIN)
def test_a_long_table_repeats_its_header(importer, file):
    head, *rows = map(" | ".join, PRICES)
    check_split(passages(importer, file, PLAIN[file]()), [head], rows)


def line(row):
    return " ".join(" | ".join(row).split()).rstrip("| ")


def in_each_format(rows, marked):
    """Writes a table without merged cells. Its first rows are marked as the header if the format can do that."""

    def written(row, cell, marked_row=None):
        return "".join(((at < marked and marked_row) or row).format("".join(map(cell.format, one))) for at, one in enumerate(rows))

    word = written("<tr>{}</tr>", "<tc><p><t>{}</t></p></tc>", "<tr><trPr><tblHeader/></trPr>{}</tr>")
    odf_row = "<table-row>{}</table-row>"
    text = written(odf_row, "<table-cell><p>{}</p></table-cell>", f"<table-header-rows>{odf_row}</table-header-rows>")
    tex = written("{}\\\\\n", "{}&", "{}\\\\ \\midrule\n")
    files = {
        "a.html": f"<table>{written('<tr>{}', '<td>{}', '<thead><tr>{}</thead>')}</table>",
        "a.docx": zipped({"_rels/.rels": relations("officeDocument", "a.xml"), "a.xml": f"<tbl>{word}</tbl>"}),
        "a.odt": zipped({"content.xml": f'<table xmlns="urn:opendocument">{text}</table>'}),
        "a.rtf": r"{\rtf1 " + written(r"\trowd {}\row", r"\intbl {}\cell", r"\trowd\trhdr {}\row") + "}",
        "a.tex": r"\begin{tabular}{l}" + tex + r"\end{tabular}",
        "a.xlsx": workbook(rows),
    }
    return files | ({"a.md": written("|{}\n", "{}|", "|{}\n" + "|-" * len(rows[0]) + "|\n")} if marked else {})


NAMES = "Item,Shop,Web,Post,Phone,Fair,Other"
#: The number of marked rows, and the rows that each passage repeats.
HEADS = {
    "below a marked title": (1, ["Sales,,,,,,", NAMES]),
    "below two rows of groups": (0, [",Home,,,Abroad", ",net,,,gross", NAMES]),
    "below marked groups": (1, [",Home,,,Abroad,,", NAMES]),
    "a series of numbers": (0, [",Boxes", "Item,1,2,4,8,16,32"]),
    "one long name": (0, [NAMES + " ways" * 45]),
    "only one row": (0, [NAMES]),
    "only a title": (1, ["Sales,,,,,,"]),
}


@pytest.mark.parametrize("kind", HEADS)
def test_each_format_finds_the_same_header(importer, kind):
    marked, head = HEADS[kind][0], [row.split(",") for row in HEADS[kind][1]]
    body = [[f"item {n}", *[f"{n}.5e-9" if kind == "only a title" else "yes"] * 6] for n in range(90)]
    files = in_each_format(head + body, marked)
    if kind == "only a title":
        del files["a.xlsx"]
    importer.run(*(importer.write(*file) for file in files.items()))
    found = importer.values("source", "text")
    for file in files:
        check_split([text for source, text in found if source == file], [*map(line, head)], map(line, body))


def test_properties_above_a_table_are_not_its_header(importer):
    rows = [["Author", "Ada"], ["State", "draft"], ["Item", "Shop", "Web", "Post"], ["Tea", 1, 5, 3]]
    want = "Author | Ada\nState | draft\n\nItem | Shop | Web | Post\nTea | 1 | 5 | 3"
    assert passages(importer, "a.xlsx", workbook(rows)) == [want]


def test_the_tables_that_a_workbook_defines_are_read_separately(importer):
    rows = [["Item", "Color"], ["Tea", "green", "", "Name", "Age"], ["Pot", "red", "", "Ada", 36], ["City", "Land"], ["Rome", "Italy"]]
    want = "Item | Color\nTea | green\nPot | red\n\nCity | Land\nRome | Italy\n\nName | Age\nAda | 36"
    assert passages(importer, "a.xlsx", workbook(rows, tables=["D2:E3", "A4:B5", "Z9:A1", "A0:"])) == [want]


def test_a_table_that_begins_beside_another_has_its_own_header(importer):
    rows = [["Item", "Price"], ["Tea", 3, "", "Name", "Age"], ["Pot", 9, "", "Ada", 36], ["Cup", 2], ["Jug", 5, "", "sold", "out"]]
    want = "Item | Price\nTea | 3\nPot | 9\nCup | 2\nJug | 5 | | sold | out\n\nName | Age\nAda | 36"
    assert passages(importer, "a.xlsx", workbook(rows)) == [want]


def test_a_longtable_has_its_head_and_its_foot_once(importer):
    content = r"""\begin{longtable}{ll} \caption{Prices} \\ \toprule[1pt] Item & Price \\ \endfirsthead
        \caption{Continued} \\ Item & Price \\ \endhead Turn over \\ \endfoot Sum & 3 \\ \endlastfoot
        \rowcolor{red} \begin{tabular}{l} green \\ tea \end{tabular} & 3 \end{longtable} End"""
    assert passages(importer, "a.tex", content) == ["Prices\nItem | Price\ngreen tea | 3\nSum | 3\n\nEnd"]


def test_a_band_without_lines_does_not_end_a_table(importer):
    def page(item):
        rows = [(40, "Item a b c"), (80, f"{item} 1 2 3"), (100, "Lamp 4 5 6")]
        cells = [(50 + 100 * x, y, text) for y, row in rows for x, text in enumerate(row.split())]
        return "".join(f"{x} {800 - y} 100 -20 re S " + text_at(x + 4, y + 14, text) for x, y, text in cells) + text_at(54, 74, "Home")

    want = [f"Item | a | b | c\nHome\n{item} | 1 | 2 | 3\nLamp | 4 | 5 | 6" for item in ["Cup", "Pot"]]
    assert passages(importer, "a.pdf", pdf(page("Cup"), page("Pot"))) == want


def test_a_sheet_has_sections_and_several_tables(importer):
    rows = [["", "2022", "2023"], ["Tea", 1, 2], [], ["Costs"], ["Rent", 3, 4], [], ["Staff"], ["Name", "Age"], ["Ada", 36], [], ["Note"]]
    want = "| 2022 | 2023\nTea | 1 | 2\nCosts\nRent | 3 | 4\n\nStaff\nName | Age\nAda | 36\n\nNote"
    assert passages(importer, "a.xlsx", workbook(rows)) == [want]


def test_a_header_may_be_wrapped_over_three_rows(importer):
    head = [["Item", "Percent", "Median"], ["", "of sales", "monthly"], ["", "", "price"]]
    texts = passages(importer, "a.xlsx", workbook(head + PRICES[1:]))
    check_split(texts, ["Item | Percent | Median", "| of sales | monthly", "| | price"], map(" | ".join, PRICES[1:]))


@pytest.mark.parametrize(("value", "depth"), [("3", 7), ("yes", 4)])
def test_only_a_table_of_numbers_has_a_very_deep_header(importer, value, depth):
    rows = [["Item", "a"], *(["", letter] for letter in "bcdefg"), *([row[0], value] for row in PRICES[1:])]
    last = next(text for text in passages(importer, "a.xlsx", workbook(rows, ["A1:A7"])) if "number 89" in text)
    assert [row for row in last.splitlines() if "number" not in row] == [*map(line, rows[:depth])]


def test_a_sum_that_rounds_to_a_whole_number_has_no_fraction(importer):
    with zipfile.ZipFile(io.BytesIO(workbook([["Item", "Share"], ["Total", "x"]]))) as archive:
        parts = {name: archive.read(name) for name in archive.namelist()}
    content = {name: part.replace(b' t="inlineStr"><is><t>x</t></is>', b"><v>0.9999999999999998</v>") for name, part in parts.items()}
    assert passages(importer, "a.xlsx", zipped(content)) == ["Item | Share\nTotal | 1"]


def test_a_workbook_may_have_other_dates_in_its_zip_directory(importer):
    content = bytearray(workbook(PRICES[:2]))
    with zipfile.ZipFile(io.BytesIO(content)) as archive:
        for part in archive.infolist():
            content[part.header_offset + 12] ^= 1
    assert passages(importer, "a.xlsx", bytes(content)) == ["Item | Wholesale | Retail\nitem number 0 | 0 | 0"]


def test_tables_side_by_side_in_a_titled_frame_keep_their_rows(importer):
    tea, pot = (f"<td><table><tr><th>Item<th>Price<tr><td>{item}<td>3</table>" for item in ["Tea", "Pot"])
    content = f"<table><tr><th colspan=2>Offers<tr>{tea}{pot}</table>"
    assert passages(importer, "a.html", content) == ["Offers\n\nItem | Price\nTea | 3\n\nItem | Price\nPot | 3"]


@pytest.mark.parametrize(
    ("file", "content", "text"),
    [
        (
            "a.html",
            "<table><tr><td><p>Item<td><p>Wholesale<td><p>Retail<tr><td><p>Kettle<td><p>30<td><p>45<tr><td><p>Toaster<td><p><td><p>25",
            "Item | Wholesale | Retail\nKettle | 30 | 45\nToaster | | 25",
        ),
        (
            "a.html",
            "<table><tr><th>Region<th>Item<th>Price<tr><td rowspan=2>North<td>Tea<td>3<tr><td>Coffee<td>4</table>",
            "Region | Item | Price\nNorth | Tea | 3\nNorth | Coffee | 4",
        ),
        ("a.html", "<table><tr><th>a<th>b<tr><td><table><tr><td>x<td>y</table><td>z</table>end", "a | b\nx y | z\n\nend"),
        ("a.tex", r"\begin{tabular}{ll} a & b \\ never & closed", "a | b\nnever | closed"),
        ("a.tex", "\\begin{table}\\caption{Prices}\n%\\begin{tabular}\n\\end{table}", "Prices"),
        ("a.md", "a | b\n-|-\nz | <table><tr><td>x</td><td>y</td></tr></table>", "a | b\nz | x y"),
        ("a.md", "a | b\n-|-\n`x \\| y` | 1 | surplus", "a | b\nx \\| y | 1 | surplus"),
        ("a.md", "<table><tr><td>a<td>b\n<tr><td>one\n\n*two* `<i>`\n\n</td><td>z</table>\n\nend", "a | b\none two <i> | z\n\nend"),
        ("a.md", "It returns List<String>. Send <your-api-key> to <branch>.", "It returns List<String>. Send <your-api-key> to <branch>."),
        ("a.md", "<your-api-key>\n\n<details>\nA Vec<u8>, <kbd>B</kbd>\n</details>", "<your-api-key>\n\nA Vec<u8>, B"),
        ("a.md", "2*3*4 in __init__.py is *not* <b>2**3**4</b>", "2*3*4 in __init__.py is not 2**3**4"),
    ],
    ids=lambda value: value[:12],
)
def test_small_inputs(importer, file, content, text):
    assert passages(importer, file, content) == [text]


def test_a_table_for_layout_keeps_its_paragraphs(importer):
    content = "<table><tr><td>Logo<td>Menu<tr><td><h1>News</h1><p>One<p>Two</table>"
    importer.run(importer.write("a.html", content))
    assert importer.values("heading", "text") == [("", "Logo | Menu"), ("News", "One\n\nTwo")]


def test_huge_spans_add_little_text(importer):
    cells = f"<td rowspan=4000000000 colspan=4000000000>{'word ' * 30}" * 50
    content = f"<table><tr><th>a<th>b<tr>{cells}{'<tr><td>x' * 300}<tr><td>last</table>"
    assert "too many cells of a table are merged" in importer.run(importer.write("a.html", content))
    assert sum(map(len, importer.texts())) < 100 * len(content) and any("last" in text for text in importer.texts())


def test_text_outside_the_page_is_reported(importer):
    overlong = "The ferry leaves at noon. " * 6
    content = pdf(text_at(50, 300, overlong) + text_at(700, 400, "This belongs to the facing page."))
    assert "left out on purpose: text outside the visible page" in importer.run(importer.write("a.pdf", content))
    assert importer.texts() == [overlong.strip()]


def test_comments_follow_their_page(importer):
    notes = "<</Subtype/Text/Contents(Check the gasket first)>> <</Subtype/Link/Contents(a)>> <</Subtype/Text/F 2/Contents(b)>>"
    assert passages(importer, "a.pdf", pdf(shown("The pump."), annotations=notes)) == ["The pump.\n\nCheck the gasket first"]


def test_form_values_stand_beside_their_labels(importer):
    labels = text_at(50, 100, "Project name:") + text_at(50, 150, "Budget:") + text_at(70, 200, "Urgent") + text_at(50, 250, "City")
    fields = [
        "/FT/Tx/Rect[150 643 270 663]/V(4200)",
        "/Rect[150 693 270 713]/Parent<</FT/Tx/V(Lighthouse)>>",
        "/FT/Btn/Rect[50 598 62 610]/AS/Yes",
        "/FT/Ch/Rect[50 525 150 545]/V(K)/Opt[[(K)(Kiel)]]",
        "/FT/Tx/Rect[50 400 150 420]/T(Remark)/V(None)",
        "/FT/Tx/Rect[50 300 150 320]/Ff 8192/V(secret)",
    ]
    content = pdf(labels, annotations=" ".join(f"<</Subtype/Widget{field}>>" for field in fields))
    assert passages(importer, "a.pdf", content) == ["Project name: Lighthouse\n\nBudget: 4200\n\n☒ Urgent\n\nCity Kiel\n\nRemark: None"]
