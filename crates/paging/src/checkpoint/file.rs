//! Files of checkpoints: written atomically, read section by section.
//!
//! A file is written under a temporary name, synced and renamed, and its folder is synced. Its header and each section
//! have a CRC-32; if anything does not match, the file is [`CheckpointError::Damaged`], and the shard rebuilds what is
//! in it. All files of one checkpoint have the same stamp, and are written under one [`crate::slots::Pin`].
//!
//! Little-endian. Header: format version, tag, 2 zero bytes; three `u32` that identify the contents; `u64` bound
//! (slots below it are in the file), stamp, and one more number that depends on the tag; CRC. A sized section is its
//! length (`u64`), its bytes, and the CRC of both; the length of other sections follows from what precedes them.
//!
//! What it deliberately does not do: interpret sections.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use crate::slots::{Bitmap, SLOT_COUNT_MAX};

/// Format version of all files.
const FORMAT_VERSION: u8 = 1;
const UNFINISHED_SUFFIX: &str = ".unfinished";
pub const HEADER_BYTES: usize = 40;
pub const CRC_BYTES: usize = 4;
/// Checksums are computed over the buffer, not over each of the few bytes that come at a time.
const BUFFER_BYTES: usize = 1 << 20;
/// So many bytes are written between two syncs: the system cannot drop them from its cache before.
const UNSYNCED_BYTES_MAX: usize = 32 << 20;
/// A section that is mapped begins at a multiple of the largest page size. Smaller ones than four such pages are read instead.
const PAGE_BYTES_MAX: u64 = 64 << 10;

/// What a file contains: its second byte. A new kind of file takes the next free number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileTag(pub u8);

impl FileTag {
    pub const SLOTS: FileTag = FileTag(1);
    pub const GRAPH: FileTag = FileTag(2);
    pub const FIELD: FileTag = FileTag(3);
    pub const SPARSE: FileTag = FileTag(4);
    pub const MULTI_GRAPH: FileTag = FileTag(5);
    pub const INVERTED_FILE: FileTag = FileTag(6);
    pub const LENGTHS: FileTag = FileTag(7);
    pub const CHECKSUMS: FileTag = FileTag(8);
    pub const TOKEN_LISTS: FileTag = FileTag(9);
    pub const TOKEN_CODES: FileTag = FileTag(10);
    pub const PARAMS: FileTag = FileTag(11);
    pub const RELINKS: FileTag = FileTag(12);
    // These share their numbers with kinds above, because older versions write and expect them. The file names tell them apart.
    pub const SIGNATURES: FileTag = FileTag(3);
    pub const SPARSE_ROWS: FileTag = FileTag(4);
    pub const CODES: FileTag = FileTag(7);
}

/// Why a checkpoint file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum CheckpointError {
    /// Reading failed; also if there is no such file.
    #[error("reading {path}: {source}")]
    Io {
        /// The file.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// The file is incomplete or corrupt.
    #[error("{path} is damaged ({section})")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The part whose length, checksum or contents are wrong.
        section: &'static str,
    },
    /// The file belongs to another format, index or checkpoint.
    #[error("{path} belongs to another {what}")]
    Foreign {
        /// The file.
        path: PathBuf,
        /// In what it differs.
        what: &'static str,
    },
}

/// The header of a file.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Header {
    pub tag: FileTag,
    /// Identifies the contents. A file with another identity is foreign.
    pub identity: [u32; 3],
    /// Slots below this are in the file.
    pub bound: usize,
    pub stamp: u64,
    /// Its meaning depends on the tag.
    pub more: u64,
}

impl Header {
    fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        bytes[0] = FORMAT_VERSION;
        bytes[1] = self.tag.0;
        for (at, value) in [4, 8, 12].into_iter().zip(self.identity) {
            bytes[at..at + 4].copy_from_slice(&value.to_le_bytes());
        }
        for (at, value) in [(16, self.bound as u64), (24, self.stamp), (32, self.more)] {
            bytes[at..at + 8].copy_from_slice(&value.to_le_bytes());
        }
        bytes
    }
}

/// The first `N` bytes; zeros where there are fewer.
pub fn array<const N: usize>(bytes: &[u8]) -> [u8; N] {
    let mut array = [0; N];
    for (to, from) in array.iter_mut().zip(bytes) {
        *to = *from;
    }
    array
}

/// The identity of a file whose contents are defined by these bytes.
pub fn fingerprint(definition: &[u8]) -> [u32; 3] {
    [definition.len() as u32, crc32fast::hash(definition), 0]
}

/// A file being written, section by section. It gets its name by [`Output::finish`].
#[derive(Debug)]
pub struct Output {
    path: PathBuf,
    file: File,
    buffer: Vec<u8>,
    /// Of the section's bytes before `buffer[summed..]`.
    crc: crc32fast::Hasher,
    summed: usize,
    unsynced_bytes: usize,
    /// The number of bytes that precede the buffer.
    flushed_bytes: u64,
}

