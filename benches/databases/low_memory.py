"""Restarts the loaded databases under a memory limit, one after the other, and measures searches without a filter."""

import functools
import os
import pathlib
import subprocess
import sys
from collections.abc import Callable

from harness import limits
from harness.report import Sweep

from databases import measure
from databases.database import Database
from databases.workload import EFS, Query, Workload

OUT_OF_MEMORY, FAILED, SKIPPED = "out of memory", "failed", "skipped"
#: Returns the queries for an `ef`, or for the warm-up if that is 0.
Queries = Callable[[int], list[Query]]


def evict_files(folder: pathlib.Path) -> None:
    """Pages that stayed in the page cache would not count toward the limit."""
    for path in filter(pathlib.Path.is_file, folder.rglob("*")):
        with path.open("rb") as file:
            os.fsync(file.fileno())
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def interpreter_mb(module: str) -> int:
    """Returns the private memory of a Python interpreter that has imported the module."""
    status = subprocess.check_output([sys.executable, "-P", "-c", f"import {module}; print(open('/proc/self/status').read())"]).split()
    return int(status[status.index(b"RssAnon:") + 1]) // 1024 + 1


def efs_after(earlier: Sweep) -> list[int]:
    """Begins one step below the `ef` that reached the recall. If none did, one step shows whether the database fits."""
    for index, step in enumerate(earlier):
        if step["recall"] >= measure.RECALL:
            return EFS[max(index - 1, 0) :]
    return [int(earlier[-1]["ef"])]


def sweep(name: str, database: Database, efs: list[int], queries: Queries) -> Sweep:
    measure.wait_until_idle(database)
    # A whole step warms up, because the page cache is empty.
    measure.search({name: database}, queries(0), efs[0])
    steps = []
    for ef in efs:
        steps.append(measure.search({name: database}, queries(ef), ef)[name].figures())
        print(measure.PROGRESS.format(name=name, **steps[-1]), flush=True)
        if steps[-1]["recall"] >= measure.RECALL:
            break
    return steps


def restart_and_sweep(name: str, database: Database, efs: list[int], queries: Queries, limit_mb: int) -> Sweep | str:
    database.stop()
    evict_files(database.folder)
    allowance_mb = interpreter_mb(database.python_module) if database.python_module else 0
    if allowance_mb:
        print(f"  {name}: {allowance_mb} MiB more for Python", flush=True)
    with limits.cgroups(database, database.folder, limit_mb + allowance_mb) as groups:
        database.wrapper = ["sh", "-c", f'{limits.entering(groups)} "$@"', "sh"]
        try:
            with database.cleanup:
                database.reopen(limit_mb)
                steps = sweep(name, database, efs, queries)
                if not limits.oom_kills(groups):
                    return steps
        except (Exception, SystemExit):
            if not limits.oom_kills(groups):
                raise
    print(f"  {name}: {OUT_OF_MEMORY}", flush=True)
    return OUT_OF_MEMORY


def sweeps(databases: dict[str, Database], earlier: dict[str, Sweep], workload: Workload, limit_mb: int) -> dict[str, Sweep | str]:
    """Returns the sweep of each database, or the reason why it has none."""
    workload.rewind()
    queries = functools.cache(lambda ef: workload.new_queries(100))
    results: dict[str, Sweep | str] = {}
    for name, database in databases.items():
        if not database.can_restart:
            print(f"  {name}: {SKIPPED}, because the benchmark did not start this server", flush=True)
            results[name] = SKIPPED
            continue
        try:
            results[name] = restart_and_sweep(name, database, efs_after(earlier[name]), queries, limit_mb)
        except (Exception, SystemExit) as error:
            # The other results of a long run are still worth a report.
            print(f"  {name}: {FAILED}: {error!r}", flush=True)
            results[name] = FAILED
    return results
