//! Scrubbing: reads everything that is stored, slowly and again and again, so that damage is found while it can be repaired.
//!
//! A pass checks the logs, then one shard after the other, then the snapshots. Of a shard it reads the points from the disk,
//! compares vectors in mapped files with their checksums, writes the checkpoint of the indexes anew, which costs as much as
//! reading it, and compares the replicas. `pace` limits how fast this is.
//!
//! Not here: what follows from damage of the databases. They note it themselves, and `control::data` decides.

mod compare;
mod pace;

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use metrics::gauge;
use quiver_control::{ControlPlane, NodeStorage};
use quiver_engine::Engine;
use quiver_model::ids::named;
use quiver_model::{PointId, ShardId};
use quiver_runtime::task;
use quiver_shard::Shard;
use quiver_storage::{StorageError, count_damage};
use serde::{Deserialize, Serialize};

use crate::snapshots::{SnapshotStore, Snapshots};
use crate::{EngineError, Error};
use pace::Pace;

/// The longest sleep until the next pass: the clock may be set.
const SLEEP_MAX: Duration = Duration::from_secs(3_600);
/// Pause after a pass that could not be finished.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// Ids that are looked up at once.
const POINTS_MAX: usize = 256;
/// How long deleted files may be kept for being read: compactions write fast, and their room must not be missing.
const DISK_VIEW_MAX: Duration = Duration::from_secs(60);

/// How often and how fast everything is read.
#[derive(Clone, Copy, Debug)]
pub struct ScrubSettings {
    /// From the end of a pass to the beginning of the next one.
    pub interval: Duration,
    /// Bytes per second.
    pub bytes_per_s: u64,
}

/// How far this node is.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Progress {
    /// When the last pass ended, or this node was created: seconds since 1970.
    since: u64,
    /// The last shard that was checked since then.
    shard: Option<ShardId>,
}

impl Progress {
    /// `None`: it cannot be read, or its time is still to come. The clock was ahead then, and nothing would be due for as long.
    fn from_stored(bytes: &[u8], now: u64) -> Option<Progress> {
        postcard::from_bytes(bytes).ok().filter(|progress: &Progress| progress.since <= now)
    }
}

struct Scrub {
    scrubber: Arc<Scrubber>,
    settings: ScrubSettings,
}

/// Checks the stored data of this node, and compares its replicas with those of other nodes.
pub struct Scrubber {
    snapshots: Arc<SnapshotStore>,
    engine: Engine,
    control: Arc<ControlPlane>,
}

impl Scrubber {
    /// Creates the scrubber of the node that has these snapshots.
    pub fn new(snapshots: &Snapshots) -> Scrubber {
        let Snapshots { store, engine, control, .. } = snapshots.clone();
        Scrubber { snapshots: store, engine, control }
    }

    /// Runs a pass if one is due, and returns the time until the next one.
    pub async fn run_if_due(self: &Arc<Self>, settings: ScrubSettings) -> Result<Duration, Error> {
        Scrub { scrubber: Arc::clone(self), settings }.run_if_due().await
    }

    /// Starts the task that checks what is stored. It ends with the service.
    pub fn start(self: &Arc<Self>, settings: ScrubSettings) {
        let scrubber = Arc::downgrade(self);
        task::spawn(async move {
            while let Some(scrubber) = scrubber.upgrade() {
                let outcome = scrubber.run_if_due(settings).await;
                if !scrubber.control.is_serving() {
                    return;
                }
                drop(scrubber);
                let pause = outcome.unwrap_or_else(|error| {
                    tracing::warn!(%error, "cannot verify all stored data; retrying");
                    RETRY_INTERVAL
                });
                tokio::time::sleep(pause).await;
            }
        });
    }

    /// Runs `work` on a thread that may block. A shutdown waits for it.
    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, StorageError> + Send + 'static,
    ) -> Result<T, Error> {
        let call = self.control.begin_request()?;
        let done = task::spawn_blocking(move || {
            let _call = call;
            work()
        });
        Ok(done.await.map_err(|panic| EngineError::Unavailable { why: panic.to_string() })??)
    }
}

impl Scrub {
    /// Checks everything, if it is time to. Returns how long to wait for the next time.
    async fn run_if_due(&self) -> Result<Duration, Error> {
        let now = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let control = &self.scrubber.control;
        let stored = control.storage().scrub_progress()?.and_then(|bytes| Progress::from_stored(&bytes, now()));
        let progress = stored.unwrap_or(Progress { since: now(), shard: None });
        if stored.is_none() {
            self.store(progress)?;
        }
        gauge!("quiver_scrubbed_timestamp_seconds").set(progress.since as f64);
        let left = (progress.since + self.settings.interval.as_secs()).saturating_sub(now());
        if left > 0 {
            return Ok(Duration::from_secs(left).min(SLEEP_MAX));
        }
        if progress.shard.is_none() {
            self.check_databases().await?;
        }
        let after = progress.shard.map_or(Bound::Unbounded, Bound::Excluded);
        control.wait_until_open().await;
        let shards: BTreeSet<ShardId> = control.replicas().all().into_keys().collect();
        for id in shards.range((after, Bound::Unbounded)).copied() {
            self.check_shard(id).await?;
            self.store(Progress { shard: Some(id), ..progress })?;
        }
        self.check_snapshots().await?;
        self.store(Progress { since: now(), shard: None })?;
        tracing::info!("verified all stored data");
        Ok(Duration::ZERO)
    }

