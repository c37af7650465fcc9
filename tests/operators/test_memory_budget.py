"""A node refuses what does not fit into its memory, and stays below its limit meanwhile. The kernel does not enforce the limit here."""

import collections
import concurrent.futures
import contextlib
import itertools
import json
import random
import re
import socket
import subprocess
import threading
import time
import urllib.request

import grpc
import h2.connection
import numpy as np
import pytest
from deployment import WAIT_S, connect_nodes, eventually, kill, start, stop, wait_for_voters
from qdrant_client import grpc as pb
from rest_calls import Refused, call
from test_memory_bounds import POINTS, count, status_mib, takes_at_most

LIMIT_MIB = 400
OBJECTS = [{"a": 1}] * 1_000
STATE_TOO_LARGE = "aliases of all collections would take more than 25 MiB"
TOO_LARGE = "needs more memory than the [0-9]+ MiB"


def limited(node):
    """Makes a node take LIMIT_MIB for the memory of its machine."""
    unshare = "unshare --map-root-user --mount"
    if subprocess.run(f"{unshare} true", shell=True).returncode:
        pytest.skip("mount namespaces cannot be created")
    (meminfo := node.scratch / "meminfo").write_text(f"MemTotal: {LIMIT_MIB << 10} kB\n")
    script = f"""#!/bin/sh\nexec {unshare} sh -c 'mount --bind "$0" /proc/meminfo && exec "$@"' {meminfo} {node.binary} "$@"\n"""
    node.binary = node.scratch / "limited"
    node.binary.write_text(script)
    node.binary.chmod(0o755)
    node.sampled_mib = collections.Counter()
    threading.Thread(target=sample_memory, args=[node], daemon=True).start()
    return node


def sample_memory(node):
    """Records the most memory of each kind that each process of a node has had, until the node's files are deleted."""
    while node.scratch.exists():
        # The process may not have started yet, or may have ended.
        with contextlib.suppress(OSError, AttributeError, TypeError):
            for name in ("RssAnon", "RssFile"):
                key = node.process.pid, name
                node.sampled_mib[key] = max(node.sampled_mib[key], status_mib(node, name))
        time.sleep(0.02)


def peak_mib(node):
    """Returns the peak of the memory that the kernel cannot evict. The peak that it records includes briefly mapped files."""
    anonymous, files = (max(node.sampled_mib[node.process.pid, name], status_mib(node, name)) for name in ("RssAnon", "RssFile"))
    return max(anonymous, status_mib(node, "VmHWM") - files)


@pytest.fixture
def node(site):
    node = limited(site.node())
    start(node)
    sparse = {"words": {"modifier": "idf"}}
    call(node, "PUT", "/collections/c", {"vectors": {"size": 2, "distance": "Euclid"}, "sparse_vectors": sparse, "shard_number": 2})
    node.write("c", [0], payload={"tag": 1})
    yield node
    assert peak_mib(node) < LIMIT_MIB
    eventually(lambda: node.metric("quiver_request_memory_bytes") == 0)
    assert eventually(lambda: count(node, {"key": "tag", "match": {"value": 1}})) == 1


def upsert(first, point_count):
    return {"points": [{"id": n, "vector": [n, 0], "payload": {"items": OBJECTS}} for n in range(first, first + point_count)]}


def words(count):
    return " ".join(f"w{n}" for n in range(count))


def text_filter(word_count):
    return {"must": {"key": "text", "match": {"text": words(word_count)}}}


def bm25(word_count):
    return {"text": words(word_count), "model": "qdrant/bm25"}


def long_words(count):
    return " ".join(f"{n:x<120}" for n in range(count))


def on_prefixes(match):
    return {"filter": {"must": {"key": "prefixes", "match": match}}}


def create_text_indexes(node):
    prefixes = {"tokenizer": "prefix", "phrase_matching": True}
    for field, options in {"text": {"scoring": True}, "prefixes": prefixes, LONG_KEY: {}}.items():
        call(node, "PUT", "/collections/c/index?wait=true", {"field_name": field, "field_schema": {"type": "text"} | options})


LONG_KEY = "k" * 50_000
FUZZY = {"key": "other", "match": {"text": "abcdefghijklmnopqrstuvwxyz0123456 " * 15, "fuzzy": True}}
BODIES = {
    "small objects": lambda: ("PUT", "", upsert(1, 1_200)),
    "conditions": lambda: ("POST", "/count", {"filter": {"must": [{}] * 2_000_000}}),
    "searches": lambda: ("POST", "/query/batch", {"searches": [{}] * 2_000_000}),
    "words": lambda: ("POST", "/count", {"filter": text_filter(1_500_000)}),
    "words between dots": lambda: ("POST", "/count", {"filter": {"must": {"key": "text", "match": {"text": "a·b·" * 800_000}}}}),
    "words in a search": lambda: ("POST", "/query", {"prefetch": {"filter": text_filter(1_500_000)}, "query": [0, 0]}),
    "words in a write": lambda: ("POST", "/delete", {"filter": text_filter(500_000)}),
    "words in a formula": lambda: ("POST", "/query", {"prefetch": {}, "query": {"formula": text_filter(2_500_000)["must"]}}),
    "words of a text query": lambda: ("POST", "/query", {"query": {"text": words(2_500_000)}, "using": "text"}),
    "prefixes of a BM25 document": lambda: (
        "PUT",
        "",
        {"points": [{"id": 1, "vector": {"words": bm25(0) | {"text": long_words(50_000), "options": {"tokenizer": "prefix"}}}}]},
    ),
    "prefixes of a phrase": lambda: ("POST", "/count", on_prefixes({"phrase": long_words(50_000)})),
    "prefixes of a phrase in a write": lambda: ("POST", "/delete", on_prefixes({"phrase": long_words(50_000)})),
    "words with typos": lambda: ("POST", "/count", {"filter": {"should": [FUZZY] * 25_000}}),
    "words under a long key": lambda: ("POST", "/delete", {"filter": {"must": {"key": LONG_KEY, "match": {"text": words(9_000)}}}}),
    "words of an IDF corpus": lambda: (
        "POST",
        "/query",
        {"query": {"indices": [1], "values": [1]}, "using": "words", "params": {"idf": {"corpus": text_filter(1_500_000)}}},
    ),
    "stopwords": lambda: (
        "POST",
        "/query",
        {"query": bm25(1) | {"options": {"stopwords": {"custom": words(1_500_000).split()}}}, "using": "words"},
    ),
    "steps of a key": lambda: ("POST", "/count", {"filter": {"must": {"is_empty": {"key": "a" + ".a" * 8_000_000}}}}),
    "steps of a path": lambda: ("POST", "/scroll", {"with_payload": ["a" + ".a" * 8_000_000]}),
    "steps of a field to group by": lambda: ("POST", "/query/groups", {"group_by": "a" + ".a" * 1_700_000}),
    "steps of a field to order by": lambda: ("POST", "/scroll", {"order_by": "a" + ".a" * 2_500_000}),
    "filter above nested prefetches": lambda: (
        "POST",
        "/query",
        {
            "filter": {"must": {"has_id": list(range(50_000))}},
            "prefetch": {"prefetch": [{"filter": {"must_not": {"has_id": [n]}}} for n in range(150)], "query": {"fusion": "rrf"}},
            "query": [0, 0],
        },
    ),
    "filter above prefetches": lambda: (
        "POST",
        "/query",
        {"filter": {"must": {"has_id": list(range(50_000))}}, "prefetch": [{"filter": {}}] * 1_000, "query": {"fusion": "rrf"}},
    ),
}


