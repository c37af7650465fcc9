//! The plans of requests, and the slow requests, over both transports (docs/explain.md).

use std::time::Duration;

use quiver_api::auth::Keys;
use quiver_api::responses::Responses;
use quiver_proto::qdrant as pb;
use serde_json::{Value, json};
use tonic::Request;

use crate::operations::Node;

/// Finds points 2 and 3.
fn query() -> Value {
    json!({
        "query": [12345.5, 0],
        "filter": {
            "must": [{"key": "n", "range": {"gte": 2}}],
            "must_not": [{"key": "tag", "match": {"value": "hush"}}],
        },
    })
}

/// [`query`] without its values, as plans show it.
fn query_shape() -> Value {
    let filter = json!([{"key": "n", "kind": "range"}, {"key": "tag", "kind": "match.value"}]);
    json!({"what": "search", "rank_by": "nearest", "limit": 10, "filter": filter})
}

fn query_over_grpc() -> pb::QueryPoints {
    let vector = pb::vector_input::Variant::Dense(pb::DenseVector { data: vec![12345.5, 0.0] });
    let nearest = pb::query::Variant::Nearest(pb::VectorInput { variant: Some(vector) });
    let query = Some(pb::Query { variant: Some(nearest) });
    pb::QueryPoints { collection_name: "c".to_owned(), query, ..Default::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plan_tells_how_a_query_was_answered() {
    let node = Node::with_points().await;
    let index = json!({"field_name": "n", "field_schema": "integer"});
    node.put("/collections/c/index?wait=true", index).await.result();
    let plain = node.post("/collections/c/points/query", query()).await;
    let explained = node.post("/collections/c/points/query?explain=true", query()).await;
    assert_eq!(explained.body["result"], plain.body["result"]);

    let stages = explained.body["plan"]["stages"].as_array().unwrap();
    let [stage] = stages.as_slice() else { panic!("{stages:?}") };
    assert_eq!(stage["request"], query_shape());
    let shards = stage["shards"].as_array().unwrap();
    let [shard] = shards.as_slice() else { panic!("{shards:?}") };
    let (whole, of_shard) = (stage["time"].as_f64().unwrap(), shard["time"].as_f64().unwrap());
    assert!(0.0 < of_shard && of_shard <= whole && whole <= explained.body["time"].as_f64().unwrap(), "{stage}");
    let step = json!({"strategy": "scan", "reason": "there are few candidate vectors", "expected_distances": 2});
    assert_eq!(shard["steps"], json!([step]));
    assert_eq!((&shard["distances"], &shard["visited"]), (&json!(2), &json!(0)));
    let conditions = json!([
        {"key": "n", "kind": "range", "decided_by": "index"},
        {"key": "tag", "kind": "match.value", "decided_by": "payload"},
    ]);
    assert_eq!(shard["filter"], json!({"points": 2, "payloads": 2, "conditions": conditions}));
}

#[tokio::test(flavor = "multi_thread")]
async fn every_read_has_a_plan_if_asked() {
    let node = Node::with_points().await;
    let index = json!({"field_name": "n", "field_schema": "integer"});
    node.put("/collections/c/index?wait=true", index).await.result();
    let old = json!({"vector": [1, 0], "limit": 3});
    let old_groups = json!({"vector": [1, 0], "limit": 3, "group_by": "n", "group_size": 1});
    for (path, body) in [
        ("/points", json!({"ids": [1]})),
        ("/points/scroll", json!({})),
        ("/points/count", json!({})),
        ("/points/query", json!({"query": 1, "prefetch": {"query": [1, 0], "limit": 2}})),
        ("/points/query/batch", json!({"searches": [query(), query()]})),
        ("/points/query/groups", json!({"query": [1, 0], "group_by": "n"})),
        ("/points/search", old.clone()),
        ("/points/search/batch", json!({ "searches": [old] })),
        ("/points/search/groups", old_groups),
        ("/points/recommend", json!({"positive": [1], "limit": 2})),
        ("/points/search/matrix/pairs", json!({"sample": 3})),
        ("/facet", json!({"key": "n"})),
    ] {
        let plain = node.post(&format!("/collections/c{path}"), body.clone()).await;
        assert_eq!(plain.body.get("plan"), None, "{path}");
        plain.result();
        let explained = node.post(&format!("/collections/c{path}?explain=true"), body).await;
        let stages =
            explained.body["plan"]["stages"].as_array().unwrap_or_else(|| panic!("{path}: {}", explained.body));
        assert!(stages.iter().any(|stage| stage["time"].as_f64() > Some(0.0)), "{path}: {stages:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn plans_are_metadata_over_grpc() {
    let mut node = Node::with_points().await;
    let plain = node.points.query(query_over_grpc()).await.unwrap();
    assert!(plain.metadata().get("quiver-plan").is_none());
    let mut asked = Request::new(query_over_grpc());
    asked.metadata_mut().insert("quiver-explain", "true".parse().unwrap());
    let explained = node.points.query(asked).await.unwrap();
    let text = explained.metadata().get("quiver-plan").unwrap().to_str().unwrap();
    let plan: Value = serde_json::from_str(text).unwrap();
    assert_eq!(plan["stages"][0]["request"], json!({"what": "search", "rank_by": "nearest", "limit": 10}));
    assert_eq!(plan["stages"][0]["shards"][0]["distances"], 3);
    assert_eq!(explained.into_inner().result.len(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_requests_are_listed_without_their_values() {
    let mut node = Node::with(Keys::default(), Responses::new(Duration::ZERO)).await;
    node.add_points().await;
    for _ in 0..2 {
        node.post("/collections/c/points/query", query()).await.result();
    }
    node.points.query(query_over_grpc()).await.unwrap();
    node.post("/collections/nowhere/points/query", query()).await;

    let listed = node.get("/profiler/slow_requests").await.result();
    assert!(!listed.to_string().contains("hush") && !listed.to_string().contains("12345.5"), "{listed}");
    let requests = listed["requests"].as_array().unwrap();
    let of = |name: &str| requests.iter().find(|request| request["request_name"] == name).unwrap();
    assert_eq!(requests.len(), 3, "only requests about points of a collection: {listed}");
    assert_eq!(of("PUT /collections/{name}/points")["plan"]["stages"][0]["request"]["limit"], 3);
    let asked = of("POST /collections/{name}/points/query");
    assert_eq!((&asked["collection_name"], &asked["approx_count"]), (&json!("c"), &json!(2)));
    assert_eq!(asked["request_body"], json!([query_shape()]));
    assert!(asked["duration"].as_f64() >= asked["plan"]["stages"][0]["time"].as_f64(), "{asked}");
    assert!(asked["datetime"].as_str().unwrap().starts_with("20"), "{asked}");

    let of_grpc = node.get("/profiler/slow_requests?request=qdrant.points").await.result();
    assert_eq!(of_grpc["requests"], json!([of("/qdrant.Points/Query")]));
    let slowest = node.get("/profiler/slow_requests?limit=1").await.result();
    assert_eq!(slowest["requests"], json!([requests[0]]));
}

#[tokio::test(flavor = "multi_thread")]
async fn fast_requests_are_not_listed() {
    let node = Node::with(Keys::default(), Responses::new(Duration::from_secs(3_600))).await;
    node.add_points().await;
    assert_eq!(node.get("/profiler/slow_requests").await.result(), json!({"requests": []}));
}
