//! Provides growing arrays whose pages are in memory or in files, and keeps them within the memory budget of a node.
//!
//! A `segment` is a block of bytes at a fixed address. It may be backed by a `row_file`, which `checksums` protects. `segments` tracks
//! the blocks of one array. `spill` decides which of them move to files, and `cache` which copies of stored rows stay in memory. The
//! containers on top are `arena`, which threads share, and `array` and `ragged`, which have one owner.

mod arena;
mod array;
mod cache;
mod checksums;
mod ragged;
mod row_file;
mod segment;
mod segments;
mod spill;

pub use arena::{Arena, Cell, SCORED_AT_ONCE, prefetch};
pub use array::{Array, Placement};
pub use cache::{Cache, CacheStatus};
pub use checksums::DamagedFile;
#[cfg(test)]
pub(crate) use checksums::tests::meets_damage;
pub use ragged::{Fill, Ragged};
pub use row_file::allocate_file;
pub use segments::{Segments, Usage};
pub use spill::{IndexFiles, Part, Spill};
