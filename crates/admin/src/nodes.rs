//! The nodes and the placement of shards, as an operator sees and changes them.

use std::collections::BTreeMap;
use std::time::Instant;

use quiver_cluster::{ClusterNode, Collection, LayoutCommand, MetaCommand, MetaState, NodeId, NodeState};
use quiver_control::NodeStatus;
use quiver_model::ShardId;
use quiver_model::collection::ShardKey;
use quiver_raft::NoRoom;

use crate::{Admin, EngineError, Error};

/// The cluster as one of its nodes knows it.
#[derive(Clone, Debug)]
pub struct ClusterReport {
    /// Its nodes, by number.
    pub nodes: Vec<NodeReport>,
    /// Of the `meta` group: Raft's term.
    pub term: u64,
    /// Of the `meta` group: the last entry a majority has synced, as far as this node knows.
    pub commit: u64,
    /// Of the `meta` group: committed entries that are not applied on this node yet.
    pub pending: u64,
    /// The leader of the `meta` group, if known.
    pub leader: Option<NodeId>,
    /// Whether this node has a vote in the `meta` group.
    pub is_voter: bool,
}

/// A node.
#[derive(Clone, Debug)]
pub struct NodeReport {
    /// Its number.
    pub id: NodeId,
    /// Where other nodes reach it.
    pub address: String,
    /// Nodes of one zone fail together.
    pub zone: Option<String>,
    /// Whether it may hold replicas.
    pub state: NodeState,
    /// Replicas it should hold, and those that are to be removed and are still members.
    pub replica_count: usize,
    /// Shards it should lead.
    pub led_count: usize,
    /// Replicas that it keeps though it is drained.
    pub stuck: Option<StuckReplicas>,
    /// Shards that nobody can read, as the node is away or lost.
    pub missed: Option<MissedShards>,
}

/// Replicas for which there is no other node: too few are up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StuckReplicas {
    /// Their number.
    pub count: usize,
    /// The other nodes that are up.
    pub node_count: usize,
    /// How many there have to be to take all of them.
    pub wanted_node_count: usize,
    /// The collection that needs so many.
    pub collection: String,
}

/// Shards of which one node has the only replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissedShards {
    /// Their number.
    pub count: usize,
    /// The collection of the first.
    pub collection: String,
}

/// Where a shard's replicas are.
#[derive(Clone, Debug)]
pub struct ShardLayout {
    /// Its id in the cluster.
    pub shard: ShardId,
    /// Its number in the collection.
    pub number: u64,
    /// With custom sharding.
    pub key: Option<ShardKey>,
    /// Present and planned ones; the first should lead.
    pub replicas: Vec<ReplicaReport>,
    /// The leader, if this node knows it, as it does if it holds a replica.
    pub leader: Option<NodeId>,
    /// This node's replica, if it holds one.
    pub local: Option<LocalReplica>,
}

/// This node's replica of a shard.
#[derive(Clone, Debug)]
pub struct LocalReplica {
    /// Exact.
    pub point_count: u64,
    /// The last log entry that has been applied.
    pub applied_index: u64,
}

/// One replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaReport {
    /// Its node.
    pub node: NodeId,
    /// Its state.
    pub state: ReplicaState,
    /// It gets no snapshot, for want of room.
    pub no_room: Option<NoRoom>,
}

/// The state of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaState {
    /// A voter.
    Active,
    /// A learner that receives the shard.
    Partial,
    /// Planned; the transfer has not begun.
    Initializing,
    /// To be removed once it is not needed.
    Leaving,
    /// Its node is away or lost.
    Dead,
}

/// A transfer of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransferReport {
    /// The node whose replica it replaces or copies.
    pub from: NodeId,
    /// The receiving node.
    pub to: NodeId,
    /// `from` keeps its replica.
    pub keeps_source: bool,
    /// What it waits for.
    pub no_room: Option<NoRoom>,
}

