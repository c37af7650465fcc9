//! Points, hits and results of writes in responses.

use std::borrow::Cow;

use quiver_model::highlight::Highlight;
use quiver_model::payload::ResultPayload;
use quiver_model::point::PrefetchResult;
use quiver_model::query::OrderValue;
use quiver_model::{NamedVectors, PointId, Record, ScoredPoint, Vector};
use quiver_service::{WriteAck, WriteStatus};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::ser::{SerializeMap, SerializeStruct};
use serde::{Serialize, Serializer};

use super::schemas::{any_of, list, map, object, object_with, schema};
use super::shapes::{Id, Key, KeyOut};

/// A number, a UUID as lowercase hyphenated text, or a text as it came.
pub(super) struct IdOut(pub PointId);

impl Serialize for IdOut {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            PointId::Num(num) => serializer.serialize_u64(num),
            PointId::Uuid(_) | PointId::Text(_) => serializer.collect_str(&self.0),
        }
    }
}

impl JsonSchema for IdOut {
    fn schema_name() -> Cow<'static, str> {
        Id::schema_name()
    }
    fn schema_id() -> Cow<'static, str> {
        Id::schema_id()
    }
    fn json_schema(schemas: &mut SchemaGenerator) -> Schema {
        Id::json_schema(schemas)
    }
}

/// One vector if only the unnamed one is shown, else a map.
struct VectorsOut<'a>(&'a NamedVectors);

impl Serialize for VectorsOut<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.0.len() == 1
            && let Some(vector) = self.0.get("")
        {
            return VectorOut(vector).serialize(serializer);
        }
        let mut map = serializer.serialize_map(Some(self.0.len()))?;
        for (name, vector) in self.0 {
            map.serialize_entry(name, &VectorOut(vector))?;
        }
        map.end()
    }
}

schema!(VectorsOut<'_>, "VectorsOutput", schemas => {
    let vector = schemas.subschema_for::<VectorOut<'_>>();
    any_of([vector.clone(), map(vector)])
});

/// A list of numbers, a list of such rows, or indices and values.
struct VectorOut<'a>(&'a Vector);

impl Serialize for VectorOut<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Vector::Dense(values) => values.serialize(serializer),
            Vector::Multi(vector) => serializer.collect_seq(vector.rows()),
            Vector::Pending(_) => unreachable!("no point has such a vector"),
            Vector::Sparse(vector) => {
                let mut out = serializer.serialize_struct("SparseVector", 2)?;
                out.serialize_field("indices", vector.indices())?;
                out.serialize_field("values", vector.values())?;
                out.end()
            }
        }
    }
}

schema!(VectorOut<'_>, "VectorOutput", schemas => any_of([
    list(schemas.subschema_for::<f32>()),
    list(list(schemas.subschema_for::<f32>())),
    object([("indices", schemas.subschema_for::<Vec<u32>>()), ("values", schemas.subschema_for::<Vec<f32>>())]),
]));

/// The optional members of a point.
fn selected_schemas(schemas: &mut SchemaGenerator) -> [(&'static str, Schema); 5] {
    [
        ("payload", map(json_schema!(true))),
        ("vector", schemas.subschema_for::<VectorsOut<'_>>()),
        ("shard_key", schemas.subschema_for::<Key>()),
        ("order_value", json_schema!({ "type": "number" })),
        (
            "collection",
            json_schema!({ "type": "string", "description": "Present when a request reads several collections." }),
        ),
    ]
}

/// A point, with the selected members.
pub(super) struct RecordOut(pub Record);

impl Serialize for RecordOut {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut out = serializer.serialize_struct("Record", 4)?;
        out.serialize_field("id", &IdOut(self.0.id.clone()))?;
        serialize_selected::<S>(&mut out, &self.0.payload, &self.0.vectors)?;
        serialize_if_given::<S>(&mut out, "shard_key", self.0.shard_key.clone().map(KeyOut))?;
        serialize_order_value::<S>(&mut out, self.0.order_value)?;
        serialize_if_given::<S>(&mut out, "collection", self.0.collection.as_deref())?;
        serialize_if_given::<S>(&mut out, "version", self.0.version)?;
        out.end()
    }
}

schema!(RecordOut, "Record", schemas => {
    let [payload, vector, shard_key, order_value, collection] = selected_schemas(schemas);
    let version = ("version", schemas.subschema_for::<u64>());
    object_with([("id", schemas.subschema_for::<Id>())], [payload, vector, shard_key, order_value, collection, version])
});

/// The score as JSON can show it, which has no infinity: clients do not take the null that would stand there.
pub(super) fn finite(score: f32) -> f32 {
    score.clamp(f32::MIN, f32::MAX)
}

/// A hit, with the selected members.
pub(super) struct ScoredPointOut(pub ScoredPoint);

impl Serialize for ScoredPointOut {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut out = serializer.serialize_struct("ScoredPoint", 7)?;
        out.serialize_field("id", &IdOut(self.0.id.clone()))?;
        out.serialize_field("version", &self.0.version)?;
        out.serialize_field("score", &finite(self.0.score))?;
        serialize_selected::<S>(&mut out, &self.0.payload, &self.0.vectors)?;
        serialize_if_given::<S>(&mut out, "shard_key", self.0.shard_key.clone().map(KeyOut))?;
        serialize_order_value::<S>(&mut out, self.0.order_value)?;
        serialize_if_given::<S>(&mut out, "collection", self.0.collection.as_deref())?;
        serialize_if_given::<S>(&mut out, "prefetch", prefetch_results(&self.0.prefetch))?;
        serialize_if_given::<S>(&mut out, "highlight", self.0.highlight.as_deref())?;
        out.end()
    }
}

