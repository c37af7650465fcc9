//! Quiver's search core. Modules in reading order; a module uses only modules above it (see ARCHITECTURE.md).
//!
//! A package of its own so that it can be compiled with optimisation while the rest is not: tests of an index take
//! minutes otherwise.

pub mod distance;
pub mod index;
pub mod memory;
