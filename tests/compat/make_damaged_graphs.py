"""Writes damaged-graphs.tar.zst with the binary in $QUIVER_BINARY, which must be that of 9a7d8dc, because later ones do no such damage."""

import pathlib
import subprocess
import sys

HERE = pathlib.Path(__file__).resolve().parent
sys.path += [str(HERE.parent / suite) for suite in ("clients", "operators")]

from deployment import Node  # noqa: E402
from graphs import Collection, surroundings, vectors  # noqa: E402
from rest_calls import call  # noqa: E402
from test_restores import snapshot  # noqa: E402

#: A snapshot includes a graph of 2,000 vectors or more, and vectors of more than 16 dimensions are quantized.
COUNT, DIM = 2_100, 18


def cut_off(node, seed):
    """Updates points during a sweep, which may cut off most of the graph."""
    rows = vectors(COUNT, seed, DIM)
    c, updated = Collection(node, "cut-off").create(rows), range(COUNT - 30, COUNT)
    neighbors = surroundings(rows, updated)
    c.upsert(neighbors, vectors(len(neighbors), seed + 1_000, DIM))
    c.set_sparse(updated)
    c.wait_for_index()
    return c


def write(seed):
    """Returns whether the graph was cut off, which depends on timing. Only then is the archive written."""
    node = Node(settings={"BACKUPS__PATH": "archive", "STORAGE__PERFORMANCE__MAX_INDEXING_THREADS": 1})
    (node.scratch / "archive").mkdir()
    with node:
        if len((cut := cut_off(node, seed)).missing()) < COUNT / 2:
            return False
        moved = Collection(node, "moved").create(vectors(COUNT, seed, DIM))
        moved.move_some()
        for c in (cut, moved):
            (node.scratch / f"{c.name}.snapshot").write_bytes(snapshot(node, c.path))
            # A fork begins cold.
            call(node, "PUT", f"{c.path}-cold", {"init_from": {"collection": c.name, "fork": True}})
        node.restart("term")
        print({c.name: len(c.missing()) for c in (cut, moved)}, "points are not found")
        node.terminate()
        files = ["--exclude=LOG*", "storage", "archive", "cut-off.snapshot", "moved.snapshot"]
        subprocess.run(["tar", "-I", "zstd -19", "-cf", HERE / "damaged-graphs.tar.zst", *files], cwd=node.scratch, check=True)
        return True


if __name__ == "__main__" and not any(map(write, range(200))):
    sys.exit("error: this binary has not cut off a graph")
