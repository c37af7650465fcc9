"""Measures multivectors, and how much one collection can hold up another. Each build has one column.

The parts `documents` and `reranking` need the output of the benchmark `token_vectors`. Requests go through gRPC, the builds take turns,
and no timed query repeats.
"""

import argparse
import collections
import contextlib
import itertools
import json
import math
import multiprocessing
import os
import pathlib
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any

import grpc  # type: ignore[import-untyped]
import maxsim_cpu  # type: ignore[import-not-found]
import numpy as np
import qdrant_edge as edge  # type: ignore[import-not-found]
from harness import cli, usage
from harness.datasets import unit
from harness.limits import limited
from harness.report import Figures, show, timed
from harness.servers import Node, cpu_seconds, wait_until_idle
from harness.tokens import Documents, remixed
from qdrant_client import grpc as pb

DIMENSIONS, PAGE_ROWS = 128, 1_030
#: An upsert has about this many rows.
BATCH_ROWS = 8_000
#: A build gets this many searches before it is the turn of the next one.
TURN = 5
TOKENS = {"size": DIMENSIONS, "distance": "Cosine", "multivector_config": {"comparator": "max_sim"}}
MEAN = {"size": DIMENSIONS, "distance": "Cosine"}


class Client:
    def __init__(self, port: int) -> None:
        self.points = pb.PointsStub(grpc.insecure_channel(f"127.0.0.1:{port}"))

    def upsert(self, collection: str, points: Iterable[tuple[int, dict[str, np.ndarray]]]) -> None:
        batch, row_count = [], 0
        for number, vectors in points:
            named = pb.NamedVectors(vectors={name: stored_vector(values) for name, values in vectors.items()})
            payload = {"group": pb.Value(integer_value=number % 10)}
            batch.append(pb.PointStruct(id=pb.PointId(num=number), vectors=pb.Vectors(vectors=named), payload=payload))
            row_count += sum(values.size for values in vectors.values()) // DIMENSIONS
            if row_count >= BATCH_ROWS:
                self.send(collection, batch)
                batch, row_count = [], 0
        self.send(collection, batch)

    def send(self, collection: str, batch: list[Any]) -> None:
        while batch:
            try:
                self.points.Upsert(pb.UpsertPoints(collection_name=collection, points=batch, wait=True))
                return
            except grpc.RpcError as error:
                # The index is behind.
                if error.code() not in (grpc.StatusCode.RESOURCE_EXHAUSTED, grpc.StatusCode.UNAVAILABLE):
                    raise
                time.sleep(1)

    def ids(self, request: Any) -> list[int]:
        return [hit.id.num for hit in self.points.Query(request).result]


def stored_vector(values: np.ndarray) -> Any:
    """Writes the packed field of the values directly, which is many times faster than converting them to a list."""
    data, header = values.astype("<f4").tobytes(), bytearray(b"\x0a")
    for shift in range(0, 35, 7):
        header.append(len(data) >> shift & 0x7F | (0x80 if shift < 28 else 0))
    vector = pb.Vector.FromString(bytes(header) + data)
    if values.ndim == 2:
        vector.vectors_count = len(values)
    return vector


def nearest(values: np.ndarray) -> Any:
    if values.ndim == 1:
        return pb.Query(nearest=pb.VectorInput(dense=pb.DenseVector(data=values.tolist())))
    rows = [pb.DenseVector(data=row) for row in values.tolist()]
    return pb.Query(nearest=pb.VectorInput(multi_dense=pb.MultiDenseVector(vectors=rows)))


def query(collection: str, values: np.ndarray, **fields: Any) -> Any:
    using = "mean" if values.ndim == 1 else "tokens"
    return pb.QueryPoints(**({"collection_name": collection, "query": nearest(values), "using": using, "limit": 10} | fields))


def pages_of(count: int, seed: int = 0) -> Iterator[np.ndarray]:
    """Yields pages whose patches lie around 40 of 5,000 concepts, which all pages share."""
    concepts = unit(np.random.default_rng(0).standard_normal((5_000, DIMENSIONS), dtype=np.float32))
    rng = np.random.default_rng(seed + 1)
    for _ in range(count):
        own = concepts[rng.choice(rng.integers(len(concepts), size=40), PAGE_ROWS)]
        yield unit(own + 0.7 * unit(rng.standard_normal(own.shape, dtype=np.float32)))


