//! A handle on one Raft group, with the same API on every replica, whether it leads or not.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{Either, select};
use openraft::async_runtime::WatchReceiver;
use openraft::error::{ClientWriteError, Fatal, LinearizableReadError, RaftError};
use openraft::impls::{BasicNode, ProgressResponder};
use openraft::metrics::{RaftMetrics, WaitError};
use openraft::raft::ReadPolicy;
use openraft::{ChangeMembers, Instant as _, Raft, RaftState};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, OwnedSemaphorePermit, RwLock, Semaphore, mpsc};

use crate::applier::{Applier, Progress};
use crate::ballots::Ballots;
use crate::client::{self, GroupHandle};
use crate::contacts::Contacts;
use crate::encoding::{Command, CommittedLeaderId, NodeId, Snapshot, Types, Vote};
use crate::flusher::Flusher;
use crate::heartbeats::Heartbeats;
use crate::leadership_transfer::LeadershipTransfer;
use crate::lease::WaitingRead;
use crate::operations::{CommandRequest, CommandResponse, InFlight, Lookup, OperationIds};
use crate::pacing::Pacing;
use crate::quiescence::Sleep;
use crate::runtime::{self, Instant};
#[cfg(test)]
use crate::simulation::{self, Mutant};
use crate::term::Term;
use crate::transport::{MessageKind, Peer, Transport};
use crate::wire::{self, Change};
use crate::{ProposeError, Proposed, StateMachine};
use quiver_model::ShardId;
use quiver_runtime::timing::{
    CATCH_UP_TIMEOUT, DISK_SPACE_TIMEOUT, LEADER_POLL_INTERVAL, PROPOSE_TIMEOUT, QUEUE_WAIT_MAX, READ_INDEX_TIMEOUT,
};
use quiver_storage::{LogDb, StorageError};

/// How often to check whether openraft has begun to install a snapshot, which it does at once.
const INSTALL_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A node may be made the leader if its disk has room for a snapshot with so many bytes: twice as many beyond the reserve. A leader
/// stays until it is down to the reserve, so leadership does not move to and fro.
const LEADER_ROOM_BYTES: u64 = 128 << 20;

/// A cheap handle on one group.
#[derive(Clone)]
pub struct Group {
    pub(crate) shard: ShardId,
    pub(crate) node_id: NodeId,
    pub(crate) raft: Raft<Types, Applier>,
    pub(crate) machine: Arc<dyn StateMachine>,
    pub(crate) logs: Arc<LogDb>,
    pub(crate) flusher: Arc<Flusher>,
    pub(crate) progress: Arc<Progress>,
    pub(crate) transport: Arc<dyn Transport>,
    /// This node is the only member, so no other can lead, and the group needs no timers. Cleared before a membership change, which
    /// only it can make.
    pub(crate) is_alone: Arc<AtomicBool>,
    /// Notified once `is_alone` is false.
    pub(crate) has_others: Arc<Notify>,
    pub(crate) sleep: Arc<Sleep>,
    pub(crate) pacing: Arc<Pacing>,
    pub(crate) heartbeats: Arc<Heartbeats>,
    pub(crate) transfer: Arc<LeadershipTransfer>,
    pub(crate) ballots: Arc<Ballots>,
    pub(crate) contacts: Weak<Contacts>,
    /// The leader has not confirmed yet that this node has a vote: the membership in its own log may be outdated.
    pub(crate) is_joining: Arc<AtomicBool>,
    /// When this node last heard from the leader it follows. Held briefly.
    pub(crate) last_leader_contact: Arc<Mutex<Option<Instant>>>,
    pub(crate) ids: Arc<OperationIds>,
    /// See [`crate::Node::enable_read_leases`].
    pub(crate) has_read_leases: Arc<AtomicBool>,
    /// The reads that will share the next request for the read index.
    pub(crate) waiting_reads: mpsc::Sender<WaitingRead>,
    /// One permit per proposal in flight.
    pub(crate) queue_entries: Arc<Semaphore>,
    /// One permit per byte of proposals in flight, of `queue_bytes_max` in all.
    pub(crate) queue_bytes: Arc<Semaphore>,
    pub(crate) queue_bytes_max: usize,
    /// One permit per byte of proposals that wait for the queue, of as many.
    pub(crate) waiting_bytes: Arc<Semaphore>,
    /// One permit per append request that is being written to the log.
    pub(crate) appends: Arc<Semaphore>,
    /// Read-locked while openraft handles an append, write-locked while it is handed a snapshot: see [`Group::install`].
    pub(crate) snapshot_handoff: Arc<RwLock<()>>,
    /// Held while a snapshot is being installed.
    pub(crate) installing: Arc<tokio::sync::Mutex<()>>,
    /// Upgraded and held while the group's storage is used.
    pub(crate) in_use: mpsc::WeakSender<()>,
    /// Has no permits, and is closed once the group has stopped.
    pub(crate) stopped: Arc<Semaphore>,
}

