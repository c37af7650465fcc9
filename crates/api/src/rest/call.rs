//! Extraction of a request's path, query parameters and body.
//!
//! The body is limited in size, after decompression, and in time. Large bodies are parsed on a blocking thread.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::extract::{FromRequest, FromRequestParts, MatchedPath, Path, Query, RawPathParams, Request};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, header};
use futures::StreamExt;
use quiver_core::memory::RequestMemory;
use quiver_runtime::task;
use quiver_service::{Consistency, EngineError, Overload, ReadOptions, Service, WriteOptions, plan_so_far};
use schemars::{JsonSchema, json_schema};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::OwnedSemaphorePermit;

use super::Rest;
use super::envelope::{Envelope, answer_with_plan};
use super::schemas::{any_of, schema};
use super::unknown_fields::{self, Kind, UnknownField};
use crate::checks::{self, At, Checked, ValidationErrors};
use crate::early_body::allocatable_bytes;
use crate::plan::{self, PlanOut};
use crate::reserved_key;
use crate::status::ApiError;
use crate::{headers, offload};

/// Larger bodies are parsed on a blocking thread: they take some milliseconds.
const PARSE_INLINE_BYTES_MAX: usize = 256 * 1024;
/// A body that is refused is read up to this many times the limit: most clients read the response only after they
/// have sent their request.
const DRAIN_FACTOR: usize = 2;

/// The byte order mark of UTF-8, which Windows tools write.
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";
/// The byte order marks of UTF-16.
const UTF_16: [&[u8]; 2] = [b"\xff\xfe", b"\xfe\xff"];

/// A request without a body.
pub(super) struct Call<P> {
    /// As the caller may use it.
    pub service: Service,
    pub rest: Rest,
    pub started: Instant,
    /// The parameters of the path, such as the collection's name.
    pub path: P,
    pub params: Params,
    /// Those that stand for members of the body.
    pub headers: HeaderMap,
    /// The fields of the body that were ignored.
    pub ignored: Vec<UnknownField>,
    /// Of the decompressed body.
    memory: RequestMemory,
    _permit: OwnedSemaphorePermit,
}

/// A request with a JSON body.
pub(super) struct BodyCall<P, B> {
    pub call: Call<P>,
    pub body: B,
}

/// The query parameters of all operations; each uses some (docs/protocol.md, "Common parameters").
#[derive(Debug, Default, Deserialize, JsonSchema)]
pub(super) struct Params {
    /// Whether to wait for a snapshot or backup (by default), and whether a change of unknown ids is an error (not by default).
    wait: Option<bool>,
    /// The ordering of the write. Has no effect: all writes are strongly ordered.
    ordering: Option<Ordering>,
    /// Seconds after which the request times out.
    #[schemars(range(min = 1))]
    timeout: Option<u64>,
    /// The read consistency: a number of replicas, or a named level.
    #[schemars(with = "Option<ConsistencyShape>")]
    consistency: Option<String>,
    /// Whether the response also includes the query plan.
    explain: Option<bool>,
    /// The number of requests to show.
    pub limit: Option<u64>,
    /// Show only operations whose names contain this string.
    pub request: Option<String>,
    /// Whether to remove a node that still has replicas.
    pub force: Option<bool>,
    /// Whether to replace names by numbers.
    pub anonymize: Option<bool>,
    /// The level of detail, from 0.
    pub details_level: Option<u64>,
    /// Whether to show statistics per collection.
    pub per_collection: Option<bool>,
    /// Further parts of the response, separated by commas.
    pub with: Option<String>,
    /// The number of completed optimizations to show. Has no effect: no history is kept.
    #[serde(rename = "completed_limit")]
    _completed_limit: Option<u64>,
    /// Which data take precedence when a snapshot is recovered.
    #[serde(rename = "priority")]
    _priority: Option<Priority>,
    /// The SHA-256 of the uploaded file, in hexadecimal digits.
    pub checksum: Option<String>,
}

