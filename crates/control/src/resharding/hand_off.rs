//! Hands a parent shard off to its children: copies, fence, last changes, report.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quiver_cluster::{MetaChange, MetaCommand, Resharding, ReshardingCommand};
use quiver_model::ShardId;
use quiver_model::collection::Conversion;
use quiver_model::ids::SlotRange;
use quiver_raft::ProposeError;
use quiver_runtime::timing::{CHILD_TIMEOUT_MAX, CHILD_TIMEOUT_MIN};
use quiver_shard::{self as shard, Fence, Shard, encode_copy_command};
use quiver_storage::StorageError;

use super::copy::{Child, CopyRoom, blocking};
use super::{CHECK_INTERVAL, RETRY_AFTER, fenced_max};
use crate::{ControlPlane, RunningShard, slot_range};

/// A parent is ready once at most this many points changed during the last copy.
const FEW_CHANGES_MAX: usize = 1_000;
/// After this many copies of changes it is ready in any case: writes come faster than they are copied.
const CHANGE_COPIES_MAX: usize = 20;
/// It is not ready while more vectors of its children wait for their graphs: every search would scan them.
const FEW_UNLINKED_MAX: u64 = 2_000;
/// Unless their number has not fallen for so long.
const LINKING_STALLED_AFTER: Duration = Duration::from_secs(5);

/// Copies a parent that this node leads to its children, and hands it off once all parents are copied.
pub(super) async fn hand_off(
    control: &Arc<ControlPlane>,
    id: u64,
    running: Arc<RunningShard>,
    room: &Arc<CopyRoom>,
) -> Result<(), HandOffEnd> {
    let parent = running.id;
    // A deposed leader must not claim the parent.
    running.group.read_barrier().await.map_err(|error| HandOffEnd::Failed(error.to_string()))?;
    if !running.group.status().is_leader {
        return Err(HandOffEnd::Over);
    }
    let shard = running.shard();
    let claim = MetaCommand::Reshard(ReshardingCommand::Claim { id, parent });
    let claim = match control.change_meta(&claim).await {
        Ok((_, MetaChange::ReshardingClaimed(claim))) => claim,
        Ok(_) => return Err(HandOffEnd::Over),
        Err(error) => return Err(HandOffEnd::Failed(error.to_string())),
    };
    // Starts the children on their nodes.
    control.reconcile_all_nodes().await.map_err(|error| HandOffEnd::Failed(error.to_string()))?;
    let Some((collection, now)) = control.current_resharding(id) else { return Ok(()) };
    let share = slot_range(&running.place);
    let child = |shard: ShardId| {
        let place = collection.place(shard).filter(|place| place.key == running.place.key)?;
        Some(Child::new(shard, slot_range(&place))).filter(|child| child.range.overlaps(&share))
    };
    let children = now.children.iter().copied().filter_map(child).collect();
    let conversion = now.copy.map(|copy| Conversion::new(&collection.config, &copy.collection.config));
    let watched = Arc::clone(&shard);
    let watcher = blocking(move || Ok(watched.watch())).await?;
    let hand_off = HandOff {
        control: Arc::clone(control),
        id,
        share,
        children,
        room: Arc::clone(room),
        conversion: Arc::new(conversion.unwrap_or_default()),
        running,
        shard: Arc::clone(&shard),
        watcher,
        claim,
        round: Mutex::new(now.round),
        child_timeout: Mutex::new(CHILD_TIMEOUT_MIN),
    };
    // `run` may wait forever for a child once the resharding has ended.
    let outcome = tokio::select! {
        outcome = hand_off.run() => outcome,
        ended = hand_off.limit_fence() => Err(ended),
    };
    shard.unwatch(watcher);
    outcome
}

/// Why this leader does not hand off a parent any more.
#[derive(Debug, thiserror::Error)]
pub(super) enum HandOffEnd {
    #[error("the resharding has ended, or this node is no longer the shard's leader")]
    Over,
    #[error("another leader has taken over the copy")]
    Superseded,
    #[error("{0}")]
    Failed(String),
}

