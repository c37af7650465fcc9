"""docs/protocol.md, "Warnings"."""

import json

import pytest
from qdrant_client import grpc as pb
from quiver_server import Server
from wire import ApiError, Rest

POINTS = [{"id": 1, "vector": [1.0], "payload": {"city": "Porto"}}, {"id": 2, "vector": [2.0]}]


@pytest.fixture
def name(rest, make):
    name = make(1)
    rest.upsert(name, {"points": POINTS})
    return name


def warnings(rest, method, path, body=None, **parameters):
    """Of a request that succeeds."""
    status, headers, raw = rest.send(method, path, body, **parameters)
    assert status == 200, raw
    return headers.get_all("quiver-warning") or []


@pytest.mark.parametrize(
    "method, path, body, parameters, named",
    [
        ("PUT", "/points", {"points": [{"id": 3, "vector": [1], "payloads": {"a": 1}}]}, {}, ["`points[].payloads`", "`payload`"]),
        ("POST", "/points/query", {"query": [1], "filters": {}}, {}, ["`filters`", "`filter`"]),
        ("POST", "/points/scroll", {}, {"timeuot": 3}, ["`timeuot`", "`timeout`"]),
        ("POST", "/points/count", {"zzz": 1}, {}, ["`zzz`"]),
    ],
)
def test_a_field_that_is_not_known_is_named_with_the_one_that_is_meant(rest, name, method, path, body, parameters, named):
    (warning,) = warnings(rest, method, f"/collections/{name}{path}", body, **parameters)
    assert all(one in warning for one in named), warning
    counted = [issue["count"] for issue in rest.json("GET", "/issues")["issues"] if issue["description"] == warning]
    assert len(counted) == 1 and counted[0] >= 1


def test_unknown_fields_are_refused_if_the_settings_say_so():
    with Server(settings={"SERVICE__REFUSE_UNKNOWN_FIELDS": "true"}) as server:
        rest = Rest(server)
        rest.create("c", {"vectors": {"size": 1, "distance": "Dot"}})
        with pytest.raises(ApiError, match="400: .*`points\\[\\].payloads`: is `payload` meant"):
            rest.upsert("c", {"points": [{"id": 1, "vector": [1.0], "payloads": {}}]})
        with pytest.raises(ApiError) as caught:
            rest.upsert("c", {"points": [{"id": 1, "vector": {"image": "a.png", "model": "m"}}]})
        assert "there is no field" not in caught.value.text
        assert rest.count("c", {}) == 0


def test_a_right_request_has_no_warning(rest, name):
    assert warnings(rest, "POST", f"/collections/{name}/points/query", {"query": [1], "with_vectors": True}, timeout=3) == []


def test_a_warning_is_short_whatever_it_quotes(rest, name):
    status, headers, _ = rest.send("POST", f"/collections/{name}/points/count", {"é" * 100_000: 1})
    assert status == 200 and 0 < len(headers["quiver-warning"]) < 1000


def test_a_list_that_fits_an_object_is_taken_with_a_warning(rest, name):
    near = {"must": [{"key": "at", "geo_radius": {"center": [13.4, 52.5], "radius": 1000}}]}
    (warning,) = warnings(rest, "POST", f"/collections/{name}/points/count", {"filter": near})
    assert "center` is a list" in warning and "as the fields, in order" in warning


@pytest.mark.parametrize(
    "method, path, body, named",
    [
        ("PUT", "/points", POINTS, '{"points": [...]}'),
        ("POST", "/points/count", {"filter": {"must": [{"key": "city", "match": "Porto"}]}}, '{"value": "Porto"}'),
    ],
)
def test_a_body_of_the_wrong_shape_is_refused_with_the_right_one(rest, name, method, path, body, named):
    status, _, raw = rest.send(method, f"/collections/{name}{path}", body)
    assert status == 400 and named in json.loads(raw)["status"]["error"]


def test_more_replicas_than_nodes_are_told(rest, name, fresh_name):
    settings = {"vectors": {"size": 1, "distance": "Dot"}, "sharding_method": "custom"}
    keyed = fresh_name()
    for method, path, body in [
        ("PUT", keyed, lambda count: settings | {"replication_factor": count}),
        ("PUT", f"{keyed}/shards", lambda count: {"shard_key": "a", "replication_factor": count}),
        ("PATCH", name, lambda count: {"params": {"replication_factor": count}}),
    ]:
        (warning,) = warnings(rest, method, f"/collections/{path}", body(3))
        assert "`replication_factor` is 3" in warning and "add nodes" in warning
    assert warnings(rest, "PATCH", f"/collections/{name}", {"params": {"replication_factor": 1}}) == []


def index(rest, name, field, kind):
    return warnings(rest, "PUT", f"/collections/{name}/index", {"field_name": field, "field_schema": kind}, wait=True)


def test_an_index_that_replaces_another_or_has_no_values_is_told(rest, name):
    assert index(rest, name, "city", "keyword") == []
    assert index(rest, name, "city", "keyword") == []
    (misspelt,) = index(rest, name, "citty", "keyword")
    assert "`citty`" in misspelt and "`city`" in misspelt
    replaced, empty = index(rest, name, "city", "integer")
    assert "integer" in replaced and "keyword" in replaced
    assert "`city`" in empty and "integer" in empty


def test_texts_that_are_no_datetimes_are_counted(rest, name):
    days = {3: "2024-03-01", 4: "01.03.2024", 5: ["soon", "2024-03-01"]}
    rest.upsert(name, {"points": [{"id": id, "vector": [1.0], "payload": {"day": day}} for id, day in days.items()]})
    assert index(rest, name, "day", "datetime") == []
    (issue,) = [issue for issue in rest.json("GET", "/issues")["issues"] if "`day`" in issue["description"]]
    assert (issue["count"], issue["related_collection"]) == (2, name)


def test_warnings_are_in_the_metadata_over_grpc(grpc, name):
    message = pb.CreateFieldIndexCollection(collection_name=name, wait=True, field_name="citty", field_type=pb.FieldType.FieldTypeKeyword)
    _, call = grpc.points_stub.CreateFieldIndex.with_call(message)
    (warning,) = [entry.value for entry in call.initial_metadata() if entry.key == "quiver-warning"]
    assert "`citty`" in warning
