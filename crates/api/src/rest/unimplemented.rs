//! Operations of the protocol that Quiver does not have: answered with 501 and their name.

use axum::Router;
use axum::http::Method;
use axum::routing::{MethodFilter, MethodRouter, on};
use quiver_service::Need::{self, Manage, ReadServer};

use super::Rest;
use crate::status::ApiError;

/// A path, with the name of the operation of each method, and what it would need of its caller.
type UnimplementedRoute = (&'static str, &'static [(Method, &'static str, Need)]);

const GET: Method = Method::GET;
const PUT: Method = Method::PUT;
const POST: Method = Method::POST;
const PATCH: Method = Method::PATCH;
const DELETE: Method = Method::DELETE;

const UNIMPLEMENTED: &[UnimplementedRoute] = &[
    ("/quotas", &[(GET, "get quotas", ReadServer), (PUT, "update quotas", Manage)]),
    ("/logger", &[(GET, "get logger configuration", ReadServer), (POST, "update logger configuration", Manage)]),
    ("/stacktrace", &[(GET, "get stack trace", ReadServer)]),
    ("/debugger", &[(GET, "get debug state", ReadServer), (PATCH, "update debug state", Manage)]),
    (
        "/cluster/settings/shared_indexing",
        &[(GET, "get shared indexing", ReadServer), (PUT, "update shared indexing", Manage)],
    ),
    ("/cluster/metadata/keys", &[(GET, "list cluster metadata", ReadServer)]),
    (
        "/cluster/metadata/keys/{key}",
        &[
            (GET, "get cluster metadata", ReadServer),
            (PUT, "update cluster metadata", Manage),
            (DELETE, "delete cluster metadata", Manage),
        ],
    ),
    ("/collections/{name}/shards/{shard}/points", &[(POST, "get points of a shard", ReadServer)]),
    ("/collections/{name}/shards/{shard}/points/scroll", &[(POST, "scroll points of a shard", ReadServer)]),
    ("/collections/{name}/shards/{shard}/points/count", &[(POST, "count points of a shard", ReadServer)]),
    ("/collections/{name}/shards/{shard}/cleanup", &[(POST, "clean up a shard", Manage)]),
];

/// The path, the method and the need of each operation.
pub(super) fn needs() -> impl Iterator<Item = (&'static str, Method, Need)> {
    let of_path = |(path, operations): &'static UnimplementedRoute| {
        operations.iter().map(move |(method, _, need)| (*path, method.clone(), *need))
    };
    UNIMPLEMENTED.iter().flat_map(of_path)
}

/// Adds the routes that answer 501.
pub(super) fn add_routes(routes: Router<Rest>) -> Router<Rest> {
    UNIMPLEMENTED.iter().fold(routes, |routes, (path, operations)| {
        let methods = operations.iter().fold(MethodRouter::new(), |methods, (method, operation, _)| {
            let refuse = move || async move { ApiError::unimplemented(operation) };
            match MethodFilter::try_from(method.clone()) {
                Ok(filter) => methods.merge(on(filter, refuse)),
                Err(_) => methods,
            }
        });
        routes.route(path, methods)
    })
}
