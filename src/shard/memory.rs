//! What a shard takes in memory, and in mapped files.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::Shard;
use crate::index::payload::FieldSpec;
use crate::index::{Column, IndexMemory, Usage};
use crate::model::{Path, VectorName};

/// The size of field indexes is found again once one in so many points has changed: writers wait while every value is visited.
const CHANGED_ONE_IN: u64 = 64;

/// What the parts of one or more shards take.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardMemory {
    /// By the names of clients.
    pub vectors: BTreeMap<VectorName, IndexMemory>,
    /// Bytes of the complete field indexes; estimated.
    pub fields: BTreeMap<Path, u64>,
    /// Ids, versions, and the table that finds them.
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
        for (path, bytes) in other.fields {
            *self.fields.entry(path).or_default() += bytes;
        }
        (self.ids, self.slots) = (self.ids + other.ids, self.slots + other.slots);
    }

    /// Of all vectors together, and with all that is kept of slots.
    pub fn of_indexes(&self) -> IndexMemory {
        self.vectors.values().fold(IndexMemory { slots: self.slots, ..IndexMemory::default() }, |sum, one| sum + *one)
    }
}

/// The last sizes of a shard's field indexes.
#[derive(Default)]
pub(super) struct FieldSizes {
    /// Locked while they are found, after `fields`.
    bytes: Mutex<Vec<(Weak<FieldSpec>, u64)>>,
    changed_count: AtomicU64,
}

impl FieldSizes {
    /// Notes that so many points have changed.
    pub(super) fn note_changes(&self, count: usize) {
        self.changed_count.fetch_add(count as u64, Ordering::Relaxed);
    }
}

impl Shard {
    /// What its parts take. Visits every sparse vector and multivector.
    pub fn memory(&self) -> ShardMemory {
        let ids = self.slots.id_usage() + self.ids.read().usage();
        ShardMemory { vectors: self.vector_memory(), fields: self.field_bytes(), ids, slots: self.slots.usage() }
    }

    /// Of these, each vector's index.
    pub fn vector_memory(&self) -> BTreeMap<VectorName, IndexMemory> {
        let mut memory = self.by_name(Column::memory);
        if let Some((name, new)) = self.conversion_memory() {
            memory.entry(name).and_modify(|old| *old = *old + new);
        }
        memory
    }

    fn field_bytes(&self) -> BTreeMap<Path, u64> {
        let fields = self.fields.read();
        let mut known = self.field_sizes.bytes.lock();
        if self.field_sizes.changed_count.load(Ordering::Relaxed) * CHANGED_ONE_IN > fields.present().len() {
            self.field_sizes.changed_count.store(0, Ordering::Relaxed);
            known.clear();
        }
        known.retain(|(spec, _)| spec.strong_count() > 0);
        let of_each = fields.of_collection().map(|index| {
            let spec = Arc::downgrade(index.spec());
            let last = known.iter().find(|(of, _)| of.ptr_eq(&spec)).map(|(_, bytes)| *bytes);
            let bytes = last.unwrap_or_else(|| index.memory_bytes() as u64);
            known.extend(last.is_none().then_some((spec, bytes)));
            (index.spec().path.clone(), bytes)
        });
        of_each.collect()
    }
}
