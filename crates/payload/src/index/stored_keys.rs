//! The distinct values of a field index, as its [file](super::checkpoint) has them.

use std::io;

use quiver_model::geo::GeoPoint;
use quiver_paging::checkpoint::{CheckpointError, Input, Output, array};
use quiver_paging::pager::{Array, Ragged};

use super::dictionary::Dictionary;
use super::lookup::Value;
use super::pairs::Pair;

const SECTION: &str = "values";

/// What the values of a dictionary are.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyKind {
    Text,
    Integer,
    Bool,
    Uuid,
    GeoPoint,
}

impl KeyKind {
    /// In a file. `None`: each has its length before it.
    fn bytes(self) -> Option<usize> {
        match self {
            KeyKind::Text => None,
            KeyKind::Bool => Some(1),
            KeyKind::Integer => Some(8),
            KeyKind::Uuid | KeyKind::GeoPoint => Some(16),
        }
    }

    /// Appends a dictionary's value as a file has it.
    fn store(self, key: &[u8], out: &mut Vec<u8>) {
        match self {
            // The length fits: payloads are limited by the size of a request.
            KeyKind::Text => out.extend((key.len() as u32).to_le_bytes().iter().chain(key)),
            KeyKind::Bool | KeyKind::Uuid => out.extend(key),
            KeyKind::Integer => out.extend(i64::decode(key).to_le_bytes()),
            KeyKind::GeoPoint => {
                let GeoPoint { lon, lat } = GeoPoint::decode(key);
                out.extend([lon, lat].map(f64::to_le_bytes).as_flattened());
            }
        }
    }

    /// Adds a value of a file, without its length, to a dictionary.
    fn load(self, stored: &[u8], dictionary: &mut Dictionary) -> Pair {
        match self {
            KeyKind::Text | KeyKind::Bool | KeyKind::Uuid => dictionary.push_loaded(stored),
            KeyKind::Integer => dictionary.push_loaded(i64::encode(&i64::from_le_bytes(array(stored))).as_ref()),
            KeyKind::GeoPoint => {
                let [lon, lat] = [0, 8].map(|at| f64::from_le_bytes(array(&stored[at..])));
                dictionary.push_loaded(GeoPoint::encode(&GeoPoint { lon, lat }).as_ref())
            }
        }
    }
}

/// The numbers of values in the file. A dictionary reuses the numbers of removed values, perhaps between two pieces;
/// the file's numbers are never reused.
pub(super) struct Numbering {
    kind: KeyKind,
    /// By the dictionary's number: the last piece that had it, from 1 on, in the upper half, and its number in the file.
    met: Array<u64>,
    /// By the file's number, and as that has them.
    keys: Ragged<u8>,
    key_bytes: u64,
    stored: Vec<u8>,
}

impl Numbering {
    /// It is in files if the dictionary is.
    pub(super) fn new(dictionary: &Dictionary, kind: KeyKind) -> Numbering {
        let (met, keys) = (Array::new(1, dictionary.placement()), Ragged::new(8, dictionary.placement()));
        Numbering { kind, met, keys, key_bytes: 0, stored: Vec::new() }
    }

    /// The file's number of the value that has `number` in the dictionary, which does not change during a piece.
    pub(super) fn number(&mut self, dictionary: &Dictionary, number: u32, piece: u32) -> u32 {
        let met = self.met.get(number).unwrap_or(0);
        let (last_piece, mut in_file) = ((met >> 32) as u32, met as u32);
        if last_piece == piece + 1 {
            return in_file;
        }
        self.stored.clear();
        self.kind.store(dictionary.key(number), &mut self.stored);
        if last_piece == 0 || self.keys.get(in_file) != self.stored {
            in_file = self.keys.add(&self.stored);
            self.key_bytes += self.stored.len() as u64;
        }
        self.met.set(number, u64::from(piece + 1) << 32 | u64::from(in_file));
        in_file
    }

    /// Writes the sized section.
    pub(super) fn write(&self, out: &mut Output) -> io::Result<()> {
        out.write(&self.key_bytes.to_le_bytes())?;
        (0..self.keys.bound()).try_for_each(|number| out.write(self.keys.get(number)))?;
        out.end_section()
    }
}

/// Reads that section into a dictionary, if the index has one. Returns the dictionary's numbers by those of the file.
pub(super) fn read(
    input: &mut Input<'_>,
    dictionary: Option<(&mut Dictionary, KeyKind)>,
) -> Result<Vec<u32>, CheckpointError> {
    let (mut left, mut pairs, mut stored) = (input.section_len(SECTION)?, Vec::new(), Vec::new());
    let mut take = |len: usize, stored: &mut Vec<u8>| {
        left = left.checked_sub(len).ok_or_else(|| input.damaged(SECTION))?;
        stored.resize(len, 0);
        input.read(stored, SECTION).map(|()| left)
    };
    let mut has_more = take(0, &mut stored)? > 0;
    let Some((dictionary, kind)) = dictionary else { return input.end_section(SECTION).map(|()| Vec::new()) };
    while has_more {
        let len = match kind.bytes() {
            Some(len) => len,
            None => take(size_of::<u32>(), &mut stored).map(|_| u32::from_le_bytes(array(&stored)) as usize)?,
        };
        has_more = take(len, &mut stored)? > 0;
        pairs.push(kind.load(&stored, dictionary));
    }
    input.end_section(SECTION).map(|()| dictionary.sort_loaded(pairs))
}
