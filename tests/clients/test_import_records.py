"""A row is found by what people know about it, in every format of tables."""

import csv
import io
import json
import zipfile

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from test_search import DOCUMENTS, copied, hits

with (DOCUMENTS / "empty_description.csv").open() as file:
    PRODUCTS = [row | {"price": int(row["price"]), "description": row["description"] or None} for row in csv.DictReader(file)]


def parquet():
    pq.write_table(pa.Table.from_pylist(PRODUCTS), out := io.BytesIO())
    return out.getvalue()


def workbook():
    def cell(value):
        return f"<c><v>{value}</v></c>" if isinstance(value, int) else f'<c t="inlineStr"><is><t>{value or ""}</t></is></c>'

    rows = "".join(f"<row>{''.join(map(cell, row))}</row>" for row in [PRODUCTS[0], *(row.values() for row in PRODUCTS)])
    with zipfile.ZipFile(DOCUMENTS / "plan.xlsx") as model, zipfile.ZipFile(out := io.BytesIO(), "w") as archive:
        for part in model.namelist():
            is_sheet = part == "xl/worksheets/sheet1.xml"
            archive.writestr(part, f"<worksheet><sheetData>{rows}</sheetData></worksheet>" if is_sheet else model.read(part))
    return out.getvalue()


TABLES = {
    "a.csv": (DOCUMENTS / "empty_description.csv").read_bytes(),
    "a.json": json.dumps({"items": PRODUCTS}),
    "a.jsonl": "\n".join(json.dumps({key: value for key, value in row.items() if value}) for row in PRODUCTS),
    "a.parquet": parquet(),
    "a.xlsx": workbook(),
}


@pytest.mark.parametrize("flags", [[], ["--text", "description", "--id", "sku"]], ids=["default", "flags"])
@pytest.mark.parametrize("file", TABLES)
def test_a_product_is_found_by_its_name_and_its_sku(importer, file, flags):
    importer.run(importer.write(file, TABLES[file]), *flags)
    assert importer.values("sku", "price") == [(row["sku"], row["price"]) for row in PRODUCTS]
    for row in PRODUCTS:
        for question in (row["sku"], row["name"]):
            best = hits(importer, question)[0]["payload"]
            assert best["sku"] == row["sku"] and best["heading"].endswith(row["name"])


def test_a_numeric_sku_is_found_and_a_new_price_embeds_nothing(importer):
    importer.run(importer.write("a.csv", "sku,text,price\n70412,A kettle,30\n70413,A lamp,15\n"))
    assert [hit["payload"]["text"] for hit in hits(importer, "70413")] == ["A lamp"]
    assert "0 points written, 1 updated" in importer.run(importer.write("a.csv", "sku,text,price\n70412,A kettle,30\n70413,A lamp,16\n"))


def test_a_line_of_totals_leaves_the_types_alone(importer):
    importer.run(importer.write("a.csv", "position,text,price\n1,A kettle,30\nTotal,,30\n"))
    assert {point["payload"]["position"] for point in importer.points()} == {1, "Total"}


def test_versions_keep_their_spelling(importer):
    assert "the column `version` is stored as text" in importer.run(*copied(importer, "versions.csv"))
    assert importer.values("version", "text") == [("1.1", "Adds import"), ("1.10", "Adds export"), ("2.0", "Removes flags")]
    assert hits(importer, "1.10")[0]["payload"]["text"] == "Adds export"


@pytest.mark.parametrize(
    ("file", "content", "flags", "values"),
    [
        ("a.csv", "text,v\na,1.10\nb,1.1\n", [], ["1.10", "1.1"]),
        ("a.csv", "text,v\na,1.10\nb,1.1\n", ["--decimal", "point"], [1.1, 1.1]),
        ("a.csv", "text,v\na,1.10\nb,1.25\n", [], [1.1, 1.25]),
        ("a.csv", "text;v\na;1,10\nb;1,1\n", [], ["1,10", "1,1"]),
        ("a.csv", "text,price\na,1.10\nb,1.1\n", [], [1.1, 1.1]),
        ("a.jsonl", '{"text": "a", "version": 1.10}\n{"text": "b", "version": 1.1}', [], ["1.10", 1.1]),
    ],
)
def test_trailing_zeros_count_only_where_they_tell_values_apart(importer, file, content, flags, values):
    importer.run(importer.write(file, content), *flags)
    assert [next(filter(None, others)) for _, *others in importer.values("text", "v", "price", "version")] == values


@pytest.mark.parametrize("file", ["a.json", "a.jsonl"])
def test_the_key_that_the_json_library_reserves_neither_changes_a_value_nor_ends_the_file(importer, file):
    key = "$serde_json::private::RawValue"
    rows = [{"text": f"row {n}", "more": more} for n, more in enumerate([1, {key: "[1]"}, {key: "no JSON"}, 4])]
    output = importer.run(importer.write(file, json.dumps(rows) if file == "a.json" else "\n".join(map(json.dumps, rows))), code=2)
    assert importer.values("more") == [(1,), (4,)]
    assert f"the key `{key}` is reserved" in output
