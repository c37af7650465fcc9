"""Measures how much memory a server needs for a data set, and what it does when it has too little.

Unknown flags, such as --on-disk, go to `quiver bench load`. A memory limit requires root, and $TMPDIR must then be on a disk.
"""

import argparse
import contextlib
import importlib
import os
import shutil
import time

from harness import cli, datasets, usage
from harness.limits import limited
from harness.report import show
from harness.servers import BENCH, Node, RequestError, cluster, wait_until
from harness.workloads import random_vectors

#: The server releases memory some seconds after its last work.
REST_S = 15
#: The interval of checkpoints, plus the time to write one.
CHECKPOINT_DUE_S = 80


def show_memory(node: Node, when: str, points: int = 0) -> None:
    sizes = {"resident": node.memory("VmRSS"), "anonymous": node.memory(), "peak": node.memory("VmHWM")}
    show({f"{when}: {name} MiB": size / 2**20 for name, size in sizes.items()})
    if points:
        print("Bytes per point:")
        show({f"  {name}": size / points for name, size in (sizes | node.metrics("quiver_(?:memory|index_file)_bytes")).items() if size})


def search(node: Node, ef: int, *files: object) -> None:
    before = usage.counter(f"/proc/{node.pid}/io", "read_bytes")
    record = node.bench("search", *files, "--ef", ef, "--in-flight", 8, "--threads", 1, "--warm-up", 0, "--seconds", 8)
    cell, pages = record["cells"][0], (usage.counter(f"/proc/{node.pid}/io", "read_bytes") - before) / 4096
    show({f"recall at ef {ef}": cell["recall"], "pages of 4 KiB read per query": pages / (record["queries"] + cell["pace"]["requests"])})


def wait_for_checkpoint(node: Node, changed_at: float) -> None:
    """Returns when the indexes have been saved after this time, or when no checkpoint was due."""
    while time.time() < changed_at + CHECKPOINT_DUE_S:
        with contextlib.suppress(FileNotFoundError):
            if any(file.parent.stat().st_mtime > changed_at for file in node.storage.glob("index/*/checkpoint-*/slots")):
                return
        time.sleep(1)


def delete_half(node: Node, points: int) -> None:
    before, ids = {kind: node.memory(kind) for kind in ["VmRSS", "RssAnon"]}, range(0, points, 2)
    for first in range(0, len(ids), 10_000):
        node.call("POST", f"{BENCH}/points/delete?wait=true", {"points": list(ids[first : first + 10_000])})
    for seconds in range(5, 95, 5):
        time.sleep(5)
        show(*({f"{seconds} s after the deletion: resident and anonymous, %": 100 * node.memory(kind) / before[kind]} for kind in before))


def load(arguments: argparse.Namespace) -> None:
    """Measures the memory of one node by part, after it has loaded a data set. The points of GloVe have their words as payloads."""
    data, node = datasets.prepare(arguments.data, arguments.points), Node()
    payloads = ["--payload", datasets.glove_payloads(data.points)] if data.name == "glove" else []

    def measure(when: str) -> None:
        time.sleep(REST_S)
        show_memory(node, when, data.points)
        search(node, arguments.ef, *data.search_flags())

    with limited(node, arguments.limit_mb), node:
        show_memory(node, "empty")
        node.bench("load", *data.load_flags(), *payloads, *arguments.load_flags)
        loaded_at = time.time()
        measure("loaded")
        if arguments.restart:
            wait_for_checkpoint(node, loaded_at)
            node.restart("kill")
            measure("restarted")
        if arguments.delete:
            delete_half(node, data.points)
            search(node, arguments.ef, "--query", data.path("queries"))
        print(*(line for line in node.log_tail().splitlines() if "server::memory" in line or "IVF index" in line), sep="\n")


def hnswlib(arguments: argparse.Namespace) -> None:
    """Measures how much a process grows while it adds vectors that it already holds to hnswlib."""
    data = datasets.prepare(arguments.data, arguments.points)
    index = importlib.import_module("hnswlib").Index(space="l2" if data.metric == "euclid" else "ip", dim=data.dimensions)
    index.init_index(max_elements=data.points, M=16, ef_construction=200, random_seed=1)
    base, before = data.read("base"), usage.memory_bytes(os.getpid(), "VmRSS")
    index.add_items(base, num_threads=os.cpu_count())
    show({"bytes per point": (usage.memory_bytes(os.getpid(), "VmRSS") - before) / data.points})


