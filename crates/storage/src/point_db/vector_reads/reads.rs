//! Reads a batch of located vectors, so that the disk works on all of them at the same time.
//!
//! Reads go through the page cache while it has room for half of the files. Otherwise most pages would be evicted before they are used again,
//! and direct I/O takes a third of the CPU time and reads half as many bytes. Even then, a vector that was read recently goes through the
//! page cache, so that popular ones stay in memory. A file that is entirely in the page cache is read through its [mapping](super::mapping).

use std::cell::Cell;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};

use metrics::counter;

use super::direct::{self, DirectRead};
use super::file::VectorFile;
use super::mapping::Mapping;
use crate::values;

/// The most reads in a batch.
pub(super) const BATCH_MAX: usize = 64;
/// A thread does not keep a larger buffer between reads.
pub(super) const KEPT_BYTES_MAX: usize = 2 << 20;
/// Prefetching all of a multivector would evict the one that is being compared.
const PREFETCHED_BYTES_MAX: usize = 16 << 10;
/// About this many vectors count as recently read.
const RECENT_COUNT: usize = 1 << 15;
/// After this many reads without a miss, the next ones are not expected to wait for the disk.
const CACHED_STREAK: usize = 1_024;

thread_local! {
    /// It holds the stored bytes of one vector.
    static BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Where a vector came from.
#[derive(Clone, Copy)]
pub(super) enum Source {
    PageCache,
    Disk,
    /// It had no location, so RocksDB was asked.
    Lookup,
}

impl Source {
    pub(super) fn count(self, vectors: usize) {
        // With constant labels, the macro allocates nothing.
        let counter = match self {
            Source::PageCache => counter!("quiver_vector_reads_total", "source" => "page_cache"),
            Source::Disk => counter!("quiver_vector_reads_total", "source" => "disk"),
            Source::Lookup => counter!("quiver_vector_reads_total", "source" => "lookup"),
        };
        counter.increment(vectors as u64);
    }
}

pub(super) struct Read<'a> {
    /// The position of the vector in the caller's list.
    pub(super) nth: usize,
    pub(super) tag: u32,
    pub(super) file: &'a VectorFile,
    pub(super) mapping: Option<&'a Mapping>,
    pub(super) offset: u64,
    pub(super) len: usize,
}

#[derive(Default)]
pub(super) struct Reads {
    prefers_direct: AtomicBool,
    /// The number of vectors that have been read since the last one that was not in the page cache, up to about [`CACHED_STREAK`].
    streak: AtomicUsize,
    /// The tags of recent direct reads. A new one replaces the one that has the same remainder.
    recent: OnceLock<Box<[AtomicU32]>>,
    queues: direct::Queues,
}

impl Reads {
    pub(super) fn set_memory(&self, page_cache_bytes: u64, file_bytes: u64) {
        self.prefers_direct.store(page_cache_bytes < file_bytes / 2, Ordering::Relaxed);
    }

    pub(super) fn are_cached(&self) -> bool {
        self.streak.load(Ordering::Relaxed) >= CACHED_STREAK && !self.prefers_direct.load(Ordering::Relaxed)
    }

    pub(super) fn end_streak(&self) {
        self.streak.store(0, Ordering::Relaxed);
    }

