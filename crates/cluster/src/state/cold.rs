//! How shards become cold, wake, and are forked.
//!
//! Once the state has stopped referring to an image, it never refers to it again. Cleaning relies on that.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quiver_model::ShardId;
use quiver_model::collection::{CollectionConfig, ShardKey};
use quiver_model::datetime::Timestamp;

use super::MetaState;
use crate::cold::{
    ArchiveDirectory, ColdCommand, ColdPart, ColdParts, ColdShard, Image, ImageName, Offload, Origin, PartKey, Woken,
    fork_misfit,
};
use crate::command::{ChangeError, MetaChange, MetaOutcome};
use crate::layout::LayoutCommand;
use crate::{Collection, NodeId, Placement};

pub(super) fn changed(collection: &Collection) -> ChangeError {
    ChangeError::CollectionChanged { name: collection.name.clone() }
}

impl MetaState {
    /// Returns the cold parts of a collection of this state, if it has any.
    pub fn cold_parts(&self, collection: &Collection) -> Option<&ColdParts> {
        self.cold.collections.get(&collection.created_index)
    }

    /// Returns a part if it is cold.
    pub fn cold_part(&self, collection: &Collection, key: &PartKey) -> Option<&ColdPart> {
        self.cold_parts(collection)?.get(key)
    }

    /// Returns whether a shard key exists, active or cold.
    pub fn has_shard_key(&self, collection: &Collection, key: &ShardKey) -> bool {
        collection.shard_keys.contains_key(key) || self.cold_part(collection, &Some(key.clone())).is_some()
    }

    /// Returns the part that has the cold shard with this number. It looks at all cold parts of the collection.
    pub fn cold_part_numbered(&self, collection: &Collection, number: u64) -> Option<&PartKey> {
        let has_it = |(_, part): &(_, &ColdPart)| part.shards.iter().any(|shard| shard.number == number);
        self.cold_parts(collection)?.iter().find(has_it).map(|(key, _)| key)
    }

    /// Returns the record of an active shard that was cold before.
    pub fn woken(&self, shard: ShardId) -> Option<&Woken> {
        self.cold.woken.get(&shard)
    }

    /// Returns the image from which a shard's group is founded.
    pub fn origin(&self, shard: ShardId) -> Option<&Image> {
        self.woken(shard)?.image()
    }

    /// Returns what a shard contained when it woke, unless that was before `first_new` became the next ID. The inner `None` stands for
    /// an empty shard.
    pub fn origin_since(&self, shard: ShardId, first_new: ShardId) -> Option<Option<&Image>> {
        match &self.woken(shard).filter(|_| shard >= first_new)?.origin {
            Origin::Empty => Some(None),
            Origin::Image(image) => Some(Some(image)),
            Origin::Released => None,
        }
    }

    /// Returns the images of an active shard, the newest first.
    pub fn images_of(&self, shard: ShardId) -> impl Iterator<Item = &Image> {
        self.cold.forked.get(&shard).into_iter().chain(self.origin(shard))
    }

