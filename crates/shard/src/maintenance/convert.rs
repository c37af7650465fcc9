//! Decides when an index is replaced by another one of the same vectors, and runs that [`Rebuild`] while the shard serves.
//!
//! A start forgets a conversion that was not finished.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quiver_core::index::{Column, Copied, DenseIndex, IndexMemory, Rebuild, VectorSettings};
use quiver_model::vector::split_stored_name;
use quiver_model::{Slot, VectorName};
use quiver_storage::StorageError;

use super::Maintenance;
use crate::ShardSummary;
use crate::state::{State, with_scratch};

/// The number of vectors that are copied while writes wait.
const COPIED_MAX: usize = 1_024;

/// The memory that the running rebuilds of all shards of this process will need. They begin at the same time, when none has taken any yet.
static RESERVED_BYTES: AtomicU64 = AtomicU64::new(0);

/// What a conversion changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConversionGoal {
    /// A graph becomes an inverted file, because the settings ask for one or the graph does not fit into memory.
    InvertedFile,
    /// An inverted file that the settings do not ask for becomes a graph, because that fits into memory again.
    Graph,
    /// The vectors are quantized again, because they have moved away from the center of their codes.
    NewCenter,
    /// The index gets the settings that the collection has by now.
    NewSettings,
}

/// The conversions of a shard.
#[derive(Default)]
pub(super) struct Conversions {
    current: Option<Arc<Conversion>>,
    /// Those that [`Maintenance::take_conversions`] has not returned yet.
    finished: Vec<(VectorName, ConversionGoal)>,
}

/// One at a time per shard.
struct Conversion {
    stored: VectorName,
    goal: ConversionGoal,
    settings: VectorSettings,
    rebuild: Rebuild,
    /// The memory for an index with new settings, unless the old index is given up first.
    reservation: Option<Reservation>,
}

/// A part of [`RESERVED_BYTES`].
struct Reservation(u64);

impl Drop for Reservation {
    fn drop(&mut self) {
        RESERVED_BYTES.fetch_sub(self.0, Ordering::Relaxed);
    }
}

impl Maintenance {
    /// Goes on with a conversion, or begins one if it is due. Returns how many vectors were processed.
    pub(super) fn convert_some(&self, budget: usize) -> usize {
        let Some(conversion) = self.current_conversion() else { return 0 };
        let done = with_scratch(|scratch| conversion.rebuild.work(scratch, budget));
        // Reads and writes report errors of the store.
        done + if conversion.rebuild.wants_vectors() { self.copy_some(&conversion).unwrap_or(0) } else { 0 }
    }

    fn current_conversion(&self) -> Option<Arc<Conversion>> {
        let mut conversions = self.conversions.lock();
        let current = &mut conversions.current;
        if current.as_ref().is_none_or(|conversion| !self.is_current(conversion)) {
            // This frees the memory of the last conversion for the next one.
            *current = None;
            *current = self.candidates().into_iter().find_map(|(stored, old, goal)| self.begin(stored, old, goal));
        }
        current.clone()
    }

    /// Returns whether a conversion may be due. One can become due without a write, when memory is freed.
    pub(super) fn may_convert(&self) -> bool {
        self.conversions.try_lock().is_some_and(|conversions| conversions.current.is_none())
            && !self.candidates().is_empty()
    }

    fn candidates(&self) -> Vec<(VectorName, Column, ConversionGoal)> {
        let columns = self.state.columns.read();
        let candidate = |(stored, column): (&VectorName, &Column)| {
            Some((stored.clone(), column.clone(), self.goal(stored, column)?))
        };
        columns.iter().filter_map(candidate).collect()
    }

