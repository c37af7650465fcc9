"""docs/protocol.md, "Queries". The vectors of the points in `line` make every score a simple function of the id."""

import itertools

import pytest
from qdrant_client import grpc as pb

from expected import check, check_any_order, ids, invalid_query, pairs, refuses
from wire import Contains, StartsWith, Wire, bad_request, invalid, not_found, wrong_input

RED = {"must": [{"key": "color", "match": {"value": "red"}}]}
UUID = "0000000d-0000-0000-0000-000000000000"
COUNT = 12


def n_is(value):
    return {"key": "n", "match": {"value": value}}


@pytest.fixture(scope="module")
def line(rest, make):
    """Points 1 to 12. Point i: `""` (i, 13 - i) under Dot, `e` (i, 0) under Euclid, `m` ((i, 0), (0, 1)), `s` {1: i, 100 + i: 1}."""
    name = make(
        {
            "": {"size": 2, "distance": "Dot"},
            "e": {"size": 2, "distance": "Euclid"},
            "m": {"size": 2, "distance": "Dot", "multivector_config": {"comparator": "max_sim"}},
        },
        sparse_vectors={"s": {}},
    )
    rest.create_index(name, "n", "integer")
    for i in range(1, COUNT + 1):
        sparse = {"indices": [1, 100 + i], "values": [i, 1]}
        vector = {"": [i, 13 - i], "e": [i, 0], "m": [[i, 0], [0, 1]], "s": sparse}
        rest.put(name, (i, vector, {"n": i, "color": "red" if i % 2 else "blue"}))
    return name


@pytest.fixture(scope="module")
def other(rest, make):
    """Points 1 to 12 with other vectors, `v` and `e`; and 99, which `line` does not have, without `e`."""
    config = {"size": 2, "distance": "Dot"}
    name = make({"v": config, "e": config})
    rest.put(name, *[(i, {"v": [0, i], "e": [20 - i, 0]}) for i in range(1, COUNT + 1)], (99, {"v": [1, 0]}))
    return name


def versions(wire, name, query=None):
    """The versions of the hits, which `wire` leaves out."""
    if wire.transport == "rest":
        found = wire.request("POST", name, "/points/query", {"query": query})["points"]
        return [point["version"] for point in found]
    message = pb.QueryPoints(collection_name=name)
    if query == [1, 0]:
        message.query.nearest.dense.data.extend(query)
    elif query is not None:
        message.query.sample = pb.Sample.Random
    return [point.version for point in wire.send("Query", message).result]


# --- Query types ---


def test_without_a_query_ids_ascend_with_score_one_and_version_zero(wire, line):
    assert pairs(wire.query(line, {})) == [(i, 1.0) for i in range(1, 11)]
    assert set(versions(wire, line)) == {0}


def test_without_a_query_filter_and_offset_apply(wire, line):
    assert ids(wire.query(line, {"filter": RED, "offset": 1, "limit": 3})) == [3, 5, 7]


def test_a_list_of_numbers_searches_by_a_dense_vector(wire, line):
    check(wire.query(line, {"query": [1, 0], "limit": 3}), [(12, 12), (11, 11), (10, 10)])


def test_hits_have_the_version_of_their_last_change(wire, line):
    got = versions(wire, line, [1, 0])
    assert got == sorted(got, reverse=True) and len(set(got)) == 10 and min(got) > 0


def test_a_list_of_lists_searches_by_a_multivector(wire, line):
    check(wire.query(line, {"query": [[1, 0], [0, 2]], "using": "m", "limit": 3}), [(12, 14), (11, 13), (10, 12)])


def test_indices_and_values_search_by_a_sparse_vector(wire, line):
    query = {"indices": [104, 1], "values": [50, 1]}
    check(wire.query(line, {"query": query, "using": "s", "limit": 3}), [(4, 54), (12, 12), (11, 11)])


def test_an_integer_searches_by_that_point(wire, line):
    # Point 12 is (12, 1): 12 i + 13 - i.
    check(wire.query(line, {"query": 12, "limit": 3}), [(i, 11 * i + 13) for i in (11, 10, 9)])


def test_a_uuid_searches_by_that_point(wire, make):
    name = make(2)
    wire.put(name, (UUID, [0, 2]), (1, [5, 1]), (2, [0, 3]))
    check(wire.query(name, {"query": UUID}), [(2, 6), (1, 2)])


def test_a_text_searches_by_its_vector(wire, make):
    name = make(None, sparse_vectors={"t": {}})
    text = lambda words: {"text": words, "model": "qdrant/bm25"}
    wire.put(name, (1, {"t": text("blue whales")}), (2, {"t": text("red ants")}))
    assert ids(wire.query(name, {"query": text("ants"), "using": "t"})) == [2]


def test_nearest_is_the_same_as_the_bare_vector(wire, line):
    for bare, using in [([1, 0], None), (12, None), ({"indices": [1], "values": [2]}, "s"), ([[3, 1]], "m")]:
        assert wire.query(line, {"query": {"nearest": bare}, "using": using}) == wire.query(line, {"query": bare, "using": using})


