"""The judge of races accepts what a concurrent change explains, and nothing else. These tests need no server."""

from unittest.mock import Mock

import pytest
import run  # noqa: F401  (It puts the other suites on the path, and loads all kinds of steps.)
from model import REFUSED, Collection, Model
from play import take
from races import UNKNOWN, possible_models
from rest_calls import Refused
from step import parse

WHOLE = {"vector": {"a": [1], "b": [2]}, "payload": {"n": 1}}
WITHOUT_A, WITHOUT_B = WHOLE | {"vector": {"b": [2]}}, WHOLE | {"vector": {"a": [1]}}


def judge(read, found, drop, outcome=None, more=()):
    """Judges a retrieval from `read` that has raced with the drop of the vector `b` from `drop`. The alias `live` names `one`."""
    collection = Collection({"vectors": {"a": {}, "b": {}}}, {None}, {(None, 1): WHOLE, (None, 2): WHOLE})
    model = Model(1, {"one": collection, "two": collection.copy()}, {"live": {"one"}})
    retrieval = parse({"do": "retrieve", "name": read, "key": None, "filter": {"has_id": [1, 2]}})
    results = {retrieval: found, parse({"do": "drop_vector", "name": drop, "vector": "b"}): outcome}
    return possible_models(model, results | {parse(step): None for step in more})


def points(*versions, name=None):
    return {(number, name): point for number, point in enumerate(versions, 1)}


@pytest.mark.parametrize("outcome", [None, UNKNOWN])
@pytest.mark.parametrize("read, drop", [("one", "one"), ("live", "one"), ("one", "live")])
def test_a_vector_may_be_gone_from_only_some_points(read, drop, outcome):
    models = judge(read, points(WHOLE, WITHOUT_B), drop, outcome)
    assert models and all("b" not in model.collections["one"].settings["vectors"] for model in models)


@pytest.mark.parametrize(
    "found",
    [points(WHOLE, WITHOUT_A), points(WHOLE), points(WHOLE, WITHOUT_B | {"payload": {}})],
    ids=["another vector", "a point", "a payload"],
)
def test_a_drop_explains_no_other_loss(found):
    with pytest.raises(AssertionError, match="wrong result"):
        judge("one", found, "one")


def test_a_drop_explains_no_loss_in_another_collection():
    with pytest.raises(AssertionError, match="wrong result"):
        judge("two", points(WHOLE, WITHOUT_B), "one")


def test_a_joined_read_may_lack_the_vector_only_where_it_is_dropped():
    found = points(WHOLE, WITHOUT_B, name="one") | points(WHOLE, WHOLE, name="two")
    assert judge("one|two", found, "one")
    with pytest.raises(AssertionError, match="wrong result"):
        judge("one|two", found, "two")


def test_a_partial_drop_shows_which_collection_a_moving_alias_named():
    models = judge("one", points(WHOLE, WITHOUT_B), "live", more=[{"do": "set_alias", "alias": "live", "names": ["two"]}])
    assert models and all("b" in model.collections["two"].settings["vectors"] for model in models)


@pytest.mark.parametrize(
    "change, result",
    [
        ({}, None),
        ({"to": "two"}, REFUSED),
        ({"name": "two"}, REFUSED),
        ({"settings": {}}, REFUSED),
        ({"settings": {"shard_number": 2}}, REFUSED),
    ],
)
def test_only_a_copy_in_place_with_that_number_explains_that_a_split_finds_other_shards(change, result):
    client = Mock(has_repeated=False, is_patient=True)
    client.command.side_effect = Refused(400, "the resharding of one was aborted, or ...: the number of shards is 3 instead of 1")
    split = parse({"do": "reshard", "via": "command", "name": "one", "shards": 1, "key": None})
    copy = parse({"do": "copy", "name": "one", "to": "one", "settings": {"shard_number": 3}} | change)
    assert take(split, [copy], client, None, None, []) == result
