//! The types of `quiver-backup` that contain an error, with the released [`Error`] in its place.

use quiver_backup::{self as backup, Uuid};
use quiver_runtime::task;
use tokio::task::{AbortHandle, JoinHandle};

use super::{Error, SnapshotSource};

/// See [`quiver_backup::BackupTask`].
#[derive(Clone, Debug)]
pub struct BackupTask {
    pub id: Uuid,
    pub what: &'static str,
    pub done: u64,
    pub total: u64,
    pub put_back: Option<u64>,
    pub outcome: Option<Result<(), Error>>,
}

impl From<backup::BackupTask> for BackupTask {
    fn from(backup::BackupTask { id, what, done, total, put_back, outcome, .. }: backup::BackupTask) -> BackupTask {
        BackupTask { id, what, done, total, put_back, outcome: outcome.map(|outcome| outcome.map_err(Error::from)) }
    }
}

/// See [`quiver_backup::BegunTask`].
#[derive(Debug)]
pub struct BegunTask<T> {
    pub id: Uuid,
    pub outcome: JoinHandle<Result<T, Error>>,
}

impl<T: Send + 'static> From<backup::BegunTask<T>> for BegunTask<T> {
    fn from(backup::BegunTask { id, outcome }: backup::BegunTask<T>) -> BegunTask<T> {
        let guard = AbortOnDrop(outcome.abort_handle());
        let outcome = task::spawn(async {
            let _guard = guard;
            Ok(outcome.await.map_err(|error| Error::BackupFailed { why: error.to_string() })??)
        });
        BegunTask { id, outcome }
    }
}

/// Passes an abort on to the task that does the work.
struct AbortOnDrop(AbortHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// See [`quiver_backup::Receiving`].
pub struct Receiving {
    inner: backup::Receiving,
}

impl Receiving {
    /// Appends a chunk. It waits while the disk is slower than the sender.
    pub async fn write(&mut self, chunk: Vec<u8>) -> Result<(), Error> {
        Ok(self.inner.write(chunk).await?)
    }
}

impl From<backup::Receiving> for Receiving {
    fn from(inner: backup::Receiving) -> Receiving {
        Receiving { inner }
    }
}

impl From<Receiving> for SnapshotSource {
    fn from(received: Receiving) -> SnapshotSource {
        received.inner.into()
    }
}
