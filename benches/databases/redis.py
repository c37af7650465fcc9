"""The vector sets of Redis 8. The Redis Query Engine, which also searches vectors, is not in conda-forge's package."""

import json
import pathlib

import redis  # type: ignore[import-not-found]
from harness import cli, process
from quiver_server import free_ports

from databases.database import Database
from databases.workload import LIMIT, Query


class Redis(Database):
    """Stores 32-bit vectors, because a vector set cannot rescore quantized ones."""

    quantization = "NOQUANT"

    def start(self) -> None:
        (port,) = free_ports(1)
        program = pathlib.Path(cli.shell("scripts/conda redis")) / "bin" / "redis-server"
        self.client = redis.Redis("127.0.0.1", port, protocol=2, socket_timeout=None, retry=None)
        command = [*self.wrapper, program, "--bind", "127.0.0.1", "--port", port, "--save", ""]
        self.pid = self.cleanup.enter_context(process.running(command, self.folder, process.succeeds(self.client.ping, redis.RedisError)))
        self.cleanup.callback(self.client.close)
        self.version = self.client.info("server")["redis_version"]

    def stop(self) -> None:
        self.client.save()
        super().stop()

    def reopen(self, memory_mb: int) -> None:
        """A vector set is always in memory. `QuantizedRedis` has the setting that makes it smaller."""
        self.start()

    def load(self) -> None:
        for batch in self.workload.batches(500):
            pipeline = self.client.pipeline(transaction=False)
            for id_, vector, n in zip(batch.ids, batch.vectors, batch.numbers, strict=True):
                attributes = json.dumps({"n": n})
                pipeline.execute_command("VADD", "points", "FP32", vector.tobytes(), id_, self.quantization, "SETATTR", attributes)
            pipeline.execute()

    def search(self, query: Query) -> list[int]:
        # Without NOTHREAD, Redis hands each search to another thread, which costs more CPU time.
        command = ["VSIM", "points", "FP32", query.vector.tobytes(), "COUNT", LIMIT, "EF", self.ef, "NOTHREAD"]
        if query.numbers is not None:
            # By default, a search gives up after 100 candidates per result, which is too early for a narrow filter.
            command += ["FILTER", f".n >= {query.numbers.start} and .n < {query.numbers.stop}", "FILTER-EF", self.workload.points]
        return list(map(int, self.client.execute_command(*command)))


class QuantizedRedis(Redis):
    """Stores only 8-bit vectors, which is the default."""

    quantization = "Q8"
