"""Checks of the image without building it: the linter, the copied files, and the expectations of the chart."""

import fnmatch
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tomllib

import pytest
import yaml

import chart

ROOT = chart.REPOSITORY
#: The libraries of libstdc++6 and its dependencies libgcc-s1 and libc6.
LIBRARIES = {"libstdc++.so.6", "libgcc_s.so.1", "libm.so.6", "libc.so.6", "ld-linux-x86-64.so.2", "ld-linux-aarch64.so.1"}
# A release build targets glibc 2.28, in which these two were separate. libc6 still has them.
LIBRARIES |= {"libdl.so.2", "libpthread.so.0"}


def instructions(text):
    """(instruction, arguments) of every instruction, with continued lines joined."""
    lines = [line for line in text.splitlines() if not line.lstrip().startswith("#")]
    joined = re.sub(r"\\\n\s*", " ", "\n".join(lines))
    return [tuple(line.split(maxsplit=1)) for line in joined.splitlines() if line.strip()]


def stages(text):
    """The instructions of each stage, FROM included."""
    found = []
    for name, arguments in instructions(text):
        if name == "FROM":
            found.append([])
        found[-1].append((name, arguments))
    return found


def is_ignored(path, patterns):
    """Whether .dockerignore excludes the path. The last pattern that matches it or a parent folder decides."""
    parents = [str(parent) for parent in [pathlib.PurePath(path), *pathlib.PurePath(path).parents][:-1]]
    ignored = False
    for pattern in patterns:
        if any(fnmatch.fnmatchcase(parent, pattern.removeprefix("!")) for parent in parents):
            ignored = not pattern.startswith("!")
    return ignored


DOCKERFILE = (ROOT / "Dockerfile").read_text()
CONSOLE, BUILD, RUN = stages(DOCKERFILE)
IGNORED = [line for line in (ROOT / ".dockerignore").read_text().splitlines() if line and not line.startswith("#")]
COPIED = [
    source
    for name, arguments in CONSOLE + BUILD
    if name == "COPY" and not arguments.startswith("--")
    for source in arguments.split()[:-1]
]


def repository_files():
    """Tracked files, and untracked ones that git does not ignore."""
    command = ["git", "ls-files", "--cached", "--others", "--exclude-standard"]
    listed = subprocess.check_output(command, cwd=ROOT, text=True).splitlines()
    return [path for path in listed if (ROOT / path).is_file()]


def is_copied(path):
    return any(path == source or path.startswith(f"{source}/") for source in COPIED)


def only(stage, name):
    (found,) = [arguments for instruction, arguments in stage if instruction == name]
    return found


def hadolint(text):
    command = shutil.which("hadolint", path=pathlib.Path(sys.executable).parent)
    return subprocess.run([command, "-"], input=text, capture_output=True, text=True, check=False).stdout


def test_hadolint_passes():
    assert hadolint(DOCKERFILE) == ""
    # It does find errors.
    assert "DL3008" in hadolint(DOCKERFILE.replace("# hadolint ignore=DL3008", ""))
    assert "unexpected" in hadolint("FROM debian\nCOPPY a b\n")


def test_copied_files_exist_and_are_in_the_build_context():
    files = repository_files()
    for source in COPIED:
        matching = [path for path in files if path == source or path.startswith(f"{source}/")]
        assert matching, f"COPY {source}: the repository has no such file"
        assert [path for path in matching if is_ignored(path, IGNORED)] == []


def test_the_build_context_has_no_other_files():
    sent = [path for path in repository_files() if not is_ignored(path, IGNORED)]
    assert sent and [path for path in sent if not is_copied(path)] == []
    assert is_ignored("data/quiver.pid", IGNORED) and is_ignored(".git/config", IGNORED)
    assert not is_ignored("src/main.rs", IGNORED) and is_ignored("tests/clients/conftest.py", IGNORED)


def test_cargo_finds_every_target():
    manifest = tomllib.loads((ROOT / "Cargo.toml").read_text())
    folders = {"lib": "src", "bin": "src/bin", "test": "tests", "bench": "benches", "example": "examples"}
    targets = [("lib", manifest["lib"])]
    targets += [(kind, one) for kind in ("bin", "test", "bench", "example") for one in manifest.get(kind, [])]
    assert {kind for kind, _ in targets} >= {"lib", "bin", "test", "bench"}
    for kind, target in targets:
        path = target.get("path", f"{folders[kind]}/{target['name']}.rs")
        assert (ROOT / path).is_file() and is_copied(path), f"{kind} {target['name']}: {path} is not in the image"
    assert is_copied("build.rs") and is_copied("Cargo.lock")
    members = [folder for pattern in manifest["workspace"]["members"] for folder in ROOT.glob(pattern)]
    assert all(is_copied(str(folder.relative_to(ROOT))) for folder in members) and is_copied("proto")


