"""`quiver import`: what it makes of files, and what a second run does."""

import csv
import datetime
import gzip
import io
import json
import shutil
import struct
import subprocess
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from importing import Importer, pdf, shown
from pages import blocks
from quiver_server import REPOSITORY


def saved(text: str, ending: str) -> dict[str, bytes]:
    """The text as several programs save it."""
    return {
        f"clean.{ending}": text.encode(),
        f"bom.{ending}": text.encode("utf-8-sig"),
        f"windows.{ending.upper()}": text.replace("\n", "\r\n").encode("cp1252"),
        f"mac.{ending}": text.replace("\n", "\r").encode(),
        f"utf16.{ending}": text.encode("utf-16"),
        f"utf16be.{ending}": text.encode("utf-16-be"),
        f"decomposed.{ending}": text.replace("é", "e\u0301").encode(),
        f"unended.{ending}": text.rstrip().encode(),
        f"packed.{ending}.gz": gzip.compress(text.encode()),
    }


CAFE = "Le café est fermé après la fête."
DOCUMENTS = {
    "txt": f"Guide\n=====\n\n{CAFE}\n\nSetup\n-----\n\nRun make.\n",
    "md": f"---\nk: v\n---\n**Le** {CAFE[3:]}\n\n# Guide\n## Setup\n\nRun [`make`](https://example.org).\n",
    "html": f"<title>Guide</title><script>a<b</script>\n<nav><p>Home</nav>\n<h1>Guide</h1>\n<p>{CAFE}\n\n<h2>Setup</h2>\n\n<p>\nRun  <b>m</b>ake&#46;\n",
}


@pytest.mark.parametrize("ending", DOCUMENTS)
def test_passages_know_their_source_heading_and_line(importer: Importer, ending: str) -> None:
    want = [("" if ending == "md" else "Guide", 4, CAFE), ("Guide > Setup", 9, "Run make.")]
    importer.check_variants(saved(DOCUMENTS[ending], ending), ["heading", "line", "text"], want)
    # The heading is embedded with the text.
    query = {"query": {"text": "setup", "model": "qdrant/bm25"}, "using": "words", "with_payload": True}
    assert {point["payload"]["text"] for point in importer.call("POST", "/points/query", query)["points"]} == {"Run make."}
    config = importer.call("GET", "")["config"]
    assert config["metadata"]["inference_models"] == {"words": "qdrant/bm25"}
    assert config["params"]["sparse_vectors"]["words"]["modifier"] == "idf"


def test_a_pdf_is_read_by_pages_and_a_bad_page_is_listed(importer: Importer) -> None:
    damaged = pdf(shown(CAFE), shown("lost"), shown("Third."), "/Self Do").replace(b"/Contents 7", b"/Contents 3")
    importer.write("docs/a.pdf.gz", gzip.compress(damaged))
    importer.write("docs/scan.pdf", pdf("0 0 9 9 re f"))
    importer.write("docs/cut.pdf", pdf(shown(CAFE))[:200])
    output = importer.run("docs", code=2)
    assert importer.values("page", "text") == [(1, CAFE), (3, "Third.")]
    assert "page 4: it has no text" in output
    assert "a.pdf.gz: page 2: it is damaged" in output and "scan.pdf: it has no text" in output and "cut.pdf: it is not a PDF" in output


def table(separator: str = ",", prices: tuple[str, str] = ("1234.5", "2"), days: tuple[str, str] = ("2024-02-01", "2024-12-31")) -> str:
    out = io.StringIO()
    rows = [["zip", "Text", "price", "day"], ["01067", CAFE, prices[0], days[0]], ["80331", 'Two; "lines",\nquoted', prices[1], days[1]]]
    csv.writer(out, delimiter=separator, lineterminator="\n").writerows(rows)
    return out.getvalue()


def test_tables_as_people_have_them_give_the_same_rows(importer: Importer) -> None:
    spelled = {
        "german.csv": table(";", ("1.234,5", "2"), ("01.02.2024", "31.12.2024")),
        "american.csv": table(",", ("1,234.50", "2"), ("2/1/2024", "12/31/2024")),
        "british.csv": table("|", days=("01/02/24", "31/12/24")),
        "named.tsv": table("\t", days=("1 Feb 2024", "December 31, 2024")),
        "titled.csv": "Prices,,,\nDescription,of our shops\n\n" + table(),
        "excel.csv": "sep=;\n" + table(";"),
        "gaps.csv": table().replace("\n80331", "\n\n,,,\n80331") + "\n\n",
    }
    variants = saved(table(), "csv") | {path: text.encode() for path, text in spelled.items()}
    want = [("01067", CAFE, 1234.5, "2024-02-01"), ("80331", 'Two; "lines",\nquoted', 2, "2024-12-31")]
    importer.check_variants(variants, ["zip", "text", "price", "day"], want)


