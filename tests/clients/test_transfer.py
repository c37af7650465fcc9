"""`export`, `import` and `migrate` carry a whole collection, or say what they left out."""

import contextlib
import http.server
import json
import subprocess
import threading
import time

import pyarrow.parquet as pq
import pytest

from quiver_server import Server
from rest_calls import Refused, call

DOT = {"size": 2, "distance": "Dot"}
KEYS = ["a", 7, "7"]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Server(settings={"BACKUPS__PATH": tmp_path_factory.mktemp("archive")}) as running:
        yield running


def quiver(node, *arguments, code=0, url=None):
    command = [node.binary, *map(str, arguments), "--url", url or node.url]
    done = subprocess.run(command, capture_output=True, text=True, timeout=300, check=False)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + done.stderr


@pytest.fixture(params=["migrate", "jsonl", "parquet"])
def carry(request, node, name, tmp_path):
    """Copies the test's collection to NAME-copy, and returns what the commands print."""

    def run(url=node.url, target=node, code=0):
        if request.param == "migrate":
            return quiver(target, "migrate", "--from", url, "--collection", name, "--as", f"{name}-copy", code=code)
        file = tmp_path / f"points.{request.param}"
        printed = quiver(node, "export", name, file, url=url, code=code)
        assert file.exists() == (code == 0)
        return printed if code else printed + quiver(target, "import", f"{name}-copy", file)

    return run


