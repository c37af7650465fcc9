//! Runs the server: start, serve, shut down.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Once};
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwap;
use axum::Router;
use axum::http::StatusCode;
use axum::routing::get;
use quiver_api::auth::Keys;
use quiver_api::connections::{self, ConnectionLimit};
use quiver_api::grpc::{self, GrpcSettings};
use quiver_api::responses::Responses;
use quiver_api::rest::{self, Console, Hosts, RestSettings};
use quiver_api::tokens::Issuer;
use quiver_peer::PeerTls;
use quiver_runtime::task;
use quiver_service::{ClusterSettings, PeerListener, Service, StartupRecovery};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{mpsc, watch};
use uuid::Uuid;

use super::audit_files::AuditFiles;
use super::config::{Config, Listen};
use super::encryption::Encryption;
use super::listen::{Listener, listen, serve_rest};
use super::metrics::Exporter;
use super::pod::{self, JoinAdvice};
use super::resources::Resources;
use super::settings::{scrub_settings, service_settings};
use super::traces::TraceExport;
use super::warnings::{warn_of_ignored, warn_of_keys, warn_of_other_data, warn_of_risks};
use super::{Failure, disk, issuer_keys, logs, memory, models, node_id, open_files};

/// What only the program has, so that a change of it does not compile the library anew.
#[derive(Clone, Copy)]
pub struct Build {
    /// Its Git commit, if known.
    pub commit: Option<&'static str>,
    /// The archive of the web console; empty: there is none.
    pub console: &'static [u8],
}

/// Recovers the given snapshots, serves until SIGTERM or SIGINT, then shuts down and returns.
pub fn run(config: Config, recovery: StartupRecovery, build: Build) -> Result<(), Failure> {
    logs::install(&config);
    let resources = Resources::new(&config)?;
    let outcome = resources.nodes.block_on(async {
        let mut signals = Signals::install()?;
        serve(config, recovery, build, &resources, async || signals.next().await, |_, _| ()).await
    });
    resources.abandon();
    outcome
}

/// Serves until `stop` has a message, and closes that channel when it no longer serves. Returns once the ports and the data directory
/// are free. It needs a thread outside any runtime, with a stack of [`STACK_BYTES`](crate::STACK_BYTES).
pub fn run_embedded(
    config: Config,
    mut stop: mpsc::Receiver<()>,
    on_ready: impl FnOnce(SocketAddr, SocketAddr),
) -> Result<(), Failure> {
    static HOOK: Once = Once::new();
    HOOK.call_once(logs::exit_on_damaged_files);
    let (resources, build) = (Resources::new(&config)?, Build { commit: None, console: &[] });
    let stop_requested = async move || _ = stop.recv().await;
    let serving = serve(config, StartupRecovery::default(), build, &resources, stop_requested, on_ready);
    let outcome = resources.nodes.block_on(serving);
    let released = resources.release(outcome.is_err());
    outcome.and(released)
}

