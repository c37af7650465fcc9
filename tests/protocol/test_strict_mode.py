"""docs/protocol.md, "Strict mode", on every operation that a setting applies to."""

import json
import re
import time

import pytest
from qdrant_client import grpc as pb

from expected import pairs
from old_endpoints import call_old
from wire import ApiError, Contains, ExpectedError, StartsWith, bad_request, invalid

NEAR = [1, 0]
POINTS = [
    {
        "id": id,
        "vector": {"": [id, 1], "m": [[id, 0], [0, id]], "s": {"indices": [1, 2], "values": [id, 1]}},
        "payload": {"k": f"k{id % 3}", "n": id},
    }
    for id in range(1, 7)
]


@pytest.fixture(scope="module")
def strict(rest, make):
    """A function that returns a collection of `POINTS` with these settings. Equal settings share one unless it is `fresh`.

    `indexes`: field -> schema, made before strict mode is on.
    """
    made = {}

    def under(settings, indexes=None, fresh=False, **config):
        key = json.dumps([settings, indexes, config])
        if fresh or key not in made:
            vectors = config.pop("vectors", None) or {
                "": {"size": 2, "distance": "Dot"},
                "m": {"size": 2, "distance": "Dot", "multivector_config": {"comparator": "max_sim"}},
            }
            name = make(vectors, sparse_vectors={"s": {"modifier": "idf"}}, **config)
            for field, schema in (indexes or {}).items():
                rest.create_index(name, field, schema)
            there = lambda named: {key: vector for key, vector in named.items() if key in vectors or key == "s"}
            rest.upsert(name, {"points": [point | {"vector": there(point["vector"])} for point in POINTS]})
            rest.patch(name, {"strict_mode_config": {"enabled": True} | settings})
            made[key] = name
        return made[key]

    return under


#: Every read by a query, with the members `more` at one level.
QUERIES = {
    "query": lambda wire, name, more: wire.query(name, {"query": NEAR} | more),
    "batch": lambda wire, name, more: wire.query_batch(name, [{"query": NEAR} | more]),
    "prefetch": lambda wire, name, more: wire.query(name, {"prefetch": {"query": NEAR} | more, "query": NEAR, "limit": 1}),
    "deep prefetch": lambda wire, name, more: wire.query(
        name, {"prefetch": {"prefetch": [{"query": NEAR} | more], "query": NEAR, "limit": 1}, "query": {"fusion": "rrf"}, "limit": 1}
    ),
    "groups": lambda wire, name, more: wire.query_groups(name, {"query": NEAR, "group_by": "k", "group_size": 1} | more),
    "search": lambda wire, name, more: call_old(wire, "search", name, {"vector": NEAR} | more),
    "search batch": lambda wire, name, more: call_old(wire, "search/batch", name, {"searches": [{"vector": NEAR} | more]}),
    "search groups": lambda wire, name, more: call_old(wire, "search/groups", name, {"vector": NEAR, "group_by": "k", "group_size": 1} | more),
    "recommend": lambda wire, name, more: call_old(wire, "recommend", name, {"positive": [1]} | more),
    "recommend batch": lambda wire, name, more: call_old(wire, "recommend/batch", name, {"searches": [{"positive": [1]} | more]}),
    "recommend groups": lambda wire, name, more: call_old(wire, "recommend/groups", name, {"positive": [1], "group_by": "k", "group_size": 1} | more),
    "discover": lambda wire, name, more: call_old(wire, "discover", name, {"target": 1} | more),
    "discover batch": lambda wire, name, more: call_old(wire, "discover/batch", name, {"searches": [{"target": 1} | more]}),
}
#: Reads through a filter.
LISTINGS = {
    "scroll": lambda wire, name, more: wire.scroll(name, more),
    "facet": lambda wire, name, more: wire.facet(name, {"key": "k"} | more),
    "matrix pairs": lambda wire, name, more: wire.matrix_pairs(name, {"sample": 2, "using": ""} | more),
    "matrix offsets": lambda wire, name, more: wire.matrix_offsets(name, {"sample": 2, "using": ""} | more),
}
COUNT = {"count": lambda wire, name, more: wire.count(name, {key: one for key, one in more.items() if key != "limit"})}
FACETED = {"k": "keyword"}


def above(name, value, limit):
    """The error for a number above its limit."""
    return bad_request(f'Limit exceeded {value} > {limit} for "{name}". Help: Reduce the "{name}" parameter to or below {limit}.')


def by(condition):
    return {"filter": {"must": [condition]}}


BY_N = by({"key": "n", "match": {"value": 1}})
BY_K = by({"key": "k", "match": {"value": "k1"}})

WRITES = {
    "delete": lambda wire, name, select: wire.delete(name, select),
    "set payload": lambda wire, name, select: wire.set_payload(name, {"payload": {"z": 1}} | select),
    "overwrite payload": lambda wire, name, select: wire.overwrite_payload(name, {"payload": {"z": 1}} | select),
    "delete payload": lambda wire, name, select: wire.delete_payload(name, {"keys": ["z"]} | select),
    "clear payload": lambda wire, name, select: wire.clear_payload(name, select),
    "delete vectors": lambda wire, name, select: wire.delete_vectors(name, {"vector": ["s"]} | select),
    "batch": lambda wire, name, select: wire.batch(name, [{"delete": {"points": [99]}}, {"set_payload": {"payload": {"z": 1}} | select}]),
}


def config_of(wire, name):
    return wire.info(name)["config"].get("strict_mode_config")


ALL_SETTINGS = {
    "enabled": True,
    "max_query_limit": 100,
    "max_timeout": 10,
    "unindexed_filtering_retrieve": False,
    "unindexed_filtering_update": True,
    "search_max_hnsw_ef": 256,
    "search_allow_exact": True,
    "search_max_oversampling": 1.9,
    "upsert_max_batchsize": 1000,
    "search_max_batchsize": 50,
    "max_collection_vector_size_bytes": 2**40,
    "max_collection_payload_size_bytes": 2**41,
    "read_rate_limit": 6000,
    "write_rate_limit": 7000,
    "max_points_count": 10**9,
    "filter_max_conditions": 99,
    "condition_max_size": 98,
    "max_payload_index_count": 12,
    "multivector_config": {"m": {"max_vectors": 9}},
    "sparse_config": {"s": {"max_length": 99}},
}


