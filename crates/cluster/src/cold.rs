//! The records of cold shards, which exist only as images in the archive. docs/internals/cold.md describes the design.
//!
//! Shards become cold and wake in *parts*. A part consists of the shards of one shard key, or of all shards of a collection without keys.
//! A cold part is missing from its [`Collection`](crate::Collection), so code that looks at shards does not pay for it.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use imbl::OrdMap;
use quiver_model::ShardId;
use quiver_model::collection::{CollectionConfig, CollectionName, Expiry, ShardKey, ShardingMethod, VectorParams};
use quiver_model::datetime::Timestamp;
use serde::{Deserialize, Serialize};

use crate::{ARCHIVE_DATA_FORMAT, COLD_DATA_FORMAT, Collection, NodeId};

/// Names a part of a collection. It is `None` if the collection has no shard keys.
pub type PartKey = Option<ShardKey>;

/// The name of an image's object. It is never used twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ImageName {
    /// When the upload began.
    pub at: Timestamp,
    /// A random number.
    pub nonce: u64,
}

impl fmt::Display for ImageName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:020}-{:016x}", self.at.0, self.nonce)
    }
}

impl FromStr for ImageName {
    type Err = ();

    fn from_str(text: &str) -> Result<ImageName, ()> {
        let (at, nonce) = text.split_once('-').ok_or(())?;
        let name = ImageName {
            at: Timestamp(at.parse().map_err(drop)?),
            nonce: u64::from_str_radix(nonce, 16).map_err(drop)?,
        };
        (name.to_string() == text).then_some(name).ok_or(())
    }
}

/// The points and indexes of a shard, as one object that never changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Image {
    /// The name of the object.
    pub name: ImageName,
    /// No version in the image is above this log index.
    pub index: u64,
    /// The size of the object in bytes.
    pub size: u64,
    /// The CRC-32 of the object.
    pub checksum: u32,
    /// A checksum of the settings that its indexes were built for.
    pub settings: u32,
    /// Whether nothing was left to be indexed.
    pub is_indexed: bool,
    /// What it contains.
    pub counts: Counts,
}

/// The statistics that are reported for shards while they are cold.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    /// The number of points, including those that have expired.
    pub points: u64,
    /// The number of vectors in the graphs.
    pub indexed_vectors: u64,
    /// The estimated size of the vectors.
    pub vector_bytes: u64,
    /// The estimated size of the payloads.
    pub payload_bytes: u64,
    /// The number of points in each payload index, by a checksum of the index's definition.
    pub fields: Vec<(u32, u64)>,
}

/// The sums over some cold shards.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColdTotals {
    /// The number of shards.
    pub shards: u64,
    /// The size of their images in bytes.
    pub image_bytes: u64,
    /// What they contain.
    pub counts: Counts,
}

impl ColdTotals {
    /// Counts a shard with this image.
    pub fn add(&mut self, image: Option<&Image>) {
        self.combine(image, u64::wrapping_add);
    }

    fn combine(&mut self, image: Option<&Image>, operation: fn(u64, u64) -> u64) {
        let change = |sum: &mut u64, by: u64| *sum = operation(*sum, by);
        change(&mut self.shards, 1);
        let Some(Image { size, counts, .. }) = image else { return };
        change(&mut self.image_bytes, *size);
        change(&mut self.counts.points, counts.points);
        change(&mut self.counts.indexed_vectors, counts.indexed_vectors);
        change(&mut self.counts.vector_bytes, counts.vector_bytes);
        change(&mut self.counts.payload_bytes, counts.payload_bytes);
        for (field, count) in &counts.fields {
            match self.counts.fields.iter_mut().find(|(known, _)| known == field) {
                Some((_, sum)) => change(sum, *count),
                None => self.counts.fields.push((*field, *count)),
            }
        }
        self.counts.fields.retain(|(_, sum)| *sum > 0);
    }
}

/// A shard without a Raft group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColdShard {
    /// The shard's number in the protocol, which it keeps when it wakes.
    pub number: u64,
    /// It also keeps its [`Collection::index_base`], so that the versions of its points stay the same.
    pub index_base: u64,
    /// This is `None` if the shard has never been active.
    pub image: Option<Image>,
}

