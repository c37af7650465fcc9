//! The gRPC API, on tonic (docs/protocol.md, "gRPC").
//!
//! A call passes the middleware (keys and tokens, metrics), is decoded, converted to the model, and run by `service`.
//! Reading order: `status`, `request_check`, conversions (`value`, `vector`, `filter`, `point`, `write`, `formula`, `levels`, `query`,
//! `fields`, `config`, `strict`, `quantization`, `collection_info`, `aliases`, `shard_key`, `shards`), `call`, the services
//! (`health_check`, `collections`, `points`, `snapshots`), `methods`, `middleware`, `limited_body`, `unknown_fields`.
//!
//! The generated types are used only here and by clients: the load generator, tests and benches.

mod aliases;
mod call;
mod collection_info;
mod collections;
mod config;
mod fields;
mod filter;
mod formula;
#[cfg(any(test, feature = "testing"))]
pub mod fuzzing;
mod health_check;
mod levels;
mod held_back;
mod limited_body;
mod methods;
mod middleware;
mod point;
mod points;
mod quantization;
mod query;
mod request_check;
mod request_stream;
mod shard_key;
mod shards;
mod snapshots;
mod status;
mod strict;
mod unknown_fields;
mod value;
mod vector;
mod write;

pub use status::grpc_status;

pub use quiver_proto::codec;

use std::future::Future;
use std::io;
use std::time::Duration;

use futures::Stream;
use quiver_proto::qdrant as pb;
use quiver_service::Service;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::codec::CompressionEncoding;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic::transport::server::Connected;
use tonic_health::server::HealthReporter;

use self::call::Calls;
use self::collections::CollectionsRpc;
use self::health_check::HealthCheckRpc;
use self::middleware::Middleware;
use self::pb::collections_server::CollectionsServer;
use self::pb::points_server::PointsServer;
use self::pb::qdrant_server::QdrantServer;
use self::pb::snapshots_server::SnapshotsServer;
use self::points::PointsRpc;
use self::snapshots::SnapshotsRpc;
use crate::auth::Keys;
use crate::connections::STREAMS_MAX;
use crate::responses::Responses;

/// The size of a decoded request, bytes. Qdrant has no limit over gRPC, and some clients upload whole files in one
/// call. But a message takes several times its size while it is handled, so one without a limit could use up all
/// memory.
pub const MESSAGE_BYTES_MAX: usize = 512 << 20;

/// The size of the message of a health check, which has no fields: anyone may call it, without a key.
const HEALTH_CHECK_BYTES_MAX: usize = 4 << 10;

/// The services whose health may be asked for. The empty name is that of the server.
const SERVICES: [&str; 5] = [
    "",
    pb::collections_server::SERVICE_NAME,
    pb::points_server::SERVICE_NAME,
    pb::qdrant_server::SERVICE_NAME,
    pb::snapshots_server::SERVICE_NAME,
];

/// HTTP/2 flow control windows of a stream and of a connection, bytes. With the default of 64 KiB an upload would take
/// a round trip per 20 vectors of 768 dimensions.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
/// The size of HTTP/2 frames. A connection buffers each one until it is complete, and no request is charged for that.
const FRAME_BYTES_MAX: u32 = 16 << 10;
/// An idle connection is pinged at this interval, and closed if the answer takes longer than the timeout.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(60);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);

/// Limits and keys of the gRPC listener.
#[derive(Clone)]
pub struct GrpcSettings {
    /// Who may call.
    pub keys: Keys,
    /// Whether requests with unknown fields are refused, not answered with a warning.
    pub refuses_unknown_fields: bool,
    /// Bytes of one request after decompression; see [`MESSAGE_BYTES_MAX`].
    pub message_bytes_max: usize,
    /// Calls in flight over all connections. Further ones are refused with a retry delay.
    pub in_flight_max: usize,
    /// How long a request may stop arriving, and the default `timeout` of requests.
    pub request_timeout: Duration,
    /// The commit the server was built from, if known.
    pub commit: Option<&'static str>,
    /// Counts the responses of both transports.
    pub responses: Responses,
}

/// Why the gRPC listener ended.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// A defect of the build.
    #[error("the protobuf descriptors for gRPC reflection are invalid")]
    Description(#[from] tonic_reflection::server::Error),
    /// Connections can no longer be accepted.
    #[error("the gRPC server failed")]
    Transport(#[from] tonic::transport::Error),
}

/// Serves the protocol on `connections` until `stop` resolves and the calls in flight have ended. Sets no socket
/// options: the caller disables Nagle's algorithm.
///
/// Not cancel safe: dropping the future aborts the calls in flight.
pub async fn serve<C>(
    connections: impl Stream<Item = io::Result<C>>,
    service: Service,
    settings: GrpcSettings,
    stop: impl Future<Output = ()>,
) -> Result<(), ServeError>
where
    C: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
{
    let calls = Calls::new(settings.in_flight_max, settings.request_timeout);
    let GrpcSettings { keys, refuses_unknown_fields, message_bytes_max, request_timeout, commit, responses, .. } =
        settings;
    let (routes, mut health) = routes(calls, message_bytes_max, HealthCheckRpc { commit }).await?;
    let stop = async {
        stop.await;
        // Ends the calls of `Watch`, which have no other end: the shutdown would wait for them.
        for name in SERVICES {
            health.clear_service_status(name).await;
        }
    };
    let server =
        Middleware::new(routes, service, keys, refuses_unknown_fields, (request_timeout, message_bytes_max), responses);
    Server::builder()
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES_MAX)
        .max_concurrent_streams(STREAMS_MAX)
        .http2_max_pending_accept_reset_streams(Some(STREAMS_MAX as usize))
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .serve_with_incoming_shutdown(server, connections, stop)
        .await?;
    Ok(())
}

/// All services, and what reports their health.
async fn routes(
    calls: Calls,
    message_bytes_max: usize,
    health_check: HealthCheckRpc,
) -> Result<(Routes, HealthReporter), ServeError> {
    let (health, health_server) = tonic_health::server::health_reporter();
    for name in SERVICES {
        health.set_service_status(name, tonic_health::ServingStatus::Serving).await;
    }
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(pb::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    macro_rules! sized {
        ($server:expr, $bytes_max:expr) => {
            $server
                .max_decoding_message_size($bytes_max)
                .accept_compressed(CompressionEncoding::Gzip)
                .send_compressed(CompressionEncoding::Gzip)
        };
    }
    let routes = Routes::new(sized!(PointsServer::new(PointsRpc { calls: calls.clone() }), message_bytes_max))
        .add_service(sized!(SnapshotsServer::new(SnapshotsRpc { calls: calls.clone() }), message_bytes_max))
        .add_service(sized!(CollectionsServer::new(CollectionsRpc { calls }), message_bytes_max))
        .add_service(sized!(QdrantServer::new(health_check), HEALTH_CHECK_BYTES_MAX))
        .add_service(health_server)
        .add_service(reflection().build_v1()?)
        .add_service(reflection().build_v1alpha()?);
    Ok((routes.prepare(), health))
}

#[cfg(test)]
mod timeouts_tests;
