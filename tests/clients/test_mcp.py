"""The built-in MCP server (docs/mcp.md), through the official client."""

import asyncio
import json
import subprocess
import urllib.error
import urllib.request

import httpx
import jwt
import pytest
from mcp import ClientSession, McpError
from mcp.client.streamable_http import streamable_http_client
from model_samples import MINILM, RERANKER
from quiver_server import Server
from rest_calls import call

KEY, READER = "k" * 32, "r" * 32


@pytest.fixture(scope="module")
def guarded():
    settings = {"SERVICE__API_KEY": KEY, "SERVICE__READ_ONLY_API_KEY": READER, "SERVICE__JWT_RBAC": "true"}
    starting = Server(settings=settings, arguments=["--model", MINILM, "--model", RERANKER])
    starting.ready_timeout_s = 900
    with starting as running:
        yield running


def in_session(server: Server, key: str, use):
    async def run():
        async with (
            httpx.AsyncClient(headers={"Authorization": f"Bearer {key}"}, timeout=60) as http,
            streamable_http_client(f"{server.url}/mcp", http_client=http) as (read, write, _),
            ClientSession(read, write) as session,
        ):
            assert (await session.initialize()).serverInfo.name == "quiver"
            try:
                return await use(session)
            except McpError as error:
                return error

    return asyncio.run(run())


def tool(server: Server, name: str, key: str = KEY, **arguments: object):
    """The result, or the text of the failure."""
    result = in_session(server, key, lambda session: session.call_tool(name, arguments))
    if result.isError:
        return result.content[0].text
    assert json.loads(result.content[0].text) == result.structuredContent
    return result.structuredContent


def found(result) -> list[object]:
    return [passage["id"] for passage in result["passages"]]


def test_every_tool_and_argument_is_described(guarded):
    tools = in_session(guarded, READER, lambda session: session.list_tools()).tools
    assert {one.name: one.annotations.readOnlyHint for one in tools} == {"list_collections": True, "search": True, "fetch": True, "store": False}
    assert all(one.description and all(argument["description"] for argument in one.inputSchema["properties"].values()) for one in tools)


def test_what_is_stored_is_found_by_its_meaning(guarded):
    name = "my notes #1"
    cat = tool(guarded, "store", collection=name, text="The cat sleeps on the sofa.", fields={"source": "home"})["id"]
    assert tool(guarded, "store", collection=name, text="Invoices are due in thirty days.", id="terms") == {"id": "terms"}
    assert found(tool(guarded, "search", collection=name, query="When must a bill be paid?")) == ["terms", cat]
    assert found(tool(guarded, "search", collection=name, query="Where does a kitten rest?", limit=1)) == [cat]
    assert found(tool(guarded, "search", collection=name, query="invoices", fields={"source": "home"})) == [cat]
    want = [{"id": cat, "payload": {"source": "home", "text": "The cat sleeps on the sofa."}}]
    assert tool(guarded, "fetch", collection=name, ids=[cat, 7]) == {"passages": want}
    listed = {"name": name, "entries": 2, "searchable_by_text": True, "indexed_fields": ["heading", "text"]}
    assert tool(guarded, "list_collections", containing="notes") == {"collections": [listed], "not_shown": 0}


def test_a_server_without_models_finds_words(server, name):
    tool(server, "store", collection=name, text="Foxes are red.", id=1)
    assert found(tool(server, "search", collection=name, query="a fox")) == [1]


def test_schemas_have_only_what_strict_providers_accept(server):
    def check(schema):
        assert set(schema) <= {"type", "description", "properties", "required", "items", "anyOf"}
        if "anyOf" in schema:
            parts = schema["anyOf"]
        elif schema["type"] == "object":
            assert schema["properties"]
            parts = schema["properties"].values()
        else:
            assert isinstance(schema["type"], str)
            parts = [schema["items"]] if schema["type"] == "array" else []
        for part in parts:
            check(part)

    tools = in_session(server, KEY, lambda session: session.list_tools()).tools
    for one in tools:
        check(one.inputSchema)
    assert [one.inputSchema.get("required") for one in tools] == [None, ["collection", "query"], ["collection", "ids"], ["collection", "text"]]


def test_a_model_in_strict_mode_may_send_every_argument(server, name):
    year = {"name": "year", "value": 2020}
    red = tool(server, "store", collection=name, text="a fox", id="", fields=[year, {"name": "color", "value": "red"}])["id"]
    assert tool(server, "store", collection=name, text="a fox", id=None, fields=None)["id"] != red
    assert found(tool(server, "search", collection=name, query="fox", limit=None, fields=[year, {"name": "color", "value": ["red", "gray"]}])) == [red]
    assert "`year` twice" in tool(server, "search", collection=name, query="fox", fields=[year, year])


