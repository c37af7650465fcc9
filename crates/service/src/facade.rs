//! The operations of [`Service`]. Each one is passed to the part that implements it, with the rights of the caller.

use std::sync::Arc;
use std::time::Instant;

use futures::future::BoxFuture;
#[cfg(doc)]
use quiver_admin::Admin;
#[cfg(doc)]
use quiver_backup::{Backups, Snapshots};
use quiver_cluster::NodeId;
use quiver_core::memory::Memory;
#[cfg(doc)]
use quiver_engine::Engine;
use quiver_inference::Description;
use quiver_model::collection::{AliasAction, CollectionConfigDiff, CollectionName, NewVector, ShardKey};
use quiver_model::datetime::Timestamp;
use quiver_model::field_index::FieldIndexSchema;
use quiver_model::query::{
    FacetHit, FacetRequest, Group, GroupsRequest, Matrix, MatrixRequest, QueryRequest, ScrollRequest,
};
use quiver_model::{
    CollectionConfig, Filter, Path, PayloadSelector, PointId, PointOp, Record, ScoredPoint, VectorName, VectorSelector,
};

use crate::*;

/// Defines methods of [`Service`] that call the methods of the same names on one of its parts. `[scope]` stands for a first parameter
/// of the type `impl Into<Scope>`.
///
/// Each future is boxed in a function that is not generic. Otherwise the crate that calls a method would compile all the async code
/// behind it, and would prove that code to be `Send` once for every request handler.
macro_rules! delegate {
    ($part:ident = self.$get:ident();
     $(fn $sync_name:ident($($sync_arg:ident: $sync_type:ty),*) $(-> $sync_result:ty)?;)*
     $(async fn $name:ident($([$scope:ident])? $($arg:ident: $type:ty),*) -> $result:ty;)*) => {
        impl Service {
            $(
                #[doc = concat!("See [`", stringify!($part), "::", stringify!($sync_name), "`].")]
                pub fn $sync_name(&self, $($sync_arg: $sync_type),*) $(-> $sync_result)? {
                    self.$get().$sync_name($($sync_arg),*)
                }
            )*
            $(
                #[doc = concat!("See [`", stringify!($part), "::", stringify!($name), "`].")]
                #[allow(clippy::needless_lifetimes)]
                pub async fn $name<'a>(&'a self, $($scope: impl Into<Scope>,)? $($arg: $type),*) -> $result {
                    fn boxed<'a>(service: &'a Service, $($scope: Scope,)? $($arg: $type),*) -> BoxFuture<'a, $result> {
                        Box::pin(async move { service.$get().$name($($scope,)? $($arg),*).await })
                    }
                    boxed(self, $($scope.into(),)? $($arg),*).await
                }
            )*
        }
    };
}

/// These methods are views of [`Engine::query`], which takes a batch and returns a result and a total for each query.
impl Service {
    /// Returns the best points of one query.
    pub async fn query(
        &self,
        scope: impl Into<Scope>,
        request: QueryRequest,
        options: ReadOptions,
    ) -> Result<Vec<ScoredPoint>, EngineError> {
        let scope = scope.into().with_errors_per_query(false);
        let mut results = self.engine.query(&scope, std::slice::from_ref(&request), &[], options).await?;
        let (hits, _) = results.pop().transpose()?.unwrap_or_default();
        Ok(hits)
    }

    /// Returns the hits in the order of `requests`. One invalid request fails the whole batch.
    pub async fn query_batch(
        &self,
        scope: impl Into<Scope>,
        requests: Vec<QueryRequest>,
        options: ReadOptions,
    ) -> Result<Vec<Vec<ScoredPoint>>, EngineError> {
        let scope = scope.into().with_errors_per_query(false);
        let results = self.engine.query(&scope, &requests, &[], options).await?;
        results.into_iter().map(|result| Ok(result?.0)).collect()
    }

    /// As [`Service::query_batch`]. `with_totals` says for each request whether to count the points that pass its filter.
    pub async fn query_with_totals(
        &self,
        scope: Scope,
        requests: Vec<QueryRequest>,
        with_totals: &[bool],
        options: ReadOptions,
    ) -> Result<Vec<HitsAndTotal>, EngineError> {
        self.engine.query(&scope, &requests, with_totals, options).await?.into_iter().collect()
    }

    /// As [`Service::query_with_totals`], but a request fails on its own [if the scope allows it](Scope::with_errors_per_query).
    pub async fn query_outcomes(
        &self,
        scope: Scope,
        requests: Vec<QueryRequest>,
        with_totals: &[bool],
        options: ReadOptions,
    ) -> Result<Vec<Result<HitsAndTotal, EngineError>>, EngineError> {
        self.engine.query(&scope, &requests, with_totals, options).await
    }
}

