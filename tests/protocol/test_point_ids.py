"""docs/protocol.md, "Point ids"."""

import pytest
from qdrant_client import grpc as pb
from siphash import siphash24
from wire import Contains, bad_input, format_error, wrong_input

SHOWN = "f47ac10b-58cc-4372-a567-0e02b2c3d479"
HEX = SHOWN.replace("-", "")
SPELLINGS = {
    "hyphenated": SHOWN,
    "upper case": SHOWN.upper(),
    "hex digits": HEX,
    "upper hex digits": HEX.upper(),
    "braced": f"{{{SHOWN}}}",
    "urn": f"urn:uuid:{SHOWN}",
    "upper urn": f"urn:uuid:{SHOWN.upper()}",
}
TEXTS = ["docs/intro.md#3", "a\0b", "é" * 512, "https://example.org/?a=1&b", "x", "42", HEX[:-1], HEX + "0", HEX[:-1] + "g", SHOWN[:-1], f"{{{SHOWN}", f"uuid:{SHOWN}"]


@pytest.mark.parametrize("spelling", SPELLINGS)
def test_every_spelling_of_a_uuid_is_the_same_point(wire, make, spelling):
    name, text = make(), SPELLINGS[spelling]
    wire.put(name, (text, [1.0, 2.0], {"a": 1}))
    assert wire.ids(name) == [SHOWN]
    assert [one["id"] for one in wire.retrieve(name, {"ids": [text]})] == [SHOWN]
    assert wire.ids(name, {"has_id": [text]}) == [SHOWN]
    assert [one["id"] for one in wire.scroll(name, {"offset": text})["points"]] == [SHOWN]
    assert wire.query(name, {"query": text}) == []  # the query's own point is left out
    wire.set_payload(name, {"payload": {"a": 2}, "points": [text]})
    assert wire.payload(name, SHOWN) == {"a": 2}
    wire.delete(name, {"points": [text]})
    assert wire.ids(name) == []


@pytest.mark.parametrize("number", [0, 1, 2**63 - 1, 2**63, 2**64 - 1])
def test_every_u64_is_an_id(wire, make, number):
    name = make()
    wire.put(name, (number, [1.0, 2.0]))
    assert wire.ids(name) == [number]
    assert wire.retrieve(name, {"ids": [number], "with_payload": False}) == [{"id": number}]
    assert wire.ids(name, {"has_id": [number]}) == [number]


@pytest.mark.parametrize("text", TEXTS, ids=range(len(TEXTS)))
def test_any_other_text_is_an_id_as_it_is(wire, make, text):
    name = make(shard_number=2)
    wire.put(name, (text, [1.0, 2.0], {"a": 1, "of": text}), (42, [1.0, 1.0]))
    assert wire.ids(name) == [42, text]
    assert wire.ids(name, {"has_id": [text]}) == [text]
    assert [one["id"] for one in wire.scroll(name, {"offset": text})["points"]] == [text]
    assert [one["id"] for one in wire.query(name, {"query": text})] == [42]
    assert [one["id"] for one in wire.query(name, {"query": {"recommend": {"positive": [42]}}})] == [text]
    [group] = wire.query_groups(name, {"query": [1.0, 0.0], "group_by": "of", "with_lookup": name})
    assert group["lookup"]["id"] == text
    wire.set_payload(name, {"payload": {"a": 2}, "points": [text]})
    wire.update_vectors(name, {"points": [{"id": text, "vector": [3.0, 4.0]}]})
    assert wire.one(name, text) == {"id": text, "payload": {"a": 2, "of": text}, "vector": [3.0, 4.0]}
    wire.delete(name, {"points": [text]})
    assert wire.ids(name) == [42]


@pytest.mark.parametrize("text", ["", "é" * 512 + "x"], ids=["empty", "long"])
def test_a_text_has_1_to_1024_bytes(wire, make, text):
    name = make()
    with wire.refuses(format_error()):
        wire.put(name, (1, [1.0, 2.0]), (text, [1.0, 2.0]))
    with wire.refuses(format_error()):
        wire.retrieve(name, {"ids": [text]})
    with wire.refuses(format_error()):
        wire.count(name, {"filter": {"must": {"has_id": [text]}}})
    with wire.refuses(format_error()):
        wire.delete(name, {"points": [text]})
    assert wire.ids(name) == []


@pytest.mark.parametrize("number", ["1.0", "-1", "1e3", "18446744073709551616", "true", "null", "[1]"])
def test_a_number_that_is_no_non_negative_integer_is_a_format_error(rest, make, number):
    name = make()
    for method, path, body in (
        ("PUT", "points", '{"points":[{"id":%s,"vector":[1,2]}]}'),
        ("POST", "points", '{"ids":[%s]}'),
        ("POST", "points/count", '{"filter":{"must":[{"has_id":[%s]}]}}'),
        ("POST", "points/delete", '{"points":[%s]}'),
    ):
        with rest.refuses(format_error()):
            rest.json(method, f"/collections/{name}/{path}", (body % number).encode())


