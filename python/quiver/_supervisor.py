"""The locks and the command line of `quiver supervise`, which runs a directory's server for as long as it has clients.

`crates/commands/src/database/mod.rs` describes how the processes use the locks.
"""

import fcntl
from pathlib import Path
from typing import IO, Any

PRIVATE = ".connect"
CLIENTS, RUNNING, STATE = "clients.lock", "running.lock", "server.json"


def try_lock(file: IO[Any], kind: int) -> bool:
    try:
        fcntl.flock(file, kind | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def command(program: str, directory: Path, running: int, kind: str) -> list[str]:
    """The supervisor inherits the descriptor `running`, and removes a directory of the kind "temporary" when it ends."""
    return [program, "supervise", str(directory), str(running), *(["--temporary"] if kind == "temporary" else [])]
