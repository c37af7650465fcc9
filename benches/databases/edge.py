"""Qdrant Edge, a library. It runs in a process of its own, so that the benchmark's memory is not counted as its memory."""

import importlib.metadata
import pathlib
import pickle
import subprocess
import sys
from typing import Any

from quiver_server import die_with_parent

from databases.database import Database
from databases.workload import LIMIT, Query


class Edge(Database):
    python_module = "qdrant_edge"

    def start(self) -> None:
        self.version = importlib.metadata.version("qdrant-edge-py")
        self.launch()
        self.call("create", str(self.folder), self.workload.dimensions)

    def launch(self) -> None:
        command = [*self.wrapper, sys.executable, "-P", str(pathlib.Path(__file__).with_name("edge_shard.py"))]
        worker = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, preexec_fn=die_with_parent)
        self.worker, self.pid = self.cleanup.enter_context(worker), worker.pid
        self.cleanup.callback(worker.kill)

    def stop(self) -> None:
        self.call("close_on_disk", str(self.folder), self.workload.dimensions)
        super().stop()

    def reopen(self, memory_mb: int) -> None:
        self.launch()
        self.call("open", str(self.folder))

    def call(self, method: str, *arguments: object) -> Any:
        assert self.worker.stdin and self.worker.stdout
        pickle.dump((method, arguments), self.worker.stdin)
        self.worker.stdin.flush()
        result, self.seconds_in_calls = pickle.load(self.worker.stdout)
        return result

    def load(self) -> None:
        for batch in self.workload.batches(250):
            self.call("upsert", batch.ids, batch.vectors.tolist(), batch.numbers)
        if (indexed := self.call("index")) < self.workload.points:
            raise RuntimeError(f"Qdrant Edge indexed only {indexed} points")

    def search(self, query: Query) -> list[int]:
        return list(self.call("search", query.vector.tolist(), query.numbers, LIMIT, self.ef))

    def cpu_seconds(self) -> float:
        """Counts all threads, but only during the calls of the library. An application would have no pipe to pay for."""
        return float(self.seconds_in_calls)
