//! Formats hits for people and for programs. No control character of a payload gets into either form.

use std::ops::Range;

use serde::Deserialize;
use serde_json::Value;
use unicode_width::UnicodeWidthChar;

use crate::terminal::{is_command, printable};

pub(super) const FRAGMENT_CHARS: usize = 300;
/// The payload fields in which an import records where a passage is.
const PLACES: [&str; 10] =
    ["sheet", "row", "chapter", "message", "page", "slide", "cell", "second", "paragraph", "line"];
const INDENT: &str = "   ";
/// The parameters of ANSI styles.
const PLAIN: &str = "";
const SOURCE: &str = "36";
const HEADING: &str = "1";
const MATCH: &str = "1;31";

/// A printable character and its style.
type Cell = (char, &'static str);

/// Offsets count characters.
#[derive(Default, Deserialize)]
struct Highlight {
    fragment: String,
    offset: usize,
    matches: Vec<Range<usize>>,
}

pub(super) fn json(hits: &[Value]) -> String {
    // JSON itself requires escapes only below U+0020.
    let escaped = |c: char| if c > ' ' && is_command(c) { format!("\\u{:04x}", u32::from(c)) } else { c.to_string() };
    format!("{:#}\n", Value::from(hits)).chars().map(escaped).collect()
}

pub(super) struct Screen {
    pub(super) has_colors: bool,
    pub(super) columns: usize,
}

impl Screen {
    pub(super) fn list(&self, hits: &[Value]) -> String {
        (1..).zip(hits).map(|(rank, hit)| self.hit(rank, hit)).collect::<Vec<_>>().join("\n")
    }

    fn hit(&self, rank: usize, hit: &Value) -> String {
        let field = |key: &str| scalar(&hit["payload"][key]);
        let source = field("source").unwrap_or_else(|| format!("point {}", scalar(&hit["id"]).unwrap_or_default()));
        let place: String =
            PLACES.iter().filter_map(|unit| Some(format!(", {unit} {}", hit["payload"][unit].as_u64()?))).collect();
        let heading = field("heading").or(field("title")).or(scalar(&hit["payload"]["front_matter"]["title"]));
        let mut text = format!("{rank}. {}{place}\n", self.styled(&cells(&source, SOURCE)));
        for mut paragraph in [cells(&heading.unwrap_or_default(), HEADING), fragment(hit)] {
            paragraph.dedup_by(|one, other| one.0 == ' ' && other.0 == ' ');
            for line in wrapped(&paragraph, self.columns.saturating_sub(INDENT.len())) {
                text.extend([INDENT, self.styled(line).trim(), "\n"]);
            }
        }
        text
    }

    fn styled(&self, cells: &[Cell]) -> String {
        let run = |run: &[Cell]| {
            let (text, style): (String, _) = (run.iter().map(|(c, _)| c).collect(), run[0].1);
            if self.has_colors && style != PLAIN { format!("\x1b[{style}m{text}\x1b[0m") } else { text }
        };
        cells.chunk_by(|one, other| one.1 == other.1).map(run).collect()
    }
}

fn scalar(value: &Value) -> Option<String> {
    value.as_str().filter(|text| !text.is_empty()).map(str::to_owned).or(value.as_number().map(ToString::to_string))
}

fn cells(text: &str, style: &'static str) -> Vec<Cell> {
    printable(text).chars().map(|c| (c, style)).collect()
}

/// The best part of the text. A point without a text shows the beginning of its payload.
fn fragment(hit: &Value) -> Vec<Cell> {
    let whole = scalar(&hit["payload"]["text"]).unwrap_or_else(|| hit["payload"].to_string());
    let beginning = |_| Highlight { fragment: whole.chars().take(FRAGMENT_CHARS).collect(), ..Highlight::default() };
    let Highlight { fragment, offset, matches } = Highlight::deserialize(&hit["highlight"]).unwrap_or_else(beginning);
    let mut shown = cells(&fragment, PLAIN);
    for range in matches {
        shown.get_mut(range).into_iter().flatten().for_each(|cell| cell.1 = MATCH);
    }
    let before = if offset > 0 { "… " } else { "" };
    let after = if offset.saturating_add(shown.len()) < whole.trim_end().chars().count() { " …" } else { "" };
    [cells(before, PLAIN), shown, cells(after, PLAIN)].concat()
}

/// Breaks lines at spaces and before wide characters, whose scripts have no spaces.
fn wrapped(mut rest: &[Cell], columns: usize) -> Vec<&[Cell]> {
    let width = |cell: &Cell| cell.0.width().unwrap_or(0);
    let mut lines = Vec::new();
    while !rest.is_empty() {
        let mut used = 0;
        let overflow = rest.iter().position(|cell| {
            used += width(cell);
            used > columns
        });
        let may_break = |at: &usize| rest[*at].0 == ' ' || (width(&rest[*at]) == 2 && rest[*at].0.is_alphabetic());
        let end = overflow.map_or(rest.len(), |limit| (1..=limit).rfind(may_break).unwrap_or(limit.max(1)));
        lines.push(&rest[..end]);
        rest = &rest[end + usize::from(rest.get(end).is_some_and(|cell| cell.0 == ' '))..];
    }
    lines
}
