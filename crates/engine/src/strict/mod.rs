//! Strict mode: checks calls against the limits of their collection before they run (docs/protocol.md, "Strict mode"), and
//! against those of the caller, if it is a tenant that has some (docs/access.md, "Tenant quotas and rate limits").
//!
//! Invariants:
//! - Nothing of the collection's is checked unless its strict mode is enabled.
//! - A refused call has changed nothing and has taken no tokens from a rate limit. Only those for points that a query has looked
//!   up in other collections are gone, and those for the parts of a batch that have other shard keys. A dry run pays, too.
//! - Limits on sizes are checked against estimates, and only by writes. Concurrent writes may exceed them.
//!
//! What it deliberately does not do: protect the server itself; the search pool's queue, for example, has its own limit.

mod indexes;
mod rate;
mod tenant_filter;
mod tenant_sizes;
#[cfg(test)]
mod tests;
mod violation;

pub(crate) use rate::RateLimits;
pub use tenant_sizes::TenantSizesRead;
pub use violation::{RateExceeded, RetryLater, Violation};

use std::collections::BTreeMap;
use std::sync::Arc;

use quiver_cluster::Counts;
use quiver_control::{ReadKind, field_checksum};
use quiver_core::index::Stop;
use quiver_model::collection::{CollectionConfig, Datatype, StrictModeConfig};
use quiver_model::field_index::{FieldIndexKind, FieldIndexSchema};
use quiver_model::filter::{Match, Predicate};
use quiver_model::query::{GroupsRequest, IdfCorpus, QueryLevel, QueryRequest, Ranking, SearchOptions};
use quiver_model::vector::split_stored_name;
use quiver_model::{Condition, Filter, NamedVectors, Path, PointOp, PointSelector, Vector, VectorName};
use quiver_shard::{ReadError, Shard};
use serde::{Deserialize, Serialize};

use crate::fan_out::ShardRead;
use crate::filter_memory::{like_conditions, like_text_query};
use crate::read::{ANY_REPLICA, Count};
use crate::route::CollectionRoute;
use crate::{Engine, Error, Reach, ReadOptions, Scope, Tenant};
use indexes::{Missing, conditions, missing_in_filter, missing_in_formula};
use rate::BucketKey;

/// Points per shard that sizes are estimated from.
const SAMPLE_POINTS: usize = 256;
/// So much of them is in memory at once, unless a single point is larger.
const SAMPLE_BYTES_AT_ONCE: usize = 1 << 20;

/// A collection's limits and configuration.
#[derive(Clone, Copy)]
struct Strict<'a> {
    limits: &'a StrictModeConfig,
    config: &'a CollectionConfig,
    /// Restricts the caller to its points, if it is a tenant. It needs indexes as the request's own filters do.
    tenant: Option<&'a Filter>,
}

/// Estimated sizes of a shard or collection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Sizes {
    points: u64,
    vector_bytes: u64,
    payload_bytes: u64,
}

impl CollectionRoute {
    /// `None`: strict mode is off.
    fn strict(&self) -> Option<Strict<'_>> {
        self.strict_of(&self.collection.config)
    }

    fn strict_of<'a>(&'a self, config: &'a CollectionConfig) -> Option<Strict<'a>> {
        let tenant = self.tenant.as_deref().map(Tenant::filter);
        config.strict_limits().map(|limits| Strict { limits, config, tenant })
    }

    /// The buckets that calls take tokens from: of each collection its own and that of the tenant, if they have limits.
    fn buckets(&self, is_write: bool) -> Vec<BucketKey> {
        let mut buckets = Vec::new();
        for collection in self.collections() {
            let of_all = collection.config.strict_limits().map(|limits| (limits, None));
            let of_tenant = self.tenant.iter().map(|tenant| (tenant.limits(), Some(Arc::clone(tenant.fields()))));
            let bucket = |(limits, tenant): (&StrictModeConfig, _)| {
                let limit = if is_write { limits.write_rate_limit } else { limits.read_rate_limit };
                Some(BucketKey { collection: collection.created_index, tenant, is_write, limit: limit? })
            };
            buckets.extend(of_all.into_iter().chain(of_tenant).filter_map(bucket));
        }
        buckets
    }
}

