"""docs/protocol.md, "Collections"."""

import time
from collections.abc import Callable

import pytest
from qdrant_client import grpc as pb

from wire import Contains, ExpectedError, Wire, bad_input, exists, format_error, invalid, not_found, wrong_input

DOT = {"size": 2, "distance": "Dot"}


def parameters(wire, name):
    return wire.info(name)["config"]["params"]


def test_a_missing_collection_is_not_found(wire, name):
    assert wire.exists(name) is False
    assert wire.drop(name) is False
    missing = not_found(f"Collection `{name}` doesn't exist!")
    for ask in (lambda: wire.info(name), lambda: wire.count(name), lambda: wire.patch(name, {"metadata": {"a": 1}}), lambda: wire.aliases(name), lambda: wire.create_index(name, "k", "keyword")):
        with wire.refuses(missing):
            ask()
    wire.create(name, {"vectors": DOT})
    assert wire.exists(name) is True and wire.drop(name) is True and wire.exists(name) is False
    assert name not in wire.collections()


# --- Creating collections ---

SETTINGS = {
    "one vector": {"vectors": DOT},
    "named vectors": {"vectors": {"a": DOT, "b": {"size": 3, "distance": "Cosine"}}},
    "sparse vectors": {"sparse_vectors": {"s": {}, "t": {"modifier": "idf", "index": {"on_disk": True, "full_scan_threshold": 7}}}},
    "vector settings": {"vectors": {"a": DOT | {"on_disk": True, "datatype": "float16", "hnsw_config": {"m": 8, "ef_construct": 50}}, "m": DOT | {"multivector_config": {"comparator": "max_sim"}}}},
    "factors": {"vectors": DOT, "shard_number": 3, "replication_factor": 1, "write_consistency_factor": 1},
    "payload on disk": {"vectors": DOT, "on_disk_payload": False},
    "datatypes": {"vectors": {kind: DOT | {"datatype": kind} for kind in ("float32", "float16", "uint8", "turbo4", "turbo8", "turbo16")}},
}


@pytest.mark.parametrize("case", SETTINGS)
def test_parameters_are_kept(wire, name, case):
    body = SETTINGS[case]
    assert wire.create(name, body) is True
    shown = parameters(wire, name)
    assert {key: shown[key] for key in body} == body


def test_configurations_are_kept(wire, name):
    body = {
        "vectors": DOT,
        "hnsw_config": {"m": 24, "ef_construct": 120, "full_scan_threshold": 5000, "payload_m": 12},
        "optimizers_config": {"deleted_threshold": 0.5, "indexing_threshold": 50, "flush_interval_sec": 9},
        "wal_config": {"wal_capacity_mb": 64},
        "strict_mode_config": {"enabled": True, "max_query_limit": 77},
        "metadata": {"owner": "me", "list": [1, None, {"x": 1.5}]},
    }
    assert wire.create(name, body) is True
    config = wire.info(name)["config"]
    for section, asked in (("hnsw_config", body["hnsw_config"]), ("optimizer_config", body["optimizers_config"]), ("wal_config", body["wal_config"]), ("strict_mode_config", body["strict_mode_config"])):
        assert {key: config[section][key] for key in asked} == pytest.approx(asked)
    assert config["metadata"] == body["metadata"]


def test_quantization_is_kept(wire, name):
    asked = {"scalar": {"type": "int8", "quantile": 0.5, "always_ram": True}}
    wire.create(name, {"vectors": {"a": DOT | {"quantization_config": {"binary": {"always_ram": True}}}, "b": DOT}, "quantization_config": asked})
    config = wire.info(name)["config"]
    assert config["quantization_config"] == asked
    assert config["params"]["vectors"]["a"]["quantization_config"]["binary"]["always_ram"] is True


