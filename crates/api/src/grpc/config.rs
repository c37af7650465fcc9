//! Conversion of the collection settings in requests (docs/protocol.md, "Collections").

// Deprecated fields are still what most clients send.
#![allow(deprecated)]

use std::collections::BTreeMap;
use std::time::Instant;

use quiver_model::collection::{
    CollectionConfig, CollectionConfigDiff, CollectionName, Datatype, Expiry, HnswConfigDiff, IndexingAlgorithm,
    IndexingEffort, Memory, Modifier, NewVector, OptimizersConfigDiff, RescoringStrategy, ShardingMethod,
    SparseIndexParams, SparseVectorParams, StrictModeConfig, VectorParams, VectorParamsDiff, VectorsConfig,
    WalConfigDiff,
};
use quiver_model::datetime::Timestamp;
use quiver_model::{Metric, Payload, VectorName};
use quiver_service::WriteOptions;

use super::call::Times;
use super::filter::timestamp_from_wire;
use super::pb::create_vector_name_request::VectorConfig;
use super::pb::{self, max_optimization_threads, vectors_config, vectors_config_diff};
use super::point::{choice_from_wire, required};
use super::quantization::{quantization_change, quantization_from_wire};
use super::strict::strict_mode_from_wire;
use super::value::payload_from_wire;
use super::write::write_options;
use crate::checks::{self, At, Checked, ValidationErrors, each};
use crate::expiry::ExpiryConfig;

/// The name of this field in several messages.
const QUANTIZATION: &str = "quantization_config";

/// A request to create a collection.
#[derive(Debug)]
pub(super) struct Create {
    pub(super) name: CollectionName,
    pub(super) config: CollectionConfig,
    pub(super) deadline: Option<Instant>,
}

/// A request to change a collection's settings.
#[derive(Debug)]
pub(super) struct Update {
    pub(super) collection: String,
    pub(super) diff: CollectionConfigDiff,
    pub(super) ttl_since: Option<Timestamp>,
    pub(super) deadline: Option<Instant>,
}

/// A request to add a vector to a collection.
#[derive(Debug)]
pub(super) struct CreateVector {
    pub(super) collection: String,
    pub(super) name: VectorName,
    pub(super) vector: NewVector,
    pub(super) options: WriteOptions,
}

pub(super) fn create_vector(
    errors: &mut ValidationErrors,
    wire: pb::CreateVectorNameRequest,
    times: Times,
) -> Checked<CreateVector> {
    let options = write_options(errors, wire.wait, wire.ordering, wire.timeout, times);
    let name = wire.vector_name;
    let (at, vector) = match required(errors, At::Root.field("vector_config"), wire.vector_config)? {
        VectorConfig::DenseConfig(dense) => {
            let params = pb::VectorParams {
                size: dense.size,
                distance: dense.distance,
                multivector_config: dense.multivector_config,
                datatype: dense.datatype,
                ..Default::default()
            };
            let at = At::Root.field("dense_config");
            (at, NewVector::Dense(vector_params(errors, at, params)?))
        }
        VectorConfig::SparseConfig(sparse) => {
            // Without a datatype the vector has no index settings to show.
            let index = sparse
                .datatype
                .map(|datatype| pb::SparseIndexConfig { datatype: Some(datatype), ..Default::default() });
            let params = pb::SparseVectorParams { index, modifier: sparse.modifier };
            let at = At::Root.field("sparse_config");
            (at, NewVector::Sparse(sparse_params(errors, at, params)?))
        }
    };
    checks::new_vector(errors, At::Root.field("vector_name"), at, &name, &vector)?;
    Ok(CreateVector { collection: wire.collection_name, name, vector, options: options? })
}

pub(super) fn create(errors: &mut ValidationErrors, wire: pb::CreateCollection, times: Times) -> Checked<Create> {
    create_for(errors, wire, times, None)
}

