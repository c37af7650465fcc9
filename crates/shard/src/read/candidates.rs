//! Searches that test a broad filter on the nearest points only, instead of listing all its matches first.
//!
//! That is faster for a filter that no index decides, and for one whose indexes would take long to list all matches, such as a large
//! geo radius. The choice depends on neither the query vector nor the limit, so that all pages of a result use the same plan.
//!
//! A search with fewer matches than `full_scan_threshold` must be exact. The matches are not counted here, so a search is approximate
//! only if a sample shows that there are enough of them.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use quiver_core::index::{Column, Cost, Reason, SearchParams, SlotHits, Steps, Stop, Strategy, Wanted};
use quiver_model::filter::Predicate;
use quiver_model::{Condition, Filter, PointId, Slot, Vector};
use quiver_paging::slots::{Bitmap, Pin};
use quiver_payload::filter::{CompiledFilter, point_conditions};
use roaring::RoaringBitmap;

use super::Reader;
use super::explain::note_filter;
use super::plan::SCANNED_PER_LOOKUP;
use super::search::{Nearest, Needs};
use crate::ReadError;
use crate::state::with_scratch;

/// If fewer payloads decide a filter, all of them are read. That takes a few milliseconds, and the result is cached.
const UNDECIDED_MIN: u64 = 4_096;

/// A filter without an index is broad if `SAMPLE_MATCHES` of `SAMPLED_PAYLOADS` points match.
const SAMPLED_PAYLOADS: u64 = 64;

const SAMPLE_MATCHES: usize = 3;

/// Testing a payload takes about as long as scanning this many vectors.
const VECTORS_PER_PAYLOAD: u64 = 256;

/// A search gives up after testing this many payloads per hit, because matches are then rare near the query.
const TESTED_PER_HIT_MAX: usize = 200;

/// The time that a geo index needs to list a match.
const GEO_NS_PER_MATCH: f64 = 130.0;

/// The time that a broad range needs for each point of the shard, whether it matches or not.
const RANGE_NS_PER_POINT: f64 = 0.7;

/// The additional candidates of a search take about `SEARCH_NS / sqrt(share of matches)`.
const SEARCH_NS: f64 = 250_000.0;

/// The share of the points that match an indexed filter is estimated from this many slots, and must be at least `SHARE_MIN`. The sample
/// grows while the matches may be few enough for a scan.
const SAMPLED_SLOTS: [u64; 4] = [128, 256, 1_024, 2_048];

const SHARE_MIN: f64 = 0.05;

/// The first search asks for this many times the points that should contain enough matches.
const MARGIN: f64 = 1.6;

/// A filter that is tested on the nearest points.
pub(super) enum LazyFilter {
    /// Payloads decide it for `undecided_count` slots. No slot outside `possible` matches, and all of `certain` do. With
    /// `must_scan`, so few may match that the result has to be exact.
    Unindexed { possible: Option<Arc<Bitmap>>, certain: RoaringBitmap, undecided_count: u64, must_scan: bool },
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

/// What a sample shows about a filter.
enum Breadth {
    /// Too few of the nearest points would match.
    Narrow,
    /// Enough of them match, but the search must be made exact.
    NeedsScan,
    Broad,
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
    pub(super) fn plan(&self, query: &Nearest<'_>) -> Result<Option<LazyFilter>, ReadError> {
        let fields = self.reader.state.fields.read();
        let lacks_index = point_conditions(self.filter).any(|condition| fields.lacks_index(condition));
        drop(fields);
        match lacks_index {
            true => self.plan_unindexed(query),
            false if query.exact => Ok(None),
            false => self.plan_costly(),
        }
    }

    fn plan_unindexed(&self, query: &Nearest<'_>) -> Result<Option<LazyFilter>, ReadError> {
        let CandidateSearch { reader, column, pin, filter, stop } = *self;
        // Reading a payload takes less time than comparing a multivector.
        let scans_multivectors = matches!(column, Column::Multi(_)) && (column.is_flat() || query.exact);
        if scans_multivectors || reader.state.point_count() < UNDECIDED_MIN || reader.has_reusable_matches(filter) {
            return Ok(None);
        }
        let bounds = reader.bounds(pin, filter, stop)?;
        let undecided_count = bounds.upper.len() - bounds.lower.len();
        if undecided_count < UNDECIDED_MIN {
            return Ok(None);
        }
        let must_scan = match self.sample_payloads(&bounds.upper, query.exact)? {
            Breadth::Broad => false,
            // Scanning more multivectors than match takes longer than reading payloads, and an exact search always rescores.
            Breadth::NeedsScan if column.dense().is_some() && query.codes.rescores => true,
            Breadth::NeedsScan | Breadth::Narrow => return Ok(None),
        };
        let excludes_some = bounds.upper.len() < bounds.present.len();
        let possible = excludes_some.then(|| Arc::new(Bitmap::from_roaring(&bounds.upper, reader.state.slots.bound())));
        Ok(Some(LazyFilter::Unindexed { possible, certain: bounds.lower, undecided_count, must_scan }))
    }

