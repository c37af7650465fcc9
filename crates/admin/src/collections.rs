//! Creates, updates, lists and deletes collections and aliases.

use std::time::Instant;

use quiver_cluster::{MetaChange, MetaCommand};
use quiver_control::{NotRunning, own_time};
use quiver_engine::checks::SHARDS_PER_COLLECTION_MAX;
use quiver_engine::{seen, with_deadline};
use quiver_model::CollectionConfig;
use quiver_model::collection::{AliasAction, CollectionConfigDiff, CollectionName, NAME_SEPARATOR};
use quiver_model::datetime::Timestamp;

use crate::{Admin, EngineError, Error};

/// An alias and its target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Alias {
    /// The other name.
    pub alias: String,
    /// The collection's own name.
    pub collection: String,
}

impl Admin {
    /// Creates a collection; it is usable when this returns. `CollectionExists` when the name is taken.
    ///
    /// Cancel safe: a creation that was proposed is completed.
    pub async fn create_collection(
        &self,
        name: CollectionName,
        mut config: CollectionConfig,
        deadline: Option<Instant>,
    ) -> Result<(), Error> {
        let _call = self.control.begin_request()?;
        if config.shard_number > SHARDS_PER_COLLECTION_MAX {
            let what = format!("shard_number above {SHARDS_PER_COLLECTION_MAX}");
            return Err(EngineError::Unimplemented { what }.into());
        }
        self.engine.choose_prefixes(&mut config);
        with_deadline(deadline, "creating a collection", async {
            self.begin_expiry(&mut config.expiry).await?;
            let command = MetaCommand::CreateCollection { name: name.clone(), config, created_at: own_time() };
            let (created_index, _) = self.control.change_settings(command, &|text| self.engine.warn(text)).await?;
            let created = self.control.state().collection(name.as_str()).cloned();
            // Another call has deleted it already.
            let Some(collection) = created.filter(|collection| collection.created_index == created_index) else {
                return Ok(());
            };
            self.engine.warn_of_too_few_nodes(collection.config.replication_factor);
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
    ///
    /// If the change turns a TTL on, the TTL counts as if it had been on since `ttl_since`, so
    /// points that were copied from another collection keep their ages.
    pub async fn update_collection(
        &self,
        name: &str,
        mut diff: CollectionConfigDiff,
        ttl_since: Option<Timestamp>,
        deadline: Option<Instant>,
    ) -> Result<(), Error> {
        self.run(deadline, "updating a collection", async {
            if self.control.state().names_several(name) {
                return Err(EngineError::SeveralCollections { name: name.to_owned() }.into());
            }
            self.begin_expiry(&mut diff.expiry).await?;
            if let (Some(expiry), Some(since)) = (&mut diff.expiry, ttl_since) {
                expiry.since = expiry.since.min(since);
            }
            let (changes_limits, replication_factor) = (diff.strict_mode.is_some(), diff.replication_factor);
            let command = MetaCommand::UpdateCollection { name: name.to_owned(), diff };
            self.control.change_settings(command, &|text| self.engine.warn(text)).await?;
            self.engine.warn_of_too_few_nodes(replication_factor.unwrap_or(1));
            if changes_limits && let Ok(collection) = self.engine.collection(name) {
                self.engine.forget_rate_limits(collection.created_index);
            }
            Ok(self.control.reconcile_all_nodes().await?)
        })
        .await
    }

    /// False when there was none. Drops its aliases. Its data is gone when this returns.
    pub async fn delete_collection(&self, name: &str, deadline: Option<Instant>) -> Result<bool, Error> {
        self.run(deadline, "deleting a collection", async {
            let mut is_deleted = false;
            while !is_deleted {
                self.control.sync_meta().await?;
                if name.contains(NAME_SEPARATOR) {
                    return Err(EngineError::SeveralCollections { name: name.to_owned() }.into());
                }
                // Under an alias nothing is deleted.
                let collection = self.control.state().collection(name).filter(|found| found.name == name).cloned();
                let Some(collection) = collection else {
                    is_deleted = self.abort_copy_to(name).await?;
                    break;
                };
                seen::note_collection(&collection);
                self.engine.forget_rate_limits(collection.created_index);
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
        let state = self.control.state();
        let names = state.collections().map(|collection| collection.name.clone());
        names.filter(|name| !CollectionName::is_restoring(name) && self.engine.tenant(&state, name).is_ok()).collect()
    }

    /// Whether there is a collection or an alias of this name.
    pub async fn collection_exists(&self, name: &str) -> Result<bool, Error> {
        match self.engine.collection_now(name).await {
            Err(EngineError::CollectionNotFound { .. }) => Ok(false),
            Err(EngineError::SeveralCollections { .. }) => {
                let state = self.control.state();
                Ok(state.own_names(name).into_iter().all(|name| state.collection(name).is_some()))
            }
            found => Ok(found.map(|_| true)?),
        }
    }

    /// Applies all of `actions` in order, or none.
    pub async fn update_aliases(&self, actions: Vec<AliasAction>, deadline: Option<Instant>) -> Result<(), Error> {
        self.run(deadline, "updating aliases", async {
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
        self.aliases_of(|_| true)
    }

    /// Like [`Admin::aliases`], but it fails if the request has no memory for them.
    pub fn list_aliases(&self) -> Result<Vec<Alias>, Error> {
        self.control.check_room_for_aliases()?;
        Ok(self.aliases())
    }

    fn aliases_of(&self, is_meant: impl Fn(&str) -> bool) -> Vec<Alias> {
        let state = self.control.state();
        let aliases = state.aliases().filter(|(_, name)| is_meant(name) && self.engine.tenant(&state, name).is_ok());
        aliases
            .map(|(alias, collection)| Alias { alias: alias.to_owned(), collection: collection.to_owned() })
            .collect()
    }

    /// The aliases of one collection, sorted.
    pub async fn collection_aliases(&self, name: &str) -> Result<Vec<Alias>, Error> {
        let collection = self.engine.collection_now(name).await?;
        self.control.check_room_for_aliases()?;
        Ok(self.aliases_of(|name| name == collection.name))
    }
}
