"""Runs `quiver import` against the server of a client."""

import os
import shlex
import subprocess
from collections.abc import Mapping, Sequence

from qdrant_client import QdrantClient

from ._commands import prepare
from ._errors import QuiverError


def import_files(
    client: QdrantClient,
    collection: str,
    *paths: str | os.PathLike[str],
    model: str | None = None,
    language: str | None = None,
    converters: Mapping[str, Sequence[str | os.PathLike[str]]] | None = None,
    flags: Sequence[str] = (),
) -> str:
    """Imports files and directories, and returns the report of `quiver import`. `flags` are further arguments for that command.

    Args:
        converters: A program with its arguments for each extension, as in `{"pdf": ["python", "convert.py", "{input}"]}`.

    Raises:
        QuiverError: Something could not be read or stored. The other files may have been imported.
    """
    command, environment = prepare(client, "import", {"model": model or None, "language": language or None})
    for extension, words in (converters or {}).items():
        command.append(f"--convert={extension}={words if isinstance(words, str) else shlex.join(map(str, words))}")
    arguments = [*command, *flags, "--", collection, *paths]
    done = subprocess.run(arguments, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, encoding="utf-8", errors="replace")
    if done.returncode:
        raise QuiverError(f"The import ended with status {done.returncode}:\n{done.stdout.strip()}")
    return done.stdout
