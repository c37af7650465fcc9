"""An operator offloads, wakes and forks the clients' collection all the time, while nodes, the network and the archive fail.

A fork holds each key as it was at some moment during the fork request. Its points therefore enter the history as reads that lasted
as long as that request, and the usual checker finds a fork that is stale or incomplete.
"""

import collections
import contextlib
import ctypes
import dataclasses
import itertools
import os
import pathlib
import random
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from typing import Any

from cluster import RECOVERY_S, Cluster
from history import COLLECTION, FOREIGN_SERIAL, OK, READ, TRANSIENT, Op, Workload, vector
from node import CallError, Node, NodeError
from volumes import VOLUME_FAULTS, VolumeFaults, call_patiently

PATH = f"/collections/{COLLECTION}"
SHORT = ["archive", "leader-kill"]
LONG = [*SHORT, "leader-restart", "follower-kill", "partition", "one-way", "slow-link", "pause", "clock", "kill-all", "replace"]
LONG += VOLUME_FAULTS
#: These faults follow particular replicas, which an offload would remove. They act on shards that have been woken.
WITHOUT_OFFLOADS = ["membership", "reshard", "catch-up"]

OFFLOADS, INTERRUPTED, WAKE_UPS, FORKS = "offloads", "interrupted offloads", "wake-ups", "forks checked"
#: A run fails unless each of these has happened so often, on average, for each fault.
NEEDED_PER_FAULT = {OFFLOADS: 2, INTERRUPTED: 1, WAKE_UPS: 2, FORKS: 2}
#: How long a run goes on after its last fault to reach these numbers.
EXTRA_S = 60

#: The time limit of the operator's requests. It is short, so that a paused node does not hold up the operator.
TIMEOUT_S = 3
#: The time between two offloads, and between two forks.
BUSY_S, FORK_PAUSE_S = (0.1, 0.6), (0.1, 1.0)
#: So many forks stay cold and unread, while their source changes and other faults happen.
FORKS_WAITING = 2
#: The number of the client that reads forks.
FORK_READER = -3
AT_FDCWD, RENAME_EXCHANGE = -100, 2


class Archive:
    """A directory that all nodes share."""

    def __init__(self, parent: pathlib.Path) -> None:
        self.path, self.substitute = parent / "archive", parent / "substitute"
        self.path.mkdir()
        self.substitute.touch()
        self.settings = {"QUIVER__BACKUPS__PATH": str(self.path), "QUIVER__BACKUPS__ARCHIVE_INTERVAL_S": "2"}

    @contextlib.contextmanager
    def unavailable(self) -> Iterator[None]:
        """Puts a plain file in the directory's place. After a mere rename, an upload in progress could create the directory again."""
        self.exchange()
        try:
            yield
        finally:
            self.exchange()

    def exchange(self) -> None:
        if ctypes.CDLL(None, use_errno=True).renameat2(AT_FDCWD, bytes(self.path), AT_FDCWD, bytes(self.substitute), RENAME_EXCHANGE):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), str(self.path))


def directory(node: Node) -> str:
    """Returns the name of the directory that the node's cluster has in the archive."""
    return next(archive["cluster"] for archive in call_patiently(node, "GET", "/backups") if archive.get("schedule"))


@dataclasses.dataclass
class Fork:
    """The times are those of the fork request. `returned` is `None` if it failed, in which case the fork may exist or not."""

    path: str
    invoked: int
    returned: int | None = None
    is_read: bool = False


