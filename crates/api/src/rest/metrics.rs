//! `/metrics`: the recorded metrics of the process, and gauges that are computed from the current state on each
//! request, so that deleted collections have none.
//!
//! Names, labels and help texts are those of Qdrant, so that its dashboards work.

use std::collections::BTreeMap;

use axum::Extension;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::header;
use axum::response::IntoResponse;
use quiver_core::index::RecallStats;
use quiver_core::memory::Resident;
use quiver_runtime::task;
use quiver_service::{ClusterReport, CollectionStats, LocalStats, Service};
use serde::Deserialize;

use super::call::malformed_in;
use super::envelope::Answer;
use super::exposition::{Exposition, Labels};
use super::{Rest, memory};
use crate::responses::{ResponseStats, RouteTimings, Timing};
use crate::status::ApiError;
use crate::version::PROTOCOL_VERSION;

/// The content type of Prometheus' text format.
pub(super) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Query parameters. `timeout` is ignored: the response takes a second at most.
#[derive(Deserialize)]
pub(super) struct MetricsParams {
    /// Whether to replace names by numbers.
    anonymize: Option<bool>,
    /// `true`: requests are counted per collection. `false`: there are no metrics per collection.
    per_collection: Option<bool>,
}

pub(super) async fn serve(
    State(rest): State<Rest>,
    Extension(service): Extension<Service>,
    params: Result<Query<MetricsParams>, QueryRejection>,
) -> Answer {
    let Query(params) = params.map_err(|rejection| malformed_in("query parameters", rejection.body_text()))?;
    service.publish_health().await;
    // With many collections this takes some milliseconds.
    let text = task::spawn_blocking(move || text(&rest, &service, &params)).await;
    let text = text.map_err(|error| ApiError::internal(format_args!("the metrics could not be written: {error}")))?;
    Ok(([(header::CONTENT_TYPE, CONTENT_TYPE)], text).into_response())
}

fn text(rest: &Rest, service: &Service, params: &MetricsParams) -> String {
    let mut text = Exposition::after((rest.settings.metrics)());
    // Dashboards select by this name.
    let version = Labels::new(&[("name", "qdrant"), ("version", PROTOCOL_VERSION)]);
    text.gauge("app_info", "information about qdrant server").sample(&version, 1.0);
    text.gauge("app_status_recovery_mode", "features enabled in qdrant server").sample(&Labels::NONE, 0.0);
    write_cluster(&mut text, service.node_id(), service.cluster_report());
    memory::write_metrics(&mut text, &service.node_memory(), Resident::now());
    memory::write_request_metrics(&mut text, service.memory().budget());

    let mut collections = service.collection_stats();
    if params.anonymize == Some(true) {
        collections.iter_mut().enumerate().for_each(|(number, one)| anonymize(one, number));
    }
    write_collections(&mut text, &collections);
    if params.per_collection != Some(false) {
        write_each_collection(&mut text, &collections);
    }
    let names = collections.into_iter().map(|one| (one.id, one.name)).collect();
    let responses = &rest.settings.responses;
    for (transport, stats, failures_from) in [("rest", &responses.rest, 400), ("grpc", &responses.grpc, 1)] {
        let series = match params.per_collection {
            Some(true) => by_collection(stats, &names),
            _ => all(stats),
        };
        write_responses(&mut text, transport, &series, failures_from);
    }
    text.finish()
}

fn anonymize(figures: &mut CollectionStats, number: usize) {
    figures.name = number.to_string();
    if let Some(held) = &mut figures.held {
        let vectors = std::mem::take(&mut held.vectors).into_values().enumerate();
        held.vectors = vectors.map(|(number, counts)| (number.to_string(), counts)).collect();
    }
}