def test_what_is_ambiguous_is_not_guessed(importer: Importer) -> None:
    path = importer.write("a.csv", "text;day;price\nx;01/02/2024;1.234\n")
    assert "a.csv: line 2: `01/02/2024` may begin with the day or the month; give `--dates" in importer.run(path, code=2)
    assert "line 2: `1.234` may have decimals or thousands" in importer.run(path, "--dates", "month-first", code=2)
    importer.run(path, "--dates", "month-first", "--decimal", "comma")
    assert importer.values("day", "price") == [("2024-01-02", 1234)]


def test_a_cell_that_keeps_a_column_as_text_is_named(importer: Importer) -> None:
    path = importer.write("a.csv", "text,n,m\na,1,1\nb,about 2,n/a\nc,3,3\nd,4,4\ne,5,5\n")
    assert "the column `n` is stored as text, because line 3 has `about 2`" in importer.run(path)
    assert importer.values("n", "m")[::4] == [("1", 1), ("about 2", None)]


def test_rows_that_are_not_taken_are_listed_with_line_and_reason(importer: Importer) -> None:
    importer.write("in/a.csv", 'key,text\n1,"good\nrow"\n\n2,too,many\n3,\n4,\n1,again\nx,fine\n6,"open\n7,lost\n')
    importer.write("in/b.csv", "key,amount\n1,2\n")
    importer.write("in/c.jsonl", '{"key": 8, "text": "json"}\n{"key": 9, \n[]\n{"key": -1, "text": "x"}\n')
    importer.write("in/d.txt", "café\n".encode() + "café\n".encode("cp1252"))
    importer.write("in/e.parquet", b"PAR1")
    importer.write("in/f.png", b"\x89PNG")
    output = importer.run("in", "--id", "key", code=2)
    for reason in [
        "a.csv: line 5: it has 3 cells, and the header has 2",
        "a.csv: lines 6 to 7: it has neither text nor a vector",
        "a.csv: line 8: an earlier row has the id 1",
        "a.csv: line 10: a quote opens here",
        "b.csv: line 2: no column of text or of vectors among: amount, key; specify one with `--text`",
        "c.jsonl: line 2: it is not JSON",
        "c.jsonl: line 3: it is not a JSON object",
        "c.jsonl: line 4: its id is neither",
        "d.txt: line 2 is not UTF-8",
        "e.parquet: it cannot be read as Parquet",
        "skipped: 1 .png",
    ]:
        assert reason in output
    assert {point["id"]: point["payload"]["text"] for point in importer.points()} == {1: "good\nrow", "x": "fine", 8: "json"}


def test_json_in_its_variants_gives_the_same_rows(importer: Importer) -> None:
    rows = [{"title": "Hours", "body": CAFE, "tags": ["a", {"b": 1}]}, {"body": "Second."}]
    variants = saved("".join(json.dumps(row, ensure_ascii=False) + "\n\n" for row in rows), "jsonl")
    variants["array.json"] = json.dumps(rows, indent=2).encode()
    variants["pretty.jsonl"] = "\n".join(json.dumps(row, indent=2) for row in rows).encode()
    importer.check_variants(variants, ["heading", "text", "tags"], [("Hours", CAFE, ["a", {"b": 1}]), ("", "Second.", None)])


def test_parquet_in_its_variants_gives_the_same_rows(importer: Importer) -> None:
    noon = datetime.datetime(2024, 2, 1, 12, tzinfo=datetime.UTC)

    def written(unit: str = "us", **options: Any) -> bytes:
        columns = {"text": ["a", "b"], "at": pa.array([noon, None], pa.timestamp(unit)), "day": [noon.date(), None], "tags": [["x"], []]}
        pq.write_table(pa.table(columns), out := io.BytesIO(), **options)
        return out.getvalue()

    variants = {f"{codec}.parquet": written(compression=codec) for codec in ["none", "snappy", "gzip", "zstd", "lz4"]}
    variants["nanos.parquet"] = written("ns", data_page_version="2.0", row_group_size=1)
    variants["spark.parquet.gz"] = gzip.compress(written(use_deprecated_int96_timestamps=True))
    want = [(0, "a", "2024-02-01T12:00:00Z", "2024-02-01", ["x"]), (1, "b", None, None, [])]
    importer.check_variants(variants, ["row", "text", "at", "day", "tags"], want)


