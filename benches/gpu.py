#!/usr/bin/env python3
"""Faiss and cuVS beside a GPU of ours: gpu.py [FOLDER [--exact]]

`FOLDER` has what `crates/core/benches/gpu.rs --data=FOLDER` wrote. Each library that is installed answers the same batch of
queries, exactly and by a graph (not with `--exact`): Faiss on the cards that its build knows, or else on all cores.
Without a folder it only says whether one of them is installed.
"""

import importlib.util
import pathlib
import sys
import time

K, QUERIES = 10, 1024
# Candidates that a search keeps, as in crates/core/benches/gpu.rs.
WIDTHS = [16, 32, 64, 128, 256, 512]
SECONDS = 2


def faiss(base, queries, has_graph):
    """What was measured, and a function that answers all queries."""
    import faiss

    flat, gpus = faiss.IndexFlatL2(base.shape[1]), faiss.get_num_gpus()
    exact = faiss.index_cpu_to_all_gpus(flat) if gpus else flat
    exact.add(base)
    yield f"Faiss, exact, on {f'{gpus} GPUs' if gpus else 'all cores'}", lambda: exact.search(queries, K)[1]
    if has_graph:
        graph = faiss.IndexHNSWFlat(base.shape[1], 16)
        graph.hnsw.efConstruction = 100
        timed("Faiss, HNSW by the processor", lambda: graph.add(base))
        for width in WIDTHS:
            parameters = faiss.SearchParametersHNSW(efSearch=width)
            yield f"  ef {width}", lambda: graph.search(queries, K, params=parameters)[1]


def cuvs(base, queries, has_graph):
    """As `faiss`."""
    import cupy
    from cuvs.neighbors import brute_force, cagra

    base = cupy.asarray(base)
    exact = brute_force.build(base)
    # Queries and answers are on the server's side.
    yield "cuVS, exact", lambda: cupy.asarray(brute_force.search(exact, cupy.asarray(queries), K)[1]).get()
    if has_graph:
        graph = timed("cuVS, CAGRA", lambda: cagra.build(cagra.IndexParams(graph_degree=32), base))
        for width in WIDTHS[1:]:
            parameters = cagra.SearchParams(itopk_size=width)
            yield f"  itopk {width}", lambda: cupy.asarray(
                cagra.search(parameters, graph, cupy.asarray(queries), K)[1]
            ).get()


def timed(what, build):
    began = time.perf_counter()
    built = build()
    print(f"{what}: linked in {time.perf_counter() - began:.1f} s", flush=True)
    return built


def show(what, search, nearest):
    search()
    rounds, began = 0, time.perf_counter()
    while rounds == 0 or time.perf_counter() - began < SECONDS:
        found = search()
        rounds += 1
    per_second = rounds * QUERIES / (time.perf_counter() - began)
    shared = sum(len(set(row) & set(true)) for row, true in zip(found.tolist(), nearest.tolist(), strict=True))
    print(f"{what}: recall {shared / nearest.size:.4f}, {per_second:.0f} queries per second", flush=True)


def main():
    needed = {faiss: ["faiss"], cuvs: ["cuvs", "cupy"]}
    installed = [run for run, names in needed.items() if all(map(importlib.util.find_spec, names))]
    if not installed:
        sys.exit("left out: python3 has neither Faiss nor cuVS (with CuPy)")
    if len(sys.argv) < 2:
        return
    import numpy as np

    folder = pathlib.Path(sys.argv[1])
    queries = np.fromfile(folder / "queries", np.float32).reshape(QUERIES, -1)
    base = np.fromfile(folder / "base", np.float32).reshape(-1, queries.shape[1])
    nearest = np.fromfile(folder / "nearest", np.uint32).reshape(QUERIES, K)
    for run in installed:
        for what, search in run(base, queries, "--exact" not in sys.argv):
            show(what, search, nearest)


if __name__ == "__main__":
    main()
