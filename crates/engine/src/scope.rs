//! The target of a call: a collection, and with custom sharding some shard keys. See docs/protocol.md, "Shard keys".

use std::collections::HashMap;

use quiver_control::ShardRoute;
use quiver_model::collection::{ShardKey, ShardKeySelector};
use quiver_model::payload::PayloadForm;
use quiver_model::write::Precondition;

use crate::route::CollectionRoute;
use crate::{Error, Reach};

/// A collection's name or alias, for reads also a list of these, and the shard keys and the precondition of each request of the call.
#[derive(Clone, Debug, PartialEq)]
pub struct Scope {
    pub(crate) collection: String,
    /// By the request's position in its batch; `None`, or beyond the end: no key was given.
    selectors: Vec<Option<ShardKeySelector>>,
    /// Whether a search finds only the best point of an id that is under several keys.
    pub(crate) has_ids_once: bool,
    /// Whether an error that one query of a batch has caused fails only that query.
    pub(crate) has_errors_per_query: bool,
    /// Whether retrieved points come with their versions.
    pub(crate) shows_versions: bool,
    /// Whether a scroll or a count is meant to cover all tenants.
    pub(crate) covers_all_tenants: bool,
    pub(crate) payload_form: PayloadForm,
    /// As `selectors`, for writes.
    preconditions: Vec<Option<Precondition>>,
}

impl Scope {
    /// One request, for the shards of these keys.
    pub fn keyed(collection: impl Into<String>, selector: Option<ShardKeySelector>) -> Scope {
        Scope::each(collection, vec![selector])
    }

    /// A batch, each of whose requests has its own keys.
    pub fn each(collection: impl Into<String>, selectors: Vec<Option<ShardKeySelector>>) -> Scope {
        Scope {
            collection: collection.into(),
            selectors,
            has_ids_once: false,
            has_errors_per_query: false,
            shows_versions: false,
            covers_all_tenants: false,
            payload_form: PayloadForm::Parsed,
            preconditions: Vec::new(),
        }
    }

    /// For the old searches, which find only the best point of an id that is under several keys.
    pub fn with_ids_once(self) -> Scope {
        Scope { has_ids_once: true, ..self }
    }

    /// For batches of queries: whether an error that one of them has caused fails only that query.
    pub fn with_errors_per_query(self, has_errors_per_query: bool) -> Scope {
        Scope { has_errors_per_query, ..self }
    }

    /// For retrievals: whether the points come with their versions.
    pub fn with_versions(self, shows_versions: bool) -> Scope {
        Scope { shows_versions, ..self }
    }

    /// Sets whether a scroll or a count is meant to cover all tenants, which satisfies `require_tenant_filter`. A tenant token
    /// still sees only its own points.
    pub fn with_all_tenants(self, covers_all_tenants: bool) -> Scope {
        Scope { covers_all_tenants, ..self }
    }

    /// Lets a read return payloads as their stored JSON text, for a caller that does not look into them.
    pub fn with_payload_text(self) -> Scope {
        Scope { payload_form: PayloadForm::Text, ..self }
    }

    /// With a precondition, or none, for each write.
    pub fn only_if(self, mut preconditions: Vec<Option<Precondition>>) -> Scope {
        preconditions.truncate(preconditions.iter().rposition(Option::is_some).map_or(0, |last| last + 1));
        Scope { preconditions, ..self }
    }

    /// The precondition of the write at `place` of the batch.
    pub fn precondition(&self, place: usize) -> Option<&Precondition> {
        self.preconditions.get(place).and_then(Option::as_ref)
    }

    /// The shard keys of the request at `place` of the batch.
    pub(crate) fn selector(&self, place: usize) -> Option<&ShardKeySelector> {
        self.selectors.get(place).and_then(Option::as_ref)
    }

    /// Returns the shards that a batch of `count` reads needs.
    pub(crate) fn reach(&self, count: usize) -> Reach<'_> {
        if (0..count).all(|place| self.selector(place).is_some()) { Reach::Keys(&self.selectors) } else { Reach::All }
    }

    /// Returns the shards that its writes need. A write that lacks its shard key is refused, so it needs none.
    pub(crate) fn reach_of_writes(&self) -> Reach<'_> {
        Reach::Keys(&self.selectors)
    }

    /// The target of the request at `place` of the batch alone.
    pub(crate) fn of_request(&self, place: usize) -> Scope {
        Scope::keyed(&self.collection, self.selector(place).cloned())
    }

    /// Whether [`Scope::by_selector`] would put `count` requests into exactly one group.
    pub(crate) fn has_one_selector(&self, count: usize) -> bool {
        count > 0 && (1..count).all(|place| self.selector(place) == self.selector(0))
    }

    /// Groups the positions of `count` requests by their shard keys, in the order of their first requests.
    pub(crate) fn by_selector(&self, count: usize) -> Vec<(Option<&ShardKeySelector>, Vec<usize>)> {
        let mut groups: Vec<(Option<&ShardKeySelector>, Vec<usize>)> = Vec::new();
        // A large batch may have as many selectors as requests, also of keys that do not exist.
        let mut known: HashMap<Option<&ShardKeySelector>, usize> = HashMap::new();
        for place in 0..count {
            let selector = self.selector(place);
            let group = *known.entry(selector).or_insert(groups.len());
            match groups.get_mut(group) {
                Some((_, places)) => places.push(place),
                None => groups.push((selector, vec![place])),
            }
        }
        groups
    }
}

