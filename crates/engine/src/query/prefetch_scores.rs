//! The scores that the hits of a level had in its prefetches (docs/protocol.md, "Scores in prefetches"). Pure.

use std::collections::HashMap;

use quiver_model::point::PrefetchResult;

use super::resolve::{Level, Resolved};
use crate::merge::ScoredHit;

/// The memory that [`attach`] needs.
pub(super) fn bytes(hit_count: usize, prefetch_count: usize) -> usize {
    hit_count.saturating_mul(prefetch_count).saturating_mul(size_of::<Option<PrefetchResult>>())
}

/// Gives each hit its result in each of the `prefetches`, which have found `lists`.
pub(super) fn attach(hits: &mut [ScoredHit], prefetches: &[Level], lists: &[Vec<ScoredHit>]) {
    // A fusion copies its hits from the lists, with the results of the level below.
    hits.iter_mut().for_each(|hit| hit.prefetch = Vec::with_capacity(lists.len()));
    for (prefetch, list) in prefetches.iter().zip(lists) {
        let has_scores = !matches!(prefetch.core.ranking, Resolved::ById | Resolved::OrderBy(_) | Resolved::Sample);
        // Reversed, so that the best hit counts if an id is under several shard keys.
        let found: HashMap<_, &ScoredHit> = list.iter().rev().map(|hit| (hit.point(), hit)).collect();
        for hit in hits.iter_mut() {
            let result = found.get(&hit.point()).map(|found| PrefetchResult {
                score: has_scores.then_some(found.score),
                prefetch: found.prefetch.clone(),
            });
            hit.prefetch.push(result);
        }
    }
}
