//! Reserves memory for the first values of a shard's named vectors and payload indexes.
//!
//! Each of these allocates its arrays with its first value. A short write to many shards with many of them can therefore take more
//! memory than the node has, before any measurement shows that.

use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use quiver_core::memory::{Memory, Pending};

use crate::{Shard, ShardSettings};

/// This is about what a vector or an index allocates in one shard for its first value.
pub const FIRST_VALUE_BYTES: usize = 10 << 10;
/// A value and its name take at least this much in a command.
const ENCODED_VALUE_BYTES_MIN: usize = 4;

#[derive(Default)]
pub(crate) struct FirstValues {
    /// The number of vectors and indexes in the settings.
    count: AtomicUsize,
    /// At most this many of them are still empty.
    empty_count: AtomicUsize,
    reserved: Mutex<Option<Pending>>,
}

impl FirstValues {
    /// Notes the settings that a shard has now.
    pub(crate) fn configure(&self, shard: &Shard, settings: &ShardSettings) {
        self.count.store(settings.vectors.len() + settings.fields.len(), Ordering::Relaxed);
        self.recount(shard);
        *self.reserved.lock() = None;
    }

    /// Reserves what a command of this length may allocate, until the shard applies an entry. It returns false if that does not fit.
    pub(crate) fn reserve(&self, memory: &Memory, command_len: usize, adds_data: impl FnOnce() -> bool) -> bool {
        let count = self.empty_count.load(Ordering::Relaxed).min(command_len / ENCODED_VALUE_BYTES_MIN);
        if count == 0 || !adds_data() {
            return true;
        }
        let (bytes, mut reserved) = (count * FIRST_VALUE_BYTES, self.reserved.lock());
        if reserved.as_ref().is_some_and(|reserved| reserved.bytes() >= bytes) {
            return true;
        }
        memory.promise(bytes).map(|promised| *reserved = Some(promised)).is_some()
    }

    /// Ends the reservation, because the memory is in use now.
    pub(crate) fn note_applied(&self, shard: &Shard, memory: &Memory) {
        let before = self.empty_count.load(Ordering::Relaxed);
        if before > 0 {
            let (now, reserved) = (self.recount(shard), self.reserved.lock().take());
            let filled_bytes = before.saturating_sub(now) * FIRST_VALUE_BYTES;
            memory.note_allocated(reserved.as_ref().map_or(0, |reserved| filled_bytes.min(reserved.bytes())));
        }
    }

    /// Updates the number of empty vectors and indexes, and returns it.
    fn recount(&self, shard: &Shard) -> usize {
        let vectors = shard.state.columns.read().values().filter(|column| column.live_len() > 0).count();
        let fields = shard.state.fields.read().ready().filter(|index| index.point_count() > 0).count();
        let empty_count = self.count.load(Ordering::Relaxed).saturating_sub(vectors + fields);
        self.empty_count.store(empty_count, Ordering::Relaxed);
        empty_count
    }
}
