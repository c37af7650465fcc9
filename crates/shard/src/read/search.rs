//! Finds the nearest points under a filter.
//!
//! A filter is first evaluated to the exact set of matching slots (`plan`). The vector index chooses its own plan by
//! their number. A broad filter that would take long to evaluate is tested on the nearest points instead (`candidates`).

use std::borrow::Cow;
use std::cmp;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quiver_core::index::{
    Column, Cost, QuantizationParams, RememberingDistances, SearchParams, SlotHits, SparseCounts, Stop, Stopped,
    UNREADABLE,
};
use quiver_model::{Condition, Filter, Metric, PayloadSelector, PointId, PointVersion, Slot, Vector, VectorSelector};
use quiver_paging::slots::{Bitmap, Pin, PointLocation};
use quiver_payload::filter::CompiledFilter;
use quiver_storage::StorageError;
use serde::{Deserialize, Serialize};

use super::Reader;
use super::batches::can_batch_on_gpu;
use super::candidates::{CandidateSearch, LazyFilter};
use super::estimates::Searched;
use super::explain::note_search;
use super::recall::Sample;
use super::score::similarity_as_indexed;
use super::ties::{LONG_TIE_MIN, TieSearch};
use crate::state::replaced::Mark;
use crate::state::with_scratch;
use crate::{Moment, ReadError};

/// The nearest points to a vector.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Nearest<'a> {
    /// Name of the vector that is compared.
    pub using: &'a str,
    /// Must have the kind and size of the vectors it is compared with, else nothing is found. Normalised for cosine,
    /// weighted for IDF.
    pub vector: &'a Vector,
    pub filter: Option<&'a Filter>,
    /// May be huge: no memory is allocated for it.
    pub k: usize,
    /// Beam width; by default that of the build, or more if the recall that is aimed at needs it.
    pub ef: Option<usize>,
    pub exact: bool,
    /// Skips vectors that are not in the graph yet.
    pub indexed_only: bool,
    /// How quantized vectors are used.
    pub codes: QuantizationParams,
}

impl Nearest<'_> {
    /// The search of one of `count` shards. Its graph is smaller, and only its best few hits will be in the result. So fewer
    /// candidates give the merged result the recall that `ef` gives a single shard.
    fn for_one_of(self, count: usize, column: &Column) -> Self {
        /// With fewer candidates, a walk often misses the right region altogether.
        const EF_MIN: usize = 16;
        if count <= 1 {
            return self;
        }
        let ef = self.ef.unwrap_or(column.default_ef());
        let reduced = (ef as f64 / (count as f64).cbrt()).ceil() as usize;
        Nearest { ef: Some(reduced.max(ef / 3).max(ef.min(EF_MIN))), ..self }
    }

    fn distance_to(&self, column: &Column, stored: &Vector) -> Option<f32> {
        similarity_as_indexed(column.metric(), self.vector, stored).map(|score| 0.0 - score)
    }

    /// As the column's index takes it.
    fn params<'a>(&self, column: &Column, k: usize, filter: Option<&'a Bitmap>) -> SearchParams<'a> {
        SearchParams {
            k,
            ef: self.ef.unwrap_or(column.default_ef()),
            exact: self.exact,
            indexed_only: self.indexed_only,
            filter,
            codes: self.codes,
        }
    }
}

/// What the caller of a search needs of its `k` hits.
#[derive(Clone, Copy)]
pub enum Needs<'a> {
    All,
    /// [`Searched::Estimated`] will do, if that saves reads.
    Estimates,
    /// It discards the hits whose distances fail this test, which must pass everything below some distance.
    Only(&'a dyn Fn(f32) -> bool),
}

/// One point found.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Hit {
    pub id: PointId,
    pub version: PointVersion,
    /// Smaller is closer.
    pub distance: f32,
}

/// The result of a search, and its cost.
#[derive(Clone, Debug, Default)]
pub struct Found {
    /// At most `k`, without duplicate ids, in an order that more of them go on with. Closest first, but for those that a search
    /// for fewer misses; ties as in docs/protocol.md, "Ties".
    pub hits: Vec<Hit>,
    pub cost: Cost,
}

/// An index orders equal distances by slot, the protocol by id. So up to this many more hits are fetched, as long as
/// they have the same distance as the last one. If there are even more, `ties` finds those that come first. The same is done if
/// hits have moved away meanwhile or no longer pass, so that others take their places.
const EXTRA_HITS_MAX: usize = LONG_TIE_MIN;

