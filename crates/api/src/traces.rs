//! Traces of calls, for OpenTelemetry (docs/observe.md#opentelemetry-traces).
//!
//! - They are made once a call has been answered, of its plan: the call's span has one for each stage, and that has one for
//!   each shard. So a trace tells of the other nodes, too, though these know nothing of it.
//! - Whether a call is sampled is decided first. If it is not, nothing else is done.
//! - They hold no vectors, ids or values of payloads. So there is no `url.path`, which may have a point's id.

use std::time::{Duration, Instant, SystemTime};

use opentelemetry::trace::{Span, SpanBuilder, SpanKind, Status, TraceContextExt, TraceId, Tracer};
use opentelemetry::{Context, KeyValue};
use opentelemetry_sdk::trace::SdkTracer;
use quiver_service::{CallTrace, ShardAnswer, Stage};

use crate::plan::{HowOut, RequestOut};
use crate::responses::{NO_ROUTE, ResponseEvent};

/// Stages of a call, and shards of a stage, that have spans: the slowest ones. A batch may have hundreds.
const PARTS_MAX: usize = 16;

/// The names of gRPC's status codes.
const GRPC_CODES: [&str; 17] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];
/// Those that are the server's fault, by the semantic conventions.
const GRPC_FAILURES: [&str; 6] =
    ["UNKNOWN", "DEADLINE_EXCEEDED", "UNIMPLEMENTED", "INTERNAL", "UNAVAILABLE", "DATA_LOSS"];

/// Makes the traces.
pub(crate) struct Traces {
    pub(crate) tracer: SdkTracer,
    /// Of REST: `http` or `https`.
    pub(crate) url_scheme: &'static str,
}

/// The time of day of moments until now.
struct Clock {
    now: Instant,
    time: SystemTime,
}

impl Clock {
    fn at(&self, moment: Instant) -> SystemTime {
        self.time - self.now.saturating_duration_since(moment)
    }
}

impl Traces {
    /// Makes the spans of a call that was answered now, below the span in `context`, if there is one. Returns the id of the trace
    /// if the call is sampled. What everyone may call, as health checks, has no trace.
    pub(crate) fn add(&self, event: ResponseEvent<'_>, context: &Context, call: &CallTrace) -> Option<TraceId> {
        if call.caller.is_none() || event.route == NO_ROUTE {
            return None;
        }
        let clock = Clock { now: Instant::now(), time: SystemTime::now() };
        // The name follows once it is known to be needed.
        let builder = SpanBuilder::from_name("").with_kind(SpanKind::Server).with_start_time(clock.at(event.started));
        let mut span = self.tracer.build_with_context(builder, context);
        if !span.is_recording() {
            return None;
        }
        self.describe(&mut span, event);
        if let Some(name) = call.collection_name() {
            span.set_attribute(KeyValue::new("db.collection.name", name.to_owned()));
        }
        let trace_id = span.span_context().trace_id();
        let context = context.with_span(span);
        for stage in call.plan.condensed(PARTS_MAX).stages {
            self.add_stage(event.started + stage.began_after, &stage, &context, &clock);
        }
        context.span().end_with_timestamp(clock.time);
        Some(trace_id)
    }

    /// By the semantic conventions for HTTP servers and for gRPC.
    fn describe(&self, span: &mut impl Span, event: ResponseEvent<'_>) {
        let (status, is_failure) = if event.is_grpc() {
            let method = event.route.trim_start_matches('/').to_owned();
            let code = GRPC_CODES.get(usize::from(event.status)).copied().unwrap_or("UNKNOWN");
            span.update_name(method.clone());
            span.set_attributes([
                KeyValue::new("rpc.system.name", "grpc"),
                KeyValue::new("rpc.method", method),
                KeyValue::new("rpc.response.status_code", code),
            ]);
            (code.to_owned(), GRPC_FAILURES.contains(&code))
        } else {
            span.update_name(event.request_name());
            span.set_attributes([
                KeyValue::new("http.request.method", event.method),
                KeyValue::new("http.route", event.route.to_owned()),
                KeyValue::new("http.response.status_code", i64::from(event.status)),
                KeyValue::new("url.scheme", self.url_scheme),
            ]);
            (event.status.to_string(), event.status >= 500)
        };
        if is_failure {
            span.set_attribute(KeyValue::new("error.type", status));
            span.set_status(Status::error(""));
        }
    }

