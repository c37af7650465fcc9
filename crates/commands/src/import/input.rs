//! What the reader of a format gets, and what it gives.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;
use std::rc::Rc;
use std::{fmt, fs};

use flate2::bufread::MultiGzDecoder;
use serde_json::{Map, Value};

use super::Flags;
use super::files::File;
use crate::Failure;

const GZIP_MAGIC: &[u8] = &[0x1f, 0x8b];

/// Where something is in its file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    Line(u64),
    Page(u64),
    /// Counted from 0, as NumPy and pandas do.
    Row(u64),
}

impl Place {
    /// Its key and its value in a payload.
    pub(super) fn parts(self) -> (&'static str, u64) {
        match self {
            Place::Line(number) => ("line", number),
            Place::Page(number) => ("page", number),
            Place::Row(number) => ("row", number),
        }
    }
}

impl fmt::Display for Place {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        let (unit, number) = self.parts();
        write!(out, "{unit} {number}")
    }
}

/// A part of a file.
#[derive(Debug, PartialEq)]
pub(super) enum Item {
    /// A paragraph, under its headings.
    Paragraph { heading: String, text: String },
    /// The values of a table's row by their columns.
    Row(Map<String, Value>),
    /// Why a row or a page cannot be read.
    Unreadable(String),
}

/// Why a file is not read to its end.
#[derive(Debug)]
pub(super) enum Stop {
    /// The import goes on with the next file.
    File(String),
    /// The import ends.
    Import(Failure),
}

impl Stop {
    pub(super) fn file(why: impl fmt::Display) -> Stop {
        Stop::File(why.to_string())
    }
}

impl From<io::Error> for Stop {
    fn from(error: io::Error) -> Stop {
        Stop::file(error)
    }
}

/// Takes the items of a file, in order.
pub(super) type Sink<'a> = &'a mut dyn FnMut(Place, Item) -> Result<(), Stop>;

/// A file that is being read.
pub(super) struct Input<'a> {
    pub(super) file: &'a File,
    pub(super) flags: &'a Flags,
    /// What was taken in a way that may surprise.
    pub(super) notes: RefCell<BTreeSet<String>>,
    position: Rc<Cell<u64>>,
}

impl<'a> Input<'a> {
    pub(super) fn new(file: &'a File, flags: &'a Flags) -> Input<'a> {
        Input { file, flags, notes: RefCell::default(), position: Rc::default() }
    }

    /// How many of the file's bytes are done.
    pub(super) fn position(&self) -> u64 {
        self.position.get().min(self.file.size)
    }

    /// Sets the position, for a reader that does not go through the bytes in order.
    pub(super) fn reached(&self, done: usize, total: usize) {
        self.position.set((self.file.size as f64 * done as f64 / total.max(1) as f64) as u64);
    }

    /// The bytes from the beginning on, decompressed if they are gzip.
    pub(super) fn open(&self) -> io::Result<Box<dyn Read>> {
        self.position.set(0);
        let file = fs::File::open(&self.file.source.path)?;
        let mut bytes = BufReader::new(Counted { file, position: Rc::clone(&self.position) });
        Ok(if bytes.fill_buf()?.starts_with(GZIP_MAGIC) {
            Box::new(MultiGzDecoder::new(bytes))
        } else {
            Box::new(bytes)
        })
    }

    /// For readers that seek: calls `read` with the file, or with a decompressed copy of it.
    pub(super) fn seekable<T>(&self, read: impl FnOnce(&Path) -> Result<T, Stop>) -> Result<T, Stop> {
        let path = &self.file.source.path;
        if !BufReader::new(fs::File::open(path)?).fill_buf()?.starts_with(GZIP_MAGIC) {
            return read(path);
        }
        let mut copy = tempfile::NamedTempFile::new()?;
        io::copy(&mut self.open()?, &mut copy)?;
        read(copy.path())
    }
}

struct Counted {
    file: fs::File,
    position: Rc<Cell<u64>>,
}

impl Read for Counted {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read(buffer).inspect(|&count| self.position.set(self.position.get() + count as u64))
    }
}
