//! The errors of snapshots and backups. `crates/api/src/status/` has the texts for clients; those here are for logs.

use quiver_model::datetime::Timestamp;

use crate::EngineError;

/// Why an operation on snapshots or backups failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// A snapshot could not be written or read; nothing was changed.
    #[error("snapshot failed: {why}")]
    SnapshotFailed { why: String },
    /// The file is no snapshot, or incomplete.
    #[error("snapshot damaged: {why}")]
    SnapshotDamaged { why: String },
    /// The file does not have the requested checksum.
    #[error("the snapshot's checksum is {found}, expected {wanted}")]
    ChecksumMismatch { found: String, wanted: String },
    /// The snapshot is of another kind, or does not match the target.
    #[error("snapshot does not fit: {why}")]
    SnapshotMismatch { why: String },
    /// The URL of a snapshot is malformed.
    #[error("invalid snapshot URL: {why}")]
    SnapshotUrl { why: String },
    /// The server's settings do not allow this URL.
    #[error("snapshot URL refused: {why}")]
    UrlRefused { why: String },
    /// The download of a snapshot failed.
    #[error("cannot download the snapshot from {url}: {why}")]
    SnapshotDownload { url: String, why: String },
    /// The settings have no place for backups.
    #[error("this node has no archive")]
    NoArchive,
    /// There is no such backup, or it lacks the collection.
    #[error("{why}")]
    BackupMissing { why: String },
    /// There was no such collection at the wanted moment. `since`: there is one now. `until`: there was one.
    #[error("there was no collection {name} then")]
    NotThere { name: String, others: Vec<String>, since: Option<Timestamp>, until: Option<Timestamp> },
    /// The name of a restored collection is taken.
    #[error("collection {name} already exists")]
    RestoredExists { name: String },
    /// The restore would change something that its request does not allow.
    #[error("{why}")]
    RestoreRefused { why: String },
    /// The archive lacks writes of the wanted time.
    #[error("the archive has no log of that time")]
    NotArchived(Gap),
    /// The archive may lack what was written after `until`, and `why` nobody can tell.
    #[error("{why}, and the archive may lack its last writes")]
    ArchiveBehind { why: String, until: Timestamp },
    /// The archive could not be read or written; nothing was changed.
    #[error("backup failed: {why}")]
    BackupFailed { why: String },
    /// Outside the snapshots folder or bucket, `place`.
    #[error("{location} is outside {place}")]
    SnapshotOutside { location: String, place: String },
    /// There is no such file or object in `place`.
    #[error("no snapshot {location} in {place}")]
    SnapshotMissing { location: String, place: String },
    /// The engine or a layer below it failed.
    #[error(transparent)]
    Engine(EngineError),
}

impl<E> From<E> for Error
where
    EngineError: From<E>,
{
    fn from(error: E) -> Error {
        Error::Engine(error.into())
    }
}

/// A period for which the backup archive has no data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap {
    /// After this, writes are missing.
    pub from: Timestamp,
    /// From here on there is everything again.
    pub to: Timestamp,
}