delegate! {
    Engine = self.points();

    fn rights() -> Rights;
    fn note_refused(name: &str);
    fn node_id() -> u64;
    fn search_thread_count() -> usize;
    fn memory() -> &Arc<Memory>;
    fn warn(text: String);
    fn unindexed_fields() -> Result<Vec<UnindexedField>, EngineError>;
    fn forget_unindexed_fields() -> Result<(), EngineError>;
    fn warnings() -> Result<Vec<Warning>, EngineError>;
    fn forget_warnings() -> Result<(), EngineError>;
    async fn models() -> Vec<Description>;
    async fn check_access(name: &'a str) -> Result<(), EngineError>;
    async fn count_values([scope] request: CountRequest, options: ReadOptions)
        -> Result<Counted, EngineError>;
    async fn facet([scope] request: FacetRequest, with_total: bool, options: ReadOptions)
        -> Result<(Vec<FacetHit>, Option<u64>), EngineError>;
    async fn count_tokens(model: String, texts: Vec<String>) -> Result<Vec<usize>, EngineError>;
    async fn query_groups([scope] request: GroupsRequest, options: ReadOptions)
        -> Result<Vec<Group>, EngineError>;
    async fn matrix([scope] request: MatrixRequest, options: ReadOptions) -> Result<Matrix, EngineError>;
    async fn retrieve(
        [scope] ids: Vec<PointId>, with_payload: PayloadSelector, with_vectors: VectorSelector, options: ReadOptions
    ) -> Result<Vec<Record>, EngineError>;
    async fn scroll([scope] request: ScrollRequest, options: ReadOptions) -> Result<ScrollPage, EngineError>;
    async fn count([scope] filter: Option<Filter>, options: ReadOptions) -> Result<u64, EngineError>;
    async fn write([scope] op: PointOp, options: WriteOptions) -> Result<WriteAck, EngineError>;
    async fn write_batch([scope] ops: Vec<PointOp>, options: WriteOptions)
        -> Result<Vec<WriteAck>, EngineError>;
}

delegate! {
    Admin = self.admin();

    fn collections() -> Vec<String>;
    fn aliases() -> Vec<Alias>;
    fn list_aliases() -> Result<Vec<Alias>, AdminError>;
    fn node_memory() -> NodeMemory;
    fn is_of_cluster() -> bool;
    fn cluster_report() -> Option<ClusterReport>;
    fn cold_totals(name: &str) -> Option<ColdTotals>;
    fn resharding(collection: &str) -> Result<Option<ReshardingReport>, AdminError>;
    async fn create_collection(name: CollectionName, config: CollectionConfig, deadline: Option<Instant>)
        -> Result<(), AdminError>;
    async fn update_collection(name: &'a str, diff: CollectionConfigDiff, ttl_since: Option<Timestamp>, deadline: Option<Instant>)
        -> Result<(), AdminError>;
    async fn delete_collection(name: &'a str, deadline: Option<Instant>) -> Result<bool, AdminError>;
    async fn collection_exists(name: &'a str) -> Result<bool, AdminError>;
    async fn update_aliases(actions: Vec<AliasAction>, deadline: Option<Instant>) -> Result<(), AdminError>;
    async fn collection_aliases(name: &'a str) -> Result<Vec<Alias>, AdminError>;
    async fn collection_config(name: &'a str) -> Result<CollectionConfig, AdminError>;
    async fn copy_collection(
        base: Option<&'a CollectionConfig>, from: InitFrom, to: CollectionName, config: CollectionConfig, deadline: Option<Instant>
    ) -> Result<(), AdminError>;
    async fn create_field_index(collection: &'a str, path: Path, schema: FieldIndexSchema, options: WriteOptions)
        -> Result<WriteAck, AdminError>;
    async fn delete_field_index(collection: &'a str, path: Path, options: WriteOptions) -> Result<WriteAck, AdminError>;
    async fn memory_usage(name: &'a str, deadline: Option<Instant>) -> Result<MemoryUsage, AdminError>;
    async fn shard_layouts(collection: &'a str) -> Result<Vec<ShardLayout>, AdminError>;
    async fn move_replica(collection: &'a str, number: u64, from_to: (NodeId, NodeId), deadline: Option<Instant>)
        -> Result<(), AdminError>;
    async fn add_replica(collection: &'a str, number: u64, from_to: (NodeId, NodeId), deadline: Option<Instant>)
        -> Result<(), AdminError>;
    async fn drop_replica(collection: &'a str, number: u64, node: NodeId, deadline: Option<Instant>) -> Result<(), AdminError>;
    async fn abort_transfer(collection: &'a str, number: u64, from_to: (NodeId, NodeId), deadline: Option<Instant>)
        -> Result<(), AdminError>;
    async fn check_transfer(collection: &'a str, number: u64, from_to: (NodeId, NodeId)) -> Result<(), AdminError>;
    async fn drain_node(id: NodeId, drains: bool, deadline: Option<Instant>) -> Result<(), AdminError>;
    async fn remove_node(id: NodeId, is_forced: bool, deadline: Option<Instant>) -> Result<(), AdminError>;
    async fn rebalance(deadline: Option<Instant>) -> Result<(), AdminError>;
    async fn wait_until_reconciled(deadline: Option<Instant>) -> Result<(), AdminError>;
    async fn transfer_leadership() -> Result<usize, AdminError>;
    async fn recall_report(name: &'a str) -> Result<RecallReport, AdminError>;
    async fn replicate_points(collection: &'a str, copy: PointCopy, deadline: Option<Instant>) -> Result<(), AdminError>;
    async fn collection_report(name: &'a str) -> Result<CollectionReport, AdminError>;
    async fn start_resharding(collection: &'a str, key: Option<ShardKey>, count: ShardCount, deadline: Option<Instant>)
        -> Result<(), AdminError>;
    async fn abort_resharding(collection: &'a str, deadline: Option<Instant>) -> Result<(), AdminError>;
    async fn finish_resharding(collection: &'a str, deadline: Option<Instant>) -> Result<(), AdminError>;
    async fn create_shard_key(collection: &'a str, new: NewShardKey, is_cold: bool, deadline: Option<Instant>) -> Result<(), AdminError>;
    async fn delete_shard_key(collection: &'a str, key: ShardKey, deadline: Option<Instant>) -> Result<(), AdminError>;
    async fn shard_keys(collection: &'a str) -> Result<Vec<ShardKey>, AdminError>;
    async fn shard_key_reports(collection: &'a str) -> Result<Vec<ShardKeyReport>, AdminError>;
    async fn wake(name: &'a str, keys: Option<Vec<ShardKey>>, deadline: Option<Instant>) -> Result<(), AdminError>;
    async fn cluster_telemetry(deadline: Option<Instant>) -> Result<ClusterTelemetry, AdminError>;
    async fn create_vector(collection: &'a str, name: VectorName, vector: NewVector, options: WriteOptions)
        -> Result<WriteAck, AdminError>;
    async fn delete_vector(collection: &'a str, name: VectorName, options: WriteOptions) -> Result<WriteAck, AdminError>;
}

delegate! {
    Snapshots = self.snapshotter();

    fn locate_copy(server_url: &str, api_key: Option<&str>, collection: &str, number: u64) -> Result<OtherCopy, BackupError>;
    fn locate_snapshot(location: &str, api_key: Option<&str>) -> Result<SnapshotSource, BackupError>;
    fn receive_snapshot() -> Result<Receiving, BackupError>;
    async fn create_snapshot(of: &'a SnapshotsOf) -> Result<SnapshotDescription, BackupError>;
    async fn stream_shard_snapshot(collection: &'a str, number: u64) -> Result<SnapshotBody, BackupError>;
    async fn recover_from_copy(collection: &'a str, number: u64, copy: OtherCopy) -> Result<bool, BackupError>;
    async fn recover_partial_snapshot(collection: &'a str, number: u64, source: SnapshotSource, checksum: Option<String>)
        -> Result<(), BackupError>;
    async fn snapshots(of: &'a SnapshotsOf) -> Result<Vec<SnapshotDescription>, BackupError>;
    async fn delete_snapshot(of: &'a SnapshotsOf, name: &'a str) -> Result<bool, BackupError>;
    async fn open_snapshot(of: &'a SnapshotsOf, name: &'a str) -> Result<Option<SnapshotBody>, BackupError>;
    async fn check_snapshots_of(of: &'a SnapshotsOf) -> Result<(), BackupError>;
    async fn shard_manifest(collection: &'a str, number: u64) -> Result<ShardManifest, BackupError>;
    async fn stream_partial_snapshot(collection: &'a str, number: u64, manifest: ShardManifest)
        -> Result<Option<SnapshotBody>, BackupError>;
    async fn check_shard(collection: &'a str, number: u64) -> Result<(), BackupError>;
    async fn recover_collection(name: CollectionName, source: SnapshotSource, checksum: Option<String>)
        -> Result<(), BackupError>;
    async fn recover_shard(collection: &'a str, number: u64, source: SnapshotSource, checksum: Option<String>)
        -> Result<(), BackupError>;
    async fn recover_at_start(recovery: &'a StartupRecovery) -> Result<(), BackupError>;
}

delegate! {
    Backups = self.backups();

    fn has_archive() -> bool;
    fn has_unchecked_history() -> bool;
    fn backup_task() -> Result<Option<BackupTask>, BackupError>;
    fn create_backup() -> Result<BegunTask<Backup>, BackupError>;
    fn restore(restore: Restore) -> Result<BegunTask<()>, BackupError>;
    fn restore_keys(restore: Restore, keys: RestoredKeys, is_fork: bool) -> Result<BegunTask<()>, BackupError>;
    fn fork_backup(restore: Restore) -> Result<BegunTask<()>, BackupError>;
    fn verify_backup(cluster: Option<String>, at: Option<Timestamp>) -> Result<BegunTask<Backup>, BackupError>;
    async fn fork_collection(from: &'a str, to: CollectionName, config: CollectionConfig, deadline: Option<Instant>)
        -> Result<(), BackupError>;
    async fn offload(name: &'a str, keys: Option<Vec<ShardKey>>, deadline: Option<Instant>) -> Result<(), BackupError>;
    async fn check_images() -> Result<ImageCheck, BackupError>;
    async fn archived_clusters() -> Result<Vec<ArchivedCluster>, BackupError>;
    async fn backup_schedule() -> Result<BackupSchedule, BackupError>;
    async fn set_backup_schedule(diff: BackupScheduleDiff) -> Result<BackupSchedule, BackupError>;
}
