//! Storage on disk. The only module that uses RocksDB.
//!
//! A node has two databases. [`LogDb`] (`raftdb`) holds the logs and votes of all Raft groups; it has a WAL, whose
//! fsyncs all groups share. [`PointDb`] (`kvdb`) holds the points; it has no WAL, flushes atomically, and stores the
//! applied position with every batch.
//!
//! Invariants:
//! - Every stored value starts with a format version byte; newer versions are refused.
//! - Bytes from disk are checked while they are decoded: invalid ones are [`StorageError::Damaged`], never a panic.
//! - Iterators are bounded on both sides, so that a scan of one shard never visits another one's keys or tombstones.
//!
//! What it deliberately does not do: know Raft (log entries, votes and positions are opaque bytes), start threads
//! (RocksDB has its own), or decide when to flush (`raft` does) and when to free disk space (`control` does).

mod blob_files;
mod compaction;
mod erasure;
pub mod error;
#[cfg(any(test, feature = "testing"))]
pub mod fuzzing;
mod keys;
mod log_db;
mod log_file;
mod point_db;
mod rocks;
mod state_machine;
mod synced;
mod values;
mod zeros;

pub use error::{Faults, StorageError, count_damage};
pub use log_db::{LogBounds, LogDb, LogRecord};
pub use point_db::{
    DAMAGED_POINTS_ADVICE, DUMP_FILE, DenseVectors, PointDb, ReadView, ShardBatch, ShardStore, SortedPoints,
    verify_dump,
};
pub use rocks::{DbMemory, DbSettings, free_bytes};
pub use state_machine::{APPLY_BYTES_MAX, Committed, Position, StateMachine};
pub use values::PointHead;