def test_nearest_with_mmr_diversifies(wire, line):
    # Candidates 12 to 9. After 12 only the difference from it counts, and sim(c, 12) = 11 c + 13.
    query = {"nearest": [1, 0], "mmr": {"diversity": 1.0, "candidates_limit": 4}}
    check(wire.query(line, {"query": query, "limit": 2}), [(12, 12), (9, 9)])


def test_recommend_scores_by_examples(wire, line):
    query = {"recommend": {"positive": [[1, 0]], "negative": [[0, 1]], "strategy": "sum_scores"}}
    check(wire.query(line, {"query": query, "limit": 3}), [(12, 11), (11, 9), (10, 7)])


def test_discover_counts_pairs(wire, line):
    # Right side: i > 13 - i. Then the target, here -i: ssig(-7) = (1 - 7/8) / 2.
    query = {"discover": {"target": [-1, 0], "context": [{"positive": [1, 0], "negative": [0, 1]}]}}
    check(wire.query(line, {"query": query, "limit": 2}), [(7, 1 + 1 / 16), (8, 1 + 1 / 18)])


def test_context_shows_the_loss(wire, line):
    # Where i < 13 - i the loss is the difference through fsig; elsewhere 0.
    query = {"context": [{"positive": [1, 0], "negative": [0, 1]}]}
    hits = wire.query(line, {"query": query, "limit": 8})
    check_any_order(hits[:6], [(i, 0) for i in range(7, 13)])
    check(hits[6:], [(6, -1 / 2), (5, -3 / 4)])


def test_relevance_feedback_weighs_examples(wire, line):
    feedback = [{"example": [1, 0], "score": 3}, {"example": [0, 1], "score": 1}]
    query = {"relevance_feedback": {"target": [0, 1], "feedback": feedback, "strategy": {"naive": {"a": 1, "b": 2, "c": 0.5}}}}
    # (13 - i) + (3 - 1)^2 * 0.5 * (i - (13 - i)) = 3 i - 13.
    check(wire.query(line, {"query": query, "limit": 2}), [(12, 23), (11, 20)])


def test_order_by_shows_the_value_and_score_one(wire, line):
    hits = wire.query(line, {"query": {"order_by": "n"}, "offset": 2, "limit": 3})
    assert [(hit["id"], hit["score"], hit["order_value"]) for hit in hits] == [(3, 1.0, 3), (4, 1.0, 4), (5, 1.0, 5)]
    descending = {"order_by": {"key": "n", "direction": "desc", "start_from": 8}}
    assert [(hit["id"], hit["order_value"]) for hit in wire.query(line, {"query": descending, "limit": 2})] == [(8, 8), (7, 7)]


# By [1, 0]: 12, 11, 10 with these scores. By distance from (11, 0): 11, 10, 12 with 0, 1, 1.
TWO_LISTS = [{"query": [1, 0], "limit": 3}, {"query": [11, 0], "using": "e", "limit": 3}]


def test_rrf_fuses_by_rank(wire, line):
    want = [(11, 1 / 3 + 1 / 2), (12, 1 / 2 + 1 / 4), (10, 1 / 4 + 1 / 3)]
    check(wire.query(line, {"prefetch": TWO_LISTS, "query": {"fusion": "rrf"}}), want)


def test_dbsf_fuses_by_normalised_score(wire, line):
    # First list: mean 11, deviation 1. Second: mean 2/3, variance 1/3.
    low, width = 2 / 3 - 3 * 3**-0.5, 6 * 3**-0.5
    near, far = (0 - low) / width, (1 - low) / width
    want = [(12, 4 / 6 + far), (10, 2 / 6 + far), (11, 3 / 6 + near)]
    check(wire.query(line, {"prefetch": TWO_LISTS, "query": {"fusion": "dbsf"}}), want)


def test_rrf_takes_k_and_weights(wire, line):
    want = [(11, 1 / 3 + 1 / 3), (12, 1 / 2.5 + 1 / 5), (10, 1 / 3.5 + 1 / 4)]
    check(wire.query(line, {"prefetch": TWO_LISTS, "query": {"rrf": {"k": 3, "weights": [2, 1]}}}), want)
    assert wire.query(line, {"prefetch": TWO_LISTS, "query": {"rrf": {}}}) == wire.query(line, {"prefetch": TWO_LISTS, "query": {"fusion": "rrf"}})


def test_a_sample_is_random_and_filtered(wire, line):
    draws = [wire.query(line, {"query": {"sample": "random"}, "filter": RED, "limit": 3}) for _ in range(15)]
    for hits in draws:
        assert len(set(ids(hits))) == 3 and all(id % 2 for id in ids(hits))
        assert {hit["score"] for hit in hits} == {1.0}
    # 20 sets in all: fifteen draws of one have probability 20^-14.
    assert len({frozenset(ids(hits)) for hits in draws}) > 1
    for offset in (0, 5):
        assert sorted(ids(wire.query(line, {"query": {"sample": "random"}, "limit": 12, "offset": offset}))) == list(range(1, 13))
    assert set(versions(wire, line, {"sample": "random"})) == {0}


