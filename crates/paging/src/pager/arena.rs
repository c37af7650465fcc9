//! Growing storage of rows of a fixed width, which never move.
//!
//! Segment 0 holds `2^base` rows and each further segment as many as all before it. So there are few segments, a row's
//! address takes a logarithm, a load and a product, and a small arena costs a few hundred bytes. Rows may be in memory or in files
//! ([`super::segments`]).
//!
//! Invariant: a segment pointer is set once and lives as long as the arena, so a row's address stays valid.
//!
//! What it deliberately does not do: coordinate writers. Rows of atomics are shared freely; rows of plain numbers are
//! accessed through raw pointers, and the caller states why that is sound.

use std::fs::File;
use std::io;
use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::{AtomicPtr, AtomicU8, AtomicU32, AtomicU64, Ordering};

use quiver_model::Slot;

use super::segment::{self, LINE_BYTES};
use super::segments::{Segments, Usage};

/// The most rows that [`Arena::score_rows`] passes on at once.
pub const SCORED_AT_ONCE: usize = 32;
/// Of a longer row the processor fetches the rest by itself.
const LINES_MAX: usize = 16;
const SEGMENT_COUNT: usize = 32;
/// Of rows in files, one in so many is looked for in the page cache before it is read: a call of the system costs as much as
/// comparing fifty codes.
const PROBED_ONE_IN: u32 = 256;
/// Approximate size of the first segment. An index has a dozen arenas, and a server may have thousands of tiny indexes.
const FIRST_SEGMENT_BYTES: usize = 512;

/// Types for which zeroed memory is a valid value.
///
/// # Safety
/// All-zero bytes are a valid value, and the type needs no drop.
pub unsafe trait Cell {}
// SAFETY: numbers; zero is a value of each.
unsafe impl Cell for f32 {}
// SAFETY: as above; the layout is that of a u16.
unsafe impl Cell for half::f16 {}
// SAFETY: as above.
unsafe impl Cell for u8 {}
// SAFETY: as above.
unsafe impl Cell for u32 {}
// SAFETY: as above.
unsafe impl Cell for u64 {}
// SAFETY: as above; atomics have the layout of their number.
unsafe impl Cell for AtomicU8 {}
// SAFETY: as above.
unsafe impl Cell for AtomicU32 {}
// SAFETY: as above.
unsafe impl Cell for AtomicU64 {}

// SAFETY: a null pointer is all zero bytes, and a value.
unsafe impl<T> Cell for AtomicPtr<T> {}

/// Atomics: they can be read and written through a shared reference, so rows of them are safe to share.
pub trait Shared: Cell {}
impl Shared for AtomicU8 {}
impl Shared for AtomicU32 {}
impl Shared for AtomicU64 {}
impl<T> Shared for AtomicPtr<T> {}

/// Growing storage of rows of `width` cells each.
#[derive(Debug)]
pub struct Arena<T: Cell> {
    /// By the logarithm of a row, the address that row 0 would have in its segment, so that `biased + row * stride` is the address of a row.
    biased: [AtomicPtr<u8>; SEGMENT_COUNT],
    segments: Arc<Segments>,
    width: usize,
    stride_bytes: usize,
    base: u32,
    cells: PhantomData<T>,
}

// SAFETY: the pointers are owned allocations that live as long as the arena; shared references only give out `&[T]`
// of `Shared` (atomic) cells, or raw pointers whose use is the caller's unsafe code.
unsafe impl<T: Cell + Send> Send for Arena<T> {}
// SAFETY: as above.
unsafe impl<T: Cell + Send + Sync> Sync for Arena<T> {}

impl<T: Cell> Arena<T> {
    /// An arena without rows. Rows of 64 bytes and more start on cache lines.
    pub fn new(width: usize) -> Arena<T> {
        let row_bytes = (width * size_of::<T>()).max(size_of::<T>());
        let stride_bytes = if row_bytes >= LINE_BYTES { row_bytes.next_multiple_of(LINE_BYTES) } else { row_bytes };
        Arena::with_stride(width, stride_bytes)
    }

