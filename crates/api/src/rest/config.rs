//! Collection settings and collection info (docs/protocol.md, "Collections"). The settings themselves are the model's types.

use std::collections::BTreeMap;

use quiver_model::collection::{
    CollectionConfig, CollectionConfigDiff, Datatype, HnswConfigDiff, Memory, Modifier, MultivectorConfig, NewVector,
    OptimizersConfigDiff, QuantizationChange, QuantizationConfig, RescoringStrategy, ShardingMethod, SparseIndexParams,
    SparseVectorParams, StrictModeConfig, VectorParams, VectorParamsDiff, VectorsConfig, WalConfigDiff,
};
use quiver_model::{Metric, Payload, VectorName};
use quiver_service::{CollectionDefaults, CollectionReport, CollectionStatus, expiry_rules};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::cold::ColdOut;
use super::fields;
use super::schemas::{any_of, list, map, nullable, object as object_of, object_with, schema};
use crate::checks::{self, At, Checked, ValidationErrors};
use crate::expiry::ExpiryConfig;

/// Settings of a new collection.
#[derive(Deserialize, JsonSchema)]
pub(super) struct CreateCollection {
    #[schemars(with = "Option<VectorsConfig>")]
    vectors: Option<Map<String, Value>>,
    sparse_vectors: Option<BTreeMap<VectorName, SparseVectorParams>>,
    shard_number: Option<u32>,
    sharding_method: Option<ShardingMethod>,
    replication_factor: Option<u32>,
    write_consistency_factor: Option<u32>,
    on_disk_payload: Option<bool>,
    payload: Option<Placement>,
    id_tracker: Option<Placement>,
    hnsw_config: Option<HnswConfigDiff>,
    wal_config: Option<WalConfigDiff>,
    #[serde(alias = "optimizer_config")]
    #[schemars(extend("x-aliases" = ["optimizer_config"]))]
    optimizers_config: Option<OptimizersConfigDiff>,
    #[serde(alias = "quantization")]
    #[schemars(extend("x-aliases" = ["quantization"]))]
    quantization_config: Option<QuantizationConfig>,
    strict_mode_config: Option<StrictModeConfig>,
    pub init_from: Option<InitFromBody>,
    metadata: Option<Map<String, Value>>,
    rescoring_strategy: Option<RescoringStrategy>,
    /// Also taken from the header `quiver-expiry-config`.
    pub expiry_config: Option<ExpiryConfig>,
    /// The idle time in seconds after which shards become cold; 0 means never. The default is the server's
    /// `storage.offload_after_s`. Also taken from the header `quiver-offload-after-s`.
    pub offload_after_s: Option<u64>,
}

/// The collection to copy. Omitted settings are taken from it. Copying a collection to its own name changes it in
/// place. Also taken from the header `quiver-init-from`.
#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "InitFrom")]
pub(super) struct InitFromBody {
    pub collection: String,
    /// Whether to respond only when the copy is complete (the default).
    pub wait: Option<bool>,
    /// Whether the new collection shares the source's images in the archive, instead of copying and indexing its points.
    /// Also taken from the header `quiver-fork`.
    pub fork: Option<bool>,
}

/// A change of a collection's settings.
#[derive(Deserialize, JsonSchema)]
pub(super) struct UpdateCollection {
    vectors: Option<BTreeMap<VectorName, VectorParamsDiff>>,
    sparse_vectors: Option<BTreeMap<VectorName, SparseVectorParams>>,
    params: Option<ParamsDiff>,
    hnsw_config: Option<HnswConfigDiff>,
    #[serde(alias = "optimizer_config")]
    #[schemars(extend("x-aliases" = ["optimizer_config"]))]
    optimizers_config: Option<OptimizersConfigDiff>,
    #[serde(alias = "quantization")]
    #[schemars(extend("x-aliases" = ["quantization"]))]
    quantization_config: Option<QuantizationChange>,
    strict_mode_config: Option<StrictModeConfig>,
    metadata: Option<Map<String, Value>>,
    rescoring_strategy: Option<RescoringStrategy>,
    /// Also taken from the header `quiver-expiry-config`.
    pub expiry_config: Option<ExpiryConfig>,
    /// The idle time in seconds after which shards become cold; 0 means never. The default is the server's
    /// `storage.offload_after_s`. Also taken from the header `quiver-offload-after-s`.
    pub offload_after_s: Option<u64>,
}

