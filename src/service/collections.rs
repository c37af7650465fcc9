//! Collections and aliases: looked up in the `meta` state, and changed there.

use std::sync::Arc;
use std::time::Instant;

use super::route::CollectionRoute;
use super::{Alias, Consistency, Error, Service, seen, with_deadline};
use crate::cluster::{Collection, MetaChange, MetaCommand};
use crate::control::{NotRunning, own_time};
use crate::model::CollectionConfig;
use crate::model::collection::{AliasAction, CollectionConfigDiff, CollectionName, NAME_SEPARATOR};

/// Shards of one collection: each is a group with a log and indexes of its own.
pub const SHARDS_PER_COLLECTION_MAX: u32 = 256;

impl Service {
    /// Creates a collection; it is usable when this returns. `Error::CollectionExists` when the name is taken.
    ///
    /// Cancel safe: a creation that was proposed is completed.
    pub async fn create_collection(
        &self,
        name: CollectionName,
        mut config: CollectionConfig,
        deadline: Option<Instant>,
    ) -> Result<(), Error> {
        let _call = self.control.gate.enter()?;
        if config.shard_number > SHARDS_PER_COLLECTION_MAX {
            return Err(Error::Unimplemented { what: format!("shard_number above {SHARDS_PER_COLLECTION_MAX}") });
        }
        with_deadline(deadline, "creating a collection", async {
            self.begin_expiry(&mut config.expiry).await?;
            let command = MetaCommand::CreateCollection { name: name.clone(), config, created_at: own_time() };
            let (created_index, _) = self.change_settings(command).await?;
            let created = self.control.meta.state().collection(name.as_str()).cloned();
            // Another call has deleted it already.
            let Some(collection) = created.filter(|collection| collection.created_index == created_index) else {
                return Ok(());
            };
            self.warn_of_too_few_nodes(collection.config.replication_factor);
            self.control.reconcile_all_nodes().await?;
            let Err(NotRunning::Failed(error)) = self.control.shard_routes(&collection) else { return Ok(()) };
            // A collection whose shards cannot be opened would fail every call.
            let undo =
                MetaCommand::DeleteCollection { name: collection.name.clone(), created_index: Some(created_index) };
            self.control.change_meta(&undo).await?;
            self.control.reconcile_all_nodes().await?;
            Err(error.into())
        })
        .await
    }

    /// Changes settings. Accepts an alias, as every method below does.
    pub async fn update_collection(
        &self,
        name: &str,
        mut diff: CollectionConfigDiff,
        deadline: Option<Instant>,
    ) -> Result<(), Error> {
        let _call = self.control.gate.enter()?;
        with_deadline(deadline, "updating a collection", async {
            if self.control.meta.state().names_several(name) {
                return Err(Error::SeveralCollections { name: name.to_owned() });
            }
            self.begin_expiry(&mut diff.expiry).await?;
            let (changes_limits, replication_factor) = (diff.strict_mode.is_some(), diff.replication_factor);
            self.change_settings(MetaCommand::UpdateCollection { name: name.to_owned(), diff }).await?;
            self.warn_of_too_few_nodes(replication_factor.unwrap_or(1));
            if changes_limits && let Ok(collection) = self.collection(name) {
                self.running.rate_limits.forget(collection.created_index);
            }
            Ok(self.control.reconcile_all_nodes().await?)
        })
        .await
    }

    /// Proposes a command that has settings of a collection. Tuning settings that a node of an earlier version would drop are left
    /// out with a warning, so that all nodes have the same state.
    pub(super) async fn change_settings(&self, mut command: MetaCommand) -> Result<(u64, MetaChange), Error> {
        let mut reduced = command.clone();
        let removed = reduced.remove_tuning_of_data_format_3();
        if !removed.is_empty()
            && let Some(node) = self.control.node_without_data_format(3).await
        {
            for name in removed {
                self.warn(format!(
                    "`{name}` was ignored, because node {node} has to be updated before it can be stored"
                ));
            }
            command = reduced;
        }
        Ok(self.control.change_meta(&command).await?)
    }

