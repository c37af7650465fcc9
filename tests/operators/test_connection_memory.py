"""Many connections do not take a node over its memory limit, although each of them holds little."""

import contextlib
import gzip
import http.client
import json
import pathlib
import random
import resource
import socket
import time

import grpc
import h2.connection
import h2.events
import h2.settings
import pytest
from deployment import WAIT_S, eventually, start
from qdrant_client import grpc as pb
from rest_calls import call
from test_memory_bounds import POINTS, count, status_mib
from test_memory_budget import LIMIT_MIB, limited, peak_mib

GRPC = {"content-type": "application/grpc"}
FRAME = bytes(16_000)
# The node rejects writes once it takes 60 MiB.
LOW_THRESHOLD = {"STORAGE__QUOTAS__MAX_RESIDENT_MEMORY_PERCENT": "15"}
PING = b"\0\0\x08\x06" + bytes(13)


@pytest.fixture
def node(site, request):
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    start(node := limited(site.node(getattr(request, "param", None))))
    call(node, "PUT", "/collections/c", {"vectors": {"size": 2, "distance": "Euclid"}})
    node.write("c", [0], payload={"tag": 1})
    yield node
    assert peak_mib(node) < LIMIT_MIB
    eventually(lambda: node.metric("quiver_request_memory_bytes") == 0)
    assert eventually(lambda: count(node, {"key": "tag", "match": {"value": 1}})) == 1


@pytest.fixture
def stack(node):
    """Closes its connections before the node is checked."""
    with contextlib.ExitStack() as stack:
        yield stack


class Http2Client:
    """A client that never makes room for more of a response."""

    def __init__(self, stack, port):
        self.socket = stack.enter_context(socket.create_connection(("127.0.0.1", port), WAIT_S))
        self.connection, self.responses, self.received = h2.connection.H2Connection(), {}, bytearray()
        self.connection.initiate_connection()
        self.receive_until(lambda: self.connection.outbound_flow_control_window > 1_000_000)

    def receive_until(self, condition):
        self.socket.sendall(self.connection.data_to_send())
        while not condition():
            assert (data := self.socket.recv(1 << 20))
            for event in self.connection.receive_data(data):
                self.received += event.data if isinstance(event, h2.events.DataReceived) else b""
                if isinstance(event, h2.events.ResponseReceived | h2.events.StreamReset):
                    self.responses.setdefault(event.stream_id, dict(getattr(event, "headers", [])))

    def send(self, path, headers, frames, is_complete=True):
        stream = self.connection.get_next_available_stream_id()
        head = {":method": "POST", ":scheme": "http", ":authority": "127.0.0.1", ":path": path} | headers
        self.connection.send_headers(stream, list(head.items()))
        for number, frame in enumerate(frames, 1):
            self.connection.send_data(stream, frame, end_stream=is_complete and number == len(frames))
        self.socket.sendall(self.connection.data_to_send())

    def wait_for_responses(self, response_count):
        self.receive_until(lambda: len(self.responses) >= response_count)
        return list(self.responses.values())


def grpc_channel(stack, node):
    return stack.enter_context(grpc.insecure_channel(f"127.0.0.1:{node.grpc_port}", options=[("grpc.use_local_subchannel_pool", 1)]))


def count_request(byte_count):
    text = pb.FieldCondition(key="tag", match=pb.Match(keyword="x" * byte_count))
    return pb.CountPoints(collection_name="c", filter=pb.Filter(must=[pb.Condition(field=text)]))


def test_idle_rest_connections_keep_little_of_the_requests_that_they_have_carried(node, stack):
    connection_count, before = 300, status_mib(node, "RssAnon")
    for _ in range(connection_count):
        connection = stack.enter_context(contextlib.closing(node.connect()))
        connection.request("POST", f"{POINTS}/count", b"{}".ljust(1_000_000), {"Content-Type": "application/json"})
        assert json.load(connection.getresponse())["result"] == {"count": 1}
    assert (status_mib(node, "RssAnon") - before) * 1_024 < 120 * connection_count


