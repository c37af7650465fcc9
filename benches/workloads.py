"""The payloads, filters, writes and hybrid queries of an application, for `cpu_costs.py` and `instructions.py`."""

import contextlib
import gzip
import http.client
import itertools
import json
import pathlib
import random
import string
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import numpy as np

HYBRID_POINTS_MAX, TENANTS = 20_000, 20
WRITES_PER_S = 50
WORDS = ["".join(random.Random(number).choices(string.ascii_lowercase, k=6)) for number in range(20_000)]
# Word frequencies follow Zipf's law, without the 50 most frequent words, which would be stopwords.
WEIGHTS = list(itertools.accumulate(1 / (rank + 50) for rank in range(len(WORDS))))


class Rest:
    """A connection that accepts compressed responses, as the official clients do."""

    def __init__(self, port: int) -> None:
        self.connection = http.client.HTTPConnection("127.0.0.1", port)

    def call(self, method: str, path: str, body: object = None) -> Any:
        headers = {"Content-Type": "application/json", "Accept-Encoding": "gzip, deflate"}
        self.connection.request(method, path, None if body is None else json.dumps(body).encode(), headers)
        response = self.connection.getresponse()
        content = gzip.decompress(response.read()) if response.getheader("Content-Encoding") else response.read()
        if response.status != 200:
            raise RuntimeError(f"{method} {path}: {content.decode()}")
        return json.loads(content)["result"]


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
def writing(port: int, count: int) -> Iterator[None]:
    """Keeps changing the filtered field of random points in the collection of `quiver bench`."""
    rest, rng, done = Rest(port), random.Random(2), threading.Event()

    def write() -> None:
        while not done.wait(1 / WRITES_PER_S):
            change = {"points": [rng.randrange(count)], "payload": {"n": rng.randrange(10_000)}}
            rest.call("POST", "/collections/bench/points/payload?wait=true", change)

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            yield
        finally:
            done.set()
        writer.result()


def load_hybrid(port: int, vectors: np.ndarray) -> None:
    """Creates a collection with dense vectors, BM25 vectors and tenants, and waits for its indexes."""
    rest, vectors = Rest(port), vectors[:HYBRID_POINTS_MAX]
    dense = {"size": vectors.shape[1], "distance": "Cosine"}
    rest.call("PUT", "/collections/hybrid", {"vectors": {"dense": dense}, "sparse_vectors": {"words": {"modifier": "idf"}}})
    rest.call("PUT", "/collections/hybrid/index?wait=true", {"field_name": "tenant", "field_schema": "keyword"})
    points = (
        {"id": number, "vector": {"dense": vectors[number].tolist(), "words": bm25(payload["text"])}, "payload": payload}
        for number, payload in enumerate(payloads(len(vectors)))
    )
    while batch := list(itertools.islice(points, 500)):
        rest.call("PUT", "/collections/hybrid/points?wait=true", {"points": batch})
    while rest.call("GET", "/collections/hybrid")["status"] != "green":
        time.sleep(0.1)


def search_hybrid(port: int, vectors: np.ndarray) -> int:
    """Sends queries one after the other, and returns their number. Each fuses 20 dense and 20 BM25 hits of one tenant."""
    rest, rng = Rest(port), random.Random(3)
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
