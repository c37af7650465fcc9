//! The audit log (docs/access.md#audit-log), over both transports and a restart, and how it is read.

use std::fs;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quiver_api::rest::AuditReader;
use quiver_proto::qdrant as pb;
use quiver_proto::qdrant::points_client::PointsClient;
use reqwest::Method;
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tonic::Request;

use crate::access::token;
use crate::cluster::wait_until;
use crate::process::{Server, TIMEOUT, client};
use crate::rest::Api;

/// The lines in all files, oldest first.
fn lines(folder: &Path) -> Vec<Value> {
    let mut files: Vec<_> = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.sort();
    let text: String = files.iter().map(|file| fs::read_to_string(file).unwrap()).collect();
    // The last one may be half written.
    text.lines().map_while(|line| serde_json::from_str(line).ok()).collect()
}

/// Calls with a key or token. Returns the status.
fn ask(server: &Server, method: Method, path: &str, key: &str, body: &Value) -> u16 {
    let request = client().request(method, server.url(path)).header("x-forwarded-for", "198.51.100.7").json(body);
    let request = if key.is_empty() { request } else { request.header("api-key", key) };
    request.send().unwrap().status().as_u16()
}

/// Counts the points of the collection `c`.
fn count_over_grpc(server: &Server, key: &str) {
    Runtime::new().unwrap().block_on(async {
        let mut points = PointsClient::connect(format!("http://{}", server.grpc)).await.unwrap();
        let mut request = Request::new(pb::CountPoints { collection_name: "c".to_owned(), ..Default::default() });
        if !key.is_empty() {
            request.metadata_mut().insert("api-key", key.parse().unwrap());
        }
        let _ = points.count(request).await;
    });
}

