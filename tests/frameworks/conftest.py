"""One server for the tests of frameworks, and fixtures for connecting them to it.

QUIVER_SUITE_LOCAL=1 uses the client's local mode instead of a server, to check the tests themselves.
"""

import contextlib
import itertools
import os
import pathlib
import sys

import pytest
from qdrant_client import AsyncQdrantClient, QdrantClient

HERE = pathlib.Path(__file__).resolve().parent
sys.path[:0] = [str(HERE), str(HERE.parent / "clients")]

from quiver_server import Server  # noqa: E402

#: Switches off telemetry and downloads of models.
os.environ |= {
    "MEM0_TELEMETRY": "False", "HAYSTACK_TELEMETRY_ENABLED": "False", "LANGSMITH_TRACING": "false", "HF_HUB_OFFLINE": "1", "TRANSFORMERS_OFFLINE": "1",
}

#: These tests have an environment of their own, and run only if their directory is named.
collect_ignore = ["open-webui"]

LOCAL = os.environ.get("QUIVER_SUITE_LOCAL") == "1"
_serial = itertools.count()


@pytest.fixture(scope="session")
def server():
    with contextlib.nullcontext() if LOCAL else Server() as running:
        yield running


@pytest.fixture(scope="session", params=["local"] if LOCAL else ["rest", "grpc"])
def transport(request):
    return request.param


@pytest.fixture
def options(server, transport, tmp_path):
    """Arguments for frameworks that create the client themselves."""
    if LOCAL:
        return {"path": str(tmp_path / "local")}
    return {"url": server.url, "grpc_port": server.grpc_port, "prefer_grpc": transport == "grpc", "timeout": 30}


@pytest.fixture(scope="session")
def client(server, transport):
    """The official client, for frameworks that take one."""
    connected = QdrantClient(":memory:") if LOCAL else QdrantClient(url=server.url, grpc_port=server.grpc_port, prefer_grpc=transport == "grpc", timeout=30)
    yield connected
    connected.close()


@pytest.fixture
def name():
    """The name of a collection that no other test uses."""
    return f"frameworks-{next(_serial)}"


@pytest.fixture
def async_client(server, transport):
    """A function that creates the client. To be called in the event loop of the test."""
    if LOCAL:
        return lambda: AsyncQdrantClient(":memory:")
    return lambda: AsyncQdrantClient(url=server.url, grpc_port=server.grpc_port, prefer_grpc=transport == "grpc", timeout=30)
