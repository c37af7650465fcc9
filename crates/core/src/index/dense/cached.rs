//! What a shard needs to know about the vectors that it stores for an index, and of which that may have copies in memory.

use std::borrow::Cow;

use quiver_model::Slot;
use quiver_paging::slots::{Bitmap, Pin};

use super::vector_index::DenseIndex;
use crate::distance::Distances;
use crate::index::quantization::CodeBuffer;
use crate::index::vectors::Rows;

impl DenseIndex {
    /// Returns whether vectors are read from the source whenever they are needed.
    pub fn is_evicted(&self) -> bool {
        self.rows.is_evicted()
    }

    /// Frees the memory of evicted copies as soon as no search reads them. Returns whether the last eviction or admission has left work
    /// for index threads.
    pub fn settle_cache(&self) -> bool {
        self.rows.settle();
        self.unloaded_len() > 0 || self.unencoded_tail().next().is_some()
    }

    /// Returns the number of vectors that are waiting to be loaded.
    pub fn unloaded_len(&self) -> usize {
        self.rows.waiting_len()
    }

    /// Returns the slots whose vectors are waiting to be loaded.
    pub fn unloaded_slots(&self) -> Bitmap {
        self.rows.waiting_slots(self.slots.bound())
    }

    /// Reads those vectors of `slots` from the source that are waiting to be loaded.
    pub fn load_vectors(&self, slots: &[Slot]) {
        self.rows.load(slots);
    }

    /// Loads a vector that the caller has read, if its slot is waiting for it.
    pub fn supply_vector(&self, slot: Slot, vector: &[f32], buffer: &mut CodeBuffer) {
        if vector.len() == self.params.dim {
            self.rows.supply(slot, vector, buffer);
        }
    }

    /// Returns the kernel that compares its vectors.
    pub fn kernel(&self) -> &Distances {
        &self.rows.kernel
    }

    /// Reads the vectors of some slots in parallel, because the calling thread will ask for them one by one.
    pub fn read_ahead(&self, slots: impl Iterator<Item = Slot>) {
        if self.rows.has_files() {
            self.rows.read_ahead(&slots.filter(|slot| self.live.contains(*slot)).collect::<Vec<_>>());
        }
    }

    /// Reads the vectors of some slots from the source, in parallel. `take` gets each with its position in `slots`, unless it cannot be read.
    pub fn read_each(&self, slots: &[Slot], take: &mut dyn FnMut(usize, &[f32])) {
        self.rows.read_each(slots, take);
    }

    /// Returns whether a faulty device could change vectors in place, because they are in memory-mapped files.
    pub(in crate::index) fn has_mapped_vectors(&self) -> bool {
        self.rows.vector_segments().has_files()
    }

    /// Like [`DenseIndex::vector`], but the inner value is `None` if the vector is not [intact](DenseIndex::is_intact).
    pub(in crate::index) fn intact_vector<'a>(
        &'a self,
        pin: &'a Pin<'_>,
        slot: Slot,
    ) -> Option<Option<Cow<'a, [f32]>>> {
        self.has(slot).then(|| self.rows.intact_vector(pin, slot))
    }

    /// Like [`DenseIndex::intact_vector`] for several slots, whose vectors are read from the source in parallel.
    pub(in crate::index) fn read_intact(&self, slots: &[Slot]) -> Vec<Option<Option<Vec<f32>>>> {
        let (positions, live): (Vec<usize>, Vec<Slot>) =
            slots.iter().enumerate().filter(|(_, slot)| self.has(**slot)).unzip();
        let mut vectors = vec![None; slots.len()];
        for (nth, vector) in positions.into_iter().zip(self.rows.read_intact(&live)) {
            vectors[nth] = Some(vector);
        }
        vectors
    }

    /// Returns whether a slot has this vector, bit for bit.
    pub(in crate::index) fn holds(&self, pin: &Pin<'_>, slot: Slot, vector: &[f32]) -> bool {
        self.has(slot) && self.rows.holds(pin, slot, vector)
    }
}
