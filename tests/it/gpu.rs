//! A server with a GPU, which here may be a driver that computes on the processor: it builds a graph, and answers batches,
//! queries by examples and matrices.
//!
//! Without a Vulkan driver the test is skipped, and says so. With `QUIVER_NEEDS_GPU` in the environment it fails instead.

use std::path::Path;
use std::time::{Duration, Instant};

use reqwest::blocking::Client;
use serde_json::{Value, json};

use crate::process::Server;

/// The GPU takes part in building while 16,384 vectors wait.
const COUNT: usize = 18_000;
const DIM: usize = 32;
/// Distances among points that are given by their ids.
const MATRIX: &str = "/collections/gpu/points/search/matrix/pairs";
/// Longer than anything takes on a slow machine.
const TIMEOUT: Duration = Duration::from_secs(170);

/// The ids that a search found, with their scores.
type Hits = Vec<(u64, f64)>;

/// A server, and a client that waits longer than other tests do.
struct Node {
    server: Server,
    client: Client,
}

impl Node {
    /// Starts a server on the data in `folder`. `settings` are environment variables without their prefix.
    fn start(folder: &Path, settings: &[(&str, &str)]) -> Node {
        let server = Server::start(folder, settings);
        Node { server, client: Client::builder().timeout(TIMEOUT).build().unwrap() }
    }

    fn stop(mut self) {
        self.server.signal("TERM");
        assert_eq!(self.server.wait(), Some(0));
    }

    fn get(&self, path: &str) -> Value {
        let answer = self.client.get(self.server.url(path)).send().unwrap();
        answer.json::<Value>().unwrap()["result"].take()
    }

    fn send(&self, method: &str, path: &str, body: &Value) -> Value {
        let request = self.client.request(method.parse().unwrap(), self.server.url(path));
        let mut answer: Value = request.json(body).send().unwrap().json().unwrap();
        assert_eq!(answer["status"], "ok", "{method} {path}: {answer}");
        answer["result"].take()
    }

    fn metric(&self, name: &str) -> f64 {
        let metrics = self.client.get(self.server.url("/metrics")).send().unwrap().text().unwrap();
        metrics.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok()).unwrap_or(0.0)
    }

    /// Switches indexing on, and waits for the graph.
    fn build(&self, collection: &str) {
        let path = format!("/collections/{collection}");
        self.send("PATCH", &path, &json!({"optimizers_config": {"indexing_threshold": 1}}));
        wait_for("the graph", || (self.get(&path)["indexed_vectors_count"] == COUNT).then_some(()));
    }

    /// Answers to all queries in one request.
    fn search(&self, collection: &str, queries: &[Vec<f32>], exact: bool) -> Vec<Hits> {
        let search = |query: &Vec<f32>| json!({"query": query, "limit": 10, "params": {"exact": exact, "hnsw_ef": 40}});
        let body = json!({"searches": queries.iter().map(search).collect::<Vec<Value>>()});
        let answers = self.send("POST", &format!("/collections/{collection}/points/query/batch"), &body);
        let hit = |hit: &Value| (hit["id"].as_u64().unwrap(), hit["score"].as_f64().unwrap());
        let hits = |answer: &Value| answer["points"].as_array().unwrap().iter().map(hit).collect();
        answers.as_array().unwrap().iter().map(hits).collect()
    }

    /// The answer to a query by examples, and whether the GPU gave it.
    fn rank(&self, query: &Value) -> (Value, bool) {
        let request = self.client.post(self.server.url("/collections/gpu/points/query?explain=true"));
        let mut answer: Value = request.json(&json!({"query": query, "limit": 10})).send().unwrap().json().unwrap();
        assert_eq!(answer["status"], "ok", "{answer}");
        (answer["result"].take(), answer["plan"].to_string().contains("it ran on a GPU"))
    }
}

fn wait_for<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(began.elapsed() < TIMEOUT, "{what} took too long");
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Vectors around 64 centers, for each seed the same.
fn vectors(seed: u64, count: usize) -> Vec<Vec<f32>> {
    let mut random = fastrand::Rng::with_seed(0);
    let centers: Vec<Vec<f32>> = (0..64).map(|_| (0..DIM).map(|_| random.f32() - 0.5).collect()).collect();
    random.seed(seed);
    let mut vector = || centers[random.usize(..64)].iter().map(|x| x + 0.5 * (random.f32() - 0.5)).collect();
    (0..count).map(|_| vector()).collect()
}

/// The share of the true nearest that were found.
fn recall(found: &[Hits], truth: &[Hits]) -> f64 {
    let has = |hits: &Hits, id: u64| hits.iter().any(|hit| hit.0 == id);
    let shared = |(found, truth): (&Hits, &Hits)| truth.iter().filter(|hit| has(found, hit.0)).count();
    found.iter().zip(truth).map(shared).sum::<usize>() as f64 / truth.iter().map(Vec::len).sum::<usize>() as f64
}