def test_info_shows_the_settings_that_were_made(wire, name):
    wire.create(name, {"vectors": {"size": 2, "distance": "Dot"}, "strict_mode_config": {"enabled": True, "max_query_limit": 7}})
    assert config_of(wire, name) == {"enabled": True, "max_query_limit": 7}
    wire.drop(name)
    wire.create(name, {"vectors": {"size": 2, "distance": "Dot"}, "strict_mode_config": ALL_SETTINGS})
    got = config_of(wire, name)
    assert got.pop("search_max_oversampling") == pytest.approx(1.9)
    assert got == {key: value for key, value in ALL_SETTINGS.items() if key != "search_max_oversampling"}


def test_settings_are_merged_one_by_one(wire, make):
    name = make(2, strict_mode_config={"enabled": True, "max_query_limit": 7})
    wire.patch(name, {"strict_mode_config": {"max_timeout": 3}})
    assert config_of(wire, name) == {"enabled": True, "max_query_limit": 7, "max_timeout": 3}
    wire.patch(name, {"strict_mode_config": {"max_query_limit": 5, "enabled": False}})
    assert config_of(wire, name) == {"enabled": False, "max_query_limit": 5, "max_timeout": 3}
    wire.patch(name, {"strict_mode_config": {}})
    assert config_of(wire, name) == {"enabled": False, "max_query_limit": 5, "max_timeout": 3}


def test_limits_of_zero_are_refused(wire, name, make):
    for setting in ("max_query_limit", "max_timeout", "read_rate_limit", "write_rate_limit", "max_points_count"):
        failure = f"[strict_mode_config.{setting}: value 0 invalid, must be 1 or larger]"
        body = {"strict_mode_config": {setting: 0}}
        made = make(2)
        for path, method, message, target in [
            (f"/collections/{name}", "PUT", pb.CreateCollection, "Collections/Create"),
            (f"/collections/{made}", "PATCH", pb.UpdateCollection, "Collections/Update"),
        ]:
            asked = message(collection_name=path.rsplit("/")[-1], strict_mode_config=pb.StrictModeConfig(**{setting: 0}))
            with wire.refuses(invalid(failure)):
                wire.send_raw((method, path, body), (target, asked))


@pytest.mark.parametrize("settings", [{"enabled": False}, {"enabled": None}], ids=["disabled", "absent"])
def test_nothing_is_checked_unless_enabled(wire, rest, make, settings):
    limits = {"max_query_limit": 1, "unindexed_filtering_retrieve": False, "search_allow_exact": False, "max_points_count": 1, "read_rate_limit": 1}
    name = make(2, strict_mode_config=limits | {key: value for key, value in settings.items() if value is not None})
    wire.put(name, *[(id, [id, 1], {"n": id}) for id in (1, 2)])
    wire.put(name, (3, [3, 1], {"n": 3}))
    for _ in range(3):
        assert len(wire.query(name, {"query": NEAR, "params": {"exact": True}, "filter": {"must": [{"key": "n", "range": {"gte": 1}}]}})) == 3


def test_a_refused_write_has_changed_nothing(wire, strict):
    name = strict({"upsert_max_batchsize": 3, "unindexed_filtering_update": False}, fresh=True)
    points = [{"id": id, "vector": {"": [0, 1]}} for id in range(101, 106)]
    with wire.refuses(above("upsert limit", 5, 3)):
        wire.batch(name, [{"delete": {"points": [1]}}, {"upsert": {"points": points}}])
    with wire.refuses(bad_request(Contains("Index required"))):
        wire.batch(name, [{"clear_payload": {"points": [2]}}, {"delete": BY_N}])
    assert wire.ids(name) == [1, 2, 3, 4, 5, 6]
    assert wire.payload(name, 2) == POINTS[1]["payload"]


# --- Strict limits ---


@pytest.mark.parametrize("kind", QUERIES | {key: LISTINGS[key] for key in ("scroll", "facet")})
def test_max_query_limit_applies_to_reads(wire, strict, kind):
    name = strict({"max_query_limit": 5}, FACETED)
    ask = (QUERIES | LISTINGS)[kind]
    ask(wire, name, {"limit": 5})
    with wire.refuses(above("limit", 6, 5)):
        ask(wire, name, {"limit": 6})


def test_max_query_limit_applies_to_default_limits(wire, strict):
    name = strict({"max_query_limit": 5}, FACETED)
    for ask in (
        lambda: wire.query(name, {"query": NEAR}),
        lambda: wire.query(name, {}),
        lambda: wire.query(name, {"prefetch": {"query": NEAR}, "query": NEAR, "limit": 1}),
        lambda: wire.scroll(name, {}),
        lambda: wire.facet(name, {"key": "k"}),
    ):
        with wire.refuses(above("limit", 10, 5)):
            ask()


def test_max_query_limit_applies_to_groups_times_their_size(wire, strict):
    name = strict({"max_query_limit": 5}, FACETED)
    for kind in ("groups", "search groups", "recommend groups"):
        QUERIES[kind](wire, name, {"limit": 1, "group_size": 5})
        with wire.refuses(above("limit", 6, 5)):
            QUERIES[kind](wire, name, {"limit": 2, "group_size": 3})
    for kind in ("matrix pairs", "matrix offsets"):
        LISTINGS[kind](wire, name, {"sample": 2, "limit": 2})
        with wire.refuses(above("limit", 6, 5)):
            LISTINGS[kind](wire, name, {"sample": 2, "limit": 3})


READS_WITH_TIMEOUT = {
    "query": lambda wire, name, **more: wire.query(name, {"query": NEAR}, **more),
    "batch": lambda wire, name, **more: wire.query_batch(name, [{"query": NEAR}], **more),
    "groups": lambda wire, name, **more: wire.query_groups(name, {"query": NEAR, "group_by": "k"}, **more),
    "scroll": lambda wire, name, **more: wire.scroll(name, {}, **more),
    "count": lambda wire, name, **more: wire.count(name, {}, **more),
    "retrieve": lambda wire, name, **more: wire.retrieve(name, {"ids": [1]}, **more),
    "facet": lambda wire, name, **more: wire.facet(name, {"key": "k"}, **more),
    "matrix pairs": lambda wire, name, **more: wire.matrix_pairs(name, {}, **more),
    "matrix offsets": lambda wire, name, **more: wire.matrix_offsets(name, {}, **more),
    "search": lambda wire, name, **more: call_old(wire, "search", name, {"vector": NEAR, "limit": 1}, **more),
    "search batch": lambda wire, name, **more: call_old(wire, "search/batch", name, {"searches": [{"vector": NEAR, "limit": 1}]}, **more),
    "search groups": lambda wire, name, **more: call_old(
        wire, "search/groups", name, {"vector": NEAR, "limit": 1, "group_by": "k", "group_size": 1}, **more
    ),
    "recommend": lambda wire, name, **more: call_old(wire, "recommend", name, {"positive": [1], "limit": 1}, **more),
    "discover": lambda wire, name, **more: call_old(wire, "discover", name, {"target": 1, "limit": 1}, **more),
}


