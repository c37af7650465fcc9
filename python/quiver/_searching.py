"""Searches a collection by text, in the same way as `quiver search`."""

import contextlib
import dataclasses
import math
import time
from collections.abc import Set
from typing import Any

from pydantic import BaseModel
from qdrant_client import AsyncQdrantClient, QdrantClient, models
from qdrant_client.http.exceptions import UnexpectedResponse

from ._calls import CACHE, Call, Operation, run, run_async
from ._errors import QuiverError
from ._requests import dump, fields
from ._text_collection import TextCollection, advice, offered_models, read
from ._where import Where, has_dots, translate

# A reranker chooses from this many passages, unless more are wanted.
CANDIDATES_MIN = 20
# This is how long the Qdrant client waits for a REST response by default.
TIMEOUT_SECONDS = 5
# A client's searches use the settings of a collection for this long before they read them again.
SETTINGS_SECONDS = 5
# A point without the embedded fields shows the first of these, as in `quiver embed`.
TEXT_FIELDS = ("text", "page_content", "content", "document", "body", "passage", "abstract", "description")


class Passage(BaseModel):
    """A text that was found. `metadata` has the other fields of its payload, and a greater `score` is better.

    `score` may only reflect the rank. `similarity` is the cosine similarity to the query, if an embedding model was searched.
    """

    id: int | str
    text: str
    metadata: dict[str, Any]
    score: float
    similarity: float | None = None


@dataclasses.dataclass(frozen=True)
class Search:
    name: str
    query: str
    limit: int
    where: Where | None
    filter: models.Filter | None
    using: str | None
    reranker: str | None
    min_similarity: float | None


def search_texts(
    client: QdrantClient,
    collection: str,
    query: str,
    *,
    limit: int = 5,
    where: Where | None = None,
    filter: models.Filter | None = None,
    using: str | None = None,
    reranker: str | None = None,
    min_similarity: float | None = None,
) -> list[Passage]:
    """Returns the passages that match best by their words, and also by their meaning if the collection has an embedding model.

    Args:
        where: Conditions on the metadata, such as `{"author": "Austen", "year": {"$gte": 1815}}`.
        filter: A filter of the Qdrant client. It applies in addition to `where`.
        using: The only vector to search, such as "words" or "dense".
        reranker: A model of the server that reorders the best 20 passages.
        min_similarity: Leaves out the passages with a lower `similarity`. A good value depends on the model.

    Raises:
        QuiverError: The collection does not exist, cannot embed texts, or needs a model that the server does not run.
    """
    return run(client, searching(client, Search(collection, query, limit, where, filter, using, reranker, min_similarity)))


async def search_texts_async(
    client: AsyncQdrantClient,
    collection: str,
    query: str,
    *,
    limit: int = 5,
    where: Where | None = None,
    filter: models.Filter | None = None,
    using: str | None = None,
    reranker: str | None = None,
    min_similarity: float | None = None,
) -> list[Passage]:
    """Works like `search_texts`, but with the asynchronous client."""
    return await run_async(client, searching(client, Search(collection, query, limit, where, filter, using, reranker, min_similarity)))


def conditions(search: Search, indexed: Set[str] = frozenset()) -> list[dict[str, Any]]:
    if not isinstance(search.filter, models.Filter | None):
        raise TypeError("`filter` takes a `models.Filter`. Pass a dictionary such as {'year': 1815} as `where`.")
    return ([] if search.where is None else [translate(search.where, indexed)]) + ([] if search.filter is None else [dump(search.filter)])


