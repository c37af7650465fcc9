"""Leadership is handed over while another node fails."""

import signal
import time

import pytest
from rest_calls import call


@pytest.mark.parametrize("failure", [signal.SIGKILL, signal.SIGSTOP], ids=["killed", "frozen"])
def test_all_shards_stay_available_after_a_handover_to_a_failed_node(site, failure):
    # Of two replicas that are up to date, the one with the higher ID becomes the successor.
    other, leaving, successor = sorted(site.cluster(), key=lambda node: node.peer_id())
    if call(other, "GET", "/cluster")["raft_info"]["leader"] == successor.peer_id():
        # The handover would wait for an election, and notice the failure in the meantime.
        leaving, successor = successor, leaving
    # With this many shards, most Raft groups go to sleep as soon as they are idle.
    call(other, "PUT", "/collections/books", {"vectors": {"size": 2, "distance": "Dot"}, "shard_number": 64, "replication_factor": 3})
    other.write("books", range(500))

    successor.process.send_signal(failure)
    leaving.command("cluster", "handover")
    # Requests would keep the groups awake.
    time.sleep(2)

    other.write("books", range(500, 1000))
    assert other.ids("books") == list(range(1000))