@pytest.mark.parametrize("kind", READS_WITH_TIMEOUT)
def test_max_timeout_applies_to_reads(wire, strict, kind):
    name = strict({"max_timeout": 5}, FACETED)
    READS_WITH_TIMEOUT[kind](wire, name)
    READS_WITH_TIMEOUT[kind](wire, name, timeout=5)
    with wire.refuses(above("timeout", 6, 5)):
        READS_WITH_TIMEOUT[kind](wire, name, timeout=6)


@pytest.mark.parametrize("kind", QUERIES)
def test_search_max_hnsw_ef_applies_to_queries(wire, strict, kind):
    name = strict({"search_max_hnsw_ef": 64})
    QUERIES[kind](wire, name, {"limit": 1, "params": {"hnsw_ef": 64}})
    with wire.refuses(above("hnsw_ef", 65, 64)):
        QUERIES[kind](wire, name, {"limit": 1, "params": {"hnsw_ef": 65}})


@pytest.mark.parametrize("kind", QUERIES)
def test_search_max_oversampling_applies_to_queries(wire, strict, kind):
    name = strict({"search_max_oversampling": 1.5})
    QUERIES[kind](wire, name, {"limit": 1, "params": {"quantization": {"oversampling": 1.5}}})
    with wire.refuses(above("oversampling", 2.5, 1.5)):
        QUERIES[kind](wire, name, {"limit": 1, "params": {"quantization": {"oversampling": 2.5}}})


def test_upsert_max_batchsize_applies_to_upserts_and_updates_of_vectors(wire, strict):
    name = strict({"upsert_max_batchsize": 3}, fresh=True)
    points = lambda count: [{"id": id, "vector": {"": [0, 1]}} for id in range(101, 101 + count)]
    batch = lambda count: {"ids": list(range(101, 101 + count)), "vectors": {"": [[0, 1]] * count}}
    for upsert in (
        lambda count: wire.upsert(name, {"points": points(count)}),
        lambda count: wire.upsert(name, {"batch": batch(count)}),
        lambda count: wire.batch(name, [{"upsert": {"points": points(count)}}]),
        lambda count: wire.batch(name, [{"upsert": {"batch": batch(count)}}]),
    ):
        upsert(3)
        with wire.refuses(above("upsert limit", 4, 3)):
            upsert(4)
    for update in (
        lambda count: wire.update_vectors(name, {"points": points(count)}),
        lambda count: wire.batch(name, [{"update_vectors": {"points": points(count)}}]),
    ):
        update(3)
        with wire.refuses(above("update limit", 4, 3)):
            update(4)
    # Each operation of a batch on its own.
    wire.batch(name, [{"upsert": {"points": points(2)}}, {"upsert": {"points": points(2)}}])


def test_search_max_batchsize_applies_to_batches(wire, strict):
    name = strict({"search_max_batchsize": 2})
    for batch in (
        lambda count: wire.query_batch(name, [{"query": NEAR}] * count),
        lambda count: call_old(wire, "search/batch", name, {"searches": [{"vector": NEAR, "limit": 1}] * count}),
        lambda count: call_old(wire, "recommend/batch", name, {"searches": [{"positive": [1], "limit": 1}] * count}),
        lambda count: call_old(wire, "discover/batch", name, {"searches": [{"target": 1, "limit": 1}] * count}),
    ):
        assert len(batch(2)) == 2
        with wire.refuses(above("search batch size", 3, 2)):
            batch(3)
    wire.query(name, {"query": NEAR})


@pytest.mark.parametrize("kind", QUERIES)
def test_exact_searches_are_forbidden(wire, strict, kind):
    name = strict({"search_allow_exact": False})
    QUERIES[kind](wire, name, {"limit": 1, "params": {"exact": False}})
    with wire.refuses(bad_request("Exact search disabled!. Help: Set exact=false.")):
        QUERIES[kind](wire, name, {"limit": 1, "params": {"exact": True}})


NO_GRAPH = (
    "because global vector indexing is disabled (hnsw_config.m = 0). Help: Use tenant-specific filter, enable global vector indexing "
    "or enable strict mode `search_allow_exact` option"
)
TENANT = {"t": {"type": "keyword", "is_tenant": True}, "u": "keyword"}


def of(field):
    return {"must": [{"key": field, "match": {"value": "x"}}]}


@pytest.mark.parametrize("kind", QUERIES)
def test_searches_without_a_graph_are_forbidden(wire, strict, kind):
    name = strict({"search_allow_exact": False}, hnsw_config={"m": 0})
    with wire.refuses(bad_request(f"Request is forbidden {NO_GRAPH}")):
        QUERIES[kind](wire, name, {"limit": 1})


def test_each_named_vector_needs_its_own_graph(wire, strict):
    dense = lambda m=None: {"size": 2, "distance": "Dot"} | ({"hnsw_config": {"m": m}} if m is not None else {})
    name = strict({"search_allow_exact": False}, vectors={"": dense(), "a": dense(0), "b": dense(16)})
    wire.query(name, {"query": NEAR})
    wire.query(name, {"query": NEAR, "using": "b"})
    for query in (
        NEAR,
        {"recommend": {"positive": [NEAR]}},
        {"context": {"positive": NEAR, "negative": NEAR}},
        {"discover": {"target": NEAR, "context": []}},
    ):
        with wire.refuses(bad_request(f"Request is forbidden on 'a' {NO_GRAPH}")):
            wire.query(name, {"query": query, "using": "a"})
    # Samples, sparse vectors and levels above prefetches need no graph.
    wire.query(name, {"query": {"sample": "random"}, "using": "a"})
    wire.query(name, {"query": {"indices": [1], "values": [1]}, "using": "s"})
    wire.query(name, {"prefetch": {"query": NEAR, "using": "b"}, "query": NEAR, "using": "a"})
    with wire.refuses(bad_request(f"Request is forbidden on 'a' {NO_GRAPH}")):
        wire.query(name, {"prefetch": {"query": NEAR, "using": "a"}, "query": NEAR, "using": "b"})


