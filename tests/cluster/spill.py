"""Nodes with too little memory move their indexes to files and convert their graphs, while a replica moves and a node is killed.

Each round loads a new collection whose settings keep everything in memory. Once its replicas have moved vectors to files, one of
them moves to another node, and a node is killed during that move. Points are added, overwritten and deleted until every replica
has an inverted file. Unless the run is short, a node is also killed once its conversion has begun, and an inverted file moves in
the same way. In the end every replica must have exactly the acknowledged points and keep its recall, also after another kill.
"""

import concurrent.futures
import contextlib
import random
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

from corpus import WRITE_BATCH, Corpus
from node import SNAPSHOT_INSTALLED, CallError, Node, NodeError

from cluster import Cluster

MEMORY_MIB = 80
#: With so many links, a graph that is quick to build takes 50 MiB, which do not fit beside the 30 MiB that a busy node needs.
M, EF_CONSTRUCT = 256, 24
#: A graph is converted only if it has 32,768 vectors or more. Should that many fit the memory, more are added, up to a limit.
POINTS_MIN, POINTS_MAX = 33_000, 200_000
#: Points that are overwritten, and as many that are deleted, between two batches of new ones.
CHANGED = 10
#: As small as they should be with so little memory.
SETTINGS = {"QUIVER__STORAGE__MEMTABLE_MB": "2", "QUIVER__STORAGE__BLOCK_CACHE_MB": "2"}
VICTIMS = ("source", "target", "bystander")
SPILLED = "vectors of the largest indexes are moved to disk"
CONVERTED = "an IVF index has replaced the graph"
#: Time limit for each step, on a machine that is busy with other things.
STEP_S = 300


class Round:
    def __init__(self, cluster: Cluster, rng: random.Random, name: str, note: Callable[[str], None]):
        self.cluster, self.random, self.note = cluster, rng, note
        self.corpus = Corpus(cluster, name, rng, "Euclid")
        self.stopping = threading.Event()
        self.recalls: list[float] = []
        #: Where this round begins in the log of each node.
        self.log_starts = {node: len(node.log_text()) for node in cluster.nodes}

    def run(self, victims: Iterator[str], is_short: bool) -> Iterator[str]:
        """Returns the failures. `victims` says for each move which of its nodes is killed."""
        corpus = self.corpus
        for node in self.cluster.nodes:
            if (limit := node.metric("quiver_memory_limit_bytes")) > MEMORY_MIB << 20:
                raise NodeError(f"{node} has a memory limit of {limit} bytes, not of {MEMORY_MIB} MiB")
        corpus.create(self.cluster.replica_count, on_disk=False, m=M, ef_construct=EF_CONSTRUCT)
        corpus.purge_log()
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            self.writer = pool.submit(self.write)
            try:
                self.wait_for_replicas("have vectors in files", self.has_spilled)
                self.move_and_kill(next(victims))
                if not is_short:
                    self.kill_converting()
                    self.wait_for_replicas("have an inverted file", corpus.is_inverted)
                    self.move_and_kill(next(victims))
                self.wait_for_replicas("have an inverted file", corpus.is_inverted)
            finally:
                self.stopping.set()
        self.writer.result()
        if not self.conversions():
            yield "no node has logged a conversion"
        for node in corpus.holders():
            yield from self.check(node)
        restarted = self.random.choice(corpus.holders())
        restarted.kill()
        self.cluster.start([restarted])
        yield from self.check(restarted)
        restarted.call("DELETE", corpus.path, timeout=60)

    def write(self) -> None:
        """Loads the collection, and goes on changing it. Once it is large enough for a conversion, it grows slowly."""
        corpus = self.corpus
        while not self.stopping.is_set():
            if len(corpus.points) < POINTS_MAX:
                corpus.add(WRITE_BATCH)
            corpus.change(CHANGED)
            if len(corpus.points) >= POINTS_MIN:
                self.stopping.wait(0.5)

    def conversions(self) -> int:
        return sum(node.log_text()[start:].count(CONVERTED) for node, start in self.log_starts.items())

    def has_spilled(self, node: Node) -> bool:
        # The log says it only once after each start.
        return self.corpus.memory(node)["vectors"]["disk_bytes"] > 0 and SPILLED in node.log_text()

    def wait(self, what: str, condition: Callable[[], bool]) -> None:
        def holds() -> bool:
            if self.writer.done():
                self.writer.result()
            with contextlib.suppress(CallError):
                return condition()
            return False

        self.cluster.wait_until(what, holds, STEP_S)
        self.note(f"{what}; {len(self.corpus.points)} points")

    def wait_for_replicas(self, what: str, condition: Callable[[Node], bool]) -> None:
        self.wait(f"all replicas {what}", lambda: all(map(condition, self.corpus.holders())))

    def move_and_kill(self, role: str) -> None:
        corpus = self.corpus
        holders = corpus.holders()
        source, bystander = self.random.sample(holders, 2)
        target = self.random.choice([node for node in self.cluster.nodes if node not in holders])
        victim = {"source": source, "target": target, "bystander": bystander}[role]
        installed = target.log_text().count(SNAPSHOT_INSTALLED)
        corpus.start_move(source, target)
        if not corpus.transfers(source):
            raise NodeError(f"{source} does not report that its replica moves to {target}")
        time.sleep(self.random.uniform(0, 0.3))
        victim.kill()
        self.note(f"{victim}, the {role}, is killed while the replica of {source} moves to {target}")
        self.cluster.start([victim])
        self.wait(f"{target} has installed a snapshot", lambda: target.log_text().count(SNAPSHOT_INSTALLED) > installed)
        self.wait("the move has ended", lambda: set(corpus.holders()) == set(holders) ^ {source, target})

    def kill_converting(self) -> None:
        victim = self.random.choice(self.corpus.holders())
        self.wait(f"{victim} has begun its conversion", lambda: "lists" in self.corpus.memory(victim)["vector_index"])
        when = "after" if self.corpus.is_inverted(victim) else "during"
        victim.kill()
        self.note(f"{victim} is killed {when} its conversion")
        self.cluster.start([victim])

    def check(self, node: Node) -> Iterator[str]:
        recall, failures = self.corpus.check(node)
        self.recalls.append(recall)
        self.note(f"{node}: recall {recall:.3f}")
        yield from failures
        if not self.corpus.is_inverted(node):
            yield f"{node} has a graph again"

    def figures(self) -> dict[str, Any]:
        return {
            "points": len(self.corpus.points),
            "repeated writes": self.corpus.retries,
            "conversions": self.conversions(),
            "lowest recall": round(min(self.recalls), 3),
        }
