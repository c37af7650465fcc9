//! Conversion of collection info (docs/protocol.md, "Collections").

// Deprecated fields are still what most clients read.
#![allow(deprecated)]

use std::collections::BTreeMap;

use quiver_model::collection::{
    CollectionConfig, Datatype, HnswConfigDiff, IndexingAlgorithm, IndexingEffort, Memory, Modifier,
    OptimizersConfigDiff, RescoringStrategy, ShardingMethod, SparseVectorParams, VectorParams, VectorsConfig,
    WalConfigDiff,
};
use quiver_model::datetime::Timestamp;
use quiver_model::{Metric, VectorName};
use quiver_service::{ColdTotals, CollectionReport, CollectionStatus, expiry_rules};

use super::fields::wire_from_field;
use super::pb::{self, max_optimization_threads, vectors_config};
use super::quantization::wire_from_quantization;
use super::strict::wire_from_strict_mode;
use super::value::wire_from_payload;
use crate::expiry::ExpiryConfig;

/// The info of a collection.
pub(super) fn wire_from_report(report: CollectionReport, cold: Option<ColdTotals>) -> pb::CollectionInfo {
    let (status, error) = match report.status {
        CollectionStatus::Green => (pb::CollectionStatus::Green, ""),
        CollectionStatus::Yellow => (pb::CollectionStatus::Yellow, ""),
        CollectionStatus::Red => (pb::CollectionStatus::Red, "a shard failed"),
    };
    let fields = report.fields.into_iter();
    let payload_schema = fields.map(|(path, field)| (path.to_string(), wire_from_field(field))).collect();
    let config = report.config;
    let metadata = config.metadata.clone();
    let ttl = expiry_rules(&config).filter(|expiry| expiry.has_ttl());
    pb::CollectionInfo {
        status: status as i32,
        optimizer_status: Some(pb::OptimizerStatus { ok: error.is_empty(), error: error.to_owned() }),
        // A shard has one index per vector, which is closest to a Qdrant segment.
        segments_count: report.shards.len() as u64,
        config: Some(pb::CollectionConfig {
            hnsw_config: Some(wire_from_hnsw(config.hnsw.with_defaults())),
            optimizer_config: Some(wire_from_optimizers(config.optimizers.with_defaults())),
            wal_config: Some(wire_from_wal(config.wal.with_defaults())),
            quantization_config: config.quantization.clone().map(wire_from_quantization),
            strict_mode_config: config.strict_mode.clone().map(wire_from_strict_mode),
            metadata: wire_from_payload(metadata),
            expiry_config: config.expiry.as_ref().map(|expiry| wire_from_expiry(expiry.into())),
            offload_after_s: config.offload_after_s(),
            rescoring_strategy: config.shown_rescoring_strategy().map(|strategy| match strategy {
                RescoringStrategy::Auto => pb::RescoringStrategy::RescoringAuto as i32,
                RescoringStrategy::BySegment => pb::RescoringStrategy::RescoringBySegment as i32,
                RescoringStrategy::ByShard => pb::RescoringStrategy::RescoringByShard as i32,
            }),
            params: Some(wire_from_params(config)),
        }),
        payload_schema,
        points_count: Some(report.point_count),
        expired_points_count: report.expired_count,
        copy: report.copy.map(|copy| pb::CopyProgress { to: copy.to, points_count: copy.point_count }),
        cold: cold.map(|cold| pb::ColdShards {
            shards_count: cold.shards,
            points_count: cold.counts.points,
            image_bytes: cold.image_bytes,
        }),
        ttl_since: ttl.map(|expiry| wire_from_timestamp(expiry.since)),
        indexed_vectors_count: Some(report.indexed_vector_count),
        warnings: report.warnings.into_iter().map(|message| pb::CollectionWarning { message }).collect(),
        update_queue: Some(pb::UpdateQueueInfo { length: report.tail_vector_count, deferred_points: None }),
        created_at: Some(wire_from_timestamp(report.created_at)),
    }
}

pub(super) fn wire_from_params(config: CollectionConfig) -> pb::CollectionParams {
    pb::CollectionParams {
        shard_number: config.shard_number,
        on_disk_payload: config.on_disk_payload,
        vectors_config: Some(wire_from_vectors_config(config.vectors)),
        sparse_vectors_config: config.sparse_vectors.map(|sparse| pb::SparseVectorConfig {
            map: sparse.into_iter().map(|(name, params)| (name, wire_from_sparse_params(params))).collect(),
        }),
        replication_factor: Some(config.replication_factor),
        write_consistency_factor: Some(config.write_consistency_factor),
        read_fan_out_factor: config.read_fan_out_factor,
        read_fan_out_delay_ms: config.read_fan_out_delay_ms,
        payload: config
            .payload_memory
            .map(|memory| pb::PayloadStorageParams { memory: Some(wire_from_memory(memory) as i32) }),
        id_tracker: config
            .id_tracker_memory
            .map(|memory| pb::IdTrackerParams { memory: Some(wire_from_memory(memory) as i32) }),
        sharding_method: config.sharding_method.map(|method| match method {
            ShardingMethod::Auto => pb::ShardingMethod::Auto as i32,
            ShardingMethod::Custom => pb::ShardingMethod::Custom as i32,
        }),
    }
}