#[test]
fn every_caller_is_in_the_audit_log() {
    let (folder, audit) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let settings = [
        ("AUDIT__ENABLED", "true"),
        ("AUDIT__DIR", audit.path().to_str().unwrap()),
        ("AUDIT__ROTATION", "hourly"),
        ("SERVICE__API_KEY", "full"),
        ("SERVICE__ALT_API_KEY", "other"),
        ("SERVICE__READ_ONLY_API_KEY", "read"),
        ("SERVICE__JWT_RBAC", "true"),
    ];
    let to = |collection: &str, whose: &str| {
        token(b"full", &json!({"sub": whose, "access": [{"collection": collection, "access": "r"}]}))
    };
    let (ann, bob) = (to("c", "ann"), to("d", "bob"));
    let expired = token(b"full", &json!({"exp": 1, "access": "r"}));
    let mut server = Server::start(folder.path(), &settings);
    let config = json!({"vectors": {"size": 2, "distance": "Dot"}});
    let points = json!({"points": [{"id": 1, "vector": [1, 2]}]});
    let alias = json!({"actions": [{"create_alias": {"collection_name": "c", "alias_name": "now"}}]});
    let (one, write, query) = ("/collections/c", "/collections/c/points?wait=true", "/collections/c/points/query");
    for (method, path, key, body, status) in [
        (Method::GET, "/readyz", "", &json!(null), 200),
        (Method::PUT, one, "full", &config, 200),
        (Method::PUT, write, "other", &points, 200),
        (Method::POST, query, ann.as_str(), &json!({"query": [1, 2]}), 200),
        (Method::POST, "/collections/d/points/query", ann.as_str(), &json!({"query": [1, 2]}), 403),
        (Method::DELETE, one, "read", &json!(null), 403),
        (Method::GET, one, "", &json!(null), 401),
        (Method::GET, one, expired.as_str(), &json!(null), 401),
        (Method::POST, "/collections/aliases", "full", &alias, 200),
        // Deletes nothing.
        (Method::DELETE, "/collections/now", "full", &json!(null), 200),
        (Method::DELETE, "/collections/now", "read", &json!(null), 403),
        (Method::GET, "/collections/now", "", &json!(null), 401),
        (Method::POST, "/collections/now/points/query", bob.as_str(), &json!({"query": [1, 2]}), 403),
        // No archive is set.
        (Method::POST, "/backups/restore", "full", &json!({"collection": "c"}), 400),
    ] {
        assert_eq!(ask(&server, method, path, key, body), status, "{path} {key}");
    }
    ["read", ann.as_str(), ""].into_iter().for_each(|key| count_over_grpc(&server, key));

    let key = |setting: &str| json!({"auth_type": "ApiKey", "key": setting});
    let (of_ann, unknown) = (json!({"auth_type": "Jwt", "subject": "ann"}), json!({"auth_type": "None"}));
    let want = [
        ("create_collection", key("api_key"), json!("c"), "ok", 200),
        ("upsert_points", key("alt_api_key"), json!("c"), "ok", 200),
        ("query_points", of_ann.clone(), json!("c"), "ok", 200),
        ("query_points", of_ann.clone(), json!("d"), "denied", 403),
        ("delete_collection", key("read_only_api_key"), json!("c"), "denied", 403),
        ("get_collection", unknown.clone(), json!("c"), "denied", 401),
        ("get_collection", json!({"auth_type": "None", "reason": "the token has expired"}), json!("c"), "denied", 401),
        ("update_aliases", key("api_key"), json!(null), "ok", 200),
        ("delete_collection", key("api_key"), json!("now"), "ok", 200),
        ("delete_collection", key("read_only_api_key"), json!("c"), "denied", 403),
        ("get_collection", unknown.clone(), json!("c"), "denied", 401),
        ("query_points", json!({"auth_type": "Jwt", "subject": "bob"}), json!("c"), "denied", 403),
        ("restore_backup", key("api_key"), json!("c"), "failed", 400),
        ("count_points", key("read_only_api_key"), json!("c"), "ok", 0),
        ("count_points", of_ann, json!("c"), "ok", 0),
        // Its message is not read.
        ("count_points", unknown, json!(null), "denied", 16),
    ];
    assert_eq!(
        server.wait_for_event("a request was rejected: its key or token is not valid")["why"],
        "the token has expired"
    );
    wait_until("all lines are written", || lines(audit.path()).len() >= want.len());
    let found = lines(audit.path());
    assert_eq!(found.len(), want.len(), "{found:#?}");
    for (line, (method, caller, collection, result, status)) in found.iter().zip(&want) {
        let shown = (line["method"].as_str(), &line["collection"], line["result"].as_str(), line["status"].as_u64());
        assert_eq!(shown, (Some(*method), collection, Some(*result), Some(*status)), "{line}");
        let member = |name: &str| (line.get(name), caller.get(name));
        for (found, want) in ["auth_type", "key", "subject", "reason"].map(member) {
            assert_eq!(found, want, "{line}");
        }
        assert_eq!(line["remote"], "127.0.0.1", "forwarded addresses are not trusted");
    }

    server.signal("TERM");
    assert_eq!(server.wait(), Some(0));
    let mut server = Server::start(folder.path(), &settings);
    assert_eq!(ask(&server, Method::GET, "/collections", "full", &json!(null)), 200);
    server.signal("TERM");
    assert_eq!(server.wait(), Some(0));
    let found = lines(audit.path());
    assert_eq!((found.len(), &found[want.len()]["method"]), (want.len() + 1, &json!("get_collections")));
    let names = fs::read_dir(audit.path()).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    // audit.2026-01-31-09.log
    names.for_each(|name| assert_eq!(name.len(), 23, "{name}"));
}

#[test]
fn a_folder_that_cannot_be_written_to_stops_the_start() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("file");
    fs::write(&file, "").unwrap();
    let settings = [("AUDIT__ENABLED", "true"), ("AUDIT__DIR", file.to_str().unwrap())];
    let mut command = crate::process::command(&folder.path().join("storage"), &settings);
    crate::process::check_refused(&mut command, 1, &["error: cannot write the audit log: ", file.to_str().unwrap()]);
}

