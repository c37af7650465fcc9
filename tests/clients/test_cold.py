"""Cold shards and forks (docs/cold.md), with a directory as the archive."""

import asyncio
import concurrent.futures
import contextlib
import pathlib
import subprocess
import sys
import time

import grpc
import pytest
from qdrant_client import models
from qdrant_client.context_headers import headers
from qdrant_client.http.exceptions import UnexpectedResponse

from conftest import connect
from quiver_server import REPOSITORY, Server
from rest_calls import Refused, call, wait_until

sys.path.insert(0, str(REPOSITORY / "python"))

import quiver  # noqa: E402

DOT = models.VectorParams(size=2, distance="Dot")
POINTS = 20


def archived_in(archive: pathlib.Path, **settings: object) -> Server:
    return Server(settings={"BACKUPS__PATH": archive, **settings})


@pytest.fixture(scope="module")
def cold_server(tmp_path_factory):
    with archived_in(tmp_path_factory.mktemp("archive")) as running:
        yield running


@pytest.fixture
def cold_client(cold_server, transport):
    with contextlib.closing(connect(cold_server, transport)) as connected:
        yield connected


def fill(server: Server, name: str, keys: tuple[int | str, ...] = (), count: int = POINTS) -> None:
    """Creates a collection with two shards, or with one shard for each key. Each key gets all the points."""
    sharding = {"sharding_method": "custom"} if keys else {"shard_number": 2}
    call(server, "PUT", f"/collections/{name}", {"vectors": {"size": 2, "distance": "Dot"}} | sharding)
    points = [{"id": number, "vector": [number, 1], "payload": {"n": number}} for number in range(count)]
    for key in keys:
        call(server, "PUT", f"/collections/{name}/shards", {"shard_key": key})
    for key in keys or [None]:
        call(server, "PUT", f"/collections/{name}/points?wait=true", {"points": points, "shard_key": key})


def cold_shards(server: Server, name: str) -> int:
    return call(server, "GET", f"/collections/{name}").get("cold", {}).get("shards_count", 0)


def count(server: Server, name: str, key: int | str | None = None) -> int:
    return call(server, "POST", f"/collections/{name}/points/count", {"shard_key": key})["count"]


def command(server: Server, name: str, *arguments: str, code: int = 0) -> str:
    """Runs a command against the server, and returns what it prints."""
    done = subprocess.run([server.binary, name, "--url", server.url, *arguments], capture_output=True, text=True, timeout=60)
    assert done.returncode == code, (done.stdout, done.stderr)
    return done.stdout + done.stderr


@contextlib.contextmanager
def bad_request(text: str):
    """Expects the official client to report a bad request with this text, over either transport."""
    with pytest.raises((UnexpectedResponse, grpc.RpcError)) as caught:
        yield
    error = caught.value
    if isinstance(error, UnexpectedResponse):
        assert error.status_code == 400 and text in error.structured()["status"]["error"]
    else:
        assert error.code() == grpc.StatusCode.INVALID_ARGUMENT and text in error.details()


def test_reports_wake_nothing_and_searches_and_writes_do(cold_server, cold_client, name):
    fill(cold_server, name)
    hits = cold_client.query_points(name, [1, 0], with_vectors=True).points
    quiver.offload(cold_client, name)

    info = cold_client.get_collection(name)
    assert (info.status, info.points_count) == ("green", POINTS)
    assert name in [one.name for one in cold_client.get_collections().collections]
    assert cold_client.collection_cluster_info(name).shard_count == 2
    for path in ["/telemetry?details_level=10", "/cluster/telemetry", f"/collections/{name}/memory", f"/collections/{name}/shards"]:
        call(cold_server, "GET", path)
    cold = call(cold_server, "GET", f"/collections/{name}")["cold"]
    assert (cold["shards_count"], cold["points_count"], cold["image_bytes"] > 0) == (2, POINTS, True)

    assert cold_client.query_points(name, [1, 0], with_vectors=True).points == hits
    assert cold_shards(cold_server, name) == 0
    quiver.offload(cold_client, name)
    cold_client.delete(name, [0])
    assert cold_client.count(name).count == POINTS - 1


def test_a_fork_during_a_resharding_is_not_a_bad_request(cold_server, name):
    def reshard():
        for shards in range(3, 7):
            call(cold_server, "POST", f"/collections/{name}/cluster", {"start_resharding": {"shard_number": shards}})
            while call(cold_server, "GET", f"/collections/{name}/cluster").get("resharding_operations"):
                time.sleep(0.02)

    def fork(path):
        while not resharding.done():
            try:
                call(cold_server, "PUT", path, {"init_from": {"collection": name, "fork": True}})
            except Refused as refusal:
                assert str(refusal).startswith("503"), refusal
            else:
                assert call(cold_server, "GET", path)["points_count"] == POINTS
                call(cold_server, "DELETE", path)

    fill(cold_server, name)
    with concurrent.futures.ThreadPoolExecutor(5) as pool:
        resharding = pool.submit(reshard)
        list(pool.map(fork, [f"/collections/{name}-{number}" for number in range(4)]))
        resharding.result()