def searching(client: QdrantClient | AsyncQdrantClient, search: Search) -> Operation[list[Passage]]:
    name, query, limit, using, reranker, must = search.name, search.query, search.limit, search.using, search.reranker, conditions(search)
    if not isinstance(query, str):
        raise TypeError(f"The query must be a string, not {type(query).__name__}.")
    if not query.strip():
        raise ValueError("The query is empty.")
    if limit < 1:
        raise ValueError("`limit` must be at least 1.")
    seconds = 0 if search.where and has_dots(search.where) else SETTINGS_SECONDS
    collection, text_fields = (yield from settings(client, name, seconds)), ["text"]
    if collection:
        must = conditions(search, collection.indexed)
        text_fields = collection.fields.get(next(iter(collection.models), "") if using is None else using, text_fields)
    body = fields(query={"text": query}, using=using, filter={"must": must} if must else None)
    if reranker:
        # With half of the client's time, a slow reranker is skipped and the search still succeeds.
        timeout_ms = int(500 * (client.init_options.get("timeout") or TIMEOUT_SECONDS))
        paths = [".".join(key if key.isidentifier() else f'"{key}"' for key in field.split(".")) for field in text_fields]
        options = {"field": ["title", "heading", *paths], "rank_weight": 3, "timeout_ms": timeout_ms}
        body = {"prefetch": body | {"limit": max(limit, CANDIDATES_MIN)}, "query": {"text": query, "model": reranker, "options": options}}
    try:
        found = yield Call("POST", name, "/points/query", body | {"limit": limit, "with_payload": {"exclude": ["_import"]}})
    except UnexpectedResponse as error:
        if error.status_code in (400, 404, 500):
            yield from explain(name, using, reranker)
        raise
    similarities = yield from compare(client, search, must, [point["id"] for point in found["points"]])
    passages, least = [passage(point, text_fields, similarities.get(point["id"])) for point in found["points"]], search.min_similarity
    return [one for one in passages if least is None or (one.similarity is not None and one.similarity >= least)]


def settings(client: QdrantClient | AsyncQdrantClient, name: str, seconds: float) -> Operation[TextCollection | None]:
    """Returns settings that are at most this old. A search must also work for a client that may not read them."""
    known: dict[str, tuple[float, TextCollection | None]] = vars(client).setdefault(CACHE, {})
    read_at, collection = known.get(name, (-math.inf, None))
    if time.monotonic() - read_at >= seconds:
        read_at, collection = time.monotonic(), None
        with contextlib.suppress(Exception):
            collection = yield from read(name)
        known[name] = (read_at, collection)
    return collection


def compare(
    client: QdrantClient | AsyncQdrantClient, search: Search, must: list[dict[str, Any]], ids: list[int | str]
) -> Operation[dict[int | str, float]]:
    """Returns the cosine similarity of each point. The server has cached the query's vector."""
    is_required = search.min_similarity is not None
    # The second attempt reads the settings again, because the collection's vectors may have changed.
    for seconds in (SETTINGS_SECONDS, 0) if ids else ():
        collection = yield from settings(client, search.name, seconds)
        vector = collection.cosine_vector(search.using) if collection else None
        if collection and vector is not None:
            # Without a model, a text for the unnamed vector would be searched in all vectors.
            query = fields(text=search.query, model=None if vector else collection.models.get(vector))
            body = {"query": query, "using": vector, "filter": {"must": [*must, {"has_id": ids}]}, "limit": len(ids)}
            try:
                return {point["id"]: point["score"] for point in (yield Call("POST", search.name, "/points/query", body))["points"]}
            except Exception as error:
                if isinstance(error, UnexpectedResponse) and error.status_code == 400:
                    continue
                if is_required:
                    raise
        if not is_required:
            break
    if ids and is_required:
        raise QuiverError(f"`min_similarity` needs a search of a cosine vector with a model. `embed_texts` can add one to `{search.name}`.")
    return {}


def explain(name: str, using: str | None, reranker: str | None) -> Operation[None]:
    """Raises a clearer error than the server's if it finds the cause."""
    try:
        if not (yield Call("GET", name, "/exists"))["exists"]:
            raise QuiverError(f"There is no collection `{name}`. `add_texts` and `import_files` create one.")
        offered = yield from offered_models()
        (yield from read(name)).check(offered, using)
        if reranker and reranker.lower() not in offered:
            raise QuiverError(f"There is no reranker `{reranker}`. {advice(reranker)}")
    except UnexpectedResponse:
        # The client may lack the right to read these settings.
        return
    except QuiverError as error:
        raise error from None


def passage(point: dict[str, Any], text_fields: list[str], similarity: float | None) -> Passage:
    metadata = point.get("payload") or {}
    texts = [text for field in text_fields if (text := find_text(metadata, field))]
    text = "\n\n".join(texts) or next(filter(None, (find_text(metadata, field) for field in TEXT_FIELDS)), "")
    if metadata.get("text") == text:
        del metadata["text"]
    return Passage(id=point["id"], text=text, metadata=metadata, score=point["score"], similarity=similarity)


def find_text(value: Any, path: str) -> str:
    """Returns the string at a path such as `doc.body`, in which a dot may also be part of a key."""
    if not isinstance(value, dict):
        return ""
    if isinstance(text := value.get(path), str):
        return text
    inner = (find_text(value.get(path[:at]), path[at + 1 :]) for at, char in enumerate(path) if char == ".")
    return next(filter(None, inner), "")
