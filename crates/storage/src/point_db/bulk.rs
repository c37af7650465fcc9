//! Fills an empty shard by writing table files and handing them to RocksDB. Unlike batches, these need no memtable, flush or compaction.
//!
//! Long vectors and very large payloads stay in these tables until a compaction moves them to blob files.

use std::fs;
use std::path::PathBuf;

use quiver_model::{PointId, ShardId, Vector, VectorName};
use rocksdb::{IngestExternalFileOptions, Options, SstFileWriter, WriteBatch};

use super::dump::{LARGE_BYTES, push_record, split_record};
use super::{FAMILIES, IDS, META, PAYLOADS, ShardStore, VECTORS, family_number, table_options};
use crate::rocks::from_io;
use crate::values::{self, PointHead};
use crate::{StorageError, keys};

/// The directory beside the database that has the unfinished tables. A start deletes it.
pub(super) const DIRECTORY: &str = "loading";
/// Entries go into a write batch until it has the size of a memtable divided by this, so that a small shard gets no files of its own.
const BATCHED_ONE_IN: usize = 16;

/// Takes the entries of one shard. The keys of each column family must ascend.
pub(super) struct BulkLoad<'a> {
    store: &'a ShardStore,
    options: &'a [Options; FAMILIES.len()],
    batch: WriteBatch,
    uses_tables: bool,
    tables: [Option<Table<'a>>; FAMILIES.len()],
}

/// A table that is being written.
struct Table<'a> {
    writer: SstFileWriter<'a>,
    path: PathBuf,
}

impl Drop for Table<'_> {
    fn drop(&mut self) {
        // RocksDB has already removed this name if it has taken the table.
        let _ = fs::remove_file(&self.path);
    }
}

/// New points in the order of their IDs, encoded for [`ShardStore::commit_sorted`].
pub struct SortedPoints {
    prefix: ShardId,
    /// They have the layout of a dump, but whole keys.
    records: Vec<u8>,
}

impl SortedPoints {
    /// Adds a point. Its payload is text as for [`ShardBatch::put_payload_json`](super::ShardBatch::put_payload_json), and its vectors
    /// have their stored names.
    pub fn push(&mut self, id: &PointId, head: &PointHead, json: &[u8], mut vectors: Vec<(VectorName, &Vector)>) {
        let (key, prefix) = (keys::point(self.prefix, id), self.prefix);
        let mut add = |family, key: &[u8], value: Vec<u8>| push_record(&mut self.records, family, key, &value);
        add(IDS, &key, values::encode_head(head));
        add(PAYLOADS, &key, values::encode_bytes(json));
        vectors.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        vectors
            .iter()
            .for_each(|(name, vector)| add(VECTORS, &keys::vector(prefix, id, name), values::encode_vector(vector)));
    }
}

impl ShardStore {
    /// Returns an empty list with a capacity of `bytes`.
    pub fn sorted_points(&self, bytes: usize) -> SortedPoints {
        SortedPoints { prefix: self.prefix, records: Vec::with_capacity(bytes) }
    }

    /// Stores points in a shard that has none. Their IDs must ascend. After an error, the shard may have some of them.
    pub fn commit_sorted(&self, lists: &mut dyn Iterator<Item = SortedPoints>) -> Result<(), StorageError> {
        self.bulk_load(|load| {
            for list in lists {
                let mut rest = list.records.as_slice();
                while let Some((number, key, value)) = split_record(&mut rest) {
                    load.put(FAMILIES[usize::from(number)], key, value)?;
                }
            }
            Ok(())
        })
    }

    pub(super) fn bulk_load(
        &self,
        fill: impl FnOnce(&mut BulkLoad<'_>) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        let options = &FAMILIES.map(|name| table_options(name, &self.store.rocks.settings, None));
        let (batch, uses_tables, tables) = Default::default();
        let mut load = BulkLoad { store: self, options, batch, uses_tables, tables };
        fill(&mut load)?;
        (0..FAMILIES.len()).try_for_each(|number| load.end_table(number))?;
        // The position is in this batch, so it never reaches the disk before the points.
        self.store.write(load.batch)
    }
}

impl<'a> BulkLoad<'a> {
    pub(super) fn put(&mut self, family: &'static str, key: &[u8], value: &[u8]) -> Result<(), StorageError> {
        let store = &self.store.store;
        let memtable_bytes = store.rocks.settings.memtable_bytes;
        // A large value is written at once, because a batch or an open table would keep a copy of it.
        let is_large = value.len() > LARGE_BYTES;
        let is_batch_full = || is_large || self.batch.size_in_bytes() >= memtable_bytes / BATCHED_ONE_IN;
        if !self.uses_tables && family != META && is_batch_full() {
            store.write(std::mem::take(&mut self.batch))?;
            // A table is durable at once. The earlier writes must be too, because a start needs them to find an unfinished shard.
            store.flush()?;
            self.uses_tables = true;
        }
        if !self.uses_tables || family == META {
            self.batch.put_cf(store.rocks.family(family), key, value);
            return Ok(());
        }
        let number = family_number(family);
        let table = self.tables[number].take().map_or_else(|| self.begin_table(number), Ok)?;
        let writer = &mut self.tables[number].insert(table).writer;
        writer.put(key, value).map_err(|error| store.rocks.error(&error))?;
        if is_large || writer.file_size() >= memtable_bytes as u64 { self.end_table(number) } else { Ok(()) }
    }

    fn begin_table(&self, number: usize) -> Result<Table<'a>, StorageError> {
        let rocks = &self.store.store.rocks;
        let directory = rocks.folder().with_file_name(DIRECTORY);
        fs::create_dir_all(&directory).map_err(|error| from_io(&directory, &error))?;
        let path = directory.join(uuid::Uuid::new_v4().to_string());
        let table = Table { writer: SstFileWriter::create(&self.options[number]), path };
        table.writer.open(&table.path).map_err(|error| rocks.error(&error))?;
        Ok(table)
    }

    fn end_table(&mut self, number: usize) -> Result<(), StorageError> {
        let (Some(mut table), store) = (self.tables[number].take(), &self.store.store) else { return Ok(()) };
        let (rocks, mut options) = (&store.rocks, IngestExternalFileOptions::default());
        table.writer.finish().map_err(|error| rocks.error(&error))?;
        options.set_move_files(true);
        let _writing = store.writing.read();
        let ingested =
            rocks.db.ingest_external_file_cf_opts(rocks.family(FAMILIES[number]), &options, vec![&table.path]);
        ingested.map_err(|error| rocks.write_error(&error))
    }
}

#[cfg(test)]
#[path = "bulk_tests.rs"]
mod tests;
