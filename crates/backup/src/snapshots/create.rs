//! Makes snapshots from read views, so that writes continue. Shards on other nodes are fetched first (`parts`).

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::Arc;

use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use quiver_control::ShardRoute;
use quiver_engine::SHARDS_PER_COLLECTION_MAX;
use quiver_engine::read::LINEARIZABLE;
use quiver_engine::route::CollectionRoute;
use quiver_model::collection::{CollectionName, NAME_SEPARATOR};
use quiver_runtime::task;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use super::format::{CollectionHeader, Contents, Writer, Written};
use super::store::{ChunkWriter, IDLE_MAX, Part};
use super::{SnapshotBody, SnapshotDescription, SnapshotError, SnapshotsOf, joined};
use crate::{EngineError, Error, Snapshots};

/// The data of a snapshot to be written.
pub(super) struct Source {
    snapshots: Snapshots,
    runtime: Handle,
    contents: Contents,
    /// Each with the positions of the shards to be written.
    routes: Vec<(CollectionRoute, Vec<usize>)>,
    /// The first of these shards, if it was fetched from another node already.
    first: Option<Part>,
    has_graphs: bool,
}

impl Source {
    /// Writes the snapshot. Blocks, so it must not be called on the runtime's worker threads.
    pub(super) fn write<W: Write>(mut self, out: W) -> Result<Written<W>, SnapshotError> {
        let routes = std::mem::take(&mut self.routes);
        let headers: Vec<_> = routes.iter().map(|(route, _)| CollectionHeader::new(&route.collection)).collect();
        let mut writer = match self.has_graphs {
            true => Writer::with_graphs(out, &self.contents)?,
            false => Writer::new(out, &self.contents, &headers, self.snapshots.control.has_data_format_2())?,
        };
        for ((route, places), header) in routes.into_iter().zip(&headers) {
            writer.collection(header)?;
            let stored = route.collection.config.stored_names();
            let shard_routes = places.into_iter().filter_map(|place| Some((place, route.shards.get(place)?)));
            for (place, shard_route) in shard_routes {
                writer.shard(place)?;
                match shard_route {
                    ShardRoute::Local(running) => {
                        writer.points_of(&running.shard(), &stored)?;
                        // A shard that was removed meanwhile reads as empty.
                        running.check_not_removed().map_err(Error::from)?;
                    }
                    ShardRoute::Remote(shard) => {
                        let part = match self.first.take() {
                            Some(part) => part,
                            None => self.runtime.block_on(self.snapshots.fetch_part(&route, shard, self.has_graphs))?,
                        };
                        writer.points_in(part.open()?)?;
                    }
                }
            }
            self.snapshots.check_unchanged(&route)?;
        }
        writer.finish()
    }

    /// Fetches the first shard, if it is on another node.
    async fn fetch_first(&mut self) -> Result<(), Error> {
        let first = self.routes.first().and_then(|(route, places)| Some((route, route.shards.get(*places.first()?)?)));
        if let Some((route, ShardRoute::Remote(shard))) = first {
            self.first = Some(self.snapshots.fetch_part(route, shard, self.has_graphs).await?);
        }
        Ok(())
    }
}

