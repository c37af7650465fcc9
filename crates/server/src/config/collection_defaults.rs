//! The settings `storage.collection`, `storage.hnsw_index` and `storage.optimizers`: the defaults of new collections.
//!
//! The names are those of Qdrant's configuration file. A setting that is absent leaves the built-in default.

use quiver_api::checks::{self, At};
use quiver_model::CollectionConfig;
use quiver_model::collection::{
    HnswConfigDiff, OptimizersConfigDiff, QuantizationConfig, StrictModeConfig, VectorsConfig,
};
use quiver_service::CollectionDefaults;
use serde::{Deserialize, Serialize};

use super::Storage;

/// `storage.collection`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Collection {
    shard_number: Option<u32>,
    replication_factor: Option<u32>,
    write_consistency_factor: Option<u32>,
    vectors: Vectors,
    quantization: Option<QuantizationConfig>,
    strict_mode: Option<StrictModeConfig>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Vectors {
    on_disk: Option<bool>,
}

/// `storage.hnsw_index`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct HnswIndex {
    m: Option<u64>,
    ef_construct: Option<u64>,
    full_scan_threshold_kb: Option<u64>,
    max_indexing_threads: Option<u64>,
    on_disk: Option<bool>,
    payload_m: Option<u64>,
}

/// `storage.optimizers`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Optimizers {
    indexing_threshold_kb: Option<u64>,
    deleted_threshold: Option<f64>,
    vacuum_min_vector_number: Option<u64>,
    default_segment_number: Option<u64>,
    max_segment_size_kb: Option<u64>,
    memmap_threshold_kb: Option<u64>,
    flush_interval_sec: Option<u64>,
    max_optimization_threads: Option<u64>,
}

impl Storage {
    pub(crate) fn collection_defaults(&self) -> CollectionDefaults {
        let (collection, hnsw, optimizers) = (&self.collection, &self.hnsw_index, &self.optimizers);
        CollectionDefaults {
            shard_number: collection.shard_number,
            replication_factor: collection.replication_factor,
            write_consistency_factor: collection.write_consistency_factor,
            vectors_on_disk: collection.vectors.on_disk,
            quantization: collection.quantization.clone(),
            strict_mode: collection.strict_mode.clone(),
            hnsw: HnswConfigDiff {
                m: hnsw.m,
                ef_construct: hnsw.ef_construct,
                full_scan_threshold: hnsw.full_scan_threshold_kb,
                max_indexing_threads: hnsw.max_indexing_threads,
                on_disk: hnsw.on_disk,
                payload_m: hnsw.payload_m,
                ..HnswConfigDiff::default()
            },
            optimizers: OptimizersConfigDiff {
                indexing_threshold: optimizers.indexing_threshold_kb,
                deleted_threshold: optimizers.deleted_threshold,
                vacuum_min_vector_number: optimizers.vacuum_min_vector_number,
                default_segment_number: optimizers.default_segment_number,
                max_segment_size: optimizers.max_segment_size_kb,
                memmap_threshold: optimizers.memmap_threshold_kb,
                flush_interval_sec: optimizers.flush_interval_sec,
                max_optimization_threads: optimizers.max_optimization_threads,
                ..OptimizersConfigDiff::default()
            },
        }
    }

    /// Checks the defaults by the rules for requests. The error has the section and the reason.
    pub(super) fn check_collection_defaults(&self) -> Result<(), (&'static str, String)> {
        let defaults = self.collection_defaults();
        let empty = || CollectionConfig::new(VectorsConfig::default());
        let collection = CollectionConfig {
            shard_number: defaults.shard_number.unwrap_or(1),
            replication_factor: defaults.replication_factor.unwrap_or(1),
            write_consistency_factor: defaults.write_consistency_factor.unwrap_or(1),
            quantization: defaults.quantization,
            strict_mode: defaults.strict_mode,
            ..empty()
        };
        let sections = [
            ("storage.collection", collection),
            ("storage.hnsw_index", CollectionConfig { hnsw: defaults.hnsw, ..empty() }),
            ("storage.optimizers", CollectionConfig { optimizers: defaults.optimizers, ..empty() }),
        ];
        sections.into_iter().try_for_each(|(section, config)| {
            let checked = checks::checked("the defaults", |errors| {
                checks::quantization(errors, At::Root.field("quantization"), config.quantization.as_ref())?;
                if let Some(limits) = &config.strict_mode {
                    checks::strict_mode(errors, At::Root.field("strict_mode"), limits)?;
                }
                checks::collection_config(errors, &config)
            });
            checked.map_err(|error| (section, error.text))
        })
    }
}
