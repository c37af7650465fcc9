//! Stores vectors by slot and computes distances to them, independently of the structure that indexes them.
//!
//! `params` and `storage` configure a store, and `memory` reports its size. `rows` defines the interface, which `dense_rows` and
//! `multi_rows` implement. `norms` and `spread` track the lengths of vectors, and `originals` keeps unscaled copies.
//! `cache` tracks which dense vectors are in memory, and `stored` reads the others from the storage of their shard.
//! `remembered` keeps a search from doing that twice, and `link_codes` keeps insertions from doing it for their candidates.

mod cache;
mod dense_rows;
mod link_codes;
mod memory;
mod multi_rows;
mod norms;
mod originals;
mod params;
mod remembered;
mod rows;
mod spread;
mod storage;
mod stored;

pub use cache::VectorSource;
pub use dense_rows::{DenseQuery, DenseRows, UNCODED_DIM_MAX};
pub use memory::IndexMemory;
pub use multi_rows::{MultiQuery, MultiRows};
pub use originals::Originals;
pub use params::IndexParams;
pub use remembered::RememberingDistances;
pub use rows::{FileKind, NotIntact, QueryBuffer, Rows, UNREADABLE};
pub use storage::VectorStorage;

pub(super) use norms::{Norms, SHORTER_BY};
pub(super) use spread::Spread;