def test_a_graph_per_tenant_serves_filters_by_tenant(wire, strict):
    name = strict({"search_allow_exact": False}, TENANT, hnsw_config={"m": 0, "payload_m": 16})
    wire.query(name, {"query": NEAR, "filter": of("t")})
    for body in ({"query": NEAR}, {"query": NEAR, "filter": of("u")}):
        with wire.refuses(bad_request(f"Request is forbidden {NO_GRAPH}")):
            wire.query(name, body)


def test_filters_by_tenant_need_a_graph_per_tenant(wire, strict):
    name = strict({"search_allow_exact": False}, TENANT, hnsw_config={"m": 0, "payload_m": 0})
    text = "Request is forbidden because vector indexing is disabled (hnsw_config.m = 0 and hnsw_config.payload_m = 0). Help: "
    with wire.refuses(bad_request(StartsWith(text))):
        wire.query(name, {"query": NEAR, "filter": of("t")})
    with wire.refuses(bad_request(f"Request is forbidden {NO_GRAPH}")):
        wire.query(name, {"query": NEAR, "filter": of("u")})


def test_no_graph_is_needed_where_exact_searches_are_allowed(wire, strict):
    for settings in ({}, {"search_allow_exact": True}):
        assert len(wire.query(strict(settings, hnsw_config={"m": 0}), {"query": NEAR})) == 6


def conditions(count):
    return {"filter": {"must": [{"has_id": [id]} for id in range(1, count + 1)]}}


@pytest.mark.parametrize("kind", QUERIES | LISTINGS | COUNT)
def test_filter_max_conditions_applies_to_reads(wire, strict, kind):
    name = strict({"filter_max_conditions": 3}, FACETED)
    ask = (QUERIES | LISTINGS | COUNT)[kind]
    ask(wire, name, {"limit": 1} | conditions(3))
    with wire.refuses(bad_request(StartsWith("Filter condition limit reached (4 > 3). Help: "))):
        ask(wire, name, {"limit": 1} | conditions(4))


@pytest.mark.parametrize("kind", WRITES)
def test_filter_max_conditions_applies_to_writes(wire, strict, kind):
    name = strict({"filter_max_conditions": 3}, FACETED)
    nothing = lambda count: {"filter": {"must": [{"has_id": []}] * count}}
    WRITES[kind](wire, name, nothing(3))
    with wire.refuses(bad_request(StartsWith("Filter condition limit reached (4 > 3). Help: "))):
        WRITES[kind](wire, name, nothing(4))


def test_conditions_count_at_every_depth(wire, strict):
    name = strict({"filter_max_conditions": 3}, FACETED)
    one = {"has_id": [1]}
    nested = {"nested": {"key": "list", "filter": {"must": [{"key": "a", "match": {"value": 1}}, {"key": "b", "match": {"value": 1}}]}}}
    deep = {"must": [one], "should": [{"must_not": [one]}], "min_should": {"conditions": [nested], "min_count": 1}}
    with wire.refuses(bad_request(StartsWith("Filter condition limit reached (4 > 3)"))):
        wire.count(name, {"filter": deep})
    wire.count(name, {"filter": deep | {"must": []}})


@pytest.mark.parametrize(
    "condition",
    [
        lambda count: {"has_id": list(range(count))},
        lambda count: {"key": "k", "match": {"any": [str(i) for i in range(count)]}},
        lambda count: {"key": "k", "match": {"except": list(range(count))}},
        lambda count: {"should": [{"key": "k", "match": {"any": list(range(count))}}]},
        lambda count: {"nested": {"key": "list", "filter": {"must": [{"key": "k", "match": {"any": list(range(count))}}]}}},
    ],
    ids=["has_id", "any", "except", "inner filter", "nested"],
)
def test_condition_max_size_limits_ids_and_values(wire, strict, condition):
    name = strict({"condition_max_size": 3}, FACETED)
    for ask in (
        lambda body: wire.count(name, body),
        lambda body: wire.query(name, {"query": NEAR} | body),
        lambda body: wire.scroll(name, body),
        lambda body: wire.set_payload(name, {"payload": {"z": 1}} | body),
    ):
        ask(by(condition(3)))
        with wire.refuses(bad_request(StartsWith("Condition size limit reached (4 > 3). Help: "))):
            ask(by(condition(4)))


def test_max_payload_index_count_limits_field_indexes(wire, strict):
    name = strict({"max_payload_index_count": 2}, {"a": "keyword"}, fresh=True)
    wire.create_index(name, "b", "keyword")
    text = "Collection already has the maximum number of payload indices (2). Help: Please delete an existing index before creating a new one."
    with wire.refuses(bad_request(text)):
        wire.create_index(name, "c", "keyword")
    # Replacing an index adds none.
    wire.create_index(name, "b", "integer")
    wire.drop_index(name, "a")
    wire.create_index(name, "c", "keyword")


FULL = {
    "max_points_count": (6, "Max points count limit of 6 reached!"),
    # Six points of 2 floats, of 4 in the multivector, and of two sparse entries: 40 bytes each.
    "max_collection_vector_size_bytes": (240, f"Max vector storage size limit of {240 / 2**20:.7g}MB reached!"),
    "max_collection_payload_size_bytes": (60, "Max payload storage size limit of "),
}


@pytest.mark.parametrize("setting", FULL)
def test_a_full_collection_refuses_inserts_and_can_be_emptied(wire, strict, setting):
    limit, text = FULL[setting]
    name = strict({setting: limit}, fresh=True)
    text = text if setting == "max_points_count" else text.split(" of ")[0] + " of "
    refusal = bad_request(StartsWith(text))
    new = {"id": 50, "vector": {"": [0, 1]}, "payload": {"k": "new"}}
    for insert in (
        lambda: wire.upsert(name, {"points": [new]}),
        lambda: wire.upsert(name, {"batch": {"ids": [50], "vectors": {"": [[0, 1]]}}}),
        lambda: wire.batch(name, [{"upsert": {"points": [new]}}]),
    ):
        with wire.refuses(refusal):
            insert()
        with pytest.raises(ApiError) as caught:
            insert()
        assert "reached!" in caught.value.text
    if setting == "max_collection_payload_size_bytes":
        for write in (wire.set_payload, wire.overwrite_payload):
            with wire.refuses(refusal):
                write(name, {"payload": {"more": "x"}, "points": [1]})
    assert wire.count(name) == 6
    wire.delete_payload(name, {"keys": ["n"], "points": [1]})
    wire.delete(name, {"filter": {}})
    wire.upsert(name, {"points": [new]})
    assert wire.count(name) == 1


