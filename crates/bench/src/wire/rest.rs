//! The requests over REST.

use std::time::Duration;

use axum::body::Bytes;
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderValue};
use reqwest::{Certificate, Method, RequestBuilder, Url};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::filter::FilterError;
use super::{CollectionParams, Connection, Health, Neighbor, Point, SearchParams, ServerVersion, State};
use crate::failure::CallError;
use crate::flags::{FieldIndex, Metric, Quantization, Target};

#[derive(Clone)]
pub(crate) struct Client {
    http: reqwest::Client,
    /// The server's URL.
    root: Url,
    /// The collection's URL.
    collection: Url,
}

/// One search or a batch, as an encoded body.
pub(crate) struct Search {
    url: Url,
    body: Vec<u8>,
    is_batch: bool,
}

impl Client {
    /// Does not connect yet.
    pub(crate) fn new(url: &str, target: &Target) -> Result<Client, CallError> {
        let http = http(target)?;
        // Building a request parses the URL, and returns reqwest's own error.
        let request = http.get(url).build().map_err(CallError::Http)?;
        let root = request.url().clone();
        let collection = below(&root, &["collections", &target.collection]);
        Ok(Client { http, root, collection })
    }

    /// Sends JSON to a path below the collection, and returns the response's body. A write is applied before it returns.
    pub(crate) async fn send(&self, method: Method, path: &str, request: &Value) -> Result<Bytes, CallError> {
        let url = waiting(self.url(&path.split_terminator('/').collect::<Vec<_>>()), true);
        body(self.http.request(method, url).json(request)).await
    }

    fn url(&self, parts: &[&str]) -> Url {
        below(&self.collection, parts)
    }
}

/// A client that sends the API key with every request. reqwest is built without a crypto provider, so this installs one.
pub(crate) fn http(target: &Target) -> Result<reqwest::Client, CallError> {
    quiver_commands::install_tls_provider();
    let mut headers = HeaderMap::new();
    if let Some(key) = &target.api_key {
        let mut key = HeaderValue::from_str(key).map_err(|_| CallError::Key)?;
        key.set_sensitive(true);
        headers.insert("api-key", key);
    }
    let timeout = Duration::from_secs(target.timeout);
    // Measure the server itself, not a proxy.
    let mut client = reqwest::Client::builder().default_headers(headers).timeout(timeout).no_proxy();
    if let Some(pem) = target.authorities()? {
        client = client.tls_certs_only(Certificate::from_pem_bundle(&pem).map_err(CallError::Http)?);
    }
    client.build().map_err(CallError::Http)
}

/// Appends `parts` to a URL's path, each as one segment.
fn below(url: &Url, parts: &[&str]) -> Url {
    let mut url = url.clone();
    // Fails only for URLs without a host, which were refused before.
    if let Ok(mut segments) = url.path_segments_mut() {
        segments.pop_if_empty().extend(parts);
    }
    url
}

fn waiting(mut url: Url, wait: bool) -> Url {
    url.set_query(Some(if wait { "wait=true" } else { "wait=false" }));
    url
}

#[derive(Deserialize)]
struct Answer<T> {
    result: T,
}

#[derive(Deserialize)]
struct Exists {
    exists: bool,
}

#[derive(Deserialize)]
struct Info {
    status: String,
    points_count: Option<u64>,
    indexed_vectors_count: Option<u64>,
}

#[derive(Deserialize)]
struct QueryResult {
    points: Vec<Hit>,
}

#[derive(Deserialize)]
struct Hit {
    id: HitId,
    score: Option<f32>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum HitId {
    Number(u64),
    Other(IgnoredAny),
}

#[derive(Serialize)]
struct Upsert<'a> {
    points: &'a [Point<'a>],
}

#[derive(Serialize)]
struct Query<'a> {
    query: &'a [f32],
    limit: usize,
    params: Params,
    #[serde(skip_serializing_if = "Option::is_none")]
    filter: Option<&'a Value>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    with_payload: bool,
}

#[derive(Serialize)]
struct Params {
    #[serde(skip_serializing_if = "Option::is_none")]
    hnsw_ef: Option<u64>,
    exact: bool,
}

#[derive(Serialize)]
struct Batch<'a> {
    searches: Vec<Query<'a>>,
}

impl Connection for Client {
    type Search = Search;

    async fn server_version(&self) -> Result<ServerVersion, CallError> {
        let body = body(self.http.get(self.root.clone())).await?;
        serde_json::from_slice(&body).map_err(CallError::Answer)
    }

    async fn exists(&self) -> Result<bool, CallError> {
        let exists: Exists = result(self.http.get(self.url(&["exists"]))).await?;
        Ok(exists.exists)
    }

    async fn delete(&self) -> Result<(), CallError> {
        let _: bool = result(self.http.delete(self.collection.clone())).await?;
        Ok(())
    }

    async fn create(&self, collection_params: &CollectionParams) -> Result<(), CallError> {
        let _: bool =
            result(self.http.put(self.collection.clone()).json(&json_from_collection_params(collection_params)))
                .await?;
        Ok(())
    }

