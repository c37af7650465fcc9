//! Formats hits for people and for programs. No control character of a payload gets into either form.

use std::ops::Range;

use serde::Deserialize;
use serde_json::Value;
use unicode_width::UnicodeWidthChar;

use crate::embed::TEXT_FIELDS;
use crate::terminal::{is_command, printable};

pub(super) const FRAGMENT_CHARS: usize = 300;
/// The most characters that are added on each side of a fragment with the rows of a table.
const CONTEXT_CHARS_MAX: usize = 1000;
/// A line with fewer words did not end because it was full.
const PROSE_WORDS_MIN: usize = 7;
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
        let mut text = format!("{rank}. {}{place}\n", self.styled(&cells(&printable(&source), SOURCE)));
        let is_code = hit["payload"]["end_line"].is_u64();
        for line in
            [cells(&one_line(&heading.unwrap_or_default()), HEADING)].into_iter().chain(lines(&fragment(hit), is_code))
        {
            for part in wrapped(&line, self.columns.saturating_sub(INDENT.len())) {
                text.extend([INDENT, self.styled(part).trim_end(), "\n"]);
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

fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Line ends and tabs are kept for [`lines`].
fn cells(text: &str, style: &'static str) -> Vec<Cell> {
    let shown = |(c, printed)| (if matches!(c, '\n' | '\t') { c } else { printed }, style);
    text.chars().zip(printable(text).chars()).map(shown).collect()
}

/// The best part of the text. A point without a text shows the beginning of its payload.
fn fragment(hit: &Value) -> Vec<Cell> {
    let whole = TEXT_FIELDS
        .iter()
        .find_map(|field| scalar(&hit["payload"][field]))
        .unwrap_or_else(|| hit["payload"].to_string());
    let beginning = |_| Highlight { fragment: whole.chars().take(FRAGMENT_CHARS).collect(), ..Highlight::default() };
    let Highlight { fragment, offset, matches } = Highlight::deserialize(&hit["highlight"]).unwrap_or_else(beginning);
    let (whole, mut shown) = (cells(whole.trim_end(), PLAIN), cells(&fragment, PLAIN));
    let (mut start, mut end) = (offset, offset.saturating_add(shown.len()));
    let is_excerpt = whole.get(start..end) == Some(&shown);
    for range in matches {
        shown.get_mut(range).into_iter().flatten().for_each(|cell| cell.1 = MATCH);
    }
    // A row is misleading without its header, which is at the beginning of the passage, or without its last cells.
    if is_excerpt && is_row(&fragment) && offset <= CONTEXT_CHARS_MAX {
        let rest = whole[end..].iter().take(CONTEXT_CHARS_MAX).take_while(|cell| cell.0 != '\n').count();
        shown = [&whole[..start], &shown, &whole[end..end + rest]].concat();
        (start, end) = (0, end + rest);
    }
    let (before, after) = (if start > 0 { "… " } else { "" }, if end < whole.len() { " …" } else { "" });
    [cells(before, PLAIN), shown, cells(after, PLAIN)].concat()
}

fn is_row(text: &str) -> bool {
    text.contains(" | ") || text.starts_with("| ")
}

/// The lines of a text that are not empty. Those of running prose are joined, so that they can be wrapped to the terminal.
fn lines(text: &[Cell], is_code: bool) -> Vec<Vec<Cell>> {
    let (mut lines, mut may_continue) = (Vec::<Vec<Cell>>::new(), false);
    for line in text.split(|cell| cell.0 == '\n') {
        let plain: String = line.iter().map(|cell| cell.0).collect();
        let is_prose = !is_code && !plain.starts_with([' ', '\t']) && !plain.contains(['|', '=', '{', '}', '#']);
        let expanded = line.iter().flat_map(|cell| if cell.0 == '\t' { vec![(' ', PLAIN); 4] } else { vec![*cell] });
        match lines.last_mut() {
            _ if plain.trim().is_empty() => {}
            Some(last) if may_continue && is_prose && plain.starts_with(char::is_alphabetic) => {
                last.extend([(' ', PLAIN)].into_iter().chain(expanded));
            }
            _ => lines.push(expanded.collect()),
        }
        may_continue = is_prose && plain.split_whitespace().count() >= PROSE_WORDS_MIN && !plain.ends_with([';', ':']);
    }
    lines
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
