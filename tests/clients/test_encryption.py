"""The official clients over TLS, with a key and with tokens: docs/secure.md and docs/access.md."""

import json
import os
import pathlib
import ssl
import subprocess
import time
from collections.abc import Callable, Iterator

import grpc
import jwt
import pytest
from qdrant_client import QdrantClient, models
from qdrant_client.http.exceptions import ResponseHandlingException

from certificates import Authority
from conftest import connect
from quiver_server import Server
from test_service import code_of

KEY = "a key of the tests that is long enough to sign tokens"
PROGRAM = pathlib.Path(__file__).with_name("encrypted.js")
POINTS = [models.PointStruct(id=at, vector=[at, 1.0], payload={"tenant": "ann" if at < 4 else "bob"}) for at in range(1, 7)]


def token(access: str | list[dict[str, object]], key: str = KEY, seconds: int = 7200) -> str:
    """As an operator makes it, with PyJWT."""
    return jwt.encode({"access": access, "exp": int(time.time()) + seconds}, key, algorithm="HS256")


def tenant(who: str, collection: str) -> str:
    return token([{"collection": collection, "access": "rw", "payload": {"tenant": who}}])


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("tls"))


@pytest.fixture(scope="module")
def encrypted(authority: Authority) -> Iterator[Server]:
    """A server whose clients have to encrypt and to show a key or a token."""
    settings = {"SERVICE__ENABLE_TLS": "true", "SERVICE__API_KEY": KEY, "SERVICE__JWT_RBAC": "true"}
    with Server(settings=settings | authority.sign("IP:127.0.0.1"), ca_cert=authority.cert) as running:
        yield running


@pytest.fixture
def client_of(encrypted: Server, transport: str, authority: Authority) -> Iterator[Callable[..., QdrantClient]]:
    """Connects with a key or a token, and trusts one authority."""
    opened = []

    def open_client(credential: str, trusted: Authority = authority) -> QdrantClient:
        context = ssl.create_default_context(cafile=trusted.cert)
        # As from Python 3.13 on.
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        roots = {"root_certificates": trusted.cert.read_bytes()}
        options = {"verify": context, "grpc_options": roots, "check_compatibility": False}
        client: QdrantClient = connect(encrypted, transport, https=True, api_key=credential, **options)
        opened.append(client)
        return client

    yield open_client
    for client in opened:
        client.close()


@pytest.fixture
def filled(client_of: Callable[..., QdrantClient], name: str) -> Iterator[str]:
    client = client_of(KEY)
    client.create_collection(name, models.VectorParams(size=2, distance=models.Distance.DOT))
    client.upsert(name, POINTS)
    yield name
    client.delete_collection(name)


def ids(points: list[models.ScoredPoint] | list[models.Record]) -> list[models.ExtendedPointId]:
    return [point.id for point in points]


@pytest.mark.parametrize("credential", [KEY, token("m")], ids=["key", "token"])
def test_points_are_written_and_read(client_of: Callable[..., QdrantClient], filled: str, credential: str) -> None:
    client = client_of(credential)
    client.upsert(filled, [models.PointStruct(id=9, vector=[9.0, 1.0])])
    assert ids(client.query_points(filled, [1.0, 0.0], limit=2).points) == [9, 6]
    assert ids(client.scroll(filled, limit=2, offset=3)[0]) == [3, 4]
    client.delete(filled, [9, 1])
    assert client.count(filled).count == 5


def test_a_tenant_has_only_its_points(client_of: Callable[..., QdrantClient], filled: str) -> None:
    ann, bob = client_of(tenant("ann", filled)), client_of(tenant("bob", filled))
    assert ids(ann.query_points(filled, [1.0, 0.0]).points) == [3, 2, 1]
    assert ids(ann.scroll(filled)[0]) == ids(ann.retrieve(filled, list(range(9)))) == [1, 2, 3]
    ann.delete(filled, [3, 4])
    ann.upsert(filled, [models.PointStruct(id=9, vector=[9.0, 1.0], payload={"tenant": "ann"})])
    assert (ann.count(filled).count, bob.count(filled).count) == (3, 3)
    denied = (403, grpc.StatusCode.PERMISSION_DENIED)
    theirs = [models.PointStruct(id=10, vector=[1.0, 1.0], payload={"tenant": "bob"})]
    assert code_of(lambda: ann.upsert(filled, theirs)) in denied
    assert code_of(lambda: ann.delete_collection(filled)) in denied


def test_other_tokens_are_refused(client_of: Callable[..., QdrantClient], filled: str) -> None:
    for wrong in (token("m", key=KEY[::-1]), token("m", seconds=-600), "none"):
        assert code_of(lambda: client_of(wrong).count(filled)) in (401, grpc.StatusCode.UNAUTHENTICATED)


def test_another_authority_is_refused(client_of: Callable[..., QdrantClient], tmp_path: pathlib.Path) -> None:
    client = client_of(KEY, trusted=Authority(tmp_path))
    with pytest.raises((ResponseHandlingException, grpc.RpcError)) as caught:
        client.get_collections()
    assert "CERTIFICATE_VERIFY_FAILED" in str(caught.value)


def run_javascript(server: Server, trusted: Authority | None, collection: str) -> subprocess.CompletedProcess[str]:
    """Runs `encrypted.js`. Node takes further authorities from its environment only."""
    given = {"QUIVER_URL": server.url, "KEY": KEY, "TOKEN": tenant("ann", collection), "COLLECTION": collection}
    trusts = {"NODE_EXTRA_CA_CERTS": str(trusted.cert)} if trusted else {}
    return subprocess.run(
        ["node", PROGRAM], env=os.environ | given | trusts, capture_output=True, text=True, timeout=60, check=False
    )


def test_javascript(encrypted: Server, authority: Authority, name: str) -> None:
    done = run_javascript(encrypted, authority, name)
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout) == {"all": [3, 2, 1], "page": [1, 2], "ann": [3, 1], "left": 2, "denied": 403}
    refused = run_javascript(encrypted, None, name)
    assert refused.returncode != 0 and "UNABLE_TO_VERIFY_LEAF_SIGNATURE" in refused.stderr