pub(super) fn wire_from_expiry(
    ExpiryConfig { expires_at_key, ttl_key, ttl_seconds }: ExpiryConfig,
) -> pb::ExpiryConfig {
    pb::ExpiryConfig { expires_at_key, ttl_key, ttl_seconds }
}

fn wire_from_vectors_config(vectors: VectorsConfig) -> pb::VectorsConfig {
    let mut map: BTreeMap<VectorName, pb::VectorParams> =
        vectors.by_name.into_iter().map(|(name, params)| (name, wire_from_vector_params(params))).collect();
    let config = match (vectors.is_single, map.pop_first()) {
        (true, Some((_, params))) => vectors_config::Config::Params(params),
        (_, first) => {
            map.extend(first);
            vectors_config::Config::ParamsMap(pb::VectorParamsMap { map })
        }
    };
    pb::VectorsConfig { config: Some(config) }
}

fn wire_from_vector_params(params: VectorParams) -> pb::VectorParams {
    let distance = match params.metric {
        Metric::Cosine => pb::Distance::Cosine,
        Metric::Dot => pb::Distance::Dot,
        Metric::Euclid => pb::Distance::Euclid,
        Metric::Manhattan => pb::Distance::Manhattan,
    };
    pb::VectorParams {
        size: params.dim,
        distance: distance as i32,
        hnsw_config: params.hnsw.map(wire_from_hnsw),
        on_disk: params.on_disk,
        datatype: params.datatype.map(|datatype| wire_from_datatype(datatype) as i32),
        multivector_config: params
            .is_multi
            .then_some(pb::MultiVectorConfig { comparator: pb::MultiVectorComparator::MaxSim as i32 }),
        memory: params.memory.map(|memory| wire_from_memory(memory) as i32),
        quantization_config: params.quantization.map(wire_from_quantization),
    }
}

fn wire_from_sparse_params(params: SparseVectorParams) -> pb::SparseVectorParams {
    let modifier = |modifier| match modifier {
        Modifier::None => pb::Modifier::None as i32,
        Modifier::Idf => pb::Modifier::Idf as i32,
    };
    pb::SparseVectorParams {
        index: params.index.map(|index| pb::SparseIndexConfig {
            full_scan_threshold: index.full_scan_threshold,
            on_disk: index.on_disk,
            datatype: index.datatype.map(|datatype| wire_from_datatype(datatype) as i32),
            memory: index.memory.map(|memory| wire_from_memory(memory) as i32),
        }),
        modifier: params.modifier.map(modifier),
    }
}

fn wire_from_datatype(datatype: Datatype) -> pb::Datatype {
    match datatype {
        Datatype::Float32 => pb::Datatype::Float32,
        Datatype::Float16 => pb::Datatype::Float16,
        Datatype::Uint8 => pb::Datatype::Uint8,
        Datatype::Turbo4 => pb::Datatype::Turbo4,
        Datatype::Turbo8 => pb::Datatype::Turbo8,
        Datatype::Turbo16 => pb::Datatype::Turbo16,
    }
}

pub(super) fn wire_from_memory(memory: Memory) -> pb::Memory {
    match memory {
        Memory::Cold => pb::Memory::Cold,
        Memory::Cached => pb::Memory::Cached,
        Memory::Pinned => pb::Memory::Pinned,
    }
}

pub(super) fn wire_from_hnsw(hnsw: HnswConfigDiff) -> pb::HnswConfigDiff {
    pb::HnswConfigDiff {
        m: hnsw.m,
        ef_construct: hnsw.ef_construct,
        full_scan_threshold: hnsw.full_scan_threshold,
        max_indexing_threads: hnsw.max_indexing_threads,
        on_disk: hnsw.on_disk,
        payload_m: hnsw.payload_m,
        inline_storage: hnsw.inline_storage,
        memory: hnsw.memory.map(|memory| wire_from_memory(memory) as i32),
        indexing_algorithm: hnsw.indexing_algorithm.map(|algorithm| match algorithm {
            IndexingAlgorithm::Auto => pb::IndexingAlgorithm::Auto as i32,
            IndexingAlgorithm::Hnsw => pb::IndexingAlgorithm::Hnsw as i32,
        }),
        indexing_effort: hnsw.indexing_effort.map(|effort| match effort {
            IndexingEffort::Low => pb::IndexingEffort::Low as i32,
            IndexingEffort::Medium => pb::IndexingEffort::Medium as i32,
            IndexingEffort::High => pb::IndexingEffort::High as i32,
            IndexingEffort::XHigh => pb::IndexingEffort::XHigh as i32,
        }),
    }
}

