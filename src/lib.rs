//! Quiver, a vector database. This crate is the server program. It also re-exports the libraries in `crates/`, which are listed in
//! ARCHITECTURE.md.

pub use quiver_api as api;
pub use quiver_bench as bench;
pub use quiver_cluster as cluster;
pub use quiver_core::{distance, filter, index, memory, model, text};
pub use quiver_peer as peer;
pub use quiver_raft as raft;
pub use quiver_service as service;
pub use quiver_shard as shard;
pub use quiver_storage as storage;
pub use quiver_tls as tls;

pub mod server;
#[cfg(any(test, feature = "testing"))]
pub mod fuzzing;