    fn goal(&self, stored: &str, column: &Column) -> Option<ConversionGoal> {
        let (settings, files) = (self.state.settings.load(), &self.state.files);
        let wanted = settings.vectors.get(stored).filter(|wanted| column.can_be_rebuilt_for(wanted))?;
        if *wanted != column.settings() {
            let is_inverted = wanted.params().is_some_and(|params| params.storage.is_inverted);
            let lacks_disk = is_inverted && column.dense().is_some_and(|index| !index.has_room_for_copy(files));
            let has_room = || self.has_memory_for(rebuild_bytes(column, wanted));
            return (!lacks_disk && self.may_rebuild(stored, column, wanted, has_room))
                .then_some(ConversionGoal::NewSettings);
        }
        let (Column::Dense(index), true) = (column, settings.tuning_of(stored).is_linking) else { return None };
        if index.should_be_inverted() {
            index.has_room_for_copy(files).then_some(ConversionGoal::InvertedFile)
        } else if index.should_be_graph(files) {
            Some(ConversionGoal::Graph)
        } else {
            (index.is_center_check_due() && index.has_memory_for_copy(files)).then_some(ConversionGoal::NewCenter)
        }
    }

    /// While indexing is turned off, an index is replaced only if that loses none of its work, which takes room for both indexes.
    fn may_rebuild(&self, stored: &str, old: &Column, new: &VectorSettings, has_room: impl Fn() -> bool) -> bool {
        let keeps_graph = |params| old.dense().is_some_and(|index| index.has_graph_for(params)) && has_room();
        self.state.settings.load().tuning_of(stored).is_linking
            || old.indexed_len() == 0
            || new.params().is_some_and(|params| params.m == 0 || keeps_graph(params))
    }

    /// Creates the new index, unless the center turns out to be good enough.
    fn begin(&self, stored: VectorName, old: Column, goal: ConversionGoal) -> Option<Arc<Conversion>> {
        let State { slots, files, sources, .. } = &*self.state;
        let settings = *self.state.settings.load().vectors.get(&stored)?;
        let has_new_settings = goal == ConversionGoal::NewSettings;
        let reservation = has_new_settings.then(|| self.reserve(rebuild_bytes(&old, &settings))).flatten();
        if has_new_settings && !self.may_rebuild(&stored, &old, &settings, || reservation.is_some()) {
            return None;
        }
        let center = old.dense().and_then(|index| index.better_center());
        let source = || sources.source(&stored, &settings);
        let new = match (settings, old.dense()) {
            (VectorSettings::Dense(params), Some(old)) => {
                let is_inverted = match goal {
                    ConversionGoal::InvertedFile => true,
                    ConversionGoal::Graph => false,
                    ConversionGoal::NewCenter => center.as_ref().map(|_| old.is_inverted())?,
                    ConversionGoal::NewSettings => {
                        params.storage.is_inverted || (old.is_inverted() && !old.has_memory_for_copy(files))
                    }
                };
                let empty = |params| DenseIndex::with_source(Arc::clone(slots), params, files, source());
                Column::Dense(Arc::new(DenseIndex::with_structure(params, is_inverted, empty)))
            }
            _ => Column::with_source(slots, &settings, files, |_| source()),
        };
        let has_room = !has_new_settings || reservation.is_some();
        let rebuild = Rebuild::new(old, new, center, (COPIED_MAX, has_room));
        Some(Arc::new(Conversion { stored, goal, settings, rebuild, reservation }))
    }

