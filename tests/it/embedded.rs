//! Tests of a server that runs inside the test's process.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::time::{Duration, Instant};

use quiver::{Server, Settings};
use reqwest::Method;
use serde_json::{Value, json};

use crate::process::TIMEOUT;

#[path = "../../examples/embedded.rs"]
mod example;

/// Each test has its own loopback address, so that no other test takes a port that it has released.
fn settings(folder: &Path, host: &str) -> Settings {
    Settings::new()
        .yaml("service: {http_port: 0, grpc_port: 0}")
        .set("service.host", host)
        .set("storage.storage_path", folder.join("storage").display())
        .set("storage.snapshots_path", folder.join("snapshots").display())
}

async fn send(server: &Server, method: Method, path: &str, body: Value) -> reqwest::Result<String> {
    quiver_tls::install_provider();
    let client = reqwest::Client::builder().no_proxy().timeout(TIMEOUT).build()?;
    let request = client.request(method, format!("http://{}{path}", server.rest_address())).json(&body);
    request.send().await?.error_for_status()?.text().await
}

#[test]
fn the_example_finds_its_point() {
    example::main().unwrap();
}

#[tokio::test]
async fn a_dropped_server_releases_its_data_and_ports() {
    let (folder, archive) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let settings = settings(folder.path(), "127.0.89.1")
        .set("backups.path", archive.path().display())
        .set("cluster.enabled", true);
    let peer_port = TcpListener::bind("127.0.89.1:0").unwrap().local_addr().unwrap().port();
    let settings = settings.set("cluster.p2p.port", peer_port);
    let server = Server::start(&settings).unwrap();
    let (rest, grpc) = (server.rest_address(), server.grpc_address());
    send(&server, Method::PUT, "/collections/c", json!({"vectors": {}})).await.unwrap();
    let error = Server::start(&settings.clone().set("cluster.p2p.port", 0)).unwrap_err();
    assert!(error.to_string().contains("choose another storage path"), "{error}");

    // This connection cannot confirm its closing while the only thread of its runtime is blocked.
    let client = qdrant_client::Qdrant::from_url(&format!("http://{grpc}")).timeout(TIMEOUT).build().unwrap();
    assert!(client.collection_exists("c").await.unwrap());
    let began = Instant::now();
    drop(server);
    assert!(began.elapsed() < Duration::from_secs(30));

    let server =
        Server::start(&settings.set("service.http_port", rest.port()).set("service.grpc_port", grpc.port())).unwrap();
    assert_eq!((server.rest_address(), server.grpc_address()), (rest, grpc));
    send(&server, Method::GET, "/collections/c", Value::Null).await.unwrap();
    assert!(send(&server, Method::GET, "/metrics", Value::Null).await.unwrap().contains("quiver_memory_limit_bytes"));
    server.stop().unwrap();

    let status = fs::read_to_string("/proc/self/status").unwrap();
    let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:")).unwrap().trim();
    assert_eq!(u64::from_str_radix(caught, 16).unwrap() & (1 << (libc::SIGTERM - 1)), 0);
}

#[tokio::test]
async fn a_failed_server_stops_serving_and_can_be_started_again() {
    let folder = tempfile::tempdir().unwrap();
    let settings = settings(folder.path(), "127.0.89.2").set("storage.memtable_mb", 1);
    // This start fails after it has opened the databases.
    let error = Server::start(&settings.clone().set("storage.snapshots_path", "/dev/null/snapshots")).unwrap_err();
    assert!(error.to_string().contains("/dev/null/snapshots"), "{error}");
    let server = Server::start(&settings).unwrap();
    send(&server, Method::PUT, "/collections/c", json!({"vectors": {}})).await.unwrap();
    assert!(!server.has_failed());

    let (database, moved) = (folder.path().join("storage/kvdb/db"), folder.path().join("moved"));
    let upsert = async |id: u64| {
        let points = json!({"points": [{"id": id, "vector": {}, "payload": {"text": "x".repeat(300_000)}}]});
        send(&server, Method::PUT, "/collections/c/points?wait=true", points).await
    };
    upsert(0).await.unwrap();
    fs::rename(&database, &moved).unwrap();
    let mut last = 0;
    let failure = async {
        while upsert(last + 1).await.is_ok() {
            last += 1;
        }
        server.failed().await;
        while send(&server, Method::GET, "/healthz", Value::Null).await.is_ok() {}
    };
    tokio::time::timeout(TIMEOUT, failure).await.unwrap();
    assert!(server.has_failed());
    let error = server.stop().unwrap_err();
    assert!(error.to_string().contains("kvdb"), "{error}");

    fs::rename(&moved, &database).unwrap();
    let server = Server::start(&settings).unwrap();
    send(&server, Method::GET, &format!("/collections/c/points/{last}"), Value::Null).await.unwrap();
}

#[test]
fn wrong_settings_are_refused_by_name() {
    let folder = tempfile::tempdir().unwrap();
    let valid = || settings(folder.path(), "127.0.0.1");
    for (wrong, want) in [
        (valid().set("service.http_prot", 1), "is `service.http_port` meant?"),
        (valid().set("backups.keep", 0), "`backups.keep` in the program's configuration is invalid"),
        (valid().set("audit", true).set("audit.enabled", true), "expected a section"),
        (valid().yaml("service: {"), "not valid YAML"),
    ] {
        let error = Server::start(&wrong).unwrap_err();
        assert!(error.to_string().contains(want), "{error}");
    }
}
