//! The blob files of both databases: how much garbage each has, and its records.
//!
//! RocksDB deletes a blob file when nothing in it is in use. It can move the values of the oldest files, but not those of a file that is
//! chosen by its garbage, and it has no call that lists the keys of a file. So the files are read here. Their records only say which keys
//! to look up: nothing that is stored depends on them.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use rocksdb::{Options, properties};

use crate::StorageError;
use crate::point_db::VECTORS;
use crate::rocks::Rocks;

const FILE_HEADER_BYTES: i64 = 30;
/// The lengths of the key and of the value, an expiration time, and two checksums.
const RECORD_HEADER_BYTES: usize = 32;
const READ_BYTES: usize = 256 << 10;
pub(crate) const FOOTER_BYTES: u64 = 32;
/// The first bytes of a footer.
const MAGIC: [u8; 4] = 0x0024_8f37_u32.to_le_bytes();

/// A key and its value.
pub(crate) type Record = (Vec<u8>, Vec<u8>);

/// One blob file.
pub(crate) struct BlobFile {
    /// Newer files have higher ones.
    pub(crate) number: u64,
    pub(crate) path: PathBuf,
    record_count: u64,
    pub(crate) bytes: u64,
    /// Of values that are deleted or overwritten. They count once a compaction has removed their keys.
    pub(crate) garbage_bytes: u64,
}

impl BlobFile {
    /// Returns the files of the vectors that are in use, oldest first.
    pub(crate) fn all(rocks: &Rocks) -> Result<Vec<BlobFile>, StorageError> {
        BlobFile::of_family(rocks, VECTORS)
    }

    fn of_family(rocks: &Rocks, family: &'static str) -> Result<Vec<BlobFile>, StorageError> {
        let text = rocks.db.property_value_cf(rocks.family(family), properties::SSTABLES);
        let text = text.map_err(|error| rocks.error(&error))?.unwrap_or_default();
        let parse = |line: &str| {
            let field = |name: &str| line.split(' ').skip_while(|word| *word != name).nth(1)?.parse::<u64>().ok();
            let number = field("blob_file_number:")?;
            Some(BlobFile {
                number,
                path: rocks.folder().join(format!("{number:06}.blob")),
                record_count: field("total_blob_count:")?,
                bytes: field("total_blob_bytes:")?,
                garbage_bytes: field("garbage_blob_bytes:")?,
            })
        };
        Ok(text.lines().filter_map(parse).collect())
    }

    pub(crate) fn live_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.garbage_bytes)
    }

    /// Returns the offset at which its records end.
    pub(crate) fn file_bytes(&self) -> u64 {
        FILE_HEADER_BYTES as u64 + self.bytes
    }

    /// Whether at least one byte in so many is garbage.
    pub(crate) fn has_garbage(&self, one_in: u64) -> bool {
        self.garbage_bytes * one_in >= self.bytes
    }

    /// Its records, garbage included. They end early if the file cannot be read: RocksDB may have deleted it by now, and damage is
    /// reported by those who read the points.
    pub(crate) fn records(&self) -> impl Iterator<Item = Record> {
        let open = || {
            let mut file = BufReader::with_capacity(READ_BYTES, File::open(&self.path)?);
            file.seek_relative(FILE_HEADER_BYTES).map(|()| file)
        };
        let mut file = open().ok();
        (0..self.record_count).map_while(move |_| self.read_record(file.as_mut()?).ok())
    }

    /// Returns the same records, each with the offset of its value.
    pub(crate) fn records_with_offsets(&self) -> impl Iterator<Item = (Record, u64)> {
        self.records().scan(FILE_HEADER_BYTES as u64, |end, (key, value)| {
            *end += (RECORD_HEADER_BYTES + key.len() + value.len()) as u64;
            let offset = *end - value.len() as u64;
            Some(((key, value), offset))
        })
    }

    fn read_record(&self, file: &mut impl Read) -> io::Result<Record> {
        let mut header = [[0; 8]; RECORD_HEADER_BYTES / 8];
        file.read_exact(header.as_flattened_mut())?;
        let [key_len, value_len, ..] = header.map(u64::from_le_bytes);
        if key_len.saturating_add(value_len) > self.bytes {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let (mut key, mut value) = (vec![0; key_len as usize], vec![0; value_len as usize]);
        file.read_exact(&mut key)?;
        file.read_exact(&mut value)?;
        Ok((key, value))
    }
}

/// Gives each very large value of a column family a file of its own, which RocksDB deletes with the value's key. Compactions and scans hold
/// one block of each table that they merge, so such values in the tables could take all memory.
pub(crate) fn separate_large_values(family: &mut Options) {
    const BYTES_MIN: u64 = 4 << 20;
    family.set_enable_blob_files(true);
    family.set_min_blob_size(BYTES_MIN);
    family.set_blob_file_size(1);
}

/// Returns the size of a column family's blob files, garbage included.
pub(crate) fn total_bytes(rocks: &Rocks, family: &'static str) -> Result<u64, StorageError> {
    Ok(BlobFile::of_family(rocks, family)?.iter().map(|file| file.bytes).sum())
}

/// Returns the paths of all blob files in a directory.
pub(crate) fn list(directory: &Path) -> BTreeSet<PathBuf> {
    let paths = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.filter(|path| path.extension().is_some_and(|extension| extension == "blob")).collect()
}

/// Removes the files that were being written during a crash. RocksDB keeps a file without a footer forever, with the deleted vectors in it.
/// `found` must have been listed before the database was opened, so that it has no file that is being written now.
pub(crate) fn remove_unfinished(
    rocks: &Rocks,
    families: &[&'static str],
    mut found: BTreeSet<PathBuf>,
) -> Result<(), StorageError> {
    for family in families {
        BlobFile::of_family(rocks, family)?.iter().for_each(|used| _ = found.remove(&used.path));
    }
    for path in found.iter().filter(|path| has_footer(path).is_ok_and(|has_footer| !has_footer)) {
        // After an error, the next start tries again.
        let _ = fs::remove_file(path);
    }
    Ok(())
}

fn has_footer(path: &Path) -> io::Result<bool> {
    let (file, mut first) = (File::open(path)?, [0; MAGIC.len()]);
    let start = file.metadata()?.len().checked_sub(FOOTER_BYTES).filter(|start| *start >= FILE_HEADER_BYTES as u64);
    start.map_or(Ok(false), |start| file.read_exact_at(&mut first, start).map(|()| first == MAGIC))
}
