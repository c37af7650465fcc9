"""Deleted points leave the data directory within a week, and files that may still be needed stay."""

import contextlib
import os
import pathlib
import random
import shutil
import struct
import time

import pytest
from deployment import connect_nodes, eventually, start, stop, wait_for_voters
from node import Clock
from rest_calls import call

DAY_S = 86_400
SCHEDULED, ERASED = "scheduled the erasure", "erased deleted points"
# The collection stays below all thresholds for reclaiming disk space.
COUNT = 60


def point(number, seed=0):
    """Returns a point with random values, which compression leaves as they are. The first point has the largest `n`."""
    rng = random.Random(f"{number} {seed}")
    sparse = {"indices": [7, rng.randrange(2**30, 2**32)], "values": [1, 1]}
    payload = {"word": "".join(chr(rng.randrange(0x4E00, 0x9F00)) for _ in range(8)), "n": (COUNT - number << 56) + rng.getrandbits(56)}
    return {"id": number, "vector": {"dense": [rng.randrange(2**24) for _ in range(256)], "sparse": sparse}, "payload": payload}


def traces(node, point):
    """Returns the directories that have parts of a point, each with the name of the part."""
    parts = {
        "word": point["payload"]["word"][1:-1].encode(),
        "n": struct.pack("<Q", point["payload"]["n"] + 2**63),
        "dense": struct.pack("<8f", *point["vector"]["dense"][:8]),
        "sparse": struct.pack("<I", point["vector"]["sparse"]["indices"][1]),
    }
    found = set()
    for path in (pathlib.Path(directory, name) for directory, _, names in os.walk(node.storage) for name in names):
        with contextlib.suppress(FileNotFoundError):
            data = path.read_bytes()
            found |= {(path.relative_to(node.storage).parts[0], name) for name, part in parts.items() if part in data}
    return found


def wait_for_log(nodes, text, count):
    eventually(lambda: all(node.log_path.read_text().count(text) >= count for node in nodes))


@pytest.mark.parametrize("kind", ["closed shard", "cluster with archive"])
def test_deleted_and_overwritten_points_are_erased_within_a_week(site, tmp_path, kind):
    clock = Clock(tmp_path / "clock")
    environment = {"LD_PRELOAD": str(Clock.build(tmp_path)), "QUIVER_TEST_CLOCK": str(clock.path)}
    # Scrubbing writes a checkpoint even for a small shard.
    settings = {"LOG_LEVEL": "info,quiver_control::erasure=debug", "STORAGE__SCRUB_INTERVAL_S": 1}
    if kind == "closed shard":
        nodes = [site.node(settings, environment=environment)]
        start(*nodes)
    else:
        settings |= {"BACKUPS__PATH": tmp_path, "BACKUPS__ARCHIVE_INTERVAL_S": 1}
        nodes = connect_nodes([site.node(settings, environment=environment) for _ in range(3)])
        start(*nodes)
        wait_for_voters(nodes)
    first = nodes[0]
    vectors = {"vectors": {"dense": {"size": 256, "distance": "Dot"}}, "sparse_vectors": {"sparse": {}}}
    call(first, "PUT", "/collections/c", vectors | {"shard_number": 1, "replication_factor": len(nodes)})
    for name, schema in [("word", "keyword"), ("n", "integer")]:
        call(first, "PUT", "/collections/c/index?wait=true", {"field_name": name, "field_schema": schema})
    call(first, "PUT", "/collections/c/points?wait=true", {"points": [point(number) for number in range(COUNT)]})
    indexed = {("index", "word"), ("index", "n"), ("index", "sparse")}
    eventually(lambda: all(traces(node, point(0)) >= indexed for node in nodes))
    stop(*nodes)
    for node in nodes:
        node.settings["STORAGE__SCRUB_INTERVAL_S"] = 0
    start(*nodes)
    first.delete("c", [0])
    call(first, "PUT", "/collections/c/points?wait=true", {"points": [point(1, seed=1)]})
    assert traces(first, point(0)) >= indexed | {("kvdb", "word"), ("kvdb", "dense"), ("raftdb", "word"), ("raftdb", "dense")}

    passes = {node: node.log_path.read_text().count(SCHEDULED) for node in nodes}
    clock.set(6 * DAY_S)
    for node, count in passes.items():
        wait_for_log([node], SCHEDULED, count + 1)
    if kind == "closed shard":
        first.restart("term")
        assert first.metric("quiver_replicas_closed") == 1
    clock.set(7 * DAY_S)
    eventually(lambda: not any(traces(node, point(number)) for node in nodes for number in (0, 1)))
    wait_for_log(nodes, ERASED, 1)

    for node in nodes:
        node.kill()
    start(*nodes)
    kept = [point(1, seed=1)] + [point(number) for number in range(2, COUNT)]
    query = {"query": {"indices": [7], "values": [1]}, "using": "sparse", "filter": {"must": {"key": "n", "range": {"gt": 0}}}}
    query |= {"limit": COUNT, "with_vector": True, "with_payload": True}
    for node in nodes:
        found = eventually(lambda node=node: call(node, "POST", "/collections/c/points/query", query))["points"]
        assert [{key: one[key] for key in kept[0]} for one in sorted(found, key=lambda one: one["id"])] == kept


