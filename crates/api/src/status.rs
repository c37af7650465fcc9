//! Errors as clients see them (docs/protocol.md, "Status codes"): their HTTP statuses and all of their texts.

use std::time::Duration;

use axum::http::{HeaderMap, HeaderValue};

use crate::auth::Denied;
use crate::limiter::Limiter;
pub use crate::version::PROTOCOL_VERSION;
use quiver_model::collection::{NAMES_MAX, VectorConflict};
use quiver_model::query::InvalidLevel;
use quiver_service::{self as service, CallTrace, Forbidden, Gap, Overload, note_invalid};
use quiver_shard::BUCKETS_MAX;

use crate::{strict, times};

/// The title that both transports report. Clients compare it.
pub const TITLE: &str = "qdrant - vector search engine";
/// Header of a read's response: `shard=index,...`, the last applied log entry of each shard that was read.
pub(crate) const APPLIED_INDEX_HEADER: &str = "quiver-applied-index";
/// The response header with a warning: the request did something that its caller probably does not mean. There may be several.
pub(crate) const WARNING_HEADER: &str = "quiver-warning";

/// Adds the warnings of a call to the headers of its response.
pub(crate) fn add_warnings(headers: &mut HeaderMap, seen: &CallTrace) {
    for warning in &seen.warnings {
        let text = warning.replace(|one: char| !(' '..='~').contains(&one), "?");
        if let Ok(value) = HeaderValue::from_str(&text) {
            headers.append(WARNING_HEADER, value);
        }
    }
}

/// Keys and tokens that are not valid and are logged per minute: anyone can send them.
const INVALID_KEYS_LOGGED_MAX: u32 = 10;

/// Seconds after which a refused request may be retried.
pub type RetryAfterS = u32;

/// Kinds of errors, with their HTTP status and gRPC code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// 400, INVALID_ARGUMENT.
    BadInput,
    /// 422, INVALID_ARGUMENT.
    Validation,
    /// 404, NOT_FOUND.
    NotFound,
    /// 409, ALREADY_EXISTS.
    AlreadyExists,
    /// 409, ABORTED.
    Conflict,
    /// 401, UNAUTHENTICATED.
    Unauthenticated,
    /// 403, PERMISSION_DENIED.
    Forbidden,
    /// 405, UNIMPLEMENTED.
    Standalone,
    /// 408, DEADLINE_EXCEEDED.
    Timeout,
    /// 429, RESOURCE_EXHAUSTED, with a retry hint.
    Overloaded,
    /// 500, INTERNAL.
    Unexpected,
    /// 501, UNIMPLEMENTED.
    Unimplemented,
    /// 503, UNAVAILABLE.
    Unavailable,
    /// 400, DATA_LOSS.
    DataLoss,
    /// 507, RESOURCE_EXHAUSTED.
    NoRoom,
}

/// An error as it is sent to a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApiError {
    /// Decides the status code.
    pub kind: Kind,
    /// Complete, with the prefix of its kind.
    pub text: String,
    /// When the request may be retried.
    pub retry_after_s: Option<RetryAfterS>,
}

