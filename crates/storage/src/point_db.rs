//! `kvdb`: the points of every shard of this node, from which all indexes can be rebuilt.
//!
//! Invariants:
//! - The WAL is off: the Raft log replaces it. Writes that were not flushed are applied again from the log after a
//!   crash.
//! - Each apply is one [`ShardBatch`]: changes and position are written atomically. As flushes are atomic over all
//!   column families, too, the disk never has one without the other. Only changes that can be repeated may have batches
//!   of their own before.
//! - A point exists if and only if it has a head; its payload and vectors have keys of their own, so that each can be
//!   read without the others.
//!
//! The points of one shard are in `shard_store`, changes of them in `batch`, consistent scans in `view`, files with a whole
//! shard in `dump`, the loading of an empty shard in `bulk`, what is left of a damaged one in `salvage`, and a database without
//! damaged tables in `renewal`. `reclaim` frees the disk space of what was deleted, and `erase_deleted` erases all of it on
//! request. `vector_reads` serves the searches that rescore from this database.
//!
//! What it deliberately does not do: know collections, validate points, or synchronise writers (only one thread
//! applies).

mod batch;
mod bulk;
mod dump;
mod erase_deleted;
mod reclaim;
mod renewal;
mod salvage;
mod scan;
mod shard_store;
mod vector_reads;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::{Condvar, Mutex, RwLock};
use quiver_model::ShardId;
use rocksdb::{Cache, DBCompressionType, Options, Range, WriteBatch};

use crate::error::{Faults, StorageError};
use crate::rocks::{DB_FOLDER, DbMemory, DbSettings, Rocks, Schema, common_options, family_options, from_io};
use crate::values::{self, DecodeError};
use crate::{blob_files, erasure, keys, zeros};
use scan::Scan;
use shard_store::ShardCopy;
use vector_reads::Locations;

pub use batch::ShardBatch;
pub use bulk::SortedPoints;
pub use dump::{DUMP_FILE, verify_dump};
pub use shard_store::ShardStore;
pub use vector_reads::DenseVectors;
pub use view::ReadView;

const IDS: &str = "ids";
const PAYLOADS: &str = "payloads";
pub(crate) const VECTORS: &str = "vectors";
const META: &str = "meta";
const FAMILIES: [&str; 4] = [IDS, PAYLOADS, VECTORS, META];

/// Vectors of at least this many bytes are stored in blob files, which compactions do not rewrite.
const BLOB_BYTES_MIN: u64 = 1024;

/// Share of the blob files, oldest first, whose live values compactions move to new files. When random points are
/// updated, 0.1 writes 1.4 bytes per new byte and takes twice the space of the live data; 0.25, RocksDB's default,
/// writes 2.3 and takes 1.6 times the space. It selects nothing among fewer than ten files; `reclaim` does not depend on it.
const BLOB_GC_AGE_CUTOFF: f64 = 0.1;

/// Share of garbage in the oldest blob files from which on RocksDB compacts the tables that refer to them. Updates hardly leave so
/// much. A deleted shard does, in the files that it shared with others.
const BLOB_GC_FORCED_FROM: f64 = 0.8;

/// RocksDB compacts a column family once it has so many new tables: its default.
const NEW_TABLES_MAX: i32 = 4;

/// Share of deletions in a new table from which on RocksDB compacts it without waiting for others. It is a half where as many
/// points are deleted as are added.
const DELETIONS_COMPACTED_FROM: f64 = 0.6;

/// The room of a deleted shard is freed at once if it has at least this many bytes in tables.
const FREED_BYTES_MIN: u64 = 1 << 20;

/// Marks the folder once damage was found. Its tables are not compacted until it is renewed: RocksDB would meet the damage there,
/// and then take no writes of any shard.
const DAMAGED_FILE: &str = "damaged";

/// What to do when the points are damaged, or what is stored beside them.
pub const DAMAGED_POINTS_ADVICE: &str = "In a cluster, restart the node, and it recovers from the other nodes. A \
                                         single node continues without the damaged data, if it can; \
                                         docs/troubleshoot.md explains how to restore it";