/// Serves until `stop_requested` returns, which must be cancel safe. `on_ready` gets the REST and the gRPC address.
async fn serve(
    config: Config,
    recovery: StartupRecovery,
    build: Build,
    resources: &Resources,
    mut stop_requested: impl AsyncFnMut(),
    on_ready: impl FnOnce(SocketAddr, SocketAddr),
) -> Result<(), Failure> {
    let (clients, memory) = (resources.clients.handle(), Arc::clone(&resources.memory));
    let exporter = Exporter::install();
    warn_of_risks(&config);
    warn_of_ignored(&config);
    warn_of_keys(&config.service);
    warn_of_other_data(&config.storage.storage_path);
    task::spawn(memory::watch(Arc::clone(&memory)));
    let encryption = Encryption::start(&config).await?;
    let (served, spare) = open_files::connections_max(config.service.max_connections);
    let limits = [(); 2].map(|()| Arc::new(ConnectionLimit::new(served, spare)));
    task::spawn(connections::close_when_short(limits.to_vec(), Arc::clone(&memory)));
    let [rest_limit, grpc_limit] = limits;
    let address = |port| SocketAddr::new(config.service.host, port);
    let rest = Listener::bind("REST", address(config.service.http_port), rest_limit, encryption.rest)?;
    let grpc = Listener::bind("gRPC", address(config.service.grpc_port), grpc_limit, encryption.grpc)?;
    let (rest_address, grpc_address) = (rest.address(), grpc.address());
    let (waits_for, waiting) = watch::channel("recovering".to_owned());
    let cluster = cluster_settings(&config, encryption.nodes, waits_for)?;

    // REST answers health checks from here on, so that an orchestrator sees a live process during the recovery.
    let (stop, stopped) = watch::channel(false);
    let pod = pod::from_environment();
    let advice = pod.as_ref().and_then(|_| JoinAdvice::new(&config.cluster));
    if let Some(advice) = advice.clone() {
        task::spawn(advice.log_later(waiting.clone()));
    }
    let router = Arc::new(ArcSwap::from_pointee(starting(waiting, advice)));
    let rest =
        task::spawn_on(serve_rest(rest, router.clone(), Arc::clone(memory.budget()), until(stopped.clone())), clients);
    let opening = async {
        let settings = service_settings(&config, &memory, models::load(&config).await?, pod);
        let storage = &config.storage;
        let index_bytes =
            storage.auto_index_mb.map_or(settings.node.block_cache_bytes as u64, |mib| u64::from(mib) << 20);
        let service = Service::start(settings, cluster).await?;
        service.allow_automatic_indexes(index_bytes, storage.auto_index_min_points);
        Ok::<_, Failure>(service)
    };
    let service = tokio::select! {
        opened = opening => opened?,
        () = stop_requested() => {
            tracing::info!("stopped during the recovery of the data");
            return Ok(());
        }
    };
    resources.service.get_or_init(|| service.clone());
    tokio::select! {
        recovered = service.recover_at_start(&recovery) => {
            if let Err(source) = recovered {
                service.shutdown().await.map_err(Failure::Close)?;
                return Err(Failure::Recover { source });
            }
        }
        () = stop_requested() => {
            tracing::info!("stopped during the recovery of the snapshots");
            return service.shutdown().await.map_err(Failure::Close);
        }
    };
    task::spawn(disk::watch(config.storage.storage_path.clone(), config.storage.disk_reserve_mb));
    if let Some(settings) = scrub_settings(&config.storage) {
        service.start_scrubbing(settings);
    }
    if config.cluster.read_leases {
        service.enable_read_leases();
    }
    let is_ready = Arc::new(AtomicBool::new(true));
    let node_id = node_id::read_or_create(&config.storage.storage_path)
        .map_err(|source| Failure::System { what: "cannot read or store the node's id", source })?;
    let audit =
        AuditFiles::open(&config).map_err(|source| Failure::System { what: "cannot write the audit log", source })?;
    let traces = TraceExport::start(node_id.to_string(), config.tls.ca_cert.as_deref()).await;
    let responses = responses(&config, &service, audit.as_ref(), traces.as_ref());
    let keys = keys(&config).await;
    let shared = (build, responses.clone(), keys.clone(), audit.as_ref());
    let settings = rest_settings((&config.service, rest_address), node_id, exporter, &is_ready, &service, shared);
    if settings.console.is_served() {
        tracing::info!(url = %console_url(rest_address, config.service.enable_tls), "serving the console");
    }
    let api = rest::router(service.clone(), settings);
    router.store(Arc::new(with_progress(api.clone(), service.clone())));
    let grpc_settings = GrpcSettings {
        keys,
        refuses_unknown_fields: config.service.refuse_unknown_fields,
        message_bytes_max: config.service.request_bytes_max().max(grpc::MESSAGE_BYTES_MAX).min(memory.request_max()),
        in_flight_max: config.service.calls_in_flight_max(),
        request_timeout: Duration::from_secs(config.service.request_timeout_s),
        commit: build.commit,
        responses,
    };
    let grpc = grpc::serve(grpc.into_stream(), service.clone(), grpc_settings, until(stopped));
    let mut grpc = task::spawn_on(grpc, clients);
    tracing::info!(rest = %rest_address, grpc = %grpc_address, "accepting requests");
    let announce_readiness = async {
        service.wait_until_open().await;
        router.store(Arc::new(api));
        tracing::info!(rest = %rest_address, grpc = %grpc_address, "ready");
        on_ready(rest_address, grpc_address);
        std::future::pending().await
    };

    let failed = tokio::select! {
        never = announce_readiness => never,
        () = stop_requested() => None,
        ended = &mut grpc => Some(ended),
        // The storage has failed or is damaged: nothing more may be answered, so there is no graceful shutdown.
        reason = service.wait_for_failure() => return Err(Failure::Open(reason)),
    };
    is_ready.store(false, Ordering::Release);
    tracing::info!("shutting down: waiting for requests in flight");
    let drain = async {
        // Fails if both listeners have ended already.
        let _ = stop.send(true);
        let listeners = async {
            let _ = rest.await;
            if failed.is_none() {
                let _ = grpc.await;
            }
        };
        if tokio::time::timeout(Duration::from_secs(config.service.drain_timeout_s), listeners).await.is_err() {
            tracing::warn!("requests in flight exceeded service.drain_timeout_s and are aborted");
        }
        // What was told of the last requests is written while the databases are closed.
        let told = task::spawn_blocking(move || {
            audit.iter().for_each(AuditFiles::flush);
            traces.iter().for_each(TraceExport::finish);
        });
        let closed = service.shutdown().await.map_err(Failure::Close);
        let _ = told.await;
        closed
    };
    tokio::select! {
        closed = drain => closed?,
        () = stop_requested() => return Err(Failure::SecondSignal),
    }
    tracing::info!("stopped");
    match failed {
        Some(Ok(Err(error))) => Err(error.into()),
        _ => Ok(()),
    }
}

