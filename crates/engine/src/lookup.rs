//! Looks up a collection by its name or alias, checks the rights of the caller, and finds its shards.

use std::sync::Arc;

use quiver_cluster::{COLD_DATA_FORMAT, Collection, MetaState};
use quiver_control::NotRunning;

use crate::pool::Admission;
use crate::reach::{Found, Reach};
use crate::route::CollectionRoute;
use crate::seen::TraceRecorder;
use crate::{Consistency, Engine, Error, ReadOptions, RequestContext, with_deadline};

impl Engine {
    /// The collection of this name or alias, if the caller may do to it what its operation needs.
    pub fn collection(&self, name: &str) -> Result<Arc<Collection>, Error> {
        self.find_collection(&TraceRecorder::current(), name)
    }

    fn find_collection(&self, trace: &TraceRecorder, name: &str) -> Result<Arc<Collection>, Error> {
        let state = self.control.state();
        self.check_rights(&state, name)?;
        if state.names_several(name) {
            return Err(Error::SeveralCollections { name: name.to_owned() });
        }
        let collection = state.collection(name).ok_or_else(|| Error::CollectionNotFound { name: name.to_owned() })?;
        trace.note_collection(collection);
        Ok(Arc::clone(collection))
    }

    /// The route to all shards of the collection of this name or alias. Waits while they are being woken, started or reconfigured.
    pub async fn route(&self, name: &str) -> Result<CollectionRoute, Error> {
        self.route_to(name, Reach::All).await
    }

    /// Like [`Engine::route`], but only to some shards.
    pub async fn route_to(&self, name: &str, reach: Reach<'_>) -> Result<CollectionRoute, Error> {
        self.route_with(&RequestContext::new(Admission::EACH_TIME), name, reach, Consistency::Linearizable).await
    }

    /// As [`Engine::route_to`], with the context, the consistency and the deadline of a read.
    pub(crate) async fn route_for_read(
        &self,
        context: &RequestContext,
        name: &str,
        reach: Reach<'_>,
        options: ReadOptions,
    ) -> Result<CollectionRoute, Error> {
        let route = self.route_with(context, name, reach, options.consistency);
        with_deadline(options.deadline, "waiting for the collection", route).await
    }

    /// As [`Engine::route_to`], with a lookup of the name as fresh as `consistency` requires.
    async fn route_with(
        &self,
        context: &RequestContext,
        name: &str,
        reach: Reach<'_>,
        consistency: Consistency,
    ) -> Result<CollectionRoute, Error> {
        // After a reconciliation, this is the first shard ID that it may not have seen.
        let (trace, mut reconciled) = (&context.trace, None);
        loop {
            let collection = match self.find_collection(trace, name) {
                known @ (Ok(_) | Err(Error::SeveralCollections { .. })) if consistency == Consistency::Any => known?,
                _ => self.find_latest_collection(trace, name).await?,
            };
            if collection.config.expiry.is_some() {
                Box::pin(self.control.prepare_read_time()).await;
            }
            // The active and the cold shards must come from one state, or a shard that has just woken would be in neither.
            let state = self.control.state();
            let is_outdated = |state: &MetaState| {
                state.data_format() >= COLD_DATA_FORMAT
                    && !state.collection(&collection.name).is_some_and(|now| Arc::ptr_eq(now, &collection))
            };
            if is_outdated(&state) {
                continue;
            }
            // Checked again: by now an alias may lead to this collection that the caller has no right to.
            let tenant = self.tenant(&state, &collection.name)?;
            let found = match reach {
                Reach::Active => Box::pin(self.find_active_shards(&state, &collection)).await,
                _ => self.find_shards(&state, &collection, reach)?,
            };
            match found {
                Found::Shards(shards, cold) => {
                    let (has_data_format_2, context) = (state.data_format() >= 2, context.clone());
                    let route =
                        CollectionRoute { collection, several: None, shards, cold, tenant, has_data_format_2, context };
                    if reconciled.is_some() || route.local().all(|shard| shard.is_configured_for(&route.collection)) {
                        return Ok(route);
                    }
                }
                Found::Cold(parts) => {
                    if let Some(route) = context.begin_dry_run(&collection, &parts, tenant) {
                        return Ok(route);
                    }
                    match Box::pin(self.control.wake(&state, &collection, parts)).await.map_err(Error::from) {
                        // An alias still leads to a collection that has just been renamed.
                        Err(Error::CollectionNotFound { .. }) => Box::pin(self.control.sync_meta()).await?,
                        woken => woken?,
                    }
                    continue;
                }
                Found::NotRunning(NotRunning::Waking) => {
                    Box::pin(self.wait_until_founded(&state, &collection, reach)).await?;
                    continue;
                }
                Found::NotRunning(NotRunning::Failed(error)) => return Err(error.into()),
                Found::NotRunning(NotRunning::Closed) => {
                    Box::pin(self.control.open_closed(&collection)).await?;
                    continue;
                }
                // Other requests may wake shards all the time, so only those count that the last reconciliation has seen.
                Found::NotRunning(NotRunning::NotStarted)
                    if reconciled
                        .is_some_and(|next| next == state.next_shard() || state.data_format() < COLD_DATA_FORMAT)
                        && !is_outdated(&self.control.state()) =>
                {
                    return Err(Error::Unavailable { why: format!("collection {name} is being created or deleted") });
                }
                Found::NotRunning(NotRunning::NotStarted) => {}
            }
            Box::pin(self.control.reconcile()).await?;
            reconciled = Some(state.next_shard());
        }
    }

    /// The latest version of the collection of this name or alias, whichever node changed it last.
    pub async fn collection_now(&self, name: &str) -> Result<Arc<Collection>, Error> {
        self.find_latest_collection(&TraceRecorder::current(), name).await
    }

    async fn find_latest_collection(&self, trace: &TraceRecorder, name: &str) -> Result<Arc<Collection>, Error> {
        // Asked first: the copy may become current only after it was read.
        let is_current = self.control.is_meta_current();
        match self.find_collection(trace, name) {
            known @ (Ok(_) | Err(Error::SeveralCollections { .. })) if is_current => known,
            _ => {
                Box::pin(self.control.sync_meta()).await?;
                self.find_collection(trace, name)
            }
        }
    }

    /// Whether the collection of `route` has been deleted.
    pub fn is_deleted(&self, route: &CollectionRoute) -> bool {
        let state = self.control.state();
        let current = state.collection(&route.collection.name);
        current.is_none_or(|current| current.created_index != route.collection.created_index)
    }

    /// Why a write has failed: `error`, unless its collection was deleted under way. The caller knows that as `name`, which may lead
    /// to another one by now.
    pub(crate) fn unless_deleted(&self, error: Error, route: &CollectionRoute, name: &str) -> Error {
        if !self.is_deleted(route) {
            return error;
        }
        let why = format!("{name} now refers to a different collection; retry the request");
        self.collection(name).err().unwrap_or(Error::Unavailable { why })
    }
}
