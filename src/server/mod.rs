//! The released API of the server process and its settings.

pub use quiver_server::{Build, Failure, config, exit, fail, run, run_extended};
