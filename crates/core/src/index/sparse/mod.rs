//! Finds the sparse vectors with the largest dot product, exactly, by means of posting lists.
//!
//! `postings` holds the lists of one window of slots, and `sparse_index` keeps them up to date. `search` queries them, and
//! `checkpoint` saves and loads them.

mod checkpoint;
mod postings;
mod search;
mod sparse_index;

pub use checkpoint::RestoringSparse;
pub use search::SparseParams;
pub use sparse_index::{SparseCounts, SparseIndex};
