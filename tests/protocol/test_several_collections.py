"""docs/protocol.md, "Multi-collection queries". The oracle is one collection that has the points of all, under ids of their own."""

import random

import pytest
from wire import Contains, Rest, not_found, wrong_input

VECTORS = {"vectors": {"v": {"size": 3, "distance": "Euclid"}, "w": {"size": 3, "distance": "Dot"}}, "sparse_vectors": {"s": {"modifier": "idf"}}}
CHEAP = {"must": [{"key": "price", "range": {"lt": 0.6}}]}
NEAREST = {"query": [0.5, 0.5, 0.5], "using": "v"}
WORDS = {"query": {"indices": [1, 2], "values": [1.0, 0.7]}, "using": "s"}
QUERIES = {
    "nearest": NEAREST | {"filter": CHEAP, "offset": 3},
    "idf": WORDS,
    "by a field": {"query": {"order_by": "price"}},
    "rescored": {"prefetch": [NEAREST | {"limit": 30}], "query": [1.0, 0.0, 0.2], "using": "w"},
    "fused": {"prefetch": [NEAREST | {"limit": 20}, WORDS | {"limit": 20}], "query": {"fusion": "dbsf"}},
    "formula": {"prefetch": [NEAREST | {"limit": 30}], "query": {"formula": {"sum": ["$score", "price"]}}},
    "diversified": {"query": {"nearest": [0.5, 0.5, 0.5], "mmr": {"diversity": 0.5, "candidates_limit": 30}}, "using": "v"},
}


@pytest.fixture(scope="module")
def months(rest: Rest, fresh_name) -> tuple[list[str], str, str]:
    """Three collections whose ids overlap, an alias of them, and the oracle."""
    rng, names, alias, whole = random.Random(1), [fresh_name() for _ in range(3)], fresh_name(), fresh_name()
    for shards, name in enumerate([whole, *names]):
        rest.create(name, VECTORS | {"shard_number": max(shards, 1)})
        rest.create_index(name, "price", "float")
        rest.create_index(name, "kind", "keyword")
    for name in names:
        dense = lambda: [rng.random() for _ in range(3)]
        for point in rng.sample(range(30), 22):
            vector = {"v": dense(), "w": dense(), "s": {"indices": [1, rng.randint(2, 4)], "values": dense()[:2]}}
            payload = {"price": rng.random(), "kind": rng.choice("abcde"), "of": [name, point]}
            rest.put(name, (point, vector, payload))
            rest.put(whole, (f"{point:02}-{name}", vector, payload))
    rest.change_aliases([{"create_alias": {"alias_name": alias, "collection_name": "|".join(names)}}])
    return names, alias, whole


def found(points: list[dict]) -> list:
    return [(point["payload"]["of"], pytest.approx(point.get("score"), abs=1e-5)) for point in points]


@pytest.mark.parametrize("query", QUERIES)
def test_a_query_finds_what_it_would_in_one_collection(wire, months, query):
    names, alias, whole = months
    body = QUERIES[query] | {"limit": 25, "with_payload": True}
    want = wire.query(whole, body)
    for several in (alias, "|".join(names), f"{names[1]}|{alias}"):
        hits = wire.query(several, body)
        assert len(hits) == 25 and found(hits) == found(want)
        assert all([hit["shard_key"], hit["id"]] == hit["payload"]["of"] for hit in hits)


def test_groups_facets_and_counts(wire, months):
    _, alias, whole = months
    groups = lambda name: wire.query_groups(name, NEAREST | {"group_by": "kind", "group_size": 20, "with_payload": True})
    assert [(one["id"], found(one["hits"])) for one in groups(alias)] == [(one["id"], found(one["hits"])) for one in groups(whole)]
    assert wire.facet(alias, {"key": "kind", "filter": CHEAP}) == wire.facet(whole, {"key": "kind", "filter": CHEAP})
    assert (wire.count(alias), wire.count(alias, {"filter": CHEAP})) == (66, wire.count(whole, {"filter": CHEAP}))


@pytest.mark.parametrize("limit", [1, 2, 7])
def test_pages_have_every_point_once(wire, months, limit):
    _, alias, whole = months
    seen, offset = [], None
    while not seen or offset is not None:
        page = wire.scroll(alias, {"limit": limit, "offset": offset})
        assert len(page["points"]) <= limit or len({point["id"] for point in page["points"]}) == 1
        seen, offset = seen + [point["payload"]["of"] for point in page["points"]], page["next_page_offset"]
    assert sorted(seen) == sorted(point["payload"]["of"] for point in wire.scroll(whole, {"limit": 100})["points"])


def test_points_by_id_come_from_each_collection_with_its_name(rest, months):
    names, alias, _ = months
    want = [(point, name) for point in (9, 3) for name in names if rest.retrieve(name, {"ids": [point]})]
    records = rest.request("POST", alias, "/points", {"ids": [9, 3, 9]})
    assert len(want) > 2 and [(record["id"], record["collection"]) for record in records] == want
    assert "collection" not in rest.request("POST", names[0], "/points/query", {})["points"][0]


def test_what_needs_one_collection_is_refused(wire, months):
    names, alias, _ = months
    assert wire.exists(alias) and not wire.exists(f"{alias}|none")
    calls = [wire.info, lambda name: wire.delete(name, {"points": [1]}), lambda name: wire.matrix_pairs(name, {"using": "v"})]
    for call in [*calls, lambda name: wire.patch(name, {"hnsw_config": {"m": 8}})]:
        with wire.refuses(wrong_input(Contains("refers to several collections"))):
            call(alias)
    with wire.refuses(wrong_input(Contains("refers to several collections"))):
        wire.drop("|".join(names))
    with wire.refuses(not_found("Collection `none` doesn't exist!")):
        wire.count(f"{alias}|none")


def test_vectors_must_agree_only_where_they_are_compared(wire, make):
    several = f"{make(2)}|{make({'size': 2, 'distance': 'Cosine'})}"
    assert (wire.count(several), wire.query(several, {})) == (0, [])
    with wire.refuses(wrong_input(Contains("cannot be searched together"))):
        wire.query(several, {"prefetch": [{"query": [1.0, 0.0]}], "query": {"fusion": "rrf"}})


def test_an_alias_loses_the_collections_that_are_deleted(wire, rest, make, name):
    old, new = make(), make()
    wire.change_aliases([{"create_alias": {"alias_name": name, "collection_name": f"{old}|{new}"}}])
    assert [one["collection_name"] for one in rest.json("GET", "/aliases")["aliases"] if one["alias_name"] == name] == [old, new]
    wire.drop(old)
    wire.put(name, (1, [1.0, 1.0]))
    assert wire.ids(new) == [1]
    wire.drop(new)
    assert name not in wire.aliases()
