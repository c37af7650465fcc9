//! The tools of the MCP server. The doc comments of their arguments are what a language model reads.

use std::collections::BTreeMap;

use axum::http::{Method, StatusCode};
use schemars::JsonSchema;
use schemars::generate::SchemaSettings;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use uuid::Uuid;

use super::{Api, Refusal};

pub(super) const INSTRUCTIONS: &str = "Quiver stores passages of text in collections, and finds them by their meaning and \
    their words. Call list_collections to learn what there is, then search. Cite a passage by its source.";

/// More would fill a language model's context.
const COLLECTIONS_MAX: usize = 50;
const HITS_MAX: usize = 50;
/// What a reranker chooses from, unless more hits are wanted.
const CANDIDATES_MIN: usize = 20;

/// Lists the collections, with their number of entries, whether they can be searched by text, and their indexed fields.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ListCollections {
    /// Only collections whose name contains this.
    #[serde(default)]
    containing: String,
}

/// Finds the passages of a collection that best answer a question, the best first. Each comes with its id, and a payload
/// with its text and source.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Search {
    /// The name of a collection. To search several, join their names by `|`.
    collection: String,
    /// A question or description in plain words. Names and exact terms help.
    query: String,
    /// How many passages to return.
    #[serde(default = "five")]
    #[schemars(range(min = 1, max = HITS_MAX))]
    limit: usize,
    /// Only passages whose fields have exactly these values, such as {"source": "intro.md"}.
    #[serde(default)]
    fields: BTreeMap<String, Value>,
}

fn five() -> usize {
    5
}

/// Reads entries of a collection by their ids, as search and store return them. Unknown ids are left out.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Fetch {
    /// The name of a collection.
    collection: String,
    /// Texts or integers.
    ids: Vec<Value>,
}

/// Stores a text so that search finds it, and returns its id. Creates the collection if there is none. Store one fact or
/// paragraph at a time: only the beginning of a long text is found by its meaning.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Store {
    /// The name of a collection.
    collection: String,
    /// What to store.
    text: String,
    /// Any text, or an integer. An entry that has this id is replaced. Without one a new id is made.
    id: Option<Value>,
    /// Further fields to keep with the text, such as {"source": "meeting of 3 May"}.
    #[serde(default)]
    fields: Map<String, Value>,
}

pub(super) fn described() -> [Value; 4] {
    fn tool<T: JsonSchema>(name: &str, is_read_only: bool) -> Value {
        let mut schema = SchemaSettings::draft2020_12().into_generator().into_root_schema_for::<T>();
        schema.remove("title");
        let (description, annotations) = (schema.remove("description"), json!({"readOnlyHint": is_read_only}));
        json!({"name": name, "description": description, "inputSchema": schema, "annotations": annotations})
    }
    [
        tool::<ListCollections>("list_collections", true),
        tool::<Search>("search", true),
        tool::<Fetch>("fetch", true),
        tool::<Store>("store", false),
    ]
}

/// `None`: there is no such tool.
pub(super) async fn call(api: &Api, name: &str, arguments: Value) -> Option<Result<Value, Refusal>> {
    Some(match name {
        "list_collections" => list_collections(api, arguments).await,
        "search" => search(api, arguments).await,
        "fetch" => fetch(api, arguments).await,
        "store" => store(api, arguments).await,
        _ => return None,
    })
}

async fn list_collections(api: &Api, arguments: Value) -> Result<Value, Refusal> {
    let ListCollections { containing } = parsed(arguments)?;
    let all = api.call(Method::GET, "/collections", Value::Null).await?;
    let names = all["collections"].as_array().into_iter().flatten().filter_map(|one| one["name"].as_str());
    let names: Vec<&str> = names.filter(|name| name.contains(&containing)).collect();
    let mut collections = Vec::new();
    for name in names.iter().take(COLLECTIONS_MAX) {
        // It may have been deleted since, or the caller may have only some of its points.
        let info = api.call(Method::GET, &path(name, ""), Value::Null).await.ok();
        let mut shown = json!({"name": name});
        if let Some(info) = info {
            let fields = info["payload_schema"].as_object().into_iter().flat_map(Map::keys);
            shown["entries"] = info["points_count"].clone();
            shown["searchable_by_text"] = info["config"]["metadata"]["inference_models"].is_object().into();
            shown["indexed_fields"] = fields.cloned().collect();
        }
        collections.push(shown);
    }
    Ok(json!({"collections": collections, "not_shown": names.len().saturating_sub(COLLECTIONS_MAX)}))
}

