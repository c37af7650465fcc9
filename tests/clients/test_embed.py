"""`quiver embed` changes the model of a collection while it is in use (docs/embed.md)."""

import json
import subprocess
import threading
import time

import mock_models
import pytest
from importing import Importer
from mock_models import embed
from pages import Shell, blocks
from qdrant_client import models
from quiver_server import Server
from rest_calls import Refused, call

from conftest import connect

E5 = "intfloat/e5-small-v2"


@pytest.fixture(scope="module")
def mock():
    with mock_models.served() as endpoint:
        yield endpoint


@pytest.fixture(scope="module")
def server(mock):
    with Server(settings={"INFERENCE__MODELS": json.dumps(mock.models("old", "new", "third", E5))}) as running:
        yield running


class Collection(Importer):
    def create(self, count=100, vectors=None, **settings):
        metadata = {"inference_models": {name: "old" for name in ([""] if vectors else ["dense"])}}
        self.call("PUT", "", {"vectors": vectors or {"dense": {"size": 6, "distance": "Cosine"}}, "metadata": metadata} | settings)
        if count:
            self.put({number: f"text {number}" for number in range(count)})

    def put(self, texts, vector=lambda text: text, **options):
        points = [{"id": number, "vector": vector(text), "payload": {"text": text}} for number, text in texts.items()]
        self.call("PUT", "/points", {"points": points} | options)

    def embed_command(self, *flags):
        return [self.server.binary, "embed", self.name, *flags, "--url", self.server.url]

    def embed(self, *flags, code=0):
        done = subprocess.run(self.embed_command(*flags), capture_output=True, text=True, timeout=120)
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout + done.stderr

    def score(self, text, **options):
        return self.call("POST", "/points/query", {"query": {"text": text}, "limit": 1} | options)["points"][0]["score"]

    def searched_model(self, **options):
        self.mock.take_texts("")
        self.score(text := f"question {next(self.serial)}", **options)
        (model,) = {body["model"] for _, _, body in self.mock.requests if body["input"][0].endswith(text)}
        return model

    def check(self, vector, model, prefix=""):
        points = self.points()
        assert points
        for point in points:
            assert point["vector"].get(vector) == pytest.approx(embed(model, prefix + point["payload"]["text"]), abs=1e-3), point

    def vector_names(self):
        params = self.call("GET", "")["config"]["params"]
        return {*([""] if "size" in params["vectors"] else params["vectors"]), *params.get("sparse_vectors", {})}


@pytest.fixture
def collection(server, mock, name, tmp_path):
    made = Collection(server, name, tmp_path)
    made.mock, made.serial, mock.hook = mock, (f"{name} {number}" for number in range(1000)), None
    return made


def test_searches_switch_at_once_and_the_old_vectors_remain(collection, mock):
    collection.create()
    mock.take_texts("")
    assert "100 texts embedded" in collection.embed("--model", "new", "--no-switch")
    assert mock.take_texts("old") == []
    assert (collection.searched_model(), collection.searched_model(using="dense_2")) == ("old", "new")
    assert "0 texts embedded" in collection.embed("--model", "new")
    assert collection.searched_model() == collection.searched_model(using="dense") == "new"
    assert collection.vector_names() == {"dense", "dense_2"}
    collection.put({100: "later"})
    collection.check("dense", "old")
    collection.check("dense_2", "new")

    assert "not on standby" in collection.embed("--drop", "dense_2", code=2)
    assert "0 texts embedded" in collection.embed("--model", "old", "--reuse") and collection.searched_model() == "old"
    collection.embed("--drop", "dense_2")
    assert collection.vector_names() == {"dense"}


def test_a_program_that_names_the_old_vector_keeps_working(collection, server, transport):
    client = connect(server, transport, cloud_inference=True)

    def write(number):
        vector = {"dense": models.Document(text=f"text {number}", model="old")}
        client.upsert(collection.name, [models.PointStruct(id=number, vector=vector, payload={"text": f"text {number}"})])

    collection.create(3)
    steps = [("--model", "new", "--no-switch"), ("--model", "new"), ("--drop", "dense"), ("--model", "third"), ("--drop", "dense_2")]
    for number, flags in enumerate(steps, 3):
        collection.embed(*flags)
        write(number)
        collection.check(*(("dense_2", "new") if number < 6 else ("dense_3", "third")))
    (best,) = client.query_points(collection.name, models.Document(text="text 7", model=""), using="dense", limit=1).points
    assert (best.id, best.score) == (7, pytest.approx(1))


