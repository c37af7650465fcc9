//! Scatter-gather reads: sent to all shards at once, on this node or others, and merged here.
//!
//! Each shard answers a part ([`ShardRead`]); the parts are merged, payload and vectors of the hits are fetched from their
//! shards, and the answer is built ([`FanOutRead`]). With one shard on this node all of it is one job on the search pool, with
//! several on this node two; no job ever waits for another node. Of many reads at once, those that a GPU answers together are
//! answered before the others. While all search threads are busy, the parts of one read are one job. Each part comes with how it
//! was made, for the call's plan ([`Stage`]).
//!
//! Points are fetched some at a time, and their memory is counted before the next ones are fetched: a read that needs too much of
//! it fails, instead of the process.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{BoxFuture, FutureExt, try_join_all};
use quiver_control::{ReadKind, ShardRoute};
use quiver_core::filter::{needs_payload, needs_vectors};
use quiver_core::index::Stop;
use quiver_core::memory::RequestMemory;
use quiver_core::model::datetime::Timestamp;
use quiver_core::model::{Filter, PayloadSelector, PointId, PointVersion, Record, VectorSelector};
use quiver_shard::{FoundBy, Moment, NO_VERSION, ReadError, Shard, explained};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};

use crate::dispatch::{SENT_BYTES_MAX, within};
use crate::error_conversions::from_read;
use crate::explain::{Outline, PartPlan, ShardAnswer, Stage};
use crate::pool::{Results, SearchPool, Task};
use crate::remote::EncodedReads;
use crate::route::{CollectionRoute, ShardLabel};
use crate::seen::{self, OpenStage, StageEnd};
use crate::several::Origins;
use crate::{Engine, Error, ReadOptions, Tenant};

/// Points that are fetched from other nodes at once, of all shards together: enough that most reads ask each shard once.
const FETCH_TOGETHER_MAX: usize = 2_048;
/// Reads that a GPU answers in one job: enough to fill it, and few enough for several threads to have their part.
const TOGETHER_MAX: usize = 256;

/// A read of one shard. It may be sent to another node, and its part back.
pub trait ShardRead: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// Names the read in errors.
    const WHAT: &'static str;
    /// Names the read between nodes.
    const KIND: ReadKind;
    /// Whether it may take minutes: then no search waits behind it.
    const IS_LONG: bool = false;
    type Part: Serialize + DeserializeOwned + Send + 'static;

    /// Runs the read.
    fn part(&self, shard: &Shard, stop: &Stop) -> Result<Self::Part, ReadError>;

    /// The read without the points that `unexpired` leaves out, which has a `must_not` only. `None`: it shows no points and counts none
    /// for callers, or takes them from a read that has left these out.
    fn without_expired(&self, _unexpired: &Filter) -> Option<Self> {
        None
    }

    /// Whether a GPU may answer several of these reads together.
    fn are_for_gpu(_reads: &[Arc<Self>], _shard: &Shard) -> bool {
        false
    }

    /// Runs reads as far as a GPU answers them together; none for the others.
    fn parts_of_gpu(reads: &[Arc<Self>], _shard: &Shard, _stop: &Stop) -> Result<Vec<Option<Self::Part>>, ReadError> {
        Ok(reads.iter().map(|_| None).collect())
    }
}

/// A part of a read, and how it was made, if that is to be told.
pub(crate) type MadePart<A> = (<A as ShardRead>::Part, Option<Arc<PartPlan>>);

/// `filter`, if any, and `unexpired`.
pub(crate) fn and_unexpired(filter: Option<&Filter>, unexpired: &Filter) -> Filter {
    filter.cloned().unwrap_or_default().merged(unexpired.clone())
}

/// As [`ShardRead::part`], without the points that have expired by `now`. `is_told`: with how it was made.
pub(crate) fn make_part<A: ShardRead>(
    asked: &A,
    is_told: bool,
    (shard, now): (&Shard, Timestamp),
    stop: &Stop,
) -> Result<MadePart<A>, ReadError> {
    let narrowed = shard.unexpired(now).and_then(|unexpired| asked.without_expired(&unexpired));
    let asked = narrowed.as_ref().unwrap_or(asked);
    if !is_told {
        return asked.part(shard, stop).map(|part| (part, None));
    }
    let began = Instant::now();
    let (part, plan) = explained(|| asked.part(shard, stop));
    part.map(|part| (part, Some(Arc::new(PartPlan { took: began.elapsed(), plan }))))
}

