"""A search finds every stored point, whatever has happened to the index."""

import operator
import time

import numpy as np
import pytest
from deployment import eventually, start, stop
from graphs import COUNT, HEALED, INDEX, Collection, nearest, surroundings, vectors
from rest_calls import call
from test_restores import snapshot, upload


@pytest.fixture
def node(site, tmp_path):
    # With one thread, a sweep lasts long enough for the next request to arrive during it.
    start(node := site.node({"BACKUPS__PATH": tmp_path, "STORAGE__PERFORMANCE__MAX_INDEXING_THREADS": 1}))
    return node


@pytest.fixture
def c(node):
    return Collection(node).create(vectors(COUNT, 1))


def test_points_that_are_deleted_during_a_sweep_do_not_cut_off_the_graph(node):
    """A client cannot see when a sweep runs, so there are several attempts."""
    for attempt in range(5):
        rows = vectors(10_000, attempt)
        c = Collection(node, f"attempt-{attempt}").create(rows)
        # A sweep reaches these last, and they are too few to start another one.
        last = range(len(rows) - 100, len(rows))
        c.delete(sorted({*surroundings(rows, last), *range(500)}))
        for part in range(3):
            c.delete(last[part::3])
        # The end of a sweep would repair a graph that is cut off before.
        time.sleep(0.3)
        c.upsert(last, rows[last] + 1)
        c.assert_finds([*list(c.points)[::20], *last])
    node.restart("term")
    c.assert_finds(list(c.points)[::20])


@pytest.mark.parametrize("on_disk", [False, True])
def test_points_that_are_updated_while_their_neighbors_are_overwritten(node, on_disk):
    rows = vectors(8_000, 0)
    c = Collection(node).create(rows, on_disk)
    updated = range(len(rows) - 100, len(rows))
    # These are enough to be linked in bulk. The sweep alternates with that, so it is still running during the updates.
    neighbors = surroundings(rows, updated)
    rows[neighbors] = vectors(len(neighbors), 50)
    best = nearest(rows, updated, 10)

    def assert_good_results():
        hits = c.search(rows[updated].tolist(), limit=10)
        poor = sum(len(expected & set(found)) < 5 for expected, found in zip(best, hits, strict=True))
        assert not poor, f"{poor} searches lack most of their ten best points"

    c.upsert(neighbors, rows[neighbors])
    for part in range(3):
        c.set_sparse(updated[part::3])
    assert_good_results()
    c.wait_for_index()
    assert_good_results()
    c.assert_finds([*neighbors, *updated])


def test_moved_points_after_a_restart(node, c):
    c.move_some()
    node.restart("term")
    c.assert_finds()


def test_moved_points_in_a_fork(node, c):
    c.move_some()
    call(node, "PUT", "/collections/fork", {"init_from": {"collection": "c", "fork": True}})
    call(node, "POST", "/collections/fork/wake", {})
    Collection(node, "fork", c.points).assert_finds()


def test_moved_points_in_a_snapshot_that_another_node_recovers(site, node, c):
    c.move_some()
    start(other := site.node())
    upload(other, "c", snapshot(node))
    Collection(other, "c", c.points).assert_finds()


def test_moved_points_after_the_codes_are_renewed(node, c):
    c.move_some()
    # These move the mean far from the center of the codes.
    c.upsert(range(COUNT, COUNT + 2_000), vectors(2_000, 2) + 200)
    eventually(lambda: "the vectors were quantized again" in node.log_path.read_text())
    c.assert_finds(range(COUNT))


def test_an_ivf_index_keeps_the_points_that_get_a_sparse_vector(node):
    c = Collection(node)
    c.create(vectors(COUNT, 1), on_disk=True, is_ivf=True)
    # Otherwise, points that have left the index would soon be back.
    c.set_indexing(False)
    c.set_sparse(c.points)
    missing = c.missing(range(0, COUNT, 10), indexed_only=True, hnsw_ef=4)
    assert not missing, f"{len(missing)} points are not found by their own vectors"
    c.assert_uses_index(hnsw_ef=4)
    assert not node.metric(HEALED)


def default_ef(c):
    return c.plan(hnsw_ef=None)["hnsw_ef"]


def expected_distances(c):
    return c.plan()["steps"][0]["expected_distances"]


def code_bytes(c):
    parts = call(c.node, "GET", f"{c.path}/memory")["components"]
    return sum(part["codes"]["memory_bytes"] for part in parts if part["kind"] == "vector_index")


