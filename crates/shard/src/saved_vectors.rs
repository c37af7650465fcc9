//! Which vectors a start need not read from the store, as the checkpoint has them.
//!
//! A slot of the checkpoint says only that the point has no other vectors: some may have been removed, and the store may have some that
//! no column is for. So a checkpoint also has a file with the log index that its columns had reached, and their names. Of a point that
//! has not changed since, the store has no vector but theirs.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::path::Path;
use std::{fs, io};

use quiver_core::index::{Column, RestoringColumn};
use quiver_model::{PointId, PointVersion, Vector, VectorName};
use quiver_storage::StorageError;

use crate::Shard;

/// Little-endian: the log index, and the CRC-32 of that and the stored names.
const FILE: &str = "applied";
/// To seek a point's vectors takes about as long as to pass those of so many points.
const PASSED_PER_SEEK: usize = 64;

type Stored = Result<(PointId, VectorName, Vector), StorageError>;

impl Shard {
    /// Writes the file into the folder of a checkpoint, before these columns are written, if it may be of use.
    pub(crate) fn write_applied(
        &self,
        target: &Path,
        applied_index: u64,
        columns: &BTreeMap<VectorName, Column>,
    ) -> io::Result<()> {
        let is_inverted = |column: &Column| column.dense().is_some_and(|index| index.is_inverted());
        if columns.is_empty()
            || !columns.values().all(is_inverted)
            || !self.columns_match_store()
            || self.has_dropped_bytes()
        {
            return Ok(());
        }
        let mut file = fs::File::create(target.join(FILE))?;
        io::Write::write_all(&mut file, &encode(applied_index, columns.keys()))?;
        file.sync_all()
    }
}

/// The log index up to which the checkpoint in `folder` has all vectors that its slots have in these columns; 0 if it does not say.
pub(crate) fn applied_index(folder: &Path, columns: &BTreeMap<VectorName, RestoringColumn>) -> PointVersion {
    let bytes = fs::read(folder.join(FILE)).unwrap_or_default();
    let index = bytes.first_chunk().copied().map(u64::from_le_bytes);
    index.filter(|index| encode(*index, columns.keys()) == bytes).unwrap_or(0)
}

fn encode<'a>(applied_index: u64, names: impl Iterator<Item = &'a VectorName>) -> Vec<u8> {
    let mut crc = crc32fast::Hasher::new();
    crc.update(&applied_index.to_le_bytes());
    for name in names {
        crc.update(&(name.len() as u64).to_le_bytes());
        crc.update(name.as_bytes());
    }
    applied_index.to_le_bytes().into_iter().chain(crc.finalize().to_le_bytes()).collect()
}

/// The stored vectors of points that are asked for in the order of their ids, and may be skipped.
pub(crate) struct StoredVectors<F, I: Iterator> {
    /// Returns all from a point on.
    seek: F,
    rest: Peekable<I>,
    /// Since the last point that was read.
    skipped_count: usize,
}

impl<F: Fn(Option<PointId>) -> I, I: Iterator<Item = Stored>> StoredVectors<F, I> {
    pub(crate) fn new(seek: F) -> StoredVectors<F, I> {
        StoredVectors { rest: seek(None).peekable(), seek, skipped_count: 0 }
    }

    /// Notes that the next point is not asked for.
    pub(crate) fn skip(&mut self) {
        self.skipped_count += 1;
    }

    /// The next vector of this point, with its stored name.
    pub(crate) fn next_of(&mut self, id: &PointId) -> Result<Option<(VectorName, Vector)>, StorageError> {
        if std::mem::take(&mut self.skipped_count) > PASSED_PER_SEEK {
            self.rest = (self.seek)(Some(id.clone())).peekable();
        }
        while let Some(next) = self.rest.next_if(|next| !matches!(next, Ok((of, _, _)) if of > id)) {
            let (of, stored, vector) = next?;
            // Others were skipped, or damage has left them without their points.
            if of == *id {
                return Ok(Some((stored, vector)));
            }
        }
        Ok(None)
    }
}
