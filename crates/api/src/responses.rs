//! What becomes of a response on both transports: it is counted and timed for `/metrics` and `/telemetry`, and the log of
//! slow requests, traces and the audit log get to know of it.
//!
//! Every response is counted by route and status, once for its transport and once for the collection of the call. The
//! counts of a collection are dropped with it.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::http::Request;
use opentelemetry_sdk::trace::SdkTracer;
use parking_lot::Mutex;
use quiver_service::CallTrace;

use crate::audit::AuditLog;
use crate::origin::Origin;
use crate::slow_requests::SlowRequests;
use crate::traces::Traces;

/// The route of requests that match none.
pub(crate) const NO_ROUTE: &str = "(none)";
/// The status of a REST call whose client did not wait for the response. Only logs and traces have it.
pub(crate) const CLIENT_GONE: u16 = 499;

/// Upper bounds of the histograms' buckets, in seconds: three per decade from 0.1 ms, the duration of a cached search,
/// to 10 s, and the last one of Qdrant's metrics.
const BOUNDS_S: [f64; 17] =
    [0.0001, 0.0002, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 50.0];

/// The window of the moving average, in calls.
const RECENT: u64 = 128;

/// Collections with counts of their own, about 10 KB each. Responses of further ones are only in the totals.
const COLLECTIONS_MAX: usize = 1_000;
/// Shortest time between two searches for deleted ones among them.
const CLEAR_INTERVAL: Duration = Duration::from_secs(1);

/// The ids of all collections that there are.
type CollectionIds = Arc<dyn Fn() -> HashSet<u64> + Send + Sync>;

/// The responses of both transports. Cheap to clone.
#[derive(Clone, Default)]
pub struct Responses {
    pub(crate) rest: Arc<ResponseStats>,
    pub(crate) grpc: Arc<ResponseStats>,
    pub(crate) slow: Arc<SlowRequests>,
    traces: Option<Arc<Traces>>,
    audit: Option<Arc<AuditLog>>,
}

impl Responses {
    /// Requests that take `slow_after` or longer are logged and kept; by default none are.
    pub fn new(slow_after: Duration) -> Responses {
        Responses { slow: Arc::new(SlowRequests::new(slow_after)), ..Responses::default() }
    }

    /// Drops the counts of collections that are not among these ids when others need the room.
    pub fn with_collections(self, ids: impl Fn() -> HashSet<u64> + Send + Sync + 'static) -> Responses {
        let ids: CollectionIds = Arc::new(ids);
        let stats = || Arc::new(ResponseStats { existing: Some(Arc::clone(&ids)), ..ResponseStats::default() });
        Responses { rest: stats(), grpc: stats(), ..self }
    }

    /// Makes traces, too. `url_scheme`: of REST, `http` or `https`.
    pub fn with_traces(self, tracer: SdkTracer, url_scheme: &'static str) -> Responses {
        Responses { traces: Some(Arc::new(Traces { tracer, url_scheme })), ..self }
    }

    /// Writes an audit log, too: `write` gets its lines and must not wait. `trusts_forwarded`: clients are those that the proxy
    /// before this server names in `x-forwarded-for`.
    pub fn with_audit_log(self, trusts_forwarded: bool, write: impl Fn(String) + Send + Sync + 'static) -> Responses {
        Responses { audit: Some(Arc::new(AuditLog::new(trusts_forwarded, Box::new(write)))), ..self }
    }

    /// Where a request comes from, if that is needed once it is answered.
    pub(crate) fn origin<B>(&self, request: &Request<B>) -> Option<Origin> {
        (self.traces.is_some() || self.audit.is_some()).then(|| Origin::of(request))
    }

    /// Takes note of a response that is ready now.
    pub(crate) fn note(&self, event: ResponseEvent<'_>, origin: Option<&Origin>, call: &CallTrace) {
        let stats = if event.is_grpc() { &self.grpc } else { &self.rest };
        stats.record(event);
        self.tell(event, origin, call);
    }

    /// Lets the logs and the traces know of a call that ended now, with a response or without.
    pub(crate) fn tell(&self, event: ResponseEvent<'_>, origin: Option<&Origin>, call: &CallTrace) {
        self.slow.note(event, call);
        let Some(origin) = origin else { return };
        let trace_id = self.traces.as_ref().and_then(|traces| traces.add(event, &origin.context, call));
        if let Some(audit) = &self.audit {
            audit.note(event, origin, trace_id, call);
        }
    }
}

