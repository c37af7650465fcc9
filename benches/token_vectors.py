"""Encodes judged documents and questions with ColBERT, for the benchmark `late_interaction`.

    scripts/bench token_vectors DIRECTORY

The directory has documents.jsonl and queries.jsonl, as for the benchmark `relevance`. A thousand abstracts take about ten CPU minutes.
"""

import json
import pathlib
import string

import numpy as np
import torch  # type: ignore[import-not-found]
from harness import cli
from harness.tokens import ENCODED, Documents
from huggingface_hub import hf_hub_download
from safetensors.torch import load_file  # type: ignore[import-not-found]
from transformers import AutoModel, AutoTokenizer  # type: ignore[import-not-found]

MODEL = "colbert-ir/colbertv2.0"
QUERY_TOKENS, DOCUMENT_TOKENS_MAX = 32, 180


class Encoder:
    """Follows section 3.2 of the ColBERT paper (Khattab and Zaharia, 2020)."""

    def __init__(self) -> None:
        self.tokenizer, self.bert = AutoTokenizer.from_pretrained(MODEL), AutoModel.from_pretrained(MODEL).eval()
        self.projection = load_file(hf_hub_download(MODEL, "model.safetensors"))["linear.weight"]
        self.punctuation = set(self.tokenizer.convert_tokens_to_ids(list(string.punctuation)))

    def ids(self, text: str, marker: str, count_max: int) -> list[int]:
        first, *rest = self.tokenizer(text, truncation=True, max_length=count_max - 1)["input_ids"]
        return [first, self.tokenizer.convert_tokens_to_ids(marker), *rest]

    def vectors(self, ids: list[int], attended: int) -> np.ndarray:
        mask = torch.arange(len(ids))[None] < attended
        states = self.bert(input_ids=torch.tensor([ids]), attention_mask=mask.long()).last_hidden_state[0]
        return np.asarray(torch.nn.functional.normalize(states @ self.projection.T, dim=1))

    def query(self, text: str) -> np.ndarray:
        ids = self.ids(text, "[unused0]", QUERY_TOKENS)
        return self.vectors(ids + [self.tokenizer.mask_token_id] * (QUERY_TOKENS - len(ids)), len(ids))

    def document(self, text: str) -> np.ndarray:
        ids = self.ids(text, "[unused1]", DOCUMENT_TOKENS_MAX)
        return np.compress([token not in self.punctuation for token in ids], self.vectors(ids, len(ids)), axis=0)


def main() -> None:
    parser = cli.Parser(__doc__)
    parser.add_argument("directory", type=pathlib.Path)
    directory, encoder = parser.parse_args().directory, Encoder()
    torch.set_grad_enabled(False)
    ENCODED.mkdir(parents=True, exist_ok=True)
    for name, encode in [("queries", encoder.query), ("documents", encoder.document)]:
        records = map(json.loads, (directory / f"{name}.jsonl").read_text().splitlines())
        Documents.of([encode(record["text"]) for record in records]).save(ENCODED / f"{name}.npz")


if __name__ == "__main__":
    main()
