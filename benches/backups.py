"""Measures the size of full and incremental backups of GloVe in a local S3 bucket, and checks that restores are exact."""

import datetime
import re
import sys
import time
import urllib.request

import numpy as np
from harness import cli, datasets, process
from harness.bucket import archive_settings
from harness.report import show
from harness.servers import BENCH, Node
from harness.workloads import repeating
from quiver_server import free_ports
from seaweed import BUCKET

BATCH, SMALL_POINTS = 100, 10_000
RNG = np.random.default_rng(7)


def bucket_mb(url: str) -> float:
    listing = urllib.request.urlopen(f"{url}?list-type=2").read().decode()
    assert "<IsTruncated>true" not in listing
    return sum(map(int, re.findall("<Size>([0-9]+)</Size>", listing))) / 1e6


def write(node: Node, path: str, ids: np.ndarray, vectors: np.ndarray, word: str) -> None:
    points = [{"id": int(at), "vector": vectors[RNG.integers(len(vectors))].tolist(), "payload": {"word": word}} for at in ids]
    for start in range(0, len(points), BATCH):
        node.call("PUT", f"{path}/points?wait=true", {"points": points[start : start + BATCH]})


def back_up(node: Node, vectors: np.ndarray, url: str) -> None:
    """The first backup is made while a client writes as fast as it can."""
    with repeating(lambda number: write(node, BENCH, RNG.integers(len(vectors), size=BATCH), vectors, f"load {number * BATCH}"), 0):
        first = node.call("POST", "/backups", {})
    show({"first backup, MB": bucket_mb(url)})
    node.call("POST", "/backups/verify", {"time": first["time"]})
    node.call("POST", "/backups", {})
    before = bucket_mb(url)
    write(node, BENCH, RNG.choice(len(vectors), len(vectors) // 100, replace=False), vectors, "changed")
    node.call("POST", "/backups", {})
    show({"backup after 1 % of the points changed, MB": bucket_mb(url) - before})
    node.call("POST", "/backups/restore", {"collection": "bench", "name": "copy"})
    if node.digest(BENCH) != node.digest("/collections/copy"):
        sys.exit("the restored points differ from the originals")


def restore_to_times(node: Node, vectors: np.ndarray, count: int) -> None:
    """Restores a collection to whole seconds, each of which lies between two writes."""
    path, digests = "/collections/small", {}
    node.call("PUT", path, {"vectors": {"size": vectors.shape[1], "distance": "Dot"}, "shard_number": 2})
    write(node, path, np.arange(SMALL_POINTS), vectors, "first")
    for number in range(count):
        ids = RNG.choice(SMALL_POINTS, BATCH, replace=False)
        if number % 3 == 2:
            node.call("POST", f"{path}/points/delete?wait=true", {"points": ids.tolist()})
        else:
            write(node, path, ids, vectors, f"write {number}")
        digest = node.digest(path)
        time.sleep(1.001 - time.time() % 1)
        digests[datetime.datetime.now(datetime.UTC).isoformat(timespec="seconds")] = digest
    for second, digest in digests.items():
        node.call("POST", "/backups/restore", {"collection": "small", "name": "then", "to": second, "replace": True})
        if node.digest("/collections/then") != digest:
            sys.exit(f"the restore to {second} is not exact")
    show({"exact point-in-time restores": len(digests)})


def main() -> None:
    parser = cli.Parser(__doc__)
    parser.points()
    parser.number("--restores", 20, "the number of point-in-time restores")
    arguments = parser.parse_args()
    data, (port,) = datasets.prepare("glove", arguments.points), free_ports(1)
    url, moto = f"http://127.0.0.1:{port}/{BUCKET}", [sys.executable, "-m", "moto.server", "-H", "127.0.0.1", "-p", port]
    creates_bucket = process.succeeds(lambda: urllib.request.urlopen(urllib.request.Request(url, method="PUT")), OSError)
    with Node() as node, process.running(moto, node.scratch, creates_bucket):
        node.bench("load", *data.load_flags(), "--payload", datasets.glove_payloads(data.points))
        node.settings = archive_settings(port)
        node.restart("term")
        back_up(node, data.read("base"), url)
        restore_to_times(node, data.read("base"), arguments.restores)


if __name__ == "__main__":
    main()
