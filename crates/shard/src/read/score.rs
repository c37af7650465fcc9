//! Scores that combine several similarities (docs/protocol.md, "Queries by examples"), and the nearest points among
//! given ids.
//!
//! Scores are always exact. Among many points, only those are scored that the index (`shortlist`) or a GPU (`examples`) does not
//! rule out.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::ptr;

use quiver_core::distance::{Distances, distance, max_sim_distance, max_sim_until, sparse_dot};
use quiver_core::index::{Column, Cost, Reason, Stop, Strategy};
use quiver_model::payload::ResultPayload;
use quiver_model::query::SearchOptions;
use quiver_model::{Condition, Filter, Metric, Payload, PointId, PointVersion, Slot, Vector};
use quiver_paging::slots::{Pin, PointLocation};
use quiver_payload::filter::CompiledFilter;
use serde::{Deserialize, Serialize};

use super::Reader;
use super::examples::{Likely, likely};
use super::explain::note_search;
use super::search::{Found, Hit, keep_best, sort_hits};
use super::shortlist::Shortlister;
use crate::ReadError;
use crate::state::replaced::Mark;
use crate::state::{READ_AHEAD, with_scratch};

/// How a point is scored by its vector. Similarities are those of docs/protocol.md, "Similarity".
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Scoring {
    /// The similarity itself.
    Nearest(Vector),
    /// The best similarity to any example, negative if that is a negative example.
    BestScore { positive: Vec<Vector>, negative: Vec<Vector> },
    /// The sum of the similarities to positive examples minus that to negative ones.
    SumScores { positive: Vec<Vector>, negative: Vec<Vector> },
    /// The number of pairs whose positive side is closer, minus those whose negative side is, then the similarity to
    /// the target.
    Discover { target: Vector, pairs: Vec<(Vector, Vector)> },
    /// The loss of the pairs whose negative side is closer; at best 0.
    Context { pairs: Vec<(Vector, Vector)> },
    /// `a` times the similarity to the target, and for each pair of examples its weight times the difference of their
    /// similarities. Pairs are indexes in `examples`.
    Feedback { target: Vector, examples: Vec<Vector>, a: f32, pairs: Vec<(usize, usize, f32)> },
}

/// The points that are compared.
#[derive(Clone, Copy, Debug)]
pub enum Among<'a> {
    /// The points that match.
    Filter(Option<&'a Filter>),
    /// These points, without duplicates. Missing ones are ignored.
    Ids(&'a [PointId]),
}

/// The best points by a score.
#[derive(Clone, Copy, Debug)]
pub struct Rank<'a> {
    /// Name of the vector that is compared. Points without it are ignored.
    pub using: &'a str,
    pub scoring: &'a Scoring,
    pub among: Among<'a>,
    /// May be huge: no memory is allocated for it.
    pub k: usize,
    /// Determines the order of equal scores (docs/protocol.md, "Ties"): the vector's metric for [`Scoring::Nearest`].
    pub order: Metric,
}

/// The scores of points, with their versions, by their ids.
type Scores = HashMap<PointId, (PointVersion, f32)>;

/// The score of a vector that could not be read. It is the best one, so that the point stays on every shortlist until the store tells
/// whether it has changed or is corrupted.
const UNREAD: f32 = f32::INFINITY;

impl Rank<'_> {
    fn filter(&self) -> Option<&Filter> {
        if let Among::Filter(filter) = self.among { filter } else { None }
    }

    /// Returns the distance of a hit with this vector, which is scaled as in the column.
    fn distance_to(&self, column: &Column, stored: &Vector) -> Option<f32> {
        self.scoring.score(|example| similarity_as_indexed(column.metric(), example, stored)).map(|score| 0.0 - score)
    }
}

/// x / (1 + |x|): between -1 and 1.
fn fast_sigmoid(x: f32) -> f32 {
    if x.is_infinite() { x } else { x / (1.0 + x.abs()) }
}

/// Between 0 and 1.
pub(super) fn scaled_sigmoid(x: f32) -> f32 {
    if x.is_infinite() { x } else { 0.5 * (fast_sigmoid(x) + 1.0) }
}

