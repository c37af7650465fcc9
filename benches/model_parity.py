#!/usr/bin/env python3
"""Compares the server's vectors with those of Sentence Transformers, on texts within and beyond each model's limit.

    "$(scripts/venv --name models benches/requirements-models.txt)" benches/model_parity.py --server "$(scripts/build)" [MODEL...]

By default it runs a published model of each built-in architecture (2.2 GB of downloads), and the tiny models of the tests,
which cover ONNX, the pooling modes, dense layers and prompts. It fails if a vector differs.
"""

import argparse
import json
import pathlib
import sys
import tempfile
import zipfile

import numpy as np
import onnxruntime  # type: ignore[import-untyped]
from sentence_transformers import SentenceTransformer  # type: ignore[import-not-found]

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "tests" / "clients"))

from model_samples import MINILM, TEXTS
from quiver_server import REPOSITORY, Server
from rest_calls import call

PUBLISHED = [MINILM, "sentence-transformers/all-mpnet-base-v2", "FacebookAI/roberta-base", "FacebookAI/xlm-roberta-base"]
DISTANCE_MAX = 1e-6
SHORT = [*TEXTS[:3], "Как обновить систему?", "  spaces   around\tand\nbetween  ", "fn main() { exit(0x1F); }"]


def unit(vectors: object) -> np.ndarray:
    array = np.array(vectors, dtype=float)
    array /= np.linalg.norm(array, axis=1, keepdims=True)
    return array


def compare(binary: pathlib.Path, model: str) -> bool:
    """Prints one line of the table, and returns whether the vectors agree."""
    settings = {"INFERENCE__MODELS": json.dumps([{"name": "m", "path" if pathlib.Path(model).is_absolute() else "model": model}])}
    runtime = next(pathlib.Path(onnxruntime.__file__).parent.glob("capi/libonnxruntime.so*"))
    with Server(binary, settings=settings, environment={"ORT_DYLIB_PATH": str(runtime)}) as server:
        listed = call(server, "GET", "/models")["models"][0]
        # The numbers make every part different, so that truncating at the wrong place changes the vector.
        texts = SHORT + [" ".join(f"{at} {text}" for at in range(listed["max_tokens"])) for text in (TEXTS[0], TEXTS[2])]
        call(server, "PUT", "/collections/c", {"vectors": {"size": listed["size"], "distance": "Dot"}})
        call(
            server,
            "PUT",
            "/collections/c/points",
            {"points": [{"id": at, "vector": {"text": text, "model": "m"}} for at, text in enumerate(texts)]},
        )
        points = call(server, "POST", "/collections/c/points/scroll", {"limit": len(texts), "with_vector": True})["points"]
    reference = SentenceTransformer(model)
    want = (reference.encode if reference.default_prompt_name else reference.encode_document)(texts, batch_size=1)
    # Half the squared distance of unit vectors is their cosine distance, without a loss of digits.
    distances = ((unit([point["vector"] for point in points]) - unit(want)) ** 2).sum(axis=1) / 2
    within, beyond = distances[: len(SHORT)].max(), distances[len(SHORT) :].max()
    print(f"| {pathlib.Path(model).name} | {listed['max_tokens']} | {within:.1e} | {beyond:.1e} |", flush=True)
    for text, distance in zip(texts, distances, strict=True):
        if distance > DISTANCE_MAX:
            print(f"differs by {distance:.1e}: {text[:60]!r}", file=sys.stderr)
    return bool(distances.max() <= DISTANCE_MAX)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("--server", type=pathlib.Path, required=True)
    parser.add_argument("models", nargs="*", help="names on Hugging Face, or absolute paths of directories")
    arguments = parser.parse_args()
    Server.ready_timeout_s = 900
    print("| Model | Tokens | Greatest cosine distance within the limit | Beyond the limit |\n|---|---|---|---|")
    with tempfile.TemporaryDirectory() as folder, zipfile.ZipFile(REPOSITORY / "tests/clients/tiny_models.zip") as archive:
        archive.extractall(folder)
        tiny = [f"{folder}/{name}" for name in json.loads(archive.read("expected.json"))["vectors"]]
        agreements = [compare(arguments.server, model) for model in arguments.models or tiny + PUBLISHED]
    sys.exit(0 if all(agreements) else 1)


if __name__ == "__main__":
    main()
