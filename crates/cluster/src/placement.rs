//! Plans which nodes hold the replicas of each shard. Pure, so that a plan can be inspected before it is carried out.
//!
//! The first node in a shard's list should lead it. A plan never removes a replica without a replacement, which is
//! added before the old replica is removed.
//!
//! Goals, by priority: the replicas of a shard are on different nodes, in as many zones as possible; all nodes hold
//! about the same number of replicas and lead about the same number of shards; few moves.

use std::collections::{BTreeMap, BTreeSet};

use imbl::OrdMap;
use quiver_model::ShardId;
use serde::{Deserialize, Serialize};

/// A node for which so many replicas wait, as it has no room for them, gets no further ones.
const WAITING_MAX: usize = 8;

/// A node's id.
pub type NodeId = u64;

/// The properties of a node that matter to the planner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Site {
    /// Nodes in the same zone may fail together.
    pub zone: Option<String>,
    /// Whether it may hold replicas.
    pub state: NodeState,
}

/// Whether a node may hold replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeState {
    /// Holds replicas and gets new ones.
    Up,
    /// Gets no new replicas; those it has are moved to other nodes.
    Draining,
    /// Lost for good: its replicas are replaced from the remaining ones.
    Lost,
    /// Unreachable for some time: gets no new replicas, and those it has are replaced where other nodes can take them.
    Away,
    /// The same, and will be drained when it returns.
    DrainingAway,
}

impl NodeState {
    /// Whether the node is reachable.
    pub fn is_there(self) -> bool {
        matches!(self, NodeState::Up | NodeState::Draining)
    }

    /// Whether the node is unreachable, but may return.
    pub fn is_away(self) -> bool {
        matches!(self, NodeState::Away | NodeState::DrainingAway)
    }
}

/// The replicas of each shard. Copies share what is the same in them.
pub type Placement = OrdMap<ShardId, Vec<NodeId>>;

/// The move of a replica from one node to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Move {
    /// The replica's shard.
    pub shard: ShardId,
    /// The node that loses the replica, after `to` has caught up.
    pub from: NodeId,
    /// The node that gets the replica.
    pub to: NodeId,
}

/// Plans changes of a placement. Each plan is based on the previous one.
pub struct Planner<'a> {
    sites: &'a BTreeMap<NodeId, Site>,
    placement: Placement,
    /// The shards with a replica on each node that is up, by node.
    held: BTreeMap<NodeId, BTreeSet<ShardId>>,
    /// The number of shards that each node should lead.
    led: BTreeMap<NodeId, usize>,
    /// The nodes that are up, ordered by their number of replicas, then by the number of shards they lead.
    by_load: BTreeSet<(usize, usize, NodeId)>,
    /// Nodes that had no room for a replica of a shard.
    no_room: BTreeSet<(ShardId, NodeId)>,
}

impl<'a> Planner<'a> {
    /// A planner for the current `placement`.
    pub fn new(sites: &'a BTreeMap<NodeId, Site>, placement: Placement) -> Planner<'a> {
        let up = sites.iter().filter(|(_, site)| site.state == NodeState::Up).map(|(id, _)| *id);
        let (mut held, mut led): (BTreeMap<NodeId, Vec<ShardId>>, BTreeMap<NodeId, usize>) =
            (up.map(|id| (id, Vec::new())).collect(), BTreeMap::new());
        for (shard, replicas) in &placement {
            for (place, node) in replicas.iter().enumerate() {
                let Some(held) = held.get_mut(node) else { continue };
                held.push(*shard);
                *led.entry(*node).or_default() += usize::from(place == 0);
            }
        }
        let load =
            |(node, held): (&NodeId, &Vec<ShardId>)| (held.len(), led.get(node).copied().unwrap_or_default(), *node);
        let by_load = held.iter().map(load).collect();
        let held = held.into_iter().map(|(node, shards)| (node, shards.into_iter().collect())).collect();
        Planner { sites, placement, held, led, by_load, no_room: BTreeSet::new() }
    }

    /// Tells the planner which nodes had no room for a replica of a shard. Those that are placed there are waiting for it.
    pub fn with_no_room(self, no_room: BTreeSet<(ShardId, NodeId)>) -> Planner<'a> {
        Planner { no_room, ..self }
    }

    /// The placement with all changes planned so far.
    pub fn placement(&self) -> &Placement {
        &self.placement
    }