def test_a_sample_with_prefetches_is_of_their_union(wire, line):
    prefetch = [{"query": [1, 0], "limit": 2}, {"query": [0, 1], "limit": 2}, {"query": [1, 0], "limit": 1}]
    for _ in range(5):
        assert sorted(ids(wire.query(line, {"prefetch": prefetch, "query": {"sample": "random"}}))) == [1, 2, 11, 12]
        assert set(ids(wire.query(line, {"prefetch": prefetch, "query": {"sample": "random"}, "limit": 2}))) < {1, 2, 11, 12}


def test_a_formula_rescores(wire, line):
    prefetch = {"query": [1, 0], "limit": 3}
    check(wire.query(line, {"prefetch": prefetch, "query": {"formula": {"neg": "n"}}}), [(10, -10), (11, -11), (12, -12)])


def test_a_text_query_ranks_by_a_text_index(wire, make):
    name = make(None)
    wire.create_index(name, "body", {"type": "text", "scoring": True})
    wire.put_payloads(name, {1: {"body": "a red fox"}, 2: {"body": "a blue whale"}, 3: {"body": "red red red"}})
    assert ids(wire.query(name, {"query": {"text": "red"}, "using": "body"})) == [3, 1]


def test_context_is_one_pair_or_a_list(wire, line):
    pair = {"positive": [1, 0], "negative": [0, 1]}
    assert wire.query(line, {"query": {"context": pair}, "limit": 12}) == wire.query(line, {"query": {"context": [pair]}, "limit": 12})
    both = [{"discover": {"target": [0, 1], "context": context}} for context in (pair, [pair])]
    assert wire.query(line, {"query": both[0]}) == wire.query(line, {"query": both[1]})


def test_prefetch_is_one_object_or_a_list(wire, line):
    source = {"query": [1, 0], "limit": 3, "prefetch": {"query": [0, 1], "limit": 5}}
    listed = [source | {"prefetch": [source["prefetch"]]}]
    want = [(5, 5), (4, 4), (3, 3)]
    for prefetch in (source, listed):
        check(wire.query(line, {"prefetch": prefetch, "query": [1, 0]}), want)


def test_recommend_examples_are_one_or_a_list(rest, line):
    """gRPC's messages have lists only. A list of integers is one of ids, so the vector here has fractions."""
    for one, listed in [(12, [12]), ([1.5, 0.5], [[1.5, 0.5]]), ({"indices": [1], "values": [2]}, [{"indices": [1], "values": [2]}])]:
        for strategy in ("average_vector", "best_score"):
            single = {"recommend": {"positive": one, "negative": one, "strategy": strategy}}
            many = {"recommend": {"positive": listed, "negative": listed, "strategy": strategy}}
            using = {"using": "s" if isinstance(one, dict) else ""}
            assert rest.query(line, {"query": single} | using) == rest.query(line, {"query": many} | using)


# --- Defaults and ranges ---


def test_the_default_limit_is_ten(wire, line):
    assert ids(wire.query(line, {"query": [1, 0]})) == list(range(12, 2, -1))
    assert ids(wire.query(line, {"query": [1, 0], "limit": 11})) == list(range(12, 1, -1))


def test_limit_zero_is_refused(wire, line):
    refuses(wire, invalid_query("limit: value 0 invalid, must be 1 or larger"), line, {"query": [1, 0], "limit": 0})


def test_the_offset_skips_hits(wire, line):
    assert ids(wire.query(line, {"query": [1, 0], "offset": 2, "limit": 2})) == [10, 9]
    assert wire.query(line, {"query": [1, 0], "offset": 12}) == []
    assert wire.query(line, {"query": [1, 0], "offset": 0}) == wire.query(line, {"query": [1, 0]})


def test_the_limit_of_a_prefetch_is_ten_by_default_and_at_least_one(wire, line):
    hits = wire.query(line, {"prefetch": [{"query": [1, 0]}], "query": [0, 1], "limit": 12})
    assert ids(hits) == list(range(3, 13))
    body = {"prefetch": [{"query": [1, 0], "limit": 0}], "query": [0, 1]}
    refuses(wire, invalid_query("prefetch[0].limit: value 0 invalid, must be 1 or larger"), line, body)


def test_there_are_ten_groups_of_three_by_default(wire, make):
    name = make(1)
    wire.put(name, *[(10 * g + i, [10 * g + i], {"g": g}) for g in range(12) for i in range(1, 6)])
    groups = wire.query_groups(name, {"query": [1], "group_by": "g"})
    assert [group["id"] for group in groups] == list(range(11, 1, -1))
    assert [ids(group["hits"]) for group in groups][:2] == [[115, 114, 113], [105, 104, 103]]
    assert {len(group["hits"]) for group in groups} == {3}


