//! Replaces a dense index by another one of the same vectors, while the shard serves.
//!
//! The new index is filled beside the old one, which takes all writes and answers all searches until then. Writers know nothing of it:
//! index threads look for the slots that only one of the two has. A start forgets a conversion that was not finished.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use quiver_core::index::{CodeBuffer, Column, DenseIndex, IndexMemory, Tuning, VectorSettings};
use quiver_model::vector::split_stored_name;
use quiver_model::{Slot, Vector, VectorName};
use quiver_storage::StorageError;

use super::Maintenance;
use crate::state::{State, reading_ahead, with_scratch};

/// Vectors that are copied at once, when no more than so many wait to be indexed.
const COPIED_MAX: usize = 1_024;

/// So many vectors are added to lists per unit of work, which is about as long as linking one into a graph on disk takes.
const LISTED_PER_UNIT: usize = 16;

/// What a conversion changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConversionGoal {
    /// A graph becomes an inverted file, because the settings ask for one or the graph does not fit into memory.
    InvertedFile,
    /// An inverted file that the settings do not ask for becomes a graph, because that fits into memory again.
    Graph,
    /// The vectors are quantized again, because they have moved away from the center of their codes.
    NewCenter,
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
    old: Arc<DenseIndex>,
    new: Arc<DenseIndex>,
    /// The slot from which on both are compared next. Changed under `writer` only.
    next: AtomicU32,
}

impl Conversion {
    /// Returns whether the new index gets the links of the old one, instead of building its own.
    fn keeps_graph(&self) -> bool {
        self.old.has_graph() && self.new.has_graph()
    }
}

impl Maintenance {
    /// Goes on with a conversion, or begins one if it is due. Returns how many vectors were processed.
    pub(super) fn convert_some(&self, budget: usize) -> usize {
        let Some(conversion) = self.current_conversion() else { return 0 };
        let budget = if conversion.new.is_inverted() { budget.saturating_mul(LISTED_PER_UNIT) } else { budget };
        let done =
            with_scratch(|scratch| conversion.new.work(scratch, if conversion.keeps_graph() { 0 } else { budget }));
        if conversion.new.waiting_len() > COPIED_MAX {
            return done;
        }
        // Reads and writes report errors of the store.
        done + self.copy_some(&conversion).unwrap_or(0)
    }

    fn current_conversion(&self) -> Option<Arc<Conversion>> {
        let mut conversions = self.conversions.lock();
        let current = &mut conversions.current;
        if current.as_ref().is_none_or(|conversion| !self.is_current(&conversion.stored, &conversion.old)) {
            *current = self.candidates().into_iter().find_map(|(stored, old, goal)| self.begin(stored, old, goal));
        }
        current.clone()
    }

    /// Returns whether a conversion may be due. One can become due without a write, when memory is freed.
    pub(super) fn may_convert(&self) -> bool {
        self.conversions.try_lock().is_some_and(|conversions| conversions.current.is_none())
            && !self.candidates().is_empty()
    }

    fn candidates(&self) -> Vec<(VectorName, Arc<DenseIndex>, ConversionGoal)> {
        let (columns, files) = (self.state.columns.read(), &self.state.files);
        let goal = |index: &DenseIndex| {
            if index.should_be_inverted() {
                index.has_room_for_copy(files).then_some(ConversionGoal::InvertedFile)
            } else if index.should_be_graph(files) {
                Some(ConversionGoal::Graph)
            } else {
                (index.is_center_check_due() && index.has_memory_for_copy(files)).then_some(ConversionGoal::NewCenter)
            }
        };
        let candidate = |(stored, column): (&VectorName, &Column)| match column {
            Column::Dense(index) if self.is_linking_for(stored) => {
                goal(index).map(|goal| (stored.clone(), Arc::clone(index), goal))
            }
            _ => None,
        };
        columns.iter().filter_map(candidate).collect()
    }

    /// Creates the new index, unless the center turns out to be good enough.
    fn begin(&self, stored: VectorName, old: Arc<DenseIndex>, goal: ConversionGoal) -> Option<Arc<Conversion>> {
        let center = old.better_center();
        let is_inverted = match goal {
            ConversionGoal::InvertedFile => true,
            ConversionGoal::Graph => false,
            ConversionGoal::NewCenter => center.as_ref().map(|_| old.is_inverted())?,
        };
        let State { slots, files, sources, .. } = &*self.state;
        let empty = |params| {
            DenseIndex::with_source(
                Arc::clone(slots),
                params,
                files,
                sources.source(&stored, &VectorSettings::Dense(params)),
            )
        };
        let new = Arc::new(DenseIndex::with_structure(old.current_params(), is_inverted, empty));
        center.into_iter().for_each(|center| new.set_center(center));
        let conversion = Conversion { stored, goal, old, new, next: AtomicU32::new(0) };
        conversion.new.tune(Tuning { is_linking: !conversion.keeps_graph(), ..Tuning::default() });
        Some(Arc::new(conversion))
    }

    fn is_linking_for(&self, stored: &str) -> bool {
        self.state.settings.load().tuning_of(stored).is_linking
    }

    /// Whether the settings have left the old index in its place, and want vectors to be indexed.
    fn is_current(&self, stored: &str, old: &Arc<DenseIndex>) -> bool {
        self.is_linking_for(stored)
            && self.state.columns.read().get(stored).and_then(Column::dense).is_some_and(|now| Arc::ptr_eq(now, old))
    }

    /// Repeats some changes of the old index in the new one. If these were all, that takes its place.
    fn copy_some(&self, conversion: &Conversion) -> Result<usize, StorageError> {
        let _writer = self.applier.hold_changes();
        let Conversion { stored, goal, old, new, next } = conversion;
        if !self.is_current(stored, old) {
            return Ok(0);
        }
        let (first, pin) = (Slot(next.load(Ordering::Relaxed)), self.state.slots.pin());
        let slots = old.differences(new, first, COPIED_MAX);
        let (column, mut buffer) = (Column::Dense(Arc::clone(old)), CodeBuffer::default());
        for slot in reading_ahead(&column, slots.iter().copied()) {
            let vector = self.state.vector_at((stored, &column), &pin, slot)?;
            let Some(vector) = vector.as_ref().and_then(Vector::as_dense) else {
                new.remove(slot);
                continue;
            };
            new.put(slot, vector);
            if conversion.keeps_graph() {
                new.encode_now(slot, &mut buffer);
            }
        }
        let after = slots.get(COPIED_MAX - 1).map_or(0, |last| last.0 + 1);
        next.store(after, Ordering::Relaxed);
        if (first.0, after) != (0, 0) {
            return Ok(slots.len() + 1);
        }
        if conversion.keeps_graph() && old.adoptable_degree().is_none() {
            // Too many paths lead through removed vectors. The repair that is due lets a later call go on.
            return Ok(slots.len());
        }
        new.copy_graph(old);
        new.tune(self.state.settings.load().tuning_of(stored));
        new.inherit_recall(old);
        new.keep_on_disk(old.current_params().storage);
        self.state.columns.write().insert(stored.clone(), Column::Dense(Arc::clone(new)));
        self.conversions.lock().finished.push((split_stored_name(stored).0.to_owned(), *goal));
        Ok(slots.len() + 1)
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
        let conversion = current.filter(|conversion| self.is_current(&conversion.stored, &conversion.old))?;
        Some((split_stored_name(&conversion.stored).0.to_owned(), conversion.new.memory()))
    }
}