impl Scoring {
    /// The score of a point; larger is better. `similarity` compares its vector with an example; `None`: it has none. A NaN
    /// (from infinities that cancel) becomes the smallest score, as it becomes the largest distance.
    pub fn score(&self, similarity: impl Fn(&Vector) -> Option<f32>) -> Option<f32> {
        let score = self.unordered_score(similarity)?;
        Some(if score.is_nan() { f32::NEG_INFINITY } else { score })
    }

    fn unordered_score(&self, similarity: impl Fn(&Vector) -> Option<f32>) -> Option<f32> {
        let best = |examples: &[Vector]| -> Option<f32> {
            examples.iter().try_fold(f32::NEG_INFINITY, |best, example| Some(best.max(similarity(example)?)))
        };
        let sum = |examples: &[Vector]| -> Option<f32> {
            examples.iter().try_fold(0.0, |sum, example| Some(sum + similarity(example)?))
        };
        match self {
            Scoring::Nearest(query) => similarity(query),
            Scoring::BestScore { positive, negative } => {
                let (positive, negative) = (best(positive)?, best(negative)?);
                Some(if positive > negative { scaled_sigmoid(positive) } else { -scaled_sigmoid(negative) })
            }
            Scoring::SumScores { positive, negative } => Some(sum(positive)? - sum(negative)?),
            Scoring::Discover { target, pairs } => {
                let mut rank = 0.0;
                for (positive, negative) in pairs {
                    rank += match similarity(positive)?.partial_cmp(&similarity(negative)?) {
                        Some(Ordering::Greater) => 1.0,
                        Some(Ordering::Less) => -1.0,
                        _ => 0.0,
                    };
                }
                Some(rank + scaled_sigmoid(similarity(target)?))
            }
            Scoring::Context { pairs } => {
                let mut loss = 0.0;
                for (positive, negative) in pairs {
                    let difference = similarity(positive)? - similarity(negative)? - f32::EPSILON;
                    loss += fast_sigmoid(difference.min(0.0));
                }
                Some(loss)
            }
            Scoring::Feedback { target, examples, a, pairs } => {
                let of_examples: Option<Vec<f32>> = examples.iter().map(&similarity).collect();
                let of_examples = of_examples?;
                let gain = |(i, j, weight): &(usize, usize, f32)| {
                    let of = |index: &usize| of_examples.get(*index).copied().unwrap_or(0.0);
                    weight * (of(i) - of(j))
                };
                Some(a * similarity(target)? + pairs.iter().map(gain).sum::<f32>())
            }
        }
    }
}

impl Reader {
    pub(crate) fn rank_with(&self, rank: &Rank<'_>, options: &SearchOptions, stop: &Stop) -> Result<Found, ReadError> {
        self.rank_above(rank, options, None, stop)
    }

    pub(crate) fn rank_above(
        &self,
        rank: &Rank<'_>,
        options: &SearchOptions,
        threshold: Option<f32>,
        stop: &Stop,
    ) -> Result<Found, ReadError> {
        self.state.with_steady_columns(|| self.rank_once(rank, options, threshold, stop))
    }

