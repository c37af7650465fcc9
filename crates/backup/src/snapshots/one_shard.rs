//! One shard, and its points as of one moment: in this node's replica, or in a part from another node.

use std::io;
use std::sync::Arc;

use quiver_cluster::{PartKey, ShardPlace};
use quiver_control::{RunningShard, ShardRoute};
use quiver_core::index::Stop;
use quiver_engine::Reach;
use quiver_engine::read::LINEARIZABLE;
use quiver_engine::route::CollectionRoute;
use quiver_model::ShardId;
use quiver_model::collection::ShardKeySelector;
use quiver_shard::{PointsView, StoredPoint, decode_stored_upsert};

use super::SnapshotError;
use super::format::{plain_names, read_part};
use super::ranges::{Digests, Ranges};
use super::store::Part;
use crate::{EngineError, Error, Snapshots};

/// A shard of a collection.
pub(super) struct OneShard {
    pub(super) route: CollectionRoute,
    pub(super) place: ShardPlace,
    pub(super) id: ShardId,
    points: Points,
}

enum Points {
    Here(Arc<RunningShard>),
    Fetched(Part),
}

/// The points of a shard as of one moment, however often they are read.
pub(super) enum Moment<'a> {
    Here(PointsView<'a>),
    Fetched(&'a Part),
}

/// Returns the selector of the shards of a part.
pub(super) fn selector_of(key: PartKey) -> Option<ShardKeySelector> {
    key.map(|key| ShardKeySelector::Keys(vec![key]))
}

impl Snapshots {
    /// Returns the collection's own name and the key of one of its shards, which may be cold.
    pub(super) async fn find_shard(&self, collection: &str, number: u64) -> Result<(String, PartKey), Error> {
        let known = self.engine.collection_now(collection).await?;
        let state = self.control.state();
        let now = state.collection(&known.name).unwrap_or(&known);
        let active = now.shard_numbered(number).and_then(|id| now.place(id)).map(|place| place.key);
        let key = active.or_else(|| state.cold_part_numbered(now, number).cloned());
        Ok((known.name.clone(), key.ok_or(EngineError::ShardNotFound { number })?))
    }

    /// Returns a route that leads only to one shard, after a read barrier, and that shard. It wakes no other key. The other shards may have
    /// no leader, or be lost.
    pub(super) async fn one_shard(
        &self,
        collection: &str,
        number: u64,
    ) -> Result<(CollectionRoute, ShardRoute), Error> {
        let selector = selector_of(self.find_shard(collection, number).await?.1);
        let pass = |route: CollectionRoute| {
            let id = route.collection.shard_numbered(number);
            let shards = route.shards.iter().filter(|shard| Some(shard.id()) == id).cloned().collect();
            self.engine.barrier(CollectionRoute { shards, ..route }, LINEARIZABLE)
        };
        let route = self.engine.read_part(collection, Reach::of_read(&selector), LINEARIZABLE, pass).await?;
        let shard = route.shards.first().cloned().ok_or(EngineError::ShardNotFound { number })?;
        Ok((route, shard))
    }

    /// Opens a shard with every write acknowledged before the call. Its points are fetched if it is on other nodes.
    pub(super) async fn open_shard(&self, collection: &str, number: u64) -> Result<OneShard, Error> {
        let (route, shard_route) = self.one_shard(collection, number).await?;
        let points = match &shard_route {
            ShardRoute::Local(running) => Points::Here(Arc::clone(running)),
            ShardRoute::Remote(shard) => Points::Fetched(self.fetch_part(&route, shard, (false, false)).await?),
        };
        Ok(OneShard { place: shard_route.place().clone(), id: shard_route.id(), points, route })
    }
}

impl OneShard {
    /// Runs `work` with the points as they are now. Blocks.
    pub(super) fn now<T>(
        &self,
        work: impl FnOnce(&Moment<'_>) -> Result<T, SnapshotError>,
    ) -> Result<T, SnapshotError> {
        match &self.points {
            Points::Fetched(part) => work(&Moment::Fetched(part)),
            Points::Here(running) => {
                let shard = running.shard();
                let moment = Moment::Here(shard.points_view(&self.route.collection.config.stored_names()));
                // A shard that was removed before reads as empty.
                running.check_not_removed().map_err(Error::from)?;
                work(&moment)
            }
        }
    }
}

impl Moment<'_> {
    /// Passes the points to `show` that are in ranges that differ, ascending by id, with the vectors' own names.
    pub(super) fn read(
        &self,
        ranges: &Ranges,
        show: &mut dyn FnMut(StoredPoint) -> Result<(), SnapshotError>,
    ) -> Result<(), SnapshotError> {
        match self {
            Moment::Here(view) => {
                let mut show = |mut point: StoredPoint| {
                    point.vectors = plain_names(point.vectors);
                    show(point)
                };
                ranges.spans().try_for_each(|span| view.read_stored::<SnapshotError>(span, &Stop::default(), &mut show))
            }
            Moment::Fetched(part) => {
                let unreadable = || SnapshotError::Damaged("a block holds no points");
                let shown = read_part(part.open()?, |command| {
                    let points = decode_stored_upsert(command).ok_or_else(unreadable)?;
                    points.into_iter().filter(|point| ranges.has(&point.id)).try_for_each(&mut *show)
                });
                shown.map(drop)
            }
        }
    }

    /// `ranges`, compared with this shard. Reads all of it, and ends early once `check` fails.
    pub(super) fn compare(&self, ranges: Ranges, check: &dyn Fn() -> io::Result<()>) -> Result<Ranges, SnapshotError> {
        let mut digests = Digests::new(ranges.starts());
        self.read(&Ranges::all(), &mut |point| {
            check()?;
            digests.add(point);
            Ok(())
        })?;
        Ok(ranges.compared(&digests.finish()))
    }
}