    /// An arena without rows, whose rows will not be padded: for rows that are mostly read in order.
    pub fn packed(width: usize) -> Arena<T> {
        Arena::with_stride(width, (width * size_of::<T>()).max(size_of::<T>()))
    }

    fn with_stride(width: usize, stride_bytes: usize) -> Arena<T> {
        let base = (FIRST_SEGMENT_BYTES / stride_bytes).max(2).ilog2();
        let biased = [const { AtomicPtr::new(std::ptr::null_mut()) }; SEGMENT_COUNT];
        Arena { biased, segments: Arc::default(), width, stride_bytes, base, cells: PhantomData }
    }

    /// The arena, which has no rows yet, with these segments.
    pub fn with(self, segments: Segments) -> Arena<T> {
        Arena { segments: Arc::new(segments), ..self }
    }

    /// Where its rows are.
    #[inline]
    pub fn segments(&self) -> &Segments {
        &self.segments
    }

    /// Returns a handle through which another owner can measure and release its memory.
    pub fn shared_segments(&self) -> Arc<Segments> {
        Arc::clone(&self.segments)
    }

    /// Makes room for `row`, which is about to be written, and every row before it.
    #[inline]
    pub fn grow_to(&self, row: u32) {
        self.reserve(row);
        self.segments.note_use((row as usize + 1) * self.stride_bytes);
    }

    /// Gives addresses to `row` and every row before it.
    #[inline]
    pub fn reserve(&self, row: u32) {
        if self.row_ptr(row).is_none() {
            self.allocate_to((row | 1).ilog2().max(self.base - 1));
        }
    }

    /// Announces that most of the rows below `end` will be written, in any order. Otherwise, the arena may take itself for
    /// [sparse](super::segments) until many of them are.
    pub fn promise(&self, end: usize) {
        self.segments.promise(end * self.stride_bytes);
    }

    #[cold]
    fn allocate_to(&self, last_log: u32) {
        self.segments.prepare_growth((1 << last_log) * self.stride_bytes);
        (self.base - 1..=last_log).for_each(|log| self.allocate(log));
    }

    /// Allocates the segment whose last row has this logarithm, unless it is there.
    fn allocate(&self, log: u32) {
        let (first_row, first_log) = if log < self.base { (0, 0) } else { (1 << log, log) };
        let (offset, bytes) = (first_row * self.stride_bytes, ((2_usize << log) - first_row) * self.stride_bytes);
        let biased = self.segments.add(offset, bytes).wrapping_sub(offset);
        (first_log..=log).for_each(|log| self.biased[log as usize].store(biased, Ordering::Release));
    }

    pub fn usage(&self) -> Usage {
        self.segments.usage()
    }

    /// Gives back the memory of the rows from `row` on. They may be zeros afterwards.
    ///
    /// # Safety
    /// As `Segments::release`.
    pub unsafe fn release_from(&self, row: u32) {
        // SAFETY: as the caller says.
        unsafe { self.segments.release(row as usize * self.stride_bytes) };
    }

    /// One more than the last row in the segment of `row`.
    #[inline]
    pub(super) fn segment_end(&self, row: u32) -> usize {
        2 << (row | 1).ilog2().max(self.base - 1)
    }

    /// The first row from this one on with which so many are in one segment.
    pub(super) fn room_from(&self, row: u32, count: usize) -> usize {
        let end = self.segment_end(row);
        if row as usize + count <= end { row as usize } else { end.max(count.next_power_of_two()) }
    }

    /// The address of `len` cells from the start of a row on, if they are in its segment. For rows that are not padded.
    #[inline]
    pub(super) fn adjacent_ptr(&self, row: u32, len: usize) -> Option<*mut T> {
        self.row_ptr(row).filter(|_| len <= (self.segment_end(row) - row as usize) * self.width)
    }

    /// If rows are in files, and the page cache lacks some, lets the device read these at once instead of one fault after the other.
    #[inline]
    pub fn read_ahead(&self, slots: &[Slot]) {
        if self.segments.has_files() {
            self.read_ahead_in_files(slots);
        }
    }