/// A read of all shards of a collection.
pub trait FanOutRead: Sized + Send + Sync + 'static {
    /// Names the read in errors.
    const WHAT: &'static str;
    type PerShard: ShardRead;
    type Merged: Send + 'static;
    type Output: Send + 'static;
    /// Whether the points that it fetches are in the call's answer: then they take memory until that is encoded.
    const SHOWS_POINTS: bool = true;

    /// What it asks for, as the call's plan shows it.
    fn outline(&self) -> Outline {
        Outline::default()
    }

    /// The read, if only the tenant's points existed. What it fetches is restricted by [`FetchedPoints`]. Fails if the
    /// result would depend on other points.
    fn of_tenant(self, tenant: &Tenant) -> Result<Self, Error>;

    /// The reads of the `count` shards, in their order; none: [`FanOutRead::merge`] gets no parts.
    fn per_shard(read: &Arc<Self>, count: usize) -> Vec<Arc<Self::PerShard>>;

    /// Whether one shard answers sooner than a job on another thread would start.
    fn is_quick(&self, _shard: &Shard) -> bool {
        false
    }

    /// Counts the memory of the shards' parts, if there may be far more in them than in the result.
    fn count_parts(
        &self,
        _parts: &[<Self::PerShard as ShardRead>::Part],
        _memory: &RequestMemory,
    ) -> Result<(), Error> {
        Ok(())
    }

    /// Merges the shards' parts, which are in the order of the shards.
    fn merge(&self, parts: Vec<<Self::PerShard as ShardRead>::Part>, origins: &Origins) -> Self::Merged;

    /// Points whose payload or vectors are then needed.
    fn fetch(&self, _merged: &Self::Merged) -> Option<Fetch> {
        None
    }

    /// The memory of a result for which no points are fetched: these are counted by themselves.
    fn result_bytes(&self, _merged: &Self::Merged) -> usize {
        0
    }

    /// Builds the answer.
    fn finish(&self, merged: Self::Merged, found: FetchedPoints, stop: &Stop) -> Result<Self::Output, ReadError>;
}

/// A [`FanOutRead`] that only fetches points, which has the same items.
pub trait FetchRead: Send + Sync + 'static {
    const WHAT: &'static str;
    type Output: Send + 'static;
    const SHOWS_POINTS: bool = true;

    fn outline(&self) -> Outline {
        Outline::default()
    }

    fn fetch(&self) -> Option<Fetch>;

    fn result_bytes(&self) -> usize {
        0
    }

    fn finish(&self, found: FetchedPoints, stop: &Stop) -> Result<Self::Output, ReadError>;
}

impl<R: FetchRead> FanOutRead for R {
    const WHAT: &'static str = <R as FetchRead>::WHAT;
    type PerShard = NoShardRead;
    type Merged = ();
    type Output = <R as FetchRead>::Output;
    const SHOWS_POINTS: bool = <R as FetchRead>::SHOWS_POINTS;

    fn outline(&self) -> Outline {
        FetchRead::outline(self)
    }

    fn of_tenant(self, _tenant: &Tenant) -> Result<Self, Error> {
        Ok(self)
    }

    fn per_shard(_read: &Arc<Self>, _count: usize) -> Vec<Arc<NoShardRead>> {
        Vec::new()
    }

    fn merge(&self, _parts: Vec<()>, _origins: &Origins) {}

    fn fetch(&self, (): &()) -> Option<Fetch> {
        FetchRead::fetch(self)
    }

    fn result_bytes(&self, (): &()) -> usize {
        FetchRead::result_bytes(self)
    }

    fn finish(&self, (): (), found: FetchedPoints, stop: &Stop) -> Result<Self::Output, ReadError> {
        FetchRead::finish(self, found, stop)
    }
}

/// For reads that only fetch points.
#[derive(Serialize, Deserialize)]
pub enum NoShardRead {}

impl ShardRead for NoShardRead {
    const WHAT: &'static str = "nothing";
    const KIND: ReadKind = ReadKind::Get;
    type Part = ();

    fn part(&self, _shard: &Shard, _stop: &Stop) -> Result<(), ReadError> {
        match *self {}
    }
}

/// Points to be read.
pub struct Fetch {
    pub(crate) of: FetchOf,
    /// What they passed when they were found. Those that have changed since, and no longer pass it, are left out.
    pub(crate) filter: Option<Arc<Filter>>,
    pub(crate) with_payload: PayloadSelector,
    pub(crate) with_vectors: VectorSelector,
}

/// Which points are to be read.
pub(crate) enum FetchOf {
    /// Each from the shard that found it, given by its position in the route.
    Hits(Vec<(usize, PointId)>),
    /// From the shards that own the ids.
    Ids(Vec<PointId>),
}

