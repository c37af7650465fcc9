//! The operations of the released [`Service`]. Each one calls the method of [`quiver_service::Service`] that has its name and its
//! documentation, and converts the result.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Instant;

use futures::future::BoxFuture;
use quiver_inference::Description;
use quiver_service::{ColdTotals, CollectionDefaults, ImageCheck};

use super::results::{all_into, hits_and_total};
use super::*;
use crate::cluster::NodeId;
use crate::memory::Memory;
use crate::model::collection::{AliasAction, CollectionConfigDiff, CollectionName, NewVector, ShardKey};
use crate::model::datetime::Timestamp;
use crate::model::field_index::FieldIndexSchema;
use crate::model::query::{
    FacetHit, FacetRequest, Group, GroupsRequest, Matrix, MatrixRequest, QueryRequest, ScrollRequest,
};
use crate::model::{
    CollectionConfig, Filter, Path, PayloadSelector, PointId, PointOp, Record, ScoredPoint, VectorName, VectorSelector,
};

#[allow(clippy::needless_lifetimes, reason = "the released signatures name them")]
impl Service {
    pub async fn query(
        &self,
        scope: impl Into<Scope>,
        request: QueryRequest,
        options: ReadOptions,
    ) -> Result<Vec<ScoredPoint>, Error> {
        Ok(all_into(self.inner.query(scope, request, options).await?))
    }

    pub async fn query_batch(
        &self,
        scope: impl Into<Scope>,
        requests: Vec<QueryRequest>,
        options: ReadOptions,
    ) -> Result<Vec<Vec<ScoredPoint>>, Error> {
        Ok(self.inner.query_batch(scope, requests, options).await?.into_iter().map(all_into).collect())
    }

    pub async fn query_with_totals(
        &self,
        scope: Scope,
        requests: Vec<QueryRequest>,
        with_totals: &[bool],
        options: ReadOptions,
    ) -> Result<Vec<HitsAndTotal>, Error> {
        self.query_outcomes(scope, requests, with_totals, options).await?.into_iter().collect()
    }

    pub async fn query_outcomes(
        &self,
        scope: Scope,
        requests: Vec<QueryRequest>,
        with_totals: &[bool],
        options: ReadOptions,
    ) -> Result<Vec<Result<HitsAndTotal, Error>>, Error> {
        Ok(self
            .inner
            .query_outcomes(scope, requests, with_totals, options)
            .await?
            .into_iter()
            .map(hits_and_total)
            .collect())
    }

    pub async fn query_groups<'a>(
        &'a self,
        scope: impl Into<Scope>,
        request: GroupsRequest,
        options: ReadOptions,
    ) -> Result<Vec<Group>, Error> {
        Ok(all_into(self.inner.query_groups(scope, request, options).await?))
    }

    pub async fn retrieve<'a>(
        &'a self,
        scope: impl Into<Scope>,
        ids: Vec<PointId>,
        with_payload: PayloadSelector,
        with_vectors: VectorSelector,
        options: ReadOptions,
    ) -> Result<Vec<Record>, Error> {
        Ok(all_into(self.inner.retrieve(scope, ids, with_payload, with_vectors, options).await?))
    }

    pub async fn scroll<'a>(
        &'a self,
        scope: impl Into<Scope>,
        request: ScrollRequest,
        options: ReadOptions,
    ) -> Result<ScrollPage, Error> {
        let page = self.inner.scroll(scope, request, options).await?;
        Ok(ScrollPage { points: all_into(page.points), next_offset: page.next_offset })
    }

    pub async fn update_collection<'a>(
        &'a self,
        name: &'a str,
        diff: CollectionConfigDiff,
        deadline: Option<Instant>,
    ) -> Result<(), Error> {
        Ok(self.inner.update_collection(name, diff, None, deadline).await?)
    }

    pub async fn copy_collection<'a>(
        &'a self,
        from: InitFrom,
        to: CollectionName,
        config: CollectionConfig,
        deadline: Option<Instant>,
    ) -> Result<(), Error> {
        Ok(self.inner.copy_collection(None, from, to, config, deadline).await?)
    }

    pub async fn create_shard_key<'a>(
        &'a self,
        collection: &'a str,
        new: NewShardKey,
        deadline: Option<Instant>,
    ) -> Result<(), Error> {
        Ok(self.inner.create_shard_key(collection, new, false, deadline).await?)
    }

    pub async fn models<'a>(&'a self) -> Vec<Description> {
        self.inner.models().await
    }

    pub fn backup_task(&self) -> Result<Option<BackupTask>, Error> {
        Ok(self.inner.backup_task()?.map(BackupTask::from))
    }
}