@pytest.mark.parametrize("name", BODIES)
def test_a_request_that_can_never_fit_gets_a_final_error(node, name):
    create_text_indexes(node)
    method, path, body = BODIES[name]()
    with pytest.raises(Refused, match=TOO_LARGE) as refusal:
        eventually(lambda: call(node, method, POINTS + path, body))
    assert refusal.value.status == 400


def refuses(node, path, body):
    with pytest.raises(Refused, match=f"{TOO_LARGE}|not enough memory for more than [0-9]+ MiB of points"):
        eventually(lambda: call(node, "POST", path, body))


def test_an_update_of_small_vectors_in_many_shards_whose_payloads_have_a_time(node):
    config = {"vectors": {"size": 2, "distance": "Euclid"}, "shard_number": 16, "expiry_config": {"ttl_seconds": 86_400}}
    call(node, "PUT", "/collections/many", config)
    node.write("many", range(256))
    call(node, "POST", "/collections/many/points/payload?wait=true", {"filter": {}, "payload": {"text": "x" * 1_000_000}})
    call(node, "PUT", "/collections/many/points/vectors?wait=true", {"points": [{"id": n, "vector": [n, 1]} for n in range(256)]})
    assert call(node, "GET", "/collections/many/points/255")["vector"] == [255, 1]


def test_a_stored_vector_that_is_named_too_often(node):
    call(node, "PUT", "/collections/wide", {"vectors": {"size": 1_536, "distance": "Dot"}})
    call(node, "PUT", "/collections/wide/points?wait=true", {"points": [{"id": 1, "vector": [1] * 1_536}]})
    for times in (30_000, 100_000):
        refuses(node, "/collections/wide/points/query", {"query": {"recommend": {"positive": [1] * times, "strategy": "best_score"}}})


def test_a_tool_call_whose_result_is_too_large_to_parse(node):
    for first in range(1, 600, 50):
        call(node, "PUT", POINTS, upsert(first, 50))

    def fetch(point_count):
        params = {"name": "fetch", "arguments": {"collection": "c", "ids": list(range(1, 1 + point_count))}}
        return call(node, "POST", "/mcp", {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params})

    assert [passage["payload"] for passage in fetch(50)["structuredContent"]["passages"]] == [{"items": OBJECTS}] * 50
    assert re.search(TOO_LARGE, fetch(600)["content"][0]["text"])


def test_a_multivector_query_with_very_many_rows(node):
    vectors = {"size": 8, "distance": "Cosine", "multivector_config": {"comparator": "max_sim"}}
    call(node, "PUT", "/collections/m", {"vectors": vectors})
    rows = np.random.default_rng(0).integers(-99, 99, (10_000, 32, 8))
    for first in range(0, len(rows), 1_000):
        batch = {"ids": list(range(first, first + 1_000)), "vectors": rows[first : first + 1_000].tolist()}
        call(node, "PUT", "/collections/m/points", {"batch": batch})
    eventually(lambda: call(node, "GET", "/collections/m")["indexed_vectors_count"] == len(rows))
    refuses(node, "/collections/m/points/query", {"query": [[1] * 8] * 125_000, "params": {"hnsw_ef": 2_048}})


def test_too_many_hits_with_long_ids(node):
    call(node, "PUT", f"{POINTS}?wait=true", {"points": [{"id": f"{n}{'x' * 1_000}", "vector": [n, 0]} for n in range(1_000)]})
    refuses(node, f"{POINTS}/query/batch", {"searches": [{"query": [0, 0], "limit": 1_000}] * 250})


@pytest.mark.long
def test_a_response_that_grows_by_its_escapes(node):
    node.write("c", range(1, 601))
    call(node, "POST", f"{POINTS}/payload?wait=true", {"filter": {}, "payload": {"text": "\x01" * 100_000}})
    refuses(node, f"{POINTS}/scroll", {"limit": 601, "with_payload": ["text"]})


def test_the_words_of_the_searches_in_a_batch_add_up(node):
    call(node, "PUT", "/collections/one", {"vectors": {"size": 2, "distance": "Dot"}, "shard_number": 1})
    node.write("one", [0], payload={"text": "w1"})
    search = {"filter": text_filter(600_000)}
    assert eventually(lambda: call(node, "POST", "/collections/one/points/query", search)) == {"points": []}
    refuses(node, "/collections/one/points/query/batch", {"searches": [search] * 2})


def test_a_request_that_has_fit_fits_again(node):
    node.write("c", [1], payload={"price": 7, "items": [{}] * 270})
    call(node, "POST", f"{POINTS}/payload?wait=true", {"points": [1], "key": "items[]", "payload": {"list": OBJECTS}})
    formula = {"sum": ["price", {"is_empty": {"key": "items"}}]}
    for _ in range(4):
        hits = call(node, "POST", f"{POINTS}/query", {"prefetch": {"filter": {"must": {"has_id": [1]}}}, "query": {"formula": formula}})
        assert hits["points"][0]["score"] == 7


def test_many_small_unread_responses_are_dropped_and_other_clients_are_served(node):
    """Together, they would be larger than the node's memory."""
    node.write("c", [1], payload={"text": "x" * 50_000})
    call(node, "PATCH", "/collections/c", {"metadata": {"text": "x" * 100_000}})
    message = pb.GetCollectionInfoRequest(collection_name="c").SerializeToString()
    headers = {":method": "POST", ":scheme": "http", ":authority": "quiver", ":path": "/qdrant.Collections/Get"}
    with contextlib.ExitStack() as stack:
        for number in range(1, 51):
            client = stack.enter_context(socket.create_connection(("127.0.0.1", node.grpc_port), WAIT_S))
            (connection := h2.connection.H2Connection()).initiate_connection()
            for stream in range(1, 200, 2):
                connection.send_headers(stream, [*headers.items(), ("content-type", "application/grpc")])
                connection.send_data(stream, len(message).to_bytes(5) + message, end_stream=True)
            client.sendall(connection.data_to_send())
            assert len(eventually(lambda: call(node, "POST", f"{POINTS}/scroll", {}))["points"]) == 2
            if number == 3:
                # So far, the responses take too little memory to be dropped.
                eventually(lambda: node.metric("quiver_request_memory_bytes") > 300 * 100_000)
        answered = 'grpc_responses_total{endpoint="/qdrant.Collections/Get",status="%d"}'
        eventually(lambda: sum(node.metric(answered % code) or 0 for code in (0, 8)) == 5_000)
        assert len(eventually(lambda: call(node, "POST", f"{POINTS}/scroll", {}))["points"]) == 2