@contextlib.contextmanager
def relay(node, edit):
    """Stands in for a server that ignores Quiver's headers. `edit(path, send)` returns each result, or raises `Refused`."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def answer(self):
            body = json.loads(self.rfile.read(int(self.headers.get("Content-Length", 0))) or "null")
            try:
                status, response = 200, {"result": edit(self.path.split("?")[0], lambda: call(node, self.command, self.path, body))}
            except Refused as refused:
                status, response = refused.status, {"status": {"error": str(refused)}}
            self.send_response(status)
            self.end_headers()
            self.wfile.write(json.dumps(response).encode())

        do_GET = do_POST = answer

        def log_message(self, *_):
            pass

    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as running:
        threading.Thread(target=running.serve_forever, args=[0.01], daemon=True).start()
        try:
            yield f"http://127.0.0.1:{running.server_port}"
        finally:
            running.shutdown()


def refusing(route, status):
    def edit(path, send):
        if path.endswith(route):
            raise Refused(status, "refused")
        return send()

    return edit


def without_the_last_key(path, send):
    return {"shard_keys": send()["shard_keys"][:-1]} if path.endswith("/shards") else send()


def upsert(node, name, rows, key=None):
    call(node, "PUT", f"/collections/{name}/points?wait=true", {"points": rows, "shard_key": key})


def fill(node, name, keys=(), cold=(), **settings):
    """Each key gets the same ten IDs. The key `a` has two shards."""
    call(node, "PUT", f"/collections/{name}", {"vectors": DOT, "sharding_method": "custom" if keys else None} | settings)
    for key in keys:
        call(node, "PUT", f"/collections/{name}/shards", {"shard_key": key, "shards_number": 1 + (key == "a")})
    for key in keys or [None]:
        upsert(node, name, [{"id": n, "vector": [n, 1], "payload": {"n": n, "owner": repr(key)}} for n in range(10)], key)
    if cold:
        call(node, "POST", f"/collections/{name}/offload", {"shard_keys": cold})


def points(node, name, keys=(None,)):
    bodies = [{"ids": list(range(20)), "with_vector": True, "shard_key": key} for key in keys]
    return [point for body in bodies for point in call(node, "POST", f"/collections/{name}/points", body)]


def info(node, name):
    return call(node, "GET", f"/collections/{name}")


def active_keys(node, name):
    return {shard["shard_key"] for shard in call(node, "GET", f"/collections/{name}/cluster")["local_shards"]}


def test_cold_keys_that_share_ids_are_carried_and_stay_cold(node, name, carry):
    fill(node, name, KEYS, cold=["a", 7])
    assert "left out" not in carry()
    for side in [name, f"{name}-copy"]:
        assert (active_keys(node, side), info(node, side)["cold"]["shards_count"], info(node, side)["points_count"]) == ({"7"}, 3, 30)
    assert points(node, f"{name}-copy", KEYS) == points(node, name, KEYS)


def test_overwrite_deletes_only_what_a_complete_source_lacks(node, name):
    fill(node, name, KEYS, cold=["a", 7])
    fill(node, copy := f"{name}-copy", [*KEYS, "gone"], cold=["gone"])
    upsert(node, copy, [{"id": 11, "vector": [1, 1]}], 7)
    flags = ["--collection", name, "--as", copy, "--overwrite", "--passes", "2"]
    with relay(node, without_the_last_key) as url:
        quiver(node, "migrate", "--from", url, *flags, code=2)
    assert info(node, copy)["points_count"] == 41
    assert "both have 30 points" in quiver(node, "migrate", "--from", node.url, *flags)
    assert points(node, copy, KEYS) == points(node, name, KEYS)


@pytest.mark.parametrize("carry", ["migrate", "jsonl"], indirect=True)
class TestEachTool:
    def test_an_incomplete_list_of_keys_fails(self, node, name, carry):
        fill(node, name, KEYS, cold=["a"])
        with relay(node, without_the_last_key) as url:
            assert "20 points were read, but the server counted 30" in carry(url, code=2)

    def test_a_server_without_a_list_of_keys(self, node, name, carry):
        fill(node, name, KEYS)
        with relay(node, refusing("/shards", 404)) as url:
            assert "left out" not in carry(url)
        assert points(node, f"{name}-copy", KEYS) == points(node, name, KEYS)

    def test_an_estimated_total_is_counted_exactly(self, node, name, carry):
        fill(node, name)
        with relay(node, lambda path, send: send() | {"points_count": 12} if path.endswith(name) else send()) as url:
            assert "left out" not in carry(url)
        assert points(node, f"{name}-copy") == points(node, name)

    def test_neither_side_can_offload(self, node, server, name, carry):
        fill(node, name, KEYS, cold=[7], offload_after_s=3600)
        with relay(node, refusing("/offload", 403)) as url:
            printed = carry(url, target=server)
        assert printed.count("stay active") == 2 and "left out: offload_after_s is 3600" in printed
        assert points(server, f"{name}-copy", KEYS) == points(node, name, KEYS)

    def test_points_keep_their_ages(self, node, name, carry):
        fill(node, name)
        call(node, "PATCH", f"/collections/{name}", {"expiry_config": {"ttl_seconds": 3600}})
        upsert(node, name, [{"id": 11, "vector": [1, 1]}])
        assert "left out" not in carry()
        assert points(node, f"{name}-copy") == points(node, name)
        assert info(node, f"{name}-copy")["ttl_since"] == info(node, name)["ttl_since"]

    def test_expired_points_of_cold_keys_are_not_missed(self, node, name, carry):
        fill(node, name, KEYS, cold=[7])
        upsert(node, name, [{"id": 11, "vector": [1, 1], "payload": {"until": 5}}], "a")
        call(node, "POST", f"/collections/{name}/offload", {"shard_keys": ["a"]})
        call(node, "PATCH", f"/collections/{name}", {"expiry_config": {"expires_at_key": "until"}})
        assert "left out" not in carry() and info(node, f"{name}-copy")["points_count"] == 30


def test_all_settings_are_carried_despite_strict_mode(node, name, carry):
    settings = {"hnsw_config": {"m": 5}, "quantization_config": {"binary": {}}, "expiry_config": {"expires_at_key": "until"}}
    fill(node, name, **settings, shard_number=2, metadata={"by": "me", "none": None}, offload_after_s=3600)
    index = {"field_name": "owner", "field_schema": {"type": "keyword", "is_tenant": True}}
    call(node, "PUT", f"/collections/{name}/index?wait=true", index)
    strict = {"enabled": True, "max_query_limit": 3, "write_rate_limit": 1, "max_points_count": 2, "require_tenant_filter": True}
    call(node, "PATCH", f"/collections/{name}", {"strict_mode_config": strict, "params": {"read_fan_out_factor": 2}})
    assert "left out" not in carry()
    source, copy = info(node, name), info(node, f"{name}-copy")
    assert (copy["config"], copy["payload_schema"]) == (source["config"], source["payload_schema"])
    assert points(node, f"{name}-copy") == points(node, name)


def test_an_empty_collection_is_carried(node, name, carry):
    call(node, "PUT", f"/collections/{name}", {"vectors": DOT, "sharding_method": "custom"})
    call(node, "PUT", f"/collections/{name}/shards", {"shard_key": "empty"})
    carry()
    assert active_keys(node, f"{name}-copy") == {"empty"}


def test_more_cold_shards_than_a_request_may_wake(node, name, tmp_path):
    fill(node, name, KEYS, cold=[7])
    # A key that takes the collection beyond 256 shards begins cold.
    for key in range(100, 120):
        call(node, "PUT", f"/collections/{name}/shards", {"shard_key": key, "shards_number": 256})
    assert quiver(node, "export", name, tmp_path / "all.jsonl").startswith("30 points")
    only = json.dumps({"must": {"key": "owner", "match": {"value": "7"}}})
    assert quiver(node, "export", name, tmp_path / "one.jsonl", "--filter", only).startswith("10 points")
    assert [part["key"] for part in json.loads((tmp_path / "one.jsonl.collection.json").read_text())["shard_keys"]] == [7]
    assert active_keys(node, name) == {"a", "7"}


def test_a_migration_finishes_while_points_expire(node, name):
    roomy, full = ({"enabled": True, "max_points_count": limit} for limit in [99, 1])
    fill(node, name, expiry_config={"ttl_seconds": 3600, "expires_at_key": "until"}, strict_mode_config=roomy)
    fill(node, copy := f"{name}-copy", expiry_config={"ttl_seconds": 7200}, hnsw_config={"m": 5}, strict_mode_config=full)
    before = info(node, copy)["config"]
    doomed = list(range(10))

    def expire(path, send):
        if path.endswith("/scroll"):
            upsert(node, name, [{"id": doomed.pop(), "vector": [0, 0], "payload": {"until": 5}}])
        return send()

    flags = ["--collection", name, "--as", copy, "--overwrite"]
    with relay(node, refusing("/scroll", 400)) as url:
        quiver(node, "migrate", "--from", url, *flags, code=2)
    assert info(node, copy)["config"] == before
    with relay(node, expire) as url:
        printed = quiver(node, "migrate", "--from", url, *flags)
    assert printed.count("left out: ") == 1 and "left out: hnsw_config" in printed
    assert points(node, copy) == points(node, name)


def test_a_migration_into_a_collection_with_its_own_ttl_finishes(node, name):
    fill(node, name)
    call(node, "PUT", f"/collections/{name}-copy", {"vectors": DOT, "expiry_config": {"ttl_seconds": 3600}})
    printed = quiver(node, "migrate", "--from", node.url, "--collection", name, "--as", f"{name}-copy", "--overwrite")
    assert "left out: expiry_config" in printed and "both have 10 points" in printed


def test_points_that_expired_after_their_export_stay_expired(node, name, tmp_path):
    rows = [{"id": age, "vector": [1, 1], "payload": {"_written_at": time.time() - age * 1000}} for age in [1, 9]]
    (tmp_path / "old.jsonl").write_text("\n".join(map(json.dumps, rows)))
    settings = {"vectors": DOT, "expiry_config": {"ttl_seconds": 5000}, "ttl_since": "2020-01-01T00:00:00Z"}
    (tmp_path / "old.jsonl.collection.json").write_text(json.dumps(settings))
    quiver(node, "import", name, tmp_path / "old.jsonl")
    assert [point["id"] for point in points(node, name)] == [1]
    assert "left out: the ages" in quiver(node, "import", name, tmp_path / "old.jsonl")


def test_an_alias_of_two_collections(node, server, name):
    members = [f"{name}-a", f"{name}-b"]
    for member in members:
        fill(node, member)
    call(node, "POST", "/collections/aliases", {"actions": [{"create_alias": {"alias_name": name, "collection_name": "|".join(members)}}]})
    assert f"left out: the alias {name}" in quiver(server, "migrate", "--from", node.url, "--collection", members[1])
    assert not call(server, "GET", f"/collections/{name}/exists")["exists"]
    quiver(server, "migrate", "--from", node.url, "--collection", name)
    assert call(server, "POST", f"/collections/{name}/points/count", {})["count"] == 20
    assert "|".join(members) in quiver(node, "export", name, "-", code=2)


@pytest.mark.parametrize("ending", ["jsonl", "parquet"])
@pytest.mark.parametrize("keys", [[], KEYS])
def test_an_export_without_vectors_restores_only_payloads(node, name, tmp_path, ending, keys):
    fill(node, name, keys)
    before = points(node, name, keys or [None])
    call(node, "PATCH", f"/collections/{name}", {"strict_mode_config": {"enabled": True, "max_query_limit": 3}})
    quiver(node, "export", name, file := tmp_path / f"points.{ending}", "--no-vectors")
    change = {"points": [1], "payload": {"n": -1, "new": 1}, "shard_key": keys or None}
    call(node, "POST", f"/collections/{name}/points/payload?wait=true", change)
    assert f"{len(before)} updated" in quiver(node, "import", name, file)
    assert points(node, name, keys or [None]) == before
    assert "stored without vectors" in quiver(node, "import", f"{name}-copy", file)


def test_dropped_columns_keep_their_stored_values(node, name, tmp_path):
    call(node, "PUT", f"/collections/{name}", {"vectors": {"a": DOT, "b": DOT}})
    upsert(node, name, [{"id": 1, "vector": {"a": [1, 1], "b": [1, 1]}}])
    quiver(node, "export", name, file := tmp_path / "points.parquet")
    pq.write_table(pq.read_table(file).drop_columns(["vector.b", "payload"]), file)
    upsert(node, name, [{"id": 1, "vector": {"a": [2, 2], "b": [2, 2]}, "payload": {"n": 2}}])
    quiver(node, "import", name, file)
    assert points(node, name) == [{"id": 1, "vector": {"a": [1, 1], "b": [2, 2]}, "payload": {"n": 2}}]


def test_an_import_waits_for_a_rate_limit(node, name, tmp_path):
    call(node, "PUT", f"/collections/{name}", {"vectors": DOT, "strict_mode_config": {"enabled": True, "write_rate_limit": 120}})
    (file := tmp_path / "points.jsonl").write_text("\n".join(json.dumps({"id": n, "vector": [n, 1]}) for n in range(121)))
    quiver(node, "import", name, file)
    assert info(node, name)["points_count"] == 121


def test_a_truncated_file_fails_and_the_whole_one_finishes_the_import(node, name, tmp_path):
    fill(node, name, expiry_config={"ttl_seconds": 3600}, metadata={"by": "me"})
    quiver(node, "export", name, file := tmp_path / "points.jsonl")
    lines = file.read_text().splitlines(keepends=True)
    file.write_text("".join(lines[:4]))
    assert "only 4 of the 10 points" in quiver(node, "import", f"{name}-copy", file, code=2)
    file.write_text("".join(lines))
    assert "left out" not in quiver(node, "import", f"{name}-copy", file)
    assert (points(node, f"{name}-copy"), info(node, f"{name}-copy")["config"]) == (points(node, name), info(node, name)["config"])
    file.write_text(lines[0])
    assert "only 1 of the 10 points" in quiver(node, "import", name, file)


def test_shard_keys_without_the_settings_file(node, name, tmp_path):
    fill(node, name, KEYS)
    *rows, note = quiver(node, "export", name, "-").splitlines()
    assert note.startswith("left out: the collection's settings")
    (file := tmp_path / "points.jsonl").write_text("\n".join(sorted(rows)))
    quiver(node, "import", f"{name}-copy", file, "--distance", "dot")
    assert points(node, f"{name}-copy", KEYS) == points(node, name, KEYS)
    fill(node, f"{name}-plain")
    assert "left out: the shard keys" in quiver(node, "import", f"{name}-plain", file, code=2)


def test_the_export_of_an_earlier_release(node, name, tmp_path):
    (file := tmp_path / "old.jsonl").write_text('{"id":1,"payload":{"n":1},"vector":[3.0,4.0]}\n')
    settings = {"indexes": {"n": "integer"}, "metadata": {}, "sparse_vectors": {}, "vectors": DOT}
    (tmp_path / "old.jsonl.collection.json").write_text(json.dumps(settings))
    assert "left out" not in quiver(node, "import", name, file)
    assert points(node, name) == [json.loads(file.read_text())] and list(info(node, name)["payload_schema"]) == ["n"]
