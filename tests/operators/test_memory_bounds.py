"""The memory that a request takes follows the size of its result. Each test measures how much the peak of the real process grows."""

import contextlib
import json
import pathlib
import random
import re
import string
import time

import jwt
import pytest
from deployment import eventually, kill, start, stop
from rest_calls import Refused, call

POINTS = "/collections/c/points"


def status_mib(node, name):
    return int(re.search(rf"{name}:\s+(\d+)", pathlib.Path(f"/proc/{node.process.pid}/status").read_text())[1]) >> 10


@contextlib.contextmanager
def takes_at_most(node, mib):
    # This resets the peak to the current use.
    pathlib.Path(f"/proc/{node.process.pid}/clear_refs").write_text("5")
    before = status_mib(node, "VmHWM")
    yield
    assert status_mib(node, "VmHWM") - before <= mib


def create(site, count=1, payload=None, **config):
    start(node := site.node())
    call(node, "PUT", "/collections/c", {"vectors": {"size": 2, "distance": "Euclid"}, "hnsw_config": {"m": 0}} | config)
    step = max(1, 1_000_000 // len(json.dumps(payload) + 50 * " "))
    for first in range(0, count, step):
        points = [{"id": n, "vector": [n, 0], "payload": payload} for n in range(first, min(count, first + step))]
        call(node, "PUT", POINTS, {"points": points})
    return node


def count(node, condition):
    return call(node, "POST", f"{POINTS}/count", {"filter": {"must": [condition]}})["count"]


def query_all(node, searches):
    return [result["points"] for result in call(node, "POST", f"{POINTS}/query/batch", {"searches": searches})]


@pytest.mark.parametrize("payload", [{"items": [{"a": 1}] * 6_000}, {"text": "x" * 1_500_000}], ids=["objects", "text"])
def test_a_batch_of_changes_to_large_payloads(site, payload):
    node = create(site, 250, payload)
    operations = [{"set_payload": {"points": [n], "payload": {"tag": 1}}} for n in range(250)]
    with takes_at_most(node, 300):
        call(node, "POST", f"{POINTS}/batch?wait=true", {"operations": operations})
    kill(node)
    start(node)
    assert eventually(lambda: count(node, {"key": "tag", "match": {"value": 1}})) == 250
    assert call(node, "GET", f"{POINTS}/249")["payload"] == payload | {"tag": 1}


@pytest.mark.parametrize("more", [{}, {"quantization_config": {"binary": {}}}], ids=["default", "binary"])
def test_the_first_point_with_many_named_vectors_in_a_large_shard(site, more):
    names, vector = [f"v{n}" for n in range(100)], [n % 7 - 3 for n in range(1_024)]
    start(node := site.node())
    call(node, "PUT", "/collections/c", {"vectors": dict.fromkeys(names, {"size": len(vector), "distance": "Dot"} | more)})
    for first in range(0, 60_000, 10_000):
        call(node, "PUT", POINTS + "?wait=true", {"points": [{"id": n, "vector": {}} for n in range(first, first + 10_000)]})
    before = status_mib(node, "RssAnon")
    call(node, "PUT", POINTS + "?wait=true", {"points": [{"id": 60_000, "vector": dict.fromkeys(names, vector)}]})
    for end in (stop, kill, stop):
        eventually(lambda: call(node, "GET", "/collections/c")["status"] == "green")
        found = query_all(node, [{"query": vector, "using": name} for name in names])
        assert [[hit["id"] for hit in hits] for hits in found] == [[60_000]] * len(names)
        assert status_mib(node, "RssAnon") <= before + 50
        end(node)
        start(node)


def test_a_long_text_under_a_prefix_index(site):
    node = create(site)
    call(node, "PUT", "/collections/c/index?wait=true", {"field_name": "text", "field_schema": {"type": "text", "tokenizer": "prefix"}})
    rng = random.Random(0)
    words = ["".join(rng.choices(string.ascii_lowercase, k=9)) for _ in range(1_000)]
    text = " ".join(rng.choices(words, k=400_000))
    condition = {"key": "text", "match": {"text": words[0][:7]}}
    with takes_at_most(node, 100):
        call(node, "POST", f"{POINTS}/payload?wait=true", {"points": [0], "payload": {"text": text}})
        # The condition of an upsert is tested on the payload, without the index.
        point = {"id": 0, "vector": [0, 0], "payload": {"text": text, "tag": 1}}
        call(node, "PUT", f"{POINTS}?wait=true", {"points": [point], "update_filter": {"must": [condition]}})
    assert count(node, condition) == count(node, {"key": "tag", "match": {"value": 1}}) == 1


@pytest.mark.parametrize("method", ["POST", "PUT"])
def test_a_change_that_would_make_a_payload_too_large(site, method):
    """See docs/protocol.md, "Size of a payload"."""
    node, value = create(site, 2, {"words": [0] * 30_000}), "x" * 20_000
    call(node, "PUT", f"{POINTS}/payload", {"points": [1], "payload": {"words": [0]}})
    with takes_at_most(node, 200), pytest.raises(Refused, match="point 0 was not changed.*32 MiB") as refusal:
        call(node, method, f"{POINTS}/payload", {"filter": {}, "key": "words[]", "payload": {"a": value}})
    assert refusal.value.status == 400
    assert "its payload would become too large" in node.log_path.read_text()
    kill(node)
    start(node)
    payloads = [point["payload"] for point in eventually(lambda: call(node, "POST", POINTS, {"ids": [0, 1]}))]
    assert payloads == [{"words": [0] * 30_000}, {"words": [{"a": value}]}]


def test_a_change_of_many_points_in_many_shards_with_many_indexes(site):
    node = create(site, 0, shard_number=8)
    for number in range(200):
        call(node, "PUT", "/collections/c/index", {"field_name": f"f{number}", "field_schema": "keyword"})
    for first in range(0, 8_000, 200):
        node.write("c", range(first, first + 200))
    with takes_at_most(node, 40):
        call(node, "POST", f"{POINTS}/payload?wait=true", {"filter": {}, "payload": {"f1": "a"}})
    assert count(node, {"key": "f1", "match": {"value": "a"}}) == 8_000


def test_a_change_of_every_element_of_a_long_list(site):
    node = create(site, 1, {"words": [0] * 500_000})
    with takes_at_most(node, 60):
        call(node, "POST", f"{POINTS}/payload", {"points": [0], "key": "words[]", "payload": {"a": 1}})
    assert call(node, "GET", f"{POINTS}/0")["payload"] == {"words": [{"a": 1}] * 500_000}


def test_a_batch_of_text_queries_on_two_shards(site):
    node = create(site, 30_000, {"text": "common"}, shard_number=2)
    call(node, "PUT", "/collections/c/index?wait=true", {"field_name": "text", "field_schema": {"type": "text", "scoring": True}})
    with takes_at_most(node, 60):
        found = query_all(node, [{"query": {"text": "common"}, "using": "text", "limit": 3}] * 300)
    assert [[hit["id"] for hit in hits] for hits in found] == [[0, 1, 2]] * 300


def test_a_batch_of_deep_pages_on_two_shards(site):
    node = create(site, 20_000, shard_number=2)
    with takes_at_most(node, 60):
        found = query_all(node, [{"query": [-1, 0], "offset": 10_000 + n, "limit": 1} for n in range(300)])
    assert [hits[0]["id"] for hits in found] == list(range(10_000, 10_300))


def test_a_distance_matrix(site):
    node = create(site, 3_000)
    with takes_at_most(node, 40):
        pairs = call(node, "POST", f"{POINTS}/search/matrix/pairs", {"sample": 3_000, "limit": 1})["pairs"]
    assert [abs(pair["a"] - pair["b"]) for pair in pairs] == [1] * 3_000


def test_feedback_with_many_examples(site):
    node = create(site, 10)
    feedback = [{"example": [n / 3_000 * 7, 0], "score": n} for n in range(3_000)]
    query = {"relevance_feedback": {"target": [0, 0], "feedback": feedback, "strategy": {"naive": {"a": 0, "b": 1, "c": 1}}}}
    with takes_at_most(node, 40):
        (hits,) = query_all(node, [{"query": query}])
    assert [hit["id"] for hit in hits] == list(range(9, -1, -1))


def test_retrieving_from_many_shard_keys(site):
    node = create(site, 0, sharding_method="custom")
    for key in range(60):
        call(node, "PUT", "/collections/c/shards", {"shard_key": key})
    call(node, "PUT", POINTS, {"points": [{"id": 7, "vector": [1, 0]}], "shard_key": 59})
    with takes_at_most(node, 40):
        assert [point["id"] for point in call(node, "POST", POINTS, {"ids": list(range(30_000))})] == [7]


def test_an_update_of_a_small_vector_does_not_write_the_large_one_again(site):
    page = {"size": 128, "distance": "Dot", "multivector_config": {"comparator": "max_sim"}}
    node, rng = create(site, 0, vectors={"small": {"size": 2, "distance": "Dot"}, "page": page}), random.Random(0)
    points = [{"id": n, "vector": {"small": [n, 0], "page": [rng.choices(range(999), k=128) for _ in range(250)]}} for n in range(40)]
    call(node, "PUT", f"{POINTS}?wait=true", {"points": points})

    def stored_bytes():
        """A shutdown writes everything to the files of the database."""
        stop(node)
        size = sum(file.stat().st_size for file in pathlib.Path(node.storage, "kvdb").rglob("*") if file.suffix in (".sst", ".blob"))
        start(node)
        return size

    before = stored_bytes()
    update = {"points": [{"id": n, "vector": {"small": [n, 1]}} for n in range(40)]}
    eventually(lambda: call(node, "PUT", f"{POINTS}/vectors?wait=true", update))
    assert before > 2_000_000 and stored_bytes() < 1.1 * before
    assert eventually(lambda: call(node, "GET", f"{POINTS}/39"))["vector"] == points[39]["vector"] | {"small": [39, 1]}


def test_an_index_of_a_payload_that_repeats_a_few_keywords(site):
    node = create(site, 1, {"items": [{}] * 300})
    call(node, "PUT", "/collections/c/index?wait=true", {"field_name": "items[].tags", "field_schema": "keyword"})
    with takes_at_most(node, 100):
        call(node, "POST", f"{POINTS}/payload?wait=true", {"points": [0], "key": "items[]", "payload": {"tags": ["a", "b"] * 5_000}})
    assert count(node, {"key": "items[].tags", "match": {"value": "b"}}) == 1


def test_an_index_of_a_payload_with_very_many_short_texts(site):
    node = create(site, 1, {"items": [{}] * 400})
    call(node, "PUT", "/collections/c/index?wait=true", {"field_name": "items[].tags", "field_schema": "text"})
    with takes_at_most(node, 150):
        call(node, "POST", f"{POINTS}/payload?wait=true", {"points": [0], "key": "items[]", "payload": {"tags": ["a", "b"] * 2_500}})
    assert [count(node, {"key": "items[].tags", "match": match}) for match in ({"text": "a b"}, {"phrase": "a b"})] == [1, 0]


def test_a_change_of_a_payload_with_very_many_keys(site):
    payload = {f"{n:x}": 0 for n in range(600_000)}
    node = create(site, 1, payload)
    stop(node)
    start(node)
    with takes_at_most(node, 60):
        call(node, "POST", f"{POINTS}/payload?wait=true", {"points": [0], "payload": {"1": 1, "new": 2}})
    assert call(node, "GET", f"{POINTS}/0")["payload"] == payload | {"1": 1, "new": 2}


@pytest.mark.parametrize("kind", ["delete", "set"])
def test_removing_many_keys_from_many_elements_does_not_take_their_product(site, kind):
    node, keys = create(site, 1, {"items": [{"k1": 1, "kept": 1}] * 100_000}), [f"k{n}" for n in range(50_000)]
    path, change = {
        "delete": ("/delete", {"keys": [f"items[].{key}" for key in keys]}),
        "set": ("", {"key": "items[]", "payload": dict.fromkeys(keys)}),
    }[kind]
    assert call(node, "POST", f"{POINTS}/payload{path}?wait=true&timeout=20", change | {"points": [0]})["status"] == "completed"
    assert call(node, "GET", f"{POINTS}/0")["payload"] == {"items": [{"kept": 1}] * 100_000}


@pytest.mark.parametrize("how", ["copy", "snapshot"])
def test_copying_points_does_not_parse_their_payloads(site, how):
    payload, point_count = {"copy": ({"items": [{"a": 1}] * 1_250}, 600), "snapshot": ({"items": [{"a": 1}] * 200_000}, 3)}[how]
    node = create(site, point_count, payload)
    stop(node)
    start(node)
    with takes_at_most(node, 120):
        if how == "copy":
            call(node, "PUT", "/collections/d", {"init_from": {"collection": "c"}})
        else:
            name = call(node, "POST", "/collections/c/snapshots")["name"]
            call(node, "PUT", "/collections/d/snapshots/recover", {"location": f"c/{name}"})
    copied = call(node, "POST", "/collections/d/points/scroll", {"limit": 1_000})["points"]
    assert [point["payload"] for point in copied] == [payload] * point_count


def test_reading_a_small_key_of_large_payloads(site):
    node = create(site, 64, {"number": 1, "text": "x" * 4_000_000})
    for read, expected in [
        (lambda: len(call(node, "POST", f"{POINTS}/scroll", {"limit": 64, "with_payload": ["number"]})["points"]), 64),
        (lambda: count(node, {"key": "number", "match": {"value": 1}}), 64),
    ]:
        stop(node)
        start(node)
        with takes_at_most(node, 200):
            assert read() == expected


def test_a_formula_parses_only_its_keys(site):
    node = create(site, 1, {"price": 7, "items": [{}] * 300})
    call(node, "POST", f"{POINTS}/payload?wait=true", {"points": [0], "key": "items[]", "payload": {"list": [{"a": 1}] * 1_000}})
    with takes_at_most(node, 50):
        assert call(node, "POST", f"{POINTS}/query", {"prefetch": {}, "query": {"formula": "price"}})["points"][0]["score"] == 7


@pytest.mark.parametrize("kind", ["defaults", "conditions"])
def test_a_large_formula_is_not_copied_for_its_shards(site, kind):
    node = create(site, 1, {"tag": 1}, shard_number=8)
    conditions = {"formula": {"sum": [{"key": "tag", "match": {"value": 1}}] * 80_000}}
    query = conditions if kind == "conditions" else {"formula": "x", "defaults": {"x": 80_000, "y": [{"a": 1}] * 200_000}}
    with takes_at_most(node, 320):
        assert call(node, "POST", f"{POINTS}/query", {"prefetch": {}, "query": query})["points"][0]["score"] == 80_000


def test_a_long_selector_on_many_shards(site):
    node = create(site, 500, {"k1": 1, "other": 2}, shard_number=32)
    with takes_at_most(node, 100):
        points = call(node, "POST", f"{POINTS}/scroll", {"limit": 100, "with_payload": [f"k{n}" for n in range(100_000)]})["points"]
    assert [point["payload"] for point in points] == [{"k1": 1}] * 100


def test_a_timeout_ends_the_weighing_of_feedback(site):
    node, examples = create(site, 3), [{"example": 2, "score": n} for n in range(60_000)]
    feedback = {"target": 1, "feedback": examples, "strategy": {"naive": {"a": 1, "b": 0.5, "c": 1}}}
    started = time.monotonic()
    with pytest.raises(Refused) as refusal:
        call(node, "POST", f"{POINTS}/query?timeout=4", {"query": {"relevance_feedback": feedback}})
    assert refusal.value.status == 408 and time.monotonic() - started < 30


@pytest.mark.parametrize(("selector", "payload"), [(False, None), ({"exclude": ["items"]}, {"text": "red fox"})])
def test_a_highlight_keeps_only_its_field(site, selector, payload):
    node = create(site, 20, {"text": "red fox", "items": [{"a": 1}] * 10_000})
    body = {"query": [0, 0], "limit": 20, "highlight": {"text": "fox", "field": "text"}, "with_payload": selector}
    with takes_at_most(node, 40):
        hits = call(node, "POST", f"{POINTS}/query", body)
    assert [("highlight" in hit, hit.get("payload")) for hit in hits["points"]] == [(True, payload)] * 20


def test_a_highlight_of_many_conditions_that_match_everywhere(site):
    node, condition = create(site, 1, {"text": "a " * 130_000}), {"key": "text", "match": {"substring": "a"}}
    (one,) = query_all(node, [{"filter": {"should": [condition]}, "highlight": {}}])
    with takes_at_most(node, 60):
        assert query_all(node, [{"filter": {"should": [condition] * 30}, "highlight": {}}]) == [one]
    assert one[0]["highlight"]["matches"]


def nested(key, *conditions):
    return {"nested": {"key": key, "filter": {"must": list(conditions)}}}


def test_nested_conditions_do_not_copy_a_long_outer_key(site):
    node, key, word = create(site, 1, {"a": [{"t": "a"}]}), "k" * 3_000_000, {"key": "t", "match": {"text": "a"}}
    deep = word
    for _ in range(29):
        deep = nested("a", deep)
    with takes_at_most(node, 70):
        assert count(node, nested(key, deep)) == 0
        call(node, "POST", f"{POINTS}/delete?wait=true", {"filter": {"must": [nested(key, deep)]}})
    with takes_at_most(node, 70):
        search = {"filter": {"should": [nested("a", word), nested(key, *[word] * 100)]}, "highlight": {"field": f"{key}[].t"}}
        assert [len(hits) for hits in query_all(node, [search])] == [1]
    call(node, "PATCH", "/collections/c", {"strict_mode_config": {"enabled": True, "unindexed_filtering_retrieve": False}})
    with takes_at_most(node, 70), pytest.raises(Refused, match="(?i)index"):
        count(node, nested(key, deep))


def test_a_payload_does_not_grow_without_a_limit(site):
    node = create(site)
    for key in "abcd":
        call(node, "POST", f"{POINTS}/payload?wait=true", {"points": [0], "payload": {key: "x" * 30_000_000}})
    with pytest.raises(Refused, match="point 0 was not changed"):
        call(node, "POST", f"{POINTS}/payload?wait=true", {"points": [0], "payload": {"e": "x" * 30_000_000}})
    assert [count(node, {"is_empty": {"key": key}}) for key in "de"] == [0, 1]


def test_a_tenant_reads_only_the_keys_that_it_needs(site):
    key = "a key that is long enough to sign tokens"
    start(node := site.node({"SERVICE__API_KEY": key, "SERVICE__JWT_RBAC": "true"}))
    node.headers = {"api-key": key}
    call(node, "PUT", "/collections/c", {"vectors": {"size": 2, "distance": "Euclid"}})
    for n in range(20):
        node.write("c", [n], payload={"owner": "ann", "number": n, "items": [{"a": 1}] * 10_000})
    node.headers = {"api-key": jwt.encode({"access": [{"collection": "c", "access": "r", "payload": {"owner": "ann"}}]}, key)}
    with takes_at_most(node, 40):
        points = call(node, "POST", POINTS, {"ids": list(range(20)), "with_payload": ["number"]})
    assert [point["payload"] for point in points] == [{"number": n} for n in range(20)]


def test_payloads_from_other_nodes_are_not_parsed(site):
    nodes, payload = site.cluster(), {"items": [{"a": 1}] * 10_000}
    call(nodes[0], "PUT", "/collections/c", {"vectors": {"size": 2, "distance": "Euclid"}, "shard_number": 3, "replication_factor": 1})
    for n in range(30):
        nodes[0].write("c", [n], payload=payload)
    with takes_at_most(nodes[1], 40):
        points = call(nodes[1], "POST", POINTS, {"ids": list(range(30))})
    assert [point["payload"] for point in points] == [payload] * 30


def test_points_that_are_too_large_for_one_message_between_nodes(site):
    nodes, payload = site.cluster(), {"text": "x" * 10_000_000}
    call(nodes[0], "PUT", "/collections/c", {"vectors": {"size": 2, "distance": "Euclid"}, "shard_number": 1, "replication_factor": 1})
    for n in range(18):
        nodes[0].write("c", [n], payload=payload)
    remote = next(node for node in nodes if not call(node, "GET", "/collections/c/cluster")["local_shards"])
    points = call(remote, "POST", f"{POINTS}/scroll", {"limit": 100})["points"]
    assert [(point["id"], point["payload"] == payload) for point in points] == [(n, True) for n in range(18)]


def test_an_offload_does_not_parse_its_sample_of_points(site, tmp_path):
    start(node := site.node({"BACKUPS__PATH": tmp_path}))
    call(node, "PUT", "/collections/c", {"vectors": {"size": 2, "distance": "Dot"}})
    for number in range(30):
        node.write("c", [number], payload={"items": [{"a": 1}] * 20_000})
    with takes_at_most(node, 80):
        call(node, "POST", "/collections/c/offload", {})
