//! The allocator, and the counts that it keeps for each thread.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

/// A poll looks at the budget after its thread has allocated this much.
const CHECK_INTERVAL_BYTES: usize = 256 << 10;

/// The system's allocator needs about this much for each block, in addition to the block's size.
const OVERHEAD_BYTES: usize = 16;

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

// SAFETY: Every call is passed on to the system's allocator unchanged.
unsafe impl GlobalAlloc for CountingAllocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        note_allocated(layout.size() + OVERHEAD_BYTES);
        // SAFETY: The caller meets the same conditions.
        unsafe { System.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        note_allocated(layout.size() + OVERHEAD_BYTES);
        // SAFETY: The caller meets the same conditions.
        unsafe { System.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        note_freed(layout.size() + OVERHEAD_BYTES);
        // SAFETY: The caller meets the same conditions.
        unsafe { System.dealloc(block, layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        note_allocated(new_size);
        note_freed(layout.size());
        // SAFETY: The caller meets the same conditions.
        unsafe { System.realloc(block, layout, new_size) }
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
