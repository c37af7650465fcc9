"""Searches a collection by text, in the same way as `quiver search`."""

from typing import Any

from pydantic import BaseModel
from qdrant_client import AsyncQdrantClient, QdrantClient, models
from qdrant_client.http.exceptions import UnexpectedResponse

from ._calls import Call, Operation, run, run_async
from ._errors import QuiverError
from ._requests import dump, fields
from ._text_collection import advice, offered_models, read
from ._where import Where, translate

# A reranker chooses from this many passages, unless more are wanted.
CANDIDATES_MIN = 20
# This is how long the Qdrant client waits for a REST response by default.
TIMEOUT_SECONDS = 5


class Passage(BaseModel):
    """A text that was found. `metadata` has the other fields of its payload, and a greater `score` is better."""

    id: int | str
    text: str
    metadata: dict[str, Any]
    score: float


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
) -> list[Passage]:
    """Returns the passages that match best by their words, and also by their meaning if the collection has an embedding model.

    Args:
        where: Conditions on the metadata, such as `{"author": "Austen", "year": {"$gte": 1815}}`.
        filter: A filter of the Qdrant client. It applies in addition to `where`.
        using: The only vector to search, such as "words" or "dense".
        reranker: A model of the server that reorders the best 20 passages.

    Raises:
        QuiverError: The collection does not exist, cannot embed texts, or needs a model that the server does not run.
    """
    return run(client, searching(client, collection, query, limit, conditions(where, filter), using, reranker))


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
) -> list[Passage]:
    """Works like `search_texts`, but with the asynchronous client."""
    return await run_async(client, searching(client, collection, query, limit, conditions(where, filter), using, reranker))


def conditions(where: Where | None, filter: models.Filter | None) -> dict[str, Any] | None:
    if not isinstance(filter, models.Filter | None):
        raise TypeError("`filter` takes a `models.Filter`. Pass a dictionary such as {'year': 1815} as `where`.")
    parts = ([] if where is None else [translate(where)]) + ([] if filter is None else [dump(filter)])
    return {"must": parts} if parts else None


def searching(
    client: QdrantClient | AsyncQdrantClient,
    name: str,
    query: str,
    limit: int,
    filter: dict[str, Any] | None,
    using: str | None,
    reranker: str | None,
) -> Operation[list[Passage]]:
    if not isinstance(query, str):
        raise TypeError(f"The query must be a string, not {type(query).__name__}.")
    if not query.strip():
        raise ValueError("The query is empty.")
    if limit < 1:
        raise ValueError("`limit` must be at least 1.")
    body = fields(query={"text": query}, using=using, filter=filter)
    if reranker:
        # With half of the client's time, a slow reranker is skipped and the search still succeeds.
        timeout_ms = int(500 * (client.init_options.get("timeout") or TIMEOUT_SECONDS))
        options = {"field": ["title", "heading", "text"], "rank_weight": 3, "timeout_ms": timeout_ms}
        body = {"prefetch": body | {"limit": max(limit, CANDIDATES_MIN)}, "query": {"text": query, "model": reranker, "options": options}}
    try:
        found = yield Call("POST", name, "/points/query", body | {"limit": limit, "with_payload": {"exclude": ["_import"]}})
    except UnexpectedResponse as error:
        if error.status_code in (400, 404, 500):
            yield from explain(name, using, reranker)
        raise
    return [passage(point) for point in found["points"]]


def explain(name: str, using: str | None, reranker: str | None) -> Operation[None]:
    """Raises a clearer error than the server's if it finds the cause. Looking only after a failure keeps a search to one request."""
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


def passage(point: dict[str, Any]) -> Passage:
    metadata = point.get("payload") or {}
    text = metadata.pop("text") if isinstance(metadata.get("text"), str) else ""
    return Passage(id=point["id"], text=text, metadata=metadata, score=point["score"])