impl From<&str> for Scope {
    fn from(collection: &str) -> Scope {
        Scope::each(collection, Vec::new())
    }
}

impl From<&String> for Scope {
    fn from(collection: &String) -> Scope {
        Scope::from(collection.as_str())
    }
}

impl CollectionRoute {
    /// This does for a route what [`Scope::with_payload_text`] does for a request.
    pub fn with_payload_text(mut self) -> CollectionRoute {
        self.context.payload_form = PayloadForm::Text;
        self
    }

    /// The shards a read goes to: those of the keys it names, or all.
    pub fn read_by(&self, selector: Option<&ShardKeySelector>) -> Result<CollectionRoute, Error> {
        let Some(selector) = selector else { return Ok(self.clone()) };
        let keys = self.keys_of(selector)?;
        Ok(self.only(|shard_route| shard_route.place().key.as_ref().is_some_and(|key| keys.contains(&key))))
    }

    /// Returns the route of a scroll or a count.
    pub(crate) fn listed_by(&self, scope: &Scope) -> Result<CollectionRoute, Error> {
        let mut route = self.read_by(scope.selector(0))?;
        route.context.covers_all_tenants = scope.covers_all_tenants;
        route.context.payload_form = scope.payload_form;
        Ok(route)
    }

    /// The shards a write goes to: one route per shard key, as it is applied to each key separately. Without custom sharding
    /// one route with all shards.
    pub fn written_by(&self, selector: Option<&ShardKeySelector>) -> Result<Vec<CollectionRoute>, Error> {
        match selector {
            Some(selector) => {
                let keys = self.keys_of(selector)?;
                Ok(keys
                    .into_iter()
                    .map(|key| self.only(|shard_route| shard_route.place().key.as_ref() == Some(key)))
                    .collect())
            }
            None if self.collection.is_custom_sharded() => Err(Error::ShardKeyNeeded),
            None => Ok(vec![self.clone()]),
        }
    }

    /// The keys, each once. Fails if one does not exist.
    fn keys_of<'a>(&self, selector: &'a ShardKeySelector) -> Result<Vec<&'a ShardKey>, Error> {
        let exists = |key: &ShardKey| self.collections().iter().any(|one| one.shard_keys.contains_key(key));
        let named = match selector {
            ShardKeySelector::Keys(keys) => keys.iter().collect(),
            ShardKeySelector::WithFallback { target, .. } if exists(target) => vec![target],
            ShardKeySelector::WithFallback { fallback, .. } if exists(fallback) => vec![fallback],
            ShardKeySelector::WithFallback { target, fallback } => {
                return Err(Error::ShardKeysNotFound { target: target.clone(), fallback: fallback.clone() });
            }
        };
        let mut keys: Vec<&ShardKey> = Vec::with_capacity(named.len());
        for key in named {
            if !exists(key) {
                return Err(Error::ShardKeyNotFound { key: key.clone() });
            }
            if !keys.contains(&key) {
                keys.push(key);
            }
        }
        Ok(keys)
    }

    fn only(&self, is_meant: impl Fn(&ShardRoute) -> bool) -> CollectionRoute {
        let shards = self.shards.iter().filter(|shard_route| is_meant(shard_route)).cloned().collect();
        CollectionRoute { shards, ..self.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(number: u64) -> Option<ShardKeySelector> {
        Some(ShardKeySelector::Keys(vec![ShardKey::Number(number)]))
    }

    #[test]
    fn requests_are_grouped_by_their_keys_in_the_order_of_the_first_ones() {
        let scope = Scope::each("c", vec![keys(2), None, keys(1), keys(2)]);
        let (one, two) = (keys(1), keys(2));
        let want = [(two.as_ref(), vec![0, 3]), (None, vec![1, 4]), (one.as_ref(), vec![2])];
        assert_eq!(scope.by_selector(5), want);
        for count in 0..=5 {
            assert_eq!(scope.has_one_selector(count), scope.by_selector(count).len() == 1);
        }
    }

    /// It would take ten minutes to compare each key with all others.
    #[test]
    fn a_batch_may_have_very_many_keys() {
        let count = 300_000;
        let scope = Scope::each("c", (0..count as u64).map(keys).collect());
        assert_eq!(scope.by_selector(count).len(), count);
    }
}
