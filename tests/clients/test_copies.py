"""Copies and new names of collections (docs/copy.md)."""

import concurrent.futures
import itertools
import math
import random
import threading

import pytest
from qdrant_client import QdrantClient, models
from qdrant_client.context_headers import headers
from quiver_server import Server
from rest_calls import Refused, call, wait_until

COSINE = {"size": 2, "distance": "Cosine"}


@pytest.fixture
def own_server():
    with Server() as running:
        yield running


def fill(server: Server, count: int, **settings: object) -> None:
    call(server, "PUT", "/collections/old", {"vectors": {"size": 2, "distance": "Dot"}} | settings)
    call(server, "PUT", "/collections/old/points?wait=true", {"batch": {"ids": list(range(count)), "vectors": [[3.0, 4.0]] * count}})


@pytest.mark.parametrize("prefer_grpc", [False, True])
def test_the_official_client_copies_and_renames(own_server, prefer_grpc):
    fill(own_server, 300, shard_number=2, hnsw_config={"m": 8}, metadata={"of": "me"})
    client = QdrantClient(url=own_server.url, grpc_port=own_server.grpc_port, prefer_grpc=prefer_grpc)
    client.create_payload_index("old", "n", "integer")
    with headers({"quiver-init-from": "old"}):
        client.create_collection("same")
        client.create_collection("other", models.VectorParams(**COSINE), shard_number=3)
    old, same, other = (client.get_collection(name) for name in ("old", "same", "other"))
    assert (same.config, same.payload_schema, same.points_count) == (old.config, old.payload_schema, 300)
    assert (other.config.params.shard_number, other.config.hnsw_config.m, other.points_count) == (3, 8, 300)
    assert client.retrieve("other", [7], with_vectors=True)[0].vector == pytest.approx([0.6, 0.8])
    client.delete("old", [7])
    assert [client.count(name).count for name in ("old", "same")] == [299, 300]

    alias = lambda name, of: models.CreateAliasOperation(create_alias=models.CreateAlias(alias_name=name, collection_name=of))
    rename = lambda old, new: models.RenameAliasOperation(rename_alias=models.RenameAlias(old_alias_name=old, new_alias_name=new))
    with headers({"quiver-rename-collection": "true"}):
        client.update_collection_aliases([alias("both", "old|same"), rename("old", "kept"), rename("other", "old")])
        with pytest.raises(Exception, match="already exists"):
            client.update_collection_aliases([rename("same", "gone"), rename("kept", "old")])
    own_server.restart("kill")
    assert [one["name"] for one in call(own_server, "GET", "/collections")["collections"]] == ["kept", "old", "same"]
    assert [call(own_server, "POST", f"/collections/{name}/points/count", {})["count"] for name in ("kept", "old", "both")] == [299, 300, 599]
    client.close()


def test_writes_during_a_change_in_place_arrive_converted(own_server):
    fill(own_server, 3_000, shard_number=2)
    stopping = threading.Event()

    def write(first: int) -> dict[int, list[float] | None]:
        rng, written = random.Random(first), {}
        for serial in itertools.takewhile(lambda _: not stopping.is_set(), itertools.count()):
            point = rng.randrange(first, 4_000, 4)
            if serial % 5:
                written[point] = [2.0, float(serial)]
                call(own_server, "PUT", "/collections/old/points", {"points": [{"id": point, "vector": written[point]}]})
            else:
                written[point] = None
                call(own_server, "POST", "/collections/old/points/delete", {"points": [point]})
        return written

    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        writers = [pool.submit(write, first) for first in range(4)]
        try:
            call(own_server, "PUT", "/collections/old", {"init_from": {"collection": "old"}, "vectors": COSINE, "shard_number": 3})
        finally:
            stopping.set()
    want = dict.fromkeys(range(3_000), (3.0, 4.0)) | {point: one for writer in writers for point, one in writer.result().items()}
    found = call(own_server, "POST", "/collections/old/points/scroll", {"limit": 5_000, "with_vector": True})["points"]
    scaled = {point: pytest.approx([x / math.hypot(*one) for x in one], abs=1e-6) for point, one in want.items() if one}
    assert {point["id"]: point["vector"] for point in found} == scaled


