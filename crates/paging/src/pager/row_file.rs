//! An unnamed file with rows of an arena. Its space is allocated before it is mapped, so that a full device is noticed here and not as a
//! SIGBUS on a later write.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;

/// Returns an unnamed file of this size in a directory. It may take the last free space of the disk.
pub fn allocate_file(directory: &Path, bytes: u64) -> io::Result<File> {
    let unnamed = RowFile::create(directory)?;
    unnamed.allocate(bytes, 0).map(|()| unnamed.file)
}

#[derive(Debug)]
pub(super) struct RowFile {
    file: File,
}

impl RowFile {
    /// An empty one on the device of `folder`, which is created.
    pub(super) fn create(folder: &Path) -> io::Result<RowFile> {
        fs::create_dir_all(folder)?;
        tempfile::tempfile_in(folder).map(|file| RowFile { file })
    }

    pub(super) fn file(&self) -> &File {
        &self.file
    }

    /// Allocates so many bytes. Fails if less than `reserve_bytes` of the device would be left.
    pub(super) fn allocate(&self, len: u64, reserve_bytes: u64) -> io::Result<()> {
        if reserve_bytes > 0 && self.free_bytes()? < reserve_bytes.saturating_add(len) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        // SAFETY: the descriptor is open.
        match unsafe { libc::posix_fallocate(self.file.as_raw_fd(), 0, len.cast_signed()) } {
            0 => Ok(()),
            errno => Err(io::Error::from_raw_os_error(errno)),
        }
    }

    /// Of its device.
    pub(super) fn free_bytes(&self) -> io::Result<u64> {
        // SAFETY: a structure of numbers.
        let mut device: libc::statvfs = unsafe { std::mem::zeroed() };
        // SAFETY: the descriptor is open, and `device` can be written to.
        if unsafe { libc::fstatvfs(self.file.as_raw_fd(), &raw mut device) } != 0 {
            return Err(io::Error::last_os_error());
        }
        Ok(device.f_bavail.saturating_mul(device.f_frsize))
    }
}
