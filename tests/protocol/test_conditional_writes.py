"""docs/protocol.md, "Conditional writes". The members of gRPC's messages are in tests/it/grpc.rs."""

import concurrent.futures
import time

import grpc as grpcio
import pytest
from qdrant_client import QdrantClient, models
from qdrant_client.context_headers import headers
from qdrant_client.http.exceptions import UnexpectedResponse
from wire import ApiError, Contains, ExpectedError, Rest, invalid, wrong_input

CONFLICT = ExpectedError(409, "ABORTED", Contains("does not satisfy `only_if`"))
WRITES = {
    "upsert": {"points": [{"id": 1, "vector": [2.0, 2.0]}]},
    "delete": {"points": [1]},
    "update_vectors": {"points": [{"id": 1, "vector": [2.0, 2.0]}]},
    "delete_vectors": {"points": [1], "vector": [""]},
    "set_payload": {"points": [1], "payload": {"b": 2}},
    "overwrite_payload": {"points": [1], "payload": {"b": 2}},
    "delete_payload": {"points": [1], "keys": ["a"]},
    "clear_payload": {"points": [1]},
}


def read(rest: Rest, name: str, point: int = 1) -> list[dict]:
    return rest.request("POST", name, "/points", {"ids": [point], "with_vector": True, "with_version": True})


@pytest.mark.parametrize("write", WRITES)
def test_each_write_changes_its_point_only_if_that_is_as_required(rest, make, write):
    name = make()
    version = rest.put(name, (1, [1.0, 1.0], {"a": 1}))["operation_id"]
    before = read(rest, name)
    assert before[0]["version"] == version
    has = lambda value: {"must": [{"key": "a", "match": {"value": value}}]}
    for only_if in [{"version": version + 1}, {"exists": False}, {"filter": has(2)}, {"version": version, "filter": has(2)}]:
        with rest.refuses(CONFLICT):
            getattr(rest, write)(name, WRITES[write] | {"only_if": only_if}, wait=False)
        assert read(rest, name) == before
    done = getattr(rest, write)(name, WRITES[write] | {"only_if": {"version": version, "exists": True, "filter": has(1)}})
    assert [point["version"] for point in read(rest, name)] == ([] if write == "delete" else [done["operation_id"]])
    with rest.refuses(CONFLICT):
        getattr(rest, write)(name, WRITES[write] | {"only_if": {"version": version}})


def test_what_cannot_work_is_refused(rest, make):
    name, there = make(), {"exists": True}
    for body in [{"points": [1, 2]}, {"filter": {}}]:
        with rest.refuses(wrong_input(Contains("names one point by its id"))):
            rest.delete(name, body | {"only_if": there})
    for only_if, why in [({}, "is needed"), ({"version": 0}, "0 is not a valid version"), ({"exists": False, "version": 3}, "does not exist")]:
        with rest.refuses(invalid(Contains(why))):
            rest.delete(name, {"points": [1], "only_if": only_if})
    with pytest.raises(ApiError, match="unknown field `verison`"):
        rest.delete(name, {"points": [1], "only_if": there | {"verison": 3}})


def test_a_batch_ends_at_the_first_operation_whose_condition_fails(rest, make):
    name = make()
    insert = lambda point: {"upsert": {"points": [{"id": point, "vector": {}}], "only_if": {"exists": False}}}
    with rest.refuses(CONFLICT):
        rest.batch(name, [insert(1), insert(2), insert(1), insert(3)])
    assert rest.ids(name) == [1, 2]


def test_no_version_from_before_a_resharding_is_taken_for_a_later_one(rest, make):
    name = make()
    old = [rest.put(name, (1, [1.0, 1.0]))["operation_id"] for _ in range(20)]
    rest.request("POST", name, "/cluster", {"start_resharding": {"direction": "up"}})
    while rest.request("GET", name, "/cluster", None).get("resharding_operations"):
        time.sleep(0.05)
    for version in old:
        with rest.refuses(CONFLICT):
            rest.delete(name, {"points": [1], "only_if": {"version": version}})
    [hit] = rest.request("POST", name, "/points/query", {"query": [1.0, 1.0]})["points"]
    assert read(rest, name)[0]["version"] == hit["version"] < 2**53
    done = rest.clear_payload(name, {"points": [1], "only_if": {"version": hit["version"]}})
    rest.delete(name, {"points": [1], "only_if": {"version": done["operation_id"]}})


@pytest.mark.parametrize("prefer_grpc", [False, True])
def test_official_clients_that_count_together_lose_nothing(server, rest, make, prefer_grpc):
    name, client = make(), QdrantClient(url=server.url, grpc_port=server.grpc_port, prefer_grpc=prefer_grpc)

    def increment() -> bool:
        hits = client.query_points(name, [1.0, 1.0]).points
        count = hits[0].payload["count"] if hits else 0
        try:
            with headers({"quiver-if-version": str(hits[0].version)} if hits else {"quiver-if-exists": "false"}):
                client.upsert(name, [models.PointStruct(id="counter", vector=[1.0, count], payload={"count": count + 1})])
        except UnexpectedResponse as error:
            assert error.status_code == 409
            return False
        except grpcio.RpcError as error:
            assert error.code() == grpcio.StatusCode.ABORTED
            return False
        return True

    with concurrent.futures.ThreadPoolExecutor(6) as pool:
        outcomes = list(pool.map(lambda _: increment(), range(150)))
    assert rest.payload(name, "counter") == {"count": sum(outcomes)}
    assert 25 <= sum(outcomes) < 150
    client.close()
