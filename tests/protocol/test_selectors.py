"""docs/protocol.md, "Selectors"."""

from collections.abc import Callable

import pytest
from qdrant_client import grpc as pb

from old_endpoints import call_old
from wire import Rest, Wire, format_error, wrong_input

PAYLOAD = {"a": 1, "o": {"p": 1, "q": {"r": 2, "s": None}}, "l": [{"x": 1, "y": 2}, {"y": 3}, 5, [{"x": 9}]], "n": None, "k.e y": 0}


@pytest.fixture(scope="module")
def shown(rest, make):
    name = make({"": {"size": 1, "distance": "Dot"}, "v": {"size": 1, "distance": "Dot"}}, sparse_vectors={"s": {}})
    rest.put(name, (1, {"": [1.0], "v": [2.0], "s": {"indices": [1], "values": [3.0]}}, PAYLOAD))
    return name


def by_every_read(wire, name, **selectors):
    """What every read of point 1 shows with these selectors; all must agree."""
    answers = [
        wire.retrieve(name, {"ids": [1]} | selectors)[0],
        wire.scroll(name, {"limit": 1} | selectors)["points"][0],
        wire.query(name, {"query": [1.0]} | selectors)[0],
        wire.query(name, {"limit": 1} | selectors)[0],
        wire.query_batch(name, [{"query": [1.0]} | selectors])[0][0],
        wire.query_groups(name, {"query": [1.0], "group_by": "a"} | selectors)[0]["hits"][0],
    ]
    seen = [{key: one[key] for key in ("payload", "vector") if key in one} for one in answers]
    assert all(one == seen[0] for one in seen), seen
    return seen[0]


FORMS = {
    "true": (True, PAYLOAD),
    "false": (False, {}),
    "list": (["a", "n"], {"a": 1, "n": None}),
    "include": ({"include": ["a", "n"]}, {"a": 1, "n": None}),
    "exclude": ({"exclude": ["o", "l", "k"]}, {"a": 1, "n": None, "k.e y": 0}),
    "empty list": ([], {}),
    "include of nothing": ({"include": []}, {}),
    "exclude of nothing": ({"exclude": []}, PAYLOAD),
    "quoted key": (['"k.e y"'], {"k.e y": 0}),
}


# --- with_payload ---


@pytest.mark.parametrize("form", FORMS)
def test_forms_of_the_payload_selector(wire, shown, form):
    selector, expected = FORMS[form]
    assert by_every_read(wire, shown, with_payload=selector).get("payload", {}) == expected


def test_include_and_exclude_are_not_combined(rest: Rest, shown: str) -> None:
    """In gRPC's message they exclude each other."""
    for selector in ({"include": ["a"], "exclude": ["o"]}, {}):
        with rest.refuses(format_error()):
            rest.retrieve(shown, {"ids": [1], "with_payload": selector})


#: (payload, included paths, what is left)
INCLUDED = [
    (PAYLOAD, ["o"], {"o": PAYLOAD["o"]}),
    (PAYLOAD, ["o.q"], {"o": {"q": {"r": 2, "s": None}}}),
    (PAYLOAD, ["o.q.s"], {"o": {"q": {"s": None}}}),
    (PAYLOAD, ["o.p", "o.q.r"], {"o": {"p": 1, "q": {"r": 2}}}),
    (PAYLOAD, ["o", "o.p"], {"o": PAYLOAD["o"]}),
    (PAYLOAD, ["l"], {"l": PAYLOAD["l"]}),
    (PAYLOAD, ["l[]"], {"l": PAYLOAD["l"]}),
    ({"l": [{"x": 1, "y": 2}, {"y": 3}]}, ["l[].x"], {"l": [{"x": 1}, {}]}),
    ({"l": [{"x": 1}]}, ["l.x"], {"l": []}),
    ({"l": [{"x": 1}]}, ["l[0]"], {"l": []}),
    ({"l": [{"x": 1}]}, ["l[0].x"], {"l": []}),
    ({"a": 5}, ["a.b"], {"a": 5}),
    ({"a": {"c": 1}}, ["a.b"], {"a": {}}),
    ({"a": [{"b": [{"c": 1, "d": 2}]}]}, ["a[].b[].c"], {"a": [{"b": [{"c": 1}]}]}),
]


