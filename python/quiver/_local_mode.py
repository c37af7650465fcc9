"""Recognizes a directory of the Qdrant client's local mode, which would otherwise look like an empty database."""

import json
from pathlib import Path

from ._errors import QuiverError, warn
from ._supervisor import PRIVATE


def check(directory: Path) -> None:
    """Only warns if `connect` has opened the directory before, because it may then have Quiver's collections too."""
    try:
        meta = json.loads((directory / "meta.json").read_bytes())
    except (OSError, ValueError):
        return
    if not (isinstance(meta, dict) and meta.get("collections") and "aliases" in meta):
        return
    message = (
        f"{directory} has collections of the Qdrant client's local mode, which Quiver cannot read. Copy them to another directory:\n\n"
        "    from qdrant_client import QdrantClient\n"
        f"    QdrantClient(path={str(directory)!r}).migrate(quiver.connect({f'{directory}-quiver'!r}))\n"
    )
    if not (directory / PRIVATE).exists():
        raise QuiverError(message)
    warn(message)
