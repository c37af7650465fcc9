#!/usr/bin/env python3
"""Sends typical requests to an instrumented server, for `scripts/build-pgo`: training.py BINARY [VARIABLE=VALUE...]"""

import pathlib
import sys

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "tests" / "clients"))

import workloads
from instructions import CASES, POINTS, write_data
from quiver_server import Server
from versions import bench


def train(binary: pathlib.Path, environment: dict[str, str]) -> None:
    with Server(binary, environment=environment) as server:
        data = server.scratch
        base, queries = write_data(data)
        bench(binary, server, "grpc", "load", "--base", data / "base.npy", "--metric", "cosine", *workloads.payload_flags(data, POINTS))
        workloads.load_hybrid(server.http_port, base)
        searches = ["--query", data / "queries.npy", "--truth", data / "truth.npy", "--ef", 48, "--in-flight", 8, "--seconds", 2]
        with workloads.writing(server.http_port, POINTS):
            for transport, *flags in CASES.values():
                bench(binary, server, transport, "search", *searches, *flags)
            for _ in range(10):
                workloads.search_hybrid(server.http_port, queries)
        server.terminate()


if __name__ == "__main__":
    train(pathlib.Path(sys.argv[1]), dict(pair.split("=", 1) for pair in sys.argv[2:]))
