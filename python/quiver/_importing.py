"""Runs `quiver import` against the server of a client."""

import os
import subprocess
from collections.abc import Sequence

from qdrant_client import QdrantClient

from . import _program
from ._clients import address
from ._errors import QuiverError


def import_files(
    client: QdrantClient,
    collection: str,
    *paths: str | os.PathLike[str],
    model: str | None = None,
    language: str | None = None,
    flags: Sequence[str] = (),
) -> str:
    """Imports files and directories, and returns the report of `quiver import`. `flags` are further arguments for that command.

    Raises:
        QuiverError: Something could not be read or stored. The other files may have been imported.
    """
    server, environment = address(client), _program.environment()
    if server.api_key:
        # Other users can read a command line, but not an environment.
        environment["QUIVER__SERVICE__API_KEY"] = server.api_key
    named = [f"--{name}={value}" for name, value in {"url": server.url, "model": model, "language": language}.items() if value]
    command = [_program.find(), "import", *named, *flags, "--", collection, *paths]
    done = subprocess.run(command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, encoding="utf-8", errors="replace")
    if done.returncode:
        raise QuiverError(f"The import ended with status {done.returncode}:\n{done.stdout.strip()}")
    return done.stdout
