"""`quiver export`: other programs read its files, and `quiver import` makes the same collection of them."""

import json
import pathlib
import subprocess
from collections.abc import Iterator
from typing import Any

import pyarrow.parquet as pq
import pytest
from quiver_server import Server
from rest_calls import call

NAMED = {
    "vectors": {"a.b": {"size": 2, "distance": "Euclid"}, "m": {"size": 2, "distance": "Dot", "multivector_config": {"comparator": "max_sim"}}},
    "sparse_vectors": {"words": {"modifier": "idf"}},
    "metadata": {"inference_models": {"words": "qdrant/bm25"}},
}
PAYLOAD = {"text": "e\u0301\r\n", "none": None, "big": 2**63 - 1, "real": 0.1, "one": 1.0, "deep": {"list": [1, "2", [], {}]}}
POINTS = [
    {"id": 0, "vector": {}, "payload": {}},
    {"id": 42, "vector": {"a.b": [0.1, -3e30], "m": [[1, 2], [3, 4], [5, 6]], "words": {"indices": [1, 2**32 - 1], "values": [0.5, 2]}}},
    {"id": 2**64 - 1, "vector": {"m": [[7, 8]]}, "payload": PAYLOAD},
    {"id": "936da01f-9abd-4d9d-80c7-02af85c822a8", "vector": {"words": {"indices": [], "values": []}}, "payload": {"id": 1, "vector": [1]}},
    {"id": "42", "vector": {"a.b": [1, 2]}, "payload": {"kind": "x"}},
    {"id": ' "ü"/\n#3', "vector": {"a.b": [3, 4]}, "payload": {"kind": "x"}},
]


def quiver(server: Server, *arguments: object, code: int = 0) -> str:
    done = subprocess.run([server.binary, *map(str, arguments), "--url", server.url], capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stderr if code else done.stdout


def fill(server: Server, name: str, config: object, points: object) -> None:
    call(server, "PUT", f"/collections/{name}", config)
    call(server, "PUT", f"/collections/{name}/points?wait=true", {"points": points})


def content(server: Server, name: str) -> tuple[Any, ...]:
    about = call(server, "GET", f"/collections/{name}")
    points = call(server, "POST", f"/collections/{name}/points/scroll", {"limit": 10_000, "with_vector": True})["points"]
    # As text, because Python holds 1 and 1.0 to be equal.
    return json.dumps(points, sort_keys=True), about["config"]["params"], about["config"].get("metadata"), about["payload_schema"]


@pytest.fixture(scope="module")
def named(server: Server) -> Iterator[str]:
    fill(server, "exported", NAMED, POINTS)
    call(server, "PUT", "/collections/exported/index?wait=true", {"field_name": "kind", "field_schema": "keyword"})
    yield "exported"
    call(server, "DELETE", "/collections/exported")


@pytest.mark.parametrize("file", ["points.jsonl", "points.parquet"])
def test_several_pages_of_unnamed_vectors_come_back_without_settings(server: Server, name: str, tmp_path: pathlib.Path, file: str) -> None:
    fill(server, name, {"vectors": {"size": 2, "distance": "Dot"}}, [{"id": number, "vector": [number / 7, 1]} for number in range(600)])
    quiver(server, "export", name, tmp_path / file)
    (tmp_path / f"{file}.collection.json").unlink()
    quiver(server, "import", f"{name}-copy", tmp_path / file, "--distance", "dot")
    assert content(server, f"{name}-copy") == content(server, name)


def test_arrow_reads_the_columns(server: Server, named: str, tmp_path: pathlib.Path) -> None:
    quiver(server, "export", named, tmp_path / "points.parquet")
    rows = {(row["id_number"], row["id_text"]): row for row in pq.read_table(tmp_path / "points.parquet").to_pylist()}
    assert rows[42, None]["vector.m"] == [[1, 2], [3, 4], [5, 6]]
    assert rows[42, None]["vector.words"] == {"indices": [1, 2**32 - 1], "values": [0.5, 2]}
    assert (rows[None, "42"]["vector.a.b"], rows[None, "42"]["vector.m"]) == ([1, 2], None)
    assert json.loads(rows[2**64 - 1, None]["payload"]) == PAYLOAD


def test_a_filter_chooses_the_points_for_stdout(server: Server, named: str) -> None:
    only = json.dumps({"must": {"key": "kind", "match": {"value": "x"}}})
    lines = quiver(server, "export", named, "-", "--filter", only, "--no-vectors").splitlines()
    assert {point["id"]: point.get("vector") for point in map(json.loads, lines)} == {"42": None, ' "ü"/\n#3': None}


def test_a_failed_export_leaves_the_earlier_file(server: Server, named: str, tmp_path: pathlib.Path) -> None:
    (path := tmp_path / "points.jsonl").write_text("earlier")
    quiver(server, "export", named, path, "--filter", '{"must": 1}', code=2)
    assert "has to end in .jsonl" in quiver(server, "export", named, tmp_path / "points.csv", code=2)
    assert [(file.name, file.read_text()) for file in tmp_path.iterdir()] == [("points.jsonl", "earlier")]
