//! Lets the large blocks of C++ code [overflow](crate::overflow) to files too.
//!
//! RocksDB makes up to two copies of a value for each thread that reads it, and its size is not known before. It also passes its blocks to
//! `malloc_usable_size`, so they must come from glibc. Only their pages are therefore replaced.

use std::alloc::{Layout, handle_alloc_error};
use std::ffi::c_void;

use crate::overflow::{LARGE_BYTES, map_file};

/// glibc puts a header of this size before each block. Its last word has flags.
const HEADER_BYTES: usize = 16;
const IS_MAPPED_FLAG: usize = 2;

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
    // SAFETY: The page size can always be read.
    let page_bytes = unsafe { libc::sysconf(libc::_SC_PAGESIZE) } as usize;
    // SAFETY: The caller guarantees that the block is from `malloc`.
    if !unsafe { has_own_mapping(block, page_bytes) } {
        return;
    }
    let head_bytes = page_bytes - HEADER_BYTES;
    let bytes = bytes.saturating_sub(head_bytes) / page_bytes * page_bytes;
    let Some(file) = map_file(bytes, 0).map(|file| file.as_ptr().cast()) else { return };
    // SAFETY: The replaced pages are within the block, and glibc's header is before them. Nothing else refers to the file's mapping.
    unsafe {
        let flags = libc::MREMAP_MAYMOVE | libc::MREMAP_FIXED;
        if libc::mremap(file, bytes, bytes, flags, block.byte_add(head_bytes)) == libc::MAP_FAILED {
            libc::munmap(file, bytes);
        }
    }
}

/// Returns whether `free` will unmap a block, which deletes its file. A block in a heap would pass the file on to later ones.
///
/// # Safety
/// The block is from `malloc`.
unsafe fn has_own_mapping(block: *mut c_void, page_bytes: usize) -> bool {
    // Preloaded allocators, such as jemalloc, never begin a large block at this offset.
    if block.addr() % page_bytes != HEADER_BYTES {
        return false;
    }
    let flags = std::ptr::with_exposed_provenance::<usize>(block.addr() - size_of::<usize>());
    // SAFETY: The word is aligned, and on the same page as the beginning of the block.
    unsafe { flags.read_volatile() & IS_MAPPED_FLAG != 0 }
}
