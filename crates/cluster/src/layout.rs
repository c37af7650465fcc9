//! The nodes of the cluster and the desired placement of replicas: part of the `meta` group's state, and pure.
//!
//! The actual members of a Raft group are known to the group only; its leader changes them towards this layout.

use std::collections::{BTreeMap, BTreeSet};

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use quiver_model::ShardId;
use serde::{Deserialize, Deserializer, Serialize};

use crate::command::ChangeError;
use crate::placement::{NodeId, NodeState, Placement, Planner, Site};

/// A node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterNode {
    /// The address where it listens for other nodes.
    pub address: String,
    /// Its zone, and whether it may hold replicas.
    pub site: Site,
}

/// A change of the layout.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the fields name themselves")]
pub enum LayoutCommand {
    /// Names the cluster, unless it already has a name.
    NameCluster { cluster: String },
    /// Adds a node, or updates its address. Another node with the same address is marked as lost: this one has taken its
    /// place with an empty disk.
    Join { id: NodeId, address: String, zone: Option<String> },
    /// Refused unless the node is still in state `from`.
    SetState { id: NodeId, from: NodeState, state: NodeState },
    /// Removes a node that is lost or holds no replicas. Its id can never join again.
    RemoveNode { id: NodeId },
    /// Places new shards. Ignored for shards that are already placed.
    PlaceNew { places: Placement },
    /// Changes the placement of a shard. Refused unless the current placement is `from`.
    Place { shard: ShardId, from: Vec<NodeId>, to: Vec<NodeId> },
    /// The node is no longer a member of the shard's group. May come so late that it is one again: before a node deletes its
    /// replica, it asks the group.
    MemberRemoved { shard: ShardId, id: NodeId },
    /// The node should not lead any shard until it joins again, which it does at every start.
    StopLeading { id: NodeId },
    /// Requests a rebalancing of replicas.
    RequestRebalance,
    /// Replicas are balanced.
    Balanced,
}

/// The nodes, and the replicas that they should hold.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Layout {
    /// The cluster's name, which keeps nodes of different clusters apart.
    cluster: Option<String>,
    nodes: BTreeMap<NodeId, ClusterNode>,
    /// Ids of removed nodes.
    forgotten: BTreeSet<NodeId>,
    replicas: Placement,
    /// The initial members of each shard's group, while all of them are still members. A founder without a log
    /// initializes the group like the others. Once one has left, founders that never started could form a second
    /// majority. From then on, and on all other nodes, a new replica waits until the leader adds it.
    founders: OrdMap<ShardId, BTreeSet<NodeId>>,
    /// Nodes that should no longer hold a shard, but may still be members of its group.
    leaving: OrdMap<ShardId, BTreeSet<NodeId>>,
    /// Nodes that should not lead any shard, because they are about to stop.
    resting: BTreeSet<NodeId>,
    /// A node has joined or returned since replicas were last balanced.
    is_uneven: bool,
    /// Nodes that were lost and came back. The last field, as the first version neither writes nor expects it: a copy that
    /// comes from there lacks them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty", deserialize_with = "or_none")]
    returned: BTreeSet<NodeId>,
}

/// What the first version wrote ends before this.
fn or_none<'de, D: Deserializer<'de>>(deserializer: D) -> Result<BTreeSet<NodeId>, D::Error> {
    Ok(BTreeSet::deserialize(deserializer).unwrap_or_default())
}

impl Layout {
    /// The cluster's name.
    pub fn cluster(&self) -> Option<&str> {
        self.cluster.as_deref()
    }

    /// All nodes, by id.
    pub fn nodes(&self) -> &BTreeMap<NodeId, ClusterNode> {
        &self.nodes
    }

    /// The nodes that should hold a shard; the first should lead it.
    pub fn replicas(&self, shard: ShardId) -> &[NodeId] {
        self.replicas.get(&shard).map_or(&[], Vec::as_slice)
    }

    /// The nodes that should no longer hold a shard, but may still be members of its group.
    pub fn leaving_replicas(&self, shard: ShardId) -> BTreeSet<NodeId> {
        self.leaving.get(&shard).cloned().unwrap_or_default()
    }

    /// Whether a node must keep its replica of a shard: it should hold it, or may still be a member of the group.
    pub fn keeps(&self, shard: ShardId, node: NodeId) -> bool {
        let is_leaving = || self.leaving.get(&shard).is_some_and(|leaving| leaving.contains(&node));
        self.replicas(shard).contains(&node) || is_leaving()
    }

