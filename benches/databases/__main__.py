"""Compares Quiver with other databases at equal recall: CPU time and latency of searches, the cost of loading, and memory.

A Qdrant server is measured too if QDRANT_BINARY names its program. For a server that already runs on this machine without TLS or an
API key, set QDRANT_GRPC_URL and QDRANT_PID instead. The benchmark creates a collection there, and deletes it afterwards.
"""

import argparse
import contextlib
import json
import os
import pathlib
import tempfile
import urllib.parse
from typing import Any

from harness import cli, usage
from harness.report import machine, new_directory

from databases import low_memory, measure, report
from databases.chroma import Chroma
from databases.database import Database
from databases.edge import Edge
from databases.pgvector import Pgvector
from databases.qdrant import Qdrant, Quiver
from databases.redis import QuantizedRedis, Redis
from databases.workload import FILTERS, LIMIT, Workload

DATABASES: dict[str, tuple[str, type[Database]]] = {
    "quiver": ("Quiver", Quiver),
    "qdrant": ("Qdrant", Qdrant),
    "edge": ("Qdrant Edge", Edge),
    "pgvector": ("pgvector", Pgvector),
    "redis": ("Redis", Redis),
    "redis-q8": ("Redis 8-bit", QuantizedRedis),
    "chroma": ("Chroma", Chroma),
}
#: With fewer points, the narrowest filter would match fewer than a search asks for.
POINTS_MIN = LIMIT * 100 // min(FILTERS.values())


def has_qdrant(parser: argparse.ArgumentParser) -> bool:
    if binary := os.environ.get("QDRANT_BINARY"):
        if not (os.path.isfile(binary) and os.access(binary, os.X_OK)):
            parser.error(f"QDRANT_BINARY is not a program: {binary}")
        os.environ["QDRANT_BINARY"] = os.path.abspath(binary)
    elif url := os.environ.get("QDRANT_GRPC_URL"):
        if urllib.parse.urlsplit(url).scheme != "http":
            parser.error("QDRANT_GRPC_URL must begin with http://")
        pid = os.environ.get("QDRANT_PID", "")
        if not (pid.isdigit() and os.path.exists(f"/proc/{pid}")):
            parser.error("QDRANT_PID must be the ID of the server's process, whose CPU time and memory are measured")
    return bool(binary or os.environ.get("QDRANT_GRPC_URL"))


def parse_arguments() -> argparse.Namespace:
    parser = cli.Parser(__doc__, prog="databases")
    parser.data("fashion")
    parser.number("--limit-mb", 160, "the memory limit in MiB for the last searches, which requires root; 0 skips them")
    parser.add_argument("--only", nargs="+", choices=DATABASES, help="measure only these databases")
    parser.add_argument("--report", type=pathlib.Path, metavar="RECORD", help="only write the report and the plots of an earlier run again")
    arguments = parser.parse_args()
    if arguments.points and arguments.points < POINTS_MIN:
        parser.error(f"--points must be at least {POINTS_MIN}")
    if arguments.limit_mb < 0:
        parser.error("--limit-mb must not be negative")
    available = [key for key in DATABASES if key != "qdrant" or has_qdrant(parser)]
    if set(arguments.only or []) - set(available):
        parser.error("to measure Qdrant, set QDRANT_BINARY or QDRANT_GRPC_URL")
    arguments.only = [key for key in available if not arguments.only or key in arguments.only]
    return arguments


def compare(keys: list[str], workload: Workload, folder: pathlib.Path, limit_mb: int) -> dict[str, Any]:
    databases: dict[str, Database] = {}
    results: dict[str, Any] = {}
    with contextlib.ExitStack() as cleanup:
        for name, kind in (DATABASES[key] for key in keys):
            # The system's temporary directory may be in memory, where syncing a file costs nothing.
            scratch = cleanup.enter_context(tempfile.TemporaryDirectory(dir=folder))
            databases[name] = database = kind(pathlib.Path(scratch), cleanup, workload)
            database.start()
            results[name] = {"version": database.version, "load": measure.load(database), "sweeps": {}}
            print(f"{name} loaded the points in {results[name]['load']['cpu_s']:.1f} s of CPU time", flush=True)
        for title, percent in FILTERS.items():
            print(f"Searches, {title}:", flush=True)
            for name, sweep in measure.sweep(databases, workload, percent).items():
                results[name]["sweeps"][title] = sweep
        for name, database in databases.items():
            results[name]["memory_mib"] = usage.memory_mib(database.pid)
        if limit_mb and os.geteuid() != 0:
            print("The searches under a memory limit are skipped, because they require root.", flush=True)
        elif limit_mb:
            title = f"no filter, {limit_mb} MiB limit"
            print(f"Searches, {title}:", flush=True)
            earlier = {name: result["sweeps"]["no filter"] for name, result in results.items()}
            for name, outcome in low_memory.sweeps(databases, earlier, workload, limit_mb).items():
                results[name]["sweeps"][title] = outcome
    return results


def main() -> None:
    arguments = parse_arguments()
    path = arguments.report
    if not path:
        workload = Workload(arguments.data, arguments.points)
        path = new_directory("databases") / "record.json"
        title = f"{workload.name}, {workload.points:,} x {workload.dimensions}"
        results = compare(arguments.only, workload, path.parent, arguments.limit_mb)
        path.write_text(json.dumps({"data": title, "machine": machine(), "databases": results}, indent=1))
    record = json.loads(path.read_text())
    report.write(record, path.parent)
    print(f"\n{report.markdown(record)}\nThe record, the report and the plots are in {path.parent}")


if __name__ == "__main__":
    main()
