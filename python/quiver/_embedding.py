"""Runs `quiver embed` against the server of a client."""

import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence

from qdrant_client import AsyncQdrantClient, QdrantClient

from ._calls import CACHE
from ._commands import prepare
from ._errors import QuiverError

PROGRESS = "texts embedded: "


def embed_texts(
    client: QdrantClient | AsyncQdrantClient,
    collection: str,
    model: str,
    *,
    text: str | Sequence[str] = (),
    language: str | None = None,
    switch: bool = True,
    flags: Sequence[str] = (),
) -> str:
    """Embeds the stored texts with a model while the collection is in use, and returns the report of `quiver embed`.

    It writes its progress to `sys.stderr`. After an interruption, call it again to resume.

    Args:
        model: A model of the server, or "bm25" for a search by words.
        text: The payload fields with the text. By default, they are found by their names.
        language: The languages for "bm25", such as "german" or "de,en". By default, they are detected.
        switch: Whether text searches use the new vectors once these are complete.
        flags: Further arguments for the command.

    Raises:
        QuiverError: The vectors are not complete, so searches still use the old ones.
    """
    fields = [f"--text={field}" for field in ([text] if isinstance(text, str) else text)]
    return run(client, collection, {"model": model, "language": language}, [*fields, *([] if switch else ["--no-switch"]), *flags])


def drop_vector(client: QdrantClient | AsyncQdrantClient, collection: str, vector: str, *, flags: Sequence[str] = ()) -> None:
    """Deletes a vector that `embed_texts` has replaced, or that it has not switched to. It refuses one that text searches use."""
    run(client, collection, {"drop": vector}, flags)


def run(client: QdrantClient | AsyncQdrantClient, collection: str, options: Mapping[str, str | None], flags: Sequence[str]) -> str:
    command, environment = prepare(client, "embed", options)
    with (
        tempfile.TemporaryFile("w+", encoding="utf-8", errors="replace") as report,
        subprocess.Popen(
            [*command, *flags, "--", collection], env=environment, stdout=report, stderr=subprocess.PIPE, encoding="utf-8", errors="replace"
        ) as process,
    ):
        errors = ""
        try:
            # A notebook shows only what is written to `sys.stderr`.
            for line in process.stderr or ():
                if line.startswith(PROGRESS):
                    sys.stderr.write(line)
                else:
                    errors += line
        except BaseException:
            process.kill()
            raise
        status = process.wait()
        vars(client).pop(CACHE, None)
        report.seek(0)
        if status:
            raise QuiverError(f"`quiver embed` ended with status {status}:\n{(report.read() + errors).strip()}")
        return report.read()
