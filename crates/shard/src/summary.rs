//! What is told of a shard while it is closed.

use std::collections::BTreeMap;

use quiver_model::field_index::FieldIndexKind;
use quiver_model::{Path, VectorName};
use serde::{Deserialize, Serialize};

use crate::{Shard, ShardStatus, VectorCounts};

/// The statistics of a shard.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ShardSummary {
    pub status: ShardStatus,
    /// The complete field indexes, with the number of points in each.
    pub fields: Vec<(Path, FieldIndexKind, u64)>,
    /// By vector name.
    pub vectors: BTreeMap<VectorName, VectorCounts>,
}

impl Shard {
    /// The shard's statistics as they are now.
    pub fn summary(&self) -> ShardSummary {
        let fields = self.fields().into_iter().map(|(path, status)| (path, status.kind, status.point_count));
        ShardSummary { status: self.status(), fields: fields.collect(), vectors: self.vector_counts() }
    }
}
