"""The commands and programs of the docs do what the pages say, as they are written there.

The docs' machine `10.0.0.1` is this one, and its port 6333 is that of the server under test.
"""

import contextlib
import functools
import http.server
import importlib
import io
import json
import os
import pathlib
import re
import shutil
import subprocess
import threading
from collections.abc import Iterator

import pytest
import qdrant_client
import yaml
from qdrant_client import QdrantClient, models

from conftest import connect
from pages import Shell, blocks, here
from quiver_server import REPOSITORY, Server
from test_service import code_of

#: Clients ask for the version in the background, when the server may be gone.
pytestmark = [
    pytest.mark.filterwarnings("ignore:Failed to obtain server version"),
    pytest.mark.filterwarnings("ignore:Api key is used with an insecure connection"),
]


def run_python(program: str, server: Server) -> tuple[dict[str, object], str]:
    """Runs a program whose imports may be left to the reader. Returns its variables, and what it prints."""
    names: dict[str, object] = {}
    imports = "import ssl\nfrom qdrant_client import QdrantClient\n"
    with pytest.MonkeyPatch.context() as patch, contextlib.redirect_stdout(io.StringIO()) as printed:
        patch.syspath_prepend(REPOSITORY / "python")
        # The package subclasses the client, so it must be imported before the client is replaced.
        quiver = importlib.import_module("quiver")
        # With other ports where the program names none.
        client = functools.partial(QdrantClient, port=server.http_port, grpc_port=server.grpc_port)
        patch.setattr(qdrant_client, "QdrantClient", client)
        # Other pages continue the README's program on a server.
        patch.setattr(quiver, "connect", lambda _path: client("localhost"))
        exec(imports + here(program, server), names)
    return names, printed.getvalue()