/// Accepted, without effect: the recovered data replace all replicas.
#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
#[schemars(rename = "SnapshotPriority")]
#[serde(rename_all = "snake_case")]
pub(super) enum Priority {
    NoSync,
    Snapshot,
    Replica,
    ShardTransfer,
}

/// The schema of `consistency`.
struct ConsistencyShape;

schema!(ConsistencyShape, "ReadConsistency", _ => any_of([
    json_schema!({ "type": "integer", "format": "uint64", "minimum": 1 }),
    json_schema!({ "type": "string", "enum": ["majority", "quorum", "all"] }),
]));

/// Accepted, without effect: all writes are strongly ordered.
#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
#[schemars(rename = "WriteOrdering")]
#[serde(rename_all = "snake_case")]
enum Ordering {
    Weak,
    Medium,
    Strong,
}

impl Params {
    /// The `wait` of operations on snapshots, whose default is true.
    pub(super) fn wait_for_snapshot(&self) -> bool {
        self.wait.unwrap_or(true)
    }

    fn deadline(&self, started: Instant) -> Result<Option<Instant>, ApiError> {
        checks::checked("query parameters", |errors| {
            checks::deadline(errors, At::Root.field("timeout"), started, self.timeout)
        })
    }

    fn consistency(&self) -> Result<Consistency, ApiError> {
        match self.consistency.as_deref() {
            None | Some("" | "majority" | "quorum" | "all") => Ok(Consistency::Linearizable),
            Some(text) => match text.parse::<NonZeroU64>() {
                Ok(_) => Ok(Consistency::Any),
                Err(_) => {
                    let what = "is neither a positive number nor one of majority, quorum, all";
                    Err(malformed_in("query parameters", format_args!("consistency: `{text}` {what}")))
                }
            },
        }
    }
}

impl<P> Call<P> {
    /// The options of a write. Without a `timeout` of its own, [`Call::with_timeout`] ends it.
    pub(super) fn write_options(&self) -> Result<WriteOptions, ApiError> {
        // Only parsed, to refuse an invalid one.
        let _: Option<Ordering> = self.params.ordering;
        let deadline = self.params.deadline(self.started)?;
        Ok(WriteOptions { wait: self.params.wait.unwrap_or(false), deadline })
    }

    /// The options of a read.
    pub(super) fn read_options(&self) -> Result<ReadOptions, ApiError> {
        Ok(ReadOptions {
            consistency: self.params.consistency()?,
            deadline: self.deadline()?,
            timeout_s: self.params.timeout,
        })
    }

    /// The response to a read, with its plan if the caller wants it.
    pub(super) fn answer<T: Serialize>(&self, result: T) -> Envelope<T> {
        let plan = (self.params.explain == Some(true)).then(|| PlanOut::new(&plan_so_far()));
        answer_with_plan(self.started, result, plan.as_ref())
    }

    /// The deadline by the request's `timeout`, else by the server's.
    pub(super) fn deadline(&self) -> Result<Option<Instant>, ApiError> {
        let deadline = self.params.deadline(self.started)?;
        Ok(deadline.or_else(|| self.started.checked_add(self.rest.settings.request_timeout)))
    }

    /// Converts the body to the model, on a blocking thread if it is large.
    pub(super) async fn converted<T: Send + 'static>(
        &self,
        convert: impl FnOnce(&mut ValidationErrors) -> Checked<T> + Send + 'static,
    ) -> Result<T, ApiError> {
        offload::converted(self.memory.bytes(), "JSON body", convert).await
    }

    /// Awaits `write` for at most the server's timeout, which begins after the request's own. A write that timed out
    /// may still take effect.
    pub(super) async fn with_timeout<T>(&self, write: impl Future<Output = T>) -> Result<T, ApiError> {
        let own = Duration::from_secs(self.params.timeout.unwrap_or(0));
        let timeout = self.rest.settings.request_timeout.saturating_add(own);
        tokio::time::timeout(timeout, write)
            .await
            .map_err(|_| ApiError::timeout(format_args!("the write was not confirmed within {} s", timeout.as_secs())))
    }
}