def test_settings_have_other_names(rest: Wire, name: str) -> None:
    """The official client knows one name of each."""
    codes = {"scalar": {"type": "int8"}}
    rest.create(
        name,
        {
            "vectors": {"a": DOT | {"quantization": {"binary": {}}}},
            "quantization": codes,
            "hnsw_config": {"full_scan_threshold_kb": 77},
            "optimizer_config": {"indexing_threshold_kb": 78, "max_segment_size_kb": 79, "memmap_threshold_kb": 80},
        },
    )
    config = rest.info(name)["config"]
    assert config["quantization_config"] == codes and config["params"]["vectors"]["a"]["quantization_config"] == {"binary": {}}
    assert config["hnsw_config"]["full_scan_threshold"] == 77
    assert [config["optimizer_config"][key] for key in ("indexing_threshold", "max_segment_size", "memmap_threshold")] == [78, 79, 80]
    rest.patch(name, {"quantization": "Disabled", "vectors": {"a": {"quantization": codes}}})
    config = rest.info(name)["config"]
    assert "quantization_config" not in config and config["params"]["vectors"]["a"]["quantization_config"] == codes


@pytest.mark.parametrize("datatype", ["turbo4", "turbo8", "turbo16"])
def test_turbo_vectors_are_found_at_their_exact_distances(wire: Wire, name: str, datatype: str) -> None:
    wire.create(name, {"vectors": {"size": 32, "distance": "Euclid", "datatype": datatype}})
    vector = lambda at: [float((at * number) % 17) for number in range(32)]
    wire.put(name, *((at, vector(at)) for at in range(1, 300)))
    for at in (1, 150, 299):
        assert wire.vector(name, at) == vector(at)
        (best,) = wire.query(name, {"query": vector(at), "limit": 1})
        assert best["score"] == 0 and vector(best["id"]) == vector(at)


def test_sparse_vectors_are_not_quantized(wire: Wire, name: str) -> None:
    with wire.refuses(invalid(Contains("sparse vectors do not support"), Contains("sparse vectors do not support"))):
        wire.create(name, {"sparse_vectors": {"s": {"index": {"datatype": "turbo4"}}}})


def test_info_warns_of_inline_storage_without_quantization(wire: Wire, make: Callable[..., str]) -> None:
    inline = {"hnsw_config": {"inline_storage": True}}
    codes = {"quantization_config": {"scalar": {"type": "int8"}}}
    rows = {"multivector_config": {"comparator": "max_sim"}}
    for size in (4, 32):
        vector = {"size": size, "distance": "Dot"}
        for body, count in (
            ({"vectors": vector} | inline | codes, 0),
            ({"vectors": vector | inline | codes}, 0),
            ({"vectors": vector} | inline, 1),
            ({"vectors": vector | inline}, 1),
            ({"vectors": vector | inline | rows}, 1),
        ):
            warnings = wire.info(make(**body)).get("warnings", [])
            assert len(warnings) == count, (body, warnings)


def test_info_warns_of_settings_that_are_easily_wrong(wire: Wire, make: Callable[..., str]) -> None:
    name = make({"size": 2, "distance": "Dot"}, optimizers_config={"indexing_threshold": 0})
    assert "indexing_threshold is 0" in str(wire.info(name)["warnings"])
    wire.create_index(name, "about", {"type": "text", "min_token_len": 5, "max_token_len": 4})
    assert "`about`" in str(wire.info(name)["warnings"])


def test_null_is_the_same_as_absent(rest, name):
    nulls = {key: None for key in ("sparse_vectors", "hnsw_config", "optimizers_config", "wal_config", "quantization_config", "strict_mode_config", "shard_number", "sharding_method", "replication_factor", "write_consistency_factor", "on_disk_payload", "metadata", "payload")}
    other, settings = name + "-null", {"hnsw_config": {"m": None, "ef_construct": None}, "wal_config": {"wal_capacity_mb": None}, "optimizers_config": {"indexing_threshold": None}}
    vector = DOT | {key: None for key in ("hnsw_config", "quantization_config", "on_disk", "datatype", "multivector_config", "memory")}
    rest.create(name, {"vectors": DOT})
    rest.create(other, {"vectors": vector} | nulls)
    assert rest.info(other)["config"] == rest.info(name)["config"]
    rest.create(other + "2", {"vectors": DOT} | settings)
    assert rest.info(other + "2")["config"] == rest.info(name)["config"]


def test_an_existing_name_is_a_conflict(wire, name):
    wire.create(name, {"vectors": DOT})
    for body in ({"vectors": DOT}, {"vectors": {"size": 3, "distance": "Cosine"}}):
        with wire.refuses(exists(f"Collection `{name}` already exists!")):
            wire.create(name, body)
    assert parameters(wire, name)["vectors"] == DOT


