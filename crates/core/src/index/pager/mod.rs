//! Provides growing arrays whose pages are in memory or in files, and keeps them within the memory budget of a node.
//!
//! A `segment` is a block of bytes at a fixed address. It may be backed by a `row_file`, which `direct` reads past the page cache
//! and `checksums` protects. `segments` tracks the blocks of one array, and `spill` decides which of them move to files. The
//! containers on top are `arena`, which threads share, and `array` and `ragged`, which have one owner.

mod arena;
mod array;
mod checksums;
mod direct;
mod ragged;
mod row_file;
mod segment;
mod segments;
mod spill;

pub use array::Placement;
pub use checksums::DamagedFile;
pub use ragged::Fill;
pub use segments::Usage;
pub use spill::{IndexFiles, Part, Spill};

pub(super) use arena::{Arena, Cell, SCORED_AT_ONCE, prefetch};
pub(super) use array::Array;
#[cfg(test)]
pub(super) use checksums::tests::meets_damage;
pub(super) use ragged::Ragged;
pub(super) use row_file::RowFile;
pub(super) use segments::Segments;
