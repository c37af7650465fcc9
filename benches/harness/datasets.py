"""Prepares the data sets of docs/measurements.md in the cache: scripts/bench harness.datasets NAME [POINTS] prints the directory.

base.npy       the points, as f32
queries.npy    the queries, none of which is a point
neighbors.npy  the row numbers of the 100 nearest points of each query, nearest first
"""

import dataclasses
import gzip
import importlib
import pathlib
import random
import re
import subprocess
import sys
import tempfile
from collections.abc import Callable

import numpy as np

from harness import CACHE, ROOT

DATA = CACHE / "data"
QUERIES, NEIGHBORS = 2_000, 100
MODEL = "Xenova/all-MiniLM-L6-v2"
MANUALS = ["manpages", "manpages-dev", "perl-doc", "libssl-doc", "git-man", "tcl8.6-doc", "tk8.6-doc", "ncurses-doc", "libx11-doc"]

#: The points and the queries.
Rows = tuple[np.ndarray, np.ndarray]


def unit(vectors: np.ndarray) -> np.ndarray:
    return np.asarray(vectors / np.linalg.norm(vectors, axis=-1, keepdims=True))


def unpack_debian(packages: list[str], directory: pathlib.Path) -> pathlib.Path:
    """Downloads packages once and unpacks them, which does not require root."""
    if not directory.exists():
        directory.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=directory.parent) as download:
            subprocess.run(["apt-get", "download", "-q", *packages], cwd=download, check=True, stdout=sys.stderr)
            for package in pathlib.Path(download).glob("*.deb"):
                subprocess.run(["dpkg-deb", "-x", package, "files"], cwd=download, check=True)
            pathlib.Path(download, "files").rename(directory)
    return directory


def fashion(points: int) -> Rows:
    """Returns the training images and all 10,000 test images of Fashion-MNIST."""
    directory = unpack_debian(["dataset-fashion-mnist"], DATA / "debian") / "usr/share/datasets/fashion-mnist"
    files = (gzip.decompress((directory / f"{part}-images-idx3-ubyte.gz").read_bytes()) for part in ["train", "t10k"])
    base, queries = (np.frombuffer(file, "u1", offset=16).reshape(-1, 28 * 28).astype(np.float32) for file in files)
    return base[:points], queries


def glove(points: int) -> Rows:
    subprocess.run([sys.executable, ROOT / "scripts/glove.py", DATA / "glove"], check=True, stdout=sys.stderr)
    return np.load(DATA / "glove/base.npy")[:points], np.load(DATA / "glove/queries.npy")


def glove_payloads(points: int) -> pathlib.Path:
    """Returns a file with the word of each point, once GloVe has been prepared."""
    lines = (DATA / "glove/words.jsonl").read_bytes().splitlines(keepends=True)
    (path := DATA / f"glove/words-{points}.jsonl").write_bytes(b"".join(lines[:points]))
    return path


