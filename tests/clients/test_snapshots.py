"""docs/protocol.md, "Snapshots", by the official client over both transports: in the folder, in a bucket, from a URL, and at
start. The bucket is on a local moto server.
"""

import hashlib
import pathlib
import urllib.error
import urllib.request

import grpc
import pytest
from moto.server import ThreadedMotoServer
from qdrant_client import models

from conftest import connect
from quiver_server import Server, ServerError
from test_python_client import assert_error

POINTS = 2000
BUCKET = "backups"
PAYLOAD = {"text": "x" * 500}


def fetch(url, method="GET"):
    with urllib.request.urlopen(urllib.request.Request(url, method=method)) as answer:
        return answer.read()


@pytest.fixture(scope="module")
def bucket():
    """The address of an S3 server with an empty bucket."""
    moto = ThreadedMotoServer(ip_address="127.0.0.1", port=0, verbose=False)
    moto.start()
    host, port = moto.get_host_and_port()
    url = f"http://{host}:{port}"
    fetch(f"{url}/{BUCKET}", "PUT")
    yield url
    moto.stop()


def keys(bucket):
    """The keys in the bucket, and the number of unfinished uploads."""
    listed = fetch(f"{bucket}/{BUCKET}?list-type=2").decode()
    begun = fetch(f"{bucket}/{BUCKET}?uploads").decode()
    return sorted(part.split("</Key>")[0] for part in listed.split("<Key>")[1:]), begun.count("<Upload>")


@pytest.fixture(scope="module", params=["local", "s3"])
def storage(request):
    return request.param


@pytest.fixture(scope="module")
def snapshot_server(storage, request):
    """A server with this storage of snapshots, which may recover from URLs of 127.0.0.1."""
    settings = {
        "SERVICE__ENABLE_SNAPSHOT_URL_RECOVERY": "true",
        "STORAGE__SNAPSHOTS_CONFIG__URL_RECOVERY__ALLOWED_HOSTS": "127.0.0.1",
    }
    if storage == "s3":
        prefix = "STORAGE__SNAPSHOTS_CONFIG__"
        settings |= {
            f"{prefix}SNAPSHOTS_STORAGE": "s3",
            f"{prefix}S3_CONFIG__BUCKET": BUCKET,
            f"{prefix}S3_CONFIG__REGION": "us-east-1",
            f"{prefix}S3_CONFIG__ACCESS_KEY": "key",
            f"{prefix}S3_CONFIG__SECRET_KEY": "secret",
            f"{prefix}S3_CONFIG__ENDPOINT_URL": request.getfixturevalue("bucket"),
        }
    with Server(settings=settings) as running:
        yield running


@pytest.fixture(scope="module")
def snapshot_client(snapshot_server, transport):
    connected = connect(snapshot_server, transport)
    yield connected
    connected.close()


@pytest.fixture
def filled(snapshot_client, name):
    snapshot_client.create_collection(name, models.VectorParams(size=4, distance=models.Distance.DOT), shard_number=2)
    for start in range(0, POINTS, 500):
        ids = range(start, start + 500)
        snapshot_client.upsert(name, [models.PointStruct(id=at, vector=[at, 1, 2, 3], payload=PAYLOAD | {"at": at}) for at in ids])
    yield name
    snapshot_client.delete_collection(name)


def folder(snapshot_server):
    return snapshot_server.scratch / "snapshots"


def bytes_of(snapshot_server, path):
    return fetch(f"{snapshot_server.url}{path}")


def check_complete(snapshot_client, name):
    assert snapshot_client.count(name).count == POINTS
    best = snapshot_client.query_points(name, [1.0, 0, 0, 0], limit=3).points
    assert [(one.id, one.score, one.payload["at"]) for one in best] == [(at, float(at), at) for at in range(POINTS - 1, POINTS - 4, -1)]


