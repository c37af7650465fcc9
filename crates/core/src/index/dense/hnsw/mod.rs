//! Searches and builds the HNSW [graph](crate::index::graph) of an index.
//!
//! `walk` is the beam search, and `filtered_walk` restricts it to a filter. `insert` links new vectors, and `select` chooses among their
//! candidates. `cycle` keeps all of them reachable. `bulk` and `partitions` find the candidates for many insertions at once. `moves` gives a
//! vector another slot, and `adopt` takes the links of another graph. The other modules preserve recall on hard data: `relative` handles
//! widely differing lengths, `crowds` and `outposts` handle near-duplicates, and `hubs` and `audit` handle vectors that are near to all others.
//! `second_walk` gets a search past all three.

mod adopt;
mod audit;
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
mod second_walk;
mod select;
mod walk;

pub(super) use adopt::is_adoptable;
pub(super) use audit::Audit;
pub(super) use bulk::{Batch, Progress};
pub(super) use cycle::Trace;
pub(super) use filtered_walk::{Ended, Members, RARE};
pub(super) use second_walk::FirstWalk;
pub(super) use select::nearest_links;
pub(super) use walk::{Measure, Walk};

#[cfg(test)]
mod filtered_walk_tests;
