//! Traces that servers send to a collector of OpenTelemetry (docs/observe.md#opentelemetry-traces).

use std::collections::BTreeSet;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::mpsc::{Receiver, Sender, channel};

use axum::body::Bytes;
use axum::routing::post;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{TraceService, TraceServiceServer};
use opentelemetry_proto::tonic::collector::trace::v1::{ExportTraceServiceRequest, ExportTraceServiceResponse};
use opentelemetry_proto::tonic::common::v1::any_value::Value as Attribute;
use opentelemetry_proto::tonic::trace::v1::Span;
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use prost::Message;
use quiver_proto::qdrant as pb;
use quiver_proto::qdrant::points_client::PointsClient;
use quiver_tls::{Accepted, Acceptor, Certificates, TlsSettings};
use reqwest::Method;
use serde_json::json;
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use crate::cluster::{Nodes, WRITE, points};
use crate::process::{Server, TIMEOUT, client};
use crate::tls::Authority;

/// What the log says if the collector does not take the spans.
const LOST: &str =
    "cannot send traces to the collector, so they are lost; its port must match OTEL_EXPORTER_OTLP_PROTOCOL";

/// Takes spans over HTTP and gRPC, with encryption and without.
struct Collector {
    address: SocketAddr,
    /// With its certificate, and that of its authority: `ca.pem`.
    certificates: TempDir,
    spans: Receiver<Span>,
    _runtime: Runtime,
}

struct Listener {
    socket: tokio::net::TcpListener,
    acceptor: Acceptor,
}

impl axum::serve::Listener for Listener {
    type Io = Accepted;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Accepted, SocketAddr) {
        let (stream, client) = self.socket.accept().await.unwrap();
        (self.acceptor.accept_either(stream), client)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }
}

async fn listen(certificates: &TempDir) -> Listener {
    Authority::new("of the collector").sign(certificates.path());
    let file = |name| certificates.path().join(name);
    let settings = TlsSettings { cert: file("cert.pem"), key: file("key.pem"), ca_cert: None, node_host: None };
    let acceptor = Certificates::read(settings).await.unwrap().acceptor(&["h2", "http/1.1"], false).unwrap();
    Listener { socket: tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap(), acceptor }
}

#[derive(Clone)]
struct Taker(Sender<Span>);

impl Taker {
    fn take(&self, request: ExportTraceServiceRequest) {
        let scopes = request.resource_spans.into_iter().flat_map(|resource| resource.scope_spans);
        // Fails when the test is over.
        scopes.flat_map(|scope| scope.spans).for_each(|span| drop(self.0.send(span)));
    }
}

#[tonic::async_trait]
impl TraceService for Taker {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        self.take(request.into_inner());
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

impl Collector {
    fn start() -> Collector {
        let (sender, spans) = channel();
        let (taker, runtime) = (Taker(sender), Runtime::new().unwrap());
        let routes = Routes::new(TraceServiceServer::new(taker.clone())).into_axum_router();
        let over_http = async move |body: Bytes| {
            taker.take(ExportTraceServiceRequest::decode(body).unwrap());
            ExportTraceServiceResponse::default().encode_to_vec()
        };
        let routes = routes.route("/v1/traces", post(over_http));
        let certificates = tempfile::tempdir().unwrap();
        let listener = runtime.block_on(listen(&certificates));
        let address = listener.socket.local_addr().unwrap();
        runtime.spawn(async move { axum::serve(listener, routes).await });
        Collector { address, certificates, spans, _runtime: runtime }
    }