/// `source`: the settings of the collection that is copied, if one is.
pub(super) fn create_for(
    errors: &mut ValidationErrors,
    wire: pb::CreateCollection,
    times: Times,
    source: Option<&CollectionConfig>,
) -> Checked<Create> {
    let payload_memory = payload_memory(errors, At::Root.field("payload"), wire.payload);
    let id_tracker_memory = id_tracker_memory(errors, At::Root.field("id_tracker"), wire.id_tracker);
    let name = checks::name(errors, At::Root.field("collection_name"), &wire.collection_name);
    let deadline = checks::deadline(errors, At::Root.field("timeout"), times.started, wire.timeout);
    let vectors = vectors_config(errors, At::Root.field("vectors_config"), wire.vectors_config);
    let hnsw = hnsw_config(errors, At::Root.field("hnsw_config"), wire.hnsw_config);
    let optimizers = optimizers_config(errors, At::Root.field("optimizers_config"), wire.optimizers_config);
    let metadata = metadata(errors, wire.metadata);
    let strict_mode = strict_mode(errors, wire.strict_mode_config);
    let sparse = sparse_vectors(errors, At::Root.field("sparse_vectors_config"), wire.sparse_vectors_config);
    let sharding_method = sharding_method(errors, wire.sharding_method);
    let at = At::Root.field(QUANTIZATION);
    let quantization = wire.quantization_config.map(|wire| quantization_from_wire(errors, at, wire)).transpose();
    let expiry = expiry(errors, wire.expiry_config);
    let config = CollectionConfig {
        sparse_vectors: sparse?,
        shard_number: wire.shard_number.or(source.map(|of| of.shard_number)).unwrap_or(1),
        replication_factor: wire.replication_factor.or(source.map(|of| of.replication_factor)).unwrap_or(1),
        write_consistency_factor: wire
            .write_consistency_factor
            .or(source.map(|of| of.write_consistency_factor))
            .unwrap_or(1),
        read_fan_out_factor: None,
        on_disk_payload: wire.on_disk_payload.or(source.map(|of| of.on_disk_payload)).unwrap_or(true),
        payload_memory: payload_memory?,
        id_tracker_memory: id_tracker_memory?,
        hnsw: hnsw?,
        optimizers: optimizers?,
        wal: wire.wal_config.map(wal_config).unwrap_or_default(),
        metadata: metadata?,
        strict_mode: strict_mode?,
        sharding_method: sharding_method?,
        quantization: quantization?,
        expiry: expiry?.filter(|expiry| source.is_some() || !expiry.is_empty()),
        rescoring_strategy: rescoring_strategy(errors, wire.rescoring_strategy)?,
        ..CollectionConfig::new(vectors?)
    };
    let config = source.into_iter().fold(config, CollectionConfig::or_of);
    checks::collection_config(errors, &config)?;
    Ok(Create { name: name?, config, deadline: deadline?.or(times.default_deadline) })
}

pub(super) fn update(errors: &mut ValidationErrors, wire: pb::UpdateCollection, times: Times) -> Checked<Update> {
    let params = wire.params.unwrap_or_default();
    let in_params = At::Root.field("params");
    let payload_memory = payload_memory(errors, in_params.field("payload"), params.payload);
    let id_tracker_memory = id_tracker_memory(errors, in_params.field("id_tracker"), params.id_tracker);
    let sparse = sparse_vectors(errors, At::Root.field("sparse_vectors_config"), wire.sparse_vectors_config);
    let deadline = checks::deadline(errors, At::Root.field("timeout"), times.started, wire.timeout);
    let vectors = vectors_config_diff(errors, At::Root.field("vectors_config"), wire.vectors_config);
    let hnsw = hnsw_config(errors, At::Root.field("hnsw_config"), wire.hnsw_config);
    let optimizers = optimizers_config(errors, At::Root.field("optimizers_config"), wire.optimizers_config);
    let metadata = metadata(errors, wire.metadata);
    let strict_mode = strict_mode(errors, wire.strict_mode_config);
    let at = At::Root.field(QUANTIZATION);
    let quantization = wire.quantization_config.map(|wire| quantization_change(errors, at, wire)).transpose();
    let ttl_since = wire.ttl_since.map(|wire| ttl_since(errors, wire)).transpose();
    let diff = CollectionConfigDiff {
        vectors: vectors?,
        sparse_vectors: sparse?.unwrap_or_default(),
        hnsw: hnsw?,
        optimizers: optimizers?,
        replication_factor: params.replication_factor,
        write_consistency_factor: params.write_consistency_factor,
        read_fan_out_factor: params.read_fan_out_factor,
        read_fan_out_delay_ms: params.read_fan_out_delay_ms,
        on_disk_payload: params.on_disk_payload,
        payload_memory: payload_memory?,
        id_tracker_memory: id_tracker_memory?,
        metadata: metadata?,
        strict_mode: strict_mode?,
        quantization: quantization?,
        expiry: expiry(errors, wire.expiry_config)?,
        rescoring_strategy: rescoring_strategy(errors, wire.rescoring_strategy)?,
        ..CollectionConfigDiff::default()
    };
    checks::collection_config_diff(errors, &diff)?;
    Ok(Update {
        collection: wire.collection_name,
        diff,
        ttl_since: ttl_since?,
        deadline: deadline?.or(times.default_deadline),
    })
}

