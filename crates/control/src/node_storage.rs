//! What other crates may do with the two databases of this node: measure them and verify them. Points change only through Raft.

use std::path::PathBuf;
use std::sync::Arc;

use quiver_storage::{DbMemory, LogDb, PointDb, StorageError};

use crate::ControlPlane;

/// The entry in which the scrubber's progress is stored.
const SCRUB_ENTRY: &str = "scrub";

/// The databases of this node.
pub struct NodeStorage {
    logs: Arc<LogDb>,
    points: PointDb,
}

impl ControlPlane {
    pub fn storage(&self) -> NodeStorage {
        NodeStorage { logs: Arc::clone(&self.logs), points: self.points.clone() }
    }

    /// Returns whether writes are about to be refused for lack of memory or disk space.
    pub fn is_short_of_room(&self) -> bool {
        self.memory.used_bytes() > self.memory.short_bytes() / 10 * 9
            || self.logs.spare_bytes() < self.logs.reserve_bytes()
    }
}

impl NodeStorage {
    pub fn memory(&self) -> DbMemory {
        self.points.memory() + self.logs.memory()
    }

    /// See [`LogDb::check`].
    pub fn verify_logs(&self, read: &mut dyn FnMut(u64) -> bool) -> Result<Vec<PathBuf>, StorageError> {
        self.logs.check(read)
    }

    /// Opens a read-only view of the flushed points. See [`PointDb::on_disk`].
    pub fn points_on_disk(&self) -> Result<PointDb, StorageError> {
        self.points.on_disk()
    }

    /// Records that stored points are corrupted, so that the node's data is replaced if possible.
    pub fn report_corruption(&self, what: String) -> StorageError {
        self.points.damaged(what)
    }

    pub fn scrub_progress(&self) -> Result<Option<Vec<u8>>, StorageError> {
        self.logs.node_entry(SCRUB_ENTRY)
    }

    pub fn set_scrub_progress(&self, progress: &[u8]) -> Result<(), StorageError> {
        self.logs.put_node_entry(SCRUB_ENTRY, progress)
    }
}
