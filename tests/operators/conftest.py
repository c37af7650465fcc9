"""Fixtures that create nodes and buckets, and remove them after each test."""

import pathlib
import sys

import pytest

sys.path += [str(pathlib.Path(__file__).resolve().parents[1] / suite) for suite in ("clients", "cluster")]
pytest.register_assert_rewrite("deployment")

from bucket import Bucket  # noqa: E402
from deployment import Deployment  # noqa: E402


def pytest_configure(config):
    config.addinivalue_line("markers", "long: only `make release-check` runs this test, because it moves hundreds of megabytes")


@pytest.fixture
def site():
    with Deployment() as deployment:
        yield deployment


@pytest.fixture
def bucket(tmp_path_factory):
    with Bucket(tmp_path_factory.mktemp("clock")) as running:
        yield running
