//! Erases deleted and overwritten points from this node's files within a week, however few they are.
//!
//! A pass begins by recording where each shard's log ends. A day later, it purges the logs up to there, replaces the index checkpoints, and
//! asks both databases to rewrite their files, which the thread of `disk_space` does. The delay gives the other replicas and the archive
//! time to get the entries, because a follower does not know what they have. Shards without writes since the last pass are skipped.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quiver_cluster::META_GROUP;
use quiver_model::ShardId;
use quiver_runtime::task;
use quiver_shard::is_fence;
use quiver_storage::StorageError;
use serde::{Deserialize, Serialize};

use crate::node_entries::read_entry;
use crate::{ControlPlane, Error, RunningShard, disk_space, encode};

const DAY_S: u64 = 86_400;
/// The longest time between the beginnings of two passes. Together with [`DELAY_S`], this is the week that the manual promises.
const INTERVAL_S: u64 = 6 * DAY_S;
const DELAY_S: u64 = DAY_S;
/// A pass begins up to this much earlier, so that the nodes of a cluster do not all work at once.
const JITTER_S: u64 = DAY_S / 2;
/// The pause after a failure doubles between these limits. Most causes pass quickly, such as a new leader that has yet to ask the archive.
const RETRY_MIN: Duration = Duration::from_secs(2);
const RETRY_MAX: Duration = Duration::from_secs(600);
/// How long a replica may take to apply its log, and to purge it.
const WAIT_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The entry of `raftdb` that has the [`Schedule`].
const ENTRY: &str = "erasure schedule";

/// Times are in seconds since 1970.
#[derive(Default, Serialize, Deserialize)]
struct Schedule {
    next_pass_at: u64,
    /// When the pending shards are erased. It is `None` once the pass is complete.
    due_at: Option<u64>,
    /// The ends of the logs when the pass began, for the shards that it has yet to erase.
    pending: BTreeMap<ShardId, u64>,
    /// The ends of the logs up to which the shards have been erased.
    erased: BTreeMap<ShardId, u64>,
}

impl Schedule {
    /// Returns the time of the next step. That is now if the clock has been set back, because the step could otherwise be years away.
    fn next_step_at(&self, now: u64) -> u64 {
        let at = self.due_at.map_or(self.next_pass_at, |due_at| due_at.min(self.next_pass_at));
        if at > now + INTERVAL_S { now } else { at }
    }
}

impl ControlPlane {
    /// Starts the task that runs the passes.
    pub(crate) fn spawn_erasure(self: &Arc<ControlPlane>) {
        let weak = Arc::downgrade(self);
        // Without a schedule, the next pass begins at once and covers all shards.
        let mut schedule: Schedule = read_entry(&self.logs, ENTRY).ok().flatten().unwrap_or_default();
        self.membership.spawn(async move {
            let mut pause = RETRY_MIN;
            loop {
                tokio::time::sleep(disk_space::TICK).await;
                let Some(control) = weak.upgrade() else { return };
                if let Err(error) = control.advance_erasure(&mut schedule).await
                    && control.is_serving()
                {
                    drop(control);
                    tracing::warn!(%error, "cannot erase all deleted points yet; retrying later");
                    tokio::time::sleep(pause).await;
                    pause = RETRY_MAX.min(pause * 2);
                } else {
                    pause = RETRY_MIN;
                }
            }
        });
    }

    /// Takes the steps that are due, and stores the schedule.
    async fn advance_erasure(&self, schedule: &mut Schedule) -> Result<(), Error> {
        if schedule.next_step_at(now_s()) > now_s() {
            return Ok(());
        }
        let outcome = if schedule.due_at.is_some() { self.erase_pending(schedule).await } else { Ok(()) };
        let now = now_s();
        if !(now + 1..=now + INTERVAL_S).contains(&schedule.next_pass_at) {
            let shards = self.logs.shards().into_iter().filter(|id| *id != META_GROUP);
            schedule.pending = shards.map(|id| (id, self.logs.bounds(id).indexes.end)).collect();
            schedule.erased.retain(|id, erased| schedule.pending.get(id).is_some_and(|end| *erased <= *end));
            schedule.due_at = Some(now + DELAY_S);
            schedule.next_pass_at = now + INTERVAL_S - fastrand::u64(..JITTER_S);
            tracing::debug!("scheduled the erasure of deleted points");
        }
        let (bytes, logs) = (encode(schedule), Arc::clone(&self.logs));
        outcome.and(self.run_erasure_step(move || logs.put_node_entry(ENTRY, &bytes)).await)
    }

