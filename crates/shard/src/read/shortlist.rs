//! Finds the few points that can be the best for a query by examples, so that not every point has to be scored.
//!
//! Most scores are bounded by the similarity to some *probe* vectors. The index finds the points nearest to the probes. If enough of
//! these score higher than any farther point could, they are the result; otherwise the searches are repeated for more points. This
//! works with every kind of dense index and filter, and is as accurate as those searches.

use quiver_core::index::{Column, Cost, QuantizationParams, SearchParams, SlotEstimate, Stop};
use quiver_model::query::{Direction, SearchOptions};
use quiver_model::{Metric, Slot, Vector};
use quiver_paging::slots::{Bitmap, Pin};

use super::estimates::lower_bound;
use super::examples::Likely;
use super::score::{Rank, Scoring, score_each};
use crate::ReadError;
use crate::state::{READ_AHEAD, State, with_scratch};

/// Finding a point with the index costs about as much as scoring this many in a scan.
const SCORED_PER_FOUND: usize = 16;
/// A scan reads every vector if they are not in memory, whereas a search reads at most those that it finds.
const READ_PER_FOUND: usize = 4;
/// A search for at least this many points skips rescoring, because scoring reads their vectors anyway.
const ESTIMATED_MIN: usize = 64;
/// Such a search divides its hit count by this, and leaves that many of its last hits out of the bound on the remaining points.
const SPARE_ONE_IN: usize = 8;
/// A context query reads at least this many vectors in parallel.
const CONTEXT_BATCH_MIN: usize = 8;

/// A vector to search for. A similarity to it, multiplied by `scale`, is the argument of [`Scoring::max_beyond`].
pub(super) struct Probe {
    vector: Vector,
    scale: f32,
}

pub(super) struct Shortlister<'a> {
    pub(super) state: &'a State,
    pub(super) rank: &'a Rank<'a>,
    pub(super) column: &'a Column,
    pub(super) pin: &'a Pin<'a>,
    pub(super) matching: &'a Bitmap,
    /// The caller discards lower scores.
    pub(super) threshold: Option<f32>,
    pub(super) stop: &'a Stop,
}