/// Accepts only the years 1 to 9999, because the time is stored and clients must be able to read it back.
fn ttl_since(errors: &mut ValidationErrors, wire: prost_types::Timestamp) -> Checked<Timestamp> {
    let at = At::Root.field("ttl_since");
    checks::within(errors, at.field("seconds"), wire.seconds, -62_135_596_800, 253_402_300_799)?;
    timestamp_from_wire(errors, at, wire)
}

fn expiry(errors: &mut ValidationErrors, wire: Option<pb::ExpiryConfig>) -> Checked<Option<Expiry>> {
    let Some(pb::ExpiryConfig { expires_at_key, ttl_key, ttl_seconds }) = wire else { return Ok(None) };
    ExpiryConfig { expires_at_key, ttl_key, ttl_seconds }.convert(errors).map(Some)
}

fn strict_mode(errors: &mut ValidationErrors, wire: Option<pb::StrictModeConfig>) -> Checked<Option<StrictModeConfig>> {
    wire.map(|wire| strict_mode_from_wire(errors, At::Root.field("strict_mode_config"), wire)).transpose()
}

/// The placement of payloads, which cannot be pinned.
fn payload_memory(
    errors: &mut ValidationErrors,
    at: At<'_>,
    wire: Option<pb::PayloadStorageParams>,
) -> Checked<Option<Memory>> {
    let at = at.field("memory");
    match placement(errors, at, wire.and_then(|params| params.memory))? {
        Some(Memory::Pinned) => errors.invalid(at, "`pinned` is not supported for payload storage"),
        memory => Ok(memory),
    }
}

fn id_tracker_memory(
    errors: &mut ValidationErrors,
    at: At<'_>,
    wire: Option<pb::IdTrackerParams>,
) -> Checked<Option<Memory>> {
    placement(errors, at.field("memory"), wire.and_then(|params| params.memory))
}

fn rescoring_strategy(errors: &mut ValidationErrors, wire: Option<i32>) -> Checked<Option<RescoringStrategy>> {
    let Some(wire) = wire else { return Ok(None) };
    Ok(Some(match choice_from_wire(errors, At::Root.field("rescoring_strategy"), wire)? {
        pb::RescoringStrategy::RescoringAuto => RescoringStrategy::Auto,
        pb::RescoringStrategy::RescoringBySegment => RescoringStrategy::BySegment,
        pb::RescoringStrategy::RescoringByShard => RescoringStrategy::ByShard,
    }))
}

fn sharding_method(errors: &mut ValidationErrors, wire: Option<i32>) -> Checked<Option<ShardingMethod>> {
    let Some(wire) = wire else { return Ok(None) };
    Ok(Some(match choice_from_wire(errors, At::Root.field("sharding_method"), wire)? {
        pb::ShardingMethod::Auto => ShardingMethod::Auto,
        pb::ShardingMethod::Custom => ShardingMethod::Custom,
    }))
}

/// In protobuf an empty map is an absent one.
fn metadata(errors: &mut ValidationErrors, wire: BTreeMap<String, pb::Value>) -> Checked<Option<Payload>> {
    if wire.is_empty() {
        return Ok(None);
    }
    payload_from_wire(errors, wire).map(Some)
}

fn vectors_config(
    errors: &mut ValidationErrors,
    at: At<'_>,
    wire: Option<pb::VectorsConfig>,
) -> Checked<VectorsConfig> {
    match wire.and_then(|config| config.config) {
        // A collection may have no dense vectors.
        None => Ok(VectorsConfig::default()),
        Some(vectors_config::Config::Params(params)) => {
            let params = vector_params(errors, at.field("params"), params)?;
            Ok(VectorsConfig { is_single: true, by_name: BTreeMap::from([(VectorName::new(), params)]) })
        }
        Some(vectors_config::Config::ParamsMap(params)) => {
            let at = at.field("params_map");
            let by_name =
                each(params.map, |_, (name, params)| Ok((name, vector_params(errors, at.member(), params)?)))?;
            Ok(VectorsConfig { is_single: false, by_name: by_name.into_iter().collect() })
        }
    }
}

