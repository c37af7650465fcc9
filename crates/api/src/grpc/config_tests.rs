//! Collection settings of requests, compared with the expected model or the exact error.

use std::time::Duration;

use serde_json::json;

use super::*;
use crate::grpc::call::times;
use crate::grpc::collection_info::{wire_from_hnsw, wire_from_params};
use crate::grpc::pb::value::Kind;
use crate::grpc::status::run;

fn read(wire: pb::CreateCollection) -> Result<CollectionConfig, String> {
    run(|errors| create(errors, wire, times())).map(|create| create.config)
}

fn single(params: pb::VectorParams) -> pb::CreateCollection {
    let vectors_config = Some(pb::VectorsConfig { config: Some(vectors_config::Config::Params(params)) });
    pb::CreateCollection { collection_name: "c".to_owned(), vectors_config, ..Default::default() }
}

fn params(size: u64, distance: pb::Distance) -> pb::VectorParams {
    pb::VectorParams { size, distance: distance as i32, ..Default::default() }
}

fn plain(vectors: VectorsConfig) -> CollectionConfig {
    CollectionConfig::new(vectors)
}

fn unnamed(dim: u64, metric: Metric) -> VectorsConfig {
    let params = VectorParams::new(dim, metric);
    VectorsConfig { is_single: true, by_name: BTreeMap::from([(String::new(), params)]) }
}

#[test]
fn collections_of_each_metric_and_without_vectors_are_read() {
    for (distance, metric) in [
        (pb::Distance::Cosine, Metric::Cosine),
        (pb::Distance::Euclid, Metric::Euclid),
        (pb::Distance::Dot, Metric::Dot),
        (pb::Distance::Manhattan, Metric::Manhattan),
    ] {
        assert_eq!(read(single(params(4, distance))), Ok(plain(unnamed(4, metric))));
    }
    let none = VectorsConfig { is_single: false, by_name: BTreeMap::new() };
    let wire = pb::CreateCollection { collection_name: "c".to_owned(), ..Default::default() };
    assert_eq!(read(wire), Ok(plain(none)));
}

#[test]
fn every_setting_is_read() {
    let hnsw = |m| pb::HnswConfigDiff {
        m: Some(m),
        ef_construct: Some(50),
        full_scan_threshold: Some(1),
        max_indexing_threads: Some(2),
        on_disk: Some(true),
        payload_m: Some(3),
        inline_storage: Some(true),
        memory: Some(pb::Memory::Cached as i32),
        indexing_algorithm: Some(pb::IndexingAlgorithm::Hnsw as i32),
        indexing_effort: Some(pb::IndexingEffort::XHigh as i32),
    };
    let want_hnsw = |m| HnswConfigDiff {
        m: Some(m),
        ef_construct: Some(50),
        full_scan_threshold: Some(1),
        max_indexing_threads: Some(2),
        on_disk: Some(true),
        payload_m: Some(3),
        inline_storage: Some(true),
        memory: Some(Memory::Cached),
        indexing_algorithm: Some(IndexingAlgorithm::Hnsw),
        indexing_effort: Some(IndexingEffort::XHigh),
    };
    let vector = pb::VectorParams {
        hnsw_config: Some(hnsw(8)),
        on_disk: Some(false),
        datatype: Some(pb::Datatype::Default as i32),
        ..params(2, pb::Distance::Dot)
    };
    let map = BTreeMap::from([("v".to_owned(), vector), (String::new(), params(3, pb::Distance::Cosine))]);
    let config = vectors_config::Config::ParamsMap(pb::VectorParamsMap { map });
    let threads = max_optimization_threads::Variant::Value(4);
    let wire = pb::CreateCollection {
        collection_name: "c".to_owned(),
        vectors_config: Some(pb::VectorsConfig { config: Some(config) }),
        hnsw_config: Some(hnsw(0)),
        wal_config: Some(pb::WalConfigDiff {
            wal_capacity_mb: Some(1),
            wal_segments_ahead: Some(2),
            wal_retain_closed: Some(3),
        }),
        optimizers_config: Some(pb::OptimizersConfigDiff {
            deleted_threshold: Some(0.5),
            vacuum_min_vector_number: Some(100),
            default_segment_number: Some(3),
            max_segment_size: Some(4),
            memmap_threshold: Some(5),
            indexing_threshold: Some(6),
            flush_interval_sec: Some(7),
            max_optimization_threads: Some(pb::MaxOptimizationThreads { variant: Some(threads) }),
            ..Default::default()
        }),
        shard_number: Some(2),
        replication_factor: Some(3),
        write_consistency_factor: Some(2),
        on_disk_payload: Some(false),
        sharding_method: Some(pb::ShardingMethod::Auto as i32),
        sparse_vectors_config: Some(pb::SparseVectorConfig::default()),
        strict_mode_config: Some(pb::StrictModeConfig { enabled: Some(false), ..Default::default() }),
        metadata: BTreeMap::from([("a".to_owned(), pb::Value { kind: Some(Kind::IntegerValue(1)) })]),
        timeout: Some(5),
        ..Default::default()
    };
    let vector = VectorParams { hnsw: Some(want_hnsw(8)), on_disk: Some(false), ..VectorParams::new(2, Metric::Dot) };
    let other = VectorParams::new(3, Metric::Cosine);
    let vectors =
        VectorsConfig { is_single: false, by_name: BTreeMap::from([("v".to_owned(), vector), (String::new(), other)]) };
    let want = CollectionConfig {
        shard_number: 2,
        replication_factor: 3,
        write_consistency_factor: 2,
        read_fan_out_factor: None,
        on_disk_payload: false,
        hnsw: want_hnsw(0),
        optimizers: OptimizersConfigDiff {
            deleted_threshold: Some(0.5),
            vacuum_min_vector_number: Some(100),
            default_segment_number: Some(3),
            max_segment_size: Some(4),
            memmap_threshold: Some(5),
            indexing_threshold: Some(6),
            flush_interval_sec: Some(7),
            max_optimization_threads: Some(4),
            prevent_unoptimized: None,
        },
        wal: WalConfigDiff { wal_capacity_mb: Some(1), wal_segments_ahead: Some(2), wal_retain_closed: Some(3) },
        metadata: Some(Payload(json!({"a": 1}).as_object().unwrap().clone())),
        strict_mode: Some(StrictModeConfig { enabled: Some(false), ..StrictModeConfig::default() }),
        sharding_method: Some(ShardingMethod::Auto),
        ..CollectionConfig::new(vectors)
    };
    let times = times();
    let read = run(|errors| create(errors, wire, times)).unwrap();
    assert_eq!(read.config, want);
    assert_eq!(read.name.as_str(), "c");
    assert_eq!(read.deadline, Some(times.started + Duration::from_secs(5)));
}

