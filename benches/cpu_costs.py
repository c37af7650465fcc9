#!/usr/bin/env python3
"""Measures the server's CPU time for loading and searching, beside SymphonyQG and hnswlib in this process.

    benches/cpu_costs.py --data DIRECTORY --recall 0.98 --payloads "$(scripts/build)" "$(scripts/released-binary)"

`scripts/bench-cpu` runs this on three data sets. The directory is one that `benches/libraries/data.py` prepared, and the packages
of `benches/libraries/requirements.txt` must be installed. Each build has one column.

Everything is built once with the server's default `m` and `ef_construct`. Searches run in
turns, at the smallest `ef` that reaches the recall, and their figures are the medians of the rounds.
"""

import argparse
import bisect
import contextlib
import json
import os
import pathlib
import subprocess
import sys
import time
from collections.abc import Callable
from typing import Any, cast

import numpy as np

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "tests" / "clients"))
sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent / "libraries"))

import worker
import workloads
from quiver_server import Server
from scaling import cpu_seconds, show
from versions import Figures, bench

EF_CONSTRUCT = 100
EFS = sorted({round(12 * 1.06**step) for step in range(63)})


def smallest_ef(recall_at: Callable[[int], float], recall: float) -> int:
    at = bisect.bisect_left(EFS, recall, key=recall_at)
    if at == len(EFS):
        raise SystemExit(f"no ef up to {EFS[-1]} reaches a recall of {recall}")
    return EFS[at]


def recall_of(rows: np.ndarray, truth: np.ndarray) -> float:
    return float((rows[:, :, None] == truth[:, None]).any(axis=1).mean())


class Library:
    """An index in this process, which is built with as many threads as the server uses."""

    def __init__(self, name: str, arguments: argparse.Namespace) -> None:
        worker.EF_CONSTRUCTION = EF_CONSTRUCT
        case = worker.Case(arguments.data / "base.npy", arguments.shape["metric"], os.cpu_count(), "", False)
        self.index = cast(Any, worker.LIBRARIES[name](case))
        base = np.load(case.base_path)
        began = time.process_time()
        self.index.build(base, case.threads)
        self.build_s = time.process_time() - began
        self.index.prepare(np.load(arguments.data / "queries.npy"))
        self.truth = np.load(arguments.data / "neighbors.npy")[:, : worker.K]
        self.ef = smallest_ef(self.recall, arguments.recall)
        print(f"{name}: built in {self.build_s:.1f} CPU s, searched in {self.search_us():.0f} µs at ef {self.ef}", flush=True)

    def recall(self, ef: int) -> float:
        return recall_of(self.index.search(ef)(), self.truth)

    def search_us(self) -> float:
        search, began = self.index.search(self.ef), time.process_time()
        count = sum(len(search()) for _ in range(3))
        return (time.process_time() - began) * 1e6 / count


def index_alone(peer: Library, arguments: argparse.Namespace) -> list[list[Figures]]:
    """Compares the index without the server, in the program that `cargo bench --bench index` builds."""
    data = [arguments.data / "base.npy", arguments.data / "queries.npy", arguments.shape["metric"], str(os.cpu_count())]
    command = [arguments.index_binary, "--lines", f"--ef-construct={EF_CONSTRUCT}", *data]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        lines = map(json.loads, process.stdout or [])
        next(lines)

        def search(ef: int) -> Any:
            print(ef, file=process.stdin, flush=True)
            return next(lines)

        ef = smallest_ef(lambda ef: recall_of(np.array(search(ef)["rows"]), peer.truth), arguments.recall)
        times = (sum(search(ef)["seconds"] for _ in range(3)) * 1e6 / 3 / len(peer.truth) for _ in range(arguments.rounds))
        return [[{"the index alone: to SymphonyQG": ours / peer.search_us()}] for ours in times]