    /// Whether a node is given up: another one has taken its address, or it was removed.
    pub fn is_lost(&self, node: NodeId) -> bool {
        let is_marked = |known: &ClusterNode| known.site.state == NodeState::Lost;
        self.forgotten.contains(&node) || self.nodes.get(&node).is_some_and(is_marked)
    }

    /// Whether a node is lost, or was and came back. Others may have gone on without it, so it must never go on without them.
    ///
    /// Once true, this stays true, and all copies of the state come from one log. So of two nodes at most one ever finds in its
    /// copy that the other one is lost and it never was, however old the copies are.
    pub fn was_lost(&self, node: NodeId) -> bool {
        self.is_lost(node) || self.returned.contains(&node)
    }

    /// Whether a node should not lead any shard.
    pub fn must_not_lead(&self, node: NodeId) -> bool {
        self.resting.contains(&node)
    }

    /// Whether replicas should be rebalanced.
    pub fn is_uneven(&self) -> bool {
        self.is_uneven
    }

    /// The shards with a replica that is being removed, where that is possible: all nodes that should hold the shard are up, and
    /// so is a majority of all its members.
    pub fn moving(&self) -> impl Iterator<Item = ShardId> {
        let is_there = move |node: &&NodeId| self.nodes.get(node).is_some_and(|node| node.site.state.is_there());
        let up = self.nodes.iter().filter(|(_, node)| node.site.state == NodeState::Up);
        let up: BTreeSet<NodeId> = up.map(|(id, _)| *id).collect();
        let can_move = move |(shard, leaving): &(&ShardId, &BTreeSet<NodeId>)| {
            let replicas = self.replicas(**shard);
            let member_count = replicas.len() + leaving.len();
            let there = replicas.iter().chain(*leaving).filter(is_there).count();
            // What is on its way to a node that is drained by now goes elsewhere, if it can: the node's disk may be full.
            let is_final =
                replicas.iter().all(|node| up.contains(node)) || up.iter().all(|node| replicas.contains(node));
            !leaving.is_empty() && is_final && replicas.iter().all(|node| is_there(&node)) && 2 * there > member_count
        };
        self.leaving.iter().filter(can_move).map(|(shard, _)| *shard)
    }

    /// Whether a node should hold any replica, or may still be a member of any group.
    pub fn may_hold_replicas(&self, node: NodeId) -> bool {
        self.replicas.values().any(|nodes| nodes.contains(&node))
            || self.leaving.values().any(|nodes| nodes.contains(&node))
    }

    /// The shards of which a node has the only replica.
    pub fn only_replicas(&self, node: NodeId) -> impl Iterator<Item = ShardId> {
        let has_only_replica = move |(shard, nodes): &(&ShardId, &Vec<NodeId>)| {
            let is_own_or_lost =
                |id: &NodeId| *id == node || self.nodes.get(id).is_none_or(|one| one.site.state == NodeState::Lost);
            self.keeps(**shard, node) && nodes.iter().chain(&self.leaving_replicas(**shard)).all(is_own_or_lost)
        };
        self.replicas.iter().filter(has_only_replica).map(|(shard, _)| *shard)
    }

    /// Whether a node has the only replica of some shard.
    pub fn is_indispensable(&self, node: NodeId) -> bool {
        self.only_replicas(node).next().is_some()
    }

    /// The shards whose replicas are not, or are to be, where they were in `before`.
    pub fn moved_since(&self, before: &Layout) -> BTreeSet<ShardId> {
        let mut moved: BTreeSet<ShardId> = changed_keys(&self.replicas, &before.replicas).collect();
        moved.extend(changed_keys(&self.leaving, &before.leaving));
        moved.extend(changed_keys(&self.founders, &before.founders));
        moved
    }

    /// Whether the same nodes are there as in `before`, and may lead.
    pub fn has_nodes_of(&self, before: &Layout) -> bool {
        self.nodes == before.nodes && self.resting == before.resting
    }

    /// The replicas of all shards.
    pub fn placement(&self) -> &Placement {
        &self.replicas
    }

