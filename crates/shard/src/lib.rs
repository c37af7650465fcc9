//! One shard: the deterministic state machine over `storage` and `index`.
//!
//! Invariants:
//! - Same log, same points: [`Shard::apply`] reads no clock, no environment and no randomness, and its result depends
//!   on the stored points and the command alone, never on the index.
//! - Memory (`ids`, slots, indexes) mirrors `store`; it is updated after the batch is written.
//! - One writer: `writer` is held by apply, reconfigure and who moves points to other slots. Apply lets others have it between the parts of a long
//!   command, and while it chooses the points of one; `applying` is held from its first entry to its last, and for a moment by
//!   who needs all points as of one log index. Readers lock `ids` and `columns` only for look-ups. `ids` and the field
//!   indexes change together, under the write lock of `fields`. The module `state` lists all locks in their order.
//! - Internally, vectors have their stored names (see `dropped`); reads use the names of clients.
//! - Every point has exactly one live slot, shared by all its vectors.
//!
//! Reading order:
//!
//! - the parts of a shard and their locks: `state`;
//! - changes: `command` (what is in the log), `apply` (what is stored), `update` (what is in memory), `lazy_payload`,
//!   `point_decoding`, `guard`, `dropped`, `resharding`;
//! - reads: `plan` (which slots pass a filter), `required_values`, `read`, `candidates`, `read_cache`, `score`,
//!   `shortlist`, `visit`, `id_ranges`, `sample`, `replaced`;
//! - field indexes: `field_set`, `fields`, `automatic`, `bounds`, `value_stats`, `expiry`;
//! - the whole shard: `checkpoint`, `coverage`, `open` and `loading` (how it is saved and opened), `replica`, `lost` (damaged
//!   points), `dump`, `graphs`, `image`, `digests`, `compact`, `convert`, `memory`, `capacity`.
//!
//! What it deliberately does not do: know Raft, collections, routing or the wire, and normalise or check vectors
//! (the service has done both before the command was proposed).

mod apply;
mod automatic;
mod batches;
mod bounds;
mod candidates;
mod capacity;
mod changed_slots;
mod checkpoint;
mod command;
mod compact;
mod convert;
mod coverage;
mod digests;
mod dropped;
mod dump;
mod examples;
mod expiry;
mod explain;
mod field_set;
mod fields;
#[cfg(any(test, feature = "testing"))]
pub mod fuzzing;
mod graphs;
mod image;
mod guard;
mod id_ranges;
mod lazy_payload;
mod loading;
mod lost;
mod memory;
mod open;
mod plan;
mod point_decoding;
mod read;
mod read_cache;
mod recall;
mod recall_history;
mod replaced;
mod replica;
mod required_values;
mod resharding;
mod sample;
mod score;
mod shortlist;
mod spellings;
mod state;
mod state_entry;
mod state_machine;
mod summary;
mod update;
mod value_stats;
mod visit;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::AddAssign;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::ArcSwapOption;
use parking_lot::{Mutex, RwLock};
use quiver_core::index::gpu::Gpu;
use quiver_core::index::payload::Signature;
use quiver_core::index::{Column, Ids, PointLocation, RecallStats, Scratch, Slots, Spill, Stop, Tuning};
use quiver_model::vector::split_stored_name;
use quiver_model::{NamedVectors, Path, PointId, Slot, VectorName};
use quiver_storage::{ShardStore, StorageError};
use serde::{Deserialize, Serialize};

use batches::Batches;
use capacity::Capacity;
use field_set::FieldSet;
use recall::Sampling;
use replaced::Replaced;
use resharding::TrackedChanges;
use state::{Checkpoints, Maintenance, Metadata, Rcu, Settings};

