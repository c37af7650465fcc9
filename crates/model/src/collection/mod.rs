//! A collection's configuration.
//!
//! The types of single settings are those of the REST API: their JSON is what clients send and are shown, and what the `meta`
//! group stores once a setting needs it (`cluster::format1` has the format before). Members may be absent, so formats without
//! names, such as `postcard`, cannot hold these types. Whether values make sense is checked by `api`.

mod conversion;
mod expiry;
mod name;
mod other;
mod quantization;
mod sharding;
mod strict;
mod tuning;
mod vectors;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::field_index::{FieldIndexKind, FieldIndexSchema, TextParams};
use super::payload::{Path, Payload};
use super::vector::{Incarnation, VectorName, stored_name};

pub use conversion::Conversion;
pub use expiry::{Expiry, WRITTEN_AT_KEY, note_written_at};
pub use name::{CollectionName, NAME_SEPARATOR, NAMES_MAX, NameError};
pub use other::LineageRecord;
pub use quantization::{
    BinaryEncoding, BinaryQuantization, BinaryQueryEncoding, CompressionRatio, Disabled, ProductQuantization,
    QuantizationChange, QuantizationConfig, ScalarQuantization, ScalarType, TurboBits, TurboQuantization,
};
pub use sharding::{ShardKey, ShardKeySelector, ShardingMethod};
pub use strict::{StrictModeConfig, StrictModeMultivectorConfig, StrictModeSparseConfig};
pub use tuning::{
    HNSW_EF_CONSTRUCT_MAX, HNSW_M_MAX, HnswConfigDiff, HnswParams, IndexingAlgorithm, IndexingEffort, Memory,
    OptimizersConfigDiff, RescoringStrategy, WalConfigDiff, defaults,
};
pub use vectors::{
    DIM_MAX, DIM_MIN, Datatype, Modifier, MultivectorConfig, NewVector, SparseIndexParams, SparseVectorParams,
    VectorConflict, VectorParams, VectorParamsDiff, VectorsConfig,
};

/// Settings a collection was created with. `None` means not given.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CollectionConfig {
    pub vectors: VectorsConfig,
    /// At least 1.
    pub shard_number: u32,
    /// At least 1.
    pub replication_factor: u32,
    /// At least 1. Echoed: every write is acknowledged by a majority of its shard's voters, whatever this says.
    pub write_consistency_factor: u32,
    pub read_fan_out_factor: Option<u32>,
    /// Echoed.
    pub read_fan_out_delay_ms: Option<u64>,
    pub on_disk_payload: bool,
    /// Echoed; never pinned.
    pub payload_memory: Option<Memory>,
    /// Echoed.
    pub id_tracker_memory: Option<Memory>,
    #[serde(rename = "hnsw_config")]
    pub hnsw: HnswConfigDiff,
    #[serde(rename = "optimizers_config")]
    pub optimizers: OptimizersConfigDiff,
    #[serde(rename = "wal_config")]
    pub wal: WalConfigDiff,
    pub metadata: Option<Payload>,
    /// Names are not empty and not in `vectors`. `None`: not given.
    pub sparse_vectors: Option<BTreeMap<VectorName, SparseVectorParams>>,
    #[serde(rename = "quantization_config")]
    pub quantization: Option<QuantizationConfig>,
    #[serde(rename = "strict_mode_config")]
    pub strict_mode: Option<StrictModeConfig>,
    pub sharding_method: Option<ShardingMethod>,
    pub field_indexes: BTreeMap<Path, FieldIndexSchema>,
    /// How many vectors of each name have been dropped; absent: none.
    pub dropped_vectors: BTreeMap<VectorName, Incarnation>,
    /// Has a rule. `None`: no point expires.
    #[serde(rename = "expiry_config", default, skip_serializing_if = "Option::is_none")]
    pub expiry: Option<Expiry>,
    /// Echoed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rescoring_strategy: Option<RescoringStrategy>,
    /// The settings that have methods instead of fields, and those that only later versions know.
    #[serde(flatten)]
    pub other: Map<String, Value>,
}