/// The state of a group on this node. Indexes are `None` in an empty log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupStatus {
    /// The group's shard.
    pub shard: ShardId,
    /// Raft's term.
    pub term: u64,
    /// The last entry in the log.
    pub last_log_index: Option<u64>,
    /// The last entry a majority has synced, as far as this replica knows.
    pub committed: Option<u64>,
    /// The last entry the state machine has applied.
    pub applied: Option<u64>,
    /// The state machine has flushed everything up to here.
    pub flushed: Option<u64>,
    /// Everything up to here has been purged from the log.
    pub purged: Option<u64>,
    /// This replica leads, and the group is running.
    pub is_leader: bool,
    /// Bytes of the entries in the log.
    pub log_bytes: u64,
}

/// The members of a group, as this replica knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupMembers {
    /// The leader, if it is known.
    pub leader: Option<u64>,
    /// Members with a vote, by node id.
    pub voters: BTreeMap<u64, Peer>,
    /// Members that replicate the log without a vote, by node id.
    pub learners: BTreeMap<u64, Peer>,
    /// On the leader: the last log index that each member is known to have.
    pub matched: BTreeMap<u64, u64>,
    /// On the leader: how long ago each other member last responded.
    pub heard: BTreeMap<u64, Duration>,
    /// During joint consensus: the new set of voters.
    pub next_voters: Option<BTreeSet<u64>>,
}

/// Where there is no room for a snapshot that a replica needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NoRoom {
    /// On the disk of its node.
    Disk,
    /// In the memory of its node.
    Memory,
    /// On the disk of the leader's node, where the snapshot is written first.
    LeadersDisk,
}

impl Group {
    /// The group's shard.
    pub fn shard(&self) -> ShardId {
        self.shard
    }

    /// Resolves when the command is committed and applied on the leader, to which it is sent if necessary. Waits some
    /// seconds for a leader; if the leader is lost meanwhile, the next one is asked for the outcome. Dropping the future does not
    /// withdraw the command.
    pub async fn propose(&self, command: Vec<u8>) -> Result<Proposed, ProposeError> {
        self.propose_shared(command.into()).await
    }

    /// Like [`Group::propose`], for a caller that keeps the command in order to retry it or to send it to other groups.
    pub async fn propose_shared(&self, command: Bytes) -> Result<Proposed, ProposeError> {
        if self.is_alone() {
            // It is never sent again, and only an archive has to know when it was sent.
            let id = self.progress.archived_end().map(|_| self.ids.next());
            return self.propose_here(Command { id, bytes: command }, None).await;
        }
        let request = CommandRequest { id: self.ids.next(), min_index: self.next_index(), command };
        // Boxed: the future is large, and this path is rare.
        Box::pin(client::propose(self, request)).await
    }

