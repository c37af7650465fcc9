"""Writes format-5.tar.zst with the binary in $QUIVER_BINARY. It is not run again: the archive stands for the version that made it."""

import make_format_4
from quiver_server import Server
from rest_calls import call


def fill(server: Server) -> None:
    """Begins a timeline on the data of format 4, and replaces a shard key from the new directory of the archive."""
    make_format_4.fill(server)
    server.arguments = ["--timeline", "restored"]
    server.restart("term")
    call(server, "POST", "/backups", {})
    call(server, "POST", "/backups/restore", {"collection": "tenants", "shard_keys": [7], "replace": True})


if __name__ == "__main__":
    make_format_4.main(5, fill)
