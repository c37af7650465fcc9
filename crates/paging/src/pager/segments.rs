//! Where the rows of an arena are: its segments, how far they are used, and which of them are in files.
//!
//! Each piece that is moved gets a file of its own, which is closed once it is mapped.
//!
//! An arena is *sparse* if it uses few of its pages, as that of a named vector which few points have. It then gets no huge pages,
//! because each row could take 2 MiB.
//!
//! Invariant: rows that may be moved to files are written under [`Segments::lock`], after [`Segments::note_use`]. Those of
//! ids and field indexes are written by [`Segments::write`], and read after [`Segments::verify`].

use std::fs::File;
use std::io;
use std::iter::Sum;
use std::ops::{Add, Range};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};

use parking_lot::{Mutex, MutexGuard, RwLock};
use roaring::RoaringBitmap;
use serde::{Deserialize, Serialize};

use super::checksums::DamagedFile;
use super::row_file::RowFile;
use super::segment::{HUGE_BYTES, SPARSE_MAPPED_BYTES_MIN, Segment, read_ahead, resident_bytes};
use super::spill::{IndexFiles, Part};

/// A segment is moved to this many files, of which each is written while writers wait, within the limits below.
const PIECES_PER_SEGMENT: usize = 16;
/// Each piece is a mapping, of which a process may have 65,530 by default.
const PIECE_BYTES: (usize, usize) = (HUGE_BYTES, 128 * HUGE_BYTES);
/// Rows are read ahead until so many probes in a row have found theirs in the page cache.
const CACHED_PROBES_MIN: u32 = 16;

/// An arena is sparse if it has written to less than one in this many of its pages.
const DENSE_SHARE: usize = 4;
/// A smaller arena is never sparse.
const SPARSE_BYTES_MIN: usize = 64 << 10;

/// What rows take.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// Memory, without the page cache.
    pub memory_bytes: u64,
    /// Of this, what the allocator does not know of.
    pub mapped_bytes: u64,
    /// Files.
    pub file_bytes: u64,
}

impl Usage {
    pub fn in_heap(bytes: usize) -> Usage {
        Usage { memory_bytes: bytes as u64, ..Usage::default() }
    }

    /// An estimate: the library does not tell what its vectors have allocated.
    pub fn of_set(set: &RoaringBitmap) -> Usage {
        /// The entry and the allocation of each 65,536 slots.
        const CONTAINER_BYTES: usize = 64;
        let of = set.statistics();
        // Vectors grow by doubling, so they have a third more room than is used.
        let spare = of.n_values_array_containers as usize * size_of::<u16>() / 3;
        Usage::in_heap(if set.is_empty() {
            0
        } else {
            set.serialized_size() + spare + of.n_containers as usize * CONTAINER_BYTES
        })
    }
}

impl Add for Usage {
    type Output = Usage;

    fn add(self, other: Usage) -> Usage {
        Usage {
            memory_bytes: self.memory_bytes + other.memory_bytes,
            mapped_bytes: self.mapped_bytes + other.mapped_bytes,
            file_bytes: self.file_bytes + other.file_bytes,
        }
    }
}

impl Sum for Usage {
    fn sum<I: Iterator<Item = Usage>>(all: I) -> Usage {
        all.fold(Usage::default(), Add::add)
    }
}

/// The segments of an arena. An *offset* counts bytes from its first row on.
#[derive(Debug, Default)]
pub struct Segments {
    /// With their offsets, ascending. Locked briefly.
    list: RwLock<Vec<(usize, Arc<Segment>)>>,
    /// No row from this offset on is in use.
    used: AtomicUsize,
    /// The rows below this offset are being written in any order. It is 0 at all other times.
    expected: AtomicUsize,
    /// The most memory that these rows can take.
    expected_bytes_max: AtomicUsize,
    /// The rows below this offset count as written, because most of them are about to be.
    promised: AtomicUsize,
    /// One more than the number of writes since the arena became sparse. It is 0 if the arena is dense.
    sparse_writes: AtomicUsize,
    /// Locks of writers, by row. A move takes all.
    writers: Box<[Mutex<()>]>,
    /// `None`: the rows stay in memory.
    movable: Option<Box<Movable>>,
    has_files: AtomicBool,
}

