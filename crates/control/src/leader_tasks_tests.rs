//! Simulates placement plans, the layout and the steps of leaders in a cluster: nodes join, stop, return, lose their disks, are
//! drained and removed, replicas are moved by hand, and steps and plans fail. Raft groups are modelled by their voters, the log
//! index of each node and the acknowledged index. A seed determines a run; failures print it.
//!
//! Every majority of a group's voters must always have all acknowledged entries. Once no more events happen, every shard must
//! get all its replicas in their places.

use std::path::Path;
use std::sync::Weak;

use quiver_cluster::META_GROUP;
use quiver_cluster::NodeState::{Away, Draining, DrainingAway, Lost, Up};
use quiver_model::collection::{CollectionName, VectorParams, VectorsConfig};
use quiver_model::datetime::Timestamp;
use quiver_model::{CollectionConfig, Metric};
use quiver_raft::testing::{MessagesOnly, SHARD, TestMachine, db_settings, open_logs, settings};
use quiver_raft::{Message, NoRoom, Node, PendingAnswer, TransportError};
use quiver_storage::{DbSettings, LogDb, PointDb};

use super::*;

const EVENTS: u64 = 400;
/// Log entries per write: more than a learner may lack when it becomes a voter.
const WRITE: u64 = 1_000;
/// Ticks after which the cluster must have converged.
const CONVERGENCE_MAX: u64 = 3_000;
/// Ticks after which a silent node is away.
const AWAY_AFTER: u64 = 20;

#[derive(Default)]
struct SimulatedGroup {
    voters: BTreeSet<NodeId>,
    learners: BTreeSet<NodeId>,
    leader: Option<NodeId>,
    acknowledged: u64,
}

#[derive(Default)]
struct SimulatedNode {
    is_up: bool,
    /// When it was last up.
    seen_at: u64,
    /// Last log index of each shard that it has.
    logs: BTreeMap<ShardId, u64>,
}

struct SimulatedCluster {
    seed: u64,
    rng: fastrand::Rng,
    state: MetaState,
    index: u64,
    now: u64,
    nodes: BTreeMap<NodeId, SimulatedNode>,
    groups: BTreeMap<ShardId, SimulatedGroup>,
    next_node: NodeId,
    /// Nodes that lost their disks or were removed.
    lost_nodes: BTreeSet<NodeId>,
}

impl SimulatedCluster {
    fn new(seed: u64) -> SimulatedCluster {
        let rng = fastrand::Rng::with_seed(seed);
        let mut cluster = SimulatedCluster {
            seed,
            rng,
            state: MetaState::default(),
            index: 0,
            now: 0,
            nodes: BTreeMap::new(),
            groups: BTreeMap::new(),
            next_node: 1,
            lost_nodes: BTreeSet::new(),
        };
        (0..3).for_each(|_| cluster.join(None));
        cluster
    }

    fn change(&mut self, command: MetaCommand) -> bool {
        self.index += 1;
        self.state.apply(self.index, command).is_ok()
    }

    fn change_layout(&mut self, command: LayoutCommand) -> bool {
        self.change(MetaCommand::Layout(command))
    }

    /// Adds a node, at the address of one that lost its disk, or at a new one.
    fn join(&mut self, at: Option<NodeId>) {
        let id = self.next_node;
        self.next_node += 1;
        let address = at.and_then(|at| Some(self.state.layout().nodes().get(&at)?.address.clone()));
        let address = address.unwrap_or_else(|| format!("node-{id}"));
        let zone = self.rng.bool().then(|| format!("zone-{}", self.rng.u8(0..3)));
        self.change_layout(LayoutCommand::Join { id, address, zone });
        self.nodes.insert(id, SimulatedNode { is_up: true, seen_at: self.now, logs: BTreeMap::new() });
    }

    fn any_node(&mut self) -> Option<NodeId> {
        let known: Vec<NodeId> = self.nodes.keys().copied().collect();
        self.rng.choice(known)
    }

    fn any_shard(&mut self) -> Option<ShardId> {
        let known: Vec<ShardId> = self.groups.keys().copied().collect();
        self.rng.choice(known)
    }

