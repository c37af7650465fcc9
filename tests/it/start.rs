//! What a server does while its shards are opening and their vectors are being loaded.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};

use crate::process::{Server, client, command};

const DIM: usize = 300;
const POINTS: usize = 1_500;

fn vector(id: usize) -> Vec<f32> {
    (0..DIM).map(|at| ((id * DIM + at) as f32).sin()).collect()
}

/// Stores the collections `large`, which has a checkpoint, and `small`. Returns the directory of that checkpoint.
fn store_two_collections(folder: &Path) -> PathBuf {
    let mut server = Server::start(folder, &[]);
    for (name, count) in [("large", POINTS), ("small", 3)] {
        let index = json!({"m": 4, "ef_construct": 8});
        server.put(
            &format!("/collections/{name}"),
            &json!({"vectors": {"size": DIM, "distance": "Euclid"}, "hnsw_config": index}),
        );
        let points: Vec<Value> = (0..count).map(|id| json!({"id": id, "vector": vector(id)})).collect();
        server.put(&format!("/collections/{name}/points?wait=true"), &json!({"points": points}));
    }
    while server.get("/collections/large").json::<Value>().unwrap()["result"]["indexed_vectors_count"] != POINTS {}
    server.signal("TERM");
    assert_eq!(server.wait(), Some(0));
    let mut checkpoints = entries(&folder.join("index")).into_iter().flat_map(|shard| entries(&shard));
    checkpoints.next().unwrap()
}

fn entries(folder: &Path) -> Vec<PathBuf> {
    fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect()
}

/// Starts a server that cannot open `large` before somebody writes to the returned pipe.
fn start_with_blocked_shard(folder: &Path) -> (Server, PathBuf) {
    let pipe = store_two_collections(folder).join("signatures");
    fs::remove_file(&pipe).unwrap();
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    let mut server = Server::launch(command(folder, &[]));
    server.rest = server.wait_for_event("accepting requests")["rest"].as_str().unwrap().parse().unwrap();
    (server, pipe)
}

fn nearest(url: String, id: usize) -> Value {
    let response =
        client().post(url).json(&json!({"query": vector(id), "limit": 1, "params": {"exact": true}})).send().unwrap();
    response.json::<Value>().unwrap()["result"]["points"][0]["id"].clone()
}

#[test]
fn a_small_collection_is_served_while_a_large_one_is_opening() {
    let folder = tempfile::tempdir().unwrap();
    let (mut server, pipe) = start_with_blocked_shard(folder.path());
    let url = server.url("/collections/large/points/query");
    let waiting = std::thread::spawn(move || nearest(url, 77));

    assert_eq!(nearest(server.url("/collections/small/points/query"), 2), 2);
    server.put("/collections/new", &json!({"vectors": {"size": 2, "distance": "Dot"}}));
    let readiness = server.get("/readyz");
    assert_eq!(readiness.status(), 503);
    assert_eq!(readiness.text().unwrap(), "not ready: 2 of 3 shards are open");
    assert!(server.get("/metrics").text().unwrap().contains("\nquiver_replicas_opening 1\n"));
    assert!(!waiting.is_finished());

    fs::write(pipe, []).unwrap();
    assert_eq!(waiting.join().unwrap(), 77);
    server.wait_for_event("ready");
    assert_eq!(server.get("/readyz").status(), 200);
}

#[test]
fn a_collection_can_be_deleted_while_it_is_opening() {
    let folder = tempfile::tempdir().unwrap();
    let (mut server, pipe) = start_with_blocked_shard(folder.path());
    assert_eq!(client().delete(server.url("/collections/large")).send().unwrap().status(), 200);
    assert_eq!(server.get("/collections/large").status(), 404);
    fs::write(&pipe, []).unwrap();
    server.wait_for_event("removed the local data of a shard that does not belong on this node");
    assert!(!pipe.exists());
}

#[test]
fn a_shutdown_does_not_wait_for_a_shard_that_is_opening() {
    let folder = tempfile::tempdir().unwrap();
    let (mut server, _) = start_with_blocked_shard(folder.path());
    server.signal("TERM");
    server.wait_for_event("stopped");
    assert_eq!(server.wait(), Some(0));
}

#[test]
fn corruption_that_the_loading_finds_is_repaired_without_another_start() {
    let folder = tempfile::tempdir().unwrap();
    store_two_collections(folder.path());
    let files = entries(&folder.path().join("kvdb/db"));
    let blob = files.iter().max_by_key(|file| file.metadata().unwrap().len()).unwrap();
    let mut bytes = fs::read(blob).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 4;
    fs::write(blob, bytes).unwrap();

    let mut server = Server::launch(command(folder.path(), &[]));
    server.wait_for_event("rebuilding a damaged shard from its remaining data");
    server.rest = server.event("accepting requests").unwrap()["rest"].as_str().unwrap().parse().unwrap();
    // The log still has every entry.
    let page = server.post("/collections/large/points/scroll", &json!({"limit": POINTS, "with_vector": true}));
    let vectors = page["result"]["points"].as_array().unwrap().iter().map(|point| point["vector"].clone());
    assert!(vectors.map(|found| serde_json::from_value::<Vec<f32>>(found).unwrap()).eq((0..POINTS).map(vector)));
}
