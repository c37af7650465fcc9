//! The files through which a supervisor and its clients coordinate. `python/quiver/_lease.py` uses them too.

use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The subdirectory with all other files. Only its owner can read it.
pub(super) const PRIVATE: &str = ".connect";
pub(super) const CLIENTS: &str = "clients.lock";
pub(super) const RUNNING: &str = "running.lock";
pub(super) const STATE: &str = "server.json";
/// Every server creates this file in its storage directory.
const STORAGE_LOCK: &str = "quiver.lock";

/// The server that the first client asks for.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) program: PathBuf,
    /// The output of `quiver --version`.
    pub(super) version: String,
    pub(super) settings: Value,
}

/// The content of [`STATE`].
#[derive(Serialize, Deserialize)]
pub(super) struct State {
    #[serde(flatten)]
    pub(super) request: Request,
    /// The ports for REST and gRPC.
    pub(super) ports: [u16; 2],
    pub(super) key: String,
    pub(super) pid: u32,
    pub(super) supervisor_pid: u32,
}

/// Whether a server stores its data in this directory.
pub(crate) fn is_database(directory: &Path) -> bool {
    directory.join(STORAGE_LOCK).exists() || directory.join(PRIVATE).join(CLIENTS).exists()
}

/// Opens a file for appending or locking, and creates it if necessary.
pub(super) fn open(path: &Path) -> io::Result<File> {
    File::options().create(true).read(true).append(true).open(path)
}

/// Whether an attempt got its lock.
pub(super) fn acquired(attempt: Result<(), TryLockError>) -> io::Result<bool> {
    match attempt {
        Ok(()) => Ok(true),
        Err(TryLockError::WouldBlock) => Ok(false),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

#[expect(clippy::disallowed_methods, reason = "no call waits for one of several locks and processes")]
pub(super) fn pause(milliseconds: u64) {
    std::thread::sleep(Duration::from_millis(milliseconds));
}
