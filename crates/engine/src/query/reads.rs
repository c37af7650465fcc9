//! Reads that rank points of the shards, each for one level of a query.

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use quiver_control::ReadKind;
use quiver_core::distance::score_from_distance;
use quiver_core::index::{QuantizationParams, Stop};
use quiver_model::payload::PayloadForm;
use quiver_model::query::{Direction, OrderBy, OrderValue, SearchOptions};
use quiver_model::{Condition, Filter, Metric, PointId, Record, ScoredPoint, Vector};
use quiver_shard::{
    Among, FoundBy, Hit, Nearest, Needs, RandomSample, Rank, ReadError, Scoring, Searched, Shard, TextSearch,
};
use serde::{Deserialize, Serialize};

use super::estimates::{self, Shortlist};
use super::resolve::{Core, Resolved};
use super::result_fields::{ResultFields, bare_bytes};
use crate::explain::{Outline, ShardAnswer};
use crate::fan_out::{FanOutRead, FetchedPoints, MergeContext, Merged, ShardRead, Step, and_unexpired};
use crate::merge::{Page, ScoreCutoff, ScoredHit, first_ids, ranked, trimmed};
use crate::polled::{DecodeError, take_polled};
use crate::several::Origins;
use crate::{Error, Tenant};

/// Ranks the points of a collection, or some of them, for one level of a query.
#[derive(Clone, Serialize, Deserialize)]
pub struct LevelRead {
    pub core: Arc<Core>,
    /// The results of the level's prefetches in this shard, each point once; `None`: it has none.
    pub among: Option<Vec<PointId>>,
    /// Number of hits.
    pub wanted: usize,
    /// What a search for a vector returns with its hits. It is sent after all reads, where earlier versions ignore it.
    #[serde(skip)]
    fields: Option<ResultFields>,
    /// Whether the response may be [`Part::Estimated`]. It is sent after the `fields`.
    #[serde(skip)]
    may_estimate: bool,
    /// Whether such estimates are taken for hits.
    #[serde(skip)]
    is_rough: bool,
}

/// One shard's hits.
#[derive(Serialize, Deserialize)]
pub enum Part {
    Ids(Vec<PointId>),
    Hits(Vec<Hit>),
    Ordered(Vec<(OrderValue, PointId)>),
    /// With a random key each.
    Sampled(Vec<(u64, PointId)>),
    Texts(Vec<(PointId, f32)>),
    /// Hits with their points, for a read that has asked for `fields`.
    Fetched(Vec<Hit>, Vec<Record>),
    /// Candidates, which later rounds turn into hits.
    Estimated(Shortlist),
}

fn code_use(options: &SearchOptions) -> QuantizationParams {
    QuantizationParams {
        is_ignored: options.ignores_quantization,
        rescores: options.rescores.unwrap_or(true),
        oversampling: options.oversampling.unwrap_or(1.0),
    }
}

impl LevelRead {
    /// A read of the `wanted` best points of the whole collection.
    pub fn new(core: Arc<Core>, wanted: usize) -> LevelRead {
        LevelRead { core, among: None, wanted, fields: None, may_estimate: false, is_rough: false }
    }

    /// Like [`LevelRead::new`], but a shard returns estimates if its vectors are not in memory.
    pub(super) fn rough(core: Arc<Core>, wanted: usize) -> LevelRead {
        LevelRead { may_estimate: true, is_rough: true, ..LevelRead::new(core, wanted) }
    }

    /// Restricts the read to these points, which have passed its filter already.
    pub(super) fn among(self, ids: Vec<PointId>) -> LevelRead {
        LevelRead { among: Some(ids), ..self }
    }

    /// Asks for payloads and vectors in the same round trip, if there are few hits.
    pub(super) fn fetching(self, fields: &ResultFields) -> LevelRead {
        const HITS_MAX: usize = 64;
        LevelRead { fields: (!fields.is_bare() && self.wanted <= HITS_MAX).then(|| fields.clone()), ..self }
    }