    /// Whether a node answers for a group: it is up and has its log.
    fn runs(&self, node: NodeId, shard: ShardId) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.is_up && node.logs.contains_key(&shard))
    }

    fn log(&self, node: NodeId, shard: ShardId) -> Option<u64> {
        self.nodes.get(&node).and_then(|node| node.logs.get(&shard)).copied()
    }

    fn majority_runs(&self, voters: &BTreeSet<NodeId>, shard: ShardId) -> bool {
        voters.iter().filter(|node| self.runs(**node, shard)).count() > voters.len() / 2
    }

    /// Whether every majority of the group's voters has all acknowledged entries.
    fn is_safe(&self, shard: ShardId, without: Option<NodeId>) -> bool {
        let Some(group) = self.groups.get(&shard).filter(|group| group.acknowledged > 0) else { return true };
        let has = |node: &&NodeId| {
            Some(**node) != without && self.log(**node, shard).is_some_and(|log| log >= group.acknowledged)
        };
        let incoming_replicas = group.voters.len() - group.voters.iter().filter(has).count();
        incoming_replicas < group.voters.len() / 2 + 1
    }

    fn event(&mut self) {
        match self.rng.u8(0..100) {
            0..8 => {
                let name = CollectionName::new(&format!("c{}", self.index)).unwrap();
                let by_name = [(String::new(), VectorParams::new(4, Metric::Dot))].into();
                let config = CollectionConfig {
                    shard_number: self.rng.u32(1..4),
                    replication_factor: self.rng.u32(1..5),
                    ..CollectionConfig::new(VectorsConfig { is_single: true, by_name })
                };
                if self.groups.len() < 40 {
                    self.change(MetaCommand::CreateCollection { name, config, created_at: Timestamp(0) });
                }
            }
            8..10 => {
                let names: Vec<String> = self.state.collections().map(|one| one.name.clone()).collect();
                if let Some(name) = self.rng.choice(names) {
                    self.change(MetaCommand::DeleteCollection { name, created_index: None });
                }
            }
            10..14 if self.nodes.len() < 9 => self.join(None),
            14..34 => {
                if let Some(node) = self.any_node().and_then(|id| self.nodes.get_mut(&id)) {
                    node.is_up = !node.is_up;
                }
            }
            34..38 => self.lose_a_disk(),
            38..42 => self.set_state(Up, Draining),
            42..46 => self.set_state(Draining, Up),
            46..52 => {
                // Not forced: the cluster may refuse it. Either way nothing may be lost.
                if let Some(id) = self.any_node()
                    && self.change_layout(LayoutCommand::RemoveNode { id })
                {
                    self.lost_nodes.insert(id);
                }
            }
            52..60 => self.move_one(),
            60..64 => {
                if let Some(id) = self.any_node() {
                    self.change_layout(LayoutCommand::StopLeading { id });
                }
            }
            64..66 => _ = self.change_layout(LayoutCommand::RequestRebalance),
            _ => {}
        }
    }

    fn set_state(&mut self, from: NodeState, state: NodeState) {
        if let Some(id) = self.any_node() {
            self.change_layout(LayoutCommand::SetState { id, from, state });
        }
    }

    /// Loses a disk, unless a group could not go on: it needs a majority of its voters, or one of two.
    fn lose_a_disk(&mut self) {
        let Some(id) = self.any_node() else { return };
        let is_survived = |(shard, group): (&ShardId, &SimulatedGroup)| {
            let left = group.voters.iter().filter(|voter| **voter != id && self.log(**voter, *shard).is_some()).count();
            let is_enough = left > group.voters.len() / 2 || (left, group.voters.len()) == (1, 2);
            !group.voters.contains(&id) || (is_enough && self.is_safe(*shard, Some(id)))
        };
        // Not while a group has not started yet, either.
        let layout = self.state.layout();
        let begins = |shard: &ShardId| !self.groups.contains_key(shard) && !layout.founders(*shard, id).is_empty();
        if self.groups.iter().all(is_survived) && !layout.placement().keys().any(begins) {
            self.nodes.remove(&id);
            self.lost_nodes.insert(id);
            self.join(Some(id));
        }
    }

    fn move_one(&mut self) {
        let (Some(shard), Some(to)) = (self.any_shard(), self.any_node()) else { return };
        let from = self.state.layout().replicas(shard).to_vec();
        let mut moved = from.clone();
        match self.rng.u8(0..3) {
            0 if moved.len() > 1 => _ = moved.pop(),
            1 => moved.push(to),
            _ => moved.iter_mut().take(1).for_each(|first| *first = to),
        }
        moved.dedup();
        let distinct: BTreeSet<NodeId> = moved.iter().copied().collect();
        if distinct.len() == moved.len() {
            self.change_layout(LayoutCommand::Place { shard, from, to: moved });
        }
    }

    /// Runs nodes, leaders and the planner once. `success_percent` of their steps succeed.
    fn tick(&mut self, success_percent: u8) {
        self.now += 1;
        self.nodes_follow();
        let shards: Vec<ShardId> = self.groups.keys().copied().collect();
        for shard in shards {
            self.go_on_without_lost(shard);
            self.elect(shard);
            self.write(shard);
            if self.rng.u8(0..100) < success_percent {
                self.lead(shard);
            }
        }
        if self.rng.u8(0..100) < success_percent {
            self.plan();
        }
    }

    fn nodes_follow(&mut self) {
        let layout = Arc::clone(self.state.layout());
        let shards: BTreeSet<ShardId> = self.state.collections().flat_map(|one| one.shards.iter().copied()).collect();
        self.groups.retain(|shard, _| shards.contains(shard));
        let now = self.now;
        for (id, node) in &mut self.nodes {
            if node.is_up {
                node.seen_at = now;
                node.logs.retain(|shard, _| shards.contains(shard) && layout.keeps(*shard, *id));
                for shard in shards.iter().filter(|shard| layout.keeps(**shard, *id)) {
                    if node.logs.contains_key(shard) {
                        continue;
                    }
                    // It founds the group with the others, or waits to be admitted.
                    let founders = layout.founders(*shard, *id);
                    if !founders.is_empty() {
                        self.groups.entry(*shard).or_insert_with(|| SimulatedGroup {
                            voters: founders.iter().copied().collect(),
                            ..SimulatedGroup::default()
                        });
                    }
                    node.logs.insert(*shard, 0);
                }
                if layout.must_not_lead(*id) && self.rng.u8(0..10) == 0 {
                    node.is_up = false;
                }
            } else if self.rng.u8(0..40) == 0 {
                node.is_up = true;
            }
        }
        // Restarted nodes register again.
        let resting: Vec<NodeId> = self.nodes.keys().copied().filter(|id| layout.must_not_lead(*id)).collect();
        for id in resting {
            if self.nodes[&id].is_up
                && let Some(node) = layout.nodes().get(&id)
                && self.rng.u8(0..10) == 0
            {
                let (address, zone) = (node.address.clone(), node.site.zone.clone());
                self.change_layout(LayoutCommand::Join { id, address, zone });
            }
        }
    }

    /// One of two voters goes on alone if the other one is lost.
    fn go_on_without_lost(&mut self, shard: ShardId) {
        let (layout, voters) = (self.state.layout(), &self.groups[&shard].voters);
        let Some(lost) = voters.iter().copied().find(|id| layout.is_lost(*id)) else { return };
        let goes_on = |id: &NodeId| !layout.was_lost(*id) && self.runs(*id, shard);
        if voters.len() == 2 && voters.iter().any(goes_on) {
            self.groups.get_mut(&shard).unwrap().voters.remove(&lost);
        }
    }

    fn elect(&mut self, shard: ShardId) {
        let group = &self.groups[&shard];
        let has_leader = group.leader.is_some_and(|id| group.voters.contains(&id) && self.runs(id, shard));
        let leader = match has_leader && self.majority_runs(&group.voters, shard) {
            true => group.leader,
            false if !self.majority_runs(&group.voters, shard) => None,
            // One of the running voters with the longest log.
            false => {
                let running = group.voters.iter().filter(|id| self.runs(**id, shard));
                let elected = running.max_by_key(|id| self.log(**id, shard)).copied();
                let log = elected.and_then(|id| self.log(id, shard)).unwrap_or(0);
                assert!(
                    log >= group.acknowledged,
                    "seed {}: the leader of shard {shard} has {log} of {}",
                    self.seed,
                    group.acknowledged
                );
                elected
            }
        };
        self.groups.get_mut(&shard).unwrap().leader = leader;
    }

    fn write(&mut self, shard: ShardId) {
        let group = &self.groups[&shard];
        let Some(leader) = group.leader else { return };
        let last = group.acknowledged.max(self.log(leader, shard).unwrap_or(0)) + WRITE;
        let members: Vec<NodeId> = group.voters.union(&group.learners).copied().collect();
        for id in members {
            if self.runs(id, shard) && (id == leader || self.rng.u8(0..10) < 8) {
                self.nodes.get_mut(&id).unwrap().logs.insert(shard, last);
            }
        }
        let group = &self.groups[&shard];
        let have = group.voters.iter().filter(|id| self.log(**id, shard) == Some(last)).count();
        if have > group.voters.len() / 2 {
            self.groups.get_mut(&shard).unwrap().acknowledged = last;
        }
    }

    fn lead(&mut self, shard: ShardId) {
        let group = &self.groups[&shard];
        let Some(leader) = group.leader else { return };
        let layout = Arc::clone(self.state.layout());
        let mut wanted = layout.replicas(shard).to_vec();
        wanted.sort_by_key(|id| layout.must_not_lead(*id));
        let members = group.voters.union(&group.learners);
        let group_view = GroupView {
            leader,
            voters: group.voters.clone(),
            learners: group.learners.clone(),
            matched: members.filter_map(|id| Some((*id, self.log(*id, shard)?))).collect(),
            last_index: self.log(leader, shard).unwrap_or(0),
            next_voters: None,
        };
        match next_step(&group_view, &wanted, usize::MAX) {
            Some(Step::AddLearner(id)) => _ = self.groups.get_mut(&shard).unwrap().learners.insert(id),
            Some(Step::RemoveLearner(id)) => _ = self.groups.get_mut(&shard).unwrap().learners.remove(&id),
            Some(Step::TransferLeader(id))
                if self.runs(id, shard) && self.log(id, shard) >= Some(group.acknowledged) =>
            {
                self.groups.get_mut(&shard).unwrap().leader = Some(id);
            }
            Some(Step::SetVoters(voters)) => {
                let is_possible = self.majority_runs(&voters, shard) && self.majority_runs(&group.voters, shard);
                if is_possible {
                    // The change is a log entry, which a majority of both sets of voters has.
                    let last = self.log(leader, shard).unwrap_or(0);
                    let old = group.voters.clone();
                    for id in voters.union(&old).copied().collect::<Vec<_>>() {
                        if self.runs(id, shard) {
                            self.nodes.get_mut(&id).unwrap().logs.insert(shard, last);
                        }
                    }
                    let group = self.groups.get_mut(&shard).unwrap();
                    group.acknowledged = last;
                    group.learners.retain(|id| !voters.contains(id));
                    group.voters = voters;
                }
            }
            _ => {}
        }
        let group = &self.groups[&shard];
        let is_member = |id: &NodeId| group.voters.contains(id) || group.learners.contains(id);
        let left: Vec<NodeId> = layout.leaving_replicas(shard).into_iter().filter(|id| !is_member(id)).collect();
        for id in left {
            self.change_layout(LayoutCommand::MemberRemoved { shard, id });
        }
    }

    fn plan(&mut self) {
        let layout = Arc::clone(self.state.layout());
        let silent = |cluster: &SimulatedCluster, id: NodeId| {
            cluster.nodes.get(&id).map_or(u64::MAX, |node| cluster.now - node.seen_at)
        };
        for (id, node) in layout.nodes() {
            let (from, state) = match node.site.state {
                Up if silent(self, *id) > AWAY_AFTER => (Up, Away),
                Away if silent(self, *id) == 0 => (Away, Up),
                Draining if silent(self, *id) > AWAY_AFTER => (Draining, DrainingAway),
                DrainingAway if silent(self, *id) == 0 => (DrainingAway, Draining),
                _ => continue,
            };
            self.change_layout(LayoutCommand::SetState { id: *id, from, state });
        }
        let shards: Vec<(ShardId, usize)> = self
            .state
            .collections()
            .flat_map(|one| one.shards.iter().map(|shard| (*shard, one.config.replication_factor as usize)))
            .collect();
        let answering: BTreeSet<NodeId> = self.nodes.keys().copied().filter(|id| silent(self, *id) == 0).collect();
        let places = self.state.layout().plan(shards, &|id| answering.contains(&id));
        if !places.is_empty() {
            self.change_layout(LayoutCommand::PlaceNew { places });
            return;
        }
        for command in super::plan(&self.state, &MissingRoom::default()) {
            if let LayoutCommand::RemoveNode { id } = command {
                self.lost_nodes.insert(id);
            }
            self.change_layout(command);
        }
    }

    fn check(&self) {
        for (shard, group) in &self.groups {
            let logs: Vec<_> = group.voters.iter().map(|voter| (*voter, self.log(*voter, *shard))).collect();
            let layout = self.state.layout();
            assert!(
                self.is_safe(*shard, None),
                "seed {}, tick {}: shard {shard} may lose {}: voters have {logs:?}, {:?} wanted, {:?} leaving",
                self.seed,
                self.now,
                group.acknowledged,
                layout.replicas(*shard),
                layout.leaving_replicas(*shard),
            );
        }
    }

    /// Whether the cluster has converged.
    fn check_converged(&self) -> Result<(), String> {
        let layout = self.state.layout();
        let up = layout.nodes().values().filter(|node| node.site.state == Up).count();
        for collection in self.state.collections() {
            for shard in &collection.shards {
                let replicas: BTreeSet<NodeId> = layout.replicas(*shard).iter().copied().collect();
                let on_up =
                    replicas.iter().filter(|id| layout.nodes().get(id).is_some_and(|node| node.site.state == Up));
                let least = (collection.config.replication_factor as usize).min(up);
                let Some(group) = self.groups.get(shard) else { return Err(format!("{shard} has no group")) };
                if on_up.count() < least || group.voters != replicas || !layout.leaving_replicas(*shard).is_empty() {
                    let leaving = layout.leaving_replicas(*shard);
                    return Err(format!("{shard}: {replicas:?} wanted, {:?} there, {leaving:?} leaving", group.voters));
                }
            }
        }
        if layout.nodes().values().any(|node| node.site.state.is_away()) {
            return Err("nodes are away".to_owned());
        }
        Ok(())
    }
}

