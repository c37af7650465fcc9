//! The data that reading, applying and maintenance share, and the order of all locks of a shard.
//!
//! # Lock order
//!
//! A thread that holds one of these locks may only wait for locks further down in the table.
//!
//! | Lock | Held while |
//! |---|---|
//! | `Replica::settings` | settings are applied, or the shard is replaced |
//! | `applier.applying` | a run of entries is applied, or a view at one log index is opened |
//! | `applier.writer` | points, slots or settings change |
//! | `maintenance.checkpoints.newest` | a checkpoint is written, exported or inspected |
//! | `maintenance.field_builder` | stored points are added to a new field index |
//! | `sweep` | dropped vectors are removed, or a drop is published |
//! | `maintenance.conversions` | the conversion of an index is looked up, started or reported |
//! | `maintenance.received_rows` | a part of the graph of another shard is taken |
//! | `fields` | field indexes are read or changed |
//! | `reader.sampling.is_restored` | the saved `ef` is loaded, which happens once |
//! | `columns` | a column is looked up, used or replaced |
//! | `ids` | IDs are looked up or changed |
//! | `reader.batches.device` | the GPU runs a batch of searches |
//!
//! The remaining locks are leaves, under which no other lock is taken: `tracked`, `batches.open`, `sampling.latest`,
//! `sampling.history`, `demands`, `loading`, the two logs in `replaced`, and `Replica::replaced`. The locks inside the indexes and the store are private to
//! their crates.
//!
//! `fields` precedes `columns` because `Reader::with_selected` evaluates `has_vector` conditions while it holds `fields`.
//!
//! `applying`, `writer` and `field_builder` contain no data. They are held for a long time, and searches must be able to read
//! everything that their holders change.

pub(crate) mod automatic;
pub(crate) mod capacity;
pub(crate) mod change_clock;
mod changed_slots;
pub(crate) mod dropped;
pub(crate) mod field_set;
pub(crate) mod id_ranges;
pub(crate) mod lost;
pub(crate) mod replaced;
pub(crate) mod vector_source;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{self, AtomicU64, Ordering};

use arc_swap::{ArcSwap, Guard};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use quiver_core::index::{Column, DenseIndex, Scratch, Stop, Tuning, VectorSettings};
use quiver_core::memory::Memory;
use quiver_model::collection::Expiry;
use quiver_model::vector::split_stored_name;
use quiver_model::{PointId, PointVersion, Slot, Vector, VectorName};
use quiver_paging::pager::IndexFiles;
use quiver_paging::slots::{Ids, Pin, PointLocation, Slots};
use quiver_payload::filter::TextFields;
use quiver_storage::{ShardStore, StorageError};
use serde::{Deserialize, Serialize};

use crate::resharding::ReshardingState;
use automatic::{Automation, Demand};
use change_clock::ChangeClock;
pub use change_clock::Moment;
use dropped::{Dropped, Sweep};
use field_set::FieldSet;
use lost::LostPoints;
use replaced::Replaced;
use vector_source::VectorSources;

/// The number of vectors that are read from the disk in parallel, where they are used one by one.
pub(crate) const READ_AHEAD: usize = 64;

/// The points and indexes of a shard. Anything that only one part of the shard needs belongs to that part instead.
pub(crate) struct State {
    // The stored points.
    pub(crate) store: ShardStore,
    pub(crate) sources: VectorSources,
    /// It changes only under `writer`.
    pub(crate) metadata: Rcu<Metadata>,
    pub(crate) applied_index: AtomicU64,

    // The indexes, which mirror the stored points.
    pub(crate) slots: Arc<Slots>,
    pub(crate) ids: RwLock<Ids>,
    /// By stored name; at most one for each name.
    pub(crate) columns: RwLock<BTreeMap<VectorName, Column>>,
    /// How often a column has been replaced. The old one gets no later writes, so a read that has used it must be repeated.
    pub(crate) replaced_columns: AtomicU64,
    /// Read-locked to evaluate the indexed conditions of a filter, write-locked for the changes of some points or a step of
    /// building: for milliseconds at most. One lock for all indexes, so that a filter over several of them is
    /// consistent.
    pub(crate) fields: RwLock<FieldSet>,

    // What reads need to know about concurrent writes.
    pub(crate) change_clock: ChangeClock,
    pub(crate) replaced: Replaced,

    // The work that reads and writes leave for maintenance.
    /// The fields that filters have read from payloads, most recent first.
    pub(crate) demands: Mutex<Vec<Demand>>,
    pub(crate) sweep: Mutex<Sweep>,
    /// The number of changed points that the field indexes of the newest checkpoint lack. It is that of all points if the
    /// checkpoint lacks files that shorten a start.
    pub(crate) field_changes: AtomicU64,

