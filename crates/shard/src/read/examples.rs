//! Queries by several examples, with the help of a GPU.
//!
//! The device finds the vectors near to some anchors, and how far away all others are at least. That bounds the scores of the
//! others: if enough of those near score higher, they are the best of all. Otherwise, and for scores without such a bound,
//! every point is compared.

use std::borrow::Cow;

use quiver_core::index::gpu::Anchor;
use quiver_core::index::{Column, Cost, QuantizationParams, SearchParams, Stop};
use quiver_model::{Metric, Slot, Vector};
use quiver_paging::slots::{Bitmap, Pin};

use super::score::{Rank, Scoring, scaled_sigmoid, score_each};
use super::search::Hit;
use crate::ReadError;

/// Points that may be the best.
pub(super) struct Likely {
    pub(super) scores: Vec<(Slot, f32)>,
    /// No other point scores higher. None: there are no others.
    pub(super) others_max: Option<f32>,
}

impl Likely {
    /// Whether `hits`, which are the best `k` of them, are the best of all.
    pub(super) fn has_best(&self, hits: &[Hit], k: usize) -> bool {
        // An equal score is not enough: ids decide among these.
        let beats_others = |max: f32| hits.len() >= k && hits.iter().all(|hit| 0.0 - hit.distance > max);
        self.others_max.is_none_or(beats_others)
    }
}

/// Those of `matching` that a GPU does not rule out. None if it does not take part.
pub(super) fn likely(
    rank: &Rank<'_>,
    (column, pin): (&Column, &Pin<'_>),
    matching: &Bitmap,
    stop: &Stop,
    cost: &mut Cost,
) -> Result<Option<Likely>, ReadError> {
    let Some(index) = column.dense() else { return Ok(None) };
    let params = SearchParams {
        k: rank.k,
        ef: rank.k,
        exact: true,
        indexed_only: false,
        filter: Some(matching),
        codes: QuantizationParams::default(),
    };
    if !index.is_for_gpu(&params, rank.scoring.example_count()) {
        return Ok(None);
    }
    let Some(anchors) = rank.scoring.anchors(column.metric(), index.params().dim) else { return Ok(None) };
    let Some(found) = index.near_on_gpu(pin, &anchors, &params, stop)? else { return Ok(None) };
    let mut slots = Bitmap::new(matching.bound());
    for slot in found.iter().flat_map(|near| &near.slots) {
        slots.set(*slot);
    }
    let beyond = found.iter().try_fold(f32::INFINITY, |least, near| Some(least.min(near.beyond?)));
    let scores = score_each((column, pin, stop), rank.scoring, slots.iter(), cost)?;
    Ok(Some(Likely { scores, others_max: beyond.map(|distance| rank.scoring.max_beyond(distance)) }))
}

impl Scoring {
    /// How many vectors each point is compared with.
    fn example_count(&self) -> usize {
        match self {
            Scoring::Nearest(_) => 1,
            Scoring::BestScore { positive, negative } | Scoring::SumScores { positive, negative } => {
                positive.len() + negative.len()
            }
            Scoring::Discover { pairs, .. } => 1 + 2 * pairs.len(),
            Scoring::Context { pairs } => 2 * pairs.len(),
            Scoring::Feedback { examples, .. } => 1 + examples.len(),
        }
    }

    /// Vectors of which the points with the highest scores are near to one. None if there are none.
    fn anchors(&self, metric: Metric, dim: usize) -> Option<Vec<Anchor<'_>>> {
        let anchors: Vec<Anchor<'_>> = match self {
            Scoring::BestScore { positive, .. } => {
                positive.iter().map(|example| anchor(example, dim)).collect::<Option<_>>()?
            }
            Scoring::Discover { target, .. } => vec![anchor(target, dim)?],
            Scoring::SumScores { positive, negative } if metric != Metric::Euclid => {
                vec![sum(positive, negative, dim)?]
            }
            _ => Vec::new(),
        };
        Some(anchors).filter(|anchors| !anchors.is_empty())
    }

    /// The highest score of a point that is at least so far from every anchor.
    pub(super) fn max_beyond(&self, distance: f32) -> f32 {
        /// More than what rounding does to two sigmoids.
        const ROUNDING: f32 = 4.0 * f32::EPSILON;
        let similarity = 0.0 - distance;
        match self {
            // Negative examples only lower it.
            Scoring::BestScore { .. } => scaled_sigmoid(similarity) + ROUNDING,
            // At best it has all pairs.
            Scoring::Discover { pairs, .. } => pairs.len() as f32 + (scaled_sigmoid(similarity) + ROUNDING),
            _ => similarity,
        }
    }
}

