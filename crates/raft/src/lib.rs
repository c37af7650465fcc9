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
//! - A term and an index name one entry, also among restored and copied disks (`term`). A replica refuses whatever contradicts its
//!   committed entries (`history`, `divergence`), and one that has lost entries is refilled (`ballots`).
//! - A received snapshot replaces the state atomically.
//! - No read and no write relies on openraft's leader lease, as followers may give it up (`failover`). Read leases rest on
//!   promises that are always kept (`lease`).
//!
//! Not here: how bytes reach another node ([`Transport`]), and who the members of a group should be.

mod applier;
mod archive;
mod ballots;
mod batch;
mod client;
mod contacts;
mod divergence;
mod remote;
mod encoding;
mod entry_memory;
mod failover;
mod flusher;
mod founding;
#[cfg(any(test, feature = "testing"))]
pub mod fuzzing;
mod group;
mod heartbeats;
mod history;
mod joining;
mod leadership_transfer;
mod lease;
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
mod restore;
mod runtime;
mod saved_operations;
mod term;
mod transport;
mod wire;

pub use archive::{ArchivedEntry, apply_archived};
pub use founding::Founding;
pub use group::{Group, GroupMembers, GroupStatus, NoRoom};
pub use node::{Node, Settings, StartError, node_id};
pub use quiver_storage::{APPLY_BYTES_MAX, Committed, Position, StateMachine};
pub use remote::{LeaderHint, MemberList, RemoteGroup};
pub use requests::AnswerError;
pub use restore::{LogEnds, restore_groups};
pub use transport::{Message, MessageKind, Peer, PendingAnswer, SnapshotFiles, Transport, TransportError};
pub use wire::{Change, overload_response};

use std::borrow::Cow;
use std::sync::Arc;

use quiver_model::ShardId;
use quiver_storage::StorageError;
use serde::{Deserialize, Serialize};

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
mod tests;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