/// All points of a node. A cheap handle.
#[derive(Clone)]
pub struct PointDb {
    store: Arc<Store>,
}

struct Store {
    rocks: Rocks,
    flushes: Mutex<Flushes>,
    flushed: Condvar,
    /// The shards that use their second copy, as stored.
    second_copies: Mutex<BTreeSet<ShardId>>,
    /// The open copies, by the shard number in their keys. The entry of a replaced copy stays until its data is
    /// removed.
    copies: Mutex<BTreeMap<ShardId, Weak<ShardCopy>>>,
    /// Notified when an entry is removed.
    copy_removed: Condvar,
    /// Read-locked by every write, and write-locked while vectors are read and written anew.
    writing: RwLock<()>,
    /// About the size of the vectors that were deleted since the last flush.
    deleted_bytes: AtomicU64,
    /// Blob files whose vectors were written anew, and that an open view has kept since.
    rewritten: Mutex<BTreeSet<u64>>,
    locations: Locations,
}

/// Flushes are numbered by their start. `succeeded` is the highest number of a successful one.
#[derive(Default)]
struct Flushes {
    started: u64,
    succeeded: u64,
    is_running: bool,
}

impl PointDb {
    /// Opens the database in `folder`, creating it if there is none.
    pub fn open(folder: &Path, settings: &DbSettings) -> Result<PointDb, StorageError> {
        renewal::take_renewed(folder).map_err(|error| from_io(folder, &error))?;
        let is_damaged = folder.join(DAMAGED_FILE).exists();
        let blob_files = blob_files::list(&folder.join(DB_FOLDER));
        let open = || Rocks::open(folder, settings, schema(settings, !is_damaged));
        let points = PointDb::over(zeros::open_without_zeros(&folder.join(DB_FOLDER), &open)?)?;
        // A crash may have left unfinished tables here.
        let _ = fs::remove_dir_all(folder.join(bulk::DIRECTORY));
        points.store.remove_unused_copies()?;
        if is_damaged {
            points.damaged("corruption was found earlier, so deleting points does not free disk space".to_owned());
        } else {
            blob_files::remove_unfinished(&points.store.rocks, &FAMILIES, blob_files)?;
        }
        Ok(points)
    }

    /// A second instance, for reading only, of what is on the disk: so what was written since the last flush is missing.
    /// Should be short-lived, as it keeps deleted files.
    pub fn on_disk(&self) -> Result<PointDb, StorageError> {
        PointDb::over(self.store.rocks.reopened(false)?)
    }

    fn over(rocks: Rocks) -> Result<PointDb, StorageError> {
        let store = Store {
            rocks,
            flushes: Mutex::default(),
            flushed: Condvar::new(),
            second_copies: Mutex::default(),
            copies: Mutex::default(),
            copy_removed: Condvar::new(),
            writing: RwLock::default(),
            deleted_bytes: AtomicU64::new(0),
            rewritten: Mutex::default(),
            locations: Locations::new(),
        };
        *store.second_copies.lock() = store.stored_second_copies()?;
        Ok(PointDb { store: Arc::new(store) })
    }

    /// The points of one shard.
    pub fn shard(&self, id: ShardId) -> ShardStore {
        let is_second = self.store.second_copies.lock().contains(&id);
        ShardStore::at(&self.store, id, if is_second { keys::second_copy(id) } else { id })
    }

    /// The shards with a position, ascending.
    pub fn shards(&self) -> Result<Vec<ShardId>, StorageError> {
        let shards: BTreeSet<ShardId> =
            self.store.stored_prefixes()?.into_iter().map(|prefix| keys::shard_of_prefix(prefix).0).collect();
        Ok(shards.into_iter().collect())
    }

    /// Makes everything written so far durable, of all shards. Callers that wait at the same time share one flush.
    pub fn flush(&self) -> Result<(), StorageError> {
        self.store.flush()
    }

    /// What it has in memory.
    pub fn memory(&self) -> DbMemory {
        let locations = DbMemory { table_index_bytes: self.store.locations.memory_bytes(), ..DbMemory::default() };
        self.store.rocks.memory(&FAMILIES) + locations
    }

