//! The `meta` group's state. Pure: the same log gives the same state.

mod aliases;
mod cold;
mod copies;
mod recovery;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quiver_model::collection::{CollectionConfig, CollectionConfigDiff, NewVector, ShardKey};
use quiver_model::datetime::Timestamp;
use quiver_model::field_index::FieldIndexSchema;
use quiver_model::{Path, ShardId, VectorName};
use serde::{Deserialize, Serialize};

use crate::cold::{ArchiveDirectory, Cold};
use crate::collection::Collection;
use crate::collections::Collections;
use crate::command::{ChangeError, MetaChange, MetaCommand, MetaOutcome};
use crate::layout::{Layout, LayoutCommand};
use crate::placement::NodeId;
use crate::resharding::{Resharding, ReshardingCommand};

/// The newest data format.
pub const DATA_FORMAT: u8 = 5;

/// The data format that cold shards need.
pub const COLD_DATA_FORMAT: u8 = 4;

/// The data format that new directories in the archive and the recovery of single shard keys need.
pub const ARCHIVE_DATA_FORMAT: u8 = 5;

/// The metadata of the whole cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MetaState {
    collections: Collections,
    /// From alias to collection, or to a list of them. Every target exists, and no alias has the name of a collection.
    aliases: BTreeMap<String, String>,
    /// Higher than all ids used so far.
    next_shard_id: u64,
    /// Stored separately.
    #[serde(skip)]
    layout: Arc<Layout>,
    /// This is stored separately too.
    #[serde(skip)]
    pub(crate) cold: Cold,
    /// These have an entry of their own as well.
    #[serde(skip)]
    pub(crate) directories: Vec<ArchiveDirectory>,
    /// Stored as the number of the state's own format.
    #[serde(skip, default = "first_data_format")]
    data_format: u8,
}

fn first_data_format() -> u8 {
    1
}

impl Default for MetaState {
    fn default() -> MetaState {
        MetaState {
            collections: Collections::default(),
            aliases: BTreeMap::new(),
            next_shard_id: crate::META_GROUP.0 + 1,
            layout: Arc::default(),
            cold: Cold::default(),
            directories: Vec::new(),
            data_format: first_data_format(),
        }
    }
}

impl MetaState {
    /// The collection with this name or alias.
    pub fn collection(&self, name: &str) -> Option<&Arc<Collection>> {
        self.collections.get(self.resolve(name))
    }

    /// Ordered by name.
    pub fn collections(&self) -> impl Iterator<Item = &Arc<Collection>> {
        self.collections.all()
    }

    /// The collection that a shard belongs to.
    pub fn collection_of(&self, shard: ShardId) -> Option<&Arc<Collection>> {
        self.collections.of_shard(shard)
    }

    /// The collections with a resharding in progress.
    pub fn resharded(&self) -> impl Iterator<Item = &Arc<Collection>> {
        self.collections.resharded()
    }

    /// The shards of collections that were changed, created or deleted since `before`, and those whose replicas have moved.
    pub fn changed_since(&self, before: &MetaState) -> BTreeSet<ShardId> {
        let mut shards = match Arc::ptr_eq(&self.layout, &before.layout) {
            true => BTreeSet::new(),
            false => self.layout.moved_since(&before.layout),
        };
        shards.extend(
            self.collections.changes_since(&before.collections).flatten().flatten().flat_map(Collection::all_shards),
        );
        shards
    }

