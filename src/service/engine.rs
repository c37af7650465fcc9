//! The deprecated [`Service::engine`]. The type that it returns has no path in `quiver`, but callers can use its members.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Instant;

use futures::future::{BoxFuture, TryFutureExt};
use quiver_cluster::{Collection, MetaState};
use quiver_control::{Components, RunningShard, ShardRoute};
use quiver_engine::checks::WritePlan;
use quiver_engine::query::Level;
use quiver_engine::write::{Applied, Located, ShardCommands};
use quiver_model::query::QueryLevel;
use quiver_model::stop::Stop;
use quiver_model::{Path, QueryRequest, ShardId};

use super::results::{all_into, hits_and_total};
use super::route::Route;
use super::{Caller, Error, HitsAndTotal, ReadOptions, Scope, Service, Tenant, WriteAck, WriteOptions};
use crate::model::ScoredPoint;

/// The engine as version 0.2.0 exposed it. It dereferences to [`Service`] for the methods that both have.
#[derive(Clone)]
pub struct Engine {
    service: Service,
    pool: SearchPool,
    /// The control plane, which checks no permissions.
    pub control: Arc<Components>,
}

impl Service {
    /// Reads and writes points with the rights of the caller. A clone of the engine keeps the whole service running.
    #[deprecated(note = "use the methods of `Service`")]
    pub fn engine(&self) -> &Engine {
        self.engine.get_or_init(|| Arc::new(Engine::of(self.clone())))
    }

    fn current(&self) -> &quiver_engine::Engine {
        self.inner.unguarded_parts().0
    }
}

impl Deref for Engine {
    type Target = Service;

    fn deref(&self) -> &Service {
        &self.service
    }
}

/// Defines methods that call those of the real engine. The ones with `try` or `async` return a `Result` with the released error.
macro_rules! forward {
    ($(fn $plain:ident($($a:ident: $a_type:ty),*) $(-> $plain_output:ty)?;)*
     $(try fn $fallible:ident($($b:ident: $b_type:ty),*) -> $fallible_output:ty;)*
     $(async fn $awaited:ident($($c:ident: $c_type:ty),*) -> $awaited_output:ty;)*) => {
        $(pub fn $plain(&self, $($a: $a_type),*) $(-> $plain_output)? {
            self.current().$plain($($a),*)
        })*
        $(pub fn $fallible(&self, $($b: $b_type),*) -> Result<$fallible_output, Error> {
            Ok(self.current().$fallible($($b),*)?)
        })*
        $(pub async fn $awaited(&self, $($c: $c_type),*) -> Result<$awaited_output, Error> {
            Ok(self.current().$awaited($($c),*).await?)
        })*
    };
}

impl Engine {
    fn of(service: Service) -> Engine {
        let pool = SearchPool(service.clone());
        Engine { control: Arc::new(Components::of(service.inner.unguarded_parts().1)), pool, service }
    }

    pub fn pool(&self) -> &SearchPool {
        &self.pool
    }

    forward! {
        fn forget_rate_limits(created_index: u64);
        fn warn_of_too_few_nodes(replication_factor: u32);
        try fn tenant(state: &MetaState, name: &str) -> Option<Arc<Tenant>>;
        try fn collection(name: &str) -> Arc<Collection>;
        async fn collection_now(name: &str) -> Arc<Collection>;
        async fn check_not_replaced(shards: impl Iterator<Item = &Arc<RunningShard>>) -> ();
        async fn replica(id: ShardId, at_least: u64) -> Arc<RunningShard>;
        async fn latest_replica(id: ShardId) -> Arc<RunningShard>;
        async fn send(collection: &Collection, parts: Vec<ShardCommands>) -> Applied;
    }

    pub async fn route(&self, name: &str) -> Result<Route, Error> {
        Ok(self.current().route(name).await?.into())
    }

    pub async fn barrier(&self, route: Route, options: ReadOptions) -> Result<Route, Error> {
        Ok(self.current().barrier(route.inner(), options).await?.into())
    }

    pub fn is_deleted(&self, route: &Route) -> bool {
        self.current().is_deleted(&route.inner())
    }

    pub fn admit_field_index(&self, route: &Route, key: &Path) -> Result<(), Error> {
        Ok(self.current().admit_field_index(&route.inner(), key)?)
    }

    pub async fn query_once(
        &self,
        route: Route,
        scope: &Scope,
        requests: Vec<QueryRequest>,
        options: ReadOptions,
    ) -> Result<Vec<Vec<ScoredPoint>>, Error> {
        Ok(self
            .current()
            .query_once(route.inner(), scope, requests, options)
            .await?
            .into_iter()
            .map(all_into)
            .collect())
    }

    pub async fn resolved(&self, route: &Route, root: QueryLevel, options: ReadOptions) -> Result<Level, Error> {
        Ok(self.current().resolved(&route.inner(), root, options).await?)
    }

    pub async fn apply(
        &self,
        name: &str,
        route: &Route,
        plan: &WritePlan,
        options: WriteOptions,
    ) -> Result<WriteAck, Error> {
        Ok(self.current().apply(name, &route.inner(), plan, options).await?)
    }

    pub async fn for_caller(&self, caller: Caller) -> Result<Engine, Error> {
        self.service.for_caller(caller).await.map(Engine::of)
    }

    pub async fn close(&self, until: Instant) {
        self.current().close(until).await;
    }

    pub fn query<'a>(
        &'a self,
        scope: &'a Scope,
        requests: &'a [QueryRequest],
        with_totals: &'a [bool],
        options: ReadOptions,
    ) -> BoxFuture<'a, Result<Vec<Result<HitsAndTotal, Error>>, Error>> {
        let results = self.current().query(scope, requests, with_totals, options);
        Box::pin(async { Ok(results.await?.into_iter().map(hits_and_total).collect()) })
    }

    pub async fn read<T, F: Future<Output = Result<T, Error>>>(
        &self,
        collection: &str,
        options: ReadOptions,
        attempt: impl Fn(Route) -> F,
    ) -> Result<T, Error> {
        // An error that the engine does not know is never retried, so it passes through as a result.
        let for_engine = |error: Error| error.to_engine().map_or(Ok(Err(error)), Err);
        let attempt = |route| attempt(Route::from(route)).map_ok_or_else(for_engine, |output| Ok(Ok(output)));
        self.current().read(collection, options, attempt).await?
    }

    pub async fn locate_moved(
        &self,
        collection: &Collection,
        shard: &ShardRoute,
        known: (&Arc<MetaState>, Instant),
        why: Error,
    ) -> Result<Located, Error> {
        Ok(self.current().locate_moved(collection, shard, known, why.to_engine().ok_or(why)?).await?)
    }
}

/// The engine's search pool, for jobs that return the released error.
#[derive(Clone)]
pub struct SearchPool(Service);

impl SearchPool {
    pub async fn run<T, F>(&self, what: &'static str, deadline: Option<Instant>, job: F) -> Result<T, Error>
    where
        T: Send + 'static,
        F: FnOnce(&Stop) -> Result<T, Error> + Send + 'static,
    {
        self.0.current().pool().run(what, deadline, |stop| Ok(job(stop))).await?
    }

    pub fn is_busy(&self) -> bool {
        self.0.current().pool().is_busy()
    }
}