    /// How many flushes have begun. [`PointDb::has_flushed_since`] tells when what was written before is durable.
    pub fn flushes_begun(&self) -> u64 {
        self.store.flushes.lock().started
    }

    /// Whether a flush has succeeded before which at least `begun` others had begun.
    pub fn has_flushed_since(&self, begun: u64) -> bool {
        self.store.flushes.lock().succeeded > begun
    }

    /// Stops compactions until the database is renewed. To be called once damage was found.
    pub fn stop_compactions(&self) -> Result<(), StorageError> {
        let rocks = &self.store.rocks;
        let marker = rocks.folder().with_file_name(DAMAGED_FILE);
        File::create(&marker).and_then(|file| file.sync_all()).map_err(|error| from_io(&marker, &error))?;
        rocks.stop_compactions().map_err(|error| rocks.error(&error))
    }

    /// The error for stored data that contradicts other data.
    pub fn damaged(&self, what: String) -> StorageError {
        self.store.rocks.damaged(what)
    }

    /// The faults that have been recorded, and those that will be.
    pub fn faults(&self) -> Faults {
        self.store.rocks.faults()
    }

    /// Fails with [`StorageError::OutOfDisk`] while less than the reserve is free.
    pub fn check_free_space(&self) -> Result<(), StorageError> {
        self.store.rocks.check_free_space(|| false)
    }

    /// A node-level entry.
    pub fn node_entry(&self, name: &str) -> Result<Option<Vec<u8>>, StorageError> {
        self.store.bytes(META, &keys::point_node_entry(name))
    }

    /// The node-level entries whose names begin with `prefix`, with the rest of their names, in order.
    pub fn node_entries(&self, prefix: &str) -> Result<Vec<(String, Vec<u8>)>, StorageError> {
        let (start, end) = keys::point_node_entries_range(prefix);
        let raw = self.store.rocks.range(META, start, end);
        let decode = |key: &[u8], stored: &[u8]| {
            let name = keys::name_from_node_entry(key).and_then(|name| name.strip_prefix(prefix));
            Ok((name.ok_or(DecodeError::Malformed("an invalid key"))?.to_owned(), bytes_from_stored(stored)?))
        };
        Scan::new(raw, &self.store.rocks, META, decode).collect()
    }

    /// Sets a node-level entry. Durable after the next [`PointDb::flush`].
    pub fn put_node_entry(&self, name: &str, value: &[u8]) -> Result<(), StorageError> {
        let mut batch = WriteBatch::default();
        batch.put_cf(self.store.rocks.family(META), keys::point_node_entry(name), values::encode_bytes(value));
        self.store.write(batch)
    }

    /// Removes a node-level entry, if it exists. Durable after the next [`PointDb::flush`].
    pub fn remove_node_entry(&self, name: &str) -> Result<(), StorageError> {
        let mut batch = WriteBatch::default();
        batch.delete_cf(self.store.rocks.family(META), keys::point_node_entry(name));
        self.store.write(batch)
    }
}

impl Store {
    /// The shard numbers in the keys of all copies with a position, ascending.
    fn stored_prefixes(&self) -> Result<Vec<ShardId>, StorageError> {
        let (start, end) = keys::positions_range();
        let raw = self.rocks.range(META, start, end);
        let decode =
            |key: &[u8], _: &[u8]| keys::shard_from_position_key(key).ok_or(DecodeError::Malformed("an invalid key"));
        Scan::new(raw, &self.rocks, META, decode).collect()
    }

    fn stored_second_copies(&self) -> Result<BTreeSet<ShardId>, StorageError> {
        let (start, end) = keys::second_copy_entries_range();
        let raw = self.rocks.range(META, start, end);
        let decode = |key: &[u8], _: &[u8]| {
            keys::shard_from_second_copy_entry(key).ok_or(DecodeError::Malformed("an invalid key"))
        };
        Scan::new(raw, &self.rocks, META, decode).collect()
    }

