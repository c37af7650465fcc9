//! The handle through which points are read and written.

use std::sync::Arc;
use std::time::Instant;

use quiver_control::ControlPlane;
use quiver_core::memory::Memory;
use quiver_inference::Models;
use quiver_runtime::task;

use crate::Caller;
use crate::cohorts::Cohorts;
use crate::pool::SearchPool;
use crate::strict::RateLimits;
use crate::unindexed::UnindexedFields;
use crate::warnings::Warnings;

/// Reads and writes points with the rights of one caller. It is cheap to clone.
#[derive(Clone)]
pub struct Engine {
    pub(crate) caller: Caller,
    pub(crate) shared: Arc<Shared>,
    /// The control plane of this node. It is dropped last, because it holds the lock of the data directory.
    pub(crate) control: Arc<ControlPlane>,
}

quiver_runtime::prove_send_and_sync!(Engine { caller, shared, control });

/// The state that all callers share.
pub(crate) struct Shared {
    pub(crate) pool: SearchPool,
    pub(crate) cohorts: Cohorts,
    pub(crate) models: Arc<Models>,
    pub(crate) rate_limits: RateLimits,
    pub(crate) unindexed: UnindexedFields,
    pub(crate) warnings: Warnings,
}

impl Engine {
    /// Creates an engine with full rights. [`Engine::for_caller`] restricts them.
    pub fn new(control: Arc<ControlPlane>, pool: SearchPool, models: Arc<Models>) -> Engine {
        let (cohorts, rate_limits, unindexed, warnings) = Default::default();
        let shared = Arc::new(Shared { pool, cohorts, models, rate_limits, unindexed, warnings });
        Engine { caller: Caller::trusted(), shared, control }
    }

    /// The ID of this node, which is unique in the cluster and survives restarts.
    pub fn node_id(&self) -> u64 {
        self.control.node_id()
    }

    /// The threads that run reads.
    pub fn pool(&self) -> &SearchPool {
        &self.shared.pool
    }

    /// The number of threads that run reads.
    pub fn search_thread_count(&self) -> usize {
        self.shared.pool.thread_count()
    }

    /// The memory accounting of this process.
    pub fn memory(&self) -> &Arc<Memory> {
        self.control.memory()
    }

    /// Resets the rate limits of the collection that was created at this log index.
    pub fn forget_rate_limits(&self, created_index: u64) {
        self.shared.rate_limits.forget(created_index);
    }

    /// Lets the search threads finish their queued jobs, and joins them. Jobs that still run at `until` are aborted, because a scan
    /// can take minutes.
    pub async fn close(&self, until: Instant) {
        let engine = self.clone();
        let mut closing = task::spawn_blocking(move || engine.shared.pool.close());
        if tokio::time::timeout_at(until.into(), &mut closing).await.is_err() {
            self.shared.pool.abort_calls();
            let _ = closing.await;
        }
    }
}