@pytest.fixture
def shell(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> Shell:
    monkeypatch.chdir(tmp_path)
    return Shell(tmp_path)


def test_readme(shell: Shell) -> None:
    """tests/package installs the wheel, and runs the programs of the README and the tutorial on it."""
    _install, search, serve, build = blocks("README.md")
    assert "scripts/demo" in shell.run_all([serve, build])
    (shell.folder / "docs").mkdir()
    shutil.copy(REPOSITORY / "docs" / "copy.md", shell.folder / "docs")
    assert "Rename a collection" in shell.run(search)


def test_tuning(shell: Shell) -> None:
    """The page's commands are for the collection of the README."""
    _texts, books = blocks("README.md", "python")
    with Server() as server:
        client = run_python(books, server)[0]["client"]
        assert '"plan":' in shell.run_all(blocks("docs/tuning.md"), server)
        info = client.get_collection("books")
    assert info.config.hnsw_config.m == 32 and info.config.params.vectors.on_disk
    assert info.config.quantization_config and "year" in info.payload_schema


def test_encryption(shell: Shell) -> None:
    certificates, *calls = blocks("docs/secure.md")
    (settings,), (program,) = blocks("docs/secure.md", "yaml"), blocks("docs/secure.md", "python")
    shell.run(certificates)
    # As strictly as Python 3.13 and later.
    shell.run("openssl verify -x509_strict -verify_ip 10.0.0.1 -CAfile ca.pem cert.pem")
    (shell.folder / "quiver.yaml").write_text(settings.replace("/etc/quiver/tls", str(shell.folder)))
    more = {
        "SERVICE__ENABLE_TLS": "true",
        "SERVICE__API_KEY": "change-me",
        "CLUSTER__ENABLED": "true",
        "CLUSTER__P2P__PORT": "0",
    }
    arguments = ["--config", shell.folder / "quiver.yaml"]
    with Server(settings=more, arguments=arguments, ca_cert=shell.folder / "ca.pem") as server:
        printed = shell.run_all(calls, server)
        assert '"collections":[]' in printed and "leads the cluster" in printed
        names, _ = run_python(program, server)
        client = names["client"]
        assert isinstance(client, QdrantClient) and client.get_collections().collections == []
        client.close()


def test_keys_and_tokens(shell: Shell) -> None:
    serve, make_token, *others = blocks("docs/access.md")
    shell.run(serve)
    with Server(environment=shell.served()) as server:
        key, token = shell.environment["KEY"], shell.run(make_token).strip()
        owner, reader = (connect(server, "rest", api_key=one, https=False) for one in (key, token))
        owner.create_collection("docs", models.VectorParams(size=1, distance=models.Distance.DOT))
        assert reader.count("docs").count == 0
        assert code_of(lambda: reader.delete_collection("docs")) == 403
    with provider(shell.folder / "provider") as url:
        shell.run_all([block.replace("https://login.example.com", url) for block in others])


@contextlib.contextmanager
def provider(folder: pathlib.Path) -> Iterator[str]:
    """Serves the keys of an identity provider."""
    folder.mkdir()
    (folder / "jwks.json").write_text('{"keys": []}')
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=folder)
    with http.server.HTTPServer(("127.0.0.1", 0), handler) as running:
        threading.Thread(target=running.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{running.server_port}"
        running.shutdown()


@pytest.fixture
def with_keys() -> Iterator[Server]:
    with Server(settings={"SERVICE__API_KEY": "change-me", "SERVICE__READ_ONLY_API_KEY": "look-only"}) as running:
        yield running


def test_monitoring(shell: Shell, with_keys: Server) -> None:
    metrics, upgrade, *others = blocks("docs/observe.md")
    assert "\nquiver_ready 1\n" in shell.run(metrics, with_keys)
    shell.run_all(others, with_keys)
    helm = os.environ.get("QUIVER_HELM") or subprocess.check_output([REPOSITORY / "scripts" / "helm"], text=True).strip()
    shell.environment["HELM"] = helm
    kinds = {one["kind"] for one in yaml.safe_load_all(shell.run(upgrade)) if one}
    assert {"ServiceMonitor", "PrometheusRule"} <= kinds


def test_troubleshooting(shell: Shell, with_keys: Server) -> None:
    client = connect(with_keys, "rest", api_key="change-me", https=False)
    assert code_of(lambda: client.count("nowhere")) == 404
    printed = shell.run_all(blocks("docs/troubleshoot.md"), with_keys)
    assert "all shards are ready" in printed and "_fail_total" in printed
    assert shell.left_out() == [
        "port-forward POD 6333",
        "logs --previous POD",
        "get pod POD -o jsonpath={.status.containerStatuses[0].lastState.terminated}",
    ]


def test_snapshots(shell: Shell) -> None:
    commands, recover, _at_start, partial, recover_from = blocks("docs/snapshots.md")
    make, others = commands.split("\n", 1)
    settings = {
        "SERVICE__ENABLE_SNAPSHOT_URL_RECOVERY": "true",
        "STORAGE__SNAPSHOTS_CONFIG__URL_RECOVERY__ALLOWED_HOSTS": "127.0.0.1",
    }
    with Server(settings=settings) as server:
        client = connect(server, "rest")
        client.create_collection("glove", models.VectorParams(size=1, distance=models.Distance.DOT))
        client.upsert("glove", [models.PointStruct(id=1, vector=[1.0])])
        made = json.loads(shell.run(make, server))["result"]["name"]
        shell.run(others.replace("NAME", made), server)
        assert client.count("copy").count == 1
        client.delete("copy", [1])
        folder = str(server.scratch / "snapshots")
        shell.run(recover.replace("NAME", made).replace("/var/lib/quiver/snapshots", folder), server)
        assert client.count("copy").count == 1
        # The server is its own old copy: what is written between its manifest and `create` is what it lacks.
        name_and_manifest, create, merge = partial.strip().rsplit("\n", 2)
        shell.run(name_and_manifest.replace("PARTIAL=", "export PARTIAL="), server)
        client.upsert("glove", [models.PointStruct(id=2, vector=[2.0])])
        shell.run(create, server)
        client.delete("glove", [1, 2])
        shell.run(merge, server)
        assert client.count("glove").count == 2
        assert json.loads(shell.run(recover_from, server))["result"] is False
        client.close()


def test_moving_from_qdrant(shell: Shell) -> None:
    """Another Quiver stands in for the old server. test_migrate.py has the other sources."""
    command, *_other_sources = blocks("docs/migrate.md")
    with Server(settings={"SERVICE__API_KEY": "old-key"}) as old, Server(settings={"SERVICE__API_KEY": "change-me"}) as new:
        client = connect(old, "rest", api_key="old-key", https=False)
        client.create_collection("books", models.VectorParams(size=1, distance=models.Distance.DOT))
        client.upsert("books", [models.PointStruct(id=1, vector=[1.0], payload={"title": "Emma"})])
        assert "books: equal to the source" in shell.run(command.replace("http://10.0.0.9:6333", old.url), new)
        moved = connect(new, "rest", api_key="change-me", https=False)
        assert [point.payload for point in moved.retrieve("books", [1])] == [{"title": "Emma"}]


def test_the_tests_that_the_promises_name_are_there() -> None:
    section = (REPOSITORY / "docs" / "promises.md").read_text().split("## Security")[1].split("\n## ")[0]
    named = set(re.findall(r"`(\w+)`", section))
    sources = [*(REPOSITORY / "src").rglob("*.rs"), *(REPOSITORY / "crates").rglob("*.rs"), *(REPOSITORY / "tests").glob("*/*.*")]
    functions = re.compile(r"(?:def|fn) (\w+)\(")
    there = {name for path in sources if path.suffix in (".py", ".rs") for name in functions.findall(path.read_text())}
    assert len(named) > 10 and named - there == set()


def shape(value: object) -> object:
    """The names in a JSON value."""
    if isinstance(value, dict):
        return {name: shape(inner) for name, inner in value.items()}
    return [shape(inner) for inner in value[:1]] if isinstance(value, list) else None


def test_plans(shell: Shell) -> None:
    (query,) = blocks("docs/explain.md")
    plan, _slow_requests = blocks("docs/explain.md", "json")
    with Server() as server:
        client = connect(server, "rest")
        client.create_collection("shops", models.VectorParams(size=3, distance=models.Distance.COSINE))
        client.upsert("shops", [models.PointStruct(id=1, vector=[1.0, 2.0, 3.0], payload={"city": "Porto"})])
        answer = json.loads(shell.run(query, server))
    assert answer["result"]["points"][0]["id"] == 1 and shape(answer["plan"]) == shape(json.loads(plan))


def test_expiry(shell: Shell) -> None:
    (program,) = blocks("docs/expiry.md", "python")
    with Server() as server:
        shell.run_all(blocks("docs/expiry.md"), server)
        assert run_python(program, server)[1] == "['always']\n"


def test_copies(shell: Shell) -> None:
    (_texts, books), (program,) = blocks("README.md", "python"), blocks("docs/copy.md", "python")
    with Server() as server:
        client = run_python(books, server)[0]["client"]
        shell.run_all(blocks("docs/copy.md"), server)
        assert run_python(program, server)[1] == "3\n"
        assert client.get_collection("books_before").config.params.vectors.distance == models.Distance.EUCLID
