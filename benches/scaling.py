"""Measures what shards, replicas and bulk loads cost a search, relative to one idle node with one shard.

Each build runs as one node and as a cluster of three, all on this machine, and has one column. The cases run in turns, and each round
sends its requests to another node. A figure is the median of the rounds, and CPU time is that of all nodes together. With --cgroup,
throughput is also measured while each node has a CPU limit.
"""

import argparse
import contextlib
import pathlib
import statistics
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import numpy as np
from harness import cli, datasets
from harness.report import Figures, show_medians, timed
from harness.servers import Node, cluster, cpu_seconds, wait_until, wait_until_idle

#: The numbers of shards and replicas of the cluster's collections.
LAYOUTS = {"1x3": (1, 3), "3x3": (3, 3), "3x1": (3, 1), "1x1": (1, 1)}
#: A limited node gets a quarter of a core, so that three of them and the load generators fit on two cores.
QUOTA_US, PERIOD_US = 5_000, 20_000


@contextlib.contextmanager
def cpu_limit(node: Node, parent: pathlib.Path) -> Iterator[None]:
    """Runs a node in a cgroup of its own, of version 1 or 2."""
    group = parent / f"quiver-{node.pid}"
    group.mkdir()
    try:
        if (group / "cpu.max").exists():
            (group / "cpu.max").write_text(f"{QUOTA_US} {PERIOD_US}")
        else:
            (group / "cpu.cfs_period_us").write_text(str(PERIOD_US))
            (group / "cpu.cfs_quota_us").write_text(str(QUOTA_US))
        (group / "cgroup.procs").write_text(str(node.pid))
        yield
    finally:
        (parent / "cgroup.procs").write_text(str(node.pid))
        group.rmdir()


