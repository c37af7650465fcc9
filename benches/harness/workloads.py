"""The payloads, filters, writes and hybrid queries of an application."""

import contextlib
import itertools
import json
import pathlib
import random
import string
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import numpy as np

from harness.report import timed
from harness.servers import BENCH, Node, Rest

HYBRID_POINTS_MAX, TENANTS = 20_000, 20
WRITES_PER_S = 50
WORDS = ["".join(random.Random(number).choices(string.ascii_lowercase, k=6)) for number in range(20_000)]
# Word frequencies follow Zipf's law, without the 50 most frequent words, which would be stopwords.
WEIGHTS = list(itertools.accumulate(1 / (rank + 50) for rank in range(len(WORDS))))


def random_vectors(node: Node, count: int, dimensions: int) -> pathlib.Path:
    np.save(path := pathlib.Path(node.scratch, "base.npy"), np.random.default_rng(1).random((count, dimensions), np.float32))
    return path


def upsert(node: Node, path: str, points: Iterator[object], batch_size: int) -> None:
    while batch := list(itertools.islice(points, batch_size)):
        node.call("PUT", f"{path}/points?wait=true", {"points": batch})


def text(rng: random.Random, words: int) -> str:
    return " ".join(rng.choices(WORDS, cum_weights=WEIGHTS, k=words))


def payloads(count: int) -> Iterator[dict[str, Any]]:
    """Yields payloads of 1 KB."""
    rng = random.Random(1)
    for number in range(count):
        yield {"n": rng.randrange(10_000), "tenant": f"t{number % TENANTS}", "tags": rng.sample(WORDS, 2), "text": text(rng, 135)}


def payload_flags(directory: pathlib.Path, count: int) -> list[object]:
    """Writes a file of payloads, and returns the flags with which `quiver bench load` stores and indexes them."""
    with (directory / "payloads.jsonl").open("w") as file:
        file.writelines(json.dumps(payload) + "\n" for payload in payloads(count))
    return ["--payload", file.name, "--index", "n:integer"]


def range_flags(percent: int) -> list[str]:
    return ["--filter", json.dumps({"must": [{"key": "n", "range": {"lt": 100 * percent}}]})]


@contextlib.contextmanager
def repeating(request: Callable[[int], object], pause_s: float) -> Iterator[list[float]]:
    """Calls `request` with 0, 1, 2 and so on in another thread, until the block ends. Yields the list of its latencies."""
    seconds: list[float] = []
    done = threading.Event()

    def repeat() -> None:
        while not done.wait(pause_s):
            seconds.append(timed(request, len(seconds)))

    with ThreadPoolExecutor(1) as pool:
        client = pool.submit(repeat)
        try:
            yield seconds
        finally:
            done.set()
        client.result()


def writing(node: Node, count: int) -> contextlib.AbstractContextManager[list[float]]:
    """Keeps changing the filtered field of random points in the collection of `quiver bench`."""
    rest, rng = Rest(node, compressed=True), random.Random(2)

    def write(_: int) -> None:
        rest.call("POST", f"{BENCH}/points/payload?wait=true", {"points": [rng.randrange(count)], "payload": {"n": rng.randrange(10_000)}})

    return repeating(write, 1 / WRITES_PER_S)


def load_hybrid(node: Node, vectors: np.ndarray) -> None:
    """Creates a collection with dense vectors, BM25 vectors and tenants, and waits for its indexes."""
    vectors = vectors[:HYBRID_POINTS_MAX]
    dense = {"size": vectors.shape[1], "distance": "Cosine"}
    node.call("PUT", "/collections/hybrid", {"vectors": {"dense": dense}, "sparse_vectors": {"words": {"modifier": "idf"}}})
    node.call("PUT", "/collections/hybrid/index?wait=true", {"field_name": "tenant", "field_schema": "keyword"})
    points = (
        {"id": number, "vector": {"dense": vectors[number].tolist(), "words": bm25(payload["text"])}, "payload": payload}
        for number, payload in enumerate(payloads(len(vectors)))
    )
    upsert(node, "/collections/hybrid", points, 500)
    node.wait_for_index("/collections/hybrid")


def search_hybrid(node: Node, vectors: np.ndarray) -> int:
    """Sends queries one after the other, and returns their number. Each fuses 20 dense and 20 BM25 hits of one tenant."""
    rest, rng = Rest(node, compressed=True), random.Random(3)
    for number, vector in enumerate(vectors):
        body = {
            "prefetch": [
                {"query": vector.tolist(), "using": "dense", "limit": 20},
                {"query": bm25(text(rng, 5)), "using": "words", "limit": 20},
            ],
            "query": {"fusion": "rrf"},
            "filter": {"must": [{"key": "tenant", "match": {"value": f"t{number % TENANTS}"}}]},
            "with_payload": True,
        }
        if len(rest.call("POST", "/collections/hybrid/points/query", body)["points"]) != 10:
            raise RuntimeError("a hybrid query did not return ten points")
    return len(vectors)


def bm25(words: str) -> dict[str, str]:
    return {"text": words, "model": "qdrant/bm25"}