def test_mmr_has_a_default_diversity_of_a_half(wire, make):
    # After 1, the similar 2 scores half of 0.9 - 0.9, and 3 half of 0.5 - 0; with 0.1 it is 0.81 - 0.09 against 0.45.
    name = make(2)
    wire.put(name, (1, [1, 0]), (2, [0.9, 0]), (3, [0, 0.5]))
    ask = lambda mmr, limit: ids(wire.query(name, {"query": {"nearest": [1, 1], "mmr": mmr}, "limit": limit}))
    assert ask({}, 3) == ask({"diversity": 0.5}, 3) == [1, 3, 2]
    assert ask({"diversity": 0.1}, 3) == [1, 2, 3]
    # Two candidates: 3 is never looked at.
    assert ask({}, 2) == [1, 2]
    assert ask({"candidates_limit": 3}, 2) == [1, 3]


def test_mmr_parameters_have_ranges(wire, line):
    for mmr, failure in [
        ({"candidates_limit": 16385}, "candidates_limit: value 16385 invalid, must be from 1 to 16384"),
        ({"diversity": 1.5}, "diversity: value 1.5 invalid, must be from 0.0 to 1.0"),
        ({"diversity": -0.5}, "diversity: value -0.5 invalid, must be from 0.0 to 1.0"),
    ]:
        # The client's own models would refuse these.
        refusal = invalid_query(f"query.mmr.{failure}", f"query.nearest_with_mmr.mmr.{failure}")
        message = pb.QueryPoints(collection_name=line, query=pb.Query(nearest_with_mmr=pb.NearestInputWithMmr(mmr=pb.Mmr(**mmr))))
        message.query.nearest_with_mmr.nearest.dense.data.extend([1, 0])
        path = f"/collections/{line}/points/query"
        with wire.refuses(refusal):
            wire.send_raw(("POST", path, {"query": {"nearest": [1, 0], "mmr": mmr}}), ("Query", message))
    assert len(wire.query(line, {"query": {"nearest": [1, 0], "mmr": {"candidates_limit": 16384}}})) == 10


def test_hnsw_ef_is_at_least_one(wire, line):
    body = {"query": [1, 0], "params": {"hnsw_ef": 0}}
    refuses(wire, invalid_query("params.hnsw_ef: value 0 invalid, must be 1 or larger"), line, body)
    assert len(wire.query(line, {"query": [1, 0], "params": {"hnsw_ef": 1}, "limit": 1})) == 1


def test_rrf_k_is_at_least_one(wire, line):
    body = {"prefetch": TWO_LISTS, "query": {"rrf": {"k": 0}}}
    refuses(wire, invalid_query("query.rrf.k: value 0 invalid, must be 1 or larger"), line, body)
    # 1 / ((p + 1) + 1 - 1)
    check(wire.query(line, {"prefetch": TWO_LISTS[:1], "query": {"rrf": {"k": 1}}}), [(12, 1), (11, 1 / 2), (10, 1 / 3)])


# --- Invalid queries ---


def test_prefetches_need_a_query(wire, line):
    text = "A query is needed to merge the prefetches. Can't have prefetches without defining a query."
    nested = {"prefetch": TWO_LISTS, "limit": 3}
    refuses(wire, bad_request(text), line, {"prefetch": TWO_LISTS}, {"prefetch": nested, "query": [1, 0]})


@pytest.mark.parametrize("query", [{"fusion": "rrf"}, {"fusion": "dbsf"}, {"rrf": {"k": 3}}, {"formula": "n"}], ids=str)
def test_fusion_and_formula_need_prefetches(wire, line, query):
    refuses(wire, bad_request(StartsWith("")), line, {"query": query}, {"prefetch": {"query": query}, "query": [1, 0]})


def test_fusions_take_no_using(wire, line):
    for query in ({"fusion": "rrf"}, {"fusion": "dbsf"}, {"rrf": {}}):
        body = {"prefetch": TWO_LISTS, "query": query}
        refuses(wire, bad_request("Fusion queries cannot be combined with the 'using' field."), line, body | {"using": "e"})
        assert wire.query(line, body | {"using": ""}) == wire.query(line, body)


def nested(depth):
    """Prefetches `depth` levels deep."""
    level = {"query": [1, 0], "limit": 5}
    for _ in range(depth - 1):
        level = {"prefetch": level, "query": [1, 0], "limit": 5}
    return level


def test_prefetches_nest_up_to_64_levels(wire, line):
    assert ids(wire.query(line, {"prefetch": nested(64), "query": [0, 1]})) == [8, 9, 10, 11, 12]
    refuses(wire, bad_request("prefetches depth 65 exceeds max depth 64"), line, {"prefetch": nested(65), "query": [0, 1]})


def test_an_unknown_vector_is_refused_at_every_level(wire, line):
    leaf = {"query": [1, 0], "using": "nope"}
    best = {"recommend": {"positive": [[1, 0]], "strategy": "best_score"}}
    refuses(
        wire,
        wrong_input("Not existing vector name error: nope"),
        line,
        leaf,
        {"query": 1, "using": "nope"},
        {"query": best, "using": "nope"},
        {"prefetch": leaf, "query": [1, 0]},
        {"prefetch": {"prefetch": leaf, "query": [1, 0]}, "query": {"fusion": "rrf"}},
    )


