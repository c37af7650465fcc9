//! The tools of the MCP server.

use axum::http::{Method, StatusCode};
use quiver_model::collection::{NAME_SEPARATOR, NAMES_MAX};
use schemars::JsonSchema;
use serde_json::{Map, Value, json};
use uuid::Uuid;

use super::arguments::{Fetch, ListCollections, Search, Store, parsed, schema};
use super::{Api, Refusal, with_member};

pub(super) const INSTRUCTIONS: &str = "Quiver stores passages of text in collections, and finds them by their meaning and \
    their words. Call list_collections to learn what there is, then search. Cite a passage by its source.";

/// More would fill a language model's context.
const COLLECTIONS_MAX: usize = 50;
const HITS_MAX: usize = 50;
/// What a reranker chooses from, unless more hits are wanted.
const CANDIDATES_MIN: usize = 20;
/// The text indexes of these fields correct the typos of a query.
const FUZZY_FIELDS: [&str; 2] = ["text", "heading"];

pub(super) fn described() -> [Value; 4] {
    fn tool<T: JsonSchema>(name: &str, is_read_only: bool) -> Value {
        let mut schema = schema::<T>();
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
    let condition = |(key, value): (&String, &Value)| {
        let kind = if value.is_array() { "any" } else { "value" };
        json!({"key": key, "match": {kind: value}})
    };
    let must: Vec<Value> = fields.iter().map(condition).collect();
    let mut body =
        json!({"query": by_text, "filter": {"must": must}, "limit": limit, "with_payload": true, "highlight": {}});
    if let Some(reranker) = reranker_for(api, &collection).await? {
        body["prefetch"] = json!({"query": by_text, "limit": limit.max(CANDIDATES_MIN)});
        body["query"]["model"] = reranker["name"].clone();
    }
    let mut found = api.call(Method::POST, &path(&collection, "/points/query"), body).await?;
    Ok(passages(found["points"].take()))
}

/// The first reranker that can read the collections. Those that were trained on MS MARCO know only English.
async fn reranker_for(api: &Api, collections: &str) -> Result<Option<Value>, Refusal> {
    let is_english_only =
        |model: &Value| model["name"].as_str().is_some_and(|name| name.to_lowercase().contains("ms-marco"));
    let mut rerankers = models(api, "reranker").await?;
    if rerankers.first().is_some_and(is_english_only) && !are_english(api, collections).await {
        rerankers.retain(|model| !is_english_only(model));
    }
    Ok(rerankers.into_iter().next())
}

/// Whether the collections name no other language. English is assumed if the caller may not read their settings.
async fn are_english(api: &Api, collections: &str) -> bool {
    for name in collections.splitn(NAMES_MAX, NAME_SEPARATOR) {
        let Ok(info) = api.call(Method::GET, &path(name, ""), Value::Null).await else { continue };
        for options in info["config"]["metadata"]["inference_options"].as_object().into_iter().flat_map(Map::values) {
            let named = &options["language"];
            let languages = named.as_array().map_or(std::slice::from_ref(named), Vec::as_slice);
            if languages.iter().filter_map(Value::as_str).any(|one| !matches!(&*one.to_lowercase(), "english" | "en")) {
                return false;
            }
        }
    }
    true
}

async fn fetch(api: &Api, arguments: Value) -> Result<Value, Refusal> {
    let Fetch { collection, ids } = parsed(arguments)?;
    let found =
        api.call(Method::POST, &path(&collection, "/points"), json!({"ids": ids, "with_payload": true})).await?;
    Ok(passages(found))
}

async fn store(api: &Api, arguments: Value) -> Result<Value, Refusal> {
    let Store { collection, text, id, mut fields } = parsed(arguments)?;
    let id = id.filter(|id| id != "").unwrap_or_else(|| Uuid::new_v4().to_string().into());
    fields.insert("text".to_owned(), text.as_str().into());
    let (points, body) =
        (path(&collection, "/points?wait=true"), json!({"points": [{"id": id, "vector": text, "payload": fields}]}));
    match api.call(Method::PUT, &points, body.clone()).await {
        Err(refusal) if refusal.status == StatusCode::NOT_FOUND => {
            create(api, &collection).await?;
            api.call(Method::PUT, &points, body).await?
        }
        stored => stored?,
    };
    Ok(json!({"id": id}))
}

/// Creates a collection with the settings and indexes that `quiver import` gives to one of English texts.
async fn create(api: &Api, collection: &str) -> Result<(), Refusal> {
    match api.call(Method::PUT, &path(collection, ""), text_collection(api).await?).await {
        // Another call has just created it.
        Err(refusal) if refusal.status == StatusCode::CONFLICT => return Ok(()),
        created => created?,
    };
    for field in FUZZY_FIELDS {
        let schema = json!({"type": "text", "tokenizer": "word", "ascii_folding": true});
        let index = json!({"field_name": field, "field_schema": schema});
        api.call(Method::PUT, &path(collection, "/index?wait=true"), index).await?;
    }
    Ok(())
}

async fn text_collection(api: &Api) -> Result<Value, Refusal> {
    let words = json!({
        "tokenizer": "multilingual",
        "keep_numbers": true,
        "ascii_folding": true,
        "language": "english",
        "avg_len": 100,
        "fuzzy": {"fields": FUZZY_FIELDS},
    });
    let mut settings = json!({
        "vectors": {},
        "sparse_vectors": {"words": {"modifier": "idf"}},
        "metadata": {"inference_models": {"words": "qdrant/bm25"}, "inference_options": {"words": words}},
    });
    if let Some(model) = models(api, "text").await?.first() {
        if let Some(why) = model["error"].as_str() {
            return Err(Refusal { status: StatusCode::SERVICE_UNAVAILABLE, message: why.to_owned() });
        }
        settings["vectors"]["dense"] = json!({"size": model["size"], "distance": "Cosine"});
        settings["metadata"]["inference_models"]["dense"] = model["name"].clone();
    }
    Ok(settings)
}

async fn models(api: &Api, kind: &str) -> Result<Vec<Value>, Refusal> {
    let all = api.call(Method::GET, "/models", Value::Null).await?;
    Ok(all["models"].as_array().into_iter().flatten().filter(|model| model["kind"] == kind).cloned().collect())
}

/// Points with what a reader needs of them.
fn passages(mut points: Value) -> Value {
    let entry = |point: &mut Value| -> Value {
        let member = |name: &'static str| Some((name, point.get_mut(name)?.take()));
        ["id", "collection", "score", "highlight", "payload"].into_iter().filter_map(member).collect()
    };
    with_member(json!({}), "passages", points.as_array_mut().into_iter().flatten().map(entry).collect())
}

/// The name is one segment of the path, whatever is in it.
fn path(collection: &str, rest: &str) -> String {
    let escaped: String = collection.bytes().map(|byte| format!("%{byte:02X}")).collect();
    // An empty segment would be dropped, and another operation be called.
    format!("/collections/{}{rest}", if escaped.is_empty() { "%00" } else { &escaped })
}
