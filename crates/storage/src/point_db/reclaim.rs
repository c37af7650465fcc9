//! Frees the disk space of deleted and overwritten points, and erases removed shards from the files.
//!
//! A deletion frees nothing before it is flushed and compacted together with the old value. A large vector then is garbage in its blob
//! file, and stays there until the other vectors of that file have been written anew. Each of these steps is taken only when it concerns
//! a fixed share of the data that it rewrites, so a small deletion never rewrites a large database.
//!
//! All decisions follow from the files and from the notes of `erasure`, so a restart loses none of the work that is due.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use quiver_model::ShardId;
use quiver_model::stop::Stop;
use rocksdb::{WriteBatch, properties};

use super::{BLOB_GC_AGE_CUTOFF, IDS, PAYLOADS, PointDb, Store, VECTORS};
use crate::blob_files::{self, BlobFile, Record};
use crate::compaction::{KeyRange, Rewrite};
use crate::{StorageError, erasure, keys};

pub(super) const POINT_FAMILIES: [&str; 3] = [IDS, PAYLOADS, VECTORS];

/// Memtables are flushed if they concern one in so many of the stored entries, or of the bytes.
const FLUSHED_ONE_IN: u64 = 16;
/// A column family is compacted if one entry in so many is above the bottom level. While it is written to, RocksDB keeps that at
/// about one in ten in a large one.
const COMPACTED_ONE_IN: u64 = 5;
/// Blob files are collected if one byte of the vectors in so many is garbage: at rest, and during writes.
const COLLECTED_ONE_IN: (u64, u64) = (4, 2);
/// Of these, files with less garbage than one byte in so many stay.
const FILE_COLLECTED_ONE_IN: u64 = 8;
/// Smaller databases, and less garbage, are not worth any work.
const BYTES_MIN: u64 = 256 << 10;
/// To erase removed shards, up to so many bytes of blob files are read and rewritten that have too little garbage to be worth it
/// otherwise.
const ERASURE_BYTES_MAX: u64 = 1 << 30;
/// Vectors that are written anew before their old files are deleted, unless the tables of the vectors are large: these are compacted
/// each time.
pub(super) const ROUND_BYTES: u64 = 1 << 30;
/// Vectors that are written anew at once. Other writers wait meanwhile.
const BATCH_BYTES: usize = 256 << 10;

impl PointDb {
    /// Changes with every write.
    pub fn write_count(&self) -> u64 {
        self.store.rocks.db.latest_sequence_number()
    }

    /// Erases the bytes of removed shards from the files, if there are any. Blocks for as long as that takes, or until `stop` is raised.
    /// After an error the next call goes on.
    pub fn erase_removed(&self, stop: &Stop) -> Result<(), StorageError> {
        let notes = self.node_entries(erasure::PREFIX)?;
        let notes: Vec<String> = notes.into_iter().map(|(rest, _)| format!("{}{rest}", erasure::PREFIX)).collect();
        if notes.is_empty() {
            return Ok(());
        }
        let (store, removed_before) = (&self.store, self.write_count());
        store.rocks.check_may_compact(stop)?;
        store.flush()?;
        if store.has_views_before(removed_before) {
            return Ok(());
        }
        let shards: BTreeSet<ShardId> = notes.iter().filter_map(|note| erasure::shard_of(note)).collect();
        let ranges: Vec<KeyRange> = shards.iter().map(|shard| keys::shard_range(*shard, None)).collect();
        for family in POINT_FAMILIES {
            store.compact(family, &ranges, Rewrite::All, stop)?;
        }
        store.rewrite(store.blob_files_of(&shards, stop)?, stop)?;
        notes.iter().try_for_each(|note| self.remove_node_entry(note))
    }

