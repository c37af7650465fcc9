"""The Arm wheel is installed and runs the README's programs. Under the emulator, only its server is Arm code, and Python is not."""

import os
import pathlib
import platform
import shlex
import subprocess
import sys

import pytest
from pages import blocks
from quiver_server import REPOSITORY, Server


def test_the_wheel_runs_the_readme(tmp_path):
    (wheel,) = pathlib.Path(os.environ["ARM_PACKAGES"]).glob("*manylinux_2_28_aarch64.whl")
    uv, venv = [sys.executable, "-m", "uv", "--quiet"], tmp_path / "venv"
    subprocess.run([*uv, "venv", "--python", sys.executable, venv], check=True)
    install = [*uv, "pip", "install", "--python", venv, "--constraint", REPOSITORY / "tests/requirements.txt"]
    subprocess.run([*install, "qdrant-client"], check=True)
    subprocess.run([*install, "--no-cache", "--no-deps", "--python-platform", "aarch64-manylinux_2_28", wheel], check=True)

    server = venv / "bin/quiver"
    assert "AArch64" in subprocess.check_output(["readelf", "--file-header", server], text=True)
    binary = server.rename(tmp_path / "quiver")
    server.write_text(f'#!/bin/sh\nexec {shlex.join([os.environ["ARM_RUNNER"], str(binary)])} "$@"\n')
    server.chmod(0o755)
    program, environment = "".join(blocks("README.md", "python")), {"PATH": "", "QEMU_CPU": os.environ["QEMU_CPU"]}
    output = subprocess.check_output([venv / "bin/python", "-c", program], cwd=tmp_path, env=environment, text=True)
    assert output and all(f"# {line}" in program for line in output.splitlines())


@pytest.mark.skipif(platform.machine() == "aarch64", reason="only an emulator can change the CPU")
@pytest.mark.parametrize(("cpu", "simd"), [("neoverse-n1", "neon"), ("cortex-a72", "scalar")])
def test_dot_product_instructions_are_detected_at_run_time(cpu, simd):
    with Server(environment={"QEMU_CPU": cpu}) as server:
        assert f"simd={simd}\n" in server.log_path.read_text()
