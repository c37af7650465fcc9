//! Where a shard is: a replica on this node, or replicas on others.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use quiver_cluster::{ClusterNode, Collection, MetaState, NodeId, NodeState, ShardPlace, shard_of_slot};
use quiver_model::ShardId;
use quiver_model::ids::SlotRange;
use quiver_raft::{LeaderHint, Peer, ProposeError, Proposed, RemoteGroup};
use quiver_shard::Outcome;

use crate::{ControlPlane, NotRunning, RunningShard};

/// Shards whose leaders are cached: some bytes each, and a miss costs one request.
const HINTS_MAX: usize = 65_536;

/// Why a shard without replicas does not answer.
pub const ALL_LOST: &str = "the nodes that had its replicas are lost";

/// The route to a shard.
#[derive(Clone)]
pub enum ShardRoute {
    /// A replica on this node.
    Local(Arc<RunningShard>),
    /// Replicas on other nodes.
    Remote(Arc<RemoteShard>),
}

/// A shard without a voting replica on this node.
pub struct RemoteShard {
    pub id: ShardId,
    /// Its number in the collection.
    pub number: u64,
    pub place: ShardPlace,
    pub group: RemoteGroup,
    /// Nodes with replicas, in the order in which they are asked. None: all of them are lost.
    pub replicas: Vec<Peer>,
    /// Log index that a replica must have applied to answer; 0: any.
    pub at_least: AtomicU64,
    /// The request has left its read barrier to the replica that answers its first read.
    pub needs_barrier: AtomicBool,
    /// The log index at which the request has passed its read barrier, or 0 if it has not.
    pub barrier_index: AtomicU64,
    /// The index base that the shard has kept from before it was cold.
    pub kept_index_base: Option<u64>,
}

impl ShardRoute {
    pub fn id(&self) -> ShardId {
        match self {
            ShardRoute::Local(running) => running.id,
            ShardRoute::Remote(remote) => remote.id,
        }
    }

    /// Its key and its range of hash slots.
    pub fn place(&self) -> &ShardPlace {
        match self {
            ShardRoute::Local(running) => &running.place,
            ShardRoute::Remote(remote) => &remote.place,
        }
    }

    /// Returns what is added to the indexes of its log before clients see them, as [`Collection::index_base`] explains.
    pub fn index_base(&self, collection: &Collection, has_data_format_2: bool) -> u64 {
        let kept = match self {
            ShardRoute::Local(running) => running.woken.as_ref().map(|woken| woken.index_base),
            ShardRoute::Remote(remote) => remote.kept_index_base,
        };
        kept.unwrap_or_else(|| collection.index_base(self.id(), has_data_format_2))
    }

    pub fn local(&self) -> Option<&Arc<RunningShard>> {
        match self {
            ShardRoute::Local(running) => Some(running),
            ShardRoute::Remote(_) => None,
        }
    }

    /// Whether the shard has the ids of this hash slot.
    pub fn owns(&self, hash_slot: u64) -> bool {
        shard_of_slot(hash_slot, self.place().range_count) == self.place().range
    }

    /// Waits until reads of this call see every write acknowledged before it.
    pub async fn barrier(&self) -> Result<(), ProposeError> {
        match self {
            ShardRoute::Local(running) => running.group.read_barrier().await,
            // Boxed: it is rare and its future is large.
            ShardRoute::Remote(remote) => Box::pin(remote.barrier()).await,
        }
    }

    /// Proposes a command to the shard's group, wherever it is. Returns its log index and its outcome.
    pub async fn propose(&self, command: Bytes) -> Result<(u64, Outcome), ProposeError> {
        let proposed = match self {
            ShardRoute::Local(running) => running.group.propose_shared(command).await?,
            ShardRoute::Remote(remote) => {
                remote.check_not_lost()?;
                Box::pin(remote.group.propose_shared(command)).await?
            }
        };
        self.outcome_of(proposed)
    }