@contextlib.contextmanager
def started(arguments: argparse.Namespace) -> Iterator[list[Node]]:
    with contextlib.ExitStack() as stack:
        nodes = []
        for binary in arguments.binaries or [cli.default_binary()]:
            # A measurement of recall would add a whole exact search to a random turn.
            nodes.append(node := Node(binary, settings={"STORAGE__PERFORMANCE__RECALL_SAMPLE": 0}))
            if limit_mb := getattr(arguments, "limit_mb", 0):
                stack.enter_context(limited(node, limit_mb))
            stack.enter_context(node)
        yield nodes


def load(node: Node, documents: Iterable[np.ndarray], **settings: object) -> Figures:
    """Loads the collection `c`. Its memory is measured after a restart, which leaves out the buffers of the load."""
    node.call("PUT", "/collections/c", {"vectors": {"tokens": TOKENS | settings}})
    empty_bytes, began, lengths = node.memory(), cpu_seconds(node), []

    def point(number: int, rows: np.ndarray) -> tuple[int, dict[str, np.ndarray]]:
        lengths.append(len(rows))
        return number, {"tokens": rows}

    Client(node.grpc_port).upsert("c", itertools.starmap(point, enumerate(documents)))
    node.wait_for_index("/collections/c")
    wait_until_idle(node)
    figures = {"CPU time to load and index a document, ms": (cpu_seconds(node) - began) / len(lengths) * 1e3}
    figures["Of that in the index threads, ms"] = usage.thread_seconds(node.pid, "index-") / len(lengths) * 1e3
    figures["Peak resident memory, MiB"] = node.memory("VmHWM") / 2**20
    node.terminate()
    node.start()
    wait_until_idle(node)
    return figures | {"Start, s": node.start_seconds or 0, "Memory per row, bytes": (node.memory() - empty_bytes) / sum(lengths)}


def in_turns(nodes: list[Node], requests: Sequence[Any]) -> list[tuple[float, list[list[int]]]]:
    """Returns the CPU milliseconds per request and the hits of each node."""
    clients, began = [Client(node.grpc_port) for node in nodes], list(map(cpu_seconds, nodes))
    found: list[list[list[int]]] = [[] for _ in nodes]
    for first in range(0, len(requests), TURN):
        for client, hits in zip(clients, found, strict=True):
            hits += map(client.ids, requests[first : first + TURN])
    return [((cpu_seconds(node) - cpu) / len(requests) * 1e3, hits) for node, cpu, hits in zip(nodes, began, found, strict=True)]


def recall(found: list[list[int]], truth: Sequence[np.ndarray]) -> float:
    return float(np.mean([np.isin(best, hits).mean() for hits, best in zip(found, truth, strict=True)]))


def ndcg(found: list[list[int]], directory: pathlib.Path) -> float:
    texts = ((directory / f"{name}.jsonl").read_text() for name in ["documents", "queries"])
    documents, queries = ([str(json.loads(line)["id"]) for line in text.splitlines()] for text in texts)
    grades: dict[str, dict[str, int]] = collections.defaultdict(dict)
    for question, _, document, grade in map(str.split, (directory / "qrels.txt").read_text().splitlines()):
        grades[question][document] = max(0, int(grade))

    def gain(ordered: Iterable[int]) -> float:
        return sum(grade / math.log2(rank + 2) for rank, grade in enumerate(itertools.islice(ordered, 10)))

    judged = [(grades[question], hits) for question, hits in zip(queries, found, strict=False) if grades[question]]
    return float(np.mean([gain(of.get(documents[hit], 0) for hit in hits) / gain(sorted(of.values())[::-1]) for of, hits in judged]))


def process_ms(job: Callable[[int], object], count: int) -> float:
    began = time.process_time()
    for number in range(count):
        job(number)
    return (time.process_time() - began) / count * 1e3


@contextlib.contextmanager
def edge_shard(documents: Documents) -> Iterator[Any]:
    with tempfile.TemporaryDirectory() as directory:
        rows = edge.MultiVectorConfig(edge.MultiVectorComparator.MaxSim)
        vectors = edge.EdgeVectorParams(DIMENSIONS, edge.Distance.Cosine, multivector_config=rows)
        shard = edge.EdgeShard.create(directory, edge.EdgeConfig(vectors=vectors))
        for number, document in enumerate(documents):
            shard.update(edge.UpdateOperation.upsert_points([edge.Point(number, document.tolist())]))
        yield shard
        shard.close()