    /// Passes the bytes of each read to `take`. Those that fail are left out.
    pub(super) fn run(&self, mut reads: Vec<Read<'_>>, take: &mut dyn FnMut(usize, &[u8])) {
        if reads.is_empty() {
            return;
        }
        let mut buffer = BUFFER.take();
        let (mut cached_count, mut disk_count) = (read_mapped(&reads, &mut buffer, take), 0);
        reads.retain(|read| read.mapping.is_none());
        if self.prefers_direct.load(Ordering::Relaxed) {
            let direct = |read: &Read<'_>| {
                let file = (read.len <= KEPT_BYTES_MAX && !self.is_recent(read.tag)).then(|| read.file.direct())??;
                Some(DirectRead { nth: read.nth, file, offset: read.offset, len: read.len })
            };
            let mut is_done = [false; BATCH_MAX];
            self.queues.read(&reads.iter().filter_map(direct).collect::<Vec<_>>(), &mut |nth, bytes| {
                (is_done[nth], disk_count) = (true, disk_count + 1);
                take(nth, bytes);
            });
            reads.retain(|read| !is_done[read.nth]);
        }
        let mut started = Vec::new();
        for (read, file) in reads.iter().filter_map(|read| Some((read, read.file.cached()?))) {
            let bytes = aligned(&mut buffer, read.len);
            match read_without_waiting(&file, bytes, read.offset) {
                Ok(true) => {
                    cached_count += 1;
                    take(read.nth, bytes);
                    continue;
                }
                Ok(false) => {
                    disk_count += 1;
                    read.file.note_miss();
                }
                // This file system does not tell what is cached.
                Err(_) => cached_count += 1,
            }
            // SAFETY: this is a hint about a descriptor that is open.
            unsafe {
                libc::posix_fadvise(file.as_raw_fd(), read.offset as _, read.len as _, libc::POSIX_FADV_WILLNEED)
            };
            started.push((read, file));
        }
        for (read, file) in started {
            let bytes = aligned(&mut buffer, read.len);
            if file.read_exact_at(bytes, read.offset).is_ok() {
                take(read.nth, bytes);
            }
        }
        if buffer.capacity() <= KEPT_BYTES_MAX {
            BUFFER.set(buffer);
        }
        Source::PageCache.count(cached_count);
        Source::Disk.count(disk_count);
        if disk_count > 0 {
            self.end_streak();
        } else if self.streak.load(Ordering::Relaxed) < CACHED_STREAK {
            self.streak.fetch_add(cached_count, Ordering::Relaxed);
        }
    }

    /// Notes a read, and returns whether the same vector was read recently.
    fn is_recent(&self, tag: u32) -> bool {
        let recent = self.recent.get_or_init(|| (0..RECENT_COUNT).map(|_| AtomicU32::new(0)).collect());
        recent[tag as usize % RECENT_COUNT].swap(tag, Ordering::Relaxed) == tag
    }
}

/// Runs the reads of mapped files, and returns their number.
fn read_mapped(reads: &[Read<'_>], buffer: &mut Vec<u8>, take: &mut dyn FnMut(usize, &[u8])) -> usize {
    let mapped = reads.iter().filter_map(|read| Some((read.nth, read.mapping?, read.offset as usize, read.len)));
    // The CPU looks up the pages of all vectors at once, and then fetches each vector while the previous one is compared.
    for (_, mapping, offset, len) in mapped.clone() {
        [offset, offset + len].into_iter().for_each(|at| mapping.prefetch(at, 1));
    }
    let mut later = mapped.clone().skip(1);
    for (nth, mapping, offset, len) in mapped.clone() {
        let bytes = aligned(buffer, len);
        let is_read = mapping.read(offset, bytes);
        if let Some((_, mapping, offset, len)) = later.next() {
            mapping.prefetch(offset, PREFETCHED_BYTES_MAX.min(len));
        }
        if is_read {
            take(nth, bytes);
        }
    }
    mapped.count()
}

/// Returns `len` bytes of the buffer in which the values of a dense vector begin on a cache line, so that they can be compared in place.
fn aligned(buffer: &mut Vec<u8>, len: usize) -> &mut [u8] {
    const LINE_BYTES: usize = 64;
    const HEADER_BYTES: usize = values::dense_bytes(0, 0, false);
    buffer.resize(buffer.len().max(len + LINE_BYTES), 0);
    let start = buffer.as_ptr().wrapping_add(HEADER_BYTES).align_offset(LINE_BYTES);
    &mut buffer[start..start + len]
}

/// Fills the buffer from the page cache. It returns false if that lacks some of the bytes.
fn read_without_waiting(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<bool> {
    let target = libc::iovec { iov_base: buffer.as_mut_ptr().cast(), iov_len: buffer.len() };
    // SAFETY: the descriptor is open, and the call writes only to the buffer.
    let read = unsafe { libc::preadv2(file.as_raw_fd(), &raw const target, 1, offset as _, libc::RWF_NOWAIT) };
    match usize::try_from(read).map_err(|_| io::Error::last_os_error()) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(false),
        read => Ok(read? == buffer.len()),
    }
}
