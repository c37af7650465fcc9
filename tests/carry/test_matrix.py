"""Every way to carry a collection, against every kind of collection."""

import pytest
from kinds import KINDS
from samples import Collection
from ways import WAYS

#: These leave the shards that have points active. All others leave the source as cold as it was.
WAKING = {"copy", "shard_snapshots", "partial_snapshots"}

#: These write to an existing collection, in which no point is older than its TTL rule. They have to say so.
RESTARTING_LIFETIMES = {"shard_snapshots", "partial_snapshots"}


@pytest.fixture(params=KINDS)
def sample(request, site):
    sample = site.samples[request.param]
    sample.let_points_age()
    yield sample
    Collection(site.target, sample.name).call("DELETE")
    Collection(site.source, f"{sample.name}-new").call("DELETE")
    sample.offload(sample.kind.cold)


@pytest.mark.parametrize("way", WAYS)
def test_the_result_equals_what_was_written(site, sample, way):
    cold_count = sample.cold_count()
    result, said = WAYS[way](site, sample)
    print(said)
    sample.assert_settings_in(result)
    sample.assert_points_in(result)
    if sample.has_ttl and way in RESTARTING_LIFETIMES:
        assert "expire at other times" in said
    elif sample.has_ttl:
        sample.assert_ages_in(result)
    sample.assert_settings_in(sample)
    assert cold_count - sample.cold_count() <= (len(sample.shards) if way in WAKING else 0)
