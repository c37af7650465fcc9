//! Version, health checks and telemetry of the node.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::IntoResponse;
use quiver_model::CollectionConfig;
use quiver_service::{AdminError, CollectionReport, CollectionStatus, EngineError};
use schemars::JsonSchema;
use serde::Serialize;

use super::Rest;
use super::call::Call;
use super::config::{ConfigOut, ParamsOut};
use super::envelope::{Envelope, answer};
use super::requests::Requests;
use super::shapes::KeyOut;
use crate::status::TITLE;
use crate::version::{self, PROTOCOL_VERSION};

/// Name and version of the server, without an envelope.
#[derive(Serialize, JsonSchema)]
pub(super) struct VersionInfo {
    title: &'static str,
    version: &'static str,
    /// The commit the server was built from, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    commit: Option<&'static str>,
}

pub(super) async fn version(State(rest): State<Rest>, headers: HeaderMap) -> impl IntoResponse {
    let info = VersionInfo { title: TITLE, version: version::for_client(&headers), commit: rest.settings.commit };
    ([(header::VARY, "user-agent")], Json(info))
}

pub(super) async fn healthz() -> &'static str {
    "healthz check passed"
}

pub(super) async fn readyz(State(rest): State<Rest>) -> (StatusCode, String) {
    match (rest.settings.not_ready_reason)() {
        None => (StatusCode::OK, "all shards are ready".to_owned()),
        Some(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {why}")),
    }
}

/// Telemetry of a node. Levels of detail: 0 the process and its requests, 1 its memory, threads and collections, 2 their
/// settings and shards.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "TelemetryData")]
pub(super) struct Telemetry {
    id: String,
    app: App,
    collections: CollectionsTelemetry,
    cluster: ClusterTelemetry,
    requests: Requests,
    #[serde(skip_serializing_if = "Option::is_none")]
    memory: Option<MemoryTelemetry>,
    #[serde(skip_serializing_if = "Option::is_none")]
    search_pool: Option<SearchThreadPoolTelemetry>,
    /// Absent unless enabled in the settings.
    #[serde(skip_serializing_if = "Option::is_none")]
    gpu: Option<GpuTelemetry>,
}

/// The memory of the process, excluding files. The C library reports only one figure.
#[derive(Serialize, JsonSchema)]
struct MemoryTelemetry {
    active_bytes: u64,
    allocated_bytes: u64,
    resident_bytes: u64,
    /// Always 0.
    metadata_bytes: u64,
    /// Always 0.
    retained_bytes: u64,
}

/// The search threads.
#[derive(Serialize, JsonSchema)]
struct SearchThreadPoolTelemetry {
    /// Always `high_cpu`.
    mode: &'static str,
    high_cpu_threads: usize,
    /// Always 0.
    high_io_threads: usize,
}

#[derive(Serialize, JsonSchema)]
struct GpuTelemetry {
    /// The name of the device, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    device: Option<String>,
    /// Whether the device is currently in use.
    ready: bool,
    /// Why there is no device, or the most recent error.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "AppBuildTelemetry")]
struct App {
    name: &'static str,
    /// The version of the protocol.
    version: &'static str,
    /// The version of the server.
    build: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    features: Option<AppFeaturesTelemetry>,
    /// Whether tokens are accepted.
    jwt_rbac: bool,
    startup: String,
    uptime_s: u64,
}

/// The features that the server was built with.
#[derive(Serialize, JsonSchema)]
struct AppFeaturesTelemetry {
    debug: bool,
    gpu: bool,
    rocksdb: bool,
    /// Always false, like the fields that follow.
    service_debug_feature: bool,
    recovery_mode: bool,
    staging: bool,
}

#[derive(Serialize, JsonSchema)]
struct CollectionsTelemetry {
    number_of_collections: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    collections: Option<Vec<CollectionTelemetry>>,
}

#[derive(Serialize, JsonSchema)]
struct ClusterTelemetry {
    enabled: bool,
    /// Always true.
    resharding_enabled: bool,
}

#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
enum CollectionTelemetry {
    Full(Box<FullTelemetry>),
    Aggregated(AggregatedTelemetry),
}

#[derive(Serialize, JsonSchema)]
struct AggregatedTelemetry {
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    vectors: u64,
    points: u64,
    optimizers_status: OptimizersStatus,
    params: ParamsOut,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum OptimizersStatus {
    Ok,
    Error(String),
}

#[derive(Serialize, JsonSchema)]
struct FullTelemetry {
    /// The collection's name, or its number if anonymized.
    id: String,
    config: ConfigOut,
    shards: Vec<ShardTelemetry>,
    transfers: [(); 0],
    resharding: [(); 0],
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ReplicaSetTelemetry")]
struct ShardTelemetry {
    id: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<KeyOut>,
    local: LocalShardTelemetry,
    remote: [(); 0],
    replicate_states: BTreeMap<String, &'static str>,
}

#[derive(Serialize, JsonSchema)]
struct LocalShardTelemetry {
    /// The last applied log entry.
    applied_index: u64,
    /// Vectors in the HNSW graphs.
    total_optimized_points: u64,
    num_points: u64,
    num_vectors: u64,
    update_queue: ShardUpdateQueueInfo,
}

#[derive(Serialize, JsonSchema)]
struct ShardUpdateQueueInfo {
    /// Vectors that are not in the graphs yet.
    length: u64,
    /// The last applied log entry.
    op_num: u64,
}

pub(super) async fn telemetry(call: Call<()>) -> Envelope<Telemetry> {
    let is_anonymous = call.params.anonymize == Some(true);
    let level = call.params.details_level.unwrap_or(0);
    let is_detailed = level > 0;
    // Unless `per_collection` is false.
    let shows_collections = is_detailed && call.params.per_collection != Some(false);
    let service = &call.service;
    let names = service.collections();
    let mut collections = Vec::new();
    for (number, name) in names.iter().enumerate().filter(|_| shows_collections) {
        let mut report = match service.collection_report(name).await {
            Ok(report) => report,
            // Deleted since it was listed.
            Err(AdminError::Engine(EngineError::CollectionNotFound { .. })) => continue,
            Err(error) => return Err(error.into()),
        };
        if is_anonymous {
            anonymize(&mut report, number);
        }
        collections.push(match level {
            1 => CollectionTelemetry::Aggregated(aggregated(&report, is_anonymous)),
            _ => CollectionTelemetry::Full(Box::new(full(report, service.node_id()))),
        });
    }
    let settings = &call.rest.settings;
    let shown_names = || {
        let named = service.collection_stats().into_iter().enumerate();
        named.map(|(number, one)| (one.id, if is_anonymous { number.to_string() } else { one.name })).collect()
    };
    let shown_names = (call.params.per_collection == Some(true)).then(shown_names);
    let started_at = jiff::Timestamp::try_from(settings.started_at).unwrap_or(jiff::Timestamp::UNIX_EPOCH);
    let telemetry = Telemetry {
        id: if is_anonymous { uuid::Uuid::nil().to_string() } else { settings.node_id.clone() },
        app: App {
            name: "quiver",
            version: PROTOCOL_VERSION,
            build: env!("CARGO_PKG_VERSION"),
            features: is_detailed.then_some(AppFeaturesTelemetry {
                debug: cfg!(debug_assertions),
                gpu: cfg!(feature = "gpu"),
                rocksdb: true,
                service_debug_feature: false,
                recovery_mode: false,
                staging: false,
            }),
            jwt_rbac: settings.keys.takes_tokens(),
            startup: started_at.to_string(),
            uptime_s: settings.started_at.elapsed().unwrap_or_default().as_secs(),
        },
        collections: CollectionsTelemetry {
            number_of_collections: names.len(),
            collections: shows_collections.then_some(collections),
        },
        cluster: ClusterTelemetry { enabled: service.is_of_cluster(), resharding_enabled: true },
        requests: Requests::new(&settings.responses, level, shown_names.as_ref()),
        memory: is_detailed.then(|| {
            let bytes = call.rest.memory.used_bytes();
            let (active_bytes, allocated_bytes, resident_bytes) = (bytes, bytes, bytes);
            MemoryTelemetry { active_bytes, allocated_bytes, resident_bytes, metadata_bytes: 0, retained_bytes: 0 }
        }),
        search_pool: is_detailed.then(|| SearchThreadPoolTelemetry {
            mode: "high_cpu",
            high_cpu_threads: service.search_thread_count(),
            high_io_threads: 0,
        }),
        gpu: service.gpu_report().map(|gpu| GpuTelemetry { device: gpu.device, ready: gpu.is_ready, error: gpu.error }),
    };
    answer(call.started, telemetry)
}

/// Removes all texts chosen by users.
fn anonymize(report: &mut CollectionReport, number: usize) {
    report.name = number.to_string();
    let CollectionConfig { vectors, sparse_vectors, metadata, strict_mode, .. } = &mut report.config;
    *metadata = None;
    if let Some(strict) = strict_mode {
        strict.multivector_config = None;
        strict.sparse_config = None;
    }
    let named = std::mem::take(&mut vectors.by_name).into_iter().enumerate();
    vectors.by_name = named
        .map(|(number, (name, params))| (if name.is_empty() { name } else { number.to_string() }, params))
        .collect();
    *sparse_vectors = sparse_vectors
        .take()
        .map(|sparse| sparse.into_values().enumerate().map(|(number, params)| (number.to_string(), params)).collect());
    for shard in &mut report.shards {
        shard.key = None;
    }
}

fn aggregated(report: &CollectionReport, is_anonymous: bool) -> AggregatedTelemetry {
    AggregatedTelemetry {
        name: (!is_anonymous).then(|| report.name.clone()),
        vectors: report.indexed_vector_count + report.tail_vector_count,
        points: report.point_count,
        optimizers_status: match report.status {
            CollectionStatus::Green | CollectionStatus::Yellow => OptimizersStatus::Ok,
            CollectionStatus::Red => OptimizersStatus::Error("a shard failed".to_owned()),
        },
        params: ParamsOut::new(&report.config),
    }
}

fn full(report: CollectionReport, node_id: u64) -> FullTelemetry {
    let shards = report.shards.into_iter().map(|shard| ShardTelemetry {
        id: shard.id,
        key: shard.key.map(KeyOut),
        local: LocalShardTelemetry {
            applied_index: shard.applied_index,
            total_optimized_points: shard.indexed_vector_count,
            num_points: shard.point_count,
            num_vectors: shard.indexed_vector_count + shard.tail_vector_count,
            update_queue: ShardUpdateQueueInfo { length: shard.tail_vector_count, op_num: shard.applied_index },
        },
        remote: [],
        replicate_states: BTreeMap::from([(node_id.to_string(), "Active")]),
    });
    FullTelemetry {
        id: report.name,
        config: ConfigOut::for_telemetry(&report.config),
        shards: shards.collect(),
        transfers: [],
        resharding: [],
    }
}