# --- Limits of collections ---

FACTORS = ["shard_number", "replication_factor", "write_consistency_factor"]


@pytest.mark.parametrize("factor", FACTORS)
def test_factors_are_at_least_1(wire, name, factor):
    with wire.refuses(invalid(Contains(factor))):
        wire.create(name, {"vectors": DOT, factor: 0})
    assert not wire.exists(name)


@pytest.mark.parametrize("factor", FACTORS)
def test_negative_factors_are_refused(rest, name, factor):
    """gRPC's numbers have no sign."""
    with rest.refuses(format_error()):
        rest.create(name, {"vectors": DOT, factor: -1})


@pytest.mark.parametrize("size", [0, 65537, 2**40])
def test_vectors_have_1_to_65536_components(wire, name, size):
    message = f"[vectors.size: value {size} invalid, must be from 1 to 65536]"
    with wire.refuses(invalid(message, Contains(f"size: value {size} invalid, must be from 1 to 65536"))):
        wire.create(name, {"vectors": {"size": size, "distance": "Dot"}})
    with wire.refuses(invalid(Contains(f"size: value {size} invalid, must be from 1 to 65536"))):
        wire.create(name, {"vectors": {"a": DOT, "b": {"size": size, "distance": "Dot"}}})
    assert not wire.exists(name)


def test_the_smallest_and_largest_size_are_accepted(wire, name):
    wire.create(name, {"vectors": {"small": {"size": 1, "distance": "Dot"}, "large": {"size": 65536, "distance": "Dot"}}})
    assert {key: one["size"] for key, one in parameters(wire, name)["vectors"].items()} == {"small": 1, "large": 65536}


def test_ef_construct_is_at_least_4(wire, name):
    with wire.refuses(invalid(Contains("hnsw_config.ef_construct: value 3 invalid, must be 4 or larger"))):
        wire.create(name, {"vectors": DOT, "hnsw_config": {"ef_construct": 3}})
    with wire.refuses(invalid(Contains("ef_construct: value 3 invalid, must be 4 or larger"))):
        wire.create(name, {"vectors": DOT | {"hnsw_config": {"ef_construct": 3}}})
    assert wire.create(name, {"vectors": DOT, "hnsw_config": {"ef_construct": 4}})


def test_vectors_and_payloads_are_not_pinned(wire, name):
    for body in ({"vectors": DOT | {"memory": "pinned"}}, {"vectors": {"a": DOT | {"memory": "pinned"}}}, {"vectors": DOT, "payload": {"memory": "pinned"}}):
        with wire.refuses(invalid(Contains("pinned"))):
            wire.create(name, body)
    assert wire.create(name, {"vectors": DOT | {"memory": "cached"}, "payload": {"memory": "cold"}})


@pytest.mark.parametrize("bad", ["n" * 256, *(f"a{character}b" for character in '<>:"/\\|?*\x00\x1f')])
def test_invalid_names_are_refused(wire, bad):
    with wire.refuses(invalid(Contains("Validation error"), Contains(""))):
        wire.create(bad, {"vectors": DOT})


def test_every_request_checks_the_name(wire: Wire) -> None:
    """Over REST the name is in the path."""
    text = f'[collection_name: value "{"n" * 256}" invalid, must be from 1 to 255 characters]'
    refusal = ExpectedError(422, "INVALID_ARGUMENT", f"Validation error in path parameters: {text}", f"Validation error in body: {text}")
    for ask in (wire.info, wire.count, lambda name: wire.retrieve(name, {"ids": [1]}), lambda name: wire.put(name, (1, [1.0]))):
        with wire.refuses(refusal):
            ask("n" * 256)


def test_long_and_odd_names_are_accepted(wire, fresh_name):
    for good in ("n" * (255 - 8) + fresh_name().rjust(8, "_"), f"größe {fresh_name()} $%&'()+,;=@[]^`{{}}~.-_"):
        assert wire.create(good, {"vectors": DOT}) and wire.exists(good) and good in wire.collections()
        assert wire.drop(good) is True


# --- Changing collections ---


