"""Volumes that are rolled back, restored, copied, or started at other addresses."""

import contextlib
import itertools
import shutil
import time

import pytest
from deployment import TEN, assert_points, connect_nodes, eventually, kill, set_bootstrap, start, stop, wait_for_voters
from rest_calls import Refused, call

both_kinds_of_snapshots = pytest.mark.parametrize("how", ["live", "stopped"])


@pytest.fixture
def nodes(site):
    """Three nodes, each with a replica of the ten points of `books`."""
    nodes = site.cluster()
    nodes[0].create("books")
    assert_points(nodes, "books", TEN)
    return nodes


def snapshots_of(nodes, how):
    if how == "stopped":
        stop(*nodes)
    snapshots = [node.snapshot() for node in nodes]
    start(*nodes)
    return snapshots


def let_commits_reach_the_disk():
    """A replica records its committed entries up to 0.1 s late, and nothing shows when it has."""
    time.sleep(0.5)


def served(node, name):
    """Returns the IDs or the error with which a node responds, or None if it is unavailable."""
    try:
        return node.ids(name)
    except ConnectionError:
        return None
    except Refused as refusal:
        return None if refusal.status == 503 else refusal


def assert_diverges(node, name, go_on, present=None):
    """Starts a node that has another history, and calls `go_on` with 0, 1, ... until the node has noticed."""
    rounds = itertools.count()

    def has_noticed():
        go_on(next(rounds))
        # Until then it may pass a read on to the other nodes, which have the `present` IDs.
        ids = served(node, name)
        assert ids in (None, present), f"it serves {ids}"
        assert node.is_alive()
        return "diverged" in node.page("/readyz")

    node.spawn()
    eventually(has_noticed)
    assert_diverged(node)
    assert node.metric("quiver_diverged") == 1


def assert_diverged(node):
    eventually(lambda: "diverged" in node.page("/readyz") and (node.storage / "diverged").exists())
    for local in (False, True):
        with pytest.raises(Refused, match="503: .*diverged"):
            node.ids("books", local=local)
    assert not node.is_ready()


@both_kinds_of_snapshots
def test_volumes_of_different_moments_never_mix_collections(nodes, how):
    a, b, c = nodes
    snapshots = snapshots_of(nodes, how)[:2]
    c.create("ann")
    assert_points(nodes, "ann", TEN)
    let_commits_reach_the_disk()
    snapshots.append(c.snapshot(how))
    for node, snapshot in zip(nodes, snapshots, strict=True):
        node.restore_volume(snapshot)
    start(a, b)
    a.create("bob", [100])

    def go_on(number):
        a.write("bob", [100])
        eventually(lambda: call(a, "PATCH", "/collections/books", {"metadata": {"round": number}}))

    assert_diverges(c, "ann", go_on)
    assert_points([a, b], "bob", [100])
    assert a.collections() == b.collections() == ["bob", "books"]


@both_kinds_of_snapshots
def test_a_node_with_writes_that_the_others_lost_serves_nothing_and_has_two_ways_out(site, nodes, how):
    a, b, c = nodes
    end = kill if how == "live" else stop
    # After a full stop, both histories begin with an election, so they count the same number of terms.
    end(*([b] if how == "live" else nodes))
    snapshot = c.snapshot()
    start(a, c)
    a.write("books", [10])
    assert_points([a, c], "books", [*TEN, 10])
    let_commits_reach_the_disk()
    end(a, c)
    c.restore_volume(snapshot)
    start(b, c)
    # The new log becomes longer than the old one.
    for _ in range(5):
        b.write("books", [20])

    assert_diverges(a, "books", lambda _: b.write("books", [20]), present=[*TEN, 20])
    assert_points([b, c], "books", [*TEN, 20])
    stop(a)
    a.spawn()
    assert_diverged(a)
    stop(a)

    # A standalone server can read the writes that only this volume has.
    reader = site.node(snapshot=a.snapshot(), arguments=["--timeline", "rescue"])
    start(reader)
    assert_points([reader], "books", [*TEN, 10])

    # The node can give up its data and join again.
    (a.storage / "damaged").touch()
    start(a)
    wait_for_voters(nodes)
    eventually(lambda: [shard["state"] for shard in call(a, "GET", "/collections/books/cluster")["local_shards"]] == ["Active"])
    assert_points(nodes, "books", [*TEN, 20])


@both_kinds_of_snapshots
def test_a_follower_that_was_rolled_back_is_refilled_before_it_is_ready(nodes, how):
    snapshots = dict(zip(nodes, snapshots_of(nodes, how), strict=True))
    for number in range(10, 20):
        nodes[0].write("books", [number])
    assert_points(nodes, "books", list(range(20)))
    leader_id = eventually(lambda: call(nodes[0], "GET", "/collections/books/cluster")["local_shards"][0].get("leader"))
    follower, other, leader = sorted(nodes, key=lambda node: node.peer_id() == leader_id)
    follower.restore_volume(snapshots[follower])
    start(follower)

    assert follower.ids("books", local=True) == list(range(20))
    stop(other)
    leader.write("books", [20])
    assert_points([leader, follower], "books", list(range(21)))


def delete_points_of(copies):
    """Deletes the points through each copy, unless it has refused to start."""
    eventually(lambda: all(copy.is_ready() or not copy.is_alive() for copy in copies))
    for copy in copies:
        if copy.is_alive():
            copy.delete("books", TEN)


