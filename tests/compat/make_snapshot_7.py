"""Writes snapshot-7.tar.zst with the binary in $QUIVER_BINARY. It is not run again: the archive stands for the version that made it."""

import json
import pathlib
import subprocess
import sys

HERE = pathlib.Path(__file__).resolve().parent
sys.path += [str(HERE.parent / suite) for suite in ("clients", "operators")]

from deployment import Node, eventually  # noqa: E402
from rest_calls import call  # noqa: E402
from test_restores import contents, create, snapshot  # noqa: E402

if __name__ == "__main__":
    with Node() as node:
        create(node)
        eventually(lambda: call(node, "GET", "/collections/c")["status"] == "green")
        (node.scratch / "format-7.snapshot").write_bytes(snapshot(node))
        (node.scratch / "contents.json").write_text(json.dumps(contents(node, "c")))
        # Only the node's key is needed.
        call(node, "DELETE", "/collections/c")
        node.restart("term")
        node.terminate()
        files = ["--exclude=LOG*", "storage", "format-7.snapshot", "contents.json"]
        subprocess.run(["tar", "-I", "zstd -19", "-cf", HERE / "snapshot-7.tar.zst", *files], cwd=node.scratch, check=True)