def test_settings_of_vectors_are_merged(wire, make):
    name = make({"a": DOT, "b": DOT})
    assert wire.patch(name, {"vectors": {"a": {"hnsw_config": {"m": 8}, "on_disk": True}}}) is True
    assert parameters(wire, name)["vectors"] == {"a": DOT | {"hnsw_config": {"m": 8}, "on_disk": True}, "b": DOT}
    wire.patch(name, {"vectors": {"a": {"hnsw_config": {"ef_construct": 50}}}})
    assert parameters(wire, name)["vectors"]["a"]["hnsw_config"] == {"m": 8, "ef_construct": 50}


def test_the_unnamed_vector_goes_by_the_empty_name(wire, make):
    name = make(2)
    wire.patch(name, {"vectors": {"": {"hnsw_config": {"m": 8}}}})
    assert parameters(wire, name)["vectors"] == DOT | {"hnsw_config": {"m": 8}}


def test_unknown_vectors_are_refused(wire, make):
    name = make(2)
    with wire.refuses(wrong_input("Not existing vector name error: nope")):
        wire.patch(name, {"vectors": {"nope": {"on_disk": True}}, "metadata": {"hurt": True}})
    assert wire.info(name)["config"].get("metadata", {}) == {}


def test_quantization_is_switched_off(wire, make):
    scalar = {"scalar": {"type": "int8"}}
    name = make({"a": DOT | {"quantization_config": scalar}}, quantization_config=scalar)
    wire.patch(name, {"quantization_config": "Disabled", "vectors": {"a": {"quantization_config": "Disabled"}}})
    config = wire.info(name)["config"]
    assert "quantization_config" not in config and "quantization_config" not in config["params"]["vectors"]["a"]
    wire.patch(name, {"quantization_config": {"binary": {"always_ram": True}}})
    assert wire.info(name)["config"]["quantization_config"]["binary"]["always_ram"] is True


def test_configurations_are_merged(wire, make):
    name = make(2, hnsw_config={"m": 24}, optimizers_config={"deleted_threshold": 0.5}, on_disk_payload=True)
    wire.patch(
        name,
        {
            "hnsw_config": {"ef_construct": 200},
            "optimizers_config": {"indexing_threshold": 77},
            "params": {"replication_factor": 1, "write_consistency_factor": 1, "read_fan_out_factor": 2, "on_disk_payload": False},
        },
    )
    config = wire.info(name)["config"]
    assert (config["hnsw_config"]["m"], config["hnsw_config"]["ef_construct"]) == (24, 200)
    assert (config["optimizer_config"]["deleted_threshold"], config["optimizer_config"]["indexing_threshold"]) == (0.5, 77)
    assert (config["params"]["read_fan_out_factor"], config["params"]["on_disk_payload"]) == (2, False)


def test_settings_of_sparse_vectors_are_merged(wire, make):
    name = make(2, sparse_vectors={"s": {"modifier": "idf"}})
    wire.patch(name, {"sparse_vectors": {"s": {"index": {"full_scan_threshold": 9}}}})
    assert parameters(wire, name)["sparse_vectors"]["s"] == {"modifier": "idf", "index": {"full_scan_threshold": 9}}
    with wire.refuses(wrong_input("Not existing vector name error: nope")):
        wire.patch(name, {"sparse_vectors": {"nope": {"index": {"full_scan_threshold": 9}}}})


def test_strict_mode_is_merged_by_field(wire, make):
    name = make(2, strict_mode_config={"enabled": True, "max_query_limit": 10})
    wire.patch(name, {"strict_mode_config": {"max_timeout": 5}})
    assert wire.info(name)["config"]["strict_mode_config"] == {"enabled": True, "max_query_limit": 10, "max_timeout": 5}
    wire.patch(name, {"strict_mode_config": {"max_query_limit": 20}})
    assert wire.info(name)["config"]["strict_mode_config"] == {"enabled": True, "max_query_limit": 20, "max_timeout": 5}


def test_metadata_is_merged_by_key(wire, make):
    name = make(2, metadata={"a": 1, "b": {"x": 1}})
    wire.patch(name, {"metadata": {"a": None, "b": {"y": 2}, "c": [3]}})
    assert wire.info(name)["config"]["metadata"] == {"b": {"y": 2}, "c": [3]}
    wire.patch(name, {"metadata": {"nope": None}})
    assert wire.info(name)["config"]["metadata"] == {"b": {"y": 2}, "c": [3]}


# --- Collection info ---


