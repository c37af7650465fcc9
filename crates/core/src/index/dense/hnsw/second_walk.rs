//! Finds further starts for a walk that has ended among candidates that may hide better ones.
//!
//! A walk ends when none of its candidates has a link to a nearer slot. That proves little if the candidates are near to very many slots,
//! because they cannot have links to all of them. There are three such cases, and in each a second walk looks elsewhere:
//!
//! - The candidates are much shorter than the query. The second walk prefers longer vectors.
//! - They are a [crowd](super::crowds). It keeps one candidate per crowd.
//! - They are [hubs](super::hubs) at the center of their region. It prefers vectors that are as far from that center as the query is.
//!
//! The first walk then continues from what the second one has found. Insertions do the same, so that those vectors are linked to each other.

use quiver_model::Slot;

use super::crowds::{Hits, PROBE_COUNT};
use super::walk::{Measure, Walk};
use crate::index::search::{Candidate, Cost, Scratch, Stopped};
use crate::index::vectors::{Rows, Spread};

/// A candidate is much shorter if the query is this many times longer.
const SHORTER_BY: f32 = 1.25;
/// If the hits are this many times shorter than the query, the best ones may have a length in between, and no links from either side.
const FAR_SHORTER_BY: f32 = 3.0;
/// The second walk enlarges a separation at most so many times.
const PENALTY_MAX: f32 = 32.0;

/// What a walk has looked for, and how thoroughly.
#[derive(Clone, Copy)]
pub(in crate::index::dense) struct FirstWalk {
    /// The number of results that it needs.
    pub(in crate::index::dense) hit_count: usize,
    /// The number of candidates that it has kept.
    pub(in crate::index::dense) ef: usize,
    /// The [scale](Rows::scale) of its query.
    pub(in crate::index::dense) scale: f32,
}

impl<R: Rows> Walk<'_, R> {
    /// Returns the slots from which the walk in the pool should continue. Usually there are none. The query is compared with the lengths of
    /// the best `compared_count` candidates.
    pub(in crate::index::dense) fn further_starts(
        &self,
        scratch: &mut Scratch,
        first: FirstWalk,
        (query_length, compared_count): (impl FnOnce(&Spread) -> f32, usize),
        cost: &mut Cost,
    ) -> Result<Vec<Candidate>, Stopped> {
        let mut starts = Vec::new();
        if let Some(spread) = self.index.spread() {
            let own = query_length(spread);
            let between = self.index.has_relative_distances().then_some(own / FAR_SHORTER_BY);
            for length in [own].into_iter().chain(between) {
                let best = scratch.pool.sorted().iter().take(compared_count);
                if 2 * best.filter(|of| spread.length(of.slot()) * SHORTER_BY < length).count() > compared_count {
                    let penalty = |slot, _: &mut Cost| length / spread.length(slot);
                    let half = FirstWalk { ef: first.ef.div_ceil(2), ..first };
                    starts.extend(self.walk_with_penalty(scratch.nested(), half, penalty, cost)?);
                }
            }
        }
        match self.classify_hits(scratch, first, cost) {
            Hits::Crowd => starts.extend(self.leaders(scratch, first.ef, first.scale, cost)?),
            Hits::Hubs { hubs, mutual, to_query } if starts.is_empty() => {
                // The separation of a vector from a hub is the sum of their separations from the center, if their directions from there are unrelated.
                let from_center = |to_hub: f32| (to_hub - mutual / 2.0).max(0.0);
                let penalty = |slot, cost: &mut Cost| {
                    let mut to_hubs = [0.0; PROBE_COUNT];
                    self.index.separations(self.pin, slot, &hubs, &mut to_hubs);
                    cost.distances += PROBE_COUNT as u64;
                    (from_center(to_query) / from_center(to_hubs.iter().sum::<f32>() / PROBE_COUNT as f32)).sqrt()
                };
                starts = self.walk_with_penalty(scratch.nested(), first, penalty, cost)?;
            }
            Hits::Hubs { .. } | Hits::Ordinary => {}
        }
        Ok(starts)
    }

    /// Walks the graph from its entry point, and multiplies the separation of each slot from the query by its
    /// `penalty`, if that is above 1. Returns the best slots with the distances of the first walk.
    #[cold]
    fn walk_with_penalty(
        &self,
        scratch: &mut Scratch,
        first: FirstWalk,
        penalty: impl Fn(Slot, &mut Cost) -> f32,
        cost: &mut Cost,
    ) -> Result<Vec<Candidate>, Stopped> {
        let (index, plain) = (self.index, Walk { measure: Measure::Plain, ..*self });
        let Some(entry) = self.graph.entry() else { return Ok(Vec::new()) };
        scratch.fresh.clear();
        scratch.fresh.push(entry.slot);
        for level in (0..=entry.level).rev() {
            scratch.visited.clear();
            scratch.fresh.iter().for_each(|slot| _ = scratch.visited.insert(*slot));
            scratch.pool.start(if level == 0 { first.ef } else { 1 });
            loop {
                self.stop.poll()?;
                plain.score(scratch, cost);
                let Scratch { visited, pool, fresh, distances, .. } = scratch;
                for (slot, distance) in fresh.drain(..).zip(&*distances) {
                    let separation = index.separation_of(self.pin, Candidate::new(*distance, slot, false), first.scale);
                    if separation <= pool.worst() {
                        let penalized = separation * PENALTY_MAX.min(penalty(slot, cost)).max(1.0);
                        pool.offer(Candidate::new(penalized, slot, level > 0 || index.live.contains(slot)));
                    }
                }
                let Some(next) = pool.expand() else { break };
                cost.visited += 1;
                fresh.extend(self.graph.neighbors(next, level).filter(|slot| visited.insert(*slot)));
            }
            scratch.fresh.extend(scratch.pool.sorted().iter().map(|of| of.slot()));
        }
        self.score(scratch, cost);
        Ok(scratch.fresh.iter().zip(&scratch.distances).map(|(slot, d)| Candidate::new(*d, *slot, false)).collect())
    }
}

impl Scratch {
    /// Offers the starts that a walk has not seen to its pool, so that it continues from them.
    pub(in crate::index::dense) fn offer_starts(&mut self, starts: &[Candidate], is_eligible: impl Fn(Slot) -> bool) {
        for start in starts.iter().filter(|start| self.visited.insert(start.slot())) {
            self.pool.offer(Candidate::new(start.distance(), start.slot(), is_eligible(start.slot())));
        }
    }
}
