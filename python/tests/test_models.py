"""Changing the model of a collection, and using the models of a directory from other programs."""

import asyncio
import json
import os
import shutil
import subprocess
import sys
import zipfile

import mock_models
import pytest
from qdrant_client import QdrantClient, models
from quiver_server import REPOSITORY, Server

import quiver

pytestmark = pytest.mark.filterwarnings("error::UserWarning")

TEXTS = ["The violin has four strings.", "A potato grows underground.", "Descale the kettle."]


@pytest.fixture(scope="module")
def mock():
    with mock_models.served() as endpoint:
        yield endpoint


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    return tmp_path_factory.mktemp("data")


@pytest.fixture(scope="module")
def client(directory, endpoint, mock):
    with quiver.connect(directory, models=[endpoint, *mock.models("new")]) as connected:
        yield connected


def best(client, name, query, **options):
    return quiver.search_texts(client, name, query, limit=1, **options)[0]


def command(*arguments, **environment):
    return subprocess.run([os.environ["QUIVER_BINARY"], *arguments], env=os.environ | environment, capture_output=True, text=True)


def test_the_first_text_with_a_model_does_not_rank_first_for_everything(client, directory):
    async def add(name):
        async with await quiver.connect_async(directory) as other:
            await quiver.add_texts_async(other, name, TEXTS[2], model="topics")

    for name in ("first", "asynchronous"):
        quiver.add_texts(client, name, TEXTS[:2], model="bm25")
    quiver.add_texts(client, "first", TEXTS[2], model="topics")
    asyncio.run(add("asynchronous"))
    assert best(client, "first", "music").text == best(client, "asynchronous", "music").text == TEXTS[0]


def test_a_running_program_follows_the_switch(client):
    quiver.add_texts(client, "switch", TEXTS[:2], model="topics")
    assert "2 texts embedded" in quiver.embed_texts(client, "switch", "new", switch=False)
    assert best(client, "switch", "music").text == TEXTS[0]
    quiver.embed_texts(client, "switch", "new")
    quiver.drop_vector(client, "switch", "dense")
    quiver.add_texts(client, "switch", TEXTS[2], model="topics")
    assert best(client, "switch", TEXTS[2]).similarity == best(client, "switch", TEXTS[2], using="dense").score == pytest.approx(1)
    with pytest.raises(quiver.QuiverError, match="not on standby"):
        quiver.drop_vector(client, "switch", "dense_2")


def test_the_similarity_tells_nonsense_from_a_good_question(client, directory):
    quiver.add_texts(client, "cutoff", TEXTS)
    good, nonsense = best(client, "cutoff", "music"), best(client, "cutoff", "xqzzy")
    assert good.score == nonsense.score and good.similarity > 0.9 > 0.3 > nonsense.similarity
    assert [one.text for one in quiver.search_texts(client, "cutoff", "music", min_similarity=0.5)] == TEXTS[:1]
    assert quiver.search_texts(client, "cutoff", "xqzzy", min_similarity=0.5) == []
    assert best(client, "cutoff", "violin", using="words").similarity is None
    with pytest.raises(quiver.QuiverError, match="needs a search of a cosine vector"):
        best(client, "cutoff", "violin", using="words", min_similarity=0.5)
    flags = ["--json", "--min-similarity", "0.5", "--filter", '{"must": {"has_vector": "dense"}}', "--database", directory]
    assert [hit["similarity"] for hit in json.loads(command("search", "cutoff", "music", *flags).stdout)] == [good.similarity]


def test_a_key_with_a_dot(client):
    def found(where):
        return sorted(one.id for one in quiver.search_texts(client, "dots", "book", where=where))

    metadata = [{"dc.title": "Emma", "dc.year": 1815}, {"dc": {"title": "Emma"}}, {"dc.title": "Dracula"}, {}]
    quiver.add_texts(client, "dots", ["A book."] * 4, metadata=metadata, ids=range(4))
    assert found({"dc.title": "Emma"}) == [0, 1] and found({"dc.title": {"$ne": "Emma"}}) == [2, 3] and found({"dc.title": None}) == [3]
    assert found({"$or": [{"dc.year": {"$lt": 1900}}, {"dc.title": {"$in": ["Dracula"]}}]}) == [0, 2]
    client.create_payload_index("dots", "dc.title", "keyword")
    client.update_collection("dots", strict_mode_config=models.StrictModeConfig(enabled=True, unindexed_filtering_retrieve=False))
    assert found({"dc.title": "Emma"}) == [1]


def test_a_server_uses_the_models_of_its_directory(tmp_path, endpoint, mock):
    with quiver.connect(tmp_path, models=[endpoint]) as client:
        quiver.add_texts(client, "c", TEXTS)
    content = json.loads((tmp_path / "inference.json").read_text())
    (tmp_path / "inference.json").write_text(json.dumps({"models": [{"name": "gone", "path": "/absent"}, *content["models"]]}))
    with Server(storage=tmp_path, settings={"INFERENCE__MODELS": json.dumps(mock.models("new"))}) as server:
        assert best(QdrantClient(server.url, check_compatibility=False), "c", "music").text == TEXTS[0]
    with quiver.connect(tmp_path, models=[]) as client, pytest.raises(quiver.QuiverError, match="needs the model `topics`"):
        best(client, "c", "music")


def test_a_key_comes_from_its_variable_and_is_never_stored(tmp_path, mock, monkeypatch):
    own, copy = tmp_path / "own", tmp_path / "copy"
    monkeypatch.setenv("TEST_KEY", "the first secret")
    with quiver.connect(own, models=mock.models("new", api_key_env="TEST_KEY")) as client:
        quiver.add_texts(client, "c", TEXTS)
    assert not any(b"secret" in file.read_bytes() for file in own.rglob("*") if file.is_file() and file.stat().st_size < 10**7)
    assert "kettle" in command("search", "c", "kettle", "--database", own, TEST_KEY="the next secret").stdout
    assert mock.requests[-1][1]["Authorization"] == "Bearer the next secret"
    assert "without the variable TEST_KEY" in command("search", "c", "kettle", "--database", own, TEST_KEY="").stderr
    with Server(storage=own) as server:
        assert best(QdrantClient(server.url, check_compatibility=False), "c", "kettle").text == TEXTS[2]

    shutil.copytree(own, copy)
    mock.requests.clear()
    assert "would send the variable" in command("search", "c", "kettle", "--database", copy).stderr
    with pytest.raises(quiver.QuiverError, match="would send the variable"):
        quiver.connect(copy)
    with Server(storage=copy) as server, pytest.raises(quiver.QuiverError, match="needs the model"):
        best(QdrantClient(server.url, check_compatibility=False), "c", "kettle")
    assert mock.requests == [] and command("search", "c", "kettle", "--database", copy, QUIVER_TRUST_ENDPOINTS="1").returncode == 0

    with quiver.connect(own, models=mock.models("new", api_key="a secret")):
        pass
    assert "named by `api_key_env`" in command("search", "c", "kettle", "--database", own).stderr


def test_the_installed_onnx_runtime_is_found(tmp_path, monkeypatch):
    monkeypatch.delenv("ORT_DYLIB_PATH", raising=False)
    zipfile.ZipFile(REPOSITORY / "tests/clients/tiny_models.zip").extractall(tmp_path)
    entries = [{"name": "m", "path": str(tmp_path / "qwen3")}]
    with quiver.connect(models=entries) as client:
        assert quiver.add_texts(client, "c", "A text.")
    with Server(settings={"INFERENCE__MODELS": json.dumps(entries)}, environment={"PATH": os.path.dirname(sys.executable)}):
        pass