    fn search(&self, shard: &Shard, vector: &Vector, stop: &Stop) -> Result<Part, ReadError> {
        let (query, since) = (self.nearest(vector), shard.moment());
        let is_near =
            self.cutoff_for_reads().map(|cut| move |distance| cut.keeps(score_from_distance(cut.metric, distance)));
        let needs = match &is_near {
            _ if self.may_estimate => Needs::Estimates,
            Some(is_near) => Needs::Only(is_near),
            None => Needs::All,
        };
        let hits = match shard.search_or_estimate(&query, needs, stop)? {
            Searched::Found(found) => trimmed(found.hits),
            Searched::Estimated(estimates) => return Ok(Part::Estimated(estimates.into())),
        };
        let Some(ResultFields { with_payload, with_vectors }) = &self.fields else { return Ok(Part::Hits(hits)) };
        let (ids, mut records): (Vec<PointId>, _) = (hits.iter().map(|hit| hit.id.clone()).collect(), Vec::new());
        let found_by = query.filter.map(|filter| FoundBy { filter, since });
        shard.fetch(&ids, found_by, (with_payload, PayloadForm::Text, with_vectors), stop, &mut |some| {
            records.extend(some);
            true
        })?;
        Ok(Part::Fetched(hits, records))
    }

    /// Returns the score threshold if the limit is so large that most candidates may fail it.
    fn cutoff_for_reads(&self) -> Option<ScoreCutoff> {
        const HITS_MIN: usize = 128;
        let threshold = self.core.score_threshold.filter(|_| self.wanted > HITS_MIN)?;
        Some(ScoreCutoff { threshold, metric: self.core.metric })
    }

    /// A search for a vector, as the shard takes it.
    fn nearest<'a>(&'a self, vector: &'a Vector) -> Nearest<'a> {
        let core = &*self.core;
        Nearest {
            using: &core.using,
            vector,
            // The results of prefetches have passed it already.
            filter: core.filter.as_deref().filter(|_| self.among.is_none()),
            k: self.wanted,
            ef: core.options.ef,
            exact: core.options.exact,
            indexed_only: core.options.indexed_only,
            codes: code_use(&core.options),
        }
    }

    /// The search for a vector, if the read is one of the collection.
    fn as_nearest(&self) -> Option<Nearest<'_>> {
        match &self.core.ranking {
            Resolved::Nearest(vector) if self.among.is_none() => Some(self.nearest(vector)),
            _ => None,
        }
    }

    /// Results of prefetches become a filter by their ids: since they were found, an id may have become another's.
    fn within(&self, tenant: &Tenant) -> LevelRead {
        let Core { filter, options, .. } = &*self.core;
        let (filter, options) = match &self.among {
            None => (filter.as_deref().cloned(), options.clone()),
            Some(ids) => (
                Some(Filter { must: vec![Condition::HasId(ids.iter().cloned().collect())], ..Filter::default() }),
                SearchOptions { exact: true, indexed_only: false, ..options.clone() },
            ),
        };
        let core = Core { filter: Some(Arc::new(tenant.within(filter))), options, ..Core::clone(&self.core) };
        let fields = self
            .fields
            .clone()
            .map(|fields| ResultFields { with_payload: tenant.widened(&fields.with_payload), ..fields });
        LevelRead { core: Arc::new(core), among: None, fields, ..*self }
    }

    fn rank(&self, shard: &Shard, scoring: &Scoring, order: Metric, stop: &Stop) -> Result<Part, ReadError> {
        let among = match &self.among {
            Some(ids) => Among::Ids(ids),
            None => Among::Filter(self.core.filter.as_deref()),
        };
        let rank = Rank { using: &self.core.using, scoring, among, k: self.wanted, order };
        // Under the other metrics, a threshold keeps the lower scores.
        let threshold = self.cutoff_for_reads().filter(|cut| cut.metric.is_larger_better()).map(|cut| cut.threshold);
        shard.rank_above(&rank, &self.core.options, threshold, stop).map(|found| Part::Hits(trimmed(found.hits)))
    }

    /// A page of the best hits of all shards. `parts` are in their order.
    fn best_of(&self, parts: Vec<Part>, page: Page, origins: &Origins) -> Vec<ScoredHit> {
        let (mut ids, mut hits, mut ordered, mut samples, mut texts) = (vec![], vec![], vec![], vec![], vec![]);
        for (place, part) in parts.into_iter().enumerate() {
            match part {
                Part::Ids(part) => ids.push(part),
                Part::Estimated(list) => hits.push(list.into_hits(self.core.metric)),
                Part::Hits(part) | Part::Fetched(part, _) => hits.push(part),
                Part::Ordered(part) => ordered.extend(part.into_iter().map(|(value, id)| (value, id, place))),
                Part::Sampled(part) => samples.extend(part.into_iter().map(|(key, id)| (key, id, place))),
                Part::Texts(part) => texts.extend(part.into_iter().map(|(id, score)| (id, score, place))),
            }
        }
        let core = &*self.core;
        let best = match &core.ranking {
            Resolved::OrderBy(order) => {
                in_order(order, &mut ordered);
                ordered.dedup_by_key(|(value, id, place)| (*value, origins.point(*place, id)));
                ordered.truncate(self.wanted);
                let hit =
                    |(value, id, place)| ScoredHit { order_value: Some(value), ..ScoredHit::at(place, id, origins) };
                ordered.into_iter().map(hit).collect()
            }
            Resolved::Sample => {
                samples.sort_unstable();
                let mut seen = HashSet::new();
                samples.retain(|(_, id, place)| seen.insert(origins.point(*place, id)));
                samples.truncate(self.wanted);
                samples.into_iter().map(|(_, id, place)| ScoredHit::at(place, id, origins)).collect()
            }
            Resolved::Text { .. } => {
                texts.sort_by(|a, b| b.1.total_cmp(&a.1).then(a.0.cmp(&b.0)));
                // As in `ranked`.
                texts.dedup_by_key(|(id, score, place)| (origins.point(*place, id), *score));
                let above = |score: f32| core.score_threshold.is_none_or(|threshold| score > threshold);
                let kept = texts.into_iter().take_while(|(_, score, _)| above(*score)).take(self.wanted);
                kept.map(|(id, score, place)| ScoredHit { score, ..ScoredHit::at(place, id, origins) }).collect()
            }
            Resolved::ById | Resolved::Fusion(_) | Resolved::Formula(_) | Resolved::Rerank(_) => {
                let hit = |(place, id)| ScoredHit::at(place, id, origins);
                first_ids(ids, self.wanted, origins).into_iter().map(hit).collect()
            }
            ranking => {
                let is_custom = matches!(ranking, Resolved::Custom(_));
                let metric = if is_custom { Metric::Dot } else { core.metric };
                let cut = core.score_threshold.map(|threshold| ScoreCutoff { threshold, metric: core.metric });
                return ranked(metric, hits, cut, page, origins);
            }
        };
        page.cut(best)
    }

    /// All that were wanted.
    fn whole(&self) -> Page {
        Page { offset: 0, limit: self.wanted }
    }
}

