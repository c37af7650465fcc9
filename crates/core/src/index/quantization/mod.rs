//! Compresses dense vectors into codes, from which distances can be estimated.
//!
//! `center` and `rotation` even out the coordinates of a vector, `codes` encodes and compares the result, and `estimates` detects when the
//! estimated distances are too inaccurate to rank by. `tokens` encodes the rows of multivectors, and `token_search` compares them.

mod center;
mod codes;
mod estimates;
mod rotation;
mod token_search;
mod tokens;

pub use codes::{CodeBuffer, CodeQuery};

pub(super) use center::Mean;
#[cfg(feature = "gpu")]
pub(super) use codes::rounded;
pub(super) use codes::{Codes, dot, lanes, length, rounding};
pub(super) use estimates::{CodesMislead, Errors};
#[cfg(feature = "gpu")]
pub(super) use rotation::Rotation;
pub(super) use token_search::{TokenBuffer, TokenQuery};
pub(super) use tokens::{TokenCoder, TokenCodes};