def test_sizes_are_reported_in_megabytes(wire, rest, make):
    # 65,536 floats are a quarter of 2^20 bytes.
    name = make(65536)
    point = (1, [1] * 65536, {"text": "x" * 2**17})
    rest.put(name, point)
    for setting, limit, text in [
        ("max_collection_payload_size_bytes", 2**17, "Max payload storage size limit of 0.125MB reached!"),
        ("max_collection_vector_size_bytes", 2**18, "Max vector storage size limit of 0.25MB reached!"),
    ]:
        rest.patch(name, {"strict_mode_config": {"enabled": True, setting: limit}})
        with wire.refuses(bad_request(text)):
            wire.put(name, point)


def test_max_vectors_limits_the_rows_of_multivectors(wire, strict):
    name = strict({"multivector_config": {"m": {"max_vectors": 2}}}, fresh=True)
    rows = lambda count: {"m": [[1, 2]] * count}
    refusal = bad_request("Multivector 'm' has a limit of 2 vectors, but 3 were provided!")
    for write in (
        lambda count: wire.put(name, (1, rows(count))),
        lambda count: wire.upsert(name, {"batch": {"ids": [1], "vectors": {"m": [rows(count)["m"]]}}}),
        lambda count: wire.update_vectors(name, {"points": [{"id": 1, "vector": rows(count)}]}),
        lambda count: wire.batch(name, [{"upsert": {"points": [{"id": 1, "vector": rows(count)}]}}]),
        lambda count: wire.batch(name, [{"update_vectors": {"points": [{"id": 1, "vector": rows(count)}]}}]),
    ):
        write(2)
        with wire.refuses(refusal):
            write(3)
    # Queries are not limited.
    wire.query(name, {"query": [[1, 2]] * 3, "using": "m"})


def test_max_length_limits_sparse_vectors(wire, strict):
    name = strict({"sparse_config": {"s": {"max_length": 2}}}, fresh=True)
    sparse = lambda count: {"s": {"indices": list(range(count)), "values": [1] * count}}
    refusal = bad_request("Sparse vector 's' has a limit of 2 indices, but 3 were provided!")
    for write in (
        lambda count: wire.put(name, (1, sparse(count))),
        lambda count: wire.upsert(name, {"batch": {"ids": [1], "vectors": {"s": [sparse(count)["s"]]}}}),
        lambda count: wire.update_vectors(name, {"points": [{"id": 1, "vector": sparse(count)}]}),
        lambda count: wire.batch(name, [{"upsert": {"points": [{"id": 1, "vector": sparse(count)}]}}]),
        lambda count: wire.batch(name, [{"update_vectors": {"points": [{"id": 1, "vector": sparse(count)}]}}]),
    ):
        write(2)
        with wire.refuses(refusal):
            write(3)
    wire.query(name, {"query": sparse(3)["s"], "using": "s"})


# --- Unindexed filtering ---


def unindexed(key, *kinds, other="filter"):
    text = f'Index required but not found for "{key}" of one of the following types: [{", ".join(kinds)}]'
    return bad_request(f"{text}. Help: Create an index for this key or use a different {other}.")


@pytest.mark.parametrize("kind", QUERIES | LISTINGS | COUNT)
def test_reads_need_an_index_for_their_filter(wire, strict, kind):
    name = strict({"unindexed_filtering_retrieve": False}, FACETED)
    ask = (QUERIES | LISTINGS | COUNT)[kind]
    ask(wire, name, {"limit": 1})
    ask(wire, name, {"limit": 1} | BY_K)
    with wire.refuses(unindexed("n", "integer")):
        ask(wire, name, {"limit": 1} | BY_N)
    # Updates are another setting.
    wire.set_payload(name, {"payload": {"z": 1}} | by({"key": "nothing", "match": {"value": 1}}))


@pytest.mark.parametrize("kind", WRITES)
def test_writes_need_an_index_for_their_filter(wire, strict, kind):
    name = strict({"unindexed_filtering_update": False}, FACETED)
    nothing = by({"key": "k", "match": {"value": "none has this"}})
    WRITES[kind](wire, name, nothing)
    with wire.refuses(unindexed("n", "integer")):
        WRITES[kind](wire, name, BY_N)
    # Reads are another setting.
    assert wire.count(name, BY_N) == 1


def test_an_update_filter_is_not_limited(wire, strict):
    """It is asked of the points that are given, so that a point can be replaced if it still has some version."""
    name = strict({"unindexed_filtering_update": False, "filter_max_conditions": 1, "condition_max_size": 1}, fresh=True)
    still = lambda n: {"must": [{"key": "n", "match": {"value": n}}, {"has_id": [1, 2]}]}
    for n, expected in [(7, 1), (1, 9)]:
        wire.upsert(name, {"points": [{"id": 1, "vector": {"": [1, 1]}, "payload": {"n": 9}}], "update_filter": still(n)})
        assert wire.payload(name, 1)["n"] == expected
    wire.update_vectors(name, {"points": [{"id": 2, "vector": {"": [5, 5]}}], "update_filter": still(2)})
    wire.batch(name, [{"upsert": {"points": [{"id": 2, "vector": {"": [1, 1]}, "payload": {"n": 8}}], "update_filter": still(2)}}])
    assert wire.payload(name, 2) == {"n": 8}