# --- Query by point id ---


def queries_of(id, id2):
    """Every kind of query that takes ids, or vectors in their place: by `id` and, where there are two, `id2`."""
    return {
        "nearest": {"nearest": id},
        "mmr": {"nearest": id, "mmr": {"diversity": 0.3}},
        "recommend": {"recommend": {"positive": [id], "negative": [id2]}},
        "best_score": {"recommend": {"positive": [id], "negative": [id2], "strategy": "best_score"}},
        "sum_scores": {"recommend": {"positive": [id], "negative": [id2], "strategy": "sum_scores"}},
        "discover": {"discover": {"target": id, "context": [{"positive": id2, "negative": id}]}},
        "context": {"context": [{"positive": id, "negative": id2}]},
        "feedback": {
            "relevance_feedback": {
                "target": id,
                "feedback": [{"example": id2, "score": 2}, {"example": id, "score": 1}],
                "strategy": {"naive": {"a": 1, "b": 1, "c": 1}},
            }
        },
    }


@pytest.mark.parametrize("kind", queries_of(1, 2))
def test_an_id_stands_for_its_vector_and_is_left_out(wire, line, kind):
    taken = {3} if kind in ("nearest", "mmr") else {3, 9}
    without = {"must_not": [{"has_id": sorted(taken)}]}
    for using, vector_of in [(None, lambda i: [i, 13 - i]), ("e", lambda i: [i, 0])]:
        by_id = wire.query(line, {"query": queries_of(3, 9)[kind], "using": using, "limit": 20})
        by_vector = wire.query(line, {"query": queries_of(vector_of(3), vector_of(9))[kind], "using": using, "limit": 20, "filter": without})
        assert by_id == by_vector
        assert set(ids(by_id)) == set(range(1, 13)) - taken


@pytest.mark.parametrize("kind", queries_of(1, 2))
def test_lookup_from_takes_the_vector_of_another_collection(wire, line, other, kind):
    # In `other`, `v` of 3 is (0, 3), of 9 (0, 9); the ids 3 and 9 are in both collections.
    by_id = wire.query(line, {"query": queries_of(3, 9)[kind], "lookup_from": {"collection": other, "vector": "v"}, "limit": 20})
    by_vector = wire.query(line, {"query": queries_of([0, 3], [0, 9])[kind], "limit": 20})
    assert by_id == by_vector
    assert len(by_id) == 12


def test_lookup_from_takes_the_vector_of_using_by_default(wire, line, other):
    # `e` of 5 in `other` is (15, 0), in `line` (5, 0).
    check(wire.query(line, {"query": 5, "using": "e", "lookup_from": {"collection": other}, "limit": 3}), [(12, 3), (11, 4), (10, 5)])


def test_lookup_from_applies_to_its_level_only(wire, line, other):
    # Prefetch: by (0, 3) of `other`: 1, 2, 3. Root: by point 12 of `line`, (12, 1): 11 i + 13.
    prefetch = {"query": 3, "lookup_from": {"collection": other, "vector": "v"}, "limit": 3}
    check(wire.query(line, {"prefetch": prefetch, "query": 12}), [(3, 46), (2, 35), (1, 24)])
    # The root's does not reach the prefetch: 3 is (3, 10) there, and left out everywhere.
    prefetch = {"query": 3, "limit": 3}
    hits = wire.query(line, {"prefetch": prefetch, "query": 9, "lookup_from": {"collection": other, "vector": "v"}})
    # 3 i + 10 (13 - i) = 130 - 7 i: 1, 2, 4; then 9 (13 - i).
    check(hits, [(1, 108), (2, 99), (4, 81)])


def test_an_unknown_point_is_not_found(wire, line, other):
    for query in queries_of(99, 1).values():
        bodies = {"query": query}, {"prefetch": {"query": query}, "query": [1, 0]}
        refuses(wire, not_found("No point with id 99 found"), line, *bodies)
    refuses(wire, not_found("No point with id 98 found"), line, {"query": 98, "lookup_from": {"collection": other, "vector": "v"}})


def test_a_point_without_the_vector_is_not_found(wire, line, other):
    body = {"query": 99, "using": "e", "lookup_from": {"collection": other}}
    refuses(wire, not_found('Vector with name "e" for point 99 not found'), line, body)


def test_an_unknown_lookup_collection_is_not_found(wire, line):
    for query in (1, [1, 0]):  # also where nothing is looked up
        body = {"query": query, "lookup_from": {"collection": "nowhere"}}
        refuses(wire, not_found("Collection nowhere not found"), line, body, {"prefetch": body, "query": [1, 0]})


def test_an_unknown_lookup_vector_is_refused(wire: Wire, line: str, other: str) -> None:
    """The point is checked first."""
    lookup = {"lookup_from": {"collection": other, "vector": "nope"}}
    refuses(wire, wrong_input("Not existing vector name error: nope"), line, {"query": 1} | lookup)
    refuses(wire, not_found("No point with id 98 found"), line, {"query": 98} | lookup)


