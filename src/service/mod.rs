//! The released API of the operations of a node.

mod backups;
mod engine;
mod error;
mod lifecycle;
mod operations;
mod results;
mod route;
mod settings;
#[cfg(test)]
mod tests;

pub use backups::{BackupTask, BegunTask, Receiving};
pub use error::Error;
pub use lifecycle::Service;
pub use results::{HitsAndTotal, ScrollPage};
pub use settings::{BackupSettings, ServiceSettings};

pub use quiver_service::{
    Alias, AllowedHost, AllowedHostError, ArchivedCluster, ArchivedCollection, Backup, BackupPlace, BackupSchedule,
    BackupScheduleDiff, Bucket, CallPlan, CallTrace, Caller, ClusterReport, ClusterSettings, ClusterTelemetry,
    CollectionMode, CollectionReport, CollectionRights, CollectionStats, CollectionStatus, CollectionTelemetry,
    Consistency, CopyReport, CountRequest, Counted, Existing, FieldReport, FieldStats, Forbidden, FormulaError, Gap,
    GpuReport, Identity, InitFrom, LocalReplica, LocalStats, MemoryUsage, MissedShards, Need, NewShardKey, NoRoom,
    NodeMemory, NodeReport, NodeSettings, NodeState, NodeStatus, OpenError, OtherCopy, Outline, Overload, OwnArchive,
    PartPlan, PeerListener, PointCopy, RateExceeded, ReadOptions, RecallReport, RecallSettings, ReplicaReport,
    ReplicaState, RequiredPoint, ReshardingReport, Restore, RetryLater, Rights, S3Settings, SHARDS_PER_COLLECTION_MAX,
    Scope, ScrubSettings, ShardAnswer, ShardCount, ShardLayout, ShardManifest, ShardReport, SnapshotBody,
    SnapshotCounts, SnapshotDescription, SnapshotPlace, SnapshotSource, SnapshotsOf, Stage, StartupRecovery,
    StatsRequest, StuckReplicas, Tenant, TransferReport, UnindexedField, UrlRules, VectorRecall, Violation, Warning,
    WriteAck, WriteOptions, WriteStatus, note_caller, note_invalid, note_name, note_tokens, plan_so_far, tokens_so_far,
    with_trace, with_trace_or,
};
