"""The servers that speak Qdrant's protocol, over gRPC: Quiver, and a Qdrant server that the user supplies."""

import os
import secrets
import subprocess
import time
import urllib.parse
from typing import Any

import grpc  # type: ignore[import-untyped]
import qdrant_client.grpc
from harness import cli, process
from quiver_server import free_ports

from databases.database import Database
from databases.workload import LIMIT, Query

#: The client's generated messages and stubs. Its high-level methods would add their own time to the latencies.
api: Any = qdrant_client.grpc


class Server(Database):
    #: The settings of the collection that differ from the defaults.
    collection_settings: dict[str, object] = {}

    def launch(self, command: list[str], prefix: str, settings: dict[str, object]) -> None:
        http_port, grpc_port = free_ports(2)
        settings = settings | {"SERVICE__HOST": "127.0.0.1", "SERVICE__HTTP_PORT": http_port, "SERVICE__GRPC_PORT": grpc_port}
        variables = {f"{prefix}__{name}": value for name, value in settings.items()}
        self.connect(f"127.0.0.1:{grpc_port}")
        is_ready = process.succeeds(self.reported_version, grpc.RpcError)
        self.pid = self.cleanup.enter_context(process.running([*self.wrapper, *command], self.folder, is_ready, variables))
        # A server waits for open connections when it stops.
        self.cleanup.callback(self.channel.close)

    def connect(self, address: str) -> None:
        self.channel = grpc.insecure_channel(address, [("grpc.enable_http_proxy", 0)])
        self.collections, self.points = api.CollectionsStub(self.channel), api.PointsStub(self.channel)

    def reported_version(self) -> str:
        return str(api.QdrantStub(self.channel).HealthCheck(api.HealthCheckRequest(), timeout=10).version)

    def reopen(self, memory_mb: int) -> None:
        self.start()
        self.wait_for_index()

    def load(self) -> None:
        self.name = f"bench-databases-{secrets.token_hex(4)}"
        vectors = {"params": {"size": self.workload.dimensions, "distance": api.Cosine}}
        self.collections.Create(api.CreateCollection(collection_name=self.name, vectors_config=vectors, **self.collection_settings))
        if not self.can_restart:
            self.cleanup.callback(process.succeeds(self.delete, grpc.RpcError))
        params = {"integer_index_params": {"lookup": False, "range": True}}
        index = {"field_name": "n", "field_type": api.FieldTypeInteger, "field_index_params": params}
        self.points.CreateFieldIndex(api.CreateFieldIndexCollection(collection_name=self.name, wait=True, **index))
        for batch in self.workload.batches(250):
            request = api.UpsertPoints(collection_name=self.name, wait=True)
            for id_, vector, n in zip(batch.ids, batch.vectors.tolist(), batch.numbers, strict=True):
                point = request.points.add()
                point.id.num, point.payload["n"].integer_value = id_, n
                point.vectors.vector.dense.data.extend(vector)
            self.points.Upsert(request)
        self.build_index()

    def build_index(self) -> None:
        self.wait_for_index()

    def wait_for_index(self) -> None:
        """A collection can be green for a moment before its indexing begins, so the count is checked too."""
        while True:
            info = self.collections.Get(api.GetCollectionInfoRequest(collection_name=self.name)).result
            if info.status == api.Red:
                raise RuntimeError(f"indexing failed: {info.optimizer_status.error}")
            if info.status == api.Green and info.indexed_vectors_count >= self.workload.points:
                return
            time.sleep(0.2)

    def delete(self) -> None:
        self.collections.Delete(api.DeleteCollection(collection_name=self.name), timeout=process.TIMEOUT_S)

    def search_settings(self) -> dict[str, object]:
        return {"hnsw_ef": self.ef}

    def search(self, query: Query) -> list[int]:
        request = api.QueryPoints(collection_name=self.name, limit=LIMIT, params=self.search_settings())
        request.query.nearest.dense.data.extend(query.vector.tolist())
        if query.numbers is not None:
            request.filter.must.add(field={"key": "n", "range": {"gte": query.numbers.start, "lt": query.numbers.stop}})
        return [hit.id.num for hit in self.points.Query(request).result]


class Quiver(Server):
    """Runs with its default settings."""

    def start(self) -> None:
        binary = str(cli.default_binary())
        self.launch([binary, "serve"], "QUIVER", {})
        self.version = subprocess.check_output([binary, "--version"], text=True).split()[1]


class Qdrant(Server):
    """Has the same settings as Qdrant Edge, and builds its graph after the upload."""

    collection_settings = {
        "quantization_config": {"scalar": {"type": api.Int8, "always_ram": True}},
        "optimizers_config": {"default_segment_number": 1, "max_segment_size": 50_000_000, "indexing_threshold": 0},
    }

    def start(self) -> None:
        if binary := os.environ.get("QDRANT_BINARY"):
            self.launch([binary], "QDRANT", {"TELEMETRY_DISABLED": "true"})
        else:
            self.connect(urllib.parse.urlsplit(os.environ["QDRANT_GRPC_URL"]).netloc)
            self.cleanup.callback(self.channel.close)
            self.pid, self.can_restart = int(os.environ["QDRANT_PID"]), False
        self.version = self.reported_version()

    def build_index(self) -> None:
        self.collections.Update(api.UpdateCollection(collection_name=self.name, optimizers_config={"indexing_threshold": 1}))
        super().build_index()

    def stop(self) -> None:
        self.collections.Update(api.UpdateCollection(collection_name=self.name, vectors_config={"params": {"on_disk": True}}))
        # The collection stays green until the optimizer begins to rewrite the segments.
        time.sleep(1)
        self.wait_for_index()
        super().stop()

    def search_settings(self) -> dict[str, object]:
        return super().search_settings() | {"quantization": {"rescore": True, "oversampling": self.ef / LIMIT}}
