//! The released API of the operations of a node.

pub use quiver_service::{
    Alias, AllowedHost, AllowedHostError, ArchivedCluster, ArchivedCollection, Backup, BackupPlace, BackupSchedule,
    BackupScheduleDiff, BackupSettings, BackupTask, BegunTask, Bucket, CallPlan, CallTrace, Caller, ClusterReport,
    ClusterSettings, ClusterTelemetry, CollectionMode, CollectionReport, CollectionRights, CollectionStats,
    CollectionStatus, CollectionTelemetry, Consistency, CopyReport, CountRequest, Counted, Error, Existing,
    FieldReport, FieldStats, Forbidden, FormulaError, Gap, GpuReport, HitsAndTotal, Identity, InitFrom, LocalReplica,
    LocalStats, MemoryUsage, MissedShards, Need, NewShardKey, NoRoom, NodeMemory, NodeReport, NodeSettings, NodeState,
    NodeStatus, OpenError, OtherCopy, Outline, Overload, OwnArchive, PartPlan, PeerListener, PointCopy, RateExceeded,
    ReadOptions, RecallReport, RecallSettings, Receiving, ReplicaReport, ReplicaState, RequiredPoint, ReshardingReport,
    Restore, RetryLater, Rights, S3Settings, SHARDS_PER_COLLECTION_MAX, Scope, ScrollPage, ScrubSettings, Service,
    ServiceSettings, ShardAnswer, ShardCount, ShardKeyReport, ShardLayout, ShardManifest, ShardReport, SnapshotBody,
    SnapshotCounts, SnapshotDescription, SnapshotPlace, SnapshotSource, SnapshotsOf, Stage, StartupRecovery,
    StatsRequest, StuckReplicas, Tenant, TransferReport, UnindexedField, UrlRules, VectorRecall, Violation, Warning,
    WriteAck, WriteOptions, WriteStatus, note_caller, note_invalid, note_name, note_tokens, plan_so_far, tokens_so_far,
    with_trace, with_trace_or,
};
