"""Adds texts to a collection."""

import json
import uuid
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from pydantic_core import to_jsonable_python
from qdrant_client import AsyncQdrantClient, QdrantClient

from . import _languages
from ._calls import Call, Operation, run, run_async
from ._errors import warn
from ._text_collection import Model, embedded, is_bm25, offered_models, prepare, read
from ._where import plain

Id = int | str
Payload = dict[str, Any]
Metadata = Mapping[str, Any] | Iterable[Mapping[str, Any] | None]

# Changing this would give stored texts new IDs, so that adding them again would double them.
NAMESPACE = uuid.UUID("0d3c5e0a-6f0b-4c56-9a57-7f1e2b8c41d9")
# `quiver import` may delete a point that has the field `_import`.
RESERVED = ("text", "_import")
ID_BYTES_MAX = 1024
# A request has fewer points if a model has to embed them.
BATCH, BATCH_EMBEDDED, BATCH_BYTES = 256, 32, 2 << 20
# No text with more characters than this for each token of a model fits, so the rest need not be counted.
CHARS_PER_TOKEN_MAX = 64


def add_texts(
    client: QdrantClient,
    collection: str,
    texts: str | Iterable[str],
    *,
    metadata: Metadata | None = None,
    ids: Id | Iterable[Id | uuid.UUID] | None = None,
    model: str | None = None,
    language: str | Sequence[str] | None = None,
) -> list[Id]:
    """Stores each text as one point, and returns the IDs. Creates the collection if necessary, in the same way as `quiver import`.

    Args:
        metadata: A dictionary for each text, or one dictionary for all of them.
        ids: An integer or a string for each text. A text replaces the point with its ID. By default, the ID is derived from the
            text and its metadata, so adding the same again changes nothing.
        model: The embedding model of a collection that has none yet, with which its stored texts are then embedded too. A new collection
            defaults to the server's first model for text. With "bm25", or if the server has no model, it is searched by words alone.
        language: The languages of a new collection, such as "german" or ["de", "en"]. The default is English.

    Raises:
        QuiverError: The collection cannot embed texts, has another model or language, or needs a model that the server does not run.
    """
    return run(client, adding(collection, points(texts, metadata, ids), model, _languages.parse(language)))


async def add_texts_async(
    client: AsyncQdrantClient,
    collection: str,
    texts: str | Iterable[str],
    *,
    metadata: Metadata | None = None,
    ids: Id | Iterable[Id | uuid.UUID] | None = None,
    model: str | None = None,
    language: str | Sequence[str] | None = None,
) -> list[Id]:
    """Works like `add_texts`, but with the asynchronous client."""
    return await run_async(client, adding(collection, points(texts, metadata, ids), model, _languages.parse(language)))


def points(texts: str | Iterable[str], metadata: Metadata | None, ids: Id | Iterable[Id | uuid.UUID] | None) -> list[tuple[Id, Payload]]:
    """Checks all input before anything is written."""
    if isinstance(texts, Mapping):
        raise TypeError("`texts` takes a string or a list of strings. Pass their IDs as `ids`.")
    texts = [texts] if isinstance(texts, str) else list(texts)
    fields = [metadata] * len(texts) if metadata is None or isinstance(metadata, Mapping) else list(metadata)
    given = None if ids is None else [checked_id(one) for one in (ids if isinstance(ids, Iterable) and not isinstance(ids, str) else [ids])]
    for name, values in [("metadata", fields), ("ids", given)]:
        if values is not None and len(values) != len(texts):
            raise ValueError(f"`texts` and `{name}` must have the same length, but have {len(texts)} and {len(values)}.")
    if given and len(set(given)) < len(given):
        raise ValueError("`ids` has the same ID more than once.")
    contents = [content(at, text, fields[at]) for at, text in enumerate(texts)]
    return [(given[at] if given else str(uuid.uuid5(NAMESPACE, one)), json.loads(one)) for at, one in enumerate(contents)]


def content(at: int, text: str, fields: Mapping[str, Any] | None) -> str:
    """Returns the payload as JSON in a canonical form."""
    if not isinstance(text, str):
        raise TypeError(f"texts[{at}] must be a string, not {type(text).__name__}.")
    if not text.strip():
        raise ValueError(f"texts[{at}] is empty.")
    if not isinstance(fields, Mapping | None):
        raise TypeError(f"metadata[{at}] must be a dictionary, not {type(fields).__name__}.")
    for name in RESERVED:
        if name in (fields or {}):
            raise ValueError(f"The metadata of texts[{at}] has the reserved field `{name}`. Give that field another name.")
    try:
        return json.dumps({**(fields or {}), "text": text}, sort_keys=True, allow_nan=False, default=jsonable)
    except (TypeError, ValueError) as error:
        raise ValueError(f"The metadata of texts[{at}] cannot be stored as JSON: {error}") from None


def jsonable(value: Any) -> Any:
    if isinstance(value, set | frozenset):
        # The order of a set differs between processes, and so would the ID.
        return sorted(value, key=repr)
    return plain(value) if hasattr(value, "tolist") else to_jsonable_python(value)


def checked_id(given: Any) -> Id:
    value = str(given) if isinstance(given, uuid.UUID) else plain(given)
    if type(value) is int and 0 <= value < 1 << 64 or isinstance(value, str) and 0 < len(value.encode()) <= ID_BYTES_MAX:
        return value
    raise ValueError(f"The ID {given!r} is neither an unsigned 64-bit integer nor a string of 1 to {ID_BYTES_MAX} bytes.")


def adding(name: str, points: list[tuple[Id, Payload]], model: str | None, languages: list[str]) -> Operation[list[Id]]:
    offered = yield from offered_models()
    collection = yield from prepare(name, offered, model, languages)
    embedding = [offered[model.lower()] for model in collection.models.values() if not is_bm25(model)]
    narrowest = min((model for model in embedding if model.get("max_tokens")), key=lambda model: model["max_tokens"], default=None)
    too_long = 0
    for batch in batches(points, BATCH_EMBEDDED if embedding else BATCH):
        if narrowest:
            too_long += yield from count_too_long(narrowest, [embedded(payload) for _, payload in batch])
        body = [{"id": key, "vector": collection.vectors(payload), "payload": payload} for key, payload in batch]
        yield Call("PUT", name, "/points", {"points": body}, wait=True)
    # The server computes a vector that was added meanwhile only if it has replaced another one.
    now = yield from read(name)
    if now.models.keys() - collection.models.keys() - {entry.get("replaced_by") for entry in now.standby.values()}:
        return (yield from adding(name, points, None, []))
    if narrowest and too_long:
        warn(
            f"`{narrowest['name']}` reads only the first {narrowest['max_tokens']} tokens of a text, which cuts off {too_long} of these "
            f"{len(points)}. Split long texts, or use `import_files`, so that semantic search covers the whole text."
        )
    return [key for key, _ in points]


def batches(points: list[tuple[Id, Payload]], count_max: int) -> Iterable[list[tuple[Id, Payload]]]:
    start = size = 0
    for end, (_, payload) in enumerate(points, 1):
        size += len(json.dumps(payload))
        if end - start == count_max or size >= BATCH_BYTES or end == len(points):
            yield points[start:end]
            start, size = end, 0


def count_too_long(model: Model, texts: list[str]) -> Operation[int]:
    beginnings = [text[: model["max_tokens"] * CHARS_PER_TOKEN_MAX] for text in texts]
    counted = yield Call("POST", None, "/models/tokens", {"model": model["name"], "texts": beginnings})
    return sum(tokens > model["max_tokens"] for tokens in counted["tokens"])
