//! Deletes what neither a kept backup, nor the history, nor the live state needs. docs/internals/deletion.md lists the proof for each deletion.

use std::sync::Arc;

use quiver_cluster::{Collection, META_GROUP};
use quiver_model::ShardId;
use quiver_model::collection::CollectionName;
use quiver_model::datetime::Timestamp;
use tokio::runtime::Handle;

use super::archive::{Backup, Removed, State};
use super::schedule::DAY_MICROS;
use super::{BackupTask, blocking, failed};
use crate::download::Download;
use crate::{Backups, Error};

impl Backups {
    /// Deletes the backups beyond those to be kept, and what neither the others nor the history need. Nothing during a restore, nor
    /// while this node reads the archive for something else.
    pub async fn clean_archive(&self, now: Timestamp) -> Result<(), Error> {
        let directory = self.own_directory().await?;
        if self.archiving()?.known(META_GROUP).is_none() {
            return Err(failed("the archive does not have the `meta` log of this node"));
        }
        // To a clock that is ahead, all of the history would be too old.
        self.archiving()?.archive.check_clock(&directory, now).await?;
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
        let (archive, directory) = (&self.archiving()?.archive, self.own_directory().await?);
        if archive.is_moving(&directory).await? {
            return Err(failed("the archive is being moved"));
        }
        // The history may have the last copy of such a shard.
        if let Some(missing) = self.check_some_images().await?.missing.first() {
            return Err(failed(format_args!("the image {} is missing or unreadable", missing.object)));
        }
        let schedule = self.backup_schedule().await?;
        let (old, kept) = self.split_backups(&directory, schedule.keep as usize).await?;
        for backup in &old {
            self.check_owns(&directory).await?;
            archive.delete_backup(&directory, backup).await?;
        }
        // Doubt about one group or about the images does not keep the rest from being cleaned.
        let times = (schedule.history_begin(now), now);
        let mut result = self.clean_images(&directory, times, &kept).await;
        let groups = archive.groups(&directory).await?;
        // Read after that: a new group is there before the archive has anything of it.
        self.control.sync_meta().await?;
        for group in groups {
            self.control.check_serving()?;
            result = result.and(self.clean_group(&directory, group, times, &kept).await);
        }
        result
    }

    /// Returns the backups that are too old, and those that are kept.
    async fn split_backups(&self, directory: &str, keep: usize) -> Result<(Vec<Backup>, Vec<Backup>), Error> {
        let archive = &self.archiving()?.archive;
        let listed = archive.backup_times(directory).await?.len();
        let mut old = archive.backups(directory).await?;
        if old.len() < listed {
            return Err(failed(
                "a backup is damaged, so the files that it needs are unknown: the log names its object",
            ));
        }
        let mut kept = old.split_off(old.len().saturating_sub(keep));
        // Backups that lack something do not replace the last one that lacks nothing.
        if !kept.iter().any(Backup::is_complete)
            && let Some(last) = old.iter().rposition(Backup::is_complete)
        {
            kept.push(old.remove(last));
        }
        Ok((old, kept))
    }

    async fn clean_group(
        &self,
        directory: &str,
        group: ShardId,
        (since, now): (Timestamp, Timestamp),
        kept: &[Backup],
    ) -> Result<(), Error> {
        let (archive, state) = (&self.archiving()?.archive, self.control.state());
        if group >= state.next_shard() {
            return Err(failed(format_args!(
                "this cluster has never had the shard in {directory}/{group}, so a copy of it has written there"
            )));
        }
        let ends: Vec<u64> = kept.iter().filter_map(|backup| Some(backup.groups.get(&group)?.index)).collect();
        let mut archived = archive.of_group(directory, group).await?;
        if archived.lacks_any(&ends) {
            return Err(failed(format_args!("a backup needs objects that are missing from {directory}/{group}")));
        }
        if group == META_GROUP || state.collection_of(group).is_some() {
            archived.removed = None;
        } else if archived.removed.is_none() && archived.begin().is_some() {
            // Its leader did not get to say so. From now on its history is over.
            let removed = Removed::new(u64::MAX, now);
            self.check_owns(directory).await?;
            archive.put_removed(directory, group, removed).await?;
            archived.removed = Some(removed);
        }
        let unneeded = archived.unneeded(since, &ends);
        if let Some(base) = archived.state_at(since).filter(|base| !unneeded.states.contains(base))
            && !(unneeded.states.is_empty() && unneeded.segments.is_empty())
        {
            self.prove_state(directory, group, base).await?;
        }
        self.check_owns(directory).await?;
        archive.delete(directory, group, &unneeded).await?;
        archive.delete_unfinished(directory, &group.to_string()).await
    }

    /// Reads a state that is about to be the only way to restore its group, and fails unless it is intact.
    pub(super) async fn prove_state(&self, directory: &str, group: ShardId, state: State) -> Result<(), Error> {
        let (place, path) = (self.archiving()?.archive.place().clone(), state.path(directory, group));
        let (control, runtime) = (Arc::clone(&self.control), Handle::current());
        blocking(move || {
            let is_wanted = || control.is_serving();
            let key = path.clone();
            let mut download = Download::start(async move { place.read(key, state.size).await }, &runtime, &is_wanted);
            let verified = quiver_storage::verify_dump(&mut download, state.size);
            verified.map_err(|_| failed(format_args!("{path} in the archive is damaged or unreadable")))
        })
        .await
    }
}
