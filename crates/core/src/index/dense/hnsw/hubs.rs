//! Keeps short vectors from hiding the others under Euclid and Manhattan.
//!
//! Short vectors are hubs: they are nearer to a vector than all ordinary ones but its few true neighbors. A single hub among the links of a row
//! would rule out nearly all other candidates, so hubs are chosen separately. Many hubs also crowd out the other candidates of a walk. A second
//! walk then follows [relative distances](super::relative), by which they are far away.

use quiver_model::Slot;
use quiver_paging::slots::Pin;

use super::walk::Walk;
use crate::index::dense::vector_index::VectorIndex;
use crate::index::search::{Candidate, Cost, Scratch, Stopped};
use crate::index::vectors::{Rows, Spread};

/// The number of candidates whose lengths tell whether a walk has ended among hubs.
const PROBE_COUNT: usize = 5;
/// The second walk keeps this many candidates on the upper levels.
const UPPER_EF: usize = 4;

impl<R: Rows> VectorIndex<R> {
    fn spread(&self) -> Option<&Spread> {
        self.rows.dense()?.spread.as_ref()
    }

    /// Does the work of [`VectorIndex::select`] and returns true if there are hubs among the slots. These get a quarter of the places.
    pub(super) fn select_beside_hubs(
        &self,
        pin: &Pin<'_>,
        (slot, candidates): (Slot, &[Candidate]),
        count: usize,
        chosen: &mut Vec<Slot>,
    ) -> bool {
        let Some(spread) = self.spread().filter(|_| !self.has_relative_distances()) else { return false };
        let length = spread.length(slot);
        let is_hub = |other: Slot| spread.is_hub(other, length);
        if !candidates.iter().map(|of| of.slot()).chain(chosen.iter().copied()).any(is_hub) {
            return false;
        }
        let (hubs, others): (Vec<Candidate>, Vec<Candidate>) = candidates.iter().partition(|of| is_hub(of.slot()));
        let mut chosen_hubs: Vec<Slot> = chosen.extract_if(.., |other| is_hub(*other)).collect();
        let hub_count = count.div_ceil(4).min(count.saturating_sub(chosen.len()));
        self.select_diverse(pin, (slot, 1.0), &hubs, hub_count, &mut chosen_hubs);
        self.select_beside_crowd(pin, slot, &others, count.saturating_sub(chosen_hubs.len()), chosen);
        chosen.extend(chosen_hubs);
        true
    }

    /// Returns further candidates for the links of `slot` if its walk has ended among hubs.
    pub(super) fn candidates_past_hubs(&self, walk: &Walk<'_, R>, scratch: &mut Scratch, slot: Slot) -> Vec<Candidate> {
        let Some(spread) = self.spread().filter(|_| !self.has_relative_distances()) else { return Vec::new() };
        let (ef, length) = (self.params.ef_construction, spread.length(slot));
        if !walk.is_among_hubs(scratch, ef, || length) {
            return Vec::new();
        }
        walk.walk_past_hubs(scratch, (ef, length), &mut Cost::default()).unwrap_or_default()
    }
}

impl<R: Rows> Walk<'_, R> {
    /// Returns whether several in a sample of the best `ef` candidates are hubs.
    pub(in crate::index::dense) fn is_among_hubs(
        &self,
        scratch: &Scratch,
        ef: usize,
        query_length: impl FnOnce() -> f32,
    ) -> bool {
        let Some(spread) = self.index.spread() else { return false };
        let probes = || scratch.pool.sorted().iter().take(ef).step_by(ef.div_ceil(PROBE_COUNT).max(1));
        let has_hubs = |length: f32| probes().filter(|of| spread.is_hub(of.slot(), length)).count() > 1;
        has_hubs(f32::INFINITY) && has_hubs(query_length())
    }

    /// Returns the `ef` slots that are nearest by relative distance, with their plain distances.
    pub(in crate::index::dense) fn walk_past_hubs(
        &self,
        scratch: &mut Scratch,
        (ef, query_length): (usize, f32),
        cost: &mut Cost,
    ) -> Result<Vec<Candidate>, Stopped> {
        let Some((spread, entry)) = self.index.spread().zip(self.graph.entry()) else { return Ok(Vec::new()) };
        let Scratch { visited, pool, fresh, distances, .. } = scratch.nested();
        let mut found: Vec<Slot> = vec![entry.slot];
        for level in (0..=entry.level).rev() {
            visited.clear();
            pool.start(if level == 0 { ef } else { UPPER_EF });
            fresh.clear();
            fresh.extend(found.iter().filter(|slot| visited.insert(**slot)));
            loop {
                self.stop.poll()?;
                self.distances(fresh, distances);
                self.index.divide_by_lengths((spread, query_length / 16.0), query_length, fresh, distances);
                cost.distances += fresh.len() as u64;
                pool.offer_all(fresh, distances, |_| true);
                let Some(next) = pool.expand() else { break };
                fresh.clear();
                fresh.extend(self.graph.neighbors(next, level).filter(|slot| visited.insert(*slot)));
            }
            found = pool.sorted().iter().map(|of| of.slot()).collect();
        }
        self.distances(&found, distances);
        cost.distances += found.len() as u64;
        Ok(found.iter().zip(&*distances).map(|(slot, distance)| Candidate::new(*distance, *slot, false)).collect())
    }
}
