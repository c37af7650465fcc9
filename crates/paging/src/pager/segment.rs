//! Zeroed bytes at a fixed address: in the heap, or mapped from the system.
//!
//! What is mapped can be given back, and moved to files while it is read: the mapping of a file with the same bytes takes the place
//! of the memory.
//!
//! A segment can also *borrow* its first bytes from a checkpoint, whose file is mapped privately until they are copied into memory.
//!
//! Invariant: the first `file_bytes` of a segment are in files, the others in memory or borrowed. Only pages that were written to take any.

use std::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use memmap2::{Advice, MmapMut, MmapOptions};

use super::checksums::{Block, Checksums};

pub(super) const LINE_BYTES: usize = 64;
/// The size of a huge page. Segments of two or more are aligned for them.
pub(super) const HUGE_BYTES: usize = 2 << 20;
/// Smaller segments are in the heap: a process has a limited number of mappings.
const MAPPED_BYTES_MIN: usize = 256 << 10;
/// The same for a segment that stays mostly empty. The allocator would write zeros to all of it.
pub(super) const SPARSE_MAPPED_BYTES_MIN: usize = 8 << 10;
/// Writers wait while this many borrowed bytes are copied.
const COPIED_BYTES_MAX: usize = 8 * HUGE_BYTES;
/// So many bytes are written to a file between two syncs: the system cannot drop them from its cache before.
const UNSYNCED_BYTES_MAX: usize = 8 << 20;

#[derive(Debug)]
pub(super) struct Segment {
    start: *mut u8,
    /// Whole pages if it is mapped.
    bytes: usize,
    file_bytes: AtomicUsize,
    /// The bytes between those in files and this offset are borrowed.
    borrowed_end: AtomicUsize,
    /// Of the bytes in files, if these are verified.
    checksums: OnceLock<Checksums>,
    allocation: Allocation,
}

#[derive(Debug)]
enum Allocation {
    Heap(*mut u8, Layout),
    Mapping(#[expect(dead_code, reason = "held, not read")] MmapMut),
}

// SAFETY: the pointers are of an allocation that the segment owns; who accesses its bytes says why that is sound.
unsafe impl Send for Segment {}
// SAFETY: as above.
unsafe impl Sync for Segment {}

impl Segment {
    /// Begins on a cache line. `must_map`: it is mapped, however small it is.
    pub(super) fn new(bytes: usize, must_map: bool) -> Segment {
        let wants_mapping = (must_map || bytes >= MAPPED_BYTES_MIN) && !cfg!(miri);
        wants_mapping.then(|| Segment::mapped(bytes).ok()).flatten().unwrap_or_else(|| Segment::in_heap(bytes))
    }

    fn in_heap(bytes: usize) -> Segment {
        // Aligned by hand: the allocator would write zeros to every page if it were asked for alignment.
        let Ok(layout) = Layout::from_size_align(bytes + LINE_BYTES, 16) else {
            panic!("a segment of {bytes} bytes does not fit the address space");
        };
        // SAFETY: the size is not zero.
        let first = unsafe { alloc_zeroed(layout) };
        if first.is_null() {
            handle_alloc_error(layout);
        }
        let start = first.wrapping_add(first.align_offset(LINE_BYTES));
        Segment::with(start, bytes, Allocation::Heap(first, layout))
    }

    fn mapped(bytes: usize) -> io::Result<Segment> {
        let (bytes, is_huge) = (bytes.next_multiple_of(page_bytes()), bytes >= 2 * HUGE_BYTES);
        let mut mapping = MmapMut::map_anon(bytes + if is_huge { HUGE_BYTES } else { 0 })?;
        let skipped = if is_huge { mapping.as_ptr().align_offset(HUGE_BYTES) } else { 0 };
        let start = mapping.as_mut_ptr().wrapping_add(skipped);
        Ok(Segment::with(start, bytes, Allocation::Mapping(mapping)))
    }

