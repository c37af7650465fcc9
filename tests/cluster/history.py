"""Clients that read, write and delete single points, and record a history of their operations.

A value is a unique serial, or `None` if the point does not exist. An operation is `ok`, `failed`, or `unknown`: then it may take
effect at any later time, or never. A conditional write takes effect only on the value that its client has just read.
"""

import dataclasses
import http.client
import itertools
import json
import random
import select
import threading
import time

from node import HTTP_PORT

COLLECTION = "registers"
DIM = 4
#: The size of a second vector that some points have. It is large enough to be quantized, so searches read it from the database.
WIDE_DIM = 32
OK, FAILED, UNKNOWN = "ok", "failed", "unknown"
READ, WRITE, DELETE = "read", "write", "delete"
TORN = "parts of different writes"
#: Statuses after which nothing was written, and those after which something may have been.
NOT_APPLIED, MAYBE_APPLIED = {429, 503, 507}, {408, 500, 502, 504}
#: Any request may fail with one of these statuses during a fault.
TRANSIENT = {None, *NOT_APPLIED, *MAYBE_APPLIED}
CONFLICT = 409
#: Forks and clones are overwritten with this value. No client writes it, so the checker reports it if it shows up in the original.
FOREIGN_SERIAL = 10**9
#: What a write without a condition expects. Serials start at 1.
ANY = -1
#: Number of keys in use at a time, and for how long, so that operations on one key overlap.
BUSY_KEYS, BUSY_S = 8, 1.0
#: Short timeouts make clients return soon to a paused node, which might give stale answers.
TIMEOUTS_S = (1, 2, 5)
#: How long a client avoids a node after an error.
AWAY_S = (0.3, 1.5)
#: Pause after an operation that failed.
RETRY_S = 0.01


@dataclasses.dataclass(slots=True)
class Op:
    """`invoked` and `returned` are in ns of the monotonic clock. `value` was written or read."""

    client: int
    key: int
    kind: str
    value: int | None
    invoked: int
    returned: int = 0
    outcome: str = UNKNOWN
    host: str = ""
    #: The text of an error.
    note: str = ""
    #: The value that a write has to find.
    expects: int | None = ANY
    #: That of the point that was read, if it was asked for.
    version: int | None = None


