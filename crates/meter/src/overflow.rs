//! Maps large blocks from files while the memory has no room for them.
//!
//! Applying a log entry, building an index and writing a checkpoint cannot be refused, and each makes several copies of a point that may
//! have 128 MiB. The kernel can write the pages of a file back and evict them, so such work becomes slower instead of being killed.

use std::alloc::Layout;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::ptr::{self, NonNull};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Smaller blocks always stay in memory.
pub(crate) const LARGE_BYTES: usize = 256 << 10;
/// Every mapping is aligned to at least this.
const PAGE_BYTES: usize = 4 << 10;

type Policy = dyn Fn(Growth) -> Option<File> + Send + Sync;

/// These are locks of the standard library, because they never allocate. No large block is allocated or freed under them.
static POLICY: Mutex<Option<Arc<Policy>>> = Mutex::new(None);
static MAPPED_ADDRESSES: Mutex<BTreeSet<usize>> = Mutex::new(BTreeSet::new());

thread_local! {
    static IS_IN_POLICY: Cell<bool> = const { Cell::new(false) };
}

/// A large block that is about to be allocated or resized.
#[derive(Clone, Copy, Debug)]
pub struct Growth {
    /// The new size of the block.
    pub block_bytes: u64,
    /// How much more memory the process takes if the block is not in a file.
    pub added_bytes: u64,
}

/// Sets the function that decides where large blocks go. It returns a new file of the block's size, or `None` for memory.
///
/// It runs inside the allocator on any thread, so it must not panic or wait for a lock.
pub fn set_overflow(policy: impl Fn(Growth) -> Option<File> + Send + Sync + 'static) {
    let _previous = lock(&POLICY).replace(Arc::new(policy));
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns a large block of zeros in a file, or `None` if it belongs in memory. It replaces `replaced_bytes` of memory.
pub(crate) fn map(layout: Layout, replaced_bytes: usize) -> Option<NonNull<u8>> {
    let block = (layout.align() <= PAGE_BYTES).then(|| map_file(layout.size(), replaced_bytes))??;
    lock(&MAPPED_ADDRESSES).insert(block.addr().get());
    Some(block)
}

/// Like [`map`], but the caller must unmap the block.
pub(crate) fn map_file(bytes: usize, replaced_bytes: usize) -> Option<NonNull<u8>> {
    if bytes < LARGE_BYTES.max(replaced_bytes) || IS_IN_POLICY.replace(true) {
        return None;
    }
    let growth = Growth { block_bytes: bytes as u64, added_bytes: (bytes - replaced_bytes) as u64 };
    let policy = lock(&POLICY).clone();
    let file = policy.and_then(|policy| policy(growth));
    IS_IN_POLICY.set(false);
    let (file, access) = (file?, libc::PROT_READ | libc::PROT_WRITE);
    // SAFETY: The descriptor is open, and the kernel chooses an unused address.
    let block = unsafe { libc::mmap(ptr::null_mut(), bytes, access, libc::MAP_SHARED, file.as_raw_fd(), 0) };
    NonNull::new(block.cast::<u8>()).filter(|_| block != libc::MAP_FAILED)
}

/// Returns whether a large block is from [`map`].
pub(crate) fn is_mapped(block: *mut u8) -> bool {
    block.addr().is_multiple_of(PAGE_BYTES) && lock(&MAPPED_ADDRESSES).contains(&block.addr())
}

/// Frees a block, and with it its file.
///
/// # Safety
/// The block is from [`map`], has this size, and is not used again.
pub(crate) unsafe fn unmap(block: *mut u8, bytes: usize) {
    // Another thread may get the same address as soon as it is unmapped.
    lock(&MAPPED_ADDRESSES).remove(&block.addr());
    // SAFETY: The caller guarantees that this is a whole mapping which nothing uses.
    unsafe { libc::munmap(block.cast(), bytes) };
}