/// Points that were read, and that the caller may see.
pub struct FetchedPoints {
    records: HashMap<(usize, PointId), Record>,
    labels: Vec<ShardLabel>,
    /// For a tenant, with the part of the payloads that is wanted: they are read whole, to tell whose they are.
    tenant: Option<(Arc<Tenant>, PayloadSelector)>,
    /// How many further times the answer has a point: with `order_by`, and in groups.
    repeats: HashMap<(usize, PointId), usize>,
    memory: Arc<RequestMemory>,
}

impl FetchedPoints {
    /// None yet.
    fn new(route: &CollectionRoute, fetch: Option<&Fetch>, memory: &Arc<RequestMemory>) -> FetchedPoints {
        let wanted = |fetch: &Fetch| Some((Arc::clone(route.tenant.as_ref()?), fetch.with_payload.clone()));
        FetchedPoints {
            records: HashMap::new(),
            labels: route.labels(),
            tenant: fetch.and_then(wanted),
            repeats: HashMap::new(),
            memory: Arc::clone(memory),
        }
    }

    /// The point in the shard at this position.
    pub(crate) fn at(&self, place: usize, id: &PointId) -> Option<&Record> {
        self.records.get(&(place, id.clone()))
    }

    /// As [`FetchedPoints::at`], but removes it.
    pub(crate) fn take_at(&mut self, place: usize, id: &PointId) -> Option<Record> {
        self.records.remove(&(place, id.clone()))
    }

    /// Removes these points, each from the first shard that has it in each collection. They come in this order, with the positions of
    /// their shards.
    pub(crate) fn take_all(&mut self, ids: &[PointId]) -> Vec<(usize, Record)> {
        let mut taken: Vec<(usize, Record)> = Vec::new();
        for id in ids {
            for place in 0..self.labels.len() {
                let is_new = |record: &Record| {
                    taken.last().is_none_or(|(_, last)| (&last.id, &last.collection) != (id, &record.collection))
                };
                let record = self.take_at(place, id).filter(is_new);
                taken.extend(record.map(|record| (place, record)));
            }
        }
        taken
    }

    /// What the points of the shard at this position are shown with.
    pub(crate) fn label(&self, place: usize) -> ShardLabel {
        self.labels.get(place).cloned().unwrap_or_default()
    }

    /// A version in the shard at this position, as callers know it.
    pub(crate) fn shown_version(&self, place: usize, version: PointVersion) -> PointVersion {
        let label = self.labels.get(place).filter(|_| version != NO_VERSION);
        version + label.map_or(0, |label| label.index_base)
    }

    /// Fails if there is no memory for them.
    fn add(&mut self, place: usize, records: Vec<Record>) -> Result<(), Error> {
        let (label, tenant, repeats, mut bytes) = (self.label(place), &self.tenant, &self.repeats, 0);
        let seen = records.into_iter().filter_map(|record| match tenant {
            Some((tenant, wanted)) => tenant.shown(record, wanted),
            None => Some(record),
        });
        self.records.extend(seen.map(|record| {
            let at = (place, record.id.clone());
            bytes += record.memory_bytes() * (1 + repeats.get(&at).copied().unwrap_or(0));
            (at, Record { shard_key: label.key.clone(), collection: label.collection.clone(), ..record })
        }));
        Ok(self.memory.add_answer(bytes)?)
    }

    /// Fetches points from shards on this node. `what` names the read.
    fn fetch_here(
        &mut self,
        fetch: Fetch,
        route: &CollectionRoute,
        (searched, now): (Option<&Searched>, Timestamp),
        what: &'static str,
        stop: &Stop,
    ) -> Result<(), Error> {
        for (place, get) in fetch.per_shard(route, self)? {
            if let Some(running) = route.shards.get(place).and_then(ShardRoute::local) {
                let shard = running.shard();
                // The state of another replica, which may have replaced it meanwhile, has moments of its own.
                let since = searched.filter(|(searched, _)| Arc::ptr_eq(searched, &shard)).map(|(_, moment)| *moment);
                let (get, since) = match shard.unexpired(now).and_then(|unexpired| get.without_expired(&unexpired)) {
                    Some(narrowed) => (narrowed, None),
                    None => (get, since),
                };
                let mut added = Ok(());
                let fetched = get.read(&shard, since, stop, &mut |records| {
                    added = self.add(place, records);
                    added.is_ok()
                });
                fetched.map_err(|error| from_read(error, what))?;
                added?;
            }
        }
        Ok(())
    }
}

