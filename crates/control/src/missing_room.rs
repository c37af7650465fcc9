//! Replicas that wait for room on a disk or in memory. The leaders of their shards know them, and the leader of the `meta` group,
//! which plans where replicas go, asks all nodes for them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use futures::future::join_all;
use quiver_cluster::{Layout, NodeId};
use quiver_model::ShardId;
use quiver_peer::PeerClients;
use quiver_raft::NoRoom;
use serde::{Deserialize, Serialize};

use crate::peer_requests::{MEMBERS_MAX, PeerRequest, ask};
use crate::shards::Shards;

/// For how long a replica does not come back to a node that had no room for it.
const AVOIDED_FOR: Duration = Duration::from_secs(600);
/// Replicas that leave their places to others while they wait for room on their leaders' disks. Those that wait for room on their
/// own nodes are limited by the planner.
const WAITING_FOR_LEADERS_MAX: usize = 64;

/// A replica that gets no snapshot, for want of room.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct WaitingReplica {
    pub(crate) shard: ShardId,
    pub(crate) node: NodeId,
    pub(crate) no_room: NoRoom,
}

/// The replicas that wait for room, of the groups that this node leads.
pub(crate) fn waiting_replicas(shards: &Shards) -> Vec<WaitingReplica> {
    let mut waiting = Vec::new();
    for (shard, running) in &shards.table().running {
        let no_room = running.group.no_room();
        if no_room.is_empty() || !running.group.status().is_leader {
            continue;
        }
        // One with a vote has been filled before: it stays where it is.
        let learners = running.group.members().learners;
        let coming = no_room.into_iter().filter(|(node, _)| learners.contains_key(node));
        waiting.extend(coming.map(|(node, no_room)| WaitingReplica { shard: *shard, node, no_room }));
    }
    waiting
}

/// The same of these other nodes. Those that do not answer, and earlier versions, have none.
pub(crate) async fn waiting_elsewhere(clients: &PeerClients, nodes: Vec<NodeId>) -> Vec<WaitingReplica> {
    let request = &PeerRequest::WaitingReplicas;
    let asked = nodes.into_iter().map(|id| ask::<Vec<WaitingReplica>>(clients, id, request, MEMBERS_MAX));
    join_all(asked).await.into_iter().flatten().flatten().collect()
}

/// Where replicas had no room, as the planner knows it.
#[derive(Debug, Default)]
pub(crate) struct MissingRoom {
    /// What was missing, and when the shard's leader last said so.
    known: BTreeMap<(ShardId, NodeId), (NoRoom, Instant)>,
}

impl MissingRoom {
    /// Notes all replicas that wait now. Returns whether there is anything to plan with.
    pub(crate) fn note(&mut self, layout: &Layout, waiting: Vec<WaitingReplica>) -> bool {
        let was_known = !self.known.is_empty();
        // A replica that does not wait any more is being filled, unless it has been placed elsewhere.
        self.known
            .retain(|(shard, node), (_, at)| !layout.replicas(*shard).contains(node) && at.elapsed() < AVOIDED_FOR);
        let now = Instant::now();
        self.known.extend(waiting.into_iter().map(|one| ((one.shard, one.node), (one.no_room, now))));
        was_known || !self.known.is_empty()
    }

    /// The nodes that had no room for a replica of a shard.
    pub(crate) fn by_shard(&self) -> BTreeSet<(ShardId, NodeId)> {
        // If the leader cannot write the snapshot, no other node helps.
        let own = self.known.iter().filter(|(_, (no_room, _))| *no_room != NoRoom::LeadersDisk);
        own.map(|(place, _)| *place).collect()
    }

    /// The shards whose new replicas cannot be filled now, so that others can.
    pub(crate) fn waiting(&self, layout: &Layout) -> BTreeSet<ShardId> {
        let placed = self.known.iter().filter(|((shard, node), _)| layout.replicas(*shard).contains(node));
        let (for_leaders, others): (Vec<_>, Vec<_>) =
            placed.partition(|(_, (no_room, _))| *no_room == NoRoom::LeadersDisk);
        let all = others.into_iter().chain(for_leaders.into_iter().take(WAITING_FOR_LEADERS_MAX));
        all.map(|((shard, _), _)| *shard).collect()
    }
}
