//! `raftdb`: the logs, votes and purge marks of every Raft group of this node.
//!
//! Invariants:
//! - Appended entries are readable immediately, and durable after the next [`LogDb::sync`]; one sync covers all shards.
//! - The indexes of a shard's log are consecutive and start right after its purge mark. They and the checksums are
//!   verified when the database is opened and on every read.
//! - After a failed sync nothing more is accepted until the database is reopened: the kernel may have dropped the pages
//!   it could not write, so a later successful sync proves nothing.
//! - A damaged database is not opened, nor one that ends before the last synced write ([`SyncedMark`]), as a lost vote
//!   or entry must not go unnoticed. Only later writes, which were never acknowledged, may be incomplete; they are
//!   dropped. After a power cut, the recorded position may be older than the last sync, by as long as the system delays
//!   its writes; losses after it are not detected.
//!
//! What it deliberately does not do: know what an entry, a vote or a log id is, or run the thread that syncs.

mod reclaim;

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock};
use quiver_model::ShardId;
use rocksdb::{Cache, DBCompressionType, DBRecoveryMode, WriteBatch};

use crate::error::{Faults, StorageError};
use crate::rocks::{DB_FOLDER, DbMemory, DbSettings, Rocks, Schema, common_options, family_options, from_io};
use crate::synced::{Durable, SyncedMark};
use crate::values::{self, DecodeError};
use crate::{blob_files, erasure, keys, log_file, zeros};

const LOG: &str = "log";
const META: &str = "meta";

const RECORD_VOTE: u8 = 1;
const RECORD_PURGED: u8 = 2;

const ADVICE: &str = "Acknowledged writes may be missing, so the node must not continue with it. In a cluster, \
                      restart the node, and it recovers from the other nodes. A single node needs an empty data \
                      directory, and a backup or snapshot to restore";

/// Size of the write-ahead logs at which the oldest memtable is flushed to free them.
const WAL_BYTES_MAX: u64 = 128 << 20;

/// One log entry's index and opaque bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogRecord {
    /// The log index.
    pub index: u64,
    /// As they were appended.
    pub bytes: Vec<u8>,
}

/// Which entries of a shard are in its log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogBounds {
    /// From the first entry to after the last. Without entries: empty, right after the purge mark.
    pub indexes: Range<u64>,
    /// Total length of the entries, as they were appended.
    pub bytes: u64,
}

/// All Raft logs of a node.
pub struct LogDb {
    rocks: Rocks,
    synced: SyncedMark,
    /// Kept in memory so that no read has to skip the tombstones of purged entries. Never locked during a call into
    /// RocksDB.
    logs: Mutex<BTreeMap<ShardId, LogBounds>>,
    /// Write-locked while entries are removed from the end of a log, read-locked while a read begins. Otherwise the read could
    /// have the bounds of before and the entries of after, which looks like damage.
    truncating: RwLock<()>,
    failure: OnceLock<String>,
    sync_count: AtomicU64,
    #[cfg(any(test, feature = "testing"))]
    fails_next_sync: std::sync::atomic::AtomicBool,
    /// The files of the write-ahead log at the last sync, and their lengths.
    #[cfg(any(test, feature = "testing"))]
    synced_files: Mutex<BTreeMap<std::path::PathBuf, u64>>,
}

impl Drop for LogDb {
    fn drop(&mut self) {
        self.rocks.db.cancel_all_background_work(true);
        self.synced.refresh();
    }
}

impl LogDb {
    /// Opens the database in `folder`, creating it if there is none, and verifies every entry.
    pub fn open(folder: &Path, settings: &DbSettings) -> Result<LogDb, StorageError> {
        let db_folder = folder.join(DB_FOLDER);
        let open = || {
            let durable = Durable::read(folder, ADVICE)?;
            if let Some(path) = zeros::unfinished_log(&db_folder).map_err(|error| from_io(&db_folder, &error))? {
                let what = "it ends in zeros, but is not the newest log file".to_owned();
                return Err(StorageError::Damaged { path, what, advice: ADVICE });
            }
            Ok((Rocks::open(folder, settings, schema(settings))?, durable))
        };
        let found = blob_files::list(&db_folder);
        let (rocks, durable) = zeros::open_without_zeros(&db_folder, &open)?;
        blob_files::remove_unfinished(&rocks, &[LOG], found)?;
        let logs = Mutex::new(verify_logs(&rocks, &mut |_| true)?);
        let synced = SyncedMark::open(folder, &rocks, durable)?;
        let logs = LogDb {
            rocks,
            synced,
            logs,
            truncating: RwLock::default(),
            failure: OnceLock::new(),
            sync_count: AtomicU64::new(0),
            #[cfg(any(test, feature = "testing"))]
            fails_next_sync: std::sync::atomic::AtomicBool::new(false),
            #[cfg(any(test, feature = "testing"))]
            synced_files: Mutex::default(),
        };
        #[cfg(any(test, feature = "testing"))]
        logs.note_synced();
        Ok(logs)
    }

