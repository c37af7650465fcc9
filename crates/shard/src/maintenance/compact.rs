//! Gives the memory of deleted points back to the system, and the disk space of their rows in mapped files.
//!
//! Free slots are spread over all pages. So the points of the highest slots are moved to the lowest free ones, in the same way as
//! when they get new vectors: searches go on, and the index threads link them again. When the graphs have been repaired, the highest
//! slots are free, and their pages are released. Nothing that is stored changes.

use std::sync::atomic::Ordering;

use parking_lot::RwLockWriteGuard;
use quiver_core::index::Repairs;

use super::Maintenance;

/// Fewer free slots are left to new points: less than so many, or than one in so many.
const FREE_MIN: usize = 1_024;

const FREE_ONE_IN: usize = 8;

/// So many suffice in a shard that has a checkpoint, and fewer points than free slots: its files would be mostly garbage.
pub(super) const FREED_SLOTS_MIN: usize = 64;

/// Points that are moved at once, when no more than so many wait for their graphs.
const MOVED_MAX: usize = 256;

impl Maintenance {
    pub(crate) fn has_many_free_slots(&self) -> bool {
        let (free, live) = (self.state.slots.unreleased_count(), self.state.slots.live_count());
        let has_files = self.checkpoints.saved_slots.load(Ordering::Acquire) > 0;
        (free >= FREE_MIN && free * FREE_ONE_IN >= free + live) || (has_files && free >= FREED_SLOTS_MIN.max(live))
    }

    pub(crate) fn compact(&self) -> bool {
        let Some(_writer) = self.applier.try_hold_changes() else { return false };
        let columns = self.state.all_columns();
        if let Some(unused) = self.state.slots.release_unused() {
            columns.iter().for_each(|column| column.release(&unused));
            self.state.ids.write().shrink(unused.first());
        }
        let is_due = self.has_many_free_slots() && self.is_linking();
        if is_due && !self.is_compacting.swap(true, Ordering::AcqRel) {
            // So each row of links is repaired once, not after every few moves.
            columns.iter().for_each(|column| column.set_repairs(Repairs::Deferred));
        }
        is_due
    }

    pub(crate) fn compact_fields(&self) {
        let mut has_more = self.state.fields.try_write().is_some_and(|mut fields| fields.compact());
        while has_more {
            let mut fields = self.state.fields.write();
            has_more = fields.compact();
            RwLockWriteGuard::unlock_fair(fields);
        }
    }

    /// Whether moved points would be linked again.
    pub(super) fn is_linking(&self) -> bool {
        self.state.settings.load().tuning.values().all(|tuning| tuning.is_linking)
    }

    /// Moves some points to lower slots, if the shard is being compacted. Returns how many.
    pub(super) fn move_down(&self) -> usize {
        if !self.is_compacting.load(Ordering::Acquire) {
            return 0;
        }
        let columns = self.state.all_columns();
        let is_behind = || columns.iter().any(|column| column.tail_len() > MOVED_MAX);
        if is_behind() && self.state.slots.unreleased_count() >= MOVED_MAX {
            return 0;
        }
        let _writer = self.applier.hold_changes();
        let slots = if self.is_linking() && self.state.check_kept().is_ok() {
            self.state.slots.above_free(MOVED_MAX)
        } else {
            Vec::new()
        };
        // Reads and writes report errors of the store.
        if !slots.is_empty() && self.applier.move_points(&slots).is_ok() {
            return slots.len();
        }
        self.is_compacting.store(false, Ordering::Release);
        self.state.all_columns().iter().for_each(|column| column.set_repairs(Repairs::Now));
        0
    }
}
