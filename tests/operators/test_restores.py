"""Restores and recoveries that install images, and those that must verify their points instead."""

import contextlib
import datetime
import json
import pathlib
import random
import struct
import tarfile
import threading
import zlib

import httpx
import pytest
import zstandard
from deployment import TEN, WAIT_S, assert_points, eventually, kill, start
from rest_calls import Refused, call

COMPAT = pathlib.Path(__file__).parents[1] / "compat"
#: A snapshot is sealed if a shard has 2,000 points.
LARGE = 2_100
VECTOR = {"size": 20, "distance": "Euclid"}
POINTS, COLLECTION, GRAPH, SEAL, SEALED = 2, 4, 6, 7, 8
SIZES = {"large": LARGE, "small": 30, "empty": 0}
#: This is in the paths of its objects in the archive.
FIRST_SHARD = "/1/"


def create(node, replicas=1):
    """Creates `c` with string IDs, a payload index, a sparse vector, and a vector that was dropped and added again."""
    config = {"vectors": {"a": VECTOR, "b": VECTOR}, "sparse_vectors": {"s": {}}, "sharding_method": "custom"}
    config |= {"replication_factor": replicas, "hnsw_config": {"m": 8, "ef_construct": 32, "full_scan_threshold": 10}}
    call(node, "PUT", "/collections/c", config)
    call(node, "PUT", "/collections/c/index?wait=true", {"field_name": "tag", "field_schema": "keyword"})
    for key in SIZES:
        call(node, "PUT", "/collections/c/shards", {"shard_key": key, "shards_number": 2 if key == "small" else 1})
    write(node, "c", range(LARGE))
    call(node, "DELETE", "/collections/c/vectors/b?wait=true")
    call(node, "PUT", "/collections/c/vectors/b?wait=true", {"dense": VECTOR})
    write(node, "c", range(SIZES["small"]), "small")
    write(node, "c", TEN, tag="again")


def write(node, name, numbers, key="large", tag="first"):
    rng, points = random.Random(key + tag), []
    for n in numbers:
        dense = rng.choices(range(100), k=VECTOR["size"])
        vector = {"a": dense} | ({"b": dense, "s": {"indices": [n % 2], "values": [rng.random()]}} if n < 30 else {})
        points.append({"id": f"doc/{n}" if n % 2 else n, "vector": vector, "payload": {"tag": f"{tag}-{n % 3}"}})
    eventually(lambda: call(node, "PUT", f"/collections/{name}/points?wait=true", {"points": points, "shard_key": key}))


def contents(node, name):
    """Returns some of the points, and what each index says about all of them."""

    def read(operation, **body):
        return eventually(lambda: call(node, "POST", f"/collections/{name}/{operation}", body))

    found, dense = [], [50] * VECTOR["size"]
    for key in SIZES:
        found += [read("points/scroll", shard_key=key, limit=20, with_vector=True), read("facet", shard_key=key, key="tag", exact=True)]
        for using, query in {"a": dense, "b": dense, "s": {"indices": [1], "values": [1]}}.items():
            hits = read("points/query", shard_key=key, using=using, query=query, params={"hnsw_ef": 500})["points"]
            found.append([[hit["id"], round(hit["score"], 3)] for hit in hits])
    return found


def assert_contents(nodes, name, expected):
    for node in nodes:
        assert contents(node, name) == expected, node


@contextlib.contextmanager
def installing(node, shards):
    """Expects that so many shards begin with images. A restore that cannot install them succeeds all the same."""
    before = node.metric("quiver_restored_images_total") or 0
    yield
    assert (node.metric("quiver_restored_images_total") or 0) - before == shards


def snapshot(node, path="/collections/c"):
    name = call(node, "POST", f"{path}/snapshots")["name"]
    return httpx.get(f"{node.url}{path}/snapshots/{name}").raise_for_status().content


def upload(node, name, file):
    response = httpx.post(f"{node.url}/collections/{name}/snapshots/upload", files={"snapshot": file}, timeout=WAIT_S)
    if response.is_error:
        raise Refused(response.status_code, response.text)


def restore(node, name, to):
    call(node, "POST", "/backups/restore", {"collection": "c", "name": name, "to": to, "replace": True})


def back_up(node):
    backup = call(node, "POST", "/backups")
    assert backup["missing"] == {}
    return backup["time"]


