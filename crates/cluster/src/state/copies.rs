//! Copies of collections: how they begin, and what may change meanwhile. They go on and end as a resharding does.

use std::collections::BTreeMap;
use std::sync::Arc;

use quiver_model::CollectionConfig;
use quiver_model::datetime::Timestamp;

use super::MetaState;
use crate::collection::Collection;
use crate::command::{ChangeError, MetaChange, MetaCommand, MetaOutcome};
use crate::resharding::{CopyTarget, Resharding};

impl MetaState {
    /// The collection that is being copied to a new one of this name.
    pub fn source_of_copy(&self, name: &str) -> Option<&Arc<Collection>> {
        self.resharded().find(|one| one.copy().is_some_and(|copy| !copy.is_in_place && copy.collection.name == name))
    }

    pub(super) fn start_copy(
        &mut self,
        (from, to): (&str, &str),
        mut config: CollectionConfig,
        index: u64,
        created_at: Timestamp,
    ) -> MetaOutcome {
        let source = self.collection(from).ok_or_else(|| ChangeError::CollectionNotFound { name: from.to_owned() })?;
        let mut source = Collection::clone(source);
        let is_in_place = self.resolve(to) == source.name;
        if !is_in_place {
            self.check_free(to)?;
        }
        match &source.resharding {
            Some(Resharding { copy: Some(_), .. }) => return Err(ChangeError::CopyUnderWay { name: source.name }),
            Some(_) => return Err(ChangeError::ReshardingUnderWay { name: source.name }),
            None => {}
        }
        if let Some(why) = config.misfit_for(&source.config) {
            return Err(ChangeError::CopyMisfit { why });
        }
        if self.cold_parts(&source).is_some() {
            return Err(ChangeError::CollectionChanged { name: source.name });
        }
        source.shards.iter().for_each(|shard| self.abort_offload_of(*shard));
        config.field_indexes.clone_from(&source.config.field_indexes);
        config.dropped_vectors.clone_from(&source.config.dropped_vectors);
        config.expiry = config.expiry.and_then(|expiry| expiry.replacing(source.config.expiry.as_ref()));
        let mut target = self.new_collection(to, config, index, created_at);
        let keeps_counts = target.config.shard_number == source.config.shard_number;
        for (key, shards) in &source.shard_keys {
            // At most `SHARDS_PER_COLLECTION_MAX`.
            let shards = self.new_shards(if keeps_counts { shards.len() as u32 } else { target.config.shard_number });
            target.shards.extend(&shards);
            target.shard_keys.insert(key.clone(), shards);
        }
        let keeps_factors = target.config.replication_factor == source.config.replication_factor;
        target.key_factors = if keeps_factors { source.key_factors.clone() } else { BTreeMap::new() };
        let resharding = Resharding::new(index, None, source.shards.clone(), target.shards.clone());
        let copy = Some(CopyTarget { collection: Box::new(target), is_in_place });
        source.resharding = Some(Resharding { copy, ..resharding });
        // With custom sharding there may be nothing to copy.
        self.put_resharded(source)?;
        Ok(MetaChange::ReshardingStarted(index))
    }

    /// Refuses a change of a collection that is being copied, unless it reaches the copy, too.
    pub(super) fn check_not_copied(&self, command: &MetaCommand) -> Result<(), ChangeError> {
        let name = match command {
            MetaCommand::UpdateCollection { name, .. }
            | MetaCommand::CreateShardKey { collection: name, .. }
            | MetaCommand::DeleteShardKey { collection: name, .. }
            | MetaCommand::CreateVector { collection: name, .. }
            | MetaCommand::DropVector { collection: name, .. } => name,
            _ => return Ok(()),
        };
        match self.collection(name).filter(|one| one.copy().is_some()) {
            Some(source) => Err(ChangeError::CopyUnderWay { name: source.name.clone() }),
            None => Ok(()),
        }
    }
}
