//! Sends traces to a collector, if the environment names one (docs/observe.md#opentelemetry-traces).

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use opentelemetry::trace::{Link, SpanKind, TraceId, TracerProvider};
use opentelemetry::{Context, KeyValue};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::resource::{EnvResourceDetector, TelemetryResourceDetector};
use opentelemetry_sdk::trace::{
    Config, Sampler, SamplingDecision, SamplingResult, SdkTracer, SdkTracerProvider, ShouldSample, SpanData,
    SpanExporter,
};
use quiver_api::limiter::Limiter;

use super::collector::{self, variable};

/// Calls per second that have a trace: so traces cost little however many calls there are.
const CALLS_MAX: u32 = 1_000;
/// Of these, calls whose callers have not decided it, unless the environment has a sampler.
const UNDECIDED_MAX: u32 = 100;
/// Longest wait for the last spans when the server stops.
const FLUSH_MAX: Duration = Duration::from_secs(3);

/// Sends spans in batches, on a thread of its own. What the collector does not take in time is lost.
pub(super) struct TraceExport(SdkTracerProvider);

impl TraceExport {
    /// `None`: no traces are wanted, or the collector's settings are wrong. `node`: the id of this node. `ca_cert`: a PEM file of
    /// authorities that are trusted beside the system's.
    pub(super) async fn start(node: String, ca_cert: Option<&Path>) -> Option<TraceExport> {
        if !collector::is_wanted(variable) {
            return None;
        }
        for (variable, known) in collector::misspelt(variable) {
            tracing::warn!(variable, "this variable has no effect, because its value is not one of {known}");
        }
        let exporter = match collector::span_exporter(ca_cert).await {
            Ok(exporter) => exporter,
            Err(error) => {
                tracing::warn!(%error, "tracing is disabled: the collector settings are invalid");
                return None;
            }
        };
        let provider = SdkTracerProvider::builder()
            .with_sampler(sampler(variable("OTEL_TRACES_SAMPLER").map(|_| Config::default().sampler)))
            .with_resource(resource(node))
            .with_batch_exporter(Watched { exporter, warnings: Limiter::new(1, Duration::from_secs(60)) })
            .build();
        Some(TraceExport(provider))
    }

    /// Makes spans.
    pub(super) fn tracer(&self) -> SdkTracer {
        self.0.tracer("quiver")
    }

    /// Sends what is left, for a few seconds at most. Later spans are dropped.
    pub(super) fn finish(&self) {
        // Whatever fails has been logged.
        let _ = self.0.shutdown_with_timeout(FLUSH_MAX);
    }
}

/// Who sends the traces, unless the environment says otherwise.
fn resource(node: String) -> Resource {
    let resource = Resource::builder_empty()
        .with_service_name("quiver")
        .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")))
        .with_attribute(KeyValue::new("service.instance.id", node))
        .with_detector(Box::new(TelemetryResourceDetector))
        .with_detector(Box::new(EnvResourceDetector::new()));
    match variable("OTEL_SERVICE_NAME") {
        Some(name) => resource.with_service_name(name).build(),
        None => resource.build(),
    }
}

/// Decides which calls have a trace. `configured`: the sampler that the environment names.
fn sampler(configured: Option<Box<dyn ShouldSample>>) -> Capped {
    let by_default = || -> Box<dyn ShouldSample> {
        let undecided = Capped::new(Box::new(Sampler::AlwaysOn), UNDECIDED_MAX);
        Box::new(Sampler::ParentBased(Box::new(undecided)))
    };
    Capped::new(configured.unwrap_or_else(by_default), CALLS_MAX)
}

/// Samples the calls that are wanted, up to a number per second.
#[derive(Clone, Debug)]
struct Capped {
    wanted: Box<dyn ShouldSample>,
    calls: Arc<Limiter>,
}

impl Capped {
    fn new(wanted: Box<dyn ShouldSample>, calls_per_s: u32) -> Capped {
        Capped { wanted, calls: Arc::new(Limiter::new(calls_per_s, Duration::from_secs(1))) }
    }
}

impl ShouldSample for Capped {
    fn should_sample(
        &self,
        parent: Option<&Context>,
        trace: TraceId,
        name: &str,
        kind: &SpanKind,
        attributes: &[KeyValue],
        links: &[Link],
    ) -> SamplingResult {
        let wanted = self.wanted.should_sample(parent, trace, name, kind, attributes, links);
        // The other spans are parts of a call that is sampled.
        let is_call = *kind == SpanKind::Server && wanted.decision != SamplingDecision::Drop;
        match is_call && !self.calls.allows() {
            true => SamplingResult { decision: SamplingDecision::Drop, ..wanted },
            false => wanted,
        }
    }
}

/// Says from time to time that spans cannot be sent, not for each batch.
#[derive(Debug)]
struct Watched {
    exporter: opentelemetry_otlp::SpanExporter,
    warnings: Limiter,
}

impl SpanExporter for Watched {
    async fn export(&self, spans: Vec<SpanData>) -> OTelSdkResult {
        let sent = self.exporter.export(spans).await;
        if let Err(error) = &sent
            && self.warnings.allows()
        {
            tracing::warn!(
                %error,
                "cannot send traces to the collector, so they are lost; its port must match \
                 OTEL_EXPORTER_OTLP_PROTOCOL",
            );
        }
        sent
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.exporter.set_resource(resource);
    }
}

#[cfg(test)]
mod tests {
    use opentelemetry::trace::{SpanContext, SpanId, TraceContextExt, TraceFlags, TraceState};

    use super::*;

    #[test]
    fn a_busy_server_samples_only_some_calls_but_those_completely() {
        let calls = Arc::new(Limiter::new(3, Duration::from_secs(3_600)));
        let sampler = Capped { wanted: Box::new(Sampler::AlwaysOn), calls };
        let sampled = |kind: SpanKind| {
            let sample = || sampler.should_sample(None, TraceId::from(1), "", &kind, &[], &[]).decision;
            (0..10).filter(|_| sample() == SamplingDecision::RecordAndSample).count()
        };
        assert_eq!((sampled(SpanKind::Internal), sampled(SpanKind::Server), sampled(SpanKind::Internal)), (10, 3, 10));
        let unwanted =
            Capped { wanted: Box::new(Sampler::AlwaysOff), calls: Arc::new(Limiter::new(3, Duration::ZERO)) };
        let decision = unwanted.should_sample(None, TraceId::from(1), "", &SpanKind::Server, &[], &[]).decision;
        assert_eq!(decision, SamplingDecision::Drop);
    }

    #[test]
    fn callers_decide_and_else_only_some_calls_are_sampled() {
        let caller = |flags| {
            let span = SpanContext::new(TraceId::from(1), SpanId::from(1), flags, true, TraceState::default());
            Context::new().with_remote_span_context(span)
        };
        let sampled = |sampler: &Capped, caller: &Context| {
            let sample = || sampler.should_sample(Some(caller), TraceId::from(1), "", &SpanKind::Server, &[], &[]);
            (0..500).filter(|_| sample().decision == SamplingDecision::RecordAndSample).count()
        };
        let by_default = sampler(None);
        assert_eq!(sampled(&by_default, &caller(TraceFlags::SAMPLED)), 500);
        assert_eq!(sampled(&by_default, &caller(TraceFlags::default())), 0);
        let undecided = sampled(&by_default, &Context::new());
        // Another second may begin meanwhile.
        assert!([1, 2].contains(&(undecided / UNDECIDED_MAX as usize)), "{undecided}");
        assert_eq!(sampled(&sampler(Some(Box::new(Sampler::AlwaysOn))), &Context::new()), 500);
    }
}
