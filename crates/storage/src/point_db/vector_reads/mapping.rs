//! Reads a file that is in the page cache through a memory mapping, which takes a fraction of the time of a system call.
//!
//! The kernel may evict a page at any time, and raises SIGBUS if the disk then fails to read it. A signal handler replaces such a page with
//! zeros. The vector no longer matches its checksum, so RocksDB is asked for it and reports the error.

use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::fs::File;
use std::sync::OnceLock;
use std::sync::atomic::{Ordering, compiler_fence};
use std::{mem, ptr};

use memmap2::{Advice, MmapOptions, MmapRaw};

/// Page faults wait for the disk one after another, so a file is mapped only while the page cache lacks less than one page in this many.
const MISSING_ONE_IN: usize = 32;

thread_local! {
    /// The addresses of the mapping that this thread is reading.
    static GUARDED: Cell<(usize, usize)> = const { Cell::new((0, 0)) };
}

/// The action that SIGBUS had before. `None` means that the handler could not be installed.
static PREVIOUS_ACTION: OnceLock<Option<libc::sigaction>> = OnceLock::new();

pub(super) struct Mapping(MmapRaw);

impl Mapping {
    /// Maps a file if it is in the page cache.
    pub(super) fn of_cached(file: &File) -> Option<Mapping> {
        PREVIOUS_ACTION.get_or_init(install_handler).as_ref()?;
        let mapping = MmapOptions::new().map_raw_read_only(file).ok().map(Mapping).filter(Mapping::is_cached)?;
        // Kernels before 5.14 refuse this, and fill the page table during the reads.
        let _ = mapping.0.advise(Advice::PopulateRead);
        Some(mapping)
    }

    pub(super) fn is_cached(&self) -> bool {
        let mut pages = vec![0_u8; self.0.len().div_ceil(page_bytes())];
        // SAFETY: the range is mapped, and `pages` has a byte for each of its pages. They stay 0 if the call fails.
        unsafe { libc::mincore(self.0.as_mut_ptr().cast(), self.0.len(), pages.as_mut_ptr()) };
        pages.iter().filter(|page| **page & 1 == 0).count() * MISSING_ONE_IN < pages.len()
    }

    /// Asks the CPU to fetch some bytes into its cache. That never causes a page fault.
    pub(super) fn prefetch(&self, offset: usize, len: usize) {
        (offset..offset + len).step_by(64).for_each(|at| quiver_simd::prefetch(self.0.as_ptr().wrapping_add(at)));
    }

    /// Fills the buffer, or returns false if the file is too short. Bytes that the disk cannot read are zeros.
    pub(super) fn read(&self, offset: usize, buffer: &mut [u8]) -> bool {
        let (start, len) = (self.0.as_ptr(), self.0.len());
        if offset.saturating_add(buffer.len()) > len {
            return false;
        }
        GUARDED.set((start.addr(), start.addr() + len));
        compiler_fence(Ordering::SeqCst);
        // SAFETY: the range is within the mapping, and the handler makes each of its pages readable.
        unsafe { ptr::copy_nonoverlapping(start.add(offset), buffer.as_mut_ptr(), buffer.len()) };
        compiler_fence(Ordering::SeqCst);
        GUARDED.set((0, 0));
        true
    }
}

fn page_bytes() -> usize {
    // SAFETY: the call only returns a constant of the process.
    unsafe { libc::sysconf(libc::_SC_PAGESIZE) as usize }
}

fn install_handler() -> Option<libc::sigaction> {
    // SAFETY: zeros are a valid action, and the handler has the signature that `SA_SIGINFO` requires.
    unsafe {
        let [mut action, mut previous]: [libc::sigaction; 2] = mem::zeroed();
        action.sa_sigaction = handle_bus_error as *const () as usize;
        action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
        (libc::sigaction(libc::SIGBUS, &raw const action, &raw mut previous) == 0).then_some(previous)
    }
}

/// The failed instruction runs again when this returns. It then reads zeros, or meets the previous action if the fault is not ours.
extern "C" fn handle_bus_error(_signal: c_int, info: *mut libc::siginfo_t, _context: *mut c_void) {
    let ((start, end), page_bytes) = (GUARDED.get(), page_bytes());
    // SAFETY: the kernel passes a valid `info`. The replaced page belongs to a mapping that this thread keeps alive, and to which no
    // reference exists.
    unsafe {
        let (address, flags) = ((*info).si_addr(), libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_FIXED);
        let page = address.map_addr(|address| address - address % page_bytes);
        let is_ours = (start..end).contains(&address.addr());
        if !is_ours || libc::mmap(page, page_bytes, libc::PROT_READ, flags, -1, 0) == libc::MAP_FAILED {
            let previous = PREVIOUS_ACTION.get().copied().flatten().unwrap_or(mem::zeroed());
            libc::sigaction(libc::SIGBUS, &raw const previous, ptr::null_mut());
        }
    }
}