def test_a_vector_shows_what_was_set(rest, make):
    assert rest.json("GET", f"/collections/{make(2)}")["config"]["params"]["vectors"] == DOT


def test_the_defaults_of_the_collection_are_shown(wire, make):
    info = wire.info(make(2))
    config = info["config"]
    assert {key: config["hnsw_config"][key] for key in ("m", "ef_construct", "full_scan_threshold", "max_indexing_threads")} == {"m": 16, "ef_construct": 100, "full_scan_threshold": 10000, "max_indexing_threads": 0}
    optimizers = {"deleted_threshold": 0.2, "vacuum_min_vector_number": 1000, "default_segment_number": 0, "indexing_threshold": 10000, "flush_interval_sec": 5}
    assert {key: config["optimizer_config"][key] for key in optimizers} == optimizers
    assert (config["wal_config"]["wal_capacity_mb"], config["wal_config"]["wal_segments_ahead"]) == (32, 0)
    params = {"shard_number": 1, "replication_factor": 1, "write_consistency_factor": 1, "on_disk_payload": True}
    assert {key: config["params"][key] for key in params} == params
    assert (info["status"], info["optimizer_status"], info["points_count"]) == ("green", "ok", 0)
    assert not info.get("warnings")


@pytest.mark.parametrize("shards", [1, 3])
def test_counts_of_points_are_exact(wire, make, shards):
    name = make(2, shard_number=shards)
    for at in range(0, 60, 10):
        wire.put(name, *((one, [1.0, 1.0]) for one in range(at, at + 10)))
        assert wire.info(name)["points_count"] == at + 10
    wire.delete(name, {"points": [1, 2, 3, 999]})
    info = wire.info(name)
    assert info["points_count"] == 57 and info["update_queue"]["length"] >= 0


def test_vectors_above_the_threshold_are_indexed(wire, make):
    """The threshold is in kilobytes: 1 holds 128 vectors of 8 bytes."""
    indexed = make(2, optimizers_config={"indexing_threshold": 1})
    never = make({"size": 2, "distance": "Dot", "hnsw_config": {"m": 0}}, optimizers_config={"indexing_threshold": 1})
    for name in (indexed, never):
        wire.put(name, *((at, [1.0, float(at)]) for at in range(500)))
    deadline = time.monotonic() + 10
    while wire.info(indexed)["indexed_vectors_count"] == 0 or wire.info(indexed)["status"] != "green":
        assert time.monotonic() < deadline, wire.info(indexed)
        time.sleep(0.01)
    info = wire.info(never)
    assert info["status"] == "green" and info.get("indexed_vectors_count", 0) == 0


def test_a_threshold_of_0_switches_indexing_off_until_it_is_set_again(wire, make):
    name = make(2, optimizers_config={"indexing_threshold": 0})
    wire.put(name, *((at, [1.0, float(at)]) for at in range(500)))
    info = wire.info(name)
    assert info["status"] == "green" and info.get("indexed_vectors_count", 0) == 0
    assert wire.query(name, {"query": [0.0, 1.0], "limit": 1}) == [{"id": 499, "score": 499.0}]
    wire.patch(name, {"optimizers_config": {"indexing_threshold": 1}})
    deadline = time.monotonic() + 10
    while wire.info(name).get("indexed_vectors_count", 0) < 500:
        assert time.monotonic() < deadline, wire.info(name)
        time.sleep(0.01)


@pytest.mark.parametrize(
    "setting, body",
    [
        ("indexing_effort", {"hnsw_config": {"indexing_effort": "high"}}),
        ("indexing_algorithm", {"hnsw_config": {"indexing_algorithm": "hnsw"}}),
        ("prevent_unoptimized", {"optimizers_config": {"prevent_unoptimized": True}}),
        ("max_resident_memory_percent", {"strict_mode_config": {"max_resident_memory_percent": 50}}),
        ("rescoring_strategy", {"rescoring_strategy": "by_segment"}),
    ],
)
def test_tuning_settings_are_shown_and_named_in_the_warnings(wire, make, name, setting, body):
    wire.create(name, {"vectors": {"size": 2, "distance": "Dot"}} | body)
    changed = make()
    wire.patch(changed, body)
    ((member, given),) = body.items()
    for info in (wire.info(name), wire.info(changed)):
        shown = info["config"][member.replace("optimizers", "optimizer")]
        assert shown == given or shown[setting] == given[setting]
        (warning,) = info["warnings"]
        assert setting in warning["message"]


