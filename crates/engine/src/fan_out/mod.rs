//! Runs a read on the shards of a route, and combines their results.
//!
//! Each shard computes a part ([`ShardRead`]). The parts are merged, the payloads and vectors of the hits are fetched, and the result
//! is built ([`FanOutRead`]). Every read becomes a [`Stage`](crate::Stage) in the plan of its request.
//!
//! `batch` prepares the reads, and `schedule` chooses where they run. `local` runs each read as a single job, and `scatter` runs each
//! shard separately. Both offer a batch to the GPU first (`gpu`).

mod batch;
mod fetch;
mod gpu;
mod local;
mod scatter;
mod schedule;
mod traits;

pub use fetch::{Fetch, FetchedPoints, Get};
pub(crate) use fetch::{FetchOf, with_keys};
pub(crate) use local::make_part;
pub use traits::{FanOutRead, FetchRead, MergeContext, Merged, NoShardRead, PartOf, ShardRead, Step};
pub(crate) use traits::{MadePart, and_unexpired};

use crate::route::CollectionRoute;
use crate::{Engine, Error, ReadOptions};
use batch::Batch;
use schedule::Schedule;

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
        let batch = Batch::begin(route, reads, self.memory())?;
        let outputs = match Schedule::choose(&batch.reads, route, &self.shared.pool) {
            Schedule::Inline => vec![self.run_inline(batch, options.deadline).await?],
            Schedule::JobPerRead => self.run_job_per_read(batch, options.deadline).await?,
            Schedule::ScatterGather => {
                let mut outputs = Vec::with_capacity(batch.reads.len());
                for batch in batch.split() {
                    // This future is boxed because it is large, and queries with prefetches have it on the stack once per level.
                    outputs.extend(Box::pin(self.scatter_gather(batch, options)).await?);
                }
                outputs
            }
        };
        route.local().try_for_each(|running| running.check_not_removed())?;
        Ok(outputs)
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
