//! The two formats of commands and of the stored state.

use proptest::option::of;
use proptest::prelude::*;
use quiver_model::collection::{
    CollectionConfig, CollectionConfigDiff, CollectionName, Datatype, HnswConfigDiff, Memory, NewVector,
    OptimizersConfigDiff, QuantizationChange, QuantizationConfig, ShardingMethod, SparseVectorParams, StrictModeConfig,
    VectorParams, VectorParamsDiff, VectorsConfig, WalConfigDiff,
};
use quiver_model::datetime::Timestamp;
use quiver_model::field_index::{FieldIndexKind, FieldIndexSchema, PlacementParams};
use quiver_model::{Metric, Payload, VectorName};
use serde_json::{Map, Value, json};

use super::*;
use crate::{Layout, LayoutCommand};

// Taken from tests/compat/format-1.tar.zst: bytes that the first version wrote.

/// Three collections and an alias.
const STATE: &str = "\
    0103046b657973046b6579730101000401000000000000010101000001000000000000000000000000000000000000000000000000000101\
    00000204050201056e6f72746801040105736f757468010500040009fcaab8a39cc0b10600056e616d6564056e616d656400040562797465\
    7306030000010200000003646f7408010000010100000003666172280201010800000000000000010100000102010100000000046c617465\
    040000000001000001010100000100000000000000000000000000000000000000000000010102626d010100010001ae47e17a14aeef3f00\
    0001010101f4030000000000000000000000000000000000000001057061727473020200046e616d65000000000000000000010300000300\
    0690f0b5a39cc0b1060005706c61696e05706c61696e01010018000000000000000201010000010000000000000000000000000000000000\
    0000000001157b226d616465206279223a2273656564203131227d00000000090567726f7570000000000000000000066e756d6265720001\
    0000000000000000046f70656e000500000000000005706c6163650003000000000000057072696365000200000000000004746167730000\
    0000000000000004746578740004010001010001020000000000010000000000037569640007000000000000047768656e00060000000000\
    00000201020000010003e8b5b4a39cc0b10600010763757272656e7405706c61696e06";

/// Creates one of the collections.
const COMMAND: &str = "\
    0100056e616d6564000405627974657306030000010200000003646f74080100000101000000036661722802010108000000000000000101\
    00000102010100000000046c617465040000000001000001010100000100000000000000000000000000000000000000000000010102626d\
    010100010001ae47e17a14aeef3f000001010101f40300000000000000000000000000000000000000000090f0b5a39cc0b106";

fn bytes_of(hex: &str) -> Vec<u8> {
    let digits: Vec<u8> = hex.chars().map(|digit| digit.to_digit(16).unwrap() as u8).collect();
    digits.chunks(2).map(|pair| (pair[0] << 4) | pair[1]).collect()
}

fn in_format_2(value: &impl Serialize) -> Vec<u8> {
    [vec![FORMAT_2], serde_json::to_vec(value).unwrap()].concat()
}

fn read<T: DeserializeOwned>(bytes: &[u8]) -> T {
    decode(bytes, "a test").unwrap()
}

#[test]
fn what_the_first_version_wrote_is_read_and_written_again() {
    let state: MetaState = read(&bytes_of(STATE));
    let names: Vec<&str> = state.collections().map(|collection| collection.name.as_str()).collect();
    assert_eq!(
        (names.as_slice(), state.aliases().next()),
        (["keys", "named", "plain"].as_slice(), Some(("current", "plain")))
    );
    let named = &state.collection("named").unwrap().config;
    let far = VectorParams {
        hnsw: Some(HnswConfigDiff { m: Some(8), ..Default::default() }),
        on_disk: Some(true),
        quantization: Some(serde_json::from_value(json!({"binary": {"always_ram": true}})).unwrap()),
        ..VectorParams::new(40, Metric::Euclid)
    };
    assert_eq!(named.vectors.by_name["far"], far);
    assert_eq!(named.strict_mode.as_ref().unwrap().max_query_limit, Some(500));
    assert_eq!(encode(&state).unwrap(), bytes_of(STATE));
    assert_eq!(read::<MetaState>(&in_format_2(&state)), state);
    let command: MetaCommand = read(&bytes_of(COMMAND));
    assert_eq!(command.encode().unwrap(), bytes_of(COMMAND));
}