/// Returns the number of zeros that precede `len` bytes that may be mapped.
fn padding(position: u64, len: usize) -> usize {
    if len as u64 >= 4 * PAGE_BYTES_MAX { (position.next_multiple_of(PAGE_BYTES_MAX) - position) as usize } else { 0 }
}

impl Output {
    pub fn create(path: &Path, header: &Header) -> io::Result<Output> {
        let (file, crc) = (File::create(beside(path, UNFINISHED_SUFFIX))?, crc32fast::Hasher::new());
        let (buffer, summed, unsynced_bytes, flushed_bytes) = Default::default();
        let mut out = Output { path: path.to_owned(), file, buffer, crc, summed, unsynced_bytes, flushed_bytes };
        out.write(&header.encode())?;
        out.end_section()?;
        Ok(out)
    }

    #[inline]
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() >= BUFFER_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.crc.update(&self.buffer[std::mem::take(&mut self.summed)..]);
        self.file.write_all(&self.buffer)?;
        self.unsynced_bytes += self.buffer.len();
        self.flushed_bytes += self.buffer.len() as u64;
        self.buffer.clear();
        if self.unsynced_bytes >= UNSYNCED_BYTES_MAX {
            self.unsynced_bytes = 0;
            self.file.sync_data()?;
        }
        Ok(())
    }

    pub fn end_section(&mut self) -> io::Result<()> {
        self.crc.update(&self.buffer[self.summed..]);
        self.buffer.extend(std::mem::take(&mut self.crc).finalize().to_le_bytes());
        self.summed = self.buffer.len();
        Ok(())
    }

    /// Writes a section of a bit per slot.
    pub fn bitmap(&mut self, slots: &Bitmap) -> io::Result<()> {
        slots.words().iter().try_for_each(|word| self.write(&word.to_le_bytes()))?;
        self.end_section()
    }

    pub fn sized_section(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.write(&(bytes.len() as u64).to_le_bytes())?;
        self.write(bytes)?;
        self.end_section()
    }

    /// Begins a section of `len` bytes for [`Input::mappable_section`].
    pub fn begin_mappable(&mut self, len: usize) -> io::Result<()> {
        self.write(&vec![0; padding(self.flushed_bytes + self.buffer.len() as u64, len)])
    }

    /// Syncs the file and gives it its name.
    pub fn finish(mut self) -> io::Result<()> {
        self.flush()?;
        let Output { path, file, .. } = self;
        file.sync_all()?;
        fs::rename(beside(&path, UNFINISHED_SUFFIX), &path)?;
        let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
        File::open(folder)?.sync_all()
    }
}

/// The path with a suffix.
pub fn beside(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// A file being read, section by section.
pub struct Input<'a> {
    path: &'a Path,
    file: File,
    /// `buffer[at..]` is still to be read.
    buffer: Vec<u8>,
    at: usize,
    /// Of the section's bytes before `buffer[summed..]`.
    crc: crc32fast::Hasher,
    summed: usize,
    len: u64,
    /// Bytes that are still to be read.
    left: u64,
}

