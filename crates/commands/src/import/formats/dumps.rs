//! Turns the records of Elasticsearch and Pinecone into plain rows, and brings nested columns to the top.

use serde_json::{Map, Value};

use crate::import::Flags;
use crate::import::draft::ID_IN_DUMP;
use crate::import::flags::VECTOR_COLUMNS;
use crate::nested;

const PINECONE_FIELDS: [&str; 8] =
    ["id", "values", "sparse_values", "sparseValues", "metadata", "blob", "namespace", "score"];
/// A shorter list of numbers is taken for a vector only because of its name. It may be a location or a price history.
const UNNAMED_DIMENSIONS_MIN: usize = 16;

/// Unwraps the rows of one file.
#[derive(Default)]
pub(super) struct Dump {
    /// Whether the first document with vectors had several, so that they keep their names.
    has_named_vectors: Option<bool>,
}

impl Dump {
    pub(super) fn row(&mut self, mut row: Map<String, Value>, flags: &Flags) -> Map<String, Value> {
        let is_in_wrapper = |path: &String| matches!(path.split('.').next(), Some("_source" | "metadata" | "blob"));
        // Flags that name the wrapping fields describe the record as it is.
        let keeps_wrapper = flags.text.iter().chain(&flags.vector).any(is_in_wrapper)
            || (flags.text.is_empty() && flags.vector.as_deref() == Some("values"));
        if !keeps_wrapper && row.get("_source").is_some_and(Value::is_object) {
            row = self.elasticsearch(row, flags);
        } else if !keeps_wrapper && is_pinecone(&row) {
            row = pinecone(row, flags);
        }
        for path in flags.text.iter().chain(&flags.vector).filter(|path| path.contains('.')) {
            let value = nested::take(&mut row, path);
            row.extend(value.map(|value| (path.clone(), value)));
        }
        for path in flags.id.iter().chain(&flags.heading).filter(|path| path.contains('.')) {
            let value = nested::find(&row, path).map(|(_, value)| value.clone());
            row.extend(value.map(|value| (path.clone(), value)));
        }
        row
    }

    fn elasticsearch(&mut self, mut hit: Map<String, Value>, flags: &Flags) -> Map<String, Value> {
        let Some(Value::Object(mut row)) = hit.remove("_source") else { return hit };
        row.extend(["_id", "_index"].into_iter().filter_map(|key| hit.remove_entry(key)));
        let mut paths = Vec::new();
        if flags.vector.is_none() {
            find_vectors("", &row, &mut paths);
        }
        let mut vectors: Map<_, _> =
            paths.into_iter().filter_map(|path| nested::take(&mut row, &path).map(|vector| (path, vector))).collect();
        if !vectors.is_empty() {
            let is_named = *self.has_named_vectors.get_or_insert(vectors.len() > 1) || vectors.len() > 1;
            let bare = vectors.values_mut().next().filter(|_| !is_named).map(Value::take);
            row.insert(VECTOR_COLUMNS[0].to_owned(), bare.unwrap_or(vectors.into()));
        }
        // A document without a vector has no need of its ID, and is divided into passages.
        if flags.vector.is_some() || row.contains_key(VECTOR_COLUMNS[0]) {
            row.extend(row.get("_id").cloned().map(|id| (ID_IN_DUMP.to_owned(), id)));
        }
        row
    }
}

fn find_vectors(prefix: &str, object: &Map<String, Value>, paths: &mut Vec<String>) {
    for (key, value) in object {
        let (path, name) = (format!("{prefix}{key}"), key.to_lowercase());
        match value {
            Value::Object(inner) => find_vectors(&format!("{path}."), inner, paths),
            Value::Array(items) if items.len() > 1 && items.iter().all(Value::is_number) => {
                let is_named =
                    ["vec", "embedding", "predicted_value"].iter().any(|word| name.contains(word)) || name == "emb";
                paths.extend(
                    (is_named || (items.len() >= UNNAMED_DIMENSIONS_MIN && items.iter().any(Value::is_f64)))
                        .then_some(path),
                );
            }
            _ => {}
        }
    }
}

fn is_pinecone(row: &Map<String, Value>) -> bool {
    let is_vector = |values: &Value| values.get(0).is_some_and(Value::is_number) || values.get("indices").is_some();
    row.contains_key("id")
        && row.keys().all(|key| PINECONE_FIELDS.contains(&key.as_str()))
        && PINECONE_FIELDS[1..4].iter().any(|key| row.get(*key).is_some_and(is_vector))
}

fn pinecone(mut record: Map<String, Value>, flags: &Flags) -> Map<String, Value> {
    let mut row = Map::new();
    for wrapper in ["blob", "metadata"] {
        // Parquet files have these as JSON texts.
        let value = record.remove(wrapper).unwrap_or_default();
        match value.as_str().and_then(|text| quiver_json::from_str(text).ok()).unwrap_or(value) {
            Value::Object(fields) => row.extend(fields),
            other => row.extend((!other.is_null()).then(|| (wrapper.to_owned(), other))),
        }
    }
    let mut take = |key| record.remove(key).filter(|value| value.get("indices").unwrap_or(value).get(0).is_some());
    let vector = match (take("values"), take("sparse_values").or(take("sparseValues"))) {
        (Some(dense), Some(sparse)) => Map::from_iter([(String::new(), dense), ("sparse".to_owned(), sparse)]).into(),
        (dense, sparse) => dense.or(sparse).unwrap_or_default(),
    };
    row.insert(flags.vector.clone().filter(|name| name == "values").unwrap_or(VECTOR_COLUMNS[0].to_owned()), vector);
    row.insert(ID_IN_DUMP.to_owned(), record["id"].clone());
    for (key, value) in record.into_iter().filter(|(key, _)| key != "score") {
        row.entry(key).or_insert(value);
    }
    row
}
