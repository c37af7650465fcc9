"""Archives that are shared with a copy, changed, moved, or partly lost."""

import concurrent.futures
import contextlib
import datetime
import http.client
import itertools
import re
import shutil
import threading
from time import monotonic, sleep

import clouds
import pytest
from deployment import TEN, assert_points, connect_nodes, eventually, kill, start, stop, wait_for_voters
from node import Clock
from rest_calls import call


@pytest.fixture
def server(site, tmp_path):
    """A standalone server with two tenants, which archives to `tmp_path`."""
    return with_tenants(site.node({"BACKUPS__PATH": tmp_path}))


@pytest.fixture
def s3_server(bucket, site):
    """The same with the bucket and its clock. It makes backups only on request."""
    return with_tenants(site.node(bucket.settings | {"BACKUPS__EVERY_HOURS": 0}, environment=bucket.environment))


def with_tenants(node):
    start(node)
    node.create("shop", tenants=["ann", "bob"])
    return node


def now():
    return datetime.datetime.now(datetime.UTC).isoformat()


def back_up(node):
    """Makes a complete backup, and returns its time."""
    backup = call(node, "POST", "/backups")
    assert backup["missing"] == {}
    return backup["time"]


def restored(node, name, time, tenant=None):
    """Returns the IDs that a collection had at that time."""
    node.command("backup", "restore", name, "--to", time, "--as", "restored", "--replace")
    return node.ids("restored", tenant)


def own_archive(node):
    return eventually(lambda: next((archive for archive in call(node, "GET", "/backups") if "schedule" in archive), None))


def restart_with_archive(node, settings):
    stop(node)
    node.configure("BACKUPS", settings)
    start(node)


def assert_alert_for_images(node):
    eventually(lambda: node.metric("quiver_images_missing") and node.metric("quiver_archive_ready") == 0)


def test_a_copy_that_ran_briefly_does_not_make_cleaning_delete_a_tenant(site, bucket, s3_server):
    production = s3_server
    production.offload("shop", "bob")
    back_up(production)
    copy = site.node(production.settings, production.snapshot(), environment=bucket.environment)
    start(copy)
    for number in range(2):
        copy.create(f"test-{number}")
    back_up(copy)
    stop(copy)
    # The log of the copy now covers the positions at which the original records its next changes.
    call(production, "PATCH", "/collections/shop", {"metadata": {"changed": True}})
    back_up(production)
    production.offload("shop", "ann")
    backup = back_up(production)
    bucket.pass_days(2, 1, 1, 8)

    assert production.ids("shop", "ann") == TEN
    assert restored(production, "shop", backup, "ann") == TEN


@pytest.mark.parametrize("arguments", [[], ["--timeline", "staging"]], ids=["plain", "timeline"])
def test_a_copy_that_deletes_everything_leaves_the_objects_of_its_original_alone(site, bucket, s3_server, arguments):
    production = s3_server
    production.offload("shop", "ann")
    backup, directory = back_up(production), own_archive(production)["cluster"]
    # While the original is stopped, nothing in the archive shows that it still exists.
    stop(production)
    objects = bucket.objects(f"{directory}/")
    copy = site.node(production.settings, production.snapshot(), arguments=arguments, environment=bucket.environment)
    start(copy)
    copy.command("backup", "schedule", "--keep", "1", "--history", "1")
    call(copy, "DELETE", "/collections/shop")
    back_up(copy)
    bucket.pass_days(10, 10, 10)
    stop(copy)

    assert bucket.objects(f"{directory}/") == objects
    start(production)
    assert production.ids("shop", "ann") == restored(production, "shop", backup, "bob") == TEN
    assert own_archive(production)["cluster"] == directory


