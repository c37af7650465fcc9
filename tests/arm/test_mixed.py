"""Data that was written on one architecture opens on the other, and the nodes of a mixed cluster agree."""

import os
import re

import httpx
import numpy as np
import pytest
from deployment import WAIT_S, connect_nodes, eventually, kill, start, stop, wait_for_voters
from rest_calls import call

BINARIES = {"x86-64": os.environ["X86_BINARY"], "arm": os.environ["QUIVER_BINARY"]}
#: A snapshot has the image of a shard only from 2,000 points on.
COUNT, DIM = 2_100, 72
VECTORS = {
    "cosine": {"size": DIM, "distance": "Cosine"},
    "half": {"size": DIM, "distance": "Euclid", "datatype": "float16", "hnsw_config": {"m": 0}},
    "tokens": {"size": DIM, "distance": "Cosine", "multivector_config": {"comparator": "max_sim"}},
}


def vectors(number):
    rng = np.random.default_rng(number)
    dense, tokens = rng.standard_normal(DIM).round(3).tolist(), rng.standard_normal((3, DIM)).round(3).tolist()
    others = {"half": dense, "tokens": tokens, "words": {"indices": [number % 7, 9], "values": [rng.random(), 1]}}
    return {"cosine": dense} | (others if number % 10 == 0 else {})


def create(node, replicas=1):
    index = {"m": 8, "ef_construct": 32, "full_scan_threshold": 10}
    config = {"vectors": VECTORS, "sparse_vectors": {"words": {}}, "hnsw_config": index, "shard_number": 1}
    call(node, "PUT", "/collections/c", config | {"replication_factor": replicas})
    for key, kind in {"text": "text", "number": "integer", "place": "geo"}.items():
        call(node, "PUT", "/collections/c/index?wait=true", {"field_name": key, "field_schema": kind})


def write(node, numbers):
    def point(n):
        payload = {"text": f"größe{n % 5} word", "number": n, "place": {"lat": n % 89 / 7, "lon": n / 31}}
        return {"id": f"doc/{n}" if n % 2 else n, "vector": vectors(n), "payload": payload}

    eventually(lambda: call(node, "PUT", "/collections/c/points?wait=true", {"points": list(map(point, numbers))}))


def contents(node, name="c", **params):
    """Returns all points of this node's replica, and the results of every index."""

    def read(operation, **body):
        return eventually(lambda: call(node, "POST", f"/collections/{name}/points/{operation}?consistency=1", body))["points"]

    near = {"key": "place", "geo_radius": {"center": {"lat": 5, "lon": 30}, "radius": 900_000}}
    conditions = [None, {"key": "text", "match": {"text": "größe0"}}, {"key": "number", "range": {"gte": 900}}, near]
    hits = []
    for number, condition in enumerate(conditions):
        for using, query in vectors(10 * (COUNT + number)).items():
            hits += read("query", using=using, query=query, filter=condition and {"must": condition}, params=params)
    assert len(hits) == 160
    return read("scroll", limit=2 * COUNT, with_vector=True), hits


def assert_same(found, expected):
    """Points are equal bit for bit. Scores are summed in another order on each architecture."""
    assert found[0] == expected[0] and len(found[0]) >= COUNT
    assert [hit["id"] for hit in found[1]] == [hit["id"] for hit in expected[1]]
    assert [hit["score"] for hit in found[1]] == pytest.approx([hit["score"] for hit in expected[1]], abs=1e-5)


@pytest.mark.parametrize(("writer", "reader"), [("x86-64", "arm"), ("arm", "x86-64")])
def test_a_data_directory_a_snapshot_and_a_backup_open_on_the_other(site, tmp_path, writer, reader):
    settings = {"BACKUPS__PATH": tmp_path}
    start(first := site.node(settings, binary=BINARIES[writer]))
    create(first)
    write(first, range(COUNT))
    # A tenth of the points also have a multivector and a sparse vector.
    eventually(lambda: call(first, "GET", "/collections/c")["indexed_vectors_count"] == COUNT + 2 * COUNT // 10)
    # With so few candidates, only the same graph gives the same results.
    approximate, exact = contents(first, hnsw_ef=10), contents(first, exact=True)
    assert approximate != exact
    snapshot = call(first, "POST", "/collections/c/snapshots")["name"]
    file = httpx.get(f"{first.url}/collections/c/snapshots/{snapshot}").raise_for_status().content
    backup = call(first, "POST", "/backups")["time"]
    stop(first)

    start(second := site.node(settings, binary=BINARIES[reader], storage=first.storage))
    assert_same(contents(second, hnsw_ef=10), approximate)
    httpx.post(f"{second.url}/collections/uploaded/snapshots/upload", files={"snapshot": file}, timeout=WAIT_S).raise_for_status()
    call(second, "POST", "/backups/restore", {"collection": "c", "name": "restored", "to": backup})
    assert second.metric("quiver_restored_images_total") == 2
    for name in ("uploaded", "restored"):
        assert_same(contents(second, name, exact=True), exact)

    # Another cluster verifies each point instead of installing the image.
    start(third := site.node(binary=BINARIES[reader]))
    httpx.post(f"{third.url}/collections/c/snapshots/upload", files={"snapshot": file}, timeout=WAIT_S).raise_for_status()
    assert_same(contents(third, exact=True), exact)


def test_a_mixed_cluster_agrees(site):
    nodes = connect_nodes([site.node({"STORAGE__SCRUB_INTERVAL_S": 5}, binary=BINARIES[one]) for one in ("x86-64", "arm", "x86-64")])
    start(*nodes)
    wait_for_voters(nodes)
    create(nodes[0], replicas=3)
    for number, node in enumerate(nodes):
        write(node, range(number, COUNT, 3))
    # Each replica applies these changes to its own copy.
    call(nodes[1], "POST", "/collections/c/points/payload?wait=true", {"payload": {"ratio": 0.1}, "filter": {}})
    call(nodes[1], "PUT", "/collections/c/points/vectors?wait=true", {"points": [{"id": 2, "vector": vectors(10)}]})
    for gone, number in [(nodes[0], COUNT), (nodes[1], COUNT + 1)]:
        kill(gone)
        write(nodes[2], [number])
        start(gone)
    for node in nodes:
        eventually(lambda node=node: len(node.ids("c", local=True)) == COUNT + 2)
    expected = contents(nodes[0], exact=True)
    for node in nodes[1:]:
        assert_same(contents(node, exact=True), expected)

    def log(node):
        return node.log_path.read_text().partition("verified all stored data")[2]

    # The first pass that ends may have begun while a node was down.
    for node in nodes:
        node.log_path.write_text("")
    eventually(lambda: all("verified all stored data" in log(node) for node in nodes))
    assert not [line for node in nodes for line in re.findall(r".*(?:differ|not compared|damaged).*", log(node))]

    # That silence means that the Arm node has sent its digests. Each node compares one shard of this collection.
    call(nodes[0], "PUT", "/collections/spread", {"vectors": {}, "shard_number": 3, "replication_factor": 3})
    kill(nodes[1])
    eventually(lambda: any("sent no digests" in log(node) for node in nodes))
