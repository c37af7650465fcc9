//! Compares the results of some searches in the source and in its copy. Equal points do not show that both rank them alike.

use serde_json::{Value, json};

use super::source::{Schema, Source, dense_vectors};
use crate::Failure;
use crate::points::Points;

/// The number of stored points whose vectors are the queries. Each search scans the whole collection on both sides.
const QUERIES: usize = 3;
const HITS: usize = 10;
/// Scores may differ by this share of the largest one, which covers rounding with 16-bit floats.
const TOLERANCE: f64 = 0.01;

/// An exact search for a dense vector.
pub(super) struct Search<'a> {
    pub(super) using: &'a str,
    pub(super) vector: &'a Value,
    pub(super) limit: usize,
    shard_key: Option<&'a Value>,
}

impl Search<'_> {
    /// Returns the scores that a Qdrant-compatible server finds. A slow scan is not repeated.
    pub(super) fn run(&self, Points { client, collection }: Points) -> Result<Vec<f64>, Failure> {
        let body = json!({ "query": self.vector, "using": self.using, "limit": self.limit, "shard_key": self.shard_key, "params": { "exact": true } });
        let found: Value =
            client.answer(client.http.post(client.at_collection(collection, "points/query")).json(&body))?;
        Ok(found["points"].as_array().into_iter().flatten().filter_map(|hit| hit["score"].as_f64()).collect())
    }
}

pub(super) enum Verdict {
    /// This many searches agree. There are none if the source is a file, or has no dense vectors.
    Same(usize),
    Different(String),
}

/// Compares scores and not IDs, because the two sides may order equally near points differently.
pub(super) fn compare(
    source: &mut dyn Source,
    schema: &Schema,
    target: Points,
    shard_key: Option<&Value>,
) -> Result<Verdict, Failure> {
    let (limit, mut count) = (schema.batch().min(HITS), 0);
    for (using, settings) in dense_vectors(&schema.settings) {
        let filter = json!({ "must": [{ "has_vector": using }] });
        let first = json!({ "limit": QUERIES.min(limit), "filter": filter, "shard_key": shard_key, "with_vector": true, "with_payload": false });
        for point in target.post::<Value>("points/scroll", &first)?["points"].as_array().into_iter().flatten() {
            // A vector that is too short to be normalized has no direction to compare.
            let has_direction = |vector: &&Value| settings["distance"] != "Cosine" || !is_tiny(vector);
            let Some(vector) = stored_vector(point, using).filter(has_direction) else { continue };
            let search = Search { using, vector, limit, shard_key };
            let Some(theirs) = source.search(&search)? else { return Ok(Verdict::Same(0)) };
            let ours = search.run(target)?;
            let error_max = TOLERANCE * theirs.iter().fold(TOLERANCE, |largest, score| score.abs().max(largest));
            if ours.len() != theirs.len() || ours.iter().zip(&theirs).any(|(a, b)| (a - b).abs() > error_max) {
                let id = &point["id"];
                return Ok(Verdict::Different(format!(
                    "a search with the vector of {id} has the scores {theirs:.3?} in the source, but {ours:.3?} in the copy"
                )));
            }
            count += 1;
        }
    }
    Ok(Verdict::Same(count))
}

fn stored_vector<'a>(point: &'a Value, name: &str) -> Option<&'a Value> {
    let vectors = &point["vector"];
    if vectors.is_array() { name.is_empty().then_some(vectors) } else { vectors.get(name) }
}

fn is_tiny(vector: &Value) -> bool {
    vector.as_array().into_iter().flatten().all(|number| number.as_f64().is_some_and(|number| number.abs() < 1e-3))
}
