//! Backups over REST (docs/backups.md).

use std::time::Duration;

use quiver_service::{BackupPlace, BackupSchedule, BackupSettings};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::process::TIMEOUT;
use crate::rest::Api;

/// An API that keeps backups in this folder, with the collection `c` of 40 points.
async fn with_points(archive: &TempDir) -> Api {
    let settings = BackupSettings {
        prefix: String::new(),
        previous: None,
        place: BackupPlace::Folder(archive.path().to_owned()),
        interval: Duration::from_secs(3_600),
        schedule: BackupSchedule { every_hours: 24, keep: 14, history_days: 7 },
    };
    let api = Api::open(Some(settings), |_| {}).await;
    api.put("/collections/c", json!({"vectors": {"size": 2, "distance": "Dot"}})).await.result();
    upsert(&api, 0..40).await;
    api
}

async fn upsert(api: &Api, ids: std::ops::Range<u64>) {
    let points: Vec<Value> = ids.map(|id| json!({"id": id, "vector": [id, 1]})).collect();
    api.put("/collections/c/points?wait=true", json!({"points": points})).await.result();
}

async fn count(api: &Api, collection: &str) -> Value {
    api.post(&format!("/collections/{collection}/points/count"), json!({})).await.result()["count"].take()
}

async fn restore(api: &Api, body: Value) -> Value {
    api.post("/backups/restore", body).await.result()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_delete_is_undone() {
    let archive = TempDir::new().unwrap();
    let api = with_points(&archive).await;
    let made = api.post("/backups", json!({})).await.result();
    assert_eq!((&made["collections"], &made["missing"]), (&json!({"c": 40}), &json!({})));
    upsert(&api, 40..50).await;
    assert_eq!(api.delete("/collections/c").await.result(), true);

    let (status, gone) = api.post("/backups/restore", json!({"collection": "c"})).await.failure();
    let until = gone.split("it existed until ").nth(1).and_then(|rest| rest.split(',').next());
    assert!(status == 404 && until.is_some(), "{gone}");
    assert_eq!(restore(&api, json!({"collection": "c", "to": until})).await, true);
    assert_eq!(count(&api, "c").await, 50);
    api.post("/collections/c/points/delete?wait=true", json!({"points": [1, 2, 45]})).await.result();
    upsert(&api, 50..60).await;
    assert_eq!(restore(&api, json!({"collection": "c", "to": until, "missing": true, "name": "c"})).await, true);
    assert_eq!(api.get("/backups/task").await.result()["put_back"], 3);
    assert_eq!(count(&api, "c").await, 60);
    assert_eq!(restore(&api, json!({"collection": "c", "to": made["time"], "name": "old"})).await, true);
    assert_eq!(count(&api, "old").await, 40);
    assert_eq!(api.post("/backups/verify", json!({"time": made["time"]})).await.result(), made);

    let archives = api.get("/backups").await.result();
    let own = &archives[0];
    assert_eq!((archives.as_array().unwrap().len(), &own["backups"]), (1, &json!([made])));
    assert_eq!((&own["collections"][0]["name"], &own["collections"][0]["gaps"]), (&json!("c"), &json!([])));
    assert_eq!(own["schedule"], json!({"every_hours": 24, "keep": 14, "history_days": 7}));
    let changed = json!({"every_hours": 24, "keep": 2, "history_days": 7});
    assert_eq!(api.patch("/backups/schedule", json!({"keep": 2})).await.result(), changed);
    assert_eq!(api.get("/backups").await.result()[0]["schedule"], changed);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_goes_on_after_its_response_without_wait() {
    let archive = TempDir::new().unwrap();
    let api = with_points(&archive).await;
    assert_eq!(api.get("/backups/task").await.result(), Value::Null);
    let answer = api.post("/backups/restore?wait=false", json!({"collection": "c", "name": "copy"})).await;
    let accepted = answer.json();
    assert_eq!((answer.status.as_u16(), &accepted["status"]), (202, &json!("accepted")));
    let over = async {
        loop {
            let task = api.get("/backups/task").await.result();
            if task["is_over"] == true {
                return task;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let task = tokio::time::timeout(TIMEOUT, over).await.unwrap();
    assert_eq!((&task["what"], &task["error"]), (&json!("restoring a collection"), &Value::Null));
    assert!(task["id"].is_string() && task["id"] == accepted["task"], "{task} after {accepted}");
    assert_eq!(count(&api, "copy").await, 40);
}

#[tokio::test(flavor = "multi_thread")]
async fn what_cannot_be_restored_is_refused() {
    let archive = TempDir::new().unwrap();
    let api = with_points(&archive).await;
    for (body, status, why) in [
        (json!({"collection": "c"}), 409, "Collection `c` already exists! Choose another `name` (--as), `replace` it"),
        (json!({"collection": "c", "replace": true, "missing": true}), 422, "missing"),
        (json!({"collection": "d"}), 404, "there was no collection d then, only [\"c\"]"),
        (
            json!({"collection": "c", "to": "1999-01-01"}),
            404,
            "there was no collection c then, nor any other: the current one",
        ),
        (json!({"collection": "c", "to": "2999-01-01"}), 404, "this time is in the future"),
        (json!({"collection": "c", "to": "yesterday"}), 400, "2026-01-31T12:00:00Z, 2026-01-31 12:00"),
        (json!({"collection": "c", "name": "a/b"}), 422, "name"),
        (json!({"collection": "c", "cluster": "other"}), 404, "no backup of cluster other"),
    ] {
        let failure = api.post("/backups/restore", body.clone()).await.failure();
        assert!(failure.0 == status && failure.1.contains(why), "{body}: {failure:?}");
    }
    assert_eq!(api.post("/backups/verify", json!({})).await.status, 404);
    for wrong in [json!({"keep": 0}), json!({"history_days": 0})] {
        assert_eq!(api.patch("/backups/schedule", wrong).await.status, 422);
    }

    let without = Api::new().await;
    for answer in [without.get("/backups").await, without.post("/backups", json!({})).await] {
        let failure = answer.failure();
        assert!(failure.0 == 400 && failure.1.contains("backups are not configured"), "{failure:?}");
    }
}
