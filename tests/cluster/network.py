"""A network for the nodes of one cluster, with faults.

Each node has a network namespace, the clients share one, and a bridge in another one connects them. The network of the host is
not changed. Names of namespaces contain the pid of the run, so that runs can be concurrent, and so that the next run can remove
those of a killed one.

Packets are dropped at the receiver, by a routing rule for the sender. So connections stay open, a single direction can be cut,
and clients still reach all nodes.
"""

import contextlib
import ctypes
import itertools
import os
import pathlib
import subprocess

SUBNET = "10.77.0"
#: The number of the clients' namespace. Nodes are numbered from 1.
CLIENTS = 250
NAMESPACES = pathlib.Path("/run/netns")
PREFIX = "quiver-cluster-"
CLONE_NEWNET = 0x40000000
#: Preferences of routing rules. The local table is moved behind the rules that drop packets.
CUT_RULE, LOCAL_RULE = 10, 100

_libc = ctypes.CDLL(None, use_errno=True)


class NetworkError(Exception):
    """The kernel or its tools refused a change of the network."""


def enter(namespace_file):
    """Moves the calling thread, and the threads and processes that it will start, into a namespace."""
    if _libc.setns(namespace_file.fileno(), CLONE_NEWNET):
        error = ctypes.get_errno()
        raise NetworkError(f"setns: {os.strerror(error)}")


def is_alive(pid):
    return pathlib.Path("/proc", str(pid)).exists()


def _run(command, lines=None):
    text = None if lines is None else "\n".join(lines)
    done = subprocess.run(command, input=text, text=True, capture_output=True)
    if done.returncode:
        raise NetworkError(f"{' '.join(command)}: {done.stderr.strip()}")


def remove_leftovers():
    """Removes namespaces of runs that were killed."""
    for path in NAMESPACES.glob(f"{PREFIX}*"):
        if not is_alive(path.name.removeprefix(PREFIX).split("-")[0]):
            subprocess.run(["ip", "netns", "del", path.name], capture_output=True)


def address(node):
    return f"{SUBNET}.{node}"


class Network:
    """Namespaces for nodes 1 to `count` and for the clients. Within the block the calling thread is in that of the clients."""

    def __init__(self, count, copies=0):
        self.nodes = list(range(1, count + 1))
        #: Further namespaces, for nodes that run on copies of volumes.
        self.copies = list(range(count + 1, count + 1 + copies))
        self.cuts = set()
        self.slowed = set()
        self._outside = None

    def namespace(self, name):
        return f"{PREFIX}{os.getpid()}-{name}"

    def path(self, name):
        return NAMESPACES / self.namespace(name)

    def __enter__(self):
        remove_leftovers()
        self._outside = open("/proc/thread-self/ns/net")
        try:
            self._build()
            with open(self.path(CLIENTS)) as file:
                enter(file)
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_):
        self.close()

    def close(self):
        """May be called again."""
        if self._outside is not None:
            enter(self._outside)
            self._outside.close()
            self._outside = None
        for path in NAMESPACES.glob(f"{PREFIX}{os.getpid()}-*"):
            subprocess.run(["ip", "netns", "del", path.name], capture_output=True)

    def _build(self):
        members = [*self.nodes, *self.copies, CLIENTS]
        macs = {member: f"02:00:00:00:00:{member:02x}" for member in members}
        switch = self.namespace("switch")
        _run(["ip", "-batch", "-"], [f"netns add {name}" for name in (switch, *map(self.namespace, members))])
        pairs = [
            f"link add veth0 netns {self.namespace(member)} address {macs[member]} type veth peer name port{member} netns {switch}"
            for member in members
        ]
        _run(["ip", "-batch", "-"], pairs)
        ports = [f"link set port{member} master bridge up" for member in members]
        _run(["ip", "-n", switch, "-batch", "-"], ["link add bridge type bridge", "link set bridge up", *ports])
        for member in members:
            # Without permanent neighbors a cut would cause "no route to host", and healing would have to wait for ARP.
            neighbors = [f"neigh add {address(to)} lladdr {macs[to]} dev veth0 nud permanent" for to in members if to != member]
            self._ip(
                member,
                f"addr add {address(member)}/24 dev veth0",
                "link set lo up",
                "link set veth0 up",
                *neighbors,
                f"rule add pref {LOCAL_RULE} lookup local",
                "rule del pref 0",
            )
            with self.inside(member):
                # Otherwise packets of open connections would bypass the rules.
                for name in ("ip_early_demux", "tcp_early_demux"):
                    pathlib.Path("/proc/sys/net/ipv4", name).write_text("0")

    def _ip(self, member, *lines):
        _run(["ip", "-n", self.namespace(member), "-batch", "-"], lines)

    @contextlib.contextmanager
    def inside(self, member):
        """Runs the block in the namespace of `member`."""
        with open("/proc/thread-self/ns/net") as back, open(self.path(member)) as there:
            enter(there)
            try:
                yield
            finally:
                enter(back)

    def sent(self, count):
        """Bytes that the first `count` nodes have sent to each other: all they sent, without what clients received."""
        received, _ = self._traffic(CLIENTS)
        return sum(self._traffic(node)[1] for node in range(1, count + 1)) - received

    def _traffic(self, member):
        """Bytes received and sent."""
        with self.inside(member):
            lines = pathlib.Path("/proc/thread-self/net/dev").read_text().splitlines()
        fields = next(line.split(":")[1].split() for line in lines if line.strip().startswith("veth0:"))
        return int(fields[0]), int(fields[8])

    def cut(self, source, target):
        """Drops packets from `source` to `target`, not those in the other direction."""
        if (source, target) not in self.cuts:
            self._ip(target, f"rule add pref {CUT_RULE} from {address(source)} iif veth0 blackhole")
            self.cuts.add((source, target))

    def split(self, *sides):
        """Cuts both directions between nodes of different sides."""
        for one, other in itertools.permutations(sides, 2):
            for source, target in itertools.product(one, other):
                self.cut(source, target)

    def isolate(self, node):
        """Cuts a node off from all other nodes."""
        self.split([node], [other for other in self.nodes if other != node])

    def slow(self, node, kbit):
        """Slows down what a node sends. Returns a description. Without netem in the kernel it only limits the rate."""
        interface = ["tc", "-n", self.namespace(node), "qdisc", "replace", "dev", "veth0", "root"]
        self.slowed.add(node)
        try:
            _run([*interface, "netem", "delay", "80ms", "30ms", "rate", f"{kbit}kbit"])
            return f"80 ms +- 30 ms, {kbit} kbit/s"
        except NetworkError:
            _run([*interface, "tbf", "rate", f"{kbit}kbit", "burst", "16kb", "latency", "1s"])
            return f"{kbit} kbit/s with up to 1 s of queue (no netem in this kernel: no jitter, no loss)"

    def heal(self):
        """Removes all cuts and slow links."""
        for source, target in sorted(self.cuts):
            self._ip(target, f"rule del pref {CUT_RULE} from {address(source)}")
        self.cuts.clear()
        for node in self.slowed:
            _run(["tc", "-n", self.namespace(node), "qdisc", "del", "dev", "veth0", "root"])
        self.slowed.clear()
