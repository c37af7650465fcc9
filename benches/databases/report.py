"""Turns the record of a run into Markdown tables and SVG plots."""

import pathlib
from typing import Any

from harness.report import Sweep, at_recall, plot, table

from databases.measure import RECALL
from databases.workload import FILTERS


def rows(result: dict[str, Any]) -> dict[str, float | None]:
    """Returns the figures that are compared. Less is better in all of them."""
    figures = {f"CPU ms per search, {kind}": at_recall(sweep, RECALL, "cpu_ms") for kind, sweep in result["sweeps"].items()}
    figures |= {f"Median latency in ms, {kind}": at_recall(sweep, RECALL, "latency_ms") for kind, sweep in result["sweeps"].items()}
    figures |= {"Load and index, CPU s": result["load"]["cpu_s"], "Load and index, wall s": result["load"]["wall_s"]}
    return figures | {"Memory after the load, MiB": result["load"]["memory_mib"], "Memory, MiB": sum(result["memory_mib"].values())}


def number(value: float | None) -> str:
    if value is None:
        return "not reached"
    return f"{value:.{2 if value < 1 else 1 if value < 10 else 0}f}"


def reached(sweep: Sweep) -> str:
    """Describes the first step that reaches the target, or else the best one."""
    step = next((step for step in sweep if step["recall"] >= RECALL), max(sweep, key=lambda step: step["recall"]))
    return f"{step['recall']:.3f} at {step['ef']}"


def losses(columns: dict[str, dict[str, float | None]]) -> list[str]:
    lines = []
    for row, ours in columns.get("Quiver", {}).items():
        theirs = {name: value for name, column in columns.items() if (value := column[row]) is not None}
        if better := [f"{name} {number(value)}" for name, value in theirs.items() if ours is None or value < ours]:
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
