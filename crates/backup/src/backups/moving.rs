//! Moves the cluster's directory from `backups.previous` to the configured place, while the cluster is serving.
//!
//! A directory is where its [token](super::ownership) is, and the new place is looked at first. The leader of the `meta` group waits until all
//! nodes know both places, copies the objects, and then puts a token into the new place. A second pass copies what the nodes have written
//! before they noticed that. The object `move` is empty while this pass is due, and then has the last token of the previous place, which
//! shows whether that place has been used again. Nothing is deleted in the previous place.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use object_store::ObjectStoreExt;
use object_store::path::Path;
use quiver_cluster::META_GROUP;
use quiver_control::{ArchiveRequest, Recognition};

use super::archive::{Archive, SCHEDULE, directories};
use super::failed;
use super::ownership::{CLAIM_TTL, OWNER, read_text, read_token};
use crate::place::Place;
use crate::{Backups, Error};

const MARKER: &str = "move";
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
    Path::from(format!("{directory}/{MARKER}"))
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
            && (self.is_in_previous() || self.read_marker(directory).await?.is_some_and(|token| token.is_empty())))
    }

    async fn read_marker(&self, directory: &str) -> Result<Option<String>, Error> {
        read_text(&self.configured, &marker(directory)).await
    }

    async fn put_marker(&self, directory: &str, token: &str) -> Result<(), Error> {
        let store = self.configured.store().await.map_err(failed)?;
        store.put(&marker(directory), token.to_owned().into()).await.map(drop).map_err(failed)
    }

    /// Copies the objects of a directory that the configured place lacks.
    async fn copy_directory(&self, previous: &Place, directory: &str) -> Result<(), Error> {
        let (mut objects, present) = (sizes(previous, directory).await?, sizes(&self.configured, directory).await?);
        objects.retain(|path, size| match path.filename() {
            Some(OWNER | MARKER) => false,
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
            let _transfer = self.transfers.for_copy(previous, size).await;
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
        let (archive, state) = (&archiving.archive, self.control.state());
        let Some(previous) = &archive.previous else { return Ok(true) };
        let leads = archiving.known(META_GROUP).is_some();
        if archive.is_in_previous() {
            if leads {
                self.switch_place(previous, &directory).await?;
            }
            return Ok(false);
        }
        let mut names = directories(previous).await?;
        names
            .retain(|name| *name == directory || state.archive_directories().iter().any(|later| later.parent == *name));
        if names.is_empty() {
            return Err(failed(format_args!(
                "`backups.previous` has no directory of this cluster, such as {directory}"
            )));
        }
        for name in names {
            let Some(token) = self.unmerged_token(previous, &name).await? else { continue };
            if leads {
                archive.put_marker(&name, "").await?;
                tokio::time::sleep(CLAIM_TTL).await;
                self.check_owns(&directory).await?;
                archive.copy_directory(previous, &name).await?;
                archive.put_marker(&name, &token.to_string()).await?;
            }
            return Ok(false);
        }
        Ok(self.absent_images(&state, &directory).await?.is_empty())
    }

    /// Runs the first pass, after which the nodes write to the configured place.
    async fn switch_place(&self, previous: &Place, directory: &str) -> Result<(), Error> {
        let (archive, responses) = (&self.archiving()?.archive, self.ask_nodes::<bool>(ArchiveRequest::CanMove).await);
        if let Some(node) = self.nodes().into_iter().find(|node| responses.get(node) != Some(&true)) {
            return Err(failed(format_args!("node {node} has to be running with `backups.previous` too")));
        }
        // They have the backups from before this directory began. One with a token may belong to a cluster that has moved by itself.
        for earlier in self.control.state().archive_directories() {
            if read_token(&archive.configured, &earlier.parent).await?.is_none() {
                archive.copy_directory(previous, &earlier.parent).await?;
            }
        }
        archive.copy_directory(previous, directory).await?;
        archive.put_marker(directory, "").await?;
        self.replace_token(Some(&archive.configured)).await?;
        self.ask_nodes::<()>(ArchiveRequest::Recheck(self.all_groups().into_iter().collect())).await;
        Ok(())
    }

    /// Returns the token that a directory has in the previous place, if the directory needs the second pass.
    async fn unmerged_token(&self, previous: &Place, directory: &str) -> Result<Option<u64>, Error> {
        let archive = &self.archiving()?.archive;
        // A copy of a cluster takes only its images along.
        if read_token(&archive.configured, directory).await?.is_none() {
            return Ok(None);
        }
        let token = read_token(previous, directory).await?.unwrap_or_default();
        match archive.read_marker(directory).await? {
            Some(merged) if merged == token.to_string() => Ok(None),
            Some(due) if due.is_empty() => Ok(Some(token)),
            // The cluster has used both places without a move in between.
            _ if self.control.archive_tokens().recognize(token) == Recognition::Known => Ok(Some(token)),
            _ => Err(failed(format_args!(
                "both places have the directory {directory}, possibly with different histories, so only images are copied; to keep \
                 the backups of `backups.previous`, copy its directory to the new place under another name"
            ))),
        }
    }
}