/// The parts of a request that precede its body.
struct Head<P> {
    started: Instant,
    service: Service,
    path: P,
    params: Params,
    headers: HeaderMap,
    unknown_params: Vec<UnknownField>,
}

impl<P: DeserializeOwned + Send> Head<P> {
    async fn read(parts: &mut Parts, rest: &Rest) -> Result<Head<P>, ApiError> {
        let started = Instant::now();
        let unchecked = || ApiError::internal("the request has not been authenticated");
        let service = parts.extensions.remove::<Service>().ok_or_else(unchecked)?;
        let Path(path) = Path::from_request_parts(parts, rest)
            .await
            .map_err(|rejection| malformed_in("path parameters", rejection.body_text()))?;
        check_name(parts, &service).await?;
        let Query(mut params) = Query::<Params>::try_from_uri(&parts.uri)
            .map_err(|rejection| malformed_in("query parameters", rejection.body_text()))?;
        params.explain = params.explain.or(Some(plan::is_wanted(&parts.headers)));
        let unknown_params = unknown_fields::find_parameters(&parts.uri);
        Ok(Head { started, service, path, params, headers: headers::own(&parts.headers), unknown_params })
    }

    /// Begins the call. Its request has arrived completely, so that slow senders hold no permit.
    fn begin(self, rest: &Rest, memory: RequestMemory) -> Result<Call<P>, ApiError> {
        let Head { started, service, path, params, headers, unknown_params } = self;
        match Arc::clone(&rest.permits).try_acquire_owned() {
            Ok(permit) => {
                let (rest, ignored) = (rest.clone(), Vec::new());
                let call = Call { service, rest, started, path, params, headers, ignored, memory, _permit: permit };
                call.check_known(&unknown_params).map(|()| call)
            }
            Err(_) => Err(EngineError::Overloaded(Overload::Calls).into()),
        }
    }
}

impl<P: DeserializeOwned + Send> FromRequestParts<Rest> for Call<P> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, rest: &Rest) -> Result<Self, ApiError> {
        Head::read(parts, rest).await?.begin(rest, rest.memory.request())
    }
}

/// Checks the name of the collection, if the path has one, and the caller's rights to it.
async fn check_name(parts: &mut Parts, service: &Service) -> Result<(), ApiError> {
    let Some(name) = collection_name(parts).await else { return Ok(()) };
    checks::checked("path parameters", |errors| checks::known_name(errors, At::Root.field("collection_name"), &name))?;
    Ok(service.check_access(&name).await?)
}

/// The name of the collection in the path, if that has one.
pub(super) async fn collection_name(parts: &mut Parts) -> Option<String> {
    let named = RawPathParams::from_request_parts(parts, &()).await.ok()?;
    named.iter().find(|(parameter, _)| *parameter == "name").map(|(_, name)| name.to_owned())
}

/// The error for a malformed path or query string.
pub(super) fn malformed_in(place: &str, text: impl std::fmt::Display) -> ApiError {
    ApiError::malformed(format_args!("Deserialize error in {place}: {text}"))
}

impl<P, B> FromRequest<Rest> for BodyCall<P, B>
where
    P: DeserializeOwned + Send,
    B: DeserializeOwned + Send + 'static,
{
    type Rejection = ApiError;

    async fn from_request(request: Request, rest: &Rest) -> Result<Self, ApiError> {
        let (call, bytes, operation) = receive(request, rest).await?;
        let is_large = bytes.len() > PARSE_INLINE_BYTES_MAX;
        let parse = move || {
            let (body, unknown) = (parse(&bytes), operation.unknown_fields(&bytes));
            quiver_meter::check()?;
            match body {
                Ok(body) => Ok((body, unknown)),
                Err(error) => Err(operation.explained(error, &unknown)),
            }
        };
        let (body, unknown) = if is_large {
            let parsed = task::spawn_blocking(quiver_meter::carried(parse)).await;
            parsed.map_err(|error| ApiError::internal(format_args!("the request could not be parsed: {error}")))??
        } else {
            parse()?
        };
        call.check_known(&unknown)?;
        Ok(BodyCall { call: Call { ignored: unknown, ..call }, body })
    }
}

