//! Tracks how widely the lengths of vectors differ, which decides whether a graph is built with relative distances.

use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};

use quiver_model::Slot;
use quiver_paging::pager::{Arena, Usage};
use quiver_paging::slots::Unused;

/// Distances are relative if the median length is this many times that of the shortest twentieth of the vectors.
/// Fashion-MNIST has a ratio of 2.0 and no hubs, and relative distances would only slow down its build.
const SPREAD_MIN: f32 = 2.4;

/// The lengths are sampled again after this many writes, and more often while there were fewer.
const WRITES_PER_SAMPLE: usize = 1_024;

const SAMPLE_SIZE: usize = 512;

/// The lengths of the vectors of a graph, and whether they differ enough for relative distances. Floats are stored as their bits.
#[derive(Debug)]
pub(in crate::index) struct Spread {
    lengths: Arena<AtomicU32>,
    /// One more than the last slot that has a length.
    end: AtomicU32,
    write_count: AtomicUsize,
    /// This is added to each length, so that a vector of zeros is not infinitely far from all others. It is 0 while distances are plain.
    pub(in crate::index) offset: AtomicU32,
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
    pub(in crate::index) fn set(&self, slot: Slot, length: f32) {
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
    pub(in crate::index) fn length(&self, slot: Slot) -> f32 {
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