/// Defines the methods whose parameters are unchanged. `[scope]` stands for a first parameter of the type `impl Into<Scope>`.
macro_rules! forward {
    ($(#[$attribute:meta])?
     $(fn $plain:ident($($a:ident: $a_type:ty),*) $(-> $plain_output:ty)?;)*
     $(try fn $fallible:ident($($b:ident: $b_type:ty),*) -> $fallible_output:ty;)*
     $(async fn $awaited:ident($([$scope:ident])? $($c:ident: $c_type:ty),*) -> $awaited_output:ty;)*) => {
        $(#[$attribute])?
        #[allow(clippy::needless_lifetimes, reason = "the released signatures name them")]
        impl Service {
            $(pub fn $plain(&self, $($a: $a_type),*) $(-> $plain_output)? {
                self.inner.$plain($($a),*)
            })*
            $(pub fn $fallible(&self, $($b: $b_type),*) -> $fallible_output {
                Ok(self.inner.$fallible($($b),*)?.into())
            })*
            $(pub async fn $awaited<'a>(&'a self, $($scope: impl Into<Scope>,)? $($c: $c_type),*) -> $awaited_output {
                Ok(self.inner.$awaited($($scope,)? $($c),*).await?)
            })*
        }
    };
}

forward! {
    fn rights() -> Rights;
    fn note_refused(name: &str);
    fn node_id() -> u64;
    fn search_thread_count() -> usize;
    fn memory() -> &Arc<Memory>;
    fn warn(text: String);
    fn collections() -> Vec<String>;
    fn aliases() -> Vec<Alias>;
    fn node_memory() -> NodeMemory;
    fn is_of_cluster() -> bool;
    fn cluster_report() -> Option<ClusterReport>;
    fn has_archive() -> bool;
    fn collection_ids() -> HashSet<u64>;
    fn collection_stats() -> Vec<CollectionStats>;
    fn start_scrubbing(settings: ScrubSettings);
    fn enable_read_leases();
    fn not_ready_reason() -> Option<&'static str>;
    fn gpu_report() -> Option<GpuReport>;

    try fn unindexed_fields() -> Result<Vec<UnindexedField>, Error>;
    try fn forget_unindexed_fields() -> Result<(), Error>;
    try fn warnings() -> Result<Vec<Warning>, Error>;
    try fn forget_warnings() -> Result<(), Error>;
    try fn resharding(collection: &str) -> Result<Option<ReshardingReport>, Error>;
    try fn locate_copy(server_url: &str, api_key: Option<&str>, collection: &str, number: u64) -> Result<OtherCopy, Error>;
    try fn locate_snapshot(location: &str, api_key: Option<&str>) -> Result<SnapshotSource, Error>;
    try fn receive_snapshot() -> Result<Receiving, Error>;
    try fn create_backup() -> Result<BegunTask<Backup>, Error>;
    try fn restore(restore: Restore) -> Result<BegunTask<()>, Error>;
    try fn verify_backup(cluster: Option<String>, at: Option<Timestamp>) -> Result<BegunTask<Backup>, Error>;

    async fn check_access(name: &'a str) -> Result<(), Error>;
    async fn count_values([scope] request: CountRequest, options: ReadOptions)
        -> Result<Counted, Error>;
    async fn facet([scope] request: FacetRequest, with_total: bool, options: ReadOptions)
        -> Result<(Vec<FacetHit>, Option<u64>), Error>;
    async fn count_tokens(model: String, texts: Vec<String>) -> Result<Vec<usize>, Error>;
    async fn matrix([scope] request: MatrixRequest, options: ReadOptions) -> Result<Matrix, Error>;
    async fn count([scope] filter: Option<Filter>, options: ReadOptions) -> Result<u64, Error>;
    async fn write([scope] op: PointOp, options: WriteOptions) -> Result<WriteAck, Error>;
    async fn write_batch([scope] ops: Vec<PointOp>, options: WriteOptions)
        -> Result<Vec<WriteAck>, Error>;
    async fn create_collection(name: CollectionName, config: CollectionConfig, deadline: Option<Instant>)
        -> Result<(), Error>;
    async fn delete_collection(name: &'a str, deadline: Option<Instant>) -> Result<bool, Error>;
    async fn collection_exists(name: &'a str) -> Result<bool, Error>;
    async fn update_aliases(actions: Vec<AliasAction>, deadline: Option<Instant>) -> Result<(), Error>;
    async fn collection_aliases(name: &'a str) -> Result<Vec<Alias>, Error>;
    async fn collection_config(name: &'a str) -> Result<CollectionConfig, Error>;
    async fn create_field_index(collection: &'a str, path: Path, schema: FieldIndexSchema, options: WriteOptions)
        -> Result<WriteAck, Error>;
    async fn delete_field_index(collection: &'a str, path: Path, options: WriteOptions) -> Result<WriteAck, Error>;
    async fn memory_usage(name: &'a str, deadline: Option<Instant>) -> Result<MemoryUsage, Error>;
    async fn shard_layouts(collection: &'a str) -> Result<Vec<ShardLayout>, Error>;
    async fn move_replica(collection: &'a str, number: u64, from_to: (NodeId, NodeId), deadline: Option<Instant>)
        -> Result<(), Error>;
    async fn add_replica(collection: &'a str, number: u64, from_to: (NodeId, NodeId), deadline: Option<Instant>)
        -> Result<(), Error>;
    async fn drop_replica(collection: &'a str, number: u64, node: NodeId, deadline: Option<Instant>) -> Result<(), Error>;
    async fn abort_transfer(collection: &'a str, number: u64, from_to: (NodeId, NodeId), deadline: Option<Instant>)
        -> Result<(), Error>;
    async fn check_transfer(collection: &'a str, number: u64, from_to: (NodeId, NodeId)) -> Result<(), Error>;
    async fn drain_node(id: NodeId, drains: bool, deadline: Option<Instant>) -> Result<(), Error>;
    async fn remove_node(id: NodeId, is_forced: bool, deadline: Option<Instant>) -> Result<(), Error>;
    async fn rebalance(deadline: Option<Instant>) -> Result<(), Error>;
    async fn wait_until_reconciled(deadline: Option<Instant>) -> Result<(), Error>;
    async fn transfer_leadership() -> Result<usize, Error>;
    async fn recall_report(name: &'a str) -> Result<RecallReport, Error>;
    async fn replicate_points(collection: &'a str, copy: PointCopy, deadline: Option<Instant>) -> Result<(), Error>;
    async fn collection_report(name: &'a str) -> Result<CollectionReport, Error>;
    async fn start_resharding(collection: &'a str, key: Option<ShardKey>, count: ShardCount, deadline: Option<Instant>)
        -> Result<(), Error>;
    async fn abort_resharding(collection: &'a str, deadline: Option<Instant>) -> Result<(), Error>;
    async fn finish_resharding(collection: &'a str, deadline: Option<Instant>) -> Result<(), Error>;
    async fn delete_shard_key(collection: &'a str, key: ShardKey, deadline: Option<Instant>) -> Result<(), Error>;
    async fn shard_keys(collection: &'a str) -> Result<Vec<ShardKey>, Error>;
    async fn cluster_telemetry(deadline: Option<Instant>) -> Result<ClusterTelemetry, Error>;
    async fn create_vector(collection: &'a str, name: VectorName, vector: NewVector, options: WriteOptions)
        -> Result<WriteAck, Error>;
    async fn delete_vector(collection: &'a str, name: VectorName, options: WriteOptions) -> Result<WriteAck, Error>;
    async fn create_snapshot(of: &'a SnapshotsOf) -> Result<SnapshotDescription, Error>;
    async fn stream_shard_snapshot(collection: &'a str, number: u64) -> Result<SnapshotBody, Error>;
    async fn recover_from_copy(collection: &'a str, number: u64, copy: OtherCopy) -> Result<bool, Error>;
    async fn recover_partial_snapshot(collection: &'a str, number: u64, source: SnapshotSource, checksum: Option<String>)
        -> Result<(), Error>;
    async fn snapshots(of: &'a SnapshotsOf) -> Result<Vec<SnapshotDescription>, Error>;
    async fn delete_snapshot(of: &'a SnapshotsOf, name: &'a str) -> Result<bool, Error>;
    async fn open_snapshot(of: &'a SnapshotsOf, name: &'a str) -> Result<Option<SnapshotBody>, Error>;
    async fn check_snapshots_of(of: &'a SnapshotsOf) -> Result<(), Error>;
    async fn shard_manifest(collection: &'a str, number: u64) -> Result<ShardManifest, Error>;
    async fn stream_partial_snapshot(collection: &'a str, number: u64, manifest: ShardManifest)
        -> Result<Option<SnapshotBody>, Error>;
    async fn check_shard(collection: &'a str, number: u64) -> Result<(), Error>;
    async fn recover_collection(name: CollectionName, source: SnapshotSource, checksum: Option<String>)
        -> Result<(), Error>;
    async fn recover_shard(collection: &'a str, number: u64, source: SnapshotSource, checksum: Option<String>)
        -> Result<(), Error>;
    async fn recover_at_start(recovery: &'a StartupRecovery) -> Result<(), Error>;
    async fn archived_clusters() -> Result<Vec<ArchivedCluster>, Error>;
    async fn backup_schedule() -> Result<BackupSchedule, Error>;
    async fn set_backup_schedule(diff: BackupScheduleDiff) -> Result<BackupSchedule, Error>;
}

forward! {
    #[doc(hidden)]
    fn cold_totals(name: &str) -> Option<ColdTotals>;
    fn opening_progress() -> (usize, usize);
    fn allow_automatic_indexes(bytes_max: u64, points_min: u64);
    fn collection_defaults() -> &CollectionDefaults;
    fn machines() -> BoxFuture<'_, BTreeMap<NodeId, String>>;

    try fn fork_backup(restore: Restore) -> Result<BegunTask<()>, Error>;

    async fn wake(name: &'a str, keys: Option<Vec<ShardKey>>, deadline: Option<Instant>) -> Result<(), Error>;
    async fn fork_collection(from: &'a str, to: CollectionName, config: CollectionConfig, deadline: Option<Instant>)
        -> Result<(), Error>;
    async fn offload(name: &'a str, keys: Option<Vec<ShardKey>>, deadline: Option<Instant>) -> Result<(), Error>;
    async fn check_images() -> Result<ImageCheck, Error>;
}