impl ApiError {
    fn new(kind: Kind, text: String) -> ApiError {
        ApiError { kind, text, retry_after_s: None }
    }
    /// A call was refused because there is too much or too little of something, which `reason` names. Each refusal becomes an
    /// answer here, so they are counted here.
    fn refused(reason: &'static str, kind: Kind, text: String, retry_after_s: Option<RetryAfterS>) -> ApiError {
        metrics::counter!("quiver_refused_total", "reason" => reason).increment(1);
        ApiError { kind, text, retry_after_s }
    }
    /// `Wrong input: ...`.
    pub fn wrong_input(text: impl std::fmt::Display) -> ApiError {
        ApiError::new(Kind::BadInput, format!("Wrong input: {text}"))
    }
    /// `Bad request: ...`.
    pub fn bad_request(text: impl std::fmt::Display) -> ApiError {
        ApiError::new(Kind::BadInput, format!("Bad request: {text}"))
    }
    /// Bad input, with `text` as it is: `Format error in JSON body: ...`, `Deserialize error in ...`.
    pub fn malformed(text: impl std::fmt::Display) -> ApiError {
        ApiError::new(Kind::BadInput, text.to_string())
    }
    /// All failed fields. `place` is `JSON body`, `body` (gRPC), `path parameters` or `query parameters`.
    pub fn validation(place: &str, failures: &[Failure]) -> ApiError {
        let list: Vec<String> = failures.iter().map(|f| format!("{}: {}", f.path, f.message)).collect();
        ApiError::new(Kind::Validation, format!("Validation error in {place}: [{}]", list.join("; ")))
    }
    /// `Not found: ...`.
    pub fn not_found(text: impl std::fmt::Display) -> ApiError {
        ApiError::new(Kind::NotFound, format!("Not found: {text}"))
    }
    /// `Not implemented: ...`, with the name of the missing feature.
    pub fn unimplemented(what: impl std::fmt::Display) -> ApiError {
        ApiError::new(Kind::Unimplemented, format!("Not implemented: {what}"))
    }
    /// An operation on other nodes was sent to a server that is not part of a cluster.
    pub fn standalone() -> ApiError {
        ApiError::new(Kind::Standalone, "Qdrant is running in standalone mode".to_owned())
    }
    /// The server has no place for another connection, and enough of them wait for one.
    pub fn too_many_connections() -> ApiError {
        let text = "Service unavailable: too many connections. Retry after 1s".to_owned();
        ApiError::refused("connections", Kind::Unavailable, text, Some(1))
    }
    /// The key or token is not valid. Operators are told why, callers are not.
    fn unauthenticated(why: &'static str) -> ApiError {
        static LOGGED: Limiter = Limiter::new(INVALID_KEYS_LOGGED_MAX, Duration::from_secs(60));
        note_invalid(why);
        if LOGGED.allows() {
            tracing::warn!(why, "a request was rejected: its key or token is not valid");
        }
        ApiError::new(Kind::Unauthenticated, "Invalid API key or JWT".to_owned())
    }
    /// A web page of another origin has sent a change.
    pub fn cross_origin() -> ApiError {
        let text = "Forbidden: web pages of other origins cannot change anything here (service.enable_cors)";
        ApiError::new(Kind::Forbidden, text.to_owned())
    }
    /// A request names a host that `service.allowed_hosts` would have to list.
    pub fn foreign_host(why: impl std::fmt::Display) -> ApiError {
        ApiError::new(
            Kind::Forbidden,
            format!("Forbidden: {why}; if the host is yours, add it to service.allowed_hosts"),
        )
    }
    /// `Timeout: ...`.
    pub fn timeout(text: impl std::fmt::Display) -> ApiError {
        ApiError::new(Kind::Timeout, format!("Timeout: {text}"))
    }
    /// `Service internal error: ...`.
    pub fn internal(text: impl std::fmt::Display) -> ApiError {
        ApiError::new(Kind::Unexpected, format!("Service internal error: {text}"))
    }
    /// `Payload error: ...`: the body has more than `bytes_max` bytes; `bytes` if their number is known.
    pub fn too_large(bytes: Option<usize>, bytes_max: usize) -> ApiError {
        ApiError::malformed(match bytes {
            Some(bytes) => {
                format!(
                    "Payload error: JSON payload ({bytes} bytes) is larger than allowed (limit: {bytes_max} bytes)."
                )
            }
            None => format!("Payload error: JSON payload has exceeded limit ({bytes_max} bytes)."),
        })
    }

    /// The HTTP status code.
    pub fn http_status(&self) -> u16 {
        match self.kind {
            Kind::BadInput | Kind::DataLoss => 400,
            Kind::Validation => 422,
            Kind::NotFound => 404,
            Kind::AlreadyExists | Kind::Conflict => 409,
            Kind::Unauthenticated => 401,
            Kind::Forbidden => 403,
            Kind::Standalone => 405,
            Kind::Timeout => 408,
            Kind::Overloaded => 429,
            Kind::Unexpected => 500,
            Kind::Unimplemented => 501,
            Kind::Unavailable => 503,
            Kind::NoRoom => 507,
        }
    }
}