    /// Asks the system to use huge pages for it from now on, or never to use them.
    pub(super) fn set_huge_pages(&self, are_wanted: bool) {
        if self.is_mapped() && self.bytes >= 2 * HUGE_BYTES {
            let advice = if are_wanted { libc::MADV_HUGEPAGE } else { libc::MADV_NOHUGEPAGE };
            // SAFETY: this is a hint about our own mapping, which changes no contents. A refusal costs only speed or memory.
            unsafe { libc::madvise(self.start.cast(), self.bytes / HUGE_BYTES * HUGE_BYTES, advice) };
        }
    }

    fn with(start: *mut u8, bytes: usize, allocation: Allocation) -> Segment {
        let (file_bytes, borrowed_end, checksums) = Default::default();
        Segment { start, bytes, file_bytes, borrowed_end, checksums, allocation }
    }

    #[inline]
    pub(super) fn start(&self) -> *mut u8 {
        self.start
    }

    #[inline]
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn file_bytes(&self) -> usize {
        self.file_bytes.load(Ordering::Acquire)
    }

    pub(super) fn is_mapped(&self) -> bool {
        matches!(self.allocation, Allocation::Mapping(_))
    }

    /// The memory that it takes, if only the first `used` bytes were written to.
    pub(super) fn memory_bytes(&self, used: usize) -> usize {
        if !self.is_mapped() {
            return self.bytes;
        }
        let first = self.file_bytes().max(self.borrowed_end.load(Ordering::Acquire));
        let end = used.next_multiple_of(HUGE_BYTES).min(self.bytes);
        resident_bytes(self.start.wrapping_add(first), end.saturating_sub(first))
    }

    /// Lets bytes that are moved to files get checksums.
    pub(super) fn keep_checksums(&self) {
        self.checksums.get_or_init(|| Checksums::new(self.bytes));
    }

    pub(super) fn checksum_bytes(&self) -> usize {
        self.checksums.get().map_or(0, Checksums::memory_bytes)
    }

    /// As [`Checksums::are_intact`]; true of bytes without checksums.
    pub(super) fn is_intact(&self, bytes: Range<usize>) -> bool {
        self.checksums.get().is_none_or(|checksums| checksums.are_intact(self.file_blocks(), bytes))
    }

    /// To be called after these bytes were written, and before any are moved.
    pub(super) fn update_checksums(&self, bytes: Range<usize>) {
        if let Some(checksums) = self.checksums.get() {
            checksums.update(self.file_blocks(), bytes);
        }
    }

    fn file_blocks(&self) -> &[Block] {
        // SAFETY: whole pages of the mapping. Bytes that have checksums are written only as atomics, or while nobody reads any.
        unsafe { std::slice::from_raw_parts(self.start.cast(), self.file_bytes() / size_of::<Block>()) }
    }

    /// Gives the memory after the first `kept` bytes back to the system. What was there may be zeros afterwards.
    ///
    /// # Safety
    /// No thread has a reference to bytes there that are neither zeros nor atomics.
    pub(super) unsafe fn release(&self, kept: usize) {
        let first = kept.next_multiple_of(page_bytes()).max(self.file_bytes());
        if self.is_mapped() && first < self.bytes {
            // SAFETY: whole pages of our own mapping, whose contents the caller gives up. A refusal costs only memory.
            unsafe { libc::madvise(self.start.add(first).cast(), self.bytes - first, libc::MADV_DONTNEED) };
        }
    }

