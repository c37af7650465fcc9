#!/usr/bin/env python3
"""Compares two builds of the index: the CPU time of building a graph and of searching it, beside recall and distances.

    benches/index_versions.py OLD NEW DIRECTORY...

OLD and NEW are the programs that `cargo bench --no-run -p quiver-core --bench index` builds in two checkouts. Each directory is a
data set that `benches/libraries/data.py` prepared. Both programs run at the same time on the same CPU, so that changes in the
speed of a shared machine affect them equally. A ratio is NEW to OLD, and the median of all rounds.
"""

import argparse
import contextlib
import json
import os
import pathlib
import statistics
import subprocess
from collections import defaultdict
from typing import Any

import numpy as np

#: How often all queries are run for one measurement.
REPEATS = 10

Figures = dict[str, float]


class Index:
    """A process that builds an index with one thread, and then runs all queries for each `ef` that it is sent."""

    def __init__(self, program: pathlib.Path, directory: pathlib.Path) -> None:
        metric = json.loads((directory / "shape.json").read_text())["metric"]
        command: list[str | pathlib.Path] = [program, "--lines", directory / "base.npy", directory / "queries.npy", metric, "1"]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.neighbors = np.load(directory / "neighbors.npy")

    def read(self) -> Any:
        assert self.process.stdout
        return json.loads(self.process.stdout.readline())

    def built(self) -> Figures:
        self.read()
        user, system = pathlib.Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()[11:13]
        return {"build, CPU s": (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")}

    def start_searches(self, ef: int) -> None:
        print(ef, file=self.process.stdin, flush=True)

    def searched(self, ef: int) -> Figures:
        result, count = self.read(), len(self.neighbors)
        hits = [len(set(rows) & set(true[: len(rows)])) / len(rows) for rows, true in zip(result["rows"], self.neighbors, strict=True)]
        return {
            f"ef {ef}, recall@10": statistics.mean(hits),
            f"ef {ef}, distances": result["distances"] / count,
            f"ef {ef}, CPU µs": result["seconds"] / count * 1e6,
        }


def measure(programs: list[pathlib.Path], directory: pathlib.Path, efs: list[int]) -> list[list[Figures]]:
    """One round. Each measurement has the figures of both programs."""
    with contextlib.ExitStack() as stack:
        indexes = [Index(program, directory) for program in programs]
        for index in indexes:
            stack.enter_context(index.process)
        measurements = [[index.built() for index in indexes]]
        for ef in efs * REPEATS:
            for index in indexes:
                index.start_searches(ef)
            measurements.append([index.searched(ef) for index in indexes])
        return measurements


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", type=pathlib.Path, nargs=2, metavar="PROGRAM")
    parser.add_argument("directories", type=pathlib.Path, nargs="+", metavar="DIRECTORY")
    parser.add_argument("--ef", type=int, nargs="+", default=[24, 100])
    parser.add_argument("--rounds", type=int, default=3)
    arguments = parser.parse_args()
    os.sched_setaffinity(0, {max(os.sched_getaffinity(0))})
    for directory in arguments.directories:
        pairs = defaultdict(list)
        for _ in range(arguments.rounds):
            for old, new in measure(arguments.programs, directory, arguments.ef):
                for name in old:
                    pairs[name].append((old[name], new[name]))
        print(f"{directory.name:<24}{'old':>10}{'new':>10}{'ratio':>8}")
        for name, values in pairs.items():
            medians = "".join(f"{statistics.median(side):>10.4g}" for side in zip(*values, strict=True))
            print(f"  {name:<22}{medians}{statistics.median(new / old for old, new in values):>8.3f}", flush=True)


if __name__ == "__main__":
    main()
