//! Keeps the indexes of shards in the archive, so that a restore does not build their graphs again.
//!
//! With a state, they make up the image that a new replica receives. They are an object of their own, because they are much smaller than
//! the state and can be updated more often. They only save time, so no failure here stops a backup or a restore.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::sync::Arc;

use quiver_cluster::Collection;
use quiver_control::{RunningShard, vector_settings};
use quiver_model::ShardId;
use quiver_shard::ImageGraphs;

use super::archive::{Archived, Indexes};
use super::replay::Replay;
use super::{ArchivedShard, Archiving, blocking, failed};
use crate::download::Download;
use crate::objects::CHUNK_BYTES;
use crate::{Backups, Error};

/// The names in the temporary directory.
const TAR_FILE: &str = "indexes.tar";
const IMAGE_FOLDER: &str = "image";
/// Indexes are archived again once the log has grown by their size divided by this. That bounds what they add to the cost of a write.
const SIZE_PER_LOG: u64 = 2;

/// An image is about this many times as large as its indexes.
const IMAGE_PER_INDEXES: u64 = 4;

/// What the leader of a shard knows about its newest indexes in the archive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ArchivedIndexes {
    index: u64,
    size: u64,
    /// The next ones wait until the leader's count of the bytes in the log has reached this.
    next_at_bytes: u64,
}

impl ArchivedIndexes {
    /// `log_bytes` is the present value of that count.
    pub(super) fn new(archived: &Archived, log_bytes: u64) -> ArchivedIndexes {
        // The image from which the group was founded has indexes too.
        let origin = archived.states.first().filter(|state| state.is_origin());
        let origin = origin.map(|state| Indexes { index: state.index, size: state.size / IMAGE_PER_INDEXES });
        let Some(last) = archived.indexes.last().copied().or(origin) else { return ArchivedIndexes::default() };
        let later = archived.segments.iter().filter(|segment| segment.first > last.index).map(|segment| segment.size);
        let next_at_bytes = log_bytes + (last.size / SIZE_PER_LOG).saturating_sub(later.sum());
        ArchivedIndexes { index: last.index, size: last.size, next_at_bytes }
    }

    /// Returns whether the shard has a checkpoint that should follow these indexes.
    pub(super) fn are_outdated(&self, running: &RunningShard, log_bytes: u64) -> bool {
        let shard = running.shard();
        log_bytes >= self.next_at_bytes
            && shard.linked_checkpoint().is_some_and(|index| index > self.index)
            && !shard.graph_names().is_empty()
    }
}

impl Backups {
    /// Archives the newest checkpoint of a shard. If that fails, the next one is tried.
    pub(super) async fn archive_indexes(&self, archiving: &Archiving, running: Arc<RunningShard>) {
        let (shard, index) = (running.group.shard(), running.shard().linked_checkpoint());
        let archived = self.copy_indexes(archiving, running).await;
        let mut led = archiving.led.lock();
        let Some(led) = led.get_mut(&shard) else { return };
        match archived {
            Ok(archived) => led.indexes = ArchivedIndexes::new(&archived, led.log_bytes()),
            Err(error) => {
                tracing::warn!(%shard, %error, "cannot archive the indexes of a shard, so a restore may take longer");
                led.indexes.index = index.unwrap_or(led.indexes.index);
            }
        }
    }

    /// Returns what the archive has afterwards.
    async fn copy_indexes(&self, archiving: &Archiving, running: Arc<RunningShard>) -> Result<Archived, Error> {
        let (cluster, shard) = (self.own_directory().await?, running.group.shard());
        let last_size = archiving.known(shard).map_or(0, |led| led.indexes.size);
        let folder = Arc::new(self.snapshots.store.new_folder(2 * last_size)?);
        let (into, call) = (Arc::clone(&folder), self.control.begin_request()?);
        let index = blocking(move || {
            let _call = call;
            pack(&running, into.path()).map_err(failed)
        })
        .await?;
        if let Some(index) = index {
            archiving.archive.put_indexes(&cluster, shard, index, &folder.path().join(TAR_FILE)).await?;
        }
        archiving.archive.of_group(&cluster, shard).await
    }
}

/// Writes the tar file into `folder`, and returns the log index of the checkpoint. It does neither if the graphs are incomplete.
fn pack(running: &RunningShard, folder: &Path) -> io::Result<Option<u64>> {
    let image = folder.join(IMAGE_FOLDER);
    fs::create_dir(&image)?;
    let Some(index) = running.shard().export_checkpoint(&image)? else { return Ok(None) };
    let mut tar = tar::Builder::new(File::create(folder.join(TAR_FILE))?);
    tar.sparse(false);
    tar.append_dir_all(IMAGE_FOLDER, &image)?;
    tar.finish()?;
    Ok(Some(index))
}

impl Replay<'_> {
    /// Returns the archived graphs of a shard, if it has any that can be read.
    pub(super) fn graphs(&self, collection: &Collection, shard: &ArchivedShard) -> Option<ImageGraphs> {
        let image = self.backups.snapshots.store.new_folder(0).ok()?;
        let read = || ImageGraphs::read(image.path(), &vector_settings(&collection.config)).ok();
        self.fetch_indexes(shard.group.id, shard.indexes?, image.path()).then(read)?
    }

    /// Puts archived indexes into the empty directory `image`, and returns whether that has worked.
    pub(super) fn fetch_indexes(&self, shard: ShardId, indexes: Indexes, image: &Path) -> bool {
        let fetch = || {
            let folder = self.backups.snapshots.store.new_folder(indexes.size)?;
            let (unpacked, is_wanted) = (folder.path().join(IMAGE_FOLDER), || self.backups.control.is_serving());
            let tar =
                Download::start(self.archive.read_indexes(self.cluster, shard, indexes), &self.runtime, &is_wanted);
            // They are unpacked elsewhere first, so that an error leaves no part of them in `image`.
            unpack(tar, &unpacked).and_then(|()| fs::rename(&unpacked, image)).map_err(failed)
        };
        let report = |error: &Error| tracing::warn!(%shard, %error, "cannot read the archived indexes of a shard, so they are rebuilt");
        fetch().inspect_err(report).is_ok()
    }
}

/// Extracts plain files only, and ignores their directories.
fn unpack(tar: Download<'_>, image: &Path) -> io::Result<()> {
    fs::create_dir(image)?;
    for entry in tar::Archive::new(tar).entries()? {
        let mut entry = entry?;
        let name = entry.path()?.file_name().map(|name| image.join(name));
        if let Some(path) = name.filter(|_| entry.header().entry_type().is_file()) {
            let mut file = BufWriter::with_capacity(CHUNK_BYTES, File::create(path)?);
            io::copy(&mut entry, &mut file).and_then(|_| file.flush())?;
        }
    }
    Ok(())
}
