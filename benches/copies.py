"""Converts a collection from Dot to Cosine in place while clients write and search. Measures latencies, and counts lost writes."""

import sys
import time

import numpy as np
from harness import cli, datasets
from harness.report import latencies
from harness.servers import BENCH, Node, wait_until
from harness.workloads import repeating

CALM_S, PAUSE_S = 10, 0.004


def main() -> None:
    parser = cli.Parser(__doc__)
    parser.data("glove")
    arguments = parser.parse_args()
    data, rng = datasets.prepare(arguments.data, arguments.points), np.random.default_rng(1)
    expected, queries = dict(enumerate(data.read("base"))), data.read("queries").tolist()

    def write(_: int) -> None:
        key = int(rng.integers(data.points * 6 // 5))
        if rng.random() < 0.2:
            expected.pop(key, None)
            node.call("POST", f"{BENCH}/points/delete", {"points": [key]})
        else:
            expected[key] = rng.standard_normal(data.dimensions)
            node.call("PUT", f"{BENCH}/points", {"points": [{"id": key, "vector": expected[key].tolist()}]})

    def search(number: int) -> None:
        node.call("POST", f"{BENCH}/points/query", {"query": queries[number % len(queries)]})

    with Node() as node:
        node.bench("load", "--base", data.path("base"), "--metric", "dot")
        with repeating(write, PAUSE_S) as writes:
            for phase in ["before", "during", "after"]:
                began = time.monotonic()
                with repeating(search, PAUSE_S) as searches:
                    if phase == "during":
                        vectors = {"size": data.dimensions, "distance": "Cosine"}
                        node.call("PUT", BENCH, {"init_from": {"collection": "bench", "wait": False}, "vectors": vectors})
                        wait_until(lambda: "copy" not in node.call("GET", BENCH), 0.2)
                    else:
                        time.sleep(CALM_S)
                print(f"{len(searches)} searches in the {time.monotonic() - began:.1f} s {phase} the copy: {latencies(searches)}")
        wrong = 0
        for point in node.scroll(BENCH):
            vector = expected.pop(point["id"], None)
            wrong += vector is None or np.abs(datasets.unit(vector) - point["vector"]).max() > 1e-5
    print(f"{len(writes)} writes: {latencies(writes)}\n{wrong} points are wrong, and {len(expected)} are missing")
    sys.exit(bool(wrong or expected))


if __name__ == "__main__":
    main()
