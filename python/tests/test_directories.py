"""What `connect` remembers in a directory, and what it makes of a directory that is not its own."""

import json

import pytest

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
    clients = [quiver.connect(tmp_path, settings=settings, models=models) for models in (None, None, [MODEL])]
    assert served(clients[0]) == [MODEL]
    with pytest.raises(quiver.QuiverError, match="other values for inference.models"):
        quiver.connect(tmp_path, settings=settings, models=[])
    for client in clients:
        client.close()
    quiver.connect(tmp_path, models=[]).close()
    first, second = quiver.connect(tmp_path), quiver.connect(tmp_path, models=[])
    assert served(first) == served(second) == []


def test_keys_are_not_remembered(tmp_path, endpoint):
    models = [endpoint, endpoint | {"name": "paid", "api_key": "a-secret"}]
    quiver.connect(tmp_path, settings={"inference": {"models": models}}).close()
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