/// Points of one shard by their ids.
#[derive(Serialize, Deserialize)]
pub struct Get {
    ids: Vec<PointId>,
    with_payload: PayloadSelector,
    with_vectors: VectorSelector,
    /// See [`Fetch::filter`]. It comes last in a message, which has one `Get`: nodes of the first version do not look there, and send
    /// none.
    #[serde(deserialize_with = "filter_if_sent")]
    filter: Option<Arc<Filter>>,
}

fn filter_if_sent<'de, D: Deserializer<'de>>(last: D) -> Result<Option<Arc<Filter>>, D::Error> {
    Ok(Option::deserialize(last).unwrap_or_default())
}

impl ShardRead for Get {
    const WHAT: &'static str = "retrieving points";
    const KIND: ReadKind = ReadKind::Get;
    type Part = Vec<Record>;

    fn part(&self, shard: &Shard, stop: &Stop) -> Result<Vec<Record>, ReadError> {
        let mut records = Vec::with_capacity(self.ids.len());
        self.read(shard, None, stop, &mut |some| {
            records.extend(some);
            true
        })?;
        Ok(records)
    }

    fn without_expired(&self, unexpired: &Filter) -> Option<Get> {
        let filter = Some(Arc::new(and_unexpired(self.filter.as_deref(), unexpired)));
        let (with_payload, with_vectors) = (self.with_payload.clone(), self.with_vectors.clone());
        Some(Get { ids: self.ids.clone(), with_payload, with_vectors, filter })
    }
}

impl Get {
    /// As [`Shard::get_found`]. `since`: a moment of this shard before the points were found, if one is known.
    fn read(
        &self,
        shard: &Shard,
        since: Option<Moment>,
        stop: &Stop,
        show: &mut dyn FnMut(Vec<Record>) -> bool,
    ) -> Result<(), ReadError> {
        let found = self.filter.as_deref().map(|filter| FoundBy { filter, since });
        shard.get_found(&self.ids, found, (&self.with_payload, &self.with_vectors), stop, show)
    }

    /// Leaves up to `points_max` points to a read of their own. `None`: there are no more.
    fn split_off(&mut self, points_max: usize) -> Option<Get> {
        let ids = self.ids.split_off(self.ids.len().saturating_sub(points_max));
        let (with_payload, with_vectors) = (self.with_payload.clone(), self.with_vectors.clone());
        let filter = self.filter.clone();
        (!ids.is_empty()).then_some(Get { ids, with_payload, with_vectors, filter })
    }
}

impl Fetch {
    /// The reads of each shard, by its position; each id once. Fails if there is no memory for so many points.
    fn per_shard(self, route: &CollectionRoute, found: &mut FetchedPoints) -> Result<Vec<(usize, Get)>, Error> {
        let count = match &self.of {
            FetchOf::Hits(hits) => hits.len(),
            FetchOf::Ids(ids) => ids.len(),
        };
        found.memory.add_answer(count * size_of::<Record>())?;
        let shards = &route.shards;
        let mut seen = HashSet::new();
        let mut ids: Vec<Vec<PointId>> = vec![Vec::new(); shards.len()];
        match self.of {
            FetchOf::Hits(hits) => {
                for (place, id) in hits {
                    match ids.get_mut(place) {
                        Some(ids) if seen.insert((place, id.clone())) => ids.push(id),
                        Some(_) => *found.repeats.entry((place, id)).or_default() += 1,
                        None => {}
                    }
                }
            }
            FetchOf::Ids(all) => {
                for id in all {
                    let slot = id.hash_slot();
                    for (place, ids) in ids.iter_mut().enumerate() {
                        if shards.get(place).is_some_and(|shard_route| shard_route.owns(slot))
                            && seen.insert((place, id.clone()))
                        {
                            ids.push(id.clone());
                        }
                    }
                }
            }
        }
        // Ids pass as they did.
        let shows_more = self.with_payload != PayloadSelector::None || self.with_vectors != VectorSelector::None;
        let filter = self.filter.filter(|filter| shows_more && (needs_payload(filter) || needs_vectors(filter)));
        let with_payload = if route.tenant.is_some() { PayloadSelector::All } else { self.with_payload };
        let with_vectors = self.with_vectors;
        let get = |ids| Get {
            ids,
            with_payload: with_payload.clone(),
            with_vectors: with_vectors.clone(),
            filter: filter.clone(),
        };
        let asked = ids.into_iter().enumerate().filter(|(_, ids)| !ids.is_empty());
        Ok(asked.map(|(place, ids)| (place, get(ids))).collect())
    }
}