def documents(arguments: argparse.Namespace) -> None:
    """Searches ColBERT vectors with the default settings."""
    data, queries = Documents.load("documents"), list(Documents.load("queries"))[: arguments.queries]
    if arguments.documents:
        data = Documents.of(list(remixed(data, arguments.documents, arguments.rows)))
    truth = [np.argsort(-data.max_sim(rows))[:10] for rows in queries]
    with started(arguments) as nodes:
        show(*(load(node, data) for node in nodes))
        for node in nodes:
            node.cache_files("kvdb")
        for ef in [None, *arguments.ef]:
            requests = [query("c", rows, params=pb.SearchParams(hnsw_ef=ef)) for rows in queries]
            results = in_turns(nodes, requests)
            print(f"With hnsw_ef {ef or 'unset'}:")
            show(*({"CPU time per search, ms": cpu_ms, "Recall@10": recall(found, truth)} for cpu_ms, found in results))
            if arguments.judged:
                show(*({"nDCG@10": ndcg(found, arguments.judged)} for _, found in results))
    if arguments.judged:
        show({"nDCG@10 of exact MaxSim": ndcg([best.tolist() for best in truth], arguments.judged)})


def reranking(arguments: argparse.Namespace) -> None:
    """Finds 100 candidates by the means of their rows, and reranks them."""
    data, queries = Documents.load("documents"), list(Documents.load("queries"))
    means, query_means = unit(np.add.reduceat(data.rows, data.starts[:-1])), [rows.mean(axis=0) for rows in queries]
    with started(arguments) as nodes:
        for node in nodes:
            node.call("PUT", "/collections/c", {"vectors": {"tokens": TOKENS | {"hnsw_config": {"m": 0}}, "mean": MEAN}})
            Client(node.grpc_port).upsert("c", ((at, {"tokens": rows, "mean": means[at]}) for at, rows in enumerate(data)))
            node.terminate()
            node.start()
            node.cache_files("kvdb")
        wait_until_idle(*nodes)
        first = in_turns(nodes, [query("c", mean, limit=100) for mean in query_means])
        prefetches = [[pb.PrefetchQuery(query=nearest(mean), using="mean", limit=100)] for mean in query_means]
        both = in_turns(nodes, [query("c", rows, prefetch=prefetch) for rows, prefetch in zip(queries, prefetches, strict=True)])
        candidates = first[-1][1]
        chosen = [[data[number] for number in ids] for ids in candidates]
        scores = (Documents.of(of).max_sim(rows) for of, rows in zip(chosen, queries, strict=True))
        truth = [np.array(ids)[np.argsort(-of)[:10]] for ids, of in zip(candidates, scores, strict=True)]
        show(*({"CPU time to find the candidates, ms": cpu_ms} for cpu_ms, _ in first))
        show(*({"The same with reranking, ms": cpu_ms, "Recall@10 among the candidates": recall(found, truth)} for cpu_ms, found in both))
        show({"maxsim-cpu alone, ms": process_ms(lambda at: maxsim_cpu.maxsim_scores_variable(queries[at], chosen[at]), len(queries))})
    with edge_shard(data) as shard:
        filters = [edge.Filter(must=[edge.HasIdCondition(set(ids))]) for ids in candidates]
        targets = (edge.Query.Nearest(rows.tolist()) for rows in queries)
        requests = [edge.QueryRequest(10, query=target, filter=only) for target, only in zip(targets, filters, strict=True)]
        show({"Qdrant Edge among the same IDs, ms": process_ms(lambda at: shard.query(requests[at]), len(requests))})


def scans(arguments: argparse.Namespace) -> None:
    """Scans short documents with `m: 0`, without a filter and with an unindexed one that keeps a tenth."""
    rng = np.random.default_rng(0)
    data = unit(rng.standard_normal((arguments.documents + 40, 32, DIMENSIONS), dtype=np.float32))
    with started(arguments) as nodes:
        for node in nodes:
            load(node, data[40:], hnsw_config={"m": 0})
        show(*({"CPU time per scan, ms": cpu_ms} for cpu_ms, _ in in_turns(nodes, [query("c", rows) for rows in data[:20]])))
        ranges = (pb.Range(gte=at % 10, lte=at % 10 + at / 100) for at in range(20))
        filters = (pb.Filter(must=[pb.Condition(field=pb.FieldCondition(key="group", range=bounds))]) for bounds in ranges)
        requests = [query("c", rows, filter=only) for rows, only in zip(data[20:40], filters, strict=True)]
        show(*({"With the filter, ms": cpu_ms} for cpu_ms, _ in in_turns(nodes, requests)))


