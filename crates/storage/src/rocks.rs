//! Shared by both databases: opening a folder with its format version, free space, and the conversion of RocksDB's
//! errors.

use std::fs::{self, File};
use std::io::{self, Write};
use std::mem::MaybeUninit;
use std::ops::Add;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Once;

use rocksdb::checkpoint::Checkpoint;
use rocksdb::{
    BlockBasedOptions, Cache, ColumnFamily, DB, DBRawIterator, DEFAULT_COLUMN_FAMILY_NAME, ErrorKind, FlushOptions,
    LruCacheOptions, Options, ReadOptions, properties,
};

use crate::error::{Faults, StorageError};
use crate::synced;
use crate::values::{DecodeError, FORMAT_VERSION};

/// How a database is opened.
#[derive(Clone, Copy, Debug)]
pub struct DbSettings {
    /// Bytes of the block cache.
    pub block_cache_bytes: usize,
    /// Bytes one memtable takes before it is written out; each column family has up to three.
    pub memtable_bytes: usize,
    /// Writes are refused while less is free on the device, so that running work, flushes and compactions still have
    /// space.
    pub reserve_bytes: u64,
}

/// What a database has in memory.
#[derive(Clone, Copy, Debug, Default)]
pub struct DbMemory {
    pub block_cache_bytes: u64,
    /// Writes that are in no table yet.
    pub memtable_bytes: u64,
    /// Indexes and Bloom filters of the open tables.
    pub table_index_bytes: u64,
}

impl Add for DbMemory {
    type Output = DbMemory;

    fn add(self, other: DbMemory) -> DbMemory {
        DbMemory {
            block_cache_bytes: self.block_cache_bytes + other.block_cache_bytes,
            memtable_bytes: self.memtable_bytes + other.memtable_bytes,
            table_index_bytes: self.table_index_bytes + other.table_index_bytes,
        }
    }
}

/// Contains the format version as text; written once the database has been created.
const VERSION_FILE: &str = "format_version";
/// RocksDB's file that names the manifest.
pub(crate) const CURRENT: &str = "CURRENT";
pub(crate) const DB_FOLDER: &str = "db";

/// Beside the folder of a database: the links of a second instance, and RocksDB's name for them while it makes them.
const LINKS_FOLDER: &str = "links";
const UNFINISHED_LINKS_FOLDER: &str = "links.tmp";
/// What a second instance keeps in memory, and open: little, as it reads everything once.
const LINKS_CACHE_BYTES: usize = 8 << 20;
const LINKS_OPEN_MAX: i32 = 256;

/// One open RocksDB in its folder.
pub(crate) struct Rocks {
    pub(crate) db: DB,
    /// For a second instance, that of the first.
    folder: PathBuf,
    pub(crate) settings: DbSettings,
    damaged_advice: &'static str,
    spared_families: &'static [&'static str],
    first_damage: Once,
    faults: Faults,
    /// Of a second instance. After `db`, so that they are removed when it is closed.
    links: Option<Links>,
}

/// A folder with links to the files of a database.
struct Links(PathBuf);

