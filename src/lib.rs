//! Quiver, a vector database. This crate is the server program. It also re-exports the public API of the libraries in `crates/`, which
//! are listed in ARCHITECTURE.md.

pub mod api;
pub mod bench;
pub mod cluster;
pub mod distance;
pub mod filter;
pub mod index;
pub mod memory;
pub mod model;
pub mod peer;
pub mod raft;
pub mod server;
pub mod service;
pub mod shard;
pub mod storage;
pub mod text;
pub mod tls;

#[cfg(any(test, feature = "testing"))]
pub mod fuzzing;

mod embedded;

pub use embedded::{Error, Server, Settings};
