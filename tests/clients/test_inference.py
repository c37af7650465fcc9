"""Models in the server (docs/inference.md), beside what Sentence Transformers makes of the same inputs. They are downloaded once."""

import concurrent.futures
import json
import os
import pathlib
import sys
import urllib.request

import numpy as np
import onnxruntime
import pytest
from conftest import connect
from model_samples import DINO, E5, MINILM, MINILM_ONNX, QUESTION, REFERENCES, RERANKER, TEXTS, encoded, picture
from pages import Shell, blocks
from PIL import Image
from qdrant_client import models
from quiver_server import REPOSITORY, Server
from rest_calls import Refused, call
from test_docs import run_python

WANT = json.loads(REFERENCES.read_text())
DOT = {"size": 384, "distance": "Dot"}
NOTES = {"fox": "A fox jumps over the fence.", "tax": "Invoices are due in thirty days.", "code": "The error E4711 means a full disk."}


@pytest.fixture(scope="module")
def server():
    served = [{"name": name} for name in (MINILM, E5, RERANKER, DINO, MINILM_ONNX)] + [{"name": "small", "model": MINILM, "quantized": True}]
    library = next(pathlib.Path(onnxruntime.__file__).parent.glob("capi/libonnxruntime.so*"))
    starting = Server(settings={"INFERENCE__MODELS": json.dumps(served)}, environment={"ORT_DYLIB_PATH": str(library)})
    starting.ready_timeout_s = 900
    with starting as running:
        yield running


@pytest.fixture
def client(server, transport):
    connected = connect(server, transport, cloud_inference=True)
    yield connected
    connected.close()


@pytest.fixture
def notes(server, name):
    """Has a dense and a sparse vector with their models, in two shards."""
    vectors = {"vectors": {"dense": {"size": 384, "distance": "Cosine"}}, "sparse_vectors": {"words": {"modifier": "idf"}}}
    call(server, "PUT", f"/collections/{name}", vectors | {"shard_number": 2, "metadata": {"inference_models": {"dense": MINILM, "words": "bm25"}}})
    points = [{"id": key, "vector": text, "payload": {"text": text, "kind": key}} for key, text in NOTES.items()]
    call(server, "PUT", f"/collections/{name}/points", {"points": points})
    return name


def cosines(got, want) -> np.ndarray:
    got, want = np.array(got), np.array(want)
    return (got * want).sum(axis=1) / np.linalg.norm(got, axis=1) / np.linalg.norm(want, axis=1)


def stored(client, name, inputs) -> list[list[float]]:
    client.create_collection(name, models.VectorParams(**DOT))
    client.upsert(name, [models.PointStruct(id=at, vector=one) for at, one in enumerate(inputs)])
    return [point.vector for point in client.retrieve(name, list(range(len(inputs))), with_vectors=True)]


def send(server, path: str, body: object) -> tuple[dict, str]:
    """The whole answer, and its warning."""
    with urllib.request.urlopen(urllib.request.Request(server.url + path, json.dumps(body).encode(), {"Content-Type": "application/json"})) as response:
        return json.load(response), response.headers.get("quiver-warning", "")


def ids(server, name: str, **body: object) -> list[str]:
    return [hit["id"] for hit in call(server, "POST", f"/collections/{name}/points/query", body)["points"]]


@pytest.mark.parametrize("model, distance", [(MINILM, 1e-6), (MINILM_ONNX, 1e-6), ("small", 2e-2)])
def test_vectors_are_those_of_sentence_transformers(client, name, model, distance):
    # The export does not say that the model was trained on 256 tokens.
    texts = TEXTS[:-1] if model == MINILM_ONNX else TEXTS
    vectors = stored(client, name, [models.Document(text=text, model=model) for text in texts])
    assert (1 - cosines(vectors, WANT[MINILM][: len(texts)]) < distance).all()
    assert model == MINILM_ONNX or np.linalg.norm(vectors, axis=1) == pytest.approx(1, abs=1e-5)


def test_e5_gets_its_prefixes(client, name):
    document, (query, passage) = models.Document(text=TEXTS[0], model=E5.upper()), WANT[E5]
    assert cosines(stored(client, name, [document]), [passage]) > 1 - 1e-6
    client.upsert(name, [models.PointStruct(id=1, vector=query)])
    best = client.query_points(name, document).points[0]
    assert (best.id, best.score) == (1, pytest.approx(1, abs=1e-4))