#[test]
fn invalid_settings_are_refused() {
    let invalid = |text: &str| Err(format!("Validation error in body: [{text}]"));
    for size in [0, 65_537] {
        let text = format!("vectors.size: value {size} invalid, must be from 1 to 65536");
        assert_eq!(read(single(params(size, pb::Distance::Dot))), invalid(&text));
    }
    let unknown = "vectors_config.params.distance: must be specified";
    assert_eq!(read(single(params(4, pb::Distance::UnknownDistance))), invalid(unknown));
    let bad = pb::VectorParams { size: 4, distance: 9, ..Default::default() };
    assert_eq!(read(single(bad)), invalid("vectors_config.params.distance: value 9 invalid, unknown"));
    let pinned = pb::VectorParams { memory: Some(pb::Memory::Pinned as i32), ..params(4, pb::Distance::Dot) };
    assert_eq!(read(single(pinned)), invalid("vectors_config.params.memory: `pinned` is not supported"));
    for name in ["", "a/b"] {
        let wire = pb::CreateCollection { collection_name: name.to_owned(), ..single(params(4, pb::Distance::Dot)) };
        let error = read(wire).unwrap_err();
        assert!(error.starts_with("Validation error in body: [collection_name: "), "{error}");
    }
    let good = || single(params(4, pb::Distance::Dot));
    let numbers = [
        (pb::CreateCollection { shard_number: Some(0), ..good() }, "shard_number"),
        (pb::CreateCollection { replication_factor: Some(0), ..good() }, "replication_factor"),
        (pb::CreateCollection { write_consistency_factor: Some(0), ..good() }, "write_consistency_factor"),
        (pb::CreateCollection { timeout: Some(0), ..good() }, "timeout"),
    ];
    for (wire, path) in numbers {
        let error = read(wire).unwrap_err();
        assert!(error.starts_with(&format!("Validation error in body: [{path}: value 0 invalid")), "{error}");
    }
}

#[test]
fn memory_placement_is_shown_and_changed() {
    let kept = |memory: pb::Memory| Some(memory as i32);
    let wire = pb::CreateCollection {
        hnsw_config: Some(pb::HnswConfigDiff { memory: kept(pb::Memory::Cold), ..Default::default() }),
        payload: Some(pb::PayloadStorageParams { memory: kept(pb::Memory::Cached) }),
        id_tracker: Some(pb::IdTrackerParams { memory: kept(pb::Memory::Pinned) }),
        sparse_vectors_config: Some(pb::SparseVectorConfig {
            map: [("s".to_owned(), pb::SparseVectorParams::default())].into(),
        }),
        ..single(params(4, pb::Distance::Dot))
    };
    let mut config = read(wire).unwrap();
    assert_eq!(wire_from_hnsw(config.hnsw).memory, kept(pb::Memory::Cold));
    let shown = wire_from_params(config.clone());
    assert_eq!(shown.payload.unwrap().memory, kept(pb::Memory::Cached));
    assert_eq!(shown.id_tracker.unwrap().memory, kept(pb::Memory::Pinned));
    let index = pb::SparseIndexConfig { memory: kept(pb::Memory::Pinned), ..Default::default() };
    let sparse = pb::SparseVectorParams { index: Some(index), modifier: Some(pb::Modifier::Idf as i32) };
    let wire = pb::UpdateCollection {
        collection_name: "c".to_owned(),
        params: Some(pb::CollectionParamsDiff {
            payload: Some(pb::PayloadStorageParams { memory: kept(pb::Memory::Cold) }),
            read_fan_out_delay_ms: Some(7),
            ..Default::default()
        }),
        sparse_vectors_config: Some(pb::SparseVectorConfig { map: [("s".to_owned(), sparse)].into() }),
        ..Default::default()
    };
    config.apply(&run(|errors| update(errors, wire, times())).unwrap().diff);
    let shown = wire_from_params(config);
    assert_eq!((shown.payload.unwrap().memory, shown.read_fan_out_delay_ms), (kept(pb::Memory::Cold), Some(7)));
    assert_eq!(shown.sparse_vectors_config.unwrap().map["s"], sparse);
    let payload = Some(pb::PayloadStorageParams { memory: kept(pb::Memory::Pinned) });
    let refused = read(pb::CreateCollection { payload, ..single(params(4, pb::Distance::Dot)) }).unwrap_err();
    assert!(refused.contains("payload.memory: `pinned` is not supported for payload storage"), "{refused}");
}

