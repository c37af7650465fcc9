"""Loads the databases one after the other, and lets them search in turns."""

import dataclasses
import statistics
import time

from harness import usage

from databases.database import Database
from databases.workload import EFS, LIMIT, Query, Workload

RECALL = 0.99
WARM_UP, TURN = 30, 100
#: A database that has used this much CPU time at one `ef` skips its remaining turns.
STEP_SECONDS = 4.0
#: A database is idle when it uses less than this share of a core.
IDLE, IDLE_TIMEOUT_S = 0.02, 60
PROGRESS = "  {name}: ef {ef}, recall {recall:.4f}, {cpu_ms:.2f} ms"


@dataclasses.dataclass
class Step:
    """The searches at one `ef`."""

    ef: int
    found: int = 0
    cpu_seconds: float = 0.0
    latencies: list[float] = dataclasses.field(default_factory=list)

    def figures(self) -> dict[str, float]:
        queries = len(self.latencies)
        return {
            "ef": self.ef,
            "queries": queries,
            "recall": self.found / (LIMIT * queries),
            "cpu_ms": 1000 * self.cpu_seconds / queries,
            "latency_ms": 1000 * statistics.median(self.latencies),
        }


def wait_until_idle(database: Database) -> None:
    for _ in range(IDLE_TIMEOUT_S):
        before = database.cpu_seconds()
        time.sleep(1)
        if database.cpu_seconds() - before < IDLE:
            break


def load(database: Database) -> dict[str, float]:
    """The CPU time includes the work that the database continues in the background."""
    cpu_before, began = database.cpu_seconds(), time.monotonic()
    database.load()
    wall_seconds = time.monotonic() - began
    wait_until_idle(database)
    memory = sum(usage.memory_mib(database.pid).values())
    return {"cpu_s": database.cpu_seconds() - cpu_before, "wall_s": wall_seconds, "memory_mib": memory}


def take_turn(database: Database, queries: list[Query], step: Step) -> None:
    before = database.cpu_seconds()
    for query in queries:
        began = time.perf_counter()
        ids = database.search(query)
        step.latencies.append(time.perf_counter() - began)
        step.found += len(query.neighbors.intersection(ids[:LIMIT]))
    step.cpu_seconds += database.cpu_seconds() - before


def search(databases: dict[str, Database], queries: list[Query], ef: int) -> dict[str, Step]:
    """Short turns spread any change of the machine's speed over all databases."""
    steps = {name: Step(ef) for name in databases}
    for database in databases.values():
        database.set_ef(ef)
        take_turn(database, queries[:WARM_UP], Step(ef))
    for first in range(WARM_UP, len(queries), TURN):
        for name, database in databases.items():
            if steps[name].cpu_seconds < STEP_SECONDS:
                take_turn(database, queries[first : first + TURN], steps[name])
    return steps


def is_finished(recalls: list[float]) -> bool:
    """A sweep ends when it is clearly above the target, or when three larger values of `ef` have brought no gain."""
    is_above = recalls[-1] >= 0.995 or sum(recall >= RECALL for recall in recalls) >= 2
    return is_above or len(recalls) > 3 and max(recalls[-3:]) <= max(recalls[:-3]) + 0.001


def sweep(databases: dict[str, Database], workload: Workload, percent: int) -> dict[str, list[dict[str, float]]]:
    """Returns the figures of each database by growing `ef`, with a filter that keeps this percentage of the points."""
    sweeps: dict[str, list[dict[str, float]]] = {name: [] for name in databases}
    for ef in EFS:
        for name, step in search(databases, workload.new_queries(percent), ef).items():
            sweeps[name].append(step.figures())
            print(PROGRESS.format(name=name, **sweeps[name][-1]), flush=True)
        databases = {name: one for name, one in databases.items() if not is_finished([step["recall"] for step in sweeps[name]])}
        if not databases:
            break
    return sweeps
