//! The memory of a server process: it is accounted for, given back, and kept within its limit.

use std::io::{BufWriter, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::process::{Server, TIMEOUT, client};

const DIM: usize = 2_048;
const MIB: f64 = (1 << 20) as f64;

/// In a plane, so that graphs are built quickly, and find everything.
fn vector(id: usize) -> Vec<f32> {
    [(id % 200) as f32, (id / 200) as f32].repeat(DIM / 2)
}

/// Fills the collection `c`, and waits until all points are linked.
fn load(server: &Server, folder: &Path, count: usize, flags: &[&str]) {
    let path = folder.join("base.fvecs");
    let mut file = BufWriter::new(std::fs::File::create(&path).unwrap());
    for id in 0..count {
        file.write_all(&(DIM as u32).to_le_bytes()).unwrap();
        let pair: Vec<u8> = vector(id)[..2].iter().flat_map(|number| number.to_le_bytes()).collect();
        file.write_all(&pair.repeat(DIM / 2)).unwrap();
    }
    file.flush().unwrap();
    let mut bench = Command::new(env!("CARGO_BIN_EXE_quiver"));
    bench.args(["bench", "load", "--collection", "c", "--metric", "euclid", "--m", "4", "--ef-construct", "8"]);
    bench.args(["--batch", "100", "--url", &format!("http://{}", server.grpc), "--base"]).arg(path).args(flags);
    let output = bench.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

fn metric(server: &Server, series: &str) -> f64 {
    let metrics = server.get("/metrics").text().unwrap();
    metrics.lines().find_map(|line| line.strip_prefix(series)).unwrap().trim().parse().unwrap()
}

fn report(server: &Server) -> Value {
    server.get("/collections/c/memory").json::<Value>().unwrap()["result"].take()
}

fn wait_until(server: &Server, holds: impl Fn() -> bool) {
    let began = Instant::now();
    while !holds() {
        let parts = || {
            server
                .get("/metrics")
                .text()
                .unwrap()
                .lines()
                .filter(|line| line.contains("memory_"))
                .collect::<Vec<_>>()
                .join("\n")
        };
        assert!(began.elapsed() < 2 * TIMEOUT, "{}", parts());
        std::thread::sleep(Duration::from_millis(200));
    }
}

fn check_found(server: &Server, id: usize) {
    let query = json!({"query": vector(id), "limit": 1, "with_vector": true, "params": {"exact": true}});
    let hit = server.post("/collections/c/points/query", &query)["result"]["points"][0].take();
    assert_eq!((&hit["id"], &hit["score"], &hit["vector"]), (&json!(id), &json!(0.0), &json!(vector(id))));
}

#[test]
fn a_server_at_rest_takes_what_its_collection_reports_and_gives_back_what_was_deleted() {
    const COUNT: usize = 16_000;
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(&folder.path().join("storage"), &[]);
    let empty = metric(&server, "memory_active_bytes");
    let growth = || metric(&server, "memory_active_bytes") - empty;
    load(&server, folder.path(), COUNT, &[]);
    let reported = report(&server)["total_bytes"].as_f64().unwrap();
    // Up to 4 MiB of memtables stay in each database, and buffers and the allocator keep about as much again.
    let overhead = 16.0 * MIB;
    wait_until(&server, || (0.95 * reported..reported + overhead).contains(&growth()));
    let of_vectors = metric(&server, "quiver_memory_bytes{part=\"vectors\"}");
    assert!((of_vectors / (COUNT * DIM * 4) as f64 - 1.0).abs() < 0.02, "{of_vectors}");

    let even: Vec<usize> = (0..COUNT).step_by(2).collect();
    server.post("/collections/c/points/delete?wait=true", &json!({"points": even}));
    wait_until(&server, || growth() < 0.6 * reported);
    check_found(&server, COUNT - 1);
}

#[test]
fn more_vectors_than_there_is_memory_for_are_taken_and_are_there_after_a_kill() {
    let folder = tempfile::tempdir().unwrap();
    let storage = folder.path().join("storage");
    let percent = "STORAGE__QUOTAS__MAX_RESIDENT_MEMORY_PERCENT";
    let of_machine = metric(&Server::start(&storage, &[(percent, "100")]), "quiver_memory_limit_bytes");
    let share = (200.0 * MIB / of_machine * 100.0).ceil().min(100.0).to_string();
    // As small as they would be with so little memory.
    let settings = [(percent, share.as_str()), ("STORAGE__MEMTABLE_MB", "4"), ("STORAGE__BLOCK_CACHE_MB", "8")];
    let mut server = Server::start(&storage, &settings);
    let limit = metric(&server, "quiver_memory_limit_bytes");
    let count = (1.1 * limit) as usize / (DIM * 4);
    load(&server, folder.path(), count, &[]);
    server.wait_for_event(
        "memory is nearly full: vectors of the largest indexes are moved to disk, and may be slower to search",
    );
    for is_restarted in [false, true] {
        if is_restarted {
            drop(server);
            server = Server::start(&storage, &settings);
        }
        assert!(metric(&server, "memory_active_bytes") < limit);
        let components = report(&server)["components"].take();
        assert!(components[0]["disk_bytes"].as_f64() > Some(0.2 * limit), "{components}");
        assert_eq!(components[1]["disk_bytes"], 0, "codes and links fit");
        check_found(&server, 100);
        check_found(&server, count - 1);
    }
}

#[test]
fn vectors_beyond_the_cache_are_stored_once_and_a_start_reads_few_of_them() {
    const COUNT: usize = 4_000;
    const VECTOR_BYTES: f64 = (COUNT * DIM * 4) as f64;
    let folder = tempfile::tempdir().unwrap();
    let storage = folder.path().join("storage");
    let mut server = Server::start(&storage, &[("STORAGE__VECTOR_CACHE_MB", "8")]);
    load(&server, folder.path(), COUNT, &[]);
    wait_until(&server, || metric(&server, "quiver_memory_bytes{part=\"vectors\"}") < MIB);
    check_found(&server, 100);
    server.signal("TERM");
    assert_eq!(server.wait(), Some(0));

    let server = Server::start(&storage, &[("STORAGE__VECTOR_CACHE_MB", "8")]);
    let reads = |source: &str| {
        let (metrics, series) =
            (server.get("/metrics").text().unwrap(), format!("quiver_vector_reads_total{{source=\"{source}\"}} "));
        metrics.lines().find_map(|line| line.strip_prefix(&series)?.parse::<usize>().ok()).unwrap_or(0)
    };
    wait_until(&server, || {
        let lookups = reads("lookup");
        check_found(&server, 3_000);
        reads("lookup") == lookups
    });
    assert!(reads("page_cache") + reads("disk") > 0 && reads("lookup") < COUNT / 2);
    assert_eq!(metric(&server, "quiver_vectors_not_loaded "), 0.0);
    assert!(metric(&server, "quiver_memory_bytes{part=\"vectors\"}") < MIB);
    let files = crate::tidy::all_files(&storage.join("index"));
    assert!((files.iter().map(|file| file.metadata().unwrap().len()).sum::<u64>() as f64) < VECTOR_BYTES / 6.0);
    let maps = std::fs::read_to_string(format!("/proc/{}/maps", server.id())).unwrap();
    assert!(!maps.lines().any(|line| line.contains("/storage/") && line.ends_with("(deleted)")), "{maps}");
}

#[test]
fn on_disk_makes_an_inverted_file_that_is_there_after_a_kill() {
    const COUNT: usize = 3_000;
    let folder = tempfile::tempdir().unwrap();
    let (storage, settings) = (folder.path().join("storage"), [("STORAGE__CHECKPOINT_INTERVAL_S", "1")]);
    let mut server = Server::start(&storage, &settings);
    load(&server, folder.path(), COUNT, &["--on-disk"]);
    let has_lists = |path: &std::path::PathBuf| path.to_string_lossy().ends_with("-centroid-graph");
    wait_until(&server, || crate::tidy::all_files(&storage.join("index")).iter().any(has_lists));
    server.post("/collections/c/points/delete?wait=true", &json!({"points": [2_001]}));
    for is_restarted in [false, true] {
        if is_restarted {
            drop(server);
            server = Server::start(&storage, &settings);
        }
        let query = json!({"query": vector(2_001), "limit": 4, "params": {"hnsw_ef": 4}});
        let hits = server.post("/collections/c/points/query", &query)["result"]["points"].take();
        let mut ids: Vec<u64> = hits.as_array().unwrap().iter().map(|hit| hit["id"].as_u64().unwrap()).collect();
        ids.sort_unstable();
        assert_eq!(ids, [1_801, 2_000, 2_002, 2_201]);
        check_found(&server, COUNT - 1);
        let components = report(&server)["components"].take();
        assert!(components[0]["memory_bytes"].as_f64() < Some(MIB), "{components}");
        assert!(components[1]["lists"].is_object() && components[1]["links"]["memory_bytes"] == 0, "{components}");
    }
}

#[test]
fn a_field_index_moves_to_disk_and_back_while_it_answers_and_is_there_after_a_kill_and_after_damage() {
    let folder = tempfile::tempdir().unwrap();
    let (storage, settings) = (folder.path().join("storage"), [("STORAGE__CHECKPOINT_INTERVAL_S", "1")]);
    let mut server = Server::start(&storage, &settings);
    load_urls(&server);
    let check = |server: &Server| {
        let filter = json!({"must": [{"key": "url", "match": {"value": url(7_001)}}]});
        let hits = server.post("/collections/c/facet", &json!({"key": "url", "filter": filter}));
        assert_eq!(hits["result"]["hits"], json!([{"value": url(7_000), "count": 2}]));
    };
    let is_placed = |server: &Server, on_disk: bool| {
        let [memory, disk] = field_index_mib(server);
        if on_disk { memory < 2.0 && disk > 4.0 } else { memory > 4.0 && disk == 0.0 }
    };
    for on_disk in [false, true, false, true] {
        let index = json!({"field_name": "url", "field_schema": {"type": "keyword", "on_disk": on_disk}});
        server.put("/collections/c/index?wait=true", &index);
        wait_until(&server, || {
            check(&server);
            is_placed(&server, on_disk)
        });
    }
    drop(server);
    server = Server::start(&storage, &settings);
    check(&server);
    assert!(is_placed(&server, true), "{}", report(&server));

    damage_unnamed_files(&server);
    let facet = client().post(server.url("/collections/c/facet")).json(&json!({"key": "url"})).send();
    assert!(facet.is_err(), "{facet:?}");
    assert_eq!(server.wait(), Some(6));
    check(&Server::start(&storage, &settings));
}

#[test]
fn a_field_index_gives_back_what_was_deleted() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(&folder.path().join("storage"), &[]);
    load_urls(&server);
    server.put("/collections/c/index?wait=true", &json!({"field_name": "url", "field_schema": "keyword"}));
    let [full, _] = field_index_mib(&server);
    // So few that the deletion itself begins no compaction.
    server.post("/collections/c/points/delete?wait=true", &json!({"points": (0..5_000).collect::<Vec<_>>()}));
    wait_until(&server, || field_index_mib(&server)[0] < 0.9 * full);
}

/// Two points share each.
fn url(id: usize) -> String {
    format!("{:/>500}", id / 2)
}

fn load_urls(server: &Server) {
    server.put("/collections/c", &json!({"vectors": {}}));
    for first in (0..20_000).step_by(2_000) {
        let point = |id| json!({"id": id, "vector": {}, "payload": {"url": url(id)}});
        server.put(
            "/collections/c/points?wait=true",
            &json!({"points": (first..first + 2_000).map(point).collect::<Vec<_>>()}),
        );
    }
}

/// In memory, and on disk.
fn field_index_mib(server: &Server) -> [f64; 2] {
    let components = report(server)["components"].take();
    let index = components.as_array().unwrap().iter().find(|one| one["kind"] == "payload_index").unwrap();
    ["memory_bytes", "disk_bytes"].map(|name| index[name].as_f64().unwrap() / MIB)
}

/// Changes the first byte of each file of an index, through the server's mapping of it.
fn damage_unnamed_files(server: &Server) {
    let process = Path::new("/proc").join(server.id().to_string());
    let memory = std::fs::File::options().write(true).open(process.join("mem")).unwrap();
    let maps = std::fs::read_to_string(process.join("maps")).unwrap();
    for line in maps.lines().filter(|line| line.contains("/storage/index/") && line.ends_with("(deleted)")) {
        let start = u64::from_str_radix(line.split('-').next().unwrap(), 16).unwrap();
        // Fails if a checkpoint has just ended, whose files these were.
        let _ = memory.write_all_at(b"!", start);
    }
}
