//! The candidates of a search that has not read their vectors, because other shards may have better ones.

use quiver_core::index::{Column, SlotEstimate};
use quiver_model::PointId;
use quiver_paging::slots::Pin;
use serde::{Deserialize, Serialize};

use super::Reader;
use super::search::{Found, Hit, Nearest, SearchPlan};
use crate::ReadError;

/// About one estimate in 4,000 is too large by more than this many standard deviations.
const DEVIATIONS: f32 = 3.5;

/// The result of [`Shard::search_or_estimate`](crate::Shard::search_or_estimate).
#[derive(Clone, Debug)]
pub enum Searched {
    Found(Found),
    Estimated(Estimates),
}

/// The best candidates of a search, in no order.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Estimates {
    pub candidates: Vec<Estimate>,
    /// The list may lack points from this distance on.
    pub complete_below: f32,
}

/// A point whose distance comes from its quantized vector.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Estimate {
    pub hit: Hit,
    /// Its exact distance is at least this.
    pub lower_bound: f32,
    /// A search for this many hits would miss the point. It cannot be among them, or else pages would overlap.
    pub first_rank: usize,
}

pub(super) fn lower_bound(estimate: &SlotEstimate) -> f32 {
    Some(estimate.distance - DEVIATIONS * estimate.error).filter(|bound| bound.is_finite()).unwrap_or(f32::NEG_INFINITY)
}

impl Reader {
    /// Returns the points of the most promising slots.
    pub(super) fn estimates(
        &self,
        query: &Nearest<'_>,
        (column, pin): (&Column, &Pin<'_>),
        plan: &SearchPlan<'_>,
        mut slots: Vec<SlotEstimate>,
    ) -> Result<Estimates, ReadError> {
        /// Rescoring seldom needs more than twice as many candidates as hits, plus this many.
        const SPARE: usize = 12;
        slots.sort_unstable_by(|a, b| lower_bound(a).total_cmp(&lower_bound(b)));
        slots.truncate(query.k.saturating_mul(2).saturating_add(SPARE + plan.excluded.len()));
        let found = slots.iter().enumerate().map(|(nth, estimate)| (estimate.slot, estimate.distance, nth));
        // The index has ranked the excluded points too, so those that come after them move up.
        let excluded = plan.excluded.iter().filter_map(|id| self.state.location_of(id));
        let rank_of =
            |slot| slots.iter().enumerate().find(|(_, one)| one.slot == slot).map(|(nth, one)| nth.max(one.first_rank));
        let excluded_ranks: Vec<usize> = excluded.filter_map(|location| rank_of(location.slot)).collect();
        let estimate = |(hit, nth): (Hit, Option<usize>)| match nth.map(|nth| &slots[nth]) {
            Some(slot) => {
                let moved_up = excluded_ranks.iter().filter(|rank| **rank < slot.first_rank).count();
                let first_rank = slot.first_rank.saturating_sub(moved_up);
                Estimate { hit, lower_bound: lower_bound(slot), first_rank }
            }
            // The point has changed during the search. Its distance is exact, or else `UNREADABLE`, which is no bound.
            None => Estimate { lower_bound: hit.distance, hit, first_rank: 0 },
        };
        let hits = self.hits_in(found, query, (column, pin), plan)?;
        // A point that has changed since its filter was tested may have its new version here, and rescoring does not test it again.
        let is_candidate = |id: &PointId| hits.iter().any(|(hit, _)| hit.id == *id);
        let has_changed = || self.state.replaced.since(plan.mark, is_candidate).iter().any(is_candidate);
        let is_current = plan.rest.is_none() || (hits.iter().all(|(_, nth)| nth.is_some()) && !has_changed());
        let complete_below = slots.last().filter(|_| is_current).map_or(f32::NEG_INFINITY, lower_bound);
        Ok(Estimates { candidates: hits.into_iter().map(estimate).collect(), complete_below })
    }
}
