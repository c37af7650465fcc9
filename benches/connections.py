#!/usr/bin/env python3
"""What idle and slow connections cost the searches of others.

    python3 benches/connections.py --server "$(scripts/build)"

Searches are measured by `quiver bench`, in turns alone and beside the other connections: half of the idle ones over REST,
half over gRPC, and slow ones that send one byte of a search per second over REST. The server may serve all of them at once.
Server, load generator and connections share the machine; medians of the rounds are shown.
"""

import argparse
import array
import contextlib
import json
import os
import pathlib
import random
import resource
import socket
import statistics
import sys
import threading
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "tests" / "clients"))

from quiver_server import Server  # noqa: E402

DIM, QUERIES, EF = 64, 200, 64
PROBES = 50
# Files that the server keeps for its data.
OWN_FILES = 2048

LIST = b"GET /collections HTTP/1.1\r\nHost: bench\r\n\r\n"
BODY = json.dumps({"query": [0.5] * DIM, "limit": 10}).encode()
SEARCH = b"POST /collections/bench/points/query HTTP/1.1\r\nHost: bench\r\nContent-Length: %d\r\n\r\n%s" % (len(BODY), BODY)
# The preface of HTTP/2 and empty settings.
HTTP2 = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"\0\0\0\4\0\0\0\0\0"


def write_vectors(path, count, dim=DIM):
    """Random vectors as .npy."""
    header = f"{{'descr': '<f4', 'fortran_order': False, 'shape': ({count}, {dim}), }}".ljust(117) + "\n"
    vectors = array.array("f", (random.random() for _ in range(count * dim)))
    path.write_bytes(b"\x93NUMPY\x01\x00" + len(header).to_bytes(2, "little") + header.encode() + vectors.tobytes())


class Bench:
    """A server with a collection of random vectors."""

    def __init__(self, arguments, server):
        self.arguments, self.server = arguments, server
        self.queries = server.scratch / "queries.npy"
        write_vectors(self.queries, QUERIES)
        write_vectors(server.scratch / "base.npy", arguments.points)
        server.run_bench("load", "--base", server.scratch / "base.npy", "--metric", "euclid")

    def measure(self):
        """Searches first, then health checks on connections of their own."""
        how = ["--in-flight", str(self.arguments.in_flight), "--seconds", str(self.arguments.seconds), "--threads", "1"]
        pace = self.server.run_bench("search", "--query", self.queries, "--ef", str(EF), *how)["cells"][0]["pace"]
        checks = []
        for _ in range(PROBES):
            began = time.perf_counter()
            if not self.server.is_ready():
                raise SystemExit("a health check failed")
            checks.append((time.perf_counter() - began) * 1e3)
        return {key: pace[key] for key in ("queries_per_s", "p50_ms", "p99_ms")} | {"readyz_ms": max(checks)}


def places(arguments):
    """Connections of one listener, with some for what is measured."""
    return arguments.idle // 2 + arguments.slow + 100


@contextlib.contextmanager
def others(server, arguments):
    """The connections of others, until the block ends."""
    with contextlib.ExitStack() as stack:

        def connect(port, first):
            one = stack.enter_context(socket.create_connection(("127.0.0.1", port)))
            one.sendall(first)
            return one

        idle = [connect(server.http_port, LIST) for _ in range(arguments.idle // 2)]
        idle += [connect(server.grpc_port, HTTP2) for _ in range(arguments.idle // 2)]
        for one in idle:
            one.recv(4096)
        # Somewhere in the head or the body.
        sent = [random.randrange(1, len(SEARCH)) for _ in range(arguments.slow)]
        slow = [connect(server.http_port, SEARCH[:count]) for count in sent]
        is_over = threading.Event()

        def send():
            while not is_over.is_set():
                began = time.monotonic()
                for place, one in enumerate(slow):
                    one.send(SEARCH[sent[place] : sent[place] + 1])
                    sent[place] = (sent[place] + 1) % len(SEARCH)
                is_over.wait(max(0.0, began + 1 - time.monotonic()))

        sender = threading.Thread(target=send)
        sender.start()
        try:
            yield
        finally:
            is_over.set()
            sender.join()


def raise_limit(arguments):
    """Lets this process and the server open as many files as they need, or says how many these are."""
    needed = max(arguments.idle + arguments.slow + 100, OWN_FILES + 2 * places(arguments))
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    if most != resource.RLIM_INFINITY and most < needed:
        raise SystemExit(f"{needed} open files are needed, and {most} allowed: ulimit -n")
    resource.setrlimit(resource.RLIMIT_NOFILE, (needed, most))


def main():
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("--server", type=pathlib.Path, required=True, help="the program")
    parser.add_argument("--idle", type=int, default=10_000)
    parser.add_argument("--slow", type=int, default=1_000)
    parser.add_argument("--points", type=int, default=20_000)
    parser.add_argument("--in-flight", type=int, default=8)
    parser.add_argument("--seconds", type=float, default=5)
    parser.add_argument("--rounds", type=int, default=5)
    arguments = parser.parse_args()
    raise_limit(arguments)
    alone, beside = [], []
    with Server(arguments.server, settings={"SERVICE__MAX_CONNECTIONS": places(arguments)}) as server:
        bench = Bench(arguments, server)
        for number in range(arguments.rounds):
            alone.append(bench.measure())
            with others(server, arguments):
                beside.append(bench.measure())
            print(f"round {number + 1} of {arguments.rounds} done", flush=True)
    print(f"\n{arguments.points} points of {DIM} dimensions, {arguments.in_flight} in flight, {os.cpu_count()} cores; ", end="")
    print(f"beside {arguments.idle} idle and {arguments.slow} slow connections\n")
    print(f"{'':<40}{'alone':>10}{'beside':>10}{'ratio':>8}")
    for key, label in [
        ("queries_per_s", "queries per second"),
        ("p50_ms", "p50, ms"),
        ("p99_ms", "p99, ms"),
        ("readyz_ms", f"slowest of {PROBES} health checks, ms"),
    ]:
        before, after = (statistics.median(one[key] for one in rounds) for rounds in (alone, beside))
        print(f"{label:<40}{before:>10.4g}{after:>10.4g}{after / before:>8.2f}")


if __name__ == "__main__":
    main()
