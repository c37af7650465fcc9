//! The vector indexes of one shard: HNSW graphs and inverted files for dense vectors, centroid lists for multivectors, exact
//! scans, and posting lists of sparse vectors.
//!
//! Invariants:
//! - Derived state: it can always be rebuilt from `storage`, and no acknowledgement depends on it.
//! - Readers are never blocked by insertions, removals or checkpoints, but for the moment that a list of an inverted file changes.
//! - A vector is found from the moment [`VectorIndex::put`] returns: until it is linked into the graph it is in the
//!   *tail*, which every search scans.
//! - Smaller distance is closer, everywhere.
//! - No threads of its own: the owner of the index calls [`VectorIndex::work`] from its threads.
//!
//! The modules are listed in reading order, and each uses only those before it:
//!
//! - `quantization` compresses vectors into codes.
//! - `vectors` stores vectors and computes distances to them.
//! - `graph` stores the adjacency lists of an HNSW graph.
//! - `search` defines the parameters, results and working memory of searches.
//! - [`gpu`] manages a GPU, its memory and its kernels.
//! - `dense` indexes dense vectors and multivectors, with HNSW or lists.
//! - `sparse` indexes sparse vectors.
//! - `column` gives a shard one interface to all kinds of vector index.
//! - `rebuild` replaces an index while it serves.
//!
//! What it deliberately does not do: know payloads or filters (it takes a bitmap of slots), or the disk layout of
//! points.

// An `expect` in this module states an invariant between arenas, which no input and no file can break.
#![allow(clippy::expect_used)]

// `layer_tests` takes the order of the layers from these declarations.
mod quantization;
mod vectors;
mod graph;
mod search;
#[cfg_attr(not(feature = "gpu"), path = "gpu/disabled.rs")]
pub mod gpu;
mod dense;
mod sparse;
mod column;
mod rebuild;

pub use column::{Column, RestoringColumn, VectorSettings};
pub use dense::{
    BrokenIndex, DenseIndex, MultiIndex, RecallStats, Repairs, Restoring, SavedLinks, Tuning, VECTORS_SUFFIX,
    VectorIndex, Wanted,
};
pub use quantization::{CodeBuffer, CodeQuery};
pub use rebuild::{Copied, Rebuild};
pub use search::{
    Cost, ExpectedDistances, QuantizationParams, Reason, Scratch, SearchParams, SlotEstimate, SlotHits, Steps, Stop,
    Stopped, Strategy,
};
pub use sparse::{RestoringSparse, SparseCounts, SparseIndex, SparseParams};
pub use vectors::{
    DenseQuery, DenseRows, FileKind, IndexMemory, IndexParams, MultiQuery, MultiRows, NotIntact, Originals,
    QueryBuffer, RememberingDistances, Rows, UNCODED_DIM_MAX, UNREADABLE, VectorSource, VectorStorage,
};

// Callers of the indexes need these types too.
pub use quiver_paging::checkpoint::{CheckpointError, Join};
pub use quiver_paging::pager::{DamagedFile, IndexFiles, Part, Spill, Usage};
pub use quiver_paging::slots::{Bitmap, Pin, Slots};

#[cfg(test)]
mod layer_tests;
#[cfg(test)]
mod simulation_tests;