def test_snapshot_of_a_collection(snapshot_server, snapshot_client, filled, storage):
    assert snapshot_client.list_snapshots(filled) == []
    made = snapshot_client.create_snapshot(filled)
    assert made.name.startswith(f"{filled}-") and made.creation_time
    listed = snapshot_client.list_snapshots(filled)
    assert [(one.name, one.size, one.checksum) for one in listed] == [(made.name, made.size, made.checksum)]
    content = bytes_of(snapshot_server, f"/collections/{filled}/snapshots/{made.name}")
    assert (len(content), hashlib.sha256(content).hexdigest()) == (made.size, made.checksum)
    snapshot_client.delete(filled, list(range(POINTS - 10, POINTS)))
    # From its storage.
    location = f"file://{folder(snapshot_server)}/{filled}/{made.name}" if storage == "local" else f"s3://{BUCKET}/{filled}/{made.name}"
    assert snapshot_client.recover_snapshot(filled, location, checksum=made.checksum, priority=models.SnapshotPriority.SNAPSHOT)
    check_complete(snapshot_client, filled)
    # By paths that begin in the snapshots folder, or in the server's working directory.
    relative = [f"{filled}/{made.name}", f"./snapshots/{filled}/{made.name}", f"file://./snapshots/{filled}/{made.name}"]
    for location in relative:
        assert snapshot_client.recover_snapshot(filled, location), location
    snapshot_client.delete(filled, [0, 1])
    url = f"{snapshot_server.url}/collections/{filled}/snapshots/{made.name}"
    assert snapshot_client.recover_snapshot(filled, url, checksum=made.checksum)
    check_complete(snapshot_client, filled)
    assert_bad_request = lambda call, *texts: assert_error(call, 400, None, *texts)
    assert_bad_request(lambda: snapshot_client.recover_snapshot(filled, url, checksum="00" * 32), "checksum mismatch")
    assert_bad_request(lambda: snapshot_client.recover_snapshot(filled, f"{url}x"), "404")
    assert_error(lambda: snapshot_client.recover_snapshot(filled, url.replace("127.0.0.1", "localhost")), 403, None, "localhost")
    for odd in ("file:///etc/passwd", f"s3://other/{filled}/{made.name}", f"s3://{BUCKET}/../{made.name}"):
        inside = "Forbidden: Snapshot file path must be inside the snapshots directory"
        assert_error(lambda: snapshot_client.recover_snapshot(filled, odd), 403, None, inside)
    check_complete(snapshot_client, filled)
    assert snapshot_client.delete_snapshot(filled, made.name)
    assert_error(lambda: snapshot_client.delete_snapshot(filled, made.name), 404, grpc.StatusCode.NOT_FOUND, made.name)
    assert_error(lambda: snapshot_client.create_snapshot("nowhere"), 404, grpc.StatusCode.NOT_FOUND, "nowhere")
    assert snapshot_client.list_snapshots(filled) == []


def test_snapshot_of_a_shard(snapshot_server, snapshot_client, filled):
    made = snapshot_client.create_shard_snapshot(filled, 1)
    assert [one.name for one in snapshot_client.list_shard_snapshots(filled, 1)] == [made.name]
    assert snapshot_client.list_shard_snapshots(filled, 0) == []
    snapshot_client.delete(filled, models.Filter(must=[models.HasIdCondition(has_id=list(range(POINTS)))]))
    path = f"/collections/{filled}/shards/1/snapshots/{made.name}"
    assert snapshot_client.recover_shard_snapshot(filled, 1, f"{snapshot_server.url}{path}", checksum=made.checksum)
    held = snapshot_client.count(filled).count
    assert POINTS / 3 < held < POINTS * 2 / 3
    assert_error(lambda: snapshot_client.recover_shard_snapshot(filled, 0, f"{snapshot_server.url}{path}"), 400, None, "does not fit")
    assert_error(lambda: snapshot_client.recover_shard_snapshot(filled, 2, f"{snapshot_server.url}{path}"), 404, None, "Shard 2")
    streamed = bytes_of(snapshot_server, f"/collections/{filled}/shards/1/snapshot")
    assert streamed.startswith(b"QVRSNAP") and len(streamed) > held * 500
    assert snapshot_client.delete_shard_snapshot(filled, 1, made.name)
    assert snapshot_client.list_shard_snapshots(filled, 1) == []


def test_snapshot_of_the_node(snapshot_server, snapshot_client, filled, storage, bucket):
    alias = f"{filled}-alias"
    snapshot_client.update_collection_aliases([models.CreateAliasOperation(create_alias=models.CreateAlias(collection_name=filled, alias_name=alias))])
    assert snapshot_client.list_full_snapshots() == []
    made = snapshot_client.create_full_snapshot()
    assert [one.name for one in snapshot_client.list_full_snapshots()] == [made.name]
    content = bytes_of(snapshot_server, f"/snapshots/{made.name}")
    assert hashlib.sha256(content).hexdigest() == made.checksum
    if storage == "s3":
        assert keys(bucket) == ([made.name, f"{made.name}.checksum"], 0)
        assert not folder(snapshot_server).exists() or not [one for one in folder(snapshot_server).rglob("*") if one.is_file()]
    file = pathlib.Path(snapshot_server.scratch) / "full.snapshot"
    file.write_bytes(content)
    assert_error(lambda: snapshot_client.recover_snapshot(filled, f"{snapshot_server.url}/snapshots/{made.name}"), 400, None, "does not fit")
    other = Server(arguments=["--storage-snapshot", file])
    with other:
        restored = connect(other, "rest")
        check_complete(restored, alias)
        restored.close()
        other.terminate()
        with pytest.raises(ServerError, match="--force-snapshot"):
            other.start()
    assert snapshot_client.delete_full_snapshot(made.name)
    assert_error(lambda: snapshot_client.delete_full_snapshot(made.name), 404, grpc.StatusCode.NOT_FOUND, made.name)


