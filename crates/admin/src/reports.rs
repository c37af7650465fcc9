//! Reports of a collection: its configuration with its statistics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quiver_cluster::{ColdTotals, Collection};
use quiver_control::{ReadKind, ShardRoute, field_checksum, unquantized_reason};
use quiver_core::index::{Stop, UNCODED_DIM_MAX};
use quiver_engine::fan_out::ShardRead;
use quiver_engine::read::{ANY_REPLICA, LINEARIZABLE};
use quiver_engine::{Reach, ReadOptions};
use quiver_model::collection::{Datatype, HnswConfigDiff, ShardKey, WalConfigDiff, defaults};
use quiver_model::datetime::Timestamp;
use quiver_model::field_index::{FieldIndexKind, FieldIndexSchema, TextParams};
use quiver_model::{CollectionConfig, Path, ShardId};
use quiver_shard::{ReadError, Shard, ShardStatus, ShardSummary};
use serde::{Deserialize, Serialize};

use crate::expiry::ExpiryCounts;
use crate::{Admin, CopyReport, EngineError, Error};

/// How long a report waits for earlier writes to be counted. A shard without a leader is reported as it stands.
const EARLIER_WRITES_WAIT_MAX: Duration = Duration::from_millis(500);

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

#[cfg(any(test, feature = "testing"))]
impl CollectionReport {
    /// Of a collection `c` of one shard with 6 points, of which 2 wait for the graph.
    pub fn small(config: CollectionConfig) -> CollectionReport {
        let (point_count, indexed_vector_count, tail_vector_count) = (6, 4, 2);
        let shard =
            ShardReport { id: 0, key: None, point_count, applied_index: 9, indexed_vector_count, tail_vector_count };
        CollectionReport {
            name: "c".to_owned(),
            status: CollectionStatus::Green,
            config,
            point_count,
            indexed_vector_count,
            tail_vector_count,
            shard_count: 1,
            shards: vec![shard],
            fields: BTreeMap::new(),
            created_at: Timestamp(1_700_000_000_000_000),
            warnings: Vec::new(),
            copy: None,
            expired_count: None,
        }
    }
}

impl Admin {
    /// The collection's configuration and statistics.
    pub async fn collection_report(&self, name: &str) -> Result<CollectionReport, Error> {
        self.control.check_room_for_metadata(name)?;
        if let Some((collection, figures)) = self.closed_figures(name) {
            return Ok(report(&collection, Some(figures), None, None));
        }
        let soon = ReadOptions { deadline: Some(Instant::now() + EARLIER_WRITES_WAIT_MAX), ..LINEARIZABLE };
        let counted = self.engine.read_part(name, Reach::Active, LINEARIZABLE, |route| async move {
            let route = self.engine.barrier(route.clone(), soon).await.unwrap_or(route);
            let figures = self.engine.read_all_shards(&route, StatsRead, ANY_REPLICA).await?;
            let expiry = self.expiry_counts(&route).await?;
            let copy = self.copy_report(&route).await;
            let figures = route.shards.iter().map(ShardRoute::id).zip(figures).collect();
            Ok((route.collection, Some(figures), route.cold, expiry, copy))
        });
        let (collection, figures, cold, expiry, copy) = match counted.await {
            Ok(counted) => counted,
            // An overload says nothing about the shards.
            Err(error @ (EngineError::CollectionNotFound { .. } | EngineError::Overloaded(_))) => {
                return Err(error.into());
            }
            Err(error) => {
                // Nor does a shutdown.
                self.control.check_serving()?;
                // A collection whose shard failed is reported, not hidden. One that is unknown here may be known to others.
                (self.engine.collection(name).map_err(|_| error)?, None, None, None, None)
            }
        };
        let mut report = report(&collection, figures, cold.as_deref(), expiry);
        // For clients that know no `copy`.
        let told = |copy: &CopyReport| {
            format!("being copied to `{}`: {} of {} points", copy.to, copy.point_count, report.point_count)
        };
        report.warnings.extend(copy.as_ref().map(told));
        Ok(CollectionReport { copy, ..report })
    }