def operations(arguments: argparse.Namespace) -> None:
    """Measures the larger of two nodes after a load, a crash, a backup, a move and a split. It needs disk space for five copies."""
    data = datasets.prepare(arguments.data, arguments.points)

    def measure(step: str) -> None:
        show({f"{step}: anonymous MiB": max(node.memory() for node in nodes) / 2**20})

    def is_settled(shards: int) -> bool:
        state, info = target.call("GET", f"{BENCH}/cluster"), target.call("GET", BENCH)
        is_moving = state["shard_transfers"] or state.get("resharding_operations")
        is_indexed = info["status"] == "green" and info["indexed_vectors_count"] == data.points
        return len(state["local_shards"] + state["remote_shards"]) == shards and is_indexed and not is_moving

    with cluster(2) as nodes:
        nodes[0].bench("load", *data.load_flags(), *arguments.load_flags)
        measure("load and build")
        loaded_at, (target, source) = time.time(), sorted(nodes, key=lambda node: node.active_replicas(BENCH))
        search(source, arguments.ef, *data.search_flags())
        wait_for_checkpoint(source, loaded_at)
        # The archive is configured only now, so that the load is not archived.
        (archive := source.scratch / "archive").mkdir()
        for node, signal in [(target, "term"), (source, "kill")]:
            node.settings |= {"BACKUPS__PATH": archive, "BACKUPS__EVERY_HOURS": 0}
            node.restart(signal)
        measure("startup after kill -9")
        source.call("POST", "/backups")
        measure("backup")
        for node in [source, target]:
            del node.settings["BACKUPS__PATH"]
            node.restart("term")
        shutil.rmtree(archive)
        from_id, to_id = (node.call("GET", f"{BENCH}/cluster")["peer_id"] for node in [source, target])
        source.call("POST", f"{BENCH}/cluster", {"move_shard": {"shard_id": 0, "from_peer_id": from_id, "to_peer_id": to_id}})
        wait_until(lambda: target.active_replicas(BENCH) and is_settled(1))
        measure("moving the replica")
        target.call("POST", f"{BENCH}/cluster", {"start_resharding": {"shard_number": 2}})
        wait_until(lambda: is_settled(2))
        measure("splitting the shard")


def overload(arguments: argparse.Namespace) -> None:
    """Uploads four times the memory limit with spill_to_disk off. The server must reject uploads and keep working."""
    node, vector, accepted = Node(settings={"STORAGE__QUOTAS__SPILL_TO_DISK": "false"}), [0.5] * 768, 0
    uploads = -(-4 * (arguments.limit_mb << 20) // (arguments.points * len(vector) * 4))
    with limited(node, arguments.limit_mb), node:
        flags = ["--base", random_vectors(node, arguments.points, len(vector)), "--metric", "dot", "--in-flight", 8]
        for number in range(uploads):
            try:
                node.bench("load", "--collection", f"c{number}", *flags, *arguments.load_flags)
                accepted += 1
            except RequestError as error:
                print(f"c{number}: {error}")
        show({"accepted uploads": accepted, "rejected uploads": uploads - accepted})
        node.call("POST", "/collections/c0/points/query", {"query": vector, "limit": 3})
        node.call("DELETE", "/collections/c0")
        # The server needs a moment to notice that it has memory again.
        time.sleep(1)
        node.call("PUT", f"/collections/c{uploads - 1}/points?wait=true", {"points": [{"id": 1, "vector": vector}]})
        print("A search, a deletion and a write succeeded afterwards.")


def main() -> None:
    parser = cli.Parser(__doc__)
    for_load, for_hnswlib, for_operations, for_overload = parser.parts(load, hnswlib, operations, overload)
    for part, data in [(for_load, "glove"), (for_operations, "clustered")]:
        part.data(data)
        part.number("--ef", 128, "the hnsw_ef of the searches")
    for_load.number("--limit-mb", 0, "the server's memory limit; 0 means none")
    for_load.add_argument("--restart", action="store_true", help="also measure after kill -9 and a new start")
    for_load.add_argument("--delete", action="store_true", help="also measure after every second point is deleted")
    for_hnswlib.data("glove")
    for_overload.number("--limit-mb", 1024, "the server's memory limit")
    for_overload.number("--points", 50_000, "the number of points in each upload")
    arguments, load_flags = parser.parse_known_args()
    arguments.part(argparse.Namespace(load_flags=load_flags, **vars(arguments)))


if __name__ == "__main__":
    main()
