"""docs/protocol.md, "Unknown fields"."""

import pytest
from qdrant_client import grpc as pb
from quiver_server import Server
from wire import ApiError, Grpc, Rest

#: Field number 900 with the value 1.
UNKNOWN = b"\xa0\x38\x01"
MATCH = {"must": [{"field": {"key": "city", "match": {"keyword": "Porto"}}}]}
POINT = {"points": {"ids": [{"num": 1}]}}


@pytest.fixture
def name(rest, make):
    name = make(1)
    rest.put(name, (1, [1.0], {"city": "Porto"}))
    return name


def with_unknown(message, path):
    """The message with an unknown field in its part at this path of names and positions."""
    part = message
    for step in path.split(".") if path else []:
        part = part[int(step)] if step.isdigit() else getattr(part, step)
    part.MergeFromString(UNKNOWN)
    return message, f"there is no field number 900 in `{part.DESCRIPTOR.full_name}`"


@pytest.mark.parametrize(
    "method, kind, fields, path",
    [
        ("Count", pb.CountPoints, {}, "filter"),
        ("Count", pb.CountPoints, {"filter": {"must": [{}]}}, "filter.must.0"),
        ("Count", pb.CountPoints, {"filter": MATCH}, "filter.must.0.field"),
        ("Count", pb.CountPoints, {"filter": MATCH}, "filter.must.0.field.match"),
        ("Count", pb.CountPoints, {}, "shard_key_selector"),
        ("Get", pb.GetPoints, {"with_payload": {"exclude": {}}}, "with_payload.exclude"),
        ("Get", pb.GetPoints, {}, "with_vectors"),
        ("QueryBatch", pb.QueryBatchPoints, {"query_points": [{"prefetch": [{}]}]}, "query_points.0.prefetch.0.filter"),
        ("Delete", pb.DeletePoints, {"points": POINT}, "points"),
        ("Delete", pb.DeletePoints, {"points": {"filter": {}}}, "points.filter"),
        ("Collections/Update", pb.UpdateCollection, {}, "strict_mode_config"),
        ("Collections/Create", pb.CreateCollection, {}, "strict_mode_config.sparse_config"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_an_unknown_field_of_a_restriction_is_refused_over_grpc(grpc, name, method, kind, fields, path):
    message, text = with_unknown(kind(collection_name=name, **fields), path)
    with pytest.raises(ApiError) as caught:
        grpc.send(method, message)
    assert (caught.value.status, caught.value.text) == ("INVALID_ARGUMENT", f"Format error in protobuf body: {text}")
    assert grpc.count(name) == 1


@pytest.mark.parametrize(
    "method, path, body",
    [
        ("PATCH", "", {"strict_mode_config": {"enabled": True, "zzz": True}}),
        ("PUT", "-new", {"strict_mode_config": {"zzz": True}}),
        ("PATCH", "", {"strict_mode_config": {"sparse_config": {"s": {"zzz": 1}}}}),
        ("PATCH", "", {"strict_mode_config": {"multivector_config": {"m": {"zzz": 1}}}}),
        ("POST", "/points/scroll", {"with_payload": {"exclude": [], "zzz": ["city"]}}),
        ("POST", "/points/count", {"shard_key": {"target": "a", "fallback": "b", "zzz": 1}}),
        ("POST", "/points/delete", {"filter": {}, "zzz": 1}),
        ("POST", "/points/payload/clear", {"points": [1], "zzz": 1}),
        ("POST", "/points/batch", {"operations": [{"delete": {"filter": {}, "zzz": 1}}]}),
    ],
    ids=str,
)
def test_an_unknown_member_of_a_restriction_is_refused_over_rest(rest, name, method, path, body):
    with pytest.raises(ApiError, match="400: Format error in JSON body: unknown field `zzz`"):
        rest.request(method, name, path, body)
    assert rest.payload(name, 1) == {"city": "Porto"}


def test_a_parameter_of_the_url_in_a_selection_is_only_warned_of(rest, name):
    status, headers, _ = rest.send("POST", f"/collections/{name}/points/delete", {"points": [1], "wait": True})
    assert status == 200 and "it is a parameter of the URL" in headers["quiver-warning"]


def test_an_unknown_kind_of_query_is_named(rest, name):
    with pytest.raises(ApiError, match="400: .*unknown kind of query `zzz`, expected one of `nearest`, "):
        rest.query(name, {"query": {"zzz": {}}})


@pytest.mark.parametrize("path", ["", "params"])
def test_other_unknown_fields_are_warned_of_over_grpc(rest, grpc, name, path):
    message, text = with_unknown(pb.QueryPoints(collection_name=name), path)
    answer, call = grpc.points_stub.Query.with_call(message)
    warnings = [entry.value for entry in call.initial_metadata() if entry.key == "quiver-warning"]
    assert len(answer.result) == 1 and warnings == [f"{text}. It was ignored."]
    (issue,) = [issue for issue in rest.json("GET", "/issues")["issues"] if issue["description"] == warnings[0]]
    assert issue["related_collection"] == name


def test_all_unknown_fields_are_refused_over_grpc_if_the_settings_say_so():
    with Server(settings={"SERVICE__REFUSE_UNKNOWN_FIELDS": "true"}) as server:
        grpc = Grpc(server)
        for wire, name in ((Rest(server), "r"), (grpc, "g")):
            wire.create(name, {"vectors": {"size": 1, "distance": "Dot"}, "optimizers_config": {"prevent_unoptimized": True}})
            wire.put(name, (1, [1.0], {"a": [{"b": None}]}))
        upsert = pb.UpsertPoints(collection_name="g", points=[{"id": {"num": 2}, "vectors": {"vectors": {}}}])
        message, text = with_unknown(upsert, "points.0")
        with pytest.raises(ApiError, match=f"INVALID_ARGUMENT: .*{text}"):
            grpc.send("Upsert", message)
        assert grpc.count("g") == 1
