"""Leadership is handed over while another node fails."""

import signal
import time

import pytest
from deployment import eventually
from rest_calls import call


def write_few_at_a_time(node, ids):
    """If one request woke all groups at once, an unoptimized build on a busy machine would miss their heartbeats."""
    for first in range(0, len(ids), 4):
        node.write("books", ids[first : first + 4])


@pytest.mark.parametrize("failure", [signal.SIGKILL, signal.SIGSTOP], ids=["killed", "frozen"])
def test_all_shards_stay_available_after_a_handover_to_a_failed_node(site, failure):
    # Of two replicas that are up to date, the one with the higher ID becomes the successor.
    other, leaving, successor = sorted(site.cluster(), key=lambda node: node.peer_id())
    if call(other, "GET", "/cluster")["raft_info"]["leader"] == successor.peer_id():
        # The handover would wait for an election, and notice the failure in the meantime.
        leaving, successor = successor, leaving
    # With this many shards, most Raft groups go to sleep as soon as they are idle.
    call(other, "PUT", "/collections/books", {"vectors": {"size": 2, "distance": "Dot"}, "shard_number": 64, "replication_factor": 3})
    write_few_at_a_time(other, range(300))

    successor.process.send_signal(failure)
    leaving.command("cluster", "handover")
    # Requests would keep the groups awake.
    time.sleep(2)

    write_few_at_a_time(other, range(300, 700))
    eventually(lambda: other.ids("books", local=True) == list(range(700)))
