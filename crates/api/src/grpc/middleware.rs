//! Around every call: unknown methods, keys and tokens, metrics, the plan if it is asked for, and panics of handlers.

use std::collections::HashMap;
use std::convert::Infallible;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::BoxFuture;
use quiver_meter::Budget;
use quiver_proto::codec::inspected;
use quiver_service::{CallTrace, Caller, Need, Service, with_trace_or};
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, HeaderValue, Request, Response};
use tonic::service::Routes;
use tonic::{Code, Status};

use super::limited_body::LimitedBody;
use super::methods::methods;
use super::request_check::RequestCheck;
use super::request_stream;
use super::status::grpc_status;
use super::unknown_fields;
use crate::auth::{self, Keys};
use crate::connections::{self, ConnectionState};
use crate::early_body;
use crate::large_responses::{self, LargeBody};
use crate::plan::{self, PLAN_HEADER};
use crate::responses::{ResponseEvent, Responses};
use crate::status::{APPLIED_INDEX_HEADER, ApiError, add_warnings};
use crate::unsent;

/// Calls that need no key have a budget of their own. So health checks and other calls cannot take memory from each other.
const KEYLESS_BYTES: u64 = 16 << 20;

/// An error shows this much of the name of an unknown method. Errors are not counted as unsent responses, so they must be short.
const SHOWN_NAME_BYTES_MAX: usize = 200;

/// The tower service that wraps all gRPC services. Shared by all connections.
#[derive(Clone)]
pub(super) struct Middleware {
    routes: Routes,
    state: Arc<State>,
}

struct State {
    keys: Keys,
    refuses_unknown_fields: bool,
    service: Service,
    keyless_budget: Arc<Budget>,
    methods: HashMap<&'static str, Need>,
    idle_max: Duration,
    message_bytes_max: usize,
    responses: Responses,
}

impl Middleware {
    /// `idle_max`: how long a request may stop arriving.
    pub(super) fn new(
        routes: Routes,
        service: Service,
        keys: Keys,
        refuses_unknown_fields: bool,
        (idle_max, message_bytes_max): (Duration, usize),
        responses: Responses,
    ) -> Middleware {
        let (keyless_budget, methods) = (Arc::new(Budget::new(KEYLESS_BYTES)), methods());
        let state = State {
            keys,
            refuses_unknown_fields,
            service,
            keyless_budget,
            methods,
            idle_max,
            message_bytes_max,
            responses,
        };
        Middleware { routes, state: Arc::new(state) }
    }

    async fn answer(self, request: Request<Body>) -> Response<Body> {
        let started = Instant::now();
        let state = Arc::clone(&self.state);
        let (memory, connection) =
            (state.service.memory(), request.extensions().get::<Arc<ConnectionState>>().cloned());
        connection.iter().for_each(|connection| connection.begin_stream(started));
        let Some((&method, &need)) = state.methods.get_key_value(request.uri().path()) else {
            // Not counted: callers must not be able to create metric labels.
            let name = request.uri().path().trim_start_matches('/');
            return refusal(ApiError::unimplemented(&name[..name.floor_char_boundary(SHOWN_NAME_BYTES_MAX)]));
        };
        let _call = connection.as_ref().filter(|_| need != Need::Nothing).map(ConnectionState::begin_call);
        let origin = state.responses.origin(&request);
        let explains = plan::is_wanted(request.headers());
        let event = |code: Code, collection| ResponseEvent {
            method: "",
            route: method,
            status: code as u16,
            started,
            collection,
        };
        let given_up = |call: CallTrace| state.responses.tell(event(Code::Cancelled, None), origin.as_ref(), &call);
        let budget = if need == Need::Nothing { &state.keyless_budget } else { memory.budget() };
        let account = budget.open();
        let responding = pin!(with_trace_or(started, self.respond(method, need, request), given_up));
        let (mut response, seen) = account.run_future(responding).await;
        if explains && let Ok(value) = HeaderValue::from_str(&plan::header(&seen.plan.clone().for_caller())) {
            response.headers_mut().insert(PLAN_HEADER, value);
        }
        if let Some(value) = seen.applied_indexes.as_deref().and_then(|indexes| HeaderValue::from_str(indexes).ok()) {
            response.headers_mut().insert(APPLIED_INDEX_HEADER, value);
        }
        add_warnings(response.headers_mut(), &seen);
        // Only errors have their status in the headers; that of a success is in the trailers.
        let code = Status::from_header_map(response.headers()).map_or(Code::Ok, |status| status.code());
        state.responses.note(event(code, seen.collection_id()), origin.as_ref(), &seen);
        if code != Code::Ok {
            return response;
        }
        if response.headers().contains_key("grpc-encoding") {
            // The encoder keeps the uncompressed message until all has been sent. It is too late to refuse that.
            let _ = account.reserve(account.run(quiver_meter::measured_bytes));
        }
        // Responses that are not read, or that never end, must not crowd out health checks.
        let account = if need == Need::Nothing { memory.budget().open() } else { account };
        response.map(|body| Body::new(unsent::charged(axum::body::Body::new(body), 0, account, connection)))
    }