impl From<StorageError> for HandOffEnd {
    fn from(error: StorageError) -> HandOffEnd {
        HandOffEnd::Failed(error.to_string())
    }
}

/// A parent that this node hands off.
pub(super) struct HandOff {
    pub(super) control: Arc<ControlPlane>,
    pub(super) id: u64,
    pub(super) running: Arc<RunningShard>,
    /// The parent when this began; a snapshot received from another leader replaces it.
    pub(super) shard: Arc<Shard>,
    /// Its hash slots.
    pub(super) share: SlotRange,
    pub(super) children: Vec<Child>,
    pub(super) room: Arc<CopyRoom>,
    /// Of its vectors to those of the children.
    pub(super) conversion: Arc<Conversion>,
    pub(super) watcher: u64,
    /// Number of the claim under which this node copies and reports.
    pub(super) claim: u64,
    /// The round that the children have been attached for.
    pub(super) round: Mutex<u32>,
    /// How long a child may take to apply an entry.
    pub(super) child_timeout: Mutex<Duration>,
}

impl HandOff {
    async fn run(&self) -> Result<(), HandOffEnd> {
        let (parent, id) = (self.running.id, self.id);
        tracing::info!(shard = %parent, "resharding: copying a shard to the shards that replace it");
        let round = *self.round.lock();
        for child in &self.children {
            self.attach(child, round, None).await?;
        }
        self.copy_all().await?;
        let (mut copies, mut fewest_unlinked) = (0, (u64::MAX, Instant::now()));
        loop {
            let now = self.now()?;
            if now.handed_off.contains(&parent) {
                tokio::time::sleep(CHECK_INTERVAL).await;
                continue;
            }
            let (round, told) = (now.round, *self.round.lock());
            if round != told {
                // A new round unseals the children.
                for child in &self.children {
                    self.attach(child, round, Some(child.token.load(Ordering::Acquire))).await?;
                }
                *self.round.lock() = round;
                copies = 0;
            }
            let by = Fence { resharding: id, round };
            if now.is_fencing() && self.shard.fenced().is_none() {
                self.propose_to_parent(shard::CopyCommand::Fence(by)).await;
            }
            let is_fenced = now.is_fencing() && self.shard.fenced() == Some(by);
            let changed = self.shard.take_changed(self.watcher).ok_or(HandOffEnd::Superseded)?;
            let count = changed.len();
            self.copy(changed).await?;
            copies += 1;
            if is_fenced {
                for child in &self.children {
                    self.seal(child).await?;
                }
                self.report(ReshardingCommand::HandedOff { id, round, parent, claim: self.claim }).await?;
            } else if !now.ready.contains(&parent)
                && (count <= FEW_CHANGES_MAX || copies >= CHANGE_COPIES_MAX)
                && !self.are_children_linking(&mut fewest_unlinked)
            {
                self.report(ReshardingCommand::Ready { id, round, parent, claim: self.claim }).await?;
            } else if count <= FEW_CHANGES_MAX {
                let mut changes = self.control.meta.changes();
                let _ = tokio::time::timeout(CHECK_INTERVAL, changes.changed()).await;
            }
        }
    }

    /// Whether the children's replicas on this node are still building their graphs. `fewest` is the least number of unlinked
    /// vectors seen so far, and when.
    fn are_children_linking(&self, fewest: &mut (u64, Instant)) -> bool {
        let table = self.control.shards.table();
        let here = self.children.iter().filter_map(|child| table.running.get(&child.id));
        let linking = here.filter(|child| child.may_have_index_work());
        let unlinked: u64 = linking.map(|child| child.shard().status().tail_vector_count).sum();
        if unlinked < fewest.0 {
            *fewest = (unlinked, Instant::now());
        }
        unlinked > FEW_UNLINKED_MAX && fewest.1.elapsed() < LINKING_STALLED_AFTER
    }

