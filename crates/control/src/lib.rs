//! The control plane: makes a process a node of a cluster, and keeps its shards where the `meta` group says they should be.
//!
//! Reading order:
//!
//! - how a node starts: `settings`, `data` (the databases, and what happens if they are damaged), `replacement` (what others do
//!   then), `known_nodes`, `identity`, `address`, `membership` (how it joins) and `moved_nodes` (how it finds the others),
//!   `pod` (on Kubernetes), `removal` (how it leaves);
//! - restored and copied volumes: `timeline`, `relocation`, `divergence` and `archive_tokens`;
//! - what should be: `meta` (changes of the cluster's state), `settings_memory` (what they may add),
//!   `meta_lease` (how new this node's copy of it is), `leader_tasks`
//!   (places replicas, and changes the members of groups), `missing_room` (where they cannot go), `resharding`;
//! - this node's shards: `topology` (starts and removes them), `opening`, `shards`, `closed_shards`, `retiring_shards`, `removed_shards`,
//!   `background` (builds their indexes), `reclaim` and `disk_space` (give back memory and disk space), `erasure` (of deleted points);
//! - cold shards: `offload`, `waking` and `founding`;
//! - for calls: `route` (where a shard is), `peer_requests`, `turns` and `mean_time` (what has to wait), `health`, `gpu`;
//! - what other crates see of this node: `gate`, `local_replicas`, `node_storage` and `node_status`.
//!
//! Invariants:
//! - One thread (`topology`) starts and removes this node's shards.
//! - What should be is decided in the `meta` group's log; every node and every leader takes the steps towards it by itself, and
//!   repeats those that failed.
//! - No lock is held across an await.
//!
//! Not here: what the points of a shard are asked for; that is `quiver-engine`.

mod address;
mod archive_tokens;
mod background;
mod clock;
mod closed_shards;
mod data;
mod data_format;
mod disk_space;
mod divergence;
mod erasure;
mod error;
mod expiry;
mod founding;
mod gate;
mod gpu;
mod healing;
mod health;
mod identity;
mod index_turns;
mod known_nodes;
mod leader_tasks;
mod listener;
mod local_replicas;
mod lock;
mod lost_groups;
mod mean_time;
mod membership;
mod meta;
mod meta_lease;
mod missing_room;
mod moved_nodes;
mod node_entries;
mod node_status;
mod node_storage;
mod offload;
mod opening;
mod peer_requests;
mod pod;
mod reclaim;
mod components;
mod relocation;
mod removal;
mod removed_shards;
mod replacement;
mod resharding;
mod retiring_shards;
mod room;
mod route;
mod settings;
mod settings_memory;
mod shard_settings;
mod shards;
mod timeline;
mod topology;
mod turns;
mod waking;
mod write_pacing;

pub use archive_tokens::{ArchiveTokens, Recognition, TOKEN_INTERVAL};
pub use clock::own_time;
pub use components::Components;
pub use data::open as open_databases;
pub use error::Error;
pub use error::Overload;
pub use founding::ImageSource;
pub use gpu::GpuReport;
pub use identity::ClusterIdentity;
pub use listener::PeerListener;
pub use local_replicas::{HeldReplica, LedGroup, LocalReplicas};
pub use lost_groups::GroupFate;
pub use mean_time::MeanTime;
pub use node_status::NodeStatus;
pub use node_storage::NodeStorage;
pub use peer_requests::{ArchiveRequest, MembersReport, PeerRequest, ReadKind, ask, decode, encode};
pub use pod::Pod;
pub use route::{ALL_LOST, RemoteShard, ShardRoute, holders, slot_range};
pub use settings::{ClusterSettings, NodeSettings, OpenError, RecallSettings};
pub use shard_settings::{field_checksum, index_checksum, unquantized_reason, vector_settings};
pub use shards::{NotRunning, RunningShard};
pub use timeline::timelines_in;
pub use turns::Turn;
pub use waking::ACTIVE_SHARDS_MAX;
pub use write_pacing::PacedWrite;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use futures::future::join_all;
use parking_lot::{Mutex, RwLock};
use quiver_cluster::{META_GROUP, Meta, NodeId};
use quiver_core::memory::Memory;
use quiver_model::ShardId;
use quiver_peer::{PeerClients, RequestHandler};
use quiver_raft::{self as raft, Group, LeaderHint, Node};
use quiver_runtime::task;
use quiver_storage::{LogDb, PointDb};

use background::{Background, Upkeep};
use closed_shards::ClosedShards;
use data::{Damage, Databases};
use disk_space::DiskSpace;
use gate::Gate;
use gpu::NodeGpu;
use known_nodes::KnownNodes;
use lock::FolderLock;
use membership::Membership;
use meta_lease::MetaLease;
use reclaim::Reclaim;
use removed_shards::RemovedShards;
use shards::Shards;
use topology::{Pauses, Topology, TopologyHandle};