ALL = ("bool", "datetime", "float", "geo", "integer", "keyword", "text", "uuid")
INDEXES = {
    "kw": "keyword",
    "pre": {"type": "keyword", "prefix": True},
    "int": "integer",
    "lookup": {"type": "integer", "lookup": True, "range": False},
    "ranges": {"type": "integer", "lookup": False, "range": True},
    "float": "float",
    "geo": "geo",
    "text": "text",
    "phrase": {"type": "text", "phrase_matching": True},
    "bool": "bool",
    "at": "datetime",
    "uuid": "uuid",
    "list[].kw": "keyword",
}
UUID = "00000000-0000-0000-0000-00000000000a"
RING = {"exterior": {"points": [{"lon": 0, "lat": 0}, {"lon": 1, "lat": 0}, {"lon": 1, "lat": 1}, {"lon": 0, "lat": 0}]}}
#: A predicate, the indexes that serve it, some that do not, and the kinds that the error names.
KINDS = [
    ({"match": {"value": "a"}}, ["kw", "pre"], ["uuid", "text", "int"], ["keyword"]),
    ({"match": {"value": UUID}}, ["kw", "uuid"], ["text"], ["keyword", "uuid"]),
    ({"match": {"value": 1}}, ["int", "lookup"], ["ranges", "float", "kw"], ["integer"]),
    ({"match": {"value": True}}, ["bool"], ["kw"], ["bool"]),
    ({"match": {"any": ["a", "b"]}}, ["kw"], ["int"], ["keyword"]),
    ({"match": {"any": [1, 2]}}, ["int"], ["ranges"], ["integer"]),
    ({"match": {"except": ["a"]}}, ["kw"], ["int"], ["keyword"]),
    ({"match": {"except": [1]}}, ["lookup"], ["ranges"], ["integer"]),
    ({"match": {"text": "a"}}, ["text", "phrase"], ["kw"], ["text"]),
    ({"match": {"text_any": "a"}}, ["text"], ["kw"], ["text"]),
    ({"match": {"phrase": "a b"}}, ["phrase"], ["text", "kw"], ["text"]),
    ({"match": {"prefix": "a"}}, ["pre"], ["kw", "text"], ["keyword"]),
    ({"range": {"gt": 1}}, ["int", "ranges", "float"], ["lookup", "kw"], ["float", "integer"]),
    ({"range": {"gt": "2024-01-01T00:00:00Z"}}, ["at"], ["int"], ["datetime"]),
    ({"geo_radius": {"center": {"lon": 0, "lat": 0}, "radius": 1}}, ["geo"], ["kw"], ["geo"]),
    ({"geo_bounding_box": {"top_left": {"lon": 0, "lat": 1}, "bottom_right": {"lon": 1, "lat": 0}}}, ["geo"], ["kw"], ["geo"]),
    ({"geo_polygon": RING}, ["geo"], ["kw"], ["geo"]),
    ({"values_count": {"gt": 1}}, ["kw", "geo", "text", "bool", "uuid", "at", "float", "ranges"], ["none"], list(ALL)),
    ({"is_empty": True}, ["kw", "lookup"], ["none"], list(ALL)),
    ({"is_null": False}, ["kw", "lookup"], ["none"], list(ALL)),
]


@pytest.mark.parametrize("predicate, serving, others, kinds", KINDS, ids=lambda value: str(value)[:40].replace("'", ""))
def test_each_condition_needs_an_index_of_its_kind(wire, strict, predicate, serving, others, kinds):
    name = strict({"unindexed_filtering_retrieve": False}, INDEXES)
    for field in serving:
        wire.count(name, by({"key": field} | predicate))
    for field in [*others, "none"]:
        with wire.refuses(unindexed(field, *kinds)):
            wire.count(name, by({"key": field} | predicate))


def test_conditions_at_any_depth_need_an_index(wire, strict):
    name = strict({"unindexed_filtering_retrieve": False}, INDEXES)
    bad = {"key": "none", "match": {"value": "a"}}
    good = {"key": "kw", "match": {"value": "a"}}
    for filter in (
        {"should": [good, bad]},
        {"must_not": [bad]},
        {"min_should": {"conditions": [good, bad], "min_count": 1}},
        {"must": [good, {"should": [{"must_not": [bad]}]}]},
    ):
        with wire.refuses(unindexed("none", "keyword")):
            wire.count(name, {"filter": filter})
    for condition in ({"is_empty": {"key": "none"}}, {"is_null": {"key": "none"}}):
        with wire.refuses(unindexed("none", *ALL)):
            wire.count(name, by(condition))
    nested = lambda key: by({"nested": {"key": "list", "filter": {"must": [{"key": key, "match": {"value": "a"}}]}}})
    wire.count(name, nested("kw"))
    with wire.refuses(unindexed("list[].none", "keyword")):
        wire.count(name, nested("none"))
    # These need none.
    for condition in ({"has_id": [1]}, {"has_vector": "s"}, {"slice": {"total": 2, "index": 0}}, {"key": "none", "match": {"any": []}}):
        wire.count(name, by(condition))


def test_formula_variables_need_an_index(wire, strict):
    name = strict({"unindexed_filtering_retrieve": False}, INDEXES)
    ask = lambda formula, defaults: wire.query(name, {"prefetch": {"query": NEAR}, "query": {"formula": formula, "defaults": defaults}})
    for field in ("int", "float", "ranges", "lookup"):
        ask({"sum": ["$score", {"neg": field}]}, {field: 1})
    ask({"geo_distance": {"origin": {"lon": 0, "lat": 0}, "to": "geo"}}, {"geo": {"lon": 0, "lat": 0}})
    ask({"datetime_key": "at"}, {"at": "2024-01-01"})
    ask({"key": "kw", "match": {"value": "a"}}, {})
    for formula, defaults, key, kinds in [
        ({"sum": ["$score", {"mult": [2, "none"]}]}, {"none": 1}, "none", ["float", "integer"]),
        ("kw", {"kw": 1}, "kw", ["float", "integer"]),
        ({"geo_distance": {"origin": {"lon": 0, "lat": 0}, "to": "none"}}, {"none": {"lon": 0, "lat": 0}}, "none", ["geo"]),
        ({"datetime_key": "int"}, {"int": "2024-01-01"}, "int", ["datetime"]),
        ({"exp_decay": {"x": 1, "target": "none"}}, {"none": 1}, "none", ["float", "integer"]),
        ({"key": "none", "match": {"value": "a"}}, {}, "none", ["keyword"]),
    ]:
        with wire.refuses(unindexed(key, *kinds, other="formula expression")):
            ask(formula, defaults)


def test_group_by_needs_an_index(wire, strict):
    name = strict({"unindexed_filtering_retrieve": False}, INDEXES)
    help = "Help: Create an index supporting `match` for this key."
    for ask in (
        lambda field: wire.query_groups(name, {"query": NEAR, "group_by": field}),
        lambda field: call_old(wire, "search/groups", name, {"vector": NEAR, "limit": 1, "group_by": field, "group_size": 1}),
        lambda field: call_old(wire, "recommend/groups", name, {"positive": [1], "limit": 1, "group_by": field, "group_size": 1}),
    ):
        for field in ("kw", "int", "lookup", "uuid", "bool"):
            ask(field)
        with wire.refuses(bad_request(f'Index required but not found for "none". {help}')):
            ask("none")
        for field, kind in {"geo": "Geo", "float": "Float", "text": "Text", "at": "Datetime", "ranges": "Integer"}.items():
            with wire.refuses(bad_request(f'Index of type "{kind}" found for "{field}". {help}')):
                ask(field)


