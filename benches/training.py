"""Sends typical requests to an instrumented server, for `scripts/build-pgo`: training.py BINARY [VARIABLE=VALUE...]"""

import pathlib
import sys

from harness import workloads
from harness.servers import Node
from instructions import CASES, POINTS, load, search

if __name__ == "__main__":
    with Node(pathlib.Path(sys.argv[1]), environment=dict(pair.split("=", 1) for pair in sys.argv[2:])) as node:
        queries = load(node)
        with workloads.writing(node, POINTS):
            for transport, *flags in CASES.values():
                search(node, transport, *flags, "--in-flight", 8, "--seconds", 2)
            for _ in range(10):
                workloads.search_hybrid(node, queries)
        node.terminate()
