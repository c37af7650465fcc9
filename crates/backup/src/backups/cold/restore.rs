//! Restores a collection as a cold one, which is a fork of its backup.
//!
//! The new collection gets images of its own. The old ones may belong to another cluster, or to a backup that is about to be deleted.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::{StreamExt, TryStreamExt};
use quiver_cluster::{COLD_DATA_FORMAT, ColdCommand, ColdPart, ColdShard, Collection, Image, MetaState, PartKey};
use quiver_control::own_time;
use quiver_engine::SHARDS_PER_COLLECTION_MAX;
use quiver_engine::error_conversions::from_read;
use quiver_engine::strict::cold_counts;
use quiver_model::ShardId;
use quiver_shard::distrust_image;
use tempfile::TempDir;

use crate::backups::restore::Moment;
use crate::backups::{blocking, failed};
use crate::{Backups, Error};

/// The number of images that are copied or verified at once.
const IMAGES_AT_ONCE_MAX: usize = 16;

/// Returns whether a collection can be restored only as a cold one.
pub(in crate::backups) fn needs_images(state: &MetaState, collection: &Collection) -> bool {
    state.cold_parts(collection).is_some()
        || collection.shards.len() > SHARDS_PER_COLLECTION_MAX as usize
        || collection.shards.iter().any(|shard| state.woken(*shard).is_some())
}

impl Backups {
    /// Creates the collection `name` from a collection of `state`, which is that of `moment`.
    pub(in crate::backups) async fn restore_as_images(
        &self,
        moment: &Moment,
        (state, collection): (&MetaState, &Arc<Collection>),
        name: String,
        replaces: bool,
    ) -> Result<(), Error> {
        let (control, archiving, cluster) = (&self.control, self.archiving()?, &self.archive_name());
        control.check_data_format(COLD_DATA_FORMAT, "cold shards").await?;
        let cold: Vec<_> = state.cold_parts(collection).into_iter().flat_map(|parts| parts.iter()).collect();
        let (done, total) = (&AtomicU64::new(0), (cold.len() + collection.parts().count()) as u64);
        let progress = || {
            archiving.note_progress(done.fetch_add(1, Ordering::Relaxed) + 1, total);
            control.check_serving()
        };
        let copy = |(key, part): (&PartKey, &ColdPart)| {
            let (key, mut part) = (key.clone(), part.clone());
            async move {
                for image in part.shards.iter_mut().filter_map(|shard| shard.image.as_mut()) {
                    *image =
                        archiving.archive.copy_image((&moment.cluster, image), cluster, self.new_image_name()).await?;
                }
                progress()?;
                Ok::<_, Error>((key, part))
            }
        };
        let mut parts: Vec<(PartKey, ColdPart)> = Vec::new();
        // The futures are large, and there may be very many parts.
        for some in cold.chunks(64 * IMAGES_AT_ONCE_MAX) {
            let copies = futures::stream::iter(some.iter().copied().map(copy).collect::<Vec<_>>());
            parts.extend(copies.buffer_unordered(IMAGES_AT_ONCE_MAX).try_collect::<Vec<_>>().await?);
        }
        for (key, active) in collection.parts().collect::<Vec<_>>() {
            let mut shards = Vec::new();
            for shard in active.iter().copied() {
                let (moment, backups, of) = (moment.clone(), self.clone(), Arc::clone(collection));
                let (folder, image) = blocking(move || backups.export_archived(&moment, &of, shard)).await?;
                let image = Some(archiving.archive.put_image(cluster, folder, image).await?);
                shards.push(ColdShard { number: collection.shard_number(shard), index_base: 0, image });
            }
            let replication_factor = key.as_ref().and_then(|key| collection.key_factors.get(key)).copied();
            parts.push((key, ColdPart { shards, replication_factor }));
            progress()?;
        }
        parts.sort_by_key(|(_, part)| part.shards.first().map(|shard| shard.number));
        let config = collection.config.clone();
        control.change_cold(&ColdCommand::Restore { name, config, created_at: own_time(), parts, replaces }).await?;
        Ok(control.reconcile_all_nodes().await?)
    }

    /// Rebuilds a shard that was active, and writes its image into a directory. It blocks.
    fn export_archived(
        &self,
        moment: &Moment,
        collection: &Collection,
        shard: ShardId,
    ) -> Result<(TempDir, Image), Error> {
        let (replay, plan) = (moment.replay()?, moment.plan(collection, shard)?);
        let (replayed, _) = moment.checked_shard(collection, shard, &plan)?;
        let (folder, points) = (self.snapshots.store.new_folder(plan.size())?, replayed.machine.shard());
        let last = plan.segments.last().map_or(0, |segment| segment.last).max(plan.first_entry());
        let indexes =
            replay.fetch_indexes(shard, points.status().applied_index, folder.path()).unwrap_or_else(|error| {
                tracing::warn!(%shard, %error, "cannot read the archived indexes of a shard, so they are rebuilt");
                None
            });
        match indexes {
            Some(_) => replayed.machine.export_points(folder.path())?,
            // The shard may have the checkpoint of the image that it began with.
            None => replayed.machine.export(folder.path())?,
        };
        distrust_image(folder.path()).map_err(failed)?;
        let counts = cold_counts(&collection.config, &points).map_err(|error| from_read(error, "a restore"))?;
        // The indexes may be later than the points, and new writes must not repeat the versions that they name.
        let (name, index) = (self.new_image_name(), last.max(indexes.unwrap_or(0)));
        Ok((folder, Image { name, index, size: 0, checksum: 0, settings: 0, is_indexed: false, counts }))
    }

    /// Reads all images of a collection's cold shards, and fails unless they are intact.
    pub(in crate::backups) async fn verify_cold_images(
        &self,
        cluster: &str,
        state: &MetaState,
        collection: &Collection,
    ) -> Result<(), Error> {
        let archive = &self.archiving()?.archive;
        let parts = state.cold_parts(collection).into_iter().flat_map(|parts| parts.iter());
        let images: Vec<&Image> = parts.flat_map(|(_, part)| part.images()).collect();
        for some in images.chunks(IMAGES_AT_ONCE_MAX) {
            self.control.check_serving()?;
            futures::future::try_join_all(some.iter().map(|image| archive.verify_image(cluster, image))).await?;
        }
        Ok(())
    }
}