/// A change of a collection's settings; `None` leaves a setting as it is.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct CollectionConfigDiff {
    /// Changes per dense vector, by name.
    pub vectors: BTreeMap<VectorName, VectorParamsDiff>,
    /// Changes per sparse vector, by name. Given settings replace the old ones, also within `index`.
    pub sparse_vectors: BTreeMap<VectorName, SparseVectorParams>,
    #[serde(rename = "hnsw_config")]
    pub hnsw: HnswConfigDiff,
    #[serde(rename = "optimizers_config")]
    pub optimizers: OptimizersConfigDiff,
    pub replication_factor: Option<u32>,
    pub write_consistency_factor: Option<u32>,
    pub read_fan_out_factor: Option<u32>,
    pub read_fan_out_delay_ms: Option<u64>,
    pub on_disk_payload: Option<bool>,
    pub payload_memory: Option<Memory>,
    pub id_tracker_memory: Option<Memory>,
    /// Merged key by key; null removes a key.
    pub metadata: Option<Payload>,
    /// Merged setting by setting; a setting cannot be unset.
    #[serde(rename = "strict_mode_config")]
    pub strict_mode: Option<StrictModeConfig>,
    #[serde(rename = "quantization_config")]
    pub quantization: Option<QuantizationChange>,
    /// Replaces all rules.
    #[serde(rename = "expiry_config", default, skip_serializing_if = "Option::is_none")]
    pub expiry: Option<Expiry>,
    /// Echoed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rescoring_strategy: Option<RescoringStrategy>,
    /// The settings that have methods instead of fields, and those that only later versions know.
    #[serde(flatten)]
    pub other: Map<String, Value>,
}

/// Replaces settings that only later versions know. Null leaves one as it is.
fn replace_other(kept: &mut Map<String, Value>, newer: &Map<String, Value>) {
    let given = newer.iter().filter(|(_, value)| !value.is_null());
    kept.extend(given.map(|(name, value)| (name.clone(), value.clone())));
}

impl CollectionConfig {
    /// Whether both collections have the same vectors, so that the points of one fit into the other.
    pub fn has_same_vectors(&self, other: &CollectionConfig) -> bool {
        let kind = |of: &VectorParams| (of.dim, of.metric, of.datatype.unwrap_or(Datatype::Float32), of.is_multi);
        let dense = self.vectors.by_name.iter().map(|(name, of)| (name, kind(of)));
        let sparse = self.sparse_vectors.iter().flat_map(BTreeMap::keys);
        dense.eq(other.vectors.by_name.iter().map(|(name, of)| (name, kind(of))))
            && sparse.eq(other.sparse_vectors.iter().flat_map(BTreeMap::keys))
    }

    /// A configuration with only the vectors given.
    pub fn new(vectors: VectorsConfig) -> CollectionConfig {
        CollectionConfig {
            vectors,
            shard_number: 1,
            replication_factor: 1,
            write_consistency_factor: 1,
            read_fan_out_factor: None,
            read_fan_out_delay_ms: None,
            on_disk_payload: true,
            payload_memory: None,
            id_tracker_memory: None,
            hnsw: HnswConfigDiff::default(),
            optimizers: OptimizersConfigDiff::default(),
            wal: WalConfigDiff::default(),
            metadata: None,
            sparse_vectors: None,
            quantization: None,
            strict_mode: None,
            sharding_method: None,
            field_indexes: BTreeMap::new(),
            dropped_vectors: BTreeMap::new(),
            expiry: None,
            rescoring_strategy: None,
            other: Map::new(),
        }
    }

    /// The sparse vector of this name.
    pub fn sparse_vector(&self, name: &str) -> Option<&SparseVectorParams> {
        self.sparse_vectors.as_ref()?.get(name)
    }

    /// Whether there is a vector of this name, of whatever kind.
    pub fn has_vector(&self, name: &str) -> bool {
        self.vectors.by_name.contains_key(name) || self.sparse_vector(name).is_some()
    }

    /// The name under which this vector, which exists, is stored in the shards' logs and in `kvdb`.
    pub fn stored_name(&self, name: &str) -> VectorName {
        stored_name(name, self.dropped_vectors.get(name).copied().unwrap_or(0))
    }

