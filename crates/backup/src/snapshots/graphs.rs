//! Decides whether a snapshot carries HNSW graphs, and hands them to the replicas that recover it.
//!
//! Graphs are the only indexes that are taken from a snapshot of another cluster. They take most of the time to build, and a forged
//! one can only lower the recall. Forged posting lists or payload indexes would change results, and checking them costs as much as
//! building them.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use quiver_cluster::Image;
use quiver_control::{PeerRequest, ShardRoute, ask, holders};
use quiver_model::ShardId;
use quiver_runtime::task;
use quiver_shard::GraphPart;

use super::joined;
use crate::{EngineError, Error, Snapshots};

/// How long another node may take to say whether it has graphs.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a replica may take for a part, and for the last one, with which it adopts the graphs.
const PART_TIMEOUT: Duration = Duration::from_secs(30);
const END_TIMEOUT: Duration = Duration::from_secs(600);

/// The graphs of an image with fewer vectors are built within a fraction of a second.
const IMAGE_VECTORS_MIN: u64 = 2_000;

/// Returns whether a snapshot should carry the graphs of a cold shard.
pub(super) fn has_large_graph(image: &Image) -> bool {
    image.counts.indexed_vectors >= IMAGE_VECTORS_MIN
}

impl Snapshots {
    /// Returns whether a snapshot of these shards should carry graphs. Earlier releases cannot read such a file, so it does not if there
    /// is nothing to gain, or if any node of the cluster may run one of them.
    pub(super) async fn carries_graphs(&self, shards: &[&ShardRoute], has_cold_graphs: bool) -> bool {
        let ids: Vec<ShardId> = shards.iter().map(|shard| shard.id()).collect();
        let (control, has_own) = (&self.control, has_cold_graphs || self.has_graphs(&ids));
        let may_have = has_own || shards.iter().any(|shard| shard.local().is_none());
        let Some(clients) = control.clients().filter(|_| may_have) else { return has_own };
        let request = PeerRequest::HasGraphs { shards: ids };
        let responses =
            join_all(self.other_nodes().into_iter().map(|id| ask::<bool>(clients, id, &request, PROBE_TIMEOUT))).await;
        responses.iter().all(Result::is_ok) && (has_own || responses.contains(&Ok(true)))
    }

    /// Returns the other nodes of the cluster, except those that are lost.
    pub(super) fn other_nodes(&self) -> BTreeSet<u64> {
        let (state, own) = (self.control.state(), self.control.node_id());
        state.layout().nodes().keys().copied().filter(|id| *id != own && !state.layout().is_lost(*id)).collect()
    }

    /// Returns whether this node has a graph of any of these shards that a snapshot should carry.
    pub fn has_graphs(&self, shards: &[ShardId]) -> bool {
        let replicas = self.control.replicas();
        shards.iter().filter_map(|id| replicas.running(*id)).any(|running| !running.shard().graph_names().is_empty())
    }

    /// Returns the nodes that have a replica of a shard, this one included.
    pub(super) fn replica_nodes(&self, shard: ShardId) -> Vec<u64> {
        let (state, own) = (self.control.state(), self.control.node_id());
        holders(&state, shard, own)
            .iter()
            .map(|peer| peer.id)
            .chain(state.layout().keeps(shard, own).then_some(own))
            .collect()
    }

    /// Passes a part to the replicas on `nodes`, and removes those that have failed from the list. These build their graphs by themselves.
    pub(super) async fn send_graph(&self, shard: ShardId, nodes: &mut Vec<u64>, part: GraphPart) {
        let control = &self.control;
        let meta_index = control.meta_index();
        let timeout = if part == GraphPart::End { END_TIMEOUT } else { PART_TIMEOUT };
        let send = |node: u64| {
            let part = part.clone();
            async move {
                let sent = match control.clients().filter(|_| node != control.node_id()) {
                    Some(clients) => ask(clients, node, &PeerRequest::Graph { shard, meta_index, part }, timeout).await,
                    None => self.receive_graph(shard, meta_index, part).await.map_err(|error| error.to_string()),
                };
                let report = |why: &String| tracing::warn!(%shard, node, why, "a replica cannot take the graph of a snapshot, and builds its own");
                sent.inspect_err(report).ok().map(|()| node)
            }
        };
        *nodes = join_all(nodes.iter().copied().map(send)).await.into_iter().flatten().collect();
    }

    /// Passes a part to this node's replica, once that has all points that were acknowledged.
    pub async fn receive_graph(&self, shard: ShardId, meta_index: u64, part: GraphPart) -> Result<(), Error> {
        let control = &self.control;
        control.catch_up_to(meta_index).await?;
        let replica = control.opened(shard).await;
        let replica = replica
            .ok_or_else(|| EngineError::Unavailable { why: format!("shard {shard} does not run on this node") })?;
        // The first part may arrive before the new group has a leader.
        if !matches!(part, GraphPart::Begin { .. }) {
            replica.group.read_barrier().await.map_err(quiver_control::Error::from)?;
        }
        joined(task::spawn_blocking(move || replica.receive_graph(part).map_err(Error::from)).await)
    }
}
