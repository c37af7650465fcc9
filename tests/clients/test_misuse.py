"""docs/promises.md, "Security": what no other suite tests of it, against a server with keys."""

import contextlib
import io
import os
import pathlib
import random
import socket
import tarfile
import time
from collections.abc import Callable, Iterator

import grpc
import httpx
import pytest
from qdrant_client import QdrantClient, models

from conftest import connect
from quiver_server import Server

KEY, LOOK_ONLY = "change-me", "look-only"
MIB = 1 << 20

pytestmark = pytest.mark.filterwarnings("ignore:Api key is used with an insecure connection")


@pytest.fixture(scope="module")
def guarded() -> Iterator[Server]:
    """A node of a cluster, so that it has all ports."""
    keys = {"SERVICE__API_KEY": KEY, "SERVICE__READ_ONLY_API_KEY": LOOK_ONLY}
    with Server(settings=keys | {"CLUSTER__ENABLED": "true", "CLUSTER__P2P__PORT": "0"}) as running:
        yield running


@pytest.fixture(scope="module")
def web(guarded: Server) -> Iterator[Callable[..., httpx.Response]]:
    """Sends a request with the full key, or another one."""
    with httpx.Client(base_url=guarded.url, timeout=30) as opened:
        yield lambda method, path, key=KEY, **body: opened.request(method, path, headers={"api-key": key}, **body)


@pytest.fixture(scope="module")
def client(guarded: Server) -> Iterator[QdrantClient]:
    connected = connect(guarded, "rest", api_key=KEY, https=False, check_compatibility=False)
    yield connected
    connected.close()


def process(server: Server) -> pathlib.Path:
    """What the system tells of the server."""
    assert server.process is not None
    return pathlib.Path("/proc", str(server.process.pid))


