"""Chroma's single-node server, with its default index settings."""

import importlib.metadata
import pathlib
import sys

import chromadb  # type: ignore[import-not-found]
from harness import process
from quiver_server import free_ports

from databases.database import Database
from databases.workload import LIMIT, Query


class Chroma(Database):
    python_module = "chromadb.cli.cli"

    def start(self) -> None:
        self.version = importlib.metadata.version("chromadb")
        self.restart()

    def restart(self) -> None:
        self.stop()
        (port,) = free_ports(1)

        def connect() -> None:
            self.client = chromadb.HttpClient("127.0.0.1", port, settings=chromadb.Settings(anonymized_telemetry=False))

        command = [pathlib.Path(sys.executable).with_name("chroma"), "run", "--path", "data", "--host", "127.0.0.1", "--port", port]
        is_ready, variables = process.succeeds(connect, ValueError), {"ANONYMIZED_TELEMETRY": "False"}
        self.pid = self.cleanup.enter_context(process.running([*self.wrapper, *command], self.folder, is_ready, variables))

    def reopen(self, memory_mb: int) -> None:
        """Chroma always holds the whole index of a collection in memory."""
        self.restart()
        self.collection = self.client.get_collection("points", embedding_function=None)

    def load(self) -> None:
        # Chroma indexes every metadata field by itself.
        configuration = {"hnsw": {"space": "ip"}}
        self.collection = self.client.create_collection("points", configuration=configuration, embedding_function=None)
        for batch in self.workload.batches(250):
            self.collection.add(list(map(str, batch.ids)), batch.vectors, [{"n": n} for n in batch.numbers])

    def set_ef(self, ef: int) -> None:
        """A new `ef_search` takes effect only when the server loads the index again."""
        self.collection.modify(configuration={"hnsw": {"ef_search": ef}})
        self.restart()
        self.collection = self.client.get_collection("points", embedding_function=None)

    def search(self, query: Query) -> list[int]:
        where = None
        if query.numbers is not None:
            where = {"$and": [{"n": {"$gte": query.numbers.start}}, {"n": {"$lt": query.numbers.stop}}]}
        return list(map(int, self.collection.query([query.vector], n_results=LIMIT, where=where, include=[])["ids"][0]))
