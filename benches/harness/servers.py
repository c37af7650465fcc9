"""Starts Quiver nodes and clusters, and sends them requests."""

import contextlib
import gzip
import hashlib
import http.client
import json
import os
import pathlib
import re
import shlex
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from quiver_server import Server, free_ports

from harness import usage
from harness.cli import default_binary

TIMEOUT_S = 3_600
#: The collection that `quiver bench` uses by default.
BENCH = "/collections/bench"


class RequestError(Exception):
    """A request or a run of `quiver bench` has failed."""


class Rest:
    """A persistent connection. With `compressed`, it accepts compressed responses, as the official clients do."""

    def __init__(self, node: Server, compressed: bool = False) -> None:
        self.connection, self.used_at = http.client.HTTPConnection("127.0.0.1", node.http_port, timeout=TIMEOUT_S), 0.0
        self.headers = {"Content-Type": "application/json"} | ({"Accept-Encoding": "gzip, deflate"} if compressed else {})

    def send(self, method: str, path: str, body: object = None) -> bytes:
        """Returns the body of the response. A request body that is a string is taken to be JSON already."""
        # The server closes idle connections.
        if time.monotonic() - self.used_at > 1:
            self.connection.close()
        encoded = None if body is None else (body if isinstance(body, str) else json.dumps(body)).encode()
        try:
            self.connection.request(method, path, encoded, self.headers)
            response = self.connection.getresponse()
            content = gzip.decompress(response.read()) if response.getheader("Content-Encoding") else response.read()
        except (OSError, http.client.HTTPException) as error:
            raise RequestError(f"{method} {path}: {error!r}") from error
        self.used_at = time.monotonic()
        if response.status != 200:
            raise RequestError(f"{method} {path}: {response.status} {content.decode()}")
        return content

    def call(self, method: str, path: str, body: object = None) -> Any:
        return json.loads(self.send(method, path, body))["result"]