/// More excluded ids than this become part of the filter's bitmap instead of increasing `k`.
pub(super) const EXCLUDED_IDS_MAX: usize = 256;

impl Reader {
    /// Checks a hit against the store if its distance may be wrong, because a faulty device has changed its vector or the column could not
    /// read it. Returns false if the point is gone by now, or no longer passes the filter.
    ///
    /// `distance` computes that of a vector that is scaled as in the column.
    pub(super) fn correct(
        &self,
        (using, column): (&str, &Column),
        (pin, filter): (&Pin<'_>, Option<&Filter>),
        hit: &mut Hit,
        distance: impl Fn(&Vector) -> Option<f32>,
    ) -> Result<bool, ReadError> {
        let is_intact = || self.state.location_of(&hit.id).is_none_or(|location| column.is_intact(pin, location.slot));
        if hit.distance != UNREADABLE && (!column.is_on_disk() || is_intact()) {
            return Ok(true);
        }
        self.score_as_stored((using, column), filter, hit, distance)
    }

    /// Returns whether the store has another version of a point than its hit. Changes reach the store before they reach the memory, so a
    /// filter that reads payloads may then have been tested on that version.
    pub(super) fn is_behind_store(&self, hit: &Hit) -> Result<bool, StorageError> {
        Ok(self.state.store.head(&hit.id)?.is_none_or(|head| head.version != hit.version))
    }

    /// Tests the filter and computes the distance on one stored version of a point, which becomes the version of the hit. Returns false if
    /// that is no hit.
    pub(super) fn score_as_stored(
        &self,
        (using, column): (&str, &Column),
        filter: Option<&Filter>,
        hit: &mut Hit,
        distance: impl Fn(&Vector) -> Option<f32>,
    ) -> Result<bool, ReadError> {
        let (texts, select) = (self.state.text_fields(), VectorSelector::Names(vec![using.to_owned()]));
        let condition = filter.map(|filter| CompiledFilter::with_texts(filter, &texts));
        let (view, ids) = (self.state.store.view(), std::slice::from_ref(&hit.id));
        let stored = self.get_stored(&view, ids, condition.as_ref(), (&PayloadSelector::None, &select))?;
        let vector = stored.first().and_then(|record| record.vectors.as_ref()?.get(using));
        let corrected = vector.and_then(|vector| distance(&column.scaled(vector)));
        let Some((distance, head)) = corrected.zip(view.head(&hit.id)?) else { return Ok(false) };
        (hit.distance, hit.version) = (distance, head.version);
        Ok(true)
    }

    /// Replaces the versions of the vectors that were scored by those of their points. If a point has other vectors by now, the version
    /// stays, because a search across shards relies on it to notice the change.
    ///
    /// Under a filter, this must precede the search for changed points, so that no hit gets a version that has not been tested.
    pub(super) fn set_point_versions<'a>(&self, hits: impl Iterator<Item = (&'a PointId, &'a mut PointVersion)>) {
        let ids = self.state.ids.read();
        for (id, version) in hits {
            let scored = ids.get(id).filter(|location| self.state.vectors_version(location.slot) == *version);
            *version = scored.map_or(*version, |location| location.version);
        }
    }

    /// Scores the changed points that pass the filter, and passes each score on with the version of its point.
    ///
    /// The filter is tested on the store after the version has been chosen. So it has seen that version, unless the hit
    /// [is behind the store](Reader::is_behind_store) afterwards.
    pub(super) fn score_changed(
        &self,
        (ids, filter): (Vec<PointId>, Option<&Filter>),
        score: impl Fn(Slot) -> Option<f32>,
        mut take: impl FnMut(PointId, PointVersion, f32),
    ) -> Result<(), ReadError> {
        let filter = filter.filter(|filter| !filter.is_empty() && !ids.is_empty());
        let texts = filter.map(|_| self.state.text_fields());
        let condition = filter.zip(texts.as_deref()).map(|(filter, texts)| CompiledFilter::with_texts(filter, texts));
        for id in ids {
            let scored = self.at_location(&id, |PointLocation { slot, version }| {
                match condition.as_ref().map_or(Ok(true), |condition| self.passes(condition, &id)) {
                    Ok(true) => Some(Ok(Some((version, score(slot)?)))),
                    other => Some(other.map(|_| None)),
                }
            });
            if let Some((version, score)) = scored.transpose()?.flatten() {
                take(id, version, score);
            }
        }
        Ok(())
    }