    /// Gives the disk space after the first `kept` bytes back, in whole huge pages: each cut may add a mapping. Zeros in memory take the
    /// place of these bytes. Returns whether there were any.
    ///
    /// # Safety
    /// As [`Segment::release`]; and no other thread moves the segment.
    pub(super) unsafe fn release_files(&self, kept: usize) -> bool {
        let (first, end) = (kept.next_multiple_of(HUGE_BYTES), self.file_bytes());
        if first >= end {
            return false;
        }
        self.file_bytes.store(first, Ordering::Release);
        let (at, bytes) = (self.start.wrapping_add(first).cast(), end - first);
        // SAFETY: whole pages of our own mapping, whose contents the caller gives up. A refusal costs only disk space.
        unsafe { libc::madvise(at, bytes, libc::MADV_REMOVE) };
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_FIXED;
        // SAFETY: replaces the same pages; for other threads, in one step.
        if unsafe { libc::mmap(at, bytes, libc::PROT_READ | libc::PROT_WRITE, flags, -1, 0) } == libc::MAP_FAILED {
            // The old pages may be gone.
            handle_alloc_error(Layout::new::<[u8; HUGE_BYTES]>());
        }
        self.checksums.get().iter().for_each(|checksums| checksums.clear_from(first));
        true
    }

    /// Moves the first `bytes` that are in memory, whole pages of a mapped segment, to a file in which they are allocated. Only
    /// what is among the first `used` bytes of the segment is copied.
    ///
    /// # Safety
    /// No other thread writes to the segment, or moves it.
    pub(super) unsafe fn move_to_file(&self, (bytes, used): (usize, usize), file: &File) -> io::Result<()> {
        let (first, end) = (self.file_bytes(), self.file_bytes() + bytes);
        assert!(self.is_mapped() && end <= self.bytes);
        let at = self.start.wrapping_add(first);
        // SAFETY: initialised bytes of the mapping, to which nobody writes.
        let copied = unsafe { std::slice::from_raw_parts(at, used.saturating_sub(first).min(bytes)) };
        for (number, part) in copied.chunks(UNSYNCED_BYTES_MAX).enumerate() {
            file.write_all_at(part, (number * UNSYNCED_BYTES_MAX) as u64)?;
            file.sync_data()?;
        }
        // SAFETY: the file has no name, so no other process truncates it or writes to it.
        let mut mapping = unsafe { MmapOptions::new().len(bytes).map_mut(file)? };
        mapping.advise(Advice::Random)?;
        if let Some(checksums) = self.checksums.get() {
            checksums.set(first, copied);
        }
        // SAFETY: the mapping has the same bytes in use.
        unsafe { replace_pages(at, mapping.as_mut_ptr(), bytes) };
        std::mem::forget(mapping);
        self.file_bytes.store(end, Ordering::Release);
        Ok(())
    }

    /// Fills the first `bytes` with those at `position` of a file that never changes. They are borrowed if possible, and otherwise read.
    ///
    /// # Safety
    /// No other thread uses or moves the segment.
    pub(super) unsafe fn fill_from(&self, bytes: usize, file: &File, position: u64) -> io::Result<()> {
        assert!(bytes <= self.bytes);
        let can_borrow = self.is_mapped() && self.file_bytes() == 0 && position.is_multiple_of(page_bytes() as u64);
        // SAFETY: the file is in the data directory, which is locked, and it is never changed or truncated.
        let map = || unsafe { MmapOptions::new().offset(position).len(bytes).map_copy(file).ok() };
        let Some(mut mapping) = can_borrow.then(map).flatten() else {
            // SAFETY: these are initialized bytes of the segment, to which there is no other reference.
            return file.read_exact_at(unsafe { std::slice::from_raw_parts_mut(self.start, bytes) }, position);
        };
        let bytes = bytes.next_multiple_of(page_bytes());
        // SAFETY: nobody uses the pages yet.
        unsafe { replace_pages(self.start, mapping.as_mut_ptr(), bytes) };
        std::mem::forget(mapping);
        self.borrowed_end.store(bytes, Ordering::Release);
        Ok(())
    }

    pub(super) fn has_borrowed(&self) -> bool {
        self.borrowed_end.load(Ordering::Acquire) > self.file_bytes()
    }

