"""Starts or joins the server of a directory. `_supervisor` describes the locks."""

import contextlib
import fcntl
import json
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import IO, Any

from . import _local_mode, _program, _remembered, _supervisor
from ._errors import QuiverError
from ._settings import differences, models_of, with_models
from ._supervisor import CLIENTS, PRIVATE, RUNNING, STATE, try_lock

POLL_SECONDS = 0.01


class Lease:
    """Keeps a server running until it is released, or until this process and its forks have ended."""

    _lock: IO[bytes] | None = None

    def __init__(self, path: str | os.PathLike[str] | None, settings: dict[str, Any] | None) -> None:
        if path is not None and (os.fspath(path) in ("", ":memory:") or "://" in os.fspath(path)):
            raise ValueError(f"{path!r} is not a directory. Omit the path for a temporary database, or use QdrantClient for a URL.")
        program = _program.find()
        version = subprocess.check_output([program, "--version"], text=True).strip()
        self._is_temporary = path is None
        self.directory = Path(tempfile.mkdtemp(prefix="quiver-") if path is None else path).expanduser().resolve()
        self._private = self.directory / PRIVATE
        _local_mode.check(self.directory)
        try:
            self._create_directory()
            self._wait_for_unused_server()
            self._lock = open(self._private / CLIENTS, "a+b")
            fcntl.flock(self._lock, fcntl.LOCK_SH)
            state = self._join({"program": program, "version": version, "settings": settings or {}})
            self._check(state, version, settings)
            # The server has loaded these models, so a mistyped name is never remembered.
            if (models := models_of(settings)) is not None:
                _remembered.remember(self.directory, models)
        except BaseException as error:
            self.release()
            if isinstance(error, OSError):
                raise self._error(str(error)) from error
            raise
        self.ports: list[int] = state["ports"]
        self.key: str = state["key"]

    def release(self) -> None:
        """If this was the last client, waits for the server to stop, so that the caller can copy or delete the directory."""
        lock, self._lock = self._lock, None
        if lock:
            # Unlocking would also release the lock of forked processes.
            lock.close()
            self._wait_for_unused_server()

    def __del__(self) -> None:
        self.release()

    def _error(self, reason: str) -> QuiverError:
        return QuiverError(f"Cannot open {self.directory}: {reason}")

    def _create_directory(self) -> None:
        self.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._private.mkdir(mode=0o700, exist_ok=True)
        if self._private.lstat().st_uid != os.geteuid():
            raise self._error(f"{self._private} belongs to another user")
        # A copy of the directory may have lost its permissions.
        self._private.chmod(0o700)

    def _can_lock(self, name: str, kind: int) -> bool:
        # The built-in `open` no longer exists when the interpreter deletes its last objects.
        file = os.open(f"{self._private}/{name}", os.O_RDWR)
        try:
            fcntl.flock(file, kind)
            fcntl.flock(file, fcntl.LOCK_UN)
            return True
        except BlockingIOError:
            return False
        finally:
            os.close(file)

    def _wait_for_unused_server(self) -> None:
        exclusive = fcntl.LOCK_EX | fcntl.LOCK_NB
        with contextlib.suppress(FileNotFoundError):
            while self._can_lock(CLIENTS, exclusive) and not self._can_lock(RUNNING, exclusive):
                time.sleep(POLL_SECONDS)
            # This blocks while the supervisor stops the server, but not if other clients hold the lock.
            self._can_lock(CLIENTS, fcntl.LOCK_SH)

    def _join(self, request: dict[str, Any]) -> Any:
        while True:
            with contextlib.suppress(FileNotFoundError), open(self._private / STATE) as state:
                if not try_lock(state, fcntl.LOCK_SH):
                    return json.load(state)
                fcntl.flock(state, fcntl.LOCK_UN)
            with open(self._private / RUNNING, "ab") as running:
                if try_lock(running, fcntl.LOCK_EX):
                    self._start(running.fileno(), request)
                else:
                    time.sleep(POLL_SECONDS)

    def _start(self, running: int, request: dict[str, Any]) -> None:
        kind = "temporary" if self._is_temporary else "permanent"
        advice = ""
        if models_of(request["settings"]) is None and (models := _remembered.recall(self.directory)):
            request = request | {"settings": with_models(request["settings"], models)}
            advice = f"\nThe server was started with the models in {_remembered.FILE}. To replace them, pass `models`, which may be empty."
        with subprocess.Popen(
            [sys.executable, "-I", "-S", _supervisor.__file__, self.directory, str(running), kind],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            env=_program.environment(),
            pass_fds=[running],
            # Ctrl-C in a terminal or a notebook must not reach the server.
            start_new_session=True,
            text=True,
        ) as supervisor:
            assert supervisor.stdin and supervisor.stdout
            print(json.dumps(request), file=supervisor.stdin, flush=True)
            answer = supervisor.stdout.readline()
        error = json.loads(answer) if answer else "the process that starts the server ended unexpectedly"
        if error is not None:
            raise self._error(error + advice)

    def _check(self, state: dict[str, Any], version: str, settings: dict[str, Any] | None) -> None:
        if state["version"] != version:
            raise self._error(f"its server runs {state['version']}, but this client has {version}. Close its other clients first.")
        if settings is not None and (names := differences(settings, state["settings"])):
            raise self._error(
                f"its server is running with other values for {', '.join(names)}. "
                "Close its other clients first, or omit `models` and `settings` to join it as it is."
            )
