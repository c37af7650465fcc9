//! Deletes the images that nothing needs.
//!
//! Cleaning looks at the `meta` state at the beginning of the history that is kept. That state refuses new references to images from before
//! some time. If it does not refer to such an image either, then no later state does. Earlier states matter only as backups.

use std::collections::BTreeSet;
use std::sync::Arc;

use quiver_cluster::{COLD_DATA_FORMAT, ColdCommand, ImageName, META_GROUP, MetaState};
use quiver_model::datetime::Timestamp;
use tokio::runtime::Handle;

use super::objects::IMAGES;
use crate::backups::archive::Backup;
use crate::backups::plan::Until;
use crate::backups::replay::Replay;
use crate::backups::{blocking, failed};
use crate::{Backups, Error};

/// An image has this long, in microseconds, to get from the beginning of its upload into the `meta` state.
const UPLOAD_MICROS_MAX: i64 = 24 * 3_600 * 1_000_000;

impl Backups {
    /// Deletes the images that neither the history since `since` nor these backups need.
    pub(in crate::backups) async fn clean_images(
        &self,
        cluster: &str,
        (since, now): (Timestamp, Timestamp),
        backups: &[Backup],
    ) -> Result<(), Error> {
        let (control, archive) = (&self.control, &self.archiving()?.archive);
        let state = control.state();
        if state.data_format() < COLD_DATA_FORMAT {
            return Ok(());
        }
        // An active shard needs an image only until the archive has a later state of it.
        let mut released = Vec::new();
        for shard in state.collections().flat_map(|collection| collection.shards.clone()).collect::<Vec<_>>() {
            if state.images_of(shard).next().is_some() {
                let last = archive.of_group(cluster, shard).await?.states.last().copied();
                if let Some(last) = last.filter(|last| state.images_of(shard).any(|image| last.index > image.index)) {
                    self.prove_state(cluster, shard, last).await?;
                    released.extend(
                        state
                            .images_of(shard)
                            .filter(|image| last.index > image.index)
                            .map(|image| (shard, image.name)),
                    );
                }
            }
        }
        control.change_cold(&ColdCommand::Retire { before: Timestamp(now.0 - UPLOAD_MICROS_MAX), released }).await?;
        archive.delete_unfinished(cluster, IMAGES).await?;

        let oldest = match self.archived_state(Until::Time(since)).await {
            // Nothing is known about that time, but it will soon have left the history.
            Err(Error::NotArchived(_)) => return Ok(()),
            oldest => oldest?,
        };
        let mut unneeded: BTreeSet<ImageName> = archive.image_sizes(cluster).await?.into_keys().collect();
        unneeded = &unneeded - &oldest.image_names();
        unneeded.retain(|name| name.at < oldest.retired_before());
        for meta in backups.iter().filter_map(|backup| backup.groups.get(&META_GROUP)) {
            if !unneeded.is_empty() {
                unneeded = &unneeded - &self.archived_state(Until::Index(meta.index)).await?.image_names();
            }
        }
        control.sync_meta().await?;
        if let Some(name) = control.state().image_names().intersection(&unneeded).next() {
            return Err(failed(format_args!(
                "the image {name} is in use, although the archived history does not have it"
            )));
        }
        self.check_owns(cluster).await?;
        archive.delete_images(cluster, unneeded.into_iter().collect()).await
    }

    async fn archived_state(&self, until: Until) -> Result<Arc<MetaState>, Error> {
        let (backups, runtime) = (self.clone(), Handle::current());
        blocking(move || {
            let (archive, cluster) = (&backups.archiving()?.archive, &backups.archive_name());
            Replay { backups: &backups, archive, cluster, ends: None, state: None, runtime }.meta(until)
        })
        .await
    }
}
