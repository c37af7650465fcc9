#!/usr/bin/env python3
"""Texts as ids beside integers: load, search, memory and disk, each on a server of its own.

    python3 benches/text_ids.py --server "$(scripts/build)" [--points 1000000] [--numbers 16]

The vectors are short and have no payload, so that the ids weigh as much as they can. Memory and disk are those after a restart.
"""

import argparse
import contextlib
import json
import pathlib
import statistics
import sys
import tempfile
import time
from collections.abc import Callable

import numpy as np

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "tests" / "clients"))

from quiver_server import Server
from rest_calls import call

PATH = "/collections/ids"
BATCH, QUERIES, ROUNDS = 1_000, 500, 7


def path_id(number: int) -> str:
    """Ten passages per file, in an order that has nothing to do with that of the texts."""
    return f"docs/{number // 10 * 2_654_435_761 % 2**32:08x}/intro.md#{number % 10}"


def load(server: Server, vectors: np.ndarray, id_of: Callable[[int], int | str]) -> float:
    """Seconds until all are in the graph."""
    batches = (range(start, min(start + BATCH, len(vectors))) for start in range(0, len(vectors), BATCH))
    bodies = [json.dumps({"batch": {"ids": list(map(id_of, rows)), "vectors": vectors[rows].tolist()}}) for rows in batches]
    call(server, "PUT", PATH, {"vectors": {"size": vectors.shape[1], "distance": "Euclid"}})
    began = time.monotonic()
    with contextlib.closing(server.connect()) as connection:
        connection.timeout = 600
        for body in bodies:
            connection.request("PUT", f"{PATH}/points", body)
            answer = connection.getresponse()
            if b'"ok"' not in (text := answer.read()):
                raise RuntimeError(text)
    while call(server, "GET", PATH)["indexed_vectors_count"] < len(vectors):
        time.sleep(0.1)
    return time.monotonic() - began


def sizes(server: Server, count: int) -> dict[str, float]:
    server.restart("term")
    status = dict(line.split(":") for line in pathlib.Path(f"/proc/{server.process.pid}/status").read_text().splitlines())
    on_disk = {part: sum(file.stat().st_size for file in (server.storage / part).rglob("*") if file.is_file()) for part in ("kvdb", "index")}
    figures = {"start, s": server.start_seconds, "memory per point, bytes": int(status["RssAnon"].split()[0]) * 1024 / count}
    return figures | {f"{part} on disk per point, bytes": size / count for part, size in on_disk.items()}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("--server", type=pathlib.Path, required=True)
    parser.add_argument("--points", type=int, default=1_000_000)
    parser.add_argument("--numbers", type=int, default=16)
    arguments = parser.parse_args()
    vectors = np.random.default_rng(1).standard_normal((arguments.points + QUERIES, arguments.numbers)).round(3)
    with tempfile.TemporaryDirectory() as folder, Server(arguments.server) as of_integers, Server(arguments.server) as of_texts:
        queries, truth = pathlib.Path(folder, "query.npy"), pathlib.Path(folder, "truth.npy")
        np.save(queries, vectors[-QUERIES:].astype(np.float32))
        # Ids have no part in the graph, so recall is not measured here.
        np.save(truth, np.zeros((QUERIES, 10), dtype=np.int32))
        figures, speeds = {}, {of_integers: [], of_texts: []}
        for server, id_of in ((of_integers, int), (of_texts, path_id)):
            figures[server] = {"load and build, s": load(server, vectors[:-QUERIES], id_of)} | sizes(server, arguments.points)
        search = ["--collection", "ids", "--query", queries, "--truth", truth, "--in-flight", "8", "--threads", "1", "--seconds", "1"]
        for server in [of_integers, of_texts] * ROUNDS:
            speeds[server].append(server.run_bench("search", *search)["cells"][0]["pace"]["queries_per_s"])
    print(f"{arguments.points} points of {arguments.numbers} dimensions; a text has {len(path_id(0))} bytes")
    integers, texts = (figures[server] | {"searches per second": statistics.median(speeds[server])} for server in speeds)
    for what in integers:
        print(f"{what:>32} {integers[what]:>10.1f} {texts[what]:>10.1f} {texts[what] / integers[what]:>6.2f}")


if __name__ == "__main__":
    main()
