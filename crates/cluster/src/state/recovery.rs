//! Brings single shard keys and shards back from the archive, without changing the rest of their collection.

use std::collections::BTreeSet;
use std::sync::Arc;

use quiver_model::ShardId;
use quiver_model::collection::{CollectionConfig, ShardKey};

use super::MetaState;
use super::cold::changed;
use crate::{
    ChangeError, ColdPart, Collection, Image, LayoutCommand, MetaCommand, NodeId, Origin, PartKey, Woken, fork_misfit,
};

impl MetaState {
    /// Returns all shard keys of a collection, active or cold.
    pub fn shard_keys(&self, collection: &Collection) -> BTreeSet<ShardKey> {
        let cold = self.cold_parts(collection).into_iter().flat_map(|parts| parts.iter());
        cold.filter_map(|(key, _)| key.as_ref()).chain(collection.shard_keys.keys()).cloned().collect()
    }

    /// Returns copies of the state and of a collection with custom sharding that lack these keys. A restore reads from them.
    pub fn without_keys(
        &self,
        collection: &Collection,
        keys: &BTreeSet<ShardKey>,
    ) -> (Arc<MetaState>, Arc<Collection>) {
        let (mut state, mut collection, mut removed) = (self.clone(), collection.clone(), BTreeSet::new());
        for key in keys {
            state.take_cold(collection.created_index, &Some(key.clone()));
            collection.key_factors.remove(key);
            removed.extend(collection.shard_keys.remove(key).unwrap_or_default());
        }
        collection.shards.retain(|shard| !removed.contains(shard));
        collection.taken_numbers.retain(|shard, _| !removed.contains(shard));
        let collection = Arc::new(collection);
        state.collections.insert(Arc::clone(&collection));
        (Arc::new(state), collection)
    }
}

impl Collection {
    /// Fails unless the collection can take shard keys whose images were made with the settings `source`.
    pub fn check_takes_keys(&self, source: &CollectionConfig) -> Result<(), ChangeError> {
        let name = self.name.clone();
        if self.copy().is_some() {
            return Err(ChangeError::CopyUnderWay { name });
        }
        if self.resharding.is_some() {
            return Err(ChangeError::ReshardingUnderWay { name });
        }
        // Each key has its own number of shards.
        let source = CollectionConfig { shard_number: self.config.shard_number, ..source.clone() };
        if fork_misfit(&self.config, &source).is_some() || self.config.dropped_vectors != source.dropped_vectors {
            let why = format!(
                "the vectors, the sharding method or the expiry rules of {name} differ from those of the restored shard \
                 keys; restore them under another `name` (--as)"
            );
            return Err(ChangeError::CopyMisfit { why });
        }
        Ok(())
    }
}

impl MetaState {
    pub(super) fn restore_keys(
        &mut self,
        index: u64,
        (name, created_index): (&str, u64),
        config: &CollectionConfig,
        parts: Vec<(PartKey, ColdPart)>,
        replaces: bool,
    ) -> Result<(), ChangeError> {
        let collection = self.known(name)?;
        if collection.created_index != created_index {
            return Err(changed(&collection));
        }
        collection.check_takes_keys(config)?;
        for (key, _) in &parts {
            let key = key.clone().ok_or_else(|| changed(&collection))?;
            if self.has_shard_key(&collection, &key) {
                if !replaces {
                    return Err(ChangeError::ShardKeyExists { key });
                }
                self.apply(index, MetaCommand::DeleteShardKey { collection: name.to_owned(), key })?;
            }
        }
        self.put_restored(&collection, parts)
    }

    pub(super) fn refound(
        &mut self,
        old: ShardId,
        image: Option<Image>,
        nodes: Vec<NodeId>,
    ) -> Result<(), ChangeError> {
        let collection = self.collection_of(old).cloned().ok_or(ChangeError::PlanOutdated { shard: old })?;
        if collection.resharding.as_ref().is_some_and(|resharding| resharding.parents.contains(&old)) {
            return Err(ChangeError::ReshardingUnderWay { name: collection.name.clone() });
        }
        let is_usable =
            |woken: &Woken| image.as_ref().map_or(woken.origin == Origin::Empty, |image| self.accepts(old, image));
        if !self.woken(old).is_some_and(is_usable) {
            return Err(changed(&collection));
        }
        let new = self.next_shard();
        self.next_shard_id += 1;
        // Clients may have seen the versions of lost writes, so the shard gets a new range of versions.
        let index_base = collection.index_base(new, true);
        self.cold.woken.insert(new, Woken { index_base, origin: image.map_or(Origin::Empty, Origin::Image) });
        self.collections.insert(Arc::new(collection.with_replaced(old, new)));
        self.forget_shard(old);
        Arc::make_mut(&mut self.layout).apply(LayoutCommand::PlaceNew { places: [(new, nodes)].into_iter().collect() })
    }
}
