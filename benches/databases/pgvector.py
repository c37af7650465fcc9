"""PostgreSQL with pgvector, set up as the sections on performance and filtering in pgvector's README advise."""

import os
import pathlib
import secrets
import struct
import subprocess

import numpy as np
import psycopg  # type: ignore[import-not-found]
from harness import cli, process
from quiver_server import free_ports

from databases.database import Database
from databases.workload import LIMIT, SPACING, Query

# PostgreSQL refuses to run as root.
AS_USER = ["unshare", "--map-user=nobody"] if os.getuid() == 0 else []
COPY_HEADER, COPY_TRAILER = b"PGCOPY\n\xff\r\n\0" + bytes(8), b"\xff\xff"

# The inner product is the cheapest operator, and equals the cosine for vectors of length 1.
DISTANCE = "embedding <#> %b::halfvec"
UNFILTERED = f"SELECT id FROM points ORDER BY {DISTANCE} LIMIT {LIMIT}"
FILTERED = f"SELECT id FROM points WHERE n >= %b AND n < %b ORDER BY {DISTANCE} LIMIT {LIMIT}"
# Adding zero keeps the planner from using the graph, so it finds the few matching rows in the B-tree and compares them all.
NARROW = f"SELECT id FROM points WHERE n >= %b AND n < %b ORDER BY ({DISTANCE}) + 0 LIMIT {LIMIT}"


def halfvec(vector: np.ndarray) -> bytes:
    """Returns the binary form of a `halfvec`: the number of dimensions, an unused field, and the numbers."""
    return struct.pack(">hh", len(vector), 0) + vector.astype(">f2").tobytes()


class Pgvector(Database):
    def start(self) -> None:
        self.programs, self.password = pathlib.Path(cli.shell("scripts/conda postgres")) / "bin", secrets.token_hex()
        (self.folder / "password").write_text(self.password)
        initdb = [*AS_USER, str(self.programs / "initdb"), "-D", "data", "-U", "bench", "-A", "scram-sha-256", "--pwfile", "password"]
        subprocess.run([*initdb, "--no-sync"], cwd=self.folder, check=True, stdout=subprocess.DEVNULL)
        self.launch(self.settings())
        self.connection.execute("CREATE EXTENSION vector; CREATE EXTENSION pg_prewarm")
        versions = "SELECT extversion, current_setting('server_version') FROM pg_extension WHERE extname = 'vector'"
        self.version = "{} on PostgreSQL {}".format(*self.connection.execute(versions).fetchone())
        self.send_arrays_as_halfvec()

    def launch(self, settings: dict[str, object]) -> None:
        (port,) = free_ports(1)
        flags = [f"--{name}={value}" for name, value in settings.items()]
        command = [*self.wrapper, *AS_USER, self.programs / "postgres", "-D", "data", "-h", "127.0.0.1", "-p", port, "-k", "", *flags]
        url = f"postgresql://bench:{self.password}@127.0.0.1:{port}/postgres"
        is_ready = process.succeeds(lambda: psycopg.connect(url).close(), psycopg.OperationalError)
        self.pid = self.cleanup.enter_context(process.running(command, self.folder, is_ready))
        self.connection = self.cleanup.enter_context(psycopg.connect(url, autocommit=True))

    def reopen(self, memory_mb: int) -> None:
        """With less than 1 GB, PostgreSQL's manual advises less than the usual quarter of the memory for the buffers."""
        self.launch(self.settings() | {"shared_buffers": f"{memory_mb * 1024 // 5}kB", "work_mem": "4MB", "maintenance_work_mem": "8MB"})
        self.send_arrays_as_halfvec()

    def settings(self) -> dict[str, object]:
        # This holds the table and the index. A quarter of the machine's memory would only add unused buffer headers to the result.
        memory = f"{128 + (2 * self.workload.vectors.nbytes + 1024 * self.workload.points >> 20)}MB"
        return {
            "shared_buffers": memory,
            "maintenance_work_mem": memory,
            "work_mem": "64MB",
            "max_wal_size": "16GB",
            "random_page_cost": 1.1,
            "max_parallel_maintenance_workers": (os.cpu_count() or 1) - 1,
            # A parallel query costs more CPU time than a serial one.
            "max_parallel_workers_per_gather": 0,
        }

    def send_arrays_as_halfvec(self) -> None:
        class Dumper(psycopg.adapt.Dumper):  # type: ignore[misc]
            format = psycopg.pq.Format.BINARY
            oid = psycopg.types.TypeInfo.fetch(self.connection, "halfvec").oid
            dump = staticmethod(halfvec)

        self.connection.adapters.register_dumper(np.ndarray, Dumper)

    def load(self) -> None:
        execute = self.connection.execute
        execute(f"CREATE TABLE points (id integer, n integer, embedding halfvec({self.workload.dimensions}) STORAGE PLAIN)")
        with self.connection.cursor().copy("COPY points FROM STDIN (FORMAT BINARY)") as copy:
            copy.write(COPY_HEADER)
            for batch in self.workload.batches(1000):
                rows = zip(batch.ids, batch.numbers, map(halfvec, batch.vectors), strict=True)
                copy.write(b"".join(struct.pack(">h5i", 3, 4, id_, 4, n, len(vector)) + vector for id_, n, vector in rows))
            copy.write(COPY_TRAILER)
        execute("ALTER TABLE points ADD PRIMARY KEY (id)")
        execute("CREATE INDEX numbers ON points (n)")
        execute("CREATE INDEX graph ON points USING hnsw (embedding halfvec_ip_ops)")
        # Otherwise this work would be done during the searches, and be counted as theirs.
        execute("VACUUM ANALYZE points")
        execute("CHECKPOINT")
        execute("SELECT pg_prewarm('points'), pg_prewarm('numbers'), pg_prewarm('graph')")

    def set_ef(self, ef: int) -> None:
        self.connection.execute(f"SET hnsw.ef_search = {ef}; SET hnsw.iterative_scan = relaxed_order")

    def search(self, query: Query) -> list[int]:
        if query.numbers is None:
            rows = self.connection.execute(UNFILTERED, [query.vector], prepare=True)
        else:
            is_narrow = len(query.numbers) // SPACING <= self.workload.points // 100
            values = [query.numbers.start, query.numbers.stop, query.vector]
            # The generic plan of a prepared statement assumes a narrow range, so a wide one is planned for its values.
            rows = self.connection.execute(NARROW if is_narrow else FILTERED, values, prepare=is_narrow)
        return [id_ for (id_,) in rows]