    /// Frees the disk space of deleted and overwritten points, if there is enough of it. Unless the database `is_at_rest`, there has to be
    /// more, and compactions are left to RocksDB. Blocks as [`PointDb::erase_removed`] does.
    pub fn reclaim(&self, is_at_rest: bool, stop: &Stop) -> Result<(), StorageError> {
        let (store, rocks) = (&self.store, &self.store.rocks);
        rocks.check_may_compact(stop)?;
        rocks.delete_obsolete_files()?;
        if store.is_flush_due()? {
            store.flush()?;
        }
        for family in POINT_FAMILIES.into_iter().filter(|_| is_at_rest) {
            let tables = rocks.tables(family)?;
            if tables.upper_entries() * COMPACTED_ONE_IN >= tables.entries().max(1) {
                store.compact(family, tables.key_range().as_slice(), Rewrite::Overlapping, stop)?;
            }
        }
        let (mut files, rewritten) = (BlobFile::all(rocks)?, store.rewritten.lock().clone());
        let all_bytes = files.iter().map(|file| file.bytes).sum::<u64>() + rocks.tables(VECTORS)?.bytes();
        let garbage_bytes: u64 = files.iter().map(|file| file.garbage_bytes).sum();
        let one_in = if is_at_rest { COLLECTED_ONE_IN.0 } else { COLLECTED_ONE_IN.1 };
        if garbage_bytes < BYTES_MIN.max(all_bytes / one_in) {
            return Ok(());
        }
        files.retain(|file| file.has_garbage(FILE_COLLECTED_ONE_IN) && !rewritten.contains(&file.number));
        store.rewrite(files, stop)
    }
}

impl Store {
    /// Whether a view is open that does not see all writes up to this one. Compactions keep what it sees.
    pub(super) fn has_views_before(&self, write_count: u64) -> bool {
        let oldest = self.rocks.db.property_int_value("rocksdb.oldest-snapshot-sequence").ok().flatten();
        oldest.is_some_and(|oldest| (1..write_count).contains(&oldest))
    }

    fn is_flush_due(&self) -> Result<bool, StorageError> {
        let (mut stored_bytes, mut has_many_entries) = (0, false);
        for family in POINT_FAMILIES {
            let (tables, handle) = (self.rocks.tables(family)?, self.rocks.family(family));
            let fresh = self.rocks.db.property_int_value_cf(handle, properties::NUM_ENTRIES_ACTIVE_MEM_TABLE);
            has_many_entries |= fresh.ok().flatten().unwrap_or(0) * FLUSHED_ONE_IN >= tables.entries().max(1);
            stored_bytes += tables.bytes() + blob_files::total_bytes(&self.rocks, family)?;
        }
        let has_many_bytes = self.deleted_bytes.load(Ordering::Relaxed) * FLUSHED_ONE_IN >= stored_bytes;
        Ok(stored_bytes >= BYTES_MIN && (has_many_entries || has_many_bytes))
    }

    /// As `Rocks::compact`. It moves no vectors out of the oldest blob files, as RocksDB's own compactions do: nobody has checked that
    /// this is worth it, or that the disk has room for them.
    pub(super) fn compact(
        &self,
        family: &'static str,
        ranges: &[KeyRange],
        rewrite: Rewrite,
        stop: &Stop,
    ) -> Result<(), StorageError> {
        let rocks = &self.rocks;
        if family != VECTORS {
            return rocks.compact(family, ranges, rewrite, stop);
        }
        let set_cutoff = |cutoff: f64| {
            let option = ("blob_garbage_collection_age_cutoff", &*cutoff.to_string());
            rocks.db.set_options_cf(rocks.family(VECTORS), &[option]).map_err(|error| rocks.error(&error))
        };
        let compacted = set_cutoff(0.0).and_then(|()| rocks.compact(family, ranges, rewrite, stop));
        compacted.and(set_cutoff(BLOB_GC_AGE_CUTOFF))
    }

