//! The directory in which one process keeps its unfinished files.
//!
//! Servers may share a snapshots directory, and a copy of a node has the ID of its original. Each process therefore works in its own
//! `<node id>-<random>/`, and locks it. On a network file system, other machines may not see that lock.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use uuid::Uuid;

use crate::place::existing;

/// The directory is created on first use, and deleted when this is dropped.
pub(super) struct WorkDirectory {
    path: PathBuf,
    lock: Mutex<Option<File>>,
}

impl WorkDirectory {
    /// Deletes what ended processes of this node have left in `parent`, and chooses a new directory there.
    pub(super) fn open(parent: &Path, node_id: u64) -> io::Result<WorkDirectory> {
        let node = node_id.to_string();
        for entry in existing(fs::read_dir(parent))?.into_iter().flatten() {
            let entry = entry?;
            let is_own = entry.file_name().to_string_lossy().split('-').next() == Some(node.as_str());
            let is_locked = |directory: File| matches!(directory.try_lock(), Err(TryLockError::WouldBlock));
            if is_own && entry.path().is_dir() && !File::open(entry.path()).is_ok_and(is_locked) {
                existing(fs::remove_dir_all(entry.path()))?;
            }
        }
        let path = parent.join(format!("{node}-{}", Uuid::new_v4().simple()));
        Ok(WorkDirectory { path, lock: Mutex::default() })
    }

    /// Creates the directory unless it exists, and returns its path.
    pub(super) fn create(&self) -> io::Result<&Path> {
        let mut lock = self.lock.lock();
        if !self.path.exists() {
            fs::create_dir_all(&self.path)?;
            *lock = File::open(&self.path).ok().filter(|directory| directory.try_lock().is_ok());
        }
        Ok(&self.path)
    }
}

impl Drop for WorkDirectory {
    fn drop(&mut self) {
        // If this fails, the next start deletes the directory.
        let _ = fs::remove_dir_all(&self.path);
    }
}