def test_no_text_gets_the_vector_of_its_older_version(collection, mock):
    collection.create()
    seen = []

    def edit(body):
        if body["model"] == "new" and "text 0" in body["input"]:
            mock.hook = check
            collection.put({0: "replaced"}, vector=lambda text: {"dense": embed("old", text)})
            collection.call("POST", "/points/payload", {"points": [1], "payload": {"text": "edited"}})
            collection.call("POST", "/points/delete", {"points": [2]})

    def check(body):
        # The next pass embeds the new texts, and the first one must have skipped them.
        if "edited" in body["input"]:
            seen.extend(collection.call("POST", "/points", {"ids": [0, 1, 3], "with_vector": ["dense_2"]}))

    mock.hook = edit
    collection.embed("--model", "new", "--parallel", "1")
    assert [bool(point["vector"]) for point in seen] == [False, False, True]
    collection.check("dense_2", "new")


def test_a_payload_that_changes_before_the_switch_is_embedded_again(collection):
    collection.create(5)
    collection.embed("--model", "new", "--no-switch")
    collection.call("POST", "/points/payload", {"points": [1], "payload": {"text": "edited"}})
    collection.call("POST", "/points/payload", {"points": [2], "payload": {"tag": 1}})
    collection.call("POST", "/points/payload/delete", {"points": [3], "keys": ["text"]})
    assert "1 texts embedded" in collection.embed("--model", "new", "--force")
    assert "dense_2" not in collection.points()[3]["vector"]
    collection.call("POST", "/points/delete", {"points": [3]})
    collection.check("dense_2", "new")


def test_a_killed_command_resumes(collection, mock):
    collection.create(300)
    is_halfway, is_killed = threading.Event(), threading.Event()

    def stall(body):
        if "text 200" in body["input"]:
            is_halfway.set()
            is_killed.wait(60)

    mock.hook = stall
    with subprocess.Popen(collection.embed_command("--model", "new", "--parallel", "1")) as process:
        assert is_halfway.wait(60)
        process.kill()
    is_killed.set()
    assert collection.searched_model() == "old"
    collection.embed("--model", "new")
    assert 76 <= sum(text.startswith("text") for text in mock.take_texts("new")) <= 108
    collection.check("dense_2", "new")


def test_an_incomplete_vector_is_not_searched(collection, mock):
    collection.create(40)
    collection.call("PUT", "/points", {"points": [{"id": 40, "vector": {"dense": embed("old", "a picture")}}]})
    mock.hook = lambda body: (400, {"error": "too long"}) if "text 7" in body["input"] else None
    report = collection.embed("--model", "new", code=2)
    assert "point 7: " in report and "39 texts embedded" in report and "1 of them are found by the old vector" in report
    assert collection.searched_model() == "old"
    collection.embed("--model", "new", "--force")
    assert collection.searched_model() == "new"


def test_batches_shrink_for_a_slow_model(mock, tmp_path):
    mock.hook = None
    settings = {"INFERENCE__MODELS": json.dumps(mock.models("old", "new")), "SERVICE__REQUEST_TIMEOUT_S": "8"}
    with Server(settings=settings) as server:
        slow = Collection(server, "slow", tmp_path)
        slow.create(8)
        mock.hook = lambda body: time.sleep(9 if len(body["input"]) > 4 else 0)
        try:
            assert "8 texts embedded" in slow.embed("--model", "new")
        finally:
            mock.hook = None


def test_a_failing_standby_model_does_not_fail_writes(collection, mock):
    collection.create(3)
    collection.embed("--model", "new", "--no-switch")
    mock.hook = lambda body: (401, {}) if body["model"] == "new" else None
    collection.put({3: "later"})
    assert "`dense_2` was not computed" in json.dumps(call(collection.server, "GET", "/issues"))
    mock.hook = None
    assert "1 texts embedded" in collection.embed("--model", "new")
    collection.check("dense_2", "new")


def test_the_result_equals_a_fresh_import_and_the_next_import_embeds_nothing(collection, mock, server):
    collection.write("docs/guide.md", "# Garden\n\nA potato grows.\n\n# Music\n\nA violin sings.\n")
    collection.write("docs/shop.csv", "name,description,sku\nKettle,It boils water.,AB-1\n")
    collection.run("docs", "--model", "old", "--language", "en")
    collection.embed("--model", E5)
    collection.embed("--model", "bm25", "--language", "de")
    collection.embed("--drop", "dense")
    collection.embed("--drop", "words")
    fresh = Importer(server, f"{collection.name}-fresh", collection.folder)
    fresh.run("docs", "--model", E5, "--language", "de")
    assert [{"dense": one["vector"]["dense_2"], "words": one["vector"]["words_2"]} for one in collection.points()] == [
        one["vector"] for one in fresh.points()
    ]
    assert "0 points written, 0 updated, 3 unchanged" in collection.run("docs", "--model", "old")
    collection.write("docs/shop.csv", "name,description,sku\nKettle,It boils water.,AB-2\n")
    assert "1 points written" in collection.run("docs")