impl Snapshots {
    /// Makes a snapshot; it is listed once it is complete.
    ///
    /// Cancel safe: the work runs in a task of its own.
    pub async fn create_snapshot(&self, of: &SnapshotsOf) -> Result<SnapshotDescription, Error> {
        let of = self.by_own_name(of).await?;
        let (snapshots, owner) = (self.clone(), self.owner(&of).await?);
        let create = async move {
            let _call = snapshots.control.begin_request()?;
            let _permit = snapshots.store.permit().await?;
            let source = snapshots.source(&of).await?;
            let names = source.routes.iter().map(|(route, _)| route.collection.name.clone()).collect();
            let under_way = snapshots.tally.create(names);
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
        source.fetch_first().await?;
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

    /// Collects the data of a snapshot, with every write acknowledged before the call.
    async fn source(&self, of: &SnapshotsOf) -> Result<Source, Error> {
        let (contents, routes) = match of {
            SnapshotsOf::Collection(name) => (Contents::Collection, vec![self.whole(name).await?]),
            SnapshotsOf::Shard(name, number) => {
                let (route, place) = self.one_shard(name, *number).await?;
                (Contents::Shard { number: *number }, vec![(route, vec![place])])
            }
            SnapshotsOf::Node => {
                let state = self.control.state();
                let mut routes = Vec::new();
                for collection in state.collections().filter(|one| !CollectionName::is_restoring(&one.name)) {
                    match self.whole(&collection.name).await {
                        // Deleted meanwhile.
                        Err(Error::Engine(EngineError::CollectionNotFound { .. })) => {}
                        whole => routes.push(whole?),
                    }
                }
                let is_held = |name: &str| routes.iter().any(|(route, _)| route.collection.name == name);
                let mut aliases: BTreeMap<String, String> = BTreeMap::new();
                for (alias, collection) in state.aliases().filter(|(_, collection)| is_held(collection)) {
                    let list = aliases.entry(alias.to_owned()).or_default();
                    list.extend((!list.is_empty()).then_some(NAME_SEPARATOR));
                    list.push_str(collection);
                }
                (Contents::Node { aliases }, routes)
            }
        };
        let mut shards = Vec::new();
        for (route, places) in &routes {
            if route.shards.len() > SHARDS_PER_COLLECTION_MAX as usize {
                let what = format!(
                    "a snapshot of a collection with more than {SHARDS_PER_COLLECTION_MAX} shards; use a backup or a fork"
                );
                return Err(EngineError::Unimplemented { what }.into());
            }
            shards.extend(places.iter().filter_map(|place| route.shards.get(*place)));
        }
        let has_graphs = self.carries_graphs(&shards).await;
        Ok(Source { snapshots: self.clone(), runtime: Handle::current(), contents, routes, first: None, has_graphs })
    }

    /// The collection of a shard, after a read barrier of that shard, and its position there. The others may have no leader, or be
    /// lost.
    pub(super) async fn one_shard(&self, collection: &str, number: u64) -> Result<(CollectionRoute, usize), Error> {
        self.engine
            .read(collection, LINEARIZABLE, |route| async move {
                let id = route.collection.shard_numbered(number);
                let place = route.shards.iter().position(|shard_route| Some(shard_route.id()) == id);
                let place = place.ok_or(EngineError::ShardNotFound { number })?;
                let only = route.shards.iter().skip(place).take(1).cloned().collect();
                let only = self.engine.barrier(CollectionRoute { shards: only, ..route.clone() }, LINEARIZABLE).await?;
                let passed = |at: usize| only.shards.first().filter(|_| at == place);
                let all = route.shards.iter().enumerate().map(|(at, other)| passed(at).unwrap_or(other).clone());
                Ok((CollectionRoute { shards: all.collect(), ..route }, place))
            })
            .await
            .map_err(Error::from)
    }

    /// The collection with all its shards, after a read barrier.
    async fn whole(&self, name: &str) -> Result<(CollectionRoute, Vec<usize>), Error> {
        self.engine
            .read(name, LINEARIZABLE, |route| async move {
                let route = self.engine.barrier(route, LINEARIZABLE).await?;
                let places = (0..route.shards.len()).collect();
                Ok((route, places))
            })
            .await
            .map_err(Error::from)
    }

    /// Fails if the collection was deleted or its shards were replaced.
    pub(super) fn check_unchanged(&self, route: &CollectionRoute) -> Result<(), SnapshotError> {
        let state = self.control.state();
        let is_unchanged = state.collection(&route.collection.name).is_some_and(|current| {
            current.created_index == route.collection.created_index
                && route.shards.iter().all(|shard_route| current.shards.contains(&shard_route.id()))
        });
        match is_unchanged {
            true => Ok(()),
            false => Err(SnapshotError::Gone { name: route.collection.name.clone() }),
        }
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
pub(super) fn streamed<T: Send + 'static>(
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