impl Shortlister<'_> {
    /// Returns how many points the index can find before a scan of all would have been cheaper.
    pub(super) fn found_max(&self, point_count: usize) -> usize {
        let is_evicted = self.column.dense().is_some_and(|index| index.is_evicted());
        point_count / if is_evicted { READ_PER_FOUND } else { SCORED_PER_FOUND }
    }

    /// Returns the `count` nearest points of each probe, except some that cannot score higher than the bound on all other points.
    pub(super) fn near(
        &self,
        probes: &[Probe],
        count: usize,
        options: &SearchOptions,
        cost: &mut Cost,
    ) -> Result<Likely, ReadError> {
        let Shortlister { rank, column, pin, stop, .. } = *self;
        let params = self.params(count, options);
        let (mut candidates, mut beyond) = (Vec::new(), Some(f32::INFINITY));
        for probe in probes {
            let estimated = match column.dense_for(&probe.vector).filter(|_| count >= ESTIMATED_MIN) {
                Some((index, vector)) => {
                    with_scratch(|scratch| index.search_without_reads((pin, scratch), vector, &params, stop))?
                }
                None => None,
            };
            let is_exact = estimated.is_none();
            // Points just beyond the last estimate may really be nearer, so an earlier one has to bound them.
            let bounding = count - 1 - if is_exact { 0 } else { count / SPARE_ONE_IN };
            let search = || with_scratch(|scratch| column.search(pin, scratch, &probe.vector, &params, stop));
            let found = estimated.map_or_else(search, Ok)?;
            cost.count(&found.cost);
            cost.steps = found.cost.steps;
            candidates
                .extend(found.hits.iter().map(|(slot, distance)| (*slot, is_exact.then(|| distance * probe.scale))));
            // A search that returns fewer hits has found every point.
            let bound = found.hits.get(bounding).filter(|_| found.hits.len() >= count);
            beyond = beyond.zip(bound).map(|(least, (_, last))| least.min(last * probe.scale));
        }
        candidates.retain(|(_, exact)| !exact.zip(beyond).is_some_and(|(distance, beyond)| distance > beyond));
        let mut candidates: Vec<Slot> = candidates.into_iter().map(|(slot, _)| slot).collect();
        candidates.sort_unstable();
        candidates.dedup();
        if let (Scoring::Discover { target, pairs }, Some(beyond)) = (rank.scoring, beyond) {
            candidates = self.discoverable(&candidates, (target, pairs), beyond, &params).unwrap_or(candidates);
        }
        let scores = self.score_or_bound(candidates, (probes, &params), cost)?;
        Ok(Likely { scores, others_max: beyond.map(|distance| rank.scoring.max_beyond(distance)) })
    }

    fn params(&self, count: usize, options: &SearchOptions) -> SearchParams<'_> {
        // A sum of examples may lie far from all points, where a search needs more candidates for the same recall.
        let is_sum = matches!(self.rank.scoring, Scoring::SumScores { .. } | Scoring::Feedback { .. });
        SearchParams {
            k: count,
            ef: options.ef.unwrap_or(self.column.default_ef().saturating_mul(if is_sum { 3 } else { 1 })),
            exact: false,
            indexed_only: false,
            filter: Some(self.matching),
            codes: QuantizationParams { is_ignored: options.ignores_quantization, ..QuantizationParams::default() },
        }
    }

    /// Scores some points. Those whose quantized vectors show that they fail the threshold are not read, and get an upper bound instead.
    fn score_or_bound(
        &self,
        slots: impl IntoIterator<Item = Slot>,
        (probes, params): (&[Probe], &SearchParams<'_>),
        cost: &mut Cost,
    ) -> Result<Vec<(Slot, f32)>, ReadError> {
        const BATCH: usize = 1_024;
        let Shortlister { rank, column, pin, threshold, stop, .. } = *self;
        let Some(threshold) = threshold.filter(|_| !probes.is_empty()) else {
            return score_each((column, pin, stop), rank.scoring, slots, cost);
        };
        let slots: Vec<Slot> = slots.into_iter().filter(|slot| column.has(*slot)).collect();
        let (mut bounded, mut near) = (Vec::new(), Vec::new());
        for batch in slots.chunks(BATCH) {
            let Some(distances) = self.least_distances(batch, probes, params) else {
                near.extend(batch);
                continue;
            };
            for (slot, distance) in batch.iter().zip(distances) {
                match rank.scoring.max_beyond(distance) {
                    bound if bound < threshold => bounded.push((*slot, bound)),
                    _ => near.push(*slot),
                }
            }
        }
        bounded.extend(score_each((column, pin, stop), rank.scoring, near, cost)?);
        Ok(bounded)
    }

    /// Returns for each slot a lower bound of its scaled distance from the nearest probe, or `None` if it would save no reads.
    fn least_distances(&self, slots: &[Slot], probes: &[Probe], params: &SearchParams<'_>) -> Option<Vec<f32>> {
        let mut least = vec![f32::INFINITY; slots.len()];
        for probe in probes {
            for (least, estimate) in least.iter_mut().zip(self.estimate(&probe.vector, slots, params)?) {
                *least = least.min(lower_bound(&estimate) * probe.scale);
            }
        }
        Some(least)
    }

    fn estimate(&self, example: &Vector, slots: &[Slot], params: &SearchParams<'_>) -> Option<Vec<SlotEstimate>> {
        self.stop.poll().ok()?;
        let (index, vector) = self.column.dense_for(example)?;
        with_scratch(|scratch| index.estimate((self.pin, scratch), vector, params, slots))
    }

    /// A point beats the bound of a discovery only if it is nearer to the target than `beyond` and satisfies every pair. This returns the
    /// candidates whose quantized vectors allow that, or `None` if it would save no reads.
    fn discoverable(
        &self,
        candidates: &[Slot],
        (target, pairs): (&Vector, &[(Vector, Vector)]),
        beyond: f32,
        params: &SearchParams<'_>,
    ) -> Option<Vec<Slot>> {
        let estimate = |example: &Vector, slots: &[Slot]| self.estimate(example, slots, params);
        let within = |limit: f32| move |one: SlotEstimate| (lower_bound(&one) <= limit).then_some(one.slot);
        let mut slots: Vec<Slot> = estimate(target, candidates)?.into_iter().filter_map(within(beyond)).collect();
        for (positive, negative) in pairs {
            let sides = estimate(positive, &slots)?.into_iter().zip(estimate(negative, &slots)?);
            // The errors add up fully if the two examples lie in opposite directions.
            let differences =
                sides.map(|(a, b)| SlotEstimate { distance: a.distance - b.distance, error: a.error + b.error, ..a });
            slots = differences.filter_map(within(0.0)).collect();
        }
        Some(slots)
    }

    /// A context query gives its best score, 0, to every point that satisfies all pairs, and ties go to the largest IDs. This
    /// returns the first such points from the largest ID down, unless they are rare.
    pub(super) fn satisfying_context(&self, cost: &mut Cost) -> Result<Option<Likely>, ReadError> {
        let Shortlister { state, rank, column, pin, matching, stop, .. } = *self;
        if !matches!(rank.scoring, Scoring::Context { .. }) || !rank.order.is_larger_better() {
            return Ok(None);
        }
        let (view, seen_max) = (state.store.view(), matching.count() / 4);
        let mut ids = view.iter_ids(None, Direction::Desc, seen_max as u64).take(seen_max).fuse();
        let mut scores = Vec::new();
        while scores.len() < rank.k {
            let mut batch = Vec::new();
            while batch.len() < (rank.k - scores.len()).clamp(CONTEXT_BATCH_MIN, READ_AHEAD)
                && let Some(id) = ids.next()
            {
                stop.poll()?;
                let location = id?.and_then(|id| state.location_of(&id));
                batch.extend(location.map(|location| location.slot).filter(|slot| matching.contains(*slot)));
            }
            if batch.is_empty() {
                return Ok(None);
            }
            let scored = score_each((column, pin, stop), rank.scoring, batch, cost)?;
            // Only a vector that could not be read scores more than 0.
            scores.extend(scored.into_iter().filter(|(_, score)| *score >= 0.0).take(rank.k - scores.len()));
        }
        // Other points with a score of 0 lose the tie.
        Ok(Some(Likely { scores, others_max: Some(0.0_f32.next_down()) }))
    }

    /// Scores all points, and returns the best ones. It is faster than ranking all of them, because it does not look up their IDs.
    pub(super) fn best_of_all(
        &self,
        probes: &[Probe],
        options: &SearchOptions,
        cost: &mut Cost,
    ) -> Result<Likely, ReadError> {
        let Shortlister { rank, matching, .. } = *self;
        let mut scores = self.score_or_bound(matching.iter(), (probes, &self.params(rank.k, options)), cost)?;
        let least =
            (rank.k < scores.len()).then(|| scores.select_nth_unstable_by(rank.k, |a, b| b.1.total_cmp(&a.1)).1.1);
        scores.retain(|(_, score)| Some(*score) >= least);
        Ok(Likely { scores, others_max: least.map(f32::next_down) })
    }
}

