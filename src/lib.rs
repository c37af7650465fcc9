//! Quiver, a vector database. This crate is the server program. It also re-exports the public API of the libraries in `crates/`, which
//! are listed in ARCHITECTURE.md.

mod exports;
pub use exports::*;

pub mod server;
#[cfg(any(test, feature = "testing"))]
pub mod fuzzing;
