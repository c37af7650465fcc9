//! Checks what the types of settings do not: ranges, and settings that need or exclude each other.

use quiver_api::rest::Hosts;
use quiver_service::{AllowedHost, BucketAddress};
use quiver_tls::is_http;
use tracing_subscriber::EnvFilter;

use super::{Backups, Config, Listen, S3, SnapshotsStorage, peer_address};
use crate::issuer_keys::{self, KeySource};

/// Returns the names of the settings that [`check_bucket`] may refuse in a section.
macro_rules! bucket_keys {
    ($section:literal) => {
        [
            concat!($section, ".s3_config.bucket"),
            concat!($section, ".s3_config.access_key"),
            concat!($section, ".s3_config.secret_key"),
            concat!($section, ".s3_config.endpoint_url"),
        ]
    };
}

/// Checks everything that the types do not. The error has the key and the reason.
pub(super) fn check(config: &Config) -> Result<(), (&'static str, String)> {
    let (service, storage) = (&config.service, &config.storage);
    let (performance, url_recovery) = (&storage.performance, &storage.snapshots_config.url_recovery);
    let (threads_max, mb_max, seconds_max) = (4096, 1 << 20, 86_400);
    for (key, value, range) in [
        ("audit.max_log_files", config.audit.max_log_files as u64, 1..=100_000),
        ("audit.max_size_mb", config.audit.max_size_mb, 0..=mb_max),
        ("service.max_request_size_mb", service.max_request_size_mb as u64, 1..=4096),
        ("service.max_connections", service.max_connections as u64, 1..=1_000_000),
        ("service.max_workers", service.max_workers as u64, 0..=threads_max),
        ("service.request_timeout_s", service.request_timeout_s, 1..=seconds_max),
        ("service.drain_timeout_s", service.drain_timeout_s, 0..=seconds_max),
        ("cluster.replace_after_s", config.cluster.replace_after_s, 1..=30 * seconds_max),
        ("tls.cert_ttl", config.tls.cert_ttl.unwrap_or(1), 1..=30 * seconds_max),
        ("storage.disk_reserve_mb", storage.disk_reserve_mb, 0..=mb_max),
        ("storage.quotas.max_resident_memory_percent", storage.quotas.max_resident_memory_percent, 1..=100),
        ("storage.block_cache_mb", storage.block_cache_mb.unwrap_or(1) as u64, 1..=mb_max),
        ("storage.memtable_mb", storage.memtable_mb.unwrap_or(1) as u64, 1..=mb_max),
        ("storage.checkpoint_interval_s", storage.checkpoint_interval_s, 1..=seconds_max),
        ("storage.scrub_interval_s", storage.scrub_interval_s, 0..=365 * seconds_max),
        ("storage.scrub_mb_per_s", storage.scrub_mb_per_s, 1..=mb_max),
        ("backups.archive_interval_s", config.backups.archive_interval_s, 1..=seconds_max),
        ("backups.keep", u64::from(config.backups.keep), 1..=u64::from(u32::MAX)),
        ("backups.history_days", u64::from(config.backups.history_days), 1..=u64::from(u32::MAX)),
        ("storage.snapshots_config.url_recovery.max_size_mb", url_recovery.max_size_mb, 1..=1 << 30),
        ("storage.snapshots_config.url_recovery.timeout_s", url_recovery.timeout_s, 1..=seconds_max),
        ("storage.performance.max_search_threads", performance.max_search_threads as u64, 0..=threads_max),
        ("storage.performance.max_search_queue", performance.max_search_queue as u64, 1..=1_000_000),
        ("storage.performance.max_search_wait_s", performance.max_search_wait_s, 1..=seconds_max),
        ("storage.performance.max_indexing_threads", performance.max_indexing_threads as u64, 0..=threads_max),
        ("storage.performance.max_unindexed_vectors", performance.max_unindexed_vectors, 1..=u64::from(u32::MAX)),
        ("gpu.memory_mb", config.gpu.memory_mb, 64..=mb_max),
        ("gpu.parallel_indexes", config.gpu.parallel_indexes as u64, 1..=threads_max),
        ("gpu.groups_count", config.gpu.groups_count as u64, 1..=1_000_000),
        ("inference.max_threads", config.inference.max_threads as u64, 0..=threads_max),
        ("inference.max_queue", config.inference.max_queue as u64, 1..=1_000_000),
        ("inference.cached_queries", config.inference.cached_queries as u64, 0..=1_000_000),
    ] {
        if !range.contains(&value) {
            return Err((key, format!("{value} is not between {} and {}", range.start(), range.end())));
        }
    }
    for (key, value, most) in [
        ("service.slow_query_secs", service.slow_query_secs, seconds_max as f64),
        ("storage.performance.recall_sample", performance.recall_sample, 1.0),
        ("storage.performance.recall_target", performance.recall_target, 0.999),
    ] {
        if !(0.0..=most).contains(&value) {
            return Err((key, format!("{value} is not between 0 and {most}")));
        }
    }
    if let Some(simd) = performance.simd {
        simd.check().map_err(|why| ("storage.performance.simd", why.to_string()))?;
    }
    config.inference.models().map_err(|why| ("inference.models", why))?;
    if performance.recall_target > 0.0 && performance.recall_sample == 0.0 {
        let why = "it has no effect while storage.performance.recall_sample is 0";
        return Err(("storage.performance.recall_target", why.to_owned()));
    }
    for (key, value) in service.keys() {
        if value.is_some_and(str::is_empty) {
            return Err((key, "a key must not be empty; remove the setting to have no key".into()));
        }
    }
    if service.http_port != 0 && service.http_port == service.grpc_port {
        return Err(("service.grpc_port", format!("port {} is also service.http_port", service.grpc_port)));
    }
    for host in &service.allowed_hosts {
        Hosts::check_entry(host).map_err(|why| ("service.allowed_hosts", why))?;
    }
    check_tokens(service)?;
    check_cluster(config)?;
    check_tls(config)?;
    for (key, path) in [
        ("storage.storage_path", Some(&storage.storage_path)),
        ("storage.snapshots_path", Some(&storage.snapshots_path)),
        ("audit.dir", config.audit.dir.as_ref()),
        ("backups.path", config.backups.path.as_ref()),
    ] {
        if path.is_some_and(|path| path.as_os_str().is_empty()) {
            return Err((key, "a path must not be empty".into()));
        }
    }
    check_snapshots(config)?;
    check_backups(&config.backups)?;
    if config.gpu.devices.as_ref().is_some_and(Vec::is_empty) {
        return Err(("gpu.devices", "a list must not be empty; remove the setting to allow any device".into()));
    }
    if let Err(error) = EnvFilter::try_new(&config.log_level) {
        return Err(("log_level", error.to_string()));
    }
    let timeline = storage.timeline.as_deref().unwrap_or_default();
    if timeline.len() > 40 || !timeline.chars().all(|one| one.is_ascii_alphanumeric() || "-_".contains(one)) {
        return Err(("storage.timeline", "it may have up to 40 letters, digits, hyphens and underscores".into()));
    }
    storage.check_collection_defaults()
}

