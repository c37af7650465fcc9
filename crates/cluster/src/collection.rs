//! A collection as the `meta` group knows it, and what its shards hold.

use std::collections::BTreeMap;

use quiver_model::ShardId;
use quiver_model::collection::{CollectionConfig, ShardKey, ShardingMethod};
use quiver_model::datetime::Timestamp;
use serde::{Deserialize, Serialize};

use crate::resharding::{CopyTarget, Resharding};

/// A collection's metadata.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Collection {
    /// Unique among collections and aliases.
    pub name: String,
    /// The current configuration.
    #[serde(with = "crate::format1::in_postcard")]
    pub config: CollectionConfig,
    /// Ordered by their ranges of hash slots; with custom sharding by their creation.
    pub shards: Vec<ShardId>,
    /// With custom sharding: the shards of each key, ordered by their ranges of hash slots. Every shard belongs to a key.
    #[serde(with = "pairs")]
    pub shard_keys: BTreeMap<ShardKey, Vec<ShardId>>,
    /// The replication factors of shard keys where it differs from the collection's.
    #[serde(with = "pairs")]
    pub key_factors: BTreeMap<ShardKey, u32>,
    /// Shard numbers are counted from here. Shards of earlier collections have lower ids.
    pub first_shard: ShardId,
    /// The numbers of shards that have replaced others, and so have the number of the replaced shard.
    pub taken_numbers: BTreeMap<ShardId, u64>,
    /// Log index of its creation. Distinguishes it from earlier collections of the same name.
    pub created_index: u64,
    /// According to the clock of the node that received the request.
    pub created_at: Timestamp,
    /// The resharding in progress, if any.
    pub resharding: Option<Resharding>,
}

/// A map as a list of pairs: in JSON only texts can be keys. In `postcard` both are the same bytes.
mod pairs {
    use std::collections::BTreeMap;

    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(crate) fn serialize<K: Serialize, V: Serialize, S: Serializer>(
        map: &BTreeMap<K, V>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(map)
    }

    pub(crate) fn deserialize<'de, K, V, D>(deserializer: D) -> Result<BTreeMap<K, V>, D::Error>
    where
        K: Deserialize<'de> + Ord,
        V: Deserialize<'de>,
        D: Deserializer<'de>,
    {
        Ok(Vec::<(K, V)>::deserialize(deserializer)?.into_iter().collect())
    }
}

/// The part of a collection that a shard holds: one range of hash slots, of the points under `key` if there are shard
/// keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardPlace {
    /// `None`: the collection has no shard keys.
    pub key: Option<ShardKey>,
    /// Number of the range, from 0.
    pub range: usize,
    /// The total number of ranges.
    pub range_count: usize,
}

impl Collection {
    /// Whether each write names the shard key where its points are stored.
    pub fn is_custom_sharded(&self) -> bool {
        self.config.sharding_method == Some(ShardingMethod::Custom)
    }

    /// Its shards, including those that are still being filled by a resharding.
    pub fn all_shards(&self) -> impl Iterator<Item = ShardId> {
        let children = self.resharding.iter().flat_map(|resharding| &resharding.children);
        self.shards.iter().chain(children).copied()
    }

    /// What is being made of it, if it is being copied.
    pub fn copy(&self) -> Option<&CopyTarget> {
        self.resharding.as_ref()?.copy.as_ref()
    }

    /// The collection whose settings a shard has: this one, or the copy that the shard is filled for.
    pub fn owner_of(&self, shard: ShardId) -> &Collection {
        self.copy().map(|copy| &*copy.collection).filter(|copy| copy.shards.contains(&shard)).unwrap_or(self)
    }

    /// How many replicas a shard should have.
    pub fn replication_factor(&self, shard: ShardId) -> usize {
        let owner = self.owner_of(shard);
        // Finding the place of a shard takes a look at all keys.
        let key = owner.key_factors.first_key_value().and_then(|_| self.place(shard)?.key);
        let own = key.and_then(|key| owner.key_factors.get_key_value(&key));
        own.map_or(owner.config.replication_factor, |(_, factor)| *factor) as usize
    }

