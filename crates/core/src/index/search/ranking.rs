//! The ranking that a search returns the first hits of. A larger `k` goes on with it, so pages are cut from one order, though
//! nothing is kept between them.
//!
//! A walk that keeps more candidates finds hits that another one has missed. So the ranking is made in *rings* around the
//! query, whose ends do not depend on `k`: a ring is ranked as soon as the walk has kept as many candidates as it needs, and then
//! stays as it is. Hits that are found later begin the next ring. So distances ascend within a ring, and nothing is missing in the
//! end. The walk goes on from one ring to the next, and computes no distance twice.

use quiver_model::Slot;

use super::nearest::{Candidate, Nearest};

/// Rings until there are ten times as many hits. A search ranks the whole ring of its last hit.
const RINGS_PER_DECADE: i32 = 8;
/// Hits of the innermost ring: the usual limit, and one more that shows whether others are as near as the last.
const FIRST_END: usize = 11;

/// The hits of a longer tie are told apart by their slots.
const TIES_MAX: usize = 1_024;

/// A ring, by its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::index) struct Ring(i32);

impl Ring {
    /// The ring of the `count`-th hit.
    pub(in crate::index) fn of(count: usize) -> Ring {
        let mut ring = Ring(0);
        while ring.end() < count {
            ring = ring.next();
        }
        ring
    }

    pub(in crate::index) fn next(self) -> Ring {
        Ring(self.0 + 1)
    }

    /// Returns a ring that leaves room for a tie that begins in this one: it ends at ten times as many hits, or after the longest tie.
    pub(in crate::index) fn beyond_tie(self) -> Ring {
        Ring(self.0 + RINGS_PER_DECADE).max(Ring::of(self.end() + TIES_MAX).next())
    }

    /// How many hits there are up to its end.
    #[inline]
    pub(in crate::index) fn end(self) -> usize {
        // Most searches have only this ring, and need its end many times.
        if self.0 == 0 {
            return FIRST_END;
        }
        let growth = 10_f64.powf(f64::from(self.0) / f64::from(RINGS_PER_DECADE));
        (((FIRST_END - 1) as f64 * growth).round() as usize).saturating_add(1)
    }

    /// How many candidates a walk has to keep for this ring, if it keeps `ef` for the innermost one, so that as many of the
    /// nearest are found: measured on GloVe and fashion-mnist, that grows with the square root of their number, until the pool
    /// would hold hardly more than the hits. One more is the least: it shows where the ring ends.
    pub(in crate::index) fn candidates(self, ef: usize) -> usize {
        let (first, end) = (FIRST_END as f64, self.end() as f64);
        let spare = 1.0 + (end - first) / 4.0;
        (ef as f64 * self.growth()).max(end + spare) as usize
    }

    /// The square root of how many times more hits it has than the innermost ring.
    pub(in crate::index) fn growth(self) -> f64 {
        (self.end() as f64 / FIRST_END as f64).sqrt()
    }
}

/// The ranking as far as it is known, and candidates for the rest.
#[derive(Debug, Default)]
pub(in crate::index) struct Ranking {
    ranked: Vec<Candidate>,
    /// What was ranked before the present walk or scan began, which finds it again.
    earlier: Vec<Slot>,
    /// Candidates with their final distances that are not ranked yet.
    waiting: Vec<Candidate>,
}

impl Ranking {
    pub(in crate::index) fn clear(&mut self) {
        self.ranked.clear();
        self.restart();
    }

    pub(in crate::index) fn ranked(&self) -> &[Candidate] {
        &self.ranked
    }

    pub(in crate::index) fn waiting(&self) -> &[Candidate] {
        &self.waiting
    }

    /// Begins another walk or scan.
    pub(in crate::index) fn restart(&mut self) {
        self.waiting.clear();
        self.earlier.clear();
        self.earlier.extend(self.ranked.iter().map(|candidate| candidate.slot()));
        self.earlier.sort_unstable();
    }

    /// Whether a candidate of the present walk or scan was ranked before.
    #[inline]
    pub(in crate::index) fn has(&self, slot: Slot) -> bool {
        !self.earlier.is_empty() && self.earlier.binary_search(&slot).is_ok()
    }

    /// Adds a candidate with its final distance.
    #[inline]
    pub(in crate::index) fn offer(&mut self, candidate: Candidate) {
        if !self.has(candidate.slot()) {
            self.waiting.push(candidate);
        }
    }

    /// Makes `nearest` look for a ring's hits and one more, among those that wait and what it is offered.
    pub(in crate::index) fn start_ring(&self, ring: Ring, nearest: &mut Nearest) {
        nearest.start((ring.end() + 1).saturating_sub(self.ranked.len()));
        self.waiting.iter().for_each(|candidate| nearest.offer(*candidate));
    }

    /// Ranks a ring: the `nearest` of those that waited. The last one is left to the next ring, and so is what is as near: ties
    /// belong into one ring.
    pub(in crate::index) fn add_ring(&mut self, nearest: &[Candidate]) {
        let Some((last, others)) = nearest.split_last() else { return };
        let nearer = others.partition_point(|candidate| candidate.distance() < last.distance());
        let ranked = if others.len() - nearer < TIES_MAX { &others[..nearer] } else { others };
        if let Some(end) = ranked.last() {
            self.waiting.retain(|candidate| candidate > end);
            self.ranked.extend_from_slice(ranked);
        }
    }

    /// Ranks the `nearest` of all that a scan compares: nothing else is as near.
    pub(in crate::index) fn add_rest(&mut self, nearest: &[Candidate]) {
        for candidate in nearest {
            if !self.has(candidate.slot()) {
                self.ranked.push(*candidate);
            }
        }
    }
}
