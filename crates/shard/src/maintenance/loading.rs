//! Fills the caches of the dense indexes, after a start or once there is memory for them again.
//!
//! Index threads scan the store for the vectors. Meanwhile an index reads those that a request needs by itself, so results do not depend on
//! the progress. An index whose cache is evicted loads nothing, unless its checkpoint is of an earlier release and has no checksums.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use quiver_core::index::{CodeBuffer, Column, DenseIndex};
use quiver_model::{PointId, Vector, VectorName};
use quiver_storage::StorageError;

use super::Maintenance;
use super::open::LOOKED_UP_ONE_IN;

/// One step of the scan reads about this many bytes.
const STEP_BYTES: usize = 2 << 20;

/// One step after the scan looks up this many vectors.
const STEP_SLOTS: usize = 1_024;

/// The progress of the loading.
#[derive(Default)]
pub(super) struct Loading {
    /// A thread holds this lock while it reads, but not while it quantizes what it has read.
    scan: Mutex<Scan>,
}

#[derive(Default)]
struct Scan {
    /// The next point, or `None` for the first one.
    from: Option<PointId>,
    has_ended: bool,
}

impl Maintenance {
    pub(crate) fn unloaded_vector_count(&self) -> usize {
        self.state.columns.read().values().filter_map(Column::dense).map(|index| index.unloaded_len()).sum()
    }

    pub(crate) fn loading_failure(&self) -> Option<&StorageError> {
        self.state.sources.failure()
    }

    pub(crate) fn load_vectors(&self) -> bool {
        if self.state.all_columns().iter().filter_map(Column::dense).any(|index| index.copy_mapped_codes()) {
            return true;
        }
        let indexes = self.state.loading_indexes();
        let Some((_, first)) = indexes.first() else {
            *self.loading.scan.lock() = Scan::default();
            return false;
        };
        let _pin = self.state.slots.pin();
        let has_many = first.unloaded_len() * LOOKED_UP_ONE_IN > self.state.slots.live_count();
        let Some(vectors) = has_many.then(|| self.scan_vectors()).flatten() else {
            // Only few are left, the scan has met corrupted data, or another thread is about to supply the last vectors.
            first.load_vectors(&first.unloaded_slots().iter().take(STEP_SLOTS).collect::<Vec<_>>());
            return true;
        };
        if first.is_evicted() {
            // The next checkpoint saves the checksums, so that they are computed only once.
            self.state.field_changes.fetch_add(vectors.len() as u64, Ordering::AcqRel);
        }
        let mut buffer = CodeBuffer::default();
        for (id, stored, vector) in vectors {
            if let Some(((_, index), location)) =
                indexes.iter().find(|(name, _)| *name == stored).zip(self.state.location_of(&id))
            {
                index.supply_vector(location.slot, &vector, &mut buffer);
            }
        }
        true
    }

    pub(crate) fn follow_memory(&self) -> bool {
        if let Some(fields) = self.state.fields.try_read() {
            fields.count_second();
        }
        let has_work = |index: &&Arc<DenseIndex>| index.settle_cache() || index.do_searches_need_sweep();
        self.state.all_columns().iter().filter_map(Column::dense).filter(has_work).count() > 0
            || self.may_convert()
            || self.is_retry_due()
    }

    /// Fails if a vector cannot be read.
    pub(crate) fn load_all_vectors(&self) -> Result<(), StorageError> {
        while self.loading_failure().is_none() && self.load_vectors() {}
        self.check_reads()
    }

    /// Fails if the store has returned an error for a vector since the shard was opened.
    pub(super) fn check_reads(&self) -> Result<(), StorageError> {
        self.loading_failure().cloned().map_or(Ok(()), Err)
    }

    /// Reads the next dense vectors from the store. It returns `None` once the scan has ended.
    fn scan_vectors(&self) -> Option<Vec<(PointId, VectorName, Vec<f32>)>> {
        let mut scan = self.loading.scan.lock();
        if std::mem::replace(&mut scan.has_ended, true) {
            return None;
        }
        let (view, mut vectors, mut bytes) = (self.state.store.view().uncached(), Vec::new(), 0);
        // The lookups after the scan report an error.
        for (id, stored, vector) in view.iter_vectors(scan.from.clone()).map_while(Result::ok) {
            if bytes >= STEP_BYTES && scan.from.as_ref() != Some(&id) {
                *scan = Scan { from: Some(id), has_ended: false };
                break;
            }
            // Every other vector counts a little, so that a step is short even if it finds no dense ones.
            bytes += vector.as_dense().map_or(0, size_of_val) + size_of::<Vector>();
            if let Vector::Dense(values) = vector {
                vectors.push((id, stored, values));
            }
        }
        Some(vectors)
    }
}
