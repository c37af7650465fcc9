#!/usr/bin/env python3
"""Measures the share of table cells that stand under their right header in a passage of `quiver import`.

    benches/tables.py DIRECTORY "$(scripts/build)" "$(scripts/released-binary)"

It needs pandas, lxml, markdown-it-py, python-docx, python-pptx, openpyxl, odfpy and pdfplumber, which read the reference tables.
Their header is the rows that the file marks as one, or else the first row with two different texts. In a sheet, the tables are
those that it defines, or else its first block of rows. Sheets that the import reads as records are not counted.

Three kinds of tables have no known column headers, and are not counted: those in which the file marks the first column as the header
instead of the first row, those whose unmarked first row has a number other than a year or a date, and two columns below a marked title.

A cell is right if a passage has it in a column that has all its headers further up. Texts are compared by their first letters
and digits. Some readers repeat a merged cell, so a cell that equals its left neighbor is not counted.
"""

import argparse
import decimal
import importlib
import io
import pathlib
import re
import subprocess
import sys
import unicodedata
import zipfile
from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import Any

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "tests" / "clients"))

from quiver_server import Server
from rest_calls import call

#: The number of marked header rows, and all rows.
Table = tuple[int, list[list[Any]]]
#: How often each text stands under each set of headers.
Cells = Counter[tuple[str, frozenset[str]]]
TEXT_COLUMNS = {"text", "content", "pagecontent", "body", "passage", "abstract", "description"}
library = importlib.import_module


def key(value: object) -> str:
    if isinstance(value, float):
        # Python begins to write exponents earlier than JSON libraries do, and pads them.
        digits = f"{value:.15g}"
        value = f"{decimal.Decimal(digits):f}" if 1e-5 <= abs(value) < 1e18 else re.sub(r"(?<=e.)0", "", digits)
    text = re.sub(r"(?<=\d{4}-\d\d-\d\d) 00:00:00$", "", "" if value is None else str(value))
    text = re.sub(r"(:\d\d\.\d*?)0+$", r"\1", text)
    text = re.sub(r"(?<=\d{4}-\d\d-\d\d) (?=\d\d:)", "T", text)
    return "".join(filter(str.isalnum, unicodedata.normalize("NFKC", text).lower()))[:24]


def html_tables(page: str | bytes) -> Iterator[Table]:
    html = library("lxml.html")
    # Without a declaration, lxml would read UTF-8 as Latin-1.
    root = html.fromstring(page, parser=html.HTMLParser(encoding="utf-8"))
    for table in root.xpath("//table[not(.//table or ancestor::nav or ancestor::footer)][count(.//tr) > 1]"):
        rows = [[cell.tag for cell in row.xpath("th|td")] for row in table.xpath(".//tr[*[2]]")]
        if not table.xpath("thead") and all(row == ["th", "td"] for row in rows):
            continue
        source = io.StringIO(html.tostring(table, encoding="unicode", with_tail=False))
        try:
            frame = library("pandas").read_html(
                source, flavor="lxml", keep_default_na=False, thousands=None, converters=defaultdict(lambda: str)
            )[0]
        except (ValueError, IndexError):
            continue
        levels = [] if frame.columns.dtype.kind == "i" else [frame.columns.get_level_values(at) for at in range(frame.columns.nlevels)]
        # pandas names empty headers, and numbers repeated ones.
        header = [[re.sub(r"^Unnamed: .*|(?<=\D)\.\d+$", "", str(name)) for name in level] for level in levels]
        yield len(header), header + frame.fillna("").to_numpy().tolist()


def has_records(rows: list[list[Any]]) -> bool:
    return any(key(cell) in TEXT_COLUMNS for row in rows[:50] for cell in row)


def has_amount(row: list[Any]) -> bool:
    texts = [f"{cell:f}" if isinstance(cell, float) else str(cell).strip() for cell in row]
    return any(re.fullmatch(r"\W*\d[\d\W]*", text) and not re.search(r"(?<![\d.])(19|20)\d\d(?![\d.])", text) for text in texts)