def vector(key, serial):
    """A vector that is exact in f32 and different for each pair."""
    return [float(serial % 8191), float(serial // 8191 + 1), float(key + 1), 1.0]


def wide_vector(key):
    """Its numbers are too large to be stored in less than f32, but their sum is exact."""
    return random.Random(key).choices(range(-99_999, 100_000), k=WIDE_DIM)


class Connections:
    """The keep-alive connections of one client."""

    def __init__(self):
        self.connections = {}

    def send(self, host, method, path, body, timeout):
        """Status and text; status `None` if there was no answer, 0 if the request was certainly not sent."""
        connection = self.connections.get(host)
        if connection and select.select([connection.sock], [], [], 0)[0]:
            # The server has closed the idle connection.
            self.drop(host)
            connection = None
        if connection is None:
            connection = http.client.HTTPConnection(host, HTTP_PORT, timeout=timeout)
            try:
                connection.connect()
            except OSError as error:
                return 0, repr(error)
            self.connections[host] = connection
        connection.sock.settimeout(timeout)
        try:
            connection.request(method, path, body, {"Content-Type": "application/json"})
            answer = connection.getresponse()
            content = answer.read()
            if answer.will_close:
                self.drop(host)
            return answer.status, content
        except (OSError, http.client.HTTPException) as error:
            self.drop(host)
            return None, repr(error)

    def drop(self, host):
        self.connections.pop(host).close()

    def close(self):
        for host in list(self.connections):
            self.drop(host)


@dataclasses.dataclass
class Workload:
    """The requests of the clients. `hosts` may be replaced while they run."""

    hosts: list
    keys: list
    seed: int
    #: Weights of read, write, delete.
    mix: tuple = (45, 45, 10)
    #: Each operation is followed by a pause of up to this long.
    think_s: float = 0.008
    timeouts_s: tuple = TIMEOUTS_S
    #: Whether a write that failed is sent to the other nodes, as a new one.
    repeats_writes: bool = False
    #: The share of writes that are conditional.
    conditional_share: float = 0.0
    serials: itertools.count = dataclasses.field(default_factory=lambda: itertools.count(1))
    #: Operations of an operator who mends lost points or reads forks.
    repairs: list[Op] = dataclasses.field(default_factory=list)
    #: Clients begin no operation while this is cleared.
    may_send: threading.Event = dataclasses.field(default_factory=threading.Event)

    def __post_init__(self) -> None:
        self.may_send.set()


class Client(threading.Thread):
    """Sends requests to one node, and to others for a while after an error. A failed read is retried at once on each other node."""

    def __init__(self, number, workload):
        super().__init__(daemon=True)
        self.number, self.workload = number, workload
        self.random = random.Random(workload.seed * 1000 + number)
        self.connections = Connections()
        self.ops, self.failures = [], []
        #: Reads that no node answered, and repeated writes that none took.
        self.reads_lost = self.writes_lost = 0
        self.away_until = 0.0
        self.stopping = threading.Event()

    def run(self):
        while not self.stopping.is_set():
            kind = self.random.choices((READ, WRITE, DELETE), self.workload.mix)[0]
            if kind == WRITE and self.random.random() < self.workload.conditional_share:
                self.compare_and_swap(self.choose_key())
            else:
                self.step(kind, self.choose_key())
            time.sleep(self.random.uniform(0, self.workload.think_s))
            self.workload.may_send.wait()
        self.connections.close()

    def choose_key(self):
        keys = self.workload.keys
        if self.random.random() < 0.1:
            return self.random.choice(keys)
        start = int(time.monotonic() / BUSY_S) * BUSY_KEYS
        return keys[(start + self.random.randrange(BUSY_KEYS)) % len(keys)]

    def step(self, kind, key):
        hosts = self.workload.hosts
        home = hosts[self.number % len(hosts)]
        others = self.random.sample(hosts, len(hosts))
        if time.monotonic() < self.away_until and len(hosts) > 1:
            order = [*(host for host in others if host != home), home]
        else:
            order = [home, *(host for host in others if host != home)]
        for host in order if kind == READ or self.workload.repeats_writes else order[:1]:
            op = self.attempt(host, kind, key)
            self.ops.append(op)
            if op.outcome == OK or op.note == TORN:
                return
            if host == home:
                self.away_until = time.monotonic() + self.random.uniform(*AWAY_S)
        if kind == READ:
            self.reads_lost += 1
        elif self.workload.repeats_writes:
            self.writes_lost += 1
        time.sleep(RETRY_S)

    def compare_and_swap(self, key: int) -> None:
        """Reads a point from one node, and writes it through another unless it has changed."""
        read = self.attempt(self.random.choice(self.workload.hosts), READ, key, with_version=True)
        self.ops.append(read)
        if read.outcome == OK:
            self.ops.append(self.attempt(self.random.choice(self.workload.hosts), WRITE, key, after=read))

    def attempt(self, host, kind, key, with_version=False, after=None):
        value = next(self.workload.serials) if kind == WRITE else None
        if kind == WRITE:
            body = {"points": [{"id": key, "vector": vector(key, value), "payload": {"serial": value}}]}
            request = "PUT", f"/collections/{COLLECTION}/points?wait=true", body
        elif kind == DELETE:
            request = "POST", f"/collections/{COLLECTION}/points/delete?wait=true", {"points": [key]}
        else:
            request = "POST", f"/collections/{COLLECTION}/points", {"ids": [key], "with_payload": True, "with_vector": True}
        method, path, body = request
        if with_version:
            body["with_version"] = True
        if after:
            body["only_if"] = {"exists": False} if after.value is None else {"version": after.version}
        content = json.dumps(body).encode()
        op = Op(self.number, key, kind, value, time.monotonic_ns(), host=host, expects=after.value if after else ANY)
        status, answer = self.connections.send(host, method, path, content, self.random.choice(self.workload.timeouts_s))
        op.returned = time.monotonic_ns()
        op.outcome = self.outcome(op, status, answer)
        if status == 200 and kind == READ:
            self.take_value(op, json.loads(answer)["result"])
        return op

    def outcome(self, op, status, answer):
        if status == 200:
            return OK
        op.note = f"{status} {answer[:200] if status in (None, 0) else answer.decode(errors='replace')[:200]}"
        if status in NOT_APPLIED:
            return UNKNOWN if "unknown" in op.note else FAILED
        if status == 0 or status == CONFLICT and op.expects != ANY:
            return FAILED
        if status is not None and status not in MAYBE_APPLIED:
            self.failures.append(f"{op.kind} of {op.key} on {op.host}: {op.note}")
            return FAILED
        return UNKNOWN

    def take_value(self, op, points):
        if not points:
            return
        op.value, op.version = points[0]["payload"].get("serial"), points[0].get("version")
        if len(points) > 1 or points[0]["id"] != op.key or op.value is None or points[0]["vector"] != vector(op.key, op.value):
            self.failures.append(f"a read of {op.key} on {op.host} found {TORN}: {points}")
            # The checker knows whole values only.
            op.outcome, op.note = UNKNOWN, TORN


class Clients:
    """Clients that run until `stop`. After that, `ops` has all their operations."""

    def __init__(self, workload, count=8):
        self.workload = workload
        self.clients = [Client(number, workload) for number in range(count)]

    def start(self):
        for client in self.clients:
            client.start()

    def stop(self):
        for client in self.clients:
            client.stopping.set()
        for client in self.clients:
            client.join()

    @property
    def ops(self):
        return list(itertools.chain(self.workload.repairs, *(client.ops for client in self.clients)))

    @property
    def failures(self):
        return list(itertools.chain.from_iterable(client.failures for client in self.clients))

    @property
    def reads_lost(self):
        return sum(client.reads_lost for client in self.clients)

    @property
    def writes_lost(self) -> int:
        return sum(client.writes_lost for client in self.clients)

    def acknowledged(self):
        return sum(1 for client in self.clients for op in list(client.ops) if op.outcome == OK)


def save(ops, path):
    with open(path, "w") as file:
        for op in sorted(ops, key=lambda op: op.invoked):
            print(json.dumps(dataclasses.asdict(op)), file=file)


def load_history(path):
    with open(path) as file:
        return [Op(**json.loads(line)) for line in file]
