"""The kinds of collections. Each is written in the form in which the server returns it, so it is also the expected result."""

from dataclasses import dataclass, field


@dataclass
class Kind:
    settings: dict
    #: The points of each shard key, or of `None` if the collection has no keys.
    points: dict
    indexes: dict = field(default_factory=dict)
    #: The number of shards of the keys that have their own.
    shard_counts: dict = field(default_factory=dict)
    cold: list = field(default_factory=list)
    #: These settings are changed after the points have been written, and `later_points` are written after that.
    later_settings: dict = field(default_factory=dict)
    later_points: list = field(default_factory=list)
    #: This vector is dropped and added again before the points are written, which changes its stored name.
    recreated: str | None = None


def point(key, vector, **payload):
    return {"id": key, "vector": vector, "payload": payload}


def rows(count, **payload):
    return [point(number, [number + 0.5, 1.0], **payload) for number in range(count)]


def many_cold_keys(count=260, filled_one_in=100):
    """Has more keys than one request may wake. Those without points count too, and cost almost nothing."""
    points = {f"t{number}": [] if number % filled_one_in else rows(2, of=number) for number in range(count)}
    return Kind(KEYED, points, cold=list(points))


DOT = {"size": 2, "distance": "Dot"}
PLAIN = {"vectors": DOT}
KEYED = PLAIN | {"sharding_method": "custom"}
TENANTS = {key: rows(10, of=key) for key in ["north", 7, "7", "", 2**64 - 1]} | {"unused": []}

VECTORS = {
    "": DOT,
    "a.b": {"size": 2, "distance": "Euclid", "on_disk": True, "hnsw_config": {"m": 8}},
    "angle": {"size": 4, "distance": "Cosine", "quantization_config": {"binary": {"always_ram": True}}},
    "half": DOT | {"datatype": "float16"},
    "bytes": {"size": 2, "distance": "Manhattan", "datatype": "uint8"},
    "rows": DOT | {"multivector_config": {"comparator": "max_sim"}},
    "again": DOT,
}
VALUES = {
    "": [1e-30, 2.0],
    "a.b": [0.1, -3e30],
    "angle": [0.5, -0.5, 0.5, 0.5],
    "half": [0.25, 65504.0],
    "bytes": [0.0, 255.0],
    "rows": [[1.0, 2.0], [3.0, 4.0], [5.0, 6.0]],
    "again": [7.0, 8.0],
    "words": {"indices": [1, 2**32 - 1], "values": [0.5, 2.0]},
    "blank": {"indices": [], "values": []},
}
SPARSE = {"words": {"modifier": "idf"}, "blank": {"index": {"on_disk": True, "datatype": "float16"}}}
MODELS = {"inference_models": {"words": "qdrant/bm25", "angle": "a-model-that-is-not-loaded"}}

IDS = [0, 42, 2**64 - 1, "42", "936da01f-9abd-4d9d-80c7-02af85c822a8", ' "ü"/\n#3']
PAYLOADS = [
    {},
    {"text": "e\u0301\r\n\0\u2028😀", "": "", "a.b": None, "long": "x" * 100_000},
    {"largest": 2**63 - 1, "smallest": -(2**63), "real": 0.1, "one": 1.0, "tiny": 5e-324},
    {"deep": {"list": [1, "2", [], {}, None, [[True]]]}},
    {"id": 1, "vector": [1], "payload": {}, "shard_key": "a"},
    {"_import": {"file": "a"}, "_written_at": 5},
]

TUNED = {
    "shard_number": 3,
    "replication_factor": 3,
    "write_consistency_factor": 2,
    "on_disk_payload": False,
    "hnsw_config": {"m": 24, "ef_construct": 77, "full_scan_threshold": 50, "payload_m": 4},
    "optimizers_config": {"indexing_threshold": 123},
    "wal_config": {"wal_capacity_mb": 7, "wal_segments_ahead": 2},
    "quantization_config": {"scalar": {"type": "int8", "quantile": 0.75}},
    "metadata": {"owner": "me", "deep": {"list": [1, 2.5]}},
    "offload_after_s": 86_400,
}
INDEXES = {kind: {"type": kind} for kind in ["float", "bool", "geo", "datetime", "uuid"]} | {
    "title": {"type": "text", "tokenizer": "prefix", "lowercase": False},
    "parts[].size": {"type": "integer", "lookup": False, "range": True},
}

STRICT = {
    "enabled": True,
    "max_query_limit": 3,
    "max_timeout": 30,
    "upsert_max_batchsize": 2,
    "max_points_count": 5,
    "max_payload_index_count": 1,
    "filter_max_conditions": 1,
    "condition_max_size": 1,
    "search_allow_exact": False,
    "unindexed_filtering_retrieve": False,
    "unindexed_filtering_update": False,
    "read_rate_limit": 600,
    "write_rate_limit": 1,
}
TENANT_INDEX = {"owner": {"type": "keyword", "is_tenant": True}}

KINDS = {
    "expiry": Kind(
        PLAIN,
        {None: rows(2)},
        later_settings={"expiry_config": {"ttl_seconds": 86_400, "ttl_key": "ttl", "expires_at_key": "until"}},
        later_points=[point(2, [1.0, 2.0]), point(3, [1.0, 3.0], ttl=90_000), point(4, [1.0, 4.0], until="2200-01-01")],
    ),
    "empty": Kind(PLAIN, {None: []}),
    "no_keys_yet": Kind(KEYED, {}),
    "no_vectors": Kind({"vectors": {}}, {None: [point(1, {}, text="a")]}),
    "vectors": Kind(
        {"vectors": VECTORS, "sparse_vectors": SPARSE, "metadata": MODELS},
        {None: [point(0, {}), point(1, VALUES), *(point(name, {name: value}) for name, value in VALUES.items() if name)]},
        recreated="again",
    ),
    "payloads": Kind(PLAIN, {None: [{"id": key, "vector": [1.0, 2.0], "payload": one} for key, one in zip(IDS, PAYLOADS, strict=True)]}),
    "tuned": Kind(PLAIN | TUNED, {None: rows(600, title="Émile")}, INDEXES, later_settings={"params": {"read_fan_out_factor": 2}}),
    "strict": Kind(PLAIN, {None: rows(10, owner="ann")}, TENANT_INDEX | INDEXES, later_settings={"strict_mode_config": STRICT}),
    "tenant_filter": Kind(
        PLAIN | {"strict_mode_config": {"enabled": True, "require_tenant_filter": True}},
        {None: [point(number, [1.0, 2.0], owner=owner) for number, owner in enumerate(["ann", "bob", ["ann", "bob"]])]},
        TENANT_INDEX,
    ),
    "cold": Kind(PLAIN | {"shard_number": 2}, {None: rows(10)}, TENANT_INDEX, cold=[None]),
    "shared_ids": Kind(KEYED, TENANTS, shard_counts={"north": 2}),
    "some_cold_keys": Kind(KEYED, {key: rows(10, of=key) for key in "abc"}, shard_counts={"b": 2}, cold=["a", "b"]),
    "many_cold_keys": many_cold_keys(),
}