def test_indexing_effort_is_the_default_of_ef_construct(wire, make):
    name = make()
    for given, want in [({"indexing_effort": effort}, ef) for effort, ef in [("low", 64), ("medium", 100), ("high", 200), ("xhigh", 400)]] + [
        ({"ef_construct": 50}, 50),
        ({"indexing_effort": "low"}, 50),
    ]:
        wire.patch(name, {"hnsw_config": given})
        assert wire.info(name)["config"]["hnsw_config"]["ef_construct"] == want


def test_the_automatic_rescoring_strategy_is_not_shown(wire, make):
    name = make(rescoring_strategy="by_shard")
    wire.patch(name, {"rescoring_strategy": "auto"})
    info = wire.info(name)
    assert "rescoring_strategy" not in info["config"] and not info.get("warnings")


def test_a_collection_may_have_the_name_of_a_route(wire):
    assert wire.create("aliases", {"vectors": {"size": 1, "distance": "Dot"}})
    assert wire.patch("aliases", {"metadata": {"a": 1}})
    assert wire.info("aliases")["config"]["metadata"] == {"a": 1} and wire.count("aliases") == 0
    assert wire.drop("aliases") and not wire.exists("aliases")


# --- Adding and removing named vectors ---


def test_a_vector_is_added_and_dropped(wire, make):
    name = make({"a": DOT})
    wire.put(name, (1, {"a": [1.0, 0.0]}, {"n": 1}))
    for _ in range(2):  # the same once more is fine
        assert wire.create_vector(name, "b", {"dense": {"size": 3, "distance": "Euclid"}})["status"] == "completed"
        wire.create_vector(name, "s", {"sparse": {"modifier": "idf"}})
    shown = parameters(wire, name)
    assert shown["vectors"] == {"a": DOT, "b": {"size": 3, "distance": "Euclid"}} and shown["sparse_vectors"] == {"s": {"modifier": "idf"}}
    assert wire.ids(name, {"has_vector": "b"}) == [] and wire.vector(name, 1) == {"a": [1.0, 0.0]}
    wire.update_vectors(name, {"points": [{"id": 1, "vector": {"b": [1.0, 2.0, 3.0], "s": {"indices": [7], "values": [1.0]}}}]})
    assert wire.query(name, {"query": [1.0, 2.0, 0.0], "using": "b"}) == [{"id": 1, "score": 3.0}]
    for vector in ("b", "s"):
        assert wire.drop_vector(name, vector)["status"] == "completed"
    assert wire.one(name, 1) == {"id": 1, "vector": {"a": [1.0, 0.0]}, "payload": {"n": 1}}
    assert parameters(wire, name)["vectors"] == {"a": DOT}
    with wire.refuses(wrong_input("Not existing vector name error: b")):
        wire.query(name, {"query": [1.0, 2.0, 0.0], "using": "b"})
    # A new vector of that name starts empty.
    wire.create_vector(name, "b", {"dense": {"size": 1, "distance": "Dot"}})
    assert wire.query(name, {"query": [1.0], "using": "b"}) == []
    wire.update_vectors(name, {"points": [{"id": 1, "vector": {"b": [5.0]}}]})
    assert wire.vector(name, 1) == {"a": [1.0, 0.0], "b": [5.0]}


def test_a_vector_that_differs_is_refused(wire, make):
    name = make({"v": DOT}, sparse_vectors={"s": {"modifier": "idf"}})
    for vector, body, text in (
        ("v", {"dense": {"size": 3, "distance": "Dot"}}, "Vector `v` already exists with a different configuration"),
        ("v", {"dense": {"size": 2, "distance": "Cosine"}}, "Vector `v` already exists with a different configuration"),
        ("v", {"sparse": {}}, "Vector `v` already exists as a dense vector"),
        ("s", {"sparse": {}}, "Sparse vector `s` already exists with a different configuration"),
        ("s", {"dense": DOT}, "Vector `s` already exists as a sparse vector"),
    ):
        with wire.refuses(wrong_input(text)):
            wire.create_vector(name, vector, body)