def test_a_copy_shows_its_progress_goes_on_after_a_crash_and_can_be_aborted(own_server):
    fill(own_server, 30_000, optimizers_config={"indexing_threshold": 0})
    begin = lambda name: call(own_server, "PUT", f"/collections/{name}", {"init_from": {"collection": "old", "wait": False}})
    begin("aborted")
    assert call(own_server, "GET", "/collections/old")["copy"]["to"] == "aborted"
    for method, path, body in [("PUT", "aborted", {}), ("PATCH", "old", {"hnsw_config": {"m": 8}}), ("PUT", "x", {"init_from": {"collection": "old"}})]:
        with pytest.raises(Refused, match="409"):
            call(own_server, method, f"/collections/{path}", body)
    assert call(own_server, "DELETE", "/collections/aborted") is True
    begin("new")
    wait_until(lambda: call(own_server, "GET", "/collections/old")["copy"]["points_count"] > 0)
    own_server.restart("kill")
    wait_until(lambda: "copy" not in call(own_server, "GET", "/collections/old"))
    assert [one["name"] for one in call(own_server, "GET", "/collections")["collections"]] == ["new", "old"]
    assert call(own_server, "GET", "/collections/new")["points_count"] == 30_000


def test_what_does_not_fit_is_refused(own_server):
    fill(own_server, 1)
    for settings, why in [
        ({"vectors": {"size": 3, "distance": "Dot"}}, "has `size` 2"),
        ({"vectors": {"more": COSINE}}, "must have the vectors of its source"),
        ({"sharding_method": "custom"}, "sharding_method"),
        ({"expiry_config": {"ttl_seconds": 2}}, "before the copy, or after it"),
        ({"init_from": {"collection": "none"}}, "doesn't exist"),
    ]:
        with pytest.raises(Refused, match=why):
            call(own_server, "PUT", "/collections/new", {"init_from": {"collection": "old"}} | settings)


def test_strict_mode_is_changed_and_not_replaced(own_server):
    fill(own_server, 1, strict_mode_config={"enabled": True, "max_query_limit": 5})
    call(own_server, "PUT", "/collections/new", {"init_from": {"collection": "old"}, "strict_mode_config": {"max_timeout": 9}})
    assert call(own_server, "GET", "/collections/new")["config"]["strict_mode_config"] == {"enabled": True, "max_query_limit": 5, "max_timeout": 9}


def test_a_copy_is_done_when_its_graph_is(own_server):
    rng, count = random.Random(1), 6_000
    call(own_server, "PUT", "/collections/old", {"vectors": {"size": 16, "distance": "Dot"}, "hnsw_config": {"m": 0}})
    batch = {"ids": list(range(count)), "vectors": [[rng.gauss() for _ in range(16)] for _ in range(count)]}
    call(own_server, "PUT", "/collections/old/points", {"batch": batch})
    settings = {"hnsw_config": {"m": 32, "ef_construct": 200}, "optimizers_config": {"indexing_threshold": 1}}
    call(own_server, "PUT", "/collections/new", {"init_from": {"collection": "old"}} | settings)
    assert call(own_server, "GET", "/collections/new")["indexed_vectors_count"] >= count - 2_000


def test_what_is_refused_does_not_begin_data_format_2(own_server):
    fill(own_server, 1, expiry_config={})
    for method, path, body in [
        ("PUT", "/collections/old/points", {"points": [{"id": "text", "vector": [1.0]}]}),
        ("PUT", "/collections/old/points", {"points": [{"id": 1, "vector": [1.0]}], "only_if": {"exists": False}}),
        ("PUT", "/collections/new", {"init_from": {"collection": "old"}, "sharding_method": "custom"}),
        ("POST", "/collections/aliases", {"actions": [{"create_alias": {"alias_name": "both", "collection_name": "old|typo"}}]}),
    ]:
        with pytest.raises(Refused):
            call(own_server, method, path, body)
    assert "data format 2" not in own_server.log_tail()
    call(own_server, "PUT", "/collections/old/points", {"points": [{"id": "text", "vector": [1.0, 2.0]}]})
    wait_until(lambda: "data format 2" in own_server.log_tail())


def test_versions_under_a_shard_key_outlast_other_keys(own_server):
    call(own_server, "PUT", "/collections/old", {"vectors": COSINE, "sharding_method": "custom"})
    for key in "ab":
        call(own_server, "PUT", "/collections/old/shards", {"shard_key": key})
    write = {"points": [{"id": "text", "vector": {}}], "shard_key": "b"}
    version = call(own_server, "PUT", "/collections/old/points", write)["operation_id"]
    call(own_server, "POST", "/collections/old/shards/delete", {"shard_key": "a"})
    assert call(own_server, "PUT", "/collections/old/points", write | {"only_if": {"version": version}})["operation_id"] > version
