//! Settings of graphs, of the optimizer, of the write-ahead log, and of where data are kept.

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};

/// Neighbors per level above 0. Twice this many 4-byte links are kept per vector.
pub const HNSW_M_MAX: u64 = 512;
/// Beam width while building.
pub const HNSW_EF_CONSTRUCT_MAX: u64 = 65_536;

/// Where data is stored. Data that is not pinned is in memory-mapped files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Memory {
    Cold,
    Cached,
    Pinned,
}

/// The algorithm that builds a graph.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum IndexingAlgorithm {
    Auto,
    Hnsw,
}

/// How much work is spent on the quality of a graph.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum IndexingEffort {
    Low,
    Medium,
    High,
    XHigh,
}

/// Whether the candidates of a quantized search are rescored per segment or per shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RescoringStrategy {
    #[default]
    Auto,
    BySegment,
    ByShard,
}

/// HNSW settings as given; absent ones fall back to the collection's, then to the defaults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HnswConfigDiff {
    /// Neighbors kept per level above 0 (the paper's M); 0 switches the graph off, unless `payload_m` is set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub m: Option<u64>,
    /// Beam width while building.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ef_construct: Option<u64>,
    /// Below this many kilobytes of vectors, searches scan instead of using the graph.
    #[serde(alias = "full_scan_threshold_kb", skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-aliases" = ["full_scan_threshold_kb"]))]
    pub full_scan_threshold: Option<u64>,
    /// Has no effect: all collections share the server's index threads.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_indexing_threads: Option<u64>,
    /// Stores the graph in files. If the vectors are on disk too, an IVF index replaces it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_disk: Option<bool>,
    /// Used instead of `m` if `m` is 0. One graph serves all tenants.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload_m: Option<u64>,
    /// Has no effect.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub inline_storage: Option<bool>,
    /// Has no effect, like `on_disk`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<Memory>,
    /// Has no effect: graphs are always built by inserting vectors one at a time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub indexing_algorithm: Option<IndexingAlgorithm>,
    /// Sets the default of `ef_construct`: 64, 100, 200 or 400.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub indexing_effort: Option<IndexingEffort>,
}

/// Optimizer settings as given. Only `indexing_threshold` has an effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct OptimizersConfigDiff {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deleted_threshold: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vacuum_min_vector_number: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub default_segment_number: Option<u64>,
    // Clients expect null if it is absent, as they do of `memmap_threshold` and `max_optimization_threads`.
    #[serde(alias = "max_segment_size_kb")]
    #[schemars(extend("x-aliases" = ["max_segment_size_kb"]))]
    pub max_segment_size: Option<u64>,
    #[serde(alias = "memmap_threshold_kb")]
    #[schemars(extend("x-aliases" = ["memmap_threshold_kb"]))]
    pub memmap_threshold: Option<u64>,
    /// The status is green while at most this many kilobytes of vectors are unindexed. 0: no graph is built.
    #[serde(alias = "indexing_threshold_kb", skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-aliases" = ["indexing_threshold_kb"]))]
    pub indexing_threshold: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub flush_interval_sec: Option<u64>,
    #[serde(default, deserialize_with = "thread_count")]
    #[schemars(!default, with = "Option<MaxOptimizationThreads>")]
    pub max_optimization_threads: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prevent_unoptimized: Option<bool>,
}

/// A number, or `auto`.
#[derive(Deserialize, JsonSchema)]
#[serde(untagged, expecting = "expected a number of threads or \"auto\"")]
enum MaxOptimizationThreads {
    Number(u64),
    Setting(MaxOptimizationThreadsSetting),
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum MaxOptimizationThreadsSetting {
    Auto,
}

/// `auto` is the same as no number.
fn thread_count<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    Ok(match Option::deserialize(deserializer)? {
        Some(MaxOptimizationThreads::Number(count)) => Some(count),
        Some(MaxOptimizationThreads::Setting(MaxOptimizationThreadsSetting::Auto)) | None => None,
    })
}

/// Write-ahead log settings as given. Has no effect: the Raft log is the write-ahead log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WalConfigDiff {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wal_capacity_mb: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wal_segments_ahead: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wal_retain_closed: Option<u64>,
}

/// The graph settings in force for a vector.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HnswParams {
    /// The HNSW paper's M; level 0 has 2 M. If it is 0, [`super::CollectionConfig::index_m`] says whether there is a graph.
    pub m: usize,
    pub ef_construction: usize,
    /// Fewer bytes of vectors (as f32) than this are scanned.
    pub full_scan_bytes: u64,
    /// Whether the graph is on disk.
    pub is_on_disk: bool,
}

