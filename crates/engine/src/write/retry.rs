//! The branches of the write path: what happens when a shard has not applied a command.
//!
//! Raft's client already follows a change of leader and repeats a command whose response was lost. This module handles a shard that
//! applies backpressure, has moved to other nodes, or is being replaced by a resharding. All timeouts are defined in
//! [`quiver_runtime::timing`].

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use quiver_cluster::{Collection, MetaState};
use quiver_control::{ShardRoute, slot_range};
use quiver_model::collection::{Conversion, ShardKeySelector};
use quiver_model::ids::SlotRange;
use quiver_raft::ProposeError;
use quiver_runtime::timing::{
    FENCE_CHECK_INTERVAL, FENCE_WAIT_MAX, INDEX_WAIT_MAX, MEMORY_WAIT_MAX, MOVED_RETRY_MAX, REMOTE_FENCE_RETRY,
};
use quiver_shard::rerouted;

use super::ShardCommands;
use crate::{Engine, Error, Reach};

/// Where a shard is now.
pub enum Located {
    There(ShardRoute),
    /// A resharding has put others in its place, in this collection.
    Replaced(Arc<Collection>),
}

/// Whether the leader of a shard may soon take a command that it has refused since a time, which is noted in `since`.
pub(super) fn may_pass(refusal: &ProposeError, since: &mut Option<Instant>) -> bool {
    let wait_max = match refusal {
        ProposeError::Behind { .. } => INDEX_WAIT_MAX,
        ProposeError::OutOfMemory { .. } => MEMORY_WAIT_MAX,
        _ => return false,
    };
    since.get_or_insert_with(Instant::now).elapsed() < wait_max
}

impl Engine {
    /// Waits until a fenced shard takes writes again, or others are in its place.
    pub(super) async fn locate_fenced(
        &self,
        known: &Collection,
        shard: &ShardRoute,
        began: Instant,
    ) -> Result<Located, Error> {
        let (id, asked) = (shard.id(), Instant::now());
        let mut changes = self.control.state_changes();
        loop {
            // A write never waits for an upload. If the abort fails, it is tried again in the next round.
            if let Some(attempt) = self.control.state().offload_of(id)
                && let Ok(true) = self.control.abort_offload(attempt, std::slice::from_ref(shard)).await
            {
                return Ok(Located::There(shard.clone()));
            }
            // First, too: the replica here may not have applied the fence yet.
            let _ = tokio::time::timeout(FENCE_CHECK_INTERVAL, changes.changed()).await;
            let collection = self.control.collection_created_at(known.created_index);
            let collection = collection.ok_or_else(|| Error::CollectionNotFound { name: known.name.clone() })?;
            if !collection.shards.contains(&id) {
                return Ok(Located::Replaced(collection));
            }
            if began.elapsed() >= FENCE_WAIT_MAX {
                return Err(Error::Unavailable { why: format!("shard {id} is being replaced") });
            }
            // It may have moved to another node.
            match self.control.shard_route(&collection, id) {
                Ok(ShardRoute::Local(running)) if running.shard().fenced().is_none() => {
                    return Ok(Located::There(ShardRoute::Local(running)));
                }
                Ok(ShardRoute::Remote(remote)) if asked.elapsed() >= REMOTE_FENCE_RETRY => {
                    return Ok(Located::There(ShardRoute::Remote(remote)));
                }
                _ => {}
            }
        }
    }

    /// Where an unreachable shard is by the latest `meta` state. Fails with `why` if it has not moved since `known` was read, or
    /// keeps moving.
    pub async fn locate_moved(
        &self,
        collection: &Collection,
        shard: &ShardRoute,
        (known, began): (&Arc<MetaState>, Instant),
        why: Error,
    ) -> Result<Located, Error> {
        let Some(now) = self.control.latest_state().await? else { return Err(why) };
        let Some(collection) = self.control.collection_created_at(collection.created_index) else { return Err(why) };
        if !collection.shards.contains(&shard.id()) {
            return Ok(Located::Replaced(collection));
        }
        let Ok(again) = self.control.shard_route(&collection, shard.id()) else { return Err(why) };
        // The route may be older than `known`.
        let is_elsewhere = match (shard, &again) {
            (ShardRoute::Local(one), ShardRoute::Local(other)) => !Arc::ptr_eq(one, other),
            (ShardRoute::Remote(_), ShardRoute::Remote(_)) => false,
            _ => true,
        };
        let has_moved = is_elsewhere || !Arc::ptr_eq(known, &now);
        match has_moved && began.elapsed() < MOVED_RETRY_MAX {
            true => Ok(Located::There(again)),
            false => Err(why),
        }
    }

    /// Splits the commands for a replaced shard over those in its place. `before`: the collection that they were made for.
    pub(super) async fn reroute(
        &self,
        (before, collection): (&Collection, &Collection),
        replaced: &ShardRoute,
        commands: &[Bytes],
    ) -> Result<Vec<ShardCommands>, Error> {
        let gone = |why: String| Error::Unavailable { why: format!("shard {}: {why}", replaced.id()) };
        let selector = replaced.place().key.clone().map(|key| ShardKeySelector::Keys(vec![key]));
        let route = self.route_to(&collection.name, Reach::of_read(&selector)).await?;
        if route.collection.created_index != collection.created_index {
            return Err(Error::CollectionNotFound { name: collection.name.clone() });
        }
        let of_key = route.shards.iter().filter(|other| other.place().key == replaced.place().key);
        let mut parts: Vec<ShardCommands> = of_key.map(|shard| ShardCommands::new(shard.clone(), Vec::new())).collect();
        let ranges: Vec<SlotRange> = parts.iter().map(|part| slot_range(part.shard.place())).collect();
        if ranges.is_empty() {
            return Err(gone("its shard key has been deleted".to_owned()));
        }
        // A shard that has been cold is still the same shard, so conditions on versions remain valid.
        let is_same = |part: &&mut ShardCommands| {
            let base = part.shard.index_base(&route.collection, true);
            route.has_data_format_2
                && part.shard.place() == replaced.place()
                && base == replaced.index_base(before, true)
        };
        if let Some(same) = parts.iter_mut().find(is_same) {
            same.commands = commands.to_vec();
            return Ok(parts);
        }
        let conversion = Conversion::new(&before.config, &route.collection.config);
        for command in commands {
            for (place, command) in
                rerouted(command, slot_range(replaced.place()), &ranges, &conversion).map_err(gone)?
            {
                if let Some(part) = parts.get_mut(place) {
                    part.commands.push(command.into());
                }
            }
        }
        Ok(parts)
    }
}
