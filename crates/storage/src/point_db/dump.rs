//! A dump of a shard in one file, for a replica whose next entries are no longer in the log.
//!
//! Layout: `QVRDUMP` and a format version (8 bytes), then blocks: length and CRC-32 of the content (4 bytes each,
//! little-endian), content. The content is a sequence of records: column family (1 byte, its index in [`FAMILIES`]),
//! lengths of key and value (4 bytes each), the key without its shard, the value as stored. An empty block ends the
//! file.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Take, Write};
use std::path::{Path, PathBuf};

use parking_lot::{Mutex, MutexGuard};
use rocksdb::DBRawIterator;

use super::{FAMILIES, META, ReadView, ShardStore, bytes_from_stored, family_number, keys, ranges};
use crate::StorageError;
use crate::rocks::{bounds, from_io};

/// Name of the file.
pub const DUMP_FILE: &str = "state";
const MAGIC: &[u8; 8] = b"QVRDUMP\x01";
/// A block ends once it has this length.
const BLOCK_BYTES: usize = 1 << 20;
/// A dump is written in parts of this size. Between them, it holds no stored values and checks the free space.
const PART_BYTES: usize = 16 << 20;
/// Only a large point makes a block or a value longer than this.
pub(super) const LARGE_BYTES: usize = 4 * BLOCK_BYTES;

/// A process holds one large block at a time, however many shards it loads.
static LARGE_BLOCK: Mutex<()> = Mutex::new(());

