//! The memory and the files that all indexes are built from. Each module uses only those before it.
//!
//! Invariants:
//! - A row never changes its address, even when it moves to a file.
//! - A slot keeps its identity while a [`slots::Pin`] that may have seen it is alive.
//!
//! The build does not optimize across crates. A function that indexes call for each row or slot must therefore be generic or
//! `#[inline]`, and so must the functions that it calls.

// An `expect` in this crate states an invariant between arenas, which no input and no file can break.
#![allow(clippy::expect_used)]

pub mod pager;
pub mod slots;
pub mod checkpoint;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
