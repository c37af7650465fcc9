//! The operations of the database in terms of `model`: collections, points, queries, snapshots, the cluster.
//!
//! Invariants:
//! - Validation that needs the collection (vector names, dimensions, finiteness) happens here, before anything is
//!   proposed: an acknowledged write cannot fail later.
//! - Reads that cost CPU run on the search pool, index work on index threads, never on the async workers.
//! - No lock is held across an await.
//! - What most reads skip is awaited in a box: a future has the size of its largest branch, and is copied for each call.
//! - What a caller may do is checked where collections are looked up, and where reads and writes go to the shards, not
//!   by the single operations (`access`, `tenant`).
//!
//! Reading order:
//!
//! - who may do what: `access`, `tenant`, `strict`;
//! - where a call goes: `scope`, `route`, `several`, `dispatch` (what is tried again, and until when);
//! - changes of points: `checks`, `guards`, `write`;
//! - reads: `fan_out` (one read of all shards), `pool`, `remote`, `merge`, `read`, `versions`, `query`;
//! - collections: `collections`, `reports`, `recall`, `fields`, `vector_names`, `shard_keys`, `expiry`, `copies`;
//! - for operators: `nodes`, `resharding`, `replicate_points`, `snapshots`, `backups`, `scrub`;
//! - what is told of a call: `seen`, `explain`.
//!
//! Not here: the protocols of clients, which `api` knows, and where shards run, which `control` decides.

mod access;
mod backups;
mod checks;
mod collections;
mod copies;
mod counts;
mod dispatch;
mod error;
mod error_conversions;
mod expiry;
mod explain;
mod fan_out;
mod fields;
mod figures;
mod guards;
mod index_work;
mod inference;
mod memory;
mod merge;
mod nodes;
mod pool;
mod query;
mod read;
mod recall;
mod remote;
mod replicate_points;
mod reports;
mod resharding;
mod route;
mod scope;
mod scrub;
mod seen;
mod settings;
mod several;
mod shard_keys;
mod snapshots;
mod strict;
mod telemetry;
mod tenant;
mod unindexed;
mod warnings;
mod vector_names;
mod versions;
mod write;

pub use crate::cluster::NodeState;
pub use crate::control::{ClusterSettings, GpuReport, NodeSettings, OpenError, Overload, PeerListener, RecallSettings};
pub use crate::raft::NoRoom;
pub use access::{Caller, CollectionMode, CollectionRights, Forbidden, Need, RequiredPoint, Rights};
pub use backups::{
    ArchivedCluster, ArchivedCollection, Backup, BackupPlace, BackupSchedule, BackupScheduleDiff, BackupSettings,
    BackupTask, BegunTask, Existing, Gap, OwnArchive, Restore,
};
pub use collections::SHARDS_PER_COLLECTION_MAX;
pub use copies::{CopyReport, InitFrom};
pub use counts::{Bucket, CountRequest, Counted, FieldStats, HitsAndTotal, StatsRequest};
pub use error::Error;
pub use explain::{CallPlan, Outline, PartPlan, ShardAnswer, Stage};
pub use figures::{CollectionStats, LocalStats};
pub use memory::{MemoryUsage, NodeMemory};
pub use nodes::{
    ClusterReport, LocalReplica, MissedShards, NodeReport, ReplicaReport, ReplicaState, ShardLayout, StuckReplicas,
    TransferReport,
};
pub use query::FormulaError;
#[cfg(any(test, fuzzing))]
pub(crate) use query::{Candidate, CompiledFormula, PrefetchScores, needs_payload};
pub use recall::{RecallReport, VectorRecall};
pub use replicate_points::PointCopy;
pub use resharding::{ReshardingReport, ShardCount};
pub use scope::Scope;
pub use scrub::ScrubSettings;
pub use seen::{
    CallTrace, Identity, note_caller, note_invalid, note_name, note_tokens, plan_so_far, tokens_so_far, with_trace,
    with_trace_or,
};
pub use settings::ServiceSettings;
pub use shard_keys::NewShardKey;
pub use snapshots::{
    AllowedHost, AllowedHostError, OtherCopy, Receiving, S3Settings, ShardManifest, SnapshotBody, SnapshotCounts,
    SnapshotDescription, SnapshotPlace, SnapshotSource, SnapshotsOf, StartupRecovery, UrlRules,
};
pub use strict::{RateExceeded, RetryLater, Violation};
pub use telemetry::{ClusterTelemetry, CollectionTelemetry, NodeStatus};
pub use tenant::Tenant;
pub use unindexed::UnindexedField;
pub use warnings::Warning;

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Instant;

use quiver_inference::Models;
use tokio::sync::Semaphore;

use crate::control::{ControlPlane, DRAIN_MAX};
use crate::memory::Memory;
use crate::model::collection::ShardKey;
use crate::model::datetime::Timestamp;
use crate::model::field_index::FieldIndexSchema;
use crate::model::{CollectionConfig, Path, PointId, Record};
use crate::task;