    /// Places `count` replicas of a new shard on nodes that are up, or fewer if there are not enough nodes.
    pub fn place(&mut self, shard: ShardId, count: usize) -> &[NodeId] {
        let mut replicas = Vec::with_capacity(count);
        while replicas.len() < count
            && let Some(node) = self.best_node(&replicas, |_| true)
        {
            replicas.push(node);
        }
        self.set(shard, replicas);
        self.balance_leader(shard);
        self.placement.get(&shard).map_or(&[], Vec::as_slice)
    }

    /// Replaces replicas on nodes that are not up or have no room for them, so that every shard has its `wanted` number of
    /// replicas on other nodes, if there are enough. Replicas that cannot be replaced stay, except on lost nodes; surplus
    /// replicas stay, too. Plans at most `moves_max` new replicas, first for the shards with the fewest left. A shard whose
    /// nodes are all gone is not changed, as there is no replica to copy, unless another node still has one
    /// (`is_held`). Returns the changed shards.
    pub fn repair(
        &mut self,
        wanted: impl Fn(ShardId) -> usize,
        is_held: impl Fn(ShardId) -> bool,
        moves_max: usize,
    ) -> Vec<ShardId> {
        let state = |node: &NodeId| self.sites.get(node).map_or(NodeState::Lost, |site| site.state);
        let is_there = |node: &NodeId| state(node).is_there();
        let full = self.full_nodes();
        let mut short: Vec<(usize, usize, ShardId)> = Vec::new();
        for (shard, replicas) in &self.placement {
            let up = replicas.iter().filter(|node| self.held.contains_key(node)).count();
            let has_room = replicas.iter().filter(|node| self.can_hold(*shard, **node)).count();
            let wanted = wanted(*shard).max(1);
            if (has_room < wanted || up < replicas.len()) && (replicas.iter().any(is_there) || is_held(*shard)) {
                short.push((has_room, wanted, *shard));
            }
        }
        short.sort_unstable();
        let (mut changed, mut moves) = (Vec::new(), 0);
        for (_, wanted, shard) in short {
            let before = self.placement[&shard].clone();
            let (mut replicas, mut others): (Vec<NodeId>, Vec<NodeId>) =
                before.iter().copied().partition(|node| self.can_hold(shard, *node));
            others.sort_by_key(|node| state(node) == NodeState::Lost);
            while replicas.len() < wanted
                && moves < moves_max
                && let Some(node) =
                    self.best_node(&replicas, |node| self.can_hold(shard, node) && !full.contains(&node))
            {
                replicas.push(node);
                moves += 1;
            }
            // At the limit even a lost node stays in the list, so that the next plan replaces it.
            let is_below_limit = moves < moves_max;
            let kept = others.into_iter().filter(|node| !is_below_limit || state(node) != NodeState::Lost);
            replicas.extend(kept.take(wanted.saturating_sub(replicas.len())));
            if replicas.is_empty() || replicas.iter().collect::<BTreeSet<_>>() == before.iter().collect() {
                continue;
            }
            self.set(shard, replicas);
            self.balance_leader(shard);
            changed.push(shard);
        }
        changed
    }

    /// Moves replicas to other zones where a shard has several in one, and then from the fullest to the emptiest nodes until
    /// their numbers differ by at most one, or `moves_max` moves have been planned. Not to nodes that had no room for a replica.
    pub fn rebalance(&mut self, moves_max: usize) -> Vec<Move> {
        let without_room: BTreeSet<NodeId> = self.no_room.iter().map(|(_, node)| *node).collect();
        let mut moves = Vec::new();
        let shards: Vec<ShardId> = self.placement.keys().copied().collect();
        for shard in shards {
            while moves.len() < moves_max
                && let Some(one) = self.next_move_to_other_zone(shard, &without_room)
            {
                self.apply(one);
                moves.push(one);
            }
        }
        while moves.len() < moves_max
            && let Some(one) = self.next_move(&without_room)
        {
            self.apply(one);
            moves.push(one);
        }
        moves
    }

    fn apply(&mut self, one: Move) {
        let mut replicas = self.placement[&one.shard].clone();
        replicas.iter_mut().filter(|node| **node == one.from).for_each(|node| *node = one.to);
        self.set(one.shard, replicas);
    }

    /// Balances the number of shards that each node should lead. Returns the shards whose first node changed.
    pub fn balance_leaders(&mut self) -> Vec<ShardId> {
        let shards: Vec<ShardId> = self.placement.keys().copied().collect();
        shards.into_iter().filter(|shard| self.balance_leader(*shard)).collect()
    }

