//! The synchronous steps of a read: computing the part of a local shard, merging the parts, and building the result.

use std::sync::Arc;
use std::time::Instant;

use quiver_cluster::NodeId;
use quiver_core::index::Stop;
use quiver_core::memory::RequestMemory;
use quiver_model::datetime::Timestamp;
use quiver_shard::{ReadError, Shard, explained};

use super::fetch::{Fetch, FetchedPoints, Searched};
use super::traits::{FanOutRead, MadePart, ShardRead};
use crate::Error;
use crate::error_conversions::from_read;
use crate::explain::{PartPlan, ShardAnswer};
use crate::route::CollectionRoute;
use crate::seen::StageEnd;

/// A whole read whose shards are all on this node.
pub(super) struct LocalJob<R: FanOutRead> {
    pub(super) read: Arc<R>,
    pub(super) route: CollectionRoute,
    pub(super) memory: Arc<RequestMemory>,
    pub(super) node: NodeId,
    /// Points that have expired by this time are left out.
    pub(super) now: Timestamp,
    /// Whether the plan of the request has a stage for this read.
    pub(super) has_stage: bool,
    /// The part of the only shard, if a GPU has already computed it.
    pub(super) from_gpu: Option<MadePart<R::PerShard>>,
}

/// A [`LocalJob`] whose shards have been read.
pub(super) struct LocalParts<R: FanOutRead> {
    job: LocalJob<R>,
    parts: Vec<<R::PerShard as ShardRead>::Part>,
    answers: Vec<ShardAnswer>,
    searched: Option<Searched>,
}

fn moved() -> Error {
    Error::Unavailable { why: "a shard has moved".to_owned() }
}

impl<R: FanOutRead> LocalJob<R> {
    /// Reads one shard after the other.
    pub(super) fn run(mut self, stop: &Stop) -> Result<LocalParts<R>, Error> {
        let LocalJob { ref read, ref route, node, now, has_stage, ref mut from_gpu, .. } = self;
        let count = route.shards.len();
        let (mut parts, mut answers, mut searched) = (Vec::with_capacity(count), Vec::with_capacity(count), None);
        for (shard_route, shard_read) in route.shards.iter().zip(R::per_shard(read, count)) {
            let running = shard_route.local().ok_or_else(moved)?;
            let (part, how) = match from_gpu.take() {
                // Its points may have changed already, so `searched` stays empty.
                Some(made) => made,
                None => {
                    let shard = running.shard();
                    searched = shard.moment().map(|moment| (Arc::clone(&shard), moment));
                    make_part(&*shard_read, has_stage, (&shard, now), stop)
                        .map_err(|error| from_read(error, R::WHAT))?
                }
            };
            let shard = route.collection_of(running.id).shard_number(running.id);
            parts.push(part);
            answers.push(ShardAnswer { shard, node, answered: Instant::now(), how });
        }
        Ok(LocalParts { job: self, parts, answers, searched })
    }
}

impl<R: FanOutRead> LocalParts<R> {
    /// Whether finishing takes less time than a change of threads.
    pub(super) fn is_quick(&self) -> bool {
        let LocalJob { read, route, .. } = &self.job;
        read.is_quick_to_finish(route.shards.len())
            || route.only_local().is_some_and(|running| read.is_quick_to_fetch(&self.parts, &running.shard()))
    }

    /// Merges the parts, fetches the points that were found, and builds the result.
    pub(super) fn finish(self, stop: &Stop) -> Result<(R::Output, StageEnd), Error> {
        let LocalParts { job: LocalJob { read, route, memory, now, .. }, parts, answers, searched } = self;
        let finishing = Instant::now();
        let outcome = finish_locally(&*read, parts, &route, &memory, (searched.as_ref(), now), stop)?;
        let LocalOutcome::Done(output) = outcome else { return Err(moved()) };
        Ok((output, StageEnd::now(finishing.elapsed(), answers)))
    }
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

/// A read after merging.
pub(super) enum LocalOutcome<R: FanOutRead> {
    Done(R::Output),
    ToFetch(R::Merged, Fetch),
}

/// Merges the parts and builds the answer, unless points have to be fetched from other nodes first.
pub(super) fn finish_locally<R: FanOutRead>(
    read: &R,
    mut parts: Vec<<R::PerShard as ShardRead>::Part>,
    route: &CollectionRoute,
    memory: &Arc<RequestMemory>,
    (searched, now): (Option<&Searched>, Timestamp),
    stop: &Stop,
) -> Result<LocalOutcome<R>, Error> {
    read.count_parts(&parts, memory)?;
    let fetched = R::take_fetched(&mut parts);
    let merged = read.merge(parts, &route.origins());
    let fetch = read.fetch(&merged);
    if fetch.is_none() {
        memory.add_answer(read.result_bytes(&merged))?;
    }
    let mut found = FetchedPoints::new(route, fetch.as_ref(), memory);
    if let Some(records) = fetched {
        found.add(0, records)?;
    } else if let Some(fetch) = fetch {
        if route.shards.iter().any(|shard_route| shard_route.local().is_none()) {
            return Ok(LocalOutcome::ToFetch(merged, fetch));
        }
        found.fetch_here(fetch, route, (searched, now), R::WHAT, stop)?;
    }
    read.finish(merged, found, stop).map(LocalOutcome::Done).map_err(|error| from_read(error, R::WHAT))
}
