"""Measures cold shards and forks on a cluster whose archive is SeaweedFS behind a proxy that delays and throttles requests.

    scripts/bench cold                                       # all parts
    scripts/bench cold wake --points 1000 10000 --nodes 1

wake       the first search of a cold shard, its speed and recall afterwards, the size of its image, and forks
tenants    what cold shard keys cost in memory, disk space, idle CPU time and start time
neighbors  the search latency of an active tenant while other tenants wake
recovery   a restore from the bucket alone, after all nodes have lost their disks

Each part gets a new cluster and a new bucket. Every node has a replica of every shard, and all processes share the machine.
"""

import argparse
import concurrent.futures
import contextlib
import itertools
import json
import pathlib
import re
import statistics
import subprocess
import threading
import time
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import numpy as np
from harness import cli, usage
from harness.bucket import Bucket, distant_bucket
from harness.report import latencies, timed
from harness.servers import Node, Rest, cluster, cpu_seconds, wait_until, wait_until_idle
from numpy.typing import NDArray

TIMEOUT_S = 900
CENTERS, LIMIT, BATCH = 100, 10, 250
#: So many tenants are filled before they are offloaded together.
FILLED_AT_ONCE = 32
#: The pause between the searches of an active tenant, and how long a woken tenant stays active if it is offloaded again.
THINK_S, AWAKE_S = 0.005, 1.0
#: A node renews its lease on the cluster state for half a minute after its last request.
IDLE_AFTER_S = 32
TENANTS = "/collections/tenants"

Vectors = NDArray[np.float32]


def disk_bytes(node: Node) -> int:
    # du fails if a file is deleted while it runs, but still prints the total.
    return int(subprocess.run(["du", "-sk", node.storage], capture_output=True, check=False).stdout.split()[0]) << 10


class Bench:
    """A running cluster, and the requests that the parts have in common."""

    def __init__(self, nodes: list[Node], bucket: Bucket, arguments: argparse.Namespace) -> None:
        self.nodes, self.bucket, self.arguments = nodes, bucket, arguments
        self.random, self.local = np.random.default_rng(7), threading.local()
        self.centers = self.random.standard_normal((CENTERS, arguments.dimensions), dtype=np.float32)

    def vectors(self, count: int) -> Vectors:
        """Returns new unit vectors, each near one of the centers."""
        rows = self.centers[self.random.integers(CENTERS, size=count)]
        rows += self.random.standard_normal(rows.shape, dtype=np.float32)
        unit: Vectors = rows / np.linalg.norm(rows, axis=1, keepdims=True)
        return unit

    def call(self, method: str, path: str, body: object = None, node: int = 0) -> Any:
        """Returns the result of a request. Each thread has its own connection to each node."""
        if str(node) not in (connections := vars(self.local)):
            connections[str(node)] = Rest(self.nodes[node])
        return connections[str(node)].call(method, path, body)

    def search(self, path: str, query: Vectors, key: int | None = None, node: int = 0) -> tuple[float, list[int]]:
        """Returns the seconds that a search takes, and the IDs that it finds."""
        body = json.dumps({"query": query.astype(float).round(5).tolist(), "limit": LIMIT, "shard_key": key})
        began = time.perf_counter()
        points = self.call("POST", f"{path}/points/query?timeout={TIMEOUT_S}", body, node)["points"]
        if len(points) != LIMIT:
            raise SystemExit(f"a search of {path} with the key {key} has found {len(points)} points")
        return time.perf_counter() - began, [point["id"] for point in points]

    def create(self, path: str, **more: object) -> None:
        vectors = {"size": self.arguments.dimensions, "distance": "Cosine"}
        self.call("PUT", path, {"vectors": vectors, "shard_number": 1, "replication_factor": len(self.nodes), **more})

    def create_keys(self, keys: Iterable[int]) -> None:
        def create(key: int) -> None:
            self.call("PUT", f"{TENANTS}/shards?timeout={TIMEOUT_S}", {"shard_key": key}, key % len(self.nodes))

        with concurrent.futures.ThreadPoolExecutor(self.arguments.clients) as pool:
            list(pool.map(create, keys))

    def write(self, path: str, ids: range, key: int | None = None) -> None:
        for start in range(0, len(ids), BATCH):
            rows = self.vectors(len(batch := ids[start : start + BATCH])).astype(float).round(5).tolist()
            columns = {"ids": list(batch), "vectors": rows, "payloads": [{"text": f"passage {id} of {key}"} for id in batch]}
            self.call("PUT", f"{path}/points?wait=true&timeout={TIMEOUT_S}", {"batch": columns, "shard_key": key})

    def offload(self, path: str, keys: Sequence[int] | None = None) -> None:
        self.call("POST", f"{path}/offload?timeout={TIMEOUT_S}", {} if keys is None else {"shard_keys": list(keys)})

    def add_cold_tenants(self, keys: range, points: int) -> None:
        for start in range(0, len(keys), FILLED_AT_ONCE):
            self.create_keys(some := keys[start : start + FILLED_AT_ONCE])
            for key in some:
                self.write(TENANTS, range(points), key)
            self.offload(TENANTS, some)

    def fork(self, path: str) -> str:
        """Forks a collection, deletes the fork, and describes what it has cost."""
        before, body = self.bucket.images(), {"init_from": {"collection": path.split("/")[-1], "fork": True}}
        seconds = timed(self.call, "PUT", f"/collections/fork?timeout={TIMEOUT_S}", body)
        self.call("DELETE", "/collections/fork")
        return f"{seconds * 1e3:.0f} ms, {len(self.bucket.images() - before)} new images"

    def settle(self, active_shards: int) -> None:
        """Waits until each node has only the replicas of the active shards, and all nodes are quiet."""
        wait_until(lambda: all(node.metric("quiver_replicas(?:_waking|_opening)?") == active_shards for node in self.nodes), 0.2)
        wait_until_idle(*self.nodes)

    def cpu(self) -> dict[str, float]:
        return {"nodes": cpu_seconds(*self.nodes)} | {name: usage.process_seconds(pid) for name, pid in self.bucket.pids.items()}


