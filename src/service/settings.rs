//! The released settings of a service. Those that were added since keep their defaults.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quiver_inference::Models;
use quiver_service::{self as current, CollectionDefaults, Pod};

use super::{BackupPlace, BackupSchedule, ClusterSettings, NodeSettings, SnapshotPlace, UrlRules};

/// See [`quiver_service::ServiceSettings`].
#[derive(Clone, Debug)]
pub struct ServiceSettings {
    pub node: NodeSettings,
    pub snapshots_path: PathBuf,
    pub snapshots_place: SnapshotPlace,
    pub url_recovery: Option<UrlRules>,
    pub backups: Option<BackupSettings>,
    pub search_threads: usize,
    pub search_queue_max: usize,
    pub search_wait_max: Duration,
    pub models: Arc<Models>,
}

impl ServiceSettings {
    /// Returns the settings of a small service that has all of its data in `folder`.
    pub fn small(folder: &Path) -> ServiceSettings {
        let small = current::ServiceSettings::small(folder);
        ServiceSettings {
            node: small.node,
            snapshots_path: small.snapshots_path,
            snapshots_place: small.snapshots_place,
            url_recovery: small.url_recovery,
            search_threads: small.search_threads,
            search_queue_max: small.search_queue_max,
            search_wait_max: small.search_wait_max,
            models: small.models,
            backups: None,
        }
    }

    pub(super) fn into_current(self) -> current::ServiceSettings {
        let defaults = current::ServiceSettings::small(&self.node.storage_path);
        current::ServiceSettings {
            node: self.node,
            snapshots_path: self.snapshots_path,
            snapshots_place: self.snapshots_place,
            url_recovery: self.url_recovery,
            search_threads: self.search_threads,
            search_queue_max: self.search_queue_max,
            search_wait_max: self.search_wait_max,
            models: self.models,
            backups: self.backups.map(BackupSettings::into_current),
            ..defaults
        }
    }
}

/// See [`quiver_service::BackupSettings`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupSettings {
    pub place: BackupPlace,
    pub interval: Duration,
    pub schedule: BackupSchedule,
}

impl BackupSettings {
    fn into_current(self) -> current::BackupSettings {
        let BackupSettings { place, interval, schedule } = self;
        current::BackupSettings { place, interval, schedule, prefix: String::new(), previous: None }
    }
}

/// The second parameter of `Service::start`. It has no public path, so callers get it from `Default`.
#[derive(Debug, Default)]
pub struct StartOptions {
    pub cluster: Option<ClusterSettings>,
    pub pod: Option<Pod>,
    pub collection_defaults: CollectionDefaults,
    pub offload_after: Duration,
}
