//! The interface between Raft groups and the network.
//!
//! `raft` encodes the messages and handles them ([`crate::Node::answer`]); a [`Transport`] carries them as opaque bytes.

use std::path::Path;
use std::time::Duration;

use futures::future::BoxFuture;
use quiver_model::ShardId;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use tokio::sync::OwnedSemaphorePermit;

/// A member of a group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Peer {
    /// The node's id.
    pub id: u64,
    /// The address where it listens for peers, as of when it became a member.
    pub address: String,
}

/// What a replica asks of another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum MessageKind {
    /// Append entries to the log.
    Append,
    /// Append without entries. Separate, so that it does not queue behind large appends.
    Heartbeat,
    /// Request a vote.
    Vote,
    /// Ask whether a vote would be granted.
    PreVote,
    /// Take over leadership.
    TransferLeader,
    /// To the leader: propose a command.
    Propose,
    /// To the leader: the log index that a read must have applied.
    ReadIndex,
    /// To the leader: change the members.
    Change,
    /// Ask whether there is room for a snapshot, or for the writes of a leader.
    Room,
    /// To a member of a group in which nothing happens: sleep until a message comes.
    Sleep,
    /// To the node of a sleeping group's leader: ask whether it is still there. Concerns no group.
    Contact,
    /// Request a read lease or a promise, or notify the holder of a lease.
    Lease,
}

/// A request to a group on another node.
#[derive(Clone, Debug)]
pub struct Message {
    /// The group's shard.
    pub shard: ShardId,
    /// The kind of the request.
    pub kind: MessageKind,
    /// Encoded by `raft`.
    pub body: Vec<u8>,
}

/// The files of an exported snapshot, until this is dropped. They take the disk space of a shard, so a node has few of them.
pub struct SnapshotFiles {
    pub(crate) folder: TempDir,
    pub(crate) _permit: OwnedSemaphorePermit,
}

impl SnapshotFiles {
    /// Their folder, which has no subfolders.
    pub fn path(&self) -> &Path {
        self.folder.path()
    }

    #[cfg(any(test, feature = "testing"))]
    #[allow(clippy::unwrap_used)]
    pub fn of(folder: TempDir) -> SnapshotFiles {
        let permits = std::sync::Arc::new(tokio::sync::Semaphore::new(1));
        SnapshotFiles { folder, _permit: permits.try_acquire_owned().unwrap() }
    }
}

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransportError {
    /// The request was certainly not delivered.
    #[error("node {node} cannot be reached: {why}")]
    Unreachable {
        /// Its id.
        node: u64,
        /// What went wrong.
        why: String,
    },
    /// The request may have been delivered and executed.
    #[error("node {node} did not respond: {why}")]
    NoAnswer {
        /// Its id.
        node: u64,
        /// What went wrong.
        why: String,
    },
}

/// The answer to a request, once it arrives.
pub type PendingAnswer = BoxFuture<'static, Result<Vec<u8>, TransportError>>;

/// Sends requests to other nodes.
///
/// Requests may be reordered, but are delivered at most once.
pub trait Transport: Send + Sync + 'static {
    /// Sends a request to the group on node `to` and returns the answer, with a timeout of `within`. Dropping the
    /// future does not cancel the request.
    fn ask(&self, to: &Peer, message: Message, within: Duration) -> PendingAnswer;

    /// Sends a snapshot to node `to`, which installs it ([`crate::Node::install_snapshot`]). Fails if that takes nothing for some
    /// time. Installing may take any time, and the files are dropped meanwhile. Dropping the future cancels it.
    fn send_snapshot(&self, to: &Peer, shard: ShardId, head: Vec<u8>, files: SnapshotFiles) -> PendingAnswer;
}

/// The transport of a node without peers.
pub(crate) struct NoPeers;

impl NoPeers {
    fn unreachable(to: &Peer) -> PendingAnswer {
        let error = TransportError::Unreachable { node: to.id, why: "this node belongs to no cluster".to_owned() };
        Box::pin(std::future::ready(Err(error)))
    }
}

impl Transport for NoPeers {
    fn ask(&self, to: &Peer, _message: Message, _within: Duration) -> PendingAnswer {
        NoPeers::unreachable(to)
    }

    fn send_snapshot(&self, to: &Peer, _shard: ShardId, _head: Vec<u8>, _files: SnapshotFiles) -> PendingAnswer {
        NoPeers::unreachable(to)
    }
}
