"""Stores the models of a directory, so that later starts need not name them again.

The file has a value of the server's setting `inference.models`, as in `{"models": ["intfloat/e5-small-v2"]}`. It is not called
`models.json`, because the server records the commits of its models under that name.

A model can name an environment variable whose value is sent to its URL. Someone else's directory could steal any secret that way, so
such models are used only where the file was written. It records the inode and ctime of a lock file, which change in a copy.
"""

import json
import os
import tempfile
from pathlib import Path
from typing import Any

from ._errors import QuiverError
from ._supervisor import CLIENTS, PRIVATE

FILE = "inference.json"
TRUST_VARIABLE = "QUIVER_TRUST_ENDPOINTS"


def origin(directory: Path) -> str:
    lock = (directory / PRIVATE / CLIENTS).lstat()
    return f"{lock.st_ino}:{lock.st_ctime_ns // 10**9}.{lock.st_ctime_ns % 10**9:09}"


def with_variables(models: list[Any]) -> list[dict[str, Any]]:
    return [model for model in models if isinstance(model, dict) and model.get("api_key_env") is not None]


def recall(directory: Path) -> list[Any]:
    try:
        content = json.loads((directory / FILE).read_bytes())
        models = content["models"]
    except FileNotFoundError:
        return []
    except (ValueError, LookupError, TypeError):
        models = None
    if not isinstance(models, list):
        raise QuiverError(f"{directory / FILE} is damaged. Pass `models` to replace it.")
    if (sending := with_variables(models)) and content.get("origin") != origin(directory) and os.environ.get(TRUST_VARIABLE) != "1":
        raise QuiverError(
            f"{directory} is a copy, and its {FILE} would send the variable {sending[0]['api_key_env']!r} to {sending[0].get('url')!r}. "
            f"Pass `models`, or set {TRUST_VARIABLE}=1 if you trust that file."
        )
    return models


def remember(directory: Path, models: list[Any]) -> None:
    """Replaces the file atomically. Models with an API key are left out, because directories get copied and shared."""
    kept, path = [model for model in models if not (isinstance(model, dict) and model.get("api_key"))], directory / FILE
    content = json.dumps({"models": kept} | ({"origin": origin(directory)} if with_variables(kept) else {}), indent=2).encode() + b"\n"
    if not kept:
        path.unlink(missing_ok=True)
    elif not path.exists() or path.read_bytes() != content:
        with tempfile.NamedTemporaryFile(dir=directory / PRIVATE, delete=False) as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
        os.replace(file.name, path)