def test_included_files_are_copied():
    missing = []
    for path in [*ROOT.glob("src/**/*.rs"), *ROOT.glob("crates/*/src/**/*.rs")]:
        # Without the tests at the end, which the image does not need.
        shipped = path.read_text().split("#[cfg(test)]\nmod tests {")[0]
        if re.search(r"tests?(/|\.rs$|_)|_tests\.rs$|fuzzing", str(path.relative_to(ROOT))):
            continue
        for named in re.findall(r'include(?:_str|_bytes)?!\("([^"]+)"\)', shipped):
            target = os.path.relpath((path.parent / named).resolve(), ROOT)
            if not is_copied(target):
                missing.append(f"{path.relative_to(ROOT)} includes {target}")
    assert missing == []


def test_the_binary_runs_on_the_debian_that_it_is_built_on():
    manifest = tomllib.loads((ROOT / "Cargo.toml").read_text())
    version, release = re.fullmatch(r"rust:([\d.]+)-(\w+) AS build", only(BUILD, "FROM")).groups()
    assert version == manifest["workspace"]["package"]["rust-version"]
    assert only(RUN, "FROM") == f"debian:{release}-slim"


def test_the_chart_has_the_version_of_the_program():
    manifests = [tomllib.loads(path.read_text()) for path in [ROOT / "Cargo.toml", *ROOT.glob("crates/*/Cargo.toml")]]
    assert all(manifest["package"]["version"] == {"workspace": True} for manifest in manifests)
    versions = {manifests[0]["workspace"]["package"]["version"]}
    assert versions == {yaml.safe_load((chart.CHART / "Chart.yaml").read_text())["appVersion"]}


def test_the_build_is_a_locked_release():
    (command,) = [arguments for name, arguments in BUILD if name == "RUN" and "cargo build" in arguments]
    assert "cargo build --locked --release --bin quiver" in command
    # The packages that scripts/setup installs for a build are installed there, too.
    setup = (ROOT / "scripts" / "setup").read_text()
    needed = set(re.findall(r"need (\S+) has_libclang", setup))
    assert needed and all(package in DOCKERFILE for package in needed)


def test_the_binary_has_the_console():
    stage = only(CONSOLE, "FROM").split(" AS ")[1]
    installing, building = [arguments for name, arguments in CONSOLE if name == "RUN"]
    assert installing.startswith("npm ci ")
    folder = re.fullmatch(r"node build\.mjs (\S+)", building).group(1)
    assert ("COPY", f"--from={stage} {folder}/console.tar.gz ./") in BUILD
    assert f"QUIVER_CONSOLE={only(BUILD, 'WORKDIR')}/console.tar.gz cargo build " in DOCKERFILE
    # Those of this machine would replace what the stage has installed.
    assert is_ignored("console/node_modules/esbuild/package.json", IGNORED)


def test_rocksdb_has_the_flags_of_the_packages():
    flags = re.findall(r"(?m)^(\w+)\b.*\) flags\+=\((-m\S+)\)", (ROOT / "scripts" / "compile-rocksdb").read_text())
    assert only(BUILD, "ENV").split() == [f"CXXFLAGS_{machine}_unknown_linux_gnu={flag}" for machine, flag in flags]
    assert len(flags) == 2


def test_the_image_matches_the_chart():
    objects = chart.render(chart.KEY)
    spec = chart.one(objects, "StatefulSet")["spec"]["template"]["spec"]
    container, context = chart.container(objects), spec["securityContext"]
    assert only(RUN, "USER") == f"{context['runAsUser']}:{context['runAsGroup']}" == "65532:65532"
    assert f"--uid {context['runAsUser']} " in DOCKERFILE and f"--gid {context['runAsGroup']} " in DOCKERFILE
    binary = container["lifecycle"]["preStop"]["exec"]["command"][0]
    assert only(RUN, "ENTRYPOINT") == f'["{binary}"]'
    assert only(RUN, "COPY") == f"--from=build {binary} {binary}"
    assert f"install target/release/quiver {binary}\n" in DOCKERFILE
    assert only(RUN, "CMD") == '["serve"]' and container["args"][0] == "serve"
    assert only(RUN, "EXPOSE").split() == [str(port["containerPort"]) for port in container["ports"]]
    assert only(RUN, "WORKDIR") in [mount["mountPath"] for mount in container["volumeMounts"]]
    assert "ENV" not in [name for name, _ in RUN], "variables would override the settings file"


def test_the_image_has_what_the_chart_runs_in_it():
    (installed,) = [arguments for name, arguments in RUN if name == "RUN"]
    script = (chart.CHART / "files" / "test.sh").read_text()
    assert "openssl s_client" in script and " openssl " in installed


def test_the_image_has_all_libraries_of_the_binary():
    built = os.environ.get("QUIVER_BINARY")
    if not built or not shutil.which("readelf"):
        pytest.skip("needs QUIVER_BINARY and readelf")
    output = subprocess.check_output(["readelf", "--dynamic", "--wide", built], text=True)
    needed = set(re.findall(r"NEEDED.*\[(.*)\]", output))
    assert "libc.so.6" in needed and needed <= LIBRARIES
