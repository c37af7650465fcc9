#!/usr/bin/env python3
"""What thousands of tiny collections cost, such as programs make for each user, file or conversation.

    scripts/bench-collections [300 2000 10000]          # on a node that is alone
    scripts/bench-collections --nodes 3 [2000]          # with a replica of each on three nodes

Each number is a fresh server, or cluster, with so many collections of three points. The first and the last 200 are made by one
client, those between by several. Servers and clients share the machine, so processor time says more than latencies do.
"""

import argparse
import concurrent.futures
import dataclasses
import http.client
import itertools
import json
import os
import pathlib
import random
import re
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Sequence

from overload import Node, cluster

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "tests" / "clients"))

from quiver_server import ServerError  # noqa: E402

DIM, POINTS = 128, 3
#: Collections, or calls, of which a latency is shown.
SAMPLE = 200
LISTS, LONE_KILLS = 5, 5
#: After a start, until memory is measured and until leaders are spread.
START_S, SPREAD_S = 5, 20
RETRY_S = 0.02
#: Of a figure in the table.
WIDTH = 40
#: Any of them will do, and the clients should cost little.
VECTORS = [[round(random.gauss(0, 1), 4) for _ in range(DIM)] for _ in range(100)]


class CallError(Exception):
    """A call failed, or its answer lacks something."""


class Caller:
    """A connection that is kept, and calls over it, by default with the server's own key."""

    def __init__(self, server: Node, timeout_s: float) -> None:
        self.key = server.settings.get("SERVICE__API_KEY", "")
        self.connection = http.client.HTTPConnection("127.0.0.1", server.http_port, timeout=timeout_s)

    def call(self, method: str, path: str, body: object = None, key: str | None = None) -> object:
        """The result."""
        try:
            content = None if body is None else json.dumps(body)
            self.connection.request(method, path, content, {"content-type": "application/json", "api-key": key or self.key})
            answer = self.connection.getresponse()
            text = answer.read()
        except (OSError, http.client.HTTPException) as error:
            self.connection.close()
            raise CallError(f"{method} {path}: {error!r}") from error
        if answer.status != 200:
            raise CallError(f"{method} {path}: {answer.status} {text.decode(errors='replace')}")
        return json.loads(text)["result"]

    def search(self, collection: str, points: int = POINTS, key: str | None = None, **more: object) -> None:
        """Fails unless so many points are found: all that the collection has, or the tenant."""
        query = {"query": random.choice(VECTORS), "limit": points + 1, **more}
        found = len(self.call("POST", f"/collections/{collection}/points/query", query, key)["points"])
        if found != points:
            raise CallError(f"a search of {collection} found {found} points instead of {points}")


def name(number: int) -> str:
    return f"chat-{number}"


def make(caller: Caller, number: int, replicas: int = 1, points: int = POINTS) -> None:
    """A collection with its points."""
    settings = {"vectors": {"size": DIM, "distance": "Cosine"}, "replication_factor": replicas}
    caller.call("PUT", f"/collections/{name(number)}", settings)
    lines = [{"id": point, "vector": random.choice(VECTORS), "payload": {"text": f"line {point}"}} for point in range(points)]
    caller.call("PUT", f"/collections/{name(number)}/points?wait=true", {"points": lines})


def search(caller: Caller, number: int) -> None:
    caller.search(name(number))


def drop(caller: Caller, number: int) -> None:
    caller.call("DELETE", f"/collections/{name(number)}")


@dataclasses.dataclass
class Done:
    """What became of some calls. `done`: the numbers of those that succeeded, whose `seconds` are in the same order."""

    done: list[int] = dataclasses.field(default_factory=list)
    seconds: list[float] = dataclasses.field(default_factory=list)
    errors: list[str] = dataclasses.field(default_factory=list)
    cpu_s: float = 0
    peak_kb: int = 0

    def __str__(self) -> str:
        if not self.seconds:
            return f"none of {len(self.errors)}: {self.errors[0][:300]}" if self.errors else "none in time"
        text = f"{spread(self.seconds)} / {self.cpu_s / len(self.seconds) * 1e3:.2f}"
        return text + (f", {len(self.errors)} failed: {self.errors[0][:300]}" if self.errors else "")