def clustered(points: int) -> Rows:
    """Returns overlapping Gaussian clusters of unequal sizes. As in real embeddings, a few directions carry most of the variance."""
    dim, clusters, orientations, seed, block_size = 128, 10_000, 16, 20, 50_000
    rng = np.random.default_rng(seed)
    rotations = np.linalg.qr(rng.standard_normal((orientations + 1, dim, dim)))[0].astype(np.float32)
    decay = np.arange(1, dim + 1) ** -0.7
    centers = (rng.standard_normal((clusters, dim)) * decay * 0.8).astype(np.float32) @ rotations[-1]
    scales = (decay * rng.lognormal(0, 0.3, (clusters, 1)) * rng.lognormal(0, 0.3, (clusters, dim))).astype(np.float32)
    sizes = rng.lognormal(0, 1, clusters)

    def block(number: int, count: int) -> np.ndarray:
        """Each block has its own seed, so the first points do not depend on the size of the data set."""
        own = np.random.default_rng([seed, number])
        chosen = own.choice(clusters, count, p=sizes / sizes.sum())
        rows = own.standard_normal((count, dim), dtype=np.float32) * scales[chosen]
        for orientation in range(orientations):
            rotated = chosen % orientations == orientation
            rows[rotated] = rows[rotated] @ rotations[orientation]
        return np.asarray(rows + centers[chosen])

    return np.concatenate([block(1 + number, block_size) for number in range(-(-points // block_size))])[:points], block(0, QUERIES)


def widener() -> Callable[[np.ndarray], np.ndarray]:
    """Returns a function that rotates clusters into 768 dimensions, adds noise in all of them, and scales the vectors to length 1."""
    rng = np.random.default_rng(21)
    rotation = np.linalg.qr(rng.standard_normal((768, 128)))[0].T.astype(np.float32)

    def widen(narrow: np.ndarray) -> np.ndarray:
        rows = np.asarray(narrow @ rotation)
        for block in np.split(rows, range(10_000, len(rows), 10_000)):
            block[:] = unit(block + 0.02 * rng.standard_normal(block.shape, dtype=np.float32))
        return rows

    return widen


def wide_clustered(points: int) -> Rows:
    base, queries = clustered(points)
    rows = widener()(np.concatenate([queries, base]))
    return rows[QUERIES:], rows[:QUERIES]


def embed(texts: list[str], layers: int) -> Rows:
    """Concatenates the model's last layers, each summed over the tokens. The first texts become the queries."""
    hub, onnx, runtime, tokenizers = map(importlib.import_module, ["huggingface_hub", "onnx", "onnxruntime", "tokenizers"])
    tokenizer = tokenizers.Tokenizer.from_file(hub.hf_hub_download(MODEL, "tokenizer.json"))
    tokenizer.enable_truncation(256)
    tokenizer.enable_padding()
    inner = [f"/encoder/layer.{layer}/output/LayerNorm/Add_1_output_0" for layer in (2, 3, 4)]
    model = onnx.load(hub.hf_hub_download(MODEL, "onnx/model.onnx"))
    model.graph.output.extend(onnx.ValueInfoProto(name=name) for name in inner)
    session, sums = runtime.InferenceSession(model.SerializeToString()), []
    # Batches of texts of equal length need no padding.
    order = np.argsort([len(tokenizer.encode(text)) for text in texts])
    for start in range(0, len(texts), 64):
        tokens = tokenizer.encode_batch([texts[at] for at in order[start : start + 64]])
        ids, mask = np.array([one.ids for one in tokens]), np.array([one.attention_mask for one in tokens])
        inputs = {"input_ids": ids, "attention_mask": mask, "token_type_ids": np.zeros_like(ids)}
        outputs = session.run([*inner, "last_hidden_state"][-layers:], inputs)
        sums.append(np.hstack([(mask[:, None].astype(np.float32) @ states)[:, 0] for states in outputs]))
    vectors = unit(np.concatenate(sums)[np.argsort(order)])
    return vectors[QUERIES:], vectors[:QUERIES]


def manuals(points: int, layers: int = 1) -> Rows:
    """Embeds random paragraphs of man pages. Every roff request that does not select a font ends a paragraph."""
    found = set()
    for page in unpack_debian(MANUALS, DATA / "manuals").glob("usr/share/man/man*/*.gz"):
        if not page.is_symlink():
            text = re.sub(r"(?m)^\.[BIR]{1,2} ", "", gzip.decompress(page.read_bytes()).decode(errors="replace"))
            text = re.sub(r"\\(f\(..|f.|\*?\(..|\*.|\[.*?]|s[-+]?\d|[&|^e])?", "", text)
            found |= {" ".join(words) for words in map(str.split, re.split(r"(?m)^[.'].*$", text)) if 8 <= len(words) < 120}
    random.Random(1).shuffle(paragraphs := sorted(found))
    return embed(paragraphs[: QUERIES + points], layers)


def sentences(points: int) -> Rows:
    """Embeds the definitions of Princeton's WordNet 3.0. Each follows a vertical bar, and is followed by examples in quotes."""
    files = sorted(unpack_debian(["wordnet-base"], DATA / "wordnet").glob("usr/share/wordnet/data.*"))
    texts = [line.partition("|")[2].partition('; "')[0].strip() for file in files for line in file.read_text().splitlines() if "|" in line]
    return embed([texts[at] for at in np.random.default_rng(1).permutation(len(texts))[: QUERIES + points]], 1)


@dataclasses.dataclass(frozen=True)
class DataSet:
    name: str
    metric: str
    points: int
    dimensions: int
    generate: Callable[[int], Rows]

    def path(self, array: str) -> pathlib.Path:
        return DATA / "sets" / f"{self.name}-{self.points}" / f"{array}.npy"

    def read(self, array: str) -> np.ndarray:
        return np.asarray(np.load(self.path(array)))

    def load_flags(self) -> list[object]:
        return ["--base", self.path("base"), "--metric", self.metric]

    def search_flags(self) -> list[object]:
        return ["--query", self.path("queries"), "--truth", self.path("neighbors")]

    def recall(self, found: list[list[int]]) -> float:
        truth = self.read("neighbors")[:, :10]
        return sum(len(set(rows[:10]) & set(true)) for rows, true in zip(found, truth.tolist(), strict=True)) / truth.size


SOURCES = {
    "fashion": DataSet("fashion-mnist", "euclid", 60_000, 784, fashion),
    "glove": DataSet("glove", "cosine", 395_000, 50, glove),
    "text": DataSet("text", "cosine", 100_000, 384, manuals),
    "wide-text": DataSet("wide-text", "cosine", 100_000, 1_536, lambda points: manuals(points, 4)),
    "sentences": DataSet("sentences", "cosine", 115_000, 384, sentences),
    "clustered": DataSet("clustered", "euclid", 1_000_000, 128, clustered),
    "wide-clustered": DataSet("wide-clustered", "cosine", 1_000_000, 768, wide_clustered),
}


def nearest(base: np.ndarray, queries: np.ndarray, metric: str) -> np.ndarray:
    """Returns the exact neighbors, with ties in the order of the rows. Distances in f32 select candidates, which are compared in f64."""
    count, step, found = min(NEIGHBORS + 50, len(base)), max(1, 100_000_000 // len(base)), []
    offsets = np.einsum("ij,ij->i", base, base) / 2 if metric == "euclid" else 0
    for some in np.split(queries, range(step, len(queries), step)):
        for query, products in zip(some.astype(np.float64), some @ base.T, strict=True):
            rows = np.argpartition(offsets - products, count - 1)[:count]
            exact = ((base[rows] - query) ** 2).sum(axis=1) if metric == "euclid" else -(base[rows] @ query)
            found.append(rows[np.lexsort((rows, exact))[:NEIGHBORS]])
    return np.array(found, np.uint32)


def prepare(key: str, points: int = 0) -> DataSet:
    """Returns a data set, or its first points. Only the synthetic ones can be larger than their usual size."""
    data = SOURCES[key]
    if points:
        data = dataclasses.replace(data, points=points if key.endswith("clustered") else min(points, data.points))
    if not (directory := data.path("base").parent).exists():
        print(f"Preparing {data.points:,} points of {data.name}", file=sys.stderr)
        base, queries = (np.ascontiguousarray(rows, "<f4") for rows in data.generate(data.points))
        if len(base) < data.points:
            raise SystemExit(f"{data.name} has only {len(base)} points")
        (partial := directory.with_suffix(".partial")).mkdir(parents=True, exist_ok=True)
        np.save(partial / "base", base)
        np.save(partial / "queries", queries[:QUERIES])
        np.save(partial / "neighbors", nearest(base, queries[:QUERIES], data.metric))
        partial.rename(directory)
    return data


if __name__ == "__main__":
    if len(sys.argv) not in (2, 3) or sys.argv[1] not in SOURCES:
        sys.exit(f"{__doc__}\nThe names are: {', '.join(SOURCES)}")
    print(prepare(sys.argv[1], *map(int, sys.argv[2:])).path("base").parent)