def npy(array: np.ndarray) -> bytes:
    np.save(out := io.BytesIO(), array)
    return out.getvalue()


def test_vectors_in_their_variants_give_the_same_points(importer: Importer) -> None:
    rows = np.array([[1, 2, 3], [4, 5, 6], [4, 5, 6]])
    variants = {f"{kind}.npy": npy(rows.astype(kind)) for kind in ["float16", "float32", "float64", "uint8", "int64"]}
    variants["packed.npy.gz"] = gzip.compress(npy(rows))
    variants["rows.fvecs"] = b"".join(struct.pack("<i3f", 3, *row) for row in rows)
    importer.check_variants(variants, ["row"], [(0,), (1,), (2,)], "--distance", "euclid")
    assert all(point["vector"] == rows[point["payload"]["row"]].tolist() for point in importer.points())

    importer.write("bad/columns.npy", npy(np.asfortranarray(rows)))
    importer.write("bad/cut.npy", npy(rows)[:-1])
    importer.write("bad/nan.npy", npy(np.array([[1, np.nan, 3]])))
    importer.write("bad/short.csv", 'embedding\n"[7, 8, 9]"\n"[1, 2]"\n[9. 8. 7.]\n')
    output = importer.run("bad", code=2)
    for reason in ["Fortran order", "do not match its data size of 71 bytes", "nan.npy: row 0: its vector is not", "short.csv: line 3: the server refuses it"]:
        assert reason in output
    assert sorted(point["vector"] for point in importer.points() if "bad" in point["payload"]["source"]) == [[7, 8, 9], [9, 8, 7]]


def test_a_dataset_of_hdf5_is_chosen_and_rows_may_be_ids(importer: Importer) -> None:
    # With the file's distance, not cosine, vectors keep their lengths.
    content = (REPOSITORY / "crates/commands/src/matrices/ann.hdf5").read_bytes().replace(b"angular", b"dot\0\0\0\0")
    path = importer.write("ann.h5.gz", gzip.compress(content))
    assert "60 points written" in importer.run(path, "--id", "row")
    importer.run(path, "--id", "row", "--dataset", "test")
    assert [point["id"] for point in importer.points()] == [0, 1, 2, 3, 4]
    assert importer.points()[4]["vector"] == [4, 4.25, 4.5, 4.75]


def test_a_second_run_changes_only_what_changed(importer: Importer) -> None:
    importer.write("docs/a.md", "# A\nfirst\n# B\nsame\n# B\n# C\nlast\n")
    importer.write("docs/sub/b.txt", "gone with its folder")
    assert "4 points written, 0 updated, 0 unchanged, 0 removed" in importer.run("docs")
    before = importer.points()
    assert "0 points written, 0 updated, 4 unchanged, 0 removed" in importer.run("./docs/")
    assert importer.points() == before

    importer.write("docs/a.md", "# A\nedited\n# B\nsame\n\n\n\n# C\nlast\n")
    shutil.rmtree(importer.folder / "docs/sub")
    assert "1 points written, 1 updated, 1 unchanged, 0 removed" in importer.run("docs", "--keep")
    assert "0 points written, 0 updated, 3 unchanged, 2 removed" in importer.run("docs")
    assert importer.values("line", "text") == [(2, "edited"), (4, "same"), (9, "last")]
    assert all(point["vector"]["words"]["indices"] for point in importer.points())


def test_only_points_of_these_paths_are_removed(importer: Importer) -> None:
    for path in ["docs/stays.txt", "docs/goes.txt", "docs-old/a.txt", "other/docs/goes.txt"]:
        importer.write(path, path)
    importer.run("docs", "docs-old")
    subprocess.run(importer.command("docs"), cwd=importer.folder / "other", check=True)
    importer.call("PUT", "/points?wait=true", {"points": [{"id": 1, "vector": {}, "payload": {"source": "docs/goes.txt", "text": "mine"}}]})
    for path in ["docs/goes.txt", "docs-old/a.txt", "other/docs/goes.txt"]:
        (importer.folder / path).unlink()
    importer.run("docs")
    assert importer.texts() == ["docs-old/a.txt", "docs/stays.txt", "mine", "other/docs/goes.txt"]


