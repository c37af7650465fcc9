"""A Quiver server as a child process, for the client, oracle and crash tests.

Each server listens on free ports of 127.0.0.1 and has its own data folder. It ends with the test process, even when that is
killed (by a parent-death signal). `restart` keeps ports and folder, so clients stay connected.
"""

import atexit
import collections
import contextlib
import ctypes
import fcntl
import functools
import http.client
import os
import pathlib
import random
import shutil
import signal
import socket
import ssl
import subprocess
import tempfile
import time

REPOSITORY = pathlib.Path(__file__).resolve().parents[2]
READY_TIMEOUT_S = 60
STOP_TIMEOUT_S = 30
PR_SET_PDEATHSIG = 1
RESERVED_PORTS_MAX = 1000


class ServerError(Exception):
    """The server did not start, or ended unexpectedly. Has the end of its log."""


def find_binary(given=None):
    """The binary given, else $QUIVER_BINARY, else the newest build of this repository."""
    chosen = given or os.environ.get("QUIVER_BINARY")
    if chosen:
        return pathlib.Path(chosen).resolve()
    target = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", REPOSITORY / "target"))
    builds = [path for profile in ("release", "debug") if (path := target / profile / "quiver").is_file()]
    if not builds:
        raise ServerError(f"no quiver binary in {target}: run `cargo build`, or set QUIVER_BINARY")
    return max(builds, key=lambda path: path.stat().st_mtime)


@functools.cache
def port_reservations():
    """Returns a file in which test processes lock one byte for each of their ports, and the ports of this process."""
    return os.open(f"{tempfile.gettempdir()}/quiver-ports-{os.getuid()}.lock", os.O_RDWR | os.O_CREAT, 0o600), collections.deque()


def free_ports(count):
    """Different ports that are free at the moment. They are below the range from which the kernel gives ports to other sockets.

    They stay reserved, so that no other test takes them before their server has started, or while it restarts."""
    (locks, reserved), ports = port_reservations(), []
    while len(ports) < count:
        if (port := random.SystemRandom().randrange(10_000, 32_768)) in reserved:
            continue
        with socket.socket() as probe, contextlib.suppress(OSError):
            fcntl.lockf(locks, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, port)
            reserved.append(port)
            probe.bind(("127.0.0.1", port))
            ports.append(port)
    while len(reserved) > RESERVED_PORTS_MAX:
        fcntl.lockf(locks, fcntl.LOCK_UN, 1, reserved.popleft())
    return ports


def die_with_parent():
    ctypes.CDLL(None, use_errno=True).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)


class Server:
    """A context manager. `settings`: more settings as environment variables without `QUIVER__`; `arguments`: more arguments
    of `quiver serve`; `environment`: more variables; `ca_cert`: who signed its certificate, if clients have to encrypt. It
    inherits no variables of the clouds and OpenTelemetry."""

    #: Seconds that a start and a stop may take.
    ready_timeout_s, stop_timeout_s = READY_TIMEOUT_S, STOP_TIMEOUT_S

    def __init__(self, binary=None, storage=None, settings=None, arguments=(), environment=None, ca_cert=None):
        self.binary = find_binary(binary)
        self.scratch = pathlib.Path(tempfile.mkdtemp(prefix="quiver-test-"))
        self.storage = pathlib.Path(storage) if storage else self.scratch / "storage"
        self.log_path = self.scratch / "server.log"
        self.settings = dict(settings or {})
        self.arguments = list(arguments)
        self.environment = dict(environment or {})
        self.tls = ssl.create_default_context(cafile=ca_cert) if ca_cert else None
        self.http_port, self.grpc_port = free_ports(2)
        #: Headers that `rest_calls.call` sends, such as an API key.
        self.headers = {}
        self.process = None
        #: Seconds from exec to the first successful /readyz of the latest start.
        self.start_seconds = None
        atexit.register(self.close)

    def __enter__(self):
        try:
            self.start()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_):
        self.close()

    @property
    def url(self):
        return f"{'https' if self.tls else 'http'}://127.0.0.1:{self.http_port}"

    def connect(self):
        """A connection for REST."""
        if self.tls:
            return http.client.HTTPSConnection("127.0.0.1", self.http_port, timeout=5, context=self.tls)
        return http.client.HTTPConnection("127.0.0.1", self.http_port, timeout=5)

    def spawn(self):
        """Starts the process without waiting for it."""
        foreign = ("QUIVER__", "AWS_", "AZURE_", "GOOGLE_", "GCE_", "OTEL_")
        environment = {name: value for name, value in os.environ.items() if not name.startswith(foreign)}
        environment |= {
            "QUIVER__SERVICE__HOST": "127.0.0.1",
            "QUIVER__SERVICE__HTTP_PORT": str(self.http_port),
            "QUIVER__SERVICE__GRPC_PORT": str(self.grpc_port),
            "QUIVER__STORAGE__STORAGE_PATH": str(self.storage),
        }
        environment |= {f"QUIVER__{name}": str(value) for name, value in self.settings.items()}
        environment |= self.environment
        with open(self.log_path, "ab") as log:
            self.process = subprocess.Popen(
                [self.binary, "serve", *self.arguments],
                env=environment,
                cwd=self.scratch,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                preexec_fn=die_with_parent,
            )

    def start(self):
        """Starts the process and waits for /readyz."""
        began = time.monotonic()
        self.spawn()
        while not self.is_ready():
            if self.process.poll() is not None:
                raise ServerError(f"the server ended with {self.process.returncode} while starting:\n{self.log_tail()}")
            if time.monotonic() - began > self.ready_timeout_s:
                raise ServerError(f"the server was not ready after {self.ready_timeout_s} s:\n{self.log_tail()}")
            time.sleep(0.005)
        self.start_seconds = time.monotonic() - began

    def is_ready(self):
        """One request of /readyz."""
        connection = self.connect()
        try:
            connection.request("GET", "/readyz")
            return connection.getresponse().status == 200
        except (OSError, http.client.HTTPException):
            return False
        finally:
            connection.close()

    def is_alive(self):
        return self.process is not None and self.process.poll() is None

    def kill(self):
        """Kills the server by SIGKILL."""
        self.process.kill()
        self.process.wait()

    def terminate(self):
        """Stops the server by SIGTERM, and returns the exit code."""
        self.process.terminate()
        try:
            return self.process.wait(self.stop_timeout_s)
        except subprocess.TimeoutExpired:
            self.kill()
            raise ServerError(f"the server did not end within {self.stop_timeout_s} s of SIGTERM:\n{self.log_tail()}")

    def restart(self, how):
        """`kill` or `term`, then a start on the same ports and folder."""
        if how == "kill":
            self.kill()
        elif (code := self.terminate()) != 0:
            raise ServerError(f"the server ended with {code} after SIGTERM:\n{self.log_tail()}")
        self.start()

    def log_tail(self, bytes_max=4000):
        """The end of everything the server has printed."""
        try:
            return self.log_path.read_bytes()[-bytes_max:].decode(errors="replace")
        except OSError:
            return ""

    def close(self):
        """Kills the process if it runs and removes the scratch folder. May be called again."""
        if self.is_alive():
            self.kill()
        shutil.rmtree(self.scratch, ignore_errors=True)
        atexit.unregister(self.close)
