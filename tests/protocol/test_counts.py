"""docs/protocol.md, "Aggregations". Over gRPC the client's messages lack these fields: tests/it/grpc.rs has them."""

import collections
import math
import random
from fractions import Fraction

import pytest
from qdrant_client import QdrantClient, models
from qdrant_client.context_headers import headers
from quiver_server import Server
from wire import ApiError, Rest

INDEXES = {"city": "keyword", "stars": "integer", "price": "float", "day": "datetime"}
SHOPS = [
    {"city": "Porto", "stars": 4, "price": 0.3, "day": "1970-01-01T12:00:00Z"},
    {"city": ["Porto", "Faro", "Faro"], "stars": [7, 7], "price": "none", "day": "1970-01-03"},
    {"city": "Braga", "stars": 25, "price": 0.1},
    {},
]


def create(rest: Rest, name: str, shards: int) -> None:
    rest.create(name, {"vectors": {"size": 1, "distance": "Dot"}, "shard_number": shards})
    for field, kind in INDEXES.items():
        rest.create_index(name, field, kind)


def count(rest: Rest, name: str, **body: object) -> dict:
    return rest.request("POST", name, "/points/count", body)


@pytest.fixture(scope="module")
def shops(rest, fresh_name):
    name = fresh_name()
    create(rest, name, 2)
    rest.upsert(name, {"points": [{"id": id, "vector": [1.0], "payload": shop} for id, shop in enumerate(SHOPS)]})
    return name


def test_the_example(rest, shops):
    buckets = [{"from": start, "to": start + 10, "count": values} for start, values in [(0, 2), (10, 0), (20, 1)]]
    stats = {"count": 3, "min": 4, "max": 25, "mean": 12.0, "histogram": buckets}
    assert count(rest, shops, stats={"key": "stars", "interval": 10}) == {"count": 4, "stats": stats}
    assert count(rest, shops, distinct="city") == {"count": 3}


def test_answers_have_nothing_more_unless_it_is_asked_for(rest, shops):
    assert count(rest, shops) == {"count": 4}
    assert "histogram" not in count(rest, shops, stats={"key": "stars"})["stats"]
    assert list(rest.request("POST", shops, "/facet", {"key": "city"})) == ["hits"]
    assert list(rest.request("POST", shops, "/points/query", {"query": [1.0], "with_total": False})) == ["points"]


def test_buckets_of_fractions_and_of_days(rest, shops):
    def histogram(key: str, interval: float) -> list[tuple[float, int]]:
        buckets = count(rest, shops, stats={"key": key, "interval": interval})["stats"]["histogram"]
        return [(bucket["from"], bucket["count"]) for bucket in buckets]

    assert histogram("price", 0.1) == [(0.1, 1), (0.2, 0), (0.3, 1)]
    day = 86_400_000_000
    assert histogram("day", day) == [(0, 1), (day, 0), (2 * day, 1)]


def test_no_values_have_no_mean(rest, shops):
    answer = count(rest, shops, filter={"must": [{"has_id": [3]}]}, distinct="city", stats={"key": "stars", "interval": 1})
    assert answer == {"count": 0, "stats": {"count": 0, "min": None, "max": None, "mean": None, "histogram": []}}


@pytest.mark.parametrize(
    "body, status, named",
    [
        ({"stats": {"key": "city"}}, 400, ["`stats`", "`city`", "range index"]),
        ({"distinct": "price"}, 400, ["`price`", "index"]),
        ({"stats": {"key": "stars", "interval": 0}}, 422, ["stats.interval", "above 0"]),
        ({"stats": {"key": "stars", "interval": 0.001}}, 400, ["from 4.0 to 25.0", "10000 buckets", "larger `interval`"]),
        ({"stats": {"key": "stars", "interval": 1e-320}}, 400, ["larger `interval`"]),
    ],
)
def test_what_cannot_be_counted_is_refused(rest, shops, body, status, named):
    with pytest.raises(ApiError) as caught:
        count(rest, shops, **body)
    assert caught.value.status == status and all(one in caught.value.text for one in named), caught.value


