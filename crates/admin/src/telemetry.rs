//! Status of all nodes and collections of the cluster, for operators.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures::future::join_all;
use quiver_cluster::NodeId;
use quiver_control::{MembersReport, PeerRequest, ask};
use quiver_engine::{Error, with_deadline};
use quiver_model::ShardId;
use quiver_shard::ShardStatus;
use serde::{Deserialize, Serialize};

use crate::{Admin, NodeReport, ReshardingReport, ShardLayout};

/// Longest time that a node may take to answer.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// Part of the caller's time that is kept for merging the answers.
const MERGE_TIME: Duration = Duration::from_millis(100);

/// The status of the whole cluster.
#[derive(Clone, Debug)]
pub struct ClusterTelemetry {
    /// The nodes, with the status of those that answered in time. Without a cluster, this node only.
    pub nodes: Vec<(NodeReport, Option<NodeStatus>)>,
    /// Whether this node belongs to a cluster.
    pub is_cluster: bool,
    /// The collections, by name.
    pub collections: BTreeMap<String, CollectionTelemetry>,
}

/// A collection of the cluster.
#[derive(Clone, Debug)]
pub struct CollectionTelemetry {
    /// The placement of its shards.
    pub shards: Vec<ShardLayout>,
    /// Its resharding in progress.
    pub resharding: Option<ReshardingReport>,
}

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

impl Admin {
    /// Asks every node. Those that do not answer in time are listed without a status.
    pub async fn cluster_telemetry(&self, deadline: Option<Instant>) -> Result<ClusterTelemetry, Error> {
        let _call = self.engine.control.gate.enter()?;
        let nodes = self.node_reports();
        let left =
            deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()).saturating_sub(MERGE_TIME));
        let within = left.unwrap_or(ANSWER_MAX).min(ANSWER_MAX);
        let statuses = join_all(nodes.iter().map(|node| self.status_of(node.id, within)));
        let names = self.collections();
        let collections = join_all(names.into_iter().map(|name| async move {
            let shards = self.shard_layouts(&name).await;
            // Unless it has been deleted meanwhile.
            Some((name.clone(), CollectionTelemetry { shards: shards.ok()?, resharding: self.resharding(&name).ok()? }))
        }));
        let asked = with_deadline(deadline, "asking the nodes", async { Ok(tokio::join!(statuses, collections)) });
        let (statuses, collections) = asked.await?;
        Ok(ClusterTelemetry {
            nodes: nodes.into_iter().zip(statuses).collect(),
            is_cluster: self.is_of_cluster(),
            collections: collections.into_iter().flatten().collect(),
        })
    }

    async fn status_of(&self, id: NodeId, within: Duration) -> Option<NodeStatus> {
        if id == self.engine.control.node_id {
            return Some(self.node_status());
        }
        ask(self.engine.control.clients()?, id, &PeerRequest::Status, within).await.ok()
    }

    pub fn node_status(&self) -> NodeStatus {
        let (status, members) =
            (self.engine.control.meta_group.status(), MembersReport::of(&self.engine.control.meta_group));
        let (commit, applied) = (status.committed.unwrap_or(0), status.applied.unwrap_or(0));
        let (closed, table) = (self.engine.control.shards.closed.all(), self.engine.control.shards.table());
        let mut replicas: BTreeMap<ShardId, ShardStatus> =
            closed.iter().map(|(id, summary)| (*id, summary.status)).collect();
        replicas.extend(table.running.iter().map(|(id, running)| (*id, running.shard().status())));
        NodeStatus {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            term: status.term,
            commit,
            pending: commit.saturating_sub(applied),
            leader: members.leader,
            is_voter: members.voters.contains(&self.engine.control.node_id),
            replicas,
        }
    }
}