/// One failed field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// Its path, with dots and `[i]`, and `?` for a member of a map.
    pub path: String,
    /// What is wrong with it.
    pub message: String,
}

impl Failure {
    /// A failure of the field at `path`.
    pub fn new(path: impl Into<String>, message: impl Into<String>) -> Failure {
        Failure { path: path.into(), message: message.into() }
    }
}

impl From<Denied> for ApiError {
    fn from(denied: Denied) -> ApiError {
        match denied {
            Denied::KeyMissing => ApiError::new(
                Kind::Unauthenticated,
                "Must provide an API key or an Authorization bearer token".to_owned(),
            ),
            Denied::KeyUnknown(why) => ApiError::unauthenticated(why),
            Denied::Forbidden(forbidden) => forbidden.into(),
        }
    }
}

impl From<Forbidden> for ApiError {
    fn from(forbidden: Forbidden) -> ApiError {
        let why = match forbidden {
            Forbidden::ReadOnly => "this key may read, not write or manage".to_owned(),
            Forbidden::Operation => "this token does not allow the operation".to_owned(),
            Forbidden::Collection { name } => format!("Access to collection {name} is required"),
            Forbidden::OnCollection { name } => format!("this token does not allow the operation on collection {name}"),
            Forbidden::GivenAway => {
                "points must keep the payload values that this token is restricted to, without adding other values to \
                 those fields; a point that is shared with other tenants must keep their values too"
                    .to_owned()
            }
            Forbidden::OtherTenants => {
                "this token is restricted to different payload values in these collections: read each one separately"
                    .to_owned()
            }
            Forbidden::NotByTenant { what } => {
                format!("{what} depends on all points, and this token is restricted to some")
            }
        };
        ApiError::new(Kind::Forbidden, format!("Forbidden: {why}"))
    }
}

impl From<Overload> for ApiError {
    fn from(by: Overload) -> ApiError {
        let (reason, what, retry_after_s) = match by {
            Overload::Calls => ("calls", "too many concurrent requests", 1),
            Overload::Requests => ("request_bytes", "too many bytes of requests in progress", 1),
            Overload::Answers => ("answer_bytes", "too many bytes of responses in progress", 1),
            Overload::Searches => ("searches", "too many searches are queued", 1),
            Overload::Writes => ("writes", "too many writes in progress", 1),
            Overload::Index => ("index", "the index is behind the writes", 5),
            Overload::Copies => ("copies", "too many copies of points are running", 5),
            Overload::Snapshots => ("snapshots", "too many snapshots in progress", 5),
            Overload::Backups => ("backups", "this node is busy with another backup, check or restore", 10),
            Overload::Inference => ("inference", "too many texts and images are queued for a model", 5),
        };
        let text = format!("Rate limiting exceeded: {what}. Retry after {retry_after_s}s");
        ApiError::refused(reason, Kind::Overloaded, text, Some(retry_after_s))
    }
}

impl From<quiver_inference::Error> for ApiError {
    fn from(error: quiver_inference::Error) -> ApiError {
        use quiver_inference::Error as E;
        match error {
            E::UnknownModel(_) | E::Input(_) => ApiError::wrong_input(error),
            E::Overloaded => Overload::Inference.into(),
            E::RateLimited { retry_after_s, .. } => {
                let text = format!("Rate limiting exceeded: {error}. Retry after {retry_after_s}s");
                ApiError::refused("inference", Kind::Overloaded, text, Some(retry_after_s.into()))
            }
            E::Endpoint { .. } => ApiError::new(Kind::Unavailable, format!("Service unavailable: {error}")),
            E::Failed(_) => ApiError::internal(error),
        }
    }
}

