"""A cluster of nodes: starts and stops them, finds leaders and replicas, and compares the data of replicas."""

import collections
import contextlib
import hashlib
import json
import os
import pathlib
import shutil
import subprocess
import tempfile
import time

import network
from history import COLLECTION, DIM, WIDE_DIM, vector, wide_vector
from node import ELECTED, PEER_PORT, CallError, Clock, Node, NodeError, call

SCRATCH = "quiver-cluster-"
#: Time limits after the last fault: for accepting writes, and for equal replicas.
RECOVERY_S, CONVERGE_S = 30, 90
LEADER_S = 20
PAGE = 1000
#: The id of a point with a large payload, which is none of the clients' keys.
BALLAST_ID = 10**6
#: The id of a point that is written to test whether a node accepts writes.
PROBE_ID = 10**6 - 1
#: Keys of writes to nodes without a majority. They may still take effect later.
REFUSED_IDS = range(PROBE_ID - 8, PROBE_ID)


def remove_leftovers():
    """Removes mounts and folders of runs that were killed."""
    for folder in pathlib.Path(tempfile.gettempdir()).glob(f"{SCRATCH}*"):
        if not network.is_alive(folder.name.removeprefix(SCRATCH).split("-")[0]):
            remove_tree(folder)


def remove_tree(folder):
    for mount in folder.glob("*/disk"):
        subprocess.run(["umount", "-l", mount], capture_output=True)
    shutil.rmtree(folder, ignore_errors=True)


def supports_cluster(binary):
    return "--cluster" in subprocess.run([binary, "serve", "--help"], capture_output=True, text=True, check=True).stdout