    /// Reserves memory for a second index, if it fits beside those that other shards are building.
    fn reserve(&self, bytes: u64) -> Option<Reservation> {
        let add = |reserved| self.has_memory_for(reserved + bytes).then_some(reserved + bytes);
        RESERVED_BYTES.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).ok().map(|_| Reservation(bytes))
    }

    fn has_memory_for(&self, bytes: u64) -> bool {
        /// A node that does not move indexes to disk does not measure its free memory for them. It is taken to have this much.
        const UNMEASURED_BYTES: u64 = 64 << 20;
        let spill = self.state.files.spill.as_ref();
        spill.map_or(bytes <= UNMEASURED_BYTES, |spill| spill.has_room_for((bytes + bytes / 4) as usize))
    }

    /// Returns whether the old index is still in its place, and the settings still ask for the new one.
    fn is_current(&self, Conversion { stored, goal, settings, rebuild, reservation }: &Conversion) -> bool {
        let wanted = self.state.settings.load();
        let may_run = match goal {
            ConversionGoal::NewSettings => self.may_rebuild(stored, rebuild.old(), settings, || reservation.is_some()),
            _ => wanted.tuning_of(stored).is_linking,
        };
        may_run
            && wanted.vectors.get(stored) == Some(settings)
            && self.state.columns.read().get(stored).is_some_and(|now| now.is_same(rebuild.old()))
    }

    /// Repeats some changes of the old index in the new one. If these were all, that takes its place.
    fn copy_some(&self, conversion: &Conversion) -> Result<usize, StorageError> {
        let _writer = self.applier.hold_changes();
        if !self.is_current(conversion) {
            return Ok(0);
        }
        let Conversion { stored, goal, rebuild, .. } = conversion;
        let (pin, tuning) = (self.state.slots.pin(), self.state.settings.load().tuning_of(stored));
        let read = |slot| self.state.vector_at((stored, rebuild.old()), &pin, slot);
        if let Copied::Some(units) = with_scratch(|scratch| rebuild.copy_some((&pin, scratch), tuning, read))? {
            return Ok(units);
        }
        self.state.columns.write().insert(stored.clone(), rebuild.column().clone());
        self.conversions.lock().finished.push((split_stored_name(stored).0.to_owned(), *goal));
        // The whole index counts as work, because the last checkpoint has none of it.
        Ok(rebuild.column().live_len() + 1)
    }

    /// Counts the vectors of an index that is being rebuilt for new settings as waiting, until the new index has them. The last one waits until
    /// that index serves.
    pub(crate) fn count_rebuilds(&self, summary: &mut ShardSummary) {
        let current = self.conversions.lock().current.clone().filter(|conversion| self.is_current(conversion));
        for (stored, _, _) in self.candidates().into_iter().filter(|(.., goal)| *goal == ConversionGoal::NewSettings) {
            let Some(counts) = summary.vectors.get_mut(split_stored_name(&stored).0) else { continue };
            let new = current.as_ref().filter(|conversion| conversion.stored == stored);
            let indexed =
                new.map_or(0, |new| new.rebuild.column().indexed_len() as u64).min(counts.all.saturating_sub(1));
            let status = &mut summary.status;
            status.indexed_vector_count = status.indexed_vector_count.saturating_sub(counts.indexed) + indexed;
            status.tail_vector_count = status.tail_vector_count.saturating_sub(counts.waiting) + counts.all - indexed;
            (counts.indexed, counts.waiting) = (indexed, counts.all - indexed);
        }
    }

    pub(crate) fn take_conversions(&self) -> Vec<(VectorName, ConversionGoal)> {
        std::mem::take(&mut self.conversions.lock().finished)
    }

    pub(crate) fn take_converted(&self) -> Vec<VectorName> {
        let inverted = self.take_conversions().into_iter().filter(|(_, goal)| *goal == ConversionGoal::InvertedFile);
        inverted.map(|(name, _)| name).collect()
    }

    /// What the index takes that is being filled, and the name of its vector.
    pub(super) fn conversion_memory(&self) -> Option<(VectorName, IndexMemory)> {
        let current = self.conversions.lock().current.clone();
        let conversion = current.filter(|conversion| self.is_current(conversion))?;
        Some((split_stored_name(&conversion.stored).0.to_owned(), conversion.rebuild.column().memory()))
    }
}

/// Estimates the memory of an index with these settings and the vectors of the old one.
pub(super) fn rebuild_bytes(old: &Column, settings: &VectorSettings) -> u64 {
    let IndexMemory { vectors, codes, links, lists, slots } = old.memory();
    // Vectors that have codes are only a cache, which is evicted when memory is short.
    let compared = if codes.memory_bytes > 0 { codes } else { vectors };
    let m = |of: &VectorSettings| of.params().filter(|_| old.dense().is_some()).map_or(0, |params| params.m);
    let added_links = 2 * m(settings).saturating_sub(m(&old.settings())) * old.live_len();
    (compared + links + lists + slots).memory_bytes + (added_links * size_of::<Slot>()) as u64
}