fn check_tokens(service: &Listen) -> Result<(), (&'static str, String)> {
    for (key, is_set) in [
        ("service.jwt_issuer", service.jwt_issuer.is_some()),
        ("service.jwt_jwks_file", service.jwt_jwks_file.is_some()),
        ("service.jwt_jwks_url", service.jwt_jwks_url.is_some()),
        ("service.jwt_audience", service.jwt_audience.is_some()),
        ("service.jwt_access", !service.jwt_access.is_empty()),
    ] {
        if is_set && !service.jwt_rbac {
            return Err((key, "it has no effect without service.jwt_rbac".to_owned()));
        }
    }
    if service.jwt_jwks_file.is_some() && service.jwt_jwks_url.is_some() {
        return Err(("service.jwt_jwks_url", "the keys are those in service.jwt_jwks_file".to_owned()));
    }
    check_access_rules(service)?;
    match service.issuer_keys() {
        Some(KeySource::File(path)) => {
            issuer_keys::read_file(&path).map(drop).map_err(|why| ("service.jwt_jwks_file", why))
        }
        Some(KeySource::Url(url)) if !is_http(&url) => {
            Err(("service.jwt_jwks_url", "it must begin with http:// or https://".to_owned()))
        }
        Some(KeySource::Discovery(issuer)) if !is_http(&issuer) => {
            let why =
                "it is not a URL, so service.jwt_jwks_file or service.jwt_jwks_url must specify where its keys are";
            Err(("service.jwt_issuer", why.to_owned()))
        }
        None if service.jwt_audience.is_some() => {
            Err(("service.jwt_audience", "it has no effect without an issuer: service.jwt_issuer".to_owned()))
        }
        None if service.jwt_rbac && service.api_key.is_none() && service.alt_api_key.is_none() => {
            let why = "tokens are signed with service.api_key or by service.jwt_issuer, and neither is set";
            Err(("service.jwt_rbac", why.to_owned()))
        }
        _ => Ok(()),
    }
}