    /// The best move of one of the shard's replicas to a zone with fewer of them. Not to a fuller node: otherwise the first node
    /// of a new zone would get a replica of every shard.
    fn next_move_to_other_zone(&self, shard: ShardId, without_room: &BTreeSet<NodeId>) -> Option<Move> {
        let replicas = &self.placement[&shard];
        let moves = replicas.iter().filter_map(|from| {
            let others: Vec<NodeId> = replicas.iter().copied().filter(|node| node != from).collect();
            let (held, in_zone) = (self.held.get(from)?.len(), self.in_zone_of(*from, &others));
            if in_zone == 0 {
                return None;
            }
            let is_better = |to: NodeId| {
                !replicas.contains(&to) && !without_room.contains(&to) && self.in_zone_of(to, &others) < in_zone
            };
            let emptier = self.by_load.iter().take_while(|(least, ..)| *least <= held);
            let (least, to) = emptier.map(|(least, _, to)| (*least, *to)).find(|(_, to)| is_better(*to))?;
            Some((held - least, Move { shard, from: *from, to }))
        });
        moves.max_by_key(|(difference, _)| *difference).map(|(_, one)| one)
    }

    fn next_move(&self, without_room: &BTreeSet<NodeId>) -> Option<Move> {
        for (most, _, from) in self.by_load.iter().rev() {
            // Trying one node per zone is enough: nodes of a zone differ only in the replicas that they already hold.
            let mut tried = BTreeSet::new();
            for (_, _, to) in self.by_load.iter().take_while(|(least, ..)| least + 1 < *most) {
                if without_room.contains(to) || !tried.insert(self.zone(*to).ok_or(*to)) {
                    continue;
                }
                let movable = self.held[from].iter().find(|shard| self.may_move(**shard, *from, *to));
                if let Some(shard) = movable {
                    return Some(Move { shard: *shard, from: *from, to: *to });
                }
            }
        }
        None
    }

    fn zone(&self, node: NodeId) -> Option<&str> {
        self.sites.get(&node).and_then(|site| site.zone.as_deref())
    }

    /// Whether a move keeps the replicas of a shard on different nodes and in as many zones as before.
    fn may_move(&self, shard: ShardId, from: NodeId, to: NodeId) -> bool {
        let replicas = &self.placement[&shard];
        let others: Vec<NodeId> = replicas.iter().copied().filter(|node| *node != from).collect();
        !replicas.contains(&to) && self.in_zone_of(to, &others) <= self.in_zone_of(from, &others)
    }

    /// Whether a node is up, and had room for its replica of the shard.
    fn can_hold(&self, shard: ShardId, node: NodeId) -> bool {
        self.held.contains_key(&node) && !self.no_room.contains(&(shard, node))
    }

    /// The nodes for which [`WAITING_MAX`] replicas wait.
    fn full_nodes(&self) -> BTreeSet<NodeId> {
        let mut waiting: BTreeMap<NodeId, usize> = BTreeMap::new();
        for (shard, node) in &self.no_room {
            if self.held.get(node).is_some_and(|held| held.contains(shard)) {
                *waiting.entry(*node).or_default() += 1;
            }
        }
        waiting.into_iter().filter(|(_, count)| *count >= WAITING_MAX).map(|(node, _)| node).collect()
    }

    /// The best node for another replica of a shard, of those that can take it: the least loaded one in the zone with the fewest
    /// of its replicas.
    fn best_node(&self, replicas: &[NodeId], can_take: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let mut best: Option<(usize, NodeId)> = None;
        for (_, _, node) in self.by_load.iter().filter(|(.., node)| !replicas.contains(node) && can_take(*node)) {
            let in_zone = self.in_zone_of(*node, replicas);
            if best.is_none_or(|(least, _)| in_zone < least) {
                best = Some((in_zone, *node));
            }
            if in_zone == 0 {
                break;
            }
        }
        best.map(|(_, node)| node)
    }

    /// How many of `others` are in the zone of `node`. A node without a zone is in a zone of its own.
    fn in_zone_of(&self, node: NodeId, others: &[NodeId]) -> usize {
        match self.zone(node) {
            None => 0,
            own => others.iter().filter(|other| self.zone(**other) == own).count(),
        }
    }

