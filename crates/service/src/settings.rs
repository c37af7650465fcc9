//! Settings of the service.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quiver_backup::backups::BackupSettings;
use quiver_backup::snapshots::{SnapshotPlace, UrlRules};
use quiver_control::{NodeSettings, Pod};
use quiver_core::memory::Memory;
use quiver_inference::Models;

use crate::CollectionDefaults;

/// Settings of the service, validated by the caller.
#[derive(Clone, Debug)]
pub struct ServiceSettings {
    /// Its data and background work.
    pub node: NodeSettings,
    /// Folder of snapshots; created when needed. With a bucket only unfinished ones are here.
    pub snapshots_path: PathBuf,
    /// Where finished snapshots are kept.
    pub snapshots_place: SnapshotPlace,
    /// Which URLs snapshots may be recovered from; `None`: none.
    pub url_recovery: Option<UrlRules>,
    /// Where backups are kept, and the logs between them; `None`: nowhere.
    pub backups: Option<BackupSettings>,
    /// Threads that run reads. At least 1.
    pub search_threads: usize,
    /// Requests that may wait for a search thread; further ones are refused. At least 1.
    pub search_queue_max: usize,
    /// Requests that would wait for a search thread for longer than this are refused.
    pub search_wait_max: Duration,
    /// What computes vectors of texts and images, and reranks.
    pub models: Arc<Models>,
    /// The node's pod, if the Helm chart has started it.
    pub pod: Option<Pod>,
    /// The defaults of collections that are created through the REST and gRPC APIs.
    pub collection_defaults: CollectionDefaults,
    /// The idle time after which shards become cold, unless their collection sets its own. Zero means never.
    pub offload_after: Duration,
    /// The timeline that restored or copied data begins, unless it has done so before.
    pub timeline: Option<String>,
}

impl ServiceSettings {
    /// Of a small service with all data in this folder, without a limit of memory or disk. Tests begin with it; a server's
    /// settings come from its configuration.
    pub fn small(folder: &Path) -> ServiceSettings {
        ServiceSettings {
            node: NodeSettings {
                storage_path: folder.to_owned(),
                index_threads: 1,
                tail_vectors_max: 10_000,
                checkpoint_interval: Duration::from_secs(3_600),
                disk_reserve_bytes: 0,
                memory: Arc::new(Memory::unlimited()),
                block_cache_bytes: 1 << 20,
                memtable_bytes: 1 << 20,
                gpu: None,
                recall: None,
            },
            snapshots_path: folder.join("snapshots"),
            snapshots_place: SnapshotPlace::Local,
            url_recovery: None,
            backups: None,
            search_threads: 2,
            search_queue_max: 64,
            search_wait_max: Duration::from_secs(60),
            models: Arc::default(),
            pod: None,
            collection_defaults: CollectionDefaults::default(),
            offload_after: Duration::ZERO,
            timeline: None,
        }
    }
}
