//! Tests of the service on a real folder.

mod access;
mod backups;
mod capacity;
mod closed;
mod cluster;
mod cluster_snapshots;
mod cold;
mod collections;
mod copies;
mod data;
mod explain;
mod fields;
mod lifecycle;
mod pacing;
mod pages;
mod partial_snapshots;
mod points;
mod query;
mod reads;
mod remote_reads;
mod replicate_points;
mod resharding;
mod scrub;
mod snapshots;
mod threshold;
mod unindexed;
mod vector_names;
mod write;

use std::cell::Cell;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use quiver_cluster::{META_GROUP, MetaCommand};
use quiver_control::open_databases;
use quiver_core::memory::Memory;
use quiver_engine::read::Count;
use quiver_engine::write::plan_write;
use quiver_model::collection::{
    AliasAction, CollectionConfigDiff, CollectionName, Datatype, Disabled, HnswConfigDiff, QuantizationChange,
    QuantizationConfig, VectorParams, VectorParamsDiff, VectorsConfig,
};
use quiver_model::field_index::{FieldIndexKind, FieldIndexSchema, PlacementParams};
use quiver_model::payload::Path as PayloadPath;
use quiver_model::query::{LookupFrom, QueryLevel, QueryRequest, Ranking, ScrollRequest, SearchOptions, Target};
use quiver_model::write::{PointVectors, UpsertMode};
use quiver_model::{
    CollectionConfig, Condition, Filter, Metric, NamedVectors, Payload, PayloadSelector, Point, PointId, PointOp,
    PointSelector, Record, ScoredPoint, Vector, VectorSelector,
};
use quiver_raft::ArchivedEntry;
use serde_json::json;

use crate::{
    AdminError, Alias, ChangeError, CollectionStatus, Consistency, EngineError, OpenError, Overload, ReadOptions,
    Service, ServiceSettings, WriteAck, WriteOptions, WriteStatus, with_trace,
};

impl Service {
    /// Returns the private fields of the control plane, for tests that inspect them or inject faults.
    fn fields(&self) -> quiver_control::Components {
        quiver_control::Components::of(&self.parts.control)
    }
}

pub(crate) const WAIT: WriteOptions = WriteOptions { wait: true, deadline: None };
pub(crate) const NO_WAIT: WriteOptions = WriteOptions { wait: false, deadline: None };
pub(crate) const READ: ReadOptions =
    ReadOptions { consistency: Consistency::Linearizable, deadline: None, timeout_s: None };

/// A service on a folder of its own.
pub(crate) struct Fixture {
    pub(crate) service: Service,
    pub(crate) folder: tempfile::TempDir,
}

impl Fixture {
    pub(crate) async fn new() -> Fixture {
        let folder = tempfile::tempdir().unwrap();
        let service = Service::open(ServiceSettings::small(folder.path())).await.unwrap();
        Fixture { service, folder }
    }

    /// With collection `c` of `shard_number` shards and one unnamed vector.
    pub(crate) async fn with(shard_number: u32, dim: u64, metric: Metric) -> Fixture {
        let fixture = Fixture::new().await;
        fixture.create("c", config(shard_number, &[("", dim, metric)])).await;
        fixture
    }

    pub(crate) async fn create(&self, name: &str, config: CollectionConfig) {
        self.service.create_collection(name_of(name), config, None).await.unwrap();
    }

    pub(crate) async fn upsert(&self, points: Vec<Point>) {
        self.service.write("c", upsert(points), WAIT).await.unwrap();
    }

    pub(crate) async fn query(&self, request: QueryRequest) -> Vec<ScoredPoint> {
        self.service.query("c", request, READ).await.unwrap()
    }

    pub(crate) async fn ids(&self) -> Vec<u64> {
        self.scroll(scroll_all()).await.0
    }

    async fn scroll(&self, request: ScrollRequest) -> (Vec<u64>, Option<PointId>) {
        let page = self.service.scroll("c", request, READ).await.unwrap();
        (page.points.iter().map(|record| num(record.id.clone())).collect(), page.next_offset)
    }

    pub(crate) async fn records(&self, ids: &[u64]) -> Vec<Record> {
        let ids = ids.iter().copied().map(PointId::Num).collect();
        self.service.retrieve("c", ids, PayloadSelector::All, VectorSelector::All, READ).await.unwrap()
    }

    /// Shuts down and opens the folder again.
    pub(crate) async fn reopen(self) -> Fixture {
        let Fixture { service, folder } = self;
        service.shutdown().await.unwrap();
        drop(service);
        let service = Service::open(ServiceSettings::small(folder.path())).await.unwrap();
        Fixture { service, folder }
    }