    /// Returns all images that a collection refers to, each with its part.
    pub fn images_in<'a>(&'a self, collection: &'a Collection) -> impl Iterator<Item = (PartKey, &'a Image)> {
        let cold = self.cold_parts(collection).into_iter().flat_map(ColdParts::iter);
        let cold = cold.flat_map(|(key, part)| part.images().map(|image| (key.clone(), image)));
        cold.chain(collection.parts().flat_map(move |(key, shards)| {
            shards.iter().flat_map(|shard| self.images_of(*shard)).map(move |image| (key.clone(), image))
        }))
    }

    /// Returns the names of all images that the state refers to.
    pub fn image_names(&self) -> BTreeSet<ImageName> {
        self.collections().flat_map(|collection| self.images_in(collection)).map(|(_, image)| image.name).collect()
    }

    /// Returns the attempts to make parts cold, by their IDs.
    pub fn offloads(&self) -> impl Iterator<Item = (u64, &Offload)> {
        self.cold.offloads.iter().map(|(id, offload)| (*id, offload))
    }

    /// Returns the ID of the attempt that concerns a shard.
    pub fn offload_of(&self, shard: ShardId) -> Option<u64> {
        self.offloads().find(|(_, offload)| offload.shards.contains(&shard)).map(|(id, _)| id)
    }

    /// Returns the earliest time that the name of a new image may have.
    pub fn retired_before(&self) -> Timestamp {
        Timestamp(self.cold.retired_before)
    }

    /// Returns the ID that the next shard will get.
    pub fn next_shard(&self) -> ShardId {
        ShardId(self.next_shard_id)
    }

    /// Returns the directories that the cluster has begun in the archive, the oldest first.
    pub fn archive_directories(&self) -> &[ArchiveDirectory] {
        &self.directories
    }

    /// Applies the command of log entry `index`.
    pub fn apply_cold(&mut self, index: u64, command: ColdCommand) -> MetaOutcome {
        self.raise_data_format(command.needed_data_format().0);
        // A refused command must leave nothing behind.
        let mut next = self.clone();
        match command {
            ColdCommand::CreateKey { collection, key, shard_count, replication_factor } => {
                next.create_cold_key(&collection, key, shard_count, replication_factor)
            }
            ColdCommand::BeginOffload { collection, key, node } => next.begin_offload(index, &collection, key, node),
            ColdCommand::FinishOffload { id, images } => next.finish_offload(id, images),
            ColdCommand::AbortOffload { id } => next.take_offload(id).map(drop),
            ColdCommand::Wake { collection, parts } => next.wake(&collection, parts),
            ColdCommand::Fork { from, to, config, created_at, first_new, images } => {
                let fork = next.cold_collection(to.as_str(), config, index, created_at);
                next.fork(&from, fork, first_new, images)
            }
            ColdCommand::Restore { name, config, created_at, parts, replaces } => {
                let restored = next.cold_collection(&name, config, index, created_at);
                next.restore(restored, parts, replaces)
            }
            ColdCommand::Retire { before, released } => {
                next.retire(before, &released);
                Ok(())
            }
            ColdCommand::BeginDirectory(directory) => {
                if next.directories.last().is_none_or(|last| last.name == directory.parent) {
                    next.directories.push(directory);
                }
                Ok(())
            }
            ColdCommand::RestoreKeys { name, created_index, config, parts, replaces } => {
                next.restore_keys(index, (&name, created_index), &config, parts, replaces)
            }
            ColdCommand::Refound { shard, image, nodes } => next.refound(shard, image, nodes),
        }?;
        *self = next;
        Ok(MetaChange::Updated)
    }
}

impl MetaState {
    pub(super) fn known(&self, name: &str) -> Result<Arc<Collection>, ChangeError> {
        self.collections.get(name).cloned().ok_or_else(|| ChangeError::CollectionNotFound { name: name.to_owned() })
    }

    fn put_cold(&mut self, collection: &Collection, key: PartKey, part: ColdPart) {
        self.cold.collections.entry(collection.created_index).or_default().insert(key, part);
    }

    pub(super) fn take_cold(&mut self, created_index: u64, key: &PartKey) -> Option<ColdPart> {
        let parts = self.cold.collections.get_mut(&created_index)?;
        let part = parts.remove(key);
        if parts.totals().shards == 0 {
            self.cold.collections.remove(&created_index);
        }
        part
    }

    /// Drops all records of a shard that has left its collection.
    pub(super) fn forget_shard(&mut self, shard: ShardId) {
        Arc::make_mut(&mut self.layout).remove_shards([shard].iter());
        self.cold.woken.remove(&shard);
        self.cold.forked.remove(&shard);
        self.abort_offload_of(shard);
    }

    /// A resharding calls this too, because it uses the same fence.
    pub(super) fn abort_offload_of(&mut self, shard: ShardId) {
        if let Some(id) = self.offload_of(shard) {
            self.cold.offloads.remove(&id);
        }
    }

    /// Returns a shard with a number and a range of versions that the collection has never had.
    fn new_cold_shard(&mut self, collection: &Collection, image: Option<Image>) -> ColdShard {
        let id = self.next_shard();
        self.next_shard_id += 1;
        ColdShard { number: collection.shard_number(id), index_base: collection.index_base(id, true), image }
    }

    /// Returns the record that an active shard has once it is cold.
    fn as_cold(&self, collection: &Collection, shard: ShardId, image: Option<Image>) -> ColdShard {
        let index_base = self.woken(shard).map_or_else(|| collection.index_base(shard, true), |woken| woken.index_base);
        ColdShard { number: collection.shard_number(shard), index_base, image }
    }

