//! Maximal marginal relevance (docs/protocol.md, "Maximal marginal relevance").
//!
//! Carbonell, Goldstein: "The Use of MMR, Diversity-Based Reranking for Reordering Documents and Producing Summaries"
//! (SIGIR 1998).

use std::collections::HashSet;
use std::sync::Arc;

use quiver_core::index::{Stop, Stopped};
use quiver_model::vector::normalize_rows;
use quiver_model::{Metric, PayloadSelector, Vector, VectorSelector};
use quiver_shard::{ReadError, similarity};

use super::result_fields::ResultFields;
use crate::explain::Outline;
use crate::fan_out::{FanOutRead, FetchedPoints, MergeContext, Merged, PartOf};
use crate::merge::ScoredHit;
use crate::{Error, Tenant};

/// Picks diverse hits among those of a search. Both are one read, so that the vectors which the search has compared are still in the
/// CPU's cache when they are fetched.
pub(super) struct MmrRead<S> {
    pub(super) search: Arc<S>,
    pub(super) picker: Picker,
}

pub(super) struct Picker {
    pub(super) query: Vector,
    pub(super) using: String,
    pub(super) metric: Metric,
    pub(super) is_unscaled: bool,
    pub(super) lambda: f32,
    pub(super) count: usize,
}

impl<S: FanOutRead<Merged = Vec<ScoredHit>> + Clone> FanOutRead for MmrRead<S> {
    const WHAT: &'static str = S::WHAT;
    type PerShard = S::PerShard;
    type Merged = Vec<ScoredHit>;
    type Output = Vec<ScoredHit>;
    const SHOWS_POINTS: bool = false;

    fn outline(&self) -> Outline {
        self.search.outline()
    }

    fn of_tenant(self, tenant: &Tenant) -> Result<Self, Error> {
        Ok(MmrRead { search: Arc::new(Arc::unwrap_or_clone(self.search).of_tenant(tenant)?), ..self })
    }

    fn per_shard(read: &Arc<Self>, count: usize) -> Vec<Arc<S::PerShard>> {
        S::per_shard(&read.search, count)
    }

    fn merge(&self, parts: Vec<PartOf<S>>, context: &MergeContext) -> Result<Merged<Vec<ScoredHit>>, Error> {
        let (mut merged, mut seen) = (self.search.merge(parts, context)?, HashSet::new());
        // Of an id under several shard keys the best point is the candidate.
        merged.value.retain(|hit| seen.insert((hit.id.clone(), hit.origin)));
        if merged.value.len() >= 2 {
            let with_vectors = VectorSelector::Names(vec![self.picker.using.clone()]);
            merged.fetch =
                ResultFields { with_payload: PayloadSelector::None, with_vectors }.fetch(&merged.value, None);
        }
        Ok(merged)
    }

    fn finish(&self, hits: Vec<ScoredHit>, found: FetchedPoints, stop: &Stop) -> Result<Vec<ScoredHit>, ReadError> {
        if hits.len() < 2 { Ok(hits) } else { self.picker.pick(hits, found, stop) }
    }
}

impl Picker {
    fn pick(&self, hits: Vec<ScoredHit>, mut found: FetchedPoints, stop: &Stop) -> Result<Vec<ScoredHit>, ReadError> {
        let mut vector_of =
            |hit: &ScoredHit| found.take_at(hit.place, &hit.id)?.vectors.unwrap_or_default().remove(&self.using);
        let mut candidates: Vec<(ScoredHit, Vector)> =
            hits.into_iter().filter_map(|hit| vector_of(&hit).map(|vector| (hit, vector))).collect();
        if self.is_unscaled {
            for (_, vector) in &mut candidates {
                stop.poll()?;
                normalize_rows(vector);
            }
        }
        let of = |a: &Vector, b: &Vector| similarity(self.metric, a, b).unwrap_or(0.0);
        let relevant = |(_, vector): &(ScoredHit, Vector)| stop.poll().map(|()| of(&self.query, vector));
        let relevance: Vec<f32> = candidates.iter().map(relevant).collect::<Result<_, _>>()?;
        let between = |a: usize, b: usize| match (candidates.get(a), candidates.get(b)) {
            (Some((_, a)), Some((_, b))) => of(a, b),
            _ => 0.0,
        };
        let picked = pick(&relevance, between, self.lambda, self.count, stop)?;
        Ok(picked.into_iter().filter_map(|place| Some(candidates.get(place)?.0.clone())).collect())
    }
}