def test_groups_that_all_look_up_one_large_point(node):
    uuid = "abcdefabcdef4abc8defabcdefabcdef"
    spellings = {"".join(letter.upper() if n >> at & 1 else letter for at, letter in enumerate(uuid)) for n in range(1_000)}
    node.write("c", [1], payload={"group": sorted(spellings)})
    call(node, "PUT", f"{POINTS}?wait=true", {"points": [{"id": uuid, "vector": [0, 0], "payload": {"text": "x" * 1_000_000}}]})
    body = {"group_by": "group", "limit": 1_000, "with_lookup": {"collection": "c", "with_payload": ["text"]}}
    with pytest.raises(Refused, match="^400.*MiB"):
        call(node, "POST", f"{POINTS}/query/groups", body)


DEEP_PATH, PLAIN = ".".join("a" * 200_000), {"size": 2, "distance": "Dot"}
STOPWORDS = {"type": "text", "stopwords": {"custom": words(100_000).split()}}
SETTINGS = {
    "vectors": ("PUT", "new", {"vectors": {f"v{n}": PLAIN for n in range(2_000)}, "shard_number": 32}),
    "stopwords": ("PUT", "many/index", {"field_name": "text", "field_schema": STOPWORDS}),
    "field": ("PUT", "many/index", {"field_name": DEEP_PATH, "field_schema": "keyword"}),
    "expiry": ("PATCH", "many", {"expiry_config": {"expires_at_key": DEEP_PATH}}),
    "shard key": ("PUT", "many/shards", {"shard_key": "x" * 10_000_000}),
}


@pytest.mark.parametrize("kind", SETTINGS)
def test_settings_that_do_not_fit_into_all_shards_are_refused(node, kind):
    method, path, body = SETTINGS[kind]
    call(node, "PUT", "/collections/many", {"vectors": PLAIN, "shard_number": 32, "sharding_method": "custom"})
    call(node, "PUT", "/collections/many/shards", {"shard_key": "first"})
    with pytest.raises(Refused, match=TOO_LARGE):
        call(node, method, f"/collections/{path}", body)


def test_large_settings_fit_into_one_shard_but_are_not_split_into_many(node):
    call(node, "PUT", "/collections/one", {"vectors": PLAIN, "shard_number": 1})
    call(node, "PUT", "/collections/one/index?wait=true", {"field_name": "text", "field_schema": STOPWORDS})
    with pytest.raises(Refused, match=TOO_LARGE):
        call(node, "POST", "/collections/one/cluster", {"start_resharding": {"shard_number": 32}})


def test_large_payloads_are_replicated_to_another_shard_key(node):
    call(node, "PUT", "/collections/keys", {"vectors": PLAIN, "sharding_method": "custom"})
    for key in "ab":
        call(node, "PUT", "/collections/keys/shards", {"shard_key": key})
    payloads = [{"items": OBJECTS * 250}] + [{"text": "x" * 5_000_000}] * 20
    for number, payload in enumerate(payloads):
        node.write("keys", [number], "a", payload)
    node.write("keys", range(len(payloads), 2_000), "a")
    call(node, "POST", "/collections/keys/cluster", {"replicate_points": {"from_shard_key": "a", "to_shard_key": "b"}})
    assert call(node, "POST", "/collections/keys/points/count", {"shard_key": "b"})["count"] == 2_000
    copies = call(node, "POST", "/collections/keys/points", {"shard_key": "b", "ids": [0, 1], "with_vector": True})
    assert [(copy["vector"], copy["payload"]) for copy in copies] == [([0, 1], payloads[0]), ([1, 1], payloads[1])]
    # The small points after the large ones are copied in long pages again.
    assert call(node, "POST", "/collections/keys/points/delete?wait=true", {"shard_key": "b", "points": [0]})["operation_id"] < 100


def test_a_small_change_of_payloads_in_very_many_shards(node):
    call(node, "PUT", "/collections/many", {"vectors": {"size": 2, "distance": "Euclid"}, "shard_number": 64})
    node.write("many", range(1_000))
    call(node, "POST", "/collections/many/points/payload?wait=true", {"filter": {}, "payload": {"items": OBJECTS * 16}})


def test_a_grpc_message_that_can_never_fit_gets_a_final_error(node):
    message = pb.QueryBatchPoints(query_points=[{}]).SerializeToString() * 3_000_000
    with grpc.insecure_channel(f"127.0.0.1:{node.grpc_port}") as channel, pytest.raises(grpc.RpcError, match=TOO_LARGE) as refusal:
        channel.unary_unary("/qdrant.Points/QueryBatch")(message, timeout=WAIT_S)
    assert refusal.value.code() == grpc.StatusCode.INVALID_ARGUMENT


def test_loaders_that_do_not_fit_together_all_get_through(node):
    def load(number):
        return eventually(lambda: call(node, "PUT", f"{POINTS}?wait=true", upsert(1 + 100 * number, 100)))

    with concurrent.futures.ThreadPoolExecutor(12) as pool:
        list(pool.map(load, range(12)))
    assert count(node, {}) == 1_201


def test_unread_responses_are_charged_and_leave_room_for_writes(node):
    for first in range(1, 161, 10):
        node.write("c", range(first, first + 10), payload={"text": "x" * 100_000})
    body = json.dumps({"limit": 200})
    request = f"POST {POINTS}/scroll HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()
    with contextlib.ExitStack() as stack:
        statuses = []
        for _ in range(30):
            client = stack.enter_context(socket.create_connection(("127.0.0.1", node.http_port), WAIT_S))
            client.sendall(request)
            statuses.append(client.recv(12)[-3:])
        assert set(statuses) == {b"200", b"429"}
        assert node.metric("quiver_request_memory_bytes") >= statuses.count(b"200") * 15_000_000
        call(node, "PUT", POINTS, {"points": [{"id": 500, "vector": [0, 0]}]})
    assert len(eventually(lambda: call(node, "POST", f"{POINTS}/scroll", {"limit": 200}))["points"]) == 162


