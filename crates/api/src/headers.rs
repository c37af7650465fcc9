//! Headers, and metadata of gRPC, that stand for members of requests which the clients of the protocol do not send
//! (docs/compatibility.md, "What Quiver adds").

use axum::http::HeaderMap;
use quiver_model::collection::AliasAction;
use quiver_model::datetime::Timestamp;
use quiver_service::{BackupError, InitFrom, Service};
use serde::de::DeserializeOwned;

use crate::reserved_key;
use crate::status::ApiError;

/// `distinct` and `stats` of a count.
pub(crate) const DISTINCT: &str = "quiver-distinct";
pub(crate) const STATS: &str = "quiver-stats";
/// `with_total` of a facet or a query, and of each query in a batch.
pub(crate) const WITH_TOTAL: &str = "quiver-with-total";
/// `with_version` of a retrieval.
pub(crate) const WITH_VERSION: &str = "quiver-with-version";
/// `only_if.version` and `only_if.exists` of a write.
pub(crate) const IF_VERSION: &str = "quiver-if-version";
pub(crate) const IF_EXISTS: &str = "quiver-if-exists";
/// `expiry_config` of a collection.
pub(crate) const EXPIRY_CONFIG: &str = "quiver-expiry-config";
/// `init_from.collection` of a new collection.
pub(crate) const INIT_FROM: &str = "quiver-init-from";
/// `init_from.fork` of a new collection.
pub(crate) const FORK: &str = "quiver-fork";

/// With `true`, a scroll or a count needs no tenant filter.
pub(crate) const ALL_TENANTS: &str = "quiver-all-tenants";
/// With `true`, the list of shard keys describes their shards.
pub(crate) const WITH_SHARDS: &str = "quiver-with-shards";
/// With `true`, a new shard key is cold until its first use, if the server has an archive.
const COLD: &str = "quiver-cold";
/// The time from which a TTL counts, in the update that turns it on.
const TTL_SINCE: &str = "quiver-ttl-since";

/// `offload_after_s` of a collection.
const OFFLOAD_AFTER: &str = "quiver-offload-after-s";

/// With `true`, each `rename_alias` stands for a `rename_collection`.
pub(crate) const RENAME_COLLECTION: &str = "quiver-rename-collection";

/// Those of a request's headers that are Quiver's own. Most requests have none.
pub(crate) fn own(headers: &HeaderMap) -> HeaderMap {
    let own = headers.iter().filter(|(name, _)| name.as_str().starts_with("quiver-"));
    own.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// The value of a header, if it is there.
pub(crate) fn text(headers: &HeaderMap, name: &str) -> Option<String> {
    headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
}

/// The same, of one that has the JSON of its member.
pub(crate) fn json<T: DeserializeOwned>(headers: &HeaderMap, name: &str) -> Result<Option<T>, ApiError> {
    let parsed = headers.get(name).map(|value| reserved_key::parse_json(value.as_bytes())).transpose();
    parsed.map_err(|error| ApiError::malformed(format_args!("Format error in header {name}: {error}")))
}

/// Whether a switch is on: by its member in the request, or else by its header.
pub(crate) fn is_on(member: Option<bool>, headers: &HeaderMap, name: &str) -> Result<bool, ApiError> {
    Ok(member.or(json(headers, name)?) == Some(true))
}

/// Returns the time from which a new TTL counts, if the headers give one.
pub(crate) fn ttl_since(headers: &HeaderMap) -> Result<Option<Timestamp>, ApiError> {
    let malformed = || ApiError::malformed(format_args!("Format error in header {TTL_SINCE}: expected a datetime"));
    text(headers, TTL_SINCE).map(|time| Timestamp::parse(&time).ok_or_else(malformed)).transpose()
}

/// The collection to copy, if the headers name one.
pub(crate) fn init_from(headers: &HeaderMap) -> Option<InitFrom> {
    text(headers, INIT_FROM).map(|collection| InitFrom { collection, wait: true })
}

/// Returns whether a new collection is a fork, by its member or else by its header. That needs a source.
pub(crate) fn is_fork(member: Option<bool>, headers: &HeaderMap, from: Option<&InitFrom>) -> Result<bool, ApiError> {
    match is_on(member, headers, FORK)? {
        true if from.is_none() => Err(ApiError::wrong_input(format_args!("the header {FORK} needs `init_from`"))),
        is_fork => Ok(is_fork),
    }
}

/// Returns whether a new shard key begins cold, by its member or else by its header. Without an archive, both are ignored.
pub(crate) fn is_cold(member: Option<bool>, headers: &HeaderMap, service: &Service) -> Result<bool, ApiError> {
    Ok(is_on(member, headers, COLD)? && service.has_archive())
}

/// Returns the idle time of a collection, by its member or else by its header.
pub(crate) fn offload_after(
    member: Option<u64>,
    headers: &HeaderMap,
    service: &Service,
) -> Result<Option<u64>, ApiError> {
    match member.or(json(headers, OFFLOAD_AFTER)?) {
        Some(1..) if !service.has_archive() => Err(BackupError::NoArchive.into()),
        seconds => Ok(seconds),
    }
}

/// The actions on aliases, as the headers mean them.
pub(crate) fn alias_actions(headers: &HeaderMap, actions: Vec<AliasAction>) -> Result<Vec<AliasAction>, ApiError> {
    let is_of_collections = is_on(None, headers, RENAME_COLLECTION)?;
    let meant = |action| match action {
        AliasAction::Rename { from, to } if is_of_collections => AliasAction::RenameCollection { from, to },
        other => other,
    };
    Ok(actions.into_iter().map(meant).collect())
}
