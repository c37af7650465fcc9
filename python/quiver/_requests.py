"""Requests with fields that the Qdrant client cannot send or would drop. They use the client's own REST connection."""

from collections.abc import Sequence
from typing import Any

from pydantic import BaseModel
from qdrant_client import QdrantClient, models
from qdrant_client.http.exceptions import UnexpectedResponse

from ._errors import ConditionFailed
from ._models import Highlight, QueryResult, Stats, VersionedRecord


class Response(BaseModel):
    result: Any


def fields(**values: Any) -> dict[str, Any]:
    """Returns a JSON object of the values that are not None."""
    return {name: dump(value) if isinstance(value, BaseModel) else value for name, value in values.items() if value is not None}


def dump(model: BaseModel) -> dict[str, Any]:
    return model.model_dump(mode="json", by_alias=True, exclude_unset=True, exclude_none=True)


def send(client: QdrantClient, method: str, collection: str, path: str, body: dict[str, Any], **params: Any) -> Any:
    if not isinstance(client, QdrantClient):
        raise TypeError("This function needs a synchronous QdrantClient. Create one for the same directory or server.")
    return client.http.client.request(
        type_=Response, method=method, url="/collections/{name}" + path, path_params={"name": collection}, params=params, json=body
    ).result


def set_expiry(
    client: QdrantClient, collection: str, *, ttl_seconds: int | None = None, ttl_key: str | None = None, expires_at_key: str | None = None
) -> None:
    """Replaces the expiry rules of a collection. Without any rule, points no longer expire."""
    rules = fields(ttl_seconds=ttl_seconds, ttl_key=ttl_key, expires_at_key=expires_at_key)
    send(client, "PATCH", collection, "", {"expiry_config": rules})


def retrieve_versioned(
    client: QdrantClient, collection: str, ids: Sequence[models.ExtendedPointId], *, with_vectors: bool = False
) -> list[VersionedRecord]:
    """Returns points with their payloads and the versions that `write_if` compares."""
    body = dump(models.PointRequest.model_validate({"ids": ids, "with_payload": True, "with_vector": with_vectors}))
    return [VersionedRecord(**point) for point in send(client, "POST", collection, "/points", body | {"with_version": True})]


def write_if(
    client: QdrantClient,
    collection: str,
    operation: models.PointStruct | models.UpdateOperation,
    *,
    version: int | None = None,
    exists: bool | None = None,
    filter: models.Filter | None = None,
) -> int:
    """Upserts a point, or applies an operation to one point, and returns the new version.

    Raises:
        ConditionFailed: The stored point does not meet the condition.
    """
    condition = fields(version=version, exists=exists, filter=filter)
    if not condition:
        raise ValueError("A conditional write needs `version`, `exists` or `filter`.")
    if isinstance(operation, models.PointStruct):
        operation = models.UpsertOperation(upsert=models.PointsList(points=[operation]))
    operations = [{kind: body | {"only_if": condition}} for kind, body in dump(operation).items()]
    try:
        (result,) = send(client, "POST", collection, "/points/batch", {"operations": operations}, wait="true")
    except UnexpectedResponse as error:
        if error.status_code == 409:
            raise ConditionFailed(error.structured()["status"]["error"]) from None
        raise
    return int(result["operation_id"])


def count_distinct(client: QdrantClient, collection: str, key: str, *, filter: models.Filter | None = None) -> int:
    """Counts the distinct values of a field, which needs a payload index that supports facets."""
    return int(send(client, "POST", collection, "/points/count", fields(distinct=key, filter=filter))["count"])


def stats(client: QdrantClient, collection: str, key: str, *, interval: float | None = None, filter: models.Filter | None = None) -> Stats:
    """Describes a field, which needs a payload index that supports ranges. `interval` adds a histogram with buckets that wide."""
    body = fields(stats=fields(key=key, interval=interval), filter=filter)
    return Stats(**send(client, "POST", collection, "/points/count", body)["stats"])


def copy_collection(
    client: QdrantClient, source: str, target: str, changes: models.CreateCollection | None = None, *, timeout: int = 3600
) -> None:
    """Copies a collection, with `changes` to its settings. If both names are the same, the copy replaces the source."""
    send(client, "PUT", target, "", (dump(changes) if changes else {}) | {"init_from": {"collection": source}}, timeout=timeout)


def fork_collection(
    client: QdrantClient, source: str, target: str, changes: models.CreateCollection | None = None, *, timeout: int = 3600
) -> None:
    """Creates an independent collection that starts with the points and indexes of `source`. The server needs an archive.

    `changes` cannot affect the sharding, or the names, sizes, distances and datatypes of the vectors. Use `copy_collection` for that.
    """
    body = (dump(changes) if changes else {}) | {"init_from": {"collection": source, "fork": True}}
    send(client, "PUT", target, "", body, timeout=timeout)


def set_offload_after(client: QdrantClient, collection: str, seconds: int) -> None:
    """Sets the idle time after which the shards of a collection move to the server's archive. 0 means never."""
    send(client, "PATCH", collection, "", {"offload_after_s": seconds})


def offload(client: QdrantClient, collection: str, *, shard_keys: Sequence[models.ShardKey] | None = None, timeout: int = 3600) -> None:
    """Moves the shards of these keys, or all shards, to the server's archive. The next request that needs them wakes them."""
    send(client, "POST", collection, "/offload", fields(shard_keys=shard_keys), timeout=timeout)


def wake(client: QdrantClient, collection: str, *, shard_keys: Sequence[models.ShardKey] | None = None, timeout: int = 3600) -> None:
    """Loads the cold shards of these keys, or all cold shards, so that the next request does not have to wait for them."""
    send(client, "POST", collection, "/wake", fields(shard_keys=shard_keys), timeout=timeout)


def rename_collection(client: QdrantClient, old: str, new: str) -> None:
    """Renames a collection. Its aliases follow it."""
    send(client, "POST", "aliases", "", {"actions": [{"rename_collection": {"old_collection_name": old, "new_collection_name": new}}]})


def query(
    client: QdrantClient,
    collection: str,
    request: models.QueryRequest,
    *,
    highlight: Highlight | None = None,
    with_total: bool = False,
    fuzzy_filters: bool = False,
) -> QueryResult:
    """Runs a query. As with `query_points`, hits have their payloads by default.

    Args:
        highlight: Adds the best fragment of its text to each hit.
        with_total: Also counts the points that match the request's filter.
        fuzzy_filters: Lets all `MatchText` and `MatchTextAny` conditions in the request tolerate typos.
    """
    body = {"with_payload": True} | dump(request) | fields(highlight=highlight, with_total=with_total)
    if fuzzy_filters:
        tolerate_typos(body)
    return QueryResult(**send(client, "POST", collection, "/points/query", body))


def tolerate_typos(value: Any) -> None:
    if isinstance(value, dict):
        if isinstance(match := value.get("match"), dict) and match.keys() & {"text", "text_any"}:
            match["fuzzy"] = True
        value = list(value.values())
    if isinstance(value, list):
        for inner in value:
            tolerate_typos(inner)