def test_images_are_embedded_upright_in_any_format(client, name):
    exif = Image.Exif()
    exif[0x0112] = 6
    turned = encoded(picture().rotate(90, expand=True), "PNG", exif=exif)
    images = [encoded(picture()), f"data:image/webp;base64,{encoded(picture(), 'WEBP', lossless=True)}", turned]
    images += [encoded(picture(), "JPEG", quality=100, subsampling=0), encoded(picture(1, 3_000))]
    *same, jpeg, thin = cosines(stored(client, name, [models.Image(image=image, model=DINO) for image in images]), WANT[DINO])
    assert min(same) > 0.999 and jpeg > 0.98 and thin < 0.9


def test_a_text_does_not_depend_on_others_that_are_computed_with_it(server, name):
    call(server, "PUT", f"/collections/{name}", {"vectors": DOT})
    points = [{"id": at, "vector": {"text": TEXTS[at % 3], "model": MINILM}} for at in range(60)]
    with concurrent.futures.ThreadPoolExecutor(12) as pool:
        list(pool.map(lambda at: call(server, "PUT", f"/collections/{name}/points", {"points": points[at : at + 5]}), range(0, 60, 5)))
    page = call(server, "POST", f"/collections/{name}/points/scroll", {"limit": 60, "with_vector": True})["points"]
    assert (cosines([point["vector"] for point in page], WANT[MINILM][:3] * 20) > 1 - 1e-6).all()


def test_a_bare_text_is_for_all_vectors_with_a_model(server, client, notes):
    assert set(client.retrieve(notes, ["fox"], with_vectors=True)[0].vector) == {"dense", "words"}
    assert ids(server, notes, query={"text": QUESTION}, using="words") == []
    assert ids(server, notes, query={"text": QUESTION}, using="dense", limit=1) == ["fox"]
    assert ids(server, notes, query={"text": "E4711"}, using="words") == ["code"]
    both = [{"query": {"text": "an animal with invoices", "model": model}, "using": using} for using, model in [("dense", MINILM), ("words", "bm25")]]
    spelled = call(server, "POST", f"/collections/{notes}/points/query", {"prefetch": both, "query": {"rrf": {"k": 10}}})["points"]
    hits = client.query_points(notes, models.Document(text="an animal with invoices", model="")).points
    assert [(hit.id, pytest.approx(hit.score)) for hit in hits] == [(hit["id"], hit["score"]) for hit in spelled]
    assert ids(server, notes, query={"text": QUESTION}, filter={"must": [{"has_id": ["tax"]}]}) == ["tax"]
    assert ids(server, notes, query={"text": "an animal with invoices"}, offset=1, limit=1) == [hits[1].id]
    client.update_vectors(notes, [models.PointVectors(id="tax", vector={"dense": models.Document(text="A kangaroo leaps.", model="")})])
    assert ids(server, notes, query={"text": QUESTION}, using="dense", limit=1) == ["tax"]


def test_texts_stand_wherever_vectors_do(server, client, notes):
    leap, pay = (models.Document(text=text, model=MINILM) for text in (QUESTION, "When do I pay?"))
    pair = models.ContextPair(positive=leap, negative=pay)
    for query in [
        models.RecommendQuery(recommend=models.RecommendInput(positive=[leap], negative=[pay])),
        models.DiscoverQuery(discover=models.DiscoverInput(target=leap, context=[pair])),
        models.NearestQuery(nearest=leap, mmr=models.Mmr(diversity=0.1)),
    ]:
        assert client.query_points(notes, query, using="dense").points[0].id == "fox"
    assert client.query_points_groups(notes, "kind", pay, using="dense").groups[0].id == "tax"
    batch = client.query_batch_points(notes, [models.QueryRequest(query=one, using="dense", limit=1) for one in (leap, pay)])
    assert [answer.points[0].id for answer in batch] == ["fox", "tax"]


def test_a_repeated_query_costs_no_tokens(server, notes):
    body = {"query": {"text": f"three plain words {notes}"}, "using": "dense"}
    first, second = (send(server, f"/collections/{notes}/points/query", body)[0] for _ in range(2))
    assert first["result"] == second["result"]
    assert first["usage"]["inference"]["models"][MINILM]["tokens"] >= 8
    assert second["usage"]["inference"]["models"][MINILM]["tokens"] == 0
    with urllib.request.urlopen(f"{server.url}/metrics") as metrics:
        assert f'quiver_inference_cache_hits_total{{model="{MINILM}"}}' in metrics.read().decode()


