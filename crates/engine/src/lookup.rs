//! Looks up a collection by its name or alias, checks the rights of the caller, and finds its shards.

use std::sync::Arc;

use quiver_cluster::Collection;
use quiver_control::NotRunning;

use crate::route::CollectionRoute;
use crate::{Consistency, Engine, Error, seen};

impl Engine {
    /// The collection of this name or alias, if the caller may do to it what its operation needs.
    pub fn collection(&self, name: &str) -> Result<Arc<Collection>, Error> {
        let state = self.control.meta.state();
        self.check_rights(&state, name)?;
        if state.names_several(name) {
            return Err(Error::SeveralCollections { name: name.to_owned() });
        }
        let collection = state.collection(name).ok_or_else(|| Error::CollectionNotFound { name: name.to_owned() })?;
        seen::note_collection(collection);
        Ok(Arc::clone(collection))
    }

    /// The route to all shards of the collection of this name or alias. Waits while they are being started or reconfigured.
    pub async fn route(&self, name: &str) -> Result<CollectionRoute, Error> {
        self.route_with(name, Consistency::Linearizable).await
    }

    /// As [`Engine::route`], with a lookup of the name as fresh as `consistency` requires.
    pub(crate) async fn route_with(&self, name: &str, consistency: Consistency) -> Result<CollectionRoute, Error> {
        let mut is_reconciled = false;
        loop {
            let collection = match self.collection(name) {
                known @ (Ok(_) | Err(Error::SeveralCollections { .. })) if consistency == Consistency::Any => known?,
                _ => self.collection_now(name).await?,
            };
            if collection.config.expiry.is_some() {
                Box::pin(self.control.prepare_read_time()).await;
            }
            match self.control.shard_routes(&collection) {
                Ok(shards) => {
                    // Checked again: by now an alias may lead to this collection that the caller has no right to.
                    let tenant = self.tenant(&self.control.meta.state(), &collection.name)?;
                    let has_data_format_2 = self.control.has_data_format_2();
                    let route = CollectionRoute { collection, several: None, shards, tenant, has_data_format_2 };
                    if is_reconciled || route.local().all(|shard| shard.is_configured_for(&route.collection)) {
                        return Ok(route);
                    }
                }
                Err(NotRunning::Failed(error)) => return Err(error.into()),
                Err(NotRunning::Closed) => {
                    Box::pin(self.control.open_closed(&collection)).await?;
                    continue;
                }
                Err(NotRunning::NotStarted) if is_reconciled => {
                    return Err(Error::Unavailable { why: format!("collection {name} is being created or deleted") });
                }
                Err(NotRunning::NotStarted) => {}
            }
            Box::pin(self.control.reconcile()).await?;
            is_reconciled = true;
        }
    }

    /// The latest version of the collection of this name or alias, whichever node changed it last.
    pub async fn collection_now(&self, name: &str) -> Result<Arc<Collection>, Error> {
        // Asked first: the copy may become current only after it was read.
        let is_current = self.control.is_meta_current();
        match self.collection(name) {
            known @ (Ok(_) | Err(Error::SeveralCollections { .. })) if is_current => known,
            _ => {
                Box::pin(self.control.sync_meta()).await?;
                self.collection(name)
            }
        }
    }

    /// Whether the collection of `route` has been deleted.
    pub fn is_deleted(&self, route: &CollectionRoute) -> bool {
        let state = self.control.meta.state();
        let current = state.collection(&route.collection.name);
        current.is_none_or(|current| current.created_index != route.collection.created_index)
    }

    /// Why a write has failed: `error`, unless its collection was deleted under way. The caller knows that as `name`, which may lead
    /// to another one by now.
    pub(crate) fn unless_deleted(&self, error: Error, route: &CollectionRoute, name: &str) -> Error {
        if !self.is_deleted(route) {
            return error;
        }
        let why = format!("{name} has become another collection; repeat the call");
        self.collection(name).err().unwrap_or(Error::Unavailable { why })
    }
}