class Operator:
    """Within its block, one thread offloads and wakes the collection, and another one forks it."""

    def __init__(self, cluster: Cluster, workload: Workload, add_failure: Callable[[str], None]) -> None:
        self.cluster, self.workload, self.add_failure = cluster, workload, add_failure
        self.random, self.mix = random.Random(workload.seed), workload.mix
        self.counts: collections.Counter[str] = collections.Counter()
        self.forks: collections.deque[Fork] = collections.deque()
        self.fork_numbers = itertools.count()
        #: Whoever holds this lock prevents offloads.
        self.offloading = threading.Lock()
        #: The duration of the last successful offload.
        self.offload_s = 0.1
        self.was_cold = False
        self.stopping = threading.Event()
        jobs = [(self.offload_and_wake, BUSY_S), (self.fork, FORK_PAUSE_S)]
        self.threads = [threading.Thread(target=self.repeat, args=job, daemon=True) for job in jobs]

    def __enter__(self) -> "Operator":
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stopping.set()
        for thread in self.threads:
            thread.join()

    def repeat(self, job: Callable[[Node], None], pause_s: tuple[float, float]) -> None:
        while not self.stopping.wait(self.random.uniform(*pause_s)):
            nodes = [node for node in self.cluster.nodes if node.is_alive() and node.host in self.workload.hosts]
            try:
                if nodes:
                    job(self.random.choice(nodes))
            except CallError as error:
                if error.status not in TRANSIENT:
                    self.add_failure(f"the operator's request failed: {error}")
            except Exception:
                self.add_failure(traceback.format_exc())
                return

    def call(self, node: Node, method: str, path: str, body: object = None) -> Any:
        return node.call(method, f"{path}?timeout={TIMEOUT_S}", body, timeout=TIMEOUT_S + 0.5)

    def observe(self, node: Node) -> None:
        """Counts the changes between active and cold that the collection info shows. A successful response alone proves none."""
        is_cold = "cold" in node.call("GET", PATH, timeout=TIMEOUT_S)
        if is_cold != self.was_cold:
            self.counts[OFFLOADS if is_cold else WAKE_UPS] += 1
        self.was_cold = is_cold

    def release_clients(self) -> None:
        self.workload.mix = self.mix
        self.workload.may_send.set()

    @contextlib.contextmanager
    def gap(self, seconds: float, with_reads: bool = False) -> Iterator[None]:
        """Keeps the clients from writing until the block ends or the time is over."""
        if with_reads:
            self.workload.mix = (1, 0, 0)
        else:
            self.workload.may_send.clear()
        timer = threading.Timer(seconds, self.release_clients)
        timer.start()
        try:
            yield
        finally:
            timer.cancel()
            self.release_clients()

    def offload_and_wake(self, node: Node) -> None:
        """In half of the rounds, writes resume at a random step of the offload. In the others, they wait for its end."""
        with self.offloading:
            self.observe(node)
            gap_s = self.random.choice([self.random.uniform(0, 1.2 * self.offload_s), TIMEOUT_S])
            with self.gap(gap_s, with_reads=self.random.random() < 0.3):
                began = time.monotonic()
                try:
                    self.call(node, "POST", f"{PATH}/offload", {})
                except CallError as error:
                    self.counts[INTERRUPTED if "during the offload" in str(error) else "failed offloads"] += 1
                    raise
                self.offload_s = time.monotonic() - began
                self.observe(node)
                # Some wake-ups meet the old replicas, and some forks meet a cold source.
                time.sleep(self.random.choice([0, self.random.uniform(0, 0.3)]))
            if self.random.random() < 0.5:
                self.call(node, "POST", f"{PATH}/wake", {})

    def fork(self, node: Node) -> None:
        while len(self.forks) > FORKS_WAITING:
            self.check_oldest_fork(node)
        fork = Fork(f"/collections/fork{next(self.fork_numbers)}", time.monotonic_ns())
        self.forks.append(fork)
        try:
            self.call(node, "PUT", fork.path, {"init_from": {"collection": COLLECTION, "fork": True}})
        except CallError:
            self.counts["failed forks"] += 1
            raise
        fork.returned = time.monotonic_ns()

    def check_oldest_fork(self, node: Node) -> None:
        """Reads, overwrites and deletes a fork. After an error, the next call continues with the same fork."""
        fork = self.forks[0]
        try:
            if not fork.is_read:
                self.read(node, fork)
                payload = {"serial": FOREIGN_SERIAL}
                foreign = [{"id": key, "vector": vector(key, FOREIGN_SERIAL), "payload": payload} for key in self.workload.keys]
                node.call("PUT", f"{fork.path}/points?wait=true", {"points": foreign}, timeout=TIMEOUT_S)
            self.call(node, "DELETE", fork.path)
        except CallError as error:
            if error.status != 404:
                raise
            if fork.returned and not fork.is_read:
                self.add_failure(f"an acknowledged fork does not exist: {error}")
        self.forks.popleft()

    def read(self, node: Node, fork: Fork) -> None:
        points = self.call(node, "POST", f"{fork.path}/points", {"ids": self.workload.keys, "with_payload": True, "with_vector": True})
        values = {point["id"]: point["payload"]["serial"] for point in points}
        for point in points:
            if point["vector"] != vector(point["id"], values[point["id"]]):
                self.add_failure(f"{fork.path} has {point} with the payload and the vector of different writes")
        returned = fork.returned or time.monotonic_ns()
        for key in self.workload.keys:
            self.workload.repairs.append(Op(FORK_READER, key, READ, values.get(key), fork.invoked, returned, OK, node.host, fork.path))
        fork.is_read = True
        self.counts[FORKS] += 1

    def shortfalls(self, faults: int) -> list[str]:
        needed = {what: count * faults for what, count in NEEDED_PER_FAULT.items()}
        return [f"{self.counts[what]} {what} instead of at least {count}" for what, count in needed.items() if self.counts[what] < count]

    def finish(self) -> None:
        """Checks the remaining forks and the images after the threads have ended, and leaves the collection active."""
        self.cluster.recover()
        node, until = self.cluster.nodes[0], time.monotonic() + RECOVERY_S
        while self.forks:
            try:
                self.check_oldest_fork(node)
            except CallError as error:
                if error.status not in TRANSIENT or time.monotonic() > until:
                    raise
                time.sleep(0.1)
        if missing := node.call("GET", "/backups/images", timeout=60)["missing"]:
            self.add_failure(f"images are missing: {missing}")


