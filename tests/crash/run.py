"""The crash test: kills a server by SIGKILL at random moments under concurrent writes, and checks its data after each restart.

    python tests/crash/run.py --kills 50 --seed 1
    python tests/crash/run.py --on-disk --points 40000          an inverted file and a field index on disk, with frequent checkpoints
    python tests/crash/run.py --loading                         the writes and the kill follow a start at once, while vectors are loaded
    python tests/crash/run.py --uncached                        a graph whose vectors are read from the database, as in a large shard
    sudo python tests/crash/run.py --power                      each kill is a power cut: what was not synced is lost

Each writer has its own ids and sends one `wait=true` request at a time. Every change has a new serial number, and the vector of
a point is computed from its id and serial. So the test knows the last acknowledged state of every point, and the states that
an interrupted request may have left. Changes of a point are atomic, batches are not: their points may be on two shards.

After each restart it checks all points of the server:
 - no acknowledged write is lost or undone;
 - no point is partly written: vector and payload have the same serial;
 - no point or value was never written;
 - with --on-disk, the field index has files, and counts the points of each tag;
 - exact search equals brute force, and recall@10 of the index is the same as before the kill.
"""

import argparse
import collections
import contextlib
import dataclasses
import http.client
import json
import os
import pathlib
import random
import secrets
import signal
import statistics
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Iterator

sys.path[:0] = [str(pathlib.Path(__file__).resolve().parents[1] / folder) for folder in ("clients", "cluster")]

import numpy as np  # noqa: E402
from node import Disk  # noqa: E402
from quiver_server import Server, ServerError  # noqa: E402

COLLECTION = "crash"
SHARDS = 2
WRITERS = 8
#: On disk the numbers of a vector are repeated: short vectors have no codes.
DIM, DIM_ON_DISK = 16, 64
#: Such vectors take a while to load, and their codes have two parts.
DIM_LOADING = 256
#: Such vectors are stored in blob files.
DIM_UNCACHED = 272
K = 10
QUERIES = 200
#: Small enough to detect a worse graph, large enough to tolerate the changes of a burst.
HNSW_EF = 32
#: How much recall a restart may lose.
RECALL_LOSS_MAX = 0.005
#: The longest burst of writes before a kill, and the share of kills during a start.
BURST_SECONDS_MAX, LOADING_BURST_SECONDS_MAX = 1.0, 0.1
KILL_WHILE_STARTING = 0.15
#: Time for indexing all vectors: at first, and between two kills. The second is short, so that kills interrupt indexing.
INDEX_SECONDS_MAX, INDEX_SECONDS = 60, 1
FAILURES_SHOWN = 10
#: For each kill that was asked for. Bursts may all be short by chance: then up to so many more kills follow.
WRITES_PER_KILL_MIN, MORE_KILLS_MAX = 10, 10
#: Every point has these beside its serial, so that their index is large enough for files.
COMMON_TAGS = range(-31, 0)
SPREAD = np.sqrt(np.arange(2, 2 + DIM, dtype=np.float64))