fn check_access_rules(service: &Listen) -> Result<(), (&'static str, String)> {
    let is_bound = service.jwt_issuer.is_some() && service.jwt_audience.is_some();
    if !service.jwt_access.is_empty() && !is_bound {
        let why = "it needs service.jwt_issuer and service.jwt_audience: otherwise tokens issued for other services could \
             match";
        return Err(("service.jwt_access", why.to_owned()));
    }
    match service.jwt_access.iter().position(|rule| !rule.is_valid()) {
        Some(index) => {
            Err(("service.jwt_access", format!("entry {} would not be valid as a claim `access`", index + 1)))
        }
        None => Ok(()),
    }
}

fn check_cluster(config: &Config) -> Result<(), (&'static str, String)> {
    let (service, cluster) = (&config.service, &config.cluster);
    let invalid = |uri: &str| format!("`{uri}` does not have the form http://host:port");
    if let Some(uri) = cluster.uri.as_deref().filter(|uri| peer_address(uri).is_none()) {
        return Err(("cluster.uri", invalid(uri)));
    }
    if let Some(uri) = cluster.bootstrap.iter().find(|uri| peer_address(uri).is_none()) {
        return Err(("cluster.bootstrap", invalid(uri)));
    }
    if !cluster.enabled {
        return match cluster.bootstrap.is_empty() && cluster.uri.is_none() {
            true => Ok(()),
            false => Err(("cluster.enabled", "it must be true if cluster.uri or cluster.bootstrap is set".to_owned())),
        };
    }
    if cluster.uri.is_none() && service.host.is_unspecified() {
        let why = "it is required if service.host is a wildcard address: other nodes need an address to connect to";
        return Err(("cluster.uri", why.to_owned()));
    }
    if service.has_keys() && service.api_key.is_none() {
        let why = "it is required in a cluster with authentication: nodes authenticate to each other with it";
        return Err(("service.api_key", why.to_owned()));
    }
    let port = cluster.p2p.port;
    if port != 0 && (port == service.http_port || port == service.grpc_port) {
        return Err(("cluster.p2p.port", format!("port {port} is also the REST or gRPC port")));
    }
    Ok(())
}

/// Checks that there is a file for everything that needs one. What is in it is checked when it is read.
fn check_tls(config: &Config) -> Result<(), (&'static str, String)> {
    let (service, tls) = (&config.service, &config.tls);
    if service.verify_https_client_certificate && !service.enable_tls {
        let why = "client certificates require service.enable_tls to be true";
        return Err(("service.verify_https_client_certificate", why.to_owned()));
    }
    let clients = service.enable_tls.then_some("service.enable_tls");
    let nodes = config.cluster.has_tls().then_some("cluster.p2p.enable_tls");
    let verification = service.verify_https_client_certificate.then_some("service.verify_https_client_certificate");
    for (key, file, needed_by) in [
        ("tls.cert", &tls.cert, clients.or(nodes)),
        ("tls.key", &tls.key, clients.or(nodes)),
        ("tls.ca_cert", &tls.ca_cert, nodes.or(verification)),
    ] {
        if let (None, Some(setting)) = (file, needed_by) {
            return Err((key, format!("it is required with {setting}")));
        }
    }
    Ok(())
}