#[derive(Default, Deserialize, JsonSchema)]
#[schemars(rename = "CollectionParamsDiff")]
struct ParamsDiff {
    replication_factor: Option<u32>,
    write_consistency_factor: Option<u32>,
    read_fan_out_factor: Option<u32>,
    read_fan_out_delay_ms: Option<u64>,
    on_disk_payload: Option<bool>,
    payload: Option<Placement>,
    id_tracker: Option<Placement>,
}

/// The placement of data in memory or on disk.
#[derive(Deserialize, Serialize, JsonSchema)]
struct Placement {
    memory: Option<Memory>,
}

/// A vector to add to a collection: either `dense` or `sparse`.
#[derive(Deserialize, JsonSchema)]
pub(super) struct CreateVector {
    dense: Option<NewDense>,
    sparse: Option<NewSparse>,
}

/// The settings that cannot be changed later.
#[derive(Deserialize, JsonSchema)]
struct NewDense {
    size: u64,
    distance: Metric,
    datatype: Option<Datatype>,
    multivector_config: Option<MultivectorConfig>,
}

/// The settings that cannot be changed later.
#[derive(Deserialize, JsonSchema)]
struct NewSparse {
    modifier: Option<Modifier>,
    datatype: Option<Datatype>,
}

impl CreateCollection {
    pub(super) fn convert(self, errors: &mut ValidationErrors) -> Checked<CollectionConfig> {
        self.convert_for(errors, None)
    }

    pub(super) fn convert_with_defaults(
        mut self,
        errors: &mut ValidationErrors,
        defaults: &CollectionDefaults,
    ) -> Checked<CollectionConfig> {
        self.shard_number = self.shard_number.or(defaults.shard_number);
        self.replication_factor = self.replication_factor.or(defaults.replication_factor);
        self.write_consistency_factor = self.write_consistency_factor.or(defaults.write_consistency_factor);
        self.convert(errors).map(|config| defaults.complete(config))
    }

    /// `source`: the settings of the collection that is copied, if one is.
    pub(super) fn convert_for(
        self,
        errors: &mut ValidationErrors,
        source: Option<&CollectionConfig>,
    ) -> Checked<CollectionConfig> {
        let payload_memory = payload_memory(errors, At::Root.field("payload"), self.payload);
        let vectors = vectors_config(errors, At::Root.field("vectors"), self.vectors.unwrap_or_default());
        let strict_mode = strict_mode(errors, self.strict_mode_config);
        let quantization = self.quantization_config;
        let is_quantized = checks::quantization(errors, At::Root.field("quantization_config"), quantization.as_ref());
        let metadata = self.metadata.map(|metadata| checks::payload(errors, metadata, None)).transpose();
        let expiry = self.expiry_config.map(|expiry| expiry.convert(errors)).transpose();
        let config = CollectionConfig {
            shard_number: self.shard_number.or(source.map(|of| of.shard_number)).unwrap_or(1),
            replication_factor: self.replication_factor.or(source.map(|of| of.replication_factor)).unwrap_or(1),
            write_consistency_factor: self
                .write_consistency_factor
                .or(source.map(|of| of.write_consistency_factor))
                .unwrap_or(1),
            on_disk_payload: self.on_disk_payload.or(source.map(|of| of.on_disk_payload)).unwrap_or(true),
            payload_memory: payload_memory?,
            id_tracker_memory: self.id_tracker.and_then(|given| given.memory),
            hnsw: self.hnsw_config.unwrap_or_default(),
            optimizers: self.optimizers_config.unwrap_or_default(),
            wal: self.wal_config.unwrap_or_default(),
            metadata: metadata?,
            strict_mode: strict_mode?,
            quantization: is_quantized.map(|()| quantization)?,
            sparse_vectors: self.sparse_vectors.filter(|sparse| !sparse.is_empty()),
            sharding_method: self.sharding_method,
            expiry: expiry?.filter(|expiry| source.is_some() || !expiry.is_empty()),
            rescoring_strategy: self.rescoring_strategy,
            ..CollectionConfig::new(vectors?)
        };
        let config = source.into_iter().fold(config, CollectionConfig::or_of);
        checks::collection_config(errors, &config)?;
        Ok(config)
    }
}

