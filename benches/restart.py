"""Measures how long starts, snapshot recoveries and rolling restarts take."""

import argparse
import contextlib
import itertools
import pathlib
import random
import shutil
import tempfile
import time
from collections.abc import Iterator
from typing import Any

from harness import cli
from harness.report import Figures, latencies, show, show_medians, timed
from harness.servers import BENCH, Node, cluster, cpu_seconds, wait_until, wait_until_idle
from harness.workloads import repeating

#: The default interval of checkpoints, plus the time to write one.
CHECKPOINT_DUE_S = 35
#: The pause between two requests of a client, the time from taking a node out of service to stopping it, and the time before that.
PAUSE_S, DRAIN_S, BASELINE_S = 0.02, 1, 10
QUERY = f"{BENCH}/points/query"

Queries = Iterator[dict[str, Any]]


def sample_queries(node: Node, count: int) -> Queries:
    """Returns queries that never repeat, each of which is near a stored vector."""
    points = node.call("POST", QUERY, {"query": {"sample": "random"}, "limit": count, "with_vector": True})["points"]
    vectors = [point["vector"][""] if isinstance(point["vector"], dict) else point["vector"] for point in points]
    return ({"query": [value * random.gauss(1, 0.3) for value in vector]} for vector in itertools.cycle(vectors))


def start(node: Node, queries: Queries, when: str) -> Figures:
    began = time.monotonic()
    node.spawn()
    wait_until(lambda: node.succeeds("POST", QUERY, next(queries)) or not node.is_alive(), 0.01)
    first = time.monotonic() - began
    if not node.is_alive():
        raise SystemExit(node.log_tail())
    wait_until(lambda: not node.metric("quiver_vectors_not_loaded"))
    return {f"{when}: first result, s": first, f"{when}: all vectors in memory, s": time.monotonic() - began}


def warm_starts(node: Node, queries: Queries) -> Figures:
    node.cache_files()
    figures, before = start(node, queries, "after SIGTERM"), cpu_seconds(node)
    for query in itertools.islice(queries, 1_000):
        node.call("POST", QUERY, query)
    figures["1,000 searches afterwards, CPU s"] = cpu_seconds(node) - before
    node.kill()
    figures |= start(node, queries, "after kill -9")
    node.terminate()
    return figures


def restored(node: Node, what: str, method: str, path: str, body: object) -> Figures:
    """Measures a request that creates the collection `copy`. The CPU time includes all background work that follows."""
    wait_until_idle(node)
    began, before = time.monotonic(), cpu_seconds(node)
    node.call(method, path, body)
    node.wait_for_index("/collections/copy")
    seconds = time.monotonic() - began
    wait_until_idle(node)
    figures = {f"{what}, s": seconds, f"{what}, CPU s": cpu_seconds(node) - before}
    assert node.call("GET", "/collections/copy")["points_count"] == node.call("GET", BENCH)["points_count"]
    node.call("DELETE", "/collections/copy")
    return figures


def restores(node: Node) -> Figures:
    """Recovers a snapshot on a node without an archive, and then restores a backup."""
    with tempfile.TemporaryDirectory() as archive, contextlib.closing(Node(node.binary)) as other:
        shutil.copytree(node.storage, other.storage)
        other.settings["STORAGE__SNAPSHOTS_PATH"] = other.scratch / "snapshots"
        other.start()
        wait_until_idle(other)
        figures = {"snapshot, s": timed(other.call, "POST", f"{BENCH}/snapshots")}
        (file,) = other.scratch.rglob("*.snapshot")
        figures["snapshot, MiB"] = file.stat().st_size / 2**20
        figures |= restored(other, "snapshot recovery", "PUT", "/collections/copy/snapshots/recover", {"location": f"file://{file}"})
        other.terminate()
        other.settings["BACKUPS__PATH"] = archive
        other.start()
        other.call("POST", "/backups", {})
        return figures | restored(other, "backup restore", "POST", "/backups/restore", {"collection": "bench", "name": "copy"})


def other_starts(node: Node, queries: Queries, arguments: argparse.Namespace) -> Figures:
    node.evict_files()
    figures = {"disk MiB": sum(file.stat().st_size for file in node.files()) / 2**20} | start(node, queries, "cold page cache")
    if arguments.deletes:
        for _ in range(arguments.deletes):
            condition = {"key": "unindexed", "match": {"value": random.getrandbits(32)}}
            node.call("POST", f"{BENCH}/points/delete?wait=true", {"filter": {"must": [condition]}})
        node.kill()
        figures |= start(node, queries, "after deletes and kill -9")
    node.kill()
    return figures