@contextlib.contextmanager
def running(bucket: Bucket, arguments: argparse.Namespace) -> Iterator[Bench]:
    """Yields a new cluster. Afterwards its nodes are killed and their directories are deleted."""
    with cluster(arguments.nodes, bucket.settings, binary=arguments.server) as nodes:
        try:
            yield Bench(nodes, bucket, arguments)
        finally:
            warnings = [line for node in nodes for line in node.log_path.read_text().splitlines() if re.search(r"\b(WARN|ERROR)\b", line)]
            if warnings:
                print(f"  the nodes have logged {len(warnings)} warnings and errors; the last ones are:", *warnings[-5:], sep="\n    ")


def search_quality(bench: Bench, path: str, base: Vectors) -> str:
    queries = bench.vectors(bench.arguments.queries)
    results = [bench.search(path, query) for query in queries]
    nearest = (np.argpartition(-scores, LIMIT)[:LIMIT] for scores in queries @ base.T)
    recall = statistics.mean(len(set(found) & set(true)) / LIMIT for (_, found), true in zip(results, nearest, strict=True))
    return f"{latencies([seconds for seconds, _ in results])}, recall {recall:.3f}"


def wake_shard(bench: Bench, count: int) -> None:
    path, base, first = "/collections/bench", bench.vectors(count), bench.nodes[0]
    bench.create(path)
    np.save(first.scratch / "base.npy", base)
    first.bench("load", "--base", first.scratch / "base.npy", "--metric", "cosine", "--first-id", 0, "--timeout", TIMEOUT_S)
    bench.settle(1)
    print(f"{count} points\n  searches before it was ever cold: {search_quality(bench, path, base)}")
    print(f"  first offload: {timed(bench.offload, path):.2f} s")
    image_bytes = bench.call("GET", path)["cold"]["image_bytes"]
    print(f"  image: {image_bytes / 1e6:.1f} MB, {image_bytes / base.nbytes:.2f} times the vectors")
    print(f"  fork of the cold source: {bench.fork(path)}")
    seconds, costs = [], []
    for number in range(bench.arguments.rounds):
        bench.offload(path)
        bench.settle(0)
        before = bench.cpu()
        seconds.append(bench.search(path, bench.vectors(1)[0], node=number % len(bench.nodes))[0])
        bench.settle(1)
        costs.append({name: after - before[name] for name, after in bench.cpu().items()})
    print(f"  first search: median {statistics.median(seconds):.3f} s of {', '.join(f'{one:.3f}' for one in seconds)}")
    medians = (f"{name} {statistics.median(cost[name] for cost in costs):.2f}" for name in costs[0])
    print(f"  CPU seconds until all replicas are loaded and quiet: {', '.join(medians)}")
    print(f"  searches after a wake-up: {search_quality(bench, path, base)}")
    print(f"  fork of the active, unchanged source: {bench.fork(path)}")
    bench.call("DELETE", path)


def wake(bucket: Bucket, arguments: argparse.Namespace) -> None:
    with running(bucket, arguments) as bench:
        for count in arguments.points:
            wake_shard(bench, count)