def test_an_erasure_goes_on_soon_after_the_archive_has_caught_up(site, tmp_path):
    clock = Clock(tmp_path / "clock")
    environment = {"LD_PRELOAD": str(Clock.build(tmp_path)), "QUIVER_TEST_CLOCK": str(clock.path)}
    settings = {"LOG_LEVEL": "info,quiver_control::erasure=debug", "BACKUPS__PATH": tmp_path, "BACKUPS__ARCHIVE_INTERVAL_S": 3_600}
    start(node := site.node(settings, environment=environment))
    call(node, "PUT", "/collections/c", {"vectors": {"dense": {"size": 256, "distance": "Dot"}}, "sparse_vectors": {"sparse": {}}})
    call(node, "POST", "/backups")
    call(node, "PUT", "/collections/c/points?wait=true", {"points": [point(number) for number in range(COUNT)]})
    node.delete("c", [0])
    wait_for_log([node], SCHEDULED, 1)
    clock.set(6 * DAY_S)
    wait_for_log([node], SCHEDULED, 2)
    clock.set(7 * DAY_S)
    wait_for_log([node], "keeps its log for the archive", 1)
    assert traces(node, point(0))
    call(node, "POST", "/backups")
    eventually(lambda: not traces(node, point(0)))


def test_a_copy_deletes_the_unfinished_snapshots_of_its_original_only_after_a_crash(site, tmp_path):
    settings = {"STORAGE__SNAPSHOTS_PATH": tmp_path}
    start(original := site.node(settings))
    original.create("c")
    call(original, "POST", "/collections/c/snapshots")
    (work,) = [path for path in (tmp_path / "tmp").iterdir() if path.is_dir()]
    (work / "unfinished.part").touch()
    start(copy := site.node(settings, original.snapshot()))
    assert (work / "unfinished.part").exists()
    original.kill()
    copy.restart("term")
    assert not list((tmp_path / "tmp").iterdir())


def test_data_that_was_set_aside_stays_while_a_replica_has_failed(site):
    node, _, _ = site.cluster()
    node.create("c")
    stop(node)
    (aside := node.storage / "damaged-1-1").mkdir()
    # No shard can open while a file is in the place of this directory.
    shutil.rmtree(node.storage / "index", ignore_errors=True)
    (node.storage / "index").touch()
    start(node)
    eventually(lambda: node.metric("quiver_replicas_failed") == 1)
    # The node checks every two seconds.
    time.sleep(3)
    assert aside.exists()
    (node.storage / "index").unlink()
    eventually(lambda: not aside.exists())
