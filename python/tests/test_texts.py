"""Adding and searching texts, also in collections that `quiver import` and `quiver search` use."""

import asyncio
import datetime
import json
import os
import subprocess
import uuid

import numpy as np
import pytest
from qdrant_client import models
from qdrant_client.http.exceptions import UnexpectedResponse

import quiver

pytestmark = pytest.mark.filterwarnings("error::UserWarning")

MINILM, RERANKER = "sentence-transformers/all-MiniLM-L6-v2", "cross-encoder/ms-marco-MiniLM-L6-v2"
TEXTS = ["The violin has four strings.", "A potato grows underground.", "Error E4711 means that the kettle is empty."]
BOOKS = {
    "emma": {"year": 1815, "price": 10.0, "tags": ["love", "village"], "by": {"name": "Austen"}, "in stock": True, "n": 2**60},
    "dracula": {"year": np.int64(1897), "price": 7.5, "tags": {"horror"}, "sold": datetime.date(2024, 3, 1), "n": 2**60 + 1},
    "ulysses": {"year": 1922, "sizes": np.array([1, 9]), "in stock": False},
}


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    return tmp_path_factory.mktemp("data")


@pytest.fixture(scope="module")
def client(directory, endpoint):
    with quiver.connect(directory, models=[endpoint, MINILM, RERANKER]) as connected:
        quiver.add_texts(connected, "books", ["a book"] * 3, metadata=BOOKS.values(), ids=BOOKS, model="bm25")
        connected.create_collection("vectors", models.VectorParams(size=1, distance="Dot"))
        yield connected


@pytest.fixture
def name():
    return f"texts #{uuid.uuid4()}"


def found(client, name, query, **options):
    return [passage.text for passage in quiver.search_texts(client, name, query, **options)]


def test_without_a_model_words_are_found(quiver_client):
    ids = quiver.add_texts(quiver_client, "c", TEXTS, metadata={"shelf": 1})
    (passage,) = quiver.search_texts(quiver_client, "c", "Which instrument has strnigs?")
    assert (passage.id, passage.text, passage.metadata) == (ids[0], TEXTS[0], {"shelf": 1}) and passage.score > 0
    assert found(quiver_client, "c", "music") == []


def test_with_a_model_the_search_is_hybrid(client, name):
    quiver.add_texts(client, name, TEXTS)
    assert found(client, name, "music", limit=1) == TEXTS[:1] and found(client, name, "music", using="words") == []
    assert found(client, name, "underground", limit=1) == TEXTS[1:2] != found(client, name, "underground", limit=1, using="dense")


def test_a_real_model_and_a_reranker(client, name):
    quiver.add_texts(client, name, TEXTS, metadata=[{"shelf": 1}, None, {"shelf": 1}], model=MINILM.upper())
    assert found(client, name, "gardening", limit=1) == TEXTS[1:2]
    best, other = quiver.search_texts(client, name, "How many strings has a violin?", reranker=RERANKER, where={"shelf": 1})
    assert best.text == TEXTS[0] and best.score > 1 and other.score < 0
    with pytest.warns(UserWarning, match="first 256 tokens of a text, which cuts off 1 of these 2") as caught:
        quiver.add_texts(client, name, ["Short.", "word " * 300 + "finale"])
    assert caught[0].filename == __file__ and found(client, name, "finale", using="words")


def test_the_heading_and_the_title_are_searched(client, name):
    quiver.add_texts(client, name, TEXTS[1], metadata={"heading": "Garden", "title": "Almanac", "shelf": "Cellar"})
    assert [len(found(client, name, word, using="words")) for word in ("garden", "almanac", "cellar")] == [1, 1, 0]


def test_adding_again_replaces_and_does_not_double(client, name):
    first = quiver.add_texts(client, name, "Hello", metadata={"user": 1, "tag": "a"})
    # Stored IDs must stay the same in later versions.
    assert first == ["38835bbc-38ad-5a51-b0ee-0aea94e5e501"]
    assert quiver.add_texts(client, name, ["Hello"], metadata=[{"tag": "a", "user": 1}]) == first
    quiver.add_texts(client, name, "Hello", metadata={"user": 2, "tag": "a"})
    for text in ("Old", "New"):
        assert quiver.add_texts(client, name, text, ids=np.int64(0)) == [0]
    assert sorted(found(client, name, "anything")) == ["Hello", "Hello", "New"]


def test_many_texts_and_none(client, name):
    assert quiver.add_texts(client, name, []) == found(client, name, "anything") == []
    assert quiver.add_texts(client, name, (f"Text {at}" for at in range(70)), ids=range(70)) == list(range(70))
    assert client.count(name).count == 70 and found(client, name, "69", using="words") == ["Text 69"]