@pytest.mark.parametrize("loss", ["deleted", "corrupted", "new archive"])
def test_an_offload_does_not_rely_on_an_image_that_is_gone(server, tmp_path, tmp_path_factory, loss):
    server.offload("shop", "ann")
    assert server.ids("shop", "ann") == TEN
    (image,) = tmp_path.rglob("images/*")
    if loss == "deleted":
        image.unlink()
    elif loss == "corrupted":
        image.write_bytes(bytes(image.stat().st_size))
    else:
        restart_with_archive(server, {"BACKUPS__PATH": tmp_path_factory.mktemp("new")})
    server.offload("shop", "ann")
    assert server.ids("shop", "ann") == TEN


def test_a_server_with_cold_shards_becomes_a_cluster(site, server, tmp_path):
    server.offload("shop")
    backup, directory = back_up(server), own_archive(server)["cluster"]
    stop(server)
    server.take_new_address()
    start(server)
    assert server.ids("shop", "ann") == TEN

    others = [site.node({"BACKUPS__PATH": tmp_path, "CLUSTER__BOOTSTRAP": server.uri}) for _ in range(2)]
    for node in others:
        node.take_new_address()
    start(*others)
    wait_for_voters([server, *others])
    call(server, "PATCH", "/collections/shop", {"params": {"replication_factor": 3}})
    assert_points(others, "shop", TEN, "bob")
    assert restored(others[0], "shop", backup, "ann") == TEN
    assert own_archive(others[1])["cluster"] == directory


def test_backups_in_a_new_archive_have_collections_that_were_cold_or_forked(server, tmp_path_factory):
    server.create("plain")
    server.create("books")
    server.command("fork", "books", "draft")
    server.offload("shop", "ann")
    assert server.ids("shop", "ann") == server.ids("draft") == TEN
    restart_with_archive(server, {"BACKUPS__PATH": tmp_path_factory.mktemp("new")})

    backup = back_up(server)
    for name, tenant in [("shop", "ann"), ("books", None), ("draft", None)]:
        assert restored(server, name, backup, tenant) == TEN
    server.command("cold", "check")
    eventually(lambda: server.metric("quiver_archive_ready") == 1)


@pytest.mark.parametrize("how", ["term", "kill"])
def test_a_stop_right_after_an_offload_leaves_no_gap(server, how):
    back_up(server)
    server.write("shop", [10], "ann")
    between = now()
    server.write("shop", [11], "ann")
    server.offload("shop", "ann")
    server.restart(how)

    assert restored(server, "shop", between, "ann") == [*TEN, 10]
    assert not any(collection["gaps"] for collection in own_archive(server)["collections"])


REMOVALS = {
    "collection": ("DELETE", "/collections/shop"),
    "key": ("POST", "/collections/shop/shards/delete", {"shard_key": "ann"}),
    "restore": ("POST", "/backups/restore", {"collection": "other", "name": "shop", "replace": True}),
    "fork": ("POST", "/backups/restore", {"collection": "other", "name": "shop", "replace": True, "fork": True}),
}


@pytest.mark.parametrize(("removal", "size"), [*((removal, 1) for removal in REMOVALS), ("collection", 3)])
def test_a_kill_right_after_a_removal_leaves_no_gap(bucket, site, removal, size):
    settings = bucket.settings | {"BACKUPS__EVERY_HOURS": 0}
    start(*(nodes := site.cluster(settings) if size > 1 else [site.node(settings)]))
    node = nodes[0]
    node.create("other")
    node.create("shop", tenants=["bob"])
    # In the cluster, another node leads the shard than the one that gets the requests.
    placement = {"replication_factor": 1, "placement": [nodes[1].peer_id()]} if size > 1 else {}
    call(node, "PUT", "/collections/shop/shards", {"shard_key": "ann"} | placement)
    back_up(node)
    node.write("shop", TEN, "ann")
    before = now()
    bucket.before_request = lambda method, path: sleep(0.05 if method == "PUT" else 0)
    call(node, *REMOVALS[removal])
    kill(*nodes)
    start(*nodes)

    assert restored(node, "shop", before, "ann") == TEN


