//! Requests between nodes beside Raft.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::StreamExt;
use futures::future::{join_all, try_join_all};
use futures::stream::FuturesUnordered;
use quiver_cluster::NodeId;
use quiver_model::{PointId, ShardId};
use quiver_peer::PeerClients;
use quiver_raft::{Group, NoRoom, Peer};
use quiver_runtime::timing::META_LEASE;
use quiver_shard::GraphPart;
use serde::{Deserialize, Serialize};

use crate::health::has_quorum;
use crate::{ControlPlane, Error};

/// Format version of requests and answers.
const FORMAT: u8 = 1;
/// Timeout of small requests.
pub(crate) const MEMBERS_MAX: Duration = Duration::from_secs(1);
/// How long a node may take to go on without another one: three syncs, for all groups together.
const GO_ON_MAX: Duration = Duration::from_secs(5);

/// A request from one node to another.
#[derive(Debug, Serialize, Deserialize)]
pub enum PeerRequest {
    /// Reads of one shard. `body`: a list of reads of this kind.
    Read {
        shard: ShardId,
        /// Log index that the replica must have applied; 0: any.
        at_least: u64,
        /// Index of the `meta` state that the node must have applied.
        meta_index: u64,
        kind: ReadKind,
        body: Vec<u8>,
    },
    /// Answered once the node has applied this `meta` state and reconciled its shards.
    CatchUp { meta_index: u64 },
    /// The members of the shard's group.
    Members { shard: ShardId },
    /// The node's status.
    Status,
    /// Answered by all versions but the first.
    IsAfterFirstVersion,
    /// Digests of some of a shard's points, with the ids from `from` on. Refused by other versions of the server.
    Digests { shard: ShardId, at_least: u64, from: Option<PointId>, version: String },
    /// A replica of the node contradicts a majority.
    Differs { what: String },
    /// How far the groups that the node leads are archived. It archives the rest at once.
    ArchiveReport,
    /// The shards that the node could go on with alone, should `lost` lose its data. Earlier versions refuse this, and the next.
    ShardsWithout { lost: NodeId },
    /// `lost` has given up its number: the node goes on with these shards alone.
    GoOnWithout { lost: NodeId },
    /// What the shard's leader knows of nodes whose replicas get no snapshot for want of room. Earlier versions refuse this.
    NoRoom { shard: ShardId },
    /// The replicas that wait for room, of the groups that the node leads. Earlier versions refuse this.
    WaitingReplicas,
    /// The newest data format that the node reads. Refused by versions that have only the first.
    DataFormat,
    /// The time by the node's own clock. Earlier versions refuse this.
    Clock,
    /// Like `Read`, but the replica passes a read barrier first. Earlier versions refuse this.
    ReadLatest {
        shard: ShardId,
        meta_index: u64,
        kind: ReadKind,
        #[serde(with = "as_bytes")]
        body: Vec<u8>,
    },
    /// Answered once the replica's searches can bear a write of this size, with whether there are any. Earlier versions refuse this.
    PaceWrite { shard: ShardId, bytes: usize },
    /// Whether this node's replica of any of these shards has a graph for a snapshot. Versions that cannot read those refuse this.
    HasGraphs { shards: Vec<ShardId> },
    /// Answered once the replica has applied all acknowledged writes and taken this part. Earlier versions refuse this.
    Graph { shard: ShardId, meta_index: u64, part: GraphPart },
    /// The machine that the node runs on, if it knows that. Earlier versions refuse this.
    Machine,
    /// How far the node has come with founding a shard's group. Earlier versions refuse this and the next two.
    Founding { shard: ShardId, meta_index: u64, waits: bool },
    /// The shortest idle time of the node's replicas of these shards.
    IdleTime { shards: Vec<ShardId> },
    /// Answered with an image in the archive that has all acknowledged writes of a shard.
    Image { shard: ShardId, meta_index: u64, awaits_indexes: bool },
    /// Earlier versions refuse this and the next two.
    Archive(ArchiveRequest),
    /// The room that the node has for images.
    Room,
    /// What the node has of a group that has lost other nodes.
    Remains { shard: ShardId },
    /// Those of these shards whose indexes a snapshot should carry. Versions that cannot install images refuse this and the next.
    LargeShards { shards: Vec<ShardId> },
    /// The key with which the node has sealed a shard of a snapshot.
    SealKey { salt: u128 },
}

