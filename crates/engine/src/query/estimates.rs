//! Rescores a search once across its shards, so that several shards read no more vectors from their disks than one would.
//!
//! In the first round, a shard whose vectors are on disk returns estimates. Later rounds ask it for the exact distances of those that may be
//! among the best of all shards. The shard repeats its search with rescoring if its estimates do not reach far enough, or if one of these
//! points has changed. So the result is the one that the shards would give by themselves, unless an estimate is far off.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap, HashSet};
use std::sync::Arc;

use quiver_model::{Metric, PointId};
use quiver_shard::{Estimate, Estimates, Hit, hit_order};
use serde::{Deserialize, Serialize};

use super::reads::{LevelRead, Part};
use crate::explain::{PartPlan, ShardAnswer};

/// The estimates are sorted on the thread of the request, so the shards of a longer search rescore by themselves.
pub(super) const HITS_MAX: usize = 1_024;

/// The candidates of one shard.
#[derive(Serialize, Deserialize)]
pub struct Shortlist {
    estimates: Estimates,
    /// Those that have got their exact distances are moved here, and sorted.
    #[serde(skip)]
    rescored: Vec<Estimate>,
}

impl From<Estimates> for Shortlist {
    fn from(estimates: Estimates) -> Shortlist {
        Shortlist { estimates, rescored: Vec::new() }
    }
}

impl Shortlist {
    /// Returns the candidates in the order of their estimates.
    pub(super) fn into_hits(self, metric: Metric) -> Vec<Hit> {
        let mut hits: Vec<Hit> = self.estimates.candidates.into_iter().map(|one| one.hit).collect();
        hits.sort_unstable_by(|a, b| hit_order(metric, a, b));
        hits
    }

    /// Returns each candidate with the first rank that it may have.
    fn candidates(&self) -> impl Iterator<Item = (usize, &Hit)> {
        self.rescored.iter().chain(&self.estimates.candidates).map(|one| (one.first_rank, &one.hit))
    }

    /// Returns the read that the shard needs if the last hit of all shards has this distance.
    fn next_read(&self, search: &LevelRead, cutoff: f32) -> Option<LevelRead> {
        let read = |wanted| LevelRead::new(Arc::clone(&search.core), wanted);
        // A shard whose best candidates were all found late may have sent none for the first ranks.
        let has_gap = ranking(search.core.metric, self.candidates().collect(), search.wanted).len() < search.wanted;
        if has_gap || self.estimates.complete_below <= cutoff {
            return Some(read(search.wanted));
        }
        let may_be_hit = |one: &&Estimate| one.lower_bound <= cutoff && one.first_rank < search.wanted;
        let ids: Vec<PointId> =
            self.estimates.candidates.iter().filter(may_be_hit).map(|one| one.hit.id.clone()).collect();
        (!ids.is_empty()).then(|| read(ids.len()).among(ids))
    }

    /// Takes the exact distances that were requested for `count` candidates.
    fn rescore(&mut self, count: usize, hits: &[Hit]) {
        let exact: HashMap<_, _> = hits.iter().map(|hit| ((&hit.id, hit.version), hit.distance)).collect();
        let update = |Estimate { hit, .. }: &mut Estimate| {
            let distance = exact.get(&(&hit.id, hit.version)).copied();
            distance.map(|distance| hit.distance = distance).is_some()
        };
        let expected = self.rescored.len() + count;
        self.rescored.extend(self.estimates.candidates.extract_if(.., update));
        self.rescored.sort_unstable_by(|a, b| a.hit.distance.total_cmp(&b.hit.distance));
        if self.rescored.len() < expected {
            // A point has changed, and may no longer match the filter.
            self.estimates.complete_below = f32::NEG_INFINITY;
        }
    }
}

