"""Recall, and distances per search, on data that is hard for an index.

The server has its default settings. All data is seeded, and no figure depends on the speed of the machine or of the build.
"""

import json
from typing import Any

import numpy as np
from harness import cli
from harness.datasets import unit
from harness.servers import Node, Rest

BATCH, QUERY_COUNT = 2_000, 100
Settings = dict[str, Any]


def load(server: Node, vectors: np.ndarray, settings: Settings, tenants: list[str] | None = None) -> None:
    """Creates the collection `c`, and waits until its index is complete."""
    server.call("PUT", "/collections/c", settings | {"optimizers_config": {"indexing_threshold": 1}})
    if tenants:
        index = {"field_name": "tenant", "field_schema": {"type": "keyword", "is_tenant": True}}
        server.call("PUT", "/collections/c/index?wait=true", index)
    for first in range(0, len(vectors), BATCH):
        ids = list(range(first, min(first + BATCH, len(vectors))))
        payloads = [{"tenant": tenants[number]} for number in ids] if tenants else None
        batch = {"ids": ids, "vectors": vectors[ids].round(6).tolist(), "payloads": payloads}
        server.call("PUT", "/collections/c/points?wait=true", {"batch": batch})
    server.wait_for_index("/collections/c")


def report(server: Node, name: str, queries: np.ndarray, best: np.ndarray, more: Settings | None = None) -> None:
    """Prints the share of the `best` ids of each query that is found, and deletes the collection."""
    rest, found, distances = Rest(server), 0, 0
    for query, ids in zip(queries, best):
        body = {"query": query.tolist(), "limit": len(ids)} | (more or {})
        response = json.loads(rest.send("POST", "/collections/c/points/query?explain=true", body))
        found += len({point["id"] for point in response["result"]["points"]} & set(ids.tolist()))
        distances += response["plan"]["stages"][0]["shards"][0]["distances"]
    print(f"{name:<58} recall {found / best.size:.3f}  {distances / len(queries):>7.0f} distances", flush=True)
    server.call("DELETE", "/collections/c")


def top_ten(vectors: np.ndarray, queries: np.ndarray) -> np.ndarray:
    return np.argsort(-(queries @ vectors.T))[:, :10]


def unequal_lengths(server: Node, random: np.random.Generator) -> None:
    count, dim = 100_000, 32
    directions, queries = (unit(random.standard_normal((rows, dim))) for rows in (count, QUERY_COUNT))
    log_normal = directions * random.lognormal(0, 1, (count, 1))
    settings = {"vectors": {"size": dim, "distance": "Dot", "on_disk": True}, "hnsw_config": {"on_disk": True}}
    for name, vectors in [
        ("equal lengths", directions),
        ("every tenth 100 times as long", directions * np.where(np.arange(count) % 10 == 0, 100, 1)[:, None]),
        ("log-normal lengths", log_normal),
        ("log-normal lengths, positive components", np.abs(log_normal)),
    ]:
        load(server, vectors, settings)
        report(server, f"inverted file, {name}", queries, top_ten(vectors, queries))


def documents(server: Node, random: np.random.Generator) -> None:
    dim, sizes = 128, [20] * 50 + [5_000]
    centers = unit(random.standard_normal((len(sizes), dim)))
    chunks = unit(np.repeat(centers, sizes, axis=0) + 0.2 * unit(random.standard_normal((sum(sizes), dim))))
    settings = {"vectors": {"size": dim, "distance": "Cosine"}, "hnsw_config": {"full_scan_threshold": 10}}
    in_order = np.arange(len(chunks))
    for name, order in [("small first", in_order), ("large first", in_order[::-1]), ("shuffled", random.permutation(in_order))]:
        load(server, chunks[order], settings)
        report(server, f"small chunks by their own vector, {name}", chunks[:1_000], np.argsort(order)[:1_000, None])
    questions = unit(centers[:-1] + unit(random.standard_normal((len(centers) - 1, dim))))
    load(server, chunks, settings)
    report(server, "questions about the small documents", questions, top_ten(chunks, questions))


def tenants(server: Node, random: np.random.Generator) -> None:
    count, large_count, dim = 24_000, 20_000, 384
    vectors = unit(random.standard_normal((count + QUERY_COUNT, 16)) @ random.standard_normal((16, dim)))
    vectors, queries = vectors[:count], vectors[count:]
    names = ["large"] * large_count + ["small"] * (count - large_count)
    of_large = {"filter": {"must": [{"key": "tenant", "match": {"value": "large"}}]}}
    for name, hnsw_config in [("default settings", {}), ("m 0, payload_m 16", {"m": 0, "payload_m": 16})]:
        load(server, vectors, {"vectors": {"size": dim, "distance": "Cosine"}, "hnsw_config": hnsw_config}, names)
        report(server, f"a tenant of 20,000, {name}", queries, top_ten(vectors[:large_count], queries), of_large)


def main() -> None:
    cli.Parser(__doc__).parse_args()
    with Node() as server:
        for measure in (unequal_lengths, documents, tenants):
            measure(server, np.random.default_rng(1))


if __name__ == "__main__":
    main()
