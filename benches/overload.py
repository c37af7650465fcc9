#!/usr/bin/env python3
"""What a server does with more than it can do.

    python3 benches/overload.py searches --server "$(scripts/build)" --nodes 3
    sudo python3 benches/overload.py memory --server "$(scripts/build)" --memory-mb 1024

`searches` measures how many exact searches are answered per second, then sends 2 and 10 times as many for a minute each. Beside
them points are written, one at a time. With several nodes, all of them have all points, and none may lose its lead.

`memory` starts a server in a control group with little memory and without `spill_to_disk`, and uploads four times as much. It must
refuse, and go on.
The folder for temporary files has to be on a disk: files in a tmpfs are memory of the group.

Servers and load generator share the machine.
"""

import argparse
import contextlib
import json
import os
import pathlib
import subprocess
import sys
import threading
import time
import urllib.error
import urllib.request

from connections import write_vectors

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "tests" / "clients"))

from quiver_server import READY_TIMEOUT_S, Server, free_ports  # noqa: E402

DIM, QUERIES = 256, 200
CALLERS = 16
LOADS = (2, 10)
# Time for everything to be as before.
RECOVERY_S = 5
PAUSE_S = 0.05

#: Of the collections that fill the memory.
MEMORY_DIM, MEMORY_POINTS = 768, 50_000


class Node(Server):
    """A server, in a control group if one is given, which is called and measured."""

    def __init__(self, program, arguments=(), group=None, spills=True):
        super().__init__(program, arguments=arguments, settings={} if spills else {"STORAGE__QUOTAS__SPILL_TO_DISK": "false"})
        self.program = self.binary
        if group:
            self.binary = self.scratch / "start"
            self.binary.write_text(f'#!/bin/sh\necho $$ >{group}/cgroup.procs && exec "{self.program}" "$@"\n')
            self.binary.chmod(0o755)

    def call(self, method, path, body=None, timeout_s=60):
        """The status and the answer."""
        request = urllib.request.Request(self.url + path, method=method, headers={"content-type": "application/json"})
        try:
            answer = urllib.request.urlopen(request, None if body is None else json.dumps(body).encode(), timeout=timeout_s)
            return 200, json.loads(answer.read())
        except urllib.error.HTTPError as error:
            return error.code, error.read().decode()
        except OSError as error:
            return 0, str(error)

    def cpu_time(self):
        """Seconds on all cores since the start."""
        fields = pathlib.Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def bench(self, *arguments):
        """The error of `quiver bench`, or None and its record."""
        record = self.scratch / "record.json"
        command = [self.program, "bench", *map(str, arguments), "--url", f"http://127.0.0.1:{self.grpc_port}", "--json", record]
        done = subprocess.run(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True)
        return (done.stderr.strip(), None) if done.returncode else (None, json.loads(record.read_text()))


@contextlib.contextmanager
def cluster(program, count, settings=None):
    """So many nodes of one cluster, which are ready. `settings` is a list with more settings for each node."""
    uris = [f"http://127.0.0.1:{port}" for port in free_ports(count)]
    with contextlib.ExitStack() as stack:
        nodes = []
        for number, uri in enumerate(uris):
            flags = ["--cluster", "--peer-port", uri.rpartition(":")[2], "--uri", uri, "--bootstrap", ",".join(uris)]
            nodes.append(Node(program, flags if count > 1 else ()))
            stack.callback(nodes[-1].close)
            nodes[-1].settings |= settings[number] if settings else {}
        # Each waits for the others.
        [node.spawn() for node in nodes]
        until = time.monotonic() + READY_TIMEOUT_S
        while not all(node.is_ready() for node in nodes):
            if time.monotonic() > until or not all(node.is_alive() for node in nodes):
                raise SystemExit("\n".join(node.log_tail() for node in nodes))
            time.sleep(0.05)
        yield nodes


class Writer(threading.Thread):
    """Writes one point after the other, until the block ends."""

    def __init__(self, node):
        super().__init__()
        self.node, self.is_over, self.times, self.failures = node, threading.Event(), [], []

    def run(self):
        number = 0
        while not self.is_over.wait(PAUSE_S):
            number, began = number + 1, time.monotonic()
            point = {"points": [{"id": number, "vector": [1.0]}]}
            status, answer = self.node.call("PUT", "/collections/written/points?wait=true", point)
            self.times.append(time.monotonic() - began)
            if status != 200:
                self.failures.append(f"{status} {answer}")

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_):
        self.is_over.set()
        self.join()


def shards(node, collection):
    return node.call("GET", f"/collections/{collection}/cluster")[1]["result"]["local_shards"]


def wait_for_rest(nodes):
    """Returns when the servers have used less than a tenth of a core for a second."""
    last = float("-inf")
    while (now := sum(node.cpu_time() for node in nodes)) - last > 0.1:
        last = now
        time.sleep(1)


def leaders(node):
    """The leader and the term of the list of collections, and the leaders of all shards."""
    of_list = node.call("GET", "/cluster")[1]["result"].get("raft_info", {})
    return [of_list.get("leader"), of_list.get("term"), *(shard["leader"] for name in ("bench", "written") for shard in shards(node, name))]


