"""What Quiver sends to the endpoints of providers, and what it says about their errors. The responses follow their API references."""

import json
import math
import subprocess

import mock_models
import pytest
from importing import Importer
from quiver_server import Server, ServerError
from rest_calls import Refused, call
from test_embed import Collection
from test_model_sources import folder_of, serving, tiny_model

PREFIXES = {
    "nomic-embed-text:v1.5": ("search_query: ", "search_document: "),
    "embeddinggemma": ("task: search result | query: ", "title: none | text: "),
    "intfloat/multilingual-e5-large": ("query: ", "passage: "),
    "text-embedding-3-small": ("", ""),
}
RERANKERS = {"cohere": "/v2/rerank", "jina": "/v1/rerank", "rerank-2.5": "/v1/rerank", "tei": "/rerank"}


@pytest.fixture(scope="module")
def mock():
    with mock_models.served() as endpoint:
        yield endpoint


@pytest.fixture(scope="module")
def server(mock):
    models = mock.models(*PREFIXES) + mock.models("voyage-3.5", dimensions=8) + mock.models("failing", api_key_env="TEST_KEY")
    models += mock.models("keyless") + mock.models("unset", api_key_env="UNSET_KEY")
    models += mock.models("own", model="nomic-embed-text", query_prefix="q: ")
    models += [{"name": name, "url": mock.url + path} for name, path in RERANKERS.items()]
    with Server(settings={"INFERENCE__MODELS": json.dumps(models)}, environment={"TEST_KEY": "secret"}) as running:
        yield running


@pytest.fixture
def collection(server, mock, name, tmp_path):
    mock.hook = None
    return Collection(server, name, tmp_path)


def create(collection, model, **metadata):
    vectors = {"dense": {"size": 8, "distance": "Cosine"}}
    collection.call("PUT", "", {"vectors": vectors, "metadata": {"inference_models": {"dense": model}} | metadata})


def sent(collection, mock):
    """Returns the requests for a query and for a passage."""
    collection.put({1: "passage"})
    passage = mock.requests[-1][2]
    collection.score(f"question of {collection.name}")
    return mock.requests[-1][2], passage


@pytest.mark.parametrize(
    ("model", "status", "body", "cause"),
    [
        ("failing", 401, {"error": {"message": "Incorrect API key provided: secret"}}, "401 Unauthorized: it does not accept the key"),
        ("keyless", 401, {"error": {"message": "No key"}}, "401 Unauthorized: it needs a key"),
        ("failing", 429, {"error": {"message": "Check your plan.", "code": "insufficient_quota"}}, "429 Too Many Requests: the quota"),
        ("failing", 404, {"error": {"message": 'model "failing" not found, try pulling it first'}}, "run `ollama pull failing`"),
        ("failing", 404, {"error": {"message": "The model does not exist", "code": "model_not_found"}}, "does not have the model"),
        ("failing", 404, "404 page not found", "404 Not Found: check the model's `url`, which usually ends in `/v1`"),
        ("failing", 200, "<html>", "usually ends in `/v1`"),
        ("unset", 500, "", "without the variable UNSET_KEY"),
    ],
)
def test_an_import_names_the_status_and_the_cause(collection, mock, model, status, body, cause):
    mock.hook = lambda request: (status, body) if request["model"] in ("failing", "keyless") else None
    if status in (429, 500):
        mock.hook = lambda request: (status, body) if request["model"] == model else (401, {})
    report = collection.run(collection.write("a.txt", "Text."), "--model", model, code=2)
    assert cause in report and "secret" not in report
    keys = {headers["Authorization"] for _, headers, request in mock.requests if request.get("model") == "failing"}
    assert keys == {"Bearer secret"}


@pytest.mark.parametrize("model", [*PREFIXES, "own"])
def test_a_new_collection_gets_the_prefixes_of_its_model(collection, mock, model):
    create(collection, model)
    query, passage = PREFIXES.get(model, ("q: ", ""))
    assert [request["input"] for request in sent(collection, mock)] == [[f"{query}question of {collection.name}"], [f"{passage}passage"]]


