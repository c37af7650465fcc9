//! One file of RocksDB that may contain vectors.
//!
//! Its records are saved in `kvdb/locations/NUMBER`, so that a start need not read the vectors. That file has a tag and an offset for each
//! vector, and a CRC-32, all as little-endian `u32`. It is not synced, and is written again if it is missing or corrupted.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use super::direct::DirectFile;
use super::mapping::Mapping;
use super::records::{self, Record};
use crate::StorageError;
use crate::blob_files::BlobFile;
use crate::point_db::VECTORS;
use crate::rocks::Rocks;

/// A cloud volume charges a sequential read of this size like a random one.
const BYTES_PER_OPERATION: u64 = 256 << 10;

/// A file as RocksDB lists it.
pub(super) struct Listed {
    pub(super) number: u32,
    path: PathBuf,
    bytes: u64,
    kind: Kind,
}

enum Kind {
    Blobs(BlobFile),
    Table { entry_count: u64 },
}

impl Listed {
    /// Returns the files that are in use, oldest first.
    pub(super) fn all(rocks: &Rocks) -> Result<Vec<Listed>, StorageError> {
        let tables = rocks.db.live_files().map_err(|error| rocks.error(&error))?;
        let tables = tables.into_iter().filter(|table| table.column_family_name == VECTORS).filter_map(|table| {
            let name = table.name.trim_start_matches('/');
            let (number, kind) =
                (name.strip_suffix(".sst")?.parse().ok()?, Kind::Table { entry_count: table.num_entries });
            Some(Listed { number, path: rocks.folder().join(name), bytes: table.size as u64, kind })
        });
        let blobs = BlobFile::all(rocks)?.into_iter().filter_map(|file| {
            let (number, path) = (file.number.try_into().ok()?, file.path.clone());
            Some(Listed { number, path, bytes: file.file_bytes(), kind: Kind::Blobs(file) })
        });
        let mut files: Vec<Listed> = tables.chain(blobs).collect();
        files.sort_unstable_by_key(|file| file.number);
        Ok(files)
    }

    /// Returns the records that were saved in `directory`, or finds and saves them.
    pub(super) fn records(&self, directory: &Path) -> Vec<Record> {
        let path = directory.join(self.number.to_string());
        fs::read(&path).ok().and_then(|saved| self.decode(&saved)).unwrap_or_else(|| {
            let records = match &self.kind {
                Kind::Blobs(file) => records::in_blob_file(file),
                Kind::Table { entry_count } => records::in_table(&self.path, *entry_count),
            };
            let mut bytes: Vec<u8> = records.as_flattened().iter().flat_map(|word| word.to_le_bytes()).collect();
            bytes.extend(self.checksum(&bytes));
            // Without the file, the next start only takes longer.
            let _ = fs::create_dir_all(directory).and_then(|()| fs::write(path, bytes));
            records
        })
    }

    fn decode(&self, saved: &[u8]) -> Option<Vec<Record>> {
        let (bytes, _) = saved.split_last_chunk().filter(|(bytes, checksum)| self.checksum(bytes) == **checksum)?;
        Some(bytes.as_chunks().0.as_chunks().0.iter().map(|words| words.map(u32::from_le_bytes)).collect())
    }

    /// It also covers the size of RocksDB's file, because a renewed database uses the same numbers for other files.
    fn checksum(&self, bytes: &[u8]) -> [u8; 4] {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&self.bytes.to_le_bytes());
        hasher.update(bytes);
        hasher.finalize().to_le_bytes()
    }
}

/// A file from which vectors are read.
pub(super) struct VectorFile {
    path: PathBuf,
    pub(super) bytes: u64,
    /// If this is false, the file is opened for each read, because the process has too few descriptors.
    stays_open: bool,
    cached: OnceLock<Arc<File>>,
    /// `None` means that the file system has no direct I/O.
    direct: OnceLock<Option<Arc<DirectFile>>>,
    /// The reads that have missed the page cache since the file was last loaded into it.
    misses: AtomicU64,
    /// Whether it has been read since the last call of [`VectorFile::follow_page_cache`].
    is_read: AtomicBool,
}

impl VectorFile {
    pub(super) fn new(Listed { path, bytes, .. }: Listed, stays_open: bool) -> VectorFile {
        let (cached, direct, misses, is_read) = Default::default();
        VectorFile { path, bytes, stays_open, cached, direct, misses, is_read }
    }

    pub(super) fn note_read(&self) {
        // The flag is read first, so that searches do not contend for its cache line.
        if !self.is_read.load(Ordering::Relaxed) {
            self.is_read.store(true, Ordering::Relaxed);
        }
    }

    /// Opens the file for reads through the page cache, without read-ahead. This fails if RocksDB has just deleted it.
    pub(super) fn cached(&self) -> Option<Arc<File>> {
        if let Some(file) = self.cached.get() {
            return Some(Arc::clone(file));
        }
        let file = Arc::new(File::open(&self.path).ok()?);
        // SAFETY: this is a hint about a descriptor that is open.
        unsafe { libc::posix_fadvise(file.as_raw_fd(), 0, 0, libc::POSIX_FADV_RANDOM) };
        Some(if self.stays_open { Arc::clone(self.cached.get_or_init(|| file)) } else { file })
    }

    pub(super) fn direct(&self) -> Option<Arc<DirectFile>> {
        let open = || {
            let file = OpenOptions::new().read(true).custom_flags(libc::O_DIRECT).open(&self.path).ok()?;
            DirectFile::new(file).map(Arc::new)
        };
        self.stays_open.then(|| self.direct.get_or_init(open).clone())?
    }

    pub(super) fn note_miss(&self) {
        self.misses.fetch_add(1, Ordering::Relaxed);
    }

    /// Loads the file into the page cache if its misses have cost as many I/O operations as that takes, and returns whether it did.
    pub(super) fn load_if_missed(&self) -> bool {
        let is_due = self.misses.load(Ordering::Relaxed) > self.bytes / BYTES_PER_OPERATION;
        if is_due {
            let input = File::open(&self.path).map(|file| BufReader::with_capacity(BYTES_PER_OPERATION as usize, file));
            // Errors are reported by those who read the vectors.
            let _ = input.and_then(|mut input| io::copy(&mut input, &mut io::sink()));
            self.misses.store(0, Ordering::Relaxed);
        }
        is_due
    }

    /// If the file is in use, this maps or unmaps it, depending on whether it is in the page cache.
    pub(super) fn follow_page_cache(&self, mapping: &mut Option<Arc<Mapping>>) {
        if self.is_read.swap(false, Ordering::Relaxed) {
            *mapping = match mapping.take() {
                Some(mapping) => mapping.is_cached().then_some(mapping),
                None => File::open(&self.path).ok().and_then(|file| Mapping::of_cached(&file)).map(Arc::new),
            };
        }
    }
}
