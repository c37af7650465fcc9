//! The operations of [`Service`]. Each one is passed to the part that implements it, with the rights of the caller.

use std::sync::Arc;
use std::time::Instant;

#[cfg(doc)]
use quiver_admin::Admin;
#[cfg(doc)]
use quiver_backup::{Backups, Snapshots};
use quiver_cluster::NodeId;
use quiver_core::memory::Memory;
use quiver_core::model::collection::{AliasAction, CollectionConfigDiff, CollectionName, NewVector, ShardKey};
use quiver_core::model::datetime::Timestamp;
use quiver_core::model::field_index::FieldIndexSchema;
use quiver_core::model::query::{
    FacetHit, FacetRequest, Group, GroupsRequest, Matrix, MatrixRequest, QueryRequest, ScrollRequest,
};
use quiver_core::model::{
    CollectionConfig, Filter, Path, PayloadSelector, PointId, PointOp, Record, ScoredPoint, VectorName, VectorSelector,
};
#[cfg(doc)]
use quiver_engine::Engine;
use quiver_inference::Description;

use crate::*;

/// Defines methods of [`Service`] that call the methods of the same names on one of its parts.
macro_rules! delegate {
    ($part:ident = self.$get:ident(); $(fn $name:ident($($arg:ident: $type:ty),*) $(-> $result:ty)?;)*
     $(async fn $async_name:ident($($async_arg:ident: $async_type:ty),*) -> $async_result:ty;)*) => {
        impl Service {
            $(
                #[doc = concat!("See [`", stringify!($part), "::", stringify!($name), "`].")]
                pub fn $name(&self, $($arg: $type),*) $(-> $result)? {
                    self.$get().$name($($arg),*)
                }
            )*
            $(
                #[doc = concat!("See [`", stringify!($part), "::", stringify!($async_name), "`].")]
                pub async fn $async_name(&self, $($async_arg: $async_type),*) -> $async_result {
                    self.$get().$async_name($($async_arg),*).await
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
    ) -> Result<Vec<ScoredPoint>, Error> {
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
    ) -> Result<Vec<Vec<ScoredPoint>>, Error> {
        let scope = scope.into().with_errors_per_query(false);
        let results = self.engine.query(&scope, &requests, &[], options).await?;
        results.into_iter().map(|result| result.map(|(hits, _)| hits)).collect()
    }

    /// As [`Service::query_batch`]. `with_totals` says for each request whether to count the points that pass its filter.
    pub async fn query_with_totals(
        &self,
        scope: Scope,
        requests: Vec<QueryRequest>,
        with_totals: &[bool],
        options: ReadOptions,
    ) -> Result<Vec<HitsAndTotal>, Error> {
        self.engine.query(&scope, &requests, with_totals, options).await?.into_iter().collect()
    }

    /// As [`Service::query_with_totals`], but a request fails on its own [if the scope allows it](Scope::with_errors_per_query).
    pub async fn query_outcomes(
        &self,
        scope: Scope,
        requests: Vec<QueryRequest>,
        with_totals: &[bool],
        options: ReadOptions,
    ) -> Result<Vec<Result<HitsAndTotal, Error>>, Error> {
        self.engine.query(&scope, &requests, with_totals, options).await
    }
}

delegate! {
    Engine = self.engine();

    fn rights() -> Rights;
    fn note_refused(name: &str);
    fn node_id() -> u64;
    fn search_thread_count() -> usize;
    fn memory() -> &Arc<Memory>;
    fn unindexed_fields() -> Result<Vec<UnindexedField>, Error>;
    fn forget_unindexed_fields() -> Result<(), Error>;
    fn warn(text: String);
    fn warnings() -> Result<Vec<Warning>, Error>;
    fn forget_warnings() -> Result<(), Error>;
    async fn check_access(name: &str) -> Result<(), Error>;
    async fn count_values(scope: impl Into<Scope>, request: CountRequest, options: ReadOptions)
        -> Result<Counted, Error>;
    async fn facet(scope: impl Into<Scope>, request: FacetRequest, with_total: bool, options: ReadOptions)
        -> Result<(Vec<FacetHit>, Option<u64>), Error>;
    async fn models() -> Vec<Description>;
    async fn query_groups(scope: impl Into<Scope>, request: GroupsRequest, options: ReadOptions)
        -> Result<Vec<Group>, Error>;
    async fn matrix(scope: impl Into<Scope>, request: MatrixRequest, options: ReadOptions) -> Result<Matrix, Error>;
    async fn retrieve(
        scope: impl Into<Scope>, ids: Vec<PointId>, with_payload: PayloadSelector, with_vectors: VectorSelector, options: ReadOptions
    ) -> Result<Vec<Record>, Error>;
    async fn scroll(scope: impl Into<Scope>, request: ScrollRequest, options: ReadOptions) -> Result<ScrollPage, Error>;
    async fn count(scope: impl Into<Scope>, filter: Option<Filter>, options: ReadOptions) -> Result<u64, Error>;
    async fn write(scope: impl Into<Scope>, op: PointOp, options: WriteOptions) -> Result<WriteAck, Error>;
    async fn write_batch(scope: impl Into<Scope>, ops: Vec<PointOp>, options: WriteOptions)
        -> Result<Vec<WriteAck>, Error>;
}

delegate! {
    Admin = self.admin();

    fn collections() -> Vec<String>;
    fn aliases() -> Vec<Alias>;
    fn node_memory() -> NodeMemory;
    fn is_of_cluster() -> bool;
    fn cluster_report() -> Option<ClusterReport>;
    fn resharding(collection: &str) -> Result<Option<ReshardingReport>, Error>;
    async fn create_collection(name: CollectionName, config: CollectionConfig, deadline: Option<Instant>)
        -> Result<(), Error>;
    async fn update_collection(name: &str, diff: CollectionConfigDiff, deadline: Option<Instant>) -> Result<(), Error>;
    async fn delete_collection(name: &str, deadline: Option<Instant>) -> Result<bool, Error>;
    async fn collection_exists(name: &str) -> Result<bool, Error>;
    async fn update_aliases(actions: Vec<AliasAction>, deadline: Option<Instant>) -> Result<(), Error>;
    async fn collection_aliases(name: &str) -> Result<Vec<Alias>, Error>;
    async fn collection_config(name: &str) -> Result<CollectionConfig, Error>;
    async fn copy_collection(from: InitFrom, to: CollectionName, config: CollectionConfig, deadline: Option<Instant>)
        -> Result<(), Error>;
    async fn create_field_index(collection: &str, path: Path, schema: FieldIndexSchema, options: WriteOptions)
        -> Result<WriteAck, Error>;
    async fn delete_field_index(collection: &str, path: Path, options: WriteOptions) -> Result<WriteAck, Error>;
    async fn memory_usage(name: &str, deadline: Option<Instant>) -> Result<MemoryUsage, Error>;
    async fn shard_layouts(collection: &str) -> Result<Vec<ShardLayout>, Error>;
    async fn move_replica(collection: &str, number: u64, from_to: (NodeId, NodeId), deadline: Option<Instant>)
        -> Result<(), Error>;
    async fn add_replica(collection: &str, number: u64, from_to: (NodeId, NodeId), deadline: Option<Instant>)
        -> Result<(), Error>;
    async fn drop_replica(collection: &str, number: u64, node: NodeId, deadline: Option<Instant>) -> Result<(), Error>;
    async fn abort_transfer(collection: &str, number: u64, from_to: (NodeId, NodeId), deadline: Option<Instant>)
        -> Result<(), Error>;
    async fn check_transfer(collection: &str, number: u64, from_to: (NodeId, NodeId)) -> Result<(), Error>;
    async fn drain_node(id: NodeId, drains: bool, deadline: Option<Instant>) -> Result<(), Error>;
    async fn remove_node(id: NodeId, is_forced: bool, deadline: Option<Instant>) -> Result<(), Error>;
    async fn rebalance(deadline: Option<Instant>) -> Result<(), Error>;
    async fn wait_until_reconciled(deadline: Option<Instant>) -> Result<(), Error>;
    async fn transfer_leadership() -> Result<usize, Error>;
    async fn recall_report(name: &str) -> Result<RecallReport, Error>;
    async fn replicate_points(collection: &str, copy: PointCopy, deadline: Option<Instant>) -> Result<(), Error>;
    async fn collection_report(name: &str) -> Result<CollectionReport, Error>;
    async fn start_resharding(collection: &str, key: Option<ShardKey>, count: ShardCount, deadline: Option<Instant>)
        -> Result<(), Error>;
    async fn abort_resharding(collection: &str, deadline: Option<Instant>) -> Result<(), Error>;
    async fn finish_resharding(collection: &str, deadline: Option<Instant>) -> Result<(), Error>;
    async fn create_shard_key(collection: &str, new: NewShardKey, deadline: Option<Instant>) -> Result<(), Error>;
    async fn delete_shard_key(collection: &str, key: ShardKey, deadline: Option<Instant>) -> Result<(), Error>;
    async fn shard_keys(collection: &str) -> Result<Vec<ShardKey>, Error>;
    async fn cluster_telemetry(deadline: Option<Instant>) -> Result<ClusterTelemetry, Error>;
    async fn create_vector(collection: &str, name: VectorName, vector: NewVector, options: WriteOptions)
        -> Result<WriteAck, Error>;
    async fn delete_vector(collection: &str, name: VectorName, options: WriteOptions) -> Result<WriteAck, Error>;
}

delegate! {
    Snapshots = self.snapshotter();

    fn locate_copy(server_url: &str, api_key: Option<&str>, collection: &str, number: u64) -> Result<OtherCopy, Error>;
    fn locate_snapshot(location: &str, api_key: Option<&str>) -> Result<SnapshotSource, Error>;
    fn receive_snapshot() -> Result<Receiving, Error>;
    async fn create_snapshot(of: &SnapshotsOf) -> Result<SnapshotDescription, Error>;
    async fn stream_shard_snapshot(collection: &str, number: u64) -> Result<SnapshotBody, Error>;
    async fn recover_from_copy(collection: &str, number: u64, copy: OtherCopy) -> Result<bool, Error>;
    async fn recover_partial_snapshot(collection: &str, number: u64, source: SnapshotSource, checksum: Option<String>)
        -> Result<(), Error>;
    async fn snapshots(of: &SnapshotsOf) -> Result<Vec<SnapshotDescription>, Error>;
    async fn delete_snapshot(of: &SnapshotsOf, name: &str) -> Result<bool, Error>;
    async fn open_snapshot(of: &SnapshotsOf, name: &str) -> Result<Option<SnapshotBody>, Error>;
    async fn check_snapshots_of(of: &SnapshotsOf) -> Result<(), Error>;
    async fn shard_manifest(collection: &str, number: u64) -> Result<ShardManifest, Error>;
    async fn stream_partial_snapshot(collection: &str, number: u64, manifest: ShardManifest)
        -> Result<Option<SnapshotBody>, Error>;
    async fn check_shard(collection: &str, number: u64) -> Result<(), Error>;
    async fn recover_collection(name: CollectionName, source: SnapshotSource, checksum: Option<String>)
        -> Result<(), Error>;
    async fn recover_shard(collection: &str, number: u64, source: SnapshotSource, checksum: Option<String>)
        -> Result<(), Error>;
    async fn recover_at_start(recovery: &StartupRecovery) -> Result<(), Error>;
}

delegate! {
    Backups = self.backups();

    fn create_backup() -> Result<BegunTask<Backup>, Error>;
    fn backup_task() -> Result<Option<BackupTask>, Error>;
    fn has_archive() -> bool;
    fn restore(restore: Restore) -> Result<BegunTask<()>, Error>;
    fn verify_backup(cluster: Option<String>, at: Option<Timestamp>) -> Result<BegunTask<Backup>, Error>;
    async fn archived_clusters() -> Result<Vec<ArchivedCluster>, Error>;
    async fn backup_schedule() -> Result<BackupSchedule, Error>;
    async fn set_backup_schedule(diff: BackupScheduleDiff) -> Result<BackupSchedule, Error>;
}
