//! Deletes expired points: the leader of each shard proposes that to its log, once a second. Reads do not wait for it.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::StreamExt;
use quiver_cluster::{Collection, MetaCommand, MetaState, ttl_correction};
use quiver_model::ShardId;
use quiver_runtime::task;
use quiver_shard::{Outcome, encode_command};

use crate::clock::ClusterTime;
use crate::{ControlPlane, RunningShard};

const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// Points that a shard deletes in a round: so many, and a hundredth of those that wait. So it keeps up with any rate of writes.
const ROUND_POINTS: usize = 1_000;
const ROUND_ONE_IN: usize = 100;
/// With the longest ids an entry then has 16 MiB.
const ROUND_POINTS_MAX: usize = 16_384;
/// Shards that delete at once.
const SHARDS_AT_ONCE_MAX: usize = 8;
/// A shard that takes longer does not hold up the next round.
const DELETION_TIMEOUT: Duration = Duration::from_secs(5);

fn expiring_shards(state: &MetaState) -> Vec<ShardId> {
    let expiring = state.collections().filter(|one| one.config.expiry.is_some());
    expiring.flat_map(|one| one.shards.iter().copied()).collect()
}

impl ControlPlane {
    /// Starts the task. It has no timer while no collection has points that expire.
    pub(crate) fn spawn_expiry(self: &Arc<ControlPlane>) {
        let (weak, meta) = (Arc::downgrade(self), Arc::clone(&self.meta));
        let mut changes = meta.changes();
        self.membership.spawn(async move {
            let mut shards = expiring_shards(&meta.state());
            loop {
                if shards.is_empty() {
                    // Nothing renews the reading of the clocks now, so it would outlast a correction of them.
                    weak.upgrade().into_iter().for_each(|control| *control.clock.write() = None);
                    if changes.changed().await.is_err() {
                        return;
                    }
                    changes.mark_changed();
                } else {
                    let Some(control) = weak.upgrade() else { return };
                    control.keep_clock().await;
                    control.correct_ttl_starts().await;
                    control.delete_expired(&shards).await;
                }
                tokio::time::sleep(ROUND_INTERVAL).await;
                if changes.has_changed().unwrap_or(false) {
                    changes.mark_unchanged();
                    shards = expiring_shards(&meta.state());
                }
            }
        });
    }

    /// The leader of the `meta` group does this. A change that fails is made in the next round.
    async fn correct_ttl_starts(&self) {
        if !self.is_meta_leader() {
            return;
        }
        let Ok(now) = self.write_time().await else { return };
        let state = self.meta.state();
        let corrections: Vec<_> = state
            .collections()
            .filter_map(|one| Some((one.name.clone(), ttl_correction(&one.config, now.latest)?)))
            .collect();
        for (name, diff) in corrections {
            if self.change_meta(&MetaCommand::UpdateCollection { name: name.clone(), diff }).await.is_ok() {
                tracing::warn!(collection = name, "adjusted the start of a TTL, because the clock has been wrong");
            }
        }
    }

    async fn delete_expired(&self, shards: &[ShardId]) {
        let (table, now) = (self.shards.table(), self.read_time());
        let led = shards.iter().filter_map(|id| table.running.get(id)).filter(|one| one.group.status().is_leader);
        let led: Vec<Arc<RunningShard>> = led.cloned().collect();
        drop(table);
        let has_expired = move |running: &Arc<RunningShard>| running.shard().unexpired(now).is_some();
        let due = task::spawn_blocking(move || led.into_iter().filter(has_expired).collect::<Vec<_>>()).await;
        let due = due.unwrap_or_default();
        // The rules may have changed, and only the latest count.
        if due.is_empty() || !self.is_meta_current() {
            return;
        }
        // Asked anew: this node's monotonic clock may be wrong, too.
        let Ok(time) = self.ask_clocks().await else { return };
        let deletions: Vec<_> = due.into_iter().map(|running| self.delete_some(running, time)).collect();
        futures::stream::iter(deletions).buffer_unordered(SHARDS_AT_ONCE_MAX).collect::<()>().await;
    }

    async fn delete_some(&self, running: Arc<RunningShard>, time: ClusterTime) {
        let (state, now) = (self.meta.state(), time.earliest);
        let has_final_rules = |collection: &Arc<Collection>| {
            running.is_configured_for(collection) && ttl_correction(&collection.config, time.latest).is_none()
        };
        if !state.collection_of(running.id).is_some_and(has_final_rules) {
            return;
        }
        let (shard, share) =
            (running.shard(), |waiting: usize| ROUND_POINTS_MAX.min(ROUND_POINTS + waiting / ROUND_ONE_IN));
        let Ok(Some(deletion)) = task::spawn_blocking(move || shard.deletion_of_expired(now, share)).await else {
            return;
        };
        // What is not deleted now is in the next round.
        let proposed = tokio::time::timeout(DELETION_TIMEOUT, running.group.propose(encode_command(&deletion))).await;
        if let Some(outcome) = proposed.ok().and_then(Result::ok).and_then(|proposed| Outcome::decode(&proposed.reply))
        {
            metrics::counter!("quiver_expired_points_deleted_total").increment(outcome.changed);
        }
    }
}