/// Runs a seed; returns a summary of the final state.
fn run(seed: u64) -> String {
    let mut cluster = SimulatedCluster::new(seed);
    for _ in 0..EVENTS {
        cluster.event();
        let ticks = cluster.rng.u8(0..4);
        for _ in 0..ticks {
            cluster.tick(70);
            cluster.check();
        }
    }
    // No more events: all nodes with a disk are up, and none is drained.
    let mut last = Ok(());
    for _ in 0..CONVERGENCE_MAX {
        cluster.nodes.values_mut().for_each(|node| node.is_up = true);
        let draining: Vec<NodeId> = cluster
            .state
            .layout()
            .nodes()
            .iter()
            .filter(|(_, node)| node.site.state == Draining)
            .map(|(id, _)| *id)
            .collect();
        for id in draining {
            cluster.change_layout(LayoutCommand::SetState { id, from: Draining, state: Up });
        }
        cluster.tick(100);
        cluster.check();
        last = cluster.check_converged();
        if last.is_ok() && !cluster.state.layout().is_uneven() {
            break;
        }
    }
    if let Err(why) = last {
        let lost: Vec<NodeId> = cluster.lost_nodes.iter().copied().collect();
        panic!("seed {seed} does not converge: {why}; lost nodes: {lost:?}");
    }
    let layout = cluster.state.layout();
    format!(
        "{:?} {:?} {:?}",
        layout.nodes().keys(),
        layout.placement(),
        cluster.state.layout().nodes().values().map(|node| node.site.state == Lost).collect::<Vec<_>>()
    )
}

