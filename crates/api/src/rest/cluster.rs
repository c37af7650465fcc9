//! The cluster, the replicas of a collection's shards, and shard keys (docs/protocol.md, "Shard keys";
//! docs/cluster.md).

use std::collections::BTreeMap;

use quiver_model::collection::ShardKey;
use quiver_service::{
    ClusterReport, MissedShards, NewShardKey, NoRoom, NodeReport, NodeState, PointCopy, ReplicaState, ReshardingReport,
    ShardCount, ShardLayout, StuckReplicas,
};
use schemars::JsonSchema;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::call::{BodyCall, Call};
use super::envelope::{Envelope, answer};
use super::filter::{self, FilterBody};
use super::reads::from_body;
use super::shapes::{Key, KeyOut};
use crate::checks::{self, At, Checked, ValidationErrors};
use crate::headers;
use crate::status::ApiError;

/// The cluster's state, or `disabled` if the server is not part of one.
pub(super) async fn status(call: Call<()>) -> Envelope<ClusterStatus> {
    let own = call.service.node_id();
    let status = match call.service.cluster_report() {
        Some(report) => ClusterStatus::Enabled(EnabledCluster::new(own, report)),
        None => ClusterStatus::Disabled,
    };
    answer(call.started, status)
}

/// The state of the cluster, if there is one.
#[derive(Serialize, JsonSchema)]
#[serde(tag = "status", rename_all = "snake_case")]
pub(super) enum ClusterStatus {
    Disabled,
    Enabled(EnabledCluster),
}

#[derive(Serialize, JsonSchema)]
pub(super) struct EnabledCluster {
    peer_id: u64,
    peers: BTreeMap<String, PeerInfo>,
    raft_info: RaftInfo,
    consensus_thread_status: ConsensusStatus,
    message_send_failures: BTreeMap<String, Value>,
}

