"""Recoveries and copies whose settings differ from those of the collection that they replace or come from."""

import pytest
from deployment import eventually
from kinds import DOT, KEYED, PLAIN, Kind, many_cold_keys, rows
from samples import Collection, Sample
from ways import copy, download, upload


@pytest.fixture(scope="module")
def nodes(site):
    return site.cluster(site.settings)


def replica_count(nodes, name, key=None):
    layouts = [Collection(node, name).call("GET", "/cluster") for node in nodes]
    return sum(shard.get("shard_key") == key and shard["state"] == "Active" for one in layouts for shard in one["local_shards"])


def test_a_recovery_keeps_the_replicas_that_were_added_since(nodes):
    sample = Sample(nodes[0], "raised", Kind(PLAIN, {None: rows(3)}))
    file = download(sample.node, sample.path)
    raised = {"replication_factor": 3, "write_consistency_factor": 2}
    sample.call("PATCH", "", {"params": raised})
    sample.node.delete(sample.name, [0])
    assert upload(sample, "/snapshots/upload", file) == ""
    assert raised.items() <= sample.call("GET")["config"]["params"].items()
    eventually(lambda: replica_count(nodes, sample.name) == 3)
    sample.assert_points_in(sample)


def test_a_recovery_keeps_the_replicas_of_each_key(nodes):
    sample = Sample(nodes[0], "keys", Kind(KEYED, {key: rows(3) for key in ("active", "cold", "same")}, cold=["same"]))
    file = download(nodes[1], sample.path)
    for key, factor in [("active", 2), ("cold", 3)]:
        sample.call("POST", "/shards/delete", {"shard_key": key})
        sample.call("PUT", "/shards", {"shard_key": key, "replication_factor": factor})
    sample.offload(["cold"])
    upload(sample, "/snapshots/upload", file)
    sample.assert_points_in(sample)
    eventually(lambda: [replica_count(nodes, sample.name, key) for key in sample.filled] == [2, 3, 1])


def test_a_cluster_recovers_many_keys_cold_and_with_their_replicas(site, nodes):
    sample, new = Sample(site.source, "many", many_cold_keys()), Collection(nodes[0], "many")
    new.call("PUT", "", KEYED | {"replication_factor": 3})
    upload(new, "/snapshots/upload", download(sample.node, sample.path))
    assert new.cold_count() == len(sample.kind.points)
    sample.assert_points_in(new)
    eventually(lambda: replica_count(nodes, new.name, "t0") == 3)


def test_a_recovery_names_the_settings_that_it_changes(site):
    sample = Sample(site.source, "changed", Kind(PLAIN, {None: rows(3)}))
    file = download(sample.node, sample.path)
    sample.call("PUT", "/index?wait=true", {"field_name": "owner", "field_schema": "keyword"})
    sample.call("PATCH", "", {"strict_mode_config": {"enabled": True}, "expiry_config": {"ttl_seconds": 600}})
    assert upload(sample, "/snapshots/upload", file).endswith(": `expiry_config`, `payload_schema`, `strict_mode_config`")
    assert upload(sample, "/snapshots/upload", file) == ""
    sample.assert_settings_in(sample)


def test_a_recovery_warns_of_too_few_nodes(site):
    sample = Sample(site.source, "few", Kind(PLAIN | {"replication_factor": 3}, {}))
    assert "the number of nodes is 1" in upload(sample, "/snapshots/upload", download(sample.node, sample.path))


@pytest.mark.parametrize("fork", [False, True])
def test_a_copy_inherits_or_names_what_its_request_omits(site, fork):
    settings = {"vectors": DOT | {"hnsw_config": {"m": 8}}, "metadata": {"owner": "me"}, "wal_config": {"wal_capacity_mb": 7}}
    sample = Sample(site.source, f"omitted-{fork}", Kind(settings, {}))
    new, said = copy(site, sample, fork, vectors=DOT, metadata={"draft": True}, wal_config={"wal_segments_ahead": 2})
    assert new.call("GET")["config"]["wal_config"].items() >= {"wal_capacity_mb": 7, "wal_segments_ahead": 2}.items()
    assert "`hnsw_config` of vector" in said and "`owner` of the metadata" in said


def test_a_copy_says_that_it_lowers_the_replicas_of_a_key(site):
    sample = Sample(site.source, "lowered", Kind(KEYED, {}))
    sample.call("PUT", "/shards", {"shard_key": "a", "replication_factor": 3})
    assert "shard keys that had a higher one" in copy(site, sample, replication_factor=2)[1]
