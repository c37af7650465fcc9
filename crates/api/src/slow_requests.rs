//! Slow requests, for operators: some are logged, and the slowest are kept (docs/explain.md).
//!
//! - What is kept tells how a request was answered, not what it was about: no vectors, ids or values of payloads.
//! - Requests of the same shape are one entry. So a request that comes often does not push out the others.
//! - Only so many are described per second: on a server that is overloaded, all requests are slow.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use parking_lot::Mutex;
use quiver_service::CallTrace;
use schemars::JsonSchema;
use serde::Serialize;

use crate::limiter::Limiter;
use crate::plan::{PlanOut, RequestOut};
use crate::responses::ResponseEvent;

/// Entries per operation.
const KEPT_MAX: usize = 32;
/// Stages of a plan, shards of a stage, and requests of a batch that are kept of an entry: a few kilobytes.
const PARTS_MAX: usize = 4;
/// Requests that are described per second. Each costs some tens of microseconds.
const DESCRIBED_MAX: u32 = 50;
/// How often an operation is logged at most: a bulk load that waits for its writes may be slow request by request.
const LOGGED_EVERY: Duration = Duration::from_secs(10);

/// The slow requests of this node.
pub(crate) struct SlowRequests {
    /// How long a slow request takes at least.
    threshold: Duration,
    described: Limiter,
    /// Locked briefly, and only for slow requests.
    kept: Mutex<Kept>,
}

#[derive(Default)]
struct Kept {
    /// By operation; slowest first.
    entries: BTreeMap<String, Vec<SlowRequest>>,
    /// By operation; when one was last logged.
    logged: BTreeMap<String, Instant>,
}

/// The slowest request of its shape.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub(crate) struct SlowRequest {
    collection_name: String,
    /// Seconds.
    duration: f64,
    /// When the request completed.
    datetime: String,
    /// The operation.
    request_name: String,
    /// How many slow requests had this shape.
    approx_count: u64,
    /// A summary of the request.
    request_body: Vec<RequestOut>,
    plan: PlanOut,
}

impl Default for SlowRequests {
    /// No request is slow.
    fn default() -> SlowRequests {
        SlowRequests::new(Duration::MAX)
    }
}

impl SlowRequests {
    pub(crate) fn new(threshold: Duration) -> SlowRequests {
        let described = Limiter::new(DESCRIBED_MAX, Duration::from_secs(1));
        SlowRequests { threshold, described, kept: Mutex::default() }
    }

    /// Logs and keeps a request that was answered now, if it was slow and about points.
    pub(crate) fn note(&self, event: ResponseEvent<'_>, trace: &CallTrace) {
        let took = event.started.elapsed();
        if took < self.threshold || trace.plan.stages.is_empty() {
            return;
        }
        metrics::counter!("quiver_slow_requests_total").increment(1);
        if !self.described.allows() {
            return;
        }
        let request = SlowRequest {
            collection_name: trace.collection_name().unwrap_or_default().to_owned(),
            duration: took.as_secs_f64(),
            datetime: Timestamp::now().to_string(),
            request_name: event.request_name(),
            approx_count: 1,
            request_body: RequestOut::all(&trace.plan, PARTS_MAX),
            plan: PlanOut::new(&trace.plan.condensed(PARTS_MAX)),
        };
        if self.kept.lock().may_log(&request.request_name, Instant::now()) {
            tracing::warn!(
                request = request.request_name,
                status = event.status,
                collection = request.collection_name,
                duration_s = request.duration,
                plan = request.plan.text(),
                "slow request",
            );
        }
        self.kept.lock().add(request);
    }

    /// The `most` slowest whose operation has `name` in its name, in any case.
    pub(crate) fn slowest(&self, most: usize, name: &str) -> Vec<SlowRequest> {
        let name = name.to_lowercase();
        let kept = self.kept.lock();
        let named = kept.entries.iter().filter(|(operation, _)| operation.to_lowercase().contains(&name));
        let mut slowest: Vec<SlowRequest> = named.flat_map(|(_, entries)| entries).cloned().collect();
        drop(kept);
        slowest.sort_by(slower);
        slowest.truncate(most);
        slowest
    }
}

impl Kept {
    fn may_log(&mut self, operation: &str, now: Instant) -> bool {
        let is_recent = |at: &Instant| now.saturating_duration_since(*at) < LOGGED_EVERY;
        let may_log = !self.logged.get(operation).is_some_and(is_recent);
        if may_log {
            self.logged.insert(operation.to_owned(), now);
        }
        may_log
    }

    fn add(&mut self, request: SlowRequest) {
        let entries = self.entries.entry(request.request_name.clone()).or_default();
        let is_alike = |known: &SlowRequest| {
            known.collection_name == request.collection_name && known.request_body == request.request_body
        };
        let known = entries.iter().position(is_alike).map(|place| entries.swap_remove(place));
        entries.push(match known {
            Some(known) => {
                let approx_count = known.approx_count + 1;
                let slowest = if known.duration > request.duration { known } else { request };
                SlowRequest { approx_count, ..slowest }
            }
            None => request,
        });
        entries.sort_by(slower);
        entries.truncate(KEPT_MAX);
    }
}

/// The order of entries: slowest first.
fn slower(a: &SlowRequest, b: &SlowRequest) -> std::cmp::Ordering {
    b.duration.total_cmp(&a.duration)
}

#[cfg(test)]
mod tests {
    use quiver_service::{CallPlan, Outline, Stage};

    use super::*;

    fn request(duration: f64, limit: usize) -> SlowRequest {
        let stage =
            Stage { what: "search", outline: Outline { limit: Some(limit), ..Outline::default() }, ..Stage::default() };
        let plan = CallPlan { stages: vec![stage], left_out: 0 };
        SlowRequest {
            collection_name: "c".to_owned(),
            duration,
            datetime: String::new(),
            request_name: "search".to_owned(),
            approx_count: 1,
            request_body: RequestOut::all(&plan, 1),
            plan: PlanOut::new(&plan),
        }
    }

    fn kept(requests: impl IntoIterator<Item = SlowRequest>) -> SlowRequests {
        let slow = SlowRequests::default();
        requests.into_iter().for_each(|request| slow.kept.lock().add(request));
        slow
    }

    #[test]
    fn the_slowest_requests_are_kept() {
        let slow = kept((0..100).map(|n| request(f64::from(n * 7 % 100), n as usize)));
        let durations: Vec<f64> = slow.slowest(usize::MAX, "").iter().map(|request| request.duration).collect();
        assert_eq!(durations, (68..100).rev().map(f64::from).collect::<Vec<_>>());
        assert_eq!(slow.slowest(3, "SEAR").len(), 3);
        assert!(slow.slowest(3, "scroll").is_empty());
    }

    #[test]
    fn requests_of_one_shape_are_one_entry() {
        let slow = kept([request(1.0, 10), request(3.0, 10), request(2.0, 10), request(1.5, 20)]);
        let shown = slow.slowest(9, "");
        let shown: Vec<(f64, u64)> = shown.iter().map(|request| (request.duration, request.approx_count)).collect();
        assert_eq!(shown, [(3.0, 3), (1.5, 1)]);
    }

    #[test]
    fn a_bulk_load_is_not_logged_request_by_request() {
        let (mut kept, now) = (Kept::default(), Instant::now());
        assert!(kept.may_log("upsert", now) && kept.may_log("search", now));
        assert!(!kept.may_log("upsert", now + LOGGED_EVERY / 2));
        assert!(kept.may_log("upsert", now + LOGGED_EVERY));
    }
}