    /// Tests the payloads of a fixed sequence of `slots`, until the result is clear or the tests have cost as much as a scan.
    fn sample_payloads(&self, slots: &RoaringBitmap, is_exact: bool) -> Result<Breadth, ReadError> {
        let CandidateSearch { reader, column, filter, stop, .. } = *self;
        let texts = reader.state.text_fields();
        let condition = CompiledFilter::with_texts(filter, &texts).until(stop);
        let (population, limit) = (slots.len(), column.full_scan_limit());
        let is_exact = is_exact || population.min(column.live_len() as u64) < limit;
        let scanned_share = limit as f64 / population as f64;
        let (mut matches, mut with_vector) = (0, 0);
        let ranks = spread_evenly(SAMPLED_PAYLOADS.max(population / VECTORS_PER_PAYLOAD), population);
        for (size, slot) in (1_u64..).zip(ranks.filter_map(|rank| slots.select(rank)).map(Slot)) {
            stop.poll()?;
            if let Some((id, _)) = reader.state.slots.get(slot)
                && reader.passes(&condition, &id)?
            {
                matches += 1;
                with_vector += u64::from(column.has(slot));
            }
            if matches >= SAMPLE_MATCHES && (is_exact || shows_share_above(scanned_share, with_vector, size)) {
                return Ok(Breadth::Broad);
            }
            if size >= SAMPLED_PAYLOADS
                && (matches < SAMPLE_MATCHES || with_vector as f64 <= scanned_share * size as f64)
            {
                break;
            }
        }
        Ok(if matches < SAMPLE_MATCHES { Breadth::Narrow } else { Breadth::NeedsScan })
    }

    fn plan_costly(&self) -> Result<Option<LazyFilter>, ReadError> {
        let CandidateSearch { reader, column, filter, .. } = *self;
        if !column.dense().is_some_and(|index| index.has_graph()) {
            return Ok(None);
        }
        let points = reader.state.point_count() as f64;
        let scanned_share = column.full_scan_limit() as f64 / points;
        let pays_at = |share: f64| {
            let evaluation_ns = points * point_conditions(filter).map(|one| ns_per_point(one, share)).sum::<f64>();
            // Few matches are scanned, which gives an exact result.
            share >= SHARE_MIN.max(scanned_share) && evaluation_ns > SEARCH_NS / share.sqrt()
        };
        let (mut share, mut tested, mut matching) = (1.0, RoaringBitmap::new(), RoaringBitmap::new());
        for count in SAMPLED_SLOTS {
            if !pays_at(share) {
                break;
            }
            let mut sample: RoaringBitmap = spread_evenly(count, reader.state.slots.bound() as u64).collect();
            sample &= reader.state.fields.read().present();
            matching |= self.passing_indexes(&sample - &tested)?;
            tested |= sample;
            let size = tested.len().max(count / 2);
            share = matching.len() as f64 / size as f64;
            let with_vector = matching.iter().filter(|slot| column.has(Slot(*slot))).count();
            if pays_at(share) && shows_share_above(scanned_share, with_vector as u64, size) {
                return Ok(Some(LazyFilter::Costly { share }));
            }
        }
        Ok(None)
    }

