"""SeaweedFS behind a proxy that gives it the latency and the bandwidth of a cloud's object store.

The proxy shares the cores with what is measured. It therefore parses nothing, and lets the kernel move the bytes.
"""

import contextlib
import dataclasses
import fcntl
import multiprocessing
import os
import pathlib
import re
import socket
import tempfile
import threading
import time
import urllib.parse
import urllib.request
from collections.abc import Iterator

from quiver_server import die_with_parent
from rest_calls import wait_until
from seaweed import BUCKET, S3_CONFIG, running_seaweedfs

CHUNK_BYTES = 1 << 20
#: A link makes up for this much lost time, so that late wake-ups of the proxy's threads do not lower its bandwidth.
BURST_S = 0.005


class Link:
    """One direction between a node and the bucket. All connections of the node share its bandwidth."""

    def __init__(self, bytes_per_s: float) -> None:
        self.bytes_per_s, self.free_at, self.lock = bytes_per_s, 0.0, threading.Lock()

    def wait_for(self, size: int) -> None:
        with self.lock:
            self.free_at = max(self.free_at, time.monotonic() - BURST_S) + size / self.bytes_per_s
            delay = self.free_at - time.monotonic()
        if delay > 0:
            time.sleep(delay)


def relay(client: socket.socket, port: int, delay_s: float, up: Link, down: Link) -> None:
    """Serves one connection. In HTTP/1.1, a request begins with the first bytes that the client sends after a response."""
    is_answered = True

    def pump(source: socket.socket, target: socket.socket, link: Link) -> None:
        nonlocal is_answered
        target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        reader, writer = os.pipe()
        with contextlib.suppress(OSError):
            fcntl.fcntl(writer, fcntl.F_SETPIPE_SZ, CHUNK_BYTES)
        with contextlib.suppress(OSError):
            while size := os.splice(source.fileno(), writer, CHUNK_BYTES):
                begins_request, is_answered = is_answered and source is client, source is not client
                if begins_request:
                    time.sleep(delay_s)
                link.wait_for(size)
                while size:
                    size -= os.splice(reader, target.fileno(), size)
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)
        os.close(reader)
        os.close(writer)

    with client, socket.create_connection(("127.0.0.1", port)) as server:
        responses = threading.Thread(target=pump, args=(server, client, down))
        responses.start()
        pump(client, server, up)
        responses.join()


def proxy(listeners: list[socket.socket], port: int, delay_s: float, bytes_per_s: float) -> None:
    def accept(listener: socket.socket) -> None:
        up, down = Link(bytes_per_s), Link(bytes_per_s)
        while True:
            threading.Thread(target=relay, args=(listener.accept()[0], port, delay_s, up, down)).start()

    die_with_parent()
    for listener in listeners[1:]:
        threading.Thread(target=accept, args=(listener,)).start()
    accept(listeners[0])


@dataclasses.dataclass
class Bucket:
    #: The port of SeaweedFS itself.
    port: int
    #: The IDs of the proxy's process and of SeaweedFS, by name.
    pids: dict[str, int]
    #: For each node, the settings that make this bucket its archive.
    settings: list[dict[str, str]]

    def images(self) -> set[str]:
        """Returns the keys of all images."""
        keys: list[str] = []
        while True:
            query = urllib.parse.urlencode({"marker": keys[-1]} if keys else {})
            with urllib.request.urlopen(f"http://127.0.0.1:{self.port}/{BUCKET}?{query}") as response:
                page = response.read().decode()
            keys += re.findall("<Key>(.*?)</Key>", page)
            if "<IsTruncated>true" not in page:
                return {key for key in keys if "/images/" in key}


def archive_settings(port: int) -> dict[str, str]:
    return {f"BACKUPS__S3_CONFIG__{name}": value for name, value in (S3_CONFIG | {"ENDPOINT_URL": f"http://127.0.0.1:{port}"}).items()}


def accepts_large_object(port: int) -> bool:
    """Right after its start, SeaweedFS can take 15 seconds to accept or refuse an object of several chunks."""
    url = f"http://127.0.0.1:{port}/{BUCKET}/probe"
    try:
        urllib.request.urlopen(urllib.request.Request(url, os.urandom(40 << 20), {"content-type": "binary/octet-stream"}, method="PUT"))
        urllib.request.urlopen(urllib.request.Request(url, method="DELETE"))
    except OSError:
        return False
    return True


@contextlib.contextmanager
def distant_bucket(nodes: int, delay_s: float, bytes_per_s: float) -> Iterator[Bucket]:
    """Yields an empty bucket. Each node reaches it through a port of its own."""
    with contextlib.ExitStack() as stack:
        directory = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="quiver-bucket-")))
        pid, port = stack.enter_context(running_seaweedfs(directory, 1024, stack.enter_context(open(directory / "log", "wb"))))
        wait_until(lambda: accepts_large_object(port))
        listeners = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(nodes)]
        process = multiprocessing.get_context("fork").Process(target=proxy, args=(listeners, port, delay_s, bytes_per_s))
        process.start()
        stack.callback(process.join)
        stack.callback(process.kill)
        settings = [archive_settings(listener.getsockname()[1]) for listener in listeners]
        yield Bucket(port, {"proxy": process.pid or 0, "SeaweedFS": pid}, settings)
