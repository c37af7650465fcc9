"""Tokens together with snapshots, shared points and cold shards (docs/access.md)."""

import contextlib
import os
import shutil
import time
import uuid

import grpc
import httpx
import jwt
import pytest
from qdrant_client import models
from qdrant_client.common.client_exceptions import ResourceExhaustedResponse
from qdrant_client.http.exceptions import UnexpectedResponse

from conftest import connect
from quiver_server import Server
from rest_calls import WAIT_S, wait_until

pytestmark = pytest.mark.filterwarnings("ignore:Api key is used with an insecure connection")

KEY = "0123456789abcdef" * 4
STATUSES = {"INVALID_ARGUMENT": 400, "PERMISSION_DENIED": 403, "NOT_FOUND": 404, "RESOURCE_EXHAUSTED": 429, "INTERNAL": 500}
ANN, BOTH = {"t": "ann"}, {"t": ["ann", "bob"]}
VECTOR = [1.0, 1.0]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    paths = {"BACKUPS__PATH": tmp_path_factory.mktemp("archive"), "STORAGE__SNAPSHOTS_PATH": tmp_path_factory.mktemp("snapshots")}
    with Server(settings={"SERVICE__API_KEY": KEY, "SERVICE__JWT_RBAC": "true"} | paths) as running:
        yield running


class Admin(httpx.Client):
    def call(self, method, path, body=None, key=KEY):
        response = self.request(method, path, json=body, headers={"api-key": key})
        assert response.status_code == 200, response.text
        return response.json()["result"]

    def status(self, method, path, key):
        return self.request(method, path, headers={"api-key": key}).status_code

    def create(self, name, payloads=(ANN,), keys=(), **settings):
        """Creates a collection whose points have the IDs 0, 1 and so on under each key, and returns its path."""
        path, sharding = f"/collections/{name}", {"sharding_method": "custom"} if keys else {}
        self.call("PUT", path, {"vectors": {"size": 2, "distance": "Dot"}, "shard_number": 1} | sharding | settings)
        for key in keys:
            self.call("PUT", f"{path}/shards", {"shard_key": key})
        points = [{"id": number, "vector": VECTOR, "payload": payload} for number, payload in enumerate(payloads)]
        self.call("PUT", f"{path}/points?wait=true", {"points": points, "shard_key": keys or None})
        return path

    def payloads(self, path):
        return [one["payload"] for one in self.call("POST", f"{path}/points/scroll", {})["points"]]

    def snapshots(self, path, key=KEY):
        return {one["name"] for one in self.call("GET", f"{path}/snapshots", key=key)}

    def cold_shards(self, path):
        return self.call("GET", path).get("cold", {}).get("shards_count", 0)


@pytest.fixture(scope="module")
def admin(node):
    with Admin(base_url=node.url, timeout=WAIT_S, trust_env=False) as connected:
        yield connected


@pytest.fixture
def client_of(node, transport):
    with contextlib.ExitStack() as stack:
        options = {"https": False, "check_compatibility": False, "cloud_inference": True}
        yield lambda key: stack.enter_context(contextlib.closing(connect(node, transport, api_key=key, **options)))


def token(*names, **restrictions):
    return jwt.encode({"access": [{"collection": name, "access": "rw"} | restrictions for name in names]}, KEY)


def status_of(request):
    try:
        request()
    except UnexpectedResponse as error:
        return error.status_code
    except ResourceExhaustedResponse:
        return 429
    except grpc.RpcError as error:
        return STATUSES[error.code().name]
    return 200


def point(number, payload, vector=VECTOR):
    return models.PointStruct(id=number, vector=vector, payload=payload)


def having(key, value):
    return models.Filter(must=[models.FieldCondition(key=key, match=models.MatchValue(value=value))])


