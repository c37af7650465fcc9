//! Restores a collection by installing an image of each shard on its replicas, so that no point is logged or indexed again.
//!
//! The restoring node creates a cold collection under a temporary name, and wakes it. Its images are not in the archive: each founder asks
//! the restoring node for an `offer` instead. Once the groups run, the `meta` state releases the images, and the caller names the collection.
//!
//! Invariants:
//! - Only backups and [sealed](crate::snapshots::seal) shards of snapshots are offered, because nothing verifies the indexes of an image.
//! - No collection that clients can see refers to an offered image.
//! - A failure leaves nothing behind, and the caller then sends the points through the log.

mod offer;

pub(crate) use offer::{Content, Offer, Offers};

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::try_join_all;
use quiver_cluster::{
    COLD_DATA_FORMAT, ColdCommand, ColdPart, ColdShard, Counts, Image, ImageName, MetaState, NodeId, PartKey,
};
use quiver_control::own_time;
use quiver_engine::Reach;
use quiver_engine::read::LINEARIZABLE;
use quiver_model::collection::{CollectionConfig, CollectionName};
use quiver_model::datetime::Timestamp;
use quiver_model::vector::Incarnation;
use quiver_model::{ShardId, VectorName};
use quiver_runtime::timing::RECOVERY_INDEX_TIMEOUT;
use uuid::Uuid;

use crate::snapshots::KeyHeader;
use crate::{EngineError, Error, Snapshots};

/// This follows the node's ID in the temporary name.
const MARK: &str = "-images-";

/// A restore waits this long for the archive, plus the [`slow_transfer_time`].
const ARCHIVE_WAIT: Duration = Duration::from_secs(10);

/// The images of one collection.
#[derive(Default)]
pub struct Images {
    /// The stored names of the vectors in the images depend on these counts.
    pub(crate) dropped_vectors: BTreeMap<VectorName, Incarnation>,
    /// The offers by the key and the range of their shards. Other shards are empty.
    pub(crate) offers: BTreeMap<(PartKey, usize), Offer>,
}

/// Returns the node that offers the images of a collection, if that is being installed.
pub(crate) fn offering_node(collection: &str) -> Option<NodeId> {
    let (node, _) = collection.strip_prefix(CollectionName::restoring("").as_str())?.split_once(MARK)?;
    NodeId::from_str_radix(node, 16).ok()
}

/// Returns a name that the `meta` group accepts, even if this node's clock is behind.
pub(crate) fn new_image_name(state: &MetaState) -> ImageName {
    ImageName { at: own_time().max(state.retired_before()), nonce: Uuid::new_v4().as_u64_pair().1 }
}

impl Snapshots {
    /// Returns a temporary collection with these images, or `None` if they cannot be installed.
    pub(crate) async fn install(
        &self,
        config: &CollectionConfig,
        keys: &[KeyHeader],
        images: Images,
    ) -> Result<Option<CollectionName>, Error> {
        if images.offers.is_empty() {
            return Ok(None);
        }
        let token = format!("{:016x}{MARK}{}", self.control.node_id(), Uuid::new_v4().simple());
        let name = CollectionName::restoring(&token);
        let Err(error) = self.install_as(name.as_str(), config, keys, images).await else { return Ok(Some(name)) };
        self.control.check_serving()?;
        tracing::info!(%error, "cannot install the images of a restore, so it takes longer");
        self.drop_temporaries(&[name]).await.map(|()| None)
    }

