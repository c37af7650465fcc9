"""Stores the models of a directory, so that later starts need not name them again.

The file holds a value of the server's setting `inference`, such as `{"models": ["intfloat/e5-small-v2"]}`. It is not called
`models.json`, because the server records the commits of its models under that name.
"""

import json
import os
import tempfile
from pathlib import Path
from typing import Any

from ._errors import QuiverError
from ._supervisor import PRIVATE

FILE = "inference.json"


def recall(directory: Path) -> list[Any]:
    try:
        models = json.loads((directory / FILE).read_bytes())["models"]
    except FileNotFoundError:
        return []
    except (ValueError, LookupError, TypeError):
        models = None
    if not isinstance(models, list):
        raise QuiverError(f"{directory / FILE} is damaged. Pass `models` to replace it.")
    return models


def remember(directory: Path, models: list[Any]) -> None:
    """Replaces the file atomically. Models with an API key are left out, because directories get copied and shared."""
    kept, path = [model for model in models if not (isinstance(model, dict) and model.get("api_key"))], directory / FILE
    content = json.dumps({"models": kept}, indent=2).encode() + b"\n"
    if not kept:
        path.unlink(missing_ok=True)
    elif not path.exists() or path.read_bytes() != content:
        with tempfile.NamedTemporaryFile(dir=directory / PRIVATE, delete=False) as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
        os.replace(file.name, path)
