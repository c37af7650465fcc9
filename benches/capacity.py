"""Loads ten million vectors of 768 dimensions under a memory limit, restarts the server, and searches them.

The settings are the defaults. The vectors are generated in parts, so only the server's copy needs disk space. The limit requires root, and
$TMPDIR must be on a disk.
"""

import itertools
import time
from collections.abc import Iterable

import numpy as np
from harness import cli, datasets
from harness.limits import limited
from harness.report import show
from harness.servers import Node, Rest, cpu_seconds, wait_until_idle
from memory_limits import Searches, body, endless_queries, hits, recall, sizes

PART_POINTS, RECALL_QUERIES, TIMED_QUERIES, IDLE_S = 500_000, 300, 1_000, 10


def load(node: Node, parts: Iterable[np.ndarray], queries: np.ndarray) -> np.ndarray:
    """Returns the true neighbors of the queries."""
    file, count, ids, scores, began = node.scratch / "part.npy", 0, [], [], time.monotonic()
    for part in parts:
        np.save(file, part)
        node.bench("load", "--base", file, "--metric", "cosine", *(["--first-id", count] if count else []))
        nearest = datasets.nearest(part, queries, "cosine")[:, :10]
        ids.append(nearest + count)
        scores.append(np.einsum("qnd,qd->qn", part[nearest], queries))
        count += len(part)
        print(f"{count:,} points: {time.monotonic() - began:.0f} s, {cpu_seconds(node):.0f} CPU s, {node.memory() / 2**20:,.0f} MiB")
    wait_until_idle(node)
    show({"CPU time of the load, s": cpu_seconds(node), "Peak resident memory, MiB": node.memory("VmHWM") / 2**20})
    return np.take_along_axis(np.hstack(ids), np.argsort(-np.hstack(scores)), axis=1)


def main() -> None:
    parser = cli.Parser(__doc__)
    parser.number("--points", 10_000_000, "the number of points")
    parser.number("--limit-mb", 8_192, "the memory limit")
    parser.add_argument("--ef", type=int, nargs="+", default=[100, 200, 300], metavar="N", help="the values of hnsw_ef")
    arguments = parser.parse_args()
    (narrow, queries), widen = datasets.clustered(arguments.points), datasets.widener()
    queries, sample = widen(queries[:RECALL_QUERIES]), widen(narrow[:50_000])
    with limited(node := Node(), arguments.limit_mb), node:
        truth = load(node, map(widen, np.split(narrow, range(PART_POINTS, len(narrow), PART_POINTS))), queries)
        node.terminate()
        node.evict_files()
        node.start()
        show({"Ready after, s": node.start_seconds or 0})
        for ef in arguments.ef:
            (searches := Searches(node)).run(list(itertools.islice(endless_queries(sample, ef), TIMED_QUERIES)))
            found = [hits(Rest(node), body(query, ef)) for query in queries]
            show({"hnsw_ef": ef, "Recall": recall(found, truth)} | searches.figures())
        cpu = cpu_seconds(node)
        time.sleep(IDLE_S)
        show({"CPU usage while idle, cores": (cpu_seconds(node) - cpu) / IDLE_S} | sizes(node, arguments.points, queries.shape[1]))


if __name__ == "__main__":
    main()
