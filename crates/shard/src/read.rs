//! Reads of one shard: points by id, pages of ids, counts, and the nearest points under a filter.
//!
//! A filter is first evaluated to the exact set of matching slots (`plan`). The vector index chooses its own plan by
//! their number. A broad filter that would take long to evaluate is tested on the nearest points instead (`candidates`).

use std::cell::LazyCell;
use std::cmp;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{Ordering, fence};

use quiver_core::filter::CompiledFilter;
use quiver_core::index::{
    Bitmap, Column, Cost, Pin, QuantizationParams, SearchParams, SlotHits, SparseCounts, Stop, Stopped,
};
use quiver_model::payload::{PayloadJson, parse_keys};
use quiver_model::vector::split_stored_name;
use quiver_model::{
    Condition, Filter, Metric, NamedVectors, Path, Payload, PayloadSelector, PointId, PointVersion, Record, Slot,
    Vector, VectorName, VectorSelector,
};
use quiver_storage::StorageError;
use serde::{Deserialize, Serialize};

use crate::batches::can_batch_on_gpu;
use crate::candidates::{CandidateSearch, LazyFilter};
use crate::explain::note_search;
use crate::recall::Sample;
use crate::replaced::Mark;
use crate::score::similarity;
use crate::{PointLocation, Shard};

/// Why a read failed.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// Its [`Stop`] was raised: the deadline passed or the caller left.
    #[error("the read was stopped")]
    Stopped,
    #[error("the field {key} has no index with ranges")]
    NoRangeIndex { key: Path },
    #[error("the field {key} has no index by value")]
    NoFacetIndex { key: Path },
    #[error("the field {key} has no text index with scoring")]
    NoScoringIndex { key: Path },
    /// The replica received the states of two others since the read began. Another read will succeed.
    #[error("the shard was replaced by the state of another replica while it was read")]
    Replaced,
    /// The read will succeed once the index is complete.
    #[error("the index of the field {key} is being built")]
    FieldBuilding { key: Path },
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl From<Stopped> for ReadError {
    fn from(_: Stopped) -> ReadError {
        ReadError::Stopped
    }
}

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

/// The filter by which points were found. They may have changed since.
#[derive(Clone, Copy, Debug)]
pub struct FoundBy<'a> {
    pub filter: &'a Filter,
    /// A moment of this shard before they were found, if one is known.
    pub since: Option<Moment>,
}

/// A moment at which no point of a shard was being changed. Until the next change it is the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Moment(u64);

impl Moment {
    /// The moment of a shard that has not changed since it was opened.
    pub(crate) const OPENED: Moment = Moment(0);
}

/// Whether a point with this payload passes the filter by which it was found.
type Passes<'a> = &'a dyn Fn(&PointId, &Payload) -> bool;

/// Points read between two looks at the stop flag.
const GET_POINTS_MAX: usize = 64;

/// An index orders equal distances by slot, the protocol by id. So up to this many more hits are fetched, as long as
/// they have the same distance as the last one. If there are even more, slots decide which ones are found. The same is done if
/// hits have moved away meanwhile or no longer pass, so that others take their places.
const EXTRA_HITS_MAX: usize = 1024;

/// More excluded ids than this become part of the filter's bitmap instead of increasing `k`.
pub(crate) const EXCLUDED_IDS_MAX: usize = 256;

fn is_chosen(select: &VectorSelector, name: &str) -> bool {
    match select {
        VectorSelector::None => false,
        VectorSelector::All => true,
        VectorSelector::Names(names) => names.iter().any(|chosen| chosen == name),
    }
}

impl Shard {
    /// The points of `ids` that exist, in that order; each as of one moment. Fails if the disk has damaged one of them.
    pub fn get(
        &self,
        ids: &[PointId],
        with_payload: &PayloadSelector,
        with_vectors: &VectorSelector,
    ) -> Result<Vec<Record>, StorageError> {
        self.get_some(ids, None, with_payload, with_vectors)
    }

