//! One node of the database. [`Service`] opens the control plane, puts the engine, the administration and the backups on top of it,
//! and offers their operations to the API through one handle.
//!
//! This crate also has the tests that need a whole node or a cluster, whichever of these parts they are about.

mod collection_defaults;
mod facade;
mod figures;
mod peer_requests;
mod service;
mod settings;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;

pub use collection_defaults::CollectionDefaults;
pub use figures::{CollectionStats, LocalStats};
pub use service::Service;
pub use settings::ServiceSettings;

pub use quiver_admin::{
    Alias, ClusterReport, ClusterTelemetry, CollectionReport, CollectionStatus, CollectionTelemetry, CopyReport,
    Error as AdminError, FieldReport, InitFrom, LocalReplica, MemoryUsage, MissedShards, NewShardKey, NodeMemory,
    NodeReport, PointCopy, RecallReport, ReplicaReport, ReplicaState, ReshardingReport, ShardCount, ShardKeyReport,
    ShardLayout, ShardReport, StuckReplicas, TransferReport, VectorRecall,
};
pub use quiver_backup::{
    AllowedHost, AllowedHostError, ArchivedCluster, ArchivedCollection, Backup, BackupPlace, BackupSchedule,
    BackupScheduleDiff, BackupSettings, BackupTask, BegunTask, BucketAddress, Error as BackupError, Existing, Gap,
    ImageCheck, MissingImage, OtherCopy, OwnArchive, Receiving, Restore, RestoredKeys, S3Settings, ScrubSettings,
    ShardManifest, SnapshotBody, SnapshotCounts, SnapshotDescription, SnapshotPlace, SnapshotSource, SnapshotsOf,
    StartupRecovery, UrlRules,
};
pub use quiver_cluster::{ChangeError, ColdTotals, NodeState, expiry_rules};
pub use quiver_control::{
    ClusterSettings, GpuReport, NodeSettings, NodeStatus, OpenError, Overload, PeerListener, Pod, RecallSettings,
};
pub use quiver_engine::{
    Bucket, CallPlan, CallTrace, Caller, CollectionMode, CollectionRights, Consistency, CountRequest, Counted,
    Error as EngineError, FieldStats, Forbidden, FormulaError, HitsAndTotal, Identity, Need, Outline, PartPlan,
    RateExceeded, ReadOptions, RequiredPoint, RetryLater, Rights, SHARDS_PER_COLLECTION_MAX, Scope, ScrollPage,
    ShardAnswer, Stage, StatsRequest, Tenant, UnindexedField, Violation, WOKEN_SHARDS, Warning, WriteAck, WriteOptions,
    WriteStatus, forwarding_warnings, note_caller, note_invalid, note_name, note_tokens, plan_so_far,
    response_bytes_so_far, tokens_so_far, with_trace, with_trace_or,
};
pub use quiver_raft::NoRoom;
