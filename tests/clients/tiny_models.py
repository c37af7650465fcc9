"""Writes tiny_models.zip: tiny models with random weights, saved by Sentence Transformers, and the results that it computes.

"$(scripts/venv --name models benches/requirements-models.txt)" tests/clients/tiny_models.py
"""

import json
import pathlib
import shutil
import string
import tempfile
from typing import Any

import onnx
import tokenizers
import torch
import transformers
from model_samples import QUESTION, TEXTS
from sentence_transformers import CrossEncoder, SentenceTransformer
from sentence_transformers.sentence_transformer.modules import Dense, Normalize, Pooling, Transformer

SIZE = 8
#: Longer than the distances that MPNet tells apart, and shorter than the table of positions.
MAX_TOKENS = 150
INPUTS = [*TEXTS, "padding <pad> has no position"]


def save_encoder(folder: pathlib.Path, architecture: str, factory: Any = transformers.AutoModel, **more: int) -> str:
    special = {"bos_token": "<s>", "pad_token": "<pad>", "eos_token": "</s>", "unk_token": "<unk>"}
    pieces = [*special.values(), "▁", *string.ascii_lowercase]
    tokenizer = tokenizers.Tokenizer(tokenizers.models.Unigram([(piece, -1.0) for piece in pieces], unk_id=3))
    tokenizer.pre_tokenizer = tokenizers.pre_tokenizers.Metaspace()
    tokenizer.post_processor = tokenizers.processors.TemplateProcessing(
        "<s> $A </s>", "<s> $A </s> </s> $B </s>", [("<s>", 0), ("</s>", 2)]
    )
    transformers.PreTrainedTokenizerFast(tokenizer_object=tokenizer, model_max_length=MAX_TOKENS, **special).save_pretrained(folder)
    sizes = {
        "hidden_size": SIZE,
        "intermediate_size": SIZE,
        "num_hidden_layers": 2,
        "num_attention_heads": 2,
        "max_position_embeddings": 160,
    }
    config = transformers.AutoConfig.for_model(architecture, vocab_size=len(pieces), pad_token_id=1, **sizes, **more)
    model = factory.from_config(config)
    # The initial weights are too small for a mistake in the attention to change the result.
    for weights in model.parameters():
        weights.data += 0.3 * torch.randn_like(weights)
    model.save_pretrained(folder)
    return str(folder)


def export_onnx(encoder: torch.nn.Module, path: pathlib.Path) -> None:
    class States(torch.nn.Module):
        def __init__(self) -> None:
            super().__init__()
            self.encoder = encoder

        def forward(self, input_ids: torch.Tensor, attention_mask: torch.Tensor, position_ids: torch.Tensor) -> torch.Tensor:
            return self.encoder(input_ids, attention_mask=attention_mask, position_ids=position_ids, use_cache=False).last_hidden_state

    example = (torch.arange(5)[None], torch.ones(1, 5, dtype=torch.long), torch.arange(5)[None])
    exported = torch.onnx.export(States().eval(), example, dynamic_shapes=[{1: "tokens"}] * 3).model_proto
    # The metadata holds stack traces with the paths of this machine.
    for node in exported.graph.node:
        node.ClearField("metadata_props")
    path.parent.mkdir()
    onnx.save(exported, path, save_as_external_data=True, location="model.onnx_data", size_threshold=200)


def save_all(folder: pathlib.Path, scratch: pathlib.Path) -> None:
    def model(architecture: str, *modules: torch.nn.Module, **options: Any) -> SentenceTransformer:
        more = {"num_key_value_heads": 2, "head_dim": 4} if architecture == "qwen3" else {}
        encoder = Transformer(save_encoder(pathlib.Path(tempfile.mkdtemp(dir=scratch)), architecture, **more))
        return SentenceTransformer(modules=[encoder, *modules], **options)

    torch.manual_seed(1)
    modes = Pooling.POOLING_MODES[::-1]
    models = {name: model(name, Pooling(SIZE)) for name in ("bert", "roberta", "xlm-roberta", "mpnet")} | {
        "all-poolings": model("bert", Pooling(SIZE, modes)),
        "excluded-prompt": model("bert", Pooling(SIZE, modes, include_prompt=False), prompts={"query": "ask ", "document": "a passage "}),
        "default-prompt": model("bert", Pooling(SIZE), prompts={"topic": "topic "}, default_prompt_name="topic"),
        "truncated": model("bert", Pooling(SIZE), Normalize(), truncate_dim=5),
        "dense": model("bert", Pooling(SIZE, "cls"), Dense(SIZE, 12), Normalize(), Dense(12, 6, bias=False, activation_function=None)),
        "qwen3": model("qwen3", Pooling(SIZE, "lasttoken"), Normalize()),
    }
    vectors, scores = {}, {}
    for name, built in models.items():
        built.save(str(folder / name), create_model_card=False)
        saved = SentenceTransformer(str(folder / name))
        query, document = (saved.encode, saved.encode) if saved.default_prompt_name else (saved.encode_query, saved.encode_document)
        vectors[name] = {"query": query(QUESTION).tolist(), "passages": document(INPUTS, batch_size=1).tolist()}
    export_onnx(models["qwen3"][0].model, folder / "qwen3/onnx/model.onnx")
    for architecture in ("xlm-roberta", "mpnet"):
        name = f"{architecture}-reranker"
        encoder = save_encoder(scratch / name, architecture, transformers.AutoModelForSequenceClassification, num_labels=1)
        CrossEncoder(encoder).save(str(folder / name), create_model_card=False)
        pairs = [(QUESTION, text) for text in INPUTS if text]
        scores[name] = CrossEncoder(str(folder / name)).predict(pairs, activation_fn=torch.nn.Identity()).tolist()
    (folder / "expected.json").write_text(json.dumps({"question": QUESTION, "texts": INPUTS, "vectors": vectors, "scores": scores}))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as output, tempfile.TemporaryDirectory() as encoders:
        save_all(pathlib.Path(output), pathlib.Path(encoders))
        shutil.make_archive(str(pathlib.Path(__file__).with_suffix("")), "zip", output)
