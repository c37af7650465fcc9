//! The route that the deprecated [`Service::engine`](super::Service::engine) hands out.

use std::sync::Arc;

use quiver_cluster::Collection;
use quiver_control::{RunningShard, ShardRoute};
use quiver_engine::RequestContext;
use quiver_engine::route::CollectionRoute;
use quiver_model::collection::ShardKeySelector;

use super::{Error, Tenant};

/// A [`CollectionRoute`] whose methods return the released error. It repeats the fields, because callers may move them out.
#[derive(Clone)]
pub struct Route {
    pub collection: Arc<Collection>,
    pub several: Option<Arc<[Arc<Collection>]>>,
    pub shards: Arc<[ShardRoute]>,
    pub tenant: Option<Arc<Tenant>>,
    pub has_data_format_2: bool,
    pub context: RequestContext,
}

impl From<CollectionRoute> for Route {
    fn from(route: CollectionRoute) -> Route {
        let CollectionRoute { collection, several, shards, tenant, has_data_format_2, context, .. } = route;
        Route { collection, several, shards, tenant, has_data_format_2, context }
    }
}

impl Route {
    pub(super) fn inner(&self) -> CollectionRoute {
        let Route { collection, several, shards, tenant, has_data_format_2, context } = self.clone();
        CollectionRoute { collection, several, shards, cold: None, tenant, has_data_format_2, context }
    }

    pub fn read_by(&self, selector: Option<&ShardKeySelector>) -> Result<Route, Error> {
        Ok(self.inner().read_by(selector)?.into())
    }

    pub fn written_by(&self, selector: Option<&ShardKeySelector>) -> Result<Vec<Route>, Error> {
        Ok(self.inner().written_by(selector)?.into_iter().map(Route::from).collect())
    }

    pub fn local(&self) -> impl Iterator<Item = &Arc<RunningShard>> {
        self.shards.iter().filter_map(ShardRoute::local)
    }

    pub fn only_local(&self) -> Option<&Arc<RunningShard>> {
        self.inner().only_local().and(self.local().next())
    }
}
