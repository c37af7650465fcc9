//! Where reads go, when they are tried again, and until when: [`Engine::read`].
//!
//! Raft's client (`raft::client`) finds the leader of a shard's group, and asks again when that has moved or its answer was lost.
//! What is decided here is what happens when the *shard* is not where it was: it has moved to other nodes, or a resharding is
//! replacing it by others. All waits are in [`quiver_runtime::timing`].
//!
//! Invariants:
//! - A read sees every write acknowledged before it began, also from a shard that is being replaced.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use futures::future::{FutureExt, TryFutureExt, try_join_all};
use quiver_cluster::Collection;
use quiver_control::{RunningShard, ShardRoute};
use quiver_core::model::ShardId;
use quiver_raft::ProposeError;
use quiver_runtime::timing::{
    FIELD_INDEX_RETRY_MAX, FIELD_INDEX_RETRY_MIN, FIELD_INDEX_WAIT_MAX, LOCAL_WAIT_MAX, META_BARRIER_MAX,
    MOVED_RETRY_MAX,
};
use tokio::sync::Semaphore;

use crate::error_conversions::from_group;
use crate::pool::as_one_call;
use crate::route::CollectionRoute;
use crate::{Consistency, Engine, Error, ReadOptions, seen, strict, with_deadline};

/// Bytes of a write's commands, or of a read's requests to other nodes, that are sent at once, unless one of them has more. Until it
/// is answered, each is copied several times.
pub(crate) const SENT_BYTES_MAX: u32 = 64 << 20;

/// How many collections a read may be of.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Accepts {
    One,
    Several,
}

/// Tasks, which come with their bytes, to be run all at once: each begins when it and those under way have at most `bytes_max`
/// together.
pub(crate) fn within<F: Future>(bytes_max: u32, tasks: Vec<(usize, F)>) -> Vec<impl Future<Output = F::Output>> {
    let room = Arc::new(Semaphore::new(bytes_max as usize));
    let run = |(bytes, task): (usize, F)| {
        let room = Arc::clone(&room);
        async move {
            let bytes = u32::try_from(bytes).unwrap_or(bytes_max).min(bytes_max);
            // It is never closed.
            let _room = room.acquire_many(bytes).await;
            task.await
        }
    };
    tasks.into_iter().map(run).collect()
}

impl Engine {
    /// Runs a read of a collection, with the route to all its shards. Runs it again if it failed and its shards may have moved or
    /// been replaced, and while a field index that it needs is being built: each replica builds its own.
    pub async fn read<T, F>(
        &self,
        collection: &str,
        options: ReadOptions,
        attempt: impl Fn(CollectionRoute) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        self.read_from((collection, Accepts::One), options, attempt).await
    }

    /// As [`Engine::read`], also of several collections: a list, or an alias for them.
    pub(crate) async fn read_points<T, F>(
        &self,
        collections: &str,
        options: ReadOptions,
        attempt: impl Fn(CollectionRoute) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        self.read_from((collections, Accepts::Several), options, attempt).await
    }

    async fn read_from<T, F>(
        &self,
        named: (&str, Accepts),
        options: ReadOptions,
        attempt: impl Fn(CollectionRoute) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let began = Instant::now();
        let answer = as_one_call(self.read_repeatedly(named, options, attempt)).await;
        match &answer {
            Err(Error::Timeout { what }) => seen::note_wait(what, began),
            Err(Error::Unavailable { .. }) => seen::note_wait("waiting for the shards", began),
            _ => {}
        }
        answer
    }

