//! The limits of strict mode (docs/protocol.md, "Strict mode").

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::VectorName;

/// Limits that a collection enforces. An absent limit is not set. An unknown field is rejected, because it could be a
/// restriction.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StrictModeConfig {
    /// Nothing else has an effect unless this is true.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub enabled: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_query_limit: Option<u64>,
    /// Seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_timeout: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unindexed_filtering_retrieve: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unindexed_filtering_update: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub search_max_hnsw_ef: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub search_allow_exact: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub search_max_oversampling: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upsert_max_batchsize: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub search_max_batchsize: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_collection_vector_size_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_collection_payload_size_bytes: Option<u64>,
    /// Operations per minute.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub read_rate_limit: Option<u64>,
    /// Operations per minute.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub write_rate_limit: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_points_count: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub filter_max_conditions: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub condition_max_size: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_payload_index_count: Option<u64>,
    /// By vector name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub multivector_config: Option<BTreeMap<VectorName, StrictModeMultivectorConfig>>,
    /// By vector name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sparse_config: Option<BTreeMap<VectorName, StrictModeSparseConfig>>,
    /// Whether filtered reads must specify their tenants, if a payload index has `is_tenant`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub require_tenant_filter: Option<bool>,
    /// Has no effect: the server has one memory limit for all collections.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_resident_memory_percent: Option<u32>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StrictModeMultivectorConfig {
    /// Rows of a multivector.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_vectors: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StrictModeSparseConfig {
    /// Entries of a sparse vector.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_length: Option<u64>,
}

impl StrictModeConfig {
    /// Whether it has a restriction that versions without data format 3 would drop, and so not enforce.
    pub fn needs_data_format_3(&self) -> bool {
        self.require_tenant_filter == Some(true)
    }

    /// The limit of rows of the multivector `name`.
    pub fn max_vectors(&self, name: &str) -> Option<u64> {
        self.multivector_config.as_ref()?.get(name)?.max_vectors
    }

    /// The limit of entries of the sparse vector `name`.
    pub fn max_length(&self, name: &str) -> Option<u64> {
        self.sparse_config.as_ref()?.get(name)?.max_length
    }

    /// `self` with the settings `newer` gives replaced; limits by vector name are replaced name by name.
    pub fn merged(self, newer: StrictModeConfig) -> StrictModeConfig {
        StrictModeConfig {
            enabled: newer.enabled.or(self.enabled),
            max_query_limit: newer.max_query_limit.or(self.max_query_limit),
            max_timeout: newer.max_timeout.or(self.max_timeout),
            unindexed_filtering_retrieve: newer.unindexed_filtering_retrieve.or(self.unindexed_filtering_retrieve),
            unindexed_filtering_update: newer.unindexed_filtering_update.or(self.unindexed_filtering_update),
            search_max_hnsw_ef: newer.search_max_hnsw_ef.or(self.search_max_hnsw_ef),
            search_allow_exact: newer.search_allow_exact.or(self.search_allow_exact),
            search_max_oversampling: newer.search_max_oversampling.or(self.search_max_oversampling),
            upsert_max_batchsize: newer.upsert_max_batchsize.or(self.upsert_max_batchsize),
            search_max_batchsize: newer.search_max_batchsize.or(self.search_max_batchsize),
            max_collection_vector_size_bytes: newer
                .max_collection_vector_size_bytes
                .or(self.max_collection_vector_size_bytes),
            max_collection_payload_size_bytes: newer
                .max_collection_payload_size_bytes
                .or(self.max_collection_payload_size_bytes),
            read_rate_limit: newer.read_rate_limit.or(self.read_rate_limit),
            write_rate_limit: newer.write_rate_limit.or(self.write_rate_limit),
            max_points_count: newer.max_points_count.or(self.max_points_count),
            filter_max_conditions: newer.filter_max_conditions.or(self.filter_max_conditions),
            condition_max_size: newer.condition_max_size.or(self.condition_max_size),
            max_payload_index_count: newer.max_payload_index_count.or(self.max_payload_index_count),
            multivector_config: merged_by_name(self.multivector_config, newer.multivector_config, |kept, newer| {
                kept.max_vectors = newer.max_vectors.or(kept.max_vectors);
            }),
            sparse_config: merged_by_name(self.sparse_config, newer.sparse_config, |kept, newer| {
                kept.max_length = newer.max_length.or(kept.max_length);
            }),
            require_tenant_filter: newer.require_tenant_filter.or(self.require_tenant_filter),
            max_resident_memory_percent: newer.max_resident_memory_percent.or(self.max_resident_memory_percent),
        }
    }
}

fn merged_by_name<T: Default>(
    older: Option<BTreeMap<VectorName, T>>,
    newer: Option<BTreeMap<VectorName, T>>,
    merge: fn(&mut T, T),
) -> Option<BTreeMap<VectorName, T>> {
    let Some(newer) = newer else { return older };
    let mut merged = older.unwrap_or_default();
    for (name, limit) in newer {
        merge(merged.entry(name).or_default(), limit);
    }
    Some(merged)
}