/// Largest command of a caller: a single point, which is never split. Where several writes have made a point larger, the command
/// that recovers it from a snapshot, or copies it to another shard, is larger, too.
pub const COMMAND_BYTES_MAX: usize = 128 << 20;
/// The queue of each Raft group has room for the largest command, but for no more than one part in so many of the memory: while a
/// command is stored and applied there are several copies of it.
const QUEUE_MEMORY_PARTS: u64 = 16;
/// How long a shutdown waits for calls under way.
pub const DRAIN_MAX: Duration = Duration::from_secs(10);

/// Settings of every Raft group.
const GROUP_SETTINGS: raft::Settings = raft::Settings {
    queue_entries_max: 1_024,
    queue_bytes_max: COMMAND_BYTES_MAX,
    // Bound what a restart applies again: about a second of work.
    snapshot_entries: 10_000,
    snapshot_bytes: 32 << 20,
    log_kept_bytes: 64 << 20,
    archive_log_bytes: 0,
    start_timeout: Duration::from_secs(600),
    lingers_for: Duration::from_secs(5),
    // Under 2 % of a core.
    lingering_max: 16,
    turns_max: 32,
};
/// Log that a node keeps for an archive that takes nothing: enough for an hour of 600 KiB/s.
const ARCHIVE_LOG_BYTES: u64 = 2 << 30;

/// This node's part of the control plane.
pub struct ControlPlane {
    /// Counts the calls under way.
    gate: Arc<Gate>,
    meta: Arc<Meta>,
    meta_group: Group,
    /// Unique in the cluster and kept over restarts.
    node_id: NodeId,
    /// The name of the cluster, including its timelines.
    name: String,
    archive_tokens: ArchiveTokens,
    shards: Arc<Shards>,
    background: Arc<Background>,
    /// If the settings ask for one.
    gpu: Option<Arc<NodeGpu>>,
    automatic_indexes: Arc<quiver_shard::AutomaticIndexLimits>,
    node: Arc<Node>,
    /// The databases. Who changes a shard goes through its replica.
    logs: Arc<LogDb>,
    points: PointDb,
    /// Last known leaders of shards on other nodes. Locked briefly.
    leader_hints: Mutex<BTreeMap<ShardId, LeaderHint>>,
    remote_pacing: write_pacing::RemotePacing,
    images: founding::SharedImageSource,
    /// Woken shards whose groups are known to have been founded. It is locked briefly.
    founded: Mutex<BTreeSet<ShardId>>,
    /// Nodes known to run a later version than the first. Locked briefly.
    after_first_version: Mutex<BTreeSet<NodeId>>,
    /// `None`: the nodes have not been asked for their time, or there is no cluster. Locked briefly.
    clock: RwLock<Option<clock::Reading>>,
    topology: TopologyHandle,
    membership: Arc<Membership>,
    meta_lease: Arc<MetaLease>,
    state_size: Mutex<settings_memory::StateSize>,
    memory: Arc<Memory>,
    /// `None`: the recall of searches is not measured.
    recall: Option<RecallSettings>,
    tail_vectors_max: u64,
    disk_reserve_bytes: u64,
    /// This node's replicas have caught up once since the start.
    caught_up: AtomicBool,
    is_removed: AtomicBool,
    pod: Option<Pod>,
    damage: Arc<Damage>,
    /// Dropped last: the databases are closed by then.
    _lock: FolderLock,
}

