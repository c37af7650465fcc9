"""Faults that operators cause with copies of volumes: a node goes back in time, or a clone runs beside the cluster.

Clients soon overwrite their keys, which could hide a loss. These faults therefore also write markers, which are points that never change.
"""

import contextlib
import itertools
import pathlib
import random
import shutil
import time
from typing import Any

from cluster import BALLAST_ID, RECOVERY_S, Cluster
from faults import Faults
from history import COLLECTION, FOREIGN_SERIAL, TRANSIENT, Workload, vector
from node import CallError, Node, NodeError

VOLUME_FAULTS = ["rollback", "clone"]
POINTS = f"/collections/{COLLECTION}/points"
#: The number of markers in one write, which is enough to reach every shard.
MARKERS = 32
RUNNING, ONE_DOWN = "while all originals ran", "while an original was down"
ROLLING, UNREACHABLE = "during a rolling restart", "while the originals were unreachable"
#: Whether a clone has --timeline, and when it starts.
CLONES = [(True, RUNNING), (True, ONE_DOWN), (False, RUNNING), (False, ONE_DOWN), (False, ROLLING), (False, UNREACHABLE)]
#: How long a copy has to look for its original, and how long copies receive writes.
LOOK_S, WRITE_S = 4, 5


def call_patiently(node: Node, method: str, path: str, body: object = None) -> Any:
    """Repeats an idempotent request while it fails with a transient error."""
    until = time.monotonic() + RECOVERY_S
    while True:
        try:
            return node.call(method, path, body)
        except CallError as error:
            if error.status not in TRANSIENT or time.monotonic() > until:
                raise
        time.sleep(0.2)


def upsert_of(ids: list[int], serial: int) -> dict[str, object]:
    return {"points": [{"id": key, "vector": vector(key, serial), "payload": {"serial": serial}} for key in ids]}