def test_an_id_of_the_root_is_left_out_of_every_leaf(wire, line):
    # Without 12 the leaf finds 11, 10, 9; with it 12 would take one of its three places.
    prefetch = {"prefetch": {"query": [1, 0], "limit": 3}, "query": [0, 1], "limit": 3}
    assert ids(wire.query(line, {"prefetch": prefetch, "query": 12})) == [11, 10, 9]


def test_an_id_of_a_prefetch_is_left_out_of_its_siblings_and_of_the_root(wire, line):
    prefetch = [{"prefetch": {"query": 12, "limit": 1}, "query": [0, 1]}, {"query": [1, 0], "limit": 1}]
    check(wire.query(line, {"prefetch": prefetch, "query": [0, 1]}), [(11, 2)])
    recommend = {"recommend": {"positive": [12], "negative": [11], "strategy": "best_score"}}
    prefetch = [{"query": recommend, "limit": 1}, {"query": [1, 0], "limit": 2}]
    assert set(ids(wire.query(line, {"prefetch": prefetch, "query": {"fusion": "rrf"}}))) == {10, 9}


# --- Prefetches ---


def test_a_filter_reaches_every_leaf(wire, line):
    # The leaf finds three red points; filtering its three hits later would leave one.
    leaf = {"query": [1, 0], "limit": 3}
    assert ids(wire.query(line, {"prefetch": leaf, "query": [0, 1], "filter": RED})) == [7, 9, 11]
    middle = {"prefetch": {"prefetch": leaf, "query": [1, 0]}, "query": [1, 0], "filter": RED}
    assert ids(wire.query(line, {"prefetch": middle, "query": [0, 1]})) == [7, 9, 11]
    # Siblings are not filtered.
    siblings = [leaf | {"filter": RED}, {"query": [0, 1], "limit": 2}]
    assert ids(wire.query(line, {"prefetch": siblings, "query": [0, 1]})) == [1, 2, 7, 9, 11]


def test_the_filters_of_a_query_and_its_prefetch_both_hold(wire, line):
    def found(leaf, root):
        return ids(wire.query(line, {"prefetch": {"query": [1, 0], "filter": leaf}, "query": [0, 1], "filter": root}))

    assert found({"must": [{"key": "n", "range": {"gt": 8}}]}, RED) == [9, 11]
    assert found({"must_not": [n_is(11)]}, {"must_not": [n_is(12), {"key": "n", "range": {"lt": 8}}]}) == [8, 9, 10]
    assert found({"should": [n_is(3), n_is(5)]}, {"should": [n_is(5), n_is(9)]}) == [5]
    one = {"min_should": {"conditions": [n_is(3), {"key": "n", "range": {"lt": 6}}], "min_count": 1}}
    two = {"min_should": {"conditions": [RED, {"key": "n", "range": {"gt": 1}}], "min_count": 2}}
    assert found(one, two) == found(two, one) == [3, 5]


def test_a_leaf_has_its_own_limit_threshold_params_and_using(wire, line):
    prefetch = [
        {"query": [1, 0], "limit": 2},
        {"query": [0, 1], "score_threshold": 10, "limit": 5},
        {"query": [6, 0], "using": "e", "limit": 1, "params": {"exact": True}},
    ]
    # 12, 11; then 13 - i > 10: 1, 2 (3 has just 10); then 6.
    assert ids(wire.query(line, {"prefetch": prefetch, "query": [0, 1], "score_threshold": -1, "limit": 20})) == [1, 2, 6, 11, 12]


UNION = [{"query": [1, 0], "limit": 3}, {"query": [0, 1], "limit": 3}]  # 12, 11, 10 and 1, 2, 3


def test_an_inner_level_ranks_the_union_of_its_prefetches(wire, line):
    for query, using, want in [
        ([0, 0], "e", {1, 2, 3, 10}),
        ({"order_by": {"key": "n", "direction": "desc"}}, None, {12, 11, 10, 3}),
        ({"formula": {"neg": {"abs": {"sum": ["n", -5.7]}}}}, None, {3, 2, 10, 1}),
        ({"recommend": {"positive": [[1, 0]], "negative": [[0, 1]], "strategy": "sum_scores"}}, None, {12, 11, 10, 3}),
    ]:
        inner = {"prefetch": UNION, "query": query, "using": using, "limit": 4}
        assert set(ids(wire.query(line, {"prefetch": inner, "query": [1, 0]}))) == want
    sampled = {"prefetch": UNION, "query": {"sample": "random"}, "limit": 4}
    got = ids(wire.query(line, {"prefetch": sampled, "query": [1, 0]}))
    assert len(got) == 4 and set(got) < {12, 11, 10, 1, 2, 3}


def test_an_inner_level_is_cut_to_its_limit_and_threshold(wire, line):
    inner = {"prefetch": UNION, "query": [0, 0], "using": "e", "limit": 2}
    assert ids(wire.query(line, {"prefetch": inner, "query": [1, 0]})) == [2, 1]
    # Euclid: nearer than 3, not at 3.
    inner = {"prefetch": UNION, "query": [0, 0], "using": "e", "score_threshold": 3}
    assert ids(wire.query(line, {"prefetch": inner, "query": [1, 0]})) == [2, 1]


