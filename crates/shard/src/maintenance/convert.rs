//! Replaces a graph by an inverted file, while the shard serves.
//!
//! The new index is filled beside the old one, which takes all writes and answers all searches until then. Writers know nothing of it:
//! index threads look for the slots that only one of the two has. A start forgets a conversion that was not finished.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use quiver_core::index::{Column, DenseIndex, IndexMemory};
use quiver_model::vector::split_stored_name;
use quiver_model::{Slot, Vector, VectorName};
use quiver_storage::StorageError;

use super::Maintenance;
use crate::state::with_scratch;

/// Vectors that are copied at once, when no more than so many wait for their lists.
const COPIED_MAX: usize = 1_024;

/// So many vectors are added to lists per unit of work, which is about as long as linking one into a graph on disk takes.
const LISTED_PER_UNIT: usize = 16;

/// The conversions of a shard.
#[derive(Default)]
pub(super) struct Conversions {
    current: Option<Arc<Conversion>>,
    /// The names that [`Maintenance::take_converted`] has not returned yet.
    finished: Vec<VectorName>,
}

/// One at a time per shard.
struct Conversion {
    stored: VectorName,
    old: Arc<DenseIndex>,
    new: Arc<DenseIndex>,
    /// The slot from which on both are compared next. Changed under `writer` only.
    next: AtomicU32,
}

impl Maintenance {
    /// Goes on with a conversion, or begins one if it is due. Returns how many vectors were processed.
    pub(super) fn convert_some(&self, budget: usize) -> usize {
        let Some(conversion) = self.current_conversion() else { return 0 };
        let done = with_scratch(|scratch| conversion.new.work(scratch, budget.saturating_mul(LISTED_PER_UNIT)));
        if conversion.new.tail_len() > COPIED_MAX {
            return done;
        }
        // Reads and writes report errors of the store.
        done + self.copy_some(&conversion).unwrap_or(0)
    }

    fn current_conversion(&self) -> Option<Arc<Conversion>> {
        let mut conversions = self.conversions.lock();
        let current = &mut conversions.current;
        if current.as_ref().is_none_or(|conversion| !self.is_wanted(conversion)) {
            *current = self.due_conversion().filter(|conversion| self.is_wanted(conversion)).map(Arc::new);
        }
        current.clone()
    }

    fn due_conversion(&self) -> Option<Conversion> {
        self.state.columns.read().iter().find_map(|(stored, column)| match column {
            Column::Dense(old) if old.should_be_inverted() && old.has_room_for_copy(&self.state.files) => {
                let new = DenseIndex::inverted_for(
                    Arc::clone(&self.state.slots),
                    old.current_params(),
                    Some(&self.state.files),
                );
                let (stored, old, new) = (stored.clone(), Arc::clone(old), Arc::new(new));
                Some(Conversion { stored, old, new, next: AtomicU32::new(0) })
            }
            _ => None,
        })
    }

    /// Whether the settings have left the old index in its place, and want vectors to be indexed.
    fn is_wanted(&self, Conversion { stored, old, .. }: &Conversion) -> bool {
        let is_linking = self.state.settings.load().tuning.get(stored).is_none_or(|tuning| tuning.is_linking);
        is_linking
            && self.state.columns.read().get(stored).and_then(Column::dense).is_some_and(|now| Arc::ptr_eq(now, old))
    }

    /// Repeats some changes of the old index in the new one. If these were all, that takes its place.
    fn copy_some(&self, conversion: &Conversion) -> Result<usize, StorageError> {
        let _writer = self.applier.hold_changes();
        if !self.is_wanted(conversion) {
            return Ok(0);
        }
        let Conversion { stored, old, new, next } = conversion;
        let (first, pin) = (Slot(next.load(Ordering::Relaxed)), self.state.slots.pin());
        let slots = old.differences(new, first, COPIED_MAX);
        for &slot in &slots {
            match (old.vector(&pin, slot), self.state.slots.get(slot)) {
                (None, _) => _ = new.remove(slot),
                (Some(vector), Some((id, _))) if !old.is_intact(&pin, slot) => {
                    new.put(
                        slot,
                        self.state.store.vector(&id, stored)?.as_ref().and_then(Vector::as_dense).unwrap_or(&vector),
                    );
                }
                (Some(vector), _) => new.put(slot, &vector),
            }
        }
        let after = slots.get(COPIED_MAX - 1).map_or(0, |last| last.0 + 1);
        next.store(after, Ordering::Relaxed);
        if (first.0, after) == (0, 0) {
            new.tune(self.state.settings.load().tuning_of(stored));
            new.keep_on_disk(old.current_params().storage);
            self.state.columns.write().insert(stored.clone(), Column::Dense(Arc::clone(new)));
            self.conversions.lock().finished.push(split_stored_name(stored).0.to_owned());
        }
        Ok(slots.len() + 1)
    }

    pub(crate) fn take_converted(&self) -> Vec<VectorName> {
        std::mem::take(&mut self.conversions.lock().finished)
    }

    /// What the index takes that is being filled, and the name of its vector.
    pub(super) fn conversion_memory(&self) -> Option<(VectorName, IndexMemory)> {
        let conversion = self.conversions.lock().current.clone().filter(|conversion| self.is_wanted(conversion))?;
        Some((split_stored_name(&conversion.stored).0.to_owned(), conversion.new.memory()))
    }
}