/// A node. Only Quiver has `zone`, `state`, the numbers of replicas it should hold and lead, and `comment`, which
/// explains why a draining node still has replicas, or which shards are unavailable without it.
#[derive(Serialize, JsonSchema)]
struct PeerInfo {
    uri: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    zone: Option<String>,
    state: PeerState,
    replicas: usize,
    leads: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    comment: Option<String>,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum PeerState {
    Up,
    Draining,
    Away,
    Lost,
}

/// The Raft group that stores collections and the placement of shards.
#[derive(Serialize, JsonSchema)]
struct RaftInfo {
    term: u64,
    commit: u64,
    pending_operations: u64,
    leader: Option<u64>,
    role: RaftRole,
    is_voter: bool,
}

/// A non-voting node is also reported as a follower, because clients do not know learners. The first version called it
/// `Learner`.
#[derive(Serialize, JsonSchema)]
pub(super) enum RaftRole {
    Leader,
    Follower,
    #[expect(dead_code, reason = "answers of older nodes have it, so the schema does")]
    Learner,
}

impl RaftRole {
    pub(super) fn new(is_leader: bool) -> RaftRole {
        if is_leader { RaftRole::Leader } else { RaftRole::Follower }
    }
}

#[derive(Serialize, JsonSchema)]
#[serde(tag = "consensus_thread_status", rename_all = "snake_case")]
pub(super) enum ConsensusStatus {
    Working { last_update: String },
    StoppedWithErr { err: String },
}

impl ConsensusStatus {
    pub(super) fn new(leader: Option<u64>) -> ConsensusStatus {
        match leader {
            Some(_) => ConsensusStatus::Working { last_update: jiff::Timestamp::now().to_string() },
            None => ConsensusStatus::StoppedWithErr { err: "no leader is known".to_owned() },
        }
    }
}

impl EnabledCluster {
    fn new(own: u64, report: ClusterReport) -> EnabledCluster {
        let peer = |node: NodeReport| {
            let state = match node.state {
                NodeState::Up => PeerState::Up,
                NodeState::Draining => PeerState::Draining,
                NodeState::Away | NodeState::DrainingAway => PeerState::Away,
                NodeState::Lost => PeerState::Lost,
            };
            let uri = format!("http://{}/", node.address);
            let info = PeerInfo {
                uri,
                zone: node.zone,
                state,
                replicas: node.replica_count,
                leads: node.led_count,
                comment: match node.missed {
                    Some(missed) => Some(comment_on_missed(missed, node.state)),
                    None => node.stuck.map(comment_on_stuck),
                },
            };
            (node.id.to_string(), info)
        };
        EnabledCluster {
            peer_id: own,
            peers: report.nodes.into_iter().map(peer).collect(),
            raft_info: RaftInfo {
                term: report.term,
                commit: report.commit,
                pending_operations: report.pending,
                leader: report.leader,
                role: RaftRole::new(report.leader == Some(own)),
                is_voter: report.is_voter,
            },
            consensus_thread_status: ConsensusStatus::new(report.leader),
            message_send_failures: BTreeMap::new(),
        }
    }
}

fn comment_on_missed(MissedShards { count, collection }: MissedShards, state: NodeState) -> String {
    let advice = if state == NodeState::Lost { "restore their collections" } else { "start it" };
    format!("{count} shards have their only replica on this node, the first of them in {collection}: {advice}")
}

fn comment_on_stuck(stuck: StuckReplicas) -> String {
    let StuckReplicas { count, node_count, wanted_node_count, collection } = stuck;
    format!(
        "too few other nodes are up to take {count} of its replicas: {node_count} of {wanted_node_count}. \
         Add nodes, or lower `replication_factor` of {collection}"
    )
}

/// The replicas of a collection's shards.
#[derive(Serialize, JsonSchema)]
pub(super) struct CollectionClusterInfo {
    peer_id: u64,
    shard_count: usize,
    local_shards: Vec<LocalShard>,
    remote_shards: Vec<RemoteShard>,
    shard_transfers: Vec<ShardTransfer>,
    resharding_operations: Vec<ReshardingInfo>,
}

/// A replica on the node that responds. Only Quiver has the shard's leader and the replica's last applied log entry.
#[derive(Serialize, JsonSchema)]
struct LocalShard {
    shard_id: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    shard_key: Option<KeyOut>,
    points_count: u64,
    state: ReplicaStateOut,
    leader: Option<u64>,
    applied_index: u64,
}

#[derive(Clone, Copy, Serialize, JsonSchema)]
#[schemars(rename = "ReplicaState")]
pub(super) enum ReplicaStateOut {
    Active,
    Dead,
    Partial,
    Initializing,
}

impl ReplicaStateOut {
    /// A replica that is about to be removed is still active.
    pub(super) fn new(state: ReplicaState) -> ReplicaStateOut {
        match state {
            ReplicaState::Active | ReplicaState::Leaving => ReplicaStateOut::Active,
            ReplicaState::Partial => ReplicaStateOut::Partial,
            ReplicaState::Initializing => ReplicaStateOut::Initializing,
            ReplicaState::Dead => ReplicaStateOut::Dead,
        }
    }
}

/// A replica on another node.
#[derive(Serialize, JsonSchema)]
struct RemoteShard {
    shard_id: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    shard_key: Option<KeyOut>,
    peer_id: u64,
    state: ReplicaStateOut,
}

/// A transfer of a shard to a new replica. With `sync` the source remains, else it is removed afterwards. `comment`: what
/// it waits for.
#[derive(Serialize, JsonSchema)]
pub(super) struct ShardTransfer {
    shard_id: u64,
    from: u64,
    to: u64,
    sync: bool,
    method: TransferMethod,
    #[serde(skip_serializing_if = "Option::is_none")]
    comment: Option<String>,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum TransferMethod {
    /// The log, after a snapshot if the log does not reach back far enough.
    WalDelta,
}

/// A resharding in progress. `shard_id` is the first of the new shards, and `peer_id` the node that should lead it.
/// Only Quiver has the numbers of old and new shards, and how many old ones have been copied and closed to writes.
#[derive(Serialize, JsonSchema)]
pub(super) struct ReshardingInfo {
    direction: ReshardingDirection,
    shard_id: u64,
    peer_id: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    shard_key: Option<KeyOut>,
    from_shards: usize,
    to_shards: usize,
    copied_shards: usize,
    closed_shards: usize,
}

#[derive(Clone, Copy, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum ReshardingDirection {
    Up,
    Down,
}

impl ReshardingInfo {
    pub(super) fn new(own: u64, report: ReshardingReport) -> ReshardingInfo {
        let is_up = report.to.len() > report.from;
        ReshardingInfo {
            direction: if is_up { ReshardingDirection::Up } else { ReshardingDirection::Down },
            shard_id: report.to.first().copied().unwrap_or_default(),
            peer_id: report.node.unwrap_or(own),
            shard_key: report.key.map(KeyOut),
            from_shards: report.from,
            to_shards: report.to.len(),
            copied_shards: report.copied,
            closed_shards: report.handed_off,
        }
    }
}

fn comment_on_room(no_room: NoRoom, to: u64) -> String {
    match no_room {
        NoRoom::Disk => format!("node {to} has no disk space left: free some there, or add a node"),
        NoRoom::Memory => format!("node {to} has no memory left: free some there, or add a node"),
        NoRoom::LeadersDisk => {
            "the shard's leader has no disk space for the copy that it has to send: free some there".to_owned()
        }
    }
}

/// The transfers of a shard to new replicas.
pub(super) fn shard_transfers(layout: &ShardLayout) -> impl Iterator<Item = ShardTransfer> {
    let shard_id = layout.number;
    layout.transfers().into_iter().map(move |transfer| ShardTransfer {
        shard_id,
        from: transfer.from,
        to: transfer.to,
        sync: transfer.keeps_source,
        method: TransferMethod::WalDelta,
        comment: transfer.no_room.map(|no_room| comment_on_room(no_room, transfer.to)),
    })
}

pub(super) async fn collection_cluster(call: Call<String>) -> Envelope<CollectionClusterInfo> {
    let own = call.service.node_id();
    let layouts = call.service.shard_layouts(&call.path).await?;
    let mut info = CollectionClusterInfo {
        peer_id: own,
        shard_count: layouts.len() + call.service.cold_totals(&call.path).map_or(0, |cold| cold.shards as usize),
        local_shards: Vec::new(),
        remote_shards: Vec::new(),
        shard_transfers: Vec::new(),
        resharding_operations: Vec::new(),
    };
    let resharding = call.service.resharding(&call.path)?;
    info.resharding_operations.extend(resharding.map(|report| ReshardingInfo::new(own, report)));
    for layout in layouts {
        info.shard_transfers.extend(shard_transfers(&layout));
        for replica in &layout.replicas {
            let (shard_id, shard_key) = (layout.number, layout.key.clone().map(KeyOut));
            let state = ReplicaStateOut::new(replica.state);
            match layout.local.as_ref().filter(|_| replica.node == own) {
                Some(local) => info.local_shards.push(LocalShard {
                    shard_id,
                    shard_key,
                    points_count: local.point_count,
                    state,
                    leader: layout.leader,
                    applied_index: local.applied_index,
                }),
                None => info.remote_shards.push(RemoteShard { shard_id, shard_key, peer_id: replica.node, state }),
            }
        }
    }
    answer(call.started, info)
}

#[derive(Serialize, JsonSchema)]
pub(super) struct ShardKeys {
    shard_keys: Vec<ShardKeyDescription>,
}

#[derive(Serialize, JsonSchema)]
struct ShardKeyDescription {
    key: KeyOut,
    /// The number of its shards. This and the other optional fields need the header `quiver-with-shards: true`.
    #[serde(skip_serializing_if = "Option::is_none")]
    shards_number: Option<u64>,
    /// Its own replication factor, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    replication_factor: Option<u32>,
    /// If it is cold, the number of its points, including expired ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    cold_points_count: Option<u64>,
}

pub(super) async fn shard_keys(call: Call<String>) -> Envelope<ShardKeys> {
    let with_shards = headers::is_on(None, &call.headers, headers::WITH_SHARDS)?;
    let described = call.service.shard_key_reports(&call.path).await?.into_iter().map(|report| ShardKeyDescription {
        key: KeyOut(report.key),
        shards_number: with_shards.then_some(report.shard_count as u64),
        replication_factor: report.replication_factor.filter(|_| with_shards),
        cold_points_count: report.cold_point_count.filter(|_| with_shards),
    });
    let shard_keys = described.collect();
    answer(call.started, ShardKeys { shard_keys })
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct CreateShardKey {
    shard_key: Key,
    #[serde(alias = "shard_number")]
    #[schemars(extend("x-aliases" = ["shard_number"]))]
    shards_number: Option<u32>,
    replication_factor: Option<u32>,
    placement: Option<Vec<u64>>,
    #[serde(rename = "initial_state")]
    _initial_state: Option<InitialState>,
}

/// Accepted, without effect: the new shards are empty, so their replicas are active at once.
#[derive(Deserialize, JsonSchema)]
enum InitialState {
    Active,
    Dead,
    Partial,
    Initializing,
    Listener,
    PartialSnapshot,
    Recovery,
    Resharding,
    ReshardingScaleDown,
    ActiveRead,
    ManualRecovery,
}

impl CreateShardKey {
    pub(super) fn convert(self, errors: &mut ValidationErrors, at: At<'_>) -> Checked<NewShardKey> {
        let shard_count = self.shards_number.map(|count| checks::at_least(errors, at.field("shards_number"), count, 1));
        let replicas =
            self.replication_factor.map(|count| checks::at_least(errors, at.field("replication_factor"), count, 1));
        Ok(NewShardKey {
            key: self.shard_key.0,
            shard_count: shard_count.transpose()?,
            replication_factor: replicas.transpose()?,
            placement: self.placement.unwrap_or_default(),
        })
    }
}

pub(super) async fn create_shard_key(BodyCall { call, body }: BodyCall<String, CreateShardKey>) -> Envelope<bool> {
    create(&call, body, At::Root).await
}

async fn create(call: &Call<String>, body: CreateShardKey, at: At<'_>) -> Envelope<bool> {
    let deadline = call.deadline()?;
    let new = from_body(|errors| body.convert(errors, at))?;
    let is_cold = headers::is_cold(None, &call.headers, &call.service)?;
    call.service.create_shard_key(&call.path, new, is_cold, deadline).await?;
    answer(call.started, true)
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct DeleteShardKey {
    shard_key: Key,
}

pub(super) async fn delete_shard_key(BodyCall { call, body }: BodyCall<String, DeleteShardKey>) -> Envelope<bool> {
    delete(&call, body.shard_key.0).await
}

async fn delete(call: &Call<String>, key: ShardKey) -> Envelope<bool> {
    let deadline = call.deadline()?;
    call.service.delete_shard_key(&call.path, key, deadline).await?;
    answer(call.started, true)
}

/// An operation on a collection's shards.
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum ClusterOperation {
    CreateShardingKey(CreateShardKey),
    DropShardingKey(DeleteShardKey),
    MoveShard(Transfer),
    ReplicateShard(Transfer),
    AbortTransfer(Transfer),
    DropReplica(Replica),
    RestartTransfer(Transfer),
    StartResharding(StartResharding),
    FinishResharding(#[schemars(with = "Value")] IgnoredAny),
    AbortResharding(#[schemars(with = "Value")] IgnoredAny),
    ReplicatePoints(ReplicatePoints),
}

/// A transfer of a replica from one node to another. `method` is ignored: the log is sent if it reaches back far
/// enough, else a snapshot.
#[derive(Deserialize, JsonSchema)]
pub(super) struct Transfer {
    shard_id: u64,
    from_peer_id: u64,
    to_peer_id: u64,
    to_shard_id: Option<u64>,
    #[serde(rename = "method")]
    _method: Option<String>,
}

impl Transfer {
    /// The two nodes. Transfers to another shard are not implemented.
    fn ends(&self) -> Result<(u64, u64), ApiError> {
        match self.to_shard_id.filter(|to| *to != self.shard_id) {
            None => Ok((self.from_peer_id, self.to_peer_id)),
            Some(_) => Err(ApiError::unimplemented("to_shard_id")),
        }
    }
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct Replica {
    shard_id: u64,
    peer_id: u64,
}

/// Copies points that match from one shard key to another, unless they exist there.
#[derive(Deserialize, JsonSchema)]
pub(super) struct ReplicatePoints {
    from_shard_key: Key,
    to_shard_key: Key,
    filter: Option<FilterBody>,
}

impl ReplicatePoints {
    fn convert(self, errors: &mut ValidationErrors, at: At<'_>) -> Checked<PointCopy> {
        let filter = filter::filter(errors, at.field("filter"), self.filter)?;
        checks::point_copy(errors, at, (self.from_shard_key.0, self.to_shard_key.0), filter)
    }
}

/// Adds or removes one shard. Only Quiver has `shard_number`, the number of shards to reach.
#[derive(Deserialize, JsonSchema)]
pub(super) struct StartResharding {
    #[serde(rename = "uuid")]
    _uuid: Option<String>,
    direction: Option<ReshardingDirection>,
    shard_number: Option<u32>,
    peer_id: Option<u64>,
    shard_key: Option<Key>,
}

impl StartResharding {
    fn count(&self) -> Result<ShardCount, ApiError> {
        if self.peer_id.is_some() {
            // New shards are created on the nodes of the old ones and rebalanced afterwards.
            return Err(ApiError::unimplemented("start_resharding: peer_id"));
        }
        match (self.direction, self.shard_number) {
            (None, Some(count)) => Ok(ShardCount::To(count)),
            (Some(ReshardingDirection::Up), None) => Ok(ShardCount::Up),
            (Some(ReshardingDirection::Down), None) => Ok(ShardCount::Down),
            _ => Err(ApiError::bad_request("start_resharding needs either direction or shard_number")),
        }
    }
}

pub(super) async fn update_cluster(BodyCall { call, body }: BodyCall<String, ClusterOperation>) -> Envelope<bool> {
    use ClusterOperation as Op;
    let root = At::Root;
    let (service, name) = (&call.service, call.path.as_str());
    match body {
        Op::CreateShardingKey(body) => return create(&call, body, root.field("create_sharding_key")).await,
        Op::DropShardingKey(body) => return delete(&call, body.shard_key.0).await,
        Op::MoveShard(body) => {
            service.move_replica(name, body.shard_id, body.ends()?, call.deadline()?).await?;
        }
        Op::ReplicateShard(body) => {
            let ends = body.ends()?;
            service.add_replica(name, body.shard_id, ends, call.deadline()?).await?;
        }
        Op::AbortTransfer(body) => {
            service.abort_transfer(name, body.shard_id, body.ends()?, call.deadline()?).await?;
        }
        // The shard's leader retries a transfer by itself, so this only checks that there is one.
        Op::RestartTransfer(body) => {
            service.check_transfer(name, body.shard_id, body.ends()?).await?;
        }
        Op::DropReplica(body) => {
            service.drop_replica(name, body.shard_id, body.peer_id, call.deadline()?).await?;
        }
        Op::StartResharding(body) => {
            let count = body.count()?;
            service.start_resharding(name, body.shard_key.map(|key| key.0), count, call.deadline()?).await?;
        }
        // A resharding finishes by itself, so this only waits for it.
        Op::FinishResharding(_) => {
            service.finish_resharding(name, call.deadline()?).await?;
        }
        Op::AbortResharding(_) => {
            service.abort_resharding(name, call.deadline()?).await?;
        }
        Op::ReplicatePoints(body) => {
            let copy = from_body(|errors| body.convert(errors, root.field("replicate_points")))?;
            service.replicate_points(name, copy, call.deadline()?).await?;
        }
    }
    answer(call.started, true)
}

/// Refuses operations on other nodes if the server is not part of a cluster.
fn check_cluster<P>(call: &Call<P>) -> Result<(), ApiError> {
    call.service.is_of_cluster().then_some(()).ok_or_else(ApiError::standalone)
}

pub(super) async fn remove_peer(call: Call<u64>) -> Envelope<bool> {
    check_cluster(&call)?;
    let is_forced = call.params.force.unwrap_or(false);
    call.service.remove_node(call.path, is_forced, call.deadline()?).await?;
    answer(call.started, true)
}

pub(super) async fn drain_peer(call: Call<u64>) -> Envelope<bool> {
    call.service.drain_node(call.path, true, call.deadline()?).await?;
    answer(call.started, true)
}

pub(super) async fn resume_peer(call: Call<u64>) -> Envelope<bool> {
    call.service.drain_node(call.path, false, call.deadline()?).await?;
    answer(call.started, true)
}

pub(super) async fn recover(call: Call<()>) -> Envelope<bool> {
    check_cluster(&call)?;
    call.service.wait_until_reconciled(call.deadline()?).await?;
    answer(call.started, true)
}

pub(super) async fn rebalance(call: Call<()>) -> Envelope<bool> {
    call.service.rebalance(call.deadline()?).await?;
    answer(call.started, true)
}

/// The number of Raft groups that this node still leads.
#[derive(Serialize, JsonSchema)]
pub(super) struct HandedOver {
    still_led: usize,
}

pub(super) async fn hand_over(call: Call<()>) -> Envelope<HandedOver> {
    let still_led = call.service.transfer_leadership().await?;
    answer(call.started, HandedOver { still_led })
}