/// Binds the listener for other nodes, if this node belongs to a cluster.
fn cluster_settings(
    config: &Config,
    tls: Option<PeerTls>,
    waits_for: watch::Sender<String>,
) -> Result<Option<ClusterSettings>, Failure> {
    let (service, cluster) = (&config.service, &config.cluster);
    if !cluster.enabled {
        return Ok(None);
    }
    let address = SocketAddr::new(service.host, cluster.p2p.port);
    let failure = |source| Failure::Bind { transport: "other nodes", address, source };
    let socket = listen(address).map_err(failure)?;
    let bound = socket.local_addr().map_err(failure)?;
    let address = cluster.own_address().unwrap_or_else(|| bound.to_string());
    tracing::info!(listener = %bound, %address, "listening for other nodes");
    Ok(Some(ClusterSettings {
        listener: PeerListener::new(socket, tls.clone()),
        address,
        zone: cluster.zone.clone().filter(|zone| !zone.is_empty()),
        bootstrap: cluster.bootstrap_addresses(),
        key: service.api_key.clone(),
        alt_key: service.alt_api_key.clone(),
        tls,
        replace_after: Duration::from_secs(cluster.replace_after_s),
        replace_damaged: cluster.replace_damaged,
        waits_for,
    }))
}

/// What REST answers during the recovery.
fn starting(waiting: watch::Receiver<String>, advice: Option<JoinAdvice>) -> Router {
    let not_ready = async move || {
        let reason = waiting.borrow().clone();
        let text = match advice.as_ref().and_then(|advice| advice.given(&reason)) {
            Some(advice) => format!("not ready: {reason}; {advice}"),
            None => format!("not ready: {reason}"),
        };
        (StatusCode::SERVICE_UNAVAILABLE, text)
    };
    Router::new()
        .route("/healthz", get("healthz check passed"))
        .route("/livez", get("healthz check passed"))
        .fallback(not_ready)
}

