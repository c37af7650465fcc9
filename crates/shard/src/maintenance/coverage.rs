//! What a checkpoint states about the stored points, so that a start need not read them.
//!
//! The file `applied` has the log index that the columns had reached. A point that has not changed since then has no vectors besides
//! theirs. A slot alone does not tell that: vectors may have been removed from it, and the store may have some without a column.
//!
//! The file `exact` has a range of log indexes at which the store has exactly the points of the checkpoint. It exists only if no point
//! changed while the checkpoint was written. The range grows when entries are applied that change no point, as after an election.
//!
//! Both files consist of little-endian `u64` values and a CRC-32. The checksum of `applied` also covers the names of the columns.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::ops::RangeInclusive;
use std::path::Path;

use quiver_core::index::{Column, RestoringColumn};
use quiver_model::{PointVersion, VectorName};
use quiver_storage::{ShardStore, StorageError};

use super::Maintenance;
use super::checkpoint::folder;
use crate::Moment;
use crate::apply::settled_index;

pub(super) const APPLIED_FILE: &str = "applied";

pub(super) const EXACT_FILE: &str = "exact";

/// Tells that the newest checkpoint has exactly the shard's points.
#[derive(Clone, Debug)]
pub(super) struct Exact {
    /// It holds for as long as this is the shard's moment.
    pub(super) moment: Moment,
    /// The range in the file, if that was written.
    pub(super) indexes: Option<RangeInclusive<u64>>,
}

impl Maintenance {
    /// Writes `applied` into the directory of a checkpoint, before these columns are written.
    pub(super) fn write_applied(
        &self,
        target: &Path,
        applied_index: u64,
        columns: &BTreeMap<VectorName, Column>,
    ) -> io::Result<()> {
        if !self.state.columns_match_store() || self.has_dropped_bytes() {
            return Ok(());
        }
        let mut file = fs::File::create(target.join(APPLIED_FILE))?;
        file.write_all(&encode(&[applied_index], columns.keys()))?;
        file.sync_all()
    }

    pub(crate) fn confirm_checkpoint(&self) {
        let Some(mut newest) = self.checkpoints.newest.try_lock() else { return };
        let path = folder(&self.state.files.folder, newest.stamp).join(EXACT_FILE);
        let Some(exact) = newest.exact.as_mut().filter(|exact| self.state.moment() == Some(exact.moment)) else {
            return;
        };
        // The moment is compared again, because a change may have been committed before the position was read.
        let Some(index) =
            settled_index(&self.state.store).ok().flatten().filter(|_| self.state.moment() == Some(exact.moment))
        else {
            return;
        };
        let indexes = exact.indexes.as_ref().map_or(index, |known| *known.start())..=index;
        if exact.indexes.as_ref() != Some(&indexes) {
            // The file is not synced, because without it a start only takes longer.
            let written = fs::write(path, encode(&[*indexes.start(), index], [].iter()));
            exact.indexes = written.ok().map(|()| indexes);
        }
    }
}

/// Returns the log index up to which the checkpoint in `folder` has all vectors of its slots in these columns, or 0 if it does not say.
pub(super) fn applied_index(folder: &Path, columns: &BTreeMap<VectorName, RestoringColumn>) -> PointVersion {
    read(&folder.join(APPLIED_FILE), columns.keys()).map_or(0, |[index]| index)
}

/// Returns the range in `exact`, if the store is within it.
pub(super) fn exact_range(folder: &Path, store: &ShardStore) -> Result<Option<RangeInclusive<u64>>, StorageError> {
    let Some([first, last]) = read(&folder.join(EXACT_FILE), [].iter()) else { return Ok(None) };
    Ok(settled_index(store)?.filter(|index| (first..=last).contains(index)).map(|_| first..=last))
}

fn read<'a, const N: usize>(path: &Path, names: impl Iterator<Item = &'a VectorName>) -> Option<[u64; N]> {
    let bytes = fs::read(path).ok()?;
    let words: &[[u8; 8]; N] = bytes.as_chunks().0.first_chunk()?;
    Some(words.map(u64::from_le_bytes)).filter(|numbers| encode(numbers, names) == bytes)
}

fn encode<'a>(numbers: &[u64], names: impl Iterator<Item = &'a VectorName>) -> Vec<u8> {
    let bytes: Vec<u8> = numbers.iter().flat_map(|number| number.to_le_bytes()).collect();
    let mut crc = crc32fast::Hasher::new();
    crc.update(&bytes);
    for name in names {
        crc.update(&(name.len() as u64).to_le_bytes());
        crc.update(name.as_bytes());
    }
    bytes.into_iter().chain(crc.finalize().to_le_bytes()).collect()
}