    /// The statistics of a collection whose shards are closed: so whoever looks at all collections opens none. `None`: it is open, or
    /// has to be opened to count the points of this caller.
    fn closed_figures(&self, name: &str) -> Option<(Arc<Collection>, StatsByShard)> {
        let (collection, state) = (self.engine.collection(name).ok()?, self.control.state());
        if self.engine.tenant(&state, name).ok()?.is_some() || state.cold_parts(&collection).is_some() {
            return None;
        }
        let closed = collection.shards.iter().map(|shard| self.control.replicas().closed(*shard));
        let stats = |summary: Arc<ShardSummary>| ShardStats { status: summary.status, fields: summary.fields.clone() };
        let figures: Option<Vec<ShardStats>> = closed.map(|summary| summary.map(stats)).collect();
        let figures = collection.shards.iter().copied().zip(figures.filter(|figures| !figures.is_empty())?).collect();
        Some((collection, figures))
    }
}

/// `figures` are those of the active shards, or `None` if one of them failed.
pub(crate) fn report(
    collection: &Collection,
    figures: Option<StatsByShard>,
    cold: Option<&ColdTotals>,
    expiry: Option<ExpiryCounts>,
) -> CollectionReport {
    // With custom sharding there may be none yet.
    let (is_whole, figures) = (figures.is_some() || collection.shards.is_empty(), figures.unwrap_or_default());
    let mut report = CollectionReport {
        name: collection.name.clone(),
        status: CollectionStatus::Red,
        point_count: 0,
        expired_count: expiry.map(|counts| counts.expired).or(collection.config.expiry.as_ref().map(|_| 0)),
        indexed_vector_count: 0,
        tail_vector_count: 0,
        shard_count: cold.map_or(collection.shards.len(), |cold| figures.len() + cold.shards as usize),
        shards: Vec::with_capacity(figures.len()),
        fields: fields(&collection.config, &figures),
        copy: None,
        created_at: collection.created_at,
        warnings: warnings(&collection.config),
        config: collection.config.clone(),
    };
    let keyed = collection.shard_keys.iter().flat_map(|(key, shards)| shards.iter().map(move |shard| (shard, key)));
    let keys: BTreeMap<&ShardId, &ShardKey> = keyed.collect();
    for (shard, figures) in &figures {
        let status = figures.status;
        report.point_count += status.point_count;
        report.indexed_vector_count += status.indexed_vector_count;
        report.tail_vector_count += status.tail_vector_count;
        report.shards.push(ShardReport {
            id: collection.shard_number(*shard),
            key: keys.get(shard).copied().cloned(),
            point_count: status.point_count,
            applied_index: status.applied_index,
            indexed_vector_count: status.indexed_vector_count,
            tail_vector_count: status.tail_vector_count,
        });
    }
    report.point_count = expiry.map_or(report.point_count, |counts| counts.live);
    if let Some(ColdTotals { counts, .. }) = cold {
        report.point_count += counts.points;
        report.indexed_vector_count += counts.indexed_vectors;
        for (path, field) in &mut report.fields {
            let checksum = field_checksum(path, &field.schema.kind);
            field.point_count += counts.fields.iter().find(|(of, _)| *of == checksum).map_or(0, |(_, count)| *count);
        }
    }
    if is_whole {
        report.status = indexing_status(&collection.config, report.tail_vector_count);
    }
    report
}

/// The configured field indexes, with the number of points in them.
fn fields(config: &CollectionConfig, shards: &[(ShardId, ShardStats)]) -> BTreeMap<Path, FieldReport> {
    let report = |schema: &FieldIndexSchema| FieldReport { schema: schema.clone(), point_count: 0 };
    let mut reports: BTreeMap<Path, FieldReport> =
        config.field_indexes.iter().map(|(path, schema)| (path.clone(), report(schema))).collect();
    for (path, kind, point_count) in shards.iter().flat_map(|(_, figures)| &figures.fields) {
        if let Some(report) = reports.get_mut(path).filter(|report| report.schema.kind == *kind) {
            report.point_count += point_count;
        }
    }
    reports
}

