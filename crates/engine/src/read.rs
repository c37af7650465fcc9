//! Reads of points by id, page by page, and counts.

use std::borrow::Cow;
use std::sync::Arc;

use quiver_control::ReadKind;
use quiver_core::index::Stop;
use quiver_model::query::{OrderBy, OrderValue, ScrollRequest};
use quiver_model::{Filter, PayloadSelector, PointId, Record, VectorSelector};
use quiver_shard::{ReadError, Shard};
use serde::{Deserialize, Serialize};

use crate::checks::check_room_for_selector;
use crate::explain::Outline;
use crate::fan_out::{
    FanOutRead, Fetch, FetchOf, FetchRead, FetchedPoints, MergeContext, Merged, ShardRead, and_unexpired,
};
use crate::merge::first_ids;
use crate::query::in_order;
use crate::reach::Reach;
use crate::retry::Accepts;
use crate::route::CollectionRoute;
use crate::several::Origins;
use crate::versions::WithVersions;
use crate::{Consistency, Engine, Error, ReadOptions, RequestContext, Scope, ScrollPage, Tenant};

/// For reads within another call, without a deadline of their own.
pub const LINEARIZABLE: ReadOptions =
    ReadOptions { consistency: Consistency::Linearizable, deadline: None, timeout_s: None };
/// As [`LINEARIZABLE`], from any replica as it stands.
pub const ANY_REPLICA: ReadOptions = ReadOptions { consistency: Consistency::Any, ..LINEARIZABLE };

impl Engine {
    /// In the order of `ids`; duplicates once; unknown ids left out.
    pub async fn retrieve(
        &self,
        scope: impl Into<Scope>,
        ids: Vec<PointId>,
        with_payload: PayloadSelector,
        with_vectors: VectorSelector,
        options: ReadOptions,
    ) -> Result<Vec<Record>, Error> {
        let (scope, read) = (&scope.into(), &RecordsRead { ids, with_payload, with_vectors });
        self.read_from(&scope.collection, Accepts::Several, scope.reach(1), options, |route| async move {
            let mut route = route.read_by(scope.selector(0))?;
            route.context.payload_form = scope.payload_form;
            route.check_shown(&read.with_vectors)?;
            check_room_for_selector(&read.with_payload)?;
            self.admit_retrieve(&route, read.ids.len(), options)?;
            let route = self.lazy_barrier(route, options).await?;
            match scope.shows_versions {
                true => Box::pin(self.gather_one(&route, WithVersions(read.clone()), options)).await,
                false => self.gather_one(&route, read.clone(), options).await,
            }
        })
        .await
    }

    /// One page in ascending id order.
    pub async fn scroll(
        &self,
        scope: impl Into<Scope>,
        request: ScrollRequest,
        options: ReadOptions,
    ) -> Result<ScrollPage, Error> {
        let (scope, request) = (&scope.into(), &request);
        self.read_from(&scope.collection, Accepts::Several, scope.reach(1), options, |route| async move {
            let route = route.listed_by(scope)?;
            route.check_shown(&request.with_vectors)?;
            check_room_for_selector(&request.with_payload)?;
            self.admit_listing(&route, Some(request.limit), request.filter.as_ref(), options, 1)?;
            if let Some(order) = &request.order_by {
                route.check_indexed(&order.key, |key| Error::NoRangeIndex { key })?;
            }
            let route = self.lazy_barrier(route, options).await?;
            self.gather_one(&route, Scroll::new(request.clone()), options).await
        })
        .await
    }

    /// Exact, always.
    pub async fn count(
        &self,
        scope: impl Into<Scope>,
        filter: Option<Filter>,
        options: ReadOptions,
    ) -> Result<u64, Error> {
        let (scope, read) = (&scope.into(), &Count { filter });
        self.read_from(&scope.collection, Accepts::Several, scope.reach(1), options, |route| async move {
            let route = route.listed_by(scope)?;
            self.admit_listing(&route, None, read.filter.as_ref(), options, 1)?;
            let route = self.lazy_barrier(route, options).await?;
            self.gather_one(&route, read.clone(), options).await
        })
        .await
    }

    /// As [`Engine::route_for_read`], for a collection in which a query looks up points.
    pub(crate) async fn lookup_route(
        &self,
        context: &RequestContext,
        collection: &str,
        reach: Reach<'_>,
        options: ReadOptions,
    ) -> Result<CollectionRoute, Error> {
        match self.route_for_read(context, collection, reach, options).await {
            Err(Error::CollectionNotFound { name }) => Err(Error::LookupNotFound { name }),
            found => found,
        }
    }
}

