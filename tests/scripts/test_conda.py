"""A package from conda-forge is installed only if it has the pinned checksum."""

import pathlib
import subprocess

import pytest

ROOT = pathlib.Path(__file__).resolve().parents[2]


def install(directory, line):
    directory.mkdir()
    (directory / "lock").write_text(line)
    python = subprocess.check_output([ROOT / "scripts/venv", "--name", "conda", ".config/conda/requirements.txt"], text=True).strip()
    command = [python, ROOT / "scripts/conda_forge.py", "install", directory / "lock", directory / "prefix"]
    return subprocess.run(command, capture_output=True, text=True), (directory / "prefix/lib/libz.a").exists()


def test_a_package_with_another_checksum_is_refused(tmp_path):
    (line,) = [line for line in (ROOT / ".config/conda/rocksdb.linux-64.lock").read_text().splitlines() if "/zlib-" in line]
    done, is_installed = install(tmp_path / "right", line)
    if "cannot install" in done.stderr:
        pytest.skip(f"conda-forge is unavailable: {done.stderr}")
    assert is_installed, done.stderr
    done, is_installed = install(tmp_path / "wrong", "0" * 64 + line[64:])
    assert (done.returncode, is_installed) == (1, False) and "cannot install" in done.stderr
