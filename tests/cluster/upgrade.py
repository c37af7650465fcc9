"""What must hold in a cluster while its nodes are updated from a released version, one after the other.

The release writes a graph and indexes on disk. After each update both versions change them, and every replica must have all
points and keep its recall. One replica moves from the old version to the new one and back, so each reads the other's indexes.
A release that has data format 2 uses it from the start. With an older one, format 2 must begin with the update of the last node.
"""

import itertools
import random
from collections.abc import Callable, Iterator

from corpus import Corpus
from history import COLLECTION
from node import SNAPSHOT_INSTALLED, CallError, Node

from cluster import Cluster

POINTS, CHANGED = 3_000, 100


def takes_text_ids(node: Node) -> bool:
    """Whether the cluster can use data format 2. It changes over to that if it can."""
    try:
        node.call("POST", f"/collections/{COLLECTION}/points/delete?wait=true", {"points": ["a text"]}, timeout=60)
    except CallError as error:
        # A version without format 2 takes the id for a mistake.
        if error.status != 400 and "has to be running and updated" not in str(error):
            raise
        return False
    return True


class Upgrade:
    """To be created while all nodes run the release."""

    def __init__(self, cluster: Cluster, rng: random.Random, note: Callable[[str], None]):
        self.cluster, self.note = cluster, note
        #: The nodes that run the new version.
        self.updated: list[Node] = []
        self.recalls: list[float] = []
        self.moves = 0
        self.has_format_2 = takes_text_ids(cluster.nodes[0])

        def filled(name: str, distance: str, replicas: int, on_disk: bool) -> Corpus:
            corpus = Corpus(cluster, name, rng, distance, text_ids=self.has_format_2)
            corpus.create(replicas, on_disk)
            corpus.add(POINTS)
            for node in corpus.holders():
                cluster.wait_until(f"{node} has indexed {name}", lambda node=node: corpus.is_indexed(node))
            return corpus

        self.graph = filled("graph", "Euclid", cluster.replica_count, on_disk=False)
        self.lists = filled("lists", "Euclid", cluster.replica_count, on_disk=True)
        self.moving = filled("moving", "Dot", 1, on_disk=True)
        self.moving.purge_log()

    def check(self) -> Iterator[str]:
        """Returns the failures after the update of a node."""
        old = [node for node in self.cluster.nodes if node not in self.updated]
        if takes_text_ids(self.updated[-1]) != (self.has_format_2 or not old):
            yield f"texts as ids are {'refused' if self.has_format_2 or not old else 'accepted'}"
        yield from self.check_new_collections()
        for corpus in (self.graph, self.lists):
            corpus.change(CHANGED)
            for node in corpus.holders():
                yield from self.check_replica(corpus, node)
        for target in [self.updated[-1], *old[:1]]:
            yield from self.move_to(target)

    def check_new_collections(self) -> Iterator[str]:
        settings = {"vectors": {"size": 1, "distance": "Dot"}, "replication_factor": self.cluster.replica_count}
        for maker, asked in itertools.permutations(self.cluster.nodes, 2):
            path = f"/collections/by{maker.number}"
            maker.call("PUT", path, settings, timeout=60)
            asked.call("PUT", f"{path}/points?wait=true", {"points": [{"id": 1, "vector": [1.0]}]}, timeout=60)
            if maker.call("POST", f"{path}/points/count", {"exact": True}, timeout=60)["count"] != 1:
                yield f"{maker} does not read what was written to {asked}"
            asked.call("DELETE", path, timeout=60)

    def check_replica(self, corpus: Corpus, node: Node) -> Iterator[str]:
        recall, failures = corpus.check(node)
        self.recalls.append(recall)
        self.note(f"{corpus.name} on {node}: recall {recall:.3f}")
        yield from failures
        # Releases without format 2 have no inverted files either.
        if self.has_format_2 or node in self.updated:
            is_inverted = corpus is not self.graph
            what = f"{corpus.name} has {'an inverted file' if is_inverted else 'a graph'} on {node}"
            self.cluster.wait_until(what, lambda: corpus.is_inverted(node) == is_inverted)

    def move_to(self, target: Node) -> Iterator[str]:
        corpus = self.moving
        (source,) = corpus.holders()
        if source is not target:
            installed = target.log_text().count(SNAPSHOT_INSTALLED)
            corpus.start_move(source, target)
            self.cluster.wait_until(f"{corpus.name} has moved to {target}", lambda: corpus.holders() == [target])
            self.moves += (source in self.updated) != (target in self.updated)
            if target.log_text().count(SNAPSHOT_INSTALLED) == installed:
                yield f"{target} got {corpus.name} without a snapshot, and so without the indexes of {source}"
        corpus.change(CHANGED)
        yield from self.check_replica(corpus, target)