def test_stored_words_are_found_and_highlighted(server, name):
    tool(server, "store", collection=name, text="🎻 <b>Musical</b> instruments of 1742, in a café. 東京に行きます。")
    for query, words in [("musicla instrument", ["Musical", "instruments"]), ("1742", ["1742"]), ("cafe", ["café"]), ("東京", ["東京"])]:
        [highlight] = [passage["highlight"] for passage in tool(server, "search", collection=name, query=query)["passages"]]
        assert [highlight["fragment"][match["start"] : match["end"]] for match in highlight["matches"]] == words


def test_store_and_import_set_up_the_same_word_search(server, name, tmp_path):
    def word_search(collection):
        info = call(server, "GET", f"/collections/{collection}")
        options = info["config"]["metadata"]["inference_options"]["words"]
        return options, [info["payload_schema"][field]["params"] for field in options["fuzzy"]["fields"]]

    (tmp_path / "a.txt").write_text("Foxes are red.")
    subprocess.run([server.binary, "import", name, tmp_path / "a.txt", "--url", server.url], check=True)
    tool(server, "store", collection=f"{name}-stored", text="Foxes are red.")
    assert word_search(f"{name}-stored") == word_search(name)


@pytest.mark.parametrize("languages, is_reranked", [([None, "English", ["en"]], True), (["german"], False), (["english", ["english", "german"]], False)])
def test_an_english_reranker_reads_only_english_collections(guarded, name, languages, is_reranked):
    names = [f"{name}-{at}" for at in range(len(languages))]
    with httpx.Client(base_url=f"{guarded.url}/collections", headers={"api-key": KEY}, timeout=60) as http:
        for one, language in zip(names, languages, strict=True):
            metadata = {"inference_models": {"words": "qdrant/bm25"}, "inference_options": {"words": {"language": language}}}
            http.put(one, json={"sparse_vectors": {"words": {}}, "metadata": metadata}).raise_for_status()
            tool(guarded, "store", collection=one, text="Berlin")
        plain = http.post(f"{'|'.join(names)}/points/query", json={"query": {"text": "Berlin", "model": ""}}).json()["result"]["points"][0]
    best = tool(guarded, "search", collection="|".join(names), query="Berlin")["passages"][0]
    assert (best["score"] != plain["score"]) == is_reranked
    assert best["highlight"]["matches"] == [{"start": 0, "end": 6}]


def test_rights_are_those_of_the_key_or_token(guarded):
    for name in ("open", "closed"):
        tool(guarded, "store", collection=name, text="a secret", id=1)
    token = jwt.encode({"access": [{"collection": "open", "access": "rw"}]}, KEY)
    assert [one["name"] for one in tool(guarded, "list_collections", token)["collections"]] == ["open"]
    assert found(tool(guarded, "search", token, collection="open", query="secret")) == [1]
    for refused in [
        tool(guarded, "store", READER, collection="open", text="a"),
        tool(guarded, "store", token, collection="new", text="a"),
        tool(guarded, "search", token, collection="open|closed", query="secret"),
        tool(guarded, "fetch", token, collection="closed", ids=[1]),
    ]:
        assert refused.startswith("Forbidden")
    tenant = jwt.encode({"access": [{"collection": "open", "access": "prw", "payload": {"owner": "me"}}]}, KEY)
    assert tool(guarded, "list_collections", tenant)["collections"] == [{"name": "open"}]
    assert found(tool(guarded, "search", tenant, collection="open", query="secret")) == []
    with pytest.raises(urllib.error.HTTPError, match="401"):
        urllib.request.urlopen(f"{guarded.url}/mcp", b'{"id": 1, "method": "tools/list"}')


def test_mistakes_are_told_so_that_a_model_can_mend_them(guarded):
    assert "doesn't exist" in tool(guarded, "search", collection="none", query="a")
    assert "`question`" in tool(guarded, "search", collection="none", question="a")
    assert isinstance(tool(guarded, "store", collection="", text="a"), str)
    assert "no tool `drop`" in str(in_session(guarded, KEY, lambda session: session.call_tool("drop", {})))


@pytest.mark.parametrize("method, body, headers, status", [("GET", None, {}, 405), ("POST", b"{", {}, 400), ("POST", b"{}", {"Origin": "http://other"}, 403)])
def test_what_is_no_message_of_a_client_is_refused(server, method, body, headers, status):
    with pytest.raises(urllib.error.HTTPError, match=str(status)):
        urllib.request.urlopen(urllib.request.Request(f"{server.url}/mcp", body, headers, method=method))
