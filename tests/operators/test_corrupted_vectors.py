"""A corrupted vector fails the searches that need it, and nothing else."""

import time

import numpy as np
import pytest
from deployment import eventually, start, stop
from graphs import Collection, vectors
from rest_calls import Refused

COUNT, VICTIM = 1_500, 700


def corrupt(node, vector):
    """Flips a bit of this vector wherever the database of the points has it."""
    stored, count = np.array(vector, "<f4").tobytes(), 0
    for path in (node.storage / "kvdb").rglob("*"):
        if path.suffix in (".sst", ".blob") and (at := path.read_bytes().find(stored)) >= 0:
            with path.open("r+b") as file:
                file.seek(at + 8)
                file.write(bytes([stored[8] ^ 1]))
            count += 1
    assert count


# Vectors of 64 dimensions are stored in RocksDB's tables, and those of 256 in blob files.
@pytest.mark.parametrize("dim", [64, 256])
def test_the_server_keeps_running(site, dim):
    start(node := site.node())
    # Whole numbers would be stored in fewer bytes.
    c = Collection(node).create(vectors(COUNT, 1, dim) + 0.1, on_disk=True)
    stop(node)
    corrupt(node, c.points[VICTIM])
    start(node)
    with pytest.raises(Refused, match="damaged") as refusal:
        c.search([c.points[VICTIM]])
    assert refusal.value.status == 500

    # The node restarts the shard within five seconds, and would exit within one more if its database took no writes.
    time.sleep(8)
    assert node.is_alive(), f"the server has exited with code {node.process.returncode}"
    eventually(lambda: c.upsert([COUNT], vectors(1, 2, dim)) or True)
    assert eventually(lambda: c.search([c.points[COUNT]])) == [[COUNT]]
    stop(node)
