"""docs/text.md: the BM25 options of a collection, typos and highlights."""

import contextlib

import jwt
import pytest
from conftest import connect
from google.protobuf import empty_pb2, unknown_fields
from qdrant_client import QdrantClient, grpc, models
from quiver_server import Server, free_ports
from rest_calls import Refused, call

TEXTS = [
    "A violin is a musical instrument.",
    "The planet has two moons.",
    "Planes, planes and more planes.",
    "Error E1042 happened in 2024.",
    "Die Häuser in Köln.",
    "パッケージをインストールする。",
    "Which instruments measure pressure?",
]
OPTIONS = {"tokenizer": "multilingual", "keep_numbers": True, "language": ["english", "german"], "fuzzy": True}
INDEX = {"type": "text", "tokenizer": "multilingual", "scoring": True}


def create(server, name, texts=TEXTS, options=OPTIONS, index=INDEX):
    metadata = {"inference_models": {"words": "qdrant/bm25"}, "inference_options": {"words": options}}
    call(server, "PUT", f"/collections/{name}", {"sparse_vectors": {"words": {"modifier": "idf"}}, "metadata": metadata, "shard_number": 3})
    if index:
        call(server, "PUT", f"/collections/{name}/index?wait=true", {"field_name": "text", "field_schema": index})
    points = [{"id": at, "vector": str(text), "payload": {"text": text, "n": at}} for at, text in enumerate(texts)]
    call(server, "PUT", f"/collections/{name}/points?wait=true", {"points": points})
    return name


@pytest.fixture(scope="module")
def words(server):
    yield create(server, "words")
    call(server, "DELETE", "/collections/words")


@pytest.fixture(scope="module")
def client(server, transport):
    connected = connect(server, transport, cloud_inference=True)
    yield connected
    connected.close()


def query(server, name, **body):
    return call(server, "POST", f"/collections/{name}/points/query", body)["points"]


def ids(server, name, **body):
    return [hit["id"] for hit in query(server, name, **body)]


def matching(**match):
    return {"must": [{"key": "text", "match": match}]}


def marked(hit):
    return [hit["highlight"]["fragment"][one["start"] : one["end"]] for one in hit["highlight"]["matches"]]


@pytest.mark.parametrize(
    "text, want",
    [
        ("musicla instrumnet", [0, 6]),
        ("voilin", [0]),
        ("voilni", []),
        ("insturmnet violin", [0, 6]),
        ("mons", []),
        ("planet", [1, 2]),
        ("E1042", [3]),
        ("E1043", []),
        ("2024", [3]),
        ("Haus", [4]),
        ("Häuesr", [4]),
        ("インストール", [5]),
    ],
)
def test_texts_follow_the_options_of_their_collection(client, words, text, want):
    for model in ["", "qdrant/bm25"]:
        assert [hit.id for hit in client.query_points(words, models.Document(text=text, model=model), using="words").points] == want


def test_a_corrected_word_scores_as_the_right_one_and_a_query_can_turn_corrections_off(server, words):
    exact = {"model": "", "options": {"fuzzy": False}}
    right = query(server, words, query=exact | {"text": "musical instrument"})
    assert query(server, words, query={"text": "musicla instrumnet"}) == right == query(server, words, query={"text": "musical instrument"})
    assert query(server, words, query=exact | {"text": "musicla instrumnet"}) == []


def test_groups_and_text_queries_correct_typos(server, words):
    groups = call(server, "POST", f"/collections/{words}/points/query/groups", {"query": {"text": "voilin"}, "group_by": "n"})
    assert [group["id"] for group in groups["groups"]] == [0]
    assert ids(server, words, using="text", query={"text": "voilin"}) == []
    corrected = query(server, words, using="text", query={"text": {"query": "voilin", "fuzzy": True}})
    assert corrected == query(server, words, using="text", query={"text": "violin"}) != []


