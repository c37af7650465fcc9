//! Warnings about settings that are allowed, and may not be meant.

use std::path::Path;

use axum::http::HeaderValue;

use super::config::{Audit, Backups, Config, Gpu, Listen, S3, SnapshotsStorage};
use super::logs;
use super::variables::misnamed;

/// Files that Docker and Podman put into containers.
const CONTAINER_MARKS: [&str; 2] = ["/.dockerenv", "/run/.containerenv"];

/// Warns if others can use this server, or read what is sent. Says so if they are meant to, and cannot: in a container.
pub(super) fn warn_of_risks(config: &Config) {
    let Config { service, cluster, .. } = config;
    let is_open = !service.has_keys() && !service.verify_https_client_certificate;
    let has_plain_nodes = cluster.enabled && (!cluster.p2p.enable_tls || cluster.p2p.allow_plain);
    let has_plain_issuer = service.issuer_keys().is_some_and(|source| source.is_plain());
    let risks: Vec<&str> = [
        (is_open, "no key is set, so everyone who can reach this address can read and delete all data"),
        (!service.enable_tls, "REST and gRPC are not encrypted"),
        (has_plain_nodes, "connections between nodes are not required to be encrypted"),
        (has_plain_issuer, "the token verification keys are fetched without encryption"),
    ]
    .into_iter()
    .filter_map(|(is_risk, risk)| is_risk.then_some(risk))
    .collect();
    if !service.host.is_loopback() && !risks.is_empty() {
        tracing::warn!(
            host = %service.host,
            "{}; docs/secure.md says what to set, or listen on 127.0.0.1",
            risks.join("; "),
        );
    }
    if service.host.is_loopback() && CONTAINER_MARKS.iter().any(|mark| Path::new(mark).exists()) {
        tracing::info!(host = %service.host, "only this container can connect: others need `service.host` to be 0.0.0.0");
    }
}

pub(super) fn warn_of_ignored(config: &Config) {
    let (gpu, defaults) = (&config.gpu, Gpu::default());
    for (setting, is_given) in [
        ("gpu.force_half_precision", gpu.force_half_precision != defaults.force_half_precision),
        ("gpu.groups_count", gpu.groups_count != defaults.groups_count),
    ] {
        if is_given {
            tracing::warn!(setting, "this setting is accepted and has no effect");
        }
    }
    if logs::directives(&config.log_level).is_none() {
        tracing::warn!(log_level = config.log_level.as_str(), "unknown log level; using `info`");
    }
    for (setting, is_given, needed) in unused(config) {
        if is_given {
            tracing::warn!(setting, "this setting has no effect without {needed}");
        }
    }
    let is_for_clients = |uri: &str| {
        let port = uri.trim_end_matches('/').rsplit(':').next().and_then(|port| port.parse().ok());
        port != Some(config.cluster.p2p.port)
            && [config.service.http_port, config.service.grpc_port].map(Some).contains(&port)
    };
    if let Some(uri) = config.cluster.uri.as_deref().filter(|uri| is_for_clients(uri)) {
        tracing::warn!(uri, "`cluster.uri` has a port for clients: other nodes need `cluster.p2p.port`");
    }
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok()).collect();
    for (variable, meant) in misnamed(&names) {
        let meant = meant.map_or_else(
            || "names of settings begin with QUIVER__ here".to_owned(),
            |name| format!("is {name} meant?"),
        );
        tracing::warn!(variable, "this variable has no effect: {meant}");
    }
}

/// Settings that need another one, whether they are there without it, and what they need.
fn unused(config: &Config) -> [(&'static str, bool, &'static str); 9] {
    let Config { audit, service, storage, backups, cluster, tls, gpu, .. } = config;
    let (p2p, snapshots) = (&cluster.p2p, &storage.snapshots_config);
    let has_audit_settings = *audit != Audit { enabled: audit.enabled, ..Audit::default() };
    let has_no_backups = backups.path.is_none() && backups.s3_config.bucket().is_none();
    let without_place = Backups { s3_config: S3::default(), ..backups.clone() };
    let keeps_snapshots_here = snapshots.snapshots_storage == SnapshotsStorage::Local;
    [
        ("audit", !audit.enabled && has_audit_settings, "`audit.enabled: true`"),
        ("backups", has_no_backups && without_place != Backups::default(), "`backups.path`, or a bucket"),
        ("storage.offload_after_s", has_no_backups && storage.offload_after_s > 0, "`backups.path`, or a bucket"),
        ("backups.s3_config", has_no_backups && backups.s3_config != S3::default(), "the name of a `bucket`"),
        (
            "storage.snapshots_config.s3_config",
            keeps_snapshots_here && snapshots.s3_config != S3::default(),
            "`snapshots_storage: s3`",
        ),
        (
            "tls.cert",
            tls.cert.is_some() && !service.enable_tls && !cluster.has_tls(),
            "`service.enable_tls` or, in a cluster, `cluster.p2p.enable_tls`",
        ),
        (
            "gpu",
            !gpu.indexing && !gpu.search && (!gpu.device_filter.is_empty() || gpu.devices.is_some()),
            "`gpu.indexing` or `gpu.search`",
        ),
        ("cluster.p2p.enable_tls", p2p.enable_tls && !cluster.enabled, "`cluster.enabled`"),
        ("cluster.p2p.allow_plain", p2p.allow_plain && !p2p.enable_tls, "`cluster.p2p.enable_tls`"),
    ]
}

/// Warns of keys that no header can hold, and of one for reading that allows everything. They are not refused: tokens may be signed
/// with the first, and servers run with the second.
pub(super) fn warn_of_keys(service: &Listen) {
    for (setting, key) in service.keys() {
        if key.is_some_and(|key| HeaderValue::from_str(key).is_err()) {
            tracing::warn!(setting, "no client can send this key: it has a line break, or a non-ASCII character");
        }
    }
    let full = [&service.api_key, &service.alt_api_key];
    if service.read_only_api_key.is_some() && full.contains(&&service.read_only_api_key) {
        tracing::warn!(
            "service.read_only_api_key grants full access, because it equals another key: set it to a different value"
        );
    }
}

/// Warns if the data of Qdrant lie where this server keeps its own: it would seem to have lost them.
pub(super) fn warn_of_other_data(folder: &Path) {
    if folder.join("raft_state.json").exists() && folder.join("collections").exists() {
        let folder = folder.display();
        tracing::warn!(%folder, "this directory contains Qdrant data, which Quiver does not read: docs/migrate.md explains how to copy it");
    }
}