/// Records by id; duplicates and unknown ids left out.
#[derive(Clone)]
pub(crate) struct RecordsRead {
    pub(crate) ids: Vec<PointId>,
    pub(crate) with_payload: PayloadSelector,
    pub(crate) with_vectors: VectorSelector,
}

impl FetchRead for RecordsRead {
    const WHAT: &'static str = "retrieving points";
    type Output = Vec<Record>;

    fn outline(&self) -> Outline {
        Outline::of_filter(None, Some(self.ids.len()))
    }

    fn fetch(&self) -> Option<Fetch> {
        Some(Fetch {
            of: FetchOf::Ids(self.ids.clone()),
            filter: None,
            with_payload: self.with_payload.clone(),
            with_vectors: self.with_vectors.clone(),
        })
    }

    fn finish(&self, mut found: FetchedPoints, _stop: &Stop) -> Result<Vec<Record>, ReadError> {
        Ok(found.take_all(&self.ids).into_iter().map(|(_, record)| record).collect())
    }
}

/// One shard's part of a scroll.
#[derive(Clone, Serialize, Deserialize)]
pub struct ScrollRead {
    filter: Option<Arc<Filter>>,
    order_by: Option<OrderBy>,
    offset: Option<PointId>,
    limit: usize,
}

/// The answer to a [`ScrollRead`].
#[derive(Serialize, Deserialize)]
pub enum ScrollPart {
    Ids(Vec<PointId>),
    Ordered(Vec<(OrderValue, PointId)>),
}

impl ShardRead for ScrollRead {
    const WHAT: &'static str = "scroll";
    const KIND: ReadKind = ReadKind::Scroll;
    type Part = ScrollPart;

    fn conditions(&self) -> Option<Cow<'_, Filter>> {
        self.filter.as_deref().map(Cow::Borrowed)
    }

    fn part(&self, shard: &Shard, stop: &Stop) -> Result<ScrollPart, ReadError> {
        let filter = self.filter.as_deref();
        match &self.order_by {
            Some(order) => shard.order_by(order, filter, None, self.limit, stop).map(ScrollPart::Ordered),
            // One more than the page has: the first point of the next page.
            None => shard.scroll(self.offset.clone(), self.limit.saturating_add(1), filter, stop).map(ScrollPart::Ids),
        }
    }

    fn without_expired(&self, unexpired: &Filter) -> Option<ScrollRead> {
        Some(ScrollRead { filter: Some(Arc::new(and_unexpired(self.filter.as_deref(), unexpired))), ..self.clone() })
    }
}

/// A page before its points are read.
pub enum PageIds {
    /// By id, each with the position of its shard, and the first id of the next page.
    ById(Vec<(usize, PointId)>, Option<PointId>),
    /// Once for each value of a point, with the position of its shard.
    Ordered(Vec<(OrderValue, PointId, usize)>),
}

/// A page of points.
pub struct Scroll {
    asked: Arc<ScrollRead>,
    with_payload: PayloadSelector,
    with_vectors: VectorSelector,
}

impl Scroll {
    pub fn new(request: ScrollRequest) -> Scroll {
        let ScrollRequest { offset, limit, filter, order_by, with_payload, with_vectors } = request;
        let asked = Arc::new(ScrollRead { filter: filter.map(Arc::new), order_by, offset, limit });
        Scroll { asked, with_payload, with_vectors }
    }

    /// Merges the parts of the shards into one page.
    fn page(&self, parts: Vec<ScrollPart>, origins: &Origins) -> PageIds {
        let (mut pages, mut ordered) = (Vec::new(), Vec::new());
        for (place, part) in parts.into_iter().enumerate() {
            match part {
                ScrollPart::Ids(ids) => pages.push(ids),
                ScrollPart::Ordered(part) => ordered.extend(part.into_iter().map(|(value, id)| (value, id, place))),
            }
        }
        let limit = self.asked.limit;
        if let Some(order) = &self.asked.order_by {
            in_order(order, &mut ordered);
            // A point that was copied to another shard key comes once.
            ordered.dedup_by_key(|(value, id, place)| (*value, origins.point(*place, id)));
            ordered.truncate(limit);
            return PageIds::Ordered(ordered);
        }
        let mut hits = first_ids(pages, usize::MAX, origins);
        // The offset is an id, so a page has its points in all collections or in none. If they are more than the limit, it has just them.
        let end = match hits.get(limit).map(|(_, cut)| (hits.partition_point(|(_, id)| id < cut), cut)) {
            Some((0, cut)) => hits.partition_point(|(_, id)| id <= cut),
            Some((end, _)) => end,
            None => hits.len(),
        };
        let next_offset = hits.get(end).map(|(_, id)| id.clone());
        hits.truncate(end);
        PageIds::ById(hits, next_offset)
    }
}