    /// The shards that have a log, a vote or a purge mark here, ascending.
    pub fn shards(&self) -> Vec<ShardId> {
        self.logs.lock().keys().copied().collect()
    }

    /// Whether there is a log or a vote of this shard.
    pub fn contains(&self, shard: ShardId) -> bool {
        self.logs.lock().contains_key(&shard)
    }

    /// Which entries of `shard` are present.
    pub fn bounds(&self, shard: ShardId) -> LogBounds {
        self.logs.lock().get(&shard).cloned().unwrap_or_default()
    }

    /// Total length of all shards' entries, as they were appended.
    pub fn entry_bytes(&self) -> u64 {
        self.logs.lock().values().map(|bounds| bounds.bytes).sum()
    }

    /// Appends entries, whose indexes must follow the last one. Readable on return, durable after a sync.
    pub fn append(&self, shard: ShardId, records: &[LogRecord]) -> Result<(), StorageError> {
        self.append_vectored(shard, records.iter().map(|record| (record.index, [record.bytes.as_slice()])))
    }

    /// Like [`LogDb::append`], but takes each entry as its index and the parts of its bytes. The caller can then put a header
    /// before a large command without copying the command.
    pub fn append_vectored<'a, const PARTS: usize>(
        &self,
        shard: ShardId,
        entries: impl Iterator<Item = (u64, [&'a [u8]; PARTS])>,
    ) -> Result<(), StorageError> {
        let mut entries = entries.peekable();
        let Some(&(first, _)) = entries.peek() else { return Ok(()) };
        self.check_usable()?;
        let mut bounds = self.bounds(shard);
        if bounds.indexes.is_empty() && bounds.indexes.start == 0 {
            // Without a purge mark, a log may start at any index: openraft starts at 0.
            bounds.indexes = first..first;
        }
        let mut batch = WriteBatch::default();
        for (index, parts) in entries {
            assert_eq!(index, bounds.indexes.end, "the log of shard {shard} must not have a gap");
            let value = values::encode_checksummed_vectored(index, &parts);
            bounds.indexes.end += 1;
            bounds.bytes += values::checksummed_len(&value);
            batch.put_cf(self.rocks.family(LOG), keys::log_entry(shard, index), value);
        }
        self.write(batch)?;
        self.logs.lock().insert(shard, bounds);
        Ok(())
    }

    /// The existing entries of `indexes`, in order. Stops once `bytes_max` is reached, but not before the first entry. None if
    /// the first one is purged meanwhile.
    pub fn read(&self, shard: ShardId, indexes: Range<u64>, bytes_max: u64) -> Result<Vec<LogRecord>, StorageError> {
        let beginning = self.truncating.read();
        let present = self.bounds(shard).indexes;
        let (start, end) = (indexes.start.max(present.start), indexes.end.min(present.end));
        let mut records = Vec::new();
        if start >= end {
            return Ok(records);
        }
        let mut raw = self.rocks.range(LOG, keys::log_entry(shard, start), keys::log_entry(shard, end));
        // Later changes are not seen.
        drop(beginning);
        let mut bytes_left = bytes_max;
        for index in start..end {
            let found = raw.item().filter(|(key, _)| keys::log_entry_from_key(key) == Some((shard, index)));
            let Some((key, stored)) = found else {
                raw.status().map_err(|error| self.rocks.error(&error))?;
                return match self.is_purged(shard, index)? {
                    true => Ok(Vec::new()),
                    false => Err(missing_entry(&self.rocks, shard, index)),
                };
            };
            let bytes = values::decode_checksummed(index, stored)
                .map_err(|invalid| self.rocks.decode_error(LOG, key, invalid))?;
            records.push(LogRecord { index, bytes: bytes.to_vec() });
            bytes_left = bytes_left.saturating_sub(bytes.len() as u64);
            if bytes_left == 0 {
                break;
            }
            raw.next();
        }
        Ok(records)
    }

    /// Removes the entries from `index` on, which conflict with the leader's.
    pub fn truncate_from(&self, shard: ShardId, index: u64) -> Result<(), StorageError> {
        self.check_usable()?;
        let mut bounds = self.bounds(shard);
        let cut = index.max(bounds.indexes.start)..bounds.indexes.end;
        if cut.is_empty() {
            return Ok(());
        }
        let removed_bytes = self.bytes_of(shard, cut.clone())?;
        let mut batch = WriteBatch::default();
        for index in cut.clone() {
            batch.delete_cf(self.rocks.family(LOG), keys::log_entry(shard, index));
        }
        let _truncating = self.truncating.write();
        self.write(batch)?;
        bounds.indexes.end = cut.start;
        bounds.bytes = bounds.bytes.saturating_sub(removed_bytes);
        self.logs.lock().insert(shard, bounds);
        Ok(())
    }

    /// Removes the entries up to and including `upto` and stores `mark` (the log id of `upto`), atomically.
    pub fn purge(&self, shard: ShardId, upto: u64, mark: &[u8]) -> Result<(), StorageError> {
        self.check_usable()?;
        let mut bounds = self.bounds(shard);
        let first = upto + 1;
        let cut = bounds.indexes.start..first.min(bounds.indexes.end);
        let removed_bytes = self.bytes_of(shard, cut.clone())?;
        let mut batch = WriteBatch::default();
        // Not a range deletion: range tombstones slow down every read of the log until they are compacted away.
        for index in cut {
            batch.delete_cf(self.rocks.family(LOG), keys::log_entry(shard, index));
        }
        self.put_purge_mark(&mut batch, shard, upto, mark);
        self.write(batch)?;
        bounds.indexes = first.max(bounds.indexes.start)..first.max(bounds.indexes.end);
        bounds.bytes = bounds.bytes.saturating_sub(removed_bytes);
        self.logs.lock().insert(shard, bounds);
        Ok(())
    }

    /// Creates a log that is purged up to `upto`, together with its vote. It is durable after a sync.
    pub fn begin_after(&self, shard: ShardId, upto: u64, mark: &[u8], vote: &[u8]) -> Result<(), StorageError> {
        assert!(!self.contains(shard), "shard {shard} has a log already");
        self.check_usable()?;
        let mut batch = WriteBatch::default();
        self.put_purge_mark(&mut batch, shard, upto, mark);
        batch.put_cf(
            self.rocks.family(META),
            keys::log_record(shard, RECORD_VOTE),
            values::encode_checksummed(0, vote),
        );
        self.write(batch)?;
        self.logs.lock().insert(shard, LogBounds { indexes: upto + 1..upto + 1, bytes: 0 });
        Ok(())
    }

    fn put_purge_mark(&self, batch: &mut WriteBatch, shard: ShardId, upto: u64, mark: &[u8]) {
        let (key, record) = (keys::log_record(shard, RECORD_PURGED), [&upto.to_le_bytes(), mark].concat());
        batch.put_cf(self.rocks.family(META), key, values::encode_checksummed(0, &record));
    }

    /// Whether the entry was purged, according to the mark that was written with the deletions.
    fn is_purged(&self, shard: ShardId, index: u64) -> Result<bool, StorageError> {
        let record = self.meta(&keys::log_record(shard, RECORD_PURGED))?;
        let upto = record.as_deref().and_then(<[u8]>::first_chunk).map(|upto| u64::from_le_bytes(*upto));
        Ok(upto.is_some_and(|upto| index <= upto))
    }

    /// The mark of the last purge.
    pub fn purge_mark(&self, shard: ShardId) -> Result<Option<Vec<u8>>, StorageError> {
        let record = self.meta(&keys::log_record(shard, RECORD_PURGED))?;
        Ok(record.map(|mut record| record.split_off(PURGED_INDEX_LEN.min(record.len()))))
    }

    /// Replaces the vote. Durable after a sync.
    pub fn put_vote(&self, shard: ShardId, vote: &[u8]) -> Result<(), StorageError> {
        self.put_meta(keys::log_record(shard, RECORD_VOTE), vote)?;
        self.logs.lock().entry(shard).or_default();
        Ok(())
    }

    /// The last vote.
    pub fn vote(&self, shard: ShardId) -> Result<Option<Vec<u8>>, StorageError> {
        self.meta(&keys::log_record(shard, RECORD_VOTE))
    }

    /// Replaces a node-level entry. Durable after a sync.
    pub fn put_node_entry(&self, name: &str, value: &[u8]) -> Result<(), StorageError> {
        self.put_meta(keys::log_node_entry(name), value)
    }

    /// A node-level entry.
    pub fn node_entry(&self, name: &str) -> Result<Option<Vec<u8>>, StorageError> {
        self.meta(&keys::log_node_entry(name))
    }

    /// The names of the node-level entries that begin with `prefix`, in order.
    pub fn node_entries(&self, prefix: &str) -> Result<Vec<String>, StorageError> {
        let (start, end) = keys::log_node_entries_range(prefix);
        let mut raw = self.rocks.range(META, start, end);
        let mut names = Vec::new();
        while let Some(key) = raw.key() {
            let invalid = || self.rocks.decode_error(META, key, DecodeError::Malformed("an invalid key"));
            names.push(keys::name_from_node_entry(key).ok_or_else(invalid)?.to_owned());
            raw.next();
        }
        raw.status().map_err(|error| self.rocks.error(&error))?;
        Ok(names)
    }

    /// Removes a node-level entry, if it exists.
    pub fn remove_node_entry(&self, name: &str) -> Result<(), StorageError> {
        self.remove_node_entries([name])
    }

    /// Removes those of these node-level entries that exist, atomically.
    pub fn remove_node_entries(&self, names: impl IntoIterator<Item: AsRef<str>>) -> Result<(), StorageError> {
        self.check_usable()?;
        let mut batch = WriteBatch::default();
        for name in names {
            batch.delete_cf(self.rocks.family(META), keys::log_node_entry(name.as_ref()));
        }
        self.write(batch)
    }

    /// Removes a shard's log, vote and purge mark, atomically. [`LogDb::erase_removed`] frees their disk space.
    pub fn remove(&self, shard: ShardId) -> Result<(), StorageError> {
        self.check_usable()?;
        let mut batch = WriteBatch::default();
        for index in self.bounds(shard).indexes {
            batch.delete_cf(self.rocks.family(LOG), keys::log_entry(shard, index));
        }
        for record in [RECORD_VOTE, RECORD_PURGED] {
            batch.delete_cf(self.rocks.family(META), keys::log_record(shard, record));
        }
        let note = keys::log_node_entry(&erasure::new_note(&self.rocks, shard));
        batch.put_cf(self.rocks.family(META), note, values::encode_checksummed(0, &[]));
        self.write(batch)?;
        self.logs.lock().remove(&shard);
        Ok(())
    }

    /// Makes everything written so far durable, of all shards. Blocks for as long as the device takes.
    pub fn sync(&self) -> Result<(), StorageError> {
        self.check_usable()?;
        #[cfg(any(test, feature = "testing"))]
        if self.fails_next_sync.load(Ordering::Relaxed) {
            let _ = self.failure.set("simulated failure".to_owned());
            return self.check_usable();
        }
        let sequence = self.rocks.db.latest_sequence_number();
        self.rocks.db.flush_wal(true).map_err(|error| {
            let _ = self.failure.set(error.as_ref().to_owned());
            self.rocks.write_error(&error)
        })?;
        self.synced.set(sequence);
        self.sync_count.fetch_add(1, Ordering::Relaxed);
        #[cfg(any(test, feature = "testing"))]
        self.note_synced();
        Ok(())
    }

    #[cfg(any(test, feature = "testing"))]
    fn note_synced(&self) {
        *self.synced_files.lock() = self.log_files();
    }

    /// The files of the write-ahead log as they are now, and their lengths.
    #[cfg(any(test, feature = "testing"))]
    pub fn log_files(&self) -> BTreeMap<std::path::PathBuf, u64> {
        let files = std::fs::read_dir(self.folder()).into_iter().flatten().flatten().map(|file| file.path());
        let logs = files.filter(|path| path.extension().is_some_and(|extension| extension == "log"));
        logs.filter_map(|path| Some((path.clone(), path.metadata().ok()?.len()))).collect()
    }

    /// What a power cut is sure to leave of [`LogDb::log_files`]. Other files may be empty.
    #[cfg(any(test, feature = "testing"))]
    pub fn synced_files(&self) -> BTreeMap<std::path::PathBuf, u64> {
        self.synced_files.lock().clone()
    }

    /// Makes the next sync fail as a broken device would.
    #[cfg(any(test, feature = "testing"))]
    pub fn fail_next_sync(&self) {
        self.fails_next_sync.store(true, Ordering::Relaxed);
    }

    /// Syncs since the database was opened.
    pub fn sync_count(&self) -> u64 {
        self.sync_count.load(Ordering::Relaxed)
    }

    /// Fails with [`StorageError::OutOfDisk`] while less than the reserve is free.
    pub fn check_free_space(&self) -> Result<(), StorageError> {
        self.rocks.check_free_space(|| false)
    }

    /// Bytes of the device that others should leave free.
    pub fn reserve_bytes(&self) -> u64 {
        self.rocks.reserve_bytes()
    }

    /// Free bytes on the device beyond the reserve.
    pub fn spare_bytes(&self) -> u64 {
        self.rocks.spare_bytes()
    }

    /// As [`LogDb::check_free_space`], for a command that may use up half of the reserve if it `makes_room`.
    pub fn check_free_space_for(&self, makes_room: impl FnOnce() -> bool) -> Result<(), StorageError> {
        self.rocks.check_free_space(makes_room)
    }

    /// Fails if the log of `shard` ends before `index`, which was applied durably: entries are missing.
    pub fn check_reaches(&self, shard: ShardId, index: u64) -> Result<(), StorageError> {
        let end = self.bounds(shard).indexes.end;
        if index >= end {
            return Err(self
                .damaged(format!("the log of shard {shard} ends before entry {end}, but entry {index} was applied")));
        }
        Ok(())
    }

    /// Fails if the log of `shard` starts after the next entry to apply: the state has lost entries that are purged
    /// from the log.
    pub fn check_begins(&self, shard: ShardId, applied: Option<u64>) -> Result<(), StorageError> {
        let start = self.bounds(shard).indexes.start;
        let next = applied.map_or(0, |applied| applied + 1);
        if start > next {
            return Err(self.damaged(format!(
                "the log of shard {shard} starts at entry {start}, but entry {next} is the next to apply"
            )));
        }
        Ok(())
    }

    /// Checks what is on the disk, as the next start will. Returns the write-ahead logs that were damaged: what they had was
    /// in memory, too, and is in tables now. `read` is told how many bytes were read, and returns whether to go on.
    pub fn check(&self, read: &mut dyn FnMut(u64) -> bool) -> Result<Vec<PathBuf>, StorageError> {
        let mut logs = zeros::write_ahead_logs(self.rocks.folder());
        logs.retain(|log| match log_file::is_damaged(log) {
            Ok(is_damaged) => is_damaged,
            // It may have been deleted meanwhile.
            Err(error) => error.kind() != io::ErrorKind::NotFound,
        });
        // Written with each sync, and so never on an idle node.
        self.synced.refresh();
        verify_logs(&self.rocks.reopened(true)?, read)?;
        Ok(logs)
    }

    /// The error for stored data that contradicts other data.
    pub fn damaged(&self, what: String) -> StorageError {
        self.rocks.damaged(what)
    }

    /// The faults that have been recorded, and those that will be.
    pub fn faults(&self) -> Faults {
        self.rocks.faults()
    }

    /// Where the database is.
    pub fn folder(&self) -> &Path {
        self.rocks.folder()
    }

    /// What it has in memory.
    pub fn memory(&self) -> DbMemory {
        self.rocks.memory(&[LOG, META])
    }

    /// Frees the memtables by writing them to tables. What is durable does not depend on it.
    pub fn flush(&self) -> Result<(), StorageError> {
        self.check_usable()?;
        self.rocks.flush(&[LOG, META])
    }

    fn check_usable(&self) -> Result<(), StorageError> {
        match self.failure.get() {
            Some(what) => Err(StorageError::Failed { path: self.rocks.folder().to_owned(), what: what.clone() }),
            None => Ok(()),
        }
    }

    fn write(&self, batch: WriteBatch) -> Result<(), StorageError> {
        self.rocks.db.write(batch).map_err(|error| self.rocks.write_error(&error))
    }

    fn put_meta(&self, key: Vec<u8>, bytes: &[u8]) -> Result<(), StorageError> {
        self.check_usable()?;
        let mut batch = WriteBatch::default();
        batch.put_cf(self.rocks.family(META), key, values::encode_checksummed(0, bytes));
        self.write(batch)
    }

    fn meta(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
        let Some(stored) = self.rocks.value(META, key)? else { return Ok(None) };
        let bytes =
            values::decode_checksummed(0, &stored).map_err(|invalid| self.rocks.decode_error(META, key, invalid))?;
        Ok(Some(bytes.to_vec()))
    }

    fn bytes_of(&self, shard: ShardId, indexes: Range<u64>) -> Result<u64, StorageError> {
        if indexes.is_empty() {
            return Ok(0);
        }
        if indexes == self.bounds(shard).indexes {
            return Ok(self.bounds(shard).bytes);
        }
        let (start, end) = (keys::log_entry(shard, indexes.start), keys::log_entry(shard, indexes.end));
        let mut raw = self.rocks.range(LOG, start, end);
        let mut bytes = 0;
        while let Some(stored) = raw.value() {
            bytes += values::checksummed_len(stored);
            raw.next();
        }
        raw.status().map_err(|error| self.rocks.error(&error))?;
        Ok(bytes)
    }
}

fn schema(settings: &DbSettings) -> Schema {
    let cache = Cache::new_lru_cache(settings.block_cache_bytes);
    let mut options = common_options();
    options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
    options.set_track_and_verify_wals_in_manifest(true);
    options.set_max_total_wal_size(WAL_BYTES_MAX);
    let families = [LOG, META].map(|name| {
        let mut family = family_options(settings, (name == META).then_some(&cache), name == META);
        family.set_compression_type(DBCompressionType::None);
        if name == LOG {
            blob_files::separate_large_values(&mut family);
        }
        (name, family)
    });
    Schema { families: families.into(), options, damaged_advice: ADVICE, spared_families: &[] }
}

const PURGED_INDEX_LEN: usize = 8;

fn missing_entry(rocks: &Rocks, shard: ShardId, index: u64) -> StorageError {
    rocks.damaged(format!("entry {index} of the log of shard {shard} is missing"))
}

/// Reads all records and entries, and verifies their checksums and that each shard's indexes are consecutive from its
/// purge mark on. `read` is told how many bytes were read, and returns whether to go on.
fn verify_logs(rocks: &Rocks, read: &mut dyn FnMut(u64) -> bool) -> Result<BTreeMap<ShardId, LogBounds>, StorageError> {
    let mut logs: BTreeMap<ShardId, LogBounds> = BTreeMap::new();
    let (start, end) = keys::log_records_range();
    let mut raw = rocks.range(META, start, end);
    while let Some((key, stored)) = raw.item() {
        let invalid = |invalid| rocks.decode_error(META, key, invalid);
        let (shard, record) =
            keys::log_record_from_key(key).ok_or_else(|| invalid(DecodeError::Malformed("an invalid key")))?;
        let bytes = values::decode_checksummed(0, stored).map_err(invalid)?;
        let bounds = logs.entry(shard).or_default();
        if record == RECORD_PURGED {
            let (index, _) = bytes
                .split_first_chunk()
                .ok_or_else(|| invalid(DecodeError::Malformed("a purge mark is too short")))?;
            let first = u64::from_le_bytes(*index).saturating_add(1);
            bounds.indexes = first..first;
        }
        raw.next();
    }
    raw.status().map_err(|error| rocks.error(&error))?;

    let mut raw = rocks.db.raw_iterator_cf(rocks.family(LOG));
    raw.seek_to_first();
    while let Some((key, stored)) = raw.item() {
        let invalid = |invalid| rocks.decode_error(LOG, key, invalid);
        let (shard, index) =
            keys::log_entry_from_key(key).ok_or_else(|| invalid(DecodeError::Malformed("an invalid key")))?;
        let bytes = values::decode_checksummed(index, stored).map_err(invalid)?;
        let bounds = logs.entry(shard).or_default();
        if bounds.indexes.is_empty() && bounds.indexes.start == 0 {
            bounds.indexes = index..index;
        }
        if index != bounds.indexes.end {
            return Err(missing_entry(rocks, shard, bounds.indexes.end));
        }
        bounds.indexes.end += 1;
        bounds.bytes += bytes.len() as u64;
        if !read(stored.len() as u64) {
            return Ok(logs);
        }
        raw.next();
    }
    raw.status().map_err(|error| rocks.error(&error))?;
    Ok(logs)
}

#[cfg(test)]
mod tests;