    /// The spans of a trace. That of the call is the last.
    fn trace(&self, id: u128) -> Vec<Span> {
        let mut spans: Vec<Span> = Vec::new();
        while spans.last().is_none_or(|span| span.kind != SpanKind::Server as i32) {
            let span = self.spans.recv_timeout(TIMEOUT).unwrap();
            assert_ne!(span.trace_id, UNSAMPLED.to_be_bytes(), "{span:?}");
            if span.trace_id == id.to_be_bytes() {
                spans.push(span);
            }
        }
        spans
    }
}

/// The trace of a caller that samples nothing.
const UNSAMPLED: u128 = 99;

fn text(span: &Span, name: &str) -> Option<String> {
    let found = span.attributes.iter().find(|attribute| attribute.key == name)?;
    match found.value.clone()?.value? {
        Attribute::StringValue(text) => Some(text),
        other => Some(format!("{other:?}")),
    }
}

#[test]
fn a_trace_tells_of_the_shards_of_all_nodes() {
    let collector = Collector::start();
    let endpoint = format!("http://{}", collector.address);
    let over_http = [("OTEL_EXPORTER_OTLP_ENDPOINT", endpoint.as_str()), ("OTEL_BSP_SCHEDULE_DELAY", "50")];
    let over_grpc = [&over_http[..], &[("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc")]].concat();
    let mut nodes = Nodes::start_with(1, &over_http);
    nodes.add_with(&over_grpc);
    let config = json!({"vectors": {"size": 2, "distance": "Dot"}, "shard_number": 2});
    nodes.result(0, Method::PUT, "/collections/c", &config);
    nodes.result(0, Method::PUT, WRITE, &points(1..20));
    let peers: BTreeSet<String> = (0..2).map(|node| nodes.id(node).to_string()).collect();
    for (node, id) in [(0, 1), (1, 2)] {
        for (id, flags) in [(UNSAMPLED, "00"), (id, "01")] {
            let url = nodes.servers[node].url("/collections/c/points/query");
            let request = client().post(url).header("traceparent", format!("00-{id:032x}-{:016x}-{flags}", 7));
            assert_eq!(request.json(&json!({"query": [12345.5, 0]})).send().unwrap().status(), 200);
        }
        let spans = collector.trace(id);
        let call = spans.last().unwrap();
        assert_eq!(
            (call.name.as_str(), call.parent_span_id.as_slice()),
            ("POST /collections/{name}/points/query", 7u64.to_be_bytes().as_slice())
        );
        assert_eq!(text(call, "db.collection.name").as_deref(), Some("c"));
        let search = spans.iter().find(|span| span.name == "search").unwrap();
        assert_eq!(search.parent_span_id, call.span_id);
        let shards = spans.iter().filter(|span| span.parent_span_id == search.span_id);
        let answered: BTreeSet<String> = shards.map(|shard| text(shard, "quiver.peer_id").unwrap()).collect();
        assert_eq!(answered, peers, "{spans:#?}");
        assert!(!format!("{spans:?}").contains("12345.5"), "{spans:#?}");
    }

    Runtime::new().unwrap().block_on(async {
        let mut points = PointsClient::connect(format!("http://{}", nodes.servers[0].grpc)).await.unwrap();
        let mut request = Request::new(pb::CountPoints { collection_name: "c".to_owned(), ..Default::default() });
        request.metadata_mut().insert("traceparent", format!("00-{:032x}-{:016x}-01", 3, 7).parse().unwrap());
        points.count(request).await.unwrap();
    });
    let spans = collector.trace(3);
    assert_eq!(spans.last().unwrap().name, "qdrant.Points/Count");
    assert!(spans.iter().any(|span| span.name == "count"), "{spans:#?}");
}

#[test]
fn what_a_collector_gets_is_encrypted_if_its_certificate_is_trusted() {
    let collector = Collector::start();
    let (endpoint, ca_cert) = (format!("https://{}", collector.address), collector.certificates.path().join("ca.pem"));
    for (id, protocol) in [(1, "http/protobuf"), (2, "grpc")] {
        let folder = tempfile::tempdir().unwrap();
        let start = |more| {
            let settings = [
                ("OTEL_EXPORTER_OTLP_ENDPOINT", endpoint.as_str()),
                ("OTEL_EXPORTER_OTLP_PROTOCOL", protocol),
                ("OTEL_BSP_SCHEDULE_DELAY", "50"),
                more,
            ];
            let server = Server::start(folder.path(), &settings);
            let request = client().get(server.url("/collections"));
            let traced = request.header("traceparent", format!("00-{id:032x}-{:016x}-01", 7)).send();
            assert_eq!(traced.unwrap().status(), 200);
            server
        };
        let trusting = start(("TLS__CA_CERT", ca_cert.to_str().unwrap()));
        assert_eq!(collector.trace(id).last().unwrap().name, "GET /collections");
        drop(trusting);
        let mut other = start(("OTEL_EXPORTER_OTLP_TIMEOUT", "100"));
        other.wait_for_event(LOST);
        assert!(collector.spans.try_recv().is_err(), "{protocol}");
    }
}

#[test]
fn spans_are_compressed_on_request() {
    for (protocol, header) in [("http/protobuf", "content-encoding"), ("grpc", "grpc-encoding")] {
        let ((sender, encodings), runtime) = (channel(), Runtime::new().unwrap());
        let note = async move |headers: axum::http::HeaderMap| drop(sender.send(headers.get(header).cloned()));
        let socket = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let (endpoint, folder) = (format!("http://{}", socket.local_addr().unwrap()), tempfile::tempdir().unwrap());
        runtime.spawn(async move { axum::serve(socket, axum::Router::new().fallback(note)).await });
        let settings = [
            ("OTEL_EXPORTER_OTLP_ENDPOINT", endpoint.as_str()),
            ("OTEL_EXPORTER_OTLP_PROTOCOL", protocol),
            ("OTEL_EXPORTER_OTLP_COMPRESSION", "gzip"),
            ("OTEL_BSP_SCHEDULE_DELAY", "50"),
        ];
        let server = Server::start(folder.path(), &settings);
        assert_eq!(server.get("/collections").status(), 200);
        assert_eq!(encodings.recv_timeout(TIMEOUT).unwrap().expect(protocol), "gzip");
    }
}

#[test]
fn a_collector_that_does_not_answer_delays_nothing() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", silent.local_addr().unwrap());
    let folder = tempfile::tempdir().unwrap();
    let mut server = Server::start(
        folder.path(),
        &[
            ("OTEL_EXPORTER_OTLP_ENDPOINT", endpoint.as_str()),
            ("OTEL_EXPORTER_OTLP_TIMEOUT", "100"),
            ("OTEL_BSP_SCHEDULE_DELAY", "50"),
        ],
    );
    assert_eq!(server.get("/collections").status(), 200);
    let warning = server.wait_for_event(LOST);
    assert_eq!(warning["level"], "WARN");
    assert_eq!(server.get("/collections").status(), 200);
    server.signal("TERM");
    assert_eq!(server.wait(), Some(0));
}