    /// The protocol's number of a shard of this collection, from 0. Numbers are never reused.
    pub fn shard_number(&self, shard: ShardId) -> u64 {
        let taken = self.taken_numbers.get(&shard).copied();
        taken.unwrap_or_else(|| shard.0.saturating_sub(self.first_shard.0))
    }

    /// What callers are shown of an index in a shard's log, such as a point's version.
    ///
    /// The log of a shard that has replaced others begins anew. So its indexes are shown in a range of their own, lest an outdated
    /// version be taken for the current one. They stay below 2^53, as clients in JavaScript need.
    /// Nodes of earlier versions show the indexes themselves, so all do until data format 2.
    pub fn index_base(&self, shard: ShardId, has_data_format_2: bool) -> u64 {
        let place = shard.0.checked_sub(self.first_shard.0).and_then(|place| usize::try_from(place).ok());
        // The place of a shard key's shards changes with other keys.
        let is_original = !self.is_custom_sharded() && place.and_then(|place| self.shards.get(place)) == Some(&shard);
        if is_original || !has_data_format_2 { 0 } else { (1 + shard.0 % (1 << 20)) << 32 }
    }

    /// How an error names a shard: [`ShardId`]s are shown nowhere else.
    pub fn shard_name(&self, shard: ShardId) -> String {
        format!("shard {} of {}", self.shard_number(shard), self.name)
    }

    /// The shard with this number.
    pub fn shard_numbered(&self, number: u64) -> Option<ShardId> {
        self.shards.iter().copied().find(|shard| self.shard_number(*shard) == number)
    }

    /// A copy in which `new` has the place and number of `old`.
    pub(crate) fn with_replaced(&self, old: ShardId, new: ShardId) -> Collection {
        let mut collection = self.clone();
        let number = collection.shard_number(old);
        let lists = collection.shard_keys.values_mut().flatten().chain(&mut collection.shards);
        lists.filter(|shard| **shard == old).for_each(|shard| *shard = new);
        collection.taken_numbers.remove(&old);
        collection.taken_numbers.insert(new, number);
        collection
    }

    /// Ends the resharding, whose children have all data: they replace the parents, or become the collection that is returned.
    pub(crate) fn end_resharding(&mut self) -> Option<Collection> {
        let Resharding { key, parents, children, copy, .. } = self.resharding.take()?;
        match copy {
            None => self.replace_parents(key, &parents, children),
            Some(CopyTarget { collection, is_in_place: false }) => return Some(*collection),
            Some(CopyTarget { collection, is_in_place: true }) => {
                (self.config, self.shards) = (collection.config, collection.shards);
                (self.shard_keys, self.key_factors) = (collection.shard_keys, collection.key_factors);
                self.taken_numbers.clear();
            }
        }
        None
    }

    fn replace_parents(&mut self, key: Option<ShardKey>, parents: &[ShardId], children: Vec<ShardId>) {
        self.taken_numbers.retain(|shard, _| !parents.contains(shard));
        self.shards.retain(|shard| !parents.contains(shard));
        self.shards.extend(&children);
        match key {
            // At most `SHARDS_PER_COLLECTION_MAX`.
            None => self.config.shard_number = children.len() as u32,
            Some(key) => _ = self.shard_keys.insert(key, children),
        }
    }

    /// The part of the collection that `shard` holds or will hold. `None`: it is not a shard of this collection.
    pub fn place(&self, shard: ShardId) -> Option<ShardPlace> {
        let range_of = |shards: &[ShardId]| shards.iter().position(|id| *id == shard);
        if let Some(place) = self.copy().and_then(|copy| copy.collection.place(shard)) {
            return Some(place);
        }
        if let Some(Resharding { key, children, .. }) = &self.resharding
            && let Some(range) = range_of(children)
        {
            return Some(ShardPlace { key: key.clone(), range, range_count: children.len() });
        }
        if !self.is_custom_sharded() {
            let range = range_of(&self.shards)?;
            return Some(ShardPlace { key: None, range, range_count: self.shards.len() });
        }
        self.shard_keys.iter().find_map(|(key, shards)| {
            let range = range_of(shards)?;
            Some(ShardPlace { key: Some(key.clone()), range, range_count: shards.len() })
        })
    }
}