/// Leaves each id only to the shard where it is closest. `parts` have as many hits each as are wanted of all together, so what
/// lies beyond them cannot be closer.
fn keep_closest(parts: &mut [Part], origins: &Origins) {
    let mut closest: HashMap<(PointId, usize), (f32, usize)> = HashMap::new();
    for (place, part) in parts.iter().enumerate() {
        let Part::Hits(hits) = part else { continue };
        for hit in hits {
            let known = closest.entry(origins.point(place, &hit.id)).or_insert((hit.distance, place));
            if hit.distance.total_cmp(&known.0).is_lt() {
                *known = (hit.distance, place);
            }
        }
    }
    for (place, part) in parts.iter_mut().enumerate() {
        let Part::Hits(hits) = part else { continue };
        hits.retain(|hit| closest.get(&origins.point(place, &hit.id)).is_some_and(|(_, at)| *at == place));
    }
}

/// Sorts by value and id, both ascending or both descending. Each comes with the position of its shard.
pub fn in_order(order: &OrderBy, found: &mut [(OrderValue, PointId, usize)]) {
    found.sort_by(|a, b| {
        let ascending = a.0.total_cmp(&b.0).then(a.1.cmp(&b.1));
        if order.direction == Direction::Asc { ascending } else { ascending.reverse() }
    });
}

/// Returns up to `wanted` of the points in random order, with the smallest keys that would result if every point of the population
/// drew a random key. The points with the smallest keys of all shards are then a uniform sample.
fn sampled(RandomSample { mut ids, population }: RandomSample, wanted: usize) -> Vec<(u64, PointId)> {
    fastrand::shuffle(&mut ids);
    let mut above = 1.0;
    let keys = (1..=population).rev().map(|remaining| {
        // The largest of n uniform numbers is distributed like the n-th root of one.
        above *= fastrand::f64().powf(1.0 / remaining as f64);
        ((1.0 - above) * u64::MAX as f64) as u64
    });
    keys.zip(ids).take(wanted).collect()
}