#[test]
fn the_first_version_reads_the_list_of_nodes_but_for_those_that_came_back() {
    let mut state = MetaState::default();
    // Node 2 takes the address of node 1, which comes back.
    for (id, place) in [(1, 1), (2, 1), (1, 2)] {
        let join = LayoutCommand::Join { id, address: format!("node-{place}:6335"), zone: None };
        state.apply(id, MetaCommand::Layout(join)).unwrap();
    }
    let layout = &**state.layout();
    assert!(layout.was_lost(1));
    let bytes = encode(layout).unwrap();
    assert_eq!((bytes[0], read::<Layout>(&bytes)), (FORMAT_1, layout.clone()));
    assert_eq!(read::<Layout>(&in_format_2(layout)), *layout);
    let (first, [1, 1]) = bytes.split_at(bytes.len() - 2) else { panic!("it does not end with a set of one node") };
    let first: Layout = read(first);
    assert!(!first.was_lost(1) && first.nodes() == layout.nodes());
}

#[test]
fn data_format_2_begins_with_an_entry_that_released_versions_refuse_as_too_new() {
    let bytes = MetaCommand::RaiseDataFormat.encode().unwrap();
    assert_eq!(bytes, b"\x03\"RaiseDataFormat\"");
    assert_eq!(MetaCommand::decode(&bytes).unwrap(), MetaCommand::RaiseDataFormat);
}

#[test]
fn data_format_3_begins_with_an_entry_that_released_versions_refuse_as_too_new() {
    let bytes = MetaCommand::RaiseDataFormatTo3.encode().unwrap();
    assert_eq!(bytes, b"\x04\"RaiseDataFormatTo3\"");
    let mut state = MetaState::default();
    state.apply(1, MetaCommand::decode(&bytes).unwrap()).unwrap();
    // A node may have proposed this before it knew of the later format.
    state.apply(2, MetaCommand::RaiseDataFormat).unwrap();
    assert_eq!(state.data_format(), 3);
}

#[test]
fn a_tenant_filter_needs_data_format_3_and_tuning_can_be_left_out_for_earlier_versions() {
    let update = |settings: Value| {
        let mut diff = json!({"vectors": {}, "sparse_vectors": {}, "hnsw_config": {}, "optimizers_config": {}});
        diff.as_object_mut().unwrap().extend(settings.as_object().unwrap().clone());
        MetaCommand::UpdateCollection { name: "c".to_owned(), diff: serde_json::from_value(diff).unwrap() }
    };
    let mut restricting = update(json!({"strict_mode_config": {"enabled": false, "require_tenant_filter": true}}));
    assert!(restricting.remove_tuning_of_data_format_3().is_empty());
    assert_eq!(restricting.needed_data_format(), Some((3, "`require_tenant_filter`")));
    check(&restricting, false);
    for (name, settings) in [
        ("indexing_effort", json!({"vectors": {"v": {"hnsw_config": {"indexing_effort": "xhigh"}}}})),
        ("indexing_algorithm", json!({"hnsw_config": {"indexing_algorithm": "hnsw"}})),
        ("prevent_unoptimized", json!({"optimizers_config": {"prevent_unoptimized": true}})),
        ("max_resident_memory_percent", json!({"strict_mode_config": {"max_resident_memory_percent": 50}})),
        ("require_tenant_filter", json!({"strict_mode_config": {"require_tenant_filter": false}})),
    ] {
        let mut tuning = update(settings);
        assert_eq!(tuning.needed_data_format(), None);
        check(&tuning, false);
        assert_eq!(tuning.remove_tuning_of_data_format_3(), [name].into());
        check(&tuning, true);
    }
}

#[test]
fn a_command_that_the_first_version_lacks_is_not_in_its_format() {
    check(&MetaCommand::RenameCollection { from: "a".to_owned(), to: "b".to_owned() }, false);
}

#[test]
fn a_format_of_a_later_version_is_refused() {
    let refused = decode::<MetaState>(&[7, 0], "a test").unwrap_err();
    assert!(matches!(refused, StorageError::FormatVersion { found: 7, supported: 6, .. }), "{refused}");
    assert!(matches!(decode::<MetaState>(&[0, 0], "a test"), Err(StorageError::Damaged { .. })));
}

