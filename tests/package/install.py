"""`cargo install` from a repository's address, with no variable of this project set. Slow, as it compiles everything:
`make install-test`."""

import os
import pathlib
import subprocess

from test_package import ROOT, check_server


def test_cargo_installs_from_an_address(tmp_path: pathlib.Path) -> None:
    ours = ("CARGO_TARGET_DIR", "PYTHON", "QUIVER_", "ROCKSDB_")
    environment = {name: value for name, value in os.environ.items() if not name.startswith(ours)}
    command = ["cargo", "install", "--locked", "--git", ROOT.as_uri(), "--root", tmp_path, "quiver"]
    # The working tree may differ from the commit that is installed.
    config = tmp_path / "config.yaml"
    config.write_bytes(subprocess.check_output(["git", "show", "HEAD:packaging/config.yaml"], cwd=ROOT))
    subprocess.run(command, check=True, cwd=tmp_path, env=environment)
    check_server(tmp_path / "bin" / "quiver", config)
