"""Measures how much memory or disk space each payload index entry, string ID, collection or tenant takes. The data is synthetic."""

import argparse
import itertools
import random
import re
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import numpy as np
from harness import cli
from harness.report import show
from harness.servers import BENCH, Node, Rest, cluster, wait_until
from harness.workloads import random_vectors, upsert

#: The server releases memory five seconds after its last work.
START_S, REST_S = 5, 8
#: The size of each small collection and tenant.
POINTS, DIMENSIONS = 3, 128


def fields(arguments: argparse.Namespace) -> None:
    """Measures each type of payload index, in bytes per point."""
    rng, words = random.Random(1), [f"w{rank}" for rank in range(100_000)]
    zipf = list(itertools.accumulate(1 / (rank + 1) for rank in range(len(words))))

    def payload(number: int) -> dict[str, object]:
        return {
            "url": f"https://example.org/documents/{number}",
            "document": number // 10,
            "price": rng.random(),
            "place": {"lon": rng.uniform(0, 20), "lat": rng.uniform(40, 60)},
            "text": " ".join(rng.choices(words, cum_weights=zipf, k=30)),
        }

    with Node() as node:
        node.call("PUT", BENCH, {"vectors": {}})
        upsert(node, BENCH, ({"id": number, "vector": {}, "payload": payload(number)} for number in range(arguments.points)), 5_000)
        # This fills the block cache, which would otherwise count toward the first index.
        node.call("POST", f"{BENCH}/points/count", {"filter": {"must": [{"is_null": {"key": "url"}}]}})
        time.sleep(REST_S)
        for field, kind in {"url": "keyword", "document": "integer", "price": "float", "place": "geo", "text": "text"}.items():
            before, schema = node.memory(), {"type": kind, "on_disk": arguments.on_disk}
            node.call("PUT", f"{BENCH}/index?wait=true", {"field_name": field, "field_schema": schema})
            time.sleep(REST_S)
            growth = node.memory() - before
            (index,) = (part for part in node.call("GET", f"{BENCH}/memory")["components"] if part["name"] == field)
            sizes = {"reported": index["memory_bytes"], "process growth": growth, "in files": index["disk_bytes"]}
            show({f"{kind}, bytes per point: {name}": size / arguments.points for name, size in sizes.items()})


def ids(arguments: argparse.Namespace) -> None:
    """Compares integer IDs with 24-byte string IDs after a restart, for vectors of 16 dimensions without payloads."""
    count = arguments.points
    vectors = np.random.default_rng(1).standard_normal((count, 16)).round(3)
    paths = (f"docs/{number // 10 * 2_654_435_761 % 2**32:08x}/intro.md#{number % 10}" for number in range(count))
    for kind, keys in [("integer", range(count)), ("string", paths)]:
        with Node() as node:
            node.call("PUT", BENCH, {"vectors": {"size": 16, "distance": "Euclid"}})
            upsert(node, BENCH, ({"id": key, "vector": vector.tolist()} for key, vector in zip(keys, vectors, strict=True)), 1_000)
            wait_until(lambda: node.call("GET", BENCH)["indexed_vectors_count"] == count)
            node.restart("term")
            disk = sum(file.stat().st_size for file in node.files("kvdb") + node.files("index"))
            show({f"{kind} IDs, bytes per point: memory": node.memory() / count, f"{kind} IDs, bytes per point: disk": disk / count})


def peer_messages(nodes: list[Node]) -> int:
    """Counts the TCP segments with data between the nodes. A small message is one segment, unless it is sent with another one."""
    sockets = subprocess.check_output(["ss", "-tinHO", " or ".join(f"sport = :{node.peer_port}" for node in nodes)], text=True)
    return sum(map(int, re.findall(r"\bdata_segs_(?:in|out):(\d+)", sockets)))


def collections(arguments: argparse.Namespace) -> None:
    """Measures idle collections of three points, with a replica on every node."""
    vectors = np.random.default_rng(1).standard_normal((100, DIMENSIONS)).round(4).tolist()
    settings = {"vectors": {"size": DIMENSIONS, "distance": "Cosine"}, "replication_factor": arguments.nodes}

    def create(node: Node, numbers: Iterator[int]) -> None:
        rest = Rest(node)
        for number in numbers:
            points = [{"id": at, "vector": random.choice(vectors), "payload": {"text": f"line {at}"}} for at in range(POINTS)]
            rest.call("PUT", f"/collections/chat-{number}", settings)
            rest.call("PUT", f"/collections/chat-{number}/points?wait=true", {"points": points})

    for count in arguments.counts:
        with cluster(arguments.nodes) as nodes, ThreadPoolExecutor(8) as pool:
            time.sleep(START_S)
            before, few = sum(node.memory() for node in nodes), min(200, count // 2)
            for numbers, clients in [(range(few), 1), (range(few, count - few), 8), (range(count - few, count), 1)]:
                list(pool.map(create, itertools.cycle(nodes), [iter(numbers)] * clients))
            time.sleep(arguments.settle + arguments.seconds)
            show({f"{count} collections: KB each, per node": (sum(node.memory() for node in nodes) - before) / 1024 / len(nodes) / count})
            if len(nodes) > 1:
                before = peer_messages(nodes)
                time.sleep(arguments.seconds)
                show({"messages between the idle nodes per second": (peer_messages(nodes) - before) / arguments.seconds})


def tenants(arguments: argparse.Namespace) -> None:
    """Measures tenants of three points that share one collection."""
    count = arguments.tenants
    with Node() as node:
        base, payloads = random_vectors(node, count * POINTS, DIMENSIONS), node.scratch / "payloads.jsonl"
        payloads.write_text("".join(f'{{"tenant": "t{number % count}"}}\n' for number in range(count * POINTS)))
        time.sleep(START_S)
        before = node.memory()
        node.bench("load", "--base", base, "--payload", payloads, "--metric", "cosine")
        time.sleep(START_S)
        node.call("PUT", f"{BENCH}/index?wait=true", {"field_name": "tenant", "field_schema": {"type": "keyword", "is_tenant": True}})
        time.sleep(START_S)
        show({"KB per tenant": (node.memory() - before) / 1024 / count, "of which vectors": POINTS * DIMENSIONS * 4 / 1024})


def main() -> None:
    parser = cli.Parser(__doc__)
    for_fields, for_ids, for_collections, for_tenants = parser.parts(fields, ids, collections, tenants)
    for_fields.number("--points", 300_000, "the number of points")
    for_fields.add_argument("--on-disk", action="store_true")
    for_ids.number("--points", 1_000_000, "the number of points")
    for_collections.add_argument("counts", type=int, nargs="*", default=[300, 2_000, 10_000], metavar="COLLECTIONS")
    for_collections.number("--nodes", 1, "the number of nodes")
    for_collections.number("--settle", 60, "the seconds after the last write until the nodes count as idle")
    for_collections.number("--seconds", 30, "the idle time before memory is measured, and the time for which messages are counted")
    for_tenants.number("--tenants", 100_000, "the number of tenants")
    arguments = parser.parse_args()
    arguments.part(arguments)


if __name__ == "__main__":
    main()
