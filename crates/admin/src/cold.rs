//! Wakes cold shards on request, and reports on them. The `backup` crate makes them cold.

use std::sync::Arc;
use std::time::Instant;

use quiver_cluster::{ColdTotals, Collection, MetaState};
use quiver_engine::read::LINEARIZABLE;
use quiver_engine::route::CollectionRoute;
use quiver_engine::{Reach, ReadOptions};
use quiver_model::collection::{ShardKey, ShardKeySelector};

use crate::{Admin, EngineError, Error};

impl Admin {
    /// Wakes the shards of these keys, or all shards of a collection, and returns once they serve requests.
    pub async fn wake(&self, name: &str, keys: Option<Vec<ShardKey>>, deadline: Option<Instant>) -> Result<(), Error> {
        let (state, collection) = self.latest(name).await?;
        if let Some(key) = keys.iter().flatten().find(|key| !state.has_shard_key(&collection, key)) {
            return Err(EngineError::ShardKeyNotFound { key: key.clone() }.into());
        }
        let (options, keys) = (ReadOptions { deadline, ..LINEARIZABLE }, &keys.map(ShardKeySelector::Keys));
        let wait = |route: CollectionRoute| async move {
            self.engine.barrier(route.read_by(keys.as_ref())?, options).await.map(drop)
        };
        Ok(self.engine.read_part(name, Reach::of_read(keys), options, wait).await?)
    }

    /// Returns the sums over the cold shards of a collection, if it has any.
    pub fn cold_totals(&self, name: &str) -> Option<ColdTotals> {
        let collection = self.engine.collection(name).ok()?;
        Some(self.control.state().cold_parts(&collection)?.totals().clone())
    }

    /// Returns the latest version of a collection, together with the state that has it.
    pub(crate) async fn latest(&self, name: &str) -> Result<(Arc<MetaState>, Arc<Collection>), Error> {
        let known = self.engine.collection_now(name).await?;
        let state = self.control.state();
        let collection = state.collection(&known.name).filter(|now| now.created_index == known.created_index).cloned();
        Ok((state, collection.ok_or_else(|| EngineError::CollectionNotFound { name: name.to_owned() })?))
    }

    /// Returns the latest version of a collection, after waking the shards of a key or all of them.
    pub(crate) async fn awake(&self, name: &str, key: Option<&ShardKey>) -> Result<Arc<Collection>, Error> {
        let (state, collection) = self.latest(name).await?;
        if state.cold_parts(&collection).is_none() {
            return Ok(collection);
        }
        let selector = key.map(|key| ShardKeySelector::Keys(vec![key.clone()]));
        Ok(self.engine.route_to(name, Reach::of_read(&selector)).await?.collection)
    }
}
