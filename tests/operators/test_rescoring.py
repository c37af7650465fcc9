"""Searches whose vectors are on disk read few of them, and give the same results as if each shard had rescored by itself."""

import concurrent.futures
import contextlib
import re
import threading
import time

import jwt
import numpy as np
import pytest
from deployment import eventually, start, stop, wait_for_zero
from rest_calls import call

COUNT, DIM = 4_800, 32
#: Shards share their rescoring only while their vectors do not count as cached, which is sure only until those are flushed.
UNCACHED = {"STORAGE__VECTOR_CACHE_MB": 0, "STORAGE__CHECKPOINT_INTERVAL_S": 3_600}
#: With any quantization parameter, each shard rescores its own candidates.
SEPARATELY = {"params": {"quantization": {"oversampling": 1.001}}}
VECTORS, QUERIES = (np.random.default_rng(count).integers(-50, 50, (count, DIM)) for count in (COUNT, 10))
RNG = np.random.default_rng(0)
EVEN = {"must": [{"key": "even", "match": {"value": True}}]}
#: After this many reads from the page cache, the vectors of a node count as cached.
CACHED_READS = 1_024


def create(node, name, shards, distance="Euclid", is_ivf=False, **options):
    index = {"m": 8, "ef_construct": 32, "full_scan_threshold": 10, "on_disk": is_ivf}
    config = {"vectors": {"size": DIM, "distance": distance, "on_disk": is_ivf}, "hnsw_config": index, "shard_number": shards}
    call(node, "PUT", f"/collections/{name}", config | {"replication_factor": 1} | options)
    call(node, "PUT", f"/collections/{name}/index?wait=true", {"field_name": "even", "field_schema": "bool"})


def write(node, name, ids, vectors, key=None, payload=lambda n: {"even": n % 2 == 0}):
    batch = {"ids": list(ids), "vectors": vectors.tolist(), "payloads": list(map(payload, ids))}
    call(node, "PUT", f"/collections/{name}/points?wait=true", {"batch": batch, "shard_key": key})


def fill(node, name, vectors=VECTORS, **options):
    write(node, name, range(len(vectors)), vectors, **options)

    def backlog():
        info = call(node, "GET", f"/collections/{name}")
        return abs(info["points_count"] - info["indexed_vectors_count"]) + (info["status"] != "green")

    wait_for_zero(backlog)


def search(node, name, query, **options):
    return call(node, "POST", f"/collections/{name}/points/query", {"query": query.tolist()} | options)["points"]


def total_reads(nodes):
    return sum(float(n) for node in nodes for n in re.findall(r"(?m)^quiver_vector_reads_total\S* (.*)$", node.page("/metrics")))


def reads(nodes, name, count=32, **options):
    """Returns the number of vectors that a search reads. It is the median, because a shard may also measure its recall."""
    # Threads keep the vectors that they have just read, so no query is repeated.
    queries = RNG.integers(-50, 50, (count, DIM))
    return np.median(np.diff([search(nodes[0], name, query, **options) and total_reads(nodes) for query in queries]))


def assert_fewer_reads(nodes, name, share, **options):
    """Asserts that a search reads less than this share of the vectors that the shards would read separately."""
    assert_below(nodes, reads(nodes, name, **options), share * reads(nodes, name, **options | SEPARATELY))


def assert_below(nodes, count, limit):
    """Compares two numbers of reads. It may skip the rest of the test."""
    # A node also flushes when any shard has spent a second on applying writes, which a test cannot prevent on an overloaded machine.
    if count >= limit and any((node.metric('quiver_vector_reads_total{source="page_cache"}') or 0) >= CACHED_READS for node in nodes):
        pytest.skip("the vectors were flushed and count as cached, so the shards need not share their rescoring")
    assert 0 < count < limit


