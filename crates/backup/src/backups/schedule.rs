//! Makes backups by a schedule, and deletes what is no longer needed. The leader of the `meta` group does both.

use std::sync::Weak;
use std::time::{Duration, Instant};

use quiver_control::own_time;
use quiver_model::datetime::Timestamp;
use serde::{Deserialize, Serialize};

use super::failed;
use crate::{Backups, Error};

/// How often it is looked at whether a backup is due, and how often what is no longer needed is deleted.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
const CLEAN_INTERVAL: Duration = Duration::from_secs(3_600);
const CLEAN_RETRY: Duration = Duration::from_secs(600);
/// How long a backup that is due waits for collections that do not answer, as while nodes are started again. Then it is made
/// without them.
const COMPLETE_WAIT_MAX: Duration = Duration::from_secs(3_600);

const SECOND_MICROS: i64 = 1_000_000;
const HOUR_MICROS: i64 = 3_600 * SECOND_MICROS;
pub(super) const DAY_MICROS: i64 = 24 * HOUR_MICROS;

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

impl BackupSchedule {
    /// Returns the earliest time that can be restored without a backup.
    pub(super) fn history_begin(self, now: Timestamp) -> Timestamp {
        // At least a day: a backup that is being made is not listed yet. Some set more days than time has, to keep everything.
        Timestamp(now.0 - i64::from(self.history_days).max(1).saturating_mul(DAY_MICROS))
    }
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
    let mut pause = CLEAN_INTERVAL;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Some(backups) = backups.upgrade() else { return };
        backups.control.wait_until_open().await;
        let is_due = backups.is_backup_due().await;
        if !backups.control.is_meta_leader() {
            due_since = None;
            metrics::gauge!("quiver_archive_cleaning_blocked").set(0.0);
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
        if cleaned_at.elapsed() >= pause {
            let cleaned = backups.clean_archive(own_time()).await;
            metrics::gauge!("quiver_archive_cleaning_blocked").set(f64::from(u8::from(cleaned.is_err())));
            (cleaned_at, pause) = (Instant::now(), if cleaned.is_ok() { CLEAN_INTERVAL } else { CLEAN_RETRY });
            if let Err(error) = cleaned {
                tracing::warn!(%error, "cannot delete old backups; retrying");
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
            self.archiving()?.archive.put_schedule(&self.own_directory().await?, new).await?;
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
}
