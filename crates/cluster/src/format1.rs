//! Settings as the first version writes and reads them: in `postcard` for the commands and the state of the `meta` group, in
//! JSON for the headers of snapshots. Frozen.
//!
//! Each type stands for the model's type of its name and lists that one's fields as they were, in their order. `serde` needs
//! all fields of the model to be listed. So a setting that is added there is listed here, too, the way of
//! `VectorParams::other`, and a variant the way of `Datatype::Turbo4`: it cannot be written in this format, and a newer
//! one is used.

use std::collections::BTreeMap;

use quiver_model::field_index::{self, FieldIndexKind};
use quiver_model::vector::Incarnation;
use quiver_model::{Path, Payload, VectorName, collection as now};
use serde::de::DeserializeOwned;
use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Map, Value};

/// A type that has a form in format 1.
pub trait Format1: Sized {
    /// Fails if the value has settings that format 1 lacks.
    fn write<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error>;
    fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error>;
}

/// For fields that are always in format 1.
pub mod always {
    use super::{Deserializer, Format1, Serializer};

    pub fn serialize<T: Format1, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
        value.write(serializer)
    }

    pub fn deserialize<'de, T: Format1, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
        T::read(deserializer)
    }
}

/// For fields that are in format 1 in `postcard`, and as they are in JSON.
pub(crate) mod in_postcard {
    use super::{Deserialize, Deserializer, Format1, Serialize, Serializer};

    pub(crate) fn serialize<T: Format1 + Serialize, S: Serializer>(
        value: &T,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() { value.serialize(serializer) } else { value.write(serializer) }
    }

    pub(crate) fn deserialize<'de, T: Format1 + Deserialize<'de>, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<T, D::Error> {
        if deserializer.is_human_readable() { T::deserialize(deserializer) } else { T::read(deserializer) }
    }
}

/// A value that `serde` writes and reads in format 1.
struct InFormat1<T>(T);

impl<T: Format1> Serialize for InFormat1<&T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.write(serializer)
    }
}

impl<'de, T: Format1> Deserialize<'de> for InFormat1<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        T::read(deserializer).map(InFormat1)
    }
}

impl<T: Format1> Format1 for Option<T> {
    fn write<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.as_ref().map(InFormat1).serialize(serializer)
    }

    fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Option::<InFormat1<T>>::deserialize(deserializer)?.map(|InFormat1(value)| value))
    }
}

impl<K: Ord + Serialize + DeserializeOwned, T: Format1> Format1 for BTreeMap<K, T> {
    fn write<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter().map(|(key, value)| (key, InFormat1(value))))
    }

    fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let map = BTreeMap::<K, InFormat1<T>>::deserialize(deserializer)?;
        Ok(map.into_iter().map(|(key, InFormat1(value))| (key, value)).collect())
    }
}

/// A setting that format 1 lacks.
fn lacking<T, S: Serializer>(_: &T, _: S) -> Result<S::Ok, S::Error> {
    Err(S::Error::custom("format 1 lacks a setting"))
}

/// For a field of a command that format 1 lacks.
pub(crate) fn in_json_only<T: Serialize, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
    if serializer.is_human_readable() { value.serialize(serializer) } else { lacking(value, serializer) }
}

/// For a field that is not in `postcard` at all.
pub(crate) fn none_in_postcard<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    if deserializer.is_human_readable() { Option::deserialize(deserializer) } else { Ok(None) }
}

macro_rules! format1 {
    ($($of:ty => $form:ident,)*) => {$(
        impl Format1 for $of {
            fn write<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                $form::serialize(self, serializer)
            }

            fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                $form::deserialize(deserializer)
            }
        }
    )*};
}

