//! Runs a read whose shards are all on this node as a single job: it computes the parts, merges them, and builds the result.

use std::ops::ControlFlow::{Break, Continue};
use std::sync::Arc;
use std::time::Instant;

use quiver_cluster::NodeId;
use quiver_core::index::Stop;
use quiver_core::memory::RequestMemory;
use quiver_model::datetime::Timestamp;
use quiver_shard::{ReadError, Shard, explained};

use super::batch::Batch;
use super::fetch::{Fetch, FetchContext, FetchedPoints, Searched};
use super::traits::{FanOutRead, MadePart, MergeContext, Merged, PartOf, ShardRead, Step};
use crate::error_conversions::from_read;
use crate::explain::{PartPlan, ShardAnswer};
use crate::route::CollectionRoute;
use crate::seen::{self, StageEnd};
use crate::{Engine, Error};

impl Engine {
    /// Runs the only read of a batch on this thread. It moves to the search pool only if points have to be read from storage.
    pub(super) async fn run_inline<R: FanOutRead>(
        &self,
        mut batch: Batch<'_, R>,
        deadline: Option<Instant>,
    ) -> Result<R::Output, Error> {
        let pool = &self.shared.pool;
        let begin = |stop: &Stop| {
            let parts = self.local_job(&batch, 0, self.control.read_time()).run(stop)?;
            if parts.is_quick() { parts.finish(stop).map(Break) } else { Ok(Continue(parts)) }
        };
        let (output, end) = match pool.run_one_here(R::WHAT, deadline, begin)? {
            Break(result) => result,
            Continue(parts) => {
                Box::pin(pool.run_one(&batch.route.admission(), R::WHAT, deadline, |stop| parts.finish(stop))).await?
            }
        };
        seen::end_stage(batch.stages.pop().flatten(), end);
        Ok(output)
    }

    /// Runs each read as one job on the search pool.
    pub(super) async fn run_job_per_read<R: FanOutRead>(
        &self,
        batch: Batch<'_, R>,
        deadline: Option<Instant>,
    ) -> Result<Vec<R::Output>, Error> {
        let (admission, now) = (&batch.route.admission(), self.control.read_time());
        let mut from_gpu = Vec::new().into_iter();
        if batch.reads.len() > 1
            && let Some(running) = batch.route.only_local()
        {
            let reads: Vec<Arc<R::PerShard>> = batch.reads.iter().flat_map(|read| R::per_shard(read, 1)).collect();
            from_gpu = Box::pin(self.parts_of_gpu(admission, &running.shard(), &reads, deadline)).await?.into_iter();
        }
        let jobs = (0..batch.reads.len()).map(|index| {
            let job = LocalJob { from_gpu: from_gpu.next().flatten(), ..self.local_job(&batch, index, now) };
            move |stop: &Stop| job.run(stop)?.finish(stop)
        });
        let jobs: Vec<_> = jobs.collect();
        let results = self.shared.pool.run_all(admission, R::WHAT, deadline, jobs).await?;
        let end_stage = |((output, end), stage)| {
            seen::end_stage(stage, end);
            output
        };
        Ok(results.into_iter().zip(batch.stages).map(end_stage).collect())
    }

    fn local_job<R: FanOutRead>(&self, batch: &Batch<'_, R>, index: usize, now: Timestamp) -> LocalJob<R> {
        LocalJob {
            read: Arc::clone(&batch.reads[index]),
            route: batch.route.clone(),
            memory: Arc::clone(&batch.memory),
            node: self.node_id(),
            now,
            has_stage: batch.stages[index].is_some(),
            from_gpu: None,
        }
    }
}

/// A whole read whose shards are all on this node.
struct LocalJob<R: FanOutRead> {
    read: Arc<R>,
    route: CollectionRoute,
    memory: Arc<RequestMemory>,
    node: NodeId,
    /// Points that have expired by this time are left out.
    now: Timestamp,
    /// Whether the plan of the request has a stage for this read.
    has_stage: bool,
    /// The part of the only shard, if a GPU has already computed it.
    from_gpu: Option<MadePart<R::PerShard>>,
}

/// A [`LocalJob`] whose shards have been read.
struct LocalParts<R: FanOutRead> {
    job: LocalJob<R>,
    parts: Vec<PartOf<R>>,
    answers: Vec<ShardAnswer>,
    searched: Option<Searched>,
}

fn moved() -> Error {
    Error::Unavailable { why: "a shard has moved".to_owned() }
}

impl<R: FanOutRead> LocalJob<R> {
    /// Reads one shard after the other.
    fn run(mut self, stop: &Stop) -> Result<LocalParts<R>, Error> {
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
                    searched = shard.moment().map(|moment| Searched { shard: Arc::clone(&shard), moment });
                    make_part(&*shard_read, has_stage, &shard, now, stop).map_err(|error| from_read(error, R::WHAT))?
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
    fn is_quick(&self) -> bool {
        let LocalParts { job: LocalJob { read, route, .. }, parts, .. } = self;
        read.is_quick_step(Step::Finish { shard_count: route.shards.len() })
            || route
                .only_local()
                .is_some_and(|running| read.is_quick_step(Step::Fetch { parts, shard: &running.shard() }))
    }

    /// Merges the parts, fetches the points that were found, and builds the result.
    fn finish(self, stop: &Stop) -> Result<(R::Output, StageEnd), Error> {
        let LocalParts { job: LocalJob { read, route, memory, now, .. }, parts, answers, searched } = self;
        let finishing = Instant::now();
        let context = FetchContext { what: R::WHAT, route: &route, searched: searched.as_ref(), now, stop };
        let outcome = finish_locally(&*read, parts, &memory, context)?;
        let LocalOutcome::Done(output) = outcome else { return Err(moved()) };
        Ok((output, StageEnd::now(finishing.elapsed(), answers)))
    }
}

/// As [`ShardRead::part`], without the points that have expired by `now`. It also returns the plan if `records_plan` is set.
pub(crate) fn make_part<A: ShardRead>(
    asked: &A,
    records_plan: bool,
    shard: &Shard,
    now: Timestamp,
    stop: &Stop,
) -> Result<MadePart<A>, ReadError> {
    let narrowed = shard.unexpired(now).and_then(|unexpired| asked.without_expired(&unexpired));
    let asked = narrowed.as_ref().unwrap_or(asked);
    if !records_plan {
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
    parts: Vec<PartOf<R>>,
    memory: &Arc<RequestMemory>,
    context: FetchContext<'_>,
) -> Result<LocalOutcome<R>, Error> {
    let FetchContext { route, stop, .. } = context;
    let Merged { value: merged, fetch, fetched, result_bytes } =
        read.merge(parts, &MergeContext { origins: &route.origins(), memory })?;
    if fetch.is_none() {
        memory.add_answer(result_bytes)?;
    }
    let mut found = FetchedPoints::new(route, fetch.as_ref(), memory);
    if let Some(records) = fetched {
        found.add(0, records)?;
    } else if let Some(fetch) = fetch {
        if route.shards.iter().any(|shard_route| shard_route.local().is_none()) {
            return Ok(LocalOutcome::ToFetch(merged, fetch));
        }
        found.fetch_here(fetch, context)?;
    }
    read.finish(merged, found, stop).map(LocalOutcome::Done).map_err(|error| from_read(error, R::WHAT))
}
