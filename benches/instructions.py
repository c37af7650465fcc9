#!/usr/bin/env python3
"""Counts the instructions and allocations of the server per search and per write, with Valgrind's Callgrind.

    scripts/bench instructions "$(scripts/build)" OLD_BINARY

Both must be release builds, and each has one column. The counts hardly depend on the load of the machine, so they show changes
that timings would hide. They include neither the kernel nor waiting for memory.
The data is generated from a fixed seed, and one request is in flight.
"""

import base64
import contextlib
import functools
import hmac
import itertools
import json
import pathlib
import re
import shutil
import subprocess
from collections.abc import Callable
from typing import Any

import numpy as np
from harness import cli, workloads
from harness.report import Figures, show
from harness.servers import Node, RequestError, Rest, cluster, wait_until

POINTS, QUERIES, DIMENSIONS = 10_000, 200, 384
ROUNDS = 4
VALGRIND = "exec valgrind --tool=callgrind --instr-atstart=no --compress-strings=no --fair-sched=yes"
CASES = {
    "gRPC": ["grpc"],
    "gRPC, batch": ["grpc", "--batch", "100"],
    "gRPC, payloads": ["grpc", "--with-payload"],
    "gRPC, range filter": ["grpc", *workloads.range_flags(50)],
    "REST": ["rest"],
    "REST, payloads": ["rest", "--with-payload"],
}


def generate() -> list[np.ndarray]:
    """Returns the points and the queries. Like embeddings, they vary in only a few directions."""
    rng = np.random.default_rng(1)
    vectors = (rng.standard_normal((POINTS + QUERIES, 24)) @ rng.standard_normal((24, DIMENSIONS))).astype(np.float32)
    return np.split(vectors / np.linalg.norm(vectors, axis=1, keepdims=True), [POINTS])


def load(server: Node) -> np.ndarray:
    """Loads both collections, and returns the queries."""
    base, queries = generate()
    for name, array in {"base": base, "queries": queries, "truth": np.argsort(-queries @ base.T)[:, :10].astype(np.uint32)}.items():
        np.save(server.scratch / name, array)
    payloads = workloads.payload_flags(server.scratch, POINTS)
    server.bench("load", "--base", server.scratch / "base.npy", "--metric", "cosine", "--threads", 1, *payloads)
    workloads.load_hybrid(server, base)
    return queries


def search(server: Node, transport: str, *flags: object) -> Any:
    files = ["--query", server.scratch / "queries.npy", "--truth", server.scratch / "truth.npy"]
    return server.bench("search", *files, "--ef", 48, "--threads", 1, *flags, transport=transport)


def control(server: Node, *command: str) -> None:
    subprocess.run(["vgdb", f"--pid={server.pid}", *command], check=True, capture_output=True)


def run_pass(nodes: list[Node], send: Callable[[], int]) -> tuple[int, int, str]:
    """Returns the number of instructions on all nodes, the number of requests and the profiles of one pass."""
    for node in nodes:
        control(node, "zero")
    requests, profile = send(), ""
    for node in nodes:
        control(node, "dump")
        (dump,) = node.scratch.glob("callgrind.out.*.*")
        profile += dump.read_text()
        dump.unlink()
    return sum(map(int, re.findall(r"^totals: (\d+)", profile, re.MULTILINE))), requests, profile


def count(name: str, passes: list[tuple[int, int, str]], keep: pathlib.Path | None) -> Figures:
    """Counts the cheapest pass. The first fills the caches, and the server may do background work during others."""
    instructions, searches, profile = min(passes)
    if keep:
        (keep / re.sub(r"\W+", "-", name)).write_text(profile)
    allocations = sum(map(int, re.findall(r"^cfn=(?:malloc|calloc|realloc|posix_memalign)\ncalls=(\d+)", profile, re.MULTILINE)))
    return {f"{name}: thousand instructions": instructions / searches / 1e3, f"{name}: allocations": allocations / searches}


def search_once(server: Node, transport: str, *flags: str) -> int:
    """Returns the number of searches: all queries for the recall, and one request each for the warm-up and the timing."""
    record = search(server, transport, "--in-flight", 1, "--seconds", 0, "--warm-up", 0, *flags)
    return QUERIES + 2 * int(record["batch"])


def measure(binary: pathlib.Path, generator: pathlib.Path, keep: pathlib.Path | None) -> Figures:
    with Node(binary, generator, settings={"STORAGE__PERFORMANCE__RECALL_SAMPLE": 0}) as server:
        figures: Figures = {}
        queries = load(server)
        server.wrap(VALGRIND)
        server.restart("term")
        control(server, "instrumentation", "on")
        cases = {name: functools.partial(search_once, server, *flags) for name, flags in CASES.items()}
        cases["REST, hybrid"] = functools.partial(workloads.search_hybrid, server, queries)
        rounds = [{name: run_pass([server], search) for name, search in cases.items()} for _ in range(ROUNDS)]
        for name in cases:
            figures |= count(name, [passes[name] for passes in rounds], keep)
    figures |= measure_tenants(binary, queries, keep) | measure_load(binary, generator, keep)
    return figures | measure_writes(binary, 1, keep) | measure_writes(binary, 3, keep)


