"""Nodes that leave a cluster, and nodes that are pods of the chart. tests/kubernetes has the same on a real Kubernetes."""

import contextlib
import subprocess

import pytest
from quiver_server import Server, free_ports
from rest_calls import Refused, call, wait_until

POD = {"QUIVER_POD_IP": "127.0.0.1", "QUIVER_POD_MACHINE": "one"}


@pytest.fixture
def cluster():
    """Returns a function that starts three nodes. `host` is that of their URIs, and they listen on 127.0.0.1."""
    with contextlib.ExitStack() as stack:

        def start(environment=None, host="127.0.0.1"):
            ports = free_ports(3)
            # The last entry stands for the chart's Service, which leads to some pod.
            bootstrap = ",".join([*(f"http://{host}:{port}" for port in ports), f"http://127.0.0.1:{ports[1]}"])
            nodes = []
            for port in ports:
                settings = {
                    "CLUSTER__ENABLED": "true",
                    "CLUSTER__P2P__PORT": port,
                    "CLUSTER__URI": f"http://{host}:{port}",
                    "CLUSTER__BOOTSTRAP": bootstrap,
                }
                nodes.append(Server(settings=settings, environment=environment))
                stack.callback(nodes[-1].close)
                nodes[-1].spawn()
            wait_until(lambda: all(node.is_ready() for node in nodes))
            wait_until(lambda: all(call(node, "GET", "/cluster")["raft_info"]["is_voter"] for node in nodes))
            return nodes

        yield start


def command(node, *arguments):
    return subprocess.run(
        [node.binary, "cluster", *map(str, arguments), "--url", node.url], capture_output=True, text=True, timeout=120, check=False
    )


def node_id(node):
    return call(node, "GET", "/cluster")["peer_id"]


def readiness(node):
    with contextlib.closing(node.connect()) as connection, contextlib.suppress(OSError):
        connection.request("GET", "/readyz")
        return connection.getresponse().read().decode()
    return ""


def fill(node, replication_factor):
    call(
        node,
        "PUT",
        "/collections/c",
        {"vectors": {"size": 2, "distance": "Dot"}, "shard_number": 3, "replication_factor": replication_factor},
    )
    call(node, "PUT", "/collections/c/points?wait=true", {"points": [{"id": number, "vector": [1, number]} for number in range(30)]})


def count(node):
    return call(node, "POST", "/collections/c/points/count", {})["count"]


def test_pods_find_each_other_although_their_names_lead_elsewhere(cluster):
    nodes = cluster(POD, host="127.0.0.9")
    fill(nodes[0], 3)
    assert [count(node) for node in nodes] == [30] * 3
    assert command(nodes[2], "status").stdout.count("run on the same machine, one,") == 1


def test_three_nodes_become_one_and_only_a_pod_joins_again_with_its_old_volume(cluster):
    first, pod, other = cluster()
    fill(first, 3)
    leaving = [node_id(pod), node_id(other)]
    refused = command(first, "scale-down", *leaving)
    assert refused.returncode == 2 and "lower `replication_factor` of c" in refused.stderr
    assert [peer["state"] for peer in call(first, "GET", "/cluster")["peers"].values()] == ["up"] * 3

    drained = command(first, "scale-down", *leaving, "unknown-3", "--allow-fewer-replicas")
    assert drained.returncode == 0 and "the cluster has no node unknown-3" in drained.stdout, drained.stderr
    assert [pod.terminate(), other.terminate()] == [0, 0]
    assert count(first) == 30
    assert command(first, "scale-down", *leaving, "--finish").returncode == 0
    assert list(call(first, "GET", "/cluster")["peers"]) == [str(node_id(first))]

    other.spawn()
    pod.environment = POD
    pod.start()
    assert node_id(pod) not in leaving and count(pod) == 30
    wait_until(lambda: "it was removed from the cluster" in readiness(other))
    assert len(call(first, "GET", "/cluster")["peers"]) == 2


def test_a_removed_node_is_not_ready_but_serves_requests_for_a_while(cluster):
    removed, first, _ = cluster()
    fill(first, 2)
    assert command(first, "drain", node_id(removed)).returncode == 0
    assert command(first, "remove", node_id(removed)).returncode == 0
    wait_until(lambda: not removed.is_ready())
    assert "it was removed from the cluster" in readiness(removed)

    def is_rejected():
        try:
            call(first, "PUT", "/collections/c/points?wait=true", {"points": [{"id": 30 + len(counts), "vector": [1, 1]}]})
            counts.append(count(removed))
        except Refused as refusal:
            assert refusal.status == 503 and "this node was removed" in str(refusal)
            return True
        return False

    counts = []
    wait_until(is_rejected)
    assert len(counts) > 10 and counts == list(range(31, 31 + len(counts)))
