//! Quiver's search core. Modules in reading order; a module uses only modules above it (see ARCHITECTURE.md).
//!
//! A package of its own so that it can be compiled with optimisation while the rest is not: tests of an index take
//! minutes otherwise.

pub use quiver_model as model;
pub use quiver_text as text;

pub mod distance;
pub mod index;
pub mod filter;
pub mod memory;
