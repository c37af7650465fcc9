//! All Raft groups of this process, and the log database and flusher they share.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use openraft::impls::BasicNode;
use openraft::{Config, Raft, SnapshotPolicy};
use parking_lot::Mutex;
use quiver_model::ShardId;
use quiver_runtime::timing::{ELECTION_TIMEOUT_MAX, ELECTION_TIMEOUT_MIN, HEARTBEAT_INTERVAL};
use quiver_storage::{LogDb, StorageError};
use tokio::sync::{Semaphore, mpsc};

use crate::applier::{Applier, Progress};
use crate::ballots::Ballots;
use crate::contacts::Contacts;
use crate::encoding::{LogId, NodeId, Types, decode_vote};
use crate::entry_memory::EntryMemory;
use crate::failover::replace_ended_leaders;
use crate::flusher::Flusher;
use crate::group::Group;
use crate::heartbeats::Heartbeats;
use crate::history::{self, History};
use crate::leadership_transfer::repeat_transfers;
use crate::lease::{WAITING_READS_MAX, WaitingRead, serve_waiting_reads};
use crate::log_store::{LogStore, io_error, last_log_id};
use crate::operations::OperationIds;
use crate::pacing::{Pacing, rest_when_idle};
use crate::peers::Peers;
use crate::purge::trigger_snapshots;
use crate::quiescence::Sleep;
use crate::remote::{LeaderHint, MemberList, RemoteGroup};
use crate::removed_replica::RemovedReplicaVote;
use crate::requests::AnswerError;
use crate::runtime::{self, JoinHandle};
use crate::term::Term;
use crate::transport::{NoPeers, Peer, Transport};
use crate::{StateMachine, joining, saved_operations};

/// Most entries in one append to the log, and so under one sync of a group.
const APPEND_ENTRIES_MAX: u64 = 1024;
/// Commits that may wait for the state machine. With more of them, a member answers no other one until it has applied some, which
/// takes minutes if a command changes millions of points.
const WAITING_COMMITS_MAX: u64 = 16 * 1024;

/// A new group is initialized by its first member. Each further one waits this much longer before it tries, too.
const INITIALIZE_STAGGER: Duration = Duration::from_millis(1_500);

/// Snapshots exported to disk at the same time, for all groups: each takes the disk space of a shard.
const EXPORTS_MAX: usize = 4;
/// Append requests that may wait for the disk per group: a leader sends one at a time, and retries after a timeout.
const APPENDS_MAX: usize = 4;

/// Name of the node id in `raftdb`.
const NODE_ID: &str = "node_id";
/// JSON has these ids, too, and clients in JavaScript have no larger integers.
const NODE_ID_MAX: NodeId = (1 << 53) - 1;
/// Folder inside that of `raftdb`, for snapshots being sent and received.
const SCRATCH_FOLDER: &str = "transfers";

/// Settings of all groups.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// Proposals per group that are in flight or wait for that; more are refused.
    pub queue_entries_max: usize,
    /// Bytes of proposals in flight per group. As many more wait for that, and further ones are refused. A larger proposal is in
    /// flight alone.
    pub queue_bytes_max: usize,
    /// Entries after which a group's state machine is flushed and its log purged. Bounds the replay of a restart.
    pub snapshot_entries: u64,
    /// The same limit in bytes of commands.
    pub snapshot_bytes: u64,
    /// Bytes of flushed entries that a group of several nodes keeps for followers that are behind: sending them is
    /// cheaper than sending a snapshot.
    pub log_kept_bytes: u64,
    /// Bytes of entries that this node keeps, of the groups that it leads, for an archive that lacks them. 0: there is none.
    pub archive_log_bytes: u64,
    /// How long a group may take to recover when it starts.
    pub start_timeout: Duration,
    /// A group of several nodes sleeps when nobody has needed it for this long.
    pub lingers_for: Duration,
    /// Groups that wait for so long at the same time. The others sleep as soon as they are idle.
    pub lingering_max: usize,
    /// Groups that work at the same time without a call that needs them: [`Group::in_turn`].
    pub turns_max: usize,
}