impl Scoring {
    /// Returns the vectors near which the best points are, or nothing if the score has no such bound.
    pub(super) fn probes(&self, column: &Column) -> Vec<Probe> {
        let Some(dimensions) = column.dense().map(|index| index.params().dim) else { return Vec::new() };
        let is_product = matches!(column.metric(), Metric::Dot | Metric::Cosine);
        let unchanged = |vector: &Vector| Probe { vector: vector.clone(), scale: 1.0 };
        // A weighted sum of dot products is the dot product with the weighted sum.
        let sum = match self {
            Scoring::BestScore { positive, .. } => return positive.iter().map(unchanged).collect(),
            Scoring::Discover { target, .. } if !is_product => return vec![unchanged(target)],
            Scoring::Discover { target, pairs } => moved_into_context(target, pairs, dimensions),
            Scoring::SumScores { positive, negative } if is_product => {
                let terms = positive.iter().map(|example| (1.0, example));
                weighted_sum(terms.chain(negative.iter().map(|example| (-1.0, example))), dimensions)
            }
            Scoring::Feedback { target, examples, a, pairs } if is_product => {
                let terms = pairs.iter().flat_map(|(better, worse, weight)| [(*weight, *better), (-weight, *worse)]);
                let terms = terms.filter_map(|(weight, index)| Some((weight, examples.get(index)?)));
                weighted_sum(terms.chain([(*a, target)]), dimensions)
            }
            _ => return Vec::new(),
        };
        let scale = dot(&sum, &sum).sqrt();
        let unit = || Probe { vector: Vector::Dense(sum.iter().map(|x| x / scale).collect()), scale };
        scale.is_normal().then(unit).into_iter().collect()
    }
}

/// Moves the target towards the positive side of each pair that it violates, because few points near the target itself would satisfy
/// that pair. For a point that satisfies all pairs, every such move raises the dot product, so the bound still holds.
fn moved_into_context(target: &Vector, pairs: &[(Vector, Vector)], dimensions: usize) -> Vec<f32> {
    let mut moved = weighted_sum([(1.0, target)], dimensions);
    for (positive, negative) in pairs {
        let direction = weighted_sum([(1.0, positive), (-1.0, negative)], dimensions);
        let step = -dot(&moved, &direction) / dot(&direction, &direction);
        if step > 0.0 {
            add(&mut moved, step, &direction);
        }
    }
    moved
}

fn weighted_sum<'a>(terms: impl IntoIterator<Item = (f32, &'a Vector)>, dimensions: usize) -> Vec<f32> {
    let mut sum = vec![0.0; dimensions];
    terms.into_iter().for_each(|(weight, vector)| add(&mut sum, weight, vector.as_dense().unwrap_or_default()));
    sum
}

fn add(sum: &mut [f32], weight: f32, vector: &[f32]) {
    sum.iter_mut().zip(vector).for_each(|(sum, x)| *sum += weight * x);
}

fn dot(a: &[f32], b: &[f32]) -> f32 {
    a.iter().zip(b).map(|(a, b)| a * b).sum()
}