def assert_exact_scores(hits, query, distance="Euclid", vectors=VECTORS):
    found = vectors[[hit["id"] for hit in hits]]
    lengths = np.linalg.norm(found, axis=1) * np.linalg.norm(query)
    scores = {"Euclid": np.linalg.norm(found - query, axis=1), "Dot": found @ query, "Cosine": found @ query / lengths}
    assert [hit["score"] for hit in hits] == pytest.approx(scores[distance], rel=1e-5)


def pages(node, name, query, **options):
    hits = [hit for offset in (0, 10, 20) for hit in search(node, name, query, offset=offset, **options)]
    assert len({(hit["id"], hit["score"]) for hit in hits}) == 30
    return hits


def assert_same_results(node, name, query, **options):
    hits = search(node, name, query, limit=30, **options)
    assert hits == search(node, name, query, limit=30, **options | SEPARATELY)
    assert sorted(hits, key=repr) == sorted(pages(node, name, query, **options), key=repr)
    return hits


@contextlib.contextmanager
def never_idle(node):
    """Keeps writing to another collection, because a node flushes its vectors after a few seconds without writes."""
    config = {"vectors": {"size": 2, "distance": "Dot"}, "hnsw_config": {"m": 0}}
    call(node, "PUT", "/collections/busy", config)

    def keep_writing():
        while not is_done.wait(0.3):
            node.write("busy", [0])

    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        is_done = threading.Event()
        writing = pool.submit(keep_writing)
        try:
            yield
        finally:
            is_done.set()
            writing.result()


@pytest.fixture
def server(site):
    start(node := site.node(UNCACHED))
    with never_idle(node):
        yield node


@pytest.mark.parametrize(("distance", "is_ivf"), [("Cosine", False), ("Dot", False), ("Euclid", True)])
def test_four_shards_read_about_as_much_as_one(server, distance, is_ivf):
    for name, shards in {"one": 1, "four": 4}.items():
        create(server, name, shards, distance, is_ivf)
        fill(server, name)
    for query in QUERIES[:4]:
        for condition in (None, EVEN):
            assert_exact_scores(assert_same_results(server, "four", query, filter=condition), query, distance)
    assert_below([server], reads([server], "four"), min(2 * reads([server], "one"), reads([server], "four", **SEPARATELY) / 2))


def test_remote_shards_with_batches_and_prefetches(site):
    nodes = site.cluster(UNCACHED)
    node = nodes[0]
    create(node, "c", 4)
    fill(node, "c")

    def batch(options):
        a, b = ({"query": query.tolist(), "limit": 20} | options for query in QUERIES[:2])
        searches = [a, b | {"filter": EVEN}, a | {"query": 7}, a | {"score_threshold": 150}, b | {"prefetch": a}]
        searches += [{"prefetch": [a, b], "query": {"fusion": "dbsf"}}, a | {"query": {"nearest": 7, "mmr": {"candidates_limit": 30}}}]
        return call(node, "POST", "/collections/c/points/query/batch", {"searches": searches})

    separate_reads = reads(nodes, "c", **SEPARATELY)
    # After a start, no vectors count as cached. The first searches read too few of them to change that.
    stop(*nodes)
    start(*nodes)
    asked = list(zip(nodes, QUERIES, strict=False))
    hits = [eventually(lambda one=one, query=query: search(one, "c", query, limit=30, with_payload=True)) for one, query in asked]
    batch_hits = batch({})
    # A start reads some vectors in the background.
    eventually(lambda: total_reads(nodes) == (time.sleep(2) or total_reads(nodes)))
    try:
        for with_payload in (False, True):
            assert_below(nodes, reads(nodes, "c", count=8, with_payload=with_payload), separate_reads / 2)
    finally:
        # The results must be right even if the comparison of reads is skipped.
        assert batch_hits == batch(SEPARATELY)
        for (one, query), found in zip(asked, hits, strict=True):
            assert found == assert_same_results(one, "c", query, with_payload=True)
            assert_exact_scores(found, query)


