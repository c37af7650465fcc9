//! Read barriers. A read sees every write that was acknowledged before it began, even if its shard is being replaced.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::future::{TryFutureExt, try_join_all};
use quiver_cluster::Collection;
use quiver_control::{RunningShard, ShardRoute};
use quiver_model::ShardId;
use quiver_raft::ProposeError;
use quiver_runtime::timing::LOCAL_WAIT_MAX;

use crate::error_conversions::from_group;
use crate::route::CollectionRoute;
use crate::{Consistency, Engine, Error, ReadOptions, with_deadline};

/// When the barrier of a shard on other nodes is passed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Remote {
    Now,
    WithFirstRead,
}

impl Engine {
    /// A read barrier: waits until the shards have applied every write acknowledged before this call. Lagging replicas of this
    /// node are replaced in the route by those of other nodes.
    pub async fn barrier(&self, route: CollectionRoute, options: ReadOptions) -> Result<CollectionRoute, Error> {
        self.pass_barrier(route, options, Remote::Now).await
    }

    /// Like [`Engine::barrier`], but a shard on other nodes passes its barrier as part of its first read, which saves a round trip.
    /// The route must then be read only through `Engine::gather`.
    pub(crate) async fn lazy_barrier(
        &self,
        route: CollectionRoute,
        options: ReadOptions,
    ) -> Result<CollectionRoute, Error> {
        self.pass_barrier(route, options, Remote::WithFirstRead).await
    }

    async fn pass_barrier(
        &self,
        mut route: CollectionRoute,
        options: ReadOptions,
        remote: Remote,
    ) -> Result<CollectionRoute, Error> {
        if options.consistency == Consistency::Any {
            route.context.trace.note_applied_indexes(&route);
            return Ok(route);
        }
        let passed = route.shards.iter().map(|shard_route| {
            let collection = route.collection_of(shard_route.id());
            self.barrier_or_redirect(collection, shard_route, remote).map_err(|error| from_group(error, collection))
        });
        let passed = with_deadline(options.deadline, "waiting for earlier writes", try_join_all(passed));
        let passed = passed.await?;
        if passed.iter().any(Option::is_some) {
            let chosen = route
                .shards
                .iter()
                .zip(passed)
                .map(|(shard_route, other)| other.unwrap_or_else(|| shard_route.clone()));
            route.shards = chosen.collect();
        }
        self.check_not_replaced(route.local()).await?;
        route.context.trace.note_applied_indexes(&route);
        Ok(route)
    }

    /// As [`ShardRoute::barrier`]. `Some`: a route to other nodes, as this node's replica lags behind.
    async fn barrier_or_redirect(
        &self,
        collection: &Collection,
        shard_route: &ShardRoute,
        remote: Remote,
    ) -> Result<Option<ShardRoute>, ProposeError> {
        let running = match shard_route {
            ShardRoute::Local(running) => running,
            ShardRoute::Remote(shard) if remote == Remote::WithFirstRead => {
                shard.needs_barrier.store(true, Ordering::Release);
                return Ok(None);
            }
            ShardRoute::Remote(_) => return shard_route.barrier().await.map(|()| None),
        };
        let Some(index) = running.group.leased_barrier_index().await? else { return Ok(None) };
        let mut applied = pin!(running.group.wait_applied(index));
        if let Ok(applied) = tokio::time::timeout(LOCAL_WAIT_MAX, &mut applied).await {
            return applied.map(|()| None);
        }
        if running.group.status().is_leader {
            // No replica is ahead of the leader.
            return applied.await.map(|()| None);
        }
        match self.control.remote(collection, running.id) {
            Some(remote) => {
                remote.pass_barrier(index);
                Ok(Some(ShardRoute::Remote(Arc::new(remote))))
            }
            None => applied.await.map(|()| None),
        }
    }

    /// Fails if one of these shards is fenced and had been replaced before this call: then it may lack acknowledged writes.
    pub async fn check_not_replaced<'a>(
        &self,
        shards: impl Iterator<Item = &'a Arc<RunningShard>>,
    ) -> Result<(), Error> {
        let fenced: Vec<ShardId> =
            shards.filter(|shard| shard.shard().fenced().is_some()).map(|shard| shard.id).collect();
        if fenced.is_empty() {
            return Ok(());
        }
        Box::pin(self.control.sync_meta()).await?;
        let state = self.control.state();
        let is_current = |shard: &ShardId| state.collection_of(*shard).is_some_and(|one| one.shards.contains(shard));
        match fenced.iter().find(|shard| !is_current(shard)) {
            None => Ok(()),
            Some(shard) => Err(Error::Unavailable { why: format!("shard {shard} has been replaced") }),
        }
    }
}
