//! The released API of the databases.

#[cfg(any(test, feature = "testing"))]
pub use quiver_storage::fuzzing;
pub use quiver_storage::{
    APPLY_BYTES_MAX, Committed, DAMAGED_POINTS_ADVICE, DUMP_FILE, DbMemory, DbSettings, Faults, LogBounds, LogDb,
    LogRecord, PointDb, PointHead, Position, ReadView, ShardBatch, ShardStore, StateMachine, StorageError,
    count_damage, free_bytes,
};
pub mod error {
    pub use quiver_storage::error::{Faults, StorageError, count_damage};
}