    /// The number of shards that share the `ef` of an unfiltered search. The `ef` of a recall target is measured for this shard alone.
    fn sharing_shards(&self, query: &Nearest<'_>, column: &Column) -> usize {
        let is_tuned = query.ef.is_none() && self.sampling.has_target();
        let is_shared = !is_tuned && column.dense().is_some_and(|index| index.has_graph());
        if is_shared { self.shard_count.load(Ordering::Relaxed) } else { 1 }
    }

    pub(crate) fn is_quick(&self, query: &Nearest<'_>) -> bool {
        let Some(column) = self.state.column(query.using) else { return true };
        let (query, matching) = match query.filter.filter(|filter| !filter.is_empty()) {
            // A search takes these conditions out of the filter, so it would look for another entry of the cache.
            Some(filter) if filter.must_not.iter().any(|condition| matches!(condition, Condition::HasId(_))) => {
                return false;
            }
            Some(filter) => {
                let Some(matching) = self.known_matching_slots(filter) else { return false };
                (*query, Some(matching))
            }
            None => (query.for_one_of(self.sharing_shards(query, &column), &column), None),
        };
        !self.has_expiry()
            && column.is_quick(&query.params(&column, query.k, matching.as_deref()))
            && self.state.ids.try_read().is_some()
    }

    pub(crate) fn search(&self, query: &Nearest<'_>, stop: &Stop) -> Result<Found, ReadError> {
        match self.search_or_estimate(query, Needs::All, stop)? {
            Searched::Found(found) => Ok(found),
            Searched::Estimated(_) => unreachable!("estimates were not allowed"),
        }
    }

    pub(crate) fn search_or_estimate(
        &self,
        query: &Nearest<'_>,
        needs: Needs<'_>,
        stop: &Stop,
    ) -> Result<Searched, ReadError> {
        self.state.with_steady_columns(|| self.search_once(query, needs, stop))
    }

    fn search_once(&self, query: &Nearest<'_>, needs: Needs<'_>, stop: &Stop) -> Result<Searched, ReadError> {
        let Some(column) = self.state.column(query.using) else { return Ok(Searched::Found(Found::default())) };
        // The flag is read first, so that searches do not contend for its cache line.
        if !self.is_searched.load(Ordering::Relaxed) && !query.exact && !query.indexed_only && column.dense().is_some()
        {
            self.is_searched.store(true, Ordering::Relaxed);
        }
        let pin = self.state.slots.pin();
        let _remembering = column.dense().filter(|index| index.is_evicted()).map(|_| RememberingDistances::begin());
        let mut plan = self.plan_lazily((&column, &pin), query, stop)?;
        let k = query.k.saturating_add(plan.excluded.len());
        let (mut extra_hits, names_ef) = (1, query.ef.is_some());
        let sharing = if plan.rest.is_none() { self.sharing_shards(query, &column) } else { 1 };
        let query = &query.for_one_of(sharing, &column);
        let (cost, searched) = loop {
            let params = query.params(&column, k.saturating_add(extra_hits), plan.matching.as_deref());
            let found = match (&plan.lazy, plan.rest.as_deref()) {
                (Some(lazy), Some(filter)) => {
                    let search = CandidateSearch { reader: self, column: &column, pin: &pin, filter, stop };
                    search.run(lazy, (query.vector, &params, needs))?
                }
                _ if can_batch_on_gpu(&column, query.vector, &params) => {
                    Some(self.search_batched(&column, &pin, query.vector, &params, stop)?)
                }
                _ if let Needs::Only(is_near) = needs => Some(with_scratch(|scratch| {
                    column.search_while((&pin, scratch), query.vector, &params, (is_near, None), stop)
                })?),
                _ if let (Needs::Estimates, Some((index, vector))) = (needs, column.dense_for(query.vector)) => {
                    let (found, slots) =
                        with_scratch(|scratch| index.search_or_estimate((&pin, scratch), vector, &params, stop))?;
                    if !slots.is_empty() {
                        note_search(&found.cost, Some(params.candidates()));
                        break (found.cost, Searched::Estimated(self.estimates(query, (&column, &pin), &plan, slots)?));
                    }
                    Some(found)
                }
                _ => Some(with_scratch(|scratch| {
                    let mut found = column.search(&pin, scratch, query.vector, &params, stop)?;
                    if column.dense().is_some() && found.hits.len() == params.k {
                        scratch.complete_tie(&mut found.hits);
                    }
                    Ok::<_, Stopped>(found)
                })?),
            };
            let Some(mut found) = found else {
                plan = self.plan(&pin, query.filter, stop)?;
                continue;
            };
            let seen_ties = column.dense().map_or(0, |_| with_scratch(|scratch| scratch.tied_after(params.k)));
            let ends_in_long_tie = found.hits.len() >= LONG_TIE_MIN && {
                let unevaluated = plan.rest.as_deref().filter(|_| plan.lazy.is_some());
                let ties = TieSearch {
                    reader: self,
                    column: &column,
                    pin: &pin,
                    query: query.vector,
                    params,
                    unevaluated,
                    stop,
                };
                ties.complete(&mut found, k)?
            };
            note_search(&found.cost, Some(params.candidates()));
            let (found, is_complete) = self.finish_search(query, (&column, &pin), &plan, (found, params.k))?;
            if is_complete || (ends_in_long_tie && found.hits.len() == query.k) || extra_hits >= EXTRA_HITS_MAX {
                break (found.cost, Searched::Found(found));
            }
            extra_hits = (extra_hits * 8).max(extra_hits + seen_ties + 1).min(EXTRA_HITS_MAX);
        };
        // A scan has no recall to measure, and distances of codes cannot be compared with exact ones.
        let is_comparable = cost.visited > 0 && query.codes.rescores;
        if is_comparable && self.sampling.is_due() {
            self.sampling.put(Sample {
                using: query.using.to_owned(),
                vector: query.vector.clone(),
                // Only the hits that are likely to survive the merge count.
                params: query.params(&column, k.min((k / sharing).saturating_add(1)), None),
                matching: plan.matching,
                names_ef,
            });
        }
        Ok(searched)
    }