def pages(arguments: argparse.Namespace) -> None:
    """Loads and searches synthetic pages of the size that ColPali makes."""
    rng, asked = np.random.default_rng(0), itertools.islice(pages_of(arguments.pages), 0, None, max(1, arguments.pages // 20))
    queries = [unit(page[:32] + 2 * unit(rng.standard_normal((32, DIMENSIONS), dtype=np.float32))) for page in asked]
    rows = np.concatenate(queries)
    scores = np.array([(rows @ page.T).max(axis=1).reshape(-1, 32).sum(axis=1) for page in pages_of(arguments.pages)])
    with started(arguments) as nodes:
        show(*(load(node, pages_of(arguments.pages)) for node in nodes))
        results, truth = in_turns(nodes, [query("c", rows) for rows in queries]), list(np.argsort(-scores.T)[:, :10])
        show(*({"CPU time per search, ms": cpu_ms, "Recall@10": recall(found, truth)} for cpu_ms, found in results))


def search_forever(port: int, seed: int) -> None:
    client = Client(port)
    for page in pages_of(10**9, seed):
        with contextlib.suppress(grpc.RpcError):
            client.ids(query("c", page, params=pb.SearchParams(exact=True)))


def load_forever(port: int, first: int) -> None:
    with contextlib.suppress(grpc.RpcError):
        Client(port).upsert("c", ((number, {"tokens": page}) for number, page in enumerate(pages_of(10**9, first), first)))


@contextlib.contextmanager
def raised_priority(steps: int) -> Iterator[None]:
    """Lowers the nice value of all threads of this process, but not that of the server or of the other clients."""
    usual = os.getpriority(os.PRIO_PROCESS, 0)

    def set_all(value: int) -> None:
        for thread in os.listdir("/proc/self/task"):
            with contextlib.suppress(ProcessLookupError):
                os.setpriority(os.PRIO_PROCESS, int(thread), value)

    set_all(usual - steps)
    try:
        yield
    finally:
        set_all(usual)


def p99_ms(node: Node, seconds: float, label: str) -> Figures:
    """Alternates searches and lookups in the collection `other`."""
    client, rng, end = Client(node.grpc_port), np.random.default_rng(len(label)), time.monotonic() + seconds
    searches, lookups = [], []
    while time.monotonic() < end:
        searches.append(timed(client.points.Query, query("other", rng.standard_normal(DIMENSIONS))))
        time.sleep(0.005)
        ids = [pb.PointId(num=number) for number in rng.integers(20_000, size=10).tolist()]
        lookups.append(timed(client.points.Get, pb.GetPoints(collection_name="other", ids=ids)))
        time.sleep(0.005)
    return {f"p99 of {name} {label}, ms": float(np.percentile(of, 99)) * 1e3 for name, of in [("searches", searches), ("lookups", lookups)]}


def means_of(numbers: range) -> Iterator[tuple[int, dict[str, np.ndarray]]]:
    rng = np.random.default_rng(numbers.start)
    return ((number, {"mean": np.tile(rng.standard_normal(16), DIMENSIONS // 16)}) for number in numbers)


def isolate(node: Node, seconds: float, priority: int) -> Figures:
    client = Client(node.grpc_port)
    node.call("PUT", "/collections/other", {"vectors": {"mean": MEAN}})
    node.call("PUT", "/collections/c", {"vectors": {"tokens": TOKENS}, "optimizers_config": {"indexing_threshold": 0}})
    client.upsert("other", means_of(range(20_000)))
    client.upsert("c", ((number, {"tokens": page}) for number, page in enumerate(pages_of(400))))
    wait_until_idle(node)
    with raised_priority(priority):
        figures = p99_ms(node, seconds, "at rest")

    with contextlib.suppress(grpc.RpcError):
        client.points.Query(query("c", np.concatenate(list(pages_of(4, 1))), params=pb.SearchParams(exact=True)), timeout=0.3)
    began = cpu_seconds(node)
    wait_until_idle(node)
    figures["CPU time after a search is abandoned, ms"] = (cpu_seconds(node) - began) * 1e3

    node.call("PATCH", "/collections/c", {"optimizers_config": {"indexing_threshold": 1}})
    spawn, jobs = multiprocessing.get_context("spawn"), [(search_forever, seed) for seed in range(2, 6)] + [(load_forever, 1_000)]
    others = [spawn.Process(target=job, args=(node.grpc_port, number), daemon=True) for job, number in jobs]
    try:
        for process in others:
            process.start()
        time.sleep(20)
        with raised_priority(priority):
            figures |= p99_ms(node, seconds, "under load")
        client.upsert("other", means_of(range(20_000, 22_000)))
        began = time.monotonic()
        while node.metric("quiver_tail_vectors(?={[^}]*other)") and time.monotonic() - began < 60:
            time.sleep(0.1)
        figures["2,000 more vectors are indexed after, s (at most 60)"] = time.monotonic() - began
    finally:
        for process in others:
            process.kill()
    began = time.monotonic()
    assert node.process
    node.process.terminate()
    while node.is_alive() and time.monotonic() - began < 60:
        time.sleep(0.05)
    return figures | {"Exit after SIGTERM, s (at most 60)": time.monotonic() - began}


def isolation(arguments: argparse.Namespace) -> None:
    """Uses a collection of dense vectors while four clients search another one with whole pages, and a fifth loads it."""
    with started(arguments) as nodes:
        columns = []
        for node in nodes:
            columns.append(isolate(node, arguments.seconds, arguments.priority))
            node.kill()
        show(*columns)


def second_vector(arguments: argparse.Namespace) -> None:
    """Adds sparse vectors to indexed points with `update_vectors`."""

    def add(node: Node) -> Figures:
        node.call("PUT", "/collections/c", {"vectors": {"mean": MEAN}, "sparse_vectors": {"words": {}}})
        (client := Client(node.grpc_port)).upsert("c", means_of(range(arguments.points)))
        indexed = query("c", np.ones(DIMENSIONS), limit=arguments.points, params=pb.SearchParams(exact=True, indexed_only=True))
        wait_until_idle(node)
        began, least = cpu_seconds(node), arguments.points
        for first in range(0, arguments.points, 8_000):
            ids = range(first, arguments.points)[:8_000]
            points = [{"id": at, "vector": {"words": {"indices": [at % 999], "values": [1]}}} for at in ids]
            node.call("PUT", "/collections/c/points/vectors?wait=true", {"points": points})
            least = min(least, len(client.ids(indexed)))
        wait_until_idle(node)
        cpu_s, rng = cpu_seconds(node) - began, np.random.default_rng(1)
        queries = [np.tile(rng.standard_normal(16), DIMENSIONS // 16) for _ in range(200)]
        truth = [np.array(client.ids(query("c", mean, params=pb.SearchParams(exact=True)))) for mean in queries]
        found = [client.ids(query("c", mean, params=pb.SearchParams(hnsw_ef=16))) for mean in queries]
        return {"Most dense vectors out of the graph": arguments.points - least, "CPU time, s": cpu_s, "Recall@10": recall(found, truth)}

    with started(arguments) as nodes:
        show(*map(add, nodes))


def main() -> None:
    parser = cli.Parser(__doc__)
    parts = of_documents, _, of_scans, of_pages, of_isolation, of_second = parser.parts(
        documents, reranking, scans, pages, isolation, second_vector
    )
    for part in parts:
        part.binaries()
    of_documents.number("--documents", 0, "the number of remixed documents; 0 means the real ones")
    of_documents.number("--rows", 64, "the rows of a remixed document")
    of_documents.number("--queries", 225, "the number of queries")
    of_documents.add_argument("--ef", type=int, nargs="*", default=[], metavar="N", help="also search with these values of hnsw_ef")
    of_documents.add_argument("--judged", type=pathlib.Path, help="the directory of the real documents, for nDCG")
    of_scans.number("--documents", 10_000, "the number of documents")
    of_pages.number("--pages", 100, "the number of pages")
    of_pages.number("--limit-mb", 0, "the memory limit; 0 means none")
    of_isolation.number("--seconds", 15.0, "the duration of each measurement")
    of_isolation.number("--priority", 0, "raise the priority of the measuring client by this, so that it does not wait for a core (root)")
    of_second.number("--points", 8_000, "the number of points")
    arguments = parser.parse_args()
    arguments.part(arguments)


if __name__ == "__main__":
    main()