#[test]
fn simulated_clusters_lose_no_write_and_converge() {
    let given = |name| std::env::var(name).ok().map(|number| number.parse::<u64>().unwrap());
    let count = given("QUIVER_SIMULATION_SEEDS").unwrap_or(16);
    for seed in given("QUIVER_SIMULATION_SEED").map_or(0..count, |seed| seed..seed + 1) {
        run(seed);
    }
}

#[test]
fn a_node_that_dies_while_drained_does_not_block_repairs() {
    let mut cluster = SimulatedCluster::new(1);
    (0..2).for_each(|_| cluster.join(None));
    for (name, factor) in [("alone", 1), ("safe", 3)] {
        let vectors =
            VectorsConfig { is_single: true, by_name: [(String::new(), VectorParams::new(1, Metric::Dot))].into() };
        let config =
            CollectionConfig { shard_number: 60, replication_factor: factor, ..CollectionConfig::new(vectors) };
        let name = CollectionName::new(name).unwrap();
        cluster.change(MetaCommand::CreateCollection { name, config, created_at: Timestamp(0) });
    }
    let shards: Vec<(ShardId, usize)> = cluster
        .state
        .collections()
        .flat_map(|one| one.all_shards().map(move |shard| (shard, one.replication_factor(shard))))
        .collect();
    let places = cluster.state.layout().plan(shards, &|_| true);
    cluster.change_layout(LayoutCommand::PlaceNew { places });
    cluster.change_layout(LayoutCommand::Balanced);
    cluster.change_layout(LayoutCommand::SetState { id: 1, from: Up, state: Draining });
    let moves = plan(&cluster.state, &MissingRoom::default());
    assert_eq!(moves.len(), MOVES_AT_ONCE_MAX);
    moves.into_iter().for_each(|one| assert!(cluster.change_layout(one)));
    assert!(plan(&cluster.state, &MissingRoom::default()).is_empty(), "the limit of concurrent moves is reached");
    // It fails, and so does another node.
    cluster.change_layout(LayoutCommand::SetState { id: 1, from: Draining, state: DrainingAway });
    cluster.change_layout(LayoutCommand::SetState { id: 2, from: Up, state: Away });
    let repairs = plan(&cluster.state, &MissingRoom::default());
    assert!(!repairs.is_empty());
    let incoming: BTreeSet<ShardId> = (3..6).flat_map(|id| incoming_replicas(&cluster.state, id)).collect();
    assert!(repairs.len() < incoming.len(), "the other repairs follow later, and their nodes know that");
}

