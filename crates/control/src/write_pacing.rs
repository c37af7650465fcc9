//! Slows bulk writes down to the speed of indexing if their shard may serve searches.
//!
//! Every search scans the vectors that are not indexed yet, and writes arrive several times as fast as they are indexed. Holding them
//! back keeps searches fast. It hardly changes when the last vector is indexed, because the index threads stay busy.
//!
//! A backlog takes seconds to index, so pacing cannot wait for the next search. Only the first load of a shard runs at full speed, as
//! long as nobody searches, and its backlog is linked in bulk. A later load is paced from its first write.
//!
//! Pacing never rejects a write. The hard limit for unindexed vectors is in `background`.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures::future::join_all;
use parking_lot::Mutex;
use quiver_cluster::NodeId;
use quiver_model::ShardId;
use quiver_runtime::task;
use tokio::sync::OwnedMutexGuard;

use crate::peer_requests::{PeerRequest, ask};
use crate::route::holders;
use crate::{ControlPlane, RunningShard};

/// Scanning this many bytes of vectors takes about as long as a graph search.
const UNINDEXED_BYTES: usize = 512 << 10;
/// Smaller writes are never held back, because their clients care about latency.
const BULK_BYTES_MIN: usize = 32 << 10;
/// The first load of a shard has ended once it has this many points, all are indexed, and no bulk write has come for `LOAD_PAUSE`.
const LOADED_POINTS_MIN: u64 = 10_000;
const LOAD_PAUSE: Duration = Duration::from_secs(2);
/// Writes are paced for this long after a write has noticed a search.
const PACED_FOR: Duration = Duration::from_secs(600);
/// The longest delay of a write. The official clients give up after five seconds.
const DELAY_MAX: Duration = Duration::from_secs(1);

/// How often a load asks the replicas on other nodes whether they are being searched.
const PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// A write from another node keeps its turn for about as long as it takes to arrive.
const REMOTE_TURN: Duration = Duration::from_millis(5);

/// The pacing of one shard.
#[derive(Default)]
pub(crate) struct WritePacing {
    /// It is locked briefly.
    searched_at: Mutex<Option<Instant>>,
    /// When the latest bulk write came. It is locked briefly.
    written_at: Mutex<Option<Instant>>,
    is_past_first_load: AtomicBool,
    /// Delayed writes pass one at a time. Otherwise all of them would be applied as soon as there is room for one.
    queue: Arc<tokio::sync::Mutex<()>>,
}

impl WritePacing {
    fn was_searched_within(&self, duration: Duration) -> bool {
        self.searched_at.lock().is_some_and(|at| at.elapsed() < duration)
    }
}

/// What is known about the pacing of replicas on other nodes.
#[derive(Clone, Default)]
pub(crate) struct RemotePacing(Arc<Mutex<HashMap<(ShardId, NodeId), Probe>>>);

/// The latest request to a replica.
struct Probe {
    sent_at: Instant,
    is_searched: bool,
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
        if bytes < BULK_BYTES_MIN || !self.needs_pacing(shard) {
            return None;
        }
        let queue = &shard.pacing.queue;
        if shard.shard().unindexed_bytes() <= UNINDEXED_BYTES && queue.try_lock().is_ok() {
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
        tokio::time::timeout_at(delay_end(began, deadline).into(), wait).await.ok()?
    }

    /// Delays a write for the replicas on other nodes. It waits only for those that were being searched at their last response, so a
    /// load without searches has no extra round trip, and a node that fails delays only the writes in flight.
    pub async fn pace_remote_replicas(&self, shard: ShardId, bytes: usize, began: Instant, deadline: Option<Instant>) {
        if bytes < BULK_BYTES_MIN {
            return;
        }
        let mut awaited = Vec::new();
        for node in holders(&self.meta.state(), shard, self.node_id).iter().map(|peer| peer.id) {
            let mut probes = self.remote_pacing.0.lock();
            probes.retain(|_, probe| {
                probe.sent_at.elapsed() < if probe.is_searched { 2 * DELAY_MAX } else { PROBE_INTERVAL }
            });
            let known = probes.get(&(shard, node)).map(|probe| probe.is_searched);
            if known != Some(false) {
                let is_searched = known.is_some();
                probes.insert((shard, node), Probe { sent_at: Instant::now(), is_searched });
                // A write without bytes is not delayed, so the response comes at once.
                let probe = self.probe(shard, node, if is_searched { bytes } else { 0 }).map(task::spawn);
                awaited.extend(probe.filter(|_| is_searched));
            }
        }
        let _ = tokio::time::timeout_at(delay_end(began, deadline).into(), join_all(awaited)).await;
    }

    fn probe(&self, shard: ShardId, node: NodeId, bytes: usize) -> Option<impl Future<Output = ()> + use<>> {
        let (clients, probes) = (Arc::clone(self.clients()?), self.remote_pacing.clone());
        Some(async move {
            let is_searched =
                ask(&clients, node, &PeerRequest::PaceWrite { shard, bytes }, DELAY_MAX).await == Ok(true);
            probes.0.lock().entry((shard, node)).and_modify(|probe| probe.is_searched = is_searched);
        })
    }

    /// Handles [`PeerRequest::PaceWrite`].
    pub async fn pace_for_peer(&self, shard: ShardId, bytes: usize, deadline: Instant) -> bool {
        let Some(shard) = self.shards.table().running.get(&shard).cloned() else { return false };
        // Only a part of the time is used, because a late response would count as a failure.
        if let Some(turn) = self.pace_write(&shard, bytes, Instant::now(), Some(deadline)).await {
            task::spawn(async move {
                tokio::time::sleep(REMOTE_TURN).await;
                drop(turn);
            });
        }
        self.needs_pacing(&shard)
    }

    /// Notes a bulk write to the shard, and returns whether searches must be expected during its load.
    fn needs_pacing(&self, running: &RunningShard) -> bool {
        // A GPU builds a graph from large batches.
        if self.gpu.as_ref().is_some_and(|gpu| gpu.device().is_some()) {
            return false;
        }
        let (pacing, shard, now) = (&running.pacing, running.shard(), Instant::now());
        if shard.take_searched() {
            *pacing.searched_at.lock() = Some(now);
        }
        let has_paused = pacing.written_at.lock().replace(now).is_none_or(|at| now - at >= LOAD_PAUSE);
        if has_paused && shard.point_count() >= LOADED_POINTS_MIN && shard.unindexed_bytes() <= UNINDEXED_BYTES {
            pacing.is_past_first_load.store(true, Ordering::Relaxed);
        }
        pacing.is_past_first_load.load(Ordering::Relaxed) || pacing.was_searched_within(PACED_FOR)
    }
}

/// A request is delayed for at most a quarter of its time.
fn delay_end(began: Instant, deadline: Option<Instant>) -> Instant {
    began + deadline.map_or(DELAY_MAX, |deadline| DELAY_MAX.min(deadline.saturating_duration_since(began) / 4))
}
