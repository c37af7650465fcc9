"""Which index a collection gets, and that the recall of each is measured (docs/vectors.md)."""

import numpy as np
import pytest
from quiver_server import Server
from rest_calls import call, wait_until

COUNT, DIM = 3000, 96
VECTORS = np.random.default_rng(1).standard_normal((COUNT, DIM)).round(3)
TENANT = {"must": [{"key": "tenant", "match": {"value": "large"}}]}


@pytest.fixture(scope="module")
def own_server():
    with Server(settings={"STORAGE__PERFORMANCE__RECALL_SAMPLE": "1"}) as running:
        yield running


def fill(server, name, hnsw_config, **vectors):
    body = {"vectors": {"size": DIM, "distance": "Dot", **vectors}, "hnsw_config": {"full_scan_threshold": 10, **hnsw_config}}
    call(server, "PUT", f"/collections/{name}", body)
    payloads = [{"tenant": "large" if number % 10 else "small"} for number in range(COUNT)]
    batch = {"ids": list(range(COUNT)), "vectors": VECTORS.tolist(), "payloads": payloads}
    call(server, "PUT", f"/collections/{name}/points?wait=true", {"batch": batch})


def info(server, name):
    return call(server, "GET", f"/collections/{name}")


def search(server, name, number, **more):
    body = {"query": VECTORS[number].tolist(), "params": {"hnsw_ef": 2}, **more}
    return [point["id"] for point in call(server, "POST", f"/collections/{name}/points/query", body)["points"]]


def measured_recall(server, name, **more):
    """Only searches that use an index are measured."""
    numbers = iter(range(COUNT))

    def recall():
        search(server, name, next(numbers), **more)
        return call(server, "GET", f"/collections/{name}/recall")["vectors"][0]["recall"]

    wait_until(lambda: recall() is not None)
    return recall()


@pytest.mark.parametrize("payload_m", [16, 2**40])
def test_the_settings_for_many_tenants_build_an_index(own_server, payload_m):
    name = f"tenants-{payload_m}"
    fill(own_server, name, {"m": 0, "payload_m": payload_m})
    wait_until(lambda: info(own_server, name)["indexed_vectors_count"] == COUNT)
    shown = info(own_server, name)
    assert (shown["config"]["hnsw_config"]["m"], shown.get("warnings") or []) == (0, [])
    assert search(own_server, name, 7, filter=TENANT, params={})[0] == 7
    if payload_m == 16:
        assert measured_recall(own_server, name, filter=TENANT) > 0


def test_m_0_alone_builds_no_index_until_payload_m_is_set(own_server):
    fill(own_server, "later", {"m": 0})
    assert search(own_server, "later", 7)[0] == 7
    assert (info(own_server, "later")["status"], info(own_server, "later")["indexed_vectors_count"]) == ("green", 0)
    call(own_server, "PATCH", "/collections/later", {"hnsw_config": {"payload_m": 8}})
    wait_until(lambda: info(own_server, "later")["indexed_vectors_count"] == COUNT)


@pytest.mark.parametrize("is_inverted", [False, True], ids=["graph", "inverted file"])
def test_recall_is_measured_for_vectors_on_disk(own_server, is_inverted):
    name = f"disk-{is_inverted}"
    fill(own_server, name, {"on_disk": is_inverted}, on_disk=True)
    wait_until(lambda: info(own_server, name)["indexed_vectors_count"] == COUNT)
    assert 0 < measured_recall(own_server, name) <= 1
