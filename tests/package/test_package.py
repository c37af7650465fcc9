"""The packages of `scripts/package` are installed outside the checkout, and each starts, stores and searches."""

import os
import pathlib
import platform
import shutil
import subprocess
import sys
import tarfile

import pytest
from qdrant_client import QdrantClient, models

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "tests" / "clients"))

from pages import blocks
from quiver_server import Server


@pytest.fixture(scope="module")
def packages(tmp_path_factory: pytest.TempPathFactory) -> list[pathlib.Path]:
    folder = tmp_path_factory.mktemp("packages")
    # Compressing a debug build takes long.
    environment = os.environ | {"AUDITWHEEL_ZIP_COMPRESSION_LEVEL": "0"}
    made = subprocess.run([ROOT / "scripts" / "package", folder], env=environment, check=True, stdout=subprocess.PIPE, text=True)
    return [pathlib.Path(line) for line in made.stdout.splitlines()]


@pytest.fixture(scope="module")
def unpacked(packages: list[pathlib.Path], tmp_path_factory: pytest.TempPathFactory) -> pathlib.Path:
    (package,) = [path for path in packages if path.name.endswith(".tar.gz")]
    folder = tmp_path_factory.mktemp("tarball")
    with tarfile.open(package) as files:
        files.extractall(folder, filter="data")
    return next(folder.iterdir())


@pytest.fixture(scope="module")
def installed(packages: list[pathlib.Path], tmp_path_factory: pytest.TempPathFactory) -> pathlib.Path:
    """A root folder into which dpkg has installed the package. Its systemd is a script that notes how it is called."""
    if not shutil.which("dpkg") or os.geteuid() != 0:
        pytest.skip("dpkg installs as root only")
    (package,) = [path for path in packages if path.suffix == ".deb"]
    root = tmp_path_factory.mktemp("root")
    for folder in ("var/lib/dpkg/updates", "var/lib/dpkg/info", "run/systemd/system", "stub"):
        (root / folder).mkdir(parents=True)
    (root / "var/lib/dpkg/status").touch()
    systemctl = root / "stub" / "systemctl"
    systemctl.write_text('#!/bin/sh\necho "$@" >>"$DPKG_ROOT/systemctl.log"\n')
    systemctl.chmod(0o755)
    dpkg(root, "--install", package)
    return root


@pytest.fixture(scope="module")
def python(packages: list[pathlib.Path], tmp_path_factory: pytest.TempPathFactory) -> pathlib.Path:
    """The interpreter of a new virtual environment with the wheel, pytest and two frameworks."""
    (wheel,) = [path for path in packages if path.match("quiver_server-*-py3-none-manylinux_*.whl")]
    folder, uv = tmp_path_factory.mktemp("venv"), [sys.executable, "-m", "uv", "--quiet"]
    subprocess.run([*uv, "venv", "--python", sys.executable, folder], check=True)
    install = [*uv, "pip", "install", "--python", folder, "--constraint", ROOT / "tests" / "requirements.txt"]
    subprocess.run([*install, "pytest", "langchain-qdrant", "llama-index-vector-stores-qdrant"], check=True)
    # The cache would keep a copy of every build.
    subprocess.run([*install, "--no-cache", wheel], check=True)
    return folder / "bin" / "python"


def dpkg(root: pathlib.Path, *arguments: str | pathlib.Path) -> None:
    # That root has neither the dependencies nor a shell for the package's scripts.
    command = ["dpkg", f"--root={root}", "--force-depends", "--force-script-chrootless", *arguments]
    environment = os.environ | {"PATH": f"{root}/stub:{os.environ['PATH']}"}
    subprocess.run(command, check=True, capture_output=True, env=environment)


def check_server(binary: pathlib.Path, config: pathlib.Path) -> None:
    with Server(binary, arguments=["--config", config]) as server:
        client = QdrantClient(url=server.url)
        client.create_collection("books", vectors_config=models.VectorParams(size=3, distance=models.Distance.COSINE))
        client.upsert("books", [
            models.PointStruct(id=1, vector=[0.9, 0.1, 0.2], payload={"title": "Emma"}),
            models.PointStruct(id=2, vector=[0.1, 0.8, 0.3], payload={"title": "Dracula"}),
        ])
        (hit,) = client.query_points("books", query=[0.8, 0.2, 0.1], limit=1).points
        assert hit.payload == {"title": "Emma"}


def test_the_tarball_runs(unpacked: pathlib.Path) -> None:
    check_server(unpacked / "quiver", unpacked / "config.yaml")


def test_the_binary_looks_for_libraries_only_in_the_system(unpacked: pathlib.Path) -> None:
    dynamic = subprocess.check_output(["readelf", "--dynamic", unpacked / "quiver"], text=True)
    assert "libc.so.6" in dynamic and "PATH)" not in dynamic and "libstdc++" not in dynamic


def test_the_debian_package_runs(installed: pathlib.Path) -> None:
    unit = (installed / "lib/systemd/system/quiver.service").read_text()
    (command,) = [line.removeprefix("ExecStart=") for line in unit.splitlines() if line.startswith("ExecStart=")]
    binary, serve, flag, config = command.split()
    assert (serve, flag) == ("serve", "--config")
    check_server(installed / binary[1:], installed / config[1:])


def test_manual_pages_and_completions_have_the_flags(unpacked: pathlib.Path) -> None:
    assert "--storage-path" in (unpacked / "man" / "quiver-serve.1").read_text().replace("\\-", "-")
    for completions in ("quiver", "_quiver", "quiver.fish"):
        assert "storage-path" in (unpacked / "completions" / completions).read_text()


