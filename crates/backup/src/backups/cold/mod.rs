//! Cold shards and forks. docs/cold.md is their manual, and docs/internals/cold.md describes the design.
//!
//! Reading order: `objects` (images in the archive), `imaging` (the image of an active shard), `offload`, `idle` (when shards are
//! offloaded), `fork`, `restore` (forks of backups), `for_snapshots`, `check`, `cleaning`.
//!
//! Invariants:
//! - The `meta` state refers to an image only after it has been read back from the archive.
//! - An image is deleted only if no state that can still be restored refers to it, and no later state can.
//! - Only waking, offloading, forking and snapshots of cold shards wait for the archive.

mod check;
mod cleaning;
mod for_snapshots;
mod fork;
mod idle;
mod imaging;
mod objects;
mod offload;
mod refounding;
mod restore;

pub use check::{ImageCheck, MissingImage};
pub(super) use check::{watch_images, watch_without_archive};
pub(super) use for_snapshots::cold_storage;
pub(super) use idle::offload_idle_shards;
pub(super) use refounding::refound_lost_shards;
pub(super) use restore::needs_images;

use std::sync::{Arc, Weak};
use std::time::Duration;

use quiver_cluster::{Image, ImageName};
use quiver_control::{ImageSource, own_time};
use quiver_model::ShardId;
use quiver_shard::ImageLoader;
use tokio::runtime::Handle;

use crate::{Backups, EngineError, Error};

/// How often a long wait checks whether it is still needed.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Returns the function with which the control plane loads images.
pub(super) fn image_source(backups: Weak<Backups>) -> ImageSource {
    let runtime = Handle::current();
    Box::new(move |shard: ShardId, image: &Image, loader: &mut ImageLoader| {
        let backups: Arc<Backups> = backups.upgrade().ok_or("the server is shutting down")?;
        let control = &backups.control;
        let is_wanted = || control.is_serving() && control.state().collection_of(shard).is_some();
        let archive = &backups.archiving().map_err(|error| error.to_string())?.archive;
        let loaded = archive.load_image(&runtime, &backups.archive_name(), image, &is_wanted, loader);
        metrics::counter!("quiver_image_loads_total", "outcome" => outcome(&loaded)).increment(1);
        loaded
    })
}

fn outcome<T, E>(result: &Result<T, E>) -> &'static str {
    if result.is_ok() { "done" } else { "failed" }
}

fn unavailable(why: impl Into<String>) -> Error {
    EngineError::Unavailable { why: why.into() }.into()
}

impl Backups {
    /// Returns a name that the `meta` group accepts, even if this node's clock is behind.
    fn new_image_name(&self) -> ImageName {
        let at = own_time().max(self.control.state().retired_before());
        ImageName { at, nonce: uuid::Uuid::new_v4().as_u64_pair().1 }
    }

    /// Runs `work` until it is done, the node stops, or `check` fails.
    async fn as_long_as<T>(
        &self,
        check: impl Fn() -> Result<(), Error>,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let mut work = std::pin::pin!(work);
        loop {
            if let Ok(result) = tokio::time::timeout(CHECK_INTERVAL, &mut work).await {
                return result;
            }
            self.control.check_serving()?;
            check()?;
        }
    }
}