def test_the_official_client_forks(cold_server, cold_client, name):
    fill(cold_server, name)
    fork = f"{name}-fork"
    with headers({"quiver-init-from": name, "quiver-fork": "true"}):
        with bad_request("a fork keeps the `shard_number`"):
            cold_client.create_collection(fork, shard_number=3)
        cold_client.create_collection(fork)
    # A copy would be active.
    assert cold_shards(cold_server, fork) == 2
    cold_client.delete(name, [0, 1])
    cold_client.delete(fork, [2])
    assert cold_client.count(name).count == POINTS - 2
    cold_client.delete_collection(name)
    assert [point.id for point in cold_client.scroll(fork, limit=3)[0]] == [0, 1, 3]


def test_the_official_client_sets_the_idle_time(cold_server, cold_client, name):
    for seconds, send in [(3600, lambda: cold_client.create_collection(name, DOT)), (0, lambda: cold_client.update_collection(name))]:
        with headers({"quiver-offload-after-s": str(seconds)}):
            send()
        assert call(cold_server, "GET", f"/collections/{name}")["config"]["offload_after_s"] == seconds


def test_idle_collections_become_cold_unless_they_opt_out(tmp_path):
    with archived_in(tmp_path, STORAGE__OFFLOAD_AFTER_S=1) as server:
        call(server, "PUT", "/collections/exempt", {"vectors": {}, "offload_after_s": 0})
        fill(server, "idle")
        wait_until(lambda: cold_shards(server, "idle") == 2)
        assert (cold_shards(server, "exempt"), count(server, "idle")) == (0, POINTS)


def test_the_python_package(cold_server, cold_client, name):
    fill(cold_server, name, keys=("a", "b", 7))
    quiver.offload(cold_client, name, shard_keys=["a", 7])
    assert cold_shards(cold_server, name) == 2
    # An empty list selects nothing, and a string is not taken for a list of its letters.
    quiver.offload(cold_client, name, shard_keys=[])
    quiver.wake(cold_client, name, shard_keys=[])
    with bad_request("expected a sequence"):
        quiver.wake(cold_client, name, shard_keys="ab")
    asyncio.run(asyncio.to_thread(quiver.wake, cold_client, name, shard_keys=(7,)))
    assert cold_shards(cold_server, name) == 1

    fork = f"{name} #2"
    quiver.fork_collection(cold_client, name, fork, models.CreateCollection(metadata={"branch": "two"}))
    assert cold_client.get_collection(fork).config.metadata == {"branch": "two"}
    assert cold_client.collection_cluster_info(fork).local_shards == []
    assert cold_client.count(fork, shard_key_selector="a").count == POINTS

    quiver.wake(cold_client, name)
    quiver.set_offload_after(cold_client, name, 3600)
    info = call(cold_server, "GET", f"/collections/{name}")
    assert ("cold" in info, info["config"]["offload_after_s"]) == (False, 3600)


def test_the_commands(cold_server, name):
    fill(cold_server, name, keys=("a", 42, "42"))
    command(cold_server, "cold", "offload", name, "a", '"42"')
    assert (count(cold_server, name, 42), cold_shards(cold_server, name)) == (POINTS, 2)
    command(cold_server, "cold", "wake", name, "a")
    assert cold_shards(cold_server, name) == 1
    assert "nobody" in command(cold_server, "cold", "offload", name, "nobody", code=2)

    command(cold_server, "fork", name, f"{name}-fork")
    assert "already exists" in command(cold_server, "fork", name, f"{name}-fork", code=2)
    command(cold_server, "backup", "restore", name, "--as", f"{name}-restored", "--fork")
    for fork in (f"{name}-fork", f"{name}-restored"):
        assert (cold_shards(cold_server, fork), count(cold_server, fork, "42")) == (3, POINTS)


def test_a_server_without_an_archive_says_what_to_set(server, client, name):
    fill(server, name)
    with bad_request("`backups` settings"):
        quiver.offload(client, name)
    with bad_request("`backups` settings"), headers({"quiver-offload-after-s": "60"}):
        client.update_collection(name)
    with bad_request("`backups` settings"), headers({"quiver-init-from": name, "quiver-fork": "true"}):
        client.create_collection(f"{name}-fork")
    assert "`backups` settings" in command(server, "cold", "check", code=2)
    quiver.set_offload_after(client, name, 0)
    client.delete_collection(name)


