//! Checksums of the ids and field indexes that are in files. They are in memory, one for each block of rows, and are verified with each
//! access: nothing tells when the system reads a page from the device again.
//!
//! A wrong id or value would apply writes to the wrong points, and its reader cannot go on without the right one. So damage is a
//! panic with [`DamagedFile`], upon which a server ends: a start fills these files anew.

use std::fmt;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

/// To read a value costs the checksum of so many bytes; checksums take a 64th of the files' size.
const BLOCK_BYTES: usize = 256;
const BLOCK_WORDS: usize = BLOCK_BYTES / size_of::<u64>();

/// The payload of a panic: the device has changed a file of an index.
#[derive(Clone, Debug)]
pub struct DamagedFile {
    /// Where the file is, which has no name.
    pub folder: PathBuf,
}

impl fmt::Display for DamagedFile {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "checksum mismatch in ids or field indexes on the disk of {}", self.folder.display())
    }
}

/// Of the blocks of a segment. That of zeros is zero, so blocks that were never written need none.
#[derive(Debug)]
pub(super) struct Checksums(Box<[AtomicU32]>);

/// A block of a segment. Atomics, as ids are read while others in the same block are written.
pub(super) type Block = [AtomicU64; BLOCK_WORDS];

impl Checksums {
    /// For so many bytes, which are zeros.
    pub(super) fn new(bytes: usize) -> Checksums {
        Checksums((0..bytes / BLOCK_BYTES).map(|_| AtomicU32::new(0)).collect())
    }

    /// Notes the bytes that a file gets for the segment from `first` on, where a block begins. Zeros follow them.
    pub(super) fn set(&self, first: usize, bytes: &[u8]) {
        for (checksum, bytes) in self.0[first / BLOCK_BYTES..].iter().zip(bytes.chunks(BLOCK_BYTES)) {
            let mut block = [0; BLOCK_BYTES];
            block[..bytes.len()].copy_from_slice(bytes);
            checksum.store(crc(&block), Ordering::Relaxed);
        }
    }

    /// Notes that the bytes from `first` on, where a block begins, are zeros.
    pub(super) fn clear_from(&self, first: usize) {
        self.0[first / BLOCK_BYTES..].iter().for_each(|checksum| checksum.store(0, Ordering::Relaxed));
    }

    /// Notes that these bytes were written. `blocks` are those in files, from the segment's first on.
    pub(super) fn update(&self, blocks: &[Block], bytes: Range<usize>) {
        self.compute(blocks, bytes).for_each(|(checksum, now)| checksum.store(now, Ordering::Relaxed));
    }

    /// Whether these bytes are as they were written. Also false, perhaps, while one of their blocks is written.
    pub(super) fn are_intact(&self, blocks: &[Block], bytes: Range<usize>) -> bool {
        self.compute(blocks, bytes).all(|(checksum, now)| checksum.load(Ordering::Relaxed) == now)
    }

    /// For each block that has any of these bytes: its checksum, and what that would be now.
    fn compute(&self, blocks: &[Block], bytes: Range<usize>) -> impl Iterator<Item = (&AtomicU32, u32)> {
        let numbers = bytes.start / BLOCK_BYTES..bytes.end.div_ceil(BLOCK_BYTES).min(blocks.len());
        numbers.map(|number| {
            let words: [u64; BLOCK_WORDS] = std::array::from_fn(|nth| blocks[number][nth].load(Ordering::Relaxed));
            (&self.0[number], crc(bytemuck::cast_slice(&words)))
        })
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of_val(&*self.0)
    }
}

/// CRC-32 without its inversions at the beginning and the end.
fn crc(block: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(!0);
    hasher.update(block);
    !hasher.finalize()
}

#[cfg(test)]
pub(super) mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::DamagedFile;

    /// Whether this panics because of a damaged file.
    pub(crate) fn meets_damage<T>(access: impl FnOnce() -> T) -> bool {
        catch_unwind(AssertUnwindSafe(access)).is_err_and(|panic| panic.is::<DamagedFile>())
    }
}