#[test]
fn entries_are_found_by_time_and_members() {
    let (folder, audit) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let old = |second: u32| {
        let members = r#""api":"GET /","auth_type":"None","result":"ok","status":200"#;
        format!("{{\"timestamp\":\"2020-01-31T00:{:02}:{:02}.000000001Z\",{members}}}\n", second / 60, second % 60)
    };
    let torn = format!("{}\n", &old(150)[..60]);
    fs::write(audit.path().join("audit.2020-01-31.log"), (0..150).map(old).collect::<String>() + &torn).unwrap();
    let backups = tempfile::tempdir().unwrap();
    let settings = [
        ("AUDIT__ENABLED", "true"),
        ("AUDIT__DIR", audit.path().to_str().unwrap()),
        ("BACKUPS__PATH", backups.path().to_str().unwrap()),
    ];
    let server = Server::start(folder.path(), &settings);
    let access: Value = server.get("/access").json().unwrap();
    assert_eq!((&access["result"]["has_audit_log"], &access["result"]["has_backups"]), (&json!(true), &json!(true)));
    let find = |request: Value| server.post("/audit/logs", &request)["result"]["entries"].as_array().unwrap().clone();

    for name in ["a", "b", "c"] {
        assert_eq!(server.get(&format!("/collections/{name}")).status(), 404);
        assert_eq!(find(json!({"limit": 1}))[0]["collection"], name, "what was just written");
    }
    let failed = find(json!({"filters": {"status": "404", "method": "get_collection"}}));
    assert_eq!(failed.iter().map(|entry| &entry["collection"]).collect::<Vec<_>>(), ["c", "b", "a"]);
    let stored = fs::read_dir(audit.path()).unwrap().map(|file| fs::read_to_string(file.unwrap().path()).unwrap());
    let stored: Vec<Value> =
        stored.collect::<String>().lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
    assert!(failed.iter().all(|entry| stored.contains(entry)), "{failed:?}");
    assert_eq!(find(json!({"filters": {"status": "200", "method": "get_collection"}})).len(), 0);

    let of_seconds =
        |seconds: Range<u32>| seconds.rev().map(|second| old(second).parse().unwrap()).collect::<Vec<Value>>();
    let first_page = find(json!({"time_to": "2021-01-01"}));
    assert_eq!(first_page, of_seconds(50..150));
    assert_eq!(find(json!({"time_to": first_page[99]["timestamp"]})), of_seconds(0..50));
    let (from, to) = ("2020-01-31T01:00:07.000000001+01:00", "2020-01-31T00:00:09.000000002Z");
    assert_eq!(find(json!({"time_from": from, "time_to": to})), of_seconds(7..10));

    for (request, status) in [
        (json!({"limit": 0}), 422),
        (json!({"limit": 10_001}), 422),
        (json!({"filters": {"user": "ann"}}), 422),
        (json!({"time_from": "yesterday"}), 400),
    ] {
        assert_eq!(ask(&server, Method::POST, "/audit/logs", "", &request), status, "{request}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reading_needs_an_audit_log_and_ends_with_the_timeout() {
    let (status, text) = Api::new().await.post("/audit/logs", json!({})).await.failure();
    assert!(status == 400 && text.contains("audit.enabled"), "{status} {text}");

    let (stopped, has_stopped) = std::sync::mpsc::channel();
    let endless: AuditReader = Arc::new(move |_, take| {
        while take(b"").is_continue() {
            std::thread::sleep(Duration::from_millis(1));
        }
        stopped.send(()).unwrap();
        Ok(())
    });
    let api = Api::with(|settings| settings.audit_log = Some(endless)).await;
    assert_eq!(api.post("/audit/logs?timeout=1", json!({})).await.failure().0, 408);
    has_stopped.recv_timeout(TIMEOUT).unwrap();
}