/// Moves 120 shards off the first of five nodes. Each replica finds no room where it comes to. Returns the cluster once it plans
/// nothing more, what it knows by then, and the shards that have been placed on another node.
fn drain_without_room(no_room: NoRoom) -> (SimulatedCluster, MissingRoom, BTreeSet<ShardId>) {
    let mut cluster = SimulatedCluster::new(1);
    (0..2).for_each(|_| cluster.join(None));
    let vectors =
        VectorsConfig { is_single: true, by_name: [(String::new(), VectorParams::new(1, Metric::Dot))].into() };
    let config = CollectionConfig { shard_number: 600, replication_factor: 1, ..CollectionConfig::new(vectors) };
    let name = CollectionName::new("c").unwrap();
    assert!(cluster.change(MetaCommand::CreateCollection { name, config, created_at: Timestamp(0) }));
    let shards = cluster.state.collection("c").unwrap().shards.clone();
    let places = cluster.state.layout().plan(shards.into_iter().map(|shard| (shard, 1)), &|_| true);
    cluster.change_layout(LayoutCommand::PlaceNew { places });
    cluster.change_layout(LayoutCommand::Balanced);
    cluster.change_layout(LayoutCommand::SetState { id: 1, from: Up, state: Draining });
    let (mut missing_room, mut waiting, mut tried) = (MissingRoom::default(), Vec::new(), BTreeSet::new());
    loop {
        let moves = plan(&cluster.state, &missing_room);
        if moves.is_empty() {
            return (cluster, missing_room, tried.into_iter().map(|(shard, _)| shard).collect());
        }
        assert!(moves.len() <= MOVES_AT_ONCE_MAX);
        for one in moves {
            let LayoutCommand::Place { shard, to, .. } = &one else { panic!("{one:?}") };
            let (shard, node) = (*shard, to[0]);
            assert!(tried.insert((shard, node)), "shard {shard} comes to node {node} again");
            waiting.push(WaitingReplica { shard, node, no_room });
            assert!(cluster.change_layout(one));
        }
        missing_room.note(cluster.state.layout(), waiting.clone());
    }
}

#[test]
fn replicas_that_wait_for_room_hold_up_no_others_and_go_where_there_is_some() {
    let (mut cluster, missing_room, moved) = drain_without_room(NoRoom::Disk);
    // A node for which eight wait gets no more: with the last plan there may be fifteen.
    assert!((4 * 8..=4 * 15).contains(&moved.len()), "{} replicas wait", moved.len());
    cluster.join(None);
    let moves = plan(&cluster.state, &missing_room);
    assert_eq!(moves.len(), MOVES_AT_ONCE_MAX);
    assert!(moves.iter().all(|one| matches!(one, LayoutCommand::Place { to, .. } if *to == [6])), "{moves:?}");
}

