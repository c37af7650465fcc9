#!/usr/bin/env python3
"""Several builds of the server on the same vectors: loading, and searches over gRPC and REST in turns.

    benches/versions.py --data FOLDER --metric cosine --ef 128 "$(scripts/build)" "$(scripts/released-binary)"

The folder has base.npy, queries.npy and neighbors.npy, as those of `make bench`. The load generator is that of the first build.
Shown are medians of the rounds, and beside each later build the median of its ratios to the first.
"""

import argparse
import contextlib
import json
import pathlib
import statistics
import subprocess
import sys
from typing import Any

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "tests" / "clients"))

from quiver_server import Server

Figures = dict[str, float]


def bench(generator: pathlib.Path, server: Server, transport: str, *flags: object) -> Any:
    """The record of `quiver bench`."""
    record = server.scratch / "record.json"
    url = server.url if transport == "rest" else f"http://127.0.0.1:{server.grpc_port}"
    target = ["--transport", transport, "--url", url, "--pid", server.process.pid, "--threads", 1, "--json", record]
    subprocess.run([generator, "bench", *map(str, [*flags, *target])], check=True, stdout=subprocess.DEVNULL)
    return json.loads(record.read_text())


def load(server: Server, arguments: argparse.Namespace) -> Figures:
    points = ["--base", arguments.data / "base.npy", "--metric", arguments.metric, "--m", 16, "--ef-construct", 200]
    loaded = bench(arguments.servers[0], server, "grpc", "load", *points)
    return {"load and build, s": loaded["indexed_s"], "its processor time, s": loaded["server_cpu_s"]}


def search(server: Server, transport: str, arguments: argparse.Namespace) -> Figures:
    queries = ["--query", arguments.data / "queries.npy", "--truth", arguments.data / "neighbors.npy", "--ef", arguments.ef]
    how = ["--in-flight", "1,8", "--seconds", arguments.seconds, "--warm-up", 0.1]
    one, eight = bench(arguments.servers[0], server, transport, "search", *queries, *how)["cells"]
    figures = {
        "recall@10": one["recall"],
        "1 in flight, p50 in ms": one["pace"]["p50_ms"],
        "1 in flight, processor µs": one["server_cpu_us_per_query"],
        "8 in flight, per second": eight["pace"]["queries_per_s"],
        "8 in flight, p99 in ms": eight["pace"]["p99_ms"],
        "8 in flight, processor µs": eight["server_cpu_us_per_query"],
    }
    return {f"{transport}: {name}": value for name, value in figures.items()}


def show(rounds: list[list[Figures]]) -> None:
    """Each round has the figures of all builds."""
    for name in rounds[0][0]:
        first, *others = zip(*([figures[name] for figures in one] for one in rounds))
        cells = [f"{statistics.median(first):>10.4g}"]
        for other in others:
            ratio = statistics.median(theirs / ours for theirs, ours in zip(other, first))
            cells.append(f"{statistics.median(other):>10.4g} ({ratio:.2f})")
        print(f"{name:<34}", *cells, flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("servers", type=pathlib.Path, nargs="+")
    parser.add_argument("--data", type=pathlib.Path, required=True)
    parser.add_argument("--metric", required=True)
    parser.add_argument("--ef", type=int, default=64)
    parser.add_argument("--transports", nargs="+", choices=["grpc", "rest"], default=["grpc", "rest"])
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=1)
    arguments = parser.parse_args()
    with contextlib.ExitStack() as stack:
        servers = [stack.enter_context(Server(binary)) for binary in arguments.servers]
        show([[load(server, arguments) for server in servers]])
        for transport in arguments.transports:
            show([[search(server, transport, arguments) for server in servers] for _ in range(arguments.rounds)])


if __name__ == "__main__":
    main()
