//! Snapshots of collections, shards and the node (docs/protocol.md, "Snapshots").

use axum::body::Body;
use axum::extract::multipart::{MultipartError, MultipartRejection};
use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse, Response};
use futures::StreamExt;
use quiver_model::collection::CollectionName;
use quiver_service::{Service, SnapshotBody, SnapshotDescription, SnapshotSource, SnapshotsOf};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::call::{BodyCall, Call, Priority};
use super::envelope::{Answer, accepted, success};
use super::form::{Form, UNPARSED_BYTES_MAX};
use super::reads::from_body;
use crate::checks::{self, At};
use crate::snapshots::{self, missing, run};
use crate::status::{ApiError, Failure};
use crate::times;

/// The parameters of a path: a collection, one of its shards, or neither; and the snapshot's name, if the path has one.
#[derive(Deserialize)]
pub(super) struct Named {
    name: Option<String>,
    shard: Option<u64>,
    snapshot: Option<String>,
}

impl Named {
    fn of(&self) -> SnapshotsOf {
        match (&self.name, self.shard) {
            (None, _) => SnapshotsOf::Node,
            (Some(name), None) => SnapshotsOf::Collection(name.clone()),
            (Some(name), Some(shard)) => SnapshotsOf::Shard(name.clone(), shard),
        }
    }

    fn snapshot(&self) -> &str {
        self.snapshot.as_deref().unwrap_or_default()
    }
}

/// A snapshot.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "SnapshotDescription")]
pub(super) struct SnapshotOut {
    name: String,
    creation_time: Option<String>,
    size: u64,
    checksum: Option<String>,
}

impl From<SnapshotDescription> for SnapshotOut {
    fn from(snapshot: SnapshotDescription) -> SnapshotOut {
        let SnapshotDescription { name, created_at, size, checksum } = snapshot;
        SnapshotOut { name, creation_time: created_at.and_then(times::without_zone), size, checksum }
    }
}

pub(super) async fn create(call: Call<Named>) -> Answer {
    let of = call.path.of();
    // An unknown collection is answered with 404, also with `wait=false`.
    call.service.check_snapshots_of(&of).await?;
    match snapshots::create(call.service.clone(), of, call.params.wait_for_snapshot()).await? {
        Some(snapshot) => success(call.started, &SnapshotOut::from(snapshot)),
        None => accepted(call.started),
    }
}

pub(super) async fn list(call: Call<Named>) -> Answer {
    let snapshots = call.service.snapshots(&call.path.of()).await?;
    success(call.started, &snapshots.into_iter().map(SnapshotOut::from).collect::<Vec<_>>())
}

pub(super) async fn delete(call: Call<Named>) -> Answer {
    let wait = call.params.wait_for_snapshot();
    match snapshots::delete(call.service.clone(), call.path.of(), call.path.snapshot(), wait).await? {
        Some(()) => success(call.started, &true),
        None => accepted(call.started),
    }
}

pub(super) async fn download(call: Call<Named>) -> Answer {
    let name = call.path.snapshot();
    let found = call.service.open_snapshot(&call.path.of(), name).await?;
    Ok(streamed(found.ok_or_else(|| missing(name))?))
}

/// Streams a new snapshot of a shard, without storing it.
pub(super) async fn stream(call: Call<(String, u64)>) -> Answer {
    let (collection, shard) = &call.path;
    Ok(streamed(call.service.stream_shard_snapshot(collection, *shard).await?))
}

pub(super) fn streamed(SnapshotBody { name, size, chunks }: SnapshotBody) -> Response {
    let mut response = Response::new(Body::from_stream(chunks));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    if let Some(size) = size {
        headers.insert(header::CONTENT_LENGTH, HeaderValue::from(size));
    }
    let quoted = name.replace('"', "'");
    if let Ok(disposition) = HeaderValue::from_str(&format!("attachment; filename=\"{quoted}\"")) {
        headers.insert(header::CONTENT_DISPOSITION, disposition);
    }
    response.into_response()
}

#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "SnapshotRecover")]
pub(super) struct Recover {
    location: String,
    #[serde(rename = "priority")]
    _priority: Option<Priority>,
    checksum: Option<String>,
    api_key: Option<String>,
}

