//! Shard keys of collections with custom sharding. See docs/protocol.md, "Shard keys".

use std::collections::BTreeSet;
use std::time::Instant;

use quiver_cluster::{ColdCommand, MetaCommand};
use quiver_engine::checks::SHARD_KEYS_MAX;
use quiver_engine::{SHARDS_PER_COLLECTION_MAX, with_deadline};
use quiver_model::collection::ShardKey;

use crate::{Admin, EngineError, Error};

/// A shard key to be created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewShardKey {
    /// Its name.
    pub key: ShardKey,
    /// At least 1; absent: the collection's `shard_number`.
    pub shard_count: Option<u32>,
    /// Replicas of each of its shards; absent: the collection's factor.
    pub replication_factor: Option<u32>,
    /// Nodes for the first placement of the shards, without repetition; empty: any.
    pub placement: Vec<u64>,
}

/// A shard key and its shards.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShardKeyReport {
    /// Its name.
    pub key: ShardKey,
    /// The number of its shards.
    pub shard_count: usize,
    /// Its own replication factor, if it has one.
    pub replication_factor: Option<u32>,
    /// If it is cold, the number of points in its images, including expired ones.
    pub cold_point_count: Option<u64>,
}

impl Admin {
    /// Creates a key with empty shards; they can be written to when this returns.
    /// With `is_cold`, a key without a placement is cold until its first use.
    pub async fn create_shard_key(
        &self,
        collection: &str,
        new: NewShardKey,
        is_cold: bool,
        deadline: Option<Instant>,
    ) -> Result<(), Error> {
        let _call = self.control.begin_request()?;
        let NewShardKey { key, shard_count, replication_factor, mut placement } = new;
        let mut seen = BTreeSet::new();
        placement.retain(|node| seen.insert(*node));
        let what = "creating a shard key";
        // First, as it brings the state up to date.
        let current = with_deadline(deadline, what, self.engine.collection_now(collection)).await?;
        let state = self.control.state();
        let is_known = |node: &u64| state.layout().nodes().contains_key(node);
        let nodes: Vec<u64> = placement.iter().copied().filter(|node| !is_known(node)).collect();
        if !nodes.is_empty() {
            return Err(Error::UnknownNodes { key, nodes });
        }
        let wanted = shard_count.unwrap_or(current.config.shard_number) as usize;
        if wanted > SHARDS_PER_COLLECTION_MAX as usize {
            let what = format!("more than {SHARDS_PER_COLLECTION_MAX} shards in one shard key");
            return Err(EngineError::Unimplemented { what }.into());
        }
        let cold = state.cold_parts(&current);
        if current.shard_keys.len() + cold.map_or(0, |cold| cold.iter().len()) >= SHARD_KEYS_MAX {
            let what = format!("more than {SHARD_KEYS_MAX} shard keys in one collection");
            return Err(EngineError::Unimplemented { what }.into());
        }
        let command = MetaCommand::CreateShardKey {
            collection: collection.to_owned(),
            key: key.clone(),
            shard_count,
            replication_factor,
            placement: placement.clone(),
        };
        // The keys of a large collection cost nothing until they are used.
        let count = current.shards.len() + cold.map_or(0, |cold| cold.totals().shards as usize);
        if (is_cold && placement.is_empty()) || count + wanted > SHARDS_PER_COLLECTION_MAX as usize {
            if !placement.is_empty() {
                let what = format!("`placement` in a collection with more than {SHARDS_PER_COLLECTION_MAX} shards");
                return Err(EngineError::Unimplemented { what }.into());
            }
            let create =
                ColdCommand::CreateKey { collection: collection.to_owned(), key, shard_count, replication_factor };
            let created = async {
                self.control.change_cold(&create).await?;
                self.control.wait_for_other_nodes().await;
                Ok(())
            };
            return with_deadline(deadline, what, created).await;
        }
        self.change_shard_keys(what, command, deadline).await?;
        self.engine.warn_of_too_few_nodes(replication_factor.unwrap_or(1));
        Ok(())
    }

    /// Deletes a key with all points of its shards; their data is gone when this returns.
    pub async fn delete_shard_key(
        &self,
        collection: &str,
        key: ShardKey,
        deadline: Option<Instant>,
    ) -> Result<(), Error> {
        let _call = self.control.begin_request()?;
        let command = MetaCommand::DeleteShardKey { collection: collection.to_owned(), key };
        self.change_shard_keys("deleting a shard key", command, deadline).await
    }

    /// Sorted; empty without custom sharding.
    pub async fn shard_keys(&self, collection: &str) -> Result<Vec<ShardKey>, Error> {
        Ok(self.shard_key_reports(collection).await?.into_iter().map(|report| report.key).collect())
    }

    /// Describes each shard key, in the order of [`Admin::shard_keys`]. It wakes nothing.
    pub async fn shard_key_reports(&self, collection: &str) -> Result<Vec<ShardKeyReport>, Error> {
        let (state, collection) = self.latest(collection).await?;
        let active = collection.shard_keys.iter().map(|(key, shards)| ShardKeyReport {
            key: key.clone(),
            shard_count: shards.len(),
            replication_factor: collection.key_factors.get(key).copied(),
            cold_point_count: None,
        });
        let cold = state.cold_parts(&collection).into_iter().flat_map(|cold| cold.iter()).filter_map(|(key, part)| {
            Some(ShardKeyReport {
                key: key.clone()?,
                shard_count: part.shards.len(),
                replication_factor: part.replication_factor,
                cold_point_count: Some(part.images().map(|image| image.counts.points).sum()),
            })
        });
        let mut keys: Vec<ShardKeyReport> = active.chain(cold).collect();
        keys.sort_by(|a, b| a.key.cmp(&b.key));
        Ok(keys)
    }

    async fn change_shard_keys(
        &self,
        what: &'static str,
        command: MetaCommand,
        deadline: Option<Instant>,
    ) -> Result<(), Error> {
        with_deadline(deadline, what, async {
            self.control.change_meta(&command).await?;
            Ok(self.control.reconcile_all_nodes().await?)
        })
        .await
    }
}
