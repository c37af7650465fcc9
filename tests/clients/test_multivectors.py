"""Multivectors in a collection that is large enough for their index, together with the features that move or rewrite points."""

import time

import numpy as np
import pytest
from conftest import connect
from qdrant_client import models
from quiver_server import Server

POINTS, ROWS, DIMENSIONS = 500, 20, 48
PARAMS = models.SearchParams(hnsw_ef=12, indexed_only=True)


def tokens(seed):
    """Returns whole numbers, which every datatype stores exactly. Documents with the same remainder are similar."""
    topic, own = np.random.default_rng(seed % 50), np.random.default_rng(seed + 1_000)
    return topic.integers(200, size=(ROWS, DIMENSIONS)) + own.integers(50, size=(ROWS, DIMENSIONS))


def max_sim(query, stored):
    query, stored = (rows / np.linalg.norm(rows, axis=1, keepdims=True) for rows in (query, stored))
    return (query @ stored.T).max(axis=1).sum()


def check(client, name, stored):
    deadline, query = time.monotonic() + 120, tokens(7)
    while len(client.query_points(name, query.tolist(), using="tokens", limit=POINTS, search_params=PARAMS).points) < len(stored):
        assert time.monotonic() < deadline
        time.sleep(0.05)
    best = sorted(((max_sim(query, rows), number) for number, rows in stored.items()), reverse=True)
    even = models.Filter(must=[models.FieldCondition(key="even", match=models.MatchValue(value=True))])
    for options, wanted in [
        ({"search_params": PARAMS}, best),
        ({"search_params": models.SearchParams(exact=True), "query_filter": even}, [hit for hit in best if hit[1] % 2 == 0]),
        ({"prefetch": models.Prefetch(limit=POINTS)}, best),
    ]:
        hits = client.query_points(name, query.tolist(), using="tokens", limit=5, with_vectors=["tokens"], **options).points
        assert [hit.id for hit in hits] == [number for _, number in wanted[:5]]
        assert [hit.score for hit in hits] == pytest.approx([score for score, _ in wanted[:5]], rel=1e-5)
        if client.get_collection(name).config.params.vectors["tokens"].datatype == models.Datatype.UINT8:
            assert all(hit.vector["tokens"] == stored[hit.id].tolist() for hit in hits)


@pytest.mark.parametrize("datatype", [models.Datatype.FLOAT32, models.Datatype.UINT8])
def test_scores_stay_exact_through_updates_restarts_and_snapshots(datatype):
    rows = models.MultiVectorConfig(comparator=models.MultiVectorComparator.MAX_SIM)
    params = models.VectorParams(size=DIMENSIONS, distance=models.Distance.COSINE, multivector_config=rows, datatype=datatype)
    stored = {number: tokens(number) for number in range(POINTS)}
    with Server() as server:
        client = connect(server, "rest")
        client.create_collection(
            "c",
            {"tokens": params},
            sparse_vectors_config={"words": models.SparseVectorParams()},
            hnsw_config=models.HnswConfigDiff(full_scan_threshold=10),
        )
        points = [models.PointStruct(id=at, vector={"tokens": of.tolist()}, payload={"even": at % 2 == 0}) for at, of in stored.items()]
        client.upsert("c", points)
        check(client, "c", stored)

        words = models.SparseVector(indices=[1], values=[1])
        client.update_vectors("c", [models.PointVectors(id=number, vector={"words": words}) for number in stored])
        assert client.get_collection("c").indexed_vectors_count >= POINTS
        server.restart("term")
        stored[3] = tokens(5_007)
        client.update_vectors("c", [models.PointVectors(id=3, vector={"tokens": stored[3].tolist()})])
        client.delete("c", [7])
        del stored[7]
        server.restart("kill")
        check(client, "c", stored)

        snapshot = client.create_snapshot("c").name
        client.recover_snapshot("copy", f"c/{snapshot}")
        check(client, "copy", stored)
