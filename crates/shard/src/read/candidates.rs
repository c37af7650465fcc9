//! Searches that test a broad filter on the nearest points only, instead of listing all its matches first.
//!
//! That is faster for a filter that no index decides, and for one whose indexes would take long to list all matches, such as a large
//! geo radius. The choice depends on neither the query vector nor the limit, so that all pages of a result use the same plan.

use std::ops::RangeInclusive;
use std::sync::Arc;

use quiver_core::filter::{CompiledFilter, point_conditions};
use quiver_core::index::{Bitmap, Column, Cost, Pin, SearchParams, SlotHits, Stop};
use quiver_model::filter::Predicate;
use quiver_model::{Condition, Filter, PointId, Slot, Vector};
use roaring::RoaringBitmap;

use super::Reader;
use super::explain::note_filter;
use super::plan::SCANNED_PER_LOOKUP;
use crate::ReadError;
use crate::state::with_scratch;

/// If fewer payloads decide a filter, all of them are read. That takes a few milliseconds, and the result is cached.
const UNDECIDED_MIN: u64 = 4_096;

/// A filter without an index is broad if `SAMPLE_MATCHES` of `SAMPLED_PAYLOADS` points match.
const SAMPLED_PAYLOADS: u64 = 64;

const SAMPLE_MATCHES: usize = 3;

/// A search gives up after testing this many payloads per hit, because matches are then rare near the query.
const TESTED_PER_HIT_MAX: usize = 200;

/// The time that a geo index needs to list a match.
const GEO_NS_PER_MATCH: f64 = 130.0;

/// The time that a broad range needs for each point of the shard, whether it matches or not.
const RANGE_NS_PER_POINT: f64 = 0.7;

/// The additional candidates of a search take about `SEARCH_NS / sqrt(share of matches)`. It is lower in tests, whose shards are small.
const SEARCH_NS: f64 = if cfg!(test) { 2_500.0 } else { 250_000.0 };

/// The share of the points that match an indexed filter is estimated from this many slots, and must be at least `SHARE_MIN`.
const SAMPLED_SLOTS: u64 = 128;

const SHARE_MIN: f64 = 0.05;

/// The first search asks for this many times the points that should contain enough matches.
const MARGIN: f64 = 1.6;

/// A filter that is tested on the nearest points.
pub(super) enum LazyFilter {
    /// Payloads decide it for `undecided_count` slots. No slot outside `possible` matches, and all of `certain` do.
    Unindexed { possible: Option<Arc<Bitmap>>, certain: RoaringBitmap, undecided_count: u64 },
    /// Indexes decide it, and about this share of the points match.
    Costly { share: f64 },
}

impl LazyFilter {
    /// Returns the slots that may match, unless that is all of them.
    pub(super) fn possible(&self) -> Option<Arc<Bitmap>> {
        match self {
            LazyFilter::Unindexed { possible, .. } => possible.clone(),
            LazyFilter::Costly { .. } => None,
        }
    }
}

/// Everything that a search with one filter needs.
pub(super) struct CandidateSearch<'a> {
    pub(super) reader: &'a Reader,
    pub(super) column: &'a Column,
    pub(super) pin: &'a Pin<'a>,
    pub(super) filter: &'a Filter,
    pub(super) stop: &'a Stop,
}

