"""What `connect` remembers in a directory, and what it makes of a directory that is not its own."""

import json
import textwrap

import pytest
from qdrant_client import QdrantClient, models

import quiver
from quiver._settings import combine

MODEL = "sentence-transformers/all-MiniLM-L6-v2"


def served(client):
    return [model["name"] for model in client.http.client.request(type_=dict, method="GET", url="/models")["result"]["models"]]


def test_models_are_remembered_until_others_are_passed(tmp_path):
    quiver.connect(tmp_path, models=[MODEL]).close()
    assert json.loads((tmp_path / "inference.json").read_text()) == {"models": [MODEL]}
    with pytest.raises(quiver.QuiverError, match="no-such-model"):
        quiver.connect(tmp_path, models=[{"name": "m", "path": "no-such-model"}])
    settings = {"log_level": "warn"}
    clients = [quiver.connect(tmp_path, settings=settings, models=given) for given in (None, None, [MODEL])]
    assert served(clients[0]) == [MODEL]
    with pytest.raises(quiver.QuiverError, match="other values for inference.models"):
        quiver.connect(tmp_path, settings=settings, models=[])
    for client in clients:
        client.close()
    quiver.connect(tmp_path, models=[]).close()
    first, second = quiver.connect(tmp_path), quiver.connect(tmp_path, models=[])
    assert served(first) == served(second) == []


def test_keys_are_not_remembered(tmp_path, endpoint):
    both = [endpoint, endpoint | {"name": "paid", "api_key": "a-secret"}]
    quiver.connect(tmp_path, settings={"inference": {"models": both}}).close()
    assert not [path for path in tmp_path.rglob("*") if path.is_file() and b"a-secret" in path.read_bytes()]
    assert served(quiver.connect(tmp_path)) == [endpoint["name"]]


def test_a_model_s_path_does_not_depend_on_the_working_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert combine([{"name": "m", "path": "mine"}], None) == {"inference": {"models": [{"name": "m", "path": str(tmp_path / "mine")}]}}


@pytest.mark.parametrize(
    "content, message", [("{", "damaged"), ("[]", "damaged"), ('{"models": [{"name": "m", "path": "/gone"}]}', "gone")]
)
def test_unusable_remembered_models_can_be_replaced(tmp_path, content, message):
    (tmp_path / "inference.json").write_text(content)
    with pytest.raises(quiver.QuiverError, match=f"(?si){message}.*pass `models`"):
        quiver.connect(tmp_path)
    quiver.connect(tmp_path, models=[]).close()
    assert not (tmp_path / "inference.json").exists()


def test_the_advice_for_a_directory_of_local_mode_works(tmp_path):
    old = tmp_path / "Jo's data"
    local = QdrantClient(path=str(old))
    local.create_collection("plain", models.VectorParams(size=2, distance="Cosine"))
    local.upsert("plain", [models.PointStruct(id=at, vector=[1.0, at], payload={"at": at}) for at in range(5)])
    named = {"dense": models.VectorParams(size=1, distance="Dot")}
    local.create_collection("hybrid", named, sparse_vectors_config={"words": models.SparseVectorParams(modifier="idf")})
    vectors = {"dense": [2.0], "words": models.SparseVector(indices=[7], values=[1.0])}
    local.upsert("hybrid", [models.PointStruct(id="5c56c793-69f3-4fbf-87e6-c4bf54c28c26", vector=vectors)])
    local.close()
    files = set(old.rglob("*"))
    with pytest.raises(quiver.QuiverError, match="Qdrant client's local mode") as raised:
        quiver.connect(old)
    assert set(old.rglob("*")) == files
    exec(textwrap.dedent(str(raised.value).split("\n\n")[1]), {"quiver": quiver})
    with quiver.connect(f"{old}-quiver") as copy:
        assert copy.count("plain").count == 5 and copy.query_points("plain", [1.0, 1.0]).points[0].payload == {"at": 1}
        assert copy.scroll("hybrid", with_vectors=True)[0][0].vector == vectors


def test_a_directory_with_both_kinds_of_collections_still_opens(tmp_path):
    QdrantClient(path=str(tmp_path)).close()
    with quiver.connect(tmp_path) as client:
        client.create_collection("ours", {})
    local = QdrantClient(path=str(tmp_path))
    local.create_collection("theirs", {})
    local.close()
    with pytest.warns(UserWarning, match="local mode"), quiver.connect(tmp_path) as client:
        assert client.collection_exists("ours")
