//! The statistics of a shard's points and indexes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::AddAssign;

use quiver_core::index::{Column, RecallStats};
use quiver_model::field_index::FieldIndexKind;
use quiver_model::{Path, VectorName};
use quiver_payload::index::FieldIndex;
use quiver_storage::StorageError;
use serde::{Deserialize, Serialize};

use super::Reader;
use crate::ShardStatus;

/// The statistics of a shard.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ShardSummary {
    pub status: ShardStatus,
    /// The complete field indexes, with the number of points in each.
    pub fields: Vec<(Path, FieldIndexKind, u64)>,
    /// By vector name.
    pub vectors: BTreeMap<VectorName, VectorCounts>,
}

/// How many vectors there are, and how well they are found.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct VectorCounts {
    /// Without a graph, none of them is indexed or waiting.
    pub all: u64,
    /// Found without a scan.
    pub indexed: u64,
    /// Not indexed yet. Searches scan them.
    pub waiting: u64,
    /// Since the shard was opened.
    #[serde(skip)]
    pub recall: RecallStats,
}

impl AddAssign for VectorCounts {
    fn add_assign(&mut self, other: VectorCounts) {
        self.all += other.all;
        self.indexed += other.indexed;
        self.waiting += other.waiting;
        self.recall += other.recall;
    }
}

/// One complete field index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldStatus {
    pub kind: FieldIndexKind,
    /// Points with at least one value of the index's kind.
    pub point_count: u64,
}

/// The points, and their fields, that stand for all of them.
const EXAMPLES_MAX: usize = 10;

impl Reader {
    pub(crate) fn summary(&self) -> ShardSummary {
        let fields = self.fields().into_iter().map(|(path, status)| (path, status.kind, status.point_count));
        ShardSummary { status: self.state.status(), fields: fields.collect(), vectors: self.vector_counts() }
    }

    pub(crate) fn vector_counts(&self) -> BTreeMap<VectorName, VectorCounts> {
        self.state.by_name(|column| VectorCounts {
            all: column.live_len() as u64,
            indexed: column.indexed_len() as u64,
            waiting: column.tail_len() as u64,
            recall: column.recall_stats(),
        })
    }

    pub(crate) fn unindexed_bytes(&self) -> usize {
        let columns = self.state.columns.read();
        let dense = columns.values().filter_map(Column::dense);
        dense.map(|index| index.waiting_len() * index.params().dim * size_of::<f32>()).max().unwrap_or(0)
    }

    pub(crate) fn fields(&self) -> BTreeMap<Path, FieldStatus> {
        let fields = self.state.fields.read();
        let status =
            |index: &FieldIndex| FieldStatus { kind: index.spec().kind.clone(), point_count: index.point_count() };
        fields.of_collection().map(|index| (index.spec().path.clone(), status(index))).collect()
    }

    pub(crate) fn wrong_datetimes(&self) -> Vec<(Path, u64)> {
        let fields = self.state.fields.read();
        let wrong =
            fields.ready().filter(|index| index.spec().kind == FieldIndexKind::Datetime && index.other_count() > 0);
        wrong.map(|index| (index.spec().path.clone(), index.other_count())).collect()
    }

    pub(crate) fn field_names(&self) -> Result<BTreeSet<String>, StorageError> {
        let mut names = BTreeSet::new();
        for payload in self.state.store.view().iter_payloads_as_json(None).take(EXAMPLES_MAX) {
            payload?.1.any_key(|name| {
                names.insert(name.to_owned());
                if names.len() > EXAMPLES_MAX {
                    names.pop_last();
                }
                false
            });
        }
        Ok(names)
    }

    pub(crate) fn has_field_index(&self, path: &Path, kind: &FieldIndexKind) -> bool {
        self.state.fields.read().index(path).is_some_and(|index| index.spec().kind == *kind)
    }

    pub(crate) fn has_abandoned(&self, path: &Path) -> bool {
        self.state.fields.read().is_abandoned(path)
    }
}
