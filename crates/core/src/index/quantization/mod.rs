//! Compresses dense vectors into codes, from which distances can be estimated.
//!
//! `rotation` evens out the coordinates of a vector, `codes` encodes and compares the result, and `estimates` detects when the
//! estimated distances are too inaccurate to rank by.

mod codes;
mod estimates;
mod rotation;

pub use codes::{CodeBuffer, CodeQuery};

pub(super) use codes::{Codes, dot, length, rounding};
#[cfg(feature = "gpu")]
pub(super) use codes::{lanes, rounded};
pub(super) use estimates::{CodesMislead, Errors};
#[cfg(feature = "gpu")]
pub(super) use rotation::Rotation;
