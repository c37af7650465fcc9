"""Releases that start from copies of volumes, as the chart's README describes."""

import re

from bucket import start_bucket
from release import NAME, wait_until
from volumes import copy_volume, create_volumes

TENANTS = {"ann": {1, 2, 3}, "bob": {4, 5}, "cat": {6, 7, 8}}


def write(release, collection, ids, **fields):
    points = [{"id": number, "vector": [number, 1]} for number in ids]
    release.call("PUT", f"/collections/{collection}/points?wait=true", {"points": points, **fields})


def assert_all_pods_have(release, collection, ids, **fields):
    for pod in release.pods().values():
        assert release.ids(pod["status"]["podIP"], collection, **fields) == ids


def directory(release):
    """Returns the name of the release's own directory in the archive."""
    (own,) = [archive["cluster"] for archive in release.call("GET", "/backups") if archive.get("schedule")]
    return own


def restarts(release):
    return sum(pod["status"]["containerStatuses"][0]["restartCount"] for pod in release.pods().values())


def test_restore_from_volumes_of_different_moments(release):
    release.install({"persistence": {"whenDeleted": "Delete"}})
    release.create()
    write(release, "c", range(10))
    copies = [copy_volume(release, 0)]
    write(release, "c", range(10, 20))
    copies.append(copy_volume(release, 1))
    write(release, "c", range(20, 30))
    release.create("ann")
    write(release, "ann", TENANTS["ann"])
    assert_all_pods_have(release, "c", set(range(30)))
    assert_all_pods_have(release, "ann", TENANTS["ann"])
    copies.append(copy_volume(release, 2))
    release.call("DELETE", "/collections/c")

    release.helm("uninstall", "vectors", "--wait")
    wait_until(lambda: not release.get("pvc")["items"])
    create_volumes(release, copies)
    with release.timed("restore from volumes of different moments"):
        release.install({"timeline": "restore-1"})
    release.create("bob")
    write(release, "bob", TENANTS["bob"])
    # Only the last copy has all of these points, although the other two are a quorum.
    assert_all_pods_have(release, "c", set(range(30)))
    for name in ("ann", "bob"):
        assert_all_pods_have(release, name, TENANTS[name])
    release.wait_replicated()
    assert restarts(release) == 0

    nodes, release.next_id = release.nodes(), 30
    with release.load("removal of the timeline's name"):
        release.upgrade({"timeline": ""})
    assert release.nodes() == nodes and len(nodes) == 3
    assert_all_pods_have(release, "ann", TENANTS["ann"])


def test_a_staging_copy_leaves_production_unharmed(release, staging):
    values = start_bucket(release)
    release.install(values)
    release.create()
    release.create("tenants", sharding_method="custom", shard_number=1)
    for key, ids in TENANTS.items():
        release.call("PUT", "/collections/tenants/shards", {"shard_key": key})
        write(release, "tenants", ids, shard_key=key)
    release.quiver("cold", "offload", "tenants")
    with release.load("backup before a staging copy"):
        backup = release.call("POST", "/backups")
    copied, nodes, original = release.ids(), release.nodes(), directory(release)
    create_volumes(staging, [copy_volume(release, number) for number in range(3)])

    with release.load("production in a rolling restart, while a staging copy starts and is changed"):
        release.kubectl("rollout", "restart", f"statefulset/{NAME}")
        staging.install(values | {"timeline": "staging-1"})
        assert_all_pods_have(staging, "c", copied)
        wait_until(lambda: staging.call("GET", "/collections"))
        assert staging.call("GET", "/collections/tenants")["cold"]["shards_count"] == len(TENANTS)
        for key in ("ann", "bob"):
            assert_all_pods_have(staging, "tenants", TENANTS[key], shard_key=key)
        staging.call("POST", "/collections/c/points/delete?wait=true", {"filter": {}})
        staging.call("POST", "/collections/tenants/shards/delete", {"shard_key": "bob"})
        write(staging, "tenants", [100], shard_key="ann")
        staging.create("experiment")
        staging.quiver("cold", "offload", "tenants")
        staging.call("PATCH", "/backups/schedule", {"keep": 1, "history_days": 1})
        staging.quiver("backup", "create")
        staging.quiver("cold", "check")
        release.wait_ready()

    assert directory(release) == original != directory(staging)
    assert release.nodes() == nodes and restarts(release) == restarts(staging) == 0
    for one in (release, staging):
        assert set(re.findall(r"-headless\.([\w-]+)\.svc", one.request("GET", "/cluster"))) == {one.namespace}
    assert {collection["name"] for collection in release.call("GET", "/collections")["collections"]} == {"c", "tenants"}
    assert [archive["schedule"]["keep"] for archive in release.call("GET", "/backups") if archive.get("schedule")] == [14]
    assert_all_pods_have(release, "c", set(range(release.next_id)))
    release.quiver("cold", "check")
    release.quiver("backup", "restore", "tenants", "--to", backup["time"], "--as", "restored")
    for key, ids in TENANTS.items():
        assert_all_pods_have(release, "tenants", ids, shard_key=key)
        assert_all_pods_have(release, "restored", ids, shard_key=key)
    release.quiver("backup", "create")
    release.quiver("backup", "verify")

    assert_all_pods_have(staging, "c", set())
    assert_all_pods_have(staging, "tenants", TENANTS["ann"] | {100}, shard_key="ann")
    assert_all_pods_have(staging, "tenants", TENANTS["cat"], shard_key="cat")
