//! Puts back the points that a collection has lost since a moment, and changes no others.
//!
//! Nothing is kept between two blocks of points. So it can be interrupted and repeated: what is there again is left alone, also if
//! somebody else wrote it.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use quiver_cluster::{ColdPart, Collection, MetaState, PartKey};
use quiver_engine::Reach;
use quiver_engine::checks::{by_shard, name_for_log};
use quiver_engine::read::{LINEARIZABLE, Scroll};
use quiver_engine::route::CollectionRoute;
use quiver_model::collection::{ShardKey, ShardKeySelector};
use quiver_model::query::ScrollRequest;
use quiver_model::{Condition, Filter, PayloadSelector, PointId, VectorName, VectorSelector};
use quiver_shard::{Replica, StoredPoint, decode_stored_upsert, encode_stored_upsert};

use super::restore::Moment;
use super::{blocking, failed};
use crate::snapshots::blocks_of;
use crate::{Backups, EngineError, Error};

/// The progress of a task counts this many steps for each part.
const STEPS_PER_PART: u64 = 1_000;

/// Passes the points of a part to `show` in blocks, each with the share of the part that has been read.
fn read_part(
    moment: &Moment,
    (state, collection): (&MetaState, &Collection),
    key: &PartKey,
    show: &mut dyn FnMut(Vec<u8>, f64) -> Result<(), Error>,
) -> Result<(), Error> {
    let images: Vec<_> = state.cold_part(collection, key).into_iter().flat_map(ColdPart::images).collect();
    let (active, names) = (collection.part(key).unwrap_or_default(), collection.config.stored_names());
    let (mut share, shard_count) = (0.0_f64, (images.len() + active.len()) as u64);
    let mut read = |replica: &Replica, point_count: u64| {
        blocks_of(&replica.shard(), &names, &mut |command, count| {
            share += count as f64 / (point_count.max(1) * shard_count) as f64;
            Ok(show(command, share.min(1.0))?)
        })
    };
    // Nothing is written to a part whose log has a gap.
    let plans: Vec<_> = active.iter().map(|shard| moment.plan(collection, *shard)).collect::<Result<_, _>>()?;
    for plan in plans {
        let (replayed, versions) = moment.checked_shard(&plan)?;
        read(&replayed.machine, versions.point_count)?;
    }
    for image in images {
        read(&moment.replay()?.image(image)?.machine, image.counts.points)?;
    }
    Ok(())
}

impl Backups {
    /// Writes the points that `then` had and `now` lacks. A shard key that fails does not stop the others.
    pub(super) async fn put_back(
        &self,
        mut moment: Moment,
        (state, then): (&MetaState, &Collection),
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
        if then.is_custom_sharded() && !now.is_custom_sharded() {
            let why = format!("{} has no shard keys now: restore it under another `name` (--as)", now.name);
            return Err(Error::BackupMissing { why });
        }
        let archiving = self.archiving()?;
        archiving.note_put_back(0);
        // A tenant that was erased stays erased.
        let deleted = &state.shard_keys(then) - &self.present_keys(&now)?;
        let (state, then) = state.without_keys(then, &deleted);
        deleted.into_iter().for_each(|key| archiving.note_skipped(key));
        let mut failures = moment.ask_for_parts(&then).await?;
        let mut keys: Vec<PartKey> =
            then.parts().map(|(key, _)| key).filter(|key| !failures.0.contains_key(key)).collect();
        if let Some(cold) = state.cold_parts(&then) {
            let (sizes, present) = (archiving.archive.image_sizes(&moment.cluster).await?, self.control.state());
            // A part that still has the same images lacks nothing, and is not woken.
            let is_intact = |key: &PartKey, part: &ColdPart| {
                present.cold_part(&now, key) == Some(part)
                    && part.images().all(|image| sizes.get(&image.name) == Some(&image.size))
            };
            keys.extend(cold.iter().filter(|(key, part)| !is_intact(key, part)).map(|(key, _)| key.clone()));
        }
        let backups = self.clone();
        blocking(move || {
            let (archiving, mut count, total) = (backups.archiving()?, 0, keys.len() as u64 * STEPS_PER_PART);
            for (done, key) in keys.into_iter().enumerate() {
                let outcome = read_part(&moment, (&state, &then), &key, &mut |command, share| {
                    let mut points = decode_stored_upsert(&command).ok_or_else(|| failed("a block has no points"))?;
                    points.iter_mut().for_each(|point| point.vectors.retain(|name, _| !dropped.contains(name)));
                    count += moment.runtime.block_on(backups.put_block_back(&now, key.clone(), points))?;
                    archiving.note_put_back(count);
                    archiving.note_progress(((done as f64 + share) * STEPS_PER_PART as f64) as u64, total);
                    Ok(())
                });
                let Err(error) = outcome else { continue };
                backups.control.check_serving()?;
                match key {
                    Some(key) if !backups.present_keys(&now)?.contains(&key) => archiving.note_skipped(key),
                    key => {
                        tracing::warn!(collection = now.name, ?key, %error, "cannot restore missing points");
                        failures.0.insert(key, error);
                    }
                }
            }
            failures.check(&format!("All other keys are done, and {count} missing points were restored"))
        })
        .await
    }

    /// Returns the shard keys that a collection has now. It fails if the collection has been deleted.
    fn present_keys(&self, collection: &Collection) -> Result<BTreeSet<ShardKey>, Error> {
        let (state, name) = (self.control.state(), collection.name.clone());
        let present = state.collection(&name).filter(|one| one.created_index == collection.created_index);
        Ok(state.shard_keys(present.ok_or(EngineError::CollectionNotFound { name })?))
    }

    /// Writes those of the points that the collection lacks under this shard key. Returns their number.
    async fn put_block_back(
        &self,
        collection: &Collection,
        key: Option<ShardKey>,
        mut points: Vec<StoredPoint>,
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
            let (mode, update_filter) = self.engine.insertion(&route.collection.config);
            let command = encode_stored_upsert(&points, mode, update_filter.as_ref());
            self.snapshots.propose_until_applied(route, shard_route.id(), command).await?;
        }
        Ok(count)
    }
}