    /// Copies the last borrowed bytes into memory, where they can have huge pages. Other threads may read them meanwhile.
    ///
    /// # Safety
    /// No other thread writes to the segment, or moves it.
    pub(super) unsafe fn copy_borrowed(&self) {
        let end = self.borrowed_end.load(Ordering::Acquire).next_multiple_of(HUGE_BYTES).min(self.bytes);
        let first = end.saturating_sub(COPIED_BYTES_MAX).next_multiple_of(HUGE_BYTES).max(self.file_bytes());
        let (at, bytes) = (self.start.wrapping_add(first), end.saturating_sub(first));
        let Ok(mut mapping) = MmapMut::map_anon(bytes + HUGE_BYTES) else {
            handle_alloc_error(Layout::new::<[u8; HUGE_BYTES]>())
        };
        let (start, skipped) = (mapping.as_mut_ptr(), mapping.as_ptr().align_offset(HUGE_BYTES));
        if self.bytes >= 2 * HUGE_BYTES {
            // A refusal costs only speed.
            let _ = mapping.advise(Advice::HugePage);
        }
        std::mem::forget(mapping);
        // SAFETY: the new mapping gets the same bytes before its aligned middle is moved. Only its two ends are unmapped, because another
        // thread may have mapped something between them by then.
        unsafe {
            std::ptr::copy_nonoverlapping(at, start.add(skipped), bytes);
            replace_pages(at, start.add(skipped), bytes);
            libc::munmap(start.cast(), skipped);
            libc::munmap(start.add(skipped + bytes).cast(), HUGE_BYTES - skipped);
        }
        self.borrowed_end.store(if first > self.file_bytes() { first } else { 0 }, Ordering::Release);
    }
}

/// Moves the pages at `from` to `at`, which other threads see as one step. They are then unmapped together with the pages around them.
///
/// # Safety
/// Both are whole pages of our own mappings. The caller gives up those at `from`, which have the bytes that readers of `at` expect.
unsafe fn replace_pages(at: *mut u8, from: *mut u8, bytes: usize) {
    let flags = libc::MREMAP_MAYMOVE | libc::MREMAP_FIXED;
    // SAFETY: as the caller says.
    if bytes > 0 && unsafe { libc::mremap(from.cast(), bytes, bytes, flags, at) } == libc::MAP_FAILED {
        // The old pages may be gone.
        handle_alloc_error(Layout::new::<[u8; HUGE_BYTES]>());
    }
}

impl Drop for Segment {
    fn drop(&mut self) {
        if let Allocation::Heap(first, layout) = self.allocation {
            // SAFETY: allocated with this layout, freed once.
            unsafe { dealloc(first, layout) };
        }
    }
}

pub(super) fn page_bytes() -> usize {
    // SAFETY: only reads a constant of the system.
    unsafe { libc::sysconf(libc::_SC_PAGESIZE) as usize }
}

/// The bytes of the pages that are in memory, of those that these bytes are on.
pub(super) fn resident_bytes(at: *const u8, bytes: usize) -> usize {
    let (page, mut states) = (page_bytes(), [0u8; 1024]);
    let (first, end) = (at.addr() / page * page, at.addr() + bytes);
    let mut count = 0;
    for from in (first..end).step_by(states.len() * page) {
        let pages = (end - from).div_ceil(page).min(states.len());
        // SAFETY: reads no memory, and writes one byte per page to `states`.
        let is_known = unsafe { libc::mincore(at.with_addr(from) as _, pages * page, states.as_mut_ptr()) } == 0;
        count += states[..pages].iter().filter(|state| !is_known || **state & 1 == 1).count();
    }
    count * page
}

/// Asks the system to begin reading these bytes, if they are in a file.
pub(super) fn read_ahead(at: *const u8, bytes: usize) {
    let before = at.addr() % page_bytes();
    // SAFETY: a hint, which changes no contents at any address.
    unsafe { libc::madvise(at.wrapping_sub(before) as _, before + bytes, libc::MADV_WILLNEED) };
}