/// By route, then by method (gRPC has none) and status.
pub(crate) type RouteTimings = BTreeMap<String, BTreeMap<(&'static str, u16), Timing>>;

/// The responses of one transport. All locks are held only briefly.
#[derive(Default)]
pub(crate) struct ResponseStats {
    all: Mutex<RouteTimings>,
    by_collection: Mutex<HashMap<u64, RouteTimings>>,
    /// `None`: deleted ones are not known.
    existing: Option<CollectionIds>,
    /// When there was no room for another collection, and deleted ones were looked for. Locked after `by_collection`.
    cleared_at: Mutex<Option<Instant>>,
}

/// A response.
#[derive(Clone, Copy)]
pub(crate) struct ResponseEvent<'a> {
    /// gRPC has none.
    pub(crate) method: &'static str,
    /// The pattern, with names of parameters instead of values.
    pub(crate) route: &'a str,
    pub(crate) status: u16,
    /// When the call arrived.
    pub(crate) started: Instant,
    /// The id of the call's collection.
    pub(crate) collection: Option<u64>,
}

impl ResponseEvent<'_> {
    pub(crate) fn is_grpc(&self) -> bool {
        self.method.is_empty()
    }

    /// The operation, as the transport names it: `GET /collections/{name}` or `/qdrant.Collections/Get`.
    pub(crate) fn request_name(&self) -> String {
        format!("{} {}", self.method, self.route).trim_start().to_owned()
    }
}

/// Durations of the responses of one route, method and status.
#[derive(Clone, Debug)]
pub(crate) struct Timing {
    pub(crate) count: u64,
    pub(crate) total: Duration,
    pub(crate) min: Duration,
    pub(crate) max: Duration,
    /// Moving average over about [`RECENT`] calls, in seconds.
    pub(crate) recent_mean_s: f64,
    pub(crate) last: Instant,
    /// By the smallest of [`BOUNDS_S`] that is not exceeded. Longer durations are in no bucket.
    buckets: [u64; BOUNDS_S.len()],
}

impl ResponseStats {
    fn record(&self, event: ResponseEvent<'_>) {
        let now = Instant::now();
        add(&mut self.all.lock(), event, now);
        let Some(id) = event.collection else { return };
        let mut by_collection = self.by_collection.lock();
        if by_collection.len() >= COLLECTIONS_MAX {
            self.drop_deleted(&mut by_collection, now);
        }
        let has_room = by_collection.len() < COLLECTIONS_MAX;
        match by_collection.entry(id) {
            Entry::Occupied(mut known) => add(known.get_mut(), event, now),
            Entry::Vacant(new) if has_room => add(new.insert(RouteTimings::new()), event, now),
            Entry::Vacant(_) => {}
        }
    }

    /// Does nothing if the last time was a moment ago: all collections may still exist.
    fn drop_deleted(&self, by_collection: &mut HashMap<u64, RouteTimings>, now: Instant) {
        let Some(existing) = &self.existing else { return };
        let mut cleared_at = self.cleared_at.lock();
        if cleared_at.is_none_or(|at| now.saturating_duration_since(at) >= CLEAR_INTERVAL) {
            let existing = existing();
            by_collection.retain(|id, _| existing.contains(id));
            *cleared_at = Some(now);
        }
    }

    pub(crate) fn all(&self) -> RouteTimings {
        self.all.lock().clone()
    }

    /// By collection, with these `names`. Counts of all other collections are dropped.
    pub(crate) fn by_collection(&self, names: &BTreeMap<u64, String>) -> BTreeMap<String, RouteTimings> {
        self.by_collection.lock().retain(|id, _| names.contains_key(id));
        // The lock is taken once per collection, so that a response waits for one copy, not for all.
        let of = |id: &u64| self.by_collection.lock().get(id).cloned();
        names.iter().filter_map(|(id, name)| Some((name.clone(), of(id)?))).collect()
    }
}

fn add(recorded: &mut RouteTimings, event: ResponseEvent<'_>, now: Instant) {
    let timings = match recorded.get_mut(event.route) {
        Some(known) => known,
        None => recorded.entry(event.route.to_owned()).or_default(),
    };
    let timing = timings.entry((event.method, event.status)).or_insert_with(|| Timing::new(now));
    timing.add(now.saturating_duration_since(event.started), now);
}

impl Timing {
    fn new(now: Instant) -> Timing {
        Timing {
            count: 0,
            total: Duration::ZERO,
            min: Duration::MAX,
            max: Duration::ZERO,
            recent_mean_s: 0.0,
            last: now,
            buckets: [0; BOUNDS_S.len()],
        }
    }