def test_copies_cannot_change_a_cluster_that_has_never_flushed(site, nodes):
    copies = connect_nodes([site.node(snapshot=node.snapshot()) for node in nodes[:2]])
    for copy in copies:
        copy.spawn()
    delete_points_of(copies)

    assert_points(nodes[::-1], "books", TEN)
    wait_for_voters(nodes)
    assert all(copy.process.poll() and "--timeline" in copy.log_tail() for copy in copies)


def test_copies_cannot_change_a_cluster_during_its_rolling_restart(site, nodes):
    copies = connect_nodes([site.node(snapshot=snapshot) for snapshot in snapshots_of(nodes, "stopped")[:2]])
    # Each copy starts while its original is down, so it cannot tell that it is a copy.
    stop(nodes[0])
    copies[0].spawn()
    eventually(lambda: "bootstrap" in copies[0].page("/readyz") or "accepting requests" in copies[0].log_tail())
    with contextlib.suppress(Refused):
        call(copies[0], "POST", "/collections/books/points/delete", {"points": TEN})
    assert_points(nodes[1:], "books", TEN)
    start(nodes[0])
    stop(nodes[1])
    start(*copies)
    copies[1].delete("books", TEN)
    start(nodes[1])

    nodes[2].write("books", [10])
    assert_points(nodes, "books", [*TEN, 10])
    assert_points(copies, "books", [])
    wait_for_voters(nodes)


@pytest.mark.parametrize(("how", "addresses"), [("live", "same"), ("stopped", "new")])
def test_a_timeline_restores_the_newest_of_volumes_of_different_moments(nodes, how, addresses):
    a, b, c = nodes
    snapshots = snapshots_of(nodes, how)[:2]
    c.create("ann")
    c.write("books", [10])
    assert_points([c], "ann", TEN)
    assert_points([c], "books", [*TEN, 10])
    snapshots.append(c.snapshot(how))
    c.delete("books", TEN)
    for node, snapshot in zip(nodes, snapshots, strict=True):
        node.restore_volume(snapshot)
        node.arguments = ["--timeline", "restored"]
    if addresses == "new":
        connect_nodes(nodes)
    a.spawn()
    b.spawn()
    # The two older volumes are a majority, but they wait for the newest.
    eventually(lambda: all(c.uri.removeprefix("http://") in node.page("/readyz") for node in (a, b)))
    assert not a.is_ready() and not b.is_ready()
    start(*nodes)

    a.create("bob", [100])
    # Later starts wait for nobody, with or without the flag.
    kill(*nodes)
    b.arguments = []
    start(a, b)
    start(c)
    for name, ids in {"books": [*TEN, 10], "ann": TEN, "bob": [100]}.items():
        assert_points(nodes, name, ids)
    wait_for_voters(nodes)


@pytest.mark.parametrize("volumes", [3, 1])
def test_a_staging_copy_has_the_cold_tenants_and_is_isolated(site, tmp_path, volumes):
    archive, tenants = {"BACKUPS__PATH": tmp_path}, ["active", "cold", "untouched"]
    production = site.cluster(archive)
    production[0].create("shop", tenants=tenants)
    production[0].offload("shop", "cold", "untouched")
    assert_points(production, "shop", TEN, "active")
    production[0].command("backup", "create")
    staging = connect_nodes([site.node(archive, node.snapshot(), arguments=["--timeline", "staging"]) for node in production[-volumes:]])
    start(*staging)

    for tenant in tenants[:2]:
        assert_points(staging, "shop", TEN, tenant)
        staging[0].delete("shop", TEN[1:], tenant)
        production[0].write("shop", [10], tenant)
    for cluster, ids in [(staging, [0]), (production, [*TEN, 10])]:
        wait_for_voters(cluster)
        cluster[0].offload("shop")
        cluster[0].command("backup", "create")
        cluster[0].command("backup", "verify")
        for tenant in tenants:
            assert_points(cluster, "shop", TEN if tenant == "untouched" else ids, tenant)


def assert_one_cluster(nodes):
    wait_for_voters(nodes)
    nodes[0].write("books", [10])
    assert_points(nodes, "books", [*TEN, 10])


def test_addresses_change_one_at_a_time_with_the_same_bootstrap_list(nodes):
    for node in nodes:
        stop(node)
        node.take_new_address()
        start(node)
        wait_for_voters(nodes)
    assert_one_cluster(nodes)


@pytest.mark.parametrize("count", [3, 2])
def test_most_addresses_change_at_once(nodes, count):
    ids = [node.peer_id() for node in nodes]
    stop(*nodes)
    for node in nodes[:count]:
        node.take_new_address()
    set_bootstrap(nodes)
    # The last node comes late, when the others have already gone on.
    start(*nodes[:2])
    start(nodes[2])
    assert_one_cluster(nodes)
    assert [node.peer_id() for node in nodes] == ids


def replace_volume(node):
    """Returns as soon as the new node reports that it has a vote."""
    kill(node)
    shutil.rmtree(node.storage)
    start(node)
    eventually(lambda: call(node, "GET", "/cluster")["raft_info"]["is_voter"])


def test_a_replacement_loses_its_volume_too(nodes):
    for _ in range(3):
        replace_volume(nodes[2])
    assert_points(nodes, "books", TEN)


def test_the_next_volume_is_lost_as_soon_as_the_replacement_is_complete(nodes):
    def states(node):
        return [replica["state"] for replica in call(node, "GET", "/collections/books/cluster")["local_shards"]]

    for node in reversed(nodes):
        replace_volume(node)
        eventually(lambda node=node: states(node) == ["Active"])
    assert_points(nodes, "books", TEN)
