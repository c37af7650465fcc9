//! What a node does for another one whose data are damaged or lost: it says whether the cluster can replace them, and goes on
//! without the other one's vote where that is missing.
//!
//! Damaged data can be replaced once every group of their node has a leader and a majority without it. A group of two voters has
//! neither, but the other voter has everything, and can go on alone (`raft::lost_voter`). Only one of the two may, so:
//! - A damaged node gives up its number first: its data are marked, durably, and no start uses them under that number again. If
//!   an operator has them opened nevertheless, the node never goes on alone.
//! - Neither does a node that has found damage of its own. Two damaged nodes wait for the operator.
//! - A node without its disk can give up nothing. So the `meta` group says which nodes are lost, and none goes on alone that ever
//!   was ([`Layout::was_lost`](quiver_cluster::Layout::was_lost)).
//! - In a cluster of two nodes the `meta` group is such a pair itself, and an operator has to say that a node is lost
//!   ([`ControlPlane::give_up`]). That an empty node comes to its address is not enough: the disk may just not be mounted. If
//!   that happens to one machine today and to the other one tomorrow, each of the two would go on without the other.
//!
//! When data are damaged, the `meta` group comes first, as its state says whether the damaged node has the only replica of a
//! shard. If so, its data are kept, and the other groups are not touched.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::{join, join_all};
use quiver_cluster::{META_GROUP, NodeId};
use quiver_model::ShardId;
use quiver_raft::Group;
use quiver_runtime::task;

use crate::ControlPlane;
use crate::health::has_quorum;
use crate::meta::answers;

/// Groups whose leaders are checked at the same time.
const GROUPS_AT_ONCE_MAX: usize = 64;
/// How often a node looks for lost voters.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

impl ControlPlane {
    /// Starts the task that goes on without voters which the `meta` state calls lost.
    pub(crate) fn spawn_lost_voter_check(self: &Arc<ControlPlane>) {
        let weak = Arc::downgrade(self);
        task::spawn(async move {
            while let Some(control) = weak.upgrade().filter(|control| control.gate.is_open()) {
                for lost in control.lost_voters() {
                    control.go_on_without(lost).await;
                }
                drop(control);
                tokio::time::sleep(LOOK_INTERVAL).await;
            }
        });
    }

    /// Lost nodes that have a vote in groups without a majority.
    fn lost_voters(&self) -> BTreeSet<NodeId> {
        let (table, state) = (self.shards.table(), self.meta.state());
        let groups = table.running.values().map(|shard| &shard.group).chain([&self.meta_group]);
        let voters = groups.filter(|group| !has_quorum(group)).flat_map(|group| group.members().voters.into_keys());
        voters.filter(|id| state.layout().is_lost(*id)).collect()
    }

    /// An operator says that `lost` will not come back. If it was one of two nodes, no majority can decide this: the other one goes
    /// on alone.
    pub async fn give_up(&self, lost: NodeId) {
        if self.shards_without(lost).contains(&META_GROUP) && !answers(&self.meta_group).await {
            go_on_alone(&self.meta_group, lost).await;
        }
    }

    /// Checks whether the cluster has all data of the node at `address`, which is down. Returns its number, or the reason why
    /// it cannot be replaced. `given_up`: its number, if the others may go on without it.
    pub(crate) async fn check_replaceable(&self, address: &str, given_up: Option<NodeId>) -> Result<NodeId, String> {
        if let Some(lost) = given_up
            && self.shards_without(lost).contains(&META_GROUP)
        {
            go_on_alone(&self.meta_group, lost).await;
        }
        self.meta_group.read_barrier().await.map_err(|error| format!("the cluster has no leader: {error}"))?;
        let state = self.meta.state();
        let layout = state.layout();
        let known = layout.nodes().iter().find(|(id, node)| node.address == address && **id != self.node_id);
        let id = *known.ok_or_else(|| format!("the cluster knows no node at {address}"))?.0;
        if given_up == Some(id) && !layout.is_indispensable(id) {
            join(self.go_on_without(id), self.let_others_go_on_without(id)).await;
        }
        let mut counted = Vec::new();
        for collection in state.collections() {
            let shards = collection.all_shards().filter(|shard| layout.keeps(*shard, id));
            counted.extend(shards.map(|shard| (Arc::clone(collection), shard)));
        }
        let looks = counted.into_iter().map(|(collection, shard)| async move {
            let is_led = match self.shard_route(&collection, shard) {
                Ok(shard_route) => shard_route.barrier().await.is_ok(),
                Err(_) => false,
            };
            (!is_led).then(|| format!("{} of {:?}", collection.shard_number(shard), collection.name))
        });
        let looked: Vec<Option<String>> =
            futures::stream::iter(looks).buffer_unordered(GROUPS_AT_ONCE_MAX).collect().await;
        let missing: Vec<String> = looked.into_iter().flatten().collect();
        if missing.is_empty() {
            return Ok(id);
        }
        let why = match layout.is_indispensable(id) {
            true => " (of some it has the only replica)",
            false => "",
        };
        Err(format!("these shards have no leader and majority without it{why}: {}", missing.join(", ")))
    }

    /// The groups that this node could go on with alone, should `lost` lose its data. None if its own are damaged, or others may
    /// have gone on without it.
    fn groups_without(&self, lost: NodeId) -> Vec<Group> {
        if self.damage.is_known() || self.meta.state().layout().was_lost(self.node_id) {
            return Vec::new();
        }
        let table = self.shards.table();
        let groups = table.running.values().map(|shard| &shard.group).chain([&self.meta_group]);
        groups.filter(|group| group.can_go_on_without(lost)).cloned().collect()
    }

    /// The shards of these groups.
    pub fn shards_without(&self, lost: NodeId) -> Vec<ShardId> {
        self.groups_without(lost).iter().map(Group::shard).collect()
    }

    /// Goes on alone with these groups. `lost` has given up its number, or is lost according to the `meta` state.
    pub async fn go_on_without(&self, lost: NodeId) {
        let groups = self.groups_without(lost);
        join_all(groups.iter().map(|group| go_on_alone(group, lost))).await;
    }
}

async fn go_on_alone(group: &Group, lost: NodeId) {
    let shard = group.shard();
    match group.go_on_without(lost).await {
        Ok(()) => tracing::warn!(
            %shard,
            node = lost,
            "the data of a shard's other voter are damaged or lost: until they are replaced, only this node has the shard",
        ),
        Err(error) => tracing::warn!(%shard, node = lost, %error, "cannot continue without another node yet; retrying"),
    }
}
