"""Traces of searches arrive at a real OpenTelemetry collector: docs/observe.md, "OpenTelemetry traces"."""

import pathlib
import re
import subprocess
import time
import uuid
from collections.abc import Iterator
from typing import NamedTuple

import pytest
from qdrant_client import models

from conftest import connect
from pages import Shell, blocks
from quiver_server import REPOSITORY, Server, die_with_parent, free_ports

WAIT_S = 30
#: What the collector prints of a span.
SPAN = re.compile(r" Trace ID +: (\w+)\n +Parent ID +: (\w*)\n +ID +: (\w+)\n +Name +: (.+)\n +Kind +: SPAN_KIND_(\w+)")


class Span(NamedTuple):
    trace: str
    parent: str
    id: str
    name: str
    kind: str


class Collector:
    """Rotel, which prints what it receives."""

    def __init__(self, folder: pathlib.Path) -> None:
        self.printed = folder / "collector.log"
        self.grpc_port, self.http_port = free_ports(2)

    def __enter__(self) -> "Collector":
        program = subprocess.check_output([REPOSITORY / "scripts" / "collector"], text=True).strip()
        endpoints = [f"--otlp-{name}-endpoint=127.0.0.1:{getattr(self, f'{name}_port')}" for name in ("grpc", "http")]
        output = ["--exporter=blackhole", "--debug-log=traces", "--debug-log-verbosity=detailed"]
        with open(self.printed, "wb") as log:
            self.process = subprocess.Popen(
                [program, "start", *endpoints, *output], stdout=log, stderr=log, preexec_fn=die_with_parent
            )
        return self

    def __exit__(self, *_: object) -> None:
        self.process.kill()
        self.process.wait()

    def trace(self, trace: str) -> list[Span]:
        """The spans of a trace, once that of the call is there, which is sent last."""
        until = time.monotonic() + WAIT_S
        while True:
            printed = self.printed.read_text()
            spans = [span for span in map(Span._make, SPAN.findall(printed)) if span.trace == trace]
            if any(span.kind == "SERVER" for span in spans):
                return spans
            assert self.process.poll() is None and time.monotonic() < until, printed[-4000:]
            time.sleep(0.05)


@pytest.fixture(scope="module")
def collector(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Collector]:
    with Collector(tmp_path_factory.mktemp("collector")) as running:
        yield running


@pytest.fixture(scope="module", params=["http/protobuf", "grpc"])
def traced(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory, collector: Collector
) -> Iterator[Server]:
    """A server that is started as the docs say, and sends its traces by this protocol."""
    shell = Shell(tmp_path_factory.mktemp("docs"))
    (command,) = (block for block in blocks("docs/observe.md") if "OTEL_" in block)
    shell.run(command)
    environment = shell.served()
    port = collector.grpc_port if request.param == "grpc" else collector.http_port
    environment["OTEL_EXPORTER_OTLP_ENDPOINT"] = environment["OTEL_EXPORTER_OTLP_ENDPOINT"].replace("4318", str(port))
    more = {"OTEL_EXPORTER_OTLP_PROTOCOL": request.param, "OTEL_BSP_SCHEDULE_DELAY": "50"}
    with Server(environment=environment | more) as running:
        yield running


@pytest.mark.parametrize(
    "transport, call", [("rest", "POST /collections/{name}/points/query"), ("grpc", "qdrant.Points/Query")]
)
def test_a_search_is_a_trace(traced: Server, collector: Collector, name: str, transport: str, call: str) -> None:
    """The span of the call continues the caller's trace, and has one for the search, which has one for its shard."""
    client = connect(traced, transport)
    client.create_collection(name, models.VectorParams(size=2, distance=models.Distance.DOT))
    client.upsert(name, [models.PointStruct(id=1, vector=[1.0, 2.0])])
    trace, caller = uuid.uuid4().hex, "00000000000000ab"
    caller_client = connect(traced, transport, headers={"traceparent": f"00-{trace}-{caller}-01"}, check_compatibility=False)
    caller_client.query_points(name, [1.0, 2.0])
    spans = collector.trace(trace)
    (root,) = (span for span in spans if span.parent == caller)
    (search,) = (span for span in spans if span.parent == root.id)
    assert (root.name, root.kind, search.name) == (call, "SERVER", "search")
    assert [span for span in spans if span.parent == search.id]
    for one in (client, caller_client):
        one.close()
