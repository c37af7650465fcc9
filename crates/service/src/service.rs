//! Opens and shuts down the parts of a node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use futures::future::BoxFuture;
use quiver_admin::Admin;
use quiver_backup::snapshots::SnapshotStore;
use quiver_backup::{Backups, Scrubber, Snapshots};
use quiver_cluster::NodeId;
use quiver_control::{ControlPlane, DRAIN_MAX};
use quiver_engine::Engine;
use quiver_engine::pool::SearchPool;

use crate::peer_requests::PeerRequestHandler;
use crate::{
    Caller, ClusterSettings, CollectionDefaults, EngineError, GpuReport, OpenError, ScrubSettings, ServiceSettings,
};

/// The database, as one caller may use it. It is cheap to clone.
#[derive(Clone)]
pub struct Service {
    pub(crate) parts: Arc<Parts>,
    /// The engine with the rights of the caller.
    pub(crate) engine: Engine,
}

quiver_runtime::prove_send_and_sync!(Service { parts, engine });

/// The parts of a node, with full rights. Background tasks hold weak references to them, and so end when the service is dropped.
pub(crate) struct Parts {
    pub(crate) admin: Admin,
    pub(crate) snapshots: Snapshots,
    pub(crate) backups: Arc<Backups>,
    pub(crate) scrubber: Arc<Scrubber>,
    pub(crate) engine: Engine,
    pub(crate) control: Arc<ControlPlane>,
    collection_defaults: CollectionDefaults,
}

impl Service {
    /// Opens the node's data and returns once every collection is served. Must be called on a multi-thread runtime.
    pub async fn open(settings: ServiceSettings) -> Result<Service, OpenError> {
        Service::open_in(settings, None).await
    }

    /// As [`Service::open`], as a node of a cluster, which is founded if there is none. Waits until the cluster has admitted
    /// this node.
    pub async fn open_in_cluster(settings: ServiceSettings, cluster: ClusterSettings) -> Result<Service, OpenError> {
        Service::open_in(settings, Some(cluster)).await
    }

    async fn open_in(settings: ServiceSettings, cluster: Option<ClusterSettings>) -> Result<Service, OpenError> {
        let service = Service::start(settings, cluster).await?;
        service.wait_until_open().await;
        Ok(service)
    }

    /// Like [`Service::open`] or [`Service::open_in_cluster`], but returns while the shards are still opening. A request waits for
    /// those that it needs.
    pub async fn start(settings: ServiceSettings, cluster: Option<ClusterSettings>) -> Result<Service, OpenError> {
        let ServiceSettings { pod, collection_defaults, offload_after, timeline, .. } = settings;
        let disk_reserve_bytes = settings.node.disk_reserve_bytes;
        let peer_requests: Arc<PeerRequestHandler> = Arc::default();
        let has_archive = settings.backups.is_some();
        let control =
            ControlPlane::open(settings.node, cluster, pod, Arc::clone(&peer_requests) as _, has_archive, timeline)
                .await?;
        let (path, place, rules) = (settings.snapshots_path, settings.snapshots_place, settings.url_recovery);
        let store = SnapshotStore::open(path.clone(), place, rules, disk_reserve_bytes, control.node_id());
        let (threads, queue_max) = (settings.search_threads, settings.search_queue_max);
        let pool = SearchPool::new(threads, queue_max, settings.search_wait_max).map_err(OpenError::Thread)?;
        let engine = Engine::new(Arc::clone(&control), pool, settings.models);
        let store = store.map_err(|source| OpenError::Folder { path, source })?;
        let snapshots = Snapshots::new(engine.clone(), Arc::clone(&control), store);
        let parts = Arc::new(Parts {
            admin: Admin::new(engine.clone(), Arc::clone(&control)),
            backups: Arc::new(Backups::open(&snapshots, settings.backups)?),
            scrubber: Arc::new(Scrubber::new(&snapshots)),
            snapshots,
            engine: engine.clone(),
            control,
            collection_defaults,
        });
        peer_requests.open(&parts);
        parts.backups.provide_images();
        parts.control.run().await?;
        parts.backups.start_backups(offload_after);
        if let Err(error) = parts.snapshots.remove_unfinished_recoveries().await {
            tracing::warn!(%error, "cannot delete the leftovers of an interrupted snapshot recovery; the next start retries");
        }
        Ok(Service { parts, engine })
    }

