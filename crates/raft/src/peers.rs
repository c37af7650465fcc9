//! Implements openraft's network traits on top of the node's [`Transport`].

use std::future::Future;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use openraft::error::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::impls::BasicNode;
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use quiver_model::ShardId;
use quiver_runtime::timing::{APPEND_TIMEOUT, DISK_SPACE_TIMEOUT, VOTE_RETRY_INTERVAL, transfer_time};
use quiver_storage::{StorageError, free_bytes};
use serde::de::DeserializeOwned;
use tokio::sync::{Semaphore, mpsc};

use crate::applier::{Progress, SnapshotData};
use crate::ballots::Ballots;
use crate::encoding::{self, EncodedEntry, Entry, LogId, NodeId, Snapshot, SnapshotMeta, Types, Vote};
use crate::entry_memory::{EntryMemory, large_bytes};
use crate::group::NoRoom;
use crate::heartbeats::Heartbeats;
use crate::lease::{Horizon, notify_holders};
use crate::log_store::LARGE_BYTES;
use crate::quiescence::{Sleep, State};
use crate::runtime::{self, Instant};
use crate::transport::{Message, MessageKind, Peer, SnapshotFiles, Transport, TransportError};
use crate::wire::{self, Answer};
use crate::{ProposeError, StateMachine};

/// The largest [`Link::slowness`]: entries of 16 MiB then have a quarter of an hour.
const SLOWNESS_MAX: u32 = 64;

/// How long the size of an exported snapshot is taken for that of the next one: points may be deleted meanwhile.
const SNAPSHOT_SIZE_TTL: Duration = Duration::from_secs(3_600);

/// How often a group that sleeps tries to send entries to an absent member. It wakes when the member's node is back, but one of an
/// earlier version does not say so.
const RETRY_ASLEEP: Duration = Duration::from_secs(60);

/// Creates the links to the other replicas of a group.
pub(crate) struct Peers {
    pub(crate) shard: ShardId,
    pub(crate) heartbeats: Arc<Heartbeats>,
    pub(crate) ballots: Arc<Ballots>,
    pub(crate) sleep: Arc<Sleep>,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) machine: Arc<dyn StateMachine>,
    pub(crate) progress: Arc<Progress>,
    /// Upgraded and held while the group's storage is used.
    pub(crate) in_use: mpsc::WeakSender<()>,
    /// The folder for exported snapshots while they are being sent.
    pub(crate) scratch: PathBuf,
    /// Bytes of its device that should stay free.
    pub(crate) reserve_bytes: u64,
    /// One permit per exported snapshot on disk, for all groups of the node.
    pub(crate) exports: Arc<Semaphore>,
    pub(crate) memory: Arc<EntryMemory>,
}

/// A connection from this node's replica to one other replica.
pub(crate) struct Link {
    shard: ShardId,
    heartbeats: Arc<Heartbeats>,
    ballots: Arc<Ballots>,
    sleep: Arc<Sleep>,
    to: Peer,
    /// Carries heartbeats only.
    is_heartbeat: bool,
    /// The log says that the other replica has lost entries.
    has_reported_loss: bool,
    /// How many times longer than usual entries may be on their way. Doubled when that was too short, as they are sent again as a
    /// whole: otherwise a large one would never arrive over a slow network.
    slowness: u32,
    /// The last message was refused, or not answered.
    has_failed: bool,
    /// The size in bytes of the last snapshot for the other replica, and when it was exported.
    last_snapshot: Option<(u64, Instant)>,
    /// How many bytes of a snapshot the disk of this node had room for, and when: the next one needs more.
    cut_short: Option<(u64, Instant)>,
    transport: Arc<dyn Transport>,
    machine: Arc<dyn StateMachine>,
    progress: Arc<Progress>,
    in_use: mpsc::WeakSender<()>,
    scratch: PathBuf,
    reserve_bytes: u64,
    exports: Arc<Semaphore>,
    memory: Arc<EntryMemory>,
}

