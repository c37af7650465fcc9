"""A node repairs the graphs that an earlier release has damaged. tests/compat/make_damaged_graphs.py describes the data."""

import re
import tarfile
import time

import pytest
import zstandard
from deployment import eventually, start
from graphs import HEALED, Collection
from rest_calls import call
from test_restores import COMPAT, upload

NAMES, COUNT = ["cut-off", "moved"], 2_100
SOON_S = 30


@pytest.fixture
def data(tmp_path):
    with zstandard.open(COMPAT / "damaged-graphs.tar.zst") as file, tarfile.open(fileobj=file, mode="r|") as tar:
        tar.extractall(tmp_path)
    return tmp_path


@pytest.fixture
def upgraded(site, data):
    start(node := site.node({"BACKUPS__PATH": data / "archive"}, snapshot=data / "storage"))
    return node


def assert_repaired(node, name):
    """Waits until the graph leads to every point, without any write."""
    points = call(node, "POST", f"/collections/{name}/points/scroll", {"limit": COUNT + 1, "with_vector": ["dense"]})["points"]
    c = Collection(node, name, {point["id"]: point["vector"]["dense"] for point in points})
    assert len(c.points) == COUNT
    until = time.monotonic() + SOON_S
    while missing := c.missing(indexed_only=True):
        assert time.monotonic() < until, f"{len(missing)} points of {name} are not found by their own vectors"
        time.sleep(1)
    c.wait_for_index()
    c.assert_uses_index()


def test_a_data_directory(upgraded):
    for name in NAMES:
        assert_repaired(upgraded, name)
    eventually(lambda: upgraded.metric(HEALED) > 0)


@pytest.mark.parametrize("name", NAMES)
def test_a_cold_shard(upgraded, name):
    assert call(upgraded, "GET", f"/collections/{name}-cold")["cold"]["points_count"] == COUNT
    assert_repaired(upgraded, f"{name}-cold")


def test_a_cold_shard_that_is_only_read_is_repaired_once(upgraded):
    assert_repaired(upgraded, "cut-off-cold")
    eventually(lambda: "cut-off-cold" in "".join(line for line in upgraded.log_path.read_text().splitlines() if "could not reach" in line))
    healed = upgraded.metric(HEALED)
    upgraded.offload("cut-off-cold")
    assert_repaired(upgraded, "cut-off-cold")
    # The node reports what it has found within a second.
    time.sleep(2.5)
    assert upgraded.metric(HEALED) == healed


@pytest.mark.parametrize("name", NAMES)
def test_a_snapshot_on_the_node_that_has_sealed_it(upgraded, data, name):
    upload(upgraded, "recovered", (data / f"{name}.snapshot").read_bytes())
    assert_repaired(upgraded, "recovered")


@pytest.mark.parametrize("name", NAMES)
def test_a_snapshot_on_another_node(site, data, name):
    start(node := site.node())
    upload(node, name, (data / f"{name}.snapshot").read_bytes())
    assert_repaired(node, name)
    assert not node.metric(HEALED)


def test_a_restart_does_not_forget_new_settings_for_an_index_of_an_earlier_release(site):
    with zstandard.open(COMPAT / "release-6.tar.zst") as file, tarfile.open(fileobj=file, mode="r|") as tar:
        tar.extractall((node := site.node({"BACKUPS__PATH": "archive"})).scratch)
    start(node)
    c = Collection(node, "graph")
    c.wait_for_index()
    c.set_indexing(False)
    call(node, "PATCH", c.path, {"hnsw_config": {"ef_construct": 77}})
    node.restart("kill")
    eventually(lambda: c.set_indexing(True) or re.search('was rebuilt.*"graph"', node.log_path.read_text()))
