//! Environment variables that were meant as settings, and are none.

use std::collections::BTreeSet;

use super::config::{nearest, variable};

/// What the chart, scripts, tests and examples of this project use, after `QUIVER_`.
const OF_SCRIPTS: [&str; 17] = [
    "BINARY",
    "CACHE",
    "CLUSTER_RESULTS",
    "COMMIT",
    "CONSOLE",
    "DATA",
    "HELM",
    "KUBECONFIG",
    "LOAD_IMAGE",
    "NEEDS_GPU",
    "POD_IP",
    "POD_MACHINE",
    "POD_NAMESPACE",
    "RELEASED_BINARY",
    "SIMULATION_SEED",
    "TEST_CLOCK",
    "URL",
];

/// Those of OpenTelemetry that have an effect here, after `OTEL_`. It has many others, which other programs may be meant to read.
const OF_TRACES: [&str; 19] = [
    "BSP_MAX_EXPORT_BATCH_SIZE",
    "BSP_MAX_QUEUE_SIZE",
    "BSP_SCHEDULE_DELAY",
    "EXPORTER_OTLP_COMPRESSION",
    "EXPORTER_OTLP_ENDPOINT",
    "EXPORTER_OTLP_HEADERS",
    "EXPORTER_OTLP_PROTOCOL",
    "EXPORTER_OTLP_TIMEOUT",
    "EXPORTER_OTLP_TRACES_COMPRESSION",
    "EXPORTER_OTLP_TRACES_ENDPOINT",
    "EXPORTER_OTLP_TRACES_HEADERS",
    "EXPORTER_OTLP_TRACES_PROTOCOL",
    "EXPORTER_OTLP_TRACES_TIMEOUT",
    "RESOURCE_ATTRIBUTES",
    "SDK_DISABLED",
    "SERVICE_NAME",
    "TRACES_EXPORTER",
    "TRACES_SAMPLER",
    "TRACES_SAMPLER_ARG",
];

/// How variables go on after the name of a Service, for which Kubernetes sets all of these, and more of the last two.
const OF_SERVICE: [&str; 3] = ["_SERVICE_HOST", "_SERVICE_PORT", "_PORT"];

/// The variables without an effect whose names begin as if they were settings of this server or of Qdrant, or are one letter off
/// one of OpenTelemetry; and what to use instead, if that is known. There may be a key in one, which would protect nothing.
pub(super) fn misnamed(variables: &BTreeSet<String>) -> Vec<(&str, Option<String>)> {
    let known = |name: &str| name.starts_with("QUIVER__") || is_of_service(name, variables);
    let meant = variables.iter().filter(|name| !known(name)).filter_map(|name| {
        let upper = name.to_uppercase();
        if let Some(rest) = upper.strip_prefix("OTEL_") {
            let meant = OF_TRACES.iter().find(|known| strsim::osa_distance(rest, known) <= 1)?;
            return Some(format!("OTEL_{meant}"))
                .filter(|meant| meant != name)
                .map(|meant| (name.as_str(), Some(meant)));
        }
        let rest = upper.strip_prefix("QUIVER_").filter(|rest| !OF_SCRIPTS.contains(rest));
        let rest = rest.or_else(|| upper.strip_prefix("QDRANT_"))?;
        Some((name.as_str(), nearest(rest).map(|setting| variable(&setting))))
    });
    meant.collect()
}

fn is_of_service(name: &str, variables: &BTreeSet<String>) -> bool {
    let has_all = |service: &str| OF_SERVICE.iter().all(|end| variables.contains(&format!("{service}{end}")));
    OF_SERVICE.iter().filter_map(|end| name.split_once(end)).any(|(service, _)| has_all(service))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks what is found among these variables: `NAME`, or `NAME>MEANT`.
    fn check(variables: &str, want: &str) {
        let variables = variables.split_whitespace().map(str::to_owned).collect();
        let shown = |(name, meant): (&str, Option<String>)| match meant {
            Some(meant) => format!("{name}>{meant}"),
            None => name.to_owned(),
        };
        let found: Vec<String> = misnamed(&variables).into_iter().map(shown).collect();
        assert_eq!(found, want.split_whitespace().collect::<Vec<_>>());
    }

    #[test]
    fn variables_that_were_meant_as_settings_are_found_and_the_setting_is_named() {
        check("QUIVER__SERVICE__API_KEY HOME QUIVERS QUIVER_CACHE QUIVER_DATA", "");
        for name in ["QUIVER_SERVICE_API_KEY", "QUIVER_API_KEY", "quiver__service__api_key", "QDRANT__SERVICE__API_KEY"]
        {
            check(name, &format!("{name}>QUIVER__SERVICE__API_KEY"));
        }
        check("QUIVER_SERVICE_HTTP_PROT", "QUIVER_SERVICE_HTTP_PROT>QUIVER__SERVICE__HTTP_PORT");
        check("QUIVER_STORAGE__PATH", "QUIVER_STORAGE__PATH>QUIVER__STORAGE__STORAGE_PATH");
        check("QDRANT__TELEMETRY_DISABLED QUIVER_PORT", "QDRANT__TELEMETRY_DISABLED QUIVER_PORT");
    }

    #[test]
    fn misspelt_variables_of_traces_are_found() {
        check("OTEL_EXPORTER_OTLP_ENDPOINT OTEL_EXPORTER_OTLP_LOGS_ENDPOINT OTEL_BLRP_SCHEDULE_DELAY", "");
        for name in ["OTEL_EXPORTER_OTLP_ENDPONT", "OTEL_EXPORTER_OLTP_ENDPOINT", "otel_exporter_otlp_endpoint"] {
            check(name, &format!("{name}>OTEL_EXPORTER_OTLP_ENDPOINT"));
        }
    }

    #[test]
    fn variables_that_kubernetes_sets_for_a_service_are_no_settings() {
        let of_service = "QUIVER_SERVICE_HOST QUIVER_SERVICE_PORT QUIVER_SERVICE_PORT_HTTP QUIVER_PORT \
                          QUIVER_PORT_6333_TCP QUIVER_PORT_6333_TCP_ADDR";
        check(of_service, "");
        check("QDRANT_DB_SERVICE_HOST QDRANT_DB_SERVICE_PORT QDRANT_DB_PORT QDRANT_DB_PORT_6333_TCP_PROTO", "");
        check("QUIVER_SERVICE_HOST", "QUIVER_SERVICE_HOST>QUIVER__SERVICE__HOST");
        let meant = "QUIVER_SERVICE_API_KEY>QUIVER__SERVICE__API_KEY";
        check(&format!("{of_service} QUIVER_SERVICE_API_KEY"), meant);
    }
}
