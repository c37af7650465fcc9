//! What every source gives: the description of a collection, and its points.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};

use super::searches::Search;
use crate::Failure;
use crate::points::PointId;
use crate::transfer::parts::Part;
use crate::transfer::reader::Total;
pub(super) use crate::transfer::schema::Schema;

/// The numbers of dense vectors in a batch, and its greatest number of points.
const BATCH_NUMBERS: u64 = 400_000;
const BATCH_POINTS: u64 = 2000;
/// The rows that a multivector is expected to have.
const MULTIVECTOR_ROWS: u64 = 200;

/// Takes the points of a source, one by one.
pub(super) type Sink<'a> = &'a mut dyn FnMut(Point) -> Result<(), Failure>;

/// A collection, a table or an index. It may change between two calls.
pub(super) trait Source: Send {
    /// Its name, which the copy gets by default.
    fn name(&self) -> &str;

    /// Where it is, without a password. An unfinished copy is recognised by this.
    fn origin(&self) -> String;

    fn schema(&mut self) -> Result<Schema, Failure>;

    /// Reads one part of the last schema. A source that reads in pages asks for `batch` points at once.
    fn read(&mut self, part: &Part, batch: usize, sink: Sink) -> Result<(), Failure>;

    /// Follows the last part. A source that reads in pages checks their total, and may have a note for the user.
    fn finish(&mut self) -> Result<(Total, Option<String>), Failure> {
        Ok((Total::Equal, None))
    }

    /// Returns the scores of the nearest points as the protocol defines them, or `None` if the source cannot search.
    fn search(&mut self, _search: &Search) -> Result<Option<Vec<f64>>, Failure> {
        Ok(None)
    }
}

impl Schema {
    /// Of points with one dense vector.
    pub(super) fn dense(size: usize, distance: Distance, points: u64) -> Schema {
        Schema { settings: json!({ "vectors": { "size": size, "distance": distance } }), points, ..Schema::default() }
    }

    /// A number of points that makes requests of a few megabytes, and that strict mode allows.
    pub(super) fn batch(&self) -> usize {
        let numbers = |vector: &Value| {
            let rows = if vector["multivector_config"].is_object() { MULTIVECTOR_ROWS } else { 1 };
            vector["size"].as_u64().unwrap_or(0).saturating_mul(rows)
        };
        let numbers = dense_vectors(&self.settings).into_values().map(numbers).fold(1, u64::saturating_add);
        let strict = &self.settings["strict_mode_config"];
        let limits = ["max_query_limit", "upsert_max_batchsize"].map(|limit| strict[limit].as_u64());
        let limits = limits.into_iter().flatten().filter(|_| strict["enabled"] == true);
        limits.fold(BATCH_NUMBERS / numbers, u64::min).clamp(1, BATCH_POINTS) as usize
    }
}

/// The dense vectors of a collection's settings by their names.
pub(super) fn dense_vectors(settings: &Value) -> BTreeMap<&str, &Value> {
    let vectors = &settings["vectors"];
    match vectors["size"].is_number() {
        true => BTreeMap::from([("", vectors)]),
        false => vectors.as_object().into_iter().flatten().map(|(name, vector)| (name.as_str(), vector)).collect(),
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, clap::ValueEnum)]
pub(super) enum Distance {
    Cosine,
    Dot,
    Euclid,
    Manhattan,
}

/// Vectors and payload stay JSON text: most are only passed on, or found to be the same text on both sides.
#[derive(Serialize, Deserialize)]
pub(super) struct Point {
    pub(super) id: PointId,
    #[serde(default = "empty", deserialize_with = "or_empty")]
    pub(super) vector: Box<RawValue>,
    #[serde(default = "empty", deserialize_with = "or_empty")]
    pub(super) payload: Box<RawValue>,
}

impl Point {
    /// With one dense vector, and no payload.
    pub(super) fn dense(id: PointId, vector: &[f32]) -> Result<Point, Failure> {
        if !vector.iter().all(|number| number.is_finite()) {
            return Err(Failure::Refused(format!("the vector of {id} has a number that is not finite")));
        }
        Ok(Point { id, vector: raw(&vector)?, payload: empty() })
    }
}

pub(super) fn raw(value: &impl Serialize) -> Result<Box<RawValue>, Failure> {
    to_raw_value(value).map_err(|error| Failure::Refused(error.to_string()))
}

fn empty() -> Box<RawValue> {
    raw(&json!({})).unwrap_or_default()
}

fn or_empty<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Box<RawValue>, D::Error> {
    Option::deserialize(from).map(|value| value.unwrap_or_else(empty))
}

/// The id as the server shows it: a UUID has one spelling there.
pub(super) fn text_id(text: String) -> PointId {
    PointId::Text(uuid::Uuid::try_parse(&text).map_or(text, |uuid| uuid.to_string()))
}

/// A negative number is no id of a point, but its text is.
pub(super) fn signed_id(number: i64) -> PointId {
    u64::try_from(number).map_or_else(|_| PointId::Text(number.to_string()), PointId::Number)
}