def test_an_import_with_a_first_model_embeds_the_other_paths_too(collection):
    collection.run(collection.write("one.txt", "First text."), "--model", "bm25")
    assert "`quiver embed" in collection.run(collection.write("two.txt", "Second text."))
    collection.run(collection.write("three.txt", "Third text."), "--model", "new")
    collection.check("dense", "new")


def test_an_import_that_began_before_the_first_model_catches_up(collection, mock):
    collection.create(1)
    collection.write("notes.txt", "The kettle boils.")

    def add_words(body):
        if "The kettle boils." in body["input"]:
            mock.hook = None
            collection.embed("--model", "bm25")

    mock.hook = add_words
    collection.run("notes.txt")
    assert all("words" in point["vector"] for point in collection.points())


@pytest.mark.parametrize("distance", ["Cosine", "Euclid", "Dot", "Manhattan"])
def test_vectors_from_elsewhere_are_adopted_only_if_they_are_of_the_model(collection, mock, distance):
    collection.call("PUT", "", {"vectors": {"size": 8, "distance": distance}})
    points = [{"id": at, "vector": embed("new", f"text {at}"), "payload": {"page_content": f"text {at}"}} for at in range(20)]
    collection.call("PUT", "/points", {"points": points})
    assert "20 texts embedded" in collection.embed("--model", "third", "--no-switch")
    collection.embed("--drop", "dense")
    assert "0 texts embedded" in collection.embed("--model", "new") and collection.vector_names() == {""}
    assert "20 texts embedded" in collection.embed("--model", "bm25")
    command = [collection.server.binary, "search", collection.name, "text 13", "--limit", "1", "--url", collection.server.url]
    assert subprocess.check_output(command, text=True).split() == ["1.", "point", "13", "text", "13"]
    if distance == "Cosine":
        assert json.loads(subprocess.check_output([*command, "--json"]))[0]["similarity"] == pytest.approx(1, abs=1e-3)


def test_a_collection_without_a_model_tells_later_imports_apart(collection):
    collection.call("PUT", "", {"vectors": {"size": 3, "distance": "Cosine"}})
    collection.embed("--model", "new")
    for name in ("index", "ann/a"):
        collection.write(f"docs/{name}.txt", f"The text of {name}.")
    collection.run("docs")
    collection.call("POST", "/points/payload", {"payload": {"tenant": "ann"}, "filter": {}})
    (collection.folder / "docs/ann/a.txt").unlink()
    collection.write("docs/bob/a.txt", "Something else.")
    collection.run("docs", "--prune")
    assert ("Something else.", None) in collection.values("text", "tenant")


def test_the_searched_vector_gets_writes_while_a_change_is_undone(collection):
    collection.create(3)
    collection.embed("--model", "new")
    collection.embed("--model", "old", "--reuse", "--no-switch")
    collection.put({3: "later"}, vector=lambda text: {"dense": {"text": text, "model": "old"}})
    collection.check("dense_2", "new")


def test_going_back_does_not_reuse_the_vector_of_an_older_text(collection):
    collection.create(3)
    collection.embed("--model", "new")
    collection.call("POST", "/points/payload", {"payload": {"text": "edited"}, "points": [1]})
    collection.call("PUT", "/points/vectors", {"points": [{"id": 1, "vector": {"dense_2": embed("new", "edited")}}]})
    collection.embed("--model", "old")
    collection.check("dense_3", "old")


@pytest.mark.parametrize("missing", [0, 1])
def test_searches_do_not_switch_to_a_failing_model(collection, mock, missing):
    collection.create(3)
    collection.embed("--model", "new")
    if missing:
        collection.put({3: "later"}, vector=lambda text: {"dense_2": embed("new", text)})
    mock.hook = lambda body: (401, {}) if body["model"] == "old" else None
    assert "401" in collection.embed("--model", "old", "--reuse", code=2)
    mock.hook = None
    assert collection.searched_model() == "new"


def test_a_drop_loses_no_point_and_fails_no_write(collection, mock):
    collection.create(3)
    collection.embed("--model", "new")
    collection.put({3: "later"}, vector=lambda text: {"dense": embed("old", text)})
    assert "1 points have" in collection.embed("--drop", "dense", code=2)
    collection.embed("--model", "new")

    def drop(body):
        if body["model"] == "old":
            mock.hook = None
            collection.embed("--drop", "dense")

    mock.hook = drop
    collection.put({4: "during the drop"})
    assert collection.vector_names() == {"dense_2"} and len(collection.points()) == 5
    collection.check("dense_2", "new")