#[derive(Debug)]
struct Movable {
    files: IndexFiles,
    part: Part,
    /// The settings say that the rows are on disk: so new segments are files.
    is_on_disk: AtomicBool,
    /// The number of the huge page that was last written to, plus one.
    last_page: AtomicUsize,
    /// So many more probes have to find their rows in the page cache before no more is read ahead.
    probes_left: AtomicU32,
    /// Rows were moved to make room.
    has_spilled: AtomicBool,
    /// The offset up to which rows are in files.
    file_end: AtomicUsize,
    /// Rows that belong on disk were released, so that files have to grow ahead of the rows.
    has_shrunk: AtomicBool,
}

impl Segments {
    /// For rows that `lock_count` threads can write at once, and that may be moved to `files` as this part of an index.
    pub fn shared(lock_count: usize, files: Option<&IndexFiles>, part: Part) -> Segments {
        let movable = files.map(|files| Movable {
            files: files.clone(),
            part,
            is_on_disk: AtomicBool::new(false),
            last_page: AtomicUsize::new(0),
            probes_left: AtomicU32::new(0),
            has_spilled: AtomicBool::new(false),
            file_end: AtomicUsize::new(0),
            has_shrunk: AtomicBool::new(false),
        });
        let writers = (0..lock_count).map(|_| Mutex::new(())).collect();
        Segments { writers, movable: movable.map(Box::new), ..Segments::default() }
    }

    /// Empty segments with the same settings, which count as spilled if these are.
    pub fn alike(&self) -> Segments {
        let Some(own) = self.movable.as_deref() else { return Segments::shared(self.writers.len(), None, Part::Links) };
        let alike = Segments::shared(self.writers.len(), Some(&own.files), own.part);
        for new in alike.movable.iter() {
            new.is_on_disk.store(own.is_on_disk.load(Ordering::Relaxed), Ordering::Relaxed);
            new.has_spilled.store(self.has_spilled(), Ordering::Relaxed);
        }
        alike
    }

    /// Announces that most of the rows below the offset `end` will be written, so that the arena is dense whatever their order is.
    pub(super) fn promise(&self, end: usize) {
        self.promised.fetch_max(end, Ordering::Relaxed);
        self.end_sparse_if_dense(end);
    }

    /// Decides whether the arena is sparse, before the segments up to that at `offset` are added.
    pub(super) fn prepare_growth(&self, offset: usize) {
        if self.is_dense_below(offset) {
            self.end_sparse_if_dense(offset);
        } else {
            self.sparse_writes.store(1, Ordering::Relaxed);
        }
    }

    fn is_sparse(&self) -> bool {
        self.sparse_writes.load(Ordering::Relaxed) > 0
    }

    fn is_dense_below(&self, end: usize) -> bool {
        let written = |(offset, segment): &(usize, Arc<Segment>)| {
            segment.file_bytes() + segment.memory_bytes(self.used_from(*offset))
        };
        end < SPARSE_BYTES_MIN
            || self.promised.load(Ordering::Relaxed) >= end / DENSE_SHARE
            || self.list.read().iter().map(written).sum::<usize>() >= end / DENSE_SHARE
    }

    fn end_sparse_if_dense(&self, end: usize) {
        if self.is_sparse() && self.is_dense_below(end) {
            self.sparse_writes.store(0, Ordering::Relaxed);
            self.list.read().iter().for_each(|(_, segment)| segment.set_huge_pages(true));
        }
    }

    /// Counting pages is slow, so it is done only whenever the number of writes has doubled.
    #[cold]
    fn note_sparse_write(&self) {
        let count = |writes: usize| (writes > 0).then_some(writes + 1);
        if self.sparse_writes.try_update(Ordering::Relaxed, Ordering::Relaxed, count).is_ok_and(usize::is_power_of_two)
        {
            self.end_sparse_if_dense(self.used_from(0));
        }
    }

    /// Adds the segment at `offset`, unless it is there, and returns its address. One that should be in a file, and does not fit
    /// the device, is in memory.
    pub(super) fn add(self: &Arc<Segments>, offset: usize, bytes: usize) -> *mut u8 {
        let mut list = self.list.write();
        if let Some((_, segment)) = list.iter().find(|(at, _)| *at == offset) {
            return segment.start();
        }
        let on_disk = self.movable.as_ref().filter(|movable| movable.is_on_disk.load(Ordering::Relaxed));
        let segment = Segment::new(bytes, on_disk.is_some() || (self.is_sparse() && bytes >= SPARSE_MAPPED_BYTES_MIN));
        segment.set_huge_pages(!self.is_sparse());
        if let Some(movable) = on_disk.filter(|_| segment.is_mapped()) {
            self.has_files.store(true, Ordering::Release);
            // SAFETY: no other thread knows the segment.
            let _ = unsafe { movable.move_to_file((offset, &segment), (segment.bytes(), 0), 0) };
        }
        if let Some(Movable { files: IndexFiles { spill: Some(spill), .. }, part, .. }) = self.movable.as_deref()
            && segment.is_mapped()
            && !list.iter().any(|(_, other)| other.is_mapped())
        {
            spill.register(*part, self);
        }
        let start = segment.start();
        list.push((offset, Arc::new(segment)));
        start
    }