@pytest.mark.parametrize("page", ["README.md", "docs/tutorial.md", "docs/python.md"])
def test_the_wheel_runs_the_programs_of_the_docs(python: pathlib.Path, page: str, tmp_path: pathlib.Path) -> None:
    program = "".join(blocks(page, "python"))
    done = subprocess.run([python, "-c", program], cwd=tmp_path, env={"PATH": ""}, capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (0, "") and done.stdout
    if page == "README.md":
        assert all(f"# {line}" in program for line in done.stdout.splitlines())
    else:
        assert done.stdout == "".join(blocks(page, "text"))


def test_the_wheel_works_with_pytest_and_frameworks(python: pathlib.Path, tmp_path: pathlib.Path) -> None:
    tests = shutil.copy(ROOT / "tests" / "package" / "with_wheel.py", tmp_path)
    subprocess.run([python, "-m", "pytest", "-q", tests], cwd=tmp_path, env={"PATH": str(python.parent)}, check=True)


@pytest.mark.skipif(platform.machine() != "x86_64", reason="only x86-64 is built for an older glibc")
def test_the_wheel_needs_only_glibc_2_28(packages: list[pathlib.Path]) -> None:
    """auditwheel has derived the tag from the symbols that the binary uses."""
    (wheel,) = [path for path in packages if path.suffix == ".whl"]
    assert wheel.name.endswith("manylinux_2_28_x86_64.whl")


@pytest.mark.skipif(os.geteuid() != 0 or platform.machine() != "x86_64", reason="chroot requires root, and the old system is x86-64")
def test_the_wheel_runs_on_glibc_2_28(packages: list[pathlib.Path], tmp_path: pathlib.Path) -> None:
    (wheel,) = [path for path in packages if path.suffix == ".whl"]
    system = pathlib.Path(subprocess.check_output([ROOT / "scripts" / "conda", "old-system"], text=True).strip())
    shutil.copytree(system, tmp_path / "python", symlinks=True, ignore=shutil.ignore_patterns("sysroot"))
    shutil.copytree(system / "x86_64-conda-linux-gnu/sysroot/lib64", tmp_path / "lib64", symlinks=True)
    # Every distribution has these. Quiver needs the first, and numpy the others.
    for library in ("libgcc_s.so.1", "libstdc++.so.6", "libz.so.1"):
        shutil.copy(system / "lib" / library, tmp_path / "lib64")
    install = [sys.executable, "-m", "uv", "--quiet", "pip", "install", "--no-cache", "--python", tmp_path / "python/bin/python"]
    subprocess.run([*install, "--python-platform", "x86_64-manylinux_2_28", wheel], check=True)
    program = "import os\nprint(os.confstr('CS_GNU_LIBC_VERSION'))\n" + "".join(blocks("README.md", "python"))
    # The mounts exist only in the new namespace.
    enter = "mkdir dev proc tmp; mount --rbind /dev dev; mount -t proc proc proc; exec chroot . /python/bin/python -"
    command, environment = ["unshare", "--mount", "--pid", "--fork", "sh", "-ec", enter], {"PATH": os.environ["PATH"]}
    output = subprocess.check_output(command, input=program, cwd=tmp_path, env=environment, text=True)
    assert output == "glibc 2.28\nInvoices are due in May.\n{'title': 'Dracula', 'year': 1897}\n"


def run_setup(part: str, folder: pathlib.Path, stubs: dict[str, str]) -> str:
    """Runs `scripts/setup` with these programs before all others. Returns what it prints."""
    for name, script in stubs.items():
        (folder / name).write_text(f"#!/bin/sh\n{script}\n")
        (folder / name).chmod(0o755)
    environment = os.environ | {"PATH": f"{folder}:{os.environ['PATH']}", "CARGO_HOME": str(folder / "rust")}
    command = [ROOT / "scripts" / "setup", part]
    return subprocess.run(command, check=True, env=environment, stdout=subprocess.PIPE, text=True).stdout


def test_setup_installs_what_packing_needs(tmp_path: pathlib.Path) -> None:
    log = tmp_path / "apt-get.log"
    stubs = {"dpkg-deb": "", "dpkg-shlibdeps": "exit 1", "sudo": 'exec "$@"', "apt-get": f'echo "$@" >>{log}'}
    run_setup("package", tmp_path, stubs)
    assert log.read_text().endswith(" dpkg-dev\n")


@pytest.mark.parametrize("there", ["exit 127", "echo cargo 1.63.0"], ids=["no cargo", "that of a distribution"])
def test_setup_installs_rust_where_it_is_missing(tmp_path: pathlib.Path, there: str) -> None:
    log, installed = tmp_path / "curl.log", tmp_path / "rust" / "bin"
    installer = f"mkdir -p {installed}; cp {tmp_path}/new {installed}/cargo"
    stubs = {"cargo": there, "new": "echo cargo 99.0.0", "sudo": 'exec "$@"', "apt-get": ""}
    stubs["curl"] = f"""echo "$@" >>{log}; echo '{installer}'"""
    assert f"installing Rust with rustup, into {tmp_path}/rust" in run_setup("build", tmp_path, stubs)
    asked = log.read_text()
    assert asked.endswith(" https://sh.rustup.rs\n")
    # Now it is there.
    assert "Rust" not in run_setup("build", tmp_path, stubs)
    assert log.read_text() == asked


def test_systemd_is_told_when_the_package_comes_and_goes(
    installed: pathlib.Path, packages: list[pathlib.Path]
) -> None:
    """The last test of the package, as it removes it."""
    log = installed / "systemctl.log"
    dpkg(installed, "--install", next(path for path in packages if path.suffix == ".deb"))
    assert set(log.read_text().splitlines()) == {"daemon-reload"}, "an upgrade stops nothing"
    log.unlink()
    dpkg(installed, "--remove", "quiver")
    assert log.read_text() == "disable --now quiver\ndaemon-reload\n"
