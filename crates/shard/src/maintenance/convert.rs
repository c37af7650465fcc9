//! Decides when an index is replaced by another one of the same vectors, and runs that [`Rebuild`] while the shard serves.
//!
//! The shards of a node [take turns](Memory::take_turn). A rebuild for new settings watches the measured memory, and gives up the old index if
//! that runs out. All others can wait, so they begin only if they are expected to fit. A start forgets a conversion that was not finished.

use std::sync::Arc;

use quiver_core::index::{Column, Copied, DenseIndex, IndexMemory, Rebuild, VectorSettings};
use quiver_core::memory::{Memory, RebuildTurn};
use quiver_model::VectorName;
use quiver_model::vector::split_stored_name;
use quiver_storage::StorageError;

use super::Maintenance;
use crate::ShardSummary;
use crate::state::{State, with_scratch};

/// The number of vectors that are copied while writes wait.
const COPIED_MAX: usize = 1_024;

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
    /// If the last one has taken over early, it keeps its turn until it has indexed this many vectors. Only one large shard is then scanned.
    growing: Option<(VectorName, usize, RebuildTurn)>,
    /// Those that [`Maintenance::take_conversions`] has not returned yet.
    finished: Vec<(VectorName, ConversionGoal)>,
}

/// One at a time per shard.
struct Conversion {
    stored: VectorName,
    goal: ConversionGoal,
    settings: VectorSettings,
    rebuild: Rebuild,
    /// An inverted file does not wait if it replaces a graph that does not fit.
    turn: Option<RebuildTurn>,
}

impl Maintenance {
    /// Goes on with a conversion, or begins one if it is due. Returns how many vectors were processed.
    pub(super) fn convert_some(&self, budget: usize) -> usize {
        let Some(conversion) = self.current_conversion() else { return 0 };
        let Conversion { stored, goal, rebuild, .. } = &*conversion;
        let may_hurry = *goal == ConversionGoal::NewSettings && self.state.settings.load().tuning_of(stored).is_linking;
        if may_hurry && self.node_memory().is_nearly_full(rebuild.last_step_bytes()) {
            rebuild.hurry();
        }
        // The new index may have displaced the cache of the old one, and counts on that memory at once.
        rebuild.old().dense().iter().for_each(|index| _ = index.settle_cache());
        let done = with_scratch(|scratch| rebuild.work(scratch, budget));
        // Reads and writes report errors of the store.
        done + if rebuild.wants_vectors() { self.copy_some(&conversion).unwrap_or(0) } else { 0 }
    }

    fn current_conversion(&self) -> Option<Arc<Conversion>> {
        let mut conversions = self.conversions.lock();
        let Conversions { current, growing, .. } = &mut *conversions;
        growing.take_if(|(stored, count, _)| {
            let columns = self.state.columns.read();
            columns.get(stored).is_none_or(|column| column.tail_len() == 0 || column.indexed_len() >= *count)
        });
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
        let has_room = || self.node_memory().has_room_for(self.rebuild_bytes(column, wanted));
        if *wanted != column.settings() {
            let is_inverted = wanted.params().is_some_and(|params| params.storage.is_inverted);
            let lacks_disk = is_inverted && column.dense().is_some_and(|index| !index.has_room_for_copy(files));
            return (!lacks_disk && self.may_rebuild(stored, column, wanted, has_room))
                .then_some(ConversionGoal::NewSettings);
        }
        let (Column::Dense(index), true) = (column, settings.tuning_of(stored).is_linking) else { return None };
        if index.should_be_inverted() {
            index.has_room_for_copy(files).then_some(ConversionGoal::InvertedFile)
        } else if index.is_inverted_for_memory() && has_room() {
            Some(ConversionGoal::Graph)
        } else {
            (index.is_center_check_due() && has_room()).then_some(ConversionGoal::NewCenter)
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
        let (memory, bytes) = (self.node_memory(), self.rebuild_bytes(&old, &settings));
        let has_graph = old.dense().zip(settings.params()).is_some_and(|(old, params)| old.has_graph_for(params));
        let is_copy = has_graph || old.indexed_len() == 0;
        let turn = if goal == ConversionGoal::InvertedFile { None } else { Some(memory.take_turn(bytes, is_copy)?) };
        let center = old.dense().and_then(|index| index.better_center());
        let source = || sources.source(&stored, &settings);
        let new = match (settings, old.dense()) {
            (VectorSettings::Dense(params), Some(old)) => {
                let is_inverted = match goal {
                    ConversionGoal::InvertedFile => true,
                    ConversionGoal::Graph => false,
                    ConversionGoal::NewCenter => center.as_ref().map(|_| old.is_inverted())?,
                    ConversionGoal::NewSettings => {
                        params.storage.is_inverted || (old.is_inverted() && !memory.has_room_for(bytes))
                    }
                };
                let empty = |params| DenseIndex::with_source(Arc::clone(slots), params, files, source());
                Column::Dense(Arc::new(DenseIndex::with_structure(params, is_inverted, empty)))
            }
            _ => Column::with_source(slots, &settings, files, |_| source()),
        };
        let rebuild = Rebuild::new(old, new, center, COPIED_MAX);
        Some(Arc::new(Conversion { stored, goal, settings, rebuild, turn }))
    }

    fn node_memory(&self) -> Arc<Memory> {
        let of_node = self.state.settings.load().memory.clone();
        of_node.unwrap_or_else(|| Arc::new(Memory::limited_by(self.state.files.spill.clone())))
    }

    /// Estimates the memory of an index with these settings and the vectors of the old one, with a margin that keeps it from being
    /// spilled soon.
    pub(super) fn rebuild_bytes(&self, old: &Column, settings: &VectorSettings) -> u64 {
        let bytes = match old.dense().zip(settings.params()) {
            Some((old, params)) => old.bytes_with(params, &self.state.files),
            None => {
                let IndexMemory { vectors, codes, links, lists, slots } = old.memory();
                (vectors + codes + links + lists + slots).memory_bytes
            }
        };
        bytes + bytes / 2
    }

    /// Returns whether the old index is still in its place, and the settings still ask for the new one.
    fn is_current(&self, Conversion { stored, goal, settings, rebuild, .. }: &Conversion) -> bool {
        let wanted = self.state.settings.load();
        let may_run = match goal {
            ConversionGoal::NewSettings => self.may_rebuild(stored, rebuild.old(), settings, || rebuild.keeps_graph()),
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
        let Conversion { stored, goal, rebuild, turn, .. } = conversion;
        let (pin, tuning) = (self.state.slots.pin(), self.state.settings.load().tuning_of(stored));
        let read = |slot| self.state.vector_at((stored, rebuild.old()), &pin, slot);
        if let Copied::Some(units) = with_scratch(|scratch| rebuild.copy_some((&pin, scratch), tuning, read))? {
            return Ok(units);
        }
        self.state.replace_column(stored, rebuild.column().clone());
        let (mut conversions, count) = (self.conversions.lock(), rebuild.column().live_len());
        conversions.finished.push((split_stored_name(stored).0.to_owned(), *goal));
        // A shard that had no index is no worse off than before, and others need not wait for it.
        conversions.growing =
            turn.clone().filter(|_| rebuild.old().indexed_len() > 0).map(|turn| (stored.clone(), count, turn));
        // The whole index counts as work, because the last checkpoint has none of it.
        Ok(count + 1)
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
