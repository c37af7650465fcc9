//! The kinds of requests that are measured. Each call draws new vectors, IDs and filter values, so that caches help little.

use reqwest::Method;
use serde_json::{Value, json};

use super::data::{self, Data, PASSAGES_PER_DOCUMENT, TENANTS};

pub(super) struct Request {
    pub(super) method: Method,
    /// It is relative to the collection.
    pub(super) path: &'static str,
    pub(super) body: Value,
}

pub(super) type Kind = (&'static str, fn(&mut Data) -> Request);

/// Their recall is measured against the same request with `exact`. The first one is the plain search.
pub(super) const APPROXIMATE: &[Kind] = &[
    ("search", |data| query(data.vector(), Value::Null)),
    ("search, 100 results", |data| query(data.vector(), Value::Null).with("limit", json!(100))),
    ("search, tenant and range", |data| query(data.vector(), json!({"must": [tenant(data), half("price", data)]}))),
    ("search, range", |data| query(data.vector(), must(half("price", data)))),
    ("search, geo radius", |data| {
        query(data.vector(), must(json!({"key": "place", "geo_radius": {"center": data.place(), "radius": 300_000}})))
    }),
    ("search, word", |data| {
        query(data.vector(), must(json!({"key": "title", "match": {"text": data::text(&data.words(1))}})))
    }),
    ("search, unindexed half", |data| query(data.vector(), must(half("metadata.rating", data)))),
    ("search, unindexed must_not", |data| query(data.vector(), json!({"must_not": [half("metadata.weight", data)]}))),
    ("search, unindexed 20", |data| query(data.vector(), in_document("metadata.source", data.id()))),
    ("recommend, average_vector", |data| recommend("average_vector", data)),
    ("recommend, best_score", |data| recommend("best_score", data)),
    ("recommend, sum_scores", |data| recommend("sum_scores", data)),
    ("discover", |data| query(json!({"discover": {"target": data.id(), "context": pairs(data)}}), Value::Null)),
    ("context", |data| query(json!({"context": pairs(data)}), Value::Null)),
];

pub(super) const OTHER_READS: &[Kind] = &[
    ("search, exact", |data| query(data.vector(), Value::Null).with("params", json!({"exact": true}))),
    ("bm25", |data| query(terms(data), Value::Null).with("using", json!("bm25"))),
    ("bm25, tenant", |data| query(terms(data), must(tenant(data))).with("using", json!("bm25"))),
    ("hybrid", |data| {
        let prefetch =
            json!([{"query": data.vector(), "limit": 20}, {"query": terms(data), "using": "bm25", "limit": 20}]);
        query(json!({"fusion": "rrf"}), Value::Null).with("prefetch", prefetch)
    }),
    ("mmr", |data| query(json!({"nearest": data.vector(), "mmr": {"candidates_limit": 50}}), Value::Null)),
    ("groups", |data| {
        post("points/query/groups", json!({"query": data.vector(), "group_by": "document", "group_size": 2}))
    }),
    ("sample", |_| query(json!({"sample": "random"}), Value::Null)),
    ("order_by, tenant", |data| query(json!({"order_by": "price"}), must(tenant(data)))),
    ("retrieve 20", |data| post("points", json!({"ids": data.ids(20), "with_payload": true}))),
    ("scroll 100", |data| post("points/scroll", json!({"offset": data.id(), "limit": 100}))),
    ("scroll 10, range of IDs", |data| {
        post("points/scroll", json!({"filter": must(json!({"key": "n", "range": {"gte": data.id()}}))}))
    }),
    ("count, tenant and range", |data| {
        post("points/count", json!({"filter": {"must": [tenant(data), half("price", data)]}}))
    }),
    ("facet, tenant", |data| post("facet", json!({"key": "document", "filter": must(tenant(data))}))),
    ("matrix", |_| post("points/search/matrix/pairs", json!({"sample": 20, "limit": 3}))),
];

/// The deletions come last, because the other requests need their points to exist.
pub(super) const WRITES: &[Kind] = &[
    ("upsert 1", |data| upsert(data.ids(1), data)),
    ("update vector", |data| {
        let body = json!({"points": [{"id": data.id(), "vector": data.vector()}]});
        Request { method: Method::PUT, path: "points/vectors", body }
    }),
    ("set payload", |data| post("points/payload", set_price(data))),
    ("set payload, batch of 1000", |data| {
        let operations: Vec<Value> = (0..1_000).map(|_| json!({"set_payload": set_price(data)})).collect();
        post("points/batch", json!({"operations": operations}))
    }),
    ("upsert 1000", |data| upsert(data.ids(1_000), data)),
    ("delete 20, IDs", |data| {
        let first = data.next_deleted();
        post("points/delete", json!({"points": (first..first + PASSAGES_PER_DOCUMENT).collect::<Vec<_>>()}))
    }),
    ("delete 20, indexed", |data| {
        post("points/delete", json!({"filter": in_document("document", data.next_deleted())}))
    }),
    ("delete 20, unindexed", |data| {
        post("points/delete", json!({"filter": in_document("metadata.file", data.next_deleted())}))
    }),
];

impl Request {
    pub(super) fn with(mut self, key: &str, value: Value) -> Request {
        self.body[key] = value;
        self
    }
}

pub(super) fn upsert(ids: impl IntoIterator<Item = u64>, data: &mut Data) -> Request {
    let points = ids.into_iter().map(|id| data.point(id)).collect();
    Request { method: Method::PUT, path: "points", body: json!({}) }.with("points", points)
}

fn post(path: &'static str, body: Value) -> Request {
    Request { method: Method::POST, path, body }
}

fn query(query: Value, filter: Value) -> Request {
    post("points/query", json!({"query": query, "filter": filter, "limit": 10, "with_payload": true}))
}

fn recommend(strategy: &str, data: &mut Data) -> Request {
    query(json!({"recommend": {"positive": data.ids(2), "negative": data.ids(1), "strategy": strategy}}), Value::Null)
}

fn pairs(data: &mut Data) -> Value {
    (0..2).map(|_| json!({"positive": data.id(), "negative": data.id()})).collect()
}

fn terms(data: &mut Data) -> Value {
    data::sparse(&data.words(6))
}

fn must(condition: Value) -> Value {
    json!({"must": [condition]})
}

fn tenant(data: &mut Data) -> Value {
    json!({"key": "tenant", "match": {"value": data::tenant(data.rng.u64(..TENANTS))}})
}

/// Returns a range that half of the points match.
fn half(key: &str, data: &mut Data) -> Value {
    let start = data.rng.f64() / 2.0;
    json!({"key": key, "range": {"gte": start, "lt": start + 0.5}})
}

fn in_document(key: &str, id: u64) -> Value {
    must(json!({"key": key, "match": {"value": data::document(id)}}))
}

fn set_price(data: &mut Data) -> Value {
    json!({"points": [data.id()], "payload": {"price": data.rng.f64()}})
}