    fn store(&self, progress: Progress) -> Result<(), Error> {
        let bytes = postcard::to_vec(&progress).unwrap_or_default();
        Ok(self.scrubber.control.storage().set_scrub_progress(&bytes)?)
    }

    /// Runs `work` on a thread that may block, at the pace of the settings. Logs damage, and returns the default then.
    async fn check<T: Default + Send + 'static>(
        &self,
        work: impl FnOnce(&mut Pace) -> Result<T, StorageError> + Send + 'static,
    ) -> Result<T, Error> {
        let mut pace = Pace::new(&self.scrubber.control, self.settings.bytes_per_s);
        match self.scrubber.run_blocking(move || work(&mut pace)).await {
            Err(Error::Engine(EngineError::Storage { source })) if source.is_damage() => {
                tracing::error!(damage = %source, "stored data are damaged");
                Ok(T::default())
            }
            checked => checked,
        }
    }

    /// Checks the logs, and of the points' database all but the points.
    async fn check_databases(&self) -> Result<(), Error> {
        let storage = self.scrubber.control.storage();
        let damaged = self.check(move |pace| storage.verify_logs(&mut |bytes| pace.keep(bytes))).await?;
        for file in &damaged {
            tracing::warn!(file = %file.display(), "a write-ahead log was damaged; it was rewritten from memory");
        }
        count_damage(damaged.len());
        let storage = self.scrubber.control.storage();
        let check = move |_: &mut Pace| {
            let disk = storage.points_on_disk()?;
            disk.shards()?.into_iter().try_for_each(|id| disk.shard(id).entries().map(drop))
        };
        self.check(check).await
    }

    async fn check_shard(&self, id: ShardId) -> Result<(), Error> {
        let control = &self.scrubber.control;
        // Not the running shard, whose removal would wait.
        let opened = || async { control.opened(id).await.map(|running| running.shard()) };
        let (mut damaged, mut from) = (Vec::new(), None);
        while let Some(shard) = opened().await {
            let storage = control.storage();
            let (found, next) = self.check(move |pace| check_points(&shard, &storage, from, pace)).await?;
            damaged.extend(found);
            from = next;
            if from.is_none() {
                break;
            }
        }
        let (collection, number) = self.names_of(id);
        if !damaged.is_empty() {
            let (count, points) = (damaged.len(), named(&damaged));
            tracing::error!(collection, shard = number, count, points, "points are damaged on the disk");
        }
        if let Some(shard) = opened().await {
            let count = self.check(move |pace| mend_mapped_vectors(&shard, pace)).await?;
            if count > 0 {
                tracing::warn!(
                    collection,
                    shard = number,
                    count,
                    "vectors were damaged in mapped files; they are rewritten"
                );
                count_damage(count);
            }
        }
        if let Some(running) = control.opened(id).await {
            let written = self.scrubber.run_blocking(move || Ok(running.checkpoint())).await?;
            if let Err(error) = written {
                // As on a full disk. The others are still to be checked.
                tracing::warn!(collection, shard = number, %error, "cannot rewrite the index checkpoint");
            }
        }
        if let Err(error) = self.compare_replicas(id).await {
            tracing::info!(collection, shard = number, %error, "the replicas of a shard were not compared");
        }
        Ok(())
    }

    async fn check_snapshots(&self) -> Result<(), Error> {
        let snapshots = Arc::clone(&self.scrubber.snapshots);
        let check = move |pace: &mut Pace| Ok(snapshots.damaged_files(&mut |bytes| pace.keep(bytes)));
        let damaged = self.check(check).await?;
        for file in &damaged {
            tracing::error!(file = %file.display(), "a snapshot is damaged: delete it, and make a new one");
        }
        count_damage(damaged.len());
        Ok(())
    }

    /// A shard's collection, and its number there.
    fn names_of(&self, id: ShardId) -> (String, u64) {
        let state = self.scrubber.control.state();
        state.collection_of(id).map(|one| (one.name.clone(), one.shard_number(id))).unwrap_or_default()
    }
}

/// Reads a shard's points from the disk, from `from` on, for some time. Returns those that are damaged, and where to go on.
fn check_points(
    shard: &Shard,
    storage: &NodeStorage,
    mut from: Option<PointId>,
    pace: &mut Pace,
) -> Result<(Vec<PointId>, Option<PointId>), StorageError> {
    let (disk, began, mut damaged) = (storage.points_on_disk()?, Instant::now(), Vec::new());
    loop {
        let mut ids = shard.ids_from(from, POINTS_MAX + 1);
        from = if ids.len() > POINTS_MAX { ids.pop() } else { None };
        damaged.extend(shard.damaged_points(&disk, &ids, &mut |bytes| pace.keep(bytes))?);
        if !pace.keep(0) || from.is_none() || began.elapsed() >= DISK_VIEW_MAX {
            return Ok((damaged, from));
        }
    }
}

/// Returns how many were damaged.
fn mend_mapped_vectors(shard: &Shard, pace: &mut Pace) -> Result<usize, StorageError> {
    let (mut count, mut from) = (0, Some(0));
    while let Some(slot) = from {
        let (found, bytes, next) = shard.mend_mapped_vectors(slot)?;
        count += found;
        from = next.filter(|_| pace.keep(bytes));
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_was_ahead_does_not_end_the_scrubbing() {
        let stored = postcard::to_vec(&Progress { since: 1_000, shard: Some(ShardId(3)) }).unwrap();
        assert!(Progress::from_stored(&stored, 1_000).is_some_and(|progress| progress.shard == Some(ShardId(3))));
        assert!(Progress::from_stored(&stored, 999).is_none());
    }
}
