"""Runs the commands of the README as they are written, in a fresh clone of the last commit. `make release-check` runs this file.

The tests depend on each other's results, as the steps of a reader do. tests/scripts/test_readme.py checks that no command is missing.
"""

import contextlib
import os
import pathlib
import re
import shlex
import shutil
import socket
import subprocess
import sys
import time
import urllib.request

import pytest

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "tests" / "clients"))

from pages import blocks  # noqa: E402

NOT_RUN = {
    "kill -9": "It has no process ID, and only names a kind of failure. tests/crash sends the signal.",
    "quiver migrate": "It has no arguments, and only names the command. tests/clients runs the examples of docs/migrate.md.",
}
RUN = set()


def runs(command):
    """Passes a command of the README to a test, and records that it is run."""
    RUN.add(command)
    return pytest.mark.parametrize("command", [command])


class Reader:
    """A shell in a fresh clone, with a new virtual environment. Only the cache is shared with this checkout."""

    def __init__(self, folder):
        self.clone, self.log, venv = folder / "quiver", folder / "output", folder / "venv"
        subprocess.run(["git", "clone", "--quiet", ROOT, self.clone], check=True)
        subprocess.run([sys.executable, "-m", "venv", venv], check=True)
        settings = ("QUIVER__", "QUIVER_DATA", "QUIVER_HTTP_PORT", "QUIVER_GRPC_PORT", "DOCUMENTS", "PYTEST_", "MAKE", "SKIP_STEPS")
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith(settings)}
        self.environment["PATH"] = f"{venv}/bin:{os.environ['PATH']}"
        self.binary = self.environment.pop("QUIVER_BINARY", "")

    @contextlib.contextmanager
    def start(self, command, **variables):
        # `timeout` passes SIGTERM on to the command's children. `setpriv` sends that signal if pytest is killed.
        arguments = ["setpriv", "--pdeathsig", "TERM", "timeout", "3h", "bash", "-c", command]
        environment = self.environment | variables
        with self.log.open("w") as log:
            process = subprocess.Popen(arguments, cwd=self.clone, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        try:
            yield process
        finally:
            process.terminate()
            process.wait()
            print(f"$ {command}\n{self.log.read_text()}")

    def run(self, command, timeout=None, **variables):
        with self.start(command, **variables) as process:
            assert process.wait(timeout) == 0
        return self.log.read_text()

    def python(self, program):
        return self.run(f"python -c {shlex.quote(program)}")


@pytest.fixture(scope="module")
def reader(tmp_path_factory):
    reader = Reader(tmp_path_factory.mktemp("readme"))
    yield reader
    reader.run("scripts/stop")


def ports_are_free():
    try:
        with socket.create_server(("127.0.0.1", 6333)), socket.create_server(("127.0.0.1", 6334)):
            return True
    except OSError:
        return False


@runs("make package")
def test_package(reader, command):
    wheel = re.findall(r"(?m)^/.*\.whl$", reader.run(command, QUIVER_BINARY=reader.binary))[-1]
    shutil.copy(wheel, reader.clone)


@runs("pip install ./quiver_server-*.whl")
def test_install(reader, command):
    reader.run(command)
    assert reader.run("command -v quiver").startswith(str(reader.clone.parent))


def test_programs(reader):
    for program in blocks("README.md", "python"):
        lines = reader.python(program).splitlines()
        assert lines and all(f"# {line}" in program for line in lines)


@runs('models=["sentence-transformers/all-MiniLM-L6-v2"]')
def test_search_by_meaning(reader, command):
    program = blocks("README.md", "python")[0].replace('"./library"', f'"./with-model", {command}')
    assert "The kettle" in reader.python(program + 'print(quiver.search_texts(client, "notes", "teapot guarantee")[0].text)')


@runs("quiver import manual docs/ --database ./library")
def test_import(reader, command):
    assert re.search(r"manual: [1-9][\d,]* points written", reader.run(command))


@runs('quiver search manual "How do I rename a collection?" --database ./library')
def test_search(reader, command):
    assert "Rename a collection" in reader.run(command)


@runs("quiver serve")
def test_serve(reader, command):
    assert ports_are_free()
    with reader.start(command) as server:
        deadline = time.monotonic() + 120
        while "ready rest=127.0.0.1:6333" not in reader.log.read_text():
            assert server.poll() is None and time.monotonic() < deadline
            time.sleep(0.1)
        with urllib.request.urlopen("http://127.0.0.1:6333/dashboard", timeout=60) as page:
            assert b"/dashboard/assets/" in page.read()
    assert (reader.clone / "storage").is_dir()


@runs("make demo")
def test_demo(reader, command):
    assert ports_are_free()
    # The empty variable hides the installed wheel, so that the demo compiles its own binary.
    assert "open the console" in reader.run(command, QUIVER_BINARY="")


@runs('QdrantClient("localhost").query_points("glove", query=1035)')
def test_query(reader, command):
    # This fails unless the server on the default port is ours.
    reader.run(". scripts/env.sh && server_pid")
    assert "'france'" in reader.python(f"from qdrant_client import QdrantClient\nprint({command})")


@runs("make stop")
def test_stop(reader, command):
    assert "stopped the server" in reader.run(command) and ports_are_free()


@runs("make rag")
def test_rag(reader, command):
    """The limits for the demo's binary are relative to the wheel's, so that they hold on any machine."""

    def measure(**options):
        before, output, after = os.times(), reader.run(command, **options), os.times()
        assert " 0 unchanged" in output and "=> Deb'-ee-en" in output
        shutil.rmtree(reader.clone / "data" / "rag" / "storage")
        return after.elapsed - before.elapsed, after.children_user + after.children_system - before.children_user - before.children_system

    # Downloads and compilation are not measured.
    measure()
    reader.run("scripts/build demo")
    release_seconds, release_cpu = measure()
    _, demo_cpu = measure(timeout=4 * release_seconds, QUIVER_BINARY="")
    print(f"CPU time: {demo_cpu:.1f} s with the demo's binary, {release_cpu:.1f} s with the wheel's")
    assert demo_cpu <= 2 * release_cpu


@runs("make bench-databases")
def test_benchmark(reader, command):
    assert "The record, the report and the plots are in" in reader.run(command, QUIVER_BINARY=reader.binary)


@runs("make test")
def test_all_checks(reader, command):
    reader.run(command, PATH=os.environ["PATH"])
