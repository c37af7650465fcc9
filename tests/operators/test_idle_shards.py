"""Reports and quotas read shards on other nodes, which must become cold nevertheless."""

import copy

import jwt
import pytest
from deployment import Deployment, connect_nodes, eventually, start, wait_for_voters
from rest_calls import call

API_KEY = "a key that is long enough to sign tokens"
OWNER = {"owner": "ann"}


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    settings = {"BACKUPS__PATH": tmp_path_factory.mktemp("archive"), "SERVICE__API_KEY": API_KEY, "SERVICE__JWT_RBAC": "true"}
    with Deployment() as site:
        nodes = connect_nodes([site.node(settings) for _ in range(3)])
        for node in nodes:
            node.headers = {"api-key": API_KEY}
        start(*nodes)
        wait_for_voters(nodes)
        yield nodes


def create(nodes, name, settings):
    """The first node has no replica of this collection."""
    first, path = nodes[0], f"/collections/{name}"
    call(first, "PUT", path, {"vectors": {"size": 2, "distance": "Dot"}, "sharding_method": "custom", "shard_number": 1} | settings)
    call(first, "PUT", f"{path}/index?wait=true", {"field_name": "owner", "field_schema": "keyword"})
    for key in ["idle", "busy"]:
        call(first, "PUT", f"{path}/shards", {"shard_key": key, "replication_factor": 1, "placement": [nodes[1].peer_id()]})
        first.write(name, [1], key, OWNER)


def active_keys(node, name):
    return {shard["shard_key"] for shard in call(node, "GET", f"/collections/{name}/cluster")["remote_shards"]}


@pytest.mark.parametrize(
    ("name", "settings", "limits"),
    [
        ("expiry", {"expiry_config": {"expires_at_key": "until"}}, None),
        ("strict", {"strict_mode_config": {"enabled": True, "max_points_count": 99}}, None),
        ("tenant_points", {}, {"max_points_count": 99}),
        ("tenant_bytes", {}, {"max_collection_vector_size_bytes": 10**6}),
    ],
)
def test_reports_and_writes_to_other_keys_keep_no_shard_active(nodes, name, settings, limits):
    create(nodes, name, settings)
    first, writer = nodes[0], copy.copy(nodes[0])
    if limits:
        access = {"collection": name, "access": "prw", "payload": OWNER, "limits": limits}
        writer.headers = {"api-key": jwt.encode({"access": [access]}, API_KEY)}
    assert active_keys(first, name) == {"idle", "busy"}
    call(first, "PATCH", f"/collections/{name}", {"offload_after_s": 2})

    def is_cold():
        writer.write(name, [1], "busy", OWNER)
        call(first, "GET", f"/collections/{name}")
        return "idle" not in active_keys(first, name)

    eventually(is_cold)