    /// Appends commands in order without waiting for each, so that they share syncs and are applied together. It takes commands from the
    /// front for as long as they are admitted, and returns their results. A group with other members takes none, because commands that
    /// are forwarded or sent again could overtake each other.
    pub async fn propose_in_order(&self, commands: Vec<Bytes>) -> Vec<Result<Proposed, ProposeError>> {
        let mut admitted = Vec::with_capacity(commands.len());
        for bytes in commands.into_iter().take_while(|_| self.is_alone()) {
            // It must not wait for room while it holds some.
            let Some(Ok(permits)) = self.admit(&bytes).now_or_never() else { break };
            admitted.push((Command { id: self.progress.archived_end().map(|_| self.ids.next()), bytes }, permits));
        }
        let (raft, stopped) = (self.raft.clone(), Arc::clone(&self.stopped));
        let task = runtime::spawn(async move {
            let mut appended = Vec::with_capacity(admitted.len());
            for (command, permits) in admitted {
                appended.push((append(&raft, &stopped, command, None).await, permits));
            }
            let mut results = Vec::with_capacity(appended.len());
            for (applied, _permits) in appended {
                results.push(applied.await);
            }
            results
        });
        match task.await {
            Ok(results) => results.into_iter().map(|result| result.map_err(|error| self.refused(error))).collect(),
            Err(error) => vec![Err(self.unknown(error))],
        }
    }

    /// A lower bound of the next entry's index.
    fn next_index(&self) -> u64 {
        self.raft.metrics().borrow_watched().last_applied.map_or(0, |applied| applied.index + 1)
    }

    /// Proposes a command that may have been sent before, unless it already was. [`ProposeError::NoLeader`] if this
    /// node does not lead. See [`crate::operations`]. `is_behind`: whether to apply backpressure.
    pub(crate) async fn propose_once(
        &self,
        request: CommandRequest,
        is_behind: impl Fn() -> bool,
    ) -> Result<CommandResponse, ProposeError> {
        let until = Instant::now() + PROPOSE_TIMEOUT;
        let claim = loop {
            let term = self.leader_term().await?;
            match self.progress.operations.look_up(&request) {
                Lookup::New(in_flight) => break (term, in_flight),
                Lookup::Applied(proposed) => return Ok(CommandResponse::Applied(proposed)),
                Lookup::Forgotten { from } => return Ok(CommandResponse::Forgotten { from }),
                Lookup::InFlight if Instant::now() < until => runtime::sleep(LEADER_POLL_INTERVAL).await,
                Lookup::InFlight => return Err(self.unknown("it is still in progress")),
            }
        };
        if is_behind() {
            return Err(ProposeError::Behind { shard: self.shard });
        }
        let command = Command { id: Some(request.id), bytes: request.command };
        self.propose_here(command, Some(claim)).await.map(CommandResponse::Applied)
    }

    /// Waits for the [`settled_term`].
    pub(crate) async fn leader_term(&self) -> Result<Term, ProposeError> {
        #[cfg(test)]
        if simulation::has(Mutant::ProposesEarly) {
            return Ok(self.term());
        }
        // Whoever asks needs a leader, and does not wait for this group's turn.
        self.wake_unless_asleep();
        self.check_leads()?;
        if let Some(term) = settled_term(&self.raft.metrics().borrow_watched()) {
            return Ok(term);
        }
        let is_over = |metrics: &RaftMetrics<Types>| !metrics.state.is_leader() || settled_term(metrics).is_some();
        let metrics =
            self.raft.wait(Some(READ_INDEX_TIMEOUT)).metrics(is_over, "an entry of the leader's own term").await;
        metrics.ok().and_then(|metrics| settled_term(&metrics)).ok_or_else(|| self.no_leader())
    }

    /// As [`Group::propose`] on the leader, [`ProposeError::NoLeader`] elsewhere. `claim`: the only term in which the
    /// command may be appended, and the guard that keeps it from being proposed twice.
    async fn propose_here(&self, command: Command, claim: Option<(Term, InFlight)>) -> Result<Proposed, ProposeError> {
        let permits = self.admit(&command.bytes).await?;
        let (raft, stopped) = (self.raft.clone(), Arc::clone(&self.stopped));
        // In its own task: if the caller goes away, the proposal continues and keeps its queue permits.
        let task = runtime::spawn(async move {
            let _in_flight = (permits, &claim);
            let applied = append(&raft, &stopped, command, claim.as_ref().map(|(term, _)| *term)).await;
            applied.await
        });
        match task.await {
            Ok(result) => result.map_err(|error| self.refused(error)),
            Err(error) => Err(self.unknown(error)),
        }
    }

