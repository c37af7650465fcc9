//! Errors as clients see them (docs/protocol.md, "Status codes"): their HTTP statuses and all of their texts.

mod service_errors;

use std::time::Duration;

use axum::http::{HeaderMap, HeaderValue};

use crate::auth::Denied;
use crate::limiter::Limiter;
pub use crate::version::PROTOCOL_VERSION;
use quiver_meter::Refusal;
use quiver_model::PointId;
use quiver_service::{CallTrace, Forbidden, Overload, note_invalid};
pub(crate) use service_errors::ServiceError;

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

    /// Names the point of a write that has this error.
    pub fn in_point(self, id: &PointId) -> ApiError {
        ApiError { text: format!("{} (point {id})", self.text), ..self }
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

    pub(crate) fn bytes(&self) -> u64 {
        (self.path.len() + self.message.len()) as u64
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

impl From<Refusal> for ApiError {
    fn from(refusal: Refusal) -> ApiError {
        let Refusal::TooLarge { bytes_max } = refusal else { return Overload::Requests.into() };
        ApiError::bad_request(format_args!(
            "the request needs more memory than the {} MiB that the node's memory limit leaves for it: split it into smaller \
             requests, or raise that limit",
            bytes_max >> 20
        ))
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
