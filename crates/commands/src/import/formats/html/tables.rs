//! Tells tables of data from those that lay out a page, and collects the cells of the former.

use std::collections::HashSet;

use html5gum::{StartTag, Token};

use super::{HEADINGS, attribute, tokens};
use crate::import::formats::grid::{Cell, Grid};
use crate::import::formats::inline::one_line;
use crate::import::input::Item;

/// A cell with more text holds an article.
const CELL_BYTES_MAX: usize = 2000;

/// What a first pass has seen of a table.
#[derive(Default)]
struct Survey {
    start: usize,
    rows: usize,
    /// The number of cells in the current row, and the length of the current cell.
    cells: usize,
    bytes: usize,
    row_has_table: bool,
    had_columns: bool,
    has_header: bool,
    has_article: bool,
    is_presentation: bool,
}

impl Survey {
    /// Whether a row has several cells. Those that only place other tables side by side do not count.
    fn has_columns(&self) -> bool {
        self.had_columns || (self.cells > 1 && !self.row_has_table)
    }

    fn is_data(&self) -> bool {
        self.rows > 1 && !self.is_presentation && (self.has_header || !self.has_article) && self.has_columns()
    }
}

/// Returns the offsets at which the tables of data begin.
pub(super) fn of_data(source: &str) -> HashSet<usize> {
    if !source.as_bytes().windows(6).any(|tag| tag.eq_ignore_ascii_case(b"<table")) {
        return HashSet::new();
    }
    let (mut open, mut closed) = (Vec::<Survey>::new(), Vec::new());
    for token in tokens(source) {
        match (token, open.last_mut()) {
            (Token::StartTag(tag), outer) if tag.name.as_slice() == b"table" => {
                outer.into_iter().for_each(|outer| (outer.has_article, outer.row_has_table) = (true, true));
                let is_presentation = attribute(&tag, "role").is_some_and(|role| role == "presentation");
                open.push(Survey { start: tag.span.start, is_presentation, ..Survey::default() });
            }
            (Token::StartTag(tag), Some(table)) => match &*String::from_utf8_lossy(&tag.name) {
                "tr" => (table.had_columns, table.cells, table.row_has_table) = (table.has_columns(), 0, false),
                name @ ("td" | "th") => {
                    table.rows += usize::from(table.cells == 0);
                    table.has_header |= name == "th";
                    (table.cells, table.bytes) = (table.cells + 1, 0);
                }
                "thead" | "caption" => table.has_header = true,
                name => table.has_article |= table.rows > 1 && HEADINGS.contains(&name),
            },
            (Token::String(words), Some(table)) => {
                table.bytes += words.trim_ascii().len();
                table.has_article |= table.bytes > CELL_BYTES_MAX;
            }
            (Token::EndTag(tag), _) if tag.name.as_slice() == b"table" => closed.extend(open.pop()),
            _ => {}
        }
    }
    closed.iter().chain(&open).filter(|table| table.is_data()).map(|table| table.start).collect()
}

/// A table of data that is being read. The places of its rows are offsets in the source.
#[derive(Default)]
pub(super) struct OpenTable {
    /// How many tables are open inside the current cell. Their text stays in that cell.
    pub(super) depth: usize,
    grid: Grid,
    /// Text outside the cells, which browsers show above the table.
    above: Vec<(u64, Item)>,
    is_in_head: bool,
    is_in_caption: bool,
    has_rows: bool,
    row_start: u64,
    /// The cells of the current row, and whether each is a `th`.
    row: Vec<(Cell, bool)>,
    is_in_cell: bool,
}

impl OpenTable {
    pub(super) fn new(start: usize) -> OpenTable {
        OpenTable { row_start: start as u64, ..OpenTable::default() }
    }

    /// Takes the start or end tag of a part of the table, and the text since the last such tag.
    pub(super) fn take(&mut self, name: &str, start: Option<&StartTag<usize>>, text: &str) {
        match (self.row.last_mut(), one_line(text)) {
            (_, text) if text.is_empty() => {}
            (Some((cell, _)), text) if self.is_in_cell => cell.text = text,
            (_, text) if self.is_in_caption => self.grid.caption += &text,
            (_, text) => self.above.push((self.row_start, Item::paragraph(text))),
        }
        self.is_in_cell = start.is_some() && matches!(name, "td" | "th");
        self.is_in_caption = start.is_some() && name == "caption";
        if !matches!(name, "td" | "th" | "caption") {
            self.end_row();
        }
        if matches!(name, "thead" | "tbody" | "tfoot") {
            self.is_in_head = start.is_some() && name == "thead";
            self.grid.end_spans();
        }
        let Some(tag) = start.filter(|_| self.is_in_cell) else { return };
        if self.row.is_empty() {
            self.row_start = tag.span.start as u64;
        }
        let span = |name| attribute(tag, name).and_then(|span| span.trim().parse().ok()).unwrap_or(1);
        // With a span of 0, a cell reaches to the end of its section.
        let rows = Some(span("rowspan")).filter(|rows| *rows > 0).unwrap_or(usize::MAX);
        self.row.push((Cell { columns: span("colspan"), rows, ..Cell::new("") }, name == "th"));
    }

    /// Adds a row without cells, which the cells above it still have to count.
    pub(super) fn end_empty_row(&mut self) {
        if self.row.is_empty() {
            self.grid.push(self.row_start, self.is_in_head, []);
        }
    }

    fn end_row(&mut self) {
        // Financial reports give the closing bracket of a negative amount its own cell, so that the digits line up.
        for at in 1..self.row.len() {
            let amount = &self.row[at - 1].0.text;
            if matches!(self.row[at].0.text.as_str(), ")" | ")%") && amount.contains('(') && !amount.contains(')') {
                let bracket = std::mem::take(&mut self.row[at].0.text);
                self.row[at - 1].0.text += &bracket;
            }
        }
        let Some(last) = self.row.iter().rfind(|(cell, _)| !cell.text.is_empty()).or(self.row.last()) else { return };
        let is_header = self.is_in_head || last.1;
        if self.row.len() > 1 && !std::mem::replace(&mut self.has_rows, true) {
            // In a list of properties, each row begins with its own header.
            self.grid.lacks_header = !is_header && matches!(self.row[..], [(_, true), (_, false)]);
        }
        self.grid.push(self.row_start, is_header, self.row.drain(..).map(|(cell, _)| cell));
    }

    pub(super) fn finish(mut self, text: &str) -> Vec<(u64, Item)> {
        self.take("table", None, text);
        self.above.into_iter().chain(self.grid.finish()).collect()
    }
}