    /// Returns the permits for the command's place in the queue, unless there is a reason to refuse it.
    async fn admit(&self, command: &[u8]) -> Result<[OwnedSemaphorePermit; 2], ProposeError> {
        self.check_writable(command)?;
        self.wake_to_lead().await;
        let entry_permit = Arc::clone(&self.queue_entries).try_acquire_owned().map_err(|_| self.queue_full())?;
        Ok([entry_permit, self.wait_for_room(command).await?])
    }

    /// After this returns, a local read sees every write that was acknowledged before the call.
    pub async fn read_barrier(&self) -> Result<(), ProposeError> {
        match self.barrier_index().await? {
            Some(index) => self.wait_applied(index).await,
            None => Ok(()),
        }
    }

    /// The log index that a replica must have applied so that a read there sees every write acknowledged before the call.
    /// `None`: this replica already has.
    ///
    /// Free for a lone voter: no other node can lead, [`Group::propose`] returns only after applying here, and the
    /// group was returned by [`crate::Node`] only after its recovery. So it only checks that this node still leads.
    /// Otherwise a round of heartbeats confirms the leader; concurrent reads share one.
    pub async fn barrier_index(&self) -> Result<Option<u64>, ProposeError> {
        if self.is_alone() {
            return self.check_leads().map(|()| None);
        }
        Box::pin(client::read_index(self)).await.map(Some)
    }

    /// After this returns, a local read sees the effect of the entry at `index`.
    pub async fn wait_applied(&self, index: u64) -> Result<(), ProposeError> {
        if !self.progress.has_matched() {
            let matched = async {
                while !self.progress.has_matched() && !self.is_stopped() {
                    runtime::sleep(LEADER_POLL_INTERVAL).await;
                }
            };
            if Box::pin(runtime::timeout(CATCH_UP_TIMEOUT, matched)).await.is_err() || !self.progress.has_matched() {
                return Err(self.unavailable("this replica has not been confirmed by its leader"));
            }
        }
        let applied = self.raft.wait(Some(CATCH_UP_TIMEOUT)).applied_index_at_least(Some(index), "a read").await;
        applied.map(|_| ()).map_err(|error| match error {
            WaitError::Timeout(..) => self.unavailable("this replica is behind its leader"),
            WaitError::ShuttingDown => self.unavailable("its Raft group has stopped"),
        })
    }

    /// The log index that a read must have applied to see every write acknowledged before the call; that entry is
    /// committed. [`ProposeError::NoLeader`] if this node does not lead.
    pub(crate) async fn read_index(&self) -> Result<u64, ProposeError> {
        // Otherwise it could be the index of a new leader's first entry, which is not committed yet and may be replaced.
        self.leader_term().await?;
        self.wake_to_lead().await;
        match runtime::timeout(READ_INDEX_TIMEOUT, self.raft.get_read_log_id(ReadPolicy::ReadIndex)).await {
            Ok(Ok((read_log_id, _))) => Ok(read_log_id.index()),
            Ok(Err(RaftError::Fatal(_))) => Err(self.unavailable("its Raft group has stopped")),
            Ok(Err(RaftError::APIError(
                LinearizableReadError::ForwardToLeader(_) | LinearizableReadError::QuorumNotEnough(_),
            )))
            | Err(_) => Err(self.no_leader()),
        }
    }

    /// Changes the members, through the leader. Resolves when the change is committed; a new learner may still be behind.
    pub async fn change(&self, change: Change) -> Result<(), ProposeError> {
        client::change(self, change).await
    }

