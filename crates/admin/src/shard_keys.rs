//! Shard keys of collections with custom sharding. See docs/protocol.md, "Shard keys".

use std::collections::BTreeSet;
use std::time::Instant;

use quiver_cluster::MetaCommand;
use quiver_engine::{Error, SHARDS_PER_COLLECTION_MAX, with_deadline};
use quiver_model::collection::ShardKey;

use crate::Admin;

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

impl Admin {
    /// Creates a key with empty shards; they can be written to when this returns.
    pub async fn create_shard_key(
        &self,
        collection: &str,
        new: NewShardKey,
        deadline: Option<Instant>,
    ) -> Result<(), Error> {
        let _call = self.engine.control.gate.enter()?;
        let NewShardKey { key, shard_count, replication_factor, mut placement } = new;
        let mut seen = BTreeSet::new();
        placement.retain(|node| seen.insert(*node));
        let what = "creating a shard key";
        // First, as it brings the state up to date.
        let current = with_deadline(deadline, what, self.engine.collection_now(collection)).await?;
        let state = self.engine.control.meta.state();
        let is_known = |node: &u64| state.layout().nodes().contains_key(node);
        let nodes: Vec<u64> = placement.iter().copied().filter(|node| !is_known(node)).collect();
        if !nodes.is_empty() {
            return Err(Error::UnknownNodes { key, nodes });
        }
        let wanted = shard_count.unwrap_or(current.config.shard_number) as usize;
        if current.shards.len().saturating_add(wanted) > SHARDS_PER_COLLECTION_MAX as usize {
            let what = format!("more than {SHARDS_PER_COLLECTION_MAX} shards in one collection");
            return Err(Error::Unimplemented { what });
        }
        let command = MetaCommand::CreateShardKey {
            collection: collection.to_owned(),
            key,
            shard_count,
            replication_factor,
            placement,
        };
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
        let _call = self.engine.control.gate.enter()?;
        let command = MetaCommand::DeleteShardKey { collection: collection.to_owned(), key };
        self.change_shard_keys("deleting a shard key", command, deadline).await
    }

    /// Sorted; empty without custom sharding.
    pub async fn shard_keys(&self, collection: &str) -> Result<Vec<ShardKey>, Error> {
        Ok(self.engine.collection_now(collection).await?.shard_keys.keys().cloned().collect())
    }

    async fn change_shard_keys(
        &self,
        what: &'static str,
        command: MetaCommand,
        deadline: Option<Instant>,
    ) -> Result<(), Error> {
        with_deadline(deadline, what, async {
            self.engine.control.change_meta(&command).await?;
            Ok(self.engine.control.reconcile_all_nodes().await?)
        })
        .await
    }
}
