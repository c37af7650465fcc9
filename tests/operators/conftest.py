"""Fixtures that create nodes and buckets, and remove them after each test."""

import pathlib
import sys

import pytest

sys.path += [str(pathlib.Path(__file__).resolve().parents[1] / suite) for suite in ("clients", "cluster")]
pytest.register_assert_rewrite("deployment")

from bucket import Bucket  # noqa: E402
from deployment import Deployment  # noqa: E402


@pytest.fixture
def site():
    deployment = Deployment()
    yield deployment
    for number, node in enumerate(deployment.nodes):
        # pytest shows this only if the test has failed.
        print(f"--- node {number} at {node.uri}\n{node.log_tail(8000)}")
        node.close()


@pytest.fixture
def bucket(tmp_path_factory):
    with Bucket(tmp_path_factory.mktemp("clock")) as running:
        yield running
