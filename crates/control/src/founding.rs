//! Loads the image from which this node founds the group of a shard that has woken.
//!
//! The node has no log of the group until the image is durable, so it never votes without it. A missing or corrupted image fails the start of
//! the replica, which is tried again like any other.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use quiver_cluster::{Image, NodeId, Origin};
use quiver_model::ShardId;
use quiver_model::collection::CollectionName;
use quiver_raft::Founding;
use quiver_runtime::task;
use quiver_shard::{ImageLoader, Replica};

use crate::room::Loading;
use crate::topology::Topology;
use crate::{ControlPlane, Error};

/// Passes the files of a shard's image to a loader, and verifies them. It blocks, and its error names the image.
pub type ImageSource = Box<dyn Fn(ShardId, &Image, &mut ImageLoader) -> Result<(), String> + Send + Sync>;

/// A founder that the majority does not need waits as long as this many bytes per second would take, within these limits. The others then
/// share the archive's bandwidth with fewer downloads. If one of them is down, the request waits that much longer.
const SPARE_BYTES_PER_S: f64 = 50e6;
const SPARE_DELAY_MIN: Duration = Duration::from_millis(250);
const SPARE_DELAY_MAX: Duration = Duration::from_secs(10);

/// Returns how long a node waits before it loads an image of this size.
fn delay_of(node: NodeId, founders: &[NodeId], bytes: u64) -> Duration {
    let is_spare = founders.iter().skip(founders.len() / 2 + 1).any(|founder| *founder == node);
    let delay = Duration::from_secs_f64(bytes as f64 / SPARE_BYTES_PER_S);
    if is_spare && delay >= SPARE_DELAY_MIN { delay.min(SPARE_DELAY_MAX) } else { Duration::ZERO }
}

/// It is set once.
pub(crate) type SharedImageSource = Arc<OnceLock<ImageSource>>;

impl ControlPlane {
    /// Lets shards begin with images. It must be called before [`ControlPlane::run`].
    pub fn load_images_from(&self, source: ImageSource) {
        let _ = self.images.set(source);
    }
}

/// Runs `work` on a thread that yields to the requests of active shards. It returns `None` if that thread cannot start, or panics.
fn at_low_priority<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    const NICENESS: i32 = 5;
    let thread = std::thread::Builder::new().name("waking".to_owned()).spawn(move || {
        // SAFETY: it takes and returns plain numbers. On Linux, it affects only this thread.
        unsafe { libc::nice(NICENESS) };
        work()
    });
    thread.ok()?.join().ok()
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
        let began = Instant::now();
        // A restore waits for all founders.
        let is_restored =
            self.meta.state().collection_of(shard).is_some_and(|one| CollectionName::is_restoring(&one.name));
        let is_early = |(founding, image): (Founding, Image)| {
            !is_restored && began.elapsed() < delay_of(self.node_id, &founding.founders, image.size)
        };
        // Once a founder has left a group, it must not found it again. The barrier also fails once this node is stopping.
        self.meta_group.read_barrier().await?;
        while self.founding(shard).is_some_and(is_early) {
            tokio::time::sleep(SPARE_DELAY_MIN).await;
            self.meta_group.read_barrier().await?;
        }
        let (founding, images, logs) = (self.founding(shard), Arc::clone(&self.images), Arc::clone(&self.logs));
        let (points, index_dir, has_leftovers) = (self.points.clone(), self.index_folder(shard), self.has_data(shard));
        let load = move || {
            if has_leftovers {
                Replica::delete_all(&points.shard(shard), &index_dir)?;
            }
            let Some((founding, image)) = founding else { return Ok(None) };
            let source =
                images.get().ok_or_else(|| Error::Unavailable { why: "this node loads no images".to_owned() })?;
            let _loading = Loading::begin(&logs, image.size)?;
            let mut loader = ImageLoader::new(points.shard(shard), index_dir)?;
            source(shard, &image, &mut loader).map_err(|why| Error::Unavailable { why })?;
            loader.finish(&founding.position()?.0)?;
            Ok(Some(founding))
        };
        let failed = || Error::Unavailable { why: format!("loading the image of shard {shard} failed unexpectedly") };
        task::spawn_blocking(move || at_low_priority(load)).await.ok().flatten().ok_or_else(failed)?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_spare_founders_of_large_shards_wait() {
        let seconds = |founders: &[NodeId], megabytes: u64| {
            Vec::from_iter(founders.iter().map(|node| delay_of(*node, founders, megabytes * 1_000_000).as_secs()))
        };
        assert_eq!(seconds(&[7, 3, 5], 400), [0, 0, 8]);
        assert_eq!(delay_of(5, &[7, 3, 5], 10_000_000), Duration::ZERO);
        assert_eq!(seconds(&[7, 3], 400), [0, 0]);
        assert_eq!(seconds(&[1, 2, 3, 4, 5], 9_000), [0, 0, 0, 10, 10]);
    }
}