    /// To be called before the row that ends at offset `end` is written, and without a lock of any row: other rows may have to make
    /// room for it.
    #[inline]
    pub(super) fn note_use(&self, end: usize) {
        if self.used.load(Ordering::Acquire) < end {
            self.used.fetch_max(end, Ordering::AcqRel);
        }
        if self.is_sparse() {
            self.note_sparse_write();
        }
        let Some(movable) = self.movable.as_deref() else { return };
        if movable.has_shrunk.load(Ordering::Relaxed) && movable.file_end.load(Ordering::Relaxed) < end {
            // What the device has no room for stays in memory.
            while self.move_piece(end, 0).is_ok_and(|bytes| bytes > 0) {}
        }
        let page = end / HUGE_BYTES + 1;
        if let Some(spill) = movable.files.spill.as_ref().filter(|_| movable.part.waits_for_room())
            && movable.last_page.load(Ordering::Relaxed) != page
            && movable.last_page.swap(page, Ordering::Relaxed) != page
            && page > 1
        {
            spill.take(HUGE_BYTES);
        }
    }

    /// Announces that the rows below the offset `end` will be written in any order, by threads that cannot make room. Their memory counts
    /// as taken until this is called with 0, and rows that do not fit are moved to files now, while there is nothing to copy.
    pub fn expect(&self, end: usize) {
        self.expect_pages(end, end);
    }

    /// Like [`Segments::expect`], if the rows touch only `bytes_max` of small pages. That does not help an arena with huge pages.
    pub(super) fn expect_pages(&self, end: usize, bytes_max: usize) {
        self.expected_bytes_max.store(if self.is_sparse() { bytes_max.min(end) } else { end }, Ordering::Relaxed);
        self.expected.store(end, Ordering::Release);
        if let Some(spill) = self.movable.as_ref().and_then(|movable| movable.files.spill.as_ref())
            && end >= HUGE_BYTES
        {
            spill.make_room();
        }
        self.used.fetch_max(end, Ordering::AcqRel);
    }

    /// Fills the rows below the offset `end` with the bytes at `position` of a file that never changes. See [`Segment::fill_from`].
    ///
    /// # Safety
    /// No other thread uses the rows yet.
    pub(super) unsafe fn fill_from(&self, end: usize, file: &File, position: u64) -> io::Result<()> {
        let (_writers, list) = (self.lock_all(), self.list.read());
        let ends = list.iter().skip(1).map(|(offset, _)| *offset).chain([end]);
        list.iter().zip(ends).filter(|((offset, _), _)| *offset < end).try_for_each(|((offset, segment), next)| {
            // SAFETY: the locks exclude moves, and the caller all other uses.
            unsafe { segment.fill_from(next.min(end) - offset, file, position + *offset as u64) }
        })
    }

    /// Copies some borrowed rows into memory. It returns false if there were none.
    pub fn copy_borrowed(&self) -> bool {
        let next =
            || self.list.read().iter().map(|(_, segment)| segment).rfind(|segment| segment.has_borrowed()).cloned();
        // The first search spares writers the locks, and the second one is certain.
        let Some((_writers, Some(segment))) = next().map(|_| (self.lock_all(), next())) else { return false };
        // SAFETY: all writers' locks are held.
        unsafe { segment.copy_borrowed() };
        true
    }

    /// Returns the memory that the expected rows have yet to take.
    pub(super) fn outstanding_bytes(&self) -> u64 {
        let expected = self.expected.load(Ordering::Acquire);
        let share = (self.expected_bytes_max.load(Ordering::Relaxed) as f64 / expected as f64).min(1.0);
        let of = |(offset, segment): &(usize, Arc<Segment>)| {
            // Later rows may be in use too, and do not count.
            let bytes = expected.checked_sub(*offset).filter(|bytes| *bytes > 0)?.min(segment.bytes());
            let touched = (bytes.saturating_sub(segment.file_bytes()) as f64 * share) as usize;
            Some(touched.saturating_sub(segment.memory_bytes(bytes)) as u64)
        };
        self.list.read().iter().filter_map(of).sum()
    }