impl Peers {
    fn link(&self, target: NodeId, node: &BasicNode, is_heartbeat: bool) -> Link {
        Link {
            shard: self.shard,
            heartbeats: Arc::clone(&self.heartbeats),
            ballots: Arc::clone(&self.ballots),
            sleep: Arc::clone(&self.sleep),
            to: Peer { id: target, address: node.addr.clone() },
            is_heartbeat,

            has_reported_loss: false,
            slowness: 1,
            has_failed: false,
            last_snapshot: None,
            cut_short: None,
            transport: Arc::clone(&self.transport),
            machine: Arc::clone(&self.machine),
            progress: Arc::clone(&self.progress),
            in_use: self.in_use.clone(),
            scratch: self.scratch.clone(),
            reserve_bytes: self.reserve_bytes,
            exports: Arc::clone(&self.exports),
            memory: Arc::clone(&self.memory),
        }
    }
}

impl RaftNetworkFactory<Types> for Peers {
    type Network = Link;

    async fn new_client(&mut self, target: NodeId, node: &BasicNode) -> Link {
        // What is known may be of an earlier time as a member, or as the leader.
        self.progress.note_room(target, None);
        self.link(target, node, false)
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, node: &BasicNode) -> Link {
        self.link(target, node, true)
    }
}

/// Whether the size of a snapshot still says something about the next one.
fn is_recent((_, at): &(u64, Instant)) -> bool {
    Instant::now() - *at < SNAPSHOT_SIZE_TTL
}

fn unreachable(error: impl ToString) -> Unreachable<Types> {
    Unreachable::from_string(error)
}

/// Encodes an append, on a blocking thread if it is large. Its commands are shared with that thread.
async fn encode_entries(append: &wire::Append) -> io::Result<Vec<u8>> {
    let sizes = append.entries.iter().map(|entry| EncodedEntry::new(entry).map(|encoded| encoded.size_bytes()));
    if sizes.sum::<io::Result<usize>>()? <= LARGE_BYTES {
        return wire::encode_append(append);
    }
    let append = append.clone();
    let encoded = runtime::spawn_blocking(move || wire::encode_append(&append)).await;
    encoded.map_err(|error| io::Error::other(error.to_string()))?
}

impl Link {
    async fn ask<T: DeserializeOwned>(
        &self,
        kind: MessageKind,
        body: io::Result<Vec<u8>>,
        within: Duration,
    ) -> Result<T, RPCError<Types>> {
        let body = body.map_err(unreachable)?;
        let message = Message { shard: self.shard, kind, body };
        let answer = self.transport.ask(&self.to, message, within).await.map_err(unreachable)?;
        Ok(wire::decode(&answer).map_err(unreachable)?)
    }

    /// Returns the vote that openraft should see when a request with the vote `sent` was rejected.
    ///
    /// A replica that has gone back in time can meet a vote for itself from an election that it has forgotten. openraft would adopt that vote
    /// without stepping down, so it is shown as a vote for the other replica.
    fn disown(&self, sent: Vote, received: Vote) -> Vote {
        let (sent, named) = (sent.leader_id, received.leader_id);
        match named.voted_for == sent.voted_for && named.term != sent.term {
            true => Vote::new(named.term, self.to.id),
            false => received,
        }
    }

    /// Sends entries, as soon as the other replica responds and there is memory for that.
    async fn send_entries(
        &mut self,
        mut rpc: AppendEntriesRequest<Types>,
    ) -> Result<AppendEntriesResponse<Types>, RPCError<Types>> {
        let has_entries = !rpc.entries.is_empty();
        let Some(bytes) = large_bytes(&rpc.entries) else {
            return match self.wait_for_replica(&rpc, has_entries).await? {
                Some(refusal) => Ok(refusal),
                None => self.send_now(&rpc).await,
            };
        };
        let allowance = self.memory.sending_to(self.to.id);
        if !self.has_failed
            && let Some(_share) = allowance.try_take(bytes)
        {
            return self.send_now(&rpc).await;
        }
        let ids: Vec<LogId> = rpc.entries.drain(..).map(|entry| entry.log_id).collect();
        if let Some(refusal) = self.wait_for_replica(&rpc, has_entries).await? {
            return Ok(refusal);
        }
        let _share = allowance.take(bytes).await.map_err(unreachable)?;
        rpc.entries = self.read_again(&ids).await.map_err(unreachable)?;
        self.send_now(&rpc).await
    }