/// The numbers of a dense vector of this size.
fn numbers(vector: &Vector, dim: usize) -> Option<&[f32]> {
    vector.as_dense().filter(|numbers| numbers.len() == dim)
}

fn anchor(vector: &Vector, dim: usize) -> Option<Anchor<'_>> {
    Some(Anchor { vector: Cow::Borrowed(numbers(vector, dim)?), tolerance: 0.0 })
}

/// A sum of products with vectors is the product with their sum.
fn sum(positive: &[Vector], negative: &[Vector], dim: usize) -> Option<Anchor<'static>> {
    /// Products of longer vectors may be infinite.
    const LENGTH_MAX: f64 = 1e15;
    let (mut sum, mut length) = (vec![0.0_f64; dim], 0.0);
    for (sign, vectors) in [(1.0, positive), (-1.0, negative)] {
        for vector in vectors {
            let numbers = numbers(vector, dim)?;
            sum.iter_mut().zip(numbers).for_each(|(sum, x)| *sum += sign * f64::from(*x));
            length += numbers.iter().map(|x| f64::from(*x).powi(2)).sum::<f64>().sqrt();
        }
    }
    // Twice what rounding does to the products and to their sum.
    let rounding = (dim + positive.len() + negative.len() + 8) as f64 * f64::from(f32::EPSILON);
    let vector: Vec<f32> = sum.into_iter().map(|x| x as f32).collect();
    (length <= LENGTH_MAX).then_some(Anchor { vector: Cow::Owned(vector), tolerance: (rounding * length) as f32 })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use quiver_core::distance::Distances;
    use quiver_core::index::Reason;
    use quiver_core::index::gpu::{Gpu, GpuSettings};
    use quiver_model::ids::ShardId;
    use quiver_model::write::UpsertMode;
    use quiver_model::{Condition, Filter, Payload, Point, PointId, PointOp};
    use quiver_storage::PointDb;

    use super::*;
    use crate::tests::{DB, Rng, settings};
    use crate::{Among, Entry, Found, Shard, encode_command};

    const DIM: usize = 4;

    fn vectors<const COUNT: usize>(rng: &mut Rng) -> [Vector; COUNT] {
        let mut numbers = || (0..DIM).map(|_| rng.below(2_000) as f32 / 1_000.0 - 1.0).collect();
        std::array::from_fn(|_| Vector::Dense(numbers()))
    }

    /// One of each kind.
    fn scorings(rng: &mut Rng) -> [Scoring; 4] {
        let (positive, negative) = (vectors::<2>(rng).to_vec(), vectors::<1>(rng).to_vec());
        let [target, a, b] = vectors(rng);
        [
            Scoring::BestScore { positive: positive.clone(), negative: negative.clone() },
            Scoring::SumScores { positive, negative },
            Scoring::Discover { target, pairs: vec![(a.clone(), b.clone())] },
            Scoring::Context { pairs: vec![(a, b)] },
        ]
    }

    /// Every point is as near as one can be that the device has ruled out.
    #[test]
    fn no_point_scores_higher_than_its_distance_from_the_anchors_allows() {
        let mut rng = Rng(7);
        for (metric, bounded) in
            [(Metric::Dot, [true, true, true, false]), (Metric::Euclid, [true, false, true, false])]
        {
            let (kernel, product) = (Distances::new(metric), Distances::new(Metric::Dot));
            // How near scores come to what is allowed.
            let mut gaps = [f32::INFINITY; 4];
            for _ in 0..50 {
                for (scoring, gap) in scorings(&mut rng).iter().zip(&mut gaps) {
                    let Some(anchors) = scoring.anchors(metric, DIM) else { continue };
                    for point in vectors::<50>(&mut rng) {
                        let point = point.as_dense().unwrap();
                        let length = (0.0 - product.distance(point, point)).sqrt();
                        let distances = anchors
                            .iter()
                            .map(|anchor| kernel.distance(&anchor.vector, point) - anchor.tolerance * length);
                        let max = scoring.max_beyond(distances.fold(f32::INFINITY, f32::min));
                        let score = scoring.score(|example| Some(0.0 - kernel.distance(example.as_dense()?, point)));
                        let score = score.unwrap();
                        assert!(score <= max, "{metric:?} {scoring:?}: {score} {max}");
                        *gap = gap.min(max - score);
                    }
                }
            }
            assert_eq!(gaps.map(|gap| gap < 1e-3), bounded, "{metric:?}: {gaps:?}");
        }
    }

    /// A device that computes on the processor. None if there is no driver.
    fn gpu() -> Option<Arc<Gpu>> {
        let opened = Gpu::open(GpuSettings {
            allows_integrated: true,
            allows_software: true,
            wait_max: Duration::from_secs(300),
            scan_min: 0,
            ..GpuSettings::default()
        });
        assert!(opened.is_ok() || std::env::var_os("QUIVER_NEEDS_GPU").is_none(), "{opened:?}");
        opened.inspect_err(|error| eprintln!("SKIPPED: there is no GPU: {error}")).ok().map(Arc::new)
    }

    #[test]
    fn a_gpu_changes_no_answer() {
        let Some(gpu) = gpu() else { return };
        let dir = tempfile::tempdir().unwrap();
        let db = PointDb::open(&dir.path().join("kvdb"), &DB).unwrap();
        let shard = Shard::open(db.shard(ShardId(3)), settings(dir.path(), false)).unwrap();
        let mut rng = Rng(3);
        let point = |id| {
            let [of_euclid, of_dot] = vectors(&mut rng);
            let vectors = [(String::new(), of_euclid), ("other".to_owned(), of_dot)].into();
            Point { id: PointId::Num(id), vectors, payload: Payload::default() }
        };
        let points = (0..3_000).map(point).collect();
        let upsert = encode_command(&PointOp::Upsert { points, mode: UpsertMode::Upsert, update_filter: None });
        shard.apply(&[Entry { index: 1, command: Some(&upsert) }], &1_u64.to_be_bytes()).unwrap();

        let scorings: Vec<Scoring> = (0..3).flat_map(|_| scorings(&mut rng)).collect();
        let some = Filter { must: vec![Condition::Slice { total: 2, index: 1 }], ..Filter::default() };
        let mut ranks = Vec::new();
        for (using, filter) in [("", None), ("", Some(&some)), ("other", None), ("other", Some(&some))] {
            for (scoring, k) in scorings.iter().flat_map(|scoring| [(scoring, 1), (scoring, 20), (scoring, 5_000)]) {
                ranks.push(Rank { using, scoring, among: Among::Filter(filter), k, order: Metric::Dot });
            }
        }
        let answers = || ranks.iter().map(|rank| shard.rank(rank, &Stop::new()).unwrap()).collect::<Vec<Found>>();
        let by_processor = answers();
        shard.attach_gpu(&gpu);
        let mut by_gpu = 0;
        for ((rank, found), want) in ranks.iter().zip(answers()).zip(by_processor) {
            assert!(found.hits == want.hits, "{rank:?}: {:?} instead of {:?}", found.hits, want.hits);
            by_gpu += usize::from(found.cost.steps.iter().any(|(_, reason)| reason == Reason::Gpu));
        }
        // Of each 12, five have a bound of others and few results.
        assert!(by_gpu * 3 > ranks.len(), "{by_gpu} of {}", ranks.len());
    }
}
