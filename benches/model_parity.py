"""Compares the server's vectors with those of Sentence Transformers, on texts within and beyond each model's limit.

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
from harness import ROOT, cli
from harness.datasets import unit
from harness.report import show
from harness.servers import Node
from model_samples import E5, MINILM, TEXTS
from sentence_transformers import SentenceTransformer  # type: ignore[import-not-found]

PUBLISHED = [MINILM, "sentence-transformers/all-mpnet-base-v2", "FacebookAI/roberta-base", "FacebookAI/xlm-roberta-base"]
DISTANCE_MAX = 1e-6
SHORT = [*TEXTS[:3], "Как обновить систему?", "  spaces   around\tand\nbetween  ", "fn main() { exit(0x1F); }"]


def compare(model: str, arguments: argparse.Namespace) -> bool:
    """Prints the greatest cosine distances, and returns whether the vectors agree."""
    source = {"path" if pathlib.Path(model).is_absolute() else "model": model}
    settings = {"INFERENCE__MODELS": json.dumps([{"name": "m", "quantized": arguments.quantized, **source}])}
    runtime = next(pathlib.Path(onnxruntime.__file__).parent.glob("capi/libonnxruntime.so*"))
    with Node(settings=settings, environment={"ORT_DYLIB_PATH": str(runtime)}) as server:
        listed = server.call("GET", "/models")["models"][0]
        # The numbers make every part different, so that truncating at the wrong place changes the vector.
        texts = SHORT + [" ".join(f"{at} {text}" for at in range(listed["max_tokens"])) for text in (TEXTS[0], TEXTS[2])]
        if arguments.texts:
            texts = TEXTS + [json.loads(line)["text"] for line in arguments.texts.read_text().splitlines()[:28]]
        server.call("PUT", "/collections/c", {"vectors": {"size": listed["size"], "distance": "Dot"}})
        points = [{"id": at, "vector": {"text": text, "model": "m"}} for at, text in enumerate(texts)]
        server.call("PUT", "/collections/c/points", {"points": points})
        found = np.array([point["vector"] for point in server.scroll("/collections/c")])
    # The server knows the prefix that E5 needs, but the model's files do not name it.
    reference, prefix = SentenceTransformer(model), "passage: " if model == E5 else ""
    encode = reference.encode if reference.default_prompt_name else reference.encode_document
    wanted = encode([prefix + text for text in texts], batch_size=1).astype(float)
    # Half the squared distance of unit vectors is their cosine distance, without a loss of digits.
    distances = ((unit(found) - unit(wanted)) ** 2).sum(axis=1) / 2
    groups = {"all texts": distances} if arguments.texts else {"within": distances[: len(SHORT)], "beyond": distances[len(SHORT) :]}
    show({f"{pathlib.Path(model).name}, {listed['max_tokens']} tokens: {name}": group.max() for name, group in groups.items()})
    if arguments.quantized:
        return True
    for text, distance in zip(texts, distances, strict=True):
        if distance > DISTANCE_MAX:
            print(f"differs by {distance:.1e}: {text[:60]!r}", file=sys.stderr)
    return bool(distances.max() <= DISTANCE_MAX)


def main() -> None:
    parser = cli.Parser(__doc__)
    parser.add_argument("--texts", type=pathlib.Path, help="use four samples and the first 28 `text` fields of this JSON Lines file")
    parser.add_argument("--quantized", action="store_true", help="use 8-bit weights, and accept any distance")
    parser.add_argument("models", nargs="*", help="names on Hugging Face, or absolute paths of directories")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder, zipfile.ZipFile(ROOT / "tests/clients/tiny_models.zip") as archive:
        archive.extractall(folder)
        tiny = [f"{folder}/{name}" for name in json.loads(archive.read("expected.json"))["vectors"]]
        agreements = [compare(model, arguments) for model in arguments.models or tiny + PUBLISHED]
    sys.exit(0 if all(agreements) else 1)


if __name__ == "__main__":
    main()
