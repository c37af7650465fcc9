"""Checks and compares the server settings that are passed to `connect`. The server validates their values."""

import json
import os
from collections.abc import Mapping, Sequence
from typing import Any

Models = Sequence[str | Mapping[str, Any]]

RESERVED = (
    "cluster.enabled",
    "logger.format",
    "service.api_key",
    "service.enable_tls",
    "service.grpc_port",
    "service.host",
    "service.http_port",
    "storage.storage_path",
)


def combine(models: Models | None, settings: Mapping[str, Any] | None) -> dict[str, Any] | None:
    """Returns the contents of a configuration file, or None if the caller accepts any settings."""
    if models is None and settings is None:
        return None
    combined = dict(settings or {})
    for section in ("service", "storage", "inference"):
        if not isinstance(combined.get(section, {}), Mapping):
            raise ValueError(f"The setting `{section}` must be a dictionary.")
    given = flatten(combined)
    for name in RESERVED:
        if name in given:
            raise ValueError(f"connect() chooses `{name}` itself. Run `quiver serve` to set it.")
    if "inference.models" in given:
        if models:
            raise ValueError("Pass either `models` or the setting `inference.models`, not both.")
        models = given["inference.models"]
    if models is not None:
        combined = with_models(combined, [absolute(model) for model in ([models] if isinstance(models, str) else models)])
    return dict(json.loads(json.dumps(combined, default=os.path.abspath)))


def absolute(model: Any) -> Any:
    """A remembered model must also be found from another working directory."""
    return {**model, "path": os.path.abspath(model["path"])} if isinstance(model, Mapping) and model.get("path") else model


def models_of(settings: Mapping[str, Any] | None) -> list[Any] | None:
    """Returns None if the settings leave the choice to the directory."""
    models: list[Any] | None = (settings or {}).get("inference", {}).get("models")
    return models


def with_models(settings: Mapping[str, Any], models: list[Any]) -> dict[str, Any]:
    return {**settings, "inference": {**settings.get("inference", {}), "models": models}}


def flatten(settings: Mapping[str, Any], prefix: str = "") -> dict[str, Any]:
    flat: dict[str, Any] = {}
    for name, value in settings.items():
        flat |= flatten(value, f"{prefix}{name}.") if isinstance(value, Mapping) else {f"{prefix}{name}": value}
    return flat


def differences(wanted: Mapping[str, Any], running: Mapping[str, Any]) -> list[str]:
    """Returns only the names of the settings that differ, because their values may be secrets. Models count only if they are wanted."""
    running = with_models(running, models_of(running) or [])
    first, second = flatten(wanted), flatten(running)
    first.setdefault("inference.models", second["inference.models"])
    return sorted(name for name in {*first, *second} if first.get(name) != second.get(name))