schema!(ScoredPointOut, "ScoredPoint", schemas => {
    let [payload, vector, shard_key, order_value, collection] = selected_schemas(schemas);
    let prefetch = ("prefetch", schemas.subschema_for::<PrefetchResultsOut>());
    object_with(
        [
            ("id", schemas.subschema_for::<Id>()),
            ("version", schemas.subschema_for::<u64>()),
            ("score", schemas.subschema_for::<f32>()),
        ],
        [payload, vector, shard_key, order_value, collection, prefetch, ("highlight", schemas.subschema_for::<Highlight>())],
    )
});

/// One entry for each prefetch. It is null if that prefetch did not find the point.
type PrefetchResultsOut = Vec<Option<PrefetchResultOut>>;

/// A point as a prefetch found it.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "PrefetchResult")]
struct PrefetchResultOut {
    /// Null if the prefetch ranks by id, by a field or randomly.
    score: Option<f32>,
    /// The same for the prefetches of this prefetch, if it has any.
    #[serde(skip_serializing_if = "Option::is_none")]
    prefetch: Option<PrefetchResultsOut>,
}

fn prefetch_results(results: &[Option<PrefetchResult>]) -> Option<PrefetchResultsOut> {
    let shown = |result: &PrefetchResult| PrefetchResultOut {
        score: result.score.map(finite),
        prefetch: prefetch_results(&result.prefetch),
    };
    (!results.is_empty()).then(|| results.iter().map(|result| result.as_ref().map(shown)).collect())
}

fn serialize_order_value<S: Serializer>(
    out: &mut S::SerializeStruct,
    value: Option<OrderValue>,
) -> Result<(), S::Error> {
    match value {
        Some(OrderValue::Integer(value)) => out.serialize_field("order_value", &value),
        Some(OrderValue::Float(value)) => out.serialize_field("order_value", &value),
        None => out.skip_field("order_value"),
    }
}

fn serialize_selected<S: Serializer>(
    out: &mut S::SerializeStruct,
    payload: &Option<ResultPayload>,
    vectors: &Option<NamedVectors>,
) -> Result<(), S::Error> {
    serialize_if_given::<S>(out, "payload", payload.as_ref())?;
    match vectors {
        Some(vectors) => out.serialize_field("vector", &VectorsOut(vectors)),
        None => out.skip_field("vector"),
    }
}

fn serialize_if_given<S: Serializer>(
    out: &mut S::SerializeStruct,
    name: &'static str,
    value: Option<impl Serialize>,
) -> Result<(), S::Error> {
    match value {
        Some(value) => out.serialize_field(name, &value),
        None => out.skip_field(name),
    }
}

/// The result of a write.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "UpdateResult")]
pub(super) struct UpdateOut {
    operation_id: u64,
    status: StatusOut,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "UpdateStatus")]
#[serde(rename_all = "snake_case")]
enum StatusOut {
    Completed,
    Acknowledged,
    WaitTimeout,
}

impl From<WriteAck> for UpdateOut {
    fn from(ack: WriteAck) -> UpdateOut {
        let status = match ack.status {
            WriteStatus::Completed => StatusOut::Completed,
            WriteStatus::Acknowledged => StatusOut::Acknowledged,
            WriteStatus::WaitTimeout => StatusOut::WaitTimeout,
        };
        UpdateOut { operation_id: ack.operation_id, status }
    }
}
