"""Tests the package's source with the server in $QUIVER_BINARY, or with the newest build."""

import os
import pathlib

import pytest

import topic_model
from quiver.pytest_plugin import quiver_client, quiver_options  # noqa: F401
from quiver_server import find_binary

os.environ["QUIVER_BINARY"] = str(find_binary())
os.environ["PYTHONPATH"] = str(pathlib.Path(__file__).parents[1])


@pytest.fixture(scope="module")
def endpoint():
    with topic_model.served() as model:
        yield model
