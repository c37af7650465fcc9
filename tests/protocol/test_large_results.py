"""docs/protocol.md, "Pagination", and exact searches, in shards with thousands of points."""

import uuid

import numpy
import pytest
from rest_calls import wait_until

DIMENSIONS = 32
POINTS = 5000
#: The graph is so poor that a search of it misses many points. Fewer than 1,600 vectors are scanned.
GRAPH = {"m": 4, "ef_construct": 8, "full_scan_threshold": 200}
DENSE = {"size": DIMENSIONS, "distance": "Euclid"}


@pytest.fixture(params=["rest", "grpc"])
def wire(request):
    """With the fixture of the whole suite, the collections would be built once for each transport."""
    return request.getfixturevalue(request.param)


def below(key, bound):
    return {"key": key, "range": {"lt": bound}}


def ids(hits):
    return [hit["id"] for hit in hits]


def write_shuffled(rest, name, point, **body):
    """Uses several requests, because each one is stored in the order of its IDs."""
    for part in numpy.random.default_rng(1).permutation(POINTS).reshape(10, -1).tolist():
        rest.upsert(name, body | {"points": [{"id": at} | point(at) for at in part]})


def wait_for_index(rest, name, vector_count):
    wait_until(lambda: rest.info(name)["indexed_vectors_count"] >= vector_count)


# --- Ties ---

ONES = [1.0] * DIMENSIONS
WORD = {"indices": [1], "values": [1.0]}
#: All points but these have the same score.
BETTER, WORSE = 1000, 1001
DOWN = [BETTER, *(at for at in reversed(range(POINTS)) if at not in (BETTER, WORSE)), WORSE]
UP = [BETTER, *sorted(DOWN[1:-1]), WORSE]


@pytest.fixture(scope="module")
def tied(rest, make):
    vectors = {
        "dot": DENSE | {"distance": "Dot", "quantization_config": {"scalar": {"type": "int8"}}},
        "ivf": DENSE | {"on_disk": True, "hnsw_config": {"on_disk": True}},
        "multi": {"size": 1, "distance": "Dot", "multivector_config": {"comparator": "max_sim"}},
    }
    name = make(vectors, sparse_vectors={"sparse": {"modifier": "idf"}}, hnsw_config=GRAPH, shard_number=1)
    rest.create_index(name, "size", "integer")

    def point(at):
        size = {BETTER: 3, WORSE: 1}.get(at, 2)
        vector = {"dot": [size] * DIMENSIONS, "ivf": [5 - size] * DIMENSIONS, "multi": [[size]], "sparse": WORD | {"values": [size]}}
        return {"vector": vector, "payload": {"n": at, "size": size}}

    write_shuffled(rest, name, point)
    wait_for_index(rest, name, 4 * POINTS)
    return name


DOT = {"query": ONES, "using": "dot"}
TIES = {
    "graph": (DOT, DOWN),
    "exact": (DOT | {"params": {"exact": True}}, DOWN),
    "quantized": (DOT | {"params": {"quantization": {"rescore": False}}}, DOWN),
    "ivf": ({"query": ONES, "using": "ivf"}, UP),
    "multivector": ({"query": [[1.0]], "using": "multi"}, DOWN),
    "sparse": ({"query": WORD, "using": "sparse"}, DOWN),
    "filter": (DOT | {"filter": {"must": [below("n", 4500)]}}, [at for at in DOWN if at < 4500]),
    "by ID": ({"query": 4995, "using": "dot"}, [at for at in DOWN if at != 4995]),
    "recommend": ({"query": {"recommend": {"positive": [ONES], "strategy": "best_score"}}, "using": "dot"}, DOWN),
    "fusion": ({"prefetch": DOT | {"limit": POINTS}, "query": {"fusion": "dbsf"}}, DOWN),
    "short prefetch": ({"prefetch": DOT | {"limit": 20}, "query": {"formula": "$score"}}, DOWN[:20]),
    "order_by": ({"query": {"order_by": {"key": "size", "direction": "desc"}}}, DOWN),
}


@pytest.mark.parametrize("kind", TIES)
def test_a_long_tie_is_ordered_by_id_on_every_page(wire, tied, kind):
    body, ranking = TIES[kind]
    for offset in (0, 10, len(ranking) - 5):
        assert ids(wire.query(tied, body | {"offset": offset})) == ranking[offset : offset + 10]


@pytest.mark.parametrize(("count", "shards", "as_id"), [(1500, 1, int), (9000, 2, lambda at: str(uuid.UUID(int=at << 100)))])
def test_ten_pages_of_equal_scores_have_a_hundred_points(wire, rest, make, count, shards, as_id):
    name = make(1, shard_number=shards, hnsw_config={"m": 0})
    rest.put(name, *((as_id(at), [1.0]) for at in range(count)))
    pages = [wire.query(name, {"query": [1.0], "offset": offset}) for offset in range(0, 100, 10)]
    assert [hit["id"] for page in pages for hit in page] == [as_id(count - 1 - at) for at in range(100)]


