//! Recognizes stored vectors that a model has computed elsewhere, so that they need not be computed again.

use serde::Deserialize;
use serde_json::{Value, json};

use super::texts::{Sample, Texts};
use crate::Failure;
use crate::points::{PointId, Points, Record};

const COMPARED_POINTS: usize = 32;
/// How far a vector may be from the one that the server computes, relative to its length. This allows for 8-bit weights.
const ERROR_MAX: f64 = 0.15;

/// Searches for random points by their own texts, and returns whether each has the score of an equal vector.
pub(super) fn is_of_model(
    points: Points,
    (vector, distance): (&str, &str),
    model: &str,
    (texts, sample): (&Texts, &Sample),
) -> Result<bool, Failure> {
    let request = json!({ "query": { "sample": "random" }, "limit": COMPARED_POINTS, "shard_key": sample.shard_key });
    let random: Value = match points.post("points/query", &request) {
        Err(Failure::Refused(_)) => return Ok(false),
        found => found?,
    };
    let random =
        random["points"].as_array().into_iter().flatten().filter_map(|point| PointId::deserialize(&point["id"]).ok());
    let random: Vec<PointId> = random.collect();
    let ids: Vec<_> = random.iter().collect();
    let mut is_confirmed = false;
    for point in points.retrieve::<Record>(sample.shard_key.as_ref(), &ids, true)? {
        let stored = point.vector.get(vector).unwrap_or(&point.vector).as_array();
        let (Some(stored), Some(text)) = (stored, texts.input(&point, false)) else { continue };
        let filter = json!({ "must": [{ "has_id": [point.id] }] });
        let query = json!({ "query": { "text": text, "model": model }, "using": vector, "filter": filter, "shard_key": sample.shard_key });
        let found: Value = match points.post("points/query", &query) {
            // Strict mode may not allow this search.
            Err(Failure::Refused(_)) => return Ok(false),
            found => found?,
        };
        let sum = |power| stored.iter().filter_map(Value::as_f64).map(|value| value.abs().powi(power)).sum::<f64>();
        let error = found["points"][0]["score"].as_f64().map(|score| match distance {
            "Euclid" => score / sum(2).sqrt(),
            "Manhattan" => score / sum(1),
            _ => (2.0 * (1.0 - score / sum(2)).abs()).sqrt(),
        });
        if !error.is_some_and(|error| error <= ERROR_MAX) {
            return Ok(false);
        }
        is_confirmed = true;
    }
    Ok(is_confirmed)
}
