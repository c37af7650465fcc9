"""A node restarts while a shard that has woken has no quorum."""

import time

import pytest
from deployment import TEN, assert_points, connect_nodes, eventually, kill, start, stop, wait_for_voters
from rest_calls import Refused, call

#: A node waits this long for a shard without a quorum.
QUORUM_WAIT_S = 60


def restart_with_archive(nodes, path):
    for node in nodes:
        stop(node)
        node.settings["BACKUPS__PATH"] = path
        start(node)


@pytest.mark.parametrize("replicas", [2, 3])
def test_a_node_does_not_wait_for_others_to_load_an_image(site, tmp_path, tmp_path_factory, replicas):
    reader, *others = nodes = connect_nodes([site.node({"BACKUPS__PATH": tmp_path}) for _ in range(replicas)])
    start(*nodes)
    wait_for_voters(nodes)
    reader.create("books")
    reader.offload("books")
    restart_with_archive(others, tmp_path_factory.mktemp("empty"))
    with pytest.raises(Refused):
        call(others[0], "POST", "/collections/books/wake?timeout=5", {})
    eventually(lambda: [node.metric("quiver_replicas") for node in nodes] == [1] + [0] * len(others))

    kill(reader)
    began = time.monotonic()
    start(reader)
    assert time.monotonic() - began < QUORUM_WAIT_S

    restart_with_archive(others, tmp_path)
    assert_points(nodes, "books", TEN)


def test_a_node_waits_for_a_stopped_node_that_has_loaded_the_image(site, tmp_path):
    nodes = site.cluster({"BACKUPS__PATH": tmp_path})
    call(nodes[0], "PUT", "/collections/books", {"vectors": {"size": 2, "distance": "Dot"}, "shard_number": 1, "replication_factor": 2})
    nodes[0].write("books", TEN)
    nodes[0].offload("books")
    nodes[0].write("books", [10])
    eventually(lambda: sum(node.metric("quiver_replicas") for node in nodes) == 2)
    first, second = (node for node in nodes if node.metric("quiver_replicas"))

    kill(first, second)
    first.spawn()
    eventually(lambda: "catching up" in first.page("/readyz") or first.is_ready())
    time.sleep(3)
    assert not first.is_ready()

    start(first, second)
    assert_points([first, second], "books", [*TEN, 10])
