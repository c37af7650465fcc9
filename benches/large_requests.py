"""Lets many clients send large requests to three nodes with little memory, and checks that nothing is killed or lost.

    scripts/bench large_requests --minutes 60

Each request has between half and twice the largest size that has been accepted for its kind, so the sizes grow until they are
refused. It requires root, and fails if a node ends, does not restart, or lacks a write that was acknowledged.
"""

import collections
import concurrent.futures
import contextlib
import http.client
import json
import random
import socket
import time
from collections.abc import Callable

import grpc  # type: ignore[import-untyped]
from harness import cli, usage
from harness.limits import limited
from harness.report import show
from harness.servers import Node, cluster, wait_until
from qdrant_client import grpc as pb

POINTS = "/collections/c/points"
TIMEOUT_S = 180
#: The writes of a client overwrite each other, so that the disk does not fill up.
IDS_PER_CLIENT = 10_000
OBJECTS = json.dumps([{"a": 1}] * 1_000, separators=(",", ":"))
TEXT = json.dumps("x" * 100_000)
STATUSES = {grpc.StatusCode.RESOURCE_EXHAUSTED: 429, grpc.StatusCode.INVALID_ARGUMENT: 400, grpc.StatusCode.OUT_OF_RANGE: 400}


def rest(node: Node, method: str, path: str, body: str) -> int:
    """Returns the status, which is 0 if there was no response."""
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", node.http_port, timeout=TIMEOUT_S)) as connection:
        try:
            connection.request(method, POINTS + path, body)
            response = connection.getresponse()
            while response.read(1 << 20):
                pass
            return response.status
        except (OSError, http.client.HTTPException):
            return 0


def over_grpc(node: Node, method: str, message: bytes) -> int:
    with grpc.insecure_channel(f"127.0.0.1:{node.grpc_port}", [("grpc.max_receive_message_length", -1)]) as channel:
        try:
            channel.unary_unary(f"/qdrant.Points/{method}")(message, timeout=TIMEOUT_S)
            return 200
        except grpc.RpcError as error:
            return STATUSES.get(error.code(), 503)


def repeated(element: str, count: int) -> str:
    return f"[{','.join([element] * count)}]"


class Client:
    """Every upsert gives its points a higher `round`, by which a lost write shows."""

    def __init__(self, number: int) -> None:
        self.first, self.round = number * IDS_PER_CLIENT, 0
        #: The last acknowledged round of each point.
        self.acknowledged: dict[int, int] = {}

    def upsert(self, count: int, send: Callable[[range], int]) -> int:
        self.round += 1
        if (status := send(ids := range(self.first, self.first + count))) == 200:
            self.acknowledged |= dict.fromkeys(ids, self.round)
        return status

    def rest_upsert(self, node: Node, count: int, value: str) -> int:
        point = '{{"id":{},"vector":[1,2],"payload":{{"round":{},"value":{}}}}}'.format
        return self.upsert(count, lambda ids: rest(node, "PUT", "", f'{{"points":[{",".join(point(n, self.round, value) for n in ids)}]}}'))

    def grpc_upsert(self, node: Node, count: int) -> int:
        def send(ids: range) -> int:
            payload = {"round": pb.Value(integer_value=self.round), "value": pb.Value(string_value=TEXT)}
            vectors = pb.Vectors(vector=pb.Vector(data=[1, 2]))
            points = [pb.PointStruct(id=pb.PointId(num=n), vectors=vectors, payload=payload) for n in ids]
            return over_grpc(node, "Upsert", pb.UpsertPoints(collection_name="c", points=points).SerializeToString())

        return self.upsert(count, send)