def test_vectors_of_two_models_are_not_adopted(collection):
    collection.call("PUT", "", {"vectors": {"size": 8, "distance": "Cosine"}})
    fields = ["page_content"] * 99 + ["text"]
    vectors = [embed("new" if at < 50 else "third", f"text {at}") for at in range(100)]
    points = [{"id": at, "vector": vectors[at], "payload": {fields[at]: f"text {at}"}} for at in range(100)]
    collection.call("PUT", "/points", {"points": points})
    assert "100 texts embedded" in collection.embed("--model", "new", "--text", "page_content")


def test_another_field_and_stale_vectors_are_embedded_again(collection):
    collection.create(3)
    collection.call("POST", "/points/payload", {"payload": {"doc": {"body": "the body"}}, "filter": {}})
    assert "3 texts embedded" in collection.embed("--model", "old", "--text", "doc.body")
    command = [collection.server.binary, "search", collection.name, "body", "--limit", "1", "--url", collection.server.url]
    assert "the body" in subprocess.check_output(command, text=True)
    collection.call("POST", "/points/payload", {"payload": {"doc": {"body": "edited"}}, "filter": {}})
    assert "0 texts embedded" in collection.embed("--model", "old")
    assert "3 texts embedded" in collection.embed("--model", "old", "--again")
    assert all(point["vector"]["dense_3"] == pytest.approx(embed("old", "edited"), abs=1e-3) for point in collection.points())


def test_the_unnamed_vector_is_replaced_with_its_settings(collection):
    collection.create(3, vectors={"size": 6, "distance": "Cosine", "datatype": "float16", "hnsw_config": {"m": 7}})
    collection.embed("--model", "new")
    collection.put({3: "later"}, vector=lambda text: {"text": text, "model": "old"})
    collection.check("", "old")
    collection.embed("--drop", "")
    collection.put({4: "last"})
    collection.check("dense", "new")
    vectors = collection.call("GET", "")["config"]["params"]["vectors"]
    assert vectors == {"dense": {"size": 8, "distance": "Cosine", "datatype": "float16", "hnsw_config": {"m": 7}}}


def test_shard_keys_strict_mode_and_expiry(collection):
    collection.create(0, sharding_method="custom", expiry_config={"ttl_seconds": 3600})
    for key in ("ann", 7):
        collection.call("PUT", "/shards", {"shard_key": key})
        collection.put({number: f"{key} {number} " + "long " * 500 for number in range(20)}, shard_key=key)
    collection.call("PUT", "/index", {"field_name": "tenant", "field_schema": {"type": "keyword", "is_tenant": True}})
    limits = {"unindexed_filtering_retrieve": False, "unindexed_filtering_update": False, "require_tenant_filter": True}
    collection.call("PATCH", "", {"strict_mode_config": {"enabled": True, "upsert_max_batchsize": 7, "max_query_limit": 9} | limits})
    assert "--restart-ttl" in collection.embed("--model", "new", code=2) and collection.vector_names() == {"dense"}
    assert "40 texts embedded" in collection.embed("--model", "new", "--restart-ttl")
    collection.call("PATCH", "", {"strict_mode_config": {"enabled": False}})
    for key in ("ann", 7):
        for point in collection.call("POST", "/points/scroll", {"shard_key": key, "limit": 20, "with_vector": True})["points"]:
            assert point["vector"]["dense_2"] == pytest.approx(embed("new", point["payload"]["text"]), abs=1e-6)


def test_mistakes_change_nothing(collection):
    assert "no collection" in collection.embed("--model", "new", code=2)
    collection.create(3)
    assert "--model absent" in collection.embed("--model", "absent", code=2)
    assert "they have: text" in collection.embed("--model", "new", "--text", "body.text", code=2)
    assert "only to `--model bm25`" in collection.embed("--model", "new", "--language", "de", code=2)
    assert '["dense"]' in collection.embed("--model", "new", "--replace", "other", code=2)
    assert collection.call("GET", "")["config"]["metadata"] == {"inference_models": {"dense": "old"}}
    with pytest.raises(Refused, match="400"):
        collection.score("question", using="dense_2")


def test_the_commands_of_the_manual(server, mock, tmp_path):
    manual = Collection(server, "manual", tmp_path)
    manual.run(manual.write("guide.txt", "The kettle boils."), "--model", "old")
    manual.write("queries.jsonl", '{"id": 1, "text": "kettle"}')
    manual.write("qrels.txt", "1 0 guide.txt 1")
    commands = "".join(blocks("docs/embed.md")).splitlines()
    printed = Shell(tmp_path).run_all([f"{command} --url {server.url}" for command in commands])
    assert "dense:dense_2" in printed and "both:dense_2" in printed and manual.vector_names() == {"words", "dense_2"}
    manual.check("dense_2", E5, "passage: ")
