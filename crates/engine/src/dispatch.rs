//! Where writes go, when they are tried again, and until when: [`Engine::send`].
//!
//! Raft's client (`raft::client`) finds the leader of a shard's group, and asks again when that has moved or its answer was lost.
//! What is decided here is what happens when the *shard* is not where it was: it has moved to other nodes, or a resharding is
//! replacing it by others. All waits are in [`quiver_runtime::timing`].
//!
//! Invariants:
//! - A write is never proposed again unless it was certainly not applied.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Instant;

use futures::future::join_all;
use quiver_cluster::{Collection, MetaState};
use quiver_control::{ShardRoute, Turn, slot_range};
use quiver_core::model::PointId;
use quiver_core::model::collection::Conversion;
use quiver_core::model::ids::SlotRange;
use quiver_raft::ProposeError;
use quiver_runtime::timing::{
    FENCE_CHECK_INTERVAL, FENCE_WAIT_MAX, INDEX_WAIT_MAX, MEMORY_WAIT_MAX, MOVED_RETRY_MAX, REMOTE_FENCE_RETRY,
    back_pressure_pause,
};
use quiver_shard::{Outcome, Refused, rerouted};
use tokio::sync::Semaphore;

use crate::error_conversions::from_group;
use crate::{Engine, Error};

/// Bytes of a write's commands, or of a read's requests to other nodes, that are sent at once, unless one of them has more. Until it
/// is answered, each is copied several times.
pub(crate) const SENT_BYTES_MAX: u32 = 64 << 20;

/// An encoded command, which may be the same for many shards.
pub(crate) type SharedCommand = Arc<Vec<u8>>;

/// Commands for one shard, in order.
pub struct ShardCommands {
    pub(crate) shard: ShardRoute,
    pub(crate) commands: Vec<SharedCommand>,
    /// Ends once they are applied, whatever the write's other shards wait for.
    pub(crate) turn: Option<Turn>,
}

impl ShardCommands {
    pub fn new(shard: ShardRoute, commands: Vec<SharedCommand>) -> ShardCommands {
        ShardCommands { shard, commands, turn: None }
    }

    /// The size of the largest one: they are sent one after the other.
    fn sent_bytes(&self) -> usize {
        self.commands.iter().map(|command| command.len()).max().unwrap_or(0)
    }
}

/// The result of a write's commands.
#[derive(Debug, Default)]
pub struct Applied {
    /// Log index of the last command on the last of the shards.
    pub(crate) operation_id: u64,
    /// Ids that were missing.
    pub(crate) missing: HashSet<PointId>,
}

impl Applied {
    fn extend(&mut self, later: Applied) {
        self.operation_id = if later.operation_id > 0 { later.operation_id } else { self.operation_id };
        self.missing.extend(later.missing);
    }
}

/// Where a shard is now.
pub enum Located {
    There(ShardRoute),
    /// A resharding has put others in its place, in this collection.
    Replaced(Arc<Collection>),
}

/// Tasks, which come with their bytes, to be run all at once: each begins when it and those under way have at most `bytes_max`
/// together.
pub(crate) fn within<F: Future>(bytes_max: u32, tasks: Vec<(usize, F)>) -> Vec<impl Future<Output = F::Output>> {
    let room = Arc::new(Semaphore::new(bytes_max as usize));
    let run = |(bytes, task): (usize, F)| {
        let room = Arc::clone(&room);
        async move {
            let bytes = u32::try_from(bytes).unwrap_or(bytes_max).min(bytes_max);
            // It is never closed.
            let _room = room.acquire_many(bytes).await;
            task.await
        }
    };
    tasks.into_iter().map(run).collect()
}

/// Whether the leader of a shard may soon take a command that it has refused since a time, which is noted in `since`.
fn may_pass(refusal: &ProposeError, since: &mut Option<Instant>) -> bool {
    let wait_max = match refusal {
        ProposeError::Behind { .. } => INDEX_WAIT_MAX,
        ProposeError::OutOfMemory { .. } => MEMORY_WAIT_MAX,
        _ => return false,
    };
    since.get_or_insert_with(Instant::now).elapsed() < wait_max
}

impl Engine {
    /// Sends each shard its commands, which are applied in order; not to all at once if they are large. Waits for all shards, even
    /// if one fails, so that nothing is still being proposed when the caller is answered.
    pub async fn send(&self, collection: &Collection, parts: Vec<ShardCommands>) -> Result<Applied, Error> {
        let (mut all, mut failed) = (Applied::default(), None);
        let sending = parts.into_iter().map(|part| (part.sent_bytes(), self.send_to_shard(collection, part)));
        for applied in join_all(within(SENT_BYTES_MAX, sending.collect())).await {
            match applied {
                Ok(applied) => all.extend(applied),
                // Any other error would say that nothing of the write takes effect later.
                Err(error @ Error::OutcomeUnknown { .. }) => return Err(error),
                Err(error) => failed = failed.or(Some(error)),
            }
        }
        failed.map_or(Ok(all), Err)
    }