def test_a_deletion_succeeds_while_the_archive_is_not_writable(bucket, s3_server):
    bucket.is_forbidden = lambda method, path: method == "PUT"
    assert call(s3_server, "DELETE", "/collections/shop?timeout=20")


def test_a_deleted_point_of_a_quiet_woken_shard_leaves_the_archive(bucket, s3_server):
    server, secret = s3_server, "Zq8xK2mW9vLp4TfY"

    def objects_with_secret():
        return [name for name, contents in bucket.objects().items() if secret.encode() in contents]

    server.command("backup", "schedule", "--every", "24", "--keep", "1", "--history", "1")
    server.write("shop", [10], "ann", {"secret": secret})
    server.offload("shop", "ann")
    assert any("/images/" in name for name in objects_with_secret())
    server.delete("shop", [10], "ann")
    # The server works only once in each step instead of hourly, so it needs more days than it otherwise would.
    bucket.pass_days(*[1] * 7)

    assert objects_with_secret() == []
    assert restored(server, "shop", back_up(server), "ann") == TEN


def test_a_cluster_that_has_just_grown_keeps_its_directory_without_its_first_node(site, tmp_path):
    first, *others = nodes = connect_nodes([site.node({"BACKUPS__PATH": tmp_path}) for _ in range(3)])
    for node in nodes:
        node.settings["CLUSTER__BOOTSTRAP"] = first.uri
    start(first)
    owner = eventually(lambda: next(tmp_path.glob("*/owner"), None))
    token = owner.read_text()
    start(*others)
    wait_for_voters(nodes)
    # Only the first node knows the old token. Its regular replacement is due 15 seconds after it was written.
    until = monotonic() + 5
    eventually(lambda: owner.read_text() != token or monotonic() > until)
    # The new nodes are listed as voters a moment before they can form a majority without the first one.
    sleep(2)
    first.kill()
    eventually(lambda: back_up(others[0]))
    assert list(tmp_path.glob("*/owner")) == [owner]


@pytest.mark.parametrize("cloud", [clouds.azure, clouds.google])
def test_old_backups_are_deleted_in_other_clouds(site, tmp_path, cloud):
    clock = Clock(tmp_path / "clock")
    with cloud(tmp_path) as bucket:
        arguments = bucket.for_backups()
        environment = arguments["environment"] | {"LD_PRELOAD": str(Clock.build(tmp_path)), "QUIVER_TEST_CLOCK": str(clock.path)}
        server = with_tenants(site.node(arguments["settings"] | {"BACKUPS__KEEP": 1, "BACKUPS__EVERY_HOURS": 0}, environment=environment))
        *_, newest = (back_up(server) for _ in range(3))

        def is_cleaned():
            clock.set(monotonic_jump_s=3600)
            sleep(2)
            return sum("/backups/" in name for name in bucket.sizes()) == 1

        eventually(is_cleaned)
        assert restored(server, "shop", newest, "ann") == TEN


def test_an_unreadable_image_fails_checks_and_backups(bucket, s3_server):
    server = s3_server
    server.create("plain")
    server.offload("shop", "ann")
    bucket.is_forbidden = lambda method, path: method in ("GET", "HEAD") and "/images/" in path
    assert '"ann"' in server.command("cold", "check", code=2)
    assert list(call(server, "POST", "/backups")["missing"]) == ["shop"]
    assert_alert_for_images(server)

    bucket.is_forbidden = lambda method, path: False
    server.command("cold", "check")
    eventually(lambda: (server.metric("quiver_images_missing"), server.metric("quiver_archive_ready")) == (0, 1))


@pytest.mark.parametrize("archive", ["none", "empty"])
def test_a_start_without_the_images_of_cold_shards_raises_an_alert(server, tmp_path, tmp_path_factory, archive):
    server.offload("shop", "ann")
    restart_with_archive(server, {} if archive == "none" else {"BACKUPS__PATH": tmp_path_factory.mktemp("new")})
    assert server.ids("shop", "bob") == TEN
    eventually(lambda: re.search("(WARN|ERROR).*(image|cold)", server.log_tail()))
    assert_alert_for_images(server)
    server.command("cold", "check", code=2)

    restart_with_archive(server, {"BACKUPS__PATH": tmp_path})
    assert server.ids("shop", "ann") == TEN
    assert restored(server, "shop", back_up(server), "bob") == TEN