    /// The nodes that initialize the shard's group together, if this node has no log of it, ordered by which should
    /// lead. Empty: the node waits until the leader adds it.
    pub fn founders(&self, shard: ShardId, node: NodeId) -> Vec<NodeId> {
        let Some(founders) = self.founders.get(&shard).filter(|founders| founders.contains(&node)) else {
            return Vec::new();
        };
        let mut founders: Vec<NodeId> = founders.iter().copied().collect();
        let rank = |node: &NodeId| self.replicas(shard).iter().position(|replica| replica == node);
        founders.sort_by_key(|node| rank(node).unwrap_or(usize::MAX));
        founders
    }

    /// Returns all nodes that found a shard's group. There are none once one of them has left it.
    pub fn all_founders(&self, shard: ShardId) -> Vec<NodeId> {
        self.founders.get(&shard).into_iter().flatten().copied().collect()
    }

    pub(crate) fn end_founding(&mut self, shard: ShardId) {
        self.founders.remove(&shard);
    }

    /// The input for the planner.
    pub fn sites(&self) -> BTreeMap<NodeId, Site> {
        self.nodes.iter().map(|(id, node)| (*id, node.site.clone())).collect()
    }

    pub(crate) fn apply(&mut self, command: LayoutCommand) -> Result<(), ChangeError> {
        match command {
            LayoutCommand::NameCluster { cluster } => _ = self.cluster.get_or_insert(cluster),
            LayoutCommand::Join { id, address, zone } => self.join(id, address, zone)?,
            LayoutCommand::SetState { id, from, state } => {
                let site = &mut self.node_mut(id)?.site;
                if site.state != from {
                    return Err(ChangeError::NodeChanged { id });
                }
                site.state = state;
                self.is_uneven |= state == NodeState::Up;
                if from == NodeState::Lost {
                    self.returned.insert(id);
                }
            }
            LayoutCommand::StopLeading { id } => {
                self.node_mut(id)?;
                self.resting.insert(id);
            }
            LayoutCommand::RequestRebalance => self.is_uneven = true,
            LayoutCommand::Balanced => self.is_uneven = false,
            LayoutCommand::RemoveNode { id } => self.forget(id)?,
            LayoutCommand::Place { shard, from, to } => self.place(shard, &from, to)?,
            LayoutCommand::PlaceNew { places } => self.place_new(places),
            LayoutCommand::MemberRemoved { shard, id } => {
                self.founders.remove(&shard);
                if let Some(leaving) = self.leaving.get_mut(&shard) {
                    leaving.remove(&id);
                }
            }
        }
        let settled: Vec<ShardId> =
            self.leaving.iter().filter(|(_, nodes)| nodes.is_empty()).map(|(shard, _)| *shard).collect();
        settled.iter().for_each(|shard| _ = self.leaving.remove(shard));
        Ok(())
    }

    fn node_mut(&mut self, id: NodeId) -> Result<&mut ClusterNode, ChangeError> {
        self.nodes.get_mut(&id).ok_or(ChangeError::NodeUnknown { id })
    }

    fn join(&mut self, id: NodeId, address: String, zone: Option<String>) -> Result<(), ChangeError> {
        if self.forgotten.contains(&id) {
            return Err(ChangeError::NodeRemoved { id });
        }
        for (other, node) in &mut self.nodes {
            if *other != id && !address.is_empty() && node.address == address {
                node.site.state = NodeState::Lost;
                // Two nodes never have the same address.
                node.address.clear();
            }
        }
        self.resting.remove(&id);
        let known = self.nodes.get(&id).map(|node| node.site.state);
        // A node marked as lost that joins again had only changed its address, and still has its data.
        if known == Some(NodeState::Lost) {
            self.returned.insert(id);
        }
        let state = known.filter(|state| *state != NodeState::Lost).unwrap_or(NodeState::Up);
        self.is_uneven |= known != Some(state) && !self.replicas.is_empty();
        self.nodes.insert(id, ClusterNode { address, site: Site { zone, state } });
        Ok(())
    }

    fn place_new(&mut self, places: Placement) {
        let is_known = |nodes: &[NodeId]| !nodes.is_empty() && nodes.iter().all(|node| self.nodes.contains_key(node));
        let new: Vec<(ShardId, Vec<NodeId>)> =
            places.into_iter().filter(|(shard, nodes)| !self.replicas.contains_key(shard) && is_known(nodes)).collect();
        for (shard, nodes) in new {
            self.founders.insert(shard, nodes.iter().copied().collect());
            self.replicas.insert(shard, nodes);
        }
    }

