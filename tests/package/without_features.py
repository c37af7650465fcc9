"""The server builds and works without its default Cargo features. `make release-check` runs this file."""

import json
import pathlib
import shutil
import subprocess

import pytest
from test_package import ROOT, check_server


@pytest.fixture(scope="module")
def binary(tmp_path_factory):
    built = subprocess.check_output([ROOT / "scripts/build", "demo", "--no-default-features"], text=True).strip()
    return pathlib.Path(shutil.move(built, tmp_path_factory.mktemp("binary")))


def test_it_stores_and_searches(binary):
    check_server(binary, ROOT / "packaging/config.yaml")


def test_it_explains_that_it_cannot_run_a_model(binary, tmp_path):
    environment = {"QUIVER__INFERENCE__MODELS": json.dumps([{"name": "model", "path": str(tmp_path)}])}
    command = [binary, "serve", "--http-port", "0", "--grpc-port", "0"]
    done = subprocess.run(command, env=environment, cwd=tmp_path, capture_output=True, text=True, timeout=60)
    assert done.returncode != 0 and "built without the feature `models`" in done.stderr