impl UpdateCollection {
    pub(super) fn convert(self, errors: &mut ValidationErrors) -> Checked<CollectionConfigDiff> {
        let new = self.quantization_config.as_ref().and_then(QuantizationChange::applied);
        checks::quantization(errors, At::Root.field("quantization_config"), new)?;
        let mut vectors = self.vectors.unwrap_or_default();
        let at = At::Root.field("vectors");
        checks::each(vectors.values_mut(), |_, change| {
            change.other.clear();
            let new = change.quantization.as_ref().and_then(QuantizationChange::applied);
            dense_vector(errors, at.member(), new, change.memory)
        })?;
        let params = self.params.unwrap_or_default();
        let diff = CollectionConfigDiff {
            vectors,
            sparse_vectors: self.sparse_vectors.unwrap_or_default(),
            hnsw: self.hnsw_config.unwrap_or_default(),
            optimizers: self.optimizers_config.unwrap_or_default(),
            metadata: self.metadata.map(|metadata| checks::payload(errors, metadata, None)).transpose()?,
            strict_mode: strict_mode(errors, self.strict_mode_config)?,
            quantization: self.quantization_config,
            payload_memory: payload_memory(errors, At::Root.field("params").field("payload"), params.payload)?,
            id_tracker_memory: params.id_tracker.and_then(|given| given.memory),
            replication_factor: params.replication_factor,
            write_consistency_factor: params.write_consistency_factor,
            read_fan_out_factor: params.read_fan_out_factor,
            read_fan_out_delay_ms: params.read_fan_out_delay_ms,
            on_disk_payload: params.on_disk_payload,
            expiry: self.expiry_config.map(|expiry| expiry.convert(errors)).transpose()?,
            rescoring_strategy: self.rescoring_strategy,
            ..CollectionConfigDiff::default()
        };
        checks::collection_config_diff(errors, &diff)?;
        Ok(diff)
    }
}

/// The placement of payloads, which cannot be pinned.
fn payload_memory(errors: &mut ValidationErrors, at: At<'_>, given: Option<Placement>) -> Checked<Option<Memory>> {
    match given.and_then(|given| given.memory) {
        Some(Memory::Pinned) => errors.invalid(at.field("memory"), "`pinned` is not supported for payload storage"),
        memory => Ok(memory),
    }
}

fn strict_mode(errors: &mut ValidationErrors, given: Option<StrictModeConfig>) -> Checked<Option<StrictModeConfig>> {
    if let Some(config) = &given {
        checks::strict_mode(errors, At::Root.field("strict_mode_config"), config)?;
    }
    Ok(given)
}

fn vectors_config(errors: &mut ValidationErrors, at: At<'_>, given: Map<String, Value>) -> Checked<VectorsConfig> {
    let mut given = match VectorsConfig::deserialize(Value::Object(given)) {
        Ok(given) => given,
        Err(error) => return errors.malformed(format_args!("{at}: {error}")),
    };
    let at_params = if given.is_single { at } else { at.member() };
    checks::each(given.by_name.values_mut(), |_, params| {
        // What is not known is ignored in requests.
        params.other.clear();
        dense_vector(errors, at_params, params.quantization.as_ref(), params.memory)
    })?;
    Ok(given)
}

/// The quantization and the placement of a dense vector, which cannot be pinned.
fn dense_vector(
    errors: &mut ValidationErrors,
    at: At<'_>,
    quantization: Option<&QuantizationConfig>,
    memory: Option<Memory>,
) -> Checked<()> {
    checks::quantization(errors, at.field("quantization_config"), quantization)?;
    match memory {
        Some(Memory::Pinned) => errors.invalid(at.field("memory"), "`pinned` is not supported for dense vectors"),
        _ => Ok(()),
    }
}

