//! Makes snapshots from read views, so that writes continue. Shards on other nodes are fetched first (`parts`).

use std::io;
use std::sync::Arc;

use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use quiver_runtime::task;
use tokio::sync::mpsc;

use super::store::{ChunkWriter, IDLE_MAX};
use super::{SnapshotBody, SnapshotDescription, SnapshotError, SnapshotsOf, joined};
use crate::{Error, Snapshots};

impl Snapshots {
    /// Makes a snapshot; it is listed once it is complete.
    ///
    /// Cancel safe: the work runs in a task of its own.
    pub async fn create_snapshot(&self, of: &SnapshotsOf) -> Result<SnapshotDescription, Error> {
        let of = self.by_own_name(of).await?;
        self.check_snapshots_of(&of).await?;
        let snapshots = self.clone();
        let create = async move {
            let _call = snapshots.control.begin_request()?;
            let _permit = snapshots.store.permit().await?;
            let source = snapshots.source(&of).await?;
            // Another collection may have taken the name while the request was waiting.
            let owner = snapshots.owner(&of).await?;
            let under_way = snapshots.tally.create(source.collection_names());
            let created = snapshots.store.save(&owner, source).await?;
            under_way.created();
            Ok::<_, Error>(created)
        };
        joined(task::spawn(create).await)
    }

    /// A snapshot of the shard that is made while it is read, and not stored.
    ///
    /// Cancel safe: dropping the future or the body ends the work.
    pub async fn stream_shard_snapshot(&self, collection: &str, number: u64) -> Result<SnapshotBody, Error> {
        let of = self.by_own_name(&SnapshotsOf::Shard(collection.to_owned(), number)).await?;
        let name = self.owner(&of).await?.new_name();
        let call = self.control.begin_request()?;
        let downloads = Arc::clone(&self.store.downloads);
        let permit = downloads.permit().await?;
        let mut source = self.source(&of).await?;
        // Before the answer begins, so that errors still have a status code.
        source.fetch_shard().await?;
        let chunks = streamed(move |out| {
            let outcome = source.write(out.giving_way_in(downloads)).and_then(ChunkWriter::finish);
            drop((call, permit));
            outcome
        });
        Ok(download(name, chunks))
    }

    /// The same subject without an alias: while a call waits for its turn, that may be moved to another collection.
    async fn by_own_name(&self, of: &SnapshotsOf) -> Result<SnapshotsOf, Error> {
        Ok(match of {
            SnapshotsOf::Collection(name) => {
                SnapshotsOf::Collection(self.engine.collection_now(name).await?.name.clone())
            }
            SnapshotsOf::Shard(name, number) => {
                SnapshotsOf::Shard(self.engine.collection_now(name).await?.name.clone(), *number)
            }
            SnapshotsOf::Node => SnapshotsOf::Node,
        })
    }
}

/// A snapshot that is made while it is read.
pub(super) fn download(
    name: String,
    chunks: impl Stream<Item = Result<Vec<u8>, Error>> + Send + 'static,
) -> SnapshotBody {
    let cut_off = |error: Error| {
        tracing::warn!(%error, "a snapshot download was aborted; the client has an incomplete file");
        io::Error::other(error)
    };
    SnapshotBody { name, size: None, chunks: chunks.map(move |chunk| chunk.map_err(cut_off)).boxed() }
}

/// Runs `write` on a thread of its own, and streams what it writes with flow control. An error ends the stream.
pub(crate) fn streamed<T: Send + 'static>(
    write: impl FnOnce(ChunkWriter) -> Result<T, SnapshotError> + Send + 'static,
) -> BoxStream<'static, Result<Vec<u8>, Error>> {
    let (out, chunks) = ChunkWriter::new(IDLE_MAX);
    let writing = task::spawn_blocking(move || write(out));
    let ending = async move { joined(writing.await).err().map(Err) };
    all_of(chunks).map(Ok).chain(futures::stream::once(ending).filter_map(std::future::ready)).boxed()
}

fn all_of(chunks: mpsc::Receiver<Vec<u8>>) -> impl Stream<Item = Vec<u8>> {
    futures::stream::unfold(chunks, |mut chunks| async move { chunks.recv().await.map(|chunk| (chunk, chunks)) })
}
