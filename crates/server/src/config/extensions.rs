//! The settings that [`Config`](super::Config) cannot have, because callers may build its released structs with literals.
//!
//! These types mirror the sections of `Config`, so operators see one tree of settings.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::S3;
use super::collection_defaults::{Collection, HnswIndex, Optimizers};

/// The settings that complete a [`Config`](super::Config).
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Extensions {
    /// More settings of the section `storage`.
    pub storage: StorageExtensions,
    pub(crate) backups: BackupExtensions,
}

/// More settings of the section `backups`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct BackupExtensions {
    pub(crate) prefix: String,
    pub(crate) previous: PreviousArchive,
}

/// `backups.previous`, from which the archive is moved.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct PreviousArchive {
    pub(crate) path: Option<PathBuf>,
    pub(crate) s3_config: S3,
    pub(crate) prefix: String,
}

/// More settings of the section `storage`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct StorageExtensions {
    /// The size in MiB of all automatic payload indexes of the node. 0 turns them off, and the default is the block cache's size.
    pub auto_index_mb: Option<u32>,
    /// A shard with fewer points builds no automatic payload index.
    pub auto_index_min_points: u64,
    /// The idle time in seconds after which shards move to the archive of `backups`. 0 means never.
    pub offload_after_s: u64,
    /// The name of the timeline that restored or copied data begins.
    pub timeline: Option<String>,
    pub(super) collection: Collection,
    pub(super) hnsw_index: HnswIndex,
    pub(super) optimizers: Optimizers,
}

impl Default for StorageExtensions {
    fn default() -> StorageExtensions {
        StorageExtensions {
            auto_index_mb: None,
            auto_index_min_points: 2_000,
            offload_after_s: 0,
            timeline: None,
            collection: Collection::default(),
            hnsw_index: HnswIndex::default(),
            optimizers: Optimizers::default(),
        }
    }
}
