//! Finds the shards of a snapshot, and writes them one after the other.
//!
//! A shard is identified by its number, which stays the same if it becomes cold or wakes before its turn. A cold shard is read from its image.

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::Arc;

use quiver_cluster::{Collection, Image, MetaState, ShardPlace};
use quiver_control::ShardRoute;
use quiver_engine::read::LINEARIZABLE;
use quiver_engine::route::CollectionRoute;
use quiver_engine::{Reach, SHARDS_PER_COLLECTION_MAX};
use quiver_model::collection::{CollectionName, NAME_SEPARATOR};
use tokio::runtime::Handle;

use super::format::{CollectionHeader, Contents, Writer, Written};
use super::graphs::has_large_graph;
use super::images::LARGE_POINTS_MIN;
use super::store::Part;
use super::{SnapshotError, SnapshotsOf};
use crate::{EngineError, Error, Snapshots};

/// The data of a snapshot to be written.
pub(super) struct Source {
    snapshots: Snapshots,
    runtime: Handle,
    contents: Contents,
    collections: Vec<Selection>,
    /// The only shard, if it was fetched from another node already.
    fetched: Option<Part>,
    has_graphs: bool,
}

/// The shards of one collection that a snapshot includes.
struct Selection {
    /// It leads to those that were active at the beginning, and has passed a read barrier.
    route: CollectionRoute,
    header: CollectionHeader,
    /// The position of each shard in the header, and its number.
    shards: Vec<(usize, u64)>,
    has_cold_graphs: bool,
    /// Whether its shards are sealed. At first, only its cold shards have been considered.
    is_sealed: bool,
}

impl Source {
    pub(super) fn collection_names(&self) -> Vec<String> {
        self.collections.iter().map(|one| one.header.name.clone()).collect()
    }

    /// Writes the snapshot. Blocks, so it must not be called on the runtime's worker threads.
    pub(super) fn write<W: Write>(mut self, out: W) -> Result<Written<W>, SnapshotError> {
        let collections = std::mem::take(&mut self.collections);
        let headers: Vec<_> = collections.iter().map(|one| one.header.clone()).collect();
        let mut writer = match self.has_graphs {
            true => Writer::with_graphs(out, &self.contents, collections.iter().any(|one| one.is_sealed))?,
            false => Writer::new(out, &self.contents, &headers, self.snapshots.control.has_data_format_2())?,
        };
        for Selection { route, header, shards, is_sealed, .. } in collections {
            writer.collection(&header)?;
            for (at, number) in shards {
                writer.shard(at)?;
                let place = header.place(at).ok_or_else(|| SnapshotError::Gone { name: header.name.clone() })?;
                self.write_shard(&mut writer, &route, (&place, number), is_sealed)?;
            }
        }
        writer.finish()
    }

    fn write_shard<W: Write>(
        &mut self,
        writer: &mut Writer<W>,
        route: &CollectionRoute,
        (place, number): (&ShardPlace, u64),
        is_sealed: bool,
    ) -> Result<(), SnapshotError> {
        if let Some(part) = self.fetched.take() {
            return writer.points_in(part.open()?);
        }
        let (state, name) = (self.snapshots.control.state(), &route.collection.name);
        let gone = || SnapshotError::Gone { name: name.clone() };
        let now = version_in(&state, &route.collection).ok_or_else(gone)?;
        if let Some(part) = state.cold_part(now, &place.key) {
            let shard = part.shards.iter().find(|shard| shard.number == number).ok_or_else(gone)?;
            let write = |image| self.write_image(writer, &route.collection, image, is_sealed.then_some(place));
            return shard.image.as_ref().map_or(Ok(()), write);
        }
        let id = now.shard_numbered(number).ok_or_else(gone)?;
        let shard = match route.shards.iter().find(|shard| shard.id() == id) {
            Some(shard) => shard.clone(),
            None => self.runtime.block_on(self.snapshots.one_shard(name, number))?.1,
        };
        let only = CollectionRoute { shards: Arc::from([shard.clone()]), ..route.clone() };
        match &shard {
            ShardRoute::Local(running) => {
                // The shard must not be offloaded as idle while it is read.
                running.note_request();
                let config = &route.collection.config;
                let sealer = is_sealed.then(|| self.snapshots.sealer_of_replica(running, config)).flatten();
                writer.points_of(&running.shard(), &config.stored_names(), sealer)?;
                // A shard that was removed meanwhile reads as empty.
                running.check_not_removed().map_err(Error::from)?;
            }
            ShardRoute::Remote(remote) => {
                let part =
                    self.runtime.block_on(self.snapshots.fetch_part(&only, remote, (self.has_graphs, is_sealed)))?;
                writer.points_in(part.open()?)?;
            }
        }
        self.snapshots.check_unchanged(&only)
    }

    fn write_image<W: Write>(
        &self,
        writer: &mut Writer<W>,
        of: &Collection,
        image: &Image,
        sealed_as: Option<&ShardPlace>,
    ) -> Result<(), SnapshotError> {
        let storage = self.snapshots.cold_storage.get().ok_or(Error::NoArchive)?;
        let graphs_of = (self.has_graphs && has_large_graph(image)).then_some(&of.config);
        (storage.read)(image, graphs_of, &mut |shard, graphs| {
            let sealer = sealed_as.and_then(|place| self.snapshots.sealer(shard, &of.config, place, image.index));
            writer.image(shard, graphs, &of.config.stored_names(), sealer)
        })
    }