def test_each_of_several_collections_is_searched_with_its_own_options(server, words, name):
    create(server, name, ["Häuser"], options={"language": "none"})
    assert {hit["collection"] for hit in query(server, f"{words}%7C{name}", query={"text": "Häuser"})} == {words, name}


@pytest.mark.parametrize("index", [None, "keyword", INDEX])
def test_conditions_tolerate_typos_with_any_index(server, name, index):
    create(server, name, [*TEXTS, ["musical", "instrument"]], index=index)
    for match, want in [
        ({"text": "musicla instrumnet"}, [0, 7] if index == INDEX else [0]),
        ({"text_any": "musicla instrumnet"}, [0, 6, 7]),
        ({"text": "planet"}, [1, 2]),
        ({"text": "e1043"}, []),
        ({"text": "インストール"}, [5]),
        ({"text": ""}, []),
    ]:
        assert ids(server, name, filter=matching(fuzzy=True, **match)) == want, match
    assert ids(server, name, filter=matching(text="musicla", fuzzy=False)) == []


@pytest.mark.parametrize("others", ["contact", "contrct"])
def test_typos_are_corrected_among_the_points_that_pass_the_filter(server, name, others):
    create(server, name, ["contract", others, others, "contrat contrat", "contrat"])
    own = {"must": [{"key": "n", "match": {"value": 0}}]}
    for body in [{"query": {"text": "contrct"}}, {"using": "text", "query": {"text": {"query": "contrct", "fuzzy": True}}}]:
        assert ids(server, name, filter=own, **body) == [0]
        assert ids(server, name, filter=own, prefetch=body, query={"fusion": "rrf"}) == [0]


def test_with_a_text_index_reads_and_writes_find_words_in_different_elements(server, name):
    create(server, name, [["red", "cotton"], ["red"], "red cotton"], index=INDEX | {"phrase_matching": True})
    assert ids(server, name, filter=matching(text="red cotton")) == [0, 2]
    assert ids(server, name, filter=matching(phrase="red cotton")) == [2]
    points = f"/collections/{name}/points"
    only_if = {"filter": matching(text="cotton red")}
    call(server, "POST", f"{points}/payload?wait=true", {"points": [0], "payload": {"n": 9}, "only_if": only_if})
    call(server, "POST", f"{points}/delete?wait=true", {"filter": matching(text="red cotton")})
    assert ids(server, name) == [1]


def test_the_arabic_article_finds_nothing(server, name):
    create(server, name, ["البيت", "الكتاب", "كتاب"], options={"tokenizer": "multilingual", "language": "none"})
    for body in [{"query": {"text": "الكتاب"}}, {"using": "text", "query": {"text": "الكتاب"}}, {"filter": matching(text_any="الكتاب")}]:
        assert sorted(ids(server, name, **body)) == [1, 2]
    call(server, "POST", f"/collections/{name}/points/delete?wait=true", {"filter": matching(text_any="الكتاب")})
    assert ids(server, name) == [0]


@pytest.mark.parametrize("typo, word", [("чаник", "чайник"), ("데이터베스", "데이터베이스")])
def test_a_missing_letter_is_one_edit_in_any_script(server, name, typo, word):
    create(server, name, [word, "other"])
    text_query = {"using": "text", "query": {"text": {"query": typo, "fuzzy": True}}}
    for body in [{"query": {"text": typo}}, text_query, {"filter": matching(text=typo, fuzzy=True)}]:
        assert [marked(hit) for hit in query(server, name, highlight={}, **body)] == [[word]]


FUZZY_TEXT = {"using": "text", "query": {"text": {"query": "conection", "fuzzy": True}}}
BOTH_SEARCHES = [{"query": {"text": "keyb"}}, {"using": "text", "query": {"text": "keyb"}}]
NESTED = {"must": {"nested": {"key": "text", "filter": matching(text="red")}}}