    async fn respond(mut self, method: &'static str, need: Need, request: Request<Body>) -> Response<Body> {
        let (mut parts, mut body) = request.into_parts();
        let service = async {
            let caller = self.state.caller(need, &parts.headers)?;
            connections::admit(&parts.extensions, need).await?;
            Ok::<_, ApiError>(self.state.service.for_caller(caller).await?)
        };
        let service = early_body::charged_during(pin!(service), Some(&mut body), Body::new).await;
        // Handlers get it from nowhere else.
        match service {
            Ok(service) => {
                parts.extensions.insert(service);
            }
            Err(refused) => return refusal(refused),
        }
        only_gzip_for_gzip(&mut parts.headers);
        // Counted until the call is answered.
        let memory = Arc::new(self.state.service.memory().request());
        // The call takes memory even if its message never arrives.
        if let Err(refused) = memory.add_body(0) {
            return refusal(refused.into());
        }
        let body = LimitedBody::new(body, Arc::clone(&memory), self.state.idle_max, self.state.message_bytes_max);
        let failure = method.starts_with("/grpc.reflection.").then(request_stream::Failure::default);
        let body = match &failure {
            Some(failure) => request_stream::read_ahead(body, Arc::clone(&memory), failure.clone()),
            None => Body::new(body),
        };
        let request = Request::from_parts(parts, body);
        // Anyone may call a health check, and must not be able to fill the node's list of warnings with it.
        let checked = (need != Need::Nothing).then_some(method);
        let unknown_fields = unknown_fields::Check::new(checked, self.state.refuses_unknown_fields);
        let check = Arc::new(RequestCheck { memory, unknown_fields });
        let call = inspected(Arc::clone(&check) as _, tower::Service::call(&mut self.routes, request));
        let outcome = AssertUnwindSafe(large_responses::handle(call)).catch_unwind().await;
        check.unknown_fields.warn(&self.state.service);
        match outcome {
            Ok(Ok(response)) if large_responses::is_large() => response.map(|body| Body::new(LargeBody(body))),
            Ok(Ok(response)) => match failure {
                Some(failure) => response.map(|body| Body::new(request_stream::Responses(body, failure))),
                None => response,
            },
            Ok(Err(never)) => match never {},
            Err(_) => refusal(panicked(method)),
        }
    }
}

impl tower::Service<Request<Body>> for Middleware {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        self.clone().answer(request).map(Ok).boxed()
    }
}

impl State {
    fn caller(&self, need: Need, headers: &HeaderMap) -> Result<Caller, ApiError> {
        let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
        Ok(self.keys.caller(auth::presented_key(text("api-key"), text("authorization")), need)?)
    }
}

/// Responses are compressed only for callers that compress their requests: most clients accept gzip by default, but it
/// takes longer than a search.
fn only_gzip_for_gzip(headers: &mut HeaderMap) {
    if !headers.contains_key("grpc-encoding") {
        headers.remove("grpc-accept-encoding");
    }
}

fn refusal(error: ApiError) -> Response<Body> {
    grpc_status(error).into_http()
}

