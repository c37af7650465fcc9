//! Tests of settings, as an operator gives them.

use figment::Figment;
use figment::providers::{Format, Yaml};
use figment::value::Value;
use quiver_model::collection::CollectionName;
use quiver_service::StartupRecovery;

use super::names::names_in;
use super::*;

/// Loads `yaml` (if not empty), `env` (`NAME=value` words) and `flags`.
fn load_from(yaml: &str, env: &str, flags: Flags) -> Result<Config, String> {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("config.yaml");
    std::fs::write(&path, yaml).unwrap();
    let environment = env.split_whitespace().map(|word| {
        let (name, value) = word.split_once('=').unwrap();
        (name.to_string(), value.to_string())
    });
    let flags = Flags { config: (!yaml.is_empty()).then_some(path.clone()), ..flags };
    load(&flags, environment).map_err(|error| error.to_string().replace(&path.display().to_string(), "FILE"))
}

fn check_error(yaml: &str, env: &str, want: &str) {
    let got = load_from(yaml, env, Flags::default()).expect_err("refused");
    assert!(got.starts_with(want), "\n got: {got}\nwant: {want}");
}

#[test]
fn without_sources_all_settings_have_their_defaults() {
    assert_eq!(load_from("", "", Flags::default()), Ok(Config::default()));
    assert_eq!(
        load_from("# nothing but a comment\n", "HOME=/x QUIVER_CACHE=/y", Flags::default()),
        Ok(Config::default())
    );
}

#[test]
fn a_comment_ends_at_a_carriage_return() {
    let config = load_from("# Settings\rservice:\r  api_key: secret\r", "", Flags::default()).unwrap();
    assert_eq!(config.service.api_key.as_deref(), Some("secret"));
}

#[test]
fn flags_override_the_environment_which_overrides_the_file() {
    let yaml = "service: {http_port: 1, grpc_port: 2, max_request_size_mb: 3}\nlog_level: debug\n";
    let env = "QUIVER__SERVICE__GRPC_PORT=20 QUIVER__SERVICE__MAX_REQUEST_SIZE_MB=30";
    let config = load_from(yaml, env, Flags { grpc_port: Some(200), ..Flags::default() }).unwrap();
    let service = &config.service;
    assert_eq!((service.http_port, service.grpc_port, service.max_request_size_mb), (1, 200, 30));
    assert_eq!(config.log_level, "debug");
    assert_eq!(service.request_bytes_max(), 30 * 1024 * 1024);
}

/// Clients that send thousands of searches at once open a connection for each.
#[test]
fn no_call_on_a_served_connection_is_refused_for_their_number() {
    for (max_connections, calls) in [(4096, 4096), (10, 4096), (10_000, 10_000)] {
        assert_eq!(Listen { max_connections, ..Listen::default() }.calls_in_flight_max(), calls);
    }
    let Config { service, storage, .. } = Config::default();
    assert_eq!(storage.performance.max_search_queue, 2 * service.calls_in_flight_max(), "those of both listeners");
}

#[test]
fn environment_variables_are_parsed_as_the_settings_type() {
    let env = "QUIVER__SERVICE__API_KEY=0123 QUIVER__SERVICE__ENABLE_CORS=True QUIVER__LOGGER__FORMAT=json \
               QUIVER__STORAGE__PERFORMANCE__MAX_SEARCH_THREADS=7 QUIVER__SERVICE__HOST=:: \
               QUIVER__SERVICE__SLOW_QUERY_SECS=0.5";
    let config = load_from("service: {slow_query_secs: 2}", env, Flags::default()).unwrap();
    assert_eq!(config.service.api_key.as_deref(), Some("0123"));
    assert!(config.service.enable_cors && config.service.has_keys());
    assert_eq!(config.logger.format, LogFormat::Json);
    assert_eq!(config.storage.performance.max_search_threads, 7);
    assert_eq!(config.service.host.to_string(), "::");
    assert_eq!(config.service.slow_query_secs, 0.5);
}

