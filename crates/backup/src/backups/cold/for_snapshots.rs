//! Reads images and offloads shard keys on behalf of snapshots.

use std::sync::{Arc, Weak};

use quiver_cluster::{Image, PartKey};
use quiver_control::vector_settings;
use quiver_model::{CollectionConfig, ShardId};
use quiver_runtime::task;
use quiver_shard::{ImageGraphs, Shard};
use tokio::runtime::Handle;

use super::unavailable;
use crate::backups::replay::Replay;
use crate::snapshots::{ColdStorage, SnapshotError, VisitImage};
use crate::{Backups, Error};

/// Returns the functions with which snapshots use the archive.
pub(in crate::backups) fn cold_storage(backups: &Arc<Backups>) -> ColdStorage {
    let (reader, offloader, runtime) = (Arc::downgrade(backups), Arc::downgrade(backups), Handle::current());
    let waiter = Arc::downgrade(backups);
    ColdStorage {
        wait_until_archived: Box::new(move |ends| {
            let backups = upgraded(&waiter);
            Box::pin(async move { backups?.wait_for_new_shards(ends).await })
        }),
        read: Box::new(move |image: &Image, graphs_of: Option<&CollectionConfig>, visit: VisitImage<'_>| {
            upgraded(&reader)?.visit_image(runtime.clone(), image, graphs_of, visit)
        }),
        offload: Box::new(move |name: String, key: PartKey| {
            let backups = upgraded(&offloader);
            task::spawn(async move { backups?.offload_part(&name, &key).await.map(drop) })
        }),
    }
}

fn upgraded(backups: &Weak<Backups>) -> Result<Arc<Backups>, Error> {
    backups.upgrade().ok_or_else(|| unavailable("the server is shutting down"))
}

impl Backups {
    async fn wait_for_new_shards(&self, ends: Vec<(ShardId, u64)>) -> Result<(), Error> {
        for (shard, end) in ends {
            let failure = self.archiving()?.failures.lock().values().next().cloned();
            failure.map(unavailable).map_or(Ok(()), Err)?;
            self.wait_for_log(shard, end).await?;
        }
        Ok(())
    }

    fn visit_image(
        &self,
        runtime: Handle,
        image: &Image,
        graphs_of: Option<&CollectionConfig>,
        visit: VisitImage<'_>,
    ) -> Result<(), SnapshotError> {
        let (archive, cluster) = (&self.archiving()?.archive, self.archive_name());
        let replay = Replay { backups: self, archive, cluster: &cluster, ends: None, state: None, runtime };
        let loaded = replay.image(image).map_err(|error| match error {
            Error::BackupFailed { why } => unavailable(why),
            error => error,
        })?;
        let shard = loaded.machine.shard();
        let report =
            |error: &SnapshotError| tracing::warn!(%error, "cannot read the graphs of a cold shard for a snapshot");
        let graphs = graphs_of.and_then(|config| self.graphs_in_image(&shard, config).inspect_err(report).ok());
        visit(&shard, graphs)
    }

    fn graphs_in_image(&self, shard: &Shard, config: &CollectionConfig) -> Result<ImageGraphs, SnapshotError> {
        let folder = self.snapshots.store.new_folder(0)?;
        shard.export_checkpoint(folder.path())?;
        Ok(ImageGraphs::read(folder.path(), &vector_settings(config))?)
    }
}
