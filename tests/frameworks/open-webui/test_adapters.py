"""Open WebUI's two Qdrant adapters, unmodified, with the version of the client that it pins.

`scripts/open-webui` fetches them. Only the two modules that read the application's settings are replaced.
"""

import datetime
import importlib
import pathlib
import subprocess
import sys
import types
import uuid

import conftest
import fakes
import pytest
from qdrant_client import models

pytestmark = pytest.mark.skipif(conftest.LOCAL, reason="the adapters connect to a URL")

PLAIN, MULTITENANT = "qdrant", "qdrant_multitenancy"
QUERY = "a fox in the frozen forest"
ALL = range(len(fakes.TEXTS))
#: Two knowledge bases. The multi-tenant adapter keeps them in one collection.
OURS, THEIRS = "ours", "theirs"
#: The ids of the other knowledge base begin here.
THEIR_FIRST = 100
only_plain = pytest.mark.parametrize("kind", [PLAIN])
only_multitenant = pytest.mark.parametrize("kind", [MULTITENANT])


def point_id(at):
    return str(uuid.UUID(int=at + 1))


def metadata(at):
    facts = fakes.FACTS[at % len(ALL)]
    return {"file_id": f"file-{at % 3}", "hash": f"hash-{at}"} | {key: facts[key] for key in ("kind", "year", "rating", "open")}


def item(at):
    text = fakes.TEXTS[at % len(ALL)]
    return {"id": point_id(at), "text": text, "vector": fakes.dense(text), "metadata": metadata(at)}


def rows(result):
    (ids,), (documents,), (metadatas,) = result.ids, result.documents, result.metadatas
    return list(zip(ids, documents, metadatas, strict=True))


def rows_of(numbers):
    return [(point_id(at), fakes.TEXTS[at % len(ALL)], metadata(at)) for at in numbers]


def assert_finds(result, numbers, limit=None):
    """The adapters map the cosine to the range from 0 to 1."""
    scores = {at: (fakes.cosine(fakes.dense(QUERY), item(at)["vector"]) + 1) / 2 for at in numbers}
    expected = fakes.ranked(scores, limit)
    assert rows(result) == rows_of(at for at, _ in expected)
    assert result.distances == [[fakes.approximately(score) for _, score in expected]]


def assert_theirs_are_untouched(store):
    assert rows(store.get(THEIRS)) == rows_of(THEIR_FIRST + at for at in ALL)