    /// Returns whether cleaning cannot have deleted an image of this shard.
    pub(super) fn accepts(&self, shard: ShardId, image: &Image) -> bool {
        image.name.at >= self.retired_before() || self.images_of(shard).any(|known| known.name == image.name)
    }

    fn create_cold_key(
        &mut self,
        name: &str,
        key: ShardKey,
        shard_count: Option<u32>,
        replication_factor: Option<u32>,
    ) -> Result<(), ChangeError> {
        let collection = Arc::clone(self.custom_sharded(name, &key, false)?);
        if collection.copy().is_some() {
            return Err(ChangeError::CopyUnderWay { name: collection.name.clone() });
        }
        if self.has_shard_key(&collection, &key) {
            return Err(ChangeError::ShardKeyExists { key });
        }
        let count = shard_count.unwrap_or(collection.config.shard_number);
        let shards = (0..count).map(|_| self.new_cold_shard(&collection, None)).collect();
        let replication_factor = replication_factor.filter(|factor| *factor != collection.config.replication_factor);
        self.put_cold(&collection, Some(key), ColdPart { shards, replication_factor });
        Ok(())
    }

    fn begin_offload(&mut self, id: u64, name: &str, key: PartKey, node: NodeId) -> Result<(), ChangeError> {
        let collection = self.known(name)?;
        let shards = collection.part(&key).ok_or_else(|| changed(&collection))?.to_vec();
        if collection.copy().is_some() {
            return Err(ChangeError::CopyUnderWay { name: collection.name.clone() });
        }
        if collection.resharding.as_ref().is_some_and(|resharding| resharding.key == key) {
            return Err(ChangeError::ReshardingUnderWay { name: collection.name.clone() });
        }
        if shards.iter().any(|shard| self.offload_of(*shard).is_some()) {
            return Err(changed(&collection));
        }
        self.cold.offloads.insert(id, Offload { key, shards, node });
        Ok(())
    }

    fn take_offload(&mut self, id: u64) -> Result<Offload, ChangeError> {
        self.cold.offloads.remove(&id).ok_or(ChangeError::ReshardingChanged { id })
    }

    fn finish_offload(&mut self, id: u64, images: Vec<Image>) -> Result<(), ChangeError> {
        let Offload { key, shards, .. } = self.take_offload(id)?;
        let collection = shards.first().and_then(|shard| self.collection_of(*shard));
        let mut collection = Collection::clone(collection.ok_or(ChangeError::ReshardingChanged { id })?);
        let is_usable = |(shard, image): (&ShardId, &Image)| self.accepts(*shard, image);
        if images.len() != shards.len() || !shards.iter().zip(&images).all(is_usable) {
            return Err(changed(&collection));
        }
        let cold = shards.iter().zip(images).map(|(shard, image)| self.as_cold(&collection, *shard, Some(image)));
        let cold = cold.collect();
        let replication_factor = key.as_ref().and_then(|key| {
            collection.shard_keys.remove(key);
            collection.key_factors.remove(key)
        });
        collection.shards.retain(|shard| !shards.contains(shard));
        for shard in shards {
            collection.taken_numbers.remove(&shard);
            self.forget_shard(shard);
        }
        self.put_cold(&collection, key, ColdPart { shards: cold, replication_factor });
        self.collections.insert(Arc::new(collection));
        Ok(())
    }

    fn wake(&mut self, name: &str, parts: Vec<(PartKey, Vec<Vec<NodeId>>)>) -> Result<(), ChangeError> {
        let (known, first_new) = (self.known(name)?, self.next_shard());
        let (mut collection, mut places) = (Collection::clone(&known), Placement::new());
        for (key, nodes) in parts {
            let Some(part) = self.take_cold(collection.created_index, &key) else { continue };
            let shards = self.new_shards(part.shards.len() as u32);
            places.extend(shards.iter().copied().zip(nodes));
            for (shard, ColdShard { number, index_base, image }) in shards.iter().zip(part.shards) {
                collection.taken_numbers.insert(*shard, number);
                self.cold
                    .woken
                    .insert(*shard, Woken { index_base, origin: image.map_or(Origin::Empty, Origin::Image) });
            }
            collection.shards.extend(&shards);
            if let Some(key) = key {
                collection.key_factors.extend(part.replication_factor.map(|factor| (key.clone(), factor)));
                collection.shard_keys.insert(key, shards);
            }
        }
        if self.next_shard() == first_new {
            return Ok(());
        }
        if collection.is_custom_sharded() {
            // Ties between the points of several keys are broken in this order, so it must not depend on when they woke.
            let mut shards = std::mem::take(&mut collection.shards);
            shards.sort_by_cached_key(|shard| collection.shard_number(*shard));
            collection.shards = shards;
        }
        self.collections.insert(Arc::new(collection));
        Arc::make_mut(&mut self.layout).apply(LayoutCommand::PlaceNew { places })
    }

