//! Decides which shards of a new snapshot are [sealed](super::seal), and finds those of a stored one that this cluster can install.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::PathBuf;

use futures::future::try_join_all;
use quiver_cluster::{NodeId, PartKey, ShardPlace, fork_misfit};
use quiver_control::{PeerRequest, RunningShard, ask};
use quiver_model::{CollectionConfig, ShardId};
use quiver_runtime::task;
use quiver_shard::Shard;

use super::graphs::PROBE_TIMEOUT;
use super::seal::{Label, Seal, SealKey, Sealer};
use super::{Item, SnapshotError, joined};
use crate::install::{Content, Images, Offer};
use crate::{Error, Snapshots};

/// A smaller shard is recovered through the log within a fraction of a second, from a file that earlier releases can read.
pub(super) const LARGE_POINTS_MIN: u64 = 2_000;

/// Where the points of a shard are in a file.
pub(super) struct Section {
    pub(super) file: PathBuf,
    pub(super) place: ShardPlace,
    /// The content of its first block, if it is sealed.
    pub(super) seal: Option<Vec<u8>>,
    /// Its points and its sealed blocks. This is `None` if it has neither.
    pub(super) bytes: Option<Range<u64>>,
}

impl Section {
    /// Notes an item of the shard, whose block has these offsets.
    pub(super) fn add(&mut self, item: Item, block: Range<u64>) {
        match item {
            Item::Graph(_) => return,
            Item::Seal(seal) if self.bytes.is_none() => self.seal = Some(seal),
            _ => {}
        }
        self.bytes.get_or_insert(block.clone()).end = block.end;
    }
}

impl Snapshots {
    /// Returns those of the shards that are on this node and worth sealing.
    pub fn large_shards(&self, shards: &[ShardId]) -> BTreeSet<ShardId> {
        let points = |id: ShardId| self.control.replicas().running(id).map(|one| one.shard().status().point_count);
        shards.iter().copied().filter(|id| points(*id) >= Some(LARGE_POINTS_MIN)).collect()
    }

    /// Also asks other nodes. It returns `None` if one of them does not respond, or runs a release without seals.
    pub(crate) async fn large_shards_on(
        &self,
        nodes: BTreeSet<NodeId>,
        shards: Vec<ShardId>,
    ) -> Option<BTreeSet<ShardId>> {
        let (own, request) = (self.large_shards(&shards), PeerRequest::LargeShards { shards });
        let Some(clients) = self.control.clients() else { return Some(own) };
        let asked = nodes.into_iter().map(|node| ask::<Vec<ShardId>>(clients, node, &request, PROBE_TIMEOUT));
        Some(try_join_all(asked).await.ok()?.into_iter().flatten().chain(own).collect())
    }

    /// Prepares the seal of an active shard, with a new checkpoint unless its last one is current. It blocks.
    pub(super) fn sealer_of_replica(&self, running: &RunningShard, config: &CollectionConfig) -> Option<Sealer> {
        if running.unsaved().0 > 0 {
            // The previous checkpoint leaves only more work to the recovery.
            let _ = running.checkpoint();
        }
        self.sealer(&running.shard(), config, &running.place, 0)
    }

    /// Prepares the seal of a shard that has reached at least this log index. A snapshot also works without, so an error is only logged.
    pub(super) fn sealer(
        &self,
        shard: &Shard,
        config: &CollectionConfig,
        place: &ShardPlace,
        index: u64,
    ) -> Option<Sealer> {
        let prepare = || {
            let (checkpoint, secret) = (self.store.new_folder(0)?, self.control.node_secret()?);
            shard.export_checkpoint(checkpoint.path())?;
            let label = Label { config: config.clone(), place: place_in_label(place), index };
            Sealer::new((self.control.node_id(), &secret), label, checkpoint)
        };
        let report = |error: &SnapshotError| tracing::warn!(%error, "a snapshot lacks the indexes of a shard, so its recovery takes longer");
        prepare().inspect_err(report).ok()
    }

    /// Returns the key of a shard that this node has sealed.
    pub async fn own_seal_key(&self, salt: u128) -> Result<SealKey, Error> {
        let control = self.control.clone();
        Ok(SealKey::derive(&joined(task::spawn_blocking(move || control.node_secret()).await)?, salt))
    }

    async fn seal_key(&self, Seal { node, salt }: Seal) -> Option<SealKey> {
        if node == self.control.node_id() {
            return self.own_seal_key(salt).await.ok();
        }
        let clients = self.control.clients().filter(|_| self.other_nodes().contains(&node))?;
        ask(clients, node, &PeerRequest::SealKey { salt }, PROBE_TIMEOUT).await.ok()
    }

    /// Returns the images of a collection with these settings, if nodes of this cluster have sealed all its shards that have points.
    pub(super) async fn images_in(&self, sections: &[Section], config: &CollectionConfig) -> Option<Images> {
        let mut images = Images::default();
        for Section { file, place, seal, bytes } in sections {
            let Some(bytes) = bytes else { continue };
            let key = self.seal_key(Seal::of(seal.as_ref()?).ok()?).await?;
            let Label { config: sealed, place: sealed_place, index } = key.label(seal.as_ref()?).ok()?;
            // Each shard key has its own number of shards, which the place covers.
            let sealed = CollectionConfig { shard_number: config.shard_number, ..sealed };
            let has_same_names = images.offers.is_empty() || images.dropped_vectors == sealed.dropped_vectors;
            if !has_same_names || sealed_place != place_in_label(place) || fork_misfit(config, &sealed).is_some() {
                return None;
            }
            images.dropped_vectors = sealed.dropped_vectors;
            let content = Content::Sealed { file: file.clone(), offset: bytes.start, key };
            images
                .offers
                .insert((place.key.clone(), place.range), Offer { index, size: bytes.end - bytes.start, content });
        }
        Some(images)
    }
}

fn place_in_label(place: &ShardPlace) -> (PartKey, usize, usize) {
    (place.key.clone(), place.range, place.range_count)
}