#[test]
fn replicas_that_their_leaders_cannot_write_out_stay_and_hold_up_no_others() {
    let (cluster, missing_room, moved) = drain_without_room(NoRoom::LeadersDisk);
    assert_eq!(moved.len(), missing_room.waiting(cluster.state.layout()).len() + MOVES_AT_ONCE_MAX);
    assert!(moved.len() > 2 * MOVES_AT_ONCE_MAX);
}

#[test]
fn drained_nodes_give_up_their_votes_in_the_meta_group_while_the_others_respond() {
    let mut cluster = SimulatedCluster::new(1);
    while cluster.state.layout().nodes().len() < 5 {
        cluster.join(None);
    }
    for id in [1, 2] {
        assert!(cluster.change_layout(LayoutCommand::SetState { id, from: Up, state: Draining }));
    }
    let voters = |present: &[NodeId], silent: NodeId| {
        let (wanted, count) = meta_members(cluster.state.layout(), 1, |id| present.contains(&id), |id| id != silent);
        wanted[..count].to_vec()
    };
    assert_eq!(voters(&[1, 2, 3, 4, 5], 0), [3, 4, 5]);
    assert_eq!(voters(&[1, 2, 3, 4, 5], 3), [1, 2, 3, 4, 5]);
    assert_eq!(voters(&[3, 4, 5], 3), [3, 4, 5]);
}

#[test]
fn votes_in_the_meta_group_move_off_nodes_that_are_away() {
    let mut cluster = SimulatedCluster::new(1);
    (0..4).for_each(|_| cluster.join(None));
    let mut group = GroupView {
        leader: 1,
        voters: (1..6).collect(),
        learners: [6, 7].into(),
        matched: (1..8).map(|id| (id, 9)).collect(),
        last_index: 9,
        next_voters: None,
    };
    let next = |cluster: &SimulatedCluster, group: &GroupView| {
        let (wanted, voters_max) = meta_members(cluster.state.layout(), 1, |id| group.voters.contains(&id), |_| true);
        next_step(group, &wanted, voters_max)
    };
    let lose = |cluster: &mut SimulatedCluster, id| {
        assert!(cluster.change_layout(LayoutCommand::SetState { id, from: Up, state: Away }));
    };
    assert_eq!(next(&cluster, &group), None, "voters stay");
    [2, 3].into_iter().for_each(|id| lose(&mut cluster, id));
    assert_eq!(next(&cluster, &group), Some(Step::SetVoters((1..8).collect())));
    group = GroupView { voters: (1..8).collect(), learners: BTreeSet::new(), ..group };
    assert_eq!(next(&cluster, &group), Some(Step::SetVoters([1, 4, 5, 6, 7].into())));
    // Of three that are left one more may fail, but not if the others still count.
    [4, 5].into_iter().for_each(|id| lose(&mut cluster, id));
    group = GroupView { voters: [1, 4, 5, 6, 7].into(), learners: [2, 3].into(), ..group };
    assert_eq!(next(&cluster, &group), Some(Step::SetVoters([1, 6, 7].into())));
    // Of two that are left none may fail: another vote does no harm.
    lose(&mut cluster, 6);
    group = GroupView { voters: [1, 6, 7].into(), learners: [2, 3, 4, 5].into(), ..group };
    assert_eq!(next(&cluster, &group), None);
}

#[test]
fn a_silent_node_is_not_made_the_leader() {
    let next = |silent_for| {
        let members = GroupMembers {
            voters: (1..4).map(|id| (id, Peer { id, address: String::new() })).collect(),
            matched: (1..4).map(|id| (id, 9)).collect(),
            heard: [(1, Duration::ZERO), (2, Duration::ZERO), (3, silent_for)].into(),
            ..GroupMembers::default()
        };
        next_step(&view_of(members, 9, 1), &[3, 2, 1], usize::MAX)
    };
    assert_eq!(next(Duration::ZERO), Some(Step::TransferLeader(3)));
    assert_eq!(next(ALIVE_WITHIN), None);
}

#[test]
fn a_member_that_a_late_report_has_removed_from_the_layout_is_leaving_again() {
    let mut cluster = SimulatedCluster::new(1);
    let vectors =
        VectorsConfig { is_single: true, by_name: [(String::new(), VectorParams::new(1, Metric::Dot))].into() };
    let (name, config) = (CollectionName::new("c").unwrap(), CollectionConfig::new(vectors));
    assert!(cluster.change(MetaCommand::CreateCollection { name, config, created_at: Timestamp(0) }));
    let shard = cluster.state.collection("c").unwrap().shards[0];
    assert!(cluster.change_layout(LayoutCommand::PlaceNew { places: [(shard, vec![1])].into_iter().collect() }));
    assert!(cluster.change_layout(LayoutCommand::Place { shard, from: vec![1], to: vec![2] }));
    let voters = [(1, Peer { id: 1, address: String::new() })].into();
    let members = GroupMembers { voters, ..GroupMembers::default() };
    let news = |cluster: &SimulatedCluster| member_news(cluster.state.layout(), shard, &members);
    assert!(news(&cluster).is_empty());
    assert!(cluster.change_layout(LayoutCommand::MemberRemoved { shard, id: 1 }));
    assert!(!cluster.state.layout().keeps(shard, 1));
    for command in news(&cluster) {
        assert!(cluster.change_layout(command));
    }
    let layout = cluster.state.layout();
    assert_eq!((layout.replicas(shard), layout.leaving_replicas(shard)), ([2].as_slice(), [1].into()));
    assert!(news(&cluster).is_empty());
}

