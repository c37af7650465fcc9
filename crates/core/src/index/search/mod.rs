//! Defines the inputs, results and working memory that the searches of all vector indexes share.
//!
//! A search takes `params` and a `stop` flag, and returns `hits` with the `steps` that it took. It collects candidates in
//! `nearest`, `ranking` and `window`, which `scratch` keeps between searches so that they are allocated only once.

mod hits;
mod nearest;
mod params;
mod ranking;
mod scratch;
mod steps;
mod window;

pub use hits::{Cost, SlotEstimate, SlotHits};
pub use params::{QuantizationParams, SearchParams};
pub use quiver_model::stop::{Stop, Stopped};
pub use scratch::Scratch;
pub use steps::{ExpectedDistances, Reason, Steps, Strategy};

pub(super) use nearest::{Candidate, Nearest, Pool};
pub(super) use ranking::Ring;
pub(super) use window::{SparseScratch, Sums, WINDOW_SLOTS};