    /// Excludes moves, and other writers of this row. A thread holds one such lock at a time.
    ///
    /// # Panics
    /// Unless these were made by [`Segments::shared`].
    #[inline]
    pub fn lock(&self, row: u32) -> MutexGuard<'_, ()> {
        self.writers[row as usize % self.writers.len()].lock()
    }

    /// Lets `write` change the `len` bytes at an address, and updates their checksums. For rows with one lock.
    ///
    /// # Panics
    /// As [`Segments::verify`]: a new checksum would hide the damage of bytes next to these.
    #[inline]
    pub(crate) fn write(&self, at: *const u8, len: usize, write: impl FnOnce()) {
        let _lock = self.lock(0);
        if !self.has_files() {
            return write();
        }
        self.verify_locked(at, len);
        write();
        self.with_segment(at, len, Segment::update_checksums);
    }

    /// To be called before the `len` bytes at an address are read, and without a lock of any row.
    ///
    /// # Panics
    /// With [`DamagedFile`] if they are in a file, and are not what was written.
    #[inline]
    pub(crate) fn verify(&self, at: *const u8, len: usize) {
        if self.has_files() && !self.is_intact(at, len) {
            // A writer may have been at work.
            let _lock = self.lock(0);
            self.verify_locked(at, len);
        }
    }

    fn verify_locked(&self, at: *const u8, len: usize) {
        if let Some(movable) = self.movable.as_deref().filter(|_| !self.is_intact(at, len)) {
            std::panic::panic_any(DamagedFile { folder: movable.files.folder.clone() });
        }
    }

    #[inline(never)]
    fn is_intact(&self, at: *const u8, len: usize) -> bool {
        self.with_segment(at, len, Segment::is_intact).unwrap_or(true)
    }

    /// Passes on the segment of the `len` bytes at an address, and where they are in it.
    fn with_segment<T>(&self, at: *const u8, len: usize, take: impl Fn(&Segment, Range<usize>) -> T) -> Option<T> {
        // The last has half of the rows.
        self.list.read().iter().rev().find_map(|(_, segment)| {
            let first = at.addr().wrapping_sub(segment.start().addr());
            (first < segment.bytes()).then(|| take(segment, first..first + len))
        })
    }

    /// Whether rows may be in files.
    #[inline]
    pub fn has_files(&self) -> bool {
        self.has_files.load(Ordering::Acquire)
    }

    /// Whether rows were lately missing in the page cache.
    #[inline]
    pub fn is_paging(&self) -> bool {
        self.movable.as_ref().is_some_and(|movable| movable.probes_left.load(Ordering::Relaxed) > 0)
    }

    /// Notes whether a row that is about to be read was in memory or in the page cache.
    #[inline]
    pub(super) fn note_probe(&self, is_cached: bool) {
        if let Some(Movable { probes_left, .. }) = self.movable.as_deref() {
            let left =
                if is_cached { probes_left.load(Ordering::Relaxed).saturating_sub(1) } else { CACHED_PROBES_MIN };
            probes_left.store(left, Ordering::Relaxed);
        }
    }

    /// Asks for the rows in use of each file whose middle is not cached.
    pub(super) fn read_all_ahead(&self) {
        /// The system reads no more for one request than the device's read-ahead, of which this is the usual one.
        const ASKED_BYTES: usize = 128 << 10;
        let segments = if self.has_files() { self.list.read().clone() } else { Vec::new() };
        for (offset, segment) in segments {
            let (start, bytes) = (segment.start(), segment.file_bytes().min(self.used_from(offset)));
            if bytes > 0 && resident_bytes(start.wrapping_add(bytes / 2), 1) == 0 {
                (0..bytes)
                    .step_by(ASKED_BYTES)
                    .for_each(|at| read_ahead(start.wrapping_add(at), ASKED_BYTES.min(bytes - at)));
            }
        }
    }

    pub fn usage(&self) -> Usage {
        let of = |(offset, segment): &(usize, Arc<Segment>)| {
            let memory_bytes = segment.memory_bytes(self.used_from(*offset)) as u64;
            let mapped_bytes = if segment.is_mapped() { memory_bytes } else { 0 };
            let rows = Usage { memory_bytes, mapped_bytes, file_bytes: segment.file_bytes() as u64 };
            rows + Usage::in_heap(segment.checksum_bytes())
        };
        self.list.read().iter().map(of).sum()
    }

    fn used_from(&self, offset: usize) -> usize {
        self.used.load(Ordering::Acquire).saturating_sub(offset)
    }

    /// Gives the memory and the disk space from offset `end` on back to the system.
    ///
    /// # Safety
    /// No thread writes rows there, or has a reference to any that are not atomics.
    pub unsafe fn release(&self, end: usize) {
        let _writers = self.lock_all();
        self.expected.fetch_min(end, Ordering::AcqRel);
        self.promised.fetch_min(end, Ordering::Relaxed);
        self.used.fetch_min(end, Ordering::AcqRel);
        let list = self.list.read();
        for (offset, segment) in list.iter() {
            let kept = end.saturating_sub(*offset);
            // SAFETY: as the caller says.
            unsafe { segment.release(kept) };
            // SAFETY: the same, and all writers' locks are held.
            let had_files = unsafe { segment.release_files(kept) };
            if let Some(movable) = self.movable.as_deref().filter(|_| had_files) {
                movable.file_end.fetch_min(offset + segment.file_bytes(), Ordering::Relaxed);
                movable.has_shrunk.store(movable.is_on_disk.load(Ordering::Relaxed), Ordering::Relaxed);
            }
        }
    }

    /// Keeps the rows in files from now on, but for the first few, and those for which the device has no room.
    pub fn keep_on_disk(&self) {
        let Some(movable) = &self.movable else { return };
        if !movable.is_on_disk.swap(true, Ordering::Relaxed) {
            while self.move_piece(usize::MAX, 0).is_ok_and(|bytes| bytes > 0) {}
        }
    }

    /// Whether rows were moved to files for want of memory.
    #[inline]
    pub fn has_spilled(&self) -> bool {
        self.movable.as_ref().is_some_and(|movable| movable.has_spilled.load(Ordering::Relaxed))
    }

    /// Moves the first rows that are in use and in memory to a file. Returns its size; 0: there are no more.
    pub(super) fn spill_piece(&self, reserve_bytes: u64) -> io::Result<usize> {
        let bytes = self.move_piece(self.used_from(0).max(self.expected.load(Ordering::Acquire)), reserve_bytes)?;
        self.movable
            .iter()
            .filter(|_| bytes > 0)
            .for_each(|movable| movable.has_spilled.store(true, Ordering::Relaxed));
        Ok(bytes)
    }

    /// Moves the first piece that is in memory and begins before offset `end`.
    fn move_piece(&self, end: usize, reserve_bytes: u64) -> io::Result<usize> {
        let Some(movable) = &self.movable else { return Ok(0) };
        let _writers = self.lock_all();
        let has_more = |(offset, segment): &&(usize, Arc<Segment>)| {
            segment.is_mapped() && segment.file_bytes() < segment.bytes().min(end.saturating_sub(*offset))
        };
        let Some((offset, segment)) = self.list.read().iter().find(has_more).cloned() else { return Ok(0) };
        let piece = (segment.bytes() / PIECES_PER_SEGMENT).next_multiple_of(HUGE_BYTES);
        let bytes = piece.clamp(PIECE_BYTES.0, PIECE_BYTES.1).min(segment.bytes() - segment.file_bytes());
        self.has_files.store(true, Ordering::Release);
        // SAFETY: all writers' locks are held.
        unsafe { movable.move_to_file((offset, &segment), (bytes, self.used_from(offset)), reserve_bytes)? };
        Ok(bytes)
    }

    fn lock_all(&self) -> Vec<MutexGuard<'_, ()>> {
        self.writers.iter().map(Mutex::lock).collect()
    }
}

impl Movable {
    /// As [`Segment::move_to_file`], of the segment at `offset`. Fails, and changes nothing, if less than `reserve_bytes` of the device
    /// would be left.
    ///
    /// # Safety
    /// As there.
    unsafe fn move_to_file(
        &self,
        (offset, segment): (usize, &Segment),
        (bytes, used): (usize, usize),
        reserve_bytes: u64,
    ) -> io::Result<()> {
        let file = RowFile::create(&self.files.folder)?;
        file.allocate(bytes as u64, reserve_bytes)?;
        if self.part.has_checksums() {
            segment.keep_checksums();
        }
        // SAFETY: as the caller says.
        unsafe { segment.move_to_file((bytes, used), file.file())? };
        // The last page of a segment may reach beyond its rows, but one that is not the first has as many bytes as its offset.
        let end = offset + segment.file_bytes();
        self.file_end.store(if offset > 0 { end.min(2 * offset) } else { 0 }, Ordering::Relaxed);
        Ok(())
    }
}