    async fn create_index(&self, index: &FieldIndex) -> Result<(), CallError> {
        let wire = json!({"field_name": index.field, "field_schema": index.kind});
        let _: IgnoredAny = result(self.http.put(waiting(self.url(&["index"]), true)).json(&wire)).await?;
        Ok(())
    }

    async fn upsert(&self, points: &[Point<'_>], wait: bool) -> Result<(), CallError> {
        let request = self.http.put(waiting(self.url(&["points"]), wait)).json(&Upsert { points });
        let _: IgnoredAny = result(request).await?;
        Ok(())
    }

    async fn state(&self) -> Result<State, CallError> {
        let info: Info = result(self.http.get(self.collection.clone())).await?;
        let health = match info.status.as_str() {
            "green" => Health::Green,
            "red" => Health::Red,
            _ => Health::Other,
        };
        Ok(State {
            health,
            point_count: info.points_count.unwrap_or(0),
            indexed_vector_count: info.indexed_vectors_count.unwrap_or(0),
        })
    }

    fn prepare(&self, params: &SearchParams, vectors: &[&[f32]]) -> Result<Search, FilterError> {
        let query = |vector| Query {
            query: vector,
            limit: params.limit,
            params: Params { hnsw_ef: params.ef, exact: params.is_exact },
            filter: params.filter.as_ref(),
            with_payload: params.with_payload,
        };
        let (body, is_batch) = match *vectors {
            [vector] => (bytes(&query(vector)), false),
            _ => (bytes(&Batch { searches: vectors.iter().map(|vector| query(vector)).collect() }), true),
        };
        let url = if is_batch { self.url(&["points", "query", "batch"]) } else { self.url(&["points", "query"]) };
        Ok(Search { url, body, is_batch })
    }

    async fn search(&self, search: &Search) -> Result<Vec<Vec<Neighbor>>, CallError> {
        let request = self.http.post(search.url.clone()).header(CONTENT_TYPE, "application/json");
        let request = request.body(search.body.clone());
        if search.is_batch {
            let found: Vec<QueryResult> = result(request).await?;
            Ok(found.into_iter().map(neighbors).collect())
        } else {
            Ok(vec![neighbors(result(request).await?)])
        }
    }
}

/// Encodes values that can always be represented as JSON.
fn bytes(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).unwrap_or_default()
}

fn neighbors(found: QueryResult) -> Vec<Neighbor> {
    let neighbor = |hit: Hit| match hit.id {
        HitId::Number(id) => Some(Neighbor { id, score: hit.score.unwrap_or(f32::NAN) }),
        HitId::Other(_) => None,
    };
    found.points.into_iter().filter_map(neighbor).collect()
}

/// The `result` of the response.
async fn result<T: DeserializeOwned>(request: RequestBuilder) -> Result<T, CallError> {
    let answer: Answer<T> = serde_json::from_slice(&body(request).await?).map_err(CallError::Answer)?;
    Ok(answer.result)
}

/// The response's body, or the server's error.
async fn body(request: RequestBuilder) -> Result<Bytes, CallError> {
    let response = request.send().await.map_err(CallError::Http)?;
    let status = response.status();
    let body = response.bytes().await.map_err(CallError::Http)?;
    if status.is_success() {
        return Ok(body);
    }
    let answer: Value = serde_json::from_slice(&body).unwrap_or_default();
    let message = match answer["status"]["error"].as_str() {
        Some(error) => error.to_owned(),
        None => String::from_utf8_lossy(&body).lines().next().unwrap_or_default().to_owned(),
    };
    Err(CallError::Refused { code: status.to_string(), message })
}

fn json_from_collection_params(collection_params: &CollectionParams) -> Value {
    let distance = match collection_params.metric {
        Metric::Cosine => "Cosine",
        Metric::Dot => "Dot",
        Metric::Euclid => "Euclid",
        Metric::Manhattan => "Manhattan",
    };
    let quantization = collection_params.quantization.map(|quantization| match quantization {
        Quantization::Scalar => json!({"scalar": {"type": "int8"}}),
        Quantization::Binary => json!({"binary": {}}),
    });
    let CollectionParams { dim, m, ef_construct, shards, datatype, on_disk, .. } = collection_params;
    json!({
        "vectors": {"size": dim, "distance": distance, "datatype": datatype, "on_disk": on_disk},
        "hnsw_config": {"m": m, "ef_construct": ef_construct, "on_disk": on_disk},
        "shard_number": shards,
        "quantization_config": quantization,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_collection_name_is_escaped_as_one_path_segment() {
        let root = Url::parse("http://localhost:6333/below/").unwrap();
        let url = below(&root, &["collections", "a/b c", "points"]);
        assert_eq!(url.as_str(), "http://localhost:6333/below/collections/a%2Fb%20c/points");
    }

    #[test]
    fn uuids_are_ignored() {
        let answer =
            r#"{"result": {"points": [{"id": 3, "version": 1, "score": 0.5}, {"id": "a"}, {"id": 1, "score": 0}]}}"#;
        let answer: Answer<QueryResult> = serde_json::from_str(answer).unwrap();
        assert_eq!(neighbors(answer.result), [Neighbor { id: 3, score: 0.5 }, Neighbor { id: 1, score: 0.0 }]);
    }
}