@pytest.mark.parametrize("way", ["create", "rename", "fork"])
def test_a_token_does_not_reach_the_snapshots_of_an_earlier_collection(admin, client_of, name, way):
    other, alias = f"{name}-other", f"{name}-alias"
    if way == "rename":
        # It is older than the snapshots.
        admin.create(other)
    path = admin.create(name, [{"secret": 1}])
    old = {of: admin.call("POST", f"{of}/snapshots")["name"] for of in (path, f"{path}/shards/0")}
    location = {"location": f"{name}/{old[path]}"}
    if way == "fork":
        # A fork gets the settings of its source, but not the snapshots that the source has kept through a recovery.
        admin.call("PUT", f"{path}/snapshots/recover", location)
        admin.call("PUT", f"/collections/{other}", {"init_from": {"collection": name, "fork": True}})
    admin.call("DELETE", path)
    actions = [{"create_alias": {"collection_name": name, "alias_name": alias}}]
    if way == "create":
        admin.create(name)
    elif way == "rename":
        actions.insert(0, {"rename_collection": {"old_collection_name": other, "new_collection_name": name}})
    else:
        admin.call("PUT", path, {"init_from": {"collection": other, "fork": True}})
    admin.call("POST", "/collections/aliases", {"actions": actions})

    for of, snapshot in old.items():
        own = admin.call("POST", f"{of}/snapshots", key=token(name))["name"]
        for key, seen in [(token(name), of), (token(alias), of.replace(name, alias))]:
            assert [admin.status(method, f"{seen}/snapshots/{snapshot}", key) for method in ("GET", "DELETE")] == [404, 404]
            assert admin.snapshots(seen, key) == {own}
            assert admin.status("GET", f"{seen}/snapshots/{own}", key) == 200
        assert admin.status("PUT", f"{of}/snapshots/recover", token(name)) == 403
        assert admin.snapshots(of) == {own, snapshot}
        assert admin.status("GET", f"{of}/snapshots/{snapshot}", jwt.encode({"access": "r"}, KEY)) == 200
    for method, target in [("GET", "/backups"), ("POST", "/backups/restore"), ("GET", "/snapshots"), ("GET", "/profiler/slow_requests")]:
        assert admin.status(method, target, token(name)) == 403

    client = client_of(token(name))
    (listed,) = client.list_snapshots(name)
    assert status_of(lambda: client.delete_snapshot(name, old[path])) == 404
    client.delete_snapshot(name, listed.name)
    admin.call("PUT", f"{path}/snapshots/recover", location)
    assert (admin.payloads(path), admin.snapshots(path), client.list_snapshots(name)) == ([{"secret": 1}], {old[path]}, [])


def test_a_token_keeps_its_snapshots_while_its_collection_exists(admin, name):
    path = admin.create(name)
    own = {admin.call("POST", f"{path}/snapshots")["name"]}
    recover = ("PUT", f"{path}/snapshots/recover", {"location": f"{name}/{min(own)}"})
    for request in [
        recover,
        ("POST", f"{path}/cluster", {"start_resharding": {"shard_number": 2}}),
        ("PUT", path, {"init_from": {"collection": name}, "shard_number": 1}),
        recover,
        ("POST", "/backups/restore?wait=true", {"collection": name, "replace": True}),
        ("POST", "/backups/restore?wait=true", {"collection": name, "replace": True, "fork": True}),
    ]:
        admin.call(*request)
        wait_until(lambda: not admin.call("GET", f"{path}/cluster").get("resharding_operations"))
        own.add(admin.call("POST", f"{path}/snapshots")["name"])
        assert admin.snapshots(path, token(name)) == own, request


def test_snapshots_with_names_of_earlier_releases_are_judged_by_their_age(node, admin, name):
    before = int(time.time()) - 10
    path, directory = admin.create(name), node.settings["STORAGE__SNAPSHOTS_PATH"] / name
    made, after = admin.call("POST", f"{path}/snapshots")["name"], int(time.time()) + 10
    for named, modified, status in [(after, after, 200), (before, before, 404), (before, after, 404), (after, before, 404)]:
        file = directory / f"{name}-{named}-{uuid.uuid4().hex}.snapshot"
        shutil.copy(directory / made, file)
        os.utime(file, (modified, modified))
        assert [admin.status("GET", f"{path}/snapshots/{file.name}", key) for key in (token(name), KEY)] == [status, 200]
        assert (file.name in admin.snapshots(path, token(name))) == (status == 200)