    fn rank_once(
        &self,
        rank: &Rank<'_>,
        options: &SearchOptions,
        threshold: Option<f32>,
        stop: &Stop,
    ) -> Result<Found, ReadError> {
        let Some(column) = self.state.column(rank.using) else { return Ok(Found::default()) };
        let pin = self.state.slots.pin();
        let (mut cost, since) = (Cost::default(), self.state.moment());
        let found = match rank.among {
            Among::Ids(ids) => {
                cost.steps.add(Strategy::Scan, Reason::Prefetched);
                let mut scores = Scores::new();
                let ids = self.rerank_multivectors(
                    rank,
                    (&column, &pin, stop),
                    (ids, options.exact),
                    &mut scores,
                    &mut cost,
                )?;
                let ranked_count = scores.len();
                for (seen, id) in ids.iter().enumerate() {
                    stop.poll()?;
                    if seen.is_multiple_of(READ_AHEAD) {
                        let next = ids[seen..].iter().take(READ_AHEAD);
                        column.read_ahead(next.filter_map(|id| Some(self.state.location_of(id)?.slot)));
                    }
                    scores.extend(self.score_of(rank, (&column, &pin, stop), id.clone()));
                }
                cost.distances += (scores.len() - ranked_count) as u64;
                self.set_point_versions(scores.iter_mut().map(|(id, (version, _))| (id, version)));
                self.best(rank, &column, scores)?
            }
            Among::Filter(filter) => {
                let mark = self.state.replaced.mark();
                let matching = match filter.filter(|filter| !filter.is_empty()) {
                    Some(filter) => self.matching_slots(&pin, filter, stop)?,
                    None => self.state.slots.live(),
                };
                let points = Shortlister {
                    state: &self.state,
                    rank,
                    column: &column,
                    pin: &pin,
                    matching: &matching,
                    threshold,
                    stop,
                };
                self.best_matching(&points, (filter, mark), options, &mut cost)?
            }
        };
        // A score that was interrupted is missing.
        stop.poll()?;
        note_search(&cost, None);
        let distance = |stored: &Vector| rank.distance_to(&column, stored);
        // An approximate ranking keeps its order, in which a point that was found late follows worse ones.
        let is_sorted = found.is_sorted_by_key(|hit| hit.distance);
        let (mut hits, filter) = (Vec::with_capacity(found.len()), rank.filter());
        let may_be_behind = filter.is_some() && (since.is_none() || self.state.moment() != since);
        for mut hit in found {
            let is_hit = match may_be_behind && self.is_behind_store(&hit)? {
                true => self.score_as_stored((rank.using, &column), filter, &mut hit, distance)?,
                false => self.correct((rank.using, &column), (&pin, filter), &mut hit, distance)?,
            };
            if is_hit {
                hits.push(hit);
            }
        }
        if is_sorted {
            sort_hits(&mut hits, rank.order);
        }
        Ok(Found { hits, cost })
    }

    /// Returns the best of these points, best first. Those that are [`UNREAD`] are scored from the store before they can displace others.
    fn best(&self, rank: &Rank<'_>, column: &Column, scores: Scores) -> Result<Vec<Hit>, ReadError> {
        let distance = |stored: &Vector| rank.distance_to(column, stored);
        let mut hits = Vec::with_capacity(scores.len());
        for (id, (version, score)) in scores {
            let mut hit = Hit { id, version, distance: 0.0 - score };
            if score != UNREAD || self.score_as_stored((rank.using, column), rank.filter(), &mut hit, distance)? {
                hits.push(hit);
            }
        }
        keep_best(&mut hits, rank.k, rank.order);
        Ok(hits)
    }

    /// Scores those of the points that may be among the nearest to a multivector, and returns the IDs that it has not judged. For any
    /// other ranking, that is all of them.
    fn rerank_multivectors<'a>(
        &self,
        rank: &Rank<'_>,
        (column, pin, stop): (&Column, &Pin<'_>, &Stop),
        (ids, is_exact): (&'a [PointId], bool),
        scores: &mut Scores,
        cost: &mut Cost,
    ) -> Result<Cow<'a, [PointId]>, ReadError> {
        let (index, query) = match (column, rank.scoring) {
            (Column::Multi(index), Scoring::Nearest(vector @ Vector::Multi(query))) if column.fits(vector) => {
                (index, query)
            }
            _ => return Ok(Cow::Borrowed(ids)),
        };
        let (mut slots, mut others) = (Vec::with_capacity(ids.len()), Vec::new());
        for id in ids {
            match self.state.location_of(id).filter(|location| index.has(location.slot)) {
                Some(location) => slots.push(location.slot),
                // The point may be moving to another slot.
                None => others.push(id.clone()),
            }
        }
        let found = with_scratch(|scratch| index.rank_among((pin, scratch, stop), query, &slots, (rank.k, is_exact)))?;
        if found.hits.iter().any(|(_, distance)| *distance == f32::NEG_INFINITY) {
            // A multivector has been replaced or cannot be read, so it may not deserve its place.
            return Ok(Cow::Borrowed(ids));
        }
        cost.count(&found.cost);
        let points = found.hits.iter().filter_map(|(slot, distance)| Some((self.state.slots.get(*slot)?, distance)));
        scores.extend(points.map(|((id, version), distance)| (id, (version, 0.0 - distance))));
        Ok(Cow::Owned(others))
    }

