//! What REST and gRPC share of counts of values (docs/protocol.md, "Aggregations").

use quiver_service::StatsRequest;
use quiver_shard::Interval;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::checks::{self, At, Checked, ValidationErrors};

/// Requests the statistics of a field with a range index.
#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "StatsRequest")]
pub(crate) struct Stats {
    pub(crate) key: String,
    /// The width of a histogram's buckets, above 0. Without it there is no histogram.
    pub(crate) interval: Option<f64>,
}

/// The `stats` of a count, at the path `at`.
pub(crate) fn stats(
    errors: &mut ValidationErrors,
    at: At<'_>,
    key: &str,
    interval: Option<f64>,
) -> Checked<StatsRequest> {
    let key = checks::path(errors, key);
    let interval = interval.map(|width| match Interval::new(width) {
        Some(interval) => Ok(interval),
        None => errors.invalid(at.field("interval"), format!("value {width:?} invalid, must be above 0")),
    });
    Ok(StatsRequest { key: key?, interval: interval.transpose()? })
}