    /// The resharding, while this node may hand off the parent.
    pub(super) fn now(&self) -> Result<Resharding, HandOffEnd> {
        let is_here = self.running.group.status().is_leader && Arc::ptr_eq(&self.shard, &self.running.shard());
        let is_open = self.control.gate.is_open();
        let now = self.control.current_resharding(self.id).filter(|_| is_here && is_open);
        let (_, now) = now.ok_or(HandOffEnd::Over)?;
        match now.claims.get(&self.running.id) == Some(&self.claim) {
            true => Ok(now),
            false => Err(HandOffEnd::Superseded),
        }
    }

    /// The error for a child that timed out. Doubles the timeout.
    pub(super) fn child_timed_out(&self, shard: ShardId) -> ProposeError {
        let mut child_timeout = self.child_timeout.lock();
        *child_timeout = child_timeout.saturating_mul(2).min(CHILD_TIMEOUT_MAX);
        ProposeError::Unknown { shard, why: "it did not respond in time".to_owned() }
    }

    /// Enforces the time limit of the fence until the hand-off ends. Runs beside [`HandOff::run`], which may be waiting for a
    /// child.
    async fn limit_fence(&self) -> HandOffEnd {
        let mut fenced_since: Option<(Fence, Instant)> = None;
        loop {
            let now = match self.now() {
                Ok(now) => now,
                Err(ended) => return ended,
            };
            self.unfence_stale(now.round).await;
            let by = Fence { resharding: self.id, round: now.round };
            fenced_since = match self.shard.fenced() {
                Some(fenced) if fenced == by => fenced_since.filter(|(of, _)| *of == by).or(Some((by, Instant::now()))),
                _ => None,
            };
            if fenced_since.is_some_and(|(_, since)| since.elapsed() >= fenced_max(now.round)) {
                let (collection, number) = self.running.names();
                tracing::warn!(
                    collection,
                    shard = number,
                    "resharding lags behind: fenced shards accept writes again, and its last step is retried"
                );
                if let Err(ended) = self.report(ReshardingCommand::Postpone { id: self.id, round: now.round }).await {
                    return ended;
                }
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    pub(super) async fn report(&self, command: ReshardingCommand) -> Result<(), HandOffEnd> {
        match self.control.change_meta(&MetaCommand::Reshard(command)).await {
            Ok((_, MetaChange::ReshardingChanged)) => Ok(()),
            Ok(_) => Err(HandOffEnd::Over),
            // The outcome may be unknown, or this node's state old: the next check of the state decides.
            Err(_) => {
                tokio::time::sleep(RETRY_AFTER).await;
                self.now().map(|_| ())
            }
        }
    }

    /// Unfences the parent if it was fenced for an earlier round or an aborted resharding. A fence of a later round, which this
    /// node may not know yet, stays.
    async fn unfence_stale(&self, round: u32) {
        let now = Fence { resharding: self.id, round };
        if let Some(fenced) = self.shard.fenced().filter(|fenced| *fenced < now) {
            self.propose_to_parent(shard::CopyCommand::Unfence(unfence_target(fenced, self.id))).await;
        }
    }

    /// Whether it was applied is seen in the parent's state.
    async fn propose_to_parent(&self, command: shard::CopyCommand) {
        if let Err(error) = self.running.group.propose(encode_copy_command(&command)).await {
            let (collection, number) = self.running.names();
            tracing::warn!(
                collection,
                shard = number,
                %error,
                "cannot fence or unfence a shard for a resharding; retrying"
            );
            tokio::time::sleep(RETRY_AFTER).await;
        }
    }
}

/// The fence to name when `fenced` is older than the present round of the resharding `id`.
fn unfence_target(fenced: Fence, id: u64) -> Fence {
    if fenced.resharding == id { fenced } else { Fence { round: u32::MAX, ..fenced } }
}
