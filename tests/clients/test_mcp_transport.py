"""The revisions of MCP, and the headers that they require (docs/mcp.md)."""

from typing import Any

import httpx
import pytest
from quiver_server import Server

NEWEST, HEADER = "2026-07-28", "MCP-Protocol-Version"
VERSION = "io.modelcontextprotocol/protocolVersion"
META = {VERSION: NEWEST, "io.modelcontextprotocol/clientCapabilities": {}}
HEADERS = {HEADER: NEWEST, "Mcp-Method": "tools/call", "Mcp-Name": "fetch"}


def send(server: Server, method: str, headers: dict[str, str], **params: object) -> tuple[int, Any]:
    """The status, and the result or the error."""
    response = httpx.post(f"{server.url}/mcp", json={"jsonrpc": "2.0", "id": 7, "method": method, "params": params}, headers=headers)
    body = response.json()
    assert body["id"] == 7
    return response.status_code, body.get("result", body.get("error"))


@pytest.mark.parametrize("method", ["initialize", "tools/list"])
def test_an_unsupported_version_is_refused_with_the_supported_ones(server: Server, method: str) -> None:
    status, error = send(server, method, {HEADER: "1999-01-01"})
    assert (status, error.get("code")) == (400, -32022)
    _, discovered = send(server, "server/discover", {HEADER: NEWEST, "Mcp-Method": "server/discover"}, _meta=META)
    assert error["data"] == {"requested": "1999-01-01", "supported": discovered["supportedVersions"]}


@pytest.mark.parametrize("proposed, agreed", [("2025-03-26", "2025-03-26"), ("2024-11-05", "2025-11-25"), (NEWEST, "2025-11-25")])
def test_older_clients_negotiate(server: Server, proposed: str, agreed: str) -> None:
    for headers in ({}, {HEADER: proposed}):
        assert send(server, "initialize", headers, protocolVersion=proposed)[1]["protocolVersion"] == agreed
    for headers in ({}, {HEADER: agreed}):
        assert send(server, "ping", headers) == (200, {})
        assert send(server, "prompts/list", headers)[0] == 200


@pytest.mark.parametrize("header", HEADERS)
def test_headers_must_agree_with_the_body(server: Server, header: str) -> None:
    for headers in ({name: value for name, value in HEADERS.items() if name != header}, HEADERS | {header: "2025-11-25"}):
        status, error = send(server, "tools/call", headers, name="fetch", _meta=META)
        assert (status, error.get("code")) == (400, -32020)
        assert header in error["message"]


def test_a_name_may_be_encoded(server: Server) -> None:
    assert (
        send(server, "tools/call", HEADERS | {"Mcp-Name": "=?base64?ZmV0Y2g=?="}, name="fetch", _meta=META)[1]["resultType"] == "complete"
    )


@pytest.mark.parametrize(
    "method, meta, want",
    [
        ("tools/list", 5, (400, -32602)),
        ("tools/list", {VERSION: NEWEST}, (400, -32602)),
        ("ping", META, (404, -32601)),
        ("initialize", META, (404, -32601)),
    ],
)
def test_the_newest_revision_has_metadata_instead_of_a_handshake(server: Server, method: str, meta: object, want: tuple[int, int]) -> None:
    status, error = send(server, method, {HEADER: NEWEST, "Mcp-Method": method}, _meta=meta)
    assert (status, error.get("code")) == want


@pytest.mark.parametrize("body", [{}, [{"id": 1, "method": "ping"}], {"id": 1, "method": 5}])
def test_other_json_is_an_invalid_request(server: Server, body: object) -> None:
    response = httpx.post(f"{server.url}/mcp", json=body)
    assert (response.status_code, response.json()["error"]["code"]) == (400, -32600)