def test_each_query_of_a_batch_has_its_own_total(rest, shops):
    porto = {"query": [1.0], "limit": 1, "filter": {"must": [{"key": "city", "match": {"value": "Porto"}}]}}
    searches = [porto | {"with_total": True}, porto, {"query": [1.0], "limit": 1, "with_total": True}]
    answers = rest.request("POST", shops, "/points/query/batch", {"searches": searches})
    assert [(len(one["points"]), one.get("total")) for one in answers] == [(1, 2), (1, None), (1, 4)]


@pytest.mark.parametrize("prefer_grpc", [False, True])
def test_the_official_client_counts_distinct_values_by_a_header(server, shops, prefer_grpc):
    client = QdrantClient(url=server.url, grpc_port=server.grpc_port, prefer_grpc=prefer_grpc)
    with headers({"quiver-distinct": "city"}):
        assert client.count(shops).count == 3
        assert client.count(shops, models.Filter(must=[models.HasIdCondition(has_id=[1])])).count == 2
    assert client.count(shops).count == 4
    client.close()


def random_payload(rng: random.Random) -> dict:
    """Fields with no value, one or several. Prices are quarters, so that all sums are exact."""
    draws = {"city": lambda: f"c{rng.randrange(30)}", "stars": lambda: rng.randint(-40, 40), "price": lambda: rng.randint(-99, 99) / 4}
    return {field: [draw() for _ in range(rng.choice([0, 1, 1, 3]))] for field, draw in draws.items()} | {"side": rng.randrange(3)}


def stats_of(values: list[float], interval: float) -> dict:
    if not values:
        return {"count": 0, "min": None, "max": None, "mean": None, "histogram": []}
    counts = collections.Counter(math.floor(Fraction(value) / Fraction(interval)) for value in values)
    buckets = [{"from": at * interval, "to": (at + 1) * interval, "count": counts[at]} for at in range(min(counts), max(counts) + 1)]
    return {"count": len(values), "min": min(values), "max": max(values), "mean": sum(values) / len(values), "histogram": buckets}


def check_against(payloads: dict[int, dict], rest: Rest, rng: random.Random) -> None:
    least, side = rng.randint(-45, 45), rng.randrange(3)
    for condition, passes in [
        (None, lambda _: True),
        ({"must": [{"key": "stars", "range": {"gte": least}}]}, lambda one: any(stars >= least for stars in one["stars"])),
        # Without an index.
        ({"must": [{"key": "side", "match": {"value": side}}]}, lambda one: one["side"] == side),
    ]:
        passing = [one for one in payloads.values() if passes(one)]
        key, interval = rng.choice(["stars", "price"]), rng.choice([0.25, 1, 2.5, 7, 1000])
        cities = len({city for one in passing for city in one["city"]})
        stats = stats_of([value for one in passing for value in set(one[key])], interval)
        asked = {"filter": condition, "distinct": "city", "stats": {"key": key, "interval": interval}}
        assert count(rest, "c", **asked) == {"count": cities, "stats": stats}
        facet = rest.request("POST", "c", "/facet", {"key": "city", "limit": 3, "filter": condition, "with_total": True})
        assert (len(facet["hits"]), facet["total"]) == (min(3, cities), cities)
        found = rest.request("POST", "c", "/points/query", {"query": [1.0], "limit": 2, "filter": condition, "with_total": True})
        assert found["total"] == len(passing)


@pytest.mark.parametrize("shards", [1, 3])
def test_counts_follow_random_changes_and_restarts(shards):
    rng, payloads = random.Random(shards), {}
    with Server() as server:
        rest = Rest(server)
        create(rest, "c", shards)
        for step in range(30):
            ids = rng.sample(range(80), 12)
            if step % 4 == 3:
                rest.request("POST", "c", "/points/delete", {"points": ids}, wait=True)
                payloads = {id: one for id, one in payloads.items() if id not in ids}
            else:
                payloads |= {id: random_payload(rng) for id in ids}
                rest.upsert("c", {"points": [{"id": id, "vector": [1.0], "payload": payloads[id]} for id in ids]})
            if step in (10, 20):
                server.restart("term" if step == 10 else "kill")
                rest = Rest(server)
            check_against(payloads, rest, rng)