def test_dropping_an_unknown_vector_succeeds(wire, make):
    assert wire.drop_vector(make(2), "nope")["status"] == "completed"


# --- Aliases ---


def alias(name, target):
    return {"create_alias": {"collection_name": target, "alias_name": name}}


def test_an_alias_stands_for_its_collection(wire, make, fresh_name):
    target, other = make(2), fresh_name()
    assert wire.change_aliases([alias(other, target)]) is True
    assert wire.aliases()[other] == target and wire.aliases(target) == {other: target}
    wire.put(other, (1, [1.0, 2.0], {"a": 1}))
    assert wire.ids(target) == wire.ids(other) == [1]
    assert wire.info(other)["points_count"] == wire.count(other) == 1
    assert wire.exists(other) is True
    wire.create_index(other, "a", "integer")
    wire.set_payload(other, {"payload": {"a": 2}, "points": [1]})
    assert wire.facet(other, {"key": "a"}) == [(2, 1)]
    assert wire.query(other, {"query": [1.0, 1.0]}) == [{"id": 1, "score": 3.0}]
    assert wire.query(other, {"query": 1, "lookup_from": {"collection": other}}) == []
    wire.patch(other, {"metadata": {"by": "alias"}})
    assert wire.info(target)["config"]["metadata"] == {"by": "alias"}
    assert other not in wire.collections()


def test_an_alias_is_moved_renamed_and_deleted(wire, make, fresh_name):
    first, second, old, new = make(2), make(2), fresh_name(), fresh_name()
    wire.change_aliases([alias(old, first)])
    wire.change_aliases([alias(old, second)])
    assert wire.aliases(first) == {} and wire.aliases(second) == {old: second}
    wire.change_aliases([{"rename_alias": {"old_alias_name": old, "new_alias_name": new}}])
    assert wire.aliases(second) == {new: second}
    wire.change_aliases([{"delete_alias": {"alias_name": new}}])
    assert wire.aliases(second) == {}
    with wire.refuses(not_found(f"Collection `{new}` doesn't exist!")):
        wire.count(new)


def test_actions_are_applied_in_order_and_all_or_none(wire, make, fresh_name):
    first, second, one, two = make(2), make(2), fresh_name(), fresh_name()
    wire.change_aliases([alias(one, first), {"rename_alias": {"old_alias_name": one, "new_alias_name": two}}, alias(one, second)])
    assert wire.aliases(first) == {two: first} and wire.aliases(second) == {one: second}
    for bad in (alias(fresh_name(), "nowhere"), {"rename_alias": {"old_alias_name": "nowhere", "new_alias_name": "x"}}):
        with wire.refuses(not_found(Contains(""))):
            wire.change_aliases([alias(one, first), bad])
        assert wire.aliases(second) == {one: second}


def test_a_target_must_exist_and_a_collection_keeps_its_name(wire, make, fresh_name):
    first, second, other = make(2), make(2), fresh_name()
    with wire.refuses(not_found("Collection `nowhere` doesn't exist!")):
        wire.change_aliases([alias(other, "nowhere")])
    with wire.refuses(exists(f"Collection `{second}` already exists!")):
        wire.change_aliases([alias(second, first)])
    wire.change_aliases([alias(other, first)])
    with wire.refuses(bad_input(Contains(other))):
        wire.create(other, {"vectors": DOT})
    wire.drop(first)
    assert other not in wire.aliases() and wire.create(other, {"vectors": DOT}) is True


# --- Shard keys ---


