//! Counts of points and of values, and statistics (docs/protocol.md, "Count" and "Aggregations").

use quiver_model::query::OrderValue;
use quiver_service::{Bucket, CountRequest, Counted, FieldStats, Scope};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Number;

use super::call::BodyCall;
use super::envelope::Envelope;
use super::filter::{self, FilterBody};
use super::shapes::{Keys, shard_keys};
use crate::checks::{self, At, Checked, ValidationErrors};
use crate::{counts, headers};

#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "CountRequest")]
pub(super) struct Count {
    filter: Option<FilterBody>,
    /// Accepted, without effect: counts are always exact.
    #[serde(rename = "exact")]
    _exact: Option<bool>,
    shard_key: Option<Keys>,
    /// A field whose distinct values are counted instead of the points. Also taken from the header `quiver-distinct`.
    distinct: Option<String>,
    /// Also taken from the header `quiver-stats`.
    stats: Option<counts::Stats>,
}

impl Count {
    pub(super) fn convert(self, errors: &mut ValidationErrors) -> Checked<CountRequest> {
        let root = At::Root;
        let at = root.field("count_request");
        let filter = filter::filter(errors, at.field("filter"), self.filter);
        let distinct = self.distinct.map(|key| checks::path(errors, &key)).transpose();
        let stats = self.stats.map(|stats| counts::stats(errors, at.field("stats"), &stats.key, stats.interval));
        Ok(CountRequest { filter: filter?, distinct: distinct?, stats: stats.transpose()? })
    }
}

#[derive(Serialize, JsonSchema)]
pub(super) struct CountResult {
    /// The number of points, or with `distinct` the number of values.
    count: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    stats: Option<StatsOut>,
}

/// Without values, `min`, `max` and `mean` are null. Datetimes are microseconds since 1970.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "FieldStats")]
struct StatsOut {
    /// The number of values. A point counts once for each of its distinct values.
    count: u64,
    min: Option<Number>,
    max: Option<Number>,
    mean: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    histogram: Option<Vec<BucketOut>>,
}

/// The values from `from` (inclusive) to `to` (exclusive).
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "HistogramBucket")]
struct BucketOut {
    from: f64,
    to: f64,
    count: u64,
}

impl From<FieldStats> for StatsOut {
    fn from(FieldStats { count, range, mean, histogram }: FieldStats) -> StatsOut {
        let number = |value: OrderValue| match value {
            OrderValue::Integer(value) => Some(Number::from(value)),
            OrderValue::Float(value) => Number::from_f64(value),
        };
        let (min, max) = range.unzip();
        let bucket = |Bucket { from, to, count }| BucketOut { from, to, count };
        let histogram = histogram.map(|buckets| buckets.into_iter().map(bucket).collect());
        StatsOut { count, min: min.and_then(number), max: max.and_then(number), mean, histogram }
    }
}

pub(super) async fn count(BodyCall { call, mut body }: BodyCall<String, Count>) -> Envelope<CountResult> {
    let options = call.read_options()?;
    let scope = Scope::keyed(&call.path, shard_keys(body.shard_key.take()));
    let scope = scope.with_all_tenants(headers::is_on(None, &call.headers, headers::ALL_TENANTS)?);
    body.distinct = body.distinct.or(headers::text(&call.headers, headers::DISTINCT));
    body.stats = body.stats.or(headers::json(&call.headers, headers::STATS)?);
    let request = call.converted(|errors| body.convert(errors)).await?;
    let Counted { count, stats } = call.service.count_values(scope, request, options).await?;
    call.answer(CountResult { count, stats: stats.map(StatsOut::from) })
}
