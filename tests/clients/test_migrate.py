"""`quiver migrate` copies what a source has, follows its writes, and leaves other collections alone.

Another Quiver stands in for the old server. stores/make.py says how the files of other programs were made; what needs
PostgreSQL is checked by test_migrate_postgres.py.
"""

import contextlib
import http.server
import json
import math
import os
import pathlib
import subprocess
import tarfile
import threading
import urllib.parse
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from quiver_server import Server
from rest_calls import call

STORES = pathlib.Path(__file__).with_name("stores")
PLAIN = {"vectors": {"size": 2, "distance": "Dot"}}


@pytest.fixture(scope="module")
def old() -> Iterator[Server]:
    with Server() as running:
        yield running


@pytest.fixture(scope="module")
def new() -> Iterator[Server]:
    with Server() as running:
        yield running


def migrate(new: Server, source: object, *flags: str, code: int = 0) -> str:
    """What the command prints."""
    command = [new.binary, "migrate", "--url", new.url, "--from", str(source), *flags]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + done.stderr


def points(server: Server, name: str, **more: object) -> list[dict[str, Any]]:
    return call(server, "POST", f"/collections/{name}/points/scroll", {"limit": 1000, "with_vector": True} | more)["points"]


def upsert(server: Server, name: str, rows: list[dict[str, Any]], **more: object) -> None:
    call(server, "PUT", f"/collections/{name}/points?wait=true", {"points": rows} | more)


def fill(server: Server, name: str, count: int = 50) -> None:
    call(server, "PUT", f"/collections/{name}", PLAIN)
    upsert(server, name, [{"id": key, "vector": [key, 0.1], "payload": {"key": key}} for key in range(count)])


def alias(server: Server, name: str, collection: str) -> None:
    call(server, "POST", "/collections/aliases", {"actions": [{"create_alias": {"alias_name": name, "collection_name": collection}}]})


@contextlib.contextmanager
def proxy(server: Server, before: Callable[[str, str | None], int | None], searched: Server | None = None) -> Iterator[str]:
    """Calls `before` with each request's line and key, and passes the request on unless that returns a status.

    Searches go to `searched` if it is given.
    """

    class Handler(http.server.BaseHTTPRequestHandler):
        def answer(self) -> None:
            body = json.loads(self.rfile.read(int(self.headers.get("Content-Length", 0))) or "null")
            status = before(f"{self.command} {self.path}", self.headers.get("api-key"))
            path = urllib.parse.urlsplit(self.path)._replace(scheme="", netloc="").geturl()
            asked = searched if searched and path.endswith("/query") else server
            text = json.dumps({} if status else {"result": call(asked, self.command, path, body)}).encode()
            with contextlib.suppress(ConnectionError):
                self.send_response(status or 200)
                self.send_header("Content-Length", str(len(text)))
                self.end_headers()
                self.wfile.write(text)

        do_GET = do_POST = answer

        def log_message(self, *_: object) -> None:
            pass

    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as running:
        threading.Thread(target=running.serve_forever, args=[0.01], daemon=True).start()
        yield f"http://127.0.0.1:{running.server_port}"
        running.shutdown()