    /// Fetches the shard of a shard snapshot, if it is on another node.
    pub(super) async fn fetch_shard(&mut self) -> Result<(), Error> {
        if let Some(Selection { route, is_sealed, .. }) = self.collections.first()
            && let Some(ShardRoute::Remote(shard)) = route.shards.first()
        {
            self.fetched = Some(self.snapshots.fetch_part(route, shard, (self.has_graphs, *is_sealed)).await?);
        }
        Ok(())
    }
}

/// Returns the version of a collection in `state`, unless it has been deleted or replaced.
fn version_in<'a>(state: &'a MetaState, collection: &Collection) -> Option<&'a Arc<Collection>> {
    state.collection(&collection.name).filter(|now| now.created_index == collection.created_index)
}

impl Snapshots {
    /// Collects the data of a snapshot, with every write acknowledged before the call.
    pub(super) async fn source(&self, of: &SnapshotsOf) -> Result<Source, Error> {
        let (contents, mut collections) = match of {
            SnapshotsOf::Collection(name) => (Contents::Collection, vec![self.whole(name).await?]),
            SnapshotsOf::Shard(name, number) => {
                let (route, shard) = self.one_shard(name, *number).await?;
                let header = CollectionHeader::of_key(&route.collection, shard.place());
                let shards = vec![(shard.place().range, *number)];
                let only = Selection { route, header, shards, has_cold_graphs: false, is_sealed: false };
                (Contents::Shard { number: *number }, vec![only])
            }
            SnapshotsOf::Node => {
                let state = self.control.state();
                let mut collections: Vec<Selection> = Vec::new();
                for collection in state.collections().filter(|one| !CollectionName::is_restoring(&one.name)) {
                    let whole = self.whole(&collection.name).await;
                    // A collection that has been renamed must not be left out like a deleted one.
                    if self
                        .control
                        .collection_created_at(collection.created_index)
                        .is_some_and(|now| now.name != collection.name)
                    {
                        return Err(SnapshotError::Gone { name: collection.name.clone() }.into());
                    }
                    match whole {
                        // Deleted meanwhile.
                        Err(Error::Engine(EngineError::CollectionNotFound { .. })) => {}
                        whole => collections.push(whole?),
                    }
                }
                let is_held = |name: &str| collections.iter().any(|one| one.header.name == name);
                let mut aliases: BTreeMap<String, String> = BTreeMap::new();
                for (alias, collection) in state.aliases().filter(|(_, collection)| is_held(collection)) {
                    let list = aliases.entry(alias.to_owned()).or_default();
                    list.extend((!list.is_empty()).then_some(NAME_SEPARATOR));
                    list.push_str(collection);
                }
                (Contents::Node { aliases }, collections)
            }
        };
        let ids = collections.iter().flat_map(|one| one.route.shards.iter().map(ShardRoute::id)).collect();
        let large = self.large_shards_on(self.other_nodes(), ids).await;
        for one in &mut collections {
            // A collection with more shards is recovered key by key.
            let large = large.as_ref().filter(|_| one.shards.len() <= SHARDS_PER_COLLECTION_MAX as usize);
            one.is_sealed = large
                .is_some_and(|large| one.is_sealed || one.route.shards.iter().any(|shard| large.contains(&shard.id())));
        }
        let active: Vec<&ShardRoute> = collections.iter().flat_map(|one| one.route.shards.iter()).collect();
        let has_cold_graphs = collections.iter().any(|one| one.has_cold_graphs);
        let has_graphs =
            collections.iter().any(|one| one.is_sealed) || self.carries_graphs(&active, has_cold_graphs).await;
        Ok(Source {
            snapshots: self.clone(),
            runtime: Handle::current(),
            contents,
            collections,
            fetched: None,
            has_graphs,
        })
    }

    /// Selects all shards of a collection, and wakes none.
    async fn whole(&self, name: &str) -> Result<Selection, Error> {
        let pass = |route: CollectionRoute| self.engine.barrier(route, LINEARIZABLE);
        let mut route = self.engine.read_part(name, Reach::Active, LINEARIZABLE, pass).await?;
        // The active and the cold shards must come from one state, or a shard that has just woken would be in neither.
        let state = self.control.state();
        let Some(collection) = version_in(&state, &route.collection) else {
            self.engine.collection(name)?;
            return Err(SnapshotError::Gone { name: name.to_owned() }.into());
        };
        route.collection = Arc::clone(collection);
        let (header, numbers) = CollectionHeader::with_cold(collection, state.cold_parts(collection));
        let cold = state.cold_parts(collection).into_iter().flat_map(|parts| parts.iter());
        let images: Vec<&Image> = cold.flat_map(|(_, part)| part.images()).collect();
        let has_cold_graphs = images.iter().copied().any(has_large_graph);
        let is_sealed = images.iter().any(|image| image.counts.points >= LARGE_POINTS_MIN);
        Ok(Selection { route, header, shards: numbers.into_iter().enumerate().collect(), has_cold_graphs, is_sealed })
    }

    /// Fails if the collection was deleted or the shards of the route were replaced.
    pub(super) fn check_unchanged(&self, route: &CollectionRoute) -> Result<(), SnapshotError> {
        let state = self.control.state();
        match version_in(&state, &route.collection) {
            Some(now) if route.shards.iter().all(|shard| now.shards.contains(&shard.id())) => Ok(()),
            _ => Err(SnapshotError::Gone { name: route.collection.name.clone() }),
        }
    }
}
