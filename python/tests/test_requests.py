"""The functions for Quiver's additions to the API."""

import pytest
from qdrant_client import models
from qdrant_client.http.exceptions import UnexpectedResponse

import quiver
from processes import wait_until

CHEAP = models.Filter(must=[models.FieldCondition(key="price", range=models.Range(lt=10))])


@pytest.fixture
def client(quiver_client):
    quiver_client.create_collection("c", models.VectorParams(size=1, distance="Dot"))
    quiver_client.upsert("c", [models.PointStruct(id=price, vector=[1.0], payload={"price": price}) for price in (4, 7, 25)])
    return quiver_client


def test_expiry(client):
    client.set_payload("c", {"until": "2020-01-01"}, [4])
    quiver.set_expiry(client, "c", expires_at_key="until")
    assert client.count("c").count == 2
    quiver.set_expiry(client, "c")
    client.set_payload("c", {"until": "2020-01-01"}, [7])
    assert client.retrieve("c", [7])


def test_expiry_after_a_time_to_live(client):
    client.set_payload("c", {"ttl": 3600}, [7])
    quiver.set_expiry(client, "c", ttl_key="ttl", ttl_seconds=1)
    wait_until(lambda: not client.retrieve("c", [4, 25]))
    assert client.retrieve("c", [7])


def test_conditional_writes(client):
    point = models.PointStruct(id="new", vector=[2.0], payload={"note": None})
    version = quiver.write_if(client, "c", point, exists=False)
    (stored,) = quiver.retrieve_versioned(client, "c", ["new"], with_vectors=True)
    assert (stored.version, stored.vector, stored.payload) == (version, [2.0], {"note": None})
    delete = models.DeleteOperation(delete=models.PointIdsList(points=["new"]))
    for condition in [{"exists": False}, {"version": version + 1}, {"filter": CHEAP}]:
        with pytest.raises(quiver.ConditionFailed):
            quiver.write_if(client, "c", delete, **condition)
    with pytest.raises(ValueError, match="needs `version`"):
        quiver.write_if(client, "c", delete)
    with pytest.raises(UnexpectedResponse, match="404"):
        quiver.write_if(client, "missing", delete, exists=True)
    quiver.write_if(client, "c", delete, version=version)
    assert not client.retrieve("c", ["new"])


def test_counts_and_statistics(client):
    client.create_payload_index("c", "price", "integer")
    stats = quiver.stats(client, "c", "price", interval=20)
    assert (stats.min, stats.max, stats.mean) == (4, 25, 12)
    assert [(bucket.start, bucket.end, bucket.count) for bucket in stats.histogram] == [(0, 20, 2), (20, 40, 1)]
    assert quiver.stats(client, "c", "price", filter=CHEAP).max == 7
    client.set_payload("c", {"price": 4}, [7])
    assert quiver.count_distinct(client, "c", "price", filter=CHEAP) == 1
    assert quiver.query(client, "c", models.QueryRequest(query=[1.0], filter=CHEAP, limit=1), with_total=True).total == 2


def test_copies(client):
    quiver.copy_collection(client, "c", "copy #1", models.CreateCollection(vectors=models.VectorParams(size=1, distance="Euclid")))
    info = client.get_collection("copy #1")
    assert (info.points_count, info.config.params.vectors.distance) == (3, "Euclid")


def test_imports_highlights_and_typos(quiver_client, tmp_path):
    (tmp_path / "a.txt").write_text("🎻 The violin is a musical instrument.")
    quiver.import_files(quiver_client, "c", tmp_path, language="english")
    misspelled = models.Filter(must=[models.FieldCondition(key="text", match=models.MatchText(text="musicla"))])
    request = models.QueryRequest(query=models.Document(text="violins", model=""), using="words", filter=misspelled)
    assert quiver.query(quiver_client, "c", request).points == []
    (hit,) = quiver.query(quiver_client, "c", request, highlight=quiver.Highlight(), fuzzy_filters=True).points
    assert [hit.highlight.fragment[span.start : span.end] for span in hit.highlight.matches] == ["violin", "musical"]
    with pytest.raises(quiver.QuiverError, match="missing.txt"):
        quiver.import_files(quiver_client, "c", tmp_path / "missing.txt")


def test_an_import_runs_a_converter(quiver_client, tmp_path):
    (tmp_path / "a.doc").write_text("The violin.")
    quiver.import_files(quiver_client, "c", tmp_path, converters={"doc": ["sed", "s/The violin/A cello's bow/", "{input}"]})
    assert [point.payload["text"] for point in quiver_client.scroll("c")[0]] == ["A cello's bow."]


def test_an_import_gets_its_options(quiver_client, tmp_path):
    for name in ("a.txt", "b.txt"):
        (tmp_path / name).write_text("The violin is a musical instrument.")
    assert "stemmer: german" in quiver.import_files(quiver_client, "c", tmp_path, language="german", flags=["--exclude", "b.txt"])
    assert quiver_client.count("c").count == 1
    with pytest.raises(quiver.QuiverError, match="no-such-model"):
        quiver.import_files(quiver_client, "d", tmp_path, model="no-such-model")