    /// Tries the shortlists from the cheapest one on, until one of them proves to contain the best points.
    fn best_matching(
        &self,
        points: &Shortlister<'_>,
        (filter, mark): (Option<&Filter>, Mark),
        options: &SearchOptions,
        cost: &mut Cost,
    ) -> Result<Vec<Hit>, ReadError> {
        /// Fewer points are ranked within about a millisecond.
        const SHORTLISTED_MIN: usize = 2_048;
        /// The first round finds the usual ten points, and one more that bounds the others.
        const FIRST_ROUND: usize = 11;
        let Shortlister { rank, column, pin, matching, stop, .. } = *points;
        let best_of = |scored: &[(Slot, f32)]| {
            self.best(rank, column, self.scores(rank, (column, pin), (scored, filter, mark), stop)?)
        };
        let compare_all =
            |cost: &mut Cost| best_of(&score_each((column, pin, stop), rank.scoring, matching.iter(), cost)?);
        let confirm = |likely: Option<Likely>| -> Result<Option<Vec<Hit>>, ReadError> {
            let Some(likely) = likely else { return Ok(None) };
            Ok(Some(best_of(&likely.scores)?).filter(|hits| likely.has_best(hits, rank.k)))
        };
        if let Some(hits) = confirm(likely(rank, (column, pin), matching, stop, cost)?)? {
            cost.steps.add(Strategy::Scan, Reason::Gpu);
            return Ok(hits);
        }
        let point_count = matching.count();
        if point_count < SHORTLISTED_MIN {
            cost.steps.add(Strategy::Scan, Reason::Only);
            return compare_all(cost);
        }
        let probes = if options.exact { Vec::new() } else { rank.scoring.probes(column) };
        // Each round only appends to the ranking, and the rounds do not depend on `k`. So a longer result begins with a shorter one.
        let (mut ranking, mut count) = (Vec::new(), FIRST_ROUND);
        while !probes.is_empty() && count <= points.found_max(point_count) / probes.len() {
            let likely = points.near(&probes, count, options, cost)?;
            let mut hits = best_of(&likely.scores)?;
            hits.retain(|hit| likely.others_max.is_none_or(|max| 0.0 - hit.distance > max));
            append_new(&mut ranking, hits, rank.k);
            if ranking.len() == rank.k || likely.others_max.is_none() {
                return Ok(ranking);
            }
            count *= 6;
        }
        cost.steps.add(Strategy::Scan, if options.exact { Reason::Exact } else { Reason::Only });
        if let Some(hits) = confirm(points.satisfying_context(cost)?)? {
            return Ok(hits);
        }
        // This shortlist fails only if some of its points have changed in the meantime.
        let best = confirm(Some(points.best_of_all(&probes, options, cost)?))?.map_or_else(|| compare_all(cost), Ok)?;
        append_new(&mut ranking, best, rank.k);
        Ok(ranking)
    }