#[test]
fn a_new_leader_stays_for_a_while_unless_it_has_to_leave() {
    let next = |replicas: &[NodeId], led_for| {
        let group = GroupView {
            leader: 1,
            voters: [1, 2, 3].into(),
            matched: (1..4).map(|id| (id, 9)).collect(),
            last_index: 9,
            ..GroupView::default()
        };
        next_step(&group, &shard_members(replicas, 1, led_for, |id| id == 2), usize::MAX)
    };
    assert_eq!(next(&[3, 2, 1], Duration::ZERO), None);
    assert_eq!(next(&[3, 2, 1], LEADS_AT_LEAST), Some(Step::TransferLeader(3)));
    assert_eq!(next(&[2, 3], Duration::ZERO), Some(Step::TransferLeader(3)));
}

/// Connects the nodes of this list.
#[derive(Clone, Default)]
struct Connected(Arc<Mutex<BTreeMap<NodeId, Weak<Node>>>>);

impl MessagesOnly for Connected {
    fn ask(&self, to: &Peer, message: Message, _: Duration) -> PendingAnswer {
        let (id, node) = (to.id, self.0.lock().get(&to.id).and_then(Weak::upgrade));
        Box::pin(async move {
            let unreachable = |why: String| TransportError::Unreachable { node: id, why };
            let node = node.ok_or_else(|| unreachable("it is gone".to_owned()))?;
            node.answer(message).await.map_err(|error| unreachable(error.to_string()))
        })
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_of_two_voters_can_go_on_alone_though_a_third_one_was_to_come() {
    let (connected, folders) = (Connected::default(), [(); 3].map(|()| tempfile::tempdir().unwrap()));
    let nodes = folders.each_ref().map(|folder| {
        let node = Arc::new(Node::connected(open_logs(folder.path()), settings(), Arc::new(connected.clone())));
        connected.0.lock().insert(node.id().unwrap(), Arc::downgrade(&node));
        node
    });
    let [own, other, third] = nodes.each_ref().map(|node| node.id().unwrap());
    let group = nodes[0].start_group(SHARD, Arc::new(TestMachine::default())).await.unwrap();
    for node in &nodes[1..] {
        node.join_group(SHARD, Arc::new(TestMachine::default())).await.unwrap();
    }
    for id in [other, third] {
        group.change(Change::AddLearner(Peer { id, address: String::new() })).await.unwrap();
    }
    change_members(&group, Change::SetVoters([own, other].into())).await;
    assert!(group.can_go_on_without(other));
    connected.0.lock().remove(&other);
    let change = change_members(&group, Change::SetVoters([own, other, third].into()));
    assert!(tokio::time::timeout(Duration::from_secs(1), change).await.is_err(), "the other one has to agree");
    assert!(group.can_go_on_without(other));
    for node in &nodes {
        node.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_is_reported_as_a_learner_until_its_promotion_is_complete() {
    let directory = tempfile::tempdir().unwrap();
    let node = Node::connected(open_logs(directory.path()), settings(), Arc::new(Connected::default()));
    let (own, unreachable) = (node.id().unwrap(), 7);
    let group = node.start_group(SHARD, Arc::new(TestMachine::default())).await.unwrap();
    group.change(Change::AddLearner(Peer { id: unreachable, address: String::new() })).await.unwrap();
    let joint_consensus = async {
        while group.members().next_voters.is_none() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::select! {
        changed = group.change(Change::SetVoters([own, unreachable].into())) => panic!("the change ended: {changed:?}"),
        () = joint_consensus => {}
    }
    let report = crate::MembersReport::of(&group);
    assert_eq!((report.voters, report.learners), ([own].into(), [unreachable].into()));
    node.shutdown().await.unwrap();
}

/// The tasks of a node that leads the `meta` group, to which a node is away as soon as it is silent.
async fn leader_tasks(node: &Node, points: &Path) -> LeaderTasks {
    let meta = Arc::new(Meta::open(PointDb::open(points, &db_settings()).unwrap().shard(META_GROUP)).unwrap());
    let meta_group = node.start_group(META_GROUP, Arc::clone(&meta) as _).await.unwrap();
    LeaderTasks {
        id: node.id().unwrap(),
        meta,
        meta_group,
        shards: Arc::default(),
        clients: None,
        replace_after: Duration::ZERO,
        planner_state: Mutex::default(),
        led: Mutex::default(),
        checked: Mutex::default(),
        unsettled: Mutex::default(),
        room_to_lead: Mutex::default(),
        recent_nodes: Mutex::default(),
    }
}

async fn join_layout(tasks: &LeaderTasks, id: NodeId) {
    let join = LayoutCommand::Join { id, address: format!("node-{id}:6335"), zone: None };
    propose_meta(&tasks.meta_group, &MetaCommand::Layout(join)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_leads_before_it_was_noted_to_be_back_notes_it_itself() {
    let (logs, points) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let node = Node::new(open_logs(logs.path()), settings());
    let tasks = leader_tasks(&node, points.path()).await;
    join_layout(&tasks, tasks.id).await;
    for (away, back) in [(Away, Up), (DrainingAway, Draining)] {
        let leave = LayoutCommand::SetState { id: tasks.id, from: Up, state: away };
        propose_meta(&tasks.meta_group, &MetaCommand::Layout(leave)).await.unwrap();
        tasks.update_node_states().await.unwrap();
        assert_eq!(tasks.meta.state().layout().nodes()[&tasks.id].site.state, back);
    }
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_is_cut_off_takes_nobody_for_away() {
    let (connected, folders) = (Connected::default(), [(); 3].map(|()| tempfile::tempdir().unwrap()));
    let [node, other] = [0, 1].map(|at: usize| {
        let logs = open_logs(folders[at].path());
        let node = Arc::new(Node::connected(logs, settings(), Arc::new(connected.clone())));
        connected.0.lock().insert(node.id().unwrap(), Arc::downgrade(&node));
        node
    });
    let (tasks, id) = (leader_tasks(&node, folders[2].path()).await, other.id().unwrap());
    join_layout(&tasks, id).await;
    other.join_group(META_GROUP, Arc::new(TestMachine::default())).await.unwrap();
    tasks.meta_group.change(Change::AddLearner(Peer { id, address: String::new() })).await.unwrap();
    tasks.meta_group.change(Change::SetVoters([tasks.id, id].into())).await.unwrap();
    connected.0.lock().clear();
    while has_quorum(&tasks.meta_group) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    // What it proposed would wait for the next leader.
    tasks.update_node_states().await.unwrap();
    for node in [node, other] {
        node.shutdown().await.unwrap();
    }
}

/// Three nodes with a voter of a group each, their ids, and the group and the tasks of the first one, which leads. `is_full`: whose
/// disks have no room.
async fn three_voters(
    is_full: [bool; 3],
    folders: &[tempfile::TempDir; 4],
) -> ([Arc<Node>; 3], [NodeId; 3], Group, LeaderTasks) {
    let connected = Connected::default();
    let nodes = [0, 1, 2].map(|at: usize| {
        let disk = DbSettings { reserve_bytes: if is_full[at] { u64::MAX } else { 0 }, ..db_settings() };
        let logs = Arc::new(LogDb::open(folders[at].path(), &disk).unwrap());
        let node = Arc::new(Node::connected(logs, settings(), Arc::new(connected.clone())));
        connected.0.lock().insert(node.id().unwrap(), Arc::downgrade(&node));
        node
    });
    let ids = nodes.each_ref().map(|node| node.id().unwrap());
    let group = nodes[0].start_group(SHARD, Arc::new(TestMachine::default())).await.unwrap();
    let mut followers = Vec::new();
    for (node, id) in nodes.iter().zip(ids).skip(1) {
        followers.push(node.join_group(SHARD, Arc::new(TestMachine::default())).await.unwrap());
        group.change(Change::AddLearner(Peer { id, address: String::new() })).await.unwrap();
    }
    group.change(Change::SetVoters(ids.into())).await.unwrap();
    let are_ready = || {
        let seen = group_view(&group, ids[0]);
        followers.iter().all(Group::is_active_voter) && ids.iter().all(|id| seen.is_caught_up(*id))
    };
    while !are_ready() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let tasks = leader_tasks(&nodes[0], folders[3].path()).await;
    (nodes, ids, group, tasks)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_leaves_a_full_disk_if_a_majority_has_room() {
    for (is_full, leaves) in [([true, false, false], true), ([true, false, true], false), ([false; 3], false)] {
        let folders = [(); 4].map(|()| tempfile::tempdir().unwrap());
        let (nodes, ids, group, tasks) = three_voters(is_full, &folders).await;
        assert_eq!(tasks.leave_full_disk(&group, &ids).await, leaves, "{is_full:?}");
        group.read_barrier().await.unwrap();
        assert_eq!(group.status().is_leader, !leaves, "{is_full:?}");
        for node in nodes {
            node.shutdown().await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_disk_is_full_does_not_get_leadership_back() {
    let folders = [(); 4].map(|()| tempfile::tempdir().unwrap());
    let (nodes, [own, full, other], group, tasks) = three_voters([false, true, false], &folders).await;
    for (wanted, stays) in [([full, own, other], true), ([other, own, full], false)] {
        tasks.step(&group, &wanted, usize::MAX).await;
        group.read_barrier().await.unwrap();
        assert_eq!(group.status().is_leader, stays);
    }
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_is_asked_once_whether_it_has_room_to_lead_many_groups() {
    let folders = [(); 4].map(|()| tempfile::tempdir().unwrap());
    let (nodes, [_, other, _], group, tasks) = three_voters([false; 3], &folders).await;
    assert!(tasks.has_room_to_lead(&group, other).await);
    nodes[1].shutdown().await.unwrap();
    assert!(tasks.has_room_to_lead(&group, other).await, "it was asked again");
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

#[test]
fn a_seed_reproduces_its_run() {
    assert_eq!(run(7), run(7));
    assert_ne!(run(7), run(8));
}
