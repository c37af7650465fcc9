//! Snapshots over REST (docs/snapshots.md).

use std::path::PathBuf;
use std::time::Duration;

use axum::body::Body;
use axum::http::{Request, header};
use quiver_api::auth::Keys;
use serde_json::{Value, json};

use crate::rest::{Answer, Api};
use crate::tidy::all_files;

/// An API with the collection `c` of two shards and 40 points.
async fn with_points() -> Api {
    let api = Api::new().await;
    fill(&api).await;
    api
}

async fn fill(api: &Api) {
    api.put("/collections/c", json!({"vectors": {"size": 2, "distance": "Dot"}, "shard_number": 2})).await.result();
    upsert(api).await;
}

async fn upsert(api: &Api) {
    let points: Vec<Value> = (0..40).map(|id| json!({"id": id, "vector": [id, 1]})).collect();
    api.put("/collections/c/points?wait=true", json!({"points": points})).await.result();
}

async fn delete_all(api: &Api) {
    let ids: Vec<u64> = (0..40).collect();
    api.post("/collections/c/points/delete?wait=true", json!({"points": ids})).await.result();
}

async fn count(api: &Api) -> u64 {
    api.post("/collections/c/points/count", json!({})).await.result()["count"].as_u64().unwrap()
}

/// A form with the file as its field `snapshot`.
fn upload(path: &str, file: &[u8]) -> Request<Body> {
    let start = "--edge\r\ncontent-disposition: form-data; name=\"snapshot\"; filename=\"s\"\r\n\r\n";
    let body = [start.as_bytes(), file, b"\r\n--edge--\r\n"].concat();
    let form = "multipart/form-data; boundary=edge";
    Request::post(path).header(header::CONTENT_TYPE, form).body(Body::from(body)).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshots_are_created_listed_downloaded_recovered_and_deleted() {
    let api = with_points().await;
    for of in ["/collections/c", "/collections/c/shards/1", ""] {
        let route = format!("{of}/snapshots");
        assert_eq!(api.get(&route).await.result(), json!([]));
        let made = api.post(&route, json!({})).await.result();
        let name = made["name"].as_str().unwrap();
        assert!(made["size"].as_u64().unwrap() > 100, "{made}");
        assert_eq!(made["checksum"].as_str().unwrap().len(), 64);
        let time = made["creation_time"].as_str().unwrap();
        assert!(time.len() >= 19 && !time.ends_with('Z') && !time.contains('+'), "{time}");
        assert_eq!(api.get(&route).await.result(), json!([made]));
        let file = api.get(&format!("{route}/{name}")).await;
        assert_eq!(file.headers["content-length"], made["size"].to_string());
        assert_eq!(file.headers["content-disposition"], format!("attachment; filename=\"{name}\""));
        assert!(file.bytes.starts_with(b"QVRSNAP"));
        if !of.is_empty() {
            let checksum = made["checksum"].as_str().unwrap();
            let sent = api.send(upload(&format!("{route}/upload?priority=snapshot&checksum={checksum}"), &file.bytes));
            assert_eq!(sent.await.result(), json!(true));
            for (checksum, status, why) in [
                ("00".repeat(32).as_str(), 400, "checksum mismatch"),
                ("00", 422, "Validation error in query parameters: [checksum: "),
                ("00&priority=none", 400, "Deserialize error in query parameters: "),
            ] {
                let wrong = upload(&format!("{route}/upload?checksum={checksum}"), &file.bytes);
                let (got, text) = api.send(wrong).await.failure();
                assert!(got == status && text.contains(why), "{checksum}: {got} {text}");
            }
            let path = api.folder.path().join("snapshots").join(match of {
                "/collections/c" => format!("c/{name}"),
                _ => format!("c/shards/1/{name}"),
            });
            let body = json!({"location": format!("file://{}", path.display()), "checksum": checksum});
            assert_eq!(api.put(&format!("{route}/recover"), body.clone()).await.result(), json!(true));
            delete_all(&api).await;
            let accepted = api.put(&format!("{route}/recover?wait=false"), body).await;
            assert_eq!((accepted.status.as_u16(), &accepted.json()["status"]), (202, &json!("accepted")));
            wait_until(async || count(&api).await > 0).await;
            upsert(&api).await;
            let missing = format!("file://{}/x.snapshot", path.parent().unwrap().display());
            for (location, want, prefix) in [
                ("file:///etc/passwd", 403, "Forbidden: Snapshot file "),
                ("file:///no/such/file", 403, "Forbidden: Snapshot file "),
                (missing.as_str(), 400, "Bad request: Snapshot file "),
            ] {
                let body = json!({"location": location});
                let (status, text) = api.put(&format!("{route}/recover"), body).await.failure();
                assert!(status == want && text.starts_with(prefix), "{location}: {status} {text}");
            }
            let body = json!({"location": missing, "checksum": "00"});
            assert_eq!(api.put(&format!("{route}/recover"), body).await.failure().0, 422);
            let url = json!({"location": "http://127.0.0.1:1/s.snapshot", "api_key": "k"});
            let (status, text) = api.put(&format!("{route}/recover"), url).await.failure();
            assert_eq!(status, 403);
            assert!(text.contains("service.enable_snapshot_url_recovery"), "{text}");
        }
        let name = format!("{route}/{name}");
        assert_eq!(api.delete(&name).await.result(), json!(true));
        assert_eq!(api.delete(&name).await.failure().0, 404);
        assert_eq!(api.get(&name).await.failure().0, 404);
        assert_eq!(api.get(&route).await.result(), json!([]));
        let accepted = api.post(&format!("{route}?wait=false"), json!({})).await;
        assert_eq!((accepted.status.as_u16(), &accepted.json()["status"]), (202, &json!("accepted")));
        wait_until(async || api.get(&route).await.result().as_array().unwrap().len() == 1).await;
    }
    assert_eq!(count(&api).await, 40);
}

pub(crate) async fn wait_until(condition: impl AsyncFn() -> bool) {
    for _ in 0..1_000 {
        if condition().await {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("the condition is still false after 10 s");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_download_is_not_compressed_so_that_its_length_is_known() {
    let api = with_points().await;
    let point = json!({"id": 0, "vector": [0, 1], "payload": {"text": "x".repeat(10_000)}});
    api.put("/collections/c/points?wait=true", json!({"points": [point]})).await.result();
    let made = api.post("/collections/c/snapshots", json!({})).await.result();
    let download = Request::get(format!("/collections/c/snapshots/{}", made["name"].as_str().unwrap()))
        .header(header::ACCEPT_ENCODING, "gzip, br, zstd");
    let file = api.send(download.body(Body::empty()).unwrap()).await;
    assert_eq!(file.headers["content-length"], made["size"].to_string());
    assert_eq!(file.bytes.len() as u64, made["size"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_of_a_shard_is_streamed_without_being_stored() {
    let api = with_points().await;
    let file = api.get("/collections/c/shards/0/snapshot").await;
    assert_eq!(file.status, 200);
    assert!(!file.headers.contains_key("content-length") && file.bytes.starts_with(b"QVRSNAP"));
    assert!(file.headers["content-disposition"].to_str().unwrap().contains("c-shard-0-"));
    assert_eq!(all_files(&api.folder.path().join("snapshots")), Vec::<PathBuf>::new());
    delete_all(&api).await;
    api.send(upload("/collections/c/shards/0/snapshots/upload", &file.bytes)).await.result();
    let held = count(&api).await;
    assert!(held > 5 && held < 35, "{held} points of one shard");
    let cluster = api.get("/collections/c/cluster").await.result();
    let shards: Vec<_> = cluster["local_shards"].as_array().unwrap().iter().map(|one| &one["shard_id"]).collect();
    assert_eq!(shards, [&json!(0), &json!(1)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_snapshots_and_invalid_files_are_refused() {
    let api = with_points().await;
    for (method, path) in [
        ("GET", "/collections/d/snapshots"),
        ("POST", "/collections/d/snapshots?wait=false"),
        ("GET", "/collections/c/shards/2/snapshots"),
        ("POST", "/collections/c/shards/2/snapshots"),
        ("GET", "/collections/c/shards/2/snapshot"),
        ("GET", "/collections/d/shards/0/snapshot"),
        ("GET", "/collections/c/snapshots/x.snapshot"),
        ("DELETE", "/collections/c/snapshots/..%2f..%2fx.snapshot"),
        ("GET", "/collections/c/shards/0/snapshots/%2e%2e%2fx.snapshot"),
        ("GET", "/snapshots/..%2fx.snapshot"),
        ("DELETE", "/snapshots/x%00.snapshot"),
    ] {
        let (status, text) = api.raw(method, path, Body::empty()).await.failure();
        assert_eq!(status, 404, "{method} {path}: {text}");
        assert!(text.starts_with("Not found: "), "{text}");
    }
    let body = json!({"location": "file:///x"});
    assert_eq!(api.put("/collections/c/shards/2/snapshots/recover", body).await.failure().0, 404);
    assert_eq!(api.send(upload("/collections/c/shards/2/snapshots/upload", b"x")).await.failure().0, 404);
    let (status, text) = api.get("/collections/c/shards/one/snapshots").await.failure();
    assert_eq!(status, 400);
    assert!(text.starts_with("Deserialize error in path parameters"), "{text}");
    for (what, request) in [
        ("no snapshot", upload("/collections/c/snapshots/upload", b"not one")),
        ("of a shard", upload("/collections/c/snapshots/upload", &shard(&api).await.bytes)),
    ] {
        let (status, text) = api.send(request).await.failure();
        assert_eq!(status, 400, "{what}: {text}");
        assert!(text.starts_with("Bad request: "), "{what}: {text}");
    }
    for kind in ["multipart/form-data; boundary=e", "multipart/form-data", "application/octet-stream"] {
        let form = Request::post("/collections/c/snapshots/upload").header("content-type", kind);
        let (status, text) = api.send(form.body(Body::from("--e--\r\n")).unwrap()).await.failure();
        assert!(status == 400 && text.starts_with("Format error in multipart body: "), "{kind}: {status} {text}");
    }
    let name = "--e\r\ncontent-disposition: form-data; name=\"snapshot\"\r\n\r\nx.snapshot\r\n--e--\r\n";
    let form =
        Request::post("/collections/c/snapshots/upload").header("content-type", "multipart/form-data; boundary=e");
    let (status, text) = api.send(form.body(Body::from(name)).unwrap()).await.failure();
    assert!(status == 400 && text.contains("snapshot=@FILE"), "{text}");
    for (location, status, why) in [
        ("/etc/passwd", 403, "Forbidden: Snapshot file path must be inside the snapshots directory, /"),
        ("c/x.snapshot", 400, "Bad request: Snapshot file c/x.snapshot does not exist in /"),
        ("file://c/x.snapshot", 400, "Bad request: Invalid snapshot location: a file's address has its whole path"),
    ] {
        let failure = api.put("/collections/c/snapshots/recover", json!({"location": location})).await.failure();
        assert!(failure.0 == status && failure.1.starts_with(why), "{failure:?}");
    }
    assert_eq!(count(&api).await, 40);
}

async fn shard(api: &Api) -> Answer {
    api.get("/collections/c/shards/0/snapshot").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_of_a_shard_gets_what_it_lacks() {
    const PARTIAL: &str = "/collections/c/shards/0/snapshot/partial";
    let (source, copy) = (with_points().await, with_points().await);
    let of = |what: &str| format!("{PARTIAL}/{what}");
    let scroll = json!({"limit": 100, "with_vector": true});
    let contents = async |api: &Api| api.post("/collections/c/points/scroll", scroll.clone()).await.result();
    let manifest = copy.get(&of("manifest")).await.result();
    assert!(manifest.as_object().unwrap().values().all(|digest| digest.as_str().unwrap().len() == 64), "{manifest}");
    let same = source.post(&of("create"), manifest.clone()).await;
    assert_eq!((same.status.as_u16(), same.text()), (304, ""));

    delete_all(&copy).await;
    let manifest = copy.get(&of("manifest")).await.result();
    let file = source.post(&of("create"), manifest).await;
    assert_eq!(file.status, 200);
    assert!(file.bytes.starts_with(b"QVRSNAP"));
    assert!(file.headers["content-disposition"].to_str().unwrap().contains("c-shard-0-"));
    let (status, text) = copy.send(upload(&of("recover?checksum=00"), &file.bytes)).await.failure();
    assert!(status == 422 && text.contains("checksum"), "{status} {text}");
    assert_eq!(copy.send(upload(&of("recover"), &file.bytes)).await.result(), json!(true));
    let held = count(&copy).await;
    assert!(held > 5 && held < 35, "{held} points of one shard");
    let second = |what: &str| of(what).replace("shards/0", "shards/1");
    let manifest = copy.get(&second("manifest")).await.result();
    let file = source.post(&second("create"), manifest).await;
    let accepted = copy.send(upload(&second("recover?wait=false"), &file.bytes)).await;
    assert_eq!((accepted.status.as_u16(), &accepted.json()["status"]), (202, &json!("accepted")));
    wait_until(async || count(&copy).await == 40).await;
    assert_eq!(contents(&copy).await, contents(&source).await);

    for (what, answer, want, why) in [
        ("of another shard", copy.send(upload(&of("recover"), &file.bytes)).await, 400, "shard key or ID range"),
        ("a whole shard", copy.send(upload(&of("recover"), &shard(&source).await.bytes)).await, 400, "not a partial"),
        ("no ids", copy.post(&of("create"), json!({"a": "b"})).await, 400, "`a` is neither"),
        ("of segments", copy.post(&of("create"), json!({"0": {"segment_id": "0"}})).await, 400, "Format error"),
        ("a URL", copy.post(&of("recover_from"), json!({"peer_url": "http://127.0.0.1:1"})).await, 403, "recovery"),
        ("no shard", copy.get(&of("manifest").replace("/0/", "/2/")).await, 404, "Shard 2 not found"),
        ("no collection", copy.get(&of("manifest").replace("/c/", "/d/")).await, 404, "`d` doesn't exist"),
    ] {
        let (status, text) = answer.failure();
        assert!(status == want && text.contains(why), "{what}: {status} {text}");
    }
    assert_eq!(contents(&copy).await, contents(&source).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_without_write_access_cannot_upload_or_create_snapshots() {
    let keys = Keys::new(Some("full".into()), None, Some("look".into()));
    let api = Api::with(|settings| settings.keys = keys).await;
    let with = |mut request: Request<Body>, key: &str| {
        request.headers_mut().insert("api-key", key.parse().unwrap());
        request
    };
    for route in [
        "/collections/c/snapshots/upload",
        "/collections/c/shards/0/snapshots/upload",
        "/collections/c/shards/0/snapshot/partial/recover",
    ] {
        for (key, status) in [(Some("look"), 403), (Some("no"), 401), (None, 401)] {
            // Reading this body would fail, so the key is checked before.
            let unread = futures::stream::once(async { Err::<Vec<u8>, _>(std::io::Error::other("the body was read")) });
            let mut request = upload(route, b"");
            *request.body_mut() = Body::from_stream(unread);
            let request = if let Some(key) = key { with(request, key) } else { request };
            assert_eq!(api.send(request).await.status, status, "{route} {key:?}");
        }
    }
    let recover = || Request::put("/collections/c/snapshots/recover").body(Body::empty()).unwrap();
    assert_eq!(api.send(with(recover(), "look")).await.status, 403);
    assert_eq!(api.send(with(Request::post("/snapshots").body(Body::empty()).unwrap(), "look")).await.status, 403);
    let list = Request::get("/snapshots").body(Body::empty()).unwrap();
    assert_eq!(api.send(with(list, "look")).await.result(), json!([]));
    assert!(!api.folder.path().join("snapshots").exists(), "nothing was written");
}
