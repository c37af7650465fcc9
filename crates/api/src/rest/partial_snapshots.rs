//! Partial snapshots of shards (docs/snapshots.md, "Update a copy with partial snapshots").

use axum::extract::multipart::MultipartRejection;
use axum::http::StatusCode;
use axum::response::IntoResponse;
use quiver_service::{ShardManifest, SnapshotsOf};
use schemars::JsonSchema;
use serde::Deserialize;

use super::call::{BodyCall, Call};
use super::envelope::{Answer, Envelope, accepted, answer, success};
use super::form::Form;
use super::snapshots::{check_checksum, receive, streamed};
use crate::snapshots::run;

/// A collection and the number of one of its shards.
type OfShard = (String, u64);

pub(super) async fn manifest(call: Call<OfShard>) -> Envelope<ShardManifest> {
    let (collection, shard) = &call.path;
    answer(call.started, call.service.shard_manifest(collection, *shard).await?)
}

/// Streams what a copy with this manifest lacks, or answers 304.
pub(super) async fn create(BodyCall { call, body }: BodyCall<OfShard, ShardManifest>) -> Answer {
    let (collection, shard) = &call.path;
    let made = call.service.stream_partial_snapshot(collection, *shard, body).await?;
    Ok(made.map_or_else(|| StatusCode::NOT_MODIFIED.into_response(), streamed))
}

pub(super) async fn recover(call: Call<OfShard>, form: Result<Form, MultipartRejection>) -> Answer {
    let checksum = call.params.checksum.clone();
    check_checksum("query parameters", checksum.as_deref())?;
    let (service, (collection, shard)) = (call.service.clone(), call.path.clone());
    service.check_shard(&collection, shard).await?;
    let source = receive(&call, form).await?;
    let of = SnapshotsOf::Shard(collection.clone(), shard);
    let work = async move { service.recover_partial_snapshot(&collection, shard, source, checksum).await };
    match run(of, call.params.wait_for_snapshot(), "recovering from a partial snapshot", work).await? {
        Some(()) => success(call.started, &true),
        None => accepted(call.started),
    }
}

#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "PartialSnapshotRecoverFrom")]
pub(super) struct RecoverFrom {
    /// The address of a server that has the same shard.
    peer_url: String,
    api_key: Option<String>,
}

/// Answers whether the copies differed.
pub(super) async fn recover_from(BodyCall { call, body }: BodyCall<OfShard, RecoverFrom>) -> Answer {
    let (service, (collection, shard)) = (call.service.clone(), call.path.clone());
    service.check_shard(&collection, shard).await?;
    let copy = service.locate_copy(&body.peer_url, body.api_key.as_deref(), &collection, shard)?;
    let of = SnapshotsOf::Shard(collection.clone(), shard);
    let work = async move { service.recover_from_copy(&collection, shard, copy).await };
    match run(of, call.params.wait_for_snapshot(), "recovering what differs from another server", work).await? {
        Some(differed) => success(call.started, &differed),
        None => accepted(call.started),
    }
}