@pytest.fixture(scope="session")
def source():
    script = pathlib.Path(__file__).resolve().parents[3] / "scripts/open-webui"
    return subprocess.run([script], check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


@pytest.fixture(params=[PLAIN, MULTITENANT])
def kind(request):
    return request.param


@pytest.fixture
def on_disk():
    return False


@pytest.fixture
def adapter(source, server, transport, name, kind, on_disk, monkeypatch):
    """An adapter without data. It reads its settings when it is imported, so each test imports it again."""
    config = types.SimpleNamespace(
        QDRANT_URI=server.url,
        QDRANT_GRPC_PORT=server.grpc_port,
        QDRANT_PREFER_GRPC=transport == "grpc",
        QDRANT_API_KEY=None,
        QDRANT_COLLECTION_PREFIX=f"{name}-webui",
        QDRANT_HNSW_M=24,
        QDRANT_ON_DISK=on_disk,
        QDRANT_TIMEOUT=30,
    )
    env = types.SimpleNamespace(
        RAG_METADATA_MAX_VALUE_CHARS=None, CHAT_STREAM_RESPONSE_CHUNK_MAX_BUFFER_SIZE=None, ENABLE_ORJSON=False
    )
    monkeypatch.syspath_prepend(source)
    monkeypatch.setitem(sys.modules, "open_webui.config", config)
    monkeypatch.setitem(sys.modules, "open_webui.env", env)
    module = f"open_webui.retrieval.vector.dbs.{kind}"
    sys.modules.pop(module, None)
    made = importlib.import_module(module).QdrantClient()
    yield made
    made.reset()
    made.client.close()


@pytest.fixture
def store(adapter):
    """An adapter with the same texts in two knowledge bases."""
    adapter.insert(OURS, [item(at) for at in ALL])
    adapter.insert(THEIRS, [item(THEIR_FIRST + at) for at in ALL])
    return adapter


@pytest.fixture
def stored_in(adapter, kind):
    """The name of the collection that has our knowledge base."""
    return f"{adapter.collection_prefix}_{OURS if kind == PLAIN else 'knowledge'}"


def collections(client, adapter):
    prefix = f"{adapter.collection_prefix}_"
    return {one.name.removeprefix(prefix) for one in client.get_collections().collections if one.name.startswith(prefix)}


@pytest.mark.parametrize("on_disk", [False, True])
def test_the_first_insert_creates_the_collection_and_its_indexes(store, client, kind, on_disk, stored_in):
    info = client.get_collection(stored_in)
    vectors, hnsw = info.config.params.vectors, info.config.hnsw_config
    assert (vectors.size, vectors.distance, vectors.on_disk) == (fakes.SIZE, models.Distance.COSINE, on_disk)
    assert (hnsw.m, hnsw.payload_m) == ((24, None) if kind == PLAIN else (0, 24))
    count = len(ALL) if kind == PLAIN else 2 * len(ALL)
    tenants = {"metadata.hash": False, "metadata.file_id": False} | ({} if kind == PLAIN else {"tenant_id": True})
    assert info.points_count == count
    assert {
        field: (index.data_type, bool(index.params.is_tenant), index.params.on_disk, index.points)
        for field, index in info.payload_schema.items()
    } == {field: (models.PayloadSchemaType.KEYWORD, is_tenant, on_disk, count) for field, is_tenant in tenants.items()}
    assert_finds(store.search(OURS, [fakes.dense(QUERY)], {"file_id": "file-1"}), [1, 4, 7])


def test_has_collection(adapter):
    assert not adapter.has_collection(OURS)
    adapter.insert(OURS, [item(0)])
    assert adapter.has_collection(OURS)
    assert not adapter.has_collection(THEIRS)


def test_get_returns_what_was_inserted(store):
    assert rows(store.get(OURS)) == rows_of(ALL)
    assert_theirs_are_untouched(store)


def test_metadata_keep_their_types(adapter):
    kept = {"title": "Zürich 東京", "size": 2**53 + 1, "score": 0.1, "whole": 2.0, "draft": False, "a.b": ""}
    given = kept | {"tags": ["x", 1], "created": datetime.datetime(2020, 1, 2), "missing": None, "pages": [1]}
    adapter.insert(OURS, [item(0) | {"metadata": given}])
    ((_, _, found),) = rows(adapter.get(OURS))
    expected = kept | {"tags": "['x', 1]", "created": "2020-01-02 00:00:00"}
    assert found == expected
    assert {key: type(value) for key, value in found.items()} == {key: type(value) for key, value in expected.items()}


def test_upsert_creates_replaces_and_adds(adapter):
    adapter.upsert(OURS, [item(0), item(1)])
    adapter.upsert(OURS, [{"id": point_id(1), "text": QUERY, "vector": fakes.dense(QUERY), "metadata": {"hash": "new"}}, item(2)])
    replaced = (point_id(1), QUERY, {"hash": "new"})
    assert rows(adapter.get(OURS)) == [*rows_of([0]), replaced, *rows_of([2])]
    best = adapter.search(OURS, [fakes.dense(QUERY)], limit=1)
    assert (rows(best), best.distances) == ([replaced], [[fakes.approximately(1.0)]])
    assert rows(adapter.query(OURS, {"hash": "hash-1"})) == []
    assert rows(adapter.query(OURS, {"hash": "new"})) == [replaced]


@pytest.mark.filterwarnings("ignore:Batch upload failed")
def test_a_vector_of_other_dimensions_is_refused(store):
    with pytest.raises(Exception, match=f"expected dim: {fakes.SIZE}, got 2"):
        store.upsert(OURS, [item(0) | {"vector": [1.0, 2.0], "text": "changed"}])
    assert rows(store.get(OURS)) == rows_of(ALL)


def test_search(store):
    assert_finds(store.search(OURS, [fakes.dense(QUERY)], limit=4), ALL, 4)
    assert_finds(store.search(THEIRS, [fakes.dense(QUERY)], limit=100), [THEIR_FIRST + at for at in ALL])


def test_search_with_filters(store):
    for condition, matching in [
        ({"kind": "animal"}, [0, 1, 5]),
        ({"year": 2010}, [2]),
        ({"open": False}, [1, 4, 6, 9]),
        ({"file_id": {"$in": ["file-0", "file-2"]}}, [0, 2, 3, 5, 6, 8, 9]),
        ({"year": {"$in": [1975, 2022, 1]}}, [6, 9]),
        ({"file_id": "file-0", "kind": "people"}, [3, 9]),
        ({"file_id": {"$in": []}}, []),
        ({"hash": f"hash-{THEIR_FIRST}"}, []),
    ]:
        assert_finds(store.search(OURS, [fakes.dense(QUERY)], condition), matching)


@only_plain
def test_search_without_a_limit_asks_for_a_billion_points(adapter):
    adapter.insert(OURS, [item(at) for at in range(30)])
    assert sorted(rows(adapter.search(OURS, [fakes.dense(QUERY)], limit=None))) == rows_of(range(30))


def test_hybrid_search_is_left_to_the_application(store):
    assert store.hybrid_search(OURS, QUERY, [fakes.dense(QUERY)]) is None


def test_query(store, kind):
    assert rows(store.query(OURS, {"file_id": "file-1"})) == rows_of([1, 4, 7])
    assert rows(store.query(OURS, {"file_id": "file-1"}, limit=2)) == rows_of([1, 4])
    assert rows(store.query(OURS, {"hash": f"hash-{THEIR_FIRST}"})) == []
    assert rows(store.query(OURS, {})) == rows_of(ALL)
    # One adapter asks for any of the conditions, the other for all.
    matching = [0, 3, 6, 8, 9] if kind == PLAIN else [3, 9]
    assert rows(store.query(OURS, {"file_id": "file-0", "kind": "people"})) == rows_of(matching)


def test_get_and_query_read_page_by_page(adapter, client, stored_in):
    many = range(2_100)
    vectors = [fakes.dense(text) for text in fakes.TEXTS]
    items = [{"id": id, "text": text, "metadata": facts} for id, text, facts in rows_of(many)]
    adapter.insert(OURS, [one | {"vector": vectors[at % len(ALL)]} for at, one in enumerate(items)])
    client.update_collection(stored_in, strict_mode_config=models.StrictModeConfig(enabled=True, max_query_limit=1_000))
    assert rows(adapter.get(OURS)) == rows_of(many)
    is_open = [at for at in many if metadata(at)["open"]]
    assert rows(adapter.query(OURS, {"open": True})) == rows_of(is_open)
    assert rows(adapter.query(OURS, {"open": True}, limit=1_100)) == rows_of(is_open[:1_100])


def test_delete(store):
    store.delete(OURS, ids=[point_id(0), point_id(5), point_id(THEIR_FIRST), point_id(999)])
    assert rows(store.get(OURS)) == rows_of([1, 2, 3, 4, 6, 7, 8, 9])
    store.delete(OURS, filter={"file_id": "file-0", "kind": "people"})
    assert rows(store.get(OURS)) == rows_of([1, 2, 4, 6, 7, 8])
    assert_finds(store.search(OURS, [fakes.dense(QUERY)]), [1, 2, 4, 6, 7, 8])
    store.delete(OURS)
    assert rows(store.get(OURS)) == []
    assert_theirs_are_untouched(store)


def test_delete_collection(store):
    store.delete_collection(OURS)
    assert not store.has_collection(OURS)
    assert_theirs_are_untouched(store)
    store.delete_collection(OURS)
    store.insert(OURS, [item(3)])
    assert rows(store.get(OURS)) == rows_of([3])


def test_reset_deletes_only_its_own_collections(store, client, name):
    client.create_collection(name, vectors_config={})
    store.reset()
    assert collections(client, store) == set()
    assert not store.has_collection(OURS)
    assert client.delete_collection(name)


@only_plain
def test_a_missing_collection_is_an_error_except_for_query(adapter):
    assert adapter.query(OURS, {"hash": "x"}) is None
    for call in (adapter.get, adapter.delete, lambda name: adapter.search(name, [fakes.dense(QUERY)])):
        with pytest.raises(Exception, match=r"404 \(Not Found\)|StatusCode\.NOT_FOUND"):
            call(OURS)


@only_multitenant
def test_a_missing_collection_or_tenant_has_nothing(adapter):
    def read():
        return [adapter.get(OURS), adapter.query(OURS, {"kind": "animal"}), adapter.search(OURS, [fakes.dense(QUERY)])]

    assert read() == [None] * 3
    assert adapter.delete(OURS) is None
    adapter.insert(THEIRS, [item(0)])
    assert [rows(result) for result in read()] == [[]] * 3


@only_multitenant
def test_each_kind_of_tenant_has_its_collection(adapter, client):
    homes = {
        "user-memory-1": "memories", "file-1": "files", "web-search-1": "web-search", "a" * 63: "hash-based", OURS: "knowledge"
    }
    for at, tenant in enumerate(homes):
        adapter.insert(tenant, [item(at)])
    assert collections(client, adapter) == set(homes.values())
    for at, (tenant, home) in enumerate(homes.items()):
        (point,), _ = client.scroll(f"{adapter.collection_prefix}_{home}")
        assert (point.id, point.payload["tenant_id"]) == (point_id(at), tenant)
        assert rows(adapter.get(tenant)) == rows_of([at])