def test_shard_keys_are_created_used_and_deleted(wire, name):
    wire.create(name, {"vectors": DOT, "sharding_method": "custom"})
    assert parameters(wire, name)["sharding_method"] == "custom"
    place = f"/collections/{name}/shards"

    def add(key):
        in_grpc = pb.ShardKey(number=key) if isinstance(key, int) else pb.ShardKey(keyword=key)
        message = pb.CreateShardKeyRequest(collection_name=name, request=pb.CreateShardKey(shard_key=in_grpc))
        return wire.send_raw(rest=("PUT", place, {"shard_key": key}), grpc=("Collections/CreateShardKey", message))

    def keys():
        answer = wire.send_raw(rest=("GET", place), grpc=("Collections/ListShardKeys", pb.ListShardKeysRequest(collection_name=name)))
        if wire.transport == "rest":
            return [one["key"] for one in answer["shard_keys"]]
        return [getattr(one.key, one.key.WhichOneof("key")) for one in answer.shard_keys]

    assert keys() == []
    add("a")
    add(7)
    assert sorted(keys(), key=str) == [7, "a"]
    wire.upsert(name, {"points": [{"id": 1, "vector": [1.0, 1.0]}], "shard_key": "a"})
    wire.upsert(name, {"points": [{"id": 2, "vector": [1.0, 1.0]}], "shard_key": 7})
    assert [one["id"] for one in wire.scroll(name, {"shard_key": "a"})["points"]] == [1]
    assert [one["id"] for one in wire.scroll(name, {"shard_key": [7]})["points"]] == [2]
    assert [one["id"] for one in wire.scroll(name, {})["points"]] == [1, 2]
    assert wire.count(name, {"shard_key": 7}) == 1 and wire.count(name, {"shard_key": ["a", 7]}) == 2
    # Copies the points of key `a` that match the filter to key 7.
    for matching, found in [([3], [2]), ([1], [1, 2])]:
        only = pb.Filter(must=[pb.Condition(has_id=pb.HasIdCondition(has_id=[pb.PointId(num=matching[0])]))])
        keys_in_grpc = {"from_shard_key": pb.ShardKey(keyword="a"), "to_shard_key": pb.ShardKey(number=7)}
        copy = pb.UpdateCollectionClusterSetupRequest(collection_name=name, replicate_points=pb.ReplicatePoints(filter=only, **keys_in_grpc))
        body = {"replicate_points": {"from_shard_key": "a", "to_shard_key": 7, "filter": {"must": [{"has_id": matching}]}}}
        wire.send_raw(rest=("POST", f"/collections/{name}/cluster", body), grpc=("Collections/UpdateCollectionClusterSetup", copy))
        assert [one["id"] for one in wire.scroll(name, {"shard_key": 7})["points"]] == found
    message = pb.DeleteShardKeyRequest(collection_name=name, request=pb.DeleteShardKey(shard_key=pb.ShardKey(keyword="a")))
    wire.send_raw(rest=("POST", place + "/delete", {"shard_key": "a"}), grpc=("Collections/DeleteShardKey", message))
    assert keys() == [7] and wire.ids(name) == [1, 2]


STATES = ["Active", "Dead", "Partial", "Initializing", "Listener", "PartialSnapshot", "Recovery", "Resharding", "ReshardingScaleDown", "ActiveRead", "ManualRecovery"]


def test_a_key_is_active_at_once_whatever_its_initial_state(wire: Wire, name: str) -> None:
    wire.create(name, {"vectors": DOT, "sharding_method": "custom"})
    for at, state in enumerate(STATES):
        message = pb.CreateShardKey(shard_key=pb.ShardKey(keyword=state), initial_state=pb.ReplicaState.Value(state))
        wire.send_raw(
            rest=("PUT", f"/collections/{name}/shards", {"shard_key": state, "initial_state": state}),
            grpc=("Collections/CreateShardKey", pb.CreateShardKeyRequest(collection_name=name, request=message)),
        )
        wire.upsert(name, {"points": [{"id": at, "vector": [1.0, 1.0]}], "shard_key": state})
        assert wire.count(name, {"shard_key": state}) == 1
    shards = wire.send_raw(
        rest=("GET", f"/collections/{name}/cluster"),
        grpc=("Collections/CollectionClusterInfo", pb.CollectionClusterInfoRequest(collection_name=name)),
    )
    local = shards["local_shards"] if wire.transport == "rest" else shards.local_shards
    active = "Active" if wire.transport == "rest" else pb.ReplicaState.Active
    assert [one["state"] if wire.transport == "rest" else one.state for one in local] == [active] * len(STATES)


def test_points_need_a_key_only_with_custom_sharding(wire, make, name):
    wire.create(name, {"vectors": DOT, "sharding_method": "custom"})
    with wire.refuses(bad_input(Contains(""))):
        wire.put(name, (1, [1.0, 1.0]))
    with wire.refuses(bad_input(Contains(""))):
        wire.upsert(make(2), {"points": [{"id": 1, "vector": [1.0, 1.0]}], "shard_key": "a"})
