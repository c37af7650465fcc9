//! A file with rows of an arena. It has no name, unless a checkpoint gives it one. Its space is allocated before it is mapped, so that a
//! full device is noticed here and not as a SIGBUS on a later write.

use std::ffi::CString;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::OnceLock;

#[derive(Debug)]
pub struct RowFile {
    file: File,
    /// The same for reads that bypass the page cache. `None`: the file system has none.
    direct: OnceLock<Option<File>>,
}

impl RowFile {
    /// An empty one on the device of `folder`, which is created.
    pub(super) fn create(folder: &Path) -> io::Result<RowFile> {
        fs::create_dir_all(folder)?;
        // Only such a file can get a name later, and not every file system has them.
        let linkable = OpenOptions::new().read(true).write(true).custom_flags(libc::O_TMPFILE).open(folder);
        linkable.or_else(|_| tempfile::tempfile_in(folder)).map(RowFile::of)
    }

    /// One that `RowFile::save` has named, when it had `len` bytes.
    pub fn open(path: &Path, len: u64) -> io::Result<RowFile> {
        let file = OpenOptions::new().read(true).write(true).open(path)?;
        if file.metadata()?.len() < len { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(RowFile::of(file)) }
    }

    fn of(file: File) -> RowFile {
        RowFile { file, direct: OnceLock::new() }
    }

    pub(super) fn file(&self) -> &File {
        &self.file
    }

    /// Opened with `O_DIRECT`.
    pub(super) fn direct(&self) -> Option<&File> {
        let open = || OpenOptions::new().read(true).custom_flags(libc::O_DIRECT).open(self.own_path()).ok();
        self.direct.get_or_init(open).as_ref()
    }

    /// Allocates these bytes. Fails if less than `reserve_bytes` of the device would be left.
    pub(super) fn allocate(&self, bytes: Range<u64>, reserve_bytes: u64) -> io::Result<()> {
        let len = bytes.end - bytes.start;
        if reserve_bytes > 0 && self.free_bytes()? < reserve_bytes.saturating_add(len) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        // SAFETY: the descriptor is open.
        match unsafe { libc::posix_fallocate(self.file.as_raw_fd(), bytes.start.cast_signed(), len.cast_signed()) } {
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

    /// Makes what was written durable, also through mappings, and adds the name `path`. Returns its length.
    pub(crate) fn save(&self, path: &Path) -> io::Result<u64> {
        let len = self.file.metadata()?.len();
        let (own, new) = (CString::new(self.own_path())?, CString::new(path.as_os_str().as_bytes())?);
        self.file.sync_data()?;
        // SAFETY: both paths end with a zero.
        match unsafe {
            libc::linkat(libc::AT_FDCWD, own.as_ptr(), libc::AT_FDCWD, new.as_ptr(), libc::AT_SYMLINK_FOLLOW)
        } {
            0 => self.file.sync_all().map(|()| len),
            _ => Err(io::Error::last_os_error()),
        }
    }

    fn own_path(&self) -> String {
        format!("/proc/self/fd/{}", self.file.as_raw_fd())
    }
}
