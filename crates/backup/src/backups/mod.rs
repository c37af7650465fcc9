//! Backups of all collections, and their logs between them, so that a collection can be restored as it was at any moment. See
//! docs/backups.md.
//!
//! Reading order: `archive` (the objects in a folder or bucket), `archiver` (what brings them there), `plan` (which of them give
//! a moment), `replay` (makes a group's state of them), `indexes`, `archived_shard`, `create`, `restore`, `put_back`, `schedule`, `cleaning`,
//! `ownership` (whose directory it is) and `moving`. `cold` uses the archive for cold shards and forks.
//!
//! Invariants:
//! - An archive is fed as a follower is: with committed entries of each Raft group, and with the whole state where the log does
//!   not reach back far enough. So a backup costs what was written since the last one.
//! - The leader of a group archives it. Two nodes that both do so for a moment write the same entries.
//! - A moment includes what had been sent by then, by the clocks of the nodes that sent it. The `meta` group is archived as well,
//!   so a moment has the collections and shards that there were.
//! - The archive says where the log of a removed group ends, so that one that lacks the end is not taken for a whole one.
//! - A collection that does not answer keeps no other one from being backed up. Backups name it.
//! - Only one history of a cluster writes to a directory, or deletes from it.
//! - Nothing of a damaged archive is restored.

mod archive;
mod archived_shard;
mod archiver;
mod cleaning;
mod cold;
pub mod create;
mod former_shards;
mod indexes;
mod listing;
mod moving;
mod ownership;
mod plan;
mod put_back;
mod replay;
pub mod restore;
mod schedule;
mod segments;
mod tenants;
mod transfers;

pub use archive::Backup;
pub use cold::{ImageCheck, MissingImage};
pub use listing::{ArchivedCluster, ArchivedCollection, OwnArchive};
pub use restore::{Existing, Restore};
pub use schedule::{BackupSchedule, BackupScheduleDiff};
pub use tenants::RestoredKeys;

pub(crate) use archived_shard::ArchivedShard;
pub use create::VersionsRead;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::future::Future;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use parking_lot::Mutex;
use quiver_cluster::ImageName;
use quiver_control::{ControlPlane, OpenError, Overload};
use quiver_engine::Engine;
use quiver_model::ShardId;
use quiver_model::collection::ShardKey;
use quiver_runtime::task;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use uuid::Uuid;

use crate::{EngineError, Error, S3Settings, Snapshots};
use archive::Archive;
use archiver::{Led, LogProgress};

/// How long a shutdown waits for the archive.
const LAST_ROUND_MAX: Duration = Duration::from_secs(5);

/// Settings of backups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupSettings {
    /// Where they are kept.
    pub place: BackupPlace,
    /// Longest time until a write is in the archive.
    pub interval: Duration,
    /// Unless another one was set over the API.
    pub schedule: BackupSchedule,
    /// The path of the archive within its place.
    pub prefix: String,
    /// The place and the prefix from which the archive is moved.
    pub previous: Option<(BackupPlace, String)>,
}

/// Where backups are kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupPlace {
    /// In a folder, which all nodes of the cluster share. It is not created.
    Folder(PathBuf),
    /// In a bucket.
    S3(S3Settings),
}

/// What is being done with backups on this node, or was done last.
#[derive(Clone, Debug)]
pub struct BackupTask {
    /// Tells it from all others, also from those of other nodes.
    pub id: Uuid,
    /// Names it.
    pub what: &'static str,
    /// How much of `total` is done.
    pub done: u64,
    /// 0: not known yet.
    pub total: u64,
    /// Points that it has put back into a collection. `None`: that is not what it does.
    pub put_back: Option<u64>,
    /// The shard keys that got no points back, because they have been deleted.
    pub skipped_keys: Vec<ShardKey>,
    /// `None`: it is being done.
    pub outcome: Option<Result<(), Error>>,
}

impl BackupTask {
    fn is_under_way(&self) -> bool {
        self.outcome.is_none()
    }
}

/// A task that has begun. It goes on if this is dropped.
#[derive(Debug)]
pub struct BegunTask<T> {
    /// That of the [`BackupTask`].
    pub id: Uuid,
    /// Ends with the task.
    pub outcome: JoinHandle<Result<T, Error>>,
}

