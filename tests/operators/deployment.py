"""Nodes on the loopback interface, and what operators do with them and their volumes."""

import contextlib
import http.client
import os
import re
import shutil
import signal
import subprocess
import tempfile
import time

from quiver_server import Server, free_ports
from rest_calls import Refused, call

WAIT_S = 90
TEN = list(range(10))


def eventually(attempt):
    """Repeats `attempt` while its result is false or the server is unavailable, and returns the result."""
    until = time.monotonic() + WAIT_S
    while True:
        try:
            if result := attempt():
                return result
        except Refused as refusal:
            if refusal.status not in (429, 503) or time.monotonic() > until:
                raise
        assert time.monotonic() < until, f"not within {WAIT_S} s"
        time.sleep(0.1)


def wait_for_zero(backlog):
    """Waits until `backlog` returns zero, for as long as it gets smaller. Indexing may take minutes on a busy machine."""
    least = float("inf")
    while least:
        (least,) = eventually(lambda least=least: [now] if (now := backlog()) < least else None)


class Node(Server):
    """A standalone server, until `connect_nodes` makes it a node of a cluster."""

    uri = None

    def __repr__(self):
        return f"node at {self.uri or self.url}"

    def take_new_address(self):
        (port,) = free_ports(1)
        self.uri = f"http://127.0.0.1:{port}"
        self.settings |= {"CLUSTER__ENABLED": "true", "CLUSTER__P2P__PORT": port, "CLUSTER__URI": self.uri}

    def configure(self, section, settings):
        """Replaces a whole section of the settings for the next start."""
        self.settings = {name: value for name, value in self.settings.items() if not name.startswith(section)} | settings

    def snapshot(self, how="live"):
        """Returns a copy of the volume. A `live` copy is what a crash would leave, and a `stopped` one is made during a restart."""
        copy, was_running = tempfile.mkdtemp(dir=self.scratch), self.is_alive()
        if was_running and how == "live":
            self.process.send_signal(signal.SIGSTOP)
            os.waitid(os.P_PID, self.process.pid, os.WSTOPPED)
        elif was_running:
            stop(self)
        shutil.copytree(self.storage, copy, dirs_exist_ok=True)
        if self.is_alive():
            self.process.send_signal(signal.SIGCONT)
        elif was_running:
            start(self)
        return copy

    def restore_volume(self, snapshot):
        if self.is_alive():
            self.kill()
        shutil.rmtree(self.storage, ignore_errors=True)
        shutil.copytree(snapshot, self.storage)

    def page(self, path):
        """Returns the text of a page, which is empty if the node does not respond."""
        with contextlib.closing(self.connect()) as connection, contextlib.suppress(OSError, http.client.HTTPException):
            connection.request("GET", path, headers=self.headers)
            return connection.getresponse().read().decode()
        return ""

    def metric(self, name):
        found = re.search(rf"(?m)^{name} (.*)$", self.page("/metrics"))
        return found and float(found[1])

    def command(self, *arguments, code=0):
        done = subprocess.run([self.binary, *arguments, "--url", self.url], capture_output=True, text=True, timeout=WAIT_S)
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout + done.stderr

    def peer_id(self):
        return call(self, "GET", "/cluster")["peer_id"]

    def peers(self):
        return sorted(peer["uri"].rstrip("/") for peer in call(self, "GET", "/cluster")["peers"].values())

    def collections(self):
        return sorted(one["name"] for one in call(self, "GET", "/collections")["collections"])

    def create(self, name, ids=TEN, tenants=()):
        """Creates a collection with a replica on every node. Each tenant gets a shard key and all of the points."""
        options = {"replication_factor": len(self.peers()) if self.uri else 1, "sharding_method": "custom" if tenants else "auto"}
        call(self, "PUT", f"/collections/{name}", {"vectors": {"size": 2, "distance": "Dot"}, "shard_number": 1} | options)
        for tenant in tenants:
            call(self, "PUT", f"/collections/{name}/shards", {"shard_key": tenant})
        for tenant in tenants or [None]:
            self.write(name, ids, tenant)

    def write(self, name, ids, tenant=None, payload=None):
        body = {"points": [{"id": number, "vector": [number, 1], "payload": payload} for number in ids], "shard_key": tenant}
        eventually(lambda: call(self, "PUT", f"/collections/{name}/points?wait=true", body))

    def delete(self, name, ids, tenant=None):
        eventually(lambda: call(self, "POST", f"/collections/{name}/points/delete?wait=true", {"points": ids, "shard_key": tenant}))

    def ids(self, name, tenant=None, local=False):
        """Returns the IDs of all points, by a consistent read or from this node's replica."""
        path = f"/collections/{name}/points/scroll{'?consistency=1' if local else ''}"
        return [point["id"] for point in call(self, "POST", path, {"limit": 10_000, "shard_key": tenant})["points"]]

    def offload(self, name, *tenants):
        call(self, "POST", f"/collections/{name}/offload", {"shard_keys": tenants} if tenants else {})


class Deployment:
    """All nodes of one test."""

    def __init__(self):
        self.nodes = []

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for number, node in enumerate(self.nodes):
            # pytest shows this only if the test has failed.
            print(f"--- node {number} at {node.uri}\n{node.log_tail(8000)}")
            node.close()

    def node(self, settings=None, snapshot=None, **options):
        """Returns a node that has not been started yet."""
        node = Node(settings=settings, **options)
        self.nodes.append(node)
        if snapshot:
            node.restore_volume(snapshot)
        return node

    def cluster(self, settings=None):
        """Starts three nodes."""
        nodes = connect_nodes([self.node(settings) for _ in range(3)])
        start(*nodes)
        wait_for_voters(nodes)
        return nodes


def connect_nodes(nodes):
    """Gives the nodes new addresses, and a bootstrap list of exactly these."""
    for node in nodes:
        node.take_new_address()
    set_bootstrap(nodes)
    return nodes


def set_bootstrap(nodes):
    for node in nodes:
        node.settings["CLUSTER__BOOTSTRAP"] = ",".join(one.uri for one in nodes)


def start(*nodes):
    """Starts those of the nodes that do not run, and waits until all are ready."""
    for node in nodes:
        if not node.is_alive():
            node.spawn()
    eventually(lambda: all(node.is_ready() for node in nodes) or not all(node.is_alive() for node in nodes))
    assert all(node.is_alive() for node in nodes)


def stop(*nodes):
    for node in nodes:
        node.process.terminate()
    assert [node.process.wait(WAIT_S) for node in nodes] == [0] * len(nodes)


def kill(*nodes):
    for node in nodes:
        node.kill()


def wait_for_voters(nodes):
    """Waits until the cluster consists of exactly these nodes."""
    eventually(lambda: all(node.peers() == sorted(one.uri for one in nodes) for node in nodes))
    eventually(lambda: all(call(node, "GET", "/cluster")["raft_info"]["is_voter"] for node in nodes))


def assert_points(nodes, name, ids, tenant=None):
    """Checks the first consistent read that succeeds on each node, and waits until its own replica agrees."""
    for node in nodes:
        assert eventually(lambda node=node: [node.ids(name, tenant)]) == [ids], node
        eventually(lambda node=node: node.ids(name, tenant, local=True) == ids)
