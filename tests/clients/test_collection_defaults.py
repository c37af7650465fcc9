"""The server's defaults for new collections (docs/operate.md)."""

import json

import pytest
from qdrant_client import QdrantClient, models
from qdrant_client.context_headers import headers
from quiver_server import Server

DEFAULTS = {
    "collection": {
        "shard_number": 2,
        "replication_factor": 3,
        "write_consistency_factor": 2,
        "vectors": {"on_disk": True},
        "quantization": {"scalar": {"type": "int8"}},
        "strict_mode": {"enabled": True, "max_query_limit": 7},
    },
    "hnsw_index": {"m": 24, "ef_construct": 50, "full_scan_threshold_kb": 20},
    "optimizers": {"indexing_threshold_kb": 30},
}


@pytest.fixture(scope="module")
def own_server(tmp_path_factory):
    path = tmp_path_factory.mktemp("defaults") / "config.yaml"
    path.write_text(json.dumps({"storage": DEFAULTS}))
    with Server(arguments=["--config", str(path)]) as running:
        yield running


def settings(client, name):
    config = client.get_collection(name).config
    params, hnsw, strict = config.params, config.hnsw_config, config.strict_mode_config
    return {
        "counts": (params.shard_number, params.replication_factor, params.write_consistency_factor),
        "on_disk": params.vectors.on_disk,
        "quantization": type(config.quantization_config),
        "strict": (strict.enabled, strict.max_query_limit),
        "index": (hnsw.m, hnsw.ef_construct, hnsw.full_scan_threshold, config.optimizer_config.indexing_threshold),
    }


def test_defaults_apply_unless_the_request_or_the_source_of_a_copy_has_a_value(own_server, transport, name):
    client = QdrantClient(url=own_server.url, grpc_port=own_server.grpc_port, prefer_grpc=transport == "grpc")
    client.create_collection(name, models.VectorParams(size=2, distance=models.Distance.DOT))
    assert settings(client, name) == {
        "counts": (2, 3, 2),
        "on_disk": True,
        "quantization": models.ScalarQuantization,
        "strict": (True, 7),
        "index": (24, 50, 20, 30),
    }

    client.create_collection(
        f"{name}-given",
        models.VectorParams(size=2, distance=models.Distance.DOT, on_disk=False),
        shard_number=1,
        replication_factor=1,
        hnsw_config=models.HnswConfigDiff(m=8),
        quantization_config=models.BinaryQuantization(binary=models.BinaryQuantizationConfig()),
        strict_mode_config=models.StrictModeConfig(enabled=False),
    )
    given = {
        "counts": (1, 1, 2),
        "on_disk": False,
        "quantization": models.BinaryQuantization,
        "strict": (False, 7),
        "index": (8, 50, 20, 30),
    }
    assert settings(client, f"{name}-given") == given
    with headers({"quiver-init-from": f"{name}-given"}):
        client.create_collection(f"{name}-copy", {})
    assert settings(client, f"{name}-copy") == given
    client.close()