#[test]
fn every_flag_sets_its_setting() {
    let flags = Flags {
        config: None,
        host: Some(IpAddr::from([0, 0, 0, 0])),
        http_port: Some(0),
        grpc_port: Some(0),
        storage_path: Some("s".into()),
        snapshots_path: Some("n".into()),
        log_level: Some("warn".into()),
        log_format: Some(LogFormat::Json),
        cluster: true,
        peer_port: Some(0),
        uri: Some("http://a:1".into()),
        bootstrap: vec!["http://b:2".into(), "http://c:3".into()],
        zone: Some("z".into()),
        timeline: Some("t".into()),
        ..Flags::default()
    };
    let mut want = Config::default();
    want.storage.timeline = Some("t".into());
    want.service.host = IpAddr::from([0, 0, 0, 0]);
    (want.service.http_port, want.service.grpc_port) = (0, 0);
    want.storage.storage_path = "s".into();
    want.storage.snapshots_path = "n".into();
    want.log_level = "warn".into();
    want.logger.format = LogFormat::Json;
    want.cluster = Cluster {
        enabled: true,
        p2p: PeerToPeer { port: 0, ..PeerToPeer::default() },
        uri: Some("http://a:1".into()),
        bootstrap: vec!["http://b:2".into(), "http://c:3".into()],
        zone: Some("z".into()),
        ..Cluster::default()
    };
    assert_eq!(want.cluster.bootstrap_addresses(), ["b:2", "c:3"]);
    assert_eq!(load_from("", "", flags), Ok(want));
}

#[test]
fn a_section_may_be_there_twice_or_have_no_settings() {
    let yaml = "
service: {api_key: k, http_port: 1}
storage: {performance: {max_search_queue: 7}}
tls:
  #cert: a
service: {http_port: 2}
storage:
  performance: {max_search_threads: 3}
  quotas:
service:
";
    let mut want = Config::default();
    (want.service.api_key, want.service.http_port) = (Some("k".to_owned()), 2);
    (want.storage.performance.max_search_queue, want.storage.performance.max_search_threads) = (7, 3);
    assert_eq!(load_from(yaml, "", Flags::default()), Ok(want));
}

#[test]
fn a_list_in_the_place_of_a_section_is_refused_whatever_the_environment_has() {
    let yaml = "service:\n  - api_key: k\n";
    let want = "setting `service` in FILE is invalid: expected a section, found a list";
    check_error(yaml, "QUIVER__SERVICE__HOST=0.0.0.0", want);
}

#[test]
fn unknown_settings_are_refused_by_name() {
    check_error("service: {http_prot: 1}", "", "unknown setting `service.http_prot` in FILE; known here: host,");
    check_error("servcie: {}", "", "unknown setting `servcie` in FILE; known here: log_level,");
    check_error("", "QUIVER__SERVICE__HTTP_PROT=1", "unknown setting `service.http_prot` in the environment;");
    check_error("", "QUIVER__STORAGE__PERFORMANCE__X=1", "unknown setting `storage.performance.x` in the environment;");
    check_error("", "QUIVER__TELEMETRY_DISABLED=true", "unknown setting `telemetry_disabled` in the environment;");
}

