"""Compares Quiver's index, without the server, with other libraries at equal recall. docs/measurements.md has the method."""

import argparse
import contextlib
import pathlib
import statistics

from harness import cli, datasets, report
from harness.indexes import LIBRARIES, Index

EFS = [10, 12, 16, 24, 32, 48, 64, 96, 128, 192, 256, 384, 512, 768]
EF_CONSTRUCT, WARM_UP_EF = 200, 64
#: A shorter measurement is repeated.
MEASURED_S, REPEATS_MAX = 0.2, 8
INTRODUCTION = """# Quiver's index compared with other libraries

`scripts/bench libraries` measured Quiver at commit {commit} on {machine}. QPS means queries per second of CPU time on one thread.
[Measurements](../docs/measurements.md#index-compared-with-other-libraries) has the method and the limits of the comparison.
"""


def measure(index: Index, ef: int) -> report.Figures:
    seconds: list[float] = []
    while sum(seconds) < MEASURED_S and len(seconds) < REPEATS_MAX:
        seconds.append((response := index.search(ef))["seconds"])
    return {"ef": ef, "recall": index.data.recall(response["rows"]), "cpu_ms": statistics.median(seconds) * 1e3 / datasets.QUERIES}


def sweep(indexes: list[Index], turn: int, up_to: float) -> dict[str, report.Sweep]:
    """The indexes take turns at each `ef`, in alternating order, so that a busy machine affects them equally."""
    sweeps: dict[str, report.Sweep] = {index.name: [] for index in indexes}
    for step, ef in enumerate(EFS, turn):
        for index in reversed(indexes) if step % 2 else indexes:
            sweeps[index.name].append(measure(index, ef))
        indexes = [index for index in indexes if ef < WARM_UP_EF or sweeps[index.name][-1]["recall"] < up_to]
    return sweeps


def compare(data: datasets.DataSet, arguments: argparse.Namespace) -> str:
    """Draws the plot of a data set, and returns its section of the report."""
    ours = {"quiver": True, "quiver-uint8": data.name == "fashion-mnist", "quiver-4bits": data.dimensions % 8 == 0}
    indexes, columns, sweeps = [], {}, {}
    with contextlib.ExitStack() as stack:
        for name in [*filter(ours.get, ours), *arguments.only]:
            print(f"Building {name} on {data.name}")
            indexes.append(index := stack.enter_context(Index(name, data, EF_CONSTRUCT)))
            index.search(WARM_UP_EF)
            columns[name] = {"Build, s": f"{index.built['build_s']:.1f}", "Bytes per point": f"{index.memory() / data.points:,.0f}"}
        rounds = [sweep(indexes, turn, arguments.up_to) for turn in range(arguments.rounds)]
    for name, column in columns.items():
        sweeps[name] = [report.medians(steps) for steps in zip(*(one[name] for one in rounds), strict=False)]
        for recall in [0.95, 0.99]:
            column[f"QPS at recall {recall}"] = f"{1e3 / ms:,.0f}" if (ms := report.at_recall(sweeps[name], recall)) else "not reached"
        column |= {f"Recall / QPS at ef {step['ef']:.0f}": f"{step['recall']:.4f} / {1e3 / step['cpu_ms']:,.0f}" for step in sweeps[name]}
    title, picture = f"{data.name}, {data.points:,} x {data.dimensions}", f"plots/{data.name}.svg"
    report.plot(arguments.output / picture, title, sweeps)
    return f"\n## {title}\n\n![Queries per second by recall]({picture})\n\n{report.table(columns)}"


def main() -> None:
    parser, others = cli.Parser(__doc__), [*LIBRARIES, "hnsw_rs"]
    parser.add_argument("--data", nargs="+", choices=datasets.SOURCES, default=["sentences", "fashion", "glove"])
    parser.add_argument("--only", nargs="*", choices=others, default=others, help="compare Quiver only with these libraries")
    parser.add_argument("--output", type=pathlib.Path, help="the directory for RESULTS.md and plots/ (default: a new one in the cache)")
    parser.number("--points", 115_000, "the largest number of points; 0 selects whole data sets")
    parser.number("--rounds", 3, "the number of sweeps")
    parser.number("--up-to", 0.99, "the recall at which a sweep ends")
    arguments = parser.parse_args()
    arguments.output = arguments.output or report.new_directory("libraries")
    (arguments.output / "plots").mkdir(parents=True, exist_ok=True)
    text = INTRODUCTION.format(commit=cli.shell("git describe --always --dirty || echo unknown"), machine=report.machine())
    for key in arguments.data:
        text += compare(datasets.prepare(key, arguments.points), arguments)
        (arguments.output / "RESULTS.md").write_text(text)
    print(f"\n{text}\nThe report and the plots are in {arguments.output}")


if __name__ == "__main__":
    main()
