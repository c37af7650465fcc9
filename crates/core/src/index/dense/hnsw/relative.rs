//! Relative distances, by which links are chosen under Euclid and Manhattan if some vectors are much shorter than most.
//!
//! Short vectors are hubs: they are near to all others. With plain distances, every vector would link only to a few shorter ones, whose
//! rows have no room for the links back. A relative distance is the distance divided by the geometric mean of the two lengths. It depends
//! only on the angle and on the ratio of the lengths, so a vector is linked to others of about its own length and direction, and there
//! are no hubs.
//!
//! A search compares plain distances, so shorter vectors still draw it to themselves. It gets past them by a [second walk](super::second_walk).

use std::sync::atomic::Ordering;

use quiver_model::{Metric, Slot};
use quiver_paging::slots::Pin;

use crate::index::dense::vector_index::VectorIndex;
use crate::index::vectors::{Rows, Spread};

impl<R: Rows> VectorIndex<R> {
    pub(super) fn spread(&self) -> Option<&Spread> {
        self.rows.dense()?.spread.as_ref()
    }

    /// Fills `out` with the distances from `slot` to `others` by which links are chosen. All of them are encoded.
    #[inline]
    pub(in crate::index::dense) fn link_distances(
        &self,
        pin: &Pin<'_>,
        slot: Slot,
        others: &[Slot],
        out: &mut Vec<f32>,
    ) {
        self.score(pin, self.rows.slot_query(pin, slot), others, out);
        self.make_relative(slot, others, out);
    }

    pub(super) fn has_relative_distances(&self) -> bool {
        self.spread().is_some_and(|spread| f32::from_bits(spread.offset.load(Ordering::Relaxed)) != 0.0)
    }

    /// Turns the plain `distances` from `slot` to `others` into those by which links are chosen.
    #[inline]
    pub(super) fn make_relative(&self, slot: Slot, others: &[Slot], distances: &mut [f32]) {
        let Some(spread) = self.spread() else { return };
        let offset = f32::from_bits(spread.offset.load(Ordering::Relaxed));
        if offset != 0.0 {
            self.divide_by_lengths((spread, offset), slot, others, distances);
        }
    }

    /// This is not inlined, because most data never needs it and it would enlarge the inner loop of every search.
    #[cold]
    #[inline(never)]
    fn divide_by_lengths(&self, (spread, offset): (&Spread, f32), slot: Slot, others: &[Slot], distances: &mut [f32]) {
        let own = spread.length(slot) + offset;
        for (other, distance) in others.iter().zip(distances) {
            let product = (own * (spread.length(*other) + offset)).clamp(f32::MIN_POSITIVE, f32::MAX);
            // Euclidean distances are squared.
            *distance /= if self.params.metric == Metric::Euclid { product } else { product.sqrt() };
        }
    }
}