    async fn install_as(
        &self,
        name: &str,
        config: &CollectionConfig,
        keys: &[KeyHeader],
        Images { dropped_vectors, mut offers }: Images,
    ) -> Result<(), Error> {
        let control = &self.control;
        if self.large_shards_on(control.nodes_that_answer().await, Vec::new()).await.is_none() {
            let why = "a node does not respond, or has not been updated".to_owned();
            return Err(EngineError::Unavailable { why }.into());
        }
        control.check_data_format(COLD_DATA_FORMAT, "restores that install images").await?;
        let (state, mut published) = (control.state(), self.offers.publisher());
        let mut cold_shard = |key: &PartKey, range: usize| {
            let image = offers.remove(&(key.clone(), range)).map(|offer| {
                let (name, Offer { index, size, .. }) = (new_image_name(&state), &offer);
                let counts = Counts::default();
                let image =
                    Image { name, index: *index, size: *size, checksum: 0, settings: 0, is_indexed: false, counts };
                published.add(name, offer);
                image
            });
            ColdShard { number: 0, index_base: 0, image }
        };
        let parts = cold_parts(config, keys, &mut cold_shard);
        let keys: Vec<PartKey> = parts.iter().map(|(key, _)| key.clone()).collect();
        let (config, created_at) = (CollectionConfig { dropped_vectors, ..config.clone() }, own_time());
        control
            .change_cold(&ColdCommand::Restore { name: name.to_owned(), config, created_at, parts, replaces: false })
            .await?;
        control.wake(&control.state(), &*self.engine.collection(name)?, keys).await?;

        let (shards, state) = (self.engine.collection(name)?.shards.clone(), control.state());
        let origins: Vec<(ShardId, &Image)> = shards.iter().filter_map(|id| Some((*id, state.origin(*id)?))).collect();
        let founded = try_join_all(origins.iter().map(|(shard, _)| control.wait_for_all_founders(*shard)));
        let too_slow = |_| EngineError::Unavailable { why: "the nodes have not loaded the images in time".to_owned() };
        tokio::time::timeout(RECOVERY_INDEX_TIMEOUT + slow_transfer_time(&origins), founded)
            .await
            .map_err(too_slow)??;
        // Founders that do not respond count as done, so only this proves that the groups work.
        let pass = |route| self.engine.barrier(route, LINEARIZABLE);
        self.engine.read_part(name, Reach::All, LINEARIZABLE, pass).await?;
        let released = origins.iter().map(|(shard, image)| (*shard, image.name)).collect();
        control.change_cold(&ColdCommand::Retire { before: Timestamp(0), released }).await?;
        self.wait_for_archive(&origins).await;
        metrics::counter!("quiver_restored_images_total").increment(origins.len() as u64);
        Ok(())
    }

    /// The logs of the new shards are of no use to the archive until it has their states. A broken archive must not prevent a restore.
    async fn wait_for_archive(&self, origins: &[(ShardId, &Image)]) {
        let Some(storage) = self.cold_storage.get() else { return };
        let archived =
            (storage.wait_until_archived)(origins.iter().map(|(id, image)| (*id, image.index + 1)).collect());
        let outcome = tokio::time::timeout(ARCHIVE_WAIT + slow_transfer_time(origins), archived).await;
        if !matches!(outcome, Ok(Ok(()))) {
            let text =
                "the archive does not have the restored shards yet, so backups do not cover their writes until it has";
            tracing::warn!("{text}");
            self.engine.warn(text.to_owned());
        }
    }
}

/// Returns how long a slow but working disk or network takes for these images.
fn slow_transfer_time(origins: &[(ShardId, &Image)]) -> Duration {
    const BYTES_PER_S: u64 = 10 << 20;
    const PER_IMAGE: Duration = Duration::from_millis(500);
    origins.iter().map(|(_, image)| PER_IMAGE + Duration::from_secs(image.size / BYTES_PER_S)).sum()
}

/// Returns the parts of a cold collection with these keys. `shard` gets the key and the range of each shard.
pub(crate) fn cold_parts(
    config: &CollectionConfig,
    keys: &[KeyHeader],
    shard: &mut dyn FnMut(&PartKey, usize) -> ColdShard,
) -> Vec<(PartKey, ColdPart)> {
    let keyed = keys.iter().map(|one| (Some(one.key.clone()), one.shard_count, one.replication_factor));
    let part = |(key, count, factor): (PartKey, u32, Option<u32>)| {
        let shards = (0..count as usize).map(|range| shard(&key, range)).collect();
        (key, ColdPart { shards, replication_factor: factor.filter(|factor| *factor != config.replication_factor) })
    };
    keyed.chain(keys.is_empty().then_some((None, config.shard_number, None))).map(part).collect()
}
