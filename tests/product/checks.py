"""Reads the state of a deployment, and compares it with the model."""

import collections
import re
import time

from client import Client
from deployment import WAIT_S
from model import Collection

DEFAULTS = {
    "hnsw_config": {"m": 16},
    "quantization_config": None,
    "strict_mode_config": None,
    "metadata": None,
    "expiry_config": {},
    "offload_after_s": 0,
}


def differences(found, expected, path=""):
    if isinstance(found, dict) and isinstance(expected, dict):
        for key in found | expected:
            yield from differences(found.get(key, "nothing"), expected.get(key, "nothing"), f"{path}[{key!r:.60}]")
    elif found != expected:
        yield f"  {path} is {found!r:.700}, but should be {expected!r:.700}"


def assert_equal(what, found, expected):
    assert found == expected, "\n".join([f"wrong {what}", *list(differences(found, expected))[:8]])


def soon(check):
    """Repeats a check of something that may lag, until it passes."""
    until, pause = time.monotonic() + WAIT_S, 0.02
    while True:
        try:
            return check()
        except AssertionError:
            if time.monotonic() > until:
                raise
        time.sleep(pause := min(pause * 1.3, 1))


def settings_of(info):
    config, params = info["config"], info["config"]["params"]
    dense = {"": params["vectors"]} if "size" in params["vectors"] else params["vectors"]
    return {name: config.get(name) or default for name, default in DEFAULTS.items()} | {
        "hnsw_config": {"m": config["hnsw_config"]["m"]},
        "vectors": dense | params.get("sparse_vectors", {}),
        "indexes": {field: index["data_type"] for field, index in info["payload_schema"].items()},
        "shard_number": params["shard_number"],
        "replication_factor": params["replication_factor"],
    }


def point_of(record):
    vector, payload = record.get("vector") or {}, dict(record.get("payload") or {})
    payload.pop("_written_at", None)
    return {"vector": vector if isinstance(vector, dict) else {"": vector}, "payload": payload}


def read_points(client, name, keys, parameters=""):
    points = {}
    for key in keys:
        body = {"limit": 5000, "with_vector": True, "shard_key": key}
        records = client.call("POST", f"/collections/{name}/points/scroll{parameters}", body)["points"]
        assert len({record["id"] for record in records}) == len(records), f"a scroll of {name} repeats an ID"
        points |= {(key, record["id"]): point_of(record) for record in records}
    return points


def read_schema(client, name):
    """Returns a collection without its points, and wakes nothing."""
    info, keys = client.rest.info(name), {None}
    if info["config"]["params"].get("sharding_method") == "custom":
        keys = {one["key"] for one in client.call("GET", f"/collections/{name}/shards").get("shard_keys") or []}
    return Collection(settings_of(info), keys)


def read_aliases(client):
    aliases = {}
    for one in client.call("GET", "/aliases")["aliases"]:
        aliases.setdefault(one["alias_name"], set()).add(one["collection_name"])
    return aliases


def read_replicas(client, name):
    info = client.call("GET", f"/collections/{name}/cluster")
    return [one | {"peer_id": info["peer_id"]} for one in info["local_shards"]] + info["remote_shards"]


def cold_shards(client, name):
    return client.rest.info(name).get("cold", {}).get("shards_count", 0)


def wait_until_settled(nodes):
    """Checks that every copy, resharding and transfer ends, and that each shard gets its replicas."""

    def check(client):
        for name in client.rest.collections():
            info, cluster = client.rest.info(name), client.call("GET", f"/collections/{name}/cluster")
            work = info.get("copy") or cluster["resharding_operations"] or cluster["shard_transfers"]
            assert not work, f"an operation does not end\n{name}: {work}"
            replicas = cluster["local_shards"] + cluster["remote_shards"]
            assert all(one["state"] == "Active" for one in replicas), f"a replica does not become active\n{name}: {cluster}"
            factor = min(info["config"]["params"]["replication_factor"], len(nodes))
            counts = collections.Counter(one["shard_id"] for one in replicas)
            assert all(count >= factor for count in counts.values()), f"a shard lacks replicas\n{name}: {cluster}"

    soon(lambda: [check(Client(node)) for node in nodes])


def assert_nothing_healed(nodes):
    """A node links the points again that its indexes have lost, which would hide the loss. Older versions lack the counter."""
    for node in nodes:
        counts = re.findall(r"(?m)^quiver_index_healed_points_total(?:{.*})? (.*)$", node.page("/metrics"))
        assert not any(map(float, counts)), f"an index has lost points, and was healed\n  {node} counts {counts}"


def compare_collection(client, name, expected):
    found = read_schema(client, name)
    assert_equal("settings", {name: found.settings}, {name: expected.settings})
    assert_equal("shard keys", {name: found.keys}, {name: expected.keys})
    assert_equal("points", {name: read_points(client, name, found.keys)}, {name: expected.points})
    if not expected.settings["expiry_config"]:
        soon(lambda: assert_equal("points_count", {name: client.rest.info(name)["points_count"]}, {name: len(expected.points)}))


def compare_local_state(client, model):
    assert_equal("collections", set(client.rest.collections()), set(model.collections))
    assert_equal("aliases", read_aliases(client), model.aliases)
    for name, expected in model.collections.items():
        assert_equal("settings", {name: settings_of(client.rest.info(name))}, {name: expected.settings})
        assert_equal("replica", {name: read_points(client, name, expected.keys, "?consistency=1")}, {name: expected.points})


def compare(nodes, model):
    """Consistent reads must be right at once on the first node. A node's lists and its own replicas may need time to catch up."""
    wait_until_settled(nodes)
    for name, expected in model.collections.items():
        compare_collection(Client(nodes[0]), name, expected)
    for client in map(Client, nodes):
        if len(nodes) == 1:
            compare_local_state(client, model)
        else:
            soon(lambda client=client: compare_local_state(client, model))