impl Drop for Links {
    fn drop(&mut self) {
        // The next start tries again.
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// The differences between the two databases.
pub(crate) struct Schema {
    /// Column families and the options that differ from the common ones.
    pub(crate) families: Vec<(&'static str, Options)>,
    pub(crate) options: Options,
    /// What to do when stored bytes are damaged.
    pub(crate) damaged_advice: &'static str,
    /// These families are no longer compacted once corruption has been found.
    pub(crate) spared_families: &'static [&'static str],
}

/// Options that both databases have in common.
pub(crate) fn common_options() -> Options {
    let mut options = Options::default();
    options.set_paranoid_checks(true);
    options.set_max_open_files(512);
    options.set_max_background_jobs(2);
    options.set_keep_log_file_num(4);
    // `LOG` is kept small by its level, not by a size limit: if RocksDB cannot create the next file, as on a full disk, it
    // flushes the closed one and crashes.
    options.set_log_level(rocksdb::LogLevel::Warn);
    options.set_stats_dump_period_sec(0);
    options
}

/// Options of one column family, with a Bloom filter over whole keys if point reads go to it. Without a `cache`, no block is kept:
/// for what is read once.
pub(crate) fn family_options(settings: &DbSettings, cache: Option<&Cache>, has_bloom: bool) -> Options {
    let mut table = BlockBasedOptions::default();
    match cache {
        Some(cache) => table.set_block_cache(cache),
        None => table.disable_cache(),
    }
    // The families with a Bloom filter are read by key, and each lookup reads, checks and decompresses a whole block.
    table.set_block_size(if has_bloom { 4 << 10 } else { 16 << 10 });
    if has_bloom {
        table.set_bloom_filter(10.0, false);
    }
    let mut options = Options::default();
    options.set_block_based_table_factory(&table);
    options.set_write_buffer_size(settings.memtable_bytes);
    options.set_max_write_buffer_number(3);
    options
}

/// Lets a test process end as the server does (`server::exit`): threads may still be closing a database, which would fail
/// beside the static destructors of RocksDB. The last function that is registered runs first. Integration tests use the
/// library without `cfg(test)`, but with debug assertions.
#[cfg(all(debug_assertions, target_env = "gnu"))]
fn skip_static_destructors() {
    use std::ffi::{c_int, c_void};
    // # Safety
    // The function must be callable until the process has ended.
    unsafe extern "C" {
        fn on_exit(function: extern "C" fn(c_int, *mut c_void), argument: *mut c_void) -> c_int;
    }
    extern "C" fn end(status: c_int, _: *mut c_void) {
        // SAFETY: ends the process without running any code of this program or of its libraries.
        unsafe { libc::_exit(status) }
    }
    // SAFETY: as glibc declares it; the function uses no argument.
    unsafe { on_exit(end, std::ptr::null_mut()) };
}

impl Rocks {
    /// Opens the database in `folder`, creating both if there is nothing yet.
    pub(crate) fn open(folder: &Path, settings: &DbSettings, mut schema: Schema) -> Result<Rocks, StorageError> {
        let advice = schema.damaged_advice;
        let db_folder = folder.join(DB_FOLDER);
        fs::create_dir_all(&db_folder).map_err(|error| from_io(folder, &error))?;
        for left in [LINKS_FOLDER, UNFINISHED_LINKS_FOLDER] {
            // Usually there is none.
            let _ = fs::remove_dir_all(folder.join(left));
        }
        let is_new = !is_version_known(folder, advice)?;
        // Created only if the version file does not exist yet: a missing CURRENT must not lead to an empty database.
        schema.options.create_if_missing(is_new);
        schema.options.create_missing_column_families(is_new);
        // Otherwise a nearly empty write-ahead log takes as much disk space as a full memtable.
        let options = schema.options.get_options_from_string("allow_fallocate=false");
        // RocksDB requires a default family.
        schema.families.push((DEFAULT_COLUMN_FAMILY_NAME, Options::default()));
        let db = options
            .and_then(|options| DB::open_cf_with_opts(&options, &db_folder, schema.families))
            .map_err(|error| from_open(&db_folder, &error, advice))?;
        #[cfg(all(debug_assertions, target_env = "gnu"))]
        skip_static_destructors();
        let rocks = Rocks {
            db,
            folder: db_folder,
            settings: *settings,
            damaged_advice: advice,
            spared_families: schema.spared_families,
            first_damage: Once::new(),
            faults: Faults::default(),
            links: None,
        };
        if is_new {
            if rocks.db.latest_sequence_number() > 0 {
                let path = folder.join(VERSION_FILE);
                return Err(StorageError::Damaged {
                    path,
                    what: "the file is missing, but the database is not empty".to_owned(),
                    advice,
                });
            }
            write_version(folder).map_err(|error| from_io(folder, &error))?;
        }
        Ok(rocks)
    }

    /// Opens the database a second time, read-only, over links to its files. There everything comes from the disk, as at the
    /// next start, and not from what this instance or the system has in memory. Meanwhile this one goes on; the links keep
    /// the files that it deletes. `flushes`: what is only in memory is written first. Damage counts as this instance's.
    pub(crate) fn reopened(&self, flushes: bool) -> Result<Rocks, StorageError> {
        self.check_small_files()?;
        let links = Links(self.folder.with_file_name(LINKS_FOLDER));
        let folder = links.0.as_path();
        let _ = fs::remove_dir_all(folder);
        // Where files cannot have two names, RocksDB would copy the whole database.
        fs::create_dir(folder)
            .and_then(|()| fs::hard_link(self.folder.join(CURRENT), folder.join(CURRENT)))
            .and_then(|()| fs::remove_dir_all(folder))
            .map_err(|error| from_io(folder, &error))?;
        let log_bytes_max = if flushes { 0 } else { u64::MAX };
        Checkpoint::new(&self.db)
            .and_then(|checkpoint| checkpoint.create_checkpoint_with_log_size(folder, log_bytes_max))
            .map_err(|error| self.error(&error))?;
        // Some file systems have no direct reads.
        let db = open_links(folder, true).or_else(|_| open_links(folder, false)).map_err(|error| {
            let error = from_open(&self.folder, &error, self.damaged_advice);
            self.faults.recorded(unreadable_as_damaged(error, self.damaged_advice))
        })?;
        Ok(Rocks {
            db,
            folder: self.folder.clone(),
            settings: DbSettings { reserve_bytes: 0, ..self.settings },
            damaged_advice: self.damaged_advice,
            spared_families: &[],
            first_damage: Once::new(),
            faults: self.faults.clone(),
            links: Some(links),
        })
    }

    /// Checks the files that only a start reads, and of which a second instance has its own.
    fn check_small_files(&self) -> Result<(), StorageError> {
        let folder = self.folder.parent().unwrap_or(&self.folder);
        if !matches!(is_version_known(folder, self.damaged_advice), Ok(true)) {
            tracing::warn!(folder = %folder.display(), "the file with the format version was damaged; rewriting it");
            write_version(folder).map_err(|error| from_io(folder, &error))?;
        }
        let manifest = || synced::manifest(&self.folder);
        // It may have been replaced just then.
        manifest().or_else(|_| manifest()).map(drop).map_err(|error| self.damaged(format!("{CURRENT}: {error}")))
    }

    /// The folder RocksDB writes to.
    pub(crate) fn folder(&self) -> &Path {
        &self.folder
    }

    /// A column family of the schema this database was opened with.
    pub(crate) fn family(&self, name: &'static str) -> &ColumnFamily {
        match self.db.cf_handle(name) {
            Some(family) => family,
            None => unreachable!("column family {name} was opened with the database"),
        }
    }

    /// What these column families have in memory. They share one block cache, if they have any.
    pub(crate) fn memory(&self, families: &[&'static str]) -> DbMemory {
        let values = |property: &'static properties::PropName| {
            families.iter().filter_map(move |name| self.db.property_int_value_cf(self.family(name), property).ok()?)
        };
        DbMemory {
            block_cache_bytes: values(properties::BLOCK_CACHE_USAGE).max().unwrap_or(0),
            memtable_bytes: values(properties::SIZE_ALL_MEM_TABLES).sum(),
            table_index_bytes: values(properties::ESTIMATE_TABLE_READERS_MEM).sum(),
        }
    }

    /// Writes the memtables of these column families to tables, and waits for that.
    pub(crate) fn flush(&self, families: &[&'static str]) -> Result<(), StorageError> {
        let families: Vec<&ColumnFamily> = families.iter().map(|name| self.family(name)).collect();
        let mut options = FlushOptions::default();
        options.set_wait(true);
        self.db.flush_cfs_opt(&families, &options).map_err(|error| self.write_error(&error))
    }

    /// Bytes of the device that others should leave free.
    pub(crate) fn reserve_bytes(&self) -> u64 {
        self.settings.reserve_bytes
    }

    /// Fails while less than the reserve is free on the device. What `makes_room` may use up half of it.
    pub(crate) fn check_free_space(&self, makes_room: impl FnOnce() -> bool) -> Result<(), StorageError> {
        self.check_free_space_in(&self.folder, makes_room)
    }

    /// The same for the device of `folder`, where other files are being written.
    pub(crate) fn check_free_space_in(
        &self,
        folder: &Path,
        makes_room: impl FnOnce() -> bool,
    ) -> Result<(), StorageError> {
        let free = free_bytes(folder).map_err(|error| from_io(folder, &error))?;
        match free >= self.reserve_bytes() || (free >= self.reserve_bytes() / 2 && makes_room()) {
            true => Ok(()),
            false => Err(StorageError::OutOfDisk { path: folder.to_owned() }),
        }
    }

    /// Free bytes on the device beyond the reserve; 0 if nobody knows.
    pub(crate) fn spare_bytes(&self) -> u64 {
        self.free_bytes().saturating_sub(self.reserve_bytes())
    }

    /// Free bytes on the device, the reserve included; 0 if nobody knows.
    pub(crate) fn free_bytes(&self) -> u64 {
        free_bytes(&self.folder).unwrap_or(0)
    }

    /// The error for work that the device has no room for.
    pub(crate) fn out_of_disk(&self) -> StorageError {
        StorageError::OutOfDisk { path: self.folder.clone() }
    }

    /// Converts an error of RocksDB.
    pub(crate) fn error(&self, error: &rocksdb::Error) -> StorageError {
        let error = from_rocks(&self.folder, error, self.damaged_advice);
        if error.is_damage() {
            // The read that has failed may itself cause a compaction, by releasing its snapshot.
            self.first_damage.call_once(|| _ = self.stop_compactions());
        }
        self.faults.recorded(match self.links {
            Some(_) => unreadable_as_damaged(error, self.damaged_advice),
            None => error,
        })
    }

    /// Stops automatic compactions until the database is reopened. One that met a corrupted block would end all writes.
    pub(crate) fn stop_compactions(&self) -> Result<(), rocksdb::Error> {
        let stop = [("disable_auto_compactions", "true")];
        self.spared_families.iter().try_for_each(|name| self.db.set_options_cf(self.family(name), &stop))
    }

    /// As [`Rocks::error`], for writes, flushes and syncs.
    ///
    /// RocksDB recovers by itself once a full disk has space again. After any other I/O error, in background work too,
    /// it refuses all writes until it is reopened, as a part of its memtables may be on disk. So it does once a compaction has met
    /// damage.
    pub(crate) fn write_error(&self, error: &rocksdb::Error) -> StorageError {
        let is_io = error.kind() == ErrorKind::IOError;
        let error = self.error(error);
        if error.is_damage() || is_io && !matches!(error, StorageError::OutOfDisk { .. }) {
            self.faults.record_halt(&error);
        }
        error
    }

    /// The faults that have been recorded, and those that will be.
    pub(crate) fn faults(&self) -> Faults {
        self.faults.clone()
    }

    /// The error for a value that could not be decoded.
    pub(crate) fn decode_error(&self, family: &str, key: &[u8], error: DecodeError) -> StorageError {
        match error {
            DecodeError::NewerVersion(found) => {
                StorageError::FormatVersion { path: self.folder.clone(), found, supported: FORMAT_VERSION }
            }
            DecodeError::Malformed(what) => self.damaged(format!("{what} (column family {family}, key {})", hex(key))),
        }
    }

    /// The error for stored data that contradicts other data.
    pub(crate) fn damaged(&self, what: String) -> StorageError {
        self.faults.recorded(StorageError::Damaged { path: self.folder.clone(), what, advice: self.damaged_advice })
    }

    /// The stored value of `key`.
    pub(crate) fn value(&self, family: &'static str, key: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
        self.db.get_cf(self.family(family), key).map_err(|error| self.error(&error))
    }

    /// An iterator over `start..end` of a column family, on its first entry.
    pub(crate) fn range(&self, family: &'static str, start: Vec<u8>, end: Vec<u8>) -> DBRawIterator<'_> {
        let mut raw = self.db.raw_iterator_cf_opt(self.family(family), bounds(start, end));
        raw.seek_to_first();
        raw
    }
}

/// Opens the links to a database's files.
fn open_links(folder: &Path, is_direct: bool) -> Result<DB, rocksdb::Error> {
    let mut options = common_options();
    // Without this, RocksDB cannot open a database that keeps account of its logs (`raftdb`) for reading only.
    options.set_track_and_verify_wals_in_manifest(true);
    options.set_max_open_files(LINKS_OPEN_MAX);
    // Each point is looked up in all tables of level 0, which pile up while corruption stops compactions. In a cache with many shards,
    // these tables would evict each other, and be opened again for every point.
    options.set_table_cache_num_shard_bits(0);
    options.set_use_direct_reads(is_direct);
    let settings = DbSettings { block_cache_bytes: LINKS_CACHE_BYTES, memtable_bytes: 1 << 20, reserve_bytes: 0 };
    // In one shard: a block with a large payload would fit none of many, and be read again for each id in its range.
    let mut cache = LruCacheOptions::default();
    cache.set_capacity(settings.block_cache_bytes);
    cache.set_num_shard_bits(0);
    let cache = Cache::new_lru_cache_opts(&cache);
    let families = DB::list_cf(&options, folder)?;
    let families = families.into_iter().map(|name| (name, family_options(&settings, Some(&cache), false)));
    DB::open_cf_with_opts_for_read_only(&options, folder, families, false)
}

/// Read options of a scan over `start..end`.
pub(crate) fn bounds(start: Vec<u8>, end: Vec<u8>) -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_iterate_range(start..end);
    options.set_total_order_seek(true);
    options
}

/// Whether the version file exists. Fails if this program does not know the version.
fn is_version_known(folder: &Path, advice: &'static str) -> Result<bool, StorageError> {
    let path = folder.join(VERSION_FILE);
    let text = match fs::read_to_string(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(from_io(&path, &error)),
    };
    match text.trim().parse::<u8>() {
        Ok(FORMAT_VERSION) => Ok(true),
        Ok(found) if found > FORMAT_VERSION => {
            Err(StorageError::FormatVersion { path, found, supported: FORMAT_VERSION })
        }
        _ => Err(StorageError::Damaged {
            path,
            what: format!("it contains {:?} instead of a version", text.trim()),
            advice,
        }),
    }
}

/// Atomic, also in a power cut: renames a synced temporary file, then syncs the folder.
fn write_version(folder: &Path) -> io::Result<()> {
    let temporary = folder.join("format_version.new");
    let mut file = File::create(&temporary)?;
    writeln!(file, "{FORMAT_VERSION}")?;
    file.sync_all()?;
    fs::rename(&temporary, folder.join(VERSION_FILE))?;
    File::open(folder)?.sync_all()
}

/// Bytes an unprivileged process may still write on the device of `path`.
pub fn free_bytes(path: &Path) -> io::Result<u64> {
    let path = std::ffi::CString::new(path.as_os_str().as_bytes())?;
    let mut stat = MaybeUninit::<libc::statvfs>::uninit();
    // SAFETY: `path` is NUL-terminated and `stat` is valid for writes for the length of the call.
    if unsafe { libc::statvfs(path.as_ptr(), stat.as_mut_ptr()) } != 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: statvfs returned 0, so it has filled the structure.
    let stat = unsafe { stat.assume_init() };
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Converts an I/O error.
pub(crate) fn from_io(path: &Path, error: &io::Error) -> StorageError {
    if error.kind() == io::ErrorKind::StorageFull {
        StorageError::OutOfDisk { path: path.to_owned() }
    } else {
        StorageError::Failed { path: path.to_owned(), what: error.to_string() }
    }
}

/// What a device does not give back is lost.
fn unreadable_as_damaged(error: StorageError, advice: &'static str) -> StorageError {
    match error {
        StorageError::Failed { path, what } if what.contains("Input/output error") => {
            StorageError::Damaged { path, what, advice }
        }
        error => error,
    }
}

/// The message of an error. It names the files in `folder`, also if a second instance has read them through its links.
fn message_of(folder: &Path, error: &rocksdb::Error) -> String {
    let links = folder.with_file_name(LINKS_FOLDER);
    let message: &str = error.as_ref();
    message.replace(&format!("{}/", links.display()), &format!("{}/", folder.display()))
}

/// Converts an error of opening a database: files that are missing or truncated count as damage too.
fn from_open(folder: &Path, error: &rocksdb::Error, advice: &'static str) -> StorageError {
    let message = message_of(folder, error);
    let missing =
        ["No such file or directory", "does not exist", "Column family not found", "Column families not opened"];
    if missing.iter().any(|text| message.contains(text)) {
        let path = file_in_message(folder, &message);
        return StorageError::Damaged { path, what: message, advice };
    }
    from_rocks(folder, error, advice)
}

fn from_rocks(folder: &Path, error: &rocksdb::Error, advice: &'static str) -> StorageError {
    let message = message_of(folder, error);
    // Both mean ENOSPC. The second is RocksDB's own, while a background write waits for space.
    if message.contains("No space left on device") || message.contains("Space limit reached") {
        return StorageError::OutOfDisk { path: folder.to_owned() };
    }
    let path = file_in_message(folder, &message);
    // RocksDB opens blob files only when it reads them, so a start does not notice that one is missing.
    let lacks_blobs = path.extension().is_some_and(|extension| extension == "blob") && message.contains("No such file");
    match error.kind() == ErrorKind::Corruption || lacks_blobs {
        true => StorageError::Damaged { path, what: message, advice },
        false => StorageError::Failed { path, what: message },
    }
}

/// The file in `folder` that a message of RocksDB names, or the folder.
fn file_in_message(folder: &Path, message: &str) -> PathBuf {
    let Some(start) = folder.to_str().and_then(|prefix| message.find(&format!("{prefix}/"))) else {
        return folder.to_owned();
    };
    let name = message.get(start..).unwrap_or_default();
    let end = name.find([' ', ':', ',', ';', '\'', '"']).unwrap_or(name.len());
    PathBuf::from(name.get(..end).unwrap_or_default().trim_end_matches('.'))
}