class Node(Server):
    """A server. When builds are compared, they should all get their load from the same `generator` binary."""

    ready_timeout_s, peer_port = TIMEOUT_S, 0

    def __init__(self, binary: pathlib.Path | None = None, generator: pathlib.Path | None = None, **options: Any) -> None:
        super().__init__(binary or default_binary(), **options)
        self.generator = generator.resolve() if generator else self.binary

    @property
    def pid(self) -> int:
        assert self.process
        return int(self.process.pid)

    def close(self) -> None:
        """Deletes the node's files. If an error is ending the benchmark, its traceback gets the end of the log."""
        if isinstance(error := sys.exception(), RequestError | TimeoutError):
            error.add_note(f"The log of {self.url} ends with:\n{self.log_tail()}")
        super().close()

    def wrap(self, prefix: str) -> None:
        """From the next start on, runs the server behind this piece of shell code, such as `exec valgrind`."""
        script = self.scratch / "wrapper"
        script.write_text(f'#!/bin/sh\n{prefix} {shlex.quote(str(self.binary))} "$@"\n')
        script.chmod(0o755)
        self.binary = script

    def call(self, method: str, path: str, body: object = None) -> Any:
        """Returns the result of a request on a new connection."""
        return Rest(self).call(method, path, body)

    def succeeds(self, method: str, path: str, body: object = None) -> bool:
        with contextlib.suppress(RequestError):
            self.call(method, path, body)
            return True
        return False

    def bench(self, *flags: object, transport: str = "grpc") -> Any:
        """Runs `quiver bench` against this node, and returns its record."""
        url = self.url if transport == "rest" else f"http://127.0.0.1:{self.grpc_port}"
        with tempfile.NamedTemporaryFile() as record:
            command = [self.generator, "bench", *flags, "--transport", transport, "--url", url, "--pid", self.pid, "--json", record.name]
            done = subprocess.run(list(map(str, command)), capture_output=True, text=True, check=False)
            if done.returncode:
                raise RequestError(done.stderr.strip())
            return json.load(record)

    def metrics(self, pattern: str) -> dict[str, float]:
        """Returns the samples of the metrics whose names match. Each key is a name with its labels."""
        samples = re.findall(rf"(?m)^((?:{pattern})(?:{{.*}})?) (\S+)$", Rest(self).send("GET", "/metrics").decode())
        return {name: float(value) for name, value in samples}

    def metric(self, pattern: str) -> float:
        return sum(self.metrics(pattern).values())

    def memory(self, kind: str = "RssAnon") -> int:
        return usage.memory_bytes(self.pid, kind)

    def files(self, directory: str = "") -> list[pathlib.Path]:
        return [file for file in (self.storage / directory).rglob("*") if file.is_file()]

    def cache_files(self, directory: str = "") -> None:
        """Reads the node's files into the page cache. Some virtual machines evict unused pages even if memory is free."""
        buffer = bytearray(1 << 20)
        for file in self.files(directory):
            with contextlib.suppress(FileNotFoundError), open(file, "rb", buffering=0) as opened:
                while opened.readinto(buffer):
                    pass

    def evict_files(self) -> None:
        """Removes the node's files from the page cache."""
        for file in self.files():
            with open(file, "rb") as opened:
                os.fsync(opened.fileno())
                os.posix_fadvise(opened.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def active_replicas(self, path: str) -> int:
        return sum(shard["state"] == "Active" for shard in self.call("GET", f"{path}/cluster")["local_shards"])

    def wait_for_index(self, path: str) -> None:
        wait_until(lambda: self.call("GET", path)["status"] == "green", 0.05)

    def scroll(self, path: str, key: int | None = None) -> Iterator[Any]:
        """Yields all points of a collection or a shard key, with their vectors and payloads."""
        body = {"limit": 1_000, "with_vector": True, "shard_key": key}
        while True:
            page = self.call("POST", f"{path}/points/scroll?timeout={TIMEOUT_S}", body)
            yield from page["points"]
            body["offset"] = page["next_page_offset"]
            if body["offset"] is None:
                return

    def digest(self, path: str, key: int | None = None) -> str:
        digest = hashlib.sha256()
        for point in self.scroll(path, key):
            digest.update(json.dumps(point, sort_keys=True).encode())
        return digest.hexdigest()


@contextlib.contextmanager
def cluster(count: int, settings: Sequence[Mapping[str, object]] = (), **options: Any) -> Iterator[list[Node]]:
    """Yields the nodes of a new cluster, or one standalone node. `settings` has an entry for each node."""
    uris = {port: f"http://127.0.0.1:{port}" for port in free_ports(count)}
    with contextlib.ExitStack() as stack:
        nodes = []
        for (port, uri), own in zip(uris.items(), settings or [{}] * count, strict=True):
            flags = ["--cluster", "--peer-port", str(port), "--uri", uri, "--bootstrap", ",".join(uris.values())]
            nodes.append(node := Node(arguments=flags if count > 1 else [], settings=own, **options))
            node.peer_port = port
            stack.callback(node.close)
            node.spawn()
        wait_until(lambda: all(node.is_ready() for node in nodes) or not all(node.is_alive() for node in nodes))
        if logs := [node.log_tail() for node in nodes if not node.is_alive()]:
            raise SystemExit(f"a node did not start:\n{logs[0]}")
        yield nodes


def cpu_seconds(*nodes: Node) -> float:
    return sum(usage.process_seconds(node.pid) for node in nodes)


def wait_until(condition: Callable[[], object], interval_s: float = 0.1) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError("the nodes did not reach the expected state")
        time.sleep(interval_s)


def wait_until_idle(*nodes: Node) -> None:
    """Returns when the nodes together have used less than a tenth of a core for a second."""

    def is_idle() -> bool:
        before = cpu_seconds(*nodes)
        time.sleep(1)
        return cpu_seconds(*nodes) - before < 0.1

    wait_until(is_idle, 0)