def now():
    return datetime.datetime.now(datetime.UTC).isoformat()


def assert_whole_archive(nodes):
    back_up(nodes[0])
    assert not [one for archive in call(nodes[0], "GET", "/backups") for one in archive["collections"] if one["gaps"]]
    assert not any(node.metric("quiver_images_missing") for node in nodes)


def large_shard(node, name):
    """Returns the number of the large shard, and the ID of a node that has it."""
    info = call(node, "GET", f"/collections/{name}/cluster")
    shard = next(one for one in info["local_shards"] + info["remote_shards"] if one["shard_key"] == "large")
    return shard["shard_id"], shard.get("peer_id", info["peer_id"])


@pytest.fixture
def server(site, tmp_path):
    start(node := site.node({"BACKUPS__PATH": tmp_path}))
    create(node)
    return node


@pytest.mark.parametrize("replicas", [1, 3])
def test_a_cluster_installs_images_that_survive_kills(site, tmp_path, replicas):
    first, second, third = nodes = site.cluster({"BACKUPS__PATH": tmp_path})
    create(first, replicas)
    expected, file, time = contents(first, "c"), snapshot(first), back_up(first)
    write(first, "c", TEN, tag="later")
    with installing(second, 4):
        upload(second, "c", file)
    with installing(third, 4):
        restore(third, "restored", time)
    kill(*nodes)
    start(*nodes)
    for name in ("c", "restored"):
        assert_contents(nodes, name, expected)
    assert_whole_archive(nodes)


def test_a_move_right_after_a_restore_leaves_no_gap(site, tmp_path):
    node, *_ = nodes = site.cluster({"BACKUPS__PATH": tmp_path, "BACKUPS__ARCHIVE_INTERVAL_S": 60})
    call(node, "PUT", "/collections/c", {"vectors": VECTOR | {"size": 2}, "sharding_method": "custom", "replication_factor": 1})
    call(node, "PUT", "/collections/c/shards", {"shard_key": "large", "shards_number": 1})
    node.write("c", TEN, "large")
    with installing(node, 1):
        restore(node, "c", back_up(node))
    node.write("c", [10], "large")
    time, (shard, holder) = now(), large_shard(node, "c")
    target = next(one.peer_id() for one in nodes if one.peer_id() != holder)
    call(node, "POST", "/collections/c/cluster", {"move_shard": {"shard_id": shard, "from_peer_id": holder, "to_peer_id": target}})
    eventually(lambda: large_shard(node, "c")[1] == target and not call(node, "GET", "/collections/c/cluster")["shard_transfers"])
    assert_points(nodes, "c", [*TEN, 10])
    assert_whole_archive(nodes)
    restore(node, "c", time)
    assert_points(nodes, "c", [*TEN, 10])


def test_restores_work_while_a_node_is_down(site, tmp_path):
    first, second, third = nodes = site.cluster({"BACKUPS__PATH": tmp_path})
    first.create("c", range(LARGE))
    # A node whose replica lags behind would let another node write and seal the shard.
    assert_points(nodes, "c", list(range(LARGE)))
    own, of_third, time = snapshot(first), snapshot(third), back_up(first)
    # The first installation switches the data format, which needs all nodes.
    upload(second, "own", own)
    third.kill()
    first.write("c", [LARGE])
    with installing(second, 2):
        upload(second, "own", own)
        restore(second, "restored", time)
    with installing(second, 0):
        upload(second, "c", of_third)
    start(third)
    for name in ("own", "restored", "c"):
        assert_points(nodes, name, list(range(LARGE)))


@pytest.mark.parametrize("way", ["snapshot", "backup"])
def test_a_restored_collection_is_like_any_other(server, way):
    file, time = snapshot(server), back_up(server)
    with installing(server, 4):
        upload(server, "c", file) if way == "snapshot" else restore(server, "c", time)
    moments = {now(): contents(server, "c")}

    (point,) = call(server, "POST", "/collections/c/points", {"ids": [0], "shard_key": "large", "with_version": True})
    change = {"points": [0], "shard_key": "large", "payload": {"tag": "swapped"}, "only_if": {"version": point["version"]}}
    assert call(server, "POST", "/collections/c/points/payload?wait=true", change)["operation_id"] > point["version"]
    with pytest.raises(Refused, match="409"):
        call(server, "POST", "/collections/c/points/payload?wait=true", change)
    write(server, "c", TEN, "empty")
    moments[now()] = expected = contents(server, "c")

    call(server, "POST", "/collections/c/cluster", {"start_resharding": {"shard_number": 1, "shard_key": "small"}})
    eventually(lambda: len(call(server, "GET", "/collections/c/cluster")["local_shards"]) == 3)
    with installing(server, 3):
        upload(server, "c", snapshot(server))
    assert contents(server, "c") == expected
    # The indexes of this backup are newer than the moments.
    write(server, "c", TEN, tag="later")
    back_up(server)
    for time, expected in moments.items():
        with installing(server, 4):
            restore(server, "c", time)
        assert contents(server, "c") == expected
    assert_whole_archive([server])