/// A read after merging.
enum LocalOutcome<R: FanOutRead> {
    Done(R::Output),
    ToFetch(R::Merged, Fetch),
}

/// The shard in which a read has just found its points, and a moment before that.
type Searched = (Arc<Shard>, Moment);

/// Merges the parts and builds the answer, unless points have to be fetched from other nodes first.
fn finish_locally<R: FanOutRead>(
    read: &R,
    parts: Vec<<R::PerShard as ShardRead>::Part>,
    route: &CollectionRoute,
    memory: &Arc<RequestMemory>,
    (searched, now): (Option<&Searched>, Timestamp),
    stop: &Stop,
) -> Result<LocalOutcome<R>, Error> {
    read.count_parts(&parts, memory)?;
    let merged = read.merge(parts, &route.origins());
    let fetch = read.fetch(&merged);
    if fetch.is_none() {
        memory.add_answer(read.result_bytes(&merged))?;
    }
    let mut found = FetchedPoints::new(route, fetch.as_ref(), memory);
    if let Some(fetch) = fetch {
        if route.shards.iter().any(|shard_route| shard_route.local().is_none()) {
            return Ok(LocalOutcome::ToFetch(merged, fetch));
        }
        found.fetch_here(fetch, route, (searched, now), R::WHAT, stop)?;
    }
    read.finish(merged, found, stop).map(LocalOutcome::Done).map_err(|error| from_read(error, R::WHAT))
}

/// What is to be done for reads of several shards. It leaves their parts with the caller, so running it is compiled once, and not
/// for each kind of reads.
struct ShardWork<'a> {
    /// See [`ShardRead::WHAT`].
    what: &'static str,
    /// See [`ShardRead::IS_LONG`].
    is_long: bool,
    /// Whether no shard has more than one read.
    is_one: bool,
    /// The tasks of each shard on this node.
    local: Vec<BoxFuture<'a, Result<Vec<Task>, Error>>>,
    /// The requests to other nodes, with their bytes.
    remote: Vec<(usize, BoxFuture<'a, Result<(), Error>>)>,
}

impl ShardWork<'_> {
    async fn run(self, pool: &SearchPool, deadline: Option<Instant>) -> Result<(), Error> {
        let ShardWork { what, is_long, is_one, local, remote } = self;
        let here = async {
            let tasks: Vec<Task> = try_join_all(local).await?.into_iter().flatten().collect();
            match is_long {
                true => pool.run_tasks_apart(what, deadline, tasks).await,
                // Its parts would wait one after the other, and no thread is free to share the work.
                false if is_one && tasks.len() > 1 && pool.is_busy() => {
                    let all: Task = Box::new(move |stop: &Stop| tasks.into_iter().try_for_each(|task| task(stop)));
                    pool.run_tasks(what, deadline, vec![all]).await
                }
                false => pool.run_tasks(what, deadline, tasks).await,
            }
        };
        futures::try_join!(here, try_join_all(within(SENT_BYTES_MAX, remote)))?;
        Ok(())
    }
}

/// Begins the stage of a read, if the call's plan has room for it.
fn begin_stage<R: FanOutRead>(read: &R, route: &CollectionRoute) -> Option<OpenStage> {
    let counts_others = route.tenant.is_some();
    seen::begin_stage(|| Stage { what: R::WHAT, outline: read.outline(), counts_others, ..Stage::default() })
}

impl Engine {
    /// As [`Engine::gather`], for one read.
    pub async fn gather_one<R: FanOutRead>(
        &self,
        route: &CollectionRoute,
        read: R,
        options: ReadOptions,
    ) -> Result<R::Output, Error> {
        let wholes = self.gather(route, vec![read], options).await?;
        wholes.into_iter().next().ok_or_else(|| Error::Unavailable { why: format!("{} has no answer", R::WHAT) })
    }

    /// Runs `reads` of the caller's points on the search pool and on other nodes, or a single quick one on this thread.
    /// Answers in their order.
    pub(crate) async fn gather<R: FanOutRead>(
        &self,
        route: &CollectionRoute,
        reads: Vec<R>,
        options: ReadOptions,
    ) -> Result<Vec<R::Output>, Error> {
        if reads.is_empty() {
            return Ok(Vec::new());
        }
        let reads: Vec<R> = match &route.tenant {
            Some(tenant) => reads.into_iter().map(|read| read.of_tenant(tenant)).collect::<Result<_, Error>>()?,
            None => reads,
        };
        let wholes = self.gather_all(route, reads, options).await?;
        route.local().try_for_each(|running| running.check_not_removed())?;
        Ok(wholes)
    }