    #[inline(never)]
    fn read_ahead_in_files(&self, slots: &[Slot]) {
        self.probe_cache(slots);
        if self.segments.is_paging() {
            // A segment begins at each power of two.
            for run in slots.chunk_by(|slot, next| next.0 == slot.0 + 1 && !next.0.is_power_of_two()) {
                if let Some(at) = self.row_ptr(run[0].0) {
                    segment::read_ahead(at.cast(), run.len() * self.stride_bytes);
                }
            }
        }
    }

    fn probe_cache(&self, slots: &[Slot]) {
        for at in slots.iter().filter(|slot| slot.0 % PROBED_ONE_IN == 0).filter_map(|slot| self.row_ptr(slot.0)) {
            self.segments.note_probe(segment::resident_bytes(at.cast(), 1) > 0);
        }
    }

    /// The address of the `width` cells of a row, or none before `grow_to` has reached it.
    #[inline]
    pub(super) fn row_ptr(&self, row: u32) -> Option<*mut T> {
        let biased = self.biased[(row | 1).ilog2() as usize].load(Ordering::Acquire);
        if biased.is_null() {
            return None;
        }
        Some(biased.wrapping_add(row as usize * self.stride_bytes).cast())
    }

    /// The address of a row that exists.
    ///
    /// # Panics
    /// If `grow_to` has not reached it.
    #[inline]
    pub fn grown_ptr(&self, row: u32) -> *mut T {
        match self.row_ptr(row) {
            Some(at) => at,
            None => not_grown(row),
        }
    }

    /// Asks the processor to fetch the first `bytes` of a row. A row that does not exist is ignored.
    #[inline]
    pub fn prefetch(&self, row: u32, bytes: usize) {
        self.read_ahead(&[Slot(row)]);
        if let Some(at) = self.row_ptr(row) {
            prefetch(at.cast(), bytes.div_ceil(LINE_BYTES));
        }
    }

    /// Prefetches rows that exist, and writes their addresses to `rows`.
    #[inline]
    pub fn fetch_rows(&self, slots: &[Slot], rows: &mut [*const T]) {
        self.read_ahead(slots);
        for (row, slot) in rows.iter_mut().zip(slots) {
            *row = self.grown_ptr(slot.0);
            prefetch(row.cast(), self.stride_bytes.div_ceil(LINE_BYTES).min(LINES_MAX));
        }
    }

    /// Passes the addresses of rows that exist to `score`, a batch at a time with its part of `out`, while the first `bytes` of
    /// the next rows are fetched.
    #[inline(always)]
    pub fn score_rows(
        &self,
        slots: &[Slot],
        bytes: usize,
        out: &mut [f32],
        mut score: impl FnMut(&[*const T], &mut [f32]),
    ) {
        let lines = bytes.div_ceil(LINE_BYTES).min(LINES_MAX);
        self.read_ahead(slots);
        // A core fetches a few dozen lines at a time. Further prefetches would block it, while it could score the rows that it has.
        let at_once = (SCORED_AT_ONCE / lines.next_power_of_two()).max(4);
        let fetch = |slots: &[Slot], rows: &mut [*const T; SCORED_AT_ONCE]| {
            for (row, slot) in rows.iter_mut().zip(slots) {
                *row = self.grown_ptr(slot.0);
                quiver_simd::prefetch(row.cast());
            }
            // The kernels read four rows side by side.
            for four in &rows.as_chunks::<4>().0[..slots.len().div_ceil(4)] {
                for line in 1..lines {
                    four.iter().for_each(|row| quiver_simd::prefetch(row.cast::<u8>().wrapping_add(line * LINE_BYTES)));
                }
            }
        };
        // Unused places point to memory that exists, because prefetching any other costs a walk of the page table.
        let unused = [out.as_ptr().cast(); SCORED_AT_ONCE];
        let (mut now, mut next) = (&mut { unused }, &mut { unused });
        let mut ahead = slots.chunks(at_once);
        fetch(ahead.next().unwrap_or_default(), now);
        for out in out[..slots.len()].chunks_mut(at_once) {
            fetch(ahead.next().unwrap_or_default(), next);
            score(&now[..out.len()], out);
            std::mem::swap(&mut now, &mut next);
        }
    }

