//! A point and what reads return of it.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::collection::ShardKey;
use super::highlight::Highlight;
use super::ids::{PointId, PointVersion};
use super::payload::{Payload, ResultPayload};
use super::query::OrderValue;
use super::vector::{NamedVectors, Vector};

/// The unit users write: id, vectors, payload.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Point {
    pub id: PointId,
    pub vectors: NamedVectors,
    pub payload: Payload,
}

/// A point as a read returns it: only what the selectors asked for.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Record {
    pub id: PointId,
    /// `None` when the selector asked for no payload.
    pub payload: Option<ResultPayload>,
    /// `None` when the selector asked for no vectors.
    pub vectors: Option<NamedVectors>,
    /// The value it was ordered by, with `order_by`.
    pub order_value: Option<OrderValue>,
    /// Of the shard that holds it, in a collection with custom sharding.
    pub shard_key: Option<ShardKey>,
    /// If it was asked for. Other nodes do not send it.
    #[serde(skip)]
    pub version: Option<PointVersion>,
    /// Its collection, in a read of several.
    #[serde(skip)]
    pub collection: Option<Arc<str>>,
}

/// Members that a node of a `BTreeMap` has room for, also if it holds fewer.
const NODE_MEMBERS: usize = 11;

impl Record {
    /// About how much memory its payload and vectors take, and the text of its id.
    pub fn memory_bytes(&self) -> usize {
        let payload = self.payload.as_ref().map_or(0, ResultPayload::memory_bytes);
        self.id.as_text().map_or(0, str::len) + payload + self.vectors.as_ref().map_or(0, vectors_bytes)
    }
}

/// About how much memory a payload takes.
pub fn payload_bytes(payload: &Payload) -> usize {
    object_bytes(&payload.0)
}

/// About how much memory the vectors of a point take.
pub fn vectors_bytes(vectors: &NamedVectors) -> usize {
    map_bytes::<Vector>(vectors.len()) + vectors.values().map(vector_bytes).sum::<usize>()
}

/// Without what its members point to.
fn map_bytes<T>(len: usize) -> usize {
    len.next_multiple_of(NODE_MEMBERS) * size_of::<(String, T)>()
}

fn object_bytes(members: &Map<String, Value>) -> usize {
    let pointed_to = members.iter().map(|(name, value)| name.len() + value_bytes(value));
    map_bytes::<Value>(members.len()) + pointed_to.sum::<usize>()
}

/// Returns the memory that a value points to. The recursion is bounded by the parser's depth limit.
pub fn value_bytes(value: &Value) -> usize {
    match value {
        Value::String(text) => text.len(),
        Value::Array(items) => items.iter().map(|item| size_of::<Value>() + value_bytes(item)).sum(),
        Value::Object(members) => object_bytes(members),
        Value::Null | Value::Bool(_) | Value::Number(_) => 0,
    }
}

fn vector_bytes(vector: &Vector) -> usize {
    match vector {
        Vector::Dense(values) => size_of_val(values.as_slice()),
        Vector::Sparse(sparse) => size_of_val(sparse.indices()) + size_of_val(sparse.values()),
        Vector::Multi(rows) => size_of_val(rows.values()),
        Vector::Pending(_) => 0,
    }
}

/// A search hit as the wire shows it.
#[derive(Clone, Debug, PartialEq)]
pub struct ScoredPoint {
    pub id: PointId,
    pub version: PointVersion,
    /// The score that clients are shown, not the internal distance.
    pub score: f32,
    pub payload: Option<ResultPayload>,
    pub vectors: Option<NamedVectors>,
    /// The value it was ordered by, with `order_by`.
    pub order_value: Option<OrderValue>,
    /// Of the shard that holds it, in a collection with custom sharding.
    pub shard_key: Option<ShardKey>,
    /// Its collection, in a read of several.
    pub collection: Option<Arc<str>>,
    /// Empty unless the query asked for it.
    pub prefetch: PrefetchResults,
    /// Present if the query asked for it, and the point has a text in that field.
    pub highlight: Option<Box<Highlight>>,
}

/// One entry for each prefetch of a level, in their order. `None`: that prefetch did not find the point.
pub type PrefetchResults = Vec<Option<PrefetchResult>>;

/// A point as a prefetch found it.
#[derive(Clone, Debug, PartialEq)]
pub struct PrefetchResult {
    /// `None`: the prefetch has no scores, because it ranks by id, by a field or by chance.
    pub score: Option<f32>,
    /// Empty if the prefetch has no prefetches of its own.
    pub prefetch: PrefetchResults,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_memory_of_a_record_is_that_of_its_payload_and_vectors() {
        let record = |payload: Option<Value>, vector: Option<Vector>| Record {
            id: PointId::Num(1),
            payload: payload.map(|payload| Payload(payload.as_object().unwrap().clone()).into()),
            vectors: vector.map(|vector| NamedVectors::from([(String::new(), vector)])),
            order_value: None,
            shard_key: None,
            collection: None,
            version: None,
        };
        assert_eq!(record(None, None).memory_bytes(), 0);
        let text = "x".repeat(10_000);
        for (record, least) in [
            (record(Some(json!({"a": text})), None), 10_000),
            (record(Some(json!({"a": [{"b": [text, text]}, 1]})), None), 20_000),
            (record(None, Some(Vector::Dense(vec![0.0; 2_500]))), 10_000),
            (record(Some(json!({"a": text})), Some(Vector::Dense(vec![0.0; 2_500]))), 20_000),
        ] {
            let bytes = record.memory_bytes();
            assert!((least..least + 2_000).contains(&bytes), "{bytes} instead of {least}");
        }
    }
}