type StatsByShard = Vec<(ShardId, ShardStats)>;

/// Statistics of a shard.
#[derive(Serialize, Deserialize)]
pub struct StatsRead;

#[derive(Serialize, Deserialize)]
pub struct ShardStats {
    pub(crate) status: ShardStatus,
    pub(crate) fields: Vec<(Path, FieldIndexKind, u64)>,
}

impl ShardRead for StatsRead {
    const WHAT: &'static str = "counting";
    const KIND: ReadKind = ReadKind::Stats;
    type Part = ShardStats;

    fn part(&self, shard: &Shard, _stop: &Stop) -> Result<ShardStats, ReadError> {
        let ShardSummary { status, fields, .. } = shard.summary();
        Ok(ShardStats { status, fields })
    }
}

/// Green while the vectors that wait for the graphs are within `indexing_threshold`.
fn indexing_status(config: &CollectionConfig, tail_vector_count: u64) -> CollectionStatus {
    // The tail is not counted by name: all are taken for the widest vector.
    let dim_max = config.vectors.by_name.values().map(|params| params.dim).max().unwrap_or(0);
    let tail_bytes = tail_vector_count.saturating_mul(dim_max * size_of::<f32>() as u64);
    let threshold_kb = config.optimizers.indexing_threshold.unwrap_or(defaults::INDEXING_THRESHOLD_KB);
    if tail_bytes <= threshold_kb.saturating_mul(1024) { CollectionStatus::Green } else { CollectionStatus::Yellow }
}