#[test]
fn a_graph_and_batches_by_a_gpu_are_as_good_as_by_the_processor() {
    quiver_tls::install_provider();
    let folder = tempfile::tempdir().unwrap();
    let settings =
        ["GPU__INDEXING", "GPU__SEARCH", "GPU__ALLOW_INTEGRATED", "GPU__ALLOW_EMULATED"].map(|name| (name, "true"));
    let server = Node::start(folder.path(), &settings);
    let gpu = wait_for("opening the GPU", || {
        let gpu = server.get("/telemetry")["gpu"].take();
        (gpu["error"] != "its driver has not answered yet").then_some(gpu)
    });
    if gpu["ready"] != true {
        assert!(std::env::var_os("QUIVER_NEEDS_GPU").is_none(), "{gpu}");
        eprintln!("SKIPPED: there is no GPU: {gpu}");
        return;
    }

    // With all vectors waiting when a build begins, the GPU has something to do.
    let config = json!({
        "vectors": {"size": DIM, "distance": "Cosine"},
        "hnsw_config": {"full_scan_threshold": 1},
        "optimizers_config": {"indexing_threshold": 0},
    });
    let vectors_of_points = vectors(1, COUNT);
    for collection in ["gpu", "processor"] {
        server.send("PUT", &format!("/collections/{collection}"), &config);
        for (number, vectors) in vectors_of_points.chunks(2_000).enumerate() {
            let ids: Vec<usize> = (0..vectors.len()).map(|id| 2_000 * number + id).collect();
            let points = json!({"batch": {"ids": ids, "vectors": vectors}});
            server.send("PUT", &format!("/collections/{collection}/points?wait=true"), &points);
        }
    }

    // A new shard gets the GPU within a second. This batch waits for that, or the CPU might build the whole graph.
    let queries = vectors(2, 512);
    let exact = wait_for("an exact batch by the GPU", || {
        let before = server.metric("quiver_gpu_queries_total{by=\"scan\"}");
        let found = server.search("gpu", &queries, true);
        (server.metric("quiver_gpu_queries_total{by=\"scan\"}") >= before + 450.0).then_some(found)
    });
    server.build("gpu");
    let linked = server.metric("quiver_gpu_linked_vectors_total");
    assert!(linked > 500.0, "the GPU linked {linked} vectors");

    // The first ones find no links on the device.
    let walked = wait_for("a batch of walks by the GPU", || {
        let before = server.metric("quiver_gpu_queries_total{by=\"walk\"}");
        let found = server.search("gpu", &queries, false);
        (server.metric("quiver_gpu_queries_total{by=\"walk\"}") >= before + 400.0).then_some(found)
    });
    // So many examples that there is enough to do.
    let (positive, negative) = queries[..190].split_at(140);
    let recommend = |strategy| json!({"recommend": {"positive": positive, "negative": negative, "strategy": strategy}});
    let pair = json!({"positive": queries[0], "negative": queries[1]});
    let discover = json!({"discover": {"target": queries[0], "context": vec![pair; 95]}});
    let by_examples = [recommend("best_score"), recommend("sum_scores"), discover];
    let best = by_examples.each_ref().map(|query| {
        wait_for("a query by examples by the GPU", || {
            let (found, is_by_gpu) = server.rank(query);
            is_by_gpu.then_some(found)
        })
    });
    let ids: Vec<usize> = (0..2_000).collect();
    let sample = json!({"sample": ids.len(), "limit": 5, "filter": {"must": [{"has_id": ids}]}});
    let pairs = wait_for("a matrix by the GPU", || {
        let before = server.metric("quiver_gpu_queries_total{by=\"scan\"}");
        let found = server.send("POST", MATRIX, &sample);
        (server.metric("quiver_gpu_queries_total{by=\"scan\"}") > before).then_some(found)
    });
    assert_eq!(pairs["pairs"].as_array().unwrap().len(), 5 * ids.len());
    server.stop();

    let server = Node::start(folder.path(), &[]);
    assert!(server.get("/telemetry")["gpu"].is_null());
    assert!(server.search("gpu", &queries, true) == exact, "exact answers differ from those of the processor");
    for (number, (query, best)) in by_examples.iter().zip(best).enumerate() {
        assert!(server.rank(query) == (best, false), "query {number} by examples differs from that of the processor");
    }
    assert!(server.send("POST", MATRIX, &sample) == pairs, "a matrix differs from that of the processor");
    server.build("processor");
    let by_gpu = recall(&server.search("gpu", &queries, false), &exact);
    let by_processor = recall(&server.search("processor", &queries, false), &exact);
    assert!(by_gpu >= by_processor - 0.005, "recall {by_gpu}, and {by_processor} if the processor builds the graph");
    let walked = recall(&walked, &exact);
    assert!(walked >= by_gpu - 0.005, "recall {walked} of walks by the GPU, and {by_gpu} by the processor");
}
