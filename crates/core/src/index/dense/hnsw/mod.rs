//! Searches and builds the HNSW [graph](crate::index::graph) of an index.
//!
//! `walk` is the beam search, `filtered_walk` restricts it to a filter, and `insert` links new vectors. `cycle` keeps all of them reachable.
//! `bulk` and `partitions` find the candidates for many insertions at once. `moves` gives a vector another slot, and `adopt` takes the links
//! of another graph. The other modules preserve recall on hard data: `relative` handles widely differing lengths, and `crowds` and `outposts`
//! handle near-duplicates.

mod adopt;
mod bulk;
mod crowds;
mod cycle;
mod filtered_walk;
mod hubs;
mod insert;
mod moves;
mod outposts;
mod partitions;
mod relative;
mod walk;

pub(super) use adopt::is_adoptable;
pub(super) use bulk::{Batch, Progress};
pub(super) use cycle::Trace;
pub(super) use filtered_walk::{Ended, Members, RARE};
pub(super) use walk::Walk;

#[cfg(test)]
mod filtered_walk_tests;