impl FanOutRead for Scroll {
    const WHAT: &'static str = "scroll";
    type PerShard = ScrollRead;
    type Merged = PageIds;
    type Output = ScrollPage;

    fn outline(&self) -> Outline {
        let ScrollRead { filter, order_by, limit, .. } = &*self.asked;
        let using = order_by.as_ref().map_or_else(String::new, |order| order.key.to_string());
        Outline { using, ..Outline::of_filter(filter.as_deref(), Some(*limit)) }
    }

    fn of_tenant(self, tenant: &Tenant) -> Result<Self, Error> {
        let filter = tenant.within(self.asked.filter.as_deref().cloned());
        let asked = ScrollRead { filter: Some(Arc::new(filter)), ..ScrollRead::clone(&self.asked) };
        Ok(Scroll { asked: Arc::new(asked), ..self })
    }

    fn per_shard(read: &Arc<Self>, count: usize) -> Vec<Arc<ScrollRead>> {
        vec![Arc::clone(&read.asked); count]
    }

    fn merge(&self, parts: Vec<ScrollPart>, context: &MergeContext) -> Result<Merged<PageIds>, Error> {
        let page = self.page(parts, context.origins);
        let hits = match &page {
            PageIds::ById(hits, _) => hits.clone(),
            PageIds::Ordered(ordered) => ordered.iter().map(|(_, id, place)| (*place, id.clone())).collect(),
        };
        let fetch = Some(Fetch {
            of: FetchOf::Hits(hits),
            filter: self.asked.filter.clone(),
            with_payload: self.with_payload.clone(),
            with_vectors: self.with_vectors.clone(),
        });
        Ok(Merged { fetch, ..Merged::new(page) })
    }

    fn finish(&self, page: PageIds, mut found: FetchedPoints, _stop: &Stop) -> Result<ScrollPage, ReadError> {
        match page {
            PageIds::ById(hits, next_offset) => {
                let points = hits.into_iter().filter_map(|(place, id)| found.take_at(place, &id)).collect();
                Ok(ScrollPage { points, next_offset })
            }
            PageIds::Ordered(ordered) => {
                let shown = ordered.into_iter().filter_map(|(value, id, place)| {
                    Some(Record { order_value: Some(value), ..found.at(place, &id)?.clone() })
                });
                Ok(ScrollPage { points: shown.collect(), next_offset: None })
            }
        }
    }
}

/// The number of points that match.
#[derive(Clone, Serialize, Deserialize)]
pub struct Count {
    pub filter: Option<Filter>,
}

impl ShardRead for Count {
    const WHAT: &'static str = "count";
    const KIND: ReadKind = ReadKind::Count;
    type Part = u64;

    fn conditions(&self) -> Option<Cow<'_, Filter>> {
        self.filter.as_ref().map(Cow::Borrowed)
    }

    fn part(&self, shard: &Shard, stop: &Stop) -> Result<u64, ReadError> {
        shard.count(self.filter.as_ref(), stop)
    }

    fn without_expired(&self, unexpired: &Filter) -> Option<Count> {
        Some(Count { filter: Some(and_unexpired(self.filter.as_ref(), unexpired)) })
    }
}

impl FanOutRead for Count {
    const WHAT: &'static str = "count";
    type PerShard = Count;
    type Merged = u64;
    type Output = u64;

    fn outline(&self) -> Outline {
        Outline::of_filter(self.filter.as_ref(), None)
    }

    fn of_tenant(self, tenant: &Tenant) -> Result<Self, Error> {
        Ok(Count { filter: Some(tenant.within(self.filter)) })
    }

    fn per_shard(read: &Arc<Self>, count: usize) -> Vec<Arc<Count>> {
        vec![Arc::clone(read); count]
    }

    fn merge(&self, parts: Vec<u64>, _context: &MergeContext) -> Result<Merged<u64>, Error> {
        Ok(Merged::new(parts.into_iter().sum()))
    }

    fn finish(&self, count: u64, _found: FetchedPoints, _stop: &Stop) -> Result<u64, ReadError> {
        Ok(count)
    }
}