    /// Takes more and more of the nearest points until enough of them match. Returns `None` if too few do, and the caller must
    /// evaluate the whole filter.
    pub(super) fn run(
        &self,
        lazy: &LazyFilter,
        (query, params, needs): (&Vector, &SearchParams<'_>, Needs<'_>),
    ) -> Result<Option<SlotHits>, ReadError> {
        let CandidateSearch { reader, filter, stop, .. } = *self;
        match lazy {
            LazyFilter::Costly { share } => {
                let first = (params.k as f64 * MARGIN / share) as usize;
                // A search for a large part of the shard would take longer than evaluating the filter.
                let last = first.saturating_mul(4).min(reader.state.point_count() as usize / 8);
                // Each slot is tested once, so one that the search has not rescored never becomes a hit.
                let (known, failure) = (RefCell::new(TestedSlots::default()), Cell::new(None));
                let keep = |mut slots: Vec<Slot>| {
                    if let Err(error) = self.retain_matches(&mut slots, &mut known.borrow_mut()) {
                        failure.set(Some(error));
                    }
                    slots
                };
                let wanted = Wanted { keep: &keep, count: params.k };
                self.widen((query, params, needs), first..=last, Some(wanted), &mut |hits| {
                    let matches = keep(hits.iter().map(|(slot, _)| *slot).collect());
                    failure.take().map_or_else(|| Ok(matches.iter().map(|slot| slot.0).collect()), Err)
                })
            }
            LazyFilter::Unindexed { certain, undecided_count, must_scan, .. } => {
                let params = &SearchParams { exact: params.exact || *must_scan, ..*params };
                let as_costly_as_a_scan = (undecided_count / SCANNED_PER_LOOKUP) as usize;
                let last = params.k.saturating_mul(TESTED_PER_HIT_MAX).min(as_costly_as_a_scan);
                // A scan for more points costs far less than a second scan.
                let first = params.k.saturating_mul(if *must_scan { 12 } else { 3 });
                let first =
                    if self.column.is_flat() { params.k.saturating_mul(32).min(last).max(first) } else { first };
                let texts = reader.state.text_fields();
                let condition = CompiledFilter::with_texts(filter, &texts).until(stop);
                let (mut tested, mut passed) = (RoaringBitmap::new(), RoaringBitmap::new());
                let mut found = self.widen((query, params, needs), first..=last, None, &mut |mut hits| {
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
                if let Some(SlotHits { cost, .. }) = found.as_mut().filter(|_| *must_scan) {
                    // The index reports that the request has asked for an exact search.
                    let expected = cost.steps.expected;
                    cost.steps = Steps::default();
                    cost.steps.add(Strategy::Scan, Reason::Few);
                    cost.steps.expected = expected;
                }
                if found.is_some() {
                    reader.state.note_scanned(filter, tested.len() * SCANNED_PER_LOOKUP);
                }
                Ok(found)
            }
        }
    }

    /// Searches for four times as many points each time, within `counts`. `matching` returns at least the first `k` matches among hits.
    /// `wanted` is given if testing a slot costs less than reading its vector.
    fn widen(
        &self,
        (query, params, needs): (&Vector, &SearchParams<'_>, Needs<'_>),
        counts: RangeInclusive<usize>,
        wanted: Option<Wanted<'_>>,
        matching: Matching<'_>,
    ) -> Result<Option<SlotHits>, ReadError> {
        let CandidateSearch { column, pin, stop, .. } = *self;
        let (mut count, mut cost) = ((*counts.start()).max(1), Cost::default());
        while count <= *counts.end() {
            let wider = SearchParams { k: count, ..*params };
            let mut found = with_scratch(|scratch| match (column.dense_for(query), needs, wanted) {
                (_, Needs::Only(is_near), _) => {
                    column.search_while((pin, scratch), query, &wider, (is_near, wanted), stop)
                }
                (Some((index, query)), _, Some(wanted)) => {
                    index.search_for_some((pin, scratch), query, &wider, wanted, stop)
                }
                _ => column.search(pin, scratch, query, &wider, stop),
            })?;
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

    /// Removes the slots that do not match. It tests only those that are not `known` yet.
    fn retain_matches(&self, slots: &mut Vec<Slot>, known: &mut TestedSlots) -> Result<(), ReadError> {
        let mut untested: Vec<Slot> = slots.iter().copied().filter(|slot| !known.contains_key(slot)).collect();
        if !untested.is_empty() {
            untested.sort_unstable();
            let matching = self.passing_indexes(untested.iter().map(|slot| slot.0).collect())?;
            known.extend(untested.into_iter().map(|slot| (slot, matching.contains(slot.0))));
        }
        slots.retain(|slot| known[slot]);
        Ok(())
    }

    /// Evaluates the filter for these slots only.
    fn passing_indexes(&self, mut slots: RoaringBitmap) -> Result<RoaringBitmap, ReadError> {
        /// For more slots than this, a geo index would list all of its matches, which this search is meant to avoid.
        const TESTED_AT_ONCE: u64 = 1_024;
        let CandidateSearch { reader, pin, filter, stop, .. } = *self;
        let (columns, mut matching) = (reader.state.columns.read().clone(), RoaringBitmap::new());
        while !slots.is_empty() {
            let mut some = slots.clone();
            some.remove_biggest(slots.len().saturating_sub(TESTED_AT_ONCE));
            slots.remove_smallest(TESTED_AT_ONCE);
            let fields = reader.state.fields.read();
            let bounds = reader.bounds_in((&fields, &(some & fields.present())), &columns, pin, filter, stop)?;
            drop(fields);
            matching |= reader.resolve(bounds, pin, filter, stop)?;
        }
        note_filter(|plan| plan.point_count = None);
        Ok(matching)
    }
}

/// Whether each slot that has been tested matches the filter.
type TestedSlots = HashMap<Slot, bool, foldhash::fast::FixedState>;

type Matching<'a> = &'a mut dyn FnMut(&[(Slot, f32)]) -> Result<RoaringBitmap, ReadError>;

/// Returns `count` numbers below `end`. Multiples of the golden ratio are evenly spread, however few of them are taken.
fn spread_evenly(count: u64, end: u64) -> impl Iterator<Item = u32> {
    (1..=count).map(move |nth| ((nth as f64 * std::f64::consts::GOLDEN_RATIO).fract() * end as f64) as u32)
}

/// Returns whether so many `matches` in a sample of `size` show that more than `share` of all points match. By the Chernoff bound,
/// a random sample does that wrongly less than once in 100,000 times.
fn shows_share_above(share: f64, matches: u64, size: u64) -> bool {
    const EXPONENT_MIN: f64 = 12.0;
    let seen = matches as f64 / size as f64;
    let term = |seen: f64, expected: f64| if seen > 0.0 { seen * (seen / expected).ln() } else { 0.0 };
    seen > share && size as f64 * (term(seen, share) + term(1.0 - seen, 1.0 - share)) >= EXPONENT_MIN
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
