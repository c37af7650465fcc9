//! Candidates as single integers, and the two collections of candidates in a search.
//!
//! A candidate is a `u64`: the distance in the upper half, encoded so that integers compare as distances do, below it
//! the slot and two flags. Equal distances are ordered by slot, so searches are repeatable.

use quiver_model::Slot;

/// Set once the walk has expanded the candidate.
const EXPANDED: u64 = 1;
/// Set if the candidate may be a result: it is live, and passes the filter if there is one.
const ELIGIBLE: u64 = 2;
const SLOT_SHIFT: u32 = 2;
/// Candidates that a pool takes at once: a bit each.
const BATCH: usize = 64;

/// A distance and a slot below 2^30, ordered by distance, then slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::index) struct Candidate(u64);

impl Candidate {
    #[inline]
    pub(in crate::index) fn new(distance: f32, slot: Slot, eligible: bool) -> Candidate {
        let bits = distance.to_bits();
        // Negative floats order backwards and below the positive ones.
        let ordered = if bits >> 31 == 1 { !bits } else { bits | 1 << 31 };
        let flags = if eligible { ELIGIBLE } else { 0 };
        Candidate(u64::from(ordered) << 32 | u64::from(slot.0) << SLOT_SHIFT | flags)
    }

    #[inline]
    pub(in crate::index) fn slot(self) -> Slot {
        Slot(self.0 as u32 >> SLOT_SHIFT)
    }

    #[inline]
    pub(in crate::index) fn distance(self) -> f32 {
        let ordered = (self.0 >> 32) as u32;
        f32::from_bits(if ordered >> 31 == 1 { ordered & !(1 << 31) } else { !ordered })
    }

    #[inline]
    pub(in crate::index) fn is_eligible(self) -> bool {
        self.0 & ELIGIBLE != 0
    }
}

/// Kernels write candidates in this form, too.
#[cfg(feature = "gpu")]
impl Candidate {
    pub(in crate::index) fn from_bits(bits: u64) -> Candidate {
        Candidate(bits)
    }

    pub(in crate::index) fn bits(self) -> u64 {
        self.0
    }
}

/// The `k` nearest of a stream. Memory depends on the number of candidates, not on `k`.
#[derive(Debug, Default)]
pub(in crate::index) struct Nearest {
    kept: Vec<Candidate>,
    k: usize,
    /// Candidates beyond this are not among the nearest. None until `k` candidates were seen.
    bound: Option<Candidate>,
}

impl Nearest {
    /// Starts to look for the `k` nearest, with all the memory that this will need.
    pub(in crate::index) fn with_capacity(k: usize) -> Nearest {
        Nearest { kept: Vec::with_capacity(2 * k), k, bound: None }
    }

    pub(in crate::index) fn start(&mut self, k: usize) {
        self.kept.clear();
        self.k = k;
        self.bound = None;
    }

    /// Returns false if the candidate is already known not to be among the nearest.
    #[inline]
    pub(in crate::index) fn admits(&self, candidate: Candidate) -> bool {
        self.bound.is_none_or(|bound| candidate < bound)
    }

    #[inline]
    pub(in crate::index) fn offer(&mut self, candidate: Candidate) {
        if !self.admits(candidate) {
            return;
        }
        self.kept.push(candidate);
        if self.kept.len() >= self.k.saturating_mul(2).max(64) {
            self.shrink();
        }
    }

    fn shrink(&mut self) {
        if self.k == 0 {
            self.kept.clear();
        } else if self.kept.len() > self.k {
            let (_, bound, _) = self.kept.select_nth_unstable(self.k - 1);
            self.bound = Some(*bound);
            self.kept.truncate(self.k);
        }
    }

    /// The largest distance among the `k` nearest, once there are `k`.
    pub(in crate::index) fn worst(&mut self) -> Option<f32> {
        self.shrink();
        if self.bound.is_none() && self.kept.len() == self.k {
            self.bound = self.kept.iter().max().copied();
        }
        self.worst_seen()
    }

    /// The result of the last call of [`Nearest::worst`].
    #[inline]
    pub(in crate::index) fn worst_seen(&self) -> Option<f32> {
        self.bound.map(Candidate::distance)
    }

    /// The nearest, ascending.
    pub(in crate::index) fn finish(&mut self) -> &[Candidate] {
        self.shrink();
        self.kept.sort_unstable();
        &self.kept
    }
}

