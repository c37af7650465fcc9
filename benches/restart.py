#!/usr/bin/env python3
"""Measures the time from a start of the server to its first search result, for several builds in turns.

    python3 benches/restart.py --server NEW OLD --directory DIR --vectors FILE.npy
    python3 benches/restart.py --server NEW OLD --directory DIR --passages 115000 --deletes 1000 --restore

Each build gets a subdirectory of DIR, which it loads unless an earlier run has done so. The first build generates the load.
"""

import argparse
import contextlib
import itertools
import os
import pathlib
import random
import re
import statistics
import subprocess
import time
import urllib.request
from collections.abc import Iterator
from typing import Any

from overload import Node, wait_for_rest

PATH = "/collections/bench"
TIMEOUT_S = 900
#: The default interval of checkpoints, and time to write one.
CHECKPOINT_DUE_S = 35

Queries = Iterator[dict[str, Any]]


def result(node: Node, method: str, path: str, body: object = None) -> Any:
    status, response = node.call(method, path, body, TIMEOUT_S)
    if status != 200:
        raise SystemExit(f"{method} {path}: {status} {response}\n{node.log_tail()}")
    return response["result"]


def load(node: Node, arguments: argparse.Namespace) -> None:
    if arguments.vectors:
        flags = ["load", "--url", f"http://127.0.0.1:{node.grpc_port}", "--base", arguments.vectors, "--metric", "cosine"]
    else:
        flags = ["requests", "--url", node.url, "--keep", str(arguments.passages), "--only", "retrieve", "--duration-ms", "1"]
    subprocess.run([arguments.server[0], "bench", *flags], check=True, stdout=subprocess.DEVNULL)
    print(f"{node.program.name}: loading and indexing took {node.cpu_time():.0f} s of CPU time", flush=True)
    time.sleep(CHECKPOINT_DUE_S)


def sample_queries(node: Node, count: int) -> Queries:
    """Returns queries that never repeat, each of which is near a stored vector."""
    points = result(node, "POST", f"{PATH}/points/query", {"query": {"sample": "random"}, "limit": count, "with_vector": True})["points"]
    vectors = [point["vector"][""] if isinstance(point["vector"], dict) else point["vector"] for point in points]
    return ({"query": [value * random.gauss(1, 0.3) for value in vector]} for vector in itertools.cycle(vectors))


def is_loading(node: Node) -> bool:
    with urllib.request.urlopen(f"{node.url}/metrics") as response:
        return re.search(rb"\nquiver_vectors_not_loaded [1-9]", response.read()) is not None


def start(node: Node, queries: Queries) -> dict[str, float]:
    """Starts the server, and returns the seconds until its first result and until all vectors are in memory."""
    began = time.monotonic()
    node.spawn()
    while node.call("POST", f"{PATH}/points/query", next(queries), TIMEOUT_S)[0] != 200:
        if not node.is_alive():
            raise SystemExit(node.log_tail())
        if time.monotonic() - began > node.ready_timeout_s:
            return {"no result after": node.ready_timeout_s}
        time.sleep(0.01)
    first = time.monotonic() - began
    while is_loading(node):
        time.sleep(0.1)
    return {"first result": first, "full speed": time.monotonic() - began}


def search_cpu_ms(node: Node, queries: Queries, count: int = 1_000) -> float:
    before = node.cpu_time()
    for _ in range(count):
        result(node, "POST", f"{PATH}/points/query", next(queries))
    return float(node.cpu_time() - before) * 1e3 / count


def files(node: Node) -> list[pathlib.Path]:
    return [file for file in node.storage.rglob("*") if file.is_file()]


def drop_page_cache(node: Node) -> None:
    os.sync()
    for file in files(node):
        with open(file, "rb") as opened:
            os.posix_fadvise(opened.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def restore_seconds(node: Node) -> float:
    """Returns how long it takes until a copy from a snapshot is fully indexed."""
    name = result(node, "POST", f"{PATH}/snapshots")["name"]
    (file,) = node.scratch.rglob(name)
    began = time.monotonic()
    result(node, "PUT", "/collections/copy/snapshots/recover", {"location": f"file://{file}"})
    while result(node, "GET", "/collections/copy")["status"] != "green":
        time.sleep(0.05)
    seconds = time.monotonic() - began
    result(node, "DELETE", "/collections/copy")
    return seconds


def report(node: Node, what: str, runs: list[dict[str, float]]) -> None:
    figures = (f"{name} {statistics.median(run[name] for run in runs):.2f}" for name in runs[0])
    print(f"{node.program.name}, {what}: {', '.join(figures)}", flush=True)


def measure(nodes: list[Node], queries: Queries, arguments: argparse.Namespace) -> None:
    """Every server is stopped before and afterwards, and only one runs at a time."""
    runs: dict[tuple[str, Node], list[dict[str, float]]] = {}
    for node in nodes * arguments.rounds:
        for file in files(node):
            file.read_bytes()
        runs.setdefault(("after SIGTERM", node), []).append(start(node, queries) | {"search CPU ms": search_cpu_ms(node, queries)})
        node.kill()
        runs.setdefault(("after kill -9", node), []).append(start(node, queries))
        node.terminate()
    for (what, node), of_node in runs.items():
        report(node, what, of_node)
    for node in nodes:
        drop_page_cache(node)
        disk_mib = sum(file.stat().st_size for file in files(node)) / 2**20
        report(node, "with a cold page cache", [start(node, queries) | {"disk MiB": disk_mib}])
        if arguments.restore:
            report(node, "from a snapshot", [{"fully indexed": restore_seconds(node)}])
        if arguments.deletes:
            for _ in range(arguments.deletes):
                condition = {"key": "unindexed", "match": {"value": random.getrandbits(32)}}
                result(node, "POST", f"{PATH}/points/delete?wait=true", {"filter": {"must": [condition]}})
            node.kill()
            report(node, f"after {arguments.deletes} deletes by an unindexed filter and kill -9", [start(node, queries)])
        node.kill()


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n")[0])
    parser.add_argument("--server", nargs="+", required=True, type=pathlib.Path, help="the builds to compare")
    parser.add_argument("--directory", required=True, type=pathlib.Path, help="where their data is kept")
    data = parser.add_mutually_exclusive_group(required=True)
    data.add_argument("--vectors", help="a file of vectors for `quiver bench load`")
    data.add_argument("--passages", type=int, help="the number of synthetic passages of `quiver bench requests`")
    parser.add_argument("--rounds", type=int, default=3, help="the medians of this many starts are reported")
    parser.add_argument("--deletes", type=int, default=0, help="also crash after this many deletes by a filter without an index")
    parser.add_argument("--restore", action="store_true", help="also recover a snapshot")
    arguments = parser.parse_args()
    with contextlib.ExitStack() as stack:
        nodes = [stack.enter_context(contextlib.closing(Node(server))) for server in arguments.server]
        for node in nodes:
            node.storage, node.ready_timeout_s = arguments.directory.resolve() / node.program.name, TIMEOUT_S
            node.settings["STORAGE__SNAPSHOTS_PATH"] = node.scratch / "snapshots"
            node.start()
            if node.call("GET", PATH)[0] != 200:
                load(node, arguments)
            wait_for_rest([node])
            queries = sample_queries(node, 5_000)
            node.terminate()
        measure(nodes, queries, arguments)


if __name__ == "__main__":
    main()
