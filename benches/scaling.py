#!/usr/bin/env python3
"""Measures what shards, replicas and bulk loads cost a search, relative to one idle node with one shard.

    benches/scaling.py --data DIRECTORY "$(scripts/build)" "$(scripts/released-binary)"

The directory is a data set that `benches/libraries/data.py` prepared. Each build runs as one node and as a cluster of three, all on
this machine, and has one column. The cases run in turns, and each round sends its requests to another node. A figure is the median of
the rounds, and CPU time is that of all nodes together. With --cgroup, throughput is also measured while each node has a CPU limit.
"""

import argparse
import contextlib
import json
import os
import pathlib
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import numpy as np

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "tests" / "clients"))

from quiver_server import Server, free_ports

#: The numbers of shards and replicas of the cluster's collections.
LAYOUTS = {"1x3": (1, 3), "3x3": (3, 3), "3x1": (3, 1), "1x1": (1, 1)}
#: A limited node gets a quarter of a core, so that three of them and the load generators fit on two cores.
QUOTA_US, PERIOD_US = 5_000, 20_000
SETTLE_MAX_S = 600

Figures = dict[str, float]


def call(node: Server, method: str, path: str, body: object = None) -> Any:
    with contextlib.closing(node.connect()) as connection:
        connection.request(method, path, body and json.dumps(body), {"content-type": "application/json"})
        return json.load(connection.getresponse()).get("result")


