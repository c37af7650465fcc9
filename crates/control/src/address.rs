//! Checks the address that a node registers. The node that had it before counts as lost from then on, so a wrong `cluster.uri` would
//! push a node out of the cluster that is well. So would a copy of a node's data: it has the number of that node.

use std::time::Duration;

use quiver_cluster::{Meta, NodeId};
use quiver_peer::{self as peer, Credentials, PeerClients};
use quiver_raft::Peer;

use crate::peer_requests::{PeerRequest, encode};

/// How long the node at an address may take to answer.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// Fails unless a node answers at `address` that waits to be let in, as a new one does.
pub(crate) async fn check_new(address: &str, credentials: Credentials) -> Result<(), String> {
    let unreached = |why: &str| format!("the cluster cannot reach the new node at {address}, its `cluster.uri`: {why}");
    match tokio::time::timeout(ANSWER_MAX, peer::cluster_of(address, credentials)).await {
        Ok(Ok(None)) => Ok(()),
        Ok(Ok(Some(_))) => Err(taken(address)),
        Ok(Err(error)) => Err(unreached(error.why())),
        Err(_) => Err(unreached("it does not respond")),
    }
}

/// Fails if the cluster has another node than `id` at `address`, and that runs there.
pub(crate) async fn check_free(meta: &Meta, clients: &PeerClients, id: NodeId, address: &str) -> Result<(), String> {
    let state = meta.state();
    let mut nodes = state.layout().nodes().iter();
    let Some((other, _)) = nodes.find(|(other, node)| **other != id && node.address == address) else { return Ok(()) };
    let peer = Peer { id: *other, address: address.to_owned() };
    // It has moved, and will register its new address.
    if clients.address(&peer).is_some_and(|now| now != address) {
        return Ok(());
    }
    // A node refuses what is meant for the one that had its address before.
    let asked = clients.call(&peer, encode(&PeerRequest::CatchUp { meta_index: 0 }), ANSWER_MAX).await;
    if asked.is_ok() { Err(taken(address)) } else { Ok(()) }
}

/// Why a node does not start whose data another process has, too, which runs at `address`.
pub(crate) fn copied(id: NodeId, address: &str) -> String {
    format!(
        "node {id} runs at {address}, and this one has a copy of its data; stop the other one, start this one with an empty \
         storage path, or make it an isolated copy with --timeline and a new name"
    )
}

fn taken(address: &str) -> String {
    format!("another node runs at {address}: `cluster.uri` has to be this node's own address")
}
