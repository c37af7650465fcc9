//! Deletes expired points: the leader of each shard proposes that to its log, once a second. Reads do not wait for it.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::StreamExt;
use quiver_cluster::MetaState;
use quiver_model::ShardId;
use quiver_model::datetime::Timestamp;
use quiver_runtime::task;
use quiver_shard::{Outcome, encode_command};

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
                    if changes.changed().await.is_err() {
                        return;
                    }
                    changes.mark_changed();
                } else {
                    let Some(control) = weak.upgrade() else { return };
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

    async fn delete_expired(&self, shards: &[ShardId]) {
        self.keep_clock().await;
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
        let deletions: Vec<_> = due.into_iter().map(|running| self.delete_some(running, time.earliest)).collect();
        futures::stream::iter(deletions).buffer_unordered(SHARDS_AT_ONCE_MAX).collect::<()>().await;
    }

    async fn delete_some(&self, running: Arc<RunningShard>, now: Timestamp) {
        let state = self.meta.state();
        if !state.collection_of(running.id).is_some_and(|collection| running.is_configured_for(collection)) {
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
