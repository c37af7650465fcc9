"""Compares architectures and modules with Sentence Transformers, using the models and results that tiny_models.py has saved."""

import json
import pathlib
import zipfile

import numpy as np
import onnxruntime
import pytest
from quiver_server import Server
from rest_calls import call

ARCHIVE = zipfile.ZipFile(pathlib.Path(__file__).with_name("tiny_models.zip"))
EXPECTED = json.loads(ARCHIVE.read("expected.json"))
ONNX_RUNTIME = {"ORT_DYLIB_PATH": str(next(pathlib.Path(onnxruntime.__file__).parent.glob("capi/libonnxruntime.so*")))}


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    folder = tmp_path_factory.mktemp("models")
    ARCHIVE.extractall(folder)
    models = [{"name": name, "path": str(folder / name)} for name in EXPECTED["vectors"] | EXPECTED["scores"]]
    with Server(settings={"INFERENCE__MODELS": json.dumps(models)}, environment=ONNX_RUNTIME) as running:
        yield running


def hits(server, model, size, points, **query):
    """Stores the points, asks the question, and returns the hits in the order of the points."""
    call(server, "PUT", f"/collections/{model}", {"vectors": {"size": size, "distance": "Dot"}})
    call(server, "PUT", f"/collections/{model}/points?wait=true", {"points": [{"id": at} | point for at, point in enumerate(points)]})
    found = call(server, "POST", f"/collections/{model}/points/query", {"query": {"text": EXPECTED["question"], "model": model}} | query)
    return sorted(found["points"], key=lambda hit: hit["id"])


@pytest.mark.parametrize("model", EXPECTED["vectors"])
def test_vectors_match_sentence_transformers(server, model):
    query, passages = EXPECTED["vectors"][model]["query"], EXPECTED["vectors"][model]["passages"]
    found = hits(server, model, len(query), [{"vector": {"text": text, "model": model}} for text in EXPECTED["texts"]], with_vector=True)
    np.testing.assert_allclose([hit["vector"] for hit in found], passages, rtol=1e-5, atol=1e-5)
    np.testing.assert_allclose([hit["score"] for hit in found], np.dot(passages, query), rtol=1e-5, atol=1e-5)


@pytest.mark.parametrize("model", EXPECTED["scores"])
def test_scores_match_sentence_transformers(server, model):
    found = hits(
        server, model, 1, [{"vector": [1], "payload": {"text": text}} for text in EXPECTED["texts"] if text], prefetch={"query": [1]}
    )
    np.testing.assert_allclose([hit["score"] for hit in found], EXPECTED["scores"][model], atol=1e-5)
