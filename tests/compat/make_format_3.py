"""Writes format-3.tar.zst with the binary in $QUIVER_BINARY. It is not run again: the archive stands for the version that made it."""

import json
import pathlib
import random
import subprocess
import sys
import tarfile

HERE = pathlib.Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent / "clients"))

from quiver_server import Server
from rest_calls import Refused, call, wait_until

PATH, COUNT, DIM = "/collections/tenants", 1_500, 20
OF_TENANT = {"filter": {"must": [{"key": "tenant", "match": {"value": "t1"}}]}}
ASKED = [
    ("GET", PATH, None),
    ("POST", f"{PATH}/points/scroll", {"limit": 5, "with_vector": True} | OF_TENANT),
    ("POST", f"{PATH}/points/query", {"query": [1.0] * DIM} | OF_TENANT),
    ("POST", f"{PATH}/points/query", {"query": [1.0] * DIM}),
    ("POST", f"{PATH}/points/count", {}),
]


def fill(server: Server) -> None:
    """Writes an inverted file under Dot, whose checkpoint has the lengths of its vectors, and the settings of qdrant-client 1.21."""
    rng = random.Random(3)
    settings = {
        "vectors": {"size": DIM, "distance": "Dot", "on_disk": True},
        "hnsw_config": {"on_disk": True, "indexing_effort": "high"},
        "strict_mode_config": {"enabled": True, "require_tenant_filter": True, "max_resident_memory_percent": 80},
    }
    call(server, "PUT", PATH, settings)
    call(server, "PUT", f"{PATH}/index?wait=true", {"field_name": "tenant", "field_schema": {"type": "keyword", "is_tenant": True}})
    vectors = [[rng.randint(-3, 3) * (1 + number % 7) for _ in range(DIM)] for number in range(COUNT)]
    payloads = [{"tenant": f"t{number % 3}"} for number in range(COUNT)]
    call(server, "PUT", f"{PATH}/points?wait=true", {"batch": {"ids": list(range(COUNT)), "vectors": vectors, "payloads": payloads}})
    wait_until(lambda: call(server, "GET", PATH)["indexed_vectors_count"] == COUNT)
    wait_until(lambda: list(server.scratch.glob("storage/index/*/checkpoint-*/*-lengths")))
    call(server, "POST", f"{PATH}/snapshots")


def exchange(server: Server, method: str, path: str, body: object) -> dict:
    asked = {"method": method, "path": path, "body": body}
    try:
        result = call(server, method, path, body)
    except Refused as refused:
        return asked | {"status": refused.status, "answer": {}}
    # A collection that is recovered from its snapshot is created later.
    result.pop("created_at", None)
    return asked | {"status": 200, "answer": {"result": result}}


def main() -> None:
    with Server(settings={"STORAGE__CHECKPOINT_INTERVAL_S": 1}) as server:
        fill(server)
        lines = [json.dumps(exchange(server, *asked)) + "\n" for asked in ASKED]
        (server.scratch / "answers.jsonl").write_text("".join(lines))
        server.terminate()
        with tarfile.open(server.scratch / "all.tar", "w") as archive:
            for name in ("storage", "snapshots", "answers.jsonl"):
                # RocksDB's own logs name the directory that it was in.
                archive.add(server.scratch / name, name, filter=lambda entry: None if "/LOG" in entry.name else entry)
        subprocess.run(["zstd", "-19", "-qf", server.scratch / "all.tar", "-o", HERE / "format-3.tar.zst"], check=True)


if __name__ == "__main__":
    main()