#[test]
fn invalid_values_are_refused_by_name() {
    check_error("service: {http_port: high}", "", "setting `service.http_port` in FILE is invalid:");
    check_error("service: {http_port: 65536}", "", "setting `service.http_port` in FILE is invalid:");
    check_error("service: {host: nowhere}", "", "setting `service.host` in FILE is invalid:");
    check_error("service: 5", "", "setting `service` in FILE is invalid:");
    check_error(
        "service: {max_request_size_mb: 0}",
        "",
        "setting `service.max_request_size_mb` in FILE is invalid: 0 is not between 1 and 4096",
    );
    for wrong in ["-0.5", ".nan", ".inf", "86401", "soon"] {
        let yaml = format!("service: {{slow_query_secs: {wrong}}}");
        check_error(&yaml, "", "setting `service.slow_query_secs` in FILE is invalid:");
    }
    check_error("logger: {format: xml}", "", "setting `logger.format` in FILE is invalid:");
    check_error("log_level: 'a=b=c'", "", "setting `log_level` in FILE is invalid:");
    check_error("storage: {storage_path: ''}", "", "setting `storage.storage_path` in FILE is invalid: a path");
    check_error("", "QUIVER__SERVICE__HTTP_PORT=-1", "setting `service.http_port` in the environment is invalid:");
    check_error(
        "",
        "QUIVER__SERVICE__GRPC_PORT=6333",
        "setting `service.grpc_port` in the environment is invalid: port 6333 is",
    );
    check_error(
        "",
        "QUIVER__SERVICE__API_KEY=",
        "setting `service.api_key` in the environment is invalid: a key must not be empty",
    );
    check_error(
        "",
        "QUIVER__SERVICE__ENABLE_CORS=perhaps",
        "setting `service.enable_cors` in the environment is invalid:",
    );
    check_error("service: {http_port: 1", "", "FILE is not valid YAML:");
}

#[test]
fn the_audit_log_has_settings_of_its_own() {
    let env = "QUIVER__AUDIT__ENABLED=true QUIVER__AUDIT__DIR=/a QUIVER__AUDIT__ROTATION=hourly \
               QUIVER__AUDIT__MAX_LOG_FILES=24 QUIVER__AUDIT__MAX_SIZE_MB=500 \
               QUIVER__AUDIT__TRUST_FORWARDED_HEADERS=true";
    let want = Audit {
        enabled: true,
        dir: Some("/a".into()),
        rotation: AuditRotation::Hourly,
        max_log_files: 24,
        max_size_mb: 500,
        trust_forwarded_headers: true,
    };
    assert_eq!(load_from("", env, Flags::default()).unwrap().audit, want);
    check_error("audit: {max_log_files: 0}", "", "setting `audit.max_log_files` in FILE is invalid: 0 is not");
    check_error("audit: {rotation: weekly}", "", "setting `audit.rotation` in FILE is invalid:");
    check_error("audit: {dir: ''}", "", "setting `audit.dir` in FILE is invalid: a path must not be empty");
}

#[test]
fn a_recall_target_needs_samples() {
    let load = |inner: &str| load_from(&format!("storage: {{performance: {{{inner}}}}}"), "", Flags::default());
    let performance = load("recall_sample: 1, recall_target: 0.98").unwrap().storage.performance;
    assert_eq!((performance.recall_sample, performance.recall_target), (1.0, 0.98));
    for (wrong, key) in [
        ("recall_sample: 1.5", "recall_sample"),
        ("recall_sample: -1", "recall_sample"),
        ("recall_target: 1", "recall_target"),
        ("recall_sample: 0, recall_target: 0.98", "recall_target"),
    ] {
        let error = load(wrong).unwrap_err();
        assert!(error.starts_with(&format!("setting `storage.performance.{key}` in FILE is invalid: ")), "{error}");
    }
}

#[test]
fn only_instructions_of_this_processor_are_pinned() {
    let load = |simd: &str| load_from(&format!("storage: {{performance: {{simd: {simd}}}}}"), "", Flags::default());
    assert_eq!(load("scalar").unwrap().storage.performance.simd, Some(quiver_core::distance::Simd::Scalar));
    let foreign = load(if cfg!(target_arch = "x86_64") { "neon" } else { "avx2" }).unwrap_err();
    assert!(foreign.contains("storage.performance.simd") && foreign.contains("it supports `scalar`"), "{foreign}");
    assert!(load("sse").unwrap_err().contains("storage.performance.simd"));
}