    /// As [`Group::change`], but only if this node leads ([`ProposeError::NoLeader`]): a change that was planned from one
    /// leader's state must not be carried out by another.
    pub async fn change_if_leader(&self, change: Change) -> Result<(), ProposeError> {
        self.check_leads()?;
        // As soon as another node may have a vote, reads need a round of heartbeats.
        if self.is_alone.swap(false, Ordering::AcqRel) {
            self.raft.runtime_config().tick(true);
            self.has_others.notify_one();
        }
        let suspension = match change {
            Change::SetVoters(_) | Change::TransferLeader(_) => Some(self.progress.leases.suspend().await),
            Change::AddLearner(_) | Change::RemoveLearner(_) => None,
        };
        if suspension.as_ref().is_some_and(|suspension| suspension.has_waited) {
            // The caller may have checked that a quorum responds, which has to be true still.
            self.read_index().await?;
        }
        self.wake_to_lead().await;
        let changed = match change {
            Change::AddLearner(peer) => {
                let node = BasicNode::new(peer.address);
                self.unless_stopped(self.raft.add_learner(peer.id, node, false)).await
            }
            Change::SetVoters(voters) => self.unless_stopped(self.raft.change_membership(voters, false)).await,
            Change::RemoveLearner(id) => {
                let removal = ChangeMembers::RemoveNodes([id].into());
                self.unless_stopped(self.raft.change_membership(removal, false)).await
            }
            Change::TransferLeader(to) => return self.transfer_leadership(to).await,
        };
        let changed = changed.unwrap_or(Err(RaftError::Fatal(Fatal::Stopped)));
        changed.map(|_| ()).map_err(|error| self.refused(error))
    }

    /// The current state of the group on this node.
    pub fn status(&self) -> GroupStatus {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        GroupStatus {
            shard: self.shard,
            term: metrics.current_term.number(),
            last_log_index: metrics.last_log_index,
            committed: metrics.cluster_committed.map(|log_id| log_id.index),
            applied: metrics.last_applied.map(|log_id| log_id.index),
            flushed: metrics.snapshot.map(|log_id| log_id.index),
            purged: metrics.purged.map(|log_id| log_id.index),
            is_leader: metrics.running_state.is_ok() && metrics.state.is_leader(),
            log_bytes: self.logs.bounds(self.shard).bytes,
        }
    }

    pub(crate) fn term(&self) -> Term {
        self.raft.metrics().borrow_watched().current_term
    }

    /// The members of the group.
    pub fn members(&self) -> GroupMembers {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let voter_ids: Vec<NodeId> = membership.voter_ids().collect();
        let peer = |(id, node): (&NodeId, &BasicNode)| (*id, Peer { id: *id, address: node.addr.clone() });
        let (voters, learners) = membership.nodes().map(peer).partition(|(id, _)| voter_ids.contains(id));
        let matched = metrics.replication.iter().flatten();
        let joint = membership.get_joint_config();
        let heard = metrics.heartbeat.iter().flatten();
        let heard = heard.filter_map(|(id, at)| Some((*id, at.as_ref()?.elapsed())));
        let heard = match self.sleep.is_asleep() {
            true => self.with_contacts(|contacts| contacts.silences(membership.nodes().map(|(id, _)| *id))),
            false => heard.collect(),
        };
        GroupMembers {
            leader: metrics.current_leader,
            voters,
            learners,
            matched: matched.filter_map(|(id, log_id)| Some((*id, log_id.as_ref()?.index))).collect(),
            heard,
            next_voters: joint.split_first().and_then(|(_, rest)| rest.last()).cloned(),
        }
    }

    /// Returns the members as operators see them. A node that is being promoted counts as a learner, because the group needs a
    /// majority of its earlier voters until the change is complete.
    pub fn reported_members(&self) -> GroupMembers {
        let mut members = self.members();
        let metrics = self.raft.metrics();
        if let [earlier, _, ..] = &metrics.borrow_watched().membership_config.membership().get_joint_config()[..] {
            members.learners.extend(members.voters.extract_if(.., |id, _| !earlier.contains(id)));
        }
        members
    }

    /// On the leader: the nodes whose replicas get no snapshot for want of room.
    pub fn no_room(&self) -> BTreeMap<u64, NoRoom> {
        self.progress.no_room()
    }

