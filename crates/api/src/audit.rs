//! The audit log (docs/access.md#audit-log): who has called what, and with which result.
//!
//! - Every call is in it that needs a key or token where there are any, also if it was refused. Only of refusals that anyone can
//!   cause, some are left out.
//! - Here its lines are made. Whoever writes them must not let a call wait.

use std::collections::HashMap;
use std::time::Duration;

use jiff::Timestamp;
use opentelemetry::trace::TraceId;
use quiver_service::{CallTrace, Identity};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::limiter::Limiter;
use crate::origin::Origin;
use crate::responses::{CLIENT_GONE, ResponseEvent};
use crate::rest;

/// Refusals of callers without a valid key or token that are written per second. With all of them, anyone could fill the disk.
const UNKNOWN_REFUSED_MAX: u32 = 100;

/// Makes the lines of the audit log.
pub(crate) struct AuditLog {
    /// The id of each operation, by its name on either transport.
    ids: HashMap<String, &'static str>,
    trusts_forwarded: bool,
    unknown_refused: Limiter,
    write: Box<dyn Fn(String) + Send + Sync>,
}

/// An audit log entry. Fields that Qdrant's audit log also has use the same names and values.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "AuditEntry")]
pub(crate) struct Entry {
    /// When the response was sent.
    #[schemars(extend("format" = "date-time"))]
    pub(crate) timestamp: String,
    /// The id of the operation.
    #[serde(skip_serializing_if = "Option::is_none")]
    method: Option<String>,
    /// The route, or the gRPC method.
    api: String,
    #[schemars(extend("enum" = ["ApiKey", "Jwt", "None"]))]
    auth_type: String,
    /// The setting that holds the key.
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    /// The subject of the token.
    #[serde(skip_serializing_if = "Option::is_none")]
    subject: Option<String>,
    /// Why the key or token is not valid.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
    /// The client's address.
    #[serde(skip_serializing_if = "Option::is_none")]
    remote: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    collection: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tracing_id: Option<String>,
    #[schemars(extend("enum" = ["ok", "denied", "failed", "cancelled"]))]
    result: String,
    /// The HTTP or gRPC status.
    status: u16,
}

/// Tells whether a member of an entry, as text, is this.
pub(crate) type MemberTest = fn(&Entry, &str) -> bool;

/// The members that entries can be found by.
pub(crate) const MEMBERS: [(&str, MemberTest); 12] = [
    ("timestamp", |entry, text| entry.timestamp == text),
    ("method", |entry, text| entry.method.as_deref() == Some(text)),
    ("api", |entry, text| entry.api == text),
    ("auth_type", |entry, text| entry.auth_type == text),
    ("key", |entry, text| entry.key.as_deref() == Some(text)),
    ("subject", |entry, text| entry.subject.as_deref() == Some(text)),
    ("reason", |entry, text| entry.reason.as_deref() == Some(text)),
    ("remote", |entry, text| entry.remote.as_deref() == Some(text)),
    ("collection", |entry, text| entry.collection.as_deref() == Some(text)),
    ("tracing_id", |entry, text| entry.tracing_id.as_deref() == Some(text)),
    ("result", |entry, text| entry.result == text),
    ("status", |entry, text| text.parse() == Ok(entry.status)),
];

impl AuditLog {
    pub(crate) fn new(trusts_forwarded: bool, write: Box<dyn Fn(String) + Send + Sync>) -> AuditLog {
        let unknown_refused = Limiter::new(UNKNOWN_REFUSED_MAX, Duration::from_secs(1));
        AuditLog { ids: rest::operation_ids().collect(), trusts_forwarded, unknown_refused, write }
    }

    /// Writes the line of a call that was answered. `trace_id`: of the trace that was made of it.
    pub(crate) fn note(&self, event: ResponseEvent<'_>, origin: &Origin, trace_id: Option<TraceId>, call: &CallTrace) {
        let Some(caller) = &call.caller else { return };
        let result = result(event);
        if *caller == Identity::Unknown && result == "denied" && !self.unknown_refused.allows() {
            metrics::counter!("quiver_audit_lines_lost_total").increment(1);
            return;
        }
        let (auth_type, key, subject) = match caller {
            Identity::Unknown => ("None", None, None),
            Identity::Key { setting } => ("ApiKey", Some(*setting), None),
            Identity::Token { subject } => ("Jwt", None, subject.as_deref()),
        };
        let trace_id = || trace_id.or(origin.trace_id()).map(|id| id.to_string());
        let api = event.request_name();
        let remote = origin.forwarded_for.filter(|_| self.trusts_forwarded).or(origin.address);
        let entry = Entry {
            timestamp: Timestamp::now().to_string(),
            method: self.ids.get(&api).map(|id| (*id).to_owned()),
            api,
            auth_type: auth_type.to_owned(),
            key: key.map(str::to_owned),
            subject: subject.map(str::to_owned),
            reason: call.invalid.map(str::to_owned),
            remote: remote.map(|address| address.to_string()),
            collection: call.wanted_collection().map(str::to_owned),
            tracing_id: origin.request_id.clone().or_else(trace_id),
            result: result.to_owned(),
            status: event.status,
        };
        // Texts and numbers can always be written.
        (self.write)(serde_json::to_string(&entry).unwrap_or_default());
    }
}