    async fn read_repeatedly<T, F>(
        &self,
        (collection, accepts): (&str, Accepts),
        options: ReadOptions,
        attempt: impl Fn(CollectionRoute) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let _call = self.control.gate.enter()?;
        let (began, mut pause) = (Instant::now(), FIELD_INDEX_RETRY_MIN);
        let (mut known, mut asked, mut is_reconciled) = (self.control.meta.state(), began, false);
        let read = || async {
            let route = match self.route_for_read(collection, options).await {
                // Boxed: it is rare and its future is large.
                Err(Error::SeveralCollections { .. }) if accepts == Accepts::Several => {
                    Box::pin(self.route_to_several(collection, options)).await
                }
                route => route,
            };
            attempt(route?).await
        };
        let mut answer = read().await;
        loop {
            match answer {
                Err(Error::FieldBuilding { .. }) if began.elapsed() < FIELD_INDEX_WAIT_MAX => {
                    let wait = tokio::time::sleep(pause).map(Ok);
                    with_deadline(options.deadline, "building a field index", wait).await?;
                    pause = (2 * pause).min(FIELD_INDEX_RETRY_MAX);
                }
                Err(error @ Error::Unavailable { .. }) => {
                    let was_quick = asked.elapsed() < META_BARRIER_MAX;
                    if !known.names_several(collection) {
                        if known.collection(collection).is_none() {
                            return Err(error);
                        }
                        // It may have been deleted meanwhile. If the name leads to another one by now, that is read.
                        self.collection(collection)?;
                    }
                    if began.elapsed() >= MOVED_RETRY_MAX {
                        return Err(error);
                    }
                    let latest = Box::pin(async { Ok(self.control.latest_state().await?) });
                    let now = with_deadline(options.deadline, "looking for the shards", latest).await?;
                    let Some(now) = now else { return Err(error) };
                    // The route may have been older than the state: the group of a shard that has left this node fails at
                    // once. By now the shards are reconciled, so one more attempt at the same state finds it elsewhere.
                    let is_same = Arc::ptr_eq(&known, &now);
                    if is_same && (is_reconciled || !was_quick) {
                        return Err(error);
                    }
                    is_reconciled = is_same;
                }
                answer => return answer,
            }
            (known, asked) = (self.control.meta.state(), Instant::now());
            seen::forget_stages();
            answer = strict::already_admitted(read()).await;
        }
    }

    /// The route to all shards of the collection; waits for them until the deadline.
    pub async fn route_for_read(&self, collection: &str, options: ReadOptions) -> Result<CollectionRoute, Error> {
        let route = self.route_with(collection, options.consistency);
        with_deadline(options.deadline, "waiting for the collection", route).await
    }

    /// A read barrier: waits until the shards have applied every write acknowledged before this call. Lagging replicas of this
    /// node are replaced in the route by those of other nodes.
    pub async fn barrier(&self, mut route: CollectionRoute, options: ReadOptions) -> Result<CollectionRoute, Error> {
        if options.consistency == Consistency::Any {
            seen::note(&route);
            return Ok(route);
        }
        let passed = route.shards.iter().map(|shard_route| {
            let collection = route.collection_of(shard_route.id());
            self.barrier_or_redirect(collection, shard_route).map_err(|error| from_group(error, collection))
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
        seen::note(&route);
        Ok(route)
    }

    /// As [`ShardRoute::barrier`]. `Some`: a route to other nodes, as this node's replica lags behind.
    async fn barrier_or_redirect(
        &self,
        collection: &Collection,
        shard_route: &ShardRoute,
    ) -> Result<Option<ShardRoute>, ProposeError> {
        let ShardRoute::Local(running) = shard_route else { return shard_route.barrier().await.map(|()| None) };
        let Some(index) = running.group.barrier_index().await? else { return Ok(None) };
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
                remote.at_least.fetch_max(index, Ordering::AcqRel);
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
        let state = self.control.meta.state();
        let is_current = |shard: &ShardId| state.collection_of(*shard).is_some_and(|one| one.shards.contains(shard));
        match fenced.iter().find(|shard| !is_current(shard)) {
            None => Ok(()),
            Some(shard) => Err(Error::Unavailable { why: format!("shard {shard} has been replaced") }),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures::future::join_all;

    use super::*;

    /// The most bytes of these tasks that are under way at once.
    async fn most(tasks: Vec<usize>) -> usize {
        let (now, most) = (&Cell::new(0), &Cell::new(0));
        let task = |bytes: usize| async move {
            now.set(now.get() + bytes);
            most.set(most.get().max(now.get()));
            tokio::task::yield_now().await;
            now.set(now.get() - bytes);
            bytes
        };
        let running = tasks.iter().map(|bytes| (*bytes, task(*bytes))).collect();
        assert_eq!(join_all(within(100, running)).await, tasks);
        most.get()
    }

    #[tokio::test]
    async fn large_commands_are_sent_some_at_a_time() {
        assert_eq!(most(vec![1; 20]).await, 20);
        assert_eq!(most(vec![30; 20]).await, 90);
        assert_eq!(most(vec![70, 300, 300, 70]).await, 300);
        assert_eq!(most(Vec::new()).await, 0);
    }
}
