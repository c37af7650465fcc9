"""Text embeddings: paragraphs of Debian's manual pages, and their vectors by all-MiniLM-L6-v2."""

import gzip
import pathlib
import random
import re

import debian
import numpy as np
import onnx
import onnxruntime
from huggingface_hub import hf_hub_download
from tokenizers import Tokenizer

PACKAGES = ["manpages", "manpages-dev", "perl-doc", "libssl-doc", "git-man", "tcl8.6-doc", "tk8.6-doc", "ncurses-doc", "libx11-doc"]
MODEL = "Xenova/all-MiniLM-L6-v2"
WORDS = range(8, 120)
BATCH, TOKENS_MAX = 64, 256
# The three layers before the last, as the model's file names what they give.
INNER_LAYERS = [f"/encoder/layer.{layer}/output/LayerNorm/Add_1_output_0" for layer in (2, 3, 4)]

# Of roff: requests that only choose a font, escapes, and all other requests, which end a paragraph.
FONT = re.compile(r"(?m)^\.[BIR]{1,2} ")
ESCAPE = re.compile(r"\\(f\(..|f.|\*?\(..|\*.|\[.*?]|s[-+]?\d|[&|^e])?")
REQUEST = re.compile(r"(?m)^[.'].*$")


def paragraphs(folder: pathlib.Path, count: int) -> list[str]:
    """So many different ones, at random. The first are the same however many there are."""
    debian.unpack(PACKAGES, folder)
    found = set()
    for page in folder.glob("usr/share/man/man*/*.gz"):
        if not page.is_symlink():
            text = ESCAPE.sub("", FONT.sub("", gzip.decompress(page.read_bytes()).decode(errors="replace")))
            found |= {" ".join(words) for words in map(str.split, REQUEST.split(text)) if len(words) in WORDS}
    if len(found) < count:
        raise SystemExit(f"the manual pages have {len(found)} paragraphs, not {count}")
    shuffled = sorted(found)
    random.Random(1).shuffle(shuffled)
    return shuffled[:count]


def embed(texts: list[str]) -> np.ndarray:
    """Per text and for each of the last four layers the sum over the tokens. The last has the direction of the model's own vector."""
    tokenizer = Tokenizer.from_file(hf_hub_download(MODEL, "tokenizer.json"))
    tokenizer.enable_truncation(TOKENS_MAX)
    tokenizer.enable_padding()
    model = onnx.load(hf_hub_download(MODEL, "onnx/model.onnx"))
    model.graph.output.extend(onnx.ValueInfoProto(name=name) for name in INNER_LAYERS)
    session = onnxruntime.InferenceSession(model.SerializeToString())
    # Texts of equal length need no padding.
    order = np.argsort([len(tokenizer.encode(text)) for text in texts])
    sums = []
    for start in range(0, len(texts), BATCH):
        tokens = tokenizer.encode_batch([texts[at] for at in order[start : start + BATCH]])
        ids, mask = np.array([one.ids for one in tokens]), np.array([one.attention_mask for one in tokens])
        inputs = {"input_ids": ids, "attention_mask": mask, "token_type_ids": np.zeros_like(ids)}
        layers = session.run([*INNER_LAYERS, "last_hidden_state"], inputs)
        sums.append(np.concatenate([mask[:, None].astype(np.float32) @ states for states in layers], axis=1))
    return np.concatenate(sums)[np.argsort(order)]


def vectors(folder: pathlib.Path, count: int, layers: int) -> np.ndarray:
    """Of so many paragraphs, with so many of the last layers side by side; of length 1. What the model computes is kept in the folder."""
    path = folder / f"layers-{count}.npy"
    if not path.exists():
        np.save(folder / "layers.npy", embed(paragraphs(folder, count)))
        (folder / "layers.npy").rename(path)
    joined = np.load(path)[:, -layers:].reshape(count, -1)
    return joined / np.linalg.norm(joined, axis=1, keepdims=True)
