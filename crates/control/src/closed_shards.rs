//! Small shards that nobody uses are closed: they have no Raft group, no indexes in memory, and nothing looks at them. The next call
//! opens them again, which takes a few milliseconds. So a node can have thousands of little collections.
//!
//! Invariants:
//! - A node of a cluster closes nothing: the other members of a group count on its answers. Nor does one with an archive, which gets
//!   the logs from their groups.
//! - A shard is closed only while no call has it, so no call ever fails for that.
//! - What is told of a closed shard is stored with the end of its log. So the next start leaves it closed, unless its log has more by
//!   then, as after a crash.
//! - A shard whose collection's settings have changed is opened, whenever that is noticed: there may be vectors to index.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use quiver_cluster::Collection;
use quiver_core::memory;
use quiver_model::{CollectionConfig, ShardId};
use quiver_raft::StateMachine;
use quiver_runtime::task;
use quiver_shard::{Shard, ShardSummary};
use quiver_storage::{LogDb, PointDb, StorageError};
use serde::{Deserialize, Serialize};

use crate::shards::{RunningShard, ShardTable};
use crate::topology::Topology;
use crate::{ControlPlane, Error, disk_space};

/// How often the shards are closed that were not used since the last time.
const CHECK_INTERVAL: Duration = Duration::from_secs(15);
/// Larger shards stay open. Opening one reads its points and links their vectors once more.
const POINTS_MAX: u64 = 1_000;
const VECTOR_BYTES_MAX: u64 = 8 << 20;
/// Shards that are closed at once. Calls that open others wait meanwhile.
const CLOSED_AT_ONCE_MAX: usize = 64;

/// Closed shards whose state is not flushed. After a crash the next start has to open them.
const UNFLUSHED_MAX: usize = 1_000;

/// The memory of so many shards is given back to the system at once. That of fewer is used again soon.
const TRIMMED_MIN: usize = 50;

/// Names the entries of `kvdb` with [`Stored`], together with the shard's id.
const ENTRY_PREFIX: &str = "closed shard ";
const FORMAT: u8 = 1;

/// What is stored of a closed shard.
#[derive(Serialize, Deserialize)]
struct Stored {
    /// One past the last entry of its log, all of which are in the stored state.
    log_end: u64,
    summary: ShardSummary,
    /// [`checksum`] of the settings that it was last configured for.
    settings: u32,
}

impl Stored {
    fn encode(&self) -> Vec<u8> {
        // Writing to a growing vector cannot fail, and the types have no unserialisable state.
        postcard::serialize_with_flavor(self, vec![FORMAT]).unwrap_or_default()
    }

    /// `None`: another version has written it, and the shard has to be opened.
    fn decode(bytes: &[u8]) -> Option<Stored> {
        bytes
            .split_first()
            .filter(|(format, _)| **format == FORMAT)
            .and_then(|(_, rest)| postcard::from_bytes(rest).ok())
    }
}

struct Closed {
    summary: Arc<ShardSummary>,
    settings: u32,
}

impl From<Stored> for Closed {
    fn from(stored: Stored) -> Closed {
        Closed { summary: Arc::new(stored.summary), settings: stored.settings }
    }
}

/// The closed shards, with what is told of them.
#[derive(Default)]
pub struct ClosedShards(Mutex<BTreeMap<ShardId, Closed>>);

impl ClosedShards {
    /// Those that were closed when the process ended.
    pub(crate) fn read(points: &PointDb, logs: &LogDb) -> Result<ClosedShards, StorageError> {
        let mut closed = BTreeMap::new();
        for (id, bytes) in points.node_entries(ENTRY_PREFIX)? {
            let (Ok(id), Some(stored)) = (id.parse().map(ShardId), Stored::decode(&bytes)) else { continue };
            if stored.log_end == logs.bounds(id).indexes.end {
                closed.insert(id, Closed::from(stored));
            }
        }
        Ok(ClosedShards(Mutex::new(closed)))
    }

    pub fn get(&self, id: ShardId) -> Option<Arc<ShardSummary>> {
        self.0.lock().get(&id).map(|closed| Arc::clone(&closed.summary))
    }