impl Input<'_> {
    pub fn open(path: &Path) -> Result<Input<'_>, CheckpointError> {
        let io = |source| CheckpointError::Io { path: path.to_owned(), source };
        let file = File::open(path).map_err(io)?;
        let len = file.metadata().map_err(io)?.len();
        let buffer = Vec::with_capacity(len.min(BUFFER_BYTES as u64) as usize);
        Ok(Input { path, file, buffer, at: 0, crc: crc32fast::Hasher::new(), summed: 0, len, left: len })
    }

    pub fn damaged(&self, section: &'static str) -> CheckpointError {
        CheckpointError::Damaged { path: self.path.to_owned(), section }
    }

    pub fn foreign(&self, what: &'static str) -> CheckpointError {
        CheckpointError::Foreign { path: self.path.to_owned(), what }
    }

    #[inline]
    pub fn read(&mut self, mut bytes: &mut [u8], section: &'static str) -> Result<(), CheckpointError> {
        self.left = self.left.saturating_sub(bytes.len() as u64);
        while self.buffer.len() - self.at < bytes.len() {
            let (buffered, rest) = bytes.split_at_mut(self.buffer.len() - self.at);
            buffered.copy_from_slice(&self.buffer[self.at..]);
            bytes = rest;
            self.refill(section)?;
        }
        bytes.copy_from_slice(&self.buffer[self.at..][..bytes.len()]);
        self.at += bytes.len();
        Ok(())
    }

    fn refill(&mut self, section: &'static str) -> Result<(), CheckpointError> {
        self.crc.update(&self.buffer[self.summed..]);
        self.buffer.clear();
        (self.at, self.summed) = (0, 0);
        match (&self.file).take(BUFFER_BYTES as u64).read_to_end(&mut self.buffer) {
            Ok(0) => Err(self.damaged(section)),
            Ok(_) => Ok(()),
            Err(source) => Err(CheckpointError::Io { path: self.path.to_owned(), source }),
        }
    }

    pub fn end_section(&mut self, section: &'static str) -> Result<(), CheckpointError> {
        self.crc.update(&self.buffer[self.summed..self.at]);
        let want = std::mem::take(&mut self.crc).finalize();
        let mut bytes = [0; CRC_BYTES];
        self.read(&mut bytes, section)?;
        (self.crc, self.summed) = (crc32fast::Hasher::new(), self.at);
        if u32::from_le_bytes(bytes) == want { Ok(()) } else { Err(self.damaged(section)) }
    }

    /// Reads a section of a bit per slot.
    pub fn bitmap(&mut self, bound: usize, section: &'static str) -> Result<Bitmap, CheckpointError> {
        let mut words = Vec::with_capacity(bound.div_ceil(64));
        for _ in 0..bound.div_ceil(64) {
            let mut bytes = [0; 8];
            self.read(&mut bytes, section)?;
            words.push(u64::from_le_bytes(bytes));
        }
        self.end_section(section)?;
        Ok(Bitmap::from_words(words, bound))
    }

    /// Reads the first bytes.
    pub fn has_tag(&mut self, tag: FileTag) -> bool {
        let mut bytes = [0; 2];
        self.read(&mut bytes, "header").is_ok() && bytes[1] == tag.0
    }

    /// Begins a sized section. A length beyond the end of the file is damage.
    pub fn section_len(&mut self, section: &'static str) -> Result<usize, CheckpointError> {
        let mut len = [0; 8];
        self.read(&mut len, section)?;
        let len = u64::from_le_bytes(len);
        if len > self.left { Err(self.damaged(section)) } else { Ok(len as usize) }
    }

    /// Reads a sized section into `bytes`.
    pub fn sized_section(&mut self, bytes: &mut Vec<u8>, section: &'static str) -> Result<(), CheckpointError> {
        bytes.resize(self.section_len(section)?, 0);
        self.read(bytes, section)?;
        self.end_section(section)
    }

    /// Verifies a section of `len` bytes without keeping them, and then passes the file and their position to `take`.
    pub fn mappable_section(
        &mut self,
        len: usize,
        section: &'static str,
        take: impl FnOnce(&File, u64) -> io::Result<()>,
    ) -> Result<(), CheckpointError> {
        let padding = padding(self.len - self.left, len);
        let (position, mut rest) = (self.len - self.left + padding as u64, padding + len);
        self.left = self.left.saturating_sub(rest as u64);
        while self.buffer.len() - self.at < rest {
            rest -= self.buffer.len() - self.at;
            self.refill(section)?;
        }
        self.at += rest;
        self.end_section(section)?;
        take(&self.file, position).map_err(|source| CheckpointError::Io { path: self.path.to_owned(), source })
    }

    pub fn check_len(&self, want: usize) -> Result<(), CheckpointError> {
        if self.len == want as u64 { Ok(()) } else { Err(self.damaged("length")) }
    }

    /// Refuses a file that has more bytes.
    pub fn check_end(&self) -> Result<(), CheckpointError> {
        if self.left == 0 { Ok(()) } else { Err(self.damaged("length")) }
    }

    /// Reads and checks the header. Its checksum is verified before any of its numbers is used.
    pub fn header(&mut self, tag: FileTag, identity: [u32; 3], stamp: u64) -> Result<Header, CheckpointError> {
        let mut bytes = [0; HEADER_BYTES];
        self.read(&mut bytes, "header")?;
        self.end_section("header")?;
        let u32_at = |at: usize| u32::from_le_bytes(array(&bytes[at..]));
        let u64_at = |at: usize| u64::from_le_bytes(array(&bytes[at..]));
        if bytes[..4] != [FORMAT_VERSION, tag.0, 0, 0] {
            return Err(self.foreign("format"));
        }
        if [u32_at(4), u32_at(8), u32_at(12)] != identity {
            return Err(self.foreign("index"));
        }
        if u64_at(24) != stamp {
            return Err(self.foreign("checkpoint"));
        }
        let bound = usize::try_from(u64_at(16)).ok().filter(|bound| *bound <= SLOT_COUNT_MAX as usize);
        let bound = bound.ok_or_else(|| self.damaged("header"))?;
        Ok(Header { tag, identity, bound, stamp, more: u64_at(32) })
    }
}
