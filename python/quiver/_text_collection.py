"""Finds or creates a collection for texts, and chooses the vectors of a text.

This follows `crates/commands/src/import/collection.rs` and `words.rs`. A test compares the results of both.
"""

import dataclasses
import math
from typing import Any

from qdrant_client import AsyncQdrantClient, QdrantClient
from qdrant_client.http.exceptions import UnexpectedResponse

from . import _languages
from ._calls import Call, Operation
from ._embedding import embed_texts
from ._errors import QuiverError, warn

BM25, DENSE, WORDS = "qdrant/bm25", "dense", "words"
FUZZY_FIELDS = ["text", "heading"]
# A usual passage has this many characters, and this many tokens for BM25. A script without spaces has more tokens.
PASSAGE_CHARS, PASSAGE_TOKENS, UNSPACED_FACTOR = 1000, 100, 5
CHARS_PER_TOKEN = 4

Model = dict[str, Any]


def is_bm25(model: str) -> bool:
    return model.lower() in (BM25, "bm25")


@dataclasses.dataclass(frozen=True)
class TextCollection:
    name: str
    # The model and the options of each vector that has them.
    models: dict[str, str]
    options: dict[str, Any]
    has_dense: bool
    indexed: set[str]
    # The vectors that are compared by cosine.
    cosine: set[str]
    # The entries of `inference_standby`.
    standby: dict[str, Any]
    # The payload fields of each vector that is not computed from `text`.
    fields: dict[str, list[str]]

    def check(self, offered: dict[str, Model], using: str | None = None) -> None:
        """Raises an error that says what to do if the server cannot embed a text for these vectors."""
        if not self.models:
            raise QuiverError(
                f"`{self.name}` cannot embed texts, because `metadata.inference_models` names no model for its vectors. "
                "`embed_texts` adds one."
            )
        if using is not None and using not in self.models | self.standby:
            raise QuiverError(f"`{self.name}` has no vector `{using}` with a model. `using` takes {' or '.join(self.models)}.")
        for vector, model in self.models.items():
            if using in (None, vector) and not is_bm25(model) and model.lower() not in offered:
                raise QuiverError(f"`{self.name}` needs the model `{model}`. {advice(model)}")

    def cosine_vector(self, using: str | None) -> str | None:
        """Returns the first vector of a text search that is compared by cosine."""
        searched = self.models if using is None else [self.standby.get(using, {}).get("replaced_by", using)]
        return next((vector for vector in searched if vector in self.cosine), None)

    def vectors(self, payload: dict[str, Any]) -> dict[str, Any]:
        """A model reads the heading and the text. A search by words also covers the title."""
        heading, title = string(payload, "heading"), string(payload, "title")
        vectors: dict[str, Any] = {}
        for vector, model in self.models.items():
            vectors[vector] = {"text": embedded(payload), "model": model}
            if is_bm25(model) and vector in self.options:
                vectors[vector]["text"] = f"{'' if title in heading else title}\n{embedded(payload)}"
            elif model.lower() == BM25:
                vectors[vector]["options"] = {"avg_len": PASSAGE_TOKENS}
        return vectors


def string(payload: dict[str, Any], key: str) -> str:
    return value if isinstance(value := payload.get(key), str) else ""


def embedded(payload: dict[str, Any]) -> str:
    return f"{string(payload, 'heading')}\n{payload['text']}".lstrip()


def advice(model: str) -> str:
    return f"The server does not run it. Pass it in `models` to `connect`, or start the server with `--model {model}`."


def offered_models() -> Operation[dict[str, Model]]:
    """Returns the server's models by their names in lowercase, in the order of its settings."""
    return {model["name"].lower(): model for model in (yield Call("GET", None, "/models"))["models"]}


def read(name: str) -> Operation[TextCollection]:
    info = yield Call("GET", name)
    params, metadata = info["config"]["params"], info["config"].get("metadata") or {}
    dense = params.get("vectors") or {}
    dense = {"": dense} if isinstance(dense.get("size"), int) else dense
    vectors = [*dense, *(params.get("sparse_vectors") or {})]
    models = {vector: model for vector, model in (metadata.get("inference_models") or {}).items() if vector in vectors and model}
    standby = metadata.get("inference_standby") or {}
    # A first model that is not searched yet has an entry without a partner.
    has_dense = any(standby.get(vector, {}).keys() != {"model"} for vector in dense)
    cosine = {vector for vector, params in dense.items() if params["distance"] == "Cosine"}
    options, indexed = metadata.get("inference_options") or {}, set(info["payload_schema"])
    return TextCollection(name, models, options, has_dense, indexed, cosine, standby, metadata.get("embedded_fields") or {})


