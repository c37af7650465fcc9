//! Which shards a request needs. Only those get a route, and only those are woken if they are cold.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::try_join_all;
use quiver_cluster::{ColdTotals, Collection, MetaState, PartKey};
use quiver_control::{NotRunning, ShardRoute};
use quiver_model::ShardId;
use quiver_model::collection::{ShardKey, ShardKeySelector};

use crate::{Engine, Error, SHARDS_PER_COLLECTION_MAX, Violation};

/// The number of shards that one request may wake.
const WOKEN_SHARDS_MAX: u64 = SHARDS_PER_COLLECTION_MAX as u64;

/// The name of that limit in a [`Violation::Above`].
pub const WOKEN_SHARDS: &str = "cold shards to wake";

/// The shards of a collection that a request needs.
#[derive(Clone, Copy, Debug)]
pub enum Reach<'a> {
    /// All shards.
    All,
    /// The shards of these keys, or all shards if the collection has no custom sharding. Keys that do not exist are left out.
    Keys(&'a [Option<ShardKeySelector>]),
    /// The shards that are active. Nothing is woken, and the request does not keep them from becoming cold.
    Active,
}

impl<'a> Reach<'a> {
    /// Returns the reach of a read, which needs all shards if it names no key.
    pub fn of_read(selector: &'a Option<ShardKeySelector>) -> Reach<'a> {
        if selector.is_some() { Reach::Keys(std::slice::from_ref(selector)) } else { Reach::All }
    }

    /// Returns the keys that it selects in a collection, or `None` if it selects no particular ones.
    pub fn keys(self, state: &MetaState, collection: &Collection) -> Option<BTreeSet<&'a ShardKey>> {
        let Reach::Keys(selectors) = self else { return None };
        let named = |selector: &'a ShardKeySelector| match selector {
            ShardKeySelector::Keys(keys) => keys.as_slice(),
            ShardKeySelector::WithFallback { target, fallback } => {
                std::slice::from_ref(if state.has_shard_key(collection, target) { target } else { fallback })
            }
        };
        collection.is_custom_sharded().then(|| selectors.iter().flatten().flat_map(named).collect())
    }

    /// Returns the cold parts that it needs. It fails if they have too many shards.
    fn cold_parts(self, state: &MetaState, collection: &Collection) -> Result<Vec<PartKey>, Error> {
        let Some(cold) = state.cold_parts(collection).filter(|_| !matches!(self, Reach::Active)) else {
            return Ok(Vec::new());
        };
        let check = |value: u64| match value > WOKEN_SHARDS_MAX {
            true => Err(Error::Strict(Violation::Above { name: WOKEN_SHARDS, value, limit: WOKEN_SHARDS_MAX })),
            false => Ok(()),
        };
        let Some(keys) = self.keys(state, collection) else {
            return check(cold.totals().shards).map(|()| cold.iter().map(|(key, _)| key.clone()).collect());
        };
        let parts = keys.into_iter().map(|key| Some(key.clone()));
        let (keys, counts): (Vec<PartKey>, Vec<u64>) =
            parts.filter_map(|key| cold.get(&key).map(|part| (key, part.shards.len() as u64))).unzip();
        check(counts.iter().sum()).map(|()| keys)
    }

    /// Returns the active shards that it needs, in the order of the collection.
    fn shards(self, state: &MetaState, collection: &Collection) -> Option<Vec<ShardId>> {
        let of_keys = self.keys(state, collection)?.into_iter().filter_map(|key| collection.shard_keys.get(key));
        let mut lists: Vec<&Vec<ShardId>> = of_keys.collect();
        lists.sort_by_key(|shards| shards.first().map(|first| collection.shard_number(*first)));
        Some(lists.into_iter().flatten().copied().collect())
    }
}

/// The outcome of looking for the shards of a request.
pub(crate) enum Found {
    /// The routes, and the sums over the shards that [`Reach::Active`] has left out.
    Shards(Arc<[ShardRoute]>, Option<Arc<ColdTotals>>),
    /// These parts have to be woken first.
    Cold(Vec<PartKey>),
    NotRunning(NotRunning),
}

impl Engine {
    /// Returns the routes to the shards that a request needs, if all of them can be used at once.
    pub(crate) fn find_shards(
        &self,
        state: &MetaState,
        collection: &Collection,
        reach: Reach<'_>,
    ) -> Result<Found, Error> {
        let cold = reach.cold_parts(state, collection)?;
        if !cold.is_empty() {
            return Ok(Found::Cold(cold));
        }
        let selected = reach.shards(state, collection);
        let ids = selected.as_ref().unwrap_or(&collection.shards);
        let routes: Result<Arc<[ShardRoute]>, _> =
            ids.iter().map(|id| self.control.shard_route(collection, *id)).collect();
        Ok(routes.map_or_else(Found::NotRunning, |routes| {
            routes.iter().filter_map(ShardRoute::local).for_each(|running| running.note_request());
            Found::Shards(routes, None)
        }))
    }

    /// Like [`Engine::find_shards`], for [`Reach::Active`]. A shard whose image is still being loaded counts as cold.
    pub(crate) async fn find_active_shards(&self, state: &MetaState, collection: &Collection) -> Found {
        let mut cold = state.cold_parts(collection).map(|parts| parts.totals().clone());
        let mut routes = Vec::with_capacity(collection.shards.len());
        for id in &collection.shards {
            let route = match self.control.shard_route(collection, *id) {
                Err(NotRunning::Waking) if !self.control.is_founded(*id).await => {
                    cold.get_or_insert_default().add(state.origin(*id));
                    continue;
                }
                Err(NotRunning::Waking) => self.control.shard_route(collection, *id),
                route => route,
            };
            match route {
                Ok(route) => routes.push(route),
                Err(reason) => return Found::NotRunning(reason),
            }
        }
        Found::Shards(routes.into(), cold.map(Arc::new))
    }

    /// Waits until the shards that a request needs have loaded their images.
    pub(crate) async fn wait_until_founded(
        &self,
        state: &MetaState,
        collection: &Collection,
        reach: Reach<'_>,
    ) -> Result<(), Error> {
        let ids = reach.shards(state, collection).unwrap_or_else(|| collection.shards.clone());
        let is_waking = |id: &ShardId| matches!(self.control.shard_route(collection, *id), Err(NotRunning::Waking));
        let waits: Vec<_> = ids.into_iter().filter(is_waking).map(|id| self.control.wait_until_founded(id)).collect();
        Ok(try_join_all(waits).await.map(drop)?)
    }
}