fn vector_params(errors: &mut ValidationErrors, at: At<'_>, wire: pb::VectorParams) -> Checked<VectorParams> {
    let in_quantization = at.field(QUANTIZATION);
    let quantization = wire.quantization_config.map(|wire| quantization_from_wire(errors, in_quantization, wire));
    let memory = vector_memory(errors, at, wire.memory);
    let datatype = datatype(errors, at.field("datatype"), wire.datatype);
    let multi = wire.multivector_config.map(|config| {
        // There is only one comparator.
        choice_from_wire::<pb::MultiVectorComparator>(errors, at.field("multivector_config"), config.comparator)
    });
    let is_multi = multi.transpose().map(|comparator| comparator.is_some());
    let metric = match choice_from_wire(errors, at.field("distance"), wire.distance) {
        Ok(pb::Distance::Cosine) => Ok(Metric::Cosine),
        Ok(pb::Distance::Euclid) => Ok(Metric::Euclid),
        Ok(pb::Distance::Dot) => Ok(Metric::Dot),
        Ok(pb::Distance::Manhattan) => Ok(Metric::Manhattan),
        Ok(pb::Distance::UnknownDistance) => errors.invalid(at.field("distance"), "must be specified"),
        Err(invalid) => Err(invalid),
    };
    let at_hnsw = at.field("hnsw_config");
    let hnsw = wire.hnsw_config.map(|wire| hnsw_config(errors, at_hnsw, Some(wire))).transpose();
    Ok(VectorParams {
        quantization: quantization.transpose()?,
        hnsw: hnsw?,
        on_disk: wire.on_disk,
        datatype: datatype?,
        is_multi: is_multi?,
        memory: memory?,
        ..VectorParams::new(wire.size, metric?)
    })
}

/// `Default` is the same as no datatype.
fn datatype(errors: &mut ValidationErrors, at: At<'_>, wire: Option<i32>) -> Checked<Option<Datatype>> {
    let Some(wire) = wire else { return Ok(None) };
    Ok(match choice_from_wire(errors, at, wire)? {
        pb::Datatype::Default => None,
        pb::Datatype::Float32 => Some(Datatype::Float32),
        pb::Datatype::Float16 => Some(Datatype::Float16),
        pb::Datatype::Uint8 => Some(Datatype::Uint8),
        pb::Datatype::Turbo4 => Some(Datatype::Turbo4),
        pb::Datatype::Turbo8 => Some(Datatype::Turbo8),
        pb::Datatype::Turbo16 => Some(Datatype::Turbo16),
    })
}

/// The placement of vectors, which cannot be pinned.
fn vector_memory(errors: &mut ValidationErrors, at: At<'_>, wire: Option<i32>) -> Checked<Option<Memory>> {
    match placement(errors, at.field("memory"), wire)? {
        Some(Memory::Pinned) => errors.invalid(at.field("memory"), "`pinned` is not supported"),
        placement => Ok(placement),
    }
}

/// The placement of anything that may be pinned.
pub(super) fn placement(errors: &mut ValidationErrors, at: At<'_>, wire: Option<i32>) -> Checked<Option<Memory>> {
    let Some(wire) = wire else { return Ok(None) };
    Ok(match choice_from_wire(errors, at, wire)? {
        pb::Memory::Unknown => None,
        pb::Memory::Cold => Some(Memory::Cold),
        pb::Memory::Cached => Some(Memory::Cached),
        pb::Memory::Pinned => Some(Memory::Pinned),
    })
}

/// In protobuf an empty map is an absent one.
fn sparse_vectors(
    errors: &mut ValidationErrors,
    at: At<'_>,
    wire: Option<pb::SparseVectorConfig>,
) -> Checked<Option<BTreeMap<VectorName, SparseVectorParams>>> {
    let Some(wire) = wire.filter(|wire| !wire.map.is_empty()) else { return Ok(None) };
    let at = at.field("map");
    let by_name = each(wire.map, |_, (name, params)| Ok((name, sparse_params(errors, at.member(), params)?)))?;
    Ok(Some(by_name.into_iter().collect()))
}

fn sparse_params(
    errors: &mut ValidationErrors,
    at: At<'_>,
    wire: pb::SparseVectorParams,
) -> Checked<SparseVectorParams> {
    let modifier = match wire.modifier {
        None => None,
        Some(wire) => Some(match choice_from_wire(errors, at.field("modifier"), wire)? {
            pb::Modifier::None => Modifier::None,
            pb::Modifier::Idf => Modifier::Idf,
        }),
    };
    let index = match wire.index {
        None => None,
        Some(wire) => {
            let at = at.field("index");
            Some(SparseIndexParams {
                full_scan_threshold: wire.full_scan_threshold,
                on_disk: wire.on_disk,
                datatype: datatype(errors, at.field("datatype"), wire.datatype)?,
                memory: placement(errors, at.field("memory"), wire.memory)?,
            })
        }
    };
    Ok(SparseVectorParams { modifier, index })
}