@pytest.mark.parametrize(
    "index, text, body, want",
    [
        ({"ascii_folding": True}, "Herr Müller", {"filter": matching(text="muler", fuzzy=True)}, ["Müller"]),
        ({"ascii_folding": True}, "Herr Müller", {"query": {"text": "muler"}}, ["Müller"]),
        (None, "Ask the WHO", {"filter": matching(text="WHO")}, ["WHO"]),
        (None, "Ask the WHO", {"highlight": {"text": "WHO"}}, ["WHO"]),
        ({"tokenizer": "prefix"}, "A keyboard", {"filter": matching(text="keyb")}, ["keyboard"]),
        ({"tokenizer": "prefix"}, "A keyboard", {"using": "text", "query": {"text": "keyb"}}, ["keyboard"]),
        ({"tokenizer": "whitespace"}, "C is not C++ or C#", {"filter": matching(text="C++")}, ["C++"]),
        ({"tokenizer": "whitespace"}, "C is not C++ or C#", {"using": "text", "query": {"text": "C++"}}, ["C++"]),
        ({"stemmer": {"type": "snowball", "language": "english"}}, "It connected", FUZZY_TEXT, ["connected"]),
        ({"tokenizer": "prefix"}, "No connections4you", FUZZY_TEXT, ["connections4you"]),
        ({"tokenizer": "prefix"}, "A keyboard", {"prefetch": BOTH_SEARCHES, "query": {"fusion": "rrf"}}, ["keyboard"]),
        (None, "A keyboard", {"query": {"recommend": {"positive": [{"text": "keyboards", "model": ""}]}}, "using": "words"}, ["keyboard"]),
        (None, "keyboard keys", {"filter": matching(prefix="key")}, ["key"]),
        (None, "Née: keyboard", {"filter": matching(substring="ybo")}, ["ybo"]),
        (None, ["red", "cotton"], {"filter": {"must": {"key": "text[]", "match": {"text": "cotton"}}}}, ["cotton"]),
        (None, [{"text": "red cotton"}], {"filter": NESTED, "highlight": {"field": "text[].text"}}, ["red"]),
        (None, "York is not new, but New York is", {"filter": matching(phrase="new york")}, ["New York"]),
        ({"phrase_matching": True}, ["new", "york", "Ne\u0301e in New York"], {"filter": matching(phrase="new york")}, ["New York"]),
    ],
)
def test_a_highlight_marks_what_matched(server, name, index, text, body, want):
    create(server, name, [text], OPTIONS | {"language": "english"}, index and {"type": "text", "scoring": True} | index)
    assert [marked(hit) for hit in query(server, name, **{"highlight": {}} | body)] == [want]


def test_other_forms_of_a_corrected_word_are_highlighted(server, name):
    create(server, name, ["A connection", "We connected"], OPTIONS | {"language": "english"})
    searches = [{"query": {"text": "other"}}, {"query": {"text": "conection"}, "highlight": {}, "limit": 1}]
    _, found = call(server, "POST", f"/collections/{name}/points/query/batch", {"searches": searches})
    assert [marked(hit) for hit in found["points"]] == [["connected"]]

    def fields(encoded):
        return {field.field_number: field.data for field in unknown_fields.UnknownFieldSet(empty_pb2.Empty.FromString(encoded))}

    # The client's messages lack `highlight`, which is field 1002 of both the request and the hit.
    request = grpc.QueryPoints(collection_name=name, query={"nearest": {"document": {"text": "conection"}}}, limit=1)
    request.MergeFromString(b"\xd2\x3e\x00")
    with contextlib.closing(connect(server, "grpc")) as client:
        (hit,) = client.grpc_points.Query(request).result
    highlight = fields(fields(hit.SerializeToString())[1002])
    assert (highlight[1], fields(highlight[3])) == (b"We connected", {1: 3, 2: 12})


