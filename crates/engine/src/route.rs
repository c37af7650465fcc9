//! The route of a call: its collection and the shards that it goes to.

use std::sync::Arc;

use quiver_cluster::{ColdTotals, Collection};
use quiver_control::{RunningShard, ShardRoute};
use quiver_model::collection::ShardKey;
use quiver_model::{ShardId, VectorSelector};

use crate::context::RequestContext;
use crate::several::Origins;
use crate::{Error, Tenant};

/// A collection, or several, with its shards, as one call sees them throughout.
#[derive(Clone)]
pub struct CollectionRoute {
    /// Of several the first.
    pub collection: Arc<Collection>,
    /// All of them, if a list or an alias of several was named.
    pub several: Option<Arc<[Arc<Collection>]>>,
    /// All, or those of some shard keys; in the collection's order.
    pub shards: Arc<[ShardRoute]>,
    /// The sums over the cold shards, if the route leads to [the active ones](crate::Reach::Active) and there are others.
    pub cold: Option<Arc<ColdTotals>>,
    /// Whose points are read and written; `None`: all.
    pub tenant: Option<Arc<Tenant>>,
    /// See [`Collection::index_base`].
    pub has_data_format_2: bool,
    /// The state of the request that looked up this route.
    pub context: RequestContext,
}

/// What the points of a shard are shown with.
#[derive(Clone, Default)]
pub(crate) struct ShardLabel {
    pub(crate) key: Option<ShardKey>,
    /// See [`Collection::index_base`].
    pub(crate) index_base: u64,
    /// In a read of several.
    pub(crate) collection: Option<Arc<str>>,
}

impl CollectionRoute {
    /// The one, or all of several.
    pub(crate) fn collections(&self) -> &[Arc<Collection>] {
        self.several.as_deref().unwrap_or(std::slice::from_ref(&self.collection))
    }

    /// The collection of one of its shards.
    pub(crate) fn collection_of(&self, shard: ShardId) -> &Arc<Collection> {
        self.collections().get(self.origin_of(shard)).unwrap_or(&self.collection)
    }

    fn origin_of(&self, shard: ShardId) -> usize {
        self.several.as_ref().and_then(|all| all.iter().position(|one| one.shards.contains(&shard))).unwrap_or(0)
    }

    pub(crate) fn origins(&self) -> Origins {
        let shards = self.several.iter().flat_map(|_| self.shards.iter());
        Origins(shards.map(|shard_route| self.origin_of(shard_route.id())).collect())
    }

    /// The only shard, if there is one and it is on this node.
    pub fn only_local(&self) -> Option<&Arc<RunningShard>> {
        match &*self.shards {
            [shard_route] => shard_route.local(),
            _ => None,
        }
    }

    /// The shards on this node.
    pub fn local(&self) -> impl Iterator<Item = &Arc<RunningShard>> {
        self.shards.iter().filter_map(ShardRoute::local)
    }

    /// Whether the collection, or one of several, has a vector of this name.
    pub(crate) fn check_vector(&self, name: &str) -> Result<(), Error> {
        match self.collections().iter().any(|one| one.config.has_vector(name)) {
            true => Ok(()),
            false => Err(Error::VectorNameUnknown { name: name.to_owned() }),
        }
    }

    /// Whether the collection has the vectors that a read returns.
    pub(crate) fn check_shown(&self, with_vectors: &VectorSelector) -> Result<(), Error> {
        match with_vectors {
            VectorSelector::Names(names) => names.iter().try_for_each(|name| self.check_vector(name)),
            VectorSelector::None | VectorSelector::All => Ok(()),
        }
    }

    /// What the points of each shard are shown with, in their order.
    pub(crate) fn labels(&self) -> Vec<ShardLabel> {
        let label = |shard_route: &ShardRoute| {
            let collection = self.collection_of(shard_route.id());
            let name = self.several.as_ref().map(|_| collection.name.as_str());
            // Clients that know no `collection` show it in this way.
            let key = shard_route.place().key.clone().or_else(|| name.map(|name| ShardKey::Keyword(name.to_owned())));
            let index_base = shard_route.index_base(collection, self.has_data_format_2);
            ShardLabel { key, index_base, collection: name.map(Arc::from) }
        };
        self.shards.iter().map(label).collect()
    }
}