def restart(bench: Bench) -> str:
    """Restarts the last node, and describes how long it has taken."""
    node = bench.nodes[-1]
    node.restart("term")
    ready_s = node.start_seconds or 0.0
    vars(bench.local).clear()
    first_s = bench.search(TENANTS, bench.vectors(1)[0], key=0, node=-1)[0]
    return f"ready after {ready_s:.2f} s, first result after {ready_s + first_s:.2f} s"


def tenants(bucket: Bucket, arguments: argparse.Namespace) -> None:
    """The collection grows in steps. Idle CPU time is measured while all keys are cold, and the rest with the key 0 active.

    Sizes are those of the last node.
    """
    with running(bucket, arguments) as bench:
        bench.create(TENANTS, sharding_method="custom")
        bench.add_cold_tenants(range(arguments.filled), arguments.tenant_points)
        node, count, baseline = bench.nodes[-1], arguments.filled, dict[str, int]()

        def size(what: str, used: int) -> str:
            added, keys = used - baseline.setdefault(what, used), count - arguments.filled
            return f"  {what}: {used / 2**20:.1f} MiB" + (f", {added / keys:.0f} bytes per added key" if keys else "")

        for target in sorted({count, max(count, arguments.keys // 10), max(count, arguments.keys)}):
            print(f"{target} keys, of which {arguments.filled} have {arguments.tenant_points} points each")
            if target > count:
                print(f"  created {(target - count) / timed(bench.create_keys, range(count, target)):.0f} keys per second")
            count = target
            # A new key begins active as long as the collection has few shards.
            bench.offload(TENANTS)
            time.sleep(IDLE_AFTER_S)
            before = bench.cpu()["nodes"]
            time.sleep(arguments.seconds)
            print(f"  idle CPU: {(bench.cpu()['nodes'] - before) / arguments.seconds / arguments.nodes:.2%} of a core per node")
            bench.search(TENANTS, bench.vectors(1)[0], key=0)
            bench.settle(1)
            print(size("memory", node.memory()), size("disk", disk_bytes(node)), sep="\n")
            print(f"  searches of one key: {latencies([bench.search(TENANTS, query, 0)[0] for query in bench.vectors(arguments.queries)])}")
            print(f"  start: {restart(bench)}")
            bench.settle(1)
            print(size("memory after the start", node.memory()), size("disk after the start", disk_bytes(node)), sep="\n")
            print(f"  fork: {bench.fork(TENANTS)}")


def disturbed_searches(bench: Bench, keys: range, offloads: bool) -> tuple[list[float], list[float]]:
    """Searches the key 0 while the other keys wake at a steady rate. Returns the seconds of its searches, and of the wake-ups."""
    arguments, began, searches = bench.arguments, time.monotonic(), []

    def visit(number: int, key: int, query: Vectors) -> float:
        time.sleep(max(0.0, began + number / arguments.rate - time.monotonic()))
        seconds = bench.search(TENANTS, query, key, number % len(bench.nodes))[0]
        if offloads:
            time.sleep(AWAKE_S)
            bench.offload(TENANTS, [key])
        return seconds

    with concurrent.futures.ThreadPoolExecutor(max(1, len(keys))) as pool:
        wake_ups = pool.map(visit, itertools.count(), keys, bench.vectors(len(keys)))
        while time.monotonic() < began + arguments.seconds:
            searches.append(bench.search(TENANTS, bench.vectors(1)[0], 0)[0])
            time.sleep(THINK_S)
        return searches, list(wake_ups)


def neighbors(bucket: Bucket, arguments: argparse.Namespace) -> None:
    with running(bucket, arguments) as bench:
        bench.create(TENANTS, sharding_method="custom")
        bench.create_keys([0])
        bench.write(TENANTS, range(arguments.active_points), 0)
        cold = range(1, 1 + round(arguments.rate * arguments.seconds))
        bench.add_cold_tenants(cold, arguments.neighbor_points)
        turns = {"undisturbed": (range(0), False), "during wake-ups": (cold, False), "during wake-ups and offloads": (cold, True)}
        results: dict[str, list[tuple[list[float], list[float]]]] = {what: [] for what in turns}
        for what in list(turns) * arguments.rounds:
            bench.offload(TENANTS, cold)
            bench.settle(1)
            results[what].append(disturbed_searches(bench, *turns[what]))
        print(f"a tenant of {arguments.active_points} points, beside {arguments.rate:g} wake-ups per second")
        calm_p99 = None
        for what, rounds in results.items():
            searches, wake_ups = ([seconds for one in part for seconds in one] for part in zip(*rounds, strict=True))
            p99 = np.percentile(searches, 99)
            calm_p99 = calm_p99 or p99
            print(f"  {what}: {len(searches)} searches, {latencies(searches)}; the p99 is {p99 / calm_p99:.2f} times the undisturbed one")
            if wake_ups:
                print(f"    {len(wake_ups)} wake-ups of {arguments.neighbor_points} points: {latencies(wake_ups)}")


def recovery(bucket: Bucket, arguments: argparse.Namespace) -> None:
    """At the time of the backup, the key 0 has never been cold, the key 1 has been woken and changed, and the other keys are cold."""
    plain, points, keys = "/collections/plain", arguments.tenant_points, range(arguments.filled)
    parts = [(plain, None), *((TENANTS, key) for key in keys)]
    with running(bucket, arguments) as bench:
        bench.create(plain)
        bench.write(plain, range(arguments.active_points))
        bench.create(TENANTS, sharding_method="custom")
        bench.create_keys([0])
        bench.write(TENANTS, range(points), 0)
        expected = [bench.nodes[0].digest(*part) for part in parts[:2]]
        # The digests are taken before the offloads, so that they do not depend on the images.
        for start in range(1, len(keys), FILLED_AT_ONCE):
            bench.create_keys(some := keys[start : start + FILLED_AT_ONCE])
            for key in some:
                bench.write(TENANTS, range(points), key)
                expected.append(bench.nodes[0].digest(TENANTS, key))
            bench.offload(TENANTS, some)
        bench.write(TENANTS, range(points // 2, 2 * points), 1)
        expected[2] = bench.nodes[0].digest(TENANTS, 1)
        cold = bench.call("GET", TENANTS)["cold"]["shards_count"]
        print(f"a collection of {arguments.active_points} points, and {len(keys)} tenants of {points} points, of which {cold} are cold")
        print(f"  backup: {timed(bench.call, 'POST', '/backups'):.1f} s")
        (lost,) = (archive["cluster"] for archive in bench.call("GET", "/backups"))
    with running(bucket, arguments) as bench:
        for name in ("plain", "tenants"):
            print(f"  restore of {name}: {timed(bench.call, 'POST', '/backups/restore', {'collection': name, 'cluster': lost}):.1f} s")
        different = [part for part, digest in zip(parts, expected, strict=True) if bench.nodes[0].digest(*part) != digest]
        if different:
            raise SystemExit(f"the restored points differ in {different}")
        print("  all IDs, vectors and payloads are equal")


PARTS = {"wake": wake, "tenants": tenants, "neighbors": neighbors, "recovery": recovery}


def main() -> None:
    parser = cli.Parser(__doc__)
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"any of {', '.join(PARTS)} (default: all)")
    parser.add_argument("--server", type=pathlib.Path, help="the binary (default: $QUIVER_BINARY)")
    parser.add_argument("--points", type=int, nargs="+", default=[1_000, 10_000, 100_000], help="wake: the sizes of the shard")
    parser.number("--nodes", 3, "the number of nodes and of replicas")
    parser.number("--dimensions", 768, "the size of the vectors")
    parser.number("--delay-ms", 60, "the latency that the proxy adds to each request")
    parser.number("--mb-per-s", 200, "the bandwidth of each node in each direction")
    parser.number("--rounds", 5, "wake, neighbors: how often each measurement is repeated")
    parser.number("--queries", 1_000, "wake, tenants: the number of searches for a latency")
    parser.number("--seconds", 20, "tenants: how long idle CPU time is measured; neighbors: the length of a turn")
    parser.number("--keys", 100_000, "tenants: the final number of shard keys")
    parser.number("--clients", 32, "tenants: how many keys are created at once")
    parser.number("--filled", 300, "tenants, recovery: the number of keys that get points")
    parser.number("--tenant-points", 100, "tenants, recovery: the points of each of these keys")
    parser.number("--active-points", 10_000, "neighbors, recovery: the points of the shard that stays active")
    parser.number("--neighbor-points", 1_000, "neighbors: the points of each tenant that wakes")
    parser.number("--rate", 2.0, "neighbors: wake-ups per second")
    arguments = parser.parse_args()
    if unknown := set(arguments.parts) - set(PARTS):
        parser.error(f"there is no part named {', '.join(sorted(unknown))}")
    for name in arguments.parts or PARTS:
        print(f"== {name}, on {arguments.nodes} node(s)")
        with distant_bucket(arguments.nodes, arguments.delay_ms / 1e3, arguments.mb_per_s * 1e6) as bucket:
            PARTS[name](bucket, arguments)


if __name__ == "__main__":
    main()