/// The walk's pool: sorted candidates, and a cursor at the first one that was not expanded.
///
/// It holds up to `ef` eligible candidates. Others (dead, or outside the filter) are kept for navigation if they are
/// nearer than the `ef`-th eligible one, and do not count.
///
/// A walk may go in stages: up to some of the eligible candidates, its *reach*, then on to more. What it has found within its
/// reach does not depend on how many the pool holds beyond. Results are taken out between two stages: they do not count any
/// more, and stay for navigation.
#[derive(Debug, Default)]
pub(in crate::index) struct Pool {
    sorted: Vec<Candidate>,
    /// Those of a batch that are near enough.
    picked: Vec<Candidate>,
    cursor: usize,
    ef: usize,
    eligible: usize,
    reach: usize,
    /// The rank from which on a candidate may be out of reach.
    unsure_from: usize,
    taken: usize,
    /// No candidate before this rank can be taken.
    take_from: usize,
    /// See [`Pool::reopen_to`].
    reopened_to: Option<usize>,
}

impl Pool {
    pub(in crate::index) fn start(&mut self, ef: usize) {
        let Pool { mut sorted, picked, .. } = std::mem::take(self);
        sorted.clear();
        let ef = ef.max(1);
        *self = Pool { sorted, picked, ef, reach: ef, unsure_from: usize::MAX, ..Pool::default() };
    }

    /// Begins a stage that reaches so many eligible candidates, with those that were taken before.
    pub(in crate::index) fn reach(&mut self, count: usize) {
        self.reach = count.saturating_sub(self.taken).min(self.ef);
        self.reset_unsure();
        self.take_from = 0;
    }

    /// As if all candidates were eligible.
    #[inline]
    fn reset_unsure(&mut self) {
        self.unsure_from = if self.reach < self.ef { self.reach } else { usize::MAX };
    }

    /// Lets the candidates be expanded again that are before this rank, and beyond that of the last call.
    pub(in crate::index) fn reopen_to(&mut self, rank: usize) {
        let from = self.reopened_to.replace(rank).unwrap_or(rank);
        if from < rank && from < self.sorted.len() {
            self.sorted.iter_mut().take(rank).skip(from).for_each(|candidate| candidate.0 &= !EXPANDED);
            self.cursor = self.cursor.min(from);
        }
    }

    /// Replaces the contents by these candidates, which are sorted and eligible.
    pub(in crate::index) fn fill(&mut self, sorted: &[Candidate]) {
        self.start(sorted.len());
        self.sorted.extend_from_slice(sorted);
        self.eligible = sorted.len();
    }

    /// Replaces the contents by these slots, which are all eligible.
    pub(in crate::index) fn replace(&mut self, slots: &[Slot], distances: &[f32]) {
        self.start(slots.len());
        self.sorted.extend(slots.iter().zip(distances).map(|(slot, distance)| Candidate::new(*distance, *slot, true)));
        self.sorted.sort_unstable();
        self.eligible = slots.len();
    }

    /// Adds a candidate that is not in the pool yet, if it is near enough.
    pub(in crate::index) fn offer(&mut self, candidate: Candidate) {
        self.offer_all(&[candidate.slot()], &[candidate.distance()], |_| candidate.is_eligible());
    }

    /// Adds those of a batch that are near enough. None of them is in the pool yet.
    #[inline]
    pub(in crate::index) fn offer_all(
        &mut self,
        slots: &[Slot],
        distances: &[f32],
        is_eligible: impl Fn(Slot) -> bool,
    ) {
        for (slots, distances) in slots.chunks(BATCH).zip(distances.chunks(BATCH)) {
            // Once the pool is full, few are near enough, and branches on that are mispredicted: so they are found
            // without a branch.
            let worst = self.worst();
            let mut near =
                distances.iter().rev().fold(0_u64, |near, distance| near << 1 | u64::from(*distance <= worst));
            if near == 0 {
                continue;
            }
            self.picked.clear();
            while near != 0 {
                let at = near.trailing_zeros() as usize;
                near &= near - 1;
                let is_eligible = is_eligible(slots[at]);
                self.eligible += usize::from(is_eligible);
                self.picked.push(Candidate::new(distances[at], slots[at], is_eligible));
            }
            self.merge();
            self.trim();
        }
    }

    /// No candidate with a larger distance is added.
    #[inline]
    pub(in crate::index) fn worst(&self) -> f32 {
        let last = if self.eligible >= self.ef { self.sorted.last() } else { None };
        last.map_or(f32::INFINITY, |last| last.distance())
    }

