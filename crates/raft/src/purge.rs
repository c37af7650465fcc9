//! When a group's state is flushed, and how much of its log is purged then.

use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::metrics::WaitError;

use crate::group::Group;
use crate::node::Settings;

/// How long to wait for a flush of the state before it is requested again.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(60);

impl Group {
    /// Flushes the state and purges the log soon, however little was applied, and keeps only about `kept_bytes` for members that may be
    /// behind. What a snapshot in transfer or the archive needs stays.
    pub fn shorten_log(&self, kept_bytes: u64) {
        *self.progress.shortened_log_bytes.lock() = Some(kept_bytes);
        self.progress.snapshot_due.notify_one();
    }

    /// Flushes the state and soon purges the log up to the applied entry `upto`, even if other members lack it. A leader still keeps what a
    /// snapshot in transfer or the archive needs. A follower does not, so the entry should be old enough to have been archived.
    pub fn expire_log(&self, upto: u64) {
        self.progress.expired_index.store(upto, Ordering::Release);
        self.shorten_log(u64::MAX);
    }
}

/// Triggers a flush, openraft's "snapshot", whenever enough has been applied, then purges the log. Ends with the group.
pub(crate) async fn trigger_snapshots(group: Group, settings: Settings) {
    let mut flushed = group.status().flushed;
    loop {
        group.progress.snapshot_due.notified().await;
        // Otherwise the last snapshot was built after this request and covers it: waiting for a newer one would never end.
        if group.progress.applied_index() > flushed {
            if group.raft.trigger().snapshot().await.is_err() {
                return;
            }
            let wait = group.raft.wait(Some(FLUSH_TIMEOUT));
            let built = wait.metrics(|metrics| metrics.snapshot.map(|at| at.index) > flushed, "a snapshot");
            let metrics = match built.await {
                Ok(metrics) => metrics,
                // openraft builds one at a time and ignores requests made meanwhile.
                Err(WaitError::Timeout(..)) => {
                    group.progress.snapshot_due.notify_one();
                    continue;
                }
                Err(WaitError::ShuttingDown) => return,
            };
            flushed = metrics.snapshot.map(|at| at.index);
        } else if group.progress.shortened_log_bytes.lock().is_none() {
            continue;
        }
        if let Some(upto) = purgeable(&group, flushed, &settings)
            && group.raft.trigger().purge_log(upto).await.is_err()
        {
            return;
        }
    }
}

/// The last entry that may be purged: up to the last flush if this node is the only member. Otherwise what all members
/// have, or what exceeds `log_kept_bytes`, as a snapshot is then cheaper than the log. Entries after a snapshot that is
/// being sent are kept for its receiver, and by the leader for the archive: of all groups up to `archive_log_bytes`. Neither gets
/// more than the device has free, so that a receiver or an archive that takes nothing never keeps the node from writing.
fn purgeable(group: &Group, flushed: Option<u64>, settings: &Settings) -> Option<u64> {
    let shortened_bytes = group.progress.shortened_log_bytes.lock().take();
    let flushed = flushed?;
    let members = group.members();
    let is_leader = members.leader == Some(group.node_id);
    // A follower does not know what the archive has, and has to bring the rest if it becomes the leader.
    let shortened_bytes = shortened_bytes.filter(|_| is_leader || group.progress.archived_end().is_none());
    let kept = group.logs.bounds(group.shard);
    let count = kept.indexes.end - kept.indexes.start;
    // About how many entries have so many bytes.
    let affordable = |bytes: u64| (u128::from(bytes) * u128::from(count) / u128::from(kept.bytes.max(1))) as u64;
    let others = members.voters.keys().chain(members.learners.keys()).filter(|id| **id != group.node_id);
    let upto = match others.map(|id| members.matched.get(id).copied().unwrap_or(0)).min() {
        None => flushed,
        Some(slowest) => {
            let usual_count = affordable(settings.log_kept_bytes).max(1);
            let kept_count = shortened_bytes.map_or(usual_count, |bytes| affordable(bytes).min(usual_count));
            let expensive = kept.indexes.end.saturating_sub(kept_count);
            let expired = group.progress.expired_index.load(Ordering::Acquire);
            let upto = flushed.min(expensive.max(slowest).max(expired));
            let unaffordable = kept.indexes.end.saturating_sub(affordable(group.logs.spare_bytes()));
            let in_transfer = group.progress.oldest_snapshot_in_transfer();
            in_transfer.map_or(upto, |from| upto.min(from.max(unaffordable)))
        }
    };
    let upto = match group.progress.archived_end().filter(|_| is_leader) {
        None => upto,
        Some(archived) => {
            let of_all = settings.archive_log_bytes.min(group.logs.spare_bytes());
            let share = u128::from(of_all) * u128::from(kept.bytes) / u128::from(group.logs.entry_bytes().max(1));
            let first_kept = archived.max(kept.indexes.end.saturating_sub(affordable(share as u64)));
            upto.min(first_kept.checked_sub(1)?)
        }
    };
    (upto >= kept.indexes.start).then_some(upto)
}
