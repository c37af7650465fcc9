//! Frees the disk space of purged entries, and erases the logs of removed shards from the files.

use quiver_model::ShardId;
use quiver_model::stop::Stop;

use super::{LOG, LogDb};
use crate::compaction::{KeyRange, Rewrite};
use crate::{StorageError, blob_files, erasure, keys, zeros};

/// What the files have for an entry beside its bytes, at most.
const ENTRY_OVERHEAD_BYTES: u64 = 80;
/// Less garbage is not worth a compaction.
const GARBAGE_BYTES_MIN: u64 = 256 << 10;

impl LogDb {
    /// Asks [`LogDb::erase_removed`] to also erase the purged entries of these shards.
    pub fn request_erasure(&self, shards: &[ShardId]) -> Result<(), StorageError> {
        shards.iter().try_for_each(|shard| self.put_node_entry(&erasure::new_note(&self.rocks, *shard), &[]))
    }

    /// Erases the logs of removed shards from the files, if there are any. Blocks for as long as that takes, or until `stop` is raised.
    /// After an error the next call goes on.
    pub fn erase_removed(&self, stop: &Stop) -> Result<(), StorageError> {
        let notes = self.node_entries(erasure::PREFIX)?;
        if notes.is_empty() {
            return Ok(());
        }
        self.rocks.check_may_compact(stop)?;
        // Deletes the write-ahead logs, too.
        self.flush()?;
        let shards = notes.iter().filter_map(|note| erasure::shard_of(note));
        let ranges: Vec<KeyRange> =
            shards.map(|shard| (keys::log_entry(shard, 0), keys::log_entry(shard, u64::MAX))).collect();
        self.rocks.compact(LOG, &ranges, Rewrite::All, stop)?;
        self.remove_node_entries(notes)
    }

    /// Frees the disk space of purged entries, if they take half as much as the others. Blocks as [`LogDb::erase_removed`] does.
    pub fn reclaim(&self, stop: &Stop) -> Result<(), StorageError> {
        self.rocks.delete_obsolete_files()?;
        if self.has_much_garbage()? {
            self.rocks.check_may_compact(stop)?;
            self.flush()?;
        }
        // The flush suffices for what was only in the write-ahead log.
        if self.has_much_garbage()? {
            self.rocks.compact(LOG, self.rocks.tables(LOG)?.key_range().as_slice(), Rewrite::All, stop)?;
        }
        Ok(())
    }

    fn has_much_garbage(&self) -> Result<bool, StorageError> {
        let entry_count: u64 = self.logs.lock().values().map(|log| log.indexes.end - log.indexes.start).sum();
        let live_bytes = self.entry_bytes() + entry_count * ENTRY_OVERHEAD_BYTES;
        let write_ahead_logs = zeros::write_ahead_logs(self.rocks.folder());
        let fresh_bytes: u64 = write_ahead_logs.iter().filter_map(|log| log.metadata().ok()).map(|log| log.len()).sum();
        let flushed_bytes = self.rocks.tables(LOG)?.bytes() + blob_files::total_bytes(&self.rocks, LOG)?;
        let garbage_bytes = (flushed_bytes + fresh_bytes).saturating_sub(live_bytes);
        Ok(garbage_bytes >= GARBAGE_BYTES_MIN.max(live_bytes / 2))
    }
}
