"""One server process of a cluster, with its clock and its disk, and requests to it."""

import contextlib
import fcntl
import http.client
import json
import mmap
import os
import pathlib
import shutil
import signal
import struct
import subprocess
import time

import network

HTTP_PORT, GRPC_PORT, PEER_PORT = 6333, 6334, 6335
READY_S, STOP_S = 60, 45
#: `EXT4_IOC_SHUTDOWN`, and its mode that does not flush the journal.
EXT4_SHUTDOWN, NO_LOG_FLUSH = 0x8004587D, 2
DISK_BYTES = 4 << 30
SETTINGS = {
    "QUIVER__STORAGE__DISK_RESERVE_MB": "64",
    "QUIVER__STORAGE__BLOCK_CACHE_MB": "32",
    "QUIVER__STORAGE__MEMTABLE_MB": "16",
    "QUIVER__STORAGE__CHECKPOINT_INTERVAL_S": "5",
}
#: With openraft's log lines for installed snapshots and elections.
LOG_LEVEL = "info,openraft=warn,openraft::core::sm::worker=info,openraft::engine::engine_impl=info"
SNAPSHOT_INSTALLED = "Done install complete snapshot"
ELECTED = "a quorum granted my vote"
#: The exit code for damaged data.
EXIT_DAMAGED = 5


class NodeError(Exception):
    """A node did not behave as expected."""


class CallError(Exception):
    """A request failed, or was not answered (status `None`)."""

    def __init__(self, what, status, text):
        super().__init__(f"{what}: {status} {text}")
        self.status = status


def call(host, method, path, body=None, timeout=10, port=HTTP_PORT):
    """Sends a request on a new connection. Returns the `result`."""
    connection = http.client.HTTPConnection(host, port, timeout=timeout)
    content = None if body is None else json.dumps(body).encode()
    try:
        connection.request(method, path, content, {"Content-Type": "application/json"})
        answer = connection.getresponse()
        content = answer.read()
        if answer.status == 200:
            return json.loads(content)["result"]
    except (OSError, http.client.HTTPException) as error:
        raise CallError(f"{method} {host}{path}", None, repr(error)) from error
    finally:
        connection.close()
    raise CallError(f"{method} {host}{path}", answer.status, content.decode(errors="replace")[:300])


class Clock:
    """The clocks of one process, which clock.c shifts."""

    SOURCE = pathlib.Path(__file__).with_name("clock.c")

    @staticmethod
    def build(folder):
        library = folder / "clock.so"
        subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-o", library, Clock.SOURCE], check=True)
        return library

    def __init__(self, path):
        self.path = path
        path.write_bytes(bytes(8 + 2 * 32))
        with open(path, "r+b") as file:
            self._shared = mmap.mmap(file.fileno(), 0)
        self.current = 0
        self.wall_ns = self.monotonic_ns = self.since_ns = self.rate_ppm = 0

    def set(self, wall_s=None, monotonic_jump_s=0, rate_ppm=0):
        """Sets the wall clock so far ahead (`None`: unchanged), moves the monotonic clock forward, and sets the rate of both. The
        monotonic clock never goes back."""
        now = time.clock_gettime_ns(time.CLOCK_MONOTONIC)
        drift = (now - self.since_ns) * self.rate_ppm // 10**6
        self.wall_ns = self.wall_ns + drift if wall_s is None else wall_s * 10**9
        self.monotonic_ns += drift + monotonic_jump_s * 10**9
        self.since_ns, self.rate_ppm = now, rate_ppm
        self.current = 1 - self.current
        shift = struct.pack("<4q", self.wall_ns, self.monotonic_ns, self.since_ns, self.rate_ppm)
        self._shared[8 + self.current * 32 : 40 + self.current * 32] = shift
        self._shared[:8] = struct.pack("<q", self.current)


class Disk:
    """An ext4 file system for one node, which can simulate a power cut."""

    def __init__(self, image, folder):
        self.image, self.folder = image, folder
        with open(image, "wb") as file:
            file.truncate(DISK_BYTES)
        subprocess.run(["mkfs.ext4", "-q", "-F", image], check=True)
        folder.mkdir()
        self.mount()

    def mount(self):
        subprocess.run(["mount", "-o", "loop", self.image, self.folder], check=True)

    def cut_power(self):
        """Drops all data that were not synced, and fails later writes."""
        file = os.open(self.folder, os.O_RDONLY)
        try:
            fcntl.ioctl(file, EXT4_SHUTDOWN, struct.pack("I", NO_LOG_FLUSH))
        finally:
            os.close(file)

    def unmount(self):
        subprocess.run(["umount", self.folder], check=True)

    def close(self):
        subprocess.run(["umount", "-l", self.folder], capture_output=True)