@pytest.mark.parametrize("odd", ["..", "../x.snapshot", "x", ".snapshot", "x\\y.snapshot", "a/../../x.snapshot"])
def test_names_with_paths_are_not_found(snapshot_server, snapshot_client, filled, transport, odd):
    """Neither in the folder nor in the bucket do names reach snapshots of others."""
    victim = snapshot_client.create_full_snapshot()
    for name in (odd, odd.replace("x.snapshot", victim.name)):
        if transport == "grpc":
            # Over REST the client itself resolves dots before it sends a path.
            assert_error(lambda: snapshot_client.delete_snapshot(filled, name), 404, grpc.StatusCode.NOT_FOUND)
            assert_error(lambda: snapshot_client.delete_full_snapshot(name), 404, grpc.StatusCode.NOT_FOUND)
        quoted = urllib.request.quote(name, safe="").replace(".", "%2e")
        for of in (f"/collections/{filled}", f"/collections/{filled}/shards/0", ""):
            for method in ("GET", "DELETE"):
                with pytest.raises(urllib.error.HTTPError) as caught:
                    fetch(f"{snapshot_server.url}{of}/snapshots/{quoted}", method)
                assert caught.value.code == 404
    assert [one.name for one in snapshot_client.list_full_snapshots()] == [victim.name]
    snapshot_client.delete_full_snapshot(victim.name)


@pytest.mark.parametrize("storage", ["s3"], indirect=True)
def test_a_large_snapshot_is_uploaded_in_parts(snapshot_server, snapshot_client, name, storage, bucket):
    """An upload of several parts."""
    snapshot_client.create_collection(name, models.VectorParams(size=4, distance=models.Distance.DOT))
    text = {"text": "y" * 100_000}
    for start in range(0, 400, 100):
        snapshot_client.upsert(name, [models.PointStruct(id=at, vector=[at, 1, 2, 3], payload=text) for at in range(start, start + 100)])
    made = snapshot_client.create_snapshot(name)
    assert made.size > 36_000_000
    assert keys(bucket)[1] == 0
    snapshot_client.delete(name, [1, 2, 3])
    assert snapshot_client.recover_snapshot(name, f"s3://{BUCKET}/{name}/{made.name}", checksum=made.checksum)
    assert snapshot_client.count(name).count == 400
    assert snapshot_client.delete_snapshot(name, made.name)
    snapshot_client.delete_collection(name)
    assert keys(bucket)[0] == []


def test_a_missing_bucket_is_an_error(transport):
    settings = {
        "STORAGE__SNAPSHOTS_CONFIG__SNAPSHOTS_STORAGE": "s3",
        "STORAGE__SNAPSHOTS_CONFIG__S3_CONFIG__BUCKET": "nowhere",
        "STORAGE__SNAPSHOTS_CONFIG__S3_CONFIG__ACCESS_KEY": "key",
        "STORAGE__SNAPSHOTS_CONFIG__S3_CONFIG__SECRET_KEY": "secret",
    }
    with ThreadedMoto() as url, Server(settings=settings | {"STORAGE__SNAPSHOTS_CONFIG__S3_CONFIG__ENDPOINT_URL": url}) as running:
        client = connect(running, transport)
        client.create_collection("c", models.VectorParams(size=4, distance=models.Distance.DOT))
        assert_error(lambda: client.create_snapshot("c"), 500, grpc.StatusCode.INTERNAL, "snapshot failed")
        client.upsert("c", [models.PointStruct(id=1, vector=[1, 2, 3, 4])])
        client.close()


class ThreadedMoto:
    """An S3 server without a bucket."""

    def __enter__(self):
        self.server = ThreadedMotoServer(ip_address="127.0.0.1", port=0, verbose=False)
        self.server.start()
        host, port = self.server.get_host_and_port()
        return f"http://{host}:{port}"

    def __exit__(self, *_):
        self.server.stop()
