//! Stores the adjacency lists of an HNSW graph. The algorithms, which need distances, are in `dense::hnsw`.
//!
//! `link_rows` packs the neighbors of a slot into words, and `levels` builds the layered graph from such rows. `outposts` holds
//! additional entry points, and `visited` is the set of slots that a traversal has reached.

mod levels;
mod link_rows;
mod outposts;
mod visited;

pub(super) use levels::{Entry, Graph};
pub(super) use outposts::{COUNT, Outposts};
pub(super) use visited::Visited;
