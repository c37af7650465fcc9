//! Makes backups by a schedule, and deletes what is no longer needed. The leader of the `meta` group does both.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use quiver_cluster::{Collection, META_GROUP};
use quiver_control::own_time;
use quiver_model::collection::CollectionName;
use quiver_model::datetime::Timestamp;
use serde::{Deserialize, Serialize};

use super::archive::{Backup, Removed};
use super::{BackupTask, MissingImage, failed};
use crate::{Backups, Error};

/// How often it is looked at whether a backup is due, and how often what is no longer needed is deleted.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
const CLEAN_INTERVAL: Duration = Duration::from_secs(3_600);
/// How long a backup that is due waits for collections that do not answer, as while nodes are started again. Then it is made
/// without them.
const COMPLETE_WAIT_MAX: Duration = Duration::from_secs(3_600);

const SECOND_MICROS: i64 = 1_000_000;
const HOUR_MICROS: i64 = 3_600 * SECOND_MICROS;
const DAY_MICROS: i64 = 24 * HOUR_MICROS;

/// When backups are made, and what they are kept for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSchedule {
    /// Hours between two backups. 0: they are made only when somebody asks for one.
    pub every_hours: u32,
    /// The number of backups that are kept. The oldest are deleted first.
    pub keep: u32,
    /// Days for which any moment can be restored.
    pub history_days: u32,
}

/// Changes of a schedule.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "as in the schedule")]
pub struct BackupScheduleDiff {
    pub every_hours: Option<u32>,
    pub keep: Option<u32>,
    pub history_days: Option<u32>,
}

/// Sets the metrics of backups. `last`: when the last one was made that has all collections, in seconds since 1970.
pub(super) fn report(schedule: BackupSchedule, last: i64) {
    metrics::gauge!("quiver_last_backup_timestamp_seconds").set(last as f64);
    metrics::gauge!("quiver_backup_interval_seconds").set(f64::from(schedule.every_hours) * 3_600.0);
}

/// Follows the schedule until the service is dropped.
pub(super) async fn run(backups: Weak<Backups>) {
    // Nothing is deleted at first: after the start of its machine, a node's clock may not be set yet.
    let (mut due_since, mut cleaned_at): (Option<Instant>, Instant) = (None, Instant::now());
    let mut checked_at: Option<Instant> = None;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Some(backups) = backups.upgrade() else { return };
        backups.control.wait_until_open().await;
        let is_due = backups.is_backup_due().await;
        if !backups.control.is_meta_leader() {
            (due_since, checked_at) = (None, None);
            // The leader reports them.
            metrics::gauge!("quiver_images_missing").set(0.0);
            continue;
        }
        let outcome = match is_due {
            Ok(true) => {
                let since = *due_since.get_or_insert_with(Instant::now);
                backups.make_due_backup(since.elapsed() < COMPLETE_WAIT_MAX).await
            }
            Ok(false) => {
                due_since = None;
                Ok(())
            }
            Err(error) => Err(error),
        };
        if let Err(error) = outcome {
            tracing::warn!(%error, "cannot create a scheduled backup; retrying");
        }
        if checked_at.is_none_or(|at| at.elapsed() >= CLEAN_INTERVAL)
            && let Ok(check) = backups.check_images().await
        {
            if let Some(MissingImage { object, collection, .. }) = check.missing.first() {
                let count = check.missing.len();
                tracing::error!(
                    count,
                    object,
                    collection,
                    "images are missing from the archive; run `quiver cold check`"
                );
            }
            // Missing ones are looked for again soon, so that the alert ends when they are back.
            checked_at = check.missing.is_empty().then(Instant::now);
        }
        if cleaned_at.elapsed() >= CLEAN_INTERVAL {
            match backups.clean_archive(own_time()).await {
                Ok(()) => cleaned_at = Instant::now(),
                Err(error) => tracing::warn!(%error, "cannot delete old backups; retrying"),
            }
        }
    }
}

impl Backups {
    /// The schedule that was set last, or else that of the settings.
    pub async fn backup_schedule(&self) -> Result<BackupSchedule, Error> {
        let archiving = self.archiving()?;
        Ok(archiving.archive.schedule(&self.archive_name()).await?.unwrap_or(archiving.schedule))
    }

    /// Changes the schedule, for all nodes. Returns the new one.
    pub async fn set_backup_schedule(&self, diff: BackupScheduleDiff) -> Result<BackupSchedule, Error> {
        let _change = self.archiving()?.schedule_change.lock().await;
        let old = self.backup_schedule().await?;
        let new = BackupSchedule {
            every_hours: diff.every_hours.unwrap_or(old.every_hours),
            keep: diff.keep.unwrap_or(old.keep),
            history_days: diff.history_days.unwrap_or(old.history_days),
        };
        // Who only looks must not make the settings void.
        if diff != BackupScheduleDiff::default() {
            self.archiving()?.archive.put_schedule(&self.archive_name(), new).await?;
        }
        Ok(new)
    }

