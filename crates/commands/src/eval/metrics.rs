//! The measures of one ranking, as trec_eval defines them, and confidence intervals of their means.

use std::collections::HashMap;

use serde::Serialize;

/// The grades of the documents that were judged for one query. Those above 0 are relevant.
pub(super) type Grades = HashMap<String, f64>;

const RESAMPLES: usize = 10_000;

/// The three measures: of a query, or their estimates for all queries.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(super) struct Measures<T> {
    pub(super) ndcg: T,
    pub(super) recall: T,
    pub(super) mrr: T,
}

/// A mean with its 95 % confidence interval.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(super) struct Estimate {
    pub(super) mean: f64,
    pub(super) low: f64,
    pub(super) high: f64,
}

impl Measures<f64> {
    /// Of the first `cutoff` documents of a ranking, which has none twice. Some grade has to be above 0.
    pub(super) fn of(ranking: &[String], grades: &Grades, cutoff: usize) -> Self {
        let gain = |document| grades.get(document).map_or(0.0, |grade: &f64| grade.max(0.0));
        let gains: Vec<f64> = ranking.iter().take(cutoff).map(gain).collect();
        let mut ideal: Vec<f64> = grades.values().copied().filter(|grade| *grade > 0.0).collect();
        ideal.sort_by(|a, b| b.total_cmp(a));
        let dcg = |gains: &[f64]| {
            gains.iter().zip(1..=cutoff).fold(0.0, |sum, (gain, rank)| sum + gain / (rank as f64 + 1.0).log2())
        };
        Measures {
            ndcg: dcg(&gains) / dcg(&ideal),
            recall: gains.iter().filter(|gain| **gain > 0.0).count() as f64 / ideal.len() as f64,
            mrr: gains.iter().position(|gain| *gain > 0.0).map_or(0.0, |index| 1.0 / (index + 1) as f64),
        }
    }

    pub(super) fn minus(&self, other: &Self) -> Self {
        Measures { ndcg: self.ndcg - other.ndcg, recall: self.recall - other.recall, mrr: self.mrr - other.mrr }
    }
}

/// The means over at least one query, with the intervals of the percentile bootstrap. Its seed is fixed, so that the
/// same answers give the same report.
pub(super) fn estimate(queries: &[Measures<f64>]) -> Measures<Estimate> {
    let (mut random, count) = (fastrand::Rng::with_seed(0), queries.len());
    let resampled: Vec<_> = (0..RESAMPLES).map(|_| mean((0..count).map(|_| &queries[random.usize(..count)]))).collect();
    let observed = mean(queries.iter());
    let of = |measure: fn(&Measures<f64>) -> f64| {
        let [low, high] = quantiles(resampled.iter().map(measure).collect(), [0.025, 0.975]);
        Estimate { mean: measure(&observed), low, high }
    };
    Measures { ndcg: of(|all| all.ndcg), recall: of(|all| all.recall), mrr: of(|all| all.mrr) }
}

fn mean<'a>(queries: impl ExactSizeIterator<Item = &'a Measures<f64>>) -> Measures<f64> {
    let (count, mut ndcg, mut recall, mut mrr) = (queries.len() as f64, 0.0, 0.0, 0.0);
    for query in queries {
        (ndcg, recall, mrr) = (ndcg + query.ndcg, recall + query.recall, mrr + query.mrr);
    }
    Measures { ndcg: ndcg / count, recall: recall / count, mrr: mrr / count }
}

/// Of at least one value, by the nearest rank.
pub(super) fn quantiles<const N: usize>(mut values: Vec<f64>, shares: [f64; N]) -> [f64; N] {
    values.sort_by(f64::total_cmp);
    shares.map(|share| values[((values.len() as f64 * share).ceil() as usize).saturating_sub(1)])
}