    /// Erases the pending shards. One that fails stays pending, and does not keep the others from being erased.
    async fn erase_pending(&self, schedule: &mut Schedule) -> Result<(), Error> {
        self.points.check_free_space()?;
        let (mut done, mut changed, mut outcome) = (BTreeMap::new(), Vec::new(), Ok(()));
        for (id, end) in &schedule.pending {
            // The log may have been truncated or removed since.
            let end = self.logs.bounds(*id).indexes.end.min(*end);
            match self.purge_and_checkpoint(*id, schedule.erased.get(id).copied().unwrap_or(0), end).await {
                Ok(has_changed) => {
                    changed.extend(has_changed.then_some(*id));
                    done.insert(*id, end);
                }
                Err(error) => outcome = Err(error),
            }
        }
        // The databases get all shards at once, because small shards share their files.
        if outcome.is_ok() || !done.is_empty() {
            tracing::info!(changed_shards = changed.len(), "erasing deleted points from the data directory");
            let (logs, points) = (Arc::clone(&self.logs), self.points.clone());
            self.run_erasure_step(move || logs.request_erasure(&changed).and(points.request_erasure(&changed))).await?;
        }
        schedule.pending.retain(|id, _| !done.contains_key(id));
        schedule.erased.extend(done);
        schedule.due_at.take_if(|_| outcome.is_ok());
        outcome
    }

    /// Purges a shard's log before `end` and replaces its checkpoint. If it has had no writes from the entry `from` on, this does nothing
    /// and returns false.
    async fn purge_and_checkpoint(&self, id: ShardId, from: u64, end: u64) -> Result<bool, Error> {
        if from >= end {
            return Ok(false);
        }
        // This limits how many closed shards are open at once.
        tokio::time::sleep(POLL_INTERVAL).await;
        let running = self.opened_for_erasure(id).await?;
        // The log of a woken shard without writes must stay, because it proves that the image is still current.
        let from = running.woken_from().map_or(from, |image| from.max(image.index + 1));
        let (group, reading) = (running.group.clone(), running.group.clone());
        // A removal of the shard would wait for this reference.
        drop(running);
        wait_until(id, "has not applied its log", || group.committed_end() >= end).await?;
        if self.run_erasure_step(move || Ok(reading.has_only(from, is_fence))).await? {
            return Ok(false);
        }
        group.expire_log(end - 1);
        let is_purged = || self.logs.bounds(id).indexes.start >= end;
        wait_until(id, "keeps its log for the archive or another replica", is_purged).await?;
        let running = self.opened_for_erasure(id).await?;
        self.run_erasure_step(move || running.checkpoint()).await?;
        Ok(true)
    }

    async fn opened_for_erasure(&self, id: ShardId) -> Result<Arc<RunningShard>, Error> {
        self.opened(id).await.ok_or_else(|| Error::Unavailable { why: format!("shard {id} is not running") })
    }

    /// Runs `work` on a thread that may block. A shutdown waits for it.
    async fn run_erasure_step<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, StorageError> + Send + 'static,
    ) -> Result<T, Error> {
        let call = self.begin_request()?;
        let done = task::spawn_blocking(move || {
            let _call = call;
            work()
        });
        Ok(done.await.map_err(|panic| Error::Unavailable { why: panic.to_string() })??)
    }
}

async fn wait_until(id: ShardId, problem: &str, holds: impl Fn() -> bool) -> Result<(), Error> {
    let until = tokio::time::Instant::now() + WAIT_MAX;
    while !holds() {
        if tokio::time::Instant::now() >= until {
            return Err(Error::Unavailable { why: format!("shard {id} {problem}") });
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

fn now_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}