    pub fn contains(&self, id: ShardId) -> bool {
        self.0.lock().contains_key(&id)
    }

    /// Whether it is closed, and may stay so: nothing has changed for it.
    pub(crate) fn is_settled(&self, id: ShardId, collection: &Collection) -> bool {
        let settings = self.0.lock().get(&id).map(|closed| closed.settings);
        collection.resharding.is_none() && settings.is_some_and(|settings| settings == checksum(&collection.config))
    }

    /// All of them, by id.
    pub fn all(&self) -> BTreeMap<ShardId, Arc<ShardSummary>> {
        self.0.lock().iter().map(|(id, closed)| (*id, Arc::clone(&closed.summary))).collect()
    }

    pub fn len(&self) -> usize {
        self.0.lock().len()
    }

    fn insert(&self, id: ShardId, stored: Stored) {
        self.0.lock().insert(id, Closed::from(stored));
    }

    pub(crate) fn remove(&self, id: ShardId) {
        self.0.lock().remove(&id);
    }
}

/// Tells whether settings have changed.
fn checksum(config: &CollectionConfig) -> u32 {
    // Writing to a vector cannot fail, and all keys are texts.
    crc32fast::hash(&serde_json::to_vec(config).unwrap_or_default())
}

fn entry(id: ShardId) -> String {
    format!("{ENTRY_PREFIX}{id}")
}

/// Forgets what is stored of a shard that is being deleted.
pub(crate) fn forget(points: &PointDb, id: ShardId) -> Result<(), StorageError> {
    points.remove_node_entry(&entry(id))
}

fn is_small(shard: &Shard) -> bool {
    let bytes = || shard.vector_memory().values().map(|memory| memory.vectors.memory_bytes).sum::<u64>();
    shard.point_count() <= POINTS_MAX && bytes() <= VECTOR_BYTES_MAX
}

impl ControlPlane {
    /// Starts the task that closes small shards while nobody uses them.
    pub(crate) fn spawn_closing(&self) {
        let (shards, topology) = (Arc::clone(&self.shards), self.topology.clone());
        let (meta, points) = (Arc::clone(&self.meta), self.points.clone());
        self.membership.spawn(async move {
            let mut unflushed = 0;
            loop {
                tokio::time::sleep(CHECK_INTERVAL).await;
                let table = shards.table();
                let unused: Vec<ShardId> = table.running.values().filter(|one| one.is_unused()).map(|one| one.id).collect();
                drop(table);
                let before = unflushed;
                for some in unused.chunks(CLOSED_AT_ONCE_MAX) {
                    let Ok(count) = topology.close(some.to_vec()).await else { return };
                    unflushed += count;
                }
                if unflushed >= before + TRIMMED_MIN {
                    let _ = task::spawn_blocking(memory::trim).await;
                }
                if unflushed >= UNFLUSHED_MAX {
                    unflushed = 0;
                    let (meta, points) = (Arc::clone(&meta), points.clone());
                    let flushed = task::spawn_blocking(move || meta.flush().and_then(|()| points.flush())).await;
                    if let Ok(Err(error)) = flushed {
                        tracing::warn!(%error, "cannot flush the closed shards: after a crash the next start opens them");
                    }
                }
            }
        });
    }

    /// Closes all small shards that no call has. Returns their number.
    #[cfg(any(test, feature = "testing"))]
    #[allow(clippy::unwrap_used)]
    pub async fn close_all(&self) -> usize {
        let ids = self.shards.table().running.keys().copied().collect();
        self.topology.close(ids).await.unwrap()
    }

    /// Opens the closed shards of a collection, and waits for those that are opening.
    pub async fn open_closed(&self, collection: &Collection) -> Result<(), Error> {
        self.topology.open(collection.name.clone()).await?;
        self.shards.wait_for(|table| collection.all_shards().all(|id| !table.opening.contains(&id))).await;
        Ok(())
    }