def wait_until(holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + SETTLE_MAX_S
    while not holds():
        if time.monotonic() > deadline:
            raise TimeoutError("the nodes did not reach the expected state")
        time.sleep(0.1)


def pid(node: Server) -> int:
    assert node.process
    return int(node.process.pid)


def cpu_seconds(nodes: list[Server]) -> float:
    stats = [pathlib.Path(f"/proc/{pid(node)}/stat").read_text().rpartition(")")[2].split() for node in nodes]
    return sum(int(stat[11]) + int(stat[12]) for stat in stats) / os.sysconf("SC_CLK_TCK")


@contextlib.contextmanager
def cpu_limit(node: Server, parent: pathlib.Path) -> Iterator[None]:
    """Runs a node in a cgroup of its own, of version 1 or 2."""
    group = parent / f"quiver-{pid(node)}"
    group.mkdir()
    try:
        if (group / "cpu.max").exists():
            (group / "cpu.max").write_text(f"{QUOTA_US} {PERIOD_US}")
        else:
            (group / "cpu.cfs_period_us").write_text(str(PERIOD_US))
            (group / "cpu.cfs_quota_us").write_text(str(QUOTA_US))
        (group / "cgroup.procs").write_text(str(pid(node)))
        yield
    finally:
        (parent / "cgroup.procs").write_text(str(pid(node)))
        group.rmdir()


class Build:
    """One binary, which runs as a single node and as a cluster."""

    def __init__(self, binary: pathlib.Path, arguments: argparse.Namespace, stack: contextlib.ExitStack) -> None:
        self.arguments = arguments
        self.single = stack.enter_context(Server(binary))
        ports = free_ports(3)
        self.nodes: list[Server] = []
        for port in ports:
            flags = ["--cluster", "--bootstrap", f"http://127.0.0.1:{ports[0]}"] if self.nodes else ["--cluster"]
            self.nodes.append(stack.enter_context(Server(binary, settings={"CLUSTER__P2P__PORT": port}, arguments=flags)))
        # The load generator sends each query once before it measures, which must not take long during a load.
        for name in ["queries.npy", "neighbors.npy"]:
            np.save(self.single.scratch / name, np.load(arguments.data / name)[:100])
        for name, (shards, replicas) in LAYOUTS.items():
            self.load(self.nodes[0], name, shards)
            call(self.nodes[0], "PATCH", f"/collections/{name}", {"params": {"replication_factor": replicas}})
        self.load(self.single, "one", 1)
        self.load(self.single, "four", 4)
        wait_until(self.is_replicated)
        recall = self.search(self.single, "one", 8, seconds=0)["recall"]
        efs = range(arguments.ef // 3, 2 * arguments.ef, 2)
        enough = (ef for ef in efs if self.search(self.single, "four", 8, ef=ef, seconds=0)["recall"] >= recall)
        self.ef_of_four = next(enough)

    def bench(self, node: Server, *flags: object) -> Any:
        with tempfile.NamedTemporaryFile() as record:
            target = ["--url", f"http://127.0.0.1:{node.grpc_port}", "--threads", 1, "--json", record.name]
            subprocess.run([self.arguments.binaries[0], "bench", *map(str, [*flags, *target])], check=True, stdout=subprocess.DEVNULL)
            return json.loads(pathlib.Path(record.name).read_text())

    def load(self, node: Server, name: str, shards: int) -> Any:
        data = self.arguments.data
        metric = json.loads((data / "shape.json").read_text())["metric"]
        return self.bench(node, "load", "--collection", name, "--base", data / "base.npy", "--metric", metric, "--shards", shards)

    def search(self, node: Server, name: str, in_flight: int, *, ef: int = 0, seconds: float = 0.5, few: bool = False) -> Any:
        """Returns the pace that `quiver bench search` measured, with the recall and the CPU time per search."""
        data = self.single.scratch if few else self.arguments.data
        queries = ["--query", data / "queries.npy", "--truth", data / "neighbors.npy", "--ef", ef or self.arguments.ef]
        load = ["--in-flight", in_flight, "--seconds", max(seconds, 0.01), "--warm-up", 0]
        nodes = [node] if node is self.single else self.nodes
        before = cpu_seconds(nodes)
        record = self.bench(node, "search", "--collection", name, *queries, *load)
        cell = record["cells"][0]
        cpu_us = (cpu_seconds(nodes) - before) * 1e6 / (record["queries"] + cell["pace"]["queries"])
        return cell["pace"] | {"recall": cell["recall"], "cpu_us": cpu_us}

    def replicas(self, node: Server, name: str) -> int:
        return sum(shard["state"] == "Active" for shard in call(node, "GET", f"/collections/{name}/cluster")["local_shards"])

    def is_replicated(self) -> bool:
        return all(
            sum(self.replicas(node, name) for node in self.nodes) == shards * replicas
            and not any(call(node, "GET", f"/collections/{name}")["update_queue"]["length"] for node in self.nodes)
            for name, (shards, replicas) in LAYOUTS.items()
        )

    def is_idle(self) -> bool:
        before = cpu_seconds([self.single, *self.nodes])
        time.sleep(1)
        return cpu_seconds([self.single, *self.nodes]) - before < 0.1

    def searches(self, turn: int) -> Figures:
        cases = [(f"{name} shards x replicas", self.nodes[turn % 3], name, 0) for name in ["1x3", "3x3", "3x1"]]
        figures: Figures = {"4 shards at equal recall: hnsw_ef": self.ef_of_four}
        for title, node, name, ef in [("4 shards at equal recall", self.single, "four", self.ef_of_four), *cases]:
            # The speed of a shared machine changes within seconds, so each case has its own baseline.
            alone = self.search(self.single, "one", 8)
            case = self.search(node, name, 8, ef=ef)
            figures |= {f"{title}: CPU ratio": case["cpu_us"] / alone["cpu_us"], f"{title}: recall@10": case["recall"]}
        figures |= {"one node: CPU µs per search": alone["cpu_us"], "one node: recall@10": alone["recall"]}
        other, _, holder = sorted(self.nodes, key=lambda node: self.replicas(node, "1x1"))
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
                    call(reader, "GET", "/collections/1x3/points/1")
                began = time.perf_counter()
                result = call(self.nodes[number % 3], "POST", "/collections/1x3/points/payload", {"points": [1], "payload": {"n": number}})
                latencies.append(time.perf_counter() - began)
                assert result, "a write has failed"
            figures[f"write to 3 replicas {title}: p50 ms"] = statistics.median(latencies) * 1e3
        return figures

    def ingestion(self, _turn: int) -> Figures:
        """One client searches a collection from its creation until it is indexed. The figures are the medians of its seconds."""
        node, during = self.single, []
        with ThreadPoolExecutor() as pool:
            loading = pool.submit(self.load, node, "new", 1)
            wait_until(lambda: call(node, "GET", "/collections/new") or loading.done())
            while not loading.done():
                during.append(self.search(node, "new", 1, seconds=1, few=True))
        loaded = loading.result()
        wait_until(self.is_idle)
        rest = self.search(node, "new", 1, seconds=2, few=True)
        call(node, "DELETE", "/collections/new")
        figures = {"searched load: uploaded after s": loaded["upload_s"], "searched load: indexed after s": loaded["indexed_s"]}
        for name in ["p50", "p99"]:
            latency = statistics.median(pace[f"{name}_ms"] for pace in during)
            figures |= {f"during the load: {name} ms": latency, f"during the load: {name} ratio": latency / rest[f"{name}_ms"]}
        return figures


def show(rounds: list[list[Figures]]) -> None:
    """Prints the medians of the rounds, with one column per build."""
    for name in rounds[0][0]:
        medians = [statistics.median(figures[name] for figures in of_build) for of_build in zip(*rounds, strict=True)]
        print(f"{name:<46}", *(f"{median:>9.4g}" for median in medians), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binaries", type=pathlib.Path, nargs="+", metavar="BINARY")
    parser.add_argument("--data", type=pathlib.Path, required=True)
    parser.add_argument("--ef", type=int, default=40)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--cgroup", type=pathlib.Path, help="a writable cgroup directory with the CPU controller, such as /sys/fs/cgroup")
    arguments = parser.parse_args()
    with contextlib.ExitStack() as stack:
        builds = [Build(binary, arguments, stack) for binary in arguments.binaries]
        wait_until(lambda: all(build.is_idle() for build in builds))
        measures: list[Callable[[Build, int], Figures]] = [Build.searches, Build.writes, Build.ingestion]
        if arguments.cgroup:
            measures.insert(1, Build.throughput)
        for measure in measures:
            show([[measure(build, turn) for build in builds] for turn in range(arguments.rounds)])


if __name__ == "__main__":
    main()
