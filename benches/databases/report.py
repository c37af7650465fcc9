"""Turns the record of a run into Markdown tables and SVG plots."""

import pathlib
from typing import Any

from harness.report import Sweep, at_recall, plot, table

from databases.measure import RECALL
from databases.workload import FILTERS


def figure(sweep: Sweep | str, name: str) -> float | str:
    """Returns a figure at the target recall, or the reason why there is none."""
    value = sweep if isinstance(sweep, str) else at_recall(sweep, RECALL, name)
    return "not reached" if value is None else value


def rows(result: dict[str, Any]) -> dict[str, float | str]:
    """Returns the figures that are compared. Less is better in all of them."""
    figures = {f"CPU ms per search, {kind}": figure(sweep, "cpu_ms") for kind, sweep in result["sweeps"].items()}
    figures |= {f"Median latency in ms, {kind}": figure(sweep, "latency_ms") for kind, sweep in result["sweeps"].items()}
    figures |= {"Load and index, CPU s": result["load"]["cpu_s"], "Load and index, wall s": result["load"]["wall_s"]}
    return figures | {"Memory after the load, MiB": result["load"]["memory_mib"], "Memory, MiB": sum(result["memory_mib"].values())}


def number(value: float | str) -> str:
    if isinstance(value, str):
        return value
    return f"{value:.{2 if value < 1 else 1 if value < 10 else 0}f}"


def reached(sweep: Sweep | str) -> str:
    """Describes the first step that reaches the target, or else the best one."""
    if isinstance(sweep, str):
        return sweep
    step = next((step for step in sweep if step["recall"] >= RECALL), max(sweep, key=lambda step: step["recall"]))
    return f"{step['recall']:.3f} at {step['ef']}"


def losses(columns: dict[str, dict[str, float | str]]) -> list[str]:
    lines = []
    for row, ours in columns.get("Quiver", {}).items():
        theirs = {name: value for name, column in columns.items() if not isinstance(value := column[row], str)}
        if better := [f"{name} {number(value)}" for name, value in theirs.items() if isinstance(ours, str) or value < ours]:
            lines.append(f"- Quiver loses: {row}: {number(ours)}, against {', '.join(better)}")
    return lines


def markdown(record: dict[str, Any]) -> str:
    results = record["databases"]
    columns = {name: rows(result) for name, result in results.items()}
    cells = {
        name: {"Version": result["version"]}
        | {row: number(value) for row, value in columns[name].items()}
        | {f"Of which {kind}": f"{size:.0f}" for kind, size in result["memory_mib"].items()}
        | {f"Recall at `ef`, {kind}": reached(sweep) for kind, sweep in result["sweeps"].items()}
        for name, result in results.items()
    }
    heading = f"{record['data']}, at recall@10 of {RECALL}, on {record['machine']}"
    return "\n".join([heading, "", table(cells), *losses(columns), ""])


def write(record: dict[str, Any], folder: pathlib.Path) -> None:
    (folder / "report.md").write_text(markdown(record))
    for kind, percent in FILTERS.items():
        sweeps = {name: result["sweeps"][kind] for name, result in record["databases"].items()}
        name = "databases.svg" if percent == 100 else f"databases-filter-{percent}.svg"
        plot(folder / name, f"{record['data']}, {kind}", sweeps)
