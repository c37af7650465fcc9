//! Status of all nodes and collections of the cluster, for operators.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures::future::join_all;
use quiver_control::NodeStatus;
use quiver_engine::with_deadline;

use crate::{Admin, Error, NodeReport, ReshardingReport, ShardLayout};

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

impl Admin {
    /// Asks every node. Those that do not answer in time are listed without a status.
    pub async fn cluster_telemetry(&self, deadline: Option<Instant>) -> Result<ClusterTelemetry, Error> {
        let _call = self.control.begin_request()?;
        let nodes = self.node_reports();
        let left =
            deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()).saturating_sub(MERGE_TIME));
        let within = left.unwrap_or(ANSWER_MAX).min(ANSWER_MAX);
        let statuses = join_all(nodes.iter().map(|node| self.control.status_of(node.id, within)));
        let names = self.collections();
        let collections = join_all(names.into_iter().map(|name| async move {
            let shards = self.shard_layouts(&name).await;
            // Unless it has been deleted meanwhile.
            Some((name.clone(), CollectionTelemetry { shards: shards.ok()?, resharding: self.resharding(&name).ok()? }))
        }));
        let asked =
            with_deadline(deadline, "asking the nodes", async { Ok::<_, Error>(tokio::join!(statuses, collections)) });
        let (statuses, collections) = asked.await?;
        Ok(ClusterTelemetry {
            nodes: nodes.into_iter().zip(statuses).collect(),
            is_cluster: self.is_of_cluster(),
            collections: collections.into_iter().flatten().collect(),
        })
    }
}
