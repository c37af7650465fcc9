#!/usr/bin/env python3
"""Counts the instructions and allocations of the server per search, with Valgrind's Callgrind.

    benches/instructions.py "$(scripts/build)" "$(scripts/released-binary)"

Each build has one column. The counts hardly depend on the load of the machine, so they show changes that timings would hide. They
include neither the kernel nor waiting for memory. The data is generated from a fixed seed, and one request is in flight.
"""

import argparse
import functools
import pathlib
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Callable

import numpy as np

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "tests" / "clients"))

import workloads
from quiver_server import Server
from scaling import pid, show
from versions import Figures, bench

POINTS, QUERIES, DIMENSIONS = 10_000, 200, 384
ROUNDS = 4
CASES = {
    "gRPC": ["grpc"],
    "gRPC, batch": ["grpc", "--batch", "100"],
    "gRPC, payloads": ["grpc", "--with-payload"],
    "gRPC, range filter": ["grpc", *workloads.range_flags(50)],
    "REST": ["rest"],
    "REST, payloads": ["rest", "--with-payload"],
}


def write_data(directory: pathlib.Path) -> tuple[np.ndarray, np.ndarray]:
    """Like embeddings, the vectors vary in far fewer directions than they have dimensions."""
    rng = np.random.default_rng(1)
    vectors = (rng.standard_normal((POINTS + QUERIES, 24)) @ rng.standard_normal((24, DIMENSIONS))).astype(np.float32)
    base, queries = np.split(vectors / np.linalg.norm(vectors, axis=1, keepdims=True), [POINTS])
    for name, array in {"base": base, "queries": queries, "truth": np.argsort(-queries @ base.T)[:, :10].astype(np.uint32)}.items():
        np.save(directory / name, array)
    return base, queries


def restart_under_callgrind(server: Server) -> None:
    command = ["valgrind", "--tool=callgrind", "--instr-atstart=no", "--compress-strings=no", "--fair-sched=yes", str(server.binary)]
    server.binary = server.scratch / "under-callgrind"
    server.binary.write_text(f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n')
    server.binary.chmod(0o755)
    server.restart("term")
    control(server, "instrumentation", "on")


def control(server: Server, *command: str) -> None:
    subprocess.run(["vgdb", f"--pid={pid(server)}", *command], check=True, capture_output=True)


def run_pass(server: Server, search: Callable[[], int]) -> tuple[int, int, str]:
    """Returns the number of instructions, the number of searches and the profile of one pass."""
    control(server, "zero")
    searches = search()
    control(server, "dump")
    (dump,) = server.scratch.glob("callgrind.out.*.*")
    profile = dump.read_text()
    dump.unlink()
    return int(re.findall(r"^totals: (\d+)", profile, re.MULTILINE)[0]), searches, profile


def count(name: str, passes: list[tuple[int, int, str]], keep: pathlib.Path | None) -> Figures:
    """Counts the cheapest pass. The first fills the caches, and the server may do background work during others."""
    instructions, searches, profile = min(passes)
    if keep:
        (keep / re.sub(r"\W+", "-", name)).write_text(profile)
    allocations = sum(map(int, re.findall(r"^cfn=(?:malloc|calloc|realloc|posix_memalign)\ncalls=(\d+)", profile, re.MULTILINE)))
    return {f"{name}: thousand instructions": instructions / searches / 1e3, f"{name}: allocations": allocations / searches}


def search_once(generator: pathlib.Path, server: Server, transport: str, *flags: str) -> int:
    """Returns the number of searches: all queries for the recall, and one request each for the warm-up and the timing."""
    files = ["--query", server.scratch / "queries.npy", "--truth", server.scratch / "truth.npy"]
    record = bench(generator, server, transport, "search", *files, "--ef", 48, "--in-flight", 1, "--seconds", 0, "--warm-up", 0, *flags)
    return QUERIES + 2 * int(record["batch"])


def measure(binary: pathlib.Path, generator: pathlib.Path, keep: pathlib.Path | None) -> Figures:
    with Server(binary, settings={"STORAGE__PERFORMANCE__RECALL_SAMPLE": 0}) as server:
        data = server.scratch
        figures: Figures = {}
        base, queries = write_data(data)
        bench(generator, server, "grpc", "load", "--base", data / "base.npy", "--metric", "cosine", *workloads.payload_flags(data, POINTS))
        workloads.load_hybrid(server.http_port, base)
        restart_under_callgrind(server)
        cases = {name: functools.partial(search_once, generator, server, *flags) for name, flags in CASES.items()}
        cases["REST, hybrid"] = functools.partial(workloads.search_hybrid, server.http_port, queries)
        rounds = [{name: run_pass(server, search) for name, search in cases.items()} for _ in range(ROUNDS)]
        for name in cases:
            figures |= count(name, [passes[name] for passes in rounds], keep)
        return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binaries", type=pathlib.Path, nargs="+", metavar="BINARY")
    parser.add_argument("--keep", type=pathlib.Path, help="a directory for the profiles of the first build, for callgrind_annotate")
    arguments = parser.parse_args()
    if not shutil.which("valgrind"):
        raise SystemExit("Valgrind is not installed")
    first = arguments.binaries[0]
    show([[measure(binary, first, arguments.keep if binary is first else None) for binary in arguments.binaries]])


if __name__ == "__main__":
    main()
