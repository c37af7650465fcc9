//! Prepares reads: it restricts them to the client's points, and accounts for them in the trace and the memory of the request.

use std::sync::Arc;

use quiver_core::memory::{Memory, RequestMemory};

use super::traits::FanOutRead;
use crate::Error;
use crate::explain::Stage;
use crate::route::CollectionRoute;
use crate::seen::OpenStage;

/// Reads of the same shards that are ready to run.
pub(super) struct Batch<'a, R> {
    pub(super) route: &'a CollectionRoute,
    pub(super) reads: Vec<Arc<R>>,
    /// The stage of each read, if the query plan has room for it.
    pub(super) stages: Vec<Option<OpenStage>>,
    pub(super) memory: Arc<RequestMemory>,
}

impl<'a, R: FanOutRead> Batch<'a, R> {
    pub(super) fn begin(route: &'a CollectionRoute, reads: Vec<R>, memory: &Arc<Memory>) -> Result<Self, Error> {
        let restrict = |read: R| {
            quiver_meter::poll()?;
            match &route.tenant {
                Some(tenant) => read.of_tenant(tenant).map(Arc::new),
                None => Ok(Arc::new(read)),
            }
        };
        let reads: Vec<Arc<R>> = reads.into_iter().map(restrict).collect::<Result<_, _>>()?;
        quiver_meter::poll()?;
        let (trace, counts_others) = (&route.context.trace, route.tenant.is_some());
        let stage = |read: &R| Stage { what: R::WHAT, outline: read.outline(), counts_others, ..Stage::default() };
        let stages = reads.iter().map(|read| trace.begin_stage(|| stage(read))).collect();
        let memory = if R::SHOWS_POINTS { trace.answer_memory(memory) } else { Arc::new(memory.request()) };
        Ok(Batch { route, reads, stages, memory })
    }

    /// Splits it into batches that run one after the other. The hits of all shards are in memory until they are merged.
    pub(super) fn split(self) -> Vec<Self> {
        /// These take about 10 MiB.
        const HITS_MAX: usize = 1 << 18;
        /// A huge limit often means "all" of a few points. This many reads keep the threads busy, and share their round trips.
        const READS_MIN: usize = 16;
        let Batch { route, reads, stages, memory } = self;
        let (mut batches, mut hits) = (Vec::<Self>::new(), 0_usize);
        for (read, stage) in reads.into_iter().zip(stages) {
            let own = read.hits_per_shard().saturating_mul(route.shards.len());
            hits = hits.saturating_add(own);
            match batches.last_mut().filter(|last| hits <= HITS_MAX || last.reads.len() < READS_MIN) {
                Some(last) => {
                    last.reads.push(read);
                    last.stages.push(stage);
                }
                None => {
                    batches.push(Batch { route, reads: vec![read], stages: vec![stage], memory: Arc::clone(&memory) });
                    hits = own;
                }
            }
        }
        batches
    }
}