impl ShardLayout {
    /// The transfers in progress, each paired with a replica that leaves, if there is one.
    pub fn transfers(&self) -> Vec<TransferReport> {
        let in_state = |states: &[ReplicaState]| -> Vec<NodeId> {
            self.replicas.iter().filter(|one| states.contains(&one.state)).map(|one| one.node).collect()
        };
        let is_coming = |one: &&ReplicaReport| matches!(one.state, ReplicaState::Partial | ReplicaState::Initializing);
        let mut leaving = in_state(&[ReplicaState::Leaving]).into_iter();
        let source = self.leader.or_else(|| in_state(&[ReplicaState::Active]).first().copied());
        let transfer = |to: &ReplicaReport| {
            let left = leaving.next();
            let (keeps_source, no_room) = (left.is_none(), to.no_room);
            Some(TransferReport { from: left.or(source)?, to: to.node, keeps_source, no_room })
        };
        self.replicas.iter().filter(is_coming).filter_map(transfer).collect()
    }
}

impl Admin {
    /// Whether this node belongs to a cluster.
    pub fn is_of_cluster(&self) -> bool {
        self.control.is_of_cluster()
    }

    /// The cluster, if this node belongs to one.
    pub fn cluster_report(&self) -> Option<ClusterReport> {
        if !self.is_of_cluster() {
            return None;
        }
        let NodeStatus { term, commit, pending, leader, is_voter, .. } = self.control.node_status();
        Some(ClusterReport { nodes: self.node_reports(), term, commit, pending, leader, is_voter })
    }

    /// The nodes as this one knows them, by number.
    pub fn node_reports(&self) -> Vec<NodeReport> {
        node_reports(&self.control.state())
    }

    /// The placement of a collection's shards, in its order. For a shard without a replica here, a node that has one is asked
    /// for the members of its group. While the cluster has no leader, what this node knows has to do: that is when an operator
    /// needs it most.
    pub async fn shard_layouts(&self, collection: &str) -> Result<Vec<ShardLayout>, Error> {
        let collection = match self.control.has_meta_leader() {
            true => self.engine.collection_now(collection).await?,
            false => self.engine.collection(collection)?,
        };
        let layouts = collection.shards.iter().map(|shard| self.shard_layout(&collection, *shard));
        Ok(futures::future::join_all(layouts).await)
    }

    async fn shard_layout(&self, collection: &Collection, shard: ShardId) -> ShardLayout {
        let state = self.control.state();
        let layout = state.layout();
        let (wanted, leaving) = (layout.replicas(shard), layout.leaving_replicas(shard));
        let local = self.control.replicas().get(shard);
        let holders: Vec<NodeId> = wanted.iter().copied().chain(leaving.iter().copied()).collect();
        let members = self.control.group_members(shard, &holders).await;
        let leader = members.as_ref().filter(|members| !members.learners.is_empty()).and_then(|members| members.leader);
        let no_room = match leader {
            Some(leader) => self.control.no_room(shard, leader).await,
            None => BTreeMap::new(),
        };
        let is_dead = |node: &NodeId| !layout.nodes().get(node).is_some_and(|node| node.site.state.is_there());
        let replica = |node: NodeId| {
            let state = match &members {
                _ if is_dead(&node) => ReplicaState::Dead,
                _ if leaving.contains(&node) => ReplicaState::Leaving,
                Some(members) if members.voters.contains(&node) => ReplicaState::Active,
                Some(members) if members.learners.contains(&node) => ReplicaState::Partial,
                _ => ReplicaState::Initializing,
            };
            ReplicaReport { node, state, no_room: no_room.get(&node).copied() }
        };
        let local = local.map(|replica| replica.status());
        ShardLayout {
            shard,
            number: collection.shard_number(shard),
            key: collection.place(shard).and_then(|place| place.key),
            replicas: holders.into_iter().map(replica).collect(),
            leader: members.as_ref().and_then(|members| members.leader),
            local: local
                .map(|status| LocalReplica { point_count: status.point_count, applied_index: status.applied_index }),
        }
    }

    /// Moves a replica to another node. Returns when that is committed; the transfer runs in the background.
    pub async fn move_replica(
        &self,
        collection: &str,
        number: u64,
        (from, to): (NodeId, NodeId),
        deadline: Option<Instant>,
    ) -> Result<(), Error> {
        self.change_replicas(collection, number, deadline, |replicas| {
            self.check_copy(replicas, number, (from, to))?;
            Ok(replicas.iter().map(|node| if *node == from { to } else { *node }).collect())
        })
        .await
    }