    /// Returns the old and the new versions of the collections that were changed, created or deleted since `before`.
    pub fn changed_collections<'a>(&'a self, before: &'a MetaState) -> (Vec<&'a Collection>, Vec<&'a Collection>) {
        let changes = Vec::from_iter(self.collections.changes_since(&before.collections));
        [0, 1].map(|version| changes.iter().filter_map(|change| change[version]).collect()).into()
    }

    fn resolve<'a>(&'a self, name: &'a str) -> &'a str {
        self.aliases.get(name).map_or(name, String::as_str)
    }

    /// The nodes and the placement of replicas.
    pub fn layout(&self) -> &Arc<Layout> {
        &self.layout
    }

    pub(crate) fn set_layout(&mut self, layout: Layout) {
        self.layout = Arc::new(layout);
    }

    /// What logs and stores may have: 1, which all versions read, until something is first used that needs a later one.
    pub fn data_format(&self) -> u8 {
        self.data_format
    }

    pub(crate) fn raise_data_format(&mut self, format: u8) {
        self.data_format = self.data_format.max(format);
    }

    /// Applies the command of log entry `index`.
    pub fn apply(&mut self, index: u64, mut command: MetaCommand) -> MetaOutcome {
        if let MetaCommand::Layout(LayoutCommand::PlaceNew { places }) = &mut command {
            // They may have been deleted since this was planned.
            let is_left = |shard| self.collections.of_shard(shard).is_some();
            *places = std::mem::take(places).into_iter().filter(|(shard, _)| is_left(*shard)).collect();
        }
        let names = self.losing_shards(&command);
        let before: Vec<Arc<Collection>> =
            names.iter().filter_map(|name| self.collections.get(name)).cloned().collect();
        let outcome = self.change(index, command);
        for collection in before {
            let lost = collection.all_shards().filter(|shard| self.collections.of_shard(*shard).is_none());
            lost.collect::<Vec<_>>().into_iter().for_each(|shard| self.forget_shard(shard));
            let mut now = names.iter().filter_map(|name| self.collections.get(name));
            if !now.any(|now| now.created_index == collection.created_index) {
                self.cold.collections.remove(&collection.created_index);
            }
        }
        outcome
    }

    /// The names of collections whose shards a command may delete, or take for others of them.
    fn losing_shards(&self, command: &MetaCommand) -> Vec<String> {
        match command {
            MetaCommand::DeleteCollection { name, .. } => vec![name.clone()],
            MetaCommand::ReplaceCollection { from, to } | MetaCommand::ReplaceShard { from, to, .. } => {
                vec![from.clone(), to.clone()]
            }
            MetaCommand::DeleteShardKey { collection, .. } => vec![self.resolve(collection).to_owned()],
            MetaCommand::Reshard(_) => {
                let copies = self.resharded().filter_map(|one| Some(one.copy()?.collection.name.clone()));
                self.resharded().map(|one| one.name.clone()).chain(copies).collect()
            }
            _ => Vec::new(),
        }
    }

    fn change(&mut self, index: u64, command: MetaCommand) -> MetaOutcome {
        self.check_not_copied(&command)?;
        match command {
            MetaCommand::CreateCollection { name, config, created_at } => {
                self.create(name.as_str(), config, index, created_at)
            }
            MetaCommand::UpdateCollection { name, diff } => self.update(&name, &diff),
            MetaCommand::DeleteCollection { name, created_index } => Ok(self.delete(&name, created_index)),
            MetaCommand::ReplaceCollection { from, to } => self.replace(&from, to),
            MetaCommand::RenameCollection { to, .. } if self.collections.contains(&to) => {
                Err(ChangeError::CollectionExists { name: to })
            }
            MetaCommand::RenameCollection { from, to } => self.replace(&from, to),
            MetaCommand::UpdateAliases { actions } => self.update_aliases(actions),
            MetaCommand::CreateFieldIndex { name, path, schema } => self.change_fields(&name, |fields| {
                fields.insert(path.clone(), schema.clone());
            }),
            MetaCommand::DeleteFieldIndex { name, path } => self.change_fields(&name, |fields| {
                fields.remove(&path);
            }),
            MetaCommand::CreateShardKey { collection, key, shard_count, replication_factor, placement } => {
                self.create_shard_key(&collection, key, shard_count, replication_factor, &placement)
            }
            MetaCommand::DeleteShardKey { collection, key } => self.delete_shard_key(&collection, key),
            MetaCommand::CreateVector { collection, name, vector } => self.create_vector(&collection, name, vector),
            MetaCommand::DropVector { collection, name } => self.drop_vector(&collection, &name),
            MetaCommand::ReplaceShard { from, to, created_index, shard } => {
                self.replace_shard(&from, to, created_index, shard)
            }
            MetaCommand::Layout(command) => {
                let mut layout = Layout::clone(&self.layout);
                layout.apply(command)?;
                self.layout = Arc::new(layout);
                Ok(MetaChange::LayoutChanged)
            }
            MetaCommand::Reshard(ReshardingCommand::Start { collection, key, shard_count }) => {
                self.start_resharding(&collection, key, shard_count, index)
            }
            MetaCommand::Reshard(command) => self.change_resharding(&command),
            MetaCommand::CopyCollection { from, to, config, created_at } => {
                self.start_copy((&from, to.as_str()), config, index, created_at)
            }
            MetaCommand::RaiseDataFormat => {
                self.raise_data_format(2);
                Ok(MetaChange::Updated)
            }
            MetaCommand::RaiseDataFormatTo3 => {
                self.raise_data_format(3);
                Ok(MetaChange::Updated)
            }
        }
    }

    /// The children are placed on the nodes of the parents whose ranges they take over.
    fn start_resharding(&mut self, name: &str, key: Option<ShardKey>, shard_count: u32, index: u64) -> MetaOutcome {
        let Some(collection) = self.collection(name) else {
            return Err(ChangeError::CollectionNotFound { name: name.to_owned() });
        };
        let mut collection = Collection::clone(collection);
        if collection.resharding.is_some() {
            return Err(ChangeError::ReshardingUnderWay { name: collection.name });
        }
        if self.cold_part(&collection, &key).is_some() {
            return Err(ChangeError::CollectionChanged { name: collection.name });
        }
        let is_custom = collection.is_custom_sharded();
        let parents = match &key {
            None if !is_custom => collection.shards.clone(),
            Some(named) if is_custom => match collection.shard_keys.get(named) {
                Some(shards) => shards.clone(),
                None => return Err(ChangeError::ShardKeyNotFound { key: named.clone() }),
            },
            _ => return Err(ChangeError::ReshardingKey { is_custom }),
        };
        if parents.len() == shard_count as usize {
            return Err(ChangeError::ShardCountUnchanged { count: shard_count });
        }
        let children = self.new_shards(shard_count);
        let beside = |number: usize| {
            let parent = parents.get(number * parents.len() / children.len().max(1));
            parent.map(|parent| self.layout.replicas(*parent).to_vec()).filter(|replicas| !replicas.is_empty())
        };
        let places = children.iter().enumerate().filter_map(|(number, child)| Some((*child, beside(number)?)));
        let places = places.collect();
        Arc::make_mut(&mut self.layout).apply(LayoutCommand::PlaceNew { places })?;
        parents.iter().for_each(|parent| self.abort_offload_of(*parent));
        collection.resharding = Some(Resharding::new(index, key, parents, children));
        self.collections.insert(Arc::new(collection));
        Ok(MetaChange::ReshardingStarted(index))
    }

    fn change_resharding(&mut self, command: &ReshardingCommand) -> MetaOutcome {
        use ReshardingCommand as Command;
        let id = match command {
            Command::Start { .. } => 0,
            Command::Claim { id, .. }
            | Command::Postpone { id, .. }
            | Command::Ready { id, .. }
            | Command::HandedOff { id, .. }
            | Command::Abort { id } => *id,
        };
        let is_meant = |one: &Resharding| one.id == id;
        let found = self.collections.resharded().find(|one| one.resharding.as_ref().is_some_and(is_meant));
        let changed = ChangeError::ReshardingChanged { id };
        let Some(mut collection) = found.map(|one| Collection::clone(one)) else { return Err(changed) };
        let Some(resharding) = &mut collection.resharding else { return Err(changed) };
        let mut claim = None;
        if matches!(command, Command::Abort { .. }) {
            collection.resharding = None;
        } else {
            claim = resharding.change(command)?;
        }
        self.put_resharded(collection)?;
        Ok(claim.map_or(MetaChange::ReshardingChanged, MetaChange::ReshardingClaimed))
    }

    /// Stores a collection whose resharding has changed, and ends that if the children have all data.
    fn put_resharded(&mut self, mut collection: Collection) -> Result<(), ChangeError> {
        if collection.resharding.as_ref().is_some_and(Resharding::is_over) {
            Arc::make_mut(&mut self.layout).apply(LayoutCommand::RequestRebalance)?;
            if let Some(copy) = collection.end_resharding() {
                // The source first, which gives up these shards.
                self.collections.insert(Arc::new(std::mem::replace(&mut collection, copy)));
            }
        }
        self.collections.insert(Arc::new(collection));
        Ok(())
    }

    fn create(&mut self, name: &str, config: CollectionConfig, index: u64, created_at: Timestamp) -> MetaOutcome {
        self.check_free(name)?;
        let collection = self.new_collection(name, config, index, created_at);
        self.collections.insert(Arc::new(collection));
        Ok(MetaChange::Created)
    }

    fn new_collection(
        &mut self,
        name: &str,
        config: CollectionConfig,
        index: u64,
        created_at: Timestamp,
    ) -> Collection {
        let mut collection = Collection {
            name: name.to_owned(),
            config,
            shards: Vec::new(),
            shard_keys: BTreeMap::new(),
            key_factors: BTreeMap::new(),
            first_shard: ShardId(self.next_shard_id),
            taken_numbers: BTreeMap::new(),
            created_index: index,
            created_at,
            resharding: None,
        };
        // With custom sharding, shards are created along with their keys.
        if !collection.is_custom_sharded() {
            collection.shards = self.new_shards(collection.config.shard_number);
        }
        collection
    }

    fn new_shards(&mut self, count: u32) -> Vec<ShardId> {
        let after_last = self.next_shard_id + u64::from(count);
        let shards = (self.next_shard_id..after_last).map(ShardId).collect();
        self.next_shard_id = after_last;
        shards
    }

    fn create_shard_key(
        &mut self,
        name: &str,
        key: ShardKey,
        shard_count: Option<u32>,
        replication_factor: Option<u32>,
        placement: &[NodeId],
    ) -> MetaOutcome {
        let collection = self.custom_sharded(name, &key, false)?;
        if self.has_shard_key(collection, &key) {
            return Err(ChangeError::ShardKeyExists { key });
        }
        let mut collection = Collection::clone(collection);
        let shards = self.new_shards(shard_count.unwrap_or(collection.config.shard_number));
        collection.shards.extend(&shards);
        let own_factor = replication_factor.filter(|factor| *factor != collection.config.replication_factor);
        collection.key_factors.extend(own_factor.map(|factor| (key.clone(), factor)));
        collection.shard_keys.insert(key, shards.clone());
        if !placement.is_empty() {
            let factor = replication_factor.unwrap_or(collection.config.replication_factor) as usize;
            let of_shard = |at: usize| -> Vec<NodeId> {
                placement.iter().cycle().skip(at % placement.len()).take(factor.min(placement.len())).copied().collect()
            };
            let places = shards.iter().enumerate().map(|(at, shard)| (*shard, of_shard(at)));
            Arc::make_mut(&mut self.layout).apply(LayoutCommand::PlaceNew { places: places.collect() })?;
        }
        self.collections.insert(Arc::new(collection));
        Ok(MetaChange::ShardKeyCreated)
    }

    fn delete_shard_key(&mut self, name: &str, key: ShardKey) -> MetaOutcome {
        let mut collection = Collection::clone(self.custom_sharded(name, &key, true)?);
        if self.take_cold(collection.created_index, &Some(key.clone())).is_some() {
            return Ok(MetaChange::ShardKeyDeleted);
        }
        let Some(shards) = collection.shard_keys.remove(&key) else {
            return Err(ChangeError::ShardKeyNotFound { key });
        };
        collection.shards.retain(|shard| !shards.contains(shard));
        collection.resharding.take_if(|resharding| resharding.key.as_ref() == Some(&key));
        collection.key_factors.remove(&key);
        collection.taken_numbers.retain(|shard, _| !shards.contains(shard));
        self.collections.insert(Arc::new(collection));
        Ok(MetaChange::ShardKeyDeleted)
    }

    fn custom_sharded(&self, name: &str, key: &ShardKey, is_delete: bool) -> Result<&Arc<Collection>, ChangeError> {
        let Some(collection) = self.collection(name) else {
            return Err(ChangeError::CollectionNotFound { name: name.to_owned() });
        };
        match collection.is_custom_sharded() {
            true => Ok(collection),
            false => Err(ChangeError::NoShardKeys { key: key.clone(), is_delete }),
        }
    }

    fn update(&mut self, name: &str, diff: &CollectionConfigDiff) -> MetaOutcome {
        let resolved = self.resolve(name).to_owned();
        let Some(config) = self.collections.config_mut(&resolved) else {
            return Err(ChangeError::CollectionNotFound { name: name.to_owned() });
        };
        let unknown_dense = diff.vectors.keys().find(|name| !config.vectors.by_name.contains_key(*name));
        let unknown_sparse = diff.sparse_vectors.keys().find(|name| config.sparse_vector(name).is_none());
        if let Some(name) = unknown_dense.or(unknown_sparse) {
            return Err(ChangeError::VectorNameUnknown { name: name.clone() });
        }
        config.apply(diff);
        Ok(MetaChange::Updated)
    }

    fn create_vector(&mut self, collection: &str, name: VectorName, vector: NewVector) -> MetaOutcome {
        let config = self.config_mut(collection)?;
        match config.add_vector(&name, vector) {
            Ok(()) => Ok(MetaChange::Updated),
            Err(clash) => Err(ChangeError::VectorExists { name, clash }),
        }
    }

    fn drop_vector(&mut self, collection: &str, name: &str) -> MetaOutcome {
        let config = self.config_mut(collection)?;
        if config.vectors.is_single && config.vectors.by_name.contains_key(name) {
            return Err(ChangeError::VectorIsOnlyOne);
        }
        config.drop_vector(name);
        Ok(MetaChange::Updated)
    }

    fn config_mut(&mut self, name: &str) -> Result<&mut CollectionConfig, ChangeError> {
        let resolved = self.resolve(name).to_owned();
        let missing = || ChangeError::CollectionNotFound { name: name.to_owned() };
        self.collections.config_mut(&resolved).ok_or_else(missing)
    }

    /// Changes those of a copy that is being made, too.
    fn change_fields(&mut self, name: &str, change: impl Fn(&mut BTreeMap<Path, FieldIndexSchema>)) -> MetaOutcome {
        let known = self.collection(name).ok_or_else(|| ChangeError::CollectionNotFound { name: name.to_owned() })?;
        let mut collection = Collection::clone(known);
        change(&mut collection.config.field_indexes);
        if let Some(Resharding { copy: Some(copy), .. }) = &mut collection.resharding {
            change(&mut copy.collection.config.field_indexes);
        }
        self.collections.insert(Arc::new(collection));
        Ok(MetaChange::Updated)
    }

    fn delete(&mut self, name: &str, created_index: Option<u64>) -> MetaChange {
        let meant = self
            .collections
            .get(name)
            .is_some_and(|collection| created_index.is_none_or(|index| collection.created_index == index));
        if meant {
            self.collections.remove(name);
            self.replace_in_aliases(name, None);
        }
        MetaChange::Deleted(meant)
    }

    fn replace(&mut self, from: &str, to: String) -> MetaOutcome {
        if !self.collections.contains(&to) {
            self.check_free(&to)?;
        }
        let Some(mut collection) = self.collections.remove(from) else {
            return Err(ChangeError::CollectionNotFound { name: from.to_owned() });
        };
        Arc::make_mut(&mut collection).name = to;
        self.collections.insert(collection);
        Ok(MetaChange::Replaced)
    }

    fn replace_shard(&mut self, from: &str, to: String, created_index: u64, shard: ShardId) -> MetaOutcome {
        let Some(source) = self.collections.get(from) else {
            return Err(ChangeError::CollectionNotFound { name: from.to_owned() });
        };
        let replaced = self.collections.get(&to).filter(|_| from != to).and_then(|target| {
            // Not during a resharding, which would lose the replaced data.
            let is_stable = |one: &Collection| one.resharding.is_none();
            let place = target.place(shard).filter(|_| is_stable(target) && is_stable(source))?;
            let new = source.shards.iter().copied().find(|new| source.place(*new).as_ref() == Some(&place))?;
            let is_meant = target.created_index == created_index
                && target.config.has_same_vectors(&source.config)
                && target.config.dropped_vectors == source.config.dropped_vectors;
            is_meant.then(|| target.with_replaced(shard, new))
        });
        let Some(target) = replaced else { return Err(ChangeError::CollectionChanged { name: to }) };
        self.delete(from, None);
        self.collections.insert(Arc::new(target));
        Ok(MetaChange::Replaced)
    }

    /// Checks the invariants of the fields. The error describes the first violation.
    #[cfg(test)]
    fn validate(&self) -> Result<(), String> {
        let mut seen = std::collections::BTreeSet::new();
        for collection in self.collections.all() {
            let name = &collection.name;
            let keyed: usize = collection.shard_keys.values().map(Vec::len).sum();
            let wanted = match collection.is_custom_sharded() {
                true => (keyed, keyed),
                false if self.cold_parts(collection).is_some() => (0, 0),
                false => (collection.config.shard_number as usize, 0),
            };
            if (collection.shards.len(), keyed) != wanted {
                return Err(format!("collection {name} is inconsistent: {collection:?}"));
            }
            if let Some(shard) = collection.shards.iter().find(|shard| collection.place(**shard).is_none()) {
                return Err(format!("shard {shard} of {name} has no hash slots"));
            }
            let numbers: std::collections::BTreeSet<u64> =
                collection.shards.iter().map(|shard| collection.shard_number(*shard)).collect();
            let is_stray = |shard: &ShardId| !collection.shards.contains(shard);
            if numbers.len() != collection.shards.len() || collection.taken_numbers.keys().any(is_stray) {
                return Err(format!("the shard numbers of {name} are not unique: {collection:?}"));
            }
            if let Some(one) = &collection.resharding {
                let known = |shard: &ShardId| one.parents.contains(shard) && collection.shards.contains(shard);
                if one.is_over() || !one.parents.iter().chain(&one.ready).chain(&one.handed_off).all(known) {
                    return Err(format!("{one:?} is not a valid resharding of {collection:?}"));
                }
            }
            for shard in &collection.all_shards().collect::<Vec<_>>() {
                if !seen.insert(*shard) || shard.0 >= self.next_shard_id || *shard == crate::META_GROUP {
                    return Err(format!("shard {shard} of {name} has an invalid or duplicate id"));
                }
                if self.collection_of(*shard).is_none_or(|one| one.name != *name) {
                    return Err(format!("shard {shard} of {name} is not found"));
                }
            }
        }
        let reshardings = self.collections.all().filter(|one| one.resharding.is_some());
        if !reshardings.eq(self.resharded()) || self.collections.shard_count() != seen.len() {
            return Err("what is looked up by shard or resharding is outdated".to_owned());
        }
        for (alias, target) in self.aliases() {
            if self.collections.contains(alias) || !self.collections.contains(target) {
                return Err(format!("alias {alias} of {target}"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
#[path = "state_tests.rs"]
mod tests;