    /// Writes the first cells of a row.
    ///
    /// # Safety
    /// No thread has a reference to the row.
    ///
    /// # Panics
    /// If there are more cells than a row has, or the arena has no [`Segments::shared`].
    pub unsafe fn write(&self, row: u32, cells: &[T])
    where
        T: Copy,
    {
        self.grow_to(row);
        // SAFETY: as the caller says.
        unsafe { self.write_expected(row, cells) };
    }

    /// Makes room for `count` rows below `end`, which will be written in any order. See [`Segments::expect`].
    pub fn expect(&self, end: usize, count: usize) {
        self.reserve(end.saturating_sub(1) as u32);
        self.segments.expect_pages(end * self.stride_bytes, count * (self.stride_bytes + segment::page_bytes()));
    }

    /// Takes the rows below `end` from `position` of a file that never changes. They are [expected](Arena::expect), and most are borrowed
    /// until [`Segments::copy_borrowed`] has copied them.
    ///
    /// # Safety
    /// No other thread uses the rows yet.
    pub unsafe fn fill_from(&self, end: usize, file: &File, position: u64) -> io::Result<()> {
        self.promise(end);
        self.expect(end, end);
        // SAFETY: as the caller says.
        unsafe { self.segments.fill_from(end * self.stride_bytes, file, position) }
    }

    /// Like [`Arena::write`], for a row that has room already. The caller may therefore hold the lock of a row in another arena.
    ///
    /// # Safety
    /// No thread has a reference to the row.
    pub unsafe fn write_expected(&self, row: u32, cells: &[T])
    where
        T: Copy,
    {
        assert!(cells.len() <= self.width);
        let _lock = self.segments.lock(row);
        // SAFETY: the row has enough cells, the lock excludes other writers, and the caller readers.
        unsafe { std::ptr::copy_nonoverlapping(cells.as_ptr(), self.grown_ptr(row), cells.len()) };
    }

    /// Cells per row.
    pub fn width(&self) -> usize {
        self.width
    }
}

impl<T: Shared> Arena<T> {
    /// A row, or none before `grow_to` has reached it.
    #[inline]
    pub fn row(&self, row: u32) -> Option<&[T]> {
        // SAFETY: the row lies inside a live, zeroed allocation of the arena; `Shared` cells may be aliased.
        self.row_ptr(row).map(|at| unsafe { std::slice::from_raw_parts(at, self.width) })
    }

    /// A row that exists.
    ///
    /// # Panics
    /// If `grow_to` has not reached it.
    pub fn grown(&self, row: u32) -> &[T] {
        match self.row(row) {
            Some(cells) => cells,
            None => not_grown(row),
        }
    }
}

#[cold]
fn not_grown(row: u32) -> ! {
    panic!("row {row} of an arena that has not grown to it")
}