    async fn gather_all<R: FanOutRead>(
        &self,
        route: &CollectionRoute,
        reads: Vec<R>,
        options: ReadOptions,
    ) -> Result<Vec<R::Output>, Error> {
        let (pool, now) = (&self.shared.pool, self.control.read_time());
        let reads: Vec<Arc<R>> = reads.into_iter().map(Arc::new).collect();
        let stages: Vec<Option<OpenStage>> = reads.iter().map(|read| begin_stage(&**read, route)).collect();
        // Only the first reads of a large batch are told of: the others need no plans.
        let told = stages.iter().flatten().count();
        let memory = &match R::SHOWS_POINTS {
            true => seen::answer_memory(self.memory()),
            false => Arc::new(self.memory().request()),
        };
        if let Some(running) = route.only_local() {
            let mut known = Vec::new().into_iter();
            if reads.len() > 1 {
                let asked: Vec<Arc<R::PerShard>> = reads.iter().flat_map(|read| R::per_shard(read, 1)).collect();
                known = Box::pin(self.parts_of_gpu(&running.shard(), &asked, options.deadline)).await?.into_iter();
            }
            let (shard_number, node) = (route.collection_of(running.id).shard_number(running.id), self.control.node_id);
            let jobs = reads.iter().enumerate().map(|(number, read)| {
                let (read, route, running) = (Arc::clone(read), route.clone(), Arc::clone(running));
                let (known, is_told, memory) = (known.next().flatten(), number < told, Arc::clone(memory));
                move |stop: &Stop| {
                    let shard = running.shard();
                    let asked = R::per_shard(&read, 1).pop();
                    // Points that a GPU or an earlier read has found may have changed already.
                    let before = shard.moment().filter(|_| asked.is_some() && known.is_none());
                    let searched = before.map(|moment| (Arc::clone(&shard), moment));
                    let run = |asked: Arc<R::PerShard>| {
                        known.map_or_else(|| make_part(&*asked, is_told, (&shard, now), stop), Ok)
                    };
                    let made = asked.map(run).transpose().map_err(|error| from_read(error, R::WHAT))?;
                    let (parts, hows): (Vec<_>, Vec<_>) = made.into_iter().unzip();
                    let finishing = Instant::now();
                    let whole = finish_locally(&*read, parts, &route, &memory, (searched.as_ref(), now), stop);
                    let answer = |how| ShardAnswer { shard: shard_number, node, answered: finishing, how };
                    let shards = hows.into_iter().map(answer).collect();
                    let end = StageEnd::now(finishing.elapsed(), shards);
                    match whole? {
                        LocalOutcome::Done(whole) => Ok((whole, end)),
                        LocalOutcome::ToFetch(..) => Err(Error::Unavailable { why: "a shard has moved".to_owned() }),
                    }
                }
            });
            let answers = match reads.as_slice() {
                [read] if read.is_quick(&running.shard()) => pool.run_here(R::WHAT, options.deadline, jobs),
                _ => pool.run_all(R::WHAT, options.deadline, jobs.collect()).await,
            };
            let ended = |((whole, end), stage)| {
                seen::end_stage(stage, end);
                whole
            };
            return Ok(answers?.into_iter().zip(stages).map(ended).collect());
        }
        // Boxed: it is large, and queries with prefetches have it on the stack once per level.
        Box::pin(self.gather_from_shards(route, reads, stages, memory, options)).await
    }

