"""Observes the processes that serve a directory."""

import contextlib
import json
import pathlib
import time


def serving(directory):
    """Returns the command lines that name a directory: those of its supervisor and its server."""
    lines = []
    for file in pathlib.Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            lines.append((file / "cmdline").read_text(errors="replace"))
    return [line for line in lines if str(directory) in line]


def state(directory):
    return json.loads((directory / ".connect/server.json").read_text())


def log(directory):
    return (directory / ".connect/server.log").read_text()


def wait_until(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)
