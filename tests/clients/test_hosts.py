"""Foreign origins and DNS rebinding (docs/secure.md). All requests go to loopback; the names are only in their headers."""

import contextlib

import pytest
from quiver_server import Server, ServerError

BROWSER = {"User-Agent": "Mozilla/5.0", "Accept-Language": "en"}
NAMED = {"Host": "db.example:PORT"}
REBOUND = NAMED | BROWSER | {"Origin": "http://db.example:PORT"}


def status(server: Server, request: str, headers: dict[str, str]) -> int:
    method, path = request.split()
    headers = {name: value.replace("PORT", str(server.http_port)) for name, value in headers.items()}
    body = '{"jsonrpc": "2.0", "id": 1, "method": "ping"}' if method == "POST" else None
    with contextlib.closing(server.connect()) as connection:
        connection.request(method, path, body, {"Content-Type": "application/json"} | headers)
        response = connection.getresponse()
        assert response.status != 403 or b"service.allowed_hosts" in response.read()
        return int(response.status)


@pytest.mark.parametrize(
    "headers",
    [
        REBOUND,
        NAMED | BROWSER,
        NAMED | {"Origin": "null"},
        NAMED | {"User-Agent": "curl", "Accept-Language": "*", "X-Forwarded-Host": "localhost"},
        *(BROWSER | {"Host": f"{name}:PORT"} for name in ["db.example.", "localhost.example", "127.0.0.1.example", "a{b.example"]),
    ],
)
def test_a_rebound_page_is_refused(server: Server, headers: dict[str, str]) -> None:
    for request in ["GET /collections", "DELETE /collections/none", "POST /mcp", "GET /dashboard"]:
        assert status(server, request, headers) == 403, request
    assert status(server, "GET /readyz", headers) == 200


@pytest.mark.parametrize(
    "headers",
    [
        pytest.param(NAMED, id="program"),
        pytest.param(NAMED | {"Accept-Language": "*", "Sec-Fetch-Mode": "cors"}, id="Node.js"),
        pytest.param(REBOUND | {"Origin": "https://db.example:PORT", "Sec-Fetch-Mode": "cors"}, id="TLS"),
        pytest.param(BROWSER | {"Origin": "http://db.example", "Host": "db.example"}, id="proxy that keeps the host"),
        pytest.param(BROWSER | {"Origin": "http://db.example"}, id="proxy that replaces the host"),
        *(BROWSER | {"Host": f"{name}:PORT"} for name in ["localhost", "[::1]", "192.0.2.1", "quiver", "db.INTERNAL."]),
    ],
)
def test_programs_proxies_and_private_names_need_no_setting(server: Server, headers: dict[str, str]) -> None:
    assert status(server, "GET /collections", headers) == 200


def test_mcp_checks_the_origin(server: Server) -> None:
    for origin in ["http://other.example", "https://other.example", "http://192.0.2.1", "http://localhost.example", "null"]:
        for request in ["POST /mcp", "POST /mcp/", "GET /mcp", "DELETE /mcp"]:
            assert status(server, request, {"Origin": origin}) == 403, (request, origin)
    assert status(server, "POST /mcp", {"Origin": "http://db.example", "Host": "db.example"}) == 403
    for origin in ["http://localhost:5173", "http://[::1]", "vscode-file://vscode-app", "https://db.example"]:
        assert status(server, "POST /mcp", {"Origin": origin, "Host": "db.example"}) == 200, origin


@pytest.mark.parametrize(
    "setting, value, other_host, other_origin",
    [
        ("ALLOWED_HOSTS", "DB.example,*.own.example", 403, 403),
        ("ALLOWED_HOSTS", "*", 200, 200),
        ("ENABLE_CORS", "true", 200, 200),
        ("API_KEY", "key", 200, 403),
    ],
)
def test_settings_allow_public_names(setting: str, value: str, other_host: int, other_origin: int) -> None:
    key = {"api-key": "key"}
    with Server(settings={f"SERVICE__{setting}": value}) as server:
        for headers in ({}, REBOUND, {"Host": "a.own.example", "Origin": "http://a.own.example"}):
            assert [status(server, request, key | headers) for request in ["GET /collections", "POST /mcp"]] == [200, 200]
        assert status(server, "GET /collections", key | {"Host": "unknown.example"}) == other_host
        assert status(server, "POST /mcp", key | {"Origin": "https://other.example"}) == other_origin


def test_a_url_is_not_a_host() -> None:
    with pytest.raises(ServerError, match="without a scheme or port"), Server(settings={"SERVICE__ALLOWED_HOSTS": "http://db.example"}):
        pass
