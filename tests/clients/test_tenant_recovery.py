"""Restores of single tenants, and cold tenants on nodes that are lost or full. The archive is a directory."""

import contextlib
import datetime
import shutil

import pytest
from quiver_server import Server, free_ports
from rest_calls import Refused, call, wait_until
from test_cold import POINTS, archived_in, cold_shards, command, count, fill


@pytest.fixture
def single(tmp_path):
    with archived_in(tmp_path) as running:
        fill(running, "c", ("ann", "bob", "eve", 7))
        yield running


@pytest.fixture
def cluster(tmp_path):
    """Returns a function that starts some nodes, with an empty collection `c`."""
    with contextlib.ExitStack() as stack:

        def start(size):
            ports, nodes = free_ports(size), []
            shared = {"CLUSTER__ENABLED": "true", "CLUSTER__BOOTSTRAP": ",".join(f"http://127.0.0.1:{port}" for port in ports)}
            for port in ports:
                nodes.append(archived_in(tmp_path, CLUSTER__P2P__PORT=port, CLUSTER__URI=f"http://127.0.0.1:{port}", **shared))
                stack.callback(nodes[-1].close)
                # pytest shows this only if the test has failed.
                stack.callback(lambda node=nodes[-1]: print(node.log_tail(3000)))
                nodes[-1].spawn()
            wait_until(lambda: all(node.is_ready() for node in nodes))
            wait_until(lambda: all(call(node, "GET", "/cluster")["raft_info"]["is_voter"] for node in nodes))
            call(nodes[0], "PUT", "/collections/c", {"vectors": {"size": 2, "distance": "Dot"}, "sharding_method": "custom"})
            return nodes

        yield start


def write(server, key, *ids):
    call(server, "PUT", "/collections/c/points?wait=true", {"points": [{"id": n, "vector": [n, 1]} for n in ids], "shard_key": key})


def delete(server, key):
    call(server, "POST", "/collections/c/points/delete?wait=true", {"points": [0, 1], "shard_key": key})


def offload(server, key):
    """Returns the files of the new images."""
    archive = server.settings["BACKUPS__PATH"]
    before = set(archive.glob("*/images/*"))
    call(server, "POST", "/collections/c/offload", {"shard_keys": [key]})
    return list(set(archive.glob("*/images/*")) - before)


def cold_tenant(server, key, replicas=1):
    call(server, "PUT", "/collections/c/shards", {"shard_key": key, "replication_factor": replicas})
    write(server, key, *range(POINTS))
    return offload(server, key)


def backup(server):
    return call(server, "POST", "/backups", {})["time"]


def restore(server, *arguments, code=0):
    return command(server, "backup", "restore", "c", *arguments, code=code)


def counts(server, name="c"):
    keys = call(server, "GET", f"/collections/{name}/shards")["shard_keys"]
    return {one["key"]: count(server, name, one["key"]) for one in keys}


def node_id(node):
    return call(node, "GET", "/cluster")["peer_id"]


def holders(nodes):
    """Returns the nodes that have replicas."""
    peers = call(nodes[0], "GET", "/cluster")["peers"]
    return [node for node in nodes if peers[str(node_id(node))]["replicas"]]


def succeeds(request):
    with contextlib.suppress(Refused):
        return request()


def remove(node, lost_id):
    wait_until(lambda: succeeds(lambda: call(node, "DELETE", f"/cluster/peer/{lost_id}?force=true")))


def is_logged(nodes, text):
    return any(text in node.log_path.read_text() for node in nodes)


def reserve(server: Server, share_of_free_space):
    """Restarts a server with a disk reserve that makes its disk look nearly full."""
    server.settings["STORAGE__DISK_RESERVE_MB"] = int(shutil.disk_usage(server.storage).free * share_of_free_space) >> 20
    server.restart("term")


def gaps(server):
    (own,) = call(server, "GET", "/backups")
    assert "gaps_incomplete" not in own
    return {one["name"]: one["gaps"] for one in own["collections"]}


