//! Serves the released [`Service`] over REST and gRPC.

use std::io;

use axum::Router;
use futures::Stream;
use quiver_api::grpc::{GrpcSettings, ServeError};
use quiver_api::rest::RestSettings;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::transport::server::Connected;

use crate::service::Service;

/// See [`quiver_api::rest::router`].
pub fn router(service: Service, settings: RestSettings) -> Router {
    quiver_api::rest::router(service.inner, settings)
}

/// See [`quiver_api::grpc::serve`].
pub async fn serve<C>(
    connections: impl Stream<Item = io::Result<C>>,
    service: Service,
    settings: GrpcSettings,
    stop: impl Future<Output = ()>,
) -> Result<(), ServeError>
where
    C: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
{
    quiver_api::grpc::serve(connections, service.inner, settings, stop).await
}
