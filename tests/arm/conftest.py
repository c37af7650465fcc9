"""scripts/arm-test runs these tests, with the fixtures and helpers of tests/operators."""

import pathlib
import sys

import pytest

sys.path += [str(pathlib.Path(__file__).resolve().parents[1] / suite) for suite in ("operators", "clients")]
pytest.register_assert_rewrite("deployment")

from deployment import Deployment  # noqa: E402


@pytest.fixture
def site():
    with Deployment() as deployment:
        yield deployment