def test_a_path_names_a_number_a_uuid_or_a_text(rest, make):
    name = make()
    rest.put(name, (7, [1.0, 2.0]), (SHOWN, [1.0, 2.0]))
    get = lambda text: rest.json("GET", f"/collections/{name}/points/{text}")["id"]
    assert get("7") == 7
    for text in SPELLINGS.values():
        assert get(text.replace("{", "%7B").replace("}", "%7D")) == SHOWN
    rest.put(name, ("7", [1.0, 2.0]), ("docs/intro.md#3", [1.0, 2.0]))
    assert (get("7"), get("docs%2Fintro.md%233")) == (7, "docs/intro.md#3")
    with rest.refuses(wrong_input("a text point ID must have 1 to 1024 bytes, this one has 1025")):
        get("x" * 1025)


def test_an_id_without_a_variant_is_an_invalid_argument(grpc, make):
    name, empty = make(), pb.PointId()
    vector = pb.Vectors(vector=pb.Vector(dense=pb.DenseVector(data=[1, 2])))
    only = pb.PointsSelector(points=pb.PointsIdsList(ids=[empty]))
    requests = {
        "Upsert": pb.UpsertPoints(collection_name=name, points=[pb.PointStruct(id=empty, vectors=vector)]),
        "Get": pb.GetPoints(collection_name=name, ids=[empty]),
        "Delete": pb.DeletePoints(collection_name=name, points=only),
        "Scroll": pb.ScrollPoints(collection_name=name, offset=empty),
        "Query": pb.QueryPoints(collection_name=name, query=pb.Query(nearest=pb.VectorInput(id=empty))),
        "Count": pb.CountPoints(collection_name=name, filter=pb.Filter(must=[pb.Condition(has_id=pb.HasIdCondition(has_id=[empty]))])),
    }
    for method, message in requests.items():
        with grpc.refuses(bad_input(Contains("id"))):
            grpc.send(method, message)
    # An absent id counts as an empty one.
    with grpc.refuses(bad_input(Contains("id"))):
        grpc.send("Upsert", pb.UpsertPoints(collection_name=name, points=[pb.PointStruct(vectors=vector)]))


def test_an_id_in_a_path_may_be_the_name_of_a_route(rest, make):
    name = make(1)
    words = ["search", "scroll", "count", "query", "payload", "vectors", "delete", "batch", "recommend", "discover"]
    rest.put(name, *[(word, [1.0]) for word in words])
    assert [rest.request("GET", name, f"/points/{word}", None, timeout=5)["id"] for word in words] == words
    assert rest.send("HEAD", f"/collections/{name}//points/count/")[0] == 200
    assert rest.count(name) == len(words)


# --- Order of ids ---


def test_numbers_come_before_uuids_and_these_before_texts(wire, make):
    low, high = "00000000-0000-0000-0000-000000000001", "ffffffff-0000-0000-0000-000000000000"
    middle = ["00000000-0000-0000-0001-000000000000", "0a000000-0000-0000-0000-000000000000", "10000000-0000-0000-0000-000000000000"]
    ordered = [0, 2, 10, 2**63 + 5, 2**64 - 1, low, *middle, high, "10", "2", "B", "a", "a\0", "a/b", "é"]
    name = make()
    wire.put(name, *((one, [1.0, 1.0]) for one in reversed(ordered)))
    assert wire.ids(name) == ordered
    assert [one["id"] for one in wire.query(name, {"limit": 100})] == ordered
    seen, following = [], None
    while not seen or following is not None:
        page = wire.scroll(name, {"limit": 3, "offset": following})
        seen += [one["id"] for one in page["points"]]
        following = page["next_page_offset"]
    assert seen == ordered


# --- Hash of an id ---


def test_slices_follow_the_bytes_of_the_id(wire, make):
    """SipHash-2-4 with a zero key."""
    uuids = [f"{at:08x}-0000-4000-8000-{at:012x}" for at in range(20)]
    hashes = {at: siphash24(at.to_bytes(8, "little")) for at in [*range(20), 2**64 - 1]}
    hashes |= {text: siphash24(bytes.fromhex(text.replace("-", ""))) for text in uuids}
    hashes |= {text: siphash24(text.encode()) for text in TEXTS}
    name = make()
    wire.put(name, *((one, [1.0, 1.0]) for one in hashes))
    for total in (1, 2, 7):
        for index in range(total):
            expected = {one for one, value in hashes.items() if value % total == index}
            assert set(wire.ids(name, {"slice": {"total": total, "index": index}})) == expected
