//! The commands of `quiver` that know a server by its REST API alone. Modules are in reading order.

mod failure;
mod client;
mod points;
mod progress;
pub mod admin;
pub mod matrices;
pub mod export;
pub mod import;
pub mod migrate;
pub mod eval;

pub use failure::Failure;