    /// Removes copies that were incomplete or already replaced when the process ended.
    fn remove_unused_copies(&self) -> Result<(), StorageError> {
        let shards: BTreeSet<ShardId> =
            self.stored_prefixes()?.into_iter().map(|prefix| keys::shard_of_prefix(prefix).0).collect();
        for shard in shards {
            let is_second = self.second_copies.lock().contains(&shard);
            let other = if is_second { shard } else { keys::second_copy(shard) };
            let has_keys = match self.has_keys(other) {
                // A shard that was salvaged leaves damaged tables there.
                Err(error) if error.is_damage() => true,
                has_keys => has_keys?,
            };
            if has_keys {
                self.write(self.erasure_of(&[other]))?;
            }
        }
        Ok(())
    }

    /// Whether there are keys with this shard number.
    fn has_keys(&self, prefix: ShardId) -> Result<bool, StorageError> {
        for family in FAMILIES {
            for (start, end) in ranges(prefix, family) {
                let raw = self.rocks.range(family, start, end);
                if raw.valid() {
                    return Ok(true);
                }
                raw.status().map_err(|error| self.rocks.error(&error))?;
            }
        }
        Ok(false)
    }

    fn deletion_of_all(&self, prefixes: &[ShardId]) -> WriteBatch {
        let mut batch = WriteBatch::default();
        for family in FAMILIES {
            for (start, end) in prefixes.iter().flat_map(|prefix| ranges(*prefix, family)) {
                batch.delete_range_cf(self.rocks.family(family), start, end);
            }
        }
        batch
    }

    /// As [`Store::deletion_of_all`], with notes for [`PointDb::erase_removed`].
    fn erasure_of(&self, prefixes: &[ShardId]) -> WriteBatch {
        let mut batch = self.deletion_of_all(prefixes);
        for prefix in prefixes {
            let note = keys::point_node_entry(&erasure::new_note(&self.rocks, *prefix));
            batch.put_cf(self.rocks.family(META), note, values::encode_bytes(&[]));
        }
        batch
    }

    /// Says which of its copies the shard uses.
    fn set_second_copy_entry(&self, batch: &mut WriteBatch, shard: ShardId, is_second: bool) {
        let (family, key) = (self.rocks.family(META), keys::second_copy_entry(shard));
        match is_second {
            true => batch.put_cf(family, key, values::encode_bytes(&[])),
            false => batch.delete_cf(family, key),
        }
    }

    /// Estimates how many bytes of the tables belong to these copies.
    fn table_bytes(&self, prefixes: &[ShardId]) -> u64 {
        let of_family = |family: &'static str| -> u64 {
            let keys: Vec<_> = prefixes.iter().flat_map(|prefix| ranges(*prefix, family)).collect();
            let keys: Vec<Range<'_>> = keys.iter().map(|(start, end)| Range::new(start, end)).collect();
            self.rocks.db.get_approximate_sizes_cf(self.rocks.family(family), &keys).iter().sum()
        };
        FAMILIES.into_iter().map(of_family).sum()
    }

    /// Lets RocksDB free the room of deleted copies. It does so when it compacts, and waits for [`NEW_TABLES_MAX`] new tables
    /// before it does. On a full disk nobody writes them, so they are written here.
    fn free_room(&self, prefixes: &[ShardId]) {
        if self.table_bytes(prefixes) < FREED_BYTES_MIN {
            return;
        }
        for _ in 0..NEW_TABLES_MAX {
            // They are deleted already: after an error the room is free later.
            if self.write(self.deletion_of_all(prefixes)).and_then(|()| self.flush()).is_err() {
                return;
            }
        }
    }

    fn write(&self, batch: WriteBatch) -> Result<(), StorageError> {
        let _writing = self.writing.read();
        self.rocks.db.write_without_wal(batch).map_err(|error| self.rocks.write_error(&error))
    }

    fn flush(&self) -> Result<(), StorageError> {
        let mut flushes = self.flushes.lock();
        // A running flush may have missed the caller's last write: only a later one counts.
        let wanted = flushes.started + 1;
        loop {
            if flushes.succeeded >= wanted {
                return Ok(());
            }
            if !flushes.is_running {
                break;
            }
            self.flushed.wait(&mut flushes);
        }
        flushes.started += 1;
        flushes.is_running = true;
        let number = flushes.started;
        drop(flushes);
        self.deleted_bytes.store(0, Ordering::Relaxed);
        let outcome = self.rocks.flush(&FAMILIES);
        let mut flushes = self.flushes.lock();
        flushes.is_running = false;
        if outcome.is_ok() {
            flushes.succeeded = number;
        }
        self.flushed.notify_all();
        outcome
    }

    fn bytes(&self, family: &'static str, key: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
        self.rocks.value(family, key)?.map(|stored| self.decode(family, key, &stored, bytes_from_stored)).transpose()
    }

    fn decode<T>(
        &self,
        family: &'static str,
        key: &[u8],
        stored: &[u8],
        decode: impl Fn(&[u8]) -> Result<T, DecodeError>,
    ) -> Result<T, StorageError> {
        decode(stored).map_err(|invalid| self.rocks.decode_error(family, key, invalid))
    }
}