impl ControlPlane {
    /// Opens the node's data and joins its cluster, which is founded if there is none. `requests` answers what other nodes ask of
    /// this one. `has_archive`: the logs are kept for an archive that lacks them. Must be called on a multi-thread runtime, and be
    /// followed by [`ControlPlane::run`].
    pub async fn open(
        settings: NodeSettings,
        cluster: Option<ClusterSettings>,
        pod: Option<Pod>,
        requests: Arc<dyn RequestHandler>,
        has_archive: bool,
        timeline: Option<String>,
    ) -> Result<Arc<ControlPlane>, OpenError> {
        let bootstrap = cluster.as_ref().map(|cluster| cluster.bootstrap.clone()).unwrap_or_default();
        let cluster = cluster.map(|cluster| known_nodes::complete(cluster, &settings.storage_path));
        let in_pod = pod.as_ref().zip(cluster.as_ref());
        if let Some((pod, cluster)) = in_pod {
            let (own, others) = (cluster.address.clone(), cluster.others().cloned().collect());
            task::spawn(quiver_peer::announce(own, pod.ip, others, cluster.credentials(String::new())));
        }
        let mut databases = data::open(&settings, cluster.as_ref()).await?;
        if let Some((_, cluster)) = in_pod
            && let Some(removed) = removal::drained_and_removed(&databases, cluster).await
        {
            databases = data::start_over(databases, removed, (&settings, cluster)).await?;
        }
        let (_, logs, points) = &databases;
        let damage = Arc::new(Damage::watch(&settings.storage_path, (logs, points), cluster.as_ref()));
        let placed = async {
            let folder = settings.storage_path.as_path();
            if let Some(timeline) = &timeline {
                timeline::begin(
                    timeline,
                    (folder, logs, points),
                    cluster.as_ref().map(|cluster| (cluster, &*bootstrap)),
                )
                .await?;
            }
            divergence::check_marker(folder, cluster.as_ref()).await?;
            match &cluster {
                Some(cluster) => relocation::find_cluster((logs, points), cluster, &bootstrap).await,
                None => Ok(()),
            }
        };
        Box::pin(placed).await.map_err(|error| damage.cause_of(error, points))?;
        let points = points.clone();
        let archive_log_bytes = if has_archive { ARCHIVE_LOG_BYTES } else { 0 };
        let queue_bytes_max = settings.memory.part(QUEUE_MEMORY_PARTS, COMMAND_BYTES_MAX);
        let settings = (settings, raft::Settings { queue_bytes_max, archive_log_bytes, ..GROUP_SETTINGS });
        let opened = ControlPlane::open_in(settings, cluster, pod, databases, requests, Arc::clone(&damage)).await;
        opened.map_err(|error| damage.cause_of(error, &points))
    }

    async fn open_in(
        (settings, group_settings): (NodeSettings, raft::Settings),
        cluster: Option<ClusterSettings>,
        pod: Option<Pod>,
        (lock, logs, points): Databases,
        requests: Arc<dyn RequestHandler>,
        damage: Arc<Damage>,
    ) -> Result<Arc<ControlPlane>, OpenError> {
        let node_id = raft::node_id(&logs)?;
        let cluster = match cluster {
            None => None,
            Some(cluster) => {
                let identity = ClusterIdentity::get(&logs, node_id, &cluster).await?;
                Some((cluster, identity))
            }
        };
        let node = Arc::new(match &cluster {
            None => Node::new(Arc::clone(&logs), group_settings),
            Some((_, identity)) => {
                Node::connected(Arc::clone(&logs), group_settings, Arc::clone(&identity.clients) as _)
            }
        });
        let meta = Arc::new(Meta::open(points.shard(META_GROUP))?);

        let meta_group = match cluster.as_ref().is_some_and(|(_, identity)| identity.is_joining) {
            true => node.join_group(META_GROUP, Arc::clone(&meta) as _).await?,
            false => node.start_group(META_GROUP, Arc::clone(&meta) as _).await?,
        };
        let is_of_cluster = cluster.is_some();
        let membership = Membership::begin(&node, node_id, (&meta, &meta_group), cluster, requests).await?;
        let closed = match is_of_cluster || group_settings.archive_log_bytes > 0 {
            true => ClosedShards::default(),
            false => ClosedShards::read(&points, &logs)?,
        };
        let shards = Arc::new(Shards::new(closed));
        let gpu = settings.gpu.map(NodeGpu::open);
        let (index_threads, checkpoint_interval) = (settings.index_threads, settings.checkpoint_interval);
        let upkeep =
            Upkeep { checkpoint_interval, gpu: gpu.clone(), reclaim: Reclaim::new(points.clone(), Arc::clone(&logs)) };
        let disk_space = DiskSpace::new(points.clone(), Arc::clone(&logs));
        let stored_vectors = (points.clone(), Arc::clone(&settings.memory));
        let background = Background::start(index_threads, &shards, upkeep, disk_space, stored_vectors, settings.recall);
        let background = Arc::new(background.map_err(OpenError::Thread)?);
        let meta_lease: Arc<MetaLease> = Arc::default();
        let (removed, known_nodes) = (RemovedShards::read(&node, &points)?, KnownNodes::new(&settings.storage_path));
        let (automatic_indexes, replay_indexes) =
            (Arc::default(), Arc::<quiver_shard::AutomaticIndexLimits>::default());
        replay_indexes.set(settings.block_cache_bytes as u64, 0);
        let images = founding::SharedImageSource::default();
        let topology = TopologyHandle::start(Topology {
            images: Arc::clone(&images),
            runtime: tokio::runtime::Handle::current(),
            node: Arc::clone(&node),
            node_id,
            meta_group: meta_group.clone(),
            is_standalone: !is_of_cluster,
            logs: Arc::clone(&logs),
            points: points.clone(),
            storage_path: settings.storage_path,
            meta: Arc::clone(&meta),
            meta_lease: Arc::clone(&meta_lease),
            shards: Arc::clone(&shards),
            background: Arc::clone(&background),
            tail_vectors_max: settings.tail_vectors_max,
            memory: Arc::clone(&settings.memory),
            automatic_indexes: Arc::clone(&automatic_indexes),
            replay_indexes,
            read_cache: Arc::new(quiver_shard::ReadCache::new(settings.block_cache_bytes / 2)),
            start_pauses: Pauses::default(),
            leave_pauses: Pauses::default(),
            removed,
            reconciled: Mutex::default(),
            known_nodes,
            opening_bytes: Default::default(),
        });
        Ok(Arc::new(ControlPlane {
            gate: Arc::default(),
            name: identity::cluster_name(&logs)?,
            archive_tokens: ArchiveTokens::open(&logs)?,
            meta,
            meta_group,
            node_id,
            shards,
            background,
            gpu,
            automatic_indexes,
            node,
            logs,
            points,
            leader_hints: Mutex::default(),
            remote_pacing: Default::default(),
            images,
            founded: Mutex::default(),
            after_first_version: Mutex::default(),
            clock: RwLock::default(),
            topology: topology.map_err(OpenError::Thread)?,
            membership,
            meta_lease,
            state_size: Mutex::default(),
            memory: settings.memory,
            recall: settings.recall,
            tail_vectors_max: settings.tail_vectors_max,
            disk_reserve_bytes: settings.disk_reserve_bytes,
            caught_up: AtomicBool::new(!is_of_cluster),
            is_removed: AtomicBool::new(false),
            pod,
            damage,
            _lock: lock,
        }))
    }