fn wire_from_optimizers(optimizers: OptimizersConfigDiff) -> pb::OptimizersConfigDiff {
    pb::OptimizersConfigDiff {
        deleted_threshold: optimizers.deleted_threshold,
        vacuum_min_vector_number: optimizers.vacuum_min_vector_number,
        default_segment_number: optimizers.default_segment_number,
        max_segment_size: optimizers.max_segment_size,
        memmap_threshold: optimizers.memmap_threshold,
        indexing_threshold: optimizers.indexing_threshold,
        flush_interval_sec: optimizers.flush_interval_sec,
        deprecated_max_optimization_threads: optimizers.max_optimization_threads,
        max_optimization_threads: optimizers.max_optimization_threads.map(|threads| pb::MaxOptimizationThreads {
            variant: Some(max_optimization_threads::Variant::Value(threads)),
        }),
        prevent_unoptimized: optimizers.prevent_unoptimized,
    }
}

fn wire_from_wal(wal: WalConfigDiff) -> pb::WalConfigDiff {
    pb::WalConfigDiff {
        wal_capacity_mb: wal.wal_capacity_mb,
        wal_segments_ahead: wal.wal_segments_ahead,
        wal_retain_closed: wal.wal_retain_closed,
    }
}

fn wire_from_timestamp(at: Timestamp) -> prost_types::Timestamp {
    const MICROS: i64 = 1_000_000;
    let nanos = at.0.rem_euclid(MICROS) * 1_000;
    prost_types::Timestamp { seconds: at.0.div_euclid(MICROS), nanos: i32::try_from(nanos).unwrap_or(0) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn collection_info_shows_defaults_and_the_given_settings_of_vectors() {
        let report = |config, status| {
            let report = CollectionReport {
                status,
                created_at: Timestamp(1_500_000),
                warnings: vec!["w".to_owned()],
                ..CollectionReport::small(config)
            };
            wire_from_report(report, None)
        };
        let config = |is_single, metric| {
            let by_name = BTreeMap::from([(VectorName::new(), VectorParams::new(4, metric))]);
            CollectionConfig::new(VectorsConfig { is_single, by_name })
        };
        let params =
            |distance: pb::Distance| pb::VectorParams { size: 4, distance: distance as i32, ..Default::default() };
        let info = report(config(true, Metric::Euclid), CollectionStatus::Green);
        assert_eq!(info.status, pb::CollectionStatus::Green as i32);
        assert_eq!(info.optimizer_status, Some(pb::OptimizerStatus { ok: true, error: String::new() }));
        assert_eq!((info.points_count, info.indexed_vectors_count, info.segments_count), (Some(6), Some(4), 1));
        assert_eq!(info.created_at, Some(prost_types::Timestamp { seconds: 1, nanos: 500_000_000 }));
        assert_eq!(info.update_queue, Some(pb::UpdateQueueInfo { length: 2, deferred_points: None }));
        assert_eq!(info.warnings, [pb::CollectionWarning { message: "w".to_owned() }]);
        let shown = info.config.unwrap();
        let hnsw = shown.hnsw_config.unwrap();
        assert_eq!((hnsw.m, hnsw.ef_construct, hnsw.full_scan_threshold), (Some(16), Some(100), Some(10_000)));
        assert_eq!((hnsw.max_indexing_threads, hnsw.on_disk, hnsw.payload_m), (Some(0), None, None));
        let optimizers = shown.optimizer_config.unwrap();
        assert_eq!((optimizers.deleted_threshold, optimizers.vacuum_min_vector_number), (Some(0.2), Some(1000)));
        assert_eq!((optimizers.indexing_threshold, optimizers.flush_interval_sec), (Some(10_000), Some(5)));
        assert_eq!((optimizers.default_segment_number, optimizers.max_optimization_threads), (Some(0), None));
        let wal = shown.wal_config.unwrap();
        assert_eq!((wal.wal_capacity_mb, wal.wal_segments_ahead, wal.wal_retain_closed), (Some(32), Some(0), Some(1)));
        let shown = shown.params.unwrap();
        assert_eq!((shown.shard_number, shown.replication_factor, shown.on_disk_payload), (1, Some(1), true));
        let vectors = shown.vectors_config.unwrap().config;
        assert_eq!(vectors, Some(vectors_config::Config::Params(params(pb::Distance::Euclid))));

        // A map is shown as a map, also with the unnamed vector alone.
        let info = report(config(false, Metric::Dot), CollectionStatus::Red);
        assert!(!info.optimizer_status.unwrap().ok);
        let vectors = info.config.unwrap().params.unwrap().vectors_config.unwrap().config;
        let map = BTreeMap::from([(String::new(), params(pb::Distance::Dot))]);
        assert_eq!(vectors, Some(vectors_config::Config::ParamsMap(pb::VectorParamsMap { map })));
    }
}