    /// Makes another replica the leader if its node leads at least two shards less. Returns whether it did.
    fn balance_leader(&mut self, shard: ShardId) -> bool {
        let Some(replicas) = self.placement.get(&shard) else { return false };
        let led = |node: NodeId| self.led.get(&node).copied().unwrap_or_default();
        let up = replicas.iter().copied().filter(|node| self.held.contains_key(node));
        let (Some(first), Some(least)) = (replicas.first().copied(), up.min_by_key(|node| (led(*node), *node))) else {
            return false;
        };
        if self.held.contains_key(&first) && led(first) <= led(least) + 1 {
            return false;
        }
        let mut replicas = replicas.clone();
        replicas.retain(|node| *node != least);
        replicas.insert(0, least);
        self.set(shard, replicas);
        true
    }

    fn set(&mut self, shard: ShardId, replicas: Vec<NodeId>) {
        let old = self.placement.remove(&shard).unwrap_or_default();
        for (place, node) in old.iter().enumerate() {
            self.update_load(*node, |held, led| {
                held.remove(&shard);
                *led -= usize::from(place == 0);
            });
        }
        for (place, node) in replicas.iter().enumerate() {
            self.update_load(*node, |held, led| {
                held.insert(shard);
                *led += usize::from(place == 0);
            });
        }
        self.placement.insert(shard, replicas);
    }

