//! The directory in which one process keeps its unfinished files.
//!
//! Servers may share a snapshots directory, and a copy of a node has the ID of its original. Each process therefore works in its own
//! `<node id>-<random>/`, and locks the file `<node id>-<random>.lock` before it creates that. A directory without a held lock is abandoned.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use uuid::Uuid;

use crate::place::existing;

/// The directory is created on first use, and deleted when this is dropped.
pub(super) struct WorkDirectory {
    parent: PathBuf,
    path: PathBuf,
    lock: Mutex<Option<File>>,
}

impl WorkDirectory {
    /// Deletes what ended processes of this node have left in `parent`, and chooses a new directory there.
    pub(super) fn open(parent: PathBuf, node_id: u64) -> io::Result<WorkDirectory> {
        let node = node_id.to_string();
        for entry in existing(fs::read_dir(&parent))?.into_iter().flatten() {
            let entry = entry?;
            let is_own = entry.file_name().to_string_lossy().split('-').next() == Some(node.as_str());
            if is_own && entry.path().is_dir() && is_abandoned(&entry.path()) {
                remove(&entry.path())?;
            }
        }
        let path = parent.join(format!("{node}-{}", Uuid::new_v4().simple()));
        Ok(WorkDirectory { parent, path, lock: Mutex::default() })
    }

    /// Creates the directory unless it exists, and returns its path.
    pub(super) fn create(&self) -> io::Result<&Path> {
        let mut lock = self.lock.lock();
        if lock.is_none() || !lock_path(&self.path).exists() {
            fs::create_dir_all(&self.parent)?;
            let file = File::create(lock_path(&self.path))?;
            if let Err(error) = file.try_lock() {
                let directory = self.path.display();
                tracing::warn!(%error, %directory, "cannot lock this directory; delete it manually after a crash");
            }
            *lock = Some(file);
        }
        fs::create_dir_all(&self.path)?;
        Ok(&self.path)
    }
}

impl Drop for WorkDirectory {
    fn drop(&mut self) {
        // If this fails, the next start deletes the directory.
        let _ = remove(&self.path);
    }
}

fn lock_path(directory: &Path) -> PathBuf {
    directory.with_extension("lock")
}

fn is_abandoned(directory: &Path) -> bool {
    // NFS grants an exclusive lock only on a file that is open for writing.
    match File::options().write(true).open(lock_path(directory)) {
        Ok(file) => file.try_lock().is_ok(),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

fn remove(directory: &Path) -> io::Result<()> {
    existing(fs::remove_file(lock_path(directory)))?;
    existing(fs::remove_dir_all(directory)).map(drop)
}