    /// Whether the disk of this node has room for writes.
    pub fn has_room(&self) -> bool {
        self.logs.check_free_space().is_ok() && !self.progress.is_out_of_disk()
    }

    /// Whether another voter's node says that it has enough room to lead.
    pub async fn has_room_to_lead(&self, voter: u64) -> bool {
        let Some(peer) = self.members().voters.remove(&voter) else { return false };
        let Ok(body) = wire::encode(&LEADER_ROOM_BYTES) else { return false };
        client::ask::<()>(self, &peer, MessageKind::Room, body, DISK_SPACE_TIMEOUT).await.is_ok()
    }

    /// Whether this replica is a running voter. The state of a replica without a vote may be arbitrarily old.
    pub fn is_active_voter(&self) -> bool {
        if self.is_alone() {
            return !self.is_stopped();
        }
        !self.is_joining.load(Ordering::Acquire) && self.has_vote() && !self.is_stopped()
    }

    /// How long ago this node was last in contact with a majority: a follower through its leader, a leader with the
    /// others. `None`: never.
    pub fn last_quorum_contact(&self) -> Option<Duration> {
        if self.is_alone() {
            return Some(Duration::ZERO);
        }
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        match metrics.state.is_leader() {
            _ if self.sleep.is_asleep() => self.contact_asleep(&metrics),
            true => majority_silence(&metrics),
            false => self.leader_silence(),
        }
    }

    /// How long ago this node heard from the leader that it follows, or last followed. `None`: never.
    pub(crate) fn leader_silence(&self) -> Option<Duration> {
        self.last_leader_contact.lock().map(|at| at.elapsed())
    }