/// What a request asks for.
struct Asked {
    method: Method,
    /// The route that it matches.
    route: Option<MatchedPath>,
}

impl Asked {
    fn unknown_fields(&self, body: &[u8]) -> Vec<UnknownField> {
        let body = body.strip_prefix(BYTE_ORDER_MARK).unwrap_or(body);
        self.route.as_ref().map(|route| unknown_fields::find(&self.method, route.as_str(), body)).unwrap_or_default()
    }

    /// The parser's error, with what may be its cause.
    fn explained(&self, error: ApiError, unknown: &[UnknownField]) -> ApiError {
        // The parser takes the elements of a list for the fields of an object, and so complains of something else.
        if let Some(list) = unknown.iter().find(|one| matches!(one.kind, Kind::List { .. })) {
            return format_error(list);
        }
        let Some(field) = unknown.first().filter(|_| error.text.contains("missing field")) else { return error };
        let route = self.route.as_ref().map_or("", MatchedPath::as_str);
        match unknown_fields::method_with(&self.method, route, field) {
            Some(method) => {
                ApiError::malformed(format_args!("{}; is {method} meant, which takes `{}`?", error.text, field.path))
            }
            None => ApiError::malformed(format_args!("{}; {field}", error.text)),
        }
    }
}

impl<P> Call<P> {
    /// Warns of fields and parameters that are not known, or refuses them if the settings say so.
    fn check_known(&self, unknown: &[UnknownField]) -> Result<(), ApiError> {
        if let Some(first) = unknown.first().filter(|_| self.rest.settings.refuses_unknown_fields) {
            return Err(ApiError::malformed(format_args!("Format error: {first}")));
        }
        for field in unknown {
            self.service.warn(match field.kind {
                Kind::List { .. } => format!("{field}. Its elements were read as the fields, in order."),
                Kind::Field | Kind::Parameter => format!("{field} It was ignored."),
            });
        }
        Ok(())
    }
}

/// Begins the call of a request with a JSON body, and returns that body as it came: so it is compiled once per type of path,
/// not of body.
async fn receive<P: DeserializeOwned + Send>(
    request: Request,
    rest: &Rest,
) -> Result<(Call<P>, Vec<u8>, Asked), ApiError> {
    let (mut parts, body) = request.into_parts();
    let asked = Asked { method: parts.method.clone(), route: parts.extensions.get().cloned() };
    let head = Head::read(&mut parts, rest).await?;
    check_headers(&parts.headers)?;
    let (settings, memory) = (&rest.settings, rest.memory.request());
    let limits = (settings.request_bytes_max, settings.request_timeout, &memory);
    let bytes = read(body, &parts.headers, limits).await?;
    memory.account().start(bytes.capacity());
    Ok((head.begin(rest, memory)?, bytes, asked))
}

/// Refuses content types other than JSON, and encodings that are not supported. Both headers may be absent.
fn check_headers(headers: &HeaderMap) -> Result<(), ApiError> {
    if let Some(encoding) = headers.get(header::CONTENT_ENCODING)
        && encoding != "identity"
    {
        // The decompression layer removes this header when it supports the encoding.
        return Err(format_error("the content encoding is not supported; gzip is"));
    }
    let Some(content_type) = headers.get(header::CONTENT_TYPE) else { return Ok(()) };
    let essence = content_type.to_str().unwrap_or("").split(';').next().unwrap_or("").trim();
    if essence.eq_ignore_ascii_case("application/json") || essence.to_ascii_lowercase().ends_with("+json") {
        return Ok(());
    }
    Err(format_error("the content type must be application/json"))
}

fn format_error(what: impl std::fmt::Display) -> ApiError {
    ApiError::malformed(format_args!("Format error in JSON body: {what}"))
}

