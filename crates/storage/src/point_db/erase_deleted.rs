//! Erases deleted and overwritten points from the files on request, regardless of the thresholds of `reclaim`.
//!
//! It compacts the tables of the requested shards, which turns their old vectors into known garbage, and then rewrites every blob file that
//! has any garbage. The remaining work is stored in node-level entries, so it continues after a restart.

use quiver_model::ShardId;
use quiver_model::stop::Stop;

use super::reclaim::{POINT_FAMILIES, ROUND_BYTES};
use super::{PointDb, VECTORS};
use crate::blob_files::BlobFile;
use crate::compaction::{KeyRange, Rewrite};
use crate::{StorageError, keys};

/// The prefixes of the notes for the three stages. A number and the write count at the time of the note follow.
const COMPACT_SHARD: &str = "erasure: compact shard ";
const FIND_FILES: &str = "erasure: find files ";
const REWRITE_FILE: &str = "erasure: rewrite file ";

/// A piece of work that remains to be done.
struct Note {
    name: String,
    /// The number of the shard or the blob file.
    number: u64,
    write_count: u64,
}

impl PointDb {
    /// Durably asks [`PointDb::erase_deleted`] to erase what has been deleted or overwritten in these shards so far.
    pub fn request_erasure(&self, shards: &[ShardId]) -> Result<(), StorageError> {
        for shard in shards {
            self.add_note(COMPACT_SHARD, self.shard(*shard).prefix.0)?;
        }
        self.add_note(FIND_FILES, 0)?;
        self.flush()
    }

    /// Takes the next step of a requested erasure, if there is one. A step rewrites about 1 GiB, or the tables of one larger shard.
    pub fn erase_deleted(&self, stop: &Stop) -> Result<(), StorageError> {
        // These are read first, so that all shards of each request are found below.
        let requests = self.notes(FIND_FILES)?;
        if !requests.is_empty() {
            if !self.compact_noted_shards(stop)? {
                return Ok(());
            }
            let earlier = self.notes(REWRITE_FILE)?;
            for file in BlobFile::all(&self.store.rocks)?.iter().filter(|file| file.garbage_bytes > 0) {
                self.add_note(REWRITE_FILE, file.number)?;
            }
            self.remove_notes(&earlier)?;
            self.remove_notes(&requests)?;
        } else if self.notes(REWRITE_FILE)?.is_empty() {
            return Ok(());
        }
        if self.rewrite_noted_files(stop)? {
            self.flush()?;
            self.store.rocks.delete_obsolete_files()?;
            tracing::info!("erased deleted points from the data directory");
        }
        Ok(())
    }

    /// Compacts some of the shards, and returns whether none are left.
    fn compact_noted_shards(&self, stop: &Stop) -> Result<bool, StorageError> {
        let (store, notes) = (&self.store, self.notes(COMPACT_SHARD)?);
        let step = self.next_step(&notes, ROUND_BYTES, |shard| store.table_bytes(&[ShardId(shard)]));
        if !step.is_empty() {
            store.rocks.check_may_compact(stop)?;
            store.flush()?;
            let ranges: Vec<KeyRange> = step.iter().map(|note| keys::shard_range(ShardId(note.number), None)).collect();
            for family in POINT_FAMILIES {
                store.compact(family, &ranges, Rewrite::All, stop)?;
            }
            self.remove_notes(step)?;
        }
        Ok(step.len() == notes.len())
    }

    /// Rewrites some of the blob files, and returns whether none are left.
    fn rewrite_noted_files(&self, stop: &Stop) -> Result<bool, StorageError> {
        let (rocks, notes) = (&self.store.rocks, self.notes(REWRITE_FILE)?);
        let files = BlobFile::all(rocks)?;
        let bytes_of = |number| files.iter().find(|file| file.number == number).map_or(0, BlobFile::live_bytes);
        // Each step also compacts tables of the vectors, which should be a small part of its work.
        let step = self.next_step(&notes, ROUND_BYTES.max(8 * rocks.tables(VECTORS)?.bytes()), bytes_of);
        let is_in_step = |file: &BlobFile| step.iter().any(|note| note.number == file.number);
        self.store.rewrite(files.into_iter().filter(is_in_step).collect(), stop)?;
        // A view that was opened meanwhile keeps a file. The new note waits until that view is closed.
        let kept: Vec<BlobFile> = BlobFile::all(rocks)?.into_iter().filter(is_in_step).collect();
        kept.iter().try_for_each(|file| self.add_note(REWRITE_FILE, file.number))?;
        self.remove_notes(step)?;
        if let Some(file) = kept.first() {
            let what = format!("vector file {} is still in use", file.number);
            return Err(StorageError::Failed { path: rocks.folder().to_owned(), what });
        }
        Ok(step.len() == notes.len())
    }

    /// Returns the first notes, until they reach `bytes_max`. It stops at one that is newer than an open view, which would keep the data.
    fn next_step<'a>(&self, notes: &'a [Note], bytes_max: u64, bytes_of: impl Fn(u64) -> u64) -> &'a [Note] {
        let mut bytes = 0;
        let taken = notes.iter().take_while(|note| {
            let has_room = bytes < bytes_max;
            bytes += bytes_of(note.number);
            has_room && !self.store.has_views_before(note.write_count)
        });
        &notes[..taken.count()]
    }

    /// Returns the notes of a stage, oldest first.
    fn notes(&self, stage: &str) -> Result<Vec<Note>, StorageError> {
        let parse = |(rest, _): (String, Vec<u8>)| {
            let (number, count) = rest.split_once(' ')?;
            Some(Note {
                name: format!("{stage}{rest}"),
                number: number.parse().ok()?,
                write_count: count.parse().ok()?,
            })
        };
        let mut notes: Vec<Note> = self.node_entries(stage)?.into_iter().filter_map(parse).collect();
        notes.sort_by_key(|note| note.write_count);
        Ok(notes)
    }

    fn add_note(&self, stage: &str, number: u64) -> Result<(), StorageError> {
        self.put_node_entry(&format!("{stage}{number} {}", self.write_count()), &[])
    }

    fn remove_notes(&self, notes: &[Note]) -> Result<(), StorageError> {
        notes.iter().try_for_each(|note| self.remove_node_entry(&note.name))
    }
}
