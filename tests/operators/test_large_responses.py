"""A large response is not encoded on an async worker, where it would delay the requests of other clients."""

import subprocess

import pytest
from deployment import eventually, start, stop
from qdrant_client import QdrantClient
from rest_calls import call


@pytest.mark.parametrize("prefer_grpc", [False, True])
def test_another_thread_takes_over_the_only_worker(site, prefer_grpc):
    start(node := site.node({"SERVICE__MAX_WORKERS": 1}))
    call(node, "PUT", "/collections/c", {"vectors": {"size": 2, "distance": "Dot"}})
    node.write("c", range(8), payload={"text": "x" * 100_000})
    # The threads that have parsed the large request would stay for a while.
    stop(node)
    start(node)

    def threads():
        return subprocess.run(f"cat /proc/{node.process.pid}/task/*/comm", shell=True, capture_output=True).stdout.split().count(b"serve")

    client = QdrantClient(node.url, grpc_port=node.grpc_port, prefer_grpc=prefer_grpc, check_compatibility=False)
    eventually(lambda: client.scroll("c", limit=1) and threads() == 1)
    assert len(client.scroll("c")[0]) == 8
    assert threads() > 1
    client.close()
