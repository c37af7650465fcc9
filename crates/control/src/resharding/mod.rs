//! Changes the number of shards of a collection, or of one shard key, under reads and writes. `cluster::resharding` has the
//! phases, `shard::resharding` the entries in the shards' logs.
//!
//! The leader of each parent shard hands it off (`hand_off`): it copies the points to the children (`copy`), then the changes
//! since, fences the parent once all parents are ready, copies the last changes and reports. It writes to the children as a
//! client would.
//!
//! Invariants:
//! - No write is lost: the children have all that a parent acknowledged before it was fenced when they replace it. Later
//!   writes are refused by the parent and sent to the children, at most once for every point.
//! - A read from a fenced parent checks that the children had not replaced it when the read began.
//! - A parent is unfenced only by a node that knows that the resharding, or its round, was aborted.
//! - A child that does not answer cannot keep its parent fenced: the fence's time limit is watched by a separate task.

mod copy;
mod hand_off;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use quiver_cluster::{Collection, MetaCommand, Resharding, ReshardingCommand};
use quiver_model::ShardId;
use quiver_runtime::timing::{FENCED_FOR_FIRST, FENCED_FOR_MAX};
use quiver_shard::{self as shard, Fence, encode_copy_command};

use crate::{ControlPlane, RunningShard};
use copy::CopyRoom;
use hand_off::{HandOffEnd, hand_off};

/// How often a leader checks its parents.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How often it looks for a shard that was fenced late, while there is no resharding.
const LATE_FENCE_INTERVAL: Duration = Duration::from_secs(5);
/// Pause before a failed call is retried.
const RETRY_AFTER: Duration = Duration::from_millis(50);
/// Pause before a failed hand-off starts over: that costs a claim and a full copy.
const FAILED_PAUSE: Duration = Duration::from_secs(1);

impl ControlPlane {
    /// Starts the task that hands off the parents this node leads.
    pub(crate) fn spawn_resharding_tasks(self: &Arc<ControlPlane>) {
        let weak = Arc::downgrade(self);
        let (meta, shards) = (Arc::clone(&self.meta), Arc::clone(&self.shards));
        let (mut changes, room) = (meta.changes(), Arc::new(CopyRoom::new(&self.memory)));
        self.membership.spawn(async move {
            let mut busy: BTreeSet<ShardId> = BTreeSet::new();
            let mut tasks: FuturesUnordered<BoxFuture<'static, ShardId>> = FuturesUnordered::new();
            let mut pause = CHECK_INTERVAL;
            // When there was nothing to do. There may be thousands of shards to look at.
            let mut quiet_since: Option<Instant> = None;
            loop {
                tokio::select! {
                    Some(done) = tasks.next(), if !tasks.is_empty() => {
                        busy.remove(&done);
                    }
                    () = tokio::time::sleep(pause) => {}
                    changed = changes.changed() => if changed.is_err() { return },
                }
                // The common case: nothing is kept alive by this task.
                let is_resharding = meta.state().resharded().next().is_some();
                let was_quiet = quiet_since.is_some_and(|since| since.elapsed() < LATE_FENCE_INTERVAL);
                let is_fenced = |running: &Arc<RunningShard>| running.shard().fenced().is_some();
                if !is_resharding && (was_quiet || !shards.table().running.values().any(is_fenced)) {
                    if !was_quiet {
                        quiet_since = Some(Instant::now());
                    }
                    pause = LATE_FENCE_INTERVAL;
                    continue;
                }
                (pause, quiet_since) = (CHECK_INTERVAL, None);
                let Some(control) = weak.upgrade() else { return };
                for (shard, work) in control.hand_off_tasks(&room) {
                    if busy.insert(shard) {
                        tasks.push(work);
                    }
                }
            }
        });
    }