#[test]
fn settings_of_later_versions_are_kept_and_changed() {
    let name = CollectionName::new("c").unwrap();
    let later = json!({
        "vectors": {"size": 4, "distance": "Dot", "rotation": {"seed": 7}},
        "shard_number": 1, "replication_factor": 1, "write_consistency_factor": 1, "on_disk_payload": true,
        "hnsw_config": {}, "optimizers_config": {}, "wal_config": {}, "field_indexes": {}, "dropped_vectors": {},
        "ttl_s": 60,
    });
    let config: CollectionConfig = serde_json::from_value(later).unwrap();
    let create = MetaCommand::CreateCollection { name, config, created_at: Timestamp(5) };
    assert!(!create.is_in_format_1());
    let mut state = MetaState::default();
    state.apply(1, read(&create.encode().unwrap())).unwrap();
    let diff = json!({
        "vectors": {"": {"on_disk": true, "rotation": {"seed": 8}}}, "sparse_vectors": {}, "hnsw_config": {},
        "optimizers_config": {}, "ttl_s": null, "tier": "cold",
    });
    let diff: CollectionConfigDiff = serde_json::from_value(diff).unwrap();
    let update = MetaCommand::UpdateCollection { name: "c".to_owned(), diff };
    assert!(!update.is_in_format_1());
    state.apply(2, read(&update.encode().unwrap())).unwrap();
    let state: MetaState = read(&encode(&state).unwrap());
    let config = serde_json::to_value(&state.collection("c").unwrap().config).unwrap();
    assert_eq!((&config["ttl_s"], &config["tier"]), (&json!(60), &json!("cold")));
    let vector = json!({"size": 4, "distance": "Dot", "on_disk": true, "rotation": {"seed": 8}});
    assert_eq!(config["vectors"], vector);
}

/// Some of these settings, which only a later version knows, or none.
fn other() -> impl Strategy<Value = Map<String, Value>> {
    let later = json!({"later": {"a": [1, null, 0.1]}}).as_object().cloned().unwrap();
    prop_oneof![4 => Just(Map::new()), 1 => Just(later)]
}

fn memory() -> impl Strategy<Value = Option<Memory>> {
    of(prop::sample::select(vec![Memory::Cold, Memory::Cached, Memory::Pinned]))
}

fn datatype() -> impl Strategy<Value = Option<Datatype>> {
    use Datatype::{Float16, Float32, Turbo4, Turbo8, Turbo16, Uint8};
    of(prop::sample::select(vec![Float32, Float32, Float16, Float16, Uint8, Uint8, Turbo4, Turbo8, Turbo16]))
}

prop_compose! {
    fn hnsw()(m in of(any::<u64>()), ef_construct in of(any::<u64>()), full_scan_threshold in of(any::<u64>()),
              on_disk in of(any::<bool>()), inline_storage in of(any::<bool>()), memory in memory()) -> HnswConfigDiff {
        HnswConfigDiff { m, ef_construct, full_scan_threshold, on_disk, inline_storage, memory, ..Default::default() }
    }
}

fn quantization() -> impl Strategy<Value = QuantizationConfig> {
    let configs = [
        json!({"scalar": {"type": "int8", "quantile": 0.99, "always_ram": true}}),
        json!({"product": {"compression": "x16", "memory": "cold"}}),
        json!({"binary": {"encoding": "one_and_half_bits", "query_encoding": "scalar4bits"}}),
        json!({"turbo": {"bits": "bits1_5", "always_ram": false}}),
    ];
    prop::sample::select(configs.map(|config| serde_json::from_value::<QuantizationConfig>(config).unwrap()).to_vec())
}

prop_compose! {
    fn vector()(dim in 1..65_537_u64, metric in prop::sample::select(vec![Metric::Cosine, Metric::Manhattan]),
                hnsw in of(hnsw()), on_disk in of(any::<bool>()), datatype in datatype(), is_multi in any::<bool>(),
                quantization in of(quantization()), memory in memory(), other in other()) -> VectorParams {
        VectorParams { dim, metric, hnsw, on_disk, datatype, is_multi, quantization, memory, other }
    }
}

fn vectors() -> impl Strategy<Value = VectorsConfig> {
    let single =
        vector().prop_map(|params| VectorsConfig { is_single: true, by_name: [(VectorName::new(), params)].into() });
    // With the names of a vector's own settings.
    let name = prop::sample::select(vec!["", "size", "distance", "v"]).prop_map(str::to_owned);
    let named = prop::collection::btree_map(name, vector(), 0..3);
    prop_oneof![single, named.prop_map(|by_name| VectorsConfig { is_single: false, by_name })]
}

fn strict_mode() -> impl Strategy<Value = StrictModeConfig> {
    let limits = json!({
        "enabled": true, "search_max_oversampling": 1.9, "max_points_count": u64::MAX,
        "multivector_config": {"m": {"max_vectors": 5}, "n": {}}, "sparse_config": {"s": {"max_length": 4}},
    });
    prop::sample::select(vec![StrictModeConfig::default(), serde_json::from_value(limits).unwrap()])
}

