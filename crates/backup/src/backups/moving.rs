//! Moves the cluster's directory from `backups.previous` to the configured place, while the cluster is serving.
//!
//! A directory is where its [token](super::ownership) is, and the new place is looked at first. The leader of the `meta` group waits until all
//! nodes know both places, copies the objects, and then puts a token into the new place. A second pass copies what the nodes have written
//! before they noticed that. The object `moving` tells a later leader that this pass is due. Nothing is deleted in the previous place.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{ObjectStoreExt, PutPayload};
use quiver_cluster::META_GROUP;
use quiver_control::ArchiveRequest;

use super::archive::{Archive, SCHEDULE};
use super::failed;
use super::ownership::{CLAIM_TTL, OWNER, read_token};
use crate::place::Place;
use crate::{Backups, Error};

const MOVING: &str = "moving";
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The number of objects that are copied at once. Each takes up to about 130 MiB of memory.
pub(super) const COPIES_AT_ONCE_MAX: usize = 4;

/// Runs until the move is complete or the service is dropped.
pub(super) async fn move_archive(backups: Weak<Backups>) {
    let mut reported = String::new();
    while let Some(backups) = backups.upgrade().filter(|backups| backups.control.is_serving()) {
        match backups.advance_move().await.map_err(|error| error.to_string()) {
            Ok(true) => {
                metrics::gauge!("quiver_archive_moving").set(0.0);
                return tracing::info!("the archive has moved, and `backups.previous` can be removed");
            }
            Err(error) if error != reported => {
                tracing::warn!(error, "cannot move the archive yet; retrying");
                reported = error;
            }
            _ => {}
        }
        drop(backups);
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

fn marker(directory: &str) -> Path {
    Path::from(format!("{directory}/{MOVING}"))
}

/// Returns the size of each object below a directory.
async fn sizes(place: &Place, directory: &str) -> Result<BTreeMap<Path, u64>, Error> {
    let listed = place.store().await.map_err(failed)?.list(Some(&Path::from(directory)));
    listed.map_ok(|object| (object.location, object.size)).try_collect().await.map_err(failed)
}

impl Archive {
    /// Returns the token of a directory, and whether the directory is still in the previous place.
    pub(super) async fn find_directory(&self, directory: &str) -> Result<(Option<u64>, bool), Error> {
        match (read_token(&self.configured, directory).await?, &self.previous) {
            (None, Some(previous)) => {
                let token = read_token(previous, directory).await?;
                Ok((token, token.is_some() || !sizes(previous, &format!("{directory}/{META_GROUP}")).await?.is_empty()))
            }
            (token, _) => Ok((token, false)),
        }
    }

    /// Returns whether the configured place may lack objects of this directory that the previous one has.
    pub(super) async fn is_moving(&self, directory: &str) -> Result<bool, Error> {
        Ok(self.previous.is_some()
            && (self.is_in_previous() || self.configured.head(&marker(directory)).await.map_err(failed)?.is_some()))
    }

    /// Copies the objects of a directory that the configured place lacks.
    async fn copy_directory(&self, previous: &Place, directory: &str) -> Result<(), Error> {
        let (mut objects, present) = (sizes(previous, directory).await?, sizes(&self.configured, directory).await?);
        objects.retain(|path, size| match path.filename() {
            Some(OWNER | MOVING) => false,
            // It is the only other object that changes.
            Some(SCHEDULE) => self.is_in_previous() || !present.contains_key(path),
            _ => present.get(path) != Some(size),
        });
        tracing::info!(
            directory,
            objects = objects.len(),
            bytes = objects.values().sum::<u64>(),
            "copying the archive"
        );
        let copy = |(path, size): (Path, u64)| async move {
            self.configured.copy_from((previous, &path), size, None, &path).await
        };
        futures::stream::iter(objects)
            .map(copy)
            .buffer_unordered(COPIES_AT_ONCE_MAX)
            .try_collect()
            .await
            .map_err(failed)
    }
}

impl Backups {
    /// Returns whether the cluster can do without the previous place.
    async fn advance_move(&self) -> Result<bool, Error> {
        let (archiving, directory) = (self.archiving()?, self.own_directory().await?);
        let archive = &archiving.archive;
        let Some(previous) = &archive.previous else { return Ok(true) };
        if !archive.is_moving(&directory).await? {
            // A copy of a cluster takes only its images along.
            return Ok(self.absent_images(&self.control.state(), &directory).await?.is_empty());
        }
        if archiving.known(META_GROUP).is_none() {
            return Ok(false);
        }
        if archive.is_in_previous() {
            let responses = self.ask_nodes::<bool>(ArchiveRequest::CanMove).await;
            if let Some(node) = self.nodes().into_iter().find(|node| responses.get(node) != Some(&true)) {
                return Err(failed(format_args!("node {node} has to be running with `backups.previous` too")));
            }
            // They have the backups from before this directory began. One with a token belongs to a cluster that has moved by itself.
            for earlier in self.control.state().archive_directories() {
                if read_token(&archive.configured, &earlier.parent).await?.is_none() {
                    archive.copy_directory(previous, &earlier.parent).await?;
                }
            }
            archive.copy_directory(previous, &directory).await?;
            archive
                .configured
                .store()
                .await
                .map_err(failed)?
                .put(&marker(&directory), PutPayload::default())
                .await
                .map_err(failed)?;
            self.replace_token(Some(&archive.configured)).await?;
            self.ask_nodes::<()>(ArchiveRequest::Recheck(self.all_groups().into_iter().collect())).await;
        }
        tokio::time::sleep(CLAIM_TTL).await;
        self.check_owns(&directory).await?;
        archive.copy_directory(previous, &directory).await?;
        archive.store().await?.delete(&marker(&directory)).await.map(|()| false).map_err(failed)
    }
}
