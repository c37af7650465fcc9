"""The server that all tests share, and the choice between the short and the long form."""

import pathlib
import sys

import pytest

sys.path += [str(pathlib.Path(__file__).resolve().parents[1] / suite) for suite in ("clients", "operators", "protocol")]

import data  # noqa: E402
from deployment import Node  # noqa: E402
from meter import Meter  # noqa: E402

#: All dense vectors are read from the database, and no background work reads them or changes the plan of a search.
SETTINGS = {"STORAGE__VECTOR_CACHE_MB": 0, "STORAGE__AUTO_INDEX_MB": 0, "STORAGE__PERFORMANCE__RECALL_SAMPLE": 0}


def pytest_addoption(parser):
    parser.addoption("--long", action="store_true", help="run each case on every combination of a transport and a number of shards")


@pytest.fixture(scope="session")
def meter():
    with Node(settings=SETTINGS) as node:
        data.load(node)
        yield Meter(node)
