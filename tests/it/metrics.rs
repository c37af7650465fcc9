//! `/metrics` and `/telemetry`: requests over both transports, and collections.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::http::Request;
use quiver_proto::qdrant as pb;
use serde_json::{Value, json};
use tonic::Code;
use tower::ServiceExt;

use crate::operations::Node;
use crate::tidy::files;

impl Node {
    /// The lines of `/metrics`.
    async fn metrics(&self, query: &str) -> Vec<String> {
        let request = Request::get(format!("/metrics?{query}")).body(Body::empty()).unwrap();
        let response = self.router.clone().oneshot(request).await.unwrap();
        let bytes = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
        String::from_utf8(bytes.to_vec()).unwrap().lines().map(str::to_owned).collect()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_commit_is_shown_over_both_transports() {
    let node = Node::start().await;
    assert_eq!(node.get("/").await.body["commit"], "abc");
    let reply = node.health.clone().health_check(pb::HealthCheckRequest {}).await.unwrap().into_inner();
    assert_eq!(reply.commit.as_deref(), Some("abc"));
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_and_telemetry_have_the_same_request_counts() {
    let mut node = Node::with_points().await;
    let alias = json!({"actions": [{"create_alias": {"collection_name": "c", "alias_name": "x"}}]});
    node.post("/collections/aliases", alias).await.result();
    for name in ["c", "x", "nowhere"] {
        node.post(&format!("/collections/{name}/points/count"), json!({})).await;
    }
    node.count_over_grpc(None).await.unwrap();
    node.get_over_grpc(&[1]).await.unwrap();
    let count = pb::CountPoints { collection_name: "nowhere".to_owned(), ..Default::default() };
    assert_eq!(node.points.count(count).await.unwrap_err().code(), Code::NotFound);

    let (route, rpc) = ("/collections/{name}/points/count", "/qdrant.Points/Count");
    let of_rest =
        |status: u16, more: &str| format!("{{method=\"POST\",endpoint=\"{route}\",status=\"{status}\"{more}}}");
    let of_grpc = |status: u16, more: &str| format!("{{endpoint=\"{rpc}\",status=\"{status}\"{more}}}");
    let has = |lines: &[String], line: String| assert!(lines.contains(&line), "{line} is not in {lines:#?}");
    let all = node.metrics("").await;
    for (labels, transport, count, failed) in [
        (of_rest(200, ""), "rest", 2, 0),
        (of_rest(404, ""), "rest", 1, 1),
        (of_grpc(0, ""), "grpc", 1, 0),
        (of_grpc(5, ""), "grpc", 1, 1),
    ] {
        has(&all, format!("{transport}_responses_total{labels} {count}"));
        has(&all, format!("{transport}_responses_fail_total{labels} {failed}"));
        has(&all, format!("{transport}_responses_duration_seconds_count{labels} {count}"));
        for of in ["avg", "min", "max"] {
            let shown = all
                .iter()
                .any(|line| line.starts_with(&format!("{transport}_responses_{of}_duration_seconds{labels} ")));
            assert_eq!(shown, failed == 0, "{of} {labels}");
        }
    }
    // By the collection's own name, also for calls by an alias. Unknown collections have no label.
    let each = node.metrics("per_collection=true").await;
    has(&each, format!("rest_responses_total{} 2", of_rest(200, ",collection=\"c\"")));
    has(&each, format!("grpc_responses_total{} 1", of_grpc(0, ",collection=\"c\"")));
    let upsert = "rest_responses_total{method=\"PUT\",endpoint=\"/collections/{name}/points\",status=\"200\",collection=\"c\"} 1";
    has(&each, upsert.to_owned());
    assert!(!each.iter().any(|line| line.contains("\"nowhere\"") || line.contains("\"x\"")), "{each:#?}");

    let requests = node.get("/telemetry?details_level=1&per_collection=true").await.result()["requests"].take();
    let name = "POST /collections/{collection_name}/points/count";
    assert_eq!(
        (&requests["rest"]["responses"][name]["200"]["count"], &requests["rest"]["responses"][name]["404"]["count"]),
        (&json!(2), &json!(1))
    );
    assert_eq!(requests["rest"]["per_collection_responses"]["c"][name]["200"]["count"], 2);
    assert_eq!(requests["grpc"]["responses"][rpc]["5"]["count"], 1);
    assert_eq!(requests["grpc"]["per_collection_responses"]["c"][rpc]["0"]["count"], 1);
    let one = &requests["grpc"]["responses"][rpc]["0"];
    assert_eq!(one["min_duration_micros"], one["max_duration_micros"]);
    assert!(one["avg_duration_micros"].as_f64().unwrap() > 0.0 && one["last_responded"].is_string(), "{one}");
    let least = node.get("/telemetry").await.result()["requests"].take();
    let one = least["grpc"]["responses"][rpc]["0"].as_object().unwrap().keys().cloned().collect::<Vec<_>>();
    assert_eq!(
        (one, least["rest"].get("per_collection_responses")),
        (vec!["avg_duration_micros".into(), "count".into()], None)
    );
    let anonymous = node.get("/telemetry?per_collection=true&anonymize=true").await.result()["requests"].take();
    assert_eq!(anonymous["rest"]["per_collection_responses"].as_object().unwrap().keys().collect::<Vec<_>>(), ["0"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_collections_have_no_metrics() {
    let node = Node::with_points().await;
    let config = json!({"vectors": {"secret": {"size": 2, "distance": "Dot"}}});
    node.put("/collections/d", config).await.result();
    node.post("/collections/c/snapshots", json!({})).await.result();
    let has =
        |lines: &[String], line: &str| assert!(lines.iter().any(|one| one == line), "{line} is not in {lines:#?}");
    let lines = node.metrics("").await;
    for line in [
        "# HELP collection_points approximate amount of points per collection",
        "# TYPE collection_points gauge",
        "collection_points{id=\"c\"} 3",
        "collection_vectors{collection=\"c\",vector=\"\"} 3",
        "collections_total 2",
        "collections_vector_total 3",
        "collection_active_replicas_min 1",
        "collection_active_replicas_max 1",
        "collection_dead_replicas 0",
        "collection_shard_transfer_incoming{id=\"c\"} 0",
        "snapshot_created_total{id=\"c\"} 1",
        "snapshot_creation_running{id=\"c\"} 0",
        "quiver_collections 2",
        "quiver_points{collection=\"c\"} 3",
        "cluster_enabled 0",
        "app_info{name=\"qdrant\",version=\"1.19.0\"} 1",
        "app_status_recovery_mode 0",
    ] {
        has(&lines, line);
    }
    let anonymous = node.metrics("anonymize=true&per_collection=true").await;
    has(&anonymous, "collection_points{id=\"0\"} 3");
    assert!(!anonymous.iter().any(|line| line.contains("\"c\"") || line.contains("secret")), "{anonymous:#?}");
    let totals = node.metrics("per_collection=false").await;
    has(&totals, "collections_vector_total 3");
    let names_one = |line: &String| line.contains("collection=\"") || line.contains("id=\"");
    assert!(!totals.iter().any(names_one), "{totals:#?}");

    node.send("DELETE", "/collections/c", Body::empty()).await.result();
    for query in ["", "per_collection=true"] {
        let lines = node.metrics(query).await;
        has(&lines, "quiver_points{collection=\"d\"} 0");
        assert!(!lines.iter().any(|line| line.contains("\"c\"")), "{lines:#?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_recall_of_searches_is_measured() {
    const SIZE: u32 = 16;
    let node = Node::start().await;
    // Searches among so few vectors walk through the graph only if they keep few candidates.
    let hnsw = json!({"m": 4, "ef_construct": 4, "full_scan_threshold": 1});
    let config = json!({"vectors": {"v": {"size": SIZE, "distance": "Euclid"}}, "hnsw_config": hnsw});
    node.put("/collections/c", config).await.result();
    let vector = |id: u32| (0..SIZE).map(|at| (id * SIZE + at).wrapping_mul(2_654_435_761) >> 16).collect::<Vec<_>>();
    let points: Vec<Value> = (0..1_000).map(|id| json!({"id": id, "vector": {"v": vector(id)}})).collect();
    node.put("/collections/c/points?wait=true", json!({"points": points})).await.result();

    let unmeasured = json!([{"name": "v", "recall": null, "hnsw_ef": 4, "history": []}]);
    let shown = node.get("/collections/c/recall").await.result();
    assert_eq!(shown, json!({"sample": 1.0, "target": null, "vectors": unmeasured}));

    let until = Instant::now() + Duration::from_secs(60);
    let mut id = 1_000;
    let value = |lines: &[String], name: &str| {
        let labels = "{collection=\"c\",vector=\"v\"} ";
        lines.iter().find_map(|line| line.strip_prefix(name)?.strip_prefix(labels)?.parse::<f64>().ok())
    };
    let lines = loop {
        id += 1;
        let query = json!({"query": vector(id), "using": "v", "limit": 3});
        node.post("/collections/c/points/query", query).await.result();
        let lines = node.metrics("").await;
        if value(&lines, "quiver_recall").is_some() {
            break lines;
        }
        assert!(Instant::now() < until, "{lines:#?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    };
    let recall = value(&lines, "quiver_recall").unwrap();
    assert!((0.0..=1.0).contains(&recall), "{recall}");
    assert_eq!(value(&lines, "quiver_search_ef"), Some(4.0));
    assert!(value(&lines, "quiver_measured_recall_count") >= Some(1.0));
    assert!(!node.metrics("anonymize=true").await.iter().any(|line| line.contains("\"v\"")));

    // Another sample may still be measured.
    let (shown, minutes) = loop {
        let shown = node.get("/collections/c/recall").await.result()["vectors"][0].take();
        let minutes = shown["history"].as_array().unwrap().clone();
        let searches: f64 = minutes.iter().map(|minute| minute["searches"].as_f64().unwrap()).sum();
        if Some(searches) == value(&node.metrics("").await, "quiver_measured_recall_count") {
            break (shown, minutes);
        }
        assert!(Instant::now() < until, "{shown}");
    };
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
    let is_share = |recall: &Value| recall.as_f64().is_some_and(|recall| (0.0..=1.0).contains(&recall));
    let is_recent = |minute: &Value| minute["time"].as_u64().is_some_and(|time| time % 60 == 0 && now - time < 180);
    assert!(is_share(&shown["recall"]), "{shown}");
    assert!(minutes.iter().all(|minute| is_recent(minute) && is_share(&minute["recall"])), "{shown}");
    assert_eq!(node.get("/collections/nowhere/recall").await.failure().0, 404);
}

/// Those of rare events are not exported before the first one, so names are looked up in the code.
#[test]
fn the_docs_list_the_metrics_that_exist() {
    // With two underscores it is the variable of a setting, and with colons it is a log target.
    let is_own = |name: &&str| name.starts_with("quiver_") && !name.starts_with("quiver__") && !name.contains("::");
    let sources = ["src", "crates"].into_iter().flat_map(|folder| files(Path::new(folder), "rs"));
    let code: String = sources.map(|path| fs::read_to_string(path).unwrap()).collect();
    let literals = code.split('"').filter_map(|literal| literal.split(' ').next());
    let existing: BTreeSet<&str> = literals.filter(is_own).collect();

    let pages = ["docs/observe.md", "docs/gpu.md"].map(|page| fs::read_to_string(page).unwrap()).concat();
    let first_cells = pages.lines().filter_map(|line| line.strip_prefix("| ")?.split(" | ").next());
    let listed = first_cells.flat_map(|cell| cell.split('`')).filter(is_own).filter(|name| !name.ends_with("..."));
    // A histogram has two series.
    let listed: BTreeSet<&str> = listed.map(|name| name.trim_end_matches("_sum").trim_end_matches("_count")).collect();
    assert_eq!(listed, existing);
}
