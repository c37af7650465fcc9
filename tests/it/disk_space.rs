//! The data directory of a server process: deleted points free their space, and a deleted collection leaves no bytes.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

use reqwest::Method;
use serde_json::{Value, json};

use crate::cluster::Nodes;
use crate::process::Server;
use crate::tidy::all_files;

const DIM: usize = 1_024;
const TEXT_MARKER: &str = "Zq8-marker-of-a-payload";
const NUMBER_MARKER: f32 = 1234.25;

/// In a plane, so that indexes are built quickly.
fn vector(id: usize) -> Vec<f32> {
    [(id % 50) as f32 + 0.1, (id / 50) as f32].repeat(DIM / 2)
}

/// The length of the files or their blocks, whichever is more.
fn bytes(folder: &Path) -> u64 {
    let files = all_files(folder).into_iter().filter_map(|path| path.metadata().ok());
    files.map(|about| about.len().max(about.blocks() * 512)).sum()
}

fn has_marker(folder: &Path) -> bool {
    let markers = [TEXT_MARKER.as_bytes().to_vec(), NUMBER_MARKER.to_le_bytes().repeat(4)];
    let has = |bytes: Vec<u8>| markers.iter().any(|marker| memchr::memmem::find(&bytes, marker).is_some());
    all_files(folder).iter().any(|path| std::fs::read(path).is_ok_and(has))
}

fn wait_until(folder: &Path, holds: impl Fn() -> bool) {
    let began = Instant::now();
    while !holds() {
        let sizes = || -> Vec<_> {
            all_files(folder).into_iter().map(|path| (path.metadata().map(|of| of.len()), path)).collect()
        };
        assert!(began.elapsed() < Duration::from_secs(120), "{:#?}", sizes());
        std::thread::sleep(Duration::from_millis(500));
    }
}

fn points(ids: std::ops::Range<usize>) -> Value {
    json!({"points": ids.map(|id| json!({"id": id, "vector": vector(id)})).collect::<Vec<_>>()})
}

#[test]
fn an_inverted_file_frees_the_space_of_deleted_points_after_a_kill() {
    const COUNT: usize = 4_000;
    let folder = tempfile::tempdir().unwrap();
    let storage = folder.path().join("storage");
    let server = Server::start(&storage, &[("STORAGE__CHECKPOINT_INTERVAL_S", "1")]);
    let vectors = json!({"size": DIM, "distance": "Euclid", "on_disk": true});
    server.put("/collections/c", &json!({"vectors": vectors, "hnsw_config": {"on_disk": true}}));
    for first in (0..COUNT).step_by(500) {
        server.put("/collections/c/points?wait=true", &points(first..first + 500));
    }
    wait_until(&storage, || bytes(&storage.join("index")) > (COUNT * DIM / 2) as u64);
    let deleted: Vec<usize> = (0..COUNT).filter(|id| id % 8 != 0).collect();
    server.post("/collections/c/points/delete?wait=true", &json!({"points": deleted}));
    drop(server);

    let server = Server::start(&storage, &[]);
    // Each vector is in the database, and its code is in the checkpoint.
    let live_bytes = (COUNT / 8 * (DIM * 4 + DIM / 2)) as u64;
    wait_until(&storage, || bytes(&storage) < 2 * live_bytes);
    server.put("/collections/c/points?wait=true", &points(COUNT..COUNT + 1_000));
    drop(server);
    let server = Server::start(&storage, &[]);
    for id in [0, COUNT - 8, COUNT + 999] {
        let query = json!({"query": vector(id), "limit": 1, "params": {"exact": true}});
        let hit = server.post("/collections/c/points/query", &query)["result"]["points"][0].take();
        assert_eq!((&hit["id"], &hit["score"]), (&json!(id), &json!(0.0)));
    }
}

#[test]
fn every_replica_frees_deleted_points_and_erases_a_deleted_collection() {
    let nodes = Nodes::start_with(2, &[]);
    let collection =
        json!({"vectors": {"size": DIM, "distance": "Euclid"}, "shard_number": 1, "replication_factor": 2});
    let call = |method, path: &str, body: Value| nodes.result(0, method, &format!("/collections/{path}"), &body);
    call(Method::PUT, "c", collection.clone());
    call(Method::PUT, "secret", collection);
    let marked = json!({"id": 1, "vector": vec![NUMBER_MARKER; DIM], "payload": {"text": TEXT_MARKER}});
    call(Method::PUT, "secret/points?wait=true", json!({"points": [marked]}));
    call(Method::PUT, "c/points?wait=true", points(0..1_000));
    nodes.folders.iter().for_each(|folder| wait_until(folder.path(), || has_marker(folder.path())));

    call(Method::DELETE, "secret", json!(null));
    nodes.folders.iter().for_each(|folder| wait_until(folder.path(), || !has_marker(folder.path())));
    call(Method::POST, "c/points/delete?wait=true", json!({"filter": {"must_not": [{"has_id": [7]}]}}));
    nodes.folders.iter().for_each(|folder| wait_until(folder.path(), || bytes(folder.path()) < 2 << 20));
    assert_eq!(nodes.count(1), 1);
}