def prepare(name: str, offered: dict[str, Model], wanted: str | None, languages: list[str]) -> Operation[TextCollection]:
    """Returns a collection that has the wanted model and languages, and whose models the server runs."""
    model = choose(offered, wanted)
    if (yield Call("GET", name, "/exists"))["exists"]:
        collection = yield from read(name)
    else:
        collection = yield from create(name, model, languages or [_languages.ENGLISH])
    collection.check(offered)
    check_languages(collection, languages)
    if model and not collection.has_dense and any(map(is_bm25, collection.models.values())):
        if wanted:
            return (yield from add_model(collection, model))
        warn(f"`{name}` is searched only by words. To search by meaning too, call `embed_texts` with model={model['name']!r}.")
    # A program that names the old model keeps working after a switch.
    replaced = [entry["model"] for entry in collection.standby.values() if "replaced_by" in entry]
    if model and wanted and wanted.lower() not in map(str.lower, [*collection.models.values(), *replaced]):
        raise QuiverError(f"`{name}` has no vector for `{wanted}`. Leave out `model`, or change the model with `embed_texts`.")
    return collection


def choose(offered: dict[str, Model], wanted: str | None) -> Model | None:
    """Returns the wanted model, or else the server's first one for text. None stands for words alone."""
    if not wanted:
        return next((model for model in offered.values() if model["kind"] == "text"), None)
    if is_bm25(wanted):
        return None
    if wanted.lower() not in offered:
        raise QuiverError(f"There is no model `{wanted}`. {advice(wanted)}")
    if offered[wanted.lower()]["kind"] != "text":
        raise QuiverError(f"`{wanted}` does not embed texts.")
    return offered[wanted.lower()]


def check_languages(collection: TextCollection, languages: list[str]) -> None:
    """Stored words and queries must have the same stemmers, so the languages of a collection cannot change."""
    options = [collection.options.get(vector, {}) for vector, model in collection.models.items() if is_bm25(model)]
    own = _languages.names(options[0].get("language") or _languages.ENGLISH) if options else []
    if not set(languages) <= set(own):
        state = f"set up for {', '.join(own)}" if own else "not searched by words"
        raise QuiverError(f"`{collection.name}` is {state}. Leave out `language`, or use a new collection.")


def create(name: str, model: Model | None, languages: list[str]) -> Operation[TextCollection]:
    chars = min(PASSAGE_CHARS, CHARS_PER_TOKEN * ((model or {}).get("max_tokens") or PASSAGE_CHARS))
    factor = UNSPACED_FACTOR if languages[0] in _languages.UNSPACED else 1
    options = {
        "tokenizer": "multilingual",
        "keep_numbers": True,
        "ascii_folding": True,
        "language": languages if len(languages) > 1 else languages[0],
        "avg_len": math.ceil(factor * PASSAGE_TOKENS * chars / PASSAGE_CHARS),
        "fuzzy": {"fields": FUZZY_FIELDS},
    }
    models = {WORDS: BM25} | ({DENSE: model["name"]} if model else {})
    settings = {
        "vectors": {DENSE: dense_params(model)} if model else {},
        "sparse_vectors": {WORDS: {"modifier": "idf"}},
        "metadata": {"inference_models": models, "inference_options": {WORDS: options}, "import": {"fit_passages": True}},
    }
    try:
        yield Call("PUT", name, "", settings)
    except UnexpectedResponse as error:
        # Another client may have been faster.
        if error.status_code != 409:
            raise
    collection = yield from read(name)
    schema = {"type": "text", "tokenizer": "multilingual" if _languages.UNSPACED & set(languages) else "word", "ascii_folding": True}
    for field in FUZZY_FIELDS:
        if field not in collection.indexed:
            yield Call("PUT", name, "/index", {"field_name": field, "field_schema": schema}, wait=True)
    return collection


def add_model(collection: TextCollection, model: Model) -> Operation[TextCollection]:
    """The stored texts get the vector first. Otherwise the few that have one would rank first for every query."""

    def embed(client: QdrantClient | AsyncQdrantClient) -> str | None:
        try:
            embed_texts(client, collection.name, model["name"], text="text", flags=["--force"])
        except QuiverError as error:
            return str(error)
        return None

    dense_params(model)
    failure = yield embed
    collection = yield from read(collection.name)
    if not collection.has_dense:
        warn(f"`{collection.name}` is still searched only by words. Call `embed_texts` to complete its vectors. {failure}")
    return collection


def dense_params(model: Model) -> dict[str, Any]:
    if not model.get("size"):
        raise QuiverError(f"`{model['name']}` cannot be used: {model.get('error') or 'its endpoint has not responded'}.")
    return {"size": model["size"], "distance": "Cosine"}
