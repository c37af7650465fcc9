#!/usr/bin/env python3
"""How time and memory grow with the points: load, search, start, backup, moving a replica, and splitting a shard.

    python3 benches/scale.py --server "$(scripts/build)" --data FOLDER FOLDER ... --metric euclid

Each FOLDER is a data set as for memory.py, and gets a cluster of two nodes of its own, with one replica. Flags that are not known here
are passed on to `quiver bench load`. It takes five times the vectors' size on the disk.
"""

import argparse
import contextlib
import pathlib
import shutil
import time
from collections.abc import Callable, Iterator
from typing import Any

import memory
from memory import COLLECTION, READY_TIMEOUT_S, bench, of_process, search
from overload import Node, cluster

PATH = f"/collections/{COLLECTION}"


def result(node: Node, method: str, path: str, body: object = None) -> Any:
    status, answer = node.call(method, PATH + path, body, READY_TIMEOUT_S)
    if status != 200:
        raise SystemExit(f"{method} {path}: {status} {answer}")
    return answer["result"]


def wait_until(holds: Callable[[], bool]) -> None:
    until = time.monotonic() + READY_TIMEOUT_S
    while not holds():
        if time.monotonic() > until:
            raise SystemExit("it does not end")
        time.sleep(0.2)


@contextlib.contextmanager
def measured(step: str, nodes: list[Node]) -> Iterator[None]:
    """Prints the time of a step, and the most that a node had resident meanwhile."""
    for node in nodes:
        pathlib.Path(f"/proc/{node.process.pid}/clear_refs").write_text("5")
    began = time.monotonic()
    yield
    peak, anonymous = (max(of_process(node, "status", name) for node in nodes) >> 10 for name in ("VmHWM", "RssAnon"))
    print(f"{step}: {time.monotonic() - began:.1f} s, peak {peak} MiB with mapped files, {anonymous} anonymous after it", flush=True)


def run(nodes: list[Node], arguments: argparse.Namespace, load_flags: list[str]) -> None:
    with measured("load", nodes):
        bench(nodes[0], "load", "--base", arguments.data / "base.npy", *load_flags)
    loaded_at = time.time()
    source, target = sorted(nodes, key=lambda node: not result(node, "GET", "/cluster")["local_shards"])
    search(source, arguments)
    memory.wait_for_checkpoint(source, loaded_at)
    operate(source, target, arguments)


def operate(source: Node, target: Node, arguments: argparse.Namespace) -> None:
    """The steps after the load, which has filled `source`."""
    nodes, points = [source, target], result(source, "GET", "")["points_count"]

    def is_settled(node: Node, shards: int) -> bool:
        state, info = result(node, "GET", "/cluster"), result(node, "GET", "")
        replicas = state["local_shards"] + state["remote_shards"]
        is_placed = len(replicas) == shards and not state["shard_transfers"] and not state.get("resharding_operations")
        return is_placed and info["status"] == "green" and info["indexed_vectors_count"] == points

    # Not before: the load would be archived, too.
    archive = source.scratch / "archive"
    archive.mkdir()
    for node in nodes:
        node.settings |= {"BACKUPS__PATH": archive, "BACKUPS__EVERY_HOURS": 0}
    target.restart("term")
    with measured("start after kill -9", nodes):
        source.restart("kill")
    with measured("backup", nodes):
        status, answer = source.call("POST", "/backups", None, READY_TIMEOUT_S)
    if status != 200:
        raise SystemExit(answer)
    for node in nodes:
        del node.settings["BACKUPS__PATH"]
        node.restart("term")
    shutil.rmtree(archive)
    peers = [result(node, "GET", "/cluster")["peer_id"] for node in (source, target)]
    with measured("move", nodes):
        result(source, "POST", "/cluster", {"move_shard": {"shard_id": 0, "from_peer_id": peers[0], "to_peer_id": peers[1]}})
        wait_until(lambda: bool(result(target, "GET", "/cluster")["local_shards"]) and is_settled(target, 1))
    with measured("split", nodes):
        result(target, "POST", "/cluster", {"start_resharding": {"shard_number": 2}})
        wait_until(lambda: is_settled(target, 2))
    search(target, arguments)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("--server", type=pathlib.Path, required=True, help="the program")
    parser.add_argument("--data", dest="folders", type=pathlib.Path, nargs="+", required=True)
    parser.add_argument("--ef", type=int, nargs="*", default=[128], help="of the searches")
    arguments, load_flags = parser.parse_known_args()
    for folder in arguments.folders:
        print(folder.name)
        with cluster(arguments.server, 2) as nodes:
            for node in nodes:
                node.ready_timeout_s = READY_TIMEOUT_S
            run(nodes, argparse.Namespace(data=folder, ef=arguments.ef), load_flags)


if __name__ == "__main__":
    main()