    /// Runs reads on several shards, or on those of other nodes.
    async fn gather_from_shards<R: FanOutRead>(
        &self,
        route: &CollectionRoute,
        reads: Vec<Arc<R>>,
        stages: Vec<Option<OpenStage>>,
        memory: &Arc<RequestMemory>,
        options: ReadOptions,
    ) -> Result<Vec<R::Output>, Error> {
        let (count, told) = (route.shards.len(), stages.iter().flatten().count());
        let mut asked: Vec<_> = reads.iter().map(|read| R::per_shard(read, count).into_iter()).collect();
        let everywhere =
            (0..count).map(|place| (place, asked.iter_mut().filter_map(Iterator::next).collect::<Vec<_>>())).collect();
        let mut of_shards: Vec<_> =
            self.fan_out(route, everywhere, told, options).await?.into_iter().map(Vec::into_iter).collect();
        let now = self.control.read_time();
        let jobs = reads.iter().map(|read| {
            let (read, route, memory) = (Arc::clone(read), route.clone(), Arc::clone(memory));
            let (parts, shards): (Vec<_>, Vec<ShardAnswer>) = of_shards.iter_mut().filter_map(Iterator::next).unzip();
            move |stop: &Stop| {
                let finishing = Instant::now();
                let merged = finish_locally(&*read, parts, &route, &memory, (None, now), stop);
                merged.map(|merged| (merged, finishing.elapsed(), shards))
            }
        });
        let jobs: Vec<_> = jobs.collect();
        let pool = &self.shared.pool;
        let merged = pool.run_all(R::WHAT, options.deadline, jobs).await?;
        let wholes = &Results::new(reads.len());
        let ending = reads.into_iter().zip(stages).zip(merged).enumerate();
        let ending = ending.map(|(at, ((read, stage), (merged, finished_in, shards)))| {
            let end = async move {
                let whole = match merged {
                    LocalOutcome::Done(whole) => whole,
                    LocalOutcome::ToFetch(merged, fetch) => {
                        let found = self.fetch(route, fetch, memory, options).await?;
                        let job = move |stop: &Stop| {
                            read.finish(merged, found, stop).map_err(|error| from_read(error, R::WHAT))
                        };
                        pool.run(R::WHAT, options.deadline, job).await?
                    }
                };
                seen::end_stage(stage, StageEnd::now(finished_in, shards));
                wholes.set(at, whole);
                Ok::<(), Error>(())
            };
            end.boxed()
        });
        try_join_all(ending.collect::<Vec<_>>()).await?;
        wholes.take(R::WHAT)
    }

    /// Fetches points of this node and others, without much memory on the others.
    async fn fetch(
        &self,
        route: &CollectionRoute,
        fetch: Fetch,
        memory: &Arc<RequestMemory>,
        options: ReadOptions,
    ) -> Result<FetchedPoints, Error> {
        let mut found = FetchedPoints::new(route, Some(&fetch), memory);
        let mut left = fetch.per_shard(route, &mut found)?;
        let points_max = (FETCH_TOGETHER_MAX / left.len().max(1)).max(1);
        let counts_others = route.tenant.is_some();
        let stage = seen::begin_stage(|| Stage { what: Get::WHAT, counts_others, ..Stage::default() });
        let (mut told, mut shards) = (usize::from(stage.is_some()), Vec::new());
        loop {
            let next = |(place, get): &mut (usize, Get)| Some((*place, vec![Arc::new(get.split_off(points_max)?)]));
            let asked: Vec<(usize, Vec<Arc<Get>>)> = left.iter_mut().filter_map(next).collect();
            if asked.is_empty() {
                break;
            }
            let places: Vec<usize> = asked.iter().map(|(place, _)| *place).collect();
            let parts = self.fan_out(route, asked, told, options).await?;
            for (place, parts) in places.into_iter().zip(parts) {
                for (records, answer) in parts {
                    found.add(place, records)?;
                    shards.extend((told > 0).then_some(answer));
                }
            }
            // The plan has each shard once.
            told = 0;
        }
        seen::end_stage(stage, StageEnd::now(Duration::ZERO, shards));
        Ok(found)
    }

    /// Runs a read on every shard of the route, not only of a tenant's points; the parts in their order.
    pub async fn read_all_shards<A: ShardRead>(
        &self,
        route: &CollectionRoute,
        asked: A,
        options: ReadOptions,
    ) -> Result<Vec<A::Part>, Error> {
        let asked = Arc::new(asked);
        let everywhere = (0..route.shards.len()).map(|place| (place, vec![Arc::clone(&asked)])).collect();
        let parts = Box::pin(self.fan_out(route, everywhere, 0, options)).await?;
        route.local().try_for_each(|running| running.check_not_removed())?;
        Ok(parts.into_iter().flatten().map(|(part, _)| part).collect())
    }

    /// The parts of reads that a GPU answers together; none for the others.
    pub(crate) async fn parts_of_gpu<A: ShardRead>(
        &self,
        shard: &Arc<Shard>,
        asked: &[Arc<A>],
        deadline: Option<Instant>,
    ) -> Result<Vec<Option<MadePart<A>>>, Error> {
        // A GPU would find expired points, too.
        if asked.len() < 2
            || shard.has_expiry()
            || !asked.chunks(TOGETHER_MAX).any(|asked| A::are_for_gpu(asked, shard))
        {
            return Ok(asked.iter().map(|_| None).collect());
        }
        let jobs = asked.chunks(TOGETHER_MAX).map(|asked| {
            let (asked, shard) = (asked.to_vec(), Arc::clone(shard));
            move |stop: &Stop| {
                let began = Instant::now();
                let (parts, plan) = explained(|| A::parts_of_gpu(&asked, &shard, stop));
                let how = Arc::new(PartPlan { took: began.elapsed(), plan });
                let made = |part: Option<A::Part>| part.map(|part| (part, Some(Arc::clone(&how))));
                parts
                    .map(|parts| parts.into_iter().map(made).collect::<Vec<_>>())
                    .map_err(|error| from_read(error, A::WHAT))
            }
        });
        let parts = self.shared.pool.run_all(A::WHAT, deadline, jobs.collect()).await?;
        Ok(parts.into_iter().flatten().collect())
    }