    /// Opens a copy of the folder as it is now, as a crash would leave it.
    pub(crate) async fn crashed(&self) -> Fixture {
        let folder = tempfile::tempdir().unwrap();
        copy(self.folder.path(), folder.path());
        let service = Service::open(ServiceSettings::small(folder.path())).await.unwrap();
        Fixture { service, folder }
    }
}

/// Copies the folder of a running node. Begins again if that deletes a file meanwhile: the copy might lack what replaced it.
pub(crate) fn copy(from: &Path, to: &Path) {
    while let Err(error) = copy_once(from, to) {
        assert!(error.kind() == std::io::ErrorKind::NotFound && from.exists(), "{error}");
        std::fs::remove_dir_all(to).unwrap();
    }
}

/// Files first: checkpoints beside a database may be older than it, and never newer.
fn copy_once(from: &Path, to: &Path) -> std::io::Result<()> {
    std::fs::create_dir_all(to)?;
    let mut entries = std::fs::read_dir(from)?.collect::<Result<Vec<_>, _>>()?;
    entries.sort_by_cached_key(|entry| entry.path().is_dir());
    entries.iter().try_for_each(|entry| match entry.file_type()?.is_dir() {
        true => copy_once(&entry.path(), &to.join(entry.file_name())),
        false => std::fs::copy(entry.path(), to.join(entry.file_name())).map(drop),
    })
}

pub(crate) fn name_of(name: &str) -> CollectionName {
    CollectionName::new(name).unwrap()
}

pub(crate) fn config(shard_number: u32, vectors: &[(&str, u64, Metric)]) -> CollectionConfig {
    let by_name = vectors.iter().map(|&(name, dim, metric)| (name.to_owned(), VectorParams::new(dim, metric)));
    let vectors = VectorsConfig { is_single: false, by_name: by_name.collect() };
    CollectionConfig { shard_number, ..CollectionConfig::new(vectors) }
}

pub(crate) fn payload(value: serde_json::Value) -> Payload {
    match value {
        serde_json::Value::Object(map) => Payload(map),
        other => panic!("no object: {other}"),
    }
}

fn vectors(given: &[(&str, &[f32])]) -> NamedVectors {
    given.iter().map(|(name, values)| ((*name).to_owned(), Vector::Dense(values.to_vec()))).collect()
}

pub(crate) fn point(id: u64, values: &[f32]) -> Point {
    Point { id: PointId::Num(id), vectors: vectors(&[("", values)]), payload: payload(json!({"n": id})) }
}

pub(crate) fn upsert(points: Vec<Point>) -> PointOp {
    PointOp::Upsert { points, mode: UpsertMode::Upsert, update_filter: None }
}

pub(crate) fn by_ids(ids: &[u64]) -> PointSelector {
    PointSelector::Ids(ids.iter().copied().map(PointId::Num).collect())
}

pub(crate) fn num(id: PointId) -> u64 {
    match id {
        PointId::Num(num) => num,
        other => panic!("unexpected id {other}"),
    }
}

fn has_id(ids: &[u64]) -> Filter {
    let ids = ids.iter().copied().map(PointId::Num).collect();
    Filter { must: vec![Condition::HasId(ids)], ..Filter::default() }
}

fn nearest(target: Target) -> QueryRequest {
    QueryRequest {
        root: QueryLevel::new(Ranking::Nearest(target), 10),
        offset: 0,
        with_payload: PayloadSelector::None,
        with_vectors: VectorSelector::None,
        with_prefetch_scores: false,
        highlight: None,
    }
}

pub(crate) fn near(values: &[f32]) -> QueryRequest {
    nearest(Target::Vector(Vector::Dense(values.to_vec())))
}

pub(crate) fn scroll_all() -> ScrollRequest {
    ScrollRequest {
        offset: None,
        limit: usize::MAX,
        filter: None,
        order_by: None,
        with_payload: PayloadSelector::None,
        with_vectors: VectorSelector::None,
    }
}

/// The best `limit`.
pub(crate) fn first(limit: usize, request: QueryRequest) -> QueryRequest {
    QueryRequest { root: QueryLevel { limit, ..request.root }, ..request }
}

pub(crate) fn shown(hits: &[ScoredPoint]) -> Vec<(u64, f32)> {
    hits.iter().map(|hit| (num(hit.id.clone()), hit.score)).collect()
}
