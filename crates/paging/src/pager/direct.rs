//! Reads of many places of a file at once, past the page cache, by io_uring. Where a file is much larger than the memory, hardly any
//! page is read twice before it is evicted, and to cache and map it costs more than to read it.

use std::cell::RefCell;
use std::fs::File;
use std::io::ErrorKind;
use std::ops::Range;
use std::os::fd::AsRawFd;

use io_uring::{IoUring, opcode, types};

/// The most places that are read at once.
pub(super) const READS_MAX: usize = 64;
/// Direct reads have to be aligned to the blocks of the device, which are not larger than this.
const BLOCK_BYTES: usize = 4_096;

thread_local! {
    /// `None`: the system has no io_uring, or forbids it, as most container runtimes do.
    static READER: RefCell<Option<Reader>> = RefCell::new(Reader::new());
}

struct Reader {
    ring: IoUring,
    buffer: Vec<u8>,
}

/// Reads `len` bytes at each of `positions` of a file that was opened with `O_DIRECT`, and passes them to `take` with their numbers,
/// in any order. What could not be read is left out.
pub(super) fn read(file: &File, positions: &[u64], len: usize, take: impl FnMut(usize, &[u8])) {
    READER.with_borrow_mut(|reader| {
        if reader.as_mut().is_some_and(|reader| !reader.read(file, positions, len, take)) {
            // Reads may still be under way, and write to the buffer.
            std::mem::forget(reader.take());
        }
    });
}

impl Reader {
    fn new() -> Option<Reader> {
        IoUring::new(READS_MAX as u32).ok().map(|ring| Reader { ring, buffer: Vec::new() })
    }

    /// Returns whether all reads have ended.
    fn read(&mut self, file: &File, positions: &[u64], len: usize, mut take: impl FnMut(usize, &[u8])) -> bool {
        let positions = &positions[..positions.len().min(READS_MAX)];
        // Each read has a part of the buffer, in which its bytes begin as far from the start as in their block.
        let part_bytes = len.next_multiple_of(BLOCK_BYTES) + BLOCK_BYTES;
        self.buffer.resize(self.buffer.len().max(positions.len() * part_bytes + BLOCK_BYTES), 0);
        let first = self.buffer.as_ptr().align_offset(BLOCK_BYTES);
        let wanted = |nth: usize| -> Range<usize> {
            let start = (positions[nth] % BLOCK_BYTES as u64) as usize;
            start..start + len
        };
        let buffer = self.buffer.as_mut_ptr();
        for (nth, position) in positions.iter().enumerate() {
            let (part, bytes) = (buffer.wrapping_add(first + nth * part_bytes), wanted(nth));
            let read =
                opcode::Read::new(types::Fd(file.as_raw_fd()), part, bytes.end.next_multiple_of(BLOCK_BYTES) as u32);
            let read = read.offset(position - bytes.start as u64).build().user_data(nth as u64);
            // SAFETY: the part lies in the buffer, which is neither touched nor freed until the read has ended.
            if unsafe { self.ring.submission().push(&read) }.is_err() {
                return false;
            }
        }
        while self.ring.completion().len() < positions.len() {
            if self.ring.submit_and_wait(positions.len()).is_err_and(|error| error.kind() != ErrorKind::Interrupted) {
                return false;
            }
        }
        for done in self.ring.completion() {
            let nth = done.user_data() as usize;
            if usize::try_from(done.result()).is_ok_and(|read| read >= wanted(nth).end) {
                take(nth, &self.buffer[first + nth * part_bytes..][wanted(nth)]);
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;
    use crate::pager::row_file::RowFile;

    #[test]
    fn places_are_read_across_blocks_and_what_is_beyond_the_end_is_left_out() {
        let folder = tempfile::tempdir().unwrap();
        let rows = RowFile::create(folder.path()).unwrap();
        let bytes: Vec<u8> = (0..40_000_u32).map(|at| (at % 251) as u8).collect();
        rows.file().write_all_at(&bytes, 0).unwrap();
        let positions = [0, 4_000, 8_191, 39_000, 12_288, 1 << 30];
        for (len, readable) in [(1, vec![0, 1, 2, 3, 4]), (1_000, vec![0, 1, 2, 3, 4]), (9_000, vec![0, 1, 2, 4])] {
            let mut taken = Vec::new();
            read(rows.direct().unwrap_or(rows.file()), &positions, len, |nth, read| {
                assert_eq!(read, &bytes[positions[nth] as usize..][..len]);
                taken.push(nth);
            });
            taken.sort_unstable();
            assert_eq!(taken, if Reader::new().is_some() { readable } else { Vec::new() });
        }
    }
}