def test_a_payload_that_is_too_large_to_parse_is_indexed_filtered_and_returned_as_text(node):
    call(node, "PUT", "/collections/c/index?wait=true", {"field_name": "items[].list[].a", "field_schema": "integer"})
    node.write("c", [1], payload={"items": [{}] * 1_000, "name": "large"})
    call(node, "POST", f"{POINTS}/payload?wait=true", {"points": [1], "key": "items[]", "payload": {"list": OBJECTS}})
    unindexed = {"nested": {"key": "items", "filter": {"must": {"key": "list", "values_count": {"gte": 1_000}}}}}
    call(node, "POST", f"{POINTS}/payload?wait=true", {"filter": {"must": unindexed}, "payload": {"seen": True}})
    assert peak_mib(node) < LIMIT_MIB
    kill(node)
    start(node)
    assert eventually(lambda: count(node, {"key": "items[].list[].a", "match": {"value": 1}})) == count(node, unindexed) == 1
    assert call(node, "POST", POINTS, {"ids": [1], "with_payload": ["name", "seen"]})[0]["payload"] == {"name": "large", "seen": True}
    assert len(call(node, "GET", f"{POINTS}/1")["payload"]["items"]) == 1_000
    with pytest.raises(Refused, match=TOO_LARGE):
        call(node, "POST", POINTS, {"ids": [1], "with_payload": ["items"]})


@pytest.mark.parametrize("form", ["pairs", "offsets"])
def test_a_matrix_whose_response_can_never_fit_gets_a_final_error(node, form):
    node.write("c", range(1, 2_200))
    with pytest.raises(Refused, match=TOO_LARGE):
        call(node, "POST", f"{POINTS}/search/matrix/{form}", {"sample": 2_200, "limit": 2_200})


@pytest.mark.parametrize(
    ("path", "change"),
    [("/payload", {"payload": {"items": OBJECTS * 60}}), ("/payload/delete", {"keys": [f"key{n}.a.b.c" for n in range(60_000)]})],
    ids=["objects", "keys"],
)
def test_shards_decode_a_large_change_in_turn(node, path, change):
    call(node, "PUT", "/collections/many", {"vectors": {"size": 2, "distance": "Euclid"}, "shard_number": 24})
    node.write("many", range(100))
    call(node, "POST", f"/collections/many/points{path}?wait=true", change | {"filter": {}})


def test_a_change_of_payloads_by_a_full_text_filter_in_many_shards(node):
    call(node, "PUT", "/collections/many", {"vectors": {"size": 2, "distance": "Euclid"}, "shard_number": 64})
    call(node, "PUT", "/collections/many/index?wait=true", {"field_name": "text", "field_schema": "text"})
    node.write("many", range(512), payload={"text": "red"})
    change = {"filter": {"must": {"key": "text", "match": {"text": "red"}}}, "payload": {"items": OBJECTS * 15}}
    call(node, "POST", "/collections/many/points/payload?wait=true", change)
    assert call(node, "GET", "/collections/many/points/511")["payload"] == {"text": "red"} | change["payload"]


def test_shards_upsert_many_small_points_in_turn(node):
    call(node, "PUT", "/collections/many", {"vectors": {"size": 2, "distance": "Dot"}, "shard_number": 16, "hnsw_config": {"m": 0}})
    call(node, "PUT", "/collections/many/points?wait=true", {"batch": {"ids": list(range(230_000)), "vectors": [[1, 1]] * 230_000}})
    assert call(node, "POST", "/collections/many/points/count", {})["count"] == 230_000


@pytest.mark.long
def test_shards_scan_large_payloads_in_turn(node):
    call(node, "PUT", "/collections/many", {"vectors": {"size": 2, "distance": "Euclid"}, "shard_number": 48})
    node.write("many", range(64))
    call(node, "POST", "/collections/many/points/payload?wait=true", {"filter": {}, "payload": {"text": "lorem ipsum " * 400_000}})
    with takes_at_most(node, 80):
        call(node, "POST", "/collections/many/points/delete?wait=true", {"filter": {"must": {"key": "text", "match": {"text": "dolor"}}}})
    assert call(node, "POST", "/collections/many/points/count", {})["count"] == 64


def test_a_follower_does_not_parse_the_payload_of_a_change(site):
    nodes = connect_nodes([site.node(), site.node(), limited(site.node())])
    start(*nodes)
    wait_for_voters(nodes)
    call(nodes[0], "PUT", "/collections/c", {"vectors": {"size": 2, "distance": "Euclid"}, "replication_factor": 3})
    nodes[0].write("c", [0])
    call(nodes[0], "POST", f"{POINTS}/payload?wait=true", {"points": [0], "payload": {"items": OBJECTS * 600, "tag": 1}})
    assert eventually(lambda: count(nodes[2], {"key": "tag", "match": {"value": 1}})) == 1
    assert peak_mib(nodes[2]) < LIMIT_MIB / 2


@pytest.mark.long
def test_a_snapshot_with_points_that_are_too_large_for_the_memory(node):
    node.write("c", [1, 2])
    for key in "abcd":
        call(node, "POST", f"{POINTS}/payload?wait=true", {"points": [1, 2], "payload": {key: random.randbytes(10_000_000).hex()}})
    path = next(node.scratch.rglob(call(node, "POST", "/collections/c/snapshots")["name"]))
    with pytest.raises(Refused, match=TOO_LARGE):
        call(node, "PUT", "/collections/copy/snapshots/recover?wait=true", {"location": f"file://{path}"})


@pytest.mark.parametrize("path", ["/scroll", "/query", "/search/matrix/pairs"])
def test_a_read_whose_long_list_fits_twice_but_not_three_times(node, path):
    for length in range(1_500_000, 3_000_001, 500_000):
        names = ["words"] * length
        body = {"filter": {"must": {"key": "tag", "match": {"any": names}}}} if "matrix" in path else {"with_vector": names}
        try:
            eventually(lambda body=body: call(node, "POST", POINTS + path, body))
        except Refused as refusal:
            assert re.search(TOO_LARGE, str(refusal))


@pytest.mark.long
def test_a_start_makes_room_for_scattered_vectors_without_codes(node):
    names, point_count = [f"v{n}" for n in range(20)], 140_000
    vectors = dict.fromkeys(names, {"size": 128, "distance": "Manhattan"})
    call(node, "PUT", "/collections/wide", {"vectors": vectors, "hnsw_config": {"m": 2, "ef_construct": 4}})
    for first in range(0, point_count, 5_000):
        points = [{"id": n, "vector": {names[n % 20]: [n] + [0] * 127}} for n in range(first, first + 5_000)]
        eventually(lambda points=points: call(node, "PUT", "/collections/wide/points?wait=true", {"points": points}))
    stop(node)
    start(node)
    for n, name in enumerate(names):
        body = {"query": [n] + [0] * 127, "using": name, "limit": 1, "params": {"exact": True}}
        assert eventually(lambda body=body: call(node, "POST", "/collections/wide/points/query", body))["points"][0]["id"] == n


BLUE = {"must": {"key": "text", "match": {"text": "blue"}}}
LARGE_POINT = {"id": 1, "vector": [1, 1], "payload": {"items": OBJECTS * 300}}
#: These take 144 MiB, and their evaluation 82 MiB more. The budget is about 300 MiB.
LONG_LISTS = [{"key": "text", "match": {"any": ["a"] * 1_000}}] * 2_700
WRITES_THAT_FIT_ONCE = {
    "text filter": ("POST", "/payload", {"filter": BLUE, "payload": LARGE_POINT["payload"]}),
    "text update_filter": ("PUT", "", {"points": [LARGE_POINT], "update_filter": BLUE}),
    "long filter with IDs": ("POST", "/delete", {"filter": {"must": [{"has_id": [1]}, *LONG_LISTS]}}),
    "long update_filter": ("PUT", "", {"points": [{"id": 1, "vector": [1, 1]}], "update_filter": {"must": LONG_LISTS}}),
}