impl From<service::Error> for ApiError {
    fn from(error: service::Error) -> ApiError {
        use service::Error as E;
        match error {
            E::CollectionNotFound { name } => ApiError::not_found(format_args!("Collection `{name}` doesn't exist!")),
            E::LookupNotFound { name } => ApiError::not_found(format_args!("Collection {name} not found")),
            E::CollectionExists { name } => {
                ApiError::new(Kind::AlreadyExists, format!("Wrong input: Collection `{name}` already exists!"))
            }
            E::SeveralCollections { name } => ApiError::wrong_input(format_args!(
                "`{name}` refers to several collections. Their points can be read together; this operation needs one \
                 collection"
            )),
            E::TooManyCollections => {
                ApiError::wrong_input(format_args!("a list or an alias has at most {NAMES_MAX} collections"))
            }
            E::VectorsDiffer { name, collections: (one, other) } => ApiError::wrong_input(format_args!(
                "Collections `{one}` and `{other}` cannot be searched together: vector {name:?} must be in both, with the same `size`, `distance`, `multivector_config` and `modifier`"
            )),
            E::ModelUnknown { name, known } if known.is_empty() => ApiError::internal(format_args!(
                "InferenceService is not configured: of all models only `qdrant/bm25` is served, not `{name}`; \
                 `inference.models` in the server's settings adds others"
            )),
            E::ModelUnknown { name, known } => ApiError::wrong_input(format_args!(
                "there is no model `{name}`; this server has `{}` and `qdrant/bm25`",
                known.join("`, `")
            )),
            E::Model(error) => error.into(),
            E::CopyMisfit { why } => ApiError::wrong_input(format_args!("Can't copy the collection: {why}")),
            E::CopyUnderWay { name } => ApiError::new(
                Kind::Conflict,
                format!("Conflict: Collection `{name}` is being copied; wait for the end, or abort the copy"),
            ),
            E::CopyAborted => {
                ApiError::new(Kind::Conflict, "Conflict: the copy was aborted, or its source deleted".to_owned())
            }
            E::NameTaken { name } => {
                ApiError::wrong_input(format_args!("Can't use `{name}`: an alias of this name already exists"))
            }
            E::AliasNotFound { alias } => ApiError::not_found(format_args!("Alias {alias} does not exists!")),
            E::PointNotFound { id } => ApiError::not_found(format_args!("No point with id {id} found")),
            E::TextNotFound { id } => {
                ApiError::not_found(format_args!("No point with id {id} found; to search for a text, send its vector"))
            }
            E::PreconditionFailed => {
                let text = "Conflict: the point does not satisfy `only_if` and was not changed; read it again";
                ApiError::new(Kind::Conflict, text.to_owned())
            }
            E::NotOnePoint => ApiError::wrong_input(
                "a write with `only_if` names one point by its id, under one shard key; in a batch each operation has its own",
            ),
            E::VectorNotFound { id, name } => {
                ApiError::not_found(format_args!("Vector with name \"{name}\" for point {id} not found"))
            }
            E::VectorNameUnknown { name } => {
                let name = match name.as_str() {
                    "" => "no name was given, and the collection has no unnamed vector",
                    name => name,
                };
                ApiError::wrong_input(format_args!("Not existing vector name error: {name}"))
            }
            E::VectorExists { name, clash } => ApiError::wrong_input(match clash {
                VectorConflict::OtherDense => format!("Vector `{name}` already exists with a different configuration"),
                VectorConflict::OtherSparse => {
                    format!("Sparse vector `{name}` already exists with a different configuration")
                }
                VectorConflict::IsSparse => format!("Vector `{name}` already exists as a sparse vector"),
                VectorConflict::IsDense => format!("Vector `{name}` already exists as a dense vector"),
            }),
            E::VectorIsOnlyOne => ApiError::wrong_input(
                "Cannot delete the unnamed vector when it is the only dense vector in the collection",
            ),
            E::WrongDim { want, got } => {
                ApiError::wrong_input(format_args!("Vector dimension error: expected dim: {want}, got {got}"))
            }
            E::InPoint { id, source } => {
                let error = ApiError::from(*source);
                ApiError { text: format!("{} (point {id})", error.text), ..error }
            }
            E::TooLarge { bytes, bytes_max } => ApiError::wrong_input(format_args!(
                "a single point, or a single change to many points, has {bytes} bytes; the limit is {bytes_max}"
            )),
            E::AnswerTooLarge { bytes_max } => ApiError::bad_request(format_args!(
                "not enough memory for more than {} MiB of points in one response: read fewer points (`limit`), or \
                 less of each (`with_payload`, `with_vectors`)",
                bytes_max >> 20
            )),
            E::FacetTooLarge { bytes_max } => ApiError::bad_request(format_args!(
                "not enough memory for more than {} MiB of a field's values: count the values of fewer points \
                 (`filter`)",
                bytes_max >> 20
            )),
            E::SparseMismatch => ApiError::wrong_input("Conversion between sparse and regular vectors failed"),
            E::MultiMismatch => ApiError::wrong_input("Conversion between multi and regular vectors failed"),
            E::NotFinite { name } => {
                ApiError::wrong_input(format_args!("Vector `{name}` holds NaN or an infinite number"))
            }
            E::NoRangeIndex { key } => ApiError::wrong_input(format_args!(
                "No range index for `order_by` key: `{key}`. Please create one to use `order_by`. \
                 Integer (with `range`), float and datetime indexes have ranges"
            )),
            E::NoStatsIndex { key } => ApiError::wrong_input(format_args!(
                "No range index for `stats` key: `{key}`. Please create one to get its statistics. \
                 Integer (with `range`), float and datetime indexes have ranges"
            )),
            E::IntervalTooSmall { min, max } => ApiError::wrong_input(format_args!(
                "the values range from {min:?} to {max:?}, and a histogram has at most {BUCKETS_MAX} buckets: use a \
                 larger `interval`, or exclude values with a `filter`"
            )),
            E::NoFacetIndex { key } => ApiError::wrong_input(format_args!(
                "No appropriate index for faceting: `{key}`. Please create one to facet on this field. \
                 Keyword, integer (with `lookup`), uuid and bool indexes count values"
            )),
            E::NoScoringIndex { key } => ApiError::wrong_input(format_args!(
                "No text index with `scoring` on `{key}`. Please create one to rank by its text"
            )),
            E::IdfNotPossible { name } => ApiError::bad_request(format_args!(
                "search param `idf` requires a sparse vector with the `idf` modifier, which `{name}` is not"
            )),
            E::InvalidLevel { clash } => ApiError::bad_request(match clash {
                InvalidLevel::PrefetchWithoutQuery => {
                    "A query is needed to merge the prefetches. Can't have prefetches without defining a query."
                }
                InvalidLevel::ThresholdWithoutQuery => {
                    "A query is needed to use the score_threshold. \
                     Can't have score_threshold without defining a query."
                }
                InvalidLevel::ThresholdOfOrder => "Can't use score_threshold with an order_by query.",
                InvalidLevel::FusionWithUsing => "Fusion queries cannot be combined with the 'using' field.",
                InvalidLevel::FusionWithoutPrefetch => {
                    "Fusion queries need prefetches: there is nothing to fuse without them."
                }
                InvalidLevel::FormulaWithoutPrefetch => {
                    "Formula queries need prefetches: there is nothing to rescore without them."
                }
            }),
            E::WrongWeightCount { got, expected } => ApiError::bad_request(format_args!(
                "Number of weights in RRF should match number of pre-fetches: got {got}, expected {expected}"
            )),
            E::WrongDbsfWeightCount { got, expected } => ApiError::bad_request(format_args!(
                "Number of weights in DBSF should match number of pre-fetches: got {got}, expected {expected}"
            )),
            E::TextFieldNeeded => {
                ApiError::bad_request("A text query needs `using` to name a payload field with a text index")
            }
            E::Formula(error) => ApiError::bad_request(error),
            E::SnapshotFailed { why } => ApiError::internal(format_args!("snapshot failed: {why}")),
            E::SnapshotDamaged { why } => ApiError::bad_request(why),
            E::ChecksumMismatch { found, wanted } => ApiError::new(
                Kind::DataLoss,
                format!("Bad request: Snapshot checksum mismatch: expected {wanted}, got {found}"),
            ),
            E::SnapshotMismatch { why } => ApiError::bad_request(format_args!("The snapshot does not fit: {why}")),
            E::SnapshotUrl { why } => ApiError::bad_request(format_args!("Invalid snapshot location: {why}")),
            E::UrlRefused { why } => ApiError::new(
                Kind::Forbidden,
                format!(
                    "Forbidden: {why} (service.enable_snapshot_url_recovery, \
                     storage.snapshots_config.url_recovery.allowed_hosts)"
                ),
            ),
            E::SnapshotDownload { url, why } => {
                ApiError::bad_request(format_args!("Failed to download snapshot from {url}: {why}"))
            }
            E::NoArchive => ApiError::bad_request(
                "backups are not configured on this server: set a location in the `backups` settings",
            ),
            E::BackupMissing { why } => ApiError::not_found(why),
            E::NotThere { name, others, since, until } => {
                let others = if others.is_empty() { "nor any other".to_owned() } else { format!("only {others:?}") };
                let [since, until] = [since, until].map(|at| at.and_then(times::with_zone));
                let when = match (since, until) {
                    (Some(since), _) => format!(": the current one has existed since {since}"),
                    (None, Some(until)) => {
                        format!(": it existed until {until}, so restore it to that time (`to`, --to)")
                    }
                    (None, None) => String::new(),
                };
                ApiError::not_found(format_args!("there was no collection {name} then, {others}{when}"))
            }
            E::RestoredExists { name } => {
                let advice = "Choose another `name` (--as), `replace` it (--replace), or put back only the points that are \
                              `missing` in it (--missing)";
                let text = format!("Wrong input: Collection `{name}` already exists! {advice}");
                ApiError::new(Kind::AlreadyExists, text)
            }
            E::NotArchived(Gap { from, to }) => {
                let [from, to] = [from, to].map(|at| times::with_zone(at).unwrap_or_else(|| "its end".to_owned()));
                ApiError::not_found(format_args!(
                    "the archive has no log from {from} to {to}: choose a time outside that range (`to`, --to)"
                ))
            }
            E::ArchiveBehind { why, until } => {
                let until = times::with_zone(until).unwrap_or_default();
                let advice = format!("the archive has everything up to {until}: restore to that time");
                ApiError::new(Kind::Unavailable, format!("Service unavailable: {why}; {advice}"))
            }
            E::BackupFailed { why } => ApiError::internal(format_args!("backup failed: {why}")),
            E::ShardNotFound { number } => ApiError::not_found(format_args!("Shard {number} not found")),
            E::NodeNotFound { id } => ApiError::not_found(format_args!("Peer {id} not found")),
            E::NodeTakesNoReplicas { id, is_away: true } => ApiError::bad_request(format_args!(
                "Peer {id} is down and cannot accept replicas: start it, or choose another one"
            )),
            E::NodeTakesNoReplicas { id, is_away: false } => ApiError::bad_request(format_args!(
                "Peer {id} is being drained and cannot accept replicas: resume it, or choose another one"
            )),
            E::ReplicaNotFound { number, node } => {
                ApiError::bad_request(format_args!("Shard {number} has no replica on peer {node}"))
            }
            E::ReplicaExists { number, node } => {
                ApiError::bad_request(format_args!("Shard {number} has a replica on peer {node} already"))
            }
            E::LastReplica { number } => {
                ApiError::bad_request(format_args!("Shard {number} must have at least one replica"))
            }
            E::ReshardingUnderWay { name } => {
                ApiError::bad_request(format_args!("Collection {name} is being resharded already"))
            }
            E::NoResharding => ApiError::bad_request("No resharding is in progress"),
            E::ReshardingKey { is_custom: true } => {
                ApiError::bad_request("Shard key must be specified: the collection has custom sharding")
            }
            E::ReshardingKey { is_custom: false } => {
                ApiError::bad_request("Shard key must not be specified: the collection has no custom sharding")
            }
            E::ShardCountUnchanged { count } => ApiError::bad_request(format_args!("There are {count} shards already")),
            E::NoShardsLeft => ApiError::bad_request("The last shard cannot be removed"),
            E::TransferNotFound { number, from, to } => ApiError::not_found(format_args!(
                "Shard {number} is not being transferred from peer {from} to peer {to}"
            )),
            E::NodeHoldsReplicas { id } => ApiError::bad_request(format_args!(
                "Cannot remove peer {id} as there are shards on it: drain it first, or use force"
            )),
            E::SnapshotOutside { location, place } => ApiError::new(
                Kind::Forbidden,
                format!(
                    "Forbidden: Snapshot file path must be inside the snapshots directory, {place}, and {location} is not: \
                     copy the file there, or upload it (POST .../snapshots/upload)"
                ),
            ),
            E::SnapshotMissing { location, place } => ApiError::bad_request(format_args!(
                "Snapshot file {location} does not exist in {place}, where each collection has its own directory"
            )),
            E::ShardKeyNotFound { key } => ApiError::wrong_input(format_args!("Shard key {key} not found")),
            E::ShardKeysNotFound { target, fallback } => {
                ApiError::not_found(format_args!("Neither shard key {target} nor its fallback {fallback} exists"))
            }
            E::ShardKeyNeeded => ApiError::wrong_input("Shard key not specified"),
            E::ShardKeyExists { key } => ApiError::bad_request(format_args!("Shard key {key} already exists")),
            E::NoShardKeys { key, is_delete } => {
                let what = if is_delete { "removed" } else { "created" };
                let text = format_args!("Shard Key {key} cannot be {what} with Auto sharding method");
                ApiError::bad_request(text)
            }
            E::UnknownNodes { key, nodes } => {
                ApiError::bad_request(format_args!("Shard Key {key} placement contains unknown peers: {nodes:?}"))
            }
            E::Forbidden(forbidden) => forbidden.into(),
            E::CallerUnknown => {
                ApiError::unauthenticated("the point that the token requires no longer exists (value_exists)")
            }
            E::Unimplemented { what } => ApiError::unimplemented(what),
            E::Timeout { what } => ApiError::timeout(what),
            E::Overloaded(by) => by.into(),
            E::Strict(violation) => ApiError::bad_request(strict::text(violation)),
            E::RateExceeded(exceeded) => {
                let text = format!("Rate limiting exceeded: {}", strict::rate_text(exceeded));
                ApiError::refused("rate", Kind::Overloaded, text, exceeded.retry.map(|retry| retry.after_s))
            }
            E::OutOfDisk { source } => {
                let text = format!("No space left on device: writes are refused, reads still work: {source}");
                ApiError::refused("disk", Kind::NoRoom, text, None)
            }
            E::OutOfMemory => {
                let text =
                    "Insufficient storage: no memory is left to add or change points. Deletions and reads still work";
                ApiError::refused("memory", Kind::NoRoom, text.to_owned(), None)
            }
            E::ShardFull { why } => {
                ApiError::refused("shard", Kind::NoRoom, format!("Insufficient storage: {why}"), None)
            }
            E::FieldBuilding { key } => {
                ApiError::new(Kind::Unavailable, format!("Service unavailable: the index of `{key}` is being built"))
            }
            E::Unavailable { why } => ApiError::new(Kind::Unavailable, format!("Service unavailable: {why}")),
            E::OutcomeUnknown { why } => {
                ApiError::internal(format_args!("the outcome of this write is unknown: {why}"))
            }
            E::Storage { source } => ApiError::internal(source),
        }
    }
}