    /// Whether the schedule wants a backup now. Every node looks, and reports when the last one was made.
    pub async fn is_backup_due(&self) -> Result<bool, Error> {
        let (schedule, now) = (self.backup_schedule().await?, own_time());
        let mut made = self.archiving()?.archive.backup_times(&self.archive_name()).await?;
        // A clock that was ahead must not end the backups.
        made.retain(|(at, _)| *at <= now);
        let complete = made.iter().filter(|(_, is_complete)| *is_complete).map(|(at, _)| at.0 / SECOND_MICROS).max();
        report(schedule, complete.unwrap_or(0));
        let last = made.iter().map(|(at, _)| *at).max();
        let interval = i64::from(schedule.every_hours).saturating_mul(HOUR_MICROS);
        let is_over = last.is_none_or(|last| now.0 - last.0 >= interval);
        Ok(schedule.every_hours > 0 && is_over)
    }

    /// `needs_all`: fails if a collection cannot be backed up.
    async fn make_due_backup(&self, needs_all: bool) -> Result<(), Error> {
        let made = self.begin_backup(needs_all)?.outcome.await;
        made.unwrap_or_else(|panic| Err(failed(panic))).map(|_| ())
    }

    /// Deletes the backups beyond those to be kept, and what neither the others nor the history need. Nothing during a restore, nor
    /// while this node reads the archive for something else.
    pub async fn clean_archive(&self, now: Timestamp) -> Result<(), Error> {
        // Older data than those in the archive, or a copy, would take groups for removed that they have never had.
        if self.archiving()?.known(META_GROUP).is_none() {
            return Err(failed("the archive does not have the `meta` log of this node"));
        }
        // To a clock that is ahead, all of the history would be too old.
        self.archiving()?.archive.check_clock(&self.archive_name(), now).await?;
        self.delete_unneeded(now).await
    }

    /// As [`Backups::clean_archive`], whatever the clocks say.
    pub async fn delete_unneeded(&self, now: Timestamp) -> Result<(), Error> {
        // What is being restored may be about to be deleted. If its node has ended, its collection may stay: so it counts for a day.
        let is_restored =
            |one: &Arc<Collection>| CollectionName::is_restoring(&one.name) && one.created_at.0 > now.0 - DAY_MICROS;
        let is_busy = self.archiving()?.task.lock().as_ref().is_some_and(BackupTask::is_under_way);
        if is_busy || self.control.state().collections().any(is_restored) {
            return Ok(());
        }
        let (schedule, cluster) = (self.backup_schedule().await?, self.archive_name());
        let archive = &self.archiving()?.archive;
        let listed = archive.backup_times(&cluster).await?.len();
        let mut old = archive.backups(&cluster).await?;
        if old.len() < listed {
            return Err(failed(
                "a backup is damaged, so the files that it needs are unknown: the log names its object",
            ));
        }
        let mut kept = old.split_off(old.len().saturating_sub(schedule.keep as usize));
        // Backups that lack something do not replace the last one that lacks nothing.
        if !kept.iter().any(Backup::is_complete)
            && let Some(last) = old.iter().rposition(Backup::is_complete)
        {
            kept.push(old.remove(last));
        }
        for backup in &old {
            archive.delete_backup(&cluster, backup).await?;
        }
        // At least a day: a backup that is being made is not listed yet. Some set more days than time has, to keep everything.
        let since = Timestamp(now.0 - i64::from(schedule.history_days).max(1).saturating_mul(DAY_MICROS));
        // A failure here must not keep the logs from being cleaned.
        let images = self.clean_images(now, since, &kept).await;
        let groups = archive.groups(&cluster).await?;
        // Read after that: a new group is there before the archive has anything of it.
        self.control.sync_meta().await?;
        let existing = self.all_groups();
        for group in groups {
            let ends: Vec<u64> = kept.iter().filter_map(|backup| Some(backup.groups.get(&group)?.index)).collect();
            let mut archived = archive.of_group(&cluster, group).await?;
            if existing.contains(&group) {
                archived.removed = None;
            } else if archived.removed.is_none() && archived.begin().is_some() {
                // Its leader did not get to say so. From now on its history is over.
                let removed = Removed::new(u64::MAX, now);
                archive.put_removed(&cluster, group, removed).await?;
                archived.removed = Some(removed);
            }
            archive.delete(&cluster, group, &archived.unneeded(since, &ends)).await?;
            archive.delete_unfinished(&cluster, &group.to_string()).await?;
        }
        images
    }
}