def test_snapshots_of_shards_cold_keys_and_nodes_are_installed(server):
    expected, shard = contents(server, "c"), f"c/shards/{large_shard(server, 'c')[0]}"
    file = snapshot(server, f"/collections/{shard}")
    write(server, "c", TEN, tag="later")
    with installing(server, 1):
        upload(server, shard, file)
    server.offload("c", "large", "small")
    with installing(server, 4):
        upload(server, "c", snapshot(server))
    assert contents(server, "c") == expected

    server.create("tiny")
    (path := server.scratch / "node.snapshot").write_bytes(snapshot(server, ""))
    write(server, "c", TEN, tag="later")
    server.arguments = ["--storage-snapshot", path, "--force-snapshot"]
    server.restart("kill")
    assert (server.metric("quiver_restored_images_total"), contents(server, "c"), server.ids("tiny")) == (4, expected, TEN)
    assert "does not have the restored shards" not in server.log_tail(10**6)
    assert_whole_archive([server])


def changed(file, kind, change):
    """Replaces the first block of a kind by the list that `change` returns, with right checksums."""
    at = 8
    while True:
        found, length = struct.unpack_from("<BI", file, at)
        end = at + 9 + length
        if found == kind:
            blocks = [struct.pack("<BII", kind, len(one), zlib.crc32(bytes([kind]) + one)) + one for one in change(file[at + 9 : end])]
            return file[:at] + b"".join(blocks) + file[end:]
        at = end


def test_foreign_and_changed_snapshots_are_verified(site):
    start(node := site.node(), other := site.node())
    node.create("c")
    call(node, "PUT", "/collections/c/index?wait=true", {"field_name": "tag", "field_schema": "keyword"})
    node.write("c", range(LARGE), payload={"tag": "before"})
    node.write("c", [1_234_567], payload={"tag": "confidential"})
    secrets = [b"confidential", struct.pack("<f", 1_234_567)]
    assert all(secret in snapshot(node) for secret in secrets)
    node.delete("c", [1_234_567])
    file = snapshot(node)
    assert file[7] == 7 and not any(secret in file for secret in secrets)

    def recover(target, file, images=0):
        with installing(target, images):
            upload(target, "c", file)
        assert target.collections() == ["c"]
        return {hit["value"]: hit["count"] for hit in call(target, "POST", "/collections/c/facet", {"key": "tag"})["hits"]}

    assert recover(node, file, images=1) == recover(other, file) == {"before": LARGE}
    edited = changed(file, POINTS, lambda block: [block.replace(b"before", b"edited", 1)])
    assert recover(node, edited) == {"before": LARGE - 1, "edited": 1}
    for kind, change in [
        (COLLECTION, lambda block: [block.replace(b"Dot", b"Euclid")]),
        (SEAL, lambda block: [block[:-1]]),
        (SEALED, lambda block: []),
        (SEALED, lambda block: [block, block]),
    ]:
        assert recover(node, changed(file, kind, change)) == {"before": LARGE}
    for damaged in (file[:-100], changed(file, POINTS, lambda block: []), changed(file, POINTS, lambda block: [block[:-5]])):
        with pytest.raises(Refused, match="400.*damaged"):
            upload(node, "c", damaged)
    assert node.ids("c") == list(range(LARGE))


def test_a_snapshot_without_the_blocks_of_one_shard_is_refused(server):
    file, expected = snapshot(server), contents(server, "c")
    kept, at, shard_count = [file[:8]], 8, 0
    while at < len(file):
        kind, length = struct.unpack_from("<BI", file, at)
        shard_count += kind == SEAL
        if shard_count != 1 or kind not in (POINTS, GRAPH, SEAL, SEALED):
            kept.append(file[at : at + 9 + length])
        at += 9 + length
    with pytest.raises(Refused, match="400.*points are missing"):
        upload(server, "c", b"".join(kept))
    assert contents(server, "c") == expected