/// Picks up to `count` of the candidates; returns their positions in the order of picking.
///
/// `relevance[i]` is the similarity of candidate `i` to the query, `similarity(i, j)` that of two candidates. `lambda`
/// is the share of relevance, 0 to 1. Each pick maximises `lambda * relevance - (1 - lambda) * similarity to the
/// nearest picked`. Of equal candidates the last pending one is picked, and the last pending one moves into its position.
///
/// Looks at `stop` before each comparison: one of large multivectors takes milliseconds.
fn pick(
    relevance: &[f32],
    similarity: impl Fn(usize, usize) -> f32,
    lambda: f32,
    count: usize,
    stop: &Stop,
) -> Result<Vec<usize>, Stopped> {
    let mut pending: Vec<usize> = (0..relevance.len()).collect();
    // Per candidate: its similarity to the picked one that is nearest to it.
    let mut nearest_picked = vec![f32::NEG_INFINITY; relevance.len()];
    let mut picked: Vec<usize> = Vec::new();
    while picked.len() < count && !pending.is_empty() {
        let value = |candidate: usize| {
            let relevance = relevance.get(candidate).copied().unwrap_or(f32::NEG_INFINITY);
            let value = match nearest_picked.get(candidate) {
                Some(nearest) if !picked.is_empty() => lambda * relevance - (1.0 - lambda) * nearest,
                _ => relevance,
            };
            // Turns -0 into 0: the total order distinguishes them, and 0 times a negative number is -0.
            value + 0.0
        };
        let best =
            pending.iter().enumerate().max_by(|a, b| value(*a.1).total_cmp(&value(*b.1))).map(|(place, _)| place);
        let Some(place) = best else { break };
        let chosen = pending.swap_remove(place);
        picked.push(chosen);
        for candidate in &pending {
            stop.poll()?;
            if let Some(nearest) = nearest_picked.get_mut(*candidate) {
                *nearest = nearest.max(similarity(*candidate, chosen));
            }
        }
    }
    Ok(picked)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// As [`super::pick`], with nobody who stops it.
    fn pick(relevance: &[f32], similarity: impl Fn(usize, usize) -> f32, lambda: f32, count: usize) -> Vec<usize> {
        super::pick(relevance, similarity, lambda, count, &Stop::default()).unwrap()
    }

    fn dot(points: &[[f32; 2]]) -> impl Fn(usize, usize) -> f32 + '_ {
        |a, b| points[a][0] * points[b][0] + points[a][1] * points[b][1]
    }

    #[test]
    fn the_most_relevant_is_picked_first_and_its_duplicate_later() {
        let points = [[1.0, 0.0], [1.0, 0.0], [0.0, 1.0]];
        let relevance = [0.9, 0.8, 0.5];
        assert_eq!(pick(&relevance, dot(&points), 0.5, 3), [0, 2, 1]);
        assert_eq!(pick(&relevance, dot(&points), 1.0, 3), [0, 1, 2]);
        assert_eq!(pick(&relevance, dot(&points), 0.5, 2), [0, 2]);
    }

    #[test]
    fn of_equal_values_the_last_pending_is_picked() {
        let points = [[0.0, 0.0]; 4];
        // First pick: the last of the equals (3). Then 2, then 1.
        assert_eq!(pick(&[1.0; 4], dot(&points), 0.5, 4), [3, 2, 1, 0]);
        // Picking 0 moves 3 into its place: pending is [3, 1, 2], whose last equal is 2.
        assert_eq!(pick(&[2.0, 1.0, 1.0, 1.0], dot(&points), 0.5, 4), [0, 2, 1, 3]);
    }

    #[test]
    fn zeros_of_either_sign_are_equal() {
        // With `lambda` 0 both others have the value 0, or -0 for the one with a negative relevance. After the first pick the
        // last candidate moved into its position, so the second one is the last pending one.
        assert_eq!(pick(&[3.0, -3.0, 2.0], |_, _| 0.0, 0.0, 2), [0, 1]);
        assert_eq!(pick(&[3.0, 2.0, -3.0], |_, _| 0.0, 0.0, 2), [0, 1]);
    }

    #[test]
    fn nothing_is_compared_once_the_caller_has_left() {
        let (stop, compared) = (Stop::default(), Cell::new(0));
        let leave = |_: usize, _: usize| {
            compared.set(compared.get() + 1);
            stop.raise();
            0.0
        };
        assert_eq!(super::pick(&[1.0; 100], leave, 0.5, 100, &stop), Err(Stopped));
        assert_eq!(compared.get(), 1);
    }

    #[test]
    fn no_candidate_and_one_candidate() {
        assert!(pick(&[], |_, _| 0.0, 0.5, 3).is_empty());
        assert_eq!(pick(&[1.0], |_, _| 0.0, 0.5, 3), [0]);
    }
}