class VolumeFaults(Faults):
    """The usual faults, and `rollback` and `clone`. The latter needs a cluster that was created `with_copies`."""

    def __init__(self, cluster: Cluster, rng: random.Random, workload: Workload) -> None:
        super().__init__(cluster, rng, workload)
        self.markers: list[int] = []
        self.numbers = itertools.count(1)
        #: The copies that the previous rollback made and did not use, by peer ID.
        self.older_volumes: dict[int, pathlib.Path] = {}

    def write_markers(self, node: Node) -> None:
        first = 2 * BALLAST_ID + len(self.markers)
        ids = list(range(first, first + MARKERS))
        call_patiently(node, "PUT", f"{POINTS}?wait=true", upsert_of(ids, 1))
        self.markers += ids
        self.cluster.ballast |= dict.fromkeys(ids, 1)

    def check_markers(self, node: Node, when: str, consistency: str = "majority") -> None:
        found = call_patiently(node, "POST", f"{POINTS}?consistency={consistency}", {"ids": self.markers, "with_payload": True})
        if lost := len(self.markers) - sum(point["payload"] == {"serial": 1} for point in found):
            raise NodeError(f"{lost} of {len(self.markers)} markers are missing or changed on {node} {when}")

    def rollback(self) -> str:
        """Starts a node on an earlier copy of its volume while the others run. It must not be ready before it has been refilled."""
        role = self.next_of("leader", "follower")
        self.cluster.wait_placed()
        peers = {node: self.cluster.peer_id(node) for node in self.cluster.nodes}
        # All volumes are copied, because the leader may change before the node is chosen.
        volumes = {peer: self.cluster.folder / f"volume{next(self.numbers)}" for peer in peers.values()}
        for node, peer in peers.items():
            node.copy_volume(volumes[peer])
        self.write_markers(self.random.choice(self.cluster.nodes))
        self.hold()

        shard = self.some_shard()
        victim = leader = self.cluster.wait_leader(shard)
        if role == "follower":
            others, holders = [node for node in peers if node is not leader], self.cluster.peers_by_shard()[shard]
            victim = self.random.choice([node for node in others if peers[node] in holders] or others)
        is_older = peers[victim] in self.older_volumes and self.next_of("recent", "older") == "older"
        victim.kill()
        victim.wipe()
        (self.older_volumes if is_older else volumes).pop(peers[victim]).rename(victim.data)
        # The node returns either before or after the others have elected new leaders.
        time.sleep(self.random.choice([0, 3]))
        began = time.monotonic()
        self.cluster.start([victim])
        ready_s = time.monotonic() - began
        self.check_markers(victim, f"although it is ready after its rollback as a {role}", consistency="1")
        self.check_counts_for_quorum(victim)

        for volume in self.older_volumes.values():
            shutil.rmtree(volume)
        self.older_volumes = volumes
        return f"{victim}, a {role}, went back {'to the previous rollback' if is_older else 'some seconds'}, ready after {ready_s:.2f} s"

    def check_counts_for_quorum(self, node: Node) -> None:
        other = self.random.choice([other for other in self.cluster.nodes if other is not node])
        other.kill()
        self.write_markers(node)
        self.cluster.start([other])

    def clone(self) -> str:
        """Runs copies of volumes at other addresses and changes their points, which must not affect the originals."""
        has_timeline, when = self.next_of(*CLONES)
        self.cluster.wait_placed()
        self.write_markers(self.random.choice(self.cluster.nodes))
        self.hold((1.0, 2.0))
        copies = self.copy_volumes(has_timeline)
        what = f"copies of {list(copies)} {'with' if has_timeline else 'without'} --timeline started {when}"
        try:
            self.start_copies(copies, when)
            if has_timeline:
                for copy in copies.values():
                    copy.wait_ready()
                    self.check_markers(copy, "in a new timeline")
                self.use_clone(self.random.choice(list(copies.values())))
            accepted = self.write_to(list(copies.values()))
            if stopped := [node for node in self.cluster.nodes if not node.is_alive()]:
                self.cluster.start(stopped)
                accepted += self.write_to(list(copies.values()))
            exited = sum(not copy.is_alive() for copy in copies.values())
            for node in self.cluster.nodes:
                self.check_markers(node, "while the copies run")
                self.check_addresses(node)
            if not accepted and (has_timeline or when == UNREACHABLE):
                raise NodeError("the copies accepted no write")
        except (NodeError, CallError) as error:
            raise NodeError(f"{what}: {error}") from error
        finally:
            for copy in copies.values():
                copy.close()
                copy.wipe()
        return f"{what}; {exited} exited, {accepted} of their writes and deletes succeeded"

    def clone_needs_quorum(self, has_timeline: bool) -> bool:
        """A new timeline needs only one replica of each shard."""
        return not has_timeline

    def copy_volumes(self, has_timeline: bool) -> dict[Node, Node]:
        """Copies some volumes, each at another moment. Returns the node that will run on each copy, by its original."""
        cluster = self.cluster
        replicas = cluster.replica_count // 2 + 1 if self.clone_needs_quorum(has_timeline) else 1
        count = self.random.randint(cluster.count - cluster.replica_count + replicas, cluster.count)
        copies = dict(zip(self.random.sample(cluster.nodes, count), cluster.copies, strict=False))
        timeline = f"clone-{next(self.numbers)}" if has_timeline else None
        for original, copy in copies.items():
            original.copy_volume(copy.data)
            copy.bootstrap, copy.timeline = [other.uri for other in copies.values()], timeline
            self.hold((0.0, 0.5))
        return copies

    def start_copies(self, copies: dict[Node, Node], when: str) -> None:
        if when == ONE_DOWN:
            next(iter(copies)).kill()
        elif when == UNREACHABLE:
            self.cluster.network.split(self.cluster.network.nodes, self.cluster.network.copies)
        for original, copy in copies.items():
            if when == ROLLING:
                original.terminate()
            copy.spawn()
            if when == ROLLING:
                time.sleep(LOOK_S)
                self.cluster.start([original])
        if when == UNREACHABLE:
            self.cluster.wait_until("a copy is ready", lambda: any(copy.is_ready() for copy in copies.values()))
            self.cluster.network.heal()

    def use_clone(self, copy: Node) -> None:
        """A clone with its own timeline must accept writes to every shard."""
        call_patiently(copy, "PUT", f"{POINTS}?wait=true", upsert_of(self.workload.keys, FOREIGN_SERIAL))

    def write_to(self, copies: list[Node]) -> int:
        """Overwrites and deletes the clients' keys and the markers for a while. Returns the number of successful requests."""
        ids = self.workload.keys + self.markers
        requests = [("PUT", POINTS, upsert_of(ids[::2], FOREIGN_SERIAL)), ("POST", f"{POINTS}/delete", {"points": ids[1::2]})]
        accepted, until = 0, time.monotonic() + WRITE_S
        while time.monotonic() < until:
            for copy, (method, path, body) in itertools.product(copies, requests):
                with contextlib.suppress(CallError):
                    accepted += copy.call(method, f"{path}?wait=true", body, timeout=2)["status"] == "completed"
            time.sleep(0.2)
        return accepted

    def check_addresses(self, node: Node) -> None:
        known = {peer["uri"].rstrip("/") for peer in call_patiently(node, "GET", "/cluster")["peers"].values()}
        if foreign := known & {copy.uri for copy in self.cluster.copies}:
            raise NodeError(f"{node} takes the copies at {sorted(foreign)} for members of its cluster")
