//! The lengths (Euclidean norms) of the vectors of an index. Under Dot they decide as much as the directions do.

use std::sync::atomic::{AtomicU32, Ordering};

use quiver_model::Slot;
use quiver_paging::pager::{Arena, Usage};
use quiver_paging::slots::Unused;

/// Up to this ratio of the longest vector to the shortest, Dot ranks vectors about as Cosine does.
const EQUAL_RATIO_MAX: f32 = 1.1;
/// A vector counts as much shorter than another from this ratio on.
pub(in crate::index) const SHORTER_BY: f32 = 2.0;

/// All lengths are stored as their bits, which are ordered as the lengths are.
#[derive(Debug)]
pub(in crate::index) struct Norms {
    /// Only an inverted file needs these.
    by_slot: Option<Arena<AtomicU32>>,
    /// Of all vectors since the index was created or loaded.
    shortest: AtomicU32,
    longest: AtomicU32,
}

impl Norms {
    pub(super) fn new(keeps_each: bool) -> Norms {
        let (shortest, longest) = (AtomicU32::new(f32::INFINITY.to_bits()), AtomicU32::new(0));
        Norms { by_slot: keeps_each.then(|| Arena::new(1)), shortest, longest }
    }

    /// Notes the length of a slot's vector. One thread at a time may call this.
    pub(in crate::index) fn set(&self, slot: Slot, length: f32) {
        self.shortest.fetch_min(length.to_bits(), Ordering::Relaxed);
        self.longest.fetch_max(length.to_bits(), Ordering::Relaxed);
        if let Some(by_slot) = &self.by_slot {
            by_slot.grow_to(slot.0);
            by_slot.grown(slot.0)[0].store(length.to_bits(), Ordering::Relaxed);
        }
    }

    /// The length of a slot's vector; 0 if it is not kept.
    #[inline]
    pub(in crate::index) fn get(&self, slot: Slot) -> f32 {
        let row = self.by_slot.as_ref().and_then(|by_slot| by_slot.row(slot.0));
        row.map_or(0.0, |row| f32::from_bits(row[0].load(Ordering::Relaxed)))
    }

    pub(in crate::index) fn shortest(&self) -> f32 {
        f32::from_bits(self.shortest.load(Ordering::Relaxed))
    }

    /// Returns the shortest and the longest length, which [`Norms::set`] restores.
    pub(in crate::index) fn range(&self) -> [f32; 2] {
        [self.shortest(), f32::from_bits(self.longest.load(Ordering::Relaxed))]
    }

    /// Whether the vectors differ in length.
    pub(in crate::index) fn differ(&self) -> bool {
        f32::from_bits(self.longest.load(Ordering::Relaxed)) > self.shortest() * EQUAL_RATIO_MAX
    }

    /// Whether a vector is much shorter than the longest.
    pub(in crate::index) fn has_short_vectors(&self) -> bool {
        f32::from_bits(self.longest.load(Ordering::Relaxed)) > self.shortest() * SHORTER_BY
    }

    pub(in crate::index) fn release(&self, unused: &Unused) {
        self.by_slot.iter().for_each(|by_slot| by_slot.release(unused));
    }

    pub(in crate::index) fn usage(&self) -> Usage {
        self.by_slot.as_ref().map(Arena::usage).unwrap_or_default()
    }
}