    /// After a failure, waits until entries are worth sending. Returns the response of the other replica if it would not take them.
    async fn wait_for_replica(
        &self,
        rpc: &AppendEntriesRequest<Types>,
        has_entries: bool,
    ) -> Result<Option<AppendEntriesResponse<Types>>, RPCError<Types>> {
        if self.has_failed {
            // openraft tries again several times a second, also while its timers stand still.
            let _ = runtime::timeout(RETRY_ASLEEP, self.sleep.until(|state| state == State::Awake)).await;
        }
        if !self.has_failed || !has_entries {
            return Ok(None);
        }
        // First without them: a replica may refuse entries for minutes, while it starts or its disk is full, and openraft sends up
        // to 4 MiB again several times a second, for each group.
        let (vote, prev_log_id) = (rpc.vote, rpc.prev_log_id);
        let probe = wire::Append { vote, prev_log_id, entries: Vec::new(), leader_commit: None };
        let answer = self.ask(MessageKind::Append, wire::encode_append(&probe), APPEND_TIMEOUT).await?;
        Ok(Some(answer).filter(|answer| !matches!(answer, AppendEntriesResponse::Success)))
    }

    /// Reads consecutive entries. It fails if they have been purged or replaced.
    async fn read_again(&self, ids: &[LogId]) -> io::Result<Vec<Entry>> {
        let in_use = self.in_use.upgrade().ok_or_else(|| io::Error::other("the group has stopped"))?;
        let first = ids.first().map_or(0, |id| id.index);
        let entries = self.memory.read((self.shard, in_use), first..first + ids.len() as u64, u64::MAX).await?;
        match entries.iter().map(|entry| &entry.log_id).eq(ids) {
            true => Ok(entries),
            false => Err(io::Error::other("the log no longer has the entries")),
        }
    }

    /// The larger the entries are, the longer this may take.
    async fn send_now(
        &mut self,
        rpc: &AppendEntriesRequest<Types>,
    ) -> Result<AppendEntriesResponse<Types>, RPCError<Types>> {
        let body = encode_entries(rpc).await.map_err(unreachable)?;
        let (began, within) = (Instant::now(), APPEND_TIMEOUT + transfer_time(body.len()) * self.slowness);
        let answer = self.ask(MessageKind::Append, Ok(body), within).await;
        self.slowness = match answer.is_err() && Instant::now() - began >= within {
            true => (2 * self.slowness).min(SLOWNESS_MAX),
            false => (self.slowness / 2).max(1),
        };
        answer
    }

    /// As [`Link::ask`], but retries while the request cannot be delivered: the group may be about to start there, and
    /// openraft requests each vote once per election.
    async fn ask_for_vote(
        &self,
        kind: MessageKind,
        request: &VoteRequest<Types>,
        within: Duration,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let candidacy = self.ballots.candidacy(request.last_log_id).map_err(unreachable)?;
        if self.ballots.newer_log(request.last_log_id, &candidacy.voters).await.is_some() {
            return Err(unreachable("another voter has a newer log").into());
        }
        let body = wire::encode(&(request, candidacy)).map_err(unreachable)?;
        let until = Instant::now() + within;
        loop {
            let message = Message { shard: self.shard, kind, body: body.clone() };
            let answer = self.transport.ask(&self.to, message, until - Instant::now()).await;
            match answer {
                Err(TransportError::Unreachable { .. }) if Instant::now() + VOTE_RETRY_INTERVAL < until => {
                    runtime::sleep(VOTE_RETRY_INTERVAL).await;
                }
                answer => {
                    let mut response: VoteResponse<Types> =
                        wire::decode(&answer.map_err(unreachable)?).map_err(unreachable)?;
                    if !response.vote_granted {
                        response.vote = self.disown(request.vote, response.vote);
                    }
                    return Ok(response);
                }
            }
        }
    }