async fn search(api: &Api, arguments: Value) -> Result<Value, Refusal> {
    let Search { collection, query, limit, fields } = parsed(arguments)?;
    let (limit, by_text) = (limit.min(HITS_MAX), json!({"text": query, "model": ""}));
    let must: Vec<Value> = fields.iter().map(|(key, value)| json!({"key": key, "match": {"value": value}})).collect();
    let mut body = json!({"query": by_text, "filter": {"must": must}, "limit": limit, "with_payload": true});
    if let Some(reranker) = first_model(api, "reranker").await? {
        body["prefetch"] = json!({"query": by_text, "limit": limit.max(CANDIDATES_MIN)});
        body["query"]["model"] = reranker["name"].clone();
    }
    let found = api.call(Method::POST, &path(&collection, "/points/query"), body).await?;
    Ok(json!({"passages": entries(&found["points"])}))
}

async fn fetch(api: &Api, arguments: Value) -> Result<Value, Refusal> {
    let Fetch { collection, ids } = parsed(arguments)?;
    let found =
        api.call(Method::POST, &path(&collection, "/points"), json!({"ids": ids, "with_payload": true})).await?;
    Ok(json!({"passages": entries(&found)}))
}

async fn store(api: &Api, arguments: Value) -> Result<Value, Refusal> {
    let Store { collection, text, id, mut fields } = parsed(arguments)?;
    let id = id.unwrap_or_else(|| Uuid::new_v4().to_string().into());
    fields.insert("text".to_owned(), text.as_str().into());
    let (points, body) =
        (path(&collection, "/points?wait=true"), json!({"points": [{"id": id, "vector": text, "payload": fields}]}));
    match api.call(Method::PUT, &points, body.clone()).await {
        Err(refusal) if refusal.status == StatusCode::NOT_FOUND => {
            match api.call(Method::PUT, &path(&collection, ""), text_collection(api).await?).await {
                // With a conflict another call has made it.
                Err(refusal) if refusal.status != StatusCode::CONFLICT => return Err(refusal),
                _ => api.call(Method::PUT, &points, body).await?,
            }
        }
        stored => stored?,
    };
    Ok(json!({"id": id}))
}

/// The settings that `quiver import` gives a collection of texts, too.
async fn text_collection(api: &Api) -> Result<Value, Refusal> {
    let mut settings = json!({
        "vectors": {},
        "sparse_vectors": {"words": {"modifier": "idf"}},
        "metadata": {"inference_models": {"words": "qdrant/bm25"}},
    });
    if let Some(model) = first_model(api, "text").await? {
        settings["vectors"]["dense"] = json!({"size": model["size"], "distance": "Cosine"});
        settings["metadata"]["inference_models"]["dense"] = model["name"].clone();
    }
    Ok(settings)
}

async fn first_model(api: &Api, kind: &str) -> Result<Option<Value>, Refusal> {
    let all = api.call(Method::GET, "/models", Value::Null).await?;
    Ok(all["models"].as_array().into_iter().flatten().find(|model| model["kind"] == kind).cloned())
}

/// Points with what a reader needs of them.
fn entries(points: &Value) -> Vec<Map<String, Value>> {
    let entry = |point: &Value| {
        let member = |name: &str| Some((name.to_owned(), point.get(name)?.clone()));
        ["id", "collection", "score", "payload"].into_iter().filter_map(member).collect()
    };
    points.as_array().into_iter().flatten().map(entry).collect()
}

fn parsed<T: DeserializeOwned>(arguments: Value) -> Result<T, Refusal> {
    serde_json::from_value(arguments).map_err(|error| Refusal::because(format!("invalid arguments: {error}")))
}

/// The name is one segment of the path, whatever is in it.
fn path(collection: &str, rest: &str) -> String {
    let escaped: String = collection.bytes().map(|byte| format!("%{byte:02X}")).collect();
    // An empty segment would be dropped, and another operation be called.
    format!("/collections/{}{rest}", if escaped.is_empty() { "%00" } else { &escaped })
}