    async fn send_to_shard(
        &self,
        collection: &Collection,
        ShardCommands { mut shard, mut commands, turn: _turn }: ShardCommands,
    ) -> Result<Applied, Error> {
        let (began, mut applied, mut count, mut refused_since) = (Instant::now(), Applied::default(), 0, None);
        while let Some(command) = commands.get(count) {
            let known = self.control.meta.state();
            let proposed = shard.propose(command.to_vec()).await;
            let outcome = if proposed.is_ok() { "applied" } else { "failed" };
            metrics::counter!("quiver_proposals_total", "outcome" => outcome).increment(1);
            let located = match proposed {
                Ok((index, Outcome { refused: None, missing, .. })) => {
                    let operation_id = collection.index_base(shard.id(), self.control.has_data_format_2()) + index;
                    applied.extend(Applied { operation_id, missing: missing.into_iter().collect() });
                    (count, refused_since) = (count + 1, None);
                    continue;
                }
                Ok((_, Outcome { refused: Some(Refused::Precondition), .. })) => return Err(Error::PreconditionFailed),
                // It is fenced.
                Ok(_) => self.locate_fenced(collection, &shard, began).await?,
                Err(ref error) if may_pass(error, &mut refused_since) => {
                    tokio::time::sleep(back_pressure_pause(command.len())).await;
                    continue;
                }
                Err(why @ (ProposeError::NoLeader { .. } | ProposeError::Unavailable { .. })) => {
                    self.locate_moved(collection, &shard, (&known, began), from_group(why, collection)).await?
                }
                Err(error) => return Err(from_group(error, collection)),
            };
            match located {
                Located::There(now) => shard = now,
                Located::Replaced(now) => {
                    let parts = self.split((collection, &now), &shard, &commands.split_off(count)).await?;
                    // Boxed, as it may be replaced again.
                    applied.extend(Box::pin(self.send(&now, parts)).await?);
                    break;
                }
            }
        }
        Ok(applied)
    }

    /// Waits until a fenced shard takes writes again, or others are in its place.
    async fn locate_fenced(&self, known: &Collection, shard: &ShardRoute, began: Instant) -> Result<Located, Error> {
        let (id, asked) = (shard.id(), Instant::now());
        let mut changes = self.control.meta.changes();
        loop {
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
    async fn split(
        &self,
        (before, collection): (&Collection, &Collection),
        replaced: &ShardRoute,
        commands: &[SharedCommand],
    ) -> Result<Vec<ShardCommands>, Error> {
        let gone = |why: String| Error::Unavailable { why: format!("shard {}: {why}", replaced.id()) };
        let route = self.route(&collection.name).await?;
        if route.collection.created_index != collection.created_index {
            return Err(Error::CollectionNotFound { name: collection.name.clone() });
        }
        let of_key = route.shards.iter().filter(|other| other.place().key == replaced.place().key);
        let mut parts: Vec<ShardCommands> = of_key.map(|shard| ShardCommands::new(shard.clone(), Vec::new())).collect();
        let ranges: Vec<SlotRange> = parts.iter().map(|part| slot_range(part.shard.place())).collect();
        if ranges.is_empty() {
            return Err(gone("its shard key has been deleted".to_owned()));
        }
        let conversion = Conversion::new(&before.config, &route.collection.config);
        for command in commands {
            for (place, command) in
                rerouted(command, slot_range(replaced.place()), &ranges, &conversion).map_err(gone)?
            {
                if let Some(part) = parts.get_mut(place) {
                    part.commands.push(Arc::new(command));
                }
            }
        }
        Ok(parts)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// The most bytes of these tasks that are under way at once.
    async fn most(tasks: Vec<usize>) -> usize {
        let (now, most) = (&Cell::new(0), &Cell::new(0));
        let task = |bytes: usize| async move {
            now.set(now.get() + bytes);
            most.set(most.get().max(now.get()));
            tokio::task::yield_now().await;
            now.set(now.get() - bytes);
            bytes
        };
        let running = tasks.iter().map(|bytes| (*bytes, task(*bytes))).collect();
        assert_eq!(join_all(within(100, running)).await, tasks);
        most.get()
    }

    #[tokio::test]
    async fn large_commands_are_sent_some_at_a_time() {
        assert_eq!(most(vec![1; 20]).await, 20);
        assert_eq!(most(vec![30; 20]).await, 90);
        assert_eq!(most(vec![70, 300, 300, 70]).await, 300);
        assert_eq!(most(Vec::new()).await, 0);
    }
}