    /// Updates the load of a node, if it is up.
    fn update_load(&mut self, node: NodeId, change: impl FnOnce(&mut BTreeSet<ShardId>, &mut usize)) {
        let Some(held) = self.held.get_mut(&node) else { return };
        let led = self.led.entry(node).or_default();
        self.by_load.remove(&(held.len(), *led, node));
        change(held, led);
        self.by_load.insert((held.len(), *led, node));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn sites(count: u64, zones: u64) -> BTreeMap<NodeId, Site> {
        let site = |id| Site { zone: (zones > 0).then(|| format!("z{}", id % zones)), state: NodeState::Up };
        (1..=count).map(|id| (id, site(id))).collect()
    }

    fn placed(sites: &BTreeMap<NodeId, Site>, shards: u64, count: usize) -> Placement {
        let mut planner = Planner::new(sites, Placement::new());
        (1..=shards).for_each(|shard| _ = planner.place(ShardId(shard), count));
        planner.placement().clone()
    }

    fn loads(sites: &BTreeMap<NodeId, Site>, placement: &Placement) -> BTreeMap<NodeId, (usize, usize)> {
        let mut loads: BTreeMap<NodeId, (usize, usize)> =
            sites.iter().filter(|(_, site)| site.state == NodeState::Up).map(|(id, _)| (*id, (0, 0))).collect();
        for replicas in placement.values() {
            for (place, node) in replicas.iter().enumerate() {
                if let Some((held, led)) = loads.get_mut(node) {
                    *held += 1;
                    *led += usize::from(place == 0);
                }
            }
        }
        loads
    }

    /// The largest difference between two nodes: in replicas, and in shards they lead.
    fn spread(sites: &BTreeMap<NodeId, Site>, placement: &Placement) -> (usize, usize) {
        let loads = loads(sites, placement);
        let range = |of: fn(&(usize, usize)) -> usize| {
            let values = || loads.values().map(of);
            values().max().unwrap_or_default() - values().min().unwrap_or_default()
        };
        (range(|load| load.0), range(|load| load.1))
    }

    /// Checks that the replicas of each shard are on different nodes and in as many zones as possible.
    fn check_spread(sites: &BTreeMap<NodeId, Site>, placement: &Placement, zones: usize) {
        for (shard, replicas) in placement {
            let nodes: BTreeSet<&NodeId> = replicas.iter().collect();
            assert_eq!(nodes.len(), replicas.len(), "{shard}: {replicas:?}");
            let in_zones: BTreeSet<_> = replicas.iter().map(|node| sites[node].zone.as_deref()).collect();
            assert!(in_zones.len() >= replicas.len().min(zones), "{shard}: {replicas:?} in {in_zones:?}");
        }
    }

    #[test]
    fn replicas_are_spread_over_nodes_and_zones() {
        let sites = sites(9, 3);
        let placement = placed(&sites, 90, 3);
        check_spread(&sites, &placement, 3);
        assert_eq!(spread(&sites, &placement), (0, 0));
        // There are no more replicas than nodes.
        let two = self::sites(2, 0);
        assert!(placed(&two, 5, 3).values().all(|replicas| replicas.len() == 2));
        assert!(placed(&BTreeMap::new(), 1, 3)[&ShardId(1)].is_empty());
    }

    #[test]
    fn replicas_of_lost_nodes_are_replaced_the_rarest_shards_first() {
        let mut sites = sites(9, 3);
        let before = placed(&sites, 90, 3);
        sites.get_mut(&1).unwrap().state = NodeState::Lost;
        sites.get_mut(&2).unwrap().state = NodeState::Lost;
        let mut planner = Planner::new(&sites, before.clone());
        let left = |shard: &ShardId| before[shard].iter().filter(|node| **node > 2).count();
        let first = planner.repair(|_| 3, |_| false, 4);
        let rarest = before.keys().map(left).min().unwrap();
        assert!(first.iter().all(|shard| left(shard) == rarest), "{first:?}");
        while !planner.repair(|_| 3, |_| false, 10).is_empty() {}
        let after = planner.placement().clone();
        assert!(after.values().all(|replicas| replicas.len() == 3 && replicas.iter().all(|node| *node > 2)));
        check_spread(&sites, &after, 3);
        let in_zone = |zone: u64| loads(&sites, &after).into_iter().filter(move |(node, _)| node % 3 == zone);
        for zone in 0..3 {
            let held: Vec<usize> = in_zone(zone).map(|(_, (held, _))| held).collect();
            assert!(held.iter().max().unwrap() - held.iter().min().unwrap() <= 2, "{held:?} in zone {zone}");
        }
        // Complete shards were not changed.
        assert!(before.iter().all(|(shard, replicas)| left(shard) < 3 || after[shard] == *replicas));
    }

    #[test]
    fn a_shard_whose_nodes_are_all_lost_is_not_changed() {
        let mut sites = sites(4, 0);
        let before = placed(&sites, 4, 2);
        for node in &before[&ShardId(1)] {
            sites.get_mut(node).unwrap().state = NodeState::Lost;
        }
        let mut planner = Planner::new(&sites, before.clone());
        planner.repair(|_| 2, |_| false, 100);
        assert_eq!(planner.placement()[&ShardId(1)], before[&ShardId(1)]);
        // Unless another node still has a replica that it should have removed.
        planner.repair(|_| 2, |shard| shard == ShardId(1), 100);
        assert!(planner.placement()[&ShardId(1)].iter().all(|node| sites[node].state == NodeState::Up));
    }

    #[test]
    fn a_new_node_gets_its_share_of_replicas_without_needless_moves() {
        let mut sites = sites(4, 0);
        let before = placed(&sites, 100, 3);
        sites.insert(5, Site { zone: None, state: NodeState::Up });
        let mut planner = Planner::new(&sites, before);
        let moves = planner.rebalance(1_000);
        assert_eq!(moves.len(), 300 / 5);
        assert!(moves.iter().all(|one| one.to == 5));
        planner.balance_leaders();
        let (replicas, leaders) = spread(&sites, planner.placement());
        assert!(replicas <= 1 && leaders <= 2, "{:?}", loads(&sites, planner.placement()));
        assert!(planner.rebalance(1_000).is_empty());
    }

    #[test]
    fn a_replica_without_room_goes_to_another_node_if_one_can_take_it() {
        let (sites, shard) = (sites(4, 0), ShardId(1));
        let repaired = |wanted: usize, without_room: &[NodeId]| {
            let no_room = without_room.iter().map(|node| (shard, *node)).collect();
            let mut planner = Planner::new(&sites, Placement::unit(shard, vec![1, 2, 3])).with_no_room(no_room);
            let changed = planner.repair(|_| wanted, |_| false, 8);
            let after: BTreeSet<NodeId> = planner.placement()[&shard].iter().copied().collect();
            assert_eq!(changed.is_empty(), after == BTreeSet::from([1, 2, 3]));
            after
        };
        assert_eq!(repaired(3, &[3]), [1, 2, 4].into());
        assert_eq!(repaired(3, &[3, 4]), [1, 2, 3].into(), "it waits");
        assert_eq!(repaired(2, &[3]), [1, 2, 3].into(), "somebody wants one more");
    }

    #[test]
    fn a_node_without_room_gets_no_replicas_for_balance() {
        let mut sites = sites(4, 0);
        let before = placed(&sites, 100, 3);
        (5..=6).for_each(|id| _ = sites.insert(id, Site { zone: None, state: NodeState::Up }));
        let mut planner = Planner::new(&sites, before).with_no_room([(ShardId(1), 5)].into());
        let moves = planner.rebalance(1_000);
        assert!(!moves.is_empty() && moves.iter().all(|one| one.to == 6));
    }

    #[test]
    fn replicas_spread_over_new_zones() {
        let site = |id: NodeId| (id, Site { zone: Some(format!("z{}", (id - 1) / 3)), state: NodeState::Up });
        let before = placed(&(1..=3).map(site).collect(), 30, 3);
        let sites: BTreeMap<NodeId, Site> = (1..=9).map(site).collect();
        let mut planner = Planner::new(&sites, before);
        assert_eq!(planner.rebalance(1_000).len(), 60);
        check_spread(&sites, planner.placement(), 3);
        assert_eq!(spread(&sites, planner.placement()).0, 0);
        assert!(planner.rebalance(1_000).is_empty());
    }

    /// 20,000 shards with three replicas each on 200 nodes in four zones. A quarter of one zone is lost and replaced by
    /// new nodes, and one node is drained.
    #[test]
    fn two_hundred_nodes_with_twenty_thousand_shards() {
        let mut sites = sites(200, 4);
        let placement = placed(&sites, 20_000, 3);
        check_spread(&sites, &placement, 3);
        assert!(spread(&sites, &placement).0 <= 2);
        let lost_count: usize = (4..=48).step_by(4).map(|node| loads(&sites, &placement)[&node].0).sum();
        for lost in (4..=48).step_by(4) {
            sites.get_mut(&lost).unwrap().state = NodeState::Lost;
        }
        let mut planner = Planner::new(&sites, placement.clone());
        planner.repair(|_| 3, |_| false, usize::MAX);
        let repaired = planner.placement().clone();
        check_spread(&sites, &repaired, 3);
        let new_replica_count = |before: &Placement, after: &Placement| -> usize {
            after.iter().map(|(shard, now)| now.iter().filter(|node| !before[shard].contains(node)).count()).sum()
        };
        // Only the replicas of lost nodes were placed on other nodes.
        assert_eq!(new_replica_count(&placement, &repaired), lost_count);
        for new in 201..=212 {
            sites.insert(new, Site { zone: Some("z0".to_owned()), state: NodeState::Up });
        }
        sites.get_mut(&7).unwrap().state = NodeState::Draining;
        let mut planner = Planner::new(&sites, repaired.clone());
        planner.repair(|_| 3, |_| false, usize::MAX);
        planner.rebalance(usize::MAX);
        planner.balance_leaders();
        let after = planner.placement().clone();
        check_spread(&sites, &after, 3);
        assert!(after.values().all(|replicas| replicas.len() == 3 && !replicas.contains(&7)));
        assert!(spread(&sites, &after).0 <= 2, "{:?}", spread(&sites, &after));
        assert!(
            new_replica_count(&repaired, &after) < 13 * 320,
            "{} replicas moved",
            new_replica_count(&repaired, &after)
        );
    }

    proptest! {
        #[test]
        fn plans_have_their_documented_properties(
            nodes in 1..12u64, zones in 0..4u64, shards in 0..40u64, count in 1..4usize,
            states in proptest::collection::vec(0..6u8, 12), moves_max in 0..30usize,
        ) {
            let mut sites = sites(nodes, zones);
            let before = placed(&sites, shards, count);
            for (site, state) in sites.values_mut().zip(states) {
                site.state = match state {
                    0 => NodeState::Lost,
                    1 => NodeState::Draining,
                    2 => NodeState::Away,
                    _ => NodeState::Up,
                };
            }
            let up = sites.values().filter(|site| site.state == NodeState::Up).count();
            let mut planner = Planner::new(&sites, before.clone());
            while !planner.repair(|_| count, |_| false, moves_max.max(count)).is_empty() {}
            let moved = planner.rebalance(moves_max);
            prop_assert!(moved.len() <= moves_max);
            planner.balance_leaders();
            let after = planner.placement();
            prop_assert_eq!(after.len(), before.len());
            check_spread(&sites, after, 1);
            for (shard, replicas) in after {
                let state = |node: &NodeId| sites[node].state;
                let is_gone = |node: &NodeId| matches!(state(node), NodeState::Lost | NodeState::Away);
                let on_up = replicas.iter().filter(|node| state(node) == NodeState::Up).count();
                if before[shard].iter().all(is_gone) {
                    prop_assert_eq!(replicas, &before[shard]);
                    continue;
                }
                prop_assert_eq!(on_up, count.min(up));
                prop_assert!(replicas.iter().all(|node| state(node) != NodeState::Lost));
                // Nodes that are not up keep replicas that no other node can take.
                let others = before[shard].iter().filter(|node| !matches!(state(node), NodeState::Up | NodeState::Lost));
                prop_assert_eq!(replicas.len(), (on_up + others.count()).min(count).max(on_up));
            }
        }
    }
}
