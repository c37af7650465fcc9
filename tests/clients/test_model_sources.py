"""Where models come from (docs/inference.md): an endpoint, a hub and a folder. Endpoint and hub are stand-ins on this machine."""

import contextlib
import http.server
import json
import pathlib
import struct
import threading
from collections.abc import Callable, Iterator

import numpy as np
import pytest
import tokenizers
from quiver_server import Server, ServerError
from rest_calls import Refused, call

COMMIT = "0123456789abcdef0123456789abcdef01234567"
Answer = Callable[[http.server.BaseHTTPRequestHandler], tuple[int, bytes] | tuple[int, bytes, dict[str, object]]]


@contextlib.contextmanager
def stand_in(answer: Answer) -> Iterator[str]:
    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            status, body, *headers = answer(self)
            self.send_response(status)
            for name, value in ({"Content-Length": len(body)} | dict(*headers)).items():
                self.send_header(name, str(value))
            self.end_headers()
            self.wfile.write(body)

        do_POST = do_GET

        def log_message(self, *_: object) -> None:
            pass

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as running:
        threading.Thread(target=running.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{running.server_port}"
        running.shutdown()


def serving(model: dict[str, object], **environment: object) -> Server:
    return Server(settings={"INFERENCE__MODELS": json.dumps([model])}, environment={name: str(value) for name, value in environment.items()})


def vectors(server: Server, model: str, texts: list[str]) -> list[list[float]]:
    call(server, "DELETE", "/collections/c")
    call(server, "PUT", "/collections/c", {"vectors": {"size": 2, "distance": "Dot"}})
    call(server, "PUT", "/collections/c/points", {"points": [{"id": at, "vector": {"text": text, "model": model}} for at, text in enumerate(texts)]})
    return [point["vector"] for point in call(server, "POST", "/collections/c/points/scroll", {"limit": 1_000, "with_vector": True})["points"]]


def tiny_model() -> dict[str, bytes]:
    """The files of a BERT without layers, in float16: `up` is (1, -1), and `down` the opposite."""
    tokenizer = tokenizers.Tokenizer(tokenizers.models.WordLevel({"up": 0, "down": 1}, unk_token="down"))
    tokenizer.pre_tokenizer = tokenizers.pre_tokenizers.Whitespace()
    tensors = {"word_embeddings.weight": [[3, 1], [1, 3]], "position_embeddings.weight": [[0, 0]] * 4, "token_type_embeddings.weight": [[0, 0]]}
    header, data = {}, b""
    for name, values in (tensors | {"LayerNorm.weight": [1, 1], "LayerNorm.bias": [0, 0]}).items():
        array = np.array(values, "<f2")
        header[f"embeddings.{name}"] = {"dtype": "F16", "shape": array.shape, "data_offsets": [len(data), len(data) + array.nbytes]}
        data += array.tobytes()
    config = {"model_type": "bert", "hidden_size": 2, "hidden_act": "gelu", "num_attention_heads": 1, "max_position_embeddings": 4}
    encoded = json.dumps(header).encode()
    weights = struct.pack("<Q", len(encoded)) + encoded + data
    return {"config.json": json.dumps(config).encode(), "tokenizer.json": tokenizer.to_str().encode(), "model.safetensors": weights}


def folder_of(path: pathlib.Path, files: dict[str, bytes]) -> dict[str, object]:
    for name, content in files.items():
        (path / name).parent.mkdir(exist_ok=True)
        (path / name).write_bytes(content)
    return {"name": "m", "path": str(path)}


def test_an_endpoint_gets_batches_and_is_asked_again():
    statuses, seen = [], []

    def answer(request):
        body = json.loads(request.rfile.read(int(request.headers["Content-Length"])))
        seen.append((request.path, request.headers["Authorization"], body["model"], len(body["input"])))
        data = [{"index": at, "embedding": [len(text), 1]} for at, text in enumerate(body["input"])]
        return (statuses.pop(), b"the key secret is wrong") if statuses else (200, json.dumps({"data": data[::-1]}).encode())

    with stand_in(answer) as url, serving({"name": "m", "model": "theirs", "url": f"{url}/v1/", "api_key": "secret", "passage_prefix": "p:"}) as server:
        assert seen == []
        assert call(server, "GET", "/models")["models"] == [{"name": "m", "kind": "text", "size": 2, "max_tokens": None}]
        assert vectors(server, "m", ["x" * at for at in range(70)]) == [[at + 2, 1] for at in range(70)]
        assert sorted(seen) == [("/v1/embeddings", "Bearer secret", "theirs", count) for count in (1, 6, 32, 32)]
        statuses += [429, 500]
        assert vectors(server, "m", ["a"]) == [[3, 1]]
        statuses += [401]
        with pytest.raises(Refused, match="503.*model `m` answers 401 Unauthorized: it does not accept the key$"):
            vectors(server, "m", ["a"])
        assert "is wrong" in server.log_tail() and "secret" not in server.log_tail()


def test_an_azure_endpoint_gets_its_version_key_and_dimensions():
    seen, vector = [], [1, 2]

    def answer(request):
        body = json.loads(request.rfile.read(int(request.headers["Content-Length"])))
        seen.append((request.path, request.headers["api-key"], body["dimensions"]))
        return 200, json.dumps({"data": [{"embedding": vector}]}).encode()

    with stand_in(answer) as url, serving({"name": "m", "url": f"{url}/deployments/d?api-version=1", "api_key": "secret", "dimensions": 2}) as server:
        assert vectors(server, "m", ["a"]) == [[1, 2]]
        assert seen == [("/deployments/d/embeddings?api-version=1", "secret", 2)]
        vector.append(3)
        with pytest.raises(Refused, match="503.*size 3, although `dimensions` is 2"):
            vectors(server, "m", ["a"])


def test_an_endpoints_rate_limit_is_awaited_and_its_refusal_is_passed_on():
    refusals = []

    def answer(request):
        request.rfile.read(int(request.headers["Content-Length"]))
        return refusals.pop() if refusals else (200, b'{"data": [{"embedding": [1, 2]}]}')

    with stand_in(answer) as url, serving({"name": "m", "url": url, "api_key": "secret"}) as server:
        refusals += [(200, b'{"data": [{"embe', {"Content-Length": 100}), (200, b'{"data": [{"embe')]
        assert vectors(server, "m", ["a"]) == [[1, 2]] and not refusals
        refusals += [(429, b"")] * 3
        assert vectors(server, "m", ["a"]) == [[1, 2]]
        for refusal, want in [
            ((400, b'{"error": {"message": "too long for secret"}}'), r"^400.*`m` answers 400 Bad Request: too long for \*\*\*$"),
            ((413, b"too large"), "^400.*too large$"),
            ((500, b'{"error": {"message": "input is too large to process"}}'), "^400.*`m` answers 500.*too large to process$"),
            ((500, b'{"error": {"message": "input (700 tokens) is too large to process"}}'), "^400.*700 tokens"),
            ((429, b"", {"Retry-After": 120}), "^429.*Retry after 120s$"),
        ]:
            refusals.append(refusal)
            with pytest.raises(Refused, match=want):
                vectors(server, "m", ["a"])


def test_a_model_is_fetched_once(tmp_path):
    files, asked, missing = tiny_model(), [], ["model.safetensors"]

    def answer(request):
        asked.append((request.path, request.headers["Authorization"]))
        if request.path == "/api/models/owner/tiny/revision/main":
            return 200, json.dumps({"sha": COMMIT, "siblings": [{"rfilename": name} for name in files]}).encode()
        name = request.path.removeprefix(f"/owner/tiny/resolve/{COMMIT}/")
        return (200, files[name]) if name in files and name not in missing else (404, b"")

    with stand_in(answer) as url:
        hub = {"HF_ENDPOINT": url, "HF_HUB_CACHE": tmp_path, "HF_TOKEN": "token", "HF_HUB_OFFLINE": ""}
        with pytest.raises(ServerError, match="(?s)ended with 9.*HF_HUB_OFFLINE is set"), serving({"name": "owner/tiny"}, **hub | {"HF_HUB_OFFLINE": 1}):
            pass
        assert asked == []
        with pytest.raises(ServerError, match="(?s)ended with 9.*404 Not Found; check its name"), serving({"name": "owner/tiny"}, **hub):
            pass
        missing.clear()
        with serving({"name": "owner/tiny"}, **hub) as server:
            assert vectors(server, "owner/tiny", ["up"]) == [[1, -1]]
            assert {token for _, token in asked} == {"Bearer token"}
            assert (tmp_path / "models--owner--tiny/refs/main").read_text() == COMMIT
            asked.clear()
            server.restart("term")
            assert asked == []


@pytest.mark.parametrize("pooling, want", [({}, [-0.5, 0.5]), ({"pooling_mode_cls_token": True}, [1, -1]), ({"pooling_mode": "cls"}, [1, -1])])
def test_a_folder_says_how_tokens_are_pooled_and_how_many_count(tmp_path, pooling, want):
    with serving(folder_of(tmp_path, tiny_model() | {"1_Pooling/config.json": json.dumps(pooling).encode()})) as server:
        assert vectors(server, "m", ["up down down down up up up"]) == [want]
        with pytest.raises(Refused, match="400.*no tokens"):
            vectors(server, "m", ["up", " "])


@pytest.mark.parametrize(
    "files, why",
    [
        ({"model.safetensors": b"version https://git-lfs"}, "cannot read .*model.safetensors"),
        ({"tokenizer.json": b"{}"}, "cannot read .*tokenizer.json"),
        ({"config.json": b'{"model_type": "t5"}'}, "`t5`.*no ONNX export"),
        ({"config.json": b'{"model_type": "bert", "hidden_size": 3, "hidden_act": "gelu", "num_attention_heads": 1}'}, "does not fit"),
        ({"modules.json": b'[{"type": "sentence_transformers.models.Dense"}]'}, "module `Dense`"),
        ({"modules.json": b'[{"type": "custom.Transformer"}]'}, "module `custom.Transformer`"),
        ({"modules.json": b'[{"type": "sentence_transformers.models.Pooling", "path": "../other"}]'}, "leaves the model's directory"),
        ({"1_Pooling/config.json": b'{"pooling_mode": ["mean", "median"]}'}, "`pooling_mode`.*median"),
        ({"sentence_bert_config.json": b'{"query_length": 2}'}, "`query_length` to 2"),
        ({"tokenizer_config.json": b'{"truncation_side": "left"}'}, "`truncation_side`"),
        ({"tokenizer_config.json": b'{"model_max_length": 0}'}, "no room"),
        ({"config_sentence_transformers.json": b'{"model_type": "SparseEncoder"}'}, "SparseEncoder"),
        ({"config_sentence_transformers.json": b'{"default_prompt_name": "other"}'}, "default prompt `other`"),
    ],
)
def test_a_server_does_not_start_with_a_model_that_it_would_compute_wrongly(tmp_path, files, why):
    with pytest.raises(ServerError, match=f"(?s)ended with 9.*cannot load the model `m`: .*{why}"), serving(folder_of(tmp_path, tiny_model() | files)):
        pass


@pytest.mark.parametrize(
    "model, why",
    [
        ({"name": "../up"}, "use `path` for a directory"),
        ({"name": "BM25", "path": "a"}, "empty or taken"),
        ({"name": "m", "path": "a", "url": "http://127.0.0.1"}, "not both"),
        ({"name": "m", "paht": "a"}, "paht"),
        ({"name": "m", "path": "a", "dimensions": 0}, "at least 1"),
    ],
)
def test_wrong_settings_are_named(model, why):
    with pytest.raises(ServerError, match=f"(?s)ended with 2.*{why}"), serving(model, HF_HUB_OFFLINE=1):
        pass


def test_tokens_are_counted_with_the_prefix_and_without_truncation(tmp_path):
    tokenizer = tokenizers.Tokenizer.from_buffer(tiny_model()["tokenizer.json"])
    tokenizer.post_processor = tokenizers.processors.BertProcessing(("down", 1), ("up", 0))
    local = folder_of(tmp_path, tiny_model() | {"tokenizer.json": tokenizer.to_str().encode()}) | {"passage_prefix": "up "}
    with stand_in(lambda _: (500, b"")) as url, Server(settings={"INFERENCE__MODELS": json.dumps([local, {"name": "far", "url": url}])}) as server:
        assert call(server, "POST", "/models/tokens", {"model": "M", "texts": ["", "up", "down " * 500]}) == {"tokens": [3, 4, 503]}
        for model, texts, why in [
            ("far", ["up"], "no tokenizer"),
            ("qdrant/bm25", ["up"], "no tokenizer"),
            ("other", [], "no model `other`"),
            ("m", ["up"] * 1_001, "at most 1000 texts"),
            ("m", ["up " * 400_000], "1048576 bytes"),
        ]:
            with pytest.raises(Refused, match=f"400.*{why}"):
                call(server, "POST", "/models/tokens", {"model": model, "texts": texts})


def test_an_older_model_can_ask_for_lower_case(tmp_path):
    files = {"sentence_bert_config.json": b'{"do_lower_case": true}', "tokenizer_config.json": json.dumps({"model_max_length": 10**30}).encode()}
    with serving(folder_of(tmp_path, tiny_model() | files)) as server:
        assert vectors(server, "m", ["UP"]) == [[1, -1]]


def test_dimensions_replace_the_size_that_a_model_truncates_to(tmp_path):
    model = folder_of(tmp_path, tiny_model() | {"config_sentence_transformers.json": b'{"truncate_dim": 1}'})
    with serving(model | {"dimensions": 2}) as server:
        assert vectors(server, "m", ["up"]) == [[1, -1]]
    with pytest.raises(ServerError, match="`dimensions` is 3, but its vectors have only 2"), serving(model | {"dimensions": 3}):
        pass


def test_an_ipv6_address_in_the_environment_is_not_taken_for_a_list():
    with pytest.raises(ServerError, match=r"the model `\[::1\]` is not a Hugging Face model name"), Server(settings={"INFERENCE__MODELS": "[::1]"}):
        pass
