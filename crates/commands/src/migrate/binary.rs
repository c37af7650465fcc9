//! Reads the little-endian files of FAISS and hnswlib. No length in them is believed beyond the file's own.

use std::fmt::Display;
use std::fs::File;
use std::io::{BufReader, Read};
use std::path::{Path, PathBuf};

use crate::Failure;

/// The greatest size of a vector in the protocol.
pub(super) const SIZE_MAX: u64 = 65_536;

pub(super) struct Reader {
    file: BufReader<File>,
    path: PathBuf,
    length: u64,
    position: u64,
}

impl Reader {
    pub(super) fn open(path: &Path) -> Result<Reader, Failure> {
        let open = || {
            let file = File::open(path)?;
            let length = file.metadata()?.len();
            Ok(Reader { file: BufReader::new(file), path: path.canonicalize()?, length, position: 0 })
        };
        open().map_err(|error: std::io::Error| Failure::File { path: path.to_owned(), why: error.to_string() })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// The file's name without its extension.
    pub(super) fn stem(&self) -> &str {
        self.path.file_stem().and_then(|stem| stem.to_str()).unwrap_or("vectors")
    }

    pub(super) fn failure(&self, why: impl Display) -> Failure {
        Failure::File { path: self.path.clone(), why: why.to_string() }
    }

    pub(super) fn position(&self) -> u64 {
        self.position
    }

    /// Where `count` items of `width` bytes end that begin here.
    pub(super) fn end_of(&self, count: u64, width: u64) -> Result<u64, Failure> {
        let end = count.checked_mul(width).and_then(|bytes| bytes.checked_add(self.position));
        end.filter(|end| *end <= self.length).ok_or_else(|| self.failure("it ends early: it is cut off or damaged"))
    }

    pub(super) fn seek(&mut self, position: u64) -> Result<(), Failure> {
        let distance = position.min(self.length) as i64 - self.position as i64;
        self.file.seek_relative(distance).map_err(|error| self.failure(error))?;
        self.position = position.min(self.length);
        Ok(())
    }

    pub(super) fn skip(&mut self, count: u64, width: u64) -> Result<(), Failure> {
        self.seek(self.end_of(count, width)?)
    }

    /// `count` numbers of `N` bytes, such as by `f32::from_le_bytes`.
    pub(super) fn numbers<T, const N: usize>(&mut self, count: u64, from: fn([u8; N]) -> T) -> Result<Vec<T>, Failure> {
        let end = self.end_of(count, N as u64)?;
        let mut bytes = vec![0; (end - self.position) as usize];
        self.file.read_exact(&mut bytes).map_err(|error| self.failure(error))?;
        self.position = end;
        Ok(bytes.as_chunks().0.iter().copied().map(from).collect())
    }

    pub(super) fn bytes<const N: usize>(&mut self) -> Result<[u8; N], Failure> {
        let (end, mut bytes) = (self.end_of(1, N as u64)?, [0; N]);
        self.file.read_exact(&mut bytes).map_err(|error| self.failure(error))?;
        self.position = end;
        Ok(bytes)
    }

    pub(super) fn u32(&mut self) -> Result<u32, Failure> {
        self.bytes().map(u32::from_le_bytes)
    }

    pub(super) fn u64(&mut self) -> Result<u64, Failure> {
        self.bytes().map(u64::from_le_bytes)
    }
}
