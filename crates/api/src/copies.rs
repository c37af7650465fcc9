//! Creates a collection from another one, for both transports.

use std::time::Instant;

use quiver_model::CollectionConfig;
use quiver_model::collection::CollectionName;
use quiver_service::{Error, InitFrom, Service};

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
        let result = match self.is_fork {
            true => service.fork_collection(source, name, config, deadline).await,
            false => service.copy_collection(self.from.clone(), name, config, deadline).await,
        };
        // Inherited settings can become outdated, as when a resharding ends. That is not the client's mistake.
        if matches!(result, Err(Error::CopyMisfit { .. })) && service.collection_config(source).await? != self.config {
            return Err(Error::Unavailable { why: format!("collection {source} was changed concurrently; try again") });
        }
        result
    }
}