def test_grpc_connections_buffer_little_of_an_incomplete_frame(node, stack):
    connection_count, before = 300, status_mib(node, "RssAnon")
    for _ in range(connection_count):
        client = Http2Client(stack, node.grpc_port)
        client.send("/qdrant.Points/Upsert", GRPC, [])
        client.connection.send_data(1, bytes(client.connection.max_outbound_frame_size))
        client.socket.sendall(client.connection.data_to_send()[:-1])
    assert (status_mib(node, "RssAnon") - before) * 1_024 < 200 * connection_count


def test_long_headers_are_charged_while_they_arrive(node, stack):
    head = b"GET /collections HTTP/1.1\r\nHost: x\r\nCookie: " + b"x" * 300_000
    for _ in range(1_500):
        client = stack.enter_context(socket.create_connection(("127.0.0.1", node.http_port), WAIT_S))
        with contextlib.suppress(ConnectionError):
            client.sendall(head)
    assert count(node, {}) == 1
    stack.close()
    eventually(lambda: node.metric("quiver_request_memory_bytes") == 0)
    with socket.create_connection(("127.0.0.1", node.http_port), WAIT_S) as client:
        client.sendall(head + b"\r\n\r\n")
        assert client.recv(12) == b"HTTP/1.1 200"


def test_small_messages_that_arrive_slowly_share_the_budget_but_not_with_health_checks(node, stack):
    for _ in range(40):
        client = Http2Client(stack, node.grpc_port)
        client.receive_until(lambda client=client: client.connection.outbound_flow_control_window > 16_000_000)
        for _ in range(200):
            client.send("/qdrant.Points/Upsert", GRPC, [b"\0" + (80_000).to_bytes(4), *[FRAME] * 4], is_complete=False)
    assert eventually(lambda: node.metric('grpc_responses_total{endpoint="/qdrant.Points/Upsert",status="8"}'))
    # One call would fit into the room that the last rejected message has left.
    client = Http2Client(stack, node.grpc_port)
    for _ in range(200):
        client.send("/qdrant.Qdrant/HealthCheck", GRPC, [])
    client.send("/qdrant.Qdrant/HealthCheck", GRPC, [bytes(5)])
    assert [response.get(b"grpc-status") for response in client.wait_for_responses(1)] == [None]


def test_health_checks_without_a_message_do_not_crowd_out_other_calls(node, stack):
    for _ in range(100):
        client = Http2Client(stack, node.grpc_port)
        for _ in range(250):
            client.send("/qdrant.Qdrant/HealthCheck", GRPC, [])
    assert client.wait_for_responses(1)[0][b"grpc-status"] == b"8"
    assert count(node, {}) == 1


@pytest.mark.parametrize("node", [{"SERVICE__MAX_CONNECTIONS": 1}], indirect=True)
def test_messages_are_charged_while_they_wait_for_their_connection_to_be_served(node, stack):
    first = stack.enter_context(contextlib.ExitStack())
    assert pb.PointsStub(grpc_channel(first, node)).Count(count_request(1), timeout=WAIT_S).result.count == 0
    waiting = pb.PointsStub(grpc_channel(stack, node)).Count.future(count_request(3_000_000), timeout=WAIT_S)
    eventually(lambda: node.metric("quiver_request_memory_bytes") > 2_500_000)
    first.close()
    assert waiting.result().result.count == 0

    calls = [pb.PointsStub(grpc_channel(stack, node)).Count.future(count_request(3_000_000), timeout=WAIT_S) for _ in range(150)]
    eventually(lambda: any(one.done() and one.code() == grpc.StatusCode.RESOURCE_EXHAUSTED for one in calls))


@pytest.mark.parametrize(("connection_count", "stream_count", "limit", "encoding"), [(10, 200, 2, "gzip"), (1_500, 2, 24, "identity")])
def test_unread_small_responses_on_many_connections(node, stack, connection_count, stream_count, limit, encoding):
    node.write("c", range(1, 30), payload={"text": random.Random(0).randbytes(5_000).hex()})
    for _ in range(connection_count):
        client = Http2Client(stack, node.http_port)
        for _ in range(stream_count):
            client.send(f"{POINTS}/scroll", {"accept-encoding": encoding}, [json.dumps({"offset": 1, "limit": limit}).encode()])
        client.wait_for_responses(stream_count)
    assert peak_mib(node) < LIMIT_MIB