impl CreateVector {
    /// The settings of the vector `name`.
    pub(super) fn convert(self, errors: &mut ValidationErrors, name: &str) -> Checked<NewVector> {
        let (at, vector) = match (self.dense, self.sparse) {
            (Some(dense), None) => (At::Root.field("dense"), NewVector::Dense(dense.convert())),
            (None, Some(sparse)) => (At::Root.field("sparse"), NewVector::Sparse(sparse.convert())),
            _ => return errors.malformed("expected either `dense` or `sparse`"),
        };
        checks::new_vector(errors, At::Root.field("vector_name"), at, name, &vector)?;
        Ok(vector)
    }
}

impl NewDense {
    fn convert(self) -> VectorParams {
        VectorParams {
            datatype: self.datatype,
            is_multi: self.multivector_config.is_some(),
            ..VectorParams::new(self.size, self.distance)
        }
    }
}

impl NewSparse {
    fn convert(self) -> SparseVectorParams {
        let index = |datatype| SparseIndexParams { datatype: Some(datatype), ..Default::default() };
        SparseVectorParams { modifier: self.modifier, index: self.datatype.map(index) }
    }
}

/// The info of a collection.
#[derive(Serialize)]
#[serde(transparent)]
pub(super) struct CollectionInfo(pub Value);

schema!(CollectionInfo, "CollectionInfo", schemas => object_with(
    [
        ("status", json_schema!({ "type": "string", "enum": ["green", "yellow", "red"] })),
        ("optimizer_status", any_of([
            json_schema!({ "type": "string", "enum": ["ok"] }),
            object_of([("error", schemas.subschema_for::<String>())]),
        ])),
        ("indexed_vectors_count", schemas.subschema_for::<u64>()),
        ("points_count", schemas.subschema_for::<u64>()),
        ("segments_count", schemas.subschema_for::<u64>()),
        ("config", schemas.subschema_for::<ConfigOut>()),
        ("payload_schema", map(schemas.subschema_for::<fields::FieldOut>())),
        ("update_queue", object_of([("length", schemas.subschema_for::<u64>())])),
    ],
    [
        ("warnings", list(object_of([("message", schemas.subschema_for::<String>())]))),
        ("expired_points_count", schemas.subschema_for::<u64>()),
        ("copy", object_of([("to", schemas.subschema_for::<String>()), ("points_count", schemas.subschema_for::<u64>())])),
        ("cold", schemas.subschema_for::<ColdOut>()),
        ("ttl_since", json_schema!({ "type": "string", "format": "date-time" })),
        ("created_at", json_schema!({ "type": "string", "format": "date-time" })),
    ],
));

/// The settings in a collection's info: vector settings as they were given, and collection settings with defaults
/// filled in.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "CollectionConfig")]
pub(super) struct ConfigOut {
    params: ParamsOut,
    hnsw_config: HnswConfigDiff,
    optimizer_config: OptimizersConfigDiff,
    wal_config: WalConfigDiff,
    #[schemars(schema_with = "nullable_quantization")]
    quantization_config: Option<QuantizationConfig>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(default, with = "StrictModeConfig")]
    strict_mode_config: Option<StrictModeConfig>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(default, with = "Map<String, Value>")]
    metadata: Option<Payload>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(default, with = "ExpiryConfig")]
    expiry_config: Option<ExpiryConfig>,
    /// Absent from the info of a collection if it is `auto`. Telemetry always has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(default, with = "RescoringStrategy")]
    rescoring_strategy: Option<RescoringStrategy>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(default, with = "u64")]
    offload_after_s: Option<u64>,
}

fn nullable_quantization(schemas: &mut SchemaGenerator) -> Schema {
    nullable(schemas.subschema_for::<QuantizationConfig>())
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "CollectionParams")]
pub(super) struct ParamsOut {
    vectors: VectorsConfig,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(default, with = "BTreeMap<VectorName, SparseVectorParams>")]
    sparse_vectors: Option<BTreeMap<VectorName, SparseVectorParams>>,
    shard_number: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(default, with = "ShardingMethod")]
    sharding_method: Option<ShardingMethod>,
    replication_factor: u32,
    write_consistency_factor: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(default, with = "u32")]
    read_fan_out_factor: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(default, with = "u64")]
    read_fan_out_delay_ms: Option<u64>,
    on_disk_payload: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(default, with = "Placement")]
    payload: Option<Placement>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(default, with = "Placement")]
    id_tracker: Option<Placement>,
}

