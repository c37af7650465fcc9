"""The arguments of `connect`, its errors, and who can reach its server."""

import asyncio
import json
import socket

import httpx
import pytest
from qdrant_client import QdrantClient, models

import quiver
from processes import log, serving, state
from quiver_server import Server


def test_only_the_owner_has_the_key(tmp_path):
    data = tmp_path / "my däta 🏹"
    client = quiver.connect(data)
    address = quiver.address(client)
    assert httpx.get(f"{address.url}/collections", trust_env=False).status_code == 401
    assert [path.stat().st_mode & 0o077 for path in (data, data / ".connect", data / ".connect/server.json")] == [0, 0, 0]
    assert len(serving(data)) == 2 and address.api_key not in f"{serving(data)} {address} {log(data)}"


def test_the_environment_and_the_working_directory_are_ignored(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "json.py").write_text("raise SystemExit")
    monkeypatch.setenv("QUIVER__SERVICE__API_KEY", "of-another-server")
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        monkeypatch.setenv("http_proxy", f"http://127.0.0.1:{refusing.getsockname()[1]}")
        monkeypatch.setenv("no_proxy", "")
        for client in [quiver.connect("data"), quiver.connect("data", prefer_grpc=True)]:
            assert client.get_collections().collections == []
            client.create_full_snapshot()
            client.close()
    assert {path.name for path in tmp_path.iterdir()} == {"data", "json.py"}


def test_the_server_embeds_with_the_given_model():
    model = "sentence-transformers/all-MiniLM-L6-v2"
    client = quiver.connect(models=[model])
    client.create_collection("c", models.VectorParams(size=384, distance=models.Distance.COSINE))
    client.upsert("c", [models.PointStruct(id=text, vector=models.Document(text=text, model=model)) for text in ("violin", "potato")])
    for question, answer in [("music", "violin"), ("vegetable", "potato")]:
        assert client.query_points("c", models.Document(text=question, model=model)).points[0].id == answer


def test_other_settings_and_versions_are_refused(tmp_path):
    settings = {"log_level": "error"}
    clients = [quiver.connect(tmp_path, settings=given) for given in (settings, settings, None)]
    assert len({quiver.address(client) for client in clients}) == 1
    with pytest.raises(quiver.QuiverError, match="other values for inference.models, log_level"):
        quiver.connect(tmp_path, models=[{"name": "m", "path": tmp_path}])
    (tmp_path / ".connect/server.json").write_text(json.dumps(state(tmp_path) | {"version": "quiver 0.0.1"}))
    with pytest.raises(quiver.QuiverError, match="its server runs quiver 0.0.1"):
        quiver.connect(tmp_path)


@pytest.mark.parametrize(
    "arguments, error, message",
    [
        ({"settings": {"service": {"max_worker": 1}}}, quiver.QuiverError, "unknown setting `service.max_worker`"),
        ({"models": [{"name": "m", "path": "no-such-model"}]}, quiver.QuiverError, "no-such-model"),
        ({"path": __file__}, quiver.QuiverError, "File exists"),
        ({"settings": {"service": {"api_key": None}}}, ValueError, "chooses `service.api_key`"),
        ({"settings": {"service": 1}}, ValueError, "dictionary"),
        ({"path": ":memory:"}, ValueError, "Omit the path"),
        ({"api_key": "mine"}, ValueError, "chooses api_key"),
    ],
)
def test_a_failed_start_says_why(tmp_path, arguments, error, message):
    with pytest.raises(error, match=message):
        quiver.connect(**{"path": tmp_path} | arguments)


def test_the_directory_becomes_the_first_node_of_a_cluster(tmp_path):
    quiver.connect(tmp_path / "storage").create_collection("c", {})
    with Server(storage=tmp_path / "storage", settings={"CLUSTER__ENABLED": "true", "CLUSTER__P2P__PORT": "0"}) as server:
        remote = QdrantClient(server.url, check_compatibility=False)
        quiver.rename_collection(remote, "c", "d")
        assert remote.collection_exists("d")
        with pytest.raises(quiver.QuiverError, match="in use"):
            quiver.connect(tmp_path / "storage")


def test_the_asynchronous_client(tmp_path):
    async def use():
        first, second = await asyncio.gather(quiver.connect_async(tmp_path), quiver.connect_async(tmp_path))
        await first.create_collection("c", {})
        await first.close()
        with pytest.raises(TypeError, match="synchronous"):
            quiver.rename_collection(second, "c", "d")
        quiver.rename_collection(quiver.connect(tmp_path), "c", "d")
        assert await second.collection_exists("d")
        await second.close()
        assert log(tmp_path).endswith("stopped\n")

    asyncio.run(use())