def is_closed(client):
    client.setblocking(False)
    try:
        while client.recv(1 << 20):
            pass
    except BlockingIOError:
        return False
    except ConnectionError:
        pass
    return True


@pytest.mark.parametrize(
    ("node", "path", "window", "connection_count"),
    [
        pytest.param(LOW_THRESHOLD, "/healthz", 0, 40, id="unread"),
        pytest.param(LOW_THRESHOLD, "/grpc.health.v1.Health/Watch", 65_535, 40, id="endless"),
        pytest.param({}, "/healthz", 0, 300, id="many unread", marks=pytest.mark.long),
        pytest.param({}, "/qdrant.Points/Count", 0, 600, id="many unread over gRPC", marks=pytest.mark.long),
        pytest.param({}, "/healthz", 65_535, 2_000, id="many ended", marks=pytest.mark.long),
        pytest.param({}, "/qdrant.Points/Unknown", 65_535, 2_000, id="many unknown", marks=pytest.mark.long),
    ],
    indirect=["node"],
)
def test_tiny_responses_on_many_connections(node, stack, path, window, connection_count):
    """Each connection makes 250 calls at once, and then only pings. They all send the same bytes."""
    connection, is_grpc = h2.connection.H2Connection(), path != "/healthz"
    connection.initiate_connection()
    connection.update_settings({h2.settings.SettingCodes.INITIAL_WINDOW_SIZE: window})
    head = {":method": "POST" if is_grpc else "GET", ":scheme": "http", ":authority": "127.0.0.1", ":path": path} | GRPC
    message = count_request(1).SerializeToString() if "Count" in path else b""
    for stream in range(1, 500, 2):
        connection.send_headers(stream, list(head.items()), end_stream=not is_grpc)
        if is_grpc:
            connection.send_data(stream, b"\0" + len(message).to_bytes(4) + message, end_stream=True)
    calls = connection.data_to_send()
    clients = []
    for number in range(connection_count):
        for earlier in clients[number % 10 :: 10]:
            with contextlib.suppress(ConnectionError):
                earlier.sendall(PING)
        client = stack.enter_context(socket.create_connection(("127.0.0.1", node.grpc_port if is_grpc else node.http_port), WAIT_S))
        clients.append(client)
        client.sendall(calls)
        answered = set()
        with client.makefile("rb") as frames:
            while len(answered) < 250:
                assert len(frame := frames.read(9)) == 9
                frames.read(int.from_bytes(frame[:3]))
                answered |= {int.from_bytes(frame[5:])} - {0}
    assert peak_mib(node) < LIMIT_MIB
    eventually(lambda: any(is_closed(client) for client in clients))
    assert pb.QdrantStub(grpc_channel(stack, node)).HealthCheck(pb.HealthCheckRequest(), timeout=WAIT_S).version
    assert eventually(lambda: count(node, {})) == 1


@pytest.mark.parametrize("node", [LOW_THRESHOLD], indirect=True)
def test_a_connection_that_leaves_responses_unread_is_closed_although_it_makes_further_calls(node, stack):
    def unread_client():
        client = Http2Client(stack, node.http_port)
        client.connection.update_settings({h2.settings.SettingCodes.INITIAL_WINDOW_SIZE: 0})
        for _ in range(200):
            client.send("/healthz", {":method": "GET"}, [b""])
        client.wait_for_responses(200)
        return client

    clients = []
    with pytest.raises(ConnectionError):
        for number in range(200):
            clients += [unread_client()] if number < 40 else []
            time.sleep(0.1 * (number >= 40))
            for client in clients:
                client.send("/healthz", {":method": "HEAD"}, [b""])


