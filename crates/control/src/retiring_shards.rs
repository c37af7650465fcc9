//! Tracks the shards that are about to be removed, and gets the rest of their logs into the archive.
//!
//! A node does not start such a shard again after a crash. So a request that removes shards waits for the archive before it responds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quiver_model::ShardId;
use tokio::sync::Notify;

use crate::ControlPlane;
use crate::shards::RunningShard;

/// How long a replaced shard still responds, so that requests on their way to it get a clear refusal.
const REFUSING_TIME: Duration = Duration::from_secs(2);
/// How long the leader keeps a shard for an archive that lacks the end of its log.
const ARCHIVE_WAIT_MAX: Duration = Duration::from_secs(60);
/// Requests wait only for this first part of that time, so that a broken archive hardly delays them.
const REQUEST_WAIT_MAX: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Default)]
pub(crate) struct RetiringShards {
    /// When this node noticed that each shard is to be removed.
    since: Mutex<BTreeMap<ShardId, Instant>>,
    archiver: Arc<Notify>,
}

impl RetiringShards {
    /// Notes that a shard is to be removed, and returns whether it has to keep running for now.
    pub(crate) fn retire(&self, running: &RunningShard) -> bool {
        let elapsed = self.since.lock().entry(running.id).or_insert_with(Instant::now).elapsed();
        if has_log_to_archive(running) && elapsed < ARCHIVE_WAIT_MAX {
            self.archiver.notify_one();
            return true;
        }
        running.shard().fenced().is_some() && elapsed < REFUSING_TIME
    }

    pub(crate) fn retain(&self, is_retiring: impl Fn(&ShardId) -> bool) {
        self.since.lock().retain(|id, _| is_retiring(id));
    }
}

fn has_log_to_archive(running: &RunningShard) -> bool {
    running.group.is_archived() && running.group.status().is_leader
}

impl ControlPlane {
    /// Returns the signal on which the archiver should look for logs that are due.
    pub fn archiver_signal(&self) -> Arc<Notify> {
        Arc::clone(&self.shards.retiring.archiver)
    }

    /// Waits briefly until the archive has the whole logs of the removed shards that this node leads. Call it after reconciling.
    pub async fn wait_for_removed_logs(&self) {
        let (state, retiring) = (self.meta.state(), self.shards.retiring.since.lock().clone());
        // The others only move to another node.
        for (id, since) in retiring.into_iter().filter(|(id, _)| state.collection_of(*id).is_none()) {
            let is_pending = || self.replicas().running(id).is_some_and(|running| has_log_to_archive(&running));
            while since.elapsed() < REQUEST_WAIT_MAX && is_pending() {
                // The archiver skips a log of which it is still copying an earlier part.
                self.shards.retiring.archiver.notify_one();
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }
}