/// The first field of `filter` that lacks an index, and the names of suitable types, sorted.
pub(crate) fn missing_index(
    indexes: &BTreeMap<Path, FieldIndexSchema>,
    filter: &Filter,
) -> Option<(Path, Vec<&'static str>)> {
    missing_in_filter(indexes, filter).map(|Missing { key, kinds }| (key, kinds))
}

impl Engine {
    /// Checks a batch of queries. What they cost is known once they are resolved.
    pub(crate) fn admit_queries(
        &self,
        route: &CollectionRoute,
        requests: &[QueryRequest],
        options: ReadOptions,
    ) -> Result<(), Error> {
        requests.iter().try_for_each(|request| self.admit_level(route, &request.root))?;
        let check = |strict: Strict<'_>| {
            if requests.len() > 1 {
                strict.at_most("search batch size", requests.len() as u64, strict.limits.search_max_batchsize)?;
            }
            requests.iter().try_for_each(|request| strict.query(&request.root, request.root.limit))
        };
        check_read(route, options, check)
    }

    /// As [`Engine::admit_queries`].
    pub(crate) fn admit_groups(
        &self,
        route: &CollectionRoute,
        request: &GroupsRequest,
        options: ReadOptions,
    ) -> Result<(), Error> {
        self.admit_level(route, &request.root)?;
        let check = |strict: Strict<'_>| {
            strict.query(&request.root, request.root.limit.saturating_mul(request.group_size))?;
            strict.group_by(&request.group_by)
        };
        check_read(route, options, check)
    }

    pub(crate) fn admit_retrieve(
        &self,
        route: &CollectionRoute,
        id_count: usize,
        options: ReadOptions,
    ) -> Result<(), Error> {
        check_read(route, options, |_| Ok(()))?;
        self.take_for_read(route, || id_count as u64)
    }

    /// Checks a read with a filter and, if any, a limit. `cost`: tokens without the filter's conditions.
    pub(crate) fn admit_listing(
        &self,
        route: &CollectionRoute,
        limit: Option<usize>,
        filter: Option<&Filter>,
        options: ReadOptions,
        cost: u64,
    ) -> Result<(), Error> {
        self.admit_filter(route, filter)?;
        let check = |strict: Strict<'_>| {
            if !route.context.covers_all_tenants {
                strict.tenant_filter(filter)?;
            }
            if let Some(limit) = limit {
                strict.at_most("limit", limit as u64, strict.limits.max_query_limit)?;
            }
            strict.filter(filter, strict.limits.unindexed_filtering_retrieve)
        };
        check_read(route, options, check)?;
        self.take_for_read(route, || cost.saturating_add(condition_count(filter)))
    }

    fn admit_level(&self, route: &CollectionRoute, level: &QueryLevel) -> Result<(), Error> {
        self.admit_filter(route, level.filter.as_ref())?;
        if let Some(quiver_model::query::IdfCorpus::Filter(corpus)) = &level.options.idf {
            self.reserve_for_route(route, corpus)?;
        }
        match &level.ranking {
            Ranking::Text { query, .. } if let Ok(key) = level.using.parse() => {
                self.reserve_for_route(route, &like_text_query(key, query))?;
            }
            Ranking::Formula(formula) => {
                self.reserve_for_route(route, &like_conditions(formula.expression.conditions()))?;
            }
            _ => {}
        }
        level.prefetch.iter().try_for_each(|source| self.admit_level(route, source))
    }

    fn admit_filter(&self, route: &CollectionRoute, filter: Option<&Filter>) -> Result<(), Error> {
        self.note_filter(route, filter);
        filter.map_or(Ok(()), |filter| self.reserve_for_route(route, filter))
    }

    fn reserve_for_route(&self, route: &CollectionRoute, filter: &Filter) -> Result<(), Error> {
        let mut collections = route.collections().iter();
        Ok(collections.try_for_each(|one| self.reserve_for_read((&one.config, route.shards.len()), filter))?)
    }

    /// Takes what a read costs from the rate limits.
    pub(crate) fn take_for_read(&self, route: &CollectionRoute, cost: impl FnOnce() -> u64) -> Result<(), Error> {
        let buckets = route.buckets(false);
        if buckets.is_empty() || route.context.is_retry {
            return Ok(());
        }
        self.shared.rate_limits.take(&buckets, cost()).map_err(Error::RateExceeded)
    }

    /// Refuses a read that costs at least so much, before any work is done for it. Takes nothing.
    pub(crate) fn check_for_read(&self, route: &CollectionRoute, cost: u64) -> Result<(), Error> {
        let buckets = route.buckets(false);
        if buckets.is_empty() || route.context.is_retry {
            return Ok(());
        }
        self.shared.rate_limits.check(&buckets, cost).map_err(Error::RateExceeded)
    }

    /// Checks a batch of writes, and returns its cost in rate limit tokens, of which a dry run has already taken `paid`.
    pub(crate) async fn admit_writes(
        &self,
        route: &CollectionRoute,
        scope: &Scope,
        ops: &[PointOp],
        paid: u64,
    ) -> Result<u64, Error> {
        let (strict, buckets) = (route.strict(), route.buckets(true));
        if let Some(strict) = strict {
            ops.iter().try_for_each(|op| strict.op(op)).map_err(Error::Strict)?;
        }
        if !buckets.is_empty() && !ops.iter().any(PointOp::is_by_filter) {
            // Nothing is read for callers that are beyond their rate already.
            let cost: u64 = ops.iter().map(|op| op.named_count().max(1) as u64).sum();
            self.shared.rate_limits.check(&buckets, cost.saturating_sub(paid)).map_err(Error::RateExceeded)?;
        }
        // Expired points and dropped vectors count until their shard wakes, so they must not keep it cold.
        let config = &route.collection.config;
        let may_shrink = route.context.is_dry_run() && (config.expiry.is_some() || !config.dropped_vectors.is_empty());
        if let Some(strict) = strict
            && !may_shrink
            && ops.iter().any(|op| strict.is_size_limited(op))
        {
            let whole = &self.active_route(route).await?;
            let mut sizes = if strict.has_byte_limit() {
                self.sizes(whole, SizesRead::new(strict.config)).await?
            } else {
                // Their number is known without reading any point.
                Sizes { points: self.count_passively(whole, None).await?, ..Sizes::default() }
            };
            if let Some(cold) = &whole.cold {
                sizes.points += cold.counts.points;
                sizes.vector_bytes += cold.counts.vector_bytes;
                sizes.payload_bytes += cold.counts.payload_bytes;
            }
            ops.iter().try_for_each(|op| strict.sizes(op, sizes)).map_err(Error::Strict)?;
        }
        if let Some(tenant) = &route.tenant {
            self.admit_sizes_of(tenant, route, scope, ops).await?;
        }
        if buckets.is_empty() {
            return Ok(0);
        }
        let mut cost: u64 = 0;
        for (place, op) in ops.iter().enumerate() {
            // A filter matches only points of the shard keys that it is for.
            let route = route.read_by(scope.selector(place))?;
            cost += self.affected_points(&route, op).await?.max(1);
        }
        self.shared.rate_limits.take(&buckets, cost.saturating_sub(paid)).map_err(Error::RateExceeded)?;
        Ok(cost)
    }

    /// Returns the route to all active shards of a write's collection, because limits on sizes also count those of other shard keys.
    async fn active_route(&self, route: &CollectionRoute) -> Result<CollectionRoute, Error> {
        match route.collection.is_custom_sharded() || route.context.is_dry_run() {
            true => Box::pin(self.route_to(&route.collection.name, Reach::Active)).await,
            false => Ok(route.clone()),
        }
    }

    /// Checks the creation of a field index.
    pub fn admit_field_index(&self, route: &CollectionRoute, key: &Path) -> Result<(), Error> {
        let Some(strict) = route.strict() else { return Ok(()) };
        let indexes = &strict.config.field_indexes;
        if let Some(limit) = strict.limits.max_payload_index_count
            && indexes.len() as u64 >= limit
            && !indexes.contains_key(key)
        {
            return Err(Error::Strict(Violation::FieldIndexes { limit }));
        }
        Ok(())
    }

    async fn sizes(&self, route: &CollectionRoute, read: impl ShardRead<Part = Sizes>) -> Result<Sizes, Error> {
        let parts = self.read_all_shards(route, read, ANY_REPLICA).await?;
        Ok(parts.into_iter().fold(Sizes::default(), |sum, part| Sizes {
            points: sum.points + part.points,
            vector_bytes: sum.vector_bytes + part.vector_bytes,
            payload_bytes: sum.payload_bytes + part.payload_bytes,
        }))
    }

    /// Number of points that an operation changes: that of its ids, or an estimate of those that its filter matches.
    async fn affected_points(&self, route: &CollectionRoute, op: &PointOp) -> Result<u64, Error> {
        let Some(PointSelector::Filter(filter)) = op.selector() else { return Ok(op.named_count() as u64) };
        let is_indexed = missing_in_filter(&route.collection.config.field_indexes, filter).is_none();
        // Counting by a filter without an index would cost as much as the write: half of all points are assumed.
        let counted = Count { filter: (is_indexed && !filter.is_empty()).then(|| filter.clone()) };
        let points = self.gather_one(route, counted, ANY_REPLICA).await?;
        Ok(if is_indexed || filter.is_empty() { points } else { points / 2 })
    }
}