    // Configuration and lifecycle.
    /// Once the shard is in use, they change only under `writer`.
    pub(crate) settings: Rcu<Settings>,
    /// Where the checkpoints and the other files of the indexes are.
    pub(crate) files: IndexFiles,
    /// Raised when the replica is about to be removed.
    pub(crate) removal: Stop,
    /// Raised when this copy has been replaced, and another state needs its place.
    pub(crate) displaced: Stop,
}

impl State {
    /// The column with this name, as clients know it.
    pub(crate) fn column(&self, name: &str) -> Option<Column> {
        named(&self.columns.read(), name).cloned()
    }

    /// Puts a column in the place of another one, and returns that. The caller holds `writer`.
    pub(crate) fn replace_column(&self, stored: &str, column: Column) -> Option<Column> {
        let old = self.columns.write().insert(stored.to_owned(), column);
        self.replaced_columns.fetch_add(1, Ordering::SeqCst);
        old
    }

    /// Repeats a read until no column has been replaced during it.
    #[inline]
    pub(crate) fn with_steady_columns<T, E>(&self, mut read: impl FnMut() -> Result<T, E>) -> Result<T, E> {
        loop {
            let before = self.replaced_columns.load(Ordering::SeqCst);
            let result = read()?;
            if self.replaced_columns.load(Ordering::SeqCst) == before {
                return Ok(result);
            }
        }
    }

    /// Locks the field indexes, and returns them with columns that have the vectors of all their points.
    pub(crate) fn columns_and_fields(&self) -> (BTreeMap<VectorName, Column>, RwLockReadGuard<'_, FieldSet>) {
        let Ok(both) = self.with_steady_columns(|| {
            let columns = self.columns.read().clone();
            Ok::<_, Infallible>((columns, self.fields.read()))
        });
        both
    }

    pub(crate) fn all_columns(&self) -> Vec<Column> {
        self.columns.read().values().cloned().collect()
    }

    /// The result of `of` for each column, by the names of clients.
    pub(crate) fn by_name<T>(&self, of: impl Fn(&Column) -> T) -> BTreeMap<VectorName, T> {
        let columns = self.columns.read().clone();
        columns.iter().map(|(stored, column)| (split_stored_name(stored).0.to_owned(), of(column))).collect()
    }

    /// Returns the indexes that are waiting for vectors, with their stored names.
    pub(crate) fn loading_indexes(&self) -> Vec<(VectorName, Arc<DenseIndex>)> {
        let columns = self.columns.read();
        let dense = columns.iter().filter_map(|(stored, column)| Some((stored, column.dense()?)));
        dense
            .filter(|(_, index)| index.unloaded_len() > 0)
            .map(|(stored, index)| (stored.clone(), Arc::clone(index)))
            .collect()
    }

    /// Returns the vector of a live slot from its column, or from the store if that is not intact. The caller holds `writer`.
    pub(crate) fn vector_at(
        &self,
        (stored, column): (&str, &Column),
        pin: &Pin<'_>,
        slot: Slot,
    ) -> Result<Option<Vector>, StorageError> {
        let from_store = |_| self.slots.get(slot).map_or(Ok(None), |(id, _)| self.store.vector(&id, stored));
        column.intact_vector(pin, slot).or_else(from_store)
    }

    /// Whether the columns have exactly the live vectors of the store. They differ between a change of the collection's
    /// vectors and the arrival of that change in the log.
    pub(crate) fn columns_match_store(&self) -> bool {
        let (columns, metadata) = (self.columns.read(), self.metadata.load());
        columns.keys().all(|stored| metadata.dropped.is_current(stored)) && metadata.without_column.is_empty()
    }

    pub(crate) fn location_of(&self, id: &PointId) -> Option<PointLocation> {
        self.ids.read().get(id)
    }

    /// Version of the vectors at an allocated slot.
    pub(crate) fn vectors_version(&self, slot: Slot) -> PointVersion {
        self.slots.get(slot).map_or(0, |(_, vectors_version)| vectors_version)
    }

    pub(crate) fn has_vector(&self, id: &PointId, name: &str) -> bool {
        let Some(column) = self.column(name) else { return false };
        // The lock keeps the point from moving to another slot meanwhile.
        let ids = self.ids.read();
        ids.get(id).is_some_and(|location| column.has(location.slot))
    }

    /// The text indexes that full-text conditions use now.
    pub(crate) fn text_fields(&self) -> Arc<TextFields> {
        self.fields.read().texts()
    }