    /// The leader that this replica follows as a voter, and its term.
    pub(crate) fn followed_leader(&self) -> Option<(Peer, Term)> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let is_voter = metrics.membership_config.membership().voter_ids().any(|id| id == self.node_id);
        let leader = known_leader(&metrics).filter(|leader| is_voter && leader.id != self.node_id)?;
        Some((leader, metrics.current_term))
    }

    pub(crate) fn note_leader_contact(&self) {
        *self.last_leader_contact.lock() = Some(Instant::now());
    }

    /// Whether this node has a vote, according to its own log.
    pub(crate) fn has_vote(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().voter_ids().any(|id| id == self.node_id)
    }

    /// Returns whether [`Group::wait_applied`] would return at once.
    pub fn has_applied(&self, index: u64) -> bool {
        self.progress.has_matched() && self.applied_index() >= index
    }

    /// The index of the last entry applied here; 0 if there is none.
    pub fn applied_index(&self) -> u64 {
        self.progress.applied_index().unwrap_or(0)
    }

    /// Whether the group has ended, by an error or a shutdown. It does nothing until it is started again.
    pub fn is_stopped(&self) -> bool {
        let mut metrics = self.raft.metrics();
        let has_ended = metrics.borrow_and_update().running_state.is_err();
        // After a panic it reports no error, but its end of the channel is closed.
        has_ended || matches!(metrics.changed().now_or_never(), Some(Err(_)))
    }

    /// Replaces the state with a snapshot. Returns this node's vote.
    ///
    /// openraft drops the log that a snapshot covers as soon as it receives one. If earlier messages are still queued,
    /// such as another snapshot, it then tries to apply entries that are gone, and panics. So it is handed a snapshot
    /// only after it has answered all of them, and the next message only after the installation has begun.
    pub(crate) async fn install(&self, vote: Vote, snapshot: Snapshot) -> Result<Vote, Fatal<Types>> {
        let _installing = self.installing.lock().await;
        let exclusive = self.snapshot_handoff.write().await;
        let covered = snapshot.meta.last_log_id;
        let begun = async {
            let is_older = move |state: &RaftState<Types>| state.snapshot_meta.last_log_id < covered;
            while let Ok(true) = self.raft.with_raft_state(is_older).await {
                runtime::sleep(INSTALL_POLL_INTERVAL).await;
            }
        };
        let mut installed = pin!(self.raft.install_full_snapshot(vote, snapshot));
        let response = match select(installed.as_mut(), pin!(begun)).await {
            Either::Left((response, _)) => response,
            Either::Right(((), installed)) => {
                drop(exclusive);
                installed.await
            }
        };
        response.map(|response| response.vote)
    }

    /// Runs work that waits for openraft, and gives it up when the group has stopped. See [`answer`]: the work might otherwise never end,
    /// and its task would keep the node's databases open.
    pub(crate) async fn unless_stopped<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        answer(&self.stopped, work).await
    }

    /// Whether this node is the group's only member.
    pub fn is_alone(&self) -> bool {
        self.is_alone.load(Ordering::Acquire)
    }

    pub(crate) fn check_leads(&self) -> Result<(), ProposeError> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        match (&metrics.running_state, metrics.state.is_leader()) {
            (Ok(()), true) => Ok(()),
            (Ok(()), false) => Err(self.no_leader()),
            (Err(_), _) => Err(self.unavailable("its Raft group has stopped")),
        }
    }

    /// All reasons to refuse a proposal before it is appended.
    fn check_writable(&self, command: &[u8]) -> Result<(), ProposeError> {
        self.check_leads()?;
        if let Some(failure) = self.flusher.failure() {
            tracing::debug!(shard = %self.shard, error = %failure, "refusing a proposal after a failed sync");
            return Err(self.unavailable("its log could not be synced to disk; restart the node"));
        }
        let has_space = self.logs.check_free_space_for(|| self.machine.makes_room(command));
        has_space.map_err(|error| ProposeError::Storage(Arc::new(error)))?;
        if !self.machine.has_memory(Some(command)) {
            return Err(ProposeError::OutOfMemory { shard: self.shard });
        }
        self.machine.check_capacity(command).map_err(|why| ProposeError::Full { shard: self.shard, why })?;
        if self.progress.is_out_of_disk() {
            let path = self.logs.folder().to_owned();
            return Err(ProposeError::Storage(Arc::new(StorageError::OutOfDisk { path })));
        }
        Ok(())
    }

    /// Waits until the queue has room for a command, in the order of the calls: a few large commands fill it, and are no reason to
    /// refuse others. Once as many bytes wait as it has room for, the next command is refused at once. One that is larger than the
    /// queue has it for itself.
    async fn wait_for_room(&self, command: &[u8]) -> Result<OwnedSemaphorePermit, ProposeError> {
        let bytes = u32::try_from(command.len().min(self.queue_bytes_max)).unwrap_or(u32::MAX);
        // Fails while others wait, too.
        if let Ok(room) = Arc::clone(&self.queue_bytes).try_acquire_many_owned(bytes) {
            return Ok(room);
        }
        let _place = self.waiting_bytes.try_acquire_many(bytes).map_err(|_| self.queue_full())?;
        let waited = runtime::timeout(QUEUE_WAIT_MAX, Arc::clone(&self.queue_bytes).acquire_many_owned(bytes)).await;
        // Another node may lead by now, or the disk be full.
        self.check_writable(command)?;
        match waited {
            Ok(Ok(room)) => Ok(room),
            _ => Err(self.unavailable("its log makes no progress")),
        }
    }

    fn queue_full(&self) -> ProposeError {
        ProposeError::QueueFull { shard: self.shard }
    }

    fn refused(&self, error: RaftError<Types, ClientWriteError<Types>>) -> ProposeError {
        match error {
            RaftError::APIError(ClientWriteError::ForwardToLeader(_)) => self.no_leader(),
            RaftError::APIError(ClientWriteError::ChangeMembershipError(error)) => self.unavailable(error.to_string()),
            // The entry may be in the log, and another leader may still commit it.
            other => self.unknown(other),
        }
    }

    fn no_leader(&self) -> ProposeError {
        ProposeError::NoLeader { shard: self.shard }
    }

    pub(crate) fn unavailable(&self, why: impl Into<std::borrow::Cow<'static, str>>) -> ProposeError {
        ProposeError::Unavailable { shard: self.shard, why: why.into() }
    }

    fn unknown(&self, why: impl ToString) -> ProposeError {
        ProposeError::Unknown { shard: self.shard, why: why.to_string() }
    }
}

