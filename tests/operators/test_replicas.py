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


def test_a_vector_is_dropped_while_its_shards_get_their_replicas(site):
    """A new replica applies the drop later than its leader."""
    nodes, vector = site.cluster(), {"size": 2, "distance": "Dot"}
    for number, node in enumerate(nodes * 3):
        path = f"/collections/c{number}"
        call(node, "PUT", path, {"vectors": {"a": vector, "b": vector}, "shard_number": 6, "replication_factor": 1})
        call(node, "PATCH", path, {"params": {"replication_factor": 3}})
        for _ in range(3):
            assert call(node, "DELETE", f"{path}/vectors/b?wait=true")["status"] == "completed"
            call(node, "PUT", f"{path}/vectors/b", {"dense": vector})
        call(node, "DELETE", path)