@pytest.mark.parametrize(
    ("change", "measure", "compare"),
    [
        ({"hnsw_config": {"ef_construct": INDEX["ef_construct"] + 16}}, default_ef, operator.gt),
        ({"hnsw_config": {"m": INDEX["m"] + 2}}, expected_distances, operator.gt),
        ({"quantization_config": {"product": {"compression": "x8"}}}, code_bytes, operator.lt),
    ],
    ids=["ef_construct", "m", "quantization"],
)
def test_the_old_index_serves_until_the_new_one_is_complete(c, change, measure, compare):
    """`measure` tells the two indexes apart."""

    def waiting():
        """Returns how many points the new index lacks, and checks that an index serves."""
        missing = c.missing(range(0, COUNT, 30), indexed_only=True)
        assert not missing, f"{len(missing)} points are not in the index"
        c.assert_uses_index()
        return c.info()["update_queue"]["length"]

    old = measure(c)
    # This postpones a rebuild that needs new links, which might otherwise end before the first search.
    c.set_indexing(False)
    call(c.node, "PATCH", c.path, change)
    waiting()
    c.node.restart("term")
    waiting()
    c.set_indexing(True)
    eventually(lambda: waiting() == 0)
    assert compare(measure(c), old), "nothing waits, but the old index serves"
    c.assert_finds()


def test_earlier_versions_of_a_popular_point_do_not_slow_down_its_searches(node):
    c = Collection(node).create(vectors(30_000, 1))
    usual = c.plan(hnsw_ef=16)["visited"]
    # These are too few to start a sweep by their number.
    c.set_sparse([0], times=400)
    eventually(lambda: c.search([c.points[0]] * 20, hnsw_ef=16) and c.plan(hnsw_ef=16)["visited"] < 3 * usual)


@pytest.mark.parametrize("is_ivf", [False, True])
def test_binary_codes_hide_no_near_duplicates(node, is_ivf):
    rng = np.random.default_rng(5)
    noise = rng.standard_normal((2, 3_000, 4)) @ rng.standard_normal((2, 4, 64))
    rows = np.rint(1_000 * rng.standard_normal((2, 1, 64)) + 800 * noise / np.linalg.norm(noise, axis=2, keepdims=True))
    c = Collection(node).create(rows.reshape(-1, 64).astype(int), on_disk=is_ivf, is_ivf=is_ivf)
    call(node, "PATCH", c.path, {"quantization_config": {"binary": {}}})
    c.wait_for_index()
    assert len(c.missing(range(0, 6_000, 10), hnsw_ef=400)) == 0


def test_near_duplicates_on_disk_are_found_after_a_restart_and_further_writes(node):
    rng = np.random.default_rng(3)
    rows = np.rint(300 * rng.standard_normal((5, 128))[rng.integers(5, size=6_000)] + 5 * rng.standard_normal((6_000, 128))).astype(int)
    c = Collection(node).create(rows[:4_000], on_disk=True)
    stop(node)
    start(node)
    c.delete(range(0, 4_000, 2))
    c.upsert(range(4_000, 6_000), rows[4_000:])
    c.wait_for_index()
    assert len(c.missing(list(c.points)[::8], hnsw_ef=128)) <= 20


@pytest.mark.parametrize("center_count", [0, 1, 3])
@pytest.mark.parametrize(("one_in", "scale", "missing_max"), [(1_000, 0, 20), (30, 0.3, 20), (10, 0.3, 20), (3, 0.75, 70)])
def test_hubs_hide_no_other_points(node, one_in, scale, missing_max, center_count):
    """The hubs lie around the origin or other centers, and are nearer to each ordinary vector than almost all others are.

    Random directions and a small `m` make this as hard as it can be. Without the rules for hubs, at least 130 points are missing.
    """
    rng = np.random.default_rng(4)
    rows = rng.standard_normal((COUNT, 256))
    rows *= 1_000 / np.linalg.norm(rows, axis=1, keepdims=True)
    rows[::one_in] *= scale
    if center_count:
        rows += rng.choice(200 * rng.standard_normal((center_count, 256)), COUNT)
    c = Collection(node).create(np.rint(rows).astype(int))
    c.assert_uses_index()
    assert len(c.missing([n for n in range(0, COUNT, 7) if n % one_in])) <= missing_max


def embeddings(count, seed):
    """Returns vectors of one length whose nearest neighbors have a cosine of about 0.45, like those of sentences."""
    rows = np.random.default_rng(seed).standard_normal((count, 56)) @ np.random.default_rng(0).standard_normal((56, 256))
    return np.rint(1_000 * rows / np.linalg.norm(rows, axis=1, keepdims=True)).astype(int)


def test_hubs_that_come_later_hide_no_older_points(node):
    """They hide 300 of these 429 points before the audit. With so small an `m`, their rows have no room for all."""
    c = Collection(node).create(embeddings(COUNT, 1))
    c.upsert(range(COUNT, COUNT + 600), embeddings(600, 2) * 2 // 3)
    c.wait_for_index()
    c.assert_uses_index()
    assert len(c.missing(range(0, COUNT, 7))) <= 120


def test_a_hub_that_comes_later_is_found_by_all_queries(node):
    c = Collection(node).create(embeddings(COUNT, 1))
    c.upsert([COUNT], np.zeros((1, 256), int))
    c.wait_for_index()
    c.assert_uses_index()
    queries = embeddings(200, 3).tolist()
    wanted, found = (sum(COUNT in hits for hits in c.search(queries, limit=10, exact=exact)) for exact in (True, False))
    assert wanted > 150 and found >= 0.95 * wanted
