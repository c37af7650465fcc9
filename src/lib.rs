//! Runs Quiver, a vector database, inside a Rust program.
//!
//! Start a [`Server`] with some [`Settings`], and connect any Qdrant client to its addresses, as `examples/embedded.rs` does.
//!
//! # Deprecated modules
//!
//! Releases up to 0.2.0 exposed the internals of the server as modules. What they offered keeps working, but nothing is added to that
//! promise, which `tests/compat/rust.txt` records. A type is re-exported for as long as the server leaves it unchanged, and any method
//! that it has gained since may change or disappear. After that, this crate has a frozen copy and converts it. No part of the server
//! depends on this crate.

#![allow(deprecated, reason = "the deprecated modules use each other")]

mod embedded;
#[cfg(any(test, feature = "testing"))]
pub mod fuzzing;

pub use embedded::{Error, Server, Settings};
pub use quiver_meter::CountingAllocator;

#[deprecated(since = "0.3.0", note = "use `quiver::Server` and a Qdrant client")]
pub mod api;
#[deprecated(since = "0.3.0", note = "use `quiver::Server` and a Qdrant client")]
pub mod bench;
#[deprecated(since = "0.3.0", note = "use `quiver::Server` and a Qdrant client")]
pub mod cluster;
#[deprecated(since = "0.3.0", note = "use `quiver::Server` and a Qdrant client")]
pub mod distance;
#[deprecated(since = "0.3.0", note = "use `quiver::Server` and a Qdrant client")]
pub mod filter;
#[deprecated(since = "0.3.0", note = "use `quiver::Server` and a Qdrant client")]
pub mod index;
#[deprecated(since = "0.3.0", note = "use `quiver::Server` and a Qdrant client")]
pub mod memory;
#[deprecated(since = "0.3.0", note = "use `quiver::Server` and a Qdrant client")]
pub mod model;
#[deprecated(since = "0.3.0", note = "use `quiver::Server` and a Qdrant client")]
pub mod peer;
#[deprecated(since = "0.3.0", note = "use `quiver::Server` and a Qdrant client")]
pub mod raft;
#[deprecated(since = "0.3.0", note = "use `quiver::Server` and a Qdrant client")]
pub mod server;
#[deprecated(since = "0.3.0", note = "use `quiver::Server` and a Qdrant client")]
pub mod service;
#[deprecated(since = "0.3.0", note = "use `quiver::Server` and a Qdrant client")]
pub mod shard;
#[deprecated(since = "0.3.0", note = "use `quiver::Server` and a Qdrant client")]
pub mod storage;
#[deprecated(since = "0.3.0", note = "use `quiver::Server` and a Qdrant client")]
pub mod text;
#[deprecated(since = "0.3.0", note = "use `quiver::Server` and a Qdrant client")]
pub mod tls;