    fn place(&mut self, shard: ShardId, from: &[NodeId], to: Vec<NodeId>) -> Result<(), ChangeError> {
        let is_known = !to.is_empty() && to.iter().all(|node| self.nodes.contains_key(node));
        let Some(replicas) = self.replicas.get_mut(&shard).filter(|replicas| is_known && *replicas == from) else {
            return Err(ChangeError::PlanOutdated { shard });
        };
        let leaving = self.leaving.entry(shard).or_default();
        leaving.extend(from);
        leaving.retain(|node| !to.contains(node));
        *replicas = to;
        Ok(())
    }

    fn forget(&mut self, id: NodeId) -> Result<(), ChangeError> {
        let is_lost = self.node_mut(id)?.site.state == NodeState::Lost;
        let held = self.replicas.iter().find(|(_, replicas)| replicas.contains(&id));
        let held = held.map(|(shard, _)| *shard);
        // It may still be a member, perhaps with the only copy.
        let left = self.leaving.iter().find(|(_, nodes)| nodes.contains(&id)).map(|(shard, _)| *shard);
        if let Some(shard) = held.or(left).filter(|_| !is_lost) {
            return Err(ChangeError::NodeHoldsShard { id, shard });
        }
        self.nodes.remove(&id);
        self.resting.remove(&id);
        self.returned.remove(&id);
        self.forgotten.insert(id);
        self.leaving = self.leaving.iter().map(|(shard, nodes)| (*shard, without(nodes, id))).collect();
        // Shards that only this node held keep their placement: no other node has their data.
        let left = |nodes: &Vec<NodeId>| if nodes.len() > 1 { without(nodes, id) } else { nodes.clone() };
        self.replicas = self.replicas.iter().map(|(shard, nodes)| (*shard, left(nodes))).collect();
        Ok(())
    }

    /// Drops everything about shards that no longer exist.
    pub(crate) fn remove_shards<'a>(&mut self, shards: impl Iterator<Item = &'a ShardId>) {
        for shard in shards {
            self.replicas.remove(shard);
            self.founders.remove(shard);
            self.leaving.remove(shard);
        }
    }

    /// Plans a placement for those of `shards` that have none, for [`LayoutCommand::PlaceNew`]. `shards` has the number of
    /// replicas of each. Uses nodes that answer, if there are any. Empty while there are no nodes.
    pub fn plan(
        &self,
        shards: impl IntoIterator<Item = (ShardId, usize)>,
        answers: &dyn Fn(NodeId) -> bool,
    ) -> Placement {
        let is_new = |(shard, _): &(ShardId, usize)| !self.replicas.contains_key(shard);
        let mut new = shards.into_iter().filter(is_new).peekable();
        if new.peek().is_none() {
            return Placement::new();
        }
        let mut sites = self.sites();
        if sites.values().all(|site| site.state != NodeState::Up) {
            // All are being drained, and the shards have to be somewhere.
            let drained = sites.values_mut().filter(|site| site.state == NodeState::Draining);
            drained.for_each(|site| site.state = NodeState::Up);
        }
        let is_up = |(id, site): (&NodeId, &Site)| site.state == NodeState::Up && answers(*id);
        if sites.iter().any(is_up) {
            sites.retain(|id, site| is_up((id, site)));
        }
        let mut planner = Planner::new(&sites, self.replicas.clone());
        let placed = new.map(|(shard, count)| (shard, planner.place(shard, count.max(1)).to_vec()));
        placed.filter(|(_, nodes)| !nodes.is_empty()).collect()
    }
}

fn without<T: Clone + IntoIterator<Item = NodeId> + FromIterator<NodeId>>(nodes: &T, id: NodeId) -> T {
    nodes.clone().into_iter().filter(|node| *node != id).collect()
}

