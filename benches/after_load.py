#!/usr/bin/env python3
"""Searches in the seconds after a bulk load, and which threads of the server take processor time meanwhile.

    python3 benches/after_load.py --server "$(scripts/build)" [--before OTHER] [--points 115000] [--numbers 256]

The points are random, in clusters, or those of `--base FILE.npy`, whose last ones are the queries. Searches begin as soon as every
vector is in the graph. With `--before` a server of another version is measured after the first in each round.
"""

import argparse
import collections
import contextlib
import os
import pathlib
import statistics
import sys
import tempfile

import numpy as np

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "tests" / "clients"))

from quiver_server import Server  # noqa: E402

#: Of threads whose names end in numbers, and those that are shown.
TICKS_PER_S = os.sysconf("SC_CLK_TCK")
SHOWN_MIN = 0.02
QUERIES = 200


def clusters(count, numbers, rng):
    centers = rng.standard_normal((1_000, numbers), dtype=np.float32)
    return centers[rng.integers(0, len(centers), count)] + 0.5 * rng.standard_normal((count, numbers), dtype=np.float32)


def cpu_seconds(pid):
    """By the names of threads, without their numbers."""
    seconds = collections.Counter()
    for task in pathlib.Path(f"/proc/{pid}/task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            name, rest = (task / "stat").read_text().split("(", 1)[1].rsplit(")", 1)
            fields = rest.split()
            seconds[name.rstrip("0123456789-")] += (int(fields[11]) + int(fields[12])) / TICKS_PER_S
    return seconds


def machine_seconds() -> collections.Counter[str]:
    """Of all cores: unused, and taken away by the host of a virtual machine."""
    ticks = [int(field) for field in pathlib.Path("/proc/stat").read_text().split()[1:9]]
    return collections.Counter({"(idle)": (ticks[3] + ticks[4]) / TICKS_PER_S, "(steal)": ticks[7] / TICKS_PER_S})


def measure(binary, folder, arguments):
    """Queries per second in each second, and the threads' processor time."""
    rows = []
    with Server(binary) as server:
        server.run_bench("load", "--base", folder / "base.npy", "--metric", arguments.metric)
        before = cpu_seconds(server.process.pid) + machine_seconds()
        how = ["--in-flight", "8", "--threads", "1", "--seconds", "1", "--warm-up", "0"]
        files = ["--query", folder / "query.npy", "--truth", folder / "truth.npy"]
        for _ in range(arguments.seconds):
            (cell,) = server.run_bench("search", *files, *how)["cells"]
            after = cpu_seconds(server.process.pid) + machine_seconds()
            rows.append((cell["pace"]["queries_per_s"], after - before))
            before = after
    return rows


def main():
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("--server", type=pathlib.Path, required=True)
    parser.add_argument("--before", type=pathlib.Path)
    parser.add_argument("--base", type=pathlib.Path)
    parser.add_argument("--metric", default="cosine")
    parser.add_argument("--points", type=int, default=115_000)
    parser.add_argument("--numbers", type=int, default=256)
    parser.add_argument("--seconds", type=int, default=30)
    parser.add_argument("--rounds", type=int, default=1)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        folder, rng = pathlib.Path(folder), np.random.default_rng(1)
        vectors = np.load(arguments.base) if arguments.base else clusters(arguments.points + QUERIES, arguments.numbers, rng)
        np.save(folder / "base.npy", vectors[:-QUERIES])
        np.save(folder / "query.npy", vectors[-QUERIES:])
        # Recall is not measured here.
        np.save(folder / "truth.npy", np.zeros((QUERIES, 10), dtype=np.int32))
        for _ in range(arguments.rounds):
            for binary in filter(None, (arguments.server, arguments.before)):
                rows = measure(binary, folder, arguments)
                for second, (speed, threads) in enumerate(rows):
                    shown = ", ".join(f"{name} {cpu:.2f}" for name, cpu in threads.most_common() if cpu >= SHOWN_MIN)
                    print(f"{second + 1:>3} {speed:>7.0f}   {shown}", flush=True)
                first, last = (statistics.median(speed for speed, _ in part) for part in (rows[:10], rows[-10:]))
                print(f"{binary.name}: {first:.0f} in the first ten, {last:.0f} in the last ten: {first / last:.2f}", flush=True)


if __name__ == "__main__":
    main()