/// Settings that were given and have no effect in this version, or one that is easily forgotten.
fn warnings(config: &CollectionConfig) -> Vec<String> {
    let mut warnings = Vec::new();
    let mut warn = |is_given: bool, what: &str, why: &str| {
        if is_given {
            warnings.push(format!("{what} has no effect: {why}"));
        }
    };
    for (name, params) in &config.vectors.by_name {
        let of = if name.is_empty() { String::new() } else { format!(" of vector `{name}`") };
        let is_on_disk = config.hnsw_params(params).is_on_disk;
        let has_payload_m = params.hnsw.and_then(|hnsw| hnsw.payload_m).or(config.hnsw.payload_m).is_some();
        let is_unused = has_payload_m && config.hnsw_params(params).m > 0;
        warn(is_unused, &format!("hnsw_config.payload_m{of}"), "there are no graphs per tenant");
        warn(
            is_on_disk && params.is_multi,
            &format!("hnsw_config.on_disk{of}"),
            "the index of multivectors is kept in memory",
        );
        let unquantized_reason = unquantized_reason(config, params);
        // Codes of short vectors would save next to nothing.
        let is_short = params.dim as usize <= UNCODED_DIM_MAX;
        let is_quantized = config.quantization_of(params).is_some() && unquantized_reason.is_some() && !is_short;
        warn(is_quantized, &format!("quantization_config{of}"), unquantized_reason.unwrap_or_default());
        let is_coded = !params.is_multi && config.quantization_of(params).is_some();
        warn_about_hnsw(&mut warn, params.hnsw.unwrap_or_default(), is_coded, &of);
    }
    for (name, params) in config.sparse_vectors.iter().flatten() {
        let index = params.index.unwrap_or_default();
        let why = "posting lists are kept in memory, at full precision";
        let is_given = index.on_disk == Some(true) || index.memory.is_some();
        warn(is_given, &format!("the placement of sparse vector `{name}`"), why);
        let is_short = index.datatype.is_some_and(|datatype| datatype != Datatype::Float32);
        warn(is_short, &format!("index.datatype of sparse vector `{name}`"), why);
        let chooses = "each search measures whether a scan is cheaper";
        let threshold = format!("index.full_scan_threshold of sparse vector `{name}`");
        warn(index.full_scan_threshold.is_some(), &threshold, chooses);
    }
    for (path, schema) in &config.field_indexes {
        if let FieldIndexKind::Text(TextParams { min_token_len: Some(min), max_token_len: Some(max), .. }) =
            &schema.kind
        {
            warn(
                min > max,
                &format!("the text index on `{path}`"),
                "no word can satisfy both min_token_len and max_token_len",
            );
        }
    }
    let is_coded = config.vectors.by_name.values().any(|params| config.quantization_of(params).is_some());
    warn_about_hnsw(&mut warn, config.hnsw, is_coded, "");
    let optimizers = &config.optimizers;
    let segments = "there are no segments to optimize";
    warn(optimizers.deleted_threshold.is_some(), "optimizers_config.deleted_threshold", segments);
    warn(optimizers.vacuum_min_vector_number.is_some(), "optimizers_config.vacuum_min_vector_number", segments);
    warn(optimizers.default_segment_number.is_some(), "optimizers_config.default_segment_number", segments);
    warn(optimizers.max_segment_size.is_some(), "optimizers_config.max_segment_size", segments);
    warn(optimizers.memmap_threshold.is_some(), "optimizers_config.memmap_threshold", segments);
    warn(optimizers.max_optimization_threads.is_some(), "optimizers_config.max_optimization_threads", segments);
    let every_write = "every write is synced before it is acknowledged";
    warn(optimizers.flush_interval_sec.is_some(), "optimizers_config.flush_interval_sec", every_write);
    let at_once = "every point is found as soon as it is written";
    warn(optimizers.prevent_unoptimized == Some(true), "optimizers_config.prevent_unoptimized", at_once);
    let by_shard = "there are no segments, so candidates are always rescored per shard";
    warn(config.shown_rescoring_strategy().is_some(), "rescoring_strategy", by_shard);
    if let Some(strict) = &config.strict_mode {
        let of_node = "the server's storage.quotas.max_resident_memory_percent applies to all collections";
        warn(strict.max_resident_memory_percent.is_some(), "strict_mode_config.max_resident_memory_percent", of_node);
        let (is_required, what) =
            (strict.require_tenant_filter == Some(true), "strict_mode_config.require_tenant_filter");
        warn(is_required && config.strict_limits().is_none(), what, "strict mode is not enabled");
        warn(is_required && config.tenant_keys().next().is_none(), what, "no payload index has is_tenant");
    }
    warn(config.wal != WalConfigDiff::default(), "wal_config", "the Raft log is the write-ahead log");
    warn(config.write_consistency_factor > 1, "write_consistency_factor", "a majority acknowledges every write");
    let asked_anew = "reads do not wait for a slow replica";
    warn(config.read_fan_out_factor.is_some(), "read_fan_out_factor", asked_anew);
    warn(config.read_fan_out_delay_ms.is_some(), "read_fan_out_delay_ms", asked_anew);
    let cached = "payloads are read from disk through a cache of fixed size";
    warn(config.payload_memory.is_some(), "payload.memory", cached);
    warn(config.id_tracker_memory.is_some(), "id_tracker.memory", "ids are kept in memory");
    if optimizers.indexing_threshold == Some(0) {
        let scanned = "new vectors are not put into the graph, and searches scan them";
        warnings.push(format!("optimizers_config.indexing_threshold is 0: {scanned}"));
    }
    warnings
}

/// `is_coded`: there are codes, which `inline_storage` would keep in the graph.
fn warn_about_hnsw(warn: &mut impl FnMut(bool, &str, &str), hnsw: HnswConfigDiff, is_coded: bool, of: &str) {
    let inserted = "graphs are always built by inserting one vector after the other";
    warn(hnsw.indexing_algorithm.is_some(), &format!("hnsw_config.indexing_algorithm{of}"), inserted);
    let effort = format!("apart from setting the default of ef_construct, hnsw_config.indexing_effort{of}");
    warn(hnsw.indexing_effort.is_some(), &effort, inserted);
    let is_inline = hnsw.inline_storage == Some(true) && !is_coded;
    warn(is_inline, &format!("hnsw_config.inline_storage{of}"), "graph links are stored separately from vectors");
    warn(
        hnsw.max_indexing_threads.is_some_and(|threads| threads > 0),
        &format!("hnsw_config.max_indexing_threads{of}"),
        "all collections share the server's index threads",
    );
}