pub(super) fn parse<B: DeserializeOwned>(bytes: &[u8]) -> Result<B, ApiError> {
    if UTF_16.iter().any(|mark| bytes.starts_with(mark)) {
        return Err(format_error("the text is UTF-16, and must be UTF-8"));
    }
    let parsed = reserved_key::parse_json(bytes.strip_prefix(BYTE_ORDER_MARK).unwrap_or(bytes));
    parsed.map_err(|error| format_error(without_type_names(&error.to_string())))
}

/// The error of a parser without the names of our types, which say nothing to a caller.
fn without_type_names(error: &str) -> String {
    if let Some((before, after)) = error.split_once("unit variant, expected newtype variant") {
        return format!("{before}a string, expected an object with a field of that name{after}");
    }
    let expected = [("expected struct ", "an object"), ("expected internally tagged enum ", "an object with a `type`")];
    let found = expected.iter().find_map(|(ours, plain)| Some((error.split_once(ours)?, plain)));
    let Some(((before, named), plain)) = found else { return error.to_owned() };
    let after = named.trim_start_matches(|one: char| one.is_alphanumeric() || one == '_');
    format!("{before}expected {plain}{after}")
}

/// The whole body, at most `bytes_max` bytes, within `timeout`.
async fn read(
    body: Body,
    headers: &HeaderMap,
    (bytes_max, timeout, memory): (usize, Duration, &RequestMemory),
) -> Result<Vec<u8>, ApiError> {
    // The size of the compressed body, if it is compressed: then only a lower bound.
    let declared =
        headers.get(header::CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse::<usize>().ok()).unwrap_or(0);
    let too_large = || ApiError::too_large(Some(declared).filter(|declared| *declared > bytes_max), bytes_max);
    let drained_max = bytes_max.saturating_mul(DRAIN_FACTOR);
    if declared > drained_max {
        return Err(too_large());
    }
    let read = async {
        let mut bytes = Vec::new();
        let (mut length, mut refusal) = (0_usize, None);
        let mut frames = body.into_data_stream();
        while let Some(frame) = frames.next().await {
            let frame = frame.map_err(|error| format_error(format_args!("the body could not be read: {error}")))?;
            length = length.saturating_add(frame.len());
            if length > drained_max {
                break;
            }
            if refusal.is_none() && length <= bytes_max {
                refusal = memory.add_body(frame.len()).err();
            }
            if refusal.is_some() || length > bytes_max {
                bytes = Vec::new();
                memory.release();
            } else {
                if (bytes.capacity() + 1..=declared).contains(&length) {
                    bytes.reserve_exact(declared.min(allocatable_bytes(length)) - bytes.len());
                }
                bytes.extend_from_slice(&frame);
            }
        }
        if length > bytes_max {
            return Err(too_large());
        }
        refusal.map_or(Ok(bytes), |refusal| Err(refusal.into()))
    };
    tokio::time::timeout(timeout, read)
        .await
        .unwrap_or_else(|_| Err(ApiError::timeout("the body of the request did not arrive in time")))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use quiver_core::memory::Memory;

    use super::*;

    /// A client such as Python's `http.client` would otherwise see a broken pipe instead of the response.
    #[tokio::test]
    async fn a_body_that_finds_no_memory_is_read_to_its_end_without_being_kept() {
        let (memory, count) = (Arc::new(Memory::new(1 << 20, 90)).request(), Arc::new(AtomicUsize::new(0)));
        let counter = Arc::clone(&count);
        let frames = futures::stream::iter(0..100).map(move |_| {
            counter.fetch_add(1, Ordering::Relaxed);
            Ok::<_, std::io::Error>(vec![b' '; 20_000])
        });
        let refusal =
            read(Body::from_stream(frames), &HeaderMap::new(), (4 << 20, Duration::from_secs(60), &memory)).await;
        assert!(refusal.unwrap_err().text.contains("needs more memory than the 4 MiB"));
        assert_eq!((count.load(Ordering::Relaxed), memory.bytes()), (100, 0));
    }
}
