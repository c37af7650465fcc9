"""The nodes that all tests share, and the size of the largest collection."""

import pathlib
import sys

import pytest

sys.path += [str(pathlib.Path(__file__).resolve().parents[1] / suite) for suite in ("clients", "operators")]
pytest.register_assert_rewrite("deployment", "samples", "ways")

import deployment  # noqa: E402
import kinds  # noqa: E402
import rest_calls  # noqa: E402
from ways import Site  # noqa: E402


def pytest_addoption(parser):
    parser.addoption("--cold-keys", type=int, help="give the kind `many_cold_keys` this many keys, a third of them with points")


def pytest_configure(config):
    if count := config.getoption("--cold-keys"):
        kinds.KINDS["many_cold_keys"] = kinds.many_cold_keys(count, filled_one_in=3)
        deployment.WAIT_S = rest_calls.WAIT_S = deployment.WAIT_S + 2 * count


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    running = Site(tmp_path_factory.mktemp("archive"), tmp_path_factory.mktemp("files"))
    yield running
    for node in running.nodes:
        node.close()