class Build:
    """One binary, which runs as a single node and as a cluster."""

    def __init__(self, binary: pathlib.Path, arguments: argparse.Namespace, stack: contextlib.ExitStack) -> None:
        self.arguments, self.data = arguments, datasets.prepare(arguments.data, arguments.points)
        self.single = stack.enter_context(Node(binary, arguments.binaries[0]))
        self.nodes = stack.enter_context(cluster(3, binary=binary, generator=arguments.binaries[0]))
        # The load generator sends each query once before it measures, which must not take long during a load.
        for name in ["queries", "neighbors"]:
            np.save(self.single.scratch / name, self.data.read(name)[:100])
        for name, (shards, replicas) in LAYOUTS.items():
            self.load(self.nodes[0], name, shards)
            self.nodes[0].call("PATCH", f"/collections/{name}", {"params": {"replication_factor": replicas}})
        self.load(self.single, "one", 1)
        self.load(self.single, "four", 4)
        wait_until(self.is_replicated)
        recall = self.search(self.single, "one", 8, seconds=0)["recall"]
        efs = range(arguments.ef // 3, 2 * arguments.ef, 2)
        enough = (ef for ef in efs if self.search(self.single, "four", 8, ef=ef, seconds=0)["recall"] >= recall)
        self.ef_of_four = next(enough)

    def load(self, node: Node, name: str, shards: int) -> Any:
        return node.bench("load", "--collection", name, *self.data.load_flags(), "--shards", shards, "--threads", 1)

    def search(self, node: Node, name: str, in_flight: int, *, ef: int = 0, seconds: float = 0.5, few: bool = False) -> Any:
        """Returns the pace that `quiver bench search` measured, with the recall and the CPU time per search."""
        data = self.single.scratch if few else self.data.path("queries").parent
        queries = ["--query", data / "queries.npy", "--truth", data / "neighbors.npy", "--ef", ef or self.arguments.ef]
        load = ["--in-flight", in_flight, "--seconds", max(seconds, 0.01), "--warm-up", 0, "--threads", 1]
        nodes = [node] if node is self.single else self.nodes
        before = cpu_seconds(*nodes)
        record = node.bench("search", "--collection", name, *queries, *load)
        cell = record["cells"][0]
        cpu_us = (cpu_seconds(*nodes) - before) * 1e6 / (record["queries"] + cell["pace"]["queries"])
        return cell["pace"] | {"recall": cell["recall"], "cpu_us": cpu_us}

    def is_replicated(self) -> bool:
        return all(
            sum(node.active_replicas(f"/collections/{name}") for node in self.nodes) == shards * replicas
            and not any(node.call("GET", f"/collections/{name}")["update_queue"]["length"] for node in self.nodes)
            for name, (shards, replicas) in LAYOUTS.items()
        )

    def searches(self, turn: int) -> Figures:
        cases = [(f"{name} shards x replicas", self.nodes[turn % 3], name, 0) for name in ["1x3", "3x3", "3x1"]]
        figures: Figures = {"4 shards at equal recall: hnsw_ef": self.ef_of_four}
        for title, node, name, ef in [("4 shards at equal recall", self.single, "four", self.ef_of_four), *cases]:
            # The speed of a shared machine changes within seconds, so each case has its own baseline.
            alone = self.search(self.single, "one", 8)
            case = self.search(node, name, 8, ef=ef)
            figures |= {f"{title}: CPU ratio": case["cpu_us"] / alone["cpu_us"], f"{title}: recall@10": case["recall"]}
        figures |= {"one node: CPU µs per search": alone["cpu_us"], "one node: recall@10": alone["recall"]}
        other, _, holder = sorted(self.nodes, key=lambda node: node.active_replicas("/collections/1x1"))
        remote, local = (self.search(node, "1x1", 1)["p50_ms"] for node in [other, holder])
        return figures | {"node without a replica: p50 ratio": remote / local}

    def throughput(self, _turn: int) -> Figures:
        with contextlib.ExitStack() as stack, ThreadPoolExecutor() as pool:
            for node in [self.single, *self.nodes]:
                stack.enter_context(cpu_limit(node, self.arguments.cgroup))
            one = self.search(self.single, "one", 8, seconds=3, few=True)["queries_per_s"]
            three = sum(pool.map(lambda node: self.search(node, "1x3", 8, seconds=3, few=True)["queries_per_s"], self.nodes))
        return {"limited CPU, one node: searches per s": one, "limited CPU, three nodes: ratio": three / one}

    def writes(self, _turn: int) -> Figures:
        """Single writes through each node, alone and after a read on every node, so that all replicas hold leases."""
        figures = {}
        for title, readers in [("without reads", []), ("between reads", self.nodes)]:
            latencies = []
            for number in range(150):
                for reader in readers:
                    reader.call("GET", "/collections/1x3/points/1")
                change = {"points": [1], "payload": {"n": number}}
                latencies.append(timed(self.nodes[number % 3].call, "POST", "/collections/1x3/points/payload", change))
            figures[f"write to 3 replicas {title}: p50 ms"] = statistics.median(latencies) * 1e3
        return figures

    def ingestion(self, _turn: int) -> Figures:
        """One client searches a collection from its creation until it is indexed. The figures are the medians of its seconds."""
        node, during = self.single, []
        with ThreadPoolExecutor() as pool:
            loading = pool.submit(self.load, node, "new", 1)
            wait_until(lambda: node.succeeds("GET", "/collections/new") or loading.done())
            while not loading.done():
                during.append(self.search(node, "new", 1, seconds=1, few=True))
        loaded = loading.result()
        wait_until_idle(node, *self.nodes)
        rest = self.search(node, "new", 1, seconds=2, few=True)
        node.call("DELETE", "/collections/new")
        figures = {"searched load: uploaded after s": loaded["upload_s"], "searched load: indexed after s": loaded["indexed_s"]}
        for name in ["p50", "p99"]:
            latency = statistics.median(pace[f"{name}_ms"] for pace in during)
            figures |= {f"during the load: {name} ms": latency, f"during the load: {name} ratio": latency / rest[f"{name}_ms"]}
        return figures


def main() -> None:
    parser = cli.Parser(__doc__)
    parser.binaries()
    parser.data("sentences")
    parser.number("--ef", 40, "the hnsw_ef of the searches")
    parser.number("--rounds", 3, "how often each case is measured")
    parser.add_argument("--cgroup", type=pathlib.Path, help="a writable cgroup directory with the CPU controller, such as /sys/fs/cgroup")
    arguments = parser.parse_args()
    arguments.binaries = arguments.binaries or [cli.default_binary()]
    with contextlib.ExitStack() as stack:
        builds = [Build(binary, arguments, stack) for binary in arguments.binaries]
        for build in builds:
            wait_until_idle(build.single, *build.nodes)
        measures: list[Callable[[Build, int], Figures]] = [Build.searches, Build.writes, Build.ingestion]
        if arguments.cgroup:
            measures.insert(1, Build.throughput)
        for measure in measures:
            show_medians([[measure(build, turn) for build in builds] for turn in range(arguments.rounds)])


if __name__ == "__main__":
    main()