@pytest.mark.parametrize("how", ["live", "stopped"])
def test_a_server_that_was_rolled_back_goes_on_archiving(server, how):
    server.offload("shop", "ann")
    before = now()
    snapshot = server.snapshot(how)
    server.write("shop", [10], "bob")
    abandoned = back_up(server)
    server.restore_volume(snapshot)
    start(server)
    server.write("shop", [20], "bob")
    backup = back_up(server)
    server.write("shop", [21], "bob")
    after = now()
    server.write("shop", [22], "bob")

    for time, more in [(before, []), (abandoned, [10]), (backup, [20]), (after, [20, 21])]:
        assert restored(server, "shop", time, "bob") == TEN + more
        assert server.ids("restored", "ann") == TEN
    eventually(lambda: server.metric("quiver_archive_ready") == 1)


def test_the_archive_moves_to_a_bucket_during_writes(bucket, site, tmp_path):
    nodes = a, b, c = site.cluster({"BACKUPS__PATH": tmp_path, "BACKUPS__ARCHIVE_INTERVAL_S": 1})
    a.create("shop", tenants=["ann", "bob"])
    a.create("books")
    a.offload("shop", "ann")
    backup, new = back_up(a), bucket.settings | {"BACKUPS__PREFIX": "quiver/production"}
    # Each moment is a time between two writes, with the number of points at that time.
    moments, is_done = [], threading.Event()

    def keep_writing():
        count, targets = len(TEN), itertools.cycle(nodes)
        while not is_done.wait(0.1):
            with contextlib.suppress(OSError, http.client.HTTPException):
                next(targets).write("books", [count])
                count += 1
                moments.append((now(), count))

    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        writer = pool.submit(keep_writing)
        try:
            for node in nodes:
                restart_with_archive(node, new | {"BACKUPS__PREVIOUS__PATH": tmp_path})
                if node is a:
                    a.offload("shop", "bob")
                    eventually(lambda: a.metric("quiver_archive_moving") == 1)
            eventually(lambda: all(node.metric("quiver_archive_moving") == 0 for node in nodes))
            shutil.rmtree(tmp_path)
            assert_points(nodes, "shop", TEN, "ann")
            for node in nodes:
                restart_with_archive(node, new)
        finally:
            is_done.set()
        writer.result()

    assert_points(nodes, "shop", TEN, "bob")
    assert restored(b, "shop", backup, "ann") == TEN
    for time, count in [moments[len(moments) // 3], moments[-1]]:
        assert restored(c, "books", time) == list(range(count))
    back_up(a)
    a.command("backup", "verify")
    assert not any(collection["gaps"] for collection in own_archive(a)["collections"])
    assert all(name.startswith("quiver/production/") for name in bucket.objects())


def test_backups_move_to_a_place_that_the_server_has_used_before(server, tmp_path, tmp_path_factory):
    old, new, backups = tmp_path, tmp_path_factory.mktemp("new"), [back_up(server)]
    # The operator forgets `previous` at first, and later moves the archive back.
    restart_with_archive(server, {"BACKUPS__PATH": new})
    for source, target in [(old, new), (new, old)]:
        backups.append(back_up(server))
        restart_with_archive(server, {"BACKUPS__PATH": target, "BACKUPS__PREVIOUS__PATH": source})
        eventually(lambda: server.metric("quiver_archive_moving") == 0)
        restart_with_archive(server, {"BACKUPS__PATH": target})
        assert {backup["time"] for archive in call(server, "GET", "/backups") for backup in archive["backups"]} == set(backups)
    assert restored(server, "shop", backups[0], "ann") == TEN