    /// The fields with a text index and their parameters, ascending by path.
    pub fn text_indexes(&self) -> Vec<(Path, TextParams)> {
        let text = |(path, schema): (&Path, &FieldIndexSchema)| match &schema.kind {
            FieldIndexKind::Text(params) => Some((path.clone(), params.clone())),
            _ => None,
        };
        self.field_indexes.iter().filter_map(text).collect()
    }

    /// [`CollectionConfig::stored_name`] of every vector, of whatever kind.
    pub fn stored_names(&self) -> BTreeSet<VectorName> {
        let sparse = self.sparse_vectors.iter().flat_map(|sparse| sparse.keys());
        self.vectors.by_name.keys().chain(sparse).map(|name| self.stored_name(name)).collect()
    }

    /// Adds a vector that no point has yet. If there is one with the same name and parameters, it stays as it is.
    pub fn add_vector(&mut self, name: &str, new: NewVector) -> Result<(), VectorConflict> {
        match new {
            NewVector::Dense(params) => {
                if let Some(old) = self.vectors.by_name.get(name) {
                    let is_same = (old.dim, old.metric, old.is_multi, old.datatype)
                        == (params.dim, params.metric, params.is_multi, params.datatype);
                    return if is_same { Ok(()) } else { Err(VectorConflict::OtherDense) };
                }
                if self.sparse_vector(name).is_some() {
                    return Err(VectorConflict::IsSparse);
                }
                // The form without names has room for one vector only.
                self.vectors.is_single = false;
                self.vectors.by_name.insert(name.to_owned(), params);
            }
            NewVector::Sparse(params) => {
                if let Some(old) = self.sparse_vector(name) {
                    let is_same = (old.modifier, old.datatype()) == (params.modifier, params.datatype());
                    return if is_same { Ok(()) } else { Err(VectorConflict::OtherSparse) };
                }
                if self.vectors.by_name.contains_key(name) {
                    return Err(VectorConflict::IsDense);
                }
                self.sparse_vectors.get_or_insert_default().insert(name.to_owned(), params);
            }
        }
        Ok(())
    }

    /// Removes a vector. Returns false if there is none of this name.
    pub fn drop_vector(&mut self, name: &str) -> bool {
        let was_dense = self.vectors.by_name.remove(name).is_some();
        let was_sparse = self.sparse_vectors.as_mut().is_some_and(|sparse| sparse.remove(name).is_some());
        if self.sparse_vectors.as_ref().is_some_and(BTreeMap::is_empty) {
            self.sparse_vectors = None;
        }
        let existed = was_dense || was_sparse;
        if existed {
            *self.dropped_vectors.entry(name.to_owned()).or_default() += 1;
        }
        existed
    }

    /// The graph settings in force for `params`: its own, then the collection's, then the defaults.
    pub fn hnsw_params(&self, params: &VectorParams) -> HnswParams {
        let diff = self.hnsw.merged(params.hnsw.unwrap_or_default());
        HnswParams {
            m: diff.m.unwrap_or(defaults::HNSW_M) as usize,
            ef_construction: diff.effective_ef_construct() as usize,
            full_scan_bytes: diff
                .full_scan_threshold
                .unwrap_or(defaults::HNSW_FULL_SCAN_THRESHOLD_KB)
                .saturating_mul(1024),
            is_on_disk: diff.memory.map_or(diff.on_disk == Some(true), |memory| memory == Memory::Cold),
        }
    }

    /// The HNSW paper's M of the index that `params` get; 0 if they get none. `m` 0 with a `payload_m` asks for one graph per tenant
    /// and none over all points. A shard has one graph, which serves every filter, so it builds that one with `payload_m`.
    pub fn index_m(&self, params: &VectorParams) -> usize {
        match self.hnsw_params(params).m {
            0 => self.hnsw.merged(params.hnsw.unwrap_or_default()).payload_m.unwrap_or(0).min(HNSW_M_MAX) as usize,
            m => m,
        }
    }

    /// Whether vectors are put into graphs.
    pub fn builds_graphs(&self) -> bool {
        self.optimizers.indexing_threshold != Some(0)
    }