pub use apply::Entry;
pub use automatic::AutomaticIndexLimits;
pub use capacity::Full;
#[cfg(any(test, feature = "testing"))]
pub use capacity::testing::lower_capacity;
#[cfg(any(test, feature = "testing"))]
pub use command::decode_command;
pub use command::{
    ENTRY_POINTS_MAX, Outcome, PART_POINTS_MAX, TextIndexes, added_points, changed_points, command_has_text_ids,
    encode_command, encode_command_with_texts, encode_copy_batch, encode_copy_command, encode_dropped, guarded,
    has_text_ids, is_copy, is_fence, rerouted, translate_for_log, upserted_points,
};
pub use command::{decode_plain_upsert, decode_plain_vectors};
pub use digests::PointDigest;
pub use dump::PointsView;
pub use explain::{ConditionPlan, DecidedBy, FilterPlan, ReadPlan, explained};
pub use field_set::FieldSettings;
pub use fields::TextSearch;
pub use graphs::GraphPart;
pub use guard::{Guard, NO_VERSION, OnlyIf, WriteTime};
pub use image::{ImageGraphs, ImageLoader, distrust_image};
pub use memory::ShardMemory;
pub use quiver_core::filter::has_wide_bounds;
pub use quiver_core::index::VectorSettings;
pub use quiver_core::index::payload::TextStats;
pub use read::{Found, FoundBy, Hit, Moment, Nearest, ReadError, hit_order};
pub use read_cache::ReadCache;
pub use recall_history::{RecallHistory, RecallMinute};
pub use replica::Replica;
pub use resharding::{CopyBatch, CopyCommand, Fence, Refused};
pub use sample::RandomSample;
pub use score::{Among, Inspected, Rank, Scoring, similarity};
pub use spellings::Spellings;
pub use summary::ShardSummary;
pub use value_stats::{BUCKETS_MAX, Interval, ValueStats, as_float};

/// The settings of a shard.
#[derive(Clone, Debug, PartialEq)]
pub struct ShardSettings {
    /// By stored name; at most one for each name.
    pub vectors: BTreeMap<VectorName, VectorSettings>,
    /// How their indexes are used, by stored name. Missing ones have the default.
    pub tuning: BTreeMap<VectorName, Tuning>,
    /// The field indexes, by field.
    pub fields: BTreeMap<Path, FieldSettings>,
    /// Folder of this shard's checkpoints; created when there is something to store.
    pub index_dir: PathBuf,
    /// Moves indexes to files when the node's memory runs out. `None`: nothing does.
    pub spill: Option<Arc<Spill>>,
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

thread_local! {
    /// By thread, not by shard: there may be thousands of these.
    static SCRATCH: Cell<Option<Box<Scratch>>> = const { Cell::new(None) };
}

/// One replica of one shard. Shared through `Arc`; all methods take `&self`.
pub struct Shard {
    // The stored points.
    store: ShardStore,
    /// It changes only under `writer`.
    metadata: Rcu<Metadata>,
    applied_index: AtomicU64,

    // The indexes, which mirror the stored points.
    slots: Arc<Slots>,
    ids: RwLock<Ids>,
    /// By stored name; at most one for each name.
    columns: RwLock<BTreeMap<VectorName, Column>>,
    /// Read-locked to evaluate the indexed conditions of a filter, write-locked for the changes of some points or a step of
    /// building: for milliseconds at most. One lock for all indexes, so that a filter over several of them is
    /// consistent.
    fields: RwLock<FieldSet>,
    /// A field whose index is full. `fields` publishes it here, because a proposal must not wait for that lock.
    full_field: Arc<ArcSwapOption<Path>>,

    // The coordination of writes.
    /// Held while entries are applied.
    applying: Mutex<()>,
    /// Serialises changes. Held for long, so never taken by a search.
    writer: Mutex<()>,
    /// Odd while a batch is written to the store and then to memory: until both are done, they may have different
    /// versions of a point.
    change_clock: AtomicU64,
    /// Locked only briefly. Changed under `writer`, except by its watcher.
    tracked: Mutex<TrackedChanges>,

    // The state of searches.
    replaced: Replaced,
    /// Searches for a GPU.
    batches: Batches,
    /// Searches whose recall is to be measured.
    sampling: Sampling,
    /// See [`Shard::take_searched`].
    is_searched: AtomicBool,

    // Background work.
    maintenance: Maintenance,
    checkpoints: Checkpoints,