/// A part whose shards are cold.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColdPart {
    /// The shards, in the order of their ranges of hash slots.
    pub shards: Vec<ColdShard>,
    /// The replication factor of the shard key, if it differs from the collection's.
    pub replication_factor: Option<u32>,
}

impl ColdPart {
    /// Returns the images of its shards.
    pub fn images(&self) -> impl Iterator<Item = &Image> {
        self.shards.iter().filter_map(|shard| shard.image.as_ref())
    }
}

/// The cold parts of a collection. Clones share their memory.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ColdParts {
    parts: OrdMap<PartKey, ColdPart>,
    totals: ColdTotals,
}

impl ColdParts {
    /// Returns a part if it is cold.
    pub fn get(&self, key: &PartKey) -> Option<&ColdPart> {
        self.parts.get(key)
    }

    /// Returns all parts in the order of their keys.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&PartKey, &ColdPart)> {
        self.parts.iter()
    }

    /// Returns the sums over all parts.
    pub fn totals(&self) -> &ColdTotals {
        &self.totals
    }

    pub(crate) fn insert(&mut self, key: PartKey, part: ColdPart) {
        self.remove(&key);
        part.shards.iter().for_each(|shard| self.totals.add(shard.image.as_ref()));
        self.parts.insert(key, part);
    }

    pub(crate) fn remove(&mut self, key: &PartKey) -> Option<ColdPart> {
        let part = self.parts.remove(key)?;
        part.shards.iter().for_each(|shard| self.totals.combine(shard.image.as_ref(), u64::wrapping_sub));
        Some(part)
    }
}

/// What the group of a woken shard began with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    /// The shard had never been active.
    Empty,
    /// The founders load this image.
    Image(Image),
    /// There was an image, but the archive has a later state of the group now.
    Released,
}

/// An active shard that was cold before.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Woken {
    /// This replaces its [`Collection::index_base`].
    pub index_base: u64,
    /// What its group began with.
    pub origin: Origin,
}

impl Woken {
    /// Returns the image that its group began with, unless that has been released.
    pub fn image(&self) -> Option<&Image> {
        match &self.origin {
            Origin::Image(image) => Some(image),
            Origin::Empty | Origin::Released => None,
        }
    }
}

/// An attempt to make a part cold. Its shards may be fenced with the attempt's ID for as long as it exists.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offload {
    /// The part.
    pub key: PartKey,
    /// Its shards.
    pub shards: Vec<ShardId>,
    /// The node that carries it out.
    pub node: NodeId,
}

/// The part of the `meta` state that concerns cold shards.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Cold {
    /// The key is the `created_index` of a collection. No entry is empty.
    pub(crate) collections: OrdMap<u64, ColdParts>,
    pub(crate) woken: OrdMap<ShardId, Woken>,
    /// The last image that a fork has taken of each active shard.
    pub(crate) forked: OrdMap<ShardId, Image>,
    /// The key is the log index at which the attempt began.
    pub(crate) offloads: OrdMap<u64, Offload>,
    /// An image from before this time, in microseconds, is accepted only while the state already refers to it.
    pub(crate) retired_before: i64,
}

/// A directory of the archive in which the cluster has continued its history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveDirectory {
    /// The name of the directory.
    pub name: String,
    /// The timeline that the cluster was on when it began the directory.
    pub timeline: String,
    /// The name of the directory that has the earlier history.
    pub parent: String,
    /// When the directory was begun.
    pub since: Timestamp,
}

