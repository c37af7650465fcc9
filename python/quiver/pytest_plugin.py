"""Fixtures that pytest finds once the wheel is installed."""

from collections.abc import Iterator
from typing import Any

import pytest
from qdrant_client import QdrantClient

from ._clients import connect


@pytest.fixture
def quiver_options() -> dict[str, Any]:
    """The arguments that `quiver_client` passes to `quiver.connect`. Override this fixture to choose models or settings."""
    return {}


@pytest.fixture
def quiver_client(quiver_options: dict[str, Any]) -> Iterator[QdrantClient]:
    """A client of an empty database, which is deleted after the test."""
    client = connect(None, **quiver_options)
    yield client
    client.close()
