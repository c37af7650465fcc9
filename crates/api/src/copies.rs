//! Creates a collection from another one, for both transports.

use std::collections::BTreeSet;
use std::time::Instant;

use quiver_model::CollectionConfig;
use quiver_model::collection::CollectionName;
use quiver_service::{AdminError, BackupError, ChangeError, EngineError, InitFrom, Service};
use serde_json::json;

use crate::status::{ApiError, ServiceError};

/// The collection that a request copies or forks.
pub(crate) struct Source {
    from: InitFrom,
    is_fork: bool,
    /// The request inherits the settings that it omits from these.
    pub(crate) config: CollectionConfig,
}

impl Source {
    /// Reads the settings of the source, if the request names one.
    pub(crate) async fn read(
        service: &Service,
        from: Option<InitFrom>,
        is_fork: bool,
    ) -> Result<Option<Source>, AdminError> {
        let Some(from) = from else { return Ok(None) };
        let config = service.collection_config(&from.collection).await?;
        Ok(Some(Source { from, is_fork, config }))
    }

    /// Creates the copy or the fork.
    pub(crate) async fn copy_to(
        self,
        service: &Service,
        name: CollectionName,
        config: CollectionConfig,
        deadline: Option<Instant>,
    ) -> Result<(), ApiError> {
        let dropped = dropped_settings(&self.config, &config);
        match self.is_fork {
            true => {
                self.check(service, service.fork_collection(&self.from.collection, name, config, deadline).await)
                    .await?
            }
            false => self.copy_or_fork(service, name, config, deadline).await?,
        }
        if !dropped.is_empty() {
            service.warn(format!(
                "a vector or `metadata` in the request replaces that of the source, so these were left out: {}",
                dropped.join(", ")
            ));
        }
        Ok(())
    }

    /// Asks for a retry if the inherited settings have become outdated, as when a resharding ends. That is not the client's mistake.
    async fn check(&self, service: &Service, result: Result<(), impl ServiceError>) -> Result<(), ApiError> {
        let Err(error) = result else { return Ok(()) };
        let source = &self.from.collection;
        let was_changed = match error.of_engine() {
            Some(EngineError::Refused(ChangeError::CopyMisfit { .. })) => {
                service.collection_config(source).await? != self.config
            }
            // The collection of an alias has been renamed.
            Some(EngineError::CollectionNotFound { name }) => name != source,
            _ => false,
        };
        let why = format!("collection {source} was changed concurrently; try again");
        Err(if was_changed { EngineError::Unavailable { why }.into() } else { error.into() })
    }

    /// Makes a copy. That needs all shards to be active, so a collection with too many is forked if its new name and settings allow it.
    async fn copy_or_fork(
        &self,
        service: &Service,
        name: CollectionName,
        config: CollectionConfig,
        deadline: Option<Instant>,
    ) -> Result<(), ApiError> {
        let copy =
            service.copy_collection(Some(&self.config), self.from.clone(), name.clone(), config.clone(), deadline);
        let refusal = match copy.await {
            Err(AdminError::Engine(refusal @ EngineError::Unimplemented { .. })) => refusal,
            result => return self.check(service, result).await,
        };
        match service.fork_collection(&self.from.collection, name, config, deadline).await {
            Err(
                BackupError::NoArchive
                | BackupError::Engine(EngineError::Refused(
                    ChangeError::CopyMisfit { .. } | ChangeError::CollectionExists { .. },
                )),
            ) => return Err(refusal.into()),
            result => self.check(service, result).await?,
        }
        service.warn(
            "the source has too many shards for a copy, so it was forked; writes during this request may be missing"
                .to_owned(),
        );
        Ok(())
    }
}

/// Returns the settings of vectors and the keys of the metadata that the source has and its copy lacks.
fn dropped_settings(source: &CollectionConfig, copy: &CollectionConfig) -> Vec<String> {
    let names = |config: &CollectionConfig| {
        let mut objects = vec![("the metadata".to_owned(), json!(config.metadata.as_ref().map(|all| &all.0)))];
        let dense = config.vectors.by_name.iter().map(|(name, params)| (name, json!(params)));
        let sparse = config.sparse_vectors.iter().flatten().map(|(name, params)| (name, json!(params)));
        objects.extend(dense.chain(sparse).map(|(name, params)| (format!("vector {name:?}"), params)));
        let mut names = BTreeSet::new();
        for (owner, object) in &objects {
            let given = object.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
            names.extend(given.map(|(key, _)| format!("`{key}` of {owner}")));
        }
        names
    };
    names(source).difference(&names(copy)).cloned().collect()
}