/// A change of the `meta` state that needs data format 4 or 5, and switches to it. Collections are given by their own names.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the variants describe their fields")]
pub enum ColdCommand {
    /// Creates a shard key whose shards get their groups with the first request.
    CreateKey { collection: String, key: ShardKey, shard_count: Option<u32>, replication_factor: Option<u32> },
    /// Begins an attempt, whose ID is the index of this entry.
    BeginOffload { collection: String, key: PartKey, node: NodeId },
    /// Makes the part cold. Each image was made after its shard had been fenced for this attempt.
    FinishOffload { id: u64, images: Vec<Image> },
    /// Ends the attempt. Only then may its fences be removed.
    AbortOffload { id: u64 },
    /// Gives those of the parts that are still cold new groups, each of which has a list of nodes.
    Wake { collection: String, parts: Vec<(PartKey, Vec<Vec<NodeId>>)> },
    /// Creates a cold collection with the points of `from`. An active shard needs an image, unless it has woken since the request
    /// began, which is when `first_new` was the next shard ID.
    Fork {
        from: String,
        to: CollectionName,
        config: CollectionConfig,
        created_at: Timestamp,
        first_new: ShardId,
        images: BTreeMap<ShardId, Image>,
    },
    /// Creates a cold collection from new images. Its shards get new numbers.
    Restore {
        name: String,
        config: CollectionConfig,
        created_at: Timestamp,
        parts: Vec<(PartKey, ColdPart)>,
        replaces: bool,
    },
    /// Refuses new references to images from before this time, and drops these references of active shards.
    Retire { before: Timestamp, released: Vec<(ShardId, ImageName)> },
    /// Continues the archive in a new directory. It changes nothing if the newest directory is not the parent.
    BeginDirectory(ArchiveDirectory),
    /// Adds cold shard keys to a collection, from new images that were made with the settings `config`.
    RestoreKeys {
        name: String,
        created_index: u64,
        config: CollectionConfig,
        parts: Vec<(PartKey, ColdPart)>,
        replaces: bool,
    },
    /// Replaces the lost group of a woken shard by a new one, which these nodes found from the image.
    Refound { shard: ShardId, image: Option<Image>, nodes: Vec<NodeId> },
}

impl ColdCommand {
    /// Returns the data format that the command needs, and the feature to name in messages about it.
    pub fn needed_data_format(&self) -> (u8, &'static str) {
        match self {
            ColdCommand::CreateKey { .. }
            | ColdCommand::BeginOffload { .. }
            | ColdCommand::FinishOffload { .. }
            | ColdCommand::AbortOffload { .. }
            | ColdCommand::Wake { .. }
            | ColdCommand::Fork { .. }
            | ColdCommand::Restore { .. }
            | ColdCommand::Retire { .. } => (COLD_DATA_FORMAT, "cold shards, forks or more than 256 shards"),
            ColdCommand::BeginDirectory(_) => (ARCHIVE_DATA_FORMAT, "a new directory in the archive"),
            ColdCommand::RestoreKeys { .. } => (ARCHIVE_DATA_FORMAT, "a restore of single shard keys"),
            ColdCommand::Refound { .. } => (ARCHIVE_DATA_FORMAT, "the recovery of a lost shard"),
        }
    }
}

/// Returns why a collection with these settings cannot use the images of `source`.
pub fn fork_misfit(config: &CollectionConfig, source: &CollectionConfig) -> Option<String> {
    let is_custom = |of: &CollectionConfig| of.sharding_method == Some(ShardingMethod::Custom);
    let unscaled =
        |of: &CollectionConfig| of.vectors.by_name.values().map(VectorParams::stores_unscaled).collect::<Vec<_>>();
    let rules = |of: &CollectionConfig| of.expiry.clone().map(|expiry| Expiry { since: Timestamp(0), ..expiry });
    let kept = if !config.has_same_vectors(source) || unscaled(config) != unscaled(source) {
        "the names, sizes, distances and datatypes of the vectors"
    } else if config.shard_number != source.shard_number || is_custom(config) != is_custom(source) {
        "the `shard_number` and the `sharding_method`"
    } else if rules(config) != rules(source) {
        "the `expiry_config`"
    } else {
        return None;
    };
    Some(format!("a fork keeps {kept} of its source; leave out `fork` to make a copy with other settings"))
}

impl Collection {
    /// Returns the shards of a part, if it is active.
    pub fn part(&self, key: &PartKey) -> Option<&[ShardId]> {
        match key {
            Some(key) => self.shard_keys.get(key).map(Vec::as_slice),
            None => Some(self.shards.as_slice()).filter(|shards| !self.is_custom_sharded() && !shards.is_empty()),
        }
    }

    /// Returns the active parts with their shards.
    pub fn parts(&self) -> impl Iterator<Item = (PartKey, &[ShardId])> {
        let keyed = self.shard_keys.iter().map(|(key, shards)| (Some(key.clone()), shards.as_slice()));
        keyed.chain(self.part(&None).map(|shards| (None, shards)))
    }
}
