"""Runs a directory's server for as long as it has clients. This file runs as a script and needs only the standard library.

Processes coordinate with flock, because a fork inherits such a lock and a killed process releases it:

- Each client holds CLIENTS shared. When the supervisor gets it exclusively, it stops the server, and new clients wait for that.
- Whoever gets RUNNING starts a supervisor. The supervisor and the server inherit the lock, so it lasts until both are gone.
- STATE has the server's ports and key. It is valid only while the supervisor locks it, so a leftover file misleads nobody.
"""

import contextlib
import ctypes
import fcntl
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Any

PRIVATE = ".connect"
CLIENTS, RUNNING, STATE, SETTINGS, LOG = "clients.lock", "running.lock", "server.json", "settings.json", "server.log"

READY = re.compile(r" (?:accepting requests|ready) rest=127\.0\.0\.1:(\d+) grpc=127\.0\.0\.1:(\d+)\s")
LOG_LINE = re.compile(r"^\d{4}-\d\d-\d\dT.*\n", re.MULTILINE)
LOG_BYTES_KEPT = 1 << 20
RESTARTS_MAX = 5
STOP_SECONDS = 60
PR_SET_PDEATHSIG = 1


def try_lock(file: IO[Any], kind: int) -> bool:
    try:
        fcntl.flock(file, kind | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def report(error: str | None) -> None:
    """Tells the first client how the start went, if it still listens."""
    with contextlib.suppress(BrokenPipeError):
        os.write(1, json.dumps(error).encode() + b"\n")


class Supervisor:
    def __init__(self, directory: Path, running: int, request: dict[str, Any]) -> None:
        self.directory, self.running, self.request = directory, running, request
        self.private = directory / PRIVATE
        # The descriptor stays open until the process ends, so that clients also wait for the removal of a temporary directory.
        self.clients = open(os.open(self.private / CLIENTS, os.O_RDWR), "rb", closefd=False)
        self.key = os.urandom(32).hex()
        self.ports = [0, 0]

    def run(self) -> None:
        """Restarts a killed server with the same ports and key, so that its clients can continue."""
        log = self.private / LOG
        if log.exists() and log.stat().st_size > LOG_BYTES_KEPT:
            log.replace(log.with_suffix(".log.old"))
        for _ in range(1 + RESTARTS_MAX):
            with self.started() as server, self.published(server):
                report(None)
                while server.poll() is None and self.is_needed():
                    time.sleep(0.05)
                if server.returncode is None or server.returncode >= 0:
                    return

    def has_directory(self) -> bool:
        """Is false once the directory was deleted or moved. Its path may then belong to another database."""
        try:
            return os.path.samestat(os.fstat(self.clients.fileno()), (self.private / CLIENTS).stat())
        except OSError:
            return False

    def is_needed(self) -> bool:
        return self.has_directory() and not try_lock(self.clients, fcntl.LOCK_EX)

    def remove(self, name: str) -> None:
        if self.has_directory():
            (self.private / name).unlink(missing_ok=True)

    def write_settings(self) -> None:
        settings = dict(self.request["settings"])
        own = {"host": "127.0.0.1", "http_port": self.ports[0], "grpc_port": self.ports[1], "api_key": self.key}
        settings["service"] = settings.get("service", {}) | own
        paths = {"storage_path": str(self.directory), "snapshots_path": str(self.directory / "snapshots")}
        settings["storage"] = paths | settings.get("storage", {})
        # The line with the ports is needed at any level.
        settings["log_level"] = f"{settings.get('log_level', 'info')},quiver::server::serve=info"
        (self.private / SETTINGS).write_text(json.dumps(settings, ensure_ascii=False), encoding="utf-8")

    @contextlib.contextmanager
    def started(self) -> Iterator[subprocess.Popen[bytes]]:
        supervisor = os.getpid()

        def end_with_supervisor() -> None:
            ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGTERM))
            if os.getppid() != supervisor:
                os._exit(1)

        self.write_settings()
        command = [self.request["program"], "serve", "--config", self.private / SETTINGS]
        with open(self.private / LOG, "ab") as log:
            offset = log.tell()
            # The server must not add the remembered models by itself.
            environment = os.environ | {"QUIVER_SUPERVISED": "1"}
            server = subprocess.Popen(
                command, env=environment, stdout=log, stderr=log, pass_fds=[self.running], preexec_fn=end_with_supervisor
            )
        try:
            self.ports = self.wait_for_ports(server, offset)
            yield server
        finally:
            # A clean stop writes files, which must not end up in another database.
            if self.has_directory():
                server.terminate()
                with contextlib.suppress(subprocess.TimeoutExpired):
                    server.wait(STOP_SECONDS)
            server.kill()
            server.wait()
            self.remove(SETTINGS)

    def wait_for_ports(self, server: subprocess.Popen[bytes], offset: int) -> list[int]:
        with open(self.private / LOG, encoding="utf-8", errors="replace") as log:
            log.seek(offset)
            text = ""
            while self.is_needed():
                code = server.poll()
                text += log.read()
                if code is not None:
                    raise RuntimeError(LOG_LINE.sub("", text).strip() or f"the server ended with status {code}")
                if ready := READY.search(text):
                    return [int(port) for port in ready.groups()]
                time.sleep(0.005)
        raise RuntimeError("the directory was removed, or has no clients")

    @contextlib.contextmanager
    def published(self, server: subprocess.Popen[bytes]) -> Iterator[None]:
        with open(self.private / STATE, "w") as file:
            json.dump(self.request | {"ports": self.ports, "key": self.key, "pid": server.pid, "supervisor_pid": os.getpid()}, file)
            file.flush()
            fcntl.flock(file, fcntl.LOCK_EX)
            try:
                yield
            finally:
                self.remove(STATE)


def main() -> None:
    directory, running, is_temporary = Path(sys.argv[1]), int(sys.argv[2]), sys.argv[3] == "temporary"
    # The server may outlive its first client, so it leaves that client's tree of processes.
    if os.fork():
        os._exit(0)
    os.umask(0o077)
    signal.pthread_sigmask(signal.SIG_SETMASK, [])
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    try:
        Supervisor(directory, running, json.loads(sys.stdin.readline())).run()
    except Exception as error:
        report(str(error))
    finally:
        if is_temporary:
            shutil.rmtree(directory, ignore_errors=True)
        # Closing is not enough if another thread of the first client forked during the start.
        fcntl.flock(running, fcntl.LOCK_UN)


if __name__ == "__main__":
    main()
