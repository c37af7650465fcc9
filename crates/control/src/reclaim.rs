//! Gives memory back to the system: that of deleted points and evicted vectors, of the databases' tables of fresh writes once writes have ended, and
//! what the allocator keeps for later.

use std::collections::BTreeMap;
use std::sync::Arc;

use quiver_core::memory;
use quiver_model::ShardId;
use quiver_storage::{LogDb, PointDb, StorageError};

use crate::shards::ShardTable;

/// Slots that are free for so many ticks are not about to be used again; and after so many without a change, writes have ended.
const QUIET_TICKS: u32 = 5;
/// The allocator is asked when writes have ended, and else once in so many ticks: it blocks allocations for some milliseconds. Also at
/// rest, as checkpoints and the databases' compactions free memory long after the last write.
const TRIM_TICKS: u32 = 30;
/// Smaller memtables are not worth the files of a flush.
const FLUSHED_BYTES_MIN: u64 = 4 << 20;

/// What the thread that looks after this has seen.
pub(crate) struct Reclaim {
    points: PointDb,
    logs: Arc<LogDb>,
    /// For how many ticks shards have had many free slots.
    free_ticks: BTreeMap<ShardId, u32>,
    /// Changes with every change of points, all index work, and the numbers of all shards and of those above.
    activity: (u64, usize, usize),
    /// Since the last activity.
    quiet_ticks: u32,
    /// Since the allocator was last asked.
    untrimmed_ticks: u32,
}

impl Reclaim {
    pub(crate) fn new(points: PointDb, logs: Arc<LogDb>) -> Reclaim {
        Reclaim { points, logs, free_ticks: BTreeMap::new(), activity: (0, 0, 0), quiet_ticks: 0, untrimmed_ticks: 0 }
    }

    /// To be called once per second. Returns whether there is index work.
    pub(crate) fn tick(&mut self, table: &ShardTable) -> bool {
        let mut has_work = self.compact_shards(table);
        for running in table.running.values().filter(|running| running.shard().follow_memory()) {
            running.signal_index_work();
            has_work = true;
        }
        let generations = table.running.values().map(|shard| shard.work_generation());
        let activity = (generations.fold(0, u64::wrapping_add), table.running.len(), self.free_ticks.len());
        let is_active = std::mem::replace(&mut self.activity, activity) != activity;
        self.quiet_ticks = if is_active { 0 } else { self.quiet_ticks.saturating_add(1) };
        let have_writes_ended = self.quiet_ticks == QUIET_TICKS;
        if have_writes_ended && let Err(error) = self.flush() {
            tracing::debug!(%error, "the memtables stay in memory");
        }
        self.untrimmed_ticks += 1;
        if have_writes_ended || self.untrimmed_ticks >= TRIM_TICKS {
            table.running.values().for_each(|running| running.shard().compact_fields());
            memory::trim();
            self.untrimmed_ticks = 0;
        }
        has_work
    }

    fn compact_shards(&mut self, table: &ShardTable) -> bool {
        let (before, mut has_work) = (std::mem::take(&mut self.free_ticks), false);
        for (id, running) in table.running.iter().filter(|(_, running)| running.shard().has_many_free_slots()) {
            let ticks = before.get(id).map_or(0, |ticks| ticks.saturating_add(1));
            self.free_ticks.insert(*id, ticks);
            let shard = running.shard();
            // Also if slots were only released: then the checkpoint is larger than it need be.
            if ticks >= QUIET_TICKS && (shard.compact() || !shard.has_many_free_slots()) {
                running.signal_index_work();
                has_work = true;
            }
        }
        has_work
    }

    /// Flushes the points, unless the disk is nearly full.
    pub(crate) fn flush_points(&self) -> Result<(), StorageError> {
        self.points.check_free_space().and_then(|()| self.points.flush())
    }

    fn flush(&self) -> Result<(), StorageError> {
        if self.points.memory().memtable_bytes >= FLUSHED_BYTES_MIN {
            self.flush_points()?;
        }
        if self.logs.memory().memtable_bytes >= FLUSHED_BYTES_MIN {
            self.logs.check_free_space().and_then(|()| self.logs.flush())?;
        }
        Ok(())
    }
}
