//! Gives the memory of deleted points back to the system, and the disk space of their rows in mapped files.
//!
//! Free slots are spread over all pages. So the points of the highest slots are moved to the lowest free ones, in the same way as
//! when they get new vectors: searches go on, and the index threads link them again. When the graphs have been repaired, the highest
//! slots are free, and their pages are released. Nothing that is stored changes.

use std::sync::atomic::Ordering;

use parking_lot::RwLockWriteGuard;
use quiver_core::index::Repairs;
use quiver_model::{NamedVectors, Slot};
use quiver_storage::StorageError;

use crate::update::{Changing, MemoryUpdate};
use crate::{PointLocation, Shard};

/// Fewer free slots are left to new points: less than so many, or than one in so many.
const FREE_MIN: usize = 1_024;
const FREE_ONE_IN: usize = 8;
/// So many suffice in a shard that has a checkpoint, and fewer points than free slots: its files would be mostly garbage.
pub(crate) const FREED_SLOTS_MIN: usize = 64;
/// Points that are moved at once, when no more than so many wait for their graphs.
const MOVED_MAX: usize = 256;

impl Shard {
    /// Whether deleted points have left so much memory that [`Shard::compact`] is worth its work.
    pub fn has_many_free_slots(&self) -> bool {
        let (free, live) = (self.slots.unreleased_count(), self.slots.live_count());
        let has_files = self.checkpoints.saved_slots.load(Ordering::Acquire) > 0;
        (free >= FREE_MIN && free * FREE_ONE_IN >= free + live) || (has_files && free >= FREED_SLOTS_MIN.max(live))
    }

    /// Releases the highest slots, as far as they are free. If many others are, lets [`Shard::index_work`] move points there, after
    /// which this releases more. Does nothing while a change is applied. Returns whether there is index work.
    pub fn compact(&self) -> bool {
        let Some(_writer) = self.writer.try_lock() else { return false };
        let columns = self.all_columns();
        if let Some(unused) = self.slots.release_unused() {
            columns.iter().for_each(|column| column.release(&unused));
            self.ids.write().shrink(unused.first());
        }
        let is_due = self.has_many_free_slots() && self.is_linking();
        if is_due && !self.maintenance.is_compacting.swap(true, Ordering::AcqRel) {
            // So each row of links is repaired once, not after every few moves.
            columns.iter().for_each(|column| column.set_repairs(Repairs::Deferred));
        }
        is_due
    }

    /// Gives back what changes have left in the field indexes, unless these are in use. Reads and writes go on in between.
    pub fn compact_fields(&self) {
        let mut has_more = self.fields.try_write().is_some_and(|mut fields| fields.compact());
        while has_more {
            let mut fields = self.fields.write();
            has_more = fields.compact();
            RwLockWriteGuard::unlock_fair(fields);
        }
    }

    /// Whether moved points would be linked again.
    pub(crate) fn is_linking(&self) -> bool {
        self.settings.load().tuning.values().all(|tuning| tuning.is_linking)
    }

    /// Moves some points to lower slots, if the shard is being compacted. Returns how many.
    pub(crate) fn move_down(&self) -> usize {
        if !self.maintenance.is_compacting.load(Ordering::Acquire) {
            return 0;
        }
        let columns = self.all_columns();
        let is_behind = || columns.iter().any(|column| column.tail_len() > MOVED_MAX);
        if is_behind() && self.slots.unreleased_count() >= MOVED_MAX {
            return 0;
        }
        let _writer = self.writer.lock();
        let slots =
            if self.is_linking() && self.check_kept().is_ok() { self.slots.above_free(MOVED_MAX) } else { Vec::new() };
        // Reads and writes report errors of the store.
        if !slots.is_empty() && self.move_points(&slots).is_ok() {
            return slots.len();
        }
        self.maintenance.is_compacting.store(false, Ordering::Release);
        self.all_columns().iter().for_each(|column| column.set_repairs(Repairs::Now));
        0
    }

    /// Gives other slots to the points of these. The caller holds `writer`.
    fn move_points(&self, slots: &[Slot]) -> Result<(), StorageError> {
        let updates = slots.iter().filter_map(|slot| self.update_that_moves(*slot).transpose());
        let updates = updates.collect::<Result<_, _>>()?;
        let _changing = Changing::begin(&self.change_clock);
        self.update_memory(updates)
    }

    /// `None`: the slot has no point.
    fn update_that_moves(&self, slot: Slot) -> Result<Option<MemoryUpdate>, StorageError> {
        let Some((id, vectors_version)) = self.slots.get(slot) else { return Ok(None) };
        let Some(PointLocation { version, .. }) = self.location_of(&id).filter(|at| at.slot == slot) else {
            return Ok(None);
        };
        let (pin, mut vectors) = (self.slots.pin(), NamedVectors::new());
        for (stored, column) in self.columns.read().iter() {
            let vector = if column.is_intact(&pin, slot) {
                column.vector(&pin, slot)
            } else {
                self.store.vector(&id, stored)?
            };
            vectors.extend(vector.map(|vector| (stored.clone(), vector)));
        }
        Ok(Some(MemoryUpdate::Put { id, version, vectors_version, vectors, payload: None, old: Some(slot) }))
    }
}