def test_an_existing_collection_and_its_copies_keep_their_behavior(collection, mock, server):
    model = "nomic-embed-text:v1.5"
    # This is the metadata of a collection from an earlier release.
    create(collection, model, inference_prefixes=None)
    assert collection.call("GET", "")["config"]["metadata"] == {"inference_models": {"dense": model}}
    assert sent(collection, mock)[1]["input"] == ["passage"]
    assert f"`quiver embed COLLECTION --model {model}`" in json.dumps(call(server, "GET", "/issues"))

    subprocess.run([server.binary, "export", collection.name, "c.jsonl", "--url", server.url], cwd=collection.folder, check=True)
    (copy := Collection(server, f"{collection.name}-copy", collection.folder)).run("c.jsonl")
    assert sent(copy, mock)[0]["input"] == [f"question of {copy.name}"]

    collection.embed("--model", model)
    collection.check("dense", model)
    collection.check("dense_2", model, "search_document: ")
    collection.score(f"question of {collection.name}")
    assert mock.requests[-1][2]["input"] == [f"search_query: question of {collection.name}"]


def test_voyage_gets_its_input_type_and_dimensions(collection, mock):
    create(collection, "voyage-3.5")
    query, passage = sent(collection, mock)
    assert passage == {"model": "voyage-3.5", "input": ["passage"], "input_type": "document", "output_dimension": 8}
    assert query["input_type"] == "query"


def test_e5_in_a_directory_gets_its_prefixes(tmp_path, name):
    (directory := tmp_path / "e5-small-v2").mkdir()
    with serving(folder_of(directory, tiny_model())) as server:
        (importer := Importer(server, name, tmp_path)).run(importer.write("a.txt", "up"))
        # The two unknown words of the prefix count as `down`, and outweigh the text.
        assert importer.points()[0]["vector"]["dense"][0] < 0


@pytest.mark.parametrize(
    "files",
    [
        {"config.json": json.dumps(json.loads(tiny_model()["config.json"]) | {"architectures": ["HF_ColBERT"]}).encode()},
        {"config_sentence_transformers.json": b'{"similarity_fn_name": "MaxSim"}'},
    ],
)
def test_a_colbert_model_is_refused(tmp_path, files):
    with pytest.raises(ServerError, match="late-interaction"), serving(folder_of(tmp_path, tiny_model() | files)):
        pass


@pytest.mark.parametrize("model", RERANKERS)
def test_a_reranker_at_an_endpoint(collection, mock, model):
    def rerank(request):
        if "input" in request:
            return None
        passages = request["texts" if model == "tei" else "documents"]
        logits = sorted(((int(text.split()[1]) / 10 - 2, at) for at, text in enumerate(passages)), reverse=True)
        if model == "tei":
            assert request["raw_scores"] and "model" not in request
            return (200, [{"index": at, "score": logit} for logit, at in logits]) if len(passages) <= 32 else (413, {})
        assert request.keys() == {"model", "query", "documents"} and request["model"] == model
        results = [{"index": at, "relevance_score": 1 / (1 + math.exp(-logit))} for logit, at in logits]
        others = {"meta": {"billed_units": {"search_units": 1}}} if model == "cohere" else {"usage": {"total_tokens": 9}}
        return 200, {"data" if model == "rerank-2.5" else "results": results} | others

    create(collection, "text-embedding-3-small")
    collection.put({number: f"text {number}" for number in range(40)})
    mock.hook = rerank
    body = {"prefetch": {"query": {"text": "?"}, "limit": 40}, "query": {"text": "?", "model": model}, "limit": 2}
    hits = collection.call("POST", "/points/query", body)["points"]
    assert [(hit["id"], hit["score"]) for hit in hits] == [(39, pytest.approx(1.9)), (38, pytest.approx(1.8))]
    assert mock.requests[-1][0] == RERANKERS[model]
    mock.hook = lambda request: None if "input" in request else (200, [] if model == "tei" else {"results": []})
    with pytest.raises(Refused, match="503.*one score for each"):
        collection.call("POST", "/points/query", body)
