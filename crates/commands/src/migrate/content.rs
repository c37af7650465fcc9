//! What a point holds, apart from how its JSON is spelt: to compare two points, and for digests.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;
use sha2::{Digest, Sha256};

use super::source::{Point, Schema, dense_vectors};
use crate::Failure;

/// Compares the points of one collection.
///
/// A server scales vectors under Cosine to length 1, and each rounds in its own way. So these have no part in a
/// digest, and their directions are compared number by number.
pub(super) struct Comparison {
    /// By how much a number may differ, for each vector under Cosine.
    tolerances: BTreeMap<String, f64>,
    /// Whether to ignore `_written_at`, which a target with a TTL of its own overwrites.
    pub(super) ignores_ages: bool,
}

#[derive(Deserialize)]
struct Sparse {
    indices: Vec<u32>,
    values: Vec<f32>,
}

type Vectors<'a> = BTreeMap<String, &'a RawValue>;

impl Comparison {
    pub(super) fn new(schema: &Schema) -> Comparison {
        let tolerance = |vector: &Value| if vector["datatype"] == "float16" { 2e-3 } else { 1e-6 };
        let cosine = dense_vectors(&schema.settings).into_iter().filter(|(_, vector)| vector["distance"] == "Cosine");
        Comparison {
            tolerances: cosine.map(|(name, vector)| (name.to_owned(), tolerance(vector))).collect(),
            ignores_ages: false,
        }
    }

    pub(super) fn same(&self, a: &Point, b: &Point) -> Result<bool, Failure> {
        let same = || {
            let (of_a, of_b) = (vectors(a)?, vectors(b)?);
            let mut same = of_a.keys().eq(of_b.keys());
            same &= a.payload.get() == b.payload.get() || self.payload(a)? == self.payload(b)?;
            for ((name, a), b) in of_a.iter().zip(of_b.values()).filter(|((_, a), b)| a.get() != b.get()) {
                same &= match self.tolerances.get(name) {
                    Some(tolerance) => same_directions(&rows(a)?, &rows(b)?, *tolerance),
                    None => bytes(a)? == bytes(b)?,
                };
            }
            Ok(same)
        };
        same().map_err(|error| unreadable(a, &error))
    }

    fn payload(&self, point: &Point) -> serde_json::Result<Value> {
        let mut payload = quiver_json::from_str(point.payload.get())?;
        if let Some(fields) = payload.as_object_mut().filter(|_| self.ignores_ages) {
            fields.remove("_written_at");
        }
        payload.sort_all_objects();
        Ok(payload)
    }

    /// The digest of a collection is the sum of these, so that it does not depend on the order.
    pub(super) fn digest(&self, point: &Point) -> Result<u64, Failure> {
        let digest = || {
            let vectors = vectors(point)?;
            let names: Vec<_> = vectors.keys().collect();
            let mut hash = Sha256::new_with_prefix(serde_json::to_vec(&(&point.id, self.payload(point)?, names))?);
            for (_, vector) in vectors.iter().filter(|(name, _)| !self.tolerances.contains_key(*name)) {
                hash.update(bytes(vector)?);
            }
            Ok(hash.finalize().first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes)))
        };
        digest().map_err(|error| unreadable(point, &error))
    }
}

fn unreadable(point: &Point, error: &serde_json::Error) -> Failure {
    Failure::Refused(format!("point {} cannot be read: {error}", point.id))
}

fn vectors(point: &Point) -> serde_json::Result<Vectors<'_>> {
    match point.vector.get().starts_with('[') {
        true => Ok(Vectors::from([(String::new(), &*point.vector)])),
        false => serde_json::from_str(point.vector.get()),
    }
}

/// Of a multivector, or the one of a dense vector.
fn rows(vector: &RawValue) -> serde_json::Result<Vec<Vec<f32>>> {
    match vector.get().strip_prefix('[').is_some_and(|inside| inside.trim_start().starts_with('[')) {
        true => serde_json::from_str(vector.get()),
        false => Ok(vec![serde_json::from_str(vector.get())?]),
    }
}

