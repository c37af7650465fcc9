#!/usr/bin/env python3
"""What a server takes in memory, what it gives back, and how it does with too little.

    python3 benches/memory.py --server "$(scripts/build)" --data ~/.cache/quiver/data/libraries/glove --metric cosine --delete
    sudo python3 benches/memory.py --server "$(scripts/build)" --data FOLDER --metric cosine --limit-mb 256 --restart

FOLDER has base.npy, queries.npy and neighbors.npy, as `make bench` prepares them. Flags that are not known here are passed on to
`quiver bench load`, such as `--on-disk`. With a limit, the folder for temporary files has to be on a disk: files in a tmpfs are memory of the group.
"""

import argparse
import contextlib
import pathlib
import re
import time
import urllib.request
from typing import Any

from overload import Node, control_group, kills

COLLECTION = "memory"
#: The server gives memory back some seconds after its last work.
REST_S = 15
#: How long after a deletion its memory is watched, and how often.
WATCHED_S, WATCH_INTERVAL_S = 90, 5
#: The interval of checkpoints, and time to write one.
CHECKPOINT_DUE_S = 80
DELETED_AT_ONCE = 10_000
READY_TIMEOUT_S = 3_600


def of_process(node: Node, file: str, name: str) -> int:
    """A number of the server's process in /proc."""
    line = re.search(rf"^{name}:\s*(\d+)", pathlib.Path(f"/proc/{node.process.pid}/{file}").read_text(), re.MULTILINE)
    if not line:
        raise SystemExit(f"/proc has no {name}")
    return int(line[1])


def resident(node: Node) -> tuple[int, int]:
    """Bytes: all, and without the program and mapped files."""
    return of_process(node, "status", "VmRSS") << 10, of_process(node, "status", "RssAnon") << 10


def show_memory(node: Node, when: str, points: int) -> None:
    whole, anonymous = resident(node)
    peak = of_process(node, "status", "VmHWM") << 10
    print(f"{when}: {whole >> 20} MiB resident, {whole / points:.0f} bytes per point, {anonymous / points:.0f} anonymous; peak {peak >> 20} MiB")
    metrics = urllib.request.urlopen(f"{node.url}/metrics").read().decode()
    for metric, title in [("quiver_memory_bytes", "in memory"), ("quiver_index_file_bytes", "in files")]:
        parts = re.findall(rf'^{metric}{{part="(\w+)"}} (\S+)', metrics, re.MULTILINE)
        shown = [f"{part} {float(value) / points:.0f}" for part, value in parts if float(value) > 0]
        print(f"  bytes per point {title}:", ", ".join(shown) or "-", flush=True)


def bench(node: Node, step: str, *flags: object) -> Any:
    error, record = node.bench(step, "--collection", COLLECTION, *flags)
    if error:
        raise SystemExit(f"{error}\n{node.log_tail()}")
    return record


def search(node: Node, arguments: argparse.Namespace, has_truth: bool = True) -> None:
    """Without the true neighbors, recall is measured against the server's exact search."""
    truth = ["--truth", arguments.data / "neighbors.npy"] if has_truth else []
    for ef in arguments.ef:
        flags = ["--query", arguments.data / "queries.npy", *truth, "--ef", ef, "--in-flight", 8, "--threads", 1, "--warm-up", 0]
        read_bytes, cpu_s = of_process(node, "io", "read_bytes"), node.cpu_time()
        record = bench(node, "search", *flags, "--seconds", 8)
        cell = record["cells"][0]
        # Those for the recall come first.
        rate, p99, count = cell["pace"]["queries_per_s"], cell["pace"]["p99_ms"], record["queries"] + cell["pace"]["requests"]
        pages, cpu_ms = (of_process(node, "io", "read_bytes") - read_bytes) / 4096 / count, (node.cpu_time() - cpu_s) * 1e3 / count
        print(f"ef {ef}: recall {cell['recall']:.3f}, {rate:.0f} per second with 8 in flight, p99 {p99:.1f} ms;", end=" ")
        print(f"per query {cpu_ms:.2f} ms of processor time, {pages:.0f} pages of 4 KiB from the disk", flush=True)


def wait_for_checkpoint(node: Node, changed_at: float) -> None:
    """Returns when the indexes were saved after this time, or no checkpoint was due."""
    while time.time() < changed_at + CHECKPOINT_DUE_S:
        with contextlib.suppress(FileNotFoundError):
            if any(file.parent.stat().st_mtime > changed_at for file in node.storage.glob("index/*/checkpoint-*/slots")):
                return
        time.sleep(1)


def delete_half(node: Node, points: int) -> None:
    before = resident(node)
    ids = range(0, points, 2)
    for first in range(0, len(ids), DELETED_AT_ONCE):
        body = {"points": list(ids[first : first + DELETED_AT_ONCE])}
        status, answer = node.call("POST", f"/collections/{COLLECTION}/points/delete?wait=true", body)
        if status != 200:
            raise SystemExit(answer)
    for seconds in range(WATCH_INTERVAL_S, WATCHED_S + 1, WATCH_INTERVAL_S):
        time.sleep(WATCH_INTERVAL_S)
        whole, anonymous = (now / then for now, then in zip(resident(node), before, strict=True))
        print(f"{seconds} s after every other point was deleted: {whole:.2f} of the resident memory, {anonymous:.2f} of the anonymous")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("--server", type=pathlib.Path, required=True, help="the program")
    parser.add_argument("--data", type=pathlib.Path, required=True)
    parser.add_argument("--ef", type=int, nargs="*", default=[128], help="of the searches")
    parser.add_argument("--limit-mb", type=int, help="of a control group for the server")
    parser.add_argument("--restart", action="store_true", help="then kill the server, and start it again")
    parser.add_argument("--delete", action="store_true", help="then delete half of the points")
    arguments, load_flags = parser.parse_known_args()
    limit = control_group(arguments.limit_mb << 20) if arguments.limit_mb else contextlib.nullcontext()
    with limit as group, Node(arguments.server, group=group) as node:
        node.ready_timeout_s = READY_TIMEOUT_S
        print("empty: {} MiB resident, {} anonymous".format(*(bytes_ >> 20 for bytes_ in resident(node))))
        loaded = bench(node, "load", "--base", arguments.data / "base.npy", *load_flags)
        points, loaded_at = loaded["points"], time.time()
        print(f"{points} points loaded and linked in {loaded['indexed_s']:.0f} s")
        time.sleep(REST_S)
        show_memory(node, "at rest", points)
        search(node, arguments)
        if arguments.restart:
            wait_for_checkpoint(node, loaded_at)
            node.restart("kill")
            print(f"ready {node.start_seconds:.1f} s after kill -9")
            time.sleep(REST_S)
            show_memory(node, "restarted", points)
            search(node, arguments)
        if arguments.delete:
            delete_half(node, points)
            show_memory(node, "half deleted", points // 2)
            search(node, arguments, has_truth=False)
        print(*(line for line in node.log_tail().splitlines() if "server::memory" in line or "IVF index" in line), sep="\n")
        if group:
            print(f"killed by the kernel: {kills(group)} times")


if __name__ == "__main__":
    main()
