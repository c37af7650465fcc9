//! Rebuilds a shard of a backup with its indexes, either on a founder of the restored shard or as the image of a fork.

use std::path::Path;

use quiver_cluster::NodeId;
use quiver_core::index::Stop;
use quiver_engine::error_conversions::from_read;
use quiver_model::CollectionConfig;
use quiver_shard::{ImageLoader, Replica, distrust_image};
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;

use super::archive::Indexes;
use super::create::Versions;
use super::failed;
use super::replay::{ArchivedGroup, Replay};
use crate::{Backups, Error};

/// The objects that make up a shard at some moment. Every node that reads them gets the same points.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ArchivedShard {
    pub(super) cluster: String,
    /// What errors call it.
    pub(super) name: String,
    pub(super) group: ArchivedGroup,
    pub(super) indexes: Option<Indexes>,
    /// What a backup has recorded of its points.
    pub(super) digest: Option<String>,
}

impl ArchivedShard {
    /// Returns the log index after which a new group may continue.
    pub(super) fn last_index(&self) -> u64 {
        /// A checkpoint also has points that were written while it was saved. New writes must not repeat their versions.
        const CHECKPOINT_ENTRIES_MAX: u64 = 1 << 20;
        let of_indexes = self.indexes.map_or(0, |indexes| indexes.index + CHECKPOINT_ENTRIES_MAX);
        self.group.last_index().max(of_indexes)
    }

    /// Fails if the rebuilt shard differs from what the backup had.
    pub(super) fn check(&self, rebuilt: &Replica) -> Result<Versions, Error> {
        let versions =
            Versions::of(&rebuilt.shard(), &Stop::default()).map_err(|error| from_read(error, "a backup"))?;
        if self.digest.as_ref().is_some_and(|digest| *digest != versions.digest) {
            return Err(failed(format_args!(
                "{} has changed since the backup was made: the archive is damaged",
                self.name
            )));
        }
        Ok(versions)
    }

    /// Gives the rebuilt shard the vectors of `config`, and puts its checkpoint into the empty directory `image`.
    pub(super) fn complete(
        &self,
        replay: &Replay<'_>,
        rebuilt: &Replica,
        config: &CollectionConfig,
        image: &Path,
    ) -> Result<(), Error> {
        rebuilt.fit_vectors(config)?;
        let applied = rebuilt.shard().status().applied_index.max(self.group.plan.state.map_or(0, |state| state.index));
        match self.indexes.filter(|indexes| replay.fetch_indexes(self.group.id, *indexes, image)) {
            Some(indexes) if indexes.index <= applied => return Ok(()),
            Some(_) => {}
            // The shard may have the checkpoint of the image that it began with.
            None => _ = rebuilt.shard().export_checkpoint(image),
        }
        distrust_image(image).map_err(failed)
    }

    /// Rebuilds the shard in the store of `loader`, for a restore on `restoring_node`. It blocks.
    pub(crate) fn load(
        &self,
        (backups, runtime): (&Backups, &Handle),
        restoring_node: NodeId,
        config: &CollectionConfig,
        is_wanted: &dyn Fn() -> bool,
        loader: &ImageLoader,
    ) -> Result<(), Error> {
        let (archiving, store, runtime) = (backups.archiving()?, &backups.snapshots.store, runtime.clone());
        let replay =
            Replay { backups, archive: &archiving.archive, cluster: &self.cluster, ends: None, state: None, runtime };
        let (scratch, image) = (store.new_folder(0)?, store.new_folder(0)?);
        let go_on = |bytes: u64| {
            if restoring_node == backups.control.node_id() {
                archiving.add_progress(bytes);
            }
            is_wanted()
        };
        let open = |store, folder: &Path| replay.open_replica(store, folder);
        let rebuilt = replay.rebuild(&self.group, (loader.store().clone(), scratch.path()), open, &go_on)?;
        self.check(&rebuilt)?;
        self.complete(&replay, &rebuilt, config, image.path())?;
        Ok(loader.add_checkpoint(image.path())?)
    }
}