@pytest.mark.parametrize("name", WRITES_THAT_FIT_ONCE)
def test_planning_does_not_copy_a_write(node, name):
    call(node, "PUT", "/collections/c/index?wait=true", {"field_name": "text", "field_schema": "text"})
    method, path, body = WRITES_THAT_FIT_ONCE[name]
    call(node, method, f"{POINTS}{path}?wait=true", body)


def test_a_write_that_has_to_be_copied_for_shard_keys_of_different_sizes(node):
    call(node, "PUT", "/collections/keyed", {"vectors": {"size": 2, "distance": "Dot"}, "sharding_method": "custom"})
    for key in (1, 2):
        call(node, "PUT", "/collections/keyed/shards", {"shard_key": key, "shards_number": key})
    with pytest.raises(Refused, match=TOO_LARGE):
        eventually(lambda: call(node, "PUT", "/collections/keyed/points", {"points": [LARGE_POINT], "shard_key": [1, 2]}))


def test_shards_multiply_payloads_in_turn(node):
    call(node, "PUT", "/collections/many", {"vectors": {"size": 2, "distance": "Euclid"}, "shard_number": 8})
    node.write("many", range(24), payload={"words": [{}] * 200})
    change = {"filter": {}, "key": "words[]", "payload": {"text": "x" * 100_000}}
    call(node, "POST", "/collections/many/points/payload?wait=true", change)
    is_changed = {"key": "words[199].text", "match": {"value": change["payload"]["text"]}}
    assert call(node, "POST", "/collections/many/points/count", {"filter": {"must": [{"has_id": [23]}, is_changed]}})["count"] == 1


def test_the_metadata_of_all_collections_is_limited(node):
    metadata = {"items": OBJECTS * 20}
    call(node, "PATCH", "/collections/c", {"metadata": metadata})
    config = {"vectors": {"size": 2, "distance": "Euclid"}, "metadata": metadata}
    for method, name, body in [("PUT", "other", config), ("PATCH", "c", {"metadata": {"more": metadata}})]:
        with pytest.raises(Refused, match=STATE_TOO_LARGE):
            call(node, method, f"/collections/{name}", body)
    # Neither a change that is going to fail, nor one that fits only once, gets past the limit.
    for method, copies in [("PUT", 40), ("PUT", 300), ("PATCH", 300)]:
        with pytest.raises(Refused, match=f"{STATE_TOO_LARGE}|{TOO_LARGE}"):
            eventually(lambda m=method, n=copies: call(node, m, "/collections/c", config | {"vectors": {}, "metadata": {"k": OBJECTS * n}}))
    call(node, "PATCH", "/collections/c", {"metadata": {"items": None}})
    call(node, "PUT", "/collections/other", config)


def until_refused(change, count_max, clients=1):
    """Makes numbered changes until one is refused, and returns how many were made."""
    refusals = []

    def attempt(number):
        try:
            return not refusals and bool(change(number))
        except Refused as refusal:
            refusals.append(refusal)
            return False

    with concurrent.futures.ThreadPoolExecutor(clients) as pool:
        made = sum(pool.map(attempt, range(count_max)))
    assert refusals and {refusal.status for refusal in refusals} <= {400, 429, 507}, refusals
    return made


@pytest.mark.parametrize("kind", ["vectors", "collections"])
@pytest.mark.long
def test_small_changes_of_settings_in_many_shards_add_up(site, kind):
    start(node := limited(site.node()))
    config = {"vectors": {f"v{n}": PLAIN for n in range(8)}, "shard_number": 128}
    call(node, "PUT", "/collections/c", config)
    if kind == "vectors":
        assert until_refused(lambda n: call(node, "PUT", f"/collections/c/vectors/w{n}", {"dense": PLAIN}), 320, clients=16) > 50
    else:
        assert until_refused(lambda n: call(node, "PUT", f"/collections/c{n}", config), 25) > 5
    assert peak_mib(node) < LIMIT_MIB


def test_empty_shards_and_queries_share_rotations_and_lists_of_stopwords(node):
    vectors = {f"v{n}": {"size": 65_536, "distance": "Dot"} for n in range(25)}
    call(node, "PUT", "/collections/wide", {"vectors": vectors, "shard_number": 20})
    stopwords = {"languages": ["hinglish"] * 10_000}
    call(node, "PUT", "/collections/c/index?wait=true", {"field_name": "text", "field_schema": {"type": "text", "stopwords": stopwords}})
    query = {"query": bm25(1) | {"options": {"stopwords": stopwords}}, "using": "words"}
    assert call(node, "POST", f"{POINTS}/query", query) == {"points": []}


def test_a_batch_of_highlights_with_many_custom_stopwords(node):
    schema = {"type": "text", "stopwords": {"custom": words(20_000).split()}}
    call(node, "PUT", "/collections/c/index?wait=true", {"field_name": "text", "field_schema": schema})
    refuses(node, f"{POINTS}/query/batch", {"searches": [{"limit": 1, "highlight": {"field": "text", "text": "a"}}] * 400})


def test_concurrent_changes_and_forks_share_the_limit_of_the_metadata(site, tmp_path):
    start(node := limited(site.node({"BACKUPS__PATH": tmp_path})))
    node.create("c")
    assert until_refused(lambda n: call(node, "PATCH", "/collections/c", {"metadata": {f"k{n}": OBJECTS * 20}}), 4, clients=4) == 1
    assert "would take more than 25 MiB" in node.command("fork", "c", "draft", code=2)
    # A recovery needs the settings twice, but only until it has ended.
    name = call(node, "POST", "/collections/c/snapshots")["name"]
    call(node, "PUT", "/collections/c/snapshots/recover", {"location": f"c/{name}"})
    assert node.ids("c") == list(range(10))


def test_replicas_whose_settings_do_not_fit_are_refused_or_stay_closed(site):
    first, other = nodes = connect_nodes([site.node(), limited(site.node())])
    start(*nodes)
    wait_for_voters(nodes)
    config = {"vectors": {f"v{n}": PLAIN for n in range(2_000)}, "shard_number": 18, "replication_factor": 1}
    call(first, "PUT", "/collections/c", config)
    twice = {"params": {"replication_factor": 2}}
    with pytest.raises(Refused, match=TOO_LARGE):
        eventually(lambda: call(other, "PATCH", "/collections/c", twice))
    # This node has enough memory, and does not know that of the other one.
    call(first, "PATCH", "/collections/c", twice)
    eventually(lambda: other.metric("quiver_replicas_failed"))
    assert peak_mib(other) < LIMIT_MIB


