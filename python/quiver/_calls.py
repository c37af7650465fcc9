"""Runs an operation of several REST calls with either kind of client, so that it needs to be written only once.

An operation is a generator. It yields each call, and receives the call's result or its error. It can also yield a function that blocks.
"""

import asyncio
import dataclasses
from collections.abc import Callable, Generator
from typing import Any, TypeVar

from qdrant_client import AsyncQdrantClient, QdrantClient

from ._requests import Response

T = TypeVar("T")
# The attribute of a client in which searches keep the settings of collections.
CACHE = "_quiver_collections"


@dataclasses.dataclass(frozen=True)
class Call:
    """`path` is relative to the collection, if there is one."""

    method: str
    collection: str | None
    path: str = ""
    body: dict[str, Any] | None = None
    wait: bool = False

    def arguments(self) -> dict[str, Any]:
        url = self.path if self.collection is None else "/collections/{name}" + self.path
        params = {"wait": "true"} if self.wait else {}
        return dict(type_=Response, method=self.method, url=url, path_params={"name": self.collection}, params=params, json=self.body)


Blocking = Callable[[QdrantClient | AsyncQdrantClient], Any]
Operation = Generator[Call | Blocking, Any, T]


def run(client: QdrantClient, operation: Operation[T]) -> T:
    if not isinstance(client, QdrantClient):
        raise TypeError("This function needs a QdrantClient. For an AsyncQdrantClient, use the function whose name ends in `_async`.")
    outcome: Any = None
    while True:
        try:
            call = resume(operation, outcome)
        except StopIteration as done:
            result: T = done.value
            return result
        try:
            outcome = client.http.client.request(**call.arguments()).result if isinstance(call, Call) else call(client)
        except Exception as error:
            outcome = error


async def run_async(client: AsyncQdrantClient, operation: Operation[T]) -> T:
    if not isinstance(client, AsyncQdrantClient):
        raise TypeError("This function needs an AsyncQdrantClient. For a QdrantClient, use the function without `_async` in its name.")
    outcome: Any = None
    while True:
        try:
            call = resume(operation, outcome)
        except StopIteration as done:
            result: T = done.value
            return result
        try:
            if isinstance(call, Call):
                outcome = (await client.http.client.request(**call.arguments())).result
            else:
                outcome = await asyncio.to_thread(call, client)
        except Exception as error:
            outcome = error


def resume(operation: Operation[Any], outcome: Any) -> Call | Blocking:
    return operation.throw(outcome) if isinstance(outcome, Exception) else operation.send(outcome)
