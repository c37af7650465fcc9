//! Storage errors, by what the caller can do about them.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use metrics::counter;

/// A failed storage operation.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StorageError {
    /// The device is full, or free space is below the reserve. Reads still work; writes work again once there is space.
    #[error("the device that holds {} has no free space beyond storage.disk_reserve_mb", path.display())]
    OutOfDisk {
        /// The database's folder.
        path: PathBuf,
    },
    /// Stored bytes are damaged. They are never served; the message names the file and what to do.
    #[error("{} is damaged: {what}. {advice}", path.display())]
    Damaged {
        /// The file, or the folder where the file is not known.
        path: PathBuf,
        /// What is wrong.
        what: String,
        /// What to do now.
        advice: &'static str,
    },
    /// The format on disk is newer than this program.
    #[error("{} has format version {found}; this program reads up to {supported}", path.display())]
    FormatVersion {
        /// The file or folder.
        path: PathBuf,
        /// What is stored.
        found: u8,
        /// The newest this program knows.
        supported: u8,
    },
    /// An I/O error. After a failed write or sync, nothing is acknowledged until the node is restarted.
    #[error("storage error at {}: {what}", path.display())]
    Failed {
        /// The file, or the folder where the file is not known.
        path: PathBuf,
        /// The message of the operating system or of RocksDB.
        what: String,
    },
}

impl StorageError {
    /// Whether a database could not be opened because this process has it open already. RocksDB says so only in its message.
    pub fn is_open_in_this_process(&self) -> bool {
        matches!(self, StorageError::Failed { what, .. } if what.contains("lock hold by current process"))
    }

    /// Whether stored bytes are damaged. A newer format is not damage.
    pub fn is_damage(&self) -> bool {
        matches!(self, StorageError::Damaged { .. })
    }
}

/// Tells operators, by a metric, of so many places with damaged data.
pub fn count_damage(places: usize) {
    counter!("quiver_damage_found_total").increment(places as u64);
}

/// The first errors of an open database that affect more than one call. Does not keep the database open.
#[derive(Clone, Debug, Default)]
pub struct Faults(Arc<FirstFaults>);

#[derive(Debug, Default)]
struct FirstFaults {
    damage: OnceLock<StorageError>,
    halt: OnceLock<StorageError>,
}

impl Faults {
    /// The first damage, if there was any.
    pub fn damage(&self) -> Option<&StorageError> {
        self.0.damage.get()
    }

    /// The error since which all writes fail, if there was one. They work again once the database is reopened.
    pub fn halt(&self) -> Option<&StorageError> {
        self.0.halt.get()
    }

    /// Returns `error`, after recording and counting it if it is damage.
    pub(crate) fn recorded(&self, error: StorageError) -> StorageError {
        if error.is_damage() {
            count_damage(1);
            self.0.damage.get_or_init(|| error.clone());
        }
        error
    }

    pub(crate) fn record_halt(&self, error: &StorageError) {
        self.0.halt.get_or_init(|| error.clone());
    }
}