/// Lets `/readyz` report how many shards have been opened.
fn with_progress(api: Router, service: Service) -> Router {
    let not_ready = async move || {
        let (open, opening) = service.opening_progress();
        (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {open} of {} shards are open", open + opening))
    };
    Router::new().route("/readyz", get(not_ready)).fallback_service(api)
}

async fn until(mut stopped: watch::Receiver<bool>) {
    // A dropped sender means the same.
    let _ = stopped.wait_for(|stopped| *stopped).await;
}

async fn keys(config: &Config) -> Keys {
    let settings = &config.service;
    let keys = Keys::new(settings.api_key.clone(), settings.alt_api_key.clone(), settings.read_only_api_key.clone());
    if !settings.jwt_rbac {
        return keys;
    }
    let issuer = match settings.issuer_keys() {
        Some(source) => Some(Issuer {
            keys: issuer_keys::follow(source, config.tls.ca_cert.clone()).await,
            name: settings.jwt_issuer.clone(),
            audience: settings.jwt_audience.clone(),
            access: settings.jwt_access.clone(),
        }),
        None => None,
    };
    keys.with_tokens(issuer)
}

/// With everyone who is to be told of responses.
fn responses(
    config: &Config,
    service: &Service,
    audit: Option<&AuditFiles>,
    traces: Option<&TraceExport>,
) -> Responses {
    let service = service.clone();
    let responses = Responses::new(Duration::from_secs_f64(config.service.slow_query_secs));
    let mut responses = responses.with_collections(move || service.collection_ids());
    if let Some(audit) = audit {
        responses = responses.with_audit_log(config.audit.trust_forwarded_headers, audit.writer());
    }
    if let Some(traces) = traces {
        let url_scheme = if config.service.enable_tls { "https" } else { "http" };
        responses = responses.with_traces(traces.tracer(), url_scheme);
    }
    responses
}

fn rest_settings(
    (settings, address): (&Listen, SocketAddr),
    node_id: Uuid,
    exporter: Exporter,
    is_ready: &Arc<AtomicBool>,
    service: &Service,
    (build, responses, keys, audit): (Build, Responses, Keys, Option<&AuditFiles>),
) -> RestSettings {
    let (is_ready, service) = (is_ready.clone(), service.clone());
    RestSettings {
        request_bytes_max: settings.request_bytes_max(),
        request_timeout: Duration::from_secs(settings.request_timeout_s),
        in_flight_max: settings.calls_in_flight_max(),
        keys,
        refuses_unknown_fields: settings.refuse_unknown_fields,
        is_cors_enabled: settings.enable_cors,
        hosts: Hosts { allowed: settings.allowed_hosts.clone(), listener: Some(address) },
        metrics: Arc::new(move || exporter.render()),
        not_ready_reason: Arc::new(move || match is_ready.load(Ordering::Acquire) {
            true => service.not_ready_reason(),
            false => Some("it is stopping"),
        }),
        node_id: node_id.to_string(),
        started_at: SystemTime::now(),
        commit: build.commit,
        responses,
        audit_log: audit.map(AuditFiles::reader),
        console: Console::new(build.console, settings.enable_static_content),
    }
}

/// Where a browser on this machine finds the console.
fn console_url(address: SocketAddr, is_encrypted: bool) -> String {
    let scheme = if is_encrypted { "https" } else { "http" };
    let host =
        if address.ip().is_unspecified() { format!("localhost:{}", address.port()) } else { address.to_string() };
    format!("{scheme}://{host}{}", Console::PATH)
}

/// The signals that stop the process.
struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    fn install() -> Result<Signals, Failure> {
        let install = |kind| signal(kind).map_err(|source| Failure::System { what: "cannot handle signals", source });
        Ok(Signals { terminate: install(SignalKind::terminate())?, interrupt: install(SignalKind::interrupt())? })
    }

    /// Cancel safe.
    async fn next(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}
