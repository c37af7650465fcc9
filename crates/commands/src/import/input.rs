//! What the reader of a format gets, and what it gives.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;
use std::rc::Rc;
use std::{fmt, fs};

use flate2::bufread::MultiGzDecoder;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::Flags;
use super::format::Format;
use super::table::Head;
use crate::Failure;

const GZIP_MAGIC: &[u8] = &[0x1f, 0x8b];

/// Where something is in its file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Place {
    Line(u64),
    Page(u64),
    /// Counted from 0, as NumPy and pandas do.
    Row(u64),
    Paragraph(u64),
    Slide(u64),
    Chapter(u64),
    Message(u64),
    /// A cell of a notebook.
    Cell(u64),
    /// The time in a recording.
    Second(u64),
    /// Both are counted from 1, as spreadsheet programs do.
    Sheet {
        sheet: u64,
        row: u64,
    },
}

impl Place {
    /// Its key and its value in a payload.
    pub(super) fn parts(self) -> (&'static str, u64) {
        match self {
            Place::Line(number) => ("line", number),
            Place::Page(number) => ("page", number),
            Place::Row(number) | Place::Sheet { row: number, .. } => ("row", number),
            Place::Paragraph(number) => ("paragraph", number),
            Place::Slide(number) => ("slide", number),
            Place::Chapter(number) => ("chapter", number),
            Place::Message(number) => ("message", number),
            Place::Cell(number) => ("cell", number),
            Place::Second(number) => ("second", number),
        }
    }

    /// The place of a later line of the same paragraph.
    pub(super) fn after_lines(self, lines: u64) -> Place {
        if let Place::Line(line) = self { Place::Line(line + lines) } else { self }
    }

    /// The number of the page, or of a similar part, beyond which a passage does not continue.
    pub(super) fn section(self) -> Option<u64> {
        match self {
            Place::Line(_) | Place::Row(_) | Place::Paragraph(_) | Place::Cell(_) | Place::Second(_) => None,
            Place::Sheet { sheet, .. } => Some(sheet),
            _ => Some(self.parts().1),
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
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Item {
    Block(Block),
    /// Begins a new document, whose passages all get these payload fields.
    Fields(#[serde(deserialize_with = "quiver_json::object")] Map<String, Value>),
    /// The values of a table's row by their columns.
    Row(#[serde(deserialize_with = "quiver_json::object")] Map<String, Value>),
    /// Why a row or a page cannot be read.
    Unreadable(String),
    /// What is left out here, although the file is intact.
    Note(String),
}

/// A part of a document.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Block {
    Paragraph(String),
    /// A level and a text. Level 1 is the highest, and an empty text only ends sections.
    Heading(usize, String),
    /// A heading of level 1 that the first real one usually repeats.
    Title(String),
    /// Begins a table. At least one row follows.
    Table(Head),
    /// A row of that table, with `|` between the cells.
    Row(String),
}

impl Item {
    pub(super) fn paragraph(text: impl Into<String>) -> Item {
        Item::Block(Block::Paragraph(text.into()))
    }

    pub(super) fn heading(level: usize, text: impl Into<String>) -> Item {
        Item::Block(Block::Heading(level, text.into()))
    }
}

/// What the report says about a file as a whole.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Notes {
    /// What was taken in a way that may surprise.
    pub(super) lines: BTreeSet<String>,
    /// The kinds of text that were left out on purpose. Many files share them, so each kind is reported once.
    pub(super) omitted: BTreeSet<String>,
    /// Whether another program has read it, so that later imports should skip it while it is unchanged.
    pub(super) is_costly: bool,
    pub(super) has_unread_scans: bool,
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
    pub(super) path: &'a Path,
    pub(super) format: Format,
    size: u64,
    pub(super) flags: &'a Flags,
    /// The number of emails that it is attached to, one within the other.
    pub(super) depth: usize,
    /// Whether it is read only to detect its language.
    pub(super) is_sample: bool,
    pub(super) notes: RefCell<Notes>,
    position: Rc<Cell<u64>>,
}

impl<'a> Input<'a> {
    pub(super) fn new(path: &'a Path, format: Format, size: u64, flags: &'a Flags) -> Input<'a> {
        Input {
            path,
            format,
            size,
            flags,
            depth: 0,
            is_sample: false,
            notes: RefCell::default(),
            position: Rc::default(),
        }
    }

    pub(super) fn note(&self, line: String) {
        self.notes.borrow_mut().lines.insert(line);
    }

    pub(super) fn omit(&self, kind: &str) {
        self.notes.borrow_mut().omitted.insert(kind.to_owned());
    }

    /// The most bytes that may be held at once. Large data sets come as one JSON array, so only its expansion is limited.
    pub(super) fn bytes_max(&self) -> u64 {
        self.flags.bytes_max().max(if matches!(self.format, Format::Json | Format::Jsonl) { self.size } else { 0 })
    }

    pub(super) fn check_size(&self, bytes: u64) -> Result<(), Stop> {
        if bytes <= self.bytes_max() { Ok(()) } else { Err(too_large("its content", self.bytes_max()).into()) }
    }

    /// Fails if the file is too large to be read into memory. Finding that out takes no memory.
    pub(super) fn check_whole(&self) -> Result<(), Stop> {
        self.check_size(self.size)?;
        self.check_size(io::copy(&mut self.open()?.take(self.bytes_max() + 1), &mut io::sink())?)
    }

    /// All bytes, decompressed if they are gzip.
    pub(super) fn bytes(&self) -> Result<Vec<u8>, Stop> {
        self.check_whole()?;
        let mut bytes = Vec::with_capacity(self.size as usize);
        self.open()?.read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// How many of the file's bytes are done.
    pub(super) fn position(&self) -> u64 {
        self.position.get().min(self.size)
    }

    /// Sets the position, for a reader that does not go through the bytes in order.
    pub(super) fn reached(&self, done: usize, total: usize) {
        self.position.set((self.size as f64 * done as f64 / total.max(1) as f64) as u64);
    }

    /// The bytes from the beginning on, decompressed if they are gzip.
    pub(super) fn open(&self) -> io::Result<Box<dyn Read>> {
        self.position.set(0);
        let file = fs::File::open(self.path)?;
        let mut bytes = BufReader::new(Counted { file, position: Rc::clone(&self.position) });
        Ok(if bytes.fill_buf()?.starts_with(GZIP_MAGIC) {
            Box::new(MultiGzDecoder::new(bytes))
        } else {
            Box::new(bytes)
        })
    }

    /// For readers that seek: calls `read` with the file, or with a decompressed copy of it.
    pub(super) fn seekable<T>(&self, read: impl FnOnce(&Path) -> Result<T, Stop>) -> Result<T, Stop> {
        let path = self.path;
        if !BufReader::new(fs::File::open(path)?).fill_buf()?.starts_with(GZIP_MAGIC) {
            return read(path);
        }
        if !matches!(self.format, Format::Parquet | Format::Hdf5) {
            self.check_whole()?;
        }
        let mut copy = tempfile::NamedTempFile::new()?;
        io::copy(&mut self.open()?, &mut copy)?;
        read(copy.path())
    }
}

pub(super) fn too_large(what: &str, bytes_max: u64) -> io::Error {
    io::Error::other(format!(
        "{what} is larger than the limit of {} MiB; split it, or raise `--max-size`",
        bytes_max >> 20
    ))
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