    /// Inserts the picked candidates, the farthest first, so that every candidate behind them is moved once.
    #[inline]
    fn merge(&mut self) {
        let Pool { sorted, picked, .. } = self;
        picked.sort_unstable();
        // All binary searches come first: they do not depend on each other, so the processor overlaps them.
        let mut ranks = [0_u32; BATCH];
        for (rank, candidate) in ranks.iter_mut().zip(&*picked) {
            *rank = sorted.partition_point(|kept| kept < candidate) as u32;
        }
        let mut end = sorted.len();
        sorted.resize(end + picked.len(), Candidate(0));
        for (before, (candidate, rank)) in picked.iter().zip(&ranks).enumerate().rev() {
            let at = *rank as usize;
            sorted.copy_within(at..end, at + before + 1);
            sorted[at + before] = *candidate;
            end = at;
        }
        self.cursor = self.cursor.min(end);
        self.reset_unsure();
    }

    /// Drops the candidates beyond the `ef`-th eligible one.
    #[inline]
    fn trim(&mut self) {
        if self.eligible < self.ef {
            return;
        }
        while let Some(last) = self.sorted.last() {
            if last.is_eligible() {
                if self.eligible <= self.ef {
                    break;
                }
                self.eligible -= 1;
            }
            self.sorted.pop();
        }
    }

    /// How many candidates are nearer than the one that `expand` returns next.
    #[inline]
    pub(in crate::index) fn next_rank(&self) -> usize {
        self.cursor
    }

    /// The nearest candidate within reach that was not expanded; it is marked as expanded.
    #[inline]
    pub(in crate::index) fn expand(&mut self) -> Option<Slot> {
        if self.cursor >= self.unsure_from && !self.is_next_in_reach() {
            return None;
        }
        let candidate = self.sorted.get_mut(self.cursor)?;
        candidate.0 |= EXPANDED;
        let slot = candidate.slot();
        while self.sorted.get(self.cursor).is_some_and(|next| next.0 & EXPANDED != 0) {
            self.cursor += 1;
        }
        Some(slot)
    }

    fn is_next_in_reach(&mut self) -> bool {
        let passed = self.sorted[..self.cursor].iter().filter(|candidate| candidate.is_eligible()).count();
        self.unsure_from = self.cursor + self.reach.saturating_sub(passed);
        passed < self.reach
    }

    /// The nearest eligible candidate within reach that was not taken.
    #[inline]
    pub(in crate::index) fn first(&mut self) -> Option<Candidate> {
        let rest = self.sorted.get(self.take_from..).filter(|_| self.reach > 0)?;
        self.take_from += rest.iter().position(|candidate| candidate.is_eligible())?;
        self.sorted.get(self.take_from).copied()
    }

    /// Returns all candidates that can be taken now.
    pub(in crate::index) fn within_reach(&self) -> impl Iterator<Item = Candidate> {
        self.sorted.iter().copied().filter(|candidate| candidate.is_eligible()).take(self.reach)
    }

    /// Takes the candidate that [`Pool::first`] returns.
    #[inline]
    pub(in crate::index) fn take(&mut self) -> Option<Candidate> {
        let first = self.first()?;
        self.sorted[self.take_from].0 &= !ELIGIBLE;
        self.taken += 1;
        self.eligible -= 1;
        self.reach -= 1;
        self.ef -= 1;
        Some(first)
    }

    /// The candidates that `expand` would return now, at most `count`.
    #[inline]
    pub(in crate::index) fn upcoming(&self, count: usize) -> impl Iterator<Item = Slot> {
        let next = self.sorted[self.cursor..].iter().filter(|candidate| candidate.0 & EXPANDED == 0);
        next.map(|candidate| candidate.slot()).take(count)
    }

    /// Returns the number of eligible candidates, including those that were taken.
    pub(in crate::index) fn found_count(&self) -> usize {
        self.eligible + self.taken
    }

    /// The share of eligible candidates, as far as the walk reaches.
    pub(in crate::index) fn eligible_share(&self) -> f64 {
        let mut eligible = 0;
        let is_reached = |candidate: &&Candidate| {
            let is_reached = eligible < self.reach;
            eligible += usize::from(candidate.is_eligible());
            is_reached
        };
        let reached = self.sorted.iter().take_while(is_reached).count();
        (eligible.min(self.reach) + self.taken) as f64 / reached.max(1) as f64
    }

