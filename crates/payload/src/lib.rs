//! Decides which points match a condition: [`index`] for all points of a shard at once, and [`filter`] for a single point.
//!
//! Invariant: both give the same results.

pub mod index;
pub mod filter;