class Node:
    """Node `number` of the network. To be started from the main thread, because it dies with the thread that started it."""

    def __init__(self, number, net, folder, binary, bootstrap, clock_library=None, with_disk=False, settings=None):
        self.number, self.network, self.folder, self.binary = number, net, folder, binary
        self.host = network.address(number)
        self.uri = f"http://{self.host}:{PEER_PORT}"
        self.bootstrap = bootstrap
        self.settings = SETTINGS | (settings or {})
        folder.mkdir()
        self.log_path = folder / "server.log"
        self.disk = Disk(folder / "disk.img", folder / "disk") if with_disk else None
        self.data = folder / "disk/data" if with_disk else folder / "data"
        self.clock = Clock(folder / "clock") if clock_library else None
        self.clock_library = clock_library
        self.process = None
        self.is_paused = False
        #: If set, the node takes this for the memory of its machine from its next start on. The kernel does not enforce it.
        self.memory_mib = None
        self.timeline = None

    def __repr__(self):
        return f"node {self.number}"

    def spawn(self):
        """Starts the process without waiting for it."""
        self.data.mkdir(exist_ok=True)
        environment = {name: value for name, value in os.environ.items() if not name.startswith("QUIVER__")} | self.settings
        if self.clock:
            environment |= {"LD_PRELOAD": str(self.clock_library), "QUIVER_TEST_CLOCK": str(self.clock.path)}
        # All tools exec the server, so it keeps the pid, and it dies with the harness even if that is killed.
        command = ["setpriv", "--pdeathsig", "KILL", "nsenter", f"--net={self.network.path(self.number)}"]
        if self.memory_mib:
            # The file replaces /proc/meminfo only in the node's own mount namespace.
            (meminfo := self.folder / "meminfo").write_text(f"MemTotal: {self.memory_mib << 10} kB\n")
            command += ["unshare", "--mount", "sh", "-c", 'mount --bind "$0" /proc/meminfo && exec "$@"', meminfo]
        command += [self.binary]
        command += ["serve", "--host", "0.0.0.0", "--http-port", HTTP_PORT, "--grpc-port", GRPC_PORT]
        command += ["--storage-path", self.data / "storage", "--snapshots-path", self.data / "snapshots"]
        command += ["--log-level", LOG_LEVEL]
        if self.bootstrap:
            command += ["--cluster", "--peer-port", PEER_PORT, "--uri", self.uri, "--bootstrap", ",".join(self.bootstrap)]
        if self.timeline:
            command += ["--timeline", self.timeline]
        with open(self.log_path, "ab") as log:
            log.write(f"--- start at {time.monotonic():.3f}\n".encode())
            log.flush()
            self.process = subprocess.Popen(
                list(map(str, command)),
                env=environment,
                cwd=self.folder,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
            )

    def wait_ready(self, seconds=READY_S):
        until = time.monotonic() + seconds
        while not self.is_ready():
            if not self.is_alive():
                raise NodeError(f"{self} ended with {self.process.returncode} while starting:\n{self.log_tail()}")
            if time.monotonic() > until:
                raise NodeError(f"{self} was not ready after {seconds} s:\n{self.log_tail()}")
            time.sleep(0.02)

    def is_alive(self):
        return self.process is not None and self.process.poll() is None

    def _get(self, path, timeout=1):
        """The status and the text of a page; without an answer `None` and an empty one."""
        connection = http.client.HTTPConnection(self.host, HTTP_PORT, timeout=timeout)
        with contextlib.closing(connection):
            try:
                connection.request("GET", path)
                answer = connection.getresponse()
                return answer.status, answer.read().decode(errors="replace")
            except (OSError, http.client.HTTPException):
                return None, ""

    def is_ready(self):
        return self._get("/readyz")[0] == 200

    def cpu_s(self):
        """The CPU time of the process."""
        fields = pathlib.Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def readiness(self):
        """The text of /readyz, or an empty one without an answer."""
        return self._get("/readyz")[1]

    def metric(self, series: str) -> float:
        for line in self._get("/metrics", timeout=30)[1].splitlines():
            if line.startswith(f"{series} "):
                return float(line.rpartition(" ")[2])
        raise NodeError(f"{self} does not report {series}")

    def has_clock(self):
        """Whether the process uses the clocks of clock.c."""
        maps = pathlib.Path("/proc", str(self.process.pid), "maps").read_text()
        return self.clock is not None and str(self.clock_library) in maps and str(self.clock.path) in maps

    def kill(self):
        """Kills the node by SIGKILL."""
        self.process.kill()
        self.process.wait()
        self.is_paused = False

    def terminate(self):
        """Stops the node by SIGTERM. Fails unless it exits with 0."""
        self.process.terminate()
        try:
            code = self.process.wait(STOP_S)
        except subprocess.TimeoutExpired:
            self.kill()
            raise NodeError(f"{self} did not end within {STOP_S} s of SIGTERM:\n{self.log_tail()}") from None
        if code:
            raise NodeError(f"{self} ended with {code} after SIGTERM:\n{self.log_tail()}")

    def pause(self):
        self.process.send_signal(signal.SIGSTOP)
        self.is_paused = True

    def freeze(self, states="TD"):
        """Like `pause`, but waits until all threads are in these states. Threads that wait for the disk (D) stop after that."""
        self.pause()
        threads = pathlib.Path(f"/proc/{self.process.pid}/task")
        state = lambda thread: (thread / "stat").read_text().rpartition(")")[2].split()[0]  # noqa: E731
        until = time.monotonic() + STOP_S
        while time.monotonic() < until:
            # A thread may have been about to exit.
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                if all(state(thread) in states for thread in threads.iterdir()):
                    return
        raise NodeError(f"{self} does not stop")

    def copy_volume(self, target):
        """Copies the data of the running node as they are at one moment, like a volume snapshot."""
        self.freeze(states="T")
        subprocess.run(["cp", "--archive", self.data, target], check=True)
        self.resume()

    def resume(self):
        self.process.send_signal(signal.SIGCONT)
        self.is_paused = False

    def wipe(self):
        """Removes all data, so that the next start is one of a new node."""
        shutil.rmtree(self.data)

    def files(self, database, pattern):
        """Files of a database, `raftdb` or `kvdb`, sorted by age."""
        return sorted((self.data / "storage" / database / "db").glob(pattern))

    def set_aside(self):
        """The folders with damaged data that the node has set aside."""
        return sorted((self.data / "storage").glob("damaged-*"))

    def call(self, method, path, body=None, timeout=10):
        return call(self.host, method, path, body, timeout)

    def log_text(self):
        return self.log_path.read_text(errors="replace")

    def log_tail(self):
        return self.log_text()[-3000:]

    def close(self):
        if self.is_alive():
            self.kill()
        if self.disk:
            self.disk.close()
