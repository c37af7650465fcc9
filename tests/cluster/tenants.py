"""Cold tenants during a rolling upgrade.

The release offloads all tenants. At each stage, every node wakes, changes and offloads some of them, so that each version loads images
of the other. One tenant stays cold throughout. At the end, the backup of every stage is restored.
"""

import collections
import copy
import itertools
import subprocess
from collections.abc import Iterator
from typing import Any

from cluster import Cluster
from history import DIM, vector
from node import Node

NAME = "tenants"
PATH = f"/collections/{NAME}"
POINTS = 50
#: These tenants are changed by every node, only read, and not used until the end.
CHANGED, READ_ONLY, UNUSED = "changed", "read-only", "unused"


def has_cold_shards(binary: str) -> bool:
    return subprocess.run([binary, "cold", "--help"], capture_output=True).returncode == 0


def call(node: Node, method: str, path: str, body: object = None) -> Any:
    return node.call(method, path, body, timeout=120)


class Tenants:
    """To be created while all nodes run the release."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.serials = cluster, itertools.count(1)
        #: Each stage is the first to wake one of these tenants.
        self.waiting = [f"stage-{number}" for number in range(cluster.count)]
        #: The serial of each point of each tenant, now and by the time of each backup.
        self.points: dict[str, dict[int, int]] = {key: {} for key in [CHANGED, READ_ONLY, UNUSED, *self.waiting]}
        self.backups: dict[str, dict[str, dict[int, int]]] = {}
        self.counts: collections.Counter[str] = collections.Counter()

    def create(self) -> Iterator[str]:
        """Like the checks, this returns the failures."""
        node = self.cluster.nodes[0]
        settings = {"sharding_method": "custom", "shard_number": 1, "replication_factor": self.cluster.replica_count}
        call(node, "PUT", PATH, settings | {"vectors": {"size": DIM, "distance": "Dot"}})
        for key in self.points:
            call(node, "PUT", f"{PATH}/shards", {"shard_key": key})
            self.change(node, key)
        yield from self.offload(node, list(self.points))
        yield from self.back_up(node)

    def check_stage(self, updated: Node) -> Iterator[str]:
        keys = [CHANGED, READ_ONLY, self.waiting.pop()]
        for node in self.cluster.nodes:
            for key in keys:
                for reader in sorted(self.cluster.nodes, key=lambda reader: reader is not node):
                    yield from self.compare(reader, NAME, key, self.points[key])
                self.counts["wake-ups"] += 1
                if key != READ_ONLY:
                    self.change(node, key)
            yield from self.offload(node, keys)
            if missing := call(node, "GET", "/backups/images")["missing"]:
                yield f"{node} misses images: {missing}"
        yield from self.back_up(updated)

    def check_end(self) -> Iterator[str]:
        for number, ((time, tenants), node) in enumerate(zip(self.backups.items(), itertools.cycle(self.cluster.nodes))):
            name = f"restored{number}"
            call(node, "POST", "/backups/restore", {"collection": NAME, "to": time, "name": name})
            for key, points in tenants.items():
                yield from self.compare(node, name, key, points)
            call(node, "DELETE", f"/collections/{name}")
            self.counts["backups restored"] += 1
        for node, (key, points) in itertools.product(self.cluster.nodes, self.points.items()):
            yield from self.compare(node, NAME, key, points)
        if len(directories := call(node, "GET", "/backups")) != 1:
            yield f"the upgrade has left {len(directories)} directories in the archive"

    def change(self, node: Node, key: str) -> None:
        """Adds and overwrites points, and deletes one."""
        serial, points = next(self.serials), self.points[key]
        ids = range(serial, serial + POINTS)
        written = [{"id": number, "vector": vector(number, serial), "payload": {"serial": serial}} for number in ids]
        call(node, "PUT", f"{PATH}/points?wait=true", {"shard_key": key, "points": written})
        points |= dict.fromkeys(ids, serial)
        call(node, "POST", f"{PATH}/points/delete?wait=true", {"shard_key": key, "points": [min(points)]})
        del points[min(points)]

    def offload(self, node: Node, keys: list[str]) -> Iterator[str]:
        call(node, "POST", f"{PATH}/offload", {"shard_keys": keys})
        self.counts["offloads"] += len(keys)
        if (cold := call(node, "GET", PATH).get("cold", {}).get("shards_count", 0)) != len(self.points):
            yield f"{cold} of {len(self.points)} tenants are cold after {node} offloaded {keys}"

    def back_up(self, node: Node) -> Iterator[str]:
        backup = call(node, "POST", "/backups")
        self.backups[backup["time"]] = copy.deepcopy(self.points)
        if backup["missing"]:
            yield f"the backup by {node} omits {backup['missing']}"

    def compare(self, node: Node, name: str, key: str, expected: dict[int, int]) -> Iterator[str]:
        body = {"shard_key": key, "limit": len(expected) + 1, "with_vector": True}
        page = call(node, "POST", f"/collections/{name}/points/scroll", body)
        found = {point["id"]: (point["payload"]["serial"], point["vector"]) for point in page["points"]}
        if found != {number: (serial, vector(number, serial)) for number, serial in expected.items()}:
            yield f"the {len(found)} points of {key} in {name} on {node} are not the {len(expected)} that were written"