def test_some_tenants_are_restored_and_the_others_stay(single):
    offload(single, "ann")
    then = ("--to", backup(single))
    for key in ("ann", "bob", 7):
        delete(single, key)
    call(single, "POST", "/collections/c/shards/delete", {"shard_key": "eve"})

    restore(single, *then, "--as", "mixed", "--shard-key", "ann", "--shard-key", "7")
    assert counts(single, "mixed") == {"ann": POINTS, 7: POINTS}
    restore(single, *then, "--as", "active", "--shard-key", "bob")
    assert counts(single, "active") == {"bob": POINTS}

    assert 'already has the shard key "ann"' in restore(single, *then, "--shard-key", "ann", "--shard-key", "eve", code=2)
    restore(single, *then, "--shard-key", "eve")
    restore(single, *then, "--shard-key", "ann", "--replace")
    assert "2 missing points" in restore(single, *then, "--shard-key", "7", "--missing")
    write(single, "ann", 100)
    for how in ("kill", "term"):
        single.restart(how)
        assert counts(single) == {"ann": POINTS + 1, "bob": POINTS - 2, "eve": POINTS, 7: POINTS}
    restore(single, "--as", "again")
    assert counts(single, "again") == counts(single)


def test_wrong_selections_change_nothing(single):
    call(single, "PUT", "/collections/other", {"vectors": {"size": 3, "distance": "Dot"}, "sharding_method": "custom"})
    for body, text in [
        ({"shard_keys": ["ann", "7"]}, 'did not have the shard key "7"'),
        ({"except_shard_keys": ["anne"]}, 'did not have the shard key "anne"'),
        ({"except_shard_keys": ["ann", "bob", "eve", 7]}, "no other shard keys"),
        ({"shard_keys": []}, "must not be empty"),
        ({"shard_key": "ann"}, "400"),
        ({"shard_keys": ["ann"], "except_shard_keys": ["bob"]}, "must be omitted"),
        ({"shard_keys": ["ann"], "name": "other"}, "differ from those of the restored"),
    ]:
        with pytest.raises(Refused, match=text):
            call(single, "POST", "/backups/restore", {"collection": "c", "replace": True} | body)
    assert cold_shards(single, "c") == 0


def test_missing_images_stop_only_their_own_tenants(single):
    for image in offload(single, "ann") + offload(single, "bob"):
        image.unlink()
    # This one is now waking, and has no leader.
    assert not succeeds(lambda: count(single, "c", "bob"))
    refusal = restore(single, "--as", "copy", code=2)
    assert 'the shard keys "ann", "bob":' in refusal and "--except-shard-key" in refusal
    restore(single, "--as", "copy", "--except-shard-key", "ann", "--except-shard-key", "bob")
    assert counts(single, "copy") == {"eve": POINTS, 7: POINTS}


def test_missing_points_return_despite_erased_and_unreadable_tenants(single):
    unreadable = offload(single, "bob")
    offload(single, "eve")
    arguments = ("--to", backup(single), "--missing")
    call(single, "POST", "/collections/c/shards/delete", {"shard_key": "ann"})
    delete(single, "eve")
    output = restore(single, *arguments)
    assert 'skipped the shard key "ann"' in output and "2 missing points" in output
    assert call(single, "GET", "/backups/task")["skipped_shard_keys"] == ["ann"]

    # One tenant cannot be read from the backup, and another one cannot wake.
    for image in unreadable + offload(single, 7):
        image.unlink()
    delete(single, "eve")
    assert 'cannot restore the shard keys 7, "bob":' in restore(single, *arguments, code=2)
    assert count(single, "c", "eve") == POINTS


@pytest.mark.parametrize(("size", "replicas", "lost_count"), [(3, 1, 1), (3, 2, 1), (5, 3, 2)])
def test_a_waking_tenant_survives_the_removal_of_its_nodes(cluster, tmp_path, size, replicas, lost_count):
    nodes = cluster(size)
    (image,) = cold_tenant(nodes[0], "ann", replicas)
    hidden = image.rename(tmp_path / "hidden")
    assert not succeeds(lambda: count(nodes[0], "c", "ann"))
    lost = {node: node_id(node) for node in holders(nodes)[:lost_count]}
    left = next(node for node in nodes if node not in lost)
    for node in lost:
        node.kill()
    hidden.rename(image)
    for lost_id in lost.values():
        remove(left, lost_id)
    wait_until(lambda: succeeds(lambda: count(left, "c", "ann")))
    write(left, "ann", 100)
    assert count(left, "c", "ann") == POINTS + 1


