//! The vectors of a collection.

use std::borrow::Cow;
use std::collections::BTreeMap;

use half::f16;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Map, Value};

use super::{HnswConfigDiff, Memory, QuantizationChange, QuantizationConfig, replace_other};
use crate::{Metric, VectorName};

/// Smallest and largest dimension of a dense vector.
pub const DIM_MIN: u64 = 1;
/// See [`DIM_MIN`].
pub const DIM_MAX: u64 = 65_536;

/// The dense vectors of a collection. In JSON the parameters of the only one, or an object of all by name.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct VectorsConfig {
    /// Declared as one object without a name, and shown so.
    pub is_single: bool,
    pub by_name: BTreeMap<VectorName, VectorParams>,
}

impl Serialize for VectorsConfig {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.by_name.get("") {
            Some(params) if self.is_single => params.serialize(serializer),
            _ => self.by_name.serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for VectorsConfig {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<VectorsConfig, D::Error> {
        let members = Map::<String, Value>::deserialize(deserializer)?;
        // Vectors may be called `size` and `distance`, too.
        let is_own = |key: &str| members.get(key).is_some_and(|value| !value.is_object() && !value.is_null());
        if is_own("size") || is_own("distance") {
            let params = VectorParams::deserialize(Value::Object(members)).map_err(D::Error::custom)?;
            return Ok(VectorsConfig { is_single: true, by_name: BTreeMap::from([(VectorName::new(), params)]) });
        }
        let mut by_name = BTreeMap::new();
        for (name, params) in members.into_iter().filter(|(_, params)| !params.is_null()) {
            let params = VectorParams::deserialize(params)
                .map_err(|error| D::Error::custom(format_args!("vector `{name}`: {error}")))?;
            by_name.insert(name, params);
        }
        Ok(VectorsConfig { is_single: false, by_name })
    }
}

impl JsonSchema for VectorsConfig {
    fn schema_name() -> Cow<'static, str> {
        Cow::Borrowed("VectorsConfig")
    }

    fn json_schema(schemas: &mut SchemaGenerator) -> Schema {
        let params = schemas.subschema_for::<VectorParams>();
        let by_name = schemas.subschema_for::<BTreeMap<VectorName, Option<VectorParams>>>();
        json_schema!({ "anyOf": [params, by_name] })
    }
}

/// One dense or multi vector of a collection.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct VectorParams {
    /// The number of dimensions, 1 to 65,536.
    #[serde(rename = "size")]
    pub dim: u64,
    #[serde(rename = "distance")]
    pub metric: Metric,
    #[serde(rename = "hnsw_config", skip_serializing_if = "Option::is_none")]
    pub hnsw: Option<HnswConfigDiff>,
    /// Vectors are in memory-mapped files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_disk: Option<bool>,
    /// Absent: float32.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub datatype: Option<Datatype>,
    /// Each point has several vectors, compared by max_sim.
    #[serde(rename = "multivector_config", default, with = "multivector", skip_serializing_if = "std::ops::Not::not")]
    #[schemars(!default, with = "Option<MultivectorConfig>")]
    pub is_multi: bool,
    /// If absent, the collection's setting applies.
    #[serde(rename = "quantization_config", alias = "quantization", skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-aliases" = ["quantization"]))]
    pub quantization: Option<QuantizationConfig>,
    /// Takes precedence over `on_disk`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<Memory>,
    /// Settings that only later versions know.
    #[serde(flatten)]
    #[schemars(skip)]
    pub other: Map<String, Value>,
}

/// How the vectors of one point are compared with a query.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct MultivectorConfig {
    comparator: MultivectorComparator,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum MultivectorComparator {
    MaxSim,
}

/// [`VectorParams::is_multi`] as an optional [`MultivectorConfig`].
mod multivector {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::{MultivectorComparator, MultivectorConfig};

    pub(super) fn serialize<S: Serializer>(is_multi: &bool, serializer: S) -> Result<S::Ok, S::Error> {
        is_multi.then_some(MultivectorConfig { comparator: MultivectorComparator::MaxSim }).serialize(serializer)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
        Option::<MultivectorConfig>::deserialize(deserializer).map(|config| config.is_some())
    }
}

/// A change of one vector's settings.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct VectorParamsDiff {
    #[serde(rename = "hnsw_config", default, deserialize_with = "default_if_null")]
    #[schemars(!default, with = "Option<HnswConfigDiff>")]
    pub hnsw: HnswConfigDiff,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_disk: Option<bool>,
    #[serde(rename = "quantization_config", alias = "quantization", skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-aliases" = ["quantization"]))]
    pub quantization: Option<QuantizationChange>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<Memory>,
    /// Settings that only later versions know.
    #[serde(flatten)]
    #[schemars(skip)]
    pub other: Map<String, Value>,
}

