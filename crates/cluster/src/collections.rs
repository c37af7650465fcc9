//! The collections of the cluster, by name and by shard. Copies share what is the same in them: each change makes one, and there may
//! be thousands of collections.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use quiver_model::{CollectionConfig, ShardId};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::collection::Collection;

/// Stored as the map of collections by name; the rest follows from it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Collections {
    by_name: OrdMap<String, Arc<Collection>>,
    /// The name of each shard's collection.
    of_shards: OrdMap<ShardId, Arc<str>>,
    /// The names of those whose shards are being replaced by another number of them.
    resharded: BTreeSet<Arc<str>>,
}

impl Collections {
    pub(crate) fn get(&self, name: &str) -> Option<&Arc<Collection>> {
        self.by_name.get(name)
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        self.by_name.contains_key(name)
    }

    /// Ordered by name.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Arc<Collection>> {
        self.by_name.values()
    }

    /// The collection that a shard belongs to.
    pub(crate) fn of_shard(&self, shard: ShardId) -> Option<&Arc<Collection>> {
        self.get(self.of_shards.get(&shard)?)
    }

    /// The number of all their shards.
    #[cfg(test)]
    pub(crate) fn shard_count(&self) -> usize {
        self.of_shards.len()
    }

    /// Those with a resharding in progress.
    pub(crate) fn resharded(&self) -> impl Iterator<Item = &Arc<Collection>> {
        self.resharded.iter().filter_map(|name| self.get(name))
    }

    /// Adds a collection, or replaces the one of its name.
    pub(crate) fn insert(&mut self, collection: Arc<Collection>) {
        self.remove(&collection.name);
        let name: Arc<str> = collection.name.as_str().into();
        for shard in collection.all_shards() {
            self.of_shards.insert(shard, Arc::clone(&name));
        }
        if collection.resharding.is_some() {
            self.resharded.insert(name);
        }
        self.by_name.insert(collection.name.clone(), collection);
    }

    pub(crate) fn remove(&mut self, name: &str) -> Option<Arc<Collection>> {
        let collection = self.by_name.remove(name)?;
        for shard in collection.all_shards() {
            self.of_shards.remove(&shard);
        }
        self.resharded.remove(name);
        Some(collection)
    }

    pub(crate) fn config_mut(&mut self, name: &str) -> Option<&mut CollectionConfig> {
        self.by_name.get_mut(name).map(|collection| &mut Arc::make_mut(collection).config)
    }

    /// Returns the old and the new version of each collection that is not the same in both, as far as they exist.
    pub(crate) fn changes_since<'a>(
        &'a self,
        before: &'a Collections,
    ) -> impl Iterator<Item = [Option<&'a Collection>; 2]> {
        before.by_name.diff(&self.by_name).map(|change| match change {
            DiffItem::Add(_, new) => [None, Some(&**new)],
            DiffItem::Remove(_, old) => [Some(&**old), None],
            DiffItem::Update { old: (_, old), new: (_, new) } => [Some(&**old), Some(&**new)],
        })
    }
}

impl PartialEq for Collections {
    fn eq(&self, other: &Collections) -> bool {
        self.by_name == other.by_name
    }
}

impl Serialize for Collections {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.by_name.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Collections {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut collections = Collections::default();
        let by_name = OrdMap::<String, Arc<Collection>>::deserialize(deserializer)?;
        by_name.into_iter().for_each(|(_, collection)| collections.insert(collection));
        Ok(collections)
    }
}
