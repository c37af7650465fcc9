//! Walks through the graph: greedy descent through the upper levels, beam search on one level (algorithms 2 and 5 of
//! arXiv 1603.09320).
//!
//! Distances are estimates if codes are compared.
//!
//! Per expanded slot: collect the neighbors that were not seen yet, score them in one batch so that the cache misses
//! overlap, offer them to the pool. Searches and insertions share this code.

use quiver_model::Slot;
use quiver_paging::slots::Pin;

use crate::index::dense::vector_index::VectorIndex;
use crate::index::graph::Graph;
use crate::index::search::{Candidate, Cost, Scratch, Stop, Stopped};
use crate::index::vectors::Rows;

/// Rows of links that are prefetched: those of the next hop.
pub(super) const ROWS_AHEAD: usize = 4;
/// While a walk expands candidates up to this rank, it is still approaching the query, and soon finds better ones.
const APPROACH_RANK: usize = 4;

/// The distances that a walk compares.
#[derive(Clone, Copy)]
pub(in crate::index::dense) enum Measure {
    Plain,
    /// Those by which the links of this slot are chosen. They may be [relative](super::relative).
    Links(Slot),
}

/// One query in one graph.
pub(in crate::index::dense) struct Walk<'a, R: Rows> {
    pub(in crate::index::dense) index: &'a VectorIndex<R>,
    pub(in crate::index::dense) graph: &'a Graph,
    pub(in crate::index::dense) pin: &'a Pin<'a>,
    pub(in crate::index::dense) query: R::Query<'a>,
    pub(in crate::index::dense) measure: Measure,
    pub(in crate::index::dense) stop: &'a Stop,
}

impl<R: Rows> Walk<'_, R> {
    /// Greedy descent from the entry point through the levels above `level`; the nearest slot found. None if the graph
    /// is empty.
    pub(in crate::index::dense) fn descend(
        &self,
        scratch: &mut Scratch,
        level: usize,
        cost: &mut Cost,
    ) -> Option<Candidate> {
        let entry = self.graph.entry()?;
        let mut nearest = Candidate::new(self.distance(entry.slot), entry.slot, false);
        cost.distances += 1;
        for level in (level + 1..=entry.level).rev() {
            loop {
                scratch.fresh.clear();
                scratch.fresh.extend(self.graph.neighbors(nearest.slot(), level));
                self.score(scratch, cost);
                cost.visited += 1;
                let scored = scratch.fresh.iter().zip(&scratch.distances);
                let best = scored.map(|(slot, distance)| Candidate::new(*distance, *slot, false)).min();
                match best.filter(|best| *best < nearest) {
                    Some(best) => nearest = best,
                    None => break,
                }
            }
        }
        Some(nearest)
    }

    /// Fills the pool with the nearest candidates on `level`, starting from those in the pool, which are all marked as
    /// visited.
    #[inline]
    pub(in crate::index::dense) fn walk_level(
        &self,
        scratch: &mut Scratch,
        level: usize,
        is_eligible: impl Fn(Slot) -> bool,
        cost: &mut Cost,
    ) -> Result<(), Stopped> {
        while let Some(slot) = scratch.pool.expand() {
            self.stop.poll()?;
            self.hop(scratch, (slot, level), &is_eligible, cost);
        }
        Ok(())
    }

    /// Expands `slot` together with the next candidates, so that their cache misses overlap. It takes two during the approach, and
    /// four afterwards, when nearly all of them would be expanded anyway.
    #[inline(always)]
    pub(super) fn hop(
        &self,
        scratch: &mut Scratch,
        (slot, level): (Slot, usize),
        is_eligible: impl Fn(Slot) -> bool,
        cost: &mut Cost,
    ) {
        let Scratch { visited, pool, .. } = &mut *scratch;
        let before = visited.len();
        let count = if pool.next_rank() < APPROACH_RANK { 2 } else { ROWS_AHEAD };
        let others: [_; ROWS_AHEAD - 1] = std::array::from_fn(|at| {
            if at + 1 < count { pool.expand().inspect(|other| self.graph.prefetch(*other)) } else { None }
        });
        for slot in std::iter::once(slot).chain(others.into_iter().flatten()) {
            cost.visited += 1;
            visited.insert_row(self.graph.row(slot, level));
        }
        self.offer_visited(scratch, (before, ROWS_AHEAD), is_eligible, cost);
    }

    /// Scores the slots that were visited after the first `before`, and offers them to the pool. Meanwhile the rows of the next
    /// `rows_ahead` candidates are fetched.
    #[inline(always)]
    pub(super) fn offer_visited(
        &self,
        scratch: &mut Scratch,
        (before, rows_ahead): (usize, usize),
        is_eligible: impl Fn(Slot) -> bool,
        cost: &mut Cost,
    ) {
        let Scratch { visited, pool, distances, .. } = scratch;
        let fresh = visited.since(before);
        pool.upcoming(rows_ahead).for_each(|slot| self.graph.prefetch(slot));
        self.distances(fresh, distances);
        cost.distances += fresh.len() as u64;
        pool.offer_all(fresh, distances, is_eligible);
    }

    /// Scores `scratch.fresh`.
    #[inline]
    pub(in crate::index::dense) fn score(&self, scratch: &mut Scratch, cost: &mut Cost) {
        self.distances(&scratch.fresh, &mut scratch.distances);
        cost.distances += scratch.fresh.len() as u64;
    }

    /// Fills `out` with the distances from the query to `slots`.
    #[inline(always)]
    pub(super) fn distances(&self, slots: &[Slot], out: &mut Vec<f32>) {
        self.index.score(self.pin, self.query, slots, out);
        self.make_relative(slots, out);
    }

    #[inline(always)]
    fn make_relative(&self, slots: &[Slot], distances: &mut [f32]) {
        if let Measure::Links(slot) = self.measure {
            self.index.make_relative(slot, slots, distances);
        }
    }

    pub(in crate::index::dense) fn distance(&self, slot: Slot) -> f32 {
        let mut distance = [0.0];
        self.index.rows.score(self.pin, self.query, &[slot], &mut distance);
        self.make_relative(&[slot], &mut distance);
        distance[0]
    }
}