@pytest.mark.long
def test_reads_do_not_wake_more_shards_than_fit(site, tmp_path):
    start(node := limited(site.node({"BACKUPS__PATH": tmp_path})))
    call(node, "PUT", "/collections/c", {"vectors": {f"v{n}": PLAIN for n in range(60)}, "sharding_method": "custom"})
    node.headers = {"quiver-cold": "true"}
    for key in range(520):
        call(node, "PUT", "/collections/c/shards", {"shard_key": key, "shards_number": 1})
    assert until_refused(lambda key: call(node, "POST", f"{POINTS}/count", {"shard_key": key}), 520) > 100
    assert peak_mib(node) < LIMIT_MIB


@pytest.mark.long
def test_shards_with_large_payloads_are_offloaded_woken_and_copied_in_turn(site, tmp_path):
    start(node := limited(site.node({"BACKUPS__PATH": tmp_path})))
    call(node, "PUT", "/collections/c", {"vectors": {"size": 2, "distance": "Dot"}, "sharding_method": "custom"})
    keys = list(range(10))
    for key in keys:
        call(node, "PUT", "/collections/c/shards", {"shard_key": key, "shards_number": 1})
        node.write("c", [key], key, {"text": "x" * 30_000_000})
    call(node, "POST", "/collections/c/offload", {})
    assert call(node, "POST", f"{POINTS}/count", {"filter": {"must": {"has_id": keys}}, "shard_key": keys})["count"] == 10
    call(node, "PUT", "/collections/copy", {"init_from": {"collection": "c"}})
    assert len(call(node, "GET", "/collections/copy/points/7")["payload"]["text"]) == 30_000_000
    assert peak_mib(node) < LIMIT_MIB


def test_the_first_values_of_many_indexes_in_many_shards(site):
    start(node := limited(site.node()))
    payload = {f"f{n}": "a" for n in range(400)}
    call(node, "PUT", "/collections/c", {"vectors": PLAIN, "sharding_method": "custom"})
    for field in payload:
        call(node, "PUT", "/collections/c/index", {"field_name": field, "field_schema": "keyword"})
    call(node, "PUT", "/collections/c/shards", {"shard_key": "a", "shards_number": 100})
    # A write that leaves the indexes empty is not refused for them.
    others = [{"id": n, "vector": [n, 1], "payload": {"text": "x" * 2_000}} for n in range(400)]
    call(node, "PUT", f"{POINTS}?wait=true", {"points": others, "shard_key": "a"})
    points = [{"id": n, "vector": [n, 1], "payload": payload} for n in range(400)]
    with pytest.raises(Refused, match="507"):
        call(node, "PUT", f"{POINTS}?wait=true", {"points": points, "shard_key": "a"})
        pytest.fail(f"the write was accepted, and the node has used {peak_mib(node)} MiB")
    assert peak_mib(node) < LIMIT_MIB


@pytest.mark.long
def test_a_wake_of_many_shards_with_many_indexes(site, tmp_path):
    start(node := limited(site.node({"BACKUPS__PATH": tmp_path})))
    payload = {f"f{n}": "a" for n in range(800)}
    call(node, "PUT", "/collections/c", {"vectors": PLAIN, "shard_number": 50})
    node.write("c", range(200), payload=payload)
    call(node, "POST", "/collections/c/offload", {})
    for field in payload:
        call(node, "PUT", "/collections/c/index", {"field_name": field, "field_schema": "keyword"})
    with pytest.raises(Refused, match=f"507|{TOO_LARGE}"):
        call(node, "POST", f"{POINTS}/count", {"filter": {"must": {"has_id": [1]}}})
    assert peak_mib(node) < LIMIT_MIB


def test_a_text_whose_copies_in_its_indexes_exceed_the_memory(site):
    start(node := limited(site.node()))
    node.create("c")
    node.write("c", [0])
    keys = ["d" + "".join(steps) for steps in itertools.product(["[]", "[0]"], repeat=5)]
    for key in keys:
        call(node, "PUT", "/collections/c/index?wait=true", {"field_name": key, "field_schema": "keyword"})
    call(node, "POST", f"{POINTS}/payload?wait=true", {"points": [0], "payload": {"d": [[[[["x" * 15_000_000]]]]]}})
    assert peak_mib(node) < LIMIT_MIB
    assert [count(node, {"key": key, "match": {"prefix": "xx"}}) for key in (keys[0], keys[-1])] == [1, 1]


@pytest.mark.long
def test_a_small_change_that_fills_small_indexes_in_many_shards(site):
    start(node := limited(site.node()))
    call(node, "PUT", "/collections/c", {"vectors": PLAIN, "shard_number": 100})
    node.write("c", range(300))
    payload = {f"f{number}": " ".join(f"{word:x<200}" for word in range(35)) for number in range(12)}
    # The request reserves memory for a copy of this for each shard.
    padding = {"padding": "x" * 200_000}
    schema = {"type": "text", "tokenizer": "prefix", "max_token_len": 200}
    for field in payload:
        call(node, "PUT", "/collections/c/index?wait=true", {"field_name": field, "field_schema": schema})
    call(node, "POST", f"{POINTS}/payload?wait=true", {"filter": {}, "payload": payload | padding})
    assert peak_mib(node) < LIMIT_MIB
    assert "abandoning a payload index" in node.log_path.read_text()
    for end in (kill, stop):
        end(node)
        start(node)
        assert peak_mib(node) < LIMIT_MIB
    # Only the tokenizer of the index finds a word that is written in another case.
    assert eventually(lambda: count(node, {"key": "f11", "match": {"text": "12XX"}})) == 300
    for field in payload:
        call(node, "DELETE", f"/collections/c/index/{field}?wait=true")

    def is_written():
        with contextlib.suppress(Refused):
            return call(node, "PUT", f"{POINTS}?wait=true", {"points": [{"id": 300, "vector": [0, 0]}]})

    eventually(is_written)


def test_an_abandoned_index_is_built_again_once_there_is_memory(site):
    start(node := limited(site.node()))
    node.create("c")
    node.write("c", range(300))
    call(node, "PUT", "/collections/c/index?wait=true", {"field_name": "tags", "field_schema": "keyword"})
    call(node, "POST", f"{POINTS}/payload?wait=true", {"filter": {}, "payload": {"tags": words(100).split()}})
    kill(node)
    meminfo = node.scratch / "meminfo"
    # The process needs more than this without any data.
    meminfo.write_text("MemTotal: 4096 kB\n")
    start(node)
    with pytest.raises(Refused, match="does not fit into memory"):
        call(node, "POST", "/collections/c/facet", {"key": "tags"})
    # Many applications create their indexes at each start.
    call(node, "PUT", "/collections/c/index?wait=true", {"field_name": "tags", "field_schema": "keyword"})
    meminfo.write_text(f"MemTotal: {LIMIT_MIB << 10} kB\n")
    eventually(lambda: "an abandoned payload index has been built again" in node.log_path.read_text())
    assert [hit["count"] for hit in call(node, "POST", "/collections/c/facet", {"key": "tags", "limit": 200})["hits"]] == [300] * 100
    node.write("c", [300])