def test_an_empty_disk_waits_for_the_operator_and_archived_writes_return(cluster):
    nodes = cluster(3)
    cold_tenant(nodes[0], "ann")
    write(nodes[0], "ann", 100, 101)
    backup(nodes[0])
    (lost,) = holders(nodes)
    lost_id = node_id(lost)
    lost.kill()
    shutil.rmtree(lost.storage)
    lost.start()
    wait_until(lambda: is_logged(nodes, "bring their disks back"))
    assert not succeeds(lambda: count(lost, "c", "ann"))

    remove(lost, lost_id)
    wait_until(lambda: is_logged(nodes, "any writes that only those nodes had are lost"))
    assert count(lost, "c", "ann") == POINTS + 2
    assert gaps(lost)["c"]


@pytest.mark.parametrize("is_leader_left", [False, True])
def test_writes_of_a_remaining_replica_are_given_up_only_by_the_operator(cluster, is_leader_left):
    nodes = cluster(5)
    cold_tenant(nodes[0], "ann", replicas=3)
    write(nodes[0], "ann", 100)
    backup(nodes[0])
    replicas = holders(nodes)
    leader_id = call(replicas[0], "GET", "/collections/c/cluster")["local_shards"][0]["leader"]
    left, *lost = sorted(replicas, key=lambda node: (node_id(node) == leader_id) != is_leader_left)
    lost_ids = [node_id(node) for node in lost]
    write(left, "ann", 101)
    assert count(left, "c", "ann") == POINTS + 2
    for node in lost:
        node.kill()
    for lost_id in lost_ids:
        remove(left, lost_id)
    waits, continues = "a remaining replica has log entries that are not archived", "a shard continues from the archive"
    wait_until(lambda: is_logged(nodes, waits) or is_logged(nodes, continues))
    if is_logged(nodes, continues):
        # A leader may still have archived its last write.
        assert is_leader_left and count(left, "c", "ann") == POINTS + 2
        return
    restore(left, "--replace", "--shard-key", "ann", "--cluster", call(left, "GET", "/backups")[0]["cluster"])
    assert count(left, "c", "ann") in (POINTS + 1, POINTS + 1 + is_leader_left)


def test_a_cold_tenant_is_readable_while_writes_are_rejected(single):
    offload(single, "ann")
    reserve(single, 1.3)
    assert count(single, "c", "ann") == POINTS
    with pytest.raises(Refused, match="507"):
        write(single, "ann", 100)


def test_a_tenant_that_could_not_wake_is_not_offloaded(single):
    offload(single, "ann")
    # Offloads are possible while half of the reserve is free, but wake-ups need a little more.
    reserve(single, 1.89)
    call(single, "PATCH", "/collections/c", {"offload_after_s": 3600})
    wait_until(lambda: is_logged([single], "to wake them again") or cold_shards(single, "c") > 1)
    with pytest.raises(Refused, match="507"):
        count(single, "c", "ann")
    assert cold_shards(single, "c") == 1
    assert count(single, "c", "bob") == POINTS


def test_tenants_wake_on_nodes_with_room(cluster):
    nodes = cluster(3)
    for key in range(3):
        cold_tenant(nodes[0], key)
    reserve(nodes[2], 1.3)
    for key, node in enumerate(nodes):
        write(node, key, 100)
    assert holders(nodes) == nodes[:2]


@pytest.mark.parametrize("how", ["offload", "resharding"])
def test_the_gap_of_a_former_shard_is_listed(single, tmp_path, how):
    fill(single, "other")
    offload(single, "bob")
    backup(single)
    assert gaps(single) == {"c": [], "other": []}
    archived = set(tmp_path.glob("*/*/*"))
    write(single, "ann", 100)
    moment = datetime.datetime.now(datetime.UTC)
    if how == "offload":
        offload(single, "ann")
    else:
        call(single, "POST", "/collections/c/cluster", {"start_resharding": {"shard_number": 2, "shard_key": "ann"}})
    wait_until(lambda: list(tmp_path.glob("*/1/removed-*")))
    single.kill()
    # This is what a crash leaves if it comes before the end of the log is archived.
    for file in set(tmp_path.glob("*/1/*")) - archived:
        file.unlink()
    single.start()

    listed = gaps(single)
    (gap,) = listed["c"]
    assert datetime.datetime.fromisoformat(gap["from"]) < moment < datetime.datetime.fromisoformat(gap["to"])
    assert listed["other"] == [] and gaps(single) == listed
    assert "no log from" in restore(single, "--as", "copy", "--to", moment.isoformat(), code=2)
    restore(single, "--as", "copy", "--to", gap["to"])
    assert count(single, "copy", "ann") == POINTS + 1