/// Why a group could not be started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The log or the state machine could not be read or written, or they contradict each other.
    #[error(transparent)]
    Storage(StorageError),
    /// A group of this shard is running already.
    #[error("shard {shard} is already open")]
    Running {
        /// The group's shard.
        shard: ShardId,
    },
    /// The group could not be opened, or did not recover in time.
    #[error("the Raft group of shard {shard} did not start: {what}")]
    Failed {
        /// The group's shard.
        shard: ShardId,
        /// What went wrong.
        what: String,
    },
}

/// What to do if this node has no log of the group.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Start {
    /// Initialize it with these voters, including this node; with this node alone if the list is empty.
    Initialize(Vec<Peer>),
    /// Stay empty until another node has initialized the group, or its leader makes this node a member.
    Wait,
    /// The same, for a node that may have been a member before: the first log entries it receives may contain an outdated
    /// membership that includes it.
    Join,
}

/// All Raft groups of this process.
pub struct Node {
    pub(crate) logs: Arc<LogDb>,
    settings: Settings,
    transport: Arc<dyn Transport>,
    /// For snapshots being sent and received.
    pub(crate) scratch: PathBuf,
    exports: Arc<Semaphore>,
    entry_memory: Arc<EntryMemory>,
    ids: Arc<OperationIds>,
    pub(crate) contacts: Arc<Contacts>,
    pacing: Arc<Pacing>,
    has_read_leases: Arc<AtomicBool>,
    /// See [`Node::diverged_shard`].
    pub(crate) diverged: OnceLock<ShardId>,
    state: Mutex<State>,
}

/// Held briefly, never across an await.
#[derive(Default)]
struct State {
    /// Started along with the first group.
    flusher: Option<Arc<Flusher>>,
    node_id: Option<NodeId>,
    groups: BTreeMap<ShardId, Running>,
    /// Groups that are being opened now.
    opening: BTreeSet<ShardId>,
}

/// Guard that keeps a group from being opened twice at the same time.
struct Reserved<'a> {
    state: &'a Mutex<State>,
    shard: ShardId,
}

impl<'a> Reserved<'a> {
    fn take(state: &'a Mutex<State>, shard: ShardId) -> Result<Reserved<'a>, StartError> {
        let mut locked = state.lock();
        if locked.groups.contains_key(&shard) || !locked.opening.insert(shard) {
            return Err(StartError::Running { shard });
        }
        drop(locked);
        Ok(Reserved { state, shard })
    }
}

impl Drop for Reserved<'_> {
    fn drop(&mut self) {
        self.state.lock().opening.remove(&self.shard);
    }
}

struct Running {
    group: Group,
    machine: Arc<dyn StateMachine>,
    /// Aborted when the group stops.
    tasks: Vec<JoinHandle<()>>,
    /// Closed when everything that used the group's storage has been dropped.
    released: mpsc::Receiver<()>,
}

impl Node {
    /// A node without groups over `logs`, and without peers.
    pub fn new(logs: Arc<LogDb>, settings: Settings) -> Node {
        Node::connected(logs, settings, Arc::new(NoPeers))
    }