def test_the_filters_of_three_levels_all_hold(wire, line):
    def one_of(*numbers):
        return {"should": [n_is(number) for number in numbers]}

    inner = {"prefetch": {"query": [1, 0], "filter": one_of(2, 3, 4, 5)}, "query": [1, 0], "filter": one_of(1, 3, 4, 5)}
    for root in ([1, 0], {"order_by": {"key": "n", "direction": "desc"}}):
        assert ids(wire.query(line, {"prefetch": inner, "query": root, "filter": one_of(1, 2, 4, 5)})) == [5, 4]


def test_a_fusion_applies_offset_and_limit_to_the_fused_list(wire, line):
    root = wire.query(line, {"prefetch": TWO_LISTS, "query": {"fusion": "rrf"}, "offset": 1, "limit": 1})
    check(root, [(12, 1 / 2 + 1 / 4)])
    inner = {"prefetch": TWO_LISTS, "query": {"fusion": "rrf"}, "limit": 2}
    check(wire.query(line, {"prefetch": inner, "query": [1, 0]}), [(12, 12), (11, 11)])
    # The inner result is a list again: 11, 12 against 12, 11, 10.
    fused = wire.query(line, {"prefetch": [inner, TWO_LISTS[0]], "query": {"rrf": {"weights": [1, 3]}}})
    check(fused, [(11, 1 / 2 + 1 / (2 / 3 + 1)), (12, 1 / 3 + 1 / (1 / 3 + 1)), (10, 1 / 2)])


def test_the_root_applies_the_offset_and_the_selectors(wire, line):
    for query in ([1, 0], {"formula": "n"}, {"order_by": {"key": "n", "direction": "desc"}}):
        hits = wire.query(line, {"prefetch": UNION, "query": query, "offset": 1, "limit": 2, "with_payload": ["n"], "with_vector": ["e"]})
        assert ids(hits) == [11, 10]
        assert [(hit["payload"], hit["vector"]) for hit in hits] == [({"n": 11}, {"e": [11, 0]}), ({"n": 10}, {"e": [10, 0]})]


def test_the_limit_of_a_prefetch_caps_the_candidates(wire, line):
    assert ids(wire.query(line, {"prefetch": {"query": [1, 0], "limit": 2}, "query": [0, 1], "limit": 10})) == [11, 12]


def test_a_prefetch_has_no_offset(rest, line):
    """REST ignores the unknown member; gRPC's messages have no such field."""
    assert ids(rest.query(line, {"prefetch": {"query": [1, 0], "limit": 2, "offset": 2}, "query": [0, 1]})) == [11, 12]


def test_a_prefetch_without_a_query_is_the_first_ids(wire, line):
    prefetch = [{"limit": 3}, {"filter": RED, "limit": 2}]
    want = [(1, 1 / 2 + 1 / 2), (3, 1 / 4 + 1 / 3), (2, 1 / 3)]
    check(wire.query(line, {"prefetch": prefetch, "query": {"fusion": "rrf"}}), want)
    check(wire.query(line, {"prefetch": prefetch[:1], "query": {"formula": "$score"}}), [(3, 1), (2, 1), (1, 1)])


# --- Search parameters ---


def test_search_parameters_do_not_change_exact_results(wire, line):
    want = wire.query(line, {"query": [1, 0]})
    for params in (
        {"hnsw_ef": 64},
        {"exact": True},
        {"quantization": {"ignore": True, "rescore": False, "oversampling": 1.0}},
        {"acorn": {"enable": True, "max_selectivity": 0.5}},
    ):
        assert wire.query(line, {"query": [1, 0], "params": params}) == want
        check(wire.query(line, {"prefetch": {"query": [1, 0], "params": params, "limit": 2}, "query": [0, 1]}), [(11, 2), (12, 1)])


def test_oversampling_and_selectivity_have_ranges(wire, line):
    for params, rest, grpc, failure in [
        (
            {"quantization": {"oversampling": 0.5}},
            "params.quantization.oversampling",
            pb.SearchParams(quantization=pb.QuantizationSearchParams(oversampling=0.5)),
            "value 0.5 invalid, must be 1.0 or larger",
        ),
        (
            {"acorn": {"max_selectivity": 1.5}},
            "params.acorn.max_selectivity",
            pb.SearchParams(acorn=pb.AcornSearchParams(max_selectivity=1.5)),
            "value 1.5 invalid, must be from 0.0 to 1.0",
        ),
    ]:
        message = pb.QueryPoints(collection_name=line, params=grpc)
        with wire.refuses(invalid_query(f"{rest}: {failure}")):
            wire.send_raw(("POST", f"/collections/{line}/points/query", {"query": [1, 0], "params": params}), ("Query", message))


def test_indexed_only_may_skip_points_but_adds_none(wire, line):
    everything = pairs(wire.query(line, {"query": [1, 0], "limit": 12}))
    some = pairs(wire.query(line, {"query": [1, 0], "limit": 12, "params": {"indexed_only": True}}))
    assert some == [pair for pair in everything if pair in some]