    /// Every candidate, nearest first.
    pub(in crate::index) fn sorted(&self) -> &[Candidate] {
        &self.sorted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn candidates_order_by_distance_then_slot() {
        let distances = [f32::NEG_INFINITY, -3.5, -1e-30, 0.0, 1e-30, 2.0, f32::MAX, f32::INFINITY];
        let candidates: Vec<_> = distances.iter().map(|d| Candidate::new(*d, Slot((1 << 30) - 1), true)).collect();
        assert!(candidates.is_sorted());
        for (candidate, distance) in candidates.iter().zip(distances) {
            assert_eq!((candidate.distance(), candidate.slot()), (distance, Slot((1 << 30) - 1)));
        }
        assert!(Candidate::new(1.0, Slot(3), true) < Candidate::new(1.0, Slot(4), false));
    }

    #[test]
    fn the_worst_of_the_nearest_is_known_once_there_are_k() {
        let mut nearest = Nearest::default();
        nearest.start(3);
        for (distance, worst) in [(5.0, None), (1.0, None), (3.0, Some(5.0)), (9.0, Some(5.0)), (2.0, Some(3.0))] {
            nearest.offer(Candidate::new(distance, Slot(0), true));
            assert_eq!(nearest.worst(), worst);
        }
        assert_eq!(nearest.finish().len(), 3);
    }

    #[test]
    fn nearest_keeps_the_k_smallest_whatever_the_order() {
        for k in [0, 1, 7, 64, 1_000, usize::MAX] {
            let mut nearest = Nearest::default();
            nearest.start(k);
            let slots: Vec<u32> = (0..500u32).map(|i| i * 7_919 % 500).collect();
            for slot in &slots {
                nearest.offer(Candidate::new((*slot / 3) as f32, Slot(*slot), true));
            }
            let got: Vec<u32> = nearest.finish().iter().map(|candidate| candidate.slot().0).collect();
            assert_eq!(got, (0..500).take(k).collect::<Vec<u32>>());
        }
    }

    /// Slots 0 to 9 at these distances, of which the even ones are eligible.
    fn alternating() -> Pool {
        let mut pool = Pool::default();
        pool.start(8);
        (0..10).for_each(|slot| pool.offer(Candidate::new(slot as f32, Slot(slot), slot % 2 == 0)));
        pool
    }

    fn expanded(pool: &mut Pool) -> Vec<u32> {
        std::iter::from_fn(|| pool.expand()).map(|slot| slot.0).collect()
    }

    #[test]
    fn a_stage_ends_with_its_reach_also_when_nearer_candidates_come() {
        let mut pool = alternating();
        pool.reach(4);
        assert_eq!([(); 5].map(|()| pool.expand().unwrap().0), [0, 1, 2, 3, 4]);
        pool.offer(Candidate::new(4.5, Slot(20), true));
        assert_eq!(expanded(&mut pool), [20]);
        pool.reach(5);
        assert_eq!(expanded(&mut pool), [5, 6]);
    }

    #[test]
    fn candidates_are_reopened_once() {
        let mut pool = alternating();
        pool.reopen_to(3);
        assert_eq!(expanded(&mut pool).len(), 10);
        for (rank, want) in [(3, vec![]), (6, vec![3, 4, 5]), (usize::MAX, vec![6, 7, 8, 9])] {
            pool.reopen_to(rank);
            assert_eq!(expanded(&mut pool), want);
        }
    }

    #[test]
    fn the_pool_holds_ef_eligible_candidates_and_the_others_between() {
        let mut pool = Pool::default();
        pool.start(2);
        for (distance, eligible) in [(5.0, true), (1.0, false), (3.0, false), (4.0, true), (6.0, false)] {
            pool.offer(Candidate::new(distance, Slot(distance as u32), eligible));
        }
        let slots = |pool: &Pool| pool.sorted().iter().map(|c| c.slot().0).collect::<Vec<_>>();
        assert_eq!(slots(&pool), [1, 3, 4, 5]);
        assert_eq!(pool.expand(), Some(Slot(1)));
        pool.offer(Candidate::new(2.0, Slot(2), true));
        assert_eq!(slots(&pool), [1, 2, 3, 4], "5 is beyond the second eligible one");
        assert_eq!(
            (pool.upcoming(1).collect::<Vec<_>>(), pool.expand(), pool.expand()),
            (vec![Slot(2)], Some(Slot(2)), Some(Slot(3)))
        );
        pool.offer(Candidate::new(0.5, Slot(0), true));
        assert_eq!(slots(&pool), [0, 1, 2]);
        assert_eq!((pool.expand(), pool.expand()), (Some(Slot(0)), None));
    }
}
