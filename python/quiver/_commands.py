"""Prepares a command of the `quiver` program for the server of a client."""

from collections.abc import Mapping

from qdrant_client import AsyncQdrantClient, QdrantClient

from . import _program
from ._clients import address


def prepare(
    client: QdrantClient | AsyncQdrantClient, name: str, options: Mapping[str, str | None]
) -> tuple[list[str], dict[str, str]]:
    """Returns the beginning of the command line, and the environment."""
    server, environment = address(client), _program.environment()
    if server.api_key:
        # Other users can read a command line, but not an environment.
        environment["QUIVER__SERVICE__API_KEY"] = server.api_key
    flags = [f"--{flag}={value}" for flag, value in {"url": server.url, **options}.items() if value is not None]
    return [_program.find(), name, *flags], environment