format1! {
    now::CollectionConfig => CollectionConfig,
    now::CollectionConfigDiff => CollectionConfigDiff,
    now::VectorsConfig => VectorsConfig,
    now::VectorParams => VectorParams,
    now::VectorParamsDiff => VectorParamsDiff,
    now::NewVector => NewVector,
    now::SparseVectorParams => SparseVectorParams,
    now::SparseIndexParams => SparseIndexParams,
    now::HnswConfigDiff => HnswConfigDiff,
    now::OptimizersConfigDiff => OptimizersConfigDiff,
    now::WalConfigDiff => WalConfigDiff,
    now::QuantizationConfig => QuantizationConfig,
    now::QuantizationChange => QuantizationChange,
    now::ScalarQuantization => ScalarQuantization,
    now::ProductQuantization => ProductQuantization,
    now::BinaryQuantization => BinaryQuantization,
    now::TurboQuantization => TurboQuantization,
    now::StrictModeConfig => StrictModeConfig,
    now::StrictModeMultivectorConfig => StrictModeMultivectorConfig,
    now::StrictModeSparseConfig => StrictModeSparseConfig,
    field_index::FieldIndexSchema => FieldIndexSchema,
    field_index::PlacementParams => PlacementParams,
    quiver_model::Metric => Metric,
    now::Datatype => Datatype,
    now::Memory => Memory,
    now::Modifier => Modifier,
    now::ShardingMethod => ShardingMethod,
    now::CompressionRatio => CompressionRatio,
    now::BinaryEncoding => BinaryEncoding,
    now::BinaryQueryEncoding => BinaryQueryEncoding,
    now::TurboBits => TurboBits,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "now::CollectionConfig")]
struct CollectionConfig {
    #[serde(with = "always")]
    vectors: now::VectorsConfig,
    shard_number: u32,
    replication_factor: u32,
    write_consistency_factor: u32,
    read_fan_out_factor: Option<u32>,
    read_fan_out_delay_ms: Option<u64>,
    on_disk_payload: bool,
    #[serde(with = "always")]
    payload_memory: Option<now::Memory>,
    #[serde(with = "always")]
    id_tracker_memory: Option<now::Memory>,
    #[serde(with = "always")]
    hnsw: now::HnswConfigDiff,
    #[serde(with = "always")]
    optimizers: now::OptimizersConfigDiff,
    #[serde(with = "always")]
    wal: now::WalConfigDiff,
    metadata: Option<Payload>,
    #[serde(with = "always")]
    sparse_vectors: Option<BTreeMap<VectorName, now::SparseVectorParams>>,
    #[serde(with = "always")]
    quantization: Option<now::QuantizationConfig>,
    #[serde(with = "always")]
    strict_mode: Option<now::StrictModeConfig>,
    #[serde(with = "always")]
    sharding_method: Option<now::ShardingMethod>,
    #[serde(with = "always")]
    field_indexes: BTreeMap<Path, field_index::FieldIndexSchema>,
    dropped_vectors: BTreeMap<VectorName, Incarnation>,
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none", serialize_with = "lacking")]
    expiry: Option<now::Expiry>,
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none", serialize_with = "lacking")]
    rescoring_strategy: Option<now::RescoringStrategy>,
    #[serde(skip_deserializing, skip_serializing_if = "Map::is_empty", serialize_with = "lacking")]
    other: Map<String, Value>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "now::CollectionConfigDiff")]
struct CollectionConfigDiff {
    #[serde(with = "always")]
    vectors: BTreeMap<VectorName, now::VectorParamsDiff>,
    #[serde(with = "always")]
    sparse_vectors: BTreeMap<VectorName, now::SparseVectorParams>,
    #[serde(with = "always")]
    hnsw: now::HnswConfigDiff,
    #[serde(with = "always")]
    optimizers: now::OptimizersConfigDiff,
    replication_factor: Option<u32>,
    write_consistency_factor: Option<u32>,
    read_fan_out_factor: Option<u32>,
    read_fan_out_delay_ms: Option<u64>,
    on_disk_payload: Option<bool>,
    #[serde(with = "always")]
    payload_memory: Option<now::Memory>,
    #[serde(with = "always")]
    id_tracker_memory: Option<now::Memory>,
    metadata: Option<Payload>,
    #[serde(with = "always")]
    strict_mode: Option<now::StrictModeConfig>,
    #[serde(with = "always")]
    quantization: Option<now::QuantizationChange>,
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none", serialize_with = "lacking")]
    expiry: Option<now::Expiry>,
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none", serialize_with = "lacking")]
    rescoring_strategy: Option<now::RescoringStrategy>,
    #[serde(skip_deserializing, skip_serializing_if = "Map::is_empty", serialize_with = "lacking")]
    other: Map<String, Value>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "now::VectorsConfig")]
