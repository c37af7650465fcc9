//! Where the rows of an arena are: its segments, how far they are used, and which of them are in files.
//!
//! Invariant: rows that may be moved to files are written under [`Segments::lock`], after [`Segments::note_use`].

use std::io;
use std::iter::Sum;
use std::ops::Add;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use super::segment::{HUGE_BYTES, Segment};
use super::spill::{IndexFiles, Part};

/// A segment is moved to this many files, of which each is written while writers wait, within the limits below.
const PIECES_PER_SEGMENT: usize = 16;
/// Each piece is a mapping, of which a process may have 65,530 by default.
const PIECE_BYTES: (usize, usize) = (HUGE_BYTES, 128 * HUGE_BYTES);
/// Rows are read ahead until so many probes in a row have found theirs in the page cache.
const CACHED_PROBES_MIN: u32 = 16;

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
    pub(super) fn in_heap(bytes: usize) -> Usage {
        Usage { memory_bytes: bytes as u64, ..Usage::default() }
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
pub(super) struct Segments {
    /// With their offsets, ascending. Locked briefly.
    list: Mutex<Vec<(usize, Arc<Segment>)>>,
    /// No row from this offset on is in use.
    used: AtomicUsize,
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
}

impl Segments {
    /// For rows that `lock_count` threads can write at once, and that may be moved to `files` as this part of an index.
    pub(super) fn shared(lock_count: usize, files: Option<&IndexFiles>, part: Part) -> Segments {
        let movable = files.map(|files| Movable {
            files: files.clone(),
            part,
            is_on_disk: AtomicBool::new(false),
            last_page: AtomicUsize::new(0),
            probes_left: AtomicU32::new(0),
        });
        let writers = (0..lock_count).map(|_| Mutex::new(())).collect();
        Segments { writers, movable: movable.map(Box::new), ..Segments::default() }
    }

    /// Adds the segment at `offset`, unless it is there, and returns its address. One that should be in a file, and does not fit
    /// the device, is in memory.
    pub(super) fn add(self: &Arc<Segments>, offset: usize, bytes: usize) -> *mut u8 {
        let mut list = self.list.lock();
        if let Some((_, segment)) = list.iter().find(|(at, _)| *at == offset) {
            return segment.start();
        }
        let on_disk = self.movable.as_ref().filter(|movable| movable.is_on_disk.load(Ordering::Relaxed));
        let segment = Segment::new(bytes, on_disk.is_some());
        if let Some(movable) = on_disk {
            self.has_files.store(true, Ordering::Release);
            // SAFETY: no other thread knows the segment.
            let _ = unsafe { segment.move_to_file((segment.bytes(), 0), &movable.files.folder, 0) };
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
        if let Some(Movable { files: IndexFiles { spill: Some(spill), .. }, last_page, .. }) = self.movable.as_deref() {
            let page = end / HUGE_BYTES + 1;
            if last_page.swap(page, Ordering::Relaxed) != page && page > 1 {
                spill.take(HUGE_BYTES);
            }
        }
    }

    /// Excludes moves, and other writers of this row. A thread holds one such lock at a time.
    ///
    /// # Panics
    /// Unless these were made by [`Segments::shared`].
    #[inline]
    pub(super) fn lock(&self, row: u32) -> MutexGuard<'_, ()> {
        self.writers[row as usize % self.writers.len()].lock()
    }

    /// Whether rows may be in files.
    #[inline]
    pub(super) fn has_files(&self) -> bool {
        self.has_files.load(Ordering::Acquire)
    }

    /// Whether rows were lately missing in the page cache.
    #[inline]
    pub(super) fn is_paging(&self) -> bool {
        self.movable.as_ref().is_some_and(|movable| movable.probes_left.load(Ordering::Relaxed) > 0)
    }

    /// Notes whether a row that is about to be read was in memory or in the page cache.
    pub(super) fn note_probe(&self, is_cached: bool) {
        if let Some(Movable { probes_left, .. }) = self.movable.as_deref() {
            let left =
                if is_cached { probes_left.load(Ordering::Relaxed).saturating_sub(1) } else { CACHED_PROBES_MIN };
            probes_left.store(left, Ordering::Relaxed);
        }
    }

    pub(super) fn usage(&self) -> Usage {
        let of = |(offset, segment): &(usize, Arc<Segment>)| {
            let memory_bytes = segment.memory_bytes(self.used_from(*offset)) as u64;
            let mapped_bytes = if segment.is_mapped() { memory_bytes } else { 0 };
            Usage { memory_bytes, mapped_bytes, file_bytes: segment.file_bytes() as u64 }
        };
        self.list.lock().iter().map(of).sum()
    }

    fn used_from(&self, offset: usize) -> usize {
        self.used.load(Ordering::Acquire).saturating_sub(offset)
    }

    /// Gives the memory from offset `end` on back to the system.
    ///
    /// # Safety
    /// No thread writes rows there, or has a reference to any that are not atomics.
    pub(super) unsafe fn release(&self, end: usize) {
        let _writers = self.lock_all();
        self.used.fetch_min(end, Ordering::AcqRel);
        for (offset, segment) in self.list.lock().iter() {
            // SAFETY: as the caller says.
            unsafe { segment.release(end.saturating_sub(*offset)) };
        }
    }

    /// Keeps the rows in files from now on, but for the first few, and those for which the device has no room.
    pub(super) fn keep_on_disk(&self) {
        let Some(movable) = &self.movable else { return };
        if !movable.is_on_disk.swap(true, Ordering::Relaxed) {
            while self.move_piece(usize::MAX, 0).is_ok_and(|bytes| bytes > 0) {}
        }
    }

    /// Moves the first rows that are in use and in memory to a file. Returns its size; 0: there are no more.
    pub(super) fn spill_piece(&self, reserve_bytes: u64) -> io::Result<usize> {
        self.move_piece(self.used_from(0), reserve_bytes)
    }

    /// Moves the first piece that is in memory and begins before offset `end`.
    fn move_piece(&self, end: usize, reserve_bytes: u64) -> io::Result<usize> {
        let Some(movable) = &self.movable else { return Ok(0) };
        let _writers = self.lock_all();
        let has_more = |(offset, segment): &&(usize, Arc<Segment>)| {
            segment.is_mapped() && segment.file_bytes() < segment.bytes().min(end.saturating_sub(*offset))
        };
        let Some((offset, segment)) = self.list.lock().iter().find(has_more).cloned() else { return Ok(0) };
        let before = segment.file_bytes();
        let piece = (segment.bytes() / PIECES_PER_SEGMENT).next_multiple_of(HUGE_BYTES);
        let piece_end = before + piece.clamp(PIECE_BYTES.0, PIECE_BYTES.1);
        self.has_files.store(true, Ordering::Release);
        // SAFETY: all writers' locks are held.
        unsafe { segment.move_to_file((piece_end, self.used_from(offset)), &movable.files.folder, reserve_bytes)? };
        Ok(segment.file_bytes() - before)
    }

    fn lock_all(&self) -> Vec<MutexGuard<'_, ()>> {
        self.writers.iter().map(Mutex::lock).collect()
    }
}