def measure_load(binary: pathlib.Path, generator: pathlib.Path, keep: pathlib.Path | None) -> Figures:
    """Loads and indexes all points, and counts per point."""
    settings = {"STORAGE__PERFORMANCE__RECALL_SAMPLE": 0, "STORAGE__PERFORMANCE__MAX_INDEXING_THREADS": 1}
    with Node(binary, generator, settings=settings) as server:
        np.save(server.scratch / "base", generate()[0])
        server.wrap(VALGRIND)
        server.restart("term")
        control(server, "instrumentation", "on")

        def send() -> int:
            server.bench("load", "--base", server.scratch / "base.npy", "--metric", "cosine", "--threads", 1)
            return POINTS

        return count("gRPC, load of a point", [run_pass([server], send)], keep)


def token(claims: object, key: str) -> str:
    def encode(data: bytes) -> bytes:
        return base64.urlsafe_b64encode(data).rstrip(b"=")

    signed = b".".join(encode(json.dumps(part).encode()) for part in ({"alg": "HS256", "typ": "JWT"}, claims))
    return (signed + b"." + encode(hmac.digest(key.encode(), signed, "sha256"))).decode()


def measure_tenants(binary: pathlib.Path, vectors: np.ndarray, keep: pathlib.Path | None) -> Figures:
    """Searches with a tenant token and with a shard key. There are few points, so that the cost of the ten payloads stands out."""
    figures: Figures = {}
    key = "k" * 32
    settings = {"SERVICE__API_KEY": key, "SERVICE__JWT_RBAC": "true", "STORAGE__PERFORMANCE__RECALL_SAMPLE": 0}
    tenant = token({"access": [{"collection": "auto", "access": "r", "payload": {"tenant": "t0"}}]}, key)
    batch = {"ids": list(range(QUERIES)), "vectors": vectors.tolist(), "payloads": list(workloads.payloads(QUERIES))}
    with Node(binary, settings=settings) as server:
        server.wrap(VALGRIND)
        server.restart("term")
        control(server, "instrumentation", "on")
        rest = Rest(server)

        def send(path: str, shard_key: str | None) -> int:
            for vector in vectors.tolist():
                rest.call("POST", f"{path}/points/query", {"query": vector, "with_payload": True, "shard_key": shard_key})
            return QUERIES

        for name, sharding, shard_key, credential in ("tenant token", "auto", None, tenant), ("shard key", "custom", "a", key):
            path, rest.headers["api-key"] = f"/collections/{sharding}", key
            rest.call("PUT", path, {"vectors": {"size": DIMENSIONS, "distance": "Dot"}, "sharding_method": sharding})
            if shard_key:
                rest.call("PUT", f"{path}/shards", {"shard_key": shard_key})
            rest.call("PUT", f"{path}/index?wait=true", {"field_name": "tenant", "field_schema": "keyword"})
            rest.call("PUT", f"{path}/points?wait=true", {"batch": batch, "shard_key": shard_key})
            rest.headers["api-key"] = credential
            passes = [run_pass([server], functools.partial(send, path, shard_key)) for _ in range(ROUNDS)]
            figures |= count(f"REST, payloads, {name}", passes, keep)
    return figures


def try_upsert(client: Rest, point: object) -> bool:
    """A cluster can lose its leaders while Valgrind translates the code of the first pass."""
    with contextlib.suppress(RequestError):
        return bool(client.call("PUT", "/collections/writes/points?wait=true", {"points": [point]}))
    return False


def measure_writes(binary: pathlib.Path, replicas: int, keep: pathlib.Path | None) -> Figures:
    """Upserts single new points, through each node in turn. The collection has no graph, which would hide the cost of the write."""
    with cluster(replicas, binary=binary) as nodes:
        for node in nodes:
            node.wrap(VALGRIND)
            node.restart("term")
        settings = {"vectors": {"size": DIMENSIONS, "distance": "Dot"}, "replication_factor": replicas, "shard_number": 1}
        nodes[0].call("PUT", "/collections/writes", settings | {"hnsw_config": {"m": 0}})
        wait_until(lambda: all(node.active_replicas("/collections/writes") for node in nodes))
        for node in nodes:
            control(node, "instrumentation", "on")
        ids, rng, clients = itertools.count(), np.random.default_rng(2), [Rest(node) for node in nodes]

        def upsert() -> int:
            for number in itertools.islice(ids, QUERIES):
                point = {"id": number, "vector": rng.standard_normal(DIMENSIONS).round(6).tolist(), "payload": {"number": number}}
                wait_until(functools.partial(try_upsert, clients[number % replicas], point))
            return QUERIES

        return count(f"REST, upsert x {replicas}", [run_pass(nodes, upsert) for _ in range(ROUNDS)], keep)


def main() -> None:
    parser = cli.Parser(__doc__)
    parser.binaries()
    parser.add_argument("--keep", type=pathlib.Path, help="a directory for the profiles of the first build, for callgrind_annotate")
    arguments = parser.parse_args()
    if not shutil.which("valgrind"):
        raise SystemExit("Valgrind is not installed")
    if arguments.keep:
        arguments.keep.mkdir(parents=True, exist_ok=True)
    first, *others = arguments.binaries or [cli.default_binary()]
    show(measure(first, first, arguments.keep), *(measure(binary, first, None) for binary in others))


if __name__ == "__main__":
    main()
