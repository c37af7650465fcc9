//! Scrubbing by a server that is alone (docs/operate.md, "Detecting disk corruption (scrubbing)"). Clusters are in `tests/cluster`.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use serde_json::{Value, json};

use crate::process::Server;

#[test]
fn damaged_points_are_named_and_not_served() {
    let folder = tempfile::tempdir().unwrap();
    let archive = tempfile::tempdir().unwrap();
    let settings = [("STORAGE__SCRUB_INTERVAL_S", "1"), ("BACKUPS__PATH", archive.path().to_str().unwrap())];
    let mut server = Server::start(folder.path(), &settings);
    server.put("/collections/c", &json!({ "vectors": { "size": 1_000, "distance": "Dot" } }));
    let point = |id: u64| json!({ "id": id, "vector": vec![id as f64 + 0.1; 1_000] });
    let points: Vec<Value> = (1..=50).map(point).collect();
    server.put("/collections/c/points?wait=true", &json!({ "points": points }));
    server.post("/backups", &json!({}));
    // A clean stop writes them to the disk.
    server.signal("TERM");
    assert_eq!(server.wait(), Some(0));

    let mut server = Server::start(folder.path(), &settings);
    server.wait_for_event("verified all stored data");
    assert!(server.event("points are damaged on the disk").is_none());
    let files = fs::read_dir(folder.path().join("kvdb/db")).unwrap().map(|file| file.unwrap().path());
    let blobs = files.filter(|path| path.extension().is_some_and(|extension| extension == "blob")).max().unwrap();
    let whole = fs::read(&blobs).unwrap();
    let middle = whole.len() / 2;
    File::options().write(true).open(&blobs).unwrap().write_all_at(&[whole[middle] ^ 0x10], middle as u64).unwrap();

    let found = server.wait_for_event("points are damaged on the disk");
    assert_eq!((&found["collection"], &found["shard"], &found["count"]), (&json!("c"), &json!(0), &json!(1)));
    let damaged: u64 = found["points"].as_str().unwrap().parse().unwrap();
    for id in 1..=50 {
        let answer = server.get(&format!("/collections/c/points/{id}"));
        // Memory may still have the vector as it was.
        assert!(answer.status() == 200 || id == damaged, "{id}: {}", answer.status());
        if answer.status() == 200 {
            let point: Value = answer.json().unwrap();
            let vector = point["result"]["vector"].as_array().unwrap();
            assert!(vector.iter().all(|number| (number.as_f64().unwrap() - id as f64 - 0.1).abs() < 1e-5), "{id}");
        }
    }
    let metrics = server.get("/metrics").text().unwrap();
    assert!(metrics.contains("quiver_damage_found_total") && metrics.contains("quiver_scrubbed_timestamp_seconds"));

    // The next start reads all vectors. The log still has them all, too.
    server.signal("KILL");
    server.wait();
    let mut server = Server::start(folder.path(), &settings);
    // Vectors are loaded in the background, so the damage is found either before or after the server is ready.
    let message = "rebuilding a damaged shard from its remaining data";
    let rebuilding = server.event(message).cloned().unwrap_or_else(|| server.wait_for_event(message));
    assert_eq!(rebuilding["has_whole_log"], true);
    for id in 1..=50 {
        let point: Value = server.get(&format!("/collections/c/points/{id}")).json().unwrap();
        assert!((point["result"]["vector"][999].as_f64().unwrap() - id as f64 - 0.1).abs() < 1e-5, "{id}");
    }
    assert_eq!(server.post("/backups", &json!({}))["result"]["collections"]["c"], 50);
    server.post("/backups/verify", &json!({}));
}
