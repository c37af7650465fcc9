//! Reserves memory for the first values of a shard's named vectors and payload indexes.
//!
//! Each of these allocates its arrays with its first value. A short write to many shards with many of them can therefore take more
//! memory than the node has, before any measurement shows that.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use quiver_core::memory::{Memory, Pending};
use quiver_model::payload::{Path, Segment};
use quiver_model::vector::split_stored_name;

use crate::command::may_add_data;
use crate::{Shard, ShardSettings};

/// This is about what a vector or an index allocates in one shard for its first value.
pub const FIRST_VALUE_BYTES: usize = 10 << 10;
/// A value and its name take at least this much in a command.
const ENCODED_VALUE_BYTES_MIN: usize = 4;
/// A command is not searched for names if that would read more than this.
const SEARCHED_BYTES_MAX: usize = 1 << 30;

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

    /// Reserves what a command may allocate, until the shard applies an entry. It returns false if that does not fit.
    pub(crate) fn reserve(&self, memory: &Memory, command: &[u8], shard: impl FnOnce() -> Arc<Shard>) -> bool {
        let count = self.empty_count.load(Ordering::Relaxed).min(command.len() / ENCODED_VALUE_BYTES_MIN);
        let reserve = |count: usize| {
            let (bytes, mut reserved) = (count * FIRST_VALUE_BYTES, self.reserved.lock());
            reserved.as_ref().map_or(0, Pending::bytes) >= bytes
                || memory.promise(bytes).map(|promised| *reserved = Some(promised)).is_some()
        };
        // The second estimate is closer, but searches the command.
        count == 0 || !may_add_data(command) || reserve(count) || reserve(count.min(named_count(&shard(), command)))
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

/// Returns how many of a shard's empty vectors and indexes may have their names in a command.
fn named_count(shard: &Shard, command: &[u8]) -> usize {
    let mut names: Vec<String> = Vec::new();
    for (stored, _) in shard.state.columns.read().iter().filter(|(_, column)| column.live_len() == 0) {
        names.push(split_stored_name(stored).0.to_owned());
    }
    names.extend(shard.state.fields.read().without_values().map(|path| last_key(path).to_owned()));
    let is_searched = names.len().saturating_mul(command.len()) <= SEARCHED_BYTES_MAX;
    names.iter().filter(|name| !is_searched || memchr::memmem::find(command, name.as_bytes()).is_some()).count()
}

fn last_key(path: &Path) -> &str {
    let mut keys = path.rest.iter().filter_map(|step| if let Segment::Key(key) = step { Some(key) } else { None });
    keys.next_back().unwrap_or(&path.first)
}
