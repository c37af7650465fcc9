"""Restarts a loaded server under several memory limits, and measures its memory, its disk use and its searches.

    scripts/bench memory_limits OLD_BINARY "$(scripts/build)"

Each build loads the data once with default settings, and has one column. Every start is from a new copy of that data, which is not in
the page cache. One REST client searches, the builds take turns, and no timed query repeats. The limits require root, and $TMPDIR must be
on a disk.
"""

import argparse
import contextlib
import dataclasses
import itertools
import json
import os
import pathlib
import shutil
import time
from collections.abc import Iterable, Iterator

import numpy as np
from harness import cli, datasets, usage
from harness.limits import limited
from harness.report import Figures, show, timed
from harness.servers import BENCH, Node, Rest, cpu_seconds, wait_until_idle

QUERY = f"{BENCH}/points/query"
#: The latency after a start is that of this many seconds.
FIRST_S = 15
#: Searches pause once a second for this long, to see whether the server has other work. It is at rest after some pauses without any.
PAUSE_S, QUIET_S = 0.2, 8
#: A build gets this many searches before it is the turn of the next one.
TURN = 50
#: Each kind of search has its own part of the queries.
QUERY_SPLITS = [1_000, 1_500]
#: The constants of the sizing formula.
PROCESS_BYTES, POINT_BYTES = 100 << 20, 250


def body(vector: np.ndarray, ef: int, is_filtered: bool = False) -> str:
    request = {"query": vector.tolist(), "limit": 10, "params": {"hnsw_ef": ef}}
    return json.dumps(request | ({"filter": {"must": [{"key": "group", "match": {"value": 0}}]}} if is_filtered else {}))


def endless_queries(base: np.ndarray, ef: int) -> Iterator[str]:
    """Yields queries near random points, so that the queries of the data set stay unused until recall is measured."""
    rng = np.random.default_rng(ef)
    while True:
        near, other = base[rng.integers(len(base), size=2)]
        yield body(0.8 * near + 0.2 * other, ef)


def transferred(node: Node, direction: str) -> int:
    return usage.counter(f"/proc/{node.pid}/io", f"{direction}_bytes")


def disk_bytes(node: Node) -> int:
    """Counts each file once, including those without a name that the server has opened or mapped."""
    by_inode, process = {}, pathlib.Path(f"/proc/{node.pid}")
    for path in itertools.chain(node.files(), process.glob("fd/*"), process.glob("map_files/*")):
        with contextlib.suppress(FileNotFoundError):
            if path.resolve().is_relative_to(node.storage.resolve()):
                status = path.stat()
                by_inode[status.st_ino] = status.st_blocks * 512
    return sum(by_inode.values())