/// The column families and ranges of keys that a dump still lacks.
type Remaining = VecDeque<(&'static str, (Vec<u8>, Vec<u8>))>;

const ADVICE: &str = "The snapshot will be transferred again";

impl ReadView<'_> {
    /// Writes the shard into `folder`, as [`DUMP_FILE`], and returns its position. `None` if it has none.
    pub fn dump(&self, folder: &Path) -> Result<Option<Vec<u8>>, StorageError> {
        self.dump_while(folder, || Ok(()))
    }

    /// As [`ReadView::dump`], but fails rather than use up the reserve of the device, or half of it if that `makes_room`, and ends
    /// with the first error of `check`, which is called again and again.
    pub fn dump_beside_reserve(
        &self,
        folder: &Path,
        makes_room: bool,
        check: impl Fn() -> Result<(), StorageError>,
    ) -> Result<Option<Vec<u8>>, StorageError> {
        self.dump_in_turns(folder, makes_room, check)
    }

    /// Like [`ReadView::dump_beside_reserve`]. It calls `take_turn` before each part, and keeps the result until that has been written.
    pub fn dump_in_turns<T>(
        &self,
        folder: &Path,
        makes_room: bool,
        take_turn: impl Fn() -> Result<T, StorageError>,
    ) -> Result<Option<Vec<u8>>, StorageError> {
        let has_space = || self.store.store.rocks.check_free_space_in(folder, || makes_room);
        self.dump_while(folder, || take_turn().and_then(|turn| has_space().map(|()| turn)))
    }

    fn dump_while<T>(
        &self,
        folder: &Path,
        check: impl Fn() -> Result<T, StorageError>,
    ) -> Result<Option<Vec<u8>>, StorageError> {
        let path = folder.join(DUMP_FILE);
        let failed = |error: io::Error| from_io(&path, &error);
        let mut blocks = BlockWriter::new(File::create(&path).map_err(failed)?).map_err(failed)?;
        let of_family = |family| ranges(self.store.prefix, family).into_iter().map(move |range| (family, range));
        let mut remaining: Remaining = FAMILIES.into_iter().flat_map(of_family).collect();
        while !remaining.is_empty() {
            let _turn = check()?;
            self.dump_part(&mut remaining, &mut |family, key, value| {
                blocks.record(family, key, value).map_err(failed)
            })?;
        }
        blocks.finish().map_err(failed)?;
        self.position()
    }

    /// Passes the next [`PART_BYTES`] of records to `write`.
    fn dump_part(
        &self,
        remaining: &mut Remaining,
        write: &mut impl FnMut(&'static str, &[u8], &[u8]) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        let (store, rocks, mut bytes) = (self.store, &self.store.store.rocks, 0);
        while let Some((family, (start, end))) = remaining.pop_front() {
            let mut raw: DBRawIterator<'_> =
                self.snapshot.raw_iterator_cf_opt(rocks.family(family), bounds(start, end.clone()));
            raw.seek_to_first();
            while let Some((stored_key, value)) = raw.item() {
                let key = keys::without_shard(stored_key, family == META);
                write(family, &key.ok_or_else(|| store.invalid_key(family, stored_key))?, value)?;
                bytes += stored_key.len() + value.len();
                if bytes >= PART_BYTES {
                    remaining.push_front((family, ([stored_key, &[0]].concat(), end)));
                    return Ok(());
                }
                raw.next();
            }
            raw.status().map_err(|error| rocks.error(&error))?;
        }
        Ok(())
    }
}

impl ShardStore {
    /// Loads what [`ReadView::dump`] wrote into `folder`; fails if that was not at `position`, unless it is `None`. The
    /// shard must be empty; after an error it may have a part of the data.
    pub fn load(&self, folder: &Path, position: Option<&[u8]>) -> Result<(), StorageError> {
        self.load_blocks(BlockReader::open(folder.join(DUMP_FILE))?, position)
    }

    /// Like [`ShardStore::load`], but reads the file from a stream of `len` bytes.
    pub fn load_stream(&self, input: &mut dyn Read, len: u64) -> Result<(), StorageError> {
        self.load_blocks(BlockReader::new(DUMP_FILE.into(), input, len)?, None)
    }

    fn load_blocks(&self, blocks: BlockReader<impl Read>, position: Option<&[u8]>) -> Result<(), StorageError> {
        self.bulk_load(|load| self.each_record(blocks, position, |family, key, value| load.put(family, &key, value)))
    }

    /// Replaces all data of the shard by what [`ReadView::dump`] wrote into `folder` at `position`, atomically. It
    /// must fit into memory.
    pub fn replace(&self, folder: &Path, position: &[u8]) -> Result<(), StorageError> {
        let mut batch = self.store.deletion_of_all(&[self.prefix]);
        self.each_record(BlockReader::open(folder.join(DUMP_FILE))?, Some(position), |family, key, value| {
            batch.put_cf(self.store.rocks.family(family), key, value);
            Ok(())
        })?;
        self.store.write(batch)
    }

    fn invalid_key(&self, family: &str, key: &[u8]) -> StorageError {
        self.store.rocks.decode_error(family, key, super::DecodeError::Malformed("an invalid key"))
    }

    fn each_record(
        &self,
        mut blocks: BlockReader<impl Read>,
        position: Option<&[u8]>,
        mut visit: impl FnMut(&'static str, Vec<u8>, &[u8]) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        let (own_position, mut found) = (keys::position(self.prefix), None);
        while let Some(block) = blocks.next()? {
            let mut rest = block.content.as_slice();
            while !rest.is_empty() {
                let (family_number, key, value) =
                    split_record(&mut rest).ok_or_else(|| blocks.damaged("a record is truncated"))?;
                let family = FAMILIES
                    .get(usize::from(family_number))
                    .ok_or_else(|| blocks.damaged("a column family is unknown"))?;
                let key = keys::with_shard(key, self.prefix, *family == META);
                let key = key.ok_or_else(|| blocks.damaged("a key is invalid"))?;
                if *family == META && key == own_position {
                    found = Some(value.to_vec());
                }
                visit(family, key, value)?;
            }
        }
        let found = found.map(|stored| bytes_from_stored(&stored)).transpose();
        match found {
            Ok(Some(found)) if position.is_none_or(|position| found == position) => Ok(()),
            _ => Err(blocks.damaged("its position is not the expected one")),
        }
    }
}

/// Reads a dump of `len` bytes, and fails unless all of its checksums are right.
pub fn verify_dump(input: &mut dyn Read, len: u64) -> Result<(), StorageError> {
    let mut blocks = BlockReader::new(DUMP_FILE.into(), input, len)?;
    while blocks.next()?.is_some() {}
    Ok(())
}

/// No key or value comes near 4 GiB, which is RocksDB's limit too.
pub(super) fn push_record(records: &mut Vec<u8>, family: &'static str, key: &[u8], value: &[u8]) {
    push_head(records, family, key, value.len());
    records.extend_from_slice(value);
}

/// Appends a record without its value.
fn push_head(records: &mut Vec<u8>, family: &'static str, key: &[u8], value_len: usize) {
    records.push(family_number(family) as u8);
    [key.len(), value_len].iter().for_each(|len| records.extend_from_slice(&(*len as u32).to_le_bytes()));
    records.extend_from_slice(key);
}

pub(super) fn split_record<'a>(rest: &mut &'a [u8]) -> Option<(u8, &'a [u8], &'a [u8])> {
    let (family_number, after) = rest.split_first()?;
    let (key_len, after) = after.split_first_chunk()?;
    let (value_len, after) = after.split_first_chunk()?;
    let (key, after) = after.split_at_checked(u32::from_le_bytes(*key_len) as usize)?;
    let (value, after) = after.split_at_checked(u32::from_le_bytes(*value_len) as usize)?;
    *rest = after;
    Some((*family_number, key, value))
}

struct BlockWriter {
    out: BufWriter<File>,
    content: Vec<u8>,
}

impl BlockWriter {
    fn new(file: File) -> io::Result<BlockWriter> {
        let mut out = BufWriter::new(file);
        out.write_all(MAGIC)?;
        Ok(BlockWriter { out, content: Vec::new() })
    }

    fn record(&mut self, family: &'static str, key: &[u8], value: &[u8]) -> io::Result<()> {
        push_head(&mut self.content, family, key, value.len());
        if self.content.len() + value.len() >= BLOCK_BYTES {
            return self.block(value);
        }
        self.content.extend_from_slice(value);
        Ok(())
    }

    /// Writes the content as a block that ends with `last_value`. That is not copied, because it may be large.
    fn block(&mut self, last_value: &[u8]) -> io::Result<()> {
        let len = u32::try_from(self.content.len() + last_value.len()).map_err(io::Error::other)?;
        let mut crc = crc32fast::Hasher::new();
        [&self.content, last_value].iter().for_each(|bytes| crc.update(bytes));
        for bytes in [&len.to_le_bytes(), &crc.finalize().to_le_bytes(), self.content.as_slice(), last_value] {
            self.out.write_all(bytes)?;
        }
        self.content.clear();
        Ok(())
    }

    fn finish(mut self) -> io::Result<()> {
        if !self.content.is_empty() {
            self.block(&[])?;
        }
        self.block(&[])?;
        self.out.into_inner().map_err(io::IntoInnerError::into_error)?.sync_all()
    }
}

struct Block {
    content: Vec<u8>,
    _turn: Option<MutexGuard<'static, ()>>,
}

struct BlockReader<R> {
    path: PathBuf,
    /// Limited to the length of the file.
    input: Take<R>,
}

impl BlockReader<BufReader<File>> {
    fn open(path: PathBuf) -> Result<Self, StorageError> {
        let opened = File::open(&path).and_then(|file| Ok((file.metadata()?.len(), file)));
        let (len, file) = opened.map_err(|error| from_io(&path, &error))?;
        BlockReader::new(path, BufReader::new(file), len)
    }
}

impl<R: Read> BlockReader<R> {
    fn new(path: PathBuf, input: R, len: u64) -> Result<Self, StorageError> {
        let mut blocks = BlockReader { path, input: input.take(len) };
        if blocks.exactly()? != *MAGIC {
            return Err(blocks.damaged("it is not a dump of a known format"));
        }
        Ok(blocks)
    }

    fn damaged(&self, what: &str) -> StorageError {
        StorageError::Damaged { path: self.path.clone(), what: what.to_owned(), advice: ADVICE }
    }

    fn read_exact(&mut self, into: &mut [u8]) -> Result<(), StorageError> {
        self.input.read_exact(into).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => self.damaged("it is truncated"),
            _ => from_io(&self.path, &error),
        })
    }

    fn exactly<const N: usize>(&mut self) -> Result<[u8; N], StorageError> {
        let mut bytes = [0; N];
        self.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    /// Returns the next block, or `None` after the last. The previous one must have been dropped.
    fn next(&mut self) -> Result<Option<Block>, StorageError> {
        let (len, crc) = (u32::from_le_bytes(self.exactly()?), u32::from_le_bytes(self.exactly()?));
        // A damaged length must not take memory. A sound one may be large, as a payload may grow with each change.
        if u64::from(len) > self.input.limit() {
            return Err(self.damaged("it is truncated"));
        }
        let turn = (len as usize > LARGE_BYTES).then(|| LARGE_BLOCK.lock());
        let mut content = vec![0; len as usize];
        self.read_exact(&mut content)?;
        if crc32fast::hash(&content) != crc {
            return Err(self.damaged("a checksum does not match"));
        }
        if len > 0 {
            return Ok(Some(Block { content, _turn: turn }));
        }
        let is_end = self.input.read(&mut [0]).map_err(|error| from_io(&self.path, &error))? == 0;
        if is_end { Ok(None) } else { Err(self.damaged("it continues after its last block")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The payload of a point may grow with each change.
    #[test]
    fn a_block_may_be_as_long_as_the_rest_of_the_file() {
        const LEN: u32 = 257 << 20;
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(DUMP_FILE);
        let (mut crc, zeros) = (crc32fast::Hasher::new(), vec![0; 1 << 20]);
        (0..LEN >> 20).for_each(|_| crc.update(&zeros));
        let start = [&MAGIC[..], &LEN.to_le_bytes(), &crc.finalize().to_le_bytes()].concat();
        let mut file = File::create(&path).unwrap();
        file.write_all(&start).unwrap();
        // The content, and the empty block at the end: zeros, which take no room on the disk.
        let content_end = start.len() as u64 + u64::from(LEN);
        file.set_len(content_end + 8).unwrap();
        let mut blocks = BlockReader::open(path.clone()).unwrap();
        assert_eq!(blocks.next().unwrap().map(|block| block.content.len()), Some(LEN as usize));
        assert!(blocks.next().unwrap().is_none());
        file.set_len(content_end - 1).unwrap();
        assert!(matches!(BlockReader::open(path).unwrap().next(), Err(StorageError::Damaged { .. })));
    }
}