/// The keys whose values are not the same, or that only one of the maps has.
fn changed_keys<K: Ord + Copy, V: PartialEq>(one: &OrdMap<K, V>, other: &OrdMap<K, V>) -> impl Iterator<Item = K> {
    one.diff(other).map(|change| match change {
        DiffItem::Add(key, _) | DiffItem::Remove(key, _) | DiffItem::Update { new: (key, _), .. } => *key,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn join(layout: &mut Layout, id: NodeId) {
        let address = format!("node-{id}:6335");
        layout.apply(LayoutCommand::Join { id, address, zone: None }).unwrap();
    }

    fn three_nodes() -> Layout {
        let mut layout = Layout::default();
        (1..=3).for_each(|id| join(&mut layout, id));
        layout
    }

    /// Applies what the log does when exactly these shards exist: drops others and places new ones.
    fn set_shards(layout: &mut Layout, ids: std::ops::Range<u64>, count: usize) {
        let shards: BTreeSet<ShardId> = ids.map(ShardId).collect();
        let gone: Vec<ShardId> = layout.replicas.keys().copied().filter(|shard| !shards.contains(shard)).collect();
        layout.remove_shards(gone.iter());
        let places = layout.plan(shards.iter().map(|shard| (*shard, count)), &|_| true);
        layout.apply(LayoutCommand::PlaceNew { places }).unwrap();
    }

    #[test]
    fn new_shards_are_placed_once_there_is_a_node() {
        let mut layout = Layout::default();
        set_shards(&mut layout, 1..3, 3);
        assert!(layout.placement().is_empty());
        join(&mut layout, 1);
        set_shards(&mut layout, 1..3, 3);
        assert_eq!(layout.replicas(ShardId(1)), [1]);
        assert_eq!(layout.founders(ShardId(1), 1), [1]);
        join(&mut layout, 2);
        set_shards(&mut layout, 1..4, 2);
        assert_eq!(layout.replicas(ShardId(1)), [1], "placed shards do not move by themselves");
        assert_eq!(layout.founders(ShardId(3), 2), layout.replicas(ShardId(3)));
        let again = Placement::unit(ShardId(3), vec![1]);
        layout.apply(LayoutCommand::PlaceNew { places: again }).unwrap();
        assert_eq!(layout.replicas(ShardId(3)).len(), 2);
        set_shards(&mut layout, 3..4, 2);
        assert_eq!(layout.placement().len(), 1);
        assert!(layout.founders(ShardId(1), 1).is_empty());
    }

    #[test]
    fn new_shards_are_placed_though_all_nodes_are_drained() {
        let (mut layout, drained) = (three_nodes(), NodeState::Draining);
        for id in 1..=3 {
            layout.apply(LayoutCommand::SetState { id, from: NodeState::Up, state: drained }).unwrap();
        }
        set_shards(&mut layout, 1..2, 2);
        assert_eq!(layout.replicas(ShardId(1)).len(), 2);
        layout.apply(LayoutCommand::SetState { id: 3, from: drained, state: NodeState::Up }).unwrap();
        set_shards(&mut layout, 1..3, 2);
        assert_eq!(layout.replicas(ShardId(2)), [3]);
    }

    #[test]
    fn no_node_initializes_a_group_that_a_founder_has_left() {
        let mut layout = three_nodes();
        set_shards(&mut layout, 1..2, 3);
        let from = layout.replicas(ShardId(1)).to_vec();
        layout.apply(LayoutCommand::Place { shard: ShardId(1), from: from.clone(), to: vec![2, 3] }).unwrap();
        assert_eq!(layout.founders(ShardId(1), 1), [2, 3, 1], "it may still be a member");
        assert!(layout.keeps(ShardId(1), 1) && layout.keeps(ShardId(1), 2) && !layout.keeps(ShardId(1), 4));
        layout.apply(LayoutCommand::MemberRemoved { shard: ShardId(1), id: 1 }).unwrap();
        assert!(!layout.keeps(ShardId(1), 1));
        assert!(
            (1..=3).all(|node| layout.founders(ShardId(1), node).is_empty()),
            "two founders that never started could form a second group"
        );
        let late = layout.apply(LayoutCommand::Place { shard: ShardId(1), from, to: vec![1] });
        assert_eq!(late, Err(ChangeError::PlanOutdated { shard: ShardId(1) }));
        let unknown = LayoutCommand::Place { shard: ShardId(1), from: vec![2, 3], to: vec![9] };
        assert_eq!(layout.apply(unknown), Err(ChangeError::PlanOutdated { shard: ShardId(1) }));
    }

    #[test]
    fn a_new_node_at_a_known_address_marks_the_old_one_as_lost() {
        let mut layout = three_nodes();
        let address = layout.nodes()[&2].address.clone();
        layout.apply(LayoutCommand::Join { id: 7, address: address.clone(), zone: None }).unwrap();
        assert_eq!(layout.nodes()[&2].site.state, NodeState::Lost);
        assert_eq!(layout.nodes()[&7], ClusterNode { address, site: Site { zone: None, state: NodeState::Up } });
        assert!(layout.is_lost(2) && !layout.was_lost(7));
        // The old node had only changed its address.
        join(&mut layout, 2);
        assert_eq!(layout.nodes()[&2].site.state, NodeState::Up);
        assert!(layout.was_lost(2) && !layout.is_lost(2));
        layout.apply(LayoutCommand::RemoveNode { id: 2 }).unwrap();
        let back = LayoutCommand::Join { id: 2, address: "elsewhere:6335".to_owned(), zone: None };
        assert_eq!(layout.apply(back), Err(ChangeError::NodeRemoved { id: 2 }));
        // A node can join again with another address.
        layout
            .apply(LayoutCommand::Join { id: 3, address: "new:6335".to_owned(), zone: Some("z".to_owned()) })
            .unwrap();
        assert_eq!(layout.nodes()[&3].address, "new:6335");
    }

    #[test]
    fn a_node_can_be_removed_once_it_is_lost_or_holds_nothing() {
        let mut layout = three_nodes();
        set_shards(&mut layout, 1..2, 3);
        assert_eq!(
            layout.apply(LayoutCommand::RemoveNode { id: 2 }),
            Err(ChangeError::NodeHoldsShard { id: 2, shard: ShardId(1) })
        );
        layout.apply(LayoutCommand::SetState { id: 2, from: NodeState::Up, state: NodeState::Lost }).unwrap();
        layout.apply(LayoutCommand::RemoveNode { id: 2 }).unwrap();
        assert_eq!(layout.replicas(ShardId(1)), [1, 3]);
        assert_eq!(layout.apply(LayoutCommand::RemoveNode { id: 2 }), Err(ChangeError::NodeUnknown { id: 2 }));
        assert_eq!(
            layout.apply(LayoutCommand::SetState { id: 9, from: NodeState::Up, state: NodeState::Up }),
            Err(ChangeError::NodeUnknown { id: 9 })
        );
    }

    #[test]
    fn a_node_that_may_still_be_a_member_cannot_be_removed() {
        let mut layout = three_nodes();
        set_shards(&mut layout, 1..2, 1);
        let from = layout.replicas(ShardId(1)).to_vec();
        let to = if from == [2] { vec![3] } else { vec![2] };
        layout.apply(LayoutCommand::Place { shard: ShardId(1), from: from.clone(), to }).unwrap();
        let forget = || LayoutCommand::RemoveNode { id: from[0] };
        let held = Err(ChangeError::NodeHoldsShard { id: from[0], shard: ShardId(1) });
        assert_eq!(layout.apply(forget()), held, "it has the only copy");
        layout.apply(LayoutCommand::MemberRemoved { shard: ShardId(1), id: from[0] }).unwrap();
        assert_eq!(layout.apply(forget()), Ok(()));
    }

    #[test]
    fn a_replica_on_its_way_to_a_node_that_is_drained_does_not_hold_up_others() {
        let mut layout = three_nodes();
        set_shards(&mut layout, 1..2, 1);
        let from = layout.replicas(ShardId(1)).to_vec();
        let to = if from == [2] { 3 } else { 2 };
        layout.apply(LayoutCommand::Place { shard: ShardId(1), from: from.clone(), to: vec![to] }).unwrap();
        assert_eq!(layout.moving().count(), 1);
        let drain = |id| LayoutCommand::SetState { id, from: NodeState::Up, state: NodeState::Draining };
        layout.apply(drain(from[0])).unwrap();
        assert_eq!(layout.moving().count(), 1, "it leaves a node that is drained");
        layout.apply(drain(to)).unwrap();
        assert_eq!(layout.moving().count(), 0, "there is another node");
        layout.apply(drain(6 - from[0] - to)).unwrap();
        assert_eq!(layout.moving().count(), 1);
    }

    #[test]
    fn a_node_with_the_only_replica_of_a_shard_is_indispensable() {
        let mut layout = three_nodes();
        set_shards(&mut layout, 1..2, 2);
        let held = layout.replicas(ShardId(1)).to_vec();
        assert!((1..=3).all(|node| !layout.is_indispensable(node)));
        layout.apply(LayoutCommand::SetState { id: held[1], from: NodeState::Up, state: NodeState::Lost }).unwrap();
        assert!(layout.is_indispensable(held[0]), "the other one's replica is lost");
        let mut layout = three_nodes();
        set_shards(&mut layout, 2..3, 1);
        let only = layout.replicas(ShardId(2))[0];
        assert!(layout.is_indispensable(only));
        let to = (1..=3).find(|node| *node != only).unwrap();
        layout.apply(LayoutCommand::Place { shard: ShardId(2), from: vec![only], to: vec![to] }).unwrap();
        assert!(!layout.is_indispensable(to), "the other node may still have the data");
    }

    #[test]
    fn a_change_of_an_outdated_node_state_is_refused() {
        let mut layout = three_nodes();
        layout.apply(LayoutCommand::SetState { id: 1, from: NodeState::Up, state: NodeState::Draining }).unwrap();
        let away = LayoutCommand::SetState { id: 1, from: NodeState::Up, state: NodeState::Away };
        assert_eq!(layout.apply(away), Err(ChangeError::NodeChanged { id: 1 }));
        assert_eq!(layout.nodes()[&1].site.state, NodeState::Draining);
    }

    #[test]
    fn a_node_that_should_not_lead_may_lead_again_after_its_next_start() {
        let mut layout = three_nodes();
        layout.apply(LayoutCommand::StopLeading { id: 2 }).unwrap();
        assert!(layout.must_not_lead(2) && !layout.must_not_lead(1));
        join(&mut layout, 2);
        assert!(!layout.must_not_lead(2));
        assert_eq!(layout.apply(LayoutCommand::StopLeading { id: 9 }), Err(ChangeError::NodeUnknown { id: 9 }));
    }

    #[test]
    fn a_new_or_returning_node_triggers_rebalancing() {
        let mut layout = three_nodes();
        assert!(!layout.is_uneven(), "there are no replicas");
        set_shards(&mut layout, 1..9, 2);
        join(&mut layout, 2);
        assert!(!layout.is_uneven(), "it was up already");
        join(&mut layout, 4);
        assert!(layout.is_uneven());
        layout.apply(LayoutCommand::Balanced).unwrap();
        assert!(!layout.is_uneven());
        layout.apply(LayoutCommand::SetState { id: 2, from: NodeState::Up, state: NodeState::Away }).unwrap();
        assert!(!layout.is_uneven());
        layout.apply(LayoutCommand::SetState { id: 2, from: NodeState::Away, state: NodeState::Up }).unwrap();
        assert!(layout.is_uneven(), "its replicas have moved to other nodes meanwhile");
    }

    fn change_of_a_node() -> impl Strategy<Value = LayoutCommand> {
        use NodeState::{Away, Draining, DrainingAway, Lost, Up};
        let state = || prop::sample::select(vec![Up, Draining, Lost, Away, DrainingAway]);
        let join =
            |(id, place): (NodeId, u8)| LayoutCommand::Join { id, address: format!("node-{place}:6335"), zone: None };
        prop_oneof![
            4 => (1..4_u64, 1..4_u8).prop_map(join),
            4 => (1..4_u64, state(), state()).prop_map(|(id, from, state)| LayoutCommand::SetState { id, from, state }),
            1 => (1..4_u64).prop_map(|id| LayoutCommand::RemoveNode { id }),
        ]
    }

    proptest! {
        #[test]
        fn of_two_nodes_at_most_one_ever_goes_on_without_the_other(
            commands in prop::collection::vec(change_of_a_node(), 0..40),
        ) {
            let (mut layout, mut gone_on) = (Layout::default(), BTreeSet::new());
            for command in commands {
                // May be refused.
                let _ = layout.apply(command);
                let pairs = (1..4).flat_map(|node| (1..4).map(move |other| (node, other)));
                gone_on.extend(pairs.filter(|(node, other)| layout.is_lost(*other) && !layout.was_lost(*node)));
            }
            prop_assert!(gone_on.iter().all(|(node, other)| !gone_on.contains(&(*other, *node))), "{:?}", gone_on);
        }
    }

    #[test]
    fn a_cluster_keeps_its_first_name() {
        let mut layout = Layout::default();
        for cluster in ["a", "b"] {
            layout.apply(LayoutCommand::NameCluster { cluster: cluster.to_owned() }).unwrap();
        }
        assert_eq!(layout.cluster(), Some("a"));
    }
}
