"""Runs `quiver bench requests` against a new server, and passes all arguments on. $QUIVER_BENCH_BINARY names another client binary."""

import os
import subprocess
import sys

from harness.servers import Node

if __name__ == "__main__":
    with Node() as node:
        client = os.environ.get("QUIVER_BENCH_BINARY") or node.binary
        sys.exit(subprocess.call([client, "bench", "requests", "--url", node.url, "--pid", str(node.pid), *sys.argv[1:]]))