    /// Exports the state as files. Returns them, their size in bytes and their position. After an error they are incomplete.
    async fn export(&self) -> io::Result<(tempfile::TempDir, u64, Result<crate::Position, StorageError>)> {
        let in_use = self.in_use.upgrade().ok_or_else(|| io::Error::other("the group has stopped"))?;
        let (machine, scratch) = (Arc::clone(&self.machine), self.scratch.clone());
        let export = move || {
            let _in_use = in_use;
            std::fs::create_dir_all(&scratch)?;
            let folder = tempfile::tempdir_in(&scratch)?;
            let position = machine.export(folder.path());
            let mut bytes = 0;
            for file in std::fs::read_dir(folder.path())? {
                bytes += file?.metadata()?.len();
            }
            Ok((folder, bytes, position))
        };
        runtime::spawn_blocking(export).await.map_err(io::Error::other)?
    }

    /// False: the last snapshot was cut short, and the disk of this node has no more room now.
    fn has_own_room(&self) -> bool {
        let Some((bytes, _)) = self.cut_short.filter(is_recent) else { return true };
        free_bytes(&self.scratch).is_ok_and(|free| free.saturating_sub(self.reserve_bytes) > bytes)
    }

    /// Fails unless both nodes have room for a snapshot.
    async fn check_room(&self) -> Result<(), StreamingError<Types>> {
        let known = self.last_snapshot.filter(is_recent);
        let needed = wire::encode(&known.map_or(0, |(bytes, _)| bytes));
        let room: Answer<()> = self.ask(MessageKind::Room, needed, DISK_SPACE_TIMEOUT).await.map_err(unreachable)?;
        let room = room.map_err(|error| error.into_error(self.shard));
        let no_room = match &room {
            Ok(()) if self.has_own_room() => None,
            Ok(()) => Some(NoRoom::LeadersDisk),
            Err(ProposeError::OutOfMemory { .. }) => Some(NoRoom::Memory),
            Err(ProposeError::Storage(error)) if matches!(**error, StorageError::OutOfDisk { .. }) => {
                Some(NoRoom::Disk)
            }
            Err(_) => None,
        };
        self.progress.note_room(self.to.id, no_room);
        room.map_err(unreachable)?;
        match no_room {
            Some(_) => Err(unreachable("this node has no disk space for the snapshot").into()),
            None => Ok(()),
        }
    }

    async fn send_snapshot(
        &mut self,
        vote: Vote,
        meta: SnapshotMeta,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        // openraft retries for as long as the other node is a member. Check first, as each export writes the whole state.
        self.check_room().await?;
        let permit = Arc::clone(&self.exports).acquire_owned().await.map_err(unreachable)?;
        let _in_transfer = self.progress.begin_transfer(meta.last_log_id.map_or(0, |last| last.index));
        // The current state, not that of the last flush: it saves sending the entries in between.
        let (folder, bytes, position) = self.export().await.map_err(unreachable)?;
        let exported = Some((bytes, Instant::now()));
        if let Err(StorageError::OutOfDisk { .. }) = position {
            tracing::warn!(
                shard = %self.shard,
                node = self.to.id,
                bytes,
                "not enough disk space here for the snapshot that the node needs: its replica stays behind",
            );
            self.cut_short = exported;
        }
        let position = position.map_err(unreachable)?;
        (self.last_snapshot, self.cut_short) = (exported, None);
        let (last, _) = encoding::decode_position(&position).map_err(unreachable)?;
        if last.is_some_and(|last| last.leader_id.term > vote.leader_id.term) {
            // Another node leads by now, and its entries are in the state already. This node will learn of it soon.
            return Err(StreamingError::Closed(ReplicationClosed::new("another leader's entries are applied")));
        }
        let head = wire::encode_snapshot_head(&vote, &position, &self.progress.history.lock()).map_err(unreachable)?;
        let files = SnapshotFiles { folder, _permit: permit };
        let answer = self.transport.send_snapshot(&self.to, self.shard, head, files).await.map_err(unreachable)?;
        Ok(SnapshotResponse::new(self.disown(vote, wire::decode(&answer).map_err(unreachable)?)))
    }
}