def test_typos_are_corrected_with_the_dictionaries_of_other_nodes(server, words):
    def node(port, *flags):
        return Server(settings={"CLUSTER__P2P__PORT": port}, arguments=["--cluster", *flags])

    def results(of, body):
        return [(hit["id"], hit["score"], marked(hit)) for hit in query(of, words, highlight={"field": "text"}, **body)]

    ports = free_ports(2)
    with node(ports[0]) as first:
        create(first, words)
        with node(ports[1], "--bootstrap", f"http://127.0.0.1:{ports[0]}") as second:
            assert call(second, "GET", f"/collections/{words}/cluster")["remote_shards"]
            for body in [{"query": {"text": "musicla instrumnet"}}, {"filter": matching(text_any="voilin planet", fuzzy=True)}]:
                assert results(second, body) == results(server, body) != []


def test_the_words_of_other_tenants_do_not_change_corrections():
    key = "k" * 32
    with Server() as server:
        create(server, "c", ["instrument", "insturmnet", "insturmnet", "insturmnat"])
        server.settings = {"SERVICE__API_KEY": key, "SERVICE__JWT_RBAC": "true"}
        server.restart("term")
        token = jwt.encode({"access": [{"collection": "c", "access": "r", "payload": {"n": 0}}]}, key)
        client = QdrantClient(server.url, headers={"api-key": token}, cloud_inference=True, check_compatibility=False)
        assert [hit.id for hit in client.query_points("c", models.Document(text="insturmnet", model="")).points] == [0]


@pytest.mark.parametrize(
    "body, want",
    [
        ({"query": {"text": "musicla instruments"}}, [["musical", "instrument"], ["instruments"]]),
        ({"query": {"text": "planet"}}, [["planet"], ["Planes", "planes", "planes"]]),
        ({"query": {"text": "voilin"}, "highlight": {"text": "musical"}}, [["musical"]]),
        ({"query": {"text": "Haus Koln"}}, [["Häuser", "Köln"]]),
        ({"query": {"text": "インストール"}}, [["インストール"]]),
        ({"filter": matching(text="moons")}, [["moons"]]),
        ({"prefetch": {"query": {"text": "E1042"}}, "query": {"fusion": "rrf"}}, [["E1042"]]),
        ({"limit": 2, "highlight": {"text": "planet"}}, [[], ["planet"]]),
    ],
)
def test_highlights_mark_the_words_of_the_query(server, words, body, want):
    hits = query(server, words, **{"highlight": {}} | body)
    assert [marked(hit) for hit in hits] == want
    assert not any("payload" in hit for hit in hits)


def test_the_fragment_has_the_most_distinct_words_and_is_not_changed(server, name):
    text = "🙂 kettle kettle kettle " + "filler " * 50 + "🙂 <b>kettle</b> & warranty " + "filler " * 50
    create(server, name, [text, {"kettle": 1}])
    hit, other = query(server, name, highlight={"text": "kettle warranty", "max_chars": 50}, with_payload=["n"])
    assert hit["highlight"]["fragment"] == "🙂 <b>kettle</b> & warranty filler filler"
    assert text[hit["highlight"]["offset"] :].startswith(hit["highlight"]["fragment"])
    assert (marked(hit), hit["payload"], "highlight" in other) == (["kettle", "warranty"], {"n": 0}, False)


@pytest.mark.parametrize(
    "path, body, why",
    [
        ("query", {"highlight": {}}, "400.*highlight.text"),
        ("query", {"highlight": {"text": "a", "max_chars": 0}}, "422.*highlight.max_chars"),
        ("query", {"filter": matching(phrase="a", fuzzy=True)}, "422.*`text` or `text_any`"),
        ("query", {"filter": matching(text="a" * 513, fuzzy=True)}, "422.*512 bytes"),
        ("query", {"query": {"text": "a", "model": "", "options": {"fuzzy": 2}}}, "400.*`fuzzy` must be"),
        ("query", {"query": {"text": "a", "model": "bm25", "options": {"language": []}}, "using": "words"}, "400.*1 to 8 names"),
        ("delete", {"filter": matching(text="planet", fuzzy=True)}, "501.*filter of a write"),
    ],
)
def test_wrong_requests_are_refused(server, words, path, body, why):
    with pytest.raises(Refused, match=why):
        call(server, "POST", f"/collections/{words}/points/{path}", body)
