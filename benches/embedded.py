"""Compares databases that `pip install` provides and that live in a directory. docs/python.md has the method and the results.

Each database is installed with uv into its own environment in FOLDER, and is measured in its own processes.
"""

import argparse
import contextlib
import importlib
import json
import os
import pathlib
import statistics
import subprocess
import sys
import tempfile
import time
from typing import Any

DIMENSIONS, BATCH, GROUPS, LIMIT, RECALL = 384, 1000, 10, 10, 0.95
EFFORTS = (10, 16, 24, 32, 48, 64, 96, 128, 192, 256, 512, 1024)
Rows = list[dict[str, Any]]


class LocalMode:
    requirements, module = ["qdrant-client==1.21.0"], "qdrant_client"

    def __init__(self, library: Any, path: str) -> None:
        self.models, self.client = library.models, library.QdrantClient(path=path)

    def create(self) -> None:
        self.client.create_collection("points", self.models.VectorParams(size=DIMENSIONS, distance="Cosine"))
        self.client.create_payload_index("points", "category", "integer")

    def add(self, ids: list[int], vectors: Any, payloads: Rows) -> None:
        self.client.upload_collection("points", vectors, payloads, ids, batch_size=BATCH, wait=True)

    def index(self) -> None:
        while self.client.get_collection("points").status != "green":
            time.sleep(0.1)

    def search(self, vector: list[float], category: int, effort: int) -> list[int]:
        only = self.models.Filter(must=[self.models.FieldCondition(key="category", match=self.models.MatchValue(value=category))])
        params = self.models.SearchParams(hnsw_ef=effort)
        return [hit.id for hit in self.client.query_points("points", vector, query_filter=only, search_params=params, limit=LIMIT).points]


class Quiver(LocalMode):
    requirements, prefer_grpc = [], False

    def __init__(self, library: Any, path: str) -> None:
        self.models, self.client = library.models, importlib.import_module("quiver").connect(path, prefer_grpc=self.prefer_grpc)


class QuiverGrpc(Quiver):
    prefer_grpc = True


class Chroma:
    requirements, module = ["chromadb==1.5.9"], "chromadb"

    def __init__(self, library: Any, path: str) -> None:
        self.client = library.PersistentClient(path, library.Settings(anonymized_telemetry=False))

    def create(self) -> None:
        configuration = {"hnsw": {"space": "cosine", "ef_search": LIMIT}}
        self.points = self.client.create_collection("points", configuration=configuration, embedding_function=None)

    def add(self, ids: list[int], vectors: Any, payloads: Rows) -> None:
        self.points.add([str(number) for number in ids], vectors, payloads)

    def index(self) -> None:
        """Points are indexed as they are added."""

    def search(self, vector: list[float], category: int, effort: int) -> list[int]:
        # A query has no parameter for its effort, but keeps at least as many candidates as it returns.
        found = self.points.query([vector], n_results=effort, where={"category": category})
        return [int(number) for number in found["ids"][0][:LIMIT]]


class LanceDb:
    requirements, module = ["lancedb==0.42.1"], "lancedb"

    def __init__(self, library: Any, path: str) -> None:
        self.client, self.arrow = library.connect(path), importlib.import_module("pyarrow")

    def create(self) -> None:
        vector = self.arrow.list_(self.arrow.float32(), DIMENSIONS)
        schema = self.arrow.schema({"category": "int64", "text": "string", "id": "int64", "vector": vector})
        self.points = self.client.create_table("points", schema=schema)

    def add(self, ids: list[int], vectors: Any, payloads: Rows) -> None:
        column = self.arrow.FixedSizeListArray.from_arrays(vectors.ravel(), DIMENSIONS)
        self.points.add(self.arrow.Table.from_pylist(payloads).append_column("id", [ids]).append_column("vector", column))

    def index(self) -> None:
        self.points.optimize()
        self.points.create_scalar_index("category", index_type="BITMAP")
        self.points.create_index(metric="cosine", index_type="IVF_HNSW_SQ", m=16, ef_construction=100)

    def search(self, vector: list[float], category: int, effort: int) -> list[int]:
        query = self.points.search(vector).distance_type("cosine").where(f"category = {category}", prefilter=True).ef(effort)
        return [hit["id"] for hit in query.select(["id", "category", "text", "_distance"]).limit(LIMIT).to_list()]


class MilvusLite:
    requirements, module = ["pymilvus==3.0.5", "milvus-lite==3.2.2"], "pymilvus"

    def __init__(self, library: Any, path: str) -> None:
        self.types, self.client = library.DataType, library.MilvusClient(f"{path}/milvus.db")

    def create(self) -> None:
        schema = self.client.create_schema()
        schema.add_field("id", self.types.INT64, is_primary=True).add_field("vector", self.types.FLOAT_VECTOR, dim=DIMENSIONS)
        schema.add_field("category", self.types.INT64).add_field("text", self.types.VARCHAR, max_length=256)
        self.client.create_collection("points", schema=schema)

    def add(self, ids: list[int], vectors: Any, payloads: Rows) -> None:
        rows = zip(ids, vectors.tolist(), payloads, strict=True)
        self.client.insert("points", [{"id": number, "vector": vector, **payload} for number, vector, payload in rows])

    def index(self) -> None:
        self.client.flush("points")
        indexes = self.client.prepare_index_params()
        indexes.add_index("vector", "HNSW", metric_type="COSINE", params={"M": 16, "efConstruction": 100})
        indexes.add_index("category", "INVERTED")
        self.client.create_index("points", indexes)
        self.client.load_collection("points")

    def search(self, vector: list[float], category: int, effort: int) -> list[int]:
        params = {"metric_type": "COSINE", "params": {"ef": effort}}
        (hits,) = self.client.search("points", [vector], f"category == {category}", LIMIT, ["category", "text"], params)
        return [hit["id"] for hit in hits]


