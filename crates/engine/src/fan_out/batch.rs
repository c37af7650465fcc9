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
        let restrict = |read: R| match &route.tenant {
            Some(tenant) => read.of_tenant(tenant).map(Arc::new),
            None => Ok(Arc::new(read)),
        };
        let reads: Vec<Arc<R>> = reads.into_iter().map(restrict).collect::<Result<_, _>>()?;
        let (trace, counts_others) = (&route.context.trace, route.tenant.is_some());
        let stage = |read: &R| Stage { what: R::WHAT, outline: read.outline(), counts_others, ..Stage::default() };
        let stages = reads.iter().map(|read| trace.begin_stage(|| stage(read))).collect();
        let memory = if R::SHOWS_POINTS { trace.answer_memory(memory) } else { Arc::new(memory.request()) };
        Ok(Batch { route, reads, stages, memory })
    }
}
