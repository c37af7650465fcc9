"""Cold shards, aliases and expiry in combination with schema changes, restores, kills and wrong clocks."""

import concurrent.futures
import threading
import time

import httpx
import pytest
from bucket import DAY_S
from deployment import TEN, assert_points, eventually, start
from node import Clock
from rest_calls import Refused, call

VECTOR = {"size": 2, "distance": "Dot"}
YEAR_S = 365 * DAY_S


def test_a_write_never_overtakes_the_drop_of_a_vector(site, tmp_path):
    nodes = site.cluster({"BACKUPS__PATH": tmp_path})
    first, tenants, has_b = nodes[0], ["delete", "batch", "condition", 0, 1, 2], {"must": [{"has_vector": "b"}]}
    call(first, "PUT", "/collections/c", {"vectors": {"a": VECTOR, "b": VECTOR}, "sharding_method": "custom", "shard_number": 1})
    for tenant in tenants:
        # With two replicas, one of the nodes has to send its writes to the others.
        call(first, "PUT", "/collections/c/shards", {"shard_key": tenant, "replication_factor": 2 if tenant in range(3) else 3})
        points = [{"id": number, "vector": {"a": [1, 0], "b": [0, 1]}} for number in TEN]
        call(first, "PUT", "/collections/c/points?wait=true", {"points": points, "shard_key": tenant})
    first.offload("c")
    call(first, "DELETE", "/collections/c/vectors/b?wait=true")

    call(first, "POST", "/collections/c/points/delete?wait=true", {"filter": has_b, "shard_key": "delete"})
    call(first, "POST", "/collections/c/points/batch?wait=true", {"operations": [{"delete": {"filter": has_b, "shard_key": "batch"}}] * 2})
    with pytest.raises(Refused, match="409"):
        call(first, "POST", "/collections/c/points/delete", {"points": [1], "only_if": {"filter": has_b}, "shard_key": "condition"})
    call(first, "POST", "/collections/c/points/delete?wait=true", {"filter": has_b, "shard_key": [0, 1, 2]})
    for tenant in tenants:
        assert_points(nodes, "c", TEN, tenant)


def test_an_offload_takes_over_from_a_node_that_was_killed(bucket, site):
    victim, *others = site.cluster(bucket.settings)
    victim.create("c")
    killed = threading.Event()

    def kill_during_upload(method, path):
        if method != "GET" and "/images/" in path and not killed.is_set():
            killed.set()
            victim.kill()

    bucket.before_request = kill_during_upload
    with pytest.raises(OSError):
        victim.offload("c")
    for added, node in enumerate(others, 10):
        eventually(lambda node=node: call(node, "POST", "/collections/c/offload", {}))
        node.write("c", [added])
    assert_points(others, "c", [*TEN, 10, 11])


def test_a_restore_does_not_follow_an_alias_that_has_moved(site, tmp_path):
    start(node := site.node({"BACKUPS__PATH": tmp_path}))

    def change_alias(action, **target):
        call(node, "POST", "/collections/aliases", {"actions": [{action: {"alias_name": "live"} | target}]})

    node.create("blue", [1, 2], tenants=["ann"])
    node.create("green", [3], tenants=["ann"])
    change_alias("create_alias", collection_name="blue")
    restore = ["backup", "restore", "live", "--to", call(node, "POST", "/backups")["time"]]
    node.delete("blue", [1], "ann")
    change_alias("create_alias", collection_name="green")
    for flags in (["--replace"], ["--missing"], ["--replace", "--fork"], ["--replace", "--shard-key", "ann"]):
        assert "alias of blue at that time, but refers to green now" in node.command(*restore, *flags, code=2)
    change_alias("delete_alias")
    assert "refers to no collection now" in node.command(*restore, "--replace", code=2)
    assert (node.ids("blue"), node.ids("green")) == ([2], [3])

    node.command(*restore, "--replace", "--as", "green")
    assert (node.ids("blue"), node.ids("green")) == ([2], [1, 2])
    change_alias("create_alias", collection_name="blue")
    node.command(*restore, "--replace")
    assert node.ids("live") == [1, 2]


@pytest.mark.parametrize(("kind", "count"), [("snapshot", 1_000), ("snapshot", 1), ("fork", 1)])
def test_a_recovery_keeps_a_replication_factor_that_is_set_meanwhile(site, tmp_path, kind, count):
    """Most changes come while the points are written. With a single point, many come just before the collection is replaced."""
    start(node := site.node({"BACKUPS__PATH": tmp_path}))
    node.create("c", range(count))
    if kind == "snapshot":
        request = "PUT", "/collections/c/snapshots/recover", {"location": f"c/{call(node, 'POST', '/collections/c/snapshots')['name']}"}
    else:
        moment = call(node, "POST", "/backups")["time"]
        request = "POST", "/backups/restore", {"collection": "c", "replace": True, "fork": True, "to": moment}
    began = time.monotonic()
    call(node, *request)
    seconds = time.monotonic() - began
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        # The change comes at every stage of the recovery, and either order of the two requests keeps it.
        for stage, factor in enumerate([2, 1, 3] * 7):
            recovery = pool.submit(call, node, *request)
            time.sleep(seconds * stage / 20)
            call(node, "PATCH", "/collections/c", {"params": {"replication_factor": factor}})
            recovery.result()
            assert call(node, "GET", "/collections/c")["config"]["params"]["replication_factor"] == factor