def test_shard_keys_that_share_ids_agree_on_the_order_of_a_tie(wire, rest, make):
    name = make(1, sharding_method="custom", shard_number=1, hnsw_config={"m": 0})
    for key in ("a", "b"):
        rest.request("PUT", name, "/shards", {"shard_key": key})
    rest.upsert(name, {"shard_key": "a", "points": [{"id": at, "vector": [1.0]} for at in range(POINTS)]})
    write_shuffled(rest, name, lambda _: {"vector": [1.0]}, shard_key="b")
    for keys in (["a"], ["b"], ["a", "b"]):
        assert ids(wire.query(name, {"query": [1.0], "shard_key": keys, "offset": 10})) == list(range(4989, 4979, -1))


# Searches below `full_scan_threshold`

VECTORS = numpy.random.default_rng(2).integers(-99, 100, (POINTS, DIMENSIONS))
QUERIES = numpy.random.default_rng(3).integers(-99, 100, (3, DIMENSIONS))
#: For each case, the vector, the conditions on an unindexed copy of the ID, and the points that are searched.
FEW = {
    "unindexed": ("graph", lambda key: [below(key, 1500)], range(1500)),
    "one below the threshold": ("graph", lambda key: [below(key, 1599)], range(1599)),
    "partly indexed": ("graph", lambda key: [below(key, 1500), below("indexed", 4500)], range(1500)),
    "has_id": ("graph", lambda key: [below(key, 1500), {"has_id": list(range(100, 4500))}], range(100, 1500)),
    "has_vector": ("graph", lambda key: [below(key, 1500), {"has_vector": "ivf"}], range(1500)),
    "ivf": ("ivf", lambda key: [below(key, 1500)], range(1500)),
    "multivector": ("multi", lambda key: [below(key, 1500)], range(1500)),
    "missing vectors": ("even", lambda key: [below(key, 3000)], range(0, 3000, 2)),
    "missing vectors, indexed": ("even", lambda _: [below("indexed", 3000)], range(0, 3000, 2)),
}
#: Each search has its own field, because a field that is used often gets an automatic index.
FIELDS = 2 * (len(FEW) + 3)


@pytest.fixture(scope="module")
def scattered(rest, make):
    vectors = {
        "graph": DENSE,
        "even": DENSE,
        "ivf": DENSE | {"on_disk": True, "hnsw_config": {"on_disk": True}},
        "multi": DENSE | {"multivector_config": {"comparator": "max_sim"}},
    }
    name = make(vectors, hnsw_config=GRAPH, shard_number=1)
    rest.create_index(name, "indexed", "integer")

    def point(at, vector):
        named = {"graph": vector, "ivf": vector, "multi": [vector]} | ({} if at % 2 else {"even": vector})
        return at, named, {"indexed": at, "n": [at] * FIELDS}

    rest.put(name, *(point(*one) for one in enumerate(VECTORS.tolist())))
    wait_for_index(rest, name, 3.5 * POINTS)
    return name, (f"n[{at}]" for at in range(FIELDS))


def is_exact(wire, name, body, among, as_query=list):
    among = numpy.array(among)
    found = [ids(wire.query(name, body | {"query": as_query(query), "params": {"hnsw_ef": 4}})) for query in QUERIES.tolist()]
    return found == [among[((VECTORS[among] - query) ** 2).sum(axis=1).argsort(stable=True)[:10]].tolist() for query in QUERIES]


@pytest.mark.parametrize("case", FEW)
def test_a_filter_with_few_matches_is_exact(wire, scattered, case):
    (name, fields), (using, conditions, among) = scattered, FEW[case]
    assert is_exact(wire, name, {"using": using, "filter": {"must": conditions(next(fields))}}, among)


@pytest.mark.parametrize("strategy", ["average_vector", "sum_scores"])
def test_a_recommendation_among_few_matches_is_exact(wire, scattered, strategy):
    name, fields = scattered
    body = {"using": "graph", "filter": {"must": [below(next(fields), 1500)]}}
    assert is_exact(wire, name, body, range(1500), lambda query: {"recommend": {"positive": [query], "strategy": strategy}})


def test_a_filter_with_many_matches_still_searches_the_graph(wire, scattered):
    name, fields = scattered
    assert not is_exact(wire, name, {"using": "graph", "filter": {"must": [below(next(fields), 4500)]}}, range(4500))


def test_excluded_points_do_not_count_toward_the_threshold(wire, scattered):
    for using, end, step in (("graph", 1700, 1), ("even", 3400, 2)):
        excluding = {"must": [below("indexed", end)], "must_not": [{"has_id": list(range(0, 200 * step, step))}]}
        assert is_exact(wire, scattered[0], {"using": using, "filter": excluding}, range(200 * step, end, step))