def test_clients_that_read_late_get_all_responses_while_memory_is_free(node, stack):
    node.write("c", [1], payload={"text": "x" * 40_000})
    clients = [Http2Client(stack, node.http_port) for _ in range(6)]
    for client in clients:
        client.connection.update_settings({h2.settings.SettingCodes.INITIAL_WINDOW_SIZE: 0})
        for _ in range(250):
            client.send(f"{POINTS}/scroll", {}, [b"{}"])
        client.wait_for_responses(250)
    assert node.metric("quiver_request_memory_bytes") > (LIMIT_MIB << 20) / 8
    time.sleep(2.5)
    for client in clients:
        client.connection.update_settings({h2.settings.SettingCodes.INITIAL_WINDOW_SIZE: 1 << 20})
        client.connection.increment_flow_control_window(1 << 30)
        client.receive_until(lambda client=client: client.connection.open_outbound_streams == 0)
        assert len(client.received) > 250 * 40_000


def mapped_file_mib(node):
    """Returns the size of the blocks that the node has moved to files, which have no names."""
    lines = pathlib.Path(f"/proc/{node.process.pid}/maps").read_text().splitlines()
    ranges = [line.split()[0].split("-") for line in lines if line.endswith("(deleted)")]
    return sum(int(end, 16) - int(first, 16) for first, end in ranges) >> 20


@pytest.mark.parametrize("node", [{"SERVICE__MAX_REQUEST_SIZE_MB": "64"}], indirect=True)
@pytest.mark.parametrize("is_grpc", [False, True])
def test_the_declared_length_of_a_body_takes_no_disk_space(node, stack, is_grpc):
    before, client = mapped_file_mib(node), Http2Client(stack, node.grpc_port if is_grpc else node.http_port)
    for _ in range(5):
        if is_grpc:
            client.send("/qdrant.Points/Count", GRPC, [b"\0" + (60_000_000).to_bytes(4), FRAME, FRAME], is_complete=False)
        else:
            client.send(f"{POINTS}/count", {"content-length": "60000000"}, [FRAME, FRAME], is_complete=False)
    eventually(lambda: node.metric("quiver_request_memory_bytes") >= 5 << 16)
    assert mapped_file_mib(node) - before < 10


def raw_frame(kind, stream, data):
    return len(data).to_bytes(3) + bytes([kind, 0]) + stream.to_bytes(4) + data


def test_requests_for_reflection_do_not_pile_up_behind_unread_responses(node, stack):
    message = b"\x0a\xe8\x07" + b"h" * 1_000 + b"\x3a\x00"
    requests, before = (b"\0" + len(message).to_bytes(4) + message) * 15, status_mib(node, "RssAnon")
    for _ in range(5):
        client = Http2Client(stack, node.grpc_port)
        client.connection.update_settings({h2.settings.SettingCodes.INITIAL_WINDOW_SIZE: 0})
        for _ in range(4):
            client.send("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", GRPC, [requests], is_complete=False)
        client.wait_for_responses(4)
        with contextlib.suppress(ConnectionError):
            client.socket.sendall(b"".join(raw_frame(0, stream, requests) * 200 for stream in (1, 3, 5, 7)))
    eventually(lambda: node.metric("quiver_request_memory_bytes") / 2**20 > status_mib(node, "RssAnon") - before - 10)


def test_reflection_answers_all_requests_that_arrive_at_once(node, stack):
    client = Http2Client(stack, node.grpc_port)
    client.connection.update_settings({h2.settings.SettingCodes.INITIAL_WINDOW_SIZE: 1 << 24})
    client.connection.increment_flow_control_window(1 << 24)
    client.send("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", GRPC, [b"\0\0\0\0\x02\x3a\x00"] * 1_000)
    client.receive_until(lambda: client.connection.open_outbound_streams == 0)
    assert client.received.count(b"qdrant.Points") == 1_000


def test_an_unread_compressed_response_is_charged_with_its_uncompressed_size(node, stack):
    node.write("c", [1], payload={"text": "x" * 3_000_000})
    message, client = gzip.compress(pb.ScrollPoints(collection_name="c").SerializeToString()), Http2Client(stack, node.grpc_port)
    client.connection.update_settings({h2.settings.SettingCodes.INITIAL_WINDOW_SIZE: 0})
    headers = GRPC | {"grpc-encoding": "gzip", "grpc-accept-encoding": "gzip"}
    client.send("/qdrant.Points/Scroll", headers, [b"\1" + len(message).to_bytes(4) + message])
    client.wait_for_responses(1)
    # The message is compressed after the headers have been sent.
    time.sleep(1)
    assert node.metric("quiver_request_memory_bytes") > 2_900_000