fn check_read(
    route: &CollectionRoute,
    options: ReadOptions,
    check: impl Fn(Strict<'_>) -> Result<(), Violation>,
) -> Result<(), Error> {
    for strict in route.collections().iter().filter_map(|collection| route.strict_of(&collection.config)) {
        strict.at_most("timeout", options.timeout_s.unwrap_or(0), strict.limits.max_timeout).map_err(Error::Strict)?;
        check(strict).map_err(Error::Strict)?;
    }
    Ok(())
}

/// Returns the statistics that stand in for a shard while it is cold.
pub fn cold_counts(config: &CollectionConfig, shard: &Shard) -> Result<Counts, ReadError> {
    let Sizes { points, vector_bytes, payload_bytes } =
        SizesRead::new(config).estimated(shard, None, &Stop::default())?;
    let fields =
        shard.fields().into_iter().map(|(path, index)| (field_checksum(&path, &index.kind), index.point_count));
    let indexed_vectors = shard.status().indexed_vector_count;
    Ok(Counts { points, indexed_vectors, vector_bytes, payload_bytes, fields: fields.collect() })
}

/// Estimates a shard's sizes from some of its points.
#[derive(Serialize, Deserialize)]
pub struct SizesRead {
    datatypes: BTreeMap<VectorName, Datatype>,
}

impl SizesRead {
    fn new(config: &CollectionConfig) -> SizesRead {
        let vectors = config.vectors.by_name.iter();
        SizesRead { datatypes: vectors.filter_map(|(name, params)| Some((name.clone(), params.datatype?))).collect() }
    }

    /// Of the points that pass the filter.
    fn estimated(&self, shard: &Shard, filter: Option<&Filter>, stop: &Stop) -> Result<Sizes, ReadError> {
        let points = shard.count(filter, stop)?;
        let sample = shard.scroll(None, SAMPLE_POINTS, filter, stop)?;
        let (mut unread, mut seen, mut vector_bytes, mut payload_bytes) = (sample.as_slice(), 0, 0, 0);
        while !unread.is_empty() {
            stop.poll()?;
            let (some, missing) = shard.read_stored(unread, SAMPLE_BYTES_AT_ONCE).map_err(ReadError::Storage)?;
            vector_bytes += some.iter().map(|point| bytes_of(&point.vectors, &self.datatypes)).sum::<u64>();
            payload_bytes += some.iter().map(|point| point.payload_len() as u64).sum::<u64>();
            seen += some.len() as u64;
            unread = &unread[some.len() + missing.len()..];
        }
        let scaled = |bytes: u64| match seen {
            0 => 0,
            seen => (u128::from(bytes) * u128::from(points) / u128::from(seen)) as u64,
        };
        Ok(Sizes { points, vector_bytes: scaled(vector_bytes), payload_bytes: scaled(payload_bytes) })
    }
}

impl ShardRead for SizesRead {
    const WHAT: &'static str = "estimating sizes";
    const KIND: ReadKind = ReadKind::Sizes;
    type Part = Sizes;

    fn part(&self, shard: &Shard, stop: &Stop) -> Result<Sizes, ReadError> {
        self.estimated(shard, None, stop)
    }
}

fn bytes_of(vectors: &NamedVectors, datatypes: &BTreeMap<VectorName, Datatype>) -> u64 {
    let value_bytes = |name: &str| match datatypes.get(split_stored_name(name).0) {
        Some(Datatype::Uint8) => 1,
        Some(Datatype::Float16) => 2,
        _ => 4,
    };
    let bytes = |(name, vector): (&VectorName, &Vector)| match vector {
        Vector::Dense(values) => values.len() * value_bytes(name),
        Vector::Multi(rows) => rows.values().len() * value_bytes(name),
        Vector::Sparse(sparse) => sparse.len() * (size_of::<u32>() + size_of::<f32>()),
        Vector::Pending(_) => 0,
    };
    vectors.iter().map(bytes).sum::<usize>() as u64
}

impl Strict<'_> {
    fn at_most(&self, name: &'static str, value: u64, limit: Option<u64>) -> Result<(), Violation> {
        match limit {
            Some(limit) if value > limit => Err(Violation::Above { name, value, limit }),
            _ => Ok(()),
        }
    }

    /// Checks a whole query. `limit`: the number of its results.
    fn query(&self, root: &QueryLevel, limit: usize) -> Result<(), Violation> {
        self.tenant_filter_of_query(root)?;
        self.level(root, limit)
    }

    /// Checks a level of a query and those below. `limit`: the number of its results.
    fn level(&self, level: &QueryLevel, limit: usize) -> Result<(), Violation> {
        level.prefetch.iter().try_for_each(|source| self.level(source, source.limit))?;
        if level.prefetch.is_empty() {
            self.graph(level)?;
        }
        if let Ranking::Formula(formula) = &level.ranking
            && self.limits.unindexed_filtering_retrieve == Some(false)
            && let Some(Missing { key, kinds }) = missing_in_formula(&self.config.field_indexes, formula)
        {
            return Err(Violation::FormulaUnindexed { key, kinds });
        }
        self.at_most("limit", limit as u64, self.limits.max_query_limit)?;
        self.filter(level.filter.as_ref(), self.limits.unindexed_filtering_retrieve)?;
        self.options(&level.options)
    }

    fn options(&self, options: &SearchOptions) -> Result<(), Violation> {
        if let (Some(value), Some(limit)) = (options.oversampling, self.limits.search_max_oversampling)
            && value > limit
        {
            return Err(Violation::Oversampling { value, limit });
        }
        self.at_most("hnsw_ef", options.ef.unwrap_or(0) as u64, self.limits.search_max_hnsw_ef)?;
        if let Some(IdfCorpus::Filter(corpus)) = &options.idf {
            self.filter(Some(corpus), self.limits.unindexed_filtering_retrieve)?;
        }
        match options.exact && self.limits.search_allow_exact == Some(false) {
            true => Err(Violation::Exact),
            false => Ok(()),
        }
    }

    /// If exact searches are forbidden, a dense vector must have a graph, or graphs per tenant and a filter by tenant.
    fn graph(&self, level: &QueryLevel) -> Result<(), Violation> {
        let compares_vectors = matches!(
            level.ranking,
            Ranking::Nearest(_)
                | Ranking::Mmr { .. }
                | Ranking::Recommend { .. }
                | Ranking::Discover { .. }
                | Ranking::Context(_)
                | Ranking::RelevanceFeedback(_)
        );
        if !compares_vectors || self.limits.search_allow_exact != Some(false) {
            return Ok(());
        }
        let Some(params) = self.config.vectors.by_name.get(&level.using) else { return Ok(()) };
        if self.config.hnsw_params(params).m > 0 {
            return Ok(());
        }
        let filters = level.filter.iter().chain(self.tenant);
        let has_tenant_filter = filters.flat_map(indexes::keys).any(|key| self.config.is_tenant_key(key));
        let payload_m = params.hnsw.and_then(|hnsw| hnsw.payload_m).or(self.config.hnsw.payload_m).unwrap_or(0);
        if has_tenant_filter && payload_m > 0 {
            return Ok(());
        }
        Err(Violation::NoGraph { using: level.using.clone(), has_tenant_filter })
    }

    /// `unindexed`: whether fields without an index may be filtered by.
    fn filter(&self, filter: Option<&Filter>, unindexed: Option<bool>) -> Result<(), Violation> {
        if let Some(filter) = filter {
            if let Some(key) = substring_key(filter) {
                return Err(Violation::Substring { key: key.clone() });
            }
            let count = condition_count(Some(filter));
            if let Some(limit) = self.limits.filter_max_conditions
                && count > limit
            {
                return Err(Violation::Conditions { count, limit });
            }
            let size = condition_size(filter);
            if let Some(limit) = self.limits.condition_max_size
                && size > limit
            {
                return Err(Violation::ConditionSize { size, limit });
            }
        }
        let missing = |filter| missing_in_filter(&self.config.field_indexes, filter);
        if unindexed == Some(false)
            && let Some(Missing { key, kinds }) = filter.into_iter().chain(self.tenant).find_map(missing)
        {
            return Err(Violation::FilterUnindexed { key, kinds });
        }
        Ok(())
    }

    /// Grouping needs an index that can match values.
    fn group_by(&self, key: &Path) -> Result<(), Violation> {
        if self.limits.unindexed_filtering_retrieve != Some(false) {
            return Ok(());
        }
        let Some(schema) = self.config.field_indexes.get(key) else {
            return Err(Violation::GroupUnindexed { key: key.clone() });
        };
        let kind = match &schema.kind {
            FieldIndexKind::Keyword(_) | FieldIndexKind::Uuid | FieldIndexKind::Bool => return Ok(()),
            FieldIndexKind::Integer(params) if params.lookup != Some(false) => return Ok(()),
            FieldIndexKind::Integer(_) => "Integer",
            FieldIndexKind::Float => "Float",
            FieldIndexKind::Geo => "Geo",
            FieldIndexKind::Text(_) => "Text",
            FieldIndexKind::Datetime | FieldIndexKind::Expiry(_) => "Datetime",
        };
        Err(Violation::GroupIndexKind { key: key.clone(), kind })
    }

    /// The checks of a write that do not depend on stored data.
    fn op(&self, op: &PointOp) -> Result<(), Violation> {
        let batch = self.limits.upsert_max_batchsize;
        match op {
            PointOp::Upsert { points, .. } => {
                self.at_most("upsert limit", points.len() as u64, batch)?;
                points.iter().try_for_each(|point| self.vectors(&point.vectors))?;
            }
            PointOp::UpdateVectors { points, .. } => {
                self.at_most("update limit", points.len() as u64, batch)?;
                points.iter().try_for_each(|point| self.vectors(&point.vectors))?;
            }
            _ => {}
        }
        match op.selector() {
            Some(PointSelector::Filter(filter)) => self.filter(Some(filter), self.limits.unindexed_filtering_update),
            // The points are named. An `update_filter` is asked of no others, so it needs no index.
            _ => Ok(()),
        }
    }

    fn vectors(&self, vectors: &NamedVectors) -> Result<(), Violation> {
        for (name, vector) in vectors {
            let (limit, got) = match vector {
                Vector::Dense(_) | Vector::Pending(_) => continue,
                Vector::Multi(rows) => (self.limits.max_vectors(name), rows.rows().len() as u64),
                Vector::Sparse(sparse) => (self.limits.max_length(name), sparse.len() as u64),
            };
            let Some(limit) = limit.filter(|limit| got > *limit) else { continue };
            let name = name.clone();
            return Err(match vector {
                Vector::Sparse(_) => Violation::SparseVectorLength { name, limit, got },
                _ => Violation::MultiVectorRows { name, limit, got },
            });
        }
        Ok(())
    }

    fn has_byte_limit(&self) -> bool {
        let limits = self.limits;
        limits.max_collection_vector_size_bytes.is_some() || limits.max_collection_payload_size_bytes.is_some()
    }

    /// Whether limits on the collection's sizes apply to the operation.
    fn is_size_limited(&self, op: &PointOp) -> bool {
        match op {
            PointOp::Upsert { .. } | PointOp::UpdateVectors { .. } => {
                self.limits.max_points_count.is_some() || self.has_byte_limit()
            }
            PointOp::SetPayload { .. } | PointOp::OverwritePayload { .. } => {
                self.limits.max_collection_payload_size_bytes.is_some()
            }
            _ => false,
        }
    }

    fn sizes(&self, op: &PointOp, sizes: Sizes) -> Result<(), Violation> {
        let full = |size: u64, limit: Option<u64>| limit.filter(|limit| size >= *limit);
        let adds_vectors = matches!(op, PointOp::Upsert { .. } | PointOp::UpdateVectors { .. });
        if !self.is_size_limited(op) {
            return Ok(());
        }
        if adds_vectors {
            if let Some(limit) = full(sizes.vector_bytes, self.limits.max_collection_vector_size_bytes) {
                return Err(Violation::VectorBytes { limit });
            }
            if let Some(limit) = full(sizes.points, self.limits.max_points_count) {
                return Err(Violation::Points { limit });
            }
        }
        match full(sizes.payload_bytes, self.limits.max_collection_payload_size_bytes) {
            Some(limit) => Err(Violation::PayloadBytes { limit }),
            None => Ok(()),
        }
    }
}