def test_a_reranker_scores_as_sentence_transformers_does(server, client, name):
    call(server, "PUT", f"/collections/{name}", {"vectors": {"size": 1, "distance": "Dot"}, "shard_number": 2})
    payloads = [{"doc": {"body": text}} for text in TEXTS] + [{"doc": {"body": 5}}]
    client.upsert(name, [models.PointStruct(id=at, vector=[at], payload=payload) for at, payload in enumerate(payloads)])
    query = models.Document(text=QUESTION, model=RERANKER, options={"field": "doc.body", "timeout_ms": 60_000})
    hits = client.query_points(name, query, prefetch=models.Prefetch(query=[1])).points
    want = sorted(enumerate(WANT[RERANKER]), key=lambda one: -one[1])
    assert [(hit.id, hit.score) for hit in hits] == [(at, pytest.approx(score, abs=1e-3)) for at, score in want]
    assert hits[0].payload == payloads[0]
    lists = [models.Prefetch(query=[1], limit=2), models.Prefetch(query=[-1], limit=1)]
    assert [hit.id for hit in client.query_points(name, query, prefetch=lists).points] == [0, 3]
    assert [hit.id for hit in client.query_points(name, query, prefetch=lists, score_threshold=want[0][1] - 0.1).points] == [0]


def test_a_reranker_joins_fields_and_weighs_the_earlier_rank(server, name):
    call(server, "PUT", f"/collections/{name}", {"vectors": {"size": 1, "distance": "Dot"}})
    payloads = [dict(zip("ab", TEXTS[0].split(" ", 1), strict=True)), {"b": TEXTS[0]}]
    call(server, "PUT", f"/collections/{name}/points", {"points": [{"id": at, "vector": [at], "payload": one} for at, one in enumerate(payloads)]})
    query = {"text": QUESTION, "model": RERANKER, "options": {"field": ["a", "b"], "rank_weight": 2, "timeout_ms": 60_000}}
    hits = call(server, "POST", f"/collections/{name}/points/query", {"prefetch": {"query": [1]}, "query": query})["points"]
    assert {hit["id"]: WANT[RERANKER][0] - hit["score"] for hit in hits} == pytest.approx({1: 0, 0: 2 * 0.6931}, abs=1e-3)


def test_a_collection_without_options_is_reranked_by_its_text_alone(server, name):
    metadata = {"inference_models": {"words": "qdrant/bm25"}}
    call(server, "PUT", f"/collections/{name}", {"sparse_vectors": {"words": {}}, "metadata": metadata})
    points = [{"id": at, "vector": "kettle", "payload": {"heading": "Warranty", "text": TEXTS[0]}} for at in range(2)]
    call(server, "PUT", f"/collections/{name}/points", {"points": points})
    query = {"text": QUESTION, "model": RERANKER, "options": {"timeout_ms": 60_000}}
    hits = call(server, "POST", f"/collections/{name}/points/query", {"prefetch": {"query": {"text": "kettle"}}, "query": query})["points"]
    assert [hit["score"] for hit in hits] == pytest.approx([WANT[RERANKER][0]] * 2, abs=1e-3)


def test_after_its_deadline_the_order_before_the_reranker_counts(server, name):
    call(server, "PUT", f"/collections/{name}", {"vectors": {"size": 1, "distance": "Dot"}})
    points = [{"id": at, "vector": [at], "payload": {"text": TEXTS[-1]}} for at in range(501)]
    call(server, "PUT", f"/collections/{name}/points", {"points": points})
    query = {"text": QUESTION, "model": RERANKER, "options": {"timeout_ms": 20}}
    answer, warning = send(server, f"/collections/{name}/points/query", {"prefetch": {"query": [1], "limit": 500}, "query": query, "limit": 2})
    assert [(hit["id"], hit["score"]) for hit in answer["result"]["points"]] == [(500, 500), (499, 499)]
    assert "did not respond in time" in warning
    # The 500 passages would take longer than this: they are not computed any more.
    assert ids(server, name, prefetch={"query": [1], "limit": 1}, query=query | {"options": {"timeout_ms": 9_000}}, score_threshold=400) == []
    with pytest.raises(Refused, match="at most 500 points"):
        ids(server, name, prefetch={"query": [1], "limit": 501}, query=query)


