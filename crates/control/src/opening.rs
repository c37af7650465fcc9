//! Opens the stored data of shards in the background, so that a small shard never waits for a large one.
//!
//! The `topology` thread adds such shards to [`ShardTable::opening`], and neither changes nor removes them while they are there. Each is
//! published as soon as it runs. Shards that requests are waiting for are opened first, and the others from the smallest to the largest.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quiver_cluster::Collection;
use quiver_core::index::Join;
use quiver_model::ShardId;
use quiver_runtime::task;
use tokio::sync::mpsc::WeakSender;

use crate::shards::{RunningShard, ShardTable};
use crate::topology::{OPEN_AT_ONCE_MAX, Request, Topology};
use crate::{ControlPlane, Error};

/// A shard that a request is waiting for is opened beside the others, unless this many are being opened.
const URGENT_AT_ONCE_MAX: usize = 4 * OPEN_AT_ONCE_MAX;
/// The number of images that are loaded at once. They have a queue of their own, so that no stored shard waits for the archive.
const WAKING_AT_ONCE_MAX: usize = 8;

/// The progress is logged at most this often.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

/// Reads each file of a checkpoint on a thread of its own, as far as threads can be started.
pub(crate) const IN_THREADS: Join = Join(|first, second| {
    let is_started = std::thread::scope(|scope| {
        let is_started = std::thread::Builder::new().name("open".to_owned()).spawn_scoped(scope, &mut *second).is_ok();
        first();
        is_started
    });
    if !is_started {
        second();
    }
});

/// The result of opening a shard for one version of its collection.
pub(crate) struct Opened {
    collection: Arc<Collection>,
    result: Result<RunningShard, Error>,
}

/// The order in which shards are opened.
#[derive(Default)]
struct Queue {
    /// The size of each waiting shard.
    sizes: BTreeMap<ShardId, u64>,
    /// The waiting shards, each with whether it can wait, and with its size.
    order: BTreeSet<(bool, u64, ShardId)>,
    under_way: BTreeSet<ShardId>,
}

impl Queue {
    fn add(&mut self, id: ShardId, size: impl FnOnce() -> u64) {
        if !self.under_way.contains(&id) && !self.sizes.contains_key(&id) {
            let size = size();
            self.sizes.insert(id, size);
            self.order.insert((true, size, id));
        }
    }

    fn hurry(&mut self, id: ShardId) {
        if let Some(size) = self.sizes.get(&id) {
            self.order.remove(&(true, *size, id));
            self.order.insert((false, *size, id));
        }
    }

    /// Returns a shard that may be opened now, which is then under way.
    fn take(&mut self, at_once_max: usize) -> Option<ShardId> {
        let &(can_wait, _, id) = self.order.first()?;
        if self.under_way.len() >= if can_wait { at_once_max } else { URGENT_AT_ONCE_MAX } {
            return None;
        }
        self.order.pop_first();
        self.sizes.remove(&id);
        self.under_way.insert(id);
        Some(id)
    }
}

/// The part of the `topology` thread that opens shards.
pub(crate) struct Opener {
    inbox: WeakSender<Request>,
    queue: Queue,
    waking: Queue,
    logged_at: Instant,
}

impl Opener {
    /// The results will be sent to `inbox`.
    pub(crate) fn new(inbox: WeakSender<Request>) -> Opener {
        Opener { inbox, queue: Queue::default(), waking: Queue::default(), logged_at: Instant::now() }
    }

    /// Begins to open as many shards as it may. Requests are waiting for the collections in `urgent`.
    pub(crate) fn advance(&mut self, topology: &Arc<Topology>, urgent: &BTreeSet<String>) {
        let (table, state) = (topology.shards.table(), topology.meta.state());
        table.opening.iter().for_each(|id| self.queue.add(*id, || topology.points.shard(*id).table_bytes()));
        let urgent = urgent.iter().filter_map(|name| state.collection(name)).flat_map(|one| one.all_shards());
        urgent.for_each(|id| self.queue.hurry(id));
        table.waking.iter().for_each(|id| self.waking.add(*id, || state.origin(*id).map_or(0, |image| image.size)));
        let _runtime = topology.runtime.enter();
        while let Some(id) = self.queue.take(OPEN_AT_ONCE_MAX).or_else(|| self.waking.take(WAKING_AT_ONCE_MAX)) {
            let (topology, inbox, collection) =
                (Arc::clone(topology), self.inbox.clone(), state.collection_of(id).cloned());
            task::spawn_blocking(move || {
                let opened = collection.map(|collection| {
                    let result = topology.runtime.block_on(topology.start(id, &collection, &Ok(())));
                    Box::new(Opened { collection, result })
                });
                // A shutdown must not leave the databases open.
                drop(topology);
                // Sending fails only after a shutdown.
                let _ = inbox.upgrade().map(|inbox| inbox.blocking_send(Request::Opened(id, opened)));
            });
        }
    }

    /// Publishes shards that were opened. The result is `None` if the collection had been deleted. It returns whether the shards have to be
    /// reconciled, because the `meta` state may have changed for them.
    pub(crate) fn finish(&mut self, topology: &Topology, results: Vec<(ShardId, Option<Box<Opened>>)>) -> bool {
        if results.is_empty() {
            return false;
        }
        let (mut table, state) = (ShardTable::clone(&topology.shards.table()), topology.meta.state());
        let (mut has_changed, was_opening) = (false, !table.opening.is_empty());
        for (id, opened) in results {
            self.queue.under_way.remove(&id);
            table.opening.remove(&id);
            self.waking.under_way.remove(&id);
            table.waking.remove(&id);
            let is_current =
                |opened: &Opened| state.collection_of(id).is_some_and(|now| Arc::ptr_eq(now, &opened.collection));
            has_changed |= !opened.as_deref().is_some_and(is_current);
            if let Some(opened) = opened {
                topology.note_start(&mut table, id, &opened.collection, opened.result);
            }
        }
        let (open, left) = (table.running.len(), table.opening.len());
        if left > 0 && self.logged_at.elapsed() >= LOG_INTERVAL {
            self.logged_at = Instant::now();
            tracing::info!(open, left, "opening the shards of this node");
        }
        topology.shards.publish(table);
        topology.background.wake();
        has_changed || (was_opening && left == 0)
    }
}

impl ControlPlane {
    /// Waits until no stored shard is being opened.
    pub async fn wait_until_open(&self) {
        self.shards.wait_for(|table| table.opening.is_empty()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_shards_come_first_and_an_urgent_one_does_not_wait_for_a_turn() {
        let mut queue = Queue::default();
        (1..=8).for_each(|id| queue.add(ShardId(id), || 100 - id));
        let take_all =
            |queue: &mut Queue| std::iter::from_fn(|| queue.take(OPEN_AT_ONCE_MAX)).map(|id| id.0).collect::<Vec<_>>();
        assert_eq!(take_all(&mut queue), [8, 7, 6, 5]);
        (1..=8).for_each(|id| queue.add(ShardId(id), || 0));
        [2, 8].into_iter().for_each(|id| queue.hurry(ShardId(id)));
        assert_eq!(take_all(&mut queue), [2]);
        queue.under_way.retain(|id| id.0 < 7);
        assert_eq!(take_all(&mut queue), [4]);
    }
}