    /// See [`quiver_raft::Group::propose_in_order`]. A shard on other nodes takes none of the commands.
    pub async fn propose_in_order(&self, commands: Vec<Bytes>) -> Vec<Result<(u64, Outcome), ProposeError>> {
        let Some(running) = self.local() else { return Vec::new() };
        let results = running.group.propose_in_order(commands).await;
        results.into_iter().map(|proposed| self.outcome_of(proposed?)).collect()
    }

    fn outcome_of(&self, proposed: Proposed) -> Result<(u64, Outcome), ProposeError> {
        let unreadable = || ProposeError::Unknown { shard: self.id(), why: "its reply is not readable".to_owned() };
        Ok((proposed.index, Outcome::decode(&proposed.reply).ok_or_else(unreadable)?))
    }
}

impl RemoteShard {
    /// Asks the leader how far a replica must have applied the log to answer this request.
    pub async fn barrier(&self) -> Result<(), ProposeError> {
        self.check_not_lost()?;
        self.pass_barrier(self.group.read_index().await?);
        Ok(())
    }

    /// Records that the log up to `index` has every write that was acknowledged before this request.
    pub fn pass_barrier(&self, index: u64) {
        self.at_least.fetch_max(index, Ordering::AcqRel);
        // Concurrent reads of one request may each pass a barrier. All of them see the lowest index.
        let lowest = |known| (known == 0 || index < known).then_some(index);
        let _ = self.barrier_index.try_update(Ordering::AcqRel, Ordering::Acquire, lowest);
        self.needs_barrier.store(false, Ordering::Release);
    }

    fn check_not_lost(&self) -> Result<(), ProposeError> {
        match self.replicas.is_empty() {
            false => Ok(()),
            true => Err(ProposeError::Unavailable { shard: self.id, why: ALL_LOST.into() }),
        }
    }
}

impl ControlPlane {
    /// The shards of `collection`, in its order.
    pub fn shard_routes(&self, collection: &Collection) -> Result<Arc<[ShardRoute]>, NotRunning> {
        collection.shards.iter().map(|id| self.shard_route(collection, *id)).collect()
    }

    /// The route to one shard of `collection`, which may be a new shard of a resharding.
    pub fn shard_route(&self, collection: &Collection, id: ShardId) -> Result<ShardRoute, NotRunning> {
        let table = self.shards.table();
        let running = table.running.get(&id);
        if let Some(running) = running.filter(|running| running.group.is_active_voter()) {
            running.note_use();
            return Ok(ShardRoute::Local(Arc::clone(running)));
        }
        if running.is_none() && (table.opening.contains(&id) || self.shards.is_unopened(id)) {
            return Err(NotRunning::Closed);
        }
        let (own, state) = (self.node_id, self.meta.state());
        if running.is_none() && self.may_be_unfounded(&state, id) {
            return Err(NotRunning::Waking);
        }
        let is_attempted = table.failed.contains_key(&id) || table.waking.contains(&id);
        if running.is_none() && !is_attempted && !state.layout().founders(id, own).is_empty() {
            // This node is a founder of the group, and may become its leader.
            return Err(NotRunning::NotStarted);
        }
        match (self.remote(collection, id), running, table.failed.get(&id)) {
            (Some(remote), ..) => Ok(ShardRoute::Remote(Arc::new(remote))),
            (None, Some(running), _) => Ok(ShardRoute::Local(Arc::clone(running))),
            (None, None, _) if table.waking.contains(&id) => Err(NotRunning::Waking),
            (None, None, Some(error)) => Err(NotRunning::Failed(error.clone())),
            (None, None, None) => {
                // Calls that need a lost shard fail. The collection's others go on.
                let is_lost = !state.layout().replicas(id).is_empty() && !state.layout().keeps(id, own);
                let lost = if is_lost { self.elsewhere(collection, id) } else { None };
                lost.map(|lost| ShardRoute::Remote(Arc::new(lost))).ok_or(NotRunning::NotStarted)
            }
        }
    }

