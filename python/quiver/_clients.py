"""Creates Qdrant clients that keep the server of a directory running."""

import asyncio
import dataclasses
import os
from collections.abc import Mapping
from typing import Any, Self

from qdrant_client import AsyncQdrantClient, QdrantClient

from ._lease import Lease
from ._settings import Models, combine


class Client(QdrantClient):
    _lease: Lease | None = None

    def close(self, grpc_grace: float | None = None, **kwargs: Any) -> None:
        super().close(grpc_grace, **kwargs)
        if self._lease:
            self._lease.release()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class AsyncClient(AsyncQdrantClient):
    _lease: Lease | None = None

    async def close(self, grpc_grace: float | None = None, **kwargs: Any) -> None:
        await super().close(grpc_grace, **kwargs)
        if self._lease:
            await asyncio.to_thread(self._lease.release)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


def connect(
    path: str | os.PathLike[str] | None = None, *, models: Models | None = None, settings: Mapping[str, Any] | None = None, **options: Any
) -> Client:
    """Starts a server for a directory, or joins the one that is running. The server stops after its last client.

    The result is a `QdrantClient` that also works in a `with` statement, which closes it.

    Args:
        path: The data directory, which is created if necessary. Without one, the database is temporary.
        models: The models that the server runs, as names on Hugging Face or as entries of `inference.models`.
            The directory remembers them until you pass others.
        settings: Server settings, nested as in the configuration file.
        options: Arguments for `QdrantClient`, such as `prefer_grpc` or `timeout`.

    Raises:
        QuiverError: The server did not start, or is running with another version or other settings.
    """
    lease = Lease(path, combine(models, settings))
    try:
        client = Client(**client_options(lease, options))
    except BaseException:
        lease.release()
        raise
    client._lease = lease
    return client


async def connect_async(
    path: str | os.PathLike[str] | None = None, *, models: Models | None = None, settings: Mapping[str, Any] | None = None, **options: Any
) -> AsyncClient:
    """Works like `connect`, but returns the asynchronous client. To close it after a block, write `async with await connect_async()`."""
    lease = await asyncio.to_thread(Lease, path, combine(models, settings))
    try:
        client = AsyncClient(**client_options(lease, options))
    except BaseException:
        await asyncio.to_thread(lease.release)
        raise
    client._lease = lease
    return client


def client_options(lease: Lease, options: dict[str, Any]) -> dict[str, Any]:
    if fixed := options.keys() & {"location", "url", "host", "port", "grpc_port", "https", "prefix", "api_key"}:
        raise ValueError(f"connect() chooses {', '.join(sorted(fixed))} itself. Use QdrantClient to reach another server.")
    return {
        "cloud_inference": True,
        "check_compatibility": False,
        "timeout": 60,
        # Requests must not go to a proxy. They do not use TLS, so loading certificates would only take time.
        "trust_env": False,
        "verify": False,
        **options,
        "grpc_options": {"grpc.enable_http_proxy": 0, **(options.get("grpc_options") or {})},
        # The client keeps no idle HTTP connections to this host, so forked processes never share one.
        "host": "127.0.0.1",
        "port": lease.ports[0],
        "grpc_port": lease.ports[1],
        # With `api_key`, the client would warn that the connection is not encrypted.
        "headers": {**(options.get("headers") or {}), "api-key": lease.key},
    }


@dataclasses.dataclass(frozen=True)
class Address:
    """Where other programs reach a server. The key is not printed with it, because notebooks get shared."""

    url: str
    console_url: str
    api_key: str | None = dataclasses.field(repr=False)


def address(client: QdrantClient | AsyncQdrantClient) -> Address:
    """Returns the REST URL, the web console's URL and the API key of a client's server."""
    url, options = str(client.http.client.host).rstrip("/"), client.init_options
    return Address(url, f"{url}/dashboard", options.get("api_key") or (options.get("headers") or {}).get("api-key"))
