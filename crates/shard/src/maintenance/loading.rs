//! Loads the dense vectors of a shard that was opened without them.
//!
//! Index threads scan the store for them. Meanwhile an index reads those that a request needs by itself, so results do not depend on the
//! progress. A change loads the vectors of its points before it is written, because the store then no longer has them.

use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use quiver_core::index::{CodeBuffer, Column, VectorSource};
use quiver_model::{PointId, Vector, VectorName};
use quiver_paging::slots::Slots;
use quiver_storage::{ShardStore, StorageError};

use super::Maintenance;

/// One step of the scan reads about this many bytes.
const STEP_BYTES: usize = 2 << 20;

/// One step after the scan looks up this many vectors.
const STEP_SLOTS: usize = 1_024;

/// The progress of the loading.
#[derive(Default)]
pub(super) struct Loading {
    /// A thread holds this lock while it reads, but not while it quantizes what it has read.
    scan: Mutex<Scan>,
    /// Why the first vector that could not be read has failed.
    failure: Arc<OnceLock<StorageError>>,
}

#[derive(Default)]
struct Scan {
    /// The next point, or `None` for the first one.
    from: Option<PointId>,
    has_ended: bool,
}

impl Loading {
    /// Returns the source for the column with this stored name.
    pub(super) fn source(&self, store: &ShardStore, slots: &Arc<Slots>, stored: &str) -> VectorSource {
        let (store, slots, stored) = (store.clone(), Arc::clone(slots), stored.to_owned());
        let failure = Arc::clone(&self.failure);
        Box::new(move |slot| match store.vector(&slots.get(slot)?.0, &stored) {
            Ok(Some(Vector::Dense(values))) => Some(values),
            // The vector has been dropped, or the shard has been removed.
            Ok(_) => None,
            Err(error) => {
                failure.get_or_init(|| error);
                None
            }
        })
    }
}

impl Maintenance {
    pub(crate) fn unloaded_vector_count(&self) -> usize {
        self.state.columns.read().values().filter_map(Column::dense).map(|index| index.deferred_len()).sum()
    }

    pub(crate) fn loading_failure(&self) -> Option<&StorageError> {
        self.loading.failure.get()
    }

    pub(crate) fn load_vectors(&self) -> bool {
        if self.state.all_columns().iter().filter_map(Column::dense).any(|index| index.copy_mapped_codes()) {
            return true;
        }
        let indexes = self.state.loading_indexes();
        let Some((_, first)) = indexes.first() else { return false };
        let _pin = self.state.slots.pin();
        let Some(vectors) = self.scan_vectors() else {
            // The scan has met corrupted data, or another thread is about to supply the last vectors.
            first.load_deferred(&first.deferred_slots().iter().take(STEP_SLOTS).collect::<Vec<_>>());
            return true;
        };
        let mut buffer = CodeBuffer::default();
        for (id, stored, vector) in vectors {
            if let Some(((_, index), location)) =
                indexes.iter().find(|(name, _)| *name == stored).zip(self.state.location_of(&id))
            {
                index.supply_deferred(location.slot, &vector, &mut buffer);
            }
        }
        true
    }

    /// Fails if a vector cannot be read.
    pub(crate) fn load_all_vectors(&self) -> Result<(), StorageError> {
        while self.loading_failure().is_none() && self.load_vectors() {}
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