/// The archive, and what this node does for it.
pub struct Archiving {
    pub archive: Archive,
    interval: Duration,
    schedule: BackupSchedule,
    /// Held from reading the stored schedule until its change is stored.
    schedule_change: tokio::sync::Mutex<()>,
    /// Begins the next round of logs.
    wake: Arc<Notify>,
    /// Begins the next round of states.
    wake_states: Arc<Notify>,
    /// Locked briefly, as are the others.
    led: Mutex<BTreeMap<ShardId, Led>>,
    /// It is locked before `led` and `failures`.
    log_progress: Mutex<BTreeMap<ShardId, LogProgress>>,
    /// Why logs or states could not be archived in the last round.
    pub failures: Mutex<BTreeMap<&'static str, String>>,
    task: Mutex<Option<BackupTask>>,
    claim: Mutex<ownership::Claim>,
    /// The images that the last check could not read, and whether a shard needs one of them.
    bad_images: Mutex<BTreeSet<ImageName>>,
    lacks_images: AtomicBool,
    /// It is held while images are copied into the cluster's directory.
    adoption: tokio::sync::Mutex<()>,
    former: former_shards::FormerShards,
    /// The first shard of each part that this node is offloading.
    offloading: Mutex<BTreeSet<ShardId>>,
    segment_room: segments::SegmentRoom,
    /// The archiver, and what follows the schedule.
    background: Mutex<Vec<JoinHandle<()>>>,
}

impl Archiving {
    pub(crate) fn open(settings: BackupSettings, control: &ControlPlane) -> Result<Archiving, OpenError> {
        let path = match &settings.place {
            BackupPlace::Folder(path) => path.clone(),
            BackupPlace::S3(bucket) => PathBuf::from(bucket.url()),
        };
        Ok(Archiving {
            archive: Archive::open(&settings.place, &settings.prefix, settings.previous.as_ref())
                .map_err(|source| OpenError::Folder { path, source })?
                .limited_by(control.memory()),
            interval: settings.interval,
            schedule: settings.schedule,
            schedule_change: tokio::sync::Mutex::default(),
            wake: control.archiver_signal(),
            wake_states: Arc::default(),
            led: Mutex::default(),
            log_progress: Mutex::default(),
            failures: Mutex::default(),
            task: Mutex::default(),
            claim: Mutex::default(),
            bad_images: Mutex::default(),
            lacks_images: AtomicBool::default(),
            adoption: tokio::sync::Mutex::default(),
            former: Default::default(),
            offloading: Mutex::default(),
            segment_room: segments::SegmentRoom::new(control.memory()),
            background: Mutex::default(),
        })
    }

    fn note_progress(&self, done: u64, total: u64) {
        if let Some(task) = &mut *self.task.lock() {
            (task.done, task.total) = (done, total);
        }
    }

    fn add_progress(&self, done: u64) {
        if let Some(task) = &mut *self.task.lock() {
            task.done = task.total.min(task.done + done);
        }
    }

    fn note_skipped(&self, key: ShardKey) {
        if let Some(task) = &mut *self.task.lock() {
            task.skipped_keys.push(key);
        }
    }

    fn note_put_back(&self, count: u64) {
        if let Some(task) = &mut *self.task.lock() {
            task.put_back = Some(count);
        }
    }
}

/// Archives the logs of this node, and creates and restores backups with the rights of one caller. It is cheap to clone.
#[derive(Clone)]
pub struct Backups {
    /// This is `None` if no archive is configured.
    state: Option<Arc<Archiving>>,
    pub(crate) snapshots: Snapshots,
    engine: Engine,
    control: Arc<ControlPlane>,
}

impl Backups {
    /// Opens the archive that the settings name. Without one, all operations fail with [`Error::NoArchive`].
    pub fn open(snapshots: &Snapshots, settings: Option<BackupSettings>) -> Result<Backups, OpenError> {
        let open = |settings| Archiving::open(settings, &snapshots.control);
        let state = settings.map(open).transpose()?.map(Arc::new);
        let (engine, control) = (snapshots.engine.clone(), Arc::clone(&snapshots.control));
        Ok(Backups { state, snapshots: snapshots.clone(), engine, control })
    }

    /// Returns a handle that has the rights of this engine's caller.
    pub fn with_engine(&self, engine: &Engine) -> Backups {
        Backups { snapshots: self.snapshots.with_engine(engine), engine: engine.clone(), ..self.clone() }
    }

