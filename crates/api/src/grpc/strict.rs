//! Conversion of strict mode settings (docs/protocol.md, "Strict mode").

// A deprecated field is still part of the message.
#![allow(deprecated)]

use quiver_model::collection::{StrictModeConfig, StrictModeMultivectorConfig, StrictModeSparseConfig};

use super::pb;
use crate::checks::{self, At, Checked, ValidationErrors};

/// The settings at the path `at`.
pub(super) fn strict_mode_from_wire(
    errors: &mut ValidationErrors,
    at: At<'_>,
    wire: pb::StrictModeConfig,
) -> Checked<StrictModeConfig> {
    let config = StrictModeConfig {
        enabled: wire.enabled,
        max_query_limit: wire.max_query_limit.map(u64::from),
        max_timeout: wire.max_timeout.map(u64::from),
        unindexed_filtering_retrieve: wire.unindexed_filtering_retrieve,
        unindexed_filtering_update: wire.unindexed_filtering_update,
        search_max_hnsw_ef: wire.search_max_hnsw_ef.map(u64::from),
        search_allow_exact: wire.search_allow_exact,
        search_max_oversampling: wire.search_max_oversampling.map(as_written),
        upsert_max_batchsize: wire.upsert_max_batchsize,
        search_max_batchsize: wire.search_max_batchsize,
        max_collection_vector_size_bytes: wire.max_collection_vector_size_bytes,
        max_collection_payload_size_bytes: wire.max_collection_payload_size_bytes,
        read_rate_limit: wire.read_rate_limit.map(u64::from),
        write_rate_limit: wire.write_rate_limit.map(u64::from),
        max_points_count: wire.max_points_count,
        filter_max_conditions: wire.filter_max_conditions,
        condition_max_size: wire.condition_max_size,
        max_payload_index_count: wire.max_payload_index_count,
        require_tenant_filter: wire.require_tenant_filter,
        max_resident_memory_percent: wire.max_resident_memory_percent,
        multivector_config: wire.multivector_config.map(|limits| {
            let limit =
                |limit: pb::StrictModeMultivector| StrictModeMultivectorConfig { max_vectors: limit.max_vectors };
            limits.multivector_config.into_iter().map(|(name, wire)| (name, limit(wire))).collect()
        }),
        sparse_config: wire.sparse_config.map(|limits| {
            let limit = |limit: pb::StrictModeSparse| StrictModeSparseConfig { max_length: limit.max_length };
            limits.sparse_config.into_iter().map(|(name, wire)| (name, limit(wire))).collect()
        }),
    };
    checks::strict_mode(errors, at, &config)?;
    Ok(config)
}

/// Through text, so that 1.9 stays 1.9 and does not become the nearest f32.
fn as_written(factor: f32) -> f64 {
    factor.to_string().parse().unwrap_or(f64::from(factor))
}

/// Shows only the limits that are set.
pub(super) fn wire_from_strict_mode(config: StrictModeConfig) -> pb::StrictModeConfig {
    // 32 bits here, 64 in JSON. A limit that does not fit cannot be reached.
    let narrow = |limit: Option<u64>| limit.map(|limit| u32::try_from(limit).unwrap_or(u32::MAX));
    pb::StrictModeConfig {
        enabled: config.enabled,
        max_query_limit: narrow(config.max_query_limit),
        max_timeout: narrow(config.max_timeout),
        unindexed_filtering_retrieve: config.unindexed_filtering_retrieve,
        unindexed_filtering_update: config.unindexed_filtering_update,
        search_max_hnsw_ef: narrow(config.search_max_hnsw_ef),
        search_allow_exact: config.search_allow_exact,
        search_max_oversampling: config.search_max_oversampling.map(|factor| factor as f32),
        upsert_max_batchsize: config.upsert_max_batchsize,
        search_max_batchsize: config.search_max_batchsize,
        max_collection_vector_size_bytes: config.max_collection_vector_size_bytes,
        read_rate_limit: narrow(config.read_rate_limit),
        write_rate_limit: narrow(config.write_rate_limit),
        max_collection_payload_size_bytes: config.max_collection_payload_size_bytes,
        filter_max_conditions: config.filter_max_conditions,
        condition_max_size: config.condition_max_size,
        multivector_config: config.multivector_config.map(|limits| {
            let wire =
                |limit: StrictModeMultivectorConfig| pb::StrictModeMultivector { max_vectors: limit.max_vectors };
            let limits = limits.into_iter().map(|(name, limit)| (name, wire(limit)));
            pb::StrictModeMultivectorConfig { multivector_config: limits.collect() }
        }),
        sparse_config: config.sparse_config.map(|limits| {
            let wire = |limit: StrictModeSparseConfig| pb::StrictModeSparse { max_length: limit.max_length };
            let limits = limits.into_iter().map(|(name, limit)| (name, wire(limit)));
            pb::StrictModeSparseConfig { sparse_config: limits.collect() }
        }),
        max_points_count: config.max_points_count,
        max_payload_index_count: config.max_payload_index_count,
        max_resident_memory_percent: config.max_resident_memory_percent,
        require_tenant_filter: config.require_tenant_filter,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::grpc::status::run;

    fn read(wire: pb::StrictModeConfig) -> Result<StrictModeConfig, String> {
        run(|errors| strict_mode_from_wire(errors, At::Root.field("strict_mode_config"), wire))
    }

    fn full() -> pb::StrictModeConfig {
        pb::StrictModeConfig {
            enabled: Some(true),
            max_query_limit: Some(1),
            max_timeout: Some(2),
            unindexed_filtering_retrieve: Some(false),
            unindexed_filtering_update: Some(true),
            search_max_hnsw_ef: Some(3),
            search_allow_exact: Some(false),
            search_max_oversampling: Some(1.9),
            upsert_max_batchsize: Some(4),
            search_max_batchsize: Some(5),
            max_collection_vector_size_bytes: Some(6),
            read_rate_limit: Some(7),
            write_rate_limit: Some(8),
            max_collection_payload_size_bytes: Some(9),
            filter_max_conditions: Some(10),
            condition_max_size: Some(11),
            multivector_config: Some(pb::StrictModeMultivectorConfig {
                multivector_config: BTreeMap::from([(
                    "m".to_owned(),
                    pb::StrictModeMultivector { max_vectors: Some(12) },
                )]),
            }),
            sparse_config: Some(pb::StrictModeSparseConfig {
                sparse_config: BTreeMap::from([("s".to_owned(), pb::StrictModeSparse { max_length: None })]),
            }),
            max_points_count: Some(13),
            max_payload_index_count: Some(14),
            max_resident_memory_percent: Some(15),
            require_tenant_filter: Some(true),
        }
    }

    #[test]
    fn every_setting_is_read_and_shown() {
        let read_back = read(full()).unwrap();
        assert_eq!((read_back.write_rate_limit, read_back.max_points_count), (Some(8), Some(13)));
        assert_eq!(read_back.search_max_oversampling, Some(1.9));
        assert_eq!(wire_from_strict_mode(read_back), full());
        assert_eq!(wire_from_strict_mode(StrictModeConfig::default()), pb::StrictModeConfig::default());
    }

    #[test]
    fn limits_of_zero_are_refused() {
        let wire = pb::StrictModeConfig { max_timeout: Some(0), read_rate_limit: Some(0), ..full() };
        let want = "Validation error in body: [strict_mode_config.max_timeout: value 0 invalid, must be 1 or larger; \
                    strict_mode_config.read_rate_limit: value 0 invalid, must be 1 or larger]";
        assert_eq!(read(wire), Err(want.to_owned()));
    }
}