fn write_cluster(text: &mut Exposition, own: u64, report: Option<ClusterReport>) {
    let is_enabled = f64::from(u8::from(report.is_some()));
    text.gauge("cluster_enabled", "is cluster support enabled").sample(&Labels::NONE, is_enabled);
    let Some(ClusterReport { nodes, term, commit, pending, leader, is_voter }) = report else { return };
    let own = Labels::new(&[("peer_id", &own.to_string())]);
    text.gauge("cluster_peers_total", "total number of cluster peers").sample(&Labels::NONE, nodes.len() as f64);
    text.counter("cluster_term", "current cluster term").sample(&Labels::NONE, term as f64);
    text.counter("cluster_commit", "index of last committed (finalized) operation cluster peer is aware of")
        .sample(&own, commit as f64);
    text.gauge("cluster_pending_operations_total", "total number of pending operations for cluster peer")
        .sample(&Labels::NONE, pending as f64);
    text.gauge("cluster_voter", "is cluster peer a voter or learner")
        .sample(&Labels::NONE, f64::from(u8::from(is_voter)));
    let mut states = text.gauge("cluster_working_state", "working state of the cluster");
    for (state, is_current) in [("working", leader.is_some()), ("stopped", leader.is_none())] {
        states.sample(&Labels::new(&[("state", state)]), f64::from(u8::from(is_current)));
    }
}

fn write_collections(text: &mut Exposition, collections: &[CollectionStats]) {
    let mut gauge = |name, help, value: u64| text.gauge(name, help).sample(&Labels::NONE, value as f64);
    let count = collections.len() as u64;
    gauge("collections_total", "number of collections", count);
    gauge("quiver_collections", "collections of the cluster", count);
    let vectors = collections.iter().filter_map(|one| one.held.as_ref()).map(|held| held.vectors().all).sum();
    gauge("collections_vector_total", "total number of vectors in all collections", vectors);
    let active = || collections.iter().flat_map(|one| &one.replicas).map(|(active, _)| *active as u64);
    let dead = collections.iter().flat_map(|one| &one.replicas).map(|(_, dead)| *dead as u64).sum();
    let (least, most) = (active().min().unwrap_or(0), active().max().unwrap_or(0));
    gauge("collection_active_replicas_min", "minimum number of active replicas across all shards", least);
    gauge("collection_active_replicas_max", "maximum number of active replicas across all shards", most);
    gauge("collection_dead_replicas", "total amount of shard replicas in non-active state", dead);
}

