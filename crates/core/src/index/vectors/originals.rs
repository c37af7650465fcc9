//! The unscaled vectors of an index that holds them normalized. Bytes could not be stored with length 1, because they would all be 0.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use quiver_model::vector::normalize;
use quiver_model::{Slot, Vector};
use quiver_paging::pager::{Arena, Usage};
use quiver_paging::slots::{Pin, SlotValues, Slots, Unused};

use super::cache::VectorSource;
use super::dense_rows::checksum;

/// At most one vector per slot. The index decides which slots are live: a vector is put here before it is put there,
/// and removed after.
#[derive(Debug)]
pub struct Originals {
    /// These are empty if the vectors are `stored`.
    vectors: SlotValues<Vector>,
    stored: Option<Arc<Stored>>,
}

/// Dense vectors that stay in the storage of their shard.
struct Stored {
    source: Box<dyn VectorSource>,
    dim: usize,
    checksums: Arena<AtomicU32>,
}

impl Originals {
    /// No vectors yet, for the slots of a shard.
    pub fn new(slots: Arc<Slots>) -> Originals {
        Originals { vectors: SlotValues::new(slots), stored: None }
    }

    /// Leaves the vectors to `source`. It also returns the source of their normalized forms, for the index.
    pub(in crate::index) fn with_source(
        slots: Arc<Slots>,
        source: Box<dyn VectorSource>,
        dim: usize,
    ) -> (Originals, Box<dyn VectorSource>) {
        let stored = Arc::new(Stored { source, dim, checksums: Arena::new(1) });
        (Originals { stored: Some(Arc::clone(&stored)), ..Originals::new(slots) }, Box::new(Normalized(stored)))
    }

    /// Stores the vector of a slot that was just allocated.
    ///
    /// # Panics
    /// If the slot has a vector already.
    pub fn put(&self, slot: Slot, vector: Vector) {
        let Some(stored) = &self.stored else { return self.vectors.put(slot, vector) };
        stored.checksums.grow_to(slot.0);
        stored.checksums.grown(slot.0)[0].store(checksum(vector.as_dense().unwrap_or_default()), Ordering::Relaxed);
    }

    /// Removes the vector of a slot.
    pub fn remove(&self, slot: Slot) {
        self.vectors.remove(slot);
    }

    /// Gives back the memory of these slots.
    pub fn release(&self, unused: &Unused) {
        self.vectors.release(unused);
        self.stored.iter().for_each(|stored| stored.checksums.release(unused));
    }

    /// Reads the length of every vector.
    pub fn usage(&self) -> Usage {
        let of_vector = |vector: &Vector| match vector {
            Vector::Dense(values) => size_of_val(values.as_slice()),
            Vector::Multi(vector) => size_of_val(vector.values()),
            Vector::Sparse(vector) => size_of_val(vector.indices()) + size_of_val(vector.values()),
            Vector::Pending(_) => 0,
        };
        self.stored.as_ref().map_or_else(|| self.vectors.usage(of_vector), |stored| stored.checksums.usage())
    }

    /// Returns the vector of a slot, if it is in memory.
    pub fn vector<'a>(&'a self, pin: &'a Pin<'_>, slot: Slot) -> Option<&'a Vector> {
        self.vectors.get(pin, slot)
    }

    /// Returns the vector of a live slot, unless it cannot be read.
    pub(in crate::index) fn read(&self, pin: &Pin<'_>, slot: Slot) -> Option<Vector> {
        let Some(stored) = &self.stored else { return self.vector(pin, slot).cloned() };
        let mut found = None;
        stored.read([slot].into_iter(), &mut |_, vector| found = Some(Vector::Dense(vector.to_vec())));
        found
    }

    /// Returns whether a live slot has this vector, bit for bit. Its checksum usually spares reading another one.
    pub(in crate::index) fn holds(&self, pin: &Pin<'_>, slot: Slot, vector: &Vector) -> bool {
        let may_be_same = |stored: &Arc<Stored>| vector.as_dense().map(checksum) == Some(stored.checksum(slot));
        self.stored.as_ref().is_none_or(may_be_same) && self.read(pin, slot).is_some_and(|held| held.is_same(vector))
    }
}

impl Stored {
    fn checksum(&self, slot: Slot) -> u32 {
        self.checksums.row(slot.0).map_or(0, |row| row[0].load(Ordering::Relaxed))
    }

    /// Passes each vector that still matches its checksum to `take`, with its position in `slots`.
    fn read(&self, slots: impl Iterator<Item = Slot>, take: &mut dyn FnMut(usize, &[f32])) {
        let wanted: Vec<(Slot, u32)> = slots.map(|slot| (slot, self.checksum(slot))).collect();
        self.source.read(&wanted, &|_| self.dim, &mut |nth, vector, sum| {
            if sum == wanted[nth].1 {
                take(nth, vector);
            }
        });
    }
}

impl fmt::Debug for Stored {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Stored").field("dim", &self.dim).finish_non_exhaustive()
    }
}

struct Normalized(Arc<Stored>);

impl VectorSource for Normalized {
    fn read(&self, wanted: &[(Slot, u32)], _len: &dyn Fn(usize) -> usize, take: &mut dyn FnMut(usize, &[f32], u32)) {
        let mut scaled = Vec::new();
        self.0.read(wanted.iter().map(|(slot, _)| *slot), &mut |nth, vector| {
            vector.clone_into(&mut scaled);
            normalize(&mut scaled);
            take(nth, &scaled, checksum(&scaled));
        });
    }

    fn is_cached(&self) -> bool {
        self.0.source.is_cached()
    }

    fn expect_reads(&self) {
        self.0.source.expect_reads();
    }
}
