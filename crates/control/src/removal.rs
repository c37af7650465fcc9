//! What a node does once the cluster has removed it.
//!
//! A running node reads its removal in the `meta` state. It stops being ready at once, serves requests until load balancers have noticed
//! that, and then rejects them. A node that was stopped or cut off gets no more of that state, so it asks the others.
//!
//! A pod exists only because its StatefulSet wants a node. If it finds the volume of a node that was drained and removed, it sets that
//! data aside and joins as a new node. Anywhere else the operator has to start the node with an empty directory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quiver_cluster::{Layout, META_GROUP, Meta, NodeId, NodeState};
use quiver_peer::{self as peer, Credentials};
use quiver_runtime::task;
use quiver_runtime::timing::{REMOVED_NODE_LEARNS_FOR, REMOVED_NODE_SERVES_FOR};

use crate::data::Databases;
use crate::health::has_quorum;
use crate::identity::cluster_name;
use crate::{ClusterSettings, ControlPlane};

/// Why such a node is not ready, and why it rejects requests.
pub(crate) const NOT_READY: &str = "it was removed from the cluster";
const REJECTED: &str = "this node was removed from the cluster; send the request to another node";

/// How often a node without a quorum asks whether it was removed, and how long the others may take to respond.
const ASK_INTERVAL: Duration = Duration::from_secs(1);
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) fn is_removed(layout: &Layout, node: NodeId) -> bool {
    layout.is_lost(node) && !layout.nodes().contains_key(&node)
}

/// Returns whether a node holds no replicas and is not meant to get any.
pub(crate) fn is_drained(layout: &Layout, node: NodeId) -> bool {
    layout.nodes().get(&node).is_none_or(|known| known.site.state != NodeState::Up) && !layout.may_hold_replicas(node)
}

/// The nodes that were in the cluster a moment ago. Every node keeps this list, because it may become the leader
/// of the `meta` group, which goes on sending its log to a removed node for a while.
#[derive(Default)]
pub(crate) struct RecentNodes(BTreeMap<NodeId, Instant>);

impl RecentNodes {
    pub(crate) fn note(&mut self, layout: &Layout) {
        let there = layout.nodes().iter().filter(|(_, node)| node.site.state.is_there());
        self.0.extend(there.map(|(id, _)| (*id, Instant::now())));
        self.0.retain(|_, seen_at| seen_at.elapsed() < REMOVED_NODE_LEARNS_FOR);
    }

    pub(crate) fn removed(&self, layout: &Layout) -> impl Iterator<Item = NodeId> {
        self.0.keys().copied().filter(|id| is_removed(layout, *id))
    }
}

/// Returns the ID of the node that these databases belong to, if it was drained and then removed.
pub(crate) async fn drained_and_removed((_, logs, points): &Databases, cluster: &ClusterSettings) -> Option<NodeId> {
    let id = quiver_raft::node_id(logs).ok().filter(|_| logs.shards().contains(&META_GROUP))?;
    let state = Meta::open(points.shard(META_GROUP)).ok()?.state();
    let asked = others_have_removed(id, cluster.others(), cluster.credentials(cluster_name(logs).ok()?));
    (is_drained(state.layout(), id) && (is_removed(state.layout(), id) || asked.await)).then_some(id)
}

/// A removal is never undone, so the word of one node is enough.
async fn others_have_removed(id: NodeId, others: impl Iterator<Item = &String>, credentials: Credentials) -> bool {
    let asked: FuturesUnordered<_> = others.map(|other| peer::has_removed(other, credentials.clone(), id)).collect();
    tokio::time::timeout(ASK_TIMEOUT, asked.any(std::future::ready)).await.unwrap_or(false)
}

impl ControlPlane {
    /// Starts the task that waits for the removal of this node.
    pub(crate) fn spawn_removal_check(self: &Arc<ControlPlane>) {
        let (weak, mut changes) = (Arc::downgrade(self), self.meta.changes());
        task::spawn(async move {
            loop {
                let _ = tokio::time::timeout(ASK_INTERVAL, changes.changed()).await;
                let Some(control) = weak.upgrade().filter(|control| control.gate.is_open()) else { return };
                let (id, gate) = (control.node_id, Arc::clone(&control.gate));
                let is_known = is_removed(control.meta.state().layout(), id);
                let others = control.membership.others().filter(|_| !is_known && !has_quorum(&control.meta_group));
                // A shutdown must not wait for the other nodes before it can close the databases.
                drop(control);
                let serves_for = match others {
                    _ if is_known => REMOVED_NODE_SERVES_FOR,
                    Some((others, credentials))
                        if others_have_removed(id, others.iter(), credentials.clone()).await =>
                    {
                        Duration::ZERO
                    }
                    _ => continue,
                };
                tracing::warn!(
                    "this node was removed from the cluster; stop it, or start it with an empty storage path"
                );
                if let Some(control) = weak.upgrade() {
                    control.is_removed.store(true, Ordering::Release);
                }
                tokio::time::sleep(serves_for).await;
                return gate.reject(REJECTED);
            }
        });
    }

    /// Returns whether this pod has started with the volume of a drained node, and has learned only later that it was removed.
    pub(crate) fn should_restart_as_new_node(&self) -> bool {
        self.pod.is_some()
            && self.is_removed.load(Ordering::Acquire)
            && !self.meta_lease.has_asked()
            && is_drained(self.meta.state().layout(), self.node_id)
    }
}