    /// Waits until every stored shard runs or has failed to start.
    pub async fn wait_until_open(&self) {
        self.parts.control.wait_until_open().await;
    }

    /// Returns the number of shards that have been opened, and the number of those that are opening.
    pub fn opening_progress(&self) -> (usize, usize) {
        self.parts.control.replicas().opening_progress()
    }

    /// Returns the service with the rights of this caller. Fails if the caller's token is no longer valid.
    pub async fn for_caller(&self, caller: Caller) -> Result<Service, EngineError> {
        let engine = self.engine.for_caller(caller).await?;
        Ok(Service { parts: Arc::clone(&self.parts), engine })
    }

    /// Lets shards with at least `points_min` points build payload indexes by themselves, up to `bytes_max` on this node.
    pub fn allow_automatic_indexes(&self, bytes_max: u64, points_min: u64) {
        self.parts.control.allow_automatic_indexes(bytes_max, points_min);
    }

    /// Returns the settings that a new collection gets if its request leaves them out.
    pub fn collection_defaults(&self) -> &CollectionDefaults {
        &self.parts.collection_defaults
    }

    /// Returns the machines of the nodes that respond and know theirs.
    pub fn machines(&self) -> BoxFuture<'_, BTreeMap<NodeId, String>> {
        Box::pin(self.parts.control.machines())
    }

    /// Returns the engine and the control plane, which bypass authorization. No code of the server may call this.
    pub fn unguarded_parts(&self) -> (&Engine, &Arc<ControlPlane>) {
        (&self.engine, &self.parts.control)
    }

    pub(crate) fn points(&self) -> &Engine {
        &self.engine
    }

    pub(crate) fn admin(&self) -> Admin {
        self.parts.admin.with_engine(&self.engine)
    }

    pub(crate) fn snapshotter(&self) -> Snapshots {
        self.parts.snapshots.with_engine(&self.engine)
    }

    pub(crate) fn backups(&self) -> Backups {
        self.parts.backups.with_engine(&self.engine)
    }

    /// Starts the task that checks the stored data. It ends with the service.
    pub fn start_scrubbing(&self, settings: ScrubSettings) {
        self.parts.scrubber.start(settings);
    }

    /// Lets replicas serve consistent reads under leases, without asking other nodes. This assumes that the clocks of all nodes run at
    /// the same rate, within 10 %.
    pub fn enable_read_leases(&self) {
        self.parts.control.enable_read_leases();
    }

    /// Why this node should get no requests; `None`: it is ready.
    pub fn not_ready_reason(&self) -> Option<&'static str> {
        self.parts.control.not_ready_reason()
    }

    /// Sets the gauges of this node's health, and of replicas that are missing now.
    pub async fn publish_health(&self) {
        self.parts.control.publish_health().await;
    }

    /// This node's GPU; `None`: the settings do not ask for one.
    pub fn gpu_report(&self) -> Option<GpuReport> {
        self.parts.control.gpu_report()
    }

    /// Resolves when the process should end, to be started again: its logs cannot be synced, a database takes no writes any more,
    /// or data are damaged that the next start can replace from other nodes.
    pub async fn wait_for_failure(&self) -> OpenError {
        self.parts.control.wait_for_failure().await
    }

    /// Refuses new calls, waits for those under way, flushes all data and writes the indexes' checkpoints.
    /// Every later call fails with [`EngineError::Unavailable`].
    pub async fn shutdown(&self) -> Result<(), EngineError> {
        let until = Instant::now() + DRAIN_MAX;
        // The archive gets the logs while this node still leads them.
        self.parts.control.close_gate().await;
        self.parts.backups.stop_backups().await;
        self.parts.control.drain().await;
        self.engine.close(until).await;
        Ok(self.parts.control.shutdown().await?)
    }
}