def spread(seconds: Sequence[float]) -> str:
    """The median and the 99th percentile in ms."""
    return f"{statistics.median(seconds) * 1e3:.2f} / {sorted(seconds)[len(seconds) * 99 // 100] * 1e3:.2f}"


def run(
    servers: Sequence[Node], job: Callable[[Caller, int], None], numbers: Iterable[int], limit_s: float, clients: int = 1
) -> Done:
    """Does the job for each of the numbers, one client after the other or several at once, until the time is over."""
    result, until, left = Done(), time.monotonic() + limit_s, iter(numbers)

    def work(client: int) -> None:
        server = servers[client % len(servers)]
        caller = Caller(server, limit_s)
        # Each number goes to one client.
        for number in left:
            if time.monotonic() > until:
                break
            began = time.perf_counter()
            try:
                job(caller, number)
            except CallError as error:
                result.errors.append(str(error))
                continue
            result.seconds.append(time.perf_counter() - began)
            result.done.append(number)
            result.peak_kb = max(result.peak_kb, memory_kb(server))
        caller.connection.close()

    before = sum(server.cpu_time() for server in servers)
    with concurrent.futures.ThreadPoolExecutor(clients) as pool:
        list(pool.map(work, range(clients)))
    result.cpu_s = sum(server.cpu_time() for server in servers) - before
    return result


def status(path: pathlib.Path, key: str) -> int:
    """A number of a process or thread."""
    return int(re.search(rf"(?m)^{key}:\s+(\d+)", path.read_text())[1])


def memory_kb(server: Node) -> int:
    """Resident memory without mapped files."""
    return status(pathlib.Path(f"/proc/{server.process.pid}/status"), "RssAnon")


def disk_kb(server: Node) -> int:
    # Files that go meanwhile are no failure.
    return int(subprocess.run(["du", "-sk", server.storage], capture_output=True, text=True).stdout.split()[0])


def wakeups(server: Node) -> dict[str, int]:
    """How often each thread has begun to wait."""
    threads = pathlib.Path(f"/proc/{server.process.pid}/task").iterdir()
    return {thread.name: status(thread / "status", "voluntary_ctxt_switches") for thread in threads}


def peer_traffic(servers: Sequence[Node]) -> tuple[int, int]:
    """Segments with data, and bytes, on all connections between the nodes. A message is one segment, unless it is large or goes
    together with another one."""
    ports = [server.arguments[server.arguments.index("--peer-port") + 1] for server in servers]
    # Only the side that was connected to, which counts both directions.
    command = ["ss", "-tinHO", " or ".join(f"sport = :{port}" for port in ports)]
    sockets = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    segments, sent = r"\bdata_segs_(?:in|out):(\d+)", r"\bbytes_(?:received|acked):(\d+)"
    return sum(map(int, re.findall(segments, sockets))), sum(map(int, re.findall(sent, sockets)))