def test_points_of_what_cannot_be_read_are_kept(importer: Importer) -> None:
    importer.write("docs/a.txt.gz", gzip.compress(b"packed"))
    importer.write("docs/b.jsonl", '{"text": "one"}\n{"text": "two"}\n')
    importer.write("docs/linked/c.txt", "linked")
    importer.write("docs/e.md", "downloaded")
    importer.write("disk/d.txt", "mounted")
    importer.run("docs", "disk")
    before = importer.texts()

    importer.write("docs/a.txt.gz", gzip.compress(b"packed")[:15])
    importer.write("docs/b.jsonl", '{"text": "one"}\n{"text": "two\n')
    importer.write("docs/e.md", "")
    shutil.rmtree(importer.folder / "docs/linked")
    (importer.folder / "docs/linked").symlink_to("nowhere")
    (importer.folder / "disk/d.txt").unlink()
    assert "5 earlier points are kept" in importer.run("docs", "disk", code=2)
    assert "cannot use missing" in importer.run("missing", code=2)
    assert importer.texts() == before


def test_a_named_folder_may_move(importer: Importer) -> None:
    importer.write("v1/a.txt", "same")
    importer.write("v1/b.txt", "dropped")
    importer.write("v2/a.txt", "same")
    importer.run("v1", "--name", "manual")
    assert "0 points written, 0 updated, 1 unchanged, 1 removed" in importer.run("v2", "--name", "manual")
    assert importer.values("source", "text") == [("manual/a.txt", "same")]


def test_an_existing_collection_says_which_vectors_text_gets(importer: Importer) -> None:
    importer.call("PUT", "", {"sparse_vectors": {"terms": {}, "other": {}}})
    path = importer.write("a.txt", "some words")
    assert "the collection has no model for text" in importer.run(path, code=2)
    importer.call("PATCH", "", {"metadata": {"inference_models": {"terms": "qdrant/bm25"}}})
    assert "has no vector for `unknown`" in importer.run(path, "--model", "unknown", code=2)
    importer.run(path)
    assert [list(point["vector"]) for point in importer.points()] == [["terms"]]


def test_a_killed_import_is_resumed_with_nothing_missing_or_doubled(importer: Importer) -> None:
    # Each text is there twice, and both count.
    texts = [f"row {number // 2}" for number in range(3000)]
    path = importer.write("a.csv", "text\n" + "\n".join(texts))

    def count() -> int:
        return importer.call("GET", "/exists")["exists"] and importer.call("POST", "/points/count", {"exact": True})["count"]

    with subprocess.Popen(importer.command(path), cwd=importer.folder) as process:
        while not count():
            assert process.poll() is None
        process.kill()
    assert 0 < (stored := count()) < len(texts)
    summary = importer.run(path).split()
    assert int(summary[summary.index("unchanged,") - 1]) >= stored
    assert importer.values("line", "text") == list(enumerate(texts, 2))


def test_neighbors_are_found_after_an_edit(importer: Importer) -> None:
    def rows(*texts: str) -> str:
        # All rows are on one line, so only their sequence numbers tell their order.
        return importer.write("docs/guide.md", json.dumps([{"text": text} for text in texts]))

    importer.run(rows(*"bcdefghijk"), "--format", "json")
    importer.call("POST", "/points/payload?wait=true", {"payload": {"mine": 1}, "filter": {}})
    assert "1 points written, 10 updated" in importer.run(rows(*"abcdefghijk"), "--format", "json")
    (neighbors,) = (json.loads(block) for block in blocks("docs/import.md", "json") if '"must"' in block)
    found = [point["payload"] for point in importer.call("POST", "/points/scroll", {"filter": neighbors})["points"]]
    assert sorted((one["sequence"], one["text"], one["mine"]) for one in found) == [(6, "g", 1), (7, "h", 1), (8, "i", 1)]


def test_bm25_may_be_named_without_its_prefix(importer: Importer) -> None:
    importer.run(importer.write("a.txt", "A kettle."), "--model", "bm25")
    assert importer.texts() == ["A kettle."]