@pytest.mark.parametrize(
    ("field", "value", "own", "shared", "index"),
    [
        ("t", "ann", {"t": ["ann", "ann"]}, BOTH, "keyword"),
        ("t", "ann", ANN, {"t": ["ann", 7]}, "keyword"),
        ("t", 1, {"t": 1}, {"t": [1, 2]}, "integer"),
        ("t", True, {"t": True}, {"t": [True, False]}, "bool"),
        ("t", True, {"t": True}, {"t": [True, 7]}, "bool"),
        ("t[].id", "ann", {"t": [{"id": "ann"}]}, {"t": [{"id": "ann"}, {"id": "bob"}]}, "keyword"),
    ],
)
def test_a_tenant_cannot_take_a_shared_point(admin, client_of, name, field, value, own, shared, index):
    path, client = admin.create(name, [own, shared], shard_number=2), client_of(token(name, payload={field: value}))
    batch = [models.SetPayloadOperation(set_payload=models.SetPayload(payload=own | {"a": 1}, points=[number])) for number in (0, 1)]
    requests = [
        lambda: client.set_payload(name, own, [1]),
        lambda: client.set_payload(name, own, having(field, value)),
        lambda: client.set_payload(name, {"id": "ann"}, [1], key="t[1]"),
        lambda: client.overwrite_payload(name, own, [1]),
        lambda: client.overwrite_payload(name, own, having(field, value)),
        lambda: client.delete_payload(name, ["t[1]"], [1]),
        lambda: client.clear_payload(name, [1]),
        lambda: client.upsert(name, [point(2, own), point(1, own)]),
        lambda: client.batch_update_points(name, batch),
    ]
    assert [status_of(request) for request in requests] == [403] * len(requests)
    admin.call("PUT", f"{path}/index?wait=true", {"field_name": field, "field_schema": index})
    assert [status_of(request) for request in requests] == [403] * len(requests)
    assert admin.payloads(path) == [own, shared]

    client.upsert(name, [point(0, own | {"a": 1})])
    client.upsert(name, [point(1, own)], update_mode=models.UpdateMode.INSERT_ONLY)
    client.upsert(name, [point(1, own)], update_filter=having("a", 1))
    client.set_payload(name, own | {"b": 1}, having("a", 1))
    client.set_payload(name, {"c": 1}, [1])
    client.update_vectors(name, [models.PointVectors(id=1, vector=[2.0, 2.0])])
    assert admin.payloads(path) == [own | {"a": 1, "b": 1}, shared | {"c": 1}]
    assert client.retrieve(name, [1], with_vectors=True)[0].vector == [2, 2]
    client.delete(name, [1])
    assert len(admin.payloads(path)) == 1


def test_a_shared_point_survives_indirect_writes(admin, client_of, name):
    others = {"t": ["bob", "eve"]}
    path = admin.create(name, [ANN, BOTH, others])
    client = client_of(token(name, payload=ANN))
    # A refusal would reveal a point of other tenants.
    client.upsert(name, [point(2, ANN)])
    # The filter matches only after the request has been admitted.
    mark = models.SetPayloadOperation(set_payload=models.SetPayload(payload={"a": 1}, points=[0, 1]))
    take = models.OverwritePayloadOperation(overwrite_payload=models.SetPayload(payload=ANN, filter=having("a", 1)))
    client.batch_update_points(name, [mark, take])
    assert admin.payloads(path) == [ANN, BOTH | {"a": 1}, others]


def test_a_tenant_over_its_rate_limit_wakes_nothing(admin, client_of, name):
    path, other = admin.create(name, keys=["ann", "bob"]), admin.create(f"{name}-other")
    for cold in (path, other):
        admin.call("POST", f"{cold}/offload", {})
    client = client_of(token(name, f"{name}-other", payload=ANN, limits={"read_rate_limit": 1, "write_rate_limit": 1}))
    # These cost more than the one token that is left.
    assert status_of(lambda: client.query_points(name, 0)) == 429
    assert status_of(lambda: client.count(name, having("a", 1))) == 429
    assert admin.cold_shards(path) == 2
    # A request that wakes a shard pays once.
    client.upsert(name, [point(1, ANN)], shard_key_selector="ann")
    admin.call("POST", f"{path}/offload", {})
    assert client.count(name, shard_key_selector="ann").count == 2
    lookup = models.LookupLocation(collection=f"{name}-other")
    for number, request in enumerate(
        [
            lambda: client.count(name),
            lambda: client.count(f"{name}|{name}-other"),
            lambda: client.scroll(name),
            lambda: client.retrieve(name, [0]),
            lambda: client.facet(name, "t"),
            lambda: client.query_points(name, VECTOR),
            lambda: client.query_points(name, 0, lookup_from=lookup, shard_key_selector="ann"),
            lambda: client.query_points_groups(name, "t", VECTOR, with_lookup=lookup.collection, shard_key_selector="ann"),
            lambda: client.query_batch_points(name, [models.QueryRequest(shard_key=key) for key in ("ann", "bob")]),
            lambda: client.search_matrix_pairs(name),
            lambda: client.upsert(name, [point(1, ANN)], shard_key_selector="bob"),
            lambda: client.delete(name, having("a", 1), shard_key_selector="bob"),
        ]
    ):
        assert (status_of(request), admin.cold_shards(path), admin.cold_shards(other)) == (429, 1, 1), number


