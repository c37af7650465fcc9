//! Compresses dense vectors into codes, from which distances can be estimated.
//!
//! `center` and `rotation` even out the coordinates of a vector, `codes` encodes and compares the result, and `estimates` detects when the
//! estimated distances are too inaccurate to rank by.

mod center;
mod codes;
mod estimates;
mod rotation;

pub use codes::{CodeBuffer, CodeQuery};

pub(super) use center::Mean;
pub(super) use codes::{Codes, dot, length, rounding};
#[cfg(feature = "gpu")]
pub(super) use codes::{lanes, rounded};
pub(super) use estimates::{CodesMislead, Errors};
#[cfg(feature = "gpu")]
pub(super) use rotation::Rotation;
