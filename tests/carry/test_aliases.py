"""Aliases, as the source of a tool and as something to carry."""

import pytest
import ways
from kinds import PLAIN, Kind, rows
from rest_calls import Refused, call
from samples import Collection, Sample, set_alias


@pytest.fixture(scope="module")
def members(site):
    both = [Sample(site.source, name, Kind(PLAIN, {None: rows(3, of=name)})) for name in ("blue", "green")]
    set_alias(site.source, "live", "blue")
    set_alias(site.source, "both", "blue|green")
    return both


@pytest.fixture(autouse=True)
def without_results(site, members):
    yield
    Collection(site.source, "live-new").call("DELETE")
    for name in site.target.collections():
        Collection(site.target, name).call("DELETE")


@pytest.mark.parametrize("way", ["export_jsonl", "migrate", "copy", "fork", "snapshot", "fork_of_history"])
def test_an_alias_stands_for_its_collection(site, members, way):
    result, _ = ways.WAYS[way](site, Collection(site.source, "live"))
    members[0].assert_points_in(result)


@pytest.mark.parametrize("way", ["migrate", "full_snapshot", "backup"])
def test_aliases_arrive_with_all_their_collections(site, members, way):
    for member in members:
        result, _ = ways.WAYS[way](site, member)
        member.assert_points_in(result)
    aliases = {(one["alias_name"], one["collection_name"]) for one in call(result.node, "GET", "/aliases")["aliases"]}
    assert aliases == {("live", "blue"), ("both", "blue"), ("both", "green")}


@pytest.mark.parametrize("way", ["copy", "fork", "snapshot"])
def test_the_server_does_not_take_one_collection_for_an_alias_of_two(site, way):
    with pytest.raises(Refused, match="400.*several"):
        ways.WAYS[way](site, Collection(site.source, "both"))


def test_the_tools_do_not_take_one_collection_for_an_alias_of_two(site):
    assert "both" in site.source.command("export", "both", site.files / "both.jsonl", code=2)
    assert "both" in site.source.command("backup", "restore", "both", "--as", "one", code=2)
    assert site.source.collections() == ["blue", "green"]
