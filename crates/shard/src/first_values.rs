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
    pub(crate) fn note_applied(&self, shard: &Shard) {
        if self.empty_count.load(Ordering::Relaxed) > 0 {
            self.recount(shard);
        }
    }

    fn recount(&self, shard: &Shard) {
        let vectors = shard.state.columns.read().values().filter(|column| column.live_len() > 0).count();
        let fields = shard.state.fields.read().ready().filter(|index| index.point_count() > 0).count();
        self.empty_count.store(self.count.load(Ordering::Relaxed).saturating_sub(vectors + fields), Ordering::Relaxed);
        *self.reserved.lock() = None;
    }
}