@pytest.mark.parametrize(
    "where, ids",
    [
        ({}, "dracula emma ulysses"),
        ({"year": 1897}, "dracula"),
        ({"price": 10}, "emma"),
        ({"price": np.float32(7.5), "tags": "horror"}, "dracula"),
        ({"n": 2**60}, "emma"),
        ({"by.name": {"$eq": "Austen"}}, "emma"),
        ({"in stock": False}, "ulysses"),
        ({"price": None}, "ulysses"),
        ({"price": {"$ne": 10}}, "dracula ulysses"),
        ({"year": {"$gt": 1815, "$lte": 1922, "$ne": 1897}}, "ulysses"),
        ({"sizes": {"$gt": 2, "$lt": 8}}, ""),
        ({"sold": {"$gte": datetime.datetime(2024, 1, 1, 12)}}, "dracula"),
        ({"sold": datetime.date(2024, 3, 1)}, "dracula"),
        ({"tags": {"$in": ["love", "horror"]}}, "dracula emma"),
        ({"price": {"$in": [7.5, None]}}, "dracula ulysses"),
        ({"year": {"$in": []}}, ""),
        ({"year": {"$nin": np.array([1815, 1922])}}, "dracula"),
        ({"$or": [{"year": 1815}, {"$and": [{"year": {"$gt": 1850}}, {"tags": "horror"}]}]}, "dracula emma"),
    ],
)
def test_conditions(client, where, ids):
    assert sorted(passage.id for passage in quiver.search_texts(client, "books", "book", where=where)) == ids.split()


def test_a_filter_applies_together_with_conditions(client):
    others = models.Filter(must_not=[models.HasIdCondition(has_id=["emma"])])
    (passage,) = quiver.search_texts(client, "books", "book", where={"year": {"$lt": 1900}}, filter=others)
    assert passage.metadata == {"year": 1897, "price": 7.5, "tags": ["horror"], "sold": "2024-03-01", "n": 2**60 + 1}


@pytest.mark.parametrize(
    "arguments, error, message",
    [
        ({"texts": ["a", None]}, TypeError, r"texts\[1\] must be a string"),
        ({"texts": ["a", " "]}, ValueError, r"texts\[1\] is empty"),
        ({"texts": {"id": "a"}}, TypeError, "as `ids`"),
        ({"metadata": [{}]}, ValueError, "same length"),
        ({"metadata": [{}, "b"]}, TypeError, r"metadata\[1\] must be a dictionary"),
        ({"metadata": {"text": "c"}}, ValueError, "reserved field `text`"),
        ({"metadata": {"_import": {}}}, ValueError, "reserved field `_import`"),
        ({"metadata": [{}, {"x": float("nan")}]}, ValueError, r"texts\[1\] cannot be stored"),
        ({"metadata": {"x": object()}}, ValueError, "cannot be stored"),
        ({"ids": []}, ValueError, "same length"),
        ({"ids": [1, 1]}, ValueError, "more than once"),
        ({"ids": [1, -1]}, ValueError, "ID -1"),
        ({"language": "germna"}, ValueError, "'germna' is unknown"),
        ({"model": "absent"}, quiver.QuiverError, "--model absent"),
        ({"model": RERANKER}, quiver.QuiverError, "does not embed texts"),
        ({"collection": "vectors"}, quiver.QuiverError, "cannot embed texts"),
        ({"collection": "books", "language": "de"}, quiver.QuiverError, "set up for english"),
    ],
)
def test_bad_texts_change_nothing(client, name, arguments, error, message):
    with pytest.raises(error, match=message):
        quiver.add_texts(client, **{"collection": name, "texts": ["a", "b"]} | arguments)
    assert not client.collection_exists(name) and client.count("books").count == 3


@pytest.mark.parametrize(
    "arguments, error, message",
    [
        ({"query": " "}, ValueError, "empty"),
        ({"query": ["book"]}, TypeError, "must be a string"),
        ({"limit": 0}, ValueError, "at least 1"),
        ({"collection": "absent"}, quiver.QuiverError, "no collection `absent`"),
        ({"collection": "vectors"}, quiver.QuiverError, "cannot embed texts"),
        ({"using": "dense"}, quiver.QuiverError, "`using` takes words"),
        ({"reranker": "absent"}, quiver.QuiverError, "no reranker `absent`"),
        ({"filter": {"year": 1}}, TypeError, "as `where`"),
        ({"where": models.Filter()}, TypeError, "as `filter`"),
        ({"where": {"year": {"gte": 1}}}, ValueError, r"must use \$eq"),
        ({"where": {"year": [1, 2]}}, ValueError, r"use `\$in`"),
        ({"where": {"year": {"$in": "ab"}}}, ValueError, "take a list"),
        ({"where": {"year": {"$gt": None}}}, ValueError, "a number or a date"),
        ({"where": {"$or": []}}, ValueError, "at least one"),
        ({"where": {"$not": {}}}, ValueError, "not a field"),
        ({"where": {"a..b": 1}}, UnexpectedResponse, "Invalid JSON path"),
    ],
)
def test_a_bad_search_says_why(client, arguments, error, message):
    with pytest.raises(error, match=message):
        quiver.search_texts(client, **{"collection": "books", "query": "book"} | arguments)