/// Returns the reads that the shards still need. If there are none, all parts are hits afterwards.
pub(super) fn next_round(search: &LevelRead, parts: &mut [(Part, ShardAnswer)]) -> Vec<(usize, LevelRead)> {
    if !parts.iter().any(|(part, _)| matches!(part, Part::Estimated(_))) {
        return Vec::new();
    }
    let (metric, mut all, mut lists) = (search.core.metric, Vec::new(), Vec::new());
    for (place, (part, _)) in parts.iter().enumerate() {
        match part {
            Part::Estimated(list) => lists.push((place, list)),
            Part::Hits(hits) => all.extend(hits.iter().enumerate()),
            _ => {}
        }
    }
    all.extend(lists.iter().flat_map(|(_, list)| list.candidates()));
    let best = ranking(metric, all, search.wanted);
    let needs_all = best.len() < search.wanted || parts.iter().any(|(part, _)| has_ties(part));
    let start = if needs_all { f32::INFINITY } else { f32::NEG_INFINITY };
    let cutoff = best.iter().map(|hit| hit.distance).fold(start, f32::max);
    let reads: Vec<_> =
        lists.into_iter().filter_map(|(place, list)| Some((place, list.next_read(search, cutoff)?))).collect();
    for (part, _) in parts.iter_mut().filter(|_| reads.is_empty()) {
        if let Part::Estimated(list) = part {
            // The remaining estimates are beyond the cutoff. They only keep the hits that were found late in their places.
            *part =
                Part::Hits(ranking(metric, list.candidates().collect(), search.wanted).into_iter().cloned().collect());
        }
    }
    reads
}

/// Returns whether different vectors of a shard may have the same distance. A search goes on until such a tie has ended, which its
/// estimates do not show, so all shards then have to search by themselves.
fn has_ties(part: &Part) -> bool {
    match part {
        Part::Hits(hits) => hits.array_windows().any(|[a, b]| a.distance == b.distance),
        Part::Estimated(list) => list
            .rescored
            .array_windows()
            .any(|[a, b]| a.hit.distance == b.hit.distance && a.lower_bound != b.lower_bound),
        _ => false,
    }
}

/// Adds the result of a read that [`next_round`] has returned.
pub(super) fn add_round(read: &LevelRead, (part, answer): &mut (Part, ShardAnswer), later: (Part, ShardAnswer)) {
    let rescored = read.among.as_ref().map_or(0, Vec::len);
    match (part, later.0) {
        (Part::Estimated(list), Part::Hits(hits)) if rescored > 0 => list.rescore(rescored, &hits),
        (part, hits) => *part = hits,
    }
    answer.answered = later.1.answered;
    if let Some((PartPlan { took, plan }, later)) = answer.how.as_mut().map(Arc::make_mut).zip(later.1.how) {
        *took += later.took;
        plan.cost.count(&later.plan.cost);
        plan.cost.rescored += rescored as u64;
    }
}

/// Returns up to `count` hits with different IDs. Each is the best remaining one of those that may have its rank.
fn ranking(metric: Metric, mut hits: Vec<(usize, &Hit)>, count: usize) -> Vec<&Hit> {
    hits.sort_unstable_by(|(_, a), (_, b)| hit_order(metric, a, b));
    let mut late: Vec<usize> = (0..hits.len()).collect();
    late.sort_unstable_by_key(|nth| Reverse(hits[*nth].0));
    let (mut allowed, mut seen) = (BinaryHeap::new(), HashSet::new());
    let next = |rank: usize| {
        allowed.extend(std::iter::from_fn(|| late.pop_if(|nth| hits[*nth].0 <= rank)).map(Reverse));
        std::iter::from_fn(|| allowed.pop()).map(|Reverse(nth)| hits[nth].1).find(|hit| seen.insert(&hit.id))
    };
    (0..count).map_while(next).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::query::resolve::{Core, Resolved};

    #[test]
    fn a_shard_that_has_sent_no_candidate_for_some_rank_searches_by_itself() {
        let (using, filter, options, score_threshold) = Default::default();
        let (ranking, metric) = (Resolved::Sample, Metric::Dot);
        let search = LevelRead::new(
            Arc::new(Core { feedback: None, ranking, using, metric, filter, options, score_threshold, limit: 2 }),
            2,
        );
        let rescored_ids = |first_ranks: [usize; 2]| {
            let candidate = |(id, first_rank)| Estimate {
                hit: Hit { id: PointId::Num(id), version: 1, distance: 1.0 },
                lower_bound: 0.0,
                first_rank,
            };
            let candidates = (0..).zip(first_ranks).map(candidate).collect();
            Shortlist::from(Estimates { candidates, complete_below: 9.0 }).next_read(&search, 2.0).unwrap().among
        };
        assert_eq!(rescored_ids([0, 1]), Some(vec![PointId::Num(0), PointId::Num(1)]));
        assert_eq!(rescored_ids([1, 1]), None);
    }
}