    // Configuration and lifecycle.
    /// Once the shard is in use, they change only under `writer`.
    settings: Rcu<Settings>,
    capacity: Capacity,
    index_dir: PathBuf,
    spill: Option<Arc<Spill>>,
    /// Raised when the replica is about to be removed.
    removal: Stop,
    /// Raised when this copy has been replaced, and another state needs its place.
    displaced: Stop,
}

impl Shard {
    /// The column with this name, as clients know it.
    fn column(&self, name: &str) -> Option<Column> {
        named(&self.columns.read(), name).cloned()
    }

    fn all_columns(&self) -> Vec<Column> {
        self.columns.read().values().cloned().collect()
    }

    /// Runs `body` with reusable memory, so that searches do not allocate any.
    fn with_scratch<T>(&self, body: impl FnOnce(&mut Scratch) -> T) -> T {
        let mut scratch = SCRATCH.take().unwrap_or_default();
        let result = body(&mut scratch);
        SCRATCH.set(Some(scratch));
        result
    }

    /// Fails once the replica is about to be removed. For what takes long, and would hold up the removal.
    fn check_kept(&self) -> Result<(), StorageError> {
        self.removal.poll().map_err(|_| self.removal_error())
    }

    fn removal_error(&self) -> StorageError {
        let what = format!("shard {} is being removed", self.store.shard());
        StorageError::Failed { path: self.index_dir.clone(), what }
    }

    /// Blocks all changes until the guard is dropped.
    #[cfg(any(test, feature = "testing"))]
    pub fn hold_changes(&self) -> parking_lot::MutexGuard<'_, ()> {
        self.writer.lock()
    }

