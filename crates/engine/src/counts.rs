//! Counts the distinct values of a field, and computes statistics of its numbers (docs/protocol.md, "Aggregations").

use std::borrow::Cow;
use std::sync::Arc;

use quiver_control::ReadKind;
use quiver_core::index::Stop;
use quiver_model::query::{FacetRequest, OrderValue};
use quiver_model::{Filter, Path};
use quiver_shard::{Interval, ReadError, Shard, ValueStats, as_float};
use serde::{Deserialize, Serialize};

use crate::explain::Outline;
use crate::fan_out::{FanOutRead, FetchedPoints, MergeContext, Merged, ShardRead, and_unexpired};
use crate::read::Count;
use crate::retry::Accepts;
use crate::route::CollectionRoute;
use crate::{Engine, Error, ReadOptions, Scope, Tenant};

/// What to count of the points that pass a filter.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CountRequest {
    /// `None`: all points.
    pub filter: Option<Filter>,
    /// The distinct values of this field are counted instead of the points.
    pub distinct: Option<Path>,
    /// Statistics to return, too.
    pub stats: Option<StatsRequest>,
}

/// Asks for the statistics of a field with a range index.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StatsRequest {
    /// The field.
    pub key: Path,
    /// `None`: no histogram.
    pub interval: Option<Interval>,
}

/// The answer to a [`CountRequest`].
#[derive(Clone, Debug, PartialEq)]
pub struct Counted {
    /// Of points, or of distinct values.
    pub count: u64,
    /// If they were asked for.
    pub stats: Option<FieldStats>,
}

/// The statistics of a field's values. A point counts once per distinct value.
#[derive(Clone, Debug, PartialEq)]
pub struct FieldStats {
    /// The number of values.
    pub count: u64,
    /// The least and the greatest value, if there are any.
    pub range: Option<(OrderValue, OrderValue)>,
    /// `None`: there are no values.
    pub mean: Option<f64>,
    /// If it was asked for: all buckets from that of the least value to that of the greatest.
    pub histogram: Option<Vec<Bucket>>,
}

/// A part of a histogram.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Bucket {
    /// Its least value.
    pub from: f64,
    /// The least value of the next one.
    pub to: f64,
    /// The number of values.
    pub count: u64,
}

impl Engine {
    /// As [`Engine::count`], or of distinct values, and with statistics.
    pub async fn count_values(
        &self,
        scope: impl Into<Scope>,
        request: CountRequest,
        options: ReadOptions,
    ) -> Result<Counted, Error> {
        let (scope, CountRequest { filter, distinct, stats }) = (&scope.into(), &request);
        self.read_from(&scope.collection, Accepts::Several, scope.reach(1), options, |route| async move {
            let route = route.listed_by(scope)?;
            self.admit_listing(&route, None, filter.as_ref(), options, 1 + u64::from(stats.is_some()))?;
            let route = self.barrier(route, options).await?;
            let count = match distinct {
                None => self.gather_one(&route, Count { filter: filter.clone() }, options).await?,
                Some(key) => {
                    let all = FacetRequest { key: key.clone(), filter: filter.clone(), limit: usize::MAX };
                    self.facet_of(&route, all, options).await?.len() as u64
                }
            };
            let stats = match stats {
                Some(stats) => Some(self.field_stats(&route, stats, filter.clone(), options).await?),
                None => None,
            };
            Ok(Counted { count, stats })
        })
        .await
    }

    async fn field_stats(
        &self,
        route: &CollectionRoute,
        request: &StatsRequest,
        filter: Option<Filter>,
        options: ReadOptions,
    ) -> Result<FieldStats, Error> {
        route.check_indexed(&request.key, |key| Error::NoStatsIndex { key })?;
        let read = ValueStatsRead { request: request.clone(), filter };
        let stats = self.gather_one(route, read, options).await.map_err(|error| match error {
            Error::NoRangeIndex { key } => Error::NoStatsIndex { key },
            other => other,
        })?;
        let histogram = request.interval.map(|interval| histogram(&stats, interval)).transpose()?;
        Ok(FieldStats { count: stats.count, range: stats.range, mean: stats.mean(), histogram })
    }
}

fn histogram(stats: &ValueStats, interval: Interval) -> Result<Vec<Bucket>, Error> {
    let Some((min, max)) = stats.range else { return Ok(Vec::new()) };
    let buckets = interval.buckets((min, max));
    let buckets = buckets.ok_or(Error::IntervalTooSmall { min: as_float(min), max: as_float(max) })?;
    let bucket = |number: i64| Bucket {
        from: interval.edge(number),
        to: interval.edge(number + 1),
        count: stats.buckets.get(&number).copied().unwrap_or(0),
    };
    Ok(buckets.map(bucket).collect())
}

/// The statistics of a field, of the points that match.
#[derive(Serialize, Deserialize)]
pub struct ValueStatsRead {
    request: StatsRequest,
    filter: Option<Filter>,
}

impl ShardRead for ValueStatsRead {
    const WHAT: &'static str = "statistics of a field";
    const KIND: ReadKind = ReadKind::ValueStats;
    type Part = ValueStats;

    fn conditions(&self) -> Option<Cow<'_, Filter>> {
        self.filter.as_ref().map(Cow::Borrowed)
    }

    fn part(&self, shard: &Shard, stop: &Stop) -> Result<ValueStats, ReadError> {
        shard.value_stats(&self.request.key, self.filter.as_ref(), self.request.interval, stop)
    }

    fn without_expired(&self, unexpired: &Filter) -> Option<ValueStatsRead> {
        Some(ValueStatsRead {
            request: self.request.clone(),
            filter: Some(and_unexpired(self.filter.as_ref(), unexpired)),
        })
    }
}

impl FanOutRead for ValueStatsRead {
    const WHAT: &'static str = "statistics of a field";
    type PerShard = ValueStatsRead;
    type Merged = ValueStats;
    type Output = ValueStats;

    fn outline(&self) -> Outline {
        Outline { using: self.request.key.to_string(), ..Outline::of_filter(self.filter.as_ref(), None) }
    }

    fn of_tenant(self, tenant: &Tenant) -> Result<Self, Error> {
        Ok(ValueStatsRead { filter: Some(tenant.within(self.filter)), request: self.request })
    }

    fn per_shard(read: &Arc<Self>, count: usize) -> Vec<Arc<ValueStatsRead>> {
        vec![Arc::clone(read); count]
    }

    fn merge(&self, parts: Vec<ValueStats>, _context: &MergeContext) -> Result<Merged<ValueStats>, Error> {
        let mut all = ValueStats::default();
        parts.into_iter().for_each(|part| all.merge(part));
        Ok(Merged::new(all))
    }

    fn finish(&self, stats: ValueStats, _found: FetchedPoints, _stop: &Stop) -> Result<ValueStats, ReadError> {
        Ok(stats)
    }
}