impl GroupHandle for Group {
    fn shard(&self) -> ShardId {
        self.shard
    }

    fn transport(&self) -> &dyn Transport {
        &*self.transport
    }

    async fn leader(&self) -> Result<Option<Peer>, ProposeError> {
        if self.is_stopped() {
            return Err(self.unavailable("its Raft group has stopped"));
        }
        Ok(known_leader(&self.raft.metrics().borrow_watched()))
    }

    fn voters(&self) -> Vec<Peer> {
        self.members().voters.into_values().collect()
    }

    fn own_replica(&self, leader: &Peer) -> Option<&Group> {
        (leader.id == self.node_id).then_some(self)
    }

    async fn wait_for_leader(&self, asked: Option<NodeId>) {
        self.wake_unless_asleep();
        let is_news =
            |metrics: &RaftMetrics<Types>| known_leader(metrics).is_some_and(|leader| Some(leader.id) != asked);
        // After the timeout the same leader is asked again.
        let _ = self.raft.wait(Some(LEADER_POLL_INTERVAL)).metrics(is_news, "a leader").await;
    }

    async fn wait_for_successor(&self, leader: NodeId) {
        while known_leader(&self.raft.metrics().borrow_watched()).is_none_or(|known| known.id == leader) {
            runtime::sleep(LEADER_POLL_INTERVAL).await;
        }
    }
}

/// Hands a command to openraft, which appends commands in the order of these calls. With a `term`, it is appended only in that term. The
/// returned future resolves when the command has been applied.
async fn append<'a>(
    raft: &Raft<Types, Applier>,
    stopped: &'a Semaphore,
    command: Command,
    term: Option<Term>,
) -> impl Future<Output = Result<Proposed, RaftError<Types, ClientWriteError<Types>>>> + use<'a> {
    let (responder, written) = ProgressResponder::complete_only();
    let mut write = raft.write(command).responder(responder);
    if let Some(term) = term {
        write = write.with_leader(CommittedLeaderId::new(term));
    }
    let sent = write.await;
    async move {
        sent?;
        let Some(Ok(written)) = answer(stopped, written).await else { return Err(RaftError::Fatal(Fatal::Stopped)) };
        let written = written.map_err(RaftError::APIError)?;
        Ok(Proposed { index: written.log_id.index, reply: written.data.0 })
    }
}

/// openraft's answer to a request. `None`: the group has stopped. What is sent at that moment may stay in openraft's channel, and is
/// then neither answered nor dropped.
async fn answer<T>(stopped: &Semaphore, request: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        answer = request => Some(answer),
        _ = stopped.acquire() => None,
    }
}

/// The term in which this node leads, once it has applied an entry of that term, and so all committed earlier entries.
pub(crate) fn settled_term(metrics: &RaftMetrics<Types>) -> Option<Term> {
    let applied_term = metrics.last_applied.map(|applied| applied.leader_id.term);
    metrics.state.is_leader().then_some(metrics.current_term).filter(|term| Some(*term) == applied_term)
}

/// How long ago a leader was last in contact with a majority. `None`: never.
pub(crate) fn majority_silence(metrics: &RaftMetrics<Types>) -> Option<Duration> {
    // openraft records acknowledgements of other nodes only.
    match metrics.membership_config.membership().voter_ids().eq([metrics.id]) {
        true => Some(Duration::ZERO),
        false => metrics.last_quorum_acked.map(|at| at.elapsed()),
    }
}

/// The leader, if its address is known: a follower may not have received the membership that lists it yet.
fn known_leader(metrics: &RaftMetrics<Types>) -> Option<Peer> {
    let id = metrics.current_leader?;
    let node = metrics.membership_config.membership().get_node(&id)?;
    Some(Peer { id, address: node.addr.clone() })
}