/// A request about the cluster's directory in the archive.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ArchiveRequest {
    /// The response is the [`Recognition`](crate::Recognition) of this token.
    Recognize(u64),
    /// The node remembers these tokens.
    Remember(Vec<u64>),
    /// The response says whether the node is configured to move the archive.
    CanMove,
    /// The node checks again where the directory is, and what it has of these shards.
    Recheck(Vec<ShardId>),
    /// Like [`PeerRequest::ArchiveReport`], for one shard.
    Report(ShardId),
}

/// Copies a `Vec<u8>` at once. By default, serde handles each byte separately.
mod as_bytes {
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(bytes)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
        <&[u8]>::deserialize(deserializer).map(<[u8]>::to_vec)
    }
}

/// Kinds of reads. Nodes send each other the position in this list, so its order must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReadKind {
    Get,
    Scroll,
    Count,
    Level,
    Formula,
    Corpus,
    Texts,
    Facet,
    Stats,
    Memory,
    Sizes,
    FieldBuilt,
    Dropped,
    TenantSizes,
    Versions,
    Manifest,
    ValueStats,
    PointVersions,
    ExpiredCount,
    MemoryParts,
    Spellings,
}

impl ReadKind {
    /// Returns whether only reports, quotas and backups make such reads, which do not keep a shard from becoming cold.
    pub fn is_report(self) -> bool {
        use ReadKind::*;
        matches!(
            self,
            Stats | Memory | MemoryParts | Sizes | TenantSizes | FieldBuilt | Dropped | Versions | ExpiredCount
        )
    }
}

/// The members of a group, as one of them knows it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct MembersReport {
    /// `None`, too, if this member has had no contact to a majority for a moment: then the leader that it knows may be gone.
    pub leader: Option<u64>,
    pub voters: BTreeSet<u64>,
    pub learners: BTreeSet<u64>,
}

impl MembersReport {
    /// Of a group that has only this node.
    pub fn alone(node: NodeId) -> MembersReport {
        MembersReport { leader: Some(node), voters: [node].into(), learners: BTreeSet::new() }
    }

    pub fn of(group: &Group) -> MembersReport {
        let members = group.reported_members();
        MembersReport {
            leader: members.leader.filter(|_| has_quorum(group)),
            voters: members.voters.into_keys().collect(),
            learners: members.learners.into_keys().collect(),
        }
    }
}

pub fn encode(value: &impl Serialize) -> Vec<u8> {
    // Writing to a growing vector cannot fail, and the types have no unserialisable state.
    postcard::serialize_with_flavor(value, vec![FORMAT]).unwrap_or_default()
}

pub fn decode<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    match bytes.split_first() {
        Some((&FORMAT, body)) => postcard::from_bytes(body).map_err(|error| format!("{error:?}")),
        _ => Err("the message has another format version".to_owned()),
    }
}

/// Sends a request other than a read, and decodes the answer.
pub async fn ask<T: serde::de::DeserializeOwned>(
    clients: &PeerClients,
    id: NodeId,
    request: &PeerRequest,
    within: Duration,
) -> Result<T, String> {
    let peer = Peer { id, address: String::new() };
    let answer = clients.call(&peer, encode(request), within).await.map_err(|error| error.to_string())?;
    decode(&answer)
}

/// Those of these other nodes that answer.
pub(crate) async fn that_answer(clients: &PeerClients, nodes: Vec<NodeId>) -> BTreeSet<NodeId> {
    let request = &encode(&PeerRequest::CatchUp { meta_index: 0 });
    let asked = nodes.into_iter().map(|id| async move {
        let peer = Peer { id, address: String::new() };
        clients.call(&peer, request.clone(), MEMBERS_MAX).await.is_ok().then_some(id)
    });
    join_all(asked).await.into_iter().flatten().collect()
}

