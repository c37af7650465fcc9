//! Slows bulk writes down to the speed of indexing while their shard is being searched.
//!
//! Every search scans the vectors that are not indexed yet, and writes arrive several times as fast as they are indexed. Holding them
//! back keeps searches fast. It hardly changes when the last vector is indexed, because the index threads stay busy.
//!
//! Pacing never rejects a write. The hard limit for unindexed vectors is in `background`.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

use crate::{ControlPlane, RunningShard};

/// Scanning this many bytes of vectors takes about as long as a graph search.
const UNINDEXED_BYTES: usize = 512 << 10;
/// Smaller writes are never held back, because their clients care about latency.
const BULK_BYTES_MIN: usize = 32 << 10;
/// Writes are paced for this long after a search was noticed.
const SEARCHED_WITHIN: Duration = Duration::from_secs(1);
/// The longest delay of a write. The official clients give up after five seconds.
const DELAY_MAX: Duration = Duration::from_secs(1);

/// The pacing of one shard.
#[derive(Default)]
pub(crate) struct WritePacing {
    /// It is locked briefly.
    searched_at: Mutex<Option<Instant>>,
    /// Delayed writes pass one at a time. Otherwise all of them would be applied as soon as there is room for one.
    queue: Arc<tokio::sync::Mutex<()>>,
}

impl WritePacing {
    /// Whether the shard is being loaded and searched at the same time.
    pub(crate) fn is_active(&self) -> bool {
        self.searched_at.lock().is_some_and(|at| at.elapsed() < SEARCHED_WITHIN)
    }
}

/// The next delayed write of the shard waits until this is dropped.
pub struct PacedWrite {
    _turn: OwnedMutexGuard<()>,
}

impl ControlPlane {
    /// Delays a write of `bytes` to `shard` if it would slow down searches. All delays of a request count from `began`.
    /// The caller keeps the result until the write is applied.
    pub async fn pace_write(
        &self,
        shard: &RunningShard,
        bytes: usize,
        began: Instant,
        deadline: Option<Instant>,
    ) -> Option<PacedWrite> {
        // A GPU builds a graph from large batches.
        let has_gpu = self.gpu.as_ref().is_some_and(|gpu| gpu.device().is_some());
        if bytes < BULK_BYTES_MIN || has_gpu {
            return None;
        }
        if shard.shard().take_searched() {
            *shard.pacing.searched_at.lock() = Some(Instant::now());
        }
        let queue = &shard.pacing.queue;
        if !shard.pacing.is_active() || (shard.shard().unindexed_bytes() <= UNINDEXED_BYTES && queue.try_lock().is_ok())
        {
            return None;
        }
        let wait = async {
            let turn = Arc::clone(queue).lock_owned().await;
            // A backlog that exists already is reduced with each write, so that no single write has to wait for all of it.
            let target = shard.shard().unindexed_bytes().saturating_sub(2 * bytes).max(UNINDEXED_BYTES);
            loop {
                let mut progressed = pin!(shard.progressed());
                progressed.as_mut().enable();
                let unindexed = shard.shard().unindexed_bytes();
                if unindexed == 0 || !shard.may_have_index_work() {
                    // The index threads are idle, so the next write need not wait for this one.
                    return None;
                }
                if unindexed <= target {
                    return Some(PacedWrite { _turn: turn });
                }
                progressed.await;
            }
        };
        let delay = deadline.map_or(DELAY_MAX, |deadline| DELAY_MAX.min(deadline.saturating_duration_since(began) / 4));
        tokio::time::timeout_at((began + delay).into(), wait).await.ok()?
    }
}