@pytest.mark.parametrize("at", range(len(INCLUDED)))
def test_included_paths_are_shown(wire, make, at):
    payload, paths, expected = INCLUDED[at]
    name = make(1)
    wire.put(name, (1, [1.0], payload))
    for selector in (paths, {"include": paths}):
        assert wire.retrieve(name, {"ids": [1], "with_payload": selector})[0].get("payload", {}) == expected, (payload, paths)


EXCLUDED = [
    ({"a": 1, "b": 2}, ["a"], {"b": 2}),
    ({"o": {"p": 1, "q": 2}}, ["o.p"], {"o": {"q": 2}}),
    ({"o": {"p": 1}}, ["o.p"], {"o": {}}),
    ({"o": {"p": 1}}, ["o"], {}),
    ({"l": [1, 2]}, ["l[]"], {"l": []}),
    ({"l": [{"x": 1, "y": 2}, {"x": 3}]}, ["l[].x"], {"l": [{"y": 2}, {}]}),
    ({"l": [{"x": 1}]}, ["l.x"], {"l": [{"x": 1}]}),
    ({"a": 5}, ["a.b"], {"a": 5}),
]


@pytest.mark.parametrize("at", range(len(EXCLUDED)))
def test_excluded_paths_are_not_shown(wire, make, at):
    payload, paths, expected = EXCLUDED[at]
    name = make(1)
    wire.put(name, (1, [1.0], payload))
    assert wire.retrieve(name, {"ids": [1], "with_payload": {"exclude": paths}})[0].get("payload", {}) == expected, (payload, paths)


def test_nulls_stay_and_unknown_paths_are_ignored(wire, shown):
    payload = lambda selector: wire.retrieve(shown, {"ids": [1], "with_payload": selector})[0].get("payload", {})
    assert payload(["n", "absent", "absent.deep[]"]) == {"n": None}
    assert payload({"exclude": ["absent", "o.absent", "a.b"]}) == PAYLOAD
    assert payload(["absent"]) == {}


def test_a_payload_that_is_not_shown_is_null_and_an_empty_one_is_not(rest, shown):
    """Over REST only: protobuf has no absent maps."""
    record = lambda selector: rest.json("POST", f"/collections/{shown}/points", {"ids": [1], "with_payload": selector})[0]
    assert record(False).get("payload") is None
    assert record([])["payload"] == record(["absent"])["payload"] == {}


# --- with_vector ---

VECTORS = {
    "true": (True, {"": [1.0], "v": [2.0], "s": {"indices": [1], "values": [3.0]}}),
    "false": (False, {}),
    "names": (["v", "s"], {"v": [2.0], "s": {"indices": [1], "values": [3.0]}}),
    "the unnamed": ([""], [1.0]),
    "no names": ([], {}),
}


@pytest.mark.parametrize("form", VECTORS)
def test_forms_of_the_vector_selector(wire, shown, form):
    selector, expected = VECTORS[form]
    assert by_every_read(wire, shown, with_payload=False, with_vector=selector).get("vector", {}) == expected


def test_unknown_names_are_refused_by_every_read(wire: Wire, make: Callable[..., str], shown: str) -> None:
    elsewhere = make({"w": {"size": 1, "distance": "Dot"}})
    selector = {"with_vector": ["v", "nope"]}
    query, groups = {"query": [1.0]}, {"group_by": "a", "group_size": 1, "limit": 1}
    reads = [
        lambda: wire.retrieve(shown, {"ids": [1]} | selector),
        lambda: wire.retrieve(shown, {"ids": [77]} | selector),
        lambda: wire.scroll(shown, selector),
        lambda: wire.query(shown, query | selector),
        lambda: wire.query(shown, selector),
        lambda: wire.query_batch(shown, [query, query | selector]),
        lambda: wire.query_groups(shown, query | groups | selector),
        lambda: wire.query_groups(shown, query | groups | {"with_lookup": {"collection": elsewhere, "with_vectors": ["nope"]}}),
        lambda: call_old(wire, "search", shown, {"vector": [1.0], "limit": 1} | selector),
        lambda: call_old(wire, "search/groups", shown, {"vector": [1.0]} | groups | selector),
        lambda: call_old(wire, "recommend", shown, {"positive": [1], "limit": 1} | selector),
        lambda: call_old(wire, "discover/batch", shown, {"searches": [{"target": 1, "limit": 1} | selector]}),
    ]
    for read in reads:
        with wire.refuses(wrong_input("Not existing vector name error: nope")):
            read()


