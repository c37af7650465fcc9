//! The allocator, and the counts that it keeps for each thread.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::ptr::{self, NonNull};

use crate::overflow::{self, LARGE_BYTES};

/// A poll looks at the budget after its thread has allocated this much.
const CHECK_INTERVAL_BYTES: usize = 256 << 10;

/// Returns about how much the system's allocator needs for a block of this size. A string of one letter takes 32 bytes.
#[inline(always)]
fn block_bytes(size: usize) -> usize {
    size.max(16) + 16
}

/// What a thread has done since its counts were last taken.
struct Counts {
    allocated: Cell<usize>,
    freed: Cell<usize>,
    due_at: Cell<usize>,
    /// What the thread has said that it is about to allocate.
    announced: Cell<u64>,
}

thread_local! {
    /// It has no destructor, so it can be used at any time, and using it allocates nothing.
    static COUNTS: Counts = const {
        Counts { allocated: Cell::new(0), freed: Cell::new(0), due_at: Cell::new(CHECK_INTERVAL_BYTES), announced: Cell::new(0) }
    };
}

/// The system's allocator, with the counts that tell how much memory each request holds.
///
/// Without it as the program's `#[global_allocator]`, requests are charged only for the size of their bodies and of the points that they read.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct CountingAllocator;

impl CountingAllocator {
    pub const fn new() -> CountingAllocator {
        CountingAllocator
    }
}

#[inline(always)]
pub(crate) fn note_allocated(bytes: usize) {
    COUNTS.with(|counts| counts.allocated.set(counts.allocated.get().wrapping_add(bytes)));
}

#[inline(always)]
pub(crate) fn note_freed(bytes: usize) {
    COUNTS.with(|counts| counts.freed.set(counts.freed.get().wrapping_add(bytes)));
}

// A development build does not inline these methods, because the program's crate would compile them without optimization.
// SAFETY: A block is either the system allocator's or a mapping of its own, and it is freed in the way in which it was allocated.
unsafe impl GlobalAlloc for CountingAllocator {
    #[cfg_attr(not(debug_assertions), inline)]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        note_allocated(block_bytes(layout.size()));
        // SAFETY: The caller meets the same conditions.
        unsafe { if layout.size() < LARGE_BYTES { System.alloc(layout) } else { alloc_large(layout, System::alloc) } }
    }

    #[cfg_attr(not(debug_assertions), inline)]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        note_allocated(block_bytes(layout.size()));
        // SAFETY: The caller meets the same conditions.
        unsafe {
            match layout.size() < LARGE_BYTES {
                true => System.alloc_zeroed(layout),
                false => alloc_large(layout, System::alloc_zeroed),
            }
        }
    }

    #[cfg_attr(not(debug_assertions), inline)]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        note_freed(block_bytes(layout.size()));
        // SAFETY: The caller meets the same conditions.
        unsafe {
            if layout.size() < LARGE_BYTES { System.dealloc(block, layout) } else { dealloc_large(block, layout) }
        }
    }

    #[cfg_attr(not(debug_assertions), inline)]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        note_allocated(block_bytes(new_size));
        note_freed(block_bytes(layout.size()));
        // SAFETY: The caller meets the same conditions.
        unsafe {
            match layout.size().max(new_size) < LARGE_BYTES {
                true => System.realloc(block, layout, new_size),
                false => realloc_large(block, layout, new_size),
            }
        }
    }
}

/// Allocates a block in a file, or else with `in_memory`.
///
/// # Safety
/// The conditions are those of [`GlobalAlloc::alloc`].
#[cold]
unsafe fn alloc_large(layout: Layout, in_memory: unsafe fn(&System, Layout) -> *mut u8) -> *mut u8 {
    // SAFETY: The caller meets the same conditions.
    overflow::map(layout, 0).map_or_else(|| unsafe { in_memory(&System, layout) }, NonNull::as_ptr)
}

/// # Safety
/// The conditions are those of [`GlobalAlloc::dealloc`].
#[cold]
unsafe fn dealloc_large(block: *mut u8, layout: Layout) {
    // SAFETY: The caller meets the same conditions.
    unsafe {
        if overflow::is_mapped(block) { overflow::unmap(block, layout.size()) } else { System.dealloc(block, layout) }
    }
}

/// # Safety
/// The conditions are those of [`GlobalAlloc::realloc`].
#[cold]
unsafe fn realloc_large(block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
    // SAFETY: The caller guarantees that the new layout is valid. The old block is freed only after it was copied to a separate one.
    unsafe {
        let new_layout = Layout::from_size_align_unchecked(new_size, layout.align());
        let new = if overflow::is_mapped(block) {
            alloc_large(new_layout, System::alloc)
        } else if let Some(mapped) = overflow::map(new_layout, layout.size()) {
            mapped.as_ptr()
        } else {
            return System.realloc(block, layout, new_size);
        };
        if !new.is_null() {
            ptr::copy_nonoverlapping(block, new, layout.size().min(new_size));
            dealloc_large(block, layout);
        }
        new
    }
}

/// Returns whether the next [`poll`](crate::poll) on this thread has anything to do.
#[inline(always)]
pub fn is_due() -> bool {
    COUNTS.with(|counts| counts.allocated.get() >= counts.due_at.get())
}

/// Makes every poll on this thread look at the budget, until the counts are taken.
pub(crate) fn make_due() {
    COUNTS.with(|counts| counts.due_at.set(0));
}

pub(crate) fn note_announced(bytes: u64) {
    COUNTS.with(|counts| counts.announced.set(bytes));
}

/// Returns the bytes that this thread has allocated, freed and announced, and begins to count anew.
pub(crate) fn take_counts() -> (u64, u64, u64) {
    COUNTS.with(|counts| {
        counts.due_at.set(CHECK_INTERVAL_BYTES);
        (counts.allocated.take() as u64, counts.freed.take() as u64, counts.announced.take())
    })
}