@pytest.mark.parametrize(
    "vector, why",
    [
        ({"dense": {"text": "a", "model": E5}}, f"400.*is computed by the model `{MINILM}`"),
        ({"dense": {"image": "a", "model": MINILM}}, "400.*embeds texts only"),
        ({"dense": {"object": {}, "model": MINILM}}, "400.*takes a `text`"),
        ({"other": "a"}, "400.*has no model"),
        ({"other": {"text": "a", "model": "none"}}, "400.*this server has .*e5-small"),
        ({"other": {"text": "a", "model": RERANKER}}, "400.*does not produce vectors"),
        ({"other": {"image": "http://example.invalid/a.png", "model": DINO}}, "400.*URLs are not fetched"),
        ({"other": {"image": encoded(picture())[:200], "model": DINO}}, "400.*PNG, JPEG or WebP"),
    ],
)
def test_what_no_model_takes_is_refused_and_nothing_is_written(server, notes, vector, why):
    with pytest.raises(Refused, match=why):
        call(server, "PUT", f"/collections/{notes}/points", {"points": [{"id": 1, "vector": "fine"}, {"id": 2, "vector": vector}]})
    assert call(server, "POST", f"/collections/{notes}/points/count", {})["count"] == len(NOTES)


def test_wrong_uses_of_a_reranker_are_refused(server, notes):
    query, prefetch = {"text": "a", "model": RERANKER}, {"query": {"text": "a"}}
    for path, body, why in [
        ("", {"query": query}, "400.*`prefetch`"),
        ("", {"query": query | {"options": {"timeout": 1}}, "prefetch": prefetch}, "400.*timeout_ms"),
        ("/groups", {"query": query, "prefetch": prefetch, "group_by": "kind"}, "501"),
    ]:
        with pytest.raises(Refused, match=why):
            call(server, "POST", f"/collections/{notes}/points/query{path}", body)


def test_models_are_listed(server):
    listed = {one["name"]: (one["kind"], one["size"], one["max_tokens"]) for one in call(server, "GET", "/models")["models"]}
    assert [listed[one] for one in (MINILM, RERANKER, DINO)] == [("text", 384, 256), ("reranker", None, 512), ("image", 384, None)]


@pytest.mark.skipif(not pathlib.Path("/proc/self/task").exists(), reason="needs Linux")
def test_models_run_below_the_priority_of_searches(server):
    threads = pathlib.Path(f"/proc/{server.process.pid}/task").iterdir()
    niceness = {(one / "comm").read_text().strip(): os.getpriority(os.PRIO_PROCESS, int(one.name)) for one in threads if one.exists()}
    assert niceness["serve"] < niceness["infer-search"] < niceness["infer-store"]


def test_the_manual(server, tmp_path):
    _, *commands = blocks("docs/inference.md")
    printed = Shell(tmp_path).run_all(commands, server)
    assert printed.count('"points":[{"id":"fox"') == 2
    (program,) = blocks("docs/inference.md", "python")
    assert "fox" in run_python(program, server)[1]


def test_the_example_finds_a_passage_with_its_source_also_in_each_framework(server, tmp_path, monkeypatch):
    monkeypatch.setenv("HAYSTACK_TELEMETRY_ENABLED", "False")
    (tmp_path / "faq").mkdir()
    (tmp_path / "faq" / "basics.md").write_text("# Basics\n\n## Pets\n\nCats get fish twice a day.\n\n## The name\n\nSay Debian as Deb-ee-en.\n")
    shell = Shell(tmp_path)
    shell.run_all(blocks("docs/rag.md"), server)
    # tests/frameworks runs the last two programs.
    printed = run_python("\n".join(blocks("docs/rag.md", "python")[:-2]), server)[1].splitlines()
    assert len(printed) == 4 and all(0 <= line.find("Deb-ee-en") < line.find("Cats get fish") for line in printed)
    asked = f"{sys.executable} {REPOSITORY}/examples/rag/ask.py --url {server.url} --passages-only 'What does a kitten eat?'"
    first = shell.run(asked).split("[2]")[0]
    assert "Cats get fish" in first and "basics.md" in first and "Pets" in first