impl ShardRead for LevelRead {
    const WHAT: &'static str = "search";
    const KIND: ReadKind = ReadKind::Level;
    type Part = Part;

    fn conditions(&self) -> Option<Cow<'_, Filter>> {
        self.core.filter.as_deref().map(Cow::Borrowed)
    }

    fn part(&self, shard: &Shard, stop: &Stop) -> Result<Part, ReadError> {
        let core = &*self.core;
        let among = self.among.as_deref();
        // The results of prefetches have passed it already.
        let filter = core.filter.as_deref().filter(|_| among.is_none());
        match &core.ranking {
            Resolved::Nearest(vector) | Resolved::Mmr { query: vector, .. } if among.is_none() => {
                self.search(shard, vector, stop)
            }
            Resolved::Nearest(vector) | Resolved::Mmr { query: vector, .. } => {
                self.rank(shard, &Scoring::Nearest(vector.clone()), core.metric, stop)
            }
            Resolved::Custom(scoring) => self.rank(shard, scoring, Metric::Dot, stop),
            Resolved::OrderBy(order) => {
                shard.order_by(order, filter, among, self.wanted, stop).map(trimmed).map(Part::Ordered)
            }
            Resolved::Text { key, stats, k, b, .. } => {
                let search = TextSearch { key, stats, k: *k, b: *b, filter, among, limit: self.wanted };
                shard.text_search(&search, stop).map(trimmed).map(Part::Texts)
            }
            Resolved::Sample => {
                let sample = match among.map(|ids| shard.present(ids)) {
                    Some(ids) => RandomSample { population: ids.len() as u64, ids },
                    None => shard.random_sample(filter, self.wanted, &mut |end| fastrand::u64(..end), stop)?,
                };
                Ok(Part::Sampled(sampled(sample, self.wanted)))
            }
            // Fusions and formulas are computed from their prefetches.
            Resolved::ById | Resolved::Fusion(_) | Resolved::Formula(_) | Resolved::Rerank(_) => match among {
                Some(ids) => Ok(Part::Ids(shard.present(ids))),
                None => shard.scroll(None, self.wanted, filter, stop).map(trimmed).map(Part::Ids),
            },
        }
    }

    fn encode(reads: &[Arc<LevelRead>]) -> Vec<u8> {
        let (fields, may_estimate): (Vec<_>, Vec<_>) =
            reads.iter().map(|read| (&read.fields, read.may_estimate)).unzip();
        postcard::to_vec(&(reads, fields, may_estimate)).unwrap_or_default()
    }

    fn decode(bytes: &[u8]) -> Result<Vec<LevelRead>, DecodeError> {
        let (mut reads, rest): (Vec<LevelRead>, _) = take_polled(bytes)?;
        let (fields, rest): (Vec<Option<ResultFields>>, _) = take_polled(rest).unwrap_or_default();
        let may_estimate: Vec<bool> = postcard::from_bytes(rest).unwrap_or_default();
        reads.iter_mut().zip(may_estimate).for_each(|(read, may_estimate)| read.may_estimate = may_estimate);
        reads.iter_mut().zip(fields).for_each(|(read, fields)| read.fields = fields);
        Ok(reads)
    }

    fn is_quick(&self, shard: &Shard) -> bool {
        self.as_nearest().is_some_and(|query| shard.is_quick(&query))
    }

    fn first_round(&self) -> Option<LevelRead> {
        let is_dense = matches!(
            self.core.ranking,
            Resolved::Nearest(Vector::Dense(_)) | Resolved::Mmr { query: Vector::Dense(_), .. }
        );
        let is_plain = self.among.is_none() && self.fields.is_none() && self.cutoff_for_reads().is_none();
        (is_dense && is_plain && !self.is_rough && self.wanted <= estimates::HITS_MAX)
            .then(|| LevelRead { may_estimate: true, ..LevelRead::new(Arc::clone(&self.core), self.wanted) })
    }

    fn next_round(&self, parts: &mut [(Part, ShardAnswer)]) -> Vec<(usize, LevelRead)> {
        if self.is_rough { Vec::new() } else { estimates::next_round(self, parts) }
    }

    fn add_round(&self, part: &mut (Part, ShardAnswer), later: (Part, ShardAnswer)) {
        estimates::add_round(self, part, later);
    }

    /// If they differ in their vectors only.
    fn are_for_gpu(reads: &[Arc<LevelRead>], shard: &Shard) -> bool {
        let Some(first) = reads.first().and_then(|read| read.as_nearest()) else { return false };
        let is_alike = |query: Nearest<'_>| Nearest { vector: first.vector, ..query } == first;
        shard.is_for_gpu(&first, reads.len()) && reads.iter().all(|read| read.as_nearest().is_some_and(is_alike))
    }

    fn parts_of_gpu(reads: &[Arc<LevelRead>], shard: &Shard, stop: &Stop) -> Result<Vec<Option<Part>>, ReadError> {
        if !LevelRead::are_for_gpu(reads, shard) {
            return Ok(reads.iter().map(|_| None).collect());
        }
        let queries: Vec<Nearest<'_>> = reads.iter().filter_map(|read| read.as_nearest()).collect();
        let found = shard.search_on_gpu(&queries, stop)?;
        Ok(found.into_iter().map(|found| Some(Part::Hits(found?.hits))).collect())
    }

    fn without_expired(&self, unexpired: &Filter) -> Option<LevelRead> {
        self.among.is_none().then(|| {
            let filter = Some(Arc::new(and_unexpired(self.core.filter.as_deref(), unexpired)));
            let core = Arc::new(Core { filter, ..Core::clone(&self.core) });
            LevelRead { core, among: None, fields: self.fields.clone(), ..*self }
        })
    }
}