/// A gauge per collection on this node: its name, the label with the collection's name, its help text, its value.
type HeldGauge = (&'static str, &'static str, &'static str, fn(&LocalStats) -> u64);

const HELD_GAUGES: [HeldGauge; 10] = [
    ("collection_points", "id", "approximate amount of points per collection", |held| held.point_count),
    (
        "collection_running_optimizations",
        "id",
        "number of currently running optimization tasks per collection",
        |held| held.indexing_count,
    ),
    ("collection_update_queue_length", "id", "number of pending operations in update queues per collection", |held| {
        held.vectors().waiting
    }),
    ("collection_shard_transfer_incoming", "id", "incoming shard transfers currently running", |held| {
        held.incoming_count
    }),
    ("collection_shard_transfer_outgoing", "id", "outgoing shard transfers currently running", |held| {
        held.outgoing_count
    }),
    ("snapshot_creation_running", "id", "amount of snapshot creations that are currently running", |held| {
        held.snapshots.creating
    }),
    ("snapshot_recovery_running", "id", "amount of snapshot recovery operations currently running", |held| {
        held.snapshots.recovering
    }),
    ("quiver_points", "collection", "points that this node holds", |held| held.point_count),
    ("quiver_indexed_vectors", "collection", "vectors that are indexed", |held| held.vectors().indexed),
    ("quiver_tail_vectors", "collection", "vectors that are not indexed yet", |held| held.vectors().waiting),
];

fn write_each_collection(text: &mut Exposition, collections: &[CollectionStats]) {
    let held: Vec<(&str, &LocalStats)> =
        collections.iter().filter_map(|one| Some((one.name.as_str(), one.held.as_ref()?))).collect();
    for (name, label, help, value) in HELD_GAUGES {
        let mut gauge = text.gauge(name, help);
        for (collection, held) in &held {
            gauge.sample(&Labels::new(&[(label, *collection)]), value(held) as f64);
        }
    }
    let mut created = text.counter("snapshot_created_total", "total amount of snapshots created");
    for (collection, held) in &held {
        created.sample(&Labels::new(&[("id", *collection)]), held.snapshots.created as f64);
    }
    let vectors = || held.iter().flat_map(|(collection, held)| held.vectors.iter().map(move |one| (*collection, one)));
    let mut gauge = text.gauge("collection_vectors", "amount of vectors grouped by vector name");
    for (collection, (vector, counts)) in vectors() {
        gauge.sample(&Labels::new(&[("collection", collection), ("vector", vector)]), counts.all as f64);
    }
    let help = "amount of points excluded in indexed_only requests";
    let mut gauge = text.gauge("collection_indexed_only_excluded_points", help);
    for (collection, (vector, counts)) in vectors() {
        gauge.sample(&Labels::new(&[("id", collection), ("vector", vector)]), counts.waiting as f64);
    }
    let measured = vectors().filter(|(_, (_, counts))| counts.recall.count > 0);
    let measured = measured.map(|(collection, (vector, counts))| {
        (Labels::new(&[("collection", collection), ("vector", vector)]), counts.recall)
    });
    write_recalls(text, &measured.collect::<Vec<_>>());
}

fn write_recalls(text: &mut Exposition, measured: &[(Labels, RecallStats)]) {
    let mut gauge = text.gauge("quiver_recall", "fraction of the true nearest neighbors that searches find");
    for (labels, recall) in measured {
        gauge.sample(labels, recall.latest());
    }
    let mut gauge = text.gauge("quiver_search_ef", "number of candidates kept by searches without hnsw_ef");
    for (labels, recall) in measured {
        gauge.sample(labels, recall.ef as f64);
    }
    let mut histogram = text.histogram("quiver_measured_recall", "recall of the searches that were repeated exactly");
    for (labels, recall) in measured {
        histogram.distribution(labels, std::iter::empty(), recall.count, recall.sum);
    }
}

/// The responses with one set of labels.
struct Series {
    labels: Labels,
    status: u16,
    timing: Timing,
}

fn all(stats: &ResponseStats) -> Vec<Series> {
    series(stats.all(), None).collect()
}

fn by_collection(stats: &ResponseStats, names: &BTreeMap<u64, String>) -> Vec<Series> {
    let recorded = stats.by_collection(names);
    recorded.into_iter().flat_map(|(name, recorded)| series(recorded, Some(name))).collect()
}

fn series(recorded: RouteTimings, collection: Option<String>) -> impl Iterator<Item = Series> {
    let kinds = recorded.into_iter().flat_map(|(route, timings)| {
        timings.into_iter().map(move |((method, status), timing)| (route.clone(), method, status, timing))
    });
    kinds.map(move |(route, method, status, timing)| {
        let number = status.to_string();
        let labels = [("method", method), ("endpoint", route.as_str()), ("status", number.as_str())];
        let collection = collection.as_deref().map(|name| ("collection", name));
        // For gRPC there is no HTTP method.
        let labels = labels.into_iter().filter(|(_, value)| !value.is_empty()).chain(collection);
        Series { labels: Labels::new(&labels.collect::<Vec<_>>()), status, timing }
    })
}

/// A status from `failures_from` on is a failure. Durations of failures are only in the histogram.
fn write_responses(text: &mut Exposition, transport: &str, series: &[Series], failures_from: u16) {
    let name = |what: &str| format!("{transport}_responses_{what}");
    let (total, failed) = (name("total"), name("fail_total"));
    let mut family = text.counter(&total, "total number of responses");
    for one in series {
        family.sample(&one.labels, one.timing.count as f64);
    }
    let mut family = text.counter(&failed, "total number of failed responses");
    for one in series {
        let count = if one.status >= failures_from { one.timing.count } else { 0 };
        family.sample(&one.labels, count as f64);
    }
    type Seconds = fn(&Timing) -> f64;
    let durations: [(&str, &'static str, Seconds); 3] = [
        ("avg_duration_seconds", "average response duration", |timing| timing.recent_mean_s),
        ("min_duration_seconds", "minimum response duration", |timing| timing.min.as_secs_f64()),
        ("max_duration_seconds", "maximum response duration", |timing| timing.max.as_secs_f64()),
    ];
    for (what, help, duration) in durations {
        let name = name(what);
        let mut family = text.gauge(&name, help);
        for one in series.iter().filter(|one| one.status < failures_from) {
            family.sample(&one.labels, duration(&one.timing));
        }
    }
    let name = name("duration_seconds");
    let mut family = text.histogram(&name, "response duration histogram");
    for Series { labels, timing, .. } in series {
        family.distribution(labels, timing.within(), timing.count, timing.total.as_secs_f64());
    }
}
