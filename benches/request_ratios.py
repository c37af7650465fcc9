"""Compares the CPU time of each request of `quiver bench requests` between two builds, which take turns on copies of the same data.

The data is in the page cache at the beginning of each turn.
"""

import contextlib
import pathlib
import shutil

from harness import cli
from harness.report import Figures, medians, show
from harness.servers import BENCH, Node, wait_until_idle
from memory_limits import copy_file

#: A turn measures the requests whose names contain one of these words.
TURNS = ["search", "recommend discover context", "bm25 hybrid mmr groups", "sample order_by retrieve scroll count facet matrix"]
#: Writes change the data, so they come last and have only one round.
WRITE_TURNS = ["payload", "update upsert", "delete"]


def turn(node: Node, points: int, words: str, duration_ms: int) -> Figures:
    only = [f"--only={word}" for word in words.split()]
    node.cache_files("kvdb")
    rows = node.bench("requests", "--keep", points, "--duration-ms", duration_ms, "--recall-queries=0", *only, transport="rest")
    return {row["request"]: row["cpu_ms"] for row in rows}


def main() -> None:
    parser = cli.Parser(__doc__)
    parser.add_argument("binaries", type=pathlib.Path, nargs=2, metavar="BINARY", help="the old build and the new one")
    parser.number("--points", 1_000_000, "the number of passages")
    parser.number("--rounds", 3, "the number of turns of each read, whose median counts")
    parser.add_argument("--only", nargs="+", metavar="WORDS", help="the turns, instead of all")
    parser.add_argument("--directory", type=pathlib.Path, help="keep the loaded data here for later runs")
    arguments = parser.parse_args()
    with contextlib.ExitStack() as stack:
        old = arguments.binaries[0]
        loader, *nodes = (stack.enter_context(contextlib.closing(Node(binary, old))) for binary in [old, *arguments.binaries])
        loader.storage = arguments.directory.resolve() if arguments.directory else loader.storage
        loader.start()
        if not loader.succeeds("GET", BENCH):
            turn(loader, arguments.points, "retrieve", 1)
        loader.terminate()
        for node in nodes:
            shutil.copytree(loader.storage, node.storage, copy_function=copy_file)
            node.start()
        wait_until_idle(*nodes)
        print("CPU ms per request of the old and the new build, and their ratio:")
        for words in arguments.only or TURNS + WRITE_TURNS:
            count, duration_ms = (1, 2_000) if words in WRITE_TURNS else (arguments.rounds, 300)
            rounds = [[turn(node, arguments.points, words, duration_ms) for node in nodes] for _ in range(count)]
            before, after = map(medians, zip(*rounds, strict=True))
            show(before, after, {name: after[name] / before[name] for name in before})


if __name__ == "__main__":
    main()