/// For members that have no absent value.
fn default_if_null<'de, T: Default + Deserialize<'de>, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}

/// The precision the values of a vector are stored in.
///
/// `uint8` clamps to 0 to 255 and truncates. `turbo4` and `turbo8` are float32 on disk, with quantized vectors of 4 and
/// 8 bits per dimension in memory, and `turbo16` is float32.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Datatype {
    #[default]
    Float32,
    Float16,
    Uint8,
    Turbo4,
    Turbo8,
    Turbo16,
}

/// One sparse vector of a collection.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SparseVectorParams {
    /// Absent: none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub modifier: Option<Modifier>,
    /// Has no effect.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub index: Option<SparseIndexParams>,
}

/// What the query weights of a sparse vector are multiplied by: nothing, or the inverse document frequency.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Modifier {
    None,
    // docs/protocol.md, "IDF".
    Idf,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SparseIndexParams {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub full_scan_threshold: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_disk: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub datatype: Option<Datatype>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<Memory>,
}

/// A vector to be added to a collection.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NewVector {
    /// One vector, or rows, per point.
    Dense(VectorParams),
    Sparse(SparseVectorParams),
}

/// Why a vector cannot be added: its name is taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VectorConflict {
    /// By a dense one with other parameters.
    OtherDense,
    /// By a sparse one with other parameters.
    OtherSparse,
    /// By a dense one, and a sparse one is to be added.
    IsDense,
    /// By a sparse one, and a dense one is to be added.
    IsSparse,
}

impl VectorParams {
    /// Parameters with only the dimension and the metric given.
    pub fn new(dim: u64, metric: Metric) -> VectorParams {
        VectorParams {
            dim,
            metric,
            hnsw: None,
            on_disk: None,
            datatype: None,
            is_multi: false,
            quantization: None,
            memory: None,
            other: Map::new(),
        }
    }

    /// Whether vectors are stored unscaled although their metric is Cosine: bytes scaled to length 1 would all be 0.
    pub fn stores_unscaled(&self) -> bool {
        self.metric == Metric::Cosine && self.datatype == Some(Datatype::Uint8)
    }

    /// Whether vectors are on disk.
    pub fn is_on_disk(&self) -> bool {
        self.memory.map_or(self.on_disk == Some(true), |memory| memory != Memory::Pinned)
    }

    /// Applies a change.
    pub(super) fn apply(&mut self, change: &VectorParamsDiff) {
        if change.hnsw != HnswConfigDiff::default() {
            self.hnsw = Some(self.hnsw.unwrap_or_default().merged(change.hnsw));
        }
        self.on_disk = change.on_disk.or(self.on_disk);
        self.memory = change.memory.or(self.memory);
        if let Some(change) = &change.quantization {
            self.quantization = change.applied().cloned();
        }
        replace_other(&mut self.other, &change.other);
    }
}

impl Datatype {
    /// The number that is stored for `value`.
    pub fn rounded(self, value: f32) -> f32 {
        match self {
            Datatype::Float32 | Datatype::Turbo4 | Datatype::Turbo8 | Datatype::Turbo16 => value,
            Datatype::Float16 => f16::from_f32(value).to_f32(),
            // The cast truncates and saturates.
            Datatype::Uint8 => f32::from(value as u8),
        }
    }

    /// Bits per number of the codes, for the datatypes of which only codes are in memory.
    pub fn code_bits(self) -> Option<u32> {
        match self {
            Datatype::Turbo4 => Some(4),
            Datatype::Turbo8 => Some(8),
            Datatype::Float32 | Datatype::Float16 | Datatype::Uint8 | Datatype::Turbo16 => None,
        }
    }

    /// Whether sparse vectors may have this datatype.
    pub fn supports_sparse(self) -> bool {
        matches!(self, Datatype::Float32 | Datatype::Float16 | Datatype::Uint8)
    }
}

impl SparseVectorParams {
    /// The datatype of its weights, if one was given.
    pub fn datatype(&self) -> Option<Datatype> {
        self.index.and_then(|index| index.datatype)
    }
}

impl SparseIndexParams {
    /// `self` with the fields `newer` gives replaced.
    pub fn merged(self, newer: SparseIndexParams) -> SparseIndexParams {
        SparseIndexParams {
            full_scan_threshold: newer.full_scan_threshold.or(self.full_scan_threshold),
            on_disk: newer.on_disk.or(self.on_disk),
            datatype: newer.datatype.or(self.datatype),
            memory: newer.memory.or(self.memory),
        }
    }
}