def test_vectors_fetched_for_the_query_are_not_shown(wire, shown):
    for query in ({"nearest": [1.0], "mmr": {"diversity": 0.5}}, {"recommend": {"positive": [[1.0]]}}):
        assert "vector" not in wire.query(shown, {"query": query})[0]
    body = {"query": {"nearest": [1.0], "mmr": {"diversity": 0.5}}, "with_vector": ["v"]}
    assert wire.query(shown, body)[0]["vector"] == {"v": [2.0]}


# --- Default selectors ---


def test_queries_show_no_payload(wire, shown):
    for hit in (
        wire.query(shown, {"query": [1.0]})[0],
        wire.query(shown, {})[0],
        wire.query_batch(shown, [{"query": [1.0]}])[0][0],
        wire.query_groups(shown, {"query": [1.0], "group_by": "a"})[0]["hits"][0],
    ):
        assert not {"payload", "vector"} & set(hit)


def test_the_old_endpoints_show_no_payload(wire, make):
    name = make(1)
    wire.put(name, (1, [1.0], {"a": 1}), (2, [2.0], {"a": 2}))
    path = f"/collections/{name}/points/"
    requests = [
        (("POST", path + "search", {"vector": [1.0], "limit": 1}), ("Search", pb.SearchPoints(collection_name=name, vector=[1.0], limit=1))),
        (("POST", path + "recommend", {"positive": [1], "limit": 1}), ("Recommend", pb.RecommendPoints(collection_name=name, positive=[pb.PointId(num=1)], limit=1))),
        (
            ("POST", path + "discover", {"target": 1, "context": [], "limit": 1}),
            ("Discover", pb.DiscoverPoints(collection_name=name, target=pb.TargetVector(single=pb.VectorExample(id=pb.PointId(num=1))), limit=1)),
        ),
    ]
    for over_rest, over_grpc in requests:
        answer = wire.send_raw(rest=over_rest, grpc=over_grpc)
        hits = answer if wire.transport == "rest" else answer.result
        payloads = [one.get("payload") if wire.transport == "rest" else dict(one.payload) for one in hits]
        assert len(payloads) == 1 and not payloads[0]


def test_a_scroll_shows_payloads(wire, shown):
    assert wire.scroll(shown, {})["points"] == [{"id": 1, "payload": PAYLOAD}]


def test_retrieving_shows_payloads_over_rest_and_none_over_grpc(rest, grpc, shown):
    """The defaults differ."""
    assert rest.retrieve(shown, {"ids": [1]}) == [{"id": 1, "payload": PAYLOAD}]
    assert grpc.retrieve(shown, {"ids": [1]}) == [{"id": 1}]


def test_one_point_by_its_path_shows_everything(rest, shown):
    record = rest.json("GET", f"/collections/{shown}/points/1")
    assert record == {"id": 1, "payload": PAYLOAD, "vector": {"": [1.0], "v": [2.0], "s": {"indices": [1], "values": [3.0]}}}


def test_a_looked_up_record_shows_its_payload_only(wire, make, shown):
    group = lambda lookup: wire.query_groups(shown, {"query": [1.0], "group_by": "a", "with_lookup": lookup})[0]["lookup"]
    assert group(shown) == {"id": 1, "payload": PAYLOAD}
    assert group({"collection": shown}) == {"id": 1, "payload": PAYLOAD}
    assert group({"collection": shown, "with_payload": False, "with_vectors": ["v"]}) == {"id": 1, "vector": {"v": [2.0]}}
