"""One server for all client tests, and the official client over each transport."""

import itertools
import os
import pathlib
import sys

# Servers are started while channels are open, and gRPC's fork handlers would end the child process before its exec.
os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")

import pytest
from qdrant_client import QdrantClient

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent))

from importing import Importer
from quiver_server import Server

_serial = itertools.count()


def connect(server, transport, **options):
    """The official client."""
    return QdrantClient(
        host="127.0.0.1", port=server.http_port, grpc_port=server.grpc_port, prefer_grpc=transport == "grpc", timeout=30, **options
    )


@pytest.fixture(scope="session")
def server():
    with Server() as running:
        yield running


# With a wider scope, pytest would sort all tests by transport, and start the servers and models of each file three times.
@pytest.fixture(scope="module", params=["rest", "grpc"])
def transport(request):
    return request.param


@pytest.fixture(scope="module")
def client(server, transport):
    connected = connect(server, transport)
    yield connected
    connected.close()


@pytest.fixture
def name():
    """The name of a collection that no other test uses."""
    return f"test-{next(_serial)}"


@pytest.fixture
def importer(server, name, tmp_path):
    return Importer(server, name, tmp_path)