    fn add_stage(&self, began: Instant, stage: &Stage, context: &Context, clock: &Clock) {
        let builder = SpanBuilder::from_name(stage.what)
            .with_start_time(clock.at(began))
            .with_attributes(RequestOut::new(stage).attributes());
        let context = context.with_span(self.tracer.build_with_context(builder, context));
        for answer in &stage.shards {
            self.add_shard(answer, &context, clock);
        }
        context.span().end_with_timestamp(clock.at(began + stage.took));
    }

    /// The span is as long as the shard's work. It ends when this node had the answer.
    fn add_shard(&self, answer: &ShardAnswer, context: &Context, clock: &Clock) {
        let ShardAnswer { shard, node, answered, how } = answer;
        let took = how.as_ref().map_or(Duration::ZERO, |how| how.took);
        // Ids of nodes may be larger than a number of an attribute.
        let place =
            [KeyValue::new("quiver.shard_id", *shard as i64), KeyValue::new("quiver.peer_id", node.to_string())];
        let work = how.iter().flat_map(|how| HowOut::new(how).attributes());
        let builder = SpanBuilder::from_name("shard")
            .with_start_time(clock.at(*answered) - took)
            .with_attributes(place.into_iter().chain(work));
        self.tracer.build_with_context(builder, context).end_with_timestamp(clock.at(*answered));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use opentelemetry::trace::{SpanId, TracerProvider};
    use opentelemetry_sdk::error::OTelSdkResult;
    use opentelemetry_sdk::trace::{SdkTracerProvider, SpanData, SpanExporter};
    use parking_lot::Mutex;
    use quiver_core::index::{Cost, Reason, Strategy};
    use quiver_service::{CallPlan, Identity, Outline, PartPlan};
    use quiver_shard::ReadPlan;

    use super::*;
    use crate::origin::Origin;

    const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
    const PARENT: &str = "b7ad6b7169203331";

    /// Keeps the spans. The SDK has such an exporter, too, but in a feature that turns on everything.
    #[derive(Clone, Debug, Default)]
    struct Kept(Arc<Mutex<Vec<SpanData>>>);

    impl SpanExporter for Kept {
        async fn export(&self, spans: Vec<SpanData>) -> OTelSdkResult {
            self.0.lock().extend(spans);
            Ok(())
        }
    }

    fn call(plan: CallPlan) -> CallTrace {
        let mut call = CallTrace::default();
        (call.caller, call.plan) = (Some(Identity::Unknown), plan);
        call
    }

    /// A search on two shards, of which another node has the second.
    fn search() -> CallTrace {
        let mut cost = Cost { distances: 20, ..Cost::default() };
        cost.steps.add(Strategy::Scan, Reason::Few);
        let how = PartPlan { took: Duration::from_millis(2), plan: ReadPlan { cost, ..ReadPlan::default() } };
        let (how, answered) = (Some(Arc::new(how)), Instant::now());
        let stage = Stage {
            what: "search",
            outline: Outline { limit: Some(3), ..Outline::default() },
            began_after: Duration::from_millis(1),
            took: Duration::from_millis(5),
            shards: vec![
                ShardAnswer { shard: 0, node: 7, answered, how: how.clone() },
                ShardAnswer { shard: 1, node: u64::MAX, answered, how },
            ],
            ..Stage::default()
        };
        call(CallPlan { stages: vec![stage], left_out: 0 })
    }

    /// The spans of a call that took 10 ms, and the id of its trace.
    fn spans(
        event: (&'static str, &str, u16),
        traceparent: &str,
        call: &CallTrace,
    ) -> (Vec<SpanData>, Option<TraceId>) {
        let (kept, (method, route, status)) = (Kept::default(), event);
        let provider = SdkTracerProvider::builder().with_simple_exporter(kept.clone()).build();
        let traces = Traces { tracer: provider.tracer("quiver"), url_scheme: "http" };
        let started = Instant::now() - Duration::from_millis(10);
        let event = ResponseEvent { method, route, status, started, collection: None };
        let request = axum::http::Request::builder().header("traceparent", traceparent).body(()).unwrap();
        let trace_id = traces.add(event, &Origin::of(&request).context, call);
        let spans = std::mem::take(&mut *kept.0.lock());
        (spans, trace_id)
    }

    fn attribute(span: &SpanData, name: &str) -> Option<String> {
        span.attributes.iter().find(|one| one.key.as_str() == name).map(|one| one.value.to_string())
    }

    #[test]
    fn a_trace_has_the_stages_and_shards_of_a_call_below_the_callers_span() {
        let query = ("POST", "/collections/{name}/points/query", 200);
        let (spans, trace_id) = spans(query, &format!("00-{TRACE}-{PARENT}-01"), &search());
        assert_eq!(trace_id.unwrap().to_string(), TRACE);
        let [first, second, stage, call] = spans.as_slice() else { panic!("{spans:#?}") };
        assert!(spans.iter().all(|span| span.span_context.trace_id().to_string() == TRACE));
        assert_eq!(call.parent_span_id.to_string(), PARENT);
        assert_eq!(stage.parent_span_id, call.span_context.span_id());
        assert_eq!([first, second].map(|shard| shard.parent_span_id), [stage.span_context.span_id(); 2]);

        assert_eq!((call.name.as_ref(), &call.span_kind), ("POST /collections/{name}/points/query", &SpanKind::Server));
        assert_eq!(attribute(call, "http.response.status_code").as_deref(), Some("200"));
        assert_eq!((attribute(call, "error.type"), &call.status), (None, &Status::Unset));
        assert_eq!((stage.name.as_ref(), attribute(stage, "quiver.limit").as_deref()), ("search", Some("3")));
        assert_eq!(attribute(second, "quiver.peer_id"), Some(u64::MAX.to_string()));
        assert_eq!(attribute(second, "quiver.distances").as_deref(), Some("20"));
        assert!(attribute(second, "quiver.steps").unwrap().contains("\"strategy\":\"scan\""), "{second:?}");

        let length = |span: &SpanData| span.end_time.duration_since(span.start_time).unwrap();
        assert_eq!((length(stage), length(first)), (Duration::from_millis(5), Duration::from_millis(2)));
        assert!(length(call) >= Duration::from_millis(10));
        assert_eq!(stage.start_time.duration_since(call.start_time).unwrap(), Duration::from_millis(1));
    }

    #[test]
    fn the_caller_decides_whether_its_call_is_sampled() {
        let count = ("POST", "/collections/{name}/points/count", 200);
        let (none, trace_id) = spans(count, &format!("00-{TRACE}-{PARENT}-00"), &search());
        assert_eq!((none.len(), trace_id), (0, None));
        let (own, trace_id) = spans(count, "nonsense", &search());
        assert_eq!((own.len(), own[3].parent_span_id), (4, SpanId::INVALID));
        assert_eq!(trace_id, Some(own[3].span_context.trace_id()));
    }

    #[test]
    fn only_the_servers_faults_are_errors() {
        let get = "/qdrant.Points/Get";
        for (event, name, status, error) in [
            (("GET", "/aliases", 404), "GET /aliases", ("http.response.status_code", "404"), None),
            (("GET", "/aliases", 503), "GET /aliases", ("http.response.status_code", "503"), Some("503")),
            (("", get, 0), "qdrant.Points/Get", ("rpc.response.status_code", "OK"), None),
            (("", get, 5), "qdrant.Points/Get", ("rpc.response.status_code", "NOT_FOUND"), None),
            (("", get, 14), "qdrant.Points/Get", ("rpc.response.status_code", "UNAVAILABLE"), Some("UNAVAILABLE")),
        ] {
            let (spans, _) = spans(event, "", &call(CallPlan::default()));
            let [span] = spans.as_slice() else { panic!("{spans:#?}") };
            assert_eq!((span.name.as_ref(), attribute(span, status.0).as_deref()), (name, Some(status.1)));
            assert_eq!(attribute(span, "error.type").as_deref(), error);
            assert_eq!(span.status == Status::error(""), error.is_some(), "{span:?}");
        }
    }

    #[test]
    fn health_checks_and_unknown_paths_have_no_trace() {
        assert!(spans(("GET", "/healthz", 200), "", &CallTrace::default()).0.is_empty());
        assert!(spans(("GET", NO_ROUTE, 404), "", &search()).0.is_empty());
    }
}