    /// Gives a shard one more replica. As [`Admin::move_replica`].
    pub async fn add_replica(
        &self,
        collection: &str,
        number: u64,
        (from, to): (NodeId, NodeId),
        deadline: Option<Instant>,
    ) -> Result<(), Error> {
        self.change_replicas(collection, number, deadline, |replicas| {
            self.check_copy(replicas, number, (from, to))?;
            Ok(replicas.iter().copied().chain([to]).collect())
        })
        .await
    }

    /// Removes a replica of a shard. Below the collection's replication factor, it is replaced where there is a node for it.
    pub async fn drop_replica(
        &self,
        collection: &str,
        number: u64,
        node: NodeId,
        deadline: Option<Instant>,
    ) -> Result<(), Error> {
        self.change_replicas(collection, number, deadline, |replicas| {
            if !replicas.contains(&node) {
                return Err(Error::ReplicaNotFound { number, node });
            }
            if replicas.len() == 1 {
                return Err(Error::LastReplica { number });
            }
            Ok(replicas.iter().copied().filter(|other| *other != node).collect())
        })
        .await
    }

    /// Cancels a move or an addition of a replica.
    pub async fn abort_transfer(
        &self,
        collection: &str,
        number: u64,
        (from, to): (NodeId, NodeId),
        deadline: Option<Instant>,
    ) -> Result<(), Error> {
        self.check_transfer(collection, number, (from, to)).await?;
        self.change_replicas(collection, number, deadline, |replicas| {
            let mut replicas: Vec<NodeId> = replicas.iter().copied().filter(|node| *node != to).collect();
            if !replicas.contains(&from) {
                replicas.push(from);
            }
            Ok(replicas)
        })
        .await
    }

    /// Fails unless this transfer is in progress. The group's leader retries it by itself.
    pub async fn check_transfer(
        &self,
        collection: &str,
        number: u64,
        (from, to): (NodeId, NodeId),
    ) -> Result<(), Error> {
        let layouts = self.shard_layouts(collection).await?;
        let layout =
            layouts.iter().find(|layout| layout.number == number).ok_or(EngineError::ShardNotFound { number })?;
        let state = |node: NodeId| layout.replicas.iter().find(|one| one.node == node).map(|one| one.state);
        let is_coming = matches!(state(to), Some(ReplicaState::Partial | ReplicaState::Initializing));
        let is_source = matches!(state(from), Some(ReplicaState::Active | ReplicaState::Leaving));
        match is_coming && is_source {
            true => Ok(()),
            false => Err(Error::TransferNotFound { number, from, to }),
        }
    }

    /// Fails unless a shard with these `replicas` can be copied between the nodes.
    fn check_copy(&self, replicas: &[NodeId], number: u64, (from, to): (NodeId, NodeId)) -> Result<(), Error> {
        self.check_takes_replicas(to)?;
        match (replicas.contains(&from), replicas.contains(&to)) {
            (false, _) => Err(Error::ReplicaNotFound { number, node: from }),
            (true, true) => Err(Error::ReplicaExists { number, node: to }),
            (true, false) => Ok(()),
        }
    }

    /// Fails if the planner would move a replica off the node again.
    fn check_takes_replicas(&self, id: NodeId) -> Result<(), Error> {
        match self.node_state(id)? {
            NodeState::Up => Ok(()),
            NodeState::Lost => Err(Error::NodeNotFound { id }),
            state => Err(Error::NodeTakesNoReplicas { id, is_away: state.is_away() }),
        }
    }

    async fn change_replicas(
        &self,
        collection: &str,
        number: u64,
        deadline: Option<Instant>,
        change: impl Fn(&[NodeId]) -> Result<Vec<NodeId>, Error>,
    ) -> Result<(), Error> {
        self.run(deadline, "changing a shard's replicas", async {
            self.control.sync_meta().await?;
            let collection = self.engine.collection(collection)?;
            let shard = collection.shard_numbered(number).ok_or(EngineError::ShardNotFound { number })?;
            let from = self.control.state().layout().replicas(shard).to_vec();
            let to = change(&from)?;
            self.change_layout(LayoutCommand::Place { shard, from, to }).await
        })
        .await
    }

    async fn change_layout(&self, command: LayoutCommand) -> Result<(), Error> {
        self.control.change_meta(&MetaCommand::Layout(command)).await?;
        Ok(())
    }

    fn node_state(&self, id: NodeId) -> Result<NodeState, Error> {
        let state = self.control.state();
        state.layout().nodes().get(&id).map(|node| node.site.state).ok_or(Error::NodeNotFound { id })
    }