impl RaftNetworkV2<Types> for Link {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<Types>, RPCError<Types>> {
        // Only a leader sends this, and it has all committed entries.
        self.ballots.note_caught_up();
        let sent_vote = rpc.vote;
        let answer = if self.is_heartbeat {
            if self.sleep.is_asleep() {
                // It was due before, and would wake the other replica.
                return Err(unreachable("the group is idle").into());
            }
            if !self.heartbeats.are_allowed() {
                return Err(unreachable("no heartbeats are sent, as no majority has answered any").into());
            }
            self.ask(MessageKind::Heartbeat, wire::encode_append(&rpc), option.soft_ttl()).await
        } else {
            let (progress, transport) = (Arc::clone(&self.progress), Arc::clone(&self.transport));
            let notices = notify_holders(&progress.leases, (&*transport, self.shard), self.to.id, Horizon::of(&rpc));
            futures::future::join(notices, self.send_entries(rpc)).await.1
        };
        // A heartbeat refers to the last entry that the replica has acknowledged.
        let has_lost_entries = self.is_heartbeat && matches!(answer, Ok(AppendEntriesResponse::Conflict));
        if has_lost_entries && !std::mem::replace(&mut self.has_reported_loss, true) {
            tracing::warn!(shard = %self.shard, node = self.to.id, "a replica has gone back in time, and is being refilled");
        }
        self.has_failed = answer.is_err();
        match answer? {
            AppendEntriesResponse::HigherVote(vote) => {
                Ok(AppendEntriesResponse::HigherVote(self.disown(sent_vote, vote)))
            }
            response => Ok(response),
        }
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.ask_for_vote(MessageKind::Vote, &rpc, option.soft_ttl()).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.ask_for_vote(MessageKind::PreVote, &rpc, option.soft_ttl()).await
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        self.ask(MessageKind::TransferLeader, wire::encode(&wire::TransferLeader::new(&rpc)), option.soft_ttl()).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        tokio::select! {
            biased;
            sent = self.send_snapshot(vote, snapshot.meta) => sent,
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Weak;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use openraft::EntryPayload;
    use parking_lot::Mutex;

    use super::*;
    use crate::encoding::{Command, log_id};
    use crate::term::Term;
    use crate::testing::{MessagesOnly, SHARD, TestMachine, open_logs, settings};
    use crate::{Change, Node, PendingAnswer, simulation};

    type Nodes = Arc<Mutex<Vec<(NodeId, Weak<Node>)>>>;

    /// Carries so many bytes per second between the nodes.
    struct SlowNetwork {
        bytes_per_s: f64,
        nodes: Nodes,
    }

    impl MessagesOnly for SlowNetwork {
        fn ask(&self, to: &Peer, message: Message, within: Duration) -> PendingAnswer {
            let to = to.id;
            let node = self.nodes.lock().iter().find(|(id, _)| *id == to).and_then(|(_, node)| node.upgrade());
            let on_its_way = Duration::from_secs_f64(message.body.len() as f64 / self.bytes_per_s);
            Box::pin(async move {
                let lost = |why: String| TransportError::NoAnswer { node: to, why };
                let node = node.ok_or_else(|| lost("it has ended".to_owned()))?;
                let answered = async move {
                    runtime::sleep(on_its_way).await;
                    node.answer(message).await
                };
                let answer = runtime::timeout(within, answered).await.map_err(|_| lost("too late".to_owned()))?;
                answer.map_err(|error| lost(error.to_string()))
            })
        }
    }

    #[test]
    fn a_large_entry_arrives_over_a_slow_network() {
        simulation::in_simulated_time(async {
            let (folders, nodes) = ([(); 2].map(|()| tempfile::tempdir().unwrap()), Nodes::default());
            let [leader, follower] = folders.each_ref().map(|folder| {
                let network = SlowNetwork { bytes_per_s: 100_000.0, nodes: Arc::clone(&nodes) };
                let node = Arc::new(Node::connected(open_logs(folder.path()), settings(), Arc::new(network)));
                nodes.lock().push((node.id().unwrap(), Arc::downgrade(&node)));
                node
            });
            let ids = [&leader, &follower].map(|node| node.id().unwrap());
            let group = leader.start_group(SHARD, Arc::new(TestMachine::default())).await.unwrap();
            follower.join_group(SHARD, Arc::new(TestMachine::default())).await.unwrap();
            group.change(Change::AddLearner(Peer { id: ids[1], address: String::new() })).await.unwrap();
            group.change(Change::SetVoters(ids.into())).await.unwrap();
            // It is 42 s on its way.
            let proposed = group.propose(vec![7; 4 << 20]);
            runtime::timeout(Duration::from_secs(300), proposed).await.unwrap().unwrap();
            leader.shutdown().await.unwrap();
            follower.shutdown().await.unwrap();
        });
    }

    /// A replica that gives every message the same answer, or refuses it.
    #[derive(Default)]
    struct Scripted {
        answer: Mutex<Option<AppendEntriesResponse<Types>>>,
        asked_bytes: AtomicUsize,
    }

    impl MessagesOnly for Scripted {
        fn ask(&self, to: &Peer, message: Message, _: Duration) -> PendingAnswer {
            self.asked_bytes.fetch_add(message.body.len(), Ordering::SeqCst);
            let answer = match &*self.answer.lock() {
                Some(answer) => Ok(wire::encode(answer).unwrap()),
                None => Err(TransportError::Unreachable { node: to.id, why: "it is starting".to_owned() }),
            };
            Box::pin(std::future::ready(answer))
        }
    }

    fn peers(transport: Arc<dyn Transport>) -> Peers {
        let (in_use, _) = mpsc::channel(1);
        let progress = Arc::new(Progress::new(1, 1));
        Peers {
            shard: SHARD,
            heartbeats: Arc::default(),
            ballots: Arc::new(Ballots::new((SHARD, 1), transport.clone(), Weak::new(), progress.clone())),
            sleep: Arc::default(),
            transport,
            machine: Arc::new(TestMachine::default()),
            progress,
            in_use: in_use.downgrade(),
            scratch: PathBuf::new(),
            reserve_bytes: 0,
            exports: Arc::new(Semaphore::new(1)),
            memory: Arc::new(EntryMemory::new(Weak::new(), 1 << 20)),
        }
    }

    /// A connection to another replica.
    fn link(transport: Arc<dyn Transport>) -> Link {
        peers(transport).link(9, &BasicNode::default(), false)
    }

    #[tokio::test]
    async fn entries_are_not_sent_again_to_a_replica_that_refuses_them() {
        let network = Arc::new(Scripted::default());
        let mut link = link(network.clone());
        let command = Command { id: None, bytes: vec![7; 100_000].into() };
        let entries = vec![Entry { log_id: log_id(Term(1), 0), payload: EntryPayload::Normal(command) }];
        let append =
            wire::Append { vote: Vote::new_committed(Term(1), 1), prev_log_id: None, entries, leader_commit: None };
        let option = RPCOption::new(Duration::from_millis(150));
        for _ in 0..50 {
            assert!(link.append_entries(append.clone(), option.clone()).await.is_err());
        }
        let asked_bytes = || network.asked_bytes.load(Ordering::SeqCst);
        assert!((100_000..110_000).contains(&asked_bytes()), "{} bytes", asked_bytes());
        *network.answer.lock() = Some(AppendEntriesResponse::Success);
        assert_eq!(link.append_entries(append, option).await.unwrap(), AppendEntriesResponse::Success);
        assert!(asked_bytes() > 200_000, "the entries have not arrived");
    }

    #[tokio::test]
    async fn the_log_says_once_that_a_replica_has_lost_entries() {
        let log = tempfile::NamedTempFile::new().unwrap();
        let subscriber = tracing_subscriber::fmt().with_writer(Arc::new(log.reopen().unwrap())).finish();
        let _logging = tracing::subscriber::set_default(subscriber);
        let network = Arc::new(Scripted::default());
        let mut link = Link { is_heartbeat: true, ..link(network.clone()) };
        let vote = Vote::new_committed(Term(1), 1);
        let heartbeat =
            wire::Append { vote, prev_log_id: Some(log_id(Term(1), 5)), entries: Vec::new(), leader_commit: None };
        for answer in [None, Some(AppendEntriesResponse::Conflict), Some(AppendEntriesResponse::Conflict)] {
            let is_conflict = answer.is_some();
            *network.answer.lock() = answer;
            let option = RPCOption::new(Duration::from_millis(150));
            assert_eq!(link.append_entries(heartbeat.clone(), option).await.is_ok(), is_conflict);
        }
        let text = std::fs::read_to_string(log.path()).unwrap();
        assert_eq!(text.matches("has gone back in time").count(), 1, "{text}");
    }

    #[tokio::test]
    async fn a_leader_does_not_adopt_a_vote_that_it_has_forgotten() {
        let network = Arc::new(Scripted::default());
        let vote = Vote::new_committed(Term(3), 1);
        let (forgotten, other) = (Vote::new_committed(Term(4), 1), Vote::new_committed(Term(4), 2));
        for (received, shown) in [(forgotten, Vote::new(Term(4), 9)), (other, other)] {
            *network.answer.lock() = Some(AppendEntriesResponse::HigherVote(received));
            let append = wire::Append { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
            let response = link(network.clone()).append_entries(append, RPCOption::new(APPEND_TIMEOUT)).await;
            assert_eq!(response.unwrap(), AppendEntriesResponse::HigherVote(shown));
        }
    }

    /// A node whose disk has no room for any snapshot.
    struct FullDisk;

    impl Transport for FullDisk {
        fn ask(&self, _: &Peer, message: Message, _: Duration) -> PendingAnswer {
            let room: Answer<()> = match wire::decode::<u64>(&message.body).unwrap() {
                0 => Ok(()),
                _ => Err(wire::RemoteError::OutOfDisk("test".to_owned())),
            };
            Box::pin(std::future::ready(Ok(wire::encode(&room).unwrap())))
        }

        fn send_snapshot(&self, to: &Peer, _: ShardId, _: Vec<u8>, _: SnapshotFiles) -> PendingAnswer {
            let error = TransportError::NoAnswer { node: to.id, why: "no space left".to_owned() };
            Box::pin(std::future::ready(Err(error)))
        }
    }

    /// Tries three times to send a snapshot. Returns how often it was exported, and where there was no room at last.
    async fn try_to_send(cannot_export: bool, reserve_bytes: u64) -> (usize, Option<NoRoom>) {
        let (machine, folder) = (Arc::new(TestMachine::default()), tempfile::tempdir().unwrap());
        machine.cannot_export.store(cannot_export, Ordering::SeqCst);
        let applied = Some(log_id(Term(1), 5));
        let position = encoding::encode_position(applied.as_ref(), &Default::default()).unwrap();
        machine.apply(&[], &position).unwrap();
        let (running, _released) = mpsc::channel(1);
        let (in_use, scratch) = (running.downgrade(), folder.path().to_owned());
        let mut link = Link { machine: machine.clone(), in_use, scratch, reserve_bytes, ..link(Arc::new(FullDisk)) };
        for _ in 0..3 {
            let meta = SnapshotMeta { last_log_id: applied, last_membership: Default::default() };
            let snapshot = Snapshot { meta, snapshot: SnapshotData::Live(machine.clone()) };
            let (vote, option) = (Vote::new_committed(Term(1), 1), RPCOption::new(Duration::from_secs(1)));
            assert!(link.full_snapshot(vote, snapshot, std::future::pending(), option).await.is_err());
        }
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0, "files are left");
        (machine.export_count.load(Ordering::SeqCst), link.progress.no_room().get(&9).copied())
    }

    #[tokio::test]
    async fn a_state_is_exported_once_for_a_node_without_room_for_it() {
        assert_eq!(try_to_send(false, 0).await, (1, Some(NoRoom::Disk)));
    }

    #[tokio::test]
    async fn a_replica_that_comes_again_may_have_room_by_now() {
        let mut peers = peers(Arc::new(FullDisk));
        peers.progress.note_room(9, Some(NoRoom::Disk));
        peers.new_client(9, &BasicNode::default()).await;
        assert!(peers.progress.no_room().is_empty());
    }

    #[tokio::test]
    async fn a_state_is_exported_once_while_this_node_has_no_room_for_it() {
        assert_eq!(try_to_send(true, u64::MAX).await, (1, Some(NoRoom::LeadersDisk)));
        assert_eq!(try_to_send(true, 0).await, (3, None), "there is more room by now");
    }
}