    /// As [`Shard::get`], without points that no longer pass the filter by which they were found. Calls `show` with some at a time,
    /// until it returns false.
    pub fn get_found(
        &self,
        ids: &[PointId],
        found: Option<FoundBy<'_>>,
        (with_payload, with_vectors): (&PayloadSelector, &VectorSelector),
        stop: &Stop,
        show: &mut dyn FnMut(Vec<Record>) -> bool,
    ) -> Result<(), ReadError> {
        // Prepared only if points may have changed, and once for all of them: a filter may have a million values.
        let texts = LazyCell::new(|| self.text_fields());
        let condition = LazyCell::new(|| found.map(|found| CompiledFilter::with_texts(found.filter, &texts)));
        let passes = |id: &PointId, payload: &Payload| {
            (*condition).as_ref().is_none_or(|condition| self.holds_for(condition, id, payload))
        };
        let found = found.map(|found| (found.since, &passes as Passes<'_>));
        for ids in ids.chunks(GET_POINTS_MAX) {
            stop.poll()?;
            if !show(self.get_some(ids, found, with_payload, with_vectors)?) {
                break;
            }
        }
        Ok(())
    }

    /// Returns the payloads of those of `ids` that exist, as they are stored. It returns `None` if the points may have changed since
    /// they were `found`, because only [`Shard::get_found`] can test their filter again.
    #[doc(hidden)]
    pub fn stored_payloads(
        &self,
        ids: &[PointId],
        found: Option<FoundBy<'_>>,
    ) -> Result<Option<Vec<(PointId, PayloadJson)>>, StorageError> {
        self.check_not_lost(ids)?;
        let is_unchanged = || found.is_none_or(|found| found.since.is_some() && found.since == self.moment());
        if !is_unchanged() {
            return Ok(None);
        }
        let since = self.moment();
        let points = self.locations_of(ids);
        let payloads = self.cached_payloads(&points, since)?;
        // The reads above must not be reordered after this.
        fence(Ordering::Acquire);
        let present = points.into_iter().zip(payloads).filter_map(|((id, _), json)| Some((id, json?)));
        Ok(is_unchanged().then(|| present.collect()))
    }

    fn locations_of(&self, ids: &[PointId]) -> Vec<(PointId, PointLocation)> {
        let known = self.ids.read();
        ids.iter().filter_map(|id| known.get(id).map(|location| (id.clone(), location))).collect()
    }

    /// `None` while points are being changed.
    pub fn moment(&self) -> Option<Moment> {
        let clock = self.change_clock.load(Ordering::Acquire);
        clock.is_multiple_of(2).then_some(Moment(clock))
    }

    /// `found`: since when points may have changed, and whether they still pass.
    fn get_some(
        &self,
        ids: &[PointId],
        found: Option<(Option<Moment>, Passes<'_>)>,
        with_payload: &PayloadSelector,
        with_vectors: &VectorSelector,
    ) -> Result<Vec<Record>, StorageError> {
        self.check_not_lost(ids)?;
        let passes = found.map(|(_, passes)| passes);
        let before = self.moment();
        // Then all of them pass, if nothing changes while they are read.
        let is_known = before.is_some() && found.is_some_and(|(since, _)| since == before);
        let records = self.get_fast(ids, passes.filter(|_| !is_known), with_payload, with_vectors)?;
        // The reads above must not be reordered after this.
        fence(Ordering::Acquire);
        let is_unchanged = before.is_some() && self.moment() == before;
        if is_unchanged && let Some(records) = records {
            return Ok(records);
        }
        if *with_vectors == VectorSelector::None {
            // A payload is of one moment by itself.
            let checked = if is_known { self.get_fast(ids, passes, with_payload, with_vectors)? } else { records };
            if let Some(records) = checked {
                return Ok(records);
            }
        }
        self.get_stored(ids, passes, with_payload, with_vectors)
    }

    /// Reads payloads from the store and vectors from the index: consistent if nothing has changed meanwhile. `None` if
    /// a faulty device has changed a vector or a payload.
    fn get_fast(
        &self,
        ids: &[PointId],
        passes: Option<Passes<'_>>,
        with_payload: &PayloadSelector,
        with_vectors: &VectorSelector,
    ) -> Result<Option<Vec<Record>>, StorageError> {
        let (pin, since) = (self.slots.pin(), self.moment());
        let points = self.locations_of(ids);
        let payloads: Vec<Option<Option<Payload>>> = match (with_payload, passes) {
            (PayloadSelector::None, None) => vec![Some(None); points.len()],
            _ => {
                let keys = match (with_payload, passes) {
                    (PayloadSelector::Include(paths), None) => Some(paths.iter().map(|path| &*path.first).collect()),
                    _ => None,
                };
                let parse =
                    |json: Option<PayloadJson>| json.map(|json| parse_keys(json.as_bytes(), keys.as_ref())).transpose();
                let parsed: Result<Vec<_>, _> = self.cached_payloads(&points, since)?.into_iter().map(parse).collect();
                let Ok(parsed) = parsed else { return Ok(None) };
                let stored = points.iter().map(|(id, _)| id).zip(parsed);
                let is_shown = |id, payload: &Payload| passes.is_none_or(|passes| passes(id, payload));
                let passing = stored.map(|(id, payload)| payload.filter(|payload| is_shown(id, payload)));
                passing.map(|payload| payload.map(|payload| with_payload.select(payload))).collect()
            }
        };
        // Those without a payload have been deleted meanwhile, or do not pass.
        let present_points =
            points.into_iter().zip(payloads).filter_map(|(location, payload)| Some((location, payload?)));
        let record = |((id, PointLocation { slot, .. }), payload)| {
            let vectors = match with_vectors {
                VectorSelector::None => None,
                select => Some(self.select_vectors(&pin, slot, select)?),
            };
            Some(Record { id, payload, vectors, order_value: None, shard_key: None, collection: None, version: None })
        };
        Ok(present_points.map(record).collect())
    }

    /// Reads everything from one view of the store.
    fn get_stored(
        &self,
        ids: &[PointId],
        passes: Option<Passes<'_>>,
        with_payload: &PayloadSelector,
        with_vectors: &VectorSelector,
    ) -> Result<Vec<Record>, StorageError> {
        let columns: BTreeSet<VectorName> = self.columns.read().keys().cloned().collect();
        let view = self.store.view();
        let mut records = Vec::with_capacity(ids.len());
        for id in ids {
            let Some((payload, stored)) = view.point(id)? else { continue };
            if passes.is_some_and(|passes| !passes(id, &payload)) {
                continue;
            }
            let shown = stored.into_iter().filter(|(stored, _)| columns.contains(stored));
            let named = shown.map(|(stored, vector)| (split_stored_name(&stored).0.to_owned(), vector));
            let vectors = match with_vectors {
                VectorSelector::None => None,
                select => Some(named.filter(|(name, _)| is_chosen(select, name)).collect()),
            };
            let payload = with_payload.select(payload);
            records.push(Record {
                id: id.clone(),
                payload,
                vectors,
                order_value: None,
                shard_key: None,
                collection: None,
                version: None,
            });
        }
        Ok(records)
    }

    /// `None` if a faulty device has changed one of them.
    fn select_vectors(&self, pin: &Pin<'_>, slot: Slot, select: &VectorSelector) -> Option<NamedVectors> {
        let columns = self.columns.read();
        let named = columns.iter().map(|(stored, column)| (split_stored_name(stored).0, column));
        let mut vectors = NamedVectors::new();
        for (name, column) in named.filter(|(name, _)| is_chosen(select, name)) {
            if !column.is_intact(pin, slot) {
                return None;
            }
            vectors.extend(column.vector(pin, slot).map(|vector| (name.to_owned(), vector)));
        }
        Some(vectors)
    }

    /// Corrects the distances of hits whose vectors a faulty device has changed. `distance` computes that of the stored
    /// vector, scaled as in the column. Slots that are known to be `intact`, which ascend, are not checked.
    pub(crate) fn correct<'h>(
        &self,
        (using, column): (&str, &Column),
        (pin, intact): (&Pin<'_>, &[Slot]),
        hits: impl IntoIterator<Item = &'h mut Hit>,
        distance: impl Fn(&Vector) -> Option<f32>,
    ) -> Result<(), StorageError> {
        if !column.is_on_disk() && !column.dense().is_some_and(|index| index.has_unreadable_vectors()) {
            return Ok(());
        }
        for hit in hits {
            let is_intact = |slot: Slot| intact.binary_search(&slot).is_ok() || column.is_intact(pin, slot);
            if self.location_of(&hit.id).is_none_or(|location| is_intact(location.slot)) {
                continue;
            }
            let select = VectorSelector::Names(vec![using.to_owned()]);
            let stored = self.get_stored(std::slice::from_ref(&hit.id), None, &PayloadSelector::None, &select)?;
            let vector = stored.first().and_then(|record| record.vectors.as_ref()?.get(using));
            hit.distance = vector.and_then(|vector| distance(&column.scaled(vector))).unwrap_or(hit.distance);
        }
        Ok(())
    }

    /// Up to `limit` matching ids in ascending order, from `from` on (inclusive; it need not exist).
    pub fn scroll(
        &self,
        from: Option<PointId>,
        limit: usize,
        filter: Option<&Filter>,
        stop: &Stop,
    ) -> Result<Vec<PointId>, ReadError> {
        let mut page = Vec::new();
        self.visit(from, filter, stop, &mut |id| {
            page.push(id);
            page.len() < limit
        })?;
        Ok(page)
    }

    /// The number of matching points.
    pub fn count(&self, filter: Option<&Filter>, stop: &Stop) -> Result<u64, ReadError> {
        let Some(filter) = filter.filter(|filter| !filter.is_empty()) else {
            return Ok(self.point_count());
        };
        let pin = self.slots.pin();
        if let Some(count) = self.count_by_indexes(&pin, filter, stop)? {
            return Ok(count);
        }
        let bounds = self.bounds(&pin, filter, stop)?;
        Ok(self.resolve(bounds, &pin, filter, stop)?.len())
    }

    /// The versions of those of `ids` that exist.
    pub fn versions_of(&self, ids: &[PointId]) -> Vec<(PointId, PointVersion)> {
        ids.iter().filter_map(|id| Some((id.clone(), self.location_of(id)?.version))).collect()
    }

    pub(crate) fn location_of(&self, id: &PointId) -> Option<PointLocation> {
        self.ids.read().get(id)
    }

    /// What `read` finds at the place of a point. If that has moved meanwhile, its vectors may be gone from there, and its new
    /// place is read.
    pub(crate) fn at_location<T>(&self, id: &PointId, read: impl Fn(PointLocation) -> Option<T>) -> Option<T> {
        let mut location = self.location_of(id)?;
        loop {
            if let Some(found) = read(location) {
                return Some(found);
            }
            location = self.location_of(id).filter(|now| now.slot != location.slot)?;
        }
    }

    /// Declares that points are spread over this many shards by the hashes of their IDs, and that every search merges the hits of all
    /// of them. Unfiltered graph searches then keep fewer candidates.
    pub fn set_shard_count(&self, count: usize) {
        self.settings.update(|settings| settings.shard_count = count.max(1));
    }

    /// The number of shards that share the `ef` of an unfiltered search. The `ef` of a recall target is measured for this shard alone.
    fn sharing_shards(&self, query: &Nearest<'_>, column: &Column) -> usize {
        let is_tuned = query.ef.is_none() && self.sampling.has_target();
        let is_shared = !is_tuned && column.dense().is_some_and(|index| index.has_graph());
        if is_shared { self.settings.load().shard_count } else { 1 }
    }

    /// Whether [`Shard::search`] takes less time than starting it on another thread, and need not wait for a lock now.
    pub fn is_quick(&self, query: &Nearest<'_>) -> bool {
        let Some(column) = self.column(query.using) else { return true };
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
            && self.ids.try_read().is_some()
    }

    /// The nearest points; none if the shard has no such vector.
    pub fn search(&self, query: &Nearest<'_>, stop: &Stop) -> Result<Found, ReadError> {
        let Some(column) = self.column(query.using) else { return Ok(Found::default()) };
        // The flag is read first, so that searches do not contend for its cache line.
        if !self.is_searched.load(Ordering::Relaxed) && !query.exact && !query.indexed_only && column.dense().is_some()
        {
            self.is_searched.store(true, Ordering::Relaxed);
        }
        let pin = self.slots.pin();
        let mut plan = self.plan_lazily((&column, &pin), query, stop)?;
        let k = query.k.saturating_add(plan.excluded.len());
        let (mut extra_hits, names_ef) = (1, query.ef.is_some());
        let sharing = if plan.rest.is_none() { self.sharing_shards(query, &column) } else { 1 };
        let query = &query.for_one_of(sharing, &column);
        let found = loop {
            let params = query.params(&column, k.saturating_add(extra_hits), plan.matching.as_deref());
            let found = match (&plan.lazy, &plan.rest) {
                (Some(lazy), Some(filter)) => {
                    let search = CandidateSearch { shard: self, column: &column, pin: &pin, filter, stop };
                    search.run(lazy, query.vector, &params)?
                }
                _ if can_batch_on_gpu(&column, query.vector, &params) => {
                    Some(self.search_batched(&column, &pin, query.vector, &params, stop)?)
                }
                _ => Some(self.with_scratch(|scratch| column.search(&pin, scratch, query.vector, &params, stop))?),
            };
            let Some(found) = found else {
                plan = self.plan(&pin, query.filter, stop)?;
                continue;
            };
            note_search(&found.cost, Some(params.candidates()));
            let (found, is_complete) = self.finish_search(query, (&column, &pin), &plan, (found, params.k))?;
            if is_complete || extra_hits >= EXTRA_HITS_MAX {
                break found;
            }
            extra_hits = (extra_hits * 8).min(EXTRA_HITS_MAX);
        };
        // A scan has no recall to measure, and distances of codes cannot be compared with exact ones.
        let is_comparable = found.cost.visited > 0 && query.codes.rescores;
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
        Ok(found)
    }

    /// Whether [`Shard::search_on_gpu`] may answer so many searches like this one.
    pub fn is_for_gpu(&self, query: &Nearest<'_>, count: usize) -> bool {
        let Some(column) = self.column(query.using) else { return false };
        column.dense().is_some_and(|index| index.is_for_gpu(&query.params(&column, query.k, None), count))
    }

    /// As [`Shard::search`] for each of `queries`, which differ in their vectors only; none for those that a GPU does not
    /// answer, or not soon.
    pub fn search_on_gpu(&self, queries: &[Nearest<'_>], stop: &Stop) -> Result<Vec<Option<Found>>, ReadError> {
        let nothing = || Ok(vec![None; queries.len()]);
        let Some(first) = queries.first() else { return nothing() };
        let Some(column) = self.column(first.using) else { return nothing() };
        let fitting = queries.iter().filter(|query| column.fits(query.vector));
        let vectors: Vec<&[f32]> = fitting.filter_map(|query| query.vector.as_dense()).collect();
        let Some(index) = column.dense().filter(|_| vectors.len() == queries.len()) else { return nothing() };
        let pin = self.slots.pin();
        let plan = self.plan(&pin, first.filter, stop)?;
        let k = first.k.saturating_add(plan.excluded.len());
        let params = first.params(&column, k.saturating_add(1), plan.matching.as_deref());
        let found = self.with_scratch(|scratch| index.search_on_gpu(&pin, scratch, &vectors, &params, stop))?;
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
        plan: &SearchPlan,
        (found, wanted): (SlotHits, usize),
    ) -> Result<(Found, bool), ReadError> {
        let is_cut = found.hits.len() >= wanted;
        let mut runs = Runs::default();
        let ids = self.ids.read();
        let is_unchanged = plan.since.is_some() && self.moment() == plan.since;
        // Each hit is paired with its run, if the index found it.
        let mut hits: Vec<(Hit, Option<usize>)> = Vec::with_capacity(found.hits.len());
        for (slot, distance) in found.hits {
            let run = runs.add(distance);
            let Some((id, version)) = self.slots.get(slot) else { continue };
            let version = if is_unchanged { ids.version_at(slot, version) } else { version };
            hits.push((Hit { id, version, distance }, Some(run)));
        }
        drop(ids);
        if !is_unchanged {
            self.recheck_hits(&mut hits, query.vector, (column, pin), plan)?;
        }
        hits.retain(|(hit, _)| !plan.excluded.contains(&hit.id));
        let distance = |stored: &Vector| similarity(column.metric(), query.vector, stored).map(|score| 0.0 - score);
        self.correct((query.using, column), (pin, &found.intact), hits.iter_mut().map(|(hit, _)| hit), distance)?;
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

    /// Accounts for the changes during a search. The hits come with the versions of their vectors, and get those of their points.
    fn recheck_hits(
        &self,
        hits: &mut Vec<(Hit, Option<usize>)>,
        query: &Vector,
        (column, pin): (&Column, &Pin<'_>),
        plan: &SearchPlan,
    ) -> Result<(), ReadError> {
        // Both slots of a point that was replaced meanwhile may be found; the newer one counts.
        hits.sort_by(|(a, _), (b, _)| a.id.cmp(&b.id).then(b.version.cmp(&a.version)));
        hits.dedup_by(|(a, _), (b, _)| a.id == b.id);
        let is_hit = |id: &PointId| hits.binary_search_by(|(hit, _)| hit.id.cmp(id)).is_ok();
        let replaced = self.replaced.since(plan.mark, |id| plan.rest.is_some() && is_hit(id));
        hits.retain(|(hit, _)| replaced.binary_search(&hit.id).is_err());
        for id in self.passing(plan.rest.as_ref(), replaced)? {
            let current = self.at_location(&id, |PointLocation { slot, .. }| {
                Some((self.vectors_version(slot), column.distance(pin, query, slot)?))
            });
            hits.extend(current.map(|(version, distance)| (Hit { id, version, distance }, None)));
        }
        let ids = self.ids.read();
        for (hit, _) in hits {
            // A point that was deleted during the search existed when it started.
            hit.version = ids.get(&hit.id).map_or(hit.version, |location| location.version);
        }
        Ok(())
    }

    /// The number of points that have the sparse vector `using` and match `corpus`, and how many of them have each of
    /// `indices`: this shard's part of N and n in docs/protocol.md, "IDF".
    pub fn sparse_counts(
        &self,
        using: &str,
        indices: &[u32],
        corpus: Option<&Filter>,
        stop: &Stop,
    ) -> Result<SparseCounts, ReadError> {
        let none = SparseCounts { vectors: 0, having: vec![0; indices.len()] };
        let Some(Column::Sparse(index)) = self.column(using) else { return Ok(none) };
        let pin = self.slots.pin();
        let matching = match corpus.filter(|corpus| !corpus.is_empty()) {
            Some(corpus) => Some(self.cached_matching_slots(&pin, corpus, stop)?),
            None => None,
        };
        Ok(index.counts(&pin, indices, matching.as_deref(), stop)?)
    }

    /// Separates excluded ids from the rest of the filter, and evaluates the rest to slots.
    fn plan(&self, pin: &Pin<'_>, filter: Option<&Filter>, stop: &Stop) -> Result<SearchPlan, ReadError> {
        let mut plan = self.unevaluated_plan(filter);
        plan.matching = plan.rest.as_ref().map(|rest| self.cached_matching_slots(pin, rest, stop)).transpose()?;
        Ok(plan)
    }

    /// Like [`Shard::plan`], but leaves a broad filter to be tested on the nearest points where that is faster.
    fn plan_lazily(
        &self,
        (column, pin): (&Column, &Pin<'_>),
        query: &Nearest<'_>,
        stop: &Stop,
    ) -> Result<SearchPlan, ReadError> {
        let mut plan = self.unevaluated_plan(query.filter);
        let Some(filter) = &plan.rest else { return Ok(plan) };
        plan.lazy = CandidateSearch { shard: self, column, pin, filter, stop }.plan(query.exact)?;
        plan.matching = match &plan.lazy {
            Some(lazy) => lazy.possible(),
            None => Some(self.cached_matching_slots(pin, filter, stop)?),
        };
        Ok(plan)
    }

    fn unevaluated_plan(&self, filter: Option<&Filter>) -> SearchPlan {
        let mut plan = SearchPlan { mark: self.replaced.mark(), since: self.moment(), ..SearchPlan::default() };
        let Some(filter) = filter.filter(|filter| !filter.is_empty()) else { return plan };
        let mut rest = filter.clone();
        rest.must_not.retain(|condition| match condition {
            Condition::HasId(ids) if plan.excluded.len() + ids.len() <= EXCLUDED_IDS_MAX => {
                plan.excluded.extend(ids.iter().cloned());
                false
            }
            _ => true,
        });
        plan.rest = Some(rest).filter(|rest| !rest.is_empty());
        plan
    }

    /// The live slots whose points match. The pin must have been taken before.
    pub(crate) fn matching_slots(&self, pin: &Pin<'_>, filter: &Filter, stop: &Stop) -> Result<Bitmap, ReadError> {
        let bounds = self.bounds(pin, filter, stop)?;
        let matching = self.resolve(bounds, pin, filter, stop)?;
        // The bound is read last: points that were added meanwhile may have higher slots.
        Ok(Bitmap::from_roaring(&matching, self.slots.bound()))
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
struct SearchPlan {
    /// Points that have changed since are looked at again.
    mark: Mark,
    /// When the search began.
    since: Option<Moment>,
    /// Excluded from the hits; few.
    excluded: BTreeSet<PointId>,
    /// The rest of the filter.
    rest: Option<Filter>,
    /// The slots that pass `rest`. With a `lazy` filter, they are those that may pass it.
    matching: Option<Arc<Bitmap>>,
    lazy: Option<LazyFilter>,
}

/// Sorts in the order of [`hit_order`].
pub(crate) fn sort_hits(hits: &mut [Hit], metric: Metric) {
    hits.sort_unstable_by(|a, b| hit_order(metric, a, b));
}

/// Keeps the best `k` of `hits`, in the order of [`hit_order`].
pub(crate) fn keep_best(hits: &mut Vec<Hit>, k: usize, metric: Metric) {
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

    use quiver_model::ids::ShardId;
    use quiver_model::write::UpsertMode;
    use quiver_model::{Point, PointOp, PointSelector};
    use quiver_storage::PointDb;

    use super::*;
    use crate::tests::{DB, settings};
    use crate::{Entry, encode_command};

    /// Puts points with equal numbers in their vectors.
    fn put(shard: &Shard, index: u64, points: &[(u64, f32)]) {
        let point = |(id, x): &(u64, f32)| {
            let vectors = [(String::new(), Vector::Dense(vec![*x; 4]))].into();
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
        let (column, pin, origin) = (shard.column("").unwrap(), shard.slots.pin(), Vector::Dense(vec![0.0; 4]));
        let has_moved = Cell::new(false);
        let distance = shard.at_location(&PointId::Num(7), |location| {
            if !has_moved.replace(true) {
                put(&shard, 2, &[(7, 3.0)]);
            }
            column.distance(&pin, &origin, location.slot)
        });
        assert_eq!(distance, Some(36.0));
        assert_eq!(shard.at_location(&PointId::Num(8), |_| Some(())), None);
        assert_eq!(shard.at_location(&PointId::Num(7), |_| None::<()>), None);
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
        let (column, pin) = (shard.column("").unwrap(), shard.slots.pin());
        let shown = Filter { must: vec![Condition::IsEmpty("hidden".parse().unwrap())], ..Filter::default() };
        let plan = shard.plan(&pin, Some(&shown), &stop).unwrap();
        let find = |k| {
            let params = query.params(&column, k, plan.matching.as_deref());
            shard.with_scratch(|scratch| column.search(&pin, scratch, &vector, &params, &stop)).unwrap()
        };
        let finish = |found, wanted| {
            let (found, is_complete) = shard.finish_search(&query, (&column, &pin), &plan, (found, wanted)).unwrap();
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
