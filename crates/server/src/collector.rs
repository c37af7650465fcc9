//! The client of the OpenTelemetry collector that the environment names (docs/observe.md#opentelemetry-traces).

use std::env;
use std::error::Error;
use std::path::Path;
use std::time::Duration;

use opentelemetry_otlp::{
    OTEL_EXPORTER_OTLP_ENDPOINT, OTEL_EXPORTER_OTLP_PROTOCOL, OTEL_EXPORTER_OTLP_PROTOCOL_GRPC,
    OTEL_EXPORTER_OTLP_TIMEOUT, OTEL_EXPORTER_OTLP_TIMEOUT_DEFAULT, OTEL_EXPORTER_OTLP_TRACES_ENDPOINT,
    OTEL_EXPORTER_OTLP_TRACES_PROTOCOL, OTEL_EXPORTER_OTLP_TRACES_TIMEOUT, SpanExporter, WithHttpConfig,
    WithTonicConfig,
};
use quiver_runtime::task;
use quiver_tls::{http_client, scheme_of};
use reqwest::blocking;
use tonic::transport::{Certificate, ClientTlsConfig};

/// Where the collector is, the more special variable first.
const ENDPOINTS: [&str; 2] = [OTEL_EXPORTER_OTLP_TRACES_ENDPOINT, OTEL_EXPORTER_OTLP_ENDPOINT];

/// The values that variables may have. Others would be ignored.
const VALUES: [(&str, &str); 5] = [
    ("OTEL_EXPORTER_OTLP_TRACES_COMPRESSION", "gzip, none"),
    ("OTEL_EXPORTER_OTLP_COMPRESSION", "gzip, none"),
    (OTEL_EXPORTER_OTLP_TRACES_PROTOCOL, "grpc, http/protobuf"),
    (OTEL_EXPORTER_OTLP_PROTOCOL, "grpc, http/protobuf"),
    (
        "OTEL_TRACES_SAMPLER",
        "always_on, always_off, traceidratio, parentbased_always_on, parentbased_always_off, parentbased_traceidratio",
    ),
];

/// The variables with another value than they may have, and those.
pub(super) fn misspelt(
    variable: impl Fn(&str) -> Option<String>,
) -> impl Iterator<Item = (&'static str, &'static str)> {
    let is_known = |value: &str, known: &str| known.split(", ").any(|one| one.eq_ignore_ascii_case(value));
    VALUES.into_iter().filter(move |(name, known)| variable(name).is_some_and(|value| !is_known(&value, known)))
}

/// Whether the variables name a collector, and do not turn traces off.
pub(super) fn is_wanted(variable: impl Fn(&str) -> Option<String>) -> bool {
    let is = |name: &str, value: &str| variable(name).is_some_and(|set| set.eq_ignore_ascii_case(value));
    ENDPOINTS.into_iter().any(|name| variable(name).is_some())
        && !is("OTEL_SDK_DISABLED", "true")
        && !is("OTEL_TRACES_EXPORTER", "none")
}

/// A variable that is set and not empty.
pub(super) fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

/// Sends spans there, over HTTP or gRPC. If that is encrypted, the system's authorities are trusted, and those in the PEM file
/// `ca_cert`, which is read now.
pub(super) async fn span_exporter(ca_cert: Option<&Path>) -> Result<SpanExporter, Box<dyn Error + Send + Sync>> {
    let protocols = [OTEL_EXPORTER_OTLP_TRACES_PROTOCOL, OTEL_EXPORTER_OTLP_PROTOCOL];
    let protocol = protocols.into_iter().find_map(variable).unwrap_or_default();
    match protocol.eq_ignore_ascii_case(OTEL_EXPORTER_OTLP_PROTOCOL_GRPC) {
        true => over_grpc(ca_cert).await,
        false => over_http(ca_cert).await,
    }
}

async fn over_grpc(ca_cert: Option<&Path>) -> Result<SpanExporter, Box<dyn Error + Send + Sync>> {
    let exporter = SpanExporter::builder().with_tonic();
    let endpoint = ENDPOINTS.into_iter().find_map(variable).unwrap_or_default();
    // An address without a scheme is encrypted, too.
    if scheme_of(&endpoint).is_some_and(|scheme| scheme != "https") {
        return Ok(exporter.build()?);
    }
    let mut tls = ClientTlsConfig::new().with_native_roots();
    if let Some(path) = ca_cert {
        let pem = tokio::fs::read(path).await.map_err(|error| format!("cannot use {}: {error}", path.display()))?;
        tls = tls.ca_certificate(Certificate::from_pem(pem));
    }
    Ok(exporter.with_tls_config(tls).build()?)
}

async fn over_http(ca_cert: Option<&Path>) -> Result<SpanExporter, Box<dyn Error + Send + Sync>> {
    let timeouts = [OTEL_EXPORTER_OTLP_TRACES_TIMEOUT, OTEL_EXPORTER_OTLP_TIMEOUT];
    let timeout = timeouts.into_iter().find_map(|name| variable(name)?.parse().ok());
    let timeout = timeout.map_or(OTEL_EXPORTER_OTLP_TIMEOUT_DEFAULT, Duration::from_millis);
    let client = blocking::ClientBuilder::from(http_client(ca_cert).await?).timeout(timeout);
    // Spans are sent by a thread without a runtime. Such a client has its own, and waits for that to begin.
    let client = task::spawn_blocking(|| client.build()).await??;
    Ok(SpanExporter::builder().with_http().with_http_client(client).build()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_collector_is_wanted_if_one_is_named_and_nothing_turns_traces_off() {
        let is_wanted = |set: &[(&str, &str)]| {
            is_wanted(|name| set.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned()))
        };
        let collector = (OTEL_EXPORTER_OTLP_ENDPOINT, "http://localhost:4318");
        assert!(!is_wanted(&[]));
        assert!(is_wanted(&[collector]));
        assert!(is_wanted(&[(OTEL_EXPORTER_OTLP_TRACES_ENDPOINT, "http://localhost:4318/v1/traces")]));
        assert!(is_wanted(&[collector, ("OTEL_SDK_DISABLED", "false"), ("OTEL_TRACES_EXPORTER", "otlp")]));
        assert!(!is_wanted(&[collector, ("OTEL_SDK_DISABLED", "true")]));
        assert!(!is_wanted(&[collector, ("OTEL_TRACES_EXPORTER", "none")]));
    }

    #[test]
    fn values_that_would_be_ignored_are_found() {
        let compression =
            |value: &str| misspelt(|name| name.ends_with("COMPRESSION").then(|| value.to_owned())).count();
        assert_eq!(["gzip", "none", "zstd"].map(compression), [0, 0, 2]);
        let others = |value: &str, name: &str| (!name.ends_with("COMPRESSION")).then(|| value.to_owned());
        let found = |value: &str| misspelt(|name| others(value, name)).map(|(name, _)| name).collect::<Vec<_>>();
        assert_eq!(found("GRPC"), ["OTEL_TRACES_SAMPLER"]);
        assert_eq!(found("always_on"), [OTEL_EXPORTER_OTLP_TRACES_PROTOCOL, OTEL_EXPORTER_OTLP_PROTOCOL]);
        assert_eq!(misspelt(|_| None).count(), 0);
    }
}
