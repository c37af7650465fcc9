"""What the server downloads from a stand-in for Hugging Face, and which commit it keeps to (docs/inference.md#downloads)."""

import concurrent.futures
import json
import shutil
import time

import pytest
from quiver_server import Server, ServerError
from rest_calls import call
from test_model_architectures import ARCHIVE, ONNX_RUNTIME
from test_model_sources import COMMIT, stand_in, tiny_model, vectors

NAME, NEWER = "owner/tiny", "f" * 40
WEIGHTS = tiny_model()["model.safetensors"]
HALF = len(WEIGHTS) // 2
BROKEN_OFF = (200, WEIGHTS[:HALF], {"Content-Length": len(WEIGHTS)})


class Hub:
    def __init__(self, cache):
        self.folder = cache / "models--owner--tiny"
        self.commits, self.main = {COMMIT: tiny_model()}, COMMIT
        #: The next responses to requests for the weights.
        self.scripted = []
        #: The name and the first byte of each requested file.
        self.asked = []
        self.url, self.is_down, self.delay_s = "", False, 0

    def answer(self, request):
        if self.is_down:
            return 503, b""
        if request.path.startswith("/api/"):
            commit = request.path.rsplit("/")[-1].replace("main", self.main)
            return 200, json.dumps({"sha": commit, "siblings": [{"rfilename": name} for name in self.commits[commit]]}).encode()
        commit, name = request.path.removeprefix(f"/{NAME}/resolve/").split("/", 1)
        content, start = self.commits[commit][name], int(request.headers.get("Range", "0").removeprefix("bytes=").rstrip("-"))
        self.asked.append((name, start))
        time.sleep(self.delay_s)
        if name == "model.safetensors" and self.scripted:
            return self.scripted.pop(0)
        return (206, content[start:], {"Content-Range": f"bytes {start}-{len(content) - 1}/{len(content)}"}) if start else (200, content)

    def server(self, models=NAME, **more):
        environment = {"HF_ENDPOINT": self.url, "HF_HUB_CACHE": str(self.folder.parent), "HF_HUB_OFFLINE": "", "HF_TOKEN": "token"}
        return Server(settings={"INFERENCE__MODELS": models}, environment=environment | ONNX_RUNTIME | more)

    def weights_asked(self):
        return [name for name, _ in self.asked if not name.endswith(".json")]


@pytest.fixture
def hub(tmp_path):
    hub = Hub(tmp_path)
    with stand_in(hub.answer) as hub.url:
        yield hub


def saved(model):
    return {
        name.removeprefix(f"{model}/"): ARCHIVE.read(name)
        for name in ARCHIVE.namelist()
        if name.startswith(f"{model}/") and name[-1] != "/"
    }


def test_the_environment_can_list_names_as_json(hub):
    with hub.server(f'["{NAME}"]') as server:
        assert vectors(server, NAME, ["up"]) == [[1, -1]]


@pytest.mark.parametrize(
    "scripted, starts",
    [
        pytest.param([(503, b""), BROKEN_OFF], [0, 0, HALF], id="resumed"),
        pytest.param([BROKEN_OFF, (200, WEIGHTS)], [0, HALF], id="range ignored"),
        pytest.param([BROKEN_OFF, (416, b"")], [0, HALF, 0], id="range refused"),
    ],
)
def test_a_download_is_retried_and_has_the_usual_permissions(hub, tmp_path, scripted, starts):
    hub.scripted += scripted
    with hub.server():
        assert [start for name, start in hub.asked if name == "model.safetensors"] == starts
    files = list((hub.folder / "snapshots" / COMMIT).iterdir())
    assert {file.name: file.read_bytes() for file in files} == tiny_model()
    (tmp_path / "usual").touch()
    assert {file.stat().st_mode for file in files} == {(tmp_path / "usual").stat().st_mode}


def test_the_pause_of_a_rate_limit_is_awaited(hub):
    hub.scripted.append((429, b"", {"RateLimit": '"resolvers";r=0;t=2'}))
    began = time.monotonic()
    with hub.server() as server:
        assert time.monotonic() - began >= 2 and "is rate limiting requests" in server.log_tail()
        assert hub.weights_asked() == ["model.safetensors"] * 2