def test_several_threads_read_large_payloads_for_small_results(site):
    """Each read makes two copies of a payload in RocksDB. A start reads the payloads for the index, which has no checkpoint yet."""
    start(node := limited(site.node({"STORAGE__PERFORMANCE__MAX_SEARCH_THREADS": 6})))
    call(node, "PUT", "/collections/c", {"vectors": PLAIN, "shard_number": 4})
    node.write("c", range(6), payload={"tag": 1})
    for part in range(3):
        change = {"filter": {}, "payload": {f"part{part}": random.randbytes(10_000_000).hex()}}
        eventually(lambda change=change: call(node, "POST", f"{POINTS}/payload?wait=true", change))

    def read(number):
        return eventually(lambda: call(node, "POST", POINTS, {"ids": [number], "with_payload": ["tag"]}))[0]["payload"]

    call(node, "PUT", "/collections/c/index?wait=true", {"field_name": "tag", "field_schema": "integer"})
    assert peak_mib(node) < LIMIT_MIB
    kill(node)
    start(node)
    with concurrent.futures.ThreadPoolExecutor(6) as pool:
        assert list(pool.map(read, range(6))) == [{"tag": 1}] * 6
    assert peak_mib(node) < LIMIT_MIB


@pytest.mark.long
def test_many_snapshots_of_large_points_at_once(site):
    start(node := limited(site.node()))
    node.create("c")
    for number in range(5):
        node.write("c", [number], payload={"text": random.randbytes(15_000_000).hex()})

    def download():
        with urllib.request.urlopen(f"{node.url}/collections/c/shards/0/snapshot") as response:
            return len(response.read())

    def create():
        return call(node, "POST", "/collections/c/snapshots?wait=true")["size"]

    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        assert min(pool.map(lambda make: make(), [download, create] * 4)) > 75_000_000
    assert peak_mib(node) < LIMIT_MIB


@pytest.mark.long
def test_an_index_that_is_created_for_a_very_long_text(site):
    start(node := limited(site.node()))
    node.create("c")
    node.write("c", [0], payload={"texts": [{}, {}]})
    for number in range(2):
        change = {"points": [0], "key": f"texts[{number}]", "payload": {"text": "abcdefghijklmnopqrstuvwxyz " * 750_000}}
        eventually(lambda change=change: call(node, "POST", f"{POINTS}/payload?wait=true", change))
    schema = {"type": "text", "tokenizer": "prefix", "phrase_matching": True}
    call(node, "PUT", "/collections/c/index", {"field_name": "texts[].text", "field_schema": schema})
    eventually(lambda: call(node, "GET", "/collections/c")["payload_schema"]["texts[].text"]["points"])
    assert peak_mib(node) < LIMIT_MIB
    assert count(node, {"key": "texts[].text", "match": {"text": "abc"}}) == 1


def test_a_copy_of_a_point_that_is_too_large_for_the_node_is_aborted(site):
    start(node := site.node())
    node.create("c")
    for key in "abc":
        call(node, "POST", f"{POINTS}/payload?wait=true", {"points": [0], "payload": {key: "x" * 25_000_000}})
    stop(node)
    start(limited(node))
    with pytest.raises(Refused, match="abort"):
        call(node, "PUT", "/collections/copy", {"init_from": {"collection": "c"}})
    assert "copying the point 0 needs a memory limit of 429 MiB" in node.log_tail(5_000)


def test_a_copy_that_waits_for_a_node_does_not_hold_up_others(site):
    first, second, last = nodes = connect_nodes([limited(site.node()) for _ in range(3)])
    start(*nodes)
    wait_for_voters(nodes)
    call(first, "PUT", "/collections/a", {"vectors": PLAIN, "shard_number": 9, "replication_factor": 1})
    for number in range(0, 10_000, 1_000):
        first.write("a", range(number, number + 1_000), payload={"text": "x" * 4_000})
    call(first, "PUT", "/collections/c", {"vectors": PLAIN, "sharding_method": "custom", "replication_factor": 1})
    call(first, "PUT", "/collections/c/shards", {"shard_key": "k", "shards_number": 1, "placement": [first.peer_id()]})
    first.write("c", range(500), "k", {"text": "x" * 4_000})
    call(first, "PUT", "/collections/a2", {"init_from": {"collection": "a", "wait": False}, "shard_number": 4})
    eventually(lambda: call(first, "GET", "/collections/a")["copy"]["points_count"])
    kill(last)
    eventually(lambda: "outcome is unknown" in first.log_tail(20_000) or not call(first, "GET", "/collections/a").get("copy"))
    call(first, "PUT", "/collections/c2?timeout=40", {"init_from": {"collection": "c"}})
    assert len(second.ids("c2")) == 500


@pytest.mark.long
def test_aliases_and_strict_mode_do_not_grow_without_a_limit(node):
    def names(number):
        return [f"{number}_{n:x<200}" for n in range(20_000)]

    def create_aliases(number):
        actions = [{"create_alias": {"collection_name": "c", "alias_name": name}} for name in names(number)]
        call(node, "POST", "/collections/aliases", {"actions": actions})

    for number in range(4):
        create_aliases(number)
    with pytest.raises(Refused, match=STATE_TOO_LARGE):
        create_aliases(4)
    with pytest.raises(Refused, match=STATE_TOO_LARGE):
        call(node, "PATCH", "/collections/c", {"strict_mode_config": {"sparse_config": {name: {} for name in names(0)}}})
    rename = {"rename_collection": {"old_collection_name": "c", "new_collection_name": "c" * 200}}
    with pytest.raises(Refused, match=STATE_TOO_LARGE):
        call(node, "POST", "/collections/aliases", {"actions": [rename]})
    # An alias can still be pointed at a collection, and all of them can be listed.
    create_aliases(3)
    assert len(call(node, "GET", "/aliases")["aliases"]) > 70_000


@pytest.mark.long
def test_a_long_value_on_a_text_index_and_a_bm25_query_in_many_languages_need_little(node):
    create_text_indexes(node)
    for number, text in enumerate([long_words(200), long_words(201), "y" * 20_000], 1):
        node.write("c", [number], payload={"prefixes": text})
        assert count(node, on_prefixes({"value": text})["filter"]["must"]) == 1
    call(node, "POST", f"{POINTS}/delete?wait=true", on_prefixes({"value": long_words(50_000)}))
    options = {"language": ["english", "german", "french", "spanish", "italian", "dutch"]}
    query = bm25(0) | {"text": "q " * 1_500_000, "options": options}
    assert call(node, "POST", f"{POINTS}/query", {"query": query, "using": "words"}) == {"points": []}


