"""Restarts a loaded server under several memory limits, and measures its memory, its disk use and its searches.

    scripts/bench memory_limits OLD_BINARY "$(scripts/build)"

Each build loads the data once with default settings, and has one column. Every start is from a new copy of that data, which is not in
the page cache. One REST client searches, and no query repeats. The limits require root, and $TMPDIR must be on a disk.
"""

import argparse
import contextlib
import itertools
import json
import os
import pathlib
import shutil
import time
from collections.abc import Iterator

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
#: The constants of the sizing formula.
PROCESS_BYTES, POINT_BYTES = 100 << 20, 250


def body(vector: np.ndarray, arguments: argparse.Namespace) -> str:
    request = {"query": vector.tolist(), "limit": 10, "params": {"hnsw_ef": arguments.ef}}
    return json.dumps(request | ({"filter": {"must": [{"key": "group", "match": {"value": 0}}]}} if arguments.groups else {}))


def endless_queries(data: datasets.DataSet, arguments: argparse.Namespace) -> Iterator[str]:
    """Yields queries near random points, so that the queries of the data set stay unused until recall is measured."""
    base, rng = np.load(data.path("base"), mmap_mode="r"), np.random.default_rng(1)
    while True:
        near, other = base[rng.integers(len(base), size=2)]
        yield body(0.8 * near + 0.2 * other, arguments)


def transferred(node: Node, direction: str) -> int:
    return usage.counter(f"/proc/{node.pid}/io", f"{direction}_bytes")


def disk_bytes(node: Node) -> int:
    """Counts each file once, including those without a name that the server has opened or mapped."""
    sizes, process = {}, pathlib.Path(f"/proc/{node.pid}")
    for path in itertools.chain(node.files(), process.glob("fd/*"), process.glob("map_files/*")):
        with contextlib.suppress(FileNotFoundError):
            if path.resolve().is_relative_to(node.storage.resolve()):
                status = path.stat()
                sizes[status.st_ino] = status.st_blocks * 512
    return sum(sizes.values())


def formula_bytes(data: datasets.DataSet) -> int:
    """Returns the memory that docs/sizing.md predicts if the vectors are on disk."""
    return PROCESS_BYTES + data.points * (data.dimensions // 2 + POINT_BYTES)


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


def recall_in_group(data: datasets.DataSet, found: list[list[int]], groups: int) -> float:
    members = np.ascontiguousarray(np.load(data.path("base"), mmap_mode="r")[::groups])
    truth = datasets.nearest(members, data.read("queries"), data.metric)[:, :10] * groups
    return float(np.mean([len(set(hits) & set(nearest)) / 10 for hits, nearest in zip(found, truth.tolist(), strict=True)]))


def at_rest(node: Node, data: datasets.DataSet, arguments: argparse.Namespace) -> Figures:
    client, bodies, found, latencies = Rest(node), [body(query, arguments) for query in data.read("queries")], [], []
    cpu, read = cpu_seconds(node), transferred(node, "read")
    for request in bodies:
        began = time.perf_counter()
        found.append([hit["id"] for hit in client.call("POST", QUERY, request)["points"]])
        latencies.append(time.perf_counter() - began)
    return {
        "CPU time per search, ms": (cpu_seconds(node) - cpu) / len(bodies) * 1e3,
        "Read per search, KiB": (transferred(node, "read") - read) / len(bodies) / 1024,
        "Median at rest, ms": float(np.median(latencies)) * 1e3,
        "p99 at rest, ms": float(np.percentile(latencies, 99)) * 1e3,
        "Recall": recall_in_group(data, found, arguments.groups) if arguments.groups else data.recall(found),
        "Anonymous memory, MiB": node.memory() / 2**20,
        "The same by the sizing formula, MiB": formula_bytes(data) / 2**20,
        "Disk with unnamed files, MiB": disk_bytes(node) / 2**20,
    }


def copy_file(source: str, target: str) -> None:
    """RocksDB never changes its table and blob files, so a link is as good as a copy."""
    if source.endswith((".sst", ".blob")):
        os.link(source, target)
    else:
        shutil.copy2(source, target)


def measure(binary: pathlib.Path, loaded: Node, data: datasets.DataSet, limit_mb: int, arguments: argparse.Namespace) -> Figures:
    node = Node(binary, settings=loaded.settings)
    shutil.copytree(loaded.storage, node.storage, copy_function=copy_file)
    node.evict_files()
    with limited(node, limit_mb, arguments.iops), node:
        return after_start(node, endless_queries(data, arguments)) | at_rest(node, data, arguments)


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
    parser.add_argument("--limits-mb", type=int, nargs="+", default=[0, 2_048, 1_024], metavar="N", help="memory limits; 0 means none")
    parser.number("--iops", 0, "the limit of disk reads per second; 0 means none")
    parser.number("--shards", 1, "the number of shards")
    parser.number("--groups", 0, "filter the searches to one of this many groups of points; 0 means no filter")
    parser.number("--load-limit-mb", 0, "the memory limit during the load; 0 means none")
    parser.number("--ef", 64, "the hnsw_ef of the searches")
    parser.add_argument("--uncached", action="store_true", help="let the last build keep even a small data set on disk")
    arguments = parser.parse_args()
    data = datasets.prepare(arguments.data, arguments.points)
    with contextlib.ExitStack() as stack:
        binaries = arguments.binaries or [cli.default_binary()]
        builds = [stack.enter_context(contextlib.closing(Node(binary, binaries[0]))) for binary in binaries]
        if arguments.uncached:
            builds[-1].settings["STORAGE__VECTOR_CACHE_MB"] = 0
        show(*(load(build, data, arguments) for build in builds))
        for limit_mb in arguments.limits_mb:
            print(f"With {limit_mb:,} MiB:" if limit_mb else "Without a memory limit:")
            show(*(measure(binary, build, data, limit_mb, arguments) for binary, build in zip(binaries, builds, strict=True)))


if __name__ == "__main__":
    main()