/// Refuses a malformed SHA-256 before the file is downloaded or received.
pub(super) fn check_checksum(place: &str, checksum: Option<&str>) -> Result<(), ApiError> {
    match checksum {
        Some(text) if text.len() != 64 || !text.bytes().all(|digit| digit.is_ascii_hexdigit()) => {
            let what = format!("value {text:?} invalid, must be 64 hexadecimal digits");
            Err(ApiError::validation(place, &[Failure::new("checksum", what)]))
        }
        _ => Ok(()),
    }
}

/// The collection or shard to recover. Its name has been checked.
enum Target {
    Collection(CollectionName),
    Shard(String, u64),
}

async fn target(service: &Service, named: &Named) -> Result<Target, ApiError> {
    let name = named.name.clone().unwrap_or_default();
    match named.shard {
        Some(shard) => {
            service.check_shard(&name, shard).await?;
            Ok(Target::Shard(name, shard))
        }
        None => {
            from_body(|errors| checks::name(errors, At::Root.field("collection_name"), &name)).map(Target::Collection)
        }
    }
}

async fn recover_from(call: &Call<Named>, target: Target, source: SnapshotSource, checksum: Option<String>) -> Answer {
    let service = call.service.clone();
    let work = async move {
        match target {
            Target::Collection(name) => service.recover_collection(name, source, checksum).await,
            Target::Shard(name, shard) => service.recover_shard(&name, shard, source, checksum).await,
        }
    };
    match run(call.path.of(), call.params.wait_for_snapshot(), "recovering from a snapshot", work).await? {
        Some(()) => success(call.started, &true),
        None => accepted(call.started),
    }
}

pub(super) async fn recover(BodyCall { call, body }: BodyCall<Named, Recover>) -> Answer {
    check_checksum("JSON body", body.checksum.as_deref())?;
    let target = target(&call.service, &call.path).await?;
    let source = call.service.locate_snapshot(&body.location, body.api_key.as_deref())?;
    recover_from(&call, target, source, body.checksum).await
}

pub(super) async fn upload(call: Call<Named>, form: Result<Form, MultipartRejection>) -> Answer {
    check_checksum("query parameters", call.params.checksum.as_deref())?;
    let target = target(&call.service, &call.path).await?;
    let source = receive(&call, form).await?;
    recover_from(&call, target, source, call.params.checksum.clone()).await
}

/// Receives the file `snapshot` of a form. The API key has been checked before, so nothing is written for callers without write
/// access.
pub(super) async fn receive<P>(
    call: &Call<P>,
    form: Result<Form, MultipartRejection>,
) -> Result<SnapshotSource, ApiError> {
    let format_error = |what: String| ApiError::malformed(format_args!("Format error in multipart body: {what}"));
    let Form { parts: mut form, unparsed } = form.map_err(|rejection| {
        format_error(format!("{}; send a form, as curl does with -F snapshot=@FILE", rejection.body_text()))
    })?;
    let malformed = |error: MultipartError| match unparsed.is_too_long() {
        true => format_error("no field begins within 256 KiB: check the boundary in `Content-Type`".to_owned()),
        false => format_error(error.body_text()),
    };
    let memory = call.service.memory().request();
    memory.add_body(UNPARSED_BYTES_MAX)?;
    let idle_max = call.rest.settings.request_timeout;
    let stalled = |_| ApiError::timeout("the snapshot did not arrive in time");
    loop {
        let field = tokio::time::timeout(idle_max, form.next_field()).await.map_err(stalled)?.map_err(malformed)?;
        let Some(mut field) = field else {
            return Err(format_error("a file named `snapshot` is needed".to_owned()));
        };
        unparsed.clear();
        if field.name() != Some("snapshot") {
            while let Some(bytes) = tokio::time::timeout(idle_max, field.next()).await.map_err(stalled)? {
                bytes.map_err(malformed)?;
                unparsed.clear();
            }
            continue;
        }
        let mut receiving = call.service.receive_snapshot()?;
        let mut is_text = field.file_name().is_none();
        while let Some(bytes) = tokio::time::timeout(idle_max, field.next()).await.map_err(stalled)? {
            let bytes = bytes.map_err(malformed)?;
            unparsed.clear();
            is_text = is_text && !bytes.iter().any(u8::is_ascii_control);
            receiving.write(bytes.into()).await?;
        }
        if is_text {
            return Err(format_error(
                "`snapshot` is a text field, not a file: curl needs an @, as in snapshot=@FILE".to_owned(),
            ));
        }
        return Ok(receiving.into());
    }
}
