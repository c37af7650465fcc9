//! Finds the languages of an import by reading the beginnings of some of its files.

use std::collections::BTreeMap;

use serde_json::Value;

use super::Flags;
use super::files::{File, Listing};
use super::format::{self, Format};
use super::input::{Block, Item, Stop};
use super::reader::Reader;
use crate::language;

const FILES_MAX: usize = 100;
/// At most this many files are converted for the sample, because the import converts them again.
const CONVERSIONS_MAX: usize = 5;
/// The bytes of text that are read from all of these files together.
const SAMPLE_BYTES: usize = 400_000;
/// A language is detected for each piece of about this size, because one file may have several.
pub(super) const PIECE_BYTES: usize = 600;
/// The share that a language needs. Each further stemmer makes the index larger and matches less precise.
const SHARE_MIN: f64 = 0.1;
const LANGUAGES_MAX: usize = 4;
/// A file that hangs its parser must not cost the whole timeout twice.
const PARSE_SECONDS_MAX: u32 = 10;

/// The languages of a sample, the most frequent first.
pub(super) struct Languages {
    pub(super) frequent: Vec<String>,
    pub(super) rare: Vec<String>,
}

pub(super) fn languages(listing: &Listing, flags: &Flags, reader: &mut Reader) -> Languages {
    let flags = Flags { parse_timeout: flags.parse_timeout.min(PARSE_SECONDS_MAX), ..flags.clone() };
    let (all, count) = (listing.files.len(), listing.files.len().min(FILES_MAX));
    let mut weights = BTreeMap::<String, f64>::new();
    let mut conversions = 0;
    for file in (0..count).map(|at| &listing.files[at * all / count]) {
        if file.format == Format::Converted && format::by_name(&file.source.path).is_none() {
            conversions += 1;
            if conversions > CONVERSIONS_MAX {
                continue;
            }
        }
        let text = beginning(file, &flags, reader, SAMPLE_BYTES / count);
        let mut rest = text.as_str();
        while !rest.is_empty() {
            let piece;
            (piece, rest) = rest.split_at(rest.floor_char_boundary(PIECE_BYTES));
            if let Some(language) = language::detect(piece) {
                // A file counts by the root of its length, so that neither one book nor many stubs decide alone.
                *weights.entry(language).or_default() += piece.len() as f64 / (text.len() as f64).sqrt();
            }
        }
    }
    by_weight(&weights)
}

pub(super) fn by_weight(weights: &BTreeMap<String, f64>) -> Languages {
    let weight_min = weights.values().sum::<f64>() * SHARE_MIN;
    let frequent = weights.values().filter(|weight| **weight >= weight_min).count().clamp(1, LANGUAGES_MAX);
    let mut names: Vec<String> = weights.keys().cloned().collect();
    names.sort_by(|one, other| weights[other].total_cmp(&weights[one]));
    Languages { rare: names.split_off(frequent.min(names.len())), frequent: names }
}

fn beginning(file: &File, flags: &Flags, reader: &mut Reader, bytes_max: usize) -> String {
    let mut text = String::new();
    reader.sample(file, flags, &mut |_, _, item| {
        match item {
            Item::Block(Block::Paragraph(words) | Block::Heading(_, words) | Block::Title(words)) => text += &words,
            Item::Row(row) => {
                let columns = flags.roles(row.keys().map(String::as_str)).texts;
                let cells = columns.iter().map(|column| &row[column]);
                let cells = cells.flat_map(|cell| cell.as_array().map_or(std::slice::from_ref(cell), Vec::as_slice));
                text.extend(cells.filter_map(Value::as_str).flat_map(|words| [words, " "]));
                // Rows without text count too, or a file of vectors would be read to its end.
                text += &" ".repeat(if columns.is_empty() { PIECE_BYTES } else { 0 });
            }
            _ => {}
        }
        text.push('\n');
        if text.len() < bytes_max { Ok(()) } else { Err(Stop::file("the sample is complete")) }
    });
    text.truncate(text.floor_char_boundary(bytes_max));
    text
}
