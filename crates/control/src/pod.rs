//! What a node does only as a pod of the Helm chart.

use std::collections::BTreeMap;
use std::net::IpAddr;

use futures::future::join_all;
use quiver_cluster::NodeId;

use crate::peer_requests::MEMBERS_MAX;
use crate::{ControlPlane, PeerRequest, ask};

/// Where Kubernetes runs this node.
#[derive(Clone, Debug)]
pub struct Pod {
    /// The node announces this address, because DNS caches learn it late.
    pub ip: IpAddr,
    /// The name of the Kubernetes node.
    pub machine: String,
}

impl ControlPlane {
    /// Returns the machine of this node, if it is known.
    pub fn machine(&self) -> Option<&str> {
        self.pod.as_ref().map(|pod| pod.machine.as_str())
    }

    /// Returns the machines of the nodes that respond and know theirs. It asks nobody unless this node knows its own.
    pub async fn machines(&self) -> BTreeMap<NodeId, String> {
        let Some((own, clients)) = self.machine().zip(self.clients()) else { return BTreeMap::new() };
        let state = self.meta.state();
        let others = state.layout().nodes().keys().filter(|id| **id != self.node_id).map(|id| async move {
            let machine: Option<String> = ask(clients, *id, &PeerRequest::Machine, MEMBERS_MAX).await.ok()?;
            Some((*id, machine?))
        });
        join_all(others).await.into_iter().flatten().chain([(self.node_id, own.to_owned())]).collect()
    }
}