def unread_scroll(node: Node, limit: int) -> int:
    body = json.dumps({"limit": limit})
    with contextlib.suppress(OSError, ValueError), socket.create_connection(("127.0.0.1", node.http_port), TIMEOUT_S) as connection:
        connection.sendall(f"POST {POINTS}/scroll HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())
        status = int(connection.recv(12)[-3:])
        time.sleep(10 * (status == 200))
        return status
    return 0


CONDITION = '{"key":"round","match":{"value":0}}'
ONE_SEARCH = pb.QueryBatchPoints(collection_name="c", query_points=[pb.QueryPoints(limit=1)]).SerializeToString()
KINDS: dict[str, Callable[[Client, Node, int], int]] = {
    "REST upsert of small objects": lambda client, node, size: client.rest_upsert(node, 20 * size, OBJECTS),
    "REST upsert of texts": lambda client, node, size: client.rest_upsert(node, 10 * size, TEXT),
    "gRPC upsert of texts": lambda client, node, size: client.grpc_upsert(node, 10 * size),
    "REST count": lambda _, node, size: rest(node, "POST", "/count", f'{{"filter":{{"must":{repeated(CONDITION, 10_000 * size)}}}}}'),
    "REST scroll": lambda _, node, size: rest(node, "POST", "/scroll", json.dumps({"limit": 20 * size})),
    "REST scroll that is not read": lambda _, node, size: unread_scroll(node, 20 * size),
    "gRPC scroll": lambda _, node, size: over_grpc(
        node, "Scroll", pb.ScrollPoints(collection_name="c", limit=20 * size).SerializeToString()
    ),
    "gRPC batch of searches": lambda _, node, size: over_grpc(node, "QueryBatch", ONE_SEARCH * 2_000 * size),
}


class Load:
    """What all clients have learned about the sizes."""

    def __init__(self, nodes: list[Node], minutes: float) -> None:
        self.nodes, self.until = nodes, time.monotonic() + 60 * minutes
        self.largest = dict.fromkeys(KINDS, 0)
        self.statuses = {kind: collections.Counter[int]() for kind in KINDS}

    def run(self, client: Client) -> None:
        while time.monotonic() < self.until and all(node.is_alive() for node in self.nodes):
            kind = random.choice(list(KINDS))
            size = random.randint(max(1, self.largest[kind] // 2), max(1, 2 * self.largest[kind]))
            status = KINDS[kind](client, random.choice(self.nodes), size)
            self.statuses[kind][status] += 1
            if status == 200:
                self.largest[kind] = max(self.largest[kind], size)
            else:
                time.sleep(random.uniform(1, 5))


def lost_count(node: Node, client: Client) -> int:
    ids = list(client.acknowledged)
    rounds: dict[int, int] = {}
    for first in range(0, len(ids), 100):
        points = node.call("POST", POINTS, {"ids": ids[first : first + 100], "with_payload": ["round"]})
        rounds |= {point["id"]: point["payload"]["round"] for point in points}
    return sum(rounds.get(point, 0) < acknowledged for point, acknowledged in client.acknowledged.items())


def restart(nodes: list[Node]) -> None:
    for node in nodes:
        node.kill()
        node.spawn()
    wait_until(lambda: all(node.is_ready() for node in nodes) or not all(node.is_alive() for node in nodes))


def main() -> None:
    parser = cli.Parser(__doc__)
    parser.number("--minutes", 60.0, "the duration of the load")
    parser.number("--clients", 50, "the number of clients")
    parser.number("--memory-mb", 1_024, "the memory limit of each node")
    arguments = parser.parse_args()
    with contextlib.ExitStack() as limits, cluster(3) as nodes:
        for node in nodes:
            limits.enter_context(limited(node, arguments.memory_mb))
        restart(nodes)
        config = {"vectors": {"size": 2, "distance": "Dot"}, "shard_number": 3, "replication_factor": 2}
        wait_until(lambda: nodes[0].succeeds("PUT", "/collections/c", config))
        load, clients = Load(nodes, arguments.minutes), [Client(number) for number in range(arguments.clients)]
        with concurrent.futures.ThreadPoolExecutor(len(clients)) as pool:
            list(pool.map(load.run, clients))
        for kind, statuses in load.statuses.items():
            counts = {f"  status {status}": count for status, count in sorted(statuses.items())}
            show({f"{kind}: largest size": load.largest[kind], **counts})
        for when in ("under load", "at its restart"):
            if ended := [node for node in nodes if not node.is_alive()]:
                raise SystemExit(f"a node has ended {when}:\n{ended[0].log_tail()}")
            for node in nodes:
                show({f"peak resident MiB {when}": usage.memory_bytes(node.pid, "VmHWM") >> 20})
            if when == "under load":
                restart(nodes)
        if lost := sum(lost_count(nodes[0], client) for client in clients):
            raise SystemExit(f"{lost} acknowledged writes are lost")
        show({"points that have their last acknowledged write": sum(len(client.acknowledged) for client in clients)})


if __name__ == "__main__":
    main()
