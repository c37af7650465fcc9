//! Settings of a shard's indexes, from those of its collection.

use std::collections::BTreeMap;

use quiver_cluster::expiry_rules;
use quiver_core::distance::CodeBits;
use quiver_core::index::{IndexParams, Tuning, UNCODED_DIM_MAX, VectorStorage};
use quiver_model::collection::{Datatype, QuantizationConfig, VectorParams};
use quiver_model::field_index::{FieldIndexKind, FieldIndexSchema, expiry_path};
use quiver_model::{CollectionConfig, Metric, Path, VectorName};
use quiver_shard::{FieldSettings, VectorSettings};

/// The field indexes of the collection's shards.
pub(crate) fn field_settings(config: &CollectionConfig) -> BTreeMap<Path, FieldSettings> {
    let of_expiry = expiry_rules(config).map(|expiry| (expiry_path(), FieldIndexKind::Expiry(expiry).into()));
    let of = |schema: &FieldIndexSchema| FieldSettings {
        kind: schema.kind.clone(),
        is_on_disk: schema.placement.is_on_disk(),
    };
    config.field_indexes.iter().map(|(path, schema)| (path.clone(), of(schema))).chain(of_expiry).collect()
}

/// How the collection's graphs are built and searched, by stored name.
pub(crate) fn tuning(config: &CollectionConfig) -> BTreeMap<VectorName, Tuning> {
    let tuning =
        |params| Tuning { scan_bytes: config.hnsw_params(params).full_scan_bytes, is_linking: config.builds_graphs() };
    config.vectors.by_name.iter().map(|(name, params)| (config.stored_name(name), tuning(params))).collect()
}

/// How vectors are stored in the index.
fn vector_storage(config: &CollectionConfig, params: &VectorParams) -> VectorStorage {
    // Multivectors always have 4-bit codes in memory, and their values on disk.
    if params.is_multi {
        return VectorStorage { datatype: params.datatype.unwrap_or_default(), ..VectorStorage::default() };
    }
    let quantization = config.quantization_of(params);
    let of_datatype = params.datatype.and_then(|datatype| datatype.code_bits());
    let codes = match quantization.map(QuantizationConfig::bits).or(of_datatype) {
        Some(1) => CodeBits::One,
        Some(4) => CodeBits::Four,
        _ => CodeBits::Eight,
    };
    let links_on_disk = config.hnsw_params(params).is_on_disk;
    VectorStorage {
        datatype: params.datatype.filter(|_| !params.stores_unscaled()).unwrap_or_default(),
        codes,
        vectors_on_disk: params.is_on_disk() || (of_datatype.is_some() && unquantized_reason(config, params).is_none()),
        codes_on_disk: params.is_on_disk() && quantization.is_some_and(QuantizationConfig::is_on_disk),
        links_on_disk,
        is_inverted: links_on_disk && params.is_on_disk() && !params.stores_unscaled(),
    }
}

/// The vector indexes of the collection's shards, by stored name.
pub fn vector_settings(config: &CollectionConfig) -> BTreeMap<VectorName, VectorSettings> {
    let graphs = config.vectors.by_name.iter().map(|(name, params)| {
        let graph = IndexParams {
            dim: params.dim as usize,
            metric: params.metric,
            m: config.index_m(params),
            ef_construction: config.hnsw_params(params).ef_construction,
            storage: vector_storage(config, params),
        };
        let settings = match (params.is_multi, params.stores_unscaled()) {
            (false, false) => VectorSettings::Dense(graph),
            (true, false) => VectorSettings::Multi(graph),
            (false, true) => VectorSettings::UnscaledDense(graph),
            (true, true) => VectorSettings::UnscaledMulti(graph),
        };
        (config.stored_name(name), settings)
    });
    let sparse =
        config.sparse_vectors.iter().flatten().map(|(name, _)| (config.stored_name(name), VectorSettings::Sparse));
    graphs.chain(sparse).collect()
}

/// Returns a checksum of the settings that decide which indexes a shard has.
pub fn index_checksum(config: &CollectionConfig) -> u32 {
    // The text may change with the version of the server, which costs one more upload of each image.
    // Raising this number replaces the images of woken shards whose indexes are repaired when they are loaded.
    const GENERATION: u32 = 1;
    let settings = (GENERATION, vector_settings(config), field_settings(config), config.builds_graphs());
    crc32fast::hash(format!("{settings:?}").as_bytes())
}

/// Returns a checksum that identifies a payload index.
pub fn field_checksum(path: &Path, kind: &FieldIndexKind) -> u32 {
    crc32fast::hash(&serde_json::to_vec(&(path, kind)).unwrap_or_default())
}

/// Why searches compare the vectors themselves rather than their codes, if they do.
pub fn unquantized_reason(config: &CollectionConfig, params: &VectorParams) -> Option<&'static str> {
    if params.is_multi {
        Some("multivectors are always quantized to 4 bits")
    } else if params.datatype == Some(Datatype::Uint8) && matches!(params.metric, Metric::Euclid | Metric::Dot) {
        Some("uint8 vectors are compared directly")
    } else if params.metric == Metric::Manhattan {
        Some("quantization does not preserve Manhattan distances")
    } else if params.dim as usize <= UNCODED_DIM_MAX {
        Some("vectors with so few dimensions are not quantized")
    } else if config.index_m(params) == 0 {
        Some("vectors without a graph are not quantized")
    } else {
        None
    }
}
