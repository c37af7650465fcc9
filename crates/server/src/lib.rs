//! The server process: settings, logs, metrics, listeners, readiness, shutdown.
//!
//! - A failed start prints one line to stderr and ends with an exit code for its reason ([`Failure`]).
//! - Ports are bound before the data folder is opened; requests are served once the data is recovered.
//! - A shutdown waits for requests in flight, for up to `service.drain_timeout_s`, then flushes and closes the database.
//!
//! Not here: what a request does (`api`), or what is stored how.

mod audit_files;
mod audit_reader;
mod collector;
pub mod config;
mod disk;
mod encryption;
mod exit;
pub mod failure;
mod issuer_keys;
mod linger;
mod listen;
mod logs;
mod memory;
mod metrics;
mod remembered_models;
mod models;
mod node_id;
mod open_files;
mod pod;
mod resources;
mod rest_buffer;
mod serve;
mod settings;
mod traces;
mod variables;
mod warnings;

pub use exit::{exit, fail};
pub use failure::Failure;
pub use resources::STACK_BYTES;
pub use serve::{Build, run, run_embedded};