def first_block(rows: list[list[Any]], unmerged: list[list[Any]]) -> Iterator[Table]:
    """Yields the rows from the first that is more than half as wide as the widest. Merged cells count fully only in a row of names."""
    own = [sum(bool(key(cell)) for cell in row) for row in unmerged]
    widths = [width if width < 2 or has_amount(row) else sum(bool(key(cell)) for cell in row) for width, row in zip(own, rows, strict=True)]
    if any(widths):
        first = next(at for at, width in enumerate(widths) if 2 * width > max(own))
        yield 0, rows[first : [*widths, 0].index(0, first)]


def xlsx_tables(path: pathlib.Path) -> Iterator[Table]:
    for sheet in library("openpyxl").load_workbook(path, data_only=True).worksheets:
        rows = [list(row) for row in sheet.iter_rows(values_only=True)]
        if has_records(rows):
            continue
        for table in sheet.tables.values():
            yield (1, [[cell.value for cell in row] for row in sheet[table.ref]] if table.headerRowCount else [])
        unmerged = [row.copy() for row in rows]
        # A merged cell stands in each of its columns, as it does with pandas and python-docx.
        for left, top, right, bottom in (merged.bounds for merged in sheet.merged_cells.ranges):
            for row in rows[top - 1 : top]:
                # With nothing directly below it, it is a title or a remark.
                is_title = right > left and all(cell is None for below in unmerged[bottom : bottom + 1] for cell in below[left - 1 : right])
                row[left - 1 : right] = ([None] if is_title else row[left - 1 : left]) * (right - left + 1)
        if not sheet.tables:
            yield from first_block(rows, unmerged)


def docx_tables(path: pathlib.Path) -> Iterator[Table]:
    document, etree = library("docx").Document(path), library("lxml.etree")
    # python-docx skips the cells and the text inside these elements.
    etree.strip_elements(document.element, "{*}sdtPr", "{*}sdtEndPr")
    etree.strip_tags(document.element, "{*}sdt", "{*}sdtContent", "{*}fldSimple", "{*}smartTag", "{*}ins")
    for table in document.tables:
        rows = [[""] * row.grid_cols_before + [cell.text for cell in row.cells] for row in table.rows]
        marked = len(table._tbl.xpath("./w:tr/w:trPr/w:tblHeader[not(@w:val='0' or @w:val='false')]")) % max(len(rows), 1)
        if marked or not table._tbl.xpath("./w:tblPr/w:tblLook[@w:firstRow='0' and @w:firstColumn='1']"):
            yield marked, rows


def odf_tables(path: pathlib.Path) -> Iterator[Table]:
    def texts(row: Any) -> Iterator[str]:
        for cell in (child for child in row.childNodes if child.tagName.endswith("table-cell")):
            yield from [library("odf.teletype").extractText(cell)] * int(cell.getAttribute("numbercolumnsrepeated") or 1)

    kinds = library("odf.table")
    for table in library("odf.opendocument").load(path).body.getElementsByType(kinds.Table):
        if len(table.getElementsByType(kinds.Table)) == 1:
            rows = table.getElementsByType(kinds.TableRow)
            yield sum(row.parentNode.tagName == "table:table-header-rows" for row in rows), [list(texts(row)) for row in rows]