fn schema(settings: &DbSettings, compacts: bool) -> Schema {
    let cache = Cache::new_lru_cache(settings.block_cache_bytes);
    let mut options = common_options();
    options.set_atomic_flush(true);
    // RocksDB reads blobs one at a time, so a scan of vectors is fast only if the kernel reads ahead.
    options.set_advise_random_on_open(false);
    let families = FAMILIES.map(|name| {
        let mut family = table_options(name, settings, Some(&cache));
        if name == PAYLOADS {
            // Numbers and UUIDs are evenly spread, so this finds a block with fewer cache misses. For other keys, RocksDB falls back to a
            // binary search. The files stay the same.
            let search = "block_based_table_factory={index_block_search_type=kInterpolation}";
            family = family.get_options_from_string(search).unwrap_or(family);
            blob_files::separate_large_values(&mut family);
            family.set_blob_compression_type(DBCompressionType::Lz4);
        }
        family.set_disable_auto_compactions(!compacts);
        family.set_level_zero_file_num_compaction_trigger(NEW_TABLES_MAX);
        family.add_compact_on_deletion_collector_factory(0, 0, DELETIONS_COMPACTED_FROM);
        if name == VECTORS {
            family.set_enable_blob_files(true);
            family.set_min_blob_size(BLOB_BYTES_MIN);
            family.set_enable_blob_gc(true);
            family.set_blob_gc_age_cutoff(BLOB_GC_AGE_CUTOFF);
            family.set_blob_gc_force_threshold(BLOB_GC_FORCED_FROM);
        }
        (name, family)
    });
    Schema { families: families.into(), options, damaged_advice: DAMAGED_POINTS_ADVICE, spared_families: &FAMILIES }
}

/// Returns the position of a column family in [`FAMILIES`].
fn family_number(family: &'static str) -> usize {
    FAMILIES.iter().take_while(|other| **other != family).count()
}

/// Returns the options that decide how the tables of a column family are written and read.
fn table_options(family: &str, settings: &DbSettings, cache: Option<&Cache>) -> Options {
    // Vectors are read from the indexes, or through `vector_reads`.
    let mut options =
        family_options(settings, cache.filter(|_| family != VECTORS), family == IDS || family == PAYLOADS);
    // Floats hardly compress.
    options.set_compression_type(if family == VECTORS { DBCompressionType::None } else { DBCompressionType::Lz4 });
    options
}

/// The ranges of a copy's keys in a column family.
fn ranges(prefix: ShardId, family: &str) -> Vec<(Vec<u8>, Vec<u8>)> {
    match family {
        META => vec![keys::position_range(prefix), keys::shard_entries_range(prefix)],
        _ => vec![keys::shard_range(prefix, None)],
    }
}

fn bytes_from_stored(stored: &[u8]) -> Result<Vec<u8>, DecodeError> {
    values::decode_bytes(stored).map(<[u8]>::to_vec)
}

#[cfg(test)]
mod tests;
