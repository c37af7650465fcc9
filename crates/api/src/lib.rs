//! The API: REST (axum) and gRPC (tonic). Requests are converted to `model` here and nowhere else, and so are
//! responses.
//!
//! What clients see is described in docs/protocol.md; modules cite its headings.
//!
//! A transport has no service of its own: once the key or token of a request is checked, the request carries the
//! service as its caller may use it.

pub mod key_set;
pub mod tokens;
pub mod auth;
mod batches;
pub mod checks;
pub mod connections;
mod copies;
mod counts;
mod early_body;
mod expiry;
mod headers;
mod polled;
mod preconditions;
mod reserved_key;
mod large_responses;
pub mod offload;
pub mod grpc;
pub mod inference;
pub mod levels;
pub mod limiter;
mod origin;
mod plan;
mod audit;
mod traces;
pub mod responses;
pub mod rest;
mod slow_requests;
mod snapshots;
mod field_index;
pub mod status;
pub mod times;
mod strict;
pub mod version;
mod unsent;
mod words;
