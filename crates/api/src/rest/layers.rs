//! The tower layers around all routes.

use std::any::Any;
use std::collections::HashMap;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Instant;

use axum::Router;
use axum::body::{Body, Bytes, HttpBody};
use axum::extract::{MatchedPath, Request, State};
use axum::http::{Extensions, HeaderMap, HeaderName, HeaderValue, Method, Version, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use hyper::body::{Frame, SizeHint};
use quiver_meter::Budget;
use quiver_service::{CallTrace, Need, Service, with_trace_or};
use tower::Layer;
use tower::util::MapRequestLayer;
use tower_http::CompressionLevel;
use tower_http::catch_panic::CatchPanicLayer;
use tower_http::compression::CompressionLayer;
use tower_http::compression::predicate::{NotForContentType, Predicate as _, SizeAbove};
use tower_http::cors::{AllowHeaders, CorsLayer};
use tower_http::decompression::RequestDecompressionLayer;

use super::call::collection_name;
use super::paths::Paths;
use super::{Rest, RestSettings, cross_origin};
use crate::connections::ConnectionState;
use crate::responses::{CLIENT_GONE, NO_ROUTE, ResponseEvent};
use crate::status::{APPLIED_INDEX_HEADER, ApiError, add_warnings};
use crate::unsent;
use crate::{auth, connections, early_body};

const APPLIED_INDEX: HeaderName = HeaderName::from_static(APPLIED_INDEX_HEADER);

/// The prefix of the routes of a collection.
const OF_A_COLLECTION: &str = "/collections/{name}";

/// Smaller responses fit one packet. Compressing them saves nothing, and takes longer than a search.
const ONE_PACKET_BYTES: u64 = 1400;

/// Smaller search results are not compressed. For ten payloads of 1 KB, gzip would take more CPU time than the search.
const SEARCH_RESULT_BYTES: u64 = 64 << 10;

/// The memory of a gzip encoder, which it keeps until the client has read the response. The other encoders start with less.
const ENCODER_BYTES: u64 = 352 << 10;

/// The response to a CORS preflight repeats a list of header names up to this long. It is not charged while it waits to be sent.
const MIRRORED_BYTES_MAX: usize = 1_024;

/// Marks a response that is not to be compressed.
#[derive(Clone)]
struct Uncompressed;

/// Snapshots hardly get smaller, and a compressed response has no `Content-Length`: clients could neither show progress nor notice
/// that a download was cut off.
const NOT_FOR_FILES: NotForContentType = NotForContentType::const_new("application/octet-stream");

/// What operations need of their callers, by path and method.
pub(super) struct Needs(HashMap<&'static str, Vec<(Method, Need)>>);

impl Needs {
    pub(super) fn new(operations: impl Iterator<Item = (&'static str, Method, Need)>) -> Needs {
        let mut needs: HashMap<&'static str, Vec<(Method, Need)>> = HashMap::new();
        operations.for_each(|(path, method, need)| needs.entry(path).or_default().push((method, need)));
        Needs(needs)
    }

    /// `endpoint`: the path of the matched route, if there is one.
    fn of(&self, method: &Method, endpoint: Option<&str>) -> Need {
        let is_get = method == Method::GET || method == Method::HEAD;
        let is_meant = |other: &Method| if is_get { other == Method::GET } else { other == method };
        let known = endpoint.and_then(|endpoint| self.0.get(endpoint)?.iter().find(|(other, _)| is_meant(other)));
        match known {
            Some((_, need)) => *need,
            // Answered with 404, to those who could do such a thing if there was one.
            None if is_get => Need::AnyRight,
            None => Need::Manage,
        }
    }
}

/// What [`check_caller`] needs.
struct Gate {
    settings: Arc<RestSettings>,
    service: Service,
    needs: Needs,
}

/// Wraps `routes` in all layers.
pub(super) fn wrap(routes: Router<Rest>, rest: Rest, service: Service, needs: Needs, paths: Paths) -> Router {
    let settings = Arc::clone(&rest.settings);
    let is_cors_enabled = settings.is_cors_enabled;
    let budget = Arc::clone(service.memory().budget());
    let gate = Arc::new(Gate { settings: Arc::clone(&settings), service, needs });
    let is_unmarked = |_, _, _: &HeaderMap, extensions: &Extensions| extensions.get::<Uncompressed>().is_none();
    let is_compressed = SizeAbove::new(ONE_PACKET_BYTES).and(NOT_FOR_FILES).and(is_unmarked);
    let mut routes = routes
        .with_state(rest)
        // Each call of `layer` adds a box that is cloned for every request. In a tuple, the first layer is the outermost.
        .layer((
            middleware::from_fn_with_state((settings, budget), observe),
            CatchPanicLayer::custom(panic_response),
            middleware::from_fn_with_state(gate, check_caller),
        ))
        .layer((
            middleware::from_fn(announce_close),
            CompressionLayer::new().quality(CompressionLevel::Fastest).compress_when(is_compressed),
            RequestDecompressionLayer::new().pass_through_unaccepted(true),
        ));
    if is_cors_enabled {
        // A wildcard, the default, does not stand for `Authorization`.
        routes = routes.layer(CorsLayer::permissive().allow_headers(AllowHeaders::mirror_request()));
    }
    // Around the router, because it must match the rewritten path.
    let paths = Arc::new(paths);
    let outermost = move |request: Request| paths.rewrite(arrived(request));
    Router::new().fallback_service(MapRequestLayer::new(outermost).layer(routes))
}

/// Counts an HTTP/2 stream, and drops an oversized list of headers from a preflight. The CORS layer answers preflights before other layers see them.
fn arrived(mut request: Request) -> Request {
    if request.version() == Version::HTTP_2
        && let Some(connection) = request.extensions().get::<Arc<ConnectionState>>()
    {
        connection.begin_stream(Instant::now());
    }
    if request.method() == Method::OPTIONS
        && request
            .headers()
            .get(header::ACCESS_CONTROL_REQUEST_HEADERS)
            .is_some_and(|names| names.len() > MIRRORED_BYTES_MAX)
    {
        request.headers_mut().remove(header::ACCESS_CONTROL_REQUEST_HEADERS);
    }
    request
}

/// An HTTP/1 connection is closed after a response that was sent before the whole body was read. Without this header
/// the client would send its next request on that connection.
async fn announce_close(request: Request, next: Next) -> Response {
    if request.version() > Version::HTTP_11 || request.body().is_end_stream() {
        return next.run(request).await;
    }
    let is_read = Arc::new(AtomicBool::new(false));
    let connection = request.extensions().get::<Arc<ConnectionState>>().cloned();
    let watched = |body| Body::new(WatchedBody { body, is_read: Arc::clone(&is_read) });
    let mut response = next.run(request.map(watched)).await;
    if !is_read.load(Ordering::Relaxed) {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        connection.iter().for_each(|connection| connection.record_unread_body());
    }
    response
}

/// A body that sets a flag when it has been read completely.
struct WatchedBody {
    body: Body,
    is_read: Arc<AtomicBool>,
}

impl HttpBody for WatchedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let polled = Pin::new(&mut self.body).poll_frame(context);
        if matches!(polled, Poll::Ready(None)) || self.body.is_end_stream() {
            self.is_read.store(true, Ordering::Relaxed);
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Checks the key or token against the matched route, before the body is read. The request goes on with the service as
/// its caller may use it: handlers get it from nowhere else.
async fn check_caller(State(gate): State<Arc<Gate>>, request: Request, next: Next) -> Response {
    let endpoint = request.extensions().get::<MatchedPath>().map(MatchedPath::as_str);
    let need = gate.needs.of(request.method(), endpoint);
    let checked_origin = cross_origin::check(&gate.settings, need, &request);
    let (mut parts, mut body) = request.into_parts();
    let key =
        auth::presented_key(text(&parts.headers, "api-key"), text(&parts.headers, header::AUTHORIZATION.as_str()));
    let service = async {
        checked_origin?;
        let caller = gate.settings.keys.caller(key, need)?;
        connections::admit(&parts.extensions, need).await?;
        Ok::<_, ApiError>(gate.service.for_caller(caller).await?)
    };
    // An HTTP/1 body stays in the socket until it is read.
    let early = (parts.version == Version::HTTP_2).then_some(&mut body);
    let service = early_body::charged_during(pin!(service), early, Body::new).await;
    match service {
        Ok(service) => {
            parts.extensions.insert(service);
            next.run(Request::from_parts(parts, body)).await
        }
        Err(refused) => {
            // The handler would have noted which collection it is about.
            if let Some(name) = collection_name(&mut parts).await {
                gate.service.note_refused(&name);
            }
            refused.into_response()
        }
    }
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

/// Records every response by its route, and adds the header with the applied log entries to responses of reads.
/// The request has its account of memory from here on.
async fn observe(
    State((settings, budget)): State<(Arc<RestSettings>, Arc<Budget>)>,
    request: Request,
    next: Next,
) -> Response {
    let started = Instant::now();
    let method = method_label(request.method());
    let matched = request.extensions().get::<MatchedPath>().cloned();
    let route = matched.as_ref().map_or(NO_ROUTE, MatchedPath::as_str);
    let origin = settings.responses.origin(&request);
    let event = |status, collection| ResponseEvent { method, route, status, started, collection };
    let given_up = |call: CallTrace| settings.responses.tell(event(CLIENT_GONE, None), origin.as_ref(), &call);
    let accepts_encoding = request.headers().get(header::ACCEPT_ENCODING).is_some_and(|names| names != "identity");
    let (account, connection) = (budget.open(), request.extensions().get().cloned());
    let (mut response, seen) = account.run_future(pin!(with_trace_or(started, next.run(request), given_up))).await;
    // Requests for all collections are not counted for any.
    let collection = seen.collection_id().filter(|_| route.starts_with(OF_A_COLLECTION));
    settings.responses.note(event(response.status().as_u16(), collection), origin.as_ref(), &seen);
    if let Some(value) = seen.applied_indexes.as_deref().and_then(|indexes| HeaderValue::from_str(indexes).ok()) {
        response.headers_mut().insert(APPLIED_INDEX, value);
    }
    add_warnings(response.headers_mut(), &seen);
    let is_search = route.contains("/points/query") || route.contains("/points/search");
    let size = response.body().size_hint();
    let mut encoder_bytes = 0;
    if accepts_encoding && size.upper().is_none_or(|bytes| bytes >= ONE_PACKET_BYTES) {
        match (is_search && size.lower() < SEARCH_RESULT_BYTES) || budget.is_crowded() {
            true => _ = response.extensions_mut().insert(Uncompressed),
            false => encoder_bytes = ENCODER_BYTES,
        }
    }
    // Files are streamed, and have no size here.
    account.settle(size.lower() as usize);
    response.map(|body| unsent::charged(body, encoder_bytes, account, connection))
}

/// The label of a method. Callers can send any text, so unknown ones share a label.
fn method_label(method: &Method) -> &'static str {
    match *method {
        Method::GET => "GET",
        Method::PUT => "PUT",
        Method::POST => "POST",
        Method::PATCH => "PATCH",
        Method::DELETE => "DELETE",
        Method::HEAD => "HEAD",
        Method::OPTIONS => "OPTIONS",
        _ => "OTHER",
    }
}

/// The response to a request whose handler panicked.
fn panic_response(panic: Box<dyn Any + Send>) -> Response {
    let what = match (panic.downcast_ref::<&str>(), panic.downcast_ref::<String>()) {
        (Some(text), _) => text,
        (None, Some(text)) => text.as_str(),
        (None, None) => "unknown",
    };
    tracing::error!(panic = what, "a REST request panicked and was answered with 500: this is a bug");
    ApiError::internal("the request failed unexpectedly; see the server's log").into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_panic_is_answered_with_500() {
        use axum::body::{Body, to_bytes};
        use tower::ServiceExt;
        async fn broken() -> &'static str {
            std::panic::resume_unwind(Box::new("a broken invariant"))
        }
        let routes =
            Router::new().route("/", axum::routing::get(broken)).layer(CatchPanicLayer::custom(panic_response));
        let answer = routes.oneshot(Request::new(Body::empty())).await.unwrap();
        assert_eq!(answer.status(), 500);
        assert_eq!(
            to_bytes(answer.into_body(), 1_000).await.unwrap(),
            "{\"status\":{\"error\":\"Service internal error: the request failed unexpectedly; see the server's log\"},\
             \"time\":0.0}"
        );
    }

    #[test]
    fn needs_are_those_of_the_matched_route() {
        let path = "/collections/{name}/points";
        let rows = [(path, Method::PUT, Need::WritePoints), (path, Method::GET, Need::ReadPoints)];
        let needs = Needs::new(rows.into_iter());
        for (method, endpoint, want) in [
            (Method::PUT, Some(path), Need::WritePoints),
            (Method::GET, Some(path), Need::ReadPoints),
            (Method::HEAD, Some(path), Need::ReadPoints),
            (Method::POST, Some(path), Need::Manage),
            (Method::GET, Some("/collections"), Need::AnyRight),
            (Method::GET, None, Need::AnyRight),
            (Method::POST, None, Need::Manage),
        ] {
            assert_eq!(needs.of(&method, endpoint), want, "{method} {endpoint:?}");
        }
    }
}