@pytest.mark.parametrize("mode", ["replace", "missing"])
def test_a_restore_with_a_mistaken_field_changes_nothing(site, tmp_path, mode):
    start(node := site.node({"BACKUPS__PATH": tmp_path}))
    node.create("c")
    time = back_up(node)
    node.delete("c", [9])
    for mistaken, meant in [({"as": "copy"}, "name"), ({"names": "copy"}, "name"), ({"time": time}, "to"), ({"shardkeys": [1]}, ".*")]:
        with pytest.raises(Refused, match=f"400.*is `{meant}` meant"):
            call(node, "POST", "/backups/restore", {"collection": "c", mode: True} | mistaken)
    assert node.ids("c") == TEN[:9]
    call(node, "POST", "/backups/restore", {"collection": "c", "to": time, mode: True, "comment": "ticket 7"})
    assert node.ids("c") == TEN


def test_a_founder_that_hangs_does_not_hold_up_a_restore(bucket, site):
    nodes = site.cluster(bucket.settings | {"BACKUPS__EVERY_HOURS": 0})
    nodes[0].create("c")
    time, downloads, released = back_up(nodes[0]), [], threading.Event()
    nodes[0].write("c", [10])

    def hang_after_two(method, path):
        if method == "GET" and FIRST_SHARD in path:
            downloads.append(path)
            # The third founder's retries hang too.
            if len(downloads) > 2:
                released.wait(WAIT_S / 3)
                released.set()

    bucket.before_request = hang_after_two
    with installing(nodes[0], 1):
        restore(nodes[0], "c", time)
    assert len(downloads) > 2 and not released.is_set()
    released.set()
    assert_points(nodes, "c", TEN)


@pytest.mark.parametrize("victim", [0, 1], ids=["restoring node", "other founder"])
def test_a_kill_during_a_restore_leaves_the_old_or_the_new_points(bucket, site, victim):
    nodes = site.cluster(bucket.settings | {"BACKUPS__EVERY_HOURS": 0})
    nodes[0].create("c")
    time, once = back_up(nodes[0]), threading.Lock()
    nodes[0].write("c", [10])

    def kill_during_download(method, path):
        if method == "GET" and FIRST_SHARD in path and once.acquire(blocking=False):
            nodes[victim].kill()

    bucket.before_request = kill_during_download
    with contextlib.nullcontext() if victim else pytest.raises(OSError):
        restore(nodes[0], "c", time)
    nodes[victim].process.wait(WAIT_S)
    start(*nodes)
    assert_points(nodes, "c", TEN if victim else [*TEN, 10])
    with installing(nodes[0], 1):
        restore(nodes[0], "c", time)
    assert_points(nodes, "c", TEN)
    assert_whole_archive(nodes)


def test_a_restore_needs_only_to_read_the_archive(bucket, site):
    start(node := site.node(bucket.settings))
    node.create("c")
    time = back_up(node)
    node.write("c", [10])
    bucket.is_forbidden = lambda method, path: method == "GET" and FIRST_SHARD in path
    with pytest.raises(Refused, match="403|denied"):
        restore(node, "c", time)
    assert node.ids("c") == [*TEN, 10]
    bucket.is_forbidden = lambda method, path: method not in ("GET", "HEAD")
    with installing(node, 1):
        restore(node, "c", time)
    node.write("c", [11])
    bucket.is_forbidden = lambda method, path: False
    restore(node, "again", back_up(node))
    assert node.ids("again") == [*TEN, 11]


@pytest.mark.parametrize("has_key", [True, False])
def test_a_snapshot_of_format_7_stays_readable(site, tmp_path, has_key):
    with zstandard.open(COMPAT / "snapshot-7.tar.zst") as file, tarfile.open(fileobj=file, mode="r|") as tar:
        tar.extractall(tmp_path)
    start(node := site.node(snapshot=tmp_path / "storage" if has_key else None))
    with installing(node, 4 if has_key else 0):
        upload(node, "c", (tmp_path / "format-7.snapshot").read_bytes())
    assert contents(node, "c") == json.loads((tmp_path / "contents.json").read_text())