    /// The blob files that have records of these shards, whose keys have been compacted away. Files with little garbage are looked at
    /// newest first, and only up to [`ERASURE_BYTES_MAX`].
    fn blob_files_of(&self, shards: &BTreeSet<ShardId>, stop: &Stop) -> Result<Vec<BlobFile>, StorageError> {
        let (mut found, mut spent_bytes) = (Vec::new(), 0);
        for file in BlobFile::all(&self.rocks)?.into_iter().rev().filter(|file| file.garbage_bytes > 0) {
            self.rocks.check_may_compact(stop)?;
            if !file.has_garbage(COLLECTED_ONE_IN.0) {
                spent_bytes += file.bytes;
                if spent_bytes > ERASURE_BYTES_MAX {
                    continue;
                }
            }
            if file.records().any(|(key, _)| keys::prefix_of(&key).is_some_and(|shard| shards.contains(&shard))) {
                found.push(file);
            }
        }
        if spent_bytes > ERASURE_BYTES_MAX {
            tracing::info!("vectors of a removed shard may remain in files that are mostly in use by other shards");
        }
        Ok(found)
    }

    /// Writes the live vectors of these files anew, so that RocksDB deletes the files. It does so in rounds that the disk has room for,
    /// beginning with the files that need the least.
    pub(super) fn rewrite(&self, mut files: Vec<BlobFile>, stop: &Stop) -> Result<(), StorageError> {
        let rocks = &self.rocks;
        files.sort_by_key(BlobFile::live_bytes);
        let mut files = files.into_iter().peekable();
        while files.peek().is_some() {
            // A full disk needs this most, so it may use a part of the reserve.
            let room = (rocks.spare_bytes() / 2).max(rocks.free_bytes() / 4);
            let mut left = room.min(ROUND_BYTES.max(8 * rocks.tables(VECTORS)?.bytes()));
            let (mut round, mut written) = (Vec::new(), BTreeMap::new());
            while let Some(file) = files.next_if(|file| file.live_bytes() <= left) {
                left -= file.live_bytes();
                self.write_anew(&file, &mut written, stop)?;
                round.push(file.number);
            }
            if round.is_empty() {
                return Err(rocks.out_of_disk());
            }
            self.flush()?;
            self.compact(VECTORS, &written.into_values().collect::<Vec<_>>(), Rewrite::Overlapping, stop)?;
            let remaining = BlobFile::all(rocks)?.into_iter().map(|file| file.number);
            let mut rewritten = self.rewritten.lock();
            *rewritten = remaining.filter(|number| round.contains(number) || rewritten.contains(number)).collect();
        }
        Ok(())
    }

    /// Writes the records of a file that are still current once more. `written` gets the range of the file's keys in each shard: also
    /// of the other records, as a table may still point to them.
    fn write_anew(
        &self,
        file: &BlobFile,
        written: &mut BTreeMap<Option<ShardId>, KeyRange>,
        stop: &Stop,
    ) -> Result<(), StorageError> {
        let (mut batch, mut batch_bytes) = (Vec::new(), 0);
        for record in file.records() {
            self.rocks.check_may_compact(stop)?;
            let key = &record.0;
            let (first, last) = written.entry(keys::prefix_of(key)).or_insert_with(|| (key.clone(), key.clone()));
            if *key < *first {
                first.clone_from(key);
            } else if *key > *last {
                last.clone_from(key);
            }
            // Without the lock first, so that no writer waits for the disk.
            if self.is_current(&record)? {
                batch_bytes += record.1.len();
                batch.push(record);
            }
            if batch_bytes >= BATCH_BYTES {
                self.write_if_current(&std::mem::take(&mut batch))?;
                batch_bytes = 0;
            }
        }
        self.write_if_current(&batch)
    }

    fn is_current(&self, (key, value): &Record) -> Result<bool, StorageError> {
        Ok(self.rocks.value(VECTORS, key)?.as_ref() == Some(value))
    }

    /// Changes nothing that anybody reads: each key gets the value that it has.
    fn write_if_current(&self, records: &[Record]) -> Result<(), StorageError> {
        let _alone = self.writing.write();
        let mut batch = WriteBatch::default();
        for record in records {
            if self.is_current(record)? {
                batch.put_cf(self.rocks.family(VECTORS), &record.0, &record.1);
            }
        }
        self.rocks.db.write_without_wal(batch).map_err(|error| self.rocks.write_error(&error))
    }
}

#[cfg(test)]
#[path = "reclaim_tests.rs"]
mod tests;
