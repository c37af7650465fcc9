//! Creates a collection from another one, for both transports.

use std::collections::BTreeSet;
use std::time::Instant;

use quiver_model::CollectionConfig;
use quiver_model::collection::CollectionName;
use quiver_service::{Error, InitFrom, Service};
use serde_json::json;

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
    ) -> Result<Option<Source>, Error> {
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
    ) -> Result<(), Error> {
        let source = &self.from.collection;
        let dropped = dropped_settings(&self.config, &config);
        let result = match self.is_fork {
            true => service.fork_collection(source, name, config, deadline).await,
            false => self.copy_or_fork(service, name, config, deadline).await,
        };
        // Inherited settings can become outdated, as when a resharding ends. That is not the client's mistake.
        let was_changed = match &result {
            Err(Error::CopyMisfit { .. }) => service.collection_config(source).await? != self.config,
            // The collection of an alias has been renamed.
            Err(Error::CollectionNotFound { name }) => name != source,
            _ => false,
        };
        if was_changed {
            return Err(Error::Unavailable { why: format!("collection {source} was changed concurrently; try again") });
        }
        if result.is_ok() && !dropped.is_empty() {
            service.warn(format!(
                "a vector or `metadata` in the request replaces that of the source, so these were left out: {}",
                dropped.join(", ")
            ));
        }
        result
    }

    /// Makes a copy. That needs all shards to be active, so a collection with too many is forked if its new name and settings allow it.
    async fn copy_or_fork(
        &self,
        service: &Service,
        name: CollectionName,
        config: CollectionConfig,
        deadline: Option<Instant>,
    ) -> Result<(), Error> {
        let copy = service.copy_collection_based_on(
            Some(&self.config),
            self.from.clone(),
            name.clone(),
            config.clone(),
            deadline,
        );
        let refusal = match copy.await {
            Err(refusal @ Error::Unimplemented { .. }) => refusal,
            result => return result,
        };
        match service.fork_collection(&self.from.collection, name, config, deadline).await {
            Err(Error::NoArchive | Error::CopyMisfit { .. } | Error::CollectionExists { .. }) => return Err(refusal),
            result => result?,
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
