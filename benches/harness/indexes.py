"""Runs Quiver's index or a library's in a process of its own. As a program, this module is the process of a Python library.

Each process prints a line of JSON once its index is built. For each `ef` that it then reads, it runs all queries on one thread, and
prints their CPU time and the rows that they found. `crates/core/benches/index.rs --lines` and `benches/hnsw_rs` do the same.
"""

import ctypes
import functools
import gc
import importlib
import json
import os
import subprocess
import sys
import time
from collections.abc import Callable
from typing import Any

import numpy as np

from harness import cli, usage
from harness.datasets import DataSet

M, K, THREADS = 16, 10, os.cpu_count()
#: Runs all queries with an `ef`.
Search = Callable[[int], Any]


def hnswlib(library: Any, base: np.ndarray, queries: np.ndarray, metric: str, ef_construct: int) -> Search:
    index = library.Index(space="l2" if metric == "euclid" else "ip", dim=base.shape[1])
    index.init_index(max_elements=len(base), M=M, ef_construction=ef_construct, random_seed=1)
    index.add_items(base, num_threads=THREADS)

    def search(ef: int) -> Any:
        index.set_ef(ef)
        return index.knn_query(queries, k=K, num_threads=1)[0]

    return search


def symphonyqg(library: Any, base: np.ndarray, queries: np.ndarray, _metric: str, ef_construct: int) -> Search:
    """Unit vectors have the same neighbors under Euclid as under cosine. The library needs at least 64 dimensions."""
    if base.shape[1] < 64:
        base, queries = (np.pad(rows, ((0, 0), (0, 64 - rows.shape[1]))) for rows in (base, queries))
    index = library.SymqgIndex(base.shape[1], max_degree=2 * M, ef_construction=ef_construct, seed=1)
    index.add(base, num_threads=THREADS)
    return lambda ef: index.search(queries, K, ef, num_threads=1)[0]


def svs(library: Any, base: np.ndarray, queries: np.ndarray, metric: str, ef_construct: int) -> Search:
    distance, alpha = (library.DistanceType.L2, 1.2) if metric == "euclid" else (library.DistanceType.MIP, 0.95)
    parameters = library.VamanaBuildParameters(graph_max_degree=2 * M, window_size=ef_construct, alpha=alpha)
    index = library.Vamana.build(parameters, np.ascontiguousarray(base, "float16"), distance, num_threads=THREADS)
    index.num_threads = 1

    def search(ef: int) -> Any:
        index.search_window_size = ef
        return index.search(queries, K)[0]

    return search


#: The module of each Python library, and the function that builds its index.
LIBRARIES = {"hnswlib": ("hnswlib", hnswlib), "symphonyqg": ("rabitqlib", symphonyqg), "svs-f16": ("svs", svs)}
QUIVER_FLAGS = {"quiver": [], "quiver-uint8": ["--datatype=uint8"], "quiver-4bits": ["--bits=4"]}


@functools.cache
def command(name: str, ef_construct: int) -> list[str]:
    """Compiles the program if it is written in Rust. That of hnsw_rs always has an `ef_construct` of 200."""
    if name in LIBRARIES:
        return [sys.executable, "-m", "harness.indexes", name, str(ef_construct)]
    if name == "hnsw_rs":
        target = cli.shell('cargo build --release --locked --manifest-path benches/hnsw_rs/Cargo.toml; echo "$CARGO_TARGET_DIR"')
        return [f"{target}/release/hnsw_rs-bench", "--lines"]
    program = os.environ.get("INDEX_BENCH_BINARY") or cli.shell("index_benchmark")
    return [program, "--lines", f"--ef-construct={ef_construct}", *QUIVER_FLAGS[name]]


class Index(subprocess.Popen[str]):
    def __init__(self, name: str, data: DataSet, ef_construct: int) -> None:
        arguments = [*command(name, ef_construct), str(data.path("base")), str(data.path("queries")), data.metric, str(THREADS)]
        # Idle threads must not spin while another index is measured.
        environment = os.environ | {"OMP_WAIT_POLICY": "PASSIVE", "OPENBLAS_NUM_THREADS": "1"}
        super().__init__(arguments, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environment)
        self.name, self.data = name, data
        self.built = self.response()

    def response(self) -> Any:
        if not (self.stdout and (line := self.stdout.readline())):
            raise SystemExit(f"{self.name} exited with code {self.wait()}")
        return json.loads(line)

    def search(self, ef: int) -> Any:
        print(ef, file=self.stdin, flush=True)
        return self.response()

    def memory(self) -> int:
        """Returns the bytes that the index has added to the process. A Rust program holds nothing else but the queries."""
        if "resident_before" in self.built:
            return usage.memory_bytes(self.pid, "VmRSS") - int(self.built["resident_before"])
        return usage.memory_bytes(self.pid, "RssAnon") - self.data.read("queries").nbytes


def serve(name: str, ef_construct: str, base_path: str, queries_path: str, metric: str, _threads: str) -> None:
    # Whatever the library prints goes to stderr.
    output = os.fdopen(os.dup(1), "w", buffering=1)
    os.dup2(2, 1)
    module, build = LIBRARIES[name]
    library, queries = importlib.import_module(module), np.load(queries_path)
    resident = usage.memory_bytes(os.getpid(), "VmRSS")
    # The points are paged in before the clock starts, and unmapped before the memory is measured.
    base = np.load(base_path, mmap_mode="r")
    base.sum(axis=1)
    began, cpu_began = time.perf_counter(), time.process_time()
    search = build(library, base, queries, metric, int(ef_construct))
    built = {"build_s": time.perf_counter() - began, "build_cpu_s": time.process_time() - cpu_began, "resident_before": resident}
    del base
    gc.collect()
    ctypes.CDLL(None).malloc_trim(0)
    print(json.dumps(built), file=output)
    for line in sys.stdin:
        began = time.process_time()
        rows = search(int(line))
        print(json.dumps({"seconds": time.process_time() - began, "rows": rows.tolist()}), file=output)


if __name__ == "__main__":
    serve(*sys.argv[1:])
