//! Fusion of ranked lists into one (docs/protocol.md, "Hybrid search and fusion"). Pure.
//!
//! Reciprocal rank fusion: Cormack, Clarke, Büttcher, "Reciprocal Rank Fusion outperforms Condorcet and individual Rank
//! Learning Methods" (SIGIR 2009), with a rank constant and weights per list.

use std::collections::HashMap;

use quiver_model::PointId;
use quiver_model::query::Fusion;

use crate::merge::ScoredHit;

/// The points of all `lists`, best first. Equal scores stay in the order of their first occurrence. An id is one point, also
/// under several shard keys: what is shown is the first.
///
/// `lists` are the prefetches' results, best first, with their shown scores; weights, if any, are one per list.
pub(super) fn fuse(fusion: &Fusion, lists: &[Vec<ScoredHit>]) -> Vec<ScoredHit> {
    sum(lists, |number, list| {
        let weight = fusion.weights().and_then(|weights| weights.get(number)).copied().unwrap_or(1.0);
        match fusion {
            Fusion::Rrf { k, .. } => (0..list.len()).map(|position| reciprocal_rank(position, *k, weight)).collect(),
            // Each term is finite, so that no sum is NaN.
            Fusion::Dbsf | Fusion::WeightedDbsf { .. } => {
                normalised(list).into_iter().map(|score| (score * weight).clamp(f32::MIN, f32::MAX)).collect()
            }
        }
    })
}

/// What the element at `position` (from 0) of a list adds.
fn reciprocal_rank(position: usize, k: usize, weight: f32) -> f32 {
    if weight <= 0.0 {
        return 0.0;
    }
    1.0 / ((position as f32 + 1.0) / weight + k as f32 - 1.0)
}

/// Scores moved and scaled so that three standard deviations around the mean are 0 to 1 (distribution based score
/// fusion). Without a spread each is 0.5.
fn normalised(list: &[ScoredHit]) -> Vec<f32> {
    const NO_SPREAD: f32 = 0.5;
    // In 64 bits the mean of equal scores is exact. In 32 it may differ from them, as if they were spread.
    let scores = || list.iter().map(|hit| f64::from(hit.score));
    let count = list.len() as f64;
    if list.len() < 2 {
        return vec![NO_SPREAD; list.len()];
    }
    let mean = scores().sum::<f64>() / count;
    let variance = scores().map(|score| (score - mean).powi(2)).sum::<f64>() / (count - 1.0);
    let deviation = variance.sqrt();
    if deviation == 0.0 || !deviation.is_finite() {
        return vec![NO_SPREAD; list.len()];
    }
    let lowest = mean - 3.0 * deviation;
    scores().map(|score| ((score - lowest) / (6.0 * deviation)) as f32).collect()
}

fn sum(lists: &[Vec<ScoredHit>], scores: impl Fn(usize, &[ScoredHit]) -> Vec<f32>) -> Vec<ScoredHit> {
    let mut places: HashMap<(&PointId, usize), usize> = HashMap::new();
    let mut fused: Vec<ScoredHit> = Vec::new();
    for (number, list) in lists.iter().enumerate() {
        for (hit, score) in list.iter().zip(scores(number, list)) {
            match places.get(&hit.point()).and_then(|place| fused.get_mut(*place)) {
                Some(known) => known.score += score,
                None => {
                    places.insert(hit.point(), fused.len());
                    fused.push(ScoredHit { score, ..hit.clone() });
                }
            }
        }
    }
    // Stable: ties stay in the order of their first occurrence.
    fused.sort_by(|a, b| b.score.total_cmp(&a.score));
    fused
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(hits: &[(u64, f32)]) -> Vec<ScoredHit> {
        hits.iter().map(|&(id, score)| ScoredHit { score, ..ScoredHit::by_id(PointId::Num(id)) }).collect()
    }

    fn check(fusion: &Fusion, lists: &[Vec<ScoredHit>], want: &[(u64, f32)]) {
        let got = fuse(fusion, lists);
        let ids: Vec<PointId> = got.iter().map(|hit| hit.id.clone()).collect();
        assert_eq!(ids, want.iter().map(|(id, _)| PointId::Num(*id)).collect::<Vec<_>>(), "{got:?}");
        for (hit, (id, score)) in got.iter().zip(want) {
            assert!((hit.score - score).abs() < 1e-6, "{id}: {} instead of {score}", hit.score);
        }
    }

    #[test]
    fn rrf_adds_reciprocal_ranks() {
        let rrf = Fusion::Rrf { k: 2, weights: None };
        let lists = [list(&[(1, 9.0), (2, 8.0)]), list(&[(2, 0.5), (3, 0.4), (1, 0.3)])];
        // 1: 1/2 + 1/4, 2: 1/3 + 1/2, 3: 1/3.
        check(&rrf, &lists, &[(2, 0.833_333_3), (1, 0.75), (3, 0.333_333_3)]);
        check(&Fusion::Rrf { k: 61, weights: None }, &lists[..1], &[(1, 1.0 / 61.0), (2, 1.0 / 62.0)]);
        check(&rrf, &[], &[]);
    }

    #[test]
    fn an_id_under_several_shard_keys_is_one_point() {
        let hit = |place, id| ScoredHit { place, ..ScoredHit::by_id(PointId::Num(id)) };
        let lists = [vec![hit(1, 7), hit(0, 7)], vec![hit(0, 8), hit(0, 7)]];
        // 7: 1/2 + 1/3 + 1/3.
        check(&Fusion::Rrf { k: 2, weights: None }, &lists, &[(7, 1.166_666_7), (8, 0.5)]);
        assert_eq!(fuse(&Fusion::Dbsf, &lists)[0].place, 1);
    }

    #[test]
    fn rrf_weights_scale_ranks_and_a_weight_of_zero_adds_nothing() {
        let rrf = Fusion::Rrf { k: 2, weights: Some(vec![2.0, 0.0]) };
        let lists = [list(&[(1, 9.0), (2, 8.0)]), list(&[(3, 0.5), (1, 0.4)])];
        // Position 0: 1 / (1/2 + 1), position 1: 1 / (2/2 + 1); the second list adds nothing.
        check(&rrf, &lists, &[(1, 0.666_666_7), (2, 0.5), (3, 0.0)]);
    }

    #[test]
    fn a_list_with_an_infinite_score_does_not_spoil_the_others() {
        let lists = [list(&[(1, f32::INFINITY), (2, 2.0), (3, 1.0)]), list(&[(3, 3.0), (2, 2.0), (4, 1.0)])];
        check(&Fusion::Dbsf, &lists, &[(3, 0.5 + 4.0 / 6.0), (2, 1.0), (1, 0.5), (4, 2.0 / 6.0)]);
    }

    /// In 32 bits the sum of three times 0.9 is rounded.
    #[test]
    fn equal_scores_have_no_spread() {
        let lists = [list(&[(1, 0.9), (2, 0.9), (3, 0.9)])];
        check(&Fusion::Dbsf, &lists, &[(1, 0.5), (2, 0.5), (3, 0.5)]);
    }

    #[test]
    fn dbsf_scales_by_three_deviations() {
        let lists = [list(&[(1, 3.0), (2, 2.0), (3, 1.0)]), list(&[(3, 7.0)]), list(&[(2, 5.0), (1, 5.0)])];
        // Mean 2, deviation 1: 3 becomes (3 + 1) / 6.
        check(&Fusion::Dbsf, &lists, &[(1, 4.0 / 6.0 + 0.5), (2, 1.0), (3, 2.0 / 6.0 + 0.5)]);
    }
}
