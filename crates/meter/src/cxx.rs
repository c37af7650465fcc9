//! Lets the large blocks of C++ code [overflow](crate::overflow) to files too.
//!
//! RocksDB makes up to two copies of a value for each thread that reads it, and its size is not known before. It also passes its blocks to
//! `malloc_usable_size`, so they must come from glibc. Only their pages are therefore replaced.

use std::alloc::{Layout, handle_alloc_error};
use std::ffi::c_void;

use crate::overflow::{LARGE_BYTES, map_file};

/// Allocates a block for C++'s `operator new`. It is freed with `free`, as the default `operator delete` does, and it is not charged to
/// any request. A failure ends the process.
#[cfg_attr(not(debug_assertions), inline)]
pub fn allocate_for_cxx(bytes: usize) -> *mut c_void {
    // SAFETY: Any size may be requested.
    let block = unsafe { libc::malloc(bytes) };
    if block.is_null() || bytes >= LARGE_BYTES {
        // SAFETY: The block is new.
        unsafe { place(block, bytes) };
    }
    block
}

/// Moves the whole pages of a large block to a file, if the memory has no room for them.
///
/// # Safety
/// The block is what `malloc` has returned for this size, and nothing has been stored in it.
#[cold]
unsafe fn place(block: *mut c_void, bytes: usize) {
    if block.is_null() {
        handle_alloc_error(Layout::from_size_align(bytes, 1).unwrap_or(Layout::new::<u8>()));
    }
    // SAFETY: The block is valid, and the page size can always be read.
    let (usable_bytes, page_bytes) =
        unsafe { (libc::malloc_usable_size(block), libc::sysconf(libc::_SC_PAGESIZE) as usize) };
    // Only a block with a mapping of its own ends at the end of a page. `free` unmaps it, which deletes the file. A block in a heap
    // would pass the file on to later ones.
    if !(block.addr() + usable_bytes).is_multiple_of(page_bytes) {
        return;
    }
    let head_bytes = block.align_offset(page_bytes);
    let Some(bytes) = usable_bytes.checked_sub(head_bytes) else { return };
    let Some(file) = map_file(bytes, 0).map(|file| file.as_ptr().cast()) else { return };
    // SAFETY: The replaced pages are within the block, and glibc's header is before them. Nothing else refers to the file's mapping.
    unsafe {
        let flags = libc::MREMAP_MAYMOVE | libc::MREMAP_FIXED;
        if libc::mremap(file, bytes, bytes, flags, block.byte_add(head_bytes)) == libc::MAP_FAILED {
            libc::munmap(file, bytes);
        }
    }
}
