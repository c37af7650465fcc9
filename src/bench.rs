//! The released API of the load generator.

pub use quiver_bench::{Failure, Flags, run};