use backups::Backups;
use pool::SearchPool;
use remote::PeerRequestHandler;
use replicate_points::COPIES_MAX;
use snapshots::SnapshotStore;
use strict::RateLimits;
use unindexed::UnindexedFields;
use warnings::Warnings;

/// How a write is answered.
#[derive(Clone, Copy, Debug)]
pub struct WriteOptions {
    /// `true`: failures of the apply step (unknown ids) are reported and the answer says `completed`. Either way the write is
    /// applied before it is answered.
    pub wait: bool,
    /// After this the write is answered [`WriteStatus::WaitTimeout`]; it may still take effect.
    pub deadline: Option<Instant>,
}

/// The status of an answered write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteStatus {
    /// Durable and visible.
    Completed,
    /// The same, but `wait` was false.
    Acknowledged,
    /// The deadline passed first; the write may or may not take effect.
    WaitTimeout,
}

/// A write's answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteAck {
    /// Log index of the write on (the last of) its shards.
    pub operation_id: u64,
    /// Its status.
    pub status: WriteStatus,
}

/// How fresh a read must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consistency {
    /// Sees every write acknowledged before the read began.
    Linearizable,
    /// Any replica as it stands.
    Any,
}

/// How a read is run.
#[derive(Clone, Copy, Debug)]
pub struct ReadOptions {
    /// How fresh it must be.
    pub consistency: Consistency,
    /// After this the read stops and fails with [`Error::Timeout`].
    pub deadline: Option<Instant>,
    /// Seconds, if the request itself set its deadline.
    pub timeout_s: Option<u64>,
}

/// One page of a scroll.
#[derive(Clone, Debug, PartialEq)]
pub struct ScrollPage {
    /// In ascending id order.
    pub points: Vec<Record>,
    /// First id of the next page, if there is one.
    pub next_offset: Option<PointId>,
}

/// State of a collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CollectionStatus {
    /// No more vectors than `indexing_threshold` wait for the graph.
    Green,
    /// The graph is being built.
    Yellow,
    /// A shard failed.
    Red,
}

/// A collection's configuration and statistics.
#[derive(Clone, Debug)]
pub struct CollectionReport {
    /// Its own name, also when it was asked for by an alias.
    pub name: String,
    /// Its state.
    pub status: CollectionStatus,
    /// As it was created and updated.
    pub config: CollectionConfig,
    /// Exact; without those that have expired.
    pub point_count: u64,
    /// Points that have expired and are not deleted yet. `None`: points do not expire.
    pub expired_count: Option<u64>,
    /// Vectors in the graphs.
    pub indexed_vector_count: u64,
    /// Vectors waiting for the graphs.
    pub tail_vector_count: u64,
    /// How many shards it has.
    pub shard_count: usize,
    /// In the order of their ranges of hash slots; empty when one failed.
    pub shards: Vec<ShardReport>,
    /// The configured field indexes; one that is being built counts the points of the shards that have it.
    pub fields: BTreeMap<Path, FieldReport>,
    /// The copy that is being made of it.
    pub copy: Option<CopyReport>,
    /// When it was created.
    pub created_at: Timestamp,
    /// Settings that were accepted and have no effect in this version.
    pub warnings: Vec<String>,
}

/// A field index of a report.
#[derive(Clone, Debug)]
pub struct FieldReport {
    /// As it was configured.
    pub schema: FieldIndexSchema,
    /// Points with a value of the index's kind; exact.
    pub point_count: u64,
}

/// One shard of a report.
#[derive(Clone, Debug)]
pub struct ShardReport {
    /// Its number in the collection, never given out twice there.
    pub id: u64,
    /// With custom sharding.
    pub key: Option<ShardKey>,
    /// Exact.
    pub point_count: u64,
    /// Log index of the last applied command.
    pub applied_index: u64,
    /// Vectors in the graphs.
    pub indexed_vector_count: u64,
    /// Vectors waiting for the graphs.
    pub tail_vector_count: u64,
}

/// An alias and its target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Alias {
    /// The other name.
    pub alias: String,
    /// The collection's own name.
    pub collection: String,
}

/// The database, as one caller may use it. Cheap to clone.
#[derive(Clone)]
pub struct Service {
    caller: Caller,
    running: Arc<Running>,
    /// Dropped last: it holds the lock of the data folder.
    control: Arc<ControlPlane>,
}

/// What an open service needs beside the control plane.
struct Running {
    pool: SearchPool,
    models: Arc<Models>,
    rate_limits: RateLimits,
    unindexed: UnindexedFields,
    warnings: Warnings,
    snapshots: SnapshotStore,
    snapshot_tally: snapshots::Tally,
    last_memory: memory::LastNodeMemory,
    /// `None`: there is no archive.
    backups: Option<Backups>,
    /// Limits concurrent copies of points between shard keys.
    copy_permits: Arc<Semaphore>,
}

