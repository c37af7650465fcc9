//! Finds the nearest dense vectors or multivectors, with an HNSW graph, an inverted file, centroid lists or an exact scan.
//!
//! - `vector_index` defines the index, and `work` is its queue of pending insertions and removals, and `stages` has the state of each slot.
//!   `cached` tells a shard which vectors are in memory.
//! - `hnsw` and `ivf` implement the structures of dense vectors, and `tokens` that of multivectors.
//!   `convert` and `drift` tell when an index should be replaced.
//! - `plan` chooses the strategy of a query, `search` runs it, and `recall` measures the quality of the results.
//! - `repair` cleans up after removals, `checkpoint` and the `saved_` modules save and load the index, and `invariants` states, checks and restores
//!   what makes every vector findable.
//! - `offload` hands work to a GPU.
//!
//! These modules share a folder because the index is recursive: an inverted file keeps its centroids in another [`DenseIndex`].

mod cached;
mod checkpoint;
mod convert;
mod drift;
mod hnsw;
mod invariants;
mod ivf;
#[cfg_attr(not(feature = "gpu"), path = "offload/disabled.rs")]
mod offload;
mod plan;
mod recall;
mod repair;
mod saved_links;
pub(super) mod saved_params;
mod saved_relinks;
mod saved_rows;
mod search;
mod stages;
mod tokens;
mod vector_index;
mod work;

pub use checkpoint::Restoring;
pub use invariants::BrokenIndex;
pub use ivf::VECTORS_SUFFIX;
pub(super) use ivf::is_inverted_file;
pub use recall::RecallStats;
pub use saved_links::SavedLinks;
pub use search::Wanted;
pub use vector_index::{DenseIndex, MultiIndex, Tuning, VectorIndex};
pub use work::Repairs;

#[cfg(test)]
pub(super) mod tests;