    /// A node without groups over `logs`, with peers.
    pub fn connected(logs: Arc<LogDb>, settings: Settings, transport: Arc<dyn Transport>) -> Node {
        let scratch = logs.folder().join(SCRATCH_FOLDER);
        match std::fs::remove_dir_all(&scratch) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                let folder = scratch.display();
                tracing::warn!(%error, %folder, "cannot remove the files of interrupted snapshot transfers");
            }
            _ => {}
        }
        let ids = Arc::new(OperationIds::new());
        let exports = Arc::new(Semaphore::new(EXPORTS_MAX));
        let entry_memory = Arc::new(EntryMemory::new(Arc::downgrade(&logs), settings.queue_bytes_max));
        let contacts = Contacts::new(Arc::clone(&transport));
        let pacing = Arc::new(Pacing::new(&settings));
        let (has_read_leases, diverged, state) = Default::default();
        Node {
            logs,
            settings,
            transport,
            scratch,
            exports,
            entry_memory,
            ids,
            contacts,
            pacing,
            has_read_leases,
            diverged,
            state,
        }
    }

    /// Lets the groups of this node hold, grant and support read leases. These assume that the clocks of all nodes run at about the
    /// same rate.
    pub fn enable_read_leases(&self) {
        self.has_read_leases.store(true, Ordering::Relaxed);
    }

    /// Opens the group of `shard`, or creates it with this node as the lone voter. Returns a lone voter once it leads
    /// and has recovered, that is applied all committed entries; a group of several nodes at once, before it has found
    /// its leader.
    pub async fn start_group(&self, shard: ShardId, machine: Arc<dyn StateMachine>) -> Result<Group, StartError> {
        self.open_group(shard, machine, Start::Initialize(Vec::new())).await
    }

    /// Opens the group of `shard`, or initializes it with `founders` as its voters, this node among them. Every founder
    /// calls this with the same list, addresses included, and never after one of them has left the group: the caller
    /// has to know that from an up-to-date state. The first founder initializes the group at once, the others only if
    /// it has not.
    pub async fn bootstrap_group(
        &self,
        shard: ShardId,
        machine: Arc<dyn StateMachine>,
        founders: Vec<Peer>,
    ) -> Result<Group, StartError> {
        let rank = founders.iter().position(|peer| self.id().is_ok_and(|own| own == peer.id)).unwrap_or(0);
        if rank == 0 {
            return self.open_group(shard, machine, Start::Initialize(founders)).await;
        }
        let group = self.open_group(shard, machine, Start::Wait).await?;
        let raft = group.raft.clone();
        runtime::spawn(async move {
            runtime::sleep(INITIALIZE_STAGGER * u32::try_from(rank).unwrap_or(u32::MAX)).await;
            // Refused if the group is initialized already or has stopped; both are fine.
            let _ = raft.initialize(members(founders)).await;
        });
        Ok(group)
    }

    /// Opens the group of `shard`, or an empty replica that waits until the group's leader makes this node a member.
    pub async fn join_group(&self, shard: ShardId, machine: Arc<dyn StateMachine>) -> Result<Group, StartError> {
        self.open_group(shard, machine, Start::Join).await
    }

    async fn open_group(
        &self,
        shard: ShardId,
        machine: Arc<dyn StateMachine>,
        start: Start,
    ) -> Result<Group, StartError> {
        let failed = |what: String| StartError::Failed { shard, what };
        let _reserved = Reserved::take(&self.state, shard)?;
        let (node_id, flusher) = self.identity_and_flusher(shard)?;
        let (in_use, released) = mpsc::channel(1);
        if start == Start::Join {
            joining::begin(&self.logs, shard).map_err(StartError::Storage)?;
        }
        let is_joining = self.logs.node_entry(&joining::mark(shard)).map_err(StartError::Storage)?.is_some();
        let removed = RemovedReplicaVote::read(&self.logs, shard).map_err(StartError::Storage)?;
        let progress = Arc::new(Progress::new(self.settings.snapshot_entries, self.settings.snapshot_bytes));
        if self.settings.archive_log_bytes > 0 {
            progress.set_archived(0);
        }
        *progress.history.lock() = History::read(&self.logs, shard).map_err(StartError::Storage)?;
        let applier = Applier::new(machine.clone(), progress.clone(), in_use.clone())
            .map_err(|error| failed(error.to_string()))?;
        self.logs.check_begins(shard, applier.applied().map(|applied| applied.index)).map_err(StartError::Storage)?;
        saved_operations::restore(&self.logs, shard, applier.applied(), &progress.operations)
            .map_err(StartError::Storage)?;
        let vote = self.logs.vote(shard).map_err(StartError::Storage)?;
        // openraft reports a vote that cannot be decoded. Term 0 has no leader to whom a promise could have been made.
        if let Some(Ok(vote)) = vote.as_deref().map(decode_vote)
            && vote.leader_id.term > Term::ZERO
        {
            progress.leases.restore(vote.leader_id.term);
        }
        if let Some(applied) = applier.applied() {
            // A node that has applied entries has voted. If that vote is lost, it could vote twice.
            if vote.is_none() {
                let what = format!("shard {shard} has data but no vote: its Raft log is lost");
                return Err(StartError::Storage(self.logs.damaged(what)));
            }
            // With other voters, an entry may be applied before it is synced here: a majority has it, and sends it again.
            if applier.is_lone_voter(node_id) && !is_joining {
                self.logs.check_reaches(shard, applied.index).map_err(StartError::Storage)?;
            }
            self.drop_conflicting_tail(shard, applied).map_err(|error| failed(error.to_string()))?;
        }
        let (heartbeats, sleep) = (Arc::new(Heartbeats::default()), Arc::new(Sleep::default()));
        let ballots =
            Ballots::new((shard, node_id), self.transport.clone(), Arc::downgrade(&self.logs), progress.clone());
        let ballots = Arc::new(ballots);
        let peers = Peers {
            shard,
            ballots: Arc::clone(&ballots),
            heartbeats: Arc::clone(&heartbeats),
            sleep: Arc::clone(&sleep),
            transport: self.transport.clone(),
            machine: machine.clone(),
            progress: progress.clone(),
            in_use: in_use.downgrade(),
            scratch: self.scratch.clone(),
            reserve_bytes: self.logs.reserve_bytes(),
            exports: Arc::clone(&self.exports),
            memory: Arc::clone(&self.entry_memory),
        };
        let weak_in_use = in_use.downgrade();
        let log_store = LogStore {
            shard,
            logs: self.logs.clone(),
            flusher: flusher.clone(),
            memory: Arc::clone(&self.entry_memory),
            progress: progress.clone(),
            in_use,
        };
        let config = self.config(shard, is_joining).map_err(failed)?;
        let raft =
            Raft::new(node_id, config, peers, log_store, applier).await.map_err(|error| failed(error.to_string()))?;
        heartbeats.set_metrics(raft.metrics());
        ballots.metrics.get_or_init(|| raft.metrics());
        let is_alone = Arc::new(AtomicBool::new(false));
        let (waiting_reads, read_queue) = mpsc::channel(WAITING_READS_MAX);
        let group = Group {
            shard,
            node_id,
            raft: raft.clone(),
            machine: machine.clone(),
            logs: self.logs.clone(),
            flusher,
            progress: progress.clone(),
            transport: self.transport.clone(),
            is_alone: is_alone.clone(),
            has_others: Arc::default(),
            transfer: Arc::default(),
            sleep,
            pacing: Arc::clone(&self.pacing),
            heartbeats,
            ballots,
            contacts: Arc::downgrade(&self.contacts),
            is_joining: Arc::new(AtomicBool::new(is_joining)),
            last_leader_contact: Arc::default(),
            ids: Arc::clone(&self.ids),
            has_read_leases: Arc::clone(&self.has_read_leases),
            waiting_reads,
            queue_entries: Arc::new(Semaphore::new(self.settings.queue_entries_max)),
            queue_bytes: Arc::new(Semaphore::new(self.settings.queue_bytes_max)),
            queue_bytes_max: self.settings.queue_bytes_max,
            waiting_bytes: Arc::new(Semaphore::new(self.settings.queue_bytes_max)),
            appends: Arc::new(Semaphore::new(APPENDS_MAX)),
            snapshot_handoff: Arc::default(),
            installing: Arc::default(),
            in_use: weak_in_use,
            stopped: Arc::new(Semaphore::new(0)),
        };
        let mut tasks = vec![
            runtime::spawn(trigger_snapshots(group.clone(), self.settings)),
            runtime::spawn(supervise(group.clone(), read_queue)),
            runtime::spawn(history::keep_saved(group.clone())),
        ];
        if is_joining {
            let removed = removed.and_then(|removed| removed.last);
            tasks.push(runtime::spawn(joining::stand_for_election(group.clone(), removed)));
        }
        let running = Running { group: group.clone(), machine, tasks, released };
        match initialize(&group, start, is_joining, self.settings.start_timeout).await {
            Ok(true) if group.members().learners.is_empty() => {
                // It has nobody to send heartbeats to, or to miss them from.
                raft.runtime_config().tick(false);
                is_alone.store(true, Ordering::Release);
            }
            Ok(_) => group.has_others.notify_one(),
            Err(what) => {
                running.stop().await;
                return Err(failed(what));
            }
        }
        self.state.lock().groups.insert(shard, running);
        Ok(group)
    }

    /// Removes entries from the end of the log that conflict with the applied state. A new leader's entries, which a
    /// majority had, may have been applied before they were synced here; after a power failure the log has the old ones
    /// again, and openraft would refuse to start.
    fn drop_conflicting_tail(&self, shard: ShardId, applied: LogId) -> io::Result<()> {
        let last = last_log_id(&self.logs, shard)?;
        if last.is_none_or(|last| last >= applied || last.index < applied.index) {
            return Ok(());
        }
        tracing::warn!(
            %shard,
            from = applied.index,
            "removing outdated log entries after a crash; the leader sends the current ones",
        );
        self.logs.truncate_from(shard, applied.index).and_then(|()| self.logs.sync()).map_err(io_error)
    }

    /// A client of the group of `shard`, which runs on other nodes.
    pub fn remote_group(&self, shard: ShardId, members: MemberList, hint: LeaderHint) -> RemoteGroup {
        RemoteGroup::new(shard, self.transport.clone(), members, hint, Arc::clone(&self.ids))
    }

    /// The group, if it runs here.
    pub(crate) fn group(&self, shard: ShardId) -> Result<Group, AnswerError> {
        let state = self.state.lock();
        state.groups.get(&shard).map(|running| running.group.clone()).ok_or(AnswerError::NoGroup { shard })
    }

    /// Stops the group, if it is running, and keeps its log: it can be started again.
    pub async fn stop_group(&self, shard: ShardId) {
        let running = self.state.lock().groups.remove(&shard);
        if let Some(running) = running {
            self.contacts.note_ended(&running.group);
            running.stop().await;
        }
    }

    /// The error of a failed log sync, after which nothing is acknowledged until the logs are reopened. `None` while
    /// the disk is too full to reopen them.
    pub fn sync_failure(&self) -> Option<StorageError> {
        let failure = StorageError::clone(self.state.lock().flusher.as_ref()?.failure()?);
        let is_disk_full = matches!(failure, StorageError::OutOfDisk { .. }) && self.logs.check_free_space().is_err();
        (!is_disk_full).then_some(failure)
    }

    /// Makes the next sync fail like on a broken disk.
    #[cfg(any(test, feature = "testing"))]
    pub fn fail_next_sync(&self) {
        self.logs.fail_next_sync();
    }

    /// Stops the group and removes its log. The caller removes the state machine's own storage.
    pub async fn remove_group(&self, shard: ShardId) -> Result<(), StorageError> {
        let running = self.state.lock().groups.remove(&shard);
        if let Some(running) = running {
            running.machine.give_up();
            // The others remove theirs, too, or have another leader.
            running.stop().await;
        }
        let logs = self.logs.clone();
        let remove = move || {
            RemovedReplicaVote::save(&logs, shard)?;
            logs.remove(shard)?;
            logs.remove_node_entries([joining::mark(shard), history::entry(shard)])?;
            saved_operations::remove(&logs, shard)?;
            // Durable before the state is removed: a leftover log would be mistaken for the continuation of a state.
            logs.sync()
        };
        run_blocking(&self.logs, remove).await
    }

    /// The shards whose groups were removed here, and whose last votes are kept: for a new replica, and for a state whose removal is
    /// lost in a crash.
    pub fn removed_groups(&self) -> Result<Vec<ShardId>, StorageError> {
        RemovedReplicaVote::shards(&self.logs)
    }

    /// Forgets the last votes of removed groups. None of them may ever run again, on any node, and no crash may bring back a state of
    /// theirs here.
    pub fn forget_groups(&self, shards: &[ShardId]) -> Result<(), StorageError> {
        RemovedReplicaVote::forget(&self.logs, shards)
    }

    /// Stops every group and flushes its state machine. Returns the first error after trying all of them.
    pub async fn shutdown(&self) -> Result<(), StorageError> {
        let groups = std::mem::take(&mut self.state.lock().groups);
        let stops = groups.into_iter().map(|(shard, running)| async move {
            let (machine, operations) = (running.machine.clone(), running.group.progress.operations.clone());
            self.contacts.note_ended(&running.group);
            running.stop().await;
            let logs = self.logs.clone();
            let save = move || {
                if let Err(error) = saved_operations::save(&logs, shard, &operations) {
                    tracing::debug!(%shard, %error, "cannot save the outcomes of the last writes for their senders");
                }
                machine.flush()
            };
            run_blocking(&self.logs, save).await
        });
        let outcome = futures::future::join_all(stops).await.into_iter().collect();
        self.state.lock().flusher = None;
        outcome
    }

    /// This node's id.
    pub fn id(&self) -> Result<u64, StartError> {
        self.id_of(&mut self.state.lock())
    }

    fn id_of(&self, state: &mut State) -> Result<NodeId, StartError> {
        match state.node_id {
            Some(node_id) => Ok(node_id),
            None => Ok(*state.node_id.insert(node_id(&self.logs).map_err(StartError::Storage)?)),
        }
    }

    fn identity_and_flusher(&self, shard: ShardId) -> Result<(NodeId, Arc<Flusher>), StartError> {
        let mut state = self.state.lock();
        let flusher = match &state.flusher {
            Some(flusher) => flusher.clone(),
            None => {
                let flusher = Flusher::start(self.logs.clone())
                    .map_err(|error| StartError::Failed { shard, what: error.to_string() })?;
                state.flusher.insert(Arc::new(flusher)).clone()
            }
        };
        Ok((self.id_of(&mut state)?, flusher))
    }

    fn config(&self, shard: ShardId, is_joining: bool) -> Result<Arc<Config>, String> {
        let ms = |time: Duration| time.as_millis() as u64;
        let config = Config {
            enable_elect: !is_joining,
            cluster_name: format!("shard {shard}"),
            heartbeat_interval: ms(HEARTBEAT_INTERVAL),
            heartbeat_min_interval: Some(0),
            election_timeout_min: ms(ELECTION_TIMEOUT_MIN),
            election_timeout_max: ms(ELECTION_TIMEOUT_MAX),
            enable_pre_vote: Some(true),
            backoff: format!("50ms 100ms ..{}ms", ms(HEARTBEAT_INTERVAL)),
            // The stored state may be older than what was served before a crash. A new term commits the whole log before
            // anything is served.
            enable_leader_restore: Some(false),
            // A follower whose disk has gone back in time is sent the entries again.
            allow_log_reversion: Some(true),
            snapshot_policy: SnapshotPolicy::Never,
            // `purgeable` decides how much of the log to keep.
            max_in_snapshot_log_to_keep: u64::MAX,
            // Each chunk of a transfer has a timeout; the whole transfer has none.
            install_snapshot_timeout: 24 * 3_600_000,
            max_append_entries: Some(APPEND_ENTRIES_MAX),
            api_batch_capacity: APPEND_ENTRIES_MAX,
            api_channel_size: Some(self.settings.queue_entries_max as u64 + 64),
            state_machine_channel_size: Some(WAITING_COMMITS_MAX),
            // Times that nobody reads; 150 KB per group by default.
            log_stage_capacity: Some(1),
            ..Config::default()
        };
        config.validate().map(Arc::new).map_err(|error| error.to_string())
    }
}