impl CandidateSearch<'_> {
    /// Returns `None` if it is better to evaluate the filter for all points.
    pub(super) fn plan(&self, is_exact: bool) -> Result<Option<LazyFilter>, ReadError> {
        let fields = self.reader.state.fields.read();
        let lacks_index = point_conditions(self.filter).any(|condition| fields.lacks_index(condition));
        drop(fields);
        match lacks_index {
            true => self.plan_unindexed(),
            false if is_exact => Ok(None),
            false => self.plan_costly(),
        }
    }

    fn plan_unindexed(&self) -> Result<Option<LazyFilter>, ReadError> {
        let CandidateSearch { reader, pin, filter, stop, .. } = *self;
        if reader.state.point_count() < UNDECIDED_MIN || reader.has_reusable_matches(filter) {
            return Ok(None);
        }
        let bounds = reader.bounds(pin, filter, stop)?;
        let undecided_count = bounds.upper.len() - bounds.lower.len();
        if undecided_count < UNDECIDED_MIN || !self.is_broad(&bounds.upper)? {
            return Ok(None);
        }
        let excludes_some = bounds.upper.len() < bounds.present.len();
        let possible = excludes_some.then(|| Arc::new(Bitmap::from_roaring(&bounds.upper, reader.state.slots.bound())));
        Ok(Some(LazyFilter::Unindexed { possible, certain: bounds.lower, undecided_count }))
    }

    /// Tests the payloads of a fixed sample of `slots`.
    fn is_broad(&self, slots: &RoaringBitmap) -> Result<bool, ReadError> {
        let texts = self.reader.state.text_fields();
        let (condition, mut matches) = (CompiledFilter::with_texts(self.filter, &texts), 0);
        let ranks = spread_evenly(SAMPLED_PAYLOADS, slots.len());
        for (id, _) in ranks.filter_map(|rank| self.reader.state.slots.get(Slot(slots.select(rank)?))) {
            self.stop.poll()?;
            matches += usize::from(self.reader.passes(&condition, &id)?);
            if matches == SAMPLE_MATCHES {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn plan_costly(&self) -> Result<Option<LazyFilter>, ReadError> {
        let CandidateSearch { reader, column, filter, .. } = *self;
        let Some(index) = column.dense().filter(|index| index.has_graph()) else { return Ok(None) };
        let points = reader.state.point_count() as f64;
        let pays_at = |share: f64| {
            let evaluation_ns = points * point_conditions(filter).map(|one| ns_per_point(one, share)).sum::<f64>();
            // Few matches are scanned, which gives an exact result.
            share >= SHARE_MIN
                && evaluation_ns > SEARCH_NS / share.sqrt()
                && !index.is_scanned((points * share) as usize)
        };
        if !pays_at(1.0) {
            return Ok(None);
        }
        let mut sample: RoaringBitmap = spread_evenly(SAMPLED_SLOTS, reader.state.slots.bound() as u64).collect();
        sample &= reader.state.fields.read().present();
        let sample_size = sample.len().max(SAMPLED_SLOTS / 2);
        let share = self.passing_indexes(sample)?.len() as f64 / sample_size as f64;
        Ok(pays_at(share).then_some(LazyFilter::Costly { share }))
    }

    /// Takes more and more of the nearest points until enough of them match. Returns `None` if too few do, and the caller must
    /// evaluate the whole filter.
    pub(super) fn run(
        &self,
        lazy: &LazyFilter,
        query: &Vector,
        params: &SearchParams<'_>,
    ) -> Result<Option<SlotHits>, ReadError> {
        let CandidateSearch { reader, filter, stop, .. } = *self;
        match lazy {
            LazyFilter::Costly { share } => {
                let first = (params.k as f64 * MARGIN / share) as usize;
                // A search for a large part of the shard would take longer than evaluating the filter.
                let last = first.saturating_mul(4).min(reader.state.point_count() as usize / 8);
                self.widen(query, params, first..=last, &mut |hits| {
                    self.passing_indexes(hits.iter().map(|(slot, _)| slot.0).collect())
                })
            }
            LazyFilter::Unindexed { certain, undecided_count, .. } => {
                let as_costly_as_a_scan = (undecided_count / SCANNED_PER_LOOKUP) as usize;
                let last = params.k.saturating_mul(TESTED_PER_HIT_MAX).min(as_costly_as_a_scan);
                let texts = reader.state.text_fields();
                let condition = CompiledFilter::with_texts(filter, &texts);
                let (mut tested, mut passed) = (RoaringBitmap::new(), RoaringBitmap::new());
                let found = self.widen(query, params, params.k.saturating_mul(3)..=last, &mut |mut hits| {
                    let mut matching = RoaringBitmap::new();
                    // It reads no more payloads at a time than hits are missing.
                    while let Some(next @ [_, ..]) =
                        hits.split_off(..hits.len().min(params.k - matching.len() as usize))
                    {
                        stop.poll()?;
                        let slots = next.iter().map(|(slot, _)| slot.0);
                        let untested = slots.clone().filter(|slot| !certain.contains(*slot) && tested.insert(*slot));
                        let points: Vec<(PointId, Slot)> = untested
                            .map(Slot)
                            .filter_map(|slot| Some((reader.state.slots.get(slot)?.0, slot)))
                            .collect();
                        reader.each_passing(&condition, &points, &mut |_, slot| {
                            passed.insert(slot.0);
                            true
                        })?;
                        matching.extend(slots.filter(|slot| certain.contains(*slot) || passed.contains(*slot)));
                    }
                    Ok(matching)
                })?;
                if found.is_some() {
                    reader.state.note_scanned(filter, tested.len() * SCANNED_PER_LOOKUP);
                }
                Ok(found)
            }
        }
    }

    /// Searches for four times as many points each time, within `counts`. `matching` returns at least the first `k` matches among hits.
    fn widen(
        &self,
        query: &Vector,
        params: &SearchParams<'_>,
        counts: RangeInclusive<usize>,
        matching: Matching<'_>,
    ) -> Result<Option<SlotHits>, ReadError> {
        let CandidateSearch { column, pin, stop, .. } = *self;
        let (mut count, mut cost) = ((*counts.start()).max(1), Cost::default());
        while count <= *counts.end() {
            let wider = SearchParams { k: count, ..*params };
            let mut found = with_scratch(|scratch| column.search(pin, scratch, query, &wider, stop))?;
            found.cost.count(&cost);
            let (has_all, matching) = (found.hits.len() < count, matching(&found.hits)?);
            found.hits.retain(|(slot, _)| matching.contains(slot.0));
            if has_all || found.hits.len() >= params.k {
                found.hits.truncate(params.k);
                return Ok(Some(found));
            }
            (cost, count) = (found.cost, count * 4);
        }
        Ok(None)
    }

    /// Evaluates the filter for these slots only.
    fn passing_indexes(&self, slots: RoaringBitmap) -> Result<RoaringBitmap, ReadError> {
        let CandidateSearch { reader, pin, filter, stop, .. } = *self;
        let columns = reader.state.columns.read().clone();
        let fields = reader.state.fields.read();
        let bounds = reader.bounds_in((&fields, &(slots & fields.present())), &columns, pin, filter, stop)?;
        drop(fields);
        let matching = reader.resolve(bounds, pin, filter, stop)?;
        note_filter(|plan| plan.point_count = None);
        Ok(matching)
    }
}

type Matching<'a> = &'a mut dyn FnMut(&[(Slot, f32)]) -> Result<RoaringBitmap, ReadError>;

/// Returns `count` numbers below `end`. Multiples of the golden ratio are evenly spread, however few of them are taken.
fn spread_evenly(count: u64, end: u64) -> impl Iterator<Item = u32> {
    (1..=count).map(move |nth| ((nth as f64 * std::f64::consts::GOLDEN_RATIO).fract() * end as f64) as u32)
}

/// Returns the time that an index needs to evaluate the condition, for each point of the shard, if this share of them matches.
fn ns_per_point(condition: &Condition, share: f64) -> f64 {
    let Condition::Field(field) = condition else { return 0.0 };
    let of_predicate = |predicate: &Predicate| match predicate {
        Predicate::GeoRadius(_) | Predicate::GeoBox(_) | Predicate::GeoPolygon(_) => GEO_NS_PER_MATCH * share,
        Predicate::Range(_) | Predicate::DatetimeRange(_) => RANGE_NS_PER_POINT,
        _ => 0.0,
    };
    field.predicates.iter().map(of_predicate).sum()
}
