//! Makes the image of an active shard, on a node that has a replica of it.

use std::sync::Arc;
use std::time::Duration;

use quiver_cluster::{Collection, Image};
use quiver_control::{PeerRequest, RunningShard, ShardRoute, ask, index_checksum};
use quiver_core::memory::MemoryUse;
use quiver_engine::error_conversions::from_read;
use quiver_engine::strict::cold_counts;
use quiver_model::ShardId;
use quiver_raft::Position;
use quiver_runtime::task;
use quiver_shard::is_fence;

use super::objects::{image_path, is_readable};
use super::{CHECK_INTERVAL, unavailable};
use crate::backups::blocking;
use crate::{Backups, Error};

/// How long another node may take to make an image. Cleaning refuses images that have taken longer than a day.
const IMAGE_MAX: Duration = Duration::from_secs(12 * 3_600);

impl Backups {
    /// Returns an image with all acknowledged writes of a shard. With `awaits_indexes`, which offloads use, its indexes are
    /// complete and it has just been read back.
    pub(super) async fn image_of(&self, shard: &ShardRoute, awaits_indexes: bool) -> Result<Image, Error> {
        let control = &self.control;
        let (ShardRoute::Remote(remote), Some(clients)) = (shard, control.clients()) else {
            return self.image_of_replica(shard.id(), awaits_indexes).await;
        };
        let meta_index = control.meta_index();
        let request = PeerRequest::Image { shard: remote.id, meta_index, awaits_indexes };
        let mut why = format!("no node has a replica of shard {}", remote.number);
        for peer in &remote.replicas {
            match ask::<Result<Image, String>>(clients, peer.id, &request, IMAGE_MAX).await {
                Ok(Ok(image)) => return Ok(image),
                Ok(Err(error)) | Err(error) => why = error,
            }
        }
        Err(unavailable(why))
    }

    /// Like `image_of`, for this node's replica. An upload that has begun goes on if the future is dropped, so that it leaves no parts behind.
    pub async fn image_of_replica(&self, shard: ShardId, awaits_indexes: bool) -> Result<Image, Error> {
        let running = self.engine.replica(shard, 0).await?;
        running.group.read_barrier().await?;
        let state = self.control.state();
        let collection =
            state.collection_of(shard).cloned().ok_or_else(|| unavailable("the shard has been removed"))?;
        if let Some(last) = state.images_of(shard).next()
            && last.settings == index_checksum(&collection.config)
            && (last.is_indexed || !awaits_indexes)
        {
            let (group, from) = (running.group.clone(), last.index + 1);
            if blocking(move || Ok(group.has_only(from, is_fence))).await?
                && self.can_reuse(last, awaits_indexes).await?
            {
                return Ok(last.clone());
            }
        }
        while awaits_indexes && running.may_have_index_work() {
            running.check_not_removed()?;
            let _ = tokio::time::timeout(CHECK_INTERVAL / 10, running.progressed()).await;
        }
        let backups = self.clone();
        let uploaded =
            task::spawn(async move { backups.as_long_as(|| Ok(()), backups.upload_image(running, collection)).await });
        uploaded.await.map_err(|panic| unavailable(panic.to_string()))?
    }

    /// Returns whether the archive still has an image. One that is about to be the only copy is read in full.
    async fn can_reuse(&self, image: &Image, is_only_copy: bool) -> Result<bool, Error> {
        let (archive, directory) = (&self.archiving()?.archive, self.own_directory().await?);
        Ok(match is_only_copy {
            true => archive.verify_image(&directory, image).await.is_ok(),
            false => is_readable(archive.place(), &image_path(&directory, image.name), image.size).await,
        })
    }

    async fn upload_image(&self, running: Arc<RunningShard>, collection: Arc<Collection>) -> Result<Image, Error> {
        let (archive, name) = (&self.archiving()?.archive, self.new_image_name());
        let (folder, call) = (self.snapshots.store.new_folder_to_make_room()?, self.control.begin_request()?);
        let memory = Arc::clone(self.control.memory());
        let (folder, image) = blocking(move || {
            // A shutdown waits for this, for a while.
            let _call = call;
            let (shard, config) = (running.shard(), &collection.config);
            let is_indexed = running.is_configured_for(&collection) && !running.may_have_index_work();
            running.checkpoint()?;
            let turn = memory.wait_for_turn(MemoryUse::Exports);
            let counts = cold_counts(config, &shard).map_err(|error| from_read(error, "making an image"))?;
            drop(turn);
            let position = running.replica.export(folder.path())?;
            // A shard that was removed meanwhile reads as empty.
            running.check_not_removed()?;
            let index = position.and_then(|position| Position(position).index());
            let index = index.ok_or_else(|| unavailable("the shard has no state yet"))?;
            Ok((
                folder,
                Image { name, index, size: 0, checksum: 0, settings: index_checksum(config), is_indexed, counts },
            ))
        })
        .await?;
        let (directory, was_in_previous) = (self.own_directory().await?, archive.is_in_previous());
        let image = archive.put_image(&directory, folder, image).await?;
        self.check_owns(&directory).await?;
        (archive.is_in_previous() == was_in_previous)
            .then_some(image)
            .ok_or_else(|| unavailable("the archive has moved during the upload"))
    }
}