    /// The scores of the points in `scored`, and of all that match `filter` and were replaced since `mark`.
    fn scores(
        &self,
        rank: &Rank<'_>,
        (column, pin): (&Column, &Pin<'_>),
        (scored, filter, mark): (&[(Slot, f32)], Option<&Filter>, Mark),
        stop: &Stop,
    ) -> Result<Scores, ReadError> {
        let mut scores = Scores::new();
        // A point may have been deleted since it was scored.
        for &(slot, score) in scored.iter().filter(|(slot, _)| column.has(*slot)) {
            stop.poll()?;
            if let Some((id, version)) = self.state.slots.get(slot) {
                // Both slots of a point that was replaced meanwhile may be found; the newer one counts.
                let newest = scores.entry(id).or_insert((version, score));
                if newest.0 < version {
                    *newest = (version, score);
                }
            }
        }
        self.set_point_versions(scores.iter_mut().map(|(id, (version, _))| (id, version)));
        // A point that was replaced meanwhile may have been found at its old slot, or not at all. One that changed in its
        // slot may no longer match.
        let replaced = self.state.replaced.since(mark, |id| filter.is_some() && scores.contains_key(id));
        for id in &replaced {
            scores.remove(id);
        }
        self.score_changed(
            (replaced, filter),
            |slot| score((column, pin, stop), rank.scoring, slot),
            |id, version, score| _ = scores.insert(id, (version, score)),
        )?;
        Ok(scores)
    }

    /// The score of a point; none if it has no vector.
    fn score_of(
        &self,
        rank: &Rank<'_>,
        (column, pin, stop): (&Column, &Pin<'_>, &Stop),
        id: PointId,
    ) -> Option<(PointId, (PointVersion, f32))> {
        self.at_location(&id, |PointLocation { slot, .. }| {
            Some((id.clone(), (self.state.vectors_version(slot), score((column, pin, stop), rank.scoring, slot)?)))
        })
    }

    pub(crate) fn inspect(
        &self,
        ids: &[PointId],
        (conditions, needs_payload): (&[&Condition], bool),
        stop: &Stop,
        show: &mut dyn FnMut(&Inspected<'_>) -> bool,
    ) -> Result<(), ReadError> {
        self.inspect_keys(ids, (conditions, (!needs_payload).then(BTreeSet::new)), stop, show)
    }

    pub(crate) fn inspect_keys(
        &self,
        ids: &[PointId],
        (conditions, keys): (&[&Condition], Option<BTreeSet<&str>>),
        stop: &Stop,
        show: &mut dyn FnMut(&Inspected<'_>) -> bool,
    ) -> Result<(), ReadError> {
        let texts = self.state.text_fields();
        let filter = |condition: &&Condition| Filter { must: vec![(*condition).clone()], ..Filter::default() };
        let filters: Vec<Filter> =
            conditions.iter().map(|one| stop.poll().map(|()| filter(one))).collect::<Result<_, _>>()?;
        // By address, which is theirs alone while they are borrowed.
        let mut prepared: HashMap<*const Condition, CompiledFilter<'_>> = HashMap::with_capacity(filters.len());
        for (condition, filter) in conditions.iter().zip(&filters) {
            stop.poll()?;
            prepared.insert(ptr::from_ref(*condition), CompiledFilter::with_texts(filter, &texts));
        }
        let tested = prepared.values().flat_map(|filter| filter.payload_keys().iter().copied());
        let keys: Option<BTreeSet<&str>> = keys.map(|keys| keys.into_iter().chain(tested).collect());
        let needs_payload = keys.as_ref().is_none_or(|keys| !keys.is_empty());
        for id in ids {
            stop.poll()?;
            let Some(PointLocation { version, .. }) = self.state.location_of(id) else { continue };
            let stored =
                if needs_payload { self.state.store.payloads_as_json(std::slice::from_ref(id))?.pop() } else { None };
            let parsed = stored.flatten().map(|json| self.parse(id, &json, keys.as_ref())).transpose()?;
            let payload = ResultPayload::Parsed(parsed.unwrap_or_default());
            let holds = |condition: &Condition| {
                let condition = prepared.get(&ptr::from_ref(condition));
                condition.is_some_and(|condition| self.holds_for(condition, id, &payload))
            };
            if !show(&Inspected { id: id.clone(), version, payload: &payload.parsed(), holds: &holds }) {
                break;
            }
        }
        Ok(())
    }
}

/// Appends the hits that the ranking lacks, until it has `k`.
fn append_new(ranking: &mut Vec<Hit>, hits: Vec<Hit>, k: usize) {
    let ranked: HashSet<PointId> = ranking.iter().map(|hit| hit.id.clone()).collect();
    ranking.extend(hits.into_iter().filter(|hit| !ranked.contains(&hit.id)));
    ranking.truncate(k);
}

/// The similarity of two vectors that are not in an index (docs/protocol.md, "Similarity"); of multivectors, `a` is the
/// query. `None` if they are of different kinds or sizes.
pub fn similarity(metric: Metric, a: &Vector, b: &Vector) -> Option<f32> {
    match (a, b) {
        (Vector::Dense(a), Vector::Dense(b)) if a.len() == b.len() => Some(0.0 - distance(metric, a, b)),
        (Vector::Sparse(a), Vector::Sparse(b)) => Some(sparse_dot(a, b).unwrap_or(0.0)),
        (Vector::Multi(a), Vector::Multi(b)) if a.dim() == b.dim() => {
            Some(0.0 - max_sim_distance(&Distances::new(metric), a, b))
        }
        _ => None,
    }
}

/// Like [`similarity`], but with the kernel of the indexes, which rounds differently.
pub(super) fn similarity_as_indexed(metric: Metric, a: &Vector, b: &Vector) -> Option<f32> {
    match (a, b) {
        (Vector::Dense(a), Vector::Dense(b)) if a.len() == b.len() => Some(0.0 - Distances::new(metric).distance(a, b)),
        _ => similarity(metric, a, b),
    }
}

/// A point as [`crate::Shard::inspect`] shows it.
pub struct Inspected<'a> {
    pub id: PointId,
    pub version: PointVersion,
    /// Empty unless it was requested.
    pub payload: &'a Payload,
    /// Whether the point satisfies one of the conditions that were given.
    pub holds: &'a dyn Fn(&Condition) -> bool,
}

/// Returns `None` if the slot has no score, or if `stop` has interrupted a comparison of multivectors. The score may be [`UNREAD`].
fn score((column, pin, stop): (&Column, &Pin<'_>, &Stop), scoring: &Scoring, slot: Slot) -> Option<f32> {
    match scoring {
        scoring if let Column::Multi(index) = column => {
            let Some(stored) = index.scaled_values(pin, slot)? else { return Some(UNREAD) };
            let (kernel, dim) = (Distances::new(column.metric()), index.params().dim);
            scoring.score(|example| match example {
                Vector::Multi(rows) if rows.dim() == dim => {
                    max_sim_until(&kernel, dim, (rows.values(), &stored), stop).ok().map(|distance| 0.0 - distance)
                }
                _ => None,
            })
        }
        // As in a search, sparse vectors without a common index are no hit (docs/protocol.md, "Sparse vectors"). In all
        // other scores they count as 0.
        Scoring::Nearest(query) => column.distance(pin, query, slot).map(|distance| 0.0 - distance),
        // The index would fetch the vector again for each example.
        scoring if let Some(index) = column.dense() => match index.read(pin, slot)? {
            Ok(vector) => score_dense((column, index.kernel()), scoring, &vector),
            Err(_) => Some(UNREAD),
        },
        scoring => scoring.score(|example| column.similarity(pin, example, slot)),
    }
}

fn score_dense((column, kernel): (&Column, &Distances), scoring: &Scoring, vector: &[f32]) -> Option<f32> {
    scoring.score(|example| Some(0.0 - kernel.distance(column.dense_for(example)?.1, vector)))
}

/// Returns those of `slots` that have a score, in the same order. A score may be [`UNREAD`].
pub(super) fn score_each(
    (column, pin, stop): (&Column, &Pin<'_>, &Stop),
    scoring: &Scoring,
    slots: impl IntoIterator<Item = Slot>,
    cost: &mut Cost,
) -> Result<Vec<(Slot, f32)>, ReadError> {
    let (mut slots, kernel) = (slots.into_iter().filter(|slot| column.has(*slot)), Distances::new(column.metric()));
    let (mut batch, mut scored) = (Vec::with_capacity(READ_AHEAD), Vec::new());
    loop {
        stop.poll()?;
        batch.clear();
        batch.extend(slots.by_ref().take(READ_AHEAD));
        cost.distances += batch.len() as u64;
        let mut scores = [Some(UNREAD); READ_AHEAD];
        match column.dense().filter(|index| index.is_evicted()) {
            _ if batch.is_empty() => return Ok(scored),
            Some(index) => index
                .read_each(&batch, &mut |nth, vector| scores[nth] = score_dense((column, &kernel), scoring, vector)),
            None => {
                column.read_ahead(batch.iter().copied());
                for (out, slot) in scores.iter_mut().zip(&batch) {
                    stop.poll()?;
                    *out = score((column, pin, stop), scoring, *slot);
                }
            }
        }
        // A point may have been deleted while its vector was read.
        let found = batch.iter().zip(scores).filter_map(|(slot, score)| Some((*slot, score?)));
        scored.extend(found.filter(|(slot, _)| column.has(*slot)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One number per vector; its similarity to an example is their product.
    fn scored(scoring: &Scoring, point: f32) -> f32 {
        scoring.score(|example| example.as_dense().map(|values| values[0] * point)).unwrap()
    }

    fn v(value: f32) -> Vector {
        Vector::Dense(vec![value])
    }

    fn close(got: f32, want: f32) {
        assert!((got - want).abs() < 1e-6, "{got} instead of {want}");
    }

    #[test]
    fn best_score_uses_the_best_example() {
        let scoring = Scoring::BestScore { positive: vec![v(1.0), v(2.0)], negative: vec![v(-3.0)] };
        // At 1: positives 1 and 2, negative -3. ssig(2) = (2/3 + 1) / 2.
        close(scored(&scoring, 1.0), 0.833_333_3);
        // At -1: positives -1 and -2, negative 3. -ssig(3) = -(3/4 + 1) / 2.
        close(scored(&scoring, -1.0), -0.875);
        let lone = Scoring::BestScore { positive: vec![], negative: vec![v(1.0)] };
        close(scored(&lone, 1.0), -0.75);
    }

    #[test]
    fn sum_scores_is_a_difference_of_sums() {
        let scoring = Scoring::SumScores { positive: vec![v(1.0), v(2.0)], negative: vec![v(4.0)] };
        close(scored(&scoring, 2.0), 6.0 - 8.0);
    }

    #[test]
    fn discover_counts_pairs_then_compares_with_the_target() {
        let pairs = vec![(v(2.0), v(1.0)), (v(1.0), v(2.0)), (v(3.0), v(0.0)), (v(1.0), v(1.0))];
        let scoring = Scoring::Discover { target: v(1.0), pairs };
        // +1 -1 +1 +0, and ssig(1) = 0.75.
        close(scored(&scoring, 1.0), 1.75);
        close(scored(&scoring, -1.0), -1.0 + 0.25);
        close(scored(&Scoring::Discover { target: v(1.0), pairs: vec![] }, 1.0), 0.75);
    }

    #[test]
    fn context_is_zero_if_all_positive_sides_are_closer() {
        let scoring = Scoring::Context { pairs: vec![(v(2.0), v(1.0)), (v(4.0), v(1.0))] };
        close(scored(&scoring, 1.0), 0.0);
        // Differences of -1 and -3: -1/2 - 3/4.
        close(scored(&scoring, -1.0), -1.25);
    }

    #[test]
    fn feedback_weights_pairs() {
        let scoring =
            Scoring::Feedback { target: v(3.0), examples: vec![v(1.0), v(-1.0)], a: 0.5, pairs: vec![(0, 1, 2.0)] };
        // 0.5 * 6 + 2 * (2 - -2).
        close(scored(&scoring, 2.0), 11.0);
    }

    /// As of a vector so far from all examples that its distances are infinite.
    #[test]
    fn infinite_similarities_that_cancel_are_the_smallest_score() {
        let sum = Scoring::SumScores { positive: vec![v(1.0)], negative: vec![v(1.0)] };
        let feedback =
            Scoring::Feedback { target: v(1.0), examples: vec![v(1.0); 2], a: 1.0, pairs: vec![(0, 1, 1.0)] };
        for scoring in [sum, feedback] {
            assert_eq!(scored(&scoring, f32::NEG_INFINITY), f32::NEG_INFINITY, "{scoring:?}");
        }
    }

    #[test]
    fn a_point_without_the_vector_has_no_score() {
        assert_eq!(Scoring::Nearest(v(1.0)).score(|_| None), None);
        assert_eq!(Scoring::SumScores { positive: vec![v(1.0)], negative: vec![] }.score(|_| None), None);
    }
}
