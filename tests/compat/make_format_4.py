"""Writes format-4.tar.zst with the binary in $QUIVER_BINARY. It is not run again: the archive stands for the version that made it."""

import json
import pathlib
import random
import shutil
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Callable

HERE = pathlib.Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent / "clients"))

from make_format_3 import exchange  # noqa: E402
from quiver_server import Server  # noqa: E402
from rest_calls import call  # noqa: E402

PATH, DIM = "/collections/tenants", 8
COUNTS = {"cold": 2_100, "woken": 30, 7: 5, "empty": 0}
ASKED = [
    ("GET", f"{PATH}/shards", None),
    ("POST", f"{PATH}/points/query", {"query": [1.0] * DIM, "shard_key": "cold", "params": {"exact": True}}),
    ("POST", f"{PATH}/points/scroll", {"shard_key": "woken", "with_vector": True}),
    ("POST", f"{PATH}/points/count", {"filter": {"must": [{"key": "group", "match": {"value": 1}}]}}),
    ("POST", f"{PATH}/points/count", {"shard_key": "empty"}),
    ("POST", "/collections/fork/points/scroll", {"shard_key": ["woken", 7], "with_vector": True}),
    ("POST", "/collections/fork/points/count", {}),
]


def fill(server: Server) -> None:
    """Leaves an image with a graph, a shard that was written to after it woke, and a fork from before that write."""
    rng = random.Random(4)
    call(server, "PUT", PATH, {"vectors": {"size": DIM, "distance": "Euclid"}, "sharding_method": "custom", "offload_after_s": 0})
    call(server, "PUT", f"{PATH}/index?wait=true", {"field_name": "group", "field_schema": "integer"})
    for key, count in COUNTS.items():
        call(server, "PUT", f"{PATH}/shards", {"shard_key": key})
        points = [{"id": n, "vector": [rng.randint(-99, 99) for _ in range(DIM)], "payload": {"group": n % 3}} for n in range(count)]
        if points:
            call(server, "PUT", f"{PATH}/points?wait=true", {"points": points, "shard_key": key})
    call(server, "POST", f"{PATH}/offload", {})
    call(server, "PUT", "/collections/fork", {"init_from": {"collection": "tenants", "fork": True}})
    call(server, "POST", f"{PATH}/points/delete?wait=true", {"points": [0, 1], "shard_key": "woken"})


def main(number: int = 4, fill: Callable[[Server], None] = fill) -> None:
    with tempfile.TemporaryDirectory() as name:
        kept, archive = pathlib.Path(name, "kept"), pathlib.Path(name, "archive")
        archive.mkdir()
        with Server(settings={"BACKUPS__PATH": archive}) as server:
            fill(server)
            # The requests wake the shards, so the data is copied before them.
            server.terminate()
            shutil.copytree(server.scratch / "storage", kept / "storage", ignore=shutil.ignore_patterns("LOG*"))
            shutil.copytree(archive, kept / "archive")
            server.start()
            (kept / "answers.jsonl").write_text("".join(json.dumps(exchange(server, *asked)) + "\n" for asked in ASKED))
        with tarfile.open(pathlib.Path(name, "all.tar"), "w") as tar:
            for path in sorted(kept.iterdir()):
                tar.add(path, path.name)
        subprocess.run(["zstd", "-19", "-qf", pathlib.Path(name, "all.tar"), "-o", HERE / f"format-{number}.tar.zst"], check=True)


if __name__ == "__main__":
    main()
