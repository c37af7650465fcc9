//! Protection against the loss of data: [`Snapshots`] are single files, [`Backups`] archive the logs for point-in-time recovery, and
//! the [`Scrubber`] finds corruption while it can still be repaired.

pub mod snapshots;
pub mod backups;
pub mod scrub;

mod bucket;
mod download;
mod error;
mod install;
mod objects;
mod place;

pub use backups::Backups;
pub use backups::{
    ArchivedCluster, ArchivedCollection, Backup, BackupPlace, BackupSchedule, BackupScheduleDiff, BackupSettings,
    BackupTask, BegunTask, Existing, ImageCheck, MissingImage, OwnArchive, Restore, RestoredKeys,
};
pub use bucket::{BucketAddress, S3Settings};
pub use error::{Error, Gap};
pub use scrub::ScrubSettings;
pub use scrub::Scrubber;
pub use snapshots::Snapshots;
pub use snapshots::{
    AllowedHost, AllowedHostError, OtherCopy, Receiving, ShardManifest, SnapshotBody, SnapshotCounts,
    SnapshotDescription, SnapshotPlace, SnapshotSource, SnapshotsOf, StartupRecovery, UrlRules,
};

// This is the type of `BegunTask::id`.
pub use uuid::Uuid;

use quiver_engine::Error as EngineError;