    /// Returns a collection without active shards.
    fn cold_collection(&mut self, name: &str, config: CollectionConfig, index: u64, at: Timestamp) -> Collection {
        let collection = self.new_collection(name, config, index, at);
        self.next_shard_id = collection.first_shard.0;
        Collection { shards: Vec::new(), ..collection }
    }

    fn fork(
        &mut self,
        from: &str,
        mut fork: Collection,
        first_new: ShardId,
        images: BTreeMap<ShardId, Image>,
    ) -> Result<(), ChangeError> {
        let source = self.known(from)?;
        self.check_free(&fork.name)?;
        if let Some(why) = fork_misfit(&fork.config, &source.config) {
            return Err(ChangeError::CopyMisfit { why });
        }
        fork.config.field_indexes.clone_from(&source.config.field_indexes);
        fork.config.dropped_vectors.clone_from(&source.config.dropped_vectors);
        fork.config.expiry.clone_from(&source.config.expiry);
        // The shards keep their numbers, which later shards must not repeat.
        fork.first_shard = source.first_shard;
        if let Some(parts) = self.cold_parts(&source).cloned() {
            self.cold.collections.insert(fork.created_index, parts);
        }
        for (key, active) in source.parts() {
            let mut shards = Vec::new();
            for shard in active {
                let image = match images.get(shard) {
                    Some(image) if self.accepts(*shard, image) => {
                        self.cold.forked.insert(*shard, image.clone());
                        Some(image.clone())
                    }
                    _ => self.origin_since(*shard, first_new).ok_or_else(|| changed(&source))?.cloned(),
                };
                shards.push(self.as_cold(&source, *shard, image));
            }
            let replication_factor = key.as_ref().and_then(|key| source.key_factors.get(key)).copied();
            self.put_cold(&fork, key, ColdPart { shards, replication_factor });
        }
        self.collections.insert(Arc::new(fork));
        Ok(())
    }

    fn restore(
        &mut self,
        collection: Collection,
        parts: Vec<(PartKey, ColdPart)>,
        replaces: bool,
    ) -> Result<(), ChangeError> {
        match self.collections.get(&collection.name).cloned().filter(|_| replaces) {
            Some(old) => {
                old.all_shards().for_each(|shard| self.forget_shard(shard));
                self.cold.collections.remove(&old.created_index);
            }
            None => self.check_free(&collection.name)?,
        }
        self.put_restored(&collection, parts)?;
        self.collections.insert(Arc::new(collection));
        Ok(())
    }

    pub(super) fn put_restored(
        &mut self,
        collection: &Collection,
        parts: Vec<(PartKey, ColdPart)>,
    ) -> Result<(), ChangeError> {
        for (key, ColdPart { shards, replication_factor }) in parts {
            if shards.iter().flat_map(|shard| &shard.image).any(|image| image.name.at < self.retired_before()) {
                return Err(changed(collection));
            }
            let shards = shards.into_iter().map(|shard| self.new_cold_shard(collection, shard.image)).collect();
            self.put_cold(collection, key, ColdPart { shards, replication_factor });
        }
        Ok(())
    }

    fn retire(&mut self, before: Timestamp, released: &[(ShardId, ImageName)]) {
        self.cold.retired_before = self.cold.retired_before.max(before.0);
        for (shard, name) in released {
            if self.cold.forked.get(shard).is_some_and(|image| image.name == *name) {
                self.cold.forked.remove(shard);
            }
            let has_it = |woken: &&mut Woken| woken.image().is_some_and(|image| image.name == *name);
            if let Some(woken) = self.cold.woken.get_mut(shard).filter(has_it) {
                woken.origin = Origin::Released;
                // A founder that has never started gets its state from the leader.
                Arc::make_mut(&mut self.layout).end_founding(*shard);
            }
        }
    }
}

#[cfg(test)]
#[path = "cold_tests.rs"]
mod tests;