class Column:
    """The figures of one number of collections, which are shown as they come."""

    def __init__(self, count: int) -> None:
        self.count, self.cells, self.loads = count, {}, []

    def note(self, label: str, figure: object) -> None:
        # The table shows the beginning of an error.
        self.cells[label] = str(figure).partition("\n")[0][:WIDTH]
        self.loads.append(os.getloadavg()[0])
        print(f"{self.count}: {label}: {figure}  [load average {self.loads[-1]:.1f}]", flush=True)

    def note_rest(self, servers: Sequence[Node], seconds: float) -> None:
        """What the servers do while nobody asks them."""
        before = [(server.cpu_time(), wakeups(server)) for server in servers]
        began = time.monotonic()
        time.sleep(seconds)
        elapsed, cpu, switches = time.monotonic() - began, [], []
        for server, (cpu_before, switches_before) in zip(servers, before):
            cpu.append(f"{(server.cpu_time() - cpu_before) / elapsed:.2%}")
            now = wakeups(server).items()
            switches.append(f"{sum(count - switches_before.get(thread, 0) for thread, count in now) / elapsed:.0f}")
        self.note("at rest: processor time, of a core", ", ".join(cpu))
        self.note("at rest: wake-ups per second", ", ".join(switches))

    def make(self, servers: Sequence[Node], arguments: argparse.Namespace) -> list[int]:
        """Makes the collections, and returns the numbers of those that there are."""
        few = min(SAMPLE, self.count // 2)
        parts = [range(few), range(few, self.count - few), range(self.count - few, self.count)]
        labels = ["make one, the first", "make one, several clients", "make one, the last"]
        before, made, peak = [memory_kb(server) for server in servers], [], 0
        began = time.monotonic()
        for numbers, label, clients in zip(parts, labels, [1, arguments.clients, 1]):
            if numbers:
                job = lambda caller, number: make(caller, number, len(servers))  # noqa: E731
                done = run(servers, job, numbers, arguments.limit, clients)
                self.note(label, done)
                made, peak = made + done.done, max(peak, done.peak_kb)
        self.note("collections made", f"{len(made)} in {time.monotonic() - began:.0f} s")
        if not made:
            raise ServerError("there are no collections")
        time.sleep(arguments.settle)
        self.note_rest(servers, arguments.seconds)
        grown = statistics.mean(memory_kb(server) for server in servers) - statistics.mean(before)
        self.note("memory per collection, KB: at rest", f"{grown / len(made):.1f}")
        self.note("memory per collection, KB: most while made", f"{(peak - min(before)) / len(made):.1f}")
        return made


def alone(column: Column, arguments: argparse.Namespace) -> None:
    """The figures of a node that is alone."""
    limit = arguments.limit
    with Node(arguments.server) as server:
        server.ready_timeout_s = server.stop_timeout_s = limit
        time.sleep(START_S)
        memory_before, disk_before = memory_kb(server), disk_kb(server)
        made = column.make([server], arguments)
        column.note("disk per collection, KB", f"{(disk_kb(server) - disk_before) / len(made):.1f}")

        def some() -> list[int]:
            return random.sample(made, min(SAMPLE, len(made)))

        def list_all(caller: Caller, _: int) -> None:
            if (found := len(caller.call("GET", "/collections")["collections"])) != len(made):
                raise CallError(f"{found} of {len(made)} collections are listed")

        chosen = some()
        column.note("first search after a rest", run([server], search, chosen, limit))
        column.note("the same search again", run([server], search, chosen, limit))
        column.note("list all", run([server], list_all, range(LISTS), limit))
        for how in ("term", "kill"):
            began = time.monotonic()
            server.restart(how)
            cpu_s, ready_s = server.cpu_time(), server.start_seconds
            stop_s = time.monotonic() - began - ready_s
            column.note(f"SIG{how.upper()}: stopped, ready, processor time, s", f"{stop_s:.1f}, {ready_s:.1f}, {cpu_s:.1f}")
            time.sleep(START_S)
            grown = memory_kb(server) - memory_before
            column.note(f"memory per collection, KB: after SIG{how.upper()}", f"{grown / len(made):.1f}")
            column.note(f"first search after SIG{how.upper()}", run([server], search, some(), limit))
            column.note(f"list all after SIG{how.upper()}", run([server], list_all, range(1), limit))
        column.note("drop one", run([server], drop, some(), limit))
        column.note("warnings in the log", warnings([server]))


def warnings(servers: Sequence[Node]) -> str:
    """How many there are, and the last one."""
    lines = [line for server in servers for line in server.log_path.read_text().splitlines() if re.search(" (WARN|ERROR) ", line)]
    return f"{len(lines)}: {lines[-1][:300]}" if lines else "0"


def replicated(column: Column, arguments: argparse.Namespace) -> None:
    """The figures of a cluster, and how soon others answer after a node was killed."""
    limit = arguments.limit
    with cluster(arguments.server, arguments.nodes) as nodes:
        for node in nodes:
            node.ready_timeout_s = node.stop_timeout_s = limit
        time.sleep(START_S)
        made = column.make(nodes, arguments)
        (messages, sent), began = peer_traffic(nodes), time.monotonic()
        time.sleep(arguments.seconds)
        (messages_now, sent_now), elapsed = peer_traffic(nodes), time.monotonic() - began
        column.note("at rest: messages between nodes per second", f"{(messages_now - messages) / elapsed:.0f}")
        column.note("at rest: bytes between nodes per second", f"{(sent_now - sent) / elapsed:.0f}")

        ids = {Caller(node, limit).call("GET", "/cluster")["peer_id"]: node for node in nodes}

        leaders = {}

        def find_leader(caller: Caller, number: int) -> None:
            """Notes who leads the collection's only shard."""
            (shard,) = caller.call("GET", f"/collections/{name(number)}/cluster")["local_shards"]
            leaders[number] = ids.get(shard["leader"])

        def use(caller: Caller, number: int) -> None:
            """Writes and reads until both succeed."""
            until = time.monotonic() + limit
            while True:
                try:
                    point = {"id": 0, "vector": random.choice(VECTORS)}
                    caller.call("PUT", f"/collections/{name(number)}/points?wait=true", {"points": [point]})
                    return caller.search(name(number))
                except CallError:
                    if time.monotonic() > until:
                        raise
                    time.sleep(RETRY_S)

        run(nodes[:1], find_leader, made, limit)
        killed, *others = sorted(nodes, key=lambda node: -list(leaders.values()).count(node))
        random.shuffle(made)
        began = time.monotonic()
        calm = run(others, use, made, limit, arguments.clients)
        column.note("write to one and read it", calm)
        column.note("the same for all, s", f"{time.monotonic() - began:.1f}")
        killed.kill()
        since = {}
        began = time.monotonic()

        def recover(caller: Caller, number: int) -> None:
            use(caller, number)
            since[number] = time.monotonic() - began

        after = run(others, recover, made, limit, arguments.clients)
        column.note("write to one and read it, after a kill", after)
        for is_led, label in [(True, "those it led"), (False, "others")]:
            times = [seconds for number, seconds in since.items() if (leaders.get(number) is killed) == is_led]
            if times:
                figures = [statistics.median(times), sorted(times)[len(times) * 99 // 100], max(times)]
                column.note(f"{label} answer after: median, p99, last, s", ", ".join(f"{figure:.2f}" for figure in figures))
        killed.start()
        column.note("killed node ready again, processor time, s", f"{killed.start_seconds:.1f}, {killed.cpu_time():.1f}")

        lone = []
        for number in random.sample(made, min(LONE_KILLS, len(made))):
            time.sleep(SPREAD_S)
            leaders.pop(number, None)
            run(nodes[:1], find_leader, [number], limit)
            if killed := leaders.get(number):
                killed.kill()
                others = [node for node in nodes if node is not killed]
                lone += run(others, use, [number], limit).seconds
                killed.start()
        column.note("first write and read after a kill, alone, s", ", ".join(f"{seconds:.2f}" for seconds in lone))
        column.note("warnings in the log", warnings(nodes))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("counts", type=int, nargs="*", metavar="COLLECTIONS", help="300 2000 10000, or 2000 on several nodes")
    parser.add_argument("--server", type=pathlib.Path, required=True, help="the program")
    parser.add_argument("--nodes", type=int, default=1)
    parser.add_argument("--clients", type=int, default=8, help="that make collections, or use them after a kill, at once")
    parser.add_argument("--settle", type=float, default=60, help="seconds from the last write to the measured rest")
    parser.add_argument("--seconds", type=float, default=30, help="of the measured rest")
    parser.add_argument("--limit", type=float, default=600, help="seconds after which each step ends, however far it has come")
    arguments = parser.parse_args()
    columns = []
    for count in arguments.counts or ([300, 2000, 10_000] if arguments.nodes == 1 else [2000]):
        columns.append(Column(count))
        try:
            (alone if arguments.nodes == 1 else replicated)(columns[-1], arguments)
        except (ServerError, CallError) as error:
            columns[-1].note("ended early", error)
    for column in columns:
        column.cells["load average"] = f"{min(column.loads):.1f} to {max(column.loads):.1f}"
    print(f"\n{POINTS} points of {DIM} dimensions each, {os.cpu_count()} cores. ", end="")
    print("Calls: median / p99 / processor time of the servers, ms\n")
    labels = dict.fromkeys(itertools.chain(*(column.cells for column in columns)))
    widths = [max(map(len, column.cells.values())) + 3 for column in columns]
    print(f"{'collections':<44}" + "".join(f"{column.count:>{width}}" for column, width in zip(columns, widths)))
    for label in labels:
        print(f"{label:<44}" + "".join(f"{column.cells.get(label, '-'):>{width}}" for column, width in zip(columns, widths)))


if __name__ == "__main__":
    main()
