//! Puts back the points that a collection has lost since a moment, and changes no others.
//!
//! Nothing is kept between two blocks of points. So it can be interrupted and repeated: what is there again is left alone, also if
//! somebody else wrote it.

use std::collections::HashSet;
use std::sync::Arc;

use quiver_cluster::Collection;
use quiver_engine::Reach;
use quiver_engine::checks::{by_shard, name_for_log};
use quiver_engine::read::{LINEARIZABLE, Scroll};
use quiver_engine::route::CollectionRoute;
use quiver_model::collection::{ShardKey, ShardKeySelector};
use quiver_model::query::ScrollRequest;
use quiver_model::write::UpsertMode;
use quiver_model::{Condition, Filter, PayloadSelector, Point, PointId, PointOp, VectorName, VectorSelector};
use quiver_shard::{decode_plain_upsert, encode_command};

use super::restore::Moment;
use super::{blocking, failed};
use crate::snapshots::{Item, blocks_of};
use crate::{Backups, EngineError, Error};

impl Backups {
    /// Writes the points that `then` had and `now` lacks.
    pub(super) async fn put_back(
        &self,
        moment: Moment,
        then: Arc<Collection>,
        now: Arc<Collection>,
    ) -> Result<(), Error> {
        if !then.config.has_same_vectors(&now.config) {
            let why =
                format!("{} had different vectors at that time: restore it under another `name` (--as)", now.name);
            return Err(Error::BackupMissing { why });
        }
        // A vector that was dropped since stays dropped, though there is another one of its name.
        let is_same_collection = then.created_index == now.created_index;
        let mut dropped: Vec<VectorName> = now.config.dropped_vectors.keys().cloned().collect();
        dropped.retain(|name| is_same_collection && then.config.stored_name(name) != now.config.stored_name(name));
        let backups = self.clone();
        blocking(move || {
            let (mut key, mut count, total) = (None, 0, moment.size(&then)?);
            backups.archiving()?.note_put_back(count);
            let mut put_back = |key: Option<ShardKey>, command: Vec<u8>| {
                let mut points = decode_plain_upsert(&command).ok_or_else(|| failed("a block has no points"))?;
                points.iter_mut().for_each(|point| point.vectors.retain(|name, _| !dropped.contains(name)));
                count += moment.runtime.block_on(backups.put_block_back(&now, key, points))?;
                backups.archiving()?.note_put_back(count);
                Ok(())
            };
            moment.read(&then, (0, total), false, &mut |item| {
                match item {
                    Item::Collection(_) | Item::Graph(_) => {}
                    Item::Shard(at) => key = then.shards.get(at).and_then(|shard| then.place(*shard)?.key),
                    Item::Points(command) => put_back(key.clone(), command)?,
                }
                Ok(())
            })?;
            let (present, names) = (backups.control.state(), then.config.stored_names());
            let cold = moment.state.iter().filter_map(|state| state.cold_parts(&then)).flat_map(|parts| parts.iter());
            // A part that still has the same images lacks nothing, and is not woken.
            for (key, part) in cold.filter(|(key, part)| present.cold_part(&now, key) != Some(part)) {
                for image in part.images() {
                    let replayed = moment.replay()?.image(image)?;
                    blocks_of(&replayed.machine.shard(), &names, &mut |command, _| put_back(key.clone(), command))?;
                }
            }
            Ok(())
        })
        .await
    }

    /// Writes those of the points that the collection lacks under this shard key. Returns their number.
    async fn put_block_back(
        &self,
        collection: &Collection,
        key: Option<ShardKey>,
        mut points: Vec<Point>,
    ) -> Result<u64, Error> {
        self.control.check_serving()?;
        let selector = &key.map(|key| ShardKeySelector::Keys(vec![key]));
        let same = |route: CollectionRoute| {
            // By now there may be another one of the name.
            if route.collection.created_index != collection.created_index {
                return Err(EngineError::CollectionNotFound { name: collection.name.clone() });
            }
            if route.collection.config.dropped_vectors != collection.config.dropped_vectors {
                let why = format!("a vector of {} was dropped in the meantime; retry the request", collection.name);
                return Err(EngineError::Unavailable { why });
            }
            Ok(route)
        };
        let same = &same;
        let ids = Condition::HasId(points.iter().map(|point| point.id.clone()).collect());
        let request = &ScrollRequest {
            offset: None,
            limit: points.len(),
            filter: Some(Filter { must: vec![ids], ..Filter::default() }),
            order_by: None,
            with_payload: PayloadSelector::None,
            with_vectors: VectorSelector::None,
        };
        let present =
            self.engine.read_part(&collection.name, Reach::of_read(selector), LINEARIZABLE, |route| async move {
                let route = self.engine.barrier(same(route)?.read_by(selector.as_ref())?, LINEARIZABLE).await?;
                self.engine.gather_one(&route, Scroll::new(request.clone()), LINEARIZABLE).await
            });
        let present: HashSet<PointId> = present.await?.points.iter().map(|record| record.id.clone()).collect();
        points.retain(|point| !present.contains(&point.id));
        let count = points.len() as u64;
        let targets = same(self.engine.route_to(&collection.name, Reach::of_read(selector)).await?)?
            .written_by(selector.as_ref())?;
        // It is one: the shards of the key, or all.
        let Some(route) = targets.first() else { return Ok(0) };
        points.iter_mut().for_each(|point| name_for_log(&route.collection.config, &mut point.vectors));
        for (place, points) in by_shard(points, route.shards.len(), |point| &point.id) {
            let Some(shard_route) = route.shards.get(place) else { continue };
            // Somebody else may write them meanwhile.
            let insert = PointOp::Upsert { points, mode: UpsertMode::InsertOnly, update_filter: None };
            self.snapshots.propose_until_applied(route, shard_route.id(), encode_command(&insert)).await?;
        }
        Ok(count)
    }
}