@pytest.mark.parametrize("key", [None, "ann"])
def test_a_refused_request_wakes_nothing(admin, client_of, name, key):
    strict = {"enabled": True, "max_query_limit": 50, "upsert_max_batchsize": 1}
    path, at = admin.create(name, keys=[key] if key else [], strict_mode_config=strict), {"shard_key_selector": key}
    client = client_of(token(name, payload=ANN))
    requests = [
        lambda: client.scroll(name, limit=51),
        lambda: client.scroll(name, order_by="a"),
        lambda: client.facet(name, "a"),
        lambda: client.retrieve(name, [0], with_vectors=["unknown"]),
        lambda: client.count(name, shard_key_selector=["ann", "unknown"]),
        lambda: client.query_points(name, [1.0]),
        lambda: client.query_points(name, VECTOR, limit=51),
        lambda: client.query_points(name, 0, using="unknown"),
        lambda: client.query_points(name, models.Document(text="a", model="unknown")),
        lambda: client.query_points(name, models.OrderByQuery(order_by="a")),
        lambda: client.query_points(name, 0, lookup_from=models.LookupLocation(collection="forbidden")),
        lambda: client.query_points_groups(name, "t", VECTOR, with_lookup="forbidden"),
        lambda: client.upsert(name, [point(1, ANN, [1.0])], **at),
        lambda: client.upsert(name, [point(1, ANN), point(2, ANN)], **at),
        lambda: client.upsert(name, [point(1, BOTH)], **at),
        lambda: client.clear_payload(name, [0], **at),
        lambda: client.delete(name, [0], shard_key_selector=None if key else "unknown"),
    ]
    statuses = [status_of(request) for request in requests]
    assert 200 not in statuses
    admin.call("POST", f"{path}/offload", {})
    assert [(status_of(request), admin.cold_shards(path)) for request in requests] == [(status, 1) for status in statuses]
    admin.call("PATCH", path, {"strict_mode_config": {"max_points_count": 1}})
    assert status_of(lambda: client.upsert(name, [point(1, ANN)], **at)) == 400
    unchanged = {"start_resharding": {"shard_number": 1, "shard_key": key}}
    assert admin.post(f"{path}/cluster", json=unchanged, headers={"api-key": KEY}).status_code == 400
    assert admin.cold_shards(path) == 1


def test_an_admitted_read_has_the_same_result_on_cold_shards(admin, name):
    vectors = {"d": {"size": 2, "distance": "Cosine"}, "m": {"size": 2, "distance": "Dot", "multivector_config": {"comparator": "max_sim"}}}
    path, other = f"/collections/{name}", admin.create(f"{name}-other")
    admin.call("PUT", path, {"vectors": vectors, "sparse_vectors": {"s": {"modifier": "idf"}}, "shard_number": 1})
    text = {"text": "word", "model": "qdrant/bm25"}
    points = [{"id": n, "vector": {"d": [n, 1], "m": [[n, 1], [1, 2]], "s": text}, "payload": {"n": n}} for n in range(3)]
    admin.call("PUT", f"{path}/points?wait=true", {"points": points})
    admin.call("PUT", f"{path}/index?wait=true", {"field_name": "n", "field_schema": "integer"})
    admin.call("PUT", f"{other}/points?wait=true", {"points": [{"id": 0, "vector": [-1, 0]}]})
    searches = [{"query": query, "using": using} for using in "dms" for query in (0, {"recommend": {"positive": [0], "negative": [1]}})]
    searches += [{"query": text, "using": "s"}, {"query": {"order_by": "n"}}, {"query": {"nearest": 0, "mmr": {}}, "using": "d"}]
    searches += [{"prefetch": searches[:2], "query": query} for query in ({"fusion": "dbsf"}, {"formula": "n"})]
    groups = {"query": 1, "using": "d", "group_by": "n", "with_lookup": f"{name}-other"}
    for cold, route, body in [
        (path, "points/query/batch", {"searches": searches}),
        (path, "points/query/groups", groups),
        (path, "points/search/matrix/pairs", {"using": "d"}),
        (path, "points/scroll", {"order_by": "n"}),
        (path, "points/count", {"distinct": "n", "stats": {"key": "n"}}),
        (other, "points/query/groups", groups),
        (other, "points/query", {"query": 0, "using": "d", "lookup_from": {"collection": f"{name}-other", "vector": ""}}),
    ]:
        expected = admin.call("POST", f"{path}/{route}", body)
        admin.call("POST", f"{cold}/offload", {})
        assert (admin.call("POST", f"{path}/{route}", body), admin.cold_shards(cold)) == (expected, 0), body
