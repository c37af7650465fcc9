//! What the nodes report about themselves and about the groups in which they take part.

use std::collections::BTreeMap;
use std::time::Duration;

use quiver_cluster::NodeId;
use quiver_model::ShardId;
use quiver_shard::ShardStatus;
use serde::{Deserialize, Serialize};

use crate::{ControlPlane, MembersReport, PeerRequest, ask};

/// The status of a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeStatus {
    /// Of the server.
    pub version: String,
    /// Of the `meta` group: Raft's term, the last entry known to be committed, and how many of those are not applied yet.
    pub term: u64,
    #[allow(missing_docs, reason = "said above")]
    pub commit: u64,
    #[allow(missing_docs, reason = "said above")]
    pub pending: u64,
    /// The leader of the `meta` group, if the node knows it.
    pub leader: Option<NodeId>,
    /// Whether it has a vote in the `meta` group.
    pub is_voter: bool,
    /// Its replicas.
    pub replicas: BTreeMap<ShardId, ShardStatus>,
}

impl ControlPlane {
    /// Returns the status of this node.
    pub fn node_status(&self) -> NodeStatus {
        let (status, members) = (self.meta_group.status(), MembersReport::of(&self.meta_group));
        let (commit, applied) = (status.committed.unwrap_or(0), status.applied.unwrap_or(0));
        NodeStatus {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            term: status.term,
            commit,
            pending: commit.saturating_sub(applied),
            leader: members.leader,
            is_voter: members.voters.contains(&self.node_id),
            replicas: self.replicas().all().into_iter().map(|(id, replica)| (id, replica.status())).collect(),
        }
    }

    /// Returns the status of any node, if it responds in time.
    pub async fn status_of(&self, id: NodeId, within: Duration) -> Option<NodeStatus> {
        if id == self.node_id {
            return Some(self.node_status());
        }
        ask(self.clients()?, id, &PeerRequest::Status, within).await.ok()
    }

    /// Returns whether this node knows a leader of the `meta` group and is in contact with a quorum.
    pub fn has_meta_leader(&self) -> bool {
        MembersReport::of(&self.meta_group).leader.is_some()
    }

    /// Returns whether this node's `meta` state has been up to date at any time since the start.
    pub fn has_followed_meta(&self) -> bool {
        self.meta_group.is_alone() || self.meta_lease.has_asked()
    }

    /// Returns whether these nodes are a majority of the voters of the `meta` group.
    pub fn is_meta_quorum(&self, nodes: impl Iterator<Item = NodeId>) -> bool {
        let voters = self.meta_group.members().voters;
        2 * nodes.filter(|node| voters.contains_key(node)).count() > voters.len()
    }

    pub fn is_meta_leader(&self) -> bool {
        self.meta_group.status().is_leader
    }

    /// Returns the members of a shard's group. If this node does not know them, it asks the other `holders`.
    pub async fn group_members(&self, shard: ShardId, holders: &[NodeId]) -> Option<MembersReport> {
        let closed = self.replicas().closed(shard).map(|_| MembersReport::alone(self.node_id));
        if let Some(members) = self.replicas().members(shard).or(closed) {
            return Some(members);
        }
        let others: Vec<NodeId> = holders.iter().copied().filter(|node| *node != self.node_id).collect();
        self.members_of(shard, &others).await
    }
}
