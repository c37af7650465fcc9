//! Reads of several collections (docs/protocol.md, "Multi-collection queries"). Their shards make one route, which is read like that of
//! one collection. Only, equal ids of different collections are different points.

use std::sync::Arc;

use futures::future::try_join_all;
use quiver_model::collection::{Modifier, NAMES_MAX};
use quiver_model::{CollectionConfig, PointId};

use crate::route::CollectionRoute;
use crate::{Engine, Error, Forbidden, Reach, ReadOptions, RequestContext};

/// For each shard of a route the position of its collection. Empty: there is one collection.
#[derive(Clone, Debug, Default)]
pub struct Origins(pub(crate) Vec<usize>);

impl Origins {
    /// What tells the point of this id in the shard at `place` from others. Under the shard keys of one collection an id is one point.
    pub(crate) fn point(&self, place: usize, id: &PointId) -> (PointId, usize) {
        (id.clone(), self.of(place))
    }

    pub(crate) fn of(&self, place: usize) -> usize {
        self.0.get(place).copied().unwrap_or(0)
    }
}

impl Engine {
    /// The route to the needed shards of the collections that `list` stands for.
    pub(crate) async fn route_to_several(
        &self,
        context: &RequestContext,
        list: &str,
        reach: Reach<'_>,
        options: ReadOptions,
    ) -> Result<CollectionRoute, Error> {
        let state = self.control.state();
        let names = state.own_names(list);
        if names.len() > NAMES_MAX {
            return Err(Error::TooManyCollections);
        }
        let routes =
            try_join_all(names.into_iter().map(|name| self.route_for_read(context, name, reach, options))).await?;
        let first = routes.first().ok_or_else(|| Error::CollectionNotFound { name: list.to_owned() })?;
        if routes.iter().any(|route| route.tenant != first.tenant) {
            return Err(Error::Forbidden(Forbidden::OtherTenants));
        }
        Ok(CollectionRoute {
            has_data_format_2: self.control.has_data_format_2(),
            shards: routes.iter().flat_map(|route| route.shards.iter().cloned()).collect(),
            several: Some(routes.iter().map(|route| Arc::clone(&route.collection)).collect()),
            ..first.clone()
        })
    }
}

impl CollectionRoute {
    /// Fails unless the scores of the vectors of this name mean the same in all collections.
    pub(crate) fn check_comparable(&self, name: &str) -> Result<(), Error> {
        let kind = |config: &CollectionConfig| {
            let dense = config.vectors.by_name.get(name).map(|of| (of.dim, of.metric, of.is_multi));
            (dense, config.sparse_vector(name).map(|of| of.modifier == Some(Modifier::Idf)))
        };
        match self.collections().iter().skip(1).find(|other| kind(&other.config) != kind(&self.collection.config)) {
            None => Ok(()),
            Some(other) => {
                let collections = (self.collection.name.clone(), other.name.clone());
                Err(Error::VectorsDiffer { name: name.to_owned(), collections })
            }
        }
    }
}
