#!/usr/bin/env python3
"""Loads one replica, copies it to two more nodes, and restarts all three in turn while clients search and write.

    python3 benches/rolling_restart.py --server PROGRAM --vectors FILE.npy

Like a Kubernetes Service, the clients use only the nodes that are ready. Each node needs room for the data twice.
"""

import argparse
import pathlib
import random
import statistics
import threading
import time
from collections.abc import Callable
from typing import Any

from overload import Node, cluster, shards, wait_for_rest
from restart import CHECKPOINT_DUE_S, PATH, TIMEOUT_S, is_loading, result, sample_queries

NODES = 3
#: Each client waits this long between two requests.
PAUSE_S = 0.02
#: The time from taking a node out of service to stopping it, and the length of the measurement before the restarts.
DRAIN_S, BASELINE_S = 1, 10


class Client(threading.Thread):
    """Sends one request after the other to a random node of `serving`, which the caller changes."""

    def __init__(self, what: str, serving: list[Node], send: Callable[[Node], tuple[int, Any]]) -> None:
        super().__init__(daemon=True)
        self.what, self.serving, self.send = what, serving, send
        self.latencies: list[float] = []
        self.failures: list[str] = []

    def run(self) -> None:
        while nodes := list(self.serving):
            began = time.monotonic()
            status, response = self.send(random.choice(nodes))
            self.latencies.append(time.monotonic() - began)
            if status != 200:
                self.failures.append(f"{status} {response}")
            time.sleep(PAUSE_S)

    def report(self, when: str) -> None:
        (latencies, self.latencies), (failures, self.failures) = (self.latencies, []), (self.failures, [])
        percentiles = statistics.quantiles(latencies, n=100, method="inclusive")
        figures = f"p50 {percentiles[49] * 1e3:.0f} ms, p99 {percentiles[98] * 1e3:.0f} ms, slowest {max(latencies) * 1e3:.0f} ms"
        print(f"{self.what} {when}: {len(latencies)} sent, {len(failures)} failed, {figures}", *failures[:1], flush=True)


def cpu_time(nodes: list[Node]) -> float:
    return float(sum(node.cpu_time() for node in nodes))


def load(nodes: list[Node], vectors: str) -> None:
    error, _ = nodes[0].bench("load", "--base", vectors, "--metric", "cosine")
    if error:
        raise SystemExit(error)
    # New replicas get the graph from the checkpoint.
    time.sleep(CHECKPOINT_DUE_S)
    began, loaded = time.monotonic(), cpu_time(nodes)
    print(f"loading and indexing one replica took {loaded:.0f} s of CPU time", flush=True)
    result(nodes[0], "PATCH", PATH, {"params": {"replication_factor": NODES}})
    while not all(any(shard["state"] == "Active" for shard in shards(node, "bench")) for node in nodes):
        time.sleep(0.1)
    wait_for_rest(nodes)
    print(f"two more replicas took {time.monotonic() - began:.0f} s, and {cpu_time(nodes) - loaded:.0f} s of CPU time", flush=True)


def restart(node: Node, serving: list[Node]) -> None:
    serving.remove(node)
    time.sleep(DRAIN_S)
    began = time.monotonic()
    node.terminate()
    stopped = time.monotonic()
    node.start()
    serving.append(node)
    print(f"a node stopped in {stopped - began:.1f} s, and was ready {time.monotonic() - stopped:.1f} s later", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n")[0])
    parser.add_argument("--server", required=True, type=pathlib.Path, help="the program")
    parser.add_argument("--vectors", required=True, help="a file of vectors for `quiver bench load`")
    arguments = parser.parse_args()
    with cluster(arguments.server, NODES) as nodes:
        load(nodes, arguments.vectors)
        queries, vectors, serving = sample_queries(nodes[0], 1_000), sample_queries(nodes[0], 1_000), list(nodes)
        written: list[int] = []

        def write(node: Node) -> tuple[int, Any]:
            point = {"id": random.getrandbits(62), "vector": next(vectors)["query"]}
            status, response = node.call("PUT", f"{PATH}/points?wait=true", {"points": [point]})
            written.extend([point["id"]] if status == 200 else [])
            return status, response

        searches = Client("searches", serving, lambda node: node.call("POST", f"{PATH}/points/query", next(queries)))
        clients = [searches, Client("writes", serving, write)]
        for client in clients:
            client.start()
        time.sleep(BASELINE_S)
        for client in clients:
            client.report("before")
        began = time.monotonic()
        for node in nodes:
            node.ready_timeout_s = TIMEOUT_S
            restart(node, serving)
        restarted = time.monotonic() - began
        while any(is_loading(node) for node in nodes):
            time.sleep(0.5)
        print(f"the restarts took {restarted:.0f} s, and all vectors were in memory after {time.monotonic() - began:.0f} s")
        serving.clear()
        for client in clients:
            client.join()
            client.report("meanwhile")
        found = min(len(result(node, "POST", f"{PATH}/points", {"ids": written})) for node in nodes)
        print(f"every node has {found} of the {len(written)} acknowledged writes")


if __name__ == "__main__":
    main()