    /// Lets shards begin with the images of restores and of the archive. It must be called before the control plane runs.
    pub fn provide_images(self: &Arc<Self>) {
        self.control.load_images_from(cold::image_source(Arc::downgrade(self)));
        if self.has_archive() {
            self.snapshots.cold_storage.get_or_init(|| cold::cold_storage(self));
        }
    }

    /// Starts what is done for the archive, if there is one. `offload_after` is the idle time of collections that set none; zero means never.
    pub fn start_backups(self: &Arc<Self>, offload_after: Duration) {
        let Some(archiving) = &self.state else {
            return drop(task::spawn(cold::watch_without_archive(Arc::downgrade(self))));
        };
        // Until the archive has been read.
        schedule::report(archiving.schedule, 0);
        archiving.background.lock().extend([
            task::spawn(archiver::archive_logs(Arc::downgrade(self), Arc::clone(&archiving.wake))),
            task::spawn(archiver::archive_states(Arc::downgrade(self), Arc::clone(&archiving.wake_states))),
            task::spawn(schedule::run(Arc::downgrade(self))),
            task::spawn(cold::offload_idle_shards(Arc::downgrade(self), offload_after)),
            task::spawn(cold::refound_lost_shards(Arc::downgrade(self))),
            task::spawn(cold::watch_images(Arc::downgrade(self))),
            task::spawn(ownership::keep_claim(Arc::downgrade(self))),
        ]);
        let is_moving = archiving.archive.previous.is_some();
        metrics::gauge!("quiver_archive_moving").set(f64::from(u8::from(is_moving)));
        metrics::gauge!("quiver_archive_cleaning_blocked").set(0.0);
        archiving.background.lock().extend(is_moving.then(|| task::spawn(moving::move_archive(Arc::downgrade(self)))));
    }

    /// Ends that, and archives the rest of the logs that this node leads. Those of removed shards would otherwise be lost.
    pub async fn stop_backups(&self) {
        let Some(archiving) = &self.state else { return };
        let tasks = std::mem::take(&mut *archiving.background.lock());
        for task in tasks {
            task.abort();
            let _ = task.await;
        }
        if tokio::time::timeout(LAST_ROUND_MAX, self.archive_due_logs(true)).await.is_err() {
            tracing::warn!("stopping although the archive lacks the last writes");
        }
    }

    /// What is being done with backups on this node, or was done last.
    pub fn backup_task(&self) -> Result<Option<BackupTask>, Error> {
        Ok(self.archiving()?.task.lock().clone())
    }

    /// Whether the settings name an archive for backups.
    pub fn has_archive(&self) -> bool {
        self.state.is_some()
    }

    pub fn archiving(&self) -> Result<&Archiving, Error> {
        self.state.as_deref().ok_or(Error::NoArchive)
    }

    /// Does `work` in a task of its own. Refused while there is another one.
    fn begin_task<T: Send + 'static>(
        &self,
        what: &'static str,
        work: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Result<BegunTask<T>, Error> {
        let call = self.control.begin_request()?;
        let mut task = self.archiving()?.task.lock();
        if task.as_ref().is_some_and(BackupTask::is_under_way) {
            return Err(EngineError::Overloaded(Overload::Backups).into());
        }
        let id = Uuid::new_v4();
        *task =
            Some(BackupTask { id, what, done: 0, total: 0, put_back: None, skipped_keys: Vec::new(), outcome: None });
        let backups = self.clone();
        let outcome = task::spawn(async move {
            backups.control.wait_until_open().await;
            // A task must not begin in a directory that the cluster is about to leave. If the archive fails, the task says so.
            if backups.control.sync_meta().await.is_ok() {
                let _ = backups.own_directory().await;
            }
            let outcome = task::spawn(work).await.unwrap_or_else(|panic| Err(failed(panic)));
            if let Some(task) = &mut *backups.archiving()?.task.lock() {
                task.outcome = Some(outcome.as_ref().map(|_| ()).map_err(Error::clone));
            }
            drop(call);
            outcome
        });
        Ok(BegunTask { id, outcome })
    }
}

fn failed(why: impl Display) -> Error {
    Error::BackupFailed { why: why.to_string() }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T, Error> + Send + 'static) -> Result<T, Error> {
    task::spawn_blocking(work).await.unwrap_or_else(|panic| Err(failed(panic)))
}