fn metadata() -> impl Strategy<Value = Payload> {
    let members = json!({"a": {"b": [1, 1.0, null, u64::MAX]}}).as_object().cloned().unwrap();
    prop::sample::select(vec![Payload::default(), Payload(members)])
}

prop_compose! {
    fn config()(vectors in vectors(), payload_memory in memory(), hnsw in hnsw(), deleted_threshold in of(0.0..1.0_f64),
                max_optimization_threads in of(any::<u64>()), wal_capacity_mb in of(any::<u64>()), metadata in of(metadata()),
                datatype in datatype(), quantization in of(quantization()), strict_mode in of(strict_mode()),
                is_custom in any::<bool>(), other in other()) -> CollectionConfig {
        let sparse = json!({"modifier": "idf", "index": {"datatype": datatype, "memory": "pinned"}});
        let sparse: SparseVectorParams = serde_json::from_value(sparse).unwrap();
        let placement = PlacementParams { is_tenant: Some(true), memory: payload_memory, ..Default::default() };
        let schema = FieldIndexSchema { kind: FieldIndexKind::Uuid, is_object: true, placement };
        CollectionConfig {
            payload_memory,
            hnsw,
            optimizers: OptimizersConfigDiff { deleted_threshold, max_optimization_threads, ..Default::default() },
            wal: WalConfigDiff { wal_capacity_mb, ..Default::default() },
            metadata,
            sparse_vectors: Some([("s".to_owned(), sparse)].into()),
            quantization,
            strict_mode,
            sharding_method: is_custom.then_some(ShardingMethod::Custom),
            field_indexes: [(r#"a."b.c"[].d"#.parse().unwrap(), schema)].into(),
            dropped_vectors: [("old".to_owned(), 2)].into(),
            other,
            ..CollectionConfig::new(vectors)
        }
    }
}

/// Whether format 1 has all settings of the vectors.
fn has_first(datatype: Option<Datatype>, other: &Map<String, Value>) -> bool {
    datatype.is_none_or(Datatype::supports_sparse) && other.is_empty()
}

fn check<T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug>(value: &T, is_format_1: bool) {
    let bytes = encode(value).unwrap();
    assert_eq!(bytes[0], if is_format_1 { FORMAT_1 } else { FORMAT_2 }, "{value:?}");
    assert_eq!(read::<T>(&bytes), *value);
    assert_eq!(read::<T>(&in_format_2(value)), *value);
}

proptest! {
    #[test]
    fn every_configuration_survives_and_the_first_version_reads_what_it_can(config in config()) {
        let sparse = config.sparse_vectors.iter().flatten().map(|(_, params)| has_first(params.datatype(), &Map::new()));
        let dense = config.vectors.by_name.values().map(|params| has_first(params.datatype, &params.other));
        let is_format_1 = sparse.chain(dense).all(|has_first| has_first) && config.other.is_empty();
        let name = CollectionName::new("c").unwrap();
        let create = MetaCommand::CreateCollection { name, config, created_at: Timestamp(-5) };
        check(&create, is_format_1);
        let mut state = MetaState::default();
        state.apply(1, create).unwrap();
        check(&state, is_format_1);
    }

    #[test]
    fn every_change_survives(
        vector in vector(), change in of(of(quantization())), strict_mode in of(strict_mode()),
        metadata in of(metadata()), other in other(),
    ) {
        let quantization = change.map(|new| new.map_or(QuantizationChange::Disabled(Default::default()), QuantizationChange::Set));
        let hnsw = vector.hnsw.unwrap_or_default();
        let changed = VectorParamsDiff {
            hnsw, on_disk: vector.on_disk, quantization: quantization.clone(), memory: vector.memory, other: Map::new(),
        };
        let diff = CollectionConfigDiff {
            vectors: [("v".to_owned(), changed)].into(),
            hnsw,
            replication_factor: Some(3),
            metadata,
            strict_mode,
            quantization,
            other: other.clone(),
            ..Default::default()
        };
        check(&MetaCommand::UpdateCollection { name: "c".to_owned(), diff }, other.is_empty());
        let is_format_1 = has_first(vector.datatype, &vector.other);
        let (collection, name) = ("c".to_owned(), "v".to_owned());
        check(&MetaCommand::CreateVector { collection, name, vector: NewVector::Dense(vector) }, is_format_1);
    }
}
