//! The commands of `quiver` that know a server by its REST API alone. Modules are in reading order.

mod failure;
mod client;
mod points;
mod transfer;
mod models;
mod language;
mod nested;
mod terminal;
mod progress;
pub mod database;
pub mod admin;
pub mod matrices;
pub mod export;
pub mod import;
pub mod embed;
pub mod search;
pub mod migrate;
pub mod eval;

pub use client::{install_tls_provider, with_causes};
pub use failure::Failure;
