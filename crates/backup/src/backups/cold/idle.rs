//! Finds the parts of collections that have been idle for long enough, and offloads them.
//!
//! The leader of a part's first shard does that. A node that is short of memory or disk space does not wait for the idle time, and offloads
//! the least recently used parts that it has a replica of. It keeps those that too few nodes have the room to wake again.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quiver_cluster::{COLD_DATA_FORMAT, Collection, PartKey};
use quiver_control::ACTIVE_SHARDS_MAX;
use quiver_model::ShardId;
use quiver_model::collection::CollectionName;
use quiver_runtime::task;
use tokio::sync::Semaphore;

use super::unavailable;
use crate::backups::blocking;
use crate::{Backups, EngineError, Error};

const TICK: Duration = Duration::from_secs(1);

/// The number of parts that a node offloads at once.
const AT_ONCE_MAX: usize = 4;

/// Even a node that is short of room keeps the parts that were used within this time.
const IDLE_MIN: Duration = Duration::from_secs(5);

/// A node that is short of room offloads this many parts per tick before their time. Their room is free only some seconds later.
const EARLY_MAX: usize = 4;

/// How long a part stays active after an attempt has failed.
const RETRY_AFTER: Duration = Duration::from_secs(30);

/// A part that is idle on this node.
struct Candidate {
    collection: String,
    key: PartKey,
    shards: Vec<ShardId>,
    idle: Duration,
    /// Its other replicas must have been idle for this long too.
    needed: Duration,
    is_early: bool,
}

/// Runs until the service is dropped or stopped. `default` is the idle time of collections that set none.
pub(in crate::backups) async fn offload_idle_shards(backups: Weak<Backups>, default: Duration) {
    let (turns, paused) =
        (Arc::new(Semaphore::new(AT_ONCE_MAX)), Arc::new(Mutex::new(BTreeMap::<ShardId, Instant>::new())));
    loop {
        tokio::time::sleep(TICK).await;
        let Some(backups) = backups.upgrade() else { return };
        backups.abort_abandoned_offloads().await;
        paused.lock().retain(|_, until| Instant::now() < *until);
        let candidates = backups.candidates(default, |first| paused.lock().contains_key(&first));
        // During a rolling upgrade, nothing is offloaded until the last node has been updated.
        let control = &backups.control;
        if candidates.is_empty() || control.check_data_format(COLD_DATA_FORMAT, "cold shards").await.is_err() {
            continue;
        }
        for candidate in candidates {
            let Ok(turn) = Arc::clone(&turns).acquire_owned().await else { return };
            let (backups, paused) = (Arc::clone(&backups), Arc::clone(&paused));
            task::spawn(async move {
                let Candidate { collection, key, shards, needed, .. } = candidate;
                if backups.control.idle_time(&shards).await >= needed
                    && let Err(error) = backups.offload_if_wakeable(&collection, &key, &shards).await
                    && !matches!(error, Error::Engine(EngineError::CollectionNotFound { .. }))
                {
                    tracing::warn!(collection, ?key, %error, "cannot offload idle shards; retrying later");
                    paused.lock().extend(shards.first().map(|first| (*first, Instant::now() + RETRY_AFTER)));
                }
                drop(turn);
            });
        }
    }
}

impl Backups {
    /// Offloads a part, unless that would make it unreadable.
    async fn offload_if_wakeable(&self, name: &str, key: &PartKey, shards: &[ShardId]) -> Result<bool, Error> {
        let (control, state) = (&self.control, self.control.state());
        let local: Vec<_> = shards.iter().filter_map(|shard| control.replicas().running(*shard)).collect();
        let stored: u64 =
            blocking(move || Ok(local.iter().filter_map(|one| one.shard().estimated_bytes().ok()).sum())).await?;
        let last = shards.iter().flat_map(|shard| state.images_of(*shard)).map(|image| image.size);
        // An image also has the indexes.
        let bytes = last.fold(stored + stored / 4, u64::max);
        let factor = shards.first().and_then(|first| Some(state.collection_of(*first)?.replication_factor(*first)));
        if !control.could_wake(factor.unwrap_or(1), bytes).await {
            return Err(unavailable("too few nodes have the disk space to wake them again"));
        }
        self.offload_part(name, key).await
    }

    /// Returns the parts that this node should offload, the least recently used first.
    fn candidates(&self, default: Duration, is_paused: impl Fn(ShardId) -> bool) -> Vec<Candidate> {
        let control = &self.control;
        let (state, replicas, is_short) = (control.state(), control.replicas(), control.is_short_of_room());
        let idle_time =
            |collection: &Collection| collection.config.offload_after_s().map_or(default, Duration::from_secs);
        let eligible = state.collections().filter(|one| !idle_time(one).is_zero() && one.resharding.is_none());
        let mut candidates = Vec::new();
        for collection in eligible.filter(|one| !CollectionName::is_restoring(&one.name)) {
            let is_crowded = collection.shards.len() > ACTIVE_SHARDS_MAX / 4 * 3;
            for (key, shards) in collection.parts() {
                // This is called for every replica at every tick, because that is when a use is noticed.
                let idle = control.local_idle_time(shards);
                let Some(first) = shards.first().filter(|first| idle < Duration::MAX && !is_paused(**first)) else {
                    continue;
                };
                let is_due = idle >= idle_time(collection);
                let needed =
                    if is_short || is_crowded { IDLE_MIN.min(idle_time(collection)) } else { idle_time(collection) };
                let leads = || replicas.running(*first).is_some_and(|running| running.group.status().is_leader);
                if idle >= needed && (is_short || leads()) && state.offload_of(*first).is_none() {
                    let (collection, shards) = (collection.name.clone(), shards.to_vec());
                    candidates.push(Candidate { collection, key, shards, idle, needed, is_early: !is_due });
                }
            }
        }
        candidates.sort_by_key(|candidate| std::cmp::Reverse(candidate.idle));
        let mut early = 0;
        candidates.retain(|candidate| {
            early += usize::from(candidate.is_early);
            !candidate.is_early || early <= EARLY_MAX
        });
        candidates
    }

    /// Aborts the attempts that nobody carries out any more, because their node has restarted or is gone.
    async fn abort_abandoned_offloads(&self) {
        let (control, Ok(archiving)) = (&self.control, self.archiving()) else { return };
        let state = control.state();
        for (id, offload) in state.offloads() {
            let is_abandoned = match offload.node == control.node_id() {
                true => !offload.shards.iter().any(|shard| archiving.offloading.lock().contains(shard)),
                false => !state.layout().nodes().get(&offload.node).is_some_and(|node| node.site.state.is_there()),
            };
            if is_abandoned {
                // The leaders remove the fences. After a failure, the next tick tries again.
                let _ = control.abort_offload(id, &[]).await;
            }
        }
    }
}
