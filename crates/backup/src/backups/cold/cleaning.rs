//! Deletes the images that nothing needs, and checks that the others exist.
//!
//! Cleaning looks at the `meta` state at the beginning of the history that is kept. That state refuses new references to images from before
//! some time. If it does not refer to such an image either, then no later state does. Earlier states matter only as backups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quiver_cluster::{COLD_DATA_FORMAT, ColdCommand, ImageName, META_GROUP, MetaState, PartKey};
use quiver_model::datetime::Timestamp;
use tokio::runtime::Handle;

use super::objects::{IMAGES, image_path};
use crate::backups::archive::Backup;
use crate::backups::blocking;
use crate::backups::plan::Until;
use crate::backups::replay::Replay;
use crate::{Backups, Error};

/// An image has this long, in microseconds, to get from the beginning of its upload into the `meta` state.
const UPLOAD_MICROS_MAX: i64 = 24 * 3_600 * 1_000_000;

/// The result of comparing the archive with the images that the cluster needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImageCheck {
    /// The number of needed images. One that several collections share counts once.
    pub count: u64,
    /// Their size in bytes.
    pub bytes: u64,
    /// Those that are missing or have the wrong size.
    pub missing: Vec<MissingImage>,
}

/// An image that a collection lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingImage {
    /// The key of its object in the archive.
    pub object: String,
    /// The name of the collection.
    pub collection: String,
    /// The shard key, if the collection has any.
    pub key: PartKey,
}

impl Backups {
    /// Checks that the archive has all images that the cluster needs. It lists them, and reads none.
    pub async fn check_images(&self) -> Result<ImageCheck, Error> {
        self.archiving()?;
        self.control.sync_meta().await?;
        let check = self.check_images_of(&self.control.state()).await?;
        metrics::gauge!("quiver_images_missing").set(check.missing.len() as f64);
        Ok(check)
    }

    pub(in crate::backups) async fn check_images_of(&self, state: &MetaState) -> Result<ImageCheck, Error> {
        if state.data_format() < COLD_DATA_FORMAT {
            return Ok(ImageCheck::default());
        }
        // The state is older than the listing, and an image exists before a state refers to it.
        let cluster = self.archive_name();
        let (sizes, mut needed, mut missing) =
            (self.archiving()?.archive.image_sizes(&cluster).await?, BTreeMap::new(), Vec::new());
        for collection in state.collections() {
            for (key, image) in state.images_in(collection) {
                needed.insert(image.name, image.size);
                if sizes.get(&image.name) != Some(&image.size) {
                    let object = image_path(&cluster, image.name).to_string();
                    missing.push(MissingImage { object, collection: collection.name.clone(), key });
                }
            }
        }
        Ok(ImageCheck { count: needed.len() as u64, bytes: needed.values().sum(), missing })
    }

    /// Deletes the images that neither the history since `since` nor these backups need.
    pub(in crate::backups) async fn clean_images(
        &self,
        now: Timestamp,
        since: Timestamp,
        backups: &[Backup],
    ) -> Result<(), Error> {
        let (control, archive, cluster) = (&self.control, &self.archiving()?.archive, self.archive_name());
        let state = control.state();
        if state.data_format() < COLD_DATA_FORMAT {
            return Ok(());
        }
        // An active shard needs an image only until the archive has a later state of it.
        let mut released = Vec::new();
        for shard in state.collections().flat_map(|collection| collection.shards.clone()).collect::<Vec<_>>() {
            if state.images_of(shard).next().is_some() {
                let last = archive.of_group(&cluster, shard).await?.states.last().map(|state| state.index);
                let outdated = state.images_of(shard).filter(|image| last > Some(image.index));
                released.extend(outdated.map(|image| (shard, image.name)));
            }
        }
        control.change_cold(&ColdCommand::Retire { before: Timestamp(now.0 - UPLOAD_MICROS_MAX), released }).await?;
        archive.delete_unfinished(&cluster, IMAGES).await?;

        let oldest = match self.archived_state(Until::Time(since)).await {
            // Nothing is known about that time, but it will soon have left the history.
            Err(Error::NotArchived(_)) => return Ok(()),
            oldest => oldest?,
        };
        let mut unneeded: BTreeSet<ImageName> = archive.image_sizes(&cluster).await?.into_keys().collect();
        unneeded = &unneeded - &oldest.image_names();
        unneeded.retain(|name| name.at < oldest.retired_before());
        for meta in backups.iter().filter_map(|backup| backup.groups.get(&META_GROUP)) {
            if !unneeded.is_empty() {
                unneeded = &unneeded - &self.archived_state(Until::Index(meta.index)).await?.image_names();
            }
        }
        archive.delete_images(&cluster, unneeded.into_iter().collect()).await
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