def tables(path: pathlib.Path) -> Iterator[Table]:
    match path.suffix:
        case ".html":
            yield from html_tables(path.read_bytes())
        case ".md":
            # This parser does not know the marks of footnotes.
            source = re.sub(r"\[\^[\w-]+\]", "", path.read_text())
            yield from html_tables(f"<body>{library('markdown_it').MarkdownIt().enable('table').render(source)}</body>")
        case ".epub":
            with zipfile.ZipFile(path) as book:
                yield from (table for name in book.namelist() if name.endswith("html") for table in html_tables(book.read(name)))
        case ".docx":
            yield from docx_tables(path)
        case ".pptx":
            shapes = [shape for slide in library("pptx").Presentation(path).slides for shape in slide.shapes if shape.has_table]
            yield from ((0, [[cell.text for cell in row.cells] for row in shape.table.rows]) for shape in shapes)
        case ".xlsx":
            yield from xlsx_tables(path)
        case ".odt" | ".odp":
            yield from odf_tables(path)
        case ".ods":
            frames = library("pandas").read_excel(path, sheet_name=None, header=None, dtype=object, keep_default_na=False)
            sheets = [frame.fillna("").to_numpy().tolist() for frame in frames.values()]
            yield from (table for rows in sheets if not has_records(rows) for table in first_block(rows, rows))
        case ".pdf":
            with library("pdfplumber").open(path) as document:
                yield from ((0, rows) for page in document.pages for rows in page.extract_tables())


def reference(path: pathlib.Path) -> Cells:
    cells: Cells = Counter()
    for marked, values in tables(path):
        rows = [[key(value) for value in row] for row in values]
        texts = [{"" if value is None else str(value).strip() for value in row} for row in values]
        first = next((at for at, row in enumerate(texts) if len(row if at < marked else row - {""}) > 1), len(rows))
        if marked <= first < len(rows) and (has_amount(values[first]) or (marked and len(rows[first]) == 2)):
            continue
        header, body = (rows[:marked], rows[marked:]) if marked > first else (rows[first : first + 1], rows[first + 1 :])
        header = [row for row in header if len({*row}) > 1]
        for row in body:
            for column, text in enumerate(row):
                labels = frozenset(label for line in header for label in line[column : column + 1] if label)
                if text and labels and [text] != row[column - 1 : column]:
                    cells[text, labels] += 1
    return cells


def wrong(wanted: Cells, passages: list[str]) -> Cells:
    places: dict[str, list[frozenset[str]]] = defaultdict(list)
    for passage in passages:
        above: dict[int, frozenset[str]] = defaultdict(frozenset)
        for line in passage.splitlines():
            for column, text in enumerate(map(key, re.split(r"(?<!\\)\|", line))):
                places[text].append(above[column])
                above[column] |= {text}
    return wanted - Counter({(text, labels): sum(labels <= above for above in places[text]) for text, labels in wanted})


def report(binary: pathlib.Path, wanted: dict[pathlib.Path, Cells]) -> None:
    with Server(binary) as server:
        subprocess.run([binary, "import", "tables", *wanted, "--url", server.url], capture_output=True, check=False)
        points = call(server, "POST", "/collections/tables/points/scroll", {"limit": 1_000_000})["points"]
    print(f"{binary}: {len(points)} passages")
    groups: dict[str, list[tuple[int, int]]] = defaultdict(list)
    for path, cells in wanted.items():
        missed = wrong(cells, [point["payload"].get("text", "") for point in points if point["payload"]["source"] == str(path)])
        if missed.total() > cells.total() / 100:
            examples = ", ".join(f"{text} under {'/'.join(sorted(labels))}" for text, labels in list(missed)[:2])
            print(f"  {path.name}: {missed.total()} of {cells.total()} cells are wrong, such as {examples}")
        for group in [path.suffix] if path.suffix == ".pdf" else [path.suffix, "all but PDF"]:
            groups[group].append((cells.total() - missed.total(), cells.total()))
    for group, files in sorted(groups.items()):
        right, total = map(sum, zip(*files, strict=True))
        mean = sum(right / total for right, total in files) / len(files)
        print(f"{group:12} {len(files):3} files {total:7} cells {right / total:7.2%} right, mean of the files {mean:.2%}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("directory", type=pathlib.Path)
    parser.add_argument("binaries", type=pathlib.Path, nargs="+", metavar="BINARY")
    arguments = parser.parse_args()
    wanted = {path: cells for path in sorted(arguments.directory.resolve().iterdir()) if (cells := reference(path))}
    for binary in arguments.binaries:
        report(binary, wanted)


if __name__ == "__main__":
    main()