/// The panic hook logs the panic itself.
fn panicked(path: &'static str) -> ApiError {
    tracing::error!(method = path, "a gRPC call panicked and was answered with INTERNAL: this is a bug");
    ApiError::internal("the request failed unexpectedly; see the server's log")
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::sync::Arc;
    use std::time::Duration;

    use quiver_core::memory::Memory;
    use quiver_service::{Service, ServiceSettings};
    use tempfile::TempDir;
    use tokio::net::TcpListener;
    use tokio::sync::oneshot;
    use tonic::codec::{CompressionEncoding, DecodeBuf, Decoder, EncodeBuf, Encoder};
    use tonic::codegen::http::uri::PathAndQuery;
    use tonic::transport::server::TcpIncoming;
    use tonic::transport::{Channel, Server};
    use tonic::{Request, Response};

    use super::{Code, Keys, Middleware, Responses, Routes, Status};
    use crate::grpc::health_check::HealthCheckRpc;
    use crate::grpc::pb;
    use crate::grpc::pb::points_client::PointsClient;
    use crate::grpc::pb::points_server::{Points, PointsServer};
    use crate::grpc::pb::qdrant_client::QdrantClient;
    use crate::grpc::pb::qdrant_server::QdrantServer;
    use crate::status::TITLE;
    use crate::version::PROTOCOL_VERSION;

    /// `Count` panics, `Scroll` returns an empty page.
    struct Stub;

    #[tonic::async_trait]
    impl Points for Stub {
        async fn count(&self, _: Request<pb::CountPoints>) -> Result<Response<pb::CountResponse>, Status> {
            panic!("a broken invariant");
        }
        async fn scroll(&self, _: Request<pb::ScrollPoints>) -> Result<Response<pb::ScrollResponse>, Status> {
            Ok(Response::new(pb::ScrollResponse::default()))
        }
    }

    /// A server with the middleware. Stops when dropped.
    struct TestServer {
        address: SocketAddr,
        _stop: oneshot::Sender<()>,
        _folder: TempDir,
    }

    impl TestServer {
        async fn new(keys: Keys) -> TestServer {
            TestServer::with_memory(keys, Memory::unlimited()).await
        }

        async fn with_memory(keys: Keys, memory: Memory) -> TestServer {
            let points = PointsServer::new(Stub)
                .accept_compressed(CompressionEncoding::Gzip)
                .send_compressed(CompressionEncoding::Gzip);
            let routes = Routes::new(points).add_service(QdrantServer::new(HealthCheckRpc { commit: None })).prepare();
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            let (stop, stopped) = oneshot::channel::<()>();
            let folder = tempfile::tempdir().unwrap();
            let mut settings = ServiceSettings::small(folder.path());
            settings.node.memory = Arc::new(memory);
            let service = Service::open(settings).await.unwrap();
            let server = Server::builder().serve_with_incoming_shutdown(
                Middleware::new(
                    routes,
                    service,
                    keys,
                    false,
                    (Duration::from_secs(60), usize::MAX),
                    Responses::default(),
                ),
                TcpIncoming::from(listener),
                async { drop(stopped.await) },
            );
            tokio::spawn(server);
            TestServer { address, _stop: stop, _folder: folder }
        }

        async fn connect(&self) -> Channel {
            Channel::from_shared(format!("http://{}", self.address)).unwrap().connect().await.unwrap()
        }
    }

    /// A codec that passes bytes through.
    #[derive(Clone, Copy, Default)]
    struct Raw;

    impl tonic::codec::Codec for Raw {
        type Encode = Vec<u8>;
        type Decode = Vec<u8>;
        type Encoder = Raw;
        type Decoder = Raw;
        fn encoder(&mut self) -> Raw {
            Raw
        }
        fn decoder(&mut self) -> Raw {
            Raw
        }
    }

    impl Encoder for Raw {
        type Item = Vec<u8>;
        type Error = Status;
        fn encode(&mut self, item: Vec<u8>, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
            prost::bytes::BufMut::put_slice(buffer, &item);
            Ok(())
        }
    }

    impl Decoder for Raw {
        type Item = Vec<u8>;
        type Error = Status;
        fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Vec<u8>>, Status> {
            let length = prost::bytes::Buf::remaining(buffer);
            Ok(Some(prost::bytes::Buf::copy_to_bytes(buffer, length).to_vec()))
        }
    }

    async fn call_raw(channel: &Channel, path: &str, message: &[u8]) -> Result<Vec<u8>, Status> {
        let mut client = tonic::client::Grpc::new(channel.clone());
        client.ready().await.unwrap();
        let path: PathAndQuery = path.parse().unwrap();
        client.unary(Request::new(message.to_vec()), path, Raw).await.map(Response::into_inner)
    }

    async fn assert_usable(channel: &Channel) {
        let reply = QdrantClient::new(channel.clone()).health_check(pb::HealthCheckRequest {}).await.unwrap();
        let reply = reply.into_inner();
        assert_eq!((reply.title.as_str(), reply.version.as_str()), (TITLE, PROTOCOL_VERSION));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_unknown_method_is_answered_with_its_name() {
        let server = TestServer::new(Keys::default()).await;
        let channel = server.connect().await;
        let status = call_raw(&channel, "/qdrant.StorageRead/Any", &[]).await.unwrap_err();
        assert_eq!((status.code(), status.message()), (Code::Unimplemented, "Not implemented: qdrant.StorageRead/Any"));
        assert_usable(&channel).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn malformed_messages_are_invalid_arguments_and_the_connection_stays_open() {
        let server = TestServer::new(Keys::default()).await;
        let channel = server.connect().await;
        // A string longer than the message; an unknown wire type; an unclosed group; invalid UTF-8; an overlong varint.
        let endless = [&[0x20][..], &[0xFF; 11]].concat();
        let broken: [&[u8]; 5] = [&[0x0A, 0x7F, b'c'], &[0x0F], &[0x0B], &[0x0A, 2, 0xC3, 0x28], &endless];
        for message in broken {
            let status = call_raw(&channel, "/qdrant.Points/Scroll", message).await.unwrap_err();
            assert_eq!(status.code(), Code::InvalidArgument, "{message:?}: {status}");
            assert!(status.message().starts_with("Format error in protobuf body: "), "{status}");
            assert_usable(&channel).await;
        }
        // Nested deeper than the decoder allows: each level is a `must` with a filter.
        let deep = (0..100).fold(Vec::new(), |inner: Vec<u8>, _| {
            let filter = [&[0x22][..], &varint(inner.len()), &inner].concat();
            [&[0x12][..], &varint(filter.len()), &filter].concat()
        });
        let scroll = [&[0x12][..], &varint(deep.len()), &deep].concat();
        let status = call_raw(&channel, "/qdrant.Points/Scroll", &scroll).await.unwrap_err();
        assert_eq!(status.code(), Code::InvalidArgument);
        assert_usable(&channel).await;
    }

    fn varint(mut value: usize) -> Vec<u8> {
        let mut bytes = Vec::new();
        while value > 0x7F {
            bytes.push(value as u8 | 0x80);
            value >>= 7;
        }
        bytes.push(value as u8);
        bytes
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_panic_ends_only_its_call() {
        let server = TestServer::new(Keys::default()).await;
        let channel = server.connect().await;
        let mut points = PointsClient::new(channel.clone());
        let status = points.count(pb::CountPoints::default()).await.unwrap_err();
        assert_eq!(status.code(), Code::Internal);
        assert_eq!(status.message(), "Service internal error: the request failed unexpectedly; see the server's log");
        assert!(points.scroll(pb::ScrollPoints::default()).await.is_ok());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn keys_are_required_and_a_read_only_key_cannot_write() {
        let server = TestServer::new(Keys::new(Some("full".into()), None, Some("ro".into()))).await;
        let channel = server.connect().await;
        assert_usable(&channel).await;
        let call = async |path: &'static str, name: &'static str, value: &'static str| {
            let mut client = tonic::client::Grpc::new(channel.clone());
            client.ready().await.unwrap();
            let mut request = Request::new(Vec::new());
            if !name.is_empty() {
                request.metadata_mut().insert(name, value.parse().unwrap());
            }
            match client.unary(request, PathAndQuery::from_static(path), Raw).await {
                Ok(_) => (Code::Ok, String::new()),
                Err(status) => (status.code(), status.message().to_owned()),
            }
        };
        let (scroll, upsert) = ("/qdrant.Points/Scroll", "/qdrant.Points/Upsert");
        let missing = "Must provide an API key or an Authorization bearer token".to_owned();
        assert_eq!(call(scroll, "", "").await, (Code::Unauthenticated, missing.clone()));
        assert_eq!(call("/qdrant.Points/Recommend", "", "").await, (Code::Unauthenticated, missing));
        let unknown = "Invalid API key or JWT".to_owned();
        assert_eq!(call(scroll, "api-key", "wrong").await, (Code::Unauthenticated, unknown));
        assert_eq!(call(scroll, "api-key", "ro").await.0, Code::Ok);
        assert_eq!(call(scroll, "api-key", "full").await.0, Code::Ok);
        assert_eq!(call(scroll, "authorization", "Bearer full").await.0, Code::Ok);
        let (code, text) = call(upsert, "api-key", "ro").await;
        assert_eq!(code, Code::PermissionDenied);
        assert!(text.starts_with("Forbidden: "), "{text}");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn responses_are_compressed_for_callers_that_compress() {
        let server = TestServer::new(Keys::default()).await;
        let channel = server.connect().await;
        let accepts = PointsClient::new(channel).accept_compressed(CompressionEncoding::Gzip);
        let encoding = async |mut client: PointsClient<Channel>| {
            let answer = client.scroll(pb::ScrollPoints::default()).await.unwrap();
            answer.metadata().get("grpc-encoding").map(|encoding| encoding.to_str().unwrap().to_owned())
        };
        assert_eq!(encoding(accepts.clone()).await, None);
        let compresses = accepts.send_compressed(CompressionEncoding::Gzip);
        assert_eq!(encoding(compresses).await.as_deref(), Some("gzip"));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn compressed_messages_take_the_memory_that_they_have_decompressed() {
        let server = TestServer::with_memory(Keys::default(), Memory::new(8 << 20, 90)).await;
        let mut points = PointsClient::new(server.connect().await).send_compressed(CompressionEncoding::Gzip);
        let scroll = |bytes| pb::ScrollPoints { collection_name: "x".repeat(bytes), ..Default::default() };
        for _ in 0..3 {
            assert!(points.scroll(scroll(1 << 20)).await.is_ok());
            let refused = points.scroll(scroll(3 << 20)).await.unwrap_err();
            assert!(refused.code() == Code::InvalidArgument && refused.message().contains("7 MiB"), "{refused}");
        }
    }
}
