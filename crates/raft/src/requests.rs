//! Answers requests of other nodes to the groups on this one.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use openraft::raft::{AppendEntriesResponse, VoteRequest, VoteResponse};
use quiver_model::ShardId;
use quiver_storage::StorageError;
use tempfile::TempDir;

use crate::applier::SnapshotData;
use crate::ballots::Candidacy;
use crate::encoding::{Snapshot, Types, Vote};
use crate::group::Group;
use crate::lease::Horizon;
use crate::node::Node;
use crate::quiescence::State;
use crate::removed_replica::RemovedReplicaVote;
use crate::term::Term;
use crate::transport::{Message, MessageKind};
use crate::wire::{self, Answer, Change};
use crate::{ProposeError, joining};

/// Why a peer's request failed.
#[derive(Debug, thiserror::Error)]
pub enum AnswerError {
    /// The group does not run here.
    #[error("shard {shard} does not run here")]
    NoGroup {
        /// The group's shard.
        shard: ShardId,
    },
    /// The group has stopped.
    #[error("the Raft group of shard {shard} has stopped")]
    Stopped {
        /// The group's shard.
        shard: ShardId,
    },
    /// Earlier append requests still wait for the disk.
    #[error("shard {shard} is busy with earlier entries")]
    Busy {
        /// The group's shard.
        shard: ShardId,
    },
    /// The request cannot be decoded.
    #[error(transparent)]
    Malformed(#[from] io::Error),
}

impl Node {
    /// Handles another node's request to a group on this node.
    pub async fn answer(&self, message: Message) -> Result<Vec<u8>, AnswerError> {
        if message.kind == MessageKind::Contact {
            return Ok(self.contacts.answer(&message.body)?);
        }
        let (shard, group) = (message.shard, self.group(message.shard)?);
        group.unless_stopped(self.answer_for(&group, message)).await.ok_or(AnswerError::Stopped { shard })?
    }

    async fn answer_for(&self, group: &Group, Message { shard, kind, body }: Message) -> Result<Vec<u8>, AnswerError> {
        let raft = &group.raft;
        let answer = match kind {
            MessageKind::Append | MessageKind::Heartbeat => {
                // While the disk is full, the group waits and the leader keeps sending the same entries.
                let _permit = match kind {
                    MessageKind::Append => Some(group.appends.try_acquire().map_err(|_| AnswerError::Busy { shard })?),
                    _ => None,
                };
                let _shared = group.snapshot_handoff.read().await;
                let append = wire::decode_append(body)?;
                group.progress.leases.extend_horizon(Horizon::of(&append));
                let (term, committed) = (append.vote.leader_id.term, append.leader_commit);
                let sent = append.prev_log_id.into_iter().chain(append.entries.iter().map(|entry| entry.log_id));
                let last = sent.clone().next_back();
                if group.contradicts(sent.chain(committed)) {
                    Box::pin(self.refuse_leader(group, append.vote)).await?;
                }
                let response = running(shard, group.wake_after(raft.append_entries(append)).await)?;
                if matches!(response, AppendEntriesResponse::Success | AppendEntriesResponse::PartialSuccess(_)) {
                    group.note_leader_contact();
                    if last.map(|last| last.index) >= group.progress.applied_index() {
                        group.progress.note_match();
                    }
                    if last >= committed && committed.is_some_and(|committed| committed.leader_id.term == term) {
                        group.ballots.note_caught_up();
                    }
                    if group.is_joining.load(Ordering::Acquire) {
                        joining::end(group, term, committed).await;
                    }
                }
                wire::encode(&response)
            }
            MessageKind::Vote | MessageKind::PreVote => wire::encode(&Box::pin(self.vote(group, kind, &body)).await?),
            MessageKind::TransferLeader => {
                group.wake();
                let request = wire::decode::<wire::TransferLeader>(&body)?.into_request();
                let handled = raft.handle_transfer_leader(request).await;
                wire::encode(&handled.map_err(|_| AnswerError::Stopped { shard })?)
            }
            MessageKind::Propose => wire::encode_command_response(
                group.propose_once(wire::decode_command_request(body)?, || group.machine.is_behind()).await,
            ),
            MessageKind::ReadIndex if body == wire::LEADER_CHECK && group.status().is_leader => {
                group.resume_heartbeats().await;
                wire::encode(&Answer::<u64>::Ok(0))
            }
            MessageKind::ReadIndex => wire::encode(&group.read_index().await.map_err(wire::RemoteError::from)),
            MessageKind::Lease => group.answer_about_lease(&body).await,
            MessageKind::Change => {
                let change = wire::decode::<Change>(&body)?;
                let outcome: Answer<()> = group.change_if_leader(change).await.map_err(wire::RemoteError::from);
                wire::encode(&outcome)
            }
            MessageKind::Sleep => {
                let agrees: Answer<bool> = Ok(group.fall_asleep(&wire::decode(&body)?));
                wire::encode(&agrees)
            }
            MessageKind::Contact => unreachable!("answered above"),
            MessageKind::Room => {
                // The first version does not say how much it is going to send.
                let bytes = wire::decode::<u64>(&body).unwrap_or(0);
                let room = match group.machine.has_memory(None) {
                    true => self.check_room(bytes).map_err(|error| ProposeError::Storage(Arc::new(error))),
                    false => Err(ProposeError::OutOfMemory { shard }),
                };
                wire::encode(&room.map_err(wire::RemoteError::from))
            }
        };
        Ok(answer?)
    }

