#!/usr/bin/env python3
"""What field indexes take, in memory and on disk: the time to build them, memory as reported and as the process grows, and the time of a count.

    python3 benches/fields.py --server "$(scripts/build)" [--on-disk]

The payloads are synthetic, and the same in every run.
"""

import argparse
import itertools
import pathlib
import random
import statistics
import time
from typing import Any

from memory import COLLECTION, resident
from overload import Node
from scale import result

#: The server gives memory back five seconds after its last work.
REST_S = 8
BATCH, WORDS, WORDS_PER_TEXT, COUNTS = 5_000, 100_000, 30, 50
#: The field, its type, and a condition.
INDEXES: list[tuple[str, str, dict[str, Any]]] = [
    ("url", "keyword", {"match": {"value": "https://example.org/documents/77"}}),
    ("document", "integer", {"match": {"value": 77}}),
    ("price", "float", {"range": {"gte": 0.25, "lt": 0.5}}),
    ("place", "geo", {"geo_radius": {"center": {"lon": 10, "lat": 50}, "radius": 100_000}}),
    ("text", "text", {"match": {"text": "w3 w50"}}),
]


def load(node: Node, count: int) -> None:
    rng = random.Random(1)
    # By Zipf's law.
    weights = list(itertools.accumulate(1 / rank for rank in range(1, WORDS + 1)))
    words = [f"w{rank}" for rank in range(WORDS)]

    def point(number: int) -> dict[str, Any]:
        payload = {
            "url": f"https://example.org/documents/{number}",
            "document": number // 10,
            "price": rng.random(),
            "place": {"lon": rng.uniform(0, 20), "lat": rng.uniform(40, 60)},
            "text": " ".join(rng.choices(words, cum_weights=weights, k=WORDS_PER_TEXT)),
        }
        return {"id": number, "vector": {}, "payload": payload}

    result(node, "PUT", "", {"vectors": {}})
    for first in range(0, count, BATCH):
        result(node, "PUT", "/points?wait=true", {"points": [point(number) for number in range(first, min(count, first + BATCH))]})


def count_ms(node: Node, condition: dict[str, Any]) -> float:
    """The median, as the server reports it."""
    body = {"filter": {"must": [condition]}}
    return 1e3 * float(statistics.median(node.call("POST", f"/collections/{COLLECTION}/points/count", body)[1]["time"] for _ in range(COUNTS)))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("--server", type=pathlib.Path, required=True, help="the program")
    parser.add_argument("--points", type=int, default=300_000)
    parser.add_argument("--on-disk", action="store_true")
    arguments = parser.parse_args()
    with Node(arguments.server) as node:
        load(node, arguments.points)
        # Fills the block cache, which would count as the first index's.
        result(node, "POST", "/points/count", {"filter": {"must": [{"is_null": {"key": "url"}}]}})
        time.sleep(REST_S)
        for field, kind, condition in INDEXES:
            before, began = resident(node)[1], time.monotonic()
            result(node, "PUT", "/index?wait=true", {"field_name": field, "field_schema": {"type": kind, "on_disk": arguments.on_disk}})
            built_s = time.monotonic() - began
            time.sleep(REST_S)
            grown = resident(node)[1] - before
            (index,) = (part for part in result(node, "GET", "/memory")["components"] if part["name"] == field)
            sizes = (bytes_ / arguments.points for bytes_ in (grown, index["memory_bytes"], index["disk_bytes"]))
            print("{}: built in {:.1f} s; bytes per point: grown by {:.0f}, reported {:.0f}, on disk {:.0f};".format(kind, built_s, *sizes), end=" ")
            print(f"a count takes {count_ms(node, {'key': field} | condition):.2f} ms", flush=True)
        node.restart("term")
        print(f"ready {node.start_seconds:.1f} s after a restart")


if __name__ == "__main__":
    main()