    fn leader_hint(&self, id: ShardId) -> LeaderHint {
        let mut hints = self.leader_hints.lock();
        if hints.len() > HINTS_MAX && !hints.contains_key(&id) {
            hints.clear();
        }
        hints.entry(id).or_default().clone()
    }

    /// One route for each replica of the shard on another node.
    pub fn remote_replicas(&self, collection: &Collection, id: ShardId) -> Vec<RemoteShard> {
        let peers = self.remote(collection, id).map_or(Vec::new(), |all| all.replicas);
        let alone = |peer| Some(RemoteShard { replicas: vec![peer], ..self.remote(collection, id)? });
        peers.into_iter().filter_map(alone).collect()
    }

    /// The route to the shard's replicas on other nodes, if there are any.
    pub fn remote(&self, collection: &Collection, id: ShardId) -> Option<RemoteShard> {
        self.elsewhere(collection, id).filter(|shard| !shard.replicas.is_empty())
    }

    /// The same with any number of replicas. `None`: the collection has no such shard.
    fn elsewhere(&self, collection: &Collection, id: ShardId) -> Option<RemoteShard> {
        let own = self.node_id;
        let load = |id| self.clients().map_or(0, |clients| clients.load(&Peer { id, address: String::new() }));
        let state = self.meta.state();
        let replicas = holders_by_load(&state, id, own, load);
        let meta = Arc::clone(&self.meta);
        // Includes this node: its replica may become a voter, and the leader, during the call.
        let members = Arc::new(move || {
            let state = meta.state();
            let here = state.layout().keeps(id, own).then(|| Peer { id: own, address: String::new() });
            holders(&state, id, own).into_iter().chain(here).collect()
        });
        let group = self.node.remote_group(id, members, self.leader_hint(id));
        let (number, place) = (collection.shard_number(id), collection.place(id)?);
        let (at_least, needs_barrier, barrier_index) = Default::default();
        let kept_index_base = state.woken(id).map(|woken| woken.index_base);
        Some(RemoteShard {
            id,
            number,
            place,
            group,
            replicas,
            at_least,
            needs_barrier,
            barrier_index,
            kept_index_base,
        })
    }
}

/// The other nodes that hold a shard: those of this node's zone first, otherwise in random order.
pub fn holders(state: &MetaState, id: ShardId, own: NodeId) -> Vec<Peer> {
    holders_by_load(state, id, own, |_| 0)
}

/// Like [`holders`], but within a zone the nodes with the least `load` come first.
fn holders_by_load(state: &MetaState, id: ShardId, own: NodeId, load: impl Fn(NodeId) -> usize) -> Vec<Peer> {
    let layout = state.layout();
    let zone = layout.nodes().get(&own).and_then(|node| node.site.zone.as_deref());
    let leaving = layout.leaving_replicas(id);
    let holders = layout.replicas(id).iter().chain(&leaving).filter(|node| **node != own);
    let known = holders.filter_map(|node| layout.nodes().get(node).map(|known| (*node, known)));
    let rank = |(id, node): (NodeId, &ClusterNode)| {
        let is_far = zone.is_some() && node.site.zone.as_deref() != zone;
        (node.site.state.is_away(), is_far, load(id), fastrand::u32(..), id)
    };
    let mut ranked: Vec<_> = known.filter(|(_, node)| node.site.state != NodeState::Lost).map(rank).collect();
    ranked.sort_unstable();
    // The address book has their addresses.
    ranked.into_iter().map(|(.., id)| Peer { id, address: String::new() }).collect()
}

/// The hash slots of a shard.
pub fn slot_range(place: &ShardPlace) -> SlotRange {
    // There are at most `SHARDS_PER_COLLECTION_MAX`.
    SlotRange { number: place.range as u32, count: place.range_count as u32 }
}