#[test]
fn a_new_vector_is_read() {
    let read = |name: &str, vector_config| {
        let (collection_name, vector_name) = ("c".to_owned(), name.to_owned());
        let wire = pb::CreateVectorNameRequest { collection_name, vector_name, vector_config, ..Default::default() };
        run(|errors| create_vector(errors, wire, times())).map(|create| create.vector)
    };
    let dense = |size| pb::DenseVectorCreationConfig {
        size,
        distance: pb::Distance::Cosine as i32,
        multivector_config: Some(pb::MultiVectorConfig::default()),
        datatype: Some(pb::Datatype::Float16 as i32),
    };
    let want =
        VectorParams { is_multi: true, datatype: Some(Datatype::Float16), ..VectorParams::new(3, Metric::Cosine) };
    assert_eq!(read("v", Some(VectorConfig::DenseConfig(dense(3)))), Ok(NewVector::Dense(want)));
    let sparse = pb::SparseVectorCreationConfig { modifier: Some(pb::Modifier::Idf as i32), datatype: None };
    let want = SparseVectorParams { modifier: Some(Modifier::Idf), index: None };
    assert_eq!(read("s", Some(VectorConfig::SparseConfig(sparse))), Ok(NewVector::Sparse(want)));
    assert!(read("v", None).unwrap_err().contains("vector_config"));
    let refused = read("v", Some(VectorConfig::DenseConfig(dense(0)))).unwrap_err();
    assert!(refused.contains("dense_config.size: value 0 invalid, must be from 1 to 65536"), "{refused}");
    assert!(read("", Some(VectorConfig::SparseConfig(sparse))).unwrap_err().contains("name cannot be empty"));
}

#[test]
fn a_change_of_settings_is_read() {
    let change = pb::VectorParamsDiff {
        hnsw_config: Some(pb::HnswConfigDiff { m: Some(4), ..Default::default() }),
        on_disk: Some(true),
        ..Default::default()
    };
    let map = BTreeMap::from([(String::new(), change)]);
    let config = vectors_config_diff::Config::ParamsMap(pb::VectorParamsDiffMap { map });
    let wire = pb::UpdateCollection {
        collection_name: "c".to_owned(),
        vectors_config: Some(pb::VectorsConfigDiff { config: Some(config) }),
        params: Some(pb::CollectionParamsDiff {
            replication_factor: Some(2),
            write_consistency_factor: Some(1),
            on_disk_payload: Some(false),
            read_fan_out_factor: Some(3),
            ..Default::default()
        }),
        metadata: BTreeMap::from([("a".to_owned(), pb::Value { kind: None })]),
        ..Default::default()
    };
    let vector = VectorParamsDiff {
        hnsw: HnswConfigDiff { m: Some(4), ..HnswConfigDiff::default() },
        on_disk: Some(true),
        ..Default::default()
    };
    let want = CollectionConfigDiff {
        vectors: BTreeMap::from([(String::new(), vector)]),
        replication_factor: Some(2),
        write_consistency_factor: Some(1),
        read_fan_out_factor: Some(3),
        on_disk_payload: Some(false),
        metadata: Some(Payload(json!({"a": null}).as_object().unwrap().clone())),
        ..CollectionConfigDiff::default()
    };
    let times = times();
    let read = run(|errors| update(errors, wire, times)).unwrap();
    assert_eq!((read.collection.as_str(), read.diff, read.deadline), ("c", want, times.default_deadline));
    let params = Some(pb::CollectionParamsDiff { replication_factor: Some(0), ..Default::default() });
    let wire = pb::UpdateCollection { params, ..Default::default() };
    assert_eq!(
        run(|errors| update(errors, wire, times)).unwrap_err(),
        "Validation error in body: [params.replication_factor: value 0 invalid, must be 1 or larger]"
    );
}
