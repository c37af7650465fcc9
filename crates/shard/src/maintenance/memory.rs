//! What a shard takes in memory, and in mapped files.

use std::collections::BTreeMap;

use quiver_core::index::{Column, IndexMemory};
use quiver_model::payload::parsed_bytes;
use quiver_model::point::vectors_bytes;
use quiver_model::{Path, VectorName};
use quiver_paging::pager::Usage;
use quiver_storage::StorageError;
use serde::{Deserialize, Serialize};

use super::Maintenance;

/// The points by whose size that of all is estimated.
const SAMPLED_POINTS: usize = 16;

/// What the parts of one or more shards take.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardMemory {
    /// By the names of clients.
    pub vectors: BTreeMap<VectorName, IndexMemory>,
    /// The complete field indexes.
    pub fields: BTreeMap<Path, Usage>,
    /// Ids, versions, the table that finds them, and the signatures of the payloads.
    pub ids: Usage,
    /// The states of slots, without what each vector's index has of them.
    pub slots: Usage,
}

impl ShardMemory {
    /// Adds another shard's.
    pub fn add(&mut self, other: ShardMemory) {
        for (name, memory) in other.vectors {
            let sum = self.vectors.entry(name).or_default();
            *sum = *sum + memory;
        }
        for (path, usage) in other.fields {
            let sum = self.fields.entry(path).or_default();
            *sum = *sum + usage;
        }
        (self.ids, self.slots) = (self.ids + other.ids, self.slots + other.slots);
    }

    /// Of all vectors together, and with all that is kept of slots.
    pub fn of_indexes(&self) -> IndexMemory {
        self.vectors.values().fold(IndexMemory { slots: self.slots, ..IndexMemory::default() }, |sum, one| sum + *one)
    }
}

impl Maintenance {
    pub(crate) fn memory(&self) -> ShardMemory {
        let ids =
            self.state.fields.read().signatures.usage() + self.state.slots.id_usage() + self.state.ids.read().usage();
        ShardMemory { vectors: self.vector_memory(), fields: self.field_usage(), ids, slots: self.state.slots.usage() }
    }

    pub(crate) fn vector_memory(&self) -> BTreeMap<VectorName, IndexMemory> {
        let mut memory = self.state.by_name(Column::memory);
        if let Some((name, new)) = self.conversion_memory() {
            memory.entry(name).and_modify(|old| *old = *old + new);
        }
        memory
    }

    pub(crate) fn estimated_bytes(&self) -> Result<u64, StorageError> {
        let (view, mut sizes) = (self.state.store.view().uncached(), Vec::new());
        for head in view.iter_heads(None).take(SAMPLED_POINTS) {
            let point = view.point_as_json(&head?.0)?;
            sizes.extend(
                point.map(|(json, vectors)| (parsed_bytes(json.as_bytes(), None) + vectors_bytes(&vectors)) as u64),
            );
        }
        Ok(sizes.iter().sum::<u64>() / sizes.len().max(1) as u64 * self.state.point_count())
    }

    fn field_usage(&self) -> BTreeMap<Path, Usage> {
        let (fields, mut usage) = (self.state.fields.read(), BTreeMap::<Path, Usage>::new());
        for index in fields.of_collection().chain(fields.automatic.complete()) {
            let sum = usage.entry(index.spec().path.clone()).or_default();
            *sum = *sum + index.usage();
        }
        usage
    }
}