@pytest.mark.parametrize(
    "header, value, text",
    [
        ("quiver-fork", "true", "needs `init_from`"),
        ("quiver-fork", "yes", "header quiver-fork"),
        ("quiver-offload-after-s", "-1", "header quiver-offload-after-s"),
        ("quiver-offload-after-s", "1h", "header quiver-offload-after-s"),
    ],
)
def test_bad_headers_are_named(cold_client, name, header, value, text):
    with bad_request(text), headers({header: value}):
        cold_client.create_collection(name, DOT)
    assert not cold_client.collection_exists(name)


def test_bad_bodies_change_nothing(cold_server, name):
    fill(cold_server, name, keys=("a",))
    for method, path, body, text in [
        ("POST", "absent/offload", {}, "404: .*absent"),
        ("POST", "absent/wake", {}, "404: .*absent"),
        ("POST", f"{name}/offload", {"shard_key": "a"}, "400: .*unknown field"),
        ("POST", f"{name}/offload", {"shard_keys": ["a", "nobody"]}, "40[04]: .*nobody"),
        ("POST", f"{name}/wake", {"shard_keys": ["nobody"]}, "40[04]: .*nobody"),
        ("POST", f"{name}/offload", {"shard_keys": [1.5]}, "400: "),
        ("PATCH", name, {"offload_after_s": -1}, "400: "),
        ("PUT", "new", {"init_from": {"collection": "absent", "fork": True}}, "404: .*absent"),
        ("PUT", name, {"init_from": {"collection": name, "fork": True}}, "409: .*already exists"),
    ]:
        with pytest.raises(Refused, match=text):
            call(cold_server, method, f"/collections/{path}", body)
    assert cold_shards(cold_server, name) == 0


def test_a_request_that_would_wake_too_many_shards_is_refused_with_the_limit(cold_server, cold_client, name):
    fill(cold_server, name, keys=("first",))
    # Both keys take the collection beyond 256 shards, so they are created cold.
    cold_client.create_shard_key(name, "large", shards_number=256)
    cold_client.create_shard_key(name, "small")
    with bad_request("would wake 257 cold shards, and the limit is 256"):
        cold_client.query_points(name, [1, 0])
    assert cold_shards(cold_server, name) == 257
    cold_client.upsert(name, [models.PointStruct(id=1, vector=[1, 0])], shard_key_selector="small")
    assert (cold_client.count(name, shard_key_selector="small").count, cold_shards(cold_server, name)) == (1, 256)
    cold_client.delete_collection(name)


def test_a_deleted_image_is_named_until_it_is_put_back(tmp_path):
    with archived_in(tmp_path) as server:
        fill(server, "tenants", keys=("lost", "kept"))
        command(server, "cold", "offload", "tenants", "lost")
        assert "the archive has all" in command(server, "cold", "check")
        (image,) = tmp_path.rglob("images/*")
        contents = image.read_bytes()
        image.unlink()
        assert f'{image.name} (collection tenants, shard key "lost")' in command(server, "cold", "check", code=2)
        with pytest.raises(Refused, match=f"503: .*{image.name}"):
            count(server, "tenants", "lost")
        assert count(server, "tenants", "kept") == POINTS

        image.write_bytes(contents)
        command(server, "cold", "check")

        def is_back() -> bool:
            with contextlib.suppress(Refused):
                return count(server, "tenants", "lost") == POINTS
            return False

        wait_until(is_back)


def test_no_write_is_lost_if_the_server_is_killed_around_an_offload_or_a_wake_up(tmp_path):
    with archived_in(tmp_path) as server, concurrent.futures.ThreadPoolExecutor(1) as pool:
        written = 500
        fill(server, "c", count=written)
        for action in ("offload", "wake"):
            # The first round kills the server right after the response. The others use its duration to kill it on the way.
            seconds = 0.0
            for share in (None, 0.3, 0.7):
                call(server, "PUT", "/collections/c/points?wait=true", {"points": [{"id": written, "vector": [written, 1]}]})
                written += 1
                if action == "wake":
                    call(server, "POST", "/collections/c/offload", {})
                began, request = time.monotonic(), pool.submit(call, server, "POST", f"/collections/c/{action}", {})
                if share is None:
                    request.result()
                    seconds = time.monotonic() - began
                else:
                    time.sleep(seconds * share)
                server.kill()
                was_acknowledged = request.exception() is None
                server.start()
                if was_acknowledged and action == "offload":
                    assert cold_shards(server, "c") == 2
                found = call(server, "POST", "/collections/c/points/scroll", {"limit": 1000, "with_vector": True})["points"]
                assert [(point["id"], point["vector"]) for point in found] == [(number, [number, 1]) for number in range(written)]