impl FanOutRead for LevelRead {
    const WHAT: &'static str = "search";
    type PerShard = LevelRead;
    type Merged = Vec<ScoredHit>;
    type Output = Vec<ScoredHit>;

    fn outline(&self) -> Outline {
        let core = &*self.core;
        let using = match &core.ranking {
            Resolved::OrderBy(order) => order.key.to_string(),
            _ => core.using.clone(),
        };
        // Not applied to results of prefetches, as in a search.
        let filter = core.filter.as_deref().filter(|_| self.among.is_none());
        Outline {
            rank_by: Some(core.ranking.name()),
            using,
            ef: core.options.ef,
            is_exact: core.options.exact,
            ..Outline::of_filter(filter, Some(self.wanted))
        }
    }

    fn of_tenant(self, tenant: &Tenant) -> Result<Self, Error> {
        Ok(self.within(tenant))
    }

    fn per_shard(read: &Arc<Self>, count: usize) -> Vec<Arc<LevelRead>> {
        vec![Arc::clone(read); count]
    }

    fn is_quick_step(&self, step: Step<'_, Part>) -> bool {
        /// Merging this many hits takes some tens of microseconds.
        const HITS_MAX: usize = 1_024;
        matches!(step, Step::Finish { shard_count } if self.wanted.saturating_mul(shard_count) <= HITS_MAX)
    }

    fn merge(&self, parts: Vec<Part>, context: &MergeContext) -> Result<Merged<Self::Merged>, Error> {
        let hits = self.best_of(parts, self.whole(), context.origins);
        Ok(Merged { result_bytes: size_of_val(hits.as_slice()), ..Merged::new(hits) })
    }

    fn finish(&self, hits: Vec<ScoredHit>, _found: FetchedPoints, _stop: &Stop) -> Result<Vec<ScoredHit>, ReadError> {
        Ok(hits)
    }
}

/// Ranks the results of a level's prefetches, each in the shard that found it: under another shard key its id may be that of
/// another point.
#[derive(Clone)]
pub struct AmongRead {
    /// In the order of the shards; they differ in their points only.
    of_shards: Vec<Arc<LevelRead>>,
}

impl AmongRead {
    /// `lists`: the results of the prefetches.
    pub fn new(core: &Arc<Core>, lists: &[Vec<ScoredHit>], shard_count: usize, wanted: usize) -> AmongRead {
        let mut found: Vec<Vec<PointId>> = vec![Vec::new(); shard_count];
        let mut seen = HashSet::new();
        for hit in lists.iter().flatten().filter(|hit| seen.insert((hit.place, hit.id.clone()))) {
            if let Some(ids) = found.get_mut(hit.place) {
                ids.push(hit.id.clone());
            }
        }
        let of_shard = |ids| Arc::new(LevelRead::new(Arc::clone(core), wanted).among(ids));
        AmongRead { of_shards: found.into_iter().map(of_shard).collect() }
    }
}

