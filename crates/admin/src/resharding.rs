//! Changes the number of shards of a collection, or of one shard key, on request. `control::resharding` carries it out.

use std::time::Instant;

use quiver_cluster::{COLD_DATA_FORMAT, ChangeError, Collection, MetaCommand, ReshardingCommand};
use quiver_control::{self as control, ACTIVE_SHARDS_MAX};
use quiver_engine::SHARDS_PER_COLLECTION_MAX;
use quiver_model::ShardId;
use quiver_model::collection::ShardKey;

use crate::{Admin, EngineError, Error};

/// The wanted number of shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShardCount {
    /// One more.
    Up,
    /// One less.
    Down,
    /// This number.
    To(u32),
}

/// A resharding in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReshardingReport {
    /// The shard key; `None`: the collection has no keys.
    pub key: Option<ShardKey>,
    /// How many shards are replaced.
    pub from: usize,
    /// The numbers of the new shards.
    pub to: Vec<u64>,
    /// The node that should lead the first new shard.
    pub node: Option<u64>,
    /// How many of the old shards have been copied.
    pub copied: usize,
    /// How many of the old shards have been fenced and handed off.
    pub handed_off: usize,
}

impl Admin {
    /// Changes the number of shards of a collection, or of one shard key. Returns when the resharding is committed; it runs in
    /// the background.
    ///
    /// # Errors
    /// Another resharding is in progress; the number is the current one, 0 or too large; the key does not fit the collection.
    pub async fn start_resharding(
        &self,
        collection: &str,
        key: Option<ShardKey>,
        count: ShardCount,
        deadline: Option<Instant>,
    ) -> Result<(), Error> {
        self.run(deadline, "starting a resharding", async {
            // A resharding ends in the background, so the client may have seen its end on another node before this one has.
            self.control.sync_meta().await?;
            let (state, known) = self.latest(collection).await?;
            let is_custom = known.is_custom_sharded();
            if key.is_some() != is_custom {
                return Err(ChangeError::ReshardingKey { is_custom }.into());
            }
            let cold = state.cold_part(&known, &key).map(|part| part.shards.len());
            let shards = match (cold, &key) {
                (Some(count), _) => count,
                (None, None) => known.shards.len(),
                (None, Some(key)) => {
                    known.shard_keys.get(key).ok_or(EngineError::ShardKeyNotFound { key: key.clone() })?.len()
                }
            };
            // Fewer than `SHARDS_PER_COLLECTION_MAX`.
            let now = shards as u32;
            let shard_count = match count {
                ShardCount::Up => now + 1,
                ShardCount::Down => now.saturating_sub(1),
                ShardCount::To(count) => count,
            };
            if shard_count == 0 {
                return Err(Error::NoShardsLeft);
            }
            let others = (known.shards.len() + cold.unwrap_or(0)).saturating_sub(shards);
            let has_cold_format = self.control.state().data_format() >= COLD_DATA_FORMAT;
            let limit = match has_cold_format && shard_count <= SHARDS_PER_COLLECTION_MAX {
                true => ACTIVE_SHARDS_MAX,
                false => SHARDS_PER_COLLECTION_MAX as usize,
            };
            if others.saturating_add(shard_count as usize) > limit {
                let what = format!("more than {limit} shards in one collection");
                return Err(EngineError::Unimplemented { what }.into());
            }
            // The command checks these too, but by then the shards would have been woken.
            if known.resharding.is_some() {
                return Err(ChangeError::ReshardingUnderWay { name: known.name.clone() }.into());
            }
            if shard_count == now {
                return Err(ChangeError::ShardCountUnchanged { count: now }.into());
            }
            self.awake(collection, key.as_ref()).await?;
            let start = ReshardingCommand::Start { collection: collection.to_owned(), key, shard_count };
            let command = MetaCommand::Reshard(start);
            self.control.change_meta(&command).await?;
            Ok(self.control.reconcile_all_nodes().await?)
        })
        .await
    }

    /// Aborts a resharding: the collection keeps its shards.
    pub async fn abort_resharding(&self, collection: &str, deadline: Option<Instant>) -> Result<(), Error> {
        self.run(deadline, "aborting a resharding", async {
            let known = self.engine.collection_now(collection).await?;
            let id = known.resharding.as_ref().ok_or(Error::NoResharding)?.id;
            self.control.change_meta(&MetaCommand::Reshard(ReshardingCommand::Abort { id })).await?;
            Ok(self.control.reconcile_all_nodes().await?)
        })
        .await
    }

    /// Waits for the end of the resharding in progress.
    pub async fn finish_resharding(&self, collection: &str, deadline: Option<Instant>) -> Result<(), Error> {
        self.run(deadline, "waiting for a resharding", async {
            let known = self.engine.collection_now(collection).await?;
            let resharding = known.resharding.as_ref().ok_or(Error::NoResharding)?;
            let now = || self.control.collection_created_at(known.created_index);
            let goes_on = |one: &Collection| one.resharding.as_ref().is_some_and(|other| other.id == resharding.id);
            let mut changes = self.control.state_changes();
            while now().is_some_and(|one| goes_on(&one)) {
                changes.changed().await.map_err(|_| control::Error::stopping())?;
            }
            let is_done = now().is_some_and(|one| resharding.children.iter().all(|child| one.shards.contains(child)));
            self.control.reconcile_all_nodes().await?;
            if is_done { Ok(()) } else { Err(Error::NoResharding) }
        })
        .await
    }

    /// The collection's resharding in progress.
    pub fn resharding(&self, collection: &str) -> Result<Option<ReshardingReport>, Error> {
        let known = self.engine.collection(collection)?;
        let state = self.control.state();
        let node =
            |shards: &[ShardId]| shards.first().and_then(|first| state.layout().replicas(*first).first()).copied();
        Ok(known.resharding.as_ref().map(|one| ReshardingReport {
            key: one.key.clone(),
            from: one.parents.len(),
            to: one.children.iter().map(|child| known.shard_number(*child)).collect(),
            node: node(&one.children),
            copied: one.ready.len(),
            handed_off: one.handed_off.len(),
        }))
    }
}
