//! Telemetry of all nodes of the cluster (`GET /cluster/telemetry`).

use std::collections::BTreeMap;

use quiver_service::{ClusterTelemetry, NodeReport, NodeStatus, ShardLayout};
use schemars::JsonSchema;
use serde::Serialize;

use super::call::Call;
use super::cluster::{ConsensusStatus, RaftRole, ReplicaStateOut, ReshardingInfo, ShardTransfer, shard_transfers};
use super::envelope::{Envelope, answer};
use super::shapes::KeyOut;

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "DistributedTelemetryData")]
pub(super) struct Telemetry {
    collections: BTreeMap<String, Collection>,
    cluster: Cluster,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "DistributedCollectionTelemetry")]
struct Collection {
    id: String,
    shards: Vec<Shard>,
    reshardings: Vec<ReshardingInfo>,
    shard_transfers: Vec<ShardTransfer>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "DistributedShardTelemetry")]
struct Shard {
    id: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<KeyOut>,
    replicas: Vec<Replica>,
}

/// A replica. The numbers are absent if its node did not respond. Only Quiver has its last applied log entry.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "DistributedReplicaTelemetry")]
struct Replica {
    peer_id: u64,
    state: ReplicaStateOut,
    #[serde(flatten)]
    held: Option<Held>,
}

#[derive(Serialize, JsonSchema)]
struct Held {
    /// Vectors in the HNSW graphs.
    total_optimized_points: u64,
    num_points: u64,
    num_vectors: u64,
    applied_index: u64,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "DistributedClusterTelemetry")]
struct Cluster {
    enabled: bool,
    number_of_peers: usize,
    peers: BTreeMap<String, Node>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "DistributedPeerInfo")]
struct Node {
    uri: String,
    responsive: bool,
    /// The Kubernetes node that it runs on. Only Quiver has this, and only in pods of its Helm chart.
    #[serde(skip_serializing_if = "Option::is_none")]
    machine: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    details: Option<Details>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "DistributedPeerDetails")]
struct Details {
    /// The version of the server.
    version: String,
    role: RaftRole,
    is_voter: bool,
    term: u64,
    commit: u64,
    num_pending_operations: u64,
    consensus_thread_status: ConsensusStatus,
}

/// `details_level` is ignored: the response always has all details.
pub(super) async fn cluster(call: Call<()>) -> Envelope<Telemetry> {
    let deadline = call.deadline()?;
    let own = call.service.node_id();
    let (telemetry, mut machines) = tokio::join!(call.service.cluster_telemetry(deadline), call.service.machines());
    let ClusterTelemetry { nodes, is_cluster, collections } = telemetry?;
    let statuses: BTreeMap<u64, NodeStatus> =
        nodes.iter().filter_map(|(node, status)| Some((node.id, status.clone()?))).collect();
    let collection = |(name, one): (String, quiver_service::CollectionTelemetry)| {
        let collection = Collection {
            id: name.clone(),
            shard_transfers: one.shards.iter().flat_map(shard_transfers).collect(),
            shards: one.shards.into_iter().map(|layout| Shard::new(layout, &statuses)).collect(),
            reshardings: one.resharding.into_iter().map(|report| ReshardingInfo::new(own, report)).collect(),
        };
        (name, collection)
    };
    let peer = |(node, status): (NodeReport, _)| {
        let machine = machines.remove(&node.id);
        (node.id.to_string(), Node::new(node, status, machine))
    };
    let telemetry = Telemetry {
        collections: collections.into_iter().map(collection).collect(),
        cluster: Cluster {
            enabled: is_cluster,
            number_of_peers: nodes.len(),
            peers: nodes.into_iter().map(peer).collect(),
        },
    };
    answer(call.started, telemetry)
}

impl Shard {
    fn new(layout: ShardLayout, statuses: &BTreeMap<u64, NodeStatus>) -> Shard {
        let replicas = layout.replicas.iter().map(|replica| {
            let held = statuses.get(&replica.node).and_then(|node| node.replicas.get(&layout.shard));
            let held = held.map(|status| Held {
                total_optimized_points: status.indexed_vector_count,
                num_points: status.point_count,
                num_vectors: status.indexed_vector_count + status.tail_vector_count,
                applied_index: status.applied_index,
            });
            Replica { peer_id: replica.node, state: ReplicaStateOut::new(replica.state), held }
        });
        Shard { id: layout.number, replicas: replicas.collect(), key: layout.key.map(KeyOut) }
    }
}

impl Node {
    fn new(node: NodeReport, status: Option<NodeStatus>, machine: Option<String>) -> Node {
        let id = node.id;
        let details = status.map(|status| Details {
            version: status.version,
            role: RaftRole::new(status.leader == Some(id)),
            is_voter: status.is_voter,
            term: status.term,
            commit: status.commit,
            num_pending_operations: status.pending,
            consensus_thread_status: ConsensusStatus::new(status.leader),
        });
        Node { uri: format!("http://{}/", node.address), responsive: details.is_some(), machine, details }
    }
}