    pub(crate) fn moment(&self) -> Option<Moment> {
        self.change_clock.moment()
    }

    pub(crate) fn point_count(&self) -> u64 {
        self.ids.read().len() as u64
    }

    pub(crate) fn status(&self) -> ShardStatus {
        let columns = self.all_columns();
        ShardStatus {
            point_count: self.point_count(),
            indexed_vector_count: columns.iter().map(|column| column.indexed_len() as u64).sum(),
            tail_vector_count: columns.iter().map(|column| column.tail_len() as u64).sum(),
            applied_index: self.applied_index.load(Ordering::Acquire),
        }
    }

    /// Fails once the replica is about to be removed. For what takes long, and would hold up the removal.
    pub(crate) fn check_kept(&self) -> Result<(), StorageError> {
        self.removal.poll().map_err(|_| self.removal_error())
    }

    pub(crate) fn removal_error(&self) -> StorageError {
        let what = format!("shard {} is being removed", self.store.shard());
        StorageError::Failed { path: self.files.folder.clone(), what }
    }
}

/// What the shard knows about its stored points as a whole, as of the last applied command.
#[derive(Clone)]
pub(crate) struct Metadata {
    pub(crate) dropped: Dropped,
    /// The stored names of live vectors that have no column. The log has them, but the settings do not have them yet, or no longer.
    pub(crate) without_column: BTreeSet<VectorName>,
    pub(crate) resharding: ReshardingState,
    pub(crate) lost: LostPoints,
}

/// The settings that are needed outside the indexes.
#[derive(Clone, Default)]
pub(crate) struct Settings {
    /// A column that has other settings is being rebuilt.
    pub(crate) vectors: BTreeMap<VectorName, VectorSettings>,
    pub(crate) tuning: BTreeMap<VectorName, Tuning>,
    pub(crate) expiry: Option<Expiry>,
    pub(crate) automation: Option<Automation>,
    /// The memory of the node, which all shards share for their rebuilds. Without it, only spilling limits them.
    pub(crate) memory: Option<Arc<Memory>>,
}

impl Settings {
    /// Returns the tuning of the vector with this stored name.
    pub(crate) fn tuning_of(&self, stored: &str) -> Tuning {
        self.tuning.get(stored).copied().unwrap_or_default()
    }
}

/// A value that rarely changes and is read without a lock (read-copy-update).
pub(crate) struct Rcu<T>(ArcSwap<T>);

impl<T: Clone> Rcu<T> {
    pub(crate) fn new(value: T) -> Rcu<T> {
        Rcu(ArcSwap::from_pointee(value))
    }

    /// Returns the current value. Holding it does not delay updates.
    pub(crate) fn load(&self) -> Guard<Arc<T>> {
        self.0.load()
    }

    /// Publishes a changed copy of the value. If another update comes first, `change` is called again on its result.
    pub(crate) fn update(&self, change: impl Fn(&mut T)) {
        self.0.rcu(|current| {
            let mut copy = T::clone(current);
            change(&mut copy);
            copy
        });
    }
}

/// The column with this name, as clients know it.
pub(crate) fn named<'a>(columns: &'a BTreeMap<VectorName, Column>, name: &str) -> Option<&'a Column> {
    // The stored name equals the name unless such a vector was dropped before.
    columns
        .get(name)
        .or_else(|| columns.iter().find_map(|(stored, column)| (split_stored_name(stored).0 == name).then_some(column)))
}

/// Statistics of a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardStatus {
    pub point_count: u64,
    /// Vectors in the graphs.
    pub indexed_vector_count: u64,
    /// Vectors that are not in the graphs yet. Searches scan them.
    pub tail_vector_count: u64,
    /// Log index of the last applied command.
    pub applied_index: u64,
}

thread_local! {
    /// By thread, not by shard: there may be thousands of these.
    static SCRATCH: Cell<Option<Box<Scratch>>> = const { Cell::new(None) };
}

/// Runs `body` with reusable memory, so that searches do not allocate any.
pub(crate) fn with_scratch<T>(body: impl FnOnce(&mut Scratch) -> T) -> T {
    let mut scratch = SCRATCH.take().unwrap_or_default();
    let result = body(&mut scratch);
    SCRATCH.set(Some(scratch));
    result
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn overlapping_updates_both_take_effect_while_a_reader_keeps_its_value() {
        let (value, is_first) = (Rcu::new(0), Cell::new(true));
        let held = value.load();
        value.update(|outer| {
            if is_first.take() {
                value.update(|inner| *inner += 10);
            }
            *outer += 1;
        });
        assert_eq!((**held, **value.load()), (0, 11));
    }
}