def test_corpus_filters_need_an_index(wire, strict):
    name = strict({"unindexed_filtering_retrieve": False}, FACETED)
    ask = lambda condition: wire.query(
        name, {"query": {"indices": [1], "values": [1]}, "using": "s", "params": {"idf": {"corpus": by(condition)["filter"]}}}
    )
    ask({"key": "k", "match": {"value": "k1"}})
    with wire.refuses(unindexed("n", "integer")):
        ask({"key": "n", "match": {"value": 1}})


# --- Rate limits ---

OVERLOADED = (429, "RESOURCE_EXHAUSTED")
#: Time limit for a bucket to have a few tokens again.
REFILLED_S = 10


def retry_after(error):
    """Seconds, or None without the header."""
    headers = {key.lower(): value for key, value in error.headers.items()}
    return int(headers["retry-after"]) if "retry-after" in headers else None


@pytest.mark.parametrize(
    "which, call",
    [
        ("Read", lambda wire, name: wire.query(name, {"query": NEAR} | conditions(3))),
        ("Write", lambda wire, name: wire.delete_payload(name, {"keys": ["z"], "points": [1, 2, 3, 4]})),
    ],
    ids=["read", "write"],
)
def test_a_rate_limit_is_a_bucket_that_is_full_at_first(wire, strict, which, call):
    # Ten per minute: one in six seconds. Each call costs four.
    name = strict({f"{which.lower()}_rate_limit": 10}, fresh=True)
    call(wire, name)
    call(wire, name)
    with pytest.raises(ApiError) as caught:
        call(wire, name)
    assert caught.value.status in OVERLOADED
    told = re.fullmatch(
        rf"Rate limiting exceeded: {which} rate limit exceeded: Operation requires 4 tokens but only (\d\.\d) were available\. Retry after (\d+)s",
        caught.value.text,
    )
    available, wait = float(told[1]), int(told[2])
    assert 2.0 <= available < 3
    # (4 - available) / (10 / 60), rounded up; what is available was cut to one digit.
    assert abs(wait - (4 - available) * 6) <= 1.3
    assert retry_after(caught.value) == wait
    # The other side is not limited.
    wire.set_payload(name, {"payload": {"z": 1}, "points": [1]}) if which == "Read" else wire.query(name, {"query": NEAR})


def test_a_sixtieth_of_the_tokens_returns_per_second(wire, strict):
    # Six hundred per minute are ten per second: five take at least half a second.
    name = strict({"read_rate_limit": 600}, fresh=True)
    began = time.monotonic()
    wire.retrieve(name, {"ids": list(range(1, 601))})
    while time.monotonic() < began + REFILLED_S:
        try:
            wire.retrieve(name, {"ids": [1, 2, 3, 4, 5]})
            break
        except ApiError as error:
            assert error.status in OVERLOADED and retry_after(error) == 1
        time.sleep(0.02)
    assert 0.5 <= time.monotonic() - began < REFILLED_S


def test_a_call_that_costs_more_than_the_limit_is_refused(wire, strict):
    name = strict({"read_rate_limit": 3, "write_rate_limit": 3}, fresh=True)
    for which, call in [
        ("Read", lambda: wire.retrieve(name, {"ids": [1, 2, 3, 4]})),
        ("Write", lambda: wire.delete_payload(name, {"keys": ["z"], "points": [1, 2, 3, 4]})),
    ]:
        with pytest.raises(ApiError) as caught:
            call()
        text = f"{which} rate limit exceeded, request larger than rate limiter capacity, please try to split your request"
        assert caught.value.text == f"Rate limiting exceeded: {text}"
        assert caught.value.status in OVERLOADED and retry_after(caught.value) is None
    # The refused calls have cost nothing.
    wire.retrieve(name, {"ids": [1, 2, 3]})
    wire.delete_payload(name, {"keys": ["z"], "points": [1, 2, 3]})


@pytest.fixture(scope="module")
def costs(rest, strict):
    """A function that checks the cost of a call: a limit of so many tokens is enough, one less is not."""
    name = strict({"read_rate_limit": 1, "write_rate_limit": 1}, {"k": "keyword", "n": "integer"}, fresh=True)

    def check(wire, cost, call, side="read"):
        tokens = lambda count: rest.patch(name, {"strict_mode_config": {f"{side}_rate_limit": count}})
        # A changed limit starts with a full bucket.
        tokens(cost + 1)
        tokens(cost)
        call(name)
        with pytest.raises(ApiError) as caught:
            call(name)
        assert f"Operation requires {cost} tokens" in caught.value.text
        if cost > 1:
            tokens(cost - 1)
            with pytest.raises(ApiError) as caught:
                call(name)
            assert "larger than rate limiter capacity" in caught.value.text

    return check


SPARSE = {"indices": [1, 2], "values": [1, 1]}
THREE = conditions(3)
READ_COSTS = {
    "a dense vector": (1, {"query": NEAR}),
    "a sparse vector": (1, {"query": SPARSE, "using": "s"}),
    "many indices of a sparse vector": (2, {"query": {"indices": list(range(65)), "values": [1] * 65}, "using": "s"}),
    "rows of a multivector": (3, {"query": [[1, 0], [0, 1], [1, 1]], "using": "m"}),
    "conditions": (4, {"query": NEAR} | THREE),
    # The look-up, the condition that leaves the point out, and the vector.
    "an id": (3, {"query": 1}),
    "an id of a multivector": (4, {"query": 1, "using": "m"}),
    "ids in two leaves": (6, {"prefetch": [{"query": 1}, {"query": 2}], "query": {"fusion": "rrf"}}),
    "an average": (3, {"query": {"recommend": {"positive": [NEAR, NEAR], "negative": [1]}}}),
    "an average of multivectors": (3, {"query": {"recommend": {"positive": [[[1, 0], [0, 1]], [[1, 1]]]}}, "using": "m"}),
    "best score": (5, {"query": {"recommend": {"positive": [NEAR, NEAR], "negative": [1], "strategy": "best_score"}}}),
    "sum of multivectors": (
        3,
        {"query": {"recommend": {"positive": [[[1, 0], [0, 1]]], "negative": [[[1, 0]]], "strategy": "sum_scores"}}, "using": "m"},
    ),
    "discover": (8, {"query": {"discover": {"target": NEAR, "context": [{"positive": NEAR, "negative": 1}, {"positive": 2, "negative": NEAR}]}}}),
    "context": (4, {"query": {"context": {"positive": NEAR, "negative": 1}}}),
    "feedback": (
        5,
        {
            "query": {
                "relevance_feedback": {
                    "target": NEAR,
                    "feedback": [{"example": 1, "score": 2}, {"example": NEAR, "score": 1}],
                    "strategy": {"naive": {"a": 1, "b": 1, "c": 1}},
                }
            }
        },
    ),
    "mmr": (1, {"query": {"nearest": NEAR, "mmr": {}}}),
    "nothing": (1, {}),
    "a sample": (4, {"query": {"sample": "random"}} | THREE),
    "an order": (2, {"query": {"order_by": "n"}} | conditions(1)),
    "leaves": (3, {"prefetch": [{"query": NEAR}, {"query": NEAR} | conditions(1)], "query": {"fusion": "rrf"}}),
    "leaves under a vector": (1, {"prefetch": {"query": NEAR}, "query": [[1, 0], [0, 1]], "using": "m"}),
    "conditions of the root in every leaf": (6, {"prefetch": [{"query": NEAR}, {"query": NEAR}], "query": {"fusion": "rrf"}} | conditions(2)),
    "nested leaves": (3, {"prefetch": {"prefetch": [{"query": NEAR}, {"query": NEAR} | conditions(1)], "query": NEAR}, "query": NEAR}),
}