def test_a_restore_keeps_replication_factors_that_were_raised(site, tmp_path):
    start(node := site.node({"BACKUPS__PATH": tmp_path}))
    node.create("c", tenants=["ann", "bob"])
    restore = ["backup", "restore", "c", "--replace", "--to", call(node, "POST", "/backups")["time"]]
    call(node, "PATCH", "/collections/c", {"params": {"replication_factor": 2}})
    call(node, "POST", "/collections/c/shards/delete", {"shard_key": "ann"})
    call(node, "PUT", "/collections/c/shards", {"shard_key": "ann", "replication_factor": 3})
    for flags in ([], ["--fork"], ["--shard-key", "ann"]):
        node.command(*restore, *flags)
        assert call(node, "GET", "/collections/c")["config"]["params"]["replication_factor"] == 2
        keys = httpx.get(f"{node.url}/collections/c/shards", headers={"quiver-with-shards": "true"}).json()["result"]["shard_keys"]
        assert [key.get("replication_factor") for key in keys] == [3, None]


def test_copied_and_restored_points_replace_expired_ones(site, tmp_path):
    start(node := site.node({"BACKUPS__PATH": tmp_path}))
    node.create("c", tenants=["ann", "bob"])
    call(node, "PATCH", "/collections/c", {"expiry_config": {"expires_at_key": "until"}})
    restore = {"collection": "c", "missing": True, "to": call(node, "POST", "/backups")["time"]}
    copy = {"replicate_points": {"from_shard_key": "ann", "to_shard_key": "bob"}}
    node.write("c", [0], "bob", {"is_newer": True})
    # Expired points are deleted once a second, so one attempt could miss them.
    for path, body in [("/collections/c/cluster", copy), ("/backups/restore", restore)] * 3:
        node.write("c", TEN[1:], "bob", {"until": 1})
        call(node, "POST", path, body)
        points = call(node, "POST", "/collections/c/points/scroll", {"shard_key": "bob"})["points"]
        assert [point["payload"] for point in points] == [{"is_newer": True}] + [{}] * 9


def test_a_copy_in_place_does_not_undo_a_concurrent_change(bucket, site):
    start(node := site.node(bucket.settings))
    node.create("c")
    node.offload("c")

    def change_during_wake_up(method, path):
        if method == "GET" and "/images/" in path:
            call(node, "PATCH", "/collections/c", {"strict_mode_config": {"enabled": True}})

    bucket.before_request = change_during_wake_up
    eventually(lambda: call(node, "PUT", "/collections/c", {"init_from": {"collection": "c"}, "shard_number": 2}))
    config = call(node, "GET", "/collections/c")["config"]
    assert (config["params"]["shard_number"], config.get("strict_mode_config", {}).get("enabled"), node.ids("c")) == (2, True, TEN)


def test_changes_through_an_alias_survive_renames(site):
    start(node := site.node())
    node.create("c0")
    call(node, "POST", "/collections/aliases", {"actions": [{"create_alias": {"alias_name": "live", "collection_name": "c0"}}]})

    def rename(number):
        names = {"old_collection_name": f"c{number}", "new_collection_name": f"c{number + 1}"}
        call(node, "POST", "/collections/aliases", {"actions": [{"rename_collection": names}]})

    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        renames = [pool.submit(rename, number) for number in range(100)]
        while not renames[-1].done():
            call(node, "PUT", "/collections/live/index?wait=true", {"field_name": "n", "field_schema": "integer"})
            call(node, "PUT", "/collections/live/vectors/b", {"dense": VECTOR})
            call(node, "DELETE", "/collections/live/vectors/b?wait=true")
            call(node, "DELETE", "/collections/live/index/n")
    assert node.collections() == ["c100"]


@pytest.fixture
def clocked(site, tmp_path):
    """A standalone server and its clock."""
    clock = Clock(tmp_path / "clock")
    start(node := site.node(environment={"LD_PRELOAD": str(Clock.build(tmp_path)), "QUIVER_TEST_CLOCK": str(clock.path)}))
    return node, clock


def test_points_expire_after_a_ttl_was_set_with_a_clock_that_was_ahead(clocked):
    node, clock = clocked
    clock.set(YEAR_S)
    call(node, "PUT", "/collections/created", {"vectors": VECTOR, "expiry_config": {"ttl_seconds": 1}})
    node.create("changed")
    call(node, "PATCH", "/collections/changed", {"expiry_config": {"ttl_key": "ttl", "ttl_seconds": DAY_S}})
    clock.set(0)
    for name in ("created", "changed"):
        node.write(name, [10], payload={"ttl": 1})
    eventually(lambda: (node.ids("created"), node.ids("changed")) == ([], TEN))
    node.restart("kill")
    clock.set(2 * DAY_S)
    assert node.ids("changed") == []


def test_a_clock_that_was_behind_for_a_while_deletes_nothing(clocked):
    node, clock = clocked
    node.create("c")
    call(node, "PATCH", "/collections/c", {"expiry_config": {"ttl_seconds": DAY_S}})
    for corrections, shift_s in enumerate([-YEAR_S, 0], 1):
        clock.set(shift_s)
        eventually(lambda corrections=corrections: node.log_tail().count("adjusted the start of a TTL") == corrections)
    assert node.ids("c") == TEN