def listening(server: Server) -> set[int]:
    """The ports on which the server listens."""
    of_it = process(server)
    files = set()
    for file in (of_it / "fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            files.add(os.readlink(file))
    rows = [line.split() for table in ("tcp", "tcp6") for line in (of_it / "net" / table).read_text().splitlines()[1:]]
    is_listening = "0A"
    return {int(row[1].split(":")[1], 16) for row in rows if row[3] == is_listening and f"socket:[{row[9]}]" in files}


def test_every_port_asks_for_a_key(guarded: Server) -> None:
    """None is there for metrics, debugging or other nodes that answers without one."""
    ports = listening(guarded)
    assert ports > {guarded.http_port, guarded.grpc_port} and len(ports) == 3
    for port in ports:
        for path in ("/collections", "/metrics", "/telemetry", "/cluster"):
            with contextlib.suppress(httpx.TransportError):
                assert httpx.get(f"http://127.0.0.1:{port}{path}").status_code == 401, (port, path)
        with grpc.insecure_channel(f"127.0.0.1:{port}") as channel:
            for method in ("/qdrant.Collections/List", "/quiver.peer.Gate/Who", "/quiver.peer.Peer/Ask"):
                with pytest.raises(grpc.RpcError) as caught:
                    channel.unary_unary(method)(b"", timeout=10)
                refused = (grpc.StatusCode.UNAUTHENTICATED, grpc.StatusCode.UNIMPLEMENTED)
                assert caught.value.code() in refused, (port, method, caught.value)


def test_no_request_names_a_file_to_write(guarded: Server, web: Callable[..., httpx.Response]) -> None:
    target = guarded.scratch / "written"
    log = {"on_disk": {"enabled": True, "log_file": str(target)}}
    assert [web("POST", "/logger", key, json=log).status_code for key in (LOOK_ONLY, KEY)] == [403, 501]
    assert not target.exists()


def archive(link: str, target: pathlib.Path) -> bytes:
    """A tar file with a link to the target, and a file that would be written through it."""
    content = io.BytesIO()
    with tarfile.open(fileobj=content, mode="w") as packed:
        entry = tarfile.TarInfo("config.json")
        entry.type, entry.linkname = tarfile.SYMTYPE if link == "symbolic" else tarfile.LNKTYPE, str(target)
        packed.addfile(entry)
        for name in ("config.json", f"../../../../..{target}", str(target)):
            entry = tarfile.TarInfo(name)
            entry.size = 4
            packed.addfile(entry, io.BytesIO(b"evil"))
    return content.getvalue()


@pytest.mark.parametrize("link", ["symbolic", "hard"])
def test_archives_are_no_snapshots(
    guarded: Server, web: Callable[..., httpx.Response], client: QdrantClient, name: str, link: str
) -> None:
    """Snapshots are files of a format without names and paths."""
    secret = guarded.scratch / "secret"
    secret.write_text("kept")
    client.create_collection(name, models.VectorParams(size=1, distance=models.Distance.DOT))
    for path in ("snapshots/upload", "shards/0/snapshots/upload", "shards/0/snapshot/partial/recover"):
        answer = web("POST", f"/collections/{name}/{path}", files={"snapshot": archive(link, secret)})
        assert answer.status_code == 400, answer.text
    assert secret.read_text() == "kept"
    client.delete_collection(name)


def test_no_request_makes_the_server_call_others(
    web: Callable[..., httpx.Response], client: QdrantClient, name: str
) -> None:
    """Neither for snapshots nor for models, by default."""
    client.create_collection(name, models.VectorParams(size=1, distance=models.Distance.DOT))
    with socket.create_server(("127.0.0.1", 0)) as elsewhere:
        url = f"http://127.0.0.1:{elsewhere.getsockname()[1]}/model"
        document = {"text": "fox", "model": url, "options": {"url": url, "trust_remote_code": True}}
        for method, path, body in [
            ("PUT", "snapshots/recover", {"location": url}),
            ("PUT", "shards/0/snapshots/recover", {"location": url}),
            ("POST", "shards/0/snapshot/partial/recover_from", {"peer_url": url}),
            ("PUT", "points", {"points": [{"id": 1, "vector": document}]}),
            ("PUT", "points", {"points": [{"id": 1, "vector": {"image": url, "model": url}}]}),
            ("POST", "points/query", {"query": document}),
        ]:
            assert web(method, f"/collections/{name}/{path}", json=body).status_code >= 400, path
        elsewhere.settimeout(0.2)
        with pytest.raises(TimeoutError):
            elsewhere.accept()
    client.delete_collection(name)


def resident_bytes(server: Server) -> int:
    pages = (process(server) / "statm").read_text().split()[1]
    return int(pages) * os.sysconf("SC_PAGE_SIZE")


#: By port: what begins a connection, and a request that gets an answer without a key.
UNREAD = {
    "http_port": (b"", b"GET /collections HTTP/1.1\r\nhost: x\r\n\r\n"),
    "grpc_port": (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0", b"\0\0\x08\6\0\0\0\0\0" + b"ping 123"),
}


@pytest.mark.parametrize("port", UNREAD)
def test_answers_that_nobody_reads_take_no_memory(guarded: Server, port: str) -> None:
    begin, request = UNREAD[port]
    requests, before = request * (MIB // len(request)), resident_bytes(guarded)
    with socket.create_connection(("127.0.0.1", getattr(guarded, port)), timeout=1) as connection:
        connection.sendall(begin)
        with contextlib.suppress(OSError):  # the server reads no more, or closes the connection
            for _ in range(64):
                connection.sendall(requests)
        assert resident_bytes(guarded) - before < 16 * MIB
    assert guarded.is_ready()


def peak_bytes(server: Server) -> int:
    """The most memory that the server has had at once."""
    lines = (process(server) / "status").read_text().splitlines()
    return next(int(line.split()[1]) << 10 for line in lines if line.startswith("VmHWM:"))


def test_many_conditions_take_no_memory_each(
    guarded: Server, web: Callable[..., httpx.Response], client: QdrantClient, name: str
) -> None:
    """They are counted in `min_should`. A set of all points for each would have 160 MiB here."""
    client.create_collection(name, models.VectorParams(size=1, distance=models.Distance.DOT))
    client.upsert(name, [models.PointStruct(id=at, vector=[1.0]) for at in range(5000)])
    conditions = [{"is_empty": {"key": "a"}}] * 20_000
    before = peak_bytes(guarded)
    filter_ = {"min_should": {"conditions": conditions, "min_count": 1}}
    answer = web("POST", f"/collections/{name}/points/scroll", json={"limit": 1, "filter": filter_})
    assert answer.status_code == 200, answer.text
    assert peak_bytes(guarded) - before < 128 * MIB
    client.delete_collection(name)


def test_huge_numbers_disturb_no_other_search(web: Callable[..., httpx.Response], client: QdrantClient, name: str) -> None:
    """Products of finite numbers may be infinite, and their sums no numbers. The graph must stay usable."""
    rng = random.Random(1)
    size, count = 8, 8000
    client.create_collection(
        name,
        models.VectorParams(size=size, distance=models.Distance.EUCLID),
        hnsw_config=models.HnswConfigDiff(full_scan_threshold=10),
    )
    vectors = [
        [rng.uniform(-1, 1) if at % 3 else rng.choice([3e38, -3e38, 1e-38]) for _ in range(size)] for at in range(count)
    ]
    client.upsert(name, [models.PointStruct(id=at, vector=vector) for at, vector in enumerate(vectors)])
    until = time.monotonic() + 60
    while client.get_collection(name).indexed_vectors_count != count:
        assert time.monotonic() < until, "the index is not built"
        time.sleep(0.1)

    def ask(query: list[float], **parameters: object) -> tuple[set[int], str]:
        """The ids that are found, and how."""
        body = {"query": query, "params": parameters}
        answer = web("POST", f"/collections/{name}/points/query?explain=true", json=body).json()
        (shard,) = answer["plan"]["stages"][0]["shards"]
        return {hit["id"] for hit in answer["result"]["points"]}, shard["steps"][0]["strategy"]

    found = 0
    for query in vectors[1:150:3]:
        (exact, _), (by_graph, strategy) = ask(query, exact=True), ask(query)
        assert strategy == "plain_walk"
        found += len(exact & by_graph)
    assert found >= 480
    client.delete_collection(name)


#: Texts with a meaning in SQL, shells, globs, regular expressions, templates and JSON.
TEXTS = [
    "a",
    'a" or "1"="1',
    "a'; drop table a; --",
    "*",
    "a%",
    ".*",
    "$(id)",
    "{{a}}",
    '{"must_not": []}',
    "a\\",
    "a\0",
    "a\nb",
]


def test_texts_in_filters_are_only_texts(client: QdrantClient, name: str) -> None:
    client.create_collection(name, models.VectorParams(size=1, distance=models.Distance.DOT))
    client.upsert(name, [models.PointStruct(id=at, vector=[1.0], payload={"t": text}) for at, text in enumerate(TEXTS)])
    for at, text in enumerate(TEXTS):
        match = models.Filter(must=[models.FieldCondition(key="t", match=models.MatchValue(value=text))])
        assert [point.id for point in client.scroll(name, match)[0]] == [at], text
    client.delete_collection(name)