    /// Handles a request for a vote or a pre-vote.
    async fn vote(&self, group: &Group, kind: MessageKind, body: &[u8]) -> Result<VoteResponse<Types>, AnswerError> {
        let (request, candidacy): (VoteRequest<Types>, Candidacy) = wire::decode_extended(body)?;
        let (shard, candidate, last) = (group.shard, request.vote.leader_id.voted_for, request.last_log_id);
        let refusal = match kind {
            MessageKind::PreVote => group.refuse_asleep(candidate),
            _ => None,
        };
        // The other node only wants to know where the log ends, and has sent only its committed entries (`ballots`).
        let is_survey = request.vote.leader_id.term == Term::ZERO;
        let lacks_committed = group.contradicts(candidacy.log.bounds());
        if is_survey && lacks_committed {
            return Err(group.refuse_history_of(candidate));
        }
        // Its own pre-vote would get in the way of a candidate that it agrees to.
        let may_wait = kind == MessageKind::PreVote && group.sleep.state() == State::Queued;
        if refusal.is_none() && !may_wait {
            group.wake();
        }
        // A replica that was removed from this node would have refused.
        let removed = RemovedReplicaVote::read(&self.logs, shard).map_err(|_| AnswerError::Stopped { shard })?;
        let newer = match removed.and_then(|removed| removed.last).filter(|removed| Some(*removed) > last) {
            None => group.ballots.newer_log(last, &candidacy.voters).await,
            newer => newer,
        };
        let response = match refusal {
            _ if newer.is_some() || lacks_committed => {
                VoteResponse::new(Vote::new(Term::ZERO, group.node_id), newer, false)
            }
            Some(refusal) => refusal,
            None if kind == MessageKind::Vote => running(shard, group.raft.vote(request).await)?,
            None => running(shard, group.raft.pre_vote(request).await)?,
        };
        let agrees = if is_survey { response.last_log_id <= last } else { response.vote_granted };
        if may_wait && !agrees {
            group.wake();
        }
        Ok(response)
    }

    /// Fails if the disk has no room for a snapshot with so many bytes: for its files, and for the state that is loaded from them.
    fn check_room(&self, bytes: u64) -> Result<(), StorageError> {
        self.logs.check_free_space()?;
        match bytes <= self.logs.spare_bytes() / 2 {
            true => Ok(()),
            false => Err(StorageError::OutOfDisk { path: self.logs.folder().to_owned() }),
        }
    }

    /// A new folder to receive a snapshot's files, with so many bytes in all, for the group of `shard`, which must run here.
    pub fn receiving_folder(&self, shard: ShardId, bytes: u64) -> io::Result<TempDir> {
        let group = self.group(shard).map_err(io::Error::other)?;
        if group.is_stopped() {
            return Err(io::Error::other(AnswerError::Stopped { shard }));
        }
        self.check_room(bytes).map_err(|error| {
            tracing::warn!(
                %shard,
                bytes,
                "not enough disk space for this snapshot, which needs twice its size while it is loaded: the replica \
                 stays behind",
            );
            io::Error::new(io::ErrorKind::StorageFull, error.to_string())
        })?;
        std::fs::create_dir_all(&self.scratch)?;
        tempfile::tempdir_in(&self.scratch)
    }

    /// Replaces the state of the group here with the snapshot in `files`, which its leader sent with `head`.
    pub async fn install_snapshot(&self, shard: ShardId, head: &[u8], files: TempDir) -> Result<Vec<u8>, AnswerError> {
        let (vote, meta, history) = wire::decode_snapshot_head(head)?;
        let last_log_id = meta.last_log_id;
        if last_log_id.is_some_and(|last| last.leader_id.term > vote.leader_id.term) {
            let what = "a snapshot has a newer term than its sender";
            return Err(AnswerError::Malformed(io::Error::new(io::ErrorKind::InvalidData, what)));
        }

        let snapshot = Snapshot { meta, snapshot: SnapshotData::Files(files) };
        let group = self.group(shard)?;
        let install = async {
            if group.contradicts(history.bounds().chain(last_log_id)) {
                self.refuse_leader(&group, vote).await?;
            }
            let own = group.install(vote, snapshot).await.map_err(|_| AnswerError::Stopped { shard })?;
            if own == vote {
                group.progress.note_committed(history.bounds().filter(|id| Some(*id) <= last_log_id));
            }
            Ok(wire::encode(&own)?)
        };
        group.unless_stopped(install).await.ok_or(AnswerError::Stopped { shard })?
    }
}

/// Maps the only error of a running group: that it has stopped.
fn running<T>(shard: ShardId, outcome: Result<T, openraft::error::RaftError<Types>>) -> Result<T, AnswerError> {
    outcome.map_err(|_| AnswerError::Stopped { shard })
}
