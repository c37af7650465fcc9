//! Relative distances, by which links are chosen under Euclid and Manhattan if some vectors are much shorter than most.
//!
//! Short vectors are hubs: they are near to all others. With plain distances, every vector would link only to a few shorter ones, whose
//! rows have no room for the links back. A relative distance is the distance divided by the geometric mean of the two lengths. It depends
//! only on the angle and on the ratio of the lengths, so a vector is linked to others of about its own length and direction, and there
//! are no hubs.
//!
//! A search compares plain distances, so shorter vectors still draw it to themselves, and they may have no links to long ones. If its best
//! candidates are much shorter than the query, it therefore also [walks by relative distances](Walk::longer_starts). So does an insertion
//! whose candidates are, because a few short vectors have no room for the links back to all long ones.

use std::sync::atomic::Ordering;

use quiver_model::{Metric, Slot};
use quiver_paging::slots::Pin;

use super::walk::{Measure, Walk};
use crate::index::dense::vector_index::VectorIndex;
use crate::index::search::{Candidate, Cost, Scratch, Stopped};
use crate::index::vectors::{Rows, Spread};

/// Vectors whose lengths differ less than this are linked to each other by relative distances, too.
const SHORTER_BY: f32 = 1.25;

impl<R: Rows> VectorIndex<R> {
    fn spread(&self) -> Option<&Spread> {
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

    /// Enlarges the plain `distances` to those of `others` that are below this length, as relative distances would.
    #[cold]
    #[inline(never)]
    pub(super) fn avoid_shorter(&self, length: f32, others: &[Slot], distances: &mut [f32]) {
        const RATIO_MAX: f32 = 32.0;
        let Some(spread) = self.spread() else { return };
        for (other, distance) in others.iter().zip(distances) {
            let ratio = (length / spread.length(*other)).clamp(1.0, RATIO_MAX);
            *distance *= if self.params.metric == Metric::Euclid { ratio } else { ratio.sqrt() };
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

impl<R: Rows> Walk<'_, R> {
    /// Returns further starts for a walk whose best `hit_count` candidates are mostly much shorter than its query, or else none. It has
    /// kept `ef` candidates.
    pub(in crate::index::dense) fn longer_starts(
        &self,
        scratch: &mut Scratch,
        query_length: impl FnOnce(&Spread) -> f32,
        (hit_count, ef): (usize, usize),
        cost: &mut Cost,
    ) -> Result<Vec<Candidate>, Stopped> {
        /// If the hits are this many times shorter than the query, the best ones may have a length in between, and no links from either side.
        const FAR_SHORTER_BY: f32 = 3.0;
        let Some(spread) = self.index.spread() else { return Ok(Vec::new()) };
        let (own, mut starts) = (query_length(spread), Vec::new());
        let between = self.index.has_relative_distances().then_some(own / FAR_SHORTER_BY);
        for length in [own].into_iter().chain(between) {
            let hits = scratch.pool.sorted().iter().take(hit_count);
            if 2 * hits.filter(|hit| spread.length(hit.slot()) * SHORTER_BY < length).count() > hit_count {
                starts.extend(self.nearest_avoiding_shorter(scratch.nested(), length, ef.div_ceil(2), cost)?);
            }
        }
        Ok(starts)
    }

    /// Returns the `count` slots that such a walk finds, with their plain distances.
    fn nearest_avoiding_shorter(
        &self,
        scratch: &mut Scratch,
        length: f32,
        count: usize,
        cost: &mut Cost,
    ) -> Result<Vec<Candidate>, Stopped> {
        let walk = Walk { measure: Measure::AvoidingShorter(length), ..*self };
        let Some(start) = walk.descend(scratch, 0, cost) else { return Ok(Vec::new()) };
        scratch.visited.clear();
        scratch.visited.insert(start.slot());
        scratch.pool.start(count);
        scratch.pool.offer(start);
        walk.walk_level(scratch, 0, |slot| self.index.live.contains(slot), cost)?;
        scratch.fresh.clear();
        scratch.fresh.extend(scratch.pool.sorted().iter().map(|of| of.slot()));
        self.score(scratch, cost);
        Ok(scratch.fresh.iter().zip(&scratch.distances).map(|(slot, d)| Candidate::new(*d, *slot, false)).collect())
    }
}