/// The numbers of any kind of vector, after their count.
fn bytes(vector: &RawValue) -> serde_json::Result<Vec<u8>> {
    let words: Vec<u32> = if vector.get().starts_with('{') {
        let Sparse { indices, values } = serde_json::from_str(vector.get())?;
        let sorted: BTreeMap<u32, f32> = indices.into_iter().zip(values).collect();
        sorted.into_iter().flat_map(|(index, value)| [index, value.to_bits()]).collect()
    } else {
        // Adding 0 makes 0 of -0.
        rows(vector)?.concat().into_iter().map(|number| (number + 0.0).to_bits()).collect()
    };
    Ok([words.len() as u32].into_iter().chain(words).flat_map(u32::to_le_bytes).collect())
}

fn same_directions(a: &[Vec<f32>], b: &[Vec<f32>], tolerance: f64) -> bool {
    fn unit(row: &[f32]) -> impl Iterator<Item = f64> {
        let length = row.iter().map(|number| f64::from(*number).powi(2)).sum::<f64>().sqrt().max(f64::MIN_POSITIVE);
        row.iter().map(move |number| f64::from(*number) / length)
    }
    let same = |(a, b): (&Vec<f32>, &Vec<f32>)| {
        a.len() == b.len() && unit(a).zip(unit(b)).all(|(a, b)| (a - b).abs() <= tolerance)
    };
    a.len() == b.len() && a.iter().zip(b).all(same)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn point(vector: &str, payload: &str) -> Point {
        serde_json::from_str(&format!(r#"{{"id": 1, "vector": {vector}, "payload": {payload}}}"#)).unwrap()
    }

    fn comparison() -> Comparison {
        let vectors = json!({ "": { "size": 2, "distance": "Dot" }, "c": { "size": 2, "distance": "Cosine" } });
        Comparison::new(&Schema { settings: json!({ "vectors": vectors }), ..Schema::default() })
    }

    #[test]
    fn other_spellings_are_the_same_point_with_the_same_digest() {
        for (a, b) in [
            (point("[1, -0.0]", "null"), point(r#"{"": [1.0, 0]}"#, "{}")),
            (point("null", r#"{"a": 1, "b": 1.50}"#), point("{}", r#"{"b":1.5,"a":1}"#)),
            (point(r#"{"c": [3, 4]}"#, "{}"), point(r#"{"c": [0.6, 0.8000001]}"#, "{}")),
            (point("[ [1, 2], [3, 4]]", "{}"), point("[[1,2],[3,4]]", "{}")),
            (
                point(r#"{"s": {"indices": [7, 2], "values": [1, 2]}}"#, "{}"),
                point(r#"{"s": {"values": [2, 1], "indices": [2, 7]}}"#, "{}"),
            ),
        ] {
            assert!(comparison().same(&a, &b).unwrap(), "{}", a.vector);
            assert_eq!(comparison().digest(&a).unwrap(), comparison().digest(&b).unwrap());
        }
    }

    #[test]
    fn any_change_is_a_difference() {
        for (a, b) in [
            (point("[1, 2]", "{}"), point("[1, 2.0000002]", "{}")),
            (point("[1, 2]", "{}"), point("[2, 4]", "{}")),
            (point("[1, 2]", "{}"), point(r#"{"": [1, 2], "c": [1, 0]}"#, "{}")),
            (point("[1, 2]", r#"{"a": 1}"#), point("[1, 2]", r#"{"a": "1"}"#)),
            (
                point(r#"{"s": {"indices": [7, 2], "values": [1, 2]}}"#, "{}"),
                point(r#"{"s": {"indices": [2, 7], "values": [1, 2]}}"#, "{}"),
            ),
        ] {
            assert!(!comparison().same(&a, &b).unwrap(), "{}", b.vector);
            assert_ne!(comparison().digest(&a).unwrap(), comparison().digest(&b).unwrap());
        }
        assert!(!comparison().same(&point(r#"{"c": [3, 4]}"#, "{}"), &point(r#"{"c": [3, 4.001]}"#, "{}")).unwrap());
    }
}