#[inline]
pub fn prefetch(at: *const u8, lines: usize) {
    // Rows of one cache line skip the loop, whose unrolled setup costs more than their prefetch.
    quiver_simd::prefetch(at);
    if lines > 1 {
        (1..lines).for_each(|line| quiver_simd::prefetch(at.wrapping_add(line * LINE_BYTES)));
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::pager::spill::{IndexFiles, Part};

    fn movable_to(folder: &Path) -> Arena<AtomicU32> {
        let files = IndexFiles { folder: folder.to_owned(), spill: None };
        Arena::new(100).with(Segments::shared(4, Some(&files), Part::Links))
    }

    #[test]
    fn rows_are_distinct_zeroed_and_stay_where_they_are() {
        for width in [1, 3, 32, 5_000] {
            let arena = Arena::<AtomicU32>::new(width);
            assert!(arena.row(0).is_none());
            arena.grow_to(0);
            let first = arena.row(0).unwrap().as_ptr();
            let rows = if width > 1_000 { 40 } else { 20_000 };
            for row in 0..rows {
                arena.grow_to(row);
                for cell in arena.row(row).unwrap() {
                    assert_eq!(cell.swap(row + 1, Ordering::Relaxed), 0);
                }
            }
            for row in 0..rows {
                assert!(arena.row(row).unwrap().iter().all(|cell| cell.load(Ordering::Relaxed) == row + 1));
            }
            assert_eq!(arena.row(0).unwrap().as_ptr(), first);
            if width * 4 >= LINE_BYTES {
                assert_eq!(arena.row(7).unwrap().as_ptr() as usize % LINE_BYTES, 0);
            }
        }
    }

    #[test]
    #[cfg_attr(miri, ignore = "it maps files")]
    fn borrowed_rows_take_no_memory_until_they_are_copied_and_never_change_their_file() {
        const ROWS: u32 = 140_000;
        let folder = tempfile::tempdir().unwrap();
        let cells: Vec<u32> = (0..ROWS * 112).collect();
        for (position, is_borrowed) in [(64 << 10, true), (12, false)] {
            let (path, bytes) =
                (folder.path().join("rows"), [&vec![7; position], bytemuck::cast_slice(&cells)].concat());
            std::fs::write(&path, &bytes).unwrap();
            let arena = movable_to(folder.path());
            // SAFETY: there is no other thread.
            unsafe { arena.fill_from(ROWS as usize, &File::open(&path).unwrap(), position as u64).unwrap() };
            assert_eq!(arena.usage().memory_bytes < 1 << 20, is_borrowed);
            let cell = |row: u32| arena.grown(row)[99].load(Ordering::Relaxed);
            let is_right =
                |changes: u32| (0..ROWS).all(|row| cell(row) == row * 112 + 99 + changes * u32::from(row % 999 == 0));
            // Rows are changed before, between and after the steps, and some are moved to a file of their own.
            let mut steps = 0;
            while is_right(steps) && arena.segments().copy_borrowed() {
                (0..ROWS).step_by(999).for_each(|row| _ = arena.grown(row)[99].fetch_add(1, Ordering::Relaxed));
                steps += 1;
                if steps == 3 {
                    (0..7).for_each(|_| assert!(arena.segments().spill_piece(0).unwrap() > 0));
                }
            }
            assert!(is_right(steps) && (steps > 3) == is_borrowed, "after {steps} steps");
            assert!(arena.usage().memory_bytes + arena.usage().file_bytes >= size_of_val(&cells[..]) as u64);
            assert!(std::fs::read(&path).unwrap() == bytes);
        }
    }

    #[test]
    fn rows_in_files_are_rows_and_take_no_memory() {
        let folder = tempfile::tempdir().unwrap();
        let arena = movable_to(folder.path());
        arena.segments().keep_on_disk();
        for row in 0..500 {
            arena.grow_to(row);
            arena.row(row).unwrap().iter().for_each(|cell| assert_eq!(cell.swap(row + 1, Ordering::Relaxed), 0));
        }
        assert!((0..500).all(|row| arena.grown(row)[99].load(Ordering::Relaxed) == row + 1));
        assert_eq!(arena.usage().memory_bytes, 0);
        assert!(arena.usage().file_bytes >= 500 * 448);
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0, "they have no names");
    }

    #[test]
    fn rows_are_in_memory_if_there_can_be_no_folder() {
        let arena = movable_to(Path::new("/dev/null/folder"));
        arena.segments().keep_on_disk();
        arena.grow_to(500);
        (0..=500).for_each(|row| arena.grown(row)[0].store(1, Ordering::Relaxed));
        assert_eq!(arena.usage().file_bytes, 0);
        assert!(arena.usage().memory_bytes >= 500 * 448);
    }

    #[test]
    fn no_write_is_lost_and_no_read_is_wrong_while_rows_move_to_files() {
        const ROWS: u32 = 40_000;
        let folder = tempfile::tempdir().unwrap();
        let arena = movable_to(folder.path());
        arena.grow_to(ROWS - 1);
        (0..ROWS).for_each(|row| arena.grown(row)[0].store(row, Ordering::Relaxed));
        let rounds = std::thread::scope(|scope| {
            let moving = scope.spawn(|| while arena.segments().spill_piece(0).unwrap() > 0 {});
            scope.spawn(|| {
                (0..20 * ROWS).all(|at| arena.grown(at % ROWS)[0].load(Ordering::Relaxed) == at % ROWS) || panic!()
            });
            let mut rounds = 0;
            while !moving.is_finished() {
                for row in 0..ROWS {
                    let _lock = arena.segments().lock(row);
                    arena.grown(row)[99].fetch_add(1, Ordering::Relaxed);
                }
                rounds += 1;
            }
            rounds
        });
        let cells = |row| [0, 99].map(|cell| arena.grown(row)[cell].load(Ordering::Relaxed));
        assert!((0..ROWS).all(|row| cells(row) == [row, rounds]));
        let usage = arena.usage();
        assert!(usage.mapped_bytes == 0 && usage.file_bytes >= u64::from(ROWS) * 400, "{usage:?}");
    }

    #[test]
    fn rows_stay_in_memory_rather_than_use_up_the_reserve_of_the_device() {
        let folder = tempfile::tempdir().unwrap();
        let arena = movable_to(folder.path());
        arena.grow_to(10_000);
        assert_eq!(arena.segments().spill_piece(u64::MAX).unwrap_err().kind(), std::io::ErrorKind::StorageFull);
        assert_eq!(arena.usage().file_bytes, 0);
    }

    /// Returns whether the system has been asked for huge pages at an address.
    fn wants_huge_pages(at: *const u8) -> bool {
        let mappings = std::fs::read_to_string("/proc/self/smaps").unwrap();
        let has_address = |line: &str| {
            let (first, rest) = line.split_once('-')?;
            let [first, end] = [first, rest.split_once(' ')?.0].map(|hex| usize::from_str_radix(hex, 16).ok());
            Some((first?..end?).contains(&at.addr()))
        };
        let mut lines = mappings.lines().skip_while(|line| has_address(line) != Some(true));
        lines.find(|line| line.starts_with("VmFlags:")).unwrap().contains(" hg")
    }

    #[test]
    #[cfg_attr(miri, ignore = "it maps memory")]
    fn scattered_rows_take_a_page_each_until_they_are_many() {
        const ROWS: u32 = 100_000;
        let has_huge_pages = Path::new("/sys/kernel/mm/transparent_hugepage").exists();
        let write = |arena: &Arena<AtomicU32>, row| {
            arena.grow_to(row);
            arena.grown(row)[0].store(1, Ordering::Relaxed);
        };
        let is_huge = |arena: &Arena<AtomicU32>| wants_huge_pages(arena.grown_ptr(ROWS - 1).cast());
        for rows in [vec![ROWS - 1], (999..ROWS).step_by(1_000).collect()] {
            let arena = Arena::new(256);
            rows.iter().for_each(|row| write(&arena, *row));
            assert!(arena.usage().memory_bytes <= (rows.len() as u64 + 2) * (64 << 10), "{:?}", arena.usage());
            assert!(!is_huge(&arena));
            (0..ROWS).for_each(|row| write(&arena, row));
            assert_eq!(is_huge(&arena), has_huge_pages);
        }
        let (in_order, promised) = (Arena::new(256), Arena::new(256));
        (0..ROWS).for_each(|row| write(&in_order, row));
        promised.promise(ROWS as usize);
        write(&promised, ROWS - 1);
        assert_eq!([is_huge(&in_order), is_huge(&promised)], [has_huge_pages; 2]);
    }

    #[test]
    #[cfg_attr(miri, ignore = "it maps memory")]
    fn expected_rows_that_are_scattered_count_a_page_each() {
        let outstanding = |count| {
            let arena = Arena::<AtomicU32>::new(128);
            arena.expect(200_000, count);
            arena.segments().outstanding_bytes()
        };
        let [one, many] = [1, 10_000].map(outstanding);
        assert!(one < 1 << 20 && (10_000 * 4_096..=200_000 * 512).contains(&many), "{one} {many}");
    }

    #[test]
    fn growing_reaches_far_rows_without_touching_memory() {
        let arena = Arena::<f32>::new(65_536);
        arena.grow_to(1_000);
        assert_eq!(arena.usage().memory_bytes, 0);
        assert!(arena.row_ptr(1_000).is_some());
        assert!(arena.row_ptr(0).is_some() && arena.row_ptr(511).is_some());
    }
}
