//! The REST API, on axum (docs/protocol.md). `table` has all operations.
//!
//! A request passes path normalisation, CORS, (de)compression, metrics, panic handling and routing. Then its key or
//! token is checked, from which it gets the service as its caller may use it. Its handler reads the body, converts it
//! to the model, calls that service and writes the envelope.
//!
//! Rules of the protocol are checked elsewhere: in `service` if they depend on the collection, else in `api::checks`.

mod access;
mod audit;
mod backups;
mod call;
mod cluster;
mod cold;
mod collections;
mod config;
mod console;
mod counts;
mod cross_origin;
mod envelope;
mod form;
mod exposition;
mod fields;
mod filter;
mod formula;
#[cfg(any(test, feature = "testing"))]
pub mod fuzzing;
mod groups;
mod hosts;
mod layers;
mod mcp;
mod memory;
mod metrics;
mod models;
mod openapi;
mod operation;
mod partial_snapshots;
mod paths;
mod points;
mod process;
mod query;
mod reads;
mod recall;
mod records;
mod reports;
mod requests;
mod schemas;
mod selectors;
mod shapes;
mod snapshots;
mod table;
mod telemetry;
mod unimplemented;
mod unknown_fields;
mod vectors;

pub use audit::{AuditReader, TakeLine};
pub use console::Console;
pub use hosts::Hosts;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use axum::Router;
use axum::http::StatusCode;
use axum::response::IntoResponse;
use axum::routing::get;
use quiver_core::memory::Memory;
use quiver_service::{Need, Service};
use tokio::sync::Semaphore;

use self::layers::Needs;
use self::operation::Operation;
use self::paths::Paths;
use self::table::operations;
use crate::auth::Keys;
use crate::responses::Responses;
use crate::status::WARNING_HEADER;

/// Settings of the REST API.
pub struct RestSettings {
    /// The largest body of a request after decompression, bytes.
    pub request_bytes_max: usize,
    /// The time for a body to arrive, and the default `timeout` of requests.
    pub request_timeout: Duration,
    /// Calls in flight over all connections. Further ones are refused with a retry delay.
    pub in_flight_max: usize,
    /// Who may call.
    pub keys: Keys,
    /// Whether bodies with unknown fields are refused, not answered with a warning.
    pub refuses_unknown_fields: bool,
    /// Whether web pages of any origin may call.
    pub is_cors_enabled: bool,
    /// The host names under which the server may be used.
    pub hosts: Hosts,
    /// The recorded metrics of the process, in Prometheus' text format.
    pub metrics: Arc<dyn Fn() -> String + Send + Sync>,
    /// The reason why `/readyz` fails, or `None` if the node is ready.
    pub not_ready_reason: Arc<dyn Fn() -> Option<&'static str> + Send + Sync>,
    /// The id of this node, which survives restarts.
    pub node_id: String,
    /// When the process started.
    pub started_at: SystemTime,
    /// The commit the server was built from, if known.
    pub commit: Option<&'static str>,
    /// Counts the responses of both transports.
    pub responses: Responses,
    /// `None`: there is no audit log.
    pub audit_log: Option<AuditReader>,
    /// The web console.
    pub console: Console,
}

/// The state shared by all handlers. The service is not part of it: [`layers`] gives it to each request for its caller.
#[derive(Clone)]
struct Rest {
    settings: Arc<RestSettings>,
    /// One permit per call in flight.
    permits: Arc<Semaphore>,
    memory: Arc<Memory>,
    /// The same API again, for the tools of MCP to call. `None`: this is that one.
    api: Option<Router>,
}

/// The REST API of `service`.
pub fn router(service: Service, settings: RestSettings) -> Router {
    let permits = Arc::new(Semaphore::new(settings.in_flight_max.min(Semaphore::MAX_PERMITS)));
    let rest = Rest { settings: Arc::new(settings), permits, memory: Arc::clone(service.memory()), api: None };
    let api = Some(router_of(rest.clone(), service.clone()));
    router_of(Rest { api, ..rest }, service)
}

fn router_of(rest: Rest, service: Service) -> Router {
    let operations = operations();
    let needs = operations.iter().map(|one| (one.path, one.method.clone(), one.need));
    let needs: Vec<_> = needs.chain(unimplemented::needs()).chain(console::needs()).collect();
    let paths = Paths::new(&needs.iter().map(|(path, method, _)| (*path, method.clone())).collect::<Vec<_>>());
    let routes = console::add_routes(unimplemented::add_routes(routes(operations)));
    let routes = routes.route(mcp::PATH, get(mcp::only_post).delete(mcp::only_post));
    let routes = routes.fallback(not_found).method_not_allowed_fallback(not_found);
    layers::wrap(routes, rest, service, Needs::new(needs.into_iter()), paths)
}

/// All gRPC methods, with what they need of their callers.
pub(crate) fn grpc_methods() -> impl Iterator<Item = (&'static str, Need)> {
    operations().into_iter().flat_map(|one| one.grpc.into_iter().map(move |method| (method, one.need)))
}

/// The id of each operation, by its names over REST and gRPC: `GET /collections/{name}` and `/qdrant.Collections/Get`.
pub(crate) fn operation_ids() -> impl Iterator<Item = (String, &'static str)> {
    operations().into_iter().flat_map(|one| {
        let over_grpc = one.grpc.into_iter().map(str::to_owned);
        std::iter::once(format!("{} {}", one.method, one.path)).chain(over_grpc).map(move |name| (name, one.id))
    })
}

/// Paths and methods that the protocol does not have are answered without a body, as it says. So the advice is in a header.
async fn not_found() -> impl IntoResponse {
    let advice = "no such path, or the path does not support this method: GET /openapi.json lists all operations";
    (StatusCode::NOT_FOUND, [(WARNING_HEADER, advice)])
}

/// The routes of `operations`.
fn routes(operations: Vec<Operation>) -> Router<Rest> {
    operations.into_iter().fold(Router::new(), |routes, operation| {
        let (path, route) = operation.into_route();
        routes.route(path, route)
    })
}