class Cluster:
    """`count` nodes with a collection, and a spare node that is not started. A single node runs without `--cluster`."""

    def __init__(self, binary, count, shards, replicas, with_disks=False, settings=None, on_disk=False, memory_mib=None, with_copies=False):
        if count > 1 and not supports_cluster(binary):
            raise NodeError(f"{binary} does not support --cluster")
        self.shard_count, self.replica_count = shards, min(replicas, count)
        self.binary, self.count, self.with_disks, self.settings = binary, count, with_disks, settings
        #: Whether vectors are in mapped files. The collection then has the vector `wide`, too.
        self.on_disk = on_disk
        #: The memory that each node believes it has, if not that of the machine.
        self.memory_mib = memory_mib
        #: Whether `copies` has a stopped node for each node of the cluster, to run on a copy of a volume.
        self.with_copies = with_copies
        #: Payload of the ballast, if there is some: id to serial.
        self.ballast = {}
        self.probes = 0

    def __enter__(self):
        remove_leftovers()
        self._stack = contextlib.ExitStack()
        try:
            self.folder = pathlib.Path(tempfile.mkdtemp(prefix=f"{SCRATCH}{os.getpid()}-"))
            self._stack.callback(remove_tree, self.folder)
            self.network = self._stack.enter_context(network.Network(self.count + 1, self.count if self.with_copies else 0))
            clocks = Clock.build(self.folder) if shutil.which("cc") else None
            uris = [f"http://{network.address(number)}:{PEER_PORT}" for number in range(1, self.count + 1)]
            every = []
            for number in self.network.nodes + self.network.copies:
                folder = self.folder / f"node{number}"
                disks = self.with_disks and number <= self.count
                bootstrap = uris if self.count > 1 else []
                every.append(Node(number, self.network, folder, self.binary, bootstrap, clocks, disks, self.settings))
                every[-1].memory_mib = self.memory_mib
                self._stack.callback(every[-1].close)
            self.nodes, (self.spare, *self.copies) = every[: self.count], every[self.count :]
        except BaseException:
            self._stack.close()
            raise
        return self

    def __exit__(self, *_):
        self._stack.close()

    def start(self, nodes):
        for node in nodes:
            node.spawn()
        for node in nodes:
            node.wait_ready()

    def create_collection(self):
        """Starts all nodes for the first time and creates the collection."""
        self.start(self.nodes)
        settings = {
            "vectors": {"size": DIM, "distance": "Dot"} | ({"on_disk": True} if self.on_disk else {}),
            "shard_number": self.shard_count,
            "replication_factor": self.replica_count,
        }
        if self.on_disk:
            settings["vectors"] = {"": settings["vectors"], "wide": {"size": WIDE_DIM, "distance": "Dot"}}
        self.nodes[0].call("PUT", f"/collections/{COLLECTION}", settings, timeout=60)
        self.recover()

    @property
    def hosts(self):
        return [node.host for node in self.nodes]

    @property
    def running(self):
        return [node for node in [*self.nodes, self.spare] if node.is_alive() and not node.is_paused]

    def recover(self):
        """Waits until every node is ready and accepts a write. Returns the seconds."""
        began = time.monotonic()
        for node in self.nodes:
            until = began + RECOVERY_S
            node.wait_ready(max(1.0, until - time.monotonic()))
            while True:
                self.probes += 1
                point = {"id": PROBE_ID, "vector": vector(PROBE_ID, self.probes), "payload": {"serial": self.probes}}
                try:
                    node.call("PUT", f"/collections/{COLLECTION}/points?wait=true", {"points": [point]}, timeout=5)
                    break
                except CallError as error:
                    if time.monotonic() > until:
                        raise NodeError(f"{node} accepts no writes {RECOVERY_S} s after the fault: {error}") from error
                    time.sleep(0.1)
        return time.monotonic() - began

    # Leaders and replicas

    def peer_id(self, node):
        return node.call("GET", "/cluster", timeout=5)["peer_id"]

    def peers(self):
        for node in self.running:
            with contextlib.suppress(CallError):
                return {int(peer) for peer in node.call("GET", "/cluster", timeout=5)["peers"]}
        raise NodeError("no node answers /cluster")

    def shards(self, collection=COLLECTION):
        """The replicas as each node that answers reports them: `{node: (peer_id, [local shards], [remote shards])}`."""
        states = {}
        for node in self.running:
            with contextlib.suppress(CallError):
                state = node.call("GET", f"/collections/{collection}/cluster", timeout=2)
                states[node] = state["peer_id"], state["local_shards"], state["remote_shards"]
        return states

    def shard_numbers(self):
        """The numbers of the existing shards, ascending. They change when the collection is resharded."""
        for node in self.running:
            with contextlib.suppress(CallError):
                state = node.call("GET", f"/collections/{COLLECTION}/cluster", timeout=5)
                return sorted({shard["shard_id"] for shard in state["local_shards"] + state["remote_shards"]})
        raise NodeError("no node reports its shards")

    def resharding(self):
        """The resharding in progress as the first node that answers reports it, or `None`."""
        for node in self.running:
            with contextlib.suppress(CallError):
                state = node.call("GET", f"/collections/{COLLECTION}/cluster", timeout=5)
                return next(iter(state.get("resharding_operations", [])), None)
        raise NodeError("no node reports whether a resharding is in progress")

    def leader(self, shard=None):
        """The leader of the shard (by default the first one) according to most nodes, or `None`."""
        if self.count == 1:
            return self.nodes[0] if self.nodes[0] in self.running else None
        states = self.shards()
        if shard is None:
            shard = min((local["shard_id"] for _, shards, _ in states.values() for local in shards), default=0)
        votes = collections.Counter(
            local["leader"]
            for _, shards, _ in states.values()
            for local in shards
            if local["shard_id"] == shard and local.get("leader") is not None
        )
        by_peer = {peer: node for node, (peer, _, _) in states.items()}
        return by_peer.get(votes.most_common(1)[0][0]) if votes else None

    def wait_leader(self, shard=None, other_than=None):
        until = time.monotonic() + LEADER_S
        while time.monotonic() < until:
            leader = self.leader(shard)
            if leader is not None and leader is not other_than:
                return leader
            time.sleep(0.05)
        raise NodeError(f"shard {shard} has no leader after {LEADER_S} s (was {other_than})")

    def elections(self):
        """The number of elections that nodes have won since the first start, of all groups."""
        return sum(node.log_text().count(ELECTED) for node in self.nodes)

    def peers_by_shard(self):
        """The peers with an active replica of each shard, from the reports of all nodes: `{shard: {peer}}`."""
        held = collections.defaultdict(set)
        for peer, local, remote in self.shards().values():
            for shard in local:
                if shard["state"] == "Active":
                    held[shard["shard_id"]].add(peer)
        return held

    def without_majority(self, nodes):
        """Whether these nodes have no majority of any shard, nor of all nodes."""
        inside = {self.peer_id(node) for node in nodes}
        held = self.peers_by_shard()
        few = all(2 * len(peers & inside) < len(peers) for peers in held.values())
        return len(held) == self.shard_count and few and 2 * len(nodes) < self.count

    def wait_until(self, what, condition, seconds=CONVERGE_S):
        until = time.monotonic() + seconds
        while not condition():
            if time.monotonic() > until:
                raise NodeError(f"not within {seconds} s: {what}; replicas are on {dict(self.peers_by_shard())}")
            time.sleep(0.2)

    def wait_placed(self):
        """Waits until every shard has its replicas."""

        def is_placed():
            held = self.peers_by_shard()
            return len(held) == self.shard_count and all(len(peers) >= self.replica_count for peers in held.values())

        if self.count > 1:
            self.wait_until("all replicas in place", is_placed)

    # Data of replicas

    def wait_converged(self, keys):
        """Waits until all nodes have the same points. Returns the failures, the values of the keys, and the digests of the nodes'
        data."""
        self.wait_placed()
        until = time.monotonic() + CONVERGE_S
        while True:
            try:
                failures, values, digests = self.compare(keys)
            except CallError as error:
                failures, values, digests = [f"a node does not answer: {error}"], {}, []
            if not failures or time.monotonic() > until:
                return failures, values, digests
            time.sleep(1)

    def compare(self, keys):
        failures = []
        contents = {node: read_replica(node.host, failures) for node in self.nodes}
        first = self.nodes[0]
        found = first.call("POST", f"/collections/{COLLECTION}/points", {"ids": keys, "with_vector": False}, timeout=60)
        values = {point["id"]: point["payload"]["serial"] for point in found}
        unknown = {key: contents[first][key] for key in [*REFUSED_IDS, PROBE_ID] if key in contents[first]}
        expected = values | self.ballast | unknown
        for node, content in contents.items():
            differing = {point for point in content.keys() | expected.keys() if content.get(point) != expected.get(point)}
            if differing:
                some = [f"{point}: {content.get(point)} not {expected.get(point)}" for point in sorted(differing)[:5]]
                failures.append(f"{node} differs in {len(differing)} of {len(expected)} points: {'; '.join(some)}")
            count = node.call("POST", f"/collections/{COLLECTION}/points/count", {"exact": True}, timeout=60)["count"]
            if count != len(expected):
                failures.append(f"{node} counts {count} points instead of {len(expected)}")
        return failures, values, [digest(content) for content in contents.values()]


def read_replica(host, failures, collection=COLLECTION, port=6333):
    """The serials of all points of this node's replica, by id. Adds a failure for a point that comes twice, and for one whose
    vector has another serial."""
    content, offset = {}, None
    while True:
        body = {"limit": PAGE, "offset": offset, "with_payload": ["serial"], "with_vector": True}
        page = call(host, "POST", f"/collections/{collection}/points/scroll?consistency=1", body, timeout=60, port=port)
        for point in page["points"]:
            serial = point["payload"].get("serial")
            if point["id"] in content:
                failures.append(f"{host} has {point['id']} twice")
            vectors = point["vector"] if isinstance(point["vector"], dict) else {"": point["vector"]}
            if "wide" in vectors and vectors["wide"] != wide_vector(point["id"]):
                failures.append(f"{host} has {point} with a vector that was never written")
            if serial is None or vectors.get("") != vector(point["id"], serial):
                failures.append(f"{host} has {point} with payload and vector of different writes")
            content[point["id"]] = serial
        if (offset := page["next_page_offset"]) is None:
            return content


def digest(content):
    return hashlib.sha256(json.dumps(sorted(content.items())).encode()).hexdigest()[:16]