/// Number of conditions at any depth, without inner filters themselves.
pub(crate) fn condition_count(filter: Option<&Filter>) -> u64 {
    let count = |condition: &Condition| match condition {
        Condition::Filter(inner) | Condition::Nested { filter: inner, .. } => condition_count(Some(inner)),
        _ => 1,
    };
    filter.into_iter().flat_map(conditions).map(count).sum()
}

/// Length of the longest list in a condition.
fn condition_size(filter: &Filter) -> u64 {
    let predicate_size = |predicate: &Predicate| match predicate {
        Predicate::Match(Match::AnyInteger(values) | Match::ExceptInteger(values)) => values.len(),
        Predicate::Match(Match::AnyKeyword(values) | Match::ExceptKeyword(values)) => values.len(),
        _ => 0,
    };
    let size = |condition: &Condition| match condition {
        Condition::Field(field) => field.predicates.iter().map(predicate_size).max().unwrap_or(0) as u64,
        Condition::HasId(ids) => ids.len() as u64,
        Condition::Filter(inner) | Condition::Nested { filter: inner, .. } => condition_size(inner),
        _ => 0,
    };
    conditions(filter).map(size).max().unwrap_or(0)
}

fn substring_key(filter: &Filter) -> Option<&Path> {
    conditions(filter).find_map(|condition| match condition {
        Condition::Field(field) => {
            let is_substring = |predicate: &Predicate| matches!(predicate, Predicate::Match(Match::Substring(_)));
            field.predicates.iter().any(is_substring).then_some(&field.key)
        }
        Condition::Filter(inner) | Condition::Nested { filter: inner, .. } => substring_key(inner),
        _ => None,
    })
}