    /// Starts this node's shards, and the tasks that keep the cluster as it should be. Stored shards may still be
    /// opening when it returns; requests wait for those that they need.
    pub async fn run(self: &Arc<ControlPlane>) -> Result<(), OpenError> {
        self.membership.set_control(self);
        let started = self.reconcile().await.map_err(|error| OpenError::Thread(std::io::Error::other(error)));
        started.map_err(|error| self.damage.cause_of(error, &self.points))?;
        self.membership.follow(&self.shards, &self.topology);
        self.spawn_resharding_tasks();
        self.spawn_expiry();
        self.spawn_removal_of_missing_nodes()?;
        self.spawn_erasure();
        if self.is_of_cluster() {
            self.membership.spawn(Arc::clone(&self.meta_lease).keep(self.meta_group.clone()));
            self.spawn_readiness_check();
            self.spawn_lost_voter_check();
            self.spawn_removal_check();
            self.spawn_divergence_check();
            self.spawn_set_aside_cleanup();
        } else {
            self.spawn_closing();
        }
        Ok(())
    }

    /// Refuses new calls, and waits for those under way.
    pub async fn close_gate(&self) {
        let calls = self.gate.close(Instant::now() + DRAIN_MAX).await;
        if calls > 0 {
            tracing::warn!(calls, "shutting down with requests still in progress: they will fail");
        }
    }

    /// Closes the gate, hands over what this node leads, and lets its read leases end.
    pub async fn drain(&self) {
        if self.gate.is_open() {
            self.close_gate().await;
        }
        self.transfer_leadership().await;
        let table = self.shards.table();
        join_all(table.running.values().map(|shard| shard.group.wait_for_end_of_lease())).await;
        self.membership.stop().await;
    }

    /// Writes every index's checkpoint, flushes and closes the shards. Idempotent.
    pub async fn shutdown(&self) -> Result<(), Error> {
        self.topology.shutdown().await
    }

    /// Returns the ID of this node.
    pub fn node_id(&self) -> NodeId {
        self.node_id
    }

    pub fn archive_tokens(&self) -> &ArchiveTokens {
        &self.archive_tokens
    }

    /// Returns the memory accounting of this process.
    pub fn memory(&self) -> &Arc<Memory> {
        &self.memory
    }

    /// Returns how the recall of searches is measured, if it is.
    pub fn recall_settings(&self) -> Option<RecallSettings> {
        self.recall
    }

    /// Lets shards with at least `points_min` points build payload indexes by themselves, up to `bytes_max` on this node.
    pub fn allow_automatic_indexes(&self, bytes_max: u64, points_min: u64) {
        self.automatic_indexes.set(bytes_max, points_min);
    }

    /// Lets replicas serve consistent reads under leases.
    pub fn enable_read_leases(&self) {
        self.node.enable_read_leases();
    }

    /// Whether this node was started with [`ClusterSettings`].
    pub fn is_of_cluster(&self) -> bool {
        self.membership.is_of_cluster()
    }

    /// For calls to other nodes; `None` without a cluster.
    pub fn clients(&self) -> Option<&Arc<PeerClients>> {
        self.membership.clients()
    }

    /// Transfers this node's leaderships to other nodes until it starts again. Returns how many groups it still leads.
    pub async fn transfer_leadership(&self) -> usize {
        self.membership.transfer_leadership(&self.shards).await
    }
}