fn vectors_config_diff(
    errors: &mut ValidationErrors,
    at: At<'_>,
    wire: Option<pb::VectorsConfigDiff>,
) -> Checked<BTreeMap<VectorName, VectorParamsDiff>> {
    match wire.and_then(|config| config.config) {
        None => Ok(BTreeMap::new()),
        Some(vectors_config_diff::Config::Params(params)) => {
            Ok(BTreeMap::from([(VectorName::new(), vector_params_diff(errors, at.field("params"), params)?)]))
        }
        Some(vectors_config_diff::Config::ParamsMap(params)) => {
            let at = at.field("params_map");
            let changes =
                each(params.map, |_, (name, params)| Ok((name, vector_params_diff(errors, at.member(), params)?)))?;
            Ok(changes.into_iter().collect())
        }
    }
}

fn vector_params_diff(
    errors: &mut ValidationErrors,
    at: At<'_>,
    wire: pb::VectorParamsDiff,
) -> Checked<VectorParamsDiff> {
    let in_quantization = at.field(QUANTIZATION);
    let quantization = wire.quantization_config.map(|wire| quantization_change(errors, in_quantization, wire));
    let memory = vector_memory(errors, at, wire.memory);
    let hnsw = hnsw_config(errors, at.field("hnsw_config"), wire.hnsw_config);
    Ok(VectorParamsDiff {
        hnsw: hnsw?,
        on_disk: wire.on_disk,
        quantization: quantization.transpose()?,
        memory: memory?,
        ..VectorParamsDiff::default()
    })
}

fn hnsw_config(errors: &mut ValidationErrors, at: At<'_>, wire: Option<pb::HnswConfigDiff>) -> Checked<HnswConfigDiff> {
    let wire = wire.unwrap_or_default();
    let indexing_algorithm =
        match choice_from_wire(errors, at.field("indexing_algorithm"), wire.indexing_algorithm.unwrap_or(0))? {
            pb::IndexingAlgorithm::Unknown => None,
            pb::IndexingAlgorithm::Auto => Some(IndexingAlgorithm::Auto),
            pb::IndexingAlgorithm::Hnsw => Some(IndexingAlgorithm::Hnsw),
        };
    let indexing_effort =
        match choice_from_wire(errors, at.field("indexing_effort"), wire.indexing_effort.unwrap_or(0))? {
            pb::IndexingEffort::Unknown => None,
            pb::IndexingEffort::Low => Some(IndexingEffort::Low),
            pb::IndexingEffort::Medium => Some(IndexingEffort::Medium),
            pb::IndexingEffort::High => Some(IndexingEffort::High),
            pb::IndexingEffort::XHigh => Some(IndexingEffort::XHigh),
        };
    Ok(HnswConfigDiff {
        memory: placement(errors, at.field("memory"), wire.memory)?,
        m: wire.m,
        ef_construct: wire.ef_construct,
        full_scan_threshold: wire.full_scan_threshold,
        max_indexing_threads: wire.max_indexing_threads,
        on_disk: wire.on_disk,
        payload_m: wire.payload_m,
        inline_storage: wire.inline_storage,
        indexing_algorithm,
        indexing_effort,
    })
}

fn optimizers_config(
    errors: &mut ValidationErrors,
    at: At<'_>,
    wire: Option<pb::OptimizersConfigDiff>,
) -> Checked<OptimizersConfigDiff> {
    let wire = wire.unwrap_or_default();
    let threads = match wire.max_optimization_threads.and_then(|threads| threads.variant) {
        None => wire.deprecated_max_optimization_threads,
        Some(max_optimization_threads::Variant::Value(threads)) => Some(threads),
        // The only setting is "auto", which is the default.
        Some(max_optimization_threads::Variant::Setting(setting)) => {
            let at = at.field("max_optimization_threads");
            choice_from_wire::<max_optimization_threads::Setting>(errors, at, setting)?;
            None
        }
    };
    Ok(OptimizersConfigDiff {
        deleted_threshold: wire.deleted_threshold,
        vacuum_min_vector_number: wire.vacuum_min_vector_number,
        default_segment_number: wire.default_segment_number,
        max_segment_size: wire.max_segment_size,
        memmap_threshold: wire.memmap_threshold,
        indexing_threshold: wire.indexing_threshold,
        flush_interval_sec: wire.flush_interval_sec,
        max_optimization_threads: threads,
        prevent_unoptimized: wire.prevent_unoptimized,
    })
}

fn wal_config(wire: pb::WalConfigDiff) -> WalConfigDiff {
    WalConfigDiff {
        wal_capacity_mb: wire.wal_capacity_mb,
        wal_segments_ahead: wire.wal_segments_ahead,
        wal_retain_closed: wire.wal_retain_closed,
    }
}

#[cfg(test)]
#[path = "config_tests.rs"]
mod tests;
