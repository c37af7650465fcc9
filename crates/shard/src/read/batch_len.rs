//! Chooses how many points are read at once. A batch cannot be stopped, and its size is known only after it has been read.

use std::sync::atomic::{AtomicUsize, Ordering};

use quiver_model::PointId;
use quiver_storage::{ShardStore, StorageError};

/// Reading this much takes about a millisecond.
const BATCH_BYTES: usize = 1 << 20;

/// The length of a shard's first batch.
const FIRST_LEN: usize = 64;

/// The number of points that fit into a batch, judged by the last batch that any request has read from the shard.
pub(super) struct BatchLen(AtomicUsize);

impl Default for BatchLen {
    fn default() -> BatchLen {
        BatchLen(AtomicUsize::new(FIRST_LEN))
    }
}

impl BatchLen {
    pub(super) fn get(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    /// Records a batch that was read. The length grows to at most twice its `count`, because a few small points say little about others.
    pub(super) fn note(&self, count: usize, bytes: usize) {
        let len = self.get();
        let next = fitting_count(bytes / count.max(1)).min(len.max(2 * count));
        // Searches on all threads read this, so it is written only when it changes.
        if next != len {
            self.0.store(next, Ordering::Relaxed);
        }
    }
}

/// Returns how many points of this size a batch may have, which is at least one.
fn fitting_count(point_bytes: usize) -> usize {
    (BATCH_BYTES / point_bytes.max(1)).max(1)
}

/// Splits `items` into batches, and calls `len` for the length of each.
pub(super) fn in_batches<T>(mut items: &[T], len: impl Fn() -> usize) -> impl Iterator<Item = &[T]> {
    std::iter::from_fn(move || {
        let (batch, rest) = items.split_at(len().min(items.len()));
        items = rest;
        (!batch.is_empty()).then_some(batch)
    })
}

/// Returns the size of a point's whole payload. A read of only some keys costs that much too, but does not report it.
pub(crate) fn stored_payload_bytes(store: &ShardStore, id: &PointId) -> Result<usize, StorageError> {
    Ok(store.payloads_as_json(std::slice::from_ref(id))?.pop().flatten().map_or(0, |json| json.as_bytes().len()))
}
