//! Relative distances, by which links are chosen under Euclid and Manhattan if some vectors are much shorter than most.
//!
//! Short vectors are hubs: they are near to all others. With plain distances, every vector would link only to a few shorter ones, whose
//! rows have no room for the links back. A relative distance is the distance divided by the geometric mean of the two lengths. It depends
//! only on the angle and on the ratio of the lengths, so a vector is linked to others of about its own length and direction, and there
//! are no hubs. Searches compare plain distances in every case.

use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};

use super::arena::Arena;
use super::rows::Rows;
use super::segments::Usage;
use super::slots::{Pin, Unused};
use super::vector_index::VectorIndex;
use crate::model::{Metric, Slot};

/// Distances are relative if the median length is this many times that of the shortest twentieth of the vectors.
const SPREAD_MIN: f32 = 1.5;
/// The lengths are sampled again after this many writes, and more often while there were fewer.
const WRITES_PER_SAMPLE: usize = 1_024;
const SAMPLE_SIZE: usize = 512;

/// The lengths of the vectors of a graph, and whether they differ enough for relative distances. Floats are stored as their bits.
#[derive(Debug)]
pub(super) struct Spread {
    lengths: Arena<AtomicU32>,
    /// One more than the last slot that has a length.
    end: AtomicU32,
    write_count: AtomicUsize,
    /// This is added to each length, so that a vector of zeros is not infinitely far from all others. It is 0 while distances are plain.
    offset: AtomicU32,
}

impl Spread {
    pub(super) fn new() -> Spread {
        Spread {
            lengths: Arena::new(1),
            end: AtomicU32::new(0),
            write_count: AtomicUsize::new(0),
            offset: AtomicU32::new(0),
        }
    }

    /// Notes the length of a slot's vector. One thread at a time may call this.
    pub(super) fn set(&self, slot: Slot, length: f32) {
        self.lengths.grow_to(slot.0);
        // The square of a length may have overflowed.
        self.lengths.grown(slot.0)[0].store(length.min(f32::MAX.sqrt()).to_bits(), Ordering::Relaxed);
        let end = self.end.fetch_max(slot.0 + 1, Ordering::Relaxed).max(slot.0 + 1);
        let count = self.write_count.fetch_add(1, Ordering::Relaxed) + 1;
        if count.is_power_of_two() || count.is_multiple_of(WRITES_PER_SAMPLE) {
            self.offset.store(self.sampled_offset(end).to_bits(), Ordering::Relaxed);
        }
    }

    /// The offset that suits the slots below `end`.
    fn sampled_offset(&self, end: u32) -> f32 {
        // At random, because lengths may follow a pattern in the order of the slots.
        let mut random = fastrand::Rng::with_seed(0);
        let sampled = (0..SAMPLE_SIZE).map(|_| self.length(Slot(random.u32(..end))));
        let mut lengths: Vec<f32> = sampled.filter(|length| *length > 0.0).collect();
        lengths.sort_unstable_by(f32::total_cmp);
        match (lengths.get(lengths.len() / 20), lengths.get(lengths.len() / 2)) {
            (Some(short), Some(median)) if *median > short * SPREAD_MIN => short / 4.0,
            _ => 0.0,
        }
    }

    #[inline]
    fn length(&self, slot: Slot) -> f32 {
        self.lengths.row(slot.0).map_or(0.0, |row| f32::from_bits(row[0].load(Ordering::Relaxed)))
    }

    pub(super) fn release(&self, unused: &Unused) {
        self.end.fetch_min(unused.first().0, Ordering::Relaxed);
        self.lengths.release(unused);
    }

    pub(super) fn usage(&self) -> Usage {
        self.lengths.usage()
    }
}

impl<R: Rows> VectorIndex<R> {
    /// Fills `out` with the distances from `slot` to `others` by which links are chosen. All of them are encoded.
    #[inline]
    pub(super) fn link_distances(&self, pin: &Pin<'_>, slot: Slot, others: &[Slot], out: &mut Vec<f32>) {
        self.score(pin, self.rows.slot_query(pin, slot), others, out);
        self.make_relative(slot, others, out);
    }

    /// Turns the plain `distances` from `slot` to `others` into those by which links are chosen.
    #[inline]
    pub(super) fn make_relative(&self, slot: Slot, others: &[Slot], distances: &mut [f32]) {
        let Some(spread) = self.rows.dense().and_then(|rows| rows.spread.as_ref()) else { return };
        let offset = f32::from_bits(spread.offset.load(Ordering::Relaxed));
        if offset == 0.0 {
            return;
        }
        let own = spread.length(slot) + offset;
        for (other, distance) in others.iter().zip(distances) {
            let product = (own * (spread.length(*other) + offset)).clamp(f32::MIN_POSITIVE, f32::MAX);
            // Euclidean distances are squared.
            *distance /= if self.params.metric == Metric::Euclid { product } else { product.sqrt() };
        }
    }
}