impl FanOutRead for AmongRead {
    const WHAT: &'static str = "search";
    type PerShard = LevelRead;
    type Merged = Vec<ScoredHit>;
    type Output = Vec<ScoredHit>;

    fn outline(&self) -> Outline {
        self.of_shards.first().map_or_else(Outline::default, |read| read.outline())
    }

    fn of_tenant(self, tenant: &Tenant) -> Result<Self, Error> {
        // Each shard gets a copy of the query.
        let within = |read: &Arc<LevelRead>| quiver_meter::poll().map(|()| Arc::new(read.within(tenant)));
        Ok(AmongRead { of_shards: self.of_shards.iter().map(within).collect::<Result<_, _>>()? })
    }

    fn per_shard(read: &Arc<Self>, _count: usize) -> Vec<Arc<LevelRead>> {
        read.of_shards.clone()
    }

    fn merge(&self, parts: Vec<Part>, context: &MergeContext) -> Result<Merged<Self::Merged>, Error> {
        let hits =
            self.of_shards.first().map_or_else(Vec::new, |read| read.best_of(parts, read.whole(), context.origins));
        Ok(Merged { result_bytes: size_of_val(hits.as_slice()), ..Merged::new(hits) })
    }

    fn finish(&self, hits: Vec<ScoredHit>, _found: FetchedPoints, _stop: &Stop) -> Result<Vec<ScoredHit>, ReadError> {
        Ok(hits)
    }
}

/// A whole query without prefetches: hits, page, payload and vectors in one read.
pub struct PlainRead {
    pub level: Arc<LevelRead>,
    pub page: Page,
    pub fields: ResultFields,
    /// Whether only the best point counts of an id that several shards have found.
    pub has_ids_once: bool,
}

impl FanOutRead for PlainRead {
    const WHAT: &'static str = "search";
    type PerShard = LevelRead;
    type Merged = Vec<ScoredHit>;
    type Output = Vec<ScoredPoint>;

    fn outline(&self) -> Outline {
        self.level.outline()
    }

    fn hits_per_shard(&self) -> usize {
        self.level.wanted
    }

    fn of_tenant(self, tenant: &Tenant) -> Result<Self, Error> {
        Ok(PlainRead { level: Arc::new(self.level.within(tenant)), ..self })
    }

    fn per_shard(read: &Arc<Self>, count: usize) -> Vec<Arc<LevelRead>> {
        vec![Arc::clone(&read.level); count]
    }

    fn is_quick_step(&self, step: Step<'_, Part>) -> bool {
        match step {
            Step::Read(shard) => self.level.is_quick(shard),
            Step::Finish { .. } => {
                let reads_no_points = self.fields.is_bare() || self.level.fields.is_some();
                reads_no_points && self.level.is_quick_step(step)
            }
            Step::Fetch { parts, shard } => {
                matches!(parts, [Part::Hits(hits)] if self.fields.are_quick(hits.iter().map(|hit| &hit.id), shard))
            }
        }
    }

    fn merge(&self, mut parts: Vec<Part>, context: &MergeContext) -> Result<Merged<Self::Merged>, Error> {
        let fetched = if let [Part::Fetched(_, records)] = &mut *parts { Some(std::mem::take(records)) } else { None };
        if self.has_ids_once {
            keep_closest(&mut parts, context.origins);
        }
        let hits = self.level.best_of(parts, self.page, context.origins);
        let fetch = self.fields.fetch(&hits, self.level.core.filter.as_ref());
        Ok(Merged { fetch, fetched, result_bytes: bare_bytes(&hits), value: hits })
    }

    fn finish(
        &self,
        hits: Vec<ScoredHit>,
        mut found: FetchedPoints,
        stop: &Stop,
    ) -> Result<Vec<ScoredPoint>, ReadError> {
        self.fields.with_fields(hits, &mut found, stop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_contribute_to_a_sample_in_proportion_to_their_sizes() {
        fastrand::seed(1);
        let of_shard =
            |number: u64, population| sampled(RandomSample { ids: vec![PointId::Num(number); 10], population }, 10);
        let mut from_small = 0;
        for _ in 0..1_000 {
            let mut merged = [of_shard(0, 100), of_shard(1, 900)].concat();
            merged.sort_unstable();
            from_small += merged[..10].iter().filter(|(_, id)| *id == PointId::Num(0)).count();
        }
        assert!((900..1_100).contains(&from_small), "{from_small}");
    }
}
