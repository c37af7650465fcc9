//! Restores a collection as a cold one, which is a fork of its backup.
//!
//! The new collection gets images of its own. The old ones may belong to another cluster, or to a backup that is about to be deleted.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::StreamExt;
use quiver_cluster::{
    ARCHIVE_DATA_FORMAT, COLD_DATA_FORMAT, ColdCommand, ColdPart, ColdShard, Collection, Image, MetaState, PartKey,
};
use quiver_control::own_time;
use quiver_engine::SHARDS_PER_COLLECTION_MAX;
use quiver_engine::error_conversions::from_read;
use quiver_engine::strict::cold_counts;
use quiver_model::ShardId;
use quiver_model::collection::ShardKey;
use tempfile::TempDir;

use crate::backups::blocking;
use crate::backups::restore::Moment;
use crate::backups::tenants::{Failures, NAMED_MAX, listed};
use crate::snapshots::keep_replicas;
use crate::{Backups, EngineError, Error};

/// The number of images that are copied or verified at once.
const IMAGES_AT_ONCE_MAX: usize = 16;

/// Returns whether a collection can be restored only as a cold one.
pub(in crate::backups) fn is_restored_cold(state: &MetaState, collection: &Collection) -> bool {
    state.cold_parts(collection).is_some() || collection.shards.len() > SHARDS_PER_COLLECTION_MAX as usize
}

fn key_factors(parts: &mut [(PartKey, ColdPart)]) -> impl Iterator<Item = (&ShardKey, &mut Option<u32>)> {
    parts.iter_mut().filter_map(|(key, part)| Some((key.as_ref()?, &mut part.replication_factor)))
}

impl Backups {
    /// Creates the collection `name` from a collection of `state`, which is that of `moment`.
    pub(in crate::backups) async fn restore_cold(
        &self,
        moment: &Moment,
        (state, collection): (&MetaState, &Arc<Collection>),
        failures: Failures,
        name: String,
        replaces: bool,
    ) -> Result<(), Error> {
        let control = &self.control;
        control.check_data_format(COLD_DATA_FORMAT, "cold shards").await?;
        let mut parts = self.restored_parts(moment, state, collection, failures).await?;
        let (mut config, seen) = (collection.config.clone(), control.state_with_index()?);
        if let Some(present) = seen.0.collection(&name) {
            keep_replicas(&seen.0, present, &mut config, key_factors(&mut parts));
        }
        let created_at = own_time();
        config.set_lineage(self.snapshots.lineage_record(&name, created_at));
        let restore = ColdCommand::Restore { name: name.clone(), config, created_at, parts, replaces };
        let replaced_at = control.change_cold(&restore).await?;
        self.snapshots.keep_late_factors(seen, replaced_at, &name, &collection.config).await;
        Ok(control.reconcile_all_nodes().await?)
    }

    /// Adds all shard keys of a collection of `state` to the existing collection `target`.
    pub(in crate::backups) async fn restore_into(
        &self,
        moment: &mut Moment,
        (state, collection): (&MetaState, &Arc<Collection>),
        target: &Collection,
        replaces: bool,
    ) -> Result<(), Error> {
        let (control, name, config) = (&self.control, target.name.clone(), collection.config.clone());
        target.check_takes_keys(&config)?;
        let (restored, present) = (state.shard_keys(collection), control.state().shard_keys(target));
        if !replaces && !restored.is_disjoint(&present) {
            let why = format!(
                "{name} already has {}; use `replace` (--replace), `missing` (--missing) or another `name` (--as)",
                listed(restored.intersection(&present))
            );
            return Err(Error::RestoreRefused { why });
        }
        control.check_data_format(ARCHIVE_DATA_FORMAT, "a restore of single shard keys").await?;
        let failures = moment.ask_for_parts(collection).await?;
        let (mut parts, created_index) =
            (self.restored_parts(moment, state, collection, failures).await?, target.created_index);
        keep_replicas(&control.state(), target, &mut target.config.clone(), key_factors(&mut parts));
        control.change_cold(&ColdCommand::RestoreKeys { name, created_index, config, parts, replaces }).await?;
        Ok(control.reconcile_all_nodes().await?)
    }

