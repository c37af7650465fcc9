"""Administrative requests work with many cold keys, and wake only those that they need."""

import concurrent.futures
import random
import threading

import pytest
from deployment import eventually, start
from kinds import DOT, KINDS, Kind, many_cold_keys, point
from rest_calls import Refused, call
from samples import Collection, Sample
from ways import copy, download, request, snapshot, upload


@pytest.fixture(scope="module")
def many(site):
    return Sample(site.source, "many", many_cold_keys())


@pytest.fixture(scope="module")
def few(site):
    return Sample(site.source, "few", KINDS["some_cold_keys"])


@pytest.fixture(autouse=True)
def cold_again(many, few):
    for sample in (many, few):
        sample.offload(sample.kind.cold)


@pytest.mark.parametrize(
    ("method", "path", "body", "woken"),
    [
        ("POST", "/snapshots", None, 0),
        ("GET", "/shards/0/snapshots", None, 0),
        ("POST", "/shards/0/snapshots", None, 1),
        ("GET", "/shards/0/snapshot", None, 1),
        ("GET", "/shards/0/snapshot/partial/manifest", None, 1),
        ("GET", "/cluster", None, 0),
        ("GET", "/memory", None, 0),
        ("GET", "/optimizations", None, 0),
        ("PATCH", "", {"hnsw_config": {"m": 8}}, 0),
        ("PUT", "/index?wait=true", {"field_name": "of", "field_schema": "integer"}, 0),
        ("DELETE", "/index/of?wait=true", None, 0),
        ("PUT", "/vectors/more?wait=true", {"dense": DOT}, 0),
        ("DELETE", "/vectors/more?wait=true", None, 0),
    ],
)
def test_a_request_wakes_only_what_it_needs(many, method, path, body, woken):
    request(many.node, method, many.path + path, body)
    assert many.cold_count() == len(many.kind.cold) - woken


@pytest.mark.parametrize(
    ("method", "path", "body", "status"),
    [
        ("PUT", "many", {"init_from": {"collection": "few"}}, 409),
        ("PUT", "new", {"init_from": {"collection": "few"}, "vectors": DOT | {"size": 3}}, 400),
        ("PUT", "new", {"init_from": {"collection": "few"}, "shard_number": 100}, 501),
        ("PUT", "many", {"init_from": {"collection": "many"}}, 501),
        ("GET", "few/shards/99/snapshot/partial/manifest", None, 404),
        ("PUT", "few/shards/0/snapshots/recover", {"location": "missing"}, 400),
    ],
)
def test_a_refused_request_wakes_nothing(many, few, method, path, body, status):
    with pytest.raises(Refused, match=f"^{status}"):
        call(few.node, method, f"/collections/{path}", body)
    assert (few.cold_count(), many.cold_count()) == (3, len(many.kind.cold))


def test_a_copy_of_many_keys_says_that_it_is_a_fork(site, many):
    assert "was forked" in copy(site, many)[1]


def test_a_server_without_an_archive_recovers_many_keys(site, many):
    start(node := site.node())
    upload(new := Collection(node, "many"), "/snapshots/upload", download(many.node, many.path))
    many.assert_points_in(new)


def test_a_snapshot_fails_if_an_image_is_missing(site):
    before = set(site.settings["BACKUPS__PATH"].glob("*/images/*"))
    sample = Sample(site.source, "lost", KINDS["cold"])
    max(set(site.settings["BACKUPS__PATH"].glob("*/images/*")) - before).unlink()
    with pytest.raises(Refused, match="^503.*cannot read the image"):
        sample.call("POST", "/snapshots")
    assert sample.call("GET", "/snapshots") == []


def test_the_snapshot_of_a_cold_shard_has_its_graph(site):
    numbers = random.Random(0)
    points = [point(key, [numbers.random(), numbers.random()]) for key in range(2_100)]
    settings = {"vectors": {"size": 2, "distance": "Euclid"}, "optimizers_config": {"indexing_threshold": 1}}
    sample = Sample(site.source, "graph", Kind(settings, {None: points}, cold=[None]))
    of_cold = download(sample.node, sample.path)
    assert sample.cold_count() == 1 and of_cold.startswith(b"QVRSNAP\x07")
    sample.call("POST", "/wake", {})
    # The graph takes most of the file. A few of its links may change when the shard wakes.
    eventually(lambda: len(download(sample.node, sample.path)) == pytest.approx(len(of_cold), rel=0.01))


def test_a_snapshot_has_the_keys_that_wake_or_become_cold_meanwhile(site):
    few, done = Sample(site.source, "busy", KINDS["some_cold_keys"]), threading.Event()

    def churn():
        while not done.is_set():
            for key in few.filled:
                few.points(key)
                few.offload([key])

    with concurrent.futures.ThreadPoolExecutor() as pool:
        churning = pool.submit(churn)
        try:
            for _ in range(3):
                few.assert_points_in(eventually(lambda: snapshot(site, few))[0])
        finally:
            done.set()
        churning.result()