@pytest.mark.parametrize("modifier, want", [("none", [[2], [1, 2], [1, 3, 2]]), ("idf", [[1], [1, 3], [1, 3, 2]])])
def test_max_sparse_dims_keeps_the_largest_weights(wire, make, modifier, want):
    """Index 2 has the largest absolute weight, but after IDF the smallest. Indices 1 and 3 have equal ones."""
    name = make(sparse_vectors={"s": {"modifier": modifier}})
    vectors = {1: (1, 2.0), 2: (2, 1.0), 3: (3, 1.0), 4: (2, 1.0), 5: (2, 1.0)}
    wire.put(name, *[(id, {"s": {"indices": [index], "values": [value]}}) for id, (index, value) in vectors.items()])
    query = {"query": {"indices": [1, 2, 3], "values": [1, -1.5, 1]}, "using": "s", "filter": {"must": [{"has_id": [1, 2, 3]}]}}
    assert [ids(wire.query(name, query | {"params": {"max_sparse_dims": count}})) for count in (1, 2, 9)] == want


def test_max_sparse_dims_is_at_least_one_not_exact_and_leaves_dense_vectors_alone(wire, line):
    assert wire.query(line, {"query": [1, 1], "params": {"max_sparse_dims": 1}}) == wire.query(line, {"query": [1, 1]})
    for params, text in [({"max_sparse_dims": 0}, "value 0 invalid"), ({"max_sparse_dims": 1, "exact": True}, "cannot be used")]:
        with wire.refuses(invalid(Contains(f"params.max_sparse_dims: {text}"))):
            wire.query(line, {"query": [1, 1], "params": params})


# --- Batch queries ---


def test_a_batch_answers_each_query_in_order(wire, line):
    bodies = [
        {"query": [1, 0], "limit": 2},
        {"prefetch": TWO_LISTS, "query": {"fusion": "rrf"}, "with_payload": True},
        {"query": 12, "offset": 1, "limit": 1, "with_vector": True},
        {"query": {"order_by": "n"}, "filter": RED},
    ]
    for order in itertools.islice(itertools.permutations(bodies), 0, 24, 7):
        assert wire.query_batch(line, list(order)) == [wire.query(line, body) for body in order]


def test_a_bad_query_fails_the_whole_batch(wire, line):
    bodies = [{"query": [1, 0]}, {"query": [1, 0, 0]}, {"query": [0, 1]}]
    with wire.refuses(wrong_input("Vector dimension error: expected dim: 2, got 3")):
        wire.query_batch(line, bodies)
    with wire.refuses(not_found("No point with id 99 found")):
        wire.query_batch(line, [{"query": [1, 0]}, {"query": 99}])


def test_with_fail_query_a_bad_query_fails_alone(wire, line):
    good = [{"query": [1, 0], "limit": 2}, {"prefetch": TWO_LISTS, "query": {"fusion": "rrf"}, "with_payload": True}, {"query": 12}]
    bad = [
        ({"query": 99}, {"code": "point_not_found", "message": "No point with id 99 found", "point_id": 99}),
        ({"query": 1, "lookup_from": {"collection": "nowhere"}}, {"code": "not_found", "message": "Collection nowhere not found"}),
        ({"query": [1, 0, 0]}, {"code": "bad_request", "message": "Vector dimension error: expected dim: 2, got 3"}),
        (
            {"prefetch": TWO_LISTS, "query": {"formula": "gone"}},
            {"code": "bad_request", "message": "No value found for gone in the payload nor the formula defaults"},
        ),
    ]
    cases = bad[:2] + [(body, wire.query(line, body)) for body in good] + bad[2:]
    # More queries than run at once.
    assert wire.query_each(line, [body for body, _ in cases] * 6) == [want for _, want in cases] * 6
    with wire.refuses(not_found("Collection `nowhere` doesn't exist!")):
        wire.query_each("nowhere", good)


def test_a_query_that_fails_alone_has_no_total(rest, line):
    searches = [{"query": query, "with_total": True} for query in (99, 12)]
    failed, answered = rest.request("POST", line, "/points/query/batch", {"searches": searches, "on_error": "fail_query"})
    assert "total" not in failed and answered["total"] == rest.count(line)


def test_an_empty_batch_has_no_results(wire, line):
    assert wire.query_batch(line, []) == wire.query_each(line, []) == []


def test_shapes_of_the_results(rest, line):
    """A query's result is an object with points, a batch's a list of these, the old search's a bare list."""
    post = lambda path, body: rest.request("POST", line, f"/points/{path}", body)
    one = post("query", {"query": [1, 0], "limit": 1})
    assert list(one) == ["points"] and [point["id"] for point in one["points"]] == [12]
    assert post("query/batch", {"searches": [{"query": [1, 0], "limit": 1}]}) == [one]
    assert post("search", {"vector": [1, 0], "limit": 1}) == one["points"]
    assert post("search/batch", {"searches": [{"vector": [1, 0], "limit": 1}]}) == [one["points"]]