def test_downloads_of_a_snapshot_are_charged(node, stack):
    node.write("c", [1], payload={"text": random.Random(0).randbytes(2_000_000).hex()})
    name, client = call(node, "POST", "/collections/c/snapshots")["name"], Http2Client(stack, node.http_port)
    for _ in range(150):
        client.send(f"/collections/c/snapshots/{name}", {":method": "GET"}, [b""])
    assert {response[b":status"] for response in client.wait_for_responses(150)} == {b"200", b"429"}


def test_the_kernel_takes_little_of_a_response_that_is_not_read(node, stack):
    """Otherwise, the node would not notice for a long time that a slow client reads."""
    node.write("c", [1], payload={"text": "x" * 2_000_000})
    connection = stack.enter_context(contextlib.closing(node.connect()))
    connection.request("POST", f"{POINTS}/scroll", b"{}", {"Content-Type": "application/json"})
    assert connection.getresponse().status == 200
    time.sleep(0.5)
    assert node.metric("quiver_request_memory_bytes") > 1_900_000


def test_an_upload_that_arrives_in_one_piece_is_restored(node, stack):
    name, connection = call(node, "POST", "/collections/c/snapshots")["name"], stack.enter_context(contextlib.closing(node.connect()))
    connection.request("GET", f"/collections/c/snapshots/{name}")
    head = b'--b\r\nContent-Disposition: form-data; name="snapshot"; filename="a"\r\n\r\n'
    assert len(form := head + connection.getresponse().read() + b"\r\n--b--\r\n") < 8_000
    connection.request("POST", "/collections/copy/snapshots/upload", form, {"Content-Type": "multipart/form-data; boundary=b"})
    assert connection.getresponse().status == 200
    assert call(node, "POST", "/collections/copy/points/count", {}) == {"count": 1}


def test_an_upload_without_its_boundary_is_rejected_early(node, stack):
    client = stack.enter_context(socket.create_connection(("127.0.0.1", node.http_port), 10))
    head = "Host: x\r\nContent-Type: multipart/form-data; boundary=absent\r\nContent-Length: 1000000000"
    client.sendall(f"POST /collections/c/snapshots/upload HTTP/1.1\r\n{head}\r\n\r\n".encode() + bytes(1_000_000))
    (response := http.client.HTTPResponse(client)).begin()
    assert response.status == 400 and b"check the boundary" in response.read()


@pytest.mark.parametrize("node", [{"SERVICE__MAX_CONNECTIONS": "1"}], indirect=True)
def test_the_tiny_frames_of_a_waiting_call_do_not_keep_the_buffers_of_their_connection(node, stack):
    assert pb.PointsStub(grpc_channel(stack, node)).Count(count_request(1), timeout=WAIT_S).result.count == 0
    before, client = status_mib(node, "RssAnon"), Http2Client(stack, node.grpc_port)
    client.send("/qdrant.Points/Count", GRPC, [], is_complete=False)
    # Frames of an unknown type are ignored.
    client.socket.sendall((raw_frame(0, 1, b"\0") + raw_frame(0xEE, 0, FRAME)) * 8_000)
    assert status_mib(node, "RssAnon") - before < 20


@pytest.mark.parametrize("node", [{"SERVICE__ENABLE_CORS": "true"}], indirect=True)
def test_a_preflight_does_not_repeat_a_long_list_of_headers(node):
    for names, allowed in [("api-key", "api-key"), ("x" * 15_000, None)]:
        headers = {"Origin": "http://localhost", "Access-Control-Request-Method": "POST", "Access-Control-Request-Headers": names}
        with contextlib.closing(node.connect()) as connection:
            connection.request("OPTIONS", POINTS, headers=headers)
            assert connection.getresponse().getheader("Access-Control-Allow-Headers") == allowed