@pytest.mark.parametrize("case", READ_COSTS)
def test_cost_of_queries(wire, costs, case):
    cost, body = READ_COSTS[case]
    costs(wire, cost, lambda name: wire.query(name, body))


def test_many_points_are_not_looked_up_for_a_caller_beyond_its_rate(wire, strict):
    name = strict({"read_rate_limit": 20}, {}, fresh=True)
    # A look-up would say that there are no such points.
    with pytest.raises(ApiError, match="larger than rate limiter capacity"):
        wire.query(name, {"query": {"recommend": {"positive": list(range(1000, 1030))}}})


def test_a_batch_of_queries_costs_the_sum(wire, costs):
    costs(wire, 6, lambda name: wire.query_batch(name, [{"query": NEAR}, {"query": NEAR} | THREE, {"query": NEAR}]))
    searches = {"searches": [{"vector": NEAR, "limit": 1}, {"vector": NEAR, "limit": 1} | THREE]}
    costs(wire, 5, lambda name: call_old(wire, "search/batch", name, searches))


def test_lists_cost_one_and_the_conditions(wire, costs):
    for body, cost in [({}, 1), (THREE, 4)]:
        costs(wire, cost, lambda name: wire.scroll(name, body))
        costs(wire, cost, lambda name: wire.count(name, body))
        costs(wire, cost, lambda name: wire.facet(name, {"key": "k"} | body))


def test_a_matrix_costs_its_sample_and_the_conditions(wire, costs):
    for body, cost in [({"sample": 2}, 2), ({"sample": 5} | THREE, 8)]:
        costs(wire, cost, lambda name: wire.matrix_pairs(name, body))


def test_a_retrieve_costs_the_number_of_ids(wire, costs):
    costs(wire, 1, lambda name: wire.retrieve(name, {"ids": [1]}))
    costs(wire, 5, lambda name: wire.retrieve(name, {"ids": [1, 2, 3, 98, 99]}))


def test_a_write_costs_the_number_of_its_points(wire, costs):
    points = [{"id": id, "vector": {"": [id, 1]}, "payload": {"k": f"k{id % 3}", "n": id}} for id in (1, 2, 3)]
    vectors = [{"id": id, "vector": {"": [id, 1]}} for id in (1, 2, 3)]
    selected = {"points": [1, 2, 3]}
    for call in (
        lambda name: wire.upsert(name, {"points": points}),
        lambda name: wire.update_vectors(name, {"points": vectors}),
        lambda name: wire.set_payload(name, {"payload": {"z": 1}} | selected),
        lambda name: wire.overwrite_payload(name, {"payload": {"k": "k1", "n": 1}} | selected),
        lambda name: wire.delete_payload(name, {"keys": ["z"]} | selected),
        lambda name: wire.delete_vectors(name, {"vector": ["m"]} | selected),
        lambda name: wire.delete(name, {"points": [97, 98, 99]}),
    ):
        costs(wire, 3, call, side="write")


def test_a_write_by_filter_costs_the_number_of_matches(wire, costs):
    # 4, 5 and 6 have not been touched by the test before.
    above_three = by({"key": "n", "range": {"gt": 3}})
    nothing = by({"key": "n", "range": {"gt": 300}})
    costs(wire, 3, lambda name: wire.set_payload(name, {"payload": {"z": 1}} | above_three), side="write")
    costs(wire, 1, lambda name: wire.set_payload(name, {"payload": {"z": 1}} | nothing), side="write")
    costs(wire, 1, lambda name: wire.delete(name, nothing), side="write")
    costs(wire, 6, lambda name: wire.set_payload(name, {"payload": {"z": 1}, "filter": {}}), side="write")


def test_a_batch_of_changes_costs_the_sum(wire, costs):
    operations = [
        {"set_payload": {"payload": {"z": 1}, "points": [1, 2]}},
        {"delete": {"points": [99]}},
        {"delete_payload": {"keys": ["z"]} | by({"key": "n", "range": {"gt": 300}})},
    ]
    costs(wire, 4, lambda name: wire.batch(name, operations), side="write")


# --- Common parameters ---


def test_a_read_past_its_timeout_is_given_up(wire, make):
    """This sum over this many candidates takes longer than a second on any machine."""
    name = make(None)
    for start in range(0, 8000, 2000):
        wire.put_payloads(name, {id: {} for id in range(start, start + 2000)})
    count = 300_000
    constant = pb.Expression(constant=1)
    query = pb.Query(formula=pb.Formula(expression=pb.Expression(sum=pb.SumExpression(sum=[constant] * count))))
    message = pb.QueryPoints(collection_name=name, prefetch=[pb.PrefetchQuery(limit=8000)], query=query, timeout=1)
    body = {"prefetch": {"limit": 8000}, "query": {"formula": {"sum": [1] * count}}}
    with wire.refuses(ExpectedError(408, "DEADLINE_EXCEEDED", StartsWith("Timeout: "))):
        wire.send_raw(("POST", f"/collections/{name}/points/query", body, {"timeout": 1}), ("Query", message))
    # The server still answers others.
    assert pairs(wire.query(name, {"limit": 1})) == [(0, 1.0)]
