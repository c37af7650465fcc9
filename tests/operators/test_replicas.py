"""An operator drops a replica while another one is down."""

import time

from deployment import TEN, assert_points, eventually, start
from rest_calls import call


def test_a_replica_is_not_dropped_while_the_quorum_needs_it(site):
    first, dropped, stopped = site.cluster()
    first.create("books")
    call(first, "PATCH", "/collections/books", {"params": {"replication_factor": 2}})
    stopped.kill()
    first.write("books", [10])
    # A leader counts a node as failed after 2 s without a response.
    time.sleep(3)

    call(first, "POST", "/collections/books/cluster", {"drop_replica": {"shard_id": 0, "peer_id": dropped.peer_id()}})
    time.sleep(5)
    first.write("books", [11])

    start(stopped)
    eventually(lambda: dropped.metric("quiver_replicas") == 0)
    assert_points([first, stopped], "books", [*TEN, 10, 11])