    /// The quantization in force for `params`: its own, else the collection's.
    pub fn quantization_of<'a>(&'a self, params: &'a VectorParams) -> Option<&'a QuantizationConfig> {
        params.quantization.as_ref().or(self.quantization.as_ref())
    }

    /// The limits in force: `None` unless strict mode is enabled.
    pub fn strict_limits(&self) -> Option<&StrictModeConfig> {
        self.strict_mode.as_ref().filter(|strict| strict.enabled == Some(true))
    }

    /// Whether the field has an index with `is_tenant`.
    pub fn is_tenant_key(&self, key: &Path) -> bool {
        self.field_indexes.get(key).is_some_and(|schema| schema.placement.is_tenant == Some(true))
    }

    /// The fields that have an index with `is_tenant`.
    pub fn tenant_keys(&self) -> impl Iterator<Item = &Path> {
        self.field_indexes.keys().filter(|key| self.is_tenant_key(key))
    }

    /// See [`StrictModeConfig::needs_data_format_3`].
    pub fn needs_data_format_3(&self) -> bool {
        self.strict_mode.as_ref().is_some_and(StrictModeConfig::needs_data_format_3)
    }

    /// The `rescoring_strategy` in the collection's info, where clients expect none for `auto`.
    pub fn shown_rescoring_strategy(&self) -> Option<RescoringStrategy> {
        self.rescoring_strategy.filter(|strategy| *strategy != RescoringStrategy::Auto)
    }

    /// Applies `diff`. The vectors it names must exist (the caller has checked); others are ignored.
    pub fn apply(&mut self, diff: &CollectionConfigDiff) {
        for (name, change) in &diff.vectors {
            if let Some(params) = self.vectors.by_name.get_mut(name) {
                params.apply(change);
            }
        }
        for (name, newer) in &diff.sparse_vectors {
            if let Some(params) = self.sparse_vectors.as_mut().and_then(|sparse| sparse.get_mut(name)) {
                params.modifier = newer.modifier.or(params.modifier);
                params.index = match (params.index, newer.index) {
                    (Some(older), Some(newer)) => Some(older.merged(newer)),
                    (older, newer) => newer.or(older),
                };
            }
        }
        self.hnsw = self.hnsw.merged(diff.hnsw);
        self.optimizers = self.optimizers.merged(diff.optimizers);
        if let Some(change) = &diff.quantization {
            self.quantization = change.applied().cloned();
        }
        self.replication_factor = diff.replication_factor.unwrap_or(self.replication_factor);
        self.write_consistency_factor = diff.write_consistency_factor.unwrap_or(self.write_consistency_factor);
        self.read_fan_out_factor = diff.read_fan_out_factor.or(self.read_fan_out_factor);
        self.read_fan_out_delay_ms = diff.read_fan_out_delay_ms.or(self.read_fan_out_delay_ms);
        self.on_disk_payload = diff.on_disk_payload.unwrap_or(self.on_disk_payload);
        self.payload_memory = diff.payload_memory.or(self.payload_memory);
        self.id_tracker_memory = diff.id_tracker_memory.or(self.id_tracker_memory);
        if let Some(changes) = &diff.metadata {
            let mut metadata = self.metadata.take().unwrap_or_default();
            metadata.merge(changes);
            self.metadata = Some(metadata);
        }
        if let Some(newer) = &diff.strict_mode {
            self.strict_mode = Some(self.strict_mode.take().unwrap_or_default().merged(newer.clone()));
        }
        if let Some(newer) = &diff.expiry {
            self.expiry = newer.replacing(self.expiry.as_ref());
        }
        self.rescoring_strategy = diff.rescoring_strategy.or(self.rescoring_strategy);
        replace_other(&mut self.other, &diff.other);
    }
}

/// A change of aliases; a list of them is applied in order, all or nothing.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum AliasAction {
    /// Points an alias, new or existing, to a collection, or to a list of them.
    Create {
        alias: String,
        collection: String,
    },
    Delete {
        alias: String,
    },
    Rename {
        from: String,
        to: String,
    },
    /// Gives a collection another name. Its aliases follow it.
    RenameCollection {
        from: String,
        to: String,
    },
}