fn result(event: ResponseEvent<'_>) -> &'static str {
    match (event.is_grpc(), event.status) {
        // UNAUTHENTICATED and PERMISSION_DENIED.
        (false, 401 | 403) | (true, 16 | 7) => "denied",
        (false, 200..=399) | (true, 0) => "ok",
        (false, CLIENT_GONE) | (true, 1) => "cancelled",
        _ => "failed",
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Instant;

    use parking_lot::Mutex;
    use quiver_service::{note_caller, note_name, with_trace};
    use serde_json::{Value, json};

    use super::*;

    /// The line of a call, without its time.
    async fn line(
        trusts_forwarded: bool,
        event: (&'static str, &str, u16),
        caller: Option<Identity>,
        collection: &str,
    ) -> Option<Value> {
        let lines: Arc<Mutex<Vec<String>>> = Arc::default();
        let written = Arc::clone(&lines);
        let log = AuditLog::new(trusts_forwarded, Box::new(move |line| written.lock().push(line)));
        let (_, call) = with_trace(async {
            caller.into_iter().for_each(note_caller);
            note_name(collection);
        })
        .await;
        let (method, route, status) = event;
        let event = ResponseEvent { method, route, status, started: Instant::now(), collection: None };
        let address = |text: &str| Some(text.parse().unwrap());
        let origin = Origin {
            address: address("10.0.0.1"),
            forwarded_for: address("198.51.100.7"),
            request_id: Some("r1".to_owned()),
            ..Origin::default()
        };
        log.note(event, &origin, None, &call);
        let line = lines.lock().pop()?;
        assert!(!line.contains('\n'), "{line}");
        let mut line: Value = serde_json::from_str(&line).unwrap();
        let time = line.as_object_mut().unwrap().remove("timestamp").unwrap();
        time.as_str().unwrap().parse::<Timestamp>().unwrap();
        Some(line)
    }

    #[tokio::test]
    async fn a_line_says_who_did_what_where_and_how_it_ended() {
        let token = |subject: Option<&str>| Identity::Token { subject: subject.map(Arc::from) };
        let upsert = ("PUT", "/collections/{name}/points", 200);
        assert_eq!(
            line(false, upsert, Some(token(Some("ann"))), "c").await.unwrap(),
            json!({
                "method": "upsert_points", "api": "PUT /collections/{name}/points", "auth_type": "Jwt", "subject": "ann",
                "remote": "10.0.0.1", "collection": "c", "tracing_id": "r1", "result": "ok", "status": 200,
            })
        );
        let refused = ("", "/qdrant.Points/Upsert", 7);
        let key = Identity::Key { setting: "read_only_api_key" };
        assert_eq!(
            line(true, refused, Some(key), "c").await.unwrap(),
            json!({
                "method": "upsert_points", "api": "/qdrant.Points/Upsert", "auth_type": "ApiKey",
                "key": "read_only_api_key", "remote": "198.51.100.7", "collection": "c", "tracing_id": "r1",
                "result": "denied", "status": 7,
            })
        );
        assert_eq!(line(false, ("GET", "/healthz", 200), None, "").await, None);
    }

    #[tokio::test]
    async fn a_callers_text_cannot_make_a_line() {
        let name = "a\"}\n{\"result\":\"ok\u{0}".to_owned() + &"x".repeat(1_000_000);
        let line = line(false, ("GET", "/collections/{name}", 404), Some(Identity::Unknown), &name).await.unwrap();
        assert_eq!((&line["result"], &line["auth_type"]), (&json!("failed"), &json!("None")));
        let shown = line["collection"].as_str().unwrap();
        assert!(name.starts_with(shown) && shown.len() == 255, "{shown}");
    }

    #[tokio::test]
    async fn callers_without_a_key_cannot_fill_the_disk() {
        let lines_of = async |caller: Identity| {
            let lines: Arc<Mutex<u32>> = Arc::default();
            let written = Arc::clone(&lines);
            let log = AuditLog::new(false, Box::new(move |_| *written.lock() += 1));
            let (_, call) = with_trace(async { note_caller(caller) }).await;
            let event =
                ResponseEvent { method: "GET", route: "", status: 401, started: Instant::now(), collection: None };
            (0..1_000).for_each(|_| log.note(event, &Origin::default(), None, &call));
            *lines.lock()
        };
        assert_eq!(lines_of(Identity::Key { setting: "read_only_api_key" }).await, 1_000);
        let of_unknown = lines_of(Identity::Unknown).await;
        assert!((UNKNOWN_REFUSED_MAX..1_000).contains(&of_unknown), "{of_unknown}");
    }

    #[test]
    fn an_entry_is_found_by_each_of_its_members() {
        let names = schemars::schema_for!(Entry).get("properties").unwrap().as_object().unwrap().clone();
        let value = |name: &str| if name == "status" { json!(200) } else { json!(name) };
        let entry: Entry =
            serde_json::from_value(names.keys().map(|name| (name.clone(), value(name))).collect()).unwrap();
        assert_eq!(names.len(), MEMBERS.len());
        for (name, has) in MEMBERS {
            assert!(has(&entry, if name == "status" { "200" } else { name }) && !has(&entry, "20"), "{name}");
        }
    }

    #[test]
    fn refusals_are_told_from_failures() {
        for (method, status, want) in [
            ("GET", 200, "ok"),
            ("GET", 202, "ok"),
            ("GET", 400, "failed"),
            ("GET", 401, "denied"),
            ("GET", 403, "denied"),
            ("GET", 499, "cancelled"),
            ("GET", 500, "failed"),
            ("", 0, "ok"),
            ("", 1, "cancelled"),
            ("", 7, "denied"),
            ("", 13, "failed"),
            ("", 16, "denied"),
        ] {
            let event = ResponseEvent { method, route: "", status, started: Instant::now(), collection: None };
            assert_eq!(result(event), want, "{method} {status}");
        }
    }
}
