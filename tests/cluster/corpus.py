"""A collection of many vectors whose contents the harness knows, so that it can check every point and the recall of a replica.

A vector is a pattern of a few small integers, repeated to fill its dimensions, so the harness computes scores from the pattern
alone.
"""

import heapq
import json
import math
import operator
import random
import time
from collections.abc import Callable, Iterator
from typing import Any

from faults import BALLAST_BYTES, PURGING_COUNT
from history import MAYBE_APPLIED, NOT_APPLIED, Connections
from node import Node, NodeError

from cluster import BALLAST_ID, CONVERGE_S, Cluster

PATTERN, REPEATS = 8, 4
GROUPS = 5
#: Points in a request that writes, and in one that reads.
WRITE_BATCH, READ_BATCH = 500, 2_000
QUERIES, LIMIT, RECALL_MIN = 30, 10, 0.95
CATCH_UP_S = 30


class Corpus:
    """Each write is repeated until it is acknowledged, so there is only one right state."""

    def __init__(self, cluster: Cluster, name: str, rng: random.Random, distance: str, text_ids: bool = False):
        self.cluster, self.name, self.path = cluster, name, f"/collections/{name}"
        self.random = random.Random(rng.random())
        self.distance = distance
        self.id_of: Callable[[int], int | str] = (lambda number: f"chunk/{number}") if text_ids else int
        #: The serial of the last write of each point, and its pattern.
        self.points: dict[int | str, tuple[int, list[int]]] = {}
        self.serial = self.replicas = 0
        #: The number of writes that had to be repeated.
        self.retries = 0

    def create(self, replicas: int, on_disk: bool, **hnsw: int) -> None:
        """Creates it with one shard and a field index. With `on_disk` its index is an inverted file."""
        self.replicas = replicas
        vectors = {"size": REPEATS * PATTERN, "distance": self.distance, "on_disk": on_disk}
        hnsw_config = {"on_disk": on_disk, "full_scan_threshold": 10} | hnsw
        settings = {"vectors": vectors, "hnsw_config": hnsw_config, "shard_number": 1, "replication_factor": replicas}
        node = self.cluster.nodes[0]
        node.call("PUT", self.path, settings, timeout=60)
        index = {"field_name": "group", "field_schema": {"type": "keyword", "on_disk": on_disk}}
        node.call("PUT", f"{self.path}/index?wait=true", index, timeout=60)

    # Writes

    def add(self, count: int) -> None:
        for done in range(0, count, WRITE_BATCH):
            self.upsert([self.id_of(self.serial + at) for at in range(min(WRITE_BATCH, count - done))])

    def change(self, count: int) -> None:
        """Overwrites, deletes and adds `count` points each."""
        chosen = self.random.sample(list(self.points), 2 * count)
        self.upsert(chosen[:count])
        self.write("POST", "points/delete", chosen[count:])
        for key in chosen[count:]:
            del self.points[key]
        self.add(count)

    def upsert(self, ids: list[int | str]) -> None:
        written = {key: (self.serial + at, self.pattern()) for at, key in enumerate(ids)}
        self.serial += len(ids)
        points = [{"id": key, "vector": pattern * REPEATS, "payload": payload(at)} for key, (at, pattern) in written.items()]
        self.write("PUT", "points", points)
        self.points |= written

    def purge_log(self) -> None:
        """Writes so much that the shard purges its log. Then new replicas get a snapshot, which has the sender's indexes."""
        ballast = [{"id": BALLAST_ID, "vector": {}, "payload": {"fill": "x" * BALLAST_BYTES}}]
        for _ in range(PURGING_COUNT):
            self.write("PUT", "points", ballast)
        self.write("POST", "points/delete", [BALLAST_ID])

    def pattern(self) -> list[int]:
        return self.random.choices(range(-50, 51), k=PATTERN)

    def write(self, method: str, path: str, points: list[Any]) -> None:
        body, until = json.dumps({"points": points}), time.monotonic() + CONVERGE_S
        while True:
            host, connections = self.random.choice(self.cluster.hosts), Connections()
            status, answer = connections.send(host, method, f"{self.path}/{path}?wait=true", body, CONVERGE_S)
            connections.close()
            if status == 200 and json.loads(answer)["result"]["status"] == "completed":
                return
            if status not in {0, None, 200, *NOT_APPLIED, *MAYBE_APPLIED} or time.monotonic() > until:
                raise NodeError(f"{host} does not take a write to {self.name}: {status} {answer[:300]}")
            self.retries += 1
            time.sleep(0.1)

    # Replicas

    def holders(self) -> list[Node]:
        """The nodes that have a replica. Waits until all replicas are active and none moves."""
        found: list[Node] = []

        def is_placed() -> bool:
            states = self.cluster.shards(self.name)
            found[:] = [node for node, (_, local, _) in states.items() if any(one["state"] == "Active" for one in local)]
            return len(states) == self.cluster.count and len(found) == self.replicas and not any(map(self.transfers, found))

        self.cluster.wait_until(f"all replicas of {self.name} in place", is_placed)
        return found

    def start_move(self, source: Node, target: Node) -> None:
        move = {"shard_id": 0, "from_peer_id": self.cluster.peer_id(source), "to_peer_id": self.cluster.peer_id(target)}
        source.call("POST", f"{self.path}/cluster?timeout=60", {"move_shard": move}, timeout=70)

    def transfers(self, node: Node) -> list[dict[str, Any]]:
        return node.call("GET", f"{self.path}/cluster", timeout=60)["shard_transfers"]

    def memory(self, node: Node) -> dict[str, dict[str, Any]]:
        """What the node's replica takes, by the kind of component."""
        return {one["kind"]: one for one in node.call("GET", f"{self.path}/memory", timeout=60)["components"]}

    def is_inverted(self, node: Node) -> bool:
        index = self.memory(node)["vector_index"]
        return "lists" in index and not any(index["links"].values())

    def is_indexed(self, node: Node) -> bool:
        info = node.call("GET", self.path, timeout=60)
        return info["status"] == "green" and info["indexed_vectors_count"] == len(self.points)

    # Checks. Nothing may be written meanwhile.

    def check(self, node: Node) -> tuple[float, list[str]]:
        """Returns the recall of the node's replica, and the failures."""
        self.cluster.wait_until(f"{node} has indexed {self.name}", lambda: self.is_indexed(node))
        # The replica may not have applied the last writes yet.
        until = time.monotonic() + CATCH_UP_S
        while (failures := list(self.differences(node))) and time.monotonic() < until:
            time.sleep(0.5)
        if (recall := self.recall(node)) < RECALL_MIN:
            failures.append(f"recall@{LIMIT} is {recall:.3f}")
        return recall, [f"{self.name} on {node}: {failure}" for failure in failures]

    def read(self, node: Node, operation: str, body: dict[str, Any]) -> Any:
        """Reads from the node's own replica."""
        return node.call("POST", f"{self.path}/points/{operation}?consistency=1", body, timeout=60)

    def differences(self, node: Node) -> Iterator[str]:
        """Compares all points with what was acknowledged. Vectors are compared by their exact scores for one query."""
        query, ids, wrong = self.pattern(), list(self.points), []
        for first in range(0, len(ids), READ_BATCH):
            asked = ids[first : first + READ_BATCH]
            body = {"query": query * REPEATS, "filter": {"must": [{"has_id": asked}]}, "limit": READ_BATCH}
            hits = self.read(node, "query", body | {"with_payload": True, "params": {"exact": True}})["points"]
            found = {hit["id"]: hit for hit in hits}
            wrong += [f"{key}: {found.get(key)}" for key in asked if not self.is_right(found.get(key), query)]
        if wrong:
            yield f"{len(wrong)} of {len(ids)} points are missing or not as they were written, such as {wrong[:3]}"
        in_group = sum(serial % GROUPS == 0 for serial, _ in self.points.values())
        for condition, expected in [({}, len(ids)), ({"must": [{"key": "group", "match": {"value": "group 0"}}]}, in_group)]:
            if (count := self.read(node, "count", {"exact": True, "filter": condition})["count"]) != expected:
                yield f"{count} points instead of {expected} match {condition}"

    def is_right(self, hit: dict[str, Any] | None, query: list[int]) -> bool:
        if hit is None:
            return False
        serial, pattern = self.points[hit["id"]]
        return hit["payload"] == payload(serial) and math.isclose(hit["score"], self.score(query, pattern), rel_tol=1e-5)

    def score(self, query: list[int], pattern: list[int]) -> float:
        if self.distance == "Dot":
            return sum(map(operator.mul, query, pattern)) * REPEATS
        return math.dist(query, pattern) * math.sqrt(REPEATS)

    def recall(self, node: Node) -> float:
        """Of searches with the default settings."""
        best = heapq.nlargest if self.distance == "Dot" else heapq.nsmallest
        found = 0
        for query in (self.pattern() for _ in range(QUERIES)):
            scores = {key: self.score(query, pattern) for key, (_, pattern) in self.points.items()}
            hits = self.read(node, "query", {"query": query * REPEATS, "limit": LIMIT})["points"]
            found += len({hit["id"] for hit in hits} & set(best(LIMIT, scores, key=scores.__getitem__)))
        return found / (QUERIES * LIMIT)


def payload(serial: int) -> dict[str, int | str]:
    return {"serial": serial, "group": f"group {serial % GROUPS}"}
