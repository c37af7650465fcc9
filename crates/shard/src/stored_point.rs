//! A point that is copied from a shard to a log or a file. Its payload stays text, because a parsed one takes up to sixty times the memory.

use quiver_model::payload::{PayloadJson, ResultPayload};
use quiver_model::{NamedVectors, Point, PointId, Record, Vector};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::lazy_payload::LazyPayload;

/// It has the same binary encoding as a [`Point`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StoredPoint {
    pub id: PointId,
    pub vectors: NamedVectors,
    #[serde(serialize_with = "as_bytes", deserialize_with = "checked")]
    pub(crate) payload: Vec<u8>,
}

impl StoredPoint {
    pub(crate) fn new(id: PointId, vectors: NamedVectors, payload: Option<&PayloadJson>) -> StoredPoint {
        StoredPoint { id, vectors, payload: payload.map_or(&b"{}"[..], PayloadJson::as_bytes).to_vec() }
    }

    /// Returns the size of its payload as JSON.
    pub fn payload_len(&self) -> usize {
        self.payload.len()
    }

    /// Returns about how many bytes it takes in a command.
    pub fn bytes(&self) -> usize {
        const ID_BYTES: usize = 32;
        let vectors = self.vectors.values().map(|vector| match vector {
            Vector::Dense(values) => values.len() * 4,
            Vector::Sparse(sparse) => sparse.len() * 8,
            Vector::Multi(multi) => multi.values().len() * 4,
            Vector::Pending(_) => 0,
        });
        ID_BYTES + self.id.as_text().map_or(0, str::len) + vectors.sum::<usize>() + self.payload.len()
    }
}

impl From<Point> for StoredPoint {
    fn from(Point { id, vectors, payload }: Point) -> StoredPoint {
        StoredPoint { id, vectors, payload: payload.to_json() }
    }
}

/// The record should have been read with its whole payload and all its vectors.
impl From<Record> for StoredPoint {
    fn from(Record { id, payload, vectors, .. }: Record) -> StoredPoint {
        let vectors = vectors.unwrap_or_default();
        match payload.unwrap_or_default() {
            ResultPayload::Parsed(payload) => Point { id, vectors, payload }.into(),
            ResultPayload::Text(json) => StoredPoint::new(id, vectors, Some(&json)),
        }
    }
}

fn as_bytes<S: Serializer>(payload: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(payload)
}

fn checked<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
    Ok(LazyPayload::deserialize(deserializer)?.0.into_owned())
}