def test_a_write_whose_lists_of_integers_cannot_be_applied(node):
    listed = pb.Condition(field=pb.FieldCondition(key="n", match=pb.Match(integers=pb.RepeatedIntegers(integers=[1] * 1_000_000))))
    delete = pb.DeletePoints(collection_name="c", wait=True, points=pb.PointsSelector(filter=pb.Filter(should=[listed] * 16)))
    with grpc.insecure_channel(f"127.0.0.1:{node.grpc_port}") as channel, pytest.raises(grpc.RpcError, match=TOO_LARGE):
        pb.PointsStub(channel).Delete(delete)


def with_shards_on_limited_node(site, shard_count):
    first, other = nodes = connect_nodes([site.node(), limited(site.node())])
    start(*nodes)
    wait_for_voters(nodes)
    call(first, "PUT", "/collections/c", {"vectors": {"size": 2, "distance": "Dot"}, "sharding_method": "custom"})
    key = {"shard_key": "a", "shards_number": shard_count, "replication_factor": 1, "placement": [other.peer_id()]}
    call(first, "PUT", "/collections/c/shards", key)
    return nodes


@pytest.mark.long
def test_a_node_limits_the_filters_and_responses_of_reads_through_another_node(site):
    first, other = with_shards_on_limited_node(site, 1)
    first.write("c", [1], "a", {"text": "x" * 20_000_000})
    refuses(first, f"{POINTS}/count", {"filter": {"should": [FUZZY] * 25_000}})

    def retrieve(_):
        with contextlib.suppress(Refused):
            return len(call(first, "POST", POINTS, {"ids": list(range(400)), "with_payload": True}))

    with concurrent.futures.ThreadPoolExecutor(60) as pool:
        assert 1 in list(pool.map(retrieve, range(180)))
    assert peak_mib(other) < LIMIT_MIB
    eventually(lambda: other.metric("quiver_request_memory_bytes") == 0)


@pytest.mark.long
def test_shards_read_the_large_segments_of_a_backup_in_turn(site, tmp_path):
    start(node := limited(site.node({"BACKUPS__PATH": tmp_path})))
    call(node, "PUT", "/collections/c", {"vectors": {"size": 2, "distance": "Dot"}, "shard_number": 8})
    node.write("c", [1])
    call(node, "POST", "/backups")
    for letter in "abcd":
        call(node, "POST", f"{POINTS}/payload?wait=true", {"filter": {}, "payload": {"text": letter * 12_000_000}})
    call(node, "POST", "/backups")
    call(node, "POST", "/backups/restore", {"collection": "c", "name": "again"})
    assert call(node, "GET", "/collections/again/points/1")["payload"]["text"][0] == "d"
    assert peak_mib(node) < LIMIT_MIB


@pytest.mark.long
def test_the_reads_of_one_request_do_not_refuse_each_other_on_another_node(site):
    """The other node has room for the filter in only some of its shards at a time."""
    first, _ = with_shards_on_limited_node(site, 6)
    first.write("c", range(20), "a", {"tag": 1})
    assert count(first, {"should": [{}] * 500_000}) == 20


def test_the_commands_of_one_write_do_not_refuse_each_other_on_another_node(site):
    """The other node has room for only some of them at a time."""
    first, other = with_shards_on_limited_node(site, 12)
    call(first, "PUT", "/collections/ballast", {"vectors": {f"v{n}": PLAIN for n in range(1_000)}, "sharding_method": "custom"})
    call(first, "PUT", "/collections/ballast/shards", {"shard_key": "a", "shards_number": 18, "placement": [other.peer_id()]})
    first.write("c", range(100), "a", {"tag": 1})
    others = {"must_not": {"key": "tag", "match": {"value": "x" * 5_000_000}}}
    call(first, "POST", f"{POINTS}/delete?wait=true", {"filter": others, "shard_key": "a"})
    assert first.ids("c") == []


def delete_by_long_text(node, name, size):
    call(node, "POST", f"/collections/{name}/points/delete", {"filter": {"must": {"key": "text", "match": {"value": "x" * size}}}})


@pytest.mark.long
def test_a_large_write_to_many_shards_and_its_replay(node):
    call(node, "PUT", "/collections/wide", {"vectors": {"size": 2, "distance": "Dot"}, "shard_number": 32})
    node.write("wide", range(100))
    delete_by_long_text(node, "wide", 20_000_000)
    assert peak_mib(node) < LIMIT_MIB
    kill(node)
    start(node)
    assert eventually(lambda: node.ids("wide")) == list(range(100))


@pytest.mark.long
def test_large_entries_are_not_held_for_a_node_that_is_down(site):
    *others, absent = nodes = connect_nodes([limited(site.node()) for _ in range(3)])
    start(*nodes)
    wait_for_voters(nodes)
    call(absent, "PUT", "/collections/c", {"vectors": {"size": 2, "distance": "Dot"}, "shard_number": 32, "replication_factor": 3})
    absent.write("c", range(100))
    stop(absent)
    others[0].write("c", range(100))
    eventually(lambda: [delete_by_long_text(others[0], "c", 8_000_000)])
    others[0].write("c", range(200))
    start(absent)
    eventually(lambda: absent.ids("c", local=True) == list(range(200)))
    assert max(map(peak_mib, nodes)) < LIMIT_MIB


@pytest.mark.long
def test_points_of_other_nodes_are_refused_before_they_arrive(site):
    first, other = nodes = connect_nodes([limited(site.node()), site.node()])
    start(*nodes)
    wait_for_voters(nodes)
    call(other, "PUT", "/collections/c", {"vectors": {"size": 2, "distance": "Dot"}, "sharding_method": "custom"})
    key = {"shard_key": "a", "shards_number": 2, "replication_factor": 1, "placement": [other.peer_id()]}
    call(other, "PUT", "/collections/c/shards", key)
    for number in range(0, 240, 10):
        other.write("c", range(number, number + 10), "a", {"text": "x" * 1_000_000})
    assert len(call(first, "POST", f"{POINTS}/scroll", {"limit": 40})["points"]) == 40
    refuses(first, f"{POINTS}/scroll", {"limit": 240})
    assert peak_mib(first) < LIMIT_MIB


@pytest.mark.long
def test_a_snapshot_with_very_large_payloads_is_recovered(node):
    call(node, "PUT", "/collections/large", {"vectors": {"size": 2, "distance": "Dot"}})
    text = random.Random(0).randbytes(16_000_000).hex()
    for number in range(8):
        node.write("large", [number], payload={"text": text})
    name = call(node, "POST", "/collections/large/snapshots")["name"]
    call(node, "PUT", "/collections/again/snapshots/recover", {"location": f"large/{name}"})
    with_text = {"filter": {"must_not": {"is_empty": {"key": "text"}}}}
    assert eventually(lambda: call(node, "POST", "/collections/again/points/count", with_text))["count"] == 8