class Build:
    """A server with one collection."""

    def __init__(self, server: Server, arguments: argparse.Namespace) -> None:
        self.server, self.arguments, self.ef = server, arguments, 0

    def load(self, *flags: object) -> float:
        """Returns the CPU seconds until all vectors are indexed."""
        data = ["--base", self.arguments.data / "base.npy", "--metric", self.arguments.shape["metric"], "--ef-construct", EF_CONSTRUCT]
        loaded = bench(self.arguments.binaries[0], self.server, "grpc", "load", *data, "--on-existing", "replace", *flags)
        self.ef = smallest_ef(lambda ef: self.search(ef, 0.01, "--batch", 100)["recall"], self.arguments.recall)
        return float(loaded["server_cpu_s"])

    def search(self, ef: int, seconds: float, *flags: object, transport: str | None = None) -> Any:
        data = ["--query", self.arguments.data / "queries.npy", "--truth", self.arguments.data / "neighbors.npy"]
        load = ["--ef", ef, "--in-flight", 8, "--seconds", seconds, "--warm-up", 0]
        transport = transport or self.arguments.transport
        return bench(self.arguments.binaries[0], self.server, transport, "search", *data, *load, *flags)["cells"][0]

    def search_us(self, *flags: object, transport: str | None = None) -> float:
        return float(self.search(self.ef, 0.5, *flags, transport=transport)["server_cpu_us_per_query"])

    def bare_searches(self, peer: Library) -> Figures:
        single, theirs, batch = self.search_us(), peer.search_us(), self.search_us("--batch", 100)
        figures = {"hnsw_ef": self.ef, "SymphonyQG: CPU µs": theirs, "single search: CPU µs": single}
        return figures | {"single search: to SymphonyQG": single / theirs, "batch of 100: to SymphonyQG": batch / theirs}

    def application_searches(self) -> Figures:
        """Returns CPU times relative to a bare search that is measured next to them."""
        rest, bare = self.search_us(transport="rest"), self.search_us()
        figures = {"ten payloads of 1 KB": self.search_us("--with-payload") / bare, "REST": rest / bare}
        figures["REST with payloads, to REST without"] = self.search_us("--with-payload", transport="rest") / rest
        for percent in [1, 10, 50]:
            figures[f"a range that keeps {percent} %"] = self.search_us(*workloads.range_flags(percent)) / self.search_us()
        with workloads.writing(self.server.http_port, self.arguments.shape["points"]):
            figures["the same at 50 %, both during writes"] = self.search_us(*workloads.range_flags(50)) / self.search_us()
        return figures

    def hybrid_searches(self) -> Figures:
        queries, began = np.load(self.arguments.data / "queries.npy")[:1_000], cpu_seconds([self.server])
        count = workloads.search_hybrid(self.server.http_port, queries)
        return {"hybrid query: CPU µs": (cpu_seconds([self.server]) - began) * 1e6 / count}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binaries", type=pathlib.Path, nargs="+", metavar="BINARY")
    parser.add_argument("--data", type=pathlib.Path, required=True)
    parser.add_argument("--recall", type=float, default=0.98)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--transport", choices=["grpc", "rest"], default="grpc", help="how searches are sent")
    parser.add_argument("--payloads", action="store_true", help="also measure searches with payloads and with filters, and hybrid queries")
    parser.add_argument("--index-binary", type=pathlib.Path, help="also measure the index alone, with this build of its benchmark")
    arguments = parser.parse_args()
    arguments.shape = json.loads((arguments.data / "shape.json").read_text())
    with contextlib.ExitStack() as stack:
        builds = [Build(stack.enter_context(Server(binary)), arguments) for binary in arguments.binaries]
        hnswlib, symphony = Library("hnswlib", arguments), Library("symphonyqg", arguments)
        loads, fastest = [build.load() for build in builds], min(hnswlib.build_s, symphony.build_s)
        show([[{"load and build: CPU s": cpu_s, "load and build: to the faster library": cpu_s / fastest} for cpu_s in loads]])
        show([[build.bare_searches(symphony) for build in builds] for _ in range(arguments.rounds)])
        if arguments.index_binary:
            show(index_alone(symphony, arguments))
        if arguments.payloads:
            flags = workloads.payload_flags(builds[0].server.scratch, arguments.shape["points"])
            for build in builds:
                build.load(*flags)
                workloads.load_hybrid(build.server.http_port, np.load(arguments.data / "base.npy"))
            show([[build.application_searches() | build.hybrid_searches() for build in builds] for _ in range(arguments.rounds)])


if __name__ == "__main__":
    main()