def test_the_next_start_resumes_a_download(hub):
    hub.scripted += [BROKEN_OFF, (403, b"")]
    with pytest.raises(ServerError, match="403"), hub.server():
        pass
    hub.asked.clear()
    with hub.server():
        assert hub.asked == [("model.safetensors", HALF)]


def test_servers_that_share_a_cache_download_once(hub):
    def embed(_):
        with hub.server() as server:
            return vectors(server, NAME, ["up"])

    hub.delay_s = 0.3
    with concurrent.futures.ThreadPoolExecutor(2) as pool:
        assert list(pool.map(embed, range(2))) == [[[1, -1]]] * 2
    assert hub.weights_asked() == ["model.safetensors"]


def test_a_server_keeps_to_the_commit_that_computed_its_vectors(hub):
    hub.commits[NEWER] = tiny_model() | {"1_Pooling/config.json": b'{"pooling_mode": "cls"}'}
    with hub.server() as server:
        hub.main = NEWER
        shutil.rmtree(hub.folder)
        with hub.server() as other:
            assert vectors(other, NAME, ["up down"]) == [[1, -1]]
        server.restart("kill")
        assert vectors(server, NAME, ["up down"]) == [[0, 0]]
        assert (hub.folder / "refs/main").read_text() == NEWER
        server.settings["INFERENCE__MODELS"] = json.dumps([{"name": NAME, "revision": NEWER}])
        server.restart("kill")
        assert vectors(server, NAME, ["up down"]) == [[1, -1]]
        (server.storage / "models.json").write_text("{")
        with pytest.raises(ServerError, match="cannot read the commits"):
            server.restart("kill")


def test_the_cache_of_version_0_1_works_without_the_hub_and_is_completed_later(hub):
    hub.commits[COMMIT]["tokenizer_config.json"] = b'{"model_max_length": 3}'
    with hub.server() as server:
        (hub.folder / "snapshots" / COMMIT / "tokenizer_config.json").unlink()
        for is_down, max_tokens in [(True, 4), (False, 3)]:
            hub.is_down = is_down
            server.restart("kill")
            assert call(server, "GET", "/models")["models"][0]["max_tokens"] == max_tokens


@pytest.mark.parametrize(
    "model, want",
    [
        ("qwen3", ["onnx/model.onnx_data", "onnx/model.onnx"]),
        ("dense", ["2_Dense/model.safetensors", "4_Dense/model.safetensors", "model.safetensors"]),
    ],
)
def test_only_the_weights_that_run_are_downloaded(hub, model, want):
    hub.commits[COMMIT] = {"onnx/model.onnx": b"", "onnx/model_fp16.onnx_data": b""} | saved(model)
    with hub.server() as server:
        assert hub.weights_asked() == want
        hub.is_down = True
        server.restart("kill")
        assert "cannot complete" not in server.log_tail()


@pytest.mark.parametrize(
    "model, lacks, why",
    [
        ("qwen3", "onnx/model.onnx", "`qwen3`.*backend='onnx'"),
        ("qwen3", "", "ORT_DYLIB_PATH"),
        ("dense", "4_Dense/model.safetensors", "no 4_Dense"),
    ],
)
def test_a_model_is_refused_before_its_weights_are_downloaded(hub, tmp_path, model, lacks, why):
    hub.commits[COMMIT] = {name: content for name, content in saved(model).items() if name != lacks}
    with pytest.raises(ServerError, match=why), hub.server(ORT_DYLIB_PATH=str(tmp_path / "missing.so")):
        pass
    assert hub.weights_asked() == []


def test_an_export_runs_from_the_links_that_the_python_client_caches(hub):
    hub.commits[COMMIT] = saved("qwen3")
    with hub.server() as server:
        (hub.folder / "blobs").mkdir()
        for number, file in enumerate(sorted((hub.folder / "snapshots" / COMMIT / "onnx").iterdir())):
            file.symlink_to(file.rename(hub.folder / "blobs" / str(number)))
        server.restart("kill")
        assert call(server, "GET", "/models")["models"][0]["size"] == 8
