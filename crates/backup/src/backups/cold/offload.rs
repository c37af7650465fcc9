//! Makes a part of a collection cold.
//!
//! 1. The `meta` group registers an attempt.
//! 2. Each shard is fenced. It still serves reads, and a write aborts the attempt.
//! 3. Each shard's image is uploaded and verified, unless the last one is still current.
//! 4. Each shard's log is archived, so that the history has no gap however the nodes stop.
//! 5. The `meta` group replaces the shards by their images, unless the attempt was aborted. The nodes then remove their replicas.

use std::collections::BTreeSet;
use std::time::Instant;

use futures::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use quiver_cluster::{ChangeError, ColdCommand, Image, PartKey};
use quiver_control::{self as control, ShardRoute, own_time};
use quiver_engine::{Reach, with_deadline};
use quiver_model::ShardId;
use quiver_model::collection::{CollectionName, ShardKey, ShardKeySelector};
use quiver_runtime::task;

use super::{CHECK_INTERVAL, outcome, unavailable};
use crate::backups::archive::Removed;
use crate::{Backups, EngineError, Error};

/// The number of parts that a request offloads at once, and the number of shards of each part.
const PARTS_AT_ONCE_MAX: usize = 8;
const SHARDS_AT_ONCE_MAX: usize = 2;

/// Marks a part that this node is offloading, by its first shard, until it is dropped.
struct UnderWay<'a>(&'a Mutex<BTreeSet<ShardId>>, ShardId);

impl Drop for UnderWay<'_> {
    fn drop(&mut self) {
        self.0.lock().remove(&self.1);
    }
}

fn interrupted() -> Error {
    unavailable("the shards stay active, because they were written to or changed during the offload")
}

impl Backups {
    /// Makes the shards of these keys cold, or all shards of a collection. Offloads that have begun go on after the deadline.
    pub async fn offload(
        &self,
        name: &str,
        keys: Option<Vec<ShardKey>>,
        deadline: Option<Instant>,
    ) -> Result<(), Error> {
        self.archiving()?;
        let offloaded = async {
            let known = self.engine.collection_now(name).await?;
            if CollectionName::is_restoring(&known.name) {
                return Err(unavailable("the collection is being restored"));
            }
            let state = self.control.state();
            let collection = state.collection(&known.name).unwrap_or(&known);
            if let Some(key) = keys.iter().flatten().find(|key| !state.has_shard_key(collection, key)) {
                return Err(EngineError::ShardKeyNotFound { key: key.clone() }.into());
            }
            let parts: Vec<PartKey> = match keys {
                Some(keys) => keys.into_iter().map(Some).collect(),
                None => collection.parts().map(|(key, _)| key).collect(),
            };
            let offloads = parts.into_iter().map(|key| self.offload_on_request(name.to_owned(), key));
            let offloads = futures::stream::iter(offloads.collect::<Vec<_>>());
            offloads.buffer_unordered(PARTS_AT_ONCE_MAX).try_collect::<()>().await
        };
        with_deadline(deadline, "offloading shards", offloaded).await
    }

    /// Returns once a part is cold. If another attempt is under way, it waits for the end of that one.
    async fn offload_on_request(&self, name: String, key: PartKey) -> Result<(), Error> {
        let mut changes = self.control.state_changes();
        loop {
            let (backups, name, key) = (self.clone(), name.clone(), key.clone());
            let attempt = task::spawn(async move { backups.offload_part(&name, &key).await });
            if attempt.await.map_err(|panic| unavailable(panic.to_string()))?? {
                return Ok(());
            }
            self.control.check_serving()?;
            let _ = tokio::time::timeout(CHECK_INTERVAL, changes.changed()).await;
        }
    }

    /// Makes one attempt, unless the part is cold already. It returns false if another attempt is under way.
    pub(super) async fn offload_part(&self, name: &str, key: &PartKey) -> Result<bool, Error> {
        let (control, under_way) = (&self.control, &self.archiving()?.offloading);
        let known = self.engine.collection_now(name).await?;
        let Some(&[first, ..]) = known.part(key) else { return Ok(true) };
        control.abort_unattended_offload(first).await?;
        if control.state().offload_of(first).is_some() || !under_way.lock().insert(first) {
            return Ok(false);
        }
        let _under_way = UnderWay(under_way, first);
        let begin =
            ColdCommand::BeginOffload { collection: known.name.clone(), key: key.clone(), node: control.node_id() };
        let id = match control.change_cold(&begin).await {
            Err(control::Error::Refused(
                ChangeError::CollectionChanged { .. } | ChangeError::CollectionNotFound { .. },
            )) => return Ok(false),
            begun => begun?,
        };
        let is_alive =
            || control.state().offloads().any(|(other, _)| other == id).then_some(()).ok_or_else(interrupted);
        let mut shards = Vec::new();
        let images = self.as_long_as(is_alive, async {
            shards = self.routes_of(name, key, id).await?;
            let image = |shard| async move {
                ShardRoute::fence(shard, id).await?;
                let image = self.image_of(shard, true).await?;
                self.wait_for_log(shard.id(), image.index + 1).await.map(|()| image)
            };
            let images: Vec<_> = shards.iter().map(image).collect();
            futures::stream::iter(images).buffered(SHARDS_AT_ONCE_MAX).try_collect().await
        });
        let result = match images.await {
            Ok(images) => self.finish_offload(id, &shards, images).await,
            Err(error) => Err(error),
        };
        let was_used = result.is_err() && is_alive().is_err();
        if result.is_err() {
            // This also removes the fences that a write has not. If it fails, the search for idle shards aborts the attempt.
            let _ = control.abort_offload(id, &shards).await;
        }
        let outcome = if was_used { "interrupted" } else { outcome(&result) };
        metrics::counter!("quiver_offloads_total", "outcome" => outcome).increment(1);
        result.map(|_| true)
    }

    /// Replaces the shards of an attempt by their images.
    async fn finish_offload(&self, id: u64, shards: &[ShardRoute], images: Vec<Image>) -> Result<(), Error> {
        let (archive, directory) = (&self.archiving()?.archive, self.own_directory().await?);
        let ends: Vec<u64> = images.iter().map(|image| image.index + 1).collect();
        self.control.change_cold(&ColdCommand::FinishOffload { id, images }).await.map_err(|error| match error {
            control::Error::Refused(_) => interrupted(),
            error => error.into(),
        })?;
        for (shard, end) in shards.iter().zip(ends) {
            // The shard's leader marks the end of the log too, unless it is killed first.
            let _ = archive.put_removed(&directory, shard.id(), Removed::new(end, own_time())).await;
        }
        Ok(())
    }

    /// Returns the routes to the shards of an attempt.
    async fn routes_of(&self, name: &str, key: &PartKey, id: u64) -> Result<Vec<ShardRoute>, Error> {
        let state = self.control.state();
        let (_, offload) = state.offloads().find(|(other, _)| *other == id).ok_or_else(interrupted)?;
        let selector = key.clone().map(|key| ShardKeySelector::Keys(vec![key]));
        let route = self.engine.route_to(name, Reach::of_read(&selector)).await?;
        match route.shards.iter().map(ShardRoute::id).eq(offload.shards.iter().copied()) {
            true => Ok(route.shards.to_vec()),
            false => Err(interrupted()),
        }
    }
}