def test_a_tenant_ranks_the_prefetched_points_of_all_shards(site):
    key = "a key that is long enough to sign tokens"
    start(node := site.node(UNCACHED | {"SERVICE__API_KEY": key, "SERVICE__JWT_RBAC": "true"}))
    node.headers = {"api-key": key}
    create(node, "c", 4)
    fill(node, "c", VECTORS[:200], payload=lambda n: {"owner": "ann" if n % 4 else "bob"})
    options = {"prefetch": {"query": QUERIES[1].tolist(), "limit": 20}}
    expected = search(node, "c", QUERIES[0], filter={"must": [{"key": "owner", "match": {"value": "ann"}}]}, **options)
    node.headers = {"api-key": jwt.encode({"access": [{"collection": "c", "access": "r", "payload": {"owner": "ann"}}]}, key)}
    assert search(node, "c", QUERIES[0], **options) == expected


def test_shard_keys_with_repeated_ids_and_ties(server):
    create(server, "c", 1, sharding_method="custom")
    vectors = VECTORS[: COUNT // 4].copy()
    vectors[:15], vectors[100:200] = QUERIES[:2]
    for key, own in enumerate([vectors, vectors, vectors + 1, vectors[::-1]]):
        call(server, "PUT", "/collections/c/shards", {"shard_key": key})
        fill(server, "c", own, key=key)
    for query in QUERIES[:5]:
        for keys in (None, [0, 1], [2, 3]):
            assert_same_results(server, "c", query, shard_key=keys)
    assert_fewer_reads([server], "c", 0.75)


def test_excluded_ids_give_the_same_results(server):
    create(server, "c", 4)
    fill(server, "c")
    for query in QUERIES:
        assert_same_results(server, "c", query, filter={"must_not": [{"has_id": [hit["id"] for hit in search(server, "c", query)]}]})


def test_pages_do_not_overlap_if_many_scores_are_equal(server):
    vectors = (VECTORS > 33) + np.eye(DIM)[0]
    create(server, "c", 4, "Dot")
    fill(server, "c", vectors[20:])
    for query in vectors[:20]:
        pages(server, "c", query)


def test_points_that_change_between_the_rounds(server):
    create(server, "c", 4)
    fill(server, "c")
    shared, separate = reads([server], "c", filter=EVEN), reads([server], "c", filter=EVEN, **SEPARATELY)
    query = QUERIES[0]
    ids = [hit["id"] for hit in search(server, "c", query, filter=EVEN)]

    def change():
        for _ in range(30):
            # They are even closer while they do not match.
            write(server, "c", ids, (VECTORS[ids] + query) // 2, payload=lambda _: {"even": False})
            call(server, "POST", "/collections/c/points/delete?wait=true", {"points": ids[:3]})
            write(server, "c", ids, VECTORS[ids])

    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        changing = pool.submit(change)
        while not changing.done():
            hits = search(server, "c", query, filter=EVEN)
            assert len({hit["id"] for hit in hits}) == 10
            assert_exact_scores(hits, query)
        changing.result()
    assert_below([server], shared, separate / 2)


def test_a_broad_geo_filter_reads_only_its_matches(server):
    # With fewer points, the filter is evaluated before the search.
    vectors = np.random.default_rng(0).integers(-50, 50, (9_000, DIM))
    create(server, "c", 1)
    call(server, "PUT", "/collections/c/index?wait=true", {"field_name": "at", "field_schema": "geo"})
    fill(server, "c", vectors, payload=lambda n: {"at": {"lat": n % 2, "lon": 0}})
    near = {"must": [{"key": "at", "geo_radius": {"center": {"lat": 0, "lon": 0}, "radius": 1000}}]}
    for query in QUERIES:
        hits = search(server, "c", query, filter=near)
        assert [hit["id"] % 2 for hit in hits] == [0] * 10
        assert_exact_scores(hits, query, vectors=vectors)
    assert_fewer_reads([server], "c", 0.75, filter=near)