#[test]
fn tokens_need_a_key_to_verify_them_by() {
    let key = r#"{"kty": "RSA", "n": "AQAB", "e": "AQAB"}"#;
    let (folder, own) = (tempfile::tempdir().unwrap(), "QUIVER__SERVICE__JWT_RBAC=true QUIVER__SERVICE__API_KEY=k");
    let file = |name: &str, text: &str| {
        let path = folder.path().join(name);
        std::fs::write(&path, text).unwrap();
        format!("QUIVER__SERVICE__JWT_JWKS_FILE={}", path.display())
    };
    let (good, empty) = (file("good", &format!("{{\"keys\": [{key}]}}")), file("empty", r#"{"keys": []}"#));
    let missing = "QUIVER__SERVICE__JWT_JWKS_FILE=no/such/file";
    let at = |url: &str| format!("QUIVER__SERVICE__JWT_JWKS_URL={url}");
    let by = |issuer: &str| format!("QUIVER__SERVICE__JWT_RBAC=true QUIVER__SERVICE__JWT_ISSUER={issuer}");
    let refused = |env: &str, key: &str| {
        check_error("", env, &format!("setting `service.{key}` in the environment is invalid: "));
    };
    refused("QUIVER__SERVICE__JWT_RBAC=true", "jwt_rbac");
    refused("QUIVER__SERVICE__JWT_RBAC=true QUIVER__SERVICE__READ_ONLY_API_KEY=k", "jwt_rbac");
    refused(&good, "jwt_jwks_file");
    refused(&format!("{own} {missing}"), "jwt_jwks_file");
    refused(&format!("{own} {empty}"), "jwt_jwks_file");
    refused(&format!("{own} QUIVER__SERVICE__JWT_ISSUER=i"), "jwt_issuer");
    refused(&format!("{own} QUIVER__SERVICE__JWT_AUDIENCE=a"), "jwt_audience");
    refused("QUIVER__SERVICE__JWT_ISSUER=https://a.example", "jwt_issuer");
    refused(&by("a.example"), "jwt_issuer");
    refused(&format!("{own} {}", at("file:///a")), "jwt_jwks_url");
    refused(&format!("{own} {good} {}", at("https://a.example")), "jwt_jwks_url");
    let load = |env: &str| load_from("", env, Flags::default()).unwrap().service;
    assert!(load(own).jwt_rbac);
    let (url, issuer) = ("https://a.example/keys".to_owned(), "https://a.example".to_owned());
    for (env, keys) in [
        (format!("{} {good}", by("i")), KeySource::File(folder.path().join("good"))),
        (format!("{} {}", by("i"), at(&url)), KeySource::Url(url)),
        (by(&issuer), KeySource::Discovery(issuer)),
    ] {
        let service = load(&env);
        assert!(service.has_keys(), "everyone needs a token then");
        assert_eq!(service.issuer_keys(), Some(keys));
    }
}

#[test]
fn access_by_claims_needs_an_issuer_and_an_audience() {
    let (issuer, audience) = ("jwt_issuer: 'https://a.example'", "jwt_audience: q");
    let yaml = |more: &str, access: &str| {
        format!("service: {{jwt_rbac: true, api_key: k, {more}, jwt_access: [{{value: ann, access: {access}}}]}}")
    };
    let both = format!("{issuer}, {audience}");
    let list = "[{collection: docs, access: rw, payload: {tenant: 7}}]";
    for access in ["r", "m", list] {
        let service = load_from(&yaml(&both, access), "", Flags::default()).unwrap().service;
        assert_eq!(service.jwt_access.len(), 1, "{access}");
    }
    for wrong in ["w", "[{collection: docs}]", "[{collection: docs, access: r, payload: {}}]"] {
        check_error(&yaml(&both, wrong), "", "setting `service.jwt_access");
    }
    check_error(&yaml(issuer, "r"), "", "setting `service.jwt_access` in FILE is invalid: it needs");
    check_error(&yaml(audience, "r"), "", "setting `service.jwt_access` in FILE is invalid: it needs");
    let env = "QUIVER__SERVICE__JWT_RBAC=true QUIVER__SERVICE__JWT_ISSUER=https://a.example \
               QUIVER__SERVICE__JWT_AUDIENCE=q QUIVER__SERVICE__JWT_ACCESS=[{\"value\":\"ann\",\"access\":\"r\"}]";
    let service = load_from("", env, Flags::default()).unwrap().service;
    assert!(service.jwt_access == load_from(&yaml(&both, "r"), "", Flags::default()).unwrap().service.jwt_access);
    check_error("", &env.replace("\"access\"", "\"acess\""), "unknown setting `service.jwt_access");
}

#[test]
fn invalid_cluster_settings_are_refused() {
    let refused = |inner: &str, key: &str| {
        check_error(&format!("cluster: {{{inner}}}"), "", &format!("setting `cluster.{key}` in "));
    };
    refused("enabled: true, uri: 'a:6335'", "uri");
    refused("enabled: true, uri: 'http://a'", "uri");
    refused("enabled: true, uri: 'http://a/b:1'", "uri");
    refused("enabled: true, bootstrap: ['http://a:1', b]", "bootstrap");
    refused("uri: 'http://a:1'", "enabled");
    refused("enabled: true, p2p: {port: 6333}", "p2p.port");
    check_error(
        "",
        "QUIVER__CLUSTER__ENABLED=true QUIVER__SERVICE__READ_ONLY_API_KEY=x",
        "setting `service.api_key` in ",
    );
    check_error("", "QUIVER__CLUSTER__ENABLED=true QUIVER__SERVICE__HOST=0.0.0.0", "setting `cluster.uri` in ");
    let env = "QUIVER__CLUSTER__ENABLED=true QUIVER__CLUSTER__BOOTSTRAP=http://[::1]:1,HTTPS://b:2/,http://fd00::1:3";
    let config = load_from("", env, Flags::default()).unwrap();
    assert_eq!(config.cluster.bootstrap_addresses(), ["[::1]:1", "b:2", "[fd00::1]:3"]);
}

#[test]
fn encryption_needs_its_files() {
    let refused = |yaml: &str, key: &str, why: &str| {
        check_error(yaml, "", &format!("setting `{key}` in {why}"));
    };
    let required = |by: &str| format!("the defaults is invalid: it is required with {by}");
    let of_clients = required("service.enable_tls");
    refused("service: {enable_tls: true}", "tls.cert", &of_clients);
    refused("{service: {enable_tls: true}, tls: {cert: a}}", "tls.key", &of_clients);
    let nodes = "cluster: {enabled: true, p2p: {enable_tls: true}}";
    refused(nodes, "tls.cert", &required("cluster.p2p.enable_tls"));
    let with_key = format!("{{{nodes}, tls: {{cert: a, key: b}}}}");
    refused(&with_key, "tls.ca_cert", &required("cluster.p2p.enable_tls"));
    let verify = "service.verify_https_client_certificate";
    let clients = "service: {enable_tls: true, verify_https_client_certificate: true}";
    refused(&format!("{{{clients}, tls: {{cert: a, key: b}}}}"), "tls.ca_cert", &required(verify));
    refused("service: {verify_https_client_certificate: true}", verify, "FILE is invalid: client certificates require");
    refused("tls: {cert_ttl: 0}", "tls.cert_ttl", "FILE is invalid: 0 is not between 1 and");

    let env = "QUIVER__SERVICE__ENABLE_TLS=true QUIVER__TLS__CERT=a QUIVER__TLS__KEY=b QUIVER__TLS__CERT_TTL=60";
    let tls = load_from("", env, Flags::default()).unwrap().tls;
    let want = Tls { cert: Some("a".into()), key: Some("b".into()), ca_cert: None, cert_ttl: Some(60) };
    assert_eq!(tls, want);
    assert_eq!(load_from("tls: {cert_ttl: null}", "", Flags::default()).unwrap().tls.cert_ttl, None);
    // Nothing is encrypted where there are no other nodes.
    assert!(load_from("cluster: {p2p: {enable_tls: true}}", "", Flags::default()).is_ok());
}

#[test]
fn invalid_snapshot_settings_are_refused_and_valid_ones_loaded() {
    let prefix = "storage.snapshots_config";
    let refused = |yaml: &str, key: &str| {
        check_error(yaml, "", &format!("setting `{prefix}.{key}` in "));
    };
    let of = |inner: &str| format!("storage: {{snapshots_config: {{{inner}}}}}");
    refused(&of("snapshots_storage: s3"), "s3_config.bucket");
    refused(&of("snapshots_storage: tape"), "snapshots_storage");
    refused(&of("s3_config: {access_key: a}"), "s3_config.access_key");
    refused(&of("s3_config: {endpoint_url: minio}"), "s3_config.endpoint_url");
    refused(&of("url_recovery: {allowed_hosts: ['http://a']}"), "url_recovery.allowed_hosts");
    refused(&of("url_recovery: {max_size_mb: 0}"), "url_recovery.max_size_mb");
    refused("service: {enable_snapshot_url_recovery: true}", "url_recovery.allowed_hosts");
    let env = "QUIVER__SERVICE__ENABLE_SNAPSHOT_URL_RECOVERY=true \
               QUIVER__STORAGE__SNAPSHOTS_CONFIG__URL_RECOVERY__ALLOWED_HOSTS=a.example,10.0.0.0/8 \
               QUIVER__STORAGE__SNAPSHOTS_CONFIG__SNAPSHOTS_STORAGE=s3 \
               QUIVER__STORAGE__SNAPSHOTS_CONFIG__S3_CONFIG__BUCKET=b \
               QUIVER__STORAGE__SNAPSHOTS_CONFIG__S3_CONFIG__ACCESS_KEY=k \
               QUIVER__STORAGE__SNAPSHOTS_CONFIG__S3_CONFIG__SECRET_KEY=hush";
    let config = load_from("", env, Flags::default()).unwrap();
    let snapshots = &config.storage.snapshots_config;
    assert_eq!(snapshots.url_recovery.allowed_hosts, ["a.example", "10.0.0.0/8"]);
    assert_eq!(snapshots.snapshots_storage, SnapshotsStorage::S3);
    assert!(!format!("{config:?}").contains("hush"));
}

#[test]
fn backups_have_one_place() {
    let refused = |inner: &str, key: &str| {
        check_error(&format!("backups: {{{inner}}}"), "", &format!("setting `backups.{key}` in FILE is invalid: "));
    };
    refused("path: ''", "path");
    refused("path: /a, s3_config: {bucket: b}", "path");
    refused("archive_interval_s: 0", "archive_interval_s");
    refused("keep: 0", "keep");
    refused("history_days: 0", "history_days");
    check_error("backups: {s3_config: {secret_key: b}}", "", "setting `backups.s3_config.access_key` in ");
    refused("s3_config: {endpoint_url: minio}", "s3_config.endpoint_url");
    refused("s3_config: {bucket: 'az://container'}", "s3_config.bucket");
    refused("s3_config: {bucket: 'az://c@a', access_key: a, secret_key: b}", "s3_config.access_key");
    refused("s3_config: {bucket: 'az://c@a', secret_key: 'not base64!!'}", "s3_config.secret_key");
    refused("s3_config: {bucket: 'gs://b', secret_key: b}", "s3_config.secret_key");
    refused("s3_config: {bucket: 's3://b'}, previous: {s3_config: {bucket: b}}", "previous");
    let env = "QUIVER__BACKUPS__S3_CONFIG__BUCKET=b QUIVER__BACKUPS__ARCHIVE_INTERVAL_S=5";
    let backups = load_from("", env, Flags::default()).unwrap().backups;
    assert_eq!((backups.s3_config.bucket(), backups.archive_interval_s), (Some("b"), 5));
}

#[test]
fn devices_are_a_list_or_text_or_absent() {
    let devices = |yaml: &str, env: &str| load_from(yaml, env, Flags::default()).unwrap().gpu.devices;
    assert_eq!(devices("gpu: {devices: null}", ""), None);
    assert_eq!(devices("gpu: {devices: [0, 2]}", ""), Some(vec![0, 2]));
    assert_eq!(devices("", "QUIVER__GPU__DEVICES=1"), Some(vec![1]));
    assert_eq!(devices("gpu: {devices: [0]}", "QUIVER__GPU__DEVICES=1,3"), Some(vec![1, 3]));
    check_error("gpu: {devices: []}", "", "setting `gpu.devices` in FILE is invalid: a list must not be empty");
    check_error("gpu: {devices: [-1]}", "", "setting `gpu.devices` in FILE is invalid: expected a list of numbers");
    check_error("", "QUIVER__GPU__DEVICES=all", "setting `gpu.devices` in the environment is invalid:");
    check_error("gpu: {memory_mb: 0}", "", "setting `gpu.memory_mb` in FILE is invalid: 0 is not between 64 and");
}

#[test]
fn snapshot_flags_are_parsed() {
    #[derive(clap::Parser)]
    struct Line {
        #[command(flatten)]
        flags: Flags,
    }
    let parse = |line: &str| {
        let words = std::iter::once("quiver").chain(line.split_whitespace());
        <Line as clap::Parser>::try_parse_from(words).map(|line| line.flags.recovery())
    };
    let name = |text: &str| CollectionName::new(text).unwrap();
    assert_eq!(parse("").unwrap(), StartupRecovery::default());
    let recovery = parse("--snapshot a:b/c.snapshot:d --snapshot e:f --force-snapshot").unwrap();
    assert_eq!(recovery.collections, [("a:b/c.snapshot".into(), name("d")), ("e".into(), name("f"))]);
    assert!(recovery.replaces);
    assert_eq!(parse("--storage-snapshot a -f").unwrap().node, Some("a".into()));
    for wrong in ["--snapshot a", "--snapshot a:", "--snapshot a:b*", "--snapshot a:b --storage-snapshot c"] {
        assert!(parse(wrong).is_err(), "{wrong}");
    }
}

#[test]
fn a_missing_configuration_file_is_an_error() {
    let flags = Flags { config: Some("no/such.yaml".into()), ..Flags::default() };
    let error = load(&flags, []).unwrap_err().to_string();
    assert!(error.starts_with("cannot read the configuration file no/such.yaml: "), "{error}");
}

#[test]
fn errors_say_what_is_expected() {
    let port = "a whole number from 0 to 65535";
    for (yaml, env, want) in [
        ("logger: {format: xml}", "", "`logger.format` in FILE is invalid: `xml` is not one of text, json".into()),
        ("audit: {enabled: yes}", "", "`audit.enabled` in FILE is invalid: expected true or false".into()),
        ("service: {http_port: 70000}", "", format!("`service.http_port` in FILE is invalid: 70000 is not {port}")),
        (
            "",
            "QUIVER__SERVICE__HTTP_PORT=x",
            format!("`service.http_port` in the environment is invalid: expected {port}"),
        ),
        (
            "storage: {disk_reserve_mb: -1}",
            "",
            "`storage.disk_reserve_mb` in FILE is invalid: -1 is not a non-negative whole number".into(),
        ),
    ] {
        check_error(yaml, env, &format!("setting {want}"));
    }
}

#[test]
fn debug_output_has_no_keys() {
    let config = load_from("", "QUIVER__SERVICE__API_KEY=hush", Flags::default()).unwrap();
    assert!(!format!("{config:?}").contains("hush"));
}

#[test]
fn errors_do_not_show_keys() {
    let no_string = "is invalid: expected a string, found";
    for (yaml, want) in [
        ("service: {api_key: 7777}", format!("setting `service.api_key` in FILE {no_string} an integer")),
        ("service: {alt_api_key: -77.77}", format!("setting `service.alt_api_key` in FILE {no_string} a float")),
        (
            "service: {read_only_api_key: 77777777777777777777777777}",
            format!("setting `service.read_only_api_key` in FILE {no_string} an integer"),
        ),
        (
            "backups: {s3_config: {secret_key: [7777]}}",
            format!("setting `backups.s3_config.secret_key` in FILE {no_string} a list"),
        ),
        // Without the space before the value.
        ("service:\n  api_key:7777", "setting `service` in FILE is invalid: expected a section, found a string".into()),
        ("service: {api_key:7777}", "unknown setting `service.api_key:` in FILE; known here: host, ".into()),
    ] {
        let error = load_from(yaml, "", Flags::default()).unwrap_err();
        assert!(error.starts_with(&want) && !error.contains("77"), "\n got: {error}\nwant: {want}");
    }
}

#[test]
fn the_sample_file_shows_every_setting_at_its_default() {
    let sample = include_str!("../../../../packaging/config.yaml");
    assert_eq!(load_from(sample, "", Flags::default()), Ok(Config::default()));
    let uncommented: String = sample
        .lines()
        .filter(|line| !line.trim_start().starts_with("# "))
        .map(|line| line.replacen("#", "", 1) + "\n")
        .collect();
    let keys = |figment: Figment| names_in(figment.extract::<Value>().unwrap().as_dict().unwrap());
    let defaults = keys(load::defaults());
    assert_eq!(keys(Figment::from(Yaml::string(&uncommented))), defaults);
}

#[test]
fn numbers_without_a_default_are_read_from_the_environment() {
    let caches = |yaml: &str, env: &str| {
        let storage = load_from(yaml, env, Flags::default()).unwrap().storage;
        (storage.block_cache_mb, storage.memtable_mb)
    };
    let env = "QUIVER__STORAGE__BLOCK_CACHE_MB=32 QUIVER__STORAGE__MEMTABLE_MB=8";
    assert_eq!(caches("", env), (Some(32), Some(8)));
    assert_eq!(caches("storage: {block_cache_mb: 16, memtable_mb: null}", ""), (Some(16), None));
    check_error("", "QUIVER__STORAGE__MEMTABLE_MB=many", "setting `storage.memtable_mb");
}

#[test]
fn the_limits_of_automatic_indexes_are_read_and_checked() {
    let variables = [("AUTO_INDEX_MB", "0"), ("AUTO_INDEX_MIN_POINTS", "5"), ("MEMTABLE_MB", "8")];
    let variables = variables.map(|(name, value)| (format!("QUIVER__STORAGE__{name}"), value.to_owned()));
    let Config { storage, .. } = load(&Flags::default(), variables).unwrap();
    assert_eq!((storage.memtable_mb, storage.auto_index_mb, storage.auto_index_min_points), (Some(8), Some(0), 5));
    let error = |yaml| load_from(yaml, "", Flags::default()).unwrap_err();
    assert!(
        error("storage: {auto_index_min_points: few}").starts_with("setting `storage.auto_index_min_points` in FILE")
    );
    assert!(error("storage: {auto_indx_mb: 1}").ends_with("is `storage.auto_index_mb` meant?"));
}

#[test]
fn collection_defaults_are_read_and_checked() {
    let variables = [("COLLECTION__REPLICATION_FACTOR", "3"), ("HNSW_INDEX__ON_DISK", "true")];
    let variables = variables.map(|(name, value)| (format!("QUIVER__STORAGE__{name}"), value.to_owned()));
    let defaults = load(&Flags::default(), variables).unwrap().storage.collection_defaults();
    assert_eq!((defaults.replication_factor, defaults.hnsw.on_disk, defaults.hnsw.m), (Some(3), Some(true), None));
    for (yaml, want) in [
        ("collection: {replication_factor: 0}", "setting `storage.collection` in FILE is invalid"),
        ("collection: {strict_mode: {max_query_limit: 0}}", "setting `storage.collection` in FILE is invalid"),
        ("collection: {strict_mode: {max_limit: 1}}", "unknown setting `storage.collection.strict_mode.max_limit`"),
        ("hnsw_index: {ef_construct: 1}", "setting `storage.hnsw_index` in FILE is invalid"),
        ("hnsw_index: {m: many}", "setting `storage.hnsw_index.m` in FILE is invalid"),
        ("optimizers: {indexing_treshold_kb: 1}", "unknown setting `storage.optimizers.indexing_treshold_kb`"),
    ] {
        check_error(&format!("storage: {{{yaml}}}"), "", want);
    }
}
