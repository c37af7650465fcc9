//! Loads the image from which this node founds the group of a shard that has woken.
//!
//! The node has no log of the group until the image is durable, so it never votes without it. A missing or corrupted image fails the start of
//! the replica, which is tried again like any other.

use std::sync::{Arc, OnceLock};

use quiver_cluster::{Image, Origin};
use quiver_model::ShardId;
use quiver_raft::Founding;
use quiver_runtime::task;
use quiver_shard::{ImageLoader, Replica};

use crate::topology::Topology;
use crate::{ControlPlane, Error};

/// Passes the files of a shard's image to a loader, and verifies them. It blocks, and its error names the image.
pub type ImageSource = Box<dyn Fn(ShardId, &Image, &mut ImageLoader) -> Result<(), String> + Send + Sync>;

/// It is set once, if the node has an archive.
pub(crate) type SharedImageSource = Arc<OnceLock<ImageSource>>;

impl ControlPlane {
    /// Lets shards wake from the images in an archive. It must be called before [`ControlPlane::run`].
    pub fn load_images_from(&self, source: ImageSource) {
        let _ = self.images.set(source);
    }
}

impl Topology {
    /// Returns how this node founds a shard's group, and from which image, if it still has to do that.
    pub(crate) fn founding(&self, shard: ShardId) -> Option<(Founding, Image)> {
        let state = self.meta.state();
        let image = state.origin(shard).filter(|_| !self.logs.contains(shard))?;
        let founders = state.layout().founders(shard, self.node_id);
        (!founders.is_empty()).then(|| (Founding { shard, index: image.index, founders }, image.clone()))
    }

    /// Returns whether a shard's group began with an image, so that it must never be initialized empty.
    pub(crate) fn began_with_image(&self, shard: ShardId) -> bool {
        self.meta.state().woken(shard).is_some_and(|woken| woken.origin != Origin::Empty)
    }

    /// Prepares the store of a shard whose group began with an image, unless this node has a log of it. A founder loads the image, and
    /// returns how it founds the group.
    pub(crate) async fn load_origin(&self, shard: ShardId) -> Result<Option<Founding>, Error> {
        if self.logs.contains(shard) || !self.began_with_image(shard) {
            return Ok(None);
        }
        // Once a founder has left a group, it must not found it again.
        self.meta_group.read_barrier().await?;
        let (founding, images) = (self.founding(shard), Arc::clone(&self.images));
        let (points, index_dir, has_leftovers) = (self.points.clone(), self.index_folder(shard), self.has_data(shard));
        let load = move || {
            if has_leftovers {
                Replica::delete_all(&points.shard(shard), &index_dir)?;
            }
            let Some((founding, image)) = founding else { return Ok(None) };
            let no_archive = || format!("the image {} is in an archive, but `backups` is not set", image.name);
            let source = images.get().ok_or_else(|| Error::Unavailable { why: no_archive() })?;
            points.check_free_space()?;
            let mut loader = ImageLoader::new(points.shard(shard), index_dir)?;
            source(shard, &image, &mut loader).map_err(|why| Error::Unavailable { why })?;
            loader.finish(&founding.position()?.0)?;
            Ok(Some(founding))
        };
        let panicked =
            |_| Error::Unavailable { why: format!("loading the image of shard {shard} failed unexpectedly") };
        task::spawn_blocking(load).await.map_err(panicked)?
    }
}