    /// Runs reads on the shards at these positions; the parts of each, and how those of the first `told` reads came about.
    async fn fan_out<A: ShardRead>(
        &self,
        route: &CollectionRoute,
        asked: Vec<(usize, Vec<Arc<A>>)>,
        told: usize,
        options: ReadOptions,
    ) -> Result<Vec<Vec<(A::Part, ShardAnswer)>>, Error> {
        let parts = &Results::new(asked.iter().map(|(_, asked)| asked.len()).sum());
        let (own, is_one) = (self.control.node_id, asked.iter().all(|(_, asked)| asked.len() < 2));
        let mut work = ShardWork { what: A::WHAT, is_long: A::IS_LONG, is_one, local: Vec::new(), remote: Vec::new() };
        let (mut encoded, mut next, now) = (None, 0, self.control.read_time());
        for (place, asked) in asked.iter().filter(|(_, asked)| !asked.is_empty()) {
            let first = next;
            next += asked.len();
            let shard_route = route.shards.get(*place);
            let shard = shard_route
                .map_or(0, |shard_route| route.collection_of(shard_route.id()).shard_number(shard_route.id()));
            match shard_route {
                Some(ShardRoute::Local(running)) => {
                    let tasks = async move {
                        let replica = running.shard();
                        let known = self.parts_of_gpu(&replica, asked, options.deadline).await?;
                        let tasks = asked.iter().zip(known).enumerate().map(|(at, (asked, known))| -> Task {
                            let (asked, replica) = (Arc::clone(asked), Arc::clone(&replica));
                            let leave = parts.leave(first + at);
                            Box::new(move |stop: &Stop| {
                                let made =
                                    known.map_or_else(|| make_part(&*asked, at < told, (&replica, now), stop), Ok);
                                let answered = Instant::now();
                                let (part, how) = made.map_err(|error| from_read(error, A::WHAT))?;
                                leave((part, ShardAnswer { shard, node: own, answered, how }));
                                Ok(())
                            })
                        });
                        Ok::<Vec<Task>, Error>(tasks.collect())
                    };
                    work.local.push(tasks.boxed());
                }
                Some(ShardRoute::Remote(remote_shard)) => {
                    let asked = EncodedReads::after(encoded.take(), asked);
                    encoded = Some(Arc::clone(&asked));
                    let bytes = asked.bytes();
                    let request = async move {
                        let (node, made) = self.read_remote(remote_shard, &asked, options).await?;
                        let answered = Instant::now();
                        for (at, (part, how)) in made.into_iter().enumerate() {
                            let how = how.filter(|_| at < told);
                            parts.set(first + at, (part, ShardAnswer { shard, node, answered, how }));
                        }
                        Ok::<(), Error>(())
                    };
                    work.remote.push((bytes, request.boxed()));
                }
                None => {}
            }
        }
        work.run(&self.shared.pool, options.deadline).await?;
        let mut parts = parts.take(A::WHAT)?.into_iter();
        Ok(asked.iter().map(|(_, asked)| parts.by_ref().take(asked.len()).collect()).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes of the first version know three fields.
    #[test]
    fn the_filter_of_fetched_points_is_optional_between_nodes() {
        let (ids, with_payload, with_vectors) = (vec![PointId::Num(7)], PayloadSelector::All, VectorSelector::None);
        let first_version = vec![(ids, with_payload, with_vectors)];
        let read: Vec<Get> = postcard::from_bytes(&postcard::to_stdvec(&first_version).unwrap()).unwrap();
        assert_eq!((read[0].ids.len(), &read[0].filter), (1, &None));
        let filter = Some(Arc::new(Filter::default().excluding([PointId::Num(8)])));
        let sent: Vec<Get> = read.into_iter().map(|get| Get { filter: filter.clone(), ..get }).collect();
        let sent = postcard::to_stdvec(&sent).unwrap();
        assert_eq!(
            postcard::from_bytes::<Vec<(Vec<PointId>, PayloadSelector, VectorSelector)>>(&sent).unwrap(),
            first_version
        );
        assert_eq!(postcard::from_bytes::<Vec<Get>>(&sent).unwrap()[0].filter, filter);
    }
}
