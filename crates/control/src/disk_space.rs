//! Gives disk space back: decides when the logs of resting shards are purged, and when the databases free what was deleted and erase
//! removed shards. How much is worth the work is up to `storage`; index files follow their shard's memory (`reclaim`) and its next
//! checkpoint (`background`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quiver_core::index::Stop;
use quiver_model::ShardId;
use quiver_storage::{LogDb, PointDb, StorageError};

use crate::shards::{RunningShard, Shards};

/// What has not been written to from one tick to the next is at rest.
pub(crate) const TICK: Duration = Duration::from_secs(5);
/// How often space is freed while writes go on. After an error it is also tried again this late.
const BUSY_INTERVAL: Duration = Duration::from_secs(60);
/// At rest a shard's log may have so many bytes, or one for so many bytes of its points if that is more.
const LOG_BYTES_MIN: u64 = 256 << 10;
const POINT_BYTES_PER_LOG_BYTE: u64 = 8;

/// What the thread that looks after this has seen.
pub(crate) struct DiskSpace {
    points: PointDb,
    logs: Arc<LogDb>,
    /// For shards with more than [`LOG_BYTES_MIN`]: the end of the log at the last tick, and how long it may be, once that is known.
    long_logs: BTreeMap<ShardId, (u64, Option<u64>)>,
    /// Of `kvdb`, after the last tick.
    write_count: u64,
    reclaimed_at: Instant,
}

impl DiskSpace {
    pub(crate) fn new(points: PointDb, logs: Arc<LogDb>) -> DiskSpace {
        DiskSpace { points, logs, long_logs: BTreeMap::new(), write_count: 0, reclaimed_at: Instant::now() }
    }

    /// Does what is due, which may take minutes. Returns how long to wait before the next call.
    pub(crate) fn tick(&mut self, shards: &Shards, stop: &Stop) -> Duration {
        let is_at_rest = self.points.write_count() == self.write_count;
        self.shorten_logs(shards);
        let outcome = self.reclaim(is_at_rest, stop);
        self.write_count = self.points.write_count();
        match outcome {
            // Damage has been reported where it was found.
            Err(error) if !stop.is_raised() && !error.is_damage() => {
                tracing::warn!(%error, "cannot free the disk space of deleted data yet; retrying later");
                BUSY_INTERVAL
            }
            _ => TICK,
        }
    }

    /// Takes every step, also after an error: one may make the room that another lacks.
    fn reclaim(&mut self, is_at_rest: bool, stop: &Stop) -> Result<(), StorageError> {
        let erased = self.logs.erase_removed(stop).and(self.points.erase_removed(stop));
        let erased = erased.and(self.points.erase_deleted(stop));
        if !is_at_rest && self.reclaimed_at.elapsed() < BUSY_INTERVAL {
            return erased;
        }
        let reclaimed = self.logs.reclaim(stop).and(self.points.reclaim(is_at_rest, stop));
        self.reclaimed_at = Instant::now();
        erased.and(reclaimed)
    }

    fn shorten_logs(&mut self, shards: &Shards) {
        let before = std::mem::take(&mut self.long_logs);
        for (id, running) in &shards.table().running {
            let log = self.logs.bounds(*id);
            if log.bytes <= LOG_BYTES_MIN {
                continue;
            }
            let resting = before.get(id).filter(|(end, _)| *end == log.indexes.end);
            let bytes_max = resting.map(|(_, known)| known.unwrap_or_else(|| log_bytes_max(running)));
            if let Some(bytes_max) = bytes_max.filter(|bytes_max| log.bytes > *bytes_max) {
                running.group.shorten_log(bytes_max / 2);
            }
            self.long_logs.insert(*id, (log.indexes.end, bytes_max));
        }
    }
}

/// How long a shard's log may be at rest. It serves replicas that are behind, which are better off with a snapshot than with a log
/// that is nearly as large.
fn log_bytes_max(running: &RunningShard) -> u64 {
    // Reads and writes report errors of the store.
    let point_bytes = running.shard().estimated_bytes().unwrap_or(u64::MAX);
    LOG_BYTES_MIN.max(point_bytes / POINT_BYTES_PER_LOG_BYTE)
}

/// Whether disk space of this shard is about to be freed, for which it has to stay open.
pub(crate) fn is_being_freed(running: &RunningShard) -> bool {
    let (shard, log_bytes) = (running.shard(), running.group.status().log_bytes);
    (log_bytes > LOG_BYTES_MIN && log_bytes > log_bytes_max(running))
        || shard.has_many_free_slots()
        || shard.has_oversized_checkpoint()
}
