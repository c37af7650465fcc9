//! The errors of administration. `crates/api/src/status/` has the texts for clients; those here are for logs.

use std::fmt;

use quiver_cluster::ChangeError;
use quiver_model::collection::ShardKey;

use crate::EngineError;

/// Why an operation on a collection or on the cluster failed.
#[derive(Clone, Debug)]
pub enum Error {
    /// It was aborted, or its source was deleted.
    CopyAborted,
    /// The cluster has no node of this number.
    NodeNotFound { id: u64 },
    /// The node is away or being drained: a replica that is moved there would be moved off again.
    NodeTakesNoReplicas { id: u64, is_away: bool },
    /// It must be drained first.
    NodeHoldsReplicas { id: u64 },
    /// The shard has no replica on this node.
    ReplicaNotFound { number: u64, node: u64 },
    /// The shard has a replica on this node already.
    ReplicaExists { number: u64, node: u64 },
    /// Its removal would delete the shard's points.
    LastReplica { number: u64 },
    /// There is no such transfer.
    TransferNotFound { number: u64, from: u64, to: u64 },
    /// None is in progress, or it was aborted.
    NoResharding,
    /// At least one shard must remain.
    NoShardsLeft,
    /// Shards of a new key cannot be placed on nodes that do not exist.
    UnknownNodes { key: ShardKey, nodes: Vec<u64> },
    /// The engine or a layer below it failed.
    Engine(EngineError),
}

impl<E> From<E> for Error
where
    EngineError: From<E>,
{
    fn from(error: E) -> Error {
        match EngineError::from(error) {
            EngineError::Refused(ChangeError::NodeUnknown { id }) => Error::NodeNotFound { id },
            EngineError::Refused(ChangeError::NodeHoldsShard { id, .. }) => Error::NodeHoldsReplicas { id },
            EngineError::Refused(ChangeError::ReshardingChanged { .. }) => Error::NoResharding,
            other => Error::Engine(other),
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::CopyAborted => write!(f, "the copy was aborted"),
            Error::NodeNotFound { id } => write!(f, "node {id} is not part of the cluster"),
            Error::NodeTakesNoReplicas { id, .. } => write!(f, "node {id} cannot accept replicas"),
            Error::NodeHoldsReplicas { id } => write!(f, "node {id} still holds replicas"),
            Error::ReplicaNotFound { number, node } => write!(f, "shard {number} has no replica on node {node}"),
            Error::ReplicaExists { number, node } => write!(f, "shard {number} already has a replica on node {node}"),
            Error::LastReplica { number } => write!(f, "shard {number} has only one replica"),
            Error::TransferNotFound { number, from, to } => {
                write!(f, "shard {number} is not being transferred from node {from} to node {to}")
            }
            Error::NoResharding => write!(f, "no resharding is in progress"),
            Error::NoShardsLeft => write!(f, "at least one shard must remain"),
            Error::UnknownNodes { key, nodes } => write!(f, "unknown nodes {nodes:?} for shard key {key}"),
            Error::Engine(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for Error {}
