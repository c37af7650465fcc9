"""The commands share a database directory with Python programs."""

import json
import os
import subprocess

import pytest

import quiver
from processes import log, serving, wait_until


def command(*arguments, database="library"):
    return [os.environ["QUIVER_BINARY"], *arguments, "--database", database]


def run(*arguments, code=0, **options):
    done = subprocess.run(command(*arguments, **options), capture_output=True, text=True, timeout=120)
    assert done.returncode == code, done.stderr
    return done.stdout + done.stderr


@pytest.fixture(autouse=True)
def library(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "a.txt").write_text("The kettle has a warranty.")
    return tmp_path / "library"


def test_the_commands_leave_no_server_behind(library, monkeypatch):
    monkeypatch.setenv("QUIVER__SERVICE__API_KEY", "of-another-server")
    run("import", "c", ".")
    assert log(library).endswith("stopped\n")
    assert "1 unchanged" in run("import", "c", ".") and "kettle" in run("export", "c", "-")
    searches = [subprocess.Popen(command("search", "c", "warranty"), stdout=subprocess.PIPE, text=True) for _ in range(4)]
    assert all("kettle" in search.communicate()[0] for search in searches)
    wait_until(lambda: not serving(library))


def test_a_command_joins_the_server_of_a_program(library):
    client = quiver.connect(library)
    run("import", "c", "a.txt")
    assert "close its other clients" in run("import", "c", "a.txt", "--model", "other", code=2)
    assert client.count("c").count == 1 and log(library).count(" ready ") == 1


def test_a_program_outlives_the_command_that_started_its_server(library):
    with subprocess.Popen(command("import", "c", "a.txt", "--watch"), stdout=subprocess.PIPE, text=True) as watch:
        try:
            assert any("watching" in line for line in watch.stdout)
            client = quiver.connect(library)
        finally:
            watch.kill()
    assert client.count("c").count == 1
    client.close()
    assert log(library).endswith("stopped\n") and log(library).count(" ready ") == 1


def test_a_model_is_remembered(library):
    model = "sentence-transformers/all-MiniLM-L6-v2"
    run("import", "c", "a.txt", "--model", model)
    assert json.loads((library / "inference.json").read_text()) == {"models": [model]}
    assert "kettle" in run("search", "c", "guarantee", "--using", "dense")
    (library / "inference.json").write_text('{"models": [{"name": "m", "path": "/gone"}]}')
    assert "inference.json" in run("search", "c", "guarantee", code=2)


def test_mistakes_create_no_database(tmp_path):
    assert "there is no such database" in run("search", "c", "kettle", code=2)
    assert "cannot use missing" in run("import", "c", "missing", code=2)
    assert "has files but no Quiver database" in run("import", "c", "a.txt", database=".", code=2)
    assert "cannot be used with" in run("import", "c", "a.txt", "--url", "http://127.0.0.1:1", code=2)
    assert "1 points would be written" in run("import", "c", "a.txt", "--dry-run")
    assert [path.name for path in tmp_path.iterdir()] == ["a.txt"]
