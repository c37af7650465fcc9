//! Raft groups over `storage`. The only module that names openraft.
//!
//! A group replicates opaque commands to a [`StateMachine`]; it knows neither points nor collections.
//!
//! The path of one proposal: [`Group::propose`] finds the leader (`client`), which checks disk space and the queue's
//! limits; openraft's core appends all waiting proposals at once (`log_store`); the node's single flusher thread syncs
//! the logs of all groups together (`flusher`); the core commits; the applier passes batches of entries to the state
//! machine on a blocking thread (`applier`) and replies.
//!
//! Invariants:
//! - A proposal is acknowledged only after its entry is synced on a majority and applied here.
//! - A log is purged only up to a finished flush of the state machine: the log is the state machine's write-ahead log.
//! - After a failed sync a group accepts nothing until the node is reopened.
//! - With a full disk, proposals are refused before anything is appended, because a storage error ends an openraft
//!   group; the reserve lets requests in flight finish.
//! - Every replica accepts proposals and reads, and sends them to the leader (`client`). If an attempt may have had an
//!   effect, only a command is sent again: its id keeps it from taking effect twice (`operations`).
//! - A received snapshot replaces the state atomically.
//! - No read and no write relies on a leader's lease, as followers may give it up (`failover`).
//!
//! Not here: how bytes reach another node ([`Transport`]), and who the members of a group should be.

mod applier;
mod archive;
mod batch;
mod client;
mod contacts;
mod remote;
mod encoding;
mod failover;
mod flusher;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod group;
mod heartbeats;
mod joining;
mod removed_replica;
mod log_store;
mod lost_voter;
mod node;
mod operations;
mod pacing;
mod peers;
mod purge;
mod quiescence;
mod requests;
mod runtime;
mod saved_operations;
mod shard_machine;
mod transport;
mod wire;

pub use archive::{ArchivedEntry, apply_archived};
pub use group::{Group, GroupMembers, GroupStatus, NoRoom};
pub use node::{Node, Settings, StartError, node_id};
pub use remote::{LeaderHint, MemberList, RemoteGroup};
pub use requests::AnswerError;
pub use transport::{Message, MessageKind, Peer, PendingAnswer, SnapshotFiles, Transport, TransportError};
pub use wire::Change;

use std::borrow::Cow;
use std::path::Path;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::model::ShardId;
use crate::storage::StorageError;

/// How far a state machine has applied the log: last log id and membership, encoded by this module, opaque to others.
/// Stored by the state machine in the same atomic batch as the entries' effects, or the last of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Position(pub Vec<u8>);

/// One committed log entry.
pub struct Committed<'a> {
    /// The log index: the shard-local sequence number of the change.
    pub index: u64,
    /// The proposed bytes; `None` for Raft's own entries (blank, membership), which only advance the position.
    pub command: Option<&'a [u8]>,
}

/// Commands are applied together while they take at most so many bytes of memory ([`StateMachine::apply_bytes`]).
pub const APPLY_BYTES_MAX: usize = 4 << 20;

/// The replicated state of a group. `apply` is called from one blocking thread at a time; `flush` may run concurrently.
pub trait StateMachine: Send + Sync + 'static {
    /// Applies `entries` in order and stores `position` in the same atomic batch. Deterministic: same log, same state.
    /// Returns one reply per entry that has a command, in order. After an error none of `entries` has taken effect, but for parts
    /// of the first command, which applying it again completes; after [`StorageError::OutOfDisk`] the same entries are retried
    /// once there is disk space.
    fn apply(&self, entries: &[Committed<'_>], position: &Position) -> Result<Vec<Vec<u8>>, StorageError>;
    /// About how much memory it takes to apply a command. One that takes more than [`APPLY_BYTES_MAX`] is the first in its call of
    /// [`StateMachine::apply`], and may take effect in parts before the position is stored. Applying it again completes it.
    fn apply_bytes(&self, command: &[u8]) -> usize {
        command.len()
    }
    /// The position of the stored state; `None` before the first apply.
    fn position(&self) -> Result<Option<Position>, StorageError>;
    /// Makes everything applied so far durable (an atomic flush); only then may the log behind it be purged.
    fn flush(&self) -> Result<(), StorageError>;
    /// Whether writes sent by other nodes should be retried later. Local writers check this themselves.
    fn is_behind(&self) -> bool {
        false
    }
    /// Whether the command makes room, or needs next to none. Then it may use up half of the disk reserve.
    fn makes_room(&self, _command: &[u8]) -> bool {
        false
    }
    /// Whether there is memory for the effects of a command; `None`: for a whole state from another node.
    fn has_memory(&self, _command: Option<&[u8]>) -> bool {
        true
    }
    /// Fails, with the reason, if the state has reached a limit of its size and the command may add to it.
    fn check_capacity(&self, _command: &[u8]) -> Result<(), String> {
        Ok(())
    }
    /// Writes a consistent copy of the state as files into the empty `folder`. Returns its position. May run concurrently
    /// with `apply`.
    fn export(&self, folder: &Path) -> Result<Position, StorageError>;
    /// Replaces this state with the exported one in `folder`, which is at `position`. Durable and atomic, also after an
    /// error or a crash.
    fn import(&self, folder: &Path, position: &Position) -> Result<(), StorageError>;
    /// Ends a long `apply` or `export` soon, with an error: the group is about to be removed here.
    fn give_up(&self) {}
}

/// Why a proposal failed.
#[derive(Debug, thiserror::Error)]
pub enum ProposeError {
    /// Not accepted, certainly not applied: no leader was found in time. May be retried.
    #[error("shard {shard} has no leader")]
    NoLeader {
        /// The group's shard.
        shard: ShardId,
    },
    /// Not accepted, certainly not applied: the group is stopped or cannot proceed. May be retried.
    #[error("shard {shard} is unavailable: {why}")]
    Unavailable {
        /// The group's shard.
        shard: ShardId,
        /// Continues the text after the colon.
        why: Cow<'static, str>,
    },
    /// Not accepted, certainly not applied: too many proposals are in flight. May be retried.
    #[error("the write queue of shard {shard} is full")]
    QueueFull {
        /// The group's shard.
        shard: ShardId,
    },
    /// Not accepted, certainly not applied: the leader's state machine applied backpressure for too long. May be retried.
    #[error("the leader of shard {shard} is overloaded")]
    Behind {
        /// The group's shard.
        shard: ShardId,
    },
    /// The log or the state machine has no disk space. Certainly not applied.
    #[error(transparent)]
    Storage(Arc<StorageError>),
    /// Not accepted, certainly not applied: the leader has no memory for what the command adds.
    #[error("the leader of shard {shard} has no memory left")]
    OutOfMemory {
        /// The group's shard.
        shard: ShardId,
    },
    /// Not accepted, certainly not applied: the shard has reached a limit of its size.
    #[error("shard {shard} is full: {why}")]
    Full {
        /// The group's shard.
        shard: ShardId,
        /// Which limit, and what to do.
        why: String,
    },
    /// The proposal was in flight when the group or the connection failed: it may or may not have been applied.
    #[error("the outcome of a write to shard {shard} is unknown: {why}")]
    Unknown {
        /// The group's shard.
        shard: ShardId,
        /// What went wrong.
        why: String,
    },
}

/// An applied proposal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposed {
    /// Log index of the entry.
    pub index: u64,
    /// What [`StateMachine::apply`] returned for it.
    pub reply: Vec<u8>,
}

#[cfg(test)]
mod cluster_tests;
#[cfg(test)]
mod simulation;
#[cfg(test)]
pub(crate) mod tests;