    /// The work for the shards that this node leads.
    fn hand_off_tasks(self: &Arc<ControlPlane>, room: &Arc<CopyRoom>) -> Vec<(ShardId, BoxFuture<'static, ShardId>)> {
        // Read in this order, so that the state is at least as new as the index.
        let known = self.meta_group.applied_index();
        let state = self.meta.state();
        let mut work: Vec<(ShardId, BoxFuture<'static, ShardId>)> = Vec::new();
        let reshardings = state.resharded().filter_map(|one| one.resharding.as_ref());
        let parents: BTreeSet<ShardId> = reshardings.flat_map(|one| one.parents.iter().copied()).collect();
        for running in self.shards.table().running.values() {
            let is_concerned = parents.contains(&running.id) || running.shard().fenced().is_some();
            if !is_concerned || !running.group.status().is_leader {
                continue;
            }
            let (id, running) = (running.id, Arc::clone(running));
            let Some(collection) = state.collection_of(id).filter(|one| one.shards.contains(&id)) else { continue };
            let resharding = collection.resharding.as_ref().filter(|one| one.parents.contains(&id));
            match (resharding, running.shard().fenced()) {
                (Some(one), _) if !one.handed_off.contains(&id) => {
                    let control = Arc::clone(self);
                    let (resharding, room) = (one.id, Arc::clone(room));
                    work.push((id, Box::pin(async move {
                        if let Err(why) = hand_off(&control, resharding, running, &room).await {
                            tracing::info!(shard = %id, %why, "resharding: stopped copying a shard");
                            let is_failure = matches!(why, HandOffEnd::Failed(_));
                            tokio::time::sleep(if is_failure { FAILED_PAUSE } else { RETRY_AFTER }).await;
                        }
                        id
                    })));
                }
                // The leader that handed it off may have failed, and with it the watch over the fence's time limit.
                (Some(one), Some(fenced)) if fenced == (Fence { resharding: one.id, round: one.round }) => {
                    let control = Arc::clone(self);
                    work.push((id, Box::pin(async move {
                        control.postpone_if_stuck(&running, fenced).await;
                        id
                    })));
                }
                (None, Some(fenced)) if state.offload_of(id) == Some(fenced.resharding) => {}
                // Its resharding or its offload was aborted: this node knows all later decisions.
                (None, Some(fenced)) if fenced.resharding <= known => work.push((id, Box::pin(async move {
                    let by = Fence { round: u32::MAX, ..fenced };
                    let open = encode_copy_command(&shard::CopyCommand::Unfence(by));
                    if let Err(error) = running.group.propose(open).await {
                        tracing::warn!(shard = %id, %error, "cannot unfence a shard, which still refuses writes; retrying");
                        tokio::time::sleep(RETRY_AFTER).await;
                    }
                    id
                }))),
                _ => {}
            }
        }
        work
    }

    /// Postpones the round, which unfences the parents, if the resharding makes no progress for too long.
    async fn postpone_if_stuck(&self, running: &RunningShard, fenced: Fence) {
        let Fence { resharding: id, round } = fenced;
        let (since, longest) = (Instant::now(), fenced_max(round));
        while since.elapsed() < longest {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let is_same = self.current_resharding(id).is_some_and(|(_, now)| now.round == round);
            if !is_same || !running.group.status().is_leader {
                return;
            }
        }
        // Refused if the round has ended. A failure is retried by the next check.
        let _ = self.change_meta(&MetaCommand::Reshard(ReshardingCommand::Postpone { id, round })).await;
    }

    /// The resharding of this id, while it goes on, and its collection.
    fn current_resharding(&self, id: u64) -> Option<(Arc<Collection>, Resharding)> {
        let state = self.meta.state();
        let found = state.resharded().find(|one| one.resharding.as_ref().is_some_and(|one| one.id == id));
        found.and_then(|one| Some((Arc::clone(one), one.resharding.clone()?)))
    }
}

/// How long parents may stay fenced in a round.
fn fenced_max(round: u32) -> Duration {
    FENCED_FOR_FIRST.saturating_mul(1 << round.min(8)).min(FENCED_FOR_MAX)
}
