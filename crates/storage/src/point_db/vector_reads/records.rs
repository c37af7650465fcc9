//! Finds the dense vectors and multivectors in the files of the column family `vectors`.
//!
//! Long vectors are in blob files. Short ones, and those that were [loaded in bulk](crate::point_db::bulk), are in the tables. These tables are not compressed, so both kinds of file contain the values
//! as they were written. RocksDB has no call that returns the offset of a value. If a later version changes its layout, no vectors are found
//! here, reads become slower, and a test fails.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;

use super::{checksum, tag};
use crate::blob_files::BlobFile;
use crate::values;

const READ_BYTES: usize = 256 << 10;
/// A block has a restart offset for every so many entries.
const RESTART_INTERVAL: usize = 16;
/// A block ends with the number of its restart offsets, its kind of compression and a checksum.
const BLOCK_END_BYTES: usize = 4 + 1 + 4;
/// A key in a table ends with the type of its entry and a sequence number.
const KEY_END_BYTES: usize = 8;
/// No key and no dense vector is longer. A longer multivector in a table is looked up instead.
const ENTRY_BYTES_MAX: usize = 1 << 20;

/// The [tag] of a vector, and its offset in a file.
pub(super) type Record = [u32; 2];

fn record(key: &[u8], value: &[u8], offset: u64) -> Option<Record> {
    Some([tag(key, checksum(&values::decode_dense(value)?)), offset.try_into().ok()?])
}

pub(super) fn in_blob_file(file: &BlobFile) -> Vec<Record> {
    file.records_with_offsets().filter_map(|((key, value), offset)| record(&key, &value, offset)).collect()
}

/// The list ends early if the file cannot be read or understood.
pub(super) fn in_table(path: &Path, entry_count: u64) -> Vec<Record> {
    let Ok(file) = File::open(path) else { return Vec::new() };
    let input = BufReader::with_capacity(READ_BYTES, file);
    let mut table = Table { input, offset: 0, block_entries: 0, key: Vec::new(), value: Vec::new() };
    (0..entry_count).map_while(|_| table.next_entry().ok()).flatten().collect()
}

/// Reads the data blocks with which a table begins.
struct Table {
    input: BufReader<File>,
    offset: u64,
    /// The number of entries that have been read from the current block.
    block_entries: usize,
    key: Vec<u8>,
    value: Vec<u8>,
}

impl Table {
    /// An entry has three lengths: of the bytes that it shares with the previous key, of the rest of its key, and of its value.
    fn next_entry(&mut self) -> io::Result<Option<Record>> {
        let (mut shared, mut unshared) = (self.length()?, self.length()?);
        // No key is empty, so these zeros begin the first restart offset, which follows the last entry of a block.
        if (shared, unshared) == (0, 0) {
            let rest = 4 * std::mem::take(&mut self.block_entries).div_ceil(RESTART_INTERVAL) + BLOCK_END_BYTES - 2;
            self.input.seek_relative(rest as i64)?;
            self.offset += rest as u64;
            (shared, unshared) = (self.length()?, self.length()?);
        }
        let value_len = self.length()?;
        if shared > self.key.len() || !(KEY_END_BYTES..=ENTRY_BYTES_MAX).contains(&(shared + unshared)) {
            return Err(io::ErrorKind::InvalidData.into());
        }
        self.key.resize(shared + unshared, 0);
        self.value.resize(if value_len <= ENTRY_BYTES_MAX { value_len } else { 0 }, 0);
        self.input.read_exact(&mut self.key[shared..])?;
        self.input.read_exact(&mut self.value)?;
        self.input.seek_relative((value_len - self.value.len()) as i64)?;
        self.offset += (unshared + value_len) as u64;
        self.block_entries += 1;
        let (key, end) = self.key.split_at(self.key.len() - KEY_END_BYTES);
        // The other types are deletions and references to blob files.
        let is_value = end[0] == 1;
        Ok(is_value.then(|| record(key, &self.value, self.offset - value_len as u64)).flatten())
    }

    /// Reads a varint.
    fn length(&mut self) -> io::Result<usize> {
        let mut length = 0;
        for shift in (0..u32::BITS).step_by(7) {
            let byte = *self.input.fill_buf()?.first().ok_or(io::ErrorKind::UnexpectedEof)?;
            self.input.consume(1);
            self.offset += 1;
            length |= usize::from(byte & 0x7F) << shift;
            if byte < 0x80 {
                return Ok(length);
            }
        }
        Err(io::ErrorKind::InvalidData.into())
    }
}
