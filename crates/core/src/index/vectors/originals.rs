//! Unscaled vectors, for an index that holds them scaled: bytes scaled to length 1 would all be 0.

use std::sync::Arc;

use quiver_model::{Slot, Vector};
use quiver_paging::pager::Usage;
use quiver_paging::slots::{Pin, SlotValues, Slots, Unused};

/// At most one vector per slot. The index decides which slots are live: a vector is put here before it is put there,
/// and removed after.
#[derive(Debug)]
pub struct Originals {
    /// The two columns of a rebuild share them.
    vectors: SlotValues<Arc<Vector>>,
}

impl Originals {
    /// No vectors yet, for the slots of a shard.
    pub fn new(slots: Arc<Slots>) -> Originals {
        Originals { vectors: SlotValues::new(slots) }
    }

    /// Stores the vector of a slot that was just allocated.
    ///
    /// # Panics
    /// If the slot has a vector already.
    pub fn put(&self, slot: Slot, vector: Vector) {
        self.vectors.put(slot, Arc::new(vector));
    }

    /// Stores the vector that `other` has for this slot, without copying it.
    pub(in crate::index) fn share(&self, other: &Originals, pin: &Pin<'_>, slot: Slot) {
        other.vectors.get(pin, slot).into_iter().for_each(|vector| self.vectors.put(slot, Arc::clone(vector)));
    }

    /// Removes the vector of a slot.
    pub fn remove(&self, slot: Slot) {
        self.vectors.remove(slot);
    }

    /// Gives back the memory of these slots.
    pub fn release(&self, unused: &Unused) {
        self.vectors.release(unused);
    }

    /// Reads the length of every vector.
    pub fn usage(&self) -> Usage {
        let of_vector = |vector: &Arc<Vector>| match &**vector {
            Vector::Dense(values) => size_of_val(values.as_slice()),
            Vector::Multi(vector) => size_of_val(vector.values()),
            Vector::Sparse(vector) => size_of_val(vector.indices()) + size_of_val(vector.values()),
            Vector::Pending(_) => 0,
        };
        self.vectors.usage(of_vector)
    }

    /// The vector of a slot.
    pub fn vector<'a>(&'a self, pin: &'a Pin<'_>, slot: Slot) -> Option<&'a Vector> {
        self.vectors.get(pin, slot).map(Arc::as_ref)
    }
}
