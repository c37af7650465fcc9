"""Sends a request, and measures what it has cost the server."""

import json
import pathlib
import re
from typing import NamedTuple

import grpc
import protos
from data import SIZES, vector
from google.protobuf import message_factory
from inputs import OPERATIONS
from wire import TIMEOUT_S, Rest

COUNTERS = ("request_allocated_bytes", "vector_reads")
READINGS_MAX = 200


class Cost(NamedTuple):
    #: The bytes of the request and of the response.
    sent: int
    received: int
    allocated: int
    reads: int
    #: The growth of the resident memory. Only this includes the work of applying a write.
    peak: int


class Meter:
    def __init__(self, node):
        self.rest, self.process = Rest(node), pathlib.Path(f"/proc/{node.process.pid}")
        self.channel = grpc.insecure_channel(f"127.0.0.1:{node.grpc_port}", [("grpc.max_receive_message_length", -1)])
        self.methods = protos.load(self.channel)
        readings = [self.read_counters() for _ in range(5)]
        self.last = readings[-1]
        #: What a request for the metrics adds to the allocated bytes.
        self.overhead = readings[-1][0] - readings[-2][0]
        probe = self.measure("rest", "query_points", f"points-{SIZES[1]}-1", {"query": vector()})
        assert probe.reads, "A search must read its vectors from the database, or the suite cannot count them."

    def read_counters(self):
        page = self.rest.send("GET", "/metrics")[2].decode()
        return [int(sum(map(float, re.findall(rf"\nquiver_{name}_total\S* (.*)", page)))) for name in COUNTERS]

    def take_readings(self):
        """Returns the bytes that the last request has allocated, and the vectors that it has read."""
        before = self.last
        # A request may be counted only after its response has arrived.
        for count in range(1, READINGS_MAX):
            self.last = self.read_counters()
            if (allocated := self.last[0] - before[0] - count * self.overhead) > 0:
                return allocated, self.last[1] - before[1]
        raise AssertionError(f"The request has not changed `quiver_{COUNTERS[0]}_total`.")

    def peak(self):
        return int(re.search(r"VmHWM:\s+(\d+)", (self.process / "status").read_text())[1]) << 10

    def send_rest(self, operation, collection, body):
        method, path, _ = OPERATIONS[operation]
        request = json.dumps(body, separators=(",", ":")).encode()
        status, _, response = self.rest.send(method, path.format(collection_name=collection), request, wait=True)
        assert status == 200, response[:500]
        return len(request), len(response)

    def send_grpc(self, operation, collection, body):
        method = self.methods[protos.METHODS[operation]]
        request = message_factory.GetMessageClass(method.input_type)(**protos.request(method, collection, body)).SerializeToString()
        response = self.channel.unary_unary(f"/{method.containing_service.full_name}/{method.name}")(request, timeout=TIMEOUT_S)
        return len(request), len(response)

    def measure(self, transport, operation, collection, body):
        # This resets the peak to the current use.
        (self.process / "clear_refs").write_text("5")
        resident = self.peak()
        try:
            traffic = (self.send_rest if transport == "rest" else self.send_grpc)(operation, collection, body)
            peak = max(0, self.peak() - resident)
        finally:
            readings = self.take_readings()
        if operation == "create_collection":
            self.rest.drop(collection)
            self.last = self.read_counters()
        return Cost(*traffic, *readings, peak)
