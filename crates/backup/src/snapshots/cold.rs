//! What snapshots need from the archive: they read cold shards without waking them, and offload the keys of a large recovery.

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use quiver_cluster::{Image, PartKey};
use quiver_model::{CollectionConfig, ShardId};
use quiver_runtime::timing::RECOVERY_INDEX_TIMEOUT;
use quiver_shard::{ImageGraphs, Shard};
use tokio::task::JoinHandle;

use super::{SnapshotError, joined};
use crate::Error;

/// The number of keys that a recovery offloads at once.
const OFFLOADS_MAX: usize = 16;

/// After this many failed offloads, a recovery leaves the remaining keys active.
const FAILURES_MAX: usize = 4;

/// Receives the points of an image, and its graphs if they were requested and can be read.
pub(crate) type VisitImage<'a> = &'a mut dyn FnMut(&Shard, Option<ImageGraphs>) -> Result<(), SnapshotError>;

type ReadImage = dyn Fn(&Image, Option<&CollectionConfig>, VisitImage<'_>) -> Result<(), SnapshotError> + Send + Sync;
type Offload = dyn Fn(String, PartKey) -> JoinHandle<Result<(), Error>> + Send + Sync;
type Wait = dyn Fn(Vec<(ShardId, u64)>) -> BoxFuture<'static, Result<(), Error>> + Send + Sync;

/// The functions that `backups` provides if the node has an archive.
pub(crate) struct ColdStorage {
    /// Loads an image into a temporary database. With the settings of its collection, it also reads the graphs. It blocks.
    pub(crate) read: Box<ReadImage>,
    /// Begins to offload a part of a collection, unless that is cold already.
    pub(crate) offload: Box<Offload>,
    /// Waits until each of these shards can be restored with the entries before an index. It fails at once if the archive is failing.
    pub(crate) wait_until_archived: Box<Wait>,
}

/// The offloads of one recovery. A key whose offload fails stays active, so that a broken archive does not prevent the recovery.
pub(super) struct Offloads<'a> {
    storage: Option<&'a ColdStorage>,
    running: FuturesUnordered<JoinHandle<Result<(), Error>>>,
    failures: usize,
}

impl<'a> Offloads<'a> {
    pub(super) fn new(storage: Option<&'a ColdStorage>) -> Offloads<'a> {
        Offloads { storage, running: FuturesUnordered::new(), failures: 0 }
    }

    /// Begins to offload a key, as soon as few enough others are being offloaded.
    pub(super) async fn begin(&mut self, collection: &str, key: PartKey) {
        self.wait_until_at_most(OFFLOADS_MAX - 1).await;
        if let Some(storage) = self.storage.filter(|_| self.failures < FAILURES_MAX) {
            self.running.push((storage.offload)(collection.to_owned(), key));
        }
    }

    pub(super) async fn finish(mut self) {
        self.wait_until_at_most(0).await;
    }

    async fn wait_until_at_most(&mut self, count: usize) {
        while self.running.len() > count && self.failures < FAILURES_MAX {
            let why = match tokio::time::timeout(RECOVERY_INDEX_TIMEOUT, self.running.next()).await {
                Ok(ended) => ended.and_then(|outcome| joined(outcome).err()).map(|error| error.to_string()),
                Err(elapsed) => Some(elapsed.to_string()),
            };
            if let Some(why) = why {
                tracing::warn!(why, "cannot offload a recovered shard key, so it stays active");
                self.failures += 1;
            }
        }
    }
}