impl Running {
    /// Returns once the group no longer uses its storage.
    async fn stop(mut self) {
        self.group.progress.stop();
        self.group.progress.leases.stop();
        self.group.with_contacts(|contacts| contacts.remove(self.group.shard));
        self.tasks.iter().for_each(JoinHandle::abort);
        if let Err(error) = self.group.raft.shutdown().await {
            tracing::error!(shard = %self.group.shard, %error, "the Raft group's task failed during shutdown");
        }
        while self.released.recv().await.is_some() {}
        history::save(&self.group);
        self.group.stopped.close();
    }
}

/// Watches the leader and the timers of a group and serves its reads, once it has several members. Runs until it is aborted.
async fn supervise(group: Group, read_queue: mpsc::Receiver<WaitingRead>) {
    group.has_others.notified().await;
    // Boxed: lone voters need no memory for it.
    Box::pin(futures::future::join4(
        replace_ended_leaders(&group),
        repeat_transfers(&group),
        rest_when_idle(&group),
        serve_waiting_reads(&group, read_queue),
    ))
    .await;
}

fn members(founders: Vec<Peer>) -> BTreeMap<NodeId, BasicNode> {
    founders.into_iter().map(|peer| (peer.id, BasicNode::new(peer.address))).collect()
}

/// Initializes the group if necessary. Returns whether this node is its lone voter; then it leads and has recovered.
async fn initialize(group: &Group, start: Start, is_joining: bool, timeout: Duration) -> Result<bool, String> {
    let (raft, node_id) = (&group.raft, group.node_id);
    let is_initialized = raft.is_initialized().await.map_err(|error| error.to_string())?;
    let is_lone_voter = match (is_initialized, start) {
        (false, Start::Wait | Start::Join) => false,
        (true, _) if is_joining => false,
        (false, Start::Initialize(founders)) => {
            let mut members = members(founders);
            members.entry(node_id).or_default();
            let is_lone_voter = members.len() == 1;
            raft.initialize(members).await.map_err(|error| error.to_string())?;
            is_lone_voter
        }
        (true, _) => {
            let lone_voter = move |state: &openraft::RaftState<Types>| {
                state.membership_state.effective().membership().voter_ids().eq([node_id])
            };
            let is_lone_voter = raft.with_raft_state(lone_voter).await.map_err(|error| error.to_string())?;
            if is_lone_voter {
                group.progress.leases.forget_promise();
                // No need to wait for the election timeout.
                raft.trigger().elect(false).await.map_err(|error| error.to_string())?;
            }
            is_lone_voter
        }
    };
    if is_lone_voter {
        raft.wait_for_recovery(Some(timeout)).await.map_err(|error| error.to_string())?;
    }
    Ok(is_lone_voter)
}

/// The id of the node that `logs` belong to: chosen at random at the first start, then never changed.
pub fn node_id(logs: &LogDb) -> Result<NodeId, StorageError> {
    if let Some(stored) = logs.node_entry(NODE_ID)? {
        return match stored.try_into() {
            Ok(bytes) => Ok(NodeId::from_le_bytes(bytes)),
            Err(_) => Err(logs.damaged("the stored node id does not have 8 bytes".to_owned())),
        };
    }
    // 0 means "none".
    let node_id = runtime::random() % NODE_ID_MAX + 1;
    logs.put_node_entry(NODE_ID, &node_id.to_le_bytes())?;
    logs.sync()?;
    Ok(node_id)
}

/// Runs `work` on a thread that may block.
pub(crate) async fn run_blocking(
    logs: &LogDb,
    work: impl FnOnce() -> Result<(), StorageError> + Send + 'static,
) -> Result<(), StorageError> {
    match runtime::spawn_blocking(work).await {
        Ok(outcome) => outcome,
        Err(error) => Err(StorageError::Failed { path: logs.folder().to_owned(), what: error.to_string() }),
    }
}
