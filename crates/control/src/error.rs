//! Errors of the control plane.

use std::sync::Arc;

use quiver_cluster::{ChangeError, META_GROUP};
use quiver_raft::{ProposeError, StartError};
use quiver_storage::StorageError;

/// Why a shard does not run, or a change of the cluster was not made.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// The process is stopping, or a group has no leader; retry on another node.
    #[error("unavailable: {why}")]
    Unavailable { why: String },
    /// The change may or may not take effect.
    #[error("outcome unknown: {why}")]
    OutcomeUnknown { why: String },
    /// A queue is too long; retry.
    #[error("overloaded: {0:?}")]
    Overloaded(Overload),
    /// The `meta` group refused the change.
    #[error(transparent)]
    Refused(ChangeError),
    #[error("storage failed: {0}")]
    Storage(Arc<StorageError>),
    /// There is no memory for what a change adds.
    #[error("no memory left")]
    OutOfMemory,
    /// The budget of requests has no room for a change.
    #[error("no memory for the request: {0:?}")]
    NoRequestMemory(quiver_meter::Refusal),
    /// The settings and aliases of all collections would take too much of the node's memory.
    #[error("the settings and aliases of all collections need more than {bytes_max} bytes of memory")]
    SettingsTooLarge { bytes_max: usize },
    /// A shard has reached a limit of its size.
    #[error("{why}")]
    ShardFull { why: String },
    /// Shards cannot be woken or opened, because their collection has too many active shards, or the nodes too little disk space or memory.
    #[error("{why}")]
    NoRoomToWake { why: String },
}

/// What there is too much of, so that a call was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overload {
    /// Calls in flight.
    Calls,
    /// Bytes of the requests in flight.
    Requests,
    /// Bytes of the answers that are being made.
    Answers,
    /// Reads that wait for a thread.
    Searches,
    /// Writes that are in the queue of a shard's group.
    Writes,
    /// Vectors that wait for the graphs of a shard.
    Index,
    /// Copies of points between shard keys.
    Copies,
    /// Snapshots that are being made or recovered.
    Snapshots,
    /// Backups that this node makes, checks or restores.
    Backups,
    /// Texts and images that wait for a model.
    Inference,
}

impl Error {
    /// The process is stopping.
    pub fn stopping() -> Error {
        Error::Unavailable { why: "the server is shutting down".to_owned() }
    }
}

impl From<ProposeError> for Error {
    fn from(error: ProposeError) -> Error {
        match error {
            ProposeError::NoLeader { shard: META_GROUP } => {
                Error::Unavailable { why: "the cluster has no leader".to_owned() }
            }
            ProposeError::Unavailable { shard: META_GROUP, why } => {
                Error::Unavailable { why: format!("the cluster is unavailable: {why}") }
            }
            ProposeError::NoLeader { .. } | ProposeError::Unavailable { .. } => {
                Error::Unavailable { why: error.to_string() }
            }
            ProposeError::QueueFull { .. } => Error::Overloaded(Overload::Writes),
            ProposeError::Behind { .. } => Error::Overloaded(Overload::Index),
            ProposeError::Storage(source) => Error::Storage(source),
            ProposeError::OutOfMemory { .. } => Error::OutOfMemory,
            ProposeError::Full { why, .. } => Error::ShardFull { why },
            ProposeError::Unknown { .. } => Error::OutcomeUnknown { why: error.to_string() },
        }
    }
}

impl From<StartError> for Error {
    fn from(error: StartError) -> Error {
        match error {
            StartError::Storage(error) => error.into(),
            other => Error::Unavailable { why: other.to_string() },
        }
    }
}

impl From<StorageError> for Error {
    fn from(error: StorageError) -> Error {
        Error::Storage(Arc::new(error))
    }
}

impl From<ChangeError> for Error {
    fn from(refusal: ChangeError) -> Error {
        Error::Refused(refusal)
    }
}