    /// False when there was none. Drops its aliases. Its data is gone when this returns.
    pub async fn delete_collection(&self, name: &str, deadline: Option<Instant>) -> Result<bool, Error> {
        let _call = self.control.gate.enter()?;
        with_deadline(deadline, "deleting a collection", async {
            let mut is_deleted = false;
            while !is_deleted {
                self.control.sync_meta().await?;
                if name.contains(NAME_SEPARATOR) {
                    return Err(Error::SeveralCollections { name: name.to_owned() });
                }
                // Under an alias nothing is deleted.
                let collection = self.control.meta.state().collection(name).filter(|found| found.name == name).cloned();
                let Some(collection) = collection else {
                    is_deleted = self.abort_copy_to(name).await?;
                    break;
                };
                seen::note_collection(&collection);
                self.running.rate_limits.forget(collection.created_index);
                // If this is late, it must not delete a later collection of the name.
                let created_index = Some(collection.created_index);
                let command = MetaCommand::DeleteCollection { name: name.to_owned(), created_index };
                is_deleted = self.control.change_meta(&command).await?.1 == MetaChange::Deleted(true);
            }
            self.control.reconcile_all_nodes().await?;
            Ok(is_deleted)
        })
        .await
    }

    /// Names, sorted: of the collections to which the caller has a right.
    pub fn collections(&self) -> Vec<String> {
        let state = self.control.meta.state();
        let names = state.collections().map(|collection| collection.name.clone());
        names.filter(|name| !CollectionName::is_restoring(name) && self.tenant(&state, name).is_ok()).collect()
    }

    /// Whether there is a collection or an alias of this name.
    pub async fn collection_exists(&self, name: &str) -> Result<bool, Error> {
        match self.collection_now(name).await {
            Err(Error::CollectionNotFound { .. }) => Ok(false),
            Err(Error::SeveralCollections { .. }) => {
                let state = self.control.meta.state();
                Ok(state.own_names(name).into_iter().all(|name| state.collection(name).is_some()))
            }
            found => found.map(|_| true),
        }
    }

    /// Applies all of `actions` in order, or none.
    pub async fn update_aliases(&self, actions: Vec<AliasAction>, deadline: Option<Instant>) -> Result<(), Error> {
        let _call = self.control.gate.enter()?;
        with_deadline(deadline, "updating aliases", async {
            let renames = actions.iter().any(|action| matches!(action, AliasAction::RenameCollection { .. }));
            self.control.change_meta(&MetaCommand::UpdateAliases { actions }).await?;
            if renames {
                self.control.reconcile().await?;
            }
            self.control.wait_for_other_nodes().await;
            Ok(())
        })
        .await
    }

    /// Sorted; of the collections to which the caller has a right.
    pub fn aliases(&self) -> Vec<Alias> {
        let state = self.control.meta.state();
        let aliases = state.aliases().filter(|(_, collection)| self.tenant(&state, collection).is_ok());
        aliases
            .map(|(alias, collection)| Alias { alias: alias.to_owned(), collection: collection.to_owned() })
            .collect()
    }

    /// The aliases of one collection, sorted.
    pub async fn collection_aliases(&self, name: &str) -> Result<Vec<Alias>, Error> {
        let collection = self.collection_now(name).await?;
        Ok(self.aliases().into_iter().filter(|alias| alias.collection == collection.name).collect())
    }

    /// The collection of this name or alias, if the caller may do to it what its operation needs.
    pub(super) fn collection(&self, name: &str) -> Result<Arc<Collection>, Error> {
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
    pub(super) async fn route(&self, name: &str) -> Result<CollectionRoute, Error> {
        self.route_with(name, Consistency::Linearizable).await
    }

    /// As [`Service::route`], with a lookup of the name as fresh as `consistency` requires.
    pub(super) async fn route_with(&self, name: &str, consistency: Consistency) -> Result<CollectionRoute, Error> {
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
    pub(super) async fn collection_now(&self, name: &str) -> Result<Arc<Collection>, Error> {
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
    pub(super) fn is_deleted(&self, route: &CollectionRoute) -> bool {
        let state = self.control.meta.state();
        let current = state.collection(&route.collection.name);
        current.is_none_or(|current| current.created_index != route.collection.created_index)
    }

    /// Why a write has failed: `error`, unless its collection was deleted under way. The caller knows that as `name`, which may lead
    /// to another one by now.
    pub(super) fn unless_deleted(&self, error: Error, route: &CollectionRoute, name: &str) -> Error {
        if !self.is_deleted(route) {
            return error;
        }
        let why = format!("{name} has become another collection; repeat the call");
        self.collection(name).err().unwrap_or(Error::Unavailable { why })
    }
}
