//! The rows of the slots that are in no window yet.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::RwLock;
use quiver_model::Slot;
use quiver_paging::slots::LiveBits;

use super::row::Row;

/// What the map takes for each row. Its nodes are about half full.
const ENTRY_BYTES: usize = 2 * (size_of::<Slot>() + size_of::<Box<[u8]>>());

/// A set of slots with their rows, which any thread may read and change.
#[derive(Debug)]
pub(super) struct Tail {
    slots: LiveBits,
    /// Locked briefly, to read, add or remove one row.
    rows: RwLock<BTreeMap<Slot, Box<[u8]>>>,
    memory_bytes: AtomicUsize,
}

impl Tail {
    pub(super) fn new() -> Tail {
        Tail { slots: LiveBits::new(), rows: RwLock::default(), memory_bytes: AtomicUsize::new(0) }
    }

    pub(super) fn slots(&self) -> &LiveBits {
        &self.slots
    }

    /// Adds a slot that is not in the tail, with the result of [`Row::pack`].
    pub(super) fn insert(&self, slot: Slot, row: Box<[u8]>) {
        self.memory_bytes.fetch_add(ENTRY_BYTES + row.len(), Ordering::Relaxed);
        self.rows.write().insert(slot, row);
        self.slots.grow_to(slot);
        self.slots.set(slot);
    }

    /// Removes a slot, and returns whether it was in the tail.
    pub(super) fn remove(&self, slot: Slot) -> bool {
        let Some(row) = self.slots.clear(slot).then(|| self.rows.write().remove(&slot)).flatten() else { return false };
        self.memory_bytes.fetch_sub(ENTRY_BYTES + row.len(), Ordering::Relaxed);
        true
    }

    /// Calls `read` with the row of a slot, if that is in the tail.
    pub(super) fn with_row<T>(&self, slot: Slot, read: impl FnOnce(Row<'_>) -> T) -> Option<T> {
        if !self.slots.contains(slot) {
            return None;
        }
        self.rows.read().get(&slot).map(|bytes| read(Row::new(bytes)))
    }

    /// Returns the number of bytes allocated for rows.
    pub(super) fn memory_bytes(&self) -> usize {
        self.memory_bytes.load(Ordering::Relaxed)
    }
}
