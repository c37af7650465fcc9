//! Request statistics of `/telemetry`: by route and status, for both transports.

use std::collections::BTreeMap;
use std::time::SystemTime;

use schemars::JsonSchema;
use serde::Serialize;

use super::openapi::shown_path;
use crate::responses::{ResponseStats, Responses, RouteTimings, Timing};

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "RequestsTelemetry")]
pub(super) struct Requests {
    rest: TransportRequests,
    grpc: TransportRequests,
}

#[derive(Serialize, JsonSchema)]
struct TransportRequests {
    responses: ByRoute,
    /// Requests to a collection, by its name.
    #[serde(skip_serializing_if = "Option::is_none")]
    per_collection_responses: Option<BTreeMap<String, ByRoute>>,
}

/// By method and route, or by gRPC method; then by status.
type ByRoute = BTreeMap<String, BTreeMap<u16, Statistics>>;

/// Number and durations of responses.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "OperationDurationStatistics")]
struct Statistics {
    count: u64,
    /// Moving average over about 128 responses.
    avg_duration_micros: f64,
    #[serde(flatten)]
    details: Option<Details>,
}

/// Shown from level 1 on.
#[derive(Serialize, JsonSchema)]
struct Details {
    min_duration_micros: f64,
    max_duration_micros: f64,
    total_duration_micros: u64,
    last_responded: String,
}

impl Requests {
    /// `collections` has the names to show by id, if requests are shown per collection.
    pub(super) fn new(responses: &Responses, level: u64, collections: Option<&BTreeMap<u64, String>>) -> Requests {
        let of = |stats: &ResponseStats| TransportRequests {
            responses: by_route(stats.all(), level),
            per_collection_responses: collections.map(|names| {
                let recorded = stats.by_collection(names).into_iter();
                recorded.map(|(name, recorded)| (name, by_route(recorded, level))).collect()
            }),
        };
        Requests { rest: of(&responses.rest), grpc: of(&responses.grpc) }
    }
}

fn by_route(recorded: RouteTimings, level: u64) -> ByRoute {
    let mut routes = ByRoute::new();
    for (route, timings) in recorded {
        for ((method, status), timing) in timings {
            let name = if method.is_empty() { route.clone() } else { format!("{method} {}", shown_path(&route)) };
            routes.entry(name).or_default().insert(status, Statistics::new(&timing, level));
        }
    }
    routes
}

impl Statistics {
    fn new(timing: &Timing, level: u64) -> Statistics {
        let details = || {
            let last = SystemTime::now().checked_sub(timing.last.elapsed()).unwrap_or(SystemTime::UNIX_EPOCH);
            Details {
                min_duration_micros: timing.min.as_secs_f64() * 1e6,
                max_duration_micros: timing.max.as_secs_f64() * 1e6,
                total_duration_micros: u64::try_from(timing.total.as_micros()).unwrap_or(u64::MAX),
                last_responded: jiff::Timestamp::try_from(last).unwrap_or(jiff::Timestamp::UNIX_EPOCH).to_string(),
            }
        };
        Statistics {
            count: timing.count,
            avg_duration_micros: timing.recent_mean_s * 1e6,
            details: (level > 0).then(details),
        }
    }
}