struct VectorsConfig {
    is_single: bool,
    #[serde(with = "always")]
    by_name: BTreeMap<VectorName, now::VectorParams>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "now::VectorParams")]
struct VectorParams {
    dim: u64,
    #[serde(with = "always")]
    metric: quiver_model::Metric,
    #[serde(with = "always")]
    hnsw: Option<now::HnswConfigDiff>,
    on_disk: Option<bool>,
    #[serde(with = "always")]
    datatype: Option<now::Datatype>,
    is_multi: bool,
    #[serde(with = "always")]
    quantization: Option<now::QuantizationConfig>,
    #[serde(with = "always")]
    memory: Option<now::Memory>,
    #[serde(skip_deserializing, skip_serializing_if = "Map::is_empty", serialize_with = "lacking")]
    other: Map<String, Value>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "now::VectorParamsDiff")]
struct VectorParamsDiff {
    #[serde(with = "always")]
    hnsw: now::HnswConfigDiff,
    on_disk: Option<bool>,
    #[serde(with = "always")]
    quantization: Option<now::QuantizationChange>,
    #[serde(with = "always")]
    memory: Option<now::Memory>,
    #[serde(skip_deserializing, skip_serializing_if = "Map::is_empty", serialize_with = "lacking")]
    other: Map<String, Value>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "now::NewVector")]
enum NewVector {
    Dense(#[serde(with = "always")] now::VectorParams),
    Sparse(#[serde(with = "always")] now::SparseVectorParams),
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "now::SparseVectorParams")]
struct SparseVectorParams {
    #[serde(with = "always")]
    modifier: Option<now::Modifier>,
    #[serde(with = "always")]
    index: Option<now::SparseIndexParams>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "now::SparseIndexParams")]
struct SparseIndexParams {
    full_scan_threshold: Option<u64>,
    on_disk: Option<bool>,
    #[serde(with = "always")]
    datatype: Option<now::Datatype>,
    #[serde(with = "always")]
    memory: Option<now::Memory>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "now::HnswConfigDiff")]
struct HnswConfigDiff {
    m: Option<u64>,
    ef_construct: Option<u64>,
    full_scan_threshold: Option<u64>,
    max_indexing_threads: Option<u64>,
    on_disk: Option<bool>,
    payload_m: Option<u64>,
    inline_storage: Option<bool>,
    #[serde(with = "always")]
    memory: Option<now::Memory>,
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none", serialize_with = "lacking")]
    indexing_algorithm: Option<now::IndexingAlgorithm>,
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none", serialize_with = "lacking")]
    indexing_effort: Option<now::IndexingEffort>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "now::OptimizersConfigDiff")]
struct OptimizersConfigDiff {
    deleted_threshold: Option<f64>,
    vacuum_min_vector_number: Option<u64>,
    default_segment_number: Option<u64>,
    max_segment_size: Option<u64>,
    memmap_threshold: Option<u64>,
    indexing_threshold: Option<u64>,
    flush_interval_sec: Option<u64>,
    max_optimization_threads: Option<u64>,
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none", serialize_with = "lacking")]
    prevent_unoptimized: Option<bool>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "now::WalConfigDiff")]
struct WalConfigDiff {
    wal_capacity_mb: Option<u64>,
    wal_segments_ahead: Option<u64>,
    wal_retain_closed: Option<u64>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "now::QuantizationConfig")]
enum QuantizationConfig {
    Scalar(#[serde(with = "always")] now::ScalarQuantization),
    Product(#[serde(with = "always")] now::ProductQuantization),
    Binary(#[serde(with = "always")] now::BinaryQuantization),
    Turbo(#[serde(with = "always")] now::TurboQuantization),
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "now::QuantizationChange")]
enum QuantizationChange {
    Disabled(#[serde(skip)] now::Disabled),
    Set(#[serde(with = "always")] now::QuantizationConfig),
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "now::ScalarQuantization")]
struct ScalarQuantization {
    // There is one only.
    #[serde(skip)]
    kind: now::ScalarType,
    quantile: Option<f64>,
    always_ram: Option<bool>,
    #[serde(with = "always")]
    memory: Option<now::Memory>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "now::ProductQuantization")]
struct ProductQuantization {
    #[serde(with = "always")]
    compression: now::CompressionRatio,
    always_ram: Option<bool>,
    #[serde(with = "always")]
    memory: Option<now::Memory>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "now::BinaryQuantization")]
struct BinaryQuantization {
    always_ram: Option<bool>,
    #[serde(with = "always")]
    encoding: Option<now::BinaryEncoding>,
    #[serde(with = "always")]
    query_encoding: Option<now::BinaryQueryEncoding>,
    #[serde(with = "always")]
    memory: Option<now::Memory>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "now::TurboQuantization")]
struct TurboQuantization {
    always_ram: Option<bool>,
    #[serde(with = "always")]
    bits: Option<now::TurboBits>,
    #[serde(with = "always")]
    memory: Option<now::Memory>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "now::StrictModeConfig")]
