"""Compares the CPU time of each kind of request of `quiver bench requests` between two builds, on copies of the same data.

The requests are recorded first, so that both builds get the same ones, in short turns. The data is in the page cache, and a write
includes the background work that it causes.
"""

import contextlib
import http.server
import json
import pathlib
import shutil
import subprocess
import tempfile
import threading
import time

from harness import cli
from harness.report import show
from harness.servers import BENCH, Node, Rest, cpu_seconds, wait_until_idle
from memory_limits import copy_file

#: Each kind has this many turns. The first one warms up.
TURNS = 21
#: The files are read again after this many seconds.
CACHED_S = 20
WRITES = ("upsert", "update", "set payload", "delete")

#: The method, the path and the body.
Request = tuple[str, str, str]


def record(node: Node, points: int, only: list[str]) -> dict[str, list[Request]]:
    """Runs the generator against a proxy that passes on only its questions about the node. These separate its series of requests."""
    series: list[list[Request]] = [[]]

    class Proxy(http.server.BaseHTTPRequestHandler):
        protocol_version, disable_nagle_algorithm = "HTTP/1.1", True

        def respond(self) -> None:
            body, content = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode(), b"{}"
            # The first body asks whether the collection has been loaded.
            if not body or not any(series):
                content = Rest(node).send(self.command, self.path, body or None)
            if body:
                series[-1].append((self.command, self.path, body))
            else:
                series.append([])
            self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(content), content))

        do_GET = do_POST = do_PUT = respond

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Proxy) as proxy, tempfile.NamedTemporaryFile() as rows:
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        flags = ["--keep", str(points), "--duration-ms=100", "--recall-queries=0", "--transport=rest", "--json", rows.name]
        flags += [f"--url=http://127.0.0.1:{proxy.server_port}", *(f"--only={word}" for word in only)]
        subprocess.run([node.generator, "bench", "requests", *flags], stdout=subprocess.DEVNULL, check=True)
        proxy.shutdown()
        names = [row["request"] for row in json.load(rows)]
    # Each kind has a series that warms up, and one that is measured.
    found = list(filter(None, series))[-2 * len(names) :]
    return {name: first + second for name, first, second in zip(names, found[::2], found[1::2], strict=True)}


def cpu_ms(nodes: list[Node], requests: list[Request], is_write: bool) -> list[float]:
    """Returns the CPU time per request of each node."""
    size, clients = max(1, len(requests) // TURNS), list(map(Rest, nodes))
    turns = [requests[first : first + size] for first in range(0, len(requests), size)]
    for number, turn in enumerate(turns):
        if number == 1:
            wait_until_idle(*nodes)
            before = list(map(cpu_seconds, nodes))
        for client in clients[:: -1 if number % 2 else 1]:
            for request in turn:
                client.send(*request)
    if is_write:
        wait_until_idle(*nodes)
    return [(cpu_seconds(node) - began) * 1e3 / (len(requests) - size) for node, began in zip(nodes, before, strict=True)]


def main() -> None:
    parser = cli.Parser(__doc__)
    parser.add_argument("binaries", type=pathlib.Path, nargs=2, metavar="BINARY", help="the old build and the new one")
    parser.number("--points", 1_000_000, "the number of passages")
    parser.number("--requests", 315, "the most reads of each kind; there are a third as many writes")
    parser.add_argument("--only", nargs="+", default=[], metavar="WORD", help="measure only the kinds whose names contain one of these")
    parser.add_argument("--directory", type=pathlib.Path, help="keep the loaded data here for later runs")
    arguments = parser.parse_args()
    with contextlib.ExitStack() as stack:
        # A measurement of recall would add a whole exact search to a random turn.
        old, settings = arguments.binaries[0], {"STORAGE__PERFORMANCE__RECALL_SAMPLE": 0}
        loader, *nodes = (stack.enter_context(contextlib.closing(Node(one, old, settings=settings))) for one in [old, *arguments.binaries])
        loader.storage = arguments.directory.resolve() if arguments.directory else loader.storage
        loader.start()
        if not loader.succeeds("GET", BENCH):
            loader.bench("requests", "--keep", arguments.points, "--only=retrieve", "--duration-ms=1", transport="rest")
        loader.terminate()
        for node in nodes:
            shutil.copytree(loader.storage, node.storage, copy_function=copy_file)
            node.start()
        wait_until_idle(*nodes)
        # The new build may have converted the indexes, and would save them during the measurement.
        for node in nodes:
            node.terminate()
            node.start()
        wait_until_idle(*nodes)
        for node in nodes:
            # A node maps its files when it first reads them.
            node.cache_files("kvdb")
            node.bench("requests", "--keep", arguments.points, "--only=100 results", "--recall-queries=0", transport="rest")
        kinds, cached_at = record(nodes[0], arguments.points, arguments.only), 0.0
        print("CPU ms per request of the old and the new build, and their ratio:")
        for name, requests in kinds.items():
            if time.monotonic() - cached_at > CACHED_S:
                for node in nodes:
                    node.cache_files("kvdb")
                cached_at = time.monotonic()
            is_write = name.startswith(WRITES)
            before, after = cpu_ms(nodes, requests[: arguments.requests // (3 if is_write else 1)], is_write)
            show({name: before}, {name: after}, {name: after / before})


if __name__ == "__main__":
    main()
