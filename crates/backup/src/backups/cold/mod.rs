//! Cold shards and forks. docs/cold.md is their manual, and docs/internals/cold.md describes the design.
//!
//! Reading order: `objects` (images in the archive), `imaging` (the image of an active shard), `offload`, `idle` (when shards are
//! offloaded), `fork`, `restore` (forks of backups), `for_snapshots`, `check`, `cleaning`.
//!
//! Invariants:
//! - The `meta` state refers to an image only after it has been read back from the archive, unless it is being [installed](crate::install).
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
pub(super) use restore::is_restored_cold;

use std::sync::{Arc, Weak};
use std::time::Duration;

use quiver_cluster::{Image, ImageName};
use quiver_control::ImageSource;
use quiver_model::ShardId;
use quiver_shard::ImageLoader;
use tokio::runtime::Handle;

use crate::install::{new_image_name, offering_node};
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
        if let Some(collection) = control.state().collection_of(shard)
            && let Some(node) = offering_node(&collection.name)
        {
            let loaded = backups.load_offer(&runtime, (node, image.name), &collection.config, &is_wanted, loader);
            return loaded.map_err(|error| error.to_string());
        }
        let no_archive = |_| format!("the image {} is in an archive, but `backups` is not set", image.name);
        let archive = &backups.archiving().map_err(no_archive)?.archive;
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
    fn new_image_name(&self) -> ImageName {
        new_image_name(&self.control.state())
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