    /// Drains a node of its replicas, or lets it hold replicas again.
    pub async fn drain_node(&self, id: NodeId, drains: bool, deadline: Option<Instant>) -> Result<(), Error> {
        let state = if drains { NodeState::Draining } else { NodeState::Up };
        self.run(deadline, "draining a node", async {
            self.control.sync_meta().await?;
            match self.node_state(id)? {
                from if from == state => Ok(()),
                // Its replicas have been replaced, or another node has taken its address.
                NodeState::Lost => Err(Error::NodeNotFound { id }),
                from => self.change_layout(LayoutCommand::SetState { id, from, state }).await,
            }
        })
        .await
    }

    /// Removes a node from the cluster for good. One that still holds replicas is removed only if `is_forced`: they are
    /// replaced from the other replicas, and a shard without another replica is lost. So the other one of two nodes can be
    /// removed, too, when it is lost.
    pub async fn remove_node(&self, id: NodeId, is_forced: bool, deadline: Option<Instant>) -> Result<(), Error> {
        self.run(deadline, "removing a node", async {
            if is_forced {
                self.control.give_up(id).await;
            }
            self.control.sync_meta().await?;
            let from = self.node_state(id)?;
            if is_forced {
                self.change_layout(LayoutCommand::SetState { id, from, state: NodeState::Lost }).await?;
            }
            self.change_layout(LayoutCommand::RemoveNode { id }).await
        })
        .await
    }

    /// Spreads replicas evenly over the nodes, in the background.
    pub async fn rebalance(&self, deadline: Option<Instant>) -> Result<(), Error> {
        self.run(deadline, "rebalancing", self.change_layout(LayoutCommand::RequestRebalance)).await
    }

    /// Returns once this node's shards match the latest `meta` state.
    pub async fn wait_until_reconciled(&self, deadline: Option<Instant>) -> Result<(), Error> {
        self.run(deadline, "catching up", async {
            self.control.sync_meta().await?;
            Ok(self.control.reconcile().await?)
        })
        .await
    }

    /// Transfers this node's leaderships to other nodes until it starts again. Returns how many groups it still leads.
    pub async fn transfer_leadership(&self) -> Result<usize, Error> {
        let _call = self.control.begin_request()?;
        Ok(self.control.transfer_leadership().await)
    }
}

pub(crate) fn node_reports(state: &MetaState) -> Vec<NodeReport> {
    let layout = state.layout();
    let held = |id: NodeId| layout.placement().keys().filter(|shard| layout.keeps(**shard, id)).count();
    let led = |id: NodeId| layout.placement().values().filter(|replicas| replicas.first() == Some(&id)).count();
    let up = layout.nodes().values().filter(|node| node.site.state == NodeState::Up).count();
    let stuck = |id: NodeId, node: &ClusterNode| {
        if !matches!(node.site.state, NodeState::Draining | NodeState::DrainingAway) {
            return None;
        }
        let shards = state.collections().flat_map(|one| one.all_shards().map(move |shard| (one, shard)));
        let held = shards.filter(|(_, shard)| layout.replicas(*shard).contains(&id));
        let wanted = held.map(|(one, shard)| (one.replication_factor(shard), &one.name));
        let stuck: Vec<(usize, &String)> = wanted.filter(|(factor, _)| *factor > up).collect();
        let (wanted_node_count, collection) = stuck.iter().copied().max()?;
        let collection = collection.clone();
        Some(StuckReplicas { count: stuck.len(), node_count: up, wanted_node_count, collection })
    };
    let missed = |id: NodeId, node: &ClusterNode| {
        let shards: Vec<ShardId> = match node.site.state.is_there() {
            true => Vec::new(),
            false => layout.only_replicas(id).collect(),
        };
        let first = shards.first()?;
        Some(MissedShards { count: shards.len(), collection: state.collection_of(*first)?.name.clone() })
    };
    let nodes = layout.nodes().iter().map(|(id, node)| NodeReport {
        id: *id,
        address: node.address.clone(),
        zone: node.site.zone.clone(),
        state: node.site.state,
        replica_count: held(*id),
        led_count: led(*id),
        stuck: stuck(*id, node),
        missed: missed(*id, node),
    });
    nodes.collect()
}