    /// The shard's replica on this node, which is opened if it is closed. `None`: there is none, or it cannot be opened.
    pub async fn opened(&self, id: ShardId) -> Option<Arc<RunningShard>> {
        if self.shards.is_unopened(id) {
            let state = self.meta.state();
            self.open_closed(state.collection_of(id)?).await.ok()?;
        }
        let table = self.shards.table();
        let running = table.running.get(&id)?;
        running.note_use();
        Some(Arc::clone(running))
    }
}

impl Topology {
    /// Whether a shard may be closed, but for the calls that may have it.
    fn can_close(&self, running: &RunningShard) -> bool {
        let (shard, group) = (running.shard(), &running.group);
        self.is_standalone
            && group.is_alone()
            && !group.is_stopped()
            && !group.is_archived()
            && !running.may_have_index_work()
            && shard.fenced().is_none()
            && shard.lost_points().is_empty()
            // Nobody would delete its expired points.
            && !(shard.has_expiry() && shard.point_count() > 0)
            && is_small(&shard)
            && !disk_space::is_being_freed(running)
    }

    /// What is to be stored of a shard. `None`: its log has entries that are not applied yet.
    fn stored(&self, running: &RunningShard) -> Option<Stored> {
        let (summary, log_end) = (running.shard().summary(), self.logs.bounds(running.id).indexes.end);
        let settings = checksum(&running.known_collection().config);
        (running.group.committed_end() == log_end).then_some(Stored { log_end, summary, settings })
    }

    /// Closes those of these shards that nobody uses. Returns their number.
    pub(crate) fn close(&self, ids: &[ShardId]) -> usize {
        let state = self.meta.state();
        let resharded: BTreeSet<ShardId> = state.resharded().flat_map(|one| one.all_shards()).collect();
        let (before, mut taken) = (self.shards.table(), Vec::new());
        for id in ids.iter().filter(|id| !resharded.contains(id)) {
            let Some(running) = before.running.get(id).filter(|running| self.can_close(running)) else { continue };
            if let Some(stored) = self.stored(running) {
                self.shards.closed.insert(*id, stored);
                taken.push(Arc::clone(running));
            }
        }
        let mut table = ShardTable::clone(&before);
        taken.iter().for_each(|running| _ = table.running.remove(&running.id));
        drop(before);
        // New calls wait for this thread from here on.
        self.shards.publish(table);
        let (mut closing, mut kept) = (Vec::new(), Vec::new());
        for running in taken {
            // Otherwise a call has it.
            let is_unused = Arc::strong_count(&running) == 1;
            match self.stored(&running).filter(|_| is_unused) {
                Some(stored) if self.points.put_node_entry(&entry(running.id), &stored.encode()).is_ok() => {
                    self.shards.closed.insert(running.id, stored);
                    closing.push(running);
                }
                _ => kept.push(running),
            }
        }
        if !kept.is_empty() {
            let (ids, mut table) =
                (kept.iter().map(|one| one.id).collect::<Vec<_>>(), ShardTable::clone(&self.shards.table()));
            table.running.extend(kept.into_iter().map(|running| (running.id, running)));
            self.shards.publish(table);
            ids.into_iter().for_each(|id| self.shards.closed.remove(id));
        }
        self.runtime.block_on(join_all(closing.iter().map(|running| self.node.stop_group(running.id))));
        closing.len()
    }

    /// Opens the closed shards of these collections.
    pub(crate) fn open(&self, collections: &BTreeSet<String>) {
        let state = self.meta.state();
        let found = collections.iter().filter_map(|name| state.collection(name));
        let shards = found.flat_map(|one| one.all_shards().map(move |id| (id, one)));
        self.start_all(shards.filter(|(id, _)| self.shards.closed.contains(*id)).collect());
    }

    /// Stores what is told of the small shards that are open, so that the next start need not open them.
    pub(crate) fn note_small(&self) -> Result<(), StorageError> {
        for running in self.shards.table().running.values().filter(|running| self.can_close(running)) {
            if let Some(stored) = self.stored(running) {
                self.points.put_node_entry(&entry(running.id), &stored.encode())?;
            }
        }
        Ok(())
    }
}