def test_a_model_is_added_later(client, name):
    quiver.add_texts(client, name, TEXTS, model="bm25")
    with pytest.warns(UserWarning, match="only by words.*model='topics'"):
        quiver.add_texts(client, name, TEXTS)
    quiver.add_texts(client, name, TEXTS, model="topics")
    assert found(client, name, "music", limit=1) == TEXTS[:1] and client.count(name).count == 3
    with pytest.raises(quiver.QuiverError, match="has no vector for"):
        quiver.add_texts(client, name, TEXTS, model=MINILM)


def test_a_reopened_directory_has_its_model_or_names_it(tmp_path, endpoint):
    with quiver.connect(tmp_path, models=[endpoint]) as client:
        quiver.add_texts(client, "c", TEXTS)
    with quiver.connect(tmp_path) as client:
        assert found(client, "c", "music", limit=1) == TEXTS[:1]
    with quiver.connect(tmp_path, models=[]) as client:
        for function in (quiver.add_texts, quiver.search_texts):
            with pytest.raises(quiver.QuiverError, match="needs the model `topics`"):
                function(client, "c", "violin")
        assert found(client, "c", "violin", using="words") == TEXTS[:1]


def test_asynchronous_calls_create_one_collection_together(client, directory, name):
    async def use():
        async with await quiver.connect_async(directory) as other:
            await asyncio.gather(*(quiver.add_texts_async(other, name, text, metadata={"at": at}) for at, text in enumerate(TEXTS)))
            passages = await quiver.search_texts_async(other, name, "vegetable", where={"at": {"$gt": 0}})
            assert [passage.text for passage in passages] == TEXTS[1:]
            with pytest.raises(quiver.QuiverError, match="no collection"):
                await quiver.search_texts_async(other, "absent", "vegetable")
            with pytest.raises(TypeError, match="ends in `_async`"):
                quiver.search_texts(other, name, "vegetable")
            with pytest.raises(TypeError, match="without `_async`"):
                await quiver.add_texts_async(client, name, "vegetable")

    asyncio.run(use())


@pytest.mark.parametrize("model, language", [(None, "en"), ("qdrant/bm25", "de,English"), (MINILM, "japanese"), (None, "none,th")])
def test_collections_and_vectors_equal_those_of_an_import(client, name, tmp_path, model, language):
    # An import also indexes the name of the file, so this one has no words.
    (tmp_path / "-.md").write_text(f"# Music\n\n{TEXTS[0]}\n")
    quiver.import_files(client, f"{name} imported", tmp_path, model=model, language=language)
    quiver.add_texts(client, name, TEXTS[0], metadata={"heading": "Music"}, model=model, language=language)

    def contents(collection):
        info, (point,) = client.get_collection(collection), client.scroll(collection, with_vectors=True)[0]
        return info.config, info.payload_schema, point.vector, point.payload["text"], point.payload["heading"]

    assert contents(name) == contents(f"{name} imported")


def test_import_files_keeps_the_points_of_an_emptied_directory(client, name, tmp_path):
    (tmp_path / "guide.md").write_text("Descale the kettle.")
    quiver.import_files(client, name, tmp_path)
    (tmp_path / "guide.md").unlink()
    (tmp_path / "NOT_MOUNTED").write_text("The disk is missing.")
    assert "lost all its files" in quiver.import_files(client, name, tmp_path)
    assert client.count(name).count == 2


@pytest.mark.parametrize("first", ["python", "import"])
def test_python_and_the_commands_share_a_collection(client, name, tmp_path, first):
    (tmp_path / "guide.md").write_text("# Care\n\nDescale the kettle every month.\n")
    (tmp_path / "old.md").write_text("This file is deleted later.\n")
    if first == "import":
        quiver.import_files(client, name, tmp_path)
    quiver.add_texts(client, name, TEXTS[:2], metadata={"source": str(tmp_path / "old.md")})
    quiver.import_files(client, name, tmp_path)
    (tmp_path / "old.md").unlink()
    assert "1 removed" in quiver.import_files(client, name, tmp_path, flags=["--prune"])
    assert client.count(name).count == 3

    (passage,) = quiver.search_texts(client, name, "appliance", where={"heading": "Care"})
    assert passage.text == "Descale the kettle every month." and passage.metadata["source"].endswith("guide.md")
    assert "_import" not in passage.metadata
    server = quiver.address(client)
    command = [os.environ["QUIVER_BINARY"], "search", name, "music", "--json", "--url", server.url]
    hits = json.loads(subprocess.check_output(command, env={"QUIVER__SERVICE__API_KEY": server.api_key}))
    assert hits[0]["payload"]["text"] == TEXTS[0]
    assert [(hit["id"], hit["score"]) for hit in hits] == [(one.id, one.score) for one in quiver.search_texts(client, name, "music")]