struct StrictModeConfig {
    enabled: Option<bool>,
    max_query_limit: Option<u64>,
    max_timeout: Option<u64>,
    unindexed_filtering_retrieve: Option<bool>,
    unindexed_filtering_update: Option<bool>,
    search_max_hnsw_ef: Option<u64>,
    search_allow_exact: Option<bool>,
    search_max_oversampling: Option<f64>,
    upsert_max_batchsize: Option<u64>,
    search_max_batchsize: Option<u64>,
    max_collection_vector_size_bytes: Option<u64>,
    max_collection_payload_size_bytes: Option<u64>,
    read_rate_limit: Option<u64>,
    write_rate_limit: Option<u64>,
    max_points_count: Option<u64>,
    filter_max_conditions: Option<u64>,
    condition_max_size: Option<u64>,
    max_payload_index_count: Option<u64>,
    #[serde(rename = "multivector_max_vectors", with = "always")]
    multivector_config: Option<BTreeMap<VectorName, now::StrictModeMultivectorConfig>>,
    #[serde(rename = "sparse_max_length", with = "always")]
    sparse_config: Option<BTreeMap<VectorName, now::StrictModeSparseConfig>>,
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none", serialize_with = "lacking")]
    require_tenant_filter: Option<bool>,
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none", serialize_with = "lacking")]
    max_resident_memory_percent: Option<u32>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "now::StrictModeMultivectorConfig", transparent)]
struct StrictModeMultivectorConfig {
    max_vectors: Option<u64>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "now::StrictModeSparseConfig", transparent)]
struct StrictModeSparseConfig {
    max_length: Option<u64>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "field_index::FieldIndexSchema")]
struct FieldIndexSchema {
    // Shards have it in their logs, too, as it is.
    kind: FieldIndexKind,
    is_object: bool,
    #[serde(with = "always")]
    placement: field_index::PlacementParams,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "field_index::PlacementParams")]
struct PlacementParams {
    is_tenant: Option<bool>,
    is_principal: Option<bool>,
    on_disk: Option<bool>,
    #[serde(with = "always")]
    memory: Option<now::Memory>,
    enable_hnsw: Option<bool>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "quiver_model::Metric")]
enum Metric {
    Cosine,
    Dot,
    Euclid,
    Manhattan,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "now::Datatype")]
enum Datatype {
    Float32,
    Float16,
    Uint8,
    #[serde(skip_serializing)]
    Turbo4,
    #[serde(skip_serializing)]
    Turbo8,
    #[serde(skip_serializing)]
    Turbo16,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "now::Memory")]
enum Memory {
    Cold,
    Cached,
    Pinned,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "now::Modifier")]
enum Modifier {
    None,
    Idf,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "now::ShardingMethod")]
enum ShardingMethod {
    Auto,
    Custom,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "now::CompressionRatio", rename_all = "snake_case")]
enum CompressionRatio {
    X4,
    X8,
    X16,
    X32,
    X64,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "now::BinaryEncoding", rename_all = "snake_case")]
enum BinaryEncoding {
    OneBit,
    TwoBits,
    OneAndHalfBits,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "now::BinaryQueryEncoding", rename_all = "lowercase")]
enum BinaryQueryEncoding {
    Default,
    Binary,
    Scalar4Bits,
    Scalar8Bits,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "now::TurboBits", rename_all = "lowercase")]
enum TurboBits {
    Bits1,
    Bits1_5,
    Bits2,
    Bits4,
    Bits8,
}