def sizes(node: Node, points: int, dimensions: int) -> Figures:
    return {
        "Anonymous memory, MiB": node.memory() / 2**20,
        "The same by the formula of docs/sizing.md, MiB": (PROCESS_BYTES + points * (dimensions // 2 + POINT_BYTES)) / 2**20,
        "Disk with unnamed files, MiB": disk_bytes(node) / 2**20,
    }


def is_busy(node: Node) -> bool:
    cpu, read = cpu_seconds(node), transferred(node, "read")
    time.sleep(PAUSE_S)
    return cpu_seconds(node) - cpu > PAUSE_S / 10 or transferred(node, "read") - read > 1 << 20


def after_start(node: Node, queries: Iterator[str]) -> Figures:
    """Searches for the first seconds, and then waits until the server is at rest."""
    client, began, busy_s, latencies = Rest(node), time.monotonic(), 0.0, []
    while (elapsed := time.monotonic() - began) < max(FIRST_S, busy_s + QUIET_S):
        while time.monotonic() - began < min(elapsed + 1 - PAUSE_S, FIRST_S):
            latencies.append(timed(client.send, "POST", QUERY, next(queries)))
        if is_busy(node):
            busy_s = time.monotonic() - began
    return {
        "Ready after, s": node.start_seconds or 0,
        "Busy after that, s": busy_s,
        "Written after the start, MiB": transferred(node, "write") / 2**20,
        f"p99 in the first {FIRST_S} s, ms": float(np.percentile(latencies, 99)) * 1e3,
    }


def hits(client: Rest, request: str) -> set[int]:
    return {hit["id"] for hit in client.call("POST", QUERY, request)["points"]}


def recall(found: Iterable[set[int]], truth: np.ndarray) -> float:
    return float(np.mean([len(ids.intersection(nearest[:10])) / 10 for ids, nearest in zip(found, truth.tolist(), strict=True)]))


@dataclasses.dataclass
class Searches:
    """The searches of one node at rest."""

    node: Node
    cpu_s: float = 0
    read_bytes: int = 0
    found: list[set[int]] = dataclasses.field(default_factory=list)
    latencies: list[float] = dataclasses.field(default_factory=list)

    def run(self, bodies: list[str]) -> None:
        client, cpu, read = Rest(self.node), cpu_seconds(self.node), transferred(self.node, "read")
        for request in bodies:
            began = time.perf_counter()
            self.found.append(hits(client, request))
            self.latencies.append(time.perf_counter() - began)
        self.cpu_s += cpu_seconds(self.node) - cpu
        self.read_bytes += transferred(self.node, "read") - read

    def figures(self) -> Figures:
        return {
            "CPU time per search, ms": self.cpu_s / len(self.found) * 1e3,
            "Read per search, KiB": self.read_bytes / len(self.found) / 1024,
            "Median at rest, ms": float(np.median(self.latencies)) * 1e3,
            "p99 at rest, ms": float(np.percentile(self.latencies, 99)) * 1e3,
        }


def at_rest(nodes: list[Node], bodies: list[str], truth: np.ndarray) -> None:
    all_searches = list(map(Searches, nodes))
    for first, searches in itertools.product(range(0, len(bodies), TURN), all_searches):
        searches.run(bodies[first : first + TURN])
    show(*(searches.figures() | {"Recall": recall(searches.found, truth)} for searches in all_searches))


def copy_file(source: str, target: str) -> None:
    """RocksDB never changes its table and blob files, so a link is as good as a copy."""
    if source.endswith((".sst", ".blob")):
        os.link(source, target)
    else:
        shutil.copy2(source, target)


def measure(builds: Iterable[tuple[pathlib.Path, Node]], data: datasets.DataSet, limits: tuple[int, int], ef: int, groups: int) -> None:
    base, nodes, starts = np.load(data.path("base"), mmap_mode="r"), [], []
    with contextlib.ExitStack() as stack:
        for binary, loaded in builds:
            nodes.append(node := Node(binary, settings=loaded.settings))
            shutil.copytree(loaded.storage, node.storage, copy_function=copy_file)
            node.evict_files()
            stack.enter_context(limited(node, *limits))
            starts.append(after_start(stack.enter_context(node), endless_queries(base, ef)))
        show(*starts)
        plain, wider, filtered = np.split(data.read("queries"), QUERY_SPLITS)
        plain_truth, wider_truth, _ = np.split(data.read("neighbors"), QUERY_SPLITS)
        at_rest(nodes, [body(query, ef) for query in plain], plain_truth)
        show(*(sizes(node, data.points, data.dimensions) for node in nodes))
        print("With twice the hnsw_ef:")
        at_rest(nodes, [body(query, 2 * ef) for query in wider], wider_truth)
        if groups:
            print("With the filter:")
            truth = datasets.nearest(np.ascontiguousarray(base[::groups]), filtered, data.metric) * groups
            at_rest(nodes, [body(query, ef, is_filtered=True) for query in filtered], truth)


def load(node: Node, data: datasets.DataSet, arguments: argparse.Namespace) -> Figures:
    flags = [*data.load_flags(), "--shards", arguments.shards]
    if arguments.groups:
        payloads = node.scratch / "payloads.jsonl"
        payloads.write_text("".join(f'{{"group": {row % arguments.groups}}}\n' for row in range(data.points)))
        flags += ["--payload", payloads, "--index", "group:integer"]
    with limited(node, arguments.load_limit_mb):
        node.start()
        try:
            seconds = timed(node.bench, "load", *flags)
            wait_until_idle(node)
            return {"Load, s": seconds, "CPU time, s": cpu_seconds(node), "Peak resident memory, MiB": node.memory("VmHWM") / 2**20}
        finally:
            node.terminate()


def main() -> None:
    parser = cli.Parser(__doc__)
    parser.binaries()
    parser.data("wide-clustered")
    parser.add_argument("--limits-mb", type=int, nargs="*", default=[0, 2_048, 1_024], metavar="N", help="memory limits; 0 means none")
    parser.number("--iops", 0, "repeat the last memory limit with this limit of disk reads per second")
    parser.number("--shards", 1, "the number of shards")
    parser.number("--groups", 0, "also search with a filter that keeps one of this many groups of points")
    parser.number("--load-limit-mb", 0, "the memory limit during the load; 0 means none")
    parser.number("--ef", 64, "the hnsw_ef of the searches")
    parser.add_argument("--uncached", action="store_true", help="let the last build keep even a small data set on disk")
    parser.add_argument("--directory", type=pathlib.Path, help="keep the loaded data here, and use it again in later runs")
    arguments = parser.parse_args()
    data = datasets.prepare(arguments.data, arguments.points)
    with contextlib.ExitStack() as stack:
        binaries = arguments.binaries or [cli.default_binary()]
        builds = [stack.enter_context(contextlib.closing(Node(binary, binaries[0]))) for binary in binaries]
        if arguments.uncached:
            builds[-1].settings["STORAGE__VECTOR_CACHE_MB"] = 0
        for build in builds if arguments.directory else []:
            build.storage = arguments.directory.resolve() / build.binary.name
        if empty := [build for build in builds if not build.files()]:
            show(*(load(build, data, arguments) for build in empty))
        with_iops = [(arguments.limits_mb[-1], arguments.iops)] if arguments.iops else []
        for limit_mb, iops in [(limit_mb, 0) for limit_mb in arguments.limits_mb] + with_iops:
            print(f"\nMemory limit: {f'{limit_mb:,} MiB' if limit_mb else 'none'}. Limit of reads per second: {iops or 'none'}.")
            measure(zip(binaries, builds, strict=True), data, (limit_mb, iops), arguments.ef, arguments.groups)


if __name__ == "__main__":
    main()
