//! Parallel reads that bypass the page cache, through the asynchronous I/O of Linux (`io_submit`). Unlike io_uring, it is allowed by the
//! default seccomp profiles of container runtimes.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use parking_lot::Mutex;

use super::reads::BATCH_MAX;

/// Direct reads must be aligned to the sectors of the device, which have one of these sizes.
const SECTOR_BYTES: [usize; 2] = [512, PAGE_BYTES];
const PAGE_BYTES: usize = 4_096;
/// A batch of long vectors is read in several steps, so that the buffer of a queue stays this small.
const BUFFER_BYTES: usize = 1 << 20;

/// A file that was opened with `O_DIRECT`.
pub(super) struct DirectFile {
    file: File,
    sector_bytes: usize,
}

impl DirectFile {
    /// Returns `None` if the file cannot be read directly.
    pub(super) fn new(file: File) -> Option<DirectFile> {
        let mut buffer = Vec::new();
        let buffer = aligned(&mut buffer, PAGE_BYTES);
        let sector_bytes = SECTOR_BYTES.into_iter().find(|bytes| file.read_at(&mut buffer[..*bytes], 0).is_ok())?;
        Some(DirectFile { file, sector_bytes })
    }
}

pub(super) struct DirectRead {
    /// The position of the vector in the caller's list.
    pub(super) nth: usize,
    pub(super) file: Arc<DirectFile>,
    pub(super) offset: u64,
    pub(super) len: usize,
}

impl DirectRead {
    /// Returns where the wanted bytes are within the sectors that are read.
    fn wanted(&self) -> Range<usize> {
        let start = (self.offset % self.file.sector_bytes as u64) as usize;
        start..start + self.len
    }
}

/// The queues that are not in use. They are kept, because destroying one takes milliseconds.
#[derive(Default)]
pub(super) struct Queues(Mutex<Vec<Queue>>);

impl Queues {
    /// Passes the bytes of each read to `take`. Those that fail are left out, and so are all if the system has no asynchronous I/O.
    pub(super) fn read(&self, reads: &[DirectRead], take: &mut dyn FnMut(usize, &[u8])) {
        let Some(len_max) = reads.iter().map(|read| read.len).max() else { return };
        let idle = self.0.lock().pop();
        let Some(mut queue) = idle.or_else(Queue::new) else { return };
        let part_bytes = len_max.next_multiple_of(PAGE_BYTES) + PAGE_BYTES;
        let mut steps = reads.chunks((BUFFER_BYTES / part_bytes).clamp(1, BATCH_MAX));
        if steps.try_for_each(|reads| queue.read(reads, part_bytes, take)).is_ok() {
            self.0.lock().push(queue);
        }
    }
}

struct Queue {
    context: libc::c_ulong,
    buffer: Vec<u8>,
}

/// The kernel's `io_event`.
#[derive(Clone, Copy, Default)]
#[repr(C)]
struct Event {
    data: u64,
    request: u64,
    result: i64,
    second_result: i64,
}

impl Queue {
    fn new() -> Option<Queue> {
        let mut context: libc::c_ulong = 0;
        // SAFETY: the call writes only to `context`.
        let is_created = unsafe { libc::syscall(libc::SYS_io_setup, BATCH_MAX, &raw mut context) } == 0;
        is_created.then(|| Queue { context, buffer: Vec::new() })
    }

    /// Each read gets `part_bytes` of the buffer. After an error some may still be running, so the queue must be dropped.
    fn read(&mut self, reads: &[DirectRead], part_bytes: usize, take: &mut dyn FnMut(usize, &[u8])) -> io::Result<()> {
        let buffer = aligned(&mut self.buffer, reads.len() * part_bytes);
        let request = |(at, (read, part)): (u64, (&DirectRead, &mut [u8]))| {
            // SAFETY: the structure consists of numbers, and zeros describe a plain read.
            let mut request: libc::iocb = unsafe { std::mem::zeroed() };
            request.aio_data = at;
            request.aio_fildes = read.file.file.as_raw_fd() as u32;
            request.aio_buf = part.as_mut_ptr().expose_provenance() as u64;
            request.aio_nbytes = read.wanted().end.next_multiple_of(read.file.sector_bytes) as u64;
            request.aio_offset = (read.offset - read.wanted().start as u64) as i64;
            request
        };
        let mut requests: Vec<libc::iocb> =
            (0..).zip(reads.iter().zip(buffer.chunks_mut(part_bytes))).map(request).collect();
        let pointers: Vec<*mut libc::iocb> = requests.iter_mut().map(std::ptr::from_mut).collect();
        // SAFETY: each request reads into its own part of the buffer, which is not used or freed until all have ended.
        let submitted = unsafe { libc::syscall(libc::SYS_io_submit, self.context, pointers.len(), pointers.as_ptr()) };
        let (mut events, mut ended) = (vec![Event::default(); usize::try_from(submitted).unwrap_or(0)], 0);
        while let rest @ [_, ..] = &mut events[ended..] {
            let no_timeout = std::ptr::null::<libc::timespec>();
            // SAFETY: the call writes at most as many events as there is room for.
            let count = unsafe {
                libc::syscall(
                    libc::SYS_io_getevents,
                    self.context,
                    rest.len(),
                    rest.len(),
                    rest.as_mut_ptr(),
                    no_timeout,
                )
            };
            match usize::try_from(count).map_err(|_| io::Error::last_os_error()) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                count => ended += count?,
            }
        }
        for Event { data, result, .. } in events {
            let read = &reads[data as usize];
            if result >= read.wanted().end as i64 {
                take(read.nth, &buffer[data as usize * part_bytes..][read.wanted()]);
            }
        }
        Ok(())
    }
}

impl Drop for Queue {
    fn drop(&mut self) {
        // SAFETY: the context exists. The call waits for running reads, so the buffer can be freed afterwards.
        unsafe { libc::syscall(libc::SYS_io_destroy, self.context) };
    }
}

/// Returns `len` bytes of the buffer that begin on a page.
fn aligned(buffer: &mut Vec<u8>, len: usize) -> &mut [u8] {
    buffer.resize(buffer.len().max(len + PAGE_BYTES), 0);
    let start = buffer.as_ptr().align_offset(PAGE_BYTES);
    &mut buffer[start..start + len]
}
