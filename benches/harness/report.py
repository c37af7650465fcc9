"""Turns measurements into figures, Markdown tables and plots."""

import datetime
import itertools
import json
import os
import pathlib
import platform
import re
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterable, Mapping, Sequence

import numpy as np

from harness import CACHE
from harness.cli import default_binary

Figures = dict[str, float]
#: The figures of searches by growing `ef`. Each step has at least `ef`, `recall` and `cpu_ms`.
Sweep = list[Figures]
PLOTTED_RECALL_MIN = 0.8


def timed(job: Callable[..., object], *arguments: object) -> float:
    began = time.perf_counter()
    job(*arguments)
    return time.perf_counter() - began


def latencies(seconds: Sequence[float]) -> str:
    median, p99, longest = np.percentile(seconds, [50, 99, 100]) * 1e3
    return f"median {median:.2f} ms, p99 {p99:.2f} ms, longest {longest:.0f} ms"


def at_recall(sweep: Sweep, recall: float, figure: str = "cpu_ms") -> float | None:
    """Interpolates a figure geometrically between the steps around the recall. If the first step reaches the recall, it counts."""
    if sweep[0]["recall"] >= recall:
        return sweep[0][figure]
    for below, above in itertools.pairwise(sweep):
        if above["recall"] >= recall:
            share = (recall - below["recall"]) / (above["recall"] - below["recall"])
            return float(below[figure] * (above[figure] / below[figure]) ** share)
    return None


def table(columns: Mapping[str, Mapping[str, str]]) -> str:
    """Returns a Markdown table. Each column maps the names of the rows to its cells."""
    names = dict.fromkeys(itertools.chain(*columns.values()))
    header, *rows = ["", *columns], *([name, *(column.get(name, "") for column in columns.values())] for name in names)
    return "".join(f"| {' | '.join(row)} |\n" for row in [header, ["---", *["---:"] * len(columns)], *rows])


def show(*columns: Figures) -> None:
    for name in columns[0]:
        cells = (f"{column[name]:>9{',.0f' if column[name] >= 1_000 else '.4g'}}" for column in columns)
        print(f"{name:<56}", *cells, flush=True)


def medians(runs: Sequence[Figures]) -> Figures:
    return {name: statistics.median(run[name] for run in runs) for name in runs[0]}


def show_medians(rounds: Iterable[Sequence[Figures]]) -> None:
    """Prints one column for each build. Every round has the figures of all builds."""
    show(*map(medians, zip(*rounds, strict=True)))


def machine() -> str:
    model = re.search(r"model name\s*: (.*)", pathlib.Path("/proc/cpuinfo").read_text())
    return f"{os.cpu_count()} cores of {model[1].strip() if model else platform.machine()}"


def new_directory(benchmark: str) -> pathlib.Path:
    (directory := CACHE / f"bench-{benchmark}" / f"{datetime.datetime.now():%Y%m%dT%H%M%S}").mkdir(parents=True)
    return directory


def search_record(label: str, sweep: Sweep) -> dict[str, object]:
    """Converts a sweep to the format of `quiver bench search --json`, with zeros in the fields that a plot does not use."""
    unused = dict.fromkeys(["requests", "queries", "elapsed_s", "p50_ms", "p95_ms", "p99_ms", "max_ms"], 0)
    cells, best = [], PLOTTED_RECALL_MIN
    for step in sweep:
        # The curve would turn back at a step that did not raise the recall.
        if step["recall"] > best:
            best, pace = step["recall"], {"in_flight": 1, "queries_per_s": 1000 / step["cpu_ms"], **unused}
            cells.append({"ef": int(step["ef"]), "exact": False, "recall": best, "pace": pace})
    origin = {"setting": {"version": "", "started_unix_s": 0, "cores": 0, "parameters": {}}, "server": {"title": "", "version": ""}}
    return {"label": label, "cells": cells, "queries": 0, "limit": 10, "batch": 1, "recall_against": "file", **origin}


def plot(path: pathlib.Path, title: str, sweeps: Mapping[str, Sweep]) -> None:
    """Draws queries per second of CPU time over recall, with `quiver bench plot`."""
    with tempfile.TemporaryDirectory() as directory:
        for label, sweep in sweeps.items():
            pathlib.Path(directory, label).write_text(json.dumps(search_record(label, sweep)))
        flags = [f"--title={title}, per second of CPU time", f"--out={path.resolve()}"]
        subprocess.run([default_binary(), "bench", "plot", *flags, *sweeps], cwd=directory, check=True)
