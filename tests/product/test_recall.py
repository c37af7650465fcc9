"""The checks of indexes reject what a broken index would return. These tests need no server."""

from unittest.mock import Mock

import numpy
import pytest
import run  # noqa: F401  (It puts the other suites on the path.)
from checks import assert_nothing_healed
from corpus import Corpus, Topic
from recall import Searches, used_index

RANDOM = numpy.random.default_rng(0)
SETTINGS = {"seed": 0, "multi": False, "size": 8, "metric": "Euclid", "datatype": "float32", "lengths": "equal", "shifted": False}
CORPUS = Corpus(SETTINGS, {0: Topic()}).with_points(list(range(100)), [0] * 100, RANDOM)
SEARCHES = Searches(CORPUS, CORPUS.vectors_of([0]))
RANKING = sorted(
    ({"id": point_id, "score": numpy.linalg.norm(vector - SEARCHES.queries[0])} for point_id, (_, vector) in CORPUS.points.items()),
    key=lambda hit: hit["score"],
)


def test_missing_hits_lower_the_recall():
    assert [SEARCHES.shares([hits], 10)[0] for hits in (RANKING[:10], RANKING[3:13], [])] == [1, 0.7, 0]


@pytest.mark.parametrize(
    ("hits", "message"),
    [(RANKING[:1] * 2, "repeats"), ([{"id": 100, "score": 0}], "deleted"), ([{"id": 1, "score": 0}], "wrong score")],
)
def test_wrong_hits_are_rejected(hits, message):
    with pytest.raises(AssertionError, match=message):
        SEARCHES.shares([hits], 10)


def test_hits_must_match_the_filter():
    with pytest.raises(AssertionError, match="does not match"):
        SEARCHES.filtered([{"must": [{"key": "n", "range": {"gte": 1}}]}]).shares([RANKING[:1]], 10)


@pytest.mark.parametrize(
    ("strategies", "unlinked", "expected"),
    [(["plain_walk"], 0, True), (["scan"], 0, False), (["plain_walk", "scan"], 0, False), (["plain_walk"], 50, False)],
)
def test_scans_are_told_from_searches_of_the_index(strategies, unlinked, expected):
    assert used_index(CORPUS, {"steps": [{"strategy": one} for one in strategies], "unlinked": unlinked}) == expected


def test_only_a_positive_count_of_healed_points_fails():
    pages = ["", "quiver_index_healed_points_total 0\n", "quiver_index_healed_points_total 3\n"]
    old, sound, healed = (Mock(page=Mock(return_value=page)) for page in pages)
    assert_nothing_healed([old, sound])
    with pytest.raises(AssertionError, match="healed"):
        assert_nothing_healed([sound, healed])