/// What clients are shown for settings that were not given.
pub mod defaults {
    pub const HNSW_M: u64 = 16;
    pub const HNSW_EF_CONSTRUCT: u64 = 100;
    pub const HNSW_FULL_SCAN_THRESHOLD_KB: u64 = 10_000;
    pub const HNSW_MAX_INDEXING_THREADS: u64 = 0;
    pub const DELETED_THRESHOLD: f64 = 0.2;
    pub const VACUUM_MIN_VECTOR_NUMBER: u64 = 1_000;
    pub const DEFAULT_SEGMENT_NUMBER: u64 = 0;
    pub const INDEXING_THRESHOLD_KB: u64 = 10_000;
    pub const FLUSH_INTERVAL_SEC: u64 = 5;
    pub const WAL_CAPACITY_MB: u64 = 32;
    pub const WAL_SEGMENTS_AHEAD: u64 = 0;
    pub const WAL_RETAIN_CLOSED: u64 = 1;
}

impl HnswConfigDiff {
    /// `self` with the fields `newer` gives replaced.
    pub fn merged(self, newer: HnswConfigDiff) -> HnswConfigDiff {
        HnswConfigDiff {
            m: newer.m.or(self.m),
            ef_construct: newer.ef_construct.or(self.ef_construct),
            full_scan_threshold: newer.full_scan_threshold.or(self.full_scan_threshold),
            max_indexing_threads: newer.max_indexing_threads.or(self.max_indexing_threads),
            on_disk: newer.on_disk.or(self.on_disk),
            payload_m: newer.payload_m.or(self.payload_m),
            inline_storage: newer.inline_storage.or(self.inline_storage),
            memory: newer.memory.or(self.memory),
            indexing_algorithm: newer.indexing_algorithm.or(self.indexing_algorithm),
            indexing_effort: newer.indexing_effort.or(self.indexing_effort),
        }
    }

    /// The beam width while building: `ef_construct` if it is given, and otherwise that of `indexing_effort`.
    pub fn effective_ef_construct(&self) -> u64 {
        self.ef_construct.unwrap_or(match self.indexing_effort {
            Some(IndexingEffort::Low) => 64,
            Some(IndexingEffort::Medium) | None => defaults::HNSW_EF_CONSTRUCT,
            Some(IndexingEffort::High) => 200,
            Some(IndexingEffort::XHigh) => 400,
        })
    }

    /// As clients are shown it, with the defaults.
    pub fn with_defaults(self) -> HnswConfigDiff {
        let defaults = HnswConfigDiff {
            m: Some(defaults::HNSW_M),
            ef_construct: Some(self.effective_ef_construct()),
            full_scan_threshold: Some(defaults::HNSW_FULL_SCAN_THRESHOLD_KB),
            max_indexing_threads: Some(defaults::HNSW_MAX_INDEXING_THREADS),
            ..HnswConfigDiff::default()
        };
        defaults.merged(self)
    }
}

impl OptimizersConfigDiff {
    /// `self` with the fields `newer` gives replaced.
    pub fn merged(self, newer: OptimizersConfigDiff) -> OptimizersConfigDiff {
        OptimizersConfigDiff {
            deleted_threshold: newer.deleted_threshold.or(self.deleted_threshold),
            vacuum_min_vector_number: newer.vacuum_min_vector_number.or(self.vacuum_min_vector_number),
            default_segment_number: newer.default_segment_number.or(self.default_segment_number),
            max_segment_size: newer.max_segment_size.or(self.max_segment_size),
            memmap_threshold: newer.memmap_threshold.or(self.memmap_threshold),
            indexing_threshold: newer.indexing_threshold.or(self.indexing_threshold),
            flush_interval_sec: newer.flush_interval_sec.or(self.flush_interval_sec),
            max_optimization_threads: newer.max_optimization_threads.or(self.max_optimization_threads),
            prevent_unoptimized: newer.prevent_unoptimized.or(self.prevent_unoptimized),
        }
    }

    /// As clients are shown it, with the defaults.
    pub fn with_defaults(self) -> OptimizersConfigDiff {
        let defaults = OptimizersConfigDiff {
            deleted_threshold: Some(defaults::DELETED_THRESHOLD),
            vacuum_min_vector_number: Some(defaults::VACUUM_MIN_VECTOR_NUMBER),
            default_segment_number: Some(defaults::DEFAULT_SEGMENT_NUMBER),
            indexing_threshold: Some(defaults::INDEXING_THRESHOLD_KB),
            flush_interval_sec: Some(defaults::FLUSH_INTERVAL_SEC),
            ..OptimizersConfigDiff::default()
        };
        defaults.merged(self)
    }
}

impl WalConfigDiff {
    /// As clients are shown it, with the defaults.
    pub fn with_defaults(self) -> WalConfigDiff {
        WalConfigDiff {
            wal_capacity_mb: self.wal_capacity_mb.or(Some(defaults::WAL_CAPACITY_MB)),
            wal_segments_ahead: self.wal_segments_ahead.or(Some(defaults::WAL_SEGMENTS_AHEAD)),
            wal_retain_closed: self.wal_retain_closed.or(Some(defaults::WAL_RETAIN_CLOSED)),
        }
    }
}