impl ConfigOut {
    pub(super) fn new(config: &CollectionConfig) -> ConfigOut {
        ConfigOut {
            params: ParamsOut::new(config),
            hnsw_config: config.hnsw.with_defaults(),
            optimizer_config: config.optimizers.with_defaults(),
            wal_config: config.wal.with_defaults(),
            quantization_config: config.quantization.clone(),
            strict_mode_config: config.strict_mode.clone(),
            metadata: config.metadata.clone(),
            expiry_config: config.expiry.as_ref().map(ExpiryConfig::from),
            rescoring_strategy: config.shown_rescoring_strategy(),
            offload_after_s: config.offload_after_s(),
        }
    }

    /// The settings in telemetry, where clients require `rescoring_strategy`.
    pub(super) fn for_telemetry(config: &CollectionConfig) -> ConfigOut {
        ConfigOut { rescoring_strategy: Some(config.rescoring_strategy.unwrap_or_default()), ..ConfigOut::new(config) }
    }
}

impl ParamsOut {
    pub(super) fn new(config: &CollectionConfig) -> ParamsOut {
        let placement = |memory| Placement { memory: Some(memory) };
        ParamsOut {
            vectors: config.vectors.clone(),
            sparse_vectors: config.sparse_vectors.clone(),
            shard_number: config.shard_number,
            sharding_method: config.sharding_method,
            replication_factor: config.replication_factor,
            write_consistency_factor: config.write_consistency_factor,
            read_fan_out_factor: config.read_fan_out_factor,
            read_fan_out_delay_ms: config.read_fan_out_delay_ms,
            on_disk_payload: config.on_disk_payload,
            payload: config.payload_memory.map(placement),
            id_tracker: config.id_tracker_memory.map(placement),
        }
    }
}

/// The info of a collection.
pub(super) fn info(report: &CollectionReport) -> Value {
    let (status, optimizer_status) = match report.status {
        CollectionStatus::Green => ("green", json!("ok")),
        CollectionStatus::Yellow => ("yellow", json!("ok")),
        CollectionStatus::Red => ("red", json!({ "error": "a shard failed" })),
    };
    let warnings: Vec<Value> = report.warnings.iter().map(|message| json!({ "message": message })).collect();
    let time = |micros: i64| jiff::Timestamp::from_microsecond(micros).ok().map(|at| Value::from(at.to_string()));
    let ttl = expiry_rules(&report.config).filter(|expiry| expiry.has_ttl());
    object([
        ("status", some(status)),
        ("optimizer_status", some(optimizer_status)),
        ("warnings", (!warnings.is_empty()).then(|| json!(warnings))),
        ("indexed_vectors_count", some(report.indexed_vector_count)),
        ("points_count", some(report.point_count)),
        ("expired_points_count", report.expired_count.map(Value::from)),
        ("copy", report.copy.as_ref().map(|copy| json!({ "to": copy.to, "points_count": copy.point_count }))),
        ("segments_count", some(report.shards.len())),
        ("config", some(json!(ConfigOut::new(&report.config)))),
        ("payload_schema", some(payload_schema(report))),
        ("update_queue", some(json!({ "length": report.tail_vector_count }))),
        ("ttl_since", ttl.and_then(|expiry| time(expiry.since.0))),
        ("created_at", time(report.created_at.0)),
    ])
}

fn payload_schema(report: &CollectionReport) -> Map<String, Value> {
    report.fields.iter().map(|(path, field)| (path.to_string(), fields::info(field))).collect()
}

/// An object of the members that are `Some`.
fn object<const N: usize>(members: [(&str, Option<Value>); N]) -> Value {
    members.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
}

fn some(value: impl Into<Value>) -> Option<Value> {
    Some(value.into())
}

#[cfg(test)]
#[path = "config_tests.rs"]
mod tests;