    /// Makes new images of all parts. Once a part has failed, the others are only checked, so that the error can name all that fail.
    async fn restored_parts(
        &self,
        moment: &Moment,
        state: &MetaState,
        collection: &Arc<Collection>,
        mut failures: Failures,
    ) -> Result<Vec<(PartKey, ColdPart)>, Error> {
        let (archiving, is_failed) = (self.archiving()?, &AtomicBool::new(!failures.0.is_empty()));
        let cold = state.cold_parts(collection).into_iter().flat_map(|parts| parts.iter());
        let cold: Vec<PartKey> = cold.map(|(key, _)| key.clone()).collect();
        let active: Vec<PartKey> =
            collection.parts().map(|(key, _)| key).filter(|key| !failures.0.contains_key(key)).collect();
        let (mut parts, total) = (Vec::new(), (cold.len() + active.len()) as u64);
        let restore = |key: PartKey| async move {
            let part = match is_failed.load(Ordering::Relaxed) {
                true => self.check_part(moment, state, collection, &key).await.map(|()| None),
                false => self.restored_part(moment, state, collection, &key).await.map(Some),
            };
            (key, part)
        };
        let copies = futures::stream::iter(cold).map(restore).buffer_unordered(IMAGES_AT_ONCE_MAX);
        let mut outcomes = copies.chain(futures::stream::iter(active).then(restore)).boxed();
        while failures.0.len() <= NAMED_MAX
            && let Some((key, outcome)) = outcomes.next().await
        {
            self.control.check_serving()?;
            match outcome {
                Ok(part) => parts.extend(part.map(|part| (key, part))),
                // A full disk, for example, is not the fault of this part.
                Err(Error::Engine(error)) if !matches!(error, EngineError::Unavailable { .. }) => {
                    return Err(error.into());
                }
                Err(error) => {
                    is_failed.store(true, Ordering::Relaxed);
                    failures.0.insert(key, error);
                }
            }
            archiving.note_progress(parts.len() as u64, total);
        }
        failures.check_none()?;
        parts.sort_by_key(|(_, part)| part.shards.first().map(|shard| shard.number));
        Ok(parts)
    }

    async fn restored_part(
        &self,
        moment: &Moment,
        state: &MetaState,
        collection: &Arc<Collection>,
        key: &PartKey,
    ) -> Result<ColdPart, Error> {
        if let Some(mut part) = state.cold_part(collection, key).cloned() {
            let (archive, cluster) = (&self.archiving()?.archive, &self.own_directory().await?);
            for image in part.shards.iter_mut().filter_map(|shard| shard.image.as_mut()) {
                *image = archive.copy_image((&moment.cluster, image), cluster, self.new_image_name()).await?;
            }
            return Ok(part);
        }
        let mut shards = Vec::new();
        for shard in collection.part(key).unwrap_or_default() {
            let image = Some(self.image_from_archive(moment, collection, *shard).await?);
            shards.push(ColdShard { number: collection.shard_number(*shard), index_base: 0, image });
        }
        Ok(ColdPart {
            shards,
            replication_factor: key.as_ref().and_then(|key| collection.key_factors.get(key)).copied(),
        })
    }

    /// Fails if an image of a part cannot be read, or if the archive lacks some of its log.
    async fn check_part(
        &self,
        moment: &Moment,
        state: &MetaState,
        collection: &Arc<Collection>,
        key: &PartKey,
    ) -> Result<(), Error> {
        let mut images: Vec<&Image> = state.cold_part(collection, key).into_iter().flat_map(ColdPart::images).collect();
        for &shard in collection.part(key).unwrap_or_default() {
            let (moment, of) = (moment.clone(), Arc::clone(collection));
            let plan = blocking(move || moment.plan(&of, shard)).await?;
            images.extend(plan.group.origin.and(state.origin(shard)));
        }
        for image in images {
            self.archiving()?.archive.verify_image(&moment.cluster, image).await?;
        }
        Ok(())
    }

    /// Uploads a new image of a shard that was active at `moment`.
    pub(super) async fn image_from_archive(
        &self,
        moment: &Moment,
        collection: &Arc<Collection>,
        shard: ShardId,
    ) -> Result<Image, Error> {
        let (moment, backups, of) = (moment.clone(), self.clone(), Arc::clone(collection));
        let (folder, image) = blocking(move || backups.export_archived(&moment, &of, shard)).await?;
        self.archiving()?.archive.put_image(&self.own_directory().await?, folder, image).await
    }

    /// Rebuilds a shard that was active, and writes its image into a directory. It blocks.
    fn export_archived(
        &self,
        moment: &Moment,
        collection: &Collection,
        shard: ShardId,
    ) -> Result<(TempDir, Image), Error> {
        let shard = moment.plan(collection, shard)?;
        let (replayed, _) = moment.checked_shard(&shard)?;
        let (folder, points) = (self.snapshots.store.new_folder(shard.group.plan.size())?, replayed.machine.shard());
        let counts = cold_counts(&collection.config, &points).map_err(|error| from_read(error, "a restore"))?;
        shard.complete(&moment.replay()?, &replayed.machine, &collection.config, folder.path())?;
        replayed.machine.export_points(folder.path())?;
        let (name, index) = (self.new_image_name(), shard.last_index());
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