def vectors(ids, serials, dim):
    """The vectors of these ids in these versions, one per row."""
    ids, serials = np.asarray(ids, dtype=np.float64), np.asarray(serials, dtype=np.float64)
    phase = np.outer(ids, SPREAD * 7.13) + np.outer(serials, SPREAD[::-1] * 3.57)
    return np.tile(np.sin(phase).astype(np.float32), dim // DIM)


@dataclasses.dataclass(frozen=True)
class State:
    """An existing point: the serials of its last upsert and of its last mark since then."""

    serial: int
    mark: int | None = None

    @property
    def payload(self):
        return {"serial": self.serial, "tags": [self.serial, *COMMON_TAGS]} | ({} if self.mark is None else {"mark": self.mark})


class Connection:
    """A keep-alive connection for JSON requests."""

    def __init__(self, port):
        self.connection = http.client.HTTPConnection("127.0.0.1", port, timeout=60)

    def call(self, method, path, body=None):
        content = None if body is None else json.dumps(body).encode()
        self.connection.request(method, f"/collections/{COLLECTION}{path}", content, {"Content-Type": "application/json"})
        answer = self.connection.getresponse()
        content = json.loads(answer.read())
        if answer.status != 200:
            raise ApiError(f"{method} {path}: {answer.status} {content}")
        return content["result"]

    def close(self):
        self.connection.close()


class ApiError(Exception):
    """The server answered with an error."""


class Writer:
    """Changes its own ids, one acknowledged request at a time, until the connection breaks."""

    def __init__(self, at, ids, rng, dim):
        self.at, self.ids, self.random, self.dim = at, ids, rng, dim
        self.known = {}
        #: States between the operations of the latest request, by id.
        self.between = {}
        #: States that an interrupted request may have left, by id.
        self.uncertain = {}
        self.next_serial = at
        self.requests = self.changes = 0
        self.error = None

    def serial(self):
        self.next_serial += WRITERS
        return self.next_serial

    def request(self):
        """The next request and the states after it."""
        existing = [point for point in self.ids if point in self.known]
        kind = self.random.choices(["upsert", "delete", "mark", "both"], [6, 1, 3, 2])[0]
        if kind == "upsert" or len(existing) < len(self.ids) // 4:
            return self.upsert(self.random.sample(self.ids, self.random.randint(1, 24)))
        chosen = self.random.sample(existing, self.random.randint(1, 6))
        if kind == "delete":
            return ("POST", "/points/delete", {"points": chosen}), dict.fromkeys(chosen)
        if kind == "mark":
            serial = self.serial()
            after = {point: State(self.known[point].serial, serial) for point in chosen}
            return ("POST", "/points/payload", {"payload": {"mark": serial}, "points": chosen}), after
        (_, _, body), after = self.upsert(chosen)
        serial = self.serial()
        marks = {"set_payload": {"payload": {"mark": serial}, "points": chosen}}
        # A crash may happen between the two operations.
        self.between = {point: [state] for point, state in after.items()}
        return ("POST", "/points/batch", {"operations": [{"upsert": body}, marks]}), {
            point: State(state.serial, serial) for point, state in after.items()
        }

    def upsert(self, chosen):
        serial = self.serial()
        after = {point: State(serial) for point in chosen}
        points = [
            {"id": point, "vector": vector.tolist(), "payload": after[point].payload}
            for point, vector in zip(chosen, vectors(chosen, [serial] * len(chosen), self.dim))
        ]
        return ("PUT", "/points", {"points": points}), after

    def run(self, port):
        connection = Connection(port)
        try:
            while True:
                self.between = {}
                (method, path, body), after = self.request()
                self.uncertain = {point: [*self.between.get(point, []), state] for point, state in after.items()}
                connection.call(method, f"{path}?wait=true", body)
                self.confirm(after)
                self.requests += 1
                self.changes += len(after)
        except (OSError, http.client.HTTPException, json.JSONDecodeError):
            pass  # the server was killed
        except Exception as error:
            self.error = repr(error)
        finally:
            connection.close()

    def confirm(self, states):
        """Records acknowledged states."""
        for point, state in states.items():
            if state is None:
                self.known.pop(point, None)
            else:
                self.known[point] = state
        self.uncertain = {}

    def allowed(self, point):
        """The states that the point may have after a restart."""
        return [self.known.get(point), *self.uncertain.get(point, [])]


@contextlib.contextmanager
def own_disk() -> Iterator[Disk]:
    with tempfile.TemporaryDirectory(prefix="quiver-test-") as folder:
        disk = Disk(pathlib.Path(folder) / "disk.img", pathlib.Path(folder) / "disk")
        with contextlib.closing(disk):
            yield disk


class Crash:
    def __init__(self, server, points, seed, on_disk, disk, loading, uncached):
        self.server, self.on_disk, self.disk, self.loading = server, on_disk, disk, loading
        self.dim = DIM_ON_DISK if on_disk else DIM_LOADING if loading else DIM_UNCACHED if uncached else DIM
        self.uncached, self.kills_while_loading = uncached, 0
        self.random = random.Random(seed)
        self.writers = [Writer(at, list(range(at, points, WRITERS)), random.Random(seed * 1000 + at), self.dim) for at in range(WRITERS)]
        self.point_count = points
        self.queries = vectors(np.arange(QUERIES) + 10**6, np.arange(QUERIES), self.dim)
        self.failures = []
        self.restarts = []

    def write_count(self) -> int:
        """Of those that were acknowledged."""
        return sum(writer.requests for writer in self.writers)

    def load(self):
        """Writes all points before the first kill."""
        connection = Connection(self.server.http_port)
        vector = {"size": self.dim, "distance": "Euclid", "on_disk": self.on_disk}
        index = {"on_disk": self.on_disk, "full_scan_threshold": 10} if self.on_disk or self.uncached else {}
        connection.call("PUT", "", {"vectors": vector, "hnsw_config": index, "shard_number": SHARDS})
        if self.on_disk:
            schema = {"type": "integer", "range": False, "on_disk": True}
            connection.call("PUT", "/index?wait=true", {"field_name": "tags", "field_schema": schema})
        for writer in self.writers:
            for at in range(0, len(writer.ids), 256):
                (method, path, body), after = writer.upsert(writer.ids[at : at + 256])
                connection.call(method, f"{path}?wait=true", body)
                writer.confirm(after)
        connection.close()
        self.wait_for_index(INDEX_SECONDS_MAX)

    def wait_for_index(self, seconds):
        """Waits up to so many seconds until all vectors are indexed. Returns the share of those that are."""
        connection = Connection(self.server.http_port)
        deadline = time.monotonic() + seconds
        while True:
            info = connection.call("GET", "")
            share = info["indexed_vectors_count"] / max(1, info["points_count"])
            if share >= 1 or time.monotonic() > deadline:
                connection.close()
                return share
            time.sleep(0.02)

    def burst(self):
        """Runs all writers until the server is killed."""
        if self.loading:
            self.kill()
            self.server.start()
        threads = [threading.Thread(target=writer.run, args=(self.server.http_port,), daemon=True) for writer in self.writers]
        for thread in threads:
            thread.start()
        time.sleep(self.random.uniform(0, LOADING_BURST_SECONDS_MAX if self.loading else BURST_SECONDS_MAX))
        self.kills_while_loading += self.loading and self.is_loading()
        self.kill()
        for thread in threads:
            thread.join()

    def is_loading(self) -> bool:
        with urllib.request.urlopen(f"http://127.0.0.1:{self.server.http_port}/metrics") as response:
            return b"\nquiver_vectors_not_loaded 0\n" not in response.read()

    def kill(self) -> None:
        if self.disk:
            # Stopped first: the kernel may report success for a sync that the cut interrupts.
            self.server.process.send_signal(signal.SIGSTOP)
            os.waitid(os.P_PID, self.server.process.pid, os.WSTOPPED)
            self.disk.cut_power()
        self.server.kill()
        if self.disk:
            self.disk.unmount()
            self.disk.mount()

    def restart(self):
        """Starts the server again, and sometimes kills it during the start. Returns the number of these kills."""
        kills = 0
        while self.random.random() < KILL_WHILE_STARTING:
            self.server.spawn()
            time.sleep(self.random.uniform(0, 0.3))
            self.kill()
            kills += 1
        self.server.start()
        self.restarts.append(self.server.start_seconds)
        return kills

    def read_all(self):
        connection = Connection(self.server.http_port)
        held, offset = {}, None
        while True:
            page = connection.call("POST", "/points/scroll", {"limit": 2000, "offset": offset, "with_payload": True, "with_vector": True})
            for point in page["points"]:
                held[point["id"]] = (point["payload"], point["vector"])
            if (offset := page["next_page_offset"]) is None:
                connection.close()
                return held

    def add_failure(self, text):
        self.failures.append(text)
        if len(self.failures) <= FAILURES_SHOWN:
            print(f"  FAILURE: {text}", flush=True)

    def check_points(self):
        """Compares every point with its allowed states, and records what was found."""
        held = self.read_all()
        owners = {point: writer for writer in self.writers for point in writer.ids}
        for point in held.keys() - owners.keys():
            self.add_failure(f"unexpected: point {point} was never written")
        whole = [(point, *held[point]) for point in held if point in owners and isinstance(held[point][0].get("serial"), int)]
        expected = vectors([point for point, _, _ in whole], [payload["serial"] for _, payload, _ in whole], self.dim)
        actual = np.array([vector for _, _, vector in whole], dtype=np.float32).reshape(len(whole), self.dim)
        matches = dict(zip((point for point, _, _ in whole), np.abs(expected - actual).max(axis=1, initial=0) < 1e-6))
        for point, writer in owners.items():
            found = None
            if point in held:
                payload = held[point][0]
                found = State(payload.get("serial"), payload.get("mark"))
                if found.payload != payload or not matches.get(point, False):
                    self.add_failure(f"partly written: point {point} has payload {payload} and the vector of another version")
            allowed = writer.allowed(point)
            if found not in allowed:
                kind = "lost" if found is None else "undone or unexpected"
                self.add_failure(f"{kind}: point {point} is {found}, last acknowledged {allowed[0]}, interrupted {allowed[1:]}")
            if found is None:
                writer.known.pop(point, None)
            else:
                writer.known[point] = found
        for writer in self.writers:
            writer.uncertain = {}
            if writer.error:
                self.add_failure(f"a writer stopped: {writer.error}")
                writer.error = None
        if self.on_disk:
            self.check_field_index(collections.Counter(tag for _, payload, _ in whole for tag in payload["tags"]))

    def check_field_index(self, counts: collections.Counter[int]) -> None:
        with contextlib.closing(Connection(self.server.http_port)) as connection:
            hits = connection.call("POST", "/facet", {"key": "tags", "limit": len(counts) + 1, "exact": True})["hits"]
            (index,) = (part for part in connection.call("GET", "/memory")["components"] if part["name"] == "tags")
        if not index["disk_bytes"]:
            self.add_failure(f"the field index has no files: {index}")
        if wrong := {(hit["value"], hit["count"]) for hit in hits} ^ set(counts.items()):
            self.add_failure(f"the field index and the payloads differ in these tags and counts: {sorted(wrong)[:FAILURES_SHOWN]}")

    def recall(self):
        """Recall@10 of the index. Also compares exact search with brute force."""
        known = sorted((point, state.serial) for writer in self.writers for point, state in writer.known.items())
        ids, base = np.array([point for point, _ in known]), vectors(*zip(*known), self.dim).astype(np.float64)
        connection = Connection(self.server.http_port)
        approximate = self.search(connection, {"hnsw_ef": HNSW_EF})
        exact = self.search(connection, {"exact": True})
        connection.close()
        found = 0
        for query, near, true in zip(self.queries.astype(np.float64), approximate, exact):
            distances = np.sqrt(((base - query) ** 2).sum(axis=1))
            order = np.argsort(distances)[:K]
            scores = [hit["score"] for hit in true]
            if len(scores) != K or not np.allclose(scores, distances[order], rtol=1e-4, atol=1e-6):
                self.add_failure(f"exact search found {[hit['id'] for hit in true]} instead of {ids[order].tolist()}")
            found += len({hit["id"] for hit in near} & set(ids[order].tolist()))
        return found / (K * len(self.queries))

    def search(self, connection, params):
        searches = [{"query": query.tolist(), "limit": K, "params": params, "with_payload": False} for query in self.queries]
        return [answer["points"] for answer in connection.call("POST", "/points/query/batch", {"searches": searches})]


def main():
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("--kills", type=int, default=50)
    parser.add_argument("--seed", type=int, default=None, help="default: a new one each time")
    parser.add_argument("--points", type=int, default=5000)
    parser.add_argument("--on-disk", action="store_true", help="keep vectors, their index and a field index on disk")
    parser.add_argument("--loading", action="store_true", help="write and kill while the vectors are loaded after a start")
    parser.add_argument("--uncached", action="store_true", help="keep no copies of the vectors in memory")
    parser.add_argument("--power", action="store_true", help="cut the power of a file system of its own with each kill")
    parser.add_argument("--binary", help="default: $QUIVER_BINARY, or the newest build")
    arguments = parser.parse_args()
    seed = secrets.randbits(32) if arguments.seed is None else arguments.seed
    print(f"crash test: seed {seed}, {arguments.kills} kills, {arguments.points} points on {SHARDS} shards, {WRITERS} writers", flush=True)

    passed = failed = kills = 0
    settings = {"STORAGE__CHECKPOINT_INTERVAL_S": 1} if arguments.on_disk or arguments.loading or arguments.uncached else {}
    settings |= {"STORAGE__VECTOR_CACHE_MB": 0} if arguments.uncached else {}
    with (
        own_disk() if arguments.power else contextlib.nullcontext() as disk,
        Server(arguments.binary, disk and disk.folder / "storage", settings) as server,
    ):
        crash = Crash(server, arguments.points, seed, arguments.on_disk, disk, arguments.loading, arguments.uncached)
        crash.load()
        before = crash.recall()
        print(f"  loaded: recall@{K} {before:.4f}", flush=True)
        writes_min = (1 if arguments.loading else WRITES_PER_KILL_MIN) * arguments.kills
        while kills < arguments.kills + (MORE_KILLS_MAX if crash.write_count() < writes_min else 0):
            failures, requests = len(crash.failures), crash.write_count()
            crash.burst()
            try:
                kills += 1 + crash.restart()
                crash.check_points()
                after = crash.recall()
                share = crash.wait_for_index(INDEX_SECONDS)
                settled = crash.recall()
            except (ServerError, OSError, http.client.HTTPException) as error:
                ended = server.process.poll()
                crash.add_failure(f"the server did not start or answer: {error!r}, exit code {ended}\n{server.log_tail()}")
                failed += 1
                break
            if after < before - RECALL_LOSS_MAX:
                crash.add_failure(f"recall@{K} fell from {before:.4f} to {after:.4f}")
            before = settled
            acknowledged = crash.write_count() - requests
            good = len(crash.failures) == failures
            passed, failed = passed + good, failed + (not good)
            print(
                f"  kill {kills}: {acknowledged} writes acknowledged, ready {server.start_seconds:.3f} s after exec, "
                f"recall@{K} {after:.4f}, then {share:.0%} in the graph{'' if good else '  FAILED'}",
                flush=True,
            )
        writes, changes = crash.write_count(), sum(writer.changes for writer in crash.writers)
        crash.restarts = crash.restarts or [float("nan")]
        print(
            f"{kills} kills, {writes} acknowledged writes ({changes} point changes), "
            f"restart to ready p50 {statistics.median(crash.restarts):.3f} s, max {max(crash.restarts):.3f} s, {len(crash.failures)} failures"
        )
    if arguments.loading:
        print(f"{crash.kills_while_loading} kills came while vectors were being loaded")
    if writes < writes_min:
        print("too few writes for a result")
        failed += 1
    print(f"{passed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