impl Service {
    /// Opens the node's data and returns once every collection is served. Must be called on a multi-thread runtime.
    pub async fn open(settings: ServiceSettings) -> Result<Service, OpenError> {
        Service::open_in(settings, None).await
    }

    /// As [`Service::open`], as a node of a cluster, which is founded if there is none. Waits until the cluster has admitted
    /// this node.
    pub async fn open_in_cluster(settings: ServiceSettings, cluster: ClusterSettings) -> Result<Service, OpenError> {
        Service::open_in(settings, Some(cluster)).await
    }

    async fn open_in(settings: ServiceSettings, cluster: Option<ClusterSettings>) -> Result<Service, OpenError> {
        let disk_reserve_bytes = settings.node.disk_reserve_bytes;
        let peer_requests: Arc<PeerRequestHandler> = Arc::default();
        let has_archive = settings.backups.is_some();
        let control = ControlPlane::open(settings.node, cluster, Arc::clone(&peer_requests) as _, has_archive).await?;
        let (path, place, rules) = (settings.snapshots_path, settings.snapshots_place, settings.url_recovery);
        let snapshots = SnapshotStore::open(path.clone(), place, rules, disk_reserve_bytes, control.node_id);
        let (threads, queue_max) = (settings.search_threads, settings.search_queue_max);
        let pool = SearchPool::new(threads, queue_max, settings.search_wait_max).map_err(OpenError::Thread)?;
        let running = Running {
            pool,
            models: settings.models,
            rate_limits: RateLimits::default(),
            unindexed: UnindexedFields::default(),
            warnings: Warnings::default(),
            snapshots: snapshots.map_err(|source| OpenError::Folder { path, source })?,
            snapshot_tally: snapshots::Tally::default(),
            last_memory: memory::LastNodeMemory::default(),
            backups: settings.backups.map(Backups::open).transpose()?,
            copy_permits: Arc::new(Semaphore::new(COPIES_MAX)),
        };
        let service = Service { caller: Caller::trusted(), running: Arc::new(running), control };
        peer_requests.open(&service);
        service.control.run().await?;
        service.start_backups();
        if let Err(error) = service.remove_unfinished_recoveries().await {
            tracing::warn!(%error, "cannot delete what an interrupted snapshot recovery left; the next start retries it");
        }
        Ok(service)
    }

    /// This node's id, unique in the cluster and kept over restarts.
    pub fn node_id(&self) -> u64 {
        self.control.node_id
    }

    /// How many threads search.
    pub fn search_thread_count(&self) -> usize {
        self.running.pool.thread_count()
    }

    /// The memory of this process.
    pub fn memory(&self) -> &Arc<Memory> {
        &self.control.memory
    }

    /// Why this node should get no requests; `None`: it is ready.
    pub fn not_ready_reason(&self) -> Option<&'static str> {
        self.control.not_ready_reason()
    }

    /// Sets the gauges of this node's health, and of replicas that are missing now.
    pub async fn publish_health(&self) {
        self.control.publish_health().await;
    }

    /// This node's GPU; `None`: the settings do not ask for one.
    pub fn gpu_report(&self) -> Option<GpuReport> {
        self.control.gpu.as_ref().map(|gpu| gpu.report())
    }

    /// Resolves when the process should end, to be started again: its logs cannot be synced, a database takes no writes any more,
    /// or data are damaged that the next start can replace from other nodes.
    pub async fn wait_for_failure(&self) -> OpenError {
        self.control.wait_for_failure().await
    }

    /// Refuses new calls, waits for those under way, flushes all data and writes the indexes' checkpoints.
    /// Every later call fails with [`Error::Unavailable`].
    pub async fn shutdown(&self) -> Result<(), Error> {
        let until = Instant::now() + DRAIN_MAX;
        self.control.drain().await;
        self.stop_backups().await;
        let service = self.clone();
        // Joins the search threads, which finish the queued jobs.
        let mut closing = task::spawn_blocking(move || service.running.pool.close());
        if tokio::time::timeout_at(until.into(), &mut closing).await.is_err() {
            // A scan may take minutes, and who stops the process does not wait for as long.
            self.running.pool.abort_calls();
            let _ = closing.await;
        }
        Ok(self.control.shutdown().await?)
    }
}

/// The result of `call`, or [`Error::Timeout`] when `deadline` passes first.
async fn with_deadline<T>(
    deadline: Option<Instant>,
    what: &'static str,
    call: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    match deadline {
        None => call.await,
        Some(deadline) => tokio::time::timeout_at(deadline.into(), call).await.unwrap_or(Err(Error::Timeout { what })),
    }
}

#[cfg(test)]
mod capacity_tests;
#[cfg(test)]
mod closed_tests;
#[cfg(test)]
mod cluster_tests;
#[cfg(test)]
mod data_tests;
#[cfg(test)]
mod pages_tests;
#[cfg(test)]
mod replicate_points_tests;
#[cfg(test)]
mod resharding_tests;
#[cfg(test)]
mod stalled_tests;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod threshold_tests;
