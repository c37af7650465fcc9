//! Runs a read on the shards of a route, and combines their results.
//!
//! Each shard computes a part ([`ShardRead`]). The parts are merged, the payloads and vectors of the hits are fetched, and the result
//! is built ([`FanOutRead`]). Every read becomes a [`Stage`] in the plan of its request.
//!
//! If all shards are on this node and parallel work would gain nothing, all of this is a single job (`local`). Other reads take the
//! branch to `scatter`, and a batch is first offered to the GPU (`gpu`).

mod fetch;
mod gpu;
mod local;
mod scatter;
mod traits;

pub(crate) use fetch::FetchOf;
pub use fetch::{Fetch, FetchedPoints, Get};
pub(crate) use local::make_part;
pub use traits::{FanOutRead, FetchRead, NoShardRead, ShardRead};
pub(crate) use traits::{MadePart, and_unexpired};

use std::ops::ControlFlow::{Break, Continue};
use std::sync::Arc;

use quiver_core::index::Stop;

use crate::explain::Stage;
use crate::pool::Admission;
use crate::route::CollectionRoute;
use crate::seen::{self, OpenStage, StageEnd};
use crate::{Engine, Error, ReadOptions, RequestContext};
use local::LocalJob;

/// Quick parts of up to this many shards are computed one after the other.
const QUICK_PARTS_MAX: usize = 4;

impl Engine {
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
        let (pool, RequestContext { trace, admission, .. }) = (&self.shared.pool, &route.context);
        let reads: Vec<Arc<R>> =
            reads.into_iter().map(|read| restrict_to_tenant(read, route)).collect::<Result<_, _>>()?;
        let stages: Vec<Option<OpenStage>> = reads.iter().map(|read| begin_stage(&**read, route)).collect();
        let memory = match R::SHOWS_POINTS {
            true => trace.answer_memory(self.memory()),
            false => Arc::new(self.memory().request()),
        };
        let (shard_count, single) = (route.shards.len(), reads.first().filter(|_| reads.len() == 1));
        let is_local = route.local().count() == shard_count;
        let has_quick_parts = is_local
            && shard_count <= QUICK_PARTS_MAX
            && single.is_some_and(|read| route.local().all(|running| read.has_quick_part(&running.shard())));
        let outputs = if is_local && (shard_count == 1 || has_quick_parts) {
            let (node, now) = (self.control.node_id, self.control.read_time());
            let mut from_gpu = Vec::new().into_iter();
            if reads.len() > 1
                && let Some(running) = route.only_local()
            {
                let batch: Vec<Arc<R::PerShard>> = reads.iter().flat_map(|read| R::per_shard(read, 1)).collect();
                from_gpu = Box::pin(self.parts_of_gpu(admission, &running.shard(), &batch, options.deadline))
                    .await?
                    .into_iter();
            }
            let mut jobs = reads.iter().zip(&stages).map(|(read, stage)| LocalJob {
                read: Arc::clone(read),
                route: route.clone(),
                memory: Arc::clone(&memory),
                node,
                now,
                has_stage: stage.is_some(),
                from_gpu: from_gpu.next().flatten(),
            });
            // A search that may need the pool later must not do its work only to be refused by it.
            let begins_here = has_quick_parts && (reads[0].is_quick_to_finish(shard_count) || !pool.is_busy());
            let results = if begins_here && let Some(job) = jobs.next() {
                vec![self.run_quick_job(job, admission, options).await?]
            } else {
                let jobs: Vec<_> = jobs.map(|job| move |stop: &Stop| job.run(stop)?.finish(stop)).collect();
                pool.run_all(admission, R::WHAT, options.deadline, jobs).await?
            };
            let end_stage = |((output, end), stage)| {
                seen::end_stage(stage, end);
                output
            };
            results.into_iter().zip(stages).map(end_stage).collect()
        } else {
            // This future is boxed because it is large, and queries with prefetches have it on the stack once per level.
            Box::pin(self.scatter_gather(route, reads, stages, &memory, options)).await?
        };
        route.local().try_for_each(|running| running.check_not_removed())?;
        Ok(outputs)
    }

    /// Reads the shards on this thread. It moves to the search pool only if points have to be read from storage.
    async fn run_quick_job<R: FanOutRead>(
        &self,
        job: LocalJob<R>,
        admission: &Admission,
        ReadOptions { deadline, .. }: ReadOptions,
    ) -> Result<(R::Output, StageEnd), Error> {
        let begin = |stop: &Stop| {
            let parts = job.run(stop)?;
            if parts.is_quick() { parts.finish(stop).map(Break) } else { Ok(Continue(parts)) }
        };
        match self.shared.pool.run_one_here(R::WHAT, deadline, begin)? {
            Break(result) => Ok(result),
            Continue(parts) => {
                Box::pin(self.shared.pool.run_one(admission, R::WHAT, deadline, |stop| parts.finish(stop))).await
            }
        }
    }

    /// As `Engine::gather`, for one read.
    pub async fn gather_one<R: FanOutRead>(
        &self,
        route: &CollectionRoute,
        read: R,
        options: ReadOptions,
    ) -> Result<R::Output, Error> {
        let wholes = self.gather(route, vec![read], options).await?;
        wholes.into_iter().next().ok_or_else(|| Error::Unavailable { why: format!("{} returned no response", R::WHAT) })
    }
}

/// Restricts a read to the points of the caller, if the caller is a tenant.
fn restrict_to_tenant<R: FanOutRead>(read: R, route: &CollectionRoute) -> Result<Arc<R>, Error> {
    match &route.tenant {
        Some(tenant) => read.of_tenant(tenant).map(Arc::new),
        None => Ok(Arc::new(read)),
    }
}

/// Begins the stage of a read, if the call's plan has room for it.
fn begin_stage<R: FanOutRead>(read: &R, route: &CollectionRoute) -> Option<OpenStage> {
    let counts_others = route.tenant.is_some();
    let stage = || Stage { what: R::WHAT, outline: read.outline(), counts_others, ..Stage::default() };
    route.context.trace.begin_stage(stage)
}