impl ControlPlane {
    /// Refuses what the first version cannot decode while a node runs it.
    pub async fn check_after_first_version(&self, what: &str) -> Result<(), Error> {
        let Some(clients) = self.clients() else { return Ok(()) };
        let known = &self.after_first_version;
        let state = self.meta.state();
        let others = state.layout().nodes().keys().filter(|id| **id != self.node_id && !known.lock().contains(id));
        let asked = others.map(|id| async move {
            let peer = Peer { id: *id, address: String::new() };
            let ask = |request: PeerRequest| clients.call(&peer, encode(&request), MEMBERS_MAX);
            if ask(PeerRequest::IsAfterFirstVersion).await.is_ok() {
                known.lock().insert(*id);
            } else if ask(PeerRequest::CatchUp { meta_index: 0 }).await.is_ok() {
                let why = format!("node {id} has to be updated before {what}");
                return Err(Error::Unavailable { why });
            }
            Ok(())
        });
        try_join_all(asked).await.map(drop)
    }

    /// The other nodes that answer.
    pub async fn nodes_that_answer(&self) -> BTreeSet<NodeId> {
        let Some(clients) = self.clients() else { return BTreeSet::new() };
        let others = self.meta.state().layout().nodes().keys().copied().filter(|id| *id != self.node_id).collect();
        that_answer(clients, others).await
    }

    /// The shards that one of `nodes` could go on with alone, should this node lose its data.
    pub(crate) async fn shards_without_this_node(&self, nodes: &BTreeSet<NodeId>) -> BTreeSet<ShardId> {
        let Some(clients) = self.clients() else { return BTreeSet::new() };
        let request = &PeerRequest::ShardsWithout { lost: self.node_id };
        let asked = nodes.iter().map(|id| ask::<Vec<ShardId>>(clients, *id, request, MEMBERS_MAX));
        join_all(asked).await.into_iter().flatten().flatten().collect()
    }

    /// Has the other nodes go on without `lost` where they can, and returns once they have.
    pub(crate) async fn let_others_go_on_without(&self, lost: NodeId) {
        let Some(clients) = self.clients() else { return };
        let state = self.meta.state();
        // Those that were lost may not know it yet.
        let may_go_on = |id: &NodeId| *id != self.node_id && *id != lost && !state.layout().was_lost(*id);
        let nodes = state.layout().nodes().keys().copied().filter(may_go_on);
        let request = &encode(&PeerRequest::GoOnWithout { lost });
        let told = nodes.map(|id| async move {
            let peer = Peer { id, address: String::new() };
            // Who does not do it now is asked again.
            let _ = clients.call(&peer, request.clone(), GO_ON_MAX).await;
        });
        join_all(told).await;
    }

    /// Returns once every other node has applied this node's `meta` state, or its lease on an older one has expired.
    pub async fn wait_for_other_nodes(&self) {
        let Some(clients) = self.clients() else { return };
        let state = self.meta.state();
        let nodes = state.layout().nodes().iter();
        let others = nodes.filter(|(id, node)| **id != self.node_id && node.site.state.is_there());
        let request = encode(&PeerRequest::CatchUp { meta_index: self.meta_group.applied_index() });
        let told = others.map(|(id, _)| {
            let (peer, request) = (Peer { id: *id, address: String::new() }, request.clone());
            async move {
                let until = tokio::time::Instant::now() + META_LEASE;
                if clients.call(&peer, request, META_LEASE).await.is_err() {
                    // The node gets the state from the log; until then its lease expires.
                    tokio::time::sleep_until(until).await;
                }
            }
        });
        join_all(told).await;
    }

    /// The nodes whose replicas of the shard get no snapshot for want of room, if its leader says so.
    pub async fn no_room(&self, shard: ShardId, leader: NodeId) -> BTreeMap<NodeId, NoRoom> {
        if leader == self.node_id {
            let table = self.shards.table();
            return table.running.get(&shard).map(|running| running.group.no_room()).unwrap_or_default();
        }
        let Some(clients) = self.clients() else { return BTreeMap::new() };
        ask(clients, leader, &PeerRequest::NoRoom { shard }, MEMBERS_MAX).await.unwrap_or_default()
    }

    /// The members of a group on other nodes, from the first holder that answers.
    pub async fn members_of(&self, shard: ShardId, holders: &[NodeId]) -> Option<MembersReport> {
        let clients = self.clients()?;
        let request = PeerRequest::Members { shard };
        let asked = holders.iter().map(|id| ask::<MembersReport>(clients, *id, &request, MEMBERS_MAX));
        let mut asked: FuturesUnordered<_> = asked.collect();
        while let Some(answer) = asked.next().await {
            if let Ok(members) = answer {
                return Some(members);
            }
        }
        None
    }
}