def test_settings_indexes_aliases_and_every_kind_of_point(old: Server, new: Server, name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    vectors = {
        "angle": {"size": 3, "distance": "Cosine", "hnsw_config": {"m": 8}},
        "half": {"size": 2, "distance": "Euclid", "datatype": "float16"},
        "bytes": {"size": 2, "distance": "Manhattan", "datatype": "uint8"},
        "rows": {"size": 2, "distance": "Dot", "multivector_config": {"comparator": "max_sim"}},
    }
    settings = {"vectors": vectors, "sparse_vectors": {"words": {"modifier": "idf"}}, "shard_number": 2, "metadata": {"owner": "me"}}
    settings |= {"replication_factor": 3, "write_consistency_factor": 2, "on_disk_payload": False}
    settings |= {"optimizers_config": {"indexing_threshold": 123}, "quantization_config": {"scalar": {"type": "int8"}}}
    call(old, "PUT", f"/collections/{name}", settings)
    vector = {"angle": [1, 2, 3], "half": [0.1, 7], "bytes": [3, 255], "rows": [[1, 2], [3, 1e-30]]}
    vector |= {"words": {"indices": [9, 2], "values": [1, 2]}}
    payload = {"title": "Émile", "deep": {"list": [1, 2.5, None, 2**63 - 1]}}
    ids = [0, 2**64 - 1, "5c56c793-69f3-4fbf-87e6-c4bf54c28c26", "docs/a.md#1", "7"]
    upsert(old, name, [{"id": key, "vector": vector, "payload": payload} for key in ids] + [{"id": 7, "vector": {}}])
    for field, schema in [("title", {"type": "text", "tokenizer": "prefix"}), ("deep.list", "integer")]:
        call(old, "PUT", f"/collections/{name}/index?wait=true", {"field_name": field, "field_schema": schema})
    alias(old, f"{name}-alias", name)
    before = points(old, name)
    call(old, "PATCH", f"/collections/{name}", {"strict_mode_config": {"enabled": True, "max_query_limit": 4, "write_rate_limit": 1}})
    monkeypatch.setenv("QUIVER__SERVICE__API_KEY", "of-the-target")
    requests = set()
    with proxy(old, lambda line, key: requests.add((line.replace(name, "C"), key))) as url:
        printed = migrate(new, url, "--collection", name)
    assert "both have 6 points" in printed and "12 exact searches have the same scores" in printed
    reads = ["GET /collections", "GET /collections/C", "POST /collections/C/points/scroll", "POST /collections/C/points/query"]
    assert requests == {(line, "") for line in [*reads, "GET /aliases"]}
    source, copy = (call(server, "GET", f"/collections/{name}") for server in (old, new))
    assert (copy["config"], copy["payload_schema"]) == (source["config"], source["payload_schema"])
    assert points(new, f"{name}-alias", limit=4) + points(new, name, limit=4, offset=before[4]["id"]) == before


def test_shard_keys(old: Server, new: Server, name: str) -> None:
    call(old, "PUT", f"/collections/{name}", PLAIN | {"sharding_method": "custom"})
    for number, key in enumerate(["north", 7], 1):
        call(old, "PUT", f"/collections/{name}/shards", {"shard_key": key, "shards_number": number})
        upsert(old, name, [{"id": 0, "vector": [number, 0]}, {"id": number, "vector": [0, 0]}], shard_key=key)
    assert "both have 4 points" in migrate(new, old.url, "--collection", name)
    assert all(points(new, name, shard_key=key) == points(old, name, shard_key=key) for key in ["north", 7])
    assert call(new, "GET", f"/collections/{name}/cluster")["shard_count"] == 3
    call(old, "POST", f"/collections/{name}/shards/delete", {"shard_key": 7})
    assert "both have 2 points" in migrate(new, old.url, "--collection", name, "--overwrite")


def test_writes_behind_the_scroll_and_a_busy_source(old: Server, new: Server, name: str) -> None:
    fill(old, name)
    scrolls = []

    def write(line: str, _: str | None) -> int | None:
        scrolls.extend([line] * line.endswith("scroll"))
        if len(scrolls) == 3:
            upsert(old, name, [{"id": 1, "vector": [1, 0.1], "payload": {"key": "other"}}])
            upsert(old, name, [{"id": 2, "vector": [2, 0.2], "payload": {"key": 2}}])
            call(old, "POST", f"/collections/{name}/points/delete?wait=true", {"points": [3]})
        return 503 if len(scrolls) == 2 else None

    with proxy(old, write) as url:
        printed = migrate(new, url, "--collection", name, "--batch", "10")
    assert "pass 2 read 49 points: 0 added, 2 changed, 1 deleted" in printed and points(new, name) == points(old, name)


def test_a_source_that_never_rests_is_not_called_equal(old: Server, new: Server, name: str) -> None:
    fill(old, name)
    keys = list(range(100, 200))
    with proxy(old, lambda *_: upsert(old, name, [{"id": keys.pop(), "vector": [0, 0]}]) if keys else None) as url:
        assert "stop the writes" in migrate(new, url, "--collection", name, code=2)
        keys.clear()
        migrate(new, url, "--collection", name)
    assert points(new, name) == points(old, name)


def test_a_source_with_other_scores_is_not_called_equal(old: Server, new: Server, name: str) -> None:
    fill(old, name)
    with Server() as other, proxy(old, lambda *_: None, searched=other) as url:
        fill(other, name, 40)
        printed = migrate(new, url, "--collection", name, code=2)
    assert "the points are equal, but a search" in printed and "both have" not in printed
    assert "migrating_from" in call(new, "GET", f"/collections/{name}")["config"]["metadata"]


def test_searches_can_be_left_out(old: Server, new: Server, name: str) -> None:
    fill(old, name)
    requests = []
    with proxy(old, lambda line, _: requests.append(line)) as url:
        assert "both have 50 points" in migrate(new, url, "--collection", name, "--no-searches")
    assert not any("/query" in line for line in requests)


def test_a_failed_search_is_not_repeated(old: Server, new: Server, name: str) -> None:
    fill(old, name)
    searches = []
    with proxy(old, lambda line, _: (searches.append(line) or 503) if "/query" in line else None) as url:
        assert "searches could not be compared" in migrate(new, url, "--collection", name)
    assert len(searches) == 1


def test_a_write_just_before_the_searches_is_copied(old: Server, new: Server, name: str) -> None:
    fill(old, name)
    late = [{"id": 99, "vector": [500, 500]}]
    with proxy(old, lambda line, _: upsert(old, name, [late.pop()]) if late and "/query" in line else None) as url:
        printed = migrate(new, url, "--collection", name, "--passes", "4")
    assert "both have 51 points" in printed and "3 exact searches have the same scores" in printed


def test_a_source_that_refuses_exact_searches_is_still_copied(old: Server, new: Server, name: str) -> None:
    fill(old, name)
    call(old, "PATCH", f"/collections/{name}", {"strict_mode_config": {"enabled": True, "search_allow_exact": False}})
    printed = migrate(new, old.url, "--collection", name)
    assert "searches could not be compared" in printed and "both have 50 points" in printed


def test_only_a_remote_source_is_reached_through_the_proxy(old: Server, new: Server, name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    fill(old, name)
    requests = []
    with proxy(old, lambda line, _: requests.append(line)) as url, monkeypatch.context() as patch:
        for variable in [variable for variable in os.environ if variable.lower().endswith("_proxy")]:
            patch.delenv(variable)
        patch.setenv("HTTP_PROXY", url)
        assert "both have 50 points" in migrate(new, "http://source.invalid:6333", "--collection", name)
        assert all(" http://source.invalid:6333/" in line for line in requests)
        requests.clear()
        for host in ["127.0.0.1", "localhost"]:
            migrate(new, f"http://{host}:{old.http_port}", "--collection", name)
        assert not requests
    assert points(new, name) == points(old, name)


def test_it_goes_on_after_being_killed(old: Server, new: Server, name: str) -> None:
    fill(old, name, 100)
    running: list[subprocess.Popen[bytes]] = []
    scrolls = []

    def kill(line: str, _: str | None) -> None:
        scrolls.extend([line] * line.endswith("scroll"))
        if len(scrolls) == 7:
            running[0].kill()

    with proxy(old, kill) as url:
        flags = ["--collection", name, "--batch", "10"]
        running.append(subprocess.Popen([new.binary, "migrate", "--url", new.url, "--from", url, *flags]))
        assert running[0].wait(60) == -9
        assert "left as it is" in migrate(new, old.url, *flags, code=2), "it is the copy of another address"
        copied = len(points(new, name))
        assert 0 < copied < 100 and f"{100 - copied} added, 0 changed" in migrate(new, url, *flags)
    assert points(new, name) == points(old, name)


def test_what_is_there_is_overwritten_only_by_the_flag(old: Server, new: Server, name: str) -> None:
    fill(old, name, 5)
    fill(new, f"{name}-own", 8)
    for server, collection in [(old, name), (new, f"{name}-own")]:
        alias(server, f"{name}-alias", collection)
    assert f"alias {name}-alias points to {name}-own" in migrate(new, old.url, "--collection", name, code=2)
    # A finished copy belongs to its clients.
    upsert(new, name, [{"id": 1, "vector": [9, 9]}])
    for target in [name, f"{name}-own"]:
        before, flags = points(new, target), ["--collection", name, "--as", target]
        assert "--overwrite" in migrate(new, old.url, *flags, code=2) and points(new, target) == before
        migrate(new, old.url, *flags, "--overwrite")
        assert points(new, target) == points(old, name)
        assert {"alias_name": f"{name}-alias", "collection_name": target} in call(new, "GET", "/aliases")["aliases"]
    call(new, "PUT", f"/collections/{name}-wide", {"vectors": {"size": 2, "distance": "Euclid"}})
    assert "Euclid" in migrate(new, old.url, "--collection", name, "--as", f"{name}-wide", "--overwrite", code=2)


def unpacked(store: str, folder: pathlib.Path) -> dict[str, Any]:
    with tarfile.open(STORES / f"{store}.tar.xz") as archive:
        archive.extractall(folder, filter="data")
    return json.loads((folder / "expected.json").read_text())


def assert_holds(server: Server, name: str, expected: dict[str, Any]) -> None:
    assert call(server, "GET", f"/collections/{name}")["config"]["params"]["vectors"]["distance"] == expected["distance"]
    held = {point["id"]: point for point in points(server, name)}
    assert len(held) == len(expected["points"])
    for point in expected["points"]:
        length = math.hypot(*point["vector"]) if expected["distance"] == "Cosine" else 1
        assert held[point["id"]]["vector"] == pytest.approx([number / length for number in point["vector"]], abs=1e-6), point["id"]
        assert json.dumps(held[point["id"]]["payload"], sort_keys=True) == json.dumps(point["payload"], sort_keys=True)


def test_faiss(new: Server, tmp_path: pathlib.Path) -> None:
    for name, expected in unpacked("faiss", tmp_path).items():
        migrate(new, tmp_path / f"{name}.index")
        assert_holds(new, name, expected)
    assert "scalar quantization, `IxSQ`" in migrate(new, tmp_path / "quantized.index", code=2)


def test_hnswlib(new: Server, tmp_path: pathlib.Path) -> None:
    expected = unpacked("hnswlib", tmp_path)["items"]
    assert "--distance" in migrate(new, tmp_path / "items.bin", code=2)
    migrate(new, tmp_path / "items.bin", "--distance", "euclid")
    assert_holds(new, "items", expected)


@pytest.mark.parametrize("store", ["chroma-0.4.14", "chroma-0.4.24", "chroma-0.5.3", "chroma-1.5.9"])
def test_chroma(tmp_path: pathlib.Path, store: str) -> None:
    collections = unpacked(store, tmp_path)
    with Server() as new:
        migrate(new, tmp_path / "chroma")
        for name, expected in collections.items():
            assert_holds(new, name, expected)
            assert call(new, "GET", f"/collections/{name}")["config"]["metadata"] == {"owner": "me"}
        for graph in tmp_path.glob("chroma/*/data_level0.bin"):
            os.truncate(graph, 200)
        assert "data_level0.bin: it ends early" in migrate(new, tmp_path / "chroma", "--collection", "notes", "--as", "cut", code=2)


def test_what_cannot_be_read_is_named(old: Server, new: Server, tmp_path: pathlib.Path, name: str) -> None:
    unpacked("faiss", tmp_path)
    unpacked("hnswlib", tmp_path)
    flat, mapped, path = (tmp_path / "flat.index").read_bytes(), (tmp_path / "mapped.index").read_bytes(), tmp_path / "damaged"
    for content, message in [
        (flat[:-1], "ends early"),
        (flat[:37] + b"\xff" * 8 + flat[45:], "ends early"),
        (mapped[:37] * 1000, "damaged"),
        (flat[:-4] + b"\xff" * 4, "39 has a number that is not finite"),
        (mapped[:-8] + mapped[-16:-8], "several points with the id 366"),
        ((tmp_path / "items.bin").read_bytes()[:500], "ends early"),
        (b"id,vector\n" * 20, "not a FAISS or hnswlib index"),
    ]:
        path.write_bytes(content)
        assert message in migrate(new, path, "--distance", "dot", code=2)
    assert "no chroma.sqlite3" in migrate(new, tmp_path, code=2)
    fill(old, name, 1)
    assert "has no nothing; it has" in migrate(new, old.url, "--collection", "nothing", code=2)
    for source in [old.url.replace("//", "//me:secret@"), "mysql://me:secret@127.0.0.1/db", "postgresql://me:secret@127.0.0.1/db?wrong=1"]:
        assert "secret" not in migrate(new, source, code=2)
