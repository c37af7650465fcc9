#!/usr/bin/env python3
"""Qdrant's own engine with too little memory, beside memory.py: Qdrant Edge, a library, so without the cost of a wire.

    pip install qdrant-edge-py==0.9.0 numpy
    sudo python3 benches/qdrant_edge_limit.py --data FOLDER --metric Cosine --limit-mb 256 --ef 32 64

Vectors and graph are on disk, and codes of 4 bits in memory. The index is built without the limit, which holds for the searches alone.
"""

import argparse
import concurrent.futures
import functools
import multiprocessing
import os
import pathlib
import tempfile
import time

import numpy as np
import qdrant_edge as edge
from overload import control_group, kills

K, BATCH, IN_FLIGHT, SECONDS = 10, 500, 8, 8


def build(folder: str, arguments: argparse.Namespace) -> None:
    base = np.load(arguments.data / "base.npy", mmap_mode="r")
    config = edge.EdgeConfig(
        vectors=edge.EdgeVectorParams(base.shape[1], getattr(edge.Distance, arguments.metric), on_disk=True),
        hnsw_config=edge.HnswIndexConfig(m=16, ef_construct=100, full_scan_threshold=10_000, on_disk=True),
        quantization_config=edge.TurboQuantQuantizationConfig(always_ram=True, bits=edge.TurboQuantBitSize.Bits4),
        optimizers=edge.EdgeOptimizersConfig(default_segment_number=1, max_segment_size=base.nbytes),
        max_search_threads=IN_FLIGHT,
    )
    shard, began = edge.EdgeShard.create(folder, config), time.monotonic()
    for first in range(0, len(base), BATCH):
        rows = base[first : first + BATCH].tolist()
        shard.update(edge.UpdateOperation.upsert_points([edge.Point(first + nth, row) for nth, row in enumerate(rows)]))
    while shard.optimize():
        pass
    shard.close()
    print(f"{len(base)} points loaded and linked in {time.monotonic() - began:.0f} s, without the limit", flush=True)


def drop_cache(folder: str) -> None:
    """Cached pages would not count for the control group."""
    os.sync()
    for path in filter(pathlib.Path.is_file, pathlib.Path(folder).rglob("*")):
        with open(path, "rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def search(folder: str, arguments: argparse.Namespace, group: pathlib.Path) -> None:
    queries, truth = np.load(arguments.data / "queries.npy"), np.load(arguments.data / "neighbors.npy")[:, :K].tolist()
    (group / "cgroup.procs").write_text(str(os.getpid()))
    shard = edge.EdgeShard.load(folder)
    for ef in arguments.ef:
        params = edge.SearchParams(hnsw_ef=ef, quantization=edge.QuantizationSearchParams(rescore=True, oversampling=arguments.oversampling))

        def found(number: int, params: edge.SearchParams = params) -> int:
            request = edge.QueryRequest(K, query=edge.Query.Nearest(queries[number].tolist()), params=params)
            return len({hit.id for hit in shard.query(request)} & set(truth[number]))

        with concurrent.futures.ThreadPoolExecutor(IN_FLIGHT) as pool:
            recall = sum(pool.map(found, range(len(queries)))) / K / len(queries)
            count, began = 0, time.monotonic()
            while time.monotonic() - began < SECONDS:
                count += len(list(pool.map(found, range(len(queries)))))
        print(f"ef {ef}: recall {recall:.3f}, {count / (time.monotonic() - began):.0f} per second from {IN_FLIGHT} threads", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("--data", type=pathlib.Path, required=True)
    parser.add_argument("--metric", choices=["Cosine", "Dot", "Euclid"], required=True)
    parser.add_argument("--limit-mb", type=int, required=True)
    parser.add_argument("--ef", type=int, nargs="*", default=[128])
    parser.add_argument("--oversampling", type=float, default=1.5)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="quiver-test-") as folder, control_group(arguments.limit_mb << 20) as group:
        # In processes of their own, so that the second has no memory of the first.
        for step in [functools.partial(build, folder, arguments), functools.partial(search, folder, arguments, group)]:
            process = multiprocessing.Process(target=step)
            process.start()
            process.join()
            drop_cache(folder)
        print(f"killed by the kernel: {kills(group)} times")


if __name__ == "__main__":
    main()