class ColdFaults(VolumeFaults):
    """The usual faults, adapted to shards that come and go, and outages of the archive."""

    def __init__(self, cluster: Cluster, rng: random.Random, operator: Operator, storage: Archive) -> None:
        super().__init__(cluster, rng, operator.workload)
        self.operator, self.storage = operator, storage
        self.outages = itertools.cycle([self.while_cold, self.at_any_step, self.with_restart])

    def inject(self, kind: str) -> str:
        if kind in VOLUME_FAULTS:
            before, description = directory(self.cluster.nodes[0]), super().inject(kind)
            if directory(self.cluster.nodes[0]) != before:
                raise NodeError(f"the cluster has left its directory in the archive: {description}")
            return description
        if kind not in WITHOUT_OFFLOADS:
            return super().inject(kind)
        with self.operator.offloading:
            self.cluster.recover()
            self.cluster.wait_placed()
            return super().inject(kind)

    def clone_needs_quorum(self, has_timeline: bool) -> bool:
        """A shard that is waking may be on none of the volumes yet, and only a quorum of its nodes can start it from its image."""
        return True

    def use_clone(self, copy: Node) -> None:
        """The clone also offloads its changed shards, into the archive that it shares with the original."""
        super().use_clone(copy)
        call_patiently(copy, "POST", f"{PATH}/offload", {})
        if directory(copy) == directory(self.cluster.running[0]):
            raise NodeError("the clone uses its original's directory in the archive")

    def some_shard(self) -> int:
        until = time.monotonic() + RECOVERY_S
        while not (numbers := self.cluster.shard_numbers()):
            if time.monotonic() > until:
                raise NodeError(f"the collection has stayed cold for {RECOVERY_S} s, although clients use it")
            time.sleep(0.05)
        return self.random.choice(numbers)

    def archive(self) -> str:
        return f"the archive was unavailable {next(self.outages)()}"

    def while_cold(self) -> str:
        """Requests for a cold collection must fail without the archive, and succeed again when it is back."""
        node = self.random.choice(self.cluster.nodes)

        def is_offloaded() -> bool:
            with contextlib.suppress(CallError):
                self.operator.call(node, "POST", f"{PATH}/offload", {})
                # A request that was already on its way may wake the collection again.
                time.sleep(0.2)
                self.operator.observe(node)
                return self.operator.was_cold
            return False

        with self.operator.offloading, self.operator.gap(RECOVERY_S):
            self.cluster.wait_until("an offload", is_offloaded, RECOVERY_S)
            with self.storage.unavailable():
                self.operator.release_clients()
                try:
                    found = node.call("POST", f"{PATH}/points/count?timeout=1", {"exact": True})
                except CallError as error:
                    self.hold((0.0, 1.0))
                    return f"while the collection was cold, and a count failed with {error.status}"
        raise NodeError(f"{node} counted {found} in a cold collection without the archive")

    def at_any_step(self) -> str:
        for _ in range(5):
            with self.storage.unavailable():
                self.hold((0.05, 1.0))
            self.hold((0.05, 1.0))
        return "five times"

    def with_restart(self) -> str:
        node = self.some_node()
        with self.storage.unavailable():
            self.hold((0.5, 1.5))
            node.kill()
            self.cluster.start([node])
            self.hold((0.5, 1.5))
        return f"while {node} was killed and started again"
