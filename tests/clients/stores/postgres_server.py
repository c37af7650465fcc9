"""Starts a temporary PostgreSQL server."""

import contextlib
import os
import pathlib
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from typing import Any

from quiver_server import free_ports

PASSWORD = "not-to-be-shown"


@contextlib.contextmanager
def postgres(programs: pathlib.Path) -> Iterator[tuple[str, pathlib.Path, Callable[[str], object]]]:
    """A server with a password and TLS: its URL, its certificate, and a way to run SQL."""
    # PostgreSQL refuses to run as root, and another user may be unable to read the cache. A user namespace solves both.
    as_user = ["unshare", "--map-user=nobody"] if os.getuid() == 0 else []
    (port,) = free_ports(1)
    with tempfile.TemporaryDirectory() as scratch:
        folder, url = pathlib.Path(scratch), f"postgresql://me:{PASSWORD}@127.0.0.1:{port}/postgres"

        def run(*command: Any, text: str = "") -> None:
            subprocess.run([*as_user, *command], input=text, text=True, cwd=folder, check=True, stdout=subprocess.DEVNULL)

        (folder / "password").write_text(PASSWORD)
        run(programs / "initdb", "-D", "data", "-U", "me", "-A", "scram-sha-256", "--pwfile", "password", "--no-sync")
        certificate = "req -x509 -config /dev/null -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=db"
        certificate += " -keyout data/server.key -out data/server.crt"
        run("openssl", *certificate.split(), "-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE")
        run(programs / "pg_ctl", "-D", "data", "-l", "log", "-o", f"-p {port} -h 127.0.0.1 -k {folder} -c ssl=on", "start")
        try:
            yield url, folder / "data" / "server.crt", lambda sql: run(programs / "psql", "-v", "ON_ERROR_STOP=1", url, text=sql)
        finally:
            run(programs / "pg_ctl", "-D", "data", "-m", "immediate", "stop")