DATABASES: dict[str, Any] = {kind.__name__: kind for kind in (Quiver, QuiverGrpc, LocalMode, Chroma, LanceDb, MilvusLite)}


def batch(seed: int, count: int = BATCH) -> Any:
    """Returns unit vectors near 100 centers in a subspace of 32 dimensions, with noise in all dimensions."""
    import numpy as np

    shared, own = np.random.default_rng(0), np.random.default_rng(seed + 1)
    centers, projection = shared.normal(size=(100, 32)), shared.normal(size=(32, DIMENSIONS))
    # Unlike a matrix product, einsum leaves no threads spinning beside the database.
    vectors = np.einsum("ij,jk", centers[own.integers(100, size=count)] + own.normal(size=(count, 32)), projection)
    vectors += own.normal(size=vectors.shape)
    return (vectors / np.linalg.norm(vectors, axis=1, keepdims=True)).astype(np.float32)


def add(database: Any, first: int, vectors: Any) -> None:
    ids = list(range(first, first + len(vectors)))
    database.add(ids, vectors, [{"category": number % GROUPS, "text": f"Passage {number:06}. " * 12} for number in ids])


def resident_mb(path: str) -> float:
    """Sums the resident memory of the processes whose command lines name the directory, which includes this one."""
    pages = 0
    for process in pathlib.Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if path.encode() in (process / "cmdline").read_bytes():
                pages += int((process / "statm").read_text().split()[1])
    return pages * os.sysconf("SC_PAGE_SIZE") / 1e6


def first_result(kind: Any, path: str) -> dict[str, float]:
    started = time.perf_counter()
    library = importlib.import_module(kind.module)
    import numpy as np

    imported = time.perf_counter()
    database = kind(library, path)
    database.create()
    add(database, 0, np.ones((1, DIMENSIONS), np.float32))
    assert database.search([1.0] * DIMENSIONS, 0, LIMIT) == [0]
    return {"import": imported - started, "first": time.perf_counter() - imported}


def load_and_search(kind: Any, path: str, count: int) -> dict[str, float]:
    import numpy as np

    vectors, queries = np.empty((count, DIMENSIONS), np.float32), batch(count, 100)
    for first in range(0, count, BATCH):
        vectors[first : first + BATCH] = batch(first, min(BATCH, count - first))
    best = [set(np.argsort(vectors[n % GROUPS :: GROUPS] @ query)[-LIMIT:] * GROUPS + n % GROUPS) for n, query in enumerate(queries)]
    database = kind(importlib.import_module(kind.module), path)
    database.create()
    started = time.perf_counter()
    for first in range(0, count, BATCH):
        add(database, first, vectors[first : first + BATCH].copy())
    database.index()
    load = time.perf_counter() - started
    del vectors
    for effort in EFFORTS:
        times, found = [], 0
        for number, query in enumerate(queries.tolist()):
            started = time.perf_counter()
            ids = database.search(query, number % GROUPS, effort)
            times.append(time.perf_counter() - started)
            found += len(best[number] & set(ids))
            if len(times) >= 10 and sum(times) > 8:
                break
        if (recall := found / LIMIT / len(times)) >= RECALL:
            break
    figures = {"load": load, "latency": statistics.median(times) * 1000, "recall": recall, "memory": resident_mb(path)}
    return figures | {"effort": effort, "queries": len(times)}


def install(environment: pathlib.Path, requirements: list[str]) -> float:
    """Returns the size of the environment in MB, without bytecode."""
    subprocess.run(["uv", "venv", "-q", "--allow-existing", "--python", sys.executable, environment], check=True)
    subprocess.run(["uv", "pip", "install", "-q", "--compile-bytecode", "--python", environment, *requirements], check=True)
    return sum(file.lstat().st_size for file in environment.rglob("*") if file.is_file() and file.suffix != ".pyc") / 1e6


def measure(environment: pathlib.Path, count: int) -> Any:
    with tempfile.TemporaryDirectory(dir=environment.parent) as path:
        command = [f"{environment}/bin/python", "-I", "-Wignore", __file__, "--worker", environment.name, path, str(count)]
        return json.loads(subprocess.check_output(command).splitlines()[-1])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("wheel")
    parser.add_argument("folder", type=pathlib.Path)
    parser.add_argument("--points", type=int, default=100_000)
    parser.add_argument("--only", nargs="+", choices=DATABASES, default=list(DATABASES))
    arguments = parser.parse_args()
    # scripts/bench sets this limit, which would slow down the databases that compute with OpenBLAS.
    os.environ.pop("OPENBLAS_NUM_THREADS", None)
    print("| Database | Install | Import | First result | Load | Latency | Recall | Memory | Candidates | Queries |")
    for name in arguments.only:
        environment = arguments.folder.resolve() / name
        size = install(environment, DATABASES[name].requirements or [arguments.wheel, *LocalMode.requirements])
        starts = [measure(environment, 0) for _ in range(3)]
        figures = {key: statistics.median(start[key] for start in starts) for key in starts[0]} | measure(environment, arguments.points)
        row = "{import:.2f} s | {first:.2f} s | {load:.0f} s | {latency:.1f} ms | {recall:.3f} | {memory:.0f} MB | {effort} | {queries}"
        print(f"| {name} | {size:.0f} MB | {row.format(**figures)} |", flush=True)


def work(name: str, path: str, count: str) -> None:
    print(json.dumps(load_and_search(DATABASES[name], path, int(count)) if int(count) else first_result(DATABASES[name], path)))


if __name__ == "__main__":
    if sys.argv[1:2] == ["--worker"]:
        work(*sys.argv[2:])
    else:
        main()