def searches(arguments):
    with cluster(arguments.server, arguments.nodes) as nodes:
        first = nodes[0]
        write_vectors(first.scratch / "base.npy", arguments.points, DIM)
        write_vectors(first.scratch / "queries.npy", QUERIES, DIM)
        error, _ = first.bench("load", "--base", first.scratch / "base.npy", "--metric", "euclid")
        if error:
            raise SystemExit(error)
        first.call("PUT", "/collections/written", {"vectors": {"size": 1, "distance": "Dot"}, "replication_factor": arguments.nodes})
        first.call("PATCH", "/collections/bench", {"params": {"replication_factor": arguments.nodes}})
        while any(shard["state"] != "Active" for node in nodes for shard in shards(node, "bench") or [{"state": "missing"}]):
            time.sleep(0.1)
        # Leaders are spread once the replicas are there, and the replicas are indexed.
        time.sleep(RECOVERY_S)
        wait_for_rest(nodes)

        def search(*how):
            asked = ["--query", first.scratch / "queries.npy", "--exact", "--connections", 4]
            error, record = first.bench("search", *asked, *how)
            if error:
                raise SystemExit(error)
            return record["cells"][0]["pace"]

        before = leaders(first)
        peak = search("--in-flight", CALLERS, "--seconds", arguments.seconds / 4)["queries_per_s"]
        print(f"{arguments.nodes} nodes, {os.cpu_count()} cores, {arguments.points} points of {DIM} dimensions: {peak:.0f} searches per second\n")
        columns = ["load", "answered", "p50, ms", "p99, ms", "refused", "in, p99 ms", "writes", "failed", "slowest, ms"]
        print("".join(f"{column:>12}" for column in columns))
        for load in LOADS:
            with Writer(nodes[-1]) as writer:
                pace = search("--rate", round(load * peak), "--seconds", arguments.seconds, "--warm-up", 0)
            after = search("--in-flight", 1, "--seconds", RECOVERY_S, "--warm-up", 0)
            cells = [f"{load} x", f"{pace['queries_per_s'] / peak:.0%}", f"{pace['p50_ms']:.0f}", f"{pace['p99_ms']:.0f}"]
            cells += [f"{pace['refused'] / (pace['refused'] + pace['requests']):.0%}", f"{pace['refused_p99_ms']:.0f}"]
            cells += [len(writer.times), len(writer.failures), f"{max(writer.times) * 1e3:.0f}"]
            print("".join(f"{cell:>12}" for cell in cells), f"  then one caller: p99 {after['p99_ms']:.1f} ms", *writer.failures[:1])
        after = leaders(first)
        print("\nleaders:", "as before" if after == before else f"{before} before, {after} after")


@contextlib.contextmanager
def control_group(limit_bytes):
    """A control group with this limit of memory, in version 2 or 1."""
    root = pathlib.Path("/sys/fs/cgroup")
    is_2 = (root / "cgroup.controllers").exists()
    # In version 1 inside the own group, whose limit goes on holding. In version 2 a group with processes has none inside.
    own = [line.split(":")[2] for line in pathlib.Path("/proc/self/cgroup").read_text().splitlines() if ":memory:" in line]
    group = (root if is_2 else root / "memory" / own[0].lstrip("/")) / f"quiver-bench-{os.getpid()}"
    if is_2:
        (root / "cgroup.subtree_control").write_text("+memory")
    group.mkdir()
    try:
        (group / ("memory.max" if is_2 else "memory.limit_in_bytes")).write_text(str(limit_bytes))
        yield group
    finally:
        group.rmdir()


def kills(group):
    """How often the kernel has ended a process of the group for its memory."""
    for name in ("memory.events", "memory.oom_control"):
        if (group / name).exists():
            lines = (line.split() for line in (group / name).read_text().splitlines())
            return next((int(line[1]) for line in lines if line[0] == "oom_kill"), None)


def memory(arguments):
    collections = -(-4 * (arguments.memory_mb << 20) // (MEMORY_POINTS * MEMORY_DIM * 4))
    with control_group(arguments.memory_mb << 20) as group, Node(arguments.server, group=group, spills=False) as node:
        base = node.scratch / "base.npy"
        write_vectors(base, MEMORY_POINTS, MEMORY_DIM)
        refused = []
        for number in range(collections):
            error, _ = node.bench("load", "--base", base, "--metric", "dot", "--collection", f"c{number}", "--in-flight", 8)
            refused += [error] if error else []
            print(f"c{number}: {error if error else 'loaded'}", flush=True)
        metrics = urllib.request.urlopen(f"{node.url}/metrics").read().decode()
        print(*(line for line in metrics.splitlines() if line.startswith(("memory_active", "quiver_memory", "quiver_refused"))), sep="\n")
        query = {"query": [0.5] * MEMORY_DIM, "limit": 3}
        print("a search:", node.call("POST", "/collections/c0/points/query", query)[0])
        print("deleting a collection:", node.call("DELETE", "/collections/c0")[0])
        # The memory of the process is measured ten times a second.
        time.sleep(1)
        point = {"points": [{"id": 1, "vector": [0.5] * MEMORY_DIM}]}
        print("a write after that:", node.call("PUT", f"/collections/c{collections - 1}/points?wait=true", point)[0])
        print(f"{len(refused)} of {collections} uploads were refused; killed by the kernel: {kills(group)} times")
        if not node.is_alive():
            raise SystemExit(f"the server has ended with {node.process.returncode}")


def main():
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("what", choices=["searches", "memory"])
    parser.add_argument("--server", type=pathlib.Path, required=True, help="the program")
    parser.add_argument("--nodes", type=int, default=1)
    parser.add_argument("--points", type=int, default=200_000)
    parser.add_argument("--seconds", type=float, default=60, help="for each load")
    parser.add_argument("--memory-mb", type=int, default=1024)
    arguments = parser.parse_args()
    {"searches": searches, "memory": memory}[arguments.what](arguments)


if __name__ == "__main__":
    main()