    /// Blocks the building of field indexes until the guard is dropped.
    #[cfg(any(test, feature = "testing"))]
    pub fn hold_field_building(&self) -> parking_lot::MutexGuard<'_, ()> {
        self.maintenance.field_builder.lock()
    }

    /// Builds and repairs indexes on the calling thread, for about `budget` vectors per index. Returns how many were
    /// processed; 0 means that there is nothing to do.
    pub fn index_work(&self, budget: usize) -> usize {
        self.start_automatic_index();
        let columns = self.all_columns();
        let others =
            self.build_fields(budget) + self.sweep_dropped(budget) + self.move_down() + self.convert_some(budget);
        others + self.with_scratch(|scratch| columns.iter().map(|column| column.work(scratch, budget)).sum::<usize>())
    }

    /// Lets the indexes use this GPU. Returns whether searches lacked something there, which index threads will copy.
    pub fn attach_gpu(&self, gpu: &Arc<Gpu>) -> bool {
        let (columns, mut lacks_copies) = (self.all_columns(), false);
        for index in columns.iter().filter_map(Column::dense) {
            index.attach(Some(Arc::clone(gpu)));
            lacks_copies |= index.lacks_copies();
        }
        lacks_copies
    }

    /// How many vectors there are of each name, and how well they are found.
    pub fn vector_counts(&self) -> BTreeMap<VectorName, VectorCounts> {
        self.by_name(|column| VectorCounts {
            all: column.live_len() as u64,
            indexed: column.indexed_len() as u64,
            waiting: column.tail_len() as u64,
            recall: column.recall_stats(),
        })
    }

    /// The result of `of` for each column, by the names of clients.
    fn by_name<T>(&self, of: impl Fn(&Column) -> T) -> BTreeMap<VectorName, T> {
        let columns = self.columns.read().clone();
        columns.iter().map(|(stored, column)| (split_stored_name(stored).0.to_owned(), of(column))).collect()
    }

    /// Returns the size of the dense vectors that a search has to scan because they are not indexed yet, for the name that has most.
    pub fn unindexed_bytes(&self) -> usize {
        let columns = self.columns.read();
        let dense = columns.values().filter_map(Column::dense);
        dense.map(|index| index.waiting_len() * index.params().dim * size_of::<f32>()).max().unwrap_or(0)
    }

    /// Returns whether there was a search since the last call that unindexed vectors would slow down.
    pub fn take_searched(&self) -> bool {
        self.is_searched.swap(false, Ordering::Relaxed)
    }

    /// How many points there are.
    pub fn point_count(&self) -> u64 {
        self.ids.read().len() as u64
    }

    /// The shard's statistics.
    pub fn status(&self) -> ShardStatus {
        let columns = self.all_columns();
        ShardStatus {
            point_count: self.point_count(),
            indexed_vector_count: columns.iter().map(|column| column.indexed_len() as u64).sum(),
            tail_vector_count: columns.iter().map(|column| column.tail_len() as u64).sum(),
            applied_index: self.applied_index.load(Ordering::Acquire),
        }
    }

    /// Whether the columns have exactly the live vectors of the store. They differ between a change of the collection's
    /// vectors and the arrival of that change in the log.
    fn columns_match_store(&self) -> bool {
        let (columns, metadata) = (self.columns.read(), self.metadata.load());
        columns.keys().all(|stored| metadata.dropped.is_current(stored)) && metadata.without_column.is_empty()
    }

    /// Checks the invariants that hold between changes; for tests.
    pub fn validate(&self) -> Result<(), String> {
        let _writer = self.writer.lock();
        let ids = self.ids.read();
        if ids.len() != self.slots.live_count() {
            return Err(format!("{} ids have {} live slots", ids.len(), self.slots.live_count()));
        }
        for (id, location) in ids.iter() {
            let of = self.slots.get(location.slot).map(|(id, _)| id);
            if !self.slots.is_live(location.slot) || of.as_ref() != Some(&id) {
                return Err(format!("slot {} of point {id} is {of:?}'s", location.slot.0));
            }
            let head = self.store.head(&id).map_err(|error| error.to_string())?;
            let want = (location.version, self.vectors_version(location.slot));
            if head.map(|head| (head.version, head.vectors_version)) != Some(want) {
                return Err(format!("the head of point {id} is {head:?}, in memory it is {want:?}"));
            }
        }
        let points: Vec<(PointId, Slot)> = ids.iter().map(|(id, location)| (id, location.slot)).collect();
        drop(ids);
        self.validate_columns(&points)?;
        self.validate_fields()
    }

    /// Checks that the columns hold what the store does.
    fn validate_columns(&self, points: &[(PointId, Slot)]) -> Result<(), String> {
        let pin = self.slots.pin();
        let (columns, metadata) = (self.columns.read(), self.metadata.load());
        let is_visible =
            |stored: &VectorName| metadata.dropped.is_current(stored) && !metadata.without_column.contains(stored);
        for (id, slot) in points {
            let mut stored = self.store.vectors(id).map_err(|error| error.to_string())?;
            stored.retain(|name, _| is_visible(name));
            let current = columns.iter().filter(|(name, _)| is_visible(name));
            let held: NamedVectors =
                current.filter_map(|(name, column)| Some((name.clone(), column.vector(&pin, *slot)?))).collect();
            if held != stored {
                return Err(format!("point {id} has {stored:?} stored and {held:?} in memory"));
            }
        }
        Ok(())
    }

    /// Checks that every known signature and every complete field index agrees with the stored payloads.
    fn validate_fields(&self) -> Result<(), String> {
        let fields = self.fields.read();
        let ids = self.ids.read();
        let slots: BTreeMap<Slot, PointId> = ids.iter().map(|(id, location)| (location.slot, id)).collect();
        if !fields.present().iter().eq(slots.keys().map(|slot| slot.0)) {
            return Err(format!("the field indexes know {:?} instead of {slots:?}", fields.present()));
        }
        for (slot, id) in slots.iter().filter(|(slot, _)| fields.signatures.get(**slot).is_known()) {
            let payload = self.store.payload(id).map_err(|error| error.to_string())?.unwrap_or_default();
            if fields.signatures.get(*slot) != Signature::of(&payload.to_json()) {
                return Err(format!("the signature of slot {} is not that of {payload:?}", slot.0));
            }
        }
        for index in fields.ready().chain(fields.automatic.complete()) {
            let path = &index.spec().path;
            for slot in (0..self.slots.bound() as u32).map(Slot) {
                let payload = match slots.get(&slot) {
                    Some(id) => self.store.payload(id).map_err(|error| error.to_string())?,
                    None => None,
                };
                if !index.holds(slot, payload.as_ref()) {
                    return Err(format!("the index of {path} is wrong about slot {} with {payload:?}", slot.0));
                }
            }
        }
        Ok(())
    }

    /// Sets how the indexes are used, including those created later.
    pub fn tune(&self, tuning: &BTreeMap<VectorName, Tuning>) {
        let _writer = self.writer.lock();
        self.settings.update(|settings| settings.tuning.clone_from(tuning));
        for (stored, column) in self.columns.read().iter() {
            column.tune(tuning.get(stored).copied().unwrap_or_default());
        }
    }

    /// Applies changed settings, by stored name: creates columns for new names and removes those of missing ones. What is now
    /// to be on disk is moved there, and index threads replace a graph by an inverted file. After other changes a vector's graph is rebuilt; meanwhile its vectors are scanned.
    pub fn reconfigure(&self, vectors: &BTreeMap<VectorName, VectorSettings>) -> Result<(), StorageError> {
        let _writer = self.writer.lock();
        let removed: Vec<(VectorName, Column)> = {
            let mut columns = self.columns.write();
            columns.extract_if(.., |stored, _| !vectors.contains_key(stored)).collect()
        };
        // Their vectors belong to the points until the log says that they were dropped.
        self.metadata.update(|Metadata { dropped, without_column, .. }| {
            without_column
                .extend(removed.iter().map(|(stored, _)| stored).filter(|stored| dropped.is_live(stored)).cloned());
        });
        drop(removed);
        for (stored, settings) in vectors {
            let old = self.columns.read().get(stored).cloned();
            if old.as_ref().is_some_and(|old| old.adopt(settings)) {
                continue;
            }
            let files = self.index_files();
            let new = Column::new(&self.slots, settings, &files);
            new.tune(self.settings.load().tuning_of(stored));
            if let Some(old) = old {
                let pin = self.slots.pin();
                for slot in self.slots.live().iter() {
                    let vector = match self.slots.get(slot) {
                        Some((id, _)) if !old.is_intact(&pin, slot) => self.store.vector(&id, stored)?,
                        _ => old.vector(&pin, slot),
                    };
                    if let Some(vector) = vector {
                        new.put(slot, &vector);
                    }
                }
            } else if self.metadata.load().without_column.contains(stored) {
                self.fill(stored, &new)?;
            }
            let replaced = self.columns.write().insert(stored.clone(), new);
            self.metadata.update(|metadata| _ = metadata.without_column.remove(stored));
            // Freed without the lock, as that takes a while.
            drop(replaced);
        }
        Ok(())
    }

    /// Fills a new column from the store. The caller holds `writer`.
    fn fill(&self, stored: &str, column: &Column) -> Result<(), StorageError> {
        for item in self.store.view().iter_vectors(None) {
            let (id, name, vector) = item?;
            if name == stored
                && let Some(location) = self.location_of(&id)
            {
                column.put(location.slot, &vector);
            }
        }
        Ok(())
    }
}

/// The column with this name, as clients know it.
fn named<'a>(columns: &'a BTreeMap<VectorName, Column>, name: &str) -> Option<&'a Column> {
    // The stored name equals the name unless such a vector was dropped before.
    columns
        .get(name)
        .or_else(|| columns.iter().find_map(|(stored, column)| (split_stored_name(stored).0 == name).then_some(column)))
}

#[cfg(test)]
mod compact_tests;
#[cfg(test)]
mod convert_tests;
#[cfg(test)]
mod cost_tests;
#[cfg(test)]
mod dropped_tests;
#[cfg(test)]
mod field_tests;
#[cfg(test)]
mod open_tests;
#[cfg(test)]
mod read_cache_tests;
#[cfg(test)]
mod replica_tests;
#[cfg(test)]
mod resharding_tests;
#[cfg(test)]
mod tests;
