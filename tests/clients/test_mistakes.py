"""Mistakes that readers of the docs make. Each answer has to name what is wrong, and the next step."""

import base64
import hashlib
import hmac
import json
import pathlib
import subprocess
import time
from collections.abc import Iterator

import httpx
import numpy as np
import pytest

from certificates import Authority
from quiver_server import Server, find_binary

KEY = "k" * 40
POINT = {"id": 1, "vector": [1, 2]}
VECTORS = {"vectors": {"size": 2, "distance": "Dot"}}


@pytest.fixture(scope="module")
def guarded() -> Iterator[Server]:
    with Server(settings={"SERVICE__API_KEY": KEY, "SERVICE__JWT_RBAC": "true"}) as running:
        call(running, "PUT", "/collections/c", VECTORS).raise_for_status()
        yield running


def call(server: Server, method: str, path: str, body: object = None, key: str = KEY) -> httpx.Response:
    return httpx.request(method, server.url + path, json=body, headers={"api-key": key}, timeout=30)


def failure(*arguments: object) -> str:
    """What a command says that fails."""
    ended = subprocess.run([find_binary(), *map(str, arguments)], capture_output=True, text=True, timeout=60, check=False)
    assert ended.returncode != 0, ended.stdout
    return ended.stderr


def text_index(**settings: object) -> dict:
    return {"field_name": "t", "field_schema": {"type": "text"} | settings}


@pytest.mark.parametrize(
    "method, path, body, status, named",
    [
        ("GET", "/collection/c", None, 404, ["no such path", "/openapi.json"]),
        ("POST", "/collections/c/points", {"points": [POINT]}, 400, ["`ids`", "is PUT meant"]),
        ("PUT", "/collections/c/points", {"points": [{"id": 1, "vectr": [1, 2]}]}, 400, ["`points[].vectr`", "is `vector` meant"]),
        ("PUT", "/collections/c/points", {"points": [POINT | {"id": ""}]}, 400, ["1 to 1024 bytes"]),
        ("POST", "/collections/c/points/query", {"query": "hello"}, 404, ["hello", "send its vector"]),
        ("POST", "/collections/c/points/query", {"query": [1, 2], "explain": True}, 200, ["`explain`", "parameter of the URL"]),
        ("POST", "/collections/c/points/query", {"query": [1, 2], "hnsw_ef": 64}, 200, ["`params.hnsw_ef`"]),
        ("PUT", "/collections/d", VECTORS | {"quantization_config": "binary"}, 400, ["an object with a field of that name"]),
        ("PUT", "/collections/c/index", text_index(stemmer="english"), 400, ["english", "an object with a `type`"]),
        ("PUT", "/collections/c/index", text_index(min_token_len=9, max_token_len=2), 200, ["matches no words", "`min_token_len`"]),
        ("POST", "/collections/d/snapshots/upload", {}, 400, ["multipart", "-F snapshot=@FILE"]),
    ],
)
def test_requests(guarded, method, path, body, status, named):
    answer = call(guarded, method, path, body)
    said = answer.text + answer.headers.get("quiver-warning", "")
    assert answer.status_code == status and all(one in said for one in named), said


def token(claims: dict) -> str:
    def encoded(data: bytes) -> str:
        return base64.urlsafe_b64encode(data).rstrip(b"=").decode()

    text = encoded(b'{"alg": "HS256"}') + "." + encoded(json.dumps(claims).encode())
    return text + "." + encoded(hmac.digest(KEY.encode(), text.encode(), hashlib.sha256))


def test_the_log_says_what_is_wrong_with_a_token(guarded):
    assert call(guarded, "GET", "/collections", key=token({"access": "r", "exp": int(time.time()) + 60})).status_code == 200
    assert "milliseconds" not in guarded.log_tail()
    assert call(guarded, "GET", "/collections", key=token({"access": "r", "exp": int(time.time() * 1000)})).status_code == 200
    assert "`exp` is in seconds" in guarded.log_tail()
    assert call(guarded, "GET", "/collections", key=token({"access": "rw"})).status_code == 401
    assert "or a list of rights" in guarded.log_tail()


def test_commands(guarded, tmp_path: pathlib.Path):
    assert "`--api-key`" in failure("cluster", "status", "--url", guarded.url)
    assert "127.0.0.1" in failure("serve", "--host", "localhost")
    np.save(tmp_path / "base.npy", np.ones((4, 2), np.float32))
    load = ["bench", "load", "--base", tmp_path / "base.npy", "--metric", "dot"]
    assert "`--transport rest`" in failure(*load, "--url", guarded.url, "--api-key", KEY)


def test_a_command_that_lacks_the_authority(tmp_path: pathlib.Path):
    authority = Authority(tmp_path)
    with Server(settings=authority.sign("IP:127.0.0.1") | {"SERVICE__ENABLE_TLS": "true"}, ca_cert=authority.cert) as server:
        assert "`--ca-cert FILE`" in failure("cluster", "status", "--url", server.url)


def test_a_node_that_names_its_port_for_clients_to_the_others():
    server = Server(settings={"CLUSTER__ENABLED": "true", "CLUSTER__P2P__PORT": "0"})
    server.settings["CLUSTER__URI"] = server.url
    with server:
        assert "other nodes need `cluster.p2p.port`" in server.log_tail()
