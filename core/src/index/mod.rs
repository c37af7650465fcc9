//! The indexes of one shard: HNSW graphs over dense vectors and multivectors, inverted files for dense vectors on disk, exact
//! scans, posting lists of sparse vectors, and field indexes.
//!
//! Invariants:
//! - Derived state: it can always be rebuilt from `storage`, and no acknowledgement depends on it.
//! - Readers are never blocked by insertions, removals or checkpoints, but for the moment that a list of an inverted file changes.
//! - A vector is found from the moment [`VectorIndex::put`] returns: until it is linked into the graph it is in the
//!   *tail*, which every search scans.
//! - Smaller distance is closer, everywhere.
//! - No threads of its own: the owner of the index calls [`VectorIndex::work`] from its threads.
//!
//! Reading order:
//!
//! - numbers of points, and what is stored by them: `slots`, `ids`, `arena`, `slot_values`, `bitmap`;
//! - memory and files of arenas: `segment`, `segments`, `row_file`, `direct`, `spill`, `checksums`; arenas with one owner: `array`, `ragged`;
//! - vectors: `rows` (what a graph needs of them), `dense_rows`, `multi_rows`, `storage`, `codes`, `norms`;
//! - the graph over them: `vector_index`, `work`, `graph`, `link_rows`, `insert`, `relative`, `walk`, `crowds`, `outposts`, `filtered_walk`, `plan`, `search`, `ranking`, `repair`;
//! - an inverted file in its place: `inverted`, `convert`;
//! - sparse vectors: `sparse`, `postings`, `sparse_search`;
//! - files of all these: `file`, `checkpoint`, `sparse_checkpoint`;
//! - what a shard sees of all these: `column`;
//! - [`payload`] (field indexes), [`gpu`].
//!
//! What it deliberately does not do: know payloads or filters (it takes a bitmap of slots), or the disk layout of
//! points.

// An `expect` in this module states an invariant between arenas, which no input and no file can break.
#![allow(clippy::expect_used)]

mod arena;
mod array;
mod bitmap;
mod checkpoint;
mod checksums;
mod codes;
mod column;
mod convert;
mod crowds;
mod dense_rows;
mod direct;
mod estimates;
mod file;
#[cfg(feature = "gpu")]
pub mod gpu;
#[cfg(not(feature = "gpu"))]
#[path = "without_gpu.rs"]
pub mod gpu;
mod gpu_types;
mod graph;
mod ids;
mod insert;
mod inverted;
mod link_rows;
mod multi_rows;
mod nearest;
mod norms;
mod originals;
mod outposts;
pub mod payload;
mod plan;
mod postings;
mod ragged;
mod ranking;
mod recall;
mod relative;
mod repair;
mod rotation;
mod row_file;
mod rows;
mod scratch;
mod search;
mod segment;
mod segments;
mod slot_ids;
mod slot_values;
mod slots;
mod sparse;
mod sparse_checkpoint;
mod sparse_search;
mod spill;
mod steps;
mod stop;
mod storage;
mod validate;
mod vector_index;
mod visited;
mod walk;
mod work;
mod filtered_walk;

pub use array::Placement;
pub use bitmap::Bitmap;
pub use checkpoint::Restoring;
pub use checksums::DamagedFile;
pub use codes::{CodeBuffer, CodeQuery};
pub use column::{Column, RestoringColumn, VectorSettings};
pub use dense_rows::{DenseQuery, DenseRows, UNCODED_DIM_MAX};
pub use file::{CheckpointError, FileKind};
pub use ids::{Ids, PointLocation};
pub use inverted::VECTORS_SUFFIX;
pub use multi_rows::{MultiQuery, MultiRows};
pub use originals::Originals;
pub use ragged::Fill;
pub use recall::RecallStats;
pub use rows::{QueryBuffer, Rows};
pub use scratch::Scratch;
pub use search::{Cost, QuantizationParams, SearchParams, SlotHits};
pub use segments::Usage;
pub use slots::{Pin, SLOT_COUNT_MAX, Slots, SlotsFull, Unused};
pub use sparse::{SparseCounts, SparseIndex};
pub use sparse_checkpoint::RestoringSparse;
pub use sparse_search::SparseParams;
pub use spill::{IndexFiles, Part, Spill};
pub use steps::{ExpectedDistances, Reason, Steps, Strategy};
pub use stop::{Stop, Stopped};
pub use storage::VectorStorage;
pub use validate::BrokenIndex;
pub use vector_index::{DenseIndex, IndexMemory, IndexParams, MultiIndex, Tuning, VectorIndex};
pub use work::Repairs;

#[cfg(test)]
mod filtered_walk_tests;
#[cfg(test)]
mod hard_data_tests;
#[cfg(test)]
mod multi_tests;
#[cfg(test)]
mod ranking_tests;
#[cfg(test)]
mod scan_tests;
#[cfg(test)]
mod storage_tests;
#[cfg(test)]
mod tests;
