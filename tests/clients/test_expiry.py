"""Points that expire (docs/expiry.md)."""

import json
import time

import pytest
from qdrant_client import QdrantClient, models
from qdrant_client.context_headers import headers
from qdrant_client.http.exceptions import UnexpectedResponse
from quiver_server import Server
from rest_calls import call, wait_until

VECTORS = models.VectorParams(size=2, distance=models.Distance.DOT)


@pytest.fixture(scope="module")
def own_server():
    with Server() as running:
        yield running


@pytest.fixture(params=[False, True], ids=["rest", "grpc"])
def made(own_server, request):
    """A client, and a function that creates the collection `c` with these rules."""
    client = QdrantClient(url=own_server.url, grpc_port=own_server.grpc_port, prefer_grpc=request.param)

    def create(**rules: object) -> None:
        with headers({"quiver-expiry-config": json.dumps(rules)}):
            client.create_collection("c", VECTORS, shard_number=2)

    yield client, create
    client.delete_collection("c")
    client.close()


def point(number: int, **payload: object) -> models.PointStruct:
    return models.PointStruct(id=number, vector=[1.0, number], payload={"n": number} | payload)


def ids(points: list) -> list[int]:
    return sorted(one.id for one in points)


@pytest.mark.parametrize("expired", [3, 5_000])
def test_no_read_shows_what_waits_to_be_deleted(own_server, made, expired):
    client, create = made
    create(expires_at_key="until")
    client.create_payload_index("c", "n", "integer")
    kept = [point(0), point(1, until="2999-01-01"), point(2, until="some day")]
    client.upsert("c", kept + [point(3 + number, until=["2001-01-01", 1e9][number % 2]) for number in range(expired)])
    info = call(own_server, "GET", "/collections/c")
    assert info["points_count"] == 3 and (info["expired_points_count"] > 0 or expired == 3)
    assert ids(client.query_points("c", [1.0, 1.0]).points) == ids(client.scroll("c")[0]) == [0, 1, 2]
    assert ids(client.retrieve("c", [0, 1, 2, 3, expired + 2], with_payload=False)) == [0, 1, 2]
    assert ids(client.scroll("c", order_by=models.OrderBy(key="n", direction="desc"))[0]) == [0, 1, 2]
    assert client.count("c").count == len(client.facet("c", "n").hits) == len(client.query_points_groups("c", "n", [1.0, 1.0]).groups) == 3
    with pytest.raises(Exception, match="No point with id"):
        client.query_points("c", expired + 2)
    wait_until(lambda: call(own_server, "GET", "/collections/c")["expired_points_count"] == 0)
    assert sum(shard["points_count"] for shard in call(own_server, "GET", "/collections/c/cluster")["local_shards"]) == 3


def test_each_write_makes_a_point_young_and_none_brings_one_back(made):
    client, create = made
    create(ttl_seconds=6)
    client.upsert("c", [point(number) for number in range(5)])
    written = time.monotonic()
    time.sleep(3)
    client.upsert("c", [point(0)])
    client.clear_payload("c", [1])
    client.update_vectors("c", [models.PointVectors(id=2, vector=[5.0, 5.0])])
    time.sleep(max(0.0, written + 6.01 - time.monotonic()))
    client.set_payload("c", {"late": True}, models.Filter(must=[models.HasIdCondition(has_id=[3])]))
    client.upsert("c", [point(4, new=True)], update_mode=models.UpdateMode.INSERT_ONLY)
    points = client.scroll("c")[0]
    assert ids(points) == [0, 1, 2, 4] and points[-1].payload["new"]
    assert points[-1].payload["_written_at"] == pytest.approx(time.time(), abs=2)


def test_points_that_are_there_age_from_when_the_rules_are_set(own_server, made):
    client, create = made
    create()
    client.upsert("c", [point(1), point(2, ttl=1_000)])
    assert "expiry_config" not in call(own_server, "GET", "/collections/c")["config"]
    began, rules = time.monotonic(), {"ttl_key": "ttl", "ttl_seconds": 1}
    with headers({"quiver-expiry-config": json.dumps(rules)}):
        client.update_collection("c")
    assert call(own_server, "GET", "/collections/c")["config"]["expiry_config"] == rules
    wait_until(lambda: ids(client.scroll("c")[0]) == [2])
    assert time.monotonic() - began >= 1
    call(own_server, "PATCH", "/collections/c", {"expiry_config": {}})
    client.upsert("c", [point(3, ttl=-1)])
    assert client.retrieve("c", [3])[0].payload == {"n": 3, "ttl": -1}


def test_wrong_rules_are_refused(own_server):
    client = QdrantClient(url=own_server.url)
    for rules, why in [('{"ttl": 5}', "unknown field `ttl`"), ('{"ttl_seconds": 0}', "ttl_seconds"), ("60", "quiver-expiry-config")]:
        with headers({"quiver-expiry-config": rules}), pytest.raises(UnexpectedResponse, match=why):
            client.create_collection("wrong", VECTORS)
    client.close()
