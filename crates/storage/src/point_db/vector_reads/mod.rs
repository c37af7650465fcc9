//! Reads the dense vectors and multivectors of the indexes that do not keep them in memory.
//!
//! RocksDB holds the only copy of a vector, but it reads one value after another, and a lookup costs several times as much as the read
//! itself. Its files never change, so this module remembers where each vector is, and reads a batch of them from the files in parallel.
//!
//! Invariants:
//! - A location is only a hint. The caller knows the checksum of the vector that it wants, and RocksDB is asked if the bytes at the
//!   location have another one, or if there is no location. So nothing that is stored or returned depends on the locations.
//! - Nothing is located until an index has [asked for that](ShardStore::expect_vector_reads).
//!
//! `records` finds the vectors in a file, `file` saves that list and keeps the file open, `locations` has the table of all files, and
//! `reads` chooses among a `mapping`, the page cache and `direct` I/O.

mod direct;
mod file;
mod locations;
mod mapping;
mod reads;
mod records;
#[cfg(test)]
mod tests;

use std::cell::Cell;

use quiver_model::{PointId, Vector};

use super::{PointDb, ShardStore, VECTORS};
use crate::{StorageError, keys, values};
pub(super) use locations::Locations;
use reads::{BATCH_MAX, KEPT_BYTES_MAX, Source};

thread_local! {
    /// Allocating this for each batch would take as long as reading a cached vector.
    static VECTOR: Cell<Vec<f32>> = const { Cell::new(Vec::new()) };
}

/// The dense vectors or multivectors of one name.
#[derive(Clone, Copy)]
pub struct DenseVectors<'a> {
    /// The stored name.
    pub name: &'a str,
    pub is_multi: bool,
    /// Returns the number of values of the vector at a position in the list of a read.
    pub len: &'a dyn Fn(usize) -> usize,
    /// The size of the widest datatype in which they may be stored.
    pub bytes_per_value: usize,
}

impl ShardStore {
    /// Announces that [`ShardStore::read_vectors`] will be called often, so that [`PointDb::locate_vectors`] is worth its work.
    pub fn expect_vector_reads(&self) {
        self.store.locations.enable();
    }

    /// Returns whether [`ShardStore::read_vectors`] is unlikely to wait for the disk, because it has not for a while.
    pub fn are_vectors_cached(&self) -> bool {
        self.store.locations.are_cached()
    }

    /// Reads the vectors of some points, and passes each to `take` with its position in `wanted` and its checksum, in any order.
    ///
    /// A point comes with the checksum of its vector, which is the CRC-32 of its values as `f32`. If that vector has just been overwritten, `take` gets either
    /// the old or the new one. Points without such a vector are left out. An error does not end the reading; the first one is returned.
    pub fn read_vectors(
        &self,
        vectors: DenseVectors<'_>,
        wanted: &[(PointId, u32)],
        take: &mut dyn FnMut(usize, &[f32], u32),
    ) -> Result<(), StorageError> {
        let mut outcome = Ok(());
        for (first, batch) in (0..).step_by(BATCH_MAX).zip(wanted.chunks(BATCH_MAX)) {
            let vectors = DenseVectors { len: &|nth| (vectors.len)(first + nth), ..vectors };
            outcome =
                outcome.and(self.read_batch(vectors, batch, &mut |nth, vector, sum| take(first + nth, vector, sum)));
        }
        outcome
    }

    fn read_batch(
        &self,
        DenseVectors { name, is_multi, len, bytes_per_value }: DenseVectors<'_>,
        wanted: &[(PointId, u32)],
        take: &mut dyn FnMut(usize, &[f32], u32),
    ) -> Result<(), StorageError> {
        let key = |nth: usize| keys::vector(self.prefix, &wanted[nth].0, name);
        let (mut tags, mut is_missing, mut spare) = ([0; BATCH_MAX], [true; BATCH_MAX], VECTOR.take());
        wanted.iter().enumerate().for_each(|(nth, (_, checksum))| tags[nth] = tag(&key(nth), *checksum));
        self.store.locations.read(
            &tags[..wanted.len()],
            |nth| values::dense_bytes(len(nth), bytes_per_value, is_multi),
            &mut |nth, bytes| {
                if let Some(vector) = values::decode_dense_prefix(bytes, len(nth), &mut spare)
                    && checksum(vector) == wanted[nth].1
                {
                    is_missing[nth] = false;
                    take(nth, vector, wanted[nth].1);
                }
            },
        );
        if spare.capacity() * size_of::<f32>() <= KEPT_BYTES_MAX {
            VECTOR.set(spare);
        }
        let missing: Vec<usize> = (0..wanted.len()).filter(|nth| is_missing[*nth]).collect();
        if missing.is_empty() {
            return Ok(());
        }
        Source::Lookup.count(missing.len());
        let (rocks, mut outcome) = (&self.store.rocks, Ok(()));
        // A batched lookup would fail for all values in a blob file if one of them is corrupted.
        for nth in missing {
            let key = key(nth);
            let decode = |stored: Vec<u8>| self.store.decode(VECTORS, &key, &stored, values::decode_vector);
            match rocks.value(VECTORS, &key).and_then(|stored| stored.map(decode).transpose()) {
                Ok(Some(Vector::Dense(vector))) if !is_multi && vector.len() == len(nth) => {
                    take(nth, &vector, checksum(&vector))
                }
                Ok(Some(Vector::Multi(vector))) if is_multi => take(nth, vector.values(), checksum(vector.values())),
                Ok(_) => {}
                Err(error) => outcome = outcome.and(Err(error)),
            }
        }
        outcome
    }
}

impl PointDb {
    /// Brings the locations of vectors up to date with RocksDB's files, and lets the page cache load the files that searches keep missing.
    /// The caller repeats this several times per second, on one thread. `page_cache_bytes` is the memory that the process leaves unused.
    pub fn locate_vectors(&self, page_cache_bytes: u64, is_stopped: &dyn Fn() -> bool) -> Result<(), StorageError> {
        self.store.locations.update(&self.store.rocks, page_cache_bytes, is_stopped)
    }
}

fn checksum(vector: &[f32]) -> u32 {
    crc32fast::hash(bytemuck::cast_slice(vector))
}

/// Identifies one version of a vector. A collision only costs a lookup in RocksDB.
fn tag(key: &[u8], checksum: u32) -> u32 {
    crc32fast::hash(key) ^ checksum
}
