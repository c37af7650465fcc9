//! Readiness and health gauges of this node.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use metrics::gauge;
use quiver_model::ShardId;
use quiver_raft::Group;
use quiver_runtime::task;
use quiver_storage::free_bytes;

use crate::leader_tasks::incoming_replicas;
use crate::{ControlPlane, divergence, removal};

/// How often a starting node checks whether its replicas have caught up, and after how long without progress it becomes ready
/// without those that have no quorum.
const CATCH_UP_CHECK_INTERVAL: Duration = Duration::from_millis(200);
const STUCK_MIN: Duration = Duration::from_secs(60);
/// A node without contact to a quorum for this long is not ready.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);

impl ControlPlane {
    /// Why this node is not ready, if it is not. It is ready once its replicas have caught up, while it has contact to a quorum
    /// of the `meta` group, and until a shutdown begins.
    pub fn not_ready_reason(&self) -> Option<&'static str> {
        if self.has_diverged() {
            return Some(divergence::REASON);
        }
        if self.is_removed.load(Ordering::Acquire) {
            return Some(removal::NOT_READY);
        }
        if !self.gate.is_open() {
            return Some("it is stopping");
        }
        if !self.shards.table().opening.is_empty() {
            return Some("its shards are opening");
        }
        if !has_quorum(&self.meta_group) {
            return Some("it cannot reach a majority of the nodes");
        }
        let has_caught_up = self.caught_up.load(Ordering::Acquire);
        (!has_caught_up).then_some("its replicas are catching up")
    }

    /// Starts the task that makes this node ready once its replicas have caught up, so that another node may be stopped. It
    /// waits for as long as that takes, except for groups without a quorum, which may need this node.
    pub(crate) fn spawn_readiness_check(self: &Arc<ControlPlane>) {
        let weak = Arc::downgrade(self);
        let (mut caught_up, mut left, mut since) = (BTreeSet::new(), BTreeSet::new(), Instant::now());
        task::spawn(async move {
            while let Some(control) = weak.upgrade() {
                if !control.gate.is_open() {
                    return;
                }
                let is_known = control.meta_lease.has_asked();
                let lagging = control.lagging_replicas(&mut caught_up).await;
                if lagging != left {
                    (left, since) = (lagging, Instant::now());
                }
                let table = control.shards.table();
                let is_coming = |shard: &ShardId| table.running.get(shard).is_some_and(|one| has_quorum(&one.group));
                let is_stuck = table.opening.is_empty() && !left.iter().any(is_coming);
                // The removal of a shard waits until nobody holds the table.
                drop(table);
                if (is_known && left.is_empty())
                    || (is_stuck && since.elapsed() >= STUCK_MIN)
                    || (is_stuck && is_known && control.all_wait_for_images(&left).await)
                {
                    for shard in &left {
                        tracing::warn!(%shard, "this node is ready, but this shard is unavailable: its group has no quorum");
                    }
                    control.caught_up.store(true, Ordering::Release);
                    return;
                }
                drop(control);
                tokio::time::sleep(CATCH_UP_CHECK_INTERVAL).await;
            }
        });
    }

    /// Returns whether each of these shards still waits for its founders to load its image. Such a shard has no writes to catch up with, and
    /// waiting for it would make this node's readiness depend on the archive.
    async fn all_wait_for_images(&self, shards: &BTreeSet<ShardId>) -> bool {
        for shard in shards {
            if !self.is_waiting_for_image(*shard).await {
                return false;
            }
        }
        true
    }

    /// Replicas of this node that lag behind their groups, or are still to be created for shards that lack replicas. Replicas
    /// that failed to open are reported elsewhere. `caught_up`: those that need not be checked again.
    pub(crate) async fn lagging_replicas(&self, caught_up: &mut BTreeSet<ShardId>) -> BTreeSet<ShardId> {
        let (table, state, own) = (self.shards.table(), self.meta.state(), self.node_id);
        let placed = state.layout().placement().iter().filter(|(_, nodes)| nodes.contains(&own));
        let mut wanted: BTreeSet<ShardId> = placed.map(|(shard, _)| *shard).collect();
        wanted.extend(incoming_replicas(&state, own));
        // The readiness of a node must not depend on the archive.
        wanted.retain(|shard| !table.waking.contains(shard));
        let left = wanted.into_iter().filter(|shard| !caught_up.contains(shard) && !table.failed.contains_key(shard));
        let looks = left.map(|shard| {
            let running = table.running.get(&shard).cloned();
            async move {
                let is_there = match running {
                    Some(running) => has_caught_up(&running.group).await,
                    None => false,
                };
                (shard, is_there)
            }
        });
        let looked = futures::future::join_all(looks).await;
        caught_up.extend(looked.iter().filter(|(_, is_there)| *is_there).map(|(shard, _)| *shard));
        looked.into_iter().filter(|(_, is_there)| !is_there).map(|(shard, _)| shard).collect()
    }

    /// Sets the gauges of this node's health, and of replicas that are missing now.
    pub async fn publish_health(&self) {
        let (answering, machines) = futures::join!(self.nodes_that_answer(), self.machines());
        if let Some(own) = self.machine() {
            gauge!("quiver_nodes_on_machine").set(machines.values().filter(|machine| *machine == own).count() as f64);
        }
        let (table, state) = (self.shards.table(), self.meta.state());
        let layout = state.layout();
        let is_there = |id: &&u64| **id == self.node_id || answering.contains(id);
        let wanted = state.collections().flat_map(|one| one.all_shards().map(|id| (id, one.replication_factor(id))));
        let short = wanted.filter(|(id, count)| layout.replicas(*id).iter().filter(is_there).count() < *count);
        let leaderless = table.running.values().filter(|shard| !has_quorum(&shard.group));
        gauge!("quiver_ready").set(f64::from(u8::from(self.not_ready_reason().is_none())));
        gauge!("quiver_diverged").set(f64::from(u8::from(self.has_diverged())));
        let unloaded: usize = table.running.values().map(|running| running.shard().unloaded_vector_count()).sum();
        gauge!("quiver_vectors_not_loaded").set(unloaded as f64);
        gauge!("quiver_replicas_opening").set(table.opening.len() as f64);
        gauge!("quiver_replicas_waking").set(table.waking.len() as f64);
        let cold: Vec<_> = state.collections().filter_map(|one| Some(state.cold_parts(one)?.totals())).collect();
        gauge!("quiver_cold_shards").set(cold.iter().map(|totals| totals.shards).sum::<u64>() as f64);
        gauge!("quiver_cold_image_bytes").set(cold.iter().map(|totals| totals.image_bytes).sum::<u64>() as f64);
        gauge!("quiver_replicas").set((table.running.len() + self.shards.closed.len()) as f64);
        gauge!("quiver_replicas_closed").set(self.shards.closed.len() as f64);
        gauge!("quiver_replicas_failed").set(table.failed.len() as f64);
        gauge!("quiver_replicas_without_majority").set(leaderless.count() as f64);
        gauge!("quiver_shards_short_of_replicas").set(short.count() as f64);
        if let Ok(free) = free_bytes(&self.damage.folder) {
            gauge!("quiver_disk_free_bytes").set(free as f64);
        }
        gauge!("quiver_disk_reserve_bytes").set(self.disk_reserve_bytes as f64);
        if let Some(gpu) = &self.gpu {
            gpu.publish();
        }
    }
}

/// Whether a replica has a vote, and all that its group has committed. Wakes no group: there may be thousands.
async fn has_caught_up(group: &Group) -> bool {
    // A replica falls asleep only with the whole log.
    has_quorum(group) && (group.is_resting() || group.read_barrier().await.is_ok()) && group.is_active_voter()
}

/// Whether this node had contact to a quorum of the group a moment ago.
pub(crate) fn has_quorum(group: &Group) -> bool {
    group.last_quorum_contact().is_some_and(|ago| ago < QUORUM_TIMEOUT)
}