    pub(crate) fn is_for_gpu(&self, query: &Nearest<'_>, count: usize) -> bool {
        let Some(column) = self.state.column(query.using) else { return false };
        column.dense().is_some_and(|index| index.is_for_gpu(&query.params(&column, query.k, None), count))
    }

    pub(crate) fn search_on_gpu(&self, queries: &[Nearest<'_>], stop: &Stop) -> Result<Vec<Option<Found>>, ReadError> {
        self.state.with_steady_columns(|| self.search_on_gpu_once(queries, stop))
    }

    fn search_on_gpu_once(&self, queries: &[Nearest<'_>], stop: &Stop) -> Result<Vec<Option<Found>>, ReadError> {
        let nothing = || Ok(vec![None; queries.len()]);
        let Some(first) = queries.first() else { return nothing() };
        let Some(column) = self.state.column(first.using) else { return nothing() };
        let fitting = queries.iter().filter(|query| column.fits(query.vector));
        let vectors: Vec<&[f32]> = fitting.filter_map(|query| query.vector.as_dense()).collect();
        let Some(index) = column.dense().filter(|_| vectors.len() == queries.len()) else { return nothing() };
        let pin = self.state.slots.pin();
        let plan = self.plan(&pin, first.filter, stop)?;
        let k = first.k.saturating_add(plan.excluded.len());
        let params = first.params(&column, k.saturating_add(1), plan.matching.as_deref());
        let found = with_scratch(|scratch| index.search_on_gpu(&pin, scratch, &vectors, &params, stop))?;
        found.iter().flatten().for_each(|found| note_search(&found.cost, None));
        let answers = queries.iter().zip(found).map(|(query, found)| {
            let Some(found) = found else { return Ok(None) };
            let (found, is_complete) = self.finish_search(query, (&column, &pin), &plan, (found, params.k))?;
            Ok(is_complete.then_some(found))
        });
        answers.collect()
    }

    /// The points whose vectors were found in slots, of which there were `wanted`, and whether no others may be as near as the
    /// last one.
    fn finish_search(
        &self,
        query: &Nearest<'_>,
        (column, pin): (&Column, &Pin<'_>),
        plan: &SearchPlan<'_>,
        (found, wanted): (SlotHits, usize),
    ) -> Result<(Found, bool), ReadError> {
        let is_cut = found.hits.len() >= wanted;
        let mut runs = Runs::default();
        let slots = found.hits.into_iter().map(|(slot, distance)| (slot, distance, runs.add(distance)));
        let mut hits = self.hits_in(slots, query, (column, pin), plan)?;
        let distance = |stored: &Vector| query.distance_to(column, stored);
        if column.is_on_disk() || hits.iter().any(|(hit, _)| hit.distance == UNREADABLE) {
            for (mut hit, run) in std::mem::take(&mut hits) {
                if self.correct((query.using, column), (pin, plan.rest.as_deref()), &mut hit, distance)? {
                    hits.push((hit, run));
                }
            }
        }
        for (hit, run) in &mut hits {
            *run = Some(runs.place(*run, hit.distance));
        }
        hits.sort_unstable_by(|(hit, run), (other, other_run)| {
            run.cmp(other_run).then_with(|| hit_order(column.metric(), hit, other))
        });
        hits.truncate(query.k);
        let ends_before_last_run = hits.last().and_then(|(_, run)| *run).is_none_or(|run| run + 1 < runs.0.len());
        let is_complete = !is_cut || (hits.len() == query.k && ends_before_last_run);
        let hits = hits.into_iter().map(|(hit, _)| hit).collect();
        Ok((Found { hits, cost: found.cost }, is_complete))
    }

    /// Returns the points in the slots that an index has found, each with the tag of its slot. Those that have changed meanwhile have none.
    pub(super) fn hits_in(
        &self,
        slots: impl ExactSizeIterator<Item = (Slot, f32, usize)>,
        query: &Nearest<'_>,
        (column, pin): (&Column, &Pin<'_>),
        plan: &SearchPlan<'_>,
    ) -> Result<Vec<(Hit, Option<usize>)>, ReadError> {
        let ids = self.state.ids.read();
        let is_unchanged = plan.since.is_some() && self.state.moment() == plan.since;
        let mut hits = Vec::with_capacity(slots.len());
        for (slot, distance, tag) in slots {
            let Some((id, version)) = self.state.slots.get(slot) else { continue };
            let version = if is_unchanged { ids.version_at(slot, version) } else { version };
            hits.push((Hit { id, version, distance }, Some(tag)));
        }
        drop(ids);
        if !is_unchanged {
            self.recheck_hits(&mut hits, query, (column, pin), plan)?;
        }
        hits.retain(|(hit, _)| !plan.excluded.contains(&hit.id));
        Ok(hits)
    }

    /// Accounts for the changes during a search. The hits come with the versions of their vectors, and get those of their points.
    fn recheck_hits(
        &self,
        hits: &mut Vec<(Hit, Option<usize>)>,
        query: &Nearest<'_>,
        (column, pin): (&Column, &Pin<'_>),
        plan: &SearchPlan<'_>,
    ) -> Result<(), ReadError> {
        // Both slots of a point that was replaced meanwhile may be found; the newer one counts.
        hits.sort_by(|(a, _), (b, _)| a.id.cmp(&b.id).then(b.version.cmp(&a.version)));
        hits.dedup_by(|(a, _), (b, _)| a.id == b.id);
        self.set_point_versions(hits.iter_mut().map(|(hit, _)| (&hit.id, &mut hit.version)));
        let is_hit = |id: &PointId| hits.binary_search_by(|(hit, _)| hit.id.cmp(id)).is_ok();
        let replaced = self.state.replaced.since(plan.mark, |id| plan.rest.is_some() && is_hit(id));
        hits.retain(|(hit, _)| replaced.binary_search(&hit.id).is_err());
        self.score_changed(
            (replaced, plan.rest.as_deref()),
            |slot| column.distance(pin, query.vector, slot),
            |id, version, distance| hits.push((Hit { id, version, distance }, None)),
        )?;
        if let Some(filter) = plan.rest.as_deref() {
            let distance = |stored: &Vector| query.distance_to(column, stored);
            for (mut hit, tag) in std::mem::take(hits) {
                if !self.is_behind_store(&hit)? {
                    hits.push((hit, tag));
                } else if self.score_as_stored((query.using, column), Some(filter), &mut hit, distance)? {
                    hits.push((hit, None));
                }
            }
        }
        Ok(())
    }

    pub(crate) fn sparse_counts(
        &self,
        using: &str,
        indices: &[u32],
        corpus: Option<&Filter>,
        stop: &Stop,
    ) -> Result<SparseCounts, ReadError> {
        let none = SparseCounts { vectors: 0, having: vec![0; indices.len()] };
        let Some(Column::Sparse(index)) = self.state.column(using) else { return Ok(none) };
        let pin = self.state.slots.pin();
        let matching = match corpus.filter(|corpus| !corpus.is_empty()) {
            Some(corpus) => Some(self.cached_matching_slots(&pin, corpus, stop)?),
            None => None,
        };
        Ok(index.counts(&pin, indices, matching.as_deref(), stop)?)
    }

    /// Separates excluded ids from the rest of the filter, and evaluates the rest to slots.
    fn plan<'f>(&self, pin: &Pin<'_>, filter: Option<&'f Filter>, stop: &Stop) -> Result<SearchPlan<'f>, ReadError> {
        let mut plan = self.unevaluated_plan(filter);
        plan.matching = plan.rest.as_deref().map(|rest| self.cached_matching_slots(pin, rest, stop)).transpose()?;
        Ok(plan)
    }

    /// Like [`Reader::plan`], but leaves a broad filter to be tested on the nearest points where that is faster.
    fn plan_lazily<'f>(
        &self,
        (column, pin): (&Column, &Pin<'_>),
        query: &Nearest<'f>,
        stop: &Stop,
    ) -> Result<SearchPlan<'f>, ReadError> {
        let mut plan = self.unevaluated_plan(query.filter);
        if let Some(filter) = plan.rest.as_deref() {
            plan.lazy = CandidateSearch { reader: self, column, pin, filter, stop }.plan(query)?;
            plan.matching = match &plan.lazy {
                Some(lazy) => lazy.possible(),
                None => Some(self.cached_matching_slots(pin, filter, stop)?),
            };
        }
        if plan.lazy.is_none() && !plan.excluded.is_empty() {
            let (points, vectors) = (self.state.slots.live_count(), column.live_len());
            let matches = plan.matching.as_deref().map_or(points, Bitmap::count);
            let fewest = matches.saturating_sub(points.saturating_sub(vectors) + plan.excluded.len());
            // The index must know of the excluded points if they may leave few enough vectors for an exact search.
            if (fewest as u64 + 1..=matches.min(vectors) as u64).contains(&column.full_scan_limit()) {
                let mut slots = plan.matching.take().map_or_else(|| self.state.slots.live(), Arc::unwrap_or_clone);
                for location in plan.excluded.iter().filter_map(|id| self.state.location_of(id)) {
                    slots.clear(location.slot);
                }
                plan.matching = Some(Arc::new(slots));
            }
        }
        Ok(plan)
    }

    fn unevaluated_plan<'f>(&self, filter: Option<&'f Filter>) -> SearchPlan<'f> {
        let (mark, since) = (self.state.replaced.mark(), self.state.moment());
        let mut plan = SearchPlan { mark, since, ..SearchPlan::default() };
        let Some(filter) = filter.filter(|filter| !filter.is_empty()) else { return plan };
        // All prefetches of a query share its filter, which may be large.
        let mut rest = Cow::Borrowed(filter);
        let is_short =
            |condition: &Condition| matches!(condition, Condition::HasId(ids) if ids.len() <= EXCLUDED_IDS_MAX);
        if filter.must_not.iter().any(is_short) {
            rest.to_mut().must_not.retain(|condition| match condition {
                Condition::HasId(ids) if plan.excluded.len() + ids.len() <= EXCLUDED_IDS_MAX => {
                    plan.excluded.extend(ids.iter().cloned());
                    false
                }
                _ => true,
            });
        }
        plan.rest = Some(rest).filter(|rest| !rest.is_empty());
        plan
    }
}

/// The distances of hits in their order; those of equally near ones, which are ordered by id, once.
#[derive(Default)]
struct Runs(Vec<f32>);

impl Runs {
    /// The run of the next hit.
    fn add(&mut self, distance: f32) -> usize {
        if self.0.last() != Some(&distance) {
            self.0.push(distance);
        }
        self.0.len() - 1
    }

    /// The run of a hit that was found in `run`, if in any, and is at this distance by now.
    fn place(&self, run: Option<usize>, distance: f32) -> usize {
        let is_there = |run: &usize| self.0.get(*run) == Some(&distance);
        let first_behind = || self.0.iter().position(|other| *other >= distance).unwrap_or(self.0.len());
        run.filter(is_there).unwrap_or_else(first_behind)
    }
}

/// How a search is filtered.
#[derive(Default)]
pub(super) struct SearchPlan<'f> {
    /// Points that have changed since are looked at again.
    pub(super) mark: Mark,
    /// When the search began.
    since: Option<Moment>,
    /// Excluded from the hits; few.
    pub(super) excluded: BTreeSet<PointId>,
    /// The rest of the filter.
    pub(super) rest: Option<Cow<'f, Filter>>,
    /// The slots that pass `rest`. With a `lazy` filter, they are those that may pass it.
    matching: Option<Arc<Bitmap>>,
    lazy: Option<LazyFilter>,
}

/// Sorts in the order of [`hit_order`].
pub(super) fn sort_hits(hits: &mut [Hit], metric: Metric) {
    hits.sort_unstable_by(|a, b| hit_order(metric, a, b));
}

/// Keeps the best `k` of `hits`, in the order of [`hit_order`].
pub(super) fn keep_best(hits: &mut Vec<Hit>, k: usize, metric: Metric) {
    if k < hits.len() {
        hits.select_nth_unstable_by(k, |a, b| hit_order(metric, a, b));
        hits.truncate(k);
    }
    sort_hits(hits, metric);
}

/// By distance. Equal ones are ordered by id as in docs/protocol.md, "Ties": the larger id first where larger scores are
/// better, else the smaller one.
pub fn hit_order(metric: Metric, a: &Hit, b: &Hit) -> cmp::Ordering {
    let by_id = if metric.is_larger_better() { b.id.cmp(&a.id) } else { a.id.cmp(&b.id) };
    a.distance.total_cmp(&b.distance).then(by_id)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use quiver_core::index::VectorSettings;
    use quiver_model::ids::ShardId;
    use quiver_model::write::UpsertMode;
    use quiver_model::{Payload, Point, PointOp, PointSelector};
    use quiver_storage::PointDb;

    use super::*;
    use crate::tests::{DB, settings};
    use crate::{Entry, Shard, encode_command};

    /// Puts points with equal numbers in their vectors.
    fn put(shard: &Shard, index: u64, points: &[(u64, f32)]) {
        let dim = shard.reader.state.column("").unwrap().dense().unwrap().params().dim;
        let point = |(id, x): &(u64, f32)| {
            let vectors = [(String::new(), Vector::Dense(vec![*x; dim]))].into();
            Point { id: PointId::Num(*id), vectors, payload: Payload::default() }
        };
        let points = points.iter().map(point).collect();
        let upsert = encode_command(&PointOp::Upsert { points, mode: UpsertMode::Upsert, update_filter: None });
        shard.apply(&[Entry { index, command: Some(&upsert) }], &index.to_be_bytes()).unwrap();
    }

    #[test]
    fn a_point_that_moves_while_it_is_read_is_read_at_its_new_place() {
        let dir = tempfile::tempdir().unwrap();
        let db = PointDb::open(&dir.path().join("kvdb"), &DB).unwrap();
        let shard = Shard::open(db.shard(ShardId(3)), settings(dir.path(), false)).unwrap();
        put(&shard, 1, &[(7, 1.0)]);
        let (column, pin, origin) =
            (shard.state.column("").unwrap(), shard.state.slots.pin(), Vector::Dense(vec![0.0; 4]));
        let has_moved = Cell::new(false);
        let distance = shard.reader.at_location(&PointId::Num(7), |location| {
            if !has_moved.replace(true) {
                put(&shard, 2, &[(7, 3.0)]);
            }
            column.distance(&pin, &origin, location.slot)
        });
        assert_eq!(distance, Some(36.0));
        assert_eq!(shard.reader.at_location(&PointId::Num(8), |_| Some(())), None);
        assert_eq!(shard.reader.at_location(&PointId::Num(7), |_| None::<()>), None);
    }

    #[test]
    fn a_search_is_repeated_if_its_column_is_replaced_meanwhile() {
        let dir = tempfile::tempdir().unwrap();
        let db = PointDb::open(&dir.path().join("kvdb"), &DB).unwrap();
        let mut settings = settings(dir.path(), false);
        let Some(VectorSettings::Dense(params)) = settings.vectors.get_mut("") else { panic!() };
        (params.dim, params.storage.vectors_on_disk) = (32, true);
        let shard = Shard::open(db.shard(ShardId(3)), settings.clone()).unwrap();
        put(&shard, 1, &Vec::from_iter((0..2_000).map(|id| (id, id as f32))));
        while shard.index_work(64) > 0 {}
        let Some(VectorSettings::Dense(params)) = settings.vectors.get_mut("") else { panic!() };
        params.ef_construction += 1;
        shard.reconfigure(&settings.vectors).unwrap();
        let has_changed = Cell::new(false);
        // The search calls this while it uses the old column.
        let is_near = |_| {
            if !has_changed.replace(true) {
                std::thread::scope(|scope| {
                    scope.spawn(|| {
                        while shard.index_work(64) > 0 {}
                        put(&shard, 2, &[(0, 0.5)]);
                    });
                });
            }
            true
        };
        let (vector, codes) = (&Vector::Dense(vec![0.0; 32]), QuantizationParams::default());
        let query =
            Nearest { using: "", vector, filter: None, k: 130, ef: Some(8), exact: false, indexed_only: false, codes };
        let searched = shard.search_or_estimate(&query, Needs::Only(&is_near), &Stop::new()).unwrap();
        let Searched::Found(found) = searched else { panic!() };
        assert!(has_changed.get());
        assert_eq!(found.hits[0], Hit { id: PointId::Num(0), version: 2, distance: 8.0 });
    }

    #[test]
    fn a_hit_keeps_the_version_that_was_scored_if_its_point_has_other_vectors_by_now() {
        let dir = tempfile::tempdir().unwrap();
        let db = PointDb::open(&dir.path().join("kvdb"), &DB).unwrap();
        let shard = Shard::open(db.shard(ShardId(3)), settings(dir.path(), false)).unwrap();
        put(&shard, 1, &[(7, 1.0), (8, 1.0)]);
        put(&shard, 2, &[(7, 3.0)]);
        let payload = Payload([("seen".to_owned(), serde_json::Value::Bool(true))].into_iter().collect());
        let mark = PointOp::SetPayload { select: PointSelector::Ids(vec![PointId::Num(8)]), payload, key: None };
        shard.apply(&[Entry { index: 3, command: Some(&encode_command(&mark)) }], b"3").unwrap();
        let mut hits = [7, 8].map(|id| Hit { id: PointId::Num(id), version: 1, distance: 4.0 });
        shard.reader.set_point_versions(hits.iter_mut().map(|hit| (&hit.id, &mut hit.version)));
        assert_eq!(hits.map(|hit| hit.version), [1, 3]);
    }

    #[test]
    fn others_take_the_places_of_hits_that_have_moved_away_or_no_longer_pass() {
        let dir = tempfile::tempdir().unwrap();
        let db = PointDb::open(&dir.path().join("kvdb"), &DB).unwrap();
        let shard = Shard::open(db.shard(ShardId(3)), settings(dir.path(), false)).unwrap();
        put(&shard, 1, &[(0, 0.0), (1, 1.0), (2, 2.0), (3, 3.0), (4, 4.0)]);
        let (vector, stop, codes) = (Vector::Dense(vec![0.0; 4]), Stop::new(), QuantizationParams::default());
        let query = Nearest {
            using: "",
            vector: &vector,
            filter: None,
            k: 2,
            ef: None,
            exact: true,
            indexed_only: false,
            codes,
        };
        let (column, pin) = (shard.state.column("").unwrap(), shard.state.slots.pin());
        let shown = Filter { must: vec![Condition::IsEmpty("hidden".parse().unwrap())], ..Filter::default() };
        let plan = shard.reader.plan(&pin, Some(&shown), &stop).unwrap();
        let find = |k| {
            let params = query.params(&column, k, plan.matching.as_deref());
            with_scratch(|scratch| column.search(&pin, scratch, &vector, &params, &stop)).unwrap()
        };
        let finish = |found, wanted| {
            let (found, is_complete) =
                shard.reader.finish_search(&query, (&column, &pin), &plan, (found, wanted)).unwrap();
            (found.hits.into_iter().map(|hit| hit.id).collect::<Vec<_>>(), is_complete)
        };
        let found = find(3);
        assert_eq!(finish(found.clone(), 3), ([0, 1].map(PointId::Num).to_vec(), true));
        put(&shard, 2, &[(0, 50.0), (1, 60.0)]);
        assert!(!finish(found, 3).1, "3 is nearer than what has moved");
        assert_eq!(finish(find(4), 4), ([2, 3].map(PointId::Num).to_vec(), true));
        assert_eq!(finish(find(9), 9), ([2, 3].map(PointId::Num).to_vec(), true));
        let payload = Payload([("hidden".to_owned(), serde_json::Value::Bool(true))].into_iter().collect());
        let hide = PointOp::SetPayload { select: PointSelector::Ids(vec![PointId::Num(2)]), payload, key: None };
        shard.apply(&[Entry { index: 3, command: Some(&encode_command(&hide)) }], b"3").unwrap();
        assert_eq!(finish(find(4), 4), ([3, 4].map(PointId::Num).to_vec(), true));
    }
}