fn check_snapshots(config: &Config) -> Result<(), (&'static str, String)> {
    let snapshots = &config.storage.snapshots_config;
    if snapshots.snapshots_storage == SnapshotsStorage::S3 && snapshots.s3_config.bucket().is_none() {
        return Err((
            "storage.snapshots_config.s3_config.bucket",
            "it is required with `snapshots_storage: s3`".into(),
        ));
    }
    check_bucket(&snapshots.s3_config, bucket_keys!("storage.snapshots_config"))?;
    let hosts = &snapshots.url_recovery.allowed_hosts;
    let key = "storage.snapshots_config.url_recovery.allowed_hosts";
    for host in hosts {
        host.parse::<AllowedHost>().map_err(|error| (key, error.to_string()))?;
    }
    if config.service.enable_snapshot_url_recovery && hosts.is_empty() {
        return Err((key, "it must not be empty if service.enable_snapshot_url_recovery is set".into()));
    }
    Ok(())
}

fn check_backups(backups: &Backups) -> Result<(), (&'static str, String)> {
    if backups.path.is_some() && backups.s3_config.bucket().is_some() {
        return Err(("backups.path", "backups are in the bucket of backups.s3_config".to_owned()));
    }
    check_bucket(&backups.s3_config, bucket_keys!("backups"))?;
    let Backups { prefix, previous, .. } = backups;
    for (key, prefix) in [("backups.prefix", prefix), ("backups.previous.prefix", &previous.prefix)] {
        if prefix.split('/').any(|name| name == "." || name == "..") {
            return Err((key, "it must not contain `.` or `..` as a directory".into()));
        }
    }
    let place = |path: &Option<_>, s3: &S3| {
        (path.clone(), s3.bucket().map(|bucket| (bucket.parse::<BucketAddress>(), s3.endpoint_url.clone())))
    };
    let (old, new) = (place(&previous.path, &previous.s3_config), place(&backups.path, &backups.s3_config));
    let why = match old {
        (None, None) if previous.prefix.is_empty() => None,
        (None, None) | (Some(_), Some(_)) => Some("it needs either `path` or `s3_config.bucket`"),
        _ if new == (None, None) => Some("the new place is missing: set backups.path or backups.s3_config"),
        _ if old == new && prefix.trim_matches('/') == previous.prefix.trim_matches('/') => {
            Some("it is the same as the new place")
        }
        _ => None,
    };
    why.map_or(Ok(()), |why| Err(("backups.previous", why.to_owned())))?;
    check_bucket(&previous.s3_config, bucket_keys!("backups.previous"))
}

fn check_bucket(
    s3: &S3,
    [bucket, access_key, secret_key, endpoint_url]: [&'static str; 4],
) -> Result<(), (&'static str, String)> {
    const FOR_GOOGLE: &str =
        "Google Cloud Storage uses workload identity, or the file in GOOGLE_APPLICATION_CREDENTIALS";
    let address = s3.bucket().unwrap_or_default().parse::<BucketAddress>().map_err(|why| (bucket, why.to_owned()))?;
    let is_set = |text: &Option<String>| text.as_deref().is_some_and(|text| !text.is_empty());
    let is_malformed = s3.secret_key.as_deref().is_some_and(|key| !address.accepts_secret_key(key));
    let refusal = match (address, is_set(&s3.access_key), is_set(&s3.secret_key)) {
        (BucketAddress::S3 { .. }, true, false) | (BucketAddress::S3 { .. }, false, true) => {
            Some((access_key, "access_key and secret_key must be set together"))
        }
        (BucketAddress::Azure { .. }, true, _) => {
            Some((access_key, "Azure takes only the account's key, as secret_key"))
        }
        (BucketAddress::Azure { .. }, _, true) if is_malformed => {
            Some((secret_key, "the key of an Azure storage account must be in Base64"))
        }
        (BucketAddress::Google { .. }, true, _) => Some((access_key, FOR_GOOGLE)),
        (BucketAddress::Google { .. }, _, true) => Some((secret_key, FOR_GOOGLE)),
        _ => None,
    };
    refusal.map_or(Ok(()), |(key, why)| Err((key, why.to_owned())))?;
    if s3.endpoint_url.as_deref().is_some_and(|url| !is_http(url)) {
        return Err((endpoint_url, "it must begin with http:// or https://".into()));
    }
    Ok(())
}