    fn add(&mut self, took: Duration, now: Instant) {
        let took_s = took.as_secs_f64();
        self.count += 1;
        self.total = self.total.saturating_add(took);
        self.min = self.min.min(took);
        self.max = self.max.max(took);
        // The mean of all calls at first, then an exponential moving average.
        self.recent_mean_s += (took_s - self.recent_mean_s) / self.count.min(RECENT) as f64;
        self.last = now;
        if let Some((bucket, _)) = self.buckets.iter_mut().zip(BOUNDS_S).find(|(_, bound)| took_s <= *bound) {
            *bucket += 1;
        }
    }

    /// Cumulative buckets: each bound in seconds, with the number of responses within it.
    pub(crate) fn within(&self) -> impl Iterator<Item = (f64, u64)> {
        BOUNDS_S.into_iter().zip(self.buckets).scan(0, |sum, (bound, count)| {
            *sum += count;
            Some((bound, *sum))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(route: &str, collection: Option<u64>) -> ResponseEvent<'_> {
        ResponseEvent { method: "GET", route, status: 200, started: Instant::now(), collection }
    }

    #[test]
    fn timings_have_totals_extremes_and_buckets() {
        let now = Instant::now();
        let mut timing = Timing::new(now);
        for millis in [1, 3, 60_000] {
            timing.add(Duration::from_millis(millis), now);
        }
        assert_eq!((timing.count, timing.total), (3, Duration::from_millis(60_004)));
        assert_eq!((timing.min, timing.max), (Duration::from_millis(1), Duration::from_secs(60)));
        assert!((timing.recent_mean_s - 60.004 / 3.0).abs() < 1e-9);
        let within: Vec<(f64, u64)> =
            timing.within().filter(|(bound, _)| [0.0005, 0.001, 0.005, 50.0].contains(bound)).collect();
        assert_eq!(within, [(0.0005, 0), (0.001, 1), (0.005, 2), (50.0, 2)]);
        // Old slow calls no longer affect the moving average.
        for _ in 0..10 * RECENT {
            timing.add(Duration::from_millis(1), now);
        }
        assert!((timing.recent_mean_s - 0.001).abs() < 0.002, "{}", timing.recent_mean_s);
    }

    #[test]
    fn the_counts_of_a_collection_are_dropped_with_it() {
        let stats = ResponseStats::default();
        for id in [7, 7, 8] {
            stats.record(event("/collections/{name}", Some(id)));
        }
        stats.record(event("/collections", None));
        let counts = |names: &[(u64, &str)]| {
            let names = names.iter().map(|(id, name)| (*id, (*name).to_owned())).collect();
            let count = |recorded: &RouteTimings| recorded["/collections/{name}"][&("GET", 200)].count;
            stats
                .by_collection(&names)
                .iter()
                .map(|(name, recorded)| (name.clone(), count(recorded)))
                .collect::<Vec<_>>()
        };
        assert_eq!(counts(&[(7, "a"), (8, "b")]), [("a".to_owned(), 2), ("b".to_owned(), 1)]);
        assert_eq!(counts(&[(8, "b")]), [("b".to_owned(), 1)]);
        assert_eq!(counts(&[(7, "a"), (8, "b")]), [("b".to_owned(), 1)], "forgotten");
        assert_eq!(stats.all()["/collections/{name}"][&("GET", 200)].count, 3, "counters never shrink");
    }

    #[test]
    fn collections_beyond_the_limit_are_only_in_the_totals() {
        let stats = ResponseStats::default();
        let ids = 0..COLLECTIONS_MAX as u64 + 5;
        for id in ids.clone() {
            stats.record(event("/collections/{name}", Some(id)));
        }
        assert_eq!(stats.by_collection(&ids.clone().map(|id| (id, id.to_string())).collect()).len(), COLLECTIONS_MAX);
        assert_eq!(stats.all()["/collections/{name}"][&("GET", 200)].count, ids.end);
    }

    #[test]
    fn deleted_collections_make_room_for_others() {
        let last = COLLECTIONS_MAX as u64;
        let stats = Responses::default().with_collections(move || (1..=last).collect()).rest;
        for id in 0..=last {
            stats.record(event("/collections/{name}", Some(id)));
        }
        let counted = stats.by_collection(&(0..=last).map(|id| (id, id.to_string())).collect());
        assert!(!counted.contains_key("0") && counted.contains_key(&last.to_string()));
    }
}