def single(arguments: argparse.Namespace) -> None:
    """Measures the time from the start of one node to its first search result. The builds take turns, and only one runs at a time."""
    binaries = arguments.binaries or [cli.default_binary()]
    with contextlib.ExitStack() as stack:
        nodes = [stack.enter_context(contextlib.closing(Node(binary, binaries[0]))) for binary in binaries]
        for number, node in enumerate(nodes):
            if arguments.directory:
                node.storage = arguments.directory.resolve() / f"{number}-{node.binary.name}"
            node.start()
            if not node.succeeds("GET", BENCH):
                if arguments.vectors:
                    node.bench("load", "--base", arguments.vectors, "--metric", "cosine")
                else:
                    node.bench("requests", "--keep", arguments.passages, "--only", "retrieve", "--duration-ms", 1, transport="rest")
                show({f"{node.binary.name}: loading and indexing, CPU s": cpu_seconds(node)})
                time.sleep(CHECKPOINT_DUE_S)
            wait_until_idle(node)
            queries = sample_queries(node, 5_000)
            node.terminate()
        show_medians([warm_starts(node, queries) for node in nodes] for _ in range(arguments.rounds))
        if arguments.restore:
            show_medians([restores(node) for node in nodes] for _ in range(arguments.rounds))
        show(*(other_starts(node, queries, arguments) for node in nodes))


@contextlib.contextmanager
def clients(serving: list[Node], when: str) -> Iterator[None]:
    """Searches and writes during the block. Like a Kubernetes Service, each request goes to a random node that is serving."""
    queries, vectors = sample_queries(serving[0], 1_000), sample_queries(serving[0], 1_000)
    answered, written = [], []

    def search(number: int) -> None:
        if random.choice(list(serving)).succeeds("POST", QUERY, next(queries)):
            answered.append(number)

    def write(_: int) -> None:
        point = {"id": random.getrandbits(62), "vector": next(vectors)["query"]}
        if random.choice(list(serving)).succeeds("PUT", f"{BENCH}/points?wait=true", {"points": [point]}):
            written.append(point["id"])

    with repeating(search, PAUSE_S) as searches, repeating(write, PAUSE_S) as writes:
        yield
    lost = len(written) - min(len(node.call("POST", f"{BENCH}/points", {"ids": written})) for node in serving)
    print(f"{len(searches)} searches {when}: {len(searches) - len(answered)} failed, {latencies(searches)}")
    print(f"{len(writes)} writes {when}: {len(writes) - len(written)} failed, {lost} were lost, {latencies(writes)}")


def rolling(arguments: argparse.Namespace) -> None:
    """Copies one replica to two more nodes, and restarts all three in turn under load. Each node needs room for the data twice."""
    with cluster(3) as nodes:
        nodes[0].bench("load", "--base", arguments.vectors, "--metric", "cosine")
        # New replicas get the graph from the checkpoint.
        time.sleep(CHECKPOINT_DUE_S)
        began, loaded, serving = time.monotonic(), cpu_seconds(*nodes), list(nodes)
        show({"loading one replica, CPU s": loaded})
        nodes[0].call("PATCH", BENCH, {"params": {"replication_factor": len(nodes)}})
        wait_until(lambda: all(node.active_replicas(BENCH) for node in nodes))
        wait_until_idle(*nodes)
        show({"adding two replicas, s": time.monotonic() - began, "adding two replicas, CPU s": cpu_seconds(*nodes) - loaded})
        with clients(serving, "before"):
            time.sleep(BASELINE_S)
        with clients(serving, "meanwhile"):
            began = time.monotonic()
            for node in nodes:
                serving.remove(node)
                time.sleep(DRAIN_S)
                show({"stopping a node, s": timed(node.terminate), "starting it, s": timed(node.start)})
                serving.append(node)
            show({"restarting all nodes, s": time.monotonic() - began})
            wait_until(lambda: not any(node.metric("quiver_vectors_not_loaded") for node in nodes), 0.5)
            show({"until all vectors are in memory, s": time.monotonic() - began})


def main() -> None:
    parser = cli.Parser(__doc__)
    for_single, for_rolling = parser.parts(single, rolling)
    for_single.binaries()
    data = for_single.add_mutually_exclusive_group(required=True)
    data.add_argument("--vectors", help="a file of vectors for `quiver bench load`")
    data.add_argument("--passages", type=int, help="the number of synthetic passages of `quiver bench requests`")
    for_single.add_argument("--directory", type=pathlib.Path, help="keep the loaded data here for later runs")
    for_single.add_argument("--restore", action="store_true", help="also recover a snapshot and restore a backup")
    for_single.number("--rounds", 3, "the number of starts with a warm page cache")
    for_single.number("--deletes", 0, "also crash after this many deletes by a filter without an index")
    for_rolling.add_argument("--vectors", required=True, help="a file of vectors for `quiver bench load`")
    arguments = parser.parse_args()
    arguments.part(arguments)


if __name__ == "__main__":
    main()
