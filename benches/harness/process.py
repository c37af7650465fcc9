"""Runs another product's server as a child process that ends when the benchmark does."""

import contextlib
import os
import pathlib
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence

from quiver_server import die_with_parent

TIMEOUT_S = 120
#: Variables with these prefixes would change the settings of a server, or make it export telemetry.
SETTINGS = ("QUIVER__", "QDRANT__", "CHROMA_", "OTEL_", "PG")


@contextlib.contextmanager
def running(
    command: Sequence[object], folder: pathlib.Path, is_ready: Callable[[], bool], variables: Mapping[str, object] | None = None
) -> Iterator[int]:
    """Starts a server in the folder, waits until it is ready, and yields its process ID."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith(SETTINGS)}
    environment |= {name: str(value) for name, value in (variables or {}).items()}
    log = folder / "server.log"
    with log.open("ab") as output:
        server = subprocess.Popen(
            list(map(str, command)),
            cwd=folder,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            preexec_fn=die_with_parent,
        )
    try:
        deadline = time.monotonic() + TIMEOUT_S
        while not is_ready():
            if server.poll() is not None or time.monotonic() > deadline:
                raise SystemExit(f"error: {command[0]} did not start:\n{log.read_text(errors='replace')[-2000:]}")
            time.sleep(0.1)
        yield server.pid
    finally:
        server.send_signal(signal.SIGINT)
        try:
            server.wait(TIMEOUT_S)
        except subprocess.TimeoutExpired:
            server.kill()
            server.wait()


def succeeds(call: Callable[[], object], error: type[Exception]) -> Callable[[], bool]:
    """Returns a test for readiness: the call no longer raises this error."""

    def test() -> bool:
        with contextlib.suppress(error):
            call()
            return True
        return False

    return test
